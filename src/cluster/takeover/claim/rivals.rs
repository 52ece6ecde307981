//! Concurrent claims for the same Client Identifier.

use std::time::Instant;

use flockmq_mqtt::session::ClientId;

use super::{Claim, Lead, Phase};
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::takeover::frame::{Applicant, SessionFrame};
use crate::takeover::{Action, MoveId, Takeover, TakeoverRequest, Ticket};

impl Takeover {
    /// The pending claim that a client of this user joins. An authenticated user's claim stays separate from
    /// another user's, which must neither get its session nor change its epoch.
    pub(super) fn known_claim(&self, client: &ClientId, by: &Applicant) -> Option<u64> {
        let last = *self.connecting.get(client)?;
        let is_kept_from = |claim: &Claim| claim.by.excludes(by);
        if !self.claims.get(&last).is_some_and(is_kept_from) {
            return Some(last);
        }
        self.pending_claim(client, |claim| claim.by == *by)
    }

    /// Finds a claim that a connection of this client began and that is not released yet.
    fn pending_claim(&self, client: &ClientId, fits: impl Fn(&Claim) -> bool) -> Option<u64> {
        let is_pending = |claim: &Claim| claim.client == *client && 0 < claim.waiters;
        self.claims.iter().find(|(_, claim)| is_pending(claim) && fits(claim)).map(|(request, _)| *request)
    }

    /// Makes a displaced claim current again. Otherwise its user's next connection would start a second
    /// claim, and be admitted before the session's tail has arrived.
    pub(super) fn restore_displaced(&mut self, client: &ClientId) {
        if let Some(request) = self.pending_claim(client, |_| true) {
            self.connecting.insert(client.clone(), request);
        }
    }

    /// Makes this claim the one that gets peers' announcements for the client. A claim of another user that
    /// it displaces goes on without them.
    pub(super) fn make_current(&mut self, client: &ClientId, request: u64) {
        let displaced = self.connecting.insert(client.clone(), request).filter(|last| *last != request);
        let Some(displaced) = displaced else { return };
        for rival in [displaced, request] {
            self.claims.entry(rival).and_modify(|claim| claim.has_met_another_user = true);
        }
    }

    /// Defers the claim of a peer whose older session has just been merged here, until the peer has been told to
    /// withdraw it. The peer would otherwise continue that copy, and send again what the client has got from here.
    pub(in crate::takeover) fn defer_behind_merge(
        &mut self,
        takeover_request: &TakeoverRequest,
        out: &mut Vec<Action>,
    ) -> bool {
        let (client, peer) = (&takeover_request.client, takeover_request.id.to);
        if takeover_request.joins || !self.fetching.contains(&(client.clone(), peer)) {
            return false;
        }
        let is_merge = |claim: &&mut Claim| {
            claim.is_merge()
                && claim.phase == Phase::Installing
                && claim.fetched_from == Some(peer)
                && claim.client == *client
        };
        let Some(claim) = self.claims.values_mut().find(is_merge) else { return false };
        takeover_request.clone().defer(&mut claim.blocked, out);
        true
    }

    /// Handles a peer's request for a session that this node is claiming. Returns true if the request was
    /// answered or deferred.
    pub(in crate::takeover) fn meet_claim(
        &mut self,
        takeover_request: &TakeoverRequest,
        out: &mut Vec<Action>,
    ) -> bool {
        let TakeoverRequest { client, by, .. } = takeover_request;
        let request = self.known_claim(client, by).or_else(|| self.connecting.get(client).copied());
        let Some((request, claim)) = request.and_then(|id| Some((id, self.claims.get_mut(&id)?))) else {
            return false;
        };
        if claim.by.is_another_than(&takeover_request.by) {
            // Between two users, the later claim must not disturb the earlier one, whichever owns the
            // session.
            let MoveId { to, request } = takeover_request.id;
            claim.has_met_another_user = true;
            // The owner is unknown unless the session is already arriving for the local claim's user.
            if takeover_request.epoch < claim.epoch && (!claim.by.excludes(by) || claim.arrivals.is_empty()) {
                out.push(Action::Send { to, frame: SessionFrame::Unknown { request } });
                return true;
            }
            if claim.by.excludes(by) {
                out.push(Action::Send { to, frame: SessionFrame::NotTheirs { request } });
                return true;
            }
        }
        // A request for a waiting client takes priority over the fetch of an offered session.
        if takeover_request.epoch < claim.epoch && !claim.is_offered {
            let MoveId { to, request } = takeover_request.id;
            claim.add_lead(to, Lead::Loser);
            if self.leaving.get(client).is_some_and(|departure| departure.to != to) {
                // An answer for the claim would hide that the session has not left this node yet.
                return false;
            }
            out.push(Action::Send { to, frame: SessionFrame::Newer { request, epoch: claim.epoch } });
        } else {
            claim.lose(request, out);
            takeover_request.clone().defer(&mut claim.blocked, out);
        }
        true
    }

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
        self.claims.get(&ticket.request).is_some_and(|claim| !claim.unanswered.is_empty())
    }

    /// The peers for whose answers the claim of a connecting client has stopped waiting.
    pub(crate) fn unanswered(&self, client: &ClientId) -> Vec<NodeId> {
        let claim = self.connecting.get(client).and_then(|request| self.claims.get(request));
        claim.map(|claim| claim.unanswered.iter().copied().collect()).unwrap_or_default()
    }
}
