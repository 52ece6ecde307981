//! A session whose queue is larger than its share of memory: the driver reads from the disk what is sent next.

use std::sync::Arc;
use std::time::Instant;

use super::changes::Change;
use super::outbox::Outbox;
use super::shared::Returned;
use super::snapshot::Queued;
use super::{Session, open};
use crate::message::Message;
use crate::topic::SubscriptionFilter;

/// A queue position and the result of reading its message from disk.
pub type ReadCopy = (u64, Result<Queued, Absent>);

/// The reason why a read returned no message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absent {
    /// The message has gone since: it was sent, or had to make room.
    Gone,
    /// The message cannot be read.
    Unreadable,
}

/// A run of a session's messages, by queue position.
#[derive(Debug, Default)]
pub struct Page {
    /// The messages that are in memory.
    pub here: Vec<(u64, Queued)>,
    /// The positions of those that are only on the disk.
    pub on_disk: Vec<u64>,
    /// The size of both kinds.
    pub bytes: usize,
    /// The position behind which the next page begins.
    pub through: u64,
}

impl Page {
    pub(super) fn add(&mut self, place: u64, bytes: usize) {
        self.through = self.through.max(place);
        self.bytes += bytes;
    }
}

impl Session {
    /// Frees the windows and buffers that hold nothing. The session behaves as before.
    pub fn shrink(&mut self) {
        self.inbound.shrink();
        super::outbound::shrink(&mut self.outbound);
    }

    /// Returns the changes that build this persisted session anew, and the positions of its queued messages, which
    /// [`Session::page`] supplies.
    #[must_use]
    pub fn restate(&self) -> (Vec<Change>, Vec<u64>) {
        let subscriptions = self.subscriptions().map(Change::Subscribed);
        let mut changes = subscriptions.chain(self.inbound.unreleased().map(Change::Taken)).collect();
        let places = self.outbound.restate(&mut changes);
        (changes, places)
    }

    /// Returns about `bytes_max` of the messages behind a queue position; none after the last.
    #[must_use]
    pub fn page(&self, after: u64, bytes_max: usize) -> Page {
        self.outbound.page(after, bytes_max)
    }

    /// Bytes of the messages that wait in memory.
    #[must_use]
    #[inline]
    pub fn queued_here(&self) -> usize {
        self.outbound.bytes_here()
    }

    /// Whether messages wait that are only on the disk.
    #[must_use]
    #[inline]
    pub fn has_spilled(&self) -> bool {
        self.outbound.has_spilled()
    }

    /// Returns the position of the newest spilled message; 0 if there is none.
    #[must_use]
    pub fn spilled_through(&self) -> u64 {
        self.outbound.spilled_through()
    }

    /// Spills persisted messages until the queue takes at most `bytes_max` of memory. A connected client
    /// keeps its next message. Call only after all changes from [`Session::take_changes`] have been pushed to
    /// the store.
    pub fn spill(&mut self, bytes_max: usize) {
        let len_min = usize::from(self.connected.is_some());
        self.outbound.spill(bytes_max, len_min);
    }

    /// Like [`Self::spill`], for the first large message of the queue and all behind it.
    #[doc(hidden)]
    pub fn spill_large(&mut self) {
        self.outbound.spill_large();
    }

    /// The number of spilled messages before the first large one, up to `max`.
    #[doc(hidden)]
    #[must_use]
    pub fn spilled_before_large(&self, max: usize) -> usize {
        self.outbound.spilled_before_large(max)
    }

    /// Whether [`Self::large_in_flight`] has any.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn has_large_in_flight(&self) -> bool {
        self.outbound.has_large_in_flight()
    }

    /// The unacknowledged messages of 64 KiB or more, with the times at which this node first sent them.
    #[doc(hidden)]
    pub fn large_in_flight(&self) -> impl Iterator<Item = (&Arc<Message>, Option<Instant>)> {
        self.outbound.large_in_flight()
    }

    /// Puts the large unacknowledged messages of an offline client back into its queue, where they can spill. They are later
    /// sent as new messages, so a QoS 2 message that the client may have stays in flight. Returns their number. If there are
    /// any, all queued messages have new positions.
    #[doc(hidden)]
    pub fn requeue_large(&mut self) -> usize {
        if self.connected.is_some() {
            return 0;
        }
        self.outbound.requeue_large(&self.settings)
    }

    /// Returns the positions of about `bytes_max` of messages to read ahead; none while half that much is
    /// still in memory. Pass the result to [`Session::on_read`].
    #[must_use]
    pub fn next_spilled(&self, bytes_max: usize) -> Vec<u64> {
        let is_wanted = open(&self.connected).is_some() && self.outbound.bytes_here() < bytes_max / 2;
        if is_wanted { self.outbound.next_spilled(bytes_max, |_| true) } else { Vec::new() }
    }

    /// The size of the spilled message at this position; 0 if there is none.
    #[doc(hidden)]
    #[must_use]
    pub fn spilled_bytes_at(&self, place: u64) -> usize {
        self.outbound.spilled_bytes_at(place)
    }

    /// Takes the messages read for [`Session::next_spilled`]. `may_have` checks, by position and message,
    /// that the client is still authorized. [`Session::on_drained`] then sends them.
    pub fn on_read(
        &mut self,
        copies: Vec<ReadCopy>,
        may_have: impl Fn(u64, &Message) -> bool,
        out: &mut Outbox,
    ) {
        self.outbound.on_read(copies, may_have, out);
    }

    /// Returns the positions of about `bytes_max` of spilled messages to redispatch, from one shared
    /// subscription or all. Pass the result to [`Session::take_read`].
    #[must_use]
    pub fn spilled_of(&self, share: Option<&SubscriptionFilter>, bytes_max: usize) -> Vec<u64> {
        let is_it = |of: &SubscriptionFilter| share.is_none_or(|share| share == of);
        self.outbound.next_spilled(bytes_max, |of| of.is_some_and(is_it))
    }

    /// Takes messages of shared subscriptions out of the queue, now that they were read.
    pub fn take_read(&mut self, copies: Vec<ReadCopy>, out: &mut Outbox) -> Vec<Returned> {
        let mut remembered: Vec<_> =
            copies.iter().filter_map(|(_, it)| it.as_ref().ok()?.share.clone()).collect();
        remembered.sort_unstable();
        remembered.dedup();
        remembered.retain(|share| self.remembers_returned(share));
        self.outbound.take_read(copies, &remembered, out)
    }

    /// Clears an ended session except for its spilled shared subscription messages, and returns their number.
    pub fn keep_shared_spilled(&mut self) -> usize {
        self.outbound.keep_shared_spilled()
    }
}
