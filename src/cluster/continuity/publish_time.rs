//! The time of a client's last publish, in the two bytes that a client has room for. Sans-io.
//!
//! The time is in seconds, and wraps after 18 hours. A publish of that age may be taken for a recent one, which costs its
//! client a reconnect.

/// The number of different times. 0 is left for a client that has never published.
const PERIOD_S: u32 = u16::MAX as u32;

/// The short form of a second since the node's start.
pub(super) fn shorten(second: u32) -> u16 {
    (second % PERIOD_S) as u16 + 1
}

/// The seconds from `first` through `last`.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishSpan {
    pub(super) first: u32,
    pub(super) last: u32,
}

impl PublishSpan {
    /// Whether a time from [`crate::ContinuityDriver::note_publish`] may be in this span.
    #[must_use]
    pub fn contains(self, time: u16) -> bool {
        let after_first = (u32::from(time) + PERIOD_S - u32::from(shorten(self.first))) % PERIOD_S;
        time != 0 && after_first <= self.last.saturating_sub(self.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_contains_its_seconds_across_the_wrap() {
        for first in [1, 100, PERIOD_S - 3, 7 * PERIOD_S] {
            let span = PublishSpan { first, last: first + 5 };
            let contained = (first - 1..first + 9).filter(|second| span.contains(shorten(*second)));
            assert_eq!(contained.collect::<Vec<_>>(), Vec::from_iter(first..=first + 5));
            assert!(!span.contains(0));
        }
        assert!((1..=u16::MAX).all(|time| PublishSpan { first: 9, last: 9 + PERIOD_S }.contains(time)));
    }
}
