//! The key-value engine interface, and an in-memory implementation.

use std::collections::BTreeMap;
use std::sync::Arc;

use flockmq_runtime::metrics::{Counter, Gauge};
use parking_lot::Mutex;

use super::batch::Batch;
use super::reserve::Room;

/// A description of a failed read or write.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct EngineError(pub String);

/// The free-space status of a store.
#[derive(Clone, Copy, Debug, Default)]
pub struct Condition {
    /// The available space, if it is too little for new messages.
    pub shortage: Option<Room>,
    /// Whether more work to reclaim space can be done immediately.
    pub is_busy: bool,
}

/// The counts of commits that a store on a server has confirmed and then lost.
#[derive(Clone, Debug, Default)]
pub struct RollbackCounters {
    /// The commits that the engine has written again.
    pub restored: Counter,
    /// The commits that the store lacks now, and that the engine cannot write again.
    pub missing: Gauge,
}

/// An ordered, durable key-value map.
pub trait Engine: Send {
    /// Calls `show` for every committed entry with this key prefix, in key order.
    ///
    /// # Errors
    /// An entry cannot be read.
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError>;

    /// Returns the committed value of a key.
    ///
    /// # Errors
    /// The value cannot be read.
    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let mut found = None;
        self.scan(key, &mut |found_key, value| {
            if found_key == key {
                found = Some(value.to_vec());
            }
        })?;
        Ok(found)
    }

    /// Returns the committed values of many keys, which must be sorted.
    ///
    /// # Errors
    /// A value cannot be read.
    fn get_all(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, EngineError> {
        keys.iter().map(|key| self.get(key)).collect()
    }

    /// Writes the batch atomically. With `sync`, returns only once it would survive a power failure.
    ///
    /// # Errors
    /// The batch may or may not have been written. Its keys can be written again, with the same or other
    /// values.
    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError>;

    /// Reads about `bytes` of entries from this key on, only to find damage. Returns the key at which to go on, or `None` at
    /// the end.
    ///
    /// # Errors
    /// An entry cannot be read.
    fn scrub(&mut self, _from: &[u8], _bytes: usize) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(None)
    }

    /// Whether maintenance runs in the background, so that [`Engine::tend`] is needed even without a commit.
    fn is_sweeping(&self) -> bool {
        false
    }

    /// Runs a maintenance step and returns the store's status. Call it after each commit and periodically.
    fn tend(&mut self) -> Condition {
        Condition::default()
    }

    /// Whether a failed read is always an outage, as on a network. It is then repeated until it succeeds. Otherwise
    /// entries that cannot be read while commits succeed count as lost.
    fn has_transient_read_errors(&self) -> bool {
        false
    }

    /// Gives an engine whose store can lose commits while it is open the counters for them.
    fn count_rollbacks(&mut self, _counters: RollbackCounters) {}
}

/// An in-memory store, shared between its clones.
#[derive(Clone, Debug, Default)]
pub struct Memory(Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>);

impl Memory {
    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.lock().len()
    }

    /// Whether the store has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

impl Engine for Memory {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        let entries = self.0.lock();
        let from = entries.range(prefix.to_vec()..);
        from.take_while(|(key, _)| key.starts_with(prefix)).for_each(|(key, value)| show(key, value));
        Ok(())
    }

    fn commit(&mut self, batch: &Batch, _sync: bool) -> Result<(), EngineError> {
        let mut entries = self.0.lock();
        for (key, value) in batch.iter() {
            match value {
                Some(value) => _ = entries.insert(key.to_vec(), value.to_vec()),
                None => _ = entries.remove(key),
            }
        }
        Ok(())
    }
}

/// Wraps a partly unreadable store, treating unreadable entries as absent.
pub(super) struct Lenient<'a>(pub(super) &'a mut dyn Engine);

impl Engine for Lenient<'_> {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        let _: Result<(), EngineError> = self.0.scan(prefix, show);
        Ok(())
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(self.0.get(key).unwrap_or_default())
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        self.0.commit(batch, sync)
    }
}
