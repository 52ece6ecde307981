//! A client that comes just before a fault and leaves something behind: a Will, a delayed message or an ended session.

use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{
    Connect, ConnectProperties, Disconnect, Packet, PacketId, PubRel, Publish, Qos, ReasonCode, Will,
    WillProperties,
};
use tracing::debug;

use super::machine::Machine;
use crate::history::NodeAt;
use crate::line::{V5, each_packet};
use crate::stream::Stream;

/// The topic of all Wills and delayed messages. The payload is the visitor's number.
pub const ONCE_TOPIC: &str = "once";

/// The purpose of a visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Errand {
    /// Stays connected, with a Will, until its node or its own connection ends.
    Will { is_persistent: bool },
    /// Publishes a message with this delay.
    Delay { seconds: u64 },
    /// Begins a persistent session, and ends it with a Clean Start at this node.
    End { at: NodeAt },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Connecting,
    /// Waits for the last acknowledgement of its errand.
    Finishing,
    Done {
        at: Duration,
    },
}

/// One client.
#[derive(Debug)]
pub struct Visitor {
    /// The position among all visitors of the run.
    pub number: usize,
    /// The purpose of its visit.
    pub errand: Errand,
    stage: Stage,
    stream: Arc<Stream>,
}

impl Visitor {
    /// Connects to the machine.
    pub fn new(number: usize, errand: Errand, now: Duration, machine: &Machine) -> Self {
        let mut visitor = Self { number, errand, stage: Stage::Connecting, stream: Arc::default() };
        let is_persistent = matches!(errand, Errand::Will { is_persistent: true } | Errand::End { .. });
        visitor.connect(now, machine, is_persistent);
        visitor
    }

    /// The time at which its errand was acknowledged.
    pub fn done_at(&self) -> Option<Duration> {
        if let Stage::Done { at } = self.stage { Some(at) } else { None }
    }

    /// Closes its connection without a DISCONNECT.
    pub fn vanish(&self, now: Duration) {
        self.stream.close(now);
        self.stream.advance(now);
    }

    /// Goes on as far as it can without waiting.
    pub fn step(&mut self, now: Duration, machines: &[Arc<Machine>]) -> Result<(), String> {
        if self.done_at().is_none() {
            each_packet(&self.stream.take(), |packet| self.on_packet(now, packet, machines))?;
        }
        self.stream.advance(now);
        Ok(())
    }

    fn on_packet(&mut self, now: Duration, packet: &Packet<'_>, machines: &[Arc<Machine>]) {
        match (packet, self.errand, self.stage) {
            (Packet::ConnAck(_), Errand::Delay { seconds }, _) => {
                let (topic, payload) = (format!("$delayed/{seconds}/{ONCE_TOPIC}"), self.number.to_string());
                let (qos, packet_id) = (Qos::ExactlyOnce, PacketId::new(1));
                let publish = Publish { qos, packet_id, ..Publish::new(&topic, payload.as_bytes()) };
                self.stream.send_packet(&Packet::Publish(publish), now);
                self.stage = Stage::Finishing;
            }
            (Packet::ConnAck(_), Errand::End { at }, Stage::Connecting) => {
                self.disconnect(now);
                self.connect(now, &machines[at], false);
                self.stage = Stage::Finishing;
            }
            (Packet::ConnAck(_), Errand::Will { .. }, _) => self.finish(now),
            (Packet::ConnAck(_), Errand::End { .. }, _) => {
                self.disconnect(now);
                self.finish(now);
            }
            (Packet::PubRec(answer), ..) => {
                self.stream
                    .send_packet(&Packet::PubRel(PubRel::new(answer.packet_id, ReasonCode::Success)), now);
                self.disconnect(now);
                self.finish(now);
            }
            _ => {}
        }
    }

    fn finish(&mut self, now: Duration) {
        debug!(at = ?now, visitor = self.number, errand = ?self.errand, "done");
        self.stage = Stage::Done { at: now };
    }

    fn connect(&mut self, now: Duration, machine: &Machine, is_persistent: bool) {
        self.stream = Arc::default();
        machine.connect(&self.stream);
        let (name, payload) = (format!("visitor{}", self.number), self.number.to_string());
        let will = matches!(self.errand, Errand::Will { .. }).then(|| Will {
            topic: ONCE_TOPIC,
            payload: payload.as_bytes(),
            qos: Qos::ExactlyOnce,
            retain: false,
            properties: WillProperties::default(),
        });
        let session_expiry = is_persistent.then_some(u32::MAX);
        let properties = ConnectProperties { session_expiry, ..ConnectProperties::default() };
        let connect =
            Connect { clean_start: true, keep_alive: 0, will, properties, ..Connect::new(V5, &name) };
        self.stream.send_packet(&Packet::Connect(connect), now);
    }

    fn disconnect(&self, now: Duration) {
        self.stream.send_packet(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)), now);
        self.vanish(now);
    }
}
