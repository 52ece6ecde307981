//! Concurrent claims for the same Client Identifier.

use flockmq_mqtt::session::ClientId;

use super::{Claim, Lead, Phase};
use crate::takeover::frame::{Applicant, SessionFrame};
use crate::takeover::{Action, MoveId, Takeover, TakeoverRequest};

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
}
