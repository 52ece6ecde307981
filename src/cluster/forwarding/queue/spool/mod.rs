//! The spool: the durable entries of a peer's queue, which are messages for its persistent sessions. Sans-io.
//!
//! The peer persists its receive position in the same commit as the messages' effects, so it processes each
//! message once even if either node restarts. Messages that it does not store in time are written to this
//! node's disk, where the spool also continues beyond its memory: see `overflow`.

mod adoption;
mod overflow;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{Message, Qos, Step, Steps};
use flockmq_mqtt::session_log::{self, Spooled};
use flockmq_mqtt::topic::SubscriptionFilter;

use self::overflow::Overflow;
use super::{Claim, Full};
use crate::forwarding::frame::{Entrust, EntrustShared};
use crate::frame::publish::Publish;
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The action that the peer takes on a spooled message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Deliver to the matching subscribers.
    Deliver,
    /// Deliver, and retain with this timestamp.
    Retain(Stamp),
    /// Deliver to one member of this shared subscription.
    Share(Arc<SubscriptionFilter>),
}

impl Purpose {
    /// The timestamp, if the message is retained.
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

/// A spooled message, which a peer must store.
#[derive(Clone, Debug)]
pub struct SpooledMessage {
    /// The message's position in the spool.
    pub position: LogPosition,
    /// The last part of the message id. The other parts are this node's id and the incarnation of the
    /// position.
    pub seq: u64,
    /// The action that the peer takes.
    pub purpose: Purpose,
    /// The time at which the message is dropped as too old.
    pub until: Instant,
    /// The message.
    pub message: Arc<Message>,
}

impl SpooledMessage {
    /// The message as the store and the session log have it.
    #[must_use]
    pub fn to_logged(&self, peer: NodeId) -> Spooled {
        Spooled {
            peer: peer.as_u128(),
            place: self.position,
            seq: self.seq,
            stamp: self
                .purpose
                .stamp()
                .map(|it| session_log::Stamp { time: it.time, node: it.node.as_u128() }),
            share: self.purpose.share().map(Arc::clone),
            until: self.until,
            message: Arc::clone(&self.message),
        }
    }

    /// The inverse of [`Self::to_logged`].
    #[doc(hidden)]
    #[must_use]
    pub fn from_logged(Spooled { place, seq, stamp, share, until, message, .. }: Spooled) -> Self {
        let retain = stamp.map(Stamp::from).map(Purpose::Retain);
        let purpose = retain.or(share.map(Purpose::Share)).unwrap_or(Purpose::Deliver);
        Self { position: place, seq, purpose, until, message }
    }

    fn cost(&self) -> usize {
        let share = self.purpose.share().map_or(0, |share| share.text_len());
        size_of::<Self>() + self.message.bytes() + share
    }
}

/// The next message to send to a peer.
#[derive(Debug)]
pub(super) struct Next<'a> {
    pub(super) message: &'a SpooledMessage,
    /// The position of the preceding message that the peer has not stored yet. The peer must not accept this
    /// message without that one.
    pub(super) before: LogPosition,
    /// Whether the message is for persistent sessions only. The peer's other sessions did not exist when it
    /// was published, or are not owed it.
    pub(super) is_late: bool,
}

impl Next<'_> {
    /// Appends the message's frame; `None` if no frame can hold the message.
    pub(super) fn encode(&self, now: Instant, out: &mut Vec<u8>) -> Option<()> {
        let Self {
            message: &SpooledMessage { position, seq, ref purpose, ref message, .. },
            before,
            is_late,
        } = *self;
        let publish = Publish::new(seq, &message.publication(), || now).ok()?;
        let encoded = match purpose.share() {
            Some(group) => {
                let (share, filter) = (group.share()?.clone(), group.filter.clone());
                EntrustShared { position, before, share, filter, publish }.encode(out)
            }
            None => Entrust { position, before, is_late, stamp: purpose.stamp(), publish }.encode(out),
        };
        encoded.ok()
    }
}

/// Maximum bytes reserved for redispatch at a time. The first message may exceed it.
const RESERVED_BYTES_MAX: usize = 1 << 20;
/// The number of entries for which even an empty spool keeps its allocation.
const CAPACITY_KEPT: usize = 1_024;

/// The messages that entered and left a spool since the last [`Spool::take_flow`], for the ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpoolFlow {
    pub(crate) published: usize,
    pub(crate) recovered: usize,
    pub(crate) stored: usize,
    pub(crate) returned: usize,
    pub(crate) dropped: usize,
}

/// The removals from the spool since they were last taken.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Gone {
    /// Number of messages whose Message Expiry Interval ended.
    pub(crate) expired: u64,
    /// Number of messages that exceeded the spool's maximum age.
    pub(crate) too_old: u64,
    /// Number of messages that no frame can hold.
    pub(crate) too_large: u64,
    /// Number of messages that could not be read back from the disk.
    pub(crate) unreadable: u64,
    /// Positions of persisted messages that can be deleted from the disk.
    pub(crate) stored: Vec<LogPosition>,
}

/// The treatment of a message that exceeds the spool's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Excess {
    /// Dropped, because the peer is gone and no failover is pending.
    #[default]
    Dropped,
    /// Written to the disk.
    ToDisk,
    /// Kept, unless its claim is [`Claim::Rest`]. The driver refuses further publishes.
    Tolerated,
}

/// The spool for one peer.
#[derive(Debug)]
pub(crate) struct Spool {
    incarnation: u64,
    bytes_max: usize,
    /// Set by the driver, from the states of the peer and the disk.
    pub(crate) excess: Excess,
    /// The entries in memory, and their size.
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The entries behind those. While there are any, all in memory are persisted.
    overflow: Overflow,
    /// Number of leading entries sent on the current connection.
    sent: usize,
    /// Number of leading entries written to this node's disk.
    stored: usize,
    /// Number of entries per shared subscription that may be redispatched.
    shared: BTreeMap<Arc<SubscriptionFilter>, usize>,
    /// Messages for shared subscriptions up to this position are in doubt: see the module `adoption`.
    doubted_through: LogPosition,
    /// Whether the peer's incarnation has been sent a message for a shared subscription.
    has_sent_shared: bool,
    /// The number of the last message appended in this incarnation.
    last: u64,
    /// Whether the peer has reported its position on the current connection, so sending is allowed.
    is_open: bool,
    flow: SpoolFlow,
    gone: Gone,
    /// The removals that the black box does not have yet.
    pub(crate) steps: Steps,
}

#[derive(Debug)]
struct Entry {
    /// The entry's number in the peer's queue.
    number: u64,
    message: SpooledMessage,
    /// The time at which the entry was appended.
    since: Instant,
    /// Whether the message was spooled while the peer was offline, or for an earlier incarnation of the peer.
    is_late: bool,
    /// Whether the peer may have received the message.
    was_sent: bool,
    /// Whether the message is being redispatched right now.
    is_reserved: bool,
}

impl Spool {
    /// Creates an empty spool for this node's `incarnation`, limited to `bytes_max` bytes.
    pub(crate) fn new(incarnation: u64, bytes_max: usize) -> Self {
        Self {
            incarnation,
            bytes_max,
            excess: Excess::Dropped,
            overflow: Overflow::default(),
            entries: VecDeque::new(),
            bytes: 0,
            sent: 0,
            stored: 0,
            shared: BTreeMap::new(),
            doubted_through: LogPosition::NONE,
            has_sent_shared: false,
            last: 0,
            is_open: false,
            flow: SpoolFlow::default(),
            gone: Gone::default(),
            steps: Steps::default(),
        }
    }

    /// Restores a persisted message of an earlier incarnation. Call in order, before appending any new
    /// message.
    pub(super) fn recover(&mut self, now: Instant, number: u64, message: SpooledMessage) {
        self.flow.recovered += 1;
        self.bytes += message.cost();
        // The earlier incarnation may have sent it.
        self.add(Entry { number, message, since: now, is_late: true, was_sent: true, is_reserved: false });
        self.stored = self.entries.len();
    }

    /// Like [`Spool::recover`], for a message of this size that stays on the disk. Call after that for the same peer.
    pub(super) fn recover_overflow(
        &mut self,
        now: Instant,
        number: u64,
        position: LogPosition,
        bytes: usize,
    ) {
        self.flow.recovered += 1;
        self.overflow.index(now, number, position, size_of::<SpooledMessage>() + bytes, true);
    }

    /// Appends a message, whose position must exceed all others. `claim` is `None` for an offline peer.
    pub(super) fn append(
        &mut self,
        now: Instant,
        number: u64,
        message: SpooledMessage,
        claim: Option<Claim>,
    ) -> Result<(), Full> {
        let bytes = self.size().1;
        let fits = bytes <= self.bytes_max / 2 || bytes + message.cost() <= self.bytes_max;
        let is_taken = fits
            || claim == Some(Claim::Promised)
            || self.excess == Excess::ToDisk
            || self.excess == Excess::Tolerated && claim.is_none();
        if !is_taken || self.bytes_max == 0 {
            return Err(Full);
        }
        self.last = message.position.seq;
        self.flow.published += 1;
        let is_late = claim.is_none();
        if !self.overflow.is_empty() || !fits && self.excess == Excess::ToDisk {
            self.overflow.append(now, number, message, is_late);
            return Ok(());
        }
        self.bytes += message.cost();
        self.add(Entry { number, message, since: now, is_late, was_sent: false, is_reserved: false });
        Ok(())
    }

    fn add(&mut self, entry: Entry) {
        if let Some(share) = entry.message.purpose.share().filter(|_| entry.is_free()) {
            *self.shared.entry(Arc::clone(share)).or_default() += 1;
        }
        self.entries.push_back(entry);
    }

    /// Whether any messages for shared subscriptions may be redispatched.
    pub(crate) fn has_shared(&self) -> bool {
        !self.shared.is_empty()
    }

    /// Number of messages for this shared subscription that may be redispatched.
    pub(crate) fn count_shared(&self, share: &SubscriptionFilter) -> usize {
        self.shared.get(share).copied().unwrap_or_default()
    }

    /// The shared subscriptions with messages that may be redispatched.
    pub(crate) fn shared(&self) -> Vec<Arc<SubscriptionFilter>> {
        self.shared.keys().map(Arc::clone).collect()
    }

    /// Reserves a shared subscription's first messages for redispatch while the peer is offline: at most
    /// `max` and 1 MiB, but at least one. Neither they nor later messages are sent until
    /// [`Spool::end_reservation`].
    pub(crate) fn reserve_shared(&mut self, share: &SubscriptionFilter, max: usize) -> Vec<SpooledMessage> {
        if self.is_open || !self.shared.contains_key(share) {
            return Vec::new();
        }
        let doubted_through = self.doubted_through;
        let is_for_it = |entry: &&mut Entry| {
            entry.is_free()
                && !entry.is_doubted(doubted_through)
                && entry.message.purpose.share().is_some_and(|its| **its == *share)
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

    /// Ends the reservation and removes the reserved messages up to `through`, which were redispatched.
    /// Returns the number removed.
    pub(crate) fn end_reservation(&mut self, through: Option<LogPosition>) -> usize {
        let before = self.entries.len();
        if let Some(through) = through {
            self.remove_all(|entry| {
                (entry.is_reserved && entry.message.position <= through).then_some(Step::Returned)
            });
        }
        self.entries.iter_mut().for_each(|entry| entry.is_reserved = false);
        self.flow.returned += before - self.entries.len();
        before - self.entries.len()
    }

    /// Starts sending on a new connection, after the peer's receive position `taken`.
    pub(super) fn open(&mut self, taken: LogPosition) {
        let received = self.entries.partition_point(|entry| entry.message.position <= taken);
        (self.sent, self.is_open) = (received, true);
    }

    /// The connection is gone.
    pub(super) fn close(&mut self) {
        self.is_open = false;
    }

    /// Handles the loss of the messages in flight to the peer.
    pub(super) fn on_lost(&mut self) {
        (self.is_open, self.sent) = (false, 0);
    }

    /// Handles a restart of the peer: all entries were published for its previous incarnation.
    pub(crate) fn on_restarted(&mut self) {
        self.entries.iter_mut().for_each(|entry| entry.is_late = true);
        self.overflow.on_restarted();
    }

    /// Drops expired messages until the next one to send is valid.
    pub(super) fn skip_expired(&mut self, now: Instant) {
        while self.entries.get(self.sent).is_some_and(|entry| entry.is_expired(now)) {
            self.remove(self.sent, Step::Expired);
            self.gone.expired += 1;
            self.flow.dropped += 1;
        }
    }

    /// The next message to send. Returns the same one until [`Spool::on_sent`].
    pub(super) fn next(&mut self, now: Instant) -> Option<Next<'_>> {
        if !self.is_open {
            return None;
        }
        self.skip_expired(now);
        let entry = self.entries.get(self.sent)?;
        if entry.is_reserved || entry.is_doubted(self.doubted_through) {
            return None;
        }
        let before =
            self.sent.checked_sub(1).map_or(LogPosition::default(), |at| self.entries[at].message.position);
        let Entry { message, is_late, .. } = &self.entries[self.sent];
        Some(Next { message, before, is_late: *is_late })
    }

    pub(super) fn on_sent(&mut self) {
        let was_free = self.entries[self.sent].is_free();
        self.entries[self.sent].was_sent = true;
        let sent = &self.entries[self.sent];
        self.has_sent_shared |= sent.message.purpose.share().is_some();
        if was_free && !sent.is_free() {
            uncount(&mut self.shared, &sent.message);
        }
        self.sent += 1;
    }

    /// Drops the next message because it cannot be sent.
    pub(super) fn skip(&mut self) {
        self.remove(self.sent, Step::LinkFull);
        self.gone.too_large += 1;
        self.flow.dropped += 1;
    }

    /// Removes the sent messages up to the peer's durable position.
    pub(super) fn on_kept(&mut self, kept: LogPosition) {
        while 0 < self.sent && self.entries.front().is_some_and(|entry| entry.message.position <= kept) {
            self.remove(0, Step::Stored);
            self.flow.stored += 1;
        }
    }

    /// Returns the unpersisted messages appended up to `since`, and marks them as persisted.
    pub(crate) fn store(&mut self, since: Instant) -> impl Iterator<Item = &SpooledMessage> {
        let from = self.stored;
        let fresh = self.entries.iter().skip(from).take_while(|entry| entry.since <= since);
        self.stored += fresh.count();
        self.entries.range(from..self.stored).map(|entry| &entry.message)
    }

    /// The persisted messages behind a position: about `bytes_max`, and at least one.
    pub(crate) fn stored_after(
        &self,
        position: LogPosition,
        bytes_max: usize,
    ) -> impl Iterator<Item = &SpooledMessage> {
        let from = self.entries.partition_point(|entry| entry.message.position <= position).min(self.stored);
        let messages = self.entries.range(from..self.stored).map(|entry| &entry.message);
        first_bytes(messages, bytes_max, SpooledMessage::cost)
    }

    /// Recomputes the age limits and expiry times of messages recovered from an earlier incarnation.
    pub(crate) fn plan_anew(
        &mut self,
        plan: &dyn Fn(Instant) -> Instant,
        redate: &dyn Fn(&Arc<Message>) -> Arc<Message>,
    ) {
        let incarnation = self.incarnation;
        let read = self.entries.iter_mut().filter(|entry| entry.message.position.incarnation != incarnation);
        for Entry { message, .. } in read {
            (message.until, message.message) = (plan(message.until), redate(&message.message));
        }
    }

    /// Drops what is too old or has expired, and frees the capacity that an earlier backlog needed.
    pub(crate) fn sweep(&mut self, now: Instant) {
        let (mut expired, mut too_old) = (0, 0);
        self.remove_all(|entry| {
            let is_expired = entry.is_expired(now);
            let is_too_old = !is_expired && entry.message.until <= now;
            expired += u64::from(is_expired);
            too_old += u64::from(is_too_old);
            is_expired.then_some(Step::Expired).or(is_too_old.then_some(Step::SpoolTooOld))
        });
        self.gone.expired += expired;
        self.gone.too_old += too_old;
        self.flow.dropped += (expired + too_old) as usize;
        self.entries.shrink_to(CAPACITY_KEPT.max(2 * self.entries.len()));
    }

    /// Removes all entries for which there is a step that ends them, in a single pass.
    fn remove_all(&mut self, mut end: impl FnMut(&Entry) -> Option<Step>) {
        let (sent, stored) = (std::mem::take(&mut self.sent), std::mem::take(&mut self.stored));
        let mut at = 0;
        self.entries.retain(|entry| {
            let (was_sent, is_stored) = (at < sent, at < stored);
            at += 1;
            let Some(step) = end(entry) else {
                self.sent += usize::from(was_sent);
                self.stored += usize::from(is_stored);
                return true;
            };
            self.steps.note(entry.message.message.tag(), step);
            self.bytes -= entry.message.cost();
            if entry.is_free() {
                uncount(&mut self.shared, &entry.message);
            }
            self.gone.stored.extend(is_stored.then_some(entry.message.position));
            false
        });
    }

    /// Drops all messages and returns their number.
    pub(crate) fn clear(&mut self, reason: Step) -> u64 {
        let dropped = self.size().0 as u64;
        self.flow.dropped += self.size().0;
        self.clear_overflow(reason);
        while !self.entries.is_empty() {
            self.remove(0, reason);
        }
        dropped
    }

    fn remove(&mut self, at: usize, step: Step) {
        let Some(entry) = self.entries.remove(at) else { return };
        if entry.is_free() {
            uncount(&mut self.shared, &entry.message);
        }
        let Entry { message, .. } = entry;
        self.steps.note(message.message.tag(), step);
        self.bytes -= message.cost();
        if at < self.stored {
            self.stored -= 1;
            self.gone.stored.push(message.position);
        }
        self.sent -= usize::from(at < self.sent);
    }

    /// Takes the flow of messages since the last call.
    pub(crate) fn take_flow(&mut self) -> SpoolFlow {
        std::mem::take(&mut self.flow)
    }

    /// Takes the removals since the last call.
    pub(crate) fn take_gone(&mut self) -> Gone {
        std::mem::take(&mut self.gone)
    }

    /// The number up to which all of this incarnation's messages have left the spool.
    pub(crate) fn gone_through(&self) -> u64 {
        match self
            .entries
            .front()
            .map(|entry| entry.message.position)
            .or_else(|| self.overflow.positions().next())
        {
            None => self.last,
            Some(position) if position.incarnation == self.incarnation => position.seq - 1,
            Some(_) => 0,
        }
    }

    /// The number of the newest message, if it is from this incarnation.
    pub(crate) fn newest_number(&self) -> Option<u64> {
        let position =
            self.overflow.positions().next_back().or_else(|| Some(self.entries.back()?.message.position))?;
        (position.incarnation == self.incarnation).then_some(position.seq)
    }

    /// The number of the newest persisted message; 0 if it is not from this incarnation or there is none.
    pub(crate) fn stored_through(&self) -> u64 {
        let newest = self.stored.checked_sub(1).map(|at| self.entries[at].message.position);
        let newest = self.overflow.positions().next_back().or(newest);
        newest.filter(|position| position.incarnation == self.incarnation).map_or(0, |position| position.seq)
    }

    /// The number of the oldest entry, and the time at which it was appended.
    pub(crate) fn oldest(&self) -> Option<(u64, Instant)> {
        self.entries.front().map(|entry| (entry.number, entry.since)).or_else(|| self.overflow.oldest())
    }

    /// Whether an entry that was appended at this time or earlier is still here.
    pub(crate) fn has_any_of(&self, time: Instant) -> bool {
        self.oldest().is_some_and(|(_, since)| since <= time)
    }

    /// Whether new messages are persisted without waiting for the peer. That ends when it has stored those of `due`,
    /// because a busy spool is never empty.
    pub(crate) fn writes_through(&self, due: impl FnOnce() -> Instant) -> bool {
        !self.overflow.is_empty() || self.has_stored() && self.has_any_of(due())
    }

    /// The number of the first entry not known to be sent on the current connection.
    pub(super) fn first_unsent(&self) -> Option<u64> {
        let sent = if self.is_open { self.sent } else { 0 };
        self.entries.get(sent).map(|entry| entry.number).or_else(|| Some(self.overflow.oldest()?.0))
    }

    /// Whether any message is persisted, as when the peer is slow or offline.
    pub(crate) fn has_stored(&self) -> bool {
        0 < self.stored || !self.overflow.is_empty()
    }

    /// Number of messages that are neither in flight nor received.
    pub(super) fn unsent(&self) -> usize {
        self.size().0 - self.sent
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.overflow.is_empty()
    }

    /// The number of messages and their size in bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.entries.len() + self.overflow.messages, self.bytes + self.overflow.bytes)
    }

    /// The size by which publishers are slowed down. They do not wait for a peer to work off the disk.
    pub(crate) fn pressure(&self) -> usize {
        if self.overflow.is_empty() { self.bytes } else { 0 }
    }

    /// Whether the spool has reached the limit of its memory.
    pub(crate) fn is_at_limit(&self) -> bool {
        0 < self.bytes_max && self.bytes_max <= self.size().1
    }

    /// Whether the spool lacks room even for an empty message with a topic of this length.
    pub(crate) fn is_full_for(&self, topic_len: usize) -> bool {
        let used = self.size().1;
        let bytes = used + size_of::<SpooledMessage>() + size_of::<Message>() + topic_len;
        self.bytes_max == 0
            || self.excess != Excess::ToDisk && self.bytes_max < bytes && self.bytes_max / 2 < used
    }
}

/// The first items, through the one that takes their total size above `bytes_max`.
pub(crate) fn first_bytes<'a, T: 'a>(
    items: impl Iterator<Item = &'a T>,
    bytes_max: usize,
    size: impl Fn(&T) -> usize,
) -> impl Iterator<Item = &'a T> {
    items.scan(0, move |bytes, item| {
        let is_next = *bytes <= bytes_max;
        *bytes += size(item);
        is_next.then_some(item)
    })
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
    /// Whether the message may be redispatched. A QoS 2 message may not once the peer may have it.
    fn is_free(&self) -> bool {
        !self.was_sent || self.message.message.qos() != Qos::ExactlyOnce
    }

    fn is_expired(&self, now: Instant) -> bool {
        self.message.message.expires_at().is_some_and(|at| at <= now)
    }
}

/// The receiver's position in another node's spool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    taken: LogPosition,
}

impl Progress {
    /// Restores the persisted position.
    pub(crate) fn recovered(taken: LogPosition) -> Self {
        Self { taken }
    }

    /// Whether to accept the message at `position`, whose predecessor in the sender's spool is `before`. Refuses
    /// a duplicate, and a message whose predecessor is missing; the sender then resends from an earlier
    /// position.
    pub(crate) fn take(&mut self, position: LogPosition, before: LogPosition) -> bool {
        let is_next = self.taken < position && before <= self.taken;
        if is_next {
            self.taken = position;
        }
        is_next
    }

    pub(crate) fn taken(self) -> LogPosition {
        self.taken
    }
}

#[cfg(test)]
pub(in crate::forwarding) mod tests;
