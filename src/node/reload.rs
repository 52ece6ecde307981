//! Reloads the configuration of a running node, all or nothing.
//!
//! A reload has two steps. [`Prepared::read`] does everything that can fail and changes nothing.
//! [`Parts::apply`] changes everything and cannot fail.

#[cfg(test)]
mod tests;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use flockmq_api::config::Reloaded;
use flockmq_api::config::cluster_wide::CheckedChange;
use flockmq_auth::Authenticator;
use flockmq_bridges::{Bridges, OpenedBridge};
use flockmq_broker::{Broker, Burst, ChangedUsers};
use flockmq_cluster::{AccessEntry, Keyring};
use flockmq_http::{Accounts, Configuration, Reload};
use flockmq_identity::OpenedSources;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::tls::{Certificates, Loaded, Watcher};
use flockmq_runtime::{info, warn};
use flockmq_server::{self as server, Listeners};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::http_files::{self, HttpFiles};
use super::identity_sources::{self, ChainInForce};
use super::{authenticator, cluster_credentials, offered, queue_limits};
use crate::config::managed::{Entries, Overridden};
use crate::config::{Basis, Changed, Config, ConfigError};

/// Number of clients rechecked before yielding.
pub(super) const CLIENTS_AT_ONCE: usize = 200;
/// Longest time for which a reload waits until the sources have renewed the grants of connected clients.
const GRANTS_WAIT_MAX: Duration = Duration::from_secs(2);
const STOPPING: &str = "the node is stopping";

/// The process around a node, which has the sources of the configuration and the log.
pub trait Process: Send + Sync + 'static {
    /// Reads the configuration again, with automatic limits on the basis of the running node.
    ///
    /// # Errors
    /// The first problem, with its key and source location.
    fn read_config(&self, basis: Basis) -> Result<Config, ConfigError>;

    /// Applies a checked value of `log.level`.
    fn set_log_level(&self, level: &str);

    /// Takes the users, rules and keys that an invitation has brought for the first start.
    fn take_inherited_access(&self) -> Vec<AccessEntry> {
        Vec::new()
    }

    /// Whether this is the first start after an invitation was accepted. Returns true at most once.
    #[doc(hidden)]
    fn take_is_invited(&self) -> bool {
        false
    }

    /// Checks that the process could replace itself by its installed binary. May block.
    ///
    /// # Errors
    /// The reason for which it cannot.
    #[doc(hidden)]
    fn check_restart(&self) -> Result<(), String> {
        Err("it is embedded in another application: restart that application".to_owned())
    }

    /// The function that reads an uploaded file of users.
    #[doc(hidden)]
    fn user_file_reader(&self) -> Option<flockmq_http::UserFileReader> {
        None
    }

    /// The function that writes a backup or the doctor's bundle for the dashboard.
    #[doc(hidden)]
    fn archiver(&self) -> Option<flockmq_http::Archiver> {
        None
    }
}

/// Returns the configuration of the start, with the changes of all reloads since.
pub(super) type ConfigInForce = Arc<dyn Fn() -> Config + Send + Sync>;

/// A new configuration and the contents of its files, checked and not yet in force.
struct Prepared {
    /// The configuration that will be in force: the running one with the reloadable settings of the new one.
    config: Config,
    changed: Changed,
    warnings: Vec<String>,
    authenticator: Authenticator,
    sources: OpenedSources,
    bridges: Vec<OpenedBridge>,
    listeners: server::Prepared,
    http: HttpFiles,
    cluster: Option<Loaded>,
}

impl Prepared {
    /// Takes new `managed` entries, or else reads the node's own sources again. Reads files and opens ports, so it blocks.
    fn read(parts: &Parts, managed: Option<Entries>) -> Result<Self, ConfigError> {
        let mut config = parts.in_force.lock().clone();
        let is_of_files = managed.is_none();
        let new = match managed {
            Some(entries) => config.successor(&config, &entries)?,
            None => match parts.process.read_config(config.basis())? {
                own if config.managed().is_empty() && config.server.can_become(&own.server) => own,
                own => config.successor(&own, config.managed())?,
            },
        };
        let changed = config.adopt(&new);
        config.places = new.places;
        let known = std::mem::replace(&mut config.warnings, new.warnings.clone());
        super::streams::check(&config)?;
        let (listeners, session) =
            offered(config.server.clone(), config.session.clone(), config.cluster.is_none());
        Ok(Self {
            authenticator: authenticator(&config)?,
            sources: identity_sources::open(&config)?,
            bridges: super::bridges::open(&config)?,
            listeners: parts
                .listeners
                .prepare_change(&listeners, session)
                .map_err(|it| config.places.error(&it.key, &it))?,
            http: HttpFiles::read(&config)?,
            cluster: cluster_credentials::read(&config)?,
            config,
            changed,
            warnings: new.warnings.into_iter().filter(|it| is_of_files || !known.contains(it)).collect(),
        })
    }
}

/// The parts of a running node that a reload changes.
pub(super) struct Parts {
    pub(super) process: Arc<dyn Process>,
    pub(super) listeners: Listeners,
    pub(super) broker: Arc<Broker>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) chain: ChainInForce,
    pub(super) bridges: Arc<Bridges>,
    pub(super) http_accounts: Accounts,
    pub(super) http_certificates: Option<Arc<Certificates>>,
    pub(super) watcher: Watcher,
    pub(super) tasks: Tasks,
    pub(super) keyring: Option<Keyring>,
    pub(super) configuration: Configuration,
    pub(super) in_force: Mutex<Config>,
}

impl Parts {
    /// Puts everything in force. Also returns the MQTT users whose credentials have changed.
    fn apply(&self, prepared: Prepared) -> (Reloaded, ChangedUsers) {
        let Prepared {
            config,
            changed,
            warnings,
            mut authenticator,
            sources,
            bridges,
            listeners,
            http,
            cluster,
        } = prepared;
        let Changed { mut applied, needs_restart } = changed;
        let (users, http_users) = (authenticator.users(), http.users.as_ref().map(|users| users.len()));

        self.process.set_log_level(&config.log.level);
        self.metrics.incidents.tell_connections(config.log.connections);
        self.metrics.black_box.configure(&config.black_box);
        self.broker.renew(config.broker.clone());
        self.broker.workers().configure(self.bridges.replace(bridges));
        self.broker.streams().configure(config.streams.clone());
        self.chain.replace(sources, &self.metrics, &mut authenticator);
        let changed_users =
            self.broker.admin().access_reload.renew_access(authenticator, config.auth.rules.clone());
        self.renew_listeners(listeners, &config);
        let before = self.in_force.lock().clone();
        queue_limits::renew(&self.broker, &before, &config);
        self.http_accounts.renew(config.http.token.clone(), http.users);
        if let Some((certificates, loaded)) = self.http_certificates.as_ref().zip(http.certificates) {
            certificates.replace(loaded);
        }
        cluster_credentials::apply(self.keyring.as_ref(), &config, cluster, &mut applied);

        http_files::show(&config, needs_restart.clone(), &self.configuration);
        *self.in_force.lock() = config;
        (Reloaded { users, http_users, applied, needs_restart, warnings }, changed_users)
    }

    fn renew_listeners(&self, listeners: server::Prepared, config: &Config) {
        let before = self.listeners.certificates();
        self.listeners.apply(listeners);
        self.listeners.set_rate_limits(&config.rate_limits);
        let after = self.listeners.certificates();
        let lacks =
            |all: &[Arc<Certificates>], one: &Arc<Certificates>| !all.iter().any(|it| Arc::ptr_eq(it, one));
        before.iter().filter(|it| lacks(&after, it)).for_each(|it| self.watcher.remove(it));
        for added in after.iter().filter(|it| lacks(&before, it)) {
            self.watcher.add(added);
            self.watcher.start(&self.tasks);
        }
    }
}

/// Applies the new users and rules to the connected clients.
pub(super) async fn recheck_clients(broker: &Broker, mut changed_users: ChangedUsers) {
    let access = &broker.admin().access_reload;
    for clients in broker.clients().connected().chunks(CLIENTS_AT_ONCE) {
        let mut burst = Burst::default();
        for client in clients {
            access.hold_to_access(clock::now(), client, &mut changed_users, &mut burst);
        }
        broker.flush(&mut burst);
        tokio::task::yield_now().await;
    }
}

/// Reads the configuration of a running node again when somebody asks for it.
#[derive(Clone)]
pub struct Reloader {
    parts: Arc<Parts>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl std::fmt::Debug for Reloader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reloader").finish_non_exhaustive()
    }
}

impl Reloader {
    pub(super) fn new(parts: Parts) -> Self {
        Self { parts: Arc::new(parts), turn: Arc::default() }
    }

    /// The configuration of the start, with the changes of all reloads since.
    #[must_use]
    pub fn in_force(&self) -> Config {
        self.parts.in_force.lock().clone()
    }

    /// Applies the reloadable settings, and reports which other changes need a restart.
    ///
    /// # Errors
    /// The first problem in the configuration or in a file that it names. Nothing is changed then.
    pub async fn reload(&self) -> Result<Reloaded, String> {
        self.reload_with(None).await.inspect_err(|error| {
            warn!(%error, "reload failed: nothing has changed");
        })
    }

    /// Replaces the cluster configuration, and keeps the node's own as it was read last.
    pub(super) async fn apply_managed(&self, entries: Entries) -> Result<(), String> {
        self.reload_with(Some(entries)).await.map(drop)
    }

    /// Finds out what [`Reloader::apply_managed`] would do. Also returns the entries that would have no effect.
    pub(super) async fn check_managed(
        &self,
        entries: Entries,
    ) -> Result<(CheckedChange, Vec<Overridden>), String> {
        let _turn = self.turn.lock().await;
        let Prepared { config, changed, warnings, .. } = self.prepare(Some(entries)).await?;
        Ok((CheckedChange { needs_restart: changed.needs_restart, warnings }, config.overridden().to_vec()))
    }

    pub(super) fn overridden(&self) -> Vec<Overridden> {
        self.parts.in_force.lock().overridden().to_vec()
    }

    async fn reload_with(&self, managed: Option<Entries>) -> Result<Reloaded, String> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let (this, (tell, told)) = (self.clone(), oneshot::channel());
        // A task of its own finishes the reload even if the requester hangs up.
        self.parts.tasks.spawn("reload", async move {
            _ = tell.send(this.run(managed).await);
            drop(turn);
        });
        told.await.unwrap_or_else(|_| Err(STOPPING.to_owned()))
    }

    async fn prepare(&self, managed: Option<Entries>) -> Result<Prepared, String> {
        let parts = Arc::clone(&self.parts);
        let read = self.parts.tasks.compute("reload", move || Prepared::read(&parts, managed)).await;
        read.ok_or(STOPPING)?.map_err(|error| error.to_string())
    }

    async fn run(&self, managed: Option<Entries>) -> Result<Reloaded, String> {
        let prepared = self.prepare(managed).await?;
        let (reloaded, changed_users) = self.parts.apply(prepared);
        recheck_clients(&self.parts.broker, changed_users).await;
        // After the wait the renewals go on in the background.
        _ = tokio::time::timeout(GRANTS_WAIT_MAX, self.parts.listeners.grants().refresh(None)).await;
        info!(
            users = reloaded.users,
            http_users = reloaded.http_users,
            applied = reloaded.applied.join(" "),
            needs_restart = reloaded.needs_restart.join(" "),
            "configuration reloaded"
        );
        reloaded.warnings.iter().for_each(|warning| warn!("{warning}"));
        Ok(reloaded)
    }
}

impl Reload for Reloader {
    fn reload(&self) -> Pin<Box<dyn Future<Output = Result<Reloaded, String>> + Send>> {
        let this = self.clone();
        Box::pin(async move { Self::reload(&this).await })
    }

    fn check(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send>> {
        let this = self.clone();
        Box::pin(async move {
            let _turn = this.turn.lock().await;
            this.prepare(None).await.map(drop)
        })
    }
}
