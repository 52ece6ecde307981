//! Defers the Wills of silent peers while this node may be the one that is cut off. Sans-io.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::peers::{Peer, Peers};
use crate::node_id::NodeId;

/// Longest time for which a node without a majority defers the Wills of a peer that is down. It may be the last
/// survivor, so it cannot wait for ever.
const DEFERRED_MAX: Duration = Duration::from_secs(60);

/// Decides whose Wills must wait.
#[derive(Debug, Default)]
pub(crate) struct MinorityGuard {
    /// The last time at which a peer was down and this node heard no majority.
    minority_at: Option<Instant>,
}

impl MinorityGuard {
    /// Notes that this node was in a minority while a peer was silent. A cut can heal just as that peer is declared down, and
    /// the first peers that respond again say nothing about the rest.
    pub(crate) fn on_minority(&mut self, now: Instant) {
        self.minority_at = Some(now);
    }

    /// The peers whose Wills must not be published now. Includes those that are not down, since one may go down before
    /// the next call.
    pub(crate) fn deferred(&mut self, now: Instant, peers: &Peers, dead_after: Duration) -> BTreeSet<NodeId> {
        let is_in_doubt =
            |peer: &Peer| !peer.has_ended() && peer.gone_since.is_none_or(|since| now < since + DEFERRED_MAX);
        let doubted = || peers.iter().filter(|(_, peer)| is_in_doubt(peer));
        // In a cut, all peers fall silent within half of `dead_after`. Earlier responses therefore prove nothing.
        let silent = doubted().filter(|(_, peer)| peer.state().is_gone());
        let proof_from = silent.map(|(_, peer)| peer.last_sign + dead_after / 2).max();
        if proof_from
            .is_some_and(|from| !peers.hears_majority(from.max(now.checked_sub(dead_after).unwrap_or(from))))
        {
            self.minority_at = Some(now);
        }
        // After a heal the peers return one by one, so the first majority says nothing about the rest.
        let is_trusted = self.minority_at.is_none_or(|at| at + 2 * dead_after <= now);
        doubted().filter(|(_, peer)| !(is_trusted && peer.state().is_gone())).map(|(id, _)| id).collect()
    }
}
