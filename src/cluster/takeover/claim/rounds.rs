//! The rounds of a claim. A session can move between two peers while they answer, so that both deny having it. It can
//! only move to a node that claims it, and of two overlapping claims each learns of the other. A claim that has found
//! nothing therefore asks those rivals again, until a round meets none.
//!
//! All requests of a round have one epoch, and a request waits only behind lower epochs. No cycle of waits can form.

use std::time::Instant;

use super::{Claim, Phase};
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::takeover::{Action, Takeover, Ticket};

/// The reason why a peer's answer does not rule out that it has the session, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lead {
    /// Its own claim has lost to this one, but may still receive the session.
    Loser,
    /// It knows of a claim with this epoch, which is above the round's.
    Winner(Stamp),
    /// It has the session with this epoch, which is above the round's.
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
    fn take_open_leads(&mut self) -> Vec<(NodeId, Lead)> {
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

impl Takeover {
    /// Starts another round if the answers of the last one leave a lead. Returns true if it has.
    pub(super) fn follow_leads(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) -> bool {
        let Some(claim) = self.claims.get_mut(&request) else { return false };
        debug_assert!(claim.phase == Phase::Asking && claim.waiting.is_empty(), "the round is still open");
        let leads = claim.take_open_leads();
        if leads.is_empty() {
            return false;
        }
        // The client still waits here, so this node's clock was behind, or the client has packets to be handled.
        let highest = leads.iter().filter_map(|(_, lead)| lead.epoch()).max();
        if let Some(highest) = highest.filter(|highest| claim.epoch <= *highest) {
            claim.epoch = Stamp { time: highest.time + 1, node: claim.epoch.node };
        }
        (claim.round, claim.deadline) = (claim.epoch, now + self.timeout);
        // The deferred claims are now the older ones, and go first. If they lost, two claims could outbid each other for ever.
        let round = claim.round;
        let older: Vec<_> = claim.blocked.extract_if(.., |deferred| deferred.epoch < round).collect();
        let peers = leads.iter().map(|(peer, _)| *peer).chain(older.iter().map(|deferred| deferred.id.to));
        let mut requests = Vec::new();
        claim.ask_also(request, peers, &mut requests);
        older.into_iter().for_each(|deferred| self.serve(now, deferred, out));
        out.append(&mut requests);
        true
    }

    pub(in crate::takeover) fn on_newer(
        &mut self,
        now: Instant,
        from: NodeId,
        request: u64,
        epoch: Stamp,
        out: &mut Vec<Action>,
    ) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        if !claim.joins && epoch < claim.round {
            return; // It answers a request of an earlier round.
        }
        // The client has since connected to that peer, which must fetch this node's session once it learns of it.
        let comparison = (claim.joins && claim.waiting.contains(&from))
            .then(|| Action::Compare { at: from, sessions: vec![(claim.client.clone(), epoch)] });
        // The peer's own claim cannot complete a move while it waits for this node's answer.
        let is_deferred = epoch.node == from
            && claim.blocked.iter().any(|deferred| deferred.id.to == from && !deferred.joins);
        if !claim.joins && !is_deferred {
            claim.add_lead(from, Lead::Winner(epoch));
        }
        // A waiting client loses only to another claim, not to the last connection of its session.
        if !claim.joins && claim.epoch < epoch && claim.leads.get(&from) < Some(&Lead::Holder(epoch)) {
            claim.lose(request, out);
        }
        self.on_answered(now, from, request, out);
        out.extend(comparison);
    }

    /// Handles a peer's report that it has the session of a claim.
    pub(super) fn on_holder(
        &mut self,
        now: Instant,
        from: NodeId,
        request: u64,
        epoch: Stamp,
        out: &mut Vec<Action>,
    ) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        if claim.phase != Phase::Asking {
            claim.held.push((from, epoch));
        } else if claim.round < epoch && !claim.arrivals.contains_key(&from) {
            claim.add_lead(from, Lead::Holder(epoch));
            if claim.epoch < epoch && claim.may_be_elsewhere(now) {
                claim.turn_away(request, out);
            }
            if self.unnumbered.contains(&from) {
                self.on_answered(now, from, request, out);
            }
        } else {
            claim.ask_also(request, [from], out);
        }
    }

    /// Whether the claim has sent its request to this peer.
    pub(crate) fn has_asked(&self, request: u64, peer: NodeId) -> bool {
        self.claims.get(&request).is_some_and(|claim| claim.asked.contains(&peer))
    }

    /// Whether the claim has stopped waiting for a peer's answer.
    pub(crate) fn lacks_answer(&self, ticket: Ticket) -> bool {
        self.claims.get(&ticket.request).is_some_and(|claim| claim.lacks_answer)
    }
}
