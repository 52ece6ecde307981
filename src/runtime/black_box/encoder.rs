//! Appends records to an open chunk, in the [binary format](super::format).

use std::hash::{BuildHasher as _, Hasher as _};
use std::ops::Range;

use flockmq_mqtt::hashing::RandomState;
use flockmq_mqtt::message::{Step, Summary, Tag};

use super::chunk::{CHUNK_BYTES, CHUNK_MESSAGES_MAX, Chunk};
use super::format::{self, RECORD_BYTES_MAX, RecentTags, encode_difference, put_number};

/// The size of the table of a chunk's names.
const NAME_SLOTS: usize = 2_048;
/// A name that is not in so many slots is written again.
const PROBES_MAX: usize = 3;
/// The room after a record with very long names, for the rest of its burst.
const SPARE_BYTES: usize = 4 << 10;

/// An open chunk, and the values that its next record is compared with.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    pub(super) chunk: Chunk,
    /// The size at which the chunk is full; 0 before the first one is begun.
    bytes_max: usize,
    names: Names,
    at: u64,
    tags: RecentTags,
    message: LastMessage,
}

#[derive(Debug, Default)]
struct LastMessage {
    at: u64,
    form: [u8; 2],
    /// The places of the names in the chunk.
    topic: Range<usize>,
    publisher: Range<usize>,
    tag: Tag,
    sizes: (u32, usize),
}

/// The names that a chunk has, found by their hashes.
#[derive(Debug, Default)]
struct Names {
    hasher: RandomState,
    slots: Vec<NameSlot>,
    count: u16,
}

/// A name's place in the chunk and its number. No name starts at 0, which marks a free slot.
#[derive(Clone, Copy, Debug, Default)]
struct NameSlot {
    start: u16,
    len: u16,
    number: u16,
    /// Bits of the hash, which spare most comparisons with other names.
    check: u16,
}

impl Encoder {
    /// Begins an empty chunk in the buffers of the last one, with room for a record as in [`Encoder::fits`].
    pub(super) fn begin(&mut self, number: u64, bytes: usize) {
        let Self { chunk, mut names, .. } = std::mem::take(self);
        names.slots.clear();
        names.slots.resize(NAME_SLOTS, NameSlot::default());
        names.count = 0;
        (self.chunk, self.names) = (Chunk::new(number, chunk.bytes), names);
        self.bytes_max = CHUNK_BYTES.max(bytes + SPARE_BYTES);
    }

    /// Whether a record with names and a payload of this size in all fits.
    #[inline]
    pub(super) fn fits(&self, bytes: usize) -> bool {
        self.chunk.bytes.len() + RECORD_BYTES_MAX + bytes <= self.bytes_max
            && self.chunk.messages < CHUNK_MESSAGES_MAX
    }

    /// Appends a step of a message. The summary has only the kept part of the payload.
    #[inline]
    pub(super) fn push_message(&mut self, at: u64, tag: Tag, step: Step, summary: &Summary<'_>) {
        let (head, mut flags) = (self.put_head(0), 0);
        if self.message.at != at || self.chunk.messages == 0 {
            flags |= format::HAS_TIME;
            self.message.at = at;
            self.put_time(at);
        }
        let (bytes, last) = (&mut self.chunk.bytes, &mut self.message);
        let retain = u8::from(summary.retain) * format::FORM_RETAIN;
        let has_publisher = u8::from(summary.publisher.is_some()) * format::FORM_PUBLISHER;
        let form = [step as u8, summary.qos | retain | has_publisher];
        if last.form != form {
            flags |= format::HAS_FORM;
            last.form = form;
            bytes.extend_from_slice(&form);
        }
        if bytes[last.topic.clone()] != *summary.topic.as_bytes() {
            flags |= format::HAS_TOPIC;
            last.topic = self.names.put(bytes, summary.topic.as_bytes());
        }
        if let Some(name) = summary.publisher
            && bytes[last.publisher.clone()] != *name.as_bytes()
        {
            flags |= format::HAS_PUBLISHER;
            last.publisher = self.names.put(bytes, name.as_bytes());
        }
        bytes[head] = flags;
        self.finish_message(head, tag, summary.size, summary.payload);
    }

    /// Appends a message that differs from the chunk's last one only in its tag and payload.
    #[inline]
    pub(super) fn push_similar(&mut self, tag: Tag, size: u32, kept: &[u8]) {
        let head = self.put_head(0);
        self.finish_message(head, tag, size, kept);
    }

    /// Appends messages like the chunk's last one, with the next tags, while their payloads have its size and fit.
    /// Returns their number, and the payload that was taken and not appended. The tags must not wrap around.
    #[inline]
    pub(super) fn extend_run<'a>(
        &mut self,
        payloads: &mut impl Iterator<Item = &'a [u8]>,
    ) -> (u64, Option<&'a [u8]>) {
        let (chunk, last) = (&mut self.chunk, &mut self.message);
        let (size, kept) = (last.sizes.0 as usize, last.sizes.1);
        let count_max = CHUNK_MESSAGES_MAX - chunk.messages;
        let (end, mut count) = (self.bytes_max.saturating_sub(kept), 0);
        let left = loop {
            match payloads.next() {
                Some(payload) if payload.len() == size && count < count_max && chunk.bytes.len() < end => {
                    chunk.bytes.push(0);
                    chunk.bytes.extend_from_slice(&payload[..kept]);
                    count += 1;
                }
                left => break left,
            }
        };
        chunk.messages += count;
        last.tag = last.tag.plus(count as u64);
        (count as u64, left)
    }

    #[inline(always)]
    fn finish_message(&mut self, head: usize, tag: Tag, size: u32, kept: &[u8]) {
        let (bytes, last) = (&mut self.chunk.bytes, &mut self.message);
        if std::mem::replace(&mut last.tag, tag).bits() + 1 != tag.bits() {
            bytes[head] |= format::HAS_TAG;
            put_number(bytes, self.tags.encode(tag));
        }
        if last.sizes != (size, kept.len()) {
            bytes[head] |= format::HAS_SIZES;
            last.sizes = (size, kept.len());
            put_number(bytes, size.into());
            put_number(bytes, kept.len() as u64);
        }
        bytes.extend_from_slice(kept);
        self.chunk.messages += 1;
    }

    /// Appends `run`, and those of `rest` that fit, for a client or a peer. Returns the first that does not fit.
    #[inline]
    pub(super) fn push_copies(
        &mut self,
        kind: u8,
        at: u64,
        receiver: &[u8],
        mut run: (Step, Tag, u64),
        rest: &mut impl Iterator<Item = (Step, Tag, u64)>,
    ) -> Option<(Step, Tag, u64)> {
        self.put_head(kind);
        self.put_time(at);
        self.names.put(&mut self.chunk.bytes, receiver);
        loop {
            let (step, first, count) = run;
            let head = self.put_head(step as u8 | (u8::from(1 < count) * format::RUN_COUNTED));
            put_number(&mut self.chunk.bytes, self.tags.encode(first));
            if 1 < count {
                put_number(&mut self.chunk.bytes, count);
            }
            run = rest.next()?;
            if !self.fits(0) {
                return Some(run);
            }
            self.chunk.bytes[head] |= format::RUN_CONTINUED;
        }
    }

    pub(super) fn push_renaming(&mut self, at: u64, tag: Tag, to: Tag) {
        self.put_head(format::RENAMED);
        self.put_time(at);
        put_number(&mut self.chunk.bytes, self.tags.encode(tag));
        put_number(&mut self.chunk.bytes, self.tags.encode(to));
    }

    /// Appends a byte of flags, and returns its place.
    #[inline]
    fn put_head(&mut self, head: u8) -> usize {
        self.chunk.bytes.push(head);
        self.chunk.bytes.len() - 1
    }

    #[inline]
    fn put_time(&mut self, at: u64) {
        put_number(&mut self.chunk.bytes, encode_difference(&mut self.at, at));
        (self.chunk.first, self.chunk.last) = (self.chunk.first.min(at), self.chunk.last.max(at));
    }
}

impl Names {
    /// Appends a name, or its number if the chunk has it. Returns the place of its bytes.
    fn put(&mut self, bytes: &mut Vec<u8>, name: &[u8]) -> Range<usize> {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(name);
        let hash = hasher.finish();
        let (mut index, check) = (hash as usize % NAME_SLOTS, (hash >> 48) as u16);
        for _ in 0..PROBES_MAX {
            index = (index + 1) % NAME_SLOTS;
            let slot = self.slots[index];
            if slot.start == 0 {
                break;
            }
            let place = usize::from(slot.start)..usize::from(slot.start) + usize::from(slot.len);
            if slot.check == check && bytes[place.clone()] == *name {
                put_number(bytes, u64::from(slot.number) << 1 | 1);
                return place;
            }
        }
        put_number(bytes, (name.len() as u64) << 1);
        let place = bytes.len()..bytes.len() + name.len();
        bytes.extend_from_slice(name);
        if let (Ok(start), Ok(len)) = (place.start.try_into(), name.len().try_into()) {
            self.slots[index] = NameSlot { start, len, number: self.count, check };
        }
        self.count += 1;
        place
    }
}
