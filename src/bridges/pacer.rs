//! Spaces messages evenly, for `max_message_rate`.

use std::time::{Duration, Instant};

use flockmq_runtime::net::clock;
use parking_lot::Mutex;

use crate::settings::BridgeSettings;

/// The time whose messages may be sent at once.
const BURST: Duration = Duration::from_millis(100);
/// The lateness of timers that does not lower the rate.
const SLACK: Duration = Duration::from_millis(5);

/// One worker's share of the rate in one direction.
#[derive(Debug)]
pub struct Pacer {
    /// The time for one message; zero without a limit.
    interval: Duration,
    next: Mutex<Option<Instant>>,
}

impl Pacer {
    /// Divides the bridge's rate among its workers.
    #[must_use]
    pub fn new(settings: &BridgeSettings) -> Self {
        let interval = Duration::from_secs(settings.workers.into()).checked_div(settings.message_rate_max);
        Self { interval: interval.unwrap_or_default(), next: Mutex::default() }
    }

    /// Most messages that should be sent at once.
    #[must_use]
    pub fn burst_max(&self) -> usize {
        let count = BURST.as_nanos().checked_div(self.interval.as_nanos());
        count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX).max(1)
    }

    /// Books `count` messages, and returns the time from which they may be sent.
    pub fn reserve(&self, now: Instant, count: usize) -> Instant {
        let mut next = self.next.lock();
        let start = next.filter(|next| now <= *next + SLACK).unwrap_or(now);
        *next = Some(start + self.interval.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX)));
        start
    }

    /// Books one message, and returns the time from which the next may be sent.
    pub(crate) fn end_of_next(&self, now: Instant) -> Instant {
        if self.interval.is_zero() { now } else { self.reserve(now, 1) + self.interval }
    }

    /// Waits until `count` messages may be sent.
    pub async fn admit(&self, count: usize) {
        let now = clock::now();
        let start = self.reserve(now, count);
        if now < start {
            tokio::time::sleep_until(start.into()).await;
        }
    }
}
