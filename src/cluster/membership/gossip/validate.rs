//! Validates a decrypted gossip message before chitchat sees it. Sans-io.
//!
//! Authentication keeps outsiders out; validation keeps a faulty peer from crashing other nodes. Chitchat
//! 0.11.2 trusts the data it deserializes, and each rule guards against one behaviour of its code:
//!
//! - A delta is a sequence of zstd blocks, decompressed with no limit on their number (65,507 bytes can
//!   become 190 MB). Blocks are limited to the size that chitchat writes, and their total to
//!   [`DELTA_BYTES_MAX`].
//! - A key that starts with a multi-byte character panics chitchat's listeners (they slice `key[0..1]`). Only
//!   known keys pass.
//! - A `SetMaxVersion` below a key's version fails an assertion, and a version of 2^64-1 for the receiver's
//!   own state fails one at the next write.
//! - A digest of more than about 570 nodes leaves less than one zstd block for the delta, which fails an
//!   assertion; beyond 890 the remaining size underflows. Nodes are counted across all messages.
//! - A garbage collection version resets states, and a tombstone starts a collection. This cluster deletes no
//!   keys.
//!
//! The format is that of the pinned chitchat version: little-endian, with strings prefixed by a u16 length.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::node_id::NodeId;

/// Processes (node, incarnation, address) that gossip may know at the same time.
pub(super) const NODES_MAX: usize = 512;
/// Longest value of a key.
pub(super) const VALUE_BYTES_MAX: usize = 1_024;
/// All keys that nodes advertise. A node of 325ddfb refuses any other.
const KEYS: [&str; 15] =
    ["name", "mesh", "http", "ver", "rt", "vv", "d0", "d1", "d2", "d3", "bye", "x0", "x1", "x2", "x3"];
/// Size of chitchat's zstd blocks before compression.
const BLOCK_BYTES_MAX: usize = 16_384;
/// Maximum size of a decompressed delta. Maximum-length values for all nodes would take 8 MB, but a node's
/// values total about 1 KB.
const DELTA_BYTES_MAX: usize = 1 << 20;
/// Blocks of the largest delta: all but the last are full.
const BLOCKS_MAX: usize = DELTA_BYTES_MAX / BLOCK_BYTES_MAX + 1;
/// Maximum number of operations in a delta: one for each node and for each of its keys.
const OPS_MAX: usize = NODES_MAX * (1 + KEYS.len());
/// Limit for versions and heartbeats. They count single events, so a correct node never reaches it.
const COUNT_MAX: u64 = 1 << 62;

/// Size of one node's digest entry: id 2 + 32, incarnation 8, an IPv6 address 1 + 16 + 2, three counters.
const DIGEST_ENTRY_BYTES_MAX: usize = 2 + 32 + 8 + 19 + 24;
// Chitchat fails an assertion if the digest leaves less than one block for the delta.
const _: () = assert!(2 + NODES_MAX * DIGEST_ENTRY_BYTES_MAX + BLOCK_BYTES_MAX < 65_506);

/// The reason why a gossip message is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ValidationError {
    #[error("truncated")]
    Truncated,
    #[error("trailing bytes")]
    Trailing,
    #[error("not a chitchat message of version 0")]
    Format,
    #[error("for another cluster")]
    Cluster,
    #[error("an invalid node id, address or text")]
    Identity,
    #[error("does not list its sender")]
    SenderMissing,
    #[error("more nodes than a cluster may have")]
    TooManyNodes,
    #[error("version, heartbeat or status out of bounds")]
    Count,
    #[error("unknown key or value too long")]
    KeyValue,
    #[error("delta too large or not compressed as chitchat does")]
    Delta,
    #[error("claims to know more of this node than itself")]
    OwnState,
}

/// The identity of a process in chitchat.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Process {
    id: NodeId,
    incarnation: u64,
    address: SocketAddr,
}

/// Checks messages for one node.
pub(super) struct Inspector {
    me: NodeId,
    incarnation: u64,
    cluster_name: String,
    /// Version of the node's own gossip state, updated by the writer of that state.
    own_version: Arc<AtomicU64>,
    /// When each process was last mentioned; forgotten after `memory`.
    known: HashMap<Process, Instant>,
    /// At least as long as chitchat keeps a silent process.
    memory: Duration,
}

impl Inspector {
    pub(super) fn new(
        me: NodeId,
        incarnation: u64,
        cluster_name: String,
        own_version: Arc<AtomicU64>,
        memory: Duration,
    ) -> Self {
        Self { me, incarnation, cluster_name, own_version, known: HashMap::new(), memory }
    }

    /// Validates one message and returns its sender's reply address; `None` for an ACK.
    pub(super) fn inspect(
        &mut self,
        now: Instant,
        sender: NodeId,
        incarnation: u64,
        message: &[u8],
    ) -> Result<Option<SocketAddr>, ValidationError> {
        const MAGIC: u16 = 45_139;
        let mut reader = Reader(message);
        if reader.u16()? != MAGIC || reader.u8()? != 0 {
            return Err(ValidationError::Format);
        }
        let reply_to = match reader.u8()? {
            // SYN: a digest, then the cluster name.
            0 => {
                let address = self.digest(now, sender, incarnation, &mut reader)?;
                if reader.text()? != self.cluster_name {
                    return Err(ValidationError::Cluster);
                }
                Some(address)
            }
            // SYN-ACK.
            1 => {
                let address = self.digest(now, sender, incarnation, &mut reader)?;
                self.delta(&mut reader)?;
                Some(address)
            }
            // ACK.
            2 => {
                self.delta(&mut reader)?;
                None
            }
            // No node sends "bad cluster", because datagrams from another cluster cannot be decrypted.
            _ => return Err(ValidationError::Format),
        };
        if reader.is_empty() { Ok(reply_to) } else { Err(ValidationError::Trailing) }
    }

    fn digest(
        &mut self,
        now: Instant,
        sender: NodeId,
        incarnation: u64,
        reader: &mut Reader<'_>,
    ) -> Result<SocketAddr, ValidationError> {
        let count = usize::from(reader.u16()?);
        if count > NODES_MAX {
            return Err(ValidationError::TooManyNodes);
        }
        let mut mentioned = Vec::with_capacity(count);
        let mut sender_address = None;
        for _ in 0..count {
            let process = reader.process()?;
            let (heartbeat, collected, version) = (reader.u64()?, reader.u64()?, reader.u64()?);
            if heartbeat > COUNT_MAX || collected != 0 || version > COUNT_MAX {
                return Err(ValidationError::Count);
            }
            if process.id == sender && process.incarnation == incarnation {
                sender_address = Some(process.address);
            }
            mentioned.push(process);
        }
        let sender_address = sender_address.ok_or(ValidationError::SenderMissing)?;
        self.remember(now, &mentioned)?;
        Ok(sender_address)
    }

    fn remember(&mut self, now: Instant, mentioned: &[Process]) -> Result<(), ValidationError> {
        let new = mentioned.iter().filter(|process| !self.known.contains_key(process)).count();
        if self.known.len() + new > NODES_MAX {
            let memory = self.memory;
            self.known.retain(|_, seen| now.saturating_duration_since(*seen) < memory);
            let new = mentioned.iter().filter(|process| !self.known.contains_key(process)).count();
            if self.known.len() + new > NODES_MAX {
                return Err(ValidationError::TooManyNodes);
            }
        }
        self.known.extend(mentioned.iter().map(|process| (*process, now)));
        Ok(())
    }

    fn delta(&self, reader: &mut Reader<'_>) -> Result<(), ValidationError> {
        let bytes = decompress(reader)?;
        let mut reader = Reader(&bytes);
        let mut ops = 0;
        let mut node: Option<NodeDelta> = None;
        while !reader.is_empty() {
            ops += 1;
            if ops > OPS_MAX {
                return Err(ValidationError::Delta);
            }
            match reader.u8()? {
                // From here on the operations are about this process.
                0 => {
                    let process = reader.process()?;
                    let (collected, from_version) = (reader.u64()?, reader.u64()?);
                    if collected != 0 || from_version > COUNT_MAX {
                        return Err(ValidationError::Count);
                    }
                    let is_own = process.id == self.me && process.incarnation == self.incarnation;
                    node = Some(NodeDelta { is_own, version: 0 });
                }
                // A key and its value.
                1 => {
                    let key = reader.text()?;
                    let value = reader.text()?;
                    if !KEYS.contains(&key) || value.len() > VALUE_BYTES_MAX {
                        return Err(ValidationError::KeyValue);
                    }
                    let (version, status) = (reader.u64()?, reader.u8()?);
                    let node = node.as_mut().ok_or(ValidationError::Delta)?;
                    if version <= node.version || status != 0 {
                        return Err(ValidationError::Count);
                    }
                    self.advance(node, version)?;
                }
                // Sets the state's version when no key carries it.
                2 => {
                    let version = reader.u64()?;
                    let node = node.as_mut().ok_or(ValidationError::Delta)?;
                    if node.version != 0 {
                        return Err(ValidationError::Count);
                    }
                    self.advance(node, version)?;
                }
                _ => return Err(ValidationError::Delta),
            }
        }
        Ok(())
    }

    fn advance(&self, node: &mut NodeDelta, version: u64) -> Result<(), ValidationError> {
        if version > COUNT_MAX {
            return Err(ValidationError::Count);
        }
        if node.is_own && version > self.own_version.load(Ordering::SeqCst) {
            return Err(ValidationError::OwnState);
        }
        node.version = version;
        Ok(())
    }
}

/// The node that a delta's operations are about.
struct NodeDelta {
    is_own: bool,
    version: u64,
}

/// Takes a delta's blocks out of the message and decompresses them, within limits.
fn decompress(reader: &mut Reader<'_>) -> Result<Vec<u8>, ValidationError> {
    let mut bytes = Vec::new();
    let mut block = Vec::new();
    for _ in 0..=BLOCKS_MAX {
        let kind = reader.u8()?;
        if kind == 0 {
            return Ok(bytes);
        }
        let len = usize::from(reader.u16()?);
        let data = reader.take(len)?;
        match kind {
            1 => {
                block.resize(BLOCK_BYTES_MAX, 0);
                let len = zstd::bulk::decompress_to_buffer(data, &mut block[..])
                    .map_err(|_| ValidationError::Delta)?;
                bytes.extend_from_slice(&block[..len]);
            }
            2 if len <= BLOCK_BYTES_MAX => bytes.extend_from_slice(data),
            _ => return Err(ValidationError::Delta),
        }
        if bytes.len() > DELTA_BYTES_MAX {
            return Err(ValidationError::Delta);
        }
    }
    Err(ValidationError::Delta)
}

/// Reads from the front of a message.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], ValidationError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(ValidationError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ValidationError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(ValidationError::Truncated)?;
        self.0 = rest;
        Ok(*taken)
    }

    fn u8(&mut self) -> Result<u8, ValidationError> {
        self.array().map(u8::from_le_bytes)
    }

    fn u16(&mut self) -> Result<u16, ValidationError> {
        self.array().map(u16::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, ValidationError> {
        self.array().map(u64::from_le_bytes)
    }

    fn text(&mut self) -> Result<&'a str, ValidationError> {
        let len = usize::from(self.u16()?);
        std::str::from_utf8(self.take(len)?).map_err(|_| ValidationError::Identity)
    }

    fn process(&mut self) -> Result<Process, ValidationError> {
        let id = node_id(self.text()?).ok_or(ValidationError::Identity)?;
        let incarnation = self.u64()?;
        let ip = match self.u8()? {
            4 => IpAddr::from(Ipv4Addr::from(self.array::<4>()?)),
            6 => IpAddr::from(Ipv6Addr::from(self.array::<16>()?)),
            _ => return Err(ValidationError::Identity),
        };
        let port = self.u16()?;
        if port == 0 || ip.is_unspecified() {
            return Err(ValidationError::Identity);
        }
        Ok(Process { id, incarnation, address: SocketAddr::new(ip, port) })
    }
}

/// Parses a Node Id in the one spelling that nodes use, so that no node can appear twice.
pub(super) fn node_id(text: &str) -> Option<NodeId> {
    let has_capitals = text.bytes().any(|byte| byte.is_ascii_uppercase());
    if has_capitals { None } else { text.parse().ok() }
}

#[cfg(test)]
pub(super) mod tests {
    use chitchat::{ChitchatMessage, Deserializable};
    use flockmq_runtime::net::clock;
    use proptest::prelude::*;

    use super::*;

    const ME: u128 = 1;
    const PEER: u128 = 2;
    const SYN: u8 = 0;
    pub(crate) const SYN_ACK: u8 = 1;
    pub(crate) const ACK: u8 = 2;
    const OWN_VERSION: u64 = 5;

    fn inspector() -> Inspector {
        let own_version = Arc::new(AtomicU64::new(OWN_VERSION));
        Inspector::new(NodeId::new(ME), 1, "flock".to_owned(), own_version, Duration::from_secs(60))
    }

    fn inspect(inspector: &mut Inspector, message: &[u8]) -> Result<Option<SocketAddr>, ValidationError> {
        inspector.inspect(clock::now(), NodeId::new(PEER), 1, message)
    }

    #[track_caller]
    fn check(message: &[u8], expected: Result<Option<SocketAddr>, ValidationError>) {
        assert_eq!(inspect(&mut inspector(), message), expected);
        if expected.is_ok() {
            // Check that chitchat accepts the test's encoding.
            ChitchatMessage::deserialize(&mut &message[..]).unwrap();
        }
    }

    pub(crate) fn gossip_message(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
        let mut bytes = vec![0x53, 0xb0, 0, kind];
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        bytes
    }

    fn text(text: &str) -> Vec<u8> {
        [&(text.len() as u16).to_le_bytes(), text.as_bytes()].concat()
    }

    fn process(id: u128, incarnation: u64) -> Vec<u8> {
        let mut bytes = text(&format!("{id:032x}"));
        bytes.extend_from_slice(&incarnation.to_le_bytes());
        bytes.extend_from_slice(&[4, 127, 0, 0, 1, 1, 2]);
        bytes
    }

    fn numbers(numbers: &[u64]) -> Vec<u8> {
        numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
    }

    pub(crate) fn digest(ids: &[u128]) -> Vec<u8> {
        let mut bytes = (ids.len() as u16).to_le_bytes().to_vec();
        for &id in ids {
            bytes.extend(process(id, 1));
            bytes.extend(numbers(&[9, 0, 3]));
        }
        bytes
    }

    fn peer_digest() -> Vec<u8> {
        digest(&[PEER])
    }

    pub(crate) fn node(id: u128) -> Vec<u8> {
        [vec![0], process(id, 1), numbers(&[0, 0])].concat()
    }

    pub(crate) fn key_value(key: &str, value: &str, version: u64) -> Vec<u8> {
        [vec![1], text(key), text(value), numbers(&[version]), vec![0]].concat()
    }

    pub(crate) fn set_max_version(version: u64) -> Vec<u8> {
        [vec![2], numbers(&[version])].concat()
    }

    pub(crate) fn delta(ops: &[Vec<u8>]) -> Vec<u8> {
        let bytes = ops.concat();
        [vec![2], (bytes.len() as u16).to_le_bytes().to_vec(), bytes, vec![0]].concat()
    }

    fn compressed_block(bytes: &[u8]) -> Vec<u8> {
        let compressed = zstd::bulk::compress(bytes, 0).unwrap();
        [vec![1], (compressed.len() as u16).to_le_bytes().to_vec(), compressed].concat()
    }

    fn ack(ops: &[Vec<u8>]) -> Vec<u8> {
        gossip_message(ACK, &[&delta(ops)])
    }

    #[test]
    fn valid_gossip_messages_pass() {
        let address = Some(SocketAddr::from(([127, 0, 0, 1], 0x201)));
        check(&gossip_message(SYN, &[&digest(&[ME, PEER]), &text("flock")]), Ok(address));
        let ops =
            [node(PEER), key_value("name", "n", 1), key_value("d0", "", 3), node(3), set_max_version(2)];
        check(&gossip_message(SYN_ACK, &[&peer_digest(), &delta(&ops)]), Ok(address));
        check(&ack(&ops), Ok(None));
        let compressed = [compressed_block(&ops.concat()), vec![0]].concat();
        check(&gossip_message(ACK, &[&compressed]), Ok(None));
        check(&gossip_message(ACK, &[&[0]]), Ok(None));
    }

    #[test]
    fn another_format_is_refused() {
        check(b"", Err(ValidationError::Truncated));
        check(&[0, 0, 0, ACK, 0], Err(ValidationError::Format));
        check(&[0x53, 0xb0, 1, ACK, 0], Err(ValidationError::Format));
        check(&gossip_message(3, &[]), Err(ValidationError::Format));
        check(&gossip_message(ACK, &[&[0, 0]]), Err(ValidationError::Trailing));
        check(&gossip_message(SYN, &[&peer_digest(), &text("flock2")]), Err(ValidationError::Cluster));
    }

    #[test]
    fn a_truncated_message_is_refused_at_every_length() {
        let ops = [node(PEER), key_value("name", "n", 1)];
        let whole = gossip_message(SYN_ACK, &[&peer_digest(), &delta(&ops)]);
        for len in 0..whole.len() {
            assert!(inspect(&mut inspector(), &whole[..len]).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn non_canonical_process_identity_is_refused() {
        let entry = |name: &str, address: &[u8]| {
            [vec![1, 0], text(name), numbers(&[1]), address.to_vec(), numbers(&[9, 0, 3])].concat()
        };
        let id = format!("{PEER:032x}");
        let v4 = [4, 127, 0, 0, 1, 1, 2];
        for (entry, expected) in [
            (entry("node1", &v4), ValidationError::Identity),
            (entry("", &v4), ValidationError::Identity),
            (entry(&format!("{:032X}", 0xabc), &v4), ValidationError::Identity),
            (entry(&id, &[5, 127, 0, 0, 1, 1, 2]), ValidationError::Identity),
            (entry(&id, &[4, 127, 0, 0, 1, 0, 0]), ValidationError::Identity),
            (entry(&id, &[4, 0, 0, 0, 0, 1, 2]), ValidationError::Identity),
            (digest(&[3]), ValidationError::SenderMissing),
        ] {
            check(&gossip_message(SYN, &[&entry, &text("flock")]), Err(expected));
        }
    }

    #[test]
    fn out_of_range_versions_and_heartbeats_are_refused() {
        for counts in [[u64::MAX, 0, 3], [9, 1, 3], [9, 0, u64::MAX]] {
            let digest = [vec![1, 0], process(PEER, 1), numbers(&counts)].concat();
            check(&gossip_message(SYN, &[&digest, &text("flock")]), Err(ValidationError::Count));
        }
        check(&ack(&[node(3), key_value("name", "n", u64::MAX)]), Err(ValidationError::Count));
        check(&ack(&[node(3), set_max_version(u64::MAX)]), Err(ValidationError::Count));
        check(&ack(&[node(3), key_value("name", "n", 0)]), Err(ValidationError::Count));
        check(
            &ack(&[node(3), key_value("name", "n", 2), key_value("mesh", "n", 2)]),
            Err(ValidationError::Count),
        );
        // This order fails an assertion in chitchat 0.11.2.
        check(&ack(&[node(3), key_value("name", "n", 2), set_max_version(1)]), Err(ValidationError::Count));
        let mut deleted = key_value("name", "n", 2);
        *deleted.last_mut().unwrap() = 1;
        check(&ack(&[node(3), deleted]), Err(ValidationError::Count));
        let collected = [vec![0], process(3, 1), numbers(&[1, 0])].concat();
        check(&ack(&[collected]), Err(ValidationError::Count));
    }

    #[test]
    fn keys_are_known_and_values_short() {
        for key in ["", "é", "nam", "Name", "d4"] {
            check(&ack(&[node(3), key_value(key, "v", 1)]), Err(ValidationError::KeyValue));
        }
        let longest = "v".repeat(VALUE_BYTES_MAX);
        check(&ack(&[node(3), key_value("x3", &longest, 1)]), Ok(None));
        check(&ack(&[node(3), key_value("rt", &format!("{longest}v"), 1)]), Err(ValidationError::KeyValue));
        check(&ack(&[key_value("name", "v", 1)]), Err(ValidationError::Delta));
    }

    #[test]
    fn newer_version_of_own_gossip_state_is_refused() {
        check(&ack(&[node(ME), key_value("name", "n", OWN_VERSION)]), Ok(None));
        check(&ack(&[node(ME), key_value("name", "n", OWN_VERSION + 1)]), Err(ValidationError::OwnState));
        check(&ack(&[node(ME), set_max_version(OWN_VERSION + 1)]), Err(ValidationError::OwnState));
    }

    #[test]
    fn nodes_are_counted_over_all_messages() {
        let (mut inspector, now) = (inspector(), clock::now());
        let mut say = |now, ids: Vec<u128>| {
            let message = gossip_message(SYN, &[&digest(&ids), &text("flock")]);
            inspector.inspect(now, NodeId::new(PEER), 1, &message).map(|_| ())
        };
        let first: Vec<u128> = (PEER..PEER + 500).collect();
        assert_eq!(say(now, first.clone()), Ok(()));
        assert_eq!(say(now, first), Ok(()), "no new ones");
        let more: Vec<u128> = std::iter::once(PEER).chain(10_000..10_000 + 100).collect();
        assert_eq!(say(now, more.clone()), Err(ValidationError::TooManyNodes));
        assert_eq!(say(now, vec![PEER]), Ok(()), "those who are known still count");
        let later = now + Duration::from_secs(61);
        assert_eq!(say(later, more), Ok(()), "the silent ones are forgotten");
        let too_many: Vec<u128> = (PEER..=PEER + NODES_MAX as u128).collect();
        assert_eq!(say(later, too_many), Err(ValidationError::TooManyNodes));
    }

    #[test]
    fn decompression_bomb_is_refused() {
        let full = vec![0; BLOCK_BYTES_MAX + 1];
        let bomb = [compressed_block(&full), vec![0]].concat();
        check(&gossip_message(ACK, &[&bomb]), Err(ValidationError::Delta));
        let many = compressed_block(&full[1..]).repeat(2_000);
        assert!(many.len() < 65_507);
        check(&gossip_message(ACK, &[&many, &[0]]), Err(ValidationError::Delta));
        check(&gossip_message(ACK, &[&[2, 0, 0].repeat(20_000), &[0]]), Err(ValidationError::Delta));
        check(&gossip_message(ACK, &[&[1, 3, 0, 1, 2, 3, 0]]), Err(ValidationError::Delta));
        check(&gossip_message(ACK, &[&[7, 0, 0, 0]]), Err(ValidationError::Delta));
    }

    proptest! {
        /// Chitchat does not panic on any message that passes validation.
        #[test]
        fn arbitrary_messages_do_not_panic(kind in 0..4u8, bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let message = gossip_message(kind, &[&bytes]);
            if inspect(&mut inspector(), &message).is_ok() {
                let _ = ChitchatMessage::deserialize(&mut message.as_slice());
            }
        }

        /// Chitchat does not panic on mutated messages that pass validation.
        #[test]
        fn mutated_messages_do_not_panic(changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6)) {
            let ops = [node(PEER), key_value("name", "n", 1), key_value("d0", "", 3), node(3), set_max_version(2)];
            let mut message = gossip_message(SYN_ACK, &[&peer_digest(), &delta(&ops)]);
            for (index, byte) in changes {
                let index = index.index(message.len());
                message[index] = byte;
            }
            if inspect(&mut inspector(), &message).is_ok() {
                let _ = ChitchatMessage::deserialize(&mut message.as_slice());
            }
        }
    }
}
