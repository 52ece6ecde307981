//! Everything that a session is besides its connection, on its way to another node.
//!
//! It travels as a row of records in pieces of any size, so that a session with a hundred thousand messages holds up
//! nobody. Times are what is left of them, since no two nodes' clocks agree.

mod record;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::changes::Change;
use super::connect::Expiry;
use super::history::{History, Name};
use super::outbound::{Spilled, queued_bytes};
use super::outbox::Outbox;
use super::settings::Settings;
use super::will::Will;
use super::{ClientId, Session, Subscription};
use crate::codec::{PacketId, Qos};
use crate::message::{Message, MessageId};
use crate::seeded_bugs::{self, Bug};
use crate::topic::{SubscriptionFilter, TopicName};

/// A session in transit, or a part of one: what was added to a session since has only a queue.
///
/// Messages are shared with whoever else keeps them until they are encoded.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// Who the client proved to be.
    pub user: Option<Arc<str>>,
    /// How long the session outlives a connection.
    pub expiry: Expiry,
    /// When the session ends unless its client returns; `None` for one that was connected, or is kept for ever.
    pub ends_in: Option<Duration>,
    /// A Will that waits for its delay, and what is left of that.
    pub will: Option<(Box<Will>, Duration)>,
    /// In the order of the filters.
    pub subscriptions: Vec<Subscription>,
    /// Retained messages that some of them have not got yet.
    pub outstanding: Vec<Outstanding>,
    /// QoS 2 messages of the client that were published and wait for their PUBREL.
    pub(super) unreleased: BTreeSet<PacketId>,
    /// The Packet Identifier that was used last.
    pub(super) last_id: u16,
    /// What the client has not acknowledged, in the order in which it was sent.
    pub(super) inflight: VecDeque<Unacknowledged>,
    /// What was never sent to the client, oldest first.
    pub queue: VecDeque<Queued>,
    /// What follows it, and has to be read from the disk of the node that has the session.
    pub(super) spilled: VecDeque<Spilled>,
    /// The number under which that node's disk has the session.
    stored_as: u64,
    /// What is remembered of messages that the client has acknowledged.
    pub(super) history: History,
    /// Where it came from the disk has it until the last clone of this is gone: then it is safe elsewhere, or given up.
    pub remains: Vec<Arc<dyn Remains>>,
    /// On the way out: encoded and not given away. On the way in: the beginning of a record.
    carry: Vec<u8>,
    /// On the way out: so much of it has been given away.
    given: usize,
    /// On the way out: whether everything but the queue has been encoded.
    has_begun: bool,
}

/// Something that is kept for as long as somebody holds this.
pub trait Remains: fmt::Debug + Send + Sync {}

/// Retained messages that a new subscription has not got yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outstanding {
    /// That of the subscription.
    pub filter: SubscriptionFilter,
    /// The first topic that may be still to come, in the order of the topics; `None` for the first of all.
    pub next: Option<TopicName>,
    /// What was written after this time, at this node, came as it was published. `None` where nobody can say that.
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
    /// What names the message in the whole cluster, where it has a name.
    pub id: Option<MessageId>,
}

impl Queued {
    /// What it takes in a queue.
    #[must_use]
    pub fn bytes(&self) -> usize {
        queued_bytes(&self.message, &self.subscription_ids)
    }
}

/// Where the messages of another session go, as far as their numbers leave it open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// In front: they are the older ones.
    Before,
    /// Behind all others: they are what followed.
    Behind,
    /// Behind all others, whatever their numbers.
    Last,
}

/// How another session joined one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joined {
    /// Messages whose other copy may still come here on its own way, and is not to be delivered.
    pub expected: BTreeSet<MessageId>,
    /// How many of the newest messages of the queue came here while the session was on its way.
    pub direct: usize,
    /// Copies that came with the other session, without those that were left out.
    pub came: usize,
    /// How many messages were put into the queue.
    pub added: usize,
    /// Copies that were given up because the client has, or gets, another one.
    pub doubled: usize,
    /// Messages of QoS 2 that were left out: sent without an acknowledgement, so that the client may have got them.
    pub left_out: usize,
}

/// Why bytes are not a part of a session. It says what is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the session's {0} is malformed")]
pub struct SnapshotError(&'static str);

impl Snapshot {
    /// Only these messages: what follows the snapshot of a session.
    #[must_use]
    pub fn of_queue(queue: impl IntoIterator<Item = Queued>) -> Self {
        Self { queue: queue.into_iter().collect(), has_begun: true, ..Self::default() }
    }

    /// The same messages, noted to be for the client of this user.
    #[must_use]
    pub fn of_user(self, user: Option<Arc<str>>) -> Self {
        Self { user, ..self }
    }

    /// Drops the messages that the client may not have, and returns how many these were.
    pub fn withhold(&mut self, is_allowed: impl Fn(&Message) -> bool) -> usize {
        let before = self.inflight.len() + self.queue.len();
        self.inflight.retain(|entry| entry.copy.as_ref().is_none_or(|copy| is_allowed(&copy.message)));
        self.queue.retain(|copy| is_allowed(&copy.message));
        before - self.inflight.len() - self.queue.len()
    }

    /// Only a Will.
    #[must_use]
    pub fn of_will(will: &Will) -> Self {
        let user = will.author().cloned();
        Self { user, will: Some((Box::new(will.clone()), Duration::ZERO)), ..Self::default() }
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

    /// Only what retained messages are to come, encoded for the same.
    #[must_use]
    pub fn encode_outstanding(outstanding: &Outstanding) -> Vec<u8> {
        record::encode_outstanding(outstanding)
    }

    /// Adds a message of QoS 2 of the client that was published and waits for its PUBREL.
    ///
    /// # Errors
    /// It is no Packet Identifier.
    pub fn add_unreleased(&mut self, id: u16) -> Result<(), SnapshotError> {
        self.unreleased.insert(PacketId::new(id).ok_or(SnapshotError("packet identifier"))?);
        Ok(())
    }

    /// Adds a delivery that was sent behind all others of these; without a copy its PUBREC has come.
    ///
    /// # Errors
    /// It is no Packet Identifier.
    pub fn add_unacknowledged(&mut self, id: u16, copy: Option<Queued>) -> Result<(), SnapshotError> {
        let id = PacketId::new(id).ok_or(SnapshotError("packet identifier"))?;
        self.last_id = id.get();
        self.inflight.push_back(Unacknowledged { id, copy });
        Ok(())
    }

    /// Adds a message that was never sent, behind all others of these, which the disk has in this place. It takes so many
    /// bytes in a queue.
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

    /// The message in this place was sent after all. False when there is none.
    pub fn remove_spilled(&mut self, place: u64) -> bool {
        let at = self.spilled.binary_search_by_key(&place, |spilled| spilled.place);
        at.ok().and_then(|at| self.spilled.remove(at)).is_some()
    }

    /// Leaves out so many messages of the queue, the newest.
    pub fn leave_out_newest(&mut self, count: usize) {
        let left = count.saturating_sub(self.spilled.len());
        self.spilled.truncate(self.spilled.len().saturating_sub(count));
        self.queue.truncate(self.queue.len().saturating_sub(left));
    }

    /// The node's disk has the session under this number.
    pub fn set_stored_as(&mut self, number: u64) {
        self.stored_as = number;
    }

    /// What has to be read before there is a next piece, when that is so: the number under which the disk has the session,
    /// and the places of the next messages, of about so many bytes. [`Snapshot::supply`] takes them.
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

    /// Adds the queue of another one.
    pub fn supply(&mut self, more: Self) {
        self.queue.extend(more.queue);
    }

    /// Only these messages, for the tests of modules above.
    #[cfg(test)]
    pub(crate) fn of_messages(messages: impl IntoIterator<Item = Arc<Message>>) -> Self {
        Self::of_queue(messages.into_iter().map(|message| Queued {
            qos: message.qos(),
            retain: false,
            subscription_ids: Box::default(),
            share: None,
            id: None,
            message,
        }))
    }

    /// A session of these messages, for the same.
    #[cfg(test)]
    pub(crate) fn of_session(messages: impl IntoIterator<Item = Arc<Message>>) -> Self {
        Self { expiry: Expiry::Never, has_begun: false, ..Self::of_messages(messages) }
    }

    /// More of its messages may come later, so that whoever takes them has to remember more of what its client has had.
    pub fn widen_dedup_window(&mut self) {
        self.history.widen();
        self.has_begun = false;
    }

    /// Whether it says that.
    #[must_use]
    pub fn is_doubted(&self) -> bool {
        self.history.is_doubted()
    }

    /// Whether it is a session, and not only messages of one: no session moves that ends with its connection.
    #[must_use]
    pub fn is_session(&self) -> bool {
        self.expiry != Expiry::AtClose
    }

    /// The next piece of the encoded form, of `bytes_max` bytes at most; `None` after the last. What was given is no
    /// longer in the snapshot.
    pub fn give_piece(&mut self, now: Instant, bytes_max: usize) -> Option<Vec<u8>> {
        if !std::mem::replace(&mut self.has_begun, true) {
            record::encode_all_but_the_queue(self, now);
        }
        while self.carry.len() - self.given < bytes_max {
            let Some(queued) = self.queue.pop_front() else { break };
            // Less than a piece, while a record may be as long as thousands of them.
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

    /// Takes the next piece, as [`Snapshot::give_piece`] gave it elsewhere.
    ///
    /// # Errors
    /// What is wrong with it. The snapshot is of no use then.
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

    /// The client was elsewhere already when these deliveries were sent, so that it has not got them: they wait again.
    /// One entry for each that is unacknowledged, in their order.
    fn take_back(&mut self, sent_too_late: &[bool]) {
        let mut back = Vec::new();
        let entries = std::mem::take(&mut self.inflight).into_iter().zip(sent_too_late);
        for (Unacknowledged { id, copy }, is_too_late) in entries {
            match copy {
                Some(copy) if *is_too_late => back.push(copy),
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
            && self.message.publication() == other.message.publication()
    }
}

impl Eq for Queued {}

impl Session {
    /// From now on [`Session::take_changes`] says what changes. The first answer has everything that the session is,
    /// but for [`Session::snapshot_of_self`].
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

    /// The same for a session that is written down already: what was sent in these places.
    pub fn resume_changes(&mut self, places: &[u64]) {
        self.outbound.journal.start();
        self.outbound.set_places(places);
    }

    /// Nobody writes the session down any longer.
    pub fn stop_changes(&mut self) {
        self.outbound.if_used().into_iter().for_each(|outbound| outbound.journal.stop());
    }

    /// What has changed since the last call, and whether the client may hear of it only once that is written.
    pub fn take_changes(&mut self) -> (Vec<Change>, bool) {
        self.outbound.journal.take()
    }

    /// What the session is besides its subscriptions and messages.
    #[must_use]
    pub fn snapshot_of_self(&self) -> Snapshot {
        Snapshot {
            user: self.user.clone(),
            expiry: self.expiry,
            history: self.outbound.history(),
            ..Snapshot::default()
        }
    }

    /// Everything that the session is, as it stands between two connections. The caller adds the Will that waits and
    /// what is left of the session's time.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot {
            user: self.user.clone(),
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

    /// The session of a snapshot, without a connection, under the limits of this listener. What was kept elsewhere is
    /// kept here, too: its limits are applied when the client connects.
    #[must_use]
    pub fn from_snapshot(client_id: ClientId, snapshot: Snapshot, settings: &Arc<Settings>) -> Self {
        let subscriptions = snapshot.subscriptions.into_iter();
        Self {
            client_id,
            user: snapshot.user,
            settings: Arc::clone(settings),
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

    /// The same for a session that is to join another one, whose client has been there `since`: nothing that was sent
    /// here from then on has arrived.
    #[must_use]
    pub fn snapshot_to_join(&self, since: Instant) -> Snapshot {
        let mut snapshot = self.snapshot();
        snapshot.take_back(&self.outbound.sent_since(since));
        snapshot
    }

    /// Another session of the client joins this one: its messages, each once, in the order of their origins. The last
    /// `direct` of the queue came here while the rest of this session was on its way; what joins goes before them. What
    /// finds no room is dropped and counted.
    pub fn join(&mut self, other: Snapshot, direct: usize, place: Place, out: &mut Outbox) -> Joined {
        self.outbound.join(other, direct, place, &self.settings, out)
    }

    /// The session was sent to another node and stays here after all: both may go on with it for a while, and then the other one
    /// joins this one.
    pub fn stay(&mut self) {
        self.outbound.skip_ids();
        self.outbound.widen_dedup_window();
    }

    /// Another node may have an older session of the client, which will join this one: more is remembered of its
    /// messages.
    pub fn widen_dedup_window(&mut self) {
        self.outbound.widen_dedup_window();
    }

    /// No other node has one any more, or it has joined this one.
    pub fn narrow_dedup_window(&mut self) {
        self.outbound.narrow_dedup_window();
    }

    /// The messages that it has, or that its client has acknowledged lately; of the queue this many at most, the newest.
    #[must_use]
    pub fn newest_ids(&self, queued_max: usize) -> BTreeSet<MessageId> {
        self.outbound.newest_ids(queued_max)
    }

    /// From now on what is put into the queue stays in memory, until the client is connected: it may have to follow the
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

    /// Another node has the session, but for the newest `count` messages of the queue. Returns how many messages went there.
    /// The session's changes do not say so: what outlives this node ends with the session.
    pub fn hand_over(&mut self, count: usize) -> usize {
        self.outbound.hand_over(count)
    }

    /// How many messages were ever put into the queue.
    #[must_use]
    pub fn enqueued(&self) -> u64 {
        self.outbound.enqueued()
    }
}
