//! The growing pause before a wrong password is refused. Sans-io.
//!
//! Failures count by source, so other user names do not shorten the pause. Only refusals wait: a device with the right password
//! may share its address with one that keeps failing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_runtime::net::places::Source;

/// Failures that are answered at once: people mistype.
const FREE_FAILURES: u32 = 3;
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// Well below the connect timeouts of client libraries, so that a device still learns why it is refused.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A source starts over after this time without a failure.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
const SOURCES_MAX: usize = 10_000;

/// Recent failures of each source: their number and the time of the last one.
#[derive(Debug, Default)]
pub(super) struct LoginBackoff(BTreeMap<Source, (u32, Instant)>);

impl LoginBackoff {
    /// Counts a failure and returns the pause before its refusal.
    pub(super) fn on_failure(&mut self, now: Instant, source: Source) -> Duration {
        let recent = self.0.remove(&source).filter(|(_, last)| now < *last + FORGOTTEN_AFTER);
        let earlier = recent.map_or(0, |(failures, _)| failures);
        if SOURCES_MAX <= self.0.len() {
            self.0.pop_first();
        }
        self.0.insert(source, (earlier.saturating_add(1), now));
        let Some(doublings) = earlier.checked_sub(FREE_FAILURES) else { return Duration::ZERO };
        PAUSE_MIN.saturating_mul(2_u32.saturating_pow(doublings)).min(PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use flockmq_runtime::net::clock;

    use super::*;

    fn source(number: u32) -> Source {
        Source::of(Ipv4Addr::from_bits(number).into())
    }

    #[test]
    fn login_backoff_doubles_for_one_source_and_ends_after_a_quiet_minute() {
        let (mut backoff, now) = (LoginBackoff::default(), clock::now());
        let pauses: Vec<u128> = (0..100).map(|_| backoff.on_failure(now, source(1)).as_millis()).collect();
        assert_eq!(pauses[..9], [0, 0, 0, 25, 50, 100, 200, 400, 800]);
        assert_eq!(pauses[9..], [1_000; 91]);
        assert_eq!(backoff.on_failure(now, source(2)), Duration::ZERO);
        assert_eq!(backoff.on_failure(now + FORGOTTEN_AFTER, source(1)), Duration::ZERO);
    }

    #[test]
    fn login_backoff_remembers_a_bounded_number_of_sources() {
        let (mut backoff, now) = (LoginBackoff::default(), clock::now());
        for number in 0..2 * SOURCES_MAX as u32 {
            backoff.on_failure(now, source(number));
        }
        assert_eq!(backoff.0.len(), SOURCES_MAX);
    }
}
