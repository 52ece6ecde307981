//! The end of a connection: its cause, and the work that it leaves.

use std::time::Instant;

use super::will::Will;

/// The remaining work for a session whose connection has ended.
#[derive(Debug)]
pub struct Farewell {
    /// The Will to publish, if any, and its due time.
    pub will: Option<(Box<Will>, Instant)>,
    /// When the session ends; `None` when it is kept for ever.
    pub ends_at: Option<Instant>,
}

/// Why a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closing {
    /// By the client's DISCONNECT, by the network, by time, or by this node.
    Ended,
    /// Another connection with the same Client Identifier took its place; it continues the session or not.
    TakenOver {
        /// Whether the new connection continues this session.
        continues: bool,
    },
}
