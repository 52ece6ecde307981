//! A disk in memory that counts the bytes of its commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flockmq_storage::{Batch, Engine, EngineError, Memory};

/// Clones share the entries and the count.
#[derive(Clone, Default)]
pub struct CountingDisk {
    entries: Memory,
    written: Arc<AtomicU64>,
}

impl CountingDisk {
    /// The bytes of all keys and values that were committed.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }
}

impl Engine for CountingDisk {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.entries.scan(prefix, show)
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        let bytes: usize = batch.iter().map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len)).sum();
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
        self.entries.commit(batch, sync)
    }
}
