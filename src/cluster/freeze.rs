//! Stops this node's input after a pause, until it knows which sessions are still its own.
//!
//! This only spares restarts. Safety does not depend on it: a pause can follow any check, and a clock can stand still.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use flockmq_runtime::net::clock::now;
use tokio::sync::Notify;

/// The deadline of a node that no peer could adopt.
const NEVER: u64 = u64::MAX;

/// The detector of this node's pauses, and the gate for its input.
pub(crate) struct Freeze {
    began: Instant,
    /// The time by which the next tick must come, in milliseconds since `began`.
    deadline_ms: AtomicU64,
    is_set: AtomicBool,
    changed: Notify,
}

impl Freeze {
    pub(crate) fn new() -> Self {
        let (is_set, changed) = Default::default();
        Self { began: now(), deadline_ms: AtomicU64::new(NEVER), is_set, changed }
    }

    /// Whether the process has paused, and no tick has dealt with that yet.
    pub(crate) fn is_overdue(&self) -> bool {
        let deadline_ms = self.deadline_ms.load(Ordering::Acquire);
        deadline_ms != NEVER && deadline_ms <= self.ms(now())
    }

    pub(crate) fn is_frozen(&self) -> bool {
        // A tick sets the flag before it moves the deadline, so look in this order.
        self.is_overdue() || self.is_set.load(Ordering::Acquire)
    }

    pub(crate) fn begin(&self) {
        self.is_set.store(true, Ordering::Release);
    }

    /// Sets the state, and the time by which the next tick must come.
    pub(crate) fn on_tick(&self, is_frozen: bool, deadline: Option<Instant>) {
        self.is_set.store(is_frozen, Ordering::Release);
        self.deadline_ms.store(deadline.map_or(NEVER, |at| self.ms(at)), Ordering::Release);
        if !is_frozen {
            self.changed.notify_waiters();
        }
    }

    pub(crate) async fn thawed(&self) {
        loop {
            let changed = self.changed.notified();
            if !self.is_frozen() {
                return;
            }
            changed.await;
        }
    }

    fn ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn missed_deadline_freezes_before_any_tick_has_noticed() {
        let (freeze, far) = (Freeze::new(), Some(now() + Duration::from_secs(3_600)));
        let table = [(false, Some(now()), true, true), (true, far, false, true), (false, far, false, false)];
        assert!(!freeze.is_frozen());
        for (is_set, deadline, is_overdue, is_frozen) in table {
            freeze.on_tick(is_set, deadline);
            assert_eq!((freeze.is_overdue(), freeze.is_frozen()), (is_overdue, is_frozen));
        }
    }
}
