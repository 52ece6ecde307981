//! The folder `cluster` of a data directory, which has the files of a [`ClusterDisk`].

use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use flockmq_cluster::ClusterDisk;
use flockmq_runtime::files::sync_directory;
use flockmq_runtime::tasks::Tasks;
use flockmq_storage::Reserve;

const FOLDER: &str = "cluster";
/// Smaller pieces are joined into writes of this size.
const WRITE_BYTES: usize = 64 << 10;

/// The files, which are accessed on blocking threads.
pub(super) struct ClusterDirectory {
    folder: Arc<Folder>,
    tasks: Tasks,
}

struct Folder {
    data_dir: PathBuf,
    path: PathBuf,
    /// The value of `disk_reserve`.
    disk_reserve: Option<u64>,
}

impl ClusterDirectory {
    pub(super) fn new(data_dir: &Path, disk_reserve: Option<u64>, tasks: Tasks) -> Self {
        let folder = Folder { data_dir: data_dir.to_owned(), path: data_dir.join(FOLDER), disk_reserve };
        Self { folder: Arc::new(folder), tasks }
    }

    async fn run<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Folder, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let folder = Arc::clone(&self.folder);
        let path = folder.path.join(name);
        let outcome = self.tasks.compute("cluster-disk", move || work(&folder, &path)).await;
        outcome.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()))
    }
}

/// Whether the data directory has the folder.
pub(super) fn exists(data_dir: &Path) -> bool {
    data_dir.join(FOLDER).is_dir()
}

/// Creates the folder if it is missing. Replicas have clients' messages, so only the owner may enter.
pub(super) fn create(data_dir: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.mode(0o700);
    match builder.create(data_dir.join(FOLDER)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        outcome => outcome.and_then(|()| sync_directory(data_dir)),
    }
}

impl Folder {
    fn append(&self, path: &Path, pieces: &[Bytes]) -> io::Result<()> {
        let bytes: usize = pieces.iter().map(Bytes::len).sum();
        // A disk that cannot be measured has no reserve either.
        if Reserve::spare_bytes(&self.data_dir, self.disk_reserve).is_ok_and(|spare| spare < bytes as u64) {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is nearly full"));
        }
        let (file, is_new) = match File::options().append(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                create(&self.data_dir)?;
                (File::create_new(path)?, true)
            }
            opened => (opened?, false),
        };
        let mut writer = BufWriter::with_capacity(bytes.min(WRITE_BYTES), &file);
        for piece in pieces {
            writer.write_all(piece)?;
        }
        writer.flush()?;
        file.sync_data()?;
        if is_new { sync_directory(&self.path) } else { Ok(()) }
    }
}

#[async_trait]
impl ClusterDisk for ClusterDirectory {
    async fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let list = |folder: &Folder, _: &Path| {
            let mut files = Vec::new();
            for entry in fs::read_dir(&folder.path)? {
                let entry = entry?;
                files.push((entry.file_name().to_string_lossy().into_owned(), entry.metadata()?.len()));
            }
            Ok(files)
        };
        default_if_missing(self.run("", list).await)
    }

    async fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let read = move |_: &Folder, path: &Path| {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(offset))?;
            let mut bytes = Vec::new();
            bytes.try_reserve_exact(len)?;
            file.take(len as u64).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        default_if_missing(self.run(name, read).await)
    }

    async fn append(&self, name: &str, pieces: Vec<Bytes>) -> io::Result<()> {
        self.run(name, move |folder, path| folder.append(path, &pieces)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        default_if_missing(self.run(name, |_, path| fs::remove_file(path)).await)
    }
}

fn default_if_missing<T: Default>(outcome: io::Result<T>) -> io::Result<T> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        outcome => outcome,
    }
}
