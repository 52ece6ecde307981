//! Disk space reserved for deletions. A deletion is itself a write, so without a reserve a full disk could
//! never be emptied.
//!
//! Part of the reserve is space that the node leaves free. The rest is a preallocated file, which other
//! processes cannot consume; it is deleted if the disk fills up anyway.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use flockmq_runtime::{info, warn};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::keys::TABLE_BYTES_MAX;

pub(super) const RESERVE_FILE: &str = "reserve";
/// The default reserve is 1/N of the disk, within the limits below.
const PART_OF_DISK: u64 = 20;
const BYTES_MIN: u64 = 32 << 20;
const BYTES_MAX: u64 = 2 << 30;
/// The default reserve never exceeds 1/N of the disk.
const PART_OF_DISK_MAX: u64 = 4;
const FILE_BYTES_MAX: u64 = 64 << 20;
const TABLES_IN_RESERVE: u64 = 32;
const TABLE_BYTES_MIN: u64 = 1 << 20;
const CHUNK_BYTES: usize = 1 << 20;
/// Hysteresis: new messages are accepted again once free space exceeds the reserve by 1/N of it.
const MARGIN: u64 = 8;

/// Disk space, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Free space, counting the reserve file as free.
    pub free: u64,
    /// Size of the reserve file.
    pub file: u64,
    /// Space reserved for deletions.
    pub reserve: u64,
}

impl fmt::Display for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MIB: u64 = 1 << 20;
        let (free, reserve) = (self.free / MIB, self.reserve / MIB);
        write!(f, "{free} MiB are left, and {reserve} MiB are reserved for deletions (disk_reserve)")
    }
}

impl Room {
    /// Bytes that must be freed before new messages are accepted. `is_short` says that they are currently
    /// refused.
    pub(super) fn missing(self, is_short: bool) -> u64 {
        let margin = if is_short { self.reserve / MARGIN } else { 0 };
        (self.reserve + margin).saturating_sub(self.free)
    }
}

/// The reserve of one data directory.
#[derive(Debug)]
pub struct Reserve {
    data_dir: PathBuf,
    file: PathBuf,
    bytes: u64,
    file_bytes: u64,
    /// Whether the file is there.
    has_file: bool,
}

impl Reserve {
    /// Reserves `bytes`, or a default based on the disk's size. The directory must exist.
    ///
    /// # Errors
    /// The disk's size cannot be determined.
    pub fn open(data_dir: &Path, bytes: Option<u64>) -> io::Result<Self> {
        let disk = statvfs(data_dir)?;
        let bytes = bytes.unwrap_or_else(|| suitable(disk.f_blocks.saturating_mul(disk.f_frsize)));
        let (data_dir, file) = (data_dir.to_owned(), data_dir.join(RESERVE_FILE));
        let file_bytes = (bytes / 4).min(FILE_BYTES_MAX);
        let has_file = file.metadata().is_ok_and(|metadata| 0 < file_bytes && metadata.len() == file_bytes);
        if !has_file && file.exists() {
            fs::remove_file(&file)?; // The file was sized for another configuration.
        }
        let mut reserve = Self { data_dir, file, bytes, file_bytes, has_file };
        reserve.room()?;
        Ok(reserve)
    }

    /// The space that files beside the store may take. They leave the reserve and half as much again, so that they never
    /// make the node refuse its own messages.
    ///
    /// # Errors
    /// The disk's size cannot be determined.
    #[doc(hidden)]
    pub fn spare_bytes(data_dir: &Path, bytes: Option<u64>) -> io::Result<u64> {
        let disk = statvfs(data_dir)?;
        let reserve = bytes.unwrap_or_else(|| suitable(disk.f_blocks.saturating_mul(disk.f_frsize)));
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(reserve.saturating_add(reserve / 2)))
    }

    /// Measures the free space, and recreates the reserve file if it fits.
    pub(super) fn room(&mut self) -> io::Result<Room> {
        let disk = statvfs(&self.data_dir)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if self.has_file {
            return Ok(Room { free: free + self.file_bytes, file: self.file_bytes, reserve: self.bytes });
        }
        if 0 < self.file_bytes && self.bytes <= free {
            self.has_file = allocate(&self.file, self.file_bytes).is_ok();
            if !self.has_file {
                _ = fs::remove_file(&self.file);
            }
        }
        Ok(Room { free, file: 0, reserve: self.bytes })
    }

    /// A table size small enough for flushes and merges to fit in the reserve.
    pub(super) fn table_bytes(&self) -> u64 {
        match self.bytes {
            0 => TABLE_BYTES_MAX,
            bytes => (bytes / TABLES_IN_RESERVE).clamp(TABLE_BYTES_MIN, TABLE_BYTES_MAX),
        }
    }

    /// Whether less is left than the reserve.
    pub(super) fn is_needed(&mut self) -> bool {
        self.room().is_ok_and(|room| 0 < room.missing(false))
    }

    /// Deletes the reserve file to free its space. Returns false if there is none.
    pub(super) fn give_up(&mut self) -> bool {
        if !std::mem::take(&mut self.has_file) {
            return false;
        }
        let removed = fs::remove_file(&self.file);
        match &removed {
            Ok(()) => info!(bytes = self.file_bytes, "the disk is full: the reserve is released"),
            Err(error) => warn!(%error, "the disk reserve cannot be released"),
        }
        removed.is_ok()
    }
}

/// The default reserve for a disk of this size.
fn suitable(disk_bytes: u64) -> u64 {
    (disk_bytes / PART_OF_DISK).clamp(BYTES_MIN, BYTES_MAX).min(disk_bytes / PART_OF_DISK_MAX)
}

/// Creates a file with all its blocks allocated.
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Err(rustix::io::Errno::OPNOTSUPP) => {}
        outcome => return Ok(outcome?),
    }
    let zeros = vec![0; CHUNK_BYTES];
    let mut left = bytes;
    while 0 < left {
        let chunk = left.min(CHUNK_BYTES as u64);
        file.write_all(&zeros[..chunk as usize])?;
        left -= chunk;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_disk_reserve_scales_with_disk_size() {
        const MIB: u64 = 1 << 20;
        for (disk, reserve) in [(0, 0), (100, 25), (150, 32), (1_000, 50), (8_000, 400), (100_000, 2_048)] {
            assert_eq!(suitable(disk * MIB), reserve * MIB, "of {disk} MiB");
        }
    }

    #[test]
    fn disk_reserve_has_hysteresis() {
        let room = |free| Room { free, file: 0, reserve: 800 };
        assert_eq!([700, 800, 900].map(|free| room(free).missing(false)), [100, 0, 0]);
        assert_eq!([700, 800, 900].map(|free| room(free).missing(true)), [200, 100, 0]);
    }

    #[test]
    fn reserve_file_is_released_and_recreated() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(RESERVE_FILE);
        let length = || path.metadata().map(|metadata| metadata.len()).ok();
        let mut reserve = Reserve::open(directory.path(), Some(4 << 20)).unwrap();
        assert_eq!(length(), Some(1 << 20));
        assert!(reserve.give_up() && !reserve.give_up());
        assert_eq!(length(), None);
        let room = reserve.room().unwrap();
        assert_eq!((length(), room.reserve), (Some(1 << 20), 4 << 20));
        // Reopen with another reserve size, then with no reserve.
        drop(Reserve::open(directory.path(), Some(8 << 20)).unwrap());
        assert_eq!(length(), Some(2 << 20));
        let mut none = Reserve::open(directory.path(), Some(0)).unwrap();
        assert_eq!((length(), none.room().unwrap().missing(true)), (None, 0));
    }
}
