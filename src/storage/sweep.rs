//! Frees the space of old entries on a disk that is not full.
//!
//! A long queue writes ascending keys and deletes the lowest ones much later. fjall moves its new tables down without a merge,
//! so the deletions never meet their entries. A *sweep* merges all tables, on a thread of its own.

use std::thread;
use std::time::Duration;

use fjall::Keyspace;
use flockmq_runtime::warn;

use super::batch::Batch;
use super::engine::EngineError;
use super::keys::Keys;
use super::merge_thread::MergeThread;
use super::reserve::Room;

/// The fewest discarded bytes that are worth a sweep.
const DISCARDED_MIN: u64 = 128 << 20;
/// A sweep is due when 1/N of the tables is discarded, which bounds the rewriting.
const DISCARDED_PART_MIN: u64 = 3;
/// The pause between the looks at a flush, and their largest number. A flush never ends if fjall's threads have failed.
const FLUSH_PAUSE: Duration = Duration::from_millis(10);
const FLUSH_LOOKS_MAX: usize = 3_000;

/// The sweeps of one open database.
#[derive(Default)]
pub(super) struct Sweeper {
    /// The bytes that were discarded since the last sweep began.
    discarded: u64,
}

impl Sweeper {
    pub(super) fn on_discarded(&mut self, bytes: u64) {
        self.discarded += bytes;
    }

    /// Starts a sweep when it is due and fits the disk.
    pub(super) fn tend(
        &mut self,
        thread: &mut MergeThread,
        keys: &Keys,
        room: Room,
    ) -> Result<(), EngineError> {
        let is_due = !thread.is_busy()
            && DISCARDED_MIN <= self.discarded
            && keys.table_bytes() / DISCARDED_PART_MIN <= self.discarded;
        if !is_due || room.free < keys.table_bytes() + 2 * room.reserve {
            return Ok(());
        }
        let Some(keyspace) = keys.sole_keyspace().cloned() else { return Ok(()) };
        keys.begin_flush()?;
        thread.start("store-sweep", move || sweep(&keyspace))?;
        self.discarded = 0;
        Ok(())
    }
}

/// Estimates the bytes in tables that a batch deletes. To read every entry would stall the commit that ends a long queue,
/// so one entry stands for all of its kind. The commit's number chooses it.
pub(super) fn discarded_by(batch: &Batch, keys: &Keys, commit: u64) -> Result<u64, EngineError> {
    let removed: Vec<&[u8]> = batch.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key).collect();
    let mut bytes = 0;
    for kind in removed.chunk_by(|one, next| one.first() == next.first()) {
        let count = kind.len() as u64;
        bytes += count * keys.flushed_size_of(kind[(commit % count) as usize])?;
    }
    Ok(bytes)
}

/// Merges all tables, once the newest deletions are in one.
fn sweep(keyspace: &Keyspace) {
    for _ in (0..FLUSH_LOOKS_MAX).take_while(|_| 0 < keyspace.sealed_memtable_count()) {
        thread::sleep(FLUSH_PAUSE);
    }
    if let Err(error) = keyspace.major_compact() {
        warn!(%error, "the disk space of old messages cannot be reclaimed yet");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, Opened};
    use crate::engine::Engine as _;

    #[test]
    fn every_kind_of_deleted_entry_counts_once_it_is_in_a_table() {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = Disk::open(directory.path()).unwrap();
        let (mut written, mut removed) = (Batch::default(), Batch::default());
        for (kind, count, len) in [(b'b', 3, 9_998), (b's', 50, 8)] {
            (0..count).for_each(|number| written.put(vec![kind, number], vec![0; len]));
            (0..count).for_each(|number| removed.remove(vec![kind, number]));
        }
        for (is_flushed, expected) in [(false, 0), (true, 30_500)] {
            disk.commit(&written, true).unwrap();
            if is_flushed {
                disk.opened().unwrap().write_table();
            }
            disk.commit(&removed, true).unwrap();
            assert_eq!(disk.opened().unwrap().sweeper.discarded, expected);
        }
    }

    #[test]
    fn a_sweep_frees_discarded_entries_and_keeps_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = Disk::open(directory.path()).unwrap();
        let value: Vec<u8> =
            (0..4_096_u32).flat_map(|it| it.wrapping_mul(0x9E37_79B9).to_be_bytes()).collect();
        let (mut written, mut removed) = (Batch::default(), Batch::default());
        (0..100).for_each(|number| written.put(vec![b'b', number], value.clone()));
        (0..99).for_each(|number| removed.remove(vec![b'b', number]));
        disk.commit(&written, true).unwrap();
        disk.opened().unwrap().write_table();
        disk.commit(&removed, true).unwrap();
        let counted = disk.opened().unwrap().sweeper.discarded;

        let mut bytes_after = |discarded: u64, free: u64| {
            let Opened { sweeper, keys, .. } = disk.opened().unwrap();
            sweeper.on_discarded(discarded);
            let mut thread = MergeThread::default();
            sweeper.tend(&mut thread, keys, Room { free, file: 0, reserve: 0 }).unwrap();
            drop(thread);
            keys.table_bytes()
        };
        assert!(1_000_000 < bytes_after(DISCARDED_MIN - counted - 1, 1 << 30), "no sweep is due");
        assert!(1_000_000 < bytes_after(1, 1_000), "a sweep does not fit");
        assert!(bytes_after(0, 1 << 30) < 100_000);
        disk.close();
        assert_eq!([98, 99].map(|number| disk.get(&[b'b', number]).unwrap()), [None, Some(value)]);
    }
}
