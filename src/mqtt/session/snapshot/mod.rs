//! A session's state, apart from its connection, for transfer to another node.
//!
//! A snapshot is a sequence of records sent in chunks of any size, so that a session with a hundred thousand
//! messages does not block the link. Deadlines are sent as remaining durations, since the nodes' clocks
//! differ.

mod record;
mod staged;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::changes::Change;
use super::connect::Expiry;
use super::history::{History, Name};
use super::outbound::{Rest, Spilled, queued_bytes};
use super::outbox::{Outbox, Packets};
use super::settings::Settings;
use super::staging::StagedQueue;
use super::will::Will;
use super::{ClientId, Mountpoint, Session, Subscription};
use crate::codec::{PacketId, Qos};
use crate::message::{Message, MessageId, Publication};
use crate::seeded_bugs::{self, Bug};
use crate::topic::{SubscriptionFilter, TopicName};

/// A session in transit, or its tail, which has only a queue.
///
/// Messages are shared with their other holders until they are encoded.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The authenticated user name.
    pub user: Option<Arc<str>>,
    /// The mountpoint of the client's last listener, if it was noted.
    pub mountpoint: Option<Mountpoint>,
    /// Whether that listener has `mqtt.queue_drop = "never"`.
    #[doc(hidden)]
    pub never_drops: bool,
    /// The Session Expiry Interval.
    pub expiry: Expiry,
    /// Time until the session expires; `None` if it was connected or never expires.
    pub ends_in: Option<Duration>,
    /// A pending Will and its remaining delay.
    pub will: Option<(Box<Will>, Duration)>,
    /// In the order of the filters.
    pub subscriptions: Vec<Subscription>,
    /// The unfinished retained replays of the subscriptions.
    pub outstanding: Vec<Outstanding>,
    /// QoS 2 messages of the client that were published and wait for their PUBREL.
    pub(super) unreleased: BTreeSet<PacketId>,
    /// The Packet Identifier that was used last.
    pub(super) last_id: u16,
    /// The in-flight deliveries, in the order sent.
    pub(super) inflight: VecDeque<Unacknowledged>,
    /// The unsent messages, oldest first.
    pub queue: VecDeque<Queued>,
    /// The rest of the queue, to be read from the disk of the node that has the session.
    pub(super) spilled: Rest,
    /// The number under which that node's disk has the session.
    stored_as: u64,
    /// The queue in this node's store that has the spilled messages, while they belong to no session.
    pub(super) staged: Option<Arc<StagedQueue>>,
    /// The ids of recently acknowledged messages.
    pub(crate) history: History,
    /// Guards that keep these messages on the old node's disk until they are durable elsewhere or given up.
    pub remains: Vec<Arc<dyn Remains>>,
    /// The place of a tail in its session's queue.
    pub(super) anchor: Option<Box<Anchor>>,
    /// Encoding: bytes not yet handed out. Decoding: the start of an incomplete record.
    carry: Vec<u8>,
    /// Encoding: number of bytes of `carry` already handed out.
    given: usize,
    /// Encoding: whether everything but the queue has been encoded.
    has_begun: bool,
}

/// The last message of the snapshot that a tail follows; `None` if no message in it had an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor(pub(super) Option<MessageId>);

/// A guard that keeps stored data alive until it is dropped.
pub trait Remains: fmt::Debug + Send + Sync {}

/// Retained messages that a new subscription has not got yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outstanding {
    /// The subscription's filter.
    pub filter: SubscriptionFilter,
    /// The topic at which the replay resumes; `None` to start from the beginning.
    pub next: Option<TopicName>,
    /// Messages retained after this timestamp (time, node) were delivered live. `None` if that is not
    /// certain.
    pub until: Option<(u64, u128)>,
}

/// A delivery that the client has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unacknowledged {
    pub(super) id: PacketId,
    /// The message; `None` when PUBREC came, so that PUBREL is to be acknowledged.
    pub(super) copy: Option<Queued>,
}

/// A copy of a message that waits for one client.
#[derive(Clone, Debug)]
pub struct Queued {
    /// The message.
    pub message: Arc<Message>,
    /// The QoS of the copy.
    pub qos: Qos,
    /// The RETAIN flag of the copy.
    pub retain: bool,
    /// The identifiers of all matching subscriptions that have one.
    pub subscription_ids: Box<[u32]>,
    /// The shared subscription by which the client was chosen, if it was.
    pub share: Option<Arc<SubscriptionFilter>>,
    /// The message's cluster-wide id, if it has one.
    pub id: Option<MessageId>,
}

impl Queued {
    /// Returns the size charged to a queue.
    #[must_use]
    pub fn bytes(&self) -> usize {
        queued_bytes(&self.message, &self.subscription_ids)
    }

    /// Makes this the queue's entry for a copy that is sent at QoS 0: a QoS 1 copy of a QoS 0 message.
    #[doc(hidden)]
    #[must_use]
    pub fn at_qos0(self) -> Self {
        let message = Publication { qos: Qos::AtMostOnce, ..self.message.publication() }.to_message();
        Self { message, qos: Qos::AtLeastOnce, ..self }
    }
}

/// The position of merged messages in the queue, where sequence numbers do not decide it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// In front: they are the older ones.
    Before,
    /// At the back: they are the newer ones.
    Behind,
    /// At the back, regardless of sequence numbers.
    Last,
}

/// The result of merging two sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joined {
    /// Ids of messages whose duplicates may still arrive directly and must be dropped.
    pub expected: BTreeSet<MessageId>,
    /// Number of messages at the end of the queue that arrived directly during the move.
    pub direct: usize,
    /// Copies that came with the other session, without those that were left out.
    pub came: usize,
    /// Number of messages added to the queue.
    pub added: usize,
    /// Copies dropped as duplicates.
    pub doubled: usize,
    /// In-flight QoS 2 messages that were dropped, because the client may already have them.
    pub left_out: usize,
}

/// A malformed snapshot; names the faulty part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the session's {0} is malformed")]
pub struct SnapshotError(&'static str);

impl Snapshot {
    /// Creates a tail: a snapshot with only these messages.
    #[must_use]
    pub fn of_queue(queue: impl IntoIterator<Item = Queued>) -> Self {
        Self { queue: queue.into_iter().collect(), has_begun: true, ..Self::default() }
    }

    /// Keeps only the user and the messages in memory. Those in flight go back to the front of the queue.
    #[must_use]
    pub fn into_tail(self) -> Self {
        let sent = self.inflight.into_iter().filter_map(|entry| entry.copy);
        Self::of_queue(sent.chain(self.queue)).of_user(self.user)
    }

    /// Sets the user whose session these messages are for.
    #[must_use]
    pub fn of_user(self, user: Option<Arc<str>>) -> Self {
        Self { user, ..self }
    }

    /// The place of this tail in its session's queue, if the old node has named it.
    #[must_use]
    pub fn anchor(&self) -> Option<Anchor> {
        self.anchor.as_deref().copied()
    }

    /// Sets or removes the anchor. Releases before 0.3.0 cannot read one.
    #[must_use]
    pub fn anchored(self, anchor: Option<Anchor>) -> Self {
        Self { anchor: anchor.filter(|_| !self.queue.is_empty()).map(Box::new), ..self }
    }

    /// Drops the messages that the client may not have, and returns how many these were.
    pub fn withhold(&mut self, is_allowed: impl Fn(&Message) -> bool) -> usize {
        let before = self.inflight.len() + self.queue.len();
        self.inflight.retain(|entry| entry.copy.as_ref().is_none_or(|copy| is_allowed(&copy.message)));
        self.queue.retain(|copy| is_allowed(&copy.message));
        before - self.inflight.len() - self.queue.len()
    }

    /// The size of the messages in memory, sent or not.
    #[must_use]
    pub fn message_bytes(&self) -> usize {
        self.copies_in_memory().map(Queued::bytes).sum()
    }

    /// The size of the messages that are only on the disk.
    #[doc(hidden)]
    #[must_use]
    pub fn spilled_bytes(&self) -> usize {
        self.spilled.bytes()
    }

    fn copies_in_memory(&self) -> impl Iterator<Item = &Queued> {
        self.inflight.iter().filter_map(|entry| entry.copy.as_ref()).chain(&self.queue)
    }

    /// The ids of the messages in memory, sent or not, and of the staged ones.
    pub fn message_ids(&self) -> impl Iterator<Item = MessageId> {
        let staged =
            self.staged.iter().flat_map(|_| self.spilled.iter()).filter_map(|it| self.history.id(it.name));
        self.copies_in_memory().filter_map(|copy| copy.id).chain(staged)
    }

    /// Leaves out the messages that the receiver has, has delivered, or gets by another way. `is_known` is also told
    /// whether a message came through a shared subscription.
    pub fn leave_out(&mut self, is_known: impl Fn(MessageId, bool) -> bool) {
        let stays = |id: Option<MessageId>, is_shared| id.is_none_or(|id| !is_known(id, is_shared));
        self.inflight.retain(|it| it.copy.as_ref().is_none_or(|copy| stays(copy.id, copy.share.is_some())));
        self.queue.retain(|copy| stays(copy.id, copy.share.is_some()));
        self.spilled.retain(|spilled| stays(self.history.id(spilled.name), spilled.share().is_some()));
    }

    /// The ids in the deduplication window.
    #[cfg(test)]
    pub fn acknowledged(&self) -> impl Iterator<Item = MessageId> {
        self.history.acknowledged()
    }

    /// Adds later acknowledgements to the deduplication window.
    pub fn add_acknowledged(&mut self, later: &History) {
        self.history.note_all(later.acknowledged());
    }

    /// Creates a snapshot with only a Will.
    #[must_use]
    pub fn of_will(will: &Will) -> Self {
        let user = will.author().cloned();
        Self {
            user,
            mountpoint: will.mountpoint.clone(),
            will: Some((Box::new(will.clone()), Duration::ZERO)),
            ..Self::default()
        }
    }

    /// Encodes only a Will; [`Snapshot::take_piece`] has it in the Snapshot's `will`.
    #[must_use]
    pub fn encode_will(now: Instant, will: &Will) -> Vec<u8> {
        Self::of_will(will).give_piece(now, usize::MAX).unwrap_or_default()
    }

    /// Only a subscription, encoded for [`Snapshot::take_piece`].
    #[must_use]
    pub fn encode_subscription(subscription: &Subscription) -> Vec<u8> {
        record::encode_subscription(subscription)
    }

    /// Encodes only the record of an unfinished retained replay.
    #[must_use]
    pub fn encode_outstanding(outstanding: &Outstanding) -> Vec<u8> {
        record::encode_outstanding(outstanding)
    }

    /// Adds an incoming QoS 2 message that was published and waits for its PUBREL.
    ///
    /// # Errors
    /// `id` is not a valid Packet Identifier.
    pub fn add_unreleased(&mut self, id: u16) -> Result<(), SnapshotError> {
        self.unreleased.insert(PacketId::new(id).ok_or(SnapshotError("packet identifier"))?);
        Ok(())
    }

    /// Appends an in-flight delivery. No copy means that its PUBREC has arrived.
    ///
    /// # Errors
    /// `id` is not a valid Packet Identifier.
    pub fn add_unacknowledged(&mut self, id: u16, copy: Option<Queued>) -> Result<(), SnapshotError> {
        let id = PacketId::new(id).ok_or(SnapshotError("packet identifier"))?;
        self.last_id = id.get();
        self.inflight.push_back(Unacknowledged { id, copy });
        Ok(())
    }

    /// Appends an unsent message that is stored at this position and takes `bytes` in a queue.
    pub fn add_spilled(
        &mut self,
        place: u64,
        bytes: usize,
        id: Option<MessageId>,
        share: Option<Arc<SubscriptionFilter>>,
    ) {
        let name = id.map_or(Name::default(), |id| self.history.name(id, false));
        self.spilled.push_back(Spilled::new(place, name, bytes, share));
    }

    /// Removes a spilled message that turns out to have been sent. Returns false if there is none at this
    /// position.
    pub fn remove_spilled(&mut self, place: u64) -> bool {
        self.spilled.take_if(place, |_| true).is_some()
    }

    /// Removes the newest `count` messages of the queue.
    pub fn leave_out_newest(&mut self, count: usize) {
        let left = count.saturating_sub(self.spilled.len());
        (left..count).for_each(|_| drop(self.spilled.pop_back()));
        self.queue.truncate(self.queue.len().saturating_sub(left));
    }

    /// Sets the session's number in this node's store.
    pub fn set_stored_as(&mut self, number: u64) {
        self.stored_as = number;
    }

    /// Returns the disk read needed for the next chunk, if any: the session's number in the store and the
    /// positions of about `bytes_max` of messages. Pass the result to [`Snapshot::supply`].
    pub fn take_missing(&mut self, bytes_max: usize) -> Option<(u64, Vec<u64>)> {
        if !self.has_begun || !self.queue.is_empty() || !self.carry.is_empty() || self.spilled.is_empty() {
            return None;
        }
        let (mut places, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_max
            && let Some(spilled) = self.spilled.pop_front()
        {
            bytes += spilled.bytes();
            places.push(spilled.place);
        }
        Some((self.stored_as, places))
    }

    /// Appends the queue of another snapshot.
    pub fn supply(&mut self, more: Self) {
        self.queue.extend(more.queue);
    }

    /// Appends the messages of a later tail that this one lacks.
    pub fn append_new(&mut self, later: Self) {
        let known: BTreeSet<MessageId> = self.queue.iter().filter_map(|it| it.id).collect();
        self.queue.extend(later.queue.into_iter().filter(|it| it.id.is_none_or(|id| !known.contains(&id))));
        self.remains.extend(later.remains);
    }

    /// Only these messages, for the tests of higher crates.
    #[doc(hidden)]
    pub fn of_messages(messages: impl IntoIterator<Item = Arc<Message>>) -> Self {
        Self::of_queue(messages.into_iter().map(|message| Queued {
            qos: message.qos(),
            retain: false,
            subscription_ids: Box::default(),
            share: None,
            id: None,
            message,
        }))
    }

    /// Creates a session with these messages, for the tests of higher crates.
    #[doc(hidden)]
    pub fn of_session(messages: impl IntoIterator<Item = Arc<Message>>) -> Self {
        Self { expiry: Expiry::Never, has_begun: false, ..Self::of_messages(messages) }
    }

    /// Widens the deduplication window, because more of the session's messages may arrive late.
    pub fn widen_dedup_window(&mut self) {
        self.history.widen();
        self.has_begun = false;
    }

    /// Whether the deduplication window is widened.
    #[must_use]
    pub fn is_widened(&self) -> bool {
        self.history.is_widened()
    }

    /// The time until the session ends if its client stays away; `None` if it never does.
    #[must_use]
    pub fn lasts(&self) -> Option<Duration> {
        self.ends_in.or(match self.expiry {
            Expiry::AtClose => Some(Duration::ZERO),
            Expiry::After(time) => Some(time),
            Expiry::Never => None,
        })
    }

    /// Whether this is a whole session rather than a tail. Only persistent sessions move.
    #[must_use]
    pub fn is_session(&self) -> bool {
        self.expiry != Expiry::AtClose
    }

    /// Returns the next encoded chunk, of at most `bytes_max` bytes; `None` after the last. Encoded parts are
    /// removed from the snapshot.
    pub fn give_piece(&mut self, now: Instant, bytes_max: usize) -> Option<Vec<u8>> {
        if !std::mem::replace(&mut self.has_begun, true) {
            record::encode_all_but_the_queue(self, now);
        }
        if let Some(anchor) = self.anchor.take() {
            record::encode_anchor(*anchor, &mut self.carry);
        }
        while self.carry.len() - self.given < bytes_max {
            let Some(queued) = self.queue.pop_front() else { break };
            // Compact only here, where less than a chunk is left to move; one record can span thousands of
            // chunks.
            self.carry.drain(..std::mem::take(&mut self.given));
            record::encode_queued(&queued, now, &mut self.carry);
        }
        let rest = &self.carry[self.given..];
        let piece = rest[..bytes_max.min(rest.len())].to_vec();
        self.given += piece.len();
        if self.given == self.carry.len() {
            (self.carry, self.given) = (Vec::new(), 0);
        }
        (!piece.is_empty()).then_some(piece)
    }

    /// Decodes the next chunk from [`Snapshot::give_piece`].
    ///
    /// # Errors
    /// The chunk is malformed. The snapshot is unusable afterwards.
    pub fn take_piece(&mut self, now: Instant, piece: &[u8]) -> Result<(), SnapshotError> {
        self.carry.extend_from_slice(piece);
        let mut carry = std::mem::take(&mut self.carry);
        let mut rest = &carry[..];
        while let Some((record, behind)) = record::split(rest) {
            record::decode(self, now, record)?;
            rest = behind;
        }
        let used = carry.len() - rest.len();
        if used == carry.len() {
            carry = Vec::new();
        } else if 0 < used {
            carry.drain(..used);
        }
        self.carry = carry;
        Ok(())
    }

    /// Whether no record is cut off.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.carry.is_empty()
    }

    /// Requeues deliveries that never arrived. Takes one flag per in-flight entry, in order.
    fn take_back(&mut self, unseen: &[bool]) {
        let mut back = Vec::new();
        let entries = std::mem::take(&mut self.inflight).into_iter().zip(unseen);
        for (Unacknowledged { id, copy }, is_unseen) in entries {
            match copy {
                Some(copy) if *is_unseen => back.push(copy),
                copy => self.inflight.push_back(Unacknowledged { id, copy }),
            }
        }
        back.into_iter().rev().for_each(|copy| self.queue.push_front(copy));
    }
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        let parts = |queued: &Self| (queued.qos, queued.retain, queued.share.clone(), queued.id);
        parts(self) == parts(other)
            && self.subscription_ids == other.subscription_ids
            && self.message.has_contents_of(&other.message)
    }
}

impl Eq for Queued {}

impl Session {
    /// Starts the journal. The first call of [`Session::take_changes`] returns the whole session except for
    /// [`Session::snapshot_of_self`].
    pub fn start_changes(&mut self) {
        self.outbound.journal.start();
        for subscription in self.subscriptions().collect::<Vec<_>>() {
            self.note(|| Change::Subscribed(subscription));
        }
        for id in self.inbound.unreleased().collect::<Vec<_>>() {
            self.note(|| Change::Taken(id));
        }
        self.outbound.write_all();
    }

    /// Resumes the journal of a stored session; `places` are the positions of its in-flight messages.
    pub fn resume_changes(&mut self, places: &[u64]) {
        self.outbound.journal.start();
        self.outbound.set_places(places);
    }

    /// Stops the journal.
    pub fn stop_changes(&mut self) {
        self.outbound.if_used().into_iter().for_each(|outbound| outbound.journal.stop());
    }

    /// Returns the changes since the last call, and whether output must be held until they are on disk.
    pub fn take_changes(&mut self) -> (Vec<Change>, bool) {
        self.outbound.journal.take()
    }

    /// Returns a snapshot without subscriptions and messages.
    #[must_use]
    pub fn snapshot_of_self(&self) -> Snapshot {
        Snapshot {
            user: self.user.clone(),
            mountpoint: self.mountpoint().cloned(),
            never_drops: self.settings.queue_never_drops,
            expiry: self.expiry,
            history: self.outbound.history_to_store(),
            ..Snapshot::default()
        }
    }

    /// Returns the session's full state between two connections. The caller adds the pending Will and the
    /// time until expiry.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot {
            user: self.user.clone(),
            mountpoint: self.mountpoint().cloned(),
            never_drops: self.settings.queue_never_drops,
            expiry: self.expiry,
            subscriptions: self.subscriptions().collect(),
            unreleased: self.inbound.unreleased().collect(),
            ..Snapshot::default()
        };
        self.outbound.fill(&mut snapshot);
        if seeded_bugs::has(Bug::ReleasesForgotten) {
            snapshot.unreleased.clear();
        }
        snapshot
    }

    /// The mountpoint of the current or last connection; `None` also if an earlier release has not noted it. It is the
    /// one setting that is stored and moves with the session.
    #[must_use]
    pub fn mountpoint(&self) -> Option<&Mountpoint> {
        self.settings.mountpoint.as_ref()
    }

    /// Sets the limits that apply until the client connects. The session keeps its mountpoint.
    pub fn set_limits(&mut self, settings: &Arc<Settings>) {
        self.settings = settings.restored(self.mountpoint(), self.settings.queue_never_drops);
    }

    /// Restores an offline session from a snapshot, with these settings. All messages are kept; the queue is
    /// trimmed to the limits only when the client connects.
    #[must_use]
    pub fn from_snapshot(client_id: ClientId, snapshot: Snapshot, settings: &Arc<Settings>) -> Self {
        let subscriptions = snapshot.subscriptions.into_iter();
        Self {
            client_id,
            user: snapshot.user,
            settings: settings.restored(snapshot.mountpoint.as_ref(), snapshot.never_drops),
            connected: None,
            expiry: snapshot.expiry,
            will: None,
            subscriptions: subscriptions.map(|it| (it.filter, (it.options, it.id))).collect(),
            inbound: super::inbound::Inbound::resumed(snapshot.unreleased),
            outbound: super::outbound::Outbound::resumed(
                snapshot.last_id,
                snapshot.inflight,
                snapshot.queue,
                snapshot.spilled,
                snapshot.history,
            )
            .into(),
        }
    }

    /// Returns a snapshot for merging into another session. Messages that were never written count as unsent, and so do
    /// those sent `since` the client has been connected elsewhere.
    #[must_use]
    pub fn snapshot_to_join(&self, since: Option<Instant>) -> Snapshot {
        let mut snapshot = self.snapshot();
        snapshot.take_back(&self.outbound.unseen(since));
        snapshot
    }

    /// Discards the output of a connection that is ending. A merge may send its QoS 2 messages as new ones.
    pub fn discard_output(&mut self, out: &mut Outbox) {
        self.discard_output_after(&Packets::default(), 0, out);
    }

    /// Like [`Self::discard_output`], after the last write. The socket has taken `written` bytes of the `last` packets.
    #[doc(hidden)]
    pub fn discard_output_after(&mut self, last: &Packets, written: usize, out: &mut Outbox) {
        if let Some(outbound) = self.outbound.if_used() {
            let incomplete = last.first_incomplete(written).map_or(0, |id| outbound.exactly_once_from(id));
            outbound.on_unwritten(incomplete.max(out.untaken_exactly_once()));
        }
        out.clear();
    }

    /// Makes a new and empty session end with its connection. Call before a CONNACK in `out` is discarded.
    ///
    /// That CONNACK was to tell the client that its earlier session is gone. If the new session stayed, the next CONNACK would
    /// have Session Present, and the client would rely on subscriptions that no longer exist.
    #[doc(hidden)]
    pub fn on_connack_discarded(&mut self, out: &Outbox) {
        let is_empty = self.subscriptions().next().is_none()
            && self.pending() == 0
            && self.inbound.unreleased().next().is_none();
        if is_empty && out.announces_new_session() {
            self.expiry = Expiry::AtClose;
        }
    }

    /// Merges another session of the client into this one, without duplicates and in order per origin. The
    /// last `direct` queued messages arrived here during the move; merged messages go before them. Messages
    /// that do not fit are dropped and counted.
    pub fn join(&mut self, other: Snapshot, direct: usize, place: Place, out: &mut Outbox) -> Joined {
        self.outbound.join(other, direct, place, &self.settings, out)
    }

    /// Keeps a session whose snapshot was already sent to another node. Both copies may run for a while,
    /// until the other is merged into this one.
    pub fn stay(&mut self) {
        self.outbound.skip_ids();
        self.outbound.widen_dedup_window();
    }

    /// Widens the deduplication window: another node may hold an older session of the client, to be merged
    /// into this one.
    pub fn widen_dedup_window(&mut self) {
        self.outbound.widen_dedup_window();
    }

    /// Narrows the deduplication window: no other node holds a session of the client any more.
    pub fn narrow_dedup_window(&mut self) {
        self.outbound.narrow_dedup_window();
    }

    /// Returns the ids of in-flight and recently acknowledged messages, and of the newest `queued_max` queued
    /// ones.
    #[must_use]
    pub fn newest_ids(&self, queued_max: usize) -> BTreeSet<MessageId> {
        self.outbound.newest_ids(queued_max)
    }

    /// Keeps newly queued messages in memory until the client connects, since they may have to follow the
    /// session to another node.
    pub fn collect(&mut self) {
        self.outbound.collect();
    }

    /// The last `count` messages of the queue, oldest first; fewer if there are fewer. They must have come since
    /// [`Session::collect`].
    #[must_use]
    pub fn newest(&self, count: usize) -> Vec<Queued> {
        self.outbound.newest(count)
    }

    /// The anchor for a tail that has the newest `count` messages.
    #[must_use]
    pub fn anchor(&self, count: usize) -> Anchor {
        self.outbound.anchor(count)
    }

    /// The number of messages at the end of the queue that came directly during a move, judged by the move's tail or
    /// by the old node's copy of the session. `None` if `other` does not tell.
    #[must_use]
    pub fn count_direct(&self, other: &Snapshot) -> Option<usize> {
        self.outbound.count_direct(other)
    }

    /// Removes the messages that another node now has, all but the newest `count`, and returns their number.
    /// Not journaled: the stored messages are deleted with the session.
    pub fn hand_over(&mut self, count: usize) -> usize {
        self.outbound.hand_over(count)
    }

    /// Returns the total number of messages ever queued.
    #[must_use]
    #[inline]
    pub fn enqueued(&self) -> u64 {
        self.outbound.enqueued()
    }
}
