//! The name of a message in the black boxes of all nodes.

use std::fmt;
use std::str::FromStr;

/// Bits of a tag. The remaining byte of a word is free for a step.
pub(super) const TAG_BITS: u32 = 56;
const MASK: u64 = (1 << TAG_BITS) - 1;
const DIGITS: usize = TAG_BITS as usize / 4;

/// The short id of a message, which users see. Every node derives the same tag from the cluster's message id, so tags
/// are neither sent nor stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(u64);

impl Tag {
    /// The tag of a message that is not recorded.
    pub const NONE: Self = Self(0);

    /// The tag of message `seq` of a node's incarnation. Consecutive messages get consecutive tags.
    #[inline]
    #[must_use]
    pub fn of(node: u128, incarnation: u64, seq: u64) -> Self {
        let first = mix(node as u64 ^ mix((node >> 64) as u64 ^ mix(incarnation)));
        Self::from_bits(first).plus(seq)
    }

    /// The tag with the low 56 of these bits.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits & MASK)
    }

    /// The tag as a number below 2 to the 56th.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Whether this is [`Tag::NONE`].
    #[must_use]
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }

    /// The tag of the message that is `count` after this one.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn plus(self, count: u64) -> Self {
        Self((self.0.wrapping_add(count) & MASK).max(1))
    }
}

/// The finalizer of SplitMix64.
#[inline]
fn mix(bits: u64) -> u64 {
    let bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0DIGITS$x}", self.0)
    }
}

/// A text is not a message id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message id must have {DIGITS} hexadecimal digits")]
pub struct TagError;

impl FromStr for Tag {
    type Err = TagError;

    fn from_str(text: &str) -> Result<Self, TagError> {
        let is_tag = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        u64::from_str_radix(text, 16).ok().filter(|_| is_tag).map(Self).ok_or(TagError)
    }
}

impl serde::Serialize for Tag {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for Tag {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases must agree on the tags.
    #[test]
    fn tags_are_stable_and_consecutive() {
        assert_eq!(Tag::of(1 << 100 | 7, 3, 1).to_string(), "0e654bd29110f4");
        assert_eq!(Tag::of(5, 3, 10).plus(1), Tag::of(5, 3, 11));
        assert_ne!(Tag::of(5, 3, 10), Tag::of(5, 4, 10));
    }

    #[test]
    fn only_fourteen_digits_are_a_tag() {
        assert_eq!("000000000000fF".parse(), Ok(Tag(255)));
        for text in ["", "ff", "+00000000000ff", "000000000000fff", "sensors/room/1"] {
            assert_eq!(text.parse::<Tag>(), Err(TagError), "{text}");
        }
    }
}
