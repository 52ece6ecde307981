//! Records the outcomes at a destination, and decides whether a refused message is set aside.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_runtime::net::backoff::Backoff;

use super::{Recovery, Settings};

pub(crate) const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
/// The time for which a rejected message waits for something to be compared with.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// The wait if the oldest messages of several clients are all rejected. That is nearly always an outage, but may be a
/// fleet whose devices have each sent one bad message.
pub(super) const LONG_PATIENCE: Duration = Duration::from_secs(600);
/// The time after another lane's success in which its next message is worth waiting for, as a comparison.
const PEER_WAIT: Duration = Duration::from_secs(5);
/// The time for which it is remembered that an error was a message's own, or that it went away by itself.
const MEMORY: Duration = Duration::from_secs(3_600);
/// The number of messages in a row that are set aside at once. More of them look like an outage.
pub(crate) const RUN_MAX: usize = 20;
/// The failures after another message has passed that convict a message: if the error blames it, and if not.
const STRIKES_REJECTED: u32 = 2;
const STRIKES_REFUSED: u32 = 4;
const OFFENDERS_MAX: usize = 10_000;

/// The kind of a failure, by how much it implicates the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// Nothing: the target is away, silent or busy.
    Unavailable,
    /// Nothing: the message waits for something on this side.
    Held,
    /// The target has refused it with an error that may be about anything.
    Refused,
    /// The target or a template has rejected it with an error that is usually about a message.
    Rejected,
}

impl Class {
    /// Whether the failure may be the message's fault.
    pub(super) fn is_refusal(self) -> bool {
        matches!(self, Self::Refused | Self::Rejected)
    }
}

/// The failures of the oldest job of a lane. Those of another class begin a new trial.
pub(super) struct Trial {
    /// The job's number.
    pub(super) number: u64,
    pub(super) destination: u64,
    pub(super) class: Class,
    /// A hash of the latest error.
    pub(super) cause: u64,
    pub(super) since: Instant,
    pub(super) first_attempt: u64,
    pub(super) last_attempt: u64,
    pub(super) failures: u32,
    /// The failures of attempts that began after another message had passed.
    pub(super) strikes: u32,
    pub(super) timeouts: u32,
    /// The earliest time of the next attempt.
    pub(super) due: Instant,
    /// A pause that begins only when another job passes. A job that ends its connection would otherwise be due again, and
    /// go first, on each new one.
    pub(super) deferred_pause: Option<Duration>,
    /// The job's own pauses, while others pass.
    pub(super) backoff: Backoff,
}

/// The pauses between the probes of something that is down.
pub(super) struct Circuit {
    /// The latest attempt that has passed.
    pub(super) passed: u64,
    /// The attempt that is the probe now.
    pub(super) probe: Option<u64>,
    pub(super) probe_at: Option<Instant>,
    backoff: Backoff,
}

/// The circumstances of a refusal.
pub(super) struct Case {
    pub(super) lane: u64,
    pub(super) is_retried: bool,
    /// Whether other lanes have failed at the destination since its last success.
    pub(super) has_failing_peers: bool,
    /// Whether other lanes may still show what the destination does with their messages.
    pub(super) has_untried_peers: bool,
    pub(super) has_dead_letter: bool,
}

pub(super) struct Evidence {
    pub(super) circuit: Circuit,
    /// The latest refusal.
    refused_at: Option<Instant>,
    /// The error that has last turned out to be a message's own.
    proven: Option<(u64, Instant)>,
    /// The error that a message has last got over while others passed, as happens with a faulty replica of a service.
    transient: Option<(u64, Instant)>,
    /// The lanes whose latest message was convicted, with its error.
    offenders: BTreeMap<u64, u64>,
    /// The latest successes of two different lanes, the newest first.
    passes: [Option<(u64, Instant)>; 2],
    run: Option<Run>,
}

/// The messages that were set aside since the last success.
struct Run {
    first_at: Instant,
    last_at: Instant,
    last_cause: u64,
    /// The number that were set aside without a comparison.
    unproven: usize,
    /// Whether one of them had kept the bridge waiting.
    has_waited: bool,
}

impl Settings {
    pub(super) fn backoff(&self, salt: u64) -> Backoff {
        Backoff::new(RETRY_DELAY_MIN.min(self.retry_delay_max), self.retry_delay_max, self.seed ^ salt)
    }
}

impl Circuit {
    pub(super) fn new(settings: &Settings) -> Self {
        Self { passed: 0, probe: None, probe_at: None, backoff: settings.backoff(0) }
    }

    pub(super) fn may_probe(&self, now: Instant) -> bool {
        self.probe.is_none() && self.probe_at.is_none_or(|at| at <= now)
    }

    /// Begins the next pause. The other failures of the same moment do not lengthen it.
    pub(super) fn on_failure(&mut self, now: Instant) {
        if self.probe_at.is_none_or(|at| at <= now) {
            self.probe_at = Some(now + self.backoff.next_pause());
        }
    }

    pub(super) fn on_pass(&mut self, attempt: u64) {
        (self.passed, self.probe_at) = (self.passed.max(attempt), None);
        self.backoff.reset();
    }
}

impl Evidence {
    pub(super) fn new(settings: &Settings) -> Self {
        let circuit = Circuit::new(settings);
        Self {
            circuit,
            refused_at: None,
            proven: None,
            transient: None,
            offenders: BTreeMap::new(),
            passes: [None; 2],
            run: None,
        }
    }

    /// The time from which an untried lane may probe, after so many have failed; `None` for at once.
    pub(super) fn untried_at(&self, failing: usize) -> Option<Instant> {
        self.refused_at.filter(|_| RUN_MAX <= failing).map(|at| at + RETRY_DELAY_MIN)
    }

    /// Notes a success. `overcome` is the trial of the message itself, if the destination had refused it before.
    /// Returns the dead letters that may have been victims of an outage.
    pub(super) fn on_pass(
        &mut self,
        now: Instant,
        (attempt, lane): (u64, u64),
        overcome: Option<&Trial>,
        was_down: impl FnOnce() -> bool,
    ) -> Option<Recovery> {
        self.offenders.remove(&lane);
        let [newest, older] = self.passes;
        self.passes = [Some((lane, now)), newest.filter(|it| it.0 != lane).or(older)];
        self.circuit.on_pass(attempt);
        if let Some(trial) = overcome.filter(|it| 0 < it.strikes) {
            (self.transient, self.proven) = (Some((trial.cause, now)), None);
        }
        let run = self.run.take()?;
        let is_certain = overcome.is_some();
        if !is_certain && run.unproven == 1 {
            self.proven = Some((run.last_cause, now));
        }
        let is_likely = run.has_waited || 1 < run.unproven || was_down();
        (is_certain || is_likely).then_some(Recovery { since: run.first_at, is_certain })
    }

    /// Decides whether a refused message is set aside.
    pub(super) fn judge(&mut self, now: Instant, trial: &Trial, case: &Case) -> bool {
        self.refused_at = Some(now);
        let is_recent = |memory: Option<(u64, Instant)>| {
            memory.is_some_and(|it| it.0 == trial.cause && now < it.1 + MEMORY)
        };
        let is_transient = is_recent(self.transient);
        let is_proven = is_recent(self.proven) && !is_transient;
        let strikes_max = match trial.class {
            Class::Rejected if is_proven => 1,
            Class::Rejected => STRIKES_REJECTED,
            _ => STRIKES_REFUSED,
        };
        if strikes_max <= trial.strikes && (!is_transient || trial.since + PATIENCE <= now) {
            if OFFENDERS_MAX <= self.offenders.len() {
                self.offenders.pop_first();
            }
            self.offenders.insert(case.lane, trial.cause);
            self.proven = Some((trial.cause, now));
            return self.on_set_aside(now, trial, false);
        }
        let is_offender = self.offenders.get(&case.lane) == Some(&trial.cause) && !is_transient;
        if (is_offender && !case.has_failing_peers) || (case.is_retried && trial.class == Class::Rejected) {
            return self.on_set_aside(now, trial, false);
        }
        if trial.class != Class::Rejected {
            return false;
        }
        let expects_peer =
            self.passes.iter().flatten().any(|(lane, at)| *lane != case.lane && now < *at + PEER_WAIT);
        let is_eager = case.has_dead_letter || (is_proven && !expects_peer);
        let has_peers = case.has_failing_peers || case.has_untried_peers;
        let unproven = self.run.as_ref().map_or(0, |run| run.unproven);
        if is_eager && !has_peers && (unproven < RUN_MAX || 1 < trial.failures) {
            return self.on_set_aside(now, trial, true);
        }
        let patience = if has_peers && !is_proven { LONG_PATIENCE } else { PATIENCE };
        let end = self.run.as_ref().map_or(trial.since, |run| run.last_at.max(trial.since)) + patience;
        if now < end {
            self.circuit.probe_at = self.circuit.probe_at.map(|at| at.min(end));
            return false;
        }
        self.on_set_aside(now, trial, true);
        self.run.iter_mut().for_each(|run| run.has_waited = true);
        true
    }

    /// Returns true, which is the verdict.
    fn on_set_aside(&mut self, now: Instant, trial: &Trial, is_unproven: bool) -> bool {
        let new =
            Run { first_at: now, last_at: now, last_cause: trial.cause, unproven: 0, has_waited: false };
        let run = self.run.get_or_insert(new);
        (run.last_at, run.last_cause, run.unproven) =
            (now, trial.cause, run.unproven + usize::from(is_unproven));
        true
    }
}
