//! A gauge with a limit, for node-wide totals.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};

use prometheus_client::metrics::gauge::Gauge;

/// A current amount and its limit.
#[derive(Debug, Default)]
pub struct Level {
    gauge: Gauge,
    max: AtomicI64,
    has_max: AtomicBool,
    /// The last result of [`fullness`]. Rarely written, so per-message readers find it in their CPU cache.
    fullness: AtomicU8,
}

/// The closeness of a level to its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fullness {
    /// Below three quarters of the limit.
    Low,
    /// At least three quarters of the limit.
    High,
    /// At or above the limit.
    Full,
}

impl Level {
    /// Sets the limit. Without one the level is unlimited.
    pub fn set_max(&self, max: usize) {
        self.max.store(i64::try_from(max).unwrap_or(i64::MAX), Ordering::Relaxed);
        self.has_max.store(true, Ordering::Release);
        self.add(0);
    }

    /// Adds a positive or negative amount.
    pub fn add(&self, change: i64) {
        let there = self.gauge.inc_by(change).saturating_add(change);
        if !self.has_max.load(Ordering::Acquire) {
            return;
        }
        // Concurrent updates may leave a stale result, which is off by no more than those changes.
        let fullness = fullness(there, self.max.load(Ordering::Relaxed)) as u8;
        if self.fullness.load(Ordering::Relaxed) != fullness {
            self.fullness.store(fullness, Ordering::Relaxed);
        }
    }

    /// The current amount.
    #[must_use]
    pub fn get(&self) -> i64 {
        self.gauge.get()
    }

    /// The closeness to the limit.
    #[must_use]
    #[inline]
    pub fn fullness(&self) -> Fullness {
        match self.fullness.load(Ordering::Relaxed) {
            0 => Fullness::Low,
            1 => Fullness::High,
            _ => Fullness::Full,
        }
    }

    /// Whether the amount is above three eighths of the limit, which is halfway to [`Fullness::High`].
    #[doc(hidden)]
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.has_max.load(Ordering::Acquire) && self.max.load(Ordering::Relaxed) / 8 * 3 < self.get()
    }

    /// An unlimited level that shows its amount in this gauge.
    pub(super) fn of(gauge: Gauge) -> Self {
        Self { gauge, ..Self::default() }
    }
}

fn fullness(there: i64, max: i64) -> Fullness {
    match there {
        there if max <= there => Fullness::Full,
        there if max - max / 4 <= there => Fullness::High,
        _ => Fullness::Low,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_high_from_three_quarters_of_its_limit_on() {
        let level = Level::default();
        level.add(i64::MAX);
        assert_eq!(level.fullness(), Fullness::Low, "without a limit");
        let level = Level::default();
        level.set_max(100);
        for (there, fullness) in [
            (0, Fullness::Low),
            (74, Fullness::Low),
            (75, Fullness::High),
            (100, Fullness::Full),
            (74, Fullness::Low),
        ] {
            level.add(there - level.get());
            assert_eq!(level.fullness(), fullness, "{there}");
        }
        level.set_max(74);
        assert_eq!(level.fullness(), Fullness::Full, "a new limit counts at once");
        let none = Level::default();
        none.set_max(0);
        assert_eq!(none.fullness(), Fullness::Full);
    }
}
