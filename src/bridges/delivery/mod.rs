//! The direction `out` of a worker, apart from the wire: it renders events, applies the [`policy`], and
//! settles them. Every type's driver takes batches from a [`Delivery`], and reports their outcomes. Sans-io, except for
//! [`Errands`].

mod errands;
mod item;
mod look_ahead;
mod scout;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

pub(crate) use errands::{Errand, Errands, Report};
use flockmq_mqtt::codec::PacketId;
use flockmq_runtime::budget::Budget;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{Event, Settlement, Stored, ToBroker, WorkerSession};
pub(crate) use item::Item;
use item::{DiscardedRecord, Flaw, Rendered, Renderer, expiry_of};
use scout::Scout;

use crate::connector::{Batching, Rejection, SendError};
use crate::health::Direction;
use crate::marks;
use crate::policy::{self, Fault, Job, Outcome, Policy, Recovery};
use crate::record::Record;
use crate::worker::Worker;

/// The time in which the routes of a node's new rule reach this one. Its messages may be faster.
const ROUTE_DELAY_MAX: Duration = Duration::from_secs(5);
/// The time for which `bridges skip` waits for a failing message whose attempt is under way.
const SKIP_WAIT_MAX: Duration = Duration::from_secs(60);
/// The time after a start in which the other members become known.
const MEETING_MAX: Duration = Duration::from_secs(60);
const UNKNOWN_RULE: &str = "its rule came from a node that is no longer a member";
const FOREIGN_RULE: &str = "a message is waiting for a rule that only another node may have";

pub(crate) type Batch = policy::Batch<Item>;

/// An event as the session has delivered it.
pub(crate) struct Arrival {
    pub(crate) id: PacketId,
    pub(crate) is_exactly_once: bool,
    pub(crate) is_repeat: bool,
    pub(crate) event: Box<Event>,
}

/// The end of an attempt, as a driver sees it.
pub(crate) enum Attempt {
    /// The target has stored all records but those with these indexes, after this time.
    Answered(Vec<(usize, Rejection)>, Duration),
    /// The batch has left at QoS 0, which gets no answer.
    Written,
    Failed(SendError),
    TimedOut(String),
    /// The connection has ended for a reason that says nothing about the batch.
    Withdrawn,
}

pub(crate) struct Delivery<'a> {
    worker: &'a Worker,
    session: &'a dyn WorkerSession,
    policy: Policy<Item>,
    renderer: Renderer<'a>,
    scout: Scout,
    /// The events that are not rendered yet.
    arrivals: VecDeque<Arrival>,
    /// The bytes of records from which no more are rendered. A record can be many times as large as its message.
    record_bytes_max: usize,
    /// Whether the driver renders large records again. A pipelined one sends without waiting, and so cannot.
    discards_records: bool,
    /// The routes of the last preview, by position and time. The next one mostly has the same events.
    previewed: BTreeMap<(u64, u64), policy::Route>,
    /// The acknowledgements that the driver has yet to hand to the session.
    pub(crate) steps: Vec<ToBroker>,
    /// The jobs that are to be set aside, and those whose errand is under way.
    condemned: Vec<Job<Item>>,
    storing: Vec<Job<Item>>,
    /// Whether the last dead letters have found no room.
    is_full: bool,
    /// The retry that is due, and whether one is under way.
    retry: Option<Errand>,
    is_retrying: bool,
    /// The end of the time in which a failing message that comes back is set aside.
    skips_until: Option<Instant>,
    /// The state that the worker's health has.
    is_stalled: bool,
}

impl<'a> Delivery<'a> {
    pub(crate) fn new(
        worker: &'a Worker,
        session: &'a dyn WorkerSession,
        batching: Batching,
        is_pipelined: bool,
    ) -> Self {
        let settings = &worker.context.settings;
        let policy = Policy::new(policy::Settings {
            batching,
            is_pipelined,
            has_dead_letter: settings.dead_letter.is_some(),
            timeout: settings.timeout,
            retry_delay_max: settings.retry_delay_max,
            seed: rand::random(),
        });
        Self {
            worker,
            session,
            policy,
            renderer: Renderer::new(&worker.context),
            scout: Scout::new(settings.window().into()),
            arrivals: VecDeque::new(),
            record_bytes_max: Budget::shared().capacity() / 2,
            discards_records: !is_pipelined,
            previewed: BTreeMap::new(),
            steps: Vec::new(),
            condemned: Vec::new(),
            storing: Vec::new(),
            is_full: false,
            retry: Some(Errand::RetryChanged),
            is_retrying: false,
            skips_until: None,
            is_stalled: false,
        }
    }

    /// Whether no event waits or is being sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.policy.load().0 == 0 && self.arrivals.is_empty()
    }

    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Item> {
        self.policy.waiting().map(|job| &job.item)
    }

    /// The identifiers of the waiting events that the target may have.
    pub(crate) fn repeated_ids(&self) -> impl Iterator<Item = PacketId> {
        let unrendered = self.arrivals.iter().filter(|arrival| arrival.is_repeat).map(|arrival| arrival.id);
        self.waiting().filter(|item| item.is_repeat).map(|item| item.id).chain(unrendered)
    }

    /// Takes an event, which waits for [`Delivery::render_arrivals`].
    pub(crate) fn on_arrival(&mut self, arrival: Arrival) {
        self.arrivals.push_back(arrival);
    }

    /// Renders the events that have arrived, as far as there is room. `is_away` says that the driver has no connection.
    /// `screen` may find a fault in a record.
    pub(crate) fn render_arrivals(
        &mut self,
        now: Instant,
        is_away: bool,
        mut screen: impl FnMut(&Event, &Record) -> Result<(), Rejection>,
    ) {
        while self.can_render()
            && let Some(arrival) = self.arrivals.pop_front()
        {
            self.render(now, arrival, is_away, &mut screen);
        }
    }

    /// Whether [`Delivery::render_arrivals`] has something to do.
    pub(crate) fn can_render(&self) -> bool {
        !self.arrivals.is_empty() && self.policy.load().1 < self.record_bytes_max
    }

    fn render(
        &mut self,
        now: Instant,
        Arrival { id, is_exactly_once, is_repeat, event }: Arrival,
        is_away: bool,
        screen: impl FnOnce(&Event, &Record) -> Result<(), Rejection>,
    ) {
        let Rendered { route, record, proves } = self.renderer.render(&event);
        proves.into_iter().for_each(|templates| self.policy.on_rendered(templates));
        // An idle worker tries whatever arrives, since the target may be back.
        if self.worker.is_volatile(&event)
            && (is_away || (0 < self.policy.load().0 && self.policy.is_down(route.destination)))
        {
            return self.steps.push(ToBroker::Acknowledge(id, Settlement::Offline));
        }
        let record =
            record.and_then(|it| screen(&event, &it).map(|()| it).map_err(|error| (Flaw::Hopeless, error)));
        let (mut record, flaw, error) = match record {
            Ok(record) => (record, None, None),
            Err((flaw, error)) => (Record::default(), Some(flaw), Some(error)),
        };
        let (awaits_rule, expires, is_retried) = (
            self.missing_rule(now, &event).is_some(),
            expiry_of(now, &event),
            event.is_retried || marks::is_dead_letter(&event),
        );
        let bytes = record.size().max(event.message.as_ref().map_or(1, |it| it.payload.len()));
        let discarded =
            self.discards_records.then(|| DiscardedRecord::take_if_large(&mut record, &event)).flatten();
        let goes_alone = flaw.is_some() || awaits_rule || discarded.is_some();
        let item = Item {
            id,
            event,
            record,
            discarded,
            expires,
            is_exactly_once,
            is_repeat,
            closings: 0,
            flaw,
            awaits_rule,
            error,
        };
        let mut job = self.policy.job(item, route, bytes);
        job.is_retried = is_retried;
        if goes_alone {
            job.batch_max = 1;
        }
        match flaw.is_some_and(|flaw| !awaits_rule && self.renderer.convicts(flaw)) {
            true => self.condemned.push(job),
            false => self.policy.push(job),
        }
    }

    /// Takes the next batch that the driver is to send. It must come back through [`Delivery::on_attempt`].
    pub(crate) fn next(
        &mut self,
        now: Instant,
        can_batch: impl Fn(&Record, &Record) -> bool,
    ) -> Option<Batch> {
        loop {
            let mut batch = self.policy.next(now, |first, next| can_batch(&first.record, &next.record))?;
            if batch.jobs.iter().any(|job| job.item.has_expired(now)) {
                self.policy.on_outcome(now, batch, Outcome::Withdrawn, || false);
                self.discard(Settlement::Expired, |_, job| job.item.has_expired(now));
                continue;
            }
            let Some((fault, error)) =
                batch.jobs.first_mut().and_then(|job| self.obstacle(now, &mut job.item))
            else {
                return Some(batch);
            };
            if !self.settle(now, batch, Outcome::Failed(fault), |_| ()) {
                self.worker.on_refusal(&error);
            }
        }
    }

    /// The time for which a batch may show no progress.
    pub(crate) fn time_limit(&self, batch: &Batch) -> Duration {
        self.policy.time_limit(batch)
    }

    /// Takes a batch back. `on_settled` gets each event that leaves the queue, and whether the target has it.
    pub(crate) fn on_attempt(
        &mut self,
        now: Instant,
        mut batch: Batch,
        attempt: Attempt,
        on_settled: impl FnMut((&Item, bool)),
    ) {
        let (mut refusal, is_single) = (None, batch.jobs.len() == 1);
        let fault_of = |it: &Rejection| Fault::Refused {
            cause: self.renderer.hash(&it.cause),
            blames_message: it.blames_message,
        };
        let outcome = match attempt {
            Attempt::Written => Outcome::Written,
            Attempt::Withdrawn => Outcome::Withdrawn,
            Attempt::Answered(mut rejected, took) => {
                rejected.retain(|(index, _)| *index < batch.jobs.len());
                rejected.sort_unstable_by_key(|(index, _)| *index);
                rejected.dedup_by_key(|(index, _)| *index);
                let faults =
                    rejected.iter().map(|(index, rejection)| (*index, fault_of(rejection))).collect();
                refusal = rejected.first().map(|(_, rejection)| rejection.cause.clone());
                rejected
                    .into_iter()
                    .for_each(|(index, rejection)| batch.jobs[index].item.error = Some(rejection));
                Outcome::Answered(faults, took)
            }
            Attempt::Failed(SendError::Rejected(rejection) | SendError::Denied(rejection)) => {
                let fault = fault_of(&rejection);
                refusal = is_single.then(|| rejection.cause.clone());
                batch.jobs.iter_mut().take(1).for_each(|job| job.item.error = Some(rejection.clone()));
                Outcome::Failed(fault)
            }
            Attempt::Failed(SendError::Failed(error)) => note(&mut batch, &error, Fault::Unavailable),
            Attempt::Failed(SendError::Overloaded(error, pause)) => {
                note(&mut batch, &error, Fault::Overloaded(pause))
            }
            Attempt::TimedOut(error) => note(&mut batch, &error, Fault::TimedOut),
        };
        let has_failed = refusal.is_some() || matches!(outcome, Outcome::Failed(_));
        let is_set_aside = self.settle(now, batch, outcome, on_settled);
        if let Some(cause) = refusal.filter(|_| !is_set_aside) {
            self.worker.on_refusal(&cause);
        }
        if has_failed && !self.worker.context.settings.queue_qos0 {
            let volatile = self.policy.waiting().filter(|job| self.worker.is_volatile(&job.item.event));
            let mut down: Vec<u64> = volatile.map(|job| job.route.destination).collect();
            down.dedup();
            down.retain(|destination| self.policy.is_down(*destination));
            self.discard(Settlement::Offline, |worker, job| {
                worker.is_volatile(&job.item.event) && down.contains(&job.route.destination)
            });
        }
    }

    /// Drops the messages that may not wait, because the driver has lost its connection.
    pub(crate) fn on_disconnected(&mut self) {
        self.discard(Settlement::Offline, |worker, job| worker.is_volatile(&job.item.event));
    }

    pub(crate) fn on_report(&mut self, now: Instant, report: Report) {
        match report {
            Report::Stored(stored) => self.on_stored(now, &stored),
            Report::Previewed(after, preview) => {
                let entries = self.routes_of(&preview.events);
                let run = look_ahead::Run {
                    after,
                    entries: &entries,
                    through: preview.through,
                    is_last: preview.is_last,
                };
                self.scout.on_previewed(now, &run, &self.policy);
            }
            Report::Fetched(is_fetched) => self.scout.on_fetched(now, is_fetched),
            Report::Retried => self.is_retrying = false,
            Report::Skip => {
                self.condemned.extend(self.policy.skip());
                self.skips_until = self.policy.is_repeating().then_some(now + SKIP_WAIT_MAX);
            }
        }
    }

    /// Renders the events that the last preview lacked. While a job fails it renders all, as evidence for the policy.
    fn routes_of(&mut self, events: &[(u64, Event)]) -> Vec<(u64, policy::Route)> {
        if events.is_empty() {
            return Vec::new();
        }
        let (known, is_healthy) = (std::mem::take(&mut self.previewed), !self.policy.has_failed_jobs());
        let route = |(position, event): &(u64, Event)| {
            let key = (*position, event.unix_ns);
            let route = known.get(&key).copied().filter(|_| is_healthy).unwrap_or_else(|| {
                let Rendered { route, proves, .. } = self.renderer.render(event);
                proves.into_iter().for_each(|templates| self.policy.on_rendered(templates));
                route
            });
            self.previewed.insert(key, route);
            (*position, route)
        };
        events.iter().map(route).collect()
    }

    /// Returns the errands that are due, and shows the state. Call when the driver has taken all batches that it can.
    pub(crate) fn errands(&mut self, now: Instant) -> Vec<Errand> {
        let mut errands = Vec::new();
        if self.storing.is_empty() && !self.condemned.is_empty() {
            self.storing = std::mem::take(&mut self.condemned);
            let letter = |Job { item, .. }: &Job<Item>| {
                let error = item.error.clone().unwrap_or_else(|| Rejection::new(FOREIGN_RULE));
                self.worker.letter(&item.event, &error, item.digest())
            };
            errands.push(Errand::SetAside(self.storing.iter().map(letter).collect()));
        }
        // The letters that a recovery is about must be stored first.
        if !self.is_retrying && self.storing.is_empty() && self.retry.is_some() {
            self.is_retrying = true;
            errands.extend(self.retry.take());
        }
        // Events that were fetched ahead could not be rendered either while others wait for that.
        let has_backlog = || self.arrivals.is_empty() && self.session.has_backlog();
        errands.extend(self.scout.errand(now, &self.policy, has_backlog));
        self.is_full &= self.policy.has_failed_jobs() || !self.storing.is_empty();
        let is_stalled = self.is_full || self.policy.is_failing(now);
        if std::mem::replace(&mut self.is_stalled, is_stalled) != is_stalled {
            self.worker.health.set_stalled(Direction::Out, is_stalled);
        }
        errands
    }

    /// The time at which there is something to do without new input.
    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        if self.can_render() {
            return Some(now);
        }
        self.policy.deadline(now).into_iter().chain(self.scout.deadline(now, &self.policy)).min()
    }

    /// The fault of an event whose rule this node lacks. It is `None` once the rule is known to be withdrawn everywhere,
    /// so that this node's rules may take the event.
    fn missing_rule(&self, now: Instant, event: &Event) -> Option<Fault> {
        if self.worker.context.has_rule_of(event) {
            return None;
        }
        let is_foreign = event.node != self.worker.node();
        let is_young =
            clock::unix_ms().abs_diff(event.unix_ns / 1_000_000) < ROUTE_DELAY_MAX.as_millis() as u64;
        if self.session.is_rule_elsewhere(event.rule, &event.node) || (is_foreign && is_young) {
            return Some(Fault::Held);
        }
        let is_unknown = is_foreign && !event.is_retried && !self.session.is_member(&event.node);
        is_unknown.then(|| if self.worker.uptime(now) < MEETING_MAX { Fault::Held } else { Fault::Hopeless })
    }

    /// The reason on this side for which an event cannot be sent.
    fn obstacle(&mut self, now: Instant, item: &mut Item) -> Option<(Fault, String)> {
        if let Some(fault) = item.awaits_rule.then(|| self.missing_rule(now, &item.event)).flatten() {
            item.error =
                (fault == Fault::Hopeless).then(|| Rejection::new(UNKNOWN_RULE)).or(item.error.take());
            return Some((fault, FOREIGN_RULE.to_owned()));
        }
        item.awaits_rule = false;
        let (flaw, cause) = (item.flaw?, item.error.as_ref()?.cause.clone());
        let fault = match self.renderer.convicts(flaw) {
            true => Fault::Hopeless,
            false => Fault::Unrendered { cause: self.renderer.hash(&cause) },
        };
        Some((fault, cause))
    }

    /// Applies the policy's verdict. Returns whether it sets a job aside.
    fn settle(
        &mut self,
        now: Instant,
        batch: Batch,
        outcome: Outcome,
        mut on_settled: impl FnMut((&Item, bool)),
    ) -> bool {
        let has_unseen = || !self.scout.is_complete(now) && self.session.has_backlog();
        let mut verdict = self.policy.on_outcome(now, batch, outcome, has_unseen);
        if self.skips_until.is_some_and(|until| now < until) {
            verdict.set_aside.extend(self.policy.skip());
            self.skips_until.take_if(|_| !self.policy.is_repeating());
        }
        self.worker.counters.sent.inc_by(verdict.delivered.len() as u64);
        for Job { item, .. } in &verdict.delivered {
            on_settled((item, true));
            self.steps.push(ToBroker::Acknowledge(item.id, Settlement::Delivered));
        }
        verdict.set_aside.iter().for_each(|job| on_settled((&job.item, false)));
        verdict.recovery.into_iter().for_each(|recovery| self.on_recovery(now, recovery));
        let is_set_aside = !verdict.set_aside.is_empty();
        self.condemned.append(&mut verdict.set_aside);
        is_set_aside
    }

    fn on_recovery(&mut self, now: Instant, Recovery { since, is_certain }: Recovery) {
        // The two clocks are read a moment apart.
        let age_us =
            u64::try_from(now.duration_since(since).as_micros()).unwrap_or(u64::MAX).saturating_add(10_000);
        let unix_ns = clock::unix_us().saturating_sub(age_us).saturating_mul(1_000);
        match &mut self.retry {
            Some(Errand::RetrySince { unix_ns: earliest, is_certain: any }) => {
                (*earliest, *any) = (unix_ns.min(*earliest), is_certain || *any);
            }
            retry => *retry = Some(Errand::RetrySince { unix_ns, is_certain }),
        }
    }

    fn on_stored(&mut self, now: Instant, Stored { count, obstacle }: &Stored) {
        self.is_full = *count < self.storing.len();
        let mut cause = None;
        for (index, job) in std::mem::take(&mut self.storing).into_iter().enumerate() {
            if index < *count {
                job.item.error.iter().for_each(|error| self.worker.health.on_rejection(error));
                self.policy.on_stored(&job);
                self.steps.push(ToBroker::Acknowledge(job.item.id, Settlement::Rejected));
            } else {
                cause = cause.or_else(|| job.item.error.as_ref().map(|it| it.cause.clone()));
                self.policy.on_not_stored(now, job);
            }
        }
        if self.is_full {
            self.worker.on_refusal(&format!(
                "{obstacle}, so a failed message stays queued: {}",
                cause.unwrap_or_default()
            ));
        }
    }

    fn discard(&mut self, reason: Settlement, is_due: impl Fn(&Worker, &Job<Item>) -> bool) {
        let jobs = self.policy.discard(|job| is_due(self.worker, job));
        self.steps.extend(jobs.into_iter().map(|job| ToBroker::Acknowledge(job.item.id, reason)));
    }
}

/// Keeps the error of a failure that is no message's own, in case an operator has the message set aside.
fn note(batch: &mut Batch, error: &str, fault: Fault) -> Outcome {
    batch.jobs.iter_mut().take(1).for_each(|job| job.item.error = Some(Rejection::new(error)));
    Outcome::Failed(fault)
}
