//! The hash function for digests. As part of the protocol, it depends on no library, seed or platform. It
//! detects accidental divergence only, which suffices because peers are authenticated.

use super::node_id::NodeId;

pub(super) const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

/// FNV-1a of some more bytes.
pub(super) fn fnv(mut hash: u64, bytes: &[u8]) -> u64 {
    for &byte in bytes {
        hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    }
    hash
}

/// The final mix of MurmurHash3. FNV-1a alone leaves the high bits of short inputs alike; a sum of such hashes would
/// cancel out too easily.
pub(super) fn mix(mut hash: u64) -> u64 {
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

/// A node's place on the ring from which standbys are chosen.
pub(super) fn ring_position(node: NodeId) -> u64 {
    mix(fnv(FNV_OFFSET, &node.as_u128().to_be_bytes()))
}
