//! The limit on failed logins of each address. Sans-io.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_runtime::net::places::Source;

/// Most failures of one address within a window.
pub(crate) const FAILURES_MAX: u32 = 10;
/// The length of a window, which begins with a failure.
const WINDOW: Duration = Duration::from_secs(60);
const SOURCES_MAX: usize = 10_000;

/// The failures of each address in its current window, and the end of that window.
#[derive(Debug, Default)]
pub(crate) struct FailedLogins(BTreeMap<Source, (u32, Instant)>);

impl FailedLogins {
    /// The time until the address may try again; `None` if it may now.
    pub(crate) fn lockout(&self, now: Instant, source: Source) -> Option<Duration> {
        let (failures, end) = self.0.get(&source)?;
        (FAILURES_MAX <= *failures && now < *end).then(|| *end - now)
    }

    /// Counts a failure. Returns the number of failures in the address's window.
    pub(crate) fn on_failure(&mut self, now: Instant, source: Source) -> u32 {
        let current = self.0.remove(&source).filter(|(_, end)| now < *end);
        if SOURCES_MAX <= self.0.len() {
            self.make_room(now);
        }
        let (earlier, end) = current.unwrap_or((0, now + WINDOW));
        let failures = earlier.saturating_add(1);
        self.0.insert(source, (failures, end));
        failures
    }

    /// Forgets the windows that have ended or, if there are none, the address with the fewest failures.
    fn make_room(&mut self, now: Instant) {
        self.0.retain(|_, (_, end)| now < *end);
        let mildest = self.0.iter().min_by_key(|(_, window)| **window).map(|(source, _)| *source);
        if let Some(source) = mildest.filter(|_| SOURCES_MAX <= self.0.len()) {
            self.0.remove(&source);
        }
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
    fn an_address_is_locked_out_from_its_tenth_failure_to_the_end_of_the_minute() {
        let (mut failed, start) = (FailedLogins::default(), clock::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        for failures in 1..=FAILURES_MAX {
            assert_eq!(failed.lockout(at(20), source(1)), None);
            assert_eq!(failed.on_failure(at(u64::from(failures) - 1), source(1)), failures);
        }
        assert_eq!(failed.lockout(at(20), source(1)), Some(Duration::from_secs(40)));
        assert_eq!(failed.lockout(at(20), source(2)), None);
        assert_eq!(failed.lockout(at(60), source(1)), None);
        assert_eq!(failed.on_failure(at(60), source(1)), 1);
    }

    #[test]
    fn other_addresses_neither_grow_the_table_nor_end_a_lockout() {
        let (mut failed, now) = (FailedLogins::default(), clock::now());
        (0..FAILURES_MAX).for_each(|_| _ = failed.on_failure(now, source(0)));
        (1..SOURCES_MAX as u32 + 100).for_each(|number| _ = failed.on_failure(now, source(number)));
        assert_eq!(failed.0.len(), SOURCES_MAX);
        assert_eq!(failed.lockout(now, source(0)), Some(WINDOW));
    }
}
