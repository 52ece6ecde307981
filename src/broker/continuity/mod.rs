//! Keeps a client from going on with a gap after a fault. The cluster decides who has missed what, and this module finds
//! the connections and sessions that are meant.

mod corrector;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub(super) use corrector::Corrector;
use flockmq_cluster::{Applicant, ContinuityHost, Gap, Stamp};
use flockmq_mqtt::codec::{Qos, ReasonCode};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, Subscription};
use flockmq_mqtt::topic::{SubscriptionFilter, SubscriptionKind, TopicRef};
use flockmq_runtime::{debug, info};

use super::access::Access;
use super::clients::{Burst, Client, ClientState, Clients, Due, Generation, PublishHolds};
use super::context::Context;
use super::sessions::Lifecycle;
use super::takeover::Takeover;
use super::wills::{GapRole, Wills};

/// The pause before a session whose expiry is deferred is looked at again.
const EXPIRY_PAUSE: Duration = Duration::from_secs(1);

/// Closes the connections and ends the sessions that a fault has left with a gap.
pub(super) struct Continuity {
    pub(super) context: Context,
    pub(super) clients: Arc<Clients>,
    pub(super) access: Arc<Access>,
    pub(super) wills: Arc<Wills>,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) takeover: Arc<Takeover>,
}

impl Continuity {
    /// Call when a session is due to expire. Returns false if it must not end yet, and has set its timer again.
    ///
    /// A session that has failed over expires here as if its client were offline, although the client may still be connected
    /// to an owner that is only cut off. The messages for it are lost from then on, so that owner must be told.
    pub(super) fn may_expire(&self, now: Instant, client: &Arc<Client>, generation: Generation) -> bool {
        let Some(cluster) = &self.context.cluster else { return true };
        let epoch = client
            .with_state(|state| (state.generation == generation && state.is_here()).then_some(state.epoch));
        let Some(epoch) = epoch else { return true };
        let Some((owner, has_returned)) = self.takeover.inheritance().owner(client.id(), epoch) else {
            return true;
        };
        if has_returned || cluster.continuity().defers_expiry(now, owner) {
            self.clients.schedule(now + EXPIRY_PAUSE, client, generation, Due::SessionEnd);
            return false;
        }
        cluster.continuity().report_expired(owner, client.id(), epoch);
        true
    }

    /// Ends a session without the Will of its connection, which the other nodes have published.
    fn end(&self, now: Instant, client: &Arc<Client>, reason: ReasonCode) {
        let _transaction = self.context.transaction();
        let mut burst = Burst::default();
        self.lifecycle.close_superseded(now, client, reason);
        self.lifecycle.end_session(now, client, client.generation(), &mut burst);
        burst.flush(&self.context);
    }
}

impl ContinuityHost for Continuity {
    fn stop_deliveries(&self, gap: Gap) {
        self.clients.in_bulk(|| {
            for client in self.clients.select(|_, client| !client.is_worker()) {
                client.with_state(|state| {
                    if has_missed(state, gap) {
                        state.has_gap = true;
                    }
                });
            }
        });
    }

    fn stop_publishes(&self, gap: Gap) {
        self.clients.in_bulk(|| {
            for client in self.clients.select(|_, client| !client.is_worker()) {
                let published_at = client.published_at.load(Ordering::Relaxed);
                PublishHolds::stop_if(&client, |state| has_published(state, published_at, gap));
            }
        });
    }

    fn close_after_gap(&self, now: Instant, gap: Gap) {
        let mut count = 0_usize;
        self.clients.in_bulk(|| {
            for client in self.clients.select(|_, client| !client.is_worker()) {
                let published_at = client.published_at.load(Ordering::Relaxed);
                let affected =
                    client.with_state(|state| Some((role(state, published_at, gap)?, state.generation)));
                if let Some((role, generation)) = affected {
                    self.wills.outlived.on_gap(now, client, generation, role);
                    count += 1;
                }
            }
        });
        if 0 < count {
            info!(
                clients = count,
                "disconnecting the clients that may have lost messages while this node was out of reach"
            );
        }
    }

    fn close_moved(&self, now: Instant, client: &ClientId, epoch: Stamp, by: &Applicant) {
        // A persistent session has failed over, and is given up with the other sessions that have moved.
        let has_moved = |state: &mut ClientState| {
            state.is_connected()
                && state.epoch < epoch
                && !state.session.is_persistent()
                && !self.access.is_kept_from_applicant(&state.session, by)
        };
        if let Some(client) = self.clients.find(client).filter(|client| client.with_state(has_moved)) {
            debug!(client = %client.id(), "the client has connected to another node during this node's pause");
            self.end(now, &client, ReasonCode::SessionTakenOver);
        }
    }

    fn end_expired(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        let is_meant = |state: &mut ClientState| {
            state.is_here() && state.session.is_persistent() && !state.has_ended_before(epoch)
        };
        let Some(client) = self.clients.find(client).filter(|client| client.with_state(is_meant)) else {
            return;
        };
        debug!(client = %client.id(), "the session has expired at another node while this one was out of reach");
        self.context.counters.sessions_expired.inc();
        if client.with_state(|state| state.is_connected()) {
            self.context.counters.count_close_after_gap("session_expired");
        }
        self.end(now, &client, ReasonCode::ImplementationSpecificError);
    }
}

/// The reason for which a gap affects a connection, if it does.
fn role(state: &ClientState, published_at: u16, gap: Gap) -> Option<GapRole> {
    // A merge of two sessions raises the epoch, and must not leave a connection open that has been stopped.
    if !state.is_connected() {
        None
    } else if state.has_gap || has_missed(state, gap) {
        Some(GapRole::Subscriber)
    } else if state.rare.are_publishes_stopped || has_published(state, published_at, gap) {
        Some(GapRole::Publisher)
    } else {
        None
    }
}

/// Whether a connection may have missed messages. The messages for a persistent member of a group are kept until
/// some member has them, so that member has no gap.
fn has_missed(state: &ClientState, gap: Gap) -> bool {
    let is_affected = |subscription: Subscription| {
        let is_spooled = state.session.is_persistent() && subscription.options.qos != Qos::AtMostOnce;
        let has_gap = if is_spooled { gap.persistent_subscribers } else { gap.volatile_subscribers };
        let SubscriptionFilter { kind, filter } = &subscription.filter;
        let is_exempt =
            matches!(kind, SubscriptionKind::Shared(_)) && (is_spooled || seeded_bugs::has(Bug::MemberKept));
        has_gap && !is_exempt && !is_node_local(filter.as_str())
    };
    is_older(state, gap) && state.session.subscriptions().any(is_affected)
}

/// Whether some messages of a connection may have been lost.
fn has_published(state: &ClientState, published_at: u16, gap: Gap) -> bool {
    is_older(state, gap) && gap.publishers.is_some_and(|span| span.contains(published_at))
}

/// Whether the client has a connection that began before the end of the gap.
fn is_older(state: &ClientState, gap: Gap) -> bool {
    state.is_connected() && state.epoch < gap.before
}

/// Whether a filter is for this node's own `$SYS` topics. `$SYS/#` is not, because the presence topics cross nodes.
fn is_node_local(filter: &str) -> bool {
    let fixed_part = filter.split(['+', '#']).next().unwrap_or_default();
    fixed_part != "$SYS/" && TopicRef::parse(fixed_part).is_ok_and(TopicRef::is_node_local)
}
