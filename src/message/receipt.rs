//! The wish to be told when a copy needs no more care: handed along with it, and never forgotten, since dropping it is
//! what tells.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use super::Room;

/// What became of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// Whoever took it has seen to it: acknowledged, kept for a client that is away, or dropped and counted.
    Done,
    /// Nobody took it. The best place that there was.
    Refused(Room),
}

/// Who wants to know.
pub trait Settle: Send + Sync {
    /// The copy of this number is settled. Called once for each, perhaps with a client locked: it must not wait.
    fn settle(&self, number: u64, settled: DeliveryOutcome);
}

/// Whoever holds it, holds a copy that somebody else still cares for. The last one to drop it tells.
pub struct Receipt {
    to: Arc<dyn Settle>,
    number: u64,
    /// The room of a refusal; [`DONE`] when there was none.
    refused: AtomicU8,
}

const DONE: u8 = u8::MAX;

impl Receipt {
    /// For the copy of this number.
    #[must_use]
    pub fn new(to: Arc<dyn Settle>, number: u64) -> Arc<Self> {
        Arc::new(Self { to, number, refused: AtomicU8::new(DONE) })
    }

    /// Nobody takes the copy, for which there was no better place than this.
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
    fn the_last_one_to_let_go_tells_once() {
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
