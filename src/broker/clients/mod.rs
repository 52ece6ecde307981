//! The clients of this node: the table of them, and the state that each keeps under its own lock.

mod burst;
mod client;
pub(super) mod client_events;
mod closing;
mod holds;
mod large_messages;
mod last_publishes;
mod member_load;
mod moving;
mod persistence;
mod publish_holds;
mod queue_metrics;
mod rare;
pub(super) mod readers;
mod replays;
pub(crate) mod requeuing;
mod roster;
pub(crate) mod shedding;
mod state;
mod table;
mod timers;
mod withholding;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
pub use burst::Burst;
pub use client::{Arrival, Attached, Client, Duty, Generation, Gone, Wire};
pub(super) use client::{Offered, Prospect, Survey};
pub use closing::{LastPackets, Newcomers};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::hashing::HashMap;
use flockmq_mqtt::session::{self, ClientId};
use flockmq_runtime::tasks::in_bulk;
pub(super) use holds::Holds;
use last_publishes::LastPublishes;
pub(super) use moving::{Moving, end_of};
use parking_lot::Mutex;
pub(super) use persistence::{Kept, ReadSlot, on_disk};
pub(super) use publish_holds::{PublishHold, PublishHolds, UnconfirmedRoute};
pub(super) use replays::Replay;
#[cfg(test)]
pub(super) use replays::TURN_VISITS_MAX;
pub(super) use roster::Roster;
pub(super) use state::{ClientState, Detached, PendingWill};
use table::ClientTable;
pub(super) use table::Walk;
pub(super) use timers::Due;
use timers::Timers;
pub(super) use withholding::{Screen, is_suspended, is_withheld};

use super::context::Context;
use super::events::{is_of_worker, stream_of};
use super::settings::SessionsSettings;

/// The limit on the messages and the bytes of a stream's queue, which is never reached. Only its keeper may cut it.
pub(crate) const STREAM_QUEUE_MAX: usize = usize::MAX >> 2;

/// The table of this node's clients, connected or away, with their timers.
pub struct Clients {
    context: Context,
    by_id: ClientTable,
    settings: ArcSwap<SessionsSettings>,
    /// The limits for sessions whose clients have never connected to this node.
    away_limits: ArcSwap<session::Settings>,
    /// The limits of the configured workers.
    worker_limits: ArcSwap<BTreeMap<ClientId, Arc<session::Settings>>>,
    /// The workers in `by_id`. Changed under the lock of their entries there.
    workers: Mutex<BTreeMap<ClientId, Arc<Client>>>,
    timers: Mutex<Timers>,
    holds: Holds,
    is_stopping: AtomicBool,
}

/// Gives the node-wide totals their limits.
fn limit_totals(context: &Context, settings: &SessionsSettings) {
    context.metrics.queued.set_max(settings.queued_max);
    context.metrics.queued_bytes.set_max(settings.queued_bytes_max);
    context.metrics.outbox_bytes.set_max(settings.outbox_memory_max);
}

impl Clients {
    pub(super) fn new(context: &Context, settings: SessionsSettings, away_limits: session::Settings) -> Self {
        limit_totals(context, &settings);
        Self {
            context: context.clone(),
            by_id: ClientTable::default(),
            settings: ArcSwap::from_pointee(settings),
            away_limits: ArcSwap::from_pointee(away_limits),
            worker_limits: ArcSwap::default(),
            workers: Mutex::default(),
            timers: Mutex::default(),
            holds: Holds::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// Refuses all further clients, because the node stops.
    pub(super) fn start_stopping(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    /// Whether the node has begun to stop, and refuses clients.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// The client of this name, if it has a session here.
    pub(super) fn get(&self, id: &str) -> Option<Arc<Client>> {
        self.by_id.get(id)
    }

    /// The client with this identifier, if it is in the table.
    pub(super) fn find(&self, id: &ClientId) -> Option<Arc<Client>> {
        self.get(id.as_str())
    }

    /// Frees the timers and the empty table of a stopped node.
    pub(super) fn free(&self) {
        *self.timers.lock() = Timers::default();
        self.by_id.shrink_to_fit();
    }

    /// All clients, copied out of the table so that no shard stays locked.
    pub(super) fn all(&self) -> Vec<Arc<Client>> {
        self.select(|_, _| true)
    }

    /// The clients that `is_wanted` accepts. The table is not locked while it runs.
    pub(super) fn select(&self, is_wanted: impl Fn(&ClientId, &Client) -> bool) -> Vec<Arc<Client>> {
        let (mut walk, mut wanted) = (Walk::default(), Vec::new());
        self.in_bulk(|| {
            while !walk.is_over() {
                wanted.extend(
                    self.next_slice(&mut walk).into_iter().filter(|client| is_wanted(client.id(), client)),
                );
            }
        });
        wanted
    }

    /// Runs work that visits every client at once, without holding up other tasks.
    pub(super) fn in_bulk<T>(&self, work: impl FnOnce() -> T) -> T {
        in_bulk(self.by_id.len(), work)
    }

    /// The next few thousand clients of a walk.
    pub(super) fn next_slice(&self, walk: &mut Walk) -> Vec<Arc<Client>> {
        self.by_id.next_slice(walk)
    }

    /// Yields what `look` finds in each client. The first slice is read now, and each further one when it is needed.
    pub(super) fn walk<T: Send + 'static>(
        self: &Arc<Self>,
        look: fn(Arc<Client>) -> Option<T>,
    ) -> Box<dyn Iterator<Item = T> + Send> {
        let (clients, mut walk) = (Arc::clone(self), Walk::default());
        let mut slices = std::iter::from_fn(move || {
            (!walk.is_over())
                .then(|| clients.next_slice(&mut walk).into_iter().filter_map(look).collect::<Vec<T>>())
        });
        Box::new(slices.next().into_iter().chain(slices).flatten())
    }

    /// Adds a client. Returns false when its identifier is taken.
    pub(super) fn insert(&self, client: &Arc<Client>) -> bool {
        self.by_id.insert(client, || {
            if client.is_worker() {
                self.workers.lock().insert(client.id().clone(), Arc::clone(client));
            }
        })
    }

    /// Removes this client, but not a successor with the same identifier.
    pub(super) fn remove(&self, client: &Arc<Client>) {
        self.by_id.remove(client, || {
            if client.is_worker() {
                self.workers.lock().remove(client.id());
            }
        });
    }

    /// Sets a timer, which the next connection of the client cancels.
    pub(super) fn schedule(&self, at: Instant, client: &Arc<Client>, generation: Generation, due: Due) {
        self.timers.lock().add(at, client, generation, due);
    }

    /// Takes the next timer that is due.
    pub(super) fn pop_due(&self, now: Instant) -> Option<(Arc<Client>, Generation, Due)> {
        self.timers.lock().pop(now)
    }

    /// The sessions that wait for older messages from another node.
    pub(super) fn holds(&self) -> &Holds {
        &self.holds
    }

    pub(super) fn settings(&self) -> Arc<SessionsSettings> {
        self.settings.load_full()
    }

    /// Whether `sessions.max_connections` leaves room for a connection beside the `open` ones.
    #[must_use]
    pub fn has_room_beside(&self, open: usize) -> bool {
        let max = self.settings.load().connections_max;
        max == 0 || open < max
    }

    /// Replaces the limits. Sessions and messages beyond a lowered limit stay.
    pub(super) fn renew(&self, settings: SessionsSettings) {
        limit_totals(&self.context, &settings);
        self.settings.store(Arc::new(settings));
    }

    /// The limits of sessions whose clients have not been connected since the node started, or since the sessions came here.
    pub(super) fn away_limits(&self) -> Arc<session::Settings> {
        self.away_limits.load_full()
    }

    /// The largest packet that any listener takes.
    #[doc(hidden)]
    #[must_use]
    pub fn packet_size_max(&self) -> usize {
        self.away_limits.load().packet_size_max as usize
    }

    /// Replaces those limits for the sessions that come later.
    pub(super) fn set_away_limits(&self, limits: session::Settings) {
        self.away_limits.store(Arc::new(limits));
    }

    /// Raises each session's queue limits to those of its listener, or to `away` if it has none. Lowers nothing.
    #[doc(hidden)]
    pub fn raise_queue_limits(&self, away: &session::Settings, listeners: &[session::Settings]) {
        if let Some(wider) = self.away_limits().with_wider_queue(away) {
            self.set_away_limits(wider);
        }
        // Sessions that shared their settings still do. The old ones are kept, so that no address is used again.
        let mut raised: HashMap<usize, (Arc<session::Settings>, Option<Arc<session::Settings>>)> =
            HashMap::default();
        for client in self.select(|_, client| !client.is_worker()) {
            client.with_state(|state| {
                let old = state.session.settings();
                let (_, new) = raised.entry(Arc::as_ptr(old).addr()).or_insert_with(|| {
                    let limits = listeners.iter().find(|it| it.listener == old.listener).unwrap_or(away);
                    (Arc::clone(old), old.with_wider_queue(limits).map(Arc::new))
                });
                if let Some(new) = new {
                    state.session.set_limits(new);
                }
            });
        }
    }

    /// The limits of a session without a connection. A worker whose bridge this node lacks may fill the node's totals
    /// once more, so that it loses nothing until a node with the bridge fetches it.
    pub(super) fn limits_of(&self, id: &ClientId) -> Arc<session::Settings> {
        if !is_of_worker(id.as_str()) {
            return self.away_limits();
        }
        self.worker_limits.load().get(id).cloned().unwrap_or_else(|| {
            let (queue_len_max, queue_bytes_max) = match stream_of(id.as_str()) {
                Some(_) => (STREAM_QUEUE_MAX, STREAM_QUEUE_MAX),
                None => (self.settings().queued_max, self.settings().queued_bytes_max),
            };
            Arc::new(session::Settings { queue_len_max, queue_bytes_max, ..session::Settings::default() })
        })
    }

    /// Replaces the limits of workers. Messages beyond a lowered limit stay.
    pub(super) fn set_worker_limits(&self, limits: BTreeMap<ClientId, Arc<session::Settings>>) {
        self.worker_limits.store(Arc::new(limits));
        for worker in self.workers() {
            worker.with_state(|state| {
                if state.is_at_rest() {
                    state.session.set_limits(&self.limits_of(worker.id()));
                }
            });
        }
    }

    /// The workers that have their sessions here, whether or not their bridges are configured.
    pub(super) fn workers(&self) -> Vec<Arc<Client>> {
        self.workers.lock().values().cloned().collect()
    }

    #[cfg(test)]
    pub(super) fn timer_count(&self) -> usize {
        self.timers.lock().len()
    }

    /// Whether the client's session is here, so that nobody has to be asked for it.
    pub(super) fn has_session(&self, client: &ClientId) -> bool {
        self.get(client.as_str())
            .is_some_and(|client| client.with_state(|state| state.is_here() && state.is_at_rest()))
    }

    /// All clients that are connected, without the workers of bridges.
    #[must_use]
    pub fn connected(&self) -> Vec<Arc<Client>> {
        self.select(|_, client| !client.is_worker() && client.with_state(|state| state.is_connected()))
    }

    /// Sets the Will and expiry timers of a session that has never had a connection on this node.
    pub(super) fn set_timers(&self, client: &Arc<Client>, generation: Generation) {
        let (will_at, ends_at) = client.with_state(|state| (state.will_at(), state.rare.ends_at));
        let mut timers = self.timers.lock();
        if let Some(at) = will_at {
            timers.add(at, client, generation, Due::Will);
        }
        if let Some(at) = ends_at {
            timers.add(at, client, generation, Due::SessionEnd);
        }
    }

    /// Closes a connection because of what the client sent, or failed to send.
    pub fn refuse(&self, client: &Arc<Client>, generation: Generation, reason: ReasonCode) {
        self.refuse_because(client, generation, reason, &"");
    }

    /// Closes a connection for a protocol error and adds `detail` to the log.
    pub fn refuse_because(
        &self,
        client: &Arc<Client>,
        generation: Generation,
        reason: ReasonCode,
        detail: &dyn fmt::Display,
    ) {
        let reason_name = flockmq_runtime::metrics::ReasonLabel { reason: reason.name() };
        self.context.counters.protocol_errors.get_or_create(&reason_name).inc();
        client.close_because(generation, reason, detail);
    }

    /// Returns the guard; `None` if sessions do not move between nodes.
    pub(super) fn last_publishes<'a>(&'a self, client: &'a Client) -> Option<LastPublishes<'a>> {
        let cluster = self.context.cluster.as_ref().filter(|cluster| cluster.takeover().moves_sessions())?;
        cluster.publish_order().begin_parting(client.id());
        Some(LastPublishes { cluster, client })
    }

    /// Records the time of the client's publish, and the checkpoint that covers it if `burst` has forwarded anything.
    pub(super) fn note_publish(&self, client: &Client, qos: Qos, burst: &mut Burst) {
        let Some(cluster) = &self.context.cluster else { return };
        client.published_at.store(cluster.continuity().note_publish(qos), Ordering::Relaxed);
        if !burst.links().is_empty() {
            client.covered_by.store(cluster.publish_order().next_checkpoint(), Ordering::Relaxed);
        }
    }
}
