//! Decides when missing replicas are worth a log line. Sans-io.

use std::time::{Duration, Instant};

/// Follows whether this node's sessions have fewer replicas than they should.
#[derive(Debug, Default)]
pub(in crate::standby) struct Shortfall {
    since: Option<Instant>,
    is_reported: bool,
}

impl Shortfall {
    /// Notes that all replicas are there. Returns true if their lack has been reported.
    pub(in crate::standby) fn on_complete(&mut self) -> bool {
        std::mem::take(self).is_reported
    }

    /// Notes that replicas are missing. Returns true once, when that has lasted for `timeout` and `may_report` is set.
    pub(in crate::standby) fn on_missing(
        &mut self,
        now: Instant,
        timeout: Duration,
        may_report: bool,
    ) -> bool {
        let is_due = *self.since.get_or_insert(now) + timeout <= now && may_report && !self.is_reported;
        self.is_reported |= is_due;
        is_due
    }

    pub(in crate::standby) fn is_reported(&self) -> bool {
        self.is_reported
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[test]
    fn only_a_lasting_shortfall_and_its_end_are_reported() {
        let mut shortfall = Shortfall::default();
        let start = clock::now();
        assert!(!shortfall.on_missing(start, TIMEOUT, true));
        assert!(!shortfall.on_complete(), "a standby was replaced in time");

        assert!(!shortfall.on_missing(start + TIMEOUT, TIMEOUT, true));
        assert!(!shortfall.on_missing(start + 2 * TIMEOUT, TIMEOUT, false));
        assert!(shortfall.on_missing(start + 2 * TIMEOUT, TIMEOUT, true));
        assert!(!shortfall.on_missing(start + 3 * TIMEOUT, TIMEOUT, true) && shortfall.is_reported());
        assert!(shortfall.on_complete() && !shortfall.is_reported());
    }
}
