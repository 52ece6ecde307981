//! Torn writes: after a kill or power failure during a commit, any part of the commit may be on disk.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::super::batch::Batch;
use super::super::disk::{Disk, MARK_FILE, STORE_DIRECTORY};
use super::super::engine::{Engine, EngineError};
use super::{all, batch};

/// Longer than any journal in these tests. The file itself is longer still, padded with zeros.
const JOURNAL_BYTES_MAX: usize = 1 << 20;

/// A temporary directory, in memory if possible so that syncs are free. These tests construct the
/// post-failure state themselves.
pub(crate) fn directory() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// The journal of a store, to be written by hand.
struct Journal {
    path: PathBuf,
    mark: PathBuf,
}

/// A snapshot of a journal and of the last-commit file.
#[derive(Clone, PartialEq)]
struct Written {
    bytes: Vec<u8>,
    mark: Vec<u8>,
}

impl Journal {
    fn of(data_dir: &Path) -> Self {
        let files = fs::read_dir(data_dir.join(STORE_DIRECTORY)).unwrap().map(|entry| entry.unwrap().path());
        let mut journals = files.filter(|path| path.extension().is_some_and(|it| it == "jnl"));
        let path = journals.next().expect("there is a journal");
        assert_eq!(journals.next(), None, "these tests write little");
        Self { path, mark: data_dir.join(MARK_FILE) }
    }

    fn read(&self) -> Written {
        let mut bytes = vec![0; JOURNAL_BYTES_MAX];
        let length = File::open(&self.path).unwrap().read_at(&mut bytes, 0).unwrap();
        bytes.truncate(length);
        let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        assert!(length < JOURNAL_BYTES_MAX);
        bytes.truncate(length);
        Written { bytes, mark: fs::read(&self.mark).unwrap() }
    }

    /// Restores a snapshot. With `room` the file is padded with zeros, like an active journal.
    fn write(&self, written: &Written, room: bool) {
        let file = File::options().write(true).open(&self.path).unwrap();
        file.set_len(0).unwrap();
        file.write_all_at(&written.bytes, 0).unwrap();
        if room {
            file.set_len(JOURNAL_BYTES_MAX as u64).unwrap();
        }
        fs::write(&self.mark, &written.mark).unwrap();
    }
}

/// An engine that fails partway through one of its commits.
pub(crate) struct ShortWrite {
    data_dir: PathBuf,
    disk: Option<Disk>,
    /// Number of commits that succeed first.
    after: usize,
    /// The part of the failing commit that is written, in thousandths.
    share: usize,
}

impl ShortWrite {
    pub(crate) fn open(data_dir: &Path, after: usize, share: usize) -> Result<Self, EngineError> {
        Ok(Self { data_dir: data_dir.to_owned(), disk: Some(Disk::open(data_dir)?), after, share })
    }
}

impl Engine for ShortWrite {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.disk
            .as_mut()
            .map_or_else(|| Err(EngineError("it ended".to_owned())), |disk| disk.scan(prefix, show))
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        let Some(mut disk) = self.disk.take() else { return Err(EngineError("it ended".to_owned())) };
        if let Some(after) = self.after.checked_sub(1) {
            self.after = after;
            let outcome = disk.commit(batch, sync);
            self.disk = Some(disk);
            return outcome;
        }
        let journal = Journal::of(&self.data_dir);
        let mut written = journal.read();
        disk.commit(batch, sync)?;
        drop(disk);
        let whole = journal.read().bytes;
        let more = (whole.len() - written.bytes.len()) * self.share / 1_000;
        written.bytes = whole[..written.bytes.len() + more].to_vec();
        journal.write(&written, self.share.is_multiple_of(2));
        Err(EngineError("it ends".to_owned()))
    }
}

/// For any part written, the store keeps its previous contents, is not reported as damaged, and accepts
/// writes again.
#[test]
fn torn_commit_is_rolled_back() {
    let directory = directory();
    let open = || Disk::open(directory.path()).unwrap();
    let mut disk = open();
    disk.commit(&batch(&[("k1", Some("one")), ("k2", Some("two"))]), true).unwrap();
    let journal = Journal::of(directory.path());
    let before = journal.read();
    let old = all(&mut disk);
    disk.commit(&batch(&[("k1", None), ("k2", Some("new")), ("k3", Some("three"))]), true).unwrap();
    let new = all(&mut disk);
    drop(disk);
    let whole = journal.read().bytes;

    let check = |bytes: Vec<u8>, room, what: &str| {
        let is_whole = bytes == whole;
        journal.write(&Written { bytes, ..before.clone() }, room);
        let mut disk = open();
        assert!(all(&mut disk) == if is_whole { new.clone() } else { old.clone() }, "{what}");
        disk.commit(&batch(&[("k4", Some("four"))]), true).unwrap();
        drop(disk);
        assert!(all(&mut open()).iter().any(|(key, _)| key == "k4"), "{what}: what is written then is lost");
    };
    let start = before.bytes.len();
    for end in start..=whole.len() {
        check(whole[..end].to_vec(), false, &format!("its first {} bytes", end - start));
        check(whole[..end].to_vec(), true, &format!("its first {} bytes, and room", end - start));
    }
    // After a power failure later pages may be there without earlier ones.
    for from in (start..whole.len()).step_by(11) {
        let (mut bytes, to) = (whole.clone(), whole.len().min(from + 16));
        bytes[from..to].fill(0);
        check(bytes, true, &format!("without its bytes from {}", from - start));
    }
}
