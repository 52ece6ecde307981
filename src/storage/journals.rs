//! The journal files, fjall's write-ahead log.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use flockmq_mqtt::sorting::SortCold as _;

const CHUNK_BYTES: usize = 1 << 16;

pub(super) struct Journal {
    number: u64,
    pub(super) path: PathBuf,
    /// Bytes written. The file is longer, because it is preallocated with zeros.
    pub(super) bytes: u64,
}

/// The length of each journal that is known to be durable.
pub(super) type Certain = BTreeMap<PathBuf, u64>;

/// The journals of a store, the oldest first.
pub(super) fn journals(store: &Path) -> io::Result<Vec<Journal>> {
    let mut journals = Vec::new();
    for entry in fs::read_dir(store)? {
        let path = entry?.path();
        let number = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse().ok());
        if let Some(number) = number.filter(|_| is_journal(&path)) {
            match written_bytes(&path) {
                Ok(bytes) => journals.push(Journal { number, path, bytes }),
                // The journal was deleted after its contents were flushed to a table.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    journals.sort_cold_by_key(|journal| journal.number);
    Ok(journals)
}

/// Disk space allocated to a store's journals. They are sparse, so this is less than their length.
pub(super) fn journal_room(store: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(store)? {
        let entry = entry?;
        if is_journal(&entry.path()) {
            bytes += entry.metadata().map_or(0, |metadata| metadata.blocks() * 512);
        }
    }
    Ok(bytes)
}

pub(super) fn is_journal(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "jnl")
}

/// Rewrites and syncs the journal bytes not known to be durable. After a failed sync Linux marks the dirty
/// pages clean, so a later sync would leave a hole, and a power failure would lose everything after it.
pub(super) fn write_again(store: &Path, certain: &Certain) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    for Journal { path, bytes, .. } in journals(store)? {
        let file = File::options().read(true).write(true).open(&path)?;
        let mut at = certain.get(&path).copied().unwrap_or_default();
        while at < bytes {
            // Stop at the written length: the rest is unallocated, and the disk may be full.
            let length = usize::try_from(bytes - at).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
            let count = file.read_at(&mut chunk[..length], at)?;
            if count == 0 {
                break;
            }
            file.write_all_at(&chunk[..count], at)?;
            at += count as u64;
        }
        file.sync_data()?;
    }
    Ok(())
}

/// The full journal lengths of a freshly opened store; opening has truncated any partial write.
pub(super) fn all_certain(store: &Path) -> io::Result<Certain> {
    Ok(journals(store)?.into_iter().map(|journal| (journal.path, journal.bytes)).collect())
}

fn written_bytes(path: &Path) -> io::Result<u64> {
    let (mut file, mut chunk, zeros) = (File::open(path)?, vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    let (mut read, mut written) = (0, 0);
    loop {
        let count = file.read(&mut chunk)?;
        if count == 0 {
            return Ok(written);
        }
        // Most of a journal is empty.
        if chunk[..count] != zeros[..count]
            && let Some(last) = chunk[..count].iter().rposition(|byte| *byte != 0)
        {
            written = read + last as u64 + 1;
        }
        read += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsynced_journal_bytes_are_rewritten_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("3.jnl");
        let content: Vec<u8> = (0..CHUNK_BYTES * 3 + 7).map(|at| (at % 251) as u8 + 1).collect();
        let file = File::create(&path).unwrap();
        file.write_all_at(&content, 0).unwrap();
        file.set_len(1 << 20).unwrap();
        // The modification time shows whether the file was written.
        let long_ago = std::time::SystemTime::UNIX_EPOCH;
        for (certain, is_written) in
            [(0, true), (CHUNK_BYTES as u64 + 1, true), (content.len() as u64, false)]
        {
            file.set_modified(long_ago).unwrap();
            write_again(directory.path(), &Certain::from([(path.clone(), certain)])).unwrap();
            assert_eq!(file.metadata().unwrap().modified().unwrap() != long_ago, is_written, "{certain}");
            assert!(fs::read(&path).unwrap().starts_with(&content));
        }
        assert_eq!(all_certain(directory.path()).unwrap()[&path], content.len() as u64);
    }
}
