//! Session ownership: a session belongs to the user that its client authenticated as [MQTT5-5.4.2]. No other
//! user can resume, end or disturb it with the same Client Identifier. The session of an anonymous client, or
//! of a user whose credentials were removed, has no owner.
//!
//! A session also belongs to its tenant, which is the mountpoint of its last listener. No client of another mountpoint
//! can touch it, whatever its user. A mountpoint that no listener has any more owns nothing.

use std::sync::Arc;

use flockmq_cluster::Applicant;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::{Mountpoint, Negotiated, Session, Snapshot};
use flockmq_runtime::debug;

use super::Access;
use crate::clients::{Client, ClientState};

impl Access {
    /// # Errors
    /// 0x87: the session of this name is another user's or tenant's.
    pub(crate) fn check_owner(&self, negotiated: &Negotiated) -> Result<(), ReasonCode> {
        match self.clients.get(negotiated.client_id.as_str()) {
            Some(client) if client.with_state(|state| self.is_anothers(state, negotiated)) => {
                debug!(client = %client.id(), user = ?negotiated.user, "the session belongs to another user or tenant");
                Err(ReasonCode::NotAuthorized)
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn is_anothers(&self, state: &ClientState, negotiated: &Negotiated) -> bool {
        state.is_here()
            && (self.is_kept_from(state.session.user(), negotiated.user.as_deref())
                || self.is_another_tenants(&state.session, negotiated.mountpoint()))
    }

    /// Whether a client of this mountpoint is denied the local session of this name.
    pub(crate) fn is_name_of_another_tenant(&self, client: &str, mountpoint: Option<&Mountpoint>) -> bool {
        let client = self.clients.get(client);
        client.is_some_and(|it| it.with_state(|state| self.is_another_tenants(&state.session, mountpoint)))
    }

    fn is_another_tenants(&self, session: &Session, mountpoint: Option<&Mountpoint>) -> bool {
        self.is_kept_from_tenant(session.mountpoint(), mountpoint, |it| {
            session.subscriptions().any(|subscription| it.contains(subscription.filter.filter.as_str()))
        })
    }

    /// Whether the session may have the subscriptions and messages of another one.
    pub(crate) fn may_merge(&self, session: &Session, other: &Snapshot) -> bool {
        let has_topic_in = |it: &Mountpoint| {
            let filters = other.subscriptions.iter().map(|it| it.filter.filter.as_str());
            filters
                .chain(other.queue.iter().map(|it| it.message.topic().as_str()))
                .any(|topic| it.contains(topic))
        };
        !self.is_kept_from(other.user.as_ref(), session.user().map(|user| &**user))
            && !self.is_kept_from_tenant(other.mountpoint.as_ref(), session.mountpoint(), has_topic_in)
    }

    /// Whether `tenant` is denied a session of `owner`. Sessions of earlier releases and of mosquitto name no owner,
    /// so their topics decide.
    fn is_kept_from_tenant(
        &self,
        owner: Option<&Mountpoint>,
        tenant: Option<&Mountpoint>,
        has_topic_in: impl Fn(&Mountpoint) -> bool,
    ) -> bool {
        let Some(tenant) = tenant else { return false };
        let tenants = &self.clients.settings().mountpoints;
        match owner {
            Some(owner) => owner != tenant && tenants.contains(owner),
            None => !has_topic_in(tenant) && tenants.iter().any(has_topic_in),
        }
    }

    /// Whether `user` is denied a session that belongs to `owner`.
    pub(crate) fn is_kept_from(&self, owner: Option<&Arc<str>>, user: Option<&str>) -> bool {
        owner
            .is_some_and(|owner| user != Some(&**owner) && self.authenticator.load().binds_sessions_of(owner))
    }

    /// Whether a peer's claim is denied the session. A user or a mountpoint that the claim does not state is no obstacle.
    pub(crate) fn is_kept_from_applicant(&self, session: &Session, by: &Applicant) -> bool {
        self.is_another_tenants(session, by.mountpoint())
            || (*by.login() != Applicant::Unsaid
                && self.is_kept_from(session.user(), by.user().map(|user| &**user)))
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
        client.with_state(|state| self.applicant(state.session.user()).at(state.session.mountpoint()))
    }
}
