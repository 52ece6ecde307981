//! Delivery receipts: the outcomes that this node owes a peer for the peer's shared deliveries.

use std::sync::Arc;

use flockmq_mqtt::message::{DeliveryOutcome, Settle};
use parking_lot::Mutex;

use crate::link::Link;

/// The receipts for the current incarnation of a link's peer.
#[derive(Default)]
struct CurrentReceipts(Mutex<Option<Arc<DeliveryReceipts>>>);

/// The delivery receipts for the peer's current incarnation.
pub(super) fn receipts_of(link: &Link) -> Arc<DeliveryReceipts> {
    let new = || {
        let bell = link.queue.bell();
        Arc::new(DeliveryReceipts::new(move || bell.notify_one()))
    };
    Arc::clone(link.state::<CurrentReceipts>().0.lock().get_or_insert_with(new))
}

/// Resets the receipts, since a new incarnation of the peer does not know the old one's deliveries.
pub(super) fn renew_receipts(link: &Link) {
    *link.state::<CurrentReceipts>().0.lock() = None;
}

/// The receipts for one incarnation of one peer. Written when a delivery is released, possibly while any
/// other lock is held.
pub(super) struct DeliveryReceipts {
    state: Mutex<State>,
    bell: Box<dyn Fn() + Send + Sync>,
}

#[derive(Debug, Default)]
struct State {
    /// The highest delivery number received.
    through: u64,
    /// No further outcomes are reported up to this number.
    lost: u64,
    is_loss_untold: bool,
    settled: Vec<(u64, DeliveryOutcome)>,
}

impl DeliveryReceipts {
    /// `bell` is called when there is something to report; it must not block.
    pub(super) fn new(bell: impl Fn() + Send + Sync + 'static) -> Self {
        Self { state: Mutex::default(), bell: Box::new(bell) }
    }

    /// Records the arrival of the delivery with this number.
    pub(super) fn on_shared_delivery(&self, number: u64) {
        let mut state = self.state.lock();
        state.through = state.through.max(number);
    }

    /// Handles the loss of frames queued for the peer. The peer is told to expect no further outcomes for the
    /// deliveries so far.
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

    /// Takes the next report: the number up to which deliveries are lost, and at most `max` outcomes. `None`
    /// if there is nothing to report.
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

    /// Puts back a report that could not be sent.
    pub(super) fn put_back(&self, mut settled: Vec<(u64, DeliveryOutcome)>) {
        let mut state = self.state.lock();
        settled.retain(|(number, _)| state.lost < *number);
        settled.append(&mut state.settled);
        state.settled = settled;
        state.is_loss_untold = 0 < state.lost;
    }

    /// Whether there is something to report.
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
