//! Makes a copy of a damaged store readable. fjall opens nothing if any one of its metadata files is damaged,
//! however much data is intact.
//!
//! Each keyspace is a directory of tables with a manifest that lists them. Keyspace 0 holds the names and
//! options of the others. All of these can be rebuilt: the manifest from the tables, a table from its intact
//! blocks, and keyspace 0 from this version's defaults. A repaired copy is therefore for reading only; its
//! contents go into a new store.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::files::{read_at_most, read_whole};
use lsm_tree::table::block::BlockType;
use lsm_tree::table::block::decoder::ParsedItem as _;
use lsm_tree::table::{Block, DataBlock, Table, Writer};
use lsm_tree::{Cache, Checksum, CompressionType, InternalValue, Slice};

use super::engine::EngineError;
use super::keys::Keys;

/// The first bytes of fjall's file `version`, and the version of its files.
const VERSION: &[u8] = b"FJL\x03";
/// The magic bytes at the start of every table block.
const BLOCK_START: &[u8] = b"LSM\x03";
const LEVELS: u8 = 7;
const SCRATCH: &str = "scratch";

/// Repairs the copy of a store. Returns descriptions of the damage.
///
/// # Errors
/// A file system operation fails.
pub(super) fn repair(store: &Path) -> Result<Vec<String>, EngineError> {
    let mut damage = Vec::new();
    let version = store.join("version");
    if read_at_most(&version, VERSION.len() as u64).ok().flatten().as_deref() != Some(VERSION) {
        damage.push("the file `version` is damaged, but holds no user data".to_owned());
        fs::write(&version, VERSION)?;
    }
    let keyspaces = store.join("keyspaces");
    let mut numbers = numbers_in(&keyspaces)?;
    let names = numbers.take(&0).map(|_| Keyspace::of(&keyspaces, 0)).is_some_and(|names| names.is_sound());
    for number in &numbers {
        Keyspace::of(&keyspaces, *number).repair(&mut damage)?;
    }
    if !names {
        damage.push("the list of keyspaces (`keyspaces/0`) is damaged, but holds no user data".to_owned());
        write_names(store, &numbers)?;
    }
    Ok(damage)
}

/// Rebuilds keyspace 0 so that it lists the keyspaces `numbers`.
fn write_names(store: &Path, numbers: &BTreeSet<u64>) -> Result<(), EngineError> {
    let scratch = store.join(SCRATCH);
    let made = scratch.join("keyspaces");
    fs::create_dir_all(&made)?;
    let database = fjall::Database::builder(&scratch).open()?;
    for number in numbers {
        // A new keyspace gets the first number that is free.
        (1..*number).try_for_each(|taken| fs::create_dir_all(made.join(taken.to_string())))?;
        Keys::add(&database)?;
    }
    drop(database);
    let names = store.join("keyspaces/0");
    match fs::remove_dir_all(&names) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => fs::rename(made.join("0"), names)?,
    }
    Ok(fs::remove_dir_all(scratch)?)
}

/// One keyspace, as found on disk.
struct Keyspace {
    path: PathBuf,
    /// The path within the store, for messages.
    name: String,
    /// Its tables, by level and by run; `None` when the manifest cannot be read.
    manifest: Option<Vec<Vec<Vec<u64>>>>,
}

impl Keyspace {
    fn of(keyspaces: &Path, number: u64) -> Self {
        let path = keyspaces.join(number.to_string());
        let manifest = read_manifest(&path).ok();
        Self { path, name: format!("keyspaces/{number}"), manifest }
    }

    fn table(&self, number: u64) -> PathBuf {
        self.path.join("tables").join(number.to_string())
    }

    /// Whether everything in it can be read.
    fn is_sound(&self) -> bool {
        let tables = self.manifest.iter().flatten().flatten().flatten();
        let mut sound = tables.map(|number| {
            let table = self.table(*number);
            catch_unwind(|| open_table(&table).is_some_and(|table| table.iter().all(|entry| entry.is_ok())))
        });
        self.manifest.is_some() && sound.all(|is_sound| is_sound.unwrap_or(false))
    }

    /// Rebuilds or removes the files that fjall cannot open.
    fn repair(self, damage: &mut Vec<String>) -> Result<(), EngineError> {
        let name = &self.name;
        let numbers: Vec<u64> = match &self.manifest {
            Some(levels) => levels.iter().flatten().flatten().copied().collect(),
            None => numbers_in(&self.path.join("tables"))?.into_iter().collect(),
        };
        let mut lost = BTreeSet::new();
        for number in numbers.iter().copied() {
            let table = self.table(number);
            if open_table(&table).is_some() {
                continue;
            }
            let entries = write_table_again(&table, number)?;
            damage.push(match entries {
                0 => format!("nothing of the table `{name}/tables/{number}` can be read"),
                _ => {
                    format!("the table `{name}/tables/{number}` is damaged: {entries} entries in it are left")
                }
            });
            if entries == 0 {
                lost.insert(number);
            }
        }
        let levels = match self.manifest {
            Some(_) if lost.is_empty() => return Ok(()),
            Some(levels) => levels,
            None => {
                damage.push(format!(
                    "the manifest of `{name}` is damaged: recently removed entries may reappear"
                ));
                vec![self.runs(&numbers)]
            }
        };
        Ok(write_manifest(&self.path, &levels, &lost)?)
    }

    /// Groups tables into runs with disjoint key ranges, newest first.
    fn runs(&self, numbers: &[u64]) -> Vec<Vec<u64>> {
        let mut tables: Vec<_> = numbers
            .iter()
            .filter_map(|number| {
                let table = open_table(&self.table(*number))?;
                let range = &table.metadata.key_range;
                Some((Reverse(table.get_highest_seqno()), *number, range.min().clone(), range.max().clone()))
            })
            .collect();
        tables.sort_cold_by_key(|(age, ..)| *age);
        let mut runs: Vec<Vec<(Slice, Slice, u64)>> = Vec::new();
        for (_, number, min, max) in tables {
            let is_free = |run: &&mut Vec<(Slice, Slice, u64)>| {
                run.iter().all(|(from, to, _)| max < *from || *to < min)
            };
            match runs.iter_mut().find(is_free) {
                Some(run) => run.push((min, max, number)),
                None => runs.push(vec![(min, max, number)]),
            }
        }
        runs.iter_mut().for_each(|run| run.sort_cold());
        runs.into_iter().map(|run| run.into_iter().map(|(_, _, number)| number).collect()).collect()
    }
}

/// The names in a folder that are numbers.
fn numbers_in(folder: &Path) -> io::Result<BTreeSet<u64>> {
    let mut numbers = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    Ok(numbers)
}

/// Opens a table the way fjall does when it opens a store. Catches the panics that damage can cause.
fn open_table(path: &Path) -> Option<Table> {
    let cache = Arc::new(Cache::with_capacity_bytes(0));
    let unchecked = Checksum::from_raw(0);
    let open = || Table::recover(path.to_owned(), unchecked, 0, 0, cache, None, false, false).ok();
    catch_unwind(AssertUnwindSafe(open)).ok().flatten()
}

/// Rebuilds a damaged table from its intact blocks. Returns the number of entries recovered.
fn write_table_again(path: &Path, number: u64) -> Result<usize, EngineError> {
    let bytes = match read_whole(path) {
        // The table may be sound, and must not be given up.
        Err(error) if error.kind() == std::io::ErrorKind::OutOfMemory => {
            return Err(EngineError(format!("cannot read {}: {error}", path.display())));
        }
        read => read.unwrap_or_default(),
    };
    // The copy may share the file with the store.
    fs::remove_file(path)?;
    let entries = sound_entries(&bytes);
    if !entries.is_empty() {
        let failed = |error: lsm_tree::Error| EngineError(error.to_string());
        let mut writer = Writer::new(path.to_owned(), number, 0).map_err(failed)?;
        entries.iter().try_for_each(|entry| writer.write(entry.clone())).map_err(failed)?;
        writer.finish().map_err(failed)?;
    }
    Ok(entries.len())
}

fn sound_entries(mut bytes: &[u8]) -> Vec<InternalValue> {
    let mut entries: Vec<InternalValue> = Vec::new();
    while let Some(start) = memchr::memmem::find(bytes, BLOCK_START) {
        bytes = &bytes[start..];
        let read = catch_unwind(|| {
            let mut rest = bytes;
            let block = Block::from_reader(&mut rest, CompressionType::None).ok()?;
            let is_data = block.header.block_type == BlockType::Data;
            let block = DataBlock::new(block);
            let items = if is_data {
                block.iter().map(|item| item.materialize(block.as_slice())).collect()
            } else {
                vec![]
            };
            Some((items, bytes.len() - rest.len()))
        });
        let (items, length) = read.ok().flatten().unwrap_or((Vec::new(), BLOCK_START.len()));
        bytes = &bytes[length..];
        // Values may hold what looks like a block.
        let is_later = |item: &InternalValue| entries.last().is_none_or(|last| last.key < item.key);
        if items.first().is_some_and(is_later) {
            entries.extend(items);
        }
    }
    entries
}

fn read_manifest(keyspace: &Path) -> Result<Vec<Vec<Vec<u64>>>, EngineError> {
    let damaged = || EngineError("it is truncated".to_owned());
    let current = read_whole(&keyspace.join("current"))?;
    let version = current.first_chunk().ok_or_else(damaged)?;
    let path = keyspace.join(format!("v{}", u64::from_le_bytes(*version)));
    let archive = sfa::Reader::new(&path).map_err(|error| EngineError(error.to_string()))?;
    let mut tables = Vec::new();
    archive.toc().section(b"tables").ok_or_else(damaged)?.buf_reader(&path)?.read_to_end(&mut tables)?;
    let mut bytes = tables.as_slice();
    let levels = (0..byte(&mut bytes)?).map(|_| {
        (0..byte(&mut bytes)?)
            .map(|_| {
                let count = u32::from_le_bytes(take(&mut bytes)?);
                (0..count)
                    .map(|_| {
                        let number = u64::from_le_bytes(take(&mut bytes)?);
                        let _checksum: [u8; 1 + 16] = take(&mut bytes)?;
                        let _seqno: [u8; 8] = take(&mut bytes)?;
                        if !keyspace.join("tables").join(number.to_string()).exists() {
                            return Err(EngineError(format!("the table {number} is missing")));
                        }
                        Ok(number)
                    })
                    .collect()
            })
            .collect()
    });
    levels.collect()
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], EngineError> {
    let (taken, rest) = bytes.split_first_chunk().ok_or_else(|| EngineError("it is truncated".to_owned()))?;
    *bytes = rest;
    Ok(*taken)
}

fn byte(bytes: &mut &[u8]) -> Result<u8, EngineError> {
    take::<1>(bytes).map(|[byte]| byte)
}

/// Writes a manifest with these tables, by level and by run, omitting those in `lost`.
fn write_manifest(keyspace: &Path, levels: &[Vec<Vec<u64>>], lost: &BTreeSet<u64>) -> io::Result<()> {
    let (version, none) = (u64::MAX >> 1, 0_u32.to_le_bytes());
    let mut tables = vec![LEVELS];
    for level in 0..usize::from(LEVELS) {
        let runs = levels.get(level).into_iter().flatten();
        let runs = runs.map(|run| run.iter().filter(|table| !lost.contains(table)).collect::<Vec<_>>());
        let runs: Vec<_> = runs.filter(|run| !run.is_empty()).collect();
        tables.push(runs.len() as u8);
        for run in runs {
            tables.extend((run.len() as u32).to_le_bytes());
            for table in run {
                tables.extend(table.to_le_bytes());
                tables.extend([0; 1 + 16 + 8]); // The checksum is not looked at, and there is no common sequence number.
            }
        }
    }
    let mut archive = sfa::Writer::from_writer(File::create(keyspace.join(format!("v{version}")))?);
    for (section, content) in [
        ("format_version", &[3][..]),
        ("crate_version", b""),
        ("tree_type", &[0]),
        ("level_count", &[LEVELS]),
        ("filter_hash_type", &[0]),
        ("tables", &tables),
        ("blob_files", &none),
        ("blob_gc_stats", &none),
    ] {
        archive.start(section)?;
        archive.write_all(content)?;
    }
    archive.finish().map_err(io::Error::other)?;
    fs::write(keyspace.join("current"), [&version.to_le_bytes()[..], &[0; 16 + 1]].concat())
}
