//! Drives the moves of sessions: frames to links, orders to the broker, and the waits between them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tracing::debug;

use super::Mesh;
use crate::cluster::directory::Start;
use crate::cluster::fence::{self, Terms};
use crate::cluster::frame::SessionFrame;
use crate::cluster::link::{Link, Missing};
use crate::cluster::node_id::NodeId;
use crate::cluster::peers::PeerState;
use crate::cluster::reach::Reach;
use crate::cluster::sessions::{Claimant, LAST_PACKETS_WAIT_MAX, NotInstalled, Sessions};
use crate::cluster::stamp::Stamp;
use crate::cluster::takeover::{
    Action, Claimed, Demand, Failure, MoveId, OLD_MIN, Older, Search, Takeover, TakeoverReply,
    TakeoverRequest, Ticket,
};
use crate::log_position::LogPosition;
use crate::metrics::{DropReason, ReasonLabel};
use crate::net::clock::{now, unix_ms};
use crate::seeded_bugs::{self, Bug};
use crate::session::{ClientId, Snapshot};

/// How often what is due is looked for.
const TICK: Duration = Duration::from_millis(20);
/// How often it is looked for what is still on its way to sessions that have left.
const FENCES_PAUSE: Duration = Duration::from_millis(200);
/// So long after a claim that a peer has not answered a session may have been begun without asking it.
const UNANSWERED_MAX: Duration = Duration::from_secs(10);
/// How long a session waits for a peer that lives and does not take its routes, before the old node withdraws its own.
const ROUTES_MAX: Duration = Duration::from_secs(30);
/// How long messages are collected for a session that has left, from peers that have no link for so long.
const STRAGGLERS_MAX: Duration = Duration::from_secs(60);

impl Mesh {
    /// Starts a claim, when there is somebody to ask.
    pub(in crate::cluster) fn claim(
        &self,
        client: &ClientId,
        demand: Demand,
        claimant: Claimant,
        tell: oneshot::Sender<Claimed>,
    ) -> Option<Ticket> {
        if !self.settings.sessions {
            return None;
        }
        let (peers, absent) = (self.peers_with_sessions(), self.peers_expected_back());
        if peers.is_empty() && absent.is_empty() && self.takeover.lock().is_idle() {
            return None;
        }
        absent.iter().filter_map(|peer| self.known_link(*peer)).for_each(|link| link.hurry());
        let left = self.left(claimant);
        let ago = left.map_or(Duration::ZERO, |left| now().saturating_duration_since(left));
        let epoch = if ago < OLD_MIN { self.stamp() } else { self.stamps.stamp_from(unix_ms(), ago) };
        let (mut actions, mut asked) = (Vec::new(), Vec::new());
        let search = |request| {
            let mut directory = self.directory.lock();
            let Start { asks_everybody, is_locating } =
                directory.ask(now(), request, client, epoch, &mut asked);
            let linked = if asks_everybody { peers } else { Vec::new() };
            // Registrars know only who has a link. The others are asked when theirs is back.
            Search { peers: [linked, absent].concat(), is_locating }
        };
        let ticket = {
            let mut takeover = self.takeover.lock();
            let ticket = takeover.claim(now(), client, demand, epoch, search, &mut actions);
            takeover.note_claimant(now(), ticket, claimant.has_said_more, left);
            // Before anybody can be told, with the lock held: an answer may come at once.
            self.claimants.lock().insert(ticket, tell);
            ticket
        };
        self.perform_all(actions);
        self.perform_all_of_directory(asked);
        Some(ticket)
    }

    pub(in crate::cluster) fn has_peers_to_ask(&self) -> bool {
        self.settings.sessions
            && !(self.peers_with_sessions().is_empty() && self.peers_expected_back().is_empty())
    }

    pub(in crate::cluster) fn epoch_of_claim(&self, ticket: Ticket) -> Option<Stamp> {
        self.takeover.lock().epoch_of(ticket)
    }

    /// The client that waits for a claim has said more, or left.
    pub(in crate::cluster) fn note_claimant(&self, ticket: Ticket, claimant: Claimant) {
        let left = self.left(claimant);
        self.takeover.lock().note_claimant(now(), ticket, claimant.has_said_more, left);
    }

    /// Until when a client that has closed its side was certainly here.
    fn left(&self, claimant: Claimant) -> Option<Instant> {
        Some(self.earliest(now(), claimant.has_left?))
    }

    /// When something may have arrived that is found now on a connection that `came` then.
    pub(in crate::cluster) fn earliest(&self, now: Instant, came: Instant) -> Instant {
        self.pulse.lock().earliest(now).min(came)
    }

    pub(in crate::cluster) fn finish_claim(&self, ticket: Ticket) {
        self.claimants.lock().remove(&ticket);
        self.move_sessions(|takeover, out| takeover.finish(now(), ticket, out));
    }

    pub(in crate::cluster) fn on_session_frame(&self, from: NodeId, frame: SessionFrame) {
        match frame {
            SessionFrame::Fence { number } => self.answer_fence(from, number),
            SessionFrame::Fenced { number, numbering, through } => {
                self.fences.lock().on_answer(from, number, (numbering, through));
                self.look_at_fences();
            }
            SessionFrame::Offer(sessions) => self.on_offered_sessions(from, sessions),
            // It went to a node that is gone.
            SessionFrame::Moved { request, to } if !self.may_answer(to) => {
                self.on_session_frame(from, SessionFrame::Unknown { request });
            }
            frame => {
                if !self.observe_epochs(from, &frame) {
                    return self.turn_down(from, &frame);
                }
                if let SessionFrame::Req { client, epoch, joins: false, .. } = &frame {
                    self.bequest(|wills, _| wills.on_claim(now(), client, *epoch, from));
                }
                let is_request = matches!(frame, SessionFrame::Req { .. });
                self.move_sessions(|takeover, out| {
                    // Whoever asks a node that leaves is about to hear that, and goes on without it.
                    if !(is_request && self.is_leaving()) {
                        takeover.on_frame(now(), from, frame, out);
                    }
                });
            }
        }
    }

    /// A control stream to or from a peer that moves sessions is new. `is_ours` when this node dialed it.
    pub(in crate::cluster) fn on_session_link(&self, peer: NodeId, is_ours: bool) {
        if !self.settings.sessions {
            return;
        }
        self.fences.lock().ask_again(peer);
        self.move_sessions(|takeover, out| takeover.on_link(peer, out));
        // Whatever happened while there was none: both ends say what they have, and the lower epoch yields.
        if is_ours
            && let Some(held) = self.with_sessions(|sessions| sessions.held())
            && let Some(link) = self.known_link(peer)
        {
            link.courier.send_list(SessionFrame::held(held));
            link.wake_control();
        }
    }

    /// A peer is down; or, when its life `is_over`, has left or lives anew, and what it had of sessions is gone.
    pub(super) fn on_sessions_gone(&self, peer: NodeId, is_over: bool) {
        match is_over {
            true => self.fences.lock().on_gone(peer),
            false => self.fences.lock().on_down(peer),
        }
        self.directory.lock().on_gone(peer);
        self.move_sessions(|takeover, out| takeover.on_gone(now(), peer, is_over, out));
    }

    /// Does what is due, until the cluster stops.
    pub(in crate::cluster) async fn run_session_timer(&self) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut looked_at = now();
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.publish_order.changed.notified() => {
                    self.look_at_awaited_publishes();
                    continue;
                }
                () = self.stop.cancelled() => return,
            }
            self.pulse.lock().beat(now());
            self.keep_directory();
            self.keep_wills();
            if !self.takeover.lock().is_idle() {
                self.move_sessions(|takeover, out| takeover.on_timeout(now(), out));
            }
            let is_time = looked_at + FENCES_PAUSE <= now();
            if is_time {
                looked_at = now();
                self.hear_out();
                self.keep_checkpoints();
            }
            self.look_at_awaited_publishes();
            self.ask_for_fences(is_time);
            self.take_up_fences(is_time);
        }
    }

    /// What a broken clock has written is not acted on. Whoever asks for a session goes on without it, and at once.
    fn turn_down(&self, from: NodeId, frame: &SessionFrame) {
        if let SessionFrame::Req { request, .. } = frame {
            self.send_session_frame(from, SessionFrame::Unknown { request: *request });
        }
    }

    /// False when a broken clock has written one of them.
    pub(super) fn observe_epochs(&self, from: NodeId, frame: &SessionFrame) -> bool {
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
        epoch.is_none_or(|epoch| self.observe(from, epoch))
    }

    /// Whether every node that has sessions can be asked for them, and has answered lately. One that has left has some if it is to
    /// come back with them.
    pub(in crate::cluster) fn hears_everybody(&self, now: Instant) -> bool {
        let is_late = |at: Instant| now.saturating_duration_since(at) < UNANSWERED_MAX;
        let was_unanswered = self.unanswered_at.lock().is_some_and(is_late);
        !was_unanswered
            && self.absent.load().is_empty()
            && self.with_peers(|peers| {
                peers.iter().all(|(_, peer)| peer.state() == PeerState::Left || peer.link_up)
            })
    }

    pub(super) fn peers_with_sessions(&self) -> Vec<NodeId> {
        let links = self.links.lock();
        links.iter().filter(|(_, link)| link.courier.is_open()).map(|(peer, _)| *peer).collect()
    }

    fn may_answer(&self, peer: NodeId) -> bool {
        let is_linked = self.known_link(peer).is_some_and(|link| link.courier.is_open());
        is_linked || self.peers_expected_back().contains(&peer)
    }

    /// Those that may have sessions and cannot be asked in this moment, but perhaps in the next.
    fn peers_expected_back(&self) -> Vec<NodeId> {
        let expected: Vec<NodeId> = self.with_peers(|peers| peers.expected_back(now()).collect());
        let links = self.links.lock();
        let is_awaited = |link: &Arc<Link>| !link.courier.is_open() && link.may_move_sessions();
        expected.into_iter().filter(|peer| links.get(peer).is_none_or(is_awaited)).collect()
    }

    pub(super) fn move_sessions(&self, act: impl FnOnce(&mut Takeover, &mut Vec<Action>)) {
        let mut actions = Vec::new();
        act(&mut self.takeover.lock(), &mut actions);
        self.perform_all(actions);
    }

    fn perform_all(&self, actions: Vec<Action>) {
        for action in actions {
            self.perform(action);
        }
    }

    fn perform(&self, action: Action) {
        match action {
            Action::Send { to, frame } => self.send_session_frame(to, frame),
            Action::SendSession { id, begin, snapshot } => {
                if let Some(link) = self.known_link(id.to) {
                    link.courier.send_session(id.request, begin, snapshot);
                    link.wake_control();
                }
            }
            Action::Yield(wish) => self.yield_session(wish),
            Action::Keep { client, id } => {
                self.with_sessions(|sessions| sessions.keep_session(now(), &client, id));
                self.announce_session(&client);
            }
            Action::Withdraw { client, id, epoch } => self.withdraw_session(client, id, epoch),
            Action::Install { request, client, epoch, arrived } => {
                debug!(%client, "session arrived");
                let installed = self
                    .with_sessions(|sessions| sessions.install_session(now(), &client, epoch, arrived))
                    .unwrap_or(Err(NotInstalled));
                let Some(this) = self.this.upgrade() else { return };
                let kept = move |mesh: &Self| {
                    let said = move || {
                        this.move_sessions(|takeover, out| takeover.on_installed(now(), request, false, out));
                    };
                    mesh.with_sessions(|sessions| sessions.when_kept(&client, Box::new(said)));
                };
                match installed {
                    Ok(Some(position)) => {
                        self.await_routes_everywhere(position, now() + ROUTES_MAX, Box::new(kept));
                    }
                    Ok(None) => kept(self),
                    Err(NotInstalled) => self.move_sessions(|takeover, out| {
                        takeover.on_installed(now(), request, true, out);
                    }),
                }
            }
            Action::HearPeers { from, request } => {
                let Some(this) = self.this.upgrade() else { return };
                // All have the routes of the session here by now, or had time for it.
                let deadline = now() + self.settings.session_timeout / 2;
                let terms = Terms { position: LogPosition::NONE, is_patient: false, deadline };
                let mut peers = self.answering_peers();
                peers.remove(&from);
                let heard = move |_| {
                    this.move_sessions(|takeover, out| takeover.on_heard(now(), from, request, out));
                };
                self.raise_fence_for(peers, terms, Box::new(heard));
            }
            Action::AddTail { client, epoch, tail, giver } => {
                let is_over = self.with_sessions(|sessions| sessions.has_ended_before(&client, epoch));
                if is_over.unwrap_or_default() {
                    // Its client has begun a new one since.
                    self.perform(Action::GiveUp(tail));
                    if let Some((from, request)) = giver {
                        self.move_sessions(|takeover, out| takeover.on_tail_kept(from, request, out));
                    }
                    return;
                }
                let left = self.with_sessions(|sessions| sessions.add_tail(now(), &client, *tail)).flatten();
                if let Some(left) = &left {
                    debug!(%client, messages = left.queue.len(), "messages have come too late for their session");
                }
                match (giver.zip(self.this.upgrade()), left) {
                    // Whoever has sent them keeps them, on its disk if it has one.
                    (Some(((from, request), _)), Some(_)) => self.move_sessions(|takeover, out| {
                        takeover.on_tail_unwanted(from, request, out);
                    }),
                    (Some(((from, request), this)), None) => {
                        let kept = move || {
                            this.move_sessions(|takeover, out| takeover.on_tail_kept(from, request, out));
                        };
                        self.with_sessions(|sessions| sessions.when_kept(&client, Box::new(kept)));
                    }
                    (None, Some(left)) => self.strand(client, epoch, left),
                    (None, None) => {}
                }
            }
            Action::EndArrival { client, is_whole } => {
                self.with_sessions(|sessions| sessions.end_arrival(&client, is_whole));
            }
            Action::Seek { client, epoch } => self.seek_session(client, epoch),
            Action::GiveUp(messages) => {
                self.metrics.dropped(DropReason::SessionEnded).inc_by(messages.queue.len() as u64);
            }
            Action::Tell { ticket, claimed } => {
                let told = self.claimants.lock().remove(&ticket);
                // Who waited may have gone.
                let _: Option<Result<(), Claimed>> = told.map(|tell| tell.send(claimed));
            }
            Action::Compare { .. } if seeded_bugs::has(Bug::SessionsKept) => {}
            Action::Compare { at, sessions } => {
                let (mut newer, mut older) = (Vec::new(), Vec::new());
                for (client, theirs) in sessions {
                    self.with_sessions(|sessions| sessions.on_seen_elsewhere(now(), &client, theirs));
                    match self.with_sessions(|sessions| sessions.epoch_of(&client)).flatten() {
                        Some(epoch) if theirs < epoch => {
                            let is_over =
                                self.with_sessions(|sessions| sessions.has_ended_before(&client, theirs));
                            let by = self.with_sessions(|sessions| sessions.owner_of(&client));
                            let (is_over, by) = (is_over.unwrap_or_default(), by.unwrap_or_default());
                            newer.push(Older { client, epoch, is_over, by });
                        }
                        Some(ours) => older.push((client, ours)),
                        None => {}
                    }
                }
                // Then it is for the other node to fetch them.
                for frame in SessionFrame::held(older) {
                    self.send_session_frame(at, frame);
                }
                // Without a link it is compared anew when there is one.
                if !newer.is_empty() && self.known_link(at).is_some_and(|link| link.courier.is_open()) {
                    self.move_sessions(|takeover, out| takeover.on_held_here(now(), at, newer, out));
                }
            }
            Action::Announce { client } => self.announce_session(&client),
            Action::Released { request, client } => self.close_claim(request, &client),
            Action::Failed(failure) => {
                if failure == Failure::Timeout {
                    *self.unanswered_at.lock() = Some(now());
                }
                let label = ReasonLabel { reason: failure.as_str() };
                self.metrics.takeovers_failed.get_or_create(&label).inc();
            }
        }
    }

    /// Asks the broker for a session, as soon as all that has arrived on its client's connection is handled, and answers the peer
    /// when all the others have received what the client had published. The peer gives up after its `session_timeout`: a half
    /// of that is the longest for the first, and three quarters for both.
    fn yield_session(&self, wish: TakeoverRequest) {
        debug!(client = %wish.client, to = %wish.id.to.short(), joins = wish.joins, "session asked for");
        let last_packets = self.with_sessions(|sessions| sessions.last_packets(&wish.client)).flatten();
        let received_by = now() + self.settings.session_timeout * 3 / 4;
        let Some((last_packets, this)) = last_packets.zip(self.this.upgrade()) else {
            return self.yield_session_now(wish, received_by);
        };
        let wait_max = LAST_PACKETS_WAIT_MAX.min(self.settings.session_timeout / 2);
        self.tasks.spawn("mesh-yield", async move {
            // When the time is up the connection is taken over all the same.
            _ = tokio::time::timeout(wait_max, last_packets).await;
            if this.takeover.lock().is_wanted(&wish) {
                this.yield_session_now(wish, received_by);
            }
        });
    }

    fn yield_session_now(&self, wish: TakeoverRequest, received_by: Instant) {
        let yielded = self.with_sessions(|sessions| sessions.yield_session(now(), &wish));
        let yielded = yielded.unwrap_or(TakeoverReply::Nothing);
        let Some(this) = self.this.upgrade() else { return };
        let client = wish.client.clone();
        let answer =
            move || this.move_sessions(|takeover, out| takeover.on_yielded(now(), wish, yielded, out));
        self.await_publishes(client, received_by, Box::new(answer));
    }

    /// Has read what sessions on their way over this link need next and have only on the disk.
    pub(in crate::cluster) fn read_missing(&self, link: &Link) {
        for Missing { reading, session, places } in link.courier.take_missing() {
            let Some(link) = self.known_link(link.peer) else { return };
            let supply = move |read| {
                link.courier.supply(reading, read);
                link.wake_control();
            };
            self.with_sessions(|sessions| sessions.read_waiting(session, places, Box::new(supply)));
        }
    }

    pub(in crate::cluster) fn announce_session(&self, client: &ClientId) {
        let epoch = self.with_sessions(|sessions| sessions.epoch_of(client)).flatten();
        let Some(epoch) = epoch else { return };
        for peer in self.peers_with_sessions() {
            self.send_session_frame(peer, SessionFrame::Held(vec![(client.clone(), epoch)]));
        }
    }

    pub(super) fn with_sessions<T>(&self, act: impl FnOnce(&dyn Sessions) -> T) -> Option<T> {
        self.inbound.get().and_then(|inbound| inbound.sessions()).map(act)
    }

    fn send_session_frame(&self, to: NodeId, frame: SessionFrame) {
        if let Some(link) = self.known_link(to)
            && link.courier.send(link.in_its_words(frame))
        {
            link.wake_control();
        }
    }

    /// These messages have come too late for their session and go after it.
    pub(in crate::cluster) fn strand(&self, client: ClientId, epoch: Stamp, messages: Snapshot) {
        if !messages.queue.is_empty() {
            self.perform(Action::Failed(Failure::PeerDown));
        }
        self.move_sessions(|takeover, _| takeover.on_stranded(now(), client, epoch, messages));
    }

    /// Messages look for the session that they were put into, which had this epoch then.
    fn seek_session(&self, client: ClientId, epoch: Stamp) {
        let is_here = self.with_sessions(|sessions| sessions.epoch_of(&client)).flatten().is_some();
        if is_here {
            let is_over = self.with_sessions(|sessions| sessions.has_ended_before(&client, epoch));
            let by = self.with_sessions(|sessions| sessions.owner_of(&client));
            let (is_over, by) = (is_over.unwrap_or_default(), by.unwrap_or_default());
            let older = Older { client, epoch, is_over, by };
            self.move_sessions(|takeover, out| takeover.on_found(older, out));
            return;
        }
        for peer in self.peers_with_sessions() {
            self.send_session_frame(peer, SessionFrame::Held(vec![(client.clone(), epoch)]));
        }
    }

    /// The session is elsewhere: its routes go, then what is still on its way here is waited for, then what was collected
    /// follows the session. What a peer without a link has yet to send follows later.
    fn withdraw_session(&self, client: ClientId, id: MoveId, epoch: Stamp) {
        let withdrawn = self.with_sessions(|sessions| sessions.withdraw_session(now(), &client, id, epoch));
        let Some(position) = withdrawn.flatten() else {
            self.move_sessions(|takeover, out| {
                takeover.on_withdrawn(now(), id, Snapshot::of_queue([]), out);
            });
            // The client may have come back here since: then two nodes have a session of it.
            self.announce_session(&client);
            return;
        };
        // What they have kept for this node is not on its way.
        let missing = self.missing();
        self.after_routes(position, move |mesh| {
            let this = Arc::clone(&mesh);
            // What has come by then is there before the new node lets its client go on without it.
            let deadline = now() + this.settings.session_timeout / 2;
            let terms = Terms { position, is_patient: false, deadline };
            this.raise_fence(
                terms,
                Box::new(move |is_complete| {
                    let tail = if is_complete {
                        mesh.end_collecting(id, epoch, missing.clone())
                    } else {
                        let mut tail = mesh.take_collected(id);
                        tail.widen_dedup_window();
                        tail
                    };
                    mesh.move_sessions(|takeover, out| takeover.on_withdrawn(now(), id, tail, out));
                    if !is_complete {
                        mesh.await_stragglers(client, id, epoch, position, missing);
                    }
                }),
            );
        });
    }

    fn await_stragglers(
        self: &Arc<Self>,
        client: ClientId,
        id: MoveId,
        epoch: Stamp,
        position: LogPosition,
        missing: BTreeSet<NodeId>,
    ) {
        let mesh = Arc::clone(self);
        let terms = Terms { position, is_patient: true, deadline: now() + STRAGGLERS_MAX };
        let done = move |_| {
            let late = mesh.end_collecting(id, epoch, missing);
            mesh.strand(client, epoch, late);
        };
        self.raise_fence(terms, Box::new(done));
    }

    fn take_collected(&self, id: MoveId) -> Snapshot {
        let collected = self.with_sessions(|sessions| sessions.take_collected(id));
        collected.unwrap_or_else(|| Snapshot::of_queue([]))
    }

    fn end_collecting(&self, id: MoveId, epoch: Stamp, mut missing: BTreeSet<NodeId>) -> Snapshot {
        missing.append(&mut self.missing());
        let collected = self.with_sessions(|sessions| sessions.end_collecting(id, epoch, missing));
        collected.unwrap_or_else(|| Snapshot::of_queue([]))
    }

    /// Peers that are gone, and may have kept messages for this node. One that is only out of reach of this node sends others theirs.
    fn missing(&self) -> BTreeSet<NodeId> {
        let mut missing: BTreeSet<NodeId> = self.absent.load().ids().collect();
        self.with_peers(|peers| {
            missing.extend(peers.iter().filter(|(_, peer)| peer.state().is_gone()).map(|(id, _)| id));
        });
        missing
    }

    /// Asks those who were missing, and are back, whether they have sent everything that they had kept for this node.
    fn hear_out(&self) {
        for peer in self.with_sessions(|sessions| sessions.missing()).unwrap_or_default() {
            let is_known =
                self.with_peers(|peers| peers.get(peer).is_some()) || self.absent.load().contains(peer);
            let may_answer = self.known_link(peer).is_none_or(|link| link.may_move_sessions());
            if !is_known || !may_answer {
                self.with_sessions(|sessions| sessions.on_heard_out(peer));
                continue;
            }
            let life = move |mesh: &Self| {
                mesh.with_peers(|peers| {
                    peers.get(peer).filter(|it| it.state() == PeerState::Live).map(|it| it.incarnation)
                })
            };
            let (Some(incarnation), Some(this)) = (life(self), self.this.upgrade()) else { continue };
            if !self.hearing.lock().insert(peer) {
                continue;
            }
            let position = self.own_digest().position;
            let terms = Terms { position, is_patient: false, deadline: now() + STRAGGLERS_MAX };
            let done = move |is_complete| {
                this.hearing.lock().remove(&peer);
                if is_complete && life(&this) == Some(incarnation) {
                    this.with_sessions(|sessions| sessions.on_heard_out(peer));
                }
            };
            self.raise_fence_for(BTreeSet::from([peer]), terms, Box::new(done));
        }
    }

    /// Runs `then` when every peer has the routes of a session that has arrived, but for those that seem to be dead. The old node
    /// withdraws its own routes then: who had neither would send the session nothing.
    fn await_routes_everywhere(
        &self,
        position: LogPosition,
        until: Instant,
        then: Box<dyn FnOnce(&Self) + Send>,
    ) {
        let Some(this) = self.this.upgrade() else { return };
        let done = move |reach: Reach| {
            let is_worth_it = || this.with_peers(|peers| peers.has_laggards(now(), position));
            if reach.is_everybody() || until <= now() || this.stop.is_cancelled() || !is_worth_it() {
                then(&this);
            } else {
                this.await_routes_everywhere(position, until, then);
            }
        };
        self.reach_peers(position, Box::new(done));
    }

    /// Runs `then` when every peer has the routes, whatever SUBACKs wait for, or when their time is up.
    fn after_routes(&self, position: LogPosition, then: impl FnOnce(Arc<Mesh>) + Send + 'static) {
        let Some(this) = self.this.upgrade() else { return };
        self.reach_peers(position, Box::new(move |_| then(this)));
    }

    fn raise_fence(&self, terms: Terms, done: fence::Done) {
        self.raise_fence_for(self.answering_peers(), terms, done);
    }

    /// Those that answer a fence.
    fn answering_peers(&self) -> BTreeSet<NodeId> {
        let peers: Vec<NodeId> = self.with_peers(|peers| peers.present().collect());
        let answers = |peer: &NodeId| self.known_link(*peer).is_none_or(|link| link.may_move_sessions());
        peers.into_iter().filter(answers).collect()
    }

    fn raise_fence_for(&self, peers: BTreeSet<NodeId>, terms: Terms, done: fence::Done) {
        let refused = self.fences.lock().raise(peers, terms, done);
        if let Some(done) = refused {
            done(false);
        }
        if !terms.is_patient {
            self.ask_for_fences(false);
            self.look_at_fences();
        }
    }

    /// Asks whoever is to be asked and can be.
    fn ask_for_fences(&self, looks_at_all: bool) {
        if !self.fences.lock().has_any(looks_at_all) {
            return;
        }
        let linked = self.peers_with_sessions();
        let linked = self.with_peers(|peers| {
            linked.into_iter().filter_map(|peer| Some((peer, peers.get(peer)?.acked))).collect()
        });
        let asked = self.fences.lock().ask(looks_at_all, &linked);
        for (peer, number) in asked {
            self.send_session_frame(peer, SessionFrame::Fence { number });
        }
    }

    fn answer_fence(&self, from: NodeId, number: u64) {
        if let Some(link) = self.known_link(from) {
            link.depot.add_fence(number);
            self.answer_fences(&link);
        }
    }

    /// Answers the fences of a peer, but for those before which something waits that it was not sent yet.
    pub(super) fn answer_fences(&self, link: &Link) {
        for number in link.depot.take_fences() {
            let through = link.outbox.with(|buffer| buffer.last());
            let numbering = link.numbering();
            self.send_session_frame(link.peer, SessionFrame::Fenced { number, numbering, through });
        }
    }

    /// More publishes may have been taken, or time is up: whoever waits only for that goes on.
    pub(in crate::cluster) fn look_at_fences(&self) {
        self.take_up_fences(false);
    }

    fn take_up_fences(&self, looks_at_all: bool) {
        if !self.fences.lock().has_any(looks_at_all) {
            return;
        }
        let expected: Vec<NodeId> = self.with_peers(|peers| peers.expected_back(now()).collect());
        let up = self.fences.lock().take_up(
            now(),
            looks_at_all,
            |peer| self.known_link(peer)?.taken(),
            |peer| expected.contains(&peer),
        );
        up.into_iter().for_each(|(done, is_complete)| done(is_complete));
    }
}
