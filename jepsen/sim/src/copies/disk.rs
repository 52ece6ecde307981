//! A disk in memory that counts the bytes of its commits, and can be damaged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use flockmq_storage::{Batch, Engine, EngineError, Memory};

/// Clones share everything.
#[derive(Clone, Default)]
pub struct CountingDisk {
    entries: Memory,
    written: Arc<AtomicU64>,
    is_damaged: Arc<AtomicBool>,
}

impl CountingDisk {
    /// The bytes of all keys and values that were committed.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Makes all entries unreadable. Commits still succeed.
    pub fn damage(&self) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    fn check(&self) -> Result<(), EngineError> {
        if self.is_damaged() { Err(EngineError("a checksum is wrong".to_owned())) } else { Ok(()) }
    }
}

impl Engine for CountingDisk {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.check()?;
        self.entries.scan(prefix, show)
    }

    fn scrub(&mut self, _from: &[u8], _bytes: usize) -> Result<Option<Vec<u8>>, EngineError> {
        self.check().map(|()| None)
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        let bytes: usize = batch.iter().map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len)).sum();
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
        self.entries.commit(batch, sync)
    }
}
