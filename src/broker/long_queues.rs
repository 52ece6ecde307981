//! The node-wide state of queues that are beyond their limits: the disk space that they share, and the clients whose
//! queues are full and never drop.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use flockmq_mqtt::session::{ClientId, Settings};
use parking_lot::Mutex;

/// Shared by the queues of all clients.
#[derive(Default)]
pub(crate) struct LongQueues {
    /// The bytes beyond the automatic limits, and the most that this node's own queues may have.
    overflow: AtomicI64,
    overflow_max: AtomicI64,
    /// The clients whose queues were full and never drop. Some may have room again.
    refusing: Mutex<BTreeSet<ClientId>>,
    has_refusing: AtomicBool,
}

impl LongQueues {
    /// The part of a queue with so many messages and bytes that is beyond its automatic limits.
    pub(crate) fn overflow_of(settings: &Settings, (len, bytes): (usize, usize)) -> usize {
        let by_bytes = bytes.saturating_sub(settings.queue_bytes_max).min(settings.queue_overflow_bytes);
        let beyond = len.saturating_sub(settings.queue_len_max).min(settings.queue_overflow_len);
        if beyond == 0 { by_bytes } else { by_bytes.max(bytes / len * beyond) }
    }

    pub(crate) fn add_overflow(&self, bytes: i64) {
        self.overflow.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Divides the disk's `share`. Each of a queue's `copies` needs as much on another node, and the `replicas` that are
    /// here take their part first.
    pub(crate) fn set_share(&self, share: usize, copies: usize, replicas: usize) {
        let own = (share / copies.max(1)).min(share.saturating_sub(replicas));
        self.overflow_max.store(i64::try_from(own).unwrap_or(i64::MAX), Ordering::Relaxed);
    }

    /// The bytes beyond the automatic limits, and the most that this node's own queues may have.
    pub(crate) fn overflow(&self) -> (i64, i64) {
        (self.overflow.load(Ordering::Relaxed), self.overflow_max.load(Ordering::Relaxed))
    }

    pub(crate) fn is_overflow_full(&self) -> bool {
        self.overflow_max.load(Ordering::Relaxed) <= self.overflow.load(Ordering::Relaxed)
    }

    /// Whether any queue of this node may refuse publishers.
    #[inline]
    pub(crate) fn has_refusing(&self) -> bool {
        self.has_refusing.load(Ordering::Relaxed)
    }

    pub(crate) fn refusing(&self) -> Vec<ClientId> {
        self.refusing.lock().iter().cloned().collect()
    }

    /// Adds or removes a client. The caller holds its lock.
    pub(crate) fn set_refusing(&self, client: &ClientId, is_refusing: bool) {
        let mut refusing = self.refusing.lock();
        _ = if is_refusing { refusing.insert(client.clone()) } else { refusing.remove(client) };
        self.has_refusing.store(!refusing.is_empty(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::session::QueueRoom;

    use super::*;

    #[test]
    fn queues_beyond_their_limits_share_the_disk_with_replicas() {
        let settings = Settings {
            queue_len_max: 10,
            queue_bytes_max: 1_000,
            queue_overflow_len: 90,
            queue_overflow_bytes: 9_000,
            ..Settings::default()
        };
        let overflow = |queued| LongQueues::overflow_of(&settings, queued);
        assert_eq!([(10, 1_000), (5, 1_600), (30, 600)].map(overflow), [0, 600, 400]);

        let queues = LongQueues::default();
        queues.add_overflow(600);
        let limits = |copies, replicas| {
            queues.set_share(1_000, copies, replicas);
            settings.queue_limits((5, 1_600), QueueRoom::Plenty, queues.is_overflow_full())
        };
        assert_eq!(limits(1, 0), (100, 10_000));
        assert_eq!([limits(2, 0), limits(1, 400)], [(10, 1_600); 2], "it keeps what it has");
    }
}
