//! The session log: one ordered record of everything that must outlive its node. Sans-io.
//!
//! The store of the *owner* collects [`Entry`]s and closes them into batches between transactions, so an event
//! reaches a *standby* whole or not at all. The standby applies each batch to its [`Replica`]. A standby that lacks
//! the start of the log is *filled*: the owner restates what it has, between its other entries.

mod decoder;
mod entry;
mod record;
mod replica;
#[cfg(test)]
mod tests;

pub use entry::{Away, Entry, Head, Later, Restated, Spooled, Stamp};
pub use record::encode;
pub use replica::{
    Contents, MalformedBatch, QueueSize, Replica, ReplicaClients, STUB_BYTES, SessionCopy, SpoolSegment,
    StagedSpooled, StoredInFlight,
};
#[doc(hidden)]
pub use replica::{FillMarks, WillCopy};

/// The log of this node, for the sender. Batches are numbered in ascending order, with gaps.
pub trait Log: Send + Sync {
    /// Sets the function that is called when entries begin to wait. The caller may hold a client's lock.
    fn set_waker(&self, waker: Box<dyn Fn() + Send + Sync>);

    /// Starts or stops collecting entries. Without standbys, nothing is collected or waited for.
    fn set_logging(&self, is_on: bool);

    /// Whether entries are collected.
    fn is_logging(&self) -> bool;

    /// Adds an entry that only standbys need. Nothing waits for it.
    fn append(&self, entry: Entry);

    /// Closes the open batch; `None` if there is nothing to send. Waits for open transactions, so the caller must
    /// be in none, and must hold no lock that one may need.
    fn take_batch(&self) -> Option<(u64, Vec<Entry>)>;

    /// Releases the acknowledgements that waited for the batches up to this one.
    fn on_copied(&self, through: u64);

    /// Notes that a replica may come to lack something acknowledged. Call before that happens.
    fn on_uncovered(&self);

    /// Notes that every replica that gets the next batch has everything acknowledged.
    fn on_covered(&self);

    /// Makes a batch due even without entries. Returns a number that it reaches, and that no earlier batch does.
    fn request_batch(&self) -> u64 {
        0
    }

    /// Notes that the replica through this batch has everything acknowledged, and takes this node's place.
    fn on_superseded(&self, _through: u64) {}
}
