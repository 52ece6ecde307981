//! A run in Raft mode: the messengers of a run with standbys, contenders for Client Identifiers, and faults of the
//! group. Every node's table is compared with the others' all the time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flockmq_cluster::{Compression, Isolated, RaftSettings, RaftStatus};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::contenders::Contenders;
use super::machine::Machine;
use super::messenger::{Manner, Messenger, Role, SILENCE};
use super::{FAULT_MS_MAX, LOOK_PAUSE, MESSENGERS, Mode, World};
use crate::entropy;
use crate::history::NodeAt;
use crate::world::{Outcome, name};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A node dies with its disk, and a new one takes its name.
    Destroy,
    /// A node dies and returns with its disk.
    Crash,
    /// All nodes die at once and return with their disks.
    Blackout,
    /// A node shuts down and starts again.
    Leave,
    Pause,
    /// A node is cut off from the others.
    Isolate,
    /// Two nodes are cut off from each other, and both reach the rest.
    CutPair,
    /// A node returns without its Raft log.
    LoseLog,
    /// A node returns with the Raft log of an earlier time.
    RestoreLog,
    /// The leader and a voter commit without the others. That voter loses its log, and meets only the others.
    Amnesia,
    /// Most voters lose their logs, and an operator recovers the group.
    LoseQuorum,
    /// An operator moves the leadership.
    Transfer,
}

const FAULTS: [Fault; 14] = [
    Fault::Destroy,
    Fault::Crash,
    Fault::Blackout,
    Fault::Leave,
    Fault::Pause,
    Fault::Pause,
    Fault::Isolate,
    Fault::Isolate,
    Fault::CutPair,
    Fault::LoseLog,
    Fault::RestoreLog,
    Fault::Amnesia,
    Fault::LoseQuorum,
    Fault::Transfer,
];

/// The checks that run beside the messengers.
#[derive(Default)]
pub struct Checks {
    contenders: Contenders,
    /// The digest of each group's table at each index at which it was seen.
    digests: BTreeMap<(String, u64), String>,
    groups: BTreeSet<String>,
    /// The number of groups beyond the first that an operator has founded.
    recoveries: usize,
    looked_at: Duration,
}

impl Checks {
    /// Goes on as far as it can without waiting.
    pub fn step(
        &mut self,
        now: Duration,
        step: Duration,
        machines: &[Arc<Machine>],
        rng: &mut SmallRng,
    ) -> Result<(), String> {
        self.contenders.step(now, step, machines, rng)?;
        if now < self.looked_at + LOOK_PAUSE {
            return Ok(());
        }
        self.looked_at = now;
        for RaftStatus { group, applied, digest, .. } in
            machines.iter().filter_map(|machine| machine.raft_status().ok())
        {
            let Some(group) = group.filter(|_| 0 < applied) else { continue };
            if *self.digests.entry((group.clone(), applied)).or_insert_with(|| digest.clone()) != digest {
                return Err(format!("at {now:?}: two tables differ at index {applied}"));
            }
            self.groups.insert(group);
        }
        if 1 + self.recoveries < self.groups.len() {
            Err(format!("at {now:?}: another group was founded"))
        } else {
            Ok(())
        }
    }
}

/// Draws the settings of one run.
pub fn settings(rng: &mut SmallRng) -> RaftSettings {
    let methods =
        [Compression::None, Compression::Zstd, Compression::Lz4, Compression::Zlib, Compression::Snappy];
    RaftSettings {
        isolated: if rng.random_bool(0.75) { Isolated::Close } else { Isolated::Serve },
        snapshot_interval: Duration::from_secs(rng.random_range(1..=10)),
        batch_max: if rng.random_bool(0.2) { 2 } else { 2_048 },
        compression: methods[rng.random_range(0..methods.len())],
        ..RaftSettings::default()
    }
}

/// Runs one seed. The calling thread must be fresh.
///
/// # Errors
///
/// An invariant was violated.
pub fn run(seed: u64) -> Result<Outcome, String> {
    entropy::seed(seed);
    let mut world = World::new(seed, Mode::Raft, None);
    world.run_raft().map_err(|problem| world.explain(seed, &problem))
}

impl World {
    fn checks(&mut self) -> &mut Checks {
        self.raft.get_or_insert_default()
    }

    fn run_raft(&mut self) -> Result<Outcome, String> {
        self.checks().contenders.are_exclusive = self.machines[0].closes_isolated();
        self.wait_for_group("the founding")?;
        self.messengers = (0..MESSENGERS)
            .map(|number| Messenger::new(number, Role::Ring { count: MESSENGERS, hears_all: false }))
            .collect();
        self.wait("the subscriptions", Self::is_everybody_connected)?;
        self.add_devices()?;
        self.checks().contenders.are_on = true;
        let mut healed_in = Duration::ZERO;
        for _ in 0..self.rng.random_range(1..=2) {
            self.manner = Manner::Roaming;
            self.pass_up_to(1_000)?;
            self.disturb_group()?;
            healed_in = healed_in.max(self.wait_for_group("the group after a fault")?);
            for messenger in &mut self.messengers {
                messenger.set_disturbed(false);
                messenger.on_reunion(self.sim.elapsed());
            }
        }
        let (now, admissions) = (self.sim.elapsed(), self.checks().contenders.admissions);
        self.wait("a contender's admission", |world| {
            let has_more = world.raft.as_ref().is_some_and(|it| admissions < it.contenders.admissions);
            has_more.then_some(()).ok_or_else(|| format!("none since {now:?}"))
        })?;
        let now = self.sim.elapsed();
        self.checks().contenders.leave(now);
        self.manner = Manner::Settling;
        self.wait("the last messages", Self::is_everything_delivered)?;
        self.check_sessions()?;
        self.wait("one claim for each session", Self::has_no_stray_claims)?;
        self.check_last_presence()?;
        Ok(self.outcome(healed_in))
    }

    fn disturb_group(&mut self) -> Result<(), String> {
        let fault = FAULTS.choose(&mut self.rng).copied().unwrap_or(Fault::Crash);
        // Messengers may change sides only if a node that is cut off stops acknowledging.
        let may_roam = self.machines[0].closes_isolated() && fault == Fault::Isolate;
        let is_single =
            !matches!(fault, Fault::Isolate | Fault::Blackout | Fault::Amnesia | Fault::LoseQuorum);
        if may_roam {
            self.messengers.iter_mut().for_each(Messenger::allow_changes_of_side);
        } else if !is_single {
            self.manner = Manner::Staying;
            self.wait("the connections", Self::is_everybody_connected)?;
            self.pass_up_to(500)?;
        }
        self.wait_for_group("the group before a fault")?;
        let nodes = self.victims(fault == Fault::Amnesia)?;
        let node = nodes[0];
        let left = may_roam.then_some(node);
        self.messengers.iter_mut().for_each(|messenger| messenger.set_disturbed(!is_single));
        self.messengers.iter_mut().filter(|_| is_single).for_each(Messenger::forget_return);
        self.count_fault(&fault, &nodes);
        match fault {
            Fault::Destroy => self.kill(&nodes[..1], false),
            Fault::Crash => self.kill(&nodes[..1], true),
            Fault::Blackout => self.kill(&nodes, true),
            Fault::Leave => {
                self.machines[node].leave();
                self.wait("the shutdown", |world| world.machines[node].has_left())?;
                self.kill(&nodes[..1], true)
            }
            Fault::Pause => self.hold(None, |world, is_on| world.set_paused(node, is_on)),
            Fault::Isolate => self.hold(left, |world, is_on| world.set_cut(node, is_on)),
            Fault::CutPair => {
                self.hold(None, |world, is_on| world.set_cut_between(&nodes[..1], &nodes[1..2], is_on))
            }
            Fault::LoseLog => self.restart_with_log(node, BTreeMap::new()),
            Fault::RestoreLog => {
                let backup = self.machines[node].raft_disk().0.lock().clone();
                self.kill(&nodes[..1], true)?;
                self.wait_for_group("the group after a backup")?;
                self.restart_with_log(node, backup)
            }
            Fault::Amnesia => {
                let (majority, minority) = nodes.split_at(nodes.len().div_ceil(2));
                self.set_cut_between(majority, minority, true);
                self.pass(Duration::from_secs(1))?;
                majority[2..].iter().chain([&node]).for_each(|other| self.set_cut(*other, true));
                self.restart_with_log(nodes[1], BTreeMap::new())?;
                self.set_cut_between(&nodes[1..2], &[&nodes[..1], &majority[2..]].concat(), true);
                self.pass(Duration::from_secs(6))?;
                if self.machines[nodes[1]].sessions() == 0 {
                    self.messengers.iter_mut().for_each(|messenger| messenger.on_adoption_of(nodes[1]));
                }
                nodes.iter().for_each(|node| self.set_cut(*node, false));
                Ok(())
            }
            Fault::LoseQuorum => self.lose_quorum(&nodes),
            Fault::Transfer => {
                self.machines[nodes[1]].order_transfer(node);
                self.pass(Duration::from_secs(2))
            }
        }
    }

    /// The nodes in a random order, with the voters first. The leader comes first in half of the runs, or if asked for.
    fn victims(&mut self, is_leader_first: bool) -> Result<Vec<NodeAt>, String> {
        let status = self.machines[0].raft_status()?;
        let mut nodes: Vec<NodeAt> = (0..self.machines.len()).collect();
        nodes.shuffle(&mut self.rng);
        let is_voter = |node: &NodeAt| {
            status.nodes.iter().any(|it| it.id == self.machines[*node].id() && it.role == "voter")
        };
        if is_leader_first || self.rng.random_bool(0.5) {
            nodes.sort_by_key(|node| (Some(self.machines[*node].id()) != status.leader, !is_voter(node)));
        }
        Ok(nodes)
    }

    /// Turns a fault on and off. Messengers may leave the node `left` meanwhile.
    fn hold(&mut self, left: Option<NodeAt>, set: impl Fn(&mut Self, bool)) -> Result<(), String> {
        set(self, true);
        self.pass_up_to(FAULT_MS_MAX * 3 / 2)?;
        set(self, false);
        let now = self.sim.elapsed();
        if let Some(node) = left {
            self.messengers.iter_mut().for_each(|messenger| messenger.on_return_of(node, now + SILENCE));
        }
        self.pass(SILENCE)
    }

    fn set_cut_between(&mut self, one: &[NodeAt], other: &[NodeAt], is_cut: bool) {
        for (one, other) in
            one.iter().flat_map(|one| other.iter().map(move |other| (name(*one), name(*other))))
        {
            if is_cut { self.sim.partition(one, other) } else { self.sim.repair(one, other) }
        }
    }

    fn restart_with_log(&mut self, node: NodeAt, files: super::raft_disk::Files) -> Result<(), String> {
        self.crash(node, true);
        *self.machines[node].raft_disk().0.lock() = files;
        self.pass_up_to(1_000)?;
        self.start(node);
        Ok(())
    }

    fn lose_quorum(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let Some((survivor, others)) = nodes.split_last() else { return Ok(()) };
        for node in others {
            self.crash(*node, true);
            self.machines[*node].raft_disk().0.lock().clear();
            self.messengers.iter_mut().for_each(|messenger| messenger.on_adoption_of(*node));
        }
        others.iter().for_each(|node| self.start(*node));
        self.checks().recoveries += 1;
        self.machines[*survivor].order_recovery();
        Ok(())
    }

    /// Waits until the group is whole and the routes have converged. Returns the time for both.
    fn wait_for_group(&mut self, what: &str) -> Result<Duration, String> {
        let waited = self.wait(what, Self::is_group_whole)?;
        // Nodes compare their routes by gossip, so they can agree only while no client comes or goes.
        let manner = std::mem::replace(&mut self.manner, Manner::Staying);
        let are_on = std::mem::take(&mut self.checks().contenders.are_on);
        let converged =
            self.wait(what, |world| world.is_group_whole().and_then(|()| world.has_converged()))?;
        (self.manner, self.checks().contenders.are_on) = (manner, are_on);
        Ok(waited + converged)
    }

    /// An error unless all nodes have leases and copies, and the group has as many voters as it should.
    pub(super) fn is_group_whole(&self) -> Result<(), String> {
        const VOTERS_MAX: usize = 5;
        let voters = (self.machines.len() - (1 - self.machines.len() % 2)).min(VOTERS_MAX);
        for machine in &self.machines {
            let status = machine.raft_status()?;
            let is_whole = status.has_lease
                && status.mode == "strict"
                && status.leader.is_some()
                && status.nodes.iter().filter(|it| it.role == "voter").count() == voters
                && status
                    .nodes
                    .iter()
                    .filter(|it| it.role != "none")
                    .all(|it| it.is_linked && it.state == "in");
            if !is_whole {
                return Err(format!("{} reports {status:?}", machine.id().short()));
            }
        }
        self.has_standbys()
    }

    fn has_no_stray_claims(&self) -> Result<(), String> {
        self.machines.iter().try_for_each(|machine| match machine.raft_status()?.claims {
            claims if claims == MESSENGERS + self.devices.sessions() => Ok(()),
            claims => Err(format!("there are {claims}")),
        })
    }
}
