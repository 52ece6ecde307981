//! Workloads: clients that run throughout a test and record their requests and responses in the history.

pub(crate) mod apps;
pub(crate) mod beacons;
pub(crate) mod crowd;
mod device;
mod laggard;
mod latecomer;
mod mortal;
mod moving;
mod passer;
mod prober;
mod publisher;
mod receiver;
mod retained;
mod stranger;
mod subscriber;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::sync::watch;

use crate::chance::Chance;
use crate::client::codec::{Connect, Version, Will};
use crate::client::connection::Link;
use crate::history::{Client, Connection, History, Message, Node, What};
use crate::net;

/// Default timeout for a CONNACK.
const CONNECT_MS: u64 = 8_000;

/// The current phase of a run, as seen by clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// All clients run their workload.
    Work,
    /// Publishers stop and wait for their acknowledgements; subscribers continue.
    Drain,
    /// Readers record the final retained messages.
    Look,
    /// The beacons record their presence.
    Presence,
    /// All clients disconnect.
    Over,
}

/// The workload settings of a cell.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Load {
    /// Which workload: see [`crowd`].
    pub(crate) kind: String,
    /// Publishers at each node.
    pub(crate) publishers: u16,
    /// Messages per second per publisher, unless missing acknowledgements block it.
    pub(crate) rate: u32,
    /// The cell tests a limit that depends on this exact rate, so `--rate` does not change it.
    pub(crate) is_exact: bool,
    /// Subscribers at each node.
    pub(crate) subscribers: u16,
    pub(crate) qos: u8,
    /// Topics that each publisher takes in turn.
    pub(crate) topics: usize,
    /// Payload size in bytes; 0 for mixed sizes.
    pub(crate) bytes: usize,
    /// Clients that publish their status and do not wait, at all nodes together.
    pub(crate) devices: usize,
    /// Number of clients of another user that connect with the regular clients' identifiers. If nonzero, all
    /// clients authenticate.
    pub(crate) strangers: u16,
    /// Additional idle clients per node.
    pub(crate) crowd: usize,
    /// Range of the time that a reconnecting client stays at one node.
    pub(crate) stay_ms: [u64; 2],
    /// Whether publishers and subscribers connect to another node after a broken or refused connection.
    pub(crate) fails_over: bool,
    /// Whether the subscribers of `persistent` that come and go return to another node.
    pub(crate) roams: bool,
    /// Whether all publishers and subscribers use MQTT 3.1.1, for brokers without MQTT 5.
    pub(crate) only_v311: bool,
    /// Time after which a publisher or subscriber gives up a CONNECT.
    pub(crate) connect_ms: u64,
    /// Whether `moving` has two shared groups: one whose members stay, and one whose members move.
    pub(crate) groups: bool,
    /// Number of topics to which `moving` writes retained messages.
    pub(crate) retained: usize,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            kind: "at_least_once".to_owned(),
            publishers: 1,
            rate: 100,
            is_exact: false,
            subscribers: 1,
            qos: 1,
            topics: 4,
            bytes: 0,
            devices: 0,
            strangers: 0,
            crowd: 0,
            stay_ms: [400, 2_000],
            fails_over: false,
            roams: false,
            only_v311: false,
            connect_ms: CONNECT_MS,
            groups: false,
            retained: 0,
        }
    }
}

impl Load {
    /// The identity of a publisher or subscriber.
    fn identity(&self, client: Client, clean: bool) -> Identity {
        let identity = Identity { connect_ms: self.connect_ms, ..Identity::new(client, clean) };
        if self.only_v311 { Identity { version: Version::V311, ..identity } } else { identity }
    }

    /// Number of retained topics that a new subscriber at each node looks at in the end.
    pub(crate) fn looked_at(&self) -> usize {
        match self.kind.as_str() {
            "retained" => self.topics,
            "moving" => self.retained,
            "devices" => self.devices.div_ceil(2),
            _ => 0,
        }
    }
}

/// State shared by all clients of a run.
#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) history: Arc<History>,
    /// Tells messages of this run from those of others.
    pub(crate) run: u64,
    pub(crate) seed: u64,
    pub(crate) nodes: Node,
    pub(crate) phase: watch::Receiver<Phase>,
    /// The user name of the run's clients; `None` for anonymous.
    pub(crate) user: Option<&'static str>,
}

impl World {
    fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Waits until it is that phase, or a later one.
    async fn until(&self, phase: Phase) {
        let mut phases = self.phase.clone();
        // An error means that the run was given up.
        let _ = phases.wait_for(|now| *now >= phase).await;
    }

    /// Sleeps for `time`, or until the run ends.
    async fn pause(&self, time: Duration) {
        tokio::select! {
            () = tokio::time::sleep(time) => {}
            () = self.until(Phase::Over) => {}
        }
    }

    fn chance(&self, client: Client) -> Chance {
        Chance::new(self.seed, &format!("client {client}"))
    }
}

/// A Client Identifier and the settings used for all its connections.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) client: Client,
    /// Whether each connection has a clean session.
    pub(crate) clean: bool,
    pub(crate) version: Version,
    connect_ms: u64,
}

impl Identity {
    /// Even client numbers use MQTT 5, odd ones MQTT 3.1.1.
    fn new(client: Client, clean: bool) -> Self {
        let version = if client.is_multiple_of(2) { Version::V5 } else { Version::V311 };
        Self { client, clean, version, connect_ms: CONNECT_MS }
    }

    /// Builds the client's CONNECT.
    fn request(&self, world: &World, will: Option<Will>) -> Connect {
        Connect {
            version: self.version,
            id: format!("jepsen-{}", self.client),
            clean: self.clean,
            keep_alive_s: 30,
            expiry_s: if self.clean { 0 } else { 3_600 },
            receive_maximum: 64,
            will,
            user: world.user,
        }
    }

    /// Connects to a node and records the outcome. Returns the link, its number and Session Present.
    async fn connect(&self, world: &World, node: Node) -> Option<(Link, Connection, bool)> {
        self.connect_with(world, node, None).await
    }

    /// As `connect`, with a Will.
    async fn connect_with(
        &self,
        world: &World,
        node: Node,
        will: Option<(Will, Message)>,
    ) -> Option<(Link, Connection, bool)> {
        let connect = self.request(world, will.as_ref().map(|(will, _)| will.clone()));
        let connection = world.history.connection();
        let client = self.client;
        world.history.note(What::Connecting { client, connection, node, clean: self.clean });
        if let Some((will, message)) = will {
            let topic = world.history.text(&will.topic);
            world.history.note(What::Will { connection, message, topic });
        }
        let address: SocketAddr = net::mqtt(node);
        match Link::open(address, &connect, Duration::from_millis(self.connect_ms)).await {
            Ok((link, present)) => {
                world.history.note(What::Connected { client, connection, present });
                Some((link, connection, present))
            }
            Err(refusal) => {
                world.history.note(What::Refused { client, connection, why: refusal.to_string() });
                None
            }
        }
    }
}

/// Starts the clients of a workload. Each ends by itself in [`Phase::Over`].
pub(crate) fn crowd(world: &World, load: &Load, tasks: &mut tokio::task::JoinSet<()>) -> Result<()> {
    let mut numbers = 0..Client::MAX;
    let mut next = move || numbers.next().unwrap_or(Client::MAX);
    let publishers = |next: &mut dyn FnMut() -> Client, resumes: bool| -> Vec<publisher::Publisher> {
        let places = (0..world.nodes).flat_map(|node| (0..load.publishers).map(move |_| node));
        places
            .map(|node| {
                let identity = load.identity(next(), !resumes);
                publisher::Publisher {
                    topics: (0..load.topics).map(|topic| format!("t/{}/{topic}", identity.client)).collect(),
                    identity,
                    node,
                    stay_ms: (load.kind == "publishers_hop").then_some(load.stay_ms),
                    fails_over: load.fails_over,
                    trusts_pubrec: matches!(load.kind.as_str(), "persistent" | "stream"),
                    retains: false,
                    bytes: load.bytes,
                    qos: load.qos,
                    rate: load.rate,
                }
            })
            .collect()
    };
    let mut filters = vec![("t/#".to_owned(), load.qos)];
    if load.kind == "will" {
        filters.push(("w/#".to_owned(), 1));
    }
    if load.kind == "devices" {
        filters.push(("s/#".to_owned(), 1));
    }
    if load.kind == "persistent" {
        // NATS would make two consumers for a filter that ends in `#`.
        filters = vec![("t/+/+".to_owned(), load.qos)];
    }
    if load.kind == "stream" {
        filters = vec![("$stream/all/t/#".to_owned(), load.qos)];
    }
    if load.kind == "shared" {
        filters = vec![("$share/group/t/#".to_owned(), load.qos)];
    }
    let subscribers = |next: &mut dyn FnMut() -> Client, habit: subscriber::Habit, clean: bool| {
        let places = (0..world.nodes).flat_map(|node| (0..load.subscribers).map(move |_| node));
        let all = places.map(|node| subscriber::Subscriber {
            identity: load.identity(next(), clean),
            fails_over: load.fails_over,
            node,
            habit,
            filters: filters.clone(),
            stay_ms: load.stay_ms,
        });
        all.collect::<Vec<_>>()
    };
    use subscriber::Habit;
    let (publishers, subscribers) = match load.kind.as_str() {
        // Subscribers with clean sessions that stay at one node.
        "at_least_once" | "order" => {
            (publishers(&mut next, false), subscribers(&mut next, Habit::Stays, true))
        }
        // As above, but publishers resume their sessions and retransmit unacknowledged messages.
        "qos2" => (publishers(&mut next, true), subscribers(&mut next, Habit::Stays, true)),
        // A shared subscription. At each node half of the members stay, and half come and go.
        "shared" => {
            let mut members = subscribers(&mut next, Habit::Stays, true);
            members.extend(subscribers(&mut next, Habit::ComesAndGoes, true));
            (publishers(&mut next, false), members)
        }
        // Persistent subscribers that keep moving to another node, often without closing the old connection.
        "session" => (publishers(&mut next, true), subscribers(&mut next, Habit::Hops, false)),
        // Persistent publishers that keep moving to another node.
        "publishers_hop" => (publishers(&mut next, true), subscribers(&mut next, Habit::Stays, true)),
        // Subscribers with sessions, which come and go at one node.
        "durable" => (publishers(&mut next, false), subscribers(&mut next, Habit::ComesAndGoes, false)),
        // Persistent clients only. Half of the subscribers come and go, so that messages wait in their queues.
        "persistent" => {
            let mut all = subscribers(&mut next, Habit::Stays, false);
            let habit = if load.roams { Habit::Roams } else { Habit::ComesAndGoes };
            all.extend(subscribers(&mut next, habit, false));
            (publishers(&mut next, true), all)
        }
        "moving" => {
            (0..world.nodes).for_each(|node| moving::start(world, load, node, &mut next, tasks));
            (Vec::new(), Vec::new())
        }
        // Readers of a stream: persistent ones that stay or move, and new ones that read it all in the end.
        "stream" => {
            let mut all = subscribers(&mut next, Habit::Stays, false);
            all.extend(subscribers(&mut next, Habit::Roams, false));
            all.extend(subscribers(&mut next, Habit::ComesLast, true));
            (publishers(&mut next, true), all)
        }
        // Normal subscribers, plus slow ones that repeatedly stop reading.
        "lagging" => {
            for node in 0..world.nodes {
                for _ in 0..load.subscribers {
                    let laggard = laggard::Laggard { client: next(), node, stay_ms: load.stay_ms };
                    tasks.spawn(laggard.run(world.clone()));
                }
            }
            (publishers(&mut next, false), subscribers(&mut next, Habit::Stays, true))
        }
        // Clients that connect, subscribe and go, as fast as the nodes let them.
        "storm" => {
            for node in 0..world.nodes {
                for _ in 0..load.subscribers {
                    let passer = passer::Passer { client: next(), node };
                    tasks.spawn(passer.run(world.clone()));
                }
            }
            (publishers(&mut next, false), subscribers(&mut next, Habit::Stays, true))
        }
        "subscribe" => {
            for node in 0..world.nodes {
                for _ in 0..load.subscribers {
                    let prober = prober::Prober { subscriber: next(), publisher: next(), node };
                    tasks.spawn(prober.run(world.clone()));
                }
            }
            (publishers(&mut next, false), subscribers(&mut next, Habit::Stays, true))
        }
        "latecomers" => {
            latecomer::start(world, &mut next, tasks);
            (Vec::new(), Vec::new())
        }
        "retained" => {
            for node in 0..world.nodes {
                let writer = retained::Writer { client: next(), node, topics: load.topics, rate: load.rate };
                tasks.spawn(writer.run(world.clone()));
                let (filter, topics) = retained::written(load.topics);
                let reader = retained::Reader { client: next(), node, filter, topics };
                tasks.spawn(reader.run(world.clone()));
            }
            (Vec::new(), Vec::new())
        }
        // Clients with Wills, and subscribers for them.
        "will" => {
            for node in 0..world.nodes {
                for _ in 0..load.publishers {
                    let mortal = mortal::Mortal { client: next(), node, stay_ms: load.stay_ms };
                    tasks.spawn(mortal.run(world.clone()));
                }
            }
            (publishers(&mut next, false), subscribers(&mut next, Habit::Stays, true))
        }
        // Clients that publish their status and do not wait, and subscribers that follow them.
        "devices" => {
            let mut topics = Vec::new();
            for place in 0..load.devices {
                let client = next();
                let retain = place % 2 == 0;
                if retain {
                    topics.push(device::topic(client));
                }
                let (node, qos, stay_ms) = (place as Node % world.nodes, (place / 2 % 2) as u8, load.stay_ms);
                tasks.spawn(device::Device { client, node, qos, retain, stay_ms }.run(world.clone()));
            }
            for node in 0..world.nodes {
                let reader = retained::Reader { client: next(), node, filter: "s/#", topics: topics.clone() };
                tasks.spawn(reader.run(world.clone()));
            }
            (publishers(&mut next, false), subscribers(&mut next, Habit::Stays, true))
        }
        other => bail!("there is no workload {other:?}"),
    };
    let names = next();
    for number in 0..load.strangers {
        tasks.spawn(stranger::Stranger { number, names }.run(world.clone()));
    }
    for publisher in publishers {
        tasks.spawn(publisher.run(world.clone()));
    }
    for subscriber in subscribers {
        tasks.spawn(subscriber.run(world.clone()));
    }
    Ok(())
}

/// Any other node.
fn other_node(chance: &mut Chance, nodes: Node, node: Node) -> Node {
    if nodes < 2 {
        return node;
    }
    let step = 1 + chance.below(usize::from(nodes) - 1) as Node;
    (node + step) % nodes
}
