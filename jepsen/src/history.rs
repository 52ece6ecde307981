//! The append-only history of a run, in order of observation and timed by one clock.
//!
//! The checks use only the history. Clients record their requests and responses, the nemesis records its
//! faults, and the watchers record the nodes' views of each other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use serde::Serialize;

/// Nanoseconds since the run began, by the monotonic clock of this machine.
pub(crate) type Nanos = u64;

/// One millisecond.
pub(crate) const MS: Nanos = 1_000_000;
/// One second.
pub(crate) const SECOND: Nanos = 1_000 * MS;

/// The number of a client, that is of a Client Identifier.
pub(crate) type Client = u16;
/// The number of a node, from 0.
pub(crate) type Node = u8;
/// The number of a connection, among those of all clients.
pub(crate) type Connection = u32;
/// The number of a topic name or filter in [`Log::texts`].
pub(crate) type Text = u32;

/// A message by its publisher and its number there, which grows with each message that the publisher invokes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub(crate) struct Message(pub(crate) u64);

impl Message {
    pub(crate) fn new(publisher: Client, number: u64) -> Self {
        Self((u64::from(publisher) << 48) | number)
    }

    pub(crate) fn publisher(self) -> Client {
        (self.0 >> 48) as Client
    }

    pub(crate) fn number(self) -> u64 {
        self.0 & ((1 << 48) - 1)
    }
}

/// The effect of a fault on the guarantees between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Severity {
    /// No loss is allowed, whatever the duration: the nodes still know that the other is alive.
    Heard,
    /// Messages between the nodes may be lost if the fault outlasts the failure detection timeout.
    Severed,
    /// Like `Severed`, but only if a node actually declared its peer down.
    Slow,
    /// The node's memory is lost at once.
    Dead,
    /// The node stops gracefully. Messages sent to it may be lost; messages sent by it may not.
    Left,
}

/// One thing that happened.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub(crate) enum What {
    /// The wall clock at the start, by which an event can be found in the nodes' logs.
    Began { unix_ms: u128 },
    /// A client sends CONNECT.
    /// `clean`: the session begins and ends with the connection.
    Connecting { client: Client, connection: Connection, node: Node, clean: bool },
    /// The CONNACK accepted the connection.
    Connected { client: Client, connection: Connection, present: bool },
    /// The connection failed, or the CONNACK refused it.
    Refused { client: Client, connection: Connection, why: String },
    /// The end of a connection as the client sees it. `reason` is that of a DISCONNECT that the node sent.
    Closed { client: Client, connection: Connection, reason: Option<u8>, by_client: bool },
    /// The CONNECT of this connection has a Will.
    Will { connection: Connection, message: Message, topic: Text },
    /// Another user connected with the client's identifier at `asked`. `reason` and `present` are from the
    /// CONNACK; `came` is the number of messages received. `closed` says that the node closed the connection at once.
    Trespass { client: Client, node: Node, asked: Nanos, reason: u8, present: bool, came: u32, closed: bool },
    /// A client with a Will ends its connection, with DISCONNECT if `politely`.
    Leaves { connection: Connection, politely: bool },
    /// SUBSCRIBE is sent.
    Subscribe { client: Client, connection: Connection, filter: Text, qos: u8 },
    /// SUBACK arrived. `reached` is true only if an MQTT 5 SUBACK confirmed that every node was reached.
    Subscribed { client: Client, connection: Connection, filter: Text, granted: u8, reached: bool },
    /// UNSUBSCRIBE is sent.
    Unsubscribe { client: Client, connection: Connection, filter: Text },
    /// UNSUBACK arrived.
    Unsubscribed { client: Client, connection: Connection, filter: Text },
    /// PUBLISH is sent, with DUP if it is not the first time. `erases` is a retained message without payload.
    Publish {
        connection: Connection,
        message: Message,
        topic: Text,
        qos: u8,
        retain: bool,
        erases: bool,
        dup: bool,
    },
    /// PUBACK or PUBCOMP; PUBREC in the workloads `persistent`, `moving` and `stream`. From 0x80 on, `reason` is a refusal.
    Acked { message: Message, reason: u8 },
    /// The outcome of the publish is indeterminate.
    Unknown { message: Message },
    /// A PUBLISH arrived. `sound` is false when its payload is not what was published.
    Delivered {
        client: Client,
        connection: Connection,
        message: Message,
        topic: Text,
        qos: u8,
        dup: bool,
        retained: bool,
        sound: bool,
    },
    /// A PUBLISH without a payload arrived: the deletion of a retained message.
    Erased { connection: Connection, topic: Text },
    /// An event of the ordinary applications, which only their own checks read.
    App { event: Box<What> },
    /// The source of a bridge has acknowledged a message to its own client, since the last order to the remotes.
    Sourced { bridge: Text, message: Message },
    /// A message was read at the other end of a bridge, since the last order to the remotes.
    Bridged { bridge: Text, message: Message, id: String },
    /// A client stops reading for the first time on this connection. Its queue may overflow.
    Lagging { client: Client, connection: Connection },
    /// The current and the target number of connected crowd clients.
    Crowd { connected: u64, wanted: u64 },
    /// The retained message, if any, that a new subscriber at a node received for a topic at the end of the
    /// run.
    Retained { node: Node, topic: Text, message: Option<Message> },
    /// The `wrong` ones of so many devices, whose status at a node is not what they all are at the end of the run.
    Presence { node: Node, devices: Client, are_connected: bool, wrong: Vec<Client> },
    /// A fault begins. `pairs` are the affected directions (from, to), and `nodes` the affected nodes.
    Fault {
        id: u32,
        kind: String,
        detail: String,
        severity: Severity,
        pairs: Vec<(Node, Node)>,
        nodes: Vec<Node>,
    },
    /// A fault ends.
    Healed { id: u32 },
    /// A node's process was ended.
    Died { node: Node },
    /// A node's process was started.
    Started { node: Node },
    /// A sealed node has restarted within its process.
    Renewed { node: Node },
    /// A node reports ready for the first time since its start.
    Ready { node: Node },
    /// A file of the store of a node that did not run was damaged.
    Damaged { node: Node, detail: String },
    /// A node did not start with its store, and said why.
    ToldDamage { node: Node, why: String },
    /// The readable part of a damaged store was imported into a new store.
    Saved { node: Node, saved: String },
    /// A node's view of a peer changed.
    View { node: Node, peer: Node, state: String },
    /// A node's convergence status changed: whether all nodes are live and have the same routes.
    Agrees { node: Node, agrees: bool },
    /// A node's drop counters changed. The counts are per reason, since the node's start.
    Dropped { node: Node, counts: BTreeMap<String, u64> },
    /// A node found a route table that differs from its owner's at the same log position, `count` times since
    /// its start.
    Alarm { node: Node, count: u64 },
    /// A node's memory, descriptors and threads.
    Resources { node: Node, resident_bytes: u64, descriptors: u64, threads: u64 },
    /// All faults are healed, and no more follow.
    Calm,
    /// Publishers have stopped and everything that was on its way had time to arrive.
    Drained,
    /// The harness stalled for `time`, or processes waited that long for a CPU within three seconds. The
    /// machine is too busy for exact timing. Recorded only for a new maximum.
    Stalled { time: Nanos },
    /// An unplanned failure, such as a node that exited or was replaced by another process.
    Broken { why: String },
}

/// One entry.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Event {
    pub(crate) at: Nanos,
    #[serde(flatten)]
    pub(crate) what: What,
}

/// A finished history, or one that a test wrote by hand.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    pub(crate) events: Vec<Event>,
    /// Topic names and filters by number.
    pub(crate) texts: Vec<String>,
}

impl Log {
    pub(crate) fn text(&self, text: Text) -> &str {
        self.texts.get(text as usize).map_or("?", String::as_str)
    }

    /// When the last thing happened.
    pub(crate) fn end(&self) -> Nanos {
        self.events.last().map_or(0, |event| event.at)
    }

    /// When the faults were over, or the end.
    pub(crate) fn calm(&self) -> Nanos {
        let calm = self.events.iter().find(|event| event.what == What::Calm);
        calm.map_or_else(|| self.end(), |event| event.at)
    }
}

/// A history that is being written, by several threads.
#[derive(Debug)]
pub(crate) struct History {
    began: Instant,
    inner: Arc<Mutex<Inner>>,
    /// Whether this handle wraps each event in [`What::App`].
    is_of_apps: bool,
}

#[derive(Debug, Default)]
struct Inner {
    log: Log,
    numbers: BTreeMap<String, Text>,
    connections: Connection,
}

impl History {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), inner: Arc::default(), is_of_apps: false }
    }

    /// A handle to the same history, for the ordinary applications.
    pub(crate) fn of_apps(&self) -> Self {
        Self { began: self.began, inner: Arc::clone(&self.inner), is_of_apps: true }
    }

    fn inner(&self) -> std::sync::MutexGuard<'_, Inner> {
        // The history is append-only, so a poisoned lock still holds consistent data.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn now(&self) -> Nanos {
        self.began.elapsed().as_nanos() as Nanos
    }

    /// Appends an event. The time is read under the lock, so that events are ordered by time.
    pub(crate) fn note(&self, what: What) -> Nanos {
        let what = if self.is_of_apps { What::App { event: Box::new(what) } } else { what };
        let mut inner = self.inner();
        let at = self.now();
        inner.log.events.push(Event { at, what });
        at
    }

    /// The number of a topic name or filter.
    pub(crate) fn text(&self, text: &str) -> Text {
        let mut inner = self.inner();
        if let Some(number) = inner.numbers.get(text) {
            return *number;
        }
        let number = inner.log.texts.len() as Text;
        inner.log.texts.push(text.to_owned());
        inner.numbers.insert(text.to_owned(), number);
        number
    }

    /// A number for a new connection.
    pub(crate) fn connection(&self) -> Connection {
        let mut inner = self.inner();
        inner.connections += 1;
        inner.connections
    }

    /// Runs `read` on the events so far.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Log) -> T) -> T {
        read(&self.inner().log)
    }

    /// Takes the finished history.
    pub(crate) fn take(&self) -> Log {
        std::mem::take(&mut self.inner().log)
    }
}
