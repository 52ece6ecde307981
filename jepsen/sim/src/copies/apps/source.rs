//! A publisher that never waits for an acknowledgement, and gives up on a node that does not respond to its pings.

use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Packet, PacketId, Publish, Qos, Will, WillProperties};
use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::copies::WILL_SPREADS_WITHIN;
use crate::copies::dialer::Dialer;
use crate::copies::journal::label;
use crate::copies::machine::Machine;
use crate::copies::messenger::{Manner, Step};
use crate::history::NodeAt;

/// The longest pause between two messages.
const PAUSE_MS_MAX: u64 = 400;
/// The share of messages after which it also switches a lamp.
const WITH_LAMP: f64 = 0.4;
/// Each lamp is switched only a few times, because a later value hides the loss of an earlier one.
const LAMPS: usize = 24;
/// The share of switches that delete the lamp's retained message.
const DELETIONS: f64 = 0.15;
/// The share of messages after which it moves to another node without a reason.
const MOVES: f64 = 0.03;
/// The most unacknowledged messages of a source, which is less than the node's Receive Maximum.
const UNACKNOWLEDGED_MAX: usize = 200;

pub struct Source {
    pub dialer: Dialer,
    pub number: usize,
    /// All of its accepted connections.
    pub connections: Vec<Connection>,
    switches: usize,
    unacknowledged: usize,
    last_id: u16,
    sends_at: Duration,
    /// The time at which it gives up unless a PINGRESP comes.
    gives_up_at: Option<Duration>,
    /// The last CONNECT whose node has died. Its CONNACK may still be read after that.
    attempt_at_dead_node: Option<usize>,
}

/// The record of one connection.
pub struct Connection {
    pub node: NodeAt,
    /// The number of its CONNECT among all that the source has sent.
    pub attempt: usize,
    pub accepted_at: Duration,
    pub ended_at: Option<Duration>,
    /// The time at which each message was sent.
    pub sent_at: Vec<Duration>,
    /// Whether its node has failed before it could replicate the Will, or forward it. This loss is documented.
    pub may_lose_will: bool,
    /// Whether its node has restarted with the Will on its disk.
    pub is_stored: bool,
}

impl Source {
    /// The last source has a persistent session.
    pub fn new(number: usize, node: NodeAt) -> Self {
        Self {
            dialer: Dialer::new(format!("source{number}"), node, number + 1 == super::SOURCES),
            number,
            connections: Vec::new(),
            switches: 0,
            unacknowledged: 0,
            last_id: 0,
            sends_at: Duration::ZERO,
            gives_up_at: None,
            attempt_at_dead_node: None,
        }
    }

    pub fn qos(&self) -> Qos {
        if self.number.is_multiple_of(2) { Qos::AtMostOnce } else { Qos::AtLeastOnce }
    }

    pub fn has_will(&self) -> bool {
        2 <= self.number
    }

    /// The name of a message in problems and journals.
    pub fn label(&self, connection: usize, number: usize) -> String {
        label(&format!("flow/{}/{connection}", self.number), number)
    }

    pub fn on_died(&mut self, node: NodeAt, silent_since: Duration) {
        if self.dialer.node == node {
            self.attempt_at_dead_node = Some(self.dialer.attempts);
        }
        let is_recent = |time: Duration| silent_since <= time + WILL_SPREADS_WITHIN;
        for connection in self.connections.iter_mut().filter(|connection| connection.node == node) {
            connection.may_lose_will |=
                is_recent(connection.accepted_at) || connection.ended_at.is_some_and(is_recent);
        }
    }

    /// The peers have no replica of the Will of a connection that began and ended during the cut.
    pub fn on_cut_healed(&mut self, node: NodeAt, began: Duration) {
        for connection in self.connections.iter_mut().filter(|connection| connection.node == node) {
            let is_unknown = began <= connection.accepted_at + WILL_SPREADS_WITHIN;
            connection.may_lose_will |= is_unknown && connection.ended_at.is_some();
        }
    }

    pub fn on_stored(&mut self, node: NodeAt) {
        if let Some(connection) = self.connections.last_mut().filter(|connection| connection.node == node) {
            connection.is_stored = true;
        }
    }

    pub fn step(
        &mut self,
        step: Step,
        reconnects_in_place: bool,
        machines: &[Arc<Machine>],
        rng: &mut SmallRng,
    ) -> Result<(), String> {
        let Step { now, manner, .. } = step;
        let is_over = self.dialer.receive(now, |dialer, packet| match packet {
            Packet::ConnAck(_) => self.connections.push(Connection {
                node: dialer.node,
                attempt: dialer.attempts,
                accepted_at: now,
                ended_at: None,
                sent_at: Vec::new(),
                may_lose_will: self.attempt_at_dead_node == Some(dialer.attempts),
                is_stored: false,
            }),
            Packet::PubAck(_) => self.unacknowledged = self.unacknowledged.saturating_sub(1),
            Packet::PingResp => self.gives_up_at = None,
            _ => {}
        })?;
        let is_connected = self.dialer.accepted_at.is_some();
        let may_send = is_connected && manner != Manner::Settling && self.unacknowledged < UNACKNOWLEDGED_MAX;
        let mut leaves = self.gives_up_at.is_some_and(|at| at <= now);
        if may_send && !is_over && self.sends_at <= now {
            self.sends_at = now + Duration::from_millis(rng.random_range(1..=PAUSE_MS_MAX));
            self.publish(now, rng);
            leaves |= rng.random_bool(MOVES);
        }
        let may_leave = manner == Manner::Roaming || manner == Manner::Staying && reconnects_in_place;
        if is_over || leaves && may_leave {
            if is_connected && let Some(connection) = self.connections.last_mut() {
                connection.ended_at = Some(now);
            }
            (self.unacknowledged, self.gives_up_at) = (0, None);
            self.dialer.hang_up(now, (manner != Manner::Staying).then_some(machines.len()), rng);
        }
        // A node may accept a connection whose CONNACK never arrives. That one has a Will of its own.
        let topic = format!("will/{}", self.number);
        let payload = format!("{} {}", self.connections.len(), self.dialer.attempts + 1);
        let will = self.has_will().then(|| Will {
            topic: &topic,
            payload: payload.as_bytes(),
            qos: self.qos(),
            retain: false,
            properties: WillProperties::default(),
        });
        self.dialer.dial(now, machines, will);
        Ok(())
    }

    fn publish(&mut self, now: Duration, rng: &mut SmallRng) {
        let current = self.connections.len() - 1;
        let number = self.connections[current].sent_at.len();
        self.connections[current].sent_at.push(now);
        let name = self.label(current, number);
        self.dialer.journal.note(now, Some(name), "is sent".to_owned());
        self.send(now, &format!("flow/{}", self.number), &format!("{current} {number}"), false);
        if rng.random_bool(WITH_LAMP) {
            self.switches += 1;
            // Half of the switches go to the lamp of the one before, which an earlier connection may have written.
            let topic = format!("lamp/{}/{}", self.number, self.switches / 2 % LAMPS);
            let payload = if rng.random_bool(DELETIONS) { String::new() } else { self.switches.to_string() };
            self.dialer.journal.note(now, Some(topic.clone()), format!("is set to {payload:?}"));
            self.send(now, &topic, &payload, true);
        }
        if self.gives_up_at.is_none() {
            // Half of the sources would outwait most faults.
            self.gives_up_at = Some(now + Duration::from_millis(rng.random_range(300..=8_000)));
            self.dialer.send(now, &Packet::PingReq);
        }
    }

    fn send(&mut self, now: Duration, topic: &str, payload: &str, retain: bool) {
        let qos = self.qos();
        let packet_id = (qos != Qos::AtMostOnce).then(|| {
            self.unacknowledged += 1;
            self.last_id = self.last_id % u16::MAX + 1;
            PacketId::new(self.last_id).expect("above 0")
        });
        let publish = Publish { qos, packet_id, retain, ..Publish::new(topic, payload.as_bytes()) };
        self.dialer.send(now, &Packet::Publish(publish));
    }
}
