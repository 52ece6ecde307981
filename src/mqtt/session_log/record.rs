//! The encoding of a batch: postcard records, one after the other. docs/internals/protocol.md lists them.
//!
//! Times are remaining milliseconds, because the clocks of nodes differ. A message is written once for each batch,
//! however many sessions get it.
//!
//! [`Record`] defines the format. The records that every delivery has are written and read by hand, which is faster,
//! and a test compares them with postcard.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize, Serializer};

use super::entry::{Entry, Head, Later, Restated, Spooled, Stamp};
use crate::hashing::{HashMap, HashMapExt as _};
use crate::log_position::LogPosition;
use crate::message::{Message, MessageId, Publication};
use crate::session::{Change, Queued, Snapshot};

/// The first bytes of the records that are written and read by hand.
pub(super) const MESSAGE: u8 = 0;
pub(super) const SESSION: u8 = 1;
pub(super) const KEPT: u8 = 6;
pub(super) const SENT: u8 = 10;
pub(super) const GONE: u8 = 12;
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
    /// The Will of a client without a persistent session, until `Ended` with this number.
    Will {
        number: u64,
        client: &'a str,
        epoch: (u64, u128),
        #[serde(serialize_with = "as_bytes")]
        snapshot: &'a [u8],
    },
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
    pub(super) topic: &'a [u8],
    #[serde(borrow)]
    pub(super) publisher: Option<&'a [u8]>,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) left_ms: Option<u64>,
    pub(super) properties: &'a [u8],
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

/// The node and the incarnation of a message id. Their 26 bytes are the longest numbers in a batch, and mostly repeat.
pub(super) type Origin = (u128, u64);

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

impl Encoder {
    fn put(&mut self, value: &impl Serialize) {
        let written = postcard::to_io(value, &mut self.out);
        debug_assert!(written.is_ok(), "a record is written to memory");
    }

    #[inline]
    fn number(&mut self, mut number: u64) {
        while 0x80 <= number {
            self.out.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.out.push(number as u8);
    }

    /// Begins a record with its kind and its first number.
    #[inline]
    fn begin(&mut self, kind: u8, number: u64) {
        self.out.push(kind);
        self.number(number);
    }

    #[inline]
    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.out.extend_from_slice(bytes);
    }

    #[inline]
    fn option<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.out.push(value.is_some().into());
        if let Some(value) = value {
            write(self, value);
        }
    }

    /// Writes a [`Record::Kept`].
    fn kept(&mut self, place: u64, copy: &Queued, packet: Option<u16>) {
        let message = self.message(&copy.message);
        self.begin(KEPT, place);
        self.number(message as u64);
        self.option(copy.id.as_ref(), Self::id);
        self.out.extend_from_slice(&[copy.qos.into(), copy.retain.into()]);
        self.number(copy.subscription_ids.len() as u64);
        copy.subscription_ids.iter().for_each(|id| self.number(u64::from(*id)));
        self.option(copy.share.as_ref(), |this, share| this.bytes(share.to_string().as_bytes()));
        self.option(packet.map(u64::from), Self::number);
    }

    #[inline]
    fn id(&mut self, id: &MessageId) {
        let (origin, start) = ((id.node, id.incarnation), self.out.len());
        match &self.origin {
            Some((last, bytes)) if *last == origin => self.out.extend_from_within(bytes.clone()),
            _ => {
                self.put(&origin);
                self.origin = Some((origin, start..self.out.len()));
            }
        }
        self.number(id.seq);
    }

    fn entry(&mut self, entry: &Entry) {
        match entry {
            Entry::Begun(session) => self.put(&Record::Begun(*session)),
            Entry::Head(session, head) => {
                self.begin(SESSION, *session);
                self.head(head);
            }
            Entry::Changes(session, changes) => {
                self.begin(SESSION, *session);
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
                self.begin(SESSION, *session);
                for (place, copy) in copies {
                    let copy = self.copy(copy);
                    self.put(&Record::Supplied { place: *place, copy });
                }
            }
            Entry::Will(number, head) => self.put(&Record::Will {
                number: *number,
                client: head.client.as_str(),
                epoch: pair(head.epoch),
                snapshot: &head.encode_snapshot(self.now),
            }),
            Entry::FillEnded => self.put(&Record::FillEnded),
            Entry::Awaited(session, places) => {
                self.begin(SESSION, *session);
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
            Change::Sent { place, id, .. } => {
                self.begin(SENT, *place);
                return self.number(id.get().into());
            }
            Change::Released { place, id, .. } => Record::Released { place: *place, packet: id.get() },
            Change::Gone { place, .. } | Change::Forgotten { place } => return self.begin(GONE, *place),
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
            self.out.push(MESSAGE);
            self.bytes(topic.as_str().as_bytes());
            self.option(publisher.map(str::as_bytes), Self::bytes);
            self.out.extend_from_slice(&[qos.into(), retain.into()]);
            self.option(expires_at.map(|at| self.left_ms(at)), Self::number);
            self.bytes(properties);
            self.bytes(payload);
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
