//! The messages that one peer has to keep for persistent sessions, until it says that it does. Sans-io.
//!
//! They stand in one row, whether the peer is there or not, and are sent in its order. The peer remembers how far it has
//! got, in one commit with what it has made of the messages: so it takes each once, whichever of the two nodes stops in
//! between. What it does not acknowledge in time, or at all, is written to this node's own disk.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use crate::cluster::stamp::Stamp;
use crate::log_position::LogPosition;
use crate::message::{Message, Qos};
use crate::topic::SubscriptionFilter;

/// What a peer does with a message that it has to keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Whoever wants it there gets it.
    Deliver,
    /// The same, and it is retained with this stamp.
    Retain(Stamp),
    /// One member of this shared subscription gets it.
    Share(Arc<SubscriptionFilter>),
}

impl Purpose {
    /// With which the message was retained, if it was.
    #[must_use]
    pub fn stamp(&self) -> Option<Stamp> {
        match self {
            Self::Retain(stamp) => Some(*stamp),
            Self::Deliver | Self::Share(_) => None,
        }
    }

    /// The shared subscription that the message is for, if it is for one.
    #[must_use]
    pub fn share(&self) -> Option<&Arc<SubscriptionFilter>> {
        match self {
            Self::Share(share) => Some(share),
            Self::Deliver | Self::Retain(_) => None,
        }
    }
}

/// A message that a peer has to keep.
#[derive(Clone, Debug)]
pub struct SpooledMessage {
    /// Its place.
    pub mark: LogPosition,
    /// The last part of its message id; the node is this one, and the incarnation that of the mark.
    pub seq: u64,
    /// What it is for.
    pub purpose: Purpose,
    /// When it is too old to be kept any longer.
    pub until: Instant,
    /// The message.
    pub message: Arc<Message>,
}

impl SpooledMessage {
    fn cost(&self) -> usize {
        let share = self.purpose.share().map_or(0, |share| share.text_len());
        size_of::<Self>() + self.message.bytes() + share
    }
}

/// What a peer is to be sent.
#[derive(Debug)]
pub(in crate::cluster) struct Next<'a> {
    pub(in crate::cluster) message: &'a SpooledMessage,
    /// The place of the one before it that the peer does not keep yet: it must not take the one without the other.
    pub(in crate::cluster) before: LogPosition,
    /// It is for persistent sessions only: the others of the peer were not there, or were not owed it.
    pub(in crate::cluster) is_late: bool,
}

/// What is offered to others at a time takes so much at most, but for the first message.
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// There is no room for one more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct NoRoom;

/// What has left the row since it was asked last.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Gone {
    /// Messages whose own time was up.
    pub(in crate::cluster) expired: u64,
    /// Messages that waited for too long.
    pub(in crate::cluster) too_old: u64,
    /// Those that are on this node's disk and are not needed there any more.
    pub(in crate::cluster) stored: Vec<LogPosition>,
}

/// The row of one peer.
#[derive(Debug)]
pub(in crate::cluster) struct Spool {
    incarnation: u64,
    bytes_max: usize,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The first so many were sent on the present connection.
    sent: usize,
    /// The first so many were written to this node's disk.
    stored: usize,
    /// How many there are for each shared subscription that somebody else may get.
    shared: BTreeMap<Arc<SubscriptionFilter>, usize>,
    /// The number that came last in this life.
    last: u64,
    /// The peer has said how far it has got, and takes more.
    is_open: bool,
    gone: Gone,
}

#[derive(Debug)]
struct Entry {
    message: SpooledMessage,
    /// When it came.
    since: Instant,
    /// It came while the peer was away, or for an earlier life of it.
    is_late: bool,
    /// The peer may have it.
    was_sent: bool,
    /// Somebody else may get it in this moment.
    is_reserved: bool,
}

impl Spool {
    /// An empty one of a node in its life `incarnation`, for at most `bytes_max` bytes.
    pub(in crate::cluster) fn new(incarnation: u64, bytes_max: usize) -> Self {
        Self {
            incarnation,
            bytes_max,
            entries: VecDeque::new(),
            bytes: 0,
            sent: 0,
            stored: 0,
            shared: BTreeMap::new(),
            last: 0,
            is_open: false,
            gone: Gone::default(),
        }
    }

    /// A message of an earlier life that is on the disk. They come in their order, before all others.
    pub(in crate::cluster) fn recover(&mut self, now: Instant, message: SpooledMessage) {
        self.bytes += message.cost();
        // The life before may have sent it.
        self.add(Entry { message, since: now, is_late: true, was_sent: true, is_reserved: false });
        self.stored = self.entries.len();
    }

    /// Puts a message of this life behind the others. Its mark is above theirs. `is_late`: the peer is away. What has QoS 0
    /// is here only to stay behind them, and finds room in a half of it. A message of any size is taken when less than half of
    /// that is in use.
    pub(in crate::cluster) fn append(
        &mut self,
        now: Instant,
        message: SpooledMessage,
        is_late: bool,
    ) -> Result<(), NoRoom> {
        let is_fleeting = message.message.qos() == Qos::AtMostOnce;
        let bytes_max = if is_fleeting { self.bytes_max / 2 } else { self.bytes_max };
        let fits = self.bytes <= bytes_max / 2 || self.bytes + message.cost() <= bytes_max;
        if !fits || self.bytes_max == 0 {
            return Err(NoRoom);
        }
        self.append_promised(now, message, is_late);
        Ok(())
    }

    /// The same for a message that was promised room.
    pub(in crate::cluster) fn append_promised(
        &mut self,
        now: Instant,
        message: SpooledMessage,
        is_late: bool,
    ) {
        self.last = message.mark.seq;
        self.bytes += message.cost();
        self.add(Entry { message, since: now, is_late, was_sent: false, is_reserved: false });
    }

    fn add(&mut self, entry: Entry) {
        if let Some(share) = entry.message.purpose.share().filter(|_| entry.is_free()) {
            *self.shared.entry(Arc::clone(share)).or_default() += 1;
        }
        self.entries.push_back(entry);
    }

    /// Whether there are messages for shared subscriptions that somebody else may get.
    pub(in crate::cluster) fn has_shared(&self) -> bool {
        !self.shared.is_empty()
    }

    /// How many there are for this one.
    pub(in crate::cluster) fn count_shared(&self, share: &SubscriptionFilter) -> usize {
        self.shared.get(share).copied().unwrap_or_default()
    }

    /// For which these are.
    pub(in crate::cluster) fn shared(&self) -> Vec<Arc<SubscriptionFilter>> {
        self.shared.keys().map(Arc::clone).collect()
    }

    /// The first messages for this one, while the peer is away: so many, or one and what fits into a MiB. They and what follows
    /// them are not sent until [`Spool::end_reservation`].
    pub(in crate::cluster) fn reserve_shared(
        &mut self,
        share: &SubscriptionFilter,
        max: usize,
    ) -> Vec<SpooledMessage> {
        if self.is_open || !self.shared.contains_key(share) {
            return Vec::new();
        }
        let is_for_it = |entry: &&mut Entry| {
            entry.is_free() && entry.message.purpose.share().is_some_and(|its| **its == *share)
        };
        let mut bytes = 0;
        let fits = |entry: &&mut Entry| {
            let is_first = bytes == 0;
            bytes += entry.message.cost();
            is_first || bytes <= RESERVED_BYTES_MAX
        };
        let first = self.entries.iter_mut().filter(is_for_it).take(max).take_while(fits);
        first
            .map(|entry| {
                entry.is_reserved = true;
                entry.message.clone()
            })
            .collect()
    }

    /// Those that were reserved up to this place are elsewhere now. Returns how many of them were here still.
    pub(in crate::cluster) fn end_reservation(&mut self, through: Option<LogPosition>) -> usize {
        let before = self.entries.len();
        if let Some(through) = through {
            self.retain(|entry| !entry.is_reserved || through < entry.message.mark);
        }
        self.entries.iter_mut().for_each(|entry| entry.is_reserved = false);
        before - self.entries.len()
    }

    /// The peer takes messages on a new connection, and has got as far as `taken`.
    pub(in crate::cluster) fn open(&mut self, taken: LogPosition) {
        self.sent = self.entries.partition_point(|entry| entry.message.mark <= taken);
        self.is_open = true;
    }

    /// The connection is gone.
    pub(in crate::cluster) fn close(&mut self) {
        self.is_open = false;
    }

    /// What was on its way to the peer is lost.
    pub(in crate::cluster) fn on_lost(&mut self) {
        (self.is_open, self.sent) = (false, 0);
    }

    /// The peer lives anew: what is here was published for its life before.
    pub(in crate::cluster) fn on_restarted(&mut self) {
        self.entries.iter_mut().for_each(|entry| entry.is_late = true);
    }

    /// The peer is down, and nothing of QoS 0 is kept for it. Returns how many messages that were.
    pub(in crate::cluster) fn on_down(&mut self) -> u64 {
        let before = self.entries.len();
        self.retain(|entry| entry.message.message.qos() != Qos::AtMostOnce);
        (before - self.entries.len()) as u64
    }

    /// What is to be sent next. Gives the same again until [`Spool::on_sent`].
    pub(in crate::cluster) fn next(&mut self, now: Instant) -> Option<Next<'_>> {
        if !self.is_open {
            return None;
        }
        while self.entries.get(self.sent)?.is_expired(now) {
            self.remove(self.sent);
            self.gone.expired += 1;
        }
        if self.entries[self.sent].is_reserved {
            return None;
        }
        let before =
            self.sent.checked_sub(1).map_or(LogPosition::default(), |at| self.entries[at].message.mark);
        let Entry { message, is_late, .. } = &self.entries[self.sent];
        Some(Next { message, before, is_late: *is_late })
    }

    pub(in crate::cluster) fn on_sent(&mut self) {
        let was_free = self.entries[self.sent].is_free();
        self.entries[self.sent].was_sent = true;
        let sent = &self.entries[self.sent];
        if was_free && !sent.is_free() {
            uncount(&mut self.shared, &sent.message);
        }
        self.sent += 1;
    }

    /// What was to be sent next cannot be.
    pub(in crate::cluster) fn skip(&mut self) {
        self.remove(self.sent);
    }

    /// The peer keeps everything up to here, as far as it was sent. Returns how many messages that were.
    pub(in crate::cluster) fn on_kept(&mut self, kept: LogPosition) -> usize {
        let before = self.entries.len();
        while 0 < self.sent && self.entries.front().is_some_and(|entry| entry.message.mark <= kept) {
            self.remove(0);
        }
        before - self.entries.len()
    }

    /// What is to be written to this node's disk: what came before `since`. It counts as written from now on.
    pub(in crate::cluster) fn store(&mut self, since: Instant) -> impl Iterator<Item = &SpooledMessage> {
        let from = self.stored;
        let fresh = self.entries.iter().skip(from).take_while(|entry| entry.since <= since);
        self.stored += fresh.count();
        self.entries.range(from..self.stored).map(|entry| &entry.message)
    }

    /// Plans anew when messages that an earlier life has left are too old, and when they expire.
    pub(in crate::cluster) fn plan_anew(
        &mut self,
        plan: &dyn Fn(Instant) -> Instant,
        redate: &dyn Fn(&Arc<Message>) -> Arc<Message>,
    ) {
        let incarnation = self.incarnation;
        let read = self.entries.iter_mut().filter(|entry| entry.message.mark.incarnation != incarnation);
        for Entry { message, .. } in read {
            (message.until, message.message) = (plan(message.until), redate(&message.message));
        }
    }

    /// Drops what is too old or has expired.
    pub(in crate::cluster) fn sweep(&mut self, now: Instant) {
        let (mut expired, mut too_old) = (0, 0);
        self.retain(|entry| {
            let is_expired = entry.is_expired(now);
            let is_too_old = !is_expired && entry.message.until <= now;
            expired += u64::from(is_expired);
            too_old += u64::from(is_too_old);
            !is_expired && !is_too_old
        });
        self.gone.expired += expired;
        self.gone.too_old += too_old;
    }

    /// In one go, however many leave.
    fn retain(&mut self, mut stays: impl FnMut(&Entry) -> bool) {
        let (sent, stored) = (std::mem::take(&mut self.sent), std::mem::take(&mut self.stored));
        let mut at = 0;
        self.entries.retain(|entry| {
            let (was_sent, is_stored) = (at < sent, at < stored);
            at += 1;
            if stays(entry) {
                self.sent += usize::from(was_sent);
                self.stored += usize::from(is_stored);
                return true;
            }
            self.bytes -= entry.message.cost();
            if entry.is_free() {
                uncount(&mut self.shared, &entry.message);
            }
            self.gone.stored.extend(is_stored.then_some(entry.message.mark));
            false
        });
    }

    /// Drops everything and says how many messages that were.
    pub(in crate::cluster) fn clear(&mut self) -> u64 {
        let dropped = self.entries.len() as u64;
        while !self.entries.is_empty() {
            self.remove(0);
        }
        dropped
    }

    fn remove(&mut self, at: usize) {
        let Some(entry) = self.entries.remove(at) else { return };
        if entry.is_free() {
            uncount(&mut self.shared, &entry.message);
        }
        let Entry { message, .. } = entry;
        self.bytes -= message.cost();
        if at < self.stored {
            self.stored -= 1;
            self.gone.stored.push(message.mark);
        }
        self.sent -= usize::from(at < self.sent);
    }

    /// What has left since the last call.
    pub(in crate::cluster) fn take_gone(&mut self) -> Gone {
        std::mem::take(&mut self.gone)
    }

    /// Up to this number of this life nothing is here any more.
    pub(in crate::cluster) fn gone_through(&self) -> u64 {
        match self.entries.front().map(|entry| entry.message.mark) {
            None => self.last,
            Some(mark) if mark.incarnation == self.incarnation => mark.seq - 1,
            Some(_) => 0,
        }
    }

    /// The number of the newest message that was written to the disk; 0 when none of this life was.
    pub(in crate::cluster) fn stored_through(&self) -> u64 {
        let newest = self.stored.checked_sub(1).map(|at| self.entries[at].message.mark);
        newest.filter(|mark| mark.incarnation == self.incarnation).map_or(0, |mark| mark.seq)
    }

    /// The place of the message that came last, if it is here.
    pub(in crate::cluster) fn newest(&self) -> LogPosition {
        self.entries.back().map_or(LogPosition::default(), |entry| entry.message.mark)
    }

    /// The place of the first one that the peer may not have been sent on the present connection.
    pub(in crate::cluster) fn first_unsent(&self) -> Option<LogPosition> {
        let sent = if self.is_open { self.sent } else { 0 };
        self.entries.get(sent).map(|entry| entry.message.mark)
    }

    /// Whether something waits to be sent, or nothing can be.
    pub(in crate::cluster) fn is_behind(&self) -> bool {
        !self.is_open || self.sent < self.entries.len()
    }

    /// Whether some of it is on the disk: the peer does not keep up, or is not there.
    pub(in crate::cluster) fn has_stored(&self) -> bool {
        0 < self.stored
    }

    /// Messages that are neither on their way to the peer nor there.
    pub(in crate::cluster) fn unsent(&self) -> usize {
        self.entries.len() - self.sent
    }

    /// Messages, and the memory that they take.
    pub(in crate::cluster) fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.bytes)
    }

    /// Whether one more message, of which nothing is known but its topic, finds no room.
    pub(in crate::cluster) fn is_full_for(&self, topic_len: usize) -> bool {
        let bytes = self.bytes + size_of::<SpooledMessage>() + size_of::<Message>() + topic_len;
        self.bytes_max < bytes && (self.bytes_max / 2 < self.bytes || self.bytes_max == 0)
    }
}

fn uncount(shared: &mut BTreeMap<Arc<SubscriptionFilter>, usize>, message: &SpooledMessage) {
    if let Some(share) = message.purpose.share()
        && let Some(count) = shared.get_mut(share)
    {
        *count -= 1;
        if *count == 0 {
            shared.remove(share);
        }
    }
}

impl Entry {
    /// Whether somebody else may get it: at QoS 2 not if the peer may have it.
    fn is_free(&self) -> bool {
        !self.was_sent || self.message.message.qos() != Qos::ExactlyOnce
    }

    fn is_expired(&self, now: Instant) -> bool {
        self.message.message.expires_at().is_some_and(|at| at <= now)
    }
}

/// How far a node has got in the row that another one has for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Progress {
    taken: LogPosition,
}

impl Progress {
    /// As it is on the disk.
    pub(in crate::cluster) fn recovered(taken: LogPosition) -> Self {
        Self { taken }
    }

    /// Whether a message is to be taken that stands behind `before` in what the sender still has. Not when it was taken already,
    /// nor when that one was not: then the sender begins again further up.
    pub(in crate::cluster) fn take(&mut self, mark: LogPosition, before: LogPosition) -> bool {
        let is_next = self.taken < mark && before <= self.taken;
        if is_next {
            self.taken = mark;
        }
        is_next
    }

    pub(in crate::cluster) fn taken(self) -> LogPosition {
        self.taken
    }
}

#[cfg(test)]
mod tests;
