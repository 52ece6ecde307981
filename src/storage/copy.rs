//! A scratch copy of a store, used to find out how much of it can be opened. Tables are immutable, so they
//! are hard-linked.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use super::disk::{Opened, STORE_DIRECTORY};
use super::engine::EngineError;
use super::journals::{Journal, is_journal, journals};
use super::keys::TABLE_BYTES_MAX;
use super::repair::repair;

/// The copy's directory; inside the data directory, so that it is on the same file system.
const COPY_DIRECTORY: &str = "store.copy";
/// Precision in bytes of the binary search for journal damage. Every commit has more bytes than this before
/// the first one in which damage is detectable.
const JOURNAL_STEP: u64 = 16;

/// A copy that is opened instead of the original store. Its files are removed on drop.
pub(super) struct StoreCopy {
    from: PathBuf,
    to: PathBuf,
    /// Whether more than the journals is damaged.
    is_repaired: Cell<bool>,
}

/// The part of a store that could be opened.
pub(super) struct Salvaged {
    pub(super) opened: Opened,
    /// The error that prevented opening all of it.
    pub(super) damage: Option<EngineError>,
    /// Number of journal bytes included.
    pub(super) journal_bytes: u64,
    /// Descriptions of damage outside the journals. If there is any, the copy is for reading only.
    pub(super) repaired: Vec<String>,
}

impl Drop for StoreCopy {
    fn drop(&mut self) {
        // The next copy removes any leftovers.
        _ = fs::remove_dir_all(&self.to);
    }
}

impl StoreCopy {
    pub(super) fn of(data_dir: &Path) -> Self {
        let (from, to) = (data_dir.join(STORE_DIRECTORY), data_dir.join(COPY_DIRECTORY));
        Self { from, to, is_repaired: Cell::new(false) }
    }

    /// Opens as much of the store as possible, omitting a damaged journal tail and unreadable parts of
    /// tables.
    ///
    /// # Errors
    /// The store cannot be copied, or nothing of it can be opened.
    pub(super) fn open(&self) -> Result<Salvaged, EngineError> {
        let (damage, repaired) = match self.open_until(u64::MAX)? {
            Ok(opened) => {
                return Ok(Salvaged { opened, damage: None, journal_bytes: u64::MAX, repaired: Vec::new() });
            }
            Err(_) if self.open_until(0)?.is_err() => {
                self.is_repaired.set(true);
                let repaired = self.copy(u64::MAX)?;
                match Opened::open(&self.to, TABLE_BYTES_MAX, 1) {
                    Ok(opened) => {
                        return Ok(Salvaged { opened, damage: None, journal_bytes: u64::MAX, repaired });
                    }
                    Err(damage) => (damage, repaired),
                }
            }
            Err(damage) => (damage, Vec::new()),
        };
        let (mut sound, mut damaged) =
            (0, journals(&self.from)?.iter().map(|journal| journal.bytes).sum::<u64>());
        while JOURNAL_STEP < damaged - sound {
            let middle = sound + (damaged - sound) / 2;
            match self.open_until(middle)? {
                Ok(_) => sound = middle,
                Err(_) => damaged = middle,
            }
        }
        let opened = self.open_until(sound)?.map_err(|damage| {
            EngineError(format!("nothing of {} can be opened: {damage}", self.from.display()))
        })?;
        Ok(Salvaged { opened, damage: Some(damage), journal_bytes: sound, repaired })
    }

    /// Truncates the original store's journals to `journal_bytes` in total.
    pub(super) fn cut_journals(&self, journal_bytes: u64) -> io::Result<()> {
        let mut left = journal_bytes;
        for Journal { path, bytes, .. } in journals(&self.from)? {
            if left == 0 {
                fs::remove_file(path)?;
            } else if left < bytes {
                let file = File::options().write(true).open(path)?;
                file.set_len(left)?;
                file.sync_all()?;
            }
            left = left.saturating_sub(bytes);
        }
        Ok(())
    }

    /// Copies the store with the first `journal_bytes` of its journals, and opens the copy. The outer error
    /// is from copying.
    fn open_until(&self, journal_bytes: u64) -> Result<Result<Opened, EngineError>, EngineError> {
        self.copy(journal_bytes)?;
        Ok(Opened::open(&self.to, TABLE_BYTES_MAX, 1))
    }

    /// Copies the store. If repair is enabled, returns the damage found outside the journals.
    fn copy(&self, journal_bytes: u64) -> Result<Vec<String>, EngineError> {
        let copied = self.copy_files(journal_bytes);
        copied.map_err(|error| EngineError(format!("cannot copy to {}: {error}", self.to.display())))?;
        if self.is_repaired.get() { repair(&self.to) } else { Ok(Vec::new()) }
    }

    fn copy_files(&self, journal_bytes: u64) -> io::Result<()> {
        match fs::remove_dir_all(&self.to) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        copy_directory(&self.from, &self.to)?;
        let mut left = journal_bytes;
        for Journal { path, bytes, .. } in journals(&self.from)? {
            if left == 0 {
                break;
            }
            let mut copy = File::create(self.to.join(path.file_name().unwrap_or_default()))?;
            io::copy(&mut File::open(path)?.take(left), &mut copy)?;
            left = left.saturating_sub(bytes);
        }
        Ok(())
    }
}

/// Copies everything but journals.
fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    let has_tables = from.file_name().is_some_and(|name| name == "tables");
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy_directory(&from, &to)?;
        } else if is_journal(&from) {
            continue;
        } else if !has_tables || fs::hard_link(&from, &to).is_err() {
            fs::copy(&from, &to)?;
        }
    }
    Ok(())
}
