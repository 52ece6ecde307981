//! Torn writes on purpose, for the tests of this crate and of the broker. No node uses this module, and it panics
//! where a file of the test cannot be read or written.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::batch::Batch;
use crate::disk::{Disk, MARK_FILE, STORE_DIRECTORY};
use crate::engine::{Engine, EngineError};

/// Longer than any journal in the tests. The file itself is longer still, padded with zeros.
const JOURNAL_BYTES_MAX: usize = 1 << 20;

/// The journal of a store, to be written by hand.
pub(crate) struct Journal {
    path: PathBuf,
    mark: PathBuf,
}

/// A snapshot of a journal and of the last-commit file.
#[derive(Clone, PartialEq)]
pub(crate) struct Written {
    pub(crate) bytes: Vec<u8>,
    pub(crate) mark: Vec<u8>,
}

impl Journal {
    pub(crate) fn of(data_dir: &Path) -> Self {
        let files = fs::read_dir(data_dir.join(STORE_DIRECTORY)).unwrap().map(|entry| entry.unwrap().path());
        let mut journals = files.filter(|path| path.extension().is_some_and(|it| it == "jnl"));
        let path = journals.next().expect("there is a journal");
        assert_eq!(journals.next(), None, "these tests write little");
        Self { path, mark: data_dir.join(MARK_FILE) }
    }

    pub(crate) fn read(&self) -> Written {
        let mut bytes = vec![0; JOURNAL_BYTES_MAX];
        let length = File::open(&self.path).unwrap().read_at(&mut bytes, 0).unwrap();
        bytes.truncate(length);
        let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        assert!(length < JOURNAL_BYTES_MAX);
        bytes.truncate(length);
        Written { bytes, mark: fs::read(&self.mark).unwrap() }
    }

    /// Restores a snapshot. With `room` the file is padded with zeros, like an active journal.
    pub(crate) fn write(&self, written: &Written, room: bool) {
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
pub struct ShortWrite {
    data_dir: PathBuf,
    disk: Option<Disk>,
    /// Number of commits that succeed first.
    after: usize,
    /// The part of the failing commit that is written, in thousandths.
    share: usize,
}

impl ShortWrite {
    /// Opens a store in which commit number `after`, counted from 0, writes `share` thousandths of its bytes.
    pub fn open(data_dir: &Path, after: usize, share: usize) -> Result<Self, EngineError> {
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
