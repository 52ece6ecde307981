//! The new owner's side: a session is claimed, arrives, is installed, and gets its tail.

mod arriving;
mod rivals;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::frame::{Applicant, SessionFrame};
use super::{
    Action, Arrived, Claimed, DEPARTURE_MAX, Demand, FETCHES_MAX, Failure, Fetch, MoveId, OFFERS_MAX,
    OLD_MIN, Older, Search, Takeover, TakeoverRequest, Ticket,
};
use crate::cluster::node_id::NodeId;
use crate::cluster::stamp::Stamp;
use crate::session::{ClientId, Snapshot};

/// How often a claim goes where it is told that the session went. Nodes that have each sent it to the other, and that a
/// client has ended elsewhere, would send it to and fro for ever.
const DETOURS_MAX: u8 = 8;

/// A claim of this node.
#[derive(Debug)]
pub(super) struct Claim {
    client: ClientId,
    pub(super) epoch: Stamp,
    clean: bool,
    /// For whom the session is.
    by: Applicant,
    /// A peer has one that belongs to another user.
    is_anothers: bool,
    /// The session is fetched from this node without a client that waits for it: an older one is to join the one here,
    /// or the node gives it away.
    fetched_from: Option<NodeId>,
    /// Whether only an older session is wanted.
    joins: bool,
    /// The session was offered, and no client has come for it.
    is_offered: bool,
    phase: Phase,
    /// More peers may have to be asked.
    is_locating: bool,
    /// Peers that were found when nobody waited any more: they are asked should somebody wait again.
    unasked: Vec<NodeId>,
    /// The client was connected.
    is_attached: bool,
    /// Who was asked.
    asked: BTreeSet<NodeId>,
    /// Who has yet to answer, or to finish its answer.
    waiting: BTreeSet<NodeId>,
    /// Those of them that were given the session since they were asked: when they say that they do not have it, they are
    /// asked again.
    named: BTreeSet<NodeId>,
    /// How often it was told where the session went.
    detours: u8,
    arrivals: BTreeMap<NodeId, Arrival>,
    pub(super) deadline: Instant,
    /// Who waits to be told, and calls [`Takeover::finish`] then.
    attendant: Option<u64>,
    attendants: u64,
    /// The client that waits has said more than its CONNECT. Later claims wait until that is handled.
    has_said_more: bool,
    /// It has closed its side, and was here until then at least.
    left: Option<Instant>,
    /// Who made that claim, when it has not asked this node since.
    winner: Option<NodeId>,
    /// Wishes for the session under a higher epoch; they are dealt with when the session has come to rest here.
    pub(super) blocked: Vec<TakeoverRequest>,
    /// Who else has a session of the client, as was learnt too late to ask within this claim.
    held: Vec<(NodeId, Stamp)>,
    /// Another user's node was told that nothing is here for it, and nobody has looked whose the session is.
    has_sent_away: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Peers are asked.
    Asking,
    /// The broker makes the session, and peers get its routes.
    Installing,
    /// What the old owners collected meanwhile is awaited.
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
    /// The tail is awaited. The session itself may be sent again; it is not taken again.
    AwaitingTail,
    /// The tail arrives.
    Tail,
    /// It is here, and what peers have sent this node directly is awaited.
    Hearing,
    Closed,
}

impl Claim {
    fn new(client: ClientId, epoch: Stamp, deadline: Instant) -> Self {
        Self {
            client,
            epoch,
            clean: false,
            by: Applicant::Unsaid,
            is_anothers: false,
            fetched_from: None,
            joins: false,
            is_offered: false,
            phase: Phase::Asking,
            is_locating: false,
            unasked: Vec::new(),
            is_attached: false,
            asked: BTreeSet::new(),
            waiting: BTreeSet::new(),
            named: BTreeSet::new(),
            detours: 0,
            arrivals: BTreeMap::new(),
            deadline,
            attendant: None,
            attendants: 0,
            has_said_more: false,
            left: None,
            winner: None,
            blocked: Vec::new(),
            held: Vec::new(),
            has_sent_away: false,
        }
    }

    fn ask(&mut self, request: u64, peer: NodeId, out: &mut Vec<Action>) {
        self.asked.insert(peer);
        self.waiting.insert(peer);
        self.arrivals.remove(&peer);
        let Self { client, clean, joins, epoch, by, .. } = self;
        let frame = SessionFrame::Req {
            request,
            client: client.clone(),
            clean: *clean,
            joins: *joins,
            epoch: *epoch,
            by: by.clone(),
        };
        out.push(Action::Send { to: peer, frame });
    }

    /// There is a new link to a peer: says again what it may not have heard.
    pub(super) fn on_link(&mut self, request: u64, peer: NodeId, out: &mut Vec<Action>) {
        if !self.asked.contains(&peer) && self.attendant.is_some() {
            // It could not be asked before, and the two ends have compared their sessions without the one that begins here.
            match self.phase {
                Phase::Asking => self.ask(request, peer, out),
                _ => self.held.push((peer, Stamp { time: 0, node: peer })),
            }
            return;
        }
        if self.phase == Phase::Asking && self.waiting.contains(&peer) {
            // For nobody it takes no session from where its client is by now. Who has given it already says so again.
            if self.attendant.is_some() || self.fetched_from.is_some() {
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

    /// Whether it still waits for the first word of a peer.
    pub(super) fn has_heard_nothing_of(&self, peer: NodeId) -> bool {
        self.phase == Phase::Asking && self.waiting.contains(&peer) && !self.arrivals.contains_key(&peer)
    }

    /// Whether its client has left long enough ago to be connected elsewhere by now.
    fn may_be_elsewhere(&self, now: Instant) -> bool {
        self.left.is_some_and(|left| left + OLD_MIN <= now)
    }

    fn has_open_arrivals(&self) -> bool {
        self.arrivals.values().any(|arrival| arrival.stage != Stage::Closed)
    }

    /// A claim under a higher epoch is known: the client is elsewhere.
    fn lose(&mut self, request: u64, out: &mut Vec<Action>) {
        // Once it is settled the client is being connected, and what follows disconnects it. So it is with one that is to be heard.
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

    /// A client has come for a session that was only offered: whoever may have it is asked.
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
        if let Some(attendant) = self.attendant.take() {
            out.push(Action::Tell { ticket: Ticket { request, attendant }, claimed });
        }
    }

    /// Another client of the same name waits for it from now on. Wishes that were above it may be below it now.
    fn attend(&mut self, request: u64, demand: Demand, epoch: Stamp, out: &mut Vec<Action>) -> Ticket {
        self.turn_away(request, out);
        let Demand { clean, by } = demand;
        let is_another = self.by != by;
        (self.by, self.is_anothers) = (by, self.is_anothers && !is_another);
        (self.has_said_more, self.left) = (false, None);
        self.attendants += 1;
        let ticket = Ticket { request, attendant: self.attendants };
        self.attendant = Some(ticket.attendant);
        // Another user's wish to begin anew is not this one's.
        self.clean = clean || self.clean && !is_another;
        self.epoch = self.epoch.max(epoch);
        let highest = self.epoch;
        for below in self.blocked.extract_if(.., |takeover_request| takeover_request.epoch < highest) {
            let MoveId { to, request } = below.id;
            out.push(Action::Send { to, frame: SessionFrame::Newer { request, epoch: highest } });
        }
        if let Some(winner) = self.winner.take() {
            // The epoch is above that of the winner now, so it gives what it gets.
            match self.phase {
                Phase::Asking => self.ask(request, winner, out),
                _ => self.held.push((winner, Stamp { time: 0, node: winner })),
            }
        }
        if !self.blocked.is_empty() && self.phase != Phase::Settled {
            self.turn_away(request, out);
        }
        if self.phase == Phase::Asking && self.attendant.is_some() {
            let mut unasked: BTreeSet<NodeId> = std::mem::take(&mut self.unasked).into_iter().collect();
            if is_another {
                // Whoever has it decides anew whose it is.
                unasked.extend(&self.asked);
            }
            unasked.into_iter().for_each(|peer| self.ask(request, peer, out));
        }
        ticket
    }
}

impl Takeover {
    /// A client connects here, and its session is not here: asks for it whom `search` names for this request.
    /// [`Action::Tell`] with this ticket ends it, then [`Takeover::finish`] has to be called. A second client of the same
    /// name takes the place of the first.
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
            self.connecting.insert(client.clone(), known);
            let ticket = claim.attend(known, demand, epoch, out);
            claim.search_too(known, search, out);
            if claim.phase == Phase::Settled {
                out.push(Action::Tell { ticket, claimed: Claimed::Settled });
            }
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
        self.connecting.insert(client.clone(), request);
        self.settle_if_answered(now, request, out);
        ticket
    }

    /// The session of a claim may be at these peers; `is_done` when that is all that there is to find. Those that have
    /// yet to answer are not asked twice.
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
        if claim.attendant.is_some() {
            claim.ask_also(request, peers, out);
        } else {
            // The client is elsewhere, or has gone. Whoever has its session is not to give it to nobody.
            let Claim { waiting, arrivals, unasked, .. } = claim;
            unasked.extend(
                peers.into_iter().filter(|peer| !waiting.contains(peer) && !arrivals.contains_key(peer)),
            );
        }
        claim.is_locating = !is_done;
        claim.deadline = now + self.timeout;
        self.settle_if_answered(now, request, out);
    }

    /// What is known of the client that waits: whether it has said more than its CONNECT, and when it was last here for certain if it
    /// has closed its side.
    pub fn note_claimant(
        &mut self,
        now: Instant,
        ticket: Ticket,
        has_said_more: bool,
        left: Option<Instant>,
    ) {
        let claim = self.claims.get_mut(&ticket.request);
        if let Some(claim) = claim.filter(|claim| claim.attendant == Some(ticket.attendant)) {
            claim.left = claim.left.or(left);
            claim.has_said_more |= has_said_more && !claim.may_be_elsewhere(now);
        }
    }

    /// The epoch of a claim whose client waits.
    #[must_use]
    pub fn epoch_of(&self, ticket: Ticket) -> Option<Stamp> {
        let claim = self.claims.get(&ticket.request);
        claim.filter(|claim| claim.attendant == Some(ticket.attendant)).map(|claim| claim.epoch)
    }

    /// The client of a claim is connected, or has gone.
    pub fn finish(&mut self, now: Instant, ticket: Ticket, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&ticket.request) else { return };
        if claim.attendant.take_if(|attendant| *attendant == ticket.attendant).is_some()
            && claim.phase == Phase::Settled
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
        self.settle_if_closed(now, request, out);
    }

    /// The broker has these under an epoch above that of `at`: what `at` has is to join them.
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

    /// A peer that is drained has these sessions to give away; here they get `epoch`, which is above theirs.
    pub fn on_offered(
        &mut self,
        now: Instant,
        at: NodeId,
        epoch: Stamp,
        clients: impl IntoIterator<Item = ClientId>,
        out: &mut Vec<Action>,
    ) {
        for client in clients {
            // It offers again what nobody has fetched.
            let is_known =
                self.fetches_waiting.iter().any(|known| known.at == at && known.older.client == client);
            if !is_known && self.fetches_waiting.len() < OFFERS_MAX {
                let older = Older { client, epoch, is_over: false, by: Applicant::Unsaid };
                self.fetches_waiting.push_back(Fetch { older, at, is_offered: true });
            }
        }
        self.start_fetches(now, out);
    }

    fn start_fetches(&mut self, now: Instant, out: &mut Vec<Action>) {
        for _ in 0..self.fetches_waiting.len() {
            if FETCHES_MAX <= self.fetching.len() {
                break;
            }
            let Some(fetch) = self.fetches_waiting.pop_front() else { break };
            // A client has come for it: its claim asks for the session.
            if fetch.is_offered && self.connecting.contains_key(&fetch.older.client) {
                continue;
            }
            // Two ends that meet tell each other twice, and to ask twice at once would bring everything twice.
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
                // From here on the session is this node's: clients and other nodes that want it wait for it.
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

    /// The session at a peer belongs to somebody else.
    pub(super) fn on_not_theirs(&mut self, now: Instant, from: NodeId, request: u64, out: &mut Vec<Action>) {
        if let Some(claim) = self.claims.get_mut(&request) {
            claim.is_anothers |= claim.waiting.contains(&from);
        }
        self.on_answered(now, from, request, out);
    }

    pub(super) fn on_answered(&mut self, now: Instant, from: NodeId, request: u64, out: &mut Vec<Action>) {
        if let Some(claim) = self.claims.get_mut(&request)
            && claim.waiting.remove(&from)
        {
            claim.arrivals.remove(&from);
            self.settle_if_answered(now, request, out);
        }
    }

    pub(super) fn on_newer(
        &mut self,
        now: Instant,
        from: NodeId,
        request: u64,
        epoch: Stamp,
        out: &mut Vec<Action>,
    ) {
        if let Some(claim) = self.claims.get_mut(&request)
            && claim.epoch < epoch
            && !claim.joins
        {
            claim.winner = Some(from);
            claim.lose(request, out);
            if claim.has_said_more {
                // Both get a session, and the older one is to join the newer one.
                claim.held.push((from, Stamp { time: 0, node: from }));
            }
        }
        // Its client has connected there since. Then it is that node which fetches, as soon as it knows of the one here.
        let meets = self.claims.get(&request).filter(|claim| claim.joins && claim.waiting.contains(&from));
        let meets =
            meets.map(|claim| Action::Compare { at: from, sessions: vec![(claim.client.clone(), epoch)] });
        self.on_answered(now, from, request, out);
        out.extend(meets);
    }

    /// When everybody has answered: installs what has arrived.
    fn settle_if_answered(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        if claim.phase != Phase::Asking || claim.is_locating || !claim.waiting.is_empty() {
            return;
        }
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
        // A node whose clock is behind has just seen the session's epoch; its own is above it from now on.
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
                out.push(Action::EndArrival { client: claim.client.clone(), is_whole: true });
                self.settle(now, request, out);
            }
            Phase::Settled if claim.attendant.is_none() => self.release(now, request, out),
            Phase::Settled | Phase::Asking | Phase::Installing => {}
        }
    }

    fn settle(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        claim.phase = Phase::Settled;
        claim.deadline = now + DEPARTURE_MAX;
        let fetched = claim.fetched_from.map(|at| (claim.client.clone(), at));
        match claim.attendant {
            Some(attendant) => {
                out.push(Action::Tell { ticket: Ticket { request, attendant }, claimed: Claimed::Settled });
            }
            None => self.release(now, request, out),
        }
        if let Some(fetched) = fetched {
            self.fetching.remove(&fetched);
            self.start_fetches(now, out);
        }
    }

    /// The session has come to rest: others may have it now.
    fn release(&mut self, now: Instant, request: u64, out: &mut Vec<Action>) {
        let Some(claim) = self.claims.get_mut(&request) else { return };
        let client = claim.client.clone();
        let is_late_messages = !claim.is_attached && !claim.is_offered && !claim.arrivals.is_empty();
        let is_to_be_told = is_late_messages || claim.has_sent_away;
        // It may be released again, when the last of what it brought has come.
        let was_replaced = 0 < std::mem::take(&mut claim.attendants);
        let held = std::mem::take(&mut claim.held);
        let wishes = std::mem::take(&mut claim.blocked);
        if !claim.has_open_arrivals() {
            self.claims.remove(&request);
        }
        let is_current = self.connecting.get(&client) == Some(&request);
        if is_current {
            self.connecting.remove(&client);
        }
        if is_current || was_replaced {
            out.push(Action::Released { request, client: client.clone() });
        }
        // Its client is elsewhere by now, and who has it nobody knows for sure: all are told where the session is.
        if (is_to_be_told || !held.is_empty()) && wishes.is_empty() {
            out.push(Action::Announce { client: client.clone() });
        }
        for (at, epoch) in held {
            out.push(Action::Compare { at, sessions: vec![(client.clone(), epoch)] });
        }
        self.unblock(now, wishes, out);
    }

    pub(super) fn on_owner_gone(
        &mut self,
        now: Instant,
        request: u64,
        peer: NodeId,
        is_over: bool,
        out: &mut Vec<Action>,
    ) {
        self.hear_no_more(now, request, out);
        let Some(claim) = self.claims.get_mut(&request) else { return };
        claim.winner.take_if(|winner| *winner == peer);
        let was_awaited = claim.waiting.remove(&peer);
        match claim.arrivals.get_mut(&peer) {
            Some(arrival) if arrival.stage == Stage::Arriving => {
                out.push(Action::Failed(Failure::PeerDown));
                claim.arrivals.remove(&peer);
            }
            // It had no tail yet that anybody could have waited for.
            Some(arrival) if is_over && arrival.stage == Stage::Whole && claim.phase != Phase::Asking => {
                arrival.stage = Stage::Closed;
            }
            // What it collected is lost with it.
            Some(arrival) if is_over && matches!(arrival.stage, Stage::AwaitingTail | Stage::Tail) => {
                out.push(Action::Failed(Failure::PeerDown));
                arrival.stage = Stage::Closed;
                self.settle_if_closed(now, request, out);
            }
            // The client is not kept waiting for that, as after the timeout.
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
        // It may be settled by that.
        let claim = self.claims.get_mut(&request).filter(|claim| claim.deadline <= now);
        let Some(claim) = claim else { return };
        match claim.phase {
            Phase::Asking => {
                for peer in std::mem::take(&mut claim.waiting) {
                    out.push(Action::Failed(Failure::Timeout));
                    // What it has, if it has something, is to join the session later.
                    claim.held.push((peer, Stamp { time: 0, node: peer }));
                    if claim.arrivals.remove(&peer).is_some() {
                        out.push(Action::Send { to: peer, frame: SessionFrame::Refuse { request } });
                    }
                }
                claim.deadline = now + self.timeout;
                self.settle_if_answered(now, request, out);
            }
            // The client is not kept waiting for a peer that does not take the routes, nor for the rest of the session;
            // what comes after all is taken after all.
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

    /// A peer had the session and has given it to another node: that one is asked, again if need be.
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
            // A second question would make it begin anew with an answer that is under way.
            if claim.waiting.contains(&to) {
                claim.named.insert(to);
            } else {
                claim.ask(request, to, out);
            }
        }
        self.on_answered(now, from, request, out);
    }

    /// Peers have these sessions.
    pub(super) fn on_held(
        &mut self,
        now: Instant,
        from: NodeId,
        sessions: Vec<(ClientId, Stamp)>,
        out: &mut Vec<Action>,
    ) {
        let mut others = Vec::new();
        for (client, epoch) in sessions {
            let request = self.connecting.get(&client).copied();
            let Some((request, claim)) = request.and_then(|id| Some((id, self.claims.get_mut(&id)?))) else {
                others.push((client, epoch));
                continue;
            };
            if claim.phase != Phase::Asking {
                claim.held.push((from, epoch));
            } else if claim.waiting.contains(&from) {
                let is_newer = claim.epoch < epoch && !claim.arrivals.contains_key(&from);
                if is_newer && claim.may_be_elsewhere(now) {
                    claim.turn_away(request, out);
                    self.on_answered(now, from, request, out);
                } else if is_newer && claim.attendant.is_some() {
                    // The client waits here, so it has not connected there since: this node's clock was behind.
                    claim.epoch = Stamp { time: epoch.time + 1, node: claim.epoch.node };
                    claim.ask(request, from, out);
                } else if is_newer {
                    self.on_answered(now, from, request, out);
                }
            } else if !claim.waiting.contains(&from) && !claim.arrivals.contains_key(&from) {
                claim.ask(request, from, out);
            }
        }
        if !others.is_empty() {
            out.push(Action::Compare { at: from, sessions: others });
        }
    }
}
