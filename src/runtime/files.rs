//! Whole files: atomic replacement, and reading with a size limit. Every function blocks.

use std::fs::{self, File};
use std::io::{self, BufRead, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::memory;

/// The first step in reading an input of unknown size. Each later one doubles the buffer.
const STEP_BYTES_MIN: u64 = 64 << 10;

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

/// Makes the names in a directory durable.
///
/// # Errors
/// The directory cannot be opened or synced.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Reads a file or a pipe to its end. Returns `None` if it has more than `bytes_max` bytes. The size is checked before
/// reading.
///
/// # Errors
/// The file cannot be opened or read, or does not fit in the memory of this process.
pub fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    read_opened(&File::open(path)?, bytes_max)
}

/// Like [`read_at_most`], for a file whose only limit is the memory.
///
/// # Errors
/// As for [`read_at_most`].
pub fn read_whole(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(path, u64::MAX)?.ok_or_else(|| io::ErrorKind::FileTooLarge.into())
}

/// Like [`read_at_most`], for an open file.
///
/// # Errors
/// As for [`read_at_most`].
pub fn read_opened(file: &File, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let size = file.metadata()?.len();
    if bytes_max < size {
        return Ok(None);
    }
    let bytes = read_in_steps(size + 1, bytes_max.saturating_add(1), |bytes, step| {
        bytes.try_reserve_exact(usize::try_from(step).unwrap_or(usize::MAX))?;
        Ok(file.take(step).read_to_end(bytes)? as u64 == step)
    })?;
    Ok((bytes.len() as u64 <= bytes_max).then_some(bytes))
}

/// Reads a line with its end, or its first `bytes_max` bytes. It is empty at the end of the input.
///
/// # Errors
/// The input cannot be read, or the line does not fit in the memory of this process.
pub fn read_line(input: &mut dyn BufRead, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_in_steps(0, bytes_max, |line, step| {
        Ok(input.take(step).read_until(b'\n', line)? as u64 == step && !line.ends_with(b"\n"))
    })
}

/// Calls `read` with the number of bytes that it may append, until it returns that no more follow.
fn read_in_steps(
    expected: u64,
    bytes_max: u64,
    mut read: impl FnMut(&mut Vec<u8>, u64) -> io::Result<bool>,
) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let len = bytes.len() as u64;
        let step = expected.max(len).max(STEP_BYTES_MIN).min(bytes_max - len);
        // A buffer that grows may be copied.
        memory::check_room(len + step)?;
        if step == 0 || !read(&mut bytes, step)? {
            return Ok(bytes);
        }
    }
}

fn write_draft(draft: &Path, pieces: &[&[u8]], mode: FileMode) -> io::Result<()> {
    let mut file = match mode {
        FileMode::Umask => File::create(draft)?,
        FileMode::OwnerOnly => {
            // A crash may have left a draft, and opening it would keep its permissions.
            _ = fs::remove_file(draft);
            let mut options = File::options();
            options.mode(0o600);
            options.write(true).create_new(true).open(draft)?
        }
    };
    pieces.iter().try_for_each(|piece| file.write_all(piece))?;
    file.sync_all()
}

/// A file that begins as UTF-16 has an odd length or half of a surrogate pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedUtf16;

/// Decodes a file that begins with a byte order mark of UTF-16, as PowerShell and Excel write it; `None` for any other.
#[must_use]
pub fn decode_utf16(bytes: &[u8]) -> Option<Result<String, DamagedUtf16>> {
    let (unit, rest): (fn([u8; 2]) -> u16, _) = match bytes {
        [0xff, 0xfe, rest @ ..] => (u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => (u16::from_be_bytes, rest),
        _ => return None,
    };
    let (pairs, odd) = rest.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    Some(text.ok().filter(|_| odd.is_empty()).ok_or(DamagedUtf16))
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
    fn file_above_the_limit_or_the_memory_is_not_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(2 * memory::limit().unwrap().max(1 << 40)).unwrap();
        assert_eq!(read_at_most(file.path(), 1 << 40).unwrap(), None);
        assert_eq!(read_whole(file.path()).unwrap_err().kind(), io::ErrorKind::OutOfMemory);
        assert_eq!(read_at_most(Path::new("/dev/zero"), 3 * STEP_BYTES_MIN).unwrap(), None);
    }

    #[test]
    fn line_ends_at_its_end_or_at_the_limit() {
        for len in [1, STEP_BYTES_MIN - 1, STEP_BYTES_MIN, 3 * STEP_BYTES_MIN] {
            let first = "x".repeat(len as usize) + "\n";
            let mut input = io::Cursor::new(format!("{first}abc"));
            let lines = [u64::MAX, 2, 2, 2].map(|bytes_max| read_line(&mut input, bytes_max).unwrap());
            assert_eq!(lines, [&*first, "ab", "c", ""].map(str::as_bytes));
        }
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
