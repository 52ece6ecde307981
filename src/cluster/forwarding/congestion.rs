//! Backpressure for a queue to a peer. Publishers wait from when the queue is more than half full until it
//! has drained to a quarter; the hysteresis avoids stopping and resuming for every message. Publishers do not
//! wait for a stalled queue.
//!
//! Writers report changes while holding the queue's lock; readers need no lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::queue::Claim;
use super::window;

/// Number of publishers resumed at a time while the queue is not empty. They may refill it before the next
/// batch resumes.
const PUBLISHERS_AT_ONCE: usize = 64;
/// Minimum interval between log lines about messages dropped because a queue was full.
const TOLD_PAUSE: Duration = Duration::from_secs(60);
/// The weight of a refusing queue in the count of congested queues, so that one load answers both questions.
pub(super) const REFUSING: usize = 1 << (usize::BITS / 2);

/// The fill level and backpressure state of one queue.
#[derive(Debug)]
pub(crate) struct Congestion {
    /// Publishers wait above this level and resume at half of it.
    bytes_high: usize,
    bytes: AtomicUsize,
    is_on: AtomicBool,
    /// The queue has stopped draining.
    is_stuck: AtomicBool,
    /// The queue is full and must not drop, so its publishers are refused. It then adds [`REFUSING`] to `all`.
    is_refusing: AtomicBool,
    /// Some publishers may still be waiting to be resumed.
    is_awaited: AtomicBool,
    /// Number of calls to [`Congestion::look`] since the queue last made progress.
    idle_looks: AtomicU32,
    /// Number of congested queues on this node.
    all: Arc<AtomicUsize>,
    losses: Mutex<Losses>,
}

/// Messages dropped because the queue was full.
#[derive(Debug, Default)]
struct Losses {
    untold: u64,
    told_at: Option<Instant>,
}

impl Congestion {
    /// Creates the state for an empty queue with a capacity of `bytes_max`.
    pub(crate) fn new(bytes_max: usize, all: Arc<AtomicUsize>) -> Self {
        Self {
            bytes_high: bytes_max / 2,
            bytes: AtomicUsize::new(0),
            is_on: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            is_refusing: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
            idle_looks: AtomicU32::new(0),
            all,
            losses: Mutex::default(),
        }
    }

    /// Records the queue's current size in bytes.
    pub(crate) fn on_level(&self, bytes: usize) {
        self.on_level_within(bytes, None);
    }

    /// Like [`Self::on_level`]. Publishers also wait above the limit of a [`window`].
    #[inline]
    pub(super) fn on_level_within(&self, bytes: usize, limit: Option<usize>) {
        let limit = limit.unwrap_or(usize::MAX);
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        if bytes < before {
            self.on_sign();
            self.is_stuck.store(false, Ordering::Relaxed);
        }
        if self.bytes_high.min(limit) < bytes && !self.is_stuck() {
            self.is_awaited.store(true, Ordering::SeqCst);
            self.set(true);
        } else if bytes <= (self.bytes_high / 2).min(limit - window::BYTES_MIN / 4) {
            self.set(false);
        }
    }

    /// Resets the stall timer: the peer reports that it is receiving data.
    pub(crate) fn on_sign(&self) {
        self.idle_looks.store(0, Ordering::Relaxed);
    }

    /// Checks for a stall; call at regular intervals. Backpressure ends after more than `looks_max` calls
    /// without progress.
    pub(crate) fn look(&self, looks_max: u32) {
        let looks = if self.is_on() { self.idle_looks.fetch_add(1, Ordering::Relaxed) + 1 } else { 0 };
        if looks_max < looks {
            self.is_stuck.store(true, Ordering::Relaxed);
            self.set(false);
        }
    }

    fn set(&self, is_on: bool) {
        if self.is_on.load(Ordering::Relaxed) == is_on {
            return; // The value changes only under the queue's lock.
        }
        match (self.is_on.swap(is_on, Ordering::SeqCst), is_on) {
            (false, true) => _ = self.all.fetch_add(1, Ordering::SeqCst),
            (true, false) => _ = self.all.fetch_sub(1, Ordering::SeqCst),
            (true, true) | (false, false) => {}
        }
    }

    pub(crate) fn set_refusing(&self, is_refusing: bool) {
        if self.is_refusing() != is_refusing {
            self.is_refusing.store(is_refusing, Ordering::Relaxed); // The value changes only under the queue's lock.
            _ = if is_refusing {
                self.all.fetch_add(REFUSING, Ordering::SeqCst)
            } else {
                self.all.fetch_sub(REFUSING, Ordering::SeqCst)
            };
        }
    }

    /// Whether the publishes that need this queue are refused.
    pub(crate) fn is_refusing(&self) -> bool {
        self.is_refusing.load(Ordering::Relaxed)
    }

    /// Whether publishers have to wait.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    /// Whether the queue is stalled. Publishers do not wait for a stalled queue, even when it is full.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }

    /// The capacity that an entry with this claim gets. A promise is void while the queue is stalled.
    pub(crate) fn grant(&self, claim: Claim) -> Claim {
        if claim == Claim::Promised && self.is_stuck() { Claim::Rest } else { claim }
    }

    /// Counts a message dropped because the queue was full.
    pub(crate) fn on_dropped(&self) {
        self.losses.lock().untold += 1;
    }

    /// Returns the number of drops since the last report, if a report is due.
    pub(crate) fn losses_to_tell(&self, now: Instant) -> Option<u64> {
        let mut losses = self.losses.lock();
        let is_early = losses.told_at.is_some_and(|at| now < at + TOLD_PAUSE);
        if losses.untold == 0 || is_early {
            return None;
        }
        losses.told_at = Some(now);
        Some(std::mem::take(&mut losses.untold))
    }

    /// Returns how many waiting publishers may resume, if any. Call after each change, without the queue's
    /// lock.
    pub(crate) fn relief(&self) -> Option<usize> {
        // Clear the flag before reading the state, so a publisher that starts waiting meanwhile is not
        // missed.
        if !self.is_awaited.load(Ordering::Relaxed) || !self.is_awaited.swap(false, Ordering::SeqCst) {
            return None;
        }
        let is_on = self.is_on();
        // Resume all publishers if no further draining would wake the rest.
        let is_last = self.bytes.load(Ordering::Relaxed) == 0 || self.is_stuck();
        if is_on || !is_last {
            self.is_awaited.store(true, Ordering::SeqCst);
        }
        (!is_on).then_some(if is_last { usize::MAX } else { PUBLISHERS_AT_ONCE })
    }
}

impl Drop for Congestion {
    fn drop(&mut self) {
        self.set(false);
        self.set_refusing(false);
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    #[test]
    fn backpressure_starts_at_half_full_and_ends_at_a_quarter() {
        let all = Arc::default();
        let congestion = Congestion::new(1_000, Arc::clone(&all));
        let check = |is_on: bool, relief: Option<usize>| {
            assert_eq!((congestion.is_on(), congestion.relief()), (is_on, relief));
            assert_eq!(all.load(Ordering::SeqCst), usize::from(is_on));
        };
        let levels = [
            (500, false, None),
            (501, true, None),
            (251, true, None),
            (250, false, Some(PUBLISHERS_AT_ONCE)),
            (100, false, Some(PUBLISHERS_AT_ONCE)),
            (0, false, Some(usize::MAX)),
            (100, false, None),
            (1_000, true, None),
        ];
        for (bytes, is_on, relief) in levels {
            congestion.on_level(bytes);
            check(is_on, relief);
        }
        drop(congestion);
        assert_eq!(all.load(Ordering::SeqCst), 0, "it went with its queue");
    }

    #[test]
    fn backpressure_ends_when_the_queue_stalls() {
        let congestion = Congestion::new(1_000, Arc::default());
        congestion.on_level(800);
        (0..3).for_each(|_| congestion.look(3));
        assert!(congestion.is_on() && !congestion.is_stuck());
        congestion.on_level(700);
        (0..3).for_each(|_| congestion.look(3));
        assert!(congestion.is_on(), "something had left");
        congestion.look(3);
        assert!(!congestion.is_on() && congestion.is_stuck());
        assert_eq!(congestion.relief(), Some(usize::MAX));
        congestion.on_level(900);
        assert!(!congestion.is_on(), "still nothing leaves");
        congestion.on_level(850);
        assert!(congestion.is_on() && !congestion.is_stuck());
    }

    #[test]
    fn all_drops_are_reported_at_most_once_a_minute() {
        let (congestion, start) = (Congestion::new(1_000, Arc::default()), clock::now());
        let check = |losses: usize, seconds, expected| {
            (0..losses).for_each(|_| congestion.on_dropped());
            let told = congestion.losses_to_tell(start + Duration::from_secs(seconds));
            assert_eq!(told, expected, "after {seconds} s");
        };
        check(0, 0, None);
        check(2, 1, Some(2));
        check(3, 30, None);
        check(1, 60, None);
        check(0, 61, Some(4));
        check(0, 200, None);
        check(1, 201, Some(1));
    }
}
