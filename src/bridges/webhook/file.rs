//! A web-hook that appends JSON lines to a file. The file is opened for each batch, so it can be rotated by renaming.

use std::fs::{self, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_runtime::files::sync_directory;
use flockmq_runtime::net::progress::Upload;
use tokio::sync::Semaphore;

use crate::connector::{Connector, Rejection, SendError, Sink};
use crate::probe::{ProbeFailure, ProbeStep};
use crate::record::Record;
use crate::server::Server;

#[derive(Clone)]
pub(super) struct LineFile {
    path: PathBuf,
    /// One permit, so that the lines of workers do not mix, and a disk that hangs occupies only one thread.
    turn: Arc<Semaphore>,
}

impl LineFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, turn: Arc::new(Semaphore::new(1)) }
    }

    async fn on_disk(
        &self,
        work: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) -> Result<(), String> {
        let (path, turn) = (self.path.clone(), Arc::clone(&self.turn).acquire_owned().await);
        let done = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            work(&path)
        });
        let outcome = done.await.unwrap_or_else(|error| Err(error.into()));
        outcome.map_err(|error| format!("cannot write {}: {error}", self.path.display()))
    }
}

#[async_trait]
impl Connector for LineFile {
    async fn sink(&self, _: Duration) -> Result<Box<dyn Sink>, String> {
        Ok(Box::new(self.clone()))
    }

    async fn probe(&self, _: Option<&Server>, _: Option<&Record>) -> Result<(), ProbeFailure> {
        self.check().await.map_err(|error| ProbeStep::Target.failure(error))
    }
}

#[async_trait]
impl Sink for LineFile {
    async fn send(&self, batch: &[&Record], _: &Upload) -> Result<Vec<(usize, Rejection)>, SendError> {
        let lines = batch.iter().flat_map(|record| [&record.body[..], b"\n"]).collect::<Vec<_>>().concat();
        self.on_disk(move |path| append(path, &lines)).await.map(|()| Vec::new()).map_err(SendError::Failed)
    }

    async fn check(&self) -> Result<(), String> {
        self.on_disk(|path| match OpenOptions::new().append(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::metadata(directory(path)).map(drop),
            opened => opened.map(drop),
        })
        .await
    }
}

fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    // A pipe or a terminal, such as /dev/stdout, can be neither read back nor synced.
    if fs::metadata(path).is_ok_and(|it| !it.is_file()) {
        return options.append(true).open(path)?.write_all(lines);
    }
    options.mode(0o640);
    let mut file = options.read(true).append(true).create(true).open(path)?;
    let mut last = *b"\n";
    if file.metadata()?.len() == 0 {
        sync_directory(directory(path))?;
    } else {
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
    }
    // A crash or a full disk may have left half a line, which must not spoil the next.
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    file.write_all(lines)?;
    file.sync_data()
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
