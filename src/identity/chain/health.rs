//! The circuit breaker of one source. Sans-io.
//!
//! Anybody can make requests fail, with names that the service cannot handle. So only the clients whose own requests
//! have failed are held back, and the first request of any other one is always made.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::cache::Digest;

/// Failures in a row after which a source is down.
const FAILURES_MAX: u32 = 5;
/// Time between the requests that are let through to a source that is down.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// A held client is also let through after this time for each of them, so that others cannot take all probes.
const TURN: Duration = Duration::from_millis(100);
/// Most clients that are held back.
const HELD_MAX: usize = 65_536;
/// Shortest time between two log lines about failures, with different causes and with the same one.
const LOG_PAUSE: Duration = Duration::from_secs(1);
const LOG_PAUSE_OF_REPEAT: Duration = Duration::from_secs(30);

/// The condition of a source, as its latest requests show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceState {
    /// No request has ended since the start or the last reload.
    Unused,
    /// The last request was answered.
    Up,
    /// The last request has failed.
    Failing,
    /// Five requests in a row have failed.
    Down,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    has_answered: bool,
    failures_in_row: u32,
    /// The clients that those failures were about, each with the time of its last request.
    failed: BTreeMap<Digest, Instant>,
    next_probe_at: Option<Instant>,
    pub(super) last_error: Option<(Instant, String)>,
    last_logged: Option<(Instant, String)>,
    is_outage_logged: bool,
}

impl Health {
    pub(super) fn state(&self) -> SourceState {
        match self.failures_in_row {
            0 if self.has_answered => SourceState::Up,
            0 => SourceState::Unused,
            FAILURES_MAX.. => SourceState::Down,
            _ => SourceState::Failing,
        }
    }

    /// Lets a request through, or returns the cause for which the source is down.
    pub(super) fn admit(&mut self, now: Instant, name: &Digest) -> Result<(), String> {
        let Some(probe_at) = self.next_probe_at else { return Ok(()) };
        let round = (TURN * self.failed.len() as u32).max(PROBE_PAUSE);
        let Some(asked_at) = self.failed.get_mut(name) else { return Ok(()) };
        if now < probe_at && now < *asked_at + round {
            return Err(self.last_error.as_ref().map(|(_, cause)| cause.clone()).unwrap_or_default());
        }
        (*asked_at, self.next_probe_at) = (now, Some(now + PROBE_PAUSE));
        Ok(())
    }

    /// Records an answer. Returns whether it ends an outage that was logged.
    pub(super) fn on_answer(&mut self) -> bool {
        (self.has_answered, self.failures_in_row, self.next_probe_at) = (true, 0, None);
        self.failed.clear();
        std::mem::take(&mut self.is_outage_logged)
    }

    /// Records a request without an answer.
    pub(super) fn on_failure(&mut self, now: Instant, name: &Digest) {
        if self.failed.len() < HELD_MAX {
            self.failed.entry(*name).or_insert(now);
        }
        self.failures_in_row = self.failures_in_row.saturating_add(1);
        if self.failures_in_row == FAILURES_MAX {
            self.next_probe_at = Some(now + PROBE_PAUSE);
        }
    }

    /// Records the cause of a failure or a bad answer. Returns whether it gets a log line.
    pub(super) fn note(&mut self, now: Instant, cause: &str) -> bool {
        self.last_error = Some((now, cause.to_owned()));
        let is_outage = 0 < self.failures_in_row;
        let is_due = self.last_logged.as_ref().is_none_or(|(at, logged)| {
            let is_repeat = logged == cause && is_outage == self.is_outage_logged;
            *at + if is_repeat { LOG_PAUSE_OF_REPEAT } else { LOG_PAUSE } <= now
        });
        if is_due {
            self.last_logged.clone_from(&self.last_error);
            self.is_outage_logged = is_outage;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    fn after_failures(now: Instant, names: &[u8]) -> Health {
        let mut health = Health::default();
        names.iter().for_each(|name| health.on_failure(now, &[*name; 32]));
        health
    }

    #[test]
    fn a_source_that_is_down_gets_one_probe_a_second_until_it_answers() {
        let now = clock::now();
        assert_eq!(after_failures(now, &[1, 2, 3, 4]).admit(now, &[9; 32]), Ok(()));
        let mut health = after_failures(now, &[1, 2, 3, 4, 9]);
        let admitted = [0, 999, 1_000, 1_001, 2_000]
            .map(|ms| health.admit(now + Duration::from_millis(ms), &[9; 32]).is_ok());
        assert_eq!((admitted, health.state()), ([false, false, true, false, true], SourceState::Down));
        health.on_answer();
        assert_eq!((health.admit(now, &[9; 32]), health.state()), (Ok(()), SourceState::Up));
    }

    #[test]
    fn failing_clients_lock_no_other_out_and_take_turns() {
        let now = clock::now();
        let mut health = after_failures(now, &Vec::from_iter(0..100));
        assert_eq!(health.admit(now, &[200; 32]), Ok(()));
        let mut admitted = |second, name| health.admit(now + second * PROBE_PAUSE, &[name; 32]).is_ok();
        let turns = [9, 10].map(|second| [admitted(second, 0), admitted(second, 1)]);
        assert_eq!(turns, [[true, false], [true, true]]);
    }

    #[test]
    fn the_failures_of_one_name_hold_back_only_that_name() {
        let now = clock::now();
        let mut health = after_failures(now, &[1; 8]);
        assert_eq!([1, 2].map(|name| health.admit(now, &[name; 32]).is_ok()), [false, true]);
        let mut health = after_failures(now, &[1, 2, 1, 2, 1, 2]);
        assert_eq!([1, 2, 3].map(|name| health.admit(now, &[name; 32]).is_ok()), [false, false, true]);
    }
}
