//! The history of a run, as recorded by the clients and the fault schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flockmq_cluster::Stamp;
use flockmq_mqtt::codec::Qos;

use crate::host::Running;
use crate::roamer::Place;

/// Time after a pause during which a node may consider a CONNECT stale, plus a margin.
const SEEMS_OLD: Duration = Duration::from_millis(1_050);

/// Index of a node, starting at 0.
pub type NodeAt = usize;

/// One incarnation of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Life {
    /// The node.
    pub node: NodeAt,
    /// Its incarnation.
    pub incarnation: u64,
}

/// A node's view of its peers at one moment: the incarnation and state of each.
pub type View = BTreeMap<NodeAt, (u64, &'static str)>;

/// A subscription from its SUBSCRIBE on.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// The client's node.
    pub life: Life,
    /// The client.
    pub client: u32,
    /// The Topic Filter.
    pub filter: String,
    /// When the SUBACK came.
    pub acknowledged: Option<Duration>,
    /// The node's view of its peers at the SUBACK. Empty if the SUBACK reported that not all peers were
    /// reached.
    pub reached: View,
    /// When the UNSUBSCRIBE was sent.
    pub ending: Option<Duration>,
    /// When the UNSUBACK came.
    pub ended: Option<Duration>,
}

/// A message from its PUBLISH on.
#[derive(Clone, Debug)]
pub struct Message {
    /// The publisher's node.
    pub life: Life,
    /// The publisher.
    pub client: u32,
    /// The Topic Name.
    pub topic: String,
    /// The Quality of Service that it was published with.
    pub qos: Qos,
    /// Whether an ordinary client has published it with RETAIN.
    pub is_retained: bool,
    /// When it was sent.
    pub sent: Duration,
    /// Whether it was sent again, perhaps to another node.
    pub is_repeated: bool,
    /// Whether the publisher has its acknowledgement; at QoS 0 from the start.
    pub acknowledged: bool,
    /// The peer view of the publisher's node at send time. For a device's message, only the entries that were
    /// unchanged when the message was handled.
    pub view: View,
    /// Index of the device connection that sends the message; `None` for other publishers.
    pub connection: Option<usize>,
    /// Whether the message must be delivered. For devices, true only once a node has accepted the message;
    /// Wills are checked separately.
    pub is_owed: bool,
}

impl Message {
    /// A message that a client of this node publishes now.
    pub fn new(running: &Running, client: u32, topic: &str, qos: Qos, sent: Duration) -> Self {
        Self {
            life: running.life,
            client,
            topic: topic.to_owned(),
            qos,
            sent,
            is_retained: false,
            is_repeated: false,
            acknowledged: qos == Qos::AtMostOnce,
            view: running.view(),
            connection: None,
            is_owed: true,
        }
    }
}

/// A message received by a client.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    /// The client's node.
    pub life: Life,
    /// The client.
    pub client: u32,
    /// Index of the message.
    pub message: usize,
    /// The quality of service of this copy.
    pub qos: Qos,
    /// When it came.
    pub at: Duration,
}

/// The end of an incarnation.
#[derive(Clone, Debug)]
pub struct End {
    /// Time of the end.
    pub at: Duration,
    /// The incarnation's final counters.
    pub counted: Counted,
    /// Unacknowledged copies that were lost with the incarnation.
    pub unacknowledged: u64,
}

/// An incarnation's counters of copies between nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counted {
    /// Handed to a link.
    pub forwarded: u64,
    /// Received from peers.
    pub arrived: u64,
    /// Given up after they had been handed to a link.
    pub given_up: u64,
    /// Not taken by a link, because it was full.
    pub refused: u64,
    /// Takeovers that timed out or lost their peer.
    pub takeovers_failed: u64,
}

impl Counted {
    /// Number of copies that did not reach a peer.
    pub fn lost(self) -> u64 {
        self.given_up + self.refused
    }
}

/// An operator's command to forget a node.
#[derive(Clone, Copy, Debug)]
pub struct Forgetting {
    /// The node that executed the command.
    pub by: Life,
    /// The highest incarnation that must not return.
    pub floor: Life,
}

/// A retained message at a client that has just subscribed.
#[derive(Clone, Debug)]
pub struct Replay {
    /// The client's node.
    pub life: Life,
    /// The client.
    pub client: u32,
    /// The Topic Name that it came with.
    pub topic: String,
    /// Index of the message.
    pub message: usize,
}

/// A roamer was told that it has a new session.
#[derive(Clone, Debug)]
pub struct SessionStart {
    /// Index of the roamer.
    pub roamer: usize,
    /// The node that started the session.
    pub life: Life,
    /// Time of the CONNACK.
    pub at: Duration,
    /// When its SUBACK came.
    pub subscribed: Option<Duration>,
    /// Other nodes that had a session of the roamer at that time.
    pub others: Vec<Life>,
    /// Index of the roamer's previous session.
    pub before: Option<usize>,
}

/// A message received by a roamer.
#[derive(Clone, Copy, Debug)]
pub struct Copy {
    /// Index of the roamer.
    pub roamer: usize,
    /// Index of the roamer's session at that time.
    pub session: usize,
    /// Index of the message.
    pub message: usize,
    /// The Quality of Service of this copy.
    pub qos: Qos,
    /// When it came.
    pub at: Duration,
    /// The DUP flag.
    pub is_again: bool,
    /// Two nodes may have had a session of the roamer.
    pub is_doubled: bool,
}

/// The end of a connection, as its device sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Close {
    /// After a DISCONNECT packet.
    Disconnect,
    /// Without a DISCONNECT packet, so the Will is due.
    Broken,
}

/// A device's connection, from its CONNECT on.
#[derive(Clone, Debug)]
pub struct Connection {
    /// Number of the device.
    pub device: usize,
    /// The incarnation of the node that the device connected to.
    pub life: Life,
    /// Time of the CONNECT.
    pub began: Duration,
    /// Time at which the CONNACK came, whether the device waited for it or not.
    pub accepted: Option<Duration>,
    /// Number of its Will in the history. Its other messages have the numbers before that.
    pub will: usize,
    /// The way in which the device has ended it.
    pub close: Option<Close>,
    /// Time at which the node closed the connection.
    pub over: Option<Duration>,
}

impl Connection {
    /// A connection whose CONNECT is being sent.
    pub fn new(device: usize, life: Life, began: Duration, will: usize) -> Self {
        Self { device, life, began, accepted: None, will, close: None, over: None }
    }
}

/// A write or removal of a retained message.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    /// The node that accepted the write.
    pub life: Life,
    /// The Topic Name.
    pub topic: &'static str,
    /// The timestamp that orders writes.
    pub stamp: Stamp,
    /// Whether it was removed.
    pub is_removal: bool,
}

/// Everything that happened.
#[derive(Debug, Default)]
pub struct History {
    /// Subscriptions, in SUBSCRIBE order.
    pub subscriptions: Vec<Subscription>,
    /// Messages by number. The number is also the payload.
    pub messages: Vec<Message>,
    /// Deliveries, in order of arrival.
    pub deliveries: Vec<Delivery>,
    /// The number of times that each ordinary client was closed for a gap.
    pub closes: BTreeMap<(Life, u32), u32>,
    /// Incarnations that have ended.
    pub ends: BTreeMap<Life, End>,
    /// Nodes that operators had forgotten.
    pub forgotten: Vec<Forgetting>,
    /// Replayed retained messages, in order of arrival.
    pub replays: Vec<Replay>,
    /// Session starts, in CONNACK order.
    pub sessions: Vec<SessionStart>,
    /// Roamers of which two nodes had a session at the same time.
    pub doubled: BTreeSet<usize>,
    /// Messages received by roamers, in order of arrival.
    pub copies: Vec<Copy>,
    /// Pairs of message and roamer for which the message entered the session at publish time, because both
    /// were on the same node.
    pub taken: Vec<(usize, usize)>,
    /// Roamers whose connection was taken over, where they were and when.
    pub evicted: Vec<(usize, Place, Duration)>,
    /// Roamers and the incarnations that they tried to connect to.
    pub visits: BTreeSet<(usize, Life)>,
    /// Retained writes, in order.
    pub writes: Vec<Write>,
    /// Connections of devices in the order of their CONNECTs.
    pub connections: Vec<Connection>,
    /// Pauses of nodes, each with its end.
    pub pauses: Vec<(Life, Option<Duration>)>,
    /// Nodes that had no link with some other node that ran, with the time of that observation.
    pub apart: Vec<(NodeAt, Duration)>,
    /// The time at which each incarnation was first seen running.
    pub starts: BTreeMap<Life, Duration>,
    /// Devices that had sessions at several nodes, with the time of that observation.
    pub split: Vec<(usize, Duration)>,
    /// Retained messages of devices that new subscribers got, in the order of arrival.
    pub states: Vec<Replay>,
    /// Violations detected during the run.
    pub impossible: Vec<String>,
    /// Packet Identifiers that the broker reused towards a roamer before the earlier flow completed.
    pub reused: Vec<String>,
    /// Faults by kind, so that a run that does nothing is noticed.
    pub faults: BTreeMap<String, u64>,
    /// A fingerprint of everything in the order in which it happened.
    pub fingerprint: u64,
}

impl History {
    /// Mixes a fact into the fingerprint.
    pub fn mark(&mut self, at: Duration, parts: &[u64]) {
        let at = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX);
        for part in std::iter::once(&at).chain(parts) {
            // FNV-1a over whole words is enough to compare two runs.
            self.fingerprint = (self.fingerprint ^ part).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(17);
        }
    }

    /// Records that the node resumes, if it was paused.
    pub fn end_pause(&mut self, life: Life, now: Duration) {
        for (_, end) in self.pauses.iter_mut().filter(|(paused, _)| *paused == life) {
            end.get_or_insert(now);
        }
    }

    /// Whether the node may have considered a CONNECT sent at `began` stale, because of a recent pause.
    pub fn may_seem_old(&self, life: Life, began: Duration) -> bool {
        let mut pauses = self.pauses.iter().filter(|(paused, _)| *paused == life);
        pauses.any(|(_, end)| end.is_none_or(|end| began <= end + SEEMS_OLD))
    }
}
