//! Session ownership: a session belongs to the user that its client authenticated as [MQTT5-5.4.2]. No other
//! user can resume, end or disturb it with the same Client Identifier. The session of an anonymous client, or
//! of a user whose credentials were removed, has no owner.

use std::sync::Arc;

use flockmq_cluster::Applicant;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::Negotiated;
use flockmq_runtime::debug;

use super::Access;
use crate::clients::{Client, ClientState};

impl Access {
    /// # Errors
    /// 0x87: the session of this name is another user's.
    pub(crate) fn check_owner(&self, negotiated: &Negotiated) -> Result<(), ReasonCode> {
        match self.clients.get(negotiated.client_id.as_str()) {
            Some(client) if client.with_state(|state| self.is_anothers(state, negotiated)) => {
                debug!(client = %client.id(), user = ?negotiated.user, "the session belongs to another user");
                Err(ReasonCode::NotAuthorized)
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn is_anothers(&self, state: &ClientState, negotiated: &Negotiated) -> bool {
        state.is_here() && self.is_kept_from(state.session.user(), negotiated.user.as_deref())
    }

    /// Whether `user` is denied a session that belongs to `owner`.
    pub(crate) fn is_kept_from(&self, owner: Option<&Arc<str>>, user: Option<&str>) -> bool {
        owner
            .is_some_and(|owner| user != Some(&**owner) && self.authenticator.load().binds_sessions_of(owner))
    }

    /// Whether a peer's claim is denied a session that belongs to `owner`. A claim that does not state its
    /// user is granted.
    pub(crate) fn is_kept_from_applicant(&self, owner: Option<&Arc<str>>, by: &Applicant) -> bool {
        *by != Applicant::Unsaid && self.is_kept_from(owner, by.user().map(|user| &**user))
    }

    /// Converts the user who claims or owns a session into the form sent to peers.
    pub(crate) fn applicant(&self, user: Option<&Arc<str>>) -> Applicant {
        if !self.authenticator.load().binds_sessions() {
            return Applicant::Unsaid;
        }
        user.map_or(Applicant::Anonymous, |user| Applicant::User(Arc::clone(user)))
    }

    /// Returns the owner of the client's local session.
    pub(crate) fn owner_of_session(&self, client: &Client) -> Applicant {
        client.with_state(|state| self.applicant(state.session.user()))
    }
}
