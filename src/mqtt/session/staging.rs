//! Staged queues: messages that are in the store before their session is.
//!
//! A queue of a replica or of an arriving session is staged if it is too long for memory. The store keeps it like the
//! queue of a session without a head, so the session later takes it over without copying a message.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::changes::Change;

/// The store of staged queues. No call waits for the disk, and no standby gets the messages.
pub trait QueueStore: Send + Sync {
    /// Allocates a session number for a queue.
    fn new_queue(&self) -> u64;

    /// Adds, moves or removes messages.
    fn write_queue(&self, number: u64, changes: Vec<Change>);

    /// Deletes everything under this number.
    fn delete_queue(&self, number: u64);

    /// Whether more messages can be written now.
    fn disk_state(&self) -> DiskState;
}

/// The ability of a disk to take messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// The disk keeps up.
    Ready,
    /// Many writes are waiting, so their sources should slow down.
    Behind,
    /// Only the reserve for deletions is left.
    Full,
    /// Commits fail or do not end.
    Failing,
}

impl DiskState {
    /// Whether the disk takes messages, at whatever pace.
    #[must_use]
    pub fn has_room(self) -> bool {
        matches!(self, Self::Ready | Self::Behind)
    }
}

/// One staged queue. Dropping it deletes the messages, unless a session has claimed them.
pub struct StagedQueue {
    store: Arc<dyn QueueStore>,
    number: u64,
    is_claimed: AtomicBool,
    /// The size of the messages that were added and not removed.
    bytes: AtomicUsize,
}

impl StagedQueue {
    /// The lowest position of a staged message. The positions below are left for the deliveries in flight.
    pub(crate) const FIRST_PLACE: u64 = 1 << u16::BITS;

    /// Begins an empty queue.
    #[must_use]
    pub fn new(store: &Arc<dyn QueueStore>) -> Self {
        Self::of_session(Arc::clone(store), store.new_queue())
    }

    /// Takes over the stored queue of a session that is being merged into another.
    #[must_use]
    pub fn of_session(store: Arc<dyn QueueStore>, number: u64) -> Self {
        Self { store, number, is_claimed: AtomicBool::new(false), bytes: AtomicUsize::new(0) }
    }

    /// The session number under which the store has the messages.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Leaves the messages to the session that is stored under the returned number.
    #[must_use]
    pub fn claim(&self) -> u64 {
        self.is_claimed.store(true, Ordering::Relaxed);
        self.number
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn on_added(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn on_removed(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(crate) fn write(&self, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.store.write_queue(self.number, changes);
        }
    }
}

impl Drop for StagedQueue {
    fn drop(&mut self) {
        if !*self.is_claimed.get_mut() {
            self.store.delete_queue(self.number);
        }
    }
}

impl fmt::Debug for StagedQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StagedQueue").field(&self.number).finish()
    }
}
