//! A persistent client that publishes ascending numbers in its [`Role`], and checks those that it gets.
//!
//! Even messengers publish at QoS 1 and odd ones at QoS 2. All keep their side of the session across connections.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{
    Connect, ConnectProperties, Packet, PacketId, PubAck, PubComp, PubRec, PubRel, Publish, Qos, ReasonCode,
};
use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::journal::{Journal, label};
use super::machine::Machine;
use super::retained::Write;
use super::visitor::ONCE_TOPIC;
use crate::history::NodeAt;
use crate::line::{V5, each_packet, subscribe_packet};
use crate::stream::Stream;

/// Half of `cluster.session_timeout`: a move waits no longer for messages on their way to the old node.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// The time for which a stream that has lost a segment stays silent, until one end gives up.
pub const SILENCE: Duration = Duration::from_secs(3);
/// Most unacknowledged messages of one messenger.
const WINDOW: usize = 3;
/// The number of Packet Identifiers of a client that uses them again soon.
const FEW_PACKET_IDS: usize = 4;
/// The chances, in each millisecond, of a message and of a voluntary disconnect.
const PUBLISHES: f64 = 0.02;
const ROAMS: f64 = 0.000_4;
/// The factor on the chance of a message while the clients are not busy.
const IDLE_PUBLISHES: f64 = 0.15;
/// The factor on the chance of a disconnect while an impatient client is busy.
const BUSY_ROAMS: f64 = 2.5;
/// The share of its connections that an impatient client leaves open when it moves.
const VANISHES: f64 = 0.25;
/// Longest pause after a lost connection, and after a voluntary disconnect.
const RETRY_MS_MAX: u64 = 200;
const AWAY_MS_MAX: u64 = 4_000;
/// The end of a payload whose number need not follow its predecessor.
const OVERTAKES: &str = "!";
/// The size of a padded payload.
const PADDED_BYTES: usize = 8 << 10;

/// The behaviour of all messengers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// They publish, and disconnect at any moment. They connect to any node.
    Roaming,
    /// They publish, and connect only to the node that they chose last.
    Staying,
    /// They finish their exchanges.
    Settling,
}

/// The present step of the run.
#[derive(Clone, Copy)]
pub struct Step {
    pub now: Duration,
    pub length: Duration,
    pub manner: Manner,
    /// Whether the clients publish at their full rate.
    pub is_busy: bool,
}

/// The topics of a messenger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Publishes to the next one in a ring. With `hears_all`, each message has sessions on several nodes.
    Ring { count: usize, hears_all: bool },
    /// Publishes to a shared subscription, and is one of its members.
    Member,
    /// Writes and deletes retained messages. A clean one sends its unfinished messages again in each new session.
    Retainer { is_clean: bool },
}

/// One client.
pub struct Messenger {
    number: usize,
    role: Role,
    /// Whether it also leaves before its CONNACK, or without closing its connection.
    is_impatient: bool,
    pub journal: Journal,
    /// A retainer's messages, by number.
    writes: Vec<Write>,
    node: NodeAt,
    /// The node that it does not leave for now.
    home: Option<NodeAt>,
    stream: Option<Arc<Stream>>,
    /// The time of the next attempt to connect.
    away_until: Duration,
    is_accepted: bool,
    is_subscribed: bool,
    /// The node that has last accepted it.
    served_by: Option<NodeAt>,
    moves: usize,
    is_disturbed: bool,
    is_padding: bool,
    /// Whether two states of its session may be merged, which repeats messages and changes their order.
    allows_merges: bool,
    /// The numbers that may overtake earlier ones: the first that it sent to another node during a partition or
    /// several faults. The two nodes each spool for a subscriber that neither can reach.
    overtaking: Range<usize>,
    /// The messages that may come twice, because they were unacknowledged when their publisher left a node that was cut
    /// off. `None` in runs whose clients stay with such a node.
    resent: Option<BTreeSet<(String, usize)>>,
    /// The last node that came back after its clients were free to leave it, and the time until which its links may
    /// be silent.
    returned: Option<(NodeAt, Duration)>,
    /// The time until which messages may arrive after newer ones, because its session has moved over such links, or
    /// has been adopted without a spool.
    late_until: Duration,
    published: usize,
    /// The unfinished messages by number, each with whether its PUBREC has come.
    pending: BTreeMap<usize, bool>,
    /// The labels of the QoS 2 messages that wait for their PUBREL.
    unreleased: BTreeMap<PacketId, String>,
    /// The numbers that have arrived, by topic.
    arrived: BTreeMap<String, BTreeSet<usize>>,
    /// The numbers of the visitors whose messages have arrived, with repetitions.
    visitors: Vec<usize>,
    deliveries: usize,
    /// All bytes that it has received, with their times.
    history: DefaultHasher,
}

/// The number in a payload, and whether it may overtake its predecessor.
pub fn read_payload(payload: &[u8]) -> Result<(usize, bool), String> {
    let text = String::from_utf8_lossy(payload.trim_ascii_end());
    let number = text.trim_end_matches(OVERTAKES).parse().map_err(|_| "got no number")?;
    Ok((number, text.ends_with(OVERTAKES)))
}

/// Draws whether a connected client leaves in this step.
pub fn roams(manner: Manner, step_ms: f64, rng: &mut SmallRng) -> bool {
    manner == Manner::Roaming && rng.random_bool(ROAMS * step_ms)
}

/// Draws the time between the end of a connection and the next attempt.
pub fn pause_after(is_roaming: bool, rng: &mut SmallRng) -> Duration {
    let ms_max = if is_roaming && rng.random_bool(0.5) { AWAY_MS_MAX } else { RETRY_MS_MAX };
    Duration::from_millis(rng.random_range(1..=ms_max))
}

impl Messenger {
    /// A messenger that is about to connect.
    pub fn new(number: usize, role: Role) -> Self {
        Self {
            number,
            role,
            is_impatient: false,
            journal: Journal::new(format!("messenger{number}")),
            writes: Vec::new(),
            node: 0,
            home: None,
            stream: None,
            away_until: Duration::ZERO,
            is_accepted: false,
            is_subscribed: false,
            served_by: None,
            moves: 0,
            is_disturbed: false,
            is_padding: false,
            allows_merges: false,
            overtaking: 0..0,
            resent: None,
            returned: None,
            late_until: Duration::ZERO,
            published: 0,
            pending: BTreeMap::new(),
            unreleased: BTreeMap::new(),
            arrived: BTreeMap::new(),
            visitors: Vec::new(),
            deliveries: 0,
            history: DefaultHasher::new(),
        }
    }

    /// Lets it also leave before its CONNACK, or without closing its connection.
    pub fn impatient(self) -> Self {
        Self { is_impatient: true, ..self }
    }

    /// Ties it to a node before its first connection, or lets it move again.
    pub fn set_home(&mut self, home: Option<NodeAt>) {
        self.home = home;
    }

    /// Whether this node has sent its latest successful CONNACK.
    pub fn was_last_served_by(&self, node: NodeAt) -> bool {
        self.served_by == Some(node)
    }

    pub fn role(&self) -> Role {
        self.role
    }

    /// The number of its attempts to connect to another node than its last one.
    pub fn moves(&self) -> usize {
        self.moves
    }

    /// Its retained messages, by number.
    pub fn writes(&self) -> &[Write] {
        &self.writes
    }

    /// Whether this message has arrived here.
    pub fn has(&self, topic: &str, number: usize) -> bool {
        self.arrived.get(topic).is_some_and(|it| it.contains(&number))
    }

    /// Whether it publishes at QoS 2.
    pub fn sends_once(&self) -> bool {
        self.qos() == Qos::ExactlyOnce
    }

    /// The number of its messages.
    pub fn published(&self) -> usize {
        self.published
    }

    /// Whether it publishes at QoS 2 to this node.
    pub fn sends_once_to(&self, node: NodeAt) -> bool {
        self.node == node && self.sends_once()
    }

    /// The number of messages that it got, with repetitions.
    pub fn deliveries(&self) -> usize {
        self.deliveries
    }

    /// The number of messages that it got from this visitor.
    pub fn times_heard(&self, visitor: usize) -> usize {
        self.visitors.iter().filter(|number| **number == visitor).count()
    }

    /// A hash of its history, to compare two runs.
    pub fn fingerprint(&self) -> u64 {
        self.history.finish()
    }

    /// Tells it whether a partition or several faults are on, in which its messages may overtake each other.
    pub fn set_disturbed(&mut self, is_disturbed: bool) {
        self.is_disturbed = is_disturbed;
    }

    /// Tells it whether to make its messages large.
    pub fn set_padding(&mut self, is_padding: bool) {
        self.is_padding = is_padding;
    }

    /// Disconnects it until the given time. Returns the node that it chose last.
    pub fn stay_away(&mut self, now: Duration, until: Duration) -> NodeAt {
        if let Some(stream) = self.stream.take() {
            stream.close(now);
            stream.advance(now);
        }
        (self.away_until, self.is_accepted) = (until, false);
        self.node
    }

    /// Tells it that a node is back which its clients were free to leave.
    pub fn on_return_of(&mut self, node: NodeAt, silent_until: Duration) {
        self.returned = Some((node, silent_until));
    }

    /// Ends the exemption of [`Self::on_return_of`], so that it does not excuse the next fault.
    pub fn forget_return(&mut self) {
        self.returned = None;
    }

    /// Tells it that a node has restarted and may have been adopted, while another one kept a spool for it.
    pub fn on_adoption_of(&mut self, node: NodeAt) {
        if self.served_by == Some(node) {
            self.late_until = Duration::MAX;
        }
    }

    /// Tells it that all nodes are linked again, so that the spools arrive.
    pub fn on_reunion(&mut self, now: Duration) {
        if self.late_until == Duration::MAX {
            self.late_until = now + 2 * LATE_AFTER;
        }
    }

    /// Tells it that publishers may leave a node that is cut off.
    pub fn allow_changes_of_side(&mut self) {
        self.resent.get_or_insert_default();
    }

    /// Tells it that an old state of its session may be merged with a newer one. Every message must still arrive.
    pub fn allow_merges(&mut self) {
        self.allows_merges = true;
    }

    /// Counts the first messages of a topic as arrived.
    pub fn excuse(&mut self, topic: &str, count: usize) {
        self.arrived.entry(topic.to_owned()).or_default().extend(0..count);
    }

    /// An error unless it is connected and subscribed.
    pub fn is_served(&self) -> Result<(), String> {
        let is_served = self.is_accepted && self.is_subscribed;
        if is_served { Ok(()) } else { Err(format!("messenger{} waits at node{}", self.number, self.node)) }
    }

    /// An error unless the sender's messages are all acknowledged and have all arrived here, if they are for this one.
    pub fn has_all_of(&self, sender: &Self) -> Result<(), String> {
        if let Some(number) = sender.pending.keys().next() {
            return Err(format!(
                "messenger{} has no answer to {}",
                sender.number,
                label(&sender.topic(), *number)
            ));
        }
        self.has_first_of(sender, sender.published)?;
        match self.arrived.get(&sender.topic()).and_then(|it| it.range(sender.published..).next()) {
            Some(number) => Err(format!("nobody has sent {}", label(&sender.topic(), *number))),
            None => Ok(()),
        }
    }

    /// An error unless this many of the sender's messages have arrived here, if they are for this one.
    pub fn has_first_of(&self, sender: &Self, count: usize) -> Result<(), String> {
        let is_addressed = match (self.role, sender.role) {
            (Role::Ring { hears_all, .. }, Role::Ring { count, .. }) => {
                hears_all || (sender.number + 1) % count == self.number
            }
            _ => false,
        };
        let topic = sender.topic();
        match (0..count).find(|number| is_addressed && !self.has(&topic, *number)) {
            Some(number) => Err(format!("messenger{} lacks {}", self.number, label(&topic, number))),
            None => Ok(()),
        }
    }

    /// Goes on as far as it can without waiting.
    pub fn step(&mut self, step: Step, machines: &[Arc<Machine>], rng: &mut SmallRng) -> Result<(), String> {
        let Step { now, length, manner, is_busy } = step;
        let Some(stream) = self.stream.clone() else {
            if self.away_until <= now {
                if manner != Manner::Staying {
                    self.node = self.home.unwrap_or_else(|| rng.random_range(0..machines.len()));
                }
                self.connect(now, &machines[self.node]);
            }
            return Ok(());
        };
        let (bytes, mut outcome) = (stream.take(), Ok(()));
        if !bytes.is_empty() {
            (now, &bytes).hash(&mut self.history);
        }
        each_packet(&bytes, |packet| outcome = outcome.clone().and(self.on_packet(now, packet)))?;
        outcome.map_err(|problem| format!("messenger{} at node{} {problem}", self.number, self.node))?;
        let step_ms = length.as_millis() as f64;
        let haste = if self.is_impatient && is_busy { BUSY_ROAMS } else { 1.0 };
        let may_leave = self.home.is_none() && (self.is_accepted || self.is_impatient);
        let is_roaming = may_leave && roams(manner, step_ms * haste, rng);
        let pace = if is_busy { 1.0 } else { IDLE_PUBLISHES };
        if is_roaming || stream.is_over() {
            let vanishes = is_roaming && self.is_impatient && self.is_accepted && rng.random_bool(VANISHES);
            if vanishes {
                self.note(now, None, "vanishes");
            } else {
                self.note(now, None, if is_roaming { "closes" } else { "is closed" });
                stream.close(now);
            }
            // A long absence would keep it out of most of a short run.
            let is_roaming = is_roaming && (!self.is_impatient || rng.random_bool(0.4));
            self.away_until = now + pause_after(is_roaming, rng);
            (self.stream, self.is_accepted) = (None, false);
        } else if manner != Manner::Settling
            && self.is_accepted
            && self.pending.len() < WINDOW
            && self.pending.keys().all(|number| self.packet_id(*number) != self.packet_id(self.published))
            && rng.random_bool((PUBLISHES * pace * step_ms).min(1.0))
        {
            if matches!(self.role, Role::Retainer { .. }) {
                self.writes.push(Write::after(&self.writes, rng));
            }
            self.pending.insert(self.published, false);
            self.publish(now, self.published, false);
            self.published += 1;
        }
        stream.advance(now);
        Ok(())
    }

    fn note(&mut self, now: Duration, message: Option<String>, text: &str) {
        self.journal.note(now, message, format!("{text} at node{}", self.node));
    }

    /// Records an answer to one of its messages, and returns that message's number.
    fn note_answer(&mut self, now: Duration, id: PacketId, text: &str) -> Option<usize> {
        let number = self.pending.keys().copied().find(|number| self.packet_id(*number) == id)?;
        self.note(now, Some(label(&self.topic(), number)), text);
        Some(number)
    }

    fn connect(&mut self, now: Duration, machine: &Machine) {
        self.moves += usize::from(self.served_by != Some(self.node));
        self.note(now, None, "connects");
        machine.connect(self.stream.insert(Arc::default()));
        let name = format!("messenger{}", self.number);
        let properties = ConnectProperties {
            session_expiry: (!self.is_clean()).then_some(u32::MAX),
            ..ConnectProperties::default()
        };
        let connect =
            Connect { clean_start: self.is_clean(), keep_alive: 0, properties, ..Connect::new(V5, &name) };
        self.send(now, &Packet::Connect(connect));
    }

    fn packet_id(&self, number: usize) -> PacketId {
        let count = if self.is_impatient && 2 <= self.number % 4 { FEW_PACKET_IDS } else { 60_000 };
        PacketId::new(1 + (number % count) as u16).expect("above 0")
    }

    fn is_clean(&self) -> bool {
        self.role == Role::Retainer { is_clean: true }
    }

    fn qos(&self) -> Qos {
        if self.number.is_multiple_of(2) || self.is_clean() { Qos::AtLeastOnce } else { Qos::ExactlyOnce }
    }

    /// The topic of its messages. A retainer adds a level.
    pub fn topic(&self) -> String {
        match self.role {
            Role::Ring { count, .. } => format!("to/{}", (self.number + 1) % count),
            Role::Member => format!("jobs/{}", self.number),
            Role::Retainer { .. } => format!("state/{}", self.number),
        }
    }

    fn filter(&self) -> String {
        match self.role {
            Role::Ring { hears_all: true, .. } => "to/+".to_owned(),
            Role::Ring { .. } | Role::Retainer { .. } => format!("to/{}", self.number),
            Role::Member => "$share/group/jobs/+".to_owned(),
        }
    }

    fn publish(&mut self, now: Duration, number: usize, dup: bool) {
        let mark = if self.overtaking.contains(&number) { OVERTAKES } else { "" };
        let padding = " ".repeat(if self.is_padding { PADDED_BYTES } else { 0 });
        let (mut topic, mut payload) = (self.topic(), format!("{number}{mark}{padding}"));
        self.note(now, Some(label(&topic, number)), if dup { "is sent again" } else { "is sent" });
        if let Some(write) = self.writes.get(number) {
            topic = format!("{topic}/{}", write.level);
            if write.is_deletion {
                payload.clear();
            }
        }
        let (qos, packet_id, retain) =
            (self.qos(), Some(self.packet_id(number)), matches!(self.role, Role::Retainer { .. }));
        let publish = Publish { dup, qos, packet_id, retain, ..Publish::new(&topic, payload.as_bytes()) };
        self.send(now, &Packet::Publish(publish));
    }

    fn send(&self, now: Duration, packet: &Packet<'_>) {
        self.stream.iter().for_each(|stream| stream.send_packet(packet, now));
    }

    fn on_packet(&mut self, now: Duration, packet: &Packet<'_>) -> Result<(), String> {
        const SUCCESS: ReasonCode = ReasonCode::Success;
        match packet {
            Packet::ConnAck(answer) if answer.reason == SUCCESS => {
                self.on_accepted(now, answer.session_present)?
            }
            Packet::ConnAck(answer) => self.note(now, None, &format!("is refused ({:?})", answer.reason)),
            Packet::Disconnect(end) => self.note(now, None, &format!("gets DISCONNECT ({:?})", end.reason)),
            Packet::SubAck(_) => self.is_subscribed = true,
            Packet::PubAck(PubAck { packet_id: id, reason, .. })
            | Packet::PubComp(PubComp { packet_id: id, reason, .. }) => {
                if let Some(number) = self.note_answer(now, *id, &format!("is completed ({reason:?})")) {
                    self.pending.remove(&number);
                }
            }
            Packet::PubRec(answer) => {
                let text = format!("gets PUBREC ({:?})", answer.reason);
                if let Some(number) = self.note_answer(now, answer.packet_id, &text) {
                    self.pending.insert(number, true);
                }
                self.send(now, &Packet::PubRel(PubRel::new(answer.packet_id, SUCCESS)));
            }
            Packet::PubRel(release) => {
                if let Some(message) = self.unreleased.remove(&release.packet_id) {
                    self.note(now, Some(message), "is released");
                }
                self.send(now, &Packet::PubComp(PubComp::new(release.packet_id, SUCCESS)));
            }
            Packet::Publish(Publish { packet_id: Some(id), qos, topic, payload, dup, .. }) => {
                let (number, may_overtake) = read_payload(payload)?;
                let message = label(topic, number);
                let holder =
                    self.unreleased.get(id).map(|it| format!(", still in use for {it}")).unwrap_or_default();
                self.note(
                    now,
                    Some(message.clone()),
                    &format!("arrives (DUP {dup}, id {}{holder})", id.get()),
                );
                if *qos == Qos::AtLeastOnce {
                    self.send(now, &Packet::PubAck(PubAck::new(*id, SUCCESS)));
                } else {
                    self.send(now, &Packet::PubRec(PubRec::new(*id, SUCCESS)));
                }
                if *qos == Qos::AtLeastOnce || self.unreleased.insert(*id, message).is_none() {
                    self.on_message(now, topic, number, *qos, may_overtake)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn on_accepted(&mut self, now: Duration, has_session: bool) -> Result<(), String> {
        self.note(now, None, "is accepted");
        self.is_accepted = true;
        let connected_at = self.away_until;
        if let Some((node, silent_until)) = self.returned {
            // An idle stream that has lost a segment fails only when it is used, which delays the move.
            if connected_at + LATE_AFTER <= now {
                self.late_until =
                    self.late_until.max(connected_at + SILENCE + LATE_AFTER).max(now + LATE_AFTER);
            }
            if connected_at < silent_until && self.served_by == Some(node) {
                self.late_until = self.late_until.max(now.max(silent_until) + LATE_AFTER);
            }
        }
        if self.served_by.replace(self.node) != Some(self.node) && self.is_disturbed {
            let first = self.pending.keys().next().copied().unwrap_or(self.published);
            self.overtaking = first..self.published + 1;
        }
        if self.is_subscribed && !has_session && !self.is_clean() {
            return Err("has lost its session".to_owned());
        }
        if !self.is_subscribed {
            let filter = &self.filter();
            self.send(now, &subscribe_packet(self.packet_id(0), &[filter, ONCE_TOPIC], Qos::ExactlyOnce));
        }
        for (number, is_received) in self.pending.clone() {
            match is_received {
                true => {
                    self.send(now, &Packet::PubRel(PubRel::new(self.packet_id(number), ReasonCode::Success)))
                }
                false => self.publish(now, number, true),
            }
        }
        Ok(())
    }

    fn on_message(
        &mut self,
        now: Duration,
        topic: &str,
        number: usize,
        qos: Qos,
        may_overtake: bool,
    ) -> Result<(), String> {
        self.deliveries += 1;
        if topic == ONCE_TOPIC {
            self.visitors.push(number);
            return Ok(());
        }
        let arrived = self.arrived.entry(topic.to_owned()).or_default();
        if self.allows_merges {
            arrived.insert(number);
            return Ok(());
        }
        let is_resent = self.resent.as_mut().is_some_and(|resent| {
            resent.extend(may_overtake.then(|| (topic.to_owned(), number)));
            resent.contains(&(topic.to_owned(), number))
        });
        if !arrived.insert(number) && qos == Qos::ExactlyOnce && !is_resent {
            return Err(format!("got {} twice at QoS 2", label(topic, number)));
        }
        let is_ordered = self.role != Role::Member && !may_overtake && self.late_until <= now;
        if is_ordered && 0 < number && !arrived.contains(&(number - 1)) {
            return Err(format!("got {} before {}", label(topic, number), label(topic, number - 1)));
        }
        Ok(())
    }
}
