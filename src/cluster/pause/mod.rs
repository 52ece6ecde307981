//! Detects this node's own pauses by the gaps between its ticks. A short gap makes waiting input stale. A long one also
//! *freezes* the node, which then takes no input until it knows which sessions are still its own.
//! A node without a majority freezes too, and is *fenced* once it has closed its clients.
//!
//! Freezing only spares restarts. Safety does not depend on it: a pause can follow any check, and a clock can stand still.

mod watch;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use flockmq_runtime::net::clock::now;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::watch::PauseWatch;
use crate::stamp::Stamp;

/// The deadline of a node that no peer could adopt.
const NEVER: u64 = u64::MAX;

/// The detector of this node's pauses, and the gate for its input.
pub(crate) struct PauseDetector {
    began: Instant,
    /// The time by which the next tick must come, in milliseconds since `began`.
    deadline_ms: AtomicU64,
    is_set: AtomicBool,
    is_fenced: AtomicBool,
    changed: Notify,
    /// No other lock is taken while this one is held.
    watch: Mutex<PauseWatch>,
}

impl PauseDetector {
    pub(crate) fn new() -> Self {
        let (is_set, is_fenced, changed, watch) = Default::default();
        Self { began: now(), deadline_ms: AtomicU64::new(NEVER), is_set, is_fenced, changed, watch }
    }

    pub(crate) fn watch(&self) -> MutexGuard<'_, PauseWatch> {
        self.watch.lock()
    }

    /// Whether the process has paused, and no tick has dealt with that yet.
    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue_by(now)
    }

    fn is_overdue_by(&self, clock: impl FnOnce() -> Instant) -> bool {
        let deadline_ms = self.deadline_ms.load(Ordering::Acquire);
        deadline_ms != NEVER && deadline_ms <= self.ms(clock())
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.is_frozen_by(now)
    }

    /// Reads the clock only if a peer could adopt this node.
    pub(crate) fn is_frozen_by(&self, clock: impl FnOnce() -> Instant) -> bool {
        // A tick sets the flag before it moves the deadline, so look in this order.
        self.is_overdue_by(clock) || self.is_set.load(Ordering::Acquire)
    }

    pub(crate) fn freeze(&self) {
        self.is_set.store(true, Ordering::Release);
    }

    /// Marks a frozen node as fenced, until it thaws.
    pub(crate) fn fence(&self) {
        self.is_fenced.store(true, Ordering::Release);
        self.changed.notify_waiters();
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::Acquire)
    }

    /// Sets the state, and the time by which the next tick must come. `stamp` takes a fresh stamp.
    pub(crate) fn on_tick(&self, is_frozen: bool, deadline: Option<Instant>, stamp: impl FnOnce() -> Stamp) {
        // Input that waits for the thaw is as old as if the pause went on.
        if !is_frozen {
            self.watch().on_tick(now(), stamp());
            self.is_fenced.store(false, Ordering::Release);
        }
        self.is_set.store(is_frozen, Ordering::Release);
        self.deadline_ms.store(deadline.map_or(NEVER, |at| self.ms(at)), Ordering::Release);
        if !is_frozen {
            self.changed.notify_waiters();
        }
    }

    /// Waits for a thaw or a fencing after which the condition holds.
    pub(crate) async fn until(&self, is_so: impl Fn(&Self) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_so(self) {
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
    use crate::node_id::NodeId;

    #[test]
    fn missed_deadline_freezes_before_any_tick_has_noticed() {
        let (freeze, far) = (PauseDetector::new(), Some(now() + Duration::from_secs(3_600)));
        let table = [(false, Some(now()), true, true), (true, far, false, true), (false, far, false, false)];
        assert!(!freeze.is_frozen());
        for (is_set, deadline, is_overdue, is_frozen) in table {
            freeze.on_tick(is_set, deadline, || Stamp { time: 0, node: NodeId::new(1) });
            assert_eq!((freeze.is_overdue(), freeze.is_frozen()), (is_overdue, is_frozen));
        }
    }
}
