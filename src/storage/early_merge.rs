//! Keeps the merges of huge values within the memory of a small node.
//!
//! A merge holds up to two values of each run of tables that it reads or writes. fjall waits for four new runs, so
//! values of 16 MB take 150 MiB. On a node that cannot spare this, each new run with such a value is merged at once. That
//! writes more to the disk, and so is not done anywhere else.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use fjall::compaction::Leveled;
use fjall::{AbstractTree as _, Database, Keyspace, SeqNo};
use flockmq_runtime::headroom::{Headroom, Hold, Work, uptime};
use flockmq_runtime::memory;
use flockmq_runtime::warn;

use super::engine::EngineError;
use super::keys::Keys;
use super::merge_thread::MergeThread;

/// A value is huge if it exceeds this fraction of the memory. A usual merge would then take more than a quarter.
const MEMORY_DIVISOR: u64 = 40;
/// The values that a merge holds at once, by the number of new runs. The figures for one and four runs are measured.
const VALUES_HELD: [usize; 5] = [0, 6, 7, 9, 10];
/// The number of new runs from which even the messages of peers wait, so that fjall does not get its four.
const URGENT_RUNS: usize = 2;
/// The longest wait for memory. Large messages wait for the merge, so it must not wait for them for ever.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(8);
/// The most merges for one new run. fjall may choose a deeper level first.
const MERGES_MAX: usize = 8;

static USUAL_VALUE_BYTES_MAX: LazyLock<u64> =
    LazyLock::new(|| memory::limit().map_or(u64::MAX, |bytes| bytes / MEMORY_DIVISOR));

/// The early merges of one open database.
pub(super) struct EarlyMerges {
    usual_value_bytes_max: u64,
    /// The size of the largest huge value that no merge has begun for.
    due_bytes: Option<usize>,
    current: Option<Merge>,
}

struct Merge {
    value_bytes: usize,
    due_since: Duration,
    /// False while it waits for the flush of the memtable, for another merge, or for memory.
    has_started: bool,
    /// Makes further large messages wait.
    memory: Option<Hold>,
}

impl Default for EarlyMerges {
    fn default() -> Self {
        Self::above(*USUAL_VALUE_BYTES_MAX)
    }
}

impl EarlyMerges {
    pub(super) fn above(usual_value_bytes_max: u64) -> Self {
        Self { usual_value_bytes_max, due_bytes: None, current: None }
    }

    pub(super) fn on_value(&mut self, bytes: usize) {
        if self.usual_value_bytes_max < bytes as u64 {
            self.due_bytes = self.due_bytes.max(Some(bytes));
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.current.is_some()
    }

    /// Takes the next step. A merge starts only if `may_start`, and otherwise fjall does it in its own time.
    pub(super) fn tend(
        &mut self,
        thread: &mut MergeThread,
        database: &Database,
        keys: &Keys,
        may_start: bool,
    ) -> Result<(), EngineError> {
        self.current.take_if(|merge| if merge.has_started { !thread.is_busy() } else { !may_start });
        let Some(keyspace) = keys.sole_keyspace().filter(|_| may_start) else { return Ok(()) };
        if self.current.is_none()
            && let Some(value_bytes) = self.due_bytes.take()
        {
            keys.begin_flush()?;
            self.current = Some(Merge { value_bytes, due_since: uptime(), has_started: false, memory: None });
        }
        let Some(merge) = self.current.as_mut().filter(|merge| !merge.has_started) else { return Ok(()) };
        // The merge would keep the flushed memtables allocated.
        keys.drop_old_versions(database)?;
        let (memtables, new_runs) = keys.pending();
        let runs = (memtables + new_runs).min(VALUES_HELD.len() - 1);
        let bytes = VALUES_HELD[runs] * merge.value_bytes;
        let headroom = Headroom::shared();
        let is_ready = memtables == 0
            && !thread.is_busy()
            && database.active_compactions() == 0
            && (headroom.has_for_held_work(bytes) || merge.due_since + MEMORY_WAIT_MAX <= uptime());
        let is_urgent = URGENT_RUNS <= runs;
        merge.memory =
            Some(headroom.hold(if is_ready || is_urgent { Work::Merge } else { Work::DueMerge }, bytes));
        if is_ready {
            // No reader needs an older version, since the writer thread does all reads.
            let oldest_read = database.visible_seqno();
            let table_bytes = keys.new_table_bytes();
            let keyspace = keyspace.clone();
            thread.start("store-merge", move || merge_new_runs(&keyspace, table_bytes, oldest_read))?;
            merge.has_started = true;
        }
        Ok(())
    }
}

fn merge_new_runs(keyspace: &Keyspace, table_bytes: u64, oldest_read: SeqNo) {
    let strategy = Arc::new(Leveled::default().with_l0_threshold(1).with_table_target_size(table_bytes));
    for _ in (0..MERGES_MAX).take_while(|_| 0 < keyspace.tree.l0_run_count()) {
        if let Err(error) = keyspace.tree.compact(strategy.clone(), oldest_read) {
            return warn!(%error, "the tables with large messages cannot be merged yet");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::Batch;
    use crate::disk::{Disk, Opened};
    use crate::engine::Engine as _;

    /// Commits a value, and returns the number of unmerged runs once no merge is pending.
    fn commit(disk: &mut Disk, key: u8, value: &[u8]) -> usize {
        let mut batch = Batch::default();
        batch.put(vec![b'b', key], value.to_vec());
        disk.commit(&batch, true).unwrap();
        let Opened { merge_thread, early_merges, database, keys, .. } = disk.opened().unwrap();
        loop {
            merge_thread.finish(database, keys).unwrap();
            early_merges.tend(merge_thread, database, keys, true).unwrap();
            if !early_merges.is_pending() {
                return keys.pending().1;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn runs_with_huge_values_never_pile_up_and_keep_the_newest_values() {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = Disk::open(directory.path()).unwrap();
        disk.opened().unwrap().early_merges = EarlyMerges::above(1_000);
        commit(&mut disk, 9, &[9; 1_000]);
        assert!(!disk.opened().unwrap().keys.are_all_in_tables(), "a usual value stays in the memtable");
        for round in 0..7 {
            assert_eq!(commit(&mut disk, round % 3, &[round; 1_001]), 0);
            assert!(disk.opened().unwrap().keys.are_all_in_tables());
        }
        disk.close();
        let first_bytes = [0, 1, 2, 9].map(|key| disk.get(&[b'b', key]).unwrap().unwrap()[0]);
        assert_eq!(first_bytes, [6, 4, 5, 9]);
    }
}
