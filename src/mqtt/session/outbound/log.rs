//! Access to a queue by position. A stream is stored in a queue that is never sent, and a bridge sends messages ahead of
//! their turn.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::{Delivery, Outbound, Pending, Window};
use crate::message::{Message, Step};
use crate::session::changes::Change;
use crate::session::history::Name;
use crate::session::outbox::Outbox;
use crate::session::settings::Settings;
use crate::session::snapshot::Queued;
use crate::sorting::SortCold as _;

/// The queue of a session whose journal is on, so that its entries have positions.
#[derive(Debug)]
pub struct QueueLog<'a> {
    pub(in crate::session) outbound: &'a mut Outbound,
    pub(in crate::session) out: &'a mut Outbox,
}

impl QueueLog<'_> {
    /// Whether older messages are about to be merged into the queue.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.outbound.is_held
    }

    /// Whether an entry has this position. A merge gives entries new and higher ones.
    #[must_use]
    pub fn has(&self, place: u64) -> bool {
        let Outbound { queue, spilled, .. } = &*self.outbound;
        queue.binary_search_by_key(&place, |it| it.place).is_ok()
            || spilled.after(place.saturating_sub(1)).next().is_some_and(|it| it.place == place)
    }

    /// Sends all retransmissions, and then those of these messages that are still queued, although the window is full.
    /// Returns false, and sends none of them, if older messages may be missing or no Packet Identifier is free.
    pub(in crate::session) fn send_ahead(
        &mut self,
        now: Instant,
        copies: Vec<(u64, Queued)>,
        window: &Window,
        settings: &Settings,
    ) -> bool {
        let Self { outbound, out } = self;
        let window = Window { inflight_max: u16::MAX, ..window.clone() };
        outbound.resend(now, &window, settings, out);
        let has_ids = outbound.inflight.len() + copies.len() < usize::from(u16::MAX);
        if outbound.is_held || outbound.sent < outbound.inflight.len() || !has_ids {
            return false;
        }
        let places: Vec<u64> = copies.iter().map(|(place, _)| *place).collect();
        for pending in extract(&mut outbound.queue, &places, |it| it.place) {
            outbound.queue_bytes -= pending.bytes();
            outbound.start(now, &window, pending, out);
        }
        let mut copies = copies.into_iter();
        for mut stub in outbound.spilled.extract(&places) {
            let (place, copy) =
                copies.find(|(place, _)| *place == stub.place).expect("both lists have ascending positions");
            let mut pending = Pending::of(copy, stub.name);
            (pending.place, pending.receipt) = (place, stub.take_receipt());
            outbound.start(now, &window, pending, out);
        }
        true
    }

    /// Appends an entry regardless of the queue's limits, and returns its position.
    pub fn append(&mut self, message: Arc<Message>) -> u64 {
        let qos = message.qos();
        let delivery =
            Delivery { qos_max: qos, retain: false, subscription_ids: &[], share: None, receipt: None };
        let mut pending = Pending::new(message, qos, &delivery, Name::default());
        self.outbound.keep(&mut pending, None);
        let place = pending.place;
        self.outbound.push_back(pending);
        self.out.traffic.published += 1;
        place
    }

    /// Removes the entries at these ascending positions as if they had been acknowledged.
    pub fn acknowledge(&mut self, places: &[u64]) {
        let before = self.outbound.pending();
        let Outbound { queue, queue_bytes, spilled, journal, history, steps, .. } = &mut *self.outbound;
        for pending in extract(queue, places, |it| it.place) {
            *queue_bytes -= pending.bytes();
            journal.note(|| pending.gone());
            history.note(pending.name);
            steps.note(pending.tag(history), Step::Acknowledged);
        }
        for stub in spilled.extract(places) {
            journal.note(|| Change::Forgotten { place: stub.place });
            history.note(stub.name);
            steps.note(history.tag(stub.name), Step::Acknowledged);
        }
        // An ordinary session renews its table of origins when its queue is empty, which this one never is.
        let mut names = spilled.iter().rev().map(|it| it.name).chain(queue.iter().rev().map(|it| it.name));
        if history.is_full() && names.all(|name| name.origin().is_none()) {
            history.forget_unused_origins();
        }
        drop(names);
        self.out.traffic.done += (before - self.outbound.pending()) as u32;
    }
}

/// Takes out the entries at these ascending positions, in their order. The entries around them are shifted only once.
pub(super) fn extract<T>(entries: &mut VecDeque<T>, places: &[u64], place: impl Fn(&T) -> u64) -> Vec<T> {
    let Some((first, last)) = places.first().zip(places.last()) else { return Vec::new() };
    let from = entries.partition_point(|it| place(it) < *first);
    let until = entries.partition_point(|it| place(it) <= *last).max(from);
    let mut kept = from;
    for at in from..until {
        if places.binary_search(&place(&entries[at])).is_err() {
            entries.swap(kept, at);
            kept += 1;
        }
    }
    let mut taken: Vec<T> = entries.drain(kept..until).collect();
    if from < kept {
        taken.sort_cold_by_key(place);
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracted_and_remaining_entries_keep_their_order() {
        let mut entries: VecDeque<u64> = (0..9).collect();
        assert_eq!(extract(&mut entries, &[1, 2, 4, 7, 20], |it| *it), [1, 2, 4, 7]);
        assert_eq!(entries, [0, 3, 5, 6, 8]);
    }
}
