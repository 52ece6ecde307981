//! The bytes of a chunk, which never leave the process. A record holds only its differences from the earlier records of
//! its chunk, so a chunk is read from its beginning and needs no other.
//!
//! | record | first byte | fields |
//! |---|---|---|
//! | a message | the `HAS_` flags | the flagged fields in the order of their bits, then the kept payload |
//! | steps of copies | [`CLIENT`] or [`PEER`] | time, name, and for each run its step, first tag and optional count |
//! | a renaming | [`RENAMED`] | time, old tag, new tag |
//!
//! A message without flags is like the previous one and has the next tag. Numbers are LEB128, and times and tags are
//! zigzag differences. A name is twice its length and its bytes, or twice the number of an earlier name plus one.

use flockmq_mqtt::message::Tag;

pub(super) const HAS_TIME: u8 = 1;
/// The form is the step, and a byte with the QoS and the `FORM_` flags.
pub(super) const HAS_FORM: u8 = 1 << 1;
pub(super) const HAS_TOPIC: u8 = 1 << 2;
pub(super) const HAS_PUBLISHER: u8 = 1 << 3;
pub(super) const HAS_TAG: u8 = 1 << 4;
/// The sizes are those of the whole payload and of its kept part.
pub(super) const HAS_SIZES: u8 = 1 << 5;

pub(super) const CLIENT: u8 = 0x80;
pub(super) const PEER: u8 = 0x81;
pub(super) const RENAMED: u8 = 0x82;

pub(super) const FORM_QOS: u8 = 0b11;
pub(super) const FORM_RETAIN: u8 = 1 << 2;
pub(super) const FORM_PUBLISHER: u8 = 1 << 3;

/// Flags beside the step of a run: the run has several tags, and another run follows.
pub(super) const RUN_COUNTED: u8 = 1 << 6;
pub(super) const RUN_CONTINUED: u8 = 1 << 7;

/// A bound on a record with one run, without its names and payload.
pub(super) const RECORD_BYTES_MAX: usize = 64;

const SERIES_BITS: u32 = 4;

/// The last tags of several series. The tags of one node are close together, and far from those of other nodes.
#[derive(Debug, Default)]
pub(super) struct RecentTags([u64; 1 << SERIES_BITS]);

impl RecentTags {
    #[inline]
    pub(super) fn encode(&mut self, tag: Tag) -> u64 {
        let series = (tag.bits() >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SERIES_BITS);
        encode_difference(&mut self.0[series as usize], tag.bits()) << SERIES_BITS | series
    }

    #[inline]
    pub(super) fn decode(&mut self, number: u64) -> Tag {
        let series = number as usize % self.0.len();
        Tag::from_bits(decode_difference(&mut self.0[series], number >> SERIES_BITS))
    }
}

/// Moves `last` to `value`, and returns a number that is small if the two were close.
#[inline]
pub(super) fn encode_difference(last: &mut u64, value: u64) -> u64 {
    let difference = value.wrapping_sub(std::mem::replace(last, value)).cast_signed();
    ((difference << 1) ^ (difference >> 63)).cast_unsigned()
}

/// Reverses [`encode_difference`].
#[inline]
pub(super) fn decode_difference(last: &mut u64, number: u64) -> u64 {
    *last = last.wrapping_add((number >> 1) ^ (number & 1).wrapping_neg());
    *last
}

#[inline]
pub(super) fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while 0x80 <= number {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

#[inline]
pub(super) fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}
