//! The frames of standbys: the log in pieces, a standby's progress, and the questions of an adoption.

use bytes::Bytes;
use flockmq_mqtt::log_position::LogPosition;
use serde::{Deserialize, Serialize};

pub use super::seal::Seal;
use crate::frame::feature_bits::FEATURE_SESSIONS;
use crate::frame::{
    CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, Kinds, PIECE_BYTES_MAX, append, get, put, write,
};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Feature bit: the node can be a standby, and passes spooled messages on to an adopter.
pub(super) const FEATURE_STANDBY: u64 = 1 << 18;

/// Feature bit: the node knows [`Question::Seal`], and settles when it is sealed.
pub(super) const FEATURE_SEAL: u64 = 1 << 25;

/// Feature bit: the node knows [`Question::Zone`].
pub(super) const FEATURE_ZONE: u64 = 1 << 27;

/// Feature bit: the node knows [`Shortage`].
pub(super) const FEATURE_SHORTAGE: u64 = 1 << 29;

/// Feature bit: the node knows [`DiskReport`], and repeats its fill on request.
pub(super) const FEATURE_REPLICA_FILES: u64 = 1 << 41;

/// Feature bit: the node knows the log's record for the Will of a client without a persistent session.
pub(super) const FEATURE_WILL_RECORDS: u64 = 1 << 46;

/// Feature bit: the node answers [`Question::Absent`].
pub(super) const FEATURE_ABSENT: u64 = 1 << 47;

/// Most sessions that one [`Shortage`] asks for.
pub(super) const WANTED_MAX: usize = 1 << 16;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[
    Kinds::control(LOG..=ANSWER, "standby")
        .needing(FEATURE_SESSIONS)
        .announced_by(FEATURE_STANDBY | FEATURE_ZONE | FEATURE_SEAL | FEATURE_WILL_RECORDS | FEATURE_ABSENT),
    Kinds::control(SHORTAGE..=SHORTAGE, "standby").needing(FEATURE_SESSIONS).announced_by(FEATURE_SHORTAGE),
    Kinds::control(DISK_REPORT..=DISK_REPORT, "standby")
        .needing(FEATURE_SESSIONS)
        .announced_by(FEATURE_REPLICA_FILES),
];

const LOG: u8 = 0x23;
const PROGRESS: u8 = 0x24;
const DISMISS: u8 = 0x25;
const QUESTION: u8 = 0x26;
const ANSWER: u8 = 0x27;
const SHORTAGE: u8 = 0x2f;
const DISK_REPORT: u8 = 0x90;

/// A control frame of standbys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StandbyFrame {
    /// A piece of one batch of the sender's log.
    Log {
        /// Counts the sender's attempts to fill a standby.
        stream: u64,
        /// The stream's previous batch; 0 for its first.
        before: u64,
        /// The piece, under the batch's number.
        piece: Piece,
    },
    /// The state of the sender's replica of the receiver.
    Progress(Progress),
    /// The receiver is no standby of the sender, which has enough others.
    Dismiss,
    /// A piece of a [`Question`].
    Question(Piece),
    /// The answer to the receiver's question with this number.
    Answer(u64, Answer),
    /// The sender's replica of the receiver has lost messages, or has them all again.
    Shortage(Shortage),
    /// The state of the file in which the sender stores its replica of the receiver.
    #[doc(hidden)]
    DiskReport(DiskReport),
}

/// A part of something that may be longer than a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Names the whole.
    pub number: u64,
    /// The bytes of the whole before this piece.
    pub offset: usize,
    /// Whether the whole ends here.
    pub is_last: bool,
    /// The contents.
    pub bytes: Bytes,
}

/// A standby's report to an owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The owner's incarnation.
    pub life: u64,
    /// The stream of the replica; 0 if there is none.
    pub stream: u64,
    /// The last batch that was applied.
    pub through: u64,
    /// The replica has everything.
    pub is_full: bool,
    /// The replica was dropped for lack of memory.
    pub is_refused: bool,
    /// The sender is about to stop, and wants to be replaced.
    pub is_retiring: bool,
}

/// A standby's report of the queues for which it had no room. It precedes the [`Progress`] that it qualifies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// The owner's incarnation.
    pub life: u64,
    /// The stream of the replica.
    pub stream: u64,
    /// Some queue lacks messages.
    pub is_cut: bool,
    /// The sessions whose messages the sender has room for now.
    pub wanted: Vec<u64>,
}

/// A node's report of what it has on its disk. It is sent whenever it changes.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    /// The owner's incarnation.
    pub life: u64,
    /// The stream of the replica; 0 if there is none.
    pub stream: u64,
    /// The standby wants a fill that begins after this batch, so that it can delete the earlier log; 0 if it never has.
    pub fill_after: u64,
    /// Counts up while a confirmation waits for a slow disk, so that the standby is not taken for silent; otherwise 0.
    pub sync_beats: u32,
    /// The sender knows of a missing node whose sessions have not failed over. A new node cannot know that by itself.
    pub misses_sessions: bool,
}

/// A request to one node. Each may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Asks what the receiver has of this incarnation's log.
    Standing(NodeId, u64),
    /// Asks the receiver to send the messages that wait for a node to its adopter, the sender.
    Redirect(Redirect),
    /// Messages that one node has spooled for another, as a batch of a log.
    Messages {
        /// The node that spooled them.
        origin: NodeId,
        /// The receiver, or a node that it has adopted.
        target: NodeId,
        /// The messages.
        batch: Vec<u8>,
    },
    /// Asks whether a replica or an adoption has the session of a client.
    Session {
        /// The Client Identifier.
        client: String,
        /// The time since the sender first asked.
        waited_ms: u64,
    },
    /// The client of an adopted session has connected to the sender, so its Will is void.
    Connected(String, Stamp),
    /// Asks whether the sender has been adopted.
    Adopter {
        /// The sender's incarnation.
        life: u64,
        /// The last position that the sender took from each node's spool before it lost contact.
        watermarks: Vec<(NodeId, LogPosition)>,
    },
    /// Asks for the number of the receiver's sessions.
    Load,
    /// Asks whether the receiver still sends a node's messages to an adopter, or has yet to exchange routes with it.
    Redirected(NodeId),
    /// Messages for an adopted session that its owner may never have got from the session's old node.
    Tail(Tail),
    /// Asks whether the receiver has a client's session, or a copy of it that is about to be adopted.
    Copy(String),
    /// The sender's `node.zone`. It is sent first on each connection, and not answered.
    Zone(Option<String>),
    /// Asks the receiver to keep a seal, and for the last batch that it has taken from the owner.
    Seal(Seal),
    /// Asks whether the receiver has late messages for a session, or is fetching some.
    Merging,
    /// Asks whether the receiver can tell that an owner has no session of a client. Only a full replica shows that.
    Absent {
        /// The Client Identifier.
        client: String,
        /// The owner.
        owner: NodeId,
        /// The owner's incarnation.
        life: u64,
    },
}

/// The tail of a session that was moving to an adopted node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// The adopted node.
    pub owner: NodeId,
    /// The Client Identifier.
    pub client: String,
    /// The session's epoch on the sender.
    pub epoch: Stamp,
    /// The user that owns the session.
    pub user: Option<String>,
    /// A snapshot that has only a queue.
    pub messages: Vec<u8>,
}

/// An adoption, as its adopter tells it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// The adopted node.
    pub owner: NodeId,
    /// Its incarnation, and the last batch of its log.
    pub position: LogPosition,
    /// The position of the adopter's route log that has the routes of the adopted sessions.
    pub routes: LogPosition,
    /// The time since the adoption began.
    pub age_ms: u64,
    /// Whether the sessions can be claimed.
    pub is_done: bool,
}

/// The answer to a [`Question`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The node has nothing of what was asked for.
    No,
    /// Ask again later.
    Wait,
    /// The messages have been passed on or stored, or the session can be claimed.
    Done,
    /// The node hears the owner.
    OwnerAlive,
    /// The node has a full replica through this batch.
    Replica(u64),
    /// The node is adopting a replica through this batch.
    Adopting(u64),
    /// A replica through this batch has been adopted.
    Adopted(u64),
    /// The node has passed the owner's messages on to this adopter.
    AdoptedBy(NodeId),
    /// The node has this many sessions.
    Sessions(u32),
    /// The node has adopted the session, and no client has used it since.
    Unused,
}

impl Piece {
    /// The piece of `whole` that begins at `offset`.
    pub(super) fn of(number: u64, whole: &Bytes, offset: usize) -> Self {
        let end = whole.len().min(offset + PIECE_BYTES_MAX);
        Self { number, offset, is_last: end == whole.len(), bytes: whole.slice(offset..end) }
    }

    fn encode(&self, kind: u8, head: &impl Serialize, out: &mut Vec<u8>) -> Result<(), FrameError> {
        append(out, kind, CONTROL_FRAME_LEN_MAX, |out| {
            write(out, &(head, self.number, self.offset, self.is_last))?;
            out.extend_from_slice(&self.bytes);
            Ok(())
        })
    }

    fn decode<'a, Head: Deserialize<'a>>(body: &'a [u8]) -> Result<(Head, Self), FrameError> {
        let ((head, number, offset, is_last), bytes) =
            postcard::take_from_bytes(body).map_err(|_| FrameError::Body("not a piece"))?;
        Ok((head, Self { number, offset, is_last, bytes: Bytes::copy_from_slice(bytes) }))
    }
}

/// Joins pieces.
#[derive(Debug, Default)]
pub(super) struct Assembly {
    number: u64,
    bytes: Vec<u8>,
}

impl Assembly {
    /// Takes the next piece, and returns the whole after its last one. A first piece discards an unfinished whole.
    pub(super) fn add(&mut self, piece: Piece) -> Result<Option<Bytes>, FrameError> {
        if piece.offset == 0 {
            *self = Self { number: piece.number, bytes: Vec::new() };
            if piece.is_last {
                return Ok(Some(piece.bytes));
            }
        }
        if (piece.number, piece.offset) != (self.number, self.bytes.len()) {
            return Err(FrameError::Body("a piece is missing"));
        }
        self.bytes.extend_from_slice(&piece.bytes);
        Ok(piece.is_last.then(|| std::mem::take(&mut self.bytes).into()))
    }

    /// The bytes of the unfinished whole.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }
}

impl ControlFrame for StandbyFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Log { stream, before, piece } => piece.encode(LOG, &(stream, before), out),
            Self::Progress(progress) => put(out, PROGRESS, progress),
            Self::Dismiss => put(out, DISMISS, &()),
            Self::Question(piece) => piece.encode(QUESTION, &(), out),
            Self::Answer(number, answer) => put(out, ANSWER, &(number, answer)),
            Self::Shortage(shortage) => put(out, SHORTAGE, shortage),
            Self::DiskReport(report) => put(out, DISK_REPORT, report),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        match kind {
            LOG => Piece::decode(body).map(|((stream, before), piece)| Self::Log { stream, before, piece }),
            PROGRESS => get(body).map(Self::Progress),
            DISMISS => get(body).map(|()| Self::Dismiss),
            QUESTION => Piece::decode(body).map(|((), piece)| Self::Question(piece)),
            ANSWER => get(body).map(|(number, answer)| Self::Answer(number, answer)),
            SHORTAGE => get(body).map(Self::Shortage),
            DISK_REPORT => get(body).map(Self::DiskReport),
            _ => Err(FrameError::Kind(kind)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_joined_in_order_and_a_gap_is_refused() {
        for len in [0, 1, PIECE_BYTES_MAX, 2 * PIECE_BYTES_MAX + 1] {
            let whole: Bytes = (0..len).map(|at| at as u8).collect();
            let (mut assembly, mut offset) = (Assembly::default(), 0);
            let joined = loop {
                let piece = Piece::of(7, &whole, offset);
                offset += piece.bytes.len();
                if let Some(joined) = assembly.add(piece).unwrap() {
                    break joined;
                }
            };
            assert_eq!(joined, whole);
        }
        let whole = Bytes::from(vec![0; 3 * PIECE_BYTES_MAX]);
        for (number, offset) in [(7, 2 * PIECE_BYTES_MAX), (8, PIECE_BYTES_MAX)] {
            let mut assembly = Assembly::default();
            assert_eq!(assembly.add(Piece::of(7, &whole, 0)), Ok(None));
            assert!(assembly.add(Piece::of(number, &whole, offset)).is_err());
        }
    }
}
