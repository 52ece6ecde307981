//! Several clients that want a session of one name at the same time.

use super::Claim;
use crate::cluster::takeover::frame::{Applicant, SessionFrame};
use crate::cluster::takeover::{Action, MoveId, Takeover, TakeoverRequest};
use crate::session::ClientId;

impl Takeover {
    /// The claim that a client of this user takes over. A user's claim goes on beside that of another one: what it brings is not for
    /// them, nor under their epoch.
    pub(super) fn known_claim(&self, client: &ClientId, by: &Applicant) -> Option<u64> {
        let last = *self.connecting.get(client)?;
        let is_kept_from = |claim: &Claim| claim.by.user().is_some() && claim.by.is_another_than(by);
        if !self.claims.get(&last).is_some_and(is_kept_from) {
            return Some(last);
        }
        let is_theirs = |claim: &Claim| claim.client == *client && 0 < claim.attendants && claim.by == *by;
        self.claims.iter().find(|(_, claim)| is_theirs(claim)).map(|(request, _)| *request)
    }

    /// Another node wants a session that this node is claiming. True when that is all that there is to it now.
    pub(in crate::cluster::takeover) fn meet_claim(
        &mut self,
        takeover_request: &TakeoverRequest,
        out: &mut Vec<Action>,
    ) -> bool {
        let request = self.connecting.get(&takeover_request.client).copied();
        let Some((request, claim)) = request.and_then(|id| Some((id, self.claims.get_mut(&id)?))) else {
            return false;
        };
        if claim.by.is_another_than(&takeover_request.by) {
            // Of two users the first one is not disturbed by the second, whoever of them the session belongs to.
            let MoveId { to, request } = takeover_request.id;
            claim.has_sent_away = true;
            // Unless the session is on its way here for the first one already, nobody knows whose it is.
            if takeover_request.epoch < claim.epoch
                && (claim.by.user().is_none() || claim.arrivals.is_empty())
            {
                out.push(Action::Send { to, frame: SessionFrame::Unknown { request } });
                return true;
            }
            if claim.by.user().is_some() {
                out.push(Action::Send { to, frame: SessionFrame::NotTheirs { request } });
                return true;
            }
        }
        // Where no client waits, one that waits elsewhere goes first.
        if takeover_request.epoch < claim.epoch && !claim.is_offered {
            let MoveId { to, request } = takeover_request.id;
            out.push(Action::Send { to, frame: SessionFrame::Newer { request, epoch: claim.epoch } });
        } else {
            claim.lose(request, out);
            claim.blocked.retain(|known| !known.is_replaced_by(takeover_request));
            claim.blocked.push(takeover_request.clone());
        }
        true
    }
}
