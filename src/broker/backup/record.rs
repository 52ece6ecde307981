//! The records of a backup, as nodes send them and as the file has them. docs/internals/backup.md has their bytes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::{PublishProperties, Qos};
use flockmq_mqtt::message::{Message, MessageId, Publication, Tag};
use flockmq_mqtt::session::{ClientId, Queued, Snapshot};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicRef};
use flockmq_runtime::workers::WORKER_PREFIX;
use flockmq_storage::Moment;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::bans::Banned;

/// Most bytes of a record: several messages of the largest size that MQTT allows.
pub(super) const RECORD_BYTES_MAX: usize = 1 << 30;
pub(super) const LENGTH_BYTES: usize = 4;

/// One record. New kinds are appended, and none is changed. Times are milliseconds since 1970.
#[derive(Serialize, Deserialize)]
pub enum BackupRecord {
    /// A user, rule or API key: the key and the text of its entry.
    Access(String, String),
    /// A ban: its target, its end and its reason.
    Ban(String, Option<u64>, String),
    /// A retained message.
    Retained(SavedMessage),
    /// The start of a session.
    Session(SavedSession),
    /// The next unsent message of the current session.
    Queued(SavedCopy),
    /// The end of the current session.
    SessionEnd,
    /// The current session has moved or ended while it was read, so its records are void. No file has this record.
    SessionLeft,
    /// A shared subscription, and a message that was passing between its members.
    Shared(String, SavedMessage),
    /// A delayed message, behind its due time and its publisher's User Name.
    Delayed(u64, Option<String>, SavedMessage),
}

/// A session without its queue.
#[derive(Serialize, Deserialize)]
pub struct SavedSession {
    /// The Client Identifier.
    pub client: String,
    /// The session's end; `None` if its client was connected, or if it never ends.
    pub(super) ends_at: Option<u64>,
    /// The due time of the Will of a client that was away.
    pub(super) will_at: Option<u64>,
    /// An encoded [`Snapshot`] without messages.
    pub(super) state: Blob,
    /// The unacknowledged deliveries by Packet Identifier. One without a message awaits only its PUBCOMP.
    pub inflight: Vec<(u16, Option<SavedCopy>)>,
}

/// A message for one client.
#[derive(Serialize, Deserialize)]
pub struct SavedCopy {
    /// Node, incarnation and number.
    id: Option<(u128, u64, u64)>,
    qos: u8,
    retain: bool,
    subscription_ids: Vec<u32>,
    share: Option<String>,
    message: SavedMessage,
}

/// An application message.
#[derive(Serialize, Deserialize)]
pub struct SavedMessage {
    /// The Topic Name.
    pub topic: String,
    /// The publisher's Client Identifier.
    pub publisher: Option<String>,
    qos: u8,
    retain: bool,
    expires_at: Option<u64>,
    properties: Blob,
    /// The payload.
    pub payload: Blob,
}

/// Bytes that are encoded in bulk.
#[derive(Clone, Default)]
pub struct Blob(pub Vec<u8>);

/// The part of a node's limits that a record takes.
#[derive(Clone, Copy, Default)]
pub struct Charge {
    /// The bytes of its messages.
    pub bytes: u64,
    /// Whether it is a session whose queue never drops, and so has a reserve.
    pub has_reserve: bool,
}

impl BackupRecord {
    /// Appends the record behind its length.
    ///
    /// # Errors
    /// The record is too large.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), String> {
        let size = postcard::experimental::serialized_size(self).map_err(|error| error.to_string())?;
        let length = u32::try_from(size).ok().filter(|_| size <= RECORD_BYTES_MAX);
        let length = length.ok_or("a session has more than 1 GiB in flight")?;
        out.reserve(LENGTH_BYTES + size);
        out.extend(length.to_be_bytes());
        postcard::to_io(self, out).map(drop).map_err(|error| error.to_string())
    }

    /// Parses the record as a node would.
    ///
    /// # Errors
    /// The part that is malformed.
    pub fn check(&self, at: Moment) -> Result<Charge, String> {
        let mut has_reserve = false;
        let bytes = match self {
            Self::Access(key, value) => check_access(key, value).map(|()| 0)?,
            Self::Ban(who, _, reason) => parse_ban(who, reason).map(|_| 0)?,
            Self::Retained(message) | Self::Delayed(.., message) => message.publication(at)?.bytes(),
            Self::Session(session) => {
                has_reserve = session.parse(at)?.1.never_drops;
                session.copies().map(|copy| Ok(copy.parse(at)?.bytes())).sum::<Result<_, String>>()?
            }
            Self::Queued(copy) => copy.parse(at)?.bytes(),
            Self::SessionEnd => 0,
            Self::SessionLeft => return Err(malformed("session")),
            Self::Shared(share, message) => parse_share(share).and(Ok(message.publication(at)?.bytes()))?,
        };
        Ok(Charge { bytes: bytes as u64, has_reserve })
    }
}

impl SavedSession {
    /// Whether this is the session of a bridge.
    #[must_use]
    pub fn is_worker(&self) -> bool {
        self.client.starts_with(WORKER_PREFIX)
    }

    /// The messages in flight.
    pub fn copies(&self) -> impl Iterator<Item = &SavedCopy> {
        self.inflight.iter().filter_map(|(_, copy)| copy.as_ref())
    }

    pub(super) fn parse(&self, at: Moment) -> Result<(ClientId, Snapshot), String> {
        let client = ClientId::parse(&self.client, usize::MAX).map_err(|error| error.to_string())?;
        let mut snapshot = Snapshot::default();
        snapshot.take_piece(at.now, &self.state.0).map_err(|error| error.to_string())?;
        if !snapshot.is_whole() || !snapshot.is_session() {
            return Err(malformed("session"));
        }
        snapshot.ends_in = self.ends_at.map(|end| time_until(at, end));
        for (id, copy) in &self.inflight {
            let copy = copy.as_ref().map(|copy| copy.parse(at)).transpose()?;
            snapshot.add_unacknowledged(*id, copy).map_err(|error| error.to_string())?;
        }
        Ok((client, snapshot))
    }
}

impl SavedCopy {
    pub(super) fn of(at: Moment, copy: &Queued) -> Self {
        Self {
            id: copy.id.map(|id| (id.node, id.incarnation, id.seq)),
            qos: copy.qos.into(),
            retain: copy.retain,
            subscription_ids: copy.subscription_ids.to_vec(),
            share: copy.share.as_ref().map(ToString::to_string),
            message: SavedMessage::of(at, &copy.message),
        }
    }

    pub(super) fn parse(&self, at: Moment) -> Result<Queued, String> {
        let qos = Qos::from_u8(self.qos).filter(|qos| *qos != Qos::AtMostOnce);
        Ok(Queued {
            message: self.message.publication(at)?.to_message(),
            qos: qos.ok_or_else(|| malformed("QoS"))?,
            retain: self.retain,
            subscription_ids: self.subscription_ids.as_slice().into(),
            share: self.share.as_deref().map(parse_share).transpose()?,
            id: self.id.map(|(node, incarnation, seq)| MessageId { node, incarnation, seq }),
        })
    }
}

impl SavedMessage {
    pub(super) fn of(at: Moment, message: &Message) -> Self {
        let Publication { topic, payload, qos, retain, properties, expires_at, publisher, .. } =
            message.publication();
        Self {
            topic: topic.as_str().to_owned(),
            publisher: publisher.map(str::to_owned),
            qos: qos.into(),
            retain,
            expires_at: expires_at.map(|end| unix_ms(at, end)),
            properties: Blob(properties.to_vec()),
            payload: Blob(payload.to_vec()),
        }
    }

    pub(super) fn publication(&self, at: Moment) -> Result<Publication<'_>, String> {
        PublishProperties::from_forwarded(&self.properties.0).map_err(|_| malformed("property"))?;
        Ok(Publication {
            topic: TopicRef::parse(&self.topic).map_err(|_| malformed("topic"))?,
            payload: &self.payload.0,
            qos: Qos::from_u8(self.qos).ok_or_else(|| malformed("QoS"))?,
            retain: self.retain,
            properties: &self.properties.0,
            // An expiry that overflows the clock is never reached.
            expires_at: self.expires_at.and_then(|end| at.now.checked_add(time_until(at, end))),
            publisher: self.publisher.as_deref(),
            tag: Tag::NONE,
        })
    }

    pub(super) fn has_expired(&self, at: Moment) -> bool {
        self.expires_at.is_some_and(|end| end <= at.unix_ms)
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.to_vec()))
    }
}

pub(super) fn check_access(key: &str, value: &str) -> Result<(), String> {
    flockmq_cluster::AccessEntry::fits(key, value).then_some(()).ok_or_else(|| malformed("user, rule or key"))
}

pub(super) fn parse_ban(who: &str, reason: &str) -> Result<Banned, String> {
    who.parse()
        .ok()
        .filter(|_| reason.len() <= flockmq_cluster::REASON_BYTES_MAX)
        .ok_or_else(|| malformed("ban"))
}

pub(super) fn parse_share(share: &str) -> Result<Arc<SubscriptionFilter>, String> {
    SubscriptionFilter::parse(share).map(Arc::new).map_err(|_| malformed("shared subscription"))
}

/// Converts a deadline to the wall clock. One that has passed becomes the present.
pub(super) fn unix_ms(at: Moment, deadline: Instant) -> u64 {
    let left = deadline.saturating_duration_since(at.now).as_micros().div_ceil(1_000);
    at.unix_ms.saturating_add(u64::try_from(left).unwrap_or(u64::MAX))
}

pub(super) fn time_until(at: Moment, unix_ms: u64) -> Duration {
    Duration::from_millis(unix_ms.saturating_sub(at.unix_ms))
}

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>, String> {
    postcard::to_stdvec(value).map_err(|error| error.to_string())
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8], name: &str) -> Result<T, String> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        _ => Err(malformed(name)),
    }
}

pub(super) fn malformed(part: &str) -> String {
    format!("a {part} is malformed")
}
