//! The encoding of a batch: postcard records, one after the other. docs/internals/protocol.md lists them.
//!
//! Times are remaining milliseconds, because the clocks of nodes differ. A message is written once for each batch,
//! however many sessions get it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize, Serializer};

use super::entry::{Entry, Head, Later, Restated, Spooled, Stamp};
use crate::log_position::LogPosition;
use crate::message::{Message, Publication};
use crate::session::{Change, Queued, Snapshot};

/// One record. New ones are appended and get a feature bit; none is changed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Record<'a> {
    /// Adds a message to the batch's list.
    Message {
        topic: &'a str,
        publisher: Option<&'a str>,
        qos: u8,
        retain: bool,
        left_ms: Option<u64>,
        properties: &'a [u8],
        #[serde(serialize_with = "as_bytes")]
        payload: &'a [u8],
    },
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

/// Encodes the entries of one batch.
#[must_use]
pub fn encode(entries: &[Entry], now: Instant) -> Vec<u8> {
    let mut encoder = Encoder { now, out: Vec::new(), messages: BTreeMap::new() };
    entries.iter().for_each(|entry| encoder.entry(entry));
    encoder.out
}

struct Encoder {
    now: Instant,
    out: Vec<u8>,
    /// The index of each message so far, by its address. The entries keep the messages alive.
    messages: BTreeMap<usize, usize>,
}

impl Encoder {
    fn put(&mut self, record: &Record<'_>) {
        let written = postcard::to_io(record, &mut self.out);
        debug_assert!(written.is_ok(), "a record is written to memory");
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
            Change::Kept { place, copy, id } => {
                Record::Kept { place: *place, copy: self.copy(copy), packet: id.map(|id| id.get()) }
            }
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
            let (topic, qos, left_ms) = (topic.as_str(), qos.into(), expires_at.map(|at| self.left_ms(at)));
            self.put(&Record::Message { topic, publisher, qos, retain, left_ms, properties, payload });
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
