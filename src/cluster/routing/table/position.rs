//! Positions in an owner's route log, and the digests that verify a replica.

use flockmq_mqtt::log_position::LogPosition;

use crate::node_id::NodeId;

/// A summary of one owner's routes, small enough for gossip. Correct replicas at the same position have equal
/// digests; a difference reveals a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The applied prefix of the owner's log.
    pub position: LogPosition,
    /// Routes that the owner holds at that position.
    pub count: u64,
    /// Sum, modulo 2^64, of the hashes of those routes (`RouteKey::hash64`), so their order does not matter.
    pub hash: u64,
}

/// The CRDT actor of a change: one incarnation of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Writer {
    /// The owner of the log.
    pub node: NodeId,
    /// The incarnation that wrote the change.
    pub incarnation: u64,
}
