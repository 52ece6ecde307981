//! The schedule of a paced load: all publishers have the same interval, and each has a random phase.
//!
//! A thread wakes the publishers. Tokio's timers fire once a millisecond, so they would send the messages in batches,
//! which cost a broker less than those of independent devices.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::now;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;

/// The shortest time between two wake-ups of a publisher. At higher rates it sends several messages at once.
const ROUND_MIN: Duration = Duration::from_micros(100);

/// The times at which one publisher sends.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    first: Instant,
    interval: Duration,
    /// Notified when a message is due.
    pub(super) on_due: Arc<Notify>,
}

impl Schedule {
    /// One schedule for each publisher, for a total of `rate` messages a second. Every run has the same phases.
    pub(super) fn spread(start: Instant, publishers: u32, rate: u64) -> Vec<Self> {
        let interval = Duration::from_secs(publishers.into()).div_f64(rate as f64);
        let mut random = StdRng::seed_from_u64(0);
        let schedule =
            |_| Self { first: start + interval.mul_f64(random.random()), interval, on_due: Arc::default() };
        (0..publishers).map(schedule).collect()
    }

    /// The time of a message, counted from 0.
    pub(super) fn due(&self, number: u64) -> Instant {
        self.first + self.interval.mul_f64(number as f64)
    }

    /// The number of messages that are due before `end`.
    pub(super) fn count_before(&self, end: Instant) -> u64 {
        end.saturating_duration_since(self.first).as_nanos().div_ceil(self.interval.as_nanos()) as u64
    }
}

/// Starts the thread that notifies the schedules until `end`.
pub(super) fn start(mut schedules: Vec<Schedule>, end: Instant) -> std::io::Result<()> {
    let Some(round) = schedules.first().map(|it| it.interval.max(ROUND_MIN)) else { return Ok(()) };
    schedules.sort_by_key(|it| it.first);
    let pace = move || {
        let offsets = std::iter::successors(Some(Duration::ZERO), |offset| Some(*offset + round));
        let times = offsets.flat_map(|offset| schedules.iter().map(move |it| (it.first + offset, it)));
        for (due, schedule) in times.take_while(|(due, _)| *due < end + ROUND_MIN) {
            std::thread::sleep(due.saturating_duration_since(now()));
            schedule.on_due.notify_one();
        }
    };
    std::thread::Builder::new().name("pacer".to_owned()).spawn(pace).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phases_spread_the_messages_over_the_interval() {
        let start = now();
        let schedules = Schedule::spread(start, 5_000, 5_000);
        let due_within =
            |ms| schedules.iter().map(|it| it.count_before(start + Duration::from_millis(ms))).sum::<u64>();
        for tenth in 0..10 {
            let count = due_within(100 * tenth + 100) - due_within(100 * tenth);
            assert!((400..600).contains(&count), "{count} messages in tenth {tenth}");
        }
        assert_eq!(due_within(20_000), 100_000);
    }
}
