//! Roamers: clients that move their session from node to node, and the state that they keep between
//! connections.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Weak;
use std::time::Duration;

use flockmq_cluster::Sessions as _;
use flockmq_mqtt::codec::{Packet, PacketId, Publish, Qos, ReasonCode};
use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use parking_lot::Mutex;
use tracing::debug;

use crate::history::{Copy, History, Life, SessionStart};
use crate::host::Slot;
use crate::visit::session_of;

/// Publisher number of the first roamer.
pub const FIRST: u32 = 1_000;
/// The subscription of each roamer.
const FILTERS: [(&str, Qos); 3] =
    [("#", Qos::ExactlyOnce), ("a/#", Qos::AtLeastOnce), ("+/1", Qos::ExactlyOnce)];

/// All roamers, and the nodes that they connect to.
pub struct Roamers {
    roamers: Vec<Mutex<Roamer>>,
    slots: Mutex<Vec<Weak<Slot>>>,
}

/// The connection state of a roamer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Not connected.
    Away,
    /// Sent CONNECT to this node at this time.
    Coming(Life, Duration),
    /// Received CONNACK from this node.
    There(Life),
}

/// One client.
pub struct Roamer {
    /// Index of the roamer.
    pub number: usize,
    /// The Topic Filter of its subscription.
    pub filter: &'static str,
    /// The QoS of its subscription.
    pub qos: Qos,
    /// Identifies the current connection or attempt. All earlier connections are abandoned.
    pub attempt: u64,
    /// The connection state.
    pub place: Place,
    /// Index of the current session's start in the history.
    pub session: Option<usize>,
    /// Another node also had a session when the roamer connected. Both sessions receive messages, and neither
    /// knows what the other has delivered.
    pub is_doubled: bool,
    /// Whether the roamer's outgoing packets are dropped.
    pub is_deaf: bool,
    /// Messages to publish on the current connection.
    pub orders: VecDeque<(&'static str, Qos)>,
    /// Received QoS 2 messages that await PUBREL. A removal of a retained message has no number.
    received: BTreeMap<u16, Option<usize>>,
    outgoing: VecDeque<Outgoing>,
    last_id: u16,
}

/// An outgoing message in flight.
#[derive(Clone, Copy, Debug)]
struct Outgoing {
    id: u16,
    message: usize,
    topic: &'static str,
    qos: Qos,
    is_released: bool,
}

/// A packet that a roamer sends.
#[derive(Clone, Copy, Debug)]
pub enum Say {
    /// SUBSCRIBE to its filter.
    Subscribe(PacketId),
    /// PUBLISH of a message, for the first time or again.
    Publish { id: PacketId, message: usize, topic: &'static str, qos: Qos, dup: bool },
    /// PUBACK.
    Ack(PacketId),
    /// PUBREC.
    Rec(PacketId),
    /// PUBREL.
    Rel(PacketId),
    /// PUBCOMP.
    Comp(PacketId),
}

impl Roamers {
    /// Creates all roamers, disconnected.
    pub fn new() -> Self {
        let roamers = FILTERS.iter().enumerate().map(|(number, (filter, qos))| {
            Mutex::new(Roamer {
                number,
                filter,
                qos: *qos,
                attempt: 0,
                place: Place::Away,
                session: None,
                is_doubled: false,
                is_deaf: false,
                orders: VecDeque::new(),
                received: BTreeMap::new(),
                outgoing: VecDeque::new(),
                last_id: 0,
            })
        });
        Self { roamers: roamers.collect(), slots: Mutex::default() }
    }

    /// Sets the nodes of the run.
    pub fn set_slots(&self, slots: Vec<Weak<Slot>>) {
        *self.slots.lock() = slots;
    }

    /// Number of roamers.
    pub fn len(&self) -> usize {
        self.roamers.len()
    }

    /// Runs `act` on one roamer.
    pub fn with<T>(&self, number: usize, act: impl FnOnce(&mut Roamer) -> T) -> T {
        act(&mut self.roamers[number].lock())
    }

    /// The incarnations that currently hold a session of the roamer, each with whether the session is
    /// connected. Independent of the roamer's own state.
    pub fn holders(&self, number: usize) -> Vec<(Life, bool)> {
        let slots: Vec<_> = self.slots.lock().iter().filter_map(Weak::upgrade).collect();
        let found = slots.iter().filter_map(|slot| {
            let running = slot.running()?;
            let session = session_of(&running, number)?;
            Some((running.life, session.connected))
        });
        found.collect()
    }

    /// Records roamers that have a session at two nodes, even unknown to the roamer, and returns one of them. A
    /// session in transfer counts once.
    pub fn look_for_doubled(&self, history: &Mutex<History>) -> Option<usize> {
        let mut found = None;
        let nodes: Vec<_> = self.slots.lock().iter().filter_map(|slot| slot.upgrade()?.running()).collect();
        for number in 0..self.len() {
            let Ok(client) = ClientId::parse(&name(number), usize::MAX) else { continue };
            let holders = || nodes.iter().filter(|node| node.broker.takeover().epoch_of(&client).is_some());
            // This runs at every tick, so the costly listing is made only when two nodes know the client.
            if 1 < holders().count() && 1 < holders().filter_map(|node| session_of(node, number)).count() {
                self.with(number, |roamer| roamer.is_doubled = true);
                history.lock().doubled.insert(number);
                found = Some(number);
            }
        }
        found
    }

    /// Messages that wait for the client, or for its acknowledgements, wherever its session is.
    pub fn waiting(&self, number: usize) -> usize {
        let slots: Vec<_> = self.slots.lock().iter().filter_map(Weak::upgrade).collect();
        let waiting = slots.iter().filter_map(|slot| {
            let session = session_of(&slot.running()?, number)?;
            Some(session.queued + session.in_flight)
        });
        waiting.sum()
    }
}

/// The Client Identifier.
pub fn name(number: usize) -> String {
    format!("roamer{number}")
}

impl Roamer {
    /// Whether the topic matches the roamer's filter.
    pub fn wants(&self, topic: &str) -> bool {
        let (filter, topic) = (TopicFilter::parse(self.filter), TopicRef::parse(topic));
        matches!((filter, topic), (Ok(filter), Ok(topic)) if filter.matches(topic))
    }

    /// Abandons any current connection and starts connecting to `life`. Returns the attempt number.
    pub fn go(&mut self, life: Life, at: Duration) -> u64 {
        self.let_go();
        self.place = Place::Coming(life, at);
        self.attempt
    }

    /// Abandons the connection, as after a network failure.
    pub fn let_go(&mut self) {
        self.attempt += 1;
        self.place = Place::Away;
        self.is_deaf = false;
        self.orders.clear();
    }

    /// The node has closed this connection.
    pub fn let_go_of(&mut self, attempt: u64) {
        if self.attempt == attempt {
            self.let_go();
        }
    }

    /// Handles the CONNACK. Returns the packets to send.
    pub fn on_connected(
        &mut self,
        life: Life,
        at: Duration,
        is_present: bool,
        others: &[Life],
        history: &mut History,
    ) -> Vec<Say> {
        self.place = Place::There(life);
        history.mark(at, &[5, self.number as u64, life.node as u64, u64::from(is_present)]);
        if !others.is_empty() {
            self.is_doubled = true;
            history.doubled.insert(self.number);
        }
        if is_present && self.session.is_some() {
            return self.say_again(history);
        }
        if is_present {
            history.impossible.push(format!("roamer{} is said to have a session", self.number));
        }
        let start = SessionStart {
            roamer: self.number,
            life,
            at,
            subscribed: None,
            others: others.to_vec(),
            before: self.session,
        };
        self.session = Some(history.sessions.len());
        history.sessions.push(start);
        self.received.clear();
        self.outgoing.clear();
        vec![Say::Subscribe(self.next_id())]
    }

    /// The unacknowledged packets to retransmit.
    fn say_again(&mut self, history: &mut History) -> Vec<Say> {
        let mut say = Vec::new();
        for it in &self.outgoing {
            let Some(id) = PacketId::new(it.id) else { continue };
            if it.is_released {
                say.push(Say::Rel(id));
            } else {
                history.messages[it.message].is_repeated = true;
                say.push(Say::Publish { id, message: it.message, topic: it.topic, qos: it.qos, dup: true });
            }
        }
        let is_subscribed = self.session.is_some_and(|place| history.sessions[place].subscribed.is_some());
        if !is_subscribed {
            say.push(Say::Subscribe(self.next_id()));
        }
        say
    }

    /// Handles any packet other than CONNACK. Returns the response, if any.
    pub fn on_packet(&mut self, at: Duration, packet: &Packet<'_>, history: &mut History) -> Option<Say> {
        let number = self.number;
        match packet {
            Packet::Publish(publish) => return self.on_publish(at, publish, history),
            Packet::PubRel(release) => {
                self.received.remove(&release.packet_id.get());
                return Some(Say::Comp(release.packet_id));
            }
            Packet::PubRec(received) => {
                let known = self.outgoing.iter_mut().find(|it| it.id == received.packet_id.get());
                if let Some(known) = known {
                    known.is_released = true;
                }
                return Some(Say::Rel(received.packet_id));
            }
            Packet::PubAck(answer) => self.on_message_acknowledged(answer.packet_id, history),
            Packet::PubComp(answer) => self.on_message_acknowledged(answer.packet_id, history),
            Packet::SubAck(_) => {
                if let Some(session) = self.session {
                    history.sessions[session].subscribed.get_or_insert(at);
                }
            }
            Packet::Disconnect(goodbye) if goodbye.reason == ReasonCode::SessionTakenOver => {
                history.mark(at, &[6, number as u64]);
                history.evicted.push((number, self.place, at));
            }
            Packet::Disconnect(goodbye) if goodbye.reason == ReasonCode::ServerShuttingDown => {}
            // Its node was out of reach, and closes it for a gap.
            Packet::Disconnect(goodbye) if goodbye.reason == ReasonCode::ImplementationSpecificError => {}
            other => history.impossible.push(format!("roamer{number} was sent {other:?}")),
        }
        None
    }

    fn on_publish(&mut self, at: Duration, publish: &Publish<'_>, history: &mut History) -> Option<Say> {
        let number = std::str::from_utf8(publish.payload).ok().and_then(|text| text.parse::<usize>().ok());
        let message = number.filter(|number| *number < history.messages.len());
        if message.is_none() && !publish.payload.is_empty() {
            history.impossible.push(format!("nobody ever published {:?}", publish.payload));
        }
        let (roamer, qos, session) = (self.number, publish.qos, self.session?);
        let is_new = match (qos, publish.packet_id) {
            (Qos::ExactlyOnce, Some(id)) => {
                let known = self.received.insert(id.get(), message);
                // Two merged sessions may have used the same Packet Identifiers.
                if known.is_some_and(|known| known != message) && !self.is_doubled {
                    let text = format!("roamer{roamer}: {id:?} is {known:?}, and is used for {message:?}");
                    history.reused.push(text);
                }
                known.is_none()
            }
            _ => true,
        };
        if let Some(message) = message.filter(|_| is_new && !publish.retain) {
            history.mark(at, &[7, roamer as u64, message as u64]);
            let (is_again, is_doubled) = (publish.dup, self.is_doubled);
            debug!(roamer, session, message, ?qos, ?at, is_again, is_doubled, "copy");
            history.copies.push(Copy { roamer, session, message, qos, at, is_again, is_doubled });
        }
        match qos {
            Qos::AtMostOnce => None,
            Qos::AtLeastOnce => publish.packet_id.map(Say::Ack),
            Qos::ExactlyOnce => publish.packet_id.map(Say::Rec),
        }
    }

    fn on_message_acknowledged(&mut self, id: PacketId, history: &mut History) {
        let place = self.outgoing.iter().position(|it| it.id == id.get());
        if let Some(it) = place.and_then(|place| self.outgoing.remove(place)) {
            history.messages[it.message].acknowledged = true;
        }
    }

    /// Sends a new message.
    pub fn publish(&mut self, message: usize, topic: &'static str, qos: Qos) -> Say {
        let id = self.next_id();
        self.outgoing.push_back(Outgoing { id: id.get(), message, topic, qos, is_released: false });
        Say::Publish { id, message, topic, qos, dup: false }
    }

    /// The message did not get to the node, which had closed the connection.
    pub fn on_unsent(&mut self) {
        self.outgoing.pop_back();
    }

    fn next_id(&mut self) -> PacketId {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            let is_free = self.outgoing.iter().all(|it| it.id != self.last_id);
            if let Some(id) = PacketId::new(self.last_id).filter(|_| is_free) {
                return id;
            }
        }
    }
}
