//! The broker's side of session takeover between nodes, called by the cluster.
//!
//! A leaving session stays here and collects messages until the new node has installed it; an arriving
//! session collects the messages sent here directly. Messages that take both paths are deduplicated by id.

mod adoption;
mod claims;
mod inheritance;
mod late_messages;
mod strict;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use claims::{Claim, Claims};
use flockmq_cluster::{
    Applicant, Arrived, HeldWill, LocalSession, MoveId, NodeId, NotInstalled, Sessions, Stamp, TakeoverReply,
    TakeoverRequest, WillId, WillReplica,
};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{Absent, ClientId, Closing, Joined, Place, Session, Settings, Snapshot};
use flockmq_runtime::debug;
use flockmq_runtime::metrics::{Arrival, Departure, DropReason, FromLabel};
use inheritance::Inheritance;
pub(super) use late_messages::{DedupWindow, LateMessages, LateQueues, MovedSessions};
use parking_lot::ReentrantMutex;
pub(super) use strict::StrictClients;

use super::access::Access;
use super::clients::{Burst, Client, ClientState, Clients, Detached, Due, Moving, end_of, readers};
use super::context::Context;
use super::sessions::Lifecycle;
use super::subscribe::{AutoSubscriber, Replayer, SubscribeHandler};
use super::subscriptions::Subscriptions;
use super::wills::{WillDate, Wills};

/// Maximum number of an arriving session's queued messages for which duplicates are expected.
const EXPECTED_QUEUED_MAX: usize = 4_096;
/// Longest time after a CONNECT for which late messages wait for the session that they were collected for.
const HISTORY_WAIT_MAX: Duration = Duration::from_secs(300);

/// Hands sessions to other nodes and installs those that arrive.
pub struct Takeover {
    context: Context,
    subscriptions: Arc<Subscriptions>,
    clients: Arc<Clients>,
    access: Arc<Access>,
    replayer: Arc<Replayer>,
    subscribe: Arc<SubscribeHandler>,
    auto_subscriber: Arc<AutoSubscriber>,
    wills: Arc<Wills>,
    lifecycle: Arc<Lifecycle>,
    dedup_window: Arc<DedupWindow>,
    late_messages: Arc<LateMessages>,
    inheritance: Inheritance,
    /// Keeps a session from being withdrawn while it gets the messages that it has waited for. Lock order: after the
    /// transaction, before a client's.
    merging: ReentrantMutex<()>,
    pub(super) strict_clients: StrictClients,
    /// Settings without queue limits, so that an arriving session loses no messages.
    no_limits: Arc<Settings>,
}

impl Sessions for Takeover {
    fn last_packets(&self, client: &ClientId) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        let mut last_packets = self.clients.last_packets(client, None)?;
        Some(Box::pin(async move { last_packets.handled().await }))
    }

    fn yield_session(&self, now: Instant, request: &TakeoverRequest) -> TakeoverReply {
        let known = self.clients.get(request.client.as_str());
        let is_anothers = |client: &Arc<Client>| {
            client.with_state(|state| {
                state.is_here() && self.access.is_kept_from_applicant(&state.session, &request.by)
            })
        };
        if known.as_ref().is_some_and(is_anothers) {
            debug!(client = %request.client, to = %request.id.to.short(), "the session belongs to another user or \
                 tenant, and is not moved");
            // The nodes that hold the Will's replicas may have taken the claim for the client's return.
            self.wills.replicate(now, &request.client);
            return TakeoverReply::NotTheirs;
        }
        if !self.wills.is_last_will_of_another(&request.client, request.by.mountpoint()) {
            self.wills.void_last_will_before(now, &request.client, request.epoch);
        }
        let Some(client) = self.clients.get(request.client.as_str()) else { return TakeoverReply::Nothing };
        let _last_publishes = self.clients.last_publishes(&client);
        let _transaction = self.context.transaction();
        let must_widen = self.dedup_window.must_widen(now);
        // After a partition, a claim may also find a newer session.
        let may_be_merged = request.joins || self.dedup_window.expects_merges(now);
        let mut burst = Burst::default();
        let from = client.with_state(|state| state.address());
        let was_kept = self.clients.is_kept(&client);
        let (reply, was_connected, farewell, generation) = client.with_state(|state| {
            if !state.is_here() {
                return (TakeoverReply::Nothing, false, None, state.generation);
            }
            let is_old =
                request.epoch <= state.epoch && (request.joins || !seeded_bugs::has(Bug::OldClaimWins));
            // A claim for a reserved session stays unanswered, and its client tries again.
            if is_old || state.is_reserved && !request.joins {
                return (TakeoverReply::Newer(state.epoch), false, None, state.generation);
            }
            let continues = !request.clean && state.session.is_persistent();
            let was_connected = state.is_connected();
            let closing = Closing::TakenOver { continues };
            // In a merge, the client's other node has published `connected` already.
            if request.joins && was_connected {
                state.rare.is_superseded = true;
            }
            let farewell = state.detach(now, closing, Some(ReasonCode::SessionTakenOver));
            if !continues {
                return (TakeoverReply::Nothing, was_connected, farewell, state.generation);
            }
            if let Some(farewell) = &farewell {
                state.rare.ends_at = farewell.ends_at;
            }
            if must_widen {
                state.session.widen_dedup_window();
            }
            let elsewhere_since = request.joins.then(|| self.began(now, request.epoch)).flatten();
            let mut snapshot = Box::new(state.leave(now, request.id, may_be_merged, elsewhere_since));
            if request.joins {
                self.inheritance.trim(&request.client, state.epoch, &mut snapshot);
            }
            (TakeoverReply::Session(snapshot, state.epoch), was_connected, farewell, state.generation)
        });
        if was_connected {
            debug!(client = %client.id(), "connection taken over by another node");
            self.context.metrics.incidents.on_takeover(client.id().as_str(), from, None);
            self.context.metrics.connections.dec();
        }
        if let Some(Detached { epoch, will: Some((will, _)), .. }) = farewell {
            let is_overdue = self
                .context
                .cluster
                .as_ref()
                .is_some_and(|cluster| cluster.wills().is_overdue(request.epoch));
            let date = if request.joins || is_overdue { WillDate::Connect } else { WillDate::Now };
            self.wills.publish(now, client.id(), epoch, &will, date, &mut burst);
        }
        self.wills.publish_events(now, client.id(), &mut burst);
        if matches!(reply, TakeoverReply::Nothing) {
            self.lifecycle.end_session(now, &client, generation, &mut burst);
        }
        burst.flush(&self.context);
        self.wills.replicate(now, client.id());
        drop(client.with_state(ClientState::end_will));
        // Clients still connect while the store is failing or hangs.
        let is_stored = was_kept
            && self.context.store.as_ref().is_some_and(|store| !store.is_failing() && !store.is_stuck());
        match reply {
            TakeoverReply::Nothing if is_stored => TakeoverReply::Ended(self.context.ticket().number()),
            reply => reply,
        }
    }

    fn keep_session(&self, now: Instant, client: &ClientId, id: MoveId) {
        let Some(client) = self.clients.get(client.as_str()) else { return };
        let (ends_at, generation) = client.with_state(|state| {
            if let Some(Moving::Leaving { id: known, is_off, .. }) = state.rare.moving.as_deref_mut()
                && *known == id
            {
                *is_off = true;
                state.session.stay();
            }
            (state.rare.ends_at, state.generation)
        });
        self.dedup_window.on_widened();
        if let Some(at) = ends_at {
            self.clients.schedule(at, &client, generation, Due::SessionEnd);
        }
        // The nodes that hold the Will's replicas have seen the claim and discarded them, so replicate again.
        self.wills.replicate(now, client.id());
    }

    fn awaits_tail(&self, client: &ClientId) -> bool {
        self.clients.holds().awaits_tail(client)
    }

    fn withdraw_session(
        &self,
        now: Instant,
        client: &ClientId,
        id: MoveId,
        epoch: Stamp,
    ) -> Option<LogPosition> {
        let client = self.clients.get(client.as_str())?;
        let transaction = self.context.transaction();
        let merging = self.merging.lock();
        let filters = client.with_state(|state| {
            let is_known = state.is_leaving_by(id) && state.epoch == epoch && !state.is_outdated();
            if state.ended || state.is_connected() || !is_known {
                return None;
            }
            let Some(Moving::Leaving { since, .. }) = state.rare.moving.take().map(|moving| *moving) else {
                return None;
            };
            let anchor = Some(state.session.anchor(since));
            state.rare.moving = Some(Box::new(Moving::Withdrawn { since, anchor, remains: None }));
            state.hand_over(since);
            self.wills.take_pending(state); // The Will has moved with the session.
            Some(state.session.subscriptions().map(|it| it.filter).collect::<Vec<_>>())
        });
        drop((merging, transaction));
        if client.with_state(|state| state.is_leaving_by(id) && state.is_outdated()) {
            self.keep_session(now, client.id(), id);
        }
        let filters = filters?;
        // From here on the client can begin another session here, or come back with this one.
        self.late_messages.begin_collecting(id, &client);
        self.clients.remove(&client);
        self.context.metrics.sessions.dec();
        self.wills.on_session_gone(now, client.id(), epoch);
        for filter in &filters {
            self.subscriptions.stop_counting(&client, filter);
            self.subscribe.align_routes(filter);
        }
        self.context.cluster.as_ref().map(|cluster| cluster.routing().position())
    }

    fn take_collected(&self, id: MoveId) -> Snapshot {
        self.late_messages.collected(id, false)
    }

    fn copy_collected(&self, id: MoveId) -> Option<Snapshot> {
        self.late_messages.copy_collected(id)
    }

    fn end_collecting(&self, id: MoveId, epoch: Stamp, missing: BTreeSet<NodeId>) -> Snapshot {
        self.late_messages.finish_collecting(id, epoch, missing)
    }

    fn trim_adopted(&self, client: &ClientId, epoch: Stamp, messages: &mut Snapshot) {
        self.inheritance.trim(client, epoch, messages);
    }

    fn missing(&self) -> Vec<NodeId> {
        self.late_messages.awaited_peers()
    }

    fn on_heard_out(&self, peer: NodeId) {
        self.late_messages.on_peer_heard_out(peer);
    }

    fn read_waiting(&self, session: u64, places: Vec<u64>, then: Box<dyn FnOnce(Snapshot) + Send>) {
        let Some(store) = &self.context.store else { return };
        let metrics = Arc::clone(&self.context.metrics);
        store.read(session, places, move |copies| {
            // Messages removed from the queue meanwhile were counted at their removal.
            let lost = copies.iter().filter(|(_, copy)| matches!(copy, Err(Absent::Unreadable))).count();
            metrics.dropped(DropReason::Unreadable).inc_by(lost as u64);
            then(Snapshot::of_queue(copies.into_iter().filter_map(|(_, copy)| copy.ok())));
        });
    }

    fn install_session(
        &self,
        now: Instant,
        client: &ClientId,
        epoch: Stamp,
        arrived: Arrived,
    ) -> Result<Option<LogPosition>, NotInstalled> {
        let _transaction = self.context.transaction();
        let _merging = self.awaits_tail(client).then(|| self.merging.lock());
        let older =
            arrived.first().and_then(|(was, newer)| self.take_older_adopted(now, client, *was, newer));
        let adopted = older.as_ref().map(|(was, _)| *was);
        let last_connect = arrived.iter().map(|(was, _)| was.time).max();
        let arrived: Vec<Snapshot> = arrived.into_iter().chain(older).map(|(_, snapshot)| snapshot).collect();
        let is_staged = arrived.iter().any(|snapshot| snapshot.staged().is_some());
        let mut snapshots = arrived.into_iter();
        let stays = |state: &mut ClientState| {
            if is_staged {
                state.outdate_departure();
            }
            state.is_here()
        };
        let known = self.clients.get(client.as_str()).filter(|client| client.with_state(stays));
        let (client, mut position) = match known {
            Some(client) => {
                let is_foreign =
                    |other: &Snapshot| client.with_state(|it| !self.access.may_merge(&it.session, other));
                if snapshots.as_slice().iter().any(is_foreign) {
                    return Err(NotInstalled); // The session stays with the sending node.
                }
                let is_session = snapshots.as_slice().first().is_some_and(Snapshot::is_session);
                if is_session {
                    client.with_state(|state| state.may_lack_history = false);
                } else if self.awaits_history(now, &client) {
                    return Err(NotInstalled); // The sender offers the late messages again.
                }
                self.stay_under(&client, epoch);
                // The sender withdraws its routes next, and a peer that was cut off may lack this session's.
                let cluster = self.context.cluster.as_ref().filter(|_| is_session);
                (client, cluster.map(|cluster| cluster.routing().position()))
            }
            None => {
                // Late messages alone do not make a session; they wait until their session is found.
                let base = snapshots.next().filter(Snapshot::is_session).ok_or(NotInstalled)?;
                self.install(now, client, epoch, base).inspect_err(|_| {
                    // The senders keep their copies, but nobody else has the adopted one.
                    if let Some((adopted, older)) = adopted.zip(snapshots.next_back()) {
                        self.merge_into_known(now, client, adopted, older);
                    }
                })?
            }
        };
        for mut snapshot in snapshots {
            self.access.withhold_from(&client, &mut snapshot);
            // A client that has neither subscribed nor unsubscribed on this node keeps its earlier subscriptions.
            let has_unsubscribed = client.with_state(|state| last_connect < state.rare.unsubscribed_at);
            if !has_unsubscribed && self.auto_subscriber.has_only_automatic(&client) {
                position = position.max(self.subscribe.subscribe_again(&client, &snapshot.subscriptions));
                self.replayer.resume(now, &client, std::mem::take(&mut snapshot.outstanding));
            }
            self.join(now, &client, snapshot, Place::Before);
        }
        // An adopter that lacks this session could not say that it has moved on.
        self.context.note_unrepeatable();
        self.context.counters.takeovers.get_or_create(&FromLabel { from: "remote" }).inc();
        Ok(position)
    }

    fn add_tail(&self, now: Instant, client: &ClientId, mut tail: Snapshot) -> Option<Snapshot> {
        if seeded_bugs::has(Bug::TailLost) {
            return None;
        }
        let _transaction = self.context.transaction();
        let _merging = self.awaits_tail(client).then(|| self.merging.lock());
        let is_theirs = |state: &ClientState| state.is_here() && self.access.may_merge(&state.session, &tail);
        let is_ready = |client: &Arc<Client>| {
            client.with_state(|state| is_theirs(state)) && !self.awaits_history(now, client)
        };
        let Some(client) = self.clients.get(client.as_str()).filter(is_ready) else { return Some(tail) };
        self.access.withhold_from(&client, &mut tail);
        self.join(now, &client, tail, Place::Behind);
        self.clients.holds().on_merged(now, client.id());
        None
    }

    fn when_kept(&self, client: &ClientId, then: Box<dyn FnOnce() + Send>) {
        match self.clients.get(client.as_str()) {
            Some(client) => self.clients.call_when_kept(&client, then),
            None => then(),
        }
    }

    fn end_arrival(&self, now: Instant, client: &ClientId, is_whole: bool) {
        let _transaction = self.context.transaction();
        if !is_whole {
            self.dedup_window.on_widened();
        }
        if let Some(client) = self.clients.get(client.as_str()) {
            client.with_state(|state| {
                if matches!(state.rare.moving.as_deref(), Some(Moving::Arriving { .. })) {
                    state.rare.moving = None;
                    if !state.has_been_connected() {
                        state.session.set_limits(&self.clients.limits_of(client.id()));
                    }
                }
                if !is_whole {
                    // Messages of the missing tail may also have arrived directly, and be acknowledged before
                    // their duplicates arrive.
                    state.session.widen_dedup_window();
                }
            });
            if is_whole {
                self.clients.holds().on_merged(now, client.id());
            } else if self.context.cluster.as_ref().is_some_and(|it| it.standby().is_used()) {
                // The tail comes from the old node or, if that has died, from its adopter.
                self.clients.holds().await_tail(&client, now);
            }
        }
    }

    fn has(&self, client: &ClientId) -> bool {
        self.clients.get(client.as_str()).is_some_and(|client| client.with_state(|state| state.is_here()))
    }

    fn local(&self, client: &ClientId) -> LocalSession {
        let Some(client) = self.clients.find(client) else { return LocalSession::None };
        client.with_state(|state| match () {
            () if !state.is_here() => LocalSession::None,
            () if !state.is_at_rest() => LocalSession::Moving,
            () if state.has_been_connected() => LocalSession::Used,
            () => LocalSession::Unused,
        })
    }

    fn epoch_of(&self, client: &ClientId) -> Option<Stamp> {
        let client = self.clients.get(client.as_str())?;
        client.with_state(|state| (state.is_here() && !state.is_leaving()).then_some(state.epoch))
    }

    fn owner_of(&self, client: &ClientId) -> Applicant {
        self.clients
            .get(client.as_str())
            .map_or(Applicant::Unsaid, |client| self.access.owner_of_session(&client))
    }

    fn on_seen_elsewhere(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        self.wills.void_last_will_before(now, client, epoch);
    }

    fn has_ended_before(&self, client: &ClientId, epoch: Stamp) -> bool {
        self.clients
            .find(client)
            .is_some_and(|client| client.with_state(|state| state.has_ended_before(epoch)))
    }

    fn will_replica(&self, now: Instant, client: &ClientId) -> Option<WillReplica> {
        self.wills.replica_of(now, client)
    }

    fn publish_held_will(&self, now: Instant, client: &ClientId, bytes: &[u8]) {
        self.wills.publish_replica(now, client, bytes, None);
    }

    fn publish_held_will_as(&self, now: Instant, client: &ClientId, bytes: &[u8], origin: Option<HeldWill>) {
        self.wills.publish_replica(now, client, bytes, origin);
    }

    fn disarm_will(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        self.wills.disarm(now, client, epoch);
    }

    fn on_will_settled_elsewhere(&self, will: WillId, node: Option<NodeId>) {
        self.inheritance.note_settled_will(will, node);
    }

    fn on_will_cancelled(&self, now: Instant, will: WillId) {
        self.wills.on_cancelled(now, will);
    }

    fn presence_record(&self, client: &ClientId) -> Option<WillReplica> {
        self.wills.presence.record_of(client)
    }

    fn publish_presence(&self, now: Instant, client: &ClientId, bytes: &[u8]) {
        self.wills.presence.publish_record(now, client, bytes);
    }

    fn on_presence_published(&self, client: &ClientId, epoch: Stamp) {
        self.wills.presence.on_published_elsewhere(client, epoch);
    }

    fn close_outlived(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        self.wills.outlived.on_reported(now, client, epoch);
    }

    fn is_connected_after(&self, client: &ClientId, epoch: Stamp) -> bool {
        self.clients
            .find(client)
            .is_some_and(|client| client.with_state(|state| state.is_connected() && epoch < state.epoch))
    }

    fn held(&self) -> Vec<(ClientId, Stamp)> {
        self.walk_held().collect()
    }

    fn all(&self) -> Vec<(ClientId, Stamp)> {
        self.walk_all().collect()
    }

    fn walk_held(&self) -> Box<dyn Iterator<Item = (ClientId, Stamp)> + Send> {
        self.clients.walk(|client| listing(&client, |state| !state.is_leaving()))
    }

    fn walk_all(&self) -> Box<dyn Iterator<Item = (ClientId, Stamp)> + Send> {
        Box::new(self.clients.walk(|client| listing(&client, |_| true)).chain(self.wills.last_wills()))
    }
}

impl Takeover {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that it calls")]
    pub(super) fn new(
        context: &Context,
        subscriptions: &Arc<Subscriptions>,
        clients: &Arc<Clients>,
        access: &Arc<Access>,
        replayer: &Arc<Replayer>,
        subscribe: &Arc<SubscribeHandler>,
        auto_subscriber: &Arc<AutoSubscriber>,
        wills: &Arc<Wills>,
        lifecycle: &Arc<Lifecycle>,
        dedup_window: &Arc<DedupWindow>,
        late_messages: &Arc<LateMessages>,
    ) -> Self {
        Self {
            context: context.clone(),
            subscriptions: Arc::clone(subscriptions),
            clients: Arc::clone(clients),
            access: Arc::clone(access),
            replayer: Arc::clone(replayer),
            subscribe: Arc::clone(subscribe),
            auto_subscriber: Arc::clone(auto_subscriber),
            wills: Arc::clone(wills),
            lifecycle: Arc::clone(lifecycle),
            dedup_window: Arc::clone(dedup_window),
            late_messages: Arc::clone(late_messages),
            inheritance: Inheritance::new(wills.messages()),
            merging: ReentrantMutex::new(()),
            strict_clients: StrictClients(Arc::clone(clients)),
            no_limits: Arc::new(Settings {
                queue_len_max: usize::MAX,
                queue_bytes_max: usize::MAX,
                ..Settings::default()
            }),
        }
    }

    /// Whether late messages must wait. The client may have acknowledged them in an older session that has not been
    /// merged yet, and only that session's deduplication window knows.
    fn awaits_history(&self, now: Instant, client: &Client) -> bool {
        let Some(epoch) = client.with_state(|state| state.may_lack_history.then_some(state.epoch)) else {
            return false;
        };
        self.dedup_window.expects_merges(now)
            && self.began(now, epoch).is_some_and(|began| now < began + HISTORY_WAIT_MAX)
    }

    /// Raises the local session's epoch because its client has claimed it. Aborts a move in progress: the
    /// earlier claimant may keep its snapshot but can no longer withdraw this session.
    fn stay_under(&self, client: &Client, epoch: Stamp) {
        let is_higher = client.with_state(|state| {
            if epoch <= state.epoch {
                return false;
            }
            state.epoch = epoch;
            state.on_other_head();
            if let Some(Moving::Leaving { is_off, .. }) = state.rare.moving.as_deref_mut() {
                *is_off = true;
                state.session.stay();
            }
            true
        });
        if is_higher && let Some(cluster) = &self.context.cluster {
            self.dedup_window.on_widened();
            cluster.session_registry().note_session(client.id(), epoch);
        }
    }

    /// Installs a session from another node's snapshot. The session has no connection yet and awaits its
    /// tail.
    fn install(
        &self,
        now: Instant,
        id: &ClientId,
        epoch: Stamp,
        mut snapshot: Snapshot,
    ) -> Result<(Arc<Client>, Option<LogPosition>), NotInstalled> {
        let subscriptions = snapshot.subscriptions.clone();
        let mut outstanding = std::mem::take(&mut snapshot.outstanding);
        let client = self.arrive(now, id, epoch, snapshot);
        let generation = client.generation();
        if !self.clients.insert(&client) {
            // Another connection with the same Client Identifier won the race.
            client.with_state(|state| {
                state.hand_over(0);
                state.ended |= state.is_kept();
            });
            return Err(NotInstalled);
        }
        client.with_state(ClientState::on_listed);
        self.context.on_session_arrived(id);
        if let Some(cluster) = &self.context.cluster {
            cluster.session_registry().note_session(id, epoch);
        }
        self.context.metrics.sessions.inc();
        // The seams must see the first live message.
        readers::resume(&client, now, &mut outstanding);
        let position = self.subscribe.subscribe_again(&client, &subscriptions);
        self.replayer.resume(now, &client, outstanding);
        self.clients.set_timers(&client, generation);
        self.wills.replicate(now, id);
        Ok((client, position))
    }

    /// Creates the client for a session that has arrived and awaits its tail.
    fn arrive(&self, now: Instant, id: &ClientId, epoch: Stamp, mut snapshot: Snapshot) -> Arc<Client> {
        let ends_at = end_of(now, &snapshot);
        let (will, staged) = (snapshot.will.take(), snapshot.staged().cloned());
        let mut session = Session::from_snapshot(id.clone(), snapshot, &self.no_limits);
        // The old node may crash before it has persisted the session's removal.
        session.widen_dedup_window();
        self.dedup_window.on_widened();
        // Duplicates of these messages may still be in transit, sent here for other clients.
        let names = session.newest_ids(EXPECTED_QUEUED_MAX);
        let client = Arc::new(Client::new(session, self.clients.new_kept(), &self.context.metrics));
        client.with_state(|state| {
            state.epoch = epoch;
            state.rare.ends_at = ends_at;
            state.queue_metrics.account().add(Arrival::Moved, state.session.pending());
            state.rare.moving = Some(Box::new(Moving::Arriving { direct: 0 }));
            state.expect(now, names);
            if let Some((will, left)) = will {
                self.wills.keep_pending(state, will, now.checked_add(left));
            }
            staged.inspect(|staged| client.claim_staged(state, staged));
        });
        client
    }

    /// Merges another session of the client, or a tail, into the local session. While the local session is
    /// arriving, messages that came directly stay last: the tail holds all earlier messages, in order.
    fn join(&self, now: Instant, client: &Arc<Client>, mut other: Snapshot, place: Place) {
        self.inheritance.note_merged(client.id(), &other);
        // The staged queue must outlive the changes that take its messages.
        let staged = other.staged().cloned();
        let settled_at =
            other.is_session().then(|| self.clients.holds().take_settled_at(client.id())).flatten();
        let awaits_tail = self.awaits_tail(client.id());
        let is_adopted = self.inheritance.has(client.id(), client.with_state(|state| state.epoch));
        client.with_state(|state| {
            if staged.is_some() {
                client.before_staged_merge(state);
            }
            self.context.on_session_arrived(client.id());
            let sent = ids_in_snapshot(state).filter(|_| staged.is_none());
            if awaits_tail && sent.is_none() {
                state.outdate_departure();
            }
            let (arriving, place) = match state.rare.moving.as_deref() {
                Some(Moving::Arriving { direct }) => (Some(*direct), place),
                Some(Moving::Leaving { is_outdated, .. }) if *is_outdated || sent.is_some() => (None, place),
                // The snapshot has already been sent, so these messages go with the tail.
                Some(Moving::Leaving { .. } | Moving::Withdrawn { .. }) => (None, Place::Last),
                None | Some(Moving::Gone) => match settled_at {
                    Some(before) => {
                        (Some(state.session.enqueued().saturating_sub(before) as usize), Place::Behind)
                    }
                    None => (None, place),
                },
            };
            let is_arriving = matches!(state.rare.moving.as_deref(), Some(Moving::Arriving { .. }));
            let ends_move = is_arriving || awaits_tail || is_adopted && other.is_session();
            let counted = arriving.unwrap_or_default();
            let found = (ends_move && settled_at.is_none() && place != Place::Last)
                .then(|| state.session.count_direct(&other))
                .flatten();
            // A tail that comes as late messages still belongs behind its snapshot.
            let place = if found.is_some() && !other.is_session() { Place::Behind } else { place };
            let found = found.unwrap_or_default();
            readers::intercept_merged(state, &mut other.queue);
            let (session, out) = state.session_and_outbox();
            let Joined { expected, direct: still_direct, came, added, doubled, left_out } =
                session.join(other, counted.max(found), place, out);
            session.on_drained(now, out);
            if staged.is_some() {
                state.after_staged_merge();
            }
            // The tail begins at the first merged message. The new node knows the repeated ones by their ids.
            let tail_len = sent.map(|sent| {
                let queue = state.session.newest(usize::MAX);
                queue.len() - queue.iter().zip(sent).take_while(|(queued, id)| queued.id == Some(*id)).count()
            });
            match state.rare.moving.as_deref_mut() {
                Some(Moving::Arriving { direct }) if counted < found => *direct = counted.min(still_direct),
                Some(Moving::Arriving { direct }) => *direct = still_direct,
                Some(Moving::Leaving { since, .. } | Moving::Withdrawn { since, .. }) => {
                    *since = tail_len.unwrap_or(*since + added)
                }
                None | Some(Moving::Gone) => {}
            }
            state.expect(now, expected);
            state.on_other_head(); // The head has the deduplication window.
            state.queue_metrics.account().add(Arrival::Moved, came + left_out);
            state.queue_metrics.on_dropped(DropReason::SessionEnded, left_out);
            match arriving {
                // Duplicates are normal during a move and do not count as drops.
                Some(_) => state.queue_metrics.account().remove(Departure::Doubled, doubled),
                None => state.queue_metrics.on_dropped(DropReason::Doubled, doubled),
            }
        });
        client.state.lock().note_input(self.context.ticket());
        client.flush();
    }

    /// Converts an epoch to the local time of its CONNECT, trusting the nodes' clocks.
    fn began(&self, now: Instant, epoch: Stamp) -> Option<Instant> {
        let ago = self.context.cluster.as_ref()?.context().stamp().unix_ms().saturating_sub(epoch.unix_ms());
        now.checked_sub(Duration::from_millis(ago))
    }
}

/// The queued messages that a leaving session has sent in its snapshot. `None` if it is not leaving, or if its tail could
/// not repeat them: some are on the disk, or have no id.
fn ids_in_snapshot(state: &ClientState) -> Option<Vec<MessageId>> {
    let Some(Moving::Leaving { since, .. }) = state.rare.moving.as_deref() else { return None };
    let queue = (!state.session.has_spilled()).then(|| state.session.newest(usize::MAX))?;
    queue[..queue.len().saturating_sub(*since)].iter().map(|queued| queued.id).collect()
}

/// The identifier and the epoch of a session that is here, if it is wanted.
fn listing(client: &Client, is_wanted: impl Fn(&ClientState) -> bool) -> Option<(ClientId, Stamp)> {
    let state = client.state.lock();
    (state.is_here() && is_wanted(&state)).then(|| (client.id().clone(), state.epoch))
}
