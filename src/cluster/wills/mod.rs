//! The Wills of clients whose node died. Sans-io: what clients leave behind, frames, deaths and time in; frames and
//! publications out.
//!
//! A node entrusts the Will of each of its clients to two *holders*, chosen by the client among the nodes that it is
//! linked to, and revokes it when the client says goodbye, goes elsewhere, or when the Will was published. When the
//! node dies, the first of the holders that lives publishes it after its delay, unless a claim of the client was seen.
//!
//! A holder publishes only what the other one, if it lives, has given up; so what either knows counts, and nothing is
//! published twice by two nodes that hear each other. A node that was only cut off hears afterwards what was published
//! for it.

pub mod driver;
pub mod frame;
mod held;
mod owned;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use self::frame::{PublishVote, WillFrame};
use self::held::Held;
use self::owned::Owned;
use super::node_id::NodeId;
use super::stamp::Stamp;
use crate::session::ClientId;

pub use self::frame::WILL_BYTES_MAX;

/// Holders of each Will.
const HOLDERS: usize = 2;
/// How long links have to be the same before Wills are entrusted to others: several come and go together.
const SETTLE_PAUSE: Duration = Duration::from_millis(250);
/// How long the other holder may take for its answer before it is asked again, and the first one for its turn.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// How long the holders may take to publish a Will that is due, if they hear each other.
const TURN_MAX: Duration = Duration::from_secs(2 * ANSWER_MAX.as_secs());
/// The pause before a holder is asked again that still hears of the dead node.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Publications that are remembered, in case that the node that they were made for is not dead, or comes back with its
/// clients' sessions.
const SPENT_MAX: usize = 1 << 17;

/// What a client leaves behind when its node dies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WillReplica {
    /// The epoch of its session.
    pub epoch: Stamp,
    /// The time between the end of its connection, or now when that is over, and its Will: the Will's delay or what
    /// the session lasts, whichever is shorter.
    pub wait: Duration,
    /// Its connection is over.
    pub is_away: bool,
    /// The Will, encoded; see `session::Snapshot`.
    pub bytes: Vec<u8>,
}

/// What is to be done, in this order.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a frame.
    Send {
        /// To this peer.
        to: NodeId,
        /// The frame.
        frame: WillFrame,
    },
    /// Entrust these clients' Wills, as [`Wills::replica_frame`] has them when their turn comes, and then sweep.
    Place {
        /// To this peer.
        to: NodeId,
        /// Whose.
        clients: Vec<ClientId>,
        /// What the peer has under lower numbers is void.
        sweep: Option<u64>,
    },
    /// Publish a Will of a client of another node.
    Publish {
        /// Whose.
        client: ClientId,
        /// The Will.
        bytes: Vec<u8>,
    },
    /// The Will of this node's client was published elsewhere, because this node was taken for dead.
    Disarm {
        /// Whose.
        client: ClientId,
        /// The epoch that its session had.
        epoch: Stamp,
    },
    /// Write down that a Will of another node's client needs no publication any more: this node may be killed before the other
    /// one is back with it.
    Note {
        /// The other node.
        owner: NodeId,
        /// The client.
        client: ClientId,
        /// The epoch of its session.
        epoch: Stamp,
    },
    /// The other node knows it.
    Told {
        /// The other node.
        owner: NodeId,
        /// The client.
        client: ClientId,
    },
    /// Count what became of a Will.
    Count(WillOutcome),
}

/// What becomes of a Will that is entrusted, or was to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WillOutcome {
    /// It was published here, for a node that died.
    Published,
    /// Its client was seen elsewhere, or another holder knows better.
    GivenUp,
    /// There is no room for it.
    Refused,
    /// It is too long to be entrusted.
    TooLong,
}

impl WillOutcome {
    /// The word under which it is counted.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Published => "published",
            Self::GivenUp => "given_up",
            Self::Refused => "refused",
            Self::TooLong => "too_long",
        }
    }
}

/// The Wills of this node's clients and of others', as far as this node has to do with them.
#[derive(Debug)]
pub struct Wills {
    me: NodeId,
    bytes_max: usize,
    /// Peers that can be entrusted with something.
    linked: BTreeSet<NodeId>,
    /// Those of them whose link is newer than what they were entrusted with.
    renewed: BTreeSet<NodeId>,
    place_at: Option<Instant>,
    number: u64,
    owned: BTreeMap<ClientId, Owned>,
    /// Clients whose Wills from before this life of the node are over. Each node hears of them when it is linked first: it may hold
    /// such a Will.
    old_over: BTreeSet<ClientId>,
    /// Nodes that have heard of them.
    met: BTreeSet<NodeId>,
    /// By client and owner.
    held: BTreeMap<(ClientId, NodeId), Held>,
    held_bytes: usize,
    /// Whether some of those may be due at some time, because their owners are gone.
    has_due: bool,
    /// Wills that are held no more because their time has come.
    spent: BTreeMap<(NodeId, ClientId), Spent>,
    /// The oldest first.
    spent_order: VecDeque<(NodeId, ClientId)>,
}

/// What became of a Will whose time had come.
#[derive(Debug)]
struct Spent {
    /// The epoch of its session.
    epoch: Stamp,
    /// The holder that publishes it; `None` when it was given up.
    by: Option<NodeId>,
    /// Whether it was published or is void. Else another holder has this one's consent, and may die before it publishes.
    is_sure: bool,
    /// Whether that is written down.
    is_noted: bool,
}

impl Wills {
    /// `bytes_max` limits the Wills of others that are held; `first_number` is above all that an earlier life of this
    /// node has used.
    #[must_use]
    pub fn new(me: NodeId, bytes_max: usize, first_number: u64) -> Self {
        Self {
            me,
            bytes_max,
            linked: BTreeSet::new(),
            renewed: BTreeSet::new(),
            place_at: None,
            number: first_number,
            owned: BTreeMap::new(),
            old_over: BTreeSet::new(),
            met: BTreeSet::new(),
            held: BTreeMap::new(),
            held_bytes: 0,
            has_due: false,
            spent: BTreeMap::new(),
            spent_order: VecDeque::new(),
        }
    }

    /// A frame of a peer arrived.
    pub fn on_frame(&mut self, now: Instant, from: NodeId, frame: WillFrame, out: &mut Vec<Action>) {
        match frame {
            WillFrame::Entrust { number, client, epoch, holders, wait_ms, is_away, bytes } => {
                let wait = Duration::from_millis(wait_ms);
                let held = Held::new(now, epoch, number, holders, wait, is_away, bytes);
                self.hold(from, client, held, out);
            }
            // Its client may have come back to a later life of the node.
            WillFrame::Revoke { client } => {
                self.on_told(from, &client, out);
                self.on_revoked((client, from));
            }
            WillFrame::Sweep { number } => {
                self.drop_all(|owner, held| owner == from && !held.is_orphan && held.number < number);
            }
            WillFrame::Fire { owner, client, epoch, step } => {
                self.on_vote(now, from, (client, owner), epoch, step, out);
            }
        }
    }

    /// Whether nothing waits for its time.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        !self.has_due && self.place_at.is_none()
    }

    /// Wills of others that are held, and their bytes.
    #[must_use]
    pub fn held(&self) -> (usize, usize) {
        (self.held.len(), self.held_bytes)
    }

    fn send_vote(
        &self,
        to: NodeId,
        (client, owner): &(ClientId, NodeId),
        epoch: Stamp,
        step: PublishVote,
        out: &mut Vec<Action>,
    ) {
        let frame = WillFrame::Fire { owner: *owner, client: client.clone(), epoch, step };
        out.push(Action::Send { to, frame });
    }
}
