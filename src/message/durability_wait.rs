//! What an acknowledgement to a publisher may have to wait for, beside this node's own disk: that others keep their copies.

use std::fmt;
use std::sync::Arc;

use smallvec::SmallVec;

/// Where copies are to be kept, each under a number. What is kept there is kept in the order of the numbers.
pub trait Keep: Send + Sync {
    /// Whether the copy of this number is safe by now, or is not needed any more.
    fn has_kept(&self, number: u64) -> bool;

    /// Calls once that is so; at once if it is. It may be called with a client locked, and must not wait.
    fn on_kept(&self, number: u64, call: Box<dyn FnOnce() + Send>);
}

/// The copies of one message that have to be safe before it is acknowledged.
#[derive(Clone, Default)]
pub struct DurabilityWait(SmallVec<[(Arc<dyn Keep>, u64); 1]>);

impl DurabilityWait {
    /// One copy more.
    pub fn add(&mut self, keeper: Arc<dyn Keep>, number: u64) {
        self.0.push((keeper, number));
    }

    /// Adds the copies of a later message. Numbers count up, so a later one stands for those before it.
    pub fn extend(&mut self, later: &Self) {
        self.0.retain(|(keeper, number)| !keeper.has_kept(*number));
        for (keeper, number) in &later.0 {
            let is_same = |known: &Arc<dyn Keep>| std::ptr::addr_eq(Arc::as_ptr(known), Arc::as_ptr(keeper));
            match self.0.iter_mut().find(|(known, _)| is_same(known)) {
                Some((_, known)) => *known = (*known).max(*number),
                None => self.add(Arc::clone(keeper), *number),
            }
        }
    }

    /// Whether there is nothing to wait for, and never was.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all copies are safe.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.0.iter().all(|(keeper, number)| keeper.has_kept(*number))
    }

    /// Calls when another one of the copies is safe: then ask again. At once when all are.
    pub fn on_news(&self, call: Box<dyn FnOnce() + Send>) {
        match self.0.iter().find(|(keeper, number)| !keeper.has_kept(*number)) {
            Some((keeper, number)) => keeper.on_kept(*number, call),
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
    fn a_later_message_leaves_nothing_out_that_is_not_kept_yet() {
        let keepers = [1, 2].map(|_| Arc::new(Kept(AtomicU64::new(0))));
        let of = |at: usize, number| {
            let mut durability_wait = DurabilityWait::default();
            durability_wait.add(Arc::clone(&keepers[at]) as Arc<dyn Keep>, number);
            durability_wait
        };
        let mut all = of(0, 1);
        all.extend(&of(1, 7));
        all.extend(&of(1, 8));
        assert_eq!(format!("{all:?}"), "[1, 8]");
        keepers[1].0.store(8, Ordering::Relaxed);
        assert!(!all.is_kept(), "the other one has not kept the first");
        keepers[0].0.store(1, Ordering::Relaxed);
        assert!(all.is_kept());
        all.extend(&of(0, 2));
        assert_eq!(format!("{all:?}"), "[2]");
    }
}
