//! Reclaims the space of deleted entries when the disk is nearly full.

use std::fs::File;

use flockmq_runtime::debug;

use super::disk::{Disk, Opened, STORE_DIRECTORY};
use super::engine::{Condition, EngineError};
use super::journals::{journal_room, journals};
use super::reserve::{Reserve, Room};

/// Deleted data must be at least 1/N of the store before the rest is rewritten.
const GARBAGE_PART_MIN: u64 = 16;
/// On a nearly full disk, journals larger than 1/N of the reserve are emptied. On a large disk they never
/// reach that size.
const JOURNALS_PART_MAX: u64 = 4;
/// More unmerged runs of tables than this always trigger a compaction.
const RUNS_MAX: usize = 10;
/// Most bytes rewritten in one compaction step, so that commits are not delayed for long.
const PIECE_BYTES_MAX: u64 = 4 << 20;

/// Tracks the space occupied by deleted entries.
#[derive(Debug, Default)]
pub(super) struct Garbage {
    /// Space is short, so new messages are refused.
    is_short: bool,
    /// Bytes deleted since the last compaction began; `None` if unknown.
    bytes: Option<u64>,
}

impl Garbage {
    pub(super) fn is_short(&self) -> bool {
        self.is_short
    }

    /// Records that space has run short.
    pub(super) fn on_short(&mut self) {
        *self = Self { is_short: true, bytes: None };
    }

    /// Whether deleted bytes are being counted.
    pub(super) fn is_measured(&self) -> bool {
        self.is_short && self.bytes.is_some()
    }

    pub(super) fn add(&mut self, bytes: u64) {
        self.bytes = self.bytes.map(|before| before + bytes);
    }
}

impl Disk {
    /// Checks the free space and runs one step of reclaiming more.
    pub(super) fn look_after_room(&mut self) -> Option<Condition> {
        let room = self.reserve.as_mut()?.room().ok()?;
        let is_short = 0 < room.missing(self.garbage.is_short);
        if is_short != self.garbage.is_short {
            self.garbage = Garbage { is_short, bytes: None };
            self.close(); // The engine reopens with different thread settings.
        }
        let is_busy = self.give_back(room).unwrap_or_else(|error| {
            debug!(%error, "the disk space of removed messages cannot be reclaimed yet");
            self.close();
            self.reserve.as_mut().is_some_and(Reserve::give_up)
        });
        Some(Condition { shortage: is_short.then_some(room), is_busy })
    }

    /// Runs one step of reclaiming space. Returns true if another should follow at once.
    fn give_back(&mut self, room: Room) -> Result<bool, EngineError> {
        let (is_short, removed) = (self.garbage.is_short, self.garbage.bytes);
        let store = self.data_dir.join(STORE_DIRECTORY);
        let Opened { merge_thread, sweeper, early_merges, database, keys, workers } = self.opened()?;
        match (keys.has_large_memtable(0 < *workers), *workers) {
            (true, 0) => keys.flush(database)?,
            (true, _) => keys.begin_flush()?,
            (false, _) => {}
        }
        let is_compacting = keys.is_compacting();
        let has_room = room.missing(true) == 0 && !is_compacting;
        merge_thread.finish(database, keys)?;
        early_merges.tend(merge_thread, database, keys, has_room && 0 < *workers)?;
        if has_room {
            if !early_merges.is_pending() {
                sweeper.tend(merge_thread, keys, room)?;
            }
            return Ok(false);
        }
        keys.drop_old_versions(database)?;
        if room.reserve / JOURNALS_PART_MAX < journal_room(&store)? {
            self.empty_journals()?;
            return Ok(true);
        }
        let missing = room.missing(is_short);
        let wanted = missing.max(keys.table_bytes() / GARBAGE_PART_MIN);
        let is_worth_it = removed.is_none_or(|removed| wanted <= removed) || RUNS_MAX < keys.pending().1;
        if !is_compacting && (missing == 0 || !is_worth_it) {
            return Ok(false);
        }
        // Each piece is written before the old one is deleted, in a journal and in a table.
        let piece_bytes = PIECE_BYTES_MAX.min((room.free - room.file) / 4);
        let moved = keys.compact(database, piece_bytes as usize);
        if matches!(moved, Ok(None)) && *workers == 0 {
            // Jobs that wait for fjall's threads refer to the old keyspace, and keep its files until the store closes.
            self.close();
        }
        // A compaction misses what is deleted behind it, so the count begins anew at its start and not at its end.
        if !is_compacting {
            self.garbage.bytes = Some(0);
        }
        Ok(moved? != Some(0))
    }

    /// Flushes and truncates the journals. Their data also goes into tables, and fjall deletes a journal only
    /// once it is large, so until then the data occupies space twice.
    fn empty_journals(&mut self) -> Result<(), EngineError> {
        let Opened { database, keys, .. } = self.opened()?;
        keys.flush_memtables(database)?;
        // A merge without room must not keep the journals, or the compaction that makes room could never go on.
        let leveled = keys.level_tables(database);
        if !keys.are_all_in_tables() {
            return leveled;
        }
        self.close();
        for journal in journals(&self.data_dir.join(STORE_DIRECTORY))? {
            let file = File::options().write(true).open(&journal.path)?;
            file.set_len(0)?;
            file.sync_all()?;
        }
        leveled
    }
}
