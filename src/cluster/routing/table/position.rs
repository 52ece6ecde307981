//! How far one owner's log is known: the position, and the digest that makes it checkable.

use crate::cluster::node_id::NodeId;
use crate::log_position::LogPosition;

/// What a table holds of one owner, small enough for gossip. Two correct tables at the same position have equal
/// digests; anything else is a bug that this makes visible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The applied prefix of the owner's log.
    pub position: LogPosition,
    /// Routes that the owner holds at that position.
    pub count: u64,
    /// Sum, modulo 2^64, of the hashes of those routes (`RouteKey::hash64`), so their order does not matter.
    pub hash: u64,
}

/// A change's name in the words of the CRDT literature: the actor is one life of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Writer {
    /// The owner of the log.
    pub node: NodeId,
    /// The life in which it wrote.
    pub incarnation: u64,
}
