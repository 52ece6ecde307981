//! This node's permission to serve, which the broker reads without a lock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use flockmq_runtime::net::clock::since_boot;

/// The lease, and whether one is needed.
#[derive(Debug)]
pub struct Lease {
    /// The end of the lease in milliseconds since boot, a time that also passes while the machine is suspended.
    until_ms: AtomicU64,
    is_needed: AtomicBool,
    has_begun: AtomicBool,
    /// `cluster.raft.isolated = "close"`.
    guards_writes: bool,
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Lease {
    pub(super) fn new(guards_writes: bool) -> Self {
        Self {
            until_ms: AtomicU64::new(0),
            is_needed: AtomicBool::new(true),
            has_begun: AtomicBool::new(false),
            guards_writes,
        }
    }

    /// Sets the end, as a time since boot.
    pub(super) fn set_end(&self, until: Duration) {
        self.until_ms.store(ms(until), Ordering::Release);
    }

    /// Moves the end to a later time, but never to an earlier one.
    pub(super) fn extend(&self, until: Duration) {
        self.until_ms.fetch_max(ms(until), Ordering::AcqRel);
    }

    pub(super) fn set_needed(&self, is_needed: bool) {
        self.is_needed.store(is_needed, Ordering::Release);
    }

    /// Whether the node is fenced without the lease. False until it has had one.
    pub(super) fn fences(&self) -> bool {
        if !self.guards_writes || !self.is_needed() {
            return false;
        }
        let is_valid = self.is_valid();
        self.has_begun.fetch_or(is_valid, Ordering::AcqRel) || is_valid
    }

    pub(super) fn is_valid(&self) -> bool {
        self.outlasts(Duration::ZERO)
    }

    /// Whether the lease has more than this time left.
    pub(crate) fn outlasts(&self, time: Duration) -> bool {
        ms(since_boot() + time) < self.until_ms.load(Ordering::Acquire)
    }

    /// Whether the flock keeps the promises of Raft mode. False while it switches from or to gossip mode.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Acquire)
    }

    /// Whether clients and subscriptions must be refused.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.is_needed() && !self.is_valid()
    }

    /// Whether connected clients must be closed instead of written to.
    #[must_use]
    pub fn forbids_writes(&self) -> bool {
        self.guards_writes && self.is_missing()
    }
}
