//! The composition root: makes one node out of its parts, and takes it down in reverse order.

mod check;
mod cluster_credentials;
mod http_files;
mod managed_access;
mod reload;

use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use check::check;
use flockmq_auth::Authenticator;
use flockmq_broker::{Broker, DrainOrder, LAST_PACKETS_WAIT_MAX};
pub use flockmq_cluster::Renewal;
use flockmq_cluster::{Cluster, Identity, Inbound, NodeId, RaftDirectory, Sessions as _};
use flockmq_http as http;
use flockmq_mqtt::session::{self, ClientId};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::tls;
use flockmq_runtime::{info, warn};
use flockmq_server::{self as server, Server};
use flockmq_spans::Exporter;
use flockmq_storage::{
    self as storage, DataDir, DataDirError, Disk, EngineError, Incarnation, Moment, Recovered, Reserve,
    Store, Writer,
};
use http_files::HttpFiles;
use managed_access::ManagedAccess;
pub use reload::{Process, Reloader};
use tokio_util::sync::CancellationToken;

use crate::config::{Config, ConfigError};

/// Interval at which the broker checks for due Wills, session expiries and delayed messages.
const BROKER_TICK: Duration = Duration::from_millis(200);
/// Interval between steps of a drain.
const DRAIN_TICK: Duration = Duration::from_millis(20);
/// Time that a drained node stays up, so that the requester can see the result.
const DRAINED_LINGER: Duration = Duration::from_secs(2);
/// Time that a stopping node waits for its clients to resume their sessions on other nodes. Most reconnect
/// after a second.
const RETURN_MAX: Duration = Duration::from_millis(1_500);
/// Time that a starting node waits for a locked data directory, and its polling interval.
const IN_USE_MAX: Duration = Duration::from_secs(5);
const IN_USE_PAUSE: Duration = Duration::from_millis(50);
/// Interval between liveness timestamps.
const ALIVE_PAUSE: Duration = Duration::from_secs(60);
/// Time that a stopping node waits for its links and tasks.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// A running node.
pub struct Node {
    id: NodeId,
    tasks: Tasks,
    broker: Arc<Broker>,
    cluster: Option<Arc<Cluster>>,
    mqtt_addresses: Vec<SocketAddr>,
    http_address: SocketAddr,
    /// Cancelled when an operator asks the node to leave.
    leave: CancellationToken,
    drain: Arc<DrainOrder>,
    reloader: Option<Reloader>,
    /// Closed when nothing is to be written any more.
    store: Option<Arc<Store>>,
    /// Held until the node has stopped.
    _data_dir: Option<DataDir>,
}

impl Node {
    /// Opens all resources before starting anything, so that a failed start leaves nothing running.
    ///
    /// # Errors
    /// The first resource that cannot be opened, with its key and source location.
    pub async fn start(config: Config) -> Result<Self, ConfigError> {
        Self::start_as(config, None, None).await
    }

    /// Starts again after [`Node::renewal`], if there is one. Without a `process` the node cannot reload.
    ///
    /// # Errors
    /// As for [`Node::start`].
    pub async fn start_as(
        config: Config,
        renewal: Option<Renewal>,
        process: Option<Arc<dyn Process>>,
    ) -> Result<Self, ConfigError> {
        let in_force = config.clone();
        let places = &config.places;
        let wrong_data_dir = |error: DataDirError| places.error("data_dir", error);
        let authenticator = authenticator(&config)?;
        if let Some(users) = authenticator.users() {
            info!(users, "credentials read");
        }
        let http_files = HttpFiles::read(&config)?;
        let exporter = span_exporter(&config)?;
        let cluster_certificates =
            cluster_credentials::read(&config)?.map(|loaded| tls::Certificates::new("cluster", loaded));
        let data_dir = match &config.data_dir {
            Some(path) => Some(take_data_dir(path).await.map_err(wrong_data_dir)?),
            None => None,
        };
        let (identity, data_of) =
            identity(data_dir.as_ref(), &config.node_name, renewal).map_err(wrong_data_dir)?;
        let (id, name, own) = (identity.id, identity.name.clone(), identity.clone());
        let access = ManagedAccess::read(id, config.data_dir.as_deref());
        let access = access.map_err(|error| places.error("data_dir", error))?;
        let tasks = Tasks::new();
        let metrics = Arc::new(all_metrics());
        metrics.incidents.tell_connections(config.log.connections);
        metrics.black_box.set_identity(id.as_u128(), identity.incarnation);
        metrics.black_box.configure(&config.black_box);

        let (listeners, session) = offered(config.server, config.session, config.cluster.is_none());
        let away_limits = widest_queue(&listeners, &session);
        let server = Server::bind(listeners, session).map_err(|error| places.error(&error.key, &error))?;
        let watcher = tls::Watcher::new(&metrics);
        server.certificates().for_each(|certificates| watcher.add(certificates));
        let http =
            http::Server::bind(&config.http).await.map_err(|error| places.error("http.bind", error))?;
        let cluster = match config.cluster {
            Some(mut settings) => {
                settings.retained_fetch = config.broker.retained.is_fetched();
                settings.keeps_sessions = data_dir.is_some();
                settings.copies = if settings.sessions { config.broker.sessions.copies } else { 1 };
                settings.copy_bytes_max = config.broker.sessions.copy_bytes_max;
                settings.data_of = data_of;
                settings.certificates.clone_from(&cluster_certificates);
                settings.data_until_ms = data_dir.as_ref().map_or(0, DataDir::alive_at);
                let bound = Cluster::bind(settings, identity, tasks.clone(), Arc::clone(&metrics)).await;
                Some(bound.map_err(|error| places.error("cluster.listen", error))?)
            }
            None => None,
        };

        if cluster.as_ref().map_or(1, |cluster| cluster.copies()) < config.broker.sessions.copies {
            warn!("sessions.copies has no effect: it needs a cluster with cluster.sessions");
        }
        if let Some((path, cluster)) = config.data_dir.as_ref().zip(cluster.as_ref()) {
            tasks.spawn("alive", note_alive(path.clone(), tasks.clone()));
            match cluster.raft() {
                Some(raft) => raft.set_disk(Arc::new(RaftDirectory::new(path, tasks.clone()))),
                None => remove_raft_log(path),
            }
        }
        let (store, mut recovered) = match &config.data_dir {
            Some(path) => {
                let kept = open_disk(path, config.storage.disk_reserve).and_then(|disk| {
                    Store::open(Box::new(disk), config.storage, moment, Arc::clone(&metrics))
                        .map_err(|error| storage::unreadable(path, &error))
                });
                let (store, writer, recovered) = kept.map_err(|error| places.error("data_dir", error))?;
                tasks.spawn_essential("storage", write(Arc::clone(&store), writer, tasks.clone()));
                (Some(store), recovered)
            }
            None => {
                let has_standbys = cluster.as_ref().is_some_and(|cluster| 1 < cluster.copies());
                (
                    has_standbys.then(|| Arc::new(Store::in_memory(moment, Arc::clone(&metrics)))),
                    Recovered::default(),
                )
            }
        };
        let broker = Broker::with_store(
            config.broker,
            authenticator,
            Arc::clone(&metrics),
            cluster.clone(),
            store.clone(),
            away_limits,
        );
        let broker = Arc::new(broker.with_rules(config.auth.rules));
        let (accounts, registry) = (http::Accounts::default(), Arc::clone(&access.registry));
        access.start(&broker, &accounts, &tasks).await;
        broker.recovery().settle_ownership(&mut recovered).await;
        broker.recovery().recover(clock::now(), recovered);
        if let Some(exporter) = exporter {
            exporter.start((id.as_u128(), &name), &metrics, &tasks);
        }

        if let Some(cluster) = &cluster {
            cluster.set_http(http.address());
            cluster.access().set_registry(&registry);
            cluster.start(Arc::clone(&broker) as Arc<dyn Inbound>);
        }
        let (mqtt_addresses, http_address) = (server.addresses(), http.address());
        let closing = CancellationToken::new();
        let listeners = server.start(Arc::clone(&broker), Arc::clone(&metrics), &tasks, &closing);
        let tracer = listeners.tracer();
        tasks.spawn("trace", Arc::clone(&tracer).run(tasks.clone()));
        tasks.spawn_essential("broker", tick(Arc::clone(&broker), tasks.clone()));
        let http_certificates = http_files.certificates.map(|loaded| tls::Certificates::new("http", loaded));
        http_certificates
            .iter()
            .chain(&cluster_certificates)
            .for_each(|certificates| watcher.add(certificates));
        let configuration = http::Configuration::default();
        accounts.renew(config.http.token.clone(), http_files.users);
        configuration.renew(http_files::settings(&in_force), Vec::new());
        let reloader = process.map(|process| {
            let parts = reload::Parts {
                process,
                listeners,
                broker: Arc::clone(&broker),
                metrics: Arc::clone(&metrics),
                http_accounts: accounts.clone(),
                http_certificates: http_certificates.clone(),
                keyring: cluster.as_ref().map(|cluster| cluster.keyring().clone()),
                configuration: configuration.clone(),
                in_force: in_force.into(),
            };
            Reloader::new(parts, tasks.clone())
        });
        let changes = http::Changes {
            allowed: config.http.changes_allowed(),
            accounts,
            access: Some(registry),
            has_data_dir: data_dir.is_some(),
            configuration,
            reload: reloader.clone().map(|reloader| Arc::new(reloader) as Arc<dyn http::Reload>),
            ..http::Changes::default()
        };
        let (leave, drain) = (changes.leave.clone(), Arc::clone(&changes.drain));
        if let Some(cluster) = &cluster {
            let drained = Drained {
                broker: Arc::clone(&broker),
                cluster: Arc::clone(cluster),
                order: Arc::clone(&drain),
            };
            tasks.spawn_essential("drain", drained.run(closing, leave.clone(), tasks.clone()));
        }
        let state = http::State::new(own, Arc::clone(&broker), cluster.clone(), metrics)
            .with_changes(changes)
            .with_tracer(tracer)
            .with_certificates(watcher.clone());
        http.with_tls(http_certificates).start(state, &tasks);
        watcher.start(&tasks);
        if mqtt_addresses.iter().all(|address| address.ip().is_loopback()) {
            info!(
                remedy = "bind = '0.0.0.0:1883' below [[listener]], or --listen 0.0.0.0:1883",
                "only this machine can connect: every listener is on loopback"
            );
        }
        info!(node = %id, name, "node started");
        Ok(Self {
            id,
            tasks,
            broker,
            cluster,
            mqtt_addresses,
            http_address,
            leave,
            drain,
            reloader,
            store,
            _data_dir: data_dir,
        })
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

    /// The handle for reloading the configuration; `None` if the node has no source to read it from.
    #[must_use]
    pub fn reloader(&self) -> Option<Reloader> {
        self.reloader.clone()
    }

    /// Waits until an operator asks the node to leave.
    pub async fn leave_requested(&self) {
        self.leave.cancelled().await;
    }

    /// Waits until the node must restart to rejoin its cluster, because it was forgotten or another process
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

    /// Hands this node's unreplicated state to peers, within the configured timeout. Returns false if any
    /// remains, which is lost when the node stops.
    pub async fn drain(&self) -> bool {
        let timeout = self.cluster.as_ref().map_or(Duration::ZERO, |cluster| cluster.drain_timeout());
        if timeout.is_zero() {
            return true;
        }
        info!("stopping: draining");
        self.drain.give();
        let ended = async {
            loop {
                match self.drain.report() {
                    // Without peers there is nothing to wait for.
                    Some(report) if report.done || report.peers == 0 => break,
                    _ => tokio::time::sleep(DRAIN_TICK).await,
                }
            }
        };
        // When the time is up the report says what is left.
        _ = tokio::time::timeout(timeout, ended).await;
        self.drain.on_end_known();
        let report = self.drain.report();
        let is_done = report.as_ref().is_some_and(|report| report.done);
        if !is_done {
            warn!(?report, "not all state could be handed over");
        }
        is_done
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
        // Handle the packets already received. The timeout keeps a client that never stops sending from
        // delaying shutdown.
        _ = tokio::time::timeout(LAST_PACKETS_WAIT_MAX, self.broker.clients().all_last_packets()).await;
        // Delayed messages would be published by this node too, if it were the first to start again.
        if let Some(cluster) = self.cluster.as_ref().filter(|it| 0 < it.standby().status().delayed) {
            cluster.standby().stay_for_adoption();
        }
        let sessions = self.broker.shutdown(clock::now());
        if let Some(cluster) = &self.cluster {
            self.see_off(cluster, sessions).await;
            info!("stopping: links");
            cluster.leave(STOP_GRACE).await;
        }
        if let Some(store) = self.store.as_ref().filter(|store| store.has_disk()) {
            info!("stopping: data directory");
            store.close();
        }
        info!("stopping: tasks");
        self.tasks.shutdown(STOP_GRACE).await;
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

/// Removes the Raft log of a node in gossip mode, which would be out of date at a later switch back.
fn remove_raft_log(data_dir: &Path) {
    match RaftDirectory::remove(data_dir) {
        Ok(true) => info!("the Raft log is removed: this node runs in gossip mode"),
        Ok(false) => {}
        Err(error) => warn!(%error, "cannot remove the directory raft from the data directory"),
    }
}

/// Opens the store with disk space reserved for deletions, or without a reserve if the disk cannot be
/// measured.
fn open_disk(data_dir: &Path, reserve: Option<u64>) -> Result<Disk, EngineError> {
    match Reserve::open(data_dir, reserve) {
        Ok(reserve) => Disk::open_with(data_dir, reserve),
        Err(error) => {
            warn!(%error, "cannot reserve disk space for deletions");
            Disk::open(data_dir)
        }
    }
}

/// Opens the data directory, waiting briefly for its lock, so that an immediate restart works while the
/// previous process is still exiting.
async fn take_data_dir(path: &Path) -> Result<DataDir, DataDirError> {
    let until = clock::now() + IN_USE_MAX;
    loop {
        match DataDir::open(path) {
            Err(DataDirError::InUse(_)) if clock::now() < until => tokio::time::sleep(IN_USE_PAUSE).await,
            outcome => return outcome,
        }
    }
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

/// The limits for sessions whose client has not connected yet. The listener is unknown, so the largest queue
/// limits apply.
fn widest_queue(listeners: &server::Settings, session: &session::Settings) -> session::Settings {
    let own = listeners.listeners.iter().filter_map(|listener| listener.session.as_ref());
    own.fold(session.clone(), |widest, settings| session::Settings {
        queue_len_max: widest.queue_len_max.max(settings.queue_len_max),
        queue_bytes_max: widest.queue_bytes_max.max(settings.queue_bytes_max),
        ..widest
    })
}

/// Returns the node's identity, and the incarnation that last wrote its data directory, or 0. Without a data
/// directory, every start creates a new node.
fn identity(
    data_dir: Option<&DataDir>,
    name: &str,
    renewal: Option<Renewal>,
) -> Result<(Identity, u64), DataDirError> {
    let (random, unix_ms) = (rand::random(), clock::unix_ms());
    let last = data_dir.map(DataDir::identity).transpose()?.flatten();
    let Incarnation { node, incarnation } = match (data_dir, renewal) {
        (None, _) => Incarnation { node: random, incarnation: unix_ms.max(1) },
        (Some(data_dir), None) => data_dir.next_incarnation(random, unix_ms)?,
        (Some(data_dir), Some(Renewal::LaterLife { above })) => {
            data_dir.next_incarnation(random, unix_ms.max(above.saturating_add(1)))?
        }
        (Some(data_dir), Some(Renewal::OtherNode { is_copy })) => {
            if is_copy && let Some(aside) = data_dir.set_store_aside(unix_ms)? {
                warn!(aside = %aside.display(), "the original has all that this copy had: it was put aside and can be deleted");
            }
            data_dir.become_other(random, unix_ms)?
        }
    };
    let identity = Identity { id: NodeId::new(node), incarnation, name: name.to_owned() };
    Ok((identity, last.map_or(0, |last| last.incarnation)))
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
        info!("drained: all state held only by this node was handed over");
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

/// Periodically writes the liveness timestamp, by which a restored older copy of the data directory is
/// recognized.
async fn note_alive(data_dir: PathBuf, tasks: Tasks) {
    let is_stopping = || tasks.stopping().is_cancelled();
    while !is_stopping() {
        let path = data_dir.clone();
        // Disk failures are reported elsewhere.
        let _ = tasks.compute("alive", move || storage::note_alive(&path, clock::unix_ms())).await;
        tokio::select! {
            () = tokio::time::sleep(ALIVE_PAUSE) => {}
            () = tasks.stopping().cancelled() => {}
        }
    }
}

/// Runs the storage writer on a blocking thread until the store is closed.
async fn write(store: Arc<Store>, writer: Writer, tasks: Tasks) {
    // A dropped runtime waits for its blocking threads, so the writer must be told to stop.
    let _closing = Closing(store);
    if tasks.compute("storage", move || writer.run()).await.is_some() {
        tasks.stopping().cancelled().await;
    }
}

/// Closes the store when it is dropped.
struct Closing(Arc<Store>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.close();
    }
}

async fn tick(broker: Arc<Broker>, tasks: Tasks) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(BROKER_TICK) => {
                let (now, unix_ms) = clock::both();
                broker.recovery().on_wall_clock(now, unix_ms);
                while broker.on_tick(clock::now()) {
                    tokio::task::yield_now().await; // Let other tasks run.
                }
            }
            () = tasks.stopping().cancelled() => return,
        }
    }
}

/// Registers the metrics of every crate, so that a node shows the same names whichever features are on.
#[doc(hidden)]
#[must_use]
pub fn all_metrics() -> Metrics {
    let metrics = Metrics::new();
    flockmq_storage::StorageMetrics::new(&metrics);
    flockmq_cluster::ClusterMetrics::new(&metrics);
    flockmq_cluster::CopiesMetrics::new(&metrics);
    flockmq_cluster::RaftMetrics::new(&metrics);
    flockmq_broker::BrokerMetrics::new(&metrics);
    flockmq_server::ServerMetrics::new(&metrics);
    flockmq_http::HttpMetrics::new(&metrics);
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
