//! One run: a cluster with busy clients, seeded faults, a fault-free phase, and then the checks.

mod devices;
mod faults;
mod roaming;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::Qos;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use self::faults::{FAULTS, Fault, Later};
use crate::air::Air;
use crate::check;
use crate::device::Devices;
use crate::entropy;
use crate::history::{History, Life, NodeAt};
use crate::host::{Act, Command, Slot, run as run_host};
use crate::roamer::Roamers;
use crate::wiring::MESH_PORT;

/// Share of runs that end with a two-way partition long enough for all nodes to detect.
const DIVIDED: f64 = 0.3;
/// The time after the convergence in which the nodes close the connections that have a gap.
const GAPS_CLOSED_WITHIN: Duration = Duration::from_millis(1_500);
/// Share of runs that have clients that do not wait.
const WITH_DEVICES: f64 = 0.1;
const TICK: Duration = Duration::from_millis(1);
/// Time limit for convergence without faults, both at startup and after healing.
const CONVERGED_WITHIN: Duration = Duration::from_secs(6);
/// Time limit for messages in flight to arrive without faults. Simulated TCP does not retransmit lost
/// segments, so both ends must first detect the stall.
const SETTLED_WITHIN: Duration = Duration::from_secs(12);

/// Interval at which the simulated operator checks the nodes.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

const FILTERS: [&str; 8] = ["a", "b", "a/1", "a/2", "a/+", "a/#", "+/1", "#"];
/// Time limit for retained messages to converge after healing: two digests and a reply.
const RETAINED_WITHIN: Duration = Duration::from_secs(8);
const TOPICS: [&str; 5] = ["a", "b", "a/1", "a/2", "b/1"];
const CLIENTS: RangeInclusive<u32> = 0..=3;

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// Hash of all events, to compare two runs.
    pub fingerprint: u64,
    /// Messages published.
    pub messages: usize,
    /// Messages that arrived.
    pub deliveries: usize,
    /// Copies that the SUBACK promise covered.
    pub promised: usize,
    /// Faults by kind.
    pub faults: BTreeMap<String, u64>,
    /// Time from the end of the faults to convergence.
    pub healed_in: Duration,
    /// Simulated time.
    pub simulated: Duration,
}

/// One run's world.
struct World {
    seed: u64,
    rng: SmallRng,
    sim: turmoil::Sim<'static>,
    slots: Vec<Arc<Slot>>,
    history: Arc<Mutex<History>>,
    /// Clients that go from node to node.
    roamers: Arc<Roamers>,
    /// Clients that do not wait, in some runs.
    devices: Option<Devices>,
    /// Incarnations that have a subscriber to the devices' topics.
    followed: BTreeSet<(Life, u32)>,
    /// Fault injection for datagrams.
    air: Arc<Air>,
    /// Nodes that are down on purpose: crashed, leaving or not yet started.
    down: BTreeSet<NodeAt>,
    /// A node that is started after the others, who do not know of it.
    late: Option<NodeAt>,
    /// Address pairs between which TCP is blocked.
    streams_cut: BTreeSet<(IpAddr, IpAddr)>,
    /// Scheduled events and their times.
    planned: Vec<(Duration, Later)>,
    /// Incarnations that the operator will restart.
    condemned: BTreeSet<Life>,
    /// Which kinds of faults this run has.
    kinds: Vec<Fault>,
    latency_max: Duration,
    /// The cluster has recovered from all faults so far, so nothing excuses a second session.
    has_recovered: bool,
}

/// Runs one seed. Without `has_incarnations` a restarted node reuses its incarnation number. The calling
/// thread must be fresh, because its hash keys are part of the run.
///
/// # Errors
///
/// An invariant was violated.
pub fn run(seed: u64, has_incarnations: bool) -> Result<Outcome, String> {
    entropy::seed(seed);
    let mut world = World::new(seed, has_incarnations);
    let outcome = world.run();
    outcome.map_err(|problem| format!("seed {seed}: {problem}"))
}

/// Whether the run of this seed has devices.
pub fn has_devices(seed: u64) -> bool {
    SmallRng::seed_from_u64(seed ^ 0xDE5C).random_bool(WITH_DEVICES)
}

impl World {
    fn new(seed: u64, has_incarnations: bool) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0xF10C);
        let count = rng.random_range(3..=5_usize);
        let latency_max = Duration::from_millis(rng.random_range(1..=20));
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(TICK)
            .simulation_duration(Duration::from_secs(600))
            .min_message_latency(Duration::from_micros(100))
            .max_message_latency(latency_max)
            .tcp_capacity(4_096)
            .udp_capacity(1_024)
            .build();
        let ips: Vec<IpAddr> = (0..count).map(|node| sim.lookup(name(node).as_str())).collect();
        let addresses: Vec<String> = ips.iter().map(|ip| format!("{ip}:{MESH_PORT}")).collect();
        let late = rng.random_bool(0.3).then(|| count - 1);
        let firsts = &addresses[..count - usize::from(late.is_some())];
        let one_seed = &firsts[rng.random_range(0..firsts.len())..][..1];
        let air = Arc::new(Air::new(seed));
        let history = Arc::new(Mutex::new(History::default()));
        let roamers = Arc::new(Roamers::new());
        let slots: Vec<Arc<Slot>> = ips
            .iter()
            .enumerate()
            .map(|(node, ip)| {
                let seeds = if late == Some(node) { one_seed } else { firsts }.to_vec();
                Arc::new(Slot::new(
                    node,
                    *ip,
                    seeds,
                    has_incarnations,
                    Arc::clone(&air),
                    (Arc::clone(&history), Arc::clone(&roamers)),
                ))
            })
            .collect();
        roamers.set_slots(slots.iter().map(Arc::downgrade).collect());
        for slot in &slots {
            let slot = Arc::clone(slot);
            sim.host(name(slot.node).as_str(), move || run_host(Arc::clone(&slot)));
        }
        // Each run uses a random subset of fault kinds, so that one kind cannot mask the effects of another.
        let kinds = FAULTS.iter().map(|(fault, _)| *fault).filter(|_| rng.random_bool(0.4)).collect();
        let down: BTreeSet<NodeAt> = late.into_iter().collect();
        for node in &down {
            sim.crash(name(*node));
        }
        let (streams_cut, planned, condemned) = (BTreeSet::new(), Vec::new(), BTreeSet::new());
        Self {
            seed,
            rng,
            sim,
            slots,
            history,
            roamers,
            devices: has_devices(seed).then(|| Devices::new(seed)),
            followed: BTreeSet::new(),
            air,
            down,
            late,
            streams_cut,
            planned,
            condemned,
            kinds,
            latency_max,
            has_recovered: false,
        }
    }

    fn run(&mut self) -> Result<Outcome, String> {
        self.converge("after the start")?;
        self.note_recovery();
        let chaos = Duration::from_millis(self.rng.random_range(4_000..=15_000));
        self.disturb(chaos)?;
        if self.rng.random_bool(DIVIDED) {
            self.divide()?;
        }
        self.heal();
        let healed_in = self.converge("after everything had healed")?;
        self.await_closes_after_gaps()?;
        self.await_single()?;
        self.settle_devices()?;
        self.gather(false)?;
        self.look_back()?;
        self.stroll()?;
        self.ask()?;
        check::ledger(&self.slots, &self.history.lock())?;
        self.look_at_retained()?;
        Ok(self.outcome(healed_in))
    }

    /// A node that expects another report of a gap delays its closes, for at most `cluster.dead_after`.
    fn await_closes_after_gaps(&mut self) -> Result<(), String> {
        self.pass(GAPS_CLOSED_WITHIN)?;
        let running = self.slots.iter().filter_map(|slot| slot.running());
        let delay = running.map(|node| node.cluster.continuity().close_delay()).max().unwrap_or_default();
        if delay.is_zero() { Ok(()) } else { self.pass(delay + GAPS_CLOSED_WITHIN) }
    }

    fn outcome(&self, healed_in: Duration) -> Outcome {
        let history = self.history.lock();
        Outcome {
            fingerprint: history.fingerprint,
            messages: history.messages.len(),
            deliveries: history.deliveries.len(),
            promised: check::promised(&history).len(),
            faults: history.faults.clone(),
            healed_in,
            simulated: self.sim.elapsed(),
        }
    }

    /// Checks the fault phase. Every invariant that must hold under faults is listed here.
    fn look_back(&self) -> Result<(), String> {
        let (slots, history, roamers) = (&self.slots, self.history.lock(), &self.roamers);
        check::promises(slots, &history)?;
        check::routes(slots, &history, roamers)?;
        check::alarms(slots)?;
        check::devices::in_order(&history)?;
        check::devices::wills(&history)?;
        check::sessions::moves(slots, &history)
    }

    fn step(&mut self) -> Result<(), String> {
        self.let_datagrams_through();
        self.step_devices();
        self.sim.step().map_err(|error| error.to_string())?;
        self.end_those_who_left();
        if let Some(number) = self.roamers.look_for_doubled(&self.history).filter(|_| self.has_recovered) {
            return Err(format!(
                "without a fault roamer{number} has sessions at {:?}",
                self.roamers.holders(number)
            ));
        }
        let impossible = self.history.lock().impossible.pop();
        impossible.map_or(Ok(()), Err)
    }

    fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Waits until every node reports convergence. Nodes that learn that they were forgotten are restarted
    /// first.
    fn converge(&mut self, when: &str) -> Result<Duration, String> {
        let mut start = self.sim.elapsed();
        let mut disagreement = String::new();
        while self.sim.elapsed() - start < CONVERGED_WITHIN {
            self.pass(Duration::from_millis(20))?;
            check::forgotten(&self.slots, &self.history.lock())?;
            if self.replace_forgotten() {
                start = self.sim.elapsed();
            }
            match check::convergence(&self.slots, &self.down) {
                Ok(()) => return Ok(self.sim.elapsed() - start),
                Err(difference) => disagreement = difference,
            }
        }
        Err(format!("not converged {CONVERGED_WITHIN:?} {when}: {disagreement}"))
    }

    /// Waits until everything that was sent has arrived.
    fn settle(&mut self) -> Result<(), String> {
        let start = self.sim.elapsed();
        loop {
            // Let the clients execute their commands, so that the resulting copies are queued.
            self.pass(Duration::from_millis(100))?;
            let waiting = check::unacknowledged(&self.slots);
            if waiting == 0 {
                return self.pass(Duration::from_millis(100));
            }
            if SETTLED_WITHIN < self.sim.elapsed() - start {
                return Err(format!(
                    "{waiting} copies are still under way after {SETTLED_WITHIN:?} without faults"
                ));
            }
        }
    }

    /// Runs the workload with faults for `time`.
    fn disturb(&mut self, time: Duration) -> Result<(), String> {
        let end = self.sim.elapsed() + time;
        let pause_max = self.rng.random_range(2..=60);
        let fault_pause_max = self.rng.random_range(100..=2_000);
        let mut work_at = self.sim.elapsed();
        let mut look_at = self.sim.elapsed();
        let roam_pause_max = self.rng.random_range(20..=800);
        let mut roam_at = self.sim.elapsed();
        let mut fault_at = self.sim.elapsed() + Duration::from_millis(300);
        if let Some(late) = self.late {
            let after = Duration::from_millis(self.rng.random_range(200..=8_000));
            self.plan(after, Later::Restart(late));
        }
        while self.sim.elapsed() < end {
            let now = self.sim.elapsed();
            if work_at <= now {
                self.work();
                work_at = now + Duration::from_millis(self.rng.random_range(1..=pause_max));
            }
            if roam_at <= now {
                self.roam();
                roam_at = now + Duration::from_millis(self.rng.random_range(1..=roam_pause_max));
            }
            if look_at <= now {
                self.note_recovery();
            }
            if fault_at <= now {
                self.fault();
                fault_at = now + Duration::from_millis(self.rng.random_range(50..=fault_pause_max));
            }
            self.act_in_time();
            if look_at <= now {
                self.look_after_forgotten()?;
                look_at = now + LOOK_PAUSE;
            }
            self.step()?;
        }
        Ok(())
    }

    /// Notices that every fault is over, all nodes agree, and no move from that time is unfinished.
    fn note_recovery(&mut self) {
        self.has_recovered = self.has_recovered
            || self.planned.is_empty()
                && self.down.is_empty()
                && !self.slots.iter().any(|slot| slot.is_moving_sessions())
                && self.roamers.look_for_doubled(&self.history).is_none()
                && check::convergence(&self.slots, &self.down).is_ok();
    }

    /// Checks that forgotten incarnations stay out, and schedules the restart of each forgotten node.
    fn look_after_forgotten(&mut self) -> Result<(), String> {
        check::forgotten(&self.slots, &self.history.lock())?;
        for life in self.forgotten_lives() {
            if self.condemned.insert(life) {
                let after = Duration::from_millis(self.rng.random_range(20..=4_000));
                self.plan(after, Later::Replace(life));
            }
        }
        Ok(())
    }

    fn work(&mut self) {
        let slot = &self.slots[self.rng.random_range(0..self.slots.len())];
        let client = *CLIENTS.start() + self.rng.random_range(CLIENTS) + 10 * slot.node as u32;
        let qos = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce][self.rng.random_range(0..3_usize)];
        let filter = FILTERS[self.rng.random_range(0..FILTERS.len())];
        let topic = TOPICS[self.rng.random_range(0..TOPICS.len())];
        let act = match self.rng.random_range(0..10) {
            0..3 => Act::Subscribe { filter, qos },
            3..5 => Act::Unsubscribe { filter },
            5 => Act::Remove { topic },
            6..8 => Act::Publish { topic, qos, retain: true },
            _ => Act::Publish { topic, qos, retain: false },
        };
        slot.command(Command::Client(client, act));
    }

    /// Without faults, publishes one message per node and topic. Each must reach exactly the subscribers,
    /// once.
    fn ask(&mut self) -> Result<(), String> {
        let first = self.history.lock().messages.len();
        for slot in &self.slots {
            let client = 10 * slot.node as u32;
            for topic in TOPICS {
                slot.command(Command::Client(
                    client,
                    Act::Publish { topic, qos: Qos::AtLeastOnce, retain: false },
                ));
            }
        }
        self.settle()?;
        let history = self.history.lock();
        let asked = history.messages.len() - first;
        if asked != self.slots.len() * TOPICS.len() {
            return Err(format!("only {asked} messages were published in the calm"));
        }
        check::calm(&history, first)
    }

    /// Without faults, checks that a new subscriber at any node gets the same, latest retained messages.
    fn look_at_retained(&mut self) -> Result<(), String> {
        let start = self.sim.elapsed();
        while let Err(difference) = check::retained::same(&self.slots, &TOPICS) {
            if RETAINED_WITHIN < self.sim.elapsed() - start {
                return Err(format!("after {RETAINED_WITHIN:?} in the calm {difference}"));
            }
            self.pass(Duration::from_millis(20))?;
        }
        check::retained::newest(&self.slots, &self.history.lock(), &TOPICS)?;
        let states = self.history.lock().states.len();
        let first = self.replays(7)?;
        check::retained::replays(&self.history.lock(), first, self.slots.len(), None)?;
        if self.devices.is_some() {
            check::devices::newest(&self.history.lock(), states, self.slots.len())?;
        }

        let last = self.history.lock().messages.len();
        for (at, topic) in TOPICS.into_iter().enumerate() {
            let slot = &self.slots[at % self.slots.len()];
            let client = 10 * slot.node as u32;
            let act = match at {
                0 => Act::Remove { topic },
                _ => Act::Publish { topic, qos: Qos::AtLeastOnce, retain: true },
            };
            slot.command(Command::Client(client, act));
        }
        self.settle()?;
        let first = self.replays(8)?;
        check::retained::replays(
            &self.history.lock(),
            first,
            self.slots.len(),
            Some((last, TOPICS.len() - 1)),
        )
    }

    /// Subscribes a new client at each node to `#`. Returns the history index of the first replay.
    fn replays(&mut self, client: u32) -> Result<usize, String> {
        let first = self.history.lock().replays.len();
        for slot in &self.slots {
            let client = client + 10 * slot.node as u32;
            slot.command(Command::Client(client, Act::Subscribe { filter: "#", qos: Qos::AtLeastOnce }));
        }
        // A SUBACK waits for the peers.
        self.pass(Duration::from_secs(1))?;
        Ok(first)
    }
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("World").field("seed", &self.seed).field("kinds", &self.kinds).finish_non_exhaustive()
    }
}

/// A node's host name in the simulated network.
pub fn name(node: NodeAt) -> String {
    format!("node{node}")
}
