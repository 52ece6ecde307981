//! The rule by which a node decides to run a worker. Sans-io.

use std::time::Duration;

/// The time for which two sessions of a worker may try to merge before the worker runs all the same.
const MERGE_WAIT: Duration = Duration::from_secs(5);
/// The time in which a session that a peer has begun at the same moment shows itself. Its messages may be older.
const RIVAL_WAIT: Duration = Duration::from_millis(500);
/// The time for which a reload may take to reach the node that has the session.
const RELOAD_WAIT: Duration = Duration::from_secs(2);
/// The time in which a standby begins its adoption.
const ADOPTION_WAIT: Duration = Duration::from_secs(1);
/// The head start of the first node by rendezvous hash.
const HEAD_START: Duration = Duration::from_secs(3);

/// The place of a worker's session, as one node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whereabouts {
    /// On this node only.
    Here,
    /// On this node of a flock only, and never connected.
    Provisional,
    /// On this node and on a live peer.
    Doubled,
    /// Arriving at this node or leaving it.
    Moving,
    /// On a live peer that has the bridge.
    Elsewhere,
    /// On a live peer that lacks the bridge.
    Stranded,
    /// On a peer that is down or has left.
    Away,
    /// On no known node.
    Missing,
}

impl Whereabouts {
    /// The time for which this must last before the node acts; `None` if it never does. `is_first` says
    /// that the node is the first for this worker among those that have the bridge.
    pub(super) fn patience(self, is_first: bool) -> Option<Duration> {
        let turn = if is_first { Duration::ZERO } else { HEAD_START };
        match self {
            Self::Here => Some(Duration::ZERO),
            Self::Provisional => Some(RIVAL_WAIT),
            Self::Doubled => Some(MERGE_WAIT),
            Self::Moving | Self::Elsewhere => None,
            Self::Stranded => Some(RELOAD_WAIT + turn),
            Self::Away => Some(ADOPTION_WAIT + turn),
            Self::Missing => Some(turn),
        }
    }
}
