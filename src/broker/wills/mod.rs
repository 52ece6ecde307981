//! Wills: their delay, their publication, their replicas at other nodes and their recovery after a restart.

mod last_wills;
mod outlived;
mod presence;
mod replicas;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use self::presence::Presence;
use flockmq_cluster::{Cluster, Stamp};
use flockmq_mqtt::session::{ClientId, Will};
use last_wills::LastWills;
pub(crate) use outlived::GapRole;
use outlived::Outlived;
use parking_lot::Mutex;

use super::capture::Publisher;
use super::clients::{Burst, Client, ClientState, Clients, Generation, PendingWill};
use super::context::Context;
use super::publish::{FanOut, Origin, PublishHandler};
use super::retained::{CatchUp, Retained};

/// Keeps, replicates and publishes Wills.
pub(super) struct Wills {
    context: Context,
    catch_up: Arc<CatchUp>,
    retained: Arc<Retained>,
    clients: Arc<Clients>,
    fan_out: Arc<FanOut>,
    publish: Arc<PublishHandler>,
    /// Wills of clients that were connected when the node was killed.
    last_wills: LastWills,
    pub(super) outlived: Outlived,
    pub(super) presence: Arc<Presence>,
    /// Memory of the Wills that wait for their delay.
    pending_bytes: AtomicUsize,
    /// Held while a Will is replicated, so that peers receive its latest state last.
    replication_lock: Mutex<()>,
}

impl Wills {
    pub(super) fn new(
        context: &Context,
        catch_up: &Arc<CatchUp>,
        retained: &Arc<Retained>,
        clients: &Arc<Clients>,
        fan_out: &Arc<FanOut>,
        publish: &Arc<PublishHandler>,
        has_presence_topics: bool,
    ) -> Self {
        Self {
            presence: Presence::new(context, clients, fan_out, has_presence_topics),
            context: context.clone(),
            catch_up: Arc::clone(catch_up),
            retained: Arc::clone(retained),
            clients: Arc::clone(clients),
            fan_out: Arc::clone(fan_out),
            publish: Arc::clone(publish),
            last_wills: LastWills::default(),
            outlived: Outlived::new(context, clients, retained),
            pending_bytes: AtomicUsize::default(),
            replication_lock: Mutex::default(),
        }
    }

    pub(super) fn publish(&self, now: Instant, client: &ClientId, will: &Will, burst: &mut Burst) {
        let (admission, mut rewritten) = (&self.publish.admission, None);
        let mut publication = will.publication(now, client.as_str());
        match admission.decide(now, Origin::Due(will.author()), &mut publication, &mut rewritten) {
            Ok(destination) => {
                burst.links().promise_room(); // No publisher can be paused, and the Will is already in memory.
                self.publish.publish(
                    now,
                    &destination,
                    &publication,
                    Publisher::Absent(will.author()),
                    burst,
                );
                self.note_published(client);
            }
            Err(refusal) => admission.report(now, &publication, &refusal),
        }
    }

    /// Publishes the Will of a connection that has ended without a successor on this node. While a peer is out of reach
    /// the client may have connected there, so a retained Will must not replace what it has retained since.
    pub(super) fn publish_ended(&self, now: Instant, client: &Client, will: &Will, burst: &mut Burst) {
        let cluster = self.context.cluster.as_ref().filter(|_| will.publication(now, "").retain);
        let may_have_moved =
            |it: &Cluster| it.membership().misses_member(now) || client.state.lock().is_isolated;
        if !cluster.is_some_and(|it| it.takeover().moves_sessions() && may_have_moved(it)) {
            return self.publish(now, client.id(), will, burst);
        }
        let epoch = client.state.lock().epoch;
        burst.links().promise_room();
        self.publish_late_will(now, client.id(), epoch, will, burst);
        self.note_published(client.id());
    }

    /// Closes the next connections that have outlived their Will.
    pub(super) fn close_outlived(&self, now: Instant) {
        self.outlived.close_due(now, |client| self.replicate(now, client));
    }

    fn note_published(&self, client: &ClientId) {
        self.note_publish(client);
        if let Some(client) = self.clients.find(client) {
            client.state.lock().note_input(self.context.ticket());
        }
    }

    /// Queues the last events of a connection or session for the bridges. Like a Will, they then precede everything
    /// that the client does on another node.
    pub(super) fn publish_events(&self, now: Instant, client: &ClientId, burst: &mut Burst) {
        if self.context.events.wants_any() {
            self.fan_out.capture.queue_events(now, burst);
            self.note_publish(client);
        }
    }

    fn note_publish(&self, client: &ClientId) {
        if let Some(cluster) =
            self.context.cluster.as_ref().filter(|cluster| cluster.takeover().moves_sessions())
        {
            cluster.publish_order().note_publish(client);
        }
    }

    /// Publishes the Will that waits, unless the client has had another connection since. False when there is none.
    pub(super) fn publish_pending(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        burst: &mut Burst,
    ) -> bool {
        let (will, late) = client.with_state(|state| {
            // The Will was recovered if its client has not connected in this incarnation of the node.
            let late = (!state.has_been_connected()).then_some(state.epoch);
            (if state.generation == generation { self.take_pending(state) } else { None }, late)
        });
        match (&will, late) {
            (Some(will), Some(epoch)) => self.publish_late_will(now, client.id(), epoch, will, burst),
            (Some(will), None) => self.publish_ended(now, client, will, burst),
            (None, _) => {}
        }
        will.is_some()
    }

    /// Keeps a Will until its delay has passed.
    pub(super) fn keep_pending(&self, state: &mut ClientState, will: Box<Will>, at: Option<Instant>) {
        state.on_other_head();
        self.pending_bytes.fetch_add(will.bytes(), Ordering::Relaxed);
        state.rare.pending_will = Some(Box::new(PendingWill { will, at }));
    }

    pub(super) fn take_pending(&self, state: &mut ClientState) -> Option<Box<Will>> {
        let PendingWill { will, .. } = *state.rare.pending_will.take()?;
        state.on_other_head();
        self.pending_bytes.fetch_sub(will.bytes(), Ordering::Relaxed);
        Some(will)
    }

    /// Memory of the Wills that wait for their delay.
    pub(super) fn pending_bytes(&self) -> usize {
        self.pending_bytes.load(Ordering::Relaxed)
    }

    /// Tells the cluster that the session with this epoch is no longer on this node.
    pub(super) fn on_session_gone(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        if let Some(cluster) = &self.context.cluster {
            cluster.publish_order().forget_session(client, epoch);
        }
        self.replicate(now, client);
    }

    /// Cancels the Wills of clients that have not connected in this incarnation; an earlier incarnation has
    /// handled them.
    pub(super) fn void_recovered_wills(&self, now: Instant) -> usize {
        let clients = self.clients.select(|_, client| client.state.lock().rare.pending_will.is_some());
        let last_wills = self.last_wills();
        last_wills.iter().for_each(|(client, epoch)| self.void_last_will_before(now, client, *epoch));
        let mut voided = last_wills.len();
        for client in clients {
            let is_void =
                client.with_state(|state| !state.has_been_connected() && self.take_pending(state).is_some());
            if is_void {
                voided += 1;
                self.replicate(now, client.id());
            }
        }
        voided
    }
}
