//! The end of a connection, and the end of a session.

mod expired;
mod kick;

use std::sync::Arc;
use std::time::{Duration, Instant};

use expired::{ExpiredSession, ExpiredSessions};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::{ClientId, Closing};
use flockmq_runtime::metrics::{Departure, DropReason};
use flockmq_runtime::workers::EventKind;
pub use kick::{Kick, Kicked};
use parking_lot::Mutex;

use super::clients::{Burst, Client, ClientState, Clients, Detached, Due, Generation, client_events};
use super::context::Context;
use super::shared::Dispatcher;
use super::subscribe::{SUBSCRIPTION_WORK, SubscribeHandler};
use super::wills::{WillDate, Wills};

/// Retry interval for the timers of a session that is moving to another node.
const MOVE_PAUSE: Duration = Duration::from_secs(1);

/// A connection shorter than this may have raced with connections of the same client to other nodes.
const BRIEF: Duration = Duration::from_secs(10);

/// Delay after a brief connection before its session is announced, so that peers with a duplicate session
/// hand theirs over.
const ANNOUNCE_PAUSE: Duration = Duration::from_secs(1);

/// The cost of ending a session, in work units of a burst.
const SESSION_WORK: usize = 10;

/// Ends connections and sessions.
pub struct Lifecycle {
    context: Context,
    clients: Arc<Clients>,
    dispatcher: Arc<Dispatcher>,
    subscribe: Arc<SubscribeHandler>,
    wills: Arc<Wills>,
    /// Recently expired sessions.
    expired: Mutex<ExpiredSessions>,
}

impl Lifecycle {
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        dispatcher: &Arc<Dispatcher>,
        subscribe: &Arc<SubscribeHandler>,
        wills: &Arc<Wills>,
    ) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            dispatcher: Arc::clone(dispatcher),
            subscribe: Arc::clone(subscribe),
            wills: Arc::clone(wills),
            expired: Mutex::default(),
        }
    }

    /// The connection is gone; does nothing when another one has taken its place.
    pub fn on_closed(&self, now: Instant, client: &Arc<Client>, generation: Generation) {
        if client.generation() != generation {
            return; // The code that detached the connection has already cleaned up.
        }
        let _last_publishes = self.clients.last_publishes(client);
        let _transaction = self.context.transaction();
        let mut burst = Burst::default();
        let closed = client.with_state(|state| {
            if state.generation != generation {
                return None;
            }
            let mut farewell = state.detach(now, Closing::Ended, None)?;
            let delayed = farewell.will.take_if(|(_, at)| *at > now);
            // Store the Will under the same lock, so that a connection that resumes the session cancels it.
            let will_at = delayed.map(|(will, at)| {
                self.wills.keep_pending(state, will, Some(at));
                at
            });
            state.rare.ends_at = farewell.ends_at;
            if farewell.will.is_some() {
                state.begin_will();
            }
            Some((farewell, will_at, state.generation))
        });
        if let Some((farewell, will_at, generation)) = closed {
            self.context.metrics.connections.dec();
            if let Some(at) = will_at {
                self.clients.schedule(at, client, generation, Due::Will);
            }
            self.wills.publish_events(now, client.id(), &mut burst);
            self.on_farewell(now, client, generation, farewell, &mut burst);
            self.wills.replicate(now, client.id());
            drop(client.with_state(ClientState::end_will));
        }
        burst.flush(&self.context);
    }

    fn on_farewell(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        farewell: Detached,
        burst: &mut Burst,
    ) {
        if let Some((will, _)) = farewell.will {
            self.wills.publish_ended(now, client, farewell.epoch, &will, burst);
        }
        match farewell.ends_at {
            Some(at) if at <= now => return self.end_session(now, client, generation, burst),
            Some(at) => self.clients.schedule(at, client, generation, Due::SessionEnd),
            None => {}
        }
        if self.was_brief(client) {
            self.clients.schedule(now + ANNOUNCE_PAUSE, client, generation, Due::Announce);
        }
        self.dispatcher.on_member_away(now, client, burst);
    }

    fn was_brief(&self, client: &Client) -> bool {
        let Some(cluster) =
            self.context.cluster.as_ref().filter(|cluster| cluster.takeover().moves_sessions())
        else {
            return false;
        };
        let began = client.with_state(|state| state.epoch).unix_ms();
        Duration::from_millis(cluster.context().stamp().unix_ms().saturating_sub(began)) < BRIEF
    }

    pub(super) fn on_due(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        due: Due,
        burst: &mut Burst,
    ) {
        if !client.with_state(|state| state.is_here()) {
            return;
        }
        let is_leaving = client.with_state(|state| state.generation == generation && state.is_leaving());
        if is_leaving || self.wills.is_early_for_will(now, client) {
            // Retry later: only the end of the move, or contact with the peers, shows whether this node is
            // still responsible.
            self.clients.schedule(now + MOVE_PAUSE, client, generation, due);
            return;
        }
        let _last_publishes = self.clients.last_publishes(client);
        match due {
            Due::Will => {
                if self.wills.publish_pending(now, client, generation, burst) {
                    self.wills.replicate(now, client.id());
                }
            }
            Due::SessionEnd => {
                self.note_expired(now, client, generation);
                self.end_session(now, client, generation, burst);
            }
            Due::Announce => {
                let is_due = client.with_state(|state| state.generation == generation && !state.ended);
                if let Some(cluster) = self.context.cluster.as_ref().filter(|_| is_due) {
                    cluster.takeover().announce_session(client.id());
                }
            }
        }
    }

    /// Ends a session that has had no connection since `generation`. Publishes any pending Will, removes the
    /// subscriptions and messages, and redispatches shared subscription messages to other members.
    pub(super) fn end_session(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        burst: &mut Burst,
    ) {
        self.end(now, client, generation, true, burst);
        self.wills.publish_events(now, client.id(), burst);
    }

    /// Ends a duplicate of a session. No event is raised, since the client's session is another one.
    pub(super) fn end_duplicate(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        burst: &mut Burst,
    ) {
        self.end(now, client, generation, false, burst);
    }

    fn end(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        is_reported: bool,
        burst: &mut Burst,
    ) {
        let (is_gone, left) = client.with_state(|state| {
            if !state.is_here() || state.generation != generation {
                // The session has already ended or moved away, or another connection has resumed it.
                return (!state.is_here(), None);
            }
            state.ended = true;
            let shared = state.session.take_shared();
            let pending = state.session.pending();
            let redispatch = state.session.keep_shared_spilled();
            if is_reported {
                report_end(now, state);
            } else {
                state.session.set_observed(false);
            }
            if 0 < redispatch {
                // If the node stops before these are redispatched, the session ends again after the restart.
                state.rare.is_redispatching = true;
                state.rare.ends_at = Some(now);
                state.on_other_head();
            }
            state.queue_metrics.account().remove(Departure::Returned, shared.len());
            state.queue_metrics.on_dropped(DropReason::SessionEnded, pending - redispatch);
            (true, Some((state.session.subscriptions().collect::<Vec<_>>(), shared, pending, state.epoch)))
        });
        let epoch = left.as_ref().map(|(.., epoch)| *epoch);
        if let Some((subscriptions, shared, pending, _)) = left {
            self.wills.publish_pending(now, client, generation, burst);
            burst.spend(SESSION_WORK + subscriptions.len() * SUBSCRIPTION_WORK + pending);
            self.subscribe.on_session_ended(client, subscriptions);
            self.context.metrics.sessions.dec();
            self.dispatcher.redispatch(now, shared, burst);
            if client.with_state(|state| state.rare.is_redispatching) {
                self.dispatcher.redispatch_later(client, None, 0);
            }
        }
        if is_gone {
            self.clients.remove(client);
        }
        if let Some(epoch) = epoch {
            self.wills.on_session_gone(now, client.id(), epoch);
        }
        drop(client.with_state(ClientState::end_will));
    }

    /// Closes the client's connection with 0x8B at shutdown. If the session is not persisted, its Will is
    /// published now, regardless of the delay.
    pub(super) fn on_shutdown(&self, now: Instant, client: &Arc<Client>, burst: &mut Burst) {
        let _last_publishes = self.clients.last_publishes(client);
        let is_kept = self.clients.is_kept(client) && self.context.is_outlived();
        let farewell = client
            .with_state(|state| state.detach(now, Closing::Ended, Some(ReasonCode::ServerShuttingDown)));
        if let Some(farewell) = farewell {
            self.context.metrics.connections.dec();
            match farewell.will {
                Some((will, at)) if now < at && is_kept => client.with_state(|state| {
                    self.wills.keep_pending(state, will, Some(at));
                }),
                Some((will, _)) => {
                    self.wills.publish(now, client.id(), farewell.epoch, &will, WillDate::Now, burst)
                }
                None => {}
            }
            client.with_state(|state| {
                state.rare.ends_at = farewell.ends_at;
                state.on_other_head();
                if !state.session.is_persistent() {
                    report_end(now, state);
                }
            });
        }
        if !is_kept {
            self.wills.publish_pending(now, client, client.generation(), burst);
        }
        self.wills.publish_events(now, client.id(), burst);
        self.wills.replicate(now, client.id());
    }

    /// Closes a connection without its Will. The peers have taken this node for dead, and dealt with the Will.
    pub(super) fn close_superseded(&self, now: Instant, client: &Client, reason: ReasonCode) {
        let farewell = client.with_state(|state| {
            state.rare.is_superseded = state.is_connected();
            state.detach(now, Closing::Ended, Some(reason))
        });
        if farewell.is_some() {
            self.context.metrics.connections.dec();
        }
    }

    /// Records that the session is about to expire, unless its client has reconnected.
    fn note_expired(&self, now: Instant, client: &Client, generation: Generation) {
        let subscriptions = client.with_state(|state| {
            let ends = state.is_here() && !state.ended && state.generation == generation;
            ends.then(|| state.session.subscriptions().count())
        });
        let Some(subscriptions) = subscriptions else { return };
        self.context.counters.sessions_expired.inc();
        self.expired.lock().add(ExpiredSession { client: client.id().clone(), at: now, subscriptions });
    }

    /// The client's last expired session, if it is still remembered.
    pub(super) fn find_expired(&self, client: &ClientId) -> Option<ExpiredSession> {
        self.expired.lock().find(client).cloned()
    }
}

/// Raises the events of a session's end: the drops of its messages, and then the end itself.
fn report_end(now: Instant, state: &mut ClientState) {
    let reason = match state.rare.ends_at {
        _ if !state.session.is_persistent() => "disconnected",
        Some(at) if at <= now => "expired",
        _ => "discarded",
    };
    state.report_observed();
    client_events::on_ended(state, EventKind::SessionTerminated, reason);
}
