//! Limits the large sessions that are on their way over one link.
//!
//! The receiver needs several times a session's size to decode, store and replicate it. A drain, or a fleet that returns to other
//! nodes, moves all sessions at once, and would exceed its memory. Nodes usually have the same size, so the sender's stands in.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use flockmq_runtime::headroom::SMALL_BYTES_MAX;
use flockmq_runtime::memory;

/// The sessions on their way may have this fraction of the memory together.
const MEMORY_DIVISOR: u64 = 32;
/// The most that one session counts for. The receiver writes the rest to its disk while it arrives.
const SESSION_BYTES_MAX: usize = 16 << 20;
/// The longest time for which a session counts after its last piece. Usually the request for its tail ends that, which shows
/// that the receiver has stored it.
const INSTALLATION_TIME_MAX: Duration = Duration::from_secs(2);

static BYTES_MAX: LazyLock<usize> = LazyLock::new(|| {
    memory::limit().and_then(|bytes| usize::try_from(bytes / MEMORY_DIVISOR).ok()).unwrap_or(usize::MAX)
});

pub(super) struct TransferBudget {
    bytes_max: usize,
    used_bytes: usize,
    /// By the number of the peer's request.
    admitted: BTreeMap<u64, Admitted>,
}

struct Admitted {
    bytes: usize,
    sent_at: Option<Instant>,
}

impl Default for TransferBudget {
    fn default() -> Self {
        Self::new(*BYTES_MAX)
    }
}

impl TransferBudget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, used_bytes: 0, admitted: BTreeMap::new() }
    }

    /// Whether a session of this size has to be admitted.
    pub(super) fn concerns(session_bytes: usize) -> bool {
        SMALL_BYTES_MAX < session_bytes
    }

    /// Returns whether the session may be sent now. One always may.
    pub(super) fn admit(&mut self, request: u64, session_bytes: usize) -> bool {
        let bytes = session_bytes.min(SESSION_BYTES_MAX);
        let fits = self.admitted.is_empty() || self.used_bytes + bytes <= self.bytes_max;
        if fits {
            self.used_bytes += bytes;
            self.admitted.insert(request, Admitted { bytes, sent_at: None });
        }
        fits
    }

    /// Notes that the last piece has been sent.
    pub(super) fn on_sent(&mut self, now: Instant, request: u64) {
        self.admitted.entry(request).and_modify(|admitted| admitted.sent_at = Some(now));
    }

    pub(super) fn release(&mut self, request: u64) {
        self.used_bytes -= self.admitted.remove(&request).map_or(0, |admitted| admitted.bytes);
    }

    /// Releases the sessions whose receiver has been silent for too long.
    pub(super) fn expire(&mut self, now: Instant) {
        let is_over = |_: &u64, admitted: &mut Admitted| {
            admitted.sent_at.is_some_and(|at| at + INSTALLATION_TIME_MAX <= now)
        };
        for (_, admitted) in self.admitted.extract_if(.., is_over) {
            self.used_bytes -= admitted.bytes;
        }
    }
}
