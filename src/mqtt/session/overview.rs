//! A summary of a session, for admin queries.

use super::{Backlog, Expiry, Outbox, Session};
use crate::codec::ProtocolVersion;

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
}
