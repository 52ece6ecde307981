//! One connection of a device: the bytes that it sends to a node's server, and the answers.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Disconnect, Packet, PacketId, Publish, Qos, ReasonCode};
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use tracing::debug;

use crate::device::{Mode, PATIENCE, is_retained};
use crate::history::{Close, History, NodeAt};
use crate::host::{Command, Running, Slot};
use crate::line::{V5, each_packet};
use crate::stream::Stream;

/// Longest time for which a device stays after its last message.
const STAY_MS_MAX: u64 = 100;
/// Maximum delay before a busy node notices received bytes.
const UNNOTICED_MS_MAX: u64 = 12;

/// A connection of a device.
pub struct DeviceConnection {
    /// Index of this connection in the history.
    pub record: usize,
    slot: Arc<Slot>,
    /// The incarnation of the node that the device connected to.
    pub running: Running,
    stream: Arc<Stream>,
    /// Steps that the device has not done yet.
    steps: VecDeque<Step>,
    /// Start time of the current step.
    since: Duration,
    /// Number of messages sent so far.
    said: u16,
    /// Messages whose PUBACK has not come.
    unacknowledged: Vec<(PacketId, usize)>,
    /// Messages that were sent and that the node may not have handled.
    unhandled: Vec<usize>,
    /// The node has sent DISCONNECT, so the device sends nothing more.
    is_sent_away: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    AwaitConnAck,
    Publish(usize),
    AwaitPubAcks,
    Stay(Duration),
    /// Sends DISCONNECT and closes.
    Leave,
    /// Closes without DISCONNECT.
    Break,
    /// Leaves the connection open and uses it no more.
    Vanish,
    /// Stays silent until all devices are busy again.
    Settle,
}

/// Whether a device goes on with a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The client has more to do, or waits.
    Stays,
    /// The client has left.
    Gone,
}

/// Chooses the steps of a device on one connection.
fn script(messages: Vec<usize>, qos: Qos, mode: Mode, rng: &mut SmallRng) -> VecDeque<Step> {
    let mut steps = VecDeque::new();
    let waits = mode == Mode::Settling || rng.random_bool(0.6);
    if waits {
        steps.push_back(Step::AwaitConnAck);
    }
    steps.extend(messages.into_iter().map(Step::Publish));
    if mode == Mode::Settling {
        steps.extend([Step::AwaitPubAcks, Step::Settle, Step::Leave]);
        return steps;
    }
    if waits && qos != Qos::AtMostOnce && rng.random_bool(0.5) {
        steps.push_back(Step::AwaitPubAcks);
    }
    if waits && rng.random_bool(0.3) {
        steps.push_back(Step::Stay(Duration::from_millis(rng.random_range(1..=STAY_MS_MAX))));
    }
    let ends = [Step::Leave, Step::Leave, Step::Break, Step::Vanish];
    steps.extend(ends.choose(rng).copied());
    steps
}

impl DeviceConnection {
    /// Opens a connection to a node, on which these messages are to be sent. The caller sends the CONNECT.
    pub fn new(
        record: usize,
        (slot, running): (&Arc<Slot>, &Running),
        messages: Vec<usize>,
        now: Duration,
        (qos, mode): (Qos, Mode),
        rng: &mut SmallRng,
    ) -> Self {
        let stream = Arc::new(Stream::default());
        slot.command(Command::Accept(stream.server_end()));
        Self {
            record,
            slot: Arc::clone(slot),
            running: running.clone(),
            stream,
            steps: script(messages, qos, mode, rng),
            since: now,
            said: 0,
            unacknowledged: Vec::new(),
            unhandled: Vec::new(),
            is_sent_away: false,
        }
    }

    /// Does all steps that need no waiting.
    pub fn act(&mut self, now: Duration, mode: Mode, history: &Mutex<History>, rng: &mut SmallRng) -> Next {
        if std::mem::take(&mut self.is_sent_away) {
            self.steps = VecDeque::from([Step::Break]);
        }
        while let Some(step) = self.steps.front().copied() {
            debug!(connection = self.record, ?step);
            let is_done = match step {
                Step::AwaitConnAck => history.lock().connections[self.record].accepted.is_some(),
                Step::AwaitPubAcks => self.unacknowledged.is_empty(),
                Step::Stay(time) => self.since + time <= now,
                Step::Settle => mode == Mode::Busy,
                Step::Publish(message) => {
                    self.publish(message, now, history, rng);
                    true
                }
                Step::Leave => {
                    history.lock().connections[self.record].close = Some(Close::Disconnect);
                    let goodbye = Disconnect::new(ReasonCode::NormalDisconnection);
                    self.send(&Packet::Disconnect(goodbye), now, rng);
                    self.stream.close(unnoticed(now, rng));
                    return Next::Gone;
                }
                Step::Break => {
                    history.lock().connections[self.record].close = Some(Close::Broken);
                    self.stream.close(unnoticed(now, rng));
                    return Next::Gone;
                }
                Step::Vanish => {
                    history.lock().connections[self.record].close = Some(Close::Broken);
                    return Next::Gone;
                }
            };
            if !is_done {
                let is_patient = matches!(step, Step::Stay(_) | Step::Settle) || now < self.since + PATIENCE;
                if is_patient {
                    return Next::Stays;
                }
                self.steps = VecDeque::from([Step::Break]);
                continue;
            }
            self.steps.pop_front();
            self.since = now;
        }
        Next::Stays
    }

    fn publish(&mut self, message: usize, now: Duration, history: &Mutex<History>, rng: &mut SmallRng) {
        let (topic, qos, retain) = {
            let mut history = history.lock();
            let device = history.connections[self.record].device;
            let known = &mut history.messages[message];
            known.sent = now;
            known.view = self.running.view();
            (known.topic.clone(), known.qos, is_retained(device))
        };
        self.said += 1;
        let packet_id = PacketId::new(self.said).filter(|_| qos != Qos::AtMostOnce);
        self.unacknowledged.extend(packet_id.map(|id| (id, message)));
        self.unhandled.push(message);
        let payload = message.to_string();
        let publish = Publish { packet_id, qos, retain, ..Publish::new(&topic, payload.as_bytes()) };
        self.send(&Packet::Publish(publish), now, rng);
    }

    /// Sends a packet, which the node notices a little later.
    pub fn send(&self, packet: &Packet<'_>, now: Duration, rng: &mut SmallRng) {
        let mut bytes = Vec::new();
        if packet.encode(V5, &mut bytes).is_ok() {
            self.stream.send(&bytes, unnoticed(now, rng));
        }
    }

    /// Reads the node's packets, and notes which messages it has handled.
    pub fn read(&mut self, now: Duration, down: &BTreeSet<NodeAt>, history: &Mutex<History>) {
        self.stream.advance(now);
        let mut history = history.lock();
        let (mut is_turned_away, mut is_sent_away) = (false, false);
        let read = each_packet(&self.stream.take(), |packet| match packet {
            Packet::ConnAck(answer) if answer.reason == ReasonCode::Success => {
                history.mark(now, &[8, self.record as u64]);
                history.connections[self.record].accepted = Some(now);
                debug!(connection = self.record, "CONNACK");
            }
            Packet::Disconnect(end) => {
                is_sent_away = true;
                is_turned_away = end.reason == ReasonCode::SessionTakenOver;
            }
            Packet::PubAck(answer) => {
                if let Some(at) = self.unacknowledged.iter().position(|(id, _)| *id == answer.packet_id) {
                    let (_, message) = self.unacknowledged.swap_remove(at);
                    history.messages[message].acknowledged = true;
                }
            }
            _ => {}
        });
        self.is_sent_away |= is_sent_away;
        if let Err(nonsense) = read {
            history.impossible.push(nonsense);
        }
        let life = self.running.life;
        let connection = &history.connections[self.record];
        let is_accepted = connection.accepted.is_some();
        // A takeover DISCONNECT for a client that had already closed means that the node considered the
        // CONNECT stale.
        let is_turned_away = is_turned_away && connection.accepted == Some(now) && connection.close.is_some();
        if is_turned_away && history.may_seem_old(life, connection.began) {
            self.unhandled.clear();
        }
        let is_running =
            !down.contains(&life.node) && self.slot.running().is_some_and(|running| running.life == life);
        // The messages are owed even if the node closed the connection without reading them, as long as the
        // node is running.
        if is_accepted && is_running && (self.stream.is_read() || self.stream.is_over()) {
            let view = if self.unhandled.is_empty() { None } else { Some(self.running.view()) };
            for message in self.unhandled.drain(..) {
                let message = &mut history.messages[message];
                message.is_owed = true;
                message
                    .view
                    .retain(|node, state| view.as_ref().and_then(|view| view.get(node)) == Some(state));
            }
        }
        let over = &mut history.connections[self.record].over;
        if self.stream.is_over() && over.is_none() {
            *over = Some(now);
            debug!(connection = self.record, "connection over");
        }
    }

    /// Whether the node has handled everything that was sent, or has closed the connection.
    pub fn is_handled(&self) -> bool {
        self.unhandled.is_empty() && self.stream.is_read() || self.is_over()
    }

    /// Whether the node has closed the connection.
    pub fn is_over(&self) -> bool {
        self.stream.is_over()
    }

    /// Whether the device has sent everything and stays connected, with nothing left for the node to handle.
    pub fn has_settled(&self) -> bool {
        matches!(self.steps.front(), Some(Step::Settle)) && self.is_handled()
    }
}

/// Time at which a node notices bytes that arrive now.
fn unnoticed(now: Duration, rng: &mut SmallRng) -> Duration {
    now + Duration::from_millis(rng.random_range(0..=UNNOTICED_MS_MAX))
}
