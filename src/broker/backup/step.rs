//! The steps that `flockmq backup` asks of a node, and the node's replies.

use std::collections::BTreeMap;

use flockmq_cluster::Stamp;
use flockmq_mqtt::session_log::STUB_BYTES;
use serde::{Deserialize, Serialize};

use super::record::{Blob, decode, encode};

/// The first byte of a step. It changes when a step or a reply changes its bytes or its meaning; new ones are appended.
const STEP_VERSION: u8 = 1;
/// Most bytes of an encoded step.
pub const STEP_BYTES_MAX: usize = 1 << 20;
/// The error of every release for a step that was added later. The job stays open.
pub const UNKNOWN_STEP: &str = "a step is malformed";

/// A node, its incarnation, and the number of the first message that it has accepted since the backup began.
pub type MessageCut = (u128, u64, u64);

/// One step of a backup or a restore.
#[derive(Clone, Serialize, Deserialize)]
pub enum BackupStep {
    /// Keeps the job from being given up.
    KeepAlive,
    /// Checks that the flock consists of these nodes, and that no session is out of their reach.
    CheckMembers(Vec<u128>),
    /// Waits until the messages, sessions and changes that are in transit now have arrived.
    Settle,
    /// A step that only a backup may take.
    Export(ExportStep),
    /// A step that only a restore may take.
    Import(ImportStep),
}

/// One step of a backup. Those that read reply with [`BackupReply::Records`].
#[derive(Clone, Serialize, Deserialize)]
pub enum ExportStep {
    /// Lists the sessions and delayed messages, and notes changes from now on.
    Begin,
    /// Leaves messages from these numbers on out of the queues.
    Cut(Vec<MessageCut>),
    /// Reads users, rules, keys and bans.
    ReadAccess,
    /// Lists the next retained topics behind this one.
    ListRetained(String),
    /// Reads the retained messages of these topics, as far as they are here.
    ReadRetained(Vec<String>),
    /// Takes some of the topics whose retained message has moved to another node since the listing.
    TakeDisplaced,
    /// Takes some of the sessions that were here at the start, or have arrived since they were last taken.
    TakeSessions,
    /// Reads these sessions, as far as they are here and persistent.
    ReadSessions(Vec<String>),
    /// Reads the messages that are in no queue: redispatched and delayed ones.
    ReadUnqueued,
    /// Continues the last reading.
    ReadMore,
}

/// One step of a restore.
#[derive(Clone, Serialize, Deserialize)]
pub enum ImportStep {
    /// Checks that the node is empty, and reports its limits.
    Inspect,
    /// Refuses clients and stops bridges from now on. Retained messages get this timestamp on all nodes.
    Begin(Option<Stamp>),
    /// Applies the next bytes of the node's records. Repeat it without bytes while the node waits.
    Write(Blob),
    /// Schedules the Wills, and waits for the disk and for the copies that so many nodes can keep.
    Finish(usize),
    /// Reports the node's further limits, and everything that has run on it. This and the following steps are unknown
    /// to 0.3.0.
    Survey,
    /// Lists the next retained topics behind this one. Only bridges can have published them.
    ListRetained(String),
    /// Records that all nodes have finished, and lets clients and bridges start.
    End,
}

/// A node's reply to a step.
#[derive(Serialize, Deserialize)]
pub enum BackupReply {
    /// The step is complete.
    Done,
    /// The step is to be repeated, for this reason.
    Waiting(String),
    /// The backup has begun. A standalone node does not number its messages.
    Begun(Option<MessageCut>),
    /// Client Identifiers or topics, and whether more may follow.
    Names(Vec<String>, bool),
    /// Retained topics in the order of their bytes, and whether more follow.
    Topics(Vec<(String, Option<Stamp>)>, bool),
    /// The next bytes of the records, and whether more follow.
    Records(Blob, bool),
    /// The limits of an empty node.
    Capacity(Box<NodeCapacity>),
    /// The restore is complete on this node.
    Finished(LeftOut),
    /// The answer to [`ImportStep::Survey`].
    Survey(Box<NodeSurvey>),
}

/// A number of messages and their size, or the limits of both.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Amount {
    /// The number of messages.
    pub count: u64,
    /// The bytes that a node charges for them.
    pub bytes: u64,
}

impl Amount {
    pub(super) fn of(count: usize, bytes: usize) -> Self {
        Self { count: count as u64, bytes: bytes as u64 }
    }
}

/// The limits of a node, and the facts that decide where records go.
#[derive(Default, Serialize, Deserialize)]
pub struct NodeCapacity {
    /// `sessions.max_sessions`.
    pub sessions: u64,
    /// The limits of one queue.
    pub queue: Amount,
    /// The limits of all queues.
    pub queues: Amount,
    /// The limits of retained messages.
    pub retained: Amount,
    /// `retained.max_payload`.
    pub retained_payload: u64,
    /// The limits of delayed messages.
    pub delayed: Amount,
    /// `sessions.copies`.
    pub copies: u64,
    /// `sessions.max_copy_bytes`.
    pub copy_bytes: u64,
    /// Whether each retained message is on one node only.
    pub fetches_retained: bool,
    /// Whether the node's data outlives its process.
    pub has_disk: bool,
    /// The sessions of bridges on this node, each with the room in its queue.
    pub workers: Vec<(String, Amount)>,
    /// A timestamp above all that the node has seen.
    pub stamp: Option<Stamp>,
}

impl NodeCapacity {
    /// The part of `sessions.max_copy_bytes` that the node needs as the standby of these queued messages.
    #[must_use]
    pub fn copy_memory(&self, queued: Amount) -> u64 {
        if self.has_disk { queued.bytes.min(queued.count * STUB_BYTES as u64) } else { queued.bytes }
    }
}

/// The facts about a node that [`NodeCapacity`] lacks.
#[derive(Serialize, Deserialize)]
pub struct NodeSurvey {
    /// Whether the node has kept clients and bridges waiting since its start.
    pub has_waited: bool,
    /// The number of connected clients.
    pub clients: u64,
    /// The bridges that have run on the node, each with the number of messages that it has brought in.
    pub bridges: Vec<(String, u64)>,
    /// The limits of the queues of the configured bridges and streams, by Client Identifier.
    pub worker_queues: BTreeMap<String, Amount>,
    /// The limits of a client's queue that never drops, with its reserve.
    pub reserved_queue: Amount,
    /// The size of the largest record that the node has memory for.
    pub record_bytes: u64,
}

/// The parts of a backup that a node has not restored.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct LeftOut {
    /// Sessions that have expired.
    pub sessions: u64,
    /// Queued messages that have expired, by themselves or with their session.
    pub queued: u64,
    /// Retained messages that have expired.
    pub retained: u64,
    /// Delayed messages that have expired.
    pub delayed: u64,
    /// Bans that have ended.
    pub bans: u64,
    /// API keys whose names the flock has already.
    pub keys: Vec<String>,
}

impl BackupStep {
    /// # Errors
    /// The step cannot be encoded.
    pub fn encode(&self) -> Result<Vec<u8>, String> {
        encode(&(STEP_VERSION, self))
    }

    /// # Errors
    /// The bytes are no step of this release.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        match bytes.split_first() {
            Some((&STEP_VERSION, step)) => decode(step, "step"),
            _ => Err("the command is from a different release: use the same binary as the nodes".to_owned()),
        }
    }
}

impl BackupReply {
    /// # Errors
    /// The bytes are no reply.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode(bytes, "reply")
    }

    pub(super) fn unless(obstacle: Option<impl Into<String>>) -> Self {
        obstacle.map_or(Self::Done, |obstacle| Self::Waiting(obstacle.into()))
    }
}
