//! Delivery receipts. A receipt travels with a copy and reports the outcome when it is dropped, so the report
//! cannot be forgotten.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use super::Room;

/// The outcome of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The copy was acknowledged, queued for an offline client, or dropped and counted.
    Done,
    /// No member took the copy. Holds the best room that was available.
    Refused(Room),
}

/// The receiver of delivery outcomes.
pub trait Settle: Send + Sync {
    /// Reports the outcome of the copy with this number. Called once per copy, possibly with a client locked,
    /// so it must not block.
    fn settle(&self, number: u64, settled: DeliveryOutcome);
}

/// Accompanies a copy that its sender still keeps. Dropping the last reference reports the outcome.
pub struct Receipt {
    to: Arc<dyn Settle>,
    number: u64,
    /// The room of a refusal; [`DONE`] when there was none.
    refused: AtomicU8,
}

const DONE: u8 = u8::MAX;

impl Receipt {
    /// Creates the receipt for the copy with this number.
    #[must_use]
    pub fn new(to: Arc<dyn Settle>, number: u64) -> Arc<Self> {
        Arc::new(Self { to, number, refused: AtomicU8::new(DONE) })
    }

    /// Marks the copy as rejected; `best` is the best room that was available.
    pub fn refuse(&self, best: Room) {
        self.refused.store(best as u8, Ordering::Relaxed);
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let settled =
            Room::from_u8(*self.refused.get_mut()).map_or(DeliveryOutcome::Done, DeliveryOutcome::Refused);
        self.to.settle(self.number, settled);
    }
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receipt").field(&self.number).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[derive(Default)]
    struct Sum {
        done: AtomicU64,
        refused: AtomicU64,
    }

    impl Settle for Sum {
        fn settle(&self, number: u64, settled: DeliveryOutcome) {
            match settled {
                DeliveryOutcome::Done => self.done.fetch_add(number, Ordering::Relaxed),
                DeliveryOutcome::Refused(room) => {
                    self.refused.fetch_add(number * room as u64, Ordering::Relaxed)
                }
            };
        }
    }

    #[test]
    fn receipt_reports_once_when_the_last_reference_is_dropped() {
        let sum = Arc::new(Sum::default());
        let receipt = Receipt::new(Arc::clone(&sum) as Arc<dyn Settle>, 7);
        let other = Arc::clone(&receipt);
        drop(receipt);
        assert_eq!(sum.done.load(Ordering::Relaxed), 0);
        drop(other);
        assert_eq!(sum.done.load(Ordering::Relaxed), 7);
        Receipt::new(Arc::clone(&sum) as Arc<dyn Settle>, 5).refuse(Room::Queue);
        assert_eq!(sum.refused.load(Ordering::Relaxed), 10);
    }
}
