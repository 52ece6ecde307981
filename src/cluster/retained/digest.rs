//! What two maps compare: one hash for each of a fixed number of buckets, cheap to keep and without an order.

use crate::cluster::hash::{FNV_OFFSET, fnv, mix};
use crate::cluster::stamp::Stamp;

/// Parts that topics are spread over by their hash. Two maps exchange the parts that differ.
pub const BUCKETS: usize = 256;

/// For each bucket the sum of the fingerprints of its messages, modulo 2^64. Deletions do not count: they are forgotten
/// at different times.
pub type Hashes = [u64; BUCKETS];

/// The bucket that a topic is in: the first eight bits of its mixed FNV-1a.
#[must_use]
pub fn bucket_of(topic: &str) -> u8 {
    (mix(fnv(FNV_OFFSET, topic.as_bytes())) >> 56) as u8
}

/// One entry in 64 bits: FNV-1a of the topic, the stamp's time and node (8 and 16 bytes, big end first) and one byte
/// that is 1 for a deletion, mixed.
pub(super) fn fingerprint(topic: &str, stamp: Stamp, is_dead: bool) -> u64 {
    let hash = fnv(FNV_OFFSET, topic.as_bytes());
    let hash = fnv(hash, &stamp.time.to_be_bytes());
    let hash = fnv(hash, &stamp.node.as_u128().to_be_bytes());
    mix(fnv(hash, &[u8::from(is_dead)]))
}
