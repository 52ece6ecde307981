//! The marks on a session that moves between nodes. `takeover` sets and reads them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_cluster::MoveId;
use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::session::{Anchor, Remains, Snapshot};

/// The state of a session's move. The counts refer to parts of the session's queue, whose limits bound them.
#[derive(Debug)]
pub(crate) enum Moving {
    /// On its way elsewhere.
    Leaving {
        id: MoveId,
        /// Number of messages queued since the move began.
        since: usize,
        /// The move was aborted, but the other node may not know yet.
        is_off: bool,
        /// A merge has changed the queue in a way that no tail can carry. The session is not withdrawn, and the new
        /// node fetches it again.
        is_outdated: bool,
    },
    /// The new node has confirmed the session. Messages that still arrive here are collected for it. The
    /// client may meanwhile have another session on this node.
    Withdrawn {
        /// Number of queued messages not yet sent to the new node.
        since: usize,
        /// The end of the snapshot, until the tail has been taken.
        anchor: Option<Anchor>,
        /// Guard that keeps the messages already sent to the new node on the local disk.
        remains: Option<Arc<dyn Remains>>,
    },
    /// Installed on this node and waiting for its tail.
    Arriving {
        /// Number of queued messages that arrived here directly.
        direct: usize,
    },
    /// The move is complete and collecting has ended. Messages that still arrive here were also sent to the
    /// new node.
    Gone,
}

/// Messages from the tail whose direct copy has not arrived yet and must be dropped when it does.
#[derive(Debug)]
pub(super) struct Expected {
    pub(super) names: BTreeSet<MessageId>,
    pub(super) until: Instant,
}

/// Time for which a duplicate is expected: longer than a live peer can delay it.
pub(super) const EXPECTED_MAX: Duration = Duration::from_secs(30);

/// Returns the session's expiry time, should its client not connect.
pub(crate) fn end_of(now: Instant, snapshot: &Snapshot) -> Option<Instant> {
    now.checked_add(snapshot.lasts()?)
}
