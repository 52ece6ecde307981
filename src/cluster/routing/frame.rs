//! The wire form of routes, changes and digests.

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::topic::{ShareName, TOPIC_BYTES_MAX, TopicFilter};
use serde::{Deserialize, Serialize};

use super::snapshot::{SnapshotBegin, SnapshotChunk, SnapshotResume, WireChunk};
use super::table::{Change, DELTA_BYTES_MAX, Delta, Digest, RouteKey};
use crate::frame::{CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, HEADER_LEN, Kinds, append, get, put};
use crate::node_id::NodeId;

/// The kinds of these frames.
pub(crate) const KINDS: &[Kinds] = &[
    Kinds::control(HELLO..=SNAPSHOT_END, "routes"),
    Kinds::control(PULL..=PULL_REFUSED, "pull"),
    Kinds::control(SNAPSHOT_RESUME..=SNAPSHOT_RESUME, "snapshot"),
];

/// Maximum encoded length of a route: filter, Share Name and overhead.
pub(super) const ROUTE_LEN_MAX: usize = 2 * TOPIC_BYTES_MAX + 8;

/// Owner, position, counts and flags beside the routes.
const ROUTES_HEAD_LEN_MAX: usize = 64;

const _: () =
    assert!(HEADER_LEN + ROUTES_HEAD_LEN_MAX + DELTA_BYTES_MAX + ROUTE_LEN_MAX <= CONTROL_FRAME_LEN_MAX);

const HELLO: u8 = 0x01;
const HELLO_REPLY: u8 = 0x02;
const ROUTE_DELTA: u8 = 0x03;
const ROUTE_ACK: u8 = 0x04;
const SNAPSHOT_BEGIN: u8 = 0x05;
const SNAPSHOT_CHUNK: u8 = 0x06;
const SNAPSHOT_END: u8 = 0x07;
const PULL: u8 = 0x0a;
const PULL_REFUSED: u8 = 0x0b;
const SNAPSHOT_RESUME: u8 = 0x0e;

/// A frame by which route tables are replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteFrame {
    /// The dialer's first frame.
    Hello {
        /// The dialer's own routes.
        own: Digest,
    },
    /// Answer to [`Self::Hello`].
    HelloReply {
        /// The answering node's own routes.
        own: Digest,
        /// The answering node's replica of the dialer's routes. The dialer resumes sending its log from this
        /// position.
        have: Option<Digest>,
    },
    /// A piece of a log: pushed by its owner, or the answer to a pull.
    Delta(Delta),
    /// The sender's table is at this position of the receiver's own log. Cumulative.
    Ack(LogPosition),
    /// A snapshot starts.
    SnapshotBegin(SnapshotBegin),
    /// A chunk of the snapshot's routes.
    SnapshotChunk(SnapshotChunk),
    /// The snapshot is complete.
    SnapshotEnd {
        /// The owner of the routes.
        owner: NodeId,
    },
    /// Sent before [`Self::HelloReply`] by a node that has received part of the dialer's snapshot.
    SnapshotResume(SnapshotResume),
    /// Asks for an owner's log after a position. The answer is one [`Self::Delta`], a snapshot, or
    /// [`Self::PullRefused`].
    Pull {
        /// The owner of the log.
        owner: NodeId,
        /// The requester's position; `None` forces a snapshot.
        since: Option<LogPosition>,
    },
    /// The asked node has nothing newer, or cannot answer now.
    PullRefused {
        /// The owner of the log.
        owner: NodeId,
    },
}

impl RouteFrame {
    /// The name in the error for a frame that arrives in the wrong place.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Hello { .. } => "hello",
            Self::HelloReply { .. } => "hello reply",
            Self::Delta(_) => "delta",
            Self::Ack(_) => "acknowledgement",
            Self::SnapshotBegin(_)
            | Self::SnapshotChunk(_)
            | Self::SnapshotEnd { .. }
            | Self::SnapshotResume(_) => "snapshot",
            Self::Pull { .. } => "pull",
            Self::PullRefused { .. } => "pull refusal",
        }
    }
}

impl ControlFrame for RouteFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Hello { own } => put(out, HELLO, &WireDigest::from(*own)),
            Self::HelloReply { own, have } => {
                let wire = WireHelloReply { own: (*own).into(), have: have.map(WireDigest::from) };
                put(out, HELLO_REPLY, &wire)
            }
            Self::Delta(delta) => put(out, ROUTE_DELTA, &WireDelta::from(delta)),
            Self::Ack(position) => put(out, ROUTE_ACK, &WirePosition::from(*position)),
            Self::SnapshotBegin(begin) => {
                let wire = WireSnapshotBegin { owner: begin.owner, digest: begin.digest.into() };
                put(out, SNAPSHOT_BEGIN, &wire)
            }
            Self::SnapshotChunk(chunk) => {
                append(out, SNAPSHOT_CHUNK, CONTROL_FRAME_LEN_MAX, |out| chunk.write(out))
            }
            Self::SnapshotEnd { owner } => put(out, SNAPSHOT_END, owner),
            Self::SnapshotResume(SnapshotResume { digest, next, hash }) => put(
                out,
                SNAPSHOT_RESUME,
                &WireSnapshotResume { digest: (*digest).into(), next: *next, hash: *hash },
            ),
            Self::Pull { owner, since } => {
                put(out, PULL, &WirePull { owner: *owner, since: since.map(WirePosition::from) })
            }
            Self::PullRefused { owner } => put(out, PULL_REFUSED, owner),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind {
            HELLO => Self::Hello { own: get::<WireDigest>(body)?.into() },
            HELLO_REPLY => {
                let wire = get::<WireHelloReply>(body)?;
                Self::HelloReply { own: wire.own.into(), have: wire.have.map(Digest::from) }
            }
            ROUTE_DELTA => Self::Delta(get::<WireDelta<'_>>(body)?.into_delta()?),
            ROUTE_ACK => Self::Ack(get::<WirePosition>(body)?.into()),
            SNAPSHOT_BEGIN => {
                let WireSnapshotBegin { owner, digest } = get(body)?;
                Self::SnapshotBegin(SnapshotBegin { owner, digest: digest.into() })
            }
            SNAPSHOT_CHUNK => Self::SnapshotChunk(get::<WireChunk<'_>>(body)?.to_chunk()?),
            SNAPSHOT_END => Self::SnapshotEnd { owner: get(body)? },
            SNAPSHOT_RESUME => {
                let WireSnapshotResume { digest, next, hash } = get(body)?;
                Self::SnapshotResume(SnapshotResume { digest: digest.into(), next, hash })
            }
            PULL => {
                let wire = get::<WirePull>(body)?;
                Self::Pull { owner: wire.owner, since: wire.since.map(LogPosition::from) }
            }
            PULL_REFUSED => Self::PullRefused { owner: get(body)? },
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}

#[derive(Serialize, Deserialize)]
struct WireHelloReply {
    own: WireDigest,
    have: Option<WireDigest>,
}

#[derive(Serialize, Deserialize)]
struct WirePull {
    owner: NodeId,
    since: Option<WirePosition>,
}

#[derive(Serialize, Deserialize)]
struct WireSnapshotBegin {
    owner: NodeId,
    digest: WireDigest,
}

#[derive(Serialize, Deserialize)]
struct WireSnapshotResume {
    digest: WireDigest,
    next: u32,
    hash: u64,
}

const FLAG_DURABLE: u8 = 1;
const FLAG_WITHDRAW: u8 = 2;

/// A route, or a change when its flag says so.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WireRoute<'a> {
    flags: u8,
    share: Option<&'a str>,
    filter: &'a str,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WirePosition {
    incarnation: u64,
    seq: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WireDigest {
    position: WirePosition,
    count: u64,
    hash: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WireDelta<'a> {
    owner: NodeId,
    since: WirePosition,
    #[serde(borrow)]
    changes: Vec<WireRoute<'a>>,
}

impl<'a> WireRoute<'a> {
    pub(super) fn key(key: &'a RouteKey) -> Self {
        let flags = if key.durable { FLAG_DURABLE } else { 0 };
        Self { flags, share: key.share.as_ref().map(ShareName::as_str), filter: key.filter.as_str() }
    }

    fn change(change: &'a Change) -> Self {
        let mut wire = Self::key(change.key());
        if let Change::Withdraw(_) = change {
            wire.flags |= FLAG_WITHDRAW;
        }
        wire
    }

    /// Reads a route that is not a change.
    pub(super) fn to_key(&self) -> Result<RouteKey, FrameError> {
        self.parse(FLAG_DURABLE)
    }

    fn to_change(&self) -> Result<Change, FrameError> {
        let key = self.parse(FLAG_DURABLE | FLAG_WITHDRAW)?;
        let is_withdrawal = self.flags & FLAG_WITHDRAW != 0;
        Ok(if is_withdrawal { Change::Withdraw(key) } else { Change::Advertise(key) })
    }

    fn parse(&self, flags_known: u8) -> Result<RouteKey, FrameError> {
        if self.flags & !flags_known != 0 {
            return Err(FrameError::Body("route flags"));
        }
        let filter = TopicFilter::parse(self.filter).map_err(|_| FrameError::Body("topic filter"))?;
        let share = match self.share {
            Some(share) => Some(ShareName::parse(share).map_err(|_| FrameError::Body("share name"))?),
            None => None,
        };
        Ok(RouteKey { filter, share, durable: self.flags & FLAG_DURABLE != 0 })
    }
}

impl From<LogPosition> for WirePosition {
    fn from(position: LogPosition) -> Self {
        Self { incarnation: position.incarnation, seq: position.seq }
    }
}

impl From<WirePosition> for LogPosition {
    fn from(wire: WirePosition) -> Self {
        Self { incarnation: wire.incarnation, seq: wire.seq }
    }
}

impl From<Digest> for WireDigest {
    fn from(digest: Digest) -> Self {
        Self { position: digest.position.into(), count: digest.count, hash: digest.hash }
    }
}

impl From<WireDigest> for Digest {
    fn from(wire: WireDigest) -> Self {
        Self { position: wire.position.into(), count: wire.count, hash: wire.hash }
    }
}

impl<'a> From<&'a Delta> for WireDelta<'a> {
    fn from(delta: &'a Delta) -> Self {
        let changes = delta.changes.iter().map(WireRoute::change).collect();
        Self { owner: delta.owner, since: delta.since.into(), changes }
    }
}

impl WireDelta<'_> {
    pub(super) fn into_delta(self) -> Result<Delta, FrameError> {
        let changes = self.changes.iter().map(WireRoute::to_change).collect::<Result<_, _>>()?;
        Ok(Delta { owner: self.owner, since: self.since.into(), changes })
    }
}
