//! Detects a lasting disagreement between gossip and a peer's link, which means that UDP or TCP is blocked.
//! Sans-io.

use std::time::{Duration, Instant};

use super::{PeerEvent, Peers};
use crate::node_id::NodeId;

/// A disagreement raises an alarm after this multiple of `dead_after`.
const LIMIT_FACTOR: u32 = 4;

/// The channel that fails although the peer is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disagreement {
    /// The link works, but no gossip heartbeat arrives.
    NoGossip,
    /// The peer shows signs of life, but no direct link can be established.
    NoLink,
}

/// Both kinds, for metrics.
pub(crate) const DISAGREEMENTS: [Disagreement; 2] = [Disagreement::NoGossip, Disagreement::NoLink];

impl Disagreement {
    /// The metric label.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::NoGossip => "no_gossip",
            Self::NoLink => "no_link",
        }
    }

    /// The problem and its remedy, for logs and status output.
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::NoGossip => {
                "its link works, but no gossip arrives from it: allow UDP between the cluster ports in both \
                 directions"
            }
            Self::NoLink => {
                "it is alive, but no link to it can be opened: allow TCP to the cluster port that it advertises"
            }
        }
    }
}

/// When gossip and the link last said that the peer is there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Witnesses {
    /// The time at which the heartbeat last increased; initially, when the peer became known.
    pub(super) gossip_at: Instant,
    /// The time at which the link was last lost; initially, when the peer became known.
    pub(super) link_lost_at: Instant,
    /// The same, without the links that went through a third node.
    pub(super) direct_link_lost_at: Instant,
    /// The time at which the peer last said that it has fenced this node; initially, when it became known.
    fenced_at: Instant,
}

impl Witnesses {
    pub(super) fn new(now: Instant) -> Self {
        Self { gossip_at: now, link_lost_at: now, direct_link_lost_at: now, fenced_at: now }
    }

    /// Discounts a pause of this process that ended at `now`.
    pub(super) fn forgive(&mut self, pause: Duration, now: Instant) {
        for at in
            [&mut self.gossip_at, &mut self.link_lost_at, &mut self.direct_link_lost_at, &mut self.fenced_at]
        {
            *at = (*at + pause).min(now);
        }
    }

    /// The channel to a living peer that has been failing for at least `limit`, if any.
    pub(super) fn disagreement(self, now: Instant, is_linked: bool, limit: Duration) -> Option<Disagreement> {
        let (at, kind) = if is_linked {
            (self.gossip_at, Disagreement::NoGossip)
        } else {
            (self.direct_link_lost_at.max(self.fenced_at), Disagreement::NoLink)
        };
        (limit <= now.saturating_duration_since(at)).then_some(kind)
    }
}

impl Peers {
    /// Updates each peer's disagreement and emits an event on change.
    pub(super) fn compare_witnesses(&mut self, now: Instant, events: &mut Vec<PeerEvent>) {
        let limit = self.dead_after * LIMIT_FACTOR;
        for (id, peer) in &mut self.peers {
            // A node that waits for a majority declares no silent peer down.
            let is_gone = peer.is_down || peer.has_left || peer.is_silent_for(now, self.dead_after);
            // A tunnel keeps the alarm raised, because the next fault may end it.
            let is_linked = peer.link_up && !peer.is_tunnelled;
            let found = if is_gone { None } else { peer.witnesses.disagreement(now, is_linked, limit) };
            let before = std::mem::replace(&mut peer.disagreement, found);
            match found {
                Some(kind) if before != found => events.push(PeerEvent::Disagrees { peer: *id, kind }),
                None if before.is_some() && !is_gone => events.push(PeerEvent::Agrees { peer: *id }),
                Some(_) | None => {}
            }
        }
    }

    /// Records the route of a new control connection.
    pub(crate) fn set_tunnelled(&mut self, id: NodeId, is_tunnelled: bool) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.is_tunnelled = is_tunnelled;
        }
    }

    /// The peer refuses links on purpose, because this node's sessions are failing over. The network is not to blame.
    pub(crate) fn on_fenced_by(&mut self, now: Instant, id: NodeId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.witnesses.fenced_at = now;
        }
    }

    /// The time since the peer's gossip heartbeat last increased.
    pub(crate) fn gossip_silence(&self, peer: NodeId, now: Instant) -> Option<Duration> {
        Some(now.saturating_duration_since(self.peers.get(&peer)?.witnesses.gossip_at))
    }

    /// Number of peers with this kind of disagreement.
    pub(crate) fn disagreeing(&self, kind: Disagreement) -> usize {
        self.peers.values().filter(|peer| peer.disagreement == Some(kind)).count()
    }
}
