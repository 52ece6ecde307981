//! Drives session takeover: sends frames, calls the broker and handles the waits between the steps.

mod actions;
mod late_messages;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::debug;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::tasks::in_bulk;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::frame::{FEATURE_NUMBERED_ANSWERS, FEATURE_PATIENCE, SessionFrame};
use super::late_messages::driver::LateMessageDriver;
use super::publishers::driver::PublishOrder;
use super::session_registry::Start;
use super::session_registry::driver::RegistryDriver;
use super::sessions::Claimant;
use super::{Claimed, Demand, MoveId, OLD_MIN, Search, Takeover, Ticket};
use crate::context::{Context, DiskPacing, Wakeup};
use crate::feature::{ControlWriter, Feature};
use crate::frame::feature_bits::FEATURE_COPIED;
use crate::frame::{ControlFrame, Kinds};
use crate::link::handshake::Hello;
use crate::link::session_sender::Missing;
use crate::link::{Link, LinkError};
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;
use crate::routing::driver::RoutingDriver;
use crate::stamp::Stamp;
use crate::wills::driver::WillDriver;

/// For this long after a claim has timed out, a session may have been started without a peer's answer.
const UNANSWERED_MAX: Duration = Duration::from_secs(10);

/// Moves sessions between this node and its peers.
pub struct TakeoverDriver {
    /// For the callbacks and tasks that this driver starts.
    this: Weak<Self>,
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    session_registry: Arc<RegistryDriver>,
    publish_order: Arc<PublishOrder>,
    late_messages: Arc<LateMessageDriver>,
    wills: Arc<WillDriver>,
    takeover: Mutex<Takeover>,
    /// The waiters for pending claims. Lock order: after `takeover`.
    claimants: Mutex<BTreeMap<Ticket, oneshot::Sender<Claimed>>>,
    /// The last time that the responses to a claim were missing or outdated.
    doubted_at: Mutex<Option<Instant>>,
    /// The claims whose long queues are on their way to the standbys, each with the end of its wait.
    unsupplied: Mutex<Vec<(u64, Instant)>>,
    /// Woken after each step of the state machine, which may have ended a departure.
    pub(crate) stepped: Wakeup,
}

impl TakeoverDriver {
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
        session_registry: &Arc<RegistryDriver>,
        publish_order: &Arc<PublishOrder>,
        late_messages: &Arc<LateMessageDriver>,
        wills: &Arc<WillDriver>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            session_registry: Arc::clone(session_registry),
            publish_order: Arc::clone(publish_order),
            late_messages: Arc::clone(late_messages),
            wills: Arc::clone(wills),
            takeover: Mutex::new(Takeover::new(
                context.settings.session_timeout,
                context.identity.incarnation,
            )),
            claimants: Mutex::default(),
            doubted_at: Mutex::default(),
            unsupplied: Mutex::default(),
            stepped: Wakeup::default(),
        })
    }

    /// Whether sessions move between nodes at all.
    #[must_use]
    pub fn moves_sessions(&self) -> bool {
        self.context.settings.sessions
    }

    /// Asks peers for the session of a client that connects here and is not known here. `None` when there is nobody to
    /// ask.
    #[must_use]
    pub fn claim(&self, client: &ClientId, demand: Demand) -> Option<Claim> {
        self.claim_for(client, demand, Claimant::default())
    }

    /// Claims a session for a client that may already have sent more packets or disconnected.
    #[must_use]
    pub fn claim_for(&self, client: &ClientId, demand: Demand, claimant: Claimant) -> Option<Claim> {
        let driver = self.this.upgrade()?;
        let (tell, told) = oneshot::channel();
        let ticket = self.begin_claim(client, demand, claimant, tell)?;
        Some(Claim { driver, ticket, told })
    }

    /// Whether a claim asks anybody.
    #[must_use]
    pub fn has_peers_to_ask(&self) -> bool {
        self.context.settings.sessions
            && !(self.context.links.peers_with_sessions().is_empty() && self.peers_expected_back().is_empty())
    }

    /// Whether every node with sessions is reachable and no claim has timed out recently. A node that has
    /// left counts if it will return with persistent sessions.
    #[must_use]
    pub fn hears_everybody(&self, now: Instant) -> bool {
        self.has_heard_everybody_for(now, UNANSWERED_MAX)
    }

    /// Like [`Self::hears_everybody`], with the time for which no claim may have been doubted.
    #[must_use]
    pub fn has_heard_everybody_for(&self, now: Instant, time: Duration) -> bool {
        !self.had_doubt(now, time)
            && self.routing.offline_interest().is_empty()
            && self.membership.with_peers(|peers| {
                peers.iter().all(|(_, peer)| peer.state() == PeerState::Left || peer.link_up)
            })
    }

    /// Whether data read now from a connection accepted at `came` may be stale, so that its client may be
    /// connected elsewhere by now.
    #[must_use]
    pub fn may_be_old(&self, now: Instant, came: Instant) -> bool {
        self.earliest(now, came) + OLD_MIN <= now
    }

    /// Cancels any Will replica held for a client that has connected here or whose session has moved here.
    pub fn note_connected(&self, client: &ClientId, epoch: Stamp) {
        let by = self.context.with_sessions(|sessions| sessions.owner_of(client)).unwrap_or_default();
        self.wills.on_claim(client, epoch, self.context.me(), by.mountpoint());
        self.drive(|takeover, out| takeover.on_connected(now(), client, epoch, out));
    }

    /// Tells every peer that this node has the client's session. A peer with an older session hands it over;
    /// a peer with a newer one fetches this one.
    pub fn announce_session(&self, client: &ClientId) {
        let epoch = self.context.with_sessions(|sessions| sessions.epoch_of(client)).flatten();
        let Some(epoch) = epoch else { return };
        for peer in self.context.links.peers_with_sessions() {
            self.context.links.send_session_frame(peer, SessionFrame::Held(vec![(client.clone(), epoch)]));
        }
    }

    /// Like [`Self::announce_session`], for many sessions with their epochs.
    pub(crate) fn announce_sessions(&self, sessions: &[(ClientId, Stamp)]) {
        for link in self.context.links.all() {
            in_bulk(sessions.len(), || link.session_sender.send_list(SessionFrame::held(sessions.to_vec())));
            link.wake_control();
        }
    }

    /// Starts draining, irreversibly. The node reports not ready, peers send it no sessions or clients, and a
    /// claim for a session that has moved is redirected to the new node.
    pub fn start_draining(&self) {
        self.membership.set_draining();
        self.drive(|takeover, _| takeover.on_draining());
    }

    /// Offers sessions, with their epochs, to a peer, which fetches them as soon as it can. Sessions that are
    /// not fetched stay here.
    pub fn offer_sessions(&self, to: NodeId, sessions: Vec<(ClientId, Stamp)>) {
        if let Some(link) = self.context.links.get(to) {
            for frame in SessionFrame::offers(sessions) {
                // An offer that cannot be queued is repeated later.
                let _: bool = link.session_sender.send(frame);
            }
            link.wake_control();
        }
    }

    /// Whether any takeover from or to this node is in progress.
    #[must_use]
    pub fn is_moving_sessions(&self) -> bool {
        !self.takeover.lock().is_idle() || !self.late_messages.is_idle()
    }

    /// Whether sessions are being fetched to be merged, or because a peer has offered them.
    pub(crate) fn is_fetching_sessions(&self) -> bool {
        self.takeover.lock().has_fetches()
    }

    /// The peers that have not answered the claim of a connecting client in time.
    #[doc(hidden)]
    #[must_use]
    pub fn unanswered(&self, client: &ClientId) -> Vec<NodeId> {
        self.takeover.lock().unanswered(client)
    }

    /// The clients whose old nodes have yet to send a tail, and have not been failed over.
    #[doc(hidden)]
    #[must_use]
    pub fn owed_tails(&self) -> BTreeSet<ClientId> {
        if seeded_bugs::has(Bug::TailNotAwaited) {
            return BTreeSet::new();
        }
        self.takeover.lock().owed_tails(&self.context.awaited.lock())
    }

    /// Whether this node is claiming a session.
    pub(crate) fn is_claiming_any(&self) -> bool {
        self.takeover.lock().is_claiming_any()
    }

    /// Lets no fetch start until [`Self::resume_fetches`].
    pub(crate) fn pause_fetches(&self) {
        self.takeover.lock().pause_fetches();
    }

    /// Ends one [`Self::pause_fetches`].
    pub(crate) fn resume_fetches(&self) {
        self.drive(|takeover, out| takeover.resume_fetches(now(), out));
    }

    /// Starts leaving: peers are told, and no further sessions are handed over. If a session is being
    /// transferred, does nothing and returns false unless `force` is set.
    pub(crate) fn start_leaving(&self, force: bool) -> bool {
        {
            // Session requests check the flag under the same lock.
            let takeover = self.takeover.lock();
            if takeover.has_departures() && !force {
                return false;
            }
            self.membership.set_leaving();
        }
        self.context.links.wake_control();
        true
    }

    /// Handles a peer that is down or, if `is_over`, has left or restarted and so lost its takeover state.
    pub(crate) fn on_peer_gone(&self, peer: NodeId, is_over: bool) {
        self.late_messages.on_peer_gone(peer, is_over);
        self.session_registry.on_peer_gone(peer);
        self.drive(|takeover, out| takeover.on_gone(now(), peer, is_over, out));
    }

    /// The session registry names peers to ask for a claim.
    pub(crate) fn on_located(&self, request: u64, peers: Vec<NodeId>, is_done: bool) {
        // The registry omits an owner whose link has closed during the lookup. It is asked when the link returns.
        let mut unlinked = if is_done { self.peers_expected_back() } else { Vec::new() };
        self.drive(|takeover, out| {
            unlinked.retain(|peer| !takeover.has_asked(request, *peer));
            takeover.on_located(now(), request, peers.into_iter().chain(unlinked), is_done, out);
        });
    }

    /// Ends the claims and departures whose time is up.
    pub(crate) fn on_tick(&self) {
        self.confirm_supplied();
        if !self.takeover.lock().is_idle() {
            self.drive(|takeover, out| {
                let now = now();
                takeover.prolong_claims(now, &self.context.awaited.lock());
                takeover.on_timeout(now, out);
            });
        }
    }

    /// Whether a move between this node and the peer waits for absent nodes. Otherwise it keeps to
    /// `cluster.session_timeout`, after which the new node lets the client in.
    fn is_patient_with(&self, peer: NodeId) -> bool {
        1 < self.context.settings.copies
            && self
                .context
                .links
                .get(peer)
                .is_some_and(|it| it.has(FEATURE_PATIENCE) && it.has(FEATURE_COPIED))
    }

    /// Notes that an open claim may end without a session although a peer has one.
    pub(crate) fn doubt_claims(&self) {
        *self.doubted_at.lock() = Some(now());
    }

    /// Whether claims have been [doubted](Self::doubt_claims) within this time.
    pub(crate) fn had_doubt(&self, now: Instant, within: Duration) -> bool {
        self.doubted_at.lock().is_some_and(|at| now.saturating_duration_since(at) < within)
    }

    /// Starts a claim if there are peers to ask.
    fn begin_claim(
        &self,
        client: &ClientId,
        demand: Demand,
        claimant: Claimant,
        tell: oneshot::Sender<Claimed>,
    ) -> Option<Ticket> {
        if !self.context.settings.sessions {
            return None;
        }
        let (peers, absent) = (self.context.links.peers_with_sessions(), self.peers_expected_back());
        if peers.is_empty() && absent.is_empty() && self.takeover.lock().is_idle() {
            return None;
        }
        absent.iter().filter_map(|peer| self.context.links.get(*peer)).for_each(|link| link.hurry());
        let left = self.left(claimant);
        let ago = left.map_or(Duration::ZERO, |left| now().saturating_duration_since(left));
        let epoch = if ago < OLD_MIN { self.context.stamp() } else { self.context.stamp_from(ago) };
        let (mut actions, mut asked) = (Vec::new(), Vec::new());
        let search = |request| {
            let Start { asks_everybody, is_locating } =
                self.session_registry.locate(request, client, epoch, &mut asked);
            let linked = if asks_everybody { peers } else { Vec::new() };
            // The registry covers only linked peers. The others are asked when their links return.
            Search { peers: [linked, absent].concat(), is_locating }
        };
        let ticket = {
            let mut takeover = self.takeover.lock();
            let ticket = takeover.claim(now(), client, demand, epoch, search, &mut actions);
            takeover.note_claimant(now(), ticket, claimant.has_said_more, left);
            // Register the waiter under the lock, because an answer may arrive immediately.
            self.claimants.lock().insert(ticket, tell);
            ticket
        };
        self.perform_all(actions);
        self.session_registry.perform_all(asked);
        Some(ticket)
    }

    fn epoch_of_claim(&self, ticket: Ticket) -> Option<Stamp> {
        self.takeover.lock().epoch_of(ticket)
    }

    /// Records that the client waiting for a claim has sent more packets or has disconnected.
    pub(crate) fn note_claimant(&self, ticket: Ticket, claimant: Claimant) {
        let left = self.left(claimant);
        self.takeover.lock().note_claimant(now(), ticket, claimant.has_said_more, left);
    }

    /// The last time at which a client that has closed its connection was certainly present.
    fn left(&self, claimant: Claimant) -> Option<Instant> {
        Some(self.earliest(now(), claimant.has_left?))
    }

    /// The earliest possible arrival time of data read now from a connection that was accepted at `came`.
    fn earliest(&self, now: Instant, came: Instant) -> Instant {
        self.context.pauses.watch().earliest(now).min(came)
    }

    fn finish_claim(&self, ticket: Ticket) {
        self.claimants.lock().remove(&ticket);
        self.drive(|takeover, out| takeover.finish(now(), ticket, out));
    }

    pub(crate) fn on_frame(&self, from: NodeId, frame: SessionFrame) {
        match frame {
            SessionFrame::Fence { number } => self.answer_flush_marker(from, number),
            SessionFrame::Fenced { number, numbering, through } => {
                self.late_messages.on_answer(from, number, (numbering, through));
            }
            SessionFrame::Offer(sessions) => self.on_offered_sessions(from, sessions),
            // The session moved to a node that is gone.
            SessionFrame::Moved { request, to } if !self.may_answer(to) => {
                self.on_frame(from, SessionFrame::Unknown { request });
            }
            frame => {
                if !self.observe_epochs(from, &frame) {
                    return self.turn_down(from, &frame);
                }
                if let SessionFrame::Req { client, epoch, joins: false, by, .. } = &frame {
                    self.wills.on_waiting_claim(client, *epoch, from, by.mountpoint());
                    self.wills.on_presence_claim(client, from);
                }
                let is_request = matches!(frame, SessionFrame::Req { .. });
                // Its standby adopts the sessions of a leaving node, which must not fetch them back.
                let is_adoption = matches!(frame, SessionFrame::Held(_)) && 1 < self.context.settings.copies;
                let numbers_answers =
                    self.context.links.get(from).is_some_and(|it| it.has(FEATURE_NUMBERED_ANSWERS));
                self.drive(|takeover, out| {
                    takeover.set_numbers_answers(from, numbers_answers);
                    // A leaving node ignores requests. The requester is about to receive the goodbye and then
                    // proceeds.
                    if !((is_request || is_adoption) && self.membership.is_leaving()) {
                        takeover.on_frame(now(), from, frame, out);
                    }
                });
            }
        }
    }

    /// Handles sessions offered by a draining peer. No answer is sent; the peer offers unfetched sessions to
    /// another node.
    fn on_offered_sessions(&self, from: NodeId, sessions: Vec<(ClientId, Stamp)>) {
        if self.membership.is_draining() || self.membership.is_leaving() || !self.context.settings.sessions {
            return;
        }
        debug!(from = self.context.name_of(from), sessions = sessions.len(), "sessions offered");
        let frame = SessionFrame::Offer(sessions);
        if !self.observe_epochs(from, &frame) {
            return;
        }
        let SessionFrame::Offer(sessions) = frame else { return };
        let epoch = self.context.stamp();
        let clients = sessions.into_iter().map(|(client, _)| client);
        self.drive(|takeover, out| takeover.on_offered(now(), from, epoch, clients, out));
    }

    /// Handles a new control stream with a peer that supports takeover. `is_ours` means that this node dialed
    /// it.
    fn on_session_link(&self, peer: NodeId, is_ours: bool) {
        if !self.context.settings.sessions {
            return;
        }
        self.late_messages.ask_again(peer);
        self.drive(|takeover, out| takeover.on_link(peer, out));
        // Reconcile after the outage: both ends list their sessions, and the lower epoch yields.
        if is_ours
            && let Some(held) = self.context.with_sessions(|sessions| sessions.walk_held())
            && let Some(link) = self.context.links.get(peer)
        {
            link.session_sender.send_list(SessionFrame::held(held));
            link.wake_control();
        }
    }

    fn answer_flush_marker(&self, from: NodeId, number: u64) {
        if let Some(link) = self.context.links.get(from) {
            link.queue.with(|queue| queue.add_flush_marker(number));
            self.context.links.answer_flush_markers(&link);
        }
    }

    /// Rejects a frame whose epoch is too far ahead. A request is answered immediately, so the requester
    /// proceeds without the session.
    fn turn_down(&self, from: NodeId, frame: &SessionFrame) {
        if let SessionFrame::Req { request, .. } = frame {
            self.context.links.send_session_frame(from, SessionFrame::Unknown { request: *request });
        }
    }

    /// Advances the clock past the frame's epochs. Returns false if one is too far ahead.
    fn observe_epochs(&self, from: NodeId, frame: &SessionFrame) -> bool {
        let epoch = match frame {
            SessionFrame::Req { epoch, .. }
            | SessionFrame::Newer { epoch, .. }
            | SessionFrame::Done { epoch, .. } => Some(*epoch),
            SessionFrame::Begin { epoch, .. } => *epoch,
            SessionFrame::Held(sessions) | SessionFrame::Offer(sessions) => {
                sessions.iter().map(|(_, epoch)| *epoch).max()
            }
            _ => None,
        };
        epoch.is_none_or(|epoch| self.context.observe(from, epoch))
    }

    fn may_answer(&self, peer: NodeId) -> bool {
        let is_linked = self.context.links.get(peer).is_some_and(|link| link.session_sender.is_open());
        is_linked || self.peers_expected_back().contains(&peer)
    }

    /// Peers that may have sessions and are unreachable now, but are expected back shortly.
    fn peers_expected_back(&self) -> Vec<NodeId> {
        let expected: Vec<NodeId> = self.membership.with_peers(|peers| peers.expected_back(now()).collect());

        let is_awaited = |link: Arc<Link>| !link.session_sender.is_open() && link.may_move_sessions();
        expected.into_iter().filter(|peer| self.context.links.get(*peer).is_none_or(is_awaited)).collect()
    }

    /// Starts disk reads for the spilled messages that this link's session transfers need next.
    fn read_missing(&self, link: &Link) {
        for Missing { reading, request, session, places } in link.session_sender.take_missing() {
            self.takeover.lock().on_sending(now(), MoveId { to: link.peer, request });
            let Some(link) = self.context.links.get(link.peer) else { return };
            let supply = move |read| {
                link.session_sender.supply(reading, read);
                link.wake_control();
            };
            self.context.with_sessions(|sessions| sessions.read_waiting(session, places, Box::new(supply)));
        }
    }
}

impl Feature for TakeoverDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_control(&self, link: &Link, _: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        let frame = SessionFrame::decode(kind, body)?;
        let piece_of = if let SessionFrame::Piece { request, .. } = &frame { Some(*request) } else { None };
        if let SessionFrame::Refuse { request } = &frame {
            link.session_sender.on_refused(*request);
        }
        self.on_frame(link.peer, frame);
        let (bytes_max, store) = (self.context.settings.copy_bytes_max, || self.context.queue_store());
        if piece_of
            .is_some_and(|request| self.takeover.lock().stage_arrival(link.peer, request, bytes_max, store))
        {
            link.state::<DiskPacing>().request();
        }
        Ok(())
    }

    fn control_writer<'a>(&'a self, link: &'a Link, _: &Hello) -> Option<Box<dyn ControlWriter + 'a>> {
        Some(Box::new(SessionWriter { driver: self, link }))
    }

    fn on_control_accepted(&self, peer: NodeId) {
        self.on_session_link(peer, false);
    }

    fn on_nobody_there(&self, peer: NodeId) {
        self.drive(|takeover, out| takeover.on_nobody_there(now(), peer, out));
    }

    fn on_sessions_open(&self, peer: NodeId) {
        self.on_session_link(peer, true);
    }
}

/// Writes the frames and sessions that wait in a link's session sender.
struct SessionWriter<'a> {
    driver: &'a TakeoverDriver,
    link: &'a Link,
}

impl ControlWriter for SessionWriter<'_> {
    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let now = now();
        let frames = self.link.session_sender.encode_next(now, out)?;
        for request in self.link.session_sender.reminded(now) {
            self.driver.takeover.lock().on_sending(now, MoveId { to: self.link.peer, request });
        }
        self.driver.context.counters.session_frames.inc_by(frames);
        if 0 < frames {
            self.driver.context.ticker.on_activity();
        }
        self.driver.read_missing(self.link);
        Ok(())
    }
}

/// A claim in progress: peers are being asked for a client's session. Dropping it ends the claim. Keep it
/// until the client is connected, so a competing request is served afterwards.
pub struct Claim {
    driver: Arc<TakeoverDriver>,
    ticket: Ticket,
    told: oneshot::Receiver<Claimed>,
}

impl Claim {
    /// The epoch under which peers are asked; `None` when it is over.
    #[must_use]
    pub fn epoch(&self) -> Option<Stamp> {
        self.driver.epoch_of_claim(self.ticket)
    }

    /// Records that the client has sent more packets or has disconnected.
    pub fn note(&self, claimant: Claimant) {
        self.driver.note_claimant(self.ticket, claimant);
    }

    /// Whether the claim has settled without the answer of a peer.
    pub(crate) fn lacks_answer(&self) -> bool {
        self.driver.takeover.lock().lacks_answer(self.ticket)
    }

    /// Waits for the claim's outcome. Cancel safe.
    pub async fn settled(&mut self) -> Claimed {
        // The sender is dropped only when the node stops.
        (&mut self.told).await.unwrap_or(Claimed::Lost)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.driver.finish_claim(self.ticket);
    }
}
