//! The backup file: a header, and the records in compressed blocks. docs/internals/backup.md has the bytes.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use flockmq_broker::backup::{BackupRecord, RecordError, RecordStream};
use flockmq_runtime::files::sync_directory;

const MAGIC: &[u8; 14] = b"FlockMQ backup";
const FORMAT: u16 = 1;
/// Most bytes of records in a block, and most bytes that they take when compressed.
const BLOCK_BYTES: usize = 1 << 20;
const PACKED_BYTES_MAX: usize = 2 * BLOCK_BYTES;

/// A position in the file, and the checksum of the header and the blocks before it.
#[derive(Clone, Copy, Default)]
struct Cursor {
    offset: u64,
    checksum: u32,
}

impl Cursor {
    fn pass(&mut self, bytes: &[u8]) {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.checksum);
        hasher.update(bytes);
        *self = Self { offset: self.offset + bytes.len() as u64, checksum: hasher.finalize() };
    }

    /// Passes the checksum at the end of a block, and returns it. Later checksums do not cover it, because the CRC of
    /// bytes together with their own CRC is a constant.
    fn pass_checksum(&mut self) -> [u8; 4] {
        self.offset += 4;
        self.checksum.to_be_bytes()
    }
}

/// Writes a draft beside the file, which takes the file's place when it is complete.
pub(super) struct BackupWriter {
    path: PathBuf,
    draft: PathBuf,
    file: File,
    cursor: Cursor,
    /// Records that are in no block yet.
    pending: Vec<u8>,
    /// The start of the latest session.
    mark: Mark,
}

#[derive(Clone, Copy)]
enum Mark {
    Pending(usize),
    Written(Cursor),
}

impl BackupWriter {
    pub(super) fn create(path: &Path, created_ms: u64) -> Result<Self, String> {
        check_replaceable(path).map_err(|error| unwritable(path, &error))?;
        let draft = path.with_added_extension(format!("{:08x}.partial", rand::random::<u32>()));
        let mut options = File::options();
        options.mode(0o600);
        let file =
            options.write(true).create_new(true).open(&draft).map_err(|error| unwritable(path, &error))?;
        let (cursor, mark) = (Cursor::default(), Mark::Pending(0));
        let mut writer = Self { path: path.to_owned(), draft, file, cursor, pending: Vec::new(), mark };
        let header = [&MAGIC[..], &FORMAT.to_be_bytes(), &created_ms.to_be_bytes()].concat();
        writer.write(&header).map_err(|error| unwritable(path, &error))?;
        Ok(writer)
    }

    /// Appends a record. [`BackupRecord::SessionLeft`] removes the latest session instead.
    pub(super) fn add(&mut self, record: &BackupRecord) -> Result<(), String> {
        match record {
            BackupRecord::SessionLeft => {
                return self.rewind().map_err(|error| unwritable(&self.path, &error));
            }
            BackupRecord::Session(_) => self.mark = Mark::Pending(self.pending.len()),
            _ => {}
        }
        record.encode(&mut self.pending)?;
        if BLOCK_BYTES / 2 <= self.pending.len() {
            self.write_pending().map_err(|error| unwritable(&self.path, &error))?;
        }
        Ok(())
    }

    /// Puts the file in place, durably. Returns its size.
    pub(super) fn finish(mut self) -> Result<u64, String> {
        self.commit().map_err(|error| unwritable(&self.path, &error))?;
        Ok(self.cursor.offset)
    }

    fn commit(&mut self) -> io::Result<()> {
        self.write_pending()?;
        self.write_block(&[])?;
        self.file.sync_all()?;
        fs::rename(&self.draft, &self.path)?;
        sync_directory(self.path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new(".")))
    }

    fn rewind(&mut self) -> io::Result<()> {
        match self.mark {
            Mark::Pending(at) => self.pending.truncate(at),
            Mark::Written(cursor) => {
                self.pending.clear();
                self.cursor = cursor;
                self.file.set_len(cursor.offset)?;
                self.file.seek(SeekFrom::Start(cursor.offset))?;
            }
        }
        Ok(())
    }

    /// The latest session begins a block, so that the file can be cut there.
    fn write_pending(&mut self) -> io::Result<()> {
        let pending = std::mem::take(&mut self.pending);
        let Mark::Pending(at) = self.mark else { return self.compress(&pending) };
        self.compress(&pending[..at])?;
        self.mark = Mark::Written(self.cursor);
        self.compress(&pending[at..])
    }

    fn compress(&mut self, bytes: &[u8]) -> io::Result<()> {
        let level = zstd::DEFAULT_COMPRESSION_LEVEL;
        bytes.chunks(BLOCK_BYTES).try_for_each(|block| self.write_block(&zstd::bulk::compress(block, level)?))
    }

    fn write_block(&mut self, packed: &[u8]) -> io::Result<()> {
        self.write(&u32::try_from(packed.len()).map_err(io::Error::other)?.to_be_bytes())?;
        self.write(packed)?;
        self.file.write_all(&self.cursor.pass_checksum())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.cursor.pass(bytes);
        self.file.write_all(bytes)
    }
}

impl Drop for BackupWriter {
    fn drop(&mut self) {
        _ = fs::remove_file(&self.draft); // A complete draft has been renamed.
    }
}

/// Only an empty file or an earlier backup may be replaced.
fn check_replaceable(path: &Path) -> io::Result<()> {
    let Ok(found) = fs::metadata(path) else { return Ok(()) };
    if !found.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut head = Vec::new();
    File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut head)?;
    if head.is_empty() || head.starts_with(MAGIC) {
        return Ok(());
    }
    Err(io::Error::other("it exists and is not a backup: choose another name, or remove it"))
}

fn unwritable(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

/// Reads a backup's records. No byte is interpreted before the checksum of its block has matched.
pub(super) struct BackupReader<F = File> {
    name: String,
    file: F,
    /// The memory of this process, if it is known.
    memory: Option<u64>,
    cursor: Cursor,
    records: RecordStream,
    pub(super) size: u64,
    pub(super) created_ms: u64,
}

impl BackupReader {
    pub(super) fn open(path: &Path, memory: Option<u64>) -> Result<Self, String> {
        let name = path.display().to_string();
        let unreadable = |error| format!("cannot read {name}: {error}");
        if !fs::metadata(path).map_err(unreadable)?.is_file() {
            return Err(format!("cannot read {name}: it is not a regular file"));
        }
        let file = File::open(path).map_err(unreadable)?;
        let size = file.metadata().map_err(unreadable)?.len();
        Self::new(name, file, size, memory)
    }
}

impl<F: Read + Seek> BackupReader<F> {
    /// Reads the header of a file of `size` bytes.
    pub(super) fn new(name: String, file: F, size: u64, memory: Option<u64>) -> Result<Self, String> {
        let (cursor, records) = (Cursor::default(), RecordStream::new(memory));
        let mut reader = Self { name, file, memory, cursor, records, size, created_ms: 0 };
        reader.rewind()?;
        Ok(reader)
    }

    /// Goes to the first record.
    pub(super) fn rewind(&mut self) -> Result<(), String> {
        self.file.rewind().map_err(|error| self.unreadable(&error))?;
        (self.cursor, self.records) = (Cursor::default(), RecordStream::new(self.memory));
        if self.read_array()? != *MAGIC {
            return Err(format!("{} is damaged, or is not a FlockMQ backup", self.name));
        }
        let format = u16::from_be_bytes(self.read_array()?);
        if format != FORMAT {
            return Err(format!(
                "{} is damaged, or needs a later release: it has format {format}",
                self.name
            ));
        }
        self.created_ms = u64::from_be_bytes(self.read_array()?);
        Ok(())
    }

    /// The next record; `None` at the end of a whole file.
    pub(super) fn next_record(&mut self) -> Result<Option<BackupRecord>, String> {
        loop {
            let popped = self.records.pop().map_err(|error| match error {
                RecordError::Malformed => self.damaged(&String::from(error)),
                RecordError::TooLarge(_) => format!("cannot read {}: {}", self.name, String::from(error)),
            });
            if let Some(record) = popped? {
                return Ok(Some(record));
            }
            let packed = self.read_block()?;
            if packed.is_empty() {
                let is_whole = self.records.is_empty() && self.cursor.offset == self.size;
                return if is_whole { Ok(None) } else { Err(self.damaged("there are trailing bytes")) };
            }
            let block =
                zstd::bulk::decompress(&packed, BLOCK_BYTES).map_err(|it| self.damaged(&it.to_string()))?;
            self.records.push(&block);
        }
    }

    /// The size of the largest record so far.
    pub(super) fn largest_record(&self) -> usize {
        self.records.largest()
    }

    /// The part of the file that has been read.
    pub(super) fn percent(&self) -> u64 {
        self.cursor.offset * 100 / self.size.max(1)
    }

    pub(super) fn damaged(&self, problem: &str) -> String {
        format!("{} is damaged before byte {}: {problem}", self.name, self.cursor.offset)
    }

    fn read_block(&mut self) -> Result<Vec<u8>, String> {
        let length = u32::from_be_bytes(self.read_array()?) as usize;
        if PACKED_BYTES_MAX < length {
            return Err(self.damaged("a block is too long"));
        }
        let mut packed = vec![0; length + 4];
        self.file.read_exact(&mut packed).map_err(|error| self.unreadable(&error))?;
        let checksum = packed.split_off(length);
        self.cursor.pass(&packed);
        if checksum == self.cursor.pass_checksum() {
            Ok(packed)
        } else {
            Err(self.damaged("a checksum is wrong"))
        }
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let mut bytes = [0; N];
        self.file.read_exact(&mut bytes).map_err(|error| self.unreadable(&error))?;
        self.cursor.pass(&bytes);
        Ok(bytes)
    }

    fn unreadable(&self, error: &io::Error) -> String {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                format!("{} is damaged or truncated: its end is missing", self.name)
            }
            _ => format!("cannot read {}: {error}", self.name),
        }
    }
}
