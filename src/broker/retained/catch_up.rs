//! The moment at which a starting node has the retained messages of its cluster.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// Whether this node has caught up with the cluster, so that retained messages may be replayed and delayed ones published.
pub(crate) struct CatchUp {
    is_done: AtomicBool,
    /// The time at which the node caught up with its cluster.
    done_at: OnceLock<Instant>,
}

impl CatchUp {
    pub(crate) fn new(is_done: bool) -> Self {
        Self { is_done: AtomicBool::new(is_done), done_at: OnceLock::new() }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_done.load(Ordering::Acquire)
    }

    pub(crate) fn done_at(&self) -> Option<&Instant> {
        self.done_at.get()
    }

    pub(crate) fn finish(&self, now: Instant) {
        self.is_done.store(true, Ordering::Release);
        self.done_at.get_or_init(|| now);
    }
}
