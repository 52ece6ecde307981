//! The marks on a session that moves between nodes. `takeover` sets and reads them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::cluster::MoveId;
use crate::message::MessageId;
use crate::session::{Expiry, Remains, Snapshot};

/// A session that has moved, or is about to. What is noted here is a part of its queue, and as bounded as that.
#[derive(Debug)]
pub(in crate::broker) enum Moving {
    /// On its way elsewhere.
    Leaving {
        id: MoveId,
        /// How many messages were queued since.
        since: usize,
        /// The move is off, but the other node may not know that yet.
        is_off: bool,
    },
    /// Elsewhere, and known to be. What still comes here is collected for it. The client may have another session here.
    Withdrawn {
        /// How many messages were queued that have not been sent there.
        since: usize,
        /// What was sent there since, the disk here has as long as somebody holds this.
        remains: Option<Arc<dyn Remains>>,
    },
    /// Here, but its tail is not.
    Arriving {
        /// How many messages came here directly and were queued.
        direct: usize,
    },
    /// Elsewhere, and nothing is collected any more. What is still sent here has been sent there, too.
    Gone,
}

/// Messages of the tail whose other copy has not come here directly yet. It will soon, and is not to be delivered.
#[derive(Debug)]
pub(super) struct Expected {
    pub(super) names: BTreeSet<MessageId>,
    pub(super) until: Instant,
}

/// How long a second copy is expected: longer than a peer that lives can hold it up.
pub(super) const EXPECTED_MAX: Duration = Duration::from_secs(30);

/// When the session ends if its client does not come.
pub(in crate::broker) fn end_of(now: Instant, snapshot: &Snapshot) -> Option<Instant> {
    match (snapshot.ends_in, snapshot.expiry) {
        (Some(left), _) => now.checked_add(left),
        (None, Expiry::After(time)) => now.checked_add(time),
        (None, Expiry::AtClose) => Some(now),
        (None, Expiry::Never) => None,
    }
}
