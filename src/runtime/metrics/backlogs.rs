//! The clients whose backlog has changed, and the number of slow subscribers among them.

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use super::catalog::Catalog;

/// Most names that wait for [`BacklogMetrics::take_changed`].
const CHANGED_MAX: usize = 100_000;

/// The backlogs of this node's clients.
#[derive(Debug, Default)]
pub struct BacklogMetrics {
    /// Connected clients that have been behind for several seconds.
    pub slow: Gauge,
    changed: Mutex<Vec<Box<str>>>,
}

impl BacklogMetrics {
    pub(super) fn new(catalog: &mut Catalog) -> Self {
        let it = Self::default();
        catalog.register_handle("slow_subscribers", "Connected clients that are slow", it.slow.clone());
        it
    }

    /// Notes that a client's backlog has changed. The caller reports a client once between two looks at it.
    pub fn on_changed(&self, client: &str) {
        let mut changed = self.changed.lock();
        if changed.len() < CHANGED_MAX {
            changed.push(client.into());
        }
    }

    /// Whether any backlog has changed.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        !self.changed.lock().is_empty()
    }

    /// Takes the names of the clients, or `None` if there were too many to keep.
    #[must_use]
    pub fn take_changed(&self) -> Option<Vec<Box<str>>> {
        Some(std::mem::take(&mut *self.changed.lock())).filter(|changed| changed.len() < CHANGED_MAX)
    }
}
