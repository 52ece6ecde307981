//! The new owner's side: a session is claimed, arrives, is installed, and gets its tail.

mod arriving;
mod patience;
mod rivals;
mod rounds;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flockmq_mqtt::session::{ClientId, Snapshot};

use self::rounds::Lead;
use super::frame::{Applicant, SessionFrame};
use super::{
    Action, Arrived, Claimed, DEPARTURE_MAX, Demand, FETCHES_MAX, Failure, Fetch, MoveId, OFFERS_MAX,
    OLD_MIN, Older, Search, Takeover, TakeoverRequest, Ticket,
};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Maximum number of redirects that a claim follows. Two nodes that each moved a since-ended session to the
/// other would otherwise redirect forever.
const DETOURS_MAX: u8 = 8;

/// A claim of this node.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) client: ClientId,
    pub(super) epoch: Stamp,
    /// The epoch of the requests in the current round. A later connection raises only `epoch`.
    round: Stamp,
    clean: bool,
    /// The identity of the claiming client.
    by: Applicant,
    /// A peer reported that the session belongs to another user.
    is_anothers: bool,
    /// The peer from which the session is fetched without a waiting client, either to merge an older session
    /// or because the peer offered it.
    fetched_from: Option<NodeId>,
    /// Whether only an older session is wanted.
    joins: bool,
    /// The session was offered, and no client has come for it.
    is_offered: bool,
    phase: Phase,
    /// More peers may have to be asked.
    is_locating: bool,
    /// Peers located while no client was waiting. They are asked if a client waits again.
    unasked: Vec<NodeId>,
    /// The node with a tail of this move, or of an earlier one, has fallen silent.
    lacks_tail: bool,
    /// The client was connected.
    is_attached: bool,
    /// The peers that were asked.
    asked: BTreeSet<NodeId>,
    /// The peers whose answer is missing or incomplete.
    waiting: BTreeSet<NodeId>,
    /// Awaited peers that a redirect has named since they were asked. They are asked again if they report no
    /// session.
    named: BTreeSet<NodeId>,
    /// Number of redirects followed.
    detours: u8,
    arrivals: BTreeMap<NodeId, Arrival>,
    pub(super) deadline: Instant,
    /// The peers whose links have opened since the claim began.
    relinked: BTreeSet<NodeId>,
    /// The time by which the deadline has been postponed.
    prolonged: Duration,
    /// The current waiter, which is told the outcome and then calls [`Takeover::finish`].
    waiter: Option<u64>,
    waiters: u64,
    /// The waiting client has sent packets after its CONNECT. Later claims wait until they are handled.
    has_said_more: bool,
    /// Set if the client has closed its connection, to the last time it was certainly present.
    left: Option<Instant>,
    /// The peers that may have the session despite their answers.
    leads: BTreeMap<NodeId, Lead>,
    /// The peers that have timed out or gone down before they answered.
    unanswered: BTreeSet<NodeId>,
    /// Takeover requests with a higher epoch, deferred until the session has settled here.
    pub(super) blocked: Vec<TakeoverRequest>,
    /// Other nodes that may have a session of the client, discovered too late for this claim.
    held: Vec<(NodeId, Stamp)>,
    /// Another user's claim, request or session overlapped with this claim. A frame for one user may have
    /// been consumed for the other, so this node announces its session when the claim is released.
    has_met_another_user: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Peers are asked.
    Asking,
    /// The broker installs the session, and its routes spread to the peers.
    Installing,
    /// Waiting for the tails that the old owners have collected.
    AwaitingTail,
    /// The client may be connected.
    Settled,
}

/// A session that a peer sends.
#[derive(Debug)]
struct Arrival {
    epoch: Stamp,
    snapshot: Snapshot,
    bytes: usize,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Arriving,
    Whole,
    /// Waiting for the tail. A resent session is ignored.
    AwaitingTail,
    /// The tail arrives.
    Tail,
    /// The tail has arrived; waiting for in-flight messages that peers sent directly to this node.
    Hearing,
    Closed,
}

impl Claim {
    fn new(client: ClientId, epoch: Stamp, deadline: Instant) -> Self {
        Self {
            client,
            epoch,
            round: epoch,
            clean: false,
            by: Applicant::Unsaid,
            is_anothers: false,
            fetched_from: None,
            joins: false,
            is_offered: false,
            phase: Phase::Asking,
            is_locating: false,
            unasked: Vec::new(),
            lacks_tail: false,
            is_attached: false,
            asked: BTreeSet::new(),
            waiting: BTreeSet::new(),
            named: BTreeSet::new(),
            detours: 0,
            arrivals: BTreeMap::new(),
            deadline,
            relinked: BTreeSet::new(),
            prolonged: Duration::ZERO,
            waiter: None,
            waiters: 0,
            has_said_more: false,
            left: None,
            leads: BTreeMap::new(),
            unanswered: BTreeSet::new(),
            blocked: Vec::new(),
            held: Vec::new(),
            has_met_another_user: false,
        }
    }

    fn ask(&mut self, request: u64, peer: NodeId, out: &mut Vec<Action>) {
        self.asked.insert(peer);
        self.waiting.insert(peer);
        self.arrivals.remove(&peer);
        let Self { client, clean, joins, round, by, .. } = self;
        let frame = SessionFrame::Req {
            request,
            client: client.clone(),
            clean: *clean,
            joins: *joins,
            epoch: *round,
            by: by.clone(),
        };
        out.push(Action::Send { to: peer, frame });
    }

    /// Handles a new link to a peer by resending frames that may have been lost.
    pub(super) fn on_link(&mut self, request: u64, peer: NodeId, out: &mut Vec<Action>) {
        self.relinked.insert(peer);
        if !self.asked.contains(&peer) && self.waiter.is_some() {
            // The peer was unreachable so far, and the session comparison on the new link does not include
            // this pending session.
            match self.phase {
                Phase::Asking => self.ask(request, peer, out),
                _ => self.held.push((peer, Stamp { time: 0, node: peer })),
            }
            return;
        }
        if self.phase == Phase::Asking && self.waiting.contains(&peer) {
            // Without a waiter, do not take the session from the node where its client now is. A peer that
            // has already yielded it resends it anyway.
            if self.waiter.is_some() || self.fetched_from.is_some() {
                self.ask(request, peer, out);
            } else if !self.unasked.contains(&peer) {
                self.unasked.push(peer);
            }
            return;
        }
        let Some(arrival) = self.arrivals.get_mut(&peer) else { return };
        if matches!(self.phase, Phase::AwaitingTail | Phase::Settled)
            && matches!(arrival.stage, Stage::AwaitingTail | Stage::Tail)
        {
            arrival.stage = Stage::AwaitingTail;
            arrival.snapshot = Snapshot::default();
            let (client, epoch) = (self.client.clone(), arrival.epoch);
            out.push(Action::Send { to: peer, frame: SessionFrame::Done { request, client, epoch } });
        }
    }

    /// Whether the claim still waits for this peer's first answer.
    pub(super) fn has_heard_nothing_of(&self, peer: NodeId) -> bool {
        self.phase == Phase::Asking && self.waiting.contains(&peer) && !self.arrivals.contains_key(&peer)
    }

    /// Whether the client disconnected long enough ago to be connected elsewhere by now.
    fn may_be_elsewhere(&self, now: Instant) -> bool {
        self.left.is_some_and(|left| left + OLD_MIN <= now)
    }

    /// Whether the claim fetches an older session of a client whose session is here.
    fn is_merge(&self) -> bool {
        self.joins && !self.is_offered
    }

    fn has_open_arrivals(&self) -> bool {
        self.arrivals.values().any(|arrival| arrival.stage != Stage::Closed)
    }

    /// A claim under a higher epoch is known: the client is elsewhere.
    fn lose(&mut self, request: u64, out: &mut Vec<Action>) {
        // A settled client is already being connected and will be disconnected by the takeover that follows.
        // So will a client whose pending packets must be handled.
        if self.phase != Phase::Settled && !self.has_said_more {
            self.turn_away(request, out);
        }
    }

    /// Asks those of these peers that have not been asked.
    fn ask_also(&mut self, request: u64, peers: impl IntoIterator<Item = NodeId>, out: &mut Vec<Action>) {
        for peer in peers {
            if !self.waiting.contains(&peer) && !self.arrivals.contains_key(&peer) {
                self.ask(request, peer, out);
            }
        }
    }

    /// Turns the fetch of an offered session into a full claim because its client has connected, and asks all
    /// possible owners.
    fn search_too(&mut self, request: u64, search: impl FnOnce(u64) -> Search, out: &mut Vec<Action>) {
        if !std::mem::take(&mut self.is_offered) {
            return;
        }
        self.joins = false;
        if self.phase == Phase::Asking {
            let Search { peers, is_locating } = search(request);
            self.is_locating = is_locating;
            self.ask_also(request, peers, out);
        }
    }

    fn turn_away(&mut self, request: u64, out: &mut Vec<Action>) {
        let claimed = if self.is_anothers { Claimed::NotTheirs } else { Claimed::Lost };
        self.tell(request, claimed, out);
    }

    fn tell(&mut self, request: u64, claimed: Claimed, out: &mut Vec<Action>) {
        if let Some(waiter) = self.waiter.take() {
            out.push(Action::Tell { ticket: Ticket { request, waiter }, claimed });
        }
    }

    /// Makes a new connection with the same Client Identifier the waiter. The epoch rises, so deferred
    /// requests may now lose.
    fn attend(&mut self, request: u64, demand: Demand, epoch: Stamp, out: &mut Vec<Action>) -> Ticket {
        self.turn_away(request, out);
        let Demand { clean, by } = demand;
        let is_another = self.by != by;
        (self.by, self.is_anothers) = (by, self.is_anothers && !is_another);
        (self.has_said_more, self.left) = (false, None);
        self.waiters += 1;
        let ticket = Ticket { request, waiter: self.waiters };
        self.waiter = Some(ticket.waiter);
        // Do not inherit another user's Clean Start.
        self.clean = clean || self.clean && !is_another;
        self.epoch = self.epoch.max(epoch);
        let highest = self.epoch;
        for below in self.blocked.extract_if(.., |takeover_request| takeover_request.epoch < highest) {
            let MoveId { to, request } = below.id;
            out.push(Action::Send { to, frame: SessionFrame::Newer { request, epoch: highest } });
            self.leads.entry(to).or_insert(Lead::Loser);
        }
        if !self.blocked.is_empty() && self.phase != Phase::Settled {
            self.turn_away(request, out);
        }
        if self.phase == Phase::Asking && self.waiter.is_some() {
            let mut unasked: BTreeSet<NodeId> = std::mem::take(&mut self.unasked).into_iter().collect();
            if is_another {
                // Ask again, so the owner checks the new user.
                unasked.extend(&self.asked);
                self.round = self.epoch;
            }
            unasked.into_iter().for_each(|peer| self.ask(request, peer, out));
        }
        ticket
    }
}

impl Takeover {
    /// Claims the session of a connecting client from the peers that `search` returns for the request. The
    /// claim ends with an [`Action::Tell`] for the ticket, after which [`Takeover::finish`] must be called. A
    /// second connection with the same Client Identifier replaces the first.
    pub fn claim(
        &mut self,
        now: Instant,
        client: &ClientId,
        demand: Demand,
        epoch: Stamp,
        search: impl FnOnce(u64) -> Search,
        out: &mut Vec<Action>,
    ) -> Ticket {
        if let Some(known) = self.known_claim(client, &demand.by)
            && let Some(claim) = self.claims.get_mut(&known)
        {
            let ticket = claim.attend(known, demand, epoch, out);
            claim.search_too(known, search, out);
            if claim.phase == Phase::Settled {
                out.push(Action::Tell { ticket, claimed: Claimed::Settled });
            }
            self.make_current(client, known);
            return ticket;
        }
        self.moved.forget(client);
        let request = self.name_request();
        let mut claim = Claim::new(client.clone(), epoch, now + self.timeout);
        let ticket = claim.attend(request, demand, epoch, out);
        let Search { peers, is_locating } = search(request);
        claim.is_locating = is_locating;
        peers.into_iter().for_each(|peer| claim.ask(request, peer, out));
        self.claims.insert(request, claim);
        self.make_current(client, request);
        self.settle_if_answered(now, request, out);
        ticket
    }

    /// Handles a lookup result: the session may be on these peers. `is_done` marks the last result. Peers
    /// with a pending request are not asked twice.
    pub fn on_located(
        &mut self,
        now: Instant,
        request: u64,
        peers: impl IntoIterator<Item = NodeId>,
        is_done: bool,
        out: &mut Vec<Action>,
    ) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        if claim.phase != Phase::Asking || !claim.is_locating {
            return;
        }
        if claim.waiter.is_some() {
            claim.ask_also(request, peers, out);
        } else {
            // The client has gone or is elsewhere, so do not make the owner yield the session.
            let Claim { waiting, arrivals, unasked, .. } = claim;
            unasked.extend(
                peers.into_iter().filter(|peer| !waiting.contains(peer) && !arrivals.contains_key(peer)),
            );
        }
        claim.is_locating = !is_done;
        claim.deadline = now + self.timeout;
        self.settle_if_answered(now, request, out);
    }

    /// Records the waiting client's state: whether it has sent packets after its CONNECT and, if it has
    /// closed its connection, when it was last certainly present.
    pub fn note_claimant(
        &mut self,
        now: Instant,
        ticket: Ticket,
        has_said_more: bool,
        left: Option<Instant>,
    ) {
        let claim = self.claims.get_mut(&ticket.request);
        if let Some(claim) = claim.filter(|claim| claim.waiter == Some(ticket.waiter)) {
            claim.left = claim.left.or(left);
            claim.has_said_more |= has_said_more && !claim.may_be_elsewhere(now);
        }
    }

    /// The epoch of a claim whose client waits.
    #[must_use]
    pub fn epoch_of(&self, ticket: Ticket) -> Option<Stamp> {
        let claim = self.claims.get(&ticket.request);
        claim.filter(|claim| claim.waiter == Some(ticket.waiter)).map(|claim| claim.epoch)
    }

    /// The client of a claim is connected, or has gone.
    pub fn finish(&mut self, now: Instant, ticket: Ticket, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&ticket.request) else { return };
        if claim.waiter.take_if(|waiter| *waiter == ticket.waiter).is_some() && claim.phase == Phase::Settled
        {
            claim.is_attached = true;
            self.release(now, ticket.request, out);
        }
    }

    /// The broker has the session, and every peer its routes. `is_refused` when the broker could not use what had
    /// arrived. The client may have been let in before.
    pub fn on_installed(&mut self, now: Instant, request: u64, is_refused: bool, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        if claim.phase == Phase::Installing {
            claim.phase = Phase::AwaitingTail;
            claim.deadline = now + self.timeout;
        }
        for (peer, arrival) in &mut claim.arrivals {
            if is_refused {
                arrival.stage = Stage::Closed;
                out.push(Action::Send { to: *peer, frame: SessionFrame::Refuse { request } });
                continue;
            }
            if arrival.stage == Stage::Closed {
                continue; // Its node has died since.
            }
            arrival.stage = Stage::AwaitingTail;
            let (client, epoch) = (claim.client.clone(), arrival.epoch);
            out.push(Action::Send { to: *peer, frame: SessionFrame::Done { request, client, epoch } });
        }
        let deferred = if claim.is_merge() { std::mem::take(&mut claim.blocked) } else { Vec::new() };
        self.settle_if_closed(now, request, out);
        self.unblock(now, deferred, out);
    }

    /// Fetches and merges the sessions of `at` for which the broker has a higher epoch.
    pub fn on_held_here(
        &mut self,
        now: Instant,
        at: NodeId,
        sessions: impl IntoIterator<Item = Older>,
        out: &mut Vec<Action>,
    ) {
        self.fetches_waiting.extend(sessions.into_iter().map(|older| Fetch { older, at, is_offered: false }));
        self.start_fetches(now, out);
    }

    /// Fetches sessions that a draining peer offers. They get `epoch`, which exceeds their current ones.
    pub fn on_offered(
        &mut self,
        now: Instant,
        at: NodeId,
        epoch: Stamp,
        clients: impl IntoIterator<Item = ClientId>,
        out: &mut Vec<Action>,
    ) {
        for client in clients {
            // The peer repeats offers that have not been fetched.
            let is_known =
                self.fetches_waiting.iter().any(|known| known.at == at && known.older.client == client);
            if !is_known && self.fetches_waiting.len() < OFFERS_MAX {
                let older = Older { client, epoch, is_over: false, by: Applicant::Unsaid };
                self.fetches_waiting.push_back(Fetch { older, at, is_offered: true });
            }
        }
        self.start_fetches(now, out);
    }

    /// Lets no fetch start until [`Takeover::resume_fetches`].
    pub fn pause_fetches(&mut self) {
        self.fetch_pauses += 1;
    }

    /// Ends one [`Takeover::pause_fetches`].
    pub fn resume_fetches(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.fetch_pauses = self.fetch_pauses.saturating_sub(1);
        self.start_fetches(now, out);
    }

    fn start_fetches(&mut self, now: Instant, out: &mut Vec<Action>) {
        for _ in 0..self.fetches_waiting.len() {
            if FETCHES_MAX <= self.fetching.len() || 0 < self.fetch_pauses {
                break;
            }
            let Some(fetch) = self.fetches_waiting.pop_front() else { break };
            // The client is connecting, and its claim already requests the session.
            if fetch.is_offered && self.connecting.contains_key(&fetch.older.client) {
                continue;
            }
            // Both ends of a new link report their sessions, and two concurrent fetches would duplicate the
            // messages.
            if !self.fetching.insert((fetch.older.client.clone(), fetch.at)) {
                self.fetches_waiting.push_back(fetch);
                continue;
            }
            let Fetch { older, at, is_offered } = fetch;
            self.moved.forget(&older.client);
            let request = self.name_request();
            let mut claim = Claim::new(older.client, older.epoch, now + self.timeout);
            claim.fetched_from = Some(at);
            claim.joins = true;
            claim.clean = older.is_over;
            claim.by = older.by;
            claim.is_offered = is_offered;
            claim.ask(request, at, out);
            if is_offered {
                // Treat the session as claimed here, so clients and other nodes wait for it.
                self.connecting.insert(claim.client.clone(), request);
            }
            self.claims.insert(request, claim);
        }
    }

    fn name_request(&mut self) -> u64 {
        self.next_request += 1;
        self.next_request
    }

    pub(super) fn on_unknown(&mut self, now: Instant, from: NodeId, request: u64, out: &mut Vec<Action>) {
        if let Some(claim) = self.claims.get_mut(&request)
            && claim.named.remove(&from)
            && claim.has_heard_nothing_of(from)
        {
            claim.ask(request, from, out);
            return;
        }
        self.on_answered(now, from, request, out);
    }

    /// Handles the answer that the session belongs to another user.
    pub(super) fn on_not_theirs(&mut self, now: Instant, from: NodeId, request: u64, out: &mut Vec<Action>) {
        if let Some(claim) = self.claims.get_mut(&request) {
            claim.is_anothers |= claim.waiting.contains(&from);
            // Not for a fetch: the announcement would start the same fetch again.
            claim.has_met_another_user |= !claim.joins;
        }
        self.on_answered(now, from, request, out);
    }

    pub(super) fn on_answered(&mut self, now: Instant, from: NodeId, request: u64, out: &mut Vec<Action>) {
        if let Some(claim) = self.claims.get_mut(&request)
            && claim.waiting.remove(&from)
        {
            if claim.arrivals.remove(&from).is_some() {
                // The answer to a repeated request has overtaken the session.
                out.push(Action::Send { to: from, frame: SessionFrame::Refuse { request } });
            }
            self.settle_if_answered(now, request, out);
        }
    }

    /// Installs the arrived sessions once all peers have answered.
    fn settle_if_answered(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        if claim.phase != Phase::Asking || claim.is_locating || !claim.waiting.is_empty() {
            return;
        }
        if self.follow_leads(now, request, out) {
            return;
        }
        let Some(claim) = self.claims.get_mut(&request) else { return };
        if claim.arrivals.is_empty() {
            if claim.is_anothers {
                claim.tell(request, Claimed::NotTheirs, out);
            }
            self.settle(now, request, out);
            return;
        }
        claim.phase = Phase::Installing;
        claim.deadline = now + self.timeout;
        let mut arrived: Arrived = Vec::new();
        for arrival in claim.arrivals.values_mut() {
            arrived.push((arrival.epoch, std::mem::take(&mut arrival.snapshot)));
        }
        arrived.sort_by_key(|(epoch, _)| std::cmp::Reverse(*epoch));
        let highest = arrived.first().map_or(claim.epoch, |(epoch, _)| *epoch);
        // Never lower the session's epoch, even if this node's clock was behind.
        claim.epoch = claim.epoch.max(highest);
        let (client, epoch) = (claim.client.clone(), claim.epoch);
        out.push(Action::Install { request, client, epoch, arrived });
    }

    fn settle_if_closed(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get(&request) else { return };
        if claim.has_open_arrivals() {
            return;
        }
        match claim.phase {
            Phase::AwaitingTail => {
                out.push(Action::EndArrival { client: claim.client.clone(), is_whole: !claim.lacks_tail });
                self.settle(now, request, out);
            }
            Phase::Settled if claim.waiter.is_none() => self.release(now, request, out),
            Phase::Settled | Phase::Asking | Phase::Installing => {}
        }
    }

    fn settle(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        claim.phase = Phase::Settled;
        claim.deadline = now + DEPARTURE_MAX;
        let fetched = claim.fetched_from.map(|at| (claim.client.clone(), at));
        match claim.waiter {
            Some(waiter) => {
                out.push(Action::Tell { ticket: Ticket { request, waiter }, claimed: Claimed::Settled });
            }
            None => self.release(now, request, out),
        }
        if let Some(fetched) = fetched {
            self.fetching.remove(&fetched);
            self.start_fetches(now, out);
        }
    }

    /// Releases a settled claim, so other nodes may take the session.
    fn release(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        let client = claim.client.clone();
        let is_unattended = !claim.is_attached && !claim.is_offered && !claim.arrivals.is_empty();
        let has_met_another_user = claim.has_met_another_user;
        // The claim may be released a second time, when its last tail arrives.
        let was_replaced = 0 < std::mem::take(&mut claim.waiters);
        let mut held = std::mem::take(&mut claim.held);
        // A later connection may have a session too, and the two must merge.
        let winners = claim.leads.extract_if(.., |_, lead| claim.is_attached && lead.epoch().is_some());
        held.extend(winners.map(|(peer, _)| (peer, Stamp { time: 0, node: peer })));
        let requests = std::mem::take(&mut claim.blocked);
        if !claim.has_open_arrivals() {
            self.claims.remove(&request);
        }
        let is_current = self.connecting.get(&client) == Some(&request);
        if is_current {
            self.connecting.remove(&client);
            if has_met_another_user {
                self.restore_displaced(&client);
            }
        }
        if is_current || was_replaced {
            out.push(Action::Released { request, client: client.clone() });
        }
        // The client may be on an unknown node by now, so announce the session to all peers.
        if has_met_another_user || (is_unattended || !held.is_empty()) && requests.is_empty() {
            out.push(Action::Announce { client: client.clone() });
        }
        for (at, epoch) in held {
            out.push(Action::Compare { at, sessions: vec![(client.clone(), epoch)] });
        }
        self.unblock(now, requests, out);
    }

    pub(super) fn on_owner_gone(
        &mut self,
        now: Instant,
        request: u64,
        peer: NodeId,
        is_over: bool,
        out: &mut Vec<Action>,
    ) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        let was_awaited = claim.waiting.remove(&peer);
        if claim.leads.remove(&peer).is_some() || was_awaited {
            claim.unanswered.insert(peer);
        }
        match claim.arrivals.get_mut(&peer) {
            Some(arrival) if arrival.stage == Stage::Arriving => {
                out.push(Action::Failed(Failure::PeerDown));
                claim.arrivals.remove(&peer);
            }
            // No tail was awaited from the peer yet.
            Some(arrival) if is_over && arrival.stage == Stage::Whole && claim.phase != Phase::Asking => {
                (arrival.stage, claim.lacks_tail) = (Stage::Closed, true);
            }
            // The tail is lost with the peer.
            Some(arrival) if is_over && matches!(arrival.stage, Stage::AwaitingTail | Stage::Tail) => {
                out.push(Action::Failed(Failure::PeerDown));
                (arrival.stage, claim.lacks_tail) = (Stage::Closed, true);
                self.settle_if_closed(now, request, out);
            }
            // Admit the client without the tail, as after a timeout.
            Some(arrival) if matches!(arrival.stage, Stage::AwaitingTail | Stage::Tail) => {
                arrival.stage = Stage::AwaitingTail;
                arrival.snapshot = Snapshot::default();
                if claim.phase == Phase::AwaitingTail {
                    out.push(Action::Failed(Failure::PeerDown));
                    out.push(Action::EndArrival { client: claim.client.clone(), is_whole: false });
                    self.settle(now, request, out);
                }
            }
            Some(_) | None => {}
        }
        if was_awaited {
            self.settle_if_answered(now, request, out);
        }
    }

    pub(super) fn on_claim_timeout(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) {
        self.hear_no_more(now, request, out);
        // The call above may have settled the claim and moved its deadline.
        let claim = self.claims.get_mut(&request).filter(|claim| claim.deadline <= now);
        let Some(claim) = claim else { return };
        match claim.phase {
            Phase::Asking => {
                for peer in std::mem::take(&mut claim.waiting) {
                    out.push(Action::Failed(Failure::Timeout));
                    claim.leads.remove(&peer);
                    claim.unanswered.insert(peer);
                    // Any session on this peer is merged later.
                    claim.held.push((peer, Stamp { time: 0, node: peer }));
                    if claim.arrivals.remove(&peer).is_some() {
                        out.push(Action::Send { to: peer, frame: SessionFrame::Refuse { request } });
                    }
                }
                claim.deadline = now + self.timeout;
                self.settle_if_answered(now, request, out);
            }
            // Do not keep the client waiting for route acknowledgements or for the tail. A late tail is still
            // accepted.
            Phase::Installing | Phase::AwaitingTail => {
                out.push(Action::Failed(Failure::Timeout));
                out.push(Action::EndArrival { client: claim.client.clone(), is_whole: false });
                self.settle(now, request, out);
            }
            Phase::Settled => {
                claim.arrivals.clear();
                self.release(now, request, out);
            }
        }
    }

    /// Follows a redirect to the node that was given the session, asking it again if necessary.
    pub(super) fn on_moved(
        &mut self,
        now: Instant,
        from: NodeId,
        request: u64,
        to: NodeId,
        out: &mut Vec<Action>,
    ) {
        if let Some(claim) = self.claims.get_mut(&request)
            && claim.phase == Phase::Asking
            && claim.waiting.contains(&from)
            && !claim.arrivals.contains_key(&to)
            && !claim.is_offered
            && from != to
            && claim.detours < DETOURS_MAX
        {
            claim.detours += 1;
            // A second request would restart an answer that is already in flight.
            if claim.waiting.contains(&to) {
                claim.named.insert(to);
            } else {
                claim.ask(request, to, out);
            }
        }
        self.on_answered(now, from, request, out);
    }

    /// Handles a peer's list of the sessions that it has.
    pub(super) fn on_held(
        &mut self,
        now: Instant,
        from: NodeId,
        sessions: Vec<(ClientId, Stamp)>,
        out: &mut Vec<Action>,
    ) {
        let mut others = Vec::new();
        for (client, epoch) in sessions {
            match self.connecting.get(&client).copied() {
                Some(request) => self.on_holder(now, from, request, epoch, out),
                None => others.push((client, epoch)),
            }
        }
        if !others.is_empty() {
            out.push(Action::Compare { at: from, sessions: others });
        }
    }
}
