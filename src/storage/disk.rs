//! The on-disk store: fjall, which has one journal for all keys, plus a file with the number of the last
//! commit.
//!
//! A flipped bit can make fjall silently truncate its journal. Commits are therefore numbered, and the last
//! acknowledged number is kept in a separate file. A store that ends before that commit is reported as
//! damaged.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use fjall::{Database, PersistMode, Slice};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::warn;

use super::batch::Batch;
use super::copy::{Salvaged, StoreCopy};
use super::early_merge::EarlyMerges;
use super::engine::{Condition, Engine, EngineError};
use super::garbage::Garbage;
use super::journals::{Certain, all_certain, write_again};
use super::keys::{Keys, TABLE_BYTES_MAX};
use super::merge_thread::MergeThread;
use super::record::number_of;
use super::reserve::Reserve;
use super::sweep::{Sweeper, discarded_by};

pub(super) const STORE_DIRECTORY: &str = "store";
pub(super) const MARK_FILE: &str = "last-commit";
/// The number of the last commit.
pub(super) const MARK_KEY: &[u8] = b"m";

/// Size of the block cache. Data is read once and in order: at startup, and when a long queue is sent.
const CACHE_BYTES: u64 = 8 << 20;
/// Number of flush and compaction threads. A single one can deadlock, waiting for room in the queue that only
/// it drains.
const WORKERS: usize = 4;
/// Most sealed memtables before a commit waits for the workers. One is flushed while the next fills, and more would
/// only turn a slow disk into memory use.
pub(super) const SEALED_MAX: usize = 1;
const SEALED_MAX_ALONE: usize = 2;
/// Most memtables in memory before a commit waits for the pending flush. A running merge keeps those of its start
/// allocated, even after their flush.
const ALLOCATED_MAX: usize = 3;
/// Most unmerged runs of tables before a commit waits. Beyond the limits for a store without workers, fjall stalls the
/// commit itself, indefinitely if its threads have exited.
const RUNS_MAX: usize = 16;
const RUNS_MAX_ALONE: usize = 25;
const WORKERS_PAUSE: Duration = Duration::from_millis(1);
/// The smallest value that fjall accepts.
const JOURNALS_BYTES_MAX: u64 = 64 << 20;

/// Largest average gap between the numeric suffixes of keys that are read with one range scan. The gaps may
/// hold other keys and tombstones.
const SPAN_MAX: u64 = 4;

/// A store in a directory.
pub struct Disk {
    pub(super) data_dir: PathBuf,
    /// `None` after an error: fjall accepts no more writes then, and must be reopened.
    opened: Option<Opened>,
    /// Journal lengths known to be durable, recorded since the last successful commit.
    certain: Certain,
    mark: File,
    last_commit: u64,
    /// Whether a commit has been synced since the store was opened.
    has_synced: bool,
    /// The size of tables that suits the disk.
    table_bytes: u64,
    pub(super) reserve: Option<Reserve>,
    pub(super) garbage: Garbage,
}

pub(super) struct Opened {
    /// Dropped first, because a merge uses the database.
    pub(super) merge_thread: MergeThread,
    pub(super) sweeper: Sweeper,
    pub(super) early_merges: EarlyMerges,
    pub(super) database: Database,
    pub(super) keys: Keys,
    pub(super) workers: usize,
}

impl Disk {
    /// Opens or creates the store in the data directory.
    ///
    /// # Errors
    /// The store cannot be opened or is damaged. The journal may have been truncated at the damage.
    pub fn open(data_dir: &Path) -> Result<Self, EngineError> {
        Self::open_as(data_dir, TABLE_BYTES_MAX)
    }

    fn open_as(data_dir: &Path, table_bytes: u64) -> Result<Self, EngineError> {
        let directory = data_dir.join(STORE_DIRECTORY);
        let opened =
            Opened::open(&directory, table_bytes, WORKERS).or_else(|error| open_torn(data_dir, error));
        let opened = opened.map_err(|error| damaged(data_dir, &error))?;
        let last_commit = opened.last_commit()?;
        let mark_path = data_dir.join(MARK_FILE);
        let acknowledged = acknowledged_commit(data_dir);
        let mark = File::options().create(true).truncate(false).write(true).open(&mark_path);
        let mark = mark.map_err(|error| EngineError(format!("{}: {error}", mark_path.display())))?;
        if last_commit < acknowledged && !seeded_bugs::has(Bug::DamageIgnored) {
            return Err(EngineError(format!(
                "{} is damaged: it ends with commit {last_commit}, and commit {acknowledged} was acknowledged. \
                 Restore it from a copy, or remove {} to continue with what is left. {}",
                directory.display(),
                mark_path.display(),
                advice(data_dir)
            )));
        }
        Ok(Self {
            data_dir: data_dir.to_owned(),
            opened: Some(opened),
            certain: Certain::new(),
            mark,
            last_commit,
            has_synced: false,
            table_bytes,
            reserve: None,
            garbage: Garbage::default(),
        })
    }

    /// Like `open`, with disk space reserved for deletions. The reserve is released if the store cannot
    /// otherwise be opened on a full disk.
    ///
    /// # Errors
    /// As for `open`.
    pub fn open_with(data_dir: &Path, mut reserve: Reserve) -> Result<Self, EngineError> {
        let table_bytes = reserve.table_bytes();
        let open = || Self::open_as(data_dir, table_bytes);
        let opened = match open() {
            Err(_) if reserve.is_needed() && reserve.give_up() => open(),
            opened => opened,
        };
        Ok(Self { reserve: Some(reserve), ..opened? })
    }

    pub(super) fn opened(&mut self) -> Result<&mut Opened, EngineError> {
        match &mut self.opened {
            Some(opened) => Ok(opened),
            closed => {
                let directory = self.data_dir.join(STORE_DIRECTORY);
                write_again(&directory, &self.certain)?;
                // On a full disk fjall must not merge tables, which needs room.
                let workers = if self.garbage.is_short() { 0 } else { WORKERS };
                let opened = Opened::open(&directory, self.table_bytes, workers);
                let opened = opened.or_else(|error| open_torn(&self.data_dir, error))?;
                self.certain = all_certain(&directory)?;
                Ok(closed.insert(opened))
            }
        }
    }

    /// Closes the database; it is reopened on demand.
    pub(super) fn close(&mut self) {
        self.opened = None;
    }

    fn try_commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        let number = self.last_commit + 1;
        let mode = if sync { PersistMode::SyncData } else { PersistMode::Buffer };
        let is_measured = self.garbage.is_measured();
        // Only a synced commit is ever compared with the mark file. The commits between two syncs often hold one small
        // retained value, of whose journal entry the number would be a fifth.
        let stores_number = sync || !self.has_synced;
        let opened = self.opened()?;
        opened.await_workers()?;
        let Opened { sweeper, early_merges, database, keys, .. } = opened;
        // An entry that cannot be read must still be deleted.
        sweeper.on_discarded(guarded(|| discarded_by(batch, keys, number)).unwrap_or(0));
        let removed = if is_measured { keys.sizes_of(batch)? } else { 0 };
        let mut write = database.batch().durability(Some(mode));
        for (key, value) in batch.iter() {
            early_merges.on_value(value.map_or(0, <[u8]>::len));
            keys.write(&mut write, key, value);
        }
        if stores_number {
            keys.write(&mut write, MARK_KEY, Some(&number.to_be_bytes()));
        }
        write.commit()?;
        self.garbage.add(removed);
        self.certain.clear();
        self.last_commit = number;
        if sync {
            self.has_synced = true;
            // Not synced itself: after a power failure it may be behind, never ahead.
            self.mark.write_all_at(&number.to_be_bytes(), 0)?;
        }
        Ok(())
    }
}

/// Opens a store whose last commit was torn by a power failure. Any subset of its pages may be on disk, which
/// fjall treats as damage. Only an unacknowledged commit may be discarded.
fn open_torn(data_dir: &Path, error: EngineError) -> Result<Opened, EngineError> {
    let copy = StoreCopy::of(data_dir);
    let Salvaged { opened, damage, journal_bytes, repaired } = copy.open().map_err(|_| error.clone())?;
    if !repaired.is_empty() {
        return Err(EngineError(repaired.join("; ")));
    }
    if damage.is_none() {
        return Err(error);
    }
    if opened.last_commit()? < acknowledged_commit(data_dir) {
        return Err(error);
    }
    drop(opened);
    copy.cut_journals(journal_bytes)?;
    warn!(%error, journal_bytes, "the last commit was only partly written, and is discarded: it was never \
         acknowledged");
    Opened::open(&data_dir.join(STORE_DIRECTORY), TABLE_BYTES_MAX, WORKERS)
}

/// Damage in a table can make fjall panic.
fn guarded<T>(read: impl FnOnce() -> Result<T, EngineError>) -> Result<T, EngineError> {
    catch_unwind(AssertUnwindSafe(read))
        .unwrap_or_else(|_| Err(EngineError("a table of the store is damaged".to_owned())))
}

/// The number of the last acknowledged commit; 0 if unknown.
pub(super) fn acknowledged_commit(data_dir: &Path) -> u64 {
    let mut number = [0; 8];
    let read = File::open(data_dir.join(MARK_FILE)).and_then(|mut mark| mark.read_exact(&mut number));
    read.map_or(0, |()| u64::from_be_bytes(number))
}

impl Engine for Disk {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        let opened = self.opened()?;
        guarded(|| {
            for entry in opened.below(prefix) {
                let (key, value) = entry?;
                show(&key, &value);
            }
            Ok(())
        })
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let opened = self.opened()?;
        guarded(|| opened.get(key))
    }

    fn get_all(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, EngineError> {
        let opened = self.opened()?;
        guarded(|| opened.get_all(keys))
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        let outcome = self.try_commit(batch, sync).inspect_err(|_| self.close());
        if outcome.is_ok() || !self.reserve.as_mut().is_some_and(Reserve::is_needed) {
            return outcome;
        }
        // The disk is full: write the batch into the reserved space.
        self.garbage.on_short();
        let outcome = self.try_commit(batch, sync).inspect_err(|_| self.close());
        if outcome.is_err() && self.reserve.as_mut().is_some_and(Reserve::give_up) {
            return self.try_commit(batch, sync).inspect_err(|_| self.close());
        }
        outcome
    }

    fn scrub(&mut self, from: &[u8], bytes: usize) -> Result<Option<Vec<u8>>, EngineError> {
        let opened = self.opened()?;
        guarded(|| {
            let mut read = 0;
            // Every key begins with a letter.
            for entry in opened.keys.range(from, &[u8::MAX]) {
                let (key, value) = entry?;
                if bytes <= read {
                    return Ok(Some(key.to_vec()));
                }
                read += key.len() + value.len();
            }
            Ok(None)
        })
    }

    fn is_sweeping(&self) -> bool {
        self.opened
            .as_ref()
            .is_some_and(|opened| opened.merge_thread.is_busy() || opened.early_merges.is_pending())
    }

    fn tend(&mut self) -> Condition {
        self.look_after_room().unwrap_or_default()
    }
}

impl Opened {
    /// Iterates over all entries with this key prefix, from either end.
    pub(super) fn below(
        &self,
        prefix: &[u8],
    ) -> impl DoubleEndedIterator<Item = Result<(Slice, Slice), EngineError>> + use<> {
        self.keys.below(prefix)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        self.keys.get(key)
    }

    /// Reads many keys. For adjacent keys a range scan is much cheaper than point lookups.
    fn get_all(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, EngineError> {
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(Vec::new()) };
        let (first_number, last_number) = (number_of(first)?, number_of(last)?);
        if SPAN_MAX * (keys.len() as u64) < last_number.saturating_sub(first_number) {
            return keys.iter().map(|key| self.get(key)).collect();
        }
        let mut found = Vec::with_capacity(keys.len());
        for entry in self.keys.range(first, &[last, &[0][..]].concat()) {
            let (key, value) = entry?;
            while keys.get(found.len()).is_some_and(|wanted| wanted.as_slice() < &*key) {
                found.push(None);
            }
            if keys.get(found.len()).is_some_and(|wanted| wanted.as_slice() == &*key) {
                found.push(Some(value.to_vec()));
            }
        }
        found.resize(keys.len(), None);
        Ok(found)
    }

    /// Waits until pending flushes and compactions are few enough not to stall a commit, and frees flushed memtables.
    ///
    /// # Errors
    /// The worker threads have exited, usually because the disk is full, or there are none.
    fn await_workers(&mut self) -> Result<(), EngineError> {
        loop {
            let (memtables, runs) = self.keys.pending();
            match self.workers {
                0 if memtables <= SEALED_MAX_ALONE && runs <= RUNS_MAX_ALONE => return Ok(()),
                0 => return Err(EngineError("there is no room to merge tables".to_owned())),
                _ if memtables <= SEALED_MAX && runs <= RUNS_MAX => {
                    self.keys.drop_old_versions(&self.database)?;
                    if self.keys.count_allocated_memtables() <= ALLOCATED_MAX || memtables == 0 {
                        return Ok(());
                    }
                }
                _ => {}
            }
            self.database.persist(PersistMode::Buffer)?;
            std::thread::sleep(WORKERS_PAUSE);
        }
    }

    /// Opens or creates a store. New keyspaces get tables of `table_bytes`, and `workers` threads flush and
    /// compact them.
    pub(super) fn open(directory: &Path, table_bytes: u64, workers: usize) -> Result<Self, EngineError> {
        // A flipped bit in a length makes fjall panic.
        catch_unwind(|| Self::try_open(directory, table_bytes, workers))
            .unwrap_or_else(|_| Err(EngineError("its journal is damaged".to_owned())))
    }

    fn try_open(directory: &Path, table_bytes: u64, workers: usize) -> Result<Self, EngineError> {
        let database = Database::builder(directory)
            .cache_size(CACHE_BYTES)
            .max_journaling_size(JOURNALS_BYTES_MAX)
            .worker_threads_unchecked(workers)
            .open()?;
        let keys = Keys::open(&database, table_bytes)?;
        if workers == 0 && SEALED_MAX_ALONE < keys.pending().0 {
            keys.flush(&database)?;
        }
        Ok(Self {
            merge_thread: MergeThread::default(),
            sweeper: Sweeper::default(),
            early_merges: EarlyMerges::default(),
            database,
            keys,
            workers,
        })
    }

    /// Flushes the memtable to a table.
    #[cfg(test)]
    pub(super) fn write_table(&self) {
        self.keys.flush(&self.database).expect("the disk takes it");
    }

    pub(super) fn last_commit(&self) -> Result<u64, EngineError> {
        let number = self.keys.get(MARK_KEY)?;
        let number = number.and_then(|number| number.first_chunk().copied());
        Ok(number.map_or(0, u64::from_be_bytes))
    }
}

fn damaged(data_dir: &Path, error: &EngineError) -> EngineError {
    EngineError(format!(
        "{} cannot be opened: {error}. Restore it from a copy, or move it away to start without sessions and \
         retained messages. {}",
        data_dir.join(STORE_DIRECTORY).display(),
        advice(data_dir)
    ))
}

/// The error for a store that opens but whose contents cannot be decoded.
#[must_use]
pub fn unreadable(data_dir: &Path, error: &EngineError) -> EngineError {
    let store = data_dir.join(STORE_DIRECTORY);
    EngineError(format!("{} cannot be read: {error}. {}", store.display(), advice(data_dir)))
}

fn advice(data_dir: &Path) -> String {
    let data_dir = data_dir.display();
    format!(
        "`flockmq store check {data_dir}` shows what is damaged, and `flockmq store export` salvages what is left"
    )
}

impl From<fjall::Error> for EngineError {
    fn from(error: fjall::Error) -> Self {
        match error {
            fjall::Error::Io(error) => error.into(),
            error => Self(error.to_string()),
        }
    }
}

impl From<io::Error> for EngineError {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}
