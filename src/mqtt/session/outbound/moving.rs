//! The outbound state during a session's move: snapshot, restore and tail.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use super::{Inflight, Outbound, Pending, Rest, Stage};
use crate::codec::{PacketId, Qos};
use crate::message::{MessageId, Step};
use crate::session::changes::Change;
use crate::session::history::{History, Name};
use crate::session::snapshot::{Anchor, Queued, Snapshot, Unacknowledged};

/// Number of Packet Identifiers to skip: larger than a typical window, and odd, so that repeated skips have a
/// long cycle.
const IDS_SKIPPED: u16 = 11_111;
/// Most pending messages whose ids are stored with a session's head.
const STORED_IDS_MAX: usize = 10_000;

impl Outbound {
    /// Adds the queued and in-flight messages to a snapshot.
    pub(in crate::session) fn fill(&self, snapshot: &mut Snapshot) {
        let inflight = self.inflight.iter().map(|entry| Unacknowledged {
            id: entry.id,
            copy: entry.pending().map(|pending| self.copy_of(pending)),
        });
        snapshot.last_id = self.last_id;
        snapshot.inflight = inflight.collect();
        snapshot.queue = self.queue.iter().map(|pending| self.copy_of(pending)).collect();
        snapshot.spilled = self.spilled.bare();
        snapshot.history = self.history.clone();
    }

    /// Returns, for each in-flight entry, whether the client cannot have it: it has never left this node, or first did
    /// so at or after `since`.
    pub(in crate::session) fn unseen(&self, since: Option<Instant>) -> Vec<bool> {
        let mut is_behind_unwritten = false;
        let is_unseen = |entry: &Inflight| {
            is_behind_unwritten |= entry.writes == 0;
            let is_late = since.is_some() && since <= entry.sent_at;
            // Writes are not counted at QoS 1, but none has overtaken an earlier one.
            let is_unwritten =
                |it: &Pending| entry.writes == 0 || is_behind_unwritten && it.qos == Qos::AtLeastOnce;
            entry.pending().is_some_and(|it| is_late || is_unwritten(it))
        };
        self.inflight.iter().map(is_unseen).collect()
    }

    /// Counts the QoS 2 messages for the present connection, from the message with this identifier on.
    pub(in crate::session) fn exactly_once_from(&self, id: PacketId) -> usize {
        let later = self.inflight.iter().skip_while(|entry| entry.id != id);
        later.filter(|entry| entry.is_sent_exactly_once()).count()
    }

    /// Records that the last `count` QoS 2 messages for the present connection have not been written.
    pub(in crate::session) fn on_unwritten(&mut self, count: usize) {
        for entry in self.inflight.iter_mut().rev().filter(|entry| entry.is_sent_exactly_once()).take(count) {
            entry.writes = entry.writes.saturating_sub(1);
        }
    }

    /// Restores the state of a moved or recovered session.
    pub(in crate::session) fn resumed(
        last_id: u16,
        inflight: VecDeque<Unacknowledged>,
        queue: VecDeque<Queued>,
        spilled: Rest,
        history: History,
    ) -> Self {
        let mut outbound = Self {
            last_id,
            // The order of the identifiers is not known, so all are compared until the window is empty.
            lapped: true,
            keeps_names: true,
            spilled,
            history,
            ..Self::default()
        };
        for Unacknowledged { id, copy } in inflight {
            outbound.released += usize::from(copy.is_none());
            let stage = copy.map_or(Stage::Released, |copy| Stage::Published(outbound.named(copy)));
            outbound.inflight.push_back(Inflight {
                id,
                stage,
                sent: false,
                writes: 1,
                sent_at: None,
                place: 0,
            });
        }
        outbound.recount();
        for queued in queue {
            let pending = outbound.named(queued);
            outbound.queue_bytes += pending.bytes();
            outbound.queue.push_back(pending);
        }
        if outbound.history.is_widened() {
            // A stored window also names the messages that were pending: see `history_to_store`.
            let pending: Vec<Name> = outbound.pending_names(Qos::AtMostOnce).collect();
            outbound.history.forget(pending.into_iter());
        }
        outbound.note_all(usize::MAX, Step::Arrived);
        outbound
    }

    /// Restores the journal positions of the in-flight messages. Queued messages already have theirs.
    pub(in crate::session) fn set_places(&mut self, places: &[u64]) {
        for (entry, place) in self.inflight.iter_mut().zip(places) {
            self.journal.skip(*place);
            entry.place = *place;
            if let Stage::Published(pending) = &mut entry.stage {
                pending.place = *place;
            }
        }
        self.journal.skip(self.spilled_through());
    }

    /// Journals all deliveries of a session that was not persisted so far.
    pub(in crate::session) fn write_all(&mut self) {
        for at in 0..self.inflight.len() {
            let place = self.journal.next_place();
            let entry = &mut self.inflight[at];
            entry.place = place;
            let id = entry.id;
            match &mut entry.stage {
                Stage::Released => self.journal.note(|| Change::Released { place, id, message: None }),
                Stage::Published(pending) => {
                    pending.place = place;
                    if let Some(copy) = self.inflight[at].pending().map(|pending| self.copy_of(pending)) {
                        self.journal.note(|| Change::Kept { place, copy, id: Some(id) });
                    }
                }
            }
        }
        // A staged queue is stored already.
        self.journal.skip(self.spilled_through());
        // Positions from an earlier journal are no longer valid.
        self.queue.iter_mut().for_each(|pending| pending.place = 0);
        let queue = self.take_queue();
        self.line_up(queue);
    }

    /// Skips Packet Identifiers, because the session may also have continued on another node. A client with
    /// an unfinished QoS 2 exchange there would take a new message with the same identifier for a duplicate.
    pub(in crate::session) fn skip_ids(&mut self) {
        self.last_id = self.last_id.wrapping_add(IDS_SKIPPED);
        self.lapped = true;
    }

    /// From now on the newest messages stay in memory.
    pub(in crate::session) fn collect(&mut self) {
        self.collects = true;
    }

    /// Returns the newest `count` messages, which must have been queued since [`Outbound::collect`].
    pub(in crate::session) fn newest(&self, count: usize) -> Vec<Queued> {
        let spilled = self.spilled.iter().rev().take(count).filter_map(|it| it.copy().cloned());
        let left = count.saturating_sub(self.spilled.len());
        let here = self.queue.iter().rev().take(left).map(|pending| self.copy_of(pending));
        let mut newest: Vec<Queued> = spilled.chain(here).collect();
        newest.reverse();
        newest
    }

    /// Names the last message before the newest `count`.
    pub(in crate::session) fn anchor(&self, count: usize) -> Anchor {
        let queued = self.queued_ids().rev().skip(count).find_map(|(id, _)| id);
        Anchor(queued.or_else(|| self.sent_ids().next_back()))
    }

    /// Counts the queued messages behind the snapshot that `other` continues. A node counts them itself while the
    /// session arrives, but a fault ends that count, and no replica has it.
    pub(in crate::session) fn count_direct(&self, other: &Snapshot) -> Option<usize> {
        match other.anchor() {
            Some(anchor) => self.count_behind(anchor),
            None => other.is_session().then(|| self.count_diverging(other)),
        }
    }

    fn count_behind(&self, Anchor(anchor): Anchor) -> Option<usize> {
        // Messages without ids that follow the anchor may have been in the snapshot.
        let mut behind = 0;
        for (count, (id, _)) in (1..).zip(self.queued_ids().rev()) {
            match id {
                Some(_) if id == anchor => return Some(behind),
                Some(_) => behind = count,
                None => {}
            }
        }
        let was_sent = |id| self.sent_ids().chain(self.history.acknowledged()).any(|it| it == id);
        anchor.is_none_or(was_sent).then_some(behind)
    }

    /// Counts from the first message that the other copy lacks, or has in another order.
    fn count_diverging(&self, other: &Snapshot) -> usize {
        let places: BTreeMap<MessageId, usize> = other.message_ids().zip(0..).collect();
        let acknowledged: BTreeSet<MessageId> = other.history.acknowledged().collect();
        let mut latest = 0;
        let agrees = |(id, is_shared): &(Option<MessageId>, bool)| {
            // Either copy may have given a shared message to another member.
            let Some(id) = id.filter(|id| !is_shared && !acknowledged.contains(id)) else { return true };
            places.get(&id).is_some_and(|place| std::mem::replace(&mut latest, *place) <= *place)
        };
        self.queued_ids().skip_while(agrees).count()
    }

    /// The id of each queued message, oldest first, and whether it came by a shared subscription.
    fn queued_ids(&self) -> impl DoubleEndedIterator<Item = (Option<MessageId>, bool)> {
        let here = self.queue.iter().map(|it| (it.name, it.share.is_some()));
        let spilled = self.spilled.iter().map(|it| (it.name, it.share().is_some()));
        here.chain(spilled).map(|(name, is_shared)| (self.history.id(name), is_shared))
    }

    fn sent_ids(&self) -> impl DoubleEndedIterator<Item = MessageId> {
        self.inflight.iter().filter_map(Inflight::pending).filter_map(|it| self.history.id(it.name))
    }

    /// Forgets everything but the newest `count` messages of the queue. Returns how many messages that were.
    pub(in crate::session) fn hand_over(&mut self, count: usize) -> usize {
        let before = self.pending();
        self.note_all(self.queued().0.saturating_sub(count), Step::Moved);
        self.inflight.clear();
        self.recount();
        self.released = 0;
        let mut gone = self.queued().0.saturating_sub(count);
        let gone_here = gone.min(self.queue.len());
        self.queue.drain(..gone_here);
        self.queue_bytes = self.queue.iter().map(Pending::bytes).sum();
        while gone_here < gone {
            self.spilled.pop_front();
            gone -= 1;
        }
        before - self.pending()
    }

    /// Returns the deduplication window for the store. A widened one also names the pending messages, because their
    /// acknowledgements are not stored by id, and another node's disk may still have them.
    pub(in crate::session) fn history_to_store(&self) -> History {
        let mut history = self.history.clone();
        if history.is_widened() {
            self.pending_names(Qos::ExactlyOnce).take(STORED_IDS_MAX).for_each(|name| history.note(name));
        }
        history
    }

    /// The ids of the pending messages that may have at least this QoS, oldest first.
    fn pending_names(&self, least: Qos) -> impl Iterator<Item = Name> {
        let here = self.inflight.iter().filter_map(Inflight::pending).chain(&self.queue);
        let here = here.filter(move |pending| least <= pending.qos).map(|pending| pending.name);
        here.chain(self.spilled.iter().map(|spilled| spilled.name))
    }

    pub(in crate::session) fn enqueued(&self) -> u64 {
        self.enqueued
    }

    pub(super) fn copy_of(&self, pending: &Pending) -> Queued {
        Queued {
            message: pending.message.clone(),
            qos: pending.qos,
            retain: pending.retain,
            subscription_ids: pending.subscription_ids.clone().unwrap_or_default(),
            share: pending.share.clone(),
            id: self.history.id(pending.name),
        }
    }

    fn named(&mut self, queued: Queued) -> Pending {
        let name = self.name(queued.id);
        Pending::of(queued, name)
    }
}

impl Pending {
    pub(super) fn of(queued: Queued, name: Name) -> Self {
        Self {
            message: queued.message,
            qos: queued.qos,
            retain: queued.retain,
            is_parked: false,
            subscription_ids: (!queued.subscription_ids.is_empty()).then_some(queued.subscription_ids),
            share: queued.share,
            receipt: None,
            name,
            place: 0,
        }
    }
}
