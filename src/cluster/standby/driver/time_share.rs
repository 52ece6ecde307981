//! Gives half of a thread's time to a job on which clients are waiting.
//!
//! With one slice per turn, the job would get less the more clients keep asking for its result.

use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::now;

use crate::settings::Settings;

/// `cluster.heartbeat_interval` divided by this is the longest turn.
const TURNS_PER_HEARTBEAT: u32 = 5;

/// The turns of one job.
pub(super) struct TimeShare {
    turn_max: Duration,
    turn_ends_at: Instant,
}

impl TimeShare {
    pub(super) fn new(settings: &Settings) -> Self {
        Self { turn_max: settings.heartbeat_interval / TURNS_PER_HEARTBEAT, turn_ends_at: now() }
    }

    /// Call between two slices. Lets other tasks run once the job has worked as long as they did last time.
    pub(super) async fn after_slice(&mut self) {
        let yielded_at = now();
        if self.turn_ends_at <= yielded_at {
            tokio::task::yield_now().await;
            let back_at = now();
            self.turn_ends_at = back_at + (back_at - yielded_at).min(self.turn_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    const SLICE: Duration = Duration::from_millis(10);

    /// Runs a slice. Returns true if the job then yields, in which case the other tasks take this time.
    async fn yields(share: &mut TimeShare, others: Duration) -> bool {
        tokio::time::advance(SLICE).await;
        let mut after = pin!(share.after_slice());
        let has_yielded = after.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending();
        if has_yielded {
            tokio::time::advance(others).await;
            after.await;
        }
        has_yielded
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_is_as_long_as_that_of_the_others_up_to_the_limit() {
        for (others, expected) in [(0, 1), (4, 4), (1_000, 10)] {
            let mut share = TimeShare { turn_max: 10 * SLICE, turn_ends_at: now() };
            assert!(yields(&mut share, others * SLICE).await);
            let mut slices = 1;
            while !yields(&mut share, others * SLICE).await {
                slices += 1;
            }
            assert_eq!(slices, expected);
        }
    }
}
