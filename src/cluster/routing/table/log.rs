//! The recent changes of one owner, so a slightly lagging peer gets a delta instead of a snapshot.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use super::key::Change;

/// Maximum bytes of filter text in one log. Fits 65,536 changes of ordinary filters, and fewer of long ones.
pub const LOG_BYTES_MAX: usize = 4 * 1_024 * 1_024;

/// The factor by which a [`LogHold`] raises the limits of a log.
const HELD_FACTOR: usize = 16;

/// The logs of all peers together are as long as this many own logs, unless that leaves each less than the minimum.
const PEER_LOGS: usize = 2;
/// The longest delta, so that one delta cannot overtake a scan.
const PEER_LEN_MIN: usize = 4_096;

/// Lets a log grow beyond its usual limits, so that it still has the changes after a snapshot when a peer has
/// loaded that. Otherwise a large table that changes quickly would be sent again and again.
#[derive(Debug)]
pub(crate) struct LogHold {
    _count: Weak<()>,
}

/// A bounded, gapless tail of one incarnation's changes.
#[derive(Clone, Debug)]
pub(super) struct Log {
    /// The number of the last change that is no longer (or was never) here.
    trimmed: u64,
    changes: VecDeque<Change>,
    text_bytes: usize,
    len_max: usize,
    /// Each weak reference is a [`LogHold`].
    holds: Arc<()>,
}

impl Log {
    pub(super) fn new(len_max: usize) -> Self {
        Self { trimmed: 0, changes: VecDeque::new(), text_bytes: 0, len_max, holds: Arc::default() }
    }

    pub(super) fn hold(&self) -> LogHold {
        LogHold { _count: Arc::downgrade(&self.holds) }
    }

    /// Limits a peer's log to its share, from the next change on. It serves only nodes without a link to the owner.
    pub(super) fn share_among(&mut self, peers: usize, own_len_max: usize) {
        self.len_max =
            (own_len_max.saturating_mul(PEER_LOGS) / peers.max(1)).max(PEER_LEN_MIN).min(own_len_max);
    }

    /// Appends the change numbered one higher than the last.
    pub(super) fn push(&mut self, change: Change) {
        self.text_bytes += change.key().borrowed().text_len();
        self.changes.push_back(change);
        self.trim();
    }

    /// Ends a hold. The last one frees the extra changes at once, since no further change may come to do so.
    pub(super) fn release(&mut self, hold: LogHold) {
        drop(hold);
        self.trim();
    }

    fn trim(&mut self) {
        let factor = if Arc::weak_count(&self.holds) == 0 { 1 } else { HELD_FACTOR };
        let len_max = self.len_max.saturating_mul(factor);
        while len_max < self.changes.len() || LOG_BYTES_MAX * factor < self.text_bytes {
            let Some(oldest) = self.changes.pop_front() else { break };
            self.text_bytes -= oldest.key().borrowed().text_len();
            self.trimmed = self.trimmed.saturating_add(1);
        }
        // A ring buffer touches all its memory in turn, so spare room is not free.
        self.changes.shrink_to(len_max.saturating_add(1));
    }

    /// Forgets the changes; the next one will be numbered `seq + 1`.
    pub(super) fn restart_after(&mut self, seq: u64) {
        *self = Self { trimmed: seq, ..Self::new(self.len_max) };
    }

    /// The log's length and capacity.
    #[cfg(test)]
    pub(super) fn held(&self) -> (usize, usize) {
        (self.changes.len(), self.changes.capacity())
    }

    #[cfg(test)]
    pub(super) fn is_held(&self) -> bool {
        0 < Arc::weak_count(&self.holds)
    }

    /// The changes after number `seq`, oldest first, or `None` when the first of them is gone.
    pub(super) fn after(&self, seq: u64) -> Option<impl Iterator<Item = &Change>> {
        let skipped = seq.checked_sub(self.trimmed)?;
        let skipped = usize::try_from(skipped).ok()?.min(self.changes.len());
        Some(self.changes.range(skipped..))
    }
}
