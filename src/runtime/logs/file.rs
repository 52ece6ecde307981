//! The log file, which the thread of its queue writes and rotates.
//!
//! A failing disk costs lines, which are counted, and never stops the node. The file is opened again for the next
//! lines, also after somebody has moved or deleted it.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use super::queue::LineQueue;
use super::streams::STDERR;

/// Time that the end of the process waits for the disk.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(5);
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

static OF_PROCESS: OnceLock<Arc<LogFile>> = OnceLock::new();

/// The moment at which a new file begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rotation {
    /// Before the file would exceed this many bytes.
    Size(u64),
    /// With the first line of each day in UTC.
    Daily,
    /// Never: another program rotates the file.
    Never,
}

/// The queue in front of the log file. Each `write` is one line.
pub struct LogFile {
    path: PathBuf,
    queue: Arc<LineQueue>,
}

/// The log file of this process, if it has one.
pub fn of_process() -> Option<&'static LogFile> {
    OF_PROCESS.get().map(Arc::as_ref)
}

impl LogFile {
    /// Opens the log file of this process and starts its thread. `unix_ms` reads the wall clock.
    ///
    /// # Errors
    /// The file cannot be opened for appending.
    pub fn start(
        path: &Path,
        rotation: Rotation,
        keep: usize,
        unix_ms: fn() -> u64,
    ) -> io::Result<Arc<Self>> {
        let mut files = Files { path: path.to_owned(), rotation, keep, open: None };
        files.open = Some(files.open(unix_ms())?);
        let mut is_failing = false;
        let queue = LineQueue::start("file", move |lines| {
            let outcome = files.append(lines, unix_ms());
            let was_failing = std::mem::replace(&mut is_failing, outcome.is_err());
            let Err((lost, error)) = outcome else { return 0 };
            if !was_failing {
                STDERR.print(&format!("flockmq: cannot write {}: {error}", files.path.display()));
            }
            lost
        })?;
        let log = Arc::new(Self { path: path.to_owned(), queue });
        OF_PROCESS.get_or_init(|| Arc::clone(&log));
        Ok(log)
    }

    /// The path of the current file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Waits a limited time until all lines are written.
    pub fn finish(&self) {
        self.queue.drain(FLUSH_TIME_MAX);
    }
}

impl Write for &LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The current file and the older ones: `NAME.1` is the newest of those.
struct Files {
    path: PathBuf,
    rotation: Rotation,
    keep: usize,
    open: Option<Current>,
}

struct Current {
    file: File,
    /// The file's state when it was opened.
    opened: Metadata,
    bytes: u64,
    /// The day of the last line, counted from 1970.
    day: u64,
}

impl Files {
    /// Writes the lines. Returns the number of those that failed, with the last error.
    fn append(&mut self, lines: &[Vec<u8>], unix_ms: u64) -> Result<(), (u64, io::Error)> {
        let present = fs::metadata(&self.path).ok();
        self.open = self.open.take().zip(present).and_then(|(open, present)| {
            is_same_file(&open.opened, &present).then(|| Current { bytes: present.len(), ..open })
        });
        let errors = lines.iter().filter_map(|line| self.append_line(line, unix_ms).err());
        (1..).zip(errors).last().map_or(Ok(()), Err)
    }

    fn append_line(&mut self, line: &[u8], unix_ms: u64) -> io::Result<()> {
        let mut current = self.open.take().map_or_else(|| self.open(unix_ms), Ok)?;
        let is_due = match self.rotation {
            Rotation::Size(bytes_max) => bytes_max < current.bytes + line.len() as u64,
            Rotation::Daily => current.day < unix_ms / DAY_MS,
            Rotation::Never => false,
        };
        // A device or a pipe must keep its name.
        if is_due && 0 < current.bytes && current.opened.is_file() {
            self.rotate()?;
            current = self.open(unix_ms)?;
        }
        if let Err(error) = current.file.write_all(line) {
            // A part of a line would spoil the next one. If this fails too, nothing can be done.
            _ = current.file.set_len(current.bytes);
            return Err(error);
        }
        self.open =
            Some(Current { bytes: current.bytes + line.len() as u64, day: unix_ms / DAY_MS, ..current });
        Ok(())
    }

    fn open(&self, unix_ms: u64) -> io::Result<Current> {
        let mut options = OpenOptions::new();
        // The log names clients, users and addresses.
        options.mode(0o640);
        let file = options.create(true).append(true).open(&self.path)?;
        let opened = file.metadata()?;
        let modified = opened.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let day = modified.map_or(unix_ms, |since| since.as_millis() as u64) / DAY_MS;
        Ok(Current { file, bytes: opened.len(), opened, day })
    }

    /// Moves each file one number up, over the oldest one that is kept.
    fn rotate(&self) -> io::Result<()> {
        let numbered = |number: usize| {
            let mut path = self.path.clone().into_os_string();
            if 0 < number {
                path.push(format!(".{number}"));
            }
            path
        };
        // Only the files below the first gap move, so a rotation that fails again and again deletes nothing more.
        let gap = (1..self.keep).find(|number| !Path::new(&numbered(*number)).exists()).unwrap_or(self.keep);
        (0..gap).rev().try_for_each(|number| fs::rename(numbered(number), numbered(number + 1)))
    }
}

fn is_same_file(a: &Metadata, b: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(files: &mut Files, line: &str, day: u64) -> io::Result<()> {
        files.append(&[line.as_bytes().to_vec()], day * DAY_MS).map_err(|(_, error)| error)
    }

    fn contents(directory: &Path) -> [String; 4] {
        ["a", "a.1", "a.2", "a.3"].map(|name| fs::read_to_string(directory.join(name)).unwrap_or_default())
    }

    #[test]
    fn files_rotate_between_lines_and_the_oldest_goes() {
        for rotation in [Rotation::Size(5), Rotation::Daily] {
            let directory = tempfile::tempdir().unwrap();
            let mut files = Files { path: directory.path().join("a"), rotation, keep: 2, open: None };
            for (day, line) in [(1, "1\n"), (1, "2\n"), (2, "3\n"), (2, "4\n"), (3, "too long\n"), (9, "6\n")]
            {
                append(&mut files, line, day).unwrap();
            }
            assert_eq!(contents(directory.path()), ["6\n", "too long\n", "3\n4\n", ""], "{rotation:?}");
        }
    }

    #[test]
    fn the_log_goes_on_after_its_files_or_its_directory_were_taken_away() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("logs");
        let mut files = Files { path: directory.join("a"), rotation: Rotation::Size(2), keep: 3, open: None };
        assert!(append(&mut files, "0\n", 1).is_err());
        fs::create_dir(&directory).unwrap();
        ["1\n", "2\n", "3\n"].iter().for_each(|line| append(&mut files, line, 1).unwrap());
        fs::remove_file(directory.join("a.1")).unwrap();
        append(&mut files, "4\n", 1).unwrap();
        fs::remove_file(directory.join("a")).unwrap();
        append(&mut files, "5\n", 1).unwrap();
        assert_eq!(contents(&directory), ["5\n", "3\n", "1\n", ""]);
    }
}
