//! The encoding of a batch: postcard records, one after the other. docs/internals/protocol.md lists them.
//!
//! Times are remaining milliseconds, because the clocks of nodes differ. A message is written once for each batch,
//! however many sessions get it.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use postcard::ser_flavors::Flavor;
use serde::{Deserialize, Serialize, Serializer};

use super::entry::{Entry, Head, Later, Restated, Spooled, Stamp};
use crate::hashing::{HashMap, HashMapExt as _};
use crate::log_position::LogPosition;
use crate::message::{Message, Publication};
use crate::session::{Change, Queued, Snapshot};

/// The first byte of [`Record::Kept`].
const KEPT: u8 = 6;
/// The usual size of a message's records without its payload, and of any other change.
const MESSAGE_BYTES: usize = 128;
const CHANGE_BYTES: usize = 8;
/// The most bytes that are reserved for a batch in advance. A shared message makes the estimate too high.
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// One record. New ones are appended and get a feature bit; none is changed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Record<'a> {
    /// Adds a message to the batch's list.
    Message(#[serde(borrow)] MessageRecord<'a>),
    /// Selects the session to which the following records apply.
    Session(u64),
    /// Creates a session and selects it.
    Begun(u64),
    /// Like `Begun`, unless the replica is full.
    Restated(u64),
    Ended(u64),
    Head {
        client: &'a str,
        epoch: (u64, u128),
        clean_since: Option<(u64, u128)>,
        is_away: bool,
        #[serde(serialize_with = "as_bytes")]
        snapshot: &'a [u8],
    },
    Kept {
        place: u64,
        #[serde(borrow)]
        copy: CopyRecord<'a>,
        packet: Option<u16>,
    },
    /// A queued message whose contents follow in `Supplied`.
    Awaited(u64),
    Supplied {
        place: u64,
        #[serde(borrow)]
        copy: CopyRecord<'a>,
    },
    Moved {
        from: u64,
        to: u64,
    },
    Sent {
        place: u64,
        packet: u16,
    },
    Released {
        place: u64,
        packet: u16,
    },
    Gone(u64),
    /// Sets a filter's subscription or unfinished replay to a record of a snapshot, or removes it if that is empty.
    Filter {
        filter: &'a str,
        is_replay: bool,
        record: &'a [u8],
    },
    Taken(u16),
    Finished(u16),
    Delayed {
        serial: u64,
        left_ms: u64,
        message: usize,
        author: Option<&'a str>,
    },
    Undelayed(u64),
    Spooled {
        peer: u128,
        place: LogPosition,
        seq: u64,
        stamp: Option<(u64, u128)>,
        #[serde(borrow)]
        share: Option<Cow<'a, str>>,
        left_ms: u64,
        message: usize,
    },
    Unspooled(u128, LogPosition),
    Watermark(u128, LogPosition),
    FillBegun,
    FillEnded,
}

impl Record<'_> {
    /// Whether the record applies to the selected session.
    #[inline]
    pub(super) fn is_of_session(&self) -> bool {
        matches!(
            self,
            Self::Head { .. }
                | Self::Kept { .. }
                | Self::Awaited(_)
                | Self::Supplied { .. }
                | Self::Moved { .. }
                | Self::Sent { .. }
                | Self::Released { .. }
                | Self::Gone(_)
                | Self::Filter { .. }
                | Self::Taken(_)
                | Self::Finished(_)
        )
    }
}

/// A message. Its texts are unchecked bytes here, and have the encoding of strings.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MessageRecord<'a> {
    #[serde(serialize_with = "as_bytes")]
    pub(super) topic: &'a [u8],
    #[serde(borrow, serialize_with = "as_optional_bytes")]
    pub(super) publisher: Option<&'a [u8]>,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) left_ms: Option<u64>,
    #[serde(serialize_with = "as_bytes")]
    pub(super) properties: &'a [u8],
    #[serde(serialize_with = "as_bytes")]
    pub(super) payload: &'a [u8],
}

/// One session's copy of a message.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CopyRecord<'a> {
    /// The index in the batch's list of messages.
    pub(super) message: usize,
    /// Node, incarnation, number.
    pub(super) id: Option<(u128, u64, u64)>,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) subscription_ids: Cow<'a, [u32]>,
    #[serde(borrow)]
    pub(super) share: Option<Cow<'a, str>>,
}

/// Serializes the bytes in bulk; the encoding is the same as byte by byte.
fn as_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

fn as_optional_bytes<S: Serializer>(bytes: &Option<&[u8]>, serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Bulk<'a>(#[serde(serialize_with = "as_bytes")] &'a [u8]);
    bytes.map(Bulk).serialize(serializer)
}

/// The node and the incarnation of a message id. Their 26 bytes are the longest numbers in a batch, and mostly repeat.
type Origin = (u128, u64);

/// Reads the records of one batch.
pub(super) struct Decoder<'a> {
    rest: &'a [u8],
    /// The batch from the last record on.
    last: &'a [u8],
    /// The last origin, and its bytes.
    origin: Option<(Origin, &'a [u8])>,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(batch: &'a [u8]) -> Self {
        Self { rest: batch, last: batch, origin: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The bytes of the record that was taken last.
    pub(super) fn last(&self) -> &'a [u8] {
        &self.last[..self.last.len() - self.rest.len()]
    }

    /// Takes the next record; `None` if it is malformed.
    #[inline]
    pub(super) fn take(&mut self) -> Option<Record<'a>> {
        self.last = self.rest;
        if self.rest.first() != Some(&KEPT) {
            return self.value();
        }
        let (_, place, message, has_id): (u8, u64, usize, bool) = self.value()?;
        let id = if has_id { Some(self.id()?) } else { None };
        let (qos, retain, ids, share, packet): (_, _, Vec<u32>, Option<&str>, _) = self.value()?;
        let copy = CopyRecord {
            message,
            id,
            qos,
            retain,
            subscription_ids: ids.into(),
            share: share.map(Cow::from),
        };
        Some(Record::Kept { place, copy, packet })
    }

    #[inline]
    fn id(&mut self) -> Option<(u128, u64, u64)> {
        let start = self.rest;
        match self.origin.and_then(|(_, bytes)| start.strip_prefix(bytes)) {
            Some(rest) => self.rest = rest,
            None => self.origin = Some((self.value()?, &start[..start.len() - self.rest.len()])),
        }
        let ((node, incarnation), _) = self.origin?;
        Some((node, incarnation, self.value()?))
    }

    #[inline]
    fn value<T: Deserialize<'a>>(&mut self) -> Option<T> {
        let (value, rest) = postcard::take_from_bytes(self.rest).ok()?;
        self.rest = rest;
        Some(value)
    }
}

/// Encodes the entries of one batch.
#[must_use]
pub fn encode(entries: &[Entry], now: Instant) -> Vec<u8> {
    let (mut copies, mut bytes) = (0, 0);
    for entry in entries {
        let Entry::Changes(_, changes) = entry else { continue };
        for change in changes {
            bytes += CHANGE_BYTES;
            if let Change::Kept { copy, .. } = change {
                (copies, bytes) = (copies + 1, bytes + MESSAGE_BYTES + copy.message.payload().len());
            }
        }
    }
    let (out, messages) = (Vec::with_capacity(bytes.min(RESERVED_BYTES_MAX)), HashMap::with_capacity(copies));
    let mut encoder = Encoder { now, out, messages, origin: None };
    entries.iter().for_each(|entry| encoder.entry(entry));
    encoder.out.shrink_to(2 * encoder.out.len());
    encoder.out
}

struct Encoder {
    now: Instant,
    out: Vec<u8>,
    /// The index of each message so far, by its address. The entries keep the messages alive.
    messages: HashMap<usize, usize>,
    /// The last origin, and its place in `out`.
    origin: Option<(Origin, Range<usize>)>,
}

/// Appends postcard's output to a vector.
struct Appender<'a>(&'a mut Vec<u8>);

impl Flavor for Appender<'_> {
    type Output = ();

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        // Most numbers are too short to be worth a call of `memcpy`.
        match *bytes {
            [] => {}
            [byte] => self.0.push(byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

impl Encoder {
    fn put(&mut self, value: &impl Serialize) {
        let written = postcard::serialize_with_flavor(value, Appender(&mut self.out));
        debug_assert!(written.is_ok(), "a record is written to memory");
    }

    /// Writes the bytes of [`Record::Kept`], and copies those of a repeated origin.
    fn kept(&mut self, place: u64, copy: &Queued, packet: Option<u16>) {
        let CopyRecord { message, id, qos, retain, subscription_ids, share } = self.copy(copy);
        self.put(&(KEPT, place, message, id.is_some()));
        if let Some((node, incarnation, seq)) = id {
            match &self.origin {
                Some((origin, bytes)) if *origin == (node, incarnation) => {
                    self.out.extend_from_within(bytes.clone())
                }
                _ => {
                    let start = self.out.len();
                    self.put(&(node, incarnation));
                    self.origin = Some(((node, incarnation), start..self.out.len()));
                }
            }
            self.put(&seq);
        }
        self.put(&(qos, retain, subscription_ids, share, packet));
    }

    fn entry(&mut self, entry: &Entry) {
        match entry {
            Entry::Begun(session) => self.put(&Record::Begun(*session)),
            Entry::Head(session, head) => {
                self.put(&Record::Session(*session));
                self.head(head);
            }
            Entry::Changes(session, changes) => {
                self.put(&Record::Session(*session));
                changes.iter().for_each(|change| self.change(change));
            }
            Entry::Ended(session) => self.put(&Record::Ended(*session)),
            Entry::Delayed(serial, due, Later { message, author }) => {
                let (message, left_ms) = (self.message(message), self.left_ms(*due));
                self.put(&Record::Delayed { serial: *serial, left_ms, message, author: author.as_deref() });
            }
            Entry::Undelayed(serial) => self.put(&Record::Undelayed(*serial)),
            Entry::Spooled(spooled) => self.spooled(spooled),
            Entry::Unspooled(peer, place) => self.put(&Record::Unspooled(*peer, *place)),
            Entry::Taken(from, place) => self.put(&Record::Watermark(*from, *place)),
            Entry::FillBegun => self.put(&Record::FillBegun),
            Entry::Restated(session, restated) => {
                let Restated { head, changes, places } = &**restated;
                self.put(&Record::Restated(*session));
                self.head(head);
                changes.iter().for_each(|change| self.change(change));
                places.iter().for_each(|place| self.put(&Record::Awaited(*place)));
            }
            Entry::Supplied(session, copies) => {
                self.put(&Record::Session(*session));
                for (place, copy) in copies {
                    let copy = self.copy(copy);
                    self.put(&Record::Supplied { place: *place, copy });
                }
            }
            Entry::FillEnded => self.put(&Record::FillEnded),
            Entry::Awaited(session, places) => {
                self.put(&Record::Session(*session));
                places.iter().for_each(|place| self.put(&Record::Awaited(*place)));
            }
        }
    }

    fn head(&mut self, head: &Head) {
        self.put(&Record::Head {
            client: head.client.as_str(),
            epoch: pair(head.epoch),
            clean_since: head.clean_since.map(pair),
            is_away: head.away.is_some(),
            snapshot: &head.encode_snapshot(self.now),
        });
    }

    fn change(&mut self, change: &Change) {
        let record = match change {
            Change::Kept { place, copy, id } => return self.kept(*place, copy, id.map(|id| id.get())),
            Change::Moved { from, to } => Record::Moved { from: *from, to: *to },
            Change::Transferred { to, .. } => Record::Awaited(*to),
            Change::Sent { place, id, .. } => Record::Sent { place: *place, packet: id.get() },
            Change::Released { place, id, .. } => Record::Released { place: *place, packet: id.get() },
            Change::Gone { place, .. } | Change::Forgotten { place } => Record::Gone(*place),
            Change::Subscribed(it) => {
                return self.filter(&it.filter, false, &Snapshot::encode_subscription(it));
            }
            Change::Unsubscribed(filter) => return self.filter(filter, false, &[]),
            Change::Outstanding(it) => {
                return self.filter(&it.filter, true, &Snapshot::encode_outstanding(it));
            }
            Change::Replayed(filter) => return self.filter(filter, true, &[]),
            Change::Taken(id) => Record::Taken(id.get()),
            Change::Finished(id) => Record::Finished(id.get()),
        };
        self.put(&record);
    }

    fn filter(&mut self, filter: &impl ToString, is_replay: bool, record: &[u8]) {
        self.put(&Record::Filter { filter: &filter.to_string(), is_replay, record });
    }

    fn spooled(&mut self, spooled: &Spooled) {
        let message = self.message(&spooled.message);
        self.put(&Record::Spooled {
            peer: spooled.peer,
            place: spooled.place,
            seq: spooled.seq,
            stamp: spooled.stamp.map(pair),
            share: spooled.share.as_ref().map(|share| share.to_string().into()),
            left_ms: self.left_ms(spooled.until),
            message,
        });
    }

    fn copy<'a>(&mut self, copy: &'a Queued) -> CopyRecord<'a> {
        CopyRecord {
            message: self.message(&copy.message),
            id: copy.id.map(|id| (id.node, id.incarnation, id.seq)),
            qos: copy.qos.into(),
            retain: copy.retain,
            subscription_ids: Cow::Borrowed(&copy.subscription_ids),
            share: copy.share.as_ref().map(|share| share.to_string().into()),
        }
    }

    /// Returns the message's index, and writes the message if it is new.
    fn message(&mut self, message: &Arc<Message>) -> usize {
        let next = self.messages.len();
        let index = *self.messages.entry(Arc::as_ptr(message).addr()).or_insert(next);
        if index == next {
            let Publication { topic, payload, qos, retain, properties, expires_at, publisher, tag: _ } =
                message.publication();
            let (topic, publisher) = (topic.as_str().as_bytes(), publisher.map(str::as_bytes));
            let (qos, left_ms) = (qos.into(), expires_at.map(|at| self.left_ms(at)));
            self.put(&Record::Message(MessageRecord {
                topic,
                publisher,
                qos,
                retain,
                left_ms,
                properties,
                payload,
            }));
        }
        index
    }

    /// Rounded up, so that nothing happens early.
    fn left_ms(&self, at: Instant) -> u64 {
        let left: Duration = at.saturating_duration_since(self.now);
        u64::try_from(left.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
    }
}

fn pair(stamp: Stamp) -> (u64, u128) {
    (stamp.time, stamp.node)
}
