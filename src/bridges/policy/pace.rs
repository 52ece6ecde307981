//! Adapts the bytes in flight and the time limits to the link, so that a slow one is used and not given up.

use std::time::Duration;

/// The first window, which a link of 64 kbit/s carries within the default `timeout`.
const WINDOW_INITIAL: usize = 64 << 10;
/// The rate in bytes per second below which a link counts as dead.
const RATE_MIN: f64 = 1_000.0;
/// The bytes in flight from which the time of an answer says something about the rate.
const SAMPLE_BYTES_MIN: usize = 32 << 10;

pub(super) struct Pace {
    timeout: Duration,
    /// The bytes in flight from which no batch is begun.
    window: usize,
    flight: usize,
    /// The time that the target takes if nothing waits in front of a request.
    base: Option<Duration>,
    /// The latest rate, in bytes per second.
    rate: Option<f64>,
}

impl Pace {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, window: WINDOW_INITIAL, flight: 0, base: None, rate: None }
    }

    pub(super) fn window(&self) -> usize {
        self.window
    }

    pub(super) fn has_room(&self) -> bool {
        self.flight < self.window
    }

    pub(super) fn on_sent(&mut self, bytes: usize) {
        self.flight += bytes;
    }

    /// Call after the method for the batch's outcome.
    pub(super) fn on_ended(&mut self, bytes: usize) {
        self.flight -= bytes;
    }

    /// Sets the window to what the link carries in a third of `timeout`. A target that is slow even for a single record
    /// gains nothing from a smaller window, so its own time is always allowed.
    pub(super) fn on_answered(&mut self, took: Duration, was_alone: bool) {
        let base = self.base.filter(|_| !was_alone).map_or(took, |base| base.min(took));
        let (target, flight) = ((self.timeout / 3).max(base.mul_f64(1.25)), self.flight as f64);
        let fitting = (flight * target.div_duration_f64(took).min(2.0)) as usize;
        self.window = if took <= target { self.window.max(fitting) } else { self.window.min(fitting).max(1) };
        self.base = Some(base);
        if SAMPLE_BYTES_MIN <= self.flight {
            self.rate = Some(flight / took.as_secs_f64());
        }
    }

    pub(super) fn on_overloaded(&mut self) {
        self.window = self.window.min(self.flight / 2).max(1);
    }

    pub(super) fn on_timed_out(&mut self) {
        self.window = self.window.min(self.flight / 4).max(1);
    }

    /// `timeout`, or more for a large batch that the link has shown, or its timeouts suggest, to be too slow for.
    pub(super) fn time_limit(&self, bytes: usize, timeouts: u32) -> Duration {
        if bytes < SAMPLE_BYTES_MIN {
            return self.timeout;
        }
        let expected = self.rate.map_or(Duration::ZERO, |rate| time_at(rate / 2.0, bytes));
        let limit = self.timeout.max(expected).saturating_mul(1 << timeouts.min(16));
        limit.min(self.timeout + slowest(bytes))
    }
}

/// The time in which the slowest link that counts as alive carries these bytes.
pub(crate) fn slowest(bytes: usize) -> Duration {
    time_at(RATE_MIN, bytes)
}

fn time_at(rate: f64, bytes: usize) -> Duration {
    Duration::try_from_secs_f64(bytes as f64 / rate).unwrap_or_default()
}
