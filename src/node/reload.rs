//! Reloads the configuration of a running node. Reloadable settings are applied all together or not at all.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::{info, warn};

use super::{authenticator, cluster_secrets};
use crate::broker::{Broker, Burst};
use crate::cluster::Keyring;
use crate::config::{Config, ConfigError, Values};
use crate::http::{Reload, Reloaded, Token};
use crate::net::clock;
use crate::tasks::Tasks;

/// Reads the configuration again from its original sources.
pub type Source = Arc<dyn Fn() -> Result<Config, ConfigError> + Send + Sync>;

/// Prefix of the keys that take effect on reload. Others need a restart.
const AT_ONCE: &str = "auth.";
/// Number of clients rechecked before yielding.
const CLIENTS_AT_ONCE: usize = 200;

/// Reads the configuration of a running node again when somebody asks for it.
#[derive(Clone)]
pub struct Reloader {
    source: Source,
    broker: Arc<Broker>,
    tasks: Tasks,
    in_force: Arc<Mutex<Values>>,
    /// The bearer token for mutating HTTP requests.
    token: Option<Token>,
    keyring: Option<Keyring>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl std::fmt::Debug for Reloader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reloader").finish_non_exhaustive()
    }
}

impl Reloader {
    pub(super) fn new(
        source: Source,
        broker: Arc<Broker>,
        tasks: Tasks,
        in_force: Values,
        token: Option<Token>,
        keyring: Option<Keyring>,
    ) -> Self {
        Self {
            source,
            broker,
            tasks,
            in_force: Arc::new(Mutex::new(in_force)),
            token,
            keyring,
            turn: Arc::default(),
        }
    }

    /// Applies the current users and rules, and reports which other changes need a restart.
    ///
    /// # Errors
    /// The first problem in the configuration or the password file. Nothing is changed then.
    pub async fn reload(&self) -> Result<Reloaded, String> {
        let _turn = self.turn.lock().await;
        let source = Arc::clone(&self.source);
        let read = self.tasks.compute("reload", move || {
            let config = source()?;
            authenticator(&config).map(|authenticator| (config, authenticator))
        });
        let read = read.await.unwrap_or_else(|| Err(ConfigError::unreadable("the node is stopping")));
        let (config, authenticator) = read.map_err(|error| {
            warn!(%error, "the configuration is not read again: nothing has changed");
            error.to_string()
        })?;
        let users = authenticator.users();
        let changed = config.values.changed_since(&self.in_force.lock());
        let (mut applied, mut waiting): (Vec<String>, _) =
            changed.into_iter().partition(|key| key.starts_with(AT_ONCE));
        cluster_secrets::apply(self.keyring.as_ref(), &config, &mut applied, &mut waiting);
        self.in_force.lock().take(&config.values, &applied);
        let changed_users = self.broker.admin().access_reload.renew_access(authenticator, config.auth.rules);
        if let Some((token, new)) = self.token.as_ref().zip(config.http.token.as_ref()) {
            token.renew(new);
        }
        for clients in self.broker.clients().connected().chunks(CLIENTS_AT_ONCE) {
            let mut burst = Burst::default();
            for client in clients {
                self.broker.admin().access_reload.hold_to_access(
                    clock::now(),
                    client,
                    &changed_users,
                    &mut burst,
                );
            }
            self.broker.flush(&mut burst);
            tokio::task::yield_now().await;
        }
        info!(
            users,
            applied = applied.join(" "),
            needs_restart = waiting.join(" "),
            "users and rules read again"
        );
        config.warnings.iter().for_each(|warning| warn!("{warning}"));
        Ok(Reloaded { users, applied, needs_restart: waiting, warnings: config.warnings })
    }
}

impl Reload for Reloader {
    fn reload(&self) -> Pin<Box<dyn Future<Output = Result<Reloaded, String>> + Send>> {
        let this = self.clone();
        Box::pin(async move { Self::reload(&this).await })
    }
}
