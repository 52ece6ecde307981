//! Drives the replay of retained messages. Each client keeps the position of its own replays.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use flockmq_mqtt::session::{Outstanding, Subscription};
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::net::clock;

use super::fetches::Fetcher;
use crate::clients::{Client, ClientState, Clients, Generation, Replay, readers};
use crate::context::Context;
use crate::retained::{CatchUp, Retained};

/// Sends retained messages to new subscriptions.
pub(crate) struct Replayer {
    context: Context,
    catch_up: Arc<CatchUp>,
    retained: Arc<Retained>,
    clients: Arc<Clients>,
    fetcher: Arc<Fetcher>,
}

impl Replayer {
    pub(crate) fn new(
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

    /// Creates the replay for a subscription that receives all later messages live.
    pub(super) fn new_replay(&self, subscription: &Subscription) -> Replay {
        Replay::new(
            subscription,
            self.retained.version(),
            self.context.stamp(),
            self.fetcher.new_fetch(&subscription.filter),
        )
    }

    /// Resumes the unfinished replays of a moved or recovered session.
    pub(crate) fn resume(&self, now: Instant, client: &Arc<Client>, mut outstanding: Vec<Outstanding>) {
        readers::resume(client, now, &mut outstanding);
        readers::prune(client, now);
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
        // The connection task does the rest, and this may be a different task.
        client.with_state(|state| {
            if state.has_replays() {
                state.wake();
            }
        });
    }

    /// Enables replays once this node has the cluster's retained messages, so that subscribers on a newly
    /// started node miss none.
    pub(crate) fn release(&self, now: Instant) {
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
            readers::prune(client, clock::now());
        }
    }

    /// Advances the client's replays as far as its in-flight window, its outbox and this turn's budget allow.
    /// Returns true if the caller must flush the client.
    pub(crate) fn advance(&self, now: Instant, client: &Arc<Client>, generation: Generation) -> bool {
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
        // Keep the store locked until the messages are in the outbox. A newer message is stored before it is
        // delivered, so it cannot overtake an older one. Lock order: retained store, then client; never the
        // reverse.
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
    pub(crate) fn on_turn(&self, now: Instant, client: &Arc<Client>, generation: Generation) -> bool {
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
