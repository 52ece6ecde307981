//! A machine with a node that has standbys, and a disk that a crash keeps or wipes.

use std::sync::Arc;
use std::time::Duration;

use flockmq_auth::Authenticator;
use flockmq_broker::{Broker, StreamSettings};
use flockmq_cluster::{
    self as cluster, Cluster, Consistency, Identity, Isolated, NodeId, RaftSettings, RaftStatus,
    Sessions as _,
};
use flockmq_mqtt::session;
use flockmq_mqtt::topic::TopicFilter;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use flockmq_runtime::simulated;
use flockmq_runtime::tasks::Tasks;
use flockmq_server::{self as server, Acceptor, Listener};
use flockmq_storage::{self as storage, Memory, Moment, Recovered, Store};
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::{Instrument as _, error_span};

use super::Mode;
use super::raft_disk::SimulatedDisk;
use crate::history::NodeAt;
use crate::host::{CLIENT_STEP, DEVICES_ADDRESS, LEAVE_GRACE};
use crate::stream::{ServerEnd, Stream};
use crate::wiring::{self, BROKER_TICK};

/// The time of one commit. A crash loses the writes since the last one.
const COMMIT_TIME: Duration = Duration::from_millis(7);

/// Pause between two reports of the Raft group.
const REPORT_PAUSE: Duration = Duration::from_millis(50);

/// The name of the stream that stores the ring's messages.
pub const STREAM: &str = "ring";

/// The memory for replicas in a run with long queues.
const SMALL_COPY_BYTES: usize = 256 << 10;

/// The time for which a stopping node waits until a peer has fetched its stream.
const HANDOVER_MAX: Duration = Duration::from_millis(1_500);

/// One machine of the cluster.
pub struct Machine {
    node: NodeAt,
    seeds: Vec<String>,
    copies: usize,
    has_disk: bool,
    mode: Mode,
    /// Set in Raft mode.
    raft: Option<RaftSettings>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    disk: Memory,
    raft_disk: Arc<SimulatedDisk>,
    /// The number of disks before this one. Each has its own node ID.
    replaced: u128,
    /// The incarnation that has last written the disk; 0 if it is new.
    data_of: u64,
    running: Option<Running>,
    backlog: Vec<ServerEnd>,
    /// All connections of this incarnation.
    streams: Vec<Arc<Stream>>,
    /// A node that the operator forgets as soon as this one takes it for down.
    to_forget: Option<NodeId>,
    /// A command of the operator for the Raft group.
    order: Option<Order>,
    /// The last report, which reads clocks that only the node's own tasks have.
    raft_status: Option<RaftStatus>,
    is_paused: bool,
    is_leaving: bool,
    /// Whether the node hands over its sessions before it leaves.
    is_draining: bool,
    has_left: bool,
}

#[derive(Clone, Copy)]
enum Order {
    Transfer(NodeAt),
    Recover,
}

#[derive(Clone)]
struct Running {
    broker: Arc<Broker>,
    cluster: Arc<Cluster>,
    metrics: Arc<Metrics>,
    process: Arc<simulated::Node>,
}

fn moment() -> Moment {
    Moment { now: clock::now(), unix_ms: clock::unix_ms() }
}

/// Repeats the operator's command until it is accepted.
async fn forget(cluster: Arc<Cluster>, node: NodeId) {
    loop {
        cluster.standby().await_adoptions().await;
        if cluster.membership().forget(&node.to_string(), false).is_ok() {
            return;
        }
        sleep(CLIENT_STEP).await;
    }
}

/// Gives a command. A recovery is repeated until it is accepted.
async fn obey(cluster: Arc<Cluster>, order: Order) {
    let Some(operator) = cluster.raft().map(|raft| raft.operator()) else { return };
    match order {
        // The chosen node may be a learner.
        Order::Transfer(node) => _ = operator.transfer(&format!("node{node}")).await,
        Order::Recover => {
            let group = operator.status().group;
            while operator.status().group == group && operator.recover().await.is_err() {
                sleep(BROKER_TICK).await;
            }
        }
    }
}

impl Machine {
    /// A machine with an empty disk, or without one.
    pub fn new(
        node: NodeAt,
        seeds: Vec<String>,
        copies: usize,
        has_disk: bool,
        mode: Mode,
        raft: Option<RaftSettings>,
    ) -> Self {
        Self { node, seeds, copies, has_disk, mode, raft, state: Mutex::default() }
    }

    /// The ID of its current or next node.
    pub fn id(&self) -> NodeId {
        NodeId::new((self.node as u128 + 1) << 120 | self.state.lock().replaced << 96)
    }

    /// Hands a connection to the node, or drops it if the node does not listen.
    pub fn connect(&self, stream: &Arc<Stream>) {
        let (mut state, socket) = (self.state.lock(), stream.server_end());
        if state.running.is_some() && !state.is_leaving {
            state.backlog.push(socket);
            state.streams.push(Arc::clone(stream));
        }
    }

    /// Tells the node to shut down.
    pub fn leave(&self) {
        self.state.lock().is_leaving = true;
    }

    /// Tells the node to hand over its sessions, and then to shut down.
    pub fn drain(&self) {
        self.state.lock().is_draining = true;
        self.leave();
    }

    /// Whether its node has the stream's messages, ready to be read.
    pub fn serves_stream(&self) -> bool {
        self.running()
            .is_ok_and(|it| it.broker.streams().report().iter().any(|it| it.node.is_some() && it.ready))
    }

    /// The number of other nodes' messages that it has put on its disk.
    pub fn spilled_copies(&self) -> u64 {
        self.running()
            .map_or(0, |running| flockmq_cluster::CopiesMetrics::new(&running.metrics).spilled.get())
    }

    /// Tells the node to forget another one, as soon as it can.
    pub fn forget(&self, node: NodeId) {
        self.state.lock().to_forget = Some(node);
    }

    /// An error while the node lists the other one.
    pub fn has_forgotten(&self, node: NodeId) -> Result<(), String> {
        let is_listed = self.running()?.cluster.admin().status().nodes.iter().any(|it| it.id == node);
        if is_listed { Err(format!("node{} lists {node}", self.node)) } else { Ok(()) }
    }

    /// An error until the shutdown is complete.
    pub fn has_left(&self) -> Result<(), String> {
        if self.state.lock().has_left { Ok(()) } else { Err(format!("node{} still runs", self.node)) }
    }

    /// Tells the node to make another one the leader.
    pub fn order_transfer(&self, to: NodeAt) {
        self.state.lock().order = Some(Order::Transfer(to));
    }

    /// Tells the node to found a new group, as soon as it can.
    pub fn order_recovery(&self) {
        self.state.lock().order = Some(Order::Recover);
    }

    /// The files of its Raft member.
    pub fn raft_disk(&self) -> Arc<SimulatedDisk> {
        Arc::clone(&self.state.lock().raft_disk)
    }

    /// Whether it closes its clients without a lease.
    pub fn closes_isolated(&self) -> bool {
        self.raft.as_ref().is_some_and(|raft| raft.isolated == Isolated::Close)
    }

    /// The group as its node sees it.
    pub fn raft_status(&self) -> Result<RaftStatus, String> {
        self.state.lock().raft_status.clone().ok_or_else(|| format!("node{} has not started", self.node))
    }

    /// Whether its node runs and refuses clients.
    pub fn lacks_lease(&self) -> bool {
        self.running()
            .is_ok_and(|running| flockmq_cluster::RaftMetrics::new(&running.metrics).has_lease.get() == 0)
    }

    /// Whether its node has a working link to the other one, or is that one.
    pub fn sees_live(&self, node: NodeId) -> bool {
        self.running().is_ok_and(|it| {
            it.cluster.admin().status().nodes.iter().any(|it| it.id == node && it.state == "live")
        })
    }

    /// Whether the node's tasks are stopped.
    pub fn is_paused(&self) -> bool {
        self.state.lock().is_paused
    }

    /// Stops or resumes the node's tasks.
    pub fn set_paused(&self, is_paused: bool) {
        self.state.lock().is_paused = is_paused;
        match self.running() {
            Ok(running) if is_paused => running.process.pause(),
            Ok(running) => running.process.resume(),
            Err(_) => {}
        }
    }

    /// Records the end of the process.
    pub fn on_killed(&self, keeps_disk: bool) {
        let mut state = self.state.lock();
        let State { disk, raft_disk, replaced, data_of, streams, .. } = std::mem::take(&mut *state);
        // The broker outlives its tasks here, and with it the sockets.
        streams.iter().for_each(|stream| drop(stream.server_end()));
        *state = match keeps_disk {
            true => State { disk, raft_disk, replaced, data_of, ..State::default() },
            false => State { replaced: replaced + 1, ..State::default() },
        };
    }

    /// An error unless the node sees exactly these nodes live, and has its standbys among them.
    pub fn has_standbys(&self, ids: &[NodeId]) -> Result<(), String> {
        let status = self.running()?.cluster.admin().status();
        let live: Vec<NodeId> = status.nodes.iter().filter(|it| it.state == "live").map(|it| it.id).collect();
        let standbys = &status.copies.standbys;
        let is_complete = live.len() == ids.len()
            && ids.iter().all(|id| live.contains(id))
            && (status.copies.present, standbys.len()) == (self.copies, self.copies - 1)
            && standbys.iter().all(|standby| ids.contains(&standby.id));
        if is_complete { Ok(()) } else { Err(format!("node{} reports {status:?}", self.node)) }
    }

    /// An error unless the node knows that all live nodes have the same routes.
    pub fn has_converged(&self) -> Result<(), String> {
        let status = self.running()?.cluster.admin().status();
        if status.converged { Ok(()) } else { Err(format!("node{} reports {status:?}", self.node)) }
    }

    /// The number of its sessions.
    pub fn sessions(&self) -> i64 {
        self.running().map_or(0, |running| running.metrics.sessions.get())
    }

    /// The bytes that it has written to its log for the standbys.
    pub fn log_bytes(&self) -> u64 {
        self.running()
            .map_or(0, |running| flockmq_cluster::CopiesMetrics::new(&running.metrics).log_bytes.get())
    }

    /// An error if the node's ledger has a difference.
    pub fn is_balanced(&self) -> Result<(), String> {
        match self.running()?.metrics.ledger.difference() {
            0 => Ok(()),
            difference => Err(format!("the ledger of node{} is off by {difference}", self.node)),
        }
    }

    fn running(&self) -> Result<Running, String> {
        self.state.lock().running.clone().ok_or_else(|| format!("node{} has not started", self.node))
    }

    /// Runs one incarnation until the simulation crashes the host.
    pub async fn run(self: Arc<Self>) -> turmoil::Result {
        let (process, span) = (simulated::Node::new(|_| simulated::Fate::Sent), error_span!("", self.node));
        process.run(self.live(Arc::clone(&process))).instrument(span).await
    }

    async fn live(&self, process: Arc<simulated::Node>) -> turmoil::Result {
        let incarnation = clock::unix_ms();
        let mut settings = cluster::Settings {
            copies: self.copies,
            keeps_sessions: self.has_disk,
            data_of: std::mem::replace(&mut self.state.lock().data_of, incarnation),
            consistency: if self.raft.is_some() { Consistency::Raft } else { Consistency::Gossip },
            raft: self.raft.clone().unwrap_or_default(),
            ..wiring::cluster_settings(self.seeds[self.node].clone(), &self.seeds)?
        };
        if self.mode == Mode::LongQueues {
            settings.copy_bytes_max = SMALL_COPY_BYTES;
        }
        let identity = Identity { id: self.id(), incarnation, name: format!("node{}", self.node) };
        let (tasks, metrics) = (Tasks::new(), Arc::new(Metrics::new()));
        let cluster = Cluster::bind(settings, identity, tasks.clone(), Arc::clone(&metrics)).await?;
        cluster.raft().inspect(|raft| raft.set_disk(self.raft_disk()));
        let (store, mut recovered) = self.open_store(&tasks, &metrics)?;
        let broker = Arc::new(Broker::with_store(
            wiring::broker_settings(),
            Authenticator::with_credentials(true, None),
            Arc::clone(&metrics),
            Some(Arc::clone(&cluster)),
            Some(store),
            session::Settings::default(),
        ));
        if self.mode == Mode::Streams {
            broker.streams().configure(vec![StreamSettings {
                name: STREAM.to_owned(),
                source: TopicFilter::parse("to/#")?,
                age_max: Duration::MAX,
                bytes_max: Some(16 << 20),
                on_subscribe: false,
            }]);
        }
        broker.recovery().settle_ownership(&mut recovered).await;
        broker.recovery().recover(clock::now(), recovered);
        if self.mode == Mode::Streams {
            broker.start_workers(&format!("node{}", self.node), &tasks);
        }
        wiring::start(&cluster, &broker, &tasks);
        let shared = server::Shared::start(Arc::clone(&broker), Arc::clone(&metrics), &tasks);
        let acceptor = Acceptor::new(shared, Listener::new(DEVICES_ADDRESS.into()), &Arc::default());
        broker.caught_up().await;
        self.state.lock().running =
            Some(Running { broker: Arc::clone(&broker), cluster: Arc::clone(&cluster), metrics, process });
        let mut reports_at = clock::now();
        while !self.state.lock().is_leaving {
            if let Some(raft) = cluster.raft().filter(|_| reports_at <= clock::now()) {
                reports_at = clock::now() + REPORT_PAUSE;
                self.state.lock().raft_status = Some(raft.operator().status());
            }
            if let Some(order) = self.state.lock().order.take() {
                tasks.spawn("operator", obey(Arc::clone(&cluster), order));
            }
            let backlog = std::mem::take(&mut self.state.lock().backlog);
            backlog.into_iter().for_each(|socket| acceptor.accept(Box::new(socket), DEVICES_ADDRESS.into()));
            if let Some(id) = self.state.lock().to_forget.take() {
                tasks.spawn("operator", forget(Arc::clone(&cluster), id));
            }
            sleep(CLIENT_STEP).await;
        }
        self.state.lock().backlog.clear();
        self.shut_down(&broker, &cluster).await;
        std::future::pending().await
    }

    async fn shut_down(&self, broker: &Arc<Broker>, cluster: &Arc<Cluster>) {
        if self.state.lock().is_draining {
            let mut drain = broker.start_drain(Arc::clone(cluster), clock::now());
            while !drain.turn(clock::now()).done {
                sleep(CLIENT_STEP).await;
            }
        }
        broker.shutdown(clock::now());
        let workers = broker.workers().stop().await;
        cluster.takeover().start_draining();
        let until = clock::now() + HANDOVER_MAX;
        while clock::now() < until && workers.iter().any(|worker| broker.takeover().has(worker)) {
            sleep(CLIENT_STEP).await;
        }
        cluster.leave(LEAVE_GRACE).await;
        sleep(2 * COMMIT_TIME).await;
        self.state.lock().has_left = true;
    }

    fn open_store(&self, tasks: &Tasks, metrics: &Arc<Metrics>) -> turmoil::Result<(Arc<Store>, Recovered)> {
        if !self.has_disk {
            return Ok((Arc::new(Store::in_memory(moment, Arc::clone(metrics))), Recovered::default()));
        }
        let disk = Box::new(self.state.lock().disk.clone());
        let (store, mut writer, recovered) =
            Store::open(disk, storage::Settings::default(), moment, Arc::clone(metrics))?;
        tasks.spawn("storage", async move {
            loop {
                sleep(COMMIT_TIME).await;
                writer.write();
            }
        });
        Ok((store, recovered))
    }
}
