//! Holds a CONNECT through a transient fault. Many clients never retry after a CONNACK that refuses them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Entrance;
use crate::Shared;

/// The memory of all held connections of a node.
const BYTES_MAX: usize = 64 << 20;
/// The cost of a held connection beside its CONNECT. It leaves half of a listener's handshakes to other clients.
const CONNECTION_BYTES: u32 = 13 << 10;
/// The first and the longest pause between two attempts, before jitter.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(800);

/// The memory that is left for held connections, in bytes.
pub(crate) struct HoldBudget(Arc<Semaphore>);

impl Default for HoldBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BYTES_MAX)))
    }
}

/// The state of a connection whose CONNECT has failed at least once.
pub(crate) struct Hold {
    pause: Duration,
    _memory: OwnedSemaphorePermit,
}

impl Entrance {
    /// The time of the next attempt; `None` if the client must be refused now. The last attempt is at `hold_max`
    /// after the start of the connection.
    pub(super) fn hold_until(&mut self, shared: &Shared, hold_max: Duration) -> Option<Instant> {
        let (now, end) = (clock::now(), self.came + hold_max);
        if end <= now || shared.broker.gatekeeper().check_not_stopping().is_err() {
            return None;
        }
        if self.hold.is_none() {
            let budget = Arc::clone(&shared.held.0);
            let memory = budget.try_acquire_many_owned(CONNECTION_BYTES + self.connect_bytes).ok()?;
            shared.counters.connects_held.inc();
            self.hold = Some(Box::new(Hold { pause: PAUSE_MIN, _memory: memory }));
        }
        let pause = &mut self.hold.as_mut()?.pause;
        let wait = pause.mul_f64(0.5 + rand::random::<f64>() / 2.0);
        *pause = PAUSE_MAX.min(2 * *pause);
        Some(end.min(now + wait))
    }
}
