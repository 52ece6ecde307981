//! Fetches retained messages for new subscriptions when each node stores only those published on it. All
//! nodes are queried; once all have answered or the fetch window ends, the replay continues with the newest
//! message of each topic.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Instant;

use flockmq_cluster::retained::{Fetch, NoRoom, Room};
use flockmq_cluster::{NodeId, Stamp};
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::topic::{SubscriptionFilter, TopicFilter, TopicName};
use parking_lot::Mutex;

use crate::clients::Client;
use crate::context::Context;
use crate::retained::{CatchUp, Retained, SharedFetch};

/// Maximum number of concurrent fetches. Further ones are queued, and their window begins when they start.
const RUNNING_MAX: usize = 256;

/// A queued fetch, with its filter and client.
struct QueuedFetch {
    filter: TopicFilter,
    fetch: Weak<Mutex<Fetch>>,
    client: Weak<Client>,
}

/// A fetch that has been sent to the peers.
struct RunningFetch {
    fetch: Weak<Mutex<Fetch>>,
    client: Weak<Client>,
    /// The end of its window.
    until: Instant,
}

/// All fetches of this node.
#[derive(Default)]
struct Fetches {
    waiting: VecDeque<QueuedFetch>,
    /// Queue length at which cancelled fetches are purged.
    waiting_max: usize,
    running: BTreeMap<u64, RunningFetch>,
}

impl Fetches {
    /// Queues a fetch. The queue is bounded by twice the number of replays plus a constant.
    fn wait(&mut self, question: QueuedFetch) {
        if self.waiting_max <= self.waiting.len() {
            self.waiting.retain(|question| 0 < question.fetch.strong_count());
            self.waiting_max = 2 * self.waiting.len() + RUNNING_MAX;
        }
        self.waiting.push_back(question);
    }
}

/// Asks other nodes for the retained messages of new subscriptions.
pub(crate) struct Fetcher {
    context: Context,
    catch_up: Arc<CatchUp>,
    retained: Arc<Retained>,
    /// Fetches of retained messages from peers, for new subscriptions.
    fetches: Mutex<Fetches>,
    /// The value of `sys.client_topics`.
    has_client_topics: bool,
}

impl Fetcher {
    pub(crate) fn new(
        context: &Context,
        catch_up: &Arc<CatchUp>,
        retained: &Arc<Retained>,
        has_client_topics: bool,
    ) -> Self {
        Self {
            context: context.clone(),
            catch_up: Arc::clone(catch_up),
            retained: Arc::clone(retained),
            fetches: Mutex::default(),
            has_client_topics,
        }
    }

    /// Creates the fetch for a new subscription, if it needs one. Live messages are tracked from this point.
    pub(super) fn new_fetch(&self, filter: &SubscriptionFilter) -> Option<SharedFetch> {
        // `$` topics are local to each node, unless clients publish there.
        if !self.retained.is_fetched() || (filter.filter.as_str().starts_with('$') && !self.has_client_topics)
        {
            return None;
        }
        let settings = self.retained.settings();
        let room = Room { topics: settings.messages_max, bytes: settings.bytes_max.min(settings.memory_max) };
        let fetch = Arc::new(Mutex::new(Fetch::new(room)));
        self.retained.follow(&filter.filter, &fetch);
        Some(fetch)
    }

    /// Starts the fetch, or queues it until a slot is free.
    pub(super) fn ask_for_retained(
        &self,
        now: Instant,
        client: &Arc<Client>,
        filter: &TopicFilter,
        fetch: &SharedFetch,
    ) {
        let question = QueuedFetch {
            filter: filter.clone(),
            fetch: Arc::downgrade(fetch),
            client: Arc::downgrade(client),
        };
        self.fetches.lock().wait(question);
        self.start_fetches(now);
    }

    /// Starts queued fetches while slots are free, once this node has caught up with its peers.
    pub(super) fn start_fetches(&self, now: Instant) {
        let Some(cluster) = &self.context.cluster else { return };
        if !self.catch_up.is_done() {
            return;
        }
        loop {
            let question = {
                let mut fetches = self.fetches.lock();
                if RUNNING_MAX <= fetches.running.len() {
                    return;
                }
                fetches.waiting.pop_front()
            };
            let Some(QueuedFetch { filter, fetch, client }) = question else { return };
            // The client may have left or unsubscribed.
            let Some(asking) = fetch.upgrade() else { continue };
            let until = now + self.retained.settings().window;
            let mut id = 0;
            let asked = cluster.retained().fetch_retained(&filter, |begun| {
                id = begun;
                self.fetches.lock().running.insert(begun, RunningFetch { fetch, client, until });
            });
            let is_done = asking.lock().on_asked(asked);
            drop(asking);
            if is_done {
                self.end_fetch(id); // This loop handles the fetches queued behind it.
            }
        }
    }

    /// Handles one message of a peer's answer.
    pub(crate) fn on_fetched_message(&self, id: u64, publication: &Publication<'_>, stamp: Stamp) {
        let fetch = self.fetches.lock().running.get(&id).and_then(|running| running.fetch.upgrade());
        let Some(fetch) = fetch else { return };
        let topic = TopicName::from(publication.topic);
        let taken = fetch.lock().on_found(&topic, stamp, publication.to_message());
        if taken == Err(NoRoom) {
            self.context.metrics.retained_refused.inc();
        }
    }

    /// Marks a peer as done for fetch `id`, or for all fetches if `id` is `None` because the link is down.
    pub(crate) fn on_fetched_all(&self, now: Instant, peer: NodeId, id: Option<u64>) {
        let answered: Vec<(u64, SharedFetch)> = {
            let fetches = self.fetches.lock();
            let concerned = fetches.running.iter().filter(|(running, _)| id.is_none_or(|id| id == **running));
            concerned.filter_map(|(id, running)| Some((*id, running.fetch.upgrade()?))).collect()
        };
        let over: Vec<u64> =
            answered.into_iter().filter(|(_, fetch)| fetch.lock().on_done(peer)).map(|(id, _)| id).collect();
        self.end_fetches(now, &over);
    }

    /// Restarts the window of the fetches that await a peer which is still sending a large message.
    pub(crate) fn prolong_fetches(&self, now: Instant, peer: NodeId) {
        let running: Vec<(u64, SharedFetch)> = {
            let fetches = self.fetches.lock();
            fetches.running.iter().filter_map(|(id, running)| Some((*id, running.fetch.upgrade()?))).collect()
        };
        let until = now + self.retained.settings().window;
        for (id, _) in running.into_iter().filter(|(_, fetch)| fetch.lock().awaits(peer)) {
            if let Some(running) = self.fetches.lock().running.get_mut(&id) {
                running.until = until;
            }
        }
    }

    /// Ends the fetches that have timed out or been cancelled.
    pub(crate) fn on_tick(&self, now: Instant) {
        let over: Vec<u64> = {
            let fetches = self.fetches.lock();
            let is_over = |running: &RunningFetch| running.until <= now || running.fetch.strong_count() == 0;
            fetches.running.iter().filter(|(_, running)| is_over(running)).map(|(id, _)| *id).collect()
        };
        self.end_fetches(now, &over);
    }

    fn end_fetches(&self, now: Instant, over: &[u64]) {
        over.iter().for_each(|id| self.end_fetch(*id));
        if !over.is_empty() {
            self.start_fetches(now);
        }
    }

    fn end_fetch(&self, id: u64) {
        let ended = self.fetches.lock().running.remove(&id);
        let Some(RunningFetch { fetch, client, .. }) = ended else { return };
        if let Some(fetch) = fetch.upgrade() {
            fetch.lock().close();
        }
        if let Some(client) = client.upgrade() {
            client.with_state(|state| {
                state.replays.iter_mut().for_each(|replays| replays.on_fetched());
                state.wake();
            });
        }
    }
}
