//! Offline members of whose sessions another node may have a second copy. A merge removes the duplicates only within
//! one session, so these members give their messages to the rest of the group only afterwards.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::metrics::Departure;

use super::{Dispatcher, shares};
use crate::clients::{Burst, Client};

/// A member that keeps its messages for now.
pub(super) struct DeferredMember {
    client: Arc<Client>,
    /// The time of the adoption; `None` for a session that awaits its tail or its owner.
    adopted_at: Option<Instant>,
}

impl Dispatcher {
    /// Schedules the failover of an adopted session's messages to connected members. Call before it is admitted.
    pub(crate) fn on_adopted(&self, now: Instant, client: &Arc<Client>) {
        if !shares(client).is_empty() {
            let member = DeferredMember { client: Arc::clone(client), adopted_at: Some(now) };
            self.deferred.lock().insert(client.id().clone(), member);
        }
    }

    /// Whether the member must keep its messages for now. If so, a later tick redispatches them.
    pub(super) fn defers(&self, client: &Arc<Client>, share: &SubscriptionFilter) -> bool {
        if self.context.cluster.is_none() || !client.with_state(|state| state.session.has_subscription(share))
        {
            return false;
        }
        let must_wait = self.clients.holds().awaits_tail(client.id()) || client.state.lock().is_reserved;
        let mut deferred = self.deferred.lock();
        if deferred.get(client.id()).is_some_and(|it| Arc::ptr_eq(&it.client, client)) {
            return true;
        }
        if must_wait {
            let member = DeferredMember { client: Arc::clone(client), adopted_at: None };
            deferred.insert(client.id().clone(), member);
        }
        must_wait
    }

    /// Redispatches the messages of the members that have waited long enough and are still offline.
    pub(super) fn release_deferred(&self, now: Instant, burst: &mut Burst) {
        let Some(cluster) = &self.context.cluster else { return };
        let is_due = |member: &DeferredMember| {
            member.adopted_at.is_none_or(|at| !cluster.standby().may_get_tail(now, at))
        };
        let due: Vec<_> = self.deferred.lock().extract_if(.., |_, member| is_due(member)).collect();
        for (_, DeferredMember { client, adopted_at }) in due {
            if client.with_state(|state| !state.is_here() || state.is_connected()) {
                continue;
            }
            if adopted_at.is_some() {
                self.fail_over(now, &client, burst);
            }
            self.on_member_away(now, &client, burst);
        }
    }

    /// Gives connected members the QoS 1 messages that were in flight when the member's node was lost.
    fn fail_over(&self, now: Instant, client: &Client, burst: &mut Burst) {
        for share in shares(client).iter().filter(|share| self.has_connected(share)) {
            let messages = client.with_state(|state| {
                if state.moving.is_some() || state.is_reserved || state.is_connected() {
                    return Vec::new();
                }
                let taken = state.session.take_unacknowledged(share);
                state.queue_metrics.account().remove(Departure::Returned, taken.len());
                taken
            });
            self.redispatch_piece(now, messages, burst);
        }
    }
}
