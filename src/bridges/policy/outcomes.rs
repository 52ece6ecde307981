//! The effect of an attempt's outcome on its jobs and on the evidence.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::evidence::{Case, Class, Evidence, Trial};
use super::{Batch, DOWN_LANES, Job, Policy};

/// The longest pause that a target can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
/// The longest pause of a message that waits for something on this side.
const HELD_DELAY_MAX: Duration = Duration::from_secs(1);
/// The number of destinations from which those without a failing message are forgotten.
const DESTINATIONS_MAX: usize = 4_096;

/// The reason for which an attempt has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The target cannot be reached, or says that it is out of service.
    Unavailable,
    /// The target asks for fewer messages, and perhaps for a pause.
    Overloaded(Option<Duration>),
    TimedOut,
    /// The target has refused it. `cause` is a hash of the error, and `blames_message` says that such an error is usually
    /// about a message.
    Refused {
        cause: u64,
        blames_message: bool,
    },
    /// A template has failed, and no other message has shown that it works.
    Unrendered {
        cause: u64,
    },
    /// The message cannot be sent yet, for a reason on this side.
    Held,
    /// The message can never be sent as it is.
    Hopeless,
}

/// The end of an attempt.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    /// The target has accepted all jobs but those with these ascending indexes, after this time.
    Answered(Vec<(usize, Fault)>, Duration),
    /// The jobs are done without an answer, so they are no evidence.
    Written,
    /// The whole batch has failed.
    Failed(Fault),
    /// The attempt has ended for a reason that says nothing about the jobs or the target.
    Withdrawn,
}

/// The jobs that leave the policy after an attempt. All others wait again.
pub(crate) struct Verdict<T> {
    pub(crate) delivered: Vec<Job<T>>,
    /// Their lanes wait for [`Policy::on_stored`] or [`Policy::on_not_stored`].
    pub(crate) set_aside: Vec<Job<T>>,
    pub(crate) recovery: Option<Recovery>,
}

/// The end of what may have been an outage, which calls for another attempt at the dead letters of that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Recovery {
    pub(crate) since: Instant,
    /// Whether a refused message has passed after all.
    pub(crate) is_certain: bool,
}

/// An attempt that has ended.
#[derive(Clone, Copy)]
struct Ended {
    now: Instant,
    attempt: u64,
    is_retest: bool,
    /// Whether the queue may have lanes of which the policy knows nothing.
    has_unseen: bool,
}

impl<T> Policy<T> {
    /// Takes a batch back. `has_unseen` says whether the queue may have lanes of which the policy knows nothing.
    pub(crate) fn on_outcome(
        &mut self,
        now: Instant,
        batch: Batch<T>,
        outcome: Outcome,
        has_unseen: impl FnOnce() -> bool,
    ) -> Verdict<T> {
        let Batch { jobs, attempt, bytes, is_retest } = batch;
        let mut verdict = Verdict { delivered: Vec::new(), set_aside: Vec::new(), recovery: None };
        self.open -= 1;
        self.link.probe.take_if(|it| *it == attempt);
        if let Some(evidence) = jobs.first().and_then(|job| self.destinations.get_mut(&job.route.destination))
        {
            evidence.circuit.probe.take_if(|it| *it == attempt);
        }
        let has_refusal = match &outcome {
            Outcome::Answered(refused, _) => !refused.is_empty(),
            Outcome::Failed(fault) => matches!(fault, Fault::Refused { .. } | Fault::Unrendered { .. }),
            Outcome::Written | Outcome::Withdrawn => false,
        };
        let ended = Ended { now, attempt, is_retest, has_unseen: has_refusal && has_unseen() };
        match outcome {
            Outcome::Answered(refused, took) => {
                self.pace.on_answered(took, jobs.len() == 1 && self.open == 0);
                self.on_answered(ended, jobs, refused, &mut verdict);
            }
            Outcome::Written => {
                jobs.iter().for_each(|job| self.lanes.finish(job));
                verdict.delivered = jobs;
            }
            Outcome::Failed(fault) => self.on_failed(ended, jobs, fault, &mut verdict),
            Outcome::Withdrawn => jobs.into_iter().for_each(|job| self.lanes.put_back(job)),
        }
        self.pace.on_ended(bytes);
        verdict
    }

    /// Notes that a template has worked for a message that is not sent yet.
    pub(crate) fn on_rendered(&mut self, destination: u64) {
        if let Some(evidence) = self.destinations.get_mut(&destination) {
            evidence.circuit.on_pass(self.attempts);
        }
    }

    /// Frees the lane of a job that is among the dead letters now.
    pub(crate) fn on_stored(&mut self, job: &Job<T>) {
        if job.holds_lane {
            // The lane may still have later jobs on their way, and its trial would count as a failing peer until then.
            if self.lanes.trials.get(&job.route.lane).is_some_and(|trial| trial.number == job.number) {
                self.lanes.trials.remove(&job.route.lane);
            }
            self.lanes.end_storing(job.route.lane);
        }
    }

    /// Takes back a job for which the dead letters have no room. It is sent again, since it may pass after all.
    pub(crate) fn on_not_stored(&mut self, now: Instant, mut job: Job<T>) {
        let (lane, held_lane) = (job.route.lane, std::mem::take(&mut job.holds_lane));
        if self.lanes.trials.get(&lane).is_none_or(|trial| job.number < trial.number) {
            self.begin_trial(now, &job, Class::Held, self.attempts);
        }
        if let Some(trial) = self.lanes.trials.get_mut(&lane).filter(|it| it.number == job.number) {
            trial.due = now + trial.backoff.next_pause();
        }
        self.lanes.insert(job);
        if held_lane {
            self.lanes.end_storing(lane);
        }
    }

    /// Takes the jobs that have failed and wait for another attempt, so that they can be set aside.
    pub(crate) fn skip(&mut self) -> Vec<Job<T>> {
        let lanes: Vec<u64> =
            self.lanes.trials.keys().copied().filter(|it| self.lanes.is_at_rest(*it)).collect();
        let mut jobs: Vec<Job<T>> =
            lanes.into_iter().flat_map(|it| self.lanes.take_run(it, (1, 0), |_, _| false)).collect();
        jobs.iter_mut().for_each(|job| self.lanes.begin_storing(job));
        jobs
    }

    /// Whether a job that has failed is being sent again.
    pub(crate) fn is_repeating(&self) -> bool {
        self.lanes.trials.keys().any(|lane| !self.lanes.is_at_rest(*lane) && !self.lanes.is_storing(*lane))
    }

    fn on_answered(
        &mut self,
        ended: Ended,
        mut jobs: Vec<Job<T>>,
        refused: Vec<(usize, Fault)>,
        verdict: &mut Verdict<T>,
    ) {
        let (mut faults, mut index) = (refused.iter().peekable(), 0..);
        let is_refused =
            |_: &mut Job<T>| index.next().is_some_and(|at| faults.next_if(|it| it.0 == at).is_some());
        let failed: Vec<Job<T>> = jobs.extract_if(.., is_refused).collect();
        // The others in the batch are evidence for these.
        failed.iter().for_each(|job| _ = self.evidence(job.route.destination));
        self.outage.take_if(|since| *since < ended.attempt);
        if !jobs.is_empty() && self.outage.is_none() {
            self.link.on_pass(ended.attempt);
            for trial in self.lanes.trials.values_mut().filter(|it| it.last_attempt < ended.attempt) {
                trial.due = trial.deferred_pause.take().map_or(trial.due, |pause| ended.now + pause);
            }
        }
        for job in &jobs {
            let recovery = self.on_passed(ended, job);
            verdict.recovery = verdict.recovery.or(recovery);
            self.lanes.finish(job);
        }
        verdict.delivered = jobs;
        for (job, (_, fault)) in failed.into_iter().zip(refused) {
            self.on_job_failed(ended, job, fault, verdict);
        }
    }

    fn on_passed(&mut self, ended: Ended, job: &Job<T>) -> Option<Recovery> {
        let (lane, destination) = (job.route.lane, job.route.destination);
        let is_own = self.lanes.trials.get(&lane).is_some_and(|it| it.number == job.number);
        let overcome = is_own.then(|| self.lanes.trials.remove(&lane)).flatten();
        let (trials, evidence) = (&self.lanes.trials, self.destinations.get_mut(&destination)?);
        let is_refusal = |trial: &&Trial| trial.class.is_refusal();
        let passed = evidence.circuit.passed;
        let was_down = || {
            let failing = trials.values().filter(is_refusal);
            DOWN_LANES
                <= failing.filter(|it| it.destination == destination && passed < it.first_attempt).count()
        };
        evidence.on_pass(ended.now, (ended.attempt, lane), overcome.as_ref().filter(is_refusal), was_down)
    }

    fn on_failed(&mut self, ended: Ended, mut jobs: Vec<Job<T>>, fault: Fault, verdict: &mut Verdict<T>) {
        match fault {
            Fault::Refused { .. } => _ = self.outage.take_if(|since| *since < ended.attempt),
            Fault::Unavailable | Fault::Overloaded(_) | Fault::TimedOut if !ended.is_retest => {
                self.on_outage(ended, fault)
            }
            _ => {}
        }
        let is_one_lane = jobs.windows(2).all(|pair| pair[0].route.lane == pair[1].route.lane);
        let is_refused = matches!(fault, Fault::Refused { .. });
        // A slow target may never finish the whole batch in time.
        let is_split = is_refused || fault == Fault::TimedOut || !is_one_lane;
        let batch_max = if is_split { jobs.len().div_ceil(2) } else { jobs.len() };
        jobs.iter_mut().for_each(|job| job.batch_max = batch_max);
        let is_attributed = jobs.len() == 1 || (is_one_lane && !is_refused);
        for mut job in jobs {
            if is_refused && job.first_refused.is_none_or(|it| it <= self.explained) {
                // The messages that pass while the batch is split are evidence too.
                job.first_refused = Some(ended.attempt);
                self.evidence(job.route.destination);
            }
            match is_attributed {
                true => self.on_job_failed(ended, job, fault, verdict),
                false => self.lanes.put_back(job),
            }
        }
    }

    fn on_outage(&mut self, ended: Ended, fault: Fault) {
        self.outage = self.outage.max(Some(ended.attempt));
        self.link.on_failure(ended.now);
        match fault {
            Fault::Overloaded(pause) => {
                self.paused_until =
                    self.paused_until.max(pause.map(|it| ended.now + it.min(RETRY_AFTER_MAX)));
                self.pace.on_overloaded();
            }
            Fault::TimedOut => self.pace.on_timed_out(),
            _ => {}
        }
    }

    fn on_job_failed(&mut self, ended: Ended, mut job: Job<T>, fault: Fault, verdict: &mut Verdict<T>) {
        // A job behind a failed one is judged when it is the oldest.
        let is_behind = self.lanes.trials.get(&job.route.lane).is_some_and(|trial| trial.number < job.number);
        if !is_behind && self.is_set_aside(ended, &job, fault) {
            self.explained = self.attempts;
            self.lanes.begin_storing(&mut job);
            verdict.set_aside.push(job);
        } else {
            self.lanes.put_back(job);
        }
    }

    /// Adds a failure to the trial of a lane's oldest job, and returns the verdict.
    fn is_set_aside(&mut self, ended: Ended, job: &Job<T>, fault: Fault) -> bool {
        let (Ended { now, attempt, .. }, lane, destination) = (ended, job.route.lane, job.route.destination);
        let (class, cause) = match fault {
            Fault::Hopeless => return true,
            Fault::Held => (Class::Held, 0),
            Fault::Unavailable | Fault::Overloaded(_) | Fault::TimedOut => (Class::Unavailable, 0),
            Fault::Refused { cause, blames_message: false } => (Class::Refused, cause),
            Fault::Refused { cause, blames_message: true } | Fault::Unrendered { cause } => {
                (Class::Rejected, cause)
            }
        };
        let is_continued =
            self.lanes.trials.get(&lane).is_some_and(|it| (it.number, it.class) == (job.number, class));
        if !is_continued {
            self.begin_trial(now, job, class, attempt);
        }
        let is_rival =
            |(id, it): (&u64, &Trial)| *id != lane && it.destination == destination && self.is_fresh(it);
        let has_failing_peers =
            self.lanes.trials.iter().filter(|it| !self.lanes.is_storing(*it.0)).any(is_rival);
        let has_untried_peers = ended.has_unseen || self.lanes.has_untried(lane, destination);
        let is_refusal = class.is_refusal();
        if is_refusal {
            self.evidence(destination);
        }
        let Some(trial) = self.lanes.trials.get_mut(&lane) else { return false };
        let is_strike = is_continued && ended.is_retest;
        (trial.cause, trial.last_attempt, trial.failures) =
            (cause, attempt, trial.failures.saturating_add(1));
        trial.strikes = trial.strikes.saturating_add(is_strike.into());
        trial.timeouts = trial.timeouts.saturating_add((fault == Fault::TimedOut).into());
        trial.due = now
            + match fault {
                Fault::Held => trial.backoff.next_pause().min(HELD_DELAY_MAX),
                Fault::Overloaded(Some(pause)) if ended.is_retest => {
                    pause.min(RETRY_AFTER_MAX).max(trial.backoff.next_pause())
                }
                _ if ended.is_retest => trial.backoff.next_pause(),
                _ => Duration::ZERO,
            };
        trial.deferred_pause = (class == Class::Unavailable && ended.is_retest).then(|| trial.due - now);
        let Some(evidence) = self.destinations.get_mut(&destination).filter(|_| is_refusal) else {
            return false;
        };
        if !is_strike {
            evidence.circuit.on_failure(now);
        }
        let has_dead_letter = self.settings.has_dead_letter;
        let case =
            Case { lane, is_retried: job.is_retried, has_failing_peers, has_untried_peers, has_dead_letter };
        evidence.judge(now, trial, &case)
    }

    fn begin_trial(&mut self, now: Instant, job: &Job<T>, class: Class, attempt: u64) {
        let earlier = self.lanes.trials.remove(&job.route.lane).filter(|it| it.number == job.number);
        let is_refusal = class.is_refusal() && earlier.is_none();
        let first_refused = job.first_refused.filter(|it| is_refusal && self.explained < *it);
        let trial = Trial {
            number: job.number,
            destination: job.route.destination,
            class,
            cause: 0,
            since: now,
            first_attempt: first_refused.unwrap_or(attempt),
            last_attempt: attempt,
            failures: 0,
            strikes: 0,
            timeouts: 0,
            due: now,
            deferred_pause: None,
            backoff: earlier.map_or_else(|| self.settings.backoff(job.number), |it| it.backoff),
        };
        self.lanes.trials.insert(job.route.lane, trial);
    }

    fn evidence(&mut self, destination: u64) -> &mut Evidence {
        if DESTINATIONS_MAX + self.lanes.trials.len() < self.destinations.len() {
            let in_use: BTreeSet<u64> = self.lanes.trials.values().map(|it| it.destination).collect();
            self.destinations.retain(|id, _| in_use.contains(id));
        }
        self.destinations.entry(destination).or_insert_with(|| Evidence::new(&self.settings))
    }
}
