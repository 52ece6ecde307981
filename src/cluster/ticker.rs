//! The pace of the cluster's periodic checks, which is slower while none of them has anything to time.
//!
//! A missed call of [`Ticker::on_activity`] can only delay a timeout.

use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::{now, until_multiple};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

/// Times the checks of all features.
pub(crate) struct Ticker {
    idle_period: Duration,
    /// The time without activity after which the node is idle.
    idle_after: Duration,
    active_at: Mutex<Instant>,
    activated: Notify,
}

impl Ticker {
    pub(crate) fn new(idle_period: Duration, idle_after: Duration) -> Self {
        Self { idle_period, idle_after, active_at: Mutex::new(now()), activated: Notify::new() }
    }

    /// Notes an event that may have started a timeout.
    pub(crate) fn on_activity(&self) {
        let now = now();
        if std::mem::replace(&mut *self.active_at.lock(), now) + self.idle_after <= now {
            self.activated.notify_waiters();
        }
    }

    /// Waits for `period`, or longer on an idle node. Returns the number of periods that it has planned to wait, to which
    /// a pause of the process adds nothing.
    pub(crate) async fn tick(&self, period: Duration) -> u32 {
        let activated = self.activated.notified();
        let is_idle = *self.active_at.lock() + self.idle_after <= now();
        if !is_idle || self.idle_period < period {
            sleep(period).await;
            return 1;
        }
        let mut pause = until_multiple(self.idle_period);
        // Ticks are counted, so none may be much shorter than its period.
        if pause < period * 9 / 10 {
            pause += self.idle_period;
        }
        tokio::select! {
            biased;
            () = sleep(pause) => pause.div_duration_f32(period).round() as u32,
            () = async { activated.await; sleep(period).await } => 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ticks_are_slow_only_without_activity() {
        let (period, idle_after) = (Duration::from_millis(1), Duration::from_secs(5));
        let ticker = Ticker::new(Duration::from_secs(1 << 27), idle_after);
        assert_eq!(ticker.tick(period).await, 1);
        sleep(idle_after).await;
        let mut tick = std::pin::pin!(ticker.tick(period));
        assert!(tokio::time::timeout(100 * period, &mut tick).await.is_err());
        ticker.on_activity();
        assert_eq!((tick.await, ticker.tick(period).await), (1, 1));
    }
}
