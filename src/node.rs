//! The composition root: makes one node out of its parts, and takes it down in reverse order.

mod check;
mod reload;

use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::auth::Authenticator;
use crate::broker::{Broker, DrainOrder, LAST_PACKETS_WAIT_MAX};
pub use crate::cluster::Renewal;
use crate::cluster::{Cluster, Identity, Inbound, NodeId, Sessions as _};
use crate::config::{Config, ConfigError};
use crate::http;
use crate::metrics::Metrics;
use crate::net::clock;
use crate::server::{self, Server};
use crate::session::{self, ClientId};
use crate::storage::{
    self, DataDir, DataDirError, Disk, EngineError, Incarnation, Moment, Reserve, Store, Writer,
};
use crate::tasks::Tasks;
pub use check::check;
pub use reload::{Reloader, Source};

/// How often the broker looks for Wills, sessions and delayed messages that are due.
const BROKER_TICK: Duration = Duration::from_millis(200);
/// The pause between two looks at what is left on a node that is drained.
const DRAIN_TICK: Duration = Duration::from_millis(20);
/// How long a drained node stays, so that whoever asked for it hears of it.
const DRAINED_LINGER: Duration = Duration::from_secs(2);
/// How long a stopping node waits for its clients to take their sessions elsewhere. Most of them come back after a second.
const RETURN_MAX: Duration = Duration::from_millis(1_500);
/// How long a node that starts waits for a data directory that is in use, and how often it looks.
const IN_USE_MAX: Duration = Duration::from_secs(5);
const IN_USE_PAUSE: Duration = Duration::from_millis(50);
/// The pause between two notes that the node lives.
const ALIVE_PAUSE: Duration = Duration::from_secs(60);
/// How long a stopping node waits for its links and tasks.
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
    /// Opens everything first and starts it then, so that a node either runs or leaves nothing behind.
    ///
    /// # Errors
    /// The first thing that cannot be opened, with the key that names it and its place.
    pub async fn start(config: Config) -> Result<Self, ConfigError> {
        Self::start_as(config, None, None).await
    }

    /// Starts again after [`Node::renewal`], if there is one. `source` is where the configuration can be read again.
    ///
    /// # Errors
    /// As for [`Node::start`].
    pub async fn start_as(
        config: Config,
        renewal: Option<Renewal>,
        source: Option<Source>,
    ) -> Result<Self, ConfigError> {
        let places = &config.places;
        let wrong_data_dir = |error: DataDirError| places.error("data_dir", error);
        let authenticator = authenticator(&config)?;
        if let Some(users) = authenticator.users() {
            info!(users, "credentials read");
        }
        let data_dir = match &config.data_dir {
            Some(path) => Some(take_data_dir(path).await.map_err(wrong_data_dir)?),
            None => None,
        };
        let (identity, data_of) =
            identity(data_dir.as_ref(), &config.node_name, renewal).map_err(wrong_data_dir)?;
        let (id, name, own) = (identity.id, identity.name.clone(), identity.clone());
        let tasks = Tasks::new();
        let metrics = Arc::new(Metrics::new());
        metrics.incidents.tell_connections(config.log.connections);

        let binds: Vec<SocketAddr> = config.server.listeners.iter().map(|listener| listener.bind).collect();
        let (listeners, session) = offered(config.server, config.session, config.cluster.is_none());
        let away_limits = widest_queue(&listeners, &session);
        let server = Server::bind(listeners, session).map_err(|error| {
            let number = binds.iter().position(|bind| *bind == error.bind).unwrap_or_default();
            places.error(&format!("listener.{number}.bind"), error)
        })?;
        let http =
            http::Server::bind(&config.http).await.map_err(|error| places.error("http.bind", error))?;
        let cluster = match config.cluster {
            Some(mut settings) => {
                settings.retained_fetch = config.broker.retained.is_fetched();
                settings.keeps_sessions = data_dir.is_some();
                settings.data_of = data_of;
                settings.data_until_ms = data_dir.as_ref().map_or(0, DataDir::alive_at);
                let bound = Cluster::bind(settings, identity, tasks.clone(), Arc::clone(&metrics)).await;
                Some(bound.map_err(|error| places.error("cluster.listen", error))?)
            }
            None => None,
        };

        if let Some(path) = config.data_dir.as_ref().filter(|_| cluster.is_some()) {
            tasks.spawn("alive", note_alive(path.clone(), tasks.clone()));
        }
        let (store, recovered) = match &config.data_dir {
            Some(path) => {
                let kept = open_disk(path, config.storage.disk_reserve).and_then(|disk| {
                    Store::open(Box::new(disk), config.storage, moment, Arc::clone(&metrics))
                        .map_err(|error| storage::unreadable(path, &error))
                });
                let (store, writer, recovered) = kept.map_err(|error| places.error("data_dir", error))?;
                tasks.spawn_essential("storage", write(Arc::clone(&store), writer, tasks.clone()));
                (Some(store), Some(recovered))
            }
            None => (None, None),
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
        if let Some(recovered) = recovered {
            broker.recovery().recover(clock::now(), recovered);
        }

        if let Some(cluster) = &cluster {
            cluster.set_http(http.address());
            cluster.start(Arc::clone(&broker) as Arc<dyn Inbound>);
        }
        let (mqtt_addresses, http_address) = (server.addresses(), http.address());
        let closing = CancellationToken::new();
        server.start(Arc::clone(&broker), Arc::clone(&metrics), &tasks, &closing);
        tasks.spawn_essential("broker", tick(Arc::clone(&broker), tasks.clone()));
        let token = config.http.token.clone();
        let reloader = source.map(|source| {
            Reloader::new(source, Arc::clone(&broker), tasks.clone(), config.values, token.clone())
        });
        let changes = http::Changes {
            allowed: config.http.changes_allowed(),
            token,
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
        let state =
            http::State::new(own, Arc::clone(&broker), cluster.clone(), metrics).with_changes(changes);
        http.start(state, &tasks);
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

    /// Where MQTT clients connect.
    #[must_use]
    pub fn mqtt_addresses(&self) -> &[SocketAddr] {
        &self.mqtt_addresses
    }

    /// Where HTTP clients connect.
    #[must_use]
    pub fn http_address(&self) -> SocketAddr {
        self.http_address
    }

    /// Reads the configuration again while the node runs; `None` when the node does not know where it is.
    #[must_use]
    pub fn reloader(&self) -> Option<Reloader> {
        self.reloader.clone()
    }

    /// Waits until an operator asks the node to leave.
    pub async fn leave_requested(&self) {
        self.leave.cancelled().await;
    }

    /// Waits until the node has to start anew to be in its flock again: it was forgotten, or another process has its identity.
    pub async fn renewal(&self) -> Renewal {
        match &self.cluster {
            Some(cluster) => cluster.membership().renewal().await,
            None => std::future::pending().await,
        }
    }

    /// Gives away what only this node has, for as long as the configuration says. False when something is left, which
    /// is lost when the node stops.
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
            warn!(?report, "not everything could be given away");
        }
        is_done
    }

    /// Waits until an essential task has failed.
    pub async fn failed(&self) {
        self.tasks.stopping().cancelled().await;
    }

    /// Has clients that connect elsewhere at once find their sessions, which are away with this node after that.
    async fn see_off(&self, cluster: &Cluster, mut sessions: Vec<ClientId>) {
        // From now on no client is sent here.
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

    /// Says goodbye to clients and peers and stops everything. False when an essential task had failed.
    pub async fn stop(self) -> bool {
        info!("stopping: clients");
        // What they have said by now counts; a client that says more all the time does not hold the node up.
        _ = tokio::time::timeout(LAST_PACKETS_WAIT_MAX, self.broker.clients().all_last_packets()).await;
        let sessions = self.broker.shutdown(clock::now());
        if let Some(cluster) = &self.cluster {
            self.see_off(cluster, sessions).await;
            info!("stopping: links");
            cluster.leave(STOP_GRACE).await;
        }
        if let Some(store) = &self.store {
            info!("stopping: data directory");
            store.close();
        }
        info!("stopping: tasks");
        self.tasks.shutdown(STOP_GRACE).await;
        info!("stopped");
        !self.tasks.failed()
    }
}

/// Says what the store in the data directory of a stopped node has, and what of it is damaged.
///
/// # Errors
/// There is no store, a node uses it, or nothing of it can be read.
pub fn check_store(data_dir: &Path) -> Result<storage::Findings, EngineError> {
    storage::check(data_dir, moment())
}

/// Writes down what is sound in it.
///
/// # Errors
/// The same, or `out` cannot be written.
pub fn export_store(data_dir: &Path, out: &mut dyn Write) -> Result<storage::Findings, EngineError> {
    storage::export(data_dir, moment(), out)
}

/// Makes a store of what [`export_store`] has written. Returns the number of entries.
///
/// # Errors
/// There is a store already, the text is not whole, or the disk refuses. No store is left then.
pub fn import_store(data_dir: &Path, text: &mut dyn BufRead) -> Result<usize, EngineError> {
    storage::import(data_dir, moment(), text)
}

/// Opens the store, with room on the disk for deletions. A system that does not say how much there is keeps none.
fn open_disk(data_dir: &Path, reserve: Option<u64>) -> Result<Disk, EngineError> {
    match Reserve::open(data_dir, reserve) {
        Ok(reserve) => Disk::open_with(data_dir, reserve),
        Err(error) => {
            warn!(%error, "no room is kept on the disk for deletions");
            Disk::open(data_dir)
        }
    }
}

/// Opens the data directory. The process that had it last may be about to end: whoever stops a node and starts it again at once
/// need not look for that.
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
    Authenticator::new(&config.auth).map_err(|error| config.places.error("auth.password_file", error))
}

/// What clients are offered through any listener. Exclusive subscriptions know only their own node; offering them in a
/// cluster would be half a promise.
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

/// The limits of sessions whose clients have yet to come, through whichever listener: of none that waits too little is kept.
fn widest_queue(listeners: &server::Settings, session: &session::Settings) -> session::Settings {
    let own = listeners.listeners.iter().filter_map(|listener| listener.session.as_ref());
    own.fold(session.clone(), |widest, settings| session::Settings {
        queue_len_max: widest.queue_len_max.max(settings.queue_len_max),
        queue_bytes_max: widest.queue_bytes_max.max(settings.queue_bytes_max),
        ..widest
    })
}

/// The node's identity, and the life that has written its data directory; 0 for none. Without one it is a new node at every start.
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

/// What gives away what only this node has, when it is told to.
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
        info!("drained: nothing is left that lives only here");
        // Whoever asked for it hears of it before the node is gone.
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

/// Notes in the data directory that the node lives, so that an earlier copy of it is known for one when it comes back.
async fn note_alive(data_dir: PathBuf, tasks: Tasks) {
    let is_stopping = || tasks.stopping().is_cancelled();
    while !is_stopping() {
        let path = data_dir.clone();
        // A disk that fails says so elsewhere.
        let _ = tasks.compute("alive", move || storage::note_alive(&path, clock::unix_ms())).await;
        tokio::select! {
            () = tokio::time::sleep(ALIVE_PAUSE) => {}
            () = tasks.stopping().cancelled() => {}
        }
    }
}

/// Writes to the data directory until the store is closed; a thread of its own waits for the disk.
async fn write(store: Arc<Store>, writer: Writer, tasks: Tasks) {
    // A runtime that ends without ado waits for its threads.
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
                    tokio::task::yield_now().await; // Others have their turn in between.
                }
            }
            () = tasks.stopping().cancelled() => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Section 3.2.2.3 of MQTT 5: no listener of a member announces what its cluster does not do.
    #[test]
    fn in_a_cluster_no_listener_offers_what_only_one_node_can_do() {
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
