//! Sessions and their connections: CONNECT, takeover on this node, the end of a connection, the end of a session.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dashmap::Entry;
use tracing::debug;

use super::Broker;
use super::LastPackets;
use super::client::{Client, Generation, PendingWill, State, Wire};
use super::publish::Burst;
use super::settings::SessionsSettings;
use super::timers::Due;
use crate::cluster::{Claim, Claimant, Demand, Stamp};
use crate::codec::ReasonCode;
use crate::metrics::{Departure, DropReason, FromLabel};
use crate::session::{ClientId, Closing, Farewell, Negotiated, Session, Will};

/// How long what is due for a session waits that is on its way elsewhere.
const MOVE_PAUSE: Duration = Duration::from_secs(1);

/// A connection that lived no longer may have been one of several of its client, at several nodes at once.
const BRIEF: Duration = Duration::from_secs(10);
/// How long after such a one the other nodes are told whose session is here, so that those of them that have one, too,
/// hand it over.
const ANNOUNCE_PAUSE: Duration = Duration::from_secs(1);

/// What the end of a session is counted as in a burst, and that of each of its subscriptions.
const SESSION_WORK: usize = 10;
const SUBSCRIPTION_WORK: usize = 10;

/// Why a client does not get its session at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotYet {
    /// The session has set out for another node in this moment: claim it.
    OnItsWay,
    /// The session belongs to another user.
    NotTheirs,
    /// The client has another connection whose last packets are not handled: see [`Broker::last_packets`].
    Unheard,
}

/// How a client comes to its session.
#[derive(Clone, Copy, Default)]
struct Terms<'a> {
    /// The session was claimed from other nodes.
    has_claimed: bool,
    /// The epoch of the connection, unless that is new.
    epoch: Option<Stamp>,
    /// Any other connection of the client is heard first, but for the one that this was about.
    hears: Option<Option<&'a LastPackets>>,
}

/// A connection that has its session.
pub struct Attached {
    /// The client.
    pub client: Arc<Client>,
    /// Which of its connections this is.
    pub generation: Generation,
}

impl Broker {
    /// Gives an accepted client its session and appends CONNACK and what it had not acknowledged. An older
    /// connection of the same client is closed with 0x8E [MQTT5-3.1.4-3]. In a cluster for clients whose session was
    /// claimed.
    ///
    /// # Errors
    /// 0x87: the session belongs to another user.
    pub fn connect(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        burst: &mut Burst,
    ) -> Result<Attached, ReasonCode> {
        self.connect_claimed(now, negotiated, wire, None, burst)
    }

    /// The same for a client that has left, or may have connected elsewhere since: another connection that is newer than the epoch of
    /// its claim keeps the session.
    ///
    /// # Errors
    /// The same.
    pub fn connect_under(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        claim: &Claim,
        burst: &mut Burst,
    ) -> Result<Attached, ReasonCode> {
        self.connect_claimed(now, negotiated, wire, claim.epoch(), burst)
    }

    fn connect_claimed(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        epoch: Option<Stamp>,
        burst: &mut Burst,
    ) -> Result<Attached, ReasonCode> {
        let terms = Terms { has_claimed: true, epoch, hears: None };
        loop {
            match self.connect_by(now, negotiated, wire, terms, burst) {
                Ok(attached) => return Ok(attached),
                Err(NotYet::NotTheirs) => return Err(ReasonCode::NotAuthorized),
                Err(NotYet::OnItsWay | NotYet::Unheard) => {}
            }
        }
    }

    /// The same for one whose session is here. `None` when it has set out for another node in this moment: claim it.
    pub fn connect_here(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        burst: &mut Burst,
    ) -> Option<Attached> {
        self.connect_by(now, negotiated, wire, Terms::default(), burst).ok()
    }

    /// Gives a client its session unless another connection of it has last packets that are not handled. `heard` are those that
    /// were waited for last.
    ///
    /// # Errors
    /// The step that comes before.
    pub fn connect_behind(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        heard: Option<&LastPackets>,
        burst: &mut Burst,
    ) -> Result<Attached, NotYet> {
        self.connect_by(now, negotiated, wire, Terms { hears: Some(heard), ..Terms::default() }, burst)
    }

    fn connect_by(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        terms: Terms<'_>,
        burst: &mut Burst,
    ) -> Result<Attached, NotYet> {
        let _turn = self.turn();
        loop {
            let known = self.clients.get(&negotiated.client_id).map(|entry| Arc::clone(entry.value()));
            let attached = match known {
                Some(client) => self.take_over(now, &client, negotiated, wire, terms, burst)?,
                None => self.start_session(now, negotiated, wire, terms),
            };
            if let Some(attached) = attached {
                burst.touch(&attached.client);
                self.on_member_back(now, &attached.client, burst);
                self.subscribe_automatically(now, &attached, burst);
                // Behind those that are new or start again.
                self.continue_replays(now, &attached.client, attached.generation);
                self.metrics.connections.inc();
                self.metrics.connects.inc();
                self.void_last_will(&negotiated.client_id);
                if let Some(cluster) = &self.cluster {
                    let epoch = attached.client.with_state(|state| state.epoch);
                    cluster.takeover().note_connected(&negotiated.client_id, epoch);
                    self.tell_will(now, &negotiated.client_id);
                }
                self.hold_answer(&attached.client, attached.generation);
                if !negotiated.is_assigned() {
                    self.count_connect(now, negotiated);
                }
                return Ok(attached);
            }
        }
    }

    /// Waits until this node may let clients in: what they publish before it knows the other nodes' subscribers would not
    /// reach those.
    pub async fn caught_up(&self) {
        if let Some(cluster) = &self.cluster {
            cluster.caught_up().await;
        }
    }

    /// Whether a client that may connect has a session elsewhere, or may have one: [`Broker::claim`] would take it from
    /// there.
    #[must_use]
    pub fn may_claim(&self, negotiated: &Negotiated) -> bool {
        self.cluster.is_some() && !negotiated.is_assigned() && !self.has_session(&negotiated.client_id)
    }

    /// Whether a CONNECT that is read now may be an old one, because this node stood still or its connection, which `came` then, had
    /// to wait.
    #[must_use]
    pub fn may_be_old(&self, now: Instant, came: Instant) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.takeover().may_be_old(now, came))
    }

    /// Whether there are nodes that [`Broker::claim`] would ask.
    #[must_use]
    pub fn has_peers_to_ask(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.takeover().has_peers_to_ask())
    }

    /// Asks the other nodes for the session of a client that may connect. `None` when nobody has to be asked: the
    /// session is here, or there can be none.
    #[must_use]
    pub fn claim(&self, negotiated: &Negotiated) -> Option<Claim> {
        self.claim_for(negotiated, Claimant::default())
    }

    /// The same for a client that does not just wait.
    #[must_use]
    pub fn claim_for(&self, negotiated: &Negotiated, claimant: Claimant) -> Option<Claim> {
        let cluster = self.cluster.as_ref().filter(|_| self.may_claim(negotiated))?;
        let by = self.applicant(negotiated.user.as_ref());
        cluster.takeover().claim_for(
            &negotiated.client_id,
            Demand { clean: negotiated.clean_start, by },
            claimant,
        )
    }

    /// `None` when another connection of the same name was faster.
    fn start_session(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        terms: Terms<'_>,
    ) -> Option<Attached> {
        let epoch = terms.epoch.or_else(|| self.stamp());
        let rights = self.rights(negotiated);
        let mut session = Session::new(negotiated);
        if self.may_be_elsewhere(now, negotiated) {
            session.doubt();
        }
        let client = Arc::new(Client::new(session, self.new_kept(), &self.metrics));
        // Attached before it can be found, so nobody sees a session without its connection.
        let generation = client.with_state(|state| {
            let generation = state.attach(Arc::clone(wire), epoch);
            state.clean_since = epoch.filter(|_| negotiated.clean_start).map(Box::new);
            state.rights = rights;
            let (session, out) = state.session_and_outbox();
            session.on_connected(now, negotiated, false, out);
            generation
        });
        match self.clients.entry(negotiated.client_id.clone()) {
            Entry::Occupied(_) => None,
            Entry::Vacant(place) => {
                place.insert(Arc::clone(&client));
                if let (Some(cluster), Some(epoch)) = (&self.cluster, epoch) {
                    cluster.session_registry().note_session(client.id(), epoch);
                }
                client.with_state(State::on_listed);
                self.metrics.sessions.inc();
                Some(Attached { client, generation })
            }
        }
    }

    /// Whether a node that was not heard may have a session which the client wants to continue.
    fn may_be_elsewhere(&self, now: Instant, negotiated: &Negotiated) -> bool {
        let cluster = self.cluster.as_ref().filter(|cluster| cluster.takeover().moves_sessions());
        !negotiated.clean_start && !negotiated.is_assigned() && cluster.is_some() && self.is_in_doubt(now)
    }

    /// Continues the client's session, or ends it and returns `None`. One that is on its way to another node is left
    /// alone, unless it was claimed from there.
    fn take_over(
        &self,
        now: Instant,
        client: &Arc<Client>,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        Terms { has_claimed, epoch, hears }: Terms<'_>,
        burst: &mut Burst,
    ) -> Result<Option<Attached>, NotYet> {
        if client.with_state(|state| self.is_anothers(state, negotiated)) {
            return Err(NotYet::NotTheirs);
        }
        let _last_publishes = self.last_publishes(client);
        let epoch = epoch.or_else(|| self.stamp());
        let rights = self.rights(negotiated);
        if let Some(rights) = rights.as_ref().filter(|_| !negotiated.clean_start) {
            self.revoke(now, client, rights, has_claimed, burst);
        }
        let taken = client.with_state(|state| {
            if !state.is_here() {
                return Ok((Err(state.generation), None, None));
            }
            if !has_claimed && !state.is_at_rest() {
                return Err(NotYet::OnItsWay);
            }
            if hears.is_some_and(|heard| state.has_last_packets(client, heard)) {
                return Err(NotYet::Unheard);
            }
            // Its time may be over, and nobody has seen to that yet.
            let is_over = state.ends_at.is_some_and(|at| at <= now);
            let continues = !negotiated.clean_start && state.session.is_persistent() && !is_over;
            let was_connected = state.is_connected();
            let from = state.address();
            let closing = Closing::TakenOver { continues };
            let mut farewell = state.detach(now, closing, Some(ReasonCode::SessionTakenOver));
            if !continues {
                return Ok((Err(state.generation), was_connected.then_some(from), farewell));
            }
            // The connection that continues the session takes it away, unless its time has come.
            let will_at = state.will_at().filter(|at| *at <= now);
            let due = self.take_will(state).zip(will_at);
            farewell = farewell.or(due.map(|due| Farewell { will: Some(due), ends_at: None }));
            if state.is_leaving() {
                state.session.stay();
                self.note_doubt();
            }
            let generation = state.attach(Arc::clone(wire), epoch.map(|epoch| epoch.max(state.epoch)));
            state.withhold(rights);
            let (session, out) = state.session_and_outbox();
            session.on_connected(now, negotiated, true, out);
            state.replays.iter_mut().for_each(|replays| replays.on_connected());
            Ok((Ok(generation), was_connected.then_some(from), farewell))
        });
        let (continued, taken_from, farewell) = taken?;
        if let Some(from) = taken_from {
            debug!(client = %client.id(), "connection taken over");
            let to = wire.arrival().map(|arrival| arrival.address);
            self.metrics.incidents.on_takeover(client.id().as_str(), from, to);
            self.metrics.connections.dec();
        }
        if let Some((will, _)) = farewell.and_then(|farewell| farewell.will) {
            self.publish_will(now, client.id(), &will, burst);
        }
        let generation = match continued {
            Ok(continued) => continued,
            Err(generation) => {
                self.end_session(now, client, generation, burst);
                return Ok(None);
            }
        };
        self.metrics.takeovers.get_or_create(&FromLabel { from: "local" }).inc();
        Ok(Some(Attached { client: Arc::clone(client), generation }))
    }

    fn stamp(&self) -> Option<Stamp> {
        self.cluster.as_ref().map(|cluster| cluster.context().stamp())
    }

    /// The connection is gone; does nothing when another one has taken its place.
    pub fn on_closed(&self, now: Instant, client: &Arc<Client>, generation: Generation) {
        if client.generation() != generation {
            return; // Whoever has taken the connection away has seen to everything.
        }
        let _last_publishes = self.last_publishes(client);
        let _turn = self.turn();
        let mut burst = Burst::default();
        let closed = client.with_state(|state| {
            if state.generation != generation {
                return None;
            }
            let mut farewell = state.detach(now, Closing::Ended, None)?;
            let delayed = farewell.will.take_if(|(_, at)| *at > now);
            // Under the same lock: the connection that continues the session takes it away again.
            let will_at = delayed.map(|(will, at)| {
                self.keep_will(state, will, Some(at));
                at
            });
            state.ends_at = farewell.ends_at;
            if farewell.will.is_some() {
                state.begin_will();
            }
            Some((farewell, will_at, state.generation))
        });
        if let Some((farewell, will_at, generation)) = closed {
            self.metrics.connections.dec();
            if let Some(at) = will_at {
                self.timers.lock().add(at, client, generation, Due::Will);
            }
            self.on_farewell(now, client, generation, farewell, &mut burst);
            self.tell_will(now, client.id());
            drop(client.with_state(State::end_will));
        }
        self.flush(&mut burst);
    }

    fn on_farewell(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        farewell: Farewell,
        burst: &mut Burst,
    ) {
        if let Some((will, _)) = farewell.will {
            self.publish_will(now, client.id(), &will, burst);
        }
        match farewell.ends_at {
            Some(at) if at <= now => return self.end_session(now, client, generation, burst),
            Some(at) => self.timers.lock().add(at, client, generation, Due::SessionEnd),
            None => {}
        }
        if self.was_brief(client) {
            self.timers.lock().add(now + ANNOUNCE_PAUSE, client, generation, Due::Announce);
        }
        self.on_member_away(now, client, burst);
    }

    fn was_brief(&self, client: &Client) -> bool {
        let Some(cluster) = self.cluster.as_ref().filter(|cluster| cluster.takeover().moves_sessions())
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
        if is_leaving || self.is_early_for_will(now, client) {
            // Whether it is still this node's to do shows when the move ends, or when the other nodes are there.
            self.timers.lock().add(now + MOVE_PAUSE, client, generation, due);
            return;
        }
        let _last_publishes = self.last_publishes(client);
        match due {
            Due::Will => {
                if self.publish_pending_will(now, client, generation, burst) {
                    self.tell_will(now, client.id());
                }
            }
            Due::SessionEnd => {
                self.note_expired(now, client, generation);
                self.end_session(now, client, generation, burst);
            }
            Due::Announce => {
                let is_due = client.with_state(|state| state.generation == generation && !state.ended);
                if let Some(cluster) = self.cluster.as_ref().filter(|_| is_due) {
                    cluster.takeover().announce_session(client.id());
                }
            }
        }
    }

    /// Ends a session that has no connection, and has had none since `generation`: its Will is published at the latest
    /// now, its subscriptions and messages go, those of shared subscriptions to other members.
    pub(super) fn end_session(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        burst: &mut Burst,
    ) {
        let (is_gone, left) = client.with_state(|state| {
            if !state.is_here() || state.generation != generation {
                // Ended by somebody else or elsewhere by now, or another connection has continued it meanwhile.
                return (!state.is_here(), None);
            }
            state.ended = true;
            let shared = state.session.take_shared();
            let pending = state.session.pending();
            let returning = state.session.keep_shared_spilled();
            if 0 < returning {
                // Should the node stop before they are given away, the session ends anew.
                (state.is_returning, state.ends_at) = (true, Some(now));
                state.on_other_head();
            }
            state.waiting.account().remove(Departure::Returned, shared.len());
            state.waiting.on_dropped(DropReason::SessionEnded, pending - returning);
            (true, Some((state.session.subscriptions().collect::<Vec<_>>(), shared, pending, state.epoch)))
        });
        let epoch = left.as_ref().map(|(.., epoch)| *epoch);
        if let Some((subscriptions, shared, pending, _)) = left {
            self.publish_pending_will(now, client, generation, burst);
            burst.spend(SESSION_WORK + subscriptions.len() * SUBSCRIPTION_WORK + pending);
            for subscription in &subscriptions {
                self.remove_subscription(client, &subscription.filter);
            }
            self.metrics.sessions.dec();
            self.dispatch_again(now, shared, burst);
            if client.with_state(|state| state.is_returning) {
                self.return_rest(client, None, 0);
            }
        }
        if is_gone {
            self.clients.remove_if(client.id(), |_, found| Arc::ptr_eq(found, client));
        }
        if let Some(epoch) = epoch {
            self.tell_gone(now, client.id(), epoch);
        }
        drop(client.with_state(State::end_will));
    }

    pub(super) fn publish_will(&self, now: Instant, client: &ClientId, will: &Will, burst: &mut Burst) {
        let publication = will.publication(now, client.as_str());
        if !self.may_still_publish(will.author(), &publication) {
            debug!(%client, "a Will is not published: the rules do not allow it any more");
            self.metrics.dropped(DropReason::NotAuthorized).inc();
            return;
        }
        burst.links().promise_room(); // Nobody can be made to wait, and the node's memory has it already.
        let outcome = self.destination(publication.topic).map(|destination| {
            self.publish(now, &destination, &publication, || will.author().cloned(), burst)
        });
        if let Some(cluster) = self.cluster.as_ref().filter(|cluster| cluster.takeover().moves_sessions()) {
            cluster.publish_order().note_publish(client);
        }
        // Nobody is there to be told.
        if let Err(reason) | Ok(reason @ ReasonCode::QuotaExceeded) = outcome {
            debug!(%client, ?reason, "a Will is not published");
        }
    }

    /// Publishes the Will that waits, unless the client has had another connection since. False when there is none.
    fn publish_pending_will(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        burst: &mut Burst,
    ) -> bool {
        let (will, late) = client.with_state(|state| {
            // Its client has had no connection in this life of the node.
            let late = (!state.has_been_connected()).then_some(state.epoch);
            (if state.generation == generation { self.take_will(state) } else { None }, late)
        });
        match (&will, late) {
            (Some(will), Some(epoch)) => self.publish_late_will(now, client.id(), epoch, will, burst),
            (Some(will), None) => self.publish_will(now, client.id(), will, burst),
            (None, _) => {}
        }
        will.is_some()
    }

    /// Keeps a Will until its delay has passed.
    pub(super) fn keep_will(&self, state: &mut State, will: Box<Will>, at: Option<Instant>) {
        state.on_other_head();
        self.will_bytes.fetch_add(will.bytes(), Ordering::Relaxed);
        state.pending_will = Some(Box::new(PendingWill { will, at }));
    }

    pub(super) fn take_will(&self, state: &mut State) -> Option<Box<Will>> {
        let PendingWill { will, .. } = *state.pending_will.take()?;
        state.on_other_head();
        self.will_bytes.fetch_sub(will.bytes(), Ordering::Relaxed);
        Some(will)
    }

    /// Whether there is room for the client's session, if it needs a new one, and for its Will if that may have to wait.
    ///
    /// # Errors
    /// 0x97: there is none.
    pub(super) fn check_room(&self, negotiated: &Negotiated) -> Result<(), ReasonCode> {
        let SessionsSettings { sessions_max, will_bytes_max, .. } = self.sessions_settings;
        let known = self.client(negotiated.client_id.as_str());
        let sessions = usize::try_from(self.metrics.sessions.get()).unwrap_or_default();
        if known.is_none() && sessions_max <= sessions {
            return Err(ReasonCode::QuotaExceeded);
        }
        let Some(will) = negotiated.will().filter(|will| !will.delay().is_zero()) else { return Ok(()) };
        // It takes the place of the one that waits.
        let own = known.map_or(0, |it| {
            it.with_state(|state| state.pending_will.as_ref().map_or(0, |it| it.will.bytes()))
        });
        let others = self.will_bytes.load(Ordering::Relaxed).saturating_sub(own);
        if others + will.bytes() <= will_bytes_max { Ok(()) } else { Err(ReasonCode::QuotaExceeded) }
    }

    /// The node stops: closes the client's connection with 0x8B. A session that ends with the node's memory has its Will
    /// published now, delayed or not.
    pub(super) fn say_last_words(&self, now: Instant, client: &Arc<Client>, burst: &mut Burst) {
        let _last_publishes = self.last_publishes(client);
        let farewell = client
            .with_state(|state| state.detach(now, Closing::Ended, Some(ReasonCode::ServerShuttingDown)));
        if let Some(farewell) = farewell {
            self.metrics.connections.dec();
            match farewell.will {
                Some((will, at)) if now < at && self.is_kept(client) => client.with_state(|state| {
                    self.keep_will(state, will, Some(at));
                }),
                Some((will, _)) => self.publish_will(now, client.id(), &will, burst),
                None => {}
            }
            client.with_state(|state| {
                state.ends_at = farewell.ends_at;
                state.on_other_head();
            });
        }
        if !self.is_kept(client) {
            self.publish_pending_will(now, client, client.generation(), burst);
        }
        self.tell_will(now, client.id());
    }
}
