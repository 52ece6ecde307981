//! A step of the wall clock, and its effect on times that were read from the disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::message::Message;

/// A change of the wall clock against the other one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Jump {
    pub(super) by: Duration,
    pub(super) is_ahead: bool,
}

impl Jump {
    /// When something is to happen that was planned for `at` by what the wall clock said before.
    pub(super) fn plan(self, at: Instant) -> Instant {
        let planned = if self.is_ahead { at.checked_sub(self.by) } else { at.checked_add(self.by) };
        planned.unwrap_or(at)
    }

    /// Copies a message from the disk, to expire by what the wall clock says now.
    pub(super) fn redate(self, message: &Arc<Message>) -> Arc<Message> {
        match message.expires_at() {
            Some(at) => message.expiring_at(self.plan(at)),
            None => Arc::clone(message),
        }
    }
}
