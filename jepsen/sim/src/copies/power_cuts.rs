//! A run in which every node loses its memory, while one node's sessions exist only in the others' files.

use std::time::Duration;

use flockmq_cluster::CopyDurability;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::machine::Setup;
use super::messenger::{Manner, Messenger, Role};
use super::{MESSENGERS, Mode, World};
use crate::entropy;
use crate::history::NodeAt;
use crate::world::{Outcome, name};

const TICK: Duration = Duration::from_millis(8);
/// The time in which a replica that is synced in the background reaches the disk, with a margin for the network.
const SYNCED_WITHIN: Duration = Duration::from_millis(1_500);
/// The time for which starting nodes wait for a missing one.
const START_WAIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// All nodes lose power. One of them is replaced by a node with an empty disk.
    LostDisk,
    /// All nodes lose power. One of them starts with its disk at about the time when the others give up waiting, or later.
    LateNode,
    /// Like `LateNode`, and the others' replica files are damaged.
    DamagedReplicas,
    /// All nodes shut down, together or in turn, as when a UPS runs low. One is replaced by a node with an empty disk.
    ShutdownAndLostDisk,
    /// A node dies and fails over. The others restart one by one, and then it returns with its disk.
    RestartsMeanwhile,
}

/// Seeds take these in turn, so that a short range has them all.
const RUNS: [(Fault, CopyDurability); 8] = [
    (Fault::LostDisk, CopyDurability::Sync),
    (Fault::LateNode, CopyDurability::Sync),
    (Fault::LostDisk, CopyDurability::Async),
    (Fault::LateNode, CopyDurability::Async),
    (Fault::RestartsMeanwhile, CopyDurability::Async),
    (Fault::DamagedReplicas, CopyDurability::Sync),
    (Fault::ShutdownAndLostDisk, CopyDurability::Sync),
    (Fault::ShutdownAndLostDisk, CopyDurability::Async),
];

/// Runs one seed. The calling thread must be fresh.
///
/// # Errors
///
/// An invariant was violated.
pub fn run(seed: u64) -> Result<Outcome, String> {
    entropy::seed(seed);
    let mut rng = SmallRng::seed_from_u64(seed ^ 0x90E4C07);
    let (fault, copy_durability) = RUNS[seed as usize % RUNS.len()];
    let setup = Setup { copy_durability, ..Setup::new(Mode::PowerCuts, rng.random_range(3..=4)) };
    let mut world = World::with(seed, rng, setup, TICK);
    world.run_power_cut(fault).map_err(|problem| world.explain(seed, &problem))
}

impl World {
    fn run_power_cut(&mut self, fault: Fault) -> Result<Outcome, String> {
        self.wait("the start", Self::has_all_copies)?;
        let role = Role::Ring { count: MESSENGERS, hears_all: self.rng.random_bool(0.2) };
        self.messengers = (0..MESSENGERS).map(|number| Messenger::new(number, role)).collect();
        self.wait("the subscriptions", Self::is_everybody_connected)?;
        self.add_devices()?;
        self.manner = Manner::Roaming;
        self.pass_up_to(2_000)?;
        self.manner = Manner::Staying;
        self.wait("the connections", Self::is_everybody_connected)?;
        self.wait("the copies before the fault", Self::has_all_copies)?;
        if fault == Fault::LostDisk && !self.waits_for_both_disks() {
            // A QoS 2 message whose exchange is unfinished may be duplicated, so the client that leaves has none.
            self.manner = Manner::Settling;
            self.wait("the first messages", Self::is_everything_delivered)?;
            self.manner = Manner::Staying;
        }

        // The victim has a session with a queue.
        let absent = self.rng.random_range(0..MESSENGERS);
        let now = self.now();
        let victim = self.messengers[absent].stay_away(now, Duration::MAX);
        self.pass(SYNCED_WITHIN)?;
        let mut nodes = self.shuffled_nodes();
        nodes.sort_by_key(|node| *node != victim);
        self.count_fault(&fault, &nodes);
        self.messengers.iter_mut().for_each(|messenger| messenger.set_disturbed(true));
        match fault {
            Fault::LostDisk => self.lose_disk(victim, &nodes[1..], absent)?,
            Fault::LateNode | Fault::DamagedReplicas => {
                self.start_late(fault, victim, &nodes[1..], absent)?
            }
            Fault::ShutdownAndLostDisk => self.shut_down_and_lose_disk(victim, &nodes[1..])?,
            Fault::RestartsMeanwhile => self.restart_meanwhile(victim, &nodes[1..], absent)?,
        }

        let healed_in = self.wait("the copies after the fault", Self::has_all_copies)?;
        self.pass_up_to(2_000)?;
        self.manner = Manner::Settling;
        self.wait("the last messages", Self::is_everything_delivered)?;
        // Long enough for adopted sessions to merge or end, which may bring repetitions.
        self.pass(Duration::from_secs(2))?;
        self.check_sessions()?;
        self.check_last_presence()?;
        Ok(self.outcome(healed_in))
    }

    fn waits_for_both_disks(&self) -> bool {
        self.setup.copy_durability == CopyDurability::Sync
    }

    fn lose_disk(&mut self, victim: NodeAt, others: &[NodeAt], absent: usize) -> Result<(), String> {
        if !self.waits_for_both_disks() {
            // The last second may be lost, so nothing happens in it.
            self.manner = Manner::Settling;
            self.pass(SYNCED_WITHIN)?;
        }
        let is_torn = self.rng.random_bool(0.5);
        self.crash(victim, false);
        self.cut_power(others, is_torn, absent)?;
        // The new node may start during the wait, and knows nothing of the old one.
        let time = self.rng.random_range(Duration::ZERO..START_WAIT * 3 / 2);
        self.pass(time)?;
        self.start(victim);
        self.pass(START_WAIT.saturating_sub(time))
    }

    fn shut_down_and_lose_disk(&mut self, victim: NodeAt, others: &[NodeAt]) -> Result<(), String> {
        // The last node has no standby for what it accepts, so the clients leave before the nodes stop.
        self.manner = Manner::Settling;
        self.pass(SYNCED_WITHIN)?;
        let now = self.now();
        for messenger in &mut self.messengers {
            messenger.stay_away(now, Duration::MAX);
            // The sessions of the node before the last are on its own disk, and may be in the last one's replica too.
            messenger.allow_merges();
        }
        self.devices.lose_power(now, 1.0);
        self.pass(SYNCED_WITHIN)?;

        let nodes = self.shuffled_nodes();
        let at_once = if self.rng.random_bool(0.5) { nodes.len() } else { 1 };
        for group in nodes.chunks(at_once) {
            group.iter().for_each(|node| self.machines[*node].leave());
            for node in group {
                self.wait("a shutdown", |world| world.machines[*node].has_left())?;
                self.crash(*node, *node != victim);
            }
            self.wait_for_standbys_among_the_running(&nodes)?;
        }
        others.iter().for_each(|node| self.start(*node));
        self.pass(START_WAIT + Duration::from_secs(2))?;
        self.start(victim);
        (0..MESSENGERS).for_each(|messenger| self.release(messenger));
        Ok(())
    }

    fn wait_for_standbys_among_the_running(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let running: Vec<NodeAt> =
            nodes.iter().copied().filter(|node| self.machines[*node].is_running()).collect();
        if running.len() < 2 {
            return self.pass_up_to(1_000);
        }
        self.pass(SYNCED_WITHIN)?;
        self.wait("the copies among the running nodes", |world| world.have_standbys_among(&running)).map(drop)
    }

    fn have_standbys_among(&self, nodes: &[NodeAt]) -> Result<(), String> {
        let ids: Vec<_> = nodes.iter().map(|node| self.machines[*node].id()).collect();
        nodes.iter().try_for_each(|node| self.machines[*node].has_standbys(&ids))
    }

    fn start_late(
        &mut self,
        fault: Fault,
        victim: NodeAt,
        others: &[NodeAt],
        absent: usize,
    ) -> Result<(), String> {
        let is_torn = self.rng.random_bool(0.3);
        // A replica that may be behind is merged with the sessions of its owner. That repeats messages.
        let may_be_behind = fault == Fault::DamagedReplicas || !self.waits_for_both_disks();
        if is_torn || may_be_behind {
            self.messengers.iter_mut().for_each(Messenger::allow_merges);
        }
        if may_be_behind {
            self.excuse_qos2_in_flight(victim);
        }
        if fault == Fault::DamagedReplicas {
            // The fill and the sessions come before the damage, so that the replica fails over.
            let percent = self.rng.random_range(80..100);
            others.iter().for_each(|node| self.machines[*node].cluster_disk().damage(percent));
        }
        self.crash(victim, true);
        self.cut_power(others, is_torn, absent)?;
        self.pass(START_WAIT - Duration::from_secs(3))?;
        self.pass_up_to(15_000)?;
        self.start(victim);
        Ok(())
    }

    /// A merge omits the QoS 2 messages that a node has sent to its connected clients, because those may have them.
    fn excuse_qos2_in_flight(&mut self, node: NodeAt) {
        let senders = self.messengers.iter().filter(|sender| sender.sends_once());
        let sent: Vec<(String, usize)> = senders.map(|sender| (sender.topic(), sender.published())).collect();
        for receiver in &mut self.messengers {
            if receiver.was_last_served_by(node) && receiver.is_served().is_ok() {
                sent.iter().for_each(|(topic, count)| receiver.excuse(topic, *count));
            }
        }
    }

    /// Ends these nodes at once, and starts them again. The clients then move freely.
    fn cut_power(&mut self, nodes: &[NodeAt], is_torn: bool, absent: usize) -> Result<(), String> {
        for node in nodes {
            self.machines[*node].cluster_disk().lose_power(is_torn);
            self.crash(*node, true);
        }
        self.devices.lose_power(self.now(), 0.5);
        self.release(absent);
        for node in nodes {
            self.pass_up_to(1_000)?;
            self.start(*node);
        }
        Ok(())
    }

    fn release(&mut self, absent: usize) {
        let now = self.now();
        self.messengers[absent].stay_away(now, now);
        self.manner = Manner::Roaming;
    }

    fn restart_meanwhile(&mut self, victim: NodeAt, others: &[NodeAt], absent: usize) -> Result<(), String> {
        let have_standbys = |world: &Self| world.have_standbys_among(others);
        // The victim misses the last confirmations, so its disk keeps messages that the others have delivered.
        others.iter().for_each(|node| self.sim.partition_oneway(name(*node), name(victim)));
        self.pass_up_to(100)?;
        self.crash(victim, true);
        self.release(absent);
        self.pass(Duration::from_secs(5))?;
        for node in others {
            self.wait("the copies before a restart", have_standbys)?;
            self.machines[*node].leave();
            self.wait("the shutdown", |world| world.machines[*node].has_left())?;
            self.kill(&[*node], true)?;
        }
        self.wait("the copies after the restarts", have_standbys)?;
        self.pass_up_to(5_000)?;
        // The sessions would take such messages for duplicates only while they are among the last 20,000.
        let spool_nothing =
            |world: &Self| others.iter().try_for_each(|node| world.machines[*node].spools_nothing());
        self.wait("the spools", spool_nothing)?;
        self.start(victim);
        Ok(())
    }
}
