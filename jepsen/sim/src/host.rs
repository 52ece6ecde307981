//! One node of the simulated cluster: the real cluster module and the real broker, with clients in the same process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use flockmq_broker::Broker;
use flockmq_cluster::{Cluster, Identity, Inbound, NodeId, Sessions, Stamp};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::session::{self, ClientId};
use flockmq_runtime::metrics::{DropReason, Metrics, ReasonLabel};
use flockmq_runtime::net::clock;
use flockmq_runtime::simulated;
use flockmq_runtime::tasks::Tasks;
use flockmq_server::{self as server, Acceptor, Listener};
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, Sender};

use crate::air::Air;
use crate::client::Client;
use crate::history::{Counted, End, Forgetting, History, Life, Message, NodeAt, Subscription, View, Write};
use crate::roamer::Roamers;
use crate::stream::ServerEnd;
use crate::users;
use crate::visit::{self, Visit, note_takers};
use crate::wiring::{self, MESH_PORT};

/// Interval for polling the node's clients.
pub const CLIENT_STEP: Duration = Duration::from_millis(2);
/// Time that a leaving node waits for its links to flush, as in production.
pub const LEAVE_GRACE: Duration = Duration::from_secs(5);
/// Connections that wait until a node accepts them.
const BACKLOG_MAX: usize = 128;
/// The address of all devices, as their nodes see it.
pub const DEVICES_ADDRESS: ([u8; 4], u16) = ([10, 0, 0, 1], 1_883);

/// A command from the schedule to one node's clients or operator.
#[derive(Debug)]
pub enum Command {
    /// A client acts, connecting first if necessary.
    Client(u32, Act),
    /// A roamer connects.
    Visit(Visit),
    /// Another user connects with a roamer's Client Identifier.
    Trespass(usize),
    /// A device connects.
    Accept(ServerEnd),
    /// The operator tells the node to forget another node.
    Forget { node: NodeAt, force: bool },
    /// The operator lets the node leave.
    Leave,
}

/// An action of a client.
#[derive(Debug)]
pub enum Act {
    /// Subscribes to the filter.
    Subscribe { filter: &'static str, qos: Qos },
    /// Unsubscribes, if the subscription exists.
    Unsubscribe { filter: &'static str },
    /// Publishes a message.
    Publish { topic: &'static str, qos: Qos, retain: bool },
    /// Removes the topic's retained message.
    Remove { topic: &'static str },
}

/// The state of a node that survives restarts, and the schedule's handle to the node.
pub struct Slot {
    /// Index of the node.
    pub node: NodeAt,
    /// Its address in the simulated network.
    pub ip: IpAddr,
    /// Addresses of the seed nodes.
    pub seeds: Vec<String>,
    lives: AtomicU64,
    has_incarnations: bool,
    air: Arc<Air>,
    commands: Mutex<VecDeque<Command>>,
    running: Mutex<Option<Running>>,
    has_left: AtomicBool,
    /// The history of the run.
    pub history: Arc<Mutex<History>>,
    /// The clients that go from node to node.
    pub roamers: Arc<Roamers>,
}

/// A running incarnation of a node.
#[derive(Clone)]
pub struct Running {
    /// The node and its incarnation.
    pub life: Life,
    /// Its cluster.
    pub cluster: Arc<Cluster>,
    /// Its broker.
    pub broker: Arc<Broker>,
    tasks: Tasks,
    /// Its counters.
    pub metrics: Arc<Metrics>,
    /// Its tasks.
    process: Arc<simulated::Node>,
}

impl Slot {
    /// A node that has not been started.
    pub fn new(
        node: NodeAt,
        ip: IpAddr,
        seeds: Vec<String>,
        has_incarnations: bool,
        air: Arc<Air>,
        (history, roamers): (Arc<Mutex<History>>, Arc<Roamers>),
    ) -> Self {
        let (commands, running, lives) = (Mutex::default(), Mutex::default(), AtomicU64::new(0));
        let has_left = AtomicBool::new(false);
        Self { node, ip, seeds, lives, has_incarnations, air, commands, running, has_left, history, roamers }
    }

    /// Queues a command. The command is dropped if the node is not running.
    pub fn command(&self, command: Command) {
        if self.running.lock().is_some() {
            self.commands.lock().push_back(command);
        }
    }

    /// The running incarnation, if any.
    pub fn running(&self) -> Option<Running> {
        self.running.lock().clone()
    }

    /// Whether the node has said goodbye and stopped, so that its process ends.
    pub fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Relaxed)
    }

    /// Records that the process has ended.
    pub fn end(&self, at: Duration) {
        self.commands.lock().clear();
        self.has_left.store(false, Ordering::Relaxed);
        if let Some(running) = self.running.lock().take() {
            let (counted, unacknowledged) = (running.counted(), running.unacknowledged());
            let end = End { at, counted, unacknowledged };
            let mut history = self.history.lock();
            history.mark(at, &[3, self.node as u64, running.life.incarnation]);
            history.ends.insert(running.life, end);
        }
    }

    pub(crate) fn is_moving_sessions(&self) -> bool {
        self.running().is_some_and(|it| it.cluster.takeover().is_moving_sessions())
    }
}

impl Running {
    /// This incarnation's counters so far.
    pub fn counted(&self) -> Counted {
        Counted {
            forwarded: self.metrics.messages_forwarded.get(),
            arrived: self.metrics.messages_from_peers.get(),
            given_up: [DropReason::PeerDown, DropReason::PeerForgotten, DropReason::SpoolTooOld]
                .map(|reason| self.metrics.dropped(reason).get())
                .iter()
                .sum(),
            refused: [DropReason::LinkFull, DropReason::SpoolFull]
                .map(|reason| self.metrics.dropped(reason).get())
                .iter()
                .sum(),
            takeovers_failed: ["timeout", "peer_down"]
                .map(|reason| {
                    flockmq_cluster::ClusterMetrics::new(&self.metrics)
                        .takeovers_failed
                        .get_or_create(&ReasonLabel { reason })
                        .get()
                })
                .iter()
                .sum(),
        }
    }

    /// Copies to peers that wait for their acknowledgement.
    pub fn unacknowledged(&self) -> u64 {
        self.cluster.admin().status().nodes.iter().map(|node| node.unacked).sum()
    }

    /// The timestamp of the topic's retained entry, and whether the entry is a tombstone.
    pub fn retained(&self, topic: &str) -> Option<(Stamp, bool)> {
        let mut found = None;
        let store: &dyn Inbound = &*self.broker;
        store.retained()?.look_at(&mut |replica, _| found = replica.get(topic));
        found
    }

    /// Pauses all tasks of the node.
    pub fn pause(&self) {
        self.process.pause();
    }

    /// Resumes the node's tasks.
    pub fn resume(&self) {
        self.process.resume();
    }

    /// Whether this node has a session of the client and is not handing it over.
    pub fn has_session(&self, client: &ClientId) -> bool {
        self.broker.takeover().epoch_of(client).is_some()
    }

    /// The peer incarnations to which this node has a link.
    pub fn linked(&self) -> BTreeSet<Life> {
        let peers = self.cluster.admin().status().nodes;
        let linked = peers.into_iter().filter(|node| node.link == "up");
        linked.map(|node| Life { node: node_of(node.id), incarnation: node.incarnation }).collect()
    }

    /// This node's view of its peers.
    pub fn view(&self) -> View {
        let peers = self.cluster.admin().status().nodes;
        let peers = peers.into_iter().filter(|node| !node.is_self);
        peers.map(|node| (node_of(node.id), (node.incarnation, node.state))).collect()
    }
}

/// Bit position of the node's number in its id. The number is in the high bits, so that abbreviated ids
/// differ too.
const ID_SHIFT: u32 = 96;

/// The id for a node index.
fn id_of(node: NodeAt) -> NodeId {
    NodeId::new((node as u128 + 1) << ID_SHIFT)
}

fn node_of(id: NodeId) -> NodeAt {
    usize::try_from(id.as_u128() >> ID_SHIFT).map_or(usize::MAX, |number| number - 1)
}

/// Runs one incarnation of a node. Does not return after a leave; the simulation must crash the host.
pub async fn run(slot: Arc<Slot>) -> turmoil::Result {
    let (air, ip) = (Arc::clone(&slot.air), slot.ip);
    let process = simulated::Node::new(move |to: SocketAddr| air.fate(ip, to.ip()));
    process.run(live(slot, Arc::clone(&process))).await
}

async fn live(slot: Arc<Slot>, process: Arc<simulated::Node>) -> turmoil::Result {
    let number = slot.lives.fetch_add(1, Ordering::Relaxed) + 1;
    let life = Life { node: slot.node, incarnation: number };
    let incarnation = if slot.has_incarnations { number } else { 1 };
    let settings = wiring::cluster_settings(format!("{}:{MESH_PORT}", slot.ip), &slot.seeds)?;
    let identity = Identity { id: id_of(slot.node), incarnation, name: format!("node{}", slot.node) };
    let (tasks, metrics) = (Tasks::new(), Arc::new(Metrics::new()));
    let cluster = Cluster::bind(settings, identity, tasks.clone(), Arc::clone(&metrics)).await?;
    // Simulated clients use no shared subscriptions.
    let sessions = Arc::new(session::Settings { shared_available: false, ..session::Settings::default() });
    let authenticator = users::authenticator();
    let settings = wiring::broker_settings();
    let broker = Broker::new(settings, authenticator, Arc::clone(&metrics), Some(Arc::clone(&cluster)));
    let broker = Arc::new(broker);
    wiring::start(&cluster, &broker, &tasks);
    let running = Running { life, cluster, broker: Arc::clone(&broker), tasks, metrics, process };
    *slot.running.lock() = Some(running.clone());
    attend(&slot, &running, &sessions).await;
    broker.shutdown(clock::now());
    leave(&slot, &running).await;
    slot.has_left.store(true, Ordering::Relaxed);
    std::future::pending().await
}

/// Executes commands and polls clients until the operator tells the node to leave.
async fn attend(slot: &Arc<Slot>, running: &Running, sessions: &Arc<session::Settings>) {
    let mut clients: BTreeMap<u32, Client> = BTreeMap::new();
    let mut backlog = None;
    loop {
        let (now, at) = (clock::now(), turmoil::sim_elapsed().unwrap_or_default());
        let commands = std::mem::take(&mut *slot.commands.lock());
        let mut is_leaving = false;
        for command in commands {
            match command {
                Command::Leave => is_leaving = true,
                Command::Forget { node, force } => forget(slot, running, node, force, at),
                Command::Client(client, act) => {
                    obey(slot, running, sessions, &mut clients, (client, act), at);
                }
                Command::Visit(visit) => {
                    slot.history.lock().visits.insert((visit.number, running.life));
                    let visit = visit::run(Arc::clone(slot), running.clone(), visit, Arc::clone(sessions));
                    running.tasks.spawn("visit", visit);
                }
                Command::Trespass(number) => {
                    let (slot, running, sessions) = (Arc::clone(slot), running.clone(), Arc::clone(sessions));
                    running.tasks.clone().spawn("trespass", visit::trespass(slot, running, number, sessions));
                }
                Command::Accept(socket) => {
                    let backlog = backlog.get_or_insert_with(|| listen(running, sessions));
                    // The connection is dropped if the backlog is full or the node is stopping.
                    _ = backlog.try_send(socket);
                }
            }
        }
        for client in clients.values_mut() {
            client.read(now, at, &|| running.view(), &slot.history);
        }
        // The next command for a closed client connects it again.
        clients.retain(|_, client| !client.is_closed);
        if is_leaving {
            return;
        }
        tokio::time::sleep(CLIENT_STEP).await;
    }
}

/// Starts the server in front of the broker, for clients that send bytes. It accepts connections in their order, as soon as the node
/// may let clients in.
fn listen(running: &Running, sessions: &Arc<session::Settings>) -> Sender<ServerEnd> {
    let shared =
        server::Shared::start(Arc::clone(&running.broker), Arc::clone(&running.metrics), &running.tasks);
    let acceptor = Acceptor::new(shared, Listener::new(DEVICES_ADDRESS.into()), sessions);
    let broker = Arc::clone(&running.broker);
    let (backlog, mut connections) = mpsc::channel::<ServerEnd>(BACKLOG_MAX);
    running.tasks.spawn("accept", async move {
        broker.caught_up().await;
        while let Some(socket) = connections.recv().await {
            acceptor.accept(Box::new(socket), DEVICES_ADDRESS.into());
        }
    });
    backlog
}

/// Leaves the cluster, and checks that no copy stays unacknowledged for a peer whose link was up throughout.
async fn leave(slot: &Slot, running: &Running) {
    let waiting = || {
        let nodes = running.cluster.admin().status().nodes;
        let linked = nodes.into_iter().filter(|node| node.link == "up");
        linked.map(|node| (node.id, node.unacked)).collect::<BTreeMap<NodeId, u64>>()
    };
    let (start, mut linked) = (clock::now(), waiting());
    let left = running.cluster.leave(LEAVE_GRACE);
    tokio::pin!(left);
    while tokio::time::timeout(CLIENT_STEP, &mut left).await.is_err() {
        let now = waiting();
        linked.retain(|peer, _| now.contains_key(peer));
    }
    let is_in_time = clock::now().saturating_duration_since(start) < LEAVE_GRACE;
    let behind: Vec<_> = waiting().into_iter().filter(|(peer, _)| linked.contains_key(peer)).collect();
    if is_in_time && behind.iter().any(|(_, copies)| 0 < *copies) {
        slot.history.lock().impossible.push(format!("{:?} left without sending {behind:?}", running.life));
    }
}

fn forget(slot: &Slot, running: &Running, node: NodeAt, force: bool, at: Duration) {
    // The command fails if the node has returned meanwhile.
    if let Ok(forgotten) = running.cluster.membership().forget(&id_of(node).to_string(), force) {
        let floor = Life { node, incarnation: forgotten.incarnation };
        let mut history = slot.history.lock();
        history.mark(at, &[4, slot.node as u64, node as u64, floor.incarnation]);
        history.forgotten.push(Forgetting { by: running.life, floor });
    }
}

fn obey(
    slot: &Slot,
    running: &Running,
    sessions: &Arc<session::Settings>,
    clients: &mut BTreeMap<u32, Client>,
    (number, act): (u32, Act),
    at: Duration,
) {
    let now = clock::now();
    if let std::collections::btree_map::Entry::Vacant(place) = clients.entry(number) {
        match Client::connect(number, running.life, &running.broker, sessions, now) {
            Ok(client) => _ = place.insert(client),
            Err(reason) => {
                slot.history.lock().impossible.push(format!("a client was refused: {reason:?}"));
                return;
            }
        }
    }
    let Some(client) = clients.get_mut(&number).filter(|client| !client.has_ended()) else { return };
    // The server reads no retained PUBLISH just after a pause. These clients bypass the server, so they send none.
    let may_retain = !running.cluster.retained().suspects(Stamp { time: 0, node: id_of(slot.node) });
    let mut history = slot.history.lock();
    match act {
        Act::Subscribe { filter, qos } => {
            let place = history.subscriptions.len();
            history.subscriptions.push(Subscription {
                life: running.life,
                client: number,
                filter: filter.to_owned(),
                acknowledged: None,
                reached: View::new(),
                ending: None,
                ended: None,
            });
            drop(history);
            client.subscribe(now, place, filter, qos);
        }
        Act::Unsubscribe { filter } => {
            let mut last = None;
            for (place, subscription) in history.subscriptions.iter_mut().enumerate() {
                let is_it = subscription.life == running.life
                    && (subscription.client, subscription.filter.as_str()) == (number, filter);
                if is_it && subscription.ending.is_none() {
                    subscription.ending = Some(at);
                    last = Some(place);
                }
            }
            drop(history);
            if let Some(place) = last {
                client.unsubscribe(now, place, filter);
            }
        }
        Act::Remove { .. } if !may_retain => {}
        Act::Remove { topic } => {
            drop(history);
            client.remove(now, topic);
            note_write(slot, running, topic, true);
        }
        Act::Publish { topic, qos, retain } => {
            let (place, retain) = (history.messages.len(), retain && may_retain);
            history
                .messages
                .push(Message { is_retained: retain, ..Message::new(running, number, topic, qos, at) });
            drop(history);
            client.publish(now, place, topic, qos, retain);
            note_takers(slot, running, place, topic, qos);
            if retain {
                note_write(slot, running, topic, false);
            }
        }
    }
}

/// Records the retained write or removal that this node just made.
fn note_write(slot: &Slot, running: &Running, topic: &'static str, is_removal: bool) {
    let written = running.retained(topic).filter(|(_, is_dead)| *is_dead == is_removal);
    let mut history = slot.history.lock();
    match written {
        Some((stamp, _)) => history.writes.push(Write { life: running.life, topic, stamp, is_removal }),
        None => {
            history.impossible.push(format!("{:?} has not kept what was retained for {topic}", running.life))
        }
    }
}
