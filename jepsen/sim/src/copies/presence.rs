//! Devices that show their presence by a retained Will, and by a retained message after each CONNACK. Once a fault is
//! over, the status that each node retains must be true.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Packet, PacketId, Publish, Qos, ReasonCode, Will, WillProperties};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::dialer::Dialer;
use super::journal::Journal;
use super::machine::Machine;
use super::messenger::{Manner, Step};
use super::{WILL_SPREADS_WITHIN, World};
use crate::history::NodeAt;

const DEVICES: usize = 6;
/// The chance, in each millisecond, that a device is switched off or on.
const SWITCHES: f64 = 0.000_15;
/// The share of the connections that a node closes after which the device stays off.
const STAYS_OFF: f64 = 0.25;

/// All devices of a run.
pub struct Devices {
    all: Vec<Device>,
    rng: SmallRng,
    /// A node that is cut off alone. No device of another node may be closed for its Will.
    pub cut_off: Option<NodeAt>,
}

struct Device {
    dialer: Dialer,
    topic: String,
    is_on: bool,
    /// A device without power stays off for the rest of the run.
    has_power: bool,
    /// The node and the time of its latest CONNACK.
    last_accepted: Option<(NodeAt, Duration)>,
    /// Whether that node has died before it could replicate the Will. This loss is documented.
    has_lost_will: bool,
}

impl Devices {
    pub fn new(seed: u64) -> Self {
        Self { all: Vec::new(), rng: SmallRng::seed_from_u64(seed ^ 0xDE71CE), cut_off: None }
    }

    pub fn sessions(&self) -> usize {
        self.all.iter().filter(|it| it.dialer.has_session()).count()
    }

    pub fn journals(&self) -> impl Iterator<Item = &Journal> {
        self.all.iter().map(|it| &it.dialer.journal)
    }

    /// Notes that a node has died, and has reached no peer since this time.
    pub fn on_died(&mut self, node: NodeAt, silent_since: Duration) {
        let is_recent = |(at, time)| at == node && silent_since <= time + WILL_SPREADS_WITHIN;
        self.all.iter_mut().for_each(|it| it.has_lost_will |= it.last_accepted.is_some_and(is_recent));
    }

    /// Switches this share of the devices off for good.
    pub fn lose_power(&mut self, now: Duration, share: f64) {
        for device in self.all.iter_mut().filter(|device| device.is_on) {
            if self.rng.random_bool(share) {
                device.dialer.hang_up(now, None, &mut self.rng);
                (device.is_on, device.has_power) = (false, false);
            }
        }
    }

    /// Goes on as far as it can without waiting.
    pub fn step(&mut self, step: Step, machines: &[Arc<Machine>]) -> Result<(), String> {
        let Step { now, length, manner, .. } = step;
        let choices = (manner != Manner::Staying).then_some(machines.len());
        for Device { dialer, topic, is_on, has_power, last_accepted, has_lost_will } in &mut self.all {
            let mut is_closed_for_will = false;
            let is_over = dialer.receive(now, |dialer, packet| match packet {
                Packet::ConnAck(_) => {
                    (*last_accepted, *has_lost_will) = (Some((dialer.node, now)), false);
                    let (qos, packet_id) = (Qos::AtLeastOnce, PacketId::new(1));
                    let online = Publish { qos, packet_id, retain: true, ..Publish::new(topic, b"1") };
                    dialer.send(now, &Packet::Publish(online));
                }
                Packet::Disconnect(end) => {
                    is_closed_for_will = end.reason == ReasonCode::ImplementationSpecificError;
                }
                _ => {}
            })?;
            if is_closed_for_will && self.cut_off.is_some_and(|node| node != dialer.node) {
                return Err(format!("at {now:?}: the cut of another node has closed {}", dialer.name));
            }
            // One that is still connecting could not know whether it has a Will.
            let may_switch =
                *has_power && manner == Manner::Roaming && (dialer.accepted_at.is_some() || !*is_on);
            let chance = if is_over { STAYS_OFF } else { SWITCHES * length.as_millis() as f64 };
            let switches = may_switch && self.rng.random_bool(chance);
            if is_over || switches && *is_on {
                dialer.hang_up(now, choices, &mut self.rng);
            }
            *is_on ^= switches;
            if *is_on {
                let (qos, properties) = (Qos::AtLeastOnce, WillProperties::default());
                dialer.dial(
                    now,
                    machines,
                    Some(Will { topic, payload: b"0", qos, retain: true, properties }),
                );
            }
        }
        Ok(())
    }

    fn are_served(&self) -> Result<(), String> {
        self.all.iter().filter(|it| it.is_on).try_for_each(|it| it.dialer.is_served())
    }

    fn compare(&self, node: NodeAt, retained: &BTreeMap<String, usize>) -> Result<(), String> {
        self.are_served()?;
        let is_wrong = |it: &&Device| {
            (retained.get(&it.topic) == Some(&1)) != it.is_on && (it.is_on || !it.has_lost_will)
        };
        self.all.iter().find(is_wrong).map_or(Ok(()), |it| {
            let shown = if it.is_on { "offline" } else { "online" };
            Err(format!("node{node} wrongly shows {} as {shown}", it.dialer.name))
        })
    }
}

impl World {
    /// Connects the devices, of which half have persistent sessions.
    pub(super) fn add_devices(&mut self) -> Result<(), String> {
        let device = |number: usize| Device {
            dialer: Dialer::new(format!("device{number}"), number / 2 % self.machines.len(), number % 2 == 1),
            topic: format!("status/{number}"),
            is_on: true,
            has_power: true,
            last_accepted: None,
            has_lost_will: false,
        };
        self.devices.all = (0..DEVICES).map(device).collect();
        self.wait("the devices", |world| world.devices.are_served()).map(drop)
    }

    /// Waits until every node retains the true status of each device.
    pub(super) fn check_presence(&mut self) -> Result<(), String> {
        self.wait_retained("status/#", |world, node, retained| world.devices.compare(node, retained))
    }

    /// Checks the presence, and then that every device still has its Will.
    pub(super) fn check_last_presence(&mut self) -> Result<(), String> {
        self.check_presence()?;
        let (now, Devices { all, rng, .. }) = (self.now(), &mut self.devices);
        for device in all.iter_mut().filter(|it| it.is_on) {
            device.dialer.hang_up(now, None, rng);
            device.is_on = false;
        }
        self.check_presence()
    }
}
