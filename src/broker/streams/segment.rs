//! A segment: consecutive messages of a stream, stored and sent as one piece. Sans-io. See docs/internals/streams.md.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{Message, Publication, Tag};
use flockmq_mqtt::topic::TopicRef;
use serde::{Deserialize, Serialize};

/// The first byte, which no envelope of an event has.
const VERSION: u8 = 0x81;
/// The size of a queue's entry without its payload, roughly.
const ENTRY_BYTES: usize = 192;

/// The positions and times of consecutive messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extent {
    /// The period in which one node has assigned these positions. Later runs have higher numbers.
    pub(super) run: u64,
    pub(super) first: u64,
    /// The position behind the last message.
    pub(super) end: u64,
    pub(super) first_us: u64,
    pub(super) last_us: u64,
}

/// One message of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    pub(super) head: RecordHead<'a>,
    /// The properties that travel unaltered, in the encoding of MQTT 5.
    pub(super) properties: &'a [u8],
    pub(super) payload: &'a [u8],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecordHead<'a> {
    pub(super) unix_us: u64,
    pub(super) expires_us: Option<u64>,
    /// The bits of the published message's tag.
    pub(super) tag: u64,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) topic: &'a str,
    pub(super) publisher: Option<&'a str>,
}

/// A segment, or its unread rest. Clones share the bytes.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub(super) extent: Extent,
    records: Bytes,
}

/// A segment that is being filled.
pub(super) struct SegmentBuilder {
    pub(super) extent: Extent,
    records: Vec<u8>,
}

impl Extent {
    pub(super) fn count(&self) -> u64 {
        self.end.saturating_sub(self.first)
    }

    /// The extent from this one through a later one of its run.
    pub(super) fn through(self, last: Self) -> Self {
        Self { end: last.end, last_us: last.last_us, ..self }
    }
}

impl<'a> Record<'a> {
    /// The time at which the message ends by its own expiry or by the stream's `max_age`.
    pub(super) fn ends_us(&self, age_max_us: u64) -> u64 {
        self.head.unix_us.saturating_add(age_max_us).min(self.head.expires_us.unwrap_or(u64::MAX))
    }

    /// Returns `None` if the record is damaged. `now` and `now_us` are the same moment.
    pub(super) fn publication(&self, now: Instant, now_us: u64) -> Option<Publication<'a>> {
        let left = self.head.expires_us.map(|at| Duration::from_micros(at.saturating_sub(now_us)));
        Some(Publication {
            topic: TopicRef::parse(self.head.topic).ok()?,
            payload: self.payload,
            qos: Qos::from_u8(self.head.qos)?,
            retain: self.head.retain,
            properties: self.properties,
            expires_at: left.and_then(|left| now.checked_add(left)),
            publisher: self.head.publisher,
            tag: Tag::NONE,
        })
    }
}

impl Segment {
    /// Takes the first segment off these bytes, without copying it.
    pub(super) fn take(bytes: &mut Bytes) -> Option<Self> {
        let ((extent, len), rest) =
            postcard::take_from_bytes::<(Extent, usize)>(bytes.strip_prefix(&[VERSION])?).ok()?;
        let (records, rest) = rest.split_at_checked(len)?;
        let records = bytes.slice_ref(records);
        *bytes = bytes.slice_ref(rest);
        (extent.first <= extent.end).then_some(Self { extent, records })
    }

    /// Returns `None` if this entry of a stream's queue is no segment.
    pub(super) fn of(message: &Arc<Message>) -> Option<Self> {
        message.payload().starts_with(&[VERSION]).then(|| Self::take(&mut payload_of(message)))?
    }

    /// Makes a marker: the segment without messages that follows this extent. It has a note in place of records.
    pub(super) fn marker_behind(last: Extent, note: Vec<u8>) -> Self {
        Self { extent: Extent { first: last.end, ..last }, records: note.into() }
    }

    /// Returns `None` unless this is a marker.
    pub(super) fn note(&self) -> Option<&[u8]> {
        (self.extent.count() == 0).then_some(&self.records)
    }

    /// Joins consecutive segments; `None` if there are none.
    pub(super) fn join(parts: &[Self]) -> Option<Self> {
        let records: Vec<&[u8]> = parts.iter().map(|it| &it.records[..]).collect();
        Some(Self {
            extent: parts.first()?.extent.through(parts.last()?.extent),
            records: records.concat().into(),
        })
    }

    /// Copies the segment, so that it keeps no larger buffer alive.
    pub(super) fn detached(&self) -> Self {
        Self { extent: self.extent, records: Bytes::copy_from_slice(&self.records) }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        append(out, &(VERSION, self.extent, self.records.len()));
        out.extend_from_slice(&self.records);
    }

    /// The size of the records.
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// The size that counts towards `max_bytes`.
    pub(super) fn weight(&self) -> usize {
        self.len() + ENTRY_BYTES
    }

    /// Shows each record with its position to `takes`, and removes it, until `takes` returns false. Returns the number of
    /// records that are lost because they cannot be read.
    pub(super) fn consume(&mut self, mut takes: impl FnMut(u64, &Record<'_>) -> bool) -> u64 {
        let mut rest = &self.records[..];
        while self.extent.first < self.extent.end {
            let Some((record, behind)) = split_record(rest) else {
                return self.extent.end - std::mem::replace(&mut self.extent.first, self.extent.end);
            };
            if !takes(self.extent.first, &record) {
                break;
            }
            (rest, self.extent.first) = (behind, self.extent.first + 1);
        }
        self.records = self.records.slice_ref(rest);
        0
    }
}

impl SegmentBuilder {
    /// Begins the segment that follows this extent.
    pub(super) fn behind(last: Extent) -> Self {
        Self { extent: Extent { first: last.end, ..last }, records: Vec::new() }
    }

    /// Appends a record, and raises its time above that of the one before.
    pub(super) fn push(&mut self, Record { mut head, properties, payload }: Record<'_>) {
        head.unix_us = head.unix_us.max(self.extent.last_us + 1);
        if self.records.is_empty() {
            self.extent.first_us = head.unix_us;
        }
        (self.extent.end, self.extent.last_us) = (self.extent.end + 1, head.unix_us);
        append(&mut self.records, &(head, properties.len(), payload.len()));
        self.records.extend_from_slice(properties);
        self.records.extend_from_slice(payload);
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns the segment so far, and begins the next.
    pub(super) fn finish(&mut self) -> Segment {
        let Self { extent, records } = std::mem::replace(self, Self::behind(self.extent));
        Segment { extent, records: records.into() }
    }
}

/// Shares the payload of a message.
pub(super) fn payload_of(message: &Arc<Message>) -> Bytes {
    struct Payload(Arc<Message>);
    impl AsRef<[u8]> for Payload {
        fn as_ref(&self) -> &[u8] {
            self.0.payload()
        }
    }
    Bytes::from_owner(Payload(Arc::clone(message)))
}

pub(super) fn append(out: &mut Vec<u8>, value: &impl Serialize) {
    *out = postcard::to_extend(value, std::mem::take(out))
        .expect("texts and numbers can be appended to a vector");
}

fn split_record(bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let ((head, properties_len, payload_len), rest) = postcard::take_from_bytes(bytes).ok()?;
    let (properties, rest) = rest.split_at_checked(properties_len)?;
    let (payload, rest) = rest.split_at_checked(payload_len)?;
    Some((Record { head, properties, payload }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example in docs/internals/streams.md.
    const STORED: &[u8] = b"\x81\x07\x02\x03\x09\x09\x0e\x09\0\x05\x01\0\x01t\x01\x01c\0\x02hi";
    const RECORD: Record<'_> = Record {
        head: RecordHead {
            unix_us: 9,
            expires_us: None,
            tag: 5,
            qos: 1,
            retain: false,
            topic: "t",
            publisher: Some("c"),
        },
        properties: &[],
        payload: b"hi",
    };

    #[test]
    fn the_stored_segment_does_not_change() {
        let (mut builder, mut bytes) =
            (SegmentBuilder::behind(Extent { run: 7, end: 2, ..Extent::default() }), Vec::new());
        builder.push(RECORD);
        builder.finish().encode(&mut bytes);
        assert_eq!(bytes, STORED);
        let mut segment = Segment::take(&mut bytes.into()).unwrap();
        assert_eq!(segment.consume(|position, record| (position, *record) == (2, RECORD)), 0);
        assert_eq!(segment.extent.count(), 0);
    }

    #[test]
    fn a_damaged_segment_is_refused_or_its_loss_is_counted() {
        assert!(
            (0..STORED.len()).all(|len| Segment::take(&mut Bytes::from_static(&STORED[..len])).is_none())
        );
        let mut segment = Segment::take(&mut Bytes::from_static(STORED)).unwrap();
        segment.extent.end += 4;
        assert_eq!(segment.consume(|_, _| true), 4);
    }
}
