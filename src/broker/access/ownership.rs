//! A session belongs to the user as whom its client has proven itself [MQTT5-5.4.2]: nobody else who takes the client's name gets,
//! ends or disturbs it. One of an anonymous client belongs to nobody, as does one of a user who has no credentials any more.

use std::sync::Arc;

use tracing::debug;

use super::Access;
use crate::broker::clients::{Client, ClientState};
use crate::cluster::Applicant;
use crate::codec::ReasonCode;
use crate::session::Negotiated;

impl Access {
    /// # Errors
    /// 0x87: the session of this name is another user's.
    pub(in crate::broker) fn check_owner(&self, negotiated: &Negotiated) -> Result<(), ReasonCode> {
        match self.clients.get(negotiated.client_id.as_str()) {
            Some(client) if client.with_state(|state| self.is_anothers(state, negotiated)) => {
                debug!(client = %client.id(), user = ?negotiated.user, "the session belongs to another user");
                Err(ReasonCode::NotAuthorized)
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(in crate::broker) fn is_anothers(&self, state: &ClientState, negotiated: &Negotiated) -> bool {
        state.is_here() && self.is_kept_from(state.session.user(), negotiated.user.as_deref())
    }

    /// Whether a session of this owner is not for somebody who is `user`.
    pub(in crate::broker) fn is_kept_from(&self, owner: Option<&Arc<str>>, user: Option<&str>) -> bool {
        owner
            .is_some_and(|owner| user != Some(&**owner) && self.authenticator.load().binds_sessions_of(owner))
    }

    /// The same, asked by another node. One that does not say for whom it asks gets the session.
    pub(in crate::broker) fn is_kept_from_applicant(&self, owner: Option<&Arc<str>>, by: &Applicant) -> bool {
        *by != Applicant::Unsaid && self.is_kept_from(owner, by.user().map(|user| &**user))
    }

    /// The words in which other nodes are told who wants a session, or has one.
    pub(in crate::broker) fn applicant(&self, user: Option<&Arc<str>>) -> Applicant {
        if !self.authenticator.load().binds_sessions() {
            return Applicant::Unsaid;
        }
        user.map_or(Applicant::Anonymous, |user| Applicant::User(Arc::clone(user)))
    }

    /// To whom the client's session here belongs.
    pub(in crate::broker) fn owner_of_session(&self, client: &Client) -> Applicant {
        client.with_state(|state| self.applicant(state.session.user()))
    }
}
