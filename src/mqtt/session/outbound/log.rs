//! A queue that is never sent, and whose owner adds and removes entries by position. A stream is stored in one.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Delivery, Outbound, Pending};
use crate::message::{Message, Step};
use crate::session::changes::Change;
use crate::session::history::Name;
use crate::session::outbox::Outbox;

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

/// Takes out the entries at these ascending positions. The entries around them are shifted only once.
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
    entries.drain(kept..until).collect()
}
