//! Decides when a node handles its events in batches, like the interrupt moderation of a network card.
//!
//! Thousands of clients with a message now and then cost a wake-up, a link write and a commit for each message. A short
//! delay lets many messages share them. It would also limit a client that waits for each response, so one such client
//! turns batching off.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use crate::net::clock::now;

/// Reads are counted in windows of this length.
const WINDOW_MS: u64 = 100;
/// With fewer active clients in a window, most batches would have one message.
const CLIENTS_MIN: u32 = 100;
/// A client with so many reads in a window may be waiting for each response. It must reach them despite batching.
const FAST_READS: u8 = 6;
/// The windows for which a fast client turns batching off.
const OFF_WINDOWS: u64 = 10;
/// A subscriber that acknowledges within so many batches spares the disk its message.
const BATCHES_PER_COMMIT: u32 = 5;

/// The default of `node.batch_interval`.
pub const BATCH_INTERVAL: Duration = Duration::from_millis(1);

/// One node's decision. The counts are estimates, so threads update them without a lock.
#[derive(Debug)]
pub struct Batching {
    interval: Duration,
    began: Instant,
    /// The latest window with a read, and the clients that were active in it.
    window: AtomicU64,
    clients: AtomicU32,
    /// Batching is on in the windows `on_from..on_until`.
    on_from: AtomicU64,
    on_until: AtomicU64,
}

/// The reads of one connection in its latest window, whose number wraps around.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadCount {
    window: u16,
    reads: u8,
}

impl Default for Batching {
    fn default() -> Self {
        Self::new(BATCH_INTERVAL)
    }
}

impl Batching {
    /// An interval of zero turns batching off.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        let (window, clients, on_from, on_until) = Default::default();
        Self { interval, began: now(), window, clients, on_from, on_until }
    }

    /// Counts a read from a client. `needs_responses` says whether a delay could limit the client's throughput.
    #[inline]
    pub fn on_read(&self, now: Instant, count: &mut ReadCount, needs_responses: impl FnOnce() -> bool) {
        if self.interval.is_zero() {
            return;
        }
        let window = self.window_at(now);
        if std::mem::replace(&mut count.window, window as u16) != window as u16 {
            // A new connection does not count, or a client that reconnects in a loop would look like many.
            if 0 < std::mem::take(&mut count.reads) {
                self.count_client(window);
            }
        }
        count.reads = count.reads % FAST_READS + 1;
        if count.reads == FAST_READS && self.on_from.load(Relaxed) < window + OFF_WINDOWS && needs_responses()
        {
            self.on_from.store(window + OFF_WINDOWS, Relaxed);
        }
    }

    fn count_client(&self, window: u64) {
        if self.window.load(Relaxed) < window {
            self.window.store(window, Relaxed);
            self.clients.store(0, Relaxed);
        }
        if self.clients.load(Relaxed) < CLIENTS_MIN && self.clients.fetch_add(1, Relaxed) + 1 == CLIENTS_MIN {
            self.on_until.store(window + 2, Relaxed);
        }
    }

    /// The time between two batches; `None` while each event is handled at once.
    #[must_use]
    #[inline]
    pub fn interval(&self) -> Option<Duration> {
        self.interval_at(now)
    }

    #[inline]
    fn interval_at(&self, clock: impl FnOnce() -> Instant) -> Option<Duration> {
        let on = self.on_from.load(Relaxed)..self.on_until.load(Relaxed);
        (!on.is_empty() && on.contains(&self.window_at(clock()))).then_some(self.interval)
    }

    /// The time for which commits and acknowledgements between nodes are collected. No delivery at QoS 0 or 1 waits for them.
    #[must_use]
    pub fn commit_interval(&self) -> Option<Duration> {
        self.interval().map(|interval| BATCHES_PER_COMMIT * interval)
    }

    /// Whether events are handled in batches at this time.
    #[must_use]
    #[inline]
    pub fn is_on(&self, now: Instant) -> bool {
        self.interval_at(|| now).is_some()
    }

    #[inline]
    fn window_at(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.began).as_millis() as u64 / WINDOW_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each of `clients` sends once a second for 3 s. Returns the milliseconds of the last second with batching.
    fn batched_ms(batching: &Batching, clients: usize, mut each_ms: impl FnMut(usize, Instant)) -> usize {
        let (mut counts, mut batched) = (vec![ReadCount::default(); clients], 0);
        for ms in 0..3_000 {
            let now = batching.began + Duration::from_millis(ms as u64);
            counts
                .iter_mut()
                .skip(ms % 1_000)
                .step_by(1_000)
                .for_each(|it| batching.on_read(now, it, || true));
            each_ms(ms, now);
            batched += usize::from(2_000 <= ms && batching.is_on(now));
        }
        batched
    }

    #[test]
    fn only_many_active_clients_turn_batching_on() {
        for (interval_ms, clients, expected) in [(1, 2_000, 1_000), (1, 99, 0), (0, 2_000, 0)] {
            let batching = Batching::new(Duration::from_millis(interval_ms));
            assert_eq!(batched_ms(&batching, clients, |_, _| {}), expected, "{clients} clients");
            assert_eq!(batching.interval_at(|| batching.began + Duration::from_millis(3_100)), None);
        }
    }

    #[test]
    fn fast_client_turns_batching_off_while_it_needs_responses() {
        for (needs_responses, until_ms, expected) in
            [(true, 3_000, 0), (true, 1_000, 1_000), (false, 3_000, 1_000)]
        {
            let (batching, mut count) = (Batching::default(), ReadCount::default());
            let fast = |ms, now| {
                if ms < until_ms && ms % 15 == 0 {
                    batching.on_read(now, &mut count, || needs_responses);
                }
            };
            assert_eq!(batched_ms(&batching, 2_000, fast), expected, "{needs_responses} until {until_ms}");
        }
    }

    #[test]
    fn reconnecting_client_is_no_fleet() {
        let batching = Batching::default();
        let reconnect =
            |_, now| (0..3).for_each(|_| batching.on_read(now, &mut ReadCount::default(), || true));
        assert_eq!(batched_ms(&batching, 0, reconnect), 0);
    }
}
