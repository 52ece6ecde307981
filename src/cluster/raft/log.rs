//! Raft's own values, in the form that they have on links and on disk, whichever library runs the protocol.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::command::{Proposal, RaftId};
use crate::node_id::NodeId;

/// The place of an entry in the log. Two leaders of one term are ordered by their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) term: u64,
    pub(super) leader: RaftId,
    pub(super) index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Vote {
    pub(super) term: u64,
    pub(super) candidate: RaftId,
    /// A quorum has granted it.
    pub(super) is_won: bool,
}

/// The node behind a Raft id. Its address comes from gossip.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) node: NodeId,
    pub(super) name: String,
    pub(super) has_disk: bool,
}

impl Default for Member {
    fn default() -> Self {
        Self { node: NodeId::new(0), name: String::new(), has_disk: false }
    }
}

/// The voters and learners of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    /// One set, or two during a joint change.
    pub(super) voters: Vec<BTreeSet<RaftId>>,
    pub(super) members: BTreeMap<RaftId, Member>,
}

impl Roster {
    pub(super) fn is_voter(&self, id: RaftId) -> bool {
        self.voters.iter().any(|set| set.contains(&id))
    }

    /// Whether a member is a voter, other than one that a joint change is adding. The old voters still need a quorum
    /// without that one, so it does not let the group survive a failure yet.
    pub(super) fn is_established_voter(&self, id: RaftId) -> bool {
        self.voters.first().is_some_and(|set| set.contains(&id))
    }

    /// Whether the members that `agrees` accepts are a majority of each set.
    pub(super) fn has_quorum(&self, agrees: impl Fn(RaftId) -> bool) -> bool {
        self.voters.iter().all(|set| set.len() < 2 * set.iter().filter(|id| agrees(**id)).count())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Payload {
    /// The first entry of a term.
    Blank,
    Proposal(Proposal),
    Roster(Roster),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) position: Position,
    pub(super) payload: Payload,
}

/// The description of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotHead {
    pub(super) last: Option<Position>,
    pub(super) roster_at: Option<Position>,
    pub(super) roster: Roster,
}
