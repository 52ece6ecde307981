//! The place of a member's log and snapshot.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use flockmq_runtime::files::{FileMode, replace_file, sync_directory};
use flockmq_runtime::tasks::Tasks;
use parking_lot::Mutex;

/// The name of the directory within a data directory.
const DIRECTORY: &str = "raft";

/// One of a member's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RaftFile {
    /// The identity, the vote and the entries.
    Log,
    /// The latest snapshot.
    Snapshot,
}

/// Storage whose writes are synced when they return.
#[async_trait]
pub trait RaftDisk: Send + Sync {
    /// Reads a file, which is empty if it does not exist.
    async fn read(&self, file: RaftFile) -> io::Result<Vec<u8>>;

    /// Replaces a file atomically.
    async fn replace(&self, file: RaftFile, bytes: Vec<u8>) -> io::Result<()>;

    /// Appends to the log.
    async fn append(&self, bytes: Vec<u8>) -> io::Result<()>;
}

/// The files in a data directory.
pub struct RaftDirectory {
    tasks: Tasks,
    files: Arc<Files>,
}

struct Files {
    directory: PathBuf,
    /// The open log. Each lock is held during a write of its file, also one whose caller has stopped waiting.
    log: Mutex<Option<File>>,
    snapshot: Mutex<Option<File>>,
}

impl RaftDirectory {
    /// Touches no file before the first read or write.
    #[must_use]
    pub fn new(data_dir: &Path, tasks: Tasks) -> Self {
        let directory = data_dir.join(DIRECTORY);
        Self {
            tasks,
            files: Arc::new(Files { directory, log: Mutex::default(), snapshot: Mutex::default() }),
        }
    }

    /// Removes the files of a node that starts in gossip mode. Returns whether there were any.
    ///
    /// # Errors
    /// The directory cannot be removed.
    pub fn remove(data_dir: &Path) -> io::Result<bool> {
        match fs::remove_dir_all(data_dir.join(DIRECTORY)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            outcome => outcome.map(|()| true),
        }
    }

    /// Moves the directory into another folder, if it exists.
    ///
    /// # Errors
    /// The directory cannot be moved.
    #[doc(hidden)]
    pub fn move_to(data_dir: &Path, folder: &Path) -> io::Result<()> {
        match fs::rename(data_dir.join(DIRECTORY), folder.join(DIRECTORY)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Files) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let files = Arc::clone(&self.files);
        let outcome = self.tasks.compute("raft-disk", move || work(&files)).await;
        outcome.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()))
    }
}

impl Files {
    fn of(&self, file: RaftFile) -> (PathBuf, &Mutex<Option<File>>) {
        match file {
            RaftFile::Log => (self.directory.join("log"), &self.log),
            RaftFile::Snapshot => (self.directory.join("snapshot"), &self.snapshot),
        }
    }

    fn replace(&self, file: RaftFile, bytes: &[u8]) -> io::Result<()> {
        let (path, open) = self.of(file);
        let mut open = open.lock();
        *open = None;
        if !self.directory.exists() {
            fs::create_dir(&self.directory)?;
            self.directory.parent().map_or(Ok(()), sync_directory)?;
        }
        replace_file(&path, &[bytes], FileMode::Umask)
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let (path, open) = self.of(RaftFile::Log);
        let mut open = open.lock();
        let file = match &mut *open {
            Some(file) => file,
            None => open.insert(OpenOptions::new().append(true).open(path)?),
        };
        file.write_all(bytes)?;
        file.sync_data()
    }
}

#[async_trait]
impl RaftDisk for RaftDirectory {
    async fn read(&self, file: RaftFile) -> io::Result<Vec<u8>> {
        self.run(move |files| {
            let (path, open) = files.of(file);
            let _no_write = open.lock();
            match flockmq_runtime::files::read_whole(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                outcome => outcome,
            }
        })
        .await
    }

    async fn replace(&self, file: RaftFile, bytes: Vec<u8>) -> io::Result<()> {
        self.run(move |files| files.replace(file, &bytes)).await
    }

    async fn append(&self, bytes: Vec<u8>) -> io::Result<()> {
        self.run(move |files| files.append(&bytes)).await
    }
}
