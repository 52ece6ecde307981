//! A session as operators and bridges use it: its summary, the steps of its copies, and the removal of messages.

use std::sync::Arc;

use super::{Backlog, Expiry, Observation, Outbox, Session};
use crate::codec::{PacketId, ProtocolVersion};
use crate::message::{Message, Step};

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
