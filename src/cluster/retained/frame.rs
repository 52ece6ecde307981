//! Frames of retained messages: PRIVATE RETAIN on the data stream, digests and PRIVATE SUBSCRIBE on the control stream.

use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use serde::{Deserialize, Serialize};

use super::{BUCKETS, Hashes};
use crate::frame::feature_bits::FEATURE_FETCH;
use crate::frame::publish::{BodyReader, Publish, decode_number, decode_publish, encode_number, sized};
use crate::frame::{ControlFrame, FRAME_VERSION, FrameError, HEADER_LEN, Kinds, LENGTH_LEN, get, put};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[
    Kinds::control(RETAINED_DIGEST..=RETAINED_DIGEST, "digest of retained messages"),
    Kinds::control(PRIVATE_SUBSCRIBE..=PRIVATE_SUBSCRIBE, "private subscribe"),
    Kinds::control(PRIVATE_FETCH..=PRIVATE_FETCH, "private fetch").needing(FEATURE_FETCH),
    Kinds::data(RETAIN..=RETAIN_DONE),
    Kinds::data(RETAIN_MOVED..=RETAIN_MOVED),
];

const RETAINED_DIGEST: u8 = 0x20;
const PRIVATE_SUBSCRIBE: u8 = 0x21;
const PRIVATE_FETCH: u8 = 0x2c;

/// A control frame about retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetainedFrame {
    /// The digest of the sender's retained messages.
    RetainedDigest(RetainedDigest),
    /// Asks for retained messages; the answer comes on the data stream that the receiver dialed.
    PrivateSubscribe(PrivateSubscribe),
    /// Requests the retained messages that match a new subscription. Answered like
    /// [`Self::PrivateSubscribe`]. Only for peers with the feature.
    PrivateFetch(PrivateFetch),
}

impl ControlFrame for RetainedFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::RetainedDigest(digest) => put(out, RETAINED_DIGEST, &WireRetainedDigest::from(digest)),
            Self::PrivateSubscribe(ask) => put(out, PRIVATE_SUBSCRIBE, &WirePrivateSubscribe::from(ask)),
            Self::PrivateFetch(ask) => put(out, PRIVATE_FETCH, &WirePrivateFetch::from(ask)),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind {
            RETAINED_DIGEST => Self::RetainedDigest(get::<WireRetainedDigest>(body)?.into_digest()?),
            PRIVATE_SUBSCRIBE => Self::PrivateSubscribe(get::<WirePrivateSubscribe>(body)?.into_ask()?),
            PRIVATE_FETCH => Self::PrivateFetch(get::<WirePrivateFetch<'_>>(body)?.into_ask()?),
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}

const RETAIN: u8 = 0x43;
const RETAIN_DONE: u8 = 0x44;
const RETAIN_MOVED: u8 = 0x4c;

/// A data frame about retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetainedData<'a> {
    /// A retained message, as it was published or as a part of an answer.
    Retain(Retain<'a>),
    /// Ends the answer to the request for retained messages with this number.
    RetainDone(u64),
    /// Invalidates the receiver's retained message for a topic. Only for peers with the feature.
    RetainMoved(RetainMoved<'a>),
}

impl<'a> RetainedData<'a> {
    /// Reads the body of a frame, without copying.
    ///
    /// # Errors
    /// Any error is a protocol violation by the peer; the caller must close the link.
    pub fn decode(kind: u8, body: &'a [u8]) -> Result<Self, FrameError> {
        match kind {
            RETAIN => decode_retain(BodyReader::new(body)).map(Self::Retain),
            RETAIN_DONE => decode_number(body).map(Self::RetainDone),
            RETAIN_MOVED => decode_moved(BodyReader::new(body)).map(Self::RetainMoved),
            _ => Err(FrameError::Kind(kind)),
        }
    }
}

/// Maximum number of fingerprints in one request.
pub const FINGERPRINTS_MAX: usize = 65_536;

/// Size of the timestamp and request number that precede the publish.
const RETAIN_HEAD_LEN: usize = 8 + 16 + 8;

/// A retained message, or with an empty payload a deletion, on its way to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retain<'a> {
    /// The time and node of the write.
    pub stamp: Stamp,
    /// The request that this frame answers; `None` for a live publish.
    pub ask: Option<u64>,
    /// The message.
    pub publish: Publish<'a>,
}

/// Invalidates the receiver's retained message for a topic, because the sender has a newer one. Sent to nodes
/// without a matching subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainMoved<'a> {
    /// The timestamp of the newer message.
    pub stamp: Stamp,
    /// The topic of the retained message.
    pub topic: TopicRef<'a>,
}

/// Asks for the retained messages that a new subscription of the sender's matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrivateFetch {
    /// Repeated by the answer; not 0.
    pub id: u64,
    /// The subscription's filter.
    pub filter: TopicFilter,
}

/// The digest of a node's retained messages, one hash per bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedDigest {
    /// Whether the sender has caught up with the flock.
    pub is_ready: bool,
    /// A reading of the sender's hybrid logical clock. The hashes cover its earlier writes; its future writes
    /// get later timestamps.
    pub time: u64,
    /// The sums of the fingerprints.
    pub hashes: Box<Hashes>,
}

/// Asks for every retained message and deletion in some buckets that the sender lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrivateSubscribe {
    /// Repeated by the answer; not 0.
    pub id: u64,
    /// The requested buckets, each with the sender's fingerprints in ascending order. An empty list requests
    /// the whole bucket.
    pub buckets: Vec<(u8, Vec<u64>)>,
}

#[derive(Serialize, Deserialize)]
struct WireRetainedDigest {
    is_ready: bool,
    time: u64,
    hashes: Vec<u64>,
}

impl From<&RetainedDigest> for WireRetainedDigest {
    fn from(digest: &RetainedDigest) -> Self {
        Self { is_ready: digest.is_ready, time: digest.time, hashes: digest.hashes.to_vec() }
    }
}

impl WireRetainedDigest {
    fn into_digest(self) -> Result<RetainedDigest, FrameError> {
        let hashes: [u64; BUCKETS] =
            self.hashes.try_into().map_err(|_| FrameError::Body("number of buckets"))?;
        Ok(RetainedDigest { is_ready: self.is_ready, time: self.time, hashes: Box::new(hashes) })
    }
}

#[derive(Serialize, Deserialize)]
struct WirePrivateFetch<'a> {
    id: u64,
    filter: &'a str,
}

impl<'a> From<&'a PrivateFetch> for WirePrivateFetch<'a> {
    fn from(ask: &'a PrivateFetch) -> Self {
        Self { id: ask.id, filter: ask.filter.as_str() }
    }
}

impl WirePrivateFetch<'_> {
    fn into_ask(self) -> Result<PrivateFetch, FrameError> {
        if self.id == 0 {
            return Err(FrameError::Body("number of the question"));
        }
        let filter = TopicFilter::parse(self.filter).map_err(|_| FrameError::Body("topic filter"))?;
        Ok(PrivateFetch { id: self.id, filter })
    }
}

#[derive(Serialize, Deserialize)]
struct WirePrivateSubscribe {
    id: u64,
    buckets: Vec<(u8, Vec<[u8; 8]>)>,
}

impl From<&PrivateSubscribe> for WirePrivateSubscribe {
    fn from(ask: &PrivateSubscribe) -> Self {
        let bytes = |prints: &Vec<u64>| prints.iter().map(|print| print.to_be_bytes()).collect();
        Self { id: ask.id, buckets: ask.buckets.iter().map(|(at, prints)| (*at, bytes(prints))).collect() }
    }
}

impl WirePrivateSubscribe {
    fn into_ask(self) -> Result<PrivateSubscribe, FrameError> {
        if self.id == 0 {
            return Err(FrameError::Body("number of the question"));
        }
        if BUCKETS < self.buckets.len()
            || FINGERPRINTS_MAX < self.buckets.iter().map(|(_, prints)| prints.len()).sum()
        {
            return Err(FrameError::Body("too long a question"));
        }
        let buckets: Vec<(u8, Vec<u64>)> = self
            .buckets
            .into_iter()
            .map(|(at, prints)| (at, prints.into_iter().map(u64::from_be_bytes).collect()))
            .collect();
        if !buckets.iter().all(|(_, prints)| prints.is_sorted()) {
            return Err(FrameError::Body("fingerprints out of order"));
        }
        Ok(PrivateSubscribe { id: self.id, buckets })
    }
}

impl Retain<'_> {
    /// Bytes of the frame.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        RETAIN_HEAD_LEN + self.publish.encoded_len()
    }

    /// Appends the frame in one go.
    ///
    /// # Errors
    /// As for [`Publish::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let mut head = [0; RETAIN_HEAD_LEN];
        head[..8].copy_from_slice(&self.stamp.time.to_be_bytes());
        head[8..24].copy_from_slice(&self.stamp.node.as_u128().to_be_bytes());
        head[24..].copy_from_slice(&self.ask.unwrap_or(0).to_be_bytes());
        self.publish.encode_as(RETAIN, &head, out)
    }
}

impl RetainMoved<'_> {
    /// Appends the frame.
    ///
    /// # Errors
    /// Never for a topic that was parsed.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        const HEAD_LEN: usize = HEADER_LEN + 8 + 16;
        let (len, topic) = sized(self.topic.as_str())?;
        let length = HEAD_LEN + len.len() + topic.len() - LENGTH_LEN;
        let length = u32::try_from(length).map_err(|_| FrameError::Length(length))?;
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&[FRAME_VERSION, RETAIN_MOVED]);
        out.extend_from_slice(&self.stamp.time.to_be_bytes());
        out.extend_from_slice(&self.stamp.node.as_u128().to_be_bytes());
        out.extend_from_slice(&len);
        out.extend_from_slice(topic.as_bytes());
        Ok(())
    }
}

/// Appends the frame that ends the answer to a request for retained messages.
pub fn encode_retain_done(ask: u64, out: &mut Vec<u8>) {
    encode_number(RETAIN_DONE, ask, out);
}

fn decode_moved(mut reader: BodyReader<'_>) -> Result<RetainMoved<'_>, FrameError> {
    let time = reader.u64()?;
    let node = NodeId::new(u128::from_be_bytes(reader.array()?));
    let topic = TopicRef::parse(reader.text()?).map_err(|_| FrameError::Body("topic name"))?;
    if !reader.is_empty() {
        return Err(FrameError::Body("followed by something"));
    }
    Ok(RetainMoved { stamp: Stamp { time, node }, topic })
}

fn decode_retain(mut reader: BodyReader<'_>) -> Result<Retain<'_>, FrameError> {
    let time = reader.u64()?;
    let node = NodeId::new(u128::from_be_bytes(reader.array()?));
    let ask = Some(reader.u64()?).filter(|ask| *ask != 0);
    let publish = decode_publish(reader)?;
    if !publish.retain {
        return Err(FrameError::Body("not to be retained"));
    }
    Ok(Retain { stamp: Stamp { time, node }, ask, publish })
}
