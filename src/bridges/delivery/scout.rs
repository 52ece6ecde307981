//! Decides when the queue behind the window is read, and which of its messages are fetched. Sans-io.

use std::time::{Duration, Instant};

use super::Errand;
use super::look_ahead::{LookAhead, Run};
use crate::policy::Policy;

/// The pause after a look that has reached the end of the queue, or a limit.
const PAUSE: Duration = Duration::from_millis(100);
/// The time for which a look at the end of the queue counts as knowing all its lanes.
const COMPLETE_FOR: Duration = Duration::from_secs(1);
/// Most messages beyond the window.
const AHEAD_MAX: usize = 2_048;
/// The bytes in the worker's memory from which nothing is fetched ahead.
const BYTES_MAX: usize = 64 << 20;

pub(super) struct Scout {
    /// The number of events that the session delivers by itself.
    window: usize,
    ahead: LookAhead,
    /// The positions that are to be fetched.
    chosen: Vec<u64>,
    is_busy: bool,
    /// The end of the pause: for all reads, and for those at the frontier.
    paused_until: Option<Instant>,
    frontier_at: Option<Instant>,
    completed_at: Option<Instant>,
}

impl Scout {
    pub(super) fn new(window: usize) -> Self {
        Self {
            window,
            ahead: LookAhead::default(),
            chosen: Vec::new(),
            is_busy: false,
            paused_until: None,
            frontier_at: None,
            completed_at: None,
        }
    }

    /// Whether each lane of the queue has had its chance to send.
    pub(super) fn is_complete(&self, now: Instant) -> bool {
        self.completed_at.is_some_and(|at| now < at + COMPLETE_FOR)
    }

    pub(super) fn errand<T>(
        &mut self,
        now: Instant,
        policy: &Policy<T>,
        has_backlog: impl FnOnce() -> bool,
    ) -> Option<Errand> {
        if !self.chosen.is_empty() {
            return Some(Errand::Fetch(std::mem::take(&mut self.chosen)));
        }
        if self.is_busy || self.paused_until.is_some_and(|until| now < until) || !policy.is_starved(now) {
            return None;
        }
        if self.room(policy) == 0 {
            self.paused_until = Some(now + PAUSE);
            return None;
        }
        let after =
            self.ahead.start(self.frontier_at.is_none_or(|at| at <= now), |route| policy.appetite(route))?;
        if !has_backlog() {
            self.begin_anew(now);
            return None;
        }
        self.is_busy = true;
        Some(Errand::Preview(after))
    }

    pub(super) fn on_previewed<T>(&mut self, now: Instant, run: &Run<'_>, policy: &Policy<T>) {
        let choice = self.ahead.choose(run, self.room(policy), |route| policy.appetite(route));
        self.paused_until = (choice.is_cut && choice.positions.is_empty()).then_some(now + PAUSE);
        if choice.is_complete {
            self.frontier_at = Some(now + PAUSE);
        }
        // Chosen messages are unknown to the policy until they arrive.
        if choice.is_complete && choice.positions.is_empty() {
            self.completed_at = Some(now);
        }
        (self.is_busy, self.chosen) = (!choice.positions.is_empty(), choice.positions);
    }

    pub(super) fn on_fetched(&mut self, now: Instant, is_fetched: bool) {
        self.is_busy = false;
        if !is_fetched {
            self.begin_anew(now);
        }
    }

    /// A message that is queued behind a full window wakes nobody, so a starved worker looks now and then.
    pub(super) fn deadline<T>(&self, now: Instant, policy: &Policy<T>) -> Option<Instant> {
        let pauses = [self.paused_until, self.frontier_at].into_iter().flatten();
        pauses.filter(|at| now < *at).min().filter(|_| !self.is_busy && policy.is_starved(now))
    }

    fn room<T>(&self, policy: &Policy<T>) -> usize {
        let (len, bytes) = policy.load();
        if bytes < BYTES_MAX { (self.window + AHEAD_MAX).saturating_sub(len) } else { 0 }
    }

    fn begin_anew(&mut self, now: Instant) {
        (self.ahead, self.paused_until) = (LookAhead::default(), Some(now + PAUSE));
    }
}
