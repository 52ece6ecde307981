//! What this node has to tell a peer of the orders that it was given by it.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::cluster::link::Link;
use crate::message::{DeliveryOutcome, Settle};

/// The receipts for the present life of a link's peer.
#[derive(Default)]
struct CurrentReceipts(Mutex<Option<Arc<DeliveryReceipts>>>);

/// Where orders of the peer's present life are settled.
pub(super) fn receipts_of(link: &Link) -> Arc<DeliveryReceipts> {
    let new = || {
        let bell = link.outbox.bell();
        Arc::new(DeliveryReceipts::new(move || bell.notify_one()))
    };
    Arc::clone(link.state::<CurrentReceipts>().0.lock().get_or_insert_with(new))
}

/// A new life of the peer knows nothing of the orders of the last one.
pub(super) fn renew_receipts(link: &Link) {
    *link.state::<CurrentReceipts>().0.lock() = None;
}

/// The orders of one life of one peer. Written to by whoever lets go of an order, with whatever locked.
pub(super) struct DeliveryReceipts {
    state: Mutex<State>,
    bell: Box<dyn Fn() + Send + Sync>,
}

#[derive(Debug, Default)]
struct State {
    /// The highest number that came.
    through: u64,
    /// Up to here nothing will be told any more.
    lost: u64,
    is_loss_untold: bool,
    settled: Vec<(u64, DeliveryOutcome)>,
}

impl DeliveryReceipts {
    /// `bell` is rung when there is something to tell; it must not wait.
    pub(super) fn new(bell: impl Fn() + Send + Sync + 'static) -> Self {
        Self { state: Mutex::default(), bell: Box::new(bell) }
    }

    /// An order of this number came.
    pub(super) fn on_shared_delivery(&self, number: u64) {
        let mut state = self.state.lock();
        state.through = state.through.max(number);
    }

    /// What was on the way to the peer is lost: it is told that it will hear no more of the orders so far.
    pub(super) fn on_lost(&self) {
        {
            let mut state = self.state.lock();
            if state.through == state.lost {
                return;
            }
            state.lost = state.through;
            state.is_loss_untold = true;
            let lost = state.lost;
            state.settled.retain(|(number, _)| lost < *number);
        }
        (self.bell)();
    }

    /// What is to be told: up to where orders are lost, and what became of at most `max` others. `None` when there is
    /// nothing to tell.
    pub(super) fn take(&self, max: usize) -> Option<(u64, Vec<(u64, DeliveryOutcome)>)> {
        let mut state = self.state.lock();
        if state.settled.is_empty() && !state.is_loss_untold {
            return None;
        }
        state.is_loss_untold = false;
        let count = max.min(state.settled.len());
        let settled = state.settled.drain(..count).collect();
        Some((state.lost, settled))
    }

    /// It could not be told after all.
    pub(super) fn put_back(&self, mut settled: Vec<(u64, DeliveryOutcome)>) {
        let mut state = self.state.lock();
        settled.retain(|(number, _)| state.lost < *number);
        settled.append(&mut state.settled);
        state.settled = settled;
        state.is_loss_untold = 0 < state.lost;
    }

    /// Whether there is something to tell.
    pub(super) fn has_news(&self) -> bool {
        let state = self.state.lock();
        !state.settled.is_empty() || state.is_loss_untold
    }
}

impl Settle for DeliveryReceipts {
    fn settle(&self, number: u64, settled: DeliveryOutcome) {
        {
            let mut state = self.state.lock();
            if number <= state.lost {
                return;
            }
            state.settled.push((number, settled));
        }
        (self.bell)();
    }
}
