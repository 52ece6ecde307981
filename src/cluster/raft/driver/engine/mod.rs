//! The Raft protocol, run by openraft. No type of the library leaves this module, and only the cargo feature `raft`
//! compiles it.

#[cfg(not(feature = "raft"))]
mod absent;
#[cfg(feature = "raft")]
mod convert;
#[cfg(feature = "raft")]
mod log_store;
#[cfg(feature = "raft")]
mod network;
#[cfg(feature = "raft")]
mod running;
#[cfg(feature = "raft")]
mod runtime;
#[cfg(feature = "raft")]
mod state_machine;
#[cfg(feature = "raft")]
mod timer;

use std::collections::BTreeMap;
use std::sync::Arc;

#[cfg(not(feature = "raft"))]
pub(super) use self::absent::Engine;
#[cfg(feature = "raft")]
pub(super) use self::running::Engine;
use crate::node_id::NodeId;
use crate::raft::command::{Proposal, RaftId};
use crate::raft::journal::Journal;
use crate::raft::log::{Roster, SnapshotHead};
use crate::raft::table::Table;

/// The receiver of the committed entries.
pub(super) trait StateMachine: Send + Sync {
    /// Applies entries, each with its index and term.
    fn apply(&self, entries: &mut dyn Iterator<Item = ((u64, u64), Option<&Proposal>)>);

    fn table(&self) -> Table;

    fn install(&self, table: Table);
}

/// A member's files, as they were read.
pub(super) struct Stored {
    pub(super) journal: Journal,
    /// The head, the compressed table, and the table.
    pub(super) snapshot: Option<(SnapshotHead, Arc<[u8]>, Table)>,
}

/// The leader that a member knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) node: NodeId,
    pub(super) term: u64,
    pub(super) is_me: bool,
}

/// The state of the protocol on this member.
pub(super) struct Progress {
    pub(super) term: u64,
    pub(super) roster: Roster,
    /// The index of the last entry; `None` for an empty log.
    pub(super) last: Option<u64>,
    /// On the leader: the last index that each member has.
    pub(super) matched: BTreeMap<RaftId, u64>,
}
