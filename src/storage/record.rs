//! Keys and values of the store. Numbers in keys are big-endian, so keys sort numerically; values use
//! postcard. docs/internals/storage-format.md lists every record.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{Message, MessageId, Publication, Qos, Tag};
use flockmq_mqtt::session::Queued;
use flockmq_mqtt::session_log::Spooled;
use flockmq_mqtt::topic::{SubscriptionFilter, TopicRef};
use serde::{Deserialize, Serialize, Serializer};
use sha2::{Digest as _, Sha256};

use super::engine::EngineError;
use super::moment::Moment;
use super::write::Ban;

/// The version of the storage format. A store in another version is not read as it is.
pub(super) const FORMAT: u8 = 4;
pub(super) const FORMAT_KEY: &[u8] = b"v";

/// The first byte of a key.
pub(super) const BODY: u8 = b'b';
pub(super) const DELAYED: u8 = b'd';
pub(super) const RETAINED: u8 = b'r';
pub(super) const SESSION: u8 = b's';
pub(super) const SPOOLED: u8 = b'p';
pub(super) const TAKEN: u8 = b't';
pub(super) const WANTED: u8 = b'w';
pub(super) const BANNED: u8 = b'x';

/// The key byte that follows a session's number.
pub(super) const HEAD: u8 = b'a';
pub(super) const COPY: u8 = b'c';
pub(super) const FLIGHT: u8 = b'f';
pub(super) const OUTSTANDING: u8 = b'r';
pub(super) const SUBSCRIPTION: u8 = b's';
pub(super) const UNRELEASED: u8 = b'u';

/// A value that cannot be decoded, with the name of its record kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a {0} in it is damaged")]
pub(super) struct Malformed(pub(super) &'static str);

#[derive(Serialize, Deserialize)]
pub(super) struct MessageRecord<'a> {
    topic: &'a str,
    publisher: Option<&'a str>,
    qos: u8,
    retain: bool,
    /// Milliseconds since 1970.
    pub(super) expires_ms: Option<u64>,
    #[serde(serialize_with = "as_bytes")]
    properties: &'a [u8],
    #[serde(serialize_with = "as_bytes")]
    payload: &'a [u8],
}

/// Serializes the bytes in bulk; the encoding is the same as byte by byte.
fn as_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// The body number of a [`CopyRecord`] whose message is stored inline, after the record. No message has this
/// number.
pub(super) const INSIDE: u64 = 0;

/// A copy for a session. With [`INSIDE`] a [`MessageRecord`] follows, since format 4.
#[derive(Serialize, Deserialize)]
pub(super) struct CopyRecord<'a> {
    pub(super) body: u64,
    /// The Packet Identifier, when it was sent at once.
    pub(super) packet: Option<u16>,
    qos: u8,
    retain: bool,
    subscription_ids: Vec<u32>,
    #[serde(borrow)]
    pub(super) share: Option<Cow<'a, str>>,
    /// Node, incarnation, number.
    pub(super) id: Option<(u128, u64, u64)>,
    /// The copy's size for queue accounting, available without reading the message.
    pub(super) bytes: u32,
}

#[derive(Serialize, Deserialize)]
pub(super) struct FlightRecord {
    pub(super) packet: u16,
    pub(super) is_released: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct HeadRecord<'a> {
    pub(super) client: &'a str,
    /// Time and node.
    pub(super) epoch: (u64, u128),
    pub(super) clean_since: Option<(u64, u128)>,
    pub(super) is_away: bool,
    /// Milliseconds since 1970: times in `snapshot` count from here.
    pub(super) written_ms: u64,
    /// The snapshot, in the encoding used between nodes.
    pub(super) snapshot: &'a [u8],
}

#[derive(Serialize, Deserialize)]
pub(super) struct RetainedRecord<'a> {
    pub(super) stamp: Option<(u64, u128)>,
    #[serde(borrow)]
    pub(super) message: Option<MessageRecord<'a>>,
}

impl RetainedRecord<'_> {
    /// The record's topic. `None` for a tombstone whose topic is too long for its key.
    pub(super) fn topic<'k>(&'k self, key: &'k [u8]) -> Result<Option<TopicRef<'k>>, Malformed> {
        let topic = match &self.message {
            Some(message) if is_cut(key) => Some(message.topic),
            None if is_cut(key) => return Ok(None),
            _ => std::str::from_utf8(&key[1..]).ok(),
        };
        topic.and_then(|topic| TopicRef::parse(topic).ok()).map(Some).ok_or(Malformed("topic"))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct DelayedRecord<'a> {
    /// Milliseconds since 1970.
    pub(super) due_ms: u64,
    #[serde(borrow)]
    pub(super) message: MessageRecord<'a>,
}

impl<'a> DelayedRecord<'a> {
    /// Encodes the record, followed by the publisher's User Name if known.
    pub(super) fn encode(&self, author: Option<&str>) -> Vec<u8> {
        let mut bytes = encode(self);
        author.into_iter().for_each(|author| bytes.extend(encode(&author)));
        bytes
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Result<(Self, Option<&'a str>), Malformed> {
        let kind = "delayed message";
        let (record, rest) = postcard::take_from_bytes(bytes).map_err(|_| Malformed(kind))?;
        let author = (!rest.is_empty()).then(|| decode(rest, kind)).transpose()?;
        Ok((record, author))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct SpooledRecord<'a> {
    seq: u64,
    stamp: Option<(u64, u128)>,
    /// Milliseconds since 1970.
    pub(super) until_ms: u64,
    #[serde(borrow)]
    pub(super) message: MessageRecord<'a>,
    /// The shared subscription in MQTT syntax; since format 3.
    share: Option<Cow<'a, str>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct BanRecord<'a> {
    /// Time and node.
    stamp: (u64, u128),
    /// Milliseconds since 1970.
    pub(super) until_ms: Option<u64>,
    pub(super) reason: &'a str,
    pub(super) is_lifted: bool,
}

impl<'a> BanRecord<'a> {
    pub(super) fn of(ban: &'a Ban, moment: Moment) -> Self {
        Self {
            stamp: ban.stamp.into(),
            until_ms: ban.until.map(|until| moment.unix_ms_at(until)),
            reason: &ban.reason,
            is_lifted: ban.is_lifted,
        }
    }

    /// Builds the ban from this record and its key. `None` if the key is truncated or the expiry is beyond
    /// the clock's range.
    pub(super) fn to_ban(&self, key: &[u8], moment: Moment) -> Result<Option<Ban>, Malformed> {
        if is_cut(key) {
            return Ok(None);
        }
        let who = std::str::from_utf8(&key[1..]).map_err(|_| Malformed("ban"))?.to_owned();
        let until = self.until_ms.map(|until| moment.instant_of(until));
        if until.is_some_and(|until| until.is_none()) {
            return Ok(None);
        }
        let (stamp, reason) = (self.stamp.into(), self.reason.to_owned());
        Ok(Some(Ban { who, stamp, until: until.flatten(), reason, is_lifted: self.is_lifted }))
    }
}

/// The engine's key length limit. A key of exactly this length is truncated and ends in a hash of the full
/// key. This is needed because an MQTT string may have 65,535 bytes, and keys add a prefix.
const KEY_BYTES_MAX: usize = 65_535;

pub(super) fn fitting(mut key: Vec<u8>) -> Vec<u8> {
    if KEY_BYTES_MAX <= key.len() {
        let hash = Sha256::digest(&key);
        key.truncate(KEY_BYTES_MAX - hash.len());
        key.extend_from_slice(&hash);
    }
    key
}

/// Whether the key is truncated. Records that need the full string also keep it in their value.
pub(super) fn is_cut(key: &[u8]) -> bool {
    key.len() == KEY_BYTES_MAX
}

pub(super) fn ban_key(who: &str) -> Vec<u8> {
    fitting([&[BANNED], who.as_bytes()].concat())
}

pub(super) fn spooled_key(peer: u128, place: LogPosition) -> Vec<u8> {
    let LogPosition { incarnation, seq: number } = place;
    [&[SPOOLED], &peer.to_be_bytes()[..], &incarnation.to_be_bytes(), &number.to_be_bytes()].concat()
}

pub(super) fn taken_key(from: u128) -> Vec<u8> {
    [&[TAKEN], &from.to_be_bytes()[..]].concat()
}

/// The key of a peer's subscription. An empty Topic Filter gives the prefix of all that peer's keys.
pub(super) fn wanted_key(peer: u128, filter: &str) -> Vec<u8> {
    fitting([&[WANTED], &peer.to_be_bytes()[..], filter.as_bytes()].concat())
}

/// Splits a key into the Node Id after its first byte, and the remainder.
pub(super) fn split_node_key(key: &[u8]) -> Result<(u128, &[u8]), Malformed> {
    let parts = key.get(1..).and_then(|key| key.split_first_chunk());
    parts.map(|(node, rest)| (u128::from_be_bytes(*node), rest)).ok_or(Malformed("key"))
}

/// Decodes a log position from a key or value.
pub(super) fn place_of(bytes: &[u8]) -> Result<LogPosition, Malformed> {
    let (incarnation, number) = bytes.split_first_chunk().ok_or(Malformed("place"))?;
    let number = number.try_into().map_err(|_| Malformed("place"))?;
    Ok(LogPosition { incarnation: u64::from_be_bytes(*incarnation), seq: u64::from_be_bytes(number) })
}

pub(super) fn encode_place(place: LogPosition) -> Vec<u8> {
    [place.incarnation.to_be_bytes(), place.seq.to_be_bytes()].concat()
}

impl<'a> SpooledRecord<'a> {
    pub(super) fn of(spooled: &'a Spooled, moment: Moment) -> Self {
        Self {
            seq: spooled.seq,
            stamp: spooled.stamp.map(Into::into),
            until_ms: moment.unix_ms_at(spooled.until),
            message: MessageRecord::of(&spooled.message, moment),
            share: spooled.share.as_ref().map(|share| share.to_string().into()),
        }
    }

    pub(super) fn to_spooled(&self, key: &[u8], moment: Moment) -> Result<Spooled, Malformed> {
        let (peer, place) = split_node_key(key)?;
        let share = self.share.as_deref().map(SubscriptionFilter::parse).transpose();
        Ok(Spooled {
            peer,
            place: place_of(place)?,
            seq: self.seq,
            stamp: self.stamp.map(Into::into),
            share: share.map_err(|_| Malformed("shared subscription"))?.map(Arc::new),
            until: moment.instant_of(self.until_ms).unwrap_or(moment.now),
            message: self.message.to_message(moment)?,
        })
    }
}

pub(super) fn body_key(number: u64) -> Vec<u8> {
    numbered(BODY, number)
}

pub(super) fn delayed_key(serial: u64) -> Vec<u8> {
    numbered(DELAYED, serial)
}

pub(super) fn retained_key(topic: &str) -> Vec<u8> {
    fitting([&[RETAINED], topic.as_bytes()].concat())
}

pub(super) fn session_prefix(session: u64) -> Vec<u8> {
    numbered(SESSION, session)
}

pub(super) fn session_key(session: u64, kind: u8, rest: &[u8]) -> Vec<u8> {
    let mut key = session_prefix(session);
    key.push(kind);
    key.extend_from_slice(rest);
    fitting(key)
}

pub(super) fn numbered(kind: u8, number: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + 8 + 1 + 8);
    key.push(kind);
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// The number at the end of a key.
pub(super) fn number_of(key: &[u8]) -> Result<u64, Malformed> {
    key.last_chunk().map(|bytes| u64::from_be_bytes(*bytes)).ok_or(Malformed("key"))
}

/// Splits a key into session number, kind and remainder.
pub(super) fn split_session_key(key: &[u8]) -> Result<(u64, u8, &[u8]), Malformed> {
    let parts = key.get(1..).and_then(|key| key.split_first_chunk()).and_then(|(session, rest)| {
        let (kind, rest) = rest.split_first()?;
        Some((u64::from_be_bytes(*session), *kind, rest))
    });
    parts.ok_or(Malformed("key"))
}

pub(super) fn encode(record: &impl Serialize) -> Vec<u8> {
    // Cannot fail: the output is a `Vec`, and all sequences have known lengths.
    postcard::to_stdvec(record).unwrap_or_default()
}

/// Like [`encode`] for a record that holds this message, without growing the buffer.
pub(super) fn encode_with(message: &Message, record: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(record, Vec::with_capacity(message.bytes())).unwrap_or_default()
}

pub(super) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8], kind: &'static str) -> Result<T, Malformed> {
    postcard::from_bytes(bytes).map_err(|_| Malformed(kind))
}

/// A copy, and its message when that is in the same record.
pub(super) fn decode_copy(bytes: &[u8]) -> Result<(CopyRecord<'_>, Option<MessageRecord<'_>>), Malformed> {
    let taken = postcard::take_from_bytes::<CopyRecord<'_>>(bytes);
    let (copy, rest) = taken.map_err(|_| Malformed("copy"))?;
    let message = (copy.body == INSIDE).then(|| decode(rest, "message")).transpose()?;
    Ok((copy, message))
}

impl<'a> MessageRecord<'a> {
    pub(super) fn of(message: &'a Message, moment: Moment) -> Self {
        let Publication { topic, payload, qos, retain, properties, expires_at, publisher, tag: _ } =
            message.publication();
        Self {
            topic: topic.as_str(),
            publisher,
            qos: qos.into(),
            retain,
            expires_ms: expires_at.map(|at| moment.unix_ms_at(at)),
            properties,
            payload,
        }
    }

    pub(super) fn to_message(&self, moment: Moment) -> Result<Arc<Message>, Malformed> {
        Ok(self.to_publication(moment)?.to_message())
    }

    pub(super) fn to_publication(&self, moment: Moment) -> Result<Publication<'_>, Malformed> {
        Ok(Publication {
            topic: TopicRef::parse(self.topic).map_err(|_| Malformed("topic"))?,
            payload: self.payload,
            qos: Qos::from_u8(self.qos).ok_or(Malformed("message"))?,
            retain: self.retain,
            properties: self.properties,
            expires_at: self.expires_ms.and_then(|at| moment.instant_of(at)),
            publisher: self.publisher,
            tag: Tag::NONE,
        })
    }
}

impl CopyRecord<'_> {
    pub(super) fn of(body: u64, packet: Option<u16>, copy: &Queued) -> CopyRecord<'static> {
        CopyRecord {
            body,
            packet,
            qos: copy.qos.into(),
            retain: copy.retain,
            subscription_ids: copy.subscription_ids.to_vec(),
            share: copy.share.as_ref().map(|share| Cow::Owned(share.to_string())),
            id: copy.id.map(|id| (id.node, id.incarnation, id.seq)),
            // No message is longer than an MQTT packet.
            bytes: u32::try_from(copy.bytes()).unwrap_or(u32::MAX),
        }
    }

    pub(super) fn to_queued(&self, message: Arc<Message>) -> Result<Queued, Malformed> {
        Ok(Queued {
            message,
            qos: Qos::from_u8(self.qos).ok_or(Malformed("message"))?,
            retain: self.retain,
            subscription_ids: self.subscription_ids.as_slice().into(),
            share: self.to_share()?,
            id: self.to_id(),
        })
    }

    pub(super) fn to_share(&self) -> Result<Option<Arc<SubscriptionFilter>>, Malformed> {
        let share = self.share.as_ref().map(|share| SubscriptionFilter::parse(share)).transpose();
        Ok(share.map_err(|_| Malformed("filter"))?.map(Arc::new))
    }

    pub(super) fn to_id(&self) -> Option<MessageId> {
        self.id.map(|(node, incarnation, seq)| MessageId { node, incarnation, seq })
    }
}

impl From<Malformed> for EngineError {
    fn from(error: Malformed) -> Self {
        Self(error.to_string())
    }
}

impl Moment {
    /// Converts an instant to Unix milliseconds, rounding up so that nothing expires early.
    pub(super) fn unix_ms_at(self, at: Instant) -> u64 {
        let ms = |time: Duration| u64::try_from(time.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
        match at.checked_duration_since(self.now) {
            Some(left) => self.unix_ms.saturating_add(ms(left)),
            None => self.unix_ms.saturating_sub(ms(self.now.saturating_duration_since(at))),
        }
    }

    /// Converts Unix milliseconds to an instant. `None` if beyond the monotonic clock's range.
    pub(super) fn instant_of(self, unix_ms: u64) -> Option<Instant> {
        match unix_ms.checked_sub(self.unix_ms) {
            Some(left) => self.now.checked_add(Duration::from_millis(left)),
            // A time before the monotonic clock's range is treated as now.
            None => {
                let passed = Duration::from_millis(self.unix_ms - unix_ms);
                Some(self.now.checked_sub(passed).unwrap_or(self.now))
            }
        }
    }
}
