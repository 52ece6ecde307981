//! Timers for Will delays and session expiry.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use super::client::{Client, Generation};

/// Minimum number of entries before stale ones are swept.
const SWEEP_MIN: usize = 1_024;

/// Pending timers, soonest first. Each entry holds the client's generation and becomes stale when the client
/// reconnects. Stale entries are swept when the heap has doubled; they do not keep sessions in memory.
#[derive(Default)]
pub(super) struct Timers {
    due: BinaryHeap<Reverse<Timer>>,
    next_serial: u64,
    /// Number of entries that triggers the next sweep.
    sweep_at: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Due {
    Will,
    SessionEnd,
    /// Tells the other nodes that the session is here.
    Announce,
}

struct Timer {
    at: Instant,
    serial: u64,
    client: Weak<Client>,
    generation: Generation,
    due: Due,
}

impl Timer {
    fn is_void(&self) -> bool {
        self.client.upgrade().is_none_or(|client| client.generation() != self.generation)
    }
}

impl Timers {
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.due.len()
    }

    /// `generation` is the client's after its connection ended.
    pub(super) fn add(&mut self, at: Instant, client: &Arc<Client>, generation: Generation, due: Due) {
        if self.due.len() >= self.sweep_at.max(SWEEP_MIN) {
            self.due.retain(|Reverse(entry)| !entry.is_void());
            self.sweep_at = 2 * self.due.len();
        }
        self.next_serial += 1;
        let client = Arc::downgrade(client);
        self.due.push(Reverse(Timer { at, serial: self.next_serial, client, generation, due }));
    }

    /// Removes the next timer that is due at `now`.
    pub(super) fn pop(&mut self, now: Instant) -> Option<(Arc<Client>, Generation, Due)> {
        while self.due.peek().is_some_and(|Reverse(entry)| entry.at <= now) {
            let Reverse(entry) = self.due.pop()?;
            if let Some(client) = entry.client.upgrade() {
                return Some((client, entry.generation, entry.due));
            }
        }
        None
    }
}

impl PartialEq for Timer {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Timer {}

impl PartialOrd for Timer {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Timer {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.serial).cmp(&(other.at, other.serial))
    }
}
