//! Runs with Wills and no other traffic.

use flockmq_mqtt::codec::{Disconnect, Packet, Qos, ReasonCode, Will, WillProperties};

use super::{COMPARED_WITHIN, Client};
use crate::copies::World;
use crate::history::NodeAt;
use crate::world::name;

const TOPIC: &str = "will/device";
/// The topic of a retained Will.
const STATE_TOPIC: &str = "state/lamp";
/// The devices with a Will on each node. They are enough for almost every pair of holders to have one.
const DEVICES_PER_NODE: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A link of the device's node stalls, and its Will is the first retained message of its topic.
    StallWithRetainedWill,
    /// The subscriber's node is cut off, and the Will has QoS 0, which no spool keeps.
    CutWithQos0Will,
    /// The subscriber's node is cut off, and it is the only member of a group, with a clean session.
    CutWithCleanMember,
}

fn will(qos: Qos, retain: bool) -> Will<'static> {
    Will { topic: TOPIC, payload: b"0", qos, retain, properties: WillProperties::default() }
}

impl World {
    /// The device is at the first node, and the subscriber at the second.
    pub(super) fn run_will(&mut self, fault: Fault, nodes: &[NodeAt]) -> Result<(), String> {
        let is_retained = fault == Fault::StallWithRetainedWill;
        let is_persistent = fault != Fault::CutWithCleanMember;
        let filter = match fault {
            Fault::CutWithCleanMember => format!("$share/group/{TOPIC}"),
            _ => TOPIC.to_owned(),
        };
        let watcher = Client::new("watcher", nodes[1], is_persistent);
        let mut watcher = self.add_subscriber(watcher, &filter, Qos::AtLeastOnce)?;
        let mut device = Client::new("device", nodes[0], false);
        let qos = if fault == Fault::CutWithQos0Will { Qos::AtMostOnce } else { Qos::AtLeastOnce };
        self.connect(&mut device, Some(will(qos, is_retained)))?;
        self.pass(COMPARED_WITHIN)?;

        match fault {
            Fault::StallWithRetainedWill => {
                self.sim.partition(name(nodes[0]), name(nodes[2]));
                self.vanish_within_seconds(&mut device)?;
                self.sim.repair(name(nodes[0]), name(nodes[2]));
            }
            Fault::CutWithQos0Will | Fault::CutWithCleanMember => {
                self.set_cut(nodes[1], true);
                self.vanish_within_seconds(&mut device)?;
                self.set_cut(nodes[1], false);
            }
        }

        self.wait_until_whole("the copies after the fault")?;
        self.wait_for(&mut watcher, "the Will", |client| !client.payloads.is_empty() || client.is_closed)?;
        self.pass(COMPARED_WITHIN)?;
        self.wait_retained(TOPIC, |_, node, retained| match retained.contains_key(TOPIC) == is_retained {
            true => Ok(()),
            false => Err(format!("node{node} retains {retained:?}")),
        })
    }

    /// The devices are at the first node, and the subscriber at the second.
    pub(super) fn run_wills_in_transit(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let watcher = Client::new("watcher", nodes[1], false);
        let mut watcher = self.add_subscriber(watcher, TOPIC, Qos::AtLeastOnce)?;
        let mut lamp = Client::new("lamp", nodes[0], true);
        self.connect(&mut lamp, Some(Will { topic: STATE_TOPIC, ..will(Qos::AtLeastOnce, true) }))?;
        let mut devices = self.add_devices_with_wills(&nodes[..1], true)?;
        let leaving = devices.split_off(DEVICES_PER_NODE - 3);

        self.sim.partition(name(nodes[0]), name(nodes[1]));
        for device in &leaving {
            self.disconnect(device);
        }
        for device in devices.iter_mut().chain([&mut lamp]) {
            device.dialer.hang_up(self.now(), None, &mut self.rng);
        }
        self.pass_up_to(200)?;
        // Some come back, with Wills that the subscriber does not get.
        for device in &mut devices[1..] {
            let will = Will { topic: "will/other", ..will(Qos::AtLeastOnce, false) };
            *device = Client::new(&device.dialer.name, nodes[0], true);
            self.connect(device, Some(will))?;
        }
        // Some of those leave again.
        for device in &devices[3..] {
            self.disconnect(device);
        }
        let mut lamp = Client::new("lamp", nodes[0], true);
        self.connect(&mut lamp, None)?;
        self.write_retained(&lamp, STATE_TOPIC, b"1");
        let time = self.draw_ms(100..=200);
        self.pass(time)?;
        self.kill(&nodes[..1], false)?;

        self.wait_for(&mut watcher, "the Wills", |client| devices.len() <= client.payloads.len())?;
        self.pass(COMPARED_WITHIN)?;
        watcher.receive(self.now())?;
        if watcher.payloads.len() != devices.len() {
            return Err(format!(
                "the watcher has got {} Wills, and {} are due",
                watcher.payloads.len(),
                devices.len()
            ));
        }
        self.wait_retained(STATE_TOPIC, |_, node, retained| match retained.get(STATE_TOPIC) {
            Some(1) => Ok(()),
            other => Err(format!("node{node} retains {other:?}, and not the message that followed the Will")),
        })
    }

    fn disconnect(&self, client: &Client) {
        let goodbye = Disconnect::new(ReasonCode::NormalDisconnection);
        client.dialer.send(self.now(), &Packet::Disconnect(goodbye));
    }

    /// The device moves from the first node to the second, where the subscriber is. TCP between the two has stalled.
    pub(super) fn run_unlinked_owner(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let mut watcher =
            self.add_subscriber(Client::new("watcher", nodes[1], false), TOPIC, Qos::AtLeastOnce)?;
        let mut device = Client::new("device", nodes[0], false);
        self.connect(&mut device, Some(will(Qos::AtLeastOnce, false)))?;
        self.pass(COMPARED_WITHIN)?;

        self.sim.hold(name(nodes[0]), name(nodes[1]));
        self.passes_datagrams = true;
        let time = self.draw_ms(2_000..=5_000);
        self.pass(time)?;
        device.dialer.hang_up(self.now(), None, &mut self.rng);
        let mut device = Client::new("device", nodes[1], false);
        device.dialer.dial(self.now(), &self.machines, None);
        self.wait_for(&mut device, "a CONNACK or a close", |it| it.is_accepted() || it.is_closed)?;
        watcher.receive(self.now())?;
        if device.is_accepted() && watcher.payloads.is_empty() {
            return Err("the device is accepted before its Will has arrived".to_owned());
        }

        self.passes_datagrams = false;
        self.sim.release(name(nodes[0]), name(nodes[1]));
        self.pass(COMPARED_WITHIN)?;
        self.wait_for(&mut watcher, "exactly one Will", |client| client.payloads.len() == 1)
    }

    pub(super) fn add_devices_with_wills(
        &mut self,
        nodes: &[NodeAt],
        is_persistent: bool,
    ) -> Result<Vec<Client>, String> {
        let mut devices = Vec::new();
        for (number, node) in nodes.repeat(DEVICES_PER_NODE).into_iter().enumerate() {
            let mut device = Client::new(&format!("device{number}"), node, is_persistent);
            self.connect(&mut device, Some(will(Qos::AtLeastOnce, false)))?;
            devices.push(device);
        }
        self.pass(COMPARED_WITHIN)?;
        Ok(devices)
    }

    fn vanish_within_seconds(&mut self, device: &mut Client) -> Result<(), String> {
        self.pass_up_to(4_000)?;
        device.dialer.hang_up(self.now(), None, &mut self.rng);
        self.pass_up_to(4_000)
    }
}
