//! The digest that replicas compare: one order-independent, incrementally updated hash for each of a fixed
//! number of buckets.

use crate::hash::{FNV_OFFSET, fnv, mix};
use crate::stamp::Stamp;

/// Number of buckets into which topics are hashed. Replicas exchange the buckets that differ.
pub const BUCKETS: usize = 256;

/// For each bucket, the sum of its messages' fingerprints, modulo 2^64. Tombstones are excluded, because
/// nodes collect them at different times.
pub type Hashes = [u64; BUCKETS];

/// The bucket that a topic is in: the first eight bits of its mixed FNV-1a.
#[must_use]
pub fn bucket_of(topic: &str) -> u8 {
    (mix(fnv(FNV_OFFSET, topic.as_bytes())) >> 56) as u8
}

/// A 64-bit hash of one entry: mixed FNV-1a of the topic, the timestamp's time and node (8 and 16 bytes,
/// big-endian), and one byte that is 1 for a tombstone.
pub(super) fn fingerprint(topic: &str, stamp: Stamp, is_dead: bool) -> u64 {
    let hash = fnv(FNV_OFFSET, topic.as_bytes());
    let hash = fnv(hash, &stamp.time.to_be_bytes());
    let hash = fnv(hash, &stamp.node.as_u128().to_be_bytes());
    mix(fnv(hash, &[u8::from(is_dead)]))
}
