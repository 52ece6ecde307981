//! The failure policy of all types of bridges: which messages are sent next, and which are set aside. Sans-io.
//!
//! An error code does not tell whether a message or the target is at fault, so the policy compares. If other messages
//! pass while one keeps failing, that one is set aside. If all fail, the destination is down, and the queue waits. The
//! messages of one [lane](lanes) stay in order, so only the oldest of each lane can serve as a probe.
//!
//! See docs/internals/bridges.md.

mod evidence;
mod lanes;
mod outcomes;
mod pace;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evidence::{Circuit, Class, Evidence, PATIENCE, Trial};
pub(crate) use evidence::{RETRY_DELAY_MIN, RUN_MAX};
use lanes::Lanes;
pub(crate) use outcomes::{Fault, Outcome, Recovery};
use pace::Pace;
pub(crate) use pace::slowest;

use crate::connector::Batching;

/// The number of lanes whose failures show that a destination is down.
const DOWN_LANES: usize = 2;
/// The number of lanes that are enough as probes of an unavailable target.
const PROBE_LANES: usize = 8;
/// The bytes of one lane from which none of its messages is fetched ahead.
const LANE_BYTES_MAX: usize = 1 << 20;

/// The settings of a policy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) batching: Batching,
    /// Whether the messages of a lane follow each other on one connection, without waiting for their answers.
    pub(crate) is_pipelined: bool,
    pub(crate) has_dead_letter: bool,
    pub(crate) timeout: Duration,
    pub(crate) retry_delay_max: Duration,
    /// The seed of the pauses.
    pub(crate) seed: u64,
}

/// The place of a message among the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// The messages with which it stays in order.
    pub(crate) lane: u64,
    /// The topic, table or service. Only the messages of one destination are compared.
    pub(crate) destination: u64,
}

/// A message, with what the policy knows of it.
#[derive(Debug)]
pub(crate) struct Job<T> {
    pub(crate) item: T,
    pub(crate) route: Route,
    /// Whether this bridge or another one has set it aside before.
    pub(crate) is_retried: bool,
    /// Most jobs in a batch with this one. It is halved until a failing job is alone.
    pub(crate) batch_max: usize,
    /// The position in the order of arrival.
    number: u64,
    bytes: usize,
    /// The first attempt that has been refused with it in the batch.
    first_refused: Option<u64>,
    /// Whether its lane waits while it is being set aside.
    holds_lane: bool,
}

/// The jobs of one attempt, which must come back through [`Policy::on_outcome`].
#[derive(Debug)]
pub(crate) struct Batch<T> {
    pub(crate) jobs: Vec<Job<T>>,
    /// The number of the attempt. Later attempts have higher ones.
    attempt: u64,
    bytes: usize,
    /// Whether other messages had passed since its first job began to fail.
    is_retest: bool,
}

/// The jobs of one worker, and the evidence about its target.
pub(crate) struct Policy<T> {
    settings: Settings,
    lanes: Lanes<T>,
    /// The evidence about the target as a whole, from the failures that say nothing about a message.
    link: Circuit,
    /// The attempt whose failure has shown that the target is unavailable; `None` while it answers.
    outage: Option<u64>,
    /// The end of the pause that the target has asked for.
    paused_until: Option<Instant>,
    /// The destinations that have refused a message.
    destinations: BTreeMap<u64, Evidence>,
    pace: Pace,
    open: usize,
    arrivals: u64,
    attempts: u64,
    /// The attempts up to the last one that has set a job aside. That job may be the reason for their refusals.
    explained: u64,
}

/// The number of lanes that have failed at each destination since its last success.
type Failing = BTreeMap<u64, usize>;

impl<T> Policy<T> {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings,
            lanes: Lanes::new(settings.is_pipelined),
            link: Circuit::new(&settings),
            outage: None,
            paused_until: None,
            destinations: BTreeMap::new(),
            pace: Pace::new(settings.timeout),
            open: 0,
            arrivals: 0,
            attempts: 0,
            explained: 0,
        }
    }

    /// Makes a job for [`Policy::push`], or for setting it aside at once.
    pub(crate) fn job(&mut self, item: T, route: Route, bytes: usize) -> Job<T> {
        self.arrivals += 1;
        Job {
            item,
            route,
            is_retried: false,
            batch_max: usize::MAX,
            number: self.arrivals,
            bytes,
            first_refused: None,
            holds_lane: false,
        }
    }

    pub(crate) fn push(&mut self, job: Job<T>) {
        self.lanes.insert(job);
    }

    /// The number of jobs that wait or are being sent, and their bytes.
    pub(crate) fn load(&self) -> (usize, usize) {
        self.lanes.load()
    }

    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Job<T>> {
        self.lanes.waiting()
    }

    pub(crate) fn has_failed_jobs(&self) -> bool {
        !self.lanes.trials.is_empty()
    }

    /// Removes waiting jobs, and returns them in their order.
    pub(crate) fn discard(&mut self, is_due: impl Fn(&Job<T>) -> bool) -> Vec<Job<T>> {
        self.lanes.extract(is_due)
    }

    /// Takes the next batch that may be sent now.
    pub(crate) fn next(&mut self, now: Instant, can_batch: impl Fn(&T, &T) -> bool) -> Option<Batch<T>> {
        if !self.has_capacity(now) || (self.outage.is_some() && !self.link.may_probe(now)) {
            return None;
        }
        let failing = self.failing();
        let is_down = |destination| failing.get(&destination).is_some_and(|count| DOWN_LANES <= *count);
        let due_trial = self.due_trial(now, &failing);
        let is_retest = due_trial.is_some_and(|(_, trial)| self.has_passed_since(trial));
        let is_repeat = due_trial.is_some();
        let (lane, destination) = match due_trial {
            Some((lane, trial)) => (lane, trial.destination),
            None => {
                self.lanes.ready().find(|(_, it)| !is_down(*it) || self.takes_untried(now, *it, &failing))?
            }
        };
        let is_probe =
            !is_retest && (is_down(destination) || (is_repeat && failing.contains_key(&destination)));
        let Batching { records_max, bytes_max, .. } = self.settings.batching;
        let limits = (if is_probe { 1 } else { records_max }, bytes_max.min(self.pace.window()));
        let jobs = match is_probe || is_repeat || self.outage.is_some() {
            true => self.lanes.take_run(lane, limits, |first, next| {
                first.route == next.route && can_batch(&first.item, &next.item)
            }),
            false => self.lanes.take_batch(lane, limits, |first, next| {
                !is_down(next.route.destination) && can_batch(&first.item, &next.item)
            }),
        };
        (self.open, self.attempts) = (self.open + 1, self.attempts + 1);
        if let Some(evidence) = self.destinations.get_mut(&destination).filter(|_| is_probe) {
            evidence.circuit.probe = Some(self.attempts);
        }
        self.link.probe = self.outage.map(|_| self.attempts);
        let bytes = jobs.iter().map(|job| job.bytes).sum();
        self.pace.on_sent(bytes);
        Some(Batch { jobs, attempt: self.attempts, bytes, is_retest })
    }

    /// The time for which a batch may show no progress.
    pub(crate) fn time_limit(&self, batch: &Batch<T>) -> Duration {
        let trial = batch.jobs.first().and_then(|job| self.lanes.trials.get(&job.route.lane));
        self.pace.time_limit(batch.bytes, trial.map_or(0, |it| it.timeouts))
    }

    /// The time at which [`Policy::next`] may have a batch that it has not now.
    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        let failing = self.failing();
        let of_trials = self.lanes.trials.values().filter_map(|trial| self.due_at(trial));
        let of_destinations =
            failing.iter().filter_map(|(id, count)| self.destinations.get(id)?.untried_at(*count));
        let of_link = [self.paused_until, self.link.probe_at.filter(|_| self.outage.is_some())];
        of_trials.chain(of_destinations).chain(of_link.into_iter().flatten()).filter(|at| now < *at).min()
    }

    /// Whether the queue stands still, as a whole or for some destination or client.
    pub(crate) fn is_failing(&self, now: Instant) -> bool {
        let is_stuck = |(lane, trial): (&u64, &Trial)| {
            let is_settled = self.lanes.is_storing(*lane) && trial.class != Class::Held;
            !is_settled && (!self.has_passed_since(trial) || trial.since + PATIENCE <= now)
        };
        (self.outage.is_some() && 0 < self.lanes.load().0) || self.lanes.trials.iter().any(is_stuck)
    }

    /// Whether nothing passes at a destination, for a reason that is no message's own.
    pub(crate) fn is_down(&self, destination: u64) -> bool {
        let mut failing =
            self.lanes.trials.values().filter(|it| it.destination == destination && self.is_fresh(it));
        let is_refusing =
            failing.next().is_some_and(|it| it.class == Class::Refused || failing.next().is_some());
        self.outage.is_some() || is_refusing
    }

    /// Whether the jobs of other lanes could be sent if there were any. Call when [`Policy::next`] has no batch.
    pub(crate) fn is_starved(&self, now: Instant) -> bool {
        let has_blocked = match self.settings.is_pipelined {
            true => !self.lanes.trials.is_empty(),
            false => 0 < self.lanes.load().0,
        };
        has_blocked && self.has_capacity(now) && (self.outage.is_none() || self.lanes.count() < PROBE_LANES)
    }

    /// The number of jobs that a lane should be given ahead of their turn. It has either none to ask for, or several.
    pub(crate) fn appetite(&self, route: Route) -> usize {
        let (len, bytes) = self.lanes.load_of(route.lane);
        if self.lanes.trials.contains_key(&route.lane) || LANE_BYTES_MAX <= bytes {
            return 0;
        }
        let wanted = match self.is_down(route.destination) {
            true => 1,
            false if self.settings.is_pipelined => 256,
            false => self.settings.batching.records_max.clamp(32, 512),
        };
        if len <= wanted / 2 { wanted - len } else { 0 }
    }

    fn has_capacity(&self, now: Instant) -> bool {
        self.open < self.settings.batching.open_max
            && self.paused_until.is_none_or(|until| until <= now)
            && (self.settings.is_pipelined || self.pace.has_room())
    }

    fn failing(&self) -> Failing {
        let mut failing = Failing::new();
        for trial in self.lanes.trials.values().filter(|it| self.is_fresh(it)) {
            *failing.entry(trial.destination).or_default() += 1;
        }
        failing
    }

    /// Whether a job was refused, and its destination has accepted nothing since.
    fn is_fresh(&self, trial: &Trial) -> bool {
        trial.class.is_refusal() && !self.has_passed_since(trial)
    }

    fn has_passed_since(&self, trial: &Trial) -> bool {
        self.circuit_of(trial).is_some_and(|circuit| trial.first_attempt <= circuit.passed)
    }

    fn circuit_of(&self, trial: &Trial) -> Option<&Circuit> {
        match trial.class {
            Class::Unavailable => Some(&self.link),
            Class::Refused | Class::Rejected => {
                self.destinations.get(&trial.destination).map(|it| &it.circuit)
            }
            Class::Held => None,
        }
    }

    /// The time of a failed job's next attempt; `None` while another job is the probe. As long as nothing passes, the
    /// jobs share the pauses of their circuit.
    fn due_at(&self, trial: &Trial) -> Option<Instant> {
        match self.circuit_of(trial).filter(|_| !self.has_passed_since(trial)) {
            Some(circuit) if circuit.probe.is_some() => None,
            Some(circuit) => circuit.probe_at.max(Some(trial.due)),
            None => Some(trial.due),
        }
    }

    /// The failed job that has waited longest for its next attempt. One that has failed twice lets an untried lane go
    /// first, whose outcome says more.
    fn due_trial(&self, now: Instant, failing: &Failing) -> Option<(u64, &Trial)> {
        let yields = |trial: &Trial| {
            let is_rival = |(_, destination): (u64, u64)| match trial.class {
                Class::Unavailable => failing.get(&destination).is_none_or(|count| *count < DOWN_LANES),
                _ => destination == trial.destination,
            };
            let is_uncompared =
                trial.class != Class::Held && 1 < trial.failures && !self.has_passed_since(trial);
            (is_uncompared || trial.deferred_pause.is_some()) && self.lanes.ready().any(is_rival)
        };
        let due = self.lanes.trials.iter().filter(|(lane, trial)| {
            self.due_at(trial).is_some_and(|at| at <= now) && self.lanes.is_at_rest(**lane) && !yields(trial)
        });
        due.min_by_key(|(_, trial)| trial.last_attempt).map(|(lane, trial)| (*lane, trial))
    }

    /// Whether a destination that is down may be probed with a job that has not failed yet.
    fn takes_untried(&self, now: Instant, destination: u64, failing: &Failing) -> bool {
        self.destinations.get(&destination).zip(failing.get(&destination)).is_none_or(|(evidence, count)| {
            evidence.circuit.probe.is_none() && evidence.untried_at(*count).is_none_or(|at| at <= now)
        })
    }
}
