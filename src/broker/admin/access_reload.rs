//! Reloading of credentials and authorization rules while clients are connected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use crate::auth::{Authenticator, RulesSettings};
use crate::broker::access::Access;
use crate::broker::clients::{Burst, Client};
use crate::broker::subscribe::SubscribeHandler;
use crate::codec::ReasonCode;

/// Applies new credentials and rules to connected clients.
pub struct AccessReload {
    access: Arc<Access>,
    subscribe: Arc<SubscribeHandler>,
}

impl AccessReload {
    pub(in crate::broker) fn new(access: &Arc<Access>, subscribe: &Arc<SubscribeHandler>) -> Self {
        Self { access: Arc::clone(access), subscribe: Arc::clone(subscribe) }
    }

    /// Replaces the credentials and rules. [`AccessReload::hold_to_access`] applies them to connected
    /// clients. Returns the users whose credentials changed.
    pub fn renew_access(&self, authenticator: Authenticator, rules: RulesSettings) -> BTreeSet<String> {
        let changed = authenticator.changed_since(&self.access.authenticator());
        self.access.set_authenticator(authenticator);
        self.access.set_rules(rules);
        changed
    }

    /// Applies the current credentials and rules to a connected client: disconnects it if it would now be
    /// refused, otherwise removes the subscriptions and queued messages that it may no longer have. Users in
    /// `changed` must authenticate again.
    pub fn hold_to_access(
        &self,
        now: Instant,
        client: &Arc<Client>,
        changed: &BTreeSet<String>,
        burst: &mut Burst,
    ) {
        let known = client.with_state(|state| {
            let is_connected = state.is_connected();
            is_connected.then(|| (state.generation, state.session.user().cloned(), state.address()))
        });
        let Some((generation, user, address)) = known else { return };
        let obstacle = match user.as_deref() {
            user if !self.access.authenticator().knows(user) => {
                Some("its user is not known any more, or it is anonymous and may not be so any more")
            }
            Some(user) if changed.contains(user) => Some("its user has another password now"),
            _ => None,
        };
        if let Some(detail) = obstacle {
            client.close_because(generation, ReasonCode::NotAuthorized, &detail);
            return;
        }
        let rights = self.access.authorizer().rights(client.id(), user.as_ref(), address.map(|it| it.ip()));
        let rights = rights.map(Arc::new);
        if let Some(rights) = &rights {
            self.subscribe.revoke(now, client, rights, false, burst);
        }
        client.with_state(|state| {
            if state.generation == generation {
                state.withhold(rights);
            }
        });
    }
}
