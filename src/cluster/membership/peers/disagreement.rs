//! A peer of which gossip and its link tell different things for long: UDP or TCP does not get through to it. Sans-io.

use std::time::{Duration, Instant};

use super::{PeerEvent, Peers};

/// Gossip and link tell different things of a peer for so many times `dead_after`: an alarm.
const LIMIT_FACTOR: u32 = 4;

/// Which of the two says nothing of a peer that lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster) enum Disagreement {
    /// Its link works, and gossip does not hear of it.
    NoGossip,
    /// It shows signs of life, and no link to it can be made.
    NoLink,
}

/// Both kinds, for metrics.
pub(in crate::cluster) const DISAGREEMENTS: [Disagreement; 2] =
    [Disagreement::NoGossip, Disagreement::NoLink];

impl Disagreement {
    /// The word in metrics.
    pub(in crate::cluster) fn as_str(self) -> &'static str {
        match self {
            Self::NoGossip => "no_gossip",
            Self::NoLink => "no_link",
        }
    }

    /// What is wrong and what mends it, for logs and for people who ask.
    pub(in crate::cluster) fn advice(self) -> &'static str {
        match self {
            Self::NoGossip => {
                "its link works and no gossip comes from it: let UDP through between the cluster ports, both ways"
            }
            Self::NoLink => {
                "it is alive and no link to it can be made: let TCP through to the cluster port that it advertises"
            }
        }
    }
}

/// When gossip and the link last said that the peer is there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Witnesses {
    /// Its heartbeat grew; before the first time, when it became known.
    pub(super) gossip_at: Instant,
    /// The link was lost; before the first one, when the peer became known.
    pub(super) link_lost_at: Instant,
}

impl Witnesses {
    pub(super) fn new(now: Instant) -> Self {
        Self { gossip_at: now, link_lost_at: now }
    }

    /// The time until `now` was a pause of this process and counts for nothing.
    pub(super) fn forgive(&mut self, pause: Duration, now: Instant) {
        for at in [&mut self.gossip_at, &mut self.link_lost_at] {
            *at = (*at + pause).min(now);
        }
    }

    /// What has been missing for `limit` of a peer that lives.
    pub(super) fn disagreement(self, now: Instant, is_linked: bool, limit: Duration) -> Option<Disagreement> {
        let (at, kind) = if is_linked {
            (self.gossip_at, Disagreement::NoGossip)
        } else {
            (self.link_lost_at, Disagreement::NoLink)
        };
        (limit <= now.saturating_duration_since(at)).then_some(kind)
    }
}

impl Peers {
    /// Looks of whom gossip and link have told different things for long.
    pub(super) fn compare_witnesses(&mut self, now: Instant, events: &mut Vec<PeerEvent>) {
        let limit = self.dead_after * LIMIT_FACTOR;
        for (id, peer) in &mut self.peers {
            let is_gone = peer.is_down || peer.has_left;
            let found = if is_gone { None } else { peer.witnesses.disagreement(now, peer.link_up, limit) };
            let before = std::mem::replace(&mut peer.disagreement, found);
            match found {
                Some(kind) if before != found => events.push(PeerEvent::Disagrees { peer: *id, kind }),
                None if before.is_some() && !is_gone => events.push(PeerEvent::Agrees { peer: *id }),
                Some(_) | None => {}
            }
        }
    }

    /// Peers of which gossip and link have told different things for long.
    pub(in crate::cluster) fn disagreeing(&self, kind: Disagreement) -> usize {
        self.peers.values().filter(|peer| peer.disagreement == Some(kind)).count()
    }
}
