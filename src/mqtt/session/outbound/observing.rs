//! The steps of a session's copies together with their messages, for a driver that raises events about them.

use std::sync::Arc;
use std::time::Instant;

use super::{Gate, Pending};
use crate::codec::Qos;
use crate::message::{Message, Step};
use crate::session::copies::Copies;
use crate::topic::TopicRef;

/// One step of a copy in an observed session.
#[derive(Debug)]
pub struct Observation {
    /// The step.
    pub step: Step,
    /// The message and the QoS of its copy; `None` for a message that is only on the disk.
    pub copy: Option<(Arc<Message>, Qos)>,
}

/// Outbound state that few sessions have. It takes one word in the others.
#[derive(Debug, Default)]
pub(in crate::session) struct Extras(Option<Box<ExtraFields>>);

#[derive(Debug, Default)]
struct ExtraFields {
    /// The last time that the full queue was scanned for expired messages.
    cleared_at: Option<Instant>,
    /// The steps that the driver has not taken yet; `None` if the session is not observed.
    observations: Option<Vec<Observation>>,
    gate: Option<Gate>,
}

impl Extras {
    pub(super) fn is_unused(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn cleared_at(&mut self) -> &mut Option<Instant> {
        &mut self.0.get_or_insert_default().cleared_at
    }

    #[inline]
    pub(in crate::session) fn gate(&self) -> Option<&Gate> {
        self.0.as_ref()?.gate.as_ref()
    }

    pub(super) fn set_gate(&mut self, gate: Option<Gate>) {
        self.0.get_or_insert_default().gate = gate;
    }

    /// Whether a gate stops this topic.
    #[inline]
    pub(super) fn stops(&self, topic: TopicRef<'_>) -> bool {
        self.gate().is_some_and(|gate| gate.stops(topic))
    }

    pub(in crate::session) fn set_observed(&mut self, is_observed: bool) {
        if is_observed != self.observations().is_some() {
            self.0.get_or_insert_default().observations = is_observed.then(Vec::new);
        }
    }

    #[inline]
    pub(in crate::session) fn observations(&mut self) -> Option<&mut Vec<Observation>> {
        self.0.as_mut()?.observations.as_mut()
    }

    /// Notes a step of a copy that is being made.
    #[inline]
    pub(super) fn observe_new(&mut self, step: Step, copies: &mut Copies<'_>, qos: Qos) {
        if self.0.is_some() {
            self.push(step, || Some((copies.message(), qos)));
        }
    }

    /// Notes a step of a copy that the session has, in memory or not.
    #[inline]
    pub(super) fn observe(&mut self, step: Step, pending: Option<&Pending>) {
        if self.0.is_some() {
            self.push(step, || pending.map(|it| (Arc::clone(&it.message), it.qos)));
        }
    }

    #[cold]
    #[inline(never)]
    fn push(&mut self, step: Step, copy: impl FnOnce() -> Option<(Arc<Message>, Qos)>) {
        if let Some(observations) = self.observations() {
            observations.push(Observation { step, copy: copy() });
        }
    }
}
