//! A machine with a node that has standbys, and a disk that a crash keeps or wipes.

use std::sync::Arc;
use std::time::Duration;

use flockmq_auth::Authenticator;
use flockmq_broker::{Broker, StreamSettings};
use flockmq_cluster::{
    self as cluster, Cluster, Consistency, CopyDurability, Identity, Isolated, NodeId, RaftSettings,
    RaftStatus, Sessions as _,
};
use flockmq_mqtt::session;
use flockmq_mqtt::topic::TopicFilter;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use flockmq_runtime::simulated;
use flockmq_runtime::tasks::Tasks;
use flockmq_server::{self as server, Acceptor, Listener};
use flockmq_storage::{self as storage, Coverage, Moment, Recovered, Store};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{advance, sleep, timeout};

use super::Mode;
use super::cluster_disk::SimulatedClusterDisk;
use super::disk::CountingDisk;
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

/// The time for which a stopping node waits until peers have fetched the sessions of its clients and its stream.
const HANDOVER_MAX: Duration = Duration::from_millis(1_500);

/// The pause between two looks of a node that drains or stops.
const DRAIN_TICK: Duration = Duration::from_millis(20);

/// The length of a step for a machine that is [hurried](Machine::hurry).
pub const LONG_STEP: Duration = Duration::from_millis(40);

/// The configuration of a run's machines.
pub struct Setup {
    pub mode: Mode,
    pub nodes: usize,
    pub copies: usize,
    pub has_disks: bool,
    /// The zone of each node, or none at all.
    pub zones: Vec<&'static str>,
    /// Set in Raft mode.
    pub raft: Option<RaftSettings>,
    pub minority_wait: Duration,
    /// Dials that cannot be delivered are refused, and the nodes have `cluster.fast_failover`.
    pub has_refusals: bool,
    pub copy_durability: CopyDurability,
}

impl Setup {
    /// Nodes with disks and the default settings.
    pub fn new(mode: Mode, nodes: usize) -> Self {
        Self {
            mode,
            nodes,
            copies: 2,
            has_disks: true,
            zones: Vec::new(),
            raft: None,
            minority_wait: Duration::ZERO,
            has_refusals: false,
            copy_durability: CopyDurability::default(),
        }
    }
}

/// One machine of the cluster.
pub struct Machine {
    node: NodeAt,
    seeds: Vec<String>,
    setup: Arc<Setup>,
    /// Wakes the node for a connection or an operator's command.
    called: Notify,
    hurried: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    disk: CountingDisk,
    raft_disk: Arc<SimulatedDisk>,
    cluster_disk: Arc<SimulatedClusterDisk>,
    /// The number of disks before this one. Each has its own node ID.
    replaced: u128,
    /// The incarnation that has last written the disk; 0 if it is new.
    data_of: u64,
    /// The replicas that had everything when the last incarnation left its damaged store to them.
    abandoned: Option<Coverage>,
    /// Its damaged store has failed over, and the next incarnation starts empty.
    is_repaired: bool,
    /// The machine is not part of the cluster at present.
    is_off: bool,
    process: Option<Arc<simulated::Node>>,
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
    must_restart: bool,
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
    store: Arc<Store>,
    metrics: Arc<Metrics>,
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
    pub fn new(node: NodeAt, seeds: Vec<String>, setup: Arc<Setup>) -> Self {
        Self { node, seeds, setup, called: Notify::new(), hurried: Notify::new(), state: Mutex::default() }
    }

    /// Advances its clock by [`LONG_STEP`] in the next step.
    pub fn hurry(&self) {
        self.hurried.notify_one();
    }

    /// Whether its node has stopped itself in order to start anew.
    pub fn must_restart(&self) -> bool {
        self.state.lock().must_restart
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
            self.called.notify_one();
        }
    }

    /// Tells the node to shut down.
    pub fn leave(&self) {
        self.state.lock().is_leaving = true;
        self.called.notify_one();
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
        self.called.notify_one();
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

    /// Damages its store. A running node finds that with its next scrub.
    pub fn damage_store(&self) {
        self.state.lock().disk.damage();
    }

    pub fn has_damaged_store(&self) -> bool {
        self.state.lock().disk.is_damaged()
    }

    /// Whether its node has stopped as if it were killed.
    pub fn is_superseded(&self) -> bool {
        self.running().is_ok_and(|running| running.cluster.standby().is_superseded())
    }

    pub fn is_running(&self) -> bool {
        self.running().is_ok()
    }

    pub fn is_off(&self) -> bool {
        self.state.lock().is_off
    }

    /// Says whether the checks leave this machine out. Call after [`Self::on_killed`].
    pub fn set_off(&self, is_off: bool) {
        self.state.lock().is_off = is_off;
    }

    /// The files of its Raft member.
    pub fn raft_disk(&self) -> Arc<SimulatedDisk> {
        Arc::clone(&self.state.lock().raft_disk)
    }

    /// The files of its replicas.
    pub fn cluster_disk(&self) -> Arc<SimulatedClusterDisk> {
        Arc::clone(&self.state.lock().cluster_disk)
    }

    /// Its `mqtt.max_connect_hold`. Every other machine in a run with contenders refuses at once.
    pub fn connect_hold(&self) -> Duration {
        let holds = self.setup.mode != Mode::Raft || self.node.is_multiple_of(2);
        if holds { session::Settings::default().connect_hold_max } else { Duration::ZERO }
    }

    /// Whether it closes its clients without a lease.
    pub fn closes_isolated(&self) -> bool {
        self.setup.raft.as_ref().is_some_and(|raft| raft.isolated == Isolated::Close)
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

    /// The number of live peers to which the node has a link.
    pub fn links(&self) -> usize {
        self.running().map_or(0, |running| {
            let nodes = running.cluster.admin().status().nodes;
            nodes.iter().filter(|node| !node.is_self && node.state == "live" && node.link == "up").count()
        })
    }

    /// Whether the node's tasks are stopped.
    pub fn is_paused(&self) -> bool {
        self.state.lock().is_paused
    }

    /// Stops or resumes the node's tasks.
    pub fn set_paused(&self, is_paused: bool) {
        self.state.lock().is_paused = is_paused;
        let process = self.state.lock().process.clone();
        match process {
            Some(process) if is_paused => process.pause(),
            Some(process) => process.resume(),
            None => {}
        }
    }

    /// Records the end of the process.
    pub fn on_killed(&self, keeps_disk: bool) {
        let mut state = self.state.lock();
        let State {
            disk, raft_disk, cluster_disk, replaced, data_of, abandoned, is_repaired, streams, ..
        } = std::mem::take(&mut *state);
        cluster_disk.lose_power(true);
        // The broker outlives its tasks here, and with it the sockets.
        streams.iter().for_each(|stream| drop(stream.server_end()));
        *state = match keeps_disk && !is_repaired {
            true => State { disk, raft_disk, cluster_disk, replaced, data_of, abandoned, ..State::default() },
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
            && (status.copies.present, standbys.len()) == (self.setup.copies, self.setup.copies - 1)
            && standbys.iter().all(|standby| ids.contains(&standby.id));
        if is_complete {
            Ok(())
        } else {
            Err(format!("node{} sees {} nodes and {:?}", self.node, live.len(), status.copies))
        }
    }

    /// The machines that its node's standbys run on.
    pub fn standbys(&self, machines: &[Arc<Self>]) -> Vec<NodeAt> {
        let standbys =
            self.running().map(|it| it.cluster.admin().status().copies.standbys).unwrap_or_default();
        machines
            .iter()
            .filter(|machine| standbys.iter().any(|it| it.id == machine.id()))
            .map(|it| it.node)
            .collect()
    }

    /// An error unless the node knows that all live nodes have the same routes.
    pub fn has_converged(&self) -> Result<(), String> {
        let status = self.running()?.cluster.admin().status();
        if status.converged { Ok(()) } else { Err(format!("node{} reports {status:?}", self.node)) }
    }

    /// An error if its node keeps messages for the sessions of an absent node.
    pub fn spools_nothing(&self) -> Result<(), String> {
        let problem = self.running()?.cluster.standby().sessions_out_of_reach();
        problem.map_or(Ok(()), |problem| Err(format!("node{} reports: {problem}", self.node)))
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

    /// The bytes that its disk has taken.
    pub fn store_bytes(&self) -> u64 {
        self.state.lock().disk.written()
    }

    /// The number of times that its node's tasks were polled.
    pub fn polls(&self) -> u64 {
        self.state.lock().process.as_ref().map_or(0, |it| it.polls())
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
        let process = simulated::Node::new(|_| simulated::Fate::Sent);
        self.state.lock().process = Some(Arc::clone(&process));
        #[expect(clippy::disallowed_methods, reason = "the clock is no task of the node")]
        tokio::spawn(Arc::clone(&self).keep_time());
        process.run(self.live()).await
    }

    async fn keep_time(self: Arc<Self>) {
        const WORK_TIME: Duration = Duration::from_millis(1);
        loop {
            self.hurried.notified().await;
            // The simulated clock advances only when every task has done its work.
            sleep(WORK_TIME).await;
            advance(LONG_STEP - WORK_TIME).await;
        }
    }

    async fn live(&self) -> turmoil::Result {
        let incarnation = clock::unix_ms();
        let data_of = std::mem::replace(&mut self.state.lock().data_of, incarnation);
        let mut settings = cluster::Settings {
            copies: self.setup.copies,
            keeps_sessions: self.setup.has_disks,
            data_of,
            // A node notes that it is alive at its start, and most runs end before the next note.
            data_until_ms: data_of,
            has_stored_replicas_before: true,
            zone: self.setup.zones.get(self.node).map(|zone| (*zone).to_owned()),
            consistency: if self.setup.raft.is_some() { Consistency::Raft } else { Consistency::Gossip },
            raft: self.setup.raft.clone().unwrap_or_default(),
            minority_wait: self.setup.minority_wait,
            fast_failover: self.setup.has_refusals,
            copy_durability: self.setup.copy_durability,
            ..wiring::cluster_settings(self.seeds[self.node].clone(), &self.seeds)?
        };
        if self.setup.mode == Mode::LongQueues {
            settings.copy_bytes_max = SMALL_COPY_BYTES;
        }
        let identity = Identity { id: self.id(), incarnation, name: format!("node{}", self.node) };
        let (tasks, metrics) = (Tasks::new(), Arc::new(Metrics::new()));
        let cluster = Cluster::bind(settings, identity, tasks.clone(), Arc::clone(&metrics)).await?;
        cluster.raft().inspect(|raft| raft.set_disk(self.raft_disk()));
        if self.setup.has_disks {
            cluster.set_disk(self.cluster_disk());
        }
        if self.has_damaged_store() {
            return self.repair(&cluster, data_of).await;
        }
        let (store, mut recovered) = self.open_store(&tasks, &metrics)?;
        let watched = Arc::downgrade(&cluster);
        store
            .set_damage_handler(move |_| watched.upgrade().is_some_and(|cluster| cluster.standby().resign()));
        let broker = Arc::new(Broker::with_store(
            wiring::broker_settings(),
            Authenticator::with_credentials(true, None),
            Arc::clone(&metrics),
            Some(Arc::clone(&cluster)),
            Some(Arc::clone(&store)),
            session::Settings::default(),
        ));
        if self.setup.mode == Mode::Streams {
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
        if self.setup.mode == Mode::Streams {
            broker.start_workers(&format!("node{}", self.node), &tasks);
        }
        wiring::start(&cluster, &broker, &tasks);
        let shared = server::Shared::start(Arc::clone(&broker), Arc::clone(&metrics), &tasks);
        let mut session =
            session::Settings { connect_hold_max: self.connect_hold(), ..session::Settings::default() };
        if self.setup.mode == Mode::OneFault {
            session.outbox_bytes_max = super::apps::OUTBOX_BYTES_MAX;
        }
        let acceptor = Acceptor::new(shared, Listener::new(DEVICES_ADDRESS.into()), &Arc::new(session));
        let running = Running { broker, cluster, store, metrics };
        let must_restart = tokio::select! {
            biased;
            _ = running.cluster.membership().renewal() => true,
            () = self.serve(&running, &acceptor, &tasks) => false,
        };
        self.leave();
        self.state.lock().backlog.clear();
        self.shut_down(&running.broker, &running.cluster).await;
        self.state.lock().abandoned = running.store.coverage().filter(|_| running.store.is_abandoned());
        self.state.lock().must_restart = must_restart;
        std::future::pending().await
    }

    /// Follows `DamageNote::repair`. `data_of` is the incarnation that has last written the store.
    async fn repair(&self, cluster: &Cluster, data_of: u64) -> turmoil::Result {
        let (batch, alive_at) = match self.state.lock().abandoned {
            Some(Coverage { from: Some(batch), .. }) => (batch, 0),
            _ => (1, data_of),
        };
        cluster.start_gossip();
        let failover = cluster.standby().await_own_failover(data_of, batch, alive_at).await;
        failover
            .ok_or_else(|| format!("no standby has taken over the damaged store of node{}", self.node))?;
        cluster.unbind().await;
        self.state.lock().is_repaired = true;
        self.state.lock().must_restart = true;
        std::future::pending().await
    }

    /// Accepts connections and commands until the node is told to leave.
    async fn serve(&self, running: &Running, acceptor: &Acceptor, tasks: &Tasks) {
        let Running { broker, cluster, store, .. } = running;
        broker.caught_up().await;
        self.state.lock().running = Some(running.clone());
        let mut reports_at = clock::now();
        while !self.state.lock().is_leaving {
            if let Some(raft) = cluster.raft().filter(|_| reports_at <= clock::now()) {
                reports_at = clock::now() + REPORT_PAUSE;
                self.state.lock().raft_status = Some(raft.operator().status());
            }
            if let Some(order) = self.state.lock().order.take() {
                tasks.spawn("operator", obey(Arc::clone(cluster), order));
            }
            if self.has_damaged_store() {
                store.scrub(Vec::new(), usize::MAX, drop);
            }
            let backlog = std::mem::take(&mut self.state.lock().backlog);
            backlog.into_iter().for_each(|socket| acceptor.accept(Box::new(socket), DEVICES_ADDRESS.into()));
            if let Some(id) = self.state.lock().to_forget.take() {
                tasks.spawn("operator", forget(Arc::clone(cluster), id));
            }
            _ = timeout(REPORT_PAUSE, self.called.notified()).await;
        }
    }

    /// Follows `Node::stop`.
    async fn shut_down(&self, broker: &Arc<Broker>, cluster: &Arc<Cluster>) {
        if self.state.lock().is_draining {
            let mut drain = broker.start_drain(Arc::clone(cluster), clock::now());
            while !drain.turn(clock::now()).done {
                sleep(DRAIN_TICK).await;
            }
        }
        tokio::select! {
            biased;
            _ = timeout(LEAVE_GRACE, broker.await_thaw(None)) => {}
            _ = cluster.membership().renewal() => {}
        }
        if !cluster.standby().is_superseded() {
            _ = timeout(HANDOVER_MAX, broker.clients().all_last_packets()).await;
        }
        if 0 < cluster.standby().status().delayed {
            cluster.standby().stay_for_adoption();
        }
        let mut sessions = broker.shutdown(clock::now());
        sessions.extend(broker.workers().stop().await);
        cluster.takeover().start_draining();
        let until = clock::now() + HANDOVER_MAX;
        while clock::now() < until
            && !cluster.membership().heirs().is_empty()
            && sessions.iter().any(|client| broker.takeover().has(client))
        {
            sleep(DRAIN_TICK).await;
        }
        cluster.leave(LEAVE_GRACE).await;
        sleep(2 * COMMIT_TIME).await;
        self.state.lock().has_left = true;
    }

    fn open_store(&self, tasks: &Tasks, metrics: &Arc<Metrics>) -> turmoil::Result<(Arc<Store>, Recovered)> {
        if !self.setup.has_disks {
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
