//! A session as operators, bridges and streams use it: its summary, the steps of its copies, and the ways around its queue.

use std::sync::Arc;
use std::time::Instant;

use super::{
    Backlog, Copies, Delivery, Expiry, Gate, Observation, Outbox, Page, QueueLog, QueueRoom, Queued, Session,
    open,
};
use crate::codec::{PacketId, ProtocolVersion};
use crate::message::{Message, Step, Tag};

/// A session's counts and negotiated parameters.
#[derive(Clone, Copy, Debug)]
pub struct Overview {
    /// The protocol version of the current connection; `None` while the client is offline.
    pub version: Option<ProtocolVersion>,
    /// The Session Expiry Interval.
    pub expiry: Expiry,
    /// Subscriptions.
    pub subscriptions: usize,
    /// Queued and in-flight messages.
    pub backlog: Backlog,
    /// QoS 2 messages of the client that wait for its PUBREL.
    pub unreleased: usize,
}

impl Session {
    /// The Session Expiry Interval.
    #[doc(hidden)]
    #[must_use]
    pub fn expiry(&self) -> Expiry {
        self.expiry
    }

    /// Returns a summary of the session.
    #[must_use]
    pub fn overview(&self, out: &Outbox) -> Overview {
        Overview {
            version: self.version(),
            expiry: self.expiry,
            subscriptions: self.subscriptions.len(),
            backlog: self.backlog(out),
            unreleased: self.inbound.unreleased().count(),
        }
    }

    /// The bytes of all messages that wait or are unacknowledged.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.queued().1 + self.outbound.unacknowledged_bytes()
    }

    /// The oldest message that waits or is unacknowledged, or its position if it is only on the disk.
    #[must_use]
    pub fn oldest(&self) -> Option<Result<Arc<Message>, u64>> {
        self.outbound.oldest()
    }

    /// The messages that have left the queue and are not acknowledged.
    pub fn in_flight(&self) -> impl Iterator<Item = &Arc<Message>> {
        self.outbound.in_flight()
    }

    /// The queue as the store of a stream.
    pub fn queue_log<'a>(&'a mut self, out: &'a mut Outbox) -> QueueLog<'a> {
        QueueLog { outbound: &mut self.outbound, out }
    }

    /// Sends a copy from a stream. Returns false if there is no room for it now.
    pub fn replay(&mut self, copies: &mut Copies<'_>, delivery: &Delivery<'_>, out: &mut Outbox) -> bool {
        open(&self.connected)
            .is_some_and(|it| self.outbound.replay(copies, delivery, &it.window, &self.settings, out))
    }

    /// Sends a queued message in the place of its copy from a stream. Returns false if there is no room for it now.
    pub fn promote(&mut self, now: Instant, tag: Tag, out: &mut Outbox) -> bool {
        open(&self.connected)
            .is_some_and(|it| self.outbound.promote(now, tag, &it.window, &self.settings, out))
    }

    /// Returns about `bytes_max` of the unsent messages behind a position. A session that is not persisted gets positions
    /// with the first call, and its driver must discard [`Session::take_changes`] from then on.
    #[doc(hidden)]
    pub fn unsent_page(&mut self, after: u64, bytes_max: usize) -> Page {
        if !self.outbound.journal.is_on() {
            self.start_changes();
        }
        self.outbound.unsent_page(after, bytes_max)
    }

    /// Sends the messages at these ascending positions ahead of the queue, and beyond the window. Returns false if that is
    /// not possible now.
    #[doc(hidden)]
    pub fn send_ahead(&mut self, now: Instant, copies: Vec<(u64, Queued)>, out: &mut Outbox) -> bool {
        open(&self.connected).is_some_and(|it| {
            QueueLog { outbound: &mut self.outbound, out }.send_ahead(now, copies, &it.window, &self.settings)
        })
    }

    /// Lets [`Session::replay`] go before the queue, or sends the queue again.
    pub fn set_awaits_replay(&mut self, now: Instant, awaits_replay: bool, out: &mut Outbox) {
        if self.outbound.awaits_replay != awaits_replay {
            self.outbound.awaits_replay = awaits_replay;
            self.pump(now, out);
        }
    }

    /// Whether the session has a gate.
    #[must_use]
    pub fn has_gate(&self) -> bool {
        self.outbound.extras.gate().is_some()
    }

    /// Replaces the gate. [`Session::on_drained`] sends what may pass now.
    pub fn set_gate(&mut self, gate: Option<Gate>) {
        if self.has_gate() || gate.is_some() {
            self.outbound.set_gate(gate);
        }
    }

    /// Whether the queue would be at most half full with so many more bytes, and the node is not short of room.
    #[must_use]
    pub fn has_ample_room(&self, more_bytes: usize, out: &Outbox) -> bool {
        let (len, bytes) = self.queued();
        len < self.settings.queue_len_max / 2
            && bytes + more_bytes <= self.settings.queue_bytes_max / 2
            && matches!(out.queue_room(), QueueRoom::Plenty)
    }

    /// Starts or stops collecting [`Session::observations`].
    pub fn set_observed(&mut self, is_observed: bool) {
        if let Some(outbound) = self.outbound.if_needed(is_observed) {
            outbound.extras.set_observed(is_observed);
        }
    }

    /// The steps of an observed session's copies. The driver empties the list after every change.
    #[inline]
    pub fn observations(&mut self) -> Option<&mut Vec<Observation>> {
        self.outbound.if_used()?.extras.observations()
    }

    /// Drops an unacknowledged message, which the caller counts. Returns false if there is none with this identifier.
    pub fn give_up(&mut self, id: PacketId, reason: Step) -> bool {
        self.outbound.drop_sent(id, reason)
    }

    /// Drops up to `max` of the oldest messages, and returns their number for the caller to count. Exchanges of QoS 2
    /// that have begun stay, because the receiver would take the next use of their identifiers for a repeat.
    pub fn purge(&mut self, max: usize, reason: Step) -> usize {
        self.outbound.purge(max, reason)
    }
}
