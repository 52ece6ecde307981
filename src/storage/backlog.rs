//! Tracks the writes not yet on disk: their size, and whether the disk is making progress.

use std::ops::AddAssign;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::session::Change;
use parking_lot::Mutex;

use super::write::Write;

/// A backlog of this size starts a commit, regardless of
/// [`Settings::flush_interval`](super::Settings::flush_interval).
const COMMIT: Load = Load { writes: 16 << 10, bytes: 8 << 20 };
/// A backlog of this size means the disk cannot keep up, so publishers wait.
const BEHIND: Load = Load { writes: 64 << 10, bytes: 32 << 20 };
/// Duration of one writer step after which the disk is reported as unresponsive.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// A number of writes, and about how much memory they take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) writes: usize,
    pub(super) bytes: usize,
}

impl Load {
    pub(super) fn of(write: &Write) -> Self {
        let bytes = match write {
            Write::Changes { changes, .. } => changes.iter().map(bytes_of).sum(),
            Write::Retained { message, .. } => message.as_ref().map_or(0, |message| message.bytes()),
            Write::Delayed { later, .. } => later.message.bytes(),
            Write::Spooled(spooled) => spooled.message.bytes(),
            Write::Head { .. }
            | Write::Ended { .. }
            | Write::Undelayed { .. }
            | Write::Unspooled { .. }
            | Write::Taken { .. }
            | Write::Wanted { .. }
            | Write::Unwanted { .. }
            | Write::Banned(_)
            | Write::Unbanned { .. }
            | Write::Coverage(_)
            | Write::Adoptions(_)
            | Write::Will(_) => 0,
        };
        Self { writes: 1, bytes: size_of::<Write>() + bytes }
    }

    fn reaches(self, limit: Self) -> bool {
        limit.writes <= self.writes || limit.bytes <= self.bytes
    }
}

impl AddAssign for Load {
    fn add_assign(&mut self, more: Self) {
        self.writes += more.writes;
        self.bytes += more.bytes;
    }
}

fn bytes_of(change: &Change) -> usize {
    let message = match change {
        Change::Kept { copy, .. } => copy.message.bytes(),
        _ => 0,
    };
    size_of::<Change>() + message
}

/// The size of all uncommitted writes, readable without a lock.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    writes: AtomicUsize,
    bytes: AtomicUsize,
    /// Start time of the writer's current step; `None` while it is idle.
    busy_since: Mutex<Option<Instant>>,
    is_stuck: AtomicBool,
}

impl Backlog {
    /// Adds new writes. Returns true if they take the backlog across the commit threshold.
    pub(super) fn add(&self, load: Load) -> bool {
        let before = Load {
            writes: self.writes.fetch_add(load.writes, Ordering::Relaxed),
            bytes: self.bytes.fetch_add(load.bytes, Ordering::Relaxed),
        };
        let mut now = before;
        now += load;
        now.reaches(COMMIT) && !before.reaches(COMMIT)
    }

    /// Subtracts committed writes.
    pub(super) fn remove(&self, load: Load) {
        self.writes.fetch_sub(load.writes, Ordering::Relaxed);
        self.bytes.fetch_sub(load.bytes, Ordering::Relaxed);
    }

    pub(super) fn load(&self) -> Load {
        Load { writes: self.writes.load(Ordering::Relaxed), bytes: self.bytes.load(Ordering::Relaxed) }
    }

    /// Whether the backlog justifies an early commit.
    pub(super) fn is_due(&self) -> bool {
        self.load().reaches(COMMIT)
    }

    /// Whether publishers have to wait.
    #[inline]
    pub(super) fn is_behind(&self) -> bool {
        self.load().reaches(BEHIND)
    }

    /// Records the start of a writer step, or with `None` its end.
    pub(super) fn on_step(&self, since: Option<Instant>) {
        *self.busy_since.lock() = since;
    }

    /// Checks whether the current step is stuck. Returns true if that has changed since the last check.
    pub(super) fn look(&self, now: Instant) -> bool {
        let is_stuck = self.busy_since.lock().is_some_and(|since| since + STUCK_AFTER <= now);
        self.is_stuck.swap(is_stuck, Ordering::Relaxed) != is_stuck
    }

    /// Whether the disk was unresponsive at the last check.
    #[inline]
    pub(super) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    #[test]
    fn a_commit_is_due_with_many_writes_or_large_ones_and_publishers_wait_with_more() {
        for (load, part) in [(COMMIT, BEHIND.writes / COMMIT.writes), (BEHIND, 1)] {
            for load in [Load { bytes: 0, ..load }, Load { writes: 0, ..load }] {
                let backlog = Backlog::default();
                assert!(!backlog.is_due() && !backlog.is_behind());
                assert!(backlog.add(load) && backlog.is_due());
                assert!(!backlog.add(Load::default()), "it is said once");
                assert_eq!(backlog.is_behind(), part == 1);
                backlog.remove(load);
                assert!(!backlog.is_due() && !backlog.is_behind());
            }
        }
    }

    #[test]
    fn slow_writer_step_reports_the_disk_as_stuck() {
        let (backlog, start) = (Backlog::default(), clock::now());
        let check = |after, is_news, is_stuck| {
            assert_eq!((backlog.look(start + after), backlog.is_stuck()), (is_news, is_stuck), "{after:?}");
        };
        check(STUCK_AFTER * 2, false, false); // There was nothing to do.
        backlog.on_step(Some(start));
        check(STUCK_AFTER / 2, false, false);
        check(STUCK_AFTER, true, true);
        check(STUCK_AFTER * 2, false, true);
        backlog.on_step(None);
        check(STUCK_AFTER * 2, true, false);
    }
}
