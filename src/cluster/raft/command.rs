//! The contents of the log: the commands of nodes, and the decisions of leaders.

use std::fmt;

use flockmq_mqtt::session::ClientId;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::node_id::NodeId;

/// A member's identity in the group. Random, and stored with the log, so a node that has lost its log has a new one.
pub(super) type RaftId = u64;

/// A node's number in the table, which is shorter than its id.
pub(super) type Seat = u32;

/// The identity of a group, drawn at its founding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct GroupId(pub(super) [u8; 16]);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// A Client Identifier, hashed with the group's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ClientKey(pub(super) [u8; 16]);

impl ClientKey {
    pub(super) fn new(group: GroupId, client: &ClientId) -> Self {
        let hash = Sha256::new().chain_update(group.0).chain_update(client.as_str()).finalize();
        Self(std::array::from_fn(|at| hash[at]))
    }
}

/// The claim that is in force for one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ownership {
    pub(super) seat: Seat,
    /// The time of a stamp. Each new claim has a higher one than all before it.
    pub(super) epoch: u64,
    /// Whether the session outlives its connection.
    pub(super) is_persistent: bool,
}

/// A request of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Command {
    /// The node is in from now on.
    Join { raft_id: RaftId, has_disk: bool, name: String },
    /// The node has closed its connections and gives up its lease.
    Leave,
    /// A client connects to the node.
    Claim { client: ClientKey, stamp: u64, is_persistent: bool },
    /// The node has a session that came without a CONNECT. Void if another node has the claim.
    Hold { client: ClientKey, stamp: u64, is_persistent: bool },
    /// The session has ended or moved. Void unless the claim still has this epoch.
    Release { client: ClientKey, epoch: u64 },
    /// The client was not connected, so the claim goes back. Void unless the claim still has this epoch.
    Restore { client: ClientKey, epoch: u64, to: Ownership },
    /// The node adopts another one, which must be out unless its process is known to have ended.
    Adopt { node: NodeId, life: u64, has_ended: bool },
    /// A node that is out will not return with its sessions.
    Forget { node: NodeId },
    /// The operator wants a node to be a voter, or a learner.
    Prefer { node: NodeId, is_voter: bool },
    /// The operator ends the strict mode.
    Disable,
    /// The sessions of a node that has an adopter can be fetched from there.
    Adopted { node: NodeId, life: u64 },
}

/// Commands of one incarnation. A node has one batch under way, and numbers its batches upward.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) node: NodeId,
    pub(super) life: u64,
    pub(super) number: u64,
    pub(super) commands: Vec<Command>,
}

/// A conclusion that a leader draws from its leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Decision {
    /// The lease of the node that joined at this index has ended.
    Out { node: NodeId, since: u64 },
    /// The watermark has reached this index, so claims whose sessions are gone with their nodes can be removed.
    Sweep { through: u64 },
    /// Every node has a lease, and keeps the promises of Raft mode from now on.
    Strict,
}

/// The payload of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Proposal {
    Batches(Vec<Batch>),
    /// Void in any other term, because another leader may have granted leases since.
    Decisions {
        term: u64,
        decisions: Vec<Decision>,
    },
}
