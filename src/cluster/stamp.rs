//! Timestamps that order conflicting writes from different nodes: the higher one wins everywhere.
//!
//! A timestamp is a hybrid logical clock value and a node id (Kulkarni et al., "Logical Physical Clocks and
//! Consistent Snapshots in Globally Distributed Databases", 2014). It follows the wall clock while clocks
//! agree, and exceeds every timestamp that its node has seen regardless of skew. A write therefore always
//! wins over the values that its node knew. Sans-io.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flockmq_mqtt::session_log;
use serde::{Deserialize, Serialize};

use super::node_id::NodeId;

/// Bits of the logical counter. When it overflows within a millisecond, the physical part runs ahead of the
/// clock.
const LOGICAL_BITS: u32 = 16;

/// Maximum accepted clock skew. A timestamp further ahead comes from a broken clock and would win
/// indefinitely.
pub const AHEAD_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);
/// A wall clock before this date predates the program, so it has not been set and cannot be used to measure
/// skew.
const SET_MS: u64 = 1_767_225_600_000; // The beginning of 2026.

/// A stamp is further ahead than [`AHEAD_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooFarAhead;

/// The time and node of a write. Ordered by time, then by node; unique per write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// Milliseconds since 1970 in the upper 48 bits, a logical counter in the lower 16.
    pub time: u64,
    /// The node that wrote it.
    pub node: NodeId,
}

impl From<session_log::Stamp> for Stamp {
    fn from(stamp: session_log::Stamp) -> Self {
        Self { time: stamp.time, node: NodeId::new(stamp.node) }
    }
}

impl Stamp {
    /// Milliseconds since 1970, as the writer's clock had them or a clock that it had heard of.
    #[must_use]
    pub fn unix_ms(self) -> u64 {
        self.time >> LOGICAL_BITS
    }
}

/// The text forms sort like the timestamps.
impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.time, self.node)
    }
}

/// One node's source of stamps.
#[derive(Debug)]
pub struct StampClock {
    node: NodeId,
    /// The time of the last stamp given or seen.
    last: AtomicU64,
}

impl StampClock {
    /// A clock that has seen nothing.
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self { node, last: AtomicU64::new(0) }
    }

    /// A stamp above all that were given and seen before, at this wall time.
    pub fn stamp(&self, unix_ms: u64) -> Stamp {
        let wall = unix_ms.saturating_mul(1 << LOGICAL_BITS);
        let next = |last: u64| wall.max(last.saturating_add(1));
        let last = self.last.try_update(Ordering::AcqRel, Ordering::Acquire, |last| Some(next(last)));
        // The closure never declines.
        let (Ok(last) | Err(last)) = last;
        Stamp { time: next(last), node: self.node }
    }

    /// A timestamp backdated by `ago`, for an event noticed late. Sorts below those issued since the event,
    /// and need not be unique.
    pub fn stamp_from(&self, unix_ms: u64, ago: Duration) -> Stamp {
        let Stamp { time, node } = self.stamp(unix_ms);
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX).saturating_mul(1 << LOGICAL_BITS);
        Stamp { time: time.saturating_sub(ago), node }
    }

    /// Advances the clock past another node's timestamp. Returns how far it is ahead of this node's wall
    /// time.
    ///
    /// # Errors
    /// The timestamp is too far ahead; the clock is unchanged.
    pub fn observe(&self, stamp: Stamp, unix_ms: u64) -> Result<Duration, TooFarAhead> {
        let ahead = Duration::from_millis(stamp.unix_ms().saturating_sub(unix_ms));
        if SET_MS <= unix_ms && AHEAD_MAX < ahead {
            return Err(TooFarAhead);
        }
        self.last.fetch_max(stamp.time, Ordering::AcqRel);
        Ok(ahead)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn clock(node: u128) -> StampClock {
        StampClock::new(NodeId::new(node))
    }

    #[test]
    fn stamps_follow_the_wall_clock() {
        let clock = clock(1);
        assert_eq!(clock.stamp(1_000).unix_ms(), 1_000);
        assert_eq!(clock.stamp(2_000).unix_ms(), 2_000);
    }

    #[test]
    fn a_clock_that_jumps_back_does_not_take_stamps_back() {
        let clock = clock(1);
        let before = clock.stamp(5_000);
        assert!(clock.stamp(10) > before);
    }

    #[test]
    fn new_timestamp_exceeds_every_observed_one() {
        let (fast, slow) = (clock(9), clock(1));
        let seen = fast.stamp(1_000_000);
        assert_eq!(slow.observe(seen, 400_000), Ok(Duration::from_secs(600)));
        assert!(slow.stamp(400_000) > seen);
    }

    #[test]
    fn timestamp_too_far_ahead_is_rejected() {
        let (broken, right) = (clock(9), clock(1));
        let year_ms = u64::try_from(AHEAD_MAX.as_millis()).unwrap();
        assert_eq!(right.observe(broken.stamp(SET_MS + year_ms), SET_MS), Ok(AHEAD_MAX));
        assert_eq!(right.observe(broken.stamp(SET_MS + year_ms + 1), SET_MS), Err(TooFarAhead));
        assert!(right.stamp(SET_MS).unix_ms() <= SET_MS + year_ms);
        // A machine without a battery begins in 1970: it cannot tell whose clock is wrong.
        assert_eq!(clock(2).observe(right.stamp(SET_MS), 0), Ok(Duration::from_millis(SET_MS + year_ms)));
    }

    #[test]
    fn backdated_timestamp_sorts_before_later_writes() {
        let (late, other) = (clock(1), clock(2));
        let since = other.stamp(3_000);
        assert!(late.stamp_from(5_000, Duration::from_secs(3)) < since);
        assert!(since < late.stamp_from(5_000, Duration::from_secs(1)));
        assert_eq!(late.stamp_from(5_000, Duration::MAX).time, 0);
    }

    #[test]
    fn node_id_breaks_timestamp_ties() {
        let (one, two) = (clock(1).stamp(7), clock(2).stamp(7));
        assert!(one < two);
        assert_eq!(one.time, two.time);
    }

    proptest! {
        #[test]
        fn every_stamp_is_above_those_before_it(times in proptest::collection::vec((any::<u64>(), any::<bool>()), 1..50)) {
            let (clock, other) = (clock(1), clock(2));
            let mut last = None;
            for (time, is_seen) in times {
                // Clocks stay below the year 10000.
                let time = time % (1 << 47);
                if is_seen {
                    let seen = other.stamp(time);
                    if clock.observe(seen, time).is_ok() {
                        last = last.max(Some(seen));
                    }
                } else {
                    let stamp = clock.stamp(time);
                    prop_assert!(last < Some(stamp));
                    last = Some(stamp);
                }
            }
        }
    }
}
