//! A watermark over numbered message copies, with callbacks that wait for it to advance.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use flockmq_mqtt::message::Keep;
use parking_lot::Mutex;

type Call = Box<dyn FnOnce() + Send>;

/// A watermark that only increases.
#[derive(Default)]
pub(crate) struct Watermark {
    through: AtomicU64,
    waiting: Mutex<BTreeMap<u64, Vec<Call>>>,
}

impl Watermark {
    /// Advances the watermark: all copies up to this number are safe or no longer needed.
    pub(crate) fn reach(&self, number: u64) {
        if number <= self.through.fetch_max(number, Ordering::AcqRel) {
            return;
        }
        let calls = {
            let mut waiting = self.waiting.lock();
            let later = waiting.split_off(&(number + 1));
            std::mem::replace(&mut *waiting, later)
        };
        calls.into_values().flatten().for_each(|call| call());
    }
}

impl Keep for Watermark {
    fn has_kept(&self, number: u64) -> bool {
        number <= self.through.load(Ordering::Acquire)
    }

    fn on_kept(&self, number: u64, call: Call) {
        let mut waiting = self.waiting.lock();
        // Check under the lock, so a concurrent advance is not missed.
        if self.has_kept(number) {
            drop(waiting);
            call();
        } else {
            waiting.entry(number).or_default().push(call);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn watermark_calls_each_waiter_once_when_reached() {
        let (watermark, called) = (Watermark::default(), Arc::new(AtomicU64::new(0)));
        let wait = |number| {
            let called = Arc::clone(&called);
            watermark.on_kept(number, Box::new(move || _ = called.fetch_add(number, Ordering::Relaxed)));
            assert_eq!(watermark.has_kept(number), number <= watermark.through.load(Ordering::Relaxed));
        };
        [1, 10, 100].into_iter().for_each(wait);
        for (number, expected) in [(0, 0), (10, 11), (9, 11), (99, 11), (1_000, 111), (2_000, 111)] {
            watermark.reach(number);
            assert_eq!(called.load(Ordering::Relaxed), expected, "{number}");
        }
        wait(1_000);
        assert_eq!(called.load(Ordering::Relaxed), 1_111, "at once");
    }
}
