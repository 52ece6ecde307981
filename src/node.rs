//! The composition root: makes one node out of its parts, and takes it down in reverse order.

mod access_log;
mod backing;
mod bridges;
mod builder;
mod check;
mod client;
mod cluster_config;
mod cluster_credentials;
mod cluster_directory;
pub(crate) mod doctor;
mod hooks;
mod http_files;
mod identity_api;
mod identity_sources;
mod invitation;
mod machine_metrics;
mod managed_access;
mod queue_limits;
#[cfg(feature = "redis")]
mod redis;
mod reload;
mod repair;
mod restart;
mod start;
mod start_notes;
mod stopped_store;
mod streams;

use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use bridges::probe_bridge;
pub use builder::{Event, EventKind, NodeBuilder};
pub use check::check;
pub use client::{Client, ClientError, Message};
pub(crate) use flockmq_api::access::users::{UserFile, UserFileContents};
pub(crate) use flockmq_api::archives::ArchiveKind;
use flockmq_auth::Authenticator;
use flockmq_broker::{Broker, DrainOrder, DrainReport, LAST_PACKETS_WAIT_MAX, Remains};
pub(crate) use flockmq_cluster::AccessEntry;
pub use flockmq_cluster::Renewal;
use flockmq_cluster::{Cluster, NodeId, Sessions as _, VoteHandover};
pub(crate) use flockmq_http::{Archiver, LocalApi, UserFileReader};
use flockmq_mqtt::session::{self, ClientId};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use flockmq_runtime::net::seeds::SeedSources;
use flockmq_runtime::tasks::{Batching, Tasks};
use flockmq_runtime::{info, warn};
use flockmq_server as server;
use flockmq_spans::Exporter;
use flockmq_storage::{self as storage, EngineError, Moment, Store};
use futures_util::FutureExt as _;
pub use hooks::{AccessRequest, Decision, HookError, LoginRequest};
pub(crate) use invitation::Invited;
#[cfg(feature = "redis")]
pub(crate) use redis::redis_server;
pub use reload::{Process, Reloader};
pub(crate) use stopped_store::StoppedStore;
use tokio::task::coop;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, ConfigError};

/// Interval between steps of a drain.
const DRAIN_TICK: Duration = Duration::from_millis(20);
/// Time that a drained node stays up, so that the requester can see the result.
const DRAINED_LINGER: Duration = Duration::from_secs(2);
/// Time that a stopping node waits for its clients to resume their sessions on other nodes. Most reconnect
/// after a second.
const RETURN_MAX: Duration = Duration::from_millis(1_500);
/// Time that a stopping node waits for its links and tasks.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// The restarts of this process's node because it was sealed. Each incarnation has new metrics, which begin with this.
static SEALED_RESTARTS: AtomicU64 = AtomicU64::new(0);

/// A running node.
pub struct Node {
    id: NodeId,
    tasks: Tasks,
    broker: Arc<Broker>,
    cluster: Option<Arc<Cluster>>,
    mqtt_addresses: Vec<SocketAddr>,
    http_address: SocketAddr,
    readiness: Arc<dyn flockmq_http::Readiness>,
    /// Cancelled when an operator asks the node to leave.
    leave: CancellationToken,
    /// Cancelled when an operator asks for a restart.
    restart: CancellationToken,
    drain: Arc<DrainOrder>,
    reloader: Option<Reloader>,
    chain: identity_sources::ChainInForce,
    /// Closed when nothing is to be written any more.
    store: Option<Arc<Store>>,
    /// Held until the node has stopped.
    backing: Option<backing::Backing>,
}

impl Node {
    /// Prepares a node with the program's own authenticator, authorizer or observers.
    pub fn builder(config: Config) -> NodeBuilder {
        NodeBuilder::new(config)
    }

    /// Connects a client inside this process, as soon as the node has joined its cluster. Like any client, it takes over
    /// from another with this Client Identifier.
    ///
    /// # Errors
    /// The identifier is invalid, or the node takes no clients now.
    pub async fn client(&self, client_id: &str) -> Result<Client, ClientError> {
        self.broker.local_client(client_id, &self.tasks).await.map(Client).map_err(ClientError::Refused)
    }

    pub(crate) fn batching(&self) -> Arc<Batching> {
        Arc::clone(self.tasks.batching())
    }

    /// The Node Id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The addresses of the MQTT listeners.
    #[must_use]
    pub fn mqtt_addresses(&self) -> &[SocketAddr] {
        &self.mqtt_addresses
    }

    /// The address of the HTTP server.
    #[must_use]
    pub fn http_address(&self) -> SocketAddr {
        self.http_address
    }

    /// The address that the cluster's links and gossip are bound to; `None` on a standalone node.
    pub(crate) fn cluster_address(&self) -> Option<SocketAddr> {
        self.cluster.as_ref().map(|cluster| cluster.local_addr())
    }

    /// The reasons for which the node takes no clients, as in `/health/ready`; empty if it is ready.
    pub(crate) fn obstacles(&self) -> Vec<String> {
        self.readiness.obstacles()
    }

    /// Whether clients and bridges wait for a restore.
    pub(crate) fn awaits_restore(&self) -> bool {
        self.broker.backups().obstacle().is_some()
    }

    /// The handle for reloading the configuration; `None` if the node has no source to read it from.
    #[must_use]
    pub fn reloader(&self) -> Option<Reloader> {
        self.reloader.clone()
    }

    /// Waits until an operator asks the node to leave.
    pub async fn leave_requested(&self) {
        self.leave.cancelled().await;
    }

    /// Waits until an operator asks for a restart of the process.
    pub(crate) async fn restart_requested(&self) {
        self.restart.cancelled().await;
    }

    /// Waits until the node must restart to rejoin its cluster, because it was forgotten or sealed, or another process
    /// has its identity.
    pub async fn renewal(&self) -> Renewal {
        match &self.cluster {
            Some(cluster) => cluster.membership().renewal().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until `[cluster.health]` ends the node, and returns the exit code.
    pub async fn unavailable(&self) -> u8 {
        match &self.cluster {
            Some(cluster) => cluster.unavailable().await,
            None => std::future::pending().await,
        }
    }

    /// Hands this node's unreplicated state to peers, within the configured timeout. Returns false if any remains,
    /// unless the whole flock is stopping and the data directory keeps it.
    pub async fn drain(&self) -> bool {
        self.drain_within(self.cluster.as_ref().map(|it| it.drain_timeout()).unwrap_or_default()).await
    }

    /// Like [`Node::drain`], without a timeout. A node that keeps its state only in memory also waits for a peer.
    pub(crate) async fn drain_for_restart(&self) {
        while !self.drain_within(Duration::MAX).await && self.backing.is_none() {
            tokio::time::sleep(STOP_GRACE).await;
        }
    }

    async fn drain_within(&self, timeout: Duration) -> bool {
        let Some(cluster) = self.cluster.as_ref().filter(|_| !timeout.is_zero()) else { return true };
        info!("stopping: draining");
        self.drain.give();
        let is_empty = |report: &DrainReport| Remains { vote: false, ..report.remains }.is_nothing();
        let is_vote_moving =
            || cluster.raft().is_some_and(|raft| raft.vote_handover() == VoteHandover::Pending);
        // Without peers there is nothing to wait for.
        let is_over =
            |report: DrainReport| report.done || report.peers == 0 || is_empty(&report) && !is_vote_moving();
        let ended = async {
            while !self.drain.report().is_some_and(is_over) {
                tokio::time::sleep(DRAIN_TICK).await;
            }
        };
        // When the time is up the report says what is left.
        _ = tokio::time::timeout(timeout, ended).await;
        self.drain.on_end_known();
        let report = self.drain.report();
        if cluster.raft().is_some_and(|raft| raft.vote_handover() != VoteHandover::Done) {
            info!("this node keeps its Raft vote, so the group expects it to return");
        }
        if report.as_ref().is_some_and(is_empty) {
            return true;
        }
        let has_disk = self.store.as_ref().is_some_and(|store| store.has_disk() && !store.is_failing());
        if has_disk && cluster.membership().is_flock_stopping() {
            info!("the other nodes are stopping too: the remaining data stays in the data directory");
            return true;
        }
        warn!(?report, "not all data could be handed over");
        false
    }

    /// Waits until an essential task has failed.
    pub async fn failed(&self) {
        self.tasks.stopping().cancelled().await;
    }

    /// Waits briefly so that clients reconnecting to other nodes can take over their sessions, which are
    /// unavailable once this node stops.
    async fn see_off(&self, cluster: &Cluster, mut sessions: Vec<ClientId>) {
        // From now on no client is redirected to this node.
        cluster.takeover().start_draining();
        let until = clock::now() + RETURN_MAX;
        while clock::now() < until && !cluster.membership().heirs().is_empty() {
            sessions.retain(|client| self.broker.takeover().has(client));
            if sessions.is_empty() {
                break;
            }
            tokio::time::sleep(DRAIN_TICK).await;
        }
    }

    /// Disconnects clients, leaves the cluster and stops all tasks. Returns false if an essential task had
    /// failed.
    pub async fn stop(self) -> bool {
        info!("stopping: clients");
        // A node that has just resumed must first learn which clients have moved, or it would publish their Wills.
        tokio::select! {
            _ = tokio::time::timeout(STOP_GRACE, self.broker.await_thaw(None)) => {}
            _ = self.renewal() => {}
        }
        // Handle the packets already received. The timeout keeps a client that never stops sending from
        // delaying shutdown.
        if self.cluster.as_ref().is_some_and(|cluster| cluster.standby().is_superseded()) {
            let is_sealed = !self.store.as_ref().is_some_and(|store| store.is_abandoned());
            SEALED_RESTARTS.fetch_add(u64::from(is_sealed), Ordering::Relaxed);
        } else {
            _ = tokio::time::timeout(LAST_PACKETS_WAIT_MAX, self.broker.clients().all_last_packets()).await;
        }
        // Delayed messages would be published by this node too, if it were the first to start again.
        if let Some(cluster) = self.cluster.as_ref().filter(|it| 0 < it.standby().status().delayed) {
            cluster.standby().stay_for_adoption();
        }
        let mut sessions = self.broker.shutdown(clock::now());
        sessions.extend(self.broker.workers().stop().await);
        if let Some(cluster) = &self.cluster {
            self.see_off(cluster, sessions).await;
            info!("stopping: links");
            cluster.leave(STOP_GRACE).await;
        }
        if let Some(store) = self.store.as_ref().filter(|store| store.has_disk()) {
            info!("stopping: data directory");
            store.close();
        }
        if let (Some(store), Some(cluster), Some(backing::Backing::Directory { path, .. })) =
            (&self.store, &self.cluster, &self.backing)
            && let Some(note) = repair::DamageNote::at_stop(store, cluster)
        {
            note.write(path);
        }
        info!("stopping: tasks");
        // A writer that still runs would take the freed sessions for ended ones, and a login would miss its sources.
        if self.tasks.shutdown(STOP_GRACE).await {
            self.chain.close(&self.broker);
            if coop::unconstrained(self.renewal()).now_or_never().is_some() {
                self.broker.free_superseded(clock::now());
            }
        }
        info!("stopped");
        !self.tasks.failed()
    }
}

/// Reports the contents and damage of a stopped node's store.
///
/// # Errors
/// The store is missing, in use by a node, or entirely unreadable.
pub fn check_store(data_dir: &Path) -> Result<storage::Findings, EngineError> {
    storage::check(data_dir, moment())
}

/// Exports the intact entries of a stopped node's store.
///
/// # Errors
/// As for `check_store`, or `out` cannot be written.
pub fn export_store(data_dir: &Path, out: &mut dyn Write) -> Result<storage::Findings, EngineError> {
    storage::export(data_dir, moment(), out)
}

/// Creates a store from the output of [`export_store`]. Returns the number of entries.
///
/// # Errors
/// A store exists already, the export is incomplete, or a write fails. No partial store is left behind.
pub fn import_store(data_dir: &Path, text: &mut dyn BufRead) -> Result<usize, EngineError> {
    storage::import(data_dir, moment(), text)
}

/// Reads the credentials.
///
/// # Errors
/// The password file cannot be used; the error names its key and place.
pub fn authenticator(config: &Config) -> Result<Authenticator, ConfigError> {
    let failed = |key: &str, error| config.places.error(key, error);
    let mut authenticator =
        Authenticator::new(&config.auth).map_err(|error| failed("auth.password_file", error))?;
    for (number, listener) in config.server.listeners.iter().enumerate() {
        let Some(own) = config.auth.listeners.get(&listener.name) else { continue };
        let added = authenticator.add_listener(&listener.name, own);
        added.map_err(|error| failed(&format!("listener.{number}.auth.password_file"), error))?;
    }
    Ok(authenticator)
}

fn span_exporter(config: &Config) -> Result<Option<Exporter>, ConfigError> {
    Exporter::new(&config.opentelemetry).map_err(|error| config.places.error("opentelemetry.endpoint", error))
}

/// Adjusts the features offered on every listener. Exclusive subscriptions are enforced only per node, so
/// they are disabled in a cluster.
fn offered(
    mut listeners: server::Settings,
    mut session: session::Settings,
    is_alone: bool,
) -> (server::Settings, session::Settings) {
    if !is_alone {
        let own = listeners.listeners.iter_mut().filter_map(|listener| listener.session.as_mut());
        for settings in own.chain([&mut session]) {
            settings.exclusive_available = false;
        }
    }
    (listeners, session)
}

/// The task that drains the node on request.
struct Drained {
    broker: Arc<Broker>,
    cluster: Arc<Cluster>,
    order: Arc<DrainOrder>,
}

impl Drained {
    /// Closes the listeners, drains, and lets the node leave when that is done.
    async fn run(self, closing: CancellationToken, leave: CancellationToken, tasks: Tasks) {
        let Self { broker, cluster, order } = self;
        let stopping = tasks.stopping();
        tokio::select! {
            () = order.given() => {}
            () = stopping.cancelled() => return,
        }
        info!("draining: no more clients");
        closing.cancel();
        let mut drain = broker.start_drain(cluster, clock::now());
        loop {
            let report = drain.turn(clock::now());
            let is_done = report.done;
            order.set_report(report);
            if is_done {
                break;
            }
            tokio::select! {
                () = tokio::time::sleep(DRAIN_TICK) => {}
                () = stopping.cancelled() => return,
            }
        }
        info!("drained: all data held only by this node was handed over");
        // Let the requester see the result before the node exits.
        tokio::select! {
            () = tokio::time::sleep(DRAINED_LINGER) => {}
            () = order.end_known() => {}
            () = stopping.cancelled() => return,
        }
        leave.cancel();
        stopping.cancelled().await;
    }
}

fn moment() -> Moment {
    let (now, unix_ms) = clock::both();
    Moment { now, unix_ms }
}

/// Creates the sources that the seeds name, and checks their files.
fn seed_sources(config: &Config) -> Result<SeedSources, ConfigError> {
    let seeds = config.cluster.as_ref().map_or(&[][..], |cluster| &cluster.node_address);
    flockmq_discovery::open(seeds, &config.discovery)
        .map_err(|problem| config.places.error("cluster.node_address", problem))
}

/// Registers the metrics of every crate, so that a node shows the same names whichever features are on.
#[doc(hidden)]
#[must_use]
pub fn all_metrics() -> Metrics {
    let metrics = Metrics::new();
    flockmq_storage::StorageMetrics::new(&metrics);
    flockmq_cluster::ClusterMetrics::new(&metrics);
    flockmq_cluster::CopiesMetrics::new(&metrics)
        .sealed_restarts
        .inc_by(SEALED_RESTARTS.load(Ordering::Relaxed));
    flockmq_cluster::RaftMetrics::new(&metrics);
    flockmq_broker::BrokerMetrics::new(&metrics);
    flockmq_server::ServerMetrics::new(&metrics);
    flockmq_http::HttpMetrics::new(&metrics);
    flockmq_bridges::BridgeMetrics::new(&metrics);
    flockmq_identity::IdentityMetrics::new(&metrics);
    machine_metrics::MachineMetrics::register(&metrics);
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Section 3.2.2.3 of MQTT 5: no listener of a member announces what its cluster does not do.
    #[test]
    fn exclusive_subscriptions_are_not_offered_in_a_cluster() {
        let mut own = server::Listener::new(([127, 0, 0, 1], 0).into());
        own.session = Some(session::Settings { inflight_max: 7, ..session::Settings::default() });
        let plain = server::Listener { session: None, ..own.clone() };
        for is_alone in [true, false] {
            let listeners = server::Settings { listeners: vec![plain.clone(), own.clone()] };
            let (listeners, all) = offered(listeners, session::Settings::default(), is_alone);
            let [None, Some(own)] = [0, 1].map(|n| listeners.listeners[n].session.as_ref()) else {
                panic!("limits came or went: {listeners:?}");
            };
            assert_eq!(own.inflight_max, 7);
            for settings in [own, &all] {
                assert!(settings.retain_available);
                assert!(settings.shared_available);
                assert_eq!(settings.exclusive_available, is_alone);
            }
        }
    }
}
