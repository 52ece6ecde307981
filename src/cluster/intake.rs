//! The receiving end of a data connection: numbers its frames, skips repeated ones, and hands messages to the broker in bursts.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::error;
use flockmq_runtime::net::clock::now;

use super::context::Context;
use super::inbound::{Inbound, InboundBurst};
use super::link::Link;
use super::link::handshake::Hello;

/// Deduplicates incoming publishes and passes them to the broker.
pub(super) struct Intake<'a> {
    pub(super) context: &'a Context,
    pub(super) link: &'a Link,

    pub(super) inbound: &'a dyn Inbound,
    pub(super) from: &'a Hello,
    /// The last number that was taken on any connection.
    through: &'a mut u64,
    /// The last number on this connection.
    number: u64,
    /// The burst for the current read, and its start time.
    burst: Option<(Instant, Box<dyn InboundBurst + 'a>)>,
    /// Whether the burst contains spooled messages, which this node must store.
    has_spooled: bool,
    /// Number of messages not yet added to the metrics.
    messages: u64,
    /// Whether a spooled message was refused because the disk is full. The peer resends it on the next
    /// connection.
    has_refused: bool,
}

impl<'a> Intake<'a> {
    /// Begins a connection whose first frame has the number `first`.
    pub(super) fn new(
        context: &'a Context,
        link: &'a Link,
        inbound: &'a dyn Inbound,
        from: &'a Hello,
        through: &'a mut u64,
        first: u64,
    ) -> Self {
        Self {
            context,
            link,
            inbound,
            from,
            through,
            number: first - 1,
            burst: None,
            has_spooled: false,
            messages: 0,
            has_refused: false,
        }
    }

    /// The number of the last frame on this connection.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// The number of the last frame on this connection or any before it.
    pub(super) fn through(&self) -> u64 {
        self.number.max(*self.through)
    }

    /// Whether a message had to stay with the peer because this node's disk is full.
    pub(super) fn has_refused(&self) -> bool {
        self.has_refused
    }

    /// Counts one message from the peer for the metrics.
    pub(super) fn count_message(&mut self) {
        self.messages += 1;
    }

    /// Counts one frame. Returns false for a duplicate.
    pub(super) fn counts(&mut self) -> bool {
        self.number += 1;
        if self.number <= *self.through && !seeded_bugs::has(Bug::NoDeduplication) {
            return false;
        }
        *self.through = self.number;
        true
    }

    /// Counts the further frames and messages of a run whose first frame was accepted.
    pub(super) fn count_followers(&mut self, followers: u64) {
        self.number += followers;
        *self.through = self.number;
        self.messages += followers;
    }

    pub(super) fn id(&self, seq: u64) -> MessageId {
        MessageId { node: self.from.node.as_u128(), incarnation: self.from.incarnation, seq }
    }

    /// Whether to accept a spooled message. Each is accepted once, even across restarts of either node.
    /// The answer holds for the `followers` of its run too, but they are counted only if it is yes.
    pub(super) fn takes(&mut self, position: LogPosition, followers: u64, before: LogPosition) -> bool {
        if !self.counts() {
            return false;
        }
        self.has_refused |= self.is_disk_full();
        if self.has_refused {
            return false;
        }
        if !self.link.queue.incoming.takes_run(position, followers, before)
            && !seeded_bugs::has(Bug::NoDeduplication)
        {
            return false; // An earlier copy may not be on disk yet.
        }
        self.has_spooled = true;
        self.messages += 1;
        self.count_followers(followers);
        true
    }

    pub(super) fn hand_over(&mut self, act: impl FnOnce(Instant, &mut dyn InboundBurst)) {
        let inbound = self.inbound;
        let (now, mut burst) = self.burst.take().unwrap_or_else(|| (now(), inbound.burst()));
        self.guard(|| act(now, &mut *burst));
        self.burst = Some((now, burst));
    }

    pub(super) fn end_burst(&mut self) {
        // Count before the burst writes to clients, so the metrics already include any message that a client
        // has received.
        self.count_messages();
        let burst = self.burst.take();
        let ticket = burst.as_ref().map_or(0, |(_, burst)| burst.ticket());
        self.guard(|| drop(burst));
        if std::mem::take(&mut self.has_spooled) {
            self.await_kept(ticket);
        }
    }

    fn count_messages(&mut self) {
        self.context.metrics.messages_from_peers.inc_by(std::mem::take(&mut self.messages));
    }

    /// Whether the disk is full, so incoming spooled messages must wait at their senders.
    pub(super) fn is_disk_full(&self) -> bool {
        self.context.spool_store().is_some_and(|spool_store| spool_store.is_full())
    }

    /// Acknowledges the spooled messages received so far once this ticket's commit is on disk.
    fn await_kept(&self, ticket: u64) {
        if let Some(inbound) = self.context.inbound().map(Arc::clone) {
            self.link
                .queue
                .incoming
                .on_taken(ticket, Arc::new(move |ticket, then| inbound.when_written(ticket, then)));
        }
    }

    /// Catches a panic in the broker, which would otherwise make the peer resend the same message forever.
    pub(super) fn guard(&self, act: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(act)).is_err() {
            error!(peer = self.context.name_of(self.from.node), "processing a message from a peer panicked");
            self.context.count_rejected("mesh_panic");
        }
    }
}

/// Counts the remaining messages when a malformed frame ends the connection during a burst.
impl Drop for Intake<'_> {
    fn drop(&mut self) {
        self.count_messages();
    }
}
