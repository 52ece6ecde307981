//! The data directory and the node's identity in it.
//!
//! `identity.json` holds the Node Id, made at the first start, and the incarnation, which grows with every
//! start. It is replaced in one step and synced before the node uses the new incarnation, so that no
//! incarnation is ever used twice. A locked file keeps a second process out.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};

use flockmq_runtime::files::{FileMode, read_at_most, replace_file};
use serde::{Deserialize, Serialize};

use super::disk::{MARK_FILE, STORE_DIRECTORY};

const IDENTITY_FILE: &str = "identity.json";
const LOCK_FILE: &str = "lock";
const DAMAGED_DIRECTORY: &str = "damaged-store";
const ALIVE_FILE: &str = "alive";
/// Amount added to the incarnation when the clock is behind the previous one. The previous process counted up
/// from its own incarnation for an unknown time.
pub(super) const CLOCK_SET_BACK_MS: u64 = 3_600_000;
/// Far more than the file ever has; a larger one is not ours.
const IDENTITY_BYTES_MAX: u64 = 4_096;
/// The file's format version.
const FORM: u32 = 1;

/// A data directory that this process alone uses, until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: File,
}

/// The node's identity and incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incarnation {
    /// The Node Id, 128 random bits.
    pub node: u128,
    /// Greater than in every earlier start.
    pub incarnation: u64,
}

impl Incarnation {
    /// The next incarnation of a node, which is at least `unix_ms`. A new node gets the Node Id `random`.
    #[must_use]
    pub fn after(last: Option<Self>, random: u128, unix_ms: u64) -> Self {
        let Some(last) = last else { return Self { node: random, incarnation: unix_ms.max(1) } };
        let is_later = last.incarnation < unix_ms;
        let incarnation = if is_later { unix_ms } else { last.incarnation.saturating_add(CLOCK_SET_BACK_MS) };
        Self { node: last.node, incarnation }
    }

    /// The first incarnation of the node `random`, which takes over the data of `last`.
    #[must_use]
    pub fn of_other_node(last: Option<Self>, random: u128, unix_ms: u64) -> Self {
        let last = last.map_or(0, |last| last.incarnation);
        Self { node: random, incarnation: unix_ms.max(last.saturating_add(1)) }
    }
}

/// The reason a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("cannot {verb} {path}: {error}", path = .path.display())]
    Io {
        /// The attempted operation.
        verb: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        error: io::Error,
    },
    /// Another process holds the directory's lock.
    #[error("{path} is in use by another process", path = .0.display())]
    InUse(PathBuf),
    /// The file is there and is not one of ours, or damaged.
    #[error("{path} is damaged: {problem}; restore it, or remove it to start as a new node", path = .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        problem: String,
    },
}

/// The file's content.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    form: u32,
    /// 32 hexadecimal digits.
    node: String,
    incarnation: u64,
}

/// Creates the missing directories, accessible only to the owner: they will hold clients' messages and
/// passwords.
fn create_for_owner(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    builder.mode(0o700);
    builder.create(path)
}

impl DataDir {
    /// Creates the directory if need be and locks it.
    ///
    /// # Errors
    /// When it cannot be created or another process uses it.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        create_for_owner(path).map_err(|error| io_error("create", path, error))?;
        let lock_path = path.join(LOCK_FILE);
        let lock = File::options().create(true).append(true).open(&lock_path);
        let lock = lock.map_err(|error| io_error("open", &lock_path, error))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(fs::TryLockError::WouldBlock) => Err(DataDirError::InUse(path.to_owned())),
            Err(fs::TryLockError::Error(error)) => Err(io_error("lock", &lock_path, error)),
        }
    }

    /// The stored identity with its latest incarnation; `None` if the node has never started.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn identity(&self) -> Result<Option<Incarnation>, DataDirError> {
        read(&self.path.join(IDENTITY_FILE))
    }

    /// Begins a new incarnation and stores it. `random` becomes the Node Id at the first start; `unix_ms` is
    /// the least incarnation, so that a node whose directory was lost still comes after its older self.
    ///
    /// # Errors
    /// When the file cannot be read or written, or is damaged.
    pub fn next_incarnation(&self, random: u128, unix_ms: u64) -> Result<Incarnation, DataDirError> {
        let path = self.path.join(IDENTITY_FILE);
        let next = Incarnation::after(read(&path)?, random, unix_ms);
        self.write(&path, next)?;
        Ok(next)
    }

    /// The node's last liveness timestamp, in Unix milliseconds; 0 if unknown.
    #[must_use]
    pub fn alive_at(&self) -> u64 {
        let noted = read_at_most(&self.path.join(ALIVE_FILE), IDENTITY_BYTES_MAX).ok().flatten();
        noted.and_then(|noted| str::from_utf8(&noted).ok()?.trim().parse().ok()).unwrap_or_default()
    }

    /// Gives the directory the new Node Id `random`, because another running process has the old one.
    ///
    /// # Errors
    /// The file cannot be read or written, or is damaged.
    pub fn become_other(&self, random: u128, unix_ms: u64) -> Result<Incarnation, DataDirError> {
        let path = self.path.join(IDENTITY_FILE);
        let other = Incarnation::of_other_node(read(&path)?, random, unix_ms);
        self.write(&path, other)?;
        Ok(other)
    }

    /// Moves the store aside, because another process is serving its contents; the node then starts an empty
    /// one. Returns the new path, or `None` if there was no store.
    ///
    /// # Errors
    /// The store cannot be moved.
    pub fn set_store_aside(&self, unix_ms: u64) -> Result<Option<PathBuf>, DataDirError> {
        self.move_store(self.path.join(format!("copy-{unix_ms}")))
    }

    /// Moves a damaged store aside, in place of the last one. Returns its new path.
    ///
    /// # Errors
    /// The last one cannot be removed, or the store cannot be moved.
    #[doc(hidden)]
    pub fn set_damaged_store_aside(&self) -> Result<PathBuf, DataDirError> {
        let aside = self.path.join(DAMAGED_DIRECTORY);
        if aside.exists() {
            fs::remove_dir_all(&aside).map_err(|error| io_error("remove", &aside, error))?;
        }
        self.move_store(aside.clone())?;
        Ok(aside)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn move_store(&self, aside: PathBuf) -> Result<Option<PathBuf>, DataDirError> {
        for name in [MARK_FILE, STORE_DIRECTORY] {
            let from = self.path.join(name);
            if from.exists() {
                fs::create_dir_all(&aside).map_err(|error| io_error("create", &aside, error))?;
                fs::rename(&from, aside.join(name)).map_err(|error| io_error("move", &from, error))?;
            }
        }
        Ok(Some(aside).filter(|aside| aside.exists()))
    }

    /// Stores the node's identity durably.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_identity(&self, identity: Incarnation) -> Result<(), DataDirError> {
        self.write(&self.path.join(IDENTITY_FILE), identity)
    }

    fn write(&self, path: &Path, identity: Incarnation) -> Result<(), DataDirError> {
        let stored =
            Stored { form: FORM, node: format!("{:032x}", identity.node), incarnation: identity.incarnation };
        let text = serde_json::to_string(&stored).map_err(io::Error::other);
        let written = text.and_then(|text| match replace_file(path, &[text.as_bytes()], FileMode::Umask) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                overwrite(path, text).map_err(|_| error)
            }
            outcome => outcome,
        });
        written.map_err(|error| io_error("write", path, error))
    }
}

/// Overwrites the file in place. This needs no free space, and disks write so few bytes atomically.
fn overwrite(path: &Path, mut text: String) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let length = usize::try_from(file.metadata()?.len()).unwrap_or_default();
    if length < text.len() {
        return Err(io::ErrorKind::StorageFull.into());
    }
    text.extend(std::iter::repeat_n(' ', length - text.len()));
    file.write_all_at(text.as_bytes(), 0)?;
    file.sync_all()
}

/// Writes the liveness timestamp, by which an outdated copy of the directory is recognized. Not synced: after
/// a power failure it may be a minute older.
///
/// # Errors
/// The file cannot be written.
pub fn note_alive(data_dir: &Path, unix_ms: u64) -> io::Result<()> {
    let path = data_dir.join(ALIVE_FILE);
    let new_path = path.with_extension("new");
    fs::write(&new_path, unix_ms.to_string())?;
    fs::rename(&new_path, &path)
}

fn read(path: &Path) -> Result<Option<Incarnation>, DataDirError> {
    let damaged = |problem: String| DataDirError::Damaged { path: path.to_owned(), problem };
    let size = match fs::metadata(path) {
        Ok(metadata) => metadata.len(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", path, error)),
    };
    if size > IDENTITY_BYTES_MAX {
        return Err(damaged(format!("it has {size} bytes")));
    }
    let text = fs::read_to_string(path).map_err(|error| io_error("read", path, error))?;
    let stored: Stored = serde_json::from_str(&text).map_err(|error| damaged(error.to_string()))?;
    if stored.form != FORM {
        return Err(damaged(format!("its format is {}, this version knows {FORM}", stored.form)));
    }
    let node = u128::from_str_radix(&stored.node, 16).map_err(|error| damaged(format!("node: {error}")))?;
    Ok(Some(Incarnation { node, incarnation: stored.incarnation }))
}

fn io_error(verb: &'static str, path: &Path, error: io::Error) -> DataDirError {
    DataDirError::Io { verb, path: path.to_owned(), error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_id_is_stable_and_incarnation_grows() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(&directory.path().join("deep/down")).unwrap();
        let first = data_dir.next_incarnation(7, 1_000).unwrap();
        assert_eq!(first, Incarnation { node: 7, incarnation: 1_000 });
        // Within the same millisecond, or with the clock set back, it still grows.
        let second = data_dir.next_incarnation(8, 10).unwrap();
        assert_eq!(second, Incarnation { node: 7, incarnation: 1_000 + CLOCK_SET_BACK_MS });
        let third = data_dir.next_incarnation(9, 5_000_000).unwrap();
        assert_eq!(third, Incarnation { node: 7, incarnation: 5_000_000 });
    }

    /// On a full disk there is no room for a new file.
    #[test]
    fn an_identity_is_written_over_the_old_one_where_that_has_room() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(IDENTITY_FILE);
        assert!(overwrite(&file, "{}".to_owned()).is_err(), "there is none yet");
        let data_dir = DataDir::open(directory.path()).unwrap();
        data_dir.next_incarnation(7, 1_000_000).unwrap();
        let text = fs::read_to_string(&file).unwrap();
        overwrite(&file, text.replace("1000000", "2000")).unwrap();
        assert_eq!(data_dir.identity().unwrap(), Some(Incarnation { node: 7, incarnation: 2_000 }));
        assert!(overwrite(&file, text + " ").is_err(), "it would need more room");
    }

    #[test]
    fn cloned_data_dir_gets_a_new_node_id_and_sets_its_store_aside() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        let copied = data_dir.next_incarnation(7, 1_000).unwrap();
        assert_eq!(data_dir.set_store_aside(5).unwrap(), None, "there is none");
        fs::create_dir(directory.path().join(STORE_DIRECTORY)).unwrap();
        fs::write(directory.path().join(MARK_FILE), "20").unwrap();
        let other = data_dir.become_other(8, 10).unwrap();
        assert!(other.node == 8 && copied.incarnation < other.incarnation);
        assert_eq!(data_dir.identity().unwrap(), Some(other));
        let aside = data_dir.set_store_aside(5).unwrap().unwrap();
        assert!(aside.join(STORE_DIRECTORY).is_dir());
        assert_eq!(fs::read_to_string(aside.join(MARK_FILE)).unwrap(), "20");
        assert!(!directory.path().join(STORE_DIRECTORY).exists());
    }

    #[test]
    fn liveness_timestamp_is_written_and_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        assert_eq!(data_dir.alive_at(), 0);
        for unix_ms in [5, 1_797_979_000_000] {
            note_alive(directory.path(), unix_ms).unwrap();
            assert_eq!(data_dir.alive_at(), unix_ms);
        }
        fs::write(directory.path().join(ALIVE_FILE), "").unwrap();
        assert_eq!(data_dir.alive_at(), 0, "the power failed in the wrong moment");
    }

    #[test]
    fn a_directory_serves_one_process_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let first = DataDir::open(directory.path()).unwrap();
        assert!(matches!(DataDir::open(directory.path()), Err(DataDirError::InUse(_))));
        drop(first);
        assert!(DataDir::open(directory.path()).is_ok());
    }

    #[test]
    fn a_damaged_identity_is_reported_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(IDENTITY_FILE);
        let oversized = "x".repeat(5_000);
        let data_dir = DataDir::open(directory.path()).unwrap();
        for content in ["", "{", r#"{"form":2,"node":"07","incarnation":1}"#, &oversized] {
            fs::write(&file, content).unwrap();
            let error = data_dir.next_incarnation(1, 1).unwrap_err();
            assert!(matches!(error, DataDirError::Damaged { .. }), "{content:.20}: {error}");
            assert_eq!(fs::read_to_string(&file).unwrap(), content);
        }
    }
}
