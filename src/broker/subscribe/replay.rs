//! Drives the replay of retained messages. Each client keeps the position of its own replays.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::fetches::Fetcher;
use crate::broker::clients::{Client, ClientState, Clients, Generation, Replay};
use crate::broker::context::Context;
use crate::broker::retained::{CatchUp, Retained};
use crate::session::{Outstanding, Subscription};
use crate::topic::SubscriptionFilter;

/// Sends retained messages to new subscriptions.
pub(in crate::broker) struct Replayer {
    context: Context,
    catch_up: Arc<CatchUp>,
    retained: Arc<Retained>,
    clients: Arc<Clients>,
    fetcher: Arc<Fetcher>,
}

impl Replayer {
    pub(in crate::broker) fn new(
        context: &Context,
        catch_up: &Arc<CatchUp>,
        retained: &Arc<Retained>,
        clients: &Arc<Clients>,
        fetcher: &Arc<Fetcher>,
    ) -> Self {
        Self {
            context: context.clone(),
            catch_up: Arc::clone(catch_up),
            retained: Arc::clone(retained),
            clients: Arc::clone(clients),
            fetcher: Arc::clone(fetcher),
        }
    }

    /// A replay of everything that a subscription matches, which gets everything that is stored from now on.
    pub(super) fn new_replay(&self, subscription: &Subscription) -> Replay {
        Replay::new(
            subscription,
            self.retained.version(),
            self.context.stamp(),
            self.fetcher.new_fetch(&subscription.filter),
        )
    }

    /// A session that has come here, or back, has not got all retained messages that are meant for it.
    pub(in crate::broker) fn resume(
        &self,
        now: Instant,
        client: &Arc<Client>,
        outstanding: Vec<Outstanding>,
    ) {
        let mut filters = Vec::with_capacity(outstanding.len());
        for outstanding in outstanding {
            let subscription = client.with_state(|state| state.session.subscription(&outstanding.filter));
            let Some(subscription) = subscription else { continue };
            let replay = self.new_replay(&subscription).resume(outstanding);
            filters.push(subscription.filter);
            client.with_state(|state| state.replays.get_or_insert_default().put(replay));
        }
        self.start(now, client, client.generation(), &filters);
    }

    /// Lets the replays for these subscriptions begin, where there are any.
    pub(super) fn start(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        filters: &[SubscriptionFilter],
    ) {
        if !client.has_replays.load(Ordering::Relaxed) {
            return;
        }
        let questions = client.with_state(|state| {
            state.replays.as_mut().map_or_else(Vec::new, |replays| replays.open(filters))
        });
        for (filter, fetch) in questions {
            self.fetcher.ask_for_retained(now, client, &filter, &fetch);
        }
        self.release(now);
        self.advance(now, client, generation);
        // The rest is for the connection's turns, and this may be another task than theirs.
        client.with_state(|state| {
            if state.has_replays() {
                state.wake();
            }
        });
    }

    /// Lets replays begin once this node has the retained messages of its cluster: who subscribes at a node that has just
    /// started is not to miss what the node has not got yet.
    pub(in crate::broker) fn release(&self, now: Instant) {
        let Some(cluster) = &self.context.cluster else { return };
        if self.catch_up.is_done() || !cluster.has_retained() {
            return;
        }
        self.catch_up.finish(now);
        self.fetcher.start_fetches(now);
        let waiting = self.clients.select(|_, client| client.has_replays.load(Ordering::Relaxed));
        for client in waiting {
            client.with_state(|state| state.wake());
        }
    }

    /// The client has left the filter: nothing more is sent for it [MQTT5-3.10.4-2].
    pub(super) fn stop(&self, client: &Client, filter: &SubscriptionFilter) {
        if client.has_replays.load(Ordering::Relaxed) {
            client.with_state(|state| state.replays.iter_mut().for_each(|replays| replays.stop(filter)));
        }
    }

    /// Carries on with the client's replays as far as its window, its outbox and this turn's allowance have room.
    /// True when the caller has to see to it that the client is flushed.
    pub(in crate::broker) fn advance(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
    ) -> bool {
        if !client.has_replays.load(Ordering::Relaxed) || !self.catch_up.is_done() {
            return false;
        }
        let is_ready = client.with_connected(generation, |state| {
            let (replays, session, outbox) = state.replaying();
            replays.has_allowance() && replays.is_ready(session, outbox)
        });
        if is_ready != Some(true) {
            return false;
        }
        // The store stays locked until the messages are in the outbox, although that takes the client's lock as
        // well: a newer message is stored before it is delivered, so it cannot overtake an older one here.
        // Nobody takes the two locks the other way round.
        let store = self.retained.read();
        client.with_connected(generation, |state| {
            let Some(wire) = state.wire.clone() else { return };
            let rights = state.rights.clone();
            let (replays, session, outbox) = state.replaying();
            replays.set_rights(rights);
            replays.advance(now, session, outbox, &store, &wire);
        });
        true
    }

    /// Continues the client's replays with a fresh allowance. Returns true when more can be sent at once.
    pub(in crate::broker) fn on_turn(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
    ) -> bool {
        if !client.has_replays.load(Ordering::Relaxed) || !self.catch_up.is_done() {
            return false;
        }
        client.with_state(ClientState::on_replay_turn);
        if !client.has_replays.load(Ordering::Relaxed) {
            return false;
        }
        if self.advance(now, client, generation) {
            client.flush();
        }
        let goes_on = client.with_connected(generation, |state| {
            let (replays, session, outbox) = state.replaying();
            replays.is_ready(session, outbox)
        });
        goes_on == Some(true)
    }
}
