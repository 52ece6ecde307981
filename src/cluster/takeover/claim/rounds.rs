//! The rounds of a claim. A session can move between two peers while they answer, so that both deny having it. It can
//! only move to a node that claims it, and of two overlapping claims each learns of the other. A claim that has found
//! nothing therefore asks those rivals again, until a round meets none.
//!
//! All requests of a round have one epoch, and a request waits only behind lower epochs. No cycle of waits can form.

use super::Claim;
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The reason why a peer's answer does not rule out that it has the session, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lead {
    /// The peer's own claim has lost to this one, but may still receive the session.
    Loser,
    /// The peer knows of a claim with this epoch, which is above the round's.
    Winner(Stamp),
    /// The peer has the session with this epoch, which is above the round's.
    Holder(Stamp),
}

impl Lead {
    pub(super) fn epoch(self) -> Option<Stamp> {
        match self {
            Self::Loser => None,
            Self::Winner(epoch) | Self::Holder(epoch) => Some(epoch),
        }
    }
}

impl Claim {
    pub(super) fn add_lead(&mut self, peer: NodeId, lead: Lead) {
        let known = self.leads.entry(peer).or_insert(lead);
        *known = lead.max(*known);
    }

    /// Removes the leads that the waiting client needs to have followed.
    pub(super) fn take_open_leads(&mut self) -> Vec<(NodeId, Lead)> {
        if self.waiter.is_none() || self.is_anothers {
            return Vec::new();
        }
        let Self { leads, arrivals, clean, epoch, .. } = self;
        let is_open = |peer: &NodeId, lead: &mut Lead| match *lead {
            Lead::Holder(_) => !arrivals.contains_key(peer),
            // A Clean Start needs nothing from the session of a later connection.
            Lead::Winner(winner) if *clean && *epoch < winner => false,
            Lead::Winner(_) | Lead::Loser => arrivals.is_empty(),
        };
        leads.extract_if(.., is_open).collect()
    }
}
