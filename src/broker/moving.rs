//! Sessions on their way to and from other nodes: what the cluster asks the broker for.
//!
//! A session that leaves stays here until the other node has it, and collects messages meanwhile; a session that
//! arrives collects what comes here directly. Messages that came both ways are known by their ids.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dashmap::Entry;
use tracing::debug;

use super::Broker;
use super::client::{Client, Generation, State};
use super::keeping::on_disk;
use super::publish::Burst;
use super::timers::Due;
use crate::cluster::{
    Applicant, Arrived, MoveId, NodeId, NotInstalled, Sessions, Stamp, TakeoverReply, TakeoverRequest,
    WillReplica,
};
use crate::codec::ReasonCode;
use crate::log_position::LogPosition;
use crate::message::MessageId;
use crate::metrics::{Arrival, Departure, DropReason, FromLabel};
use crate::seeded_bugs::{self, Bug};
use crate::session::{
    Absent, ClientId, Closing, Expiry, Joined, Place, Remains, Session, Settings, Snapshot, Subscription,
};

/// A session that has moved, or is about to. What is noted here is a part of its queue, and as bounded as that.
#[derive(Debug)]
pub(super) enum Moving {
    /// On its way elsewhere.
    Leaving {
        id: MoveId,
        /// How many messages were queued since.
        since: usize,
        /// The move is off, but the other node may not know that yet.
        is_off: bool,
    },
    /// Elsewhere, and known to be. What still comes here is collected for it. The client may have another session here.
    Withdrawn {
        /// How many messages were queued that have not been sent there.
        since: usize,
        /// What was sent there since, the disk here has as long as somebody holds this.
        remains: Option<Arc<dyn Remains>>,
    },
    /// Here, but its tail is not.
    Arriving {
        /// How many messages came here directly and were queued.
        direct: usize,
    },
    /// Elsewhere, and nothing is collected any more. What is still sent here has been sent there, too.
    Gone,
}

/// Messages of the tail whose other copy has not come here directly yet. It will soon, and is not to be delivered.
#[derive(Debug)]
pub(super) struct Expected {
    names: BTreeSet<MessageId>,
    until: Instant,
}

/// Messages of the queue of a session that arrives whose second copies are expected at most.
const EXPECTED_QUEUED_MAX: usize = 4_096;
/// How long a second copy is expected: longer than a peer that lives can hold it up.
const EXPECTED_MAX: Duration = Duration::from_secs(30);

impl State {
    /// Whether the session is to be treated as one of this node's.
    pub(super) fn is_at_rest(&self) -> bool {
        match self.moving.as_deref() {
            None | Some(Moving::Leaving { is_off: true, .. }) => true,
            Some(
                Moving::Leaving { is_off: false, .. }
                | Moving::Withdrawn { .. }
                | Moving::Arriving { .. }
                | Moving::Gone,
            ) => false,
        }
    }

    /// Whether this is the client's session at this node, be it on its way from or to another one.
    pub(super) fn is_here(&self) -> bool {
        !self.ended && !matches!(self.moving.as_deref(), Some(Moving::Withdrawn { .. }))
    }

    /// Whether this message is in the session already, because it came with the tail.
    pub(super) fn takes_expected(&mut self, now: Instant, name: Option<MessageId>) -> bool {
        let Some(expected) = &mut self.expected else { return false };
        let is_known = name.is_some_and(|name| expected.names.remove(&name));
        if expected.names.is_empty() || expected.until <= now {
            self.expected = None;
        }
        is_known
    }

    /// Whether nothing of the session is on its way from or to another node, not even by a move that is off.
    pub(super) fn is_whole(&self) -> bool {
        matches!(self.moving.as_deref(), None | Some(Moving::Leaving { is_off: true, .. }))
    }

    pub(super) fn is_leaving(&self) -> bool {
        matches!(self.moving.as_deref(), Some(Moving::Leaving { is_off: false, .. }))
    }

    /// Whether the session is elsewhere, and what comes here is there already.
    pub(super) fn has_gone(&self) -> bool {
        matches!(self.moving.as_deref(), Some(Moving::Gone))
    }

    /// When the Will is published that waits, if there is one.
    pub(super) fn will_at(&self) -> Option<Instant> {
        self.pending_will.as_ref()?.at
    }

    /// A message was put into the session's queue.
    pub(super) fn note_queued(&mut self) {
        match self.moving.as_deref_mut() {
            None | Some(Moving::Gone) => {}
            // More than there are when some were dropped to make room: then all are new.
            Some(
                Moving::Leaving { since: new, .. }
                | Moving::Withdrawn { since: new, .. }
                | Moving::Arriving { direct: new },
            ) => *new += 1,
        }
    }

    /// Sets out for elsewhere. The same move has the same snapshot whenever it is asked for: what has been queued
    /// since it began follows as the tail. `elsewhere_since`: the session is to join one there, whose client connected
    /// at that time.
    fn leave(&mut self, now: Instant, id: MoveId, elsewhere_since: Option<Instant>) -> Snapshot {
        let since = match self.moving.as_deref() {
            Some(Moving::Leaving { id: known, since, .. }) if *known == id => *since,
            _ => 0,
        };
        self.session.collect();
        let mut snapshot = match elsewhere_since {
            Some(elsewhere_since) => self.session.snapshot_to_join(elsewhere_since),
            None => self.session.snapshot(),
        };
        let left = |at: Instant| at.saturating_duration_since(now);
        snapshot.will = self.pending_will.as_ref().and_then(|it| Some((it.will.clone(), left(it.at?))));
        snapshot.outstanding = self.replays.as_ref().map_or_else(Vec::new, |replays| replays.outstanding());
        snapshot.ends_in = self.ends_at.map(left);
        snapshot.leave_out_newest(since);
        snapshot.set_stored_as(self.stored().map_or(0, |(_, number)| number));
        self.moving = Some(Box::new(Moving::Leaving { id, since, is_off: false }));
        snapshot
    }

    /// Another node has everything but the newest `count` messages of the queue.
    fn hand_over(&mut self, count: usize) {
        let moved = self.session.hand_over(count);
        self.waiting.account().remove(Departure::Moved, moved);
    }

    fn is_leaving_by(&self, id: MoveId) -> bool {
        matches!(self.moving.as_deref(), Some(Moving::Leaving { id: known, .. }) if *known == id)
    }

    /// Copies of these messages may still come, though the client has them or gets them otherwise.
    fn expect(&mut self, now: Instant, mut names: BTreeSet<MessageId>) {
        if names.is_empty() {
            return;
        }
        let until = now + EXPECTED_MAX;
        let expected =
            self.expected.get_or_insert_with(|| Box::new(Expected { names: BTreeSet::new(), until }));
        expected.names.append(&mut names);
        expected.until = until;
    }
}

/// When the session ends if its client does not come.
pub(super) fn end_of(now: Instant, snapshot: &Snapshot) -> Option<Instant> {
    match (snapshot.ends_in, snapshot.expiry) {
        (Some(left), _) => now.checked_add(left),
        (None, Expiry::After(time)) => now.checked_add(time),
        (None, Expiry::AtClose) => Some(now),
        (None, Expiry::Never) => None,
    }
}

/// While a session arrives: everything that it had has room.
fn no_limits() -> Arc<Settings> {
    Arc::new(Settings { queue_len_max: usize::MAX, queue_bytes_max: usize::MAX, ..Settings::default() })
}

impl Sessions for Broker {
    fn last_packets(&self, client: &ClientId) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        let mut last_packets = Broker::last_packets(self, client, None)?;
        Some(Box::pin(async move { last_packets.handled().await }))
    }

    fn yield_session(&self, now: Instant, wish: &TakeoverRequest) -> TakeoverReply {
        let known = self.client(wish.client.as_str());
        let is_anothers = |client: &Arc<Client>| {
            client.with_state(|state| {
                state.is_here() && self.is_kept_from_applicant(state.session.user(), &wish.by)
            })
        };
        if known.as_ref().is_some_and(is_anothers) {
            debug!(client = %wish.client, to = %wish.id.to.short(), "the session belongs to another user: it stays");
            return TakeoverReply::NotTheirs;
        }
        self.void_last_will_before(now, &wish.client, wish.epoch);
        let Some(client) = self.client(wish.client.as_str()) else { return TakeoverReply::Nothing };
        let _last_publishes = self.last_publishes(&client);
        let _turn = self.turn();
        let is_in_doubt = self.is_in_doubt(now);
        let mut burst = Burst::default();
        let from = client.with_state(|state| state.address());
        let (yielded, was_connected, farewell, generation) = client.with_state(|state| {
            if !state.is_here() {
                return (TakeoverReply::Nothing, false, None, state.generation);
            }
            let is_old = wish.epoch <= state.epoch && (wish.joins || !seeded_bugs::has(Bug::OldClaimWins));
            if is_old {
                return (TakeoverReply::Newer(state.epoch), false, None, state.generation);
            }
            let continues = !wish.clean && state.session.is_persistent();
            let was_connected = state.is_connected();
            let closing = Closing::TakenOver { continues };
            let farewell = state.detach(now, closing, Some(ReasonCode::SessionTakenOver));
            if !continues {
                return (TakeoverReply::Nothing, was_connected, farewell, state.generation);
            }
            if let Some(farewell) = &farewell {
                state.ends_at = farewell.ends_at;
            }
            if is_in_doubt {
                state.session.doubt();
            }
            let elsewhere_since = wish.joins.then(|| self.began(now, wish.epoch)).flatten();
            let snapshot = Box::new(state.leave(now, wish.id, elsewhere_since));
            (TakeoverReply::Session(snapshot, state.epoch), was_connected, farewell, state.generation)
        });
        if was_connected {
            debug!(client = %client.id(), "connection taken over by another node");
            self.metrics.incidents.on_takeover(client.id().as_str(), from, None);
            self.metrics.connections.dec();
        }
        if let Some((will, _)) = farewell.and_then(|farewell| farewell.will) {
            self.publish_will(now, client.id(), &will, &mut burst);
        }
        if matches!(yielded, TakeoverReply::Nothing) {
            self.end_session(now, &client, generation, &mut burst);
        }
        self.flush(&mut burst);
        self.tell_will(now, client.id());
        drop(client.with_state(State::end_will));
        yielded
    }

    fn keep_session(&self, now: Instant, client: &ClientId, id: MoveId) {
        let Some(client) = self.client(client.as_str()) else { return };
        let (ends_at, generation) = client.with_state(|state| {
            if let Some(Moving::Leaving { id: known, is_off, .. }) = state.moving.as_deref_mut()
                && *known == id
            {
                *is_off = true;
                state.session.stay();
            }
            (state.ends_at, state.generation)
        });
        self.note_doubt();
        if let Some(at) = ends_at {
            self.timers.lock().add(at, &client, generation, Due::SessionEnd);
        }
        // Who holds its Will has seen the claim and takes it for void.
        self.tell_will(now, client.id());
    }

    fn withdraw_session(
        &self,
        now: Instant,
        client: &ClientId,
        id: MoveId,
        epoch: Stamp,
    ) -> Option<LogPosition> {
        let client = self.client(client.as_str())?;
        let filters = client.with_state(|state| {
            let is_known = state.is_leaving_by(id) && state.epoch == epoch;
            if state.ended || state.is_connected() || !is_known {
                return None;
            }
            let Some(Moving::Leaving { since, .. }) = state.moving.take().map(|moving| *moving) else {
                return None;
            };
            state.moving = Some(Box::new(Moving::Withdrawn { since, remains: None }));
            state.hand_over(since);
            self.take_will(state); // It has gone with the session.
            Some(state.session.subscriptions().map(|it| it.filter).collect::<Vec<_>>())
        })?;
        // From here on the client can begin another session here, or come back with this one.
        self.withdrawn.lock().insert(id, Arc::clone(&client));
        self.clients.remove_if(client.id(), |_, found| Arc::ptr_eq(found, &client));
        self.metrics.sessions.dec();
        self.tell_gone(now, client.id(), epoch);
        for filter in &filters {
            self.subscriptions.stop_counting(&client, filter);
            self.align_routes(filter);
        }
        self.cluster.as_ref().map(|cluster| cluster.routing().position())
    }

    fn take_collected(&self, id: MoveId) -> Snapshot {
        self.collected(id, false)
    }

    fn end_collecting(&self, id: MoveId, epoch: Stamp, missing: BTreeSet<NodeId>) -> Snapshot {
        let client = self.withdrawn.lock().get(&id).map(Arc::clone);
        if let Some(client) = client {
            let (subscriptions, user) = client
                .with_state(|state| (state.session.subscriptions().collect(), state.session.user().cloned()));
            // First, so that nothing falls between the two; what comes both ways is known by its id.
            let room = self.away_limits.queue_len_max;
            self.departed.note(client.id(), (epoch, user), subscriptions, missing, room);
        }
        self.collected(id, true)
    }

    fn missing(&self) -> Vec<NodeId> {
        self.departed.missing()
    }

    fn on_heard_out(&self, peer: NodeId) {
        self.departed.on_heard_out(peer);
    }

    fn read_waiting(&self, session: u64, places: Vec<u64>, then: Box<dyn FnOnce(Snapshot) + Send>) {
        let Some(store) = &self.store else { return };
        let metrics = Arc::clone(&self.metrics);
        store.read(session, places, move |copies| {
            // What has gone from the queue meanwhile was counted then.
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
        let _turn = self.turn();
        let arrived: Vec<Snapshot> = arrived.into_iter().map(|(_, snapshot)| snapshot).collect();
        let mut snapshots = arrived.into_iter();
        let known = self.client(client.as_str()).filter(|client| client.with_state(|state| state.is_here()));
        let (client, mut position) = match known {
            Some(client) => {
                let user = client.with_state(|state| state.session.user().cloned());
                let is_foreign =
                    |snapshot: &Snapshot| self.is_kept_from(snapshot.user.as_ref(), user.as_deref());
                if snapshots.as_slice().iter().any(is_foreign) {
                    return Err(NotInstalled); // It stays with whoever has sent it.
                }
                self.stay_under(&client, epoch);
                (client, None)
            }
            None => {
                // What a session has left behind waits for that one to be found.
                let base = snapshots.next().filter(Snapshot::is_session).ok_or(NotInstalled)?;
                self.install(now, client, epoch, base)?
            }
        };
        for mut snapshot in snapshots {
            self.withhold_from(&client, &mut snapshot);
            // Its client has not made any here, so it goes on with those that it had.
            if self.has_only_automatic(&client) {
                position = position.max(self.subscribe_again(&client, &snapshot.subscriptions));
                self.resume_replays(now, &client, std::mem::take(&mut snapshot.outstanding));
            }
            self.join(now, &client, snapshot, Place::Before);
        }
        self.metrics.takeovers.get_or_create(&FromLabel { from: "remote" }).inc();
        Ok(position)
    }

    fn add_tail(&self, now: Instant, client: &ClientId, mut tail: Snapshot) -> Option<Snapshot> {
        if seeded_bugs::has(Bug::TailLost) {
            return None;
        }
        let _turn = self.turn();
        let is_theirs = |state: &State| {
            state.is_here()
                && !self.is_kept_from(tail.user.as_ref(), state.session.user().map(|user| &**user))
        };
        match self.client(client.as_str()).filter(|client| client.with_state(|state| is_theirs(state))) {
            Some(client) => {
                self.withhold_from(&client, &mut tail);
                self.join(now, &client, tail, Place::Behind);
            }
            None => return Some(tail),
        }
        None
    }

    fn when_kept(&self, client: &ClientId, then: Box<dyn FnOnce() + Send>) {
        match self.client(client.as_str()) {
            Some(client) => self.call_when_kept(&client, then),
            None => then(),
        }
    }

    fn end_arrival(&self, client: &ClientId, is_whole: bool) {
        if !is_whole {
            self.note_doubt();
        }
        if let Some(client) = self.client(client.as_str()) {
            client.with_state(|state| {
                if matches!(state.moving.as_deref(), Some(Moving::Arriving { .. })) {
                    state.moving = None;
                    if !state.has_been_connected() {
                        state.session.set_limits(&self.away_limits);
                    }
                }
                if !is_whole {
                    // What it misses may have come here as well, and be acknowledged before it comes again.
                    state.session.doubt();
                }
            });
        }
    }

    fn has(&self, client: &ClientId) -> bool {
        self.client(client.as_str()).is_some_and(|client| client.with_state(|state| state.is_here()))
    }

    fn epoch_of(&self, client: &ClientId) -> Option<Stamp> {
        let client = self.client(client.as_str())?;
        client.with_state(|state| (state.is_here() && !state.is_leaving()).then_some(state.epoch))
    }

    fn owner_of(&self, client: &ClientId) -> Applicant {
        self.client(client.as_str()).map_or(Applicant::Unsaid, |client| self.owner_of_session(&client))
    }

    fn on_seen_elsewhere(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        self.void_last_will_before(now, client, epoch);
    }

    fn has_ended_before(&self, client: &ClientId, epoch: Stamp) -> bool {
        let clean_since = self
            .client(client.as_str())
            .and_then(|client| client.with_state(|state| state.clean_since.clone()));
        clean_since.is_some_and(|since| epoch < *since)
    }

    fn will_replica(&self, now: Instant, client: &ClientId) -> Option<WillReplica> {
        self.bequest_of(now, client)
    }

    fn publish_held_will(&self, now: Instant, client: &ClientId, bytes: &[u8]) {
        self.publish_bequest(now, client, bytes);
    }

    fn disarm_will(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        self.disarm(now, client, epoch);
    }

    fn held(&self) -> Vec<(ClientId, Stamp)> {
        self.sessions_that(|state| !state.is_leaving())
    }

    fn all(&self) -> Vec<(ClientId, Stamp)> {
        [self.sessions_that(|_| true), self.last_wills()].concat()
    }
}

impl Broker {
    fn collected(&self, id: MoveId, is_over: bool) -> Snapshot {
        let _turn = self.turn();
        let client = {
            let mut withdrawn = self.withdrawn.lock();
            if is_over { withdrawn.remove(&id) } else { withdrawn.get(&id).map(Arc::clone) }
        };
        let Some(client) = client else { return Snapshot::of_queue([]) };
        let (tail, subscriptions): (_, Vec<Subscription>) = client.with_state(|state| {
            let stored = state.stored().map(|(store, session)| (Arc::clone(store), session));
            let Some(Moving::Withdrawn { since, remains }) = state.moving.as_deref_mut() else {
                return (Snapshot::of_queue([]), Vec::new());
            };
            let tail = Snapshot::of_queue(state.session.newest(std::mem::take(since)));
            let mut tail = tail.of_user(state.session.user().cloned());
            if !tail.queue.is_empty() {
                *remains = remains.take().or_else(|| stored.map(on_disk));
                tail.remains.extend(remains.clone());
            }
            let is_held = remains.is_some();
            state.hand_over(0);
            if !is_over {
                return (tail, Vec::new());
            }
            if is_held {
                state.leave_on_disk();
            }
            (state.moving, state.ended) = (Some(Box::new(Moving::Gone)), true);
            (tail, state.session.subscriptions().collect())
        });
        for subscription in &subscriptions {
            self.remove_subscription(&client, &subscription.filter);
        }
        tail
    }

    fn sessions_that(&self, is_wanted: impl Fn(&State) -> bool) -> Vec<(ClientId, Stamp)> {
        let clients: Vec<Arc<Client>> = self.clients.iter().map(|entry| Arc::clone(entry.value())).collect();
        let epoch = |client: &Arc<Client>| {
            client.with_state(|state| {
                let is_held = state.is_here() && is_wanted(state);
                is_held.then(|| (state.session.client_id().clone(), state.epoch))
            })
        };
        clients.iter().filter_map(epoch).collect()
    }

    /// Whether the client's session is here, so that nobody has to be asked for it.
    pub(super) fn has_session(&self, client: &ClientId) -> bool {
        self.client(client.as_str())
            .is_some_and(|client| client.with_state(|state| state.is_here() && state.is_at_rest()))
    }

    /// The session here gets this epoch, if that is higher: its client has come for it. Whoever wanted it before may have what it
    /// was sent, but does not take this one away any more.
    fn stay_under(&self, client: &Client, epoch: Stamp) {
        let is_higher = client.with_state(|state| {
            if epoch <= state.epoch {
                return false;
            }
            state.epoch = epoch;
            state.on_other_head();
            if let Some(Moving::Leaving { is_off, .. }) = state.moving.as_deref_mut() {
                *is_off = true;
                state.session.stay();
            }
            true
        });
        if is_higher && let Some(cluster) = &self.cluster {
            self.note_doubt();
            cluster.session_registry().note_session(client.id(), epoch);
        }
    }

    /// The session of this epoch is not here any more.
    pub(super) fn tell_gone(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        if let Some(cluster) = &self.cluster {
            cluster.publish_order().forget_session(client, epoch);
        }
        self.tell_will(now, client);
    }

    /// Makes a session out of what another node had. It has no connection and gets its tail yet.
    fn install(
        &self,
        now: Instant,
        id: &ClientId,
        epoch: Stamp,
        mut snapshot: Snapshot,
    ) -> Result<(Arc<Client>, Option<LogPosition>), NotInstalled> {
        let ends_at = end_of(now, &snapshot);
        let will = snapshot.will.take();
        let subscriptions = snapshot.subscriptions.clone();
        let outstanding = std::mem::take(&mut snapshot.outstanding);
        let mut session = Session::from_snapshot(id.clone(), snapshot, &no_limits());
        // The node that had it may be killed before it has written down that it has it no more.
        session.doubt();
        self.note_doubt();
        // Their publishers' nodes may have sent them here as well, for other clients, and they may be still under way.
        let names = session.newest_ids(EXPECTED_QUEUED_MAX);
        let client = Arc::new(Client::new(session, self.new_kept(), &self.metrics));
        let generation = client.with_state(|state| {
            state.epoch = epoch;
            state.ends_at = ends_at;
            state.waiting.account().add(Arrival::Moved, state.session.pending());
            state.moving = Some(Box::new(Moving::Arriving { direct: 0 }));
            state.expect(now, names);
            if let Some((will, left)) = will {
                self.keep_will(state, will, now.checked_add(left));
            }
            state.generation
        });
        let is_listed = match self.clients.entry(id.clone()) {
            Entry::Occupied(_) => false,
            Entry::Vacant(place) => {
                place.insert(Arc::clone(&client));
                true
            }
        };
        if !is_listed {
            // Another connection of the same name was faster, and is to have it.
            client.with_state(|state| state.hand_over(0));
            return Err(NotInstalled);
        }
        client.with_state(State::on_listed);
        if let Some(cluster) = &self.cluster {
            cluster.session_registry().note_session(id, epoch);
        }
        self.metrics.sessions.inc();
        let position = self.subscribe_again(&client, &subscriptions);
        self.resume_replays(now, &client, outstanding);
        self.set_timers(&client, generation);
        self.tell_will(now, id);
        Ok((client, position))
    }

    /// For a session that is here and has never had a connection here.
    pub(super) fn set_timers(&self, client: &Arc<Client>, generation: Generation) {
        let (will_at, ends_at) = client.with_state(|state| (state.will_at(), state.ends_at));
        let mut timers = self.timers.lock();
        if let Some(at) = will_at {
            timers.add(at, client, generation, Due::Will);
        }
        if let Some(at) = ends_at {
            timers.add(at, client, generation, Due::SessionEnd);
        }
    }

    /// Makes the subscriptions that a client has made at another node. Returns the position at which peers know their
    /// routes.
    pub(super) fn subscribe_again(
        &self,
        client: &Arc<Client>,
        subscriptions: &[Subscription],
    ) -> Option<LogPosition> {
        let durable = client.with_state(|state| state.session.is_persistent());
        let mut position = None;
        for subscription in subscriptions {
            let is_made = self.subscriptions.add(client, subscription, durable).is_ok();
            let is_kept = client.with_state(|state| {
                if is_made && !state.ended {
                    state.session.on_granted(subscription);
                } else {
                    state.session.on_removed(&subscription.filter);
                }
                !state.ended
            });
            if is_made && !is_kept {
                self.subscriptions.remove(client, &subscription.filter);
            }
            if is_made && is_kept {
                self.count_subscription(&subscription.filter, 1);
                let known_at = self.align_routes(&subscription.filter);
                position = position.max(known_at[usize::from(durable)]);
            }
        }
        position
    }

    /// Another session of the client, or the tail of one, joins the one that is here. While that is still arriving, what
    /// came here directly stays behind: the tail has everything that was sent before it, in order.
    fn join(&self, now: Instant, client: &Arc<Client>, other: Snapshot, place: Place) {
        client.with_state(|state| {
            let (arriving, place) = match state.moving.as_deref() {
                Some(Moving::Arriving { direct }) => (Some(*direct), place),
                // What has left cannot be added to, so it goes with the tail.
                Some(Moving::Leaving { .. } | Moving::Withdrawn { .. }) => (None, Place::Last),
                None | Some(Moving::Gone) => (None, place),
            };
            let (session, out) = state.session_and_outbox();
            let Joined { expected, direct: still_direct, came, added, doubled, left_out } =
                session.join(other, arriving.unwrap_or_default(), place, out);
            session.on_drained(now, out);
            match state.moving.as_deref_mut() {
                Some(Moving::Arriving { direct }) => *direct = still_direct,
                Some(Moving::Leaving { since, .. } | Moving::Withdrawn { since, .. }) => *since += added,
                None | Some(Moving::Gone) => {}
            }
            state.expect(now, expected);
            state.waiting.account().add(Arrival::Moved, came + left_out);
            state.waiting.on_dropped(DropReason::SessionEnded, left_out);
            match arriving {
                // Of one session that moves, each message was meant to come once, on whichever way.
                Some(_) => state.waiting.account().remove(Departure::Doubled, doubled),
                None => state.waiting.on_dropped(DropReason::Doubled, doubled),
            }
        });
        client.flush();
    }

    /// When a session of this epoch was given its connection, by the nodes' clocks.
    fn began(&self, now: Instant, epoch: Stamp) -> Option<Instant> {
        let ago = self.cluster.as_ref()?.context().stamp().unix_ms().saturating_sub(epoch.unix_ms());
        now.checked_sub(Duration::from_millis(ago))
    }
}
