//! How a session moves to the node where its client connects. Sans-io: frames, answers of the broker and time in,
//! frames and orders to the broker out.
//!
//! A node at which a client connects *claims* its session: it asks every peer, under an epoch above all that it knows.
//! Who has the session closes its client's connection and sends what it is; a *departure*. Nothing is deleted before
//! the new node has the session, every peer has its routes, and it has said so: until then the old node goes on
//! collecting the session's messages, and it keeps them should the new node die. What it has collected follows as the
//! tail. Of two claims at the same time the higher epoch wins, and the lower one's node hands over what it got.

mod claim;
mod departure;
pub mod driver;
pub mod frame;
pub(super) mod late_messages;
pub mod publishers;
mod pulse;
pub mod session_registry;
pub(super) mod sessions;
#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use self::claim::Claim;
use self::departure::{Departure, Moved};
use self::frame::{Applicant, SessionFrame};
use self::late_messages::LateMessages;
use self::late_messages::tails::Tails;
use super::node_id::{NodeId, first_number};
use super::stamp::Stamp;
use crate::session::{ClientId, Snapshot};

/// Sessions without a waiting client that are fetched at the same time.
const FETCHES_MAX: usize = 64;
/// Sessions that peers may have offered and that are not fetched yet; more are offered again.
const OFFERS_MAX: usize = 4_096;
/// The longest session that is taken, in encoded bytes.
const SESSION_BYTES_MAX: usize = 1 << 30;
/// A client that left so long ago may be connected elsewhere by now.
pub const OLD_MIN: Duration = Duration::from_millis(300);
/// How long the old node keeps a session for a new one that lives and says nothing.
const DEPARTURE_MAX: Duration = Duration::from_secs(60);

/// Names the move of a session away from this node: who asked for it, and under which number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MoveId {
    /// The node that asked.
    pub to: NodeId,
    /// Its name for the request.
    pub request: u64,
}

/// A peer's wish to have a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeoverRequest {
    /// Who wants it.
    pub id: MoveId,
    /// Whose session.
    pub client: ClientId,
    /// The client wants a new session: this one ends.
    pub clean: bool,
    /// The peer has a session of the client already.
    pub joins: bool,
    /// The epoch of the session there, or of the claim; the session here yields only if its own is lower.
    pub epoch: Stamp,
    /// For whom.
    pub by: Applicant,
}

impl TakeoverRequest {
    /// Whether the same node wants the session for the same client again, and waits for the answer to that only.
    fn is_replaced_by(&self, later: &Self) -> bool {
        self.id.to == later.id.to && !self.by.is_another_than(&later.by)
    }
}

/// What a client wants that connects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// A new session: the old one ends.
    pub clean: bool,
    /// Who it is.
    pub by: Applicant,
}

/// What the broker does about a [`TakeoverRequest`].
#[derive(Debug)]
pub enum TakeoverReply {
    /// There is no such session, or no more.
    Nothing,
    /// The session here has a higher epoch.
    Newer(Stamp),
    /// The session belongs to another user.
    NotTheirs,
    /// The session, and its epoch. Its client is gone, and it stays here until the move ends.
    Session(Box<Snapshot>, Stamp),
}

/// Sessions that arrived for one client: the one with the highest epoch first. The others' messages join it.
pub type Arrived = Vec<(Stamp, Snapshot)>;

/// A peer has an older session of a client whose session is here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Older {
    /// Whose.
    pub client: ClientId,
    /// The epoch of the session here.
    pub epoch: Stamp,
    /// The session here was begun by a Clean Start after the other one: that has ended and does not join.
    pub is_over: bool,
    /// To whom the session here belongs.
    pub by: Applicant,
}

/// Names one who waits for a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    request: u64,
    attendant: u64,
}

/// How a claim ends for the client that waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimed {
    /// The session is here if there was one: connect the client.
    Settled,
    /// The client has connected elsewhere, later.
    Lost,
    /// Another user has the session, and keeps it.
    NotTheirs,
}

/// What is to be done, in this order.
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
    /// The move is off: the session stays here.
    Keep {
        /// Whose.
        client: ClientId,
        /// The move.
        id: MoveId,
    },
    /// Withdraw the session's routes, wait until nothing comes any more, or not soon, then call
    /// [`Takeover::on_withdrawn`] with what was added to it. What comes later is for [`Takeover::on_late_messages`].
    Withdraw {
        /// Whose.
        client: ClientId,
        /// The move.
        id: MoveId,
        /// The epoch that the session must have.
        epoch: Stamp,
    },
    /// Make this the client's session, or let its messages join the one that is there; then call
    /// [`Takeover::on_installed`] when every peer has its routes.
    Install {
        /// This node's claim.
        request: u64,
        /// Whose.
        client: ClientId,
        /// The epoch that it gets.
        epoch: Stamp,
        /// Not empty.
        arrived: Arrived,
    },
    /// Call [`Takeover::on_heard`] when all that peers had sent this node by now has come, or soon: what they sent it alone may
    /// be older than a part of the tail that is here.
    HearPeers {
        /// Who has sent the tail.
        from: NodeId,
        /// This node's claim.
        request: u64,
    },
    /// Put these messages in front of those that came here directly since the session was installed. When it is not
    /// here, call [`Takeover::on_tail_unwanted`], or [`Takeover::on_late_messages`] when no giver is named.
    AddTail {
        /// Whose.
        client: ClientId,
        /// Of the session that they were put into.
        epoch: Stamp,
        /// They are its queue.
        tail: Box<Snapshot>,
        /// Who still has them, and the request: call [`Takeover::on_tail_kept`] once they outlive this node.
        giver: Option<(NodeId, u64)>,
    },
    /// Nothing is behind the present messages any more: they may go to the client.
    EndArrival {
        /// Whose.
        client: ClientId,
        /// Nothing is missing.
        is_whole: bool,
    },
    /// Messages of a session that had this epoch are here, and it is not. Call [`Takeover::on_found`] when this node has
    /// a newer one, else tell every peer.
    Seek {
        /// Whose.
        client: ClientId,
        /// The session's.
        epoch: Stamp,
    },
    /// Count these messages as lost: nobody wants them.
    GiveUp(Box<Snapshot>),
    /// Tell who waits for the claim.
    Tell {
        /// The one who waits.
        ticket: Ticket,
        /// How it ends.
        claimed: Claimed,
    },
    /// Tell [`Takeover::on_held_here`] which of these the broker has under a higher epoch, and the peer which under a
    /// lower one.
    Compare {
        /// Who has them.
        at: NodeId,
        /// Whose, and under which epoch.
        sessions: Vec<(ClientId, Stamp)>,
    },
    /// Tell every peer that this node has the session, if it has it: another one may have it, too.
    Announce {
        /// Whose.
        client: ClientId,
    },
    /// This claim of a client that connected here is over.
    Released {
        /// This node's claim.
        request: u64,
        /// Whose.
        client: ClientId,
    },
    /// Count a failure.
    Failed(Failure),
}

/// Whom a claim asks at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search {
    /// These.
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
    /// What arrived is no session.
    Malformed,
}

impl Failure {
    /// The word under which it is counted.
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
    /// What is to be fetched next.
    fetches_waiting: VecDeque<Fetch>,
    /// Of whom sessions are being fetched, and from where.
    fetching: BTreeSet<(ClientId, NodeId)>,
    /// Where sessions went that have left lately.
    moved: Moved,
    /// Messages that came too late for the sessions that they were for.
    late_messages: BTreeMap<ClientId, LateMessages>,
    /// What has come behind sessions lately.
    tails: Tails,
}

/// A session that is to be had from a peer without a client that waits for it: an older one of a client whose session
/// is here, or one that the peer gives away.
#[derive(Debug)]
struct Fetch {
    older: Older,
    at: NodeId,
    is_offered: bool,
}

impl Takeover {
    /// `timeout` is how long a peer may take for its next word. Peers may still be busy with requests of this node's earlier
    /// lives, so each `incarnation` has names of its own.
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
            moved: Moved::default(),
            late_messages: BTreeMap::new(),
            tails: Tails::default(),
        }
    }

    /// A frame of a peer arrived.
    pub fn on_frame(&mut self, now: Instant, from: NodeId, frame: SessionFrame, out: &mut Vec<Action>) {
        match frame {
            SessionFrame::Req { request, client, clean, joins, epoch, by } => {
                let id = MoveId { to: from, request };
                self.on_takeover_request(now, TakeoverRequest { id, client, clean, joins, epoch, by }, out);
            }
            SessionFrame::NotTheirs { request } => self.on_not_theirs(now, from, request, out),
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
            // The driver's own.
            SessionFrame::Fence { .. } | SessionFrame::Fenced { .. } | SessionFrame::Offer(_) => {}
        }
    }

    /// This node is drained: whoever asks for a session that has left from now on is told where it went, however long
    /// ago that was.
    pub fn on_draining(&mut self) {
        self.moved.keep_all();
    }

    /// A peer is gone. `is_over` when its life has ended; else it may only be out of reach, and what it has yet to send
    /// or to get may be had when it is back.
    pub fn on_gone(&mut self, now: Instant, peer: NodeId, is_over: bool, out: &mut Vec<Action>) {
        self.moved.forget_owner(peer);
        self.fetches_waiting.retain(|fetch| fetch.at != peer);
        let asked: Vec<u64> = self.claims.keys().copied().collect();
        for request in asked {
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

    /// No process runs where a peer was: it has no answer.
    pub fn on_nobody_there(&mut self, now: Instant, peer: NodeId, out: &mut Vec<Action>) {
        self.moved.forget_owner(peer);
        let asking = self.claims.iter().filter(|(_, claim)| claim.has_heard_nothing_of(peer));
        for request in asking.map(|(request, _)| *request).collect::<Vec<_>>() {
            self.on_answered(now, peer, request, out);
        }
    }

    /// The control stream to a peer, or the one from it, is new: what was under way may be lost, so it is said again.
    pub fn on_link(&mut self, peer: NodeId, out: &mut Vec<Action>) {
        for (request, claim) in &mut self.claims {
            claim.on_link(*request, peer, out);
        }
        for (id, departure) in self.departures.iter_mut().filter(|(id, _)| id.to == peer) {
            departure.repeat(*id, out);
        }
    }

    /// Does what is due.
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

    /// Whether nothing is under way.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.claims.is_empty()
            && self.departures.is_empty()
            && self.fetches_waiting.is_empty()
            && self.late_messages.is_empty()
    }
}
