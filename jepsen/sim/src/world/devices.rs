//! The devices' part of a run, and the subscribers that follow them.

use std::collections::BTreeSet;
use std::time::Duration;

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::session::ClientId;

use super::World;
use crate::check;
use crate::device::{self, FOLLOWED, Mode};
use crate::history::NodeAt;
use crate::host::{Act, Command, Running};

/// The client that follows all devices, at each node.
const FOLLOWER: u32 = 9;

impl World {
    /// Advances the devices, and keeps a subscriber to their topics at every node.
    pub(super) fn step_devices(&mut self) {
        let Some(devices) = &mut self.devices else { return };
        for slot in &self.slots {
            let Some(life) = slot.running().map(|running| running.life) else { continue };
            let follower = FOLLOWER + 10 * slot.node as u32;
            // A follower that its node has closed subscribes again.
            let closes = self.history.lock().closes.get(&(life, follower)).copied().unwrap_or(0);
            if self.followed.insert((life, closes)) {
                let subscribe = Act::Subscribe { filter: FOLLOWED, qos: Qos::AtLeastOnce };
                slot.command(Command::Client(follower, subscribe));
            }
        }
        let now = self.sim.elapsed();
        devices.step(now, &self.slots, &self.down, &self.history);
        self.look_at_nodes(now);
    }

    /// Records running nodes that lack a link to another running node, and devices with sessions at several
    /// nodes.
    fn look_at_nodes(&self, now: Duration) {
        let running: Vec<Running> = self.slots.iter().filter_map(|slot| slot.running()).collect();
        let mut apart: BTreeSet<NodeAt> = BTreeSet::new();
        for one in &running {
            let linked = one.linked();
            for other in running.iter().filter(|other| other.life != one.life) {
                if !linked.contains(&other.life) {
                    apart.extend([one.life.node, other.life.node]);
                }
            }
        }
        let is_split = |device: &ClientId| 1 < running.iter().filter(|node| node.has_session(device)).count();
        let split = device::client_ids().enumerate().filter(|(_, device)| is_split(device));
        let mut history = self.history.lock();
        for node in &running {
            history.starts.entry(node.life).or_insert(now);
        }
        history.split.extend(split.map(|(device, _)| (device, now)));
        history.apart.extend(apart.into_iter().map(|node| (node, now)));
    }

    /// Waits, without faults, until each device has connected, published and stays, and no node has anything left to handle.
    pub(super) fn settle_devices(&mut self) -> Result<(), String> {
        let Some(devices) = &mut self.devices else { return Ok(()) };
        devices.set_mode(Mode::Settling);
        self.await_rest(|world| world.devices.as_ref().map_or(Ok(()), |devices| devices.have_settled()))
    }

    /// Lets devices come and go again.
    pub(super) fn unsettle_devices(&mut self) {
        if let Some(devices) = &mut self.devices {
            devices.set_mode(Mode::Busy);
        }
    }

    /// Checks the device connections of the fault-free phase, from index `first` on.
    pub(super) fn judge_devices(&self, first: usize) -> Result<(), String> {
        let history = self.history.lock();
        check::devices::in_order(&history)?;
        check::devices::wills(&history)?;
        check::devices::calm(&history, first)
    }
}
