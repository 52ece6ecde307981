//! The store's keys: normally in one fjall keyspace, and in two during a compaction.
//!
//! fjall merges tables only when there are many new ones. Deleted data thus keeps its space until much more
//! is written, which never happens on a full disk, and a full merge needs as much free space as the live
//! data. This module instead moves the live data into a new keyspace in small steps, in key order. The
//! *frontier* marks the progress: keys before it are in the new keyspace, the others in the old one. Old
//! tables entirely before the frontier are deleted at once, and the old keyspace at the end. The store is
//! consistent wherever this is interrupted.
//!
//! Two keys stay in the old keyspace until the end because they are rewritten constantly. They would be in
//! every new table, so all tables would overlap and need merging.

use std::sync::{Arc, Weak};

use fjall::compaction::Leveled;
use fjall::config::{FilterPolicy, PartitioningPolicy};
use fjall::{
    AbstractTree as _, Database, Keyspace, KeyspaceCreateOptions, OwnedWriteBatch, PersistMode, Slice,
};
use lsm_tree::Memtable;

use super::batch::Batch;
use super::disk::MARK_KEY;
use super::engine::EngineError;

/// The name of the first keyspace; later ones have a number behind it.
const KEYSPACE: &str = "flockmq";
/// The key that stores the frontier. Sorts before all other keys.
pub(super) const FRONTIER_KEY: &[u8] = b"\0";
/// The first key after the frontier's key.
const START: &[u8] = b"\0\0";
/// The keys that move at the end.
const STAYING: [&[u8]; 2] = [FRONTIER_KEY, MARK_KEY];
/// Sorts after all keys.
const END: &[u8] = b"\xff";
/// Table size on a large disk. A merge by fjall needs space for about twenty tables.
pub(super) const TABLE_BYTES_MAX: u64 = 64 << 20;
/// Size at which a memtable is flushed to a table.
const MEMTABLE_BYTES_MAX: u64 = 16 << 20;

pub(super) struct Keys {
    keyspace: Keyspace,
    next: Option<Next>,
    /// The size of new tables.
    table_bytes: u64,
    /// The memtables that were active at a commit, and may still be allocated.
    memtables: Vec<Weak<Memtable>>,
}

/// The keyspace into which everything moves.
struct Next {
    keyspace: Keyspace,
    frontier: Vec<u8>,
}

type Entry = Result<(Slice, Slice), EngineError>;

impl Keys {
    /// Opens the existing keyspaces, or creates the first. New keyspaces get tables of `table_bytes`.
    pub(super) fn open(database: &Database, table_bytes: u64) -> Result<Self, EngineError> {
        let names = database.list_keyspace_names();
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| number_of(name)).collect();
        numbers.sort_unstable();
        let open = |number| database.keyspace(&name_of(number), || options(table_bytes));
        let keyspace = open(numbers.first().copied().unwrap_or_default())?;
        let frontier = keyspace.get(FRONTIER_KEY)?;
        let frontier = frontier.map_or(START.to_vec(), |frontier| frontier.to_vec());
        let next = numbers.get(1).map(|number| open(*number).map(|keyspace| Next { keyspace, frontier }));
        let mut keys = Self { keyspace, next: next.transpose()?, table_bytes, memtables: Vec::new() };
        keys.end_compaction(database)?;
        Ok(keys)
    }

    /// Makes one more keyspace, as a compaction does.
    pub(super) fn add(database: &Database) -> Result<(), EngineError> {
        let names = database.list_keyspace_names();
        let last = names.iter().filter_map(|name| number_of(name)).max();
        database.keyspace(&name_of(last.map_or(0, |last| last + 1)), || options(TABLE_BYTES_MAX))?;
        Ok(())
    }

    /// The keyspace that has this key, if it is there.
    fn home(&self, key: &[u8]) -> &Keyspace {
        match &self.next {
            Some(next) if key < next.frontier.as_slice() && !STAYING.contains(&key) => &next.keyspace,
            _ => &self.keyspace,
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(self.home(key).get(key)?.map(|value| value.to_vec()))
    }

    /// Iterates over all entries with this key prefix, from either end.
    pub(super) fn below(&self, prefix: &[u8]) -> impl DoubleEndedIterator<Item = Entry> + use<> {
        self.range(prefix, &successor(prefix))
    }

    /// Iterates over the entries in `from..to`.
    pub(super) fn range(&self, from: &[u8], to: &[u8]) -> impl DoubleEndedIterator<Item = Entry> + use<> {
        let frontier = self.next.as_ref().map_or(&[][..], |next| &next.frontier).clamp(from, to.max(from));
        let moved = self.next.as_ref().filter(|_| from < frontier);
        let moved = moved.map(|next| next.keyspace.range(from..frontier));
        let rest = (frontier < to).then(|| self.keyspace.range(frontier..to));
        let entries = moved.into_iter().flatten().chain(rest.into_iter().flatten());
        entries.map(|entry| Ok(entry.into_inner()?))
    }

    /// Sets a key, or removes it.
    pub(super) fn write(&self, batch: &mut OwnedWriteBatch, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => batch.insert(self.home(key), key, value),
            None => batch.remove(self.home(key), key),
        }
    }

    /// The bytes of all tables.
    pub(super) fn table_bytes(&self) -> u64 {
        self.keyspaces().map(|keyspace| keyspace.tree.disk_space()).sum()
    }

    /// The number of sealed memtables and of unmerged runs, each the maximum over the keyspaces.
    pub(super) fn pending(&self) -> (usize, usize) {
        let most = |count: fn(&Keyspace) -> usize| self.keyspaces().map(count).max().unwrap_or_default();
        (
            most(|keyspace| keyspace.tree.sealed_memtable_count()),
            most(|keyspace| keyspace.tree.l0_run_count()),
        )
    }

    /// Includes flushed memtables that fjall still holds. Must be called before each commit, to see every memtable.
    pub(super) fn count_allocated_memtables(&mut self) -> usize {
        let active = Arc::downgrade(&self.keyspace.tree.active_memtable());
        self.memtables.retain(|memtable| 0 < memtable.strong_count() && !memtable.ptr_eq(&active));
        self.memtables.push(active);
        self.memtables.len()
    }

    fn keyspaces(&self) -> impl Iterator<Item = &Keyspace> {
        [&self.keyspace].into_iter().chain(self.next.as_ref().map(|next| &next.keyspace))
    }

    /// Whether a memtable is large enough to flush. A keyspace created under an earlier configuration may
    /// have a higher limit of its own.
    pub(super) fn has_large_memtable(&self, has_threads: bool) -> bool {
        // Without worker threads tables are not merged, so create few of them.
        let memtable_bytes = if has_threads { memtable_bytes(self.table_bytes) } else { MEMTABLE_BYTES_MAX };
        self.keyspaces().any(|keyspace| memtable_bytes <= keyspace.tree.active_memtable().size())
    }

    /// Asks fjall's worker threads to flush the memtables.
    pub(super) fn begin_flush(&self) -> Result<(), EngineError> {
        for keyspace in self.keyspaces() {
            keyspace.rotate_memtable()?;
        }
        Ok(())
    }

    /// Flushes the memtables to tables, making the journals redundant. Works without fjall's worker threads.
    pub(super) fn flush(&self, database: &Database) -> Result<(), EngineError> {
        self.flush_memtables(database)?;
        self.level_tables(database)
    }

    /// The first step of [`Keys::flush`], after which the journals are redundant.
    pub(super) fn flush_memtables(&self, database: &Database) -> Result<(), EngineError> {
        // No reader needs an older version, since the writer thread does all reads.
        let oldest_read = database.visible_seqno();
        for keyspace in self.keyspaces() {
            let tree = &keyspace.tree;
            tree.rotate_memtable();
            let flushed = tree.flush(&tree.get_flush_lock(), oldest_read);
            flushed.map_err(fjall::Error::from)?;
        }
        Ok(())
    }

    /// The second step of [`Keys::flush`]. A compaction writes in key order, so its tables mostly move between levels.
    /// Deletions behind the frontier call for a merge, which may find no room.
    pub(super) fn level_tables(&self, database: &Database) -> Result<(), EngineError> {
        if let Some(Next { keyspace, .. }) = &self.next {
            let strategy = Arc::clone(&keyspace.config.compaction_strategy);
            keyspace.tree.compact(strategy, database.visible_seqno()).map_err(fjall::Error::from)?;
        }
        self.drop_old_versions(database)
    }

    /// Whether no journal is needed, because everything is in tables.
    pub(super) fn are_all_in_tables(&self) -> bool {
        self.keyspaces().all(|keyspace| keyspace.tree.get_highest_memtable_seqno().is_none())
    }

    /// Total size of the entries that this batch deletes or overwrites.
    pub(super) fn sizes_of(&self, batch: &Batch) -> Result<u64, EngineError> {
        let size_of = |(key, _): (&[u8], Option<&[u8]>)| {
            let value = self.home(key).size_of(key)?;
            Ok(value.map_or(0, |value| key.len() as u64 + u64::from(value)))
        };
        batch.iter().map(size_of).sum()
    }

    /// The size of an entry, or 0 if it is still in the memtable, where its deletion leaves nothing behind.
    pub(super) fn flushed_size_of(&self, key: &[u8]) -> Result<u64, EngineError> {
        let home = self.home(key);
        if home.tree.active_memtable().get(key, fjall::SeqNo::MAX).is_some() {
            return Ok(0);
        }
        Ok(home.size_of(key)?.map_or(0, |value| key.len() as u64 + u64::from(value)))
    }

    /// Frees flushed memtables and deletes merged tables. fjall does that only when there is a new memtable.
    pub(super) fn drop_old_versions(&self, database: &Database) -> Result<(), EngineError> {
        for keyspace in self.keyspaces().filter(|keyspace| 0 < keyspace.tree.version_free_list_len()) {
            let mut versions = keyspace.tree.get_version_history_lock();
            versions.maintenance(keyspace.path(), database.visible_seqno()).map_err(fjall::Error::from)?;
        }
        Ok(())
    }

    pub(super) fn new_table_bytes(&self) -> u64 {
        self.table_bytes
    }

    /// The keyspace that has all keys; `None` during a compaction.
    pub(super) fn sole_keyspace(&self) -> Option<&Keyspace> {
        self.next.is_none().then_some(&self.keyspace)
    }

    pub(super) fn is_compacting(&self) -> bool {
        self.next.is_some()
    }

    /// Starts or continues a compaction by moving about `piece_bytes`. Returns the number of entries moved,
    /// or `None` when the compaction is complete.
    ///
    /// # Errors
    /// The disk is damaged or has no space for the next step. Earlier progress is kept.
    pub(super) fn compact(
        &mut self,
        database: &Database,
        piece_bytes: usize,
    ) -> Result<Option<usize>, EngineError> {
        let next = match &mut self.next {
            Some(next) => next,
            none => {
                let number = number_of(self.keyspace.name()).unwrap_or_default() + 1;
                let keyspace = database.keyspace(&name_of(number), || options(self.table_bytes))?;
                none.insert(Next { keyspace, frontier: START.to_vec() })
            }
        };
        // Tables are deleted after this commit, so it must be durable.
        let mut batch = database.batch().durability(Some(PersistMode::SyncData));
        let (mut bytes, mut entries, mut frontier) = (0, 0, END.to_vec());
        for entry in self.keyspace.range(next.frontier.as_slice()..) {
            let (key, value) = entry.into_inner()?;
            if STAYING.contains(&&*key) {
                continue;
            }
            if piece_bytes <= bytes {
                frontier = key.to_vec();
                break;
            }
            bytes += key.len() + value.len();
            entries += 1;
            batch.insert(&next.keyspace, key, value);
        }
        if entries == 0 && frontier != END {
            return Ok(Some(0));
        }
        batch.insert(&self.keyspace, FRONTIER_KEY, frontier.as_slice());
        if frontier == END
            && let Some(mark) = self.keyspace.get(MARK_KEY)?
        {
            batch.insert(&next.keyspace, MARK_KEY, mark);
        }
        batch.commit()?;
        // The range excludes the table that holds the frontier's key.
        self.keyspace.tree.drop_range(START..frontier.as_slice()).map_err(fjall::Error::from)?;
        next.frontier = frontier;
        Ok(if self.end_compaction(database)? { None } else { Some(entries) })
    }

    /// Deletes the old keyspace once all live data has moved.
    fn end_compaction(&mut self, database: &Database) -> Result<bool, EngineError> {
        let Some(Next { keyspace, .. }) = self.next.take_if(|next| next.frontier == END) else {
            return Ok(false);
        };
        let old = std::mem::replace(&mut self.keyspace, keyspace);
        database.delete_keyspace(old)?;
        Ok(true)
    }
}

fn name_of(number: u64) -> String {
    if number == 0 { KEYSPACE.to_owned() } else { format!("{KEYSPACE}-{number}") }
}

fn number_of(name: &str) -> Option<u64> {
    match name.strip_prefix(KEYSPACE)?.strip_prefix('-') {
        Some(number) => number.parse().ok(),
        None => (name == KEYSPACE).then_some(0),
    }
}

/// The smallest key greater than all keys with this prefix.
fn successor(prefix: &[u8]) -> Vec<u8> {
    let kept = prefix.iter().rposition(|byte| *byte != u8::MAX).map_or(0, |last| last + 1);
    let mut successor = prefix[..kept].to_vec();
    match successor.last_mut() {
        Some(last) => *last += 1,
        None => successor = END.to_vec(),
    }
    successor
}

fn memtable_bytes(table_bytes: u64) -> u64 {
    table_bytes.min(MEMTABLE_BYTES_MAX)
}

fn options(table_bytes: u64) -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .max_memtable_size(memtable_bytes(table_bytes))
        .compaction_strategy(Arc::new(Leveled::default().with_table_target_size(table_bytes)))
        // Lookups are for existing keys, so Bloom filters do not help. An unpartitioned filter or index would
        // exceed the cache and be read and verified again for each message.
        .filter_policy(FilterPolicy::disabled())
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
}
