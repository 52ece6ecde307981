//! Will replication: publishes the Wills of clients whose node has died. Sans-io: Will changes, frames, node
//! failures and time in; frames and publications out.
//!
//! A node replicates each client's Will to two *holders*, chosen among its linked peers by hashing the Client
//! Identifier. It revokes the Will when the client disconnects normally or moves, or when all peers have received
//! the published Will. If the node dies, the first live holder publishes the Will after its delay, unless a claim for
//! the client was seen.
//!
//! No node can know how far a failed owner has got, so a Will may be published twice. Both messages have the same
//! [`WillId`], and each node delivers only the first to its subscribers.
//!
//! A holder publishes only with the vote of the other holder, if that one is alive. Either can therefore
//! veto, and two connected holders never both publish. A node that was only partitioned learns afterwards
//! which Wills were published for it, and asks the holders for those that they have missed: see `missed`. A holder that hears
//! no majority waits: see `membership::minority`.
//!
//! A claim cancels only a Will with a delay. One without is due whenever its connection ends, so the holders hand it over to
//! the claimant: see `held::handover`.
//!
//! Holders keep Wills in memory. After a power failure of all nodes, the standby that has the owner's replica on its disk
//! takes their place: see `held::stored`.
//!
//! A second instance replicates *presence records*, which become `disconnected` events. A connection has ended even
//! if a claim cancels its Will. So a claim publishes the record of a node that is gone or silent, ahead of the
//! client's next `connected`. Otherwise only the record of a newer connection cancels it, because the client may never
//! get its CONNACK.

pub mod driver;
mod earlier;
pub mod frame;
mod held;
mod id;
mod in_transit;
mod missed;
mod owned;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use flockmq_mqtt::session::ClientId;

pub use self::frame::WILL_BYTES_MAX;
use self::frame::{Handover, PublishVote, WillFrame};
use self::held::Held;
use self::held::voided::Voided;
#[doc(hidden)]
pub use self::id::WillId;
use self::in_transit::InTransit;
use self::missed::Missed;
use self::owned::{Owned, Placement};
use super::node_id::NodeId;
use super::stamp::Stamp;

/// Holders of each Will.
const HOLDERS: usize = 2;
/// Wills that one tick looks at, as their owner and as their holder.
const SLICE: usize = 4_096;
/// Time for which the links must be stable before holders are reassigned. Links tend to change in bursts.
const SETTLE_PAUSE: Duration = Duration::from_millis(250);
/// Timeout for the other holder's vote before it is asked again, and for the first holder's turn.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Maximum time that connected holders need to publish a due Will.
const TURN_MAX: Duration = Duration::from_secs(2 * ANSWER_MAX.as_secs());
/// Time that a holder leaves for the news of its publication to reach a restarted owner, which would publish too.
const NOTICE_MAX: Duration = Duration::from_secs(1);
/// Delay before asking a holder again that still hears from the owner.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of spent Wills that are remembered, in case the owner is not dead or returns with its
/// sessions.
const SPENT_MAX: usize = 1 << 17;

/// The messages that an instance publishes for a dead node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Will,
    /// The `disconnected` events of its clients.
    Presence,
}

/// A Will replica: the data needed to publish a client's Will if its node dies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WillReplica {
    /// The epoch of its session.
    pub epoch: Stamp,
    /// The delay before publication, counted from the end of the connection, or from now if it has already
    /// ended. The shorter of the Will delay and the session expiry.
    pub wait: Duration,
    /// Whether the client is offline.
    pub is_away: bool,
    /// The Will, encoded; see `session::Snapshot`.
    pub bytes: Vec<u8>,
}

/// The origin of a Will that a node publishes for another.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldWill {
    /// The ID by which the nodes recognise a repetition.
    pub id: WillId,
    /// A time by which its connection had ended, if the client has tried to connect since. The client may have been accepted
    /// somewhere, so a retained Will must not count as newer than this.
    pub ended_by: Option<Stamp>,
    /// The epoch of its connection, if the Will comes from a replica file. Nobody knows when that connection ended, and the
    /// client may have connected to any node meanwhile, and left again.
    pub stored_epoch: Option<Stamp>,
}

/// An action for the driver. Actions must be executed in order.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a frame.
    Send {
        /// To this peer.
        to: NodeId,
        /// The frame.
        frame: WillFrame,
    },
    /// Replicate these clients' Wills, building each frame with [`Wills::replica_frame`] just before it is
    /// sent, then send the sweep.
    Place {
        /// To this peer.
        to: NodeId,
        /// The clients whose Wills to send.
        clients: Vec<ClientId>,
        /// If set, the peer discards its replicas from lower rounds.
        sweep: Option<u64>,
    },
    /// The next [`Action::Publish`] is of this Will.
    #[doc(hidden)]
    Identify(HeldWill),
    /// Publish a Will of a client of another node.
    Publish {
        /// The Will's client.
        client: ClientId,
        /// The Will.
        bytes: Vec<u8>,
    },
    /// The Will of this node's client was published elsewhere, because this node was taken for dead.
    Disarm {
        /// The Will's client.
        client: ClientId,
        /// The epoch that its session had.
        epoch: Stamp,
    },
    /// Persist that a Will replica no longer needs to be published, since this node may restart before the
    /// owner returns with that Will.
    Note {
        /// The client's node.
        owner: NodeId,
        /// The client.
        client: ClientId,
        /// The epoch of its session.
        epoch: Stamp,
    },
    /// Delete the persisted record of a spent Will.
    Told {
        /// The client's node.
        owner: NodeId,
        /// The client.
        client: ClientId,
    },
    /// Count a Will's outcome.
    Count(WillOutcome),
}

/// The outcome of replicating a Will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WillOutcome {
    /// This node published the Will for a dead node.
    Published,
    /// The client was seen elsewhere, or another holder vetoed or took over the publication.
    GivenUp,
    /// The holder's memory limit is reached.
    Refused,
    /// The Will is too large to replicate.
    TooLong,
}

impl WillOutcome {
    /// The metric label.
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

/// This node's Will replication state, as owner and as holder.
#[derive(Debug)]
pub struct Wills {
    me: NodeId,
    purpose: Purpose,
    bytes_max: usize,
    /// The linked peers that can hold replicas.
    linked: BTreeSet<NodeId>,
    /// The peers in this node's zone, which may fail together with it.
    same_zone: BTreeSet<NodeId>,
    /// Peers whose link has opened since they were last sent their replicas.
    renewed: BTreeSet<NodeId>,
    place_at: Option<Instant>,
    placement: Option<Placement>,
    number: u64,
    owned: BTreeMap<ClientId, Owned>,
    in_transit: InTransit,
    /// Whether all peers know replicas with [earlier Wills](earlier).
    sends_earlier: bool,
    missed: Missed,
    /// Clients whose Wills from before this incarnation are void. Any node may hold such a Will, so each is
    /// sent the revocations on its first link.
    old_over: BTreeSet<ClientId>,
    /// Nodes that have been sent those revocations.
    met: BTreeSet<NodeId>,
    /// The held replicas, by client and owner.
    held: BTreeMap<(ClientId, NodeId), Held>,
    held_bytes: usize,
    voided: Voided,
    /// The presence records that this node must publish if their owners do not answer a claim, and the time of the claim.
    claimed: BTreeMap<(ClientId, NodeId), Instant>,
    /// The replicas that were handed over to this node, and the time of that.
    handed_over: BTreeMap<(ClientId, NodeId), Instant>,
    /// The handovers to take back, each with its claimant. The driver takes them after each call.
    retractions: Vec<(NodeId, Handover)>,
    /// The Wills whose clients have returned within the delay, for all nodes to know. The driver takes them too.
    cancelled: Vec<WillId>,
    /// Whether any replica may have a publication time, because its owner is gone.
    has_due: bool,
    /// The owners that may still be running, whose Wills wait although they are due.
    deferred: BTreeSet<NodeId>,
    /// The replica with which the search for due ones goes on.
    due_from: Option<(ClientId, NodeId)>,
    /// Spent Wills: replicas that were published, voided or left to another holder.
    spent: BTreeMap<(NodeId, ClientId), Spent>,
    /// The oldest first.
    spent_order: VecDeque<(NodeId, ClientId)>,
}

/// The outcome of a spent Will.
#[derive(Debug)]
struct Spent {
    /// The epoch of its session.
    epoch: Stamp,
    /// The holder that publishes it; `None` when it was given up.
    by: Option<NodeId>,
    /// Whether the Will is known to be published or void. If not, another holder has this node's vote and may
    /// die before publishing.
    is_sure: bool,
    /// Whether the outcome is persisted.
    is_noted: bool,
}

impl Wills {
    /// `bytes_max` limits the memory for held replicas. `first_number` must exceed every round number used by
    /// earlier incarnations of this node.
    #[must_use]
    pub fn new(me: NodeId, bytes_max: usize, first_number: u64) -> Self {
        Self {
            me,
            purpose: Purpose::Will,
            bytes_max,
            linked: BTreeSet::new(),
            same_zone: BTreeSet::new(),
            renewed: BTreeSet::new(),
            place_at: None,
            placement: None,
            number: first_number,
            owned: BTreeMap::new(),
            in_transit: InTransit::default(),
            sends_earlier: false,
            missed: Missed::default(),
            old_over: BTreeSet::new(),
            met: BTreeSet::new(),
            held: BTreeMap::new(),
            held_bytes: 0,
            voided: Voided::default(),
            claimed: BTreeMap::new(),
            handed_over: BTreeMap::new(),
            retractions: Vec::new(),
            cancelled: Vec::new(),
            has_due: false,
            deferred: BTreeSet::new(),
            due_from: None,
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
                self.on_connection_seen(&client, epoch, from);
                self.hold(from, client, held, out);
            }
            // Applies to orphaned replicas too: the client may have reconnected to a later incarnation of the
            // node.
            WillFrame::Revoke { client } => {
                self.on_told(from, &client, out);
                self.on_revoked((client, from));
            }
            WillFrame::Sweep { number } => {
                let me = self.me;
                self.drop_all(|owner, held| owner == from && held.is_swept(me, number));
            }
            WillFrame::Fire { owner, client, epoch, step } => {
                self.on_vote(now, from, (client, owner), epoch, step, out);
            }
        }
    }

    /// Whether no timer is pending.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        !self.has_due && self.place_at.is_none() && self.due_from.is_none() && self.placement.is_none()
    }

    /// The number of held replicas and their size in bytes.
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
