//! Detects a lasting disagreement between gossip and a peer's link, which means that UDP or TCP is blocked.
//! Sans-io.

use std::time::{Duration, Instant};

/// A disagreement raises an alarm after this multiple of `dead_after`.
pub(super) const LIMIT_FACTOR: u32 = 4;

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
    pub(super) fenced_at: Instant,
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
