//! Compares how far nodes are with the logs of routes. Sans-io.

use flockmq_mqtt::log_position::LogPosition;

use super::table::{Digest, Routes};
use crate::hash::{FNV_OFFSET, fnv, mix};
use crate::node_id::NodeId;

/// This node's positions in its own route log and in those of its peers.
pub(crate) fn positions(
    me: NodeId,
    own: LogPosition,
    peers: impl Iterator<Item = NodeId>,
    routes: &Routes,
) -> Vec<(NodeId, LogPosition)> {
    let others = peers.filter_map(|id| Some((id, routes.position(id)?)));
    std::iter::once((me, own)).chain(others).collect()
}

/// An order-independent hash of all positions. Part of the protocol.
pub(crate) fn summary(positions: &[(NodeId, LogPosition)]) -> u64 {
    let hashes = positions.iter().map(|(owner, position)| {
        let hash = fnv(FNV_OFFSET, &owner.as_u128().to_be_bytes());
        let hash = fnv(hash, &position.incarnation.to_be_bytes());
        mix(fnv(hash, &position.seq.to_be_bytes()))
    });
    hashes.fold(0, u64::wrapping_add)
}

/// Whether the local digest equals the owner's, or is at a later position.
pub(crate) fn agrees(here: Option<Digest>, claim: Digest) -> bool {
    here.is_some_and(|here| here == claim || claim.position < here.position)
}
