//! The records of a snapshot: a 4-byte big-endian length followed by a postcard body.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize, Serializer};

use super::{Anchor, Outstanding, Queued, Snapshot, SnapshotError, Unacknowledged};
use crate::codec::{PacketId, Qos, RetainHandling, SubscribeOptions};
use crate::message::{MessageId, Publication, Tag};
use crate::session::connect::Expiry;
use crate::session::history::History;
use crate::session::will::{Will, WillParts};
use crate::session::{Mountpoint, Subscription};
use crate::topic::{SubscriptionFilter, TopicName, TopicRef};

const LENGTH_BYTES: usize = 4;
/// The filter of the [`Record::Outstanding`] whose `next` is the session's mountpoint. Released nodes refuse a session
/// with an unknown record, but skip a replay without a subscription. No topic of a real replay for it is a mountpoint.
const MOUNTPOINT: &str = "$mountpoint";
/// Likewise, the filter of the record that marks a queue that never drops.
const NEVER_DROPS: &str = "$never-drops";

/// One record. New ones are appended, none is changed.
#[derive(Serialize, Deserialize)]
enum Record<'a> {
    Head {
        #[serde(borrow)]
        user: Option<Cow<'a, str>>,
        expiry: WireExpiry,
        ends_in_ms: Option<u64>,
        last_id: u16,
    },
    Will {
        #[serde(borrow)]
        topic: Cow<'a, str>,
        #[serde(borrow)]
        payload: &'a [u8],
        qos: u8,
        retain: bool,
        #[serde(borrow)]
        properties: &'a [u8],
        expiry_ms: Option<u64>,
        delay_ms: u64,
        left_ms: u64,
    },
    Subscription {
        #[serde(borrow)]
        filter: Cow<'a, str>,
        options: WireOptions,
        id: Option<u32>,
    },
    Unreleased(u16),
    Released(u16),
    Published {
        id: u16,
        #[serde(borrow)]
        copy: WireCopy<'a>,
    },
    Queued(#[serde(borrow)] WireCopy<'a>),
    /// Only for peers with the feature.
    Acknowledged {
        /// Another node may have an older session of the client.
        is_widened: bool,
        /// Node and incarnation.
        origins: Vec<(u128, u64)>,
        /// Oldest first: the origin's index, and the delta from that origin's previous sequence number, or
        /// from 0.
        messages: Vec<(u8, i64)>,
    },
    /// An unfinished retained replay. Only for peers with the feature.
    Outstanding {
        #[serde(borrow)]
        filter: Cow<'a, str>,
        #[serde(borrow)]
        next: Option<Cow<'a, str>>,
        /// Time and node.
        until: Option<(u64, u128)>,
    },
    /// Node, incarnation and number of the message that a tail follows. Only for peers with the feature.
    Anchor(Option<(u128, u64, u64)>),
}

#[derive(Serialize, Deserialize)]
enum WireExpiry {
    AtClose,
    AfterMs(u64),
    Never,
}

/// QoS, No Local, Retain As Published, Retain Handling.
#[derive(Serialize, Deserialize)]
struct WireOptions(u8, bool, bool, u8);

#[derive(Serialize, Deserialize)]
struct WireCopy<'a> {
    /// Node, incarnation, number.
    message_id: Option<(u128, u64, u64)>,
    qos: u8,
    retain: bool,
    subscription_ids: Vec<u32>,
    #[serde(borrow)]
    share: Option<Cow<'a, str>>,
    topic: &'a str,
    publisher: Option<&'a str>,
    published_qos: u8,
    published_retain: bool,
    left_ms: Option<u64>,
    properties: &'a [u8],
    #[serde(serialize_with = "as_bytes")]
    payload: &'a [u8],
}

/// Serializes the bytes in bulk; the encoding is the same as byte by byte.
fn as_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

pub(super) fn encode_all_but_the_queue(snapshot: &mut Snapshot, now: Instant) {
    let Snapshot {
        user,
        mountpoint,
        never_drops,
        expiry,
        ends_in,
        will,
        subscriptions,
        outstanding,
        unreleased,
        last_id,
        inflight,
        history,
        carry,
        ..
    } = snapshot;
    let head = Record::Head {
        user: user.as_deref().map(Cow::Borrowed),
        expiry: (*expiry).into(),
        ends_in_ms: ends_in.map(ms),
        last_id: *last_id,
    };
    encode(&head, carry);
    if *never_drops {
        encode(
            &Record::Outstanding { filter: NEVER_DROPS.into(), next: Some("/".into()), until: None },
            carry,
        );
    }
    if let Some(mountpoint) = mountpoint {
        let next = Some(mountpoint.as_str().into());
        encode(&Record::Outstanding { filter: MOUNTPOINT.into(), next, until: None }, carry);
    }
    if let Some((will, left)) = will.take() {
        let parts = will.parts();
        let record = Record::Will {
            topic: Cow::Borrowed(parts.topic.as_str()),
            payload: parts.payload,
            qos: parts.qos.into(),
            retain: parts.retain,
            properties: parts.properties,
            expiry_ms: parts.message_expiry.map(ms),
            delay_ms: ms(parts.delay),
            left_ms: ms(left),
        };
        encode(&record, carry);
    }
    for subscription in subscriptions.drain(..) {
        encode(&record_of(&subscription), carry);
    }
    for outstanding in outstanding.drain(..) {
        encode(&record_of_outstanding(&outstanding), carry);
    }
    for id in std::mem::take(unreleased) {
        encode(&Record::Unreleased(id.get()), carry);
    }
    if let Some(record) = acknowledged(history) {
        encode(&record, carry);
    }
    for Unacknowledged { id, copy } in inflight.drain(..) {
        match &copy {
            Some(copy) => encode(&Record::Published { id: id.get(), copy: wire_copy(copy, now) }, carry),
            None => encode(&Record::Released(id.get()), carry),
        }
    }
}

pub(super) fn encode_subscription(subscription: &Subscription) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&record_of(subscription), &mut out);
    out
}

pub(super) fn encode_outstanding(outstanding: &Outstanding) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&record_of_outstanding(outstanding), &mut out);
    out
}

fn record_of_outstanding(outstanding: &Outstanding) -> Record<'_> {
    let Outstanding { filter, next, until } = outstanding;
    Record::Outstanding {
        filter: Cow::Owned(filter.to_string()),
        next: next.as_ref().map(|next| Cow::Borrowed(next.as_str())),
        until: *until,
    }
}

fn record_of(subscription: &Subscription) -> Record<'static> {
    let Subscription { filter, options, id } = subscription;
    let options = WireOptions(
        options.qos.into(),
        options.no_local,
        options.retain_as_published,
        options.retain_handling as u8,
    );
    Record::Subscription { filter: Cow::Owned(filter.to_string()), options, id: *id }
}

pub(super) fn encode_anchor(Anchor(id): Anchor, out: &mut Vec<u8>) {
    encode(&Record::Anchor(id.map(|id| (id.node, id.incarnation, id.seq))), out);
}

pub(super) fn encode_queued(queued: &Queued, now: Instant, out: &mut Vec<u8>) {
    encode(&Record::Queued(wire_copy(queued, now)), out);
}

/// The first record's body and what follows it, when all of it is there.
pub(super) fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}

pub(super) fn decode(snapshot: &mut Snapshot, now: Instant, record: &[u8]) -> Result<(), SnapshotError> {
    let (record, rest) =
        postcard::take_from_bytes::<Record<'_>>(record).map_err(|_| SnapshotError("record"))?;
    if !rest.is_empty() {
        return Err(SnapshotError("record"));
    }
    match record {
        Record::Head { user, expiry, ends_in_ms, last_id } => {
            snapshot.user = user.map(|user| Arc::from(&*user));
            snapshot.expiry = expiry.into();
            snapshot.ends_in = ends_in_ms.map(Duration::from_millis);
            snapshot.last_id = last_id;
        }
        Record::Will { topic, payload, qos, retain, properties, expiry_ms, delay_ms, left_ms } => {
            let mut will = Will::from_parts(WillParts {
                topic: &TopicName::parse(&topic).map_err(|_| SnapshotError("will"))?,
                payload,
                qos: qos_of(qos)?,
                retain,
                properties: checked_properties(properties)?,
                message_expiry: expiry_ms.map(Duration::from_millis),
                delay: Duration::from_millis(delay_ms),
                // In a session, no user means anonymous. A Will sent alone uses an empty name for anonymous.
                author: snapshot.user.clone().or_else(|| snapshot.is_session().then(Arc::default)),
            });
            will.mountpoint.clone_from(&snapshot.mountpoint);
            snapshot.will = Some((Box::new(will), Duration::from_millis(left_ms)));
        }
        Record::Subscription { filter, options, id } => {
            let filter = SubscriptionFilter::parse(&filter).map_err(|_| SnapshotError("filter"))?;
            let options = SubscribeOptions {
                qos: qos_of(options.0)?,
                no_local: options.1,
                retain_as_published: options.2,
                retain_handling: match options.3 {
                    0 => RetainHandling::SendAlways,
                    1 => RetainHandling::SendIfNew,
                    2 => RetainHandling::DoNotSend,
                    _ => return Err(SnapshotError("retain handling")),
                },
            };
            snapshot.subscriptions.push(Subscription { filter, options, id });
        }
        Record::Unreleased(id) => _ = snapshot.unreleased.insert(packet_id(id)?),
        Record::Released(id) => {
            snapshot.inflight.push_back(Unacknowledged { id: packet_id(id)?, copy: None });
        }
        Record::Published { id, copy } => {
            let copy = copy_of(&copy, now)?;
            snapshot.inflight.push_back(Unacknowledged { id: packet_id(id)?, copy: Some(copy) });
        }
        Record::Queued(copy) => snapshot.queue.push_back(copy_of(&copy, now)?),
        Record::Anchor(id) => {
            let id = id.map(|(node, incarnation, seq)| MessageId { node, incarnation, seq });
            snapshot.anchor = Some(Box::new(Anchor(id)));
        }
        Record::Acknowledged { is_widened, origins, messages } => {
            snapshot.history = history_of(is_widened, &origins, &messages)?;
        }
        Record::Outstanding { filter, next: Some(next), .. }
            if filter == MOUNTPOINT && next.ends_with('/') =>
        {
            snapshot.mountpoint = Some(Mountpoint::parse(&next).map_err(|_| SnapshotError("mountpoint"))?);
        }
        Record::Outstanding { filter, next: Some(next), .. } if filter == NEVER_DROPS && next == "/" => {
            snapshot.never_drops = true;
        }
        Record::Outstanding { filter, next, until } => {
            let filter = SubscriptionFilter::parse(&filter).map_err(|_| SnapshotError("filter"))?;
            let next = next.map(|next| TopicName::parse(&next)).transpose();
            let next = next.map_err(|_| SnapshotError("topic"))?;
            snapshot.outstanding.push(Outstanding { filter, next, until });
        }
    }
    Ok(())
}

fn encode(record: &Record<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    let encoded = postcard::to_io(record, &mut *out).is_ok();
    let length = u32::try_from(out.len() - start - LENGTH_BYTES).ok().filter(|_| encoded);
    // Cannot fail: a message is bounded by the MQTT packet size, and the output is in memory.
    debug_assert!(length.is_some(), "a record of {} bytes", out.len() - start);
    match length {
        Some(length) => out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes()),
        None => out.truncate(start),
    }
}

fn acknowledged(history: &History) -> Option<Record<'static>> {
    let is_widened = history.is_widened();
    let mut origins = Vec::new();
    let mut last = Vec::new();
    let mut messages = Vec::new();
    for MessageId { node, incarnation, seq } in history.acknowledged() {
        let known = origins.iter().position(|origin| *origin == (node, incarnation));
        let place = known.unwrap_or_else(|| {
            origins.push((node, incarnation));
            last.push(0_u64);
            last.len() - 1
        });
        let step = seq.wrapping_sub(std::mem::replace(&mut last[place], seq)).cast_signed();
        // There are fewer origins than a byte can count.
        messages.extend(u8::try_from(place).ok().map(|place| (place, step)));
    }
    let is_worth_it = is_widened || !messages.is_empty();
    is_worth_it.then_some(Record::Acknowledged { is_widened, origins, messages })
}

fn history_of(
    is_widened: bool,
    origins: &[(u128, u64)],
    messages: &[(u8, i64)],
) -> Result<History, SnapshotError> {
    let mut history = History::default();
    if is_widened {
        history.widen();
    }
    let mut last = vec![0_u64; origins.len()];
    for (place, step) in messages {
        let place = usize::from(*place);
        let origin = origins.get(place).zip(last.get_mut(place));
        let ((node, incarnation), last) = origin.ok_or(SnapshotError("acknowledged message"))?;
        *last = last.wrapping_add(step.cast_unsigned());
        history.note_all([MessageId { node: *node, incarnation: *incarnation, seq: *last }]);
    }
    Ok(history)
}

fn wire_copy(queued: &Queued, now: Instant) -> WireCopy<'_> {
    let Publication { topic, payload, qos, retain, properties, expires_at, publisher, tag: _ } =
        queued.message.publication();
    WireCopy {
        message_id: queued.id.map(|id| (id.node, id.incarnation, id.seq)),
        qos: queued.qos.into(),
        retain: queued.retain,
        subscription_ids: queued.subscription_ids.to_vec(),
        share: queued.share.as_ref().map(|share| Cow::Owned(share.to_string())),
        topic: topic.as_str(),
        publisher,
        published_qos: qos.into(),
        published_retain: retain,
        left_ms: expires_at.map(|at| ms(at.saturating_duration_since(now))),
        properties,
        payload,
    }
}

fn copy_of(wire: &WireCopy<'_>, now: Instant) -> Result<Queued, SnapshotError> {
    let publication = Publication {
        topic: TopicRef::parse(wire.topic).map_err(|_| SnapshotError("topic"))?,
        payload: wire.payload,
        qos: qos_of(wire.published_qos)?,
        retain: wire.published_retain,
        properties: checked_properties(wire.properties)?,
        // An expiry that overflows the clock is never reached.
        expires_at: wire.left_ms.and_then(|left| now.checked_add(Duration::from_millis(left))),
        publisher: wire.publisher,
        tag: Tag::NONE,
    };
    let share = wire.share.as_ref().map(|share| SubscriptionFilter::parse(share));
    let qos = qos_of(wire.qos)?;
    if qos == Qos::AtMostOnce {
        return Err(SnapshotError("quality of service"));
    }
    Ok(Queued {
        message: publication.to_message(),
        qos,
        retain: wire.retain,
        subscription_ids: wire.subscription_ids.as_slice().into(),
        share: share.transpose().map_err(|_| SnapshotError("share"))?.map(Arc::new),
        id: wire.message_id.map(|(node, incarnation, seq)| MessageId { node, incarnation, seq }),
    })
}

/// Validates a peer's properties, as for forwarded messages, since they end up in packets to clients.
fn checked_properties(properties: &[u8]) -> Result<&[u8], SnapshotError> {
    match crate::codec::PublishProperties::from_forwarded(properties) {
        Ok(_) => Ok(properties),
        Err(_) => Err(SnapshotError("message's properties")),
    }
}

fn qos_of(number: u8) -> Result<Qos, SnapshotError> {
    Qos::from_u8(number).ok_or(SnapshotError("quality of service"))
}

fn packet_id(number: u16) -> Result<PacketId, SnapshotError> {
    PacketId::new(number).ok_or(SnapshotError("packet identifier"))
}

/// Rounded up, so that nothing ends early.
fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
}

impl From<Expiry> for WireExpiry {
    fn from(expiry: Expiry) -> Self {
        match expiry {
            Expiry::AtClose => Self::AtClose,
            Expiry::After(time) => Self::AfterMs(ms(time)),
            Expiry::Never => Self::Never,
        }
    }
}

impl From<WireExpiry> for Expiry {
    fn from(expiry: WireExpiry) -> Self {
        match expiry {
            WireExpiry::AtClose => Self::AtClose,
            WireExpiry::AfterMs(time) => Self::After(Duration::from_millis(time)),
            WireExpiry::Never => Self::Never,
        }
    }
}
