//! Session takeover: moves a session to the node where its client connects. Sans-io: frames, broker replies
//! and time in; frames and broker commands out.
//!
//! The node where a client connects *claims* its session: it asks its peers, with an epoch above any it has
//! seen. The owner closes the client's old connection and sends a snapshot, which starts a *departure*.
//! Nothing is deleted until the new node confirms that it has the session and every peer has its routes.
//! Until then the old node keeps collecting the session's messages, and keeps them if the new node dies. The
//! collected messages follow as the *tail*. Between concurrent claims the higher epoch wins, and the loser
//! hands over what it has received.

mod applicant;
pub(super) mod awaited;
mod claim;
mod departure;
pub mod driver;
pub mod frame;
pub(super) mod late_messages;
pub mod publishers;
pub mod session_registry;
pub(super) mod sessions;
#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use flockmq_mqtt::session::{ClientId, Snapshot};

use self::awaited::AwaitedPeers;
use self::claim::Claim;
use self::departure::{Departure, Moved};
use self::frame::{Applicant, SessionFrame};
use self::late_messages::LateMessages;
use self::late_messages::tails::Tails;
use super::node_id::{NodeId, first_number};
use super::stamp::Stamp;

/// Maximum number of concurrent session fetches without a waiting client.
const FETCHES_MAX: usize = 64;
/// Maximum number of offered sessions waiting to be fetched. Peers repeat any offers beyond it.
const OFFERS_MAX: usize = 4_096;
/// Maximum encoded size of an accepted session.
const SESSION_BYTES_MAX: usize = 1 << 30;
/// A queue beyond this size goes to the disk in steps before its session is installed. One commit of all of it would stall
/// the node, and take several times the queue's memory.
pub(crate) const UNSTAGED_BYTES_MAX: usize = 16 << 20;
/// Time after which a disconnected client may be connected elsewhere.
pub const OLD_MIN: Duration = Duration::from_millis(300);
/// Time that the old node waits for a new owner that is alive but silent.
const DEPARTURE_MAX: Duration = Duration::from_secs(60);

/// Identifies a session's move away from this node by the requesting node and its request number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MoveId {
    /// The node that asked.
    pub to: NodeId,
    /// That node's request number.
    pub request: u64,
}

/// A peer's takeover request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeoverRequest {
    /// The requesting node and its request number.
    pub id: MoveId,
    /// The session's client.
    pub client: ClientId,
    /// Clean Start: discard the existing session.
    pub clean: bool,
    /// The peer has a session of the client already.
    pub joins: bool,
    /// The epoch of the session there, or of the claim; the session here yields only if its own is lower.
    pub epoch: Stamp,
    /// The identity of the client.
    pub by: Applicant,
}

impl TakeoverRequest {
    /// Appends this request to the deferred ones, and removes those that it supersedes.
    fn defer(self, deferred: &mut Vec<Self>, out: &mut Vec<Action>) {
        deferred
            .extract_if(.., |known| known.is_replaced_by(&self))
            .for_each(|known| known.dismiss(&self, out));
        deferred.push(self);
    }

    /// Answers a superseded fetch, which would otherwise time out. Its node gets the session through `later`.
    fn dismiss(&self, later: &Self, out: &mut Vec<Action>) {
        if self.joins && self.id != later.id {
            out.push(Action::Send {
                to: self.id.to,
                frame: SessionFrame::Unknown { request: self.id.request },
            });
        }
    }

    /// Whether `later` supersedes this request: it comes from the same node, for the same purpose and user.
    fn is_replaced_by(&self, later: &Self) -> bool {
        self.id.to == later.id.to
            && (self.id == later.id || self.joins == later.joins)
            && !self.by.is_another_than(&later.by)
    }
}

/// The takeover parameters of a connecting client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// Clean Start: discard the existing session.
    pub clean: bool,
    /// The identity of the client.
    pub by: Applicant,
}

/// The broker's reply to a [`TakeoverRequest`].
#[derive(Debug)]
pub enum TakeoverReply {
    /// There is no such session, or no more.
    Nothing,
    /// The session has just ended. The peer is told so when the store has written this ticket.
    Ended(u64),
    /// The session here has a higher epoch.
    Newer(Stamp),
    /// The session belongs to another user.
    NotTheirs,
    /// The session, and its epoch. Its client is gone, and it stays here until the move ends.
    Session(Box<Snapshot>, Stamp),
}

impl TakeoverReply {
    /// The writes that must be stored before the peer gets its answer.
    fn ticket(&self) -> Option<u64> {
        if let Self::Ended(ticket) = self { Some(*ticket) } else { None }
    }
}

/// The sessions that arrived for one client, highest epoch first. The others' messages are merged into the
/// first.
pub type Arrived = Vec<(Stamp, Snapshot)>;

/// A peer has an older session of a client whose session is here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Older {
    /// The session's client.
    pub client: ClientId,
    /// The epoch of the session here.
    pub epoch: Stamp,
    /// The local session began with a later Clean Start, so the older one has ended and is not merged.
    pub is_over: bool,
    /// The user that owns the local session.
    pub by: Applicant,
}

/// Identifies a waiter of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    request: u64,
    waiter: u64,
}

/// The outcome of a claim for the waiting client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimed {
    /// The session is here if there was one: connect the client.
    Settled,
    /// The client has connected elsewhere, later.
    Lost,
    /// Another user has the session, and keeps it.
    NotTheirs,
    /// The client is refused for now, for this reason.
    Unavailable(&'static str),
}

/// An action for the driver. Actions must be executed in order.
#[derive(Debug)]
pub enum Action {
    /// Send a frame.
    Send {
        /// To this peer.
        to: NodeId,
        /// The frame.
        frame: SessionFrame,
    },
    /// Send a session, or the tail of one, in pieces and with an `End`.
    SendSession {
        /// To this peer, under its request.
        id: MoveId,
        /// The session's epoch, for the `Begin`; a tail has none, and its `End` is the last.
        begin: Option<Stamp>,
        /// The content.
        snapshot: Box<Snapshot>,
    },
    /// Ask the broker for the session and report with [`Takeover::on_takeover_reply`].
    Yield(TakeoverRequest),
    /// Cancel the move and keep the session here.
    Keep {
        /// The session's client.
        client: ClientId,
        /// The move.
        id: MoveId,
    },
    /// Remove the session and call [`Takeover::on_removed`]. Withdraw its routes, wait until in-flight messages
    /// arrive or time out, then call [`Takeover::on_withdrawn`] with the collected messages. Pass later ones to
    /// [`Takeover::on_late_messages`].
    Withdraw {
        /// The session's client.
        client: ClientId,
        /// The move.
        id: MoveId,
        /// The epoch that the session must have.
        epoch: Stamp,
    },
    /// Install the session, or merge its messages into the local one. Call [`Takeover::on_installed`] once
    /// every peer has its routes.
    Install {
        /// This node's claim.
        request: u64,
        /// The session's client.
        client: ClientId,
        /// The session's new epoch.
        epoch: Stamp,
        /// Not empty.
        arrived: Arrived,
    },
    /// Call [`Takeover::on_heard`] once the messages that peers have sent so far arrive or time out. A
    /// message sent only to this node may be older than part of the tail.
    HearPeers {
        /// The sender of the tail.
        from: NodeId,
        /// This node's claim.
        request: u64,
    },
    /// Insert these messages before those received directly since the session was installed. If the session
    /// is not here, call [`Takeover::on_tail_unwanted`], or [`Takeover::on_late_messages`] if there is no
    /// sender to keep them.
    AddTail {
        /// The session's client.
        client: ClientId,
        /// The epoch of the session in which the messages were queued.
        epoch: Stamp,
        /// A snapshot whose queue holds the messages.
        tail: Box<Snapshot>,
        /// The node that still has a copy, and the request number. Call [`Takeover::on_tail_kept`] once the
        /// messages are durable here.
        giver: Option<(NodeId, u64)>,
    },
    /// Release the queued messages to the client; no earlier ones are awaited.
    EndArrival {
        /// The session's client.
        client: ClientId,
        /// Nothing is missing.
        is_whole: bool,
    },
    /// Look for the session of some late messages. Call [`Takeover::on_found`] if this node has a newer
    /// session; otherwise announce them to every peer.
    Seek {
        /// The session's client.
        client: ClientId,
        /// The epoch of the session in which the messages were queued.
        epoch: Stamp,
    },
    /// Count these messages as lost: nobody wants them.
    GiveUp(Box<Snapshot>),
    /// Report the claim's outcome to its waiter.
    Tell {
        /// The waiter.
        ticket: Ticket,
        /// The outcome.
        claimed: Claimed,
    },
    /// Compare these epochs with the broker's. Pass sessions that are newer here to
    /// [`Takeover::on_held_here`], and report older ones to the peer.
    Compare {
        /// The peer that has the sessions.
        at: NodeId,
        /// The client and epoch of each session.
        sessions: Vec<(ClientId, Stamp)>,
    },
    /// Tell every peer that this node has the session, if it has it: another one may have it, too.
    Announce {
        /// The session's client.
        client: ClientId,
    },
    /// This claim of a client that connected here is over.
    Released {
        /// This node's claim.
        request: u64,
        /// The session's client.
        client: ClientId,
    },
    /// Count a failure.
    Failed(Failure),
}

/// The peers that a claim asks immediately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search {
    /// The peers to ask.
    pub peers: Vec<NodeId>,
    /// [`Takeover::on_located`] is going to be called.
    pub is_locating: bool,
}

/// Why a takeover did not do what it should.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A peer did not answer in time.
    Timeout,
    /// The old or the new node died in the middle.
    PeerDown,
    /// The received data is not a valid session.
    Malformed,
}

impl Failure {
    /// The metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::PeerDown => "peer_down",
            Self::Malformed => "malformed",
        }
    }
}

/// All moves of sessions from and to one node.
#[derive(Debug)]
pub struct Takeover {
    timeout: Duration,
    next_request: u64,
    claims: BTreeMap<u64, Claim>,
    /// The claim of each client that is connecting here.
    connecting: BTreeMap<ClientId, u64>,
    departures: BTreeMap<MoveId, Departure>,
    /// The departure of each session that is on its way elsewhere.
    leaving: BTreeMap<ClientId, MoveId>,
    /// Session fetches that have not started yet.
    fetches_waiting: VecDeque<Fetch>,
    /// The client and source node of each running fetch.
    fetching: BTreeSet<(ClientId, NodeId)>,
    /// The number of reasons for which no fetch may start.
    fetch_pauses: usize,
    /// The new owners of recently moved sessions.
    moved: Moved,
    /// Late messages, which arrived after their session had moved.
    late_messages: BTreeMap<ClientId, LateMessages>,
    /// Recently received tails.
    tails: Tails,
    /// The peers of releases in which `Held` alone answers a request.
    unnumbered: BTreeSet<NodeId>,
}

/// A session to fetch from a peer without a waiting client: an older duplicate of a local session, or one
/// that the peer offers.
#[derive(Debug)]
struct Fetch {
    older: Older,
    at: NodeId,
    is_offered: bool,
}

impl Takeover {
    /// `timeout` limits the wait for a peer's next frame. Each `incarnation` uses its own request numbers,
    /// because peers may still be handling requests from earlier ones.
    #[must_use]
    pub fn new(timeout: Duration, incarnation: u64) -> Self {
        Self {
            timeout,
            next_request: first_number(incarnation),
            claims: BTreeMap::new(),
            connecting: BTreeMap::new(),
            departures: BTreeMap::new(),
            leaving: BTreeMap::new(),
            fetches_waiting: VecDeque::new(),
            fetching: BTreeSet::new(),
            fetch_pauses: 0,
            moved: Moved::default(),
            late_messages: BTreeMap::new(),
            tails: Tails::default(),
            unnumbered: BTreeSet::new(),
        }
    }

    /// Records whether the peer has [`frame::FEATURE_NUMBERED_ANSWERS`].
    fn set_numbers_answers(&mut self, peer: NodeId, has_feature: bool) {
        _ = if has_feature { self.unnumbered.remove(&peer) } else { self.unnumbered.insert(peer) };
    }

    /// A frame of a peer arrived.
    pub fn on_frame(&mut self, now: Instant, from: NodeId, frame: SessionFrame, out: &mut Vec<Action>) {
        match frame {
            SessionFrame::Req { request, client, clean, joins, epoch, by } => {
                let id = MoveId { to: from, request };
                self.on_takeover_request(now, TakeoverRequest { id, client, clean, joins, epoch, by }, out);
            }
            SessionFrame::NotTheirs { request } => self.on_not_theirs(now, from, request, out),
            SessionFrame::Lacking { request } => self.on_lacking(from, request),
            SessionFrame::Unknown { request } => self.on_unknown(now, from, request, out),
            SessionFrame::Newer { request, epoch } => self.on_newer(now, from, request, epoch, out),
            SessionFrame::Begin { request, epoch } => self.on_begin(now, from, request, epoch, out),
            SessionFrame::Piece { request, bytes } => self.on_piece(now, from, request, &bytes, out),
            SessionFrame::End { request, is_last } => self.on_end(now, from, request, is_last, out),
            SessionFrame::Done { request, client, epoch } => {
                self.on_done(now, MoveId { to: from, request }, client, epoch, out);
            }
            SessionFrame::Closed { request } => self.on_closed(MoveId { to: from, request }),
            SessionFrame::Refuse { request } => self.on_refused(now, MoveId { to: from, request }, out),
            SessionFrame::Held(sessions) => self.on_held(now, from, sessions, out),
            SessionFrame::Moved { request, to } => self.on_moved(now, from, request, to, out),
            // The driver handles these frames itself.
            SessionFrame::Fence { .. } | SessionFrame::Fenced { .. } | SessionFrame::Offer(_) => {}
        }
    }

    /// Starts draining: redirects for sessions that move away no longer expire.
    pub fn on_draining(&mut self) {
        self.moved.keep_all();
    }

    /// Handles a peer that is gone. `is_over` means that its incarnation has ended. Otherwise it may only be
    /// unreachable, and pending transfers may complete when it returns.
    pub fn on_gone(&mut self, now: Instant, peer: NodeId, is_over: bool, out: &mut Vec<Action>) {
        self.moved.forget_owner(peer);
        self.unnumbered.remove(&peer);
        self.fetches_waiting.retain(|fetch| fetch.at != peer);
        let asked: Vec<u64> = self.claims.keys().copied().collect();
        for request in asked {
            if self.claims.get(&request).is_some_and(|claim| claim.arrives_from(peer)) {
                self.hear_no_more(now, request, out);
            }
            self.on_owner_gone(now, request, peer, is_over, out);
        }
        for (_, departure) in self.departures.iter_mut().filter(|(id, _)| id.to == peer) {
            departure.is_orphaned |= is_over;
        }
        let departures =
            self.departures.iter().filter(|(id, it)| id.to == peer && (is_over || !it.is_in_tail()));
        let departures: BTreeSet<MoveId> = departures.map(|(id, _)| *id).collect();
        for id in departures {
            out.push(Action::Failed(Failure::PeerDown));
            self.end_departure(now, id, out);
        }
        for departure in self.departures.values_mut() {
            departure.blocked.retain(|takeover_request| takeover_request.id.to != peer);
        }
        for claim in self.claims.values_mut() {
            claim.blocked.retain(|takeover_request| takeover_request.id.to != peer);
        }
    }

    /// Stops waiting for the answer of a peer at whose address no process is running.
    pub fn on_nobody_there(&mut self, now: Instant, peer: NodeId, out: &mut Vec<Action>) {
        self.moved.forget_owner(peer);
        let asking = self.claims.iter().filter(|(_, claim)| claim.has_heard_nothing_of(peer));
        for request in asking.map(|(request, _)| *request).collect::<Vec<_>>() {
            self.on_answered(now, peer, request, out);
        }
    }

    /// Handles a new control stream to or from a peer by resending frames that may have been lost.
    pub fn on_link(&mut self, peer: NodeId, out: &mut Vec<Action>) {
        for (request, claim) in &mut self.claims {
            claim.on_link(*request, peer, out);
        }
        for (id, departure) in self.departures.iter_mut().filter(|(id, _)| id.to == peer) {
            departure.repeat(*id, out);
        }
    }

    /// Postpones the timeouts of the claims that wait for these peers. Call before [`Takeover::on_timeout`].
    pub(crate) fn prolong_claims(&mut self, now: Instant, awaited: &AwaitedPeers) {
        self.claims.values_mut().for_each(|claim| claim.prolong(now, awaited, self.timeout));
    }

    /// The clients for which one of these peers still has to send a tail.
    pub(crate) fn owed_tails(&self, awaited: &AwaitedPeers) -> BTreeSet<ClientId> {
        let claims = self.claims.values().filter(|claim| claim.awaits_tail(awaited));
        claims.map(|claim| claim.client.clone()).collect()
    }

    /// Times out claims and departures, and announces late messages that are due.
    pub fn on_timeout(&mut self, now: Instant, out: &mut Vec<Action>) {
        let due: Vec<u64> =
            self.claims.iter().filter(|(_, it)| it.deadline <= now).map(|(id, _)| *id).collect();
        for request in due {
            self.on_claim_timeout(now, request, out);
        }
        let due = self.departures.iter().filter(|(_, it)| it.deadline <= now).map(|(id, _)| *id);
        for id in due.collect::<Vec<_>>() {
            out.push(Action::Failed(Failure::Timeout));
            self.end_departure(now, id, out);
        }
        self.seek(now, out);
    }

    /// Whether a session is on its way from here.
    #[must_use]
    pub fn has_departures(&self) -> bool {
        !self.departures.is_empty()
    }

    /// Whether sessions are being fetched for which no client waits.
    #[must_use]
    pub fn has_fetches(&self) -> bool {
        !self.fetching.is_empty() || !self.fetches_waiting.is_empty()
    }

    /// Whether this node is claiming a session.
    pub(crate) fn is_claiming_any(&self) -> bool {
        !self.connecting.is_empty()
    }

    /// Whether nothing is under way.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.claims.is_empty()
            && self.departures.is_empty()
            && self.fetches_waiting.is_empty()
            && self.late_messages.is_empty()
    }
}
