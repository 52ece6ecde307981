//! Compares how far nodes are with the logs of routes. Sans-io.

use super::table::{Digest, Routes};
use crate::cluster::hash::{FNV_OFFSET, fnv, mix};
use crate::cluster::node_id::NodeId;
use crate::log_position::LogPosition;

/// How far this node is with its own log and with those of its peers.
pub(in crate::cluster) fn positions(
    me: NodeId,
    own: LogPosition,
    peers: impl Iterator<Item = NodeId>,
    routes: &Routes,
) -> Vec<(NodeId, LogPosition)> {
    let others = peers.filter_map(|id| Some((id, routes.position(id)?)));
    std::iter::once((me, own)).chain(others).collect()
}

/// One number for all positions, whatever their order. Part of the protocol.
pub(in crate::cluster) fn summary(positions: &[(NodeId, LogPosition)]) -> u64 {
    let hashes = positions.iter().map(|(owner, position)| {
        let hash = fnv(FNV_OFFSET, &owner.as_u128().to_be_bytes());
        let hash = fnv(hash, &position.incarnation.to_be_bytes());
        mix(fnv(hash, &position.seq.to_be_bytes()))
    });
    hashes.fold(0, u64::wrapping_add)
}

/// Whether the table has at least what the owner claims, and nothing else at the same position.
pub(in crate::cluster) fn agrees(here: Option<Digest>, claim: Digest) -> bool {
    here.is_some_and(|here| here == claim || claim.position < here.position)
}
