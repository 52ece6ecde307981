//! The limits on sending to a broker: a slow start after a failure, and the configured rate. Sans-io.

use std::time::Instant;

use flockmq_runtime::net::backoff::Backoff;

use crate::pacer::Pacer;

/// A window that falls to one message after a failure, and doubles with each round trip.
pub(super) struct SlowStart {
    window: usize,
    backoff: Backoff,
    /// Set from a refusal until a message has been accepted after the pause.
    pub(super) paused_until: Option<Instant>,
}

impl SlowStart {
    pub(super) fn new(backoff: Backoff) -> Self {
        Self { window: usize::MAX, backoff, paused_until: None }
    }

    pub(super) fn allows(&self, now: Instant, inflight: usize) -> bool {
        inflight < self.window && !self.is_paused(now)
    }

    /// Notes that the broker is full. Returns whether a new pause begins.
    pub(super) fn on_refused(&mut self, now: Instant) -> bool {
        self.window = 1;
        let is_new = !self.is_paused(now);
        if is_new {
            self.paused_until = Some(now + self.backoff.next_pause());
        }
        is_new
    }

    /// Notes that the broker has dealt with a message. Returns whether that ends a time of refusals.
    pub(super) fn on_settled(&mut self, now: Instant) -> bool {
        self.backoff.reset();
        if self.is_paused(now) {
            return false;
        }
        self.window = self.window.saturating_add(1);
        self.paused_until.take().is_some()
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }
}

/// `max_message_rate` for one message at a time.
pub(super) struct RateLimit {
    pacer: Pacer,
    /// The time from which the next message may pass.
    pub(super) booked: Option<Instant>,
}

impl RateLimit {
    pub(super) fn new(pacer: Pacer) -> Self {
        Self { pacer, booked: None }
    }

    pub(super) fn is_ready(&self, now: Instant) -> bool {
        self.booked.is_none_or(|start| start <= now)
    }

    pub(super) fn on_passed(&mut self, now: Instant) {
        self.booked = Some(self.pacer.end_of_next(now)).filter(|end| now < *end);
    }
}
