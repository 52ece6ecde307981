//! Wills: their delay, their publication, their replicas at other nodes and their recovery after a restart.

mod last_wills;
mod outlived;
mod presence;
mod replicas;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use self::presence::Presence;
use flockmq_cluster::{Cluster, Stamp, WillId, WillReplica};
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, Snapshot, Will};
use flockmq_runtime::debug;
use flockmq_runtime::metrics::DropReason;
use last_wills::LastWills;
pub(crate) use outlived::GapRole;
use outlived::Outlived;
use parking_lot::Mutex;

use super::capture::Publisher;
use super::clients::{Burst, Client, ClientState, Clients, Generation, PendingWill};
use super::context::Context;
use super::publish::{FanOut, Origin, PublishHandler, Retention, WillMessages};
use super::retained::{Backdate, CatchUp, LateWill, Retained};

/// The time for which a retained Will counts against other writes to its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WillDate {
    /// The time of its publication.
    Now,
    /// The start of its connection, because another node may have accepted the client already. The Will must not replace a
    /// message that the client has retained there, whether this node has that message already or receives it later.
    Connect,
}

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

    /// Publishes the Will of the connection that a client has made to this node with this epoch.
    pub(super) fn publish(
        &self,
        now: Instant,
        client: &ClientId,
        epoch: Stamp,
        will: &Will,
        date: WillDate,
        burst: &mut Burst,
    ) {
        let cluster = self.replicating_cluster();
        let id = cluster.map(|cluster| WillId::new(cluster.identity().id, client, epoch));
        let backdated_to = (date == WillDate::Connect).then_some(epoch);
        let backdated_to = backdated_to.map(|stamp| Backdate { stamp, is_epoch: true, stored_epoch: None });
        let is_sent = self.send(now, client, will, id, backdated_to, burst);
        if let Some(cluster) = cluster.filter(|_| is_sent) {
            // The replicas stay until the peers have received the message.
            let bytes = Snapshot::encode_will(now, will);
            let replica = WillReplica { epoch, wait: Duration::ZERO, is_away: false, bytes };
            cluster.wills().on_published(client, replica);
        }
    }

    /// Publishes the Will of a connection that has ended without a successor on this node. While a peer is out of reach
    /// the client may have connected there.
    pub(super) fn publish_ended(
        &self,
        now: Instant,
        client: &Client,
        epoch: Stamp,
        will: &Will,
        burst: &mut Burst,
    ) {
        let may_have_moved =
            |cluster: &Cluster| cluster.membership().misses_member(now) || client.state.lock().is_isolated;
        let is_late = self.replicating_cluster().is_some_and(may_have_moved);
        let date = if is_late { WillDate::Connect } else { WillDate::Now };
        self.publish(now, client.id(), epoch, will, date, burst);
    }

    /// Sends the Will of any node's client to its subscribers. A retained Will with `backdated_to` is void if its client has
    /// retained a message on another connection since then. Returns false if the Will is void, refused or delayed.
    fn send(
        &self,
        now: Instant,
        client: &ClientId,
        will: &Will,
        id: Option<WillId>,
        backdated_to: Option<Backdate>,
        burst: &mut Burst,
    ) -> bool {
        let mut rewritten = None;
        let mut publication = will.publication(now, client.as_str());
        let admission = &self.publish.admission;
        let destination =
            match admission.decide(now, Origin::Due(will.author()), &mut publication, &mut rewritten) {
                Ok(destination) => destination,
                Err(refusal) => {
                    admission.report(now, &publication, &refusal);
                    return false;
                }
            };
        let publisher = Publisher::Absent(will.author());
        burst.links().promise_room(); // No publisher can be paused, and the Will is already in memory.
        if destination.is_delayed() {
            self.publish.publish(now, &destination, &publication, publisher, burst);
            self.note_published(client);
            return false;
        }
        let Some(retention) = self.retain_backdated(now, &publication, backdated_to) else {
            debug!(%client, "Will not published: its client has since connected to another node, or it was published there");
            return false;
        };
        if let Some(cluster) = &self.context.cluster
            && !seeded_bugs::has(Bug::Qos0WillUnnoted)
        {
            // No spool has a Will at QoS 0, so a peer that is down must close its persistent subscribers too.
            cluster.continuity().note_publish(publication.qos);
        }
        self.fan_out.publish_will(now, &publication, publisher, id, retention, burst);
        self.note_published(client);
        true
    }

    /// Offers a backdated Will to the store of retained messages. Returns `None` if a newer message has made it void.
    fn retain_backdated(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        backdated_to: Option<Backdate>,
    ) -> Option<Retention> {
        let (Some(cluster), Some(date), true) = (&self.context.cluster, backdated_to, publication.retain)
        else {
            return Some(Retention::Pending);
        };
        match self.retained.set_late(now, publication, cluster.identity().id, date) {
            LateWill::Void => None,
            LateWill::New => Some(Retention::Pending),
            LateWill::Set(stamp) => {
                self.retained.update_gauges();
                Some(Retention::Done(Some(stamp)))
            }
            LateWill::Refused => {
                self.context.metrics.dropped(DropReason::RetainedFull).inc();
                Some(Retention::Done(None))
            }
        }
    }

    pub(super) fn messages(&self) -> &Arc<WillMessages> {
        &self.fan_out.will_messages
    }

    /// The cluster, if it has replicas of this node's Wills.
    fn replicating_cluster(&self) -> Option<&Cluster> {
        self.context.cluster.as_deref().filter(|cluster| cluster.takeover().moves_sessions())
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
        if let Some(cluster) = self.replicating_cluster() {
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
        let pending = client.with_state(|state| {
            let will = if state.generation == generation { self.take_pending(state) } else { None };
            will.map(|will| (will, state.epoch, state.has_been_connected()))
        });
        let Some((will, epoch, has_been_connected)) = pending else { return false };
        if has_been_connected {
            self.publish_ended(now, client, epoch, &will, burst);
        } else {
            // The Will dates from an earlier incarnation of this node.
            self.publish(now, client.id(), epoch, &will, WillDate::Connect, burst);
        }
        true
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
