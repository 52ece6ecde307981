//! Whole files: atomic replacement, and reading with a size limit. Every function blocks.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

/// The permissions of a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileMode {
    /// The umask of the process decides.
    Umask,
    /// Only the owner may read and write.
    OwnerOnly,
}

/// Replaces a file atomically and durably by one that consists of `pieces`. The draft has the extension `new`, so
/// callers must not replace one file concurrently.
///
/// # Errors
/// The draft cannot be written or renamed, in which case it is removed and the old file stays. Or the directory cannot
/// be synced, in which case a power failure may bring the old file back.
pub fn replace_file(path: &Path, pieces: &[&[u8]], mode: FileMode) -> io::Result<()> {
    let draft = path.with_extension("new");
    if let Err(error) = write_draft(&draft, pieces, mode).and_then(|()| fs::rename(&draft, path)) {
        _ = fs::remove_file(&draft); // A full disk may have left a partial file.
        return Err(error);
    }
    sync_directory(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Makes the names in a directory durable, on systems that can open one.
///
/// # Errors
/// The directory cannot be opened or synced.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(path)?.sync_all() } else { Ok(()) }
}

/// Reads a file or a pipe to its end. Returns `None` if it has more than `bytes_max` bytes.
///
/// # Errors
/// The file cannot be opened or read.
pub fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    Ok((bytes.len() as u64 <= bytes_max).then_some(bytes))
}

fn write_draft(draft: &Path, pieces: &[&[u8]], mode: FileMode) -> io::Result<()> {
    let mut file = match mode {
        FileMode::Umask => File::create(draft)?,
        FileMode::OwnerOnly => {
            // A crash may have left a draft, and opening it would keep its permissions.
            _ = fs::remove_file(draft);
            let mut options = File::options();
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            options.write(true).create_new(true).open(draft)?
        }
    };
    pieces.iter().try_for_each(|piece| file.write_all(piece))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacement_overwrites_the_draft_that_a_crash_has_left() {
        for mode in [FileMode::Umask, FileMode::OwnerOnly] {
            let directory = tempfile::tempdir().unwrap();
            let (path, draft) = (directory.path().join("file"), directory.path().join("file.new"));
            fs::write(&path, "old").unwrap();
            fs::write(&draft, "a longer draft").unwrap();
            replace_file(&path, &[b"ne", b"w"], mode).unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"new");
            assert!(!draft.exists());
            #[cfg(unix)]
            if mode == FileMode::OwnerOnly {
                use std::os::unix::fs::PermissionsExt as _;
                assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0);
            }
        }
    }

    #[test]
    fn file_of_exactly_the_limit_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "abc").unwrap();
        assert_eq!(read_at_most(file.path(), 3).unwrap(), Some(b"abc".to_vec()));
        assert_eq!(read_at_most(file.path(), 2).unwrap(), None);
    }

    #[test]
    fn failed_replacement_leaves_no_draft() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::create_dir(&path).unwrap();
        assert!(replace_file(&path, &[b"new"], FileMode::Umask).is_err());
        assert!(!path.with_extension("new").exists());
    }
}
