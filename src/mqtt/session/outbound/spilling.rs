//! Spills queued messages to disk and reads them back.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::joining::Waiting;
use super::spilled::Spilled;
use super::{Inflight, Outbound, Pending, Stage, WEIGHT_BYTES};
use crate::codec::Qos;
use crate::message::{Message, Step};
use crate::session::changes::Change;
use crate::session::outbox::Outbox;
use crate::session::settings::Settings;
use crate::session::shared::Returned;
use crate::session::snapshot::Queued;
use crate::session::spilling::{Page, ReadCopy};
use crate::topic::SubscriptionFilter;

/// Memory overhead of one queue entry, doubled because the queue's capacity can be twice its length.
const ENTRY_BYTES: usize = 2 * size_of::<Pending>();

impl Outbound {
    /// Returns the memory used by the queue, in bytes.
    pub(in crate::session) fn bytes_here(&self) -> usize {
        self.queue_bytes + self.queue.len() * ENTRY_BYTES
    }

    /// Returns about `bytes_max` of the unsent messages behind a position, and at least one if there is one.
    pub(in crate::session) fn unsent_page(&self, after: u64, bytes_max: usize) -> Page {
        let mut page = Page { through: after, ..Page::default() };
        for pending in self.queue.range(self.queue.partition_point(|it| it.place <= after)..) {
            if bytes_max <= page.bytes {
                return page;
            }
            page.add(pending.place, pending.bytes());
            page.here.push((pending.place, self.copy_of(pending)));
        }
        for spilled in self.spilled.after(after) {
            if bytes_max <= page.bytes {
                break;
            }
            page.add(spilled.place, spilled.bytes());
            page.on_disk.push(spilled.place);
        }
        page
    }

    pub(in crate::session) fn has_spilled(&self) -> bool {
        !self.spilled.is_empty()
    }

    /// Returns the position of the newest spilled message; 0 if there is none.
    pub(in crate::session) fn spilled_through(&self) -> u64 {
        self.spilled.last_place().unwrap_or(0)
    }

    /// Spills messages until at most `bytes_max` are in memory, but keeps at least `len_min` messages.
    pub(in crate::session) fn spill(&mut self, bytes_max: usize, len_min: usize) {
        let may_spill = self.journal.is_on() && !self.collects;
        while may_spill && bytes_max < self.bytes_here() && len_min < self.queue.len() {
            let Some(pending) = self.queue.pop_back() else { break };
            self.queue_bytes -= pending.bytes();
            self.spilled.push_front(pending.into_spilled(None));
        }
        if self.queue.is_empty() {
            self.queue.shrink_to_fit();
        }
    }

    /// Spills the first large message of the queue, and all behind it.
    pub(in crate::session) fn spill_large(&mut self) {
        if let Some(index) = self.queue.iter().position(|pending| WEIGHT_BYTES <= pending.bytes()) {
            self.spill(0, index);
        }
    }

    /// The number of spilled messages before the first large one, up to `max`.
    pub(in crate::session) fn spilled_before_large(&self, max: usize) -> usize {
        self.spilled.iter().take(max).take_while(|spilled| spilled.bytes() < WEIGHT_BYTES).count()
    }

    /// Whether a message in flight is large enough to count for the limit on in-flight bytes.
    #[inline]
    pub(in crate::session) fn has_large_in_flight(&self) -> bool {
        self.weight != 0
    }

    /// The large messages in flight, with the times at which this node first sent them.
    pub(in crate::session) fn large_in_flight(
        &self,
    ) -> impl Iterator<Item = (&Arc<Message>, Option<Instant>)> {
        let large = self.inflight.iter().filter(|entry| 0 < entry.weight());
        large.filter_map(|entry| Some((&entry.pending()?.message, entry.sent_at)))
    }

    /// Moves the large messages in flight to the front of the queue, and with them the later ones of their QoS. Returns
    /// their number.
    pub(in crate::session) fn requeue_large(&mut self, settings: &Settings) -> usize {
        let is_chosen = self.choose_to_requeue();
        let chosen = self.inflight.iter().zip(&is_chosen).filter(|(_, is_chosen)| **is_chosen);
        let sizes: Vec<usize> = chosen.filter_map(|(entry, _)| entry.pending()).map(Pending::bytes).collect();
        let (queued, queued_bytes) = self.queued();
        let (len_max, bytes_max) = settings.queue_capacity();
        // The next CONNECT would drop the excess.
        let fits = queued + sizes.len() <= len_max && queued_bytes + sizes.iter().sum::<usize>() <= bytes_max;
        if sizes.is_empty() || !fits {
            return 0;
        }
        let mut queue = VecDeque::new();
        let mut ended = Vec::new();
        for (entry, is_chosen) in std::mem::take(&mut self.inflight).into_iter().zip(is_chosen) {
            match entry.stage {
                Stage::Published(pending) if is_chosen => {
                    ended.push(pending.gone());
                    self.steps.note(pending.tag(&self.history), Step::Queued);
                    queue.push_back(Waiting::Here(Pending { place: 0, ..pending }));
                }
                _ => self.inflight.push_back(entry),
            }
        }
        self.recount();
        queue.append(&mut self.take_queue());
        self.line_up(queue);
        // The new copies come first, so that the store keeps the bodies.
        for change in ended {
            self.journal.note(|| change);
        }
        sizes.len()
    }

    /// Returns a flag for each entry in flight. A QoS 2 message that the client may have must keep its Packet Identifier,
    /// and no message may fall behind a later one of its QoS.
    fn choose_to_requeue(&self) -> Vec<bool> {
        let mut is_chosen = vec![false; self.inflight.len()];
        for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
            let has_qos = |(_, entry): &(usize, &Inflight)| entry.pending().is_some_and(|it| it.qos == qos);
            let newest_first = self.inflight.iter().enumerate().rev().filter(has_qos);
            let movable: Vec<_> =
                newest_first.take_while(|(_, entry)| qos == Qos::AtLeastOnce || entry.writes == 0).collect();
            for (index, _) in movable.into_iter().rev().skip_while(|(_, entry)| entry.weight() == 0) {
                is_chosen[index] = true;
            }
        }
        is_chosen
    }

    /// Puts one message behind all others.
    pub(super) fn push_back(&mut self, pending: Pending) {
        if self.spilled.is_empty() {
            self.queue_bytes += pending.bytes();
            self.queue.push_back(pending);
        } else {
            let copy = self.collects.then(|| self.copy_of(&pending));
            self.spilled.push_back(pending.into_spilled(copy));
        }
    }

    /// Returns the positions of the next spilled messages: about `bytes_max` in total, and at least one.
    pub(in crate::session) fn next_spilled(
        &self,
        bytes_max: usize,
        is_wanted: impl Fn(Option<&SubscriptionFilter>) -> bool,
    ) -> Vec<u64> {
        let wanted = self.spilled.iter().filter(|spilled| is_wanted(spilled.share().map(|share| &**share)));
        let sizes = wanted.scan(0, |before, spilled| {
            let is_next = *before < bytes_max;
            *before += spilled.bytes() + ENTRY_BYTES;
            is_next.then_some(spilled.place)
        });
        sizes.collect()
    }

    pub(in crate::session) fn spilled_bytes_at(&self, place: u64) -> usize {
        self.spilled.iter().find(|spilled| spilled.place == place).map_or(0, |spilled| spilled.bytes())
    }

    /// Appends the in-flight deliveries as changes, and returns the positions of the queued ones.
    pub(in crate::session) fn restate(&self, changes: &mut Vec<Change>) -> Vec<u64> {
        changes.extend(self.inflight.iter().map(|entry| {
            let (place, id) = (entry.place, entry.id);
            match entry.pending() {
                Some(pending) => Change::Kept { place, copy: self.copy_of(pending), id: Some(id) },
                None => Change::Released { place, id, message: None },
            }
        }));
        let spilled = self.spilled.iter().map(|spilled| spilled.place);
        self.queue.iter().map(|pending| pending.place).chain(spilled).collect()
    }

    /// Returns about `bytes_max` of the messages behind a position, and at least one if there is one.
    pub(in crate::session) fn page(&self, after: u64, bytes_max: usize) -> Page {
        let mut page = Page { through: after, ..Page::default() };
        let sent = self.inflight.iter().filter_map(|entry| entry.pending()).filter(|it| after < it.place);
        let queued = self.queue.range(self.queue.partition_point(|pending| pending.place <= after)..);
        let add = |page: &mut Page, pending: &Pending| {
            page.add(pending.place, pending.bytes() + ENTRY_BYTES);
            page.here.push((pending.place, self.copy_of(pending)));
        };
        let first =
            self.queue.front().map(|it| it.place).or_else(|| self.spilled.iter().next().map(|it| it.place));
        let is_in_front = |pending: &&Pending| first.is_none_or(|first| pending.place < first);
        sent.clone().filter(is_in_front).for_each(|pending| add(&mut page, pending));
        for pending in queued {
            if bytes_max <= page.bytes {
                break;
            }
            add(&mut page, pending);
        }
        for spilled in self.spilled.after(after) {
            if bytes_max <= page.bytes {
                break;
            }
            page.add(spilled.place, spilled.bytes() + ENTRY_BYTES);
            page.on_disk.push(spilled.place);
        }
        // A stream's replay overtakes the queue. Its positions must not carry the page past queued messages.
        let last = if page.bytes < bytes_max { u64::MAX } else { page.through };
        sent.filter(|it| !is_in_front(it) && it.place <= last).for_each(|pending| add(&mut page, pending));
        page
    }

    /// Puts messages read from disk back into the queue, ignoring any that were removed meanwhile. `may_have`
    /// checks, by position and message, that the client is still authorized.
    pub(in crate::session) fn on_read(
        &mut self,
        copies: Vec<ReadCopy>,
        may_have: impl Fn(u64, &Message) -> bool,
        out: &mut Outbox,
    ) {
        for (place, copy) in copies {
            let Some(mut spilled) = self.spilled.take_first(place) else { continue };
            let Ok(copy) = copy else {
                self.journal.note(|| Change::Forgotten { place });
                self.steps.note(self.history.tag(spilled.name), Step::Unreadable);
                self.extras.observe(Step::Unreadable, None);
                out.tally.unreadable += 1;
                continue;
            };
            let mut pending = Pending::of(copy, spilled.name);
            (pending.place, pending.receipt) = (place, spilled.take_receipt());
            if may_have(place, &pending.message) {
                self.queue_bytes += pending.bytes();
                self.queue.push_back(pending);
            } else {
                self.journal.note(|| pending.gone());
                self.note(&pending, Step::NotAuthorized);
                out.tally.withheld += 1;
            }
        }
    }

    /// Removes shared subscription messages that were read from disk and returns them for redispatch. Those of the
    /// `remembered` groups enter the dedup window, at QoS 2.
    pub(in crate::session) fn take_read(
        &mut self,
        copies: Vec<ReadCopy>,
        remembered: &[Arc<SubscriptionFilter>],
        out: &mut Outbox,
    ) -> Vec<Returned> {
        let mut taken = Vec::new();
        for (place, copy) in copies {
            let Some(mut spilled) = self.spilled.take_if(place, |it| it.share().is_some()) else { continue };
            let tag = self.history.tag(spilled.name);
            match (copy, spilled.share().cloned()) {
                (Ok(Queued { message, qos, .. }), Some(share)) => {
                    if qos == Qos::ExactlyOnce && remembered.contains(&share) {
                        self.history.note(spilled.name);
                    }
                    self.journal.note(|| Change::Gone { place, message: Some(Arc::clone(&message)) });
                    message.restore_tag(tag);
                    self.steps.note(tag, Step::Returned);
                    taken.push(Returned { share, message, receipt: spilled.take_receipt() });
                }
                _ => {
                    self.journal.note(|| Change::Forgotten { place });
                    self.steps.note(tag, Step::Unreadable);
                    out.tally.unreadable += 1;
                }
            }
        }
        taken
    }

    /// Clears an ended session except for its spilled shared subscription messages, and returns their number.
    pub(in crate::session) fn keep_shared_spilled(&mut self) -> usize {
        self.note_all(self.queue.len(), Step::SessionEnded);
        let here = self.inflight.iter().filter_map(|entry| entry.pending()).chain(&self.queue);
        here.for_each(|pending| self.extras.observe(Step::SessionEnded, Some(pending)));
        for spilled in self.spilled.iter().filter(|spilled| spilled.share().is_none()) {
            self.steps.note(self.history.tag(spilled.name), Step::SessionEnded);
            self.extras.observe(Step::SessionEnded, None);
        }
        self.inflight.clear();
        self.queue.clear();
        self.recount();
        (self.released, self.queue_bytes) = (0, 0);
        self.spilled.retain(|spilled| spilled.share().is_some());
        self.spilled.len()
    }

    pub(in crate::session) fn unacknowledged_bytes(&self) -> usize {
        self.inflight.iter().filter_map(|entry| entry.pending()).map(Pending::bytes).sum()
    }

    /// Returns the oldest message, or its position if it is only on the disk.
    pub(in crate::session) fn oldest(&self) -> Option<Result<Arc<Message>, u64>> {
        let here = self.in_flight().next().or(self.queue.front().map(|it| &it.message));
        here.map(|it| Ok(Arc::clone(it))).or_else(|| self.spilled.iter().next().map(|it| Err(it.place)))
    }

    pub(in crate::session) fn in_flight(&self) -> impl Iterator<Item = &Arc<Message>> {
        self.inflight.iter().filter_map(|entry| Some(&entry.pending()?.message))
    }
}

impl Pending {
    /// Converts a persisted message to its stub. `copy`, if given, stays in memory.
    fn into_spilled(self, copy: Option<Queued>) -> Spilled {
        let bytes = self.bytes();
        Spilled::new(self.place, self.name.or_tag(self.message.tag()), bytes, self.share)
            .with(self.receipt, copy)
    }
}
