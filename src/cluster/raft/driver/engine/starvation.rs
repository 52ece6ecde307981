//! Makes a starved leader fall silent, so that the others elect a new one before their leases end. Sans-io.
//!
//! A leader that runs for a moment now and then sends a heartbeat each time, which restarts the election timers. But a
//! lease takes it several steps, and so is granted too late.

use std::time::{Duration, Instant};

/// Watches the times at which a leader sends appends.
#[derive(Debug)]
pub(super) struct Starvation {
    /// A longer time between two appends is a pause of the process.
    pause_min: Duration,
    lease: Duration,
    last_append: Option<Instant>,
    last_pause: Option<Instant>,
}

impl Starvation {
    pub(super) fn new(pause_min: Duration, lease: Duration) -> Self {
        Self { pause_min, lease, last_append: None, last_pause: None }
    }

    /// Notes an append, and returns whether it must not be sent. `outlasts` says whether the leader's own lease has more
    /// than some time left.
    ///
    /// The silence begins when that lease has not been renewed for a third of its length, which leaves the rest for the
    /// election. It ends with that lease, so a leader that nobody can replace goes on.
    pub(super) fn withholds_append(&mut self, now: Instant, outlasts: impl Fn(Duration) -> bool) -> bool {
        if self.last_append.replace(now).is_some_and(|last| last + self.pause_min <= now) {
            self.last_pause = Some(now);
        }
        let was_paused = self.last_pause.is_some_and(|pause| now < pause + self.lease);
        was_paused && outlasts(Duration::ZERO) && !outlasts(self.lease * 2 / 3)
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    /// Whether each append is withheld, at these milliseconds after the last renewal of a lease of 3 s.
    fn withheld<const N: usize>(times: [u64; N]) -> [bool; N] {
        let start = clock::now();
        let lease = Duration::from_secs(3);
        let mut starvation = Starvation::new(Duration::from_millis(400), lease);
        times
            .map(Duration::from_millis)
            .map(|time| starvation.withholds_append(start + time, |left| time + left < lease))
    }

    #[test]
    fn a_paused_leader_is_silent_for_the_last_two_thirds_of_its_lease() {
        assert_eq!(withheld([0, 700, 1_400, 2_900, 3_100]), [false, false, true, true, false]);
    }

    #[test]
    fn a_leader_that_runs_waits_for_its_followers() {
        assert_eq!(withheld([0, 300, 600, 900, 1_200, 1_500]), [false; 6]);
    }
}
