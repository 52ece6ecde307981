//! The file `access` of a data directory: the users, rules and API keys that are managed through the API.
//!
//! A header with the body's length and checksum is followed by the body, which only grows. New bytes are synced
//! before the header counts them, so a crash leaves the old body or the new one, and any other state is damage.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use flockmq_runtime::files::{FileMode, read_whole, replace_file};

use super::engine::EngineError;

const NAME: &str = "access";
/// The first bytes of the file. The last of them is the format's version.
const MAGIC: &[u8; 8] = b"FLOCKAC1";
/// The magic, the body's length and the checksum of magic and body.
const HEADER_LEN: usize = 20;

/// The file, while a node uses it. It is created by the first [`AccessFile::replace`].
#[derive(Debug)]
pub struct AccessFile {
    data_dir: PathBuf,
    /// The length and checksum in the header; `None` without a file, and after a failed write.
    header: Option<(u64, u32)>,
}

impl AccessFile {
    /// Whether a node has stored entries in this data directory.
    #[must_use]
    pub fn exists_in(data_dir: &Path) -> bool {
        data_dir.join(NAME).exists()
    }

    /// Reads the body; `None` if there is no file.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn open(data_dir: &Path) -> Result<(Self, Option<Vec<u8>>), EngineError> {
        let mut file = Self { data_dir: data_dir.to_owned(), header: None };
        let mut bytes = match read_whole(&file.path()) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((file, None)),
            Err(error) => return Err(EngineError(format!("cannot read {}: {error}", file.path().display()))),
        };
        let body = body_of(&bytes).map_err(|problem| file.damaged(problem))?;
        file.header = Some((body.len() as u64, checksum(body)));
        bytes.truncate(HEADER_LEN + body.len());
        bytes.drain(..HEADER_LEN);
        Ok((file, Some(bytes)))
    }

    /// The error for a file with this problem.
    #[must_use]
    pub fn damaged(&self, problem: &str) -> EngineError {
        EngineError(format!(
            "{} is damaged: {problem}. It holds the built-in users, rules and keys: copy it from a stopped node or a \
             backup, or remove it to get them from the peers",
            self.path().display()
        ))
    }

    /// The file's path.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.data_dir.join(NAME)
    }

    /// Whether [`AccessFile::append`] is possible. Otherwise the body has to be replaced.
    #[must_use]
    pub fn can_append(&self) -> bool {
        self.header.is_some()
    }

    /// Adds bytes to the body, durably.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (len, checksum) = self.header.take().ok_or(io::ErrorKind::NotFound)?;
        let file = File::options().write(true).open(self.path())?;
        file.write_all_at(bytes, HEADER_LEN as u64 + len)?;
        file.sync_data()?;
        let mut hasher = crc32fast::Hasher::new_with_initial(checksum);
        hasher.update(bytes);
        let (len, checksum) = (len + bytes.len() as u64, hasher.finalize());
        // Disks write so few bytes atomically.
        file.write_all_at(&header(len, checksum), 0)?;
        file.sync_data()?;
        self.header = Some((len, checksum));
        Ok(())
    }

    /// Replaces the file atomically and durably by one with this body, which only its owner can read.
    ///
    /// # Errors
    /// The file cannot be written; the old one stays in place.
    pub fn replace(&mut self, body: &[u8]) -> io::Result<()> {
        self.header = None;
        let (len, checksum) = (body.len() as u64, checksum(body));
        replace_file(&self.path(), &[&header(len, checksum), body], FileMode::OwnerOnly)?;
        self.header = Some((len, checksum));
        Ok(())
    }
}

fn header(len: u64, checksum: u32) -> Vec<u8> {
    [&MAGIC[..], &len.to_be_bytes(), &checksum.to_be_bytes()].concat()
}

fn checksum(body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(MAGIC);
    hasher.update(body);
    hasher.finalize()
}

/// The body that the header vouches for. Bytes behind it are from an append that was never confirmed.
fn body_of(bytes: &[u8]) -> Result<&[u8], &'static str> {
    let short = "it is truncated";
    let rest = bytes.strip_prefix(MAGIC).ok_or("it has an unknown format")?;
    let (len, rest) = rest.split_first_chunk().ok_or(short)?;
    let (sum, rest) = rest.split_first_chunk().ok_or(short)?;
    let body = usize::try_from(u64::from_be_bytes(*len)).ok().and_then(|len| rest.get(..len)).ok_or(short)?;
    if checksum(body) == u32::from_be_bytes(*sum) { Ok(body) } else { Err("its checksum is wrong") }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn an_unfinished_append_is_ignored_and_every_other_change_is_damage() {
        let directory = tempfile::tempdir().unwrap();
        let read = || AccessFile::open(directory.path()).map(|(_, body)| body.unwrap());
        let (mut file, body) = AccessFile::open(directory.path()).unwrap();
        assert_eq!((body, file.can_append()), (None, false));
        file.replace(b"one").unwrap();
        file.append(b" two").unwrap();
        assert_eq!(fs::metadata(file.path()).unwrap().permissions().mode() & 0o777, 0o600);
        let bytes = fs::read(file.path()).unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            for damaged in [&changed[..], &bytes[..at]] {
                fs::write(file.path(), damaged).unwrap();
                assert!(read().unwrap_err().to_string().contains("is damaged"), "{damaged:?}");
            }
        }
        fs::write(file.path(), [&bytes[..], b" half of a long"].concat()).unwrap();
        assert_eq!(read().unwrap(), b"one two");
        AccessFile::open(directory.path()).unwrap().0.append(b" three").unwrap();
        assert_eq!(read().unwrap(), b"one two three");
    }
}
