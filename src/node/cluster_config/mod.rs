//! Keeps a node's configuration in line with the cluster configuration.
//!
//! A task of its own follows the registry, so an entry that cannot be applied never delays the removal of a user.

mod api;
mod revisions;
mod store;

use std::sync::Arc;
use std::time::Duration;

use flockmq_broker::Broker;
use flockmq_cluster::{AccessRegistry, Identity, NodeId};
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::{error, info};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::revisions::{Current, History, RevisionId};
use self::store::Parts;
use super::reload::Reloader;
use crate::config::{Config, ConfigError};

/// Pause before a configuration that has failed is tried again. A missing file may have come meanwhile.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// The cluster configuration on one node.
pub(super) struct Follower {
    identity: Identity,
    registry: Arc<AccessRegistry>,
    broker: Arc<Broker>,
    reloader: Reloader,
    tasks: Tasks,
    state: watch::Sender<Followed>,
    /// Cancelled once the node may take clients.
    configured: CancellationToken,
}

/// The revisions that the node has dealt with, and the outcome.
#[derive(Default)]
struct Followed {
    history: History,
    current: Current,
    /// The registry's last change when they were read.
    through: u64,
    /// The reason for which `current` is not in force.
    failure: Option<String>,
}

/// The revision with which a node starts.
#[derive(Clone, Copy)]
pub(super) enum Started {
    /// The current one.
    Current(RevisionId),
    /// The one that it was serving with when a later one failed.
    Held(RevisionId),
    /// None, because the stored one has failed.
    Failed,
}

/// Adds the stored cluster configuration to that of a starting node. `open` reads the files that a configuration names.
/// Returns `None` if the node's configuration stays as it is.
pub(super) fn at_start<T>(
    own: &Config,
    registry: &AccessRegistry,
    node: NodeId,
    open: impl Fn(&Config) -> Result<T, ConfigError>,
) -> (Started, Option<(Config, T)>) {
    let (history, _) = Parts::of(registry).history();
    let with = |entries| {
        if *own.managed() == entries {
            return Ok::<_, ConfigError>(None);
        }
        let mut config = own.clone();
        config.adopt(&own.successor(own, &entries)?);
        Ok(Some(open(&config).map(|opened| (config, opened))?))
    };
    if let Ok(changed) = with(history.current().entries) {
        return (Started::Current(history.newest()), changed);
    }
    let held = store::held(registry, node);
    let kept = history.all().map(|it| (it.id, it.entries())).chain([Default::default()]);
    let mut held = kept.filter(|(id, _)| Some(id.to_string()) == held);
    let started = held.find_map(|(id, entries)| Some((Started::Held(id), with(entries).ok()?)));
    started.unwrap_or((Started::Failed, None))
}

impl Follower {
    /// Starts the task. It cancels `configured` once the node has caught up with its peers and applied what they have.
    pub(super) fn start(
        identity: Identity,
        (registry, started): (Arc<AccessRegistry>, Started),
        broker: Arc<Broker>,
        reloader: Reloader,
        configured: CancellationToken,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let state = watch::Sender::default();
        let this =
            Arc::new(Self { identity, registry, broker, reloader, tasks: tasks.clone(), state, configured });
        let (own, stopping) = (Arc::clone(&this), tasks.stopping().clone());
        tasks.spawn_essential("cluster-config", async move {
            stopping.run_until_cancelled(own.run(started)).await;
        });
        this
    }

    async fn run(&self, started: Started) {
        let (mut in_force, is_held) = match started {
            Started::Current(id) => (id, false),
            Started::Held(id) => (id, true),
            Started::Failed => (RevisionId::default(), false),
        };
        let (mut progress, mut known) = (self.registry.watch(), Parts::default());
        let (mut is_caught_up, mut is_retry_due) = (false, false);
        let mut retry = std::pin::pin!(tokio::time::sleep(RETRY_PAUSE));
        loop {
            let (through, parts) = (self.registry.last(), Parts::of(&self.registry));
            // Bridges that started during a restore would take the place of their restored queues.
            if (is_retry_due || parts != known)
                && !self.broker.backups().is_unawaited_restore_running(&self.registry)
            {
                in_force = self.follow(&parts, through).await.unwrap_or(in_force);
                known = parts;
                retry.set(tokio::time::sleep(RETRY_PAUSE));
            }
            let has_failed = self.state.borrow().failure.is_some();
            if is_caught_up && (is_held || !has_failed) {
                self.configured.cancel();
            }
            if self.configured.is_cancelled() {
                store::set_held(&self.registry, self.identity.id, has_failed.then_some(in_force));
            }
            is_retry_due = false;
            tokio::select! {
                _ = progress.changed() => {}
                () = self.broker.caught_up(), if !is_caught_up => is_caught_up = true,
                () = &mut retry, if has_failed => {
                    is_retry_due = true;
                    retry.set(tokio::time::sleep(RETRY_PAUSE));
                }
            }
        }
    }

    /// Applies the current configuration. Returns the newest revision if that has succeeded.
    async fn follow(&self, parts: &Parts, through: u64) -> Option<RevisionId> {
        let (history, mut outcome) = parts.history();
        let (current, id) = (history.current(), history.newest());
        if outcome.is_ok() && *self.reloader.in_force().managed() != current.entries {
            outcome = self.reloader.apply_managed(current.entries.clone()).await;
            if outcome.is_ok() {
                info!(revision = id.0, "cluster-wide configuration applied");
            }
        }
        let failure = outcome.err();
        if let Some(error) = failure.as_ref().filter(|_| self.state.borrow().failure != failure) {
            error!(error, revision = id.0, "cannot apply the cluster-wide configuration");
        }
        let applied = failure.is_none().then_some(id);
        self.state.send_replace(Followed { history, current, through, failure });
        applied
    }

    /// The reason for which the node takes no clients yet.
    pub(super) fn obstacle(&self) -> Option<String> {
        (!self.configured.is_cancelled()).then(|| match &self.state.borrow().failure {
            Some(failure) => format!("this node cannot apply the cluster-wide configuration: {failure}"),
            None => "this node is applying the cluster-wide configuration".to_owned(),
        })
    }
}
