//! The handles to the node that the handlers share, and the data that they keep between requests.

pub(crate) mod archives;
pub(crate) mod configuration;
pub(crate) mod emqx;
pub(crate) mod hooks;
pub(crate) mod monitor;
pub(crate) mod readers;
pub(crate) mod scrape;
mod status;
pub(crate) mod stream_slots;
pub(crate) mod traces;

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

use flockmq_broker::{Broker, DrainOrder};
use flockmq_cluster::{AccessRegistry, Cluster, Identity};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::tls::Watcher;
use flockmq_runtime::trace::Tracer;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::archives::{Archiver, Archives};
use self::configuration::Configuration;
use self::emqx::EmqxState;
use self::hooks::{
    ClusterConfig, Examiner, IdentitySources, Inviter, Readiness, Reload, Restart, UserFileReader,
};
use self::monitor::Monitor;
use self::readers::Readers;
use self::scrape::Scrape;
use self::stream_slots::StreamSlots;
use self::traces::TraceState;
use crate::logins::Accounts;
use crate::settings::{EXAMINATIONS_MAX, EXPLANATIONS_MAX};

/// The large parts of a node, which handlers reach as fields of [`State`].
pub struct NodeParts {
    pub(crate) broker: Arc<Broker>,
    pub(crate) cluster: Option<Arc<Cluster>>,
    pub(crate) metrics: Arc<Metrics>,
}

/// State shared by all handlers.
#[derive(Clone)]
pub struct State {
    pub(crate) identity: Identity,
    /// A trait object, so that the compiler proves once that the broker is `Send`. Doing so for every handler took most
    /// of the time of this crate's build.
    pub(crate) parts: Arc<dyn Borrow<NodeParts> + Send + Sync>,
    pub(crate) readiness: Arc<dyn Readiness>,
    pub(crate) changes: Changes,
    /// Limits concurrent explain queries, each of which may block a runtime thread for milliseconds.
    pub(crate) explanations: Arc<Semaphore>,
    pub(crate) readers: Readers,
    pub(crate) examiner: Option<Arc<dyn Examiner>>,
    pub(crate) archives: Archives,
    pub(crate) examinations: Arc<Semaphore>,
    pub(crate) inviter: Option<Arc<dyn Inviter>>,
    /// `None` if the node does not take the cluster configuration.
    pub(crate) cluster_config: Option<Arc<dyn ClusterConfig>>,
    pub(crate) config_schema: fn() -> serde_json::Value,
    /// `None` if the node is embedded in a program.
    pub(crate) restart: Option<Arc<dyn Restart>>,
    pub(crate) scrape: Scrape,
    pub(crate) user_file_reader: Option<UserFileReader>,
    /// Whether only this machine reaches the HTTP port.
    pub(crate) is_on_loopback: bool,
    /// `None` without `emqx.api`.
    pub(crate) emqx: Option<Arc<EmqxState>>,
    /// The source of alarms about TLS files.
    pub(crate) certificates: Watcher,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) streams: StreamSlots,
    pub(crate) tasks: Tasks,
    pub(crate) traces: TraceState,
}

impl State {
    /// Creates the state; `cluster` is `None` for a standalone node. A node is ready while its data
    /// directory, if any, is writable. A cluster member must also be in sync with its live peers.
    #[must_use]
    pub fn new(
        identity: Identity,
        broker: Arc<Broker>,
        cluster: Option<Arc<Cluster>>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let (own_broker, own_cluster) = (Arc::clone(&broker), cluster.clone());
        let readiness = move || obstacles(&own_broker, own_cluster.as_deref());
        Self {
            certificates: Watcher::new(&metrics),
            monitor: Arc::new(Monitor::new(&identity)),
            streams: StreamSlots::default(),
            tasks: Tasks::new(),
            traces: TraceState::new(Tracer::new(metrics.black_box.clone())),
            identity,
            parts: Arc::new(NodeParts { broker, cluster, metrics }),
            readiness: Arc::new(readiness),
            changes: Changes::default(),
            examiner: None,
            archives: Archives::default(),
            examinations: Arc::new(Semaphore::new(EXAMINATIONS_MAX)),
            inviter: None,
            cluster_config: None,
            config_schema: || serde_json::json!({}),
            restart: None,
            user_file_reader: None,
            scrape: Scrape::default(),
            is_on_loopback: false,
            emqx: None,
            explanations: Arc::new(Semaphore::new(EXPLANATIONS_MAX)),
            readers: Readers::new(Tasks::new()),
        }
    }

    /// Sets the permissions for mutating requests, which are otherwise all refused.
    #[must_use]
    pub fn with_changes(self, changes: Changes) -> Self {
        Self { changes, ..self }
    }

    /// Shows the alarms of these certificates in the node's status.
    #[must_use]
    pub fn with_certificates(self, certificates: Watcher) -> Self {
        Self { certificates, ..self }
    }

    /// Adds the checks of the machine and of the settings to those of the doctor.
    #[must_use]
    pub fn with_examiner(self, examiner: Arc<dyn Examiner>) -> Self {
        Self { examiner: Some(examiner), ..self }
    }

    /// Lets operators download a backup and the doctor's bundle, if there is an archiver.
    #[must_use]
    pub fn with_archiver(mut self, archiver: Option<Archiver>) -> Self {
        self.archives.archiver = archiver;
        self
    }

    /// Lets operators invite further nodes.
    #[must_use]
    pub fn with_inviter(self, inviter: Arc<dyn Inviter>) -> Self {
        Self { inviter: Some(inviter), ..self }
    }

    /// Serves the schema of the configuration file, and the cluster configuration if the node takes it.
    #[must_use]
    pub fn with_cluster_config(
        self,
        config_schema: fn() -> serde_json::Value,
        cluster_config: Option<Arc<dyn ClusterConfig>>,
    ) -> Self {
        Self { cluster_config, config_schema, ..self }
    }

    /// Lets operators upload files of users, if there is a reader.
    #[must_use]
    pub fn with_user_file_reader(self, user_file_reader: Option<UserFileReader>) -> Self {
        Self { user_file_reader, ..self }
    }

    /// Lets operators restart the node's process.
    #[must_use]
    pub fn with_restart(self, restart: Option<Arc<dyn Restart>>) -> Self {
        Self { restart, ..self }
    }

    /// Sets the function that updates the metrics of the machine before each scrape. It may block.
    #[must_use]
    pub fn with_measurement(self, measure: Arc<dyn Fn() + Send + Sync>) -> Self {
        Self { scrape: Scrape::new(measure), ..self }
    }

    /// Serves the traces of this tracer.
    #[must_use]
    pub fn with_tracer(self, tracer: Arc<Tracer>) -> Self {
        Self { traces: TraceState::new(tracer), ..self }
    }

    /// Returns the check behind `/health/ready`.
    #[must_use]
    pub fn readiness(&self) -> Arc<dyn Readiness> {
        Arc::clone(&self.readiness)
    }

    /// Replaces the readiness check.
    #[must_use]
    pub fn with_readiness(self, readiness: Arc<dyn Readiness>) -> Self {
        Self { readiness, ..self }
    }
}

/// The reasons for which a node takes no clients. Every answer that says "ready" comes from here.
fn obstacles(broker: &Broker, cluster: Option<&Cluster>) -> Vec<String> {
    if broker.clients().is_stopping() {
        return vec!["this node is stopping".to_owned()];
    }
    let of_restore = broker.backups().obstacle().map(str::to_owned);
    // Workers start only after the restore.
    let of_workers = || of_restore.is_none().then(|| broker.workers().obstacle()).flatten();
    let of_cluster = cluster.and_then(Cluster::obstacle).or_else(of_workers);
    [broker.storage_obstacle(), of_cluster, of_restore].into_iter().flatten().collect()
}

impl Deref for State {
    type Target = NodeParts;

    fn deref(&self) -> &NodeParts {
        (*self.parts).borrow()
    }
}

/// The permissions for mutating requests, and the handles through which they control the node.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// `http.allow_changes`, or what follows from `http.bind`.
    pub allowed: bool,
    /// Whether `http.allow_changes` is unset, so that `http.bind` decides.
    pub follows_bind: bool,
    /// The token and the users. Their rights do not depend on `allowed`.
    pub accounts: Accounts,
    /// The users, rules and keys of the API; `None` where nothing would put them in force.
    pub access: Option<Arc<AccessRegistry>>,
    /// Whether those are stored.
    pub has_data_dir: bool,
    /// The configuration in force.
    pub configuration: Configuration,
    /// Cancelled when the node is to leave.
    pub leave: CancellationToken,
    /// Triggered when the node is to be drained before it leaves.
    pub drain: Arc<DrainOrder>,
    /// Reads the configuration again; `None` where there is none to read.
    pub reload: Option<Arc<dyn Reload>>,
    /// The identity sources; `None` where no listener would use them.
    pub identity: Option<Arc<dyn IdentitySources>>,
}
