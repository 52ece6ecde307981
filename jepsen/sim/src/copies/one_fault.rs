//! A run with the default copies and exactly one fault. Clients move at any moment, and no check of the promise has an
//! exemption, except that new subscriptions are not probed through a node whose clock hides its pause.

use std::ops::RangeInclusive;
use std::time::Duration;

use flockmq_cluster::{Isolated, RaftSettings};
use flockmq_runtime::net::mesh::REFUSES_DIALS;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::apps::Demands;
use super::journal::label;
use super::machine::{LONG_STEP, Setup};
use super::messenger::{Manner, Messenger, Role};
use super::residents::Residents;
use super::{Mode, World};
use crate::entropy;
use crate::history::NodeAt;
use crate::world::{Outcome, name};

const RING: usize = 4;
const MEMBERS: usize = 3;
const RETAINERS: usize = 2;
/// The lengths of a step, of which a seed takes one.
const TICKS_MS: [u64; 6] = [3, 5, 8, 10, 10, 10];
/// The step of runs with a frozen clock, by which that clock still advances in each [`LONG_STEP`].
const FROZEN_TICK_MS: u64 = 2;
/// The time before and after each start and end of a fault in which the clients are busy.
const RUSH: Duration = Duration::from_millis(300);
/// The share of faults that begin while a session moves.
const AIMED_AT_MOVES: f64 = 0.5;
/// The steps that a move takes at most, without a fault.
const MOVE_STEPS: u32 = 16;
/// The time that each slice of a starved node waits.
const STARVED_MS: RangeInclusive<u64> = 50..=1_500;
/// The time after which a third node carries a broken link.
const TUNNEL_WITHIN: Duration = Duration::from_secs(18);
/// The longest blip.
const BLIP_MS_MAX: u64 = 1_500;
/// The number of seeds of which one has a pause of minutes. Such a run costs as much as ten others.
const LONG_PAUSE_EVERY: u64 = 100;
const LONG_PAUSES_S: [u64; 4] = [70, 70, 130, 330];
/// The zones of a large flock that loses one.
const ZONES: [&str; 3] = ["a", "b", "c"];
/// The longest pause before each start after a full stop, and the longest sum of these pauses.
const START_PAUSE_MS_MAX: u64 = 3_000;
const START_PAUSES_MS_MAX: u64 = 4 * START_PAUSE_MS_MAX;

/// The single faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// A node dies, and returns with its disk if it has one.
    Crash,
    /// A node dies with its disk, and a new one takes its address.
    Destroy,
    /// The two nodes of one zone die with their disks.
    DestroyZone,
    /// A node shuts down and starts again.
    Leave,
    /// A node hands its sessions to the others, and is replaced.
    Drain,
    /// A node's tasks stop for seconds.
    Pause,
    /// A node's tasks stop for minutes.
    LongPause,
    /// A node's tasks stop, and its monotonic clock almost does, as on a suspended machine.
    Freeze,
    /// A node runs only for a few steps at a time.
    Starve,
    /// The traffic between two nodes is held or lost. Both reach the rest.
    Stall,
    /// The traffic of one node is held, for less time than its peers need to declare it down.
    Blip,
    /// All nodes shut down, and start again in any order.
    FullStop,
    /// The traffic between a node and all its peers is held or lost, while clients still reach it.
    CutOff,
    /// A node receives from its peers, but cannot send to them.
    Mute,
    /// A node sends to its peers, but receives nothing.
    Deaf,
    /// A node is cut off, and then a new one takes its address.
    CutOffAndReplaced,
    /// The link between two nodes stays broken until all messages have crossed it by way of a third node.
    BrokenLink,
    /// A node finds its store damaged, while it runs or when it starts after a crash.
    Damage,
}

/// With `--cuts`, seeds take these in turn, and then one of [`FAULTS`].
const CUTS: [Fault; 4] = [Fault::CutOff, Fault::Mute, Fault::Deaf, Fault::CutOffAndReplaced];
/// The share of cuts that outlast the 30 s for which nodes wait for a peer, and their added length.
const LONG_CUTS: f64 = 0.03;
const LONG_CUT: Duration = Duration::from_secs(35);
const MINORITY_WAIT: Duration = Duration::from_secs(60);

/// Seeds take these in turn, so that a short range has them all.
const FAULTS: [Fault; 19] = [
    Fault::Pause,
    Fault::Crash,
    Fault::Destroy,
    Fault::Stall,
    Fault::Freeze,
    Fault::Starve,
    Fault::FullStop,
    Fault::Leave,
    Fault::Drain,
    Fault::DestroyZone,
    Fault::Pause,
    Fault::Crash,
    Fault::Destroy,
    Fault::Stall,
    Fault::Freeze,
    Fault::Starve,
    Fault::Pause,
    Fault::Blip,
    Fault::Blip,
];

/// With `--refusals`, seeds take these in turn. A node whose dials are all refused takes its peers for dead, so only a node that
/// requires a majority can be cut off that way.
const KILLS: [Fault; 2] = [Fault::Crash, Fault::Destroy];

/// The options of the command line.
#[derive(Clone, Copy, Debug)]
pub struct Variant {
    pub is_raft: bool,
    pub has_cuts: bool,
    pub has_refusals: bool,
    pub fault: Option<Fault>,
    pub nodes: Option<usize>,
}

/// Runs one seed. The calling thread must be fresh.
///
/// # Errors
///
/// An invariant was violated.
pub fn run(seed: u64, variant: Variant) -> Result<Outcome, String> {
    let Variant { is_raft, has_cuts, has_refusals, fault, nodes } = variant;
    entropy::seed(seed);
    REFUSES_DIALS.set(has_refusals);
    let mut rng = SmallRng::seed_from_u64(seed ^ 0x1FA017 ^ u64::from(is_raft) << 40);
    let fault = fault.or(CUTS.get(seed as usize % (CUTS.len() + 1)).copied().filter(|_| has_cuts));
    let fault = fault.or(has_refusals.then_some(KILLS[seed as usize % KILLS.len()]));
    let fault = fault.unwrap_or(match FAULTS[seed as usize % FAULTS.len()] {
        _ if seed % LONG_PAUSE_EVERY == FAULTS.len() as u64 => Fault::LongPause,
        // A zone with half of the nodes may have the quorum.
        Fault::DestroyZone if is_raft || has_cuts => Fault::Destroy,
        fault => fault,
    });
    let mut setup = draw_setup(fault, is_raft, &mut rng);
    setup.has_refusals = has_refusals;
    if has_cuts {
        setup.nodes = setup.nodes.max(3);
        match &mut setup.raft {
            Some(raft) => raft.isolated = Isolated::Close,
            None => setup.minority_wait = MINORITY_WAIT,
        }
    }
    if let Some(nodes) = nodes {
        setup.nodes = nodes;
        if fault == Fault::DestroyZone {
            setup.zones = ZONES.into_iter().cycle().take(nodes).collect();
            setup.zones.shuffle(&mut rng);
        }
    }
    let tick_ms =
        if fault == Fault::Freeze { FROZEN_TICK_MS } else { TICKS_MS[rng.random_range(0..TICKS_MS.len())] };
    let mut world = World::with(seed, rng, setup, Duration::from_millis(tick_ms));
    world.run_one_fault(fault).map_err(|problem| world.explain(seed, &problem))
}

fn draw_setup(fault: Fault, is_raft: bool, rng: &mut SmallRng) -> Setup {
    let nodes = [2, 2, 3, 3, 3, 3, 3, 4][rng.random_range(0..8_usize)];
    let nodes = match fault {
        Fault::DestroyZone => 4,
        // The only link of two nodes is a partition.
        Fault::Stall | Fault::BrokenLink => nodes.max(3),
        // Two nodes have one voter, whose lost disk needs an operator.
        Fault::Destroy | Fault::Damage if is_raft => nodes.max(3),
        _ => nodes,
    };
    let isolated = if rng.random_bool(0.3) { Isolated::Close } else { Isolated::Serve };
    let mut zones = if fault == Fault::DestroyZone { vec!["a", "a", "b", "b"] } else { Vec::new() };
    zones.shuffle(rng);
    Setup {
        has_disks: rng.random_bool(0.8) || is_raft || matches!(fault, Fault::FullStop | Fault::Damage),
        zones,
        raft: is_raft.then(|| RaftSettings { isolated, ..RaftSettings::default() }),
        ..Setup::new(Mode::OneFault, nodes)
    }
}

impl World {
    fn run_one_fault(&mut self, fault: Fault) -> Result<Outcome, String> {
        self.wait("the start", Self::is_whole)?;
        let residents = self.is_large().then(|| self.draw_residents());
        self.add_messengers(residents.as_ref());
        self.wait("the subscriptions", Self::is_everybody_connected)?;
        self.add_devices()?;
        self.add_apps(true)?;
        self.manner = Manner::Roaming;
        self.rush()?;
        self.pass_up_to(300)?;
        self.wait("the copies before the fault", Self::is_whole)?;
        if let Some(residents) = &residents {
            self.release_residents(residents);
        }
        if self.rng.random_bool(AIMED_AT_MOVES) {
            self.aim_at_move()?;
        }
        let nodes = residents.map_or_else(|| self.shuffled_nodes(), |it| it.nodes);
        self.probes.iter_mut().for_each(|it| it.unaware = (fault == Fault::Freeze).then_some(nodes[0]));
        self.apps.demands = self.demands(fault, &nodes);
        self.inflict(fault, nodes)?;
        self.rush()?;
        let healed_in = RUSH + self.wait("the copies after the fault", Self::is_whole)?;
        self.probes.iter_mut().for_each(|it| it.unaware = None);
        self.rush()?;
        self.manner = Manner::Settling;
        self.wait("the last messages", Self::is_everything_delivered)?;
        self.wait("the group's messages", Self::has_group_all)?;
        // A merge of two sessions may bring repetitions.
        self.check_sessions()?;
        self.pass(RUSH)?;
        self.check_retained()?;
        self.has_group_none_twice()?;
        self.check_apps()?;
        self.check_last_presence()?;
        Ok(self.outcome(healed_in))
    }

    /// The checks of the applications that apply to this fault of the first node, beside those that always do.
    fn demands(&self, fault: Fault, nodes: &[NodeAt]) -> Demands {
        // The only link of two nodes is a partition, and a node whose clock hides its pause acts as in one.
        let has_majority = 3 <= nodes.len() && fault != Fault::Freeze;
        let closes_isolated = self.setup.raft.as_ref().is_some_and(|raft| raft.isolated == Isolated::Close);
        let closes_only_at = match fault {
            Fault::DestroyZone | Fault::FullStop => None,
            // A node that cannot reach the leader loses its lease.
            Fault::Stall | Fault::BrokenLink if closes_isolated => Some(nodes[..2].to_vec()),
            Fault::Stall | Fault::BrokenLink => Some(Vec::new()),
            _ => (3 <= nodes.len()).then(|| vec![nodes[0]]),
        };
        let is_cut = matches!(fault, Fault::CutOff | Fault::Mute | Fault::Deaf);
        // Messages that wait for a link can be overtaken by those of the client's next connection, at another node.
        // So can those that a starved node has accepted between two pauses.
        let delays_messages =
            is_cut || matches!(fault, Fault::Stall | Fault::BrokenLink | Fault::DestroyZone | Fault::Starve);
        Demands {
            order_across_connections: has_majority && !delays_messages,
            wills: has_majority && fault != Fault::DestroyZone,
            closes_only_at,
        }
    }

    pub(super) fn is_whole(&self) -> Result<(), String> {
        if self.raft.is_some() { self.is_group_whole() } else { self.has_standbys() }
    }

    fn add_messengers(&mut self, residents: Option<&Residents>) {
        let homes: &[NodeAt] = residents.map(|it| it.homes.as_slice()).unwrap_or_default();
        let hears_all = self.rng.random_bool(0.2) && residents.is_none_or(|it| it.crowd == 0);
        let count = homes.len() + RING;
        let mut roles = vec![Role::Ring { count, hears_all }; count];
        let is_clean = self.rng.random_bool(0.3);
        for (role, count) in [(Role::Member, MEMBERS), (Role::Retainer { is_clean }, RETAINERS)] {
            if self.rng.random_bool(0.4) {
                roles.extend(vec![role; count]);
            }
        }
        let messenger = |(number, role)| Messenger::new(number, role).impatient();
        self.messengers = roles.into_iter().enumerate().map(messenger).collect();
        self.messengers.iter_mut().zip(homes).for_each(|(it, home)| it.set_home(Some(*home)));
    }

    /// Lets [`RUSH`] pass with busy clients, which stay busy for as long again.
    fn rush(&mut self) -> Result<(), String> {
        self.busy_until = self.now() + 2 * RUSH;
        self.pass(RUSH)
    }

    /// Returns at some moment of the next move, if one comes soon.
    fn aim_at_move(&mut self) -> Result<(), String> {
        self.busy_until = Duration::MAX;
        self.pass_until_change(|world| world.messengers.iter().map(Messenger::moves).sum::<usize>())?;
        let time = self.tick * self.rng.random_range(0..=MOVE_STEPS);
        self.pass(time)
    }

    pub(super) fn shuffled_nodes(&mut self) -> Vec<NodeAt> {
        let mut nodes: Vec<NodeAt> = (0..self.machines.len()).collect();
        nodes.shuffle(&mut self.rng);
        nodes
    }

    /// Runs the fault, which hits the first of the nodes.
    fn inflict(&mut self, fault: Fault, mut nodes: Vec<NodeAt>) -> Result<(), String> {
        let node = nodes[0];
        self.count_fault(&fault, &nodes);
        self.busy_until = self.now() + RUSH;
        match fault {
            Fault::Crash => self.replace(&[node], self.setup.has_disks),
            Fault::Destroy => {
                if self.rng.random_bool(0.5) {
                    self.aim_at(node)?;
                }
                self.replace(&[node], false)
            }
            Fault::DestroyZone => {
                nodes.retain(|other| self.setup.zones[*other] == self.setup.zones[node]);
                self.replace(&nodes, false)
            }
            Fault::Leave => {
                self.machines[node].leave();
                self.wait("the shutdown", |world| world.machines[node].has_left())?;
                self.replace(&[node], self.setup.has_disks)
            }
            Fault::Drain => {
                self.machines[node].drain();
                self.wait("the drain", |world| world.machines[node].has_left())?;
                self.replace(&[node], false)
            }
            Fault::Pause => self.pause(node, Self::last),
            Fault::LongPause => self.pause(node, Self::last_for_minutes),
            Fault::Freeze => self.pause(node, |world| world.in_long_steps(&nodes[1..], Self::last)),
            Fault::Starve => self.starve(node),
            Fault::Stall => self.stall(node, nodes[1]),
            Fault::BrokenLink => self.break_link(node, nodes[1]),
            Fault::Damage => self.damage_store(node),
            Fault::Blip => self.blip(node, &nodes[1..]),
            Fault::FullStop => self.stop_all(nodes),
            Fault::CutOff | Fault::Mute | Fault::Deaf => self.cut(fault, node, &nodes[1..]),
            Fault::CutOffAndReplaced => {
                self.set_cut(node, true);
                self.last()?;
                self.replace(&[node], false)
            }
        }
    }

    fn cut(&mut self, fault: Fault, node: NodeAt, others: &[NodeAt]) -> Result<(), String> {
        let holds = self.rng.random_bool(0.5);
        for other in others.iter().map(|other| name(*other)) {
            match fault {
                Fault::Mute => self.sim.partition_oneway(name(node), other),
                Fault::Deaf => self.sim.partition_oneway(other, name(node)),
                _ if holds => self.sim.hold(name(node), other),
                _ => self.sim.partition(name(node), other),
            }
        }
        if self.rng.random_bool(LONG_CUTS) {
            self.pass(LONG_CUT)?;
        }
        // A deaf node is declared down only after it has fenced itself.
        for _ in 0..self.rng.random_range(1..=2) {
            self.last()?;
        }
        others.iter().for_each(|other| self.sim.release(name(node), name(*other)));
        self.journal.note(self.now(), None, "the links work".to_owned());
        Ok(())
    }

    /// Draws the length of a fault. Many end at about the time of the adoption, which Raft mode begins later.
    fn draw_length(&mut self) -> Duration {
        let ms_max = if self.raft.is_some() { 8_000 } else { 6_000 };
        let range = [0..=1_000, 2_200..=3_600, 0..=ms_max, 3_000..=ms_max];
        let range = range[self.rng.random_range(0..range.len())].clone();
        Duration::from_millis(self.rng.random_range(range))
    }

    /// Lets the time of a fault pass.
    fn last(&mut self) -> Result<(), String> {
        let time = self.draw_length();
        self.pass(time.saturating_sub(RUSH))?;
        self.busy_until = self.now() + RUSH;
        self.pass(time.min(RUSH))
    }

    /// Lets minutes pass, in the middle of which the clients rest.
    fn last_for_minutes(&mut self) -> Result<(), String> {
        self.last()?;
        self.manner = Manner::Settling;
        let time = Duration::from_secs(LONG_PAUSES_S[self.rng.random_range(0..LONG_PAUSES_S.len())]);
        let nodes: Vec<NodeAt> = (0..self.machines.len()).collect();
        self.in_long_steps(&nodes, |world| world.pass(time))?;
        self.manner = Manner::Roaming;
        self.last()
    }

    /// Makes each step last [`LONG_STEP`] for the clients and these nodes. The clocks of other nodes fall behind.
    fn in_long_steps(
        &mut self,
        nodes: &[NodeAt],
        pass: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        // The network counts short steps, so every segment must arrive with the next one.
        self.sim.set_max_message_latency(Duration::from_millis(1));
        self.pass(Duration::from_millis(self.latency_ms_max))?;
        self.journal.note(self.now(), None, format!("steps of {LONG_STEP:?} for the nodes {nodes:?}"));
        self.hurried = nodes.to_vec();
        pass(self)?;
        self.hurried.clear();
        self.sim.set_max_message_latency(Duration::from_millis(self.latency_ms_max));
        Ok(())
    }

    fn replace(&mut self, nodes: &[NodeAt], keeps_disk: bool) -> Result<(), String> {
        nodes.iter().for_each(|node| self.crash(*node, keeps_disk));
        self.last()?;
        nodes.iter().for_each(|node| self.start(*node));
        Ok(())
    }

    fn pause(
        &mut self,
        node: NodeAt,
        pass: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        self.set_paused(node, true);
        pass(self)?;
        self.set_paused(node, false);
        Ok(())
    }

    fn starve(&mut self, node: NodeAt) -> Result<(), String> {
        let until = self.now() + Duration::from_secs(2) + self.draw_length();
        while self.now() < until {
            let time = match self.rng.random_bool(0.15) {
                true => self.draw_length(),
                false => Duration::from_millis(self.rng.random_range(STARVED_MS)),
            };
            self.pause(node, |world| world.pass(time))?;
            let slice = self.tick * self.rng.random_range(1..=6_u32);
            self.pass(slice)?;
        }
        Ok(())
    }

    fn stall(&mut self, one: NodeAt, other: NodeAt) -> Result<(), String> {
        let (one, other) = (&*name(one), &*name(other));
        let manner = match self.rng.random_range(0..4) {
            0 => {
                self.sim.partition(one, other);
                "loses everything"
            }
            1 => {
                self.sim.partition_oneway(one, other);
                "loses everything in this direction"
            }
            2 => {
                self.sim.hold(one, other);
                self.passes_datagrams = true;
                "holds TCP only"
            }
            _ => {
                self.sim.hold(one, other);
                "holds everything"
            }
        };
        self.journal.note(self.now(), None, format!("the link from {one} to {other} {manner}"));
        self.last()?;
        self.passes_datagrams = false;
        self.sim.release(one, other);
        self.journal.note(self.now(), None, "the link works".to_owned());
        Ok(())
    }

    fn break_link(&mut self, one: NodeAt, other: NodeAt) -> Result<(), String> {
        let (one, other) = (&*name(one), &*name(other));
        if self.rng.random_bool(0.5) {
            self.sim.partition(one, other);
        } else {
            self.sim.partition_oneway(one, other);
        }
        self.journal.note(self.now(), None, format!("the link from {one} to {other} breaks"));
        self.pass(TUNNEL_WITHIN)?;
        self.rush()?;
        self.manner = Manner::Settling;
        self.wait("the messages across the broken link", Self::is_everything_delivered)?;
        self.manner = Manner::Roaming;
        self.sim.repair(one, other);
        self.journal.note(self.now(), None, "the link works".to_owned());
        // The nodes go back to the direct link meanwhile.
        self.last()
    }

    fn damage_store(&mut self, node: NodeAt) -> Result<(), String> {
        self.machines[node].damage_store();
        if self.rng.random_bool(0.5) {
            self.replace(&[node], true)?;
        } else {
            self.wait_in_steps(self.tick, "the scrub", |world| match world.machines[node].is_superseded() {
                true => Ok(()),
                false => Err(format!("node{node} still serves")),
            })?;
            self.note_death(node, true);
        }
        self.wait("the repair", |world| match world.machines[node].has_damaged_store() {
            true => Err(format!("node{node} still has its damaged store")),
            false => Ok(()),
        })
        .map(drop)
    }

    fn blip(&mut self, node: NodeAt, others: &[NodeAt]) -> Result<(), String> {
        others.iter().for_each(|other| self.sim.hold(name(node), name(*other)));
        self.pass_up_to(BLIP_MS_MAX)?;
        others.iter().for_each(|other| self.sim.release(name(node), name(*other)));
        self.journal.note(self.now(), None, "the links work".to_owned());
        Ok(())
    }

    /// Stops the nodes together or one after the other. Half of the runs start them in the same order.
    fn stop_all(&mut self, mut nodes: Vec<NodeAt>) -> Result<(), String> {
        let at_once = if self.rng.random_bool(0.3) { nodes.len() } else { 1 };
        for group in nodes.chunks(at_once) {
            group.iter().for_each(|node| self.machines[*node].leave());
            for node in group {
                self.wait("a shutdown", |world| world.machines[*node].has_left())?;
                self.crash(*node, true);
            }
            self.pass_up_to(700)?;
        }
        if self.rng.random_bool(0.5) {
            nodes.shuffle(&mut self.rng);
        }
        let pause_ms_max = START_PAUSE_MS_MAX.min(START_PAUSES_MS_MAX / nodes.len() as u64);
        for node in nodes {
            self.pass_up_to(pause_ms_max)?;
            self.start(node);
        }
        Ok(())
    }

    fn has_group_all(&self) -> Result<(), String> {
        let lost = self.find_job(|_, times| times == 0);
        lost.map_or(Ok(()), |job| Err(format!("no member has got {job}")))
    }

    fn has_group_none_twice(&self) -> Result<(), String> {
        let repeated = self.find_job(|sender, times| sender.sends_once() && 1 < times);
        repeated.map_or(Ok(()), |job| Err(format!("several members have got {job} at QoS 2")))
    }

    /// Finds a message of the group by its sender and the number of members that have got it.
    fn find_job(&self, is_meant: impl Fn(&Messenger, usize) -> bool) -> Option<String> {
        let members = || self.messengers.iter().filter(|it| it.role() == Role::Member);
        members().find_map(|sender| {
            let topic = sender.topic();
            let times = |number| members().filter(|it| it.has(&topic, number)).count();
            let number = (0..sender.published()).find(|number| is_meant(sender, times(*number)))?;
            Some(label(&topic, number))
        })
    }
}
