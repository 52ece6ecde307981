//! A piece of the ring: records as bytes, in the order in which one thread wrote them.
//!
//! A record is its kind (1 byte), its time (8), the lengths of its subject (4) and of its words (2), the subject and
//! the words. A word is a step and a tag. Numbers are little-endian, and the bytes never leave the process.

use std::sync::OnceLock;

use flockmq_mqtt::message::{Step, Summary, Tag};

/// A chunk is sealed once the next record does not fit into this size.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// The size of a record without its subject and words.
const HEAD_BYTES: usize = 1 + 8 + 4 + 2;
/// The fixed part of a summary: flags, size, and the lengths of topic and publisher.
const SUMMARY_BYTES: usize = 1 + 4 + 2 + 2;
/// The size of the smallest record of a message.
pub(super) const MESSAGE_BYTES_MIN: usize = HEAD_BYTES + SUMMARY_BYTES + 1 + 8;
/// A record with more words is split.
pub(super) const WORDS_MAX: usize = 1_024;
/// Tags that differ only in so many low bits share an entry of a chunk's index.
const BUCKET_BITS: u32 = 8;
/// A chunk with more buckets has no index and is always read.
const BUCKETS_MAX: usize = 128;

const FLAG_RETAIN: u8 = 1 << 2;
const FLAG_PUBLISHER: u8 = 1 << 3;

/// One step of one message at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The time, in microseconds since 1970.
    pub at_us: u64,
    /// The message.
    pub tag: Tag,
    /// The step and its subject.
    pub event: Event<'a>,
}

/// A step and its subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A step of the message itself: accepted, received, delayed or refused.
    Message {
        /// The step.
        step: Step,
        /// The facts about the message.
        summary: Summary<'a>,
    },
    /// A step of the copy for a client.
    Client {
        /// The Client Identifier; the filter of a shared subscription if no member got a copy.
        client: &'a str,
        /// The step.
        step: Step,
    },
    /// A step of the copy for another node.
    Peer {
        /// The Node Id.
        peer: u128,
        /// The step.
        step: Step,
    },
    /// The message goes on under another tag: to a shared subscription at another node, or after its delay.
    Renamed {
        /// The new tag.
        to: Tag,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Message,
    Client,
    Peer,
    /// The words are the old tag and the new one.
    Renamed,
}

/// A record whose subject is not decoded yet.
pub(super) struct Record<'a> {
    pub(super) kind: Kind,
    /// Nanoseconds since the ring began.
    pub(super) at: u64,
    pub(super) subject: &'a [u8],
    words: &'a [[u8; 8]],
}

#[derive(Clone, Debug, Default)]
pub(super) struct Chunk {
    /// Distinguishes the chunks of one ring; 0 before the first record of a shard.
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
    /// The number of records of the kind [`Kind::Message`].
    pub(super) messages: usize,
    /// The earliest and the latest time of a record.
    pub(super) first: u64,
    pub(super) last: u64,
    /// The sorted buckets of all tags. The first query builds it, so recording pays nothing.
    index: OnceLock<Option<Box<[u64]>>>,
}

impl Chunk {
    /// Begins a chunk in a buffer, which may be a used one.
    pub(super) fn new(number: u64, mut bytes: Vec<u8>) -> Self {
        bytes.clear();
        bytes.shrink_to(CHUNK_BYTES);
        bytes.reserve_exact(CHUNK_BYTES);
        Self { number, bytes, first: u64::MAX, ..Self::default() }
    }

    /// Copies the chunk into a buffer, which may be a used one.
    pub(super) fn copy_into(&self, mut bytes: Vec<u8>) -> Self {
        bytes.clear();
        bytes.reserve_exact(self.bytes.len().max(CHUNK_BYTES));
        bytes.extend_from_slice(&self.bytes);
        Self { bytes, index: OnceLock::new(), ..*self }
    }

    /// Whether a record with a subject and words of this size in all fits. An empty chunk takes any record.
    #[inline]
    pub(super) fn fits(&self, bytes: usize) -> bool {
        self.number != 0 && (self.bytes.len() + HEAD_BYTES + bytes <= CHUNK_BYTES || self.bytes.is_empty())
    }

    #[inline]
    pub(super) fn push(&mut self, kind: Kind, at: u64, subject: &[u8], words: &[u64]) {
        self.push_head(kind, at, subject.len(), words.len());
        self.bytes.extend_from_slice(subject);
        words.iter().for_each(|word| self.bytes.extend_from_slice(&word.to_le_bytes()));
    }

    #[inline]
    pub(super) fn push_message(&mut self, at: u64, summary: &Summary<'_>, word: u64) {
        let Summary { topic, publisher, qos, retain, size, payload } = *summary;
        let name = publisher.unwrap_or_default();
        let mut fixed = [0; SUMMARY_BYTES];
        fixed[0] = qos | (u8::from(retain) * FLAG_RETAIN) | (u8::from(publisher.is_some()) * FLAG_PUBLISHER);
        fixed[1..5].copy_from_slice(&size.to_le_bytes());
        // MQTT strings have at most 65,535 bytes.
        fixed[5..7].copy_from_slice(&(topic.len() as u16).to_le_bytes());
        fixed[7..].copy_from_slice(&(name.len() as u16).to_le_bytes());
        self.push_head(Kind::Message, at, summary_bytes(summary), 1);
        self.bytes.extend_from_slice(&fixed);
        self.bytes.extend_from_slice(topic.as_bytes());
        self.bytes.extend_from_slice(name.as_bytes());
        self.bytes.extend_from_slice(payload);
        self.bytes.extend_from_slice(&word.to_le_bytes());
        self.messages += 1;
    }

    #[inline]
    fn push_head(&mut self, kind: Kind, at: u64, subject_len: usize, words: usize) {
        let mut head = [kind as u8; HEAD_BYTES];
        head[1..9].copy_from_slice(&at.to_le_bytes());
        head[9..13].copy_from_slice(&(subject_len as u32).to_le_bytes());
        head[13..].copy_from_slice(&(words as u16).to_le_bytes());
        self.bytes.extend_from_slice(&head);
        (self.first, self.last) = (self.first.min(at), self.last.max(at));
    }

    /// The records that begin at this offset or later.
    pub(super) fn records(&self, offset: usize) -> impl Iterator<Item = Record<'_>> {
        let mut rest = self.bytes.get(offset..).unwrap_or_default();
        std::iter::from_fn(move || {
            let (kind, tail) = rest.split_first()?;
            let (at, tail) = tail.split_first_chunk()?;
            let (subject_len, tail) = tail.split_first_chunk()?;
            let (words, tail) = tail.split_first_chunk()?;
            let (subject, tail) = tail.split_at_checked(u32::from_le_bytes(*subject_len) as usize)?;
            let (words, tail) = tail.split_at_checked(8 * usize::from(u16::from_le_bytes(*words)))?;
            rest = tail;
            let kind = *[Kind::Message, Kind::Client, Kind::Peer, Kind::Renamed].get(usize::from(*kind))?;
            Some(Record { kind, at: u64::from_le_bytes(*at), subject, words: words.as_chunks().0 })
        })
    }

    /// Whether the chunk may have a tag of one of these sorted buckets.
    pub(super) fn may_have(&self, buckets: &[u64]) -> bool {
        let index = self.index.get_or_init(|| {
            let mut own: Vec<u64> = Vec::new();
            for (_, tag) in self.records(0).flat_map(|record| record.steps()) {
                if let Err(at) = own.binary_search(&bucket(tag)) {
                    if own.len() == BUCKETS_MAX {
                        return None;
                    }
                    own.insert(at, bucket(tag));
                }
            }
            Some(own.into())
        });
        index.as_ref().is_none_or(|own| own.iter().any(|bucket| buckets.binary_search(bucket).is_ok()))
    }
}

pub(super) fn bucket(tag: Tag) -> u64 {
    tag.bits() >> BUCKET_BITS
}

/// The size of a summary in a record.
pub(super) fn summary_bytes(summary: &Summary<'_>) -> usize {
    SUMMARY_BYTES + summary.topic.len() + summary.publisher.map_or(0, str::len) + summary.payload.len()
}

pub(super) fn decode_summary(subject: &[u8]) -> Option<Summary<'_>> {
    let (flags, rest) = subject.split_first()?;
    let (size, rest) = rest.split_first_chunk()?;
    let (topic_len, rest) = rest.split_first_chunk()?;
    let (name_len, rest) = rest.split_first_chunk()?;
    let (topic, rest) = rest.split_at_checked(u16::from_le_bytes(*topic_len).into())?;
    let (name, payload) = rest.split_at_checked(u16::from_le_bytes(*name_len).into())?;
    Some(Summary {
        topic: str::from_utf8(topic).ok()?,
        publisher: str::from_utf8(name).ok().filter(|_| flags & FLAG_PUBLISHER != 0),
        qos: flags & 0b11,
        retain: flags & FLAG_RETAIN != 0,
        size: u32::from_le_bytes(*size),
        payload,
    })
}

impl<'a> Record<'a> {
    pub(super) fn steps(&self) -> impl Iterator<Item = (Step, Tag)> + use<'a> {
        self.words.iter().filter_map(|word| Step::unpack(u64::from_le_bytes(*word)))
    }

    /// Visits the entries whose tags are wanted. A renaming is wanted if either of its tags is.
    pub(super) fn visit(
        &self,
        at_us: u64,
        is_wanted: impl Fn(Tag) -> bool,
        visit: &mut dyn FnMut(Entry<'_>),
    ) {
        let mut steps = self.steps();
        if self.kind == Kind::Renamed {
            if let Some(((_, tag), (_, to))) = steps.next().zip(steps.next())
                && (is_wanted(tag) || is_wanted(to))
            {
                visit(Entry { at_us, tag, event: Event::Renamed { to } });
            }
            return;
        }
        for (step, tag) in steps.filter(|(_, tag)| is_wanted(*tag)) {
            self.event(step).into_iter().for_each(|event| visit(Entry { at_us, tag, event }));
        }
    }

    fn event(&self, step: Step) -> Option<Event<'a>> {
        match self.kind {
            Kind::Message => Some(Event::Message { step, summary: decode_summary(self.subject)? }),
            Kind::Client => Some(Event::Client { client: str::from_utf8(self.subject).ok()?, step }),
            Kind::Peer => {
                Some(Event::Peer { peer: u128::from_le_bytes(self.subject.try_into().ok()?), step })
            }
            Kind::Renamed => None,
        }
    }
}
