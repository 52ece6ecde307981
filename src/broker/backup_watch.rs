//! The changes that a running backup must hear of, because they take data to a place that it has already read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flockmq_mqtt::message::Message;
use flockmq_mqtt::session::{ClientId, Returned};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicRef};
use parking_lot::Mutex;

/// Most bytes of redispatched messages that are kept for a backup. The backup fails beyond it.
pub(super) const REDISPATCHED_BYTES_MAX: usize = 64 << 20;

/// Takes notes during a backup. At other times a change costs one load.
#[derive(Default)]
pub(super) struct BackupWatch {
    is_on: AtomicBool,
    is_restoring: AtomicBool,
    awaits_restore: AtomicBool,
    /// No other lock is taken while this one is held.
    notes: Mutex<BackupNotes>,
}

/// The changes that the backup has not looked at yet.
#[derive(Default)]
pub(super) struct BackupNotes {
    /// Sessions that have come from another node, or into which messages were merged.
    pub(super) arrived: BTreeSet<ClientId>,
    /// Topics whose retained message has given way to one that only another node has.
    pub(super) displaced: BTreeSet<String>,
    /// Messages of shared subscriptions that have left one member's queue for another's.
    pub(super) redispatched: Vec<(Arc<SubscriptionFilter>, Arc<Message>)>,
    /// The size of all such messages, including those beyond the limit.
    pub(super) redispatched_bytes: usize,
}

impl BackupWatch {
    /// Begins or ends the notes, and forgets earlier ones.
    pub(super) fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::SeqCst);
        drop(self.with_notes(std::mem::take));
    }

    pub(super) fn set_restoring(&self, is_restoring: bool) {
        self.is_restoring.store(is_restoring, Ordering::SeqCst);
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::SeqCst)
    }

    pub(super) fn set_awaits_restore(&self, awaits_restore: bool) {
        self.awaits_restore.store(awaits_restore, Ordering::SeqCst);
    }

    pub(super) fn awaits_restore(&self) -> bool {
        self.awaits_restore.load(Ordering::SeqCst)
    }

    /// Whether a restore runs or is awaited. A client or a bridge would then begin an empty session, or publish past
    /// missing subscriptions.
    pub(super) fn is_closed(&self) -> bool {
        self.is_restoring() || self.awaits_restore()
    }

    pub(super) fn with_notes<T>(&self, act: impl FnOnce(&mut BackupNotes) -> T) -> T {
        act(&mut self.notes.lock())
    }

    pub(super) fn on_arrived(&self, client: &ClientId) {
        self.note(|notes| _ = notes.arrived.insert(client.clone()));
    }

    pub(super) fn on_displaced(&self, topic: TopicRef<'_>) {
        self.note(|notes| _ = notes.displaced.insert(topic.as_str().to_owned()));
    }

    pub(super) fn on_redispatched(&self, Returned { share, message, .. }: &Returned) {
        self.note(|notes| {
            notes.redispatched_bytes = notes.redispatched_bytes.saturating_add(message.bytes());
            if notes.redispatched_bytes <= REDISPATCHED_BYTES_MAX {
                notes.redispatched.push((Arc::clone(share), Arc::clone(message)));
            }
        });
    }

    fn note(&self, change: impl FnOnce(&mut BackupNotes)) {
        if self.is_on.load(Ordering::SeqCst) {
            self.with_notes(change);
        }
    }
}
