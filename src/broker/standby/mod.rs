//! The broker's side of standbys: restates this node's sessions for a new standby, and adopts those of another node.

mod fill;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::{
    Filler, LocalMessages, NodeId, RestartReason, Sessions as _, Stamp, StandbyHost, WillId, adopted_epoch,
};
use flockmq_mqtt::message::{Message, MessageId, Qos};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, QueueStore, ReadCopy, Snapshot};
use flockmq_mqtt::session_log::{Later, Log, SessionCopy};
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock;
use flockmq_storage::Write;
use parking_lot::Mutex;

use self::fill::{Fill, Unvisited};
use super::clients::{Client, Clients, Holds, Moving};
use super::context::Context;
use super::publish::{DelayedMessages, DueKey};
use super::shared::Dispatcher;
use super::takeover::{LateQueues, MovedSessions, Takeover};

/// This node as an owner with standbys, and as an adopter.
pub(super) struct Standby {
    context: Context,
    clients: Arc<Clients>,
    delayed: Arc<DelayedMessages>,
    takeover: Arc<Takeover>,
    dispatcher: Arc<Dispatcher>,
    adoptions: Mutex<BTreeMap<NodeId, Arc<Adoption>>>,
}

/// The sessions and delayed messages of one adopted node.
struct Adoption {
    /// The last batch of the replica.
    through: u64,
    /// The sessions that collect messages and cannot be claimed yet. Held while one of them gets messages or is
    /// admitted, so that nothing falls between the two.
    collecting: Mutex<BTreeMap<ClientId, Arc<Client>>>,
    /// The anchored tails of those sessions, by their old epochs. A tail is merged last, since its place depends on
    /// all messages that went to the owner. Locked after `collecting`.
    tails: Mutex<BTreeMap<ClientId, BTreeMap<Stamp, Snapshot>>>,
    /// The sessions' subscriptions, for the messages that were spooled for the owner.
    subscribers: MovedSessions,
    delayed: Mutex<Vec<DueKey>>,
    /// The sessions' epochs at the owner and here, until the owner returns. `None` from the start if this node heard no
    /// majority, since its own cut must not disturb the owner's clients.
    epochs: Mutex<Option<Vec<(ClientId, Stamp, Stamp)>>>,
}

impl Standby {
    /// Tells a returning owner of the sessions that were used or ended here. Must precede its fetch of the others.
    fn report_outlived(&self, owner: NodeId) {
        let Some((adoption, cluster)) = self.adoption(owner).zip(self.context.cluster.as_ref()) else {
            return;
        };
        let Some(epochs) = adoption.epochs.lock().take() else { return };
        let is_unused = |client: &ClientId, adopted: Stamp| {
            let is_collecting = adoption.collecting.lock().contains_key(client);
            is_collecting || self.takeover.epoch_of(client) == Some(adopted)
        };
        let outlived = self.clients.in_bulk(|| {
            let changed = epochs.into_iter().filter(|(client, _, adopted)| !is_unused(client, *adopted));
            changed.map(|(client, original, _)| (client, original)).collect()
        });
        cluster.wills().report_outlived(owner, outlived);
    }

    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        delayed: &Arc<DelayedMessages>,
        takeover: &Arc<Takeover>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            delayed: Arc::clone(delayed),
            takeover: Arc::clone(takeover),
            dispatcher: Arc::clone(dispatcher),
            adoptions: Mutex::default(),
        }
    }

    /// The clients of the table, and those that are being adopted.
    fn all_clients(&self) -> Unvisited {
        // A session goes from an adoption to the table, so look in this order.
        let adoptions: Vec<Arc<Adoption>> = self.adoptions.lock().values().cloned().collect();
        let mut clients = Vec::new();
        adoptions.iter().for_each(|adoption| clients.extend(adoption.collecting.lock().values().cloned()));
        Box::new(self.clients.walk(Some).chain(clients))
    }

    /// Returns the messages that an adopter must confirm before this node gives up the moved sessions.
    ///
    /// Their other changes after that batch can be dropped, as in a crash: peers have given their unconfirmed messages to
    /// the adopter, and no QoS 2 step has reached a client.
    fn left_behind(
        &self,
        through: u64,
        moved: &BTreeSet<ClientId>,
    ) -> Result<Vec<LocalMessages>, RestartReason> {
        let me = self.context.cluster.as_ref().map(|cluster| cluster.identity().id.as_u128());
        let mut sessions = Vec::new();
        for client in moved.iter().filter_map(|id| self.clients.find(id)) {
            let state = client.state.lock();
            if state.has_input_after(through) {
                return Err(RestartReason::MovedInput);
            }
            if !state.has_changed_after(through) {
                continue;
            }
            // These messages are on the disk, or may have left the queue for the stream's log.
            if state.session.has_spilled() || client.is_stream() {
                return Err(RestartReason::MessageLeftBehind);
            }
            let mut messages = state.session.snapshot().into_tail();
            messages.queue.retain(|copy| copy.id.is_some_and(|id| Some(id.node) == me));
            if !messages.queue.is_empty() {
                sessions.push(LocalMessages { client: client.id().clone(), epoch: state.epoch, messages });
            }
        }
        if self.context.has_unrepeatable_after(through) {
            return Err(RestartReason::UnrepeatableWork);
        }
        Ok(sessions)
    }

    fn adoption(&self, owner: NodeId) -> Option<Arc<Adoption>> {
        self.adoptions.lock().get(&owner).cloned()
    }
}

impl StandbyHost for Standby {
    fn log(&self) -> Option<Arc<dyn Log>> {
        self.context.store.clone().filter(|store| store.is_replicated()).map(|store| store as Arc<dyn Log>)
    }

    fn begin_fill(&self) -> Box<dyn Filler> {
        Box::new(Fill::new(self.context.store.clone(), &self.delayed, self.all_clients()))
    }

    fn begin_supply(&self, sessions: &BTreeSet<u64>) -> Option<Box<dyn Filler>> {
        Some(Box::new(Fill::of_queues(self.context.store.clone(), self.all_clients(), sessions.clone())))
    }

    fn queue_store(&self) -> Option<Arc<dyn QueueStore>> {
        self.context.disk().map(|disk| Arc::clone(disk) as Arc<dyn QueueStore>)
    }

    fn read_staged(&self, queue: u64, places: Vec<u64>, then: Box<dyn FnOnce(Vec<ReadCopy>) + Send>) {
        if let Some(disk) = self.context.disk() {
            disk.read(queue, places, then);
        }
    }

    fn begin_adoption(&self, owner: NodeId, through: u64, delayed: Vec<(Instant, Later)>) -> u64 {
        let _transaction = self.context.transaction();
        self.takeover.end_reservation(owner);
        self.clients.in_bulk(|| drop(self.takeover.inheritance().forget(owner)));
        let is_majority =
            self.context.cluster.as_ref().is_some_and(|it| it.membership().hears_majority(clock::now()));
        let adoption = Adoption {
            epochs: Mutex::new(is_majority.then(Vec::new)),
            through,
            collecting: Mutex::default(),
            tails: Mutex::default(),
            subscribers: MovedSessions::unlimited(),
            delayed: Mutex::new(self.delayed.adopt(delayed)),
        };
        self.adoptions.lock().insert(owner, Arc::new(adoption));
        self.context.ticket().number()
    }

    fn collect(&self, now: Instant, owner: NodeId, sessions: Vec<SessionCopy>) -> u64 {
        let Some((adoption, cluster)) = self.adoption(owner).zip(self.context.cluster.as_ref()) else {
            return 0;
        };
        let _transaction = self.context.transaction();
        let mut collecting = adoption.collecting.lock();
        for SessionCopy { client: id, epoch, clean_since, snapshot } in sessions {
            // The newest session of a client comes first. An older one had moved away from the owner.
            if collecting.contains_key(&id) {
                continue;
            }
            let original = cluster.context().recover_stamp(Stamp::from(epoch));
            let epoch = adopted_epoch(original, owner, adoption.through, cluster.identity().id);
            let (user, subscriptions) = (snapshot.user.clone(), snapshot.subscriptions.clone());
            let room = self.clients.limits_of(&id).queue_ceiling().0;
            adoption.subscribers.note(&id, (epoch, user), subscriptions, BTreeSet::from([owner]), room);
            self.takeover.inheritance().note(owner, &id, epoch, snapshot.message_ids().collect());
            let client = self.takeover.adopt(now, &id, epoch, clean_since.map(Stamp::from), snapshot);
            adoption.epochs.lock().iter_mut().for_each(|it| it.push((id.clone(), original, epoch)));
            collecting.insert(id, client);
        }
        self.context.ticket().number()
    }

    fn deliver(&self, now: Instant, owner: NodeId, messages: &[(MessageId, Arc<Message>)]) -> u64 {
        let Some((adoption, cluster)) = self.adoption(owner).zip(self.context.cluster.as_ref()) else {
            return 0;
        };
        let _transaction = self.context.transaction();
        let mut queues = LateQueues::new();
        for (id, message) in messages {
            let (publication, will) = WillId::split_off(&message.publication());
            if let Some(will) = will {
                self.takeover.inheritance().note_will_message(*id, will);
            }
            if self.delayed.take_from_peer(now, &publication) {
                continue;
            }
            let left_out = adoption.subscribers.follow(owner, *id, &publication, &mut queues);
            self.context.metrics.dropped(DropReason::QueueFull).inc_by(left_out as u64);
        }
        for (id, (epoch, user, queue)) in queues {
            let tail = Snapshot::of_queue(queue).of_user(user);
            let collecting = adoption.collecting.lock();
            if let Some(client) = collecting.get(&id) {
                self.takeover.add_adopted_tail(now, client, tail);
                continue;
            }
            drop(collecting);
            if let Some(tail) = self.takeover.add_late(now, &id, epoch, tail) {
                cluster.takeover().send_late_messages(id, epoch, tail);
            }
        }
        self.context.ticket().number()
    }

    fn add_tail(&self, now: Instant, owner: NodeId, client: &ClientId, epoch: Stamp, tail: Snapshot) {
        let Some(adoption) = self.adoption(owner) else { return };
        let _transaction = self.context.transaction();
        if let Some(client) = adoption.collecting.lock().get(client) {
            match tail.anchor() {
                Some(_) => match adoption.tails.lock().entry(client.id().clone()).or_default().entry(epoch) {
                    Entry::Vacant(entry) => _ = entry.insert(tail),
                    Entry::Occupied(mut entry) => entry.get_mut().append_new(tail),
                },
                None => self.takeover.add_unconfirmed_tail(now, client, epoch, tail),
            }
        }
    }

    fn give_delayed_back(&self, owner: NodeId) {
        if let Some(adoption) = self.adoption(owner) {
            let delayed = std::mem::take(&mut *adoption.delayed.lock());
            self.delayed.give_back(&delayed);
        }
    }

    fn admit(&self, now: Instant, owner: NodeId, count_max: usize) -> Vec<(ClientId, Stamp)> {
        let Some(adoption) = self.adoption(owner) else { return Vec::new() };
        let _transaction = self.context.transaction();
        let mut collecting = adoption.collecting.lock();
        let clients = std::iter::from_fn(|| collecting.pop_first()).take(count_max);
        let clients = clients.inspect(|(id, client)| {
            let tails = adoption.tails.lock().remove(id).unwrap_or_default();
            for (epoch, tail) in tails {
                self.takeover.add_unconfirmed_tail(now, client, epoch, tail);
            }
            self.dispatcher.on_adopted(now, client);
        });
        clients.map(|(id, client)| (id, self.takeover.admit(now, &client))).collect()
    }

    fn is_unused(&self, client: &ClientId) -> bool {
        self.takeover.epoch_of(client).is_some_and(|epoch| self.takeover.inheritance().has(client, epoch))
    }

    fn reserve_unused(&self, owner: NodeId) -> Vec<ClientId> {
        self.clients.in_bulk(|| self.takeover.reserve_unused(owner))
    }

    fn is_reserved(&self, client: &ClientId) -> bool {
        self.clients.find(client).is_some_and(|client| client.state.lock().is_reserved)
    }

    fn unused(&self, owner: NodeId) -> Vec<(ClientId, Stamp)> {
        self.clients.in_bulk(|| {
            let mut sessions = self.takeover.inheritance().sessions(owner);
            sessions.retain(|(client, epoch)| self.takeover.epoch_of(client) == Some(*epoch));
            sessions
        })
    }

    fn reserved(&self, owner: NodeId) -> Vec<(ClientId, Stamp)> {
        self.clients.in_bulk(|| {
            let mut sessions = self.takeover.inheritance().sessions(owner);
            sessions.retain(|(client, _)| self.is_reserved(client));
            sessions
        })
    }

    fn end_reservation(&self, owner: NodeId) {
        self.takeover.end_reservation(owner);
    }

    fn keep_delayed(&self, owner: NodeId) {
        self.adoption(owner).inspect(|adoption| adoption.delayed.lock().clear());
    }

    fn local_messages(&self, through: u64, moved: &BTreeSet<ClientId>) -> Vec<LocalMessages> {
        self.clients.in_bulk(|| self.left_behind(through, moved)).unwrap_or_default()
    }

    fn add_local_messages(&self, now: Instant, owner: NodeId, sessions: Vec<LocalMessages>) -> Option<u64> {
        let _transaction = self.context.transaction();
        let mut tails = Vec::new();
        for LocalMessages { client, epoch, mut messages } in sessions {
            self.takeover.inheritance().leave_out_logged(owner, &client, &mut messages);
            // The owner may still restart, and the publisher then sends the message again.
            if messages.queue.iter().any(|copy| copy.message.qos() == Qos::ExactlyOnce) {
                return None;
            }
            if !messages.queue.is_empty() {
                tails.push((self.clients.find(&client)?, epoch, messages));
            }
        }
        let stays = |client: &Client| client.with_state(|state| state.is_here() && state.is_at_rest());
        for (client, epoch, messages) in tails {
            stays(&client).then(|| self.takeover.add_unconfirmed_tail(now, &client, epoch, messages))?;
            // The session may have left meanwhile.
            stays(&client).then_some(())?;
        }
        Some(self.context.ticket().number())
    }

    fn give_up(
        &self,
        now: Instant,
        through: u64,
        moved: &BTreeSet<ClientId>,
        passed: &BTreeSet<(ClientId, MessageId)>,
    ) -> Result<(), RestartReason> {
        self.clients.in_bulk(|| {
            let kept = self.clients.select(|_, client| !moved.contains(client.id()));
            let moved = if seeded_bugs::has(Bug::MovedSessionKept) { &BTreeSet::new() } else { moved };
            if !self
                .left_behind(through, moved)?
                .iter()
                .flat_map(LocalMessages::ids)
                .all(|it| passed.contains(&it))
            {
                return Err(RestartReason::MessageLeftBehind);
            }
            if kept
                .iter()
                .any(|it| matches!(it.state.lock().rare.moving.as_deref(), Some(Moving::Arriving { .. })))
            {
                return Err(RestartReason::ArrivingSession);
            }
            moved
                .iter()
                .filter_map(|id| self.clients.find(id))
                .for_each(|it| self.takeover.give_up(now, &it));
            for clients in kept.chunks(Holds::SLICE_MAX) {
                let _transaction = self.context.transaction();
                self.clients.holds().await_hand_back(clients);
            }
            let _transaction = self.context.transaction();
            self.delayed.give_up();
            Ok(())
        })
    }

    fn close_clients(&self) {
        self.clients.in_bulk(|| {
            let clients = self.clients.select(|_, client| !client.is_worker());
            clients.iter().for_each(|client| client.abandon(self.context.isolation_cause()));
        });
    }

    fn set_owner_alive(&self, owner: NodeId, is_alive: bool) {
        self.takeover.inheritance().set_owner_alive(owner, is_alive);
        if is_alive {
            self.give_delayed_back(owner);
            self.report_outlived(owner);
        }
    }

    fn set_redirected(&self, owner: NodeId, origins: &BTreeSet<NodeId>) {
        self.takeover.inheritance().set_redirected(owner, origins);
    }

    fn note_received(&self, owner: NodeId, messages: Vec<MessageId>) {
        self.takeover.inheritance().note_received(owner, messages);
    }

    fn end_adoption(&self, now: Instant, owner: NodeId, is_superseded: bool) -> Vec<(ClientId, Stamp)> {
        self.clients.in_bulk(|| {
            let _adoption = self.adoptions.lock().remove(&owner);
            self.takeover.end_reservation(owner);
            let mut sessions = self.takeover.inheritance().forget(owner);
            if is_superseded {
                sessions.drain(..).for_each(|(client, epoch)| self.takeover.end_unused(now, &client, epoch));
            }
            sessions
        })
    }

    fn expect_copies(&self) {
        self.clients.holds().expect_copies();
    }

    fn stop_expecting_copies(&self, now: Instant) {
        let _transaction = self.context.transaction();
        self.clients.holds().stop_expecting(now);
    }

    fn keep_adoptions(&self, bytes: Vec<u8>) {
        self.store_adoptions(bytes);
    }

    fn store_adoptions(&self, bytes: Vec<u8>) -> Option<u64> {
        Some(self.context.disk()?.push(Write::Adoptions(bytes)).number())
    }
}
