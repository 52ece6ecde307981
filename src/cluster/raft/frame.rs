//! The frames of Raft mode. docs/internals/raft.md specifies their bodies.

use flockmq_mqtt::log_position::LogPosition;
use serde::{Deserialize, Serialize};

use super::claims::Predecessor;
use super::command::{Batch, ClientKey, GroupId, RaftId};
use super::founding::Standing;
use super::leases::LeaseRequest;
use super::log::{Entry, Position, SnapshotHead, Vote};
use crate::frame::feature_bits::FEATURE_RAFT;
use crate::frame::{ControlFrame, FrameError, Kinds, get, put};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Feature bit: the node knows [`Question::Resign`].
pub(super) const FEATURE_RESIGN: u64 = 1 << 28;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[
    Kinds::control(STANDING..=ANSWER, "raft").needing(FEATURE_RAFT).announced_by(FEATURE_RESIGN),
    Kinds::control(OUTDATED..=OUTDATED, "raft").needing(FEATURE_RAFT),
];

const STANDING: u8 = 0x1c;
const PROPOSE: u8 = 0x1d;
const QUESTION: u8 = 0x1e;
const ANSWER: u8 = 0x1f;
const OUTDATED: u8 = 0x2e;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RaftFrame {
    Standing(Standing),
    /// A batch for the leader, which is sent again until its node has applied it.
    Propose(GroupId, Batch),
    Question {
        number: u64,
        group: GroupId,
        question: Question,
    },
    Answer {
        number: u64,
        answer: Answer,
    },
    /// The log under this Raft id has lost entries, so the receiver must start with a new one.
    Outdated(RaftId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Question {
    /// A request of the Raft protocol for the member with this id.
    Protocol(RaftId, Request),
    Lease(LeaseRequest),
    /// Asks for the state of a client once the claim with this index and epoch is the receiver's next.
    Fence {
        client: ClientKey,
        index: u64,
        epoch: u64,
    },
    /// Asks for the position of the receiver's routes once it has applied this index.
    Routes(u64),
    /// Asks the leader to give way to this voter.
    Transfer(NodeId),
    /// Asks a voter to begin an election.
    Elect,
    /// The sender is being drained. Only the leader answers `Done`, once the sender has no vote and will get none.
    Resign,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Request {
    Append {
        vote: Vote,
        previous: Option<Position>,
        entries: Vec<Entry>,
        committed: Option<Position>,
    },
    Vote {
        vote: Vote,
        last: Option<Position>,
    },
    /// A piece of a snapshot. The last one has the head.
    Snapshot {
        vote: Vote,
        offset: u64,
        bytes: Vec<u8>,
        head: Option<SnapshotHead>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The receiver is not the one meant, or cannot answer now.
    Refused,
    Done,
    /// The receiver's log lacks the previous entry.
    Conflict,
    /// The receiver's vote: a higher one after `Append`, its present one after a whole snapshot.
    Vote(Vote),
    Ballot {
        vote: Vote,
        is_granted: bool,
        last: Option<Position>,
    },
    Lease {
        is_granted: bool,
        watermark: u64,
    },
    Fence(Whereabouts),
    Routes(LogPosition),
}

/// A former owner's knowledge of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Whereabouts {
    pub(super) is_connected: bool,
    pub(super) has_persistent_session: bool,
    /// The place to ask next.
    pub(super) before: Predecessor,
    /// A stamp above the epoch of the session.
    pub(super) stamp: Stamp,
}

impl ControlFrame for RaftFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Standing(standing) => put(out, STANDING, standing),
            Self::Propose(group, batch) => put(out, PROPOSE, &(group, batch)),
            Self::Question { number, group, question } => put(out, QUESTION, &(number, group, question)),
            Self::Answer { number, answer } => put(out, ANSWER, &(number, answer)),
            Self::Outdated(raft_id) => put(out, OUTDATED, raft_id),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        match kind {
            STANDING => get(body).map(Self::Standing),
            PROPOSE => get(body).map(|(group, batch)| Self::Propose(group, batch)),
            QUESTION => get(body).map(|(number, group, question)| Self::Question { number, group, question }),
            ANSWER => get(body).map(|(number, answer)| Self::Answer { number, answer }),
            OUTDATED => get(body).map(Self::Outdated),
            _ => Err(FrameError::Kind(kind)),
        }
    }
}
