//! The wait for copies on peers to become durable, which can delay a publisher's acknowledgement in addition
//! to the local disk.

use std::fmt;
use std::sync::Arc;

use smallvec::SmallVec;

/// A destination in which numbered copies become durable, in order.
pub trait Keep: Send + Sync {
    /// Whether the copy with this number is durable or no longer needed.
    fn has_kept(&self, number: u64) -> bool;

    /// Runs `call` once the copy is durable or no longer needed, immediately if it already is. May be called
    /// with a client locked, and must not block.
    fn on_kept(&self, number: u64, call: Box<dyn FnOnce() + Send>);
}

/// The copies of one message that must be durable before it is acknowledged.
#[derive(Clone, Default)]
pub struct DurabilityWait(SmallVec<[(Arc<dyn Keep>, u64); 1]>);

impl DurabilityWait {
    /// Adds a copy.
    pub fn add(&mut self, watermark: Arc<dyn Keep>, number: u64) {
        self.0.push((watermark, number));
    }

    /// Adds the copies of a later message. Numbers count up, so a later one stands for those before it.
    pub fn extend(&mut self, later: &Self) {
        self.0.retain(|(watermark, number)| !watermark.has_kept(*number));
        for (watermark, number) in &later.0 {
            let is_same =
                |known: &Arc<dyn Keep>| std::ptr::addr_eq(Arc::as_ptr(known), Arc::as_ptr(watermark));
            match self.0.iter_mut().find(|(known, _)| is_same(known)) {
                Some((_, known)) => *known = (*known).max(*number),
                None => self.add(Arc::clone(watermark), *number),
            }
        }
    }

    /// Whether there is nothing to wait for, and never was.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all copies are durable.
    #[must_use]
    #[inline]
    pub fn is_kept(&self) -> bool {
        self.0.iter().all(|(watermark, number)| watermark.has_kept(*number))
    }

    /// Runs `call` when the next copy becomes durable, or immediately if all are. Check again afterwards.
    pub fn on_news(&self, call: Box<dyn FnOnce() + Send>) {
        match self.0.iter().find(|(watermark, number)| !watermark.has_kept(*number)) {
            Some((watermark, number)) => watermark.on_kept(*number, call),
            None => call(),
        }
    }
}

impl fmt::Debug for DurabilityWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(_, number)| number)).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    struct Kept(AtomicU64);

    impl Keep for Kept {
        fn has_kept(&self, number: u64) -> bool {
            number <= self.0.load(Ordering::Relaxed)
        }

        fn on_kept(&self, _number: u64, _call: Box<dyn FnOnce() + Send>) {}
    }

    #[test]
    fn extending_a_durability_wait_keeps_its_pending_copies() {
        let watermarks = [1, 2].map(|_| Arc::new(Kept(AtomicU64::new(0))));
        let of = |at: usize, number| {
            let mut durability_wait = DurabilityWait::default();
            durability_wait.add(Arc::clone(&watermarks[at]) as Arc<dyn Keep>, number);
            durability_wait
        };
        let mut all = of(0, 1);
        all.extend(&of(1, 7));
        all.extend(&of(1, 8));
        assert_eq!(format!("{all:?}"), "[1, 8]");
        watermarks[1].0.store(8, Ordering::Relaxed);
        assert!(!all.is_kept(), "the other one has not kept the first");
        watermarks[0].0.store(1, Ordering::Relaxed);
        assert!(all.is_kept());
        all.extend(&of(0, 2));
        assert_eq!(format!("{all:?}"), "[2]");
    }
}
