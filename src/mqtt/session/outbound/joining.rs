//! Merges another session of the same client into this one, without duplicating messages.
//!
//! Duplicates are detected by message id. A message acknowledged in either session is not sent again. Each
//! node numbers its clients' publishes, so messages of one origin are merged in sequence order; beyond that,
//! each session's own order is kept where possible.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Inflight, Outbound, Pending, Spilled};
use crate::codec::Qos;
use crate::message::{MessageId, Step, Tag};
use crate::session::changes::Change;
use crate::session::history::{History, Name};
use crate::session::outbox::Outbox;
use crate::session::settings::Settings;
use crate::session::snapshot::{Joined, Place, Queued, Snapshot};

/// A message of the queue, in memory or on the disk.
pub(super) enum Waiting {
    Here(Pending),
    Spilled(Spilled),
    /// A merged message that is still in the staged queue with this number.
    Staged(u64, Spilled),
}

/// A message of the other session. Its compact id is set when it is merged.
struct Incoming {
    id: Option<MessageId>,
    message: Waiting,
}

impl Outbound {
    /// Merges `other` into this session. The last `direct` queued messages arrived here during the move;
    /// merged messages go before them unless they were published later.
    pub(in crate::session) fn join(
        &mut self,
        other: Snapshot,
        direct: usize,
        place: Place,
        settings: &Settings,
        out: &mut Outbox,
    ) -> Joined {
        let mut own = self.take_queue();
        let mut direct = own.split_off(own.len().saturating_sub(direct));
        let Snapshot { inflight, queue, spilled, staged, history, .. } = other;
        let there: BTreeSet<MessageId> = history.acknowledged().collect();
        let here = self.ids(own.iter().map(Waiting::name));
        let is_here = |id: Option<MessageId>| id.is_some_and(|id| here.contains(&id));
        let (mut joined, mut lost) = (Joined::default(), Vec::<Tag>::new());
        let copies = inflight.into_iter().filter_map(|entry| entry.copy).filter(|copy| {
            let is_lost = copy.qos == Qos::ExactlyOnce && !is_here(copy.id);
            joined.left_out += usize::from(is_lost);
            if is_lost {
                lost.push(copy.id.map_or(copy.message.tag(), MessageId::tag));
            }
            !is_lost
        });
        let mut theirs: Vec<Incoming> = copies.chain(queue).map(Incoming::of).collect();
        if let Some(staged) = &staged {
            let incoming = |it: Spilled| Incoming {
                id: history.id(it.name),
                message: Waiting::Staged(staged.number(), it),
            };
            theirs.extend(spilled.into_stubs().map(incoming));
        }
        joined.came = theirs.len();
        for tag in lost {
            [Step::Arrived, Step::SessionEnded].into_iter().for_each(|step| self.steps.note(tag, step));
        }
        let in_order: Vec<MessageId> =
            direct.iter().filter_map(|waiting| self.history.id(waiting.name())).collect();
        let came: BTreeSet<MessageId> = in_order.iter().copied().collect();

        // Ids whose duplicates may still arrive directly, although the client has them or gets them through
        // this merge.
        let mut expected: BTreeSet<MessageId> = theirs.iter().filter_map(|queued| queued.id).collect();
        expected.extend(&there);
        expected.retain(|id| !here.contains(id));
        let before = own.len() + direct.len() + theirs.len();
        self.give_up(&mut own, &there);
        let (late, theirs) = split_late(theirs, &in_order);
        let stay: BTreeSet<MessageId> = late.iter().filter_map(|queued| queued.id).collect();
        self.give_up(&mut direct, &expected.difference(&stay).copied().collect());
        expected.retain(|id| !came.contains(id));
        (own, joined.added) = self.merge(own, theirs, is_here, place);
        if !late.is_empty() {
            let is_known = |id: Option<MessageId>| is_here(id) || id.is_some_and(|id| came.contains(&id));
            (direct, _) = self.merge(direct, late, is_known, Place::Before);
        }
        joined.doubled = before - own.len() - direct.len();
        joined.direct = direct.len();
        joined.expected = expected;
        own.append(&mut direct);
        self.line_up(own);
        if history.is_widened() {
            self.history.widen();
        }
        self.history.note_all(there);
        self.shrink_queue(settings, out);
        joined
    }

    /// Returns the ids of the in-flight messages, of `queued` and of recently acknowledged messages.
    fn ids(&self, queued: impl Iterator<Item = Name>) -> BTreeSet<MessageId> {
        let sent = self.inflight.iter().filter_map(Inflight::pending).map(|pending| pending.name);
        let ids = sent.chain(queued).filter_map(|name| self.history.id(name));
        ids.chain(self.history.acknowledged()).collect()
    }

    /// Returns the ids of in-flight and recently acknowledged messages, and of the newest `queued_max` queued
    /// ones.
    pub(in crate::session) fn newest_ids(&self, queued_max: usize) -> BTreeSet<MessageId> {
        let spilled = self.spilled.iter().rev().map(|spilled| spilled.name);
        let newest = spilled.chain(self.queue.iter().rev().map(|pending| pending.name));
        self.ids(newest.take(queued_max))
    }

    pub(super) fn take_queue(&mut self) -> VecDeque<Waiting> {
        self.queue_bytes = 0;
        super::gate::unpark(&mut self.queue);
        let mut queue: VecDeque<Waiting> = self.queue.drain(..).map(Waiting::Here).collect();
        while let Some(spilled) = self.spilled.pop_front() {
            queue.push_back(Waiting::Spilled(spilled));
        }
        queue
    }

    /// Installs these messages as the queue. The first new message and all after it get new positions.
    pub(super) fn line_up(&mut self, queue: VecDeque<Waiting>) {
        let mut is_moved = false;
        for mut waiting in queue {
            is_moved |= waiting.place() == 0;
            if is_moved && self.journal.is_on() {
                let place = self.journal.next_place();
                let change = match &waiting {
                    Waiting::Here(pending) if pending.place == 0 => {
                        Change::Kept { place, copy: self.copy_of(pending), id: None }
                    }
                    Waiting::Staged(queue, it) => Change::Transferred { from: (*queue, it.place), to: place },
                    Waiting::Here(_) | Waiting::Spilled(_) => {
                        Change::Moved { from: waiting.place(), to: place }
                    }
                };
                self.journal.note(|| change);
                waiting.set_place(place);
            }
            match waiting {
                Waiting::Here(pending) => self.push_back(pending),
                Waiting::Spilled(spilled) | Waiting::Staged(_, spilled) => self.spilled.push_back(spilled),
            }
        }
    }

    /// Removes messages of which the client has, or gets, another copy.
    fn give_up(&mut self, queue: &mut VecDeque<Waiting>, doubled: &BTreeSet<MessageId>) {
        let Self { history, journal, steps, .. } = self;
        queue.retain(|waiting| {
            let is_kept = history.id(waiting.name()).is_none_or(|id| !doubled.contains(&id));
            if !is_kept {
                journal.note(|| waiting.gone());
                steps.note(history.tag(waiting.name()), Step::Doubled);
            }
            is_kept
        });
    }

    /// Merges messages into a queue, skipping duplicates. Also returns the number added.
    fn merge(
        &mut self,
        queue: VecDeque<Waiting>,
        theirs: Vec<Incoming>,
        is_here: impl Fn(Option<MessageId>) -> bool,
        place: Place,
    ) -> (VecDeque<Waiting>, usize) {
        let own = Places::of(&queue);
        let mut latest = match place {
            Place::Before => 0,
            Place::Behind | Place::Last => queue.len(),
        };
        let mut latest_of: BTreeMap<usize, usize> = BTreeMap::new();
        let mut incoming: Vec<(usize, Waiting)> = Vec::new();
        for queued in theirs {
            let name = queued.id.map_or(Name::default(), |id| self.history.name(id, false));
            if is_here(queued.id) {
                // Messages that follow the duplicate in the other session follow it here too.
                latest = own.find(name).map_or(latest, |at| latest.max(at + 1));
                continue;
            }
            let Some(origin) = name.origin().filter(|_| place != Place::Last) else {
                incoming.push((latest, queued.named(name)));
                continue;
            };
            let (after, before) = own.around(name);
            let latest_of = latest_of.entry(origin).or_default();
            let at = latest.max(after).max(*latest_of).min(before);
            (latest, *latest_of) = (latest.max(at), at);
            incoming.push((at, queued.named(name)));
        }
        incoming.iter().for_each(|(_, waiting)| self.steps.note(waiting.tag(&self.history), Step::Arrived));
        let added = incoming.len();
        if added == 0 {
            return (queue, 0);
        }
        incoming.sort_by_key(|(at, _)| *at); // Stable: at one place they keep their order.
        let mut incoming = incoming.into_iter().peekable();
        let mut merged = VecDeque::with_capacity(queue.len() + incoming.len());
        for (at, waiting) in queue.into_iter().enumerate() {
            while let Some((_, earlier)) = incoming.next_if(|(place, _)| *place <= at) {
                merged.push_back(earlier);
            }
            merged.push_back(waiting);
        }
        merged.extend(incoming.map(|(_, waiting)| waiting));
        (merged, added)
    }
}

/// Splits off the messages that must stay behind a direct one. A message sent only to this node may be older
/// than some of `theirs`: those that `came` behind it, since its publisher may have changed nodes, and the newer
/// ones of their origins. These are returned first, the rest second.
fn split_late(theirs: Vec<Incoming>, came: &[MessageId]) -> (Vec<Incoming>, Vec<Incoming>) {
    if came.is_empty() {
        return (Vec::new(), theirs);
    }
    let known: BTreeSet<MessageId> = theirs.iter().filter_map(|queued| queued.id).collect();
    let mut oldest: BTreeMap<(u128, u64), u64> = BTreeMap::new();
    for id in came.iter().skip_while(|id| known.contains(*id)) {
        let seq = oldest.entry((id.node, id.incarnation)).or_insert(id.seq);
        *seq = id.seq.min(*seq);
    }
    let is_late = |id: MessageId| oldest.get(&(id.node, id.incarnation)).is_some_and(|seq| *seq <= id.seq);
    theirs.into_iter().partition(|queued| queued.id.is_some_and(is_late))
}

impl Incoming {
    fn of(queued: Queued) -> Self {
        Self { id: queued.id, message: Waiting::Here(Pending::of(queued, Name::default())) }
    }

    fn named(mut self, name: Name) -> Waiting {
        match &mut self.message {
            Waiting::Here(pending) => pending.name = name,
            Waiting::Spilled(spilled) | Waiting::Staged(_, spilled) => spilled.name = name,
        }
        self.message
    }
}

impl Waiting {
    fn tag(&self, history: &History) -> Tag {
        match self {
            Self::Here(pending) => pending.tag(history),
            Self::Spilled(_) | Self::Staged(..) => history.tag(self.name()),
        }
    }

    fn name(&self) -> Name {
        match self {
            Self::Here(pending) => pending.name,
            Self::Spilled(spilled) | Self::Staged(_, spilled) => spilled.name,
        }
    }

    fn place(&self) -> u64 {
        match self {
            Self::Here(pending) => pending.place,
            Self::Spilled(spilled) => spilled.place,
            Self::Staged(..) => 0,
        }
    }

    fn set_place(&mut self, place: u64) {
        match self {
            Self::Here(pending) => pending.place = place,
            Self::Spilled(spilled) | Self::Staged(_, spilled) => spilled.place = place,
        }
    }

    fn gone(&self) -> Change {
        match self {
            Self::Here(pending) => pending.gone(),
            Self::Spilled(_) | Self::Staged(..) => Change::Forgotten { place: self.place() },
        }
    }
}

/// The queue indexes of the messages that have ids.
struct Places(Vec<(Name, usize)>);

impl Places {
    fn of(queue: &VecDeque<Waiting>) -> Self {
        let places = queue.iter().enumerate().map(|(at, waiting)| (waiting.name(), at));
        let mut places: Vec<(Name, usize)> = places.filter(|(name, _)| name.origin().is_some()).collect();
        places.sort_unstable();
        Self(places)
    }

    fn find(&self, name: Name) -> Option<usize> {
        let found = self.0.binary_search_by_key(&name, |(name, _)| *name).ok()?;
        Some(self.0[found].1)
    }

    /// Returns the valid insertion range: after the origin's last lower sequence number, up to its first
    /// higher one.
    fn around(&self, name: Name) -> (usize, usize) {
        let next = self.0.partition_point(|(other, _)| *other < name);
        let of_origin = |entry: &&(Name, usize)| entry.0.origin() == name.origin();
        let after = self.0[..next].last().filter(of_origin).map_or(0, |(_, at)| at + 1);
        let before = self.0.get(next).filter(of_origin).map_or(usize::MAX, |(_, at)| *at);
        (after, before)
    }
}
