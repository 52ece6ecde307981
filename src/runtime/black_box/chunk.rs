//! A piece of the ring: records as bytes, in the order in which one thread wrote them.

use std::sync::OnceLock;

use flockmq_mqtt::message::Tag;

use super::decoder::Decoder;
use super::entry::Event;

/// A chunk is sealed once the next record does not fit into this size.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// A chunk is also sealed at so many messages, which fill it with the default of 32 payload bytes.
pub(super) const CHUNK_MESSAGES_MAX: usize = CHUNK_BYTES / 33;
/// Tags that differ only in so many low bits share an entry of a chunk's index.
const BUCKET_BITS: u32 = 8;
/// A chunk with more buckets has no index and is always read.
const BUCKETS_MAX: usize = 128;

#[derive(Clone, Debug, Default)]
pub(super) struct Chunk {
    /// Distinguishes the chunks of one ring; 0 before the first record of a shard.
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
    /// The number of steps of messages themselves.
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

    /// The records that begin at this offset or later.
    pub(super) fn records(&self, offset: usize) -> Decoder<'_> {
        Decoder::new(&self.bytes, offset)
    }

    /// Whether the chunk may have a tag of one of these sorted buckets.
    pub(super) fn may_have(&self, buckets: &[u64]) -> bool {
        let index = self.index.get_or_init(|| {
            let mut own: Vec<u64> = Vec::new();
            let buckets = self.records(0).flat_map(|record| {
                let renamed = if let Event::Renamed { to } = record.event { Some(bucket(to)) } else { None };
                (bucket(*record.tags.start())..=bucket(*record.tags.end())).chain(renamed)
            });
            for bucket in buckets {
                if let Err(at) = own.binary_search(&bucket) {
                    if own.len() == BUCKETS_MAX {
                        return None;
                    }
                    own.insert(at, bucket);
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
