//! The direction `in` of a worker, apart from the wire: it applies the rules, and stores what they reject.
//!
//! A rejected message is set aside at once. The other system may drop what a bridge leaves unacknowledged, and a
//! changed rule has the dead letters retried before anything new comes in.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::workers::{Content, DeadLetter, Event, SessionClosed, SetAside, WorkerSession};
use parking_lot::Mutex;

use crate::connector::{Received, Rejection};
use crate::context::BridgeContext;
use crate::counters::Skip;
use crate::health::Direction;
use crate::kinds::Form;
use crate::marks::{self, Passage};
use crate::policy::RUN_MAX;
use crate::record;
use crate::rules::{filter_of, overlap};
use crate::settings::BridgeSettings;
use crate::template::Scope;
use crate::worker::Worker;

/// The error of a dead letter that only waits until the rules of the other nodes are known.
const UNMATCHED: &str = "no rule of this node matches it, but another node may have one";
/// The time between two checks whether the rules of all nodes are known.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);

/// A message as it came in.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) event: Event,
    pub(crate) key: Option<Bytes>,
}

/// The decision of the rules `in` on a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Publish(Content),
    Skip(Skip),
    Reject(Rejection),
}

/// The way of a message after the rules.
pub(crate) enum Admission {
    Publish(Content, Incoming),
    Skipped,
    /// For [`Intake::store`].
    Rejected(SetAside),
}

pub(crate) struct Intake<'a> {
    worker: &'a Worker,
    session: &'a dyn WorkerSession,
    /// The number of rejections since a message was last published.
    rejections: AtomicUsize,
    /// The sources of the rules that the worker has had on another node, and that this node lacks.
    lacking_sources: Mutex<Vec<String>>,
    /// Whether there may be dead letters with the error [`UNMATCHED`].
    has_unmatched: AtomicBool,
}

impl<'a> Intake<'a> {
    pub(crate) fn new(worker: &'a Worker, session: &'a dyn WorkerSession) -> Self {
        let lacking_sources = Mutex::new(session.reconcile_incoming_rules());
        Self {
            worker,
            session,
            rejections: AtomicUsize::new(0),
            lacking_sources,
            has_unmatched: AtomicBool::new(true),
        }
    }

    /// Waits for `start_delay`, and publishes the dead letters that the rules now make something else of.
    pub(crate) async fn start(&self) -> Result<(), SessionClosed> {
        self.worker.start_delay().await;
        self.retry_changed().await
    }

    /// Looks after the dead letters for as long as the worker runs.
    pub(crate) async fn review_dead_letters(&self) -> Result<Infallible, SessionClosed> {
        if self.worker.context.settings.incoming.is_empty() {
            return std::future::pending().await;
        }
        tokio::select! {
            ended = self.retry_arrivals() => ended,
            never = self.discard_unmatched() => Ok(never),
        }
    }

    /// Does the same as [`Self::start`] for the dead letters that arrive later. The worker on the other side of a
    /// partition may have lacked a rule that this one has.
    async fn retry_arrivals(&self) -> Result<Infallible, SessionClosed> {
        let mut arrived = self.session.dead_letters_arrived();
        self.worker.start_delay().await;
        loop {
            arrived.await;
            arrived = self.session.dead_letters_arrived();
            self.has_unmatched.store(true, Ordering::Relaxed);
            self.retry_changed().await?;
        }
    }

    /// Skips the messages that were kept for a rule of another node, once it is known that no node has one.
    async fn discard_unmatched(&self) -> Infallible {
        let is_unwanted = |letter: &DeadLetter| {
            let decision = || decide(&self.worker.context, &letter.event, letter.key.as_deref());
            letter.is_incoming && letter.error == UNMATCHED && matches!(decision(), Decision::Skip(_))
        };
        let mut was_known = false;
        loop {
            tokio::time::sleep(REVIEW_INTERVAL).await;
            let is_known = !self.session.is_incoming_rule_elsewhere()
                && self.has_unmatched.load(Ordering::Relaxed)
                && self.session.reconcile_incoming_rules().is_empty();
            // After a heal, the worker's session from the other side may name more rules. The second check gives it the
            // time to arrive.
            if was_known && is_known {
                self.has_unmatched.store(false, Ordering::Relaxed);
                for _ in 0..self.session.discard(&is_unwanted).await {
                    self.skip(Skip::NoRule);
                }
            }
            was_known = is_known;
        }
    }

    async fn retry_changed(&self) -> Result<(), SessionClosed> {
        if self.worker.context.settings.incoming.is_empty() {
            return Ok(());
        }
        let is_changed = |letter: &DeadLetter| {
            letter.is_incoming
                && readmit(&self.worker.context, letter).is_some_and(|it| digest(&it) != letter.digest)
        };
        self.session.retry(&is_changed).await
    }

    /// Applies the rules, and counts a message that is not to be published.
    pub(crate) fn admit(&self, received: Received) -> Admission {
        let incoming = self.worker.incoming(received);
        match decide(&self.worker.context, &incoming.event, incoming.key.as_deref()) {
            Decision::Publish(message) => Admission::Publish(message, incoming),
            Decision::Skip(reason) if self.may_match_elsewhere(reason, &incoming.event) => {
                self.has_unmatched.store(true, Ordering::Relaxed);
                Admission::Rejected(self.set_aside(incoming, &Rejection::new(UNMATCHED), None))
            }
            Decision::Skip(reason) => {
                self.skip(reason);
                Admission::Skipped
            }
            Decision::Reject(rejection) => Admission::Rejected(self.reject(incoming, &rejection, None)),
        }
    }

    /// Whether a message that this node's rules skip may be meant for a rule of another node. The other system still has
    /// the subscriptions that the worker has made there.
    fn may_match_elsewhere(&self, reason: Skip, event: &Event) -> bool {
        let Some(message) = event.message.as_ref().filter(|_| reason != Skip::Loop) else { return false };
        let is_lacking = || {
            let sources = self.lacking_sources.lock();
            sources.iter().any(|source| covers(&self.worker.context.settings, source, message))
        };
        if is_lacking() {
            // The rule may have turned out to be removed since the last look.
            let sources = self.session.reconcile_incoming_rules();
            *self.lacking_sources.lock() = sources;
        }
        is_lacking() || (reason == Skip::NoRule && self.session.is_incoming_rule_elsewhere())
    }

    /// Counts a message that is neither published nor set aside.
    pub(crate) fn skip(&self, reason: Skip) {
        self.worker.counters.skip(Direction::In, reason);
        match reason {
            Skip::Loop => self.session.count_drop(DropReason::BridgeLoop),
            Skip::Overflow => self.session.count_drop(DropReason::QueueFull),
            _ => {}
        }
    }

    /// Counts messages that this broker has accepted.
    pub(crate) fn on_published(&self, count: usize) {
        self.worker.counters.received.inc_by(count as u64);
        if 0 < count && RUN_MAX <= self.rejections.swap(0, Ordering::Relaxed) {
            self.worker.health.set_stalled(Direction::In, false);
        }
    }

    /// Makes the dead letter of a message that the rules have failed for, or that this broker has refused as `local`.
    pub(crate) fn reject(
        &self,
        incoming: Incoming,
        rejection: &Rejection,
        local: Option<&Content>,
    ) -> SetAside {
        if self.rejections.fetch_add(1, Ordering::Relaxed) + 1 == RUN_MAX {
            self.worker.health.set_stalled(Direction::In, true);
        }
        self.set_aside(incoming, rejection, local)
    }

    fn set_aside(
        &self,
        Incoming { mut event, key }: Incoming,
        rejection: &Rejection,
        local: Option<&Content>,
    ) -> SetAside {
        self.worker.counters.skip(Direction::In, Skip::Rejected);
        self.worker.health.on_rejection(rejection);
        if event.id.is_empty() {
            event.id = format!("{:014x}", rand::random::<u64>() >> 8);
        }
        let SetAside { notice, letter } = self.worker.letter(&event, rejection, local.map_or(0, digest));
        SetAside { notice, letter: DeadLetter { is_incoming: true, key, ..letter } }
    }

    /// Stores dead letters, however long it takes until there is room.
    pub(crate) async fn store(&self, mut letters: Vec<SetAside>) -> Result<(), SessionClosed> {
        let (mut backoff, mut has_failed) = (self.worker.backoff(), false);
        while !letters.is_empty() {
            let stored = self.session.set_aside(letters.clone()).await?;
            letters.drain(..stored.count.min(letters.len()));
            if let Some(SetAside { letter, .. }) = letters.first() {
                let cause = letter.error.split(": ").next().unwrap_or_default();
                let error = format!("{}, so a failed message stays at its source: {cause}", stored.obstacle);
                self.worker.on_failure(Direction::In, &error);
                has_failed = true;
                tokio::time::sleep(backoff.next_pause()).await;
            }
        }
        if has_failed {
            self.worker.health.on_recovery(Direction::In);
        }
        Ok(())
    }
}

/// Applies the rules `in`. Sans-io.
pub(crate) fn decide(context: &BridgeContext, event: &Event, key: Option<&[u8]>) -> Decision {
    let (settings, Some(message)) = (&context.settings, &event.message) else {
        return Decision::Skip(Skip::NoRule);
    };
    let passage = marks::passage(event, &context.via);
    if passage == Passage::Loop {
        return Decision::Skip(Skip::Loop);
    }
    let decision = Scope::within_budget(event, |mut scope| {
        let mut skip = Skip::NoRule;
        scope.key = key;
        for rule in settings.incoming.iter().filter(|rule| covers(settings, &rule.mapping.source, message)) {
            match rule.mapping.condition(&mut scope) {
                Some(true) if passage == Passage::TooLong => return Decision::Reject(marks::too_long()),
                Some(true) => {
                    return record::local_message(context, rule, &scope, message)
                        .map_or_else(Decision::Reject, Decision::Publish);
                }
                Some(false) => skip = skip.max(Skip::ConditionFalse),
                None => skip = Skip::ConditionFailed,
            }
        }
        Decision::Skip(skip)
    });
    decision.unwrap_or_else(|over_budget| Decision::Reject(over_budget.into()))
}

/// Whether a message has come from this `source` of a rule.
fn covers(settings: &BridgeSettings, source: &str, message: &Content) -> bool {
    match settings.form() {
        Form::Mqtt => overlap(filter_of(source), &message.topic),
        _ => source == message.topic,
    }
}

/// The local message for a dead letter that came in, if the rules make one now.
pub(crate) fn readmit(context: &BridgeContext, letter: &DeadLetter) -> Option<Content> {
    match decide(context, &letter.event, letter.key.as_deref()) {
        Decision::Publish(message) => Some(message),
        Decision::Skip(_) | Decision::Reject(_) => None,
    }
}

fn digest(message: &Content) -> u64 {
    marks::digest_bytes([message.topic.as_bytes(), &message.payload])
}
