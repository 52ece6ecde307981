//! The state of a worker's connections, and its lines in the log.

use std::time::{Duration, Instant};

use flockmq_runtime::net::clock;
use flockmq_runtime::workers::WorkerStatus;
use flockmq_runtime::{info, warn};
use parking_lot::Mutex;

use crate::connector::{Rejection, printable};

/// Shortest time between two warnings of one kind from a worker.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// A direction with a connection of its own. A type with one connection reports it as `Out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Towards the other system.
    Out,
    /// From the other system.
    In,
}

/// The outcomes of a worker's attempts.
#[derive(Debug)]
pub struct Health {
    bridge: String,
    worker: u16,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Whether the last attempt in each direction has succeeded.
    outcomes: [Option<bool>; 2],
    /// Whether messages keep failing in each direction, whatever the connection does.
    stalls: [bool; 2],
    last_error: Option<String>,
    /// Whether the log's last word is that the worker is connected.
    is_announced: bool,
    failures: Warnings,
    rejections: Warnings,
}

impl State {
    fn is_connected(&self) -> bool {
        self.outcomes.contains(&Some(true))
            && !self.outcomes.contains(&Some(false))
            && self.stalls == [false; 2]
    }
}

#[derive(Debug, Default)]
struct Warnings {
    quiet_until: Option<Instant>,
    count: u64,
}

impl Warnings {
    /// Counts an occurrence. If a line is due, returns the number of occurrences since the last one.
    fn count(&mut self, now: Instant) -> Option<u64> {
        self.count += 1;
        if self.quiet_until.is_some_and(|until| now < until) {
            return None;
        }
        self.quiet_until = Some(now + WARNING_INTERVAL);
        Some(std::mem::take(&mut self.count))
    }
}

impl Health {
    pub(crate) fn new(bridge: String, worker: u16) -> Self {
        Self { bridge, worker, state: Mutex::default() }
    }

    /// Notes that the other system has answered.
    pub fn on_success(&self, direction: Direction) {
        self.change(|state| state.outcomes[direction as usize] = Some(true));
    }

    /// Notes a refusal, which shows that the other system is there but is no reason to announce that.
    pub(crate) fn on_answer(&self, direction: Direction) {
        self.state.lock().outcomes[direction as usize] = Some(true);
    }

    pub(crate) fn set_stalled(&self, direction: Direction, is_stalled: bool) {
        self.change(|state| state.stalls[direction as usize] = is_stalled);
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        if state.is_connected() && !std::mem::replace(&mut state.is_announced, true) {
            drop(state);
            info!(bridge = self.bridge, worker = self.worker, "bridge connected");
        }
    }

    /// Withdraws a failure, so that the other direction alone decides whether the worker is connected.
    pub(crate) fn on_recovery(&self, direction: Direction) {
        self.state.lock().outcomes[direction as usize] = None;
    }

    pub(crate) fn on_failure(&self, direction: Direction, error: &str) {
        self.state.lock().outcomes[direction as usize] = Some(false);
        self.on_error(error);
    }

    /// Shows and logs an error that says nothing about the connection.
    pub(crate) fn on_error(&self, error: &str) {
        let error = printable(error);
        let mut state = self.state.lock();
        state.last_error = Some(error.clone());
        if let Some(failures) = state.failures.count(clock::now()) {
            state.is_announced = false;
            drop(state);
            warn!(
                bridge = self.bridge,
                worker = self.worker,
                error,
                failures,
                "bridge failed and will retry"
            );
        }
    }

    pub(crate) fn on_rejection(&self, rejection: &Rejection) {
        let mut state = self.state.lock();
        // The cause of a continuing outage matters more.
        if !state.outcomes.contains(&Some(false)) {
            state.last_error = Some(format!("a message was rejected: {}", rejection.cause));
        }
        if let Some(messages) = state.rejections.count(clock::now()) {
            drop(state);
            warn!(bridge = self.bridge, error = rejection.cause, messages, "a bridge rejected a message");
        }
    }

    /// Forgets the connections of an earlier run.
    pub(crate) fn on_start(&self) {
        let mut state = self.state.lock();
        (state.outcomes, state.stalls) = ([None; 2], [false; 2]);
    }

    /// Whether the last attempt in this direction has succeeded; `None` before the first.
    #[must_use]
    pub fn outcome(&self, direction: Direction) -> Option<bool> {
        self.state.lock().outcomes[direction as usize]
    }

    pub(crate) fn status(&self) -> WorkerStatus {
        let state = self.state.lock();
        WorkerStatus { is_connected: state.is_connected(), last_error: state.last_error.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_does_not_hide_the_cause_of_an_outage() {
        let health = Health::new("graphs".to_owned(), 0);
        health.on_failure(Direction::Out, "no database");
        health.on_rejection(&Rejection::new("no field"));
        assert_eq!(health.status().last_error.as_deref(), Some("no database"));
        health.on_success(Direction::Out);
        health.on_rejection(&Rejection::new("no field"));
        assert_eq!(health.status().last_error.as_deref(), Some("a message was rejected: no field"));
    }
}
