//! The broker's part of a CONNECT. [`Gatekeeper`] authenticates the client, and [`Connector`] attaches it to its
//! session. The server calls them, and does the waiting in between.

mod admission;
mod leased;

use std::sync::Arc;
use std::time::Instant;

pub use admission::{Admission, Candidate, Gatekeeper};
use flockmq_cluster::Stamp;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::{Closing, Negotiated, Session};
use flockmq_runtime::debug;
use flockmq_runtime::metrics::FromLabel;
use leased::LeasedWire;

use super::access::{Access, lacks_answers};
use super::bans::Bans;
use super::clients::{Attached, Burst, Client, Clients, Detached, LastPackets, Wire, client_events};
use super::context::Context;
use super::sessions::Lifecycle;
use super::shared::Dispatcher;
use super::subscribe::{AutoSubscriber, Replayer, SubscribeHandler};
use super::takeover::{Claim, DedupWindow};
use super::topics::TopicRules;
use super::wills::{WillDate, Wills};

/// Why a client does not get its session at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotYet {
    /// The session has just started moving to another node and must be claimed.
    OnItsWay,
    /// The session belongs to another user or tenant.
    NotTheirs,
    /// The client has another connection whose last packets are not handled: see [`Clients::last_packets`].
    Unheard,
    /// The node has begun to stop since the client was admitted. Peers may be adopting its sessions. Also the answer for an
    /// adopted session that goes back to its owner.
    Stopping,
    /// The node runs in Raft mode and has no lease.
    NoLease,
    /// The session has a subscription about which the client's source has not been asked.
    Unasked,
}

/// The conditions under which a client attaches to its session.
#[derive(Clone, Copy)]
enum Terms<'a> {
    /// No claim was made, so a session that is moving to another node is left alone.
    Local,
    /// Like `Local`, and the last packets of any other connection must be processed first. The value is the
    /// connection that was already waited for.
    AfterLastPackets(Option<&'a LastPackets>),
    /// The session was claimed from other nodes. The value is the epoch of the connection; `None` takes a new one.
    Claimed(Option<Stamp>),
}

impl Terms<'_> {
    fn epoch(self) -> Option<Stamp> {
        match self {
            Self::Claimed(epoch) => epoch,
            Self::Local | Self::AfterLastPackets(_) => None,
        }
    }
}

/// Attaches an accepted connection to a new or an existing session.
pub struct Connector {
    context: Context,
    clients: Arc<Clients>,
    bans: Arc<Bans>,
    topics: Arc<TopicRules>,
    access: Arc<Access>,
    dispatcher: Arc<Dispatcher>,
    replayer: Arc<Replayer>,
    subscribe: Arc<SubscribeHandler>,
    auto_subscriber: Arc<AutoSubscriber>,
    wills: Arc<Wills>,
    lifecycle: Arc<Lifecycle>,
    dedup_window: Arc<DedupWindow>,
}

impl Connector {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that it calls")]
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        bans: &Arc<Bans>,
        topics: &Arc<TopicRules>,
        access: &Arc<Access>,
        dispatcher: &Arc<Dispatcher>,
        replayer: &Arc<Replayer>,
        subscribe: &Arc<SubscribeHandler>,
        auto_subscriber: &Arc<AutoSubscriber>,
        wills: &Arc<Wills>,
        lifecycle: &Arc<Lifecycle>,
        dedup_window: &Arc<DedupWindow>,
    ) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            bans: Arc::clone(bans),
            topics: Arc::clone(topics),
            access: Arc::clone(access),
            dispatcher: Arc::clone(dispatcher),
            replayer: Arc::clone(replayer),
            subscribe: Arc::clone(subscribe),
            auto_subscriber: Arc::clone(auto_subscriber),
            wills: Arc::clone(wills),
            lifecycle: Arc::clone(lifecycle),
            dedup_window: Arc::clone(dedup_window),
        }
    }

    /// Attaches an admitted client to its session and appends the CONNACK and its unacknowledged messages. An
    /// older connection of the same client is closed with 0x8E [MQTT5-3.1.4-3]. In a cluster, the session
    /// must have been claimed first.
    ///
    /// # Errors
    /// 0x87: the session belongs to another user. 0x88: the node is stopping.
    pub fn connect(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        burst: &mut Burst,
    ) -> Result<Attached, ReasonCode> {
        self.attach_claimed(now, negotiated, wire, None, burst)
    }

    /// Attaches a client under the epoch of its claim. Used when the client has left or may have connected
    /// elsewhere since: a connection with a newer epoch keeps the session.
    ///
    /// # Errors
    /// 0x87: the session belongs to another user. 0x88: the node is stopping.
    pub fn connect_under(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        claim: &Claim,
        burst: &mut Burst,
    ) -> Result<Attached, ReasonCode> {
        self.attach_claimed(now, negotiated, wire, claim.epoch(), burst)
    }

    /// Attaches a client whose session is on this node. Returns `None` if the session has just started moving
    /// to another node and must be claimed.
    pub fn connect_here(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        burst: &mut Burst,
    ) -> Option<Attached> {
        self.attach(now, negotiated, wire, Terms::Local, burst).ok()
    }

    /// Attaches a client unless another of its connections has unprocessed last packets. `heard` is the most
    /// recently completed wait.
    ///
    /// # Errors
    /// The obstacle that must be dealt with first.
    pub fn connect_behind(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        heard: Option<&LastPackets>,
        burst: &mut Burst,
    ) -> Result<Attached, NotYet> {
        self.attach(now, negotiated, wire, Terms::AfterLastPackets(heard), burst)
    }

    /// Attaches a client whose session has been claimed, and turns each obstacle into a reason code.
    fn attach_claimed(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        epoch: Option<Stamp>,
        burst: &mut Burst,
    ) -> Result<Attached, ReasonCode> {
        if let Some(cluster) = &self.context.cluster {
            // The old node may have died during the claim, and the new connection would cancel its record.
            cluster.wills().on_presence_claim(&negotiated.client_id, cluster.identity().id);
        }
        loop {
            match self.attach(now, negotiated, wire, Terms::Claimed(epoch), burst) {
                Ok(attached) => return Ok(attached),
                Err(NotYet::NotTheirs) => return Err(ReasonCode::NotAuthorized),
                Err(NotYet::Stopping | NotYet::NoLease | NotYet::Unasked) => {
                    return Err(ReasonCode::ServerUnavailable);
                }
                Err(NotYet::OnItsWay | NotYet::Unheard) => {}
            }
        }
    }

    /// Resumes the client's session or starts a new one, in one transaction. Every public method leads here.
    fn attach(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        terms: Terms<'_>,
        burst: &mut Burst,
    ) -> Result<Attached, NotYet> {
        if self.clients.is_stopping() {
            return Err(NotYet::Stopping);
        }
        if self.context.lacks_lease() {
            return Err(NotYet::NoLease);
        }
        let leased = self.context.cluster.as_ref().and_then(|cluster| cluster.raft()).map(|raft| {
            Arc::new(LeasedWire { wire: Arc::clone(wire), lease: Arc::clone(raft.lease()) }) as Arc<dyn Wire>
        });
        let wire = leased.as_ref().unwrap_or(wire);
        let _transaction = self.context.transaction();
        let mut known = self.clients.find(&negotiated.client_id);
        if known.is_none() && matches!(terms, Terms::AfterLastPackets(_)) && self.must_claim(negotiated) {
            return Err(NotYet::OnItsWay); // It has left since the caller looked.
        }
        if let Some(cluster) = self.context.cluster.as_ref().filter(|_| !negotiated.is_assigned()) {
            let fenced = || cluster.raft().map_or_else(Vec::new, |raft| raft.fenced_peers());
            let unanswered = || cluster.takeover().unanswered(&negotiated.client_id);
            cluster.wills().before_connect(
                &negotiated.client_id,
                negotiated.mountpoint(),
                unanswered,
                fenced,
            );
        }
        loop {
            let attached = match known {
                Some(client) => self.take_over(now, &client, negotiated, wire, terms, burst)?,
                None => self.start_session(now, negotiated, wire, terms),
            };
            if let Some(attached) = attached {
                self.on_attached(now, negotiated, wire, &attached, burst);
                return Ok(attached);
            }
            // The old session has ended, or another connection has started one first.
            known = self.clients.find(&negotiated.client_id);
        }
    }

    /// Notifies the broker's features and the cluster of the new connection.
    fn on_attached(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        attached: &Attached,
        burst: &mut Burst,
    ) {
        burst.touch(&attached.client);
        self.dispatcher.on_member_back(now, &attached.client, burst);
        let is_client = !attached.client.is_worker();
        if is_client {
            let early = self.topics.streams.early_readers(&attached.client);
            self.subscribe.make_readers(now, attached, early);
            self.auto_subscriber.subscribe(now, attached, burst);
        }
        // After the automatic subscriptions, which may start or restart replays.
        self.replayer.advance(now, &attached.client, attached.generation);
        self.context.metrics.connections.inc();
        self.context.metrics.connects.inc();
        let name = negotiated.client_id.as_str();
        let address = wire.arrival().map(|arrival| arrival.address);
        self.context.metrics.incidents.journal.on_connected(now, name, address, !negotiated.is_assigned());
        if !self.wills.is_last_will_of_another(&negotiated.client_id, negotiated.mountpoint()) {
            self.wills.void_last_will(&negotiated.client_id);
        }
        if let Some(cluster) = &self.context.cluster {
            let epoch = attached.client.with_state(|state| state.epoch);
            cluster.takeover().note_connected(&negotiated.client_id, epoch);
            cluster.standby().note_connected(&negotiated.client_id, epoch);
            if !negotiated.is_assigned() {
                cluster.continuity().note_connected(&negotiated.client_id, epoch);
            }
            self.wills.replicate(now, &negotiated.client_id);
        }
        if is_client {
            attached.client.state.lock().note_input(self.context.ticket());
        }
        self.clients.hold_answer(&attached.client, attached.generation);
        if is_client && !negotiated.is_assigned() {
            self.bans.count_connect(now, negotiated);
        }
        // A shutdown that has begun meanwhile may have missed this connection.
        if self.clients.is_stopping() {
            self.lifecycle.on_shutdown(now, &attached.client, burst);
        }
    }

    /// Whether peers must be asked for a session that is not on this node.
    fn must_claim(&self, negotiated: &Negotiated) -> bool {
        !negotiated.is_assigned()
            && self.context.cluster.as_ref().is_some_and(|cluster| cluster.takeover().has_peers_to_ask())
    }

    /// Starts a new session. Returns `None` if another connection with the same Client Identifier won the
    /// race.
    fn start_session(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        terms: Terms<'_>,
    ) -> Option<Attached> {
        let epoch = terms.epoch().or_else(|| self.context.stamp());
        let rights = self.access.rights(negotiated);
        let mut session = Session::new(negotiated);
        let may_be_elsewhere = self.may_be_elsewhere(now, negotiated);
        if may_be_elsewhere {
            session.widen_dedup_window();
        }
        let client = Arc::new(Client::new(session, self.clients.new_kept(), &self.context.metrics));
        // Attached before it can be found, so nobody sees a session without its connection.
        let generation = client.with_state(|state| {
            let generation = state.attach(Arc::clone(wire), epoch);
            state.set_clean_since(epoch.filter(|_| negotiated.clean_start));
            state.may_lack_history = may_be_elsewhere;
            state.set_rights(rights);
            let (session, out) = state.session_and_outbox();
            session.on_connected(now, negotiated, false, out);
            generation
        });
        if !self.clients.insert(&client) {
            return None;
        }
        if let (Some(cluster), Some(epoch)) = (&self.context.cluster, epoch) {
            cluster.session_registry().note_session(client.id(), epoch);
        }
        client.with_state(|state| {
            state.on_listed();
            client_events::on_connected(state, false);
        });
        self.context.metrics.sessions.inc();
        Some(Attached { client, generation })
    }

    /// Whether an unreachable node may hold a session that the client wants to resume.
    fn may_be_elsewhere(&self, now: Instant, negotiated: &Negotiated) -> bool {
        let cluster = self.context.cluster.as_ref().filter(|cluster| cluster.takeover().moves_sessions());
        !negotiated.clean_start
            && !negotiated.is_assigned()
            && cluster.is_some()
            && self.dedup_window.must_widen(now)
    }

    /// Resumes the client's session, or ends it and returns `None`. A session that is moving to another node
    /// is left alone unless it was claimed back.
    fn take_over(
        &self,
        now: Instant,
        client: &Arc<Client>,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        terms: Terms<'_>,
        burst: &mut Burst,
    ) -> Result<Option<Attached>, NotYet> {
        if client.with_state(|state| self.access.is_anothers(state, negotiated)) {
            return Err(NotYet::NotTheirs);
        }
        let _last_publishes = self.clients.last_publishes(client);
        let has_claimed = matches!(terms, Terms::Claimed(_));
        let epoch = terms.epoch().or_else(|| self.context.stamp());
        let rights = self.access.rights(negotiated);
        if let Some(rights) = rights.as_ref().filter(|_| !negotiated.clean_start) {
            if lacks_answers(rights, || client.subscriptions()) {
                return Err(NotYet::Unasked);
            }
            self.subscribe.revoke(now, client, rights, None, has_claimed, burst);
        }
        let taken = client.with_state(|state| {
            if !has_claimed && !state.is_at_rest() {
                return Err(NotYet::OnItsWay);
            }
            if !state.is_here() {
                return Ok((Err(state.generation), None, None));
            }
            if state.is_reserved {
                return Err(if has_claimed { NotYet::Stopping } else { NotYet::OnItsWay });
            }
            if let Terms::AfterLastPackets(awaited) = terms
                && state.has_last_packets(client, awaited)
            {
                return Err(NotYet::Unheard);
            }
            // The session may have expired without its timer having fired yet.
            let is_over = state.rare.ends_at.is_some_and(|at| at <= now);
            let continues = !negotiated.clean_start && state.session.is_persistent() && !is_over;
            let was_connected = state.is_connected();
            let from = state.address();
            let closing = Closing::TakenOver { continues };
            let mut farewell = state.detach(now, closing, Some(ReasonCode::SessionTakenOver));
            if !continues {
                return Ok((Err(state.generation), was_connected.then_some(from), farewell));
            }
            // Resuming the session cancels a pending Will, unless its delay has already passed.
            let will_at = state.will_at().filter(|at| *at <= now);
            let due = self.wills.take_pending(state).zip(will_at);
            farewell =
                farewell.or(due.map(|due| Detached { epoch: state.epoch, will: Some(due), ends_at: None }));
            if state.is_leaving() {
                state.session.stay();
                self.dedup_window.on_widened();
            }
            let generation = state.attach(Arc::clone(wire), epoch.map(|epoch| epoch.max(state.epoch)));
            state.withhold(rights);
            let (session, out) = state.session_and_outbox();
            session.on_connected(now, negotiated, true, out);
            client_events::on_connected(state, true);
            state.replays.iter_mut().for_each(|replays| replays.on_connected());
            Ok((Ok(generation), was_connected.then_some(from), farewell))
        });
        let (continued, taken_from, farewell) = taken?;
        if let Some(from) = taken_from {
            debug!(client = %client.id(), "connection taken over");
            let to = wire.arrival().map(|arrival| arrival.address);
            self.context.metrics.incidents.on_takeover(client.id().as_str(), from, to);
            self.context.metrics.connections.dec();
        }
        if let Some(Detached { epoch, will: Some((will, _)), .. }) = farewell {
            self.wills.publish(now, client.id(), epoch, &will, WillDate::Now, burst);
        }
        let generation = match continued {
            Ok(continued) => continued,
            Err(generation) => {
                self.lifecycle.end_session(now, client, generation, burst);
                return Ok(None);
            }
        };
        self.context.counters.takeovers.get_or_create(&FromLabel { from: "local" }).inc();
        Ok(Some(Attached { client: Arc::clone(client), generation }))
    }
}
