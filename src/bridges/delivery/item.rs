//! An event of the worker's queue on its way to the target: its record, its lane and its destination. Sans-io.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::PacketId;
use flockmq_runtime::budget::UNRESERVED_BYTES_MAX;
use flockmq_runtime::headroom::{Headroom, Hold, Work};
use flockmq_runtime::workers::{Event, EventKind};

use crate::connector::Rejection;
use crate::context::BridgeContext;
use crate::policy::{RUN_MAX, Route};
use crate::record::{Record, Unrendered};

/// An event that the worker has received.
pub(crate) struct Item {
    pub(crate) id: PacketId,
    pub(crate) event: Box<Event>,
    /// Empty if there is a flaw, or if it is `discarded`.
    pub(crate) record: Record,
    pub(crate) discarded: Option<DiscardedRecord>,
    /// The end of the Message Expiry Interval.
    pub(crate) expires: Option<Instant>,
    /// Whether the session has it at QoS 2.
    pub(crate) is_exactly_once: bool,
    /// Whether the target may have it.
    pub(crate) is_repeat: bool,
    /// The connections to another broker that have ended while it alone was unanswered.
    pub(crate) closings: u8,
    pub(super) flaw: Option<Flaw>,
    /// Whether another node may have the rule that has selected it.
    pub(super) awaits_rule: bool,
    /// The flaw's description, or the latest failure.
    pub(super) error: Option<Rejection>,
}

/// A record that is too large to be kept while its event waits. It is rendered again for each attempt, within a budget.
pub(crate) struct DiscardedRecord {
    /// The memory that an attempt takes.
    pub(crate) attempt_bytes: usize,
    digest: u64,
    /// Keeps the messages of other workers from taking that memory meanwhile.
    _memory: Hold,
}

impl DiscardedRecord {
    /// Empties a record that has much memory of its own. A body that is the event's payload has none.
    pub(super) fn take_if_large(record: &mut Record, event: &Event) -> Option<Self> {
        let size = record.size();
        let is_payload =
            event.message.as_ref().is_some_and(|message| message.payload.as_ptr() == record.body.as_ptr());
        let own_bytes = if is_payload { size - record.body.len() } else { size };
        // Most sinks copy a record once.
        let attempt_bytes = 2 * size;
        (UNRESERVED_BYTES_MAX < own_bytes).then(|| Self {
            attempt_bytes,
            digest: std::mem::take(record).digest(),
            _memory: Headroom::shared().hold(Work::Record, attempt_bytes),
        })
    }
}

/// The reason for which an event has no record.
#[derive(Clone, Copy)]
pub(super) enum Flaw {
    /// A template of the rule with this index has failed, at this count of rendered events.
    Template { rule: usize, count: u64 },
    /// No template is at fault.
    Hopeless,
}

/// Renders events, and knows which templates have worked.
pub(super) struct Renderer<'a> {
    context: &'a BridgeContext,
    hasher: RandomState,
    count: u64,
    rules: Vec<RuleRecord>,
}

#[derive(Clone, Default)]
struct RuleRecord {
    /// The count at the last event for which the rule's templates have worked; 0 if there was none.
    worked_at: u64,
    /// The events that were set aside since then.
    failures: usize,
}

/// The result of rendering an event.
pub(super) struct Rendered {
    pub(super) route: Route,
    pub(super) record: Result<Record, (Flaw, Rejection)>,
    /// The destination that stands for the rule's templates, if they have worked.
    pub(super) proves: Option<u64>,
}

impl<'a> Renderer<'a> {
    pub(super) fn new(context: &'a BridgeContext) -> Self {
        let rules = vec![RuleRecord::default(); context.settings.outgoing.len()];
        Self { context, hasher: RandomState::new(), count: 0, rules }
    }

    pub(super) fn render(&mut self, event: &Event) -> Rendered {
        self.count += 1;
        let has_partitions = self.context.settings.own.kind().traits().has_independent_destinations;
        let (destination, record, proves) = match Record::render_with_rule(self.context, event) {
            Ok((rule, record)) => {
                self.rules[rule] = RuleRecord { worked_at: self.count, failures: 0 };
                let destination = if has_partitions { self.hash(record.destination()) } else { rule as u64 };
                (destination, Ok(record), Some(templates_of(rule)))
            }
            Err(Unrendered { rule: Some(rule), rejection }) => {
                (templates_of(rule), Err((Flaw::Template { rule, count: self.count }, rejection)), None)
            }
            Err(Unrendered { rule: None, rejection }) => (0, Err((Flaw::Hopeless, rejection)), None),
        };
        // A retried message is exempt from the order, and must not hold up newer ones.
        let lane = self.hash((&event.client_id, event.is_retried, has_partitions.then_some(destination)));
        Rendered { route: Route { lane, destination }, record, proves }
    }

    /// Whether an event is at fault for its flaw: the templates have worked for a later one, or for a recent one.
    pub(super) fn convicts(&mut self, flaw: Flaw) -> bool {
        let Flaw::Template { rule, count } = flaw else { return true };
        let RuleRecord { worked_at, failures } = &mut self.rules[rule];
        let is_recent = 0 < *worked_at && *failures < RUN_MAX;
        *failures += usize::from(is_recent && *worked_at < count);
        count < *worked_at || is_recent
    }

    pub(super) fn hash(&self, value: impl Hash) -> u64 {
        self.hasher.hash_one(value)
    }
}

/// The destination under which the policy compares the failures of a rule's templates.
fn templates_of(rule: usize) -> u64 {
    u64::MAX - rule as u64
}

impl Item {
    /// The [digest](Record::digest) of its record; 0 if it has none.
    pub(super) fn digest(&self) -> u64 {
        match &self.discarded {
            Some(discarded) => discarded.digest,
            None if self.flaw.is_some() => 0,
            None => self.record.digest(),
        }
    }

    /// A flow of QoS 2 that has begun must be finished [MQTT5-4.3.3-7].
    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.expires.is_some_and(|at| at <= now) && !(self.is_exactly_once && self.is_repeat)
    }
}

/// The end of the Message Expiry Interval of an event that has just left the queue.
pub(super) fn expiry_of(now: Instant, event: &Event) -> Option<Instant> {
    let message = event.message.as_ref().filter(|_| event.kind == EventKind::MessagePublish)?;
    now.checked_add(Duration::from_secs(message.properties.expiry_s?.max(1).into()))
}
