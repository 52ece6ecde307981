//! Devices: clients with Wills that publish their status and do not wait for answers. A device writes CONNECT, messages and
//! DISCONNECT in one go, or is back at once under the same name, at the same node or another one.
//!
//! The numbers of messages grow from one connection of a device to the next, and the Will of a connection has the number after its
//! messages. So a subscriber that follows the device sees growing numbers only.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Connect, ConnectProperties, Packet, Qos, Will, WillProperties};
use flockmq_mqtt::session::ClientId;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tracing::debug;

use crate::connection::{DeviceConnection, Next};
use crate::history::{Connection, History, Message, NodeAt};
use crate::host::{Running, Slot};
use crate::line::V5;

/// Publisher number of the first device. The others follow.
const FIRST: u32 = 2_000;
/// Topic Filter of the subscribers that follow all devices.
pub const FOLLOWED: &str = "status/#";
/// The topics, each with its Quality of Service and whether the newest message is retained.
const DEVICES: [(&str, Qos, bool); 3] = [
    ("status/0", Qos::AtLeastOnce, true),
    ("status/1", Qos::AtMostOnce, false),
    ("status/2", Qos::AtMostOnce, true),
];
const MESSAGES: RangeInclusive<usize> = 1..=3;
/// Longest time that a device waits for an answer before it goes elsewhere.
pub const PATIENCE: Duration = Duration::from_secs(4);
/// Longest time that a device is away when it does not come back at once.
const AWAY_MS_MAX: u64 = 300;
/// Keep Alive in seconds: longer than a run lasts after the last device has settled.
const KEEP_ALIVE_S: u16 = 40;

/// Whether the newest message of a device is retained.
pub fn is_retained(device: usize) -> bool {
    DEVICES[device].2
}

/// The Client Identifiers of all devices, by their numbers.
pub fn client_ids() -> impl Iterator<Item = ClientId> {
    (0..DEVICES.len()).filter_map(|number| ClientId::parse(&name(number), usize::MAX).ok())
}

fn name(device: usize) -> String {
    format!("device{device}")
}

/// All devices of a run.
pub struct Devices {
    rng: SmallRng,
    devices: Vec<Device>,
    /// Connections that the device has abandoned and the node has not closed yet.
    left: Vec<DeviceConnection>,
    mode: Mode,
}

/// The behaviour of all devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Each device connects, publishes and leaves, again and again.
    Busy,
    /// Each device connects once more, publishes one message, and stays.
    Settling,
}

struct Device {
    number: usize,
    /// Whether the device has a persistent session.
    is_lasting: bool,
    place: Place,
    /// Index of the device's newest connection in the history.
    record: Option<usize>,
}

enum Place {
    /// No connection until that time.
    Away(Duration),
    Connected(DeviceConnection),
}

impl Devices {
    /// Creates all devices, about to connect.
    pub fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0xDE71CE);
        let devices = (0..DEVICES.len()).map(|number| Device {
            number,
            is_lasting: rng.random_bool(0.3),
            place: Place::Away(Duration::ZERO),
            record: None,
        });
        let devices = devices.collect();
        Self { rng, devices, left: Vec::new(), mode: Mode::Busy }
    }

    /// Changes the behaviour from now on.
    pub fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
    }

    /// An error unless every device stays connected and no node has anything of theirs left to handle.
    pub fn have_settled(&self) -> Result<(), String> {
        for device in &self.devices {
            if !matches!(&device.place, Place::Connected(connection) if connection.has_settled()) {
                return Err(format!("device{} has not settled", device.number));
            }
        }
        match self.left.iter().find(|connection| !connection.is_handled()) {
            Some(connection) => {
                Err(format!("{:?} has not handled what came before", connection.running.life))
            }
            None => Ok(()),
        }
    }

    /// Lets every device go on as far as it can without waiting.
    pub fn step(
        &mut self,
        now: Duration,
        slots: &[Arc<Slot>],
        down: &BTreeSet<NodeAt>,
        history: &Mutex<History>,
    ) {
        for connection in &mut self.left {
            connection.read(now, down, history);
        }
        self.left.retain(|connection| !connection.is_over());
        for device in &mut self.devices {
            match &mut device.place {
                Place::Away(until) => {
                    if now < *until || device.awaits_answer(now, history) {
                        continue;
                    }
                    if let Some(connection) = device.connect(now, self.mode, slots, history, &mut self.rng) {
                        device.record = Some(connection.record);
                        device.place = Place::Connected(connection);
                    }
                }
                Place::Connected(connection) => {
                    connection.read(now, down, history);
                    let is_over = connection.is_over();
                    if is_over || connection.act(now, self.mode, history, &mut self.rng) == Next::Gone {
                        let is_back_at_once = !is_over && self.rng.random_bool(0.7);
                        let pause = if is_back_at_once { 0 } else { self.rng.random_range(1..=AWAY_MS_MAX) };
                        let away = Place::Away(now + Duration::from_millis(pause));
                        if let Place::Connected(connection) = std::mem::replace(&mut device.place, away) {
                            self.left.push(connection);
                        }
                    }
                }
            }
        }
    }
}

impl Device {
    /// Whether the device's last CONNECT is unanswered. Two concurrent CONNECTs have no defined order.
    fn awaits_answer(&self, now: Duration, history: &Mutex<History>) -> bool {
        self.record.is_some_and(|record| {
            let record = &history.lock().connections[record];
            record.accepted.is_none() && record.over.is_none() && now < record.began + PATIENCE
        })
    }

    /// Connects to a node that is up, if there is one.
    fn connect(
        &self,
        now: Duration,
        mode: Mode,
        slots: &[Arc<Slot>],
        history: &Mutex<History>,
        rng: &mut SmallRng,
    ) -> Option<DeviceConnection> {
        let up: Vec<(&Arc<Slot>, Running)> =
            slots.iter().filter_map(|slot| Some((slot, slot.running()?))).collect();
        let (slot, running) = up.choose(rng)?;
        let (topic, qos, retain) = DEVICES[self.number];
        let count = if mode == Mode::Settling { 1 } else { rng.random_range(MESSAGES) };
        let (record, messages, will) = {
            let mut history = history.lock();
            let (record, first) = (history.connections.len(), history.messages.len());
            // The last one is the Will.
            for _ in 0..=count {
                let message = Message::new(running, FIRST + self.number as u32, topic, qos, now);
                history.messages.push(Message { connection: Some(record), is_owed: false, ..message });
            }
            let will = first + count;
            history.connections.push(Connection::new(self.number, running.life, now, will));
            (record, first..will, will)
        };
        let connection =
            DeviceConnection::new(record, (slot, running), messages.collect(), now, (qos, mode), rng);
        debug!(connection = record, device = self.number, node = running.life.node, "CONNECT");
        let (name, payload) = (name(self.number), will.to_string());
        let will =
            Will { topic, payload: payload.as_bytes(), qos, retain, properties: WillProperties::default() };
        let session_expiry = self.is_lasting.then_some(u32::MAX);
        let properties = ConnectProperties { session_expiry, ..ConnectProperties::default() };
        let connect = Connect {
            clean_start: !self.is_lasting,
            keep_alive: KEEP_ALIVE_S,
            will: Some(will),
            properties,
            ..Connect::new(V5, &name)
        };
        connection.send(&Packet::Connect(connect), now, rng);
        Some(connection)
    }
}
