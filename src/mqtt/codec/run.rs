//! Runs: the packets directly behind a decoded one that are so like it that they need no decoding of their own.
//!
//! A run ends before any packet that is different, incomplete or wrong, and leaves it to [`decode`](super::decode).

use super::header::{PacketType, read_varint, varint_len};
use super::packet_id::PacketId;
use super::version::ProtocolVersion;

/// Limits on the packets behind the first. A run is one transaction, and passes backpressure as a whole.
const PACKETS_MAX: usize = 127;
const BYTES_MAX: usize = 32 << 10;

/// A decoded packet and the received bytes behind it, from which further packets may be taken.
pub struct Run<'a> {
    version: ProtocolVersion,
    packet_size_max: u32,
    first: &'a [u8],
    rest: &'a [u8],
    packets_taken: usize,
    bytes_taken: usize,
}

/// A PUBLISH with the flags, Topic Name and properties of the first of its run.
#[derive(Clone, Copy)]
pub struct Sequel<'a> {
    /// Packet Identifier: with QoS 1 and 2, not with QoS 0.
    pub packet_id: Option<PacketId>,
    /// Application Message.
    pub payload: &'a [u8],
}

/// The bytes that all PUBLISH packets of a run have in common. The fields include their lengths.
struct Pattern<'a> {
    first_byte: u8,
    has_id: bool,
    topic: &'a [u8],
    properties: &'a [u8],
}

impl<'a> Run<'a> {
    /// Begins a run with the frame `first`, which [`decode`](super::decode) has accepted.
    #[inline]
    #[must_use]
    pub fn new(version: ProtocolVersion, packet_size_max: u32, first: &'a [u8], rest: &'a [u8]) -> Self {
        let rest = &rest[..rest.len().min(BYTES_MAX)];
        Self { version, packet_size_max, first, rest, packets_taken: 0, bytes_taken: 0 }
    }

    /// The run of a packet that nothing follows.
    #[inline]
    #[must_use]
    pub fn single() -> Self {
        Self::new(ProtocolVersion::V5, 0, &[], &[])
    }

    /// The number of packets taken behind the first, and their bytes.
    #[inline]
    #[must_use]
    pub fn taken(&self) -> (usize, usize) {
        (self.packets_taken, self.bytes_taken)
    }

    /// Whether the first packet is a PUBLISH, and the next one a sequel of it.
    #[inline]
    #[must_use]
    pub fn has_sequel(&self) -> bool {
        self.rest.first() == self.first.first()
            && self.pattern().is_some_and(|pattern| self.sequel(&pattern).is_some())
    }

    /// Takes up to `max` sequels, until `accept` declines one.
    #[inline]
    pub(crate) fn take_sequels(
        &mut self,
        max: usize,
        mut accept: impl FnMut(Sequel<'a>) -> bool,
    ) -> Vec<Sequel<'a>> {
        let Some(pattern) = self.pattern() else { return Vec::new() };
        let max = max.min(PACKETS_MAX - self.packets_taken);
        let mut sequels = Vec::with_capacity(max.min(1 + self.rest.len() / self.first.len()));
        while sequels.len() < max
            && let Some((sequel, len)) = self.sequel(&pattern)
            && accept(sequel)
        {
            sequels.push(sequel);
            self.advance(len);
        }
        sequels
    }

    /// Takes the next packet if it is a PUBACK, PUBREC, PUBREL or PUBCOMP that reports success and has no properties.
    #[inline]
    pub(crate) fn take_acknowledgement(&mut self) -> Option<(PacketType, PacketId)> {
        let (&[first_byte, remaining, high, low], behind) = self.rest.split_first_chunk::<4>()?;
        let kinds = [PacketType::PubAck, PacketType::PubRec, PacketType::PubRel, PacketType::PubComp];
        let kind = kinds.into_iter().find(|kind| kind.first_byte() == first_byte)?;
        let is_plain = match (remaining, behind) {
            (2, _) => true,
            (3, [0, ..]) | (4, [0, 0, ..]) => self.version.has_properties(),
            _ => false,
        };
        if !is_plain || self.packets_taken == PACKETS_MAX {
            return None;
        }
        let id = PacketId::new(u16::from_be_bytes([high, low]))?;
        self.advance(2 + usize::from(remaining));
        Some((kind, id))
    }

    #[inline]
    fn advance(&mut self, len: usize) {
        self.rest = &self.rest[len..];
        self.packets_taken += 1;
        self.bytes_taken += len;
    }

    fn pattern(&self) -> Option<Pattern<'a>> {
        let (&first_byte, rest) = self.first.split_first()?;
        if first_byte >> 4 != PacketType::Publish as u8 {
            return None;
        }
        let body = &rest[read_varint(rest).ok()??.1..];
        let topic_len = usize::from(u16::from_be_bytes(*body.first_chunk()?));
        let (topic, rest) = body.split_at_checked(2 + topic_len)?;
        let has_id = first_byte & 0b0110 != 0;
        let rest = rest.get(if has_id { 2 } else { 0 }..)?;
        let (len, prefix_len) = if self.version.has_properties() { read_varint(rest).ok()?? } else { (0, 0) };
        Some(Pattern { first_byte, has_id, topic, properties: rest.get(..prefix_len + len as usize)? })
    }

    /// Returns the next packet and its size if it matches the pattern.
    #[inline]
    fn sequel(&self, pattern: &Pattern<'_>) -> Option<(Sequel<'a>, usize)> {
        let (&first_byte, rest) = self.rest.split_first()?;
        let (remaining, prefix_len) = read_varint(rest).ok()??;
        let len = 1 + prefix_len + remaining as usize;
        let is_sound = prefix_len == varint_len(remaining) && len <= self.packet_size_max as usize;
        if first_byte != pattern.first_byte || !is_sound {
            return None;
        }
        let mut body = self.rest.get(1 + prefix_len..len)?.strip_prefix(pattern.topic)?;
        let mut packet_id = None;
        if pattern.has_id {
            let (id, behind) = body.split_first_chunk::<2>()?;
            (packet_id, body) = (Some(PacketId::new(u16::from_be_bytes(*id))?), behind);
        }
        // The properties are usually one byte or none, for which a call of `memcmp` costs more than a loop.
        let (properties, payload) = body.split_at_checked(pattern.properties.len())?;
        let is_same = properties.iter().zip(pattern.properties).all(|(a, b)| a == b);
        is_same.then_some((Sequel { packet_id, payload }, len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Packet, PubAck, PubComp, PubRec, PubRel, Publish, Qos, ReasonCode, decode};

    const VERSIONS: [ProtocolVersion; 3] = [ProtocolVersion::V31, ProtocolVersion::V311, ProtocolVersion::V5];

    fn frame(version: ProtocolVersion, qos: Qos, payload: &[u8]) -> Vec<u8> {
        let packet_id = PacketId::new(7).filter(|_| qos != Qos::AtMostOnce);
        let mut publish = Publish { qos, packet_id, ..Publish::new("a/b", payload) };
        publish.properties.content_type = Some("text");
        let mut bytes = Vec::new();
        publish.encode(version, &mut bytes).unwrap();
        bytes
    }

    /// Every beginning of the frame, and the frame with every value of any one byte.
    fn variations(frame: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let changed =
            move |at: usize| (0..=255).map(move |byte| [&frame[..at], &[byte], &frame[at + 1..]].concat());
        (0..frame.len()).flat_map(changed).chain((0..frame.len()).map(move |len| frame[..len].to_vec()))
    }

    #[test]
    fn sequel_is_what_the_decoder_makes_of_its_bytes() {
        for version in VERSIONS {
            for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
                let (first, second) = (frame(version, qos, b"1"), frame(version, qos, b"two"));
                let Ok(Packet::Publish(model)) = decode(version, &first) else { panic!("no PUBLISH") };
                assert!(Run::new(version, u32::MAX, &first, &second).has_sequel());
                for next in variations(&second) {
                    let mut run = Run::new(version, u32::MAX, &first, &next);
                    for Sequel { packet_id, payload } in run.take_sequels(1, |_| true) {
                        let expected = Packet::Publish(Publish { packet_id, payload, ..model.clone() });
                        assert_eq!(decode(version, &next[..run.taken().1]).unwrap(), expected);
                    }
                }
            }
        }
    }

    #[test]
    fn acknowledgement_is_what_the_decoder_makes_of_its_bytes() {
        for version in VERSIONS {
            let mut count = 0;
            for next in variations(&[0x40, 2, 0, 1, 0, 0]).chain(variations(&[0x62, 4, 0, 1, 0, 0])) {
                let mut run = Run::new(version, u32::MAX, &[], &next);
                let Some((kind, id)) = run.take_acknowledgement() else { continue };
                let expected = match kind {
                    PacketType::PubAck => Packet::PubAck(PubAck::new(id, ReasonCode::Success)),
                    PacketType::PubRec => Packet::PubRec(PubRec::new(id, ReasonCode::Success)),
                    PacketType::PubRel => Packet::PubRel(PubRel::new(id, ReasonCode::Success)),
                    _ => Packet::PubComp(PubComp::new(id, ReasonCode::Success)),
                };
                assert_eq!(decode(version, &next[..run.taken().1]).unwrap(), expected);
                count += 1;
            }
            assert!(500 < count, "{count}");
        }
    }

    #[test]
    fn run_ends_at_each_of_its_limits() {
        let check = |payload_len: usize, packet_size_max, max, expected| {
            let first = frame(ProtocolVersion::V5, Qos::AtMostOnce, b"");
            let next = frame(ProtocolVersion::V5, Qos::AtMostOnce, &vec![0; payload_len]);
            let rest = next.repeat(200);
            let mut run = Run::new(ProtocolVersion::V5, packet_size_max, &first, &rest);
            assert_eq!(run.take_sequels(max, |_| true).len(), expected);
            assert_eq!(run.taken(), (expected, expected * next.len()));
        };
        check(10, u32::MAX, 5, 5);
        check(10, u32::MAX, 1_000, PACKETS_MAX);
        check(10_000, u32::MAX, 1_000, 3);
        check(100, 100, 1_000, 0);
    }
}
