//! The range of protocol versions that one end of a link speaks, and what two ends have in common.

use std::fmt;

use crate::frame::FRAME_VERSION;

/// An inclusive range of versions. A peer may send `min` greater than `max`; such a range is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(super) min: u8,
    pub(super) max: u8,
}

impl Versions {
    /// The versions of this release: its own and the previous one, if any.
    pub(crate) const OURS: Self = Self::up_to(FRAME_VERSION);

    /// The versions of a release whose newest version is `max`.
    pub(crate) const fn up_to(max: u8) -> Self {
        let min = if max <= FIRST { FIRST } else { max - 1 };
        Self { min, max }
    }

    /// The version that both ends speak on their link: the highest that both know. Both come to the same one.
    pub(super) fn common(self, other: Self) -> Option<u8> {
        let (lowest, highest) = (self.min.max(other.min), self.max.min(other.max));
        (lowest <= highest).then_some(highest)
    }
}

/// The first version that was ever spoken.
const FIRST: u8 = 1;

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "{}", self.max)
        } else {
            write!(f, "{} to {}", self.min, self.max)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(one: (u8, u8), other: (u8, u8), expected: Option<u8>) {
        let versions = |(min, max)| Versions { min, max };
        assert_eq!(versions(one).common(versions(other)), expected);
        assert_eq!(versions(other).common(versions(one)), expected, "both ends come to the same");
    }

    #[test]
    fn two_ends_speak_the_highest_version_that_both_know() {
        check((1, 1), (1, 1), Some(1));
        check((1, 1), (1, 2), Some(1));
        check((1, 2), (1, 2), Some(2));
        check((1, 2), (2, 3), Some(2));
        check((1, 3), (2, 2), Some(2));
        check((1, 1), (2, 3), None);
        check((1, 2), (3, 4), None);
        check((1, 2), (2, 1), None);
        check((0, 255), (255, 255), Some(255));
    }

    #[test]
    fn a_release_speaks_its_own_version_and_the_one_before() {
        let check = |max, min, text: &str| {
            let versions = Versions::up_to(max);
            assert_eq!((versions, versions.to_string().as_str()), (Versions { min, max }, text));
        };
        check(1, 1, "1");
        check(2, 1, "1 to 2");
        check(3, 2, "2 to 3");
    }
}
