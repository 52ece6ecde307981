//! A run with standbys: nodes die with or without their disks, while persistent clients pass numbers around a ring.
//!
//! Each fault begins when all sessions have their copies, and stays within what those copies cover.

pub mod apps;
mod cluster_disk;
mod contenders;
mod dialer;
mod disk;
mod journal;
mod machine;
mod messenger;
pub mod one_fault;
pub mod paced;
pub mod power_cuts;
mod presence;
mod probes;
pub mod quiet;
pub mod raft;
mod raft_disk;
mod reader;
pub mod replacements;
mod residents;
mod retained;
mod streams;
mod visitor;
mod visits;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::clock;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use self::apps::Apps;
use self::journal::Journal;
use self::machine::{LONG_STEP, Machine, Setup};
use self::messenger::{Manner, Messenger, Role, SILENCE, Step};
use self::presence::Devices;
use self::probes::Probes;
use self::reader::Reader;
use self::streams::Readers;
use self::visits::{DELAY_MAX, Visits};
use crate::entropy;
use crate::history::NodeAt;
use crate::wiring::MESH_PORT;
use crate::world::{Outcome, name};

/// The lengths of a step of the network, of which a seed takes one. Most of a run's cost is in its steps.
const TICKS_MS: [u64; 8] = [1, 2, 4, 4, 5, 5, 5, 5];
const LOOK_PAUSE: Duration = Duration::from_millis(50);
const MESSENGERS: usize = 6;
/// Time limit for copies to be complete, and for messages to arrive, without faults.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);
/// Longest time that a fault lasts.
const FAULT_MS_MAX: u64 = 6_000;
/// The times after a death in which its adoption may be running.
const ADOPTING_MS: RangeInclusive<u64> = 2_000..=3_200;
/// The lengths of the cuts that heal while the nodes declare each other down.
const VERDICT_MS: RangeInclusive<u64> = 2_200..=2_800;
/// The time that a Will gets to reach its holders, for which its CONNACK does not wait.
const WILL_SPREADS_WITHIN: Duration = Duration::from_millis(150);
/// The share of deaths that hit a node while the log of a QoS 2 message is on its way to the standbys.
const AIMED_DEATHS: f64 = 0.7;
/// The longest wait for such a message.
const AIM_MAX: Duration = Duration::from_millis(300);
/// The longest time for which such a node goes on serving the readers of a stream.
const CUT_BEFORE_DEATH_MS_MAX: u64 = 150;
/// The sizes that `--nodes` can give a run. No seed draws one of them.
pub const LARGE_NODES: RangeInclusive<usize> = 6..=32;
pub const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The kinds of run with standbys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The ring and the visitors.
    Copies,
    /// The ring and the applications, with cuts of one node that goes on serving.
    Partitions,
    /// The ring and the contenders, in Raft mode.
    Raft,
    /// The ring, a stream of its messages, and readers.
    Streams,
    /// The ring, with a queue that outgrows the memory of its standbys before a fault.
    LongQueues,
    /// The ring, a shared subscription and retained messages, with a single fault.
    OneFault,
    /// The ring, with a power failure after which one node is late or empty.
    PowerCuts,
    /// The ring, on machines that are replaced one by one.
    Replacements,
    /// A few simple clients, and one fault.
    Quiet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A node dies with its disk, and a new one takes its address.
    Destroy,
    /// Two nodes die with their disks, at once or within the adoption.
    DestroyTwo,
    /// A node dies with its disk, and the others are partitioned while they adopt it. Its clients wait for its successor.
    DestroyAndIsolate,
    /// A node dies with its disk, and an operator forgets it at the first possible moment.
    DestroyAndForget,
    /// A node dies and is adopted. The others are switched off for days, and it returns with its disk after them.
    Absence,
    /// A node dies and returns with its disk.
    Crash,
    /// All nodes die at once and return with their disks.
    Blackout,
    /// A node shuts down and starts again.
    Leave,
    /// A node hands its sessions to the others and shuts down, and a new one takes its address.
    Drain,
    /// A node's tasks stop for a while.
    Pause,
    /// A node is cut off from the others. Its clients stay with it.
    Isolate,
}

impl Fault {
    fn destroys_disk(self) -> bool {
        matches!(self, Self::Destroy | Self::DestroyTwo | Self::DestroyAndIsolate | Self::DestroyAndForget)
    }

    /// Whether it is neither a partition nor the failure of several nodes, so that no exemption applies.
    fn is_single(self) -> bool {
        !self.keeps_clients_in_place() && self != Self::DestroyTwo
    }

    fn keeps_clients_in_place(self) -> bool {
        matches!(self, Self::Isolate | Self::Blackout | Self::DestroyAndIsolate | Self::Absence)
    }
}

struct World {
    setup: Arc<Setup>,
    rng: SmallRng,
    sim: turmoil::Sim<'static>,
    tick: Duration,
    latency_ms_max: u64,
    machines: Vec<Arc<Machine>>,
    messengers: Vec<Messenger>,
    visits: Visits,
    readers: Readers,
    devices: Devices,
    apps: Apps,
    /// Set in runs with one fault.
    probes: Option<Probes>,
    /// The time since which each node is cut off.
    silent_since: BTreeMap<NodeAt, Duration>,
    manner: Manner,
    /// The time until which the clients publish at their full rate.
    busy_until: Duration,
    /// The nodes that take long steps at present.
    hurried: Vec<NodeAt>,
    /// The time by which long steps have outrun the network's clock.
    gained: Duration,
    /// Whether datagrams pass a link that is held.
    passes_datagrams: bool,
    /// A node whose cut has healed, and the time at which the cut began. The node is isolated until it has its links again.
    relinking: Option<(NodeAt, Duration)>,
    journal: Journal,
    faults: BTreeMap<String, u64>,
    /// Set in Raft mode.
    raft: Option<raft::Checks>,
}

/// Runs one seed. The calling thread must be fresh.
///
/// # Errors
///
/// An invariant was violated.
pub fn run(seed: u64, mode: Mode, nodes: Option<usize>) -> Result<Outcome, String> {
    entropy::seed(seed);
    let mut world = World::new(seed, mode, nodes);
    world.run().map_err(|problem| world.explain(seed, &problem))
}

impl World {
    fn new(seed: u64, mode: Mode, nodes: Option<usize>) -> Self {
        let is_raft = mode == Mode::Raft;
        let mut rng = SmallRng::seed_from_u64(seed ^ 0xC091E5);
        let (count, copies, has_disks) =
            (rng.random_range(3..=4), rng.random_range(2..=3), rng.random_bool(0.7));
        let raft = is_raft.then(|| raft::settings(&mut rng));
        let (count, has_disks) =
            if is_raft { (count + usize::from(rng.random_bool(0.2)), true) } else { (count, has_disks) };
        let has_disks = has_disks || mode == Mode::LongQueues;
        let tick = Duration::from_millis(TICKS_MS[rng.random_range(0..TICKS_MS.len())]);
        let nodes = nodes.unwrap_or(count);
        Self::with(seed, rng, Setup { copies, has_disks, raft, ..Setup::new(mode, nodes) }, tick)
    }

    fn with(seed: u64, mut rng: SmallRng, setup: Setup, tick: Duration) -> Self {
        let (count, setup) = (setup.nodes, Arc::new(setup));
        let latency_ms_max = rng.random_range(1..=20);
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(tick)
            .simulation_duration(Duration::from_secs(600))
            .min_message_latency(Duration::from_micros(100))
            .max_message_latency(Duration::from_millis(latency_ms_max))
            .tcp_capacity(4_096)
            .udp_capacity(1_024)
            .build();
        let seeds: Vec<String> =
            (0..count).map(|node| format!("{}:{MESH_PORT}", sim.lookup(name(node).as_str()))).collect();
        let machines: Vec<Arc<Machine>> =
            (0..count).map(|node| Arc::new(Machine::new(node, seeds.clone(), Arc::clone(&setup)))).collect();
        for (node, machine) in machines.iter().cloned().enumerate() {
            sim.host(name(node).as_str(), move || Arc::clone(&machine).run());
        }
        let (messengers, mut visits, faults) = (Vec::new(), Visits::new(seed), BTreeMap::new());
        visits.is_on &= setup.mode == Mode::Copies;
        let manner = Manner::Settling;
        Self {
            rng,
            sim,
            tick,
            latency_ms_max,
            machines,
            messengers,
            visits,
            readers: Readers::default(),
            devices: Devices::new(seed),
            apps: Apps::new(seed),
            probes: (setup.mode == Mode::OneFault).then(|| Probes::new(seed, count)),
            silent_since: BTreeMap::new(),
            manner,
            busy_until: Duration::MAX,
            hurried: Vec::new(),
            gained: Duration::ZERO,
            passes_datagrams: false,
            relinking: None,
            journal: Journal::new("FLOCK".to_owned()),
            faults,
            raft: setup.raft.is_some().then(raft::Checks::default),
            setup,
        }
    }

    fn run(&mut self) -> Result<Outcome, String> {
        self.wait("the start", Self::has_all_copies)?;
        let hears_all = self.rng.random_bool(0.2) && self.setup.mode != Mode::LongQueues;
        let messenger = |number| Messenger::new(number, Role::Ring { count: MESSENGERS, hears_all });
        self.messengers = (0..MESSENGERS).map(messenger).collect();
        self.wait("the subscriptions", Self::is_everybody_connected)?;
        self.add_devices()?;
        if matches!(self.setup.mode, Mode::Copies | Mode::Partitions) {
            self.add_apps(false)?;
        }
        self.apps.demands.wills = self.setup.mode == Mode::Partitions;
        let mut healed_in = Duration::ZERO;
        for _ in 0..self.rng.random_range(1..=3) {
            self.manner = Manner::Roaming;
            if self.setup.mode == Mode::Streams {
                self.add_reader();
                self.pass_up_to(2_000)?;
                self.add_reader();
            }
            self.pass_up_to(1_000)?;
            self.disturb()?;
            healed_in = healed_in.max(self.wait_for_copies("the copies after a fault")?);
            self.visits.vanish(self.now());
            self.check_presence()?;
            self.devices.cut_off = None;
            self.check_sessions()?;
            self.wait("the Wills", |world| world.are_visitors_heard(false))?;
            self.messengers.iter_mut().for_each(|messenger| messenger.set_disturbed(false));
        }
        if self.setup.mode == Mode::Streams {
            self.add_reader();
        }
        self.manner = Manner::Settling;
        self.wait("the last messages", Self::is_everything_delivered)?;
        self.wait("the delayed messages", |world| world.are_visitors_heard(true))?;
        // Long enough for adopted sessions to merge or end, which may bring repetitions.
        self.pass(Duration::from_secs(2))?;
        self.check_sessions()?;
        self.are_visitors_heard(true)?;
        self.check_apps()?;
        self.check_last_presence()?;
        Ok(self.outcome(healed_in))
    }

    fn now(&self) -> Duration {
        self.sim.elapsed() + self.gained
    }

    fn is_large(&self) -> bool {
        LARGE_NODES.contains(&self.setup.nodes)
    }

    /// Describes a failed run.
    fn explain(&self, seed: u64, problem: &str) -> String {
        let Setup { nodes, copies, has_disks, raft, .. } = &*self.setup;
        let raft = raft.as_ref().map(|raft| format!(", isolated {:?}", raft.isolated)).unwrap_or_default();
        let journals = self
            .messengers
            .iter()
            .map(|it| &it.journal)
            .chain(self.devices.journals())
            .chain(self.apps.journals());
        let story =
            self.journal.explain(problem, journals.chain(self.probes.iter().flat_map(Probes::journals)));
        format!(
            "seed {seed} ({nodes} nodes, {copies} copies, disks {has_disks}{raft}, {:?}): {story}",
            self.faults
        )
    }

    /// Records the start of a fault, which hits the first of the nodes.
    fn count_fault(&mut self, fault: &impl std::fmt::Debug, nodes: &[NodeAt]) {
        *self.faults.entry(format!("{fault:?}")).or_default() += 1;
        self.apps.on_fault(self.now());
        let standbys: Vec<_> = self.machines.iter().map(|it| it.standbys(&self.machines)).collect();
        let text = format!("{fault:?} of node{}; the standbys of each node are {standbys:?}", nodes[0]);
        self.journal.note(self.now(), None, text);
    }

    fn outcome(&self, healed_in: Duration) -> Outcome {
        let messages = self.messengers.iter().map(Messenger::published).sum();
        let (ring, readers) = (self.messengers.iter(), self.readers.all.iter());
        let deliveries =
            ring.clone().map(Messenger::deliveries).chain(readers.clone().map(Reader::deliveries)).sum();
        let simulated = self.now();
        let fingerprints = ring.map(Messenger::fingerprint).chain(readers.map(Reader::fingerprint));
        let fingerprint = fingerprints.fold(0, |sum: u64, it| sum.rotate_left(7) ^ it);
        let faults = self.faults.clone();
        Outcome { fingerprint, messages, deliveries, promised: messages, faults, healed_in, simulated }
    }

    fn ring_faults(&self) -> Vec<Fault> {
        let mut kinds = vec![Fault::Destroy, Fault::Leave, Fault::Pause, Fault::Isolate];
        kinds.extend([Fault::DestroyAndIsolate, Fault::DestroyAndForget]);
        kinds.extend(
            [Fault::Crash, Fault::Blackout, Fault::Absence].into_iter().filter(|_| self.setup.has_disks),
        );
        kinds.extend((self.setup.copies == 3).then_some(Fault::DestroyTwo));
        kinds
    }

    fn disturb(&mut self) -> Result<(), String> {
        let kinds = match self.setup.mode {
            Mode::Copies
            | Mode::Raft
            | Mode::OneFault
            | Mode::PowerCuts
            | Mode::Replacements
            | Mode::Quiet => self.ring_faults(),
            Mode::Partitions => vec![Fault::Isolate],
            Mode::Streams => self.stream_faults(),
            Mode::LongQueues => {
                vec![
                    Fault::Destroy,
                    Fault::DestroyAndForget,
                    Fault::Crash,
                    Fault::Leave,
                    Fault::Drain,
                    Fault::Pause,
                ]
            }
        };
        let fault = kinds.choose(&mut self.rng).copied().unwrap_or(Fault::Destroy);
        if fault.keeps_clients_in_place() {
            self.manner = Manner::Staying;
            self.wait("the connections", Self::is_everybody_connected)?;
            self.pass_up_to(500)?;
        }
        let victim = match self.setup.mode {
            Mode::Copies
            | Mode::Partitions
            | Mode::Raft
            | Mode::OneFault
            | Mode::PowerCuts
            | Mode::Replacements
            | Mode::Quiet => None,
            Mode::Streams => Some(self.stream_victim(fault)?),
            Mode::LongQueues => Some(self.grow_queue()?),
        };
        self.wait_for_copies("the copies before a fault")?;
        let mut nodes: Vec<NodeAt> = (0..self.machines.len()).collect();
        nodes.shuffle(&mut self.rng);
        if self.is_large() {
            nodes.sort_by_key(|node| !self.messengers.iter().any(|it| it.was_last_served_by(*node)));
        }
        nodes.sort_by_key(|node| Some(*node) != victim);
        if self.visits.is_on {
            self.receive_visitors(nodes[0])?;
        } else if fault.destroys_disk() && self.rng.random_bool(AIMED_DEATHS) {
            if victim.is_none() {
                nodes.sort_by_key(|node| !self.messengers.iter().any(|it| it.sends_once_to(*node)));
            }
            self.aim_at(nodes[0])?;
        }
        let node = nodes[0];
        self.messengers.iter_mut().for_each(|messenger| messenger.set_disturbed(!fault.is_single()));
        self.visits.is_strict = fault.is_single();
        self.count_fault(&fault, &nodes);
        match fault {
            Fault::Destroy => self.kill(&nodes[..1], false),
            Fault::DestroyTwo => {
                self.visits.doubt(self.now()..self.now() + DELAY_MAX);
                self.kill(&nodes[..2], false)
            }
            Fault::DestroyAndIsolate => {
                self.crash(node, false);
                self.visits.split_holders();
                let time = Duration::from_millis(self.rng.random_range(ADOPTING_MS));
                self.visits.doubt(self.now()..self.now() + time);
                self.pass(time)?;
                self.interrupt(|world, is_on| world.set_cut(nodes[1], is_on))?;
                self.start(node);
                Ok(())
            }
            Fault::DestroyAndForget => {
                let id = self.machines[node].id();
                self.machines[nodes[1]].forget(id);
                self.crash(node, false);
                self.wait("the operator", |world| world.machines[nodes[1]].has_forgotten(id))?;
                self.pass_up_to(1_000)?;
                self.start(node);
                Ok(())
            }
            Fault::Absence => self.be_absent(node, &nodes[1..]),
            Fault::Crash => self.kill(&nodes[..1], true),
            Fault::Blackout => self.kill(&nodes, true),
            Fault::Drain => {
                self.machines[node].drain();
                self.wait("the drain", |world| world.machines[node].has_left())?;
                self.kill(&nodes[..1], false)
            }
            Fault::Leave => {
                self.machines[node].leave();
                self.wait("the shutdown", |world| world.machines[node].has_left())?;
                self.kill(&nodes[..1], self.setup.has_disks)
            }
            Fault::Pause => self.interrupt(|world, is_on| world.set_paused(node, is_on)),
            Fault::Isolate => {
                self.devices.cut_off = Some(node);
                let began = self.now();
                self.interrupt(|world, is_on| {
                    world.set_cut(node, is_on);
                    world.relinking = (!is_on).then_some((node, began));
                })
            }
        }
    }

    /// Keeps a messenger away until a standby has put some of its queue on disk, and a while longer. Returns its node.
    fn grow_queue(&mut self) -> Result<NodeAt, String> {
        let sender = self.rng.random_range(0..MESSENGERS);
        let absent = (sender + 1) % MESSENGERS;
        self.wait("a messenger", |world| world.messengers[absent].is_served())?;
        let now = self.now();
        self.messengers[absent].stay_away(now, Duration::MAX);
        let spilled = |world: &Self| world.machines.iter().map(|it| it.spilled_copies()).sum::<u64>();
        let before = spilled(self);
        self.messengers[sender].set_padding(true);
        self.wait("a long queue", |world| {
            if before < spilled(world) { Ok(()) } else { Err("no standby has used its disk".to_owned()) }
        })?;
        self.pass_up_to(2_000)?;
        // The copy of a spool stays in memory, so messages are small during the fault.
        self.messengers[sender].set_padding(false);
        let (now, time) = (self.now(), Duration::from_millis(self.rng.random_range(0..=FAULT_MS_MAX)));
        Ok(self.messengers[absent].stay_away(now, now + time))
    }

    /// Returns at the moment at which the last errand is acknowledged.
    fn receive_visitors(&mut self, victim: NodeAt) -> Result<(), String> {
        self.visits.bring_will(self.now(), &self.machines, victim);
        self.wait("a visitor", |world| world.visits.are_done())?;
        self.pass(WILL_SPREADS_WITHIN)?;
        self.visits.bring_errands(self.now(), &self.machines, victim);
        self.wait_in_steps(self.tick, "the visitors", |world| world.visits.are_done()).map(drop)
    }

    /// Cuts the node off while the log of a QoS 2 message is on its way to the standbys, if such a message comes soon.
    fn aim_at(&mut self, victim: NodeAt) -> Result<(), String> {
        self.apps.on_fault(self.now());
        self.pass_until_change(|world| -> usize {
            world.messengers.iter().filter(|it| it.sends_once_to(victim)).map(Messenger::published).sum()
        })?;
        self.pass_until_change(|world| world.machines[victim].log_bytes())?;
        // Most segments take a small part of the longest latency.
        self.pass_up_to(self.latency_ms_max / 4)?;
        self.set_cut(victim, true);
        if self.setup.mode == Mode::Streams {
            self.pass_up_to(CUT_BEFORE_DEATH_MS_MAX)?;
        }
        Ok(())
    }

    fn pass_until_change<T: PartialEq>(&mut self, look: impl Fn(&Self) -> T) -> Result<(), String> {
        let (before, until) = (look(self), self.now() + AIM_MAX);
        while look(self) == before && self.now() < until {
            self.pass(self.tick)?;
        }
        Ok(())
    }

    /// Turns a fault on and off that ends no process.
    fn interrupt(&mut self, set: impl Fn(&mut Self, bool)) -> Result<(), String> {
        let is_aimed = self.setup.mode == Mode::Partitions && self.rng.random_bool(0.5);
        let time = Duration::from_millis(self.rng.random_range(if is_aimed {
            VERDICT_MS
        } else {
            0..=FAULT_MS_MAX
        }));
        self.visits.doubt(self.now()..self.now() + time + SILENCE);
        set(self, true);
        self.pass(time)?;
        set(self, false);
        self.pass(SILENCE)?;
        let counts: Vec<usize> = self.messengers.iter().map(Messenger::published).collect();
        let has_arrived = |world: &Self| {
            let has_all = |receiver: &Messenger| {
                let mut senders =
                    world.messengers.iter().zip(&counts).filter(|(it, _)| it.is_served().is_ok());
                senders.try_for_each(|(sender, count)| receiver.has_first_of(sender, *count))
            };
            world.messengers.iter().filter(|it| it.is_served().is_ok()).try_for_each(has_all)
        };
        self.wait("the streams after a fault", has_arrived).map(drop)
    }

    /// Kills the nodes, and starts each again after a while.
    fn kill(&mut self, nodes: &[NodeAt], keeps_disk: bool) -> Result<(), String> {
        for node in nodes {
            self.crash(*node, keeps_disk);
            if !keeps_disk && self.rng.random_bool(0.5) {
                self.pass_up_to(3_000)?;
            }
        }
        for node in nodes {
            let pause_ms_max = if self.rng.random_bool(0.5) { 300 } else { FAULT_MS_MAX };
            self.pass_up_to(pause_ms_max / nodes.len() as u64)?;
            self.start(*node);
        }
        Ok(())
    }

    fn crash(&mut self, node: NodeAt, keeps_disk: bool) {
        // A power failure loses the segments in flight, and closes no connection.
        if self.rng.random_bool(if self.setup.has_refusals { 0.2 } else { 0.6 }) {
            self.set_cut(node, true);
        } else if self.setup.has_refusals {
            // A crashed host would leave a dial unanswered. Only one that cannot be delivered is refused.
            for other in (0..self.machines.len()).filter(|other| *other != node) {
                self.sim.partition_oneway(name(other), name(node));
            }
        }
        self.note_death(node, keeps_disk);
        self.sim.crash(name(node));
        self.machines[node].on_killed(keeps_disk);
    }

    /// Tells the checks that a node has ended without a shutdown.
    fn note_death(&mut self, node: NodeAt, keeps_disk: bool) {
        self.visits.doubt(self.now()..self.now());
        let silent_since = self.silent_since.get(&node).copied().unwrap_or(self.now());
        self.devices.on_died(node, silent_since);
        self.apps.on_died(node, silent_since);
        if keeps_disk && self.setup.has_disks {
            self.apps.on_stored(node);
        }
        let disk = if keeps_disk { "keeps its disk" } else { "leaves nothing" };
        self.journal.note(self.now(), None, format!("node{node} ends and {disk}"));
    }

    fn start(&mut self, node: NodeAt) {
        self.set_cut(node, false);
        self.sim.bounce(name(node));
        self.journal.note(self.now(), None, format!("node{node} starts"));
    }

    fn set_paused(&mut self, node: NodeAt, is_paused: bool) {
        self.journal.note(
            self.now(),
            None,
            format!("node{node} {}", if is_paused { "pauses" } else { "resumes" }),
        );
        self.machines[node].set_paused(is_paused);
    }

    /// Restarts the nodes that ask for it, as the program does.
    fn start_anew(&mut self) {
        for (node, machine) in self.machines.iter().enumerate().filter(|(_, it)| it.must_restart()) {
            self.journal.note(self.now(), None, format!("node{node} starts anew"));
            *self.faults.entry("(started anew)".to_owned()).or_default() += 1;
            if self.setup.has_disks {
                self.apps.on_stored(node);
            }
            self.sim.crash(name(node));
            machine.on_killed(self.setup.has_disks);
            self.sim.bounce(name(node));
        }
    }

    /// Runs [`Fault::Absence`]. All messages are delivered before the days pass, since a spool drops such old ones.
    fn be_absent(&mut self, node: NodeAt, others: &[NodeAt]) -> Result<(), String> {
        self.crash(node, true);
        self.pass(Duration::from_secs(4))?;
        self.manner = Manner::Settling;
        self.wait("the messages without a node", Self::is_everything_delivered)?;
        self.pass(Duration::from_secs(1))?;
        self.manner = Manner::Staying;
        others.iter().for_each(|other| self.crash(*other, true));
        clock::skip_ms(self.rng.random_range(1..=90) * DAY_MS);
        others.iter().for_each(|other| self.start(*other));
        self.pass(Duration::from_secs(1))?;
        self.wait("the clients after the days", Self::is_everybody_connected)?;
        self.manner = Manner::Roaming;
        self.start(node);
        self.visits.vanish(self.now());
        // A node doubts its clock after such a leap, so the delayed messages have no known due time.
        self.wait("the delayed messages after the days", |world| world.are_visitors_heard(true)).map(drop)
    }

    fn set_cut(&mut self, node: NodeAt, is_cut: bool) {
        let since = self.silent_since.remove(&node).unwrap_or(self.now());
        self.silent_since.extend(is_cut.then_some((node, since)));
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            match is_cut {
                true => self.sim.partition(name(node), name(other)),
                false => self.sim.repair(name(node), name(other)),
            }
        }
    }

    fn pass_up_to(&mut self, ms_max: u64) -> Result<(), String> {
        let time = Duration::from_millis(self.rng.random_range(0..=ms_max));
        self.pass(time)
    }

    fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.now() + time;
        while self.now() < end {
            let now = self.now();
            let length = if self.hurried.is_empty() { self.tick } else { LONG_STEP };
            let step = Step { now, length, manner: self.manner, is_busy: now < self.busy_until };
            for messenger in &mut self.messengers {
                let outcome = messenger.step(step, &self.machines, &mut self.rng);
                outcome.map_err(|problem| format!("at {now:?}: {problem}"))?;
            }
            self.readers.step(now, self.manner, &self.machines, &mut self.rng)?;
            self.visits.step(now, &self.machines)?;
            self.devices.step(step, &self.machines)?;
            self.apps.step(step, self.setup.mode == Mode::Partitions, &self.machines)?;
            let peers = self.machines.len() - 1;
            if let Some((node, began)) =
                self.relinking.take_if(|(node, _)| self.machines[*node].links() == peers)
            {
                self.apps.on_cut_healed(node, began);
            }
            self.probes.iter_mut().try_for_each(|probes| probes.step(step, &self.machines))?;
            if let Some(checks) = &mut self.raft {
                checks.step(now, self.tick, &self.machines, &mut self.rng)?;
            }
            if self.passes_datagrams {
                self.sim.links(|links| {
                    let datagrams =
                        links.flatten().filter(|sent| matches!(sent.protocol(), turmoil::Protocol::Udp(_)));
                    datagrams.for_each(|sent| sent.deliver());
                });
            }
            self.hurried.iter().for_each(|node| self.machines[*node].hurry());
            self.sim.step().map_err(|error| error.to_string())?;
            self.gained += length - self.tick;
            clock::skip_ms((length - self.tick).as_millis() as u64);
            self.start_anew();
        }
        Ok(())
    }

    /// Lets time pass until the check holds, and returns that time.
    fn wait(&mut self, what: &str, check: impl Fn(&Self) -> Result<(), String>) -> Result<Duration, String> {
        self.wait_in_steps(LOOK_PAUSE, what, check)
    }

    fn wait_in_steps(
        &mut self,
        step: Duration,
        what: &str,
        check: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<Duration, String> {
        let start = self.now();
        loop {
            let waited = self.now() - start;
            match check(self) {
                Ok(()) => return Ok(waited),
                Err(problem) if SETTLED_WITHIN < waited => {
                    return Err(format!("waited for {what}: {problem}"));
                }
                Err(_) => self.pass(step)?,
            }
        }
    }

    fn members(&self) -> impl Iterator<Item = &Arc<Machine>> {
        self.machines.iter().filter(|machine| !machine.is_off())
    }

    fn has_all_copies(&self) -> Result<(), String> {
        self.has_standbys().and_then(|()| self.has_converged())
    }

    fn has_converged(&self) -> Result<(), String> {
        self.members().try_for_each(|machine| machine.has_converged())
    }

    fn has_standbys(&self) -> Result<(), String> {
        let ids: Vec<_> = self.members().map(|machine| machine.id()).collect();
        self.members().try_for_each(|machine| machine.has_standbys(&ids))
    }

    fn is_everybody_connected(&self) -> Result<(), String> {
        self.readers.all.iter().try_for_each(Reader::is_served)?;
        self.messengers.iter().try_for_each(Messenger::is_served)
    }

    fn is_everything_delivered(&self) -> Result<(), String> {
        self.is_everybody_connected()?;
        self.probes.iter().try_for_each(Probes::are_complete)?;
        let has_all =
            |receiver: &Messenger| self.messengers.iter().try_for_each(|it| receiver.has_all_of(it));
        self.messengers.iter().try_for_each(has_all)?;
        let has_read_all = |reader: &Reader| self.messengers.iter().try_for_each(|it| reader.has_all_of(it));
        self.readers.all.iter().try_for_each(has_read_all)
    }

    fn are_visitors_heard(&self, with_delayed: bool) -> Result<(), String> {
        self.messengers.iter().try_for_each(|messenger| self.visits.are_heard_by(messenger, with_delayed))
    }

    /// Checks that every client has one session, and that no node has lost count of a message.
    fn check_sessions(&mut self) -> Result<(), String> {
        let is_single = |world: &Self| {
            let sessions: i64 = world.machines.iter().map(|machine| machine.sessions()).sum();
            let readers = world.readers.all.iter().filter(|it| it.has_session()).count();
            let workers = usize::from(world.setup.mode == Mode::Streams);
            let simple = world.devices.sessions()
                + world.apps.sessions()
                + world.probes.as_ref().map_or(0, Probes::sessions);
            let expected =
                (world.messengers.len() + world.visits.sessions() + readers + workers + simple) as i64;
            if sessions == expected { Ok(()) } else { Err(format!("there are {sessions}, not {expected}")) }
        };
        self.wait("one session for each client", is_single)?;
        self.members().try_for_each(|machine| machine.is_balanced())
    }
}
