//! Will replication frames.

use flockmq_mqtt::session::ClientId;
use serde::{Deserialize, Serialize};

use super::{Purpose, WillId};
use crate::frame::feature_bits::FEATURE_SESSIONS;
use crate::frame::{CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, Kinds, client_id, get, put};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[
    Kinds::control(ENTRUST..=FIRE, "Will").needing(FEATURE_SESSIONS),
    Kinds::control(HAND_OVER..=HAND_OVER, "Will handover")
        .needing(FEATURE_SESSIONS)
        .announced_by(FEATURE_HANDOVER),
    Kinds::control(CANCELLED..=CANCELLED, "Will cancellation")
        .needing(FEATURE_SESSIONS)
        .announced_by(FEATURE_HANDOVER),
];
pub(super) const PRESENCE_KINDS: &[Kinds] =
    &[Kinds::control(ENTRUST + PRESENCE_OFFSET..=FIRE + PRESENCE_OFFSET, "presence")
        .needing(FEATURE_SESSIONS)
        .announced_by(FEATURE_PRESENCE)];

/// Maximum encoded size of a replicated Will.
pub const WILL_BYTES_MAX: usize = 512 * 1_024;
/// Maximum number of holders that a frame names.
pub(super) const HOLDERS_MAX: usize = 16;
const _: () = assert!(WILL_BYTES_MAX + 65_535 + 1_024 < CONTROL_FRAME_LEN_MAX);

/// The node holds the presence records of its peers' clients.
pub(crate) const FEATURE_PRESENCE: u64 = 1 << 38;

/// The node publishes the Will of a client's previous connection before it accepts the next, and reads the IDs of Wills.
pub(crate) const FEATURE_HANDOVER: u64 = 1 << 40;

/// The distance from the kinds of Wills to those of presence records, which have the same bodies.
const PRESENCE_OFFSET: u8 = 0x83 - ENTRUST;

const ENTRUST: u8 = 0x38;
const REVOKE: u8 = 0x39;
const SWEEP: u8 = 0x3a;
const FIRE: u8 = 0x3b;
pub(super) const HAND_OVER: u8 = 0x8d;
pub(super) const CANCELLED: u8 = 0x8f;

/// A Will replication frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WillFrame {
    /// Replicates the Will of one of the sender's clients, replacing any earlier replica.
    Entrust {
        /// The sender's replication round, for [`WillFrame::Sweep`].
        number: u64,
        /// The Will's client.
        client: ClientId,
        /// The epoch of its session.
        epoch: Stamp,
        /// The nodes that hold a replica, in order of priority for publishing it.
        holders: Vec<NodeId>,
        /// The delay before publication, counted from the end of the connection, or from now if it has
        /// already ended.
        wait_ms: u64,
        /// Whether the client is offline.
        is_away: bool,
        /// See `session::Snapshot`.
        bytes: Vec<u8>,
    },
    /// The sender's client has no Will any more.
    Revoke {
        /// The Will's client.
        client: ClientId,
    },
    /// Discards the sender's Will replicas from lower rounds.
    Sweep {
        /// The sender's replication round.
        number: u64,
    },
    /// A step in the vote on publishing a Will whose client's node is gone.
    Fire {
        /// The client's node.
        owner: NodeId,
        /// The Will's client.
        client: ClientId,
        /// The epoch of its session.
        epoch: Stamp,
        /// The step of the vote.
        step: PublishVote,
    },
}

/// A step towards the publication of a Will by one of its holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PublishVote {
    /// Requests permission to publish the Will. From the owner, it asks the holder to publish it.
    Ask,
    /// Granted: the receiver publishes the Will, the sender does not.
    Yes,
    /// Denied: the Will has been published, or its client was seen on another node. From the owner, it says that the Wills
    /// up to this epoch are void.
    No,
    /// Retry later: the sender still hears from the client's node, or is requesting permission itself.
    Later,
    /// The sender has published the Will.
    Done,
}

#[derive(Serialize, Deserialize)]
struct WireEntrust<'a> {
    number: u64,
    client: &'a str,
    epoch: Stamp,
    holders: Vec<NodeId>,
    wait_ms: u64,
    is_away: bool,
    bytes: &'a [u8],
}

/// A holder gives up a Will without a delay to the node that claims its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Handover {
    pub(crate) owner: NodeId,
    pub(crate) client: ClientId,
    pub(crate) epoch: Stamp,
    pub(crate) holders: Vec<NodeId>,
    /// Whether the owner's incarnation has ended.
    pub(crate) is_orphan: bool,
    /// See `session::Snapshot`. Without any, the frame takes a handover back, because the owner has revoked the Will.
    pub(crate) bytes: Vec<u8>,
}

impl Handover {
    /// The frame that passes on the owner's revocation of the client's Wills up to this epoch.
    pub(super) fn retraction(owner: NodeId, client: ClientId, epoch: Stamp) -> Self {
        Self { owner, client, epoch, holders: Vec::new(), is_orphan: false, bytes: Vec::new() }
    }
}

impl ControlFrame for Handover {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let Self { owner, client, epoch, holders, is_orphan, bytes } = self;
        put(out, HAND_OVER, &(owner, client.as_str(), epoch, holders, is_orphan, bytes))
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        if kind != HAND_OVER {
            return Err(FrameError::Kind(kind));
        }
        let (owner, client, epoch, holders, is_orphan, bytes) =
            get::<(NodeId, &str, Stamp, Vec<NodeId>, bool, &[u8])>(body)?;
        if HOLDERS_MAX < holders.len() || WILL_BYTES_MAX < bytes.len() {
            return Err(FrameError::Body("too long a Will"));
        }
        Ok(Self { owner, client: client_id(client)?, epoch, holders, is_orphan, bytes: bytes.to_vec() })
    }
}

/// A holder has cancelled this Will, because its client has returned within the delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cancelled(pub(crate) WillId);

impl ControlFrame for Cancelled {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        put(out, CANCELLED, &self.0.bits())
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        if kind != CANCELLED {
            return Err(FrameError::Kind(kind));
        }
        Ok(Self(WillId::from_bits(get(body)?)))
    }
}

/// A frame about a Will or about a presence record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaFrame(pub(crate) Purpose, pub(crate) WillFrame);

impl ControlFrame for ReplicaFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        self.1.encode_with(if self.0 == Purpose::Presence { PRESENCE_OFFSET } else { 0 }, out)
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind.checked_sub(PRESENCE_OFFSET) {
            Some(kind) => Self(Purpose::Presence, WillFrame::decode(kind, body)?),
            None => Self(Purpose::Will, WillFrame::decode(kind, body)?),
        })
    }
}

impl WillFrame {
    fn encode_with(&self, offset: u8, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Entrust { number, client, epoch, holders, wait_ms, is_away, bytes } => {
                let wire = WireEntrust {
                    number: *number,
                    client: client.as_str(),
                    epoch: *epoch,
                    holders: holders.clone(),
                    wait_ms: *wait_ms,
                    is_away: *is_away,
                    bytes,
                };
                put(out, ENTRUST + offset, &wire)
            }
            Self::Revoke { client } => put(out, REVOKE + offset, &client.as_str()),
            Self::Sweep { number } => put(out, SWEEP + offset, number),
            Self::Fire { owner, client, epoch, step } => {
                put(out, FIRE + offset, &(owner, client.as_str(), epoch, step))
            }
        }
    }
}

impl ControlFrame for WillFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        self.encode_with(0, out)
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind {
            ENTRUST => {
                let wire = get::<WireEntrust<'_>>(body)?;
                if HOLDERS_MAX < wire.holders.len() || WILL_BYTES_MAX < wire.bytes.len() {
                    return Err(FrameError::Body("too long a Will"));
                }
                Self::Entrust {
                    number: wire.number,
                    client: client_id(wire.client)?,
                    epoch: wire.epoch,
                    holders: wire.holders,
                    wait_ms: wire.wait_ms,
                    is_away: wire.is_away,
                    bytes: wire.bytes.to_vec(),
                }
            }
            REVOKE => Self::Revoke { client: client_id(get(body)?)? },
            SWEEP => Self::Sweep { number: get(body)? },
            FIRE => {
                let (owner, client, epoch, step) = get::<(NodeId, &str, Stamp, PublishVote)>(body)?;
                Self::Fire { owner, client: client_id(client)?, epoch, step }
            }
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}
