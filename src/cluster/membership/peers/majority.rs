//! Whether this node is on the larger side of a possible partition. Sans-io.
//!
//! The members are this node and all peers that have neither left nor been replaced at their address. Only a response
//! counts as hearing a peer: a node that receives but cannot send would otherwise count itself in the majority.

use std::time::{Duration, Instant};

use super::{Peer, PeerState, Peers};
use crate::node_id::NodeId;

impl Peers {
    /// Records the peer's response to a heartbeat of this node.
    pub(crate) fn on_response(&mut self, now: Instant, id: NodeId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.responded_at = Some(now);
        }
    }

    /// Whether this node and the peers that have responded after `since` are more than half of the members. At exactly
    /// half, the side with the lowest node id has the majority.
    pub(crate) fn hears_majority(&self, since: Instant) -> bool {
        let has_responded = |peer: &Peer| !peer.state().is_gone() && Some(since) < peer.responded_at;
        let members = 1 + self.members().count();
        let heard = 1 + self.members().filter(|(_, peer)| has_responded(peer)).count();
        let hears_lowest = self.members().next().is_none_or(|(id, peer)| self.me < id || has_responded(peer));
        members < 2 * heard || members == 2 * heard && hears_lowest
    }

    /// Whether more than half of the members may be serving without this node. Their ports do not refuse connections,
    /// and they were lost `within` this time of each other. Peers that are lost one by one have failed.
    pub(crate) fn may_be_cut_off(&self, within: Duration) -> bool {
        let lost = || {
            let peers = self.members().map(|(_, peer)| peer);
            let unreachable = peers.filter(|peer| peer.state() != PeerState::Live && !peer.has_ended());
            unreachable.filter_map(|peer| peer.responded_at)
        };
        let Some(last) = lost().max() else { return false };
        1 + self.members().count() < 2 * lost().filter(|at| last < *at + within).count()
    }

    /// Whether a member has not responded after `since`, so that its clients may have done what this node cannot see.
    pub(crate) fn misses_member(&self, since: Instant) -> bool {
        self.members().any(|(_, peer)| !peer.has_ended() && peer.responded_at <= Some(since))
    }

    /// The peers that are members, in the order of their ids.
    fn members(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.iter().filter(|(_, peer)| !peer.has_left && !peer.is_address_taken)
    }
}
