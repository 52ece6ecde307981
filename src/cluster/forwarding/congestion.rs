//! Whether publishers have to wait for one of the queues to a peer: from the moment it is more than half full until it is less
//! than a quarter full, so that they neither stop nor go on for every message. Nobody waits for a queue that nothing leaves.
//!
//! Whoever changes the queue says so with its lock held; everybody else looks without it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Publishers that go on at a time, while the queue is not empty: they may fill it again before the next ones look at it.
const PUBLISHERS_AT_ONCE: usize = 64;
/// The pause between two log lines about messages that a queue had no room for.
const TOLD_PAUSE: Duration = Duration::from_secs(60);

/// The level of one queue.
#[derive(Debug)]
pub(in crate::cluster) struct Congestion {
    /// Above this publishers wait, and below a half of it they go on.
    bytes_high: usize,
    bytes: AtomicUsize,
    is_on: AtomicBool,
    /// Nothing leaves the queue any more.
    is_stuck: AtomicBool,
    /// Publishers may wait that have not been told to go on.
    is_awaited: AtomicBool,
    /// For how many calls of [`Congestion::look`] nothing has left.
    idle_looks: AtomicU32,
    /// How many queues of this node are congested.
    all: Arc<AtomicUsize>,
    losses: Mutex<Losses>,
}

/// Messages that found no room.
#[derive(Debug, Default)]
struct Losses {
    untold: u64,
    told_at: Option<Instant>,
}

impl Congestion {
    /// Of an empty queue with room for so many bytes.
    pub(in crate::cluster) fn new(bytes_max: usize, all: Arc<AtomicUsize>) -> Self {
        Self {
            bytes_high: bytes_max / 2,
            bytes: AtomicUsize::new(0),
            is_on: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
            idle_looks: AtomicU32::new(0),
            all,
            losses: Mutex::default(),
        }
    }

    /// The queue has so many bytes now.
    pub(in crate::cluster) fn on_level(&self, bytes: usize) {
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        if bytes < before {
            self.on_sign();
            self.is_stuck.store(false, Ordering::Relaxed);
        }
        if self.bytes_high < bytes && !self.is_stuck() {
            self.is_awaited.store(true, Ordering::SeqCst);
            self.set(true);
        } else if bytes <= self.bytes_high / 2 {
            self.set(false);
        }
    }

    /// The peer says that something is arriving.
    pub(in crate::cluster) fn on_sign(&self) {
        self.idle_looks.store(0, Ordering::Relaxed);
    }

    /// To be called at even intervals. After so many of them without anything that leaves, nobody waits any longer.
    pub(in crate::cluster) fn look(&self, looks_max: u32) {
        let looks = if self.is_on() { self.idle_looks.fetch_add(1, Ordering::Relaxed) + 1 } else { 0 };
        if looks_max < looks {
            self.is_stuck.store(true, Ordering::Relaxed);
            self.set(false);
        }
    }

    fn set(&self, is_on: bool) {
        if self.is_on.load(Ordering::Relaxed) == is_on {
            return; // Only whoever has the queue's lock changes it.
        }
        match (self.is_on.swap(is_on, Ordering::SeqCst), is_on) {
            (false, true) => _ = self.all.fetch_add(1, Ordering::SeqCst),
            (true, false) => _ = self.all.fetch_sub(1, Ordering::SeqCst),
            (true, true) | (false, false) => {}
        }
    }

    /// Whether publishers have to wait.
    pub(in crate::cluster) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    /// Whether nothing leaves the queue, so that nobody waits for it although it is full.
    pub(in crate::cluster) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }

    /// A message found no room.
    pub(in crate::cluster) fn on_dropped(&self) {
        self.losses.lock().untold += 1;
    }

    /// How many messages found no room since that was told last, when it is time to tell it.
    pub(in crate::cluster) fn losses_to_tell(&self, now: Instant) -> Option<u64> {
        let mut losses = self.losses.lock();
        let is_early = losses.told_at.is_some_and(|at| now < at + TOLD_PAUSE);
        if losses.untold == 0 || is_early {
            return None;
        }
        losses.told_at = Some(now);
        Some(std::mem::take(&mut losses.untold))
    }

    /// How many publishers may go on now, when some may wait. To be asked without the queue's lock, after each change.
    pub(in crate::cluster) fn relief(&self) -> Option<usize> {
        // Taken before anything is looked at, so that whoever comes to wait meanwhile is not forgotten.
        if !self.is_awaited.load(Ordering::Relaxed) || !self.is_awaited.swap(false, Ordering::SeqCst) {
            return None;
        }
        let is_on = self.is_on();
        // All of them when nothing will leave that could let the next ones go on.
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::clock;

    #[test]
    fn publishers_wait_from_a_half_down_to_a_quarter() {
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
    fn nobody_waits_for_a_queue_that_nothing_leaves() {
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
    fn losses_are_told_once_a_minute_and_none_is_left_out() {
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
