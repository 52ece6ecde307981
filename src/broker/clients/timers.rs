//! Timers for Will delays and session expiry.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use super::client::{Client, Generation};

/// After this many new timers, a step of the sweep looks at twice as many.
const SWEEP_EVERY: u64 = 256;
const SWEEP_STEP: usize = 2 * SWEEP_EVERY as usize;

/// The time of a timer, and its serial number.
type Key = (Instant, u64);

/// Pending timers, soonest first. Each entry holds the client's generation and becomes stale when the client
/// reconnects. Stale entries are swept as new ones are added; they do not keep sessions in memory.
#[derive(Default)]
pub(super) struct Timers {
    due: BTreeMap<Key, Timer>,
    next_serial: u64,
    /// The timer with which the sweep goes on; `None` for the first.
    sweep_from: Option<Key>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Due {
    Will,
    SessionEnd,
    /// Tells the other nodes that the session is here.
    Announce,
}

struct Timer {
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
        self.next_serial += 1;
        if self.next_serial.is_multiple_of(SWEEP_EVERY) {
            self.sweep();
        }
        self.due.insert((at, self.next_serial), Timer { client: Arc::downgrade(client), generation, due });
    }

    fn sweep(&mut self) {
        let mut rest = self.sweep_from.map_or_else(|| self.due.range(..), |from| self.due.range(from..));
        let void: Vec<Key> = rest
            .by_ref()
            .take(SWEEP_STEP)
            .filter(|(_, timer)| timer.is_void())
            .map(|(key, _)| *key)
            .collect();
        self.sweep_from = rest.next().map(|(key, _)| *key);
        void.iter().for_each(|key| _ = self.due.remove(key));
    }

    /// Removes the next timer that is due at `now`.
    pub(super) fn pop(&mut self, now: Instant) -> Option<(Arc<Client>, Generation, Due)> {
        while let Some(first) = self.due.first_entry().filter(|first| first.key().0 <= now) {
            let entry = first.remove();
            if let Some(client) = entry.client.upgrade() {
                return Some((client, entry.generation, entry.due));
            }
        }
        None
    }
}
