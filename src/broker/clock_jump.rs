//! A step of the wall clock, and its effect on times that were read from the disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::message::Message;

/// A jump of the wall clock relative to the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Jump {
    pub(super) by: Duration,
    pub(super) is_ahead: bool,
}

impl Jump {
    /// Corrects a deadline that was computed before the jump.
    pub(super) fn plan(self, at: Instant) -> Instant {
        let planned = if self.is_ahead { at.checked_sub(self.by) } else { at.checked_add(self.by) };
        planned.unwrap_or(at)
    }

    /// Returns a recovered message with its expiry corrected for the jump.
    pub(super) fn redate(self, message: &Arc<Message>) -> Arc<Message> {
        match message.expires_at() {
            Some(at) => message.expiring_at(self.plan(at)),
            None => Arc::clone(message),
        }
    }
}
