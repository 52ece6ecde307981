//! Limits the rate at which a listener admits new connections. Sans-io: time is an argument.
//!
//! When all clients of a failed node reconnect at once, admitting them at a sustainable rate is faster for
//! all of them than interleaving their handshakes, and leaves time for existing clients and peers. A
//! connection is admitted at once within a burst of one second's worth, or delayed if its turn comes soon.
//! Otherwise it is refused with a retry delay, which is staggered across clients.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

/// Longest retry delay, before jitter.
const AWAY_MAX: Duration = Duration::from_secs(30);

/// The decision for a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// Admit now.
    Now,
    /// Admit at this time, and do no work for the connection until then.
    At(Instant),
    /// Refuse; a retry after this delay is likely to succeed.
    Busy(Duration),
}

/// The connect rate limiter of one listener.
#[derive(Debug)]
pub(super) struct Gate {
    /// Time between two admissions.
    interval: Duration,
    /// Longest delay before a connection is refused instead.
    wait_max: Duration,
    /// The time at which all granted turns would be used up, at one per interval.
    used_until: Option<Instant>,
    /// The corresponding time for refused clients, whose retries are scheduled after the granted turns.
    away_until: Option<Instant>,
}

impl Gate {
    /// Admits `rate` connections per second.
    pub(super) fn new(rate: NonZeroU32, wait_max: Duration) -> Self {
        let interval = Duration::from_secs(1) / rate.get();
        Self { interval, wait_max, used_until: None, away_until: None }
    }

    /// Decides on a new connection. `chance` is a random number that adds jitter to the retry delay.
    pub(super) fn arrive(&mut self, now: Instant, chance: u32) -> Turn {
        const BURST: Duration = Duration::from_secs(1);
        let used_until = self.used_until.map_or(now, |at| at.max(now)) + self.interval;
        // After an idle period, a burst of one second's worth is admitted at once.
        let wait = used_until.saturating_duration_since(now).saturating_sub(BURST);
        if wait <= self.wait_max {
            self.used_until = Some(used_until);
            return if wait.is_zero() { Turn::Now } else { Turn::At(now + wait) };
        }
        let behind = now + wait;
        let away_until = self.away_until.map_or(behind, |at| at.max(behind)) + self.interval;
        let away = away_until.saturating_duration_since(now).min(AWAY_MAX);
        if away < AWAY_MAX {
            self.away_until = Some(away_until);
        }
        // Add up to 50% jitter, since clients may have started their timers at the same moment.
        Turn::Busy(away + away.mul_f64(f64::from(chance) / f64::from(u32::MAX) / 2.0))
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;
    use proptest::prelude::*;

    use super::*;

    fn gate(rate: u32, wait_ms: u64) -> Gate {
        Gate::new(NonZeroU32::new(rate).expect("a test's rate is not zero"), Duration::from_millis(wait_ms))
    }

    #[test]
    fn connect_rate_admits_a_burst_then_delays_then_refuses() {
        let start = clock::now();
        let ms = Duration::from_millis;
        let mut gate = gate(10, 300);
        for _ in 0..10 {
            assert_eq!(gate.arrive(start, 0), Turn::Now);
        }
        for n in 1..=3 {
            assert_eq!(gate.arrive(start, 0), Turn::At(start + ms(100 * n)));
        }
        assert_eq!(gate.arrive(start, 0), Turn::Busy(ms(500)));
        assert_eq!(gate.arrive(start, 0), Turn::Busy(ms(600)), "behind the one before");
        assert_eq!(gate.arrive(start, u32::MAX), Turn::Busy(ms(1_050)), "and later by chance");
        assert_eq!(gate.arrive(start + ms(100), 0), Turn::At(start + ms(400)), "a turn is used up");
        assert_eq!(gate.arrive(start + ms(10_000), 0), Turn::Now);
    }

    #[test]
    fn retry_delay_is_bounded() {
        let (start, mut gate) = (clock::now(), gate(1, 0));
        for _ in 0..1_000 {
            if let Turn::Busy(away) = gate.arrive(start, u32::MAX) {
                assert!(away <= AWAY_MAX.mul_f64(1.5), "{away:?}");
            }
        }
        assert_eq!(gate.arrive(start, 0), Turn::Busy(AWAY_MAX));
    }

    proptest! {
        /// For any arrival pattern and any interval, admissions do not exceed the rate plus one second's
        /// worth.
        #[test]
        fn admissions_never_exceed_the_connect_rate_plus_one_burst(
            rate in 1..2_000_u32,
            wait_ms in 0..3_000_u64,
            pauses in prop::collection::vec(0..5_000_000_u64, 1..400),
        ) {
            let start = clock::now();
            let mut gate = gate(rate, wait_ms);
            let mut now = start;
            let mut entered = Vec::new();
            for pause in pauses {
                now += Duration::from_nanos(pause);
                match gate.arrive(now, 0) {
                    Turn::Now => entered.push(now),
                    Turn::At(at) => {
                        prop_assert!(now <= at && at <= now + Duration::from_millis(wait_ms));
                        entered.push(at);
                    }
                    Turn::Busy(away) => prop_assert!(Duration::from_millis(wait_ms) <= away),
                }
            }
            prop_assert!(entered.is_sorted(), "in the order in which they came");
            for (n, last) in entered.iter().enumerate() {
                for (count, first) in entered[..=n].iter().rev().enumerate() {
                    // An interval is cut to whole nanoseconds, so a few more pass than the rate says.
                    let most = (last.duration_since(*first).as_secs_f64() + 1.0) * f64::from(rate) * 1.001;
                    prop_assert!((count as f64) < most + 1.0, "{count} of {most}");
                }
            }
        }
    }
}
