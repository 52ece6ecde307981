//! Export and import of a store as JSON Lines: a header, one line per entry, and a trailer that proves the
//! export complete.
//!
//! `key` and `value` hold the entry in Base64. Other fields are for human readers and ignored on import.
//! Every entry therefore round-trips exactly, including kinds that this version does not know.

use std::fs;
use std::io::{self, BufRead, Write};
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::access_file::AccessFile;
use super::batch::Batch;
use super::disk::{Disk, MARK_FILE, STORE_DIRECTORY};
use super::engine::{Engine, EngineError};
use super::examine::{Entry, Findings, examine, examine_remote};
use super::identity::{DataDir, Incarnation};
use super::moment::Moment;
use super::recovery;
use super::remote::RemoteStore;
use super::scribe::Scribe;

/// The version of the export format.
const EXPORT_VERSION: u32 = 1;
/// Longest line: twice the largest MQTT packet, plus the overhead of Base64 and escaping.
const LINE_BYTES_MAX: u64 = 2 << 30;
/// Bytes of entries that are written in one commit.
const COMMIT_BYTES: usize = 4 << 20;

#[derive(Serialize, Deserialize)]
struct First {
    flockmq_store_export: u32,
}

#[derive(Serialize, Deserialize)]
struct Line {
    key: String,
    value: String,
    /// A human-readable description.
    #[serde(flatten)]
    what: Value,
}

#[derive(Serialize, Deserialize)]
struct Last {
    end: bool,
    entries: usize,
    /// 32 hexadecimal digits; none when the identity could not be read.
    node: Option<String>,
    incarnation: Option<u64>,
    /// The body of the file `access` in Base64, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    access: Option<String>,
}

impl Last {
    fn identity(&self) -> Option<Incarnation> {
        let node = u128::from_str_radix(self.node.as_ref()?, 16).ok()?;
        Some(Incarnation { node, incarnation: self.incarnation.unwrap_or_default() })
    }

    fn access(&self) -> Result<Option<Vec<u8>>, EngineError> {
        let body = self.access.as_ref().map(|body| BASE64_STANDARD.decode(body)).transpose();
        body.map_err(|error| EngineError(format!("the last line: {error}")))
    }
}

/// Reports the contents and damage of a data directory's store, without modifying it.
///
/// # Errors
/// The store is missing, in use by a node, or entirely unreadable.
pub fn check(data_dir: &Path, moment: Moment) -> Result<Findings, EngineError> {
    examine(data_dir, moment, &mut |_| Ok(()))
}

/// Exports every intact entry of a data directory's store, without modifying it.
///
/// # Errors
/// The store is missing, in use by a node or entirely unreadable, or `out` cannot be written.
pub fn export(data_dir: &Path, moment: Moment, out: &mut dyn Write) -> Result<Findings, EngineError> {
    write_export(out, |show| examine(data_dir, moment, show))
}

/// Like [`check`], for a store on a server.
///
/// # Errors
/// The store is missing or cannot be read.
pub fn check_remote(store: &dyn RemoteStore, moment: Moment) -> Result<Findings, EngineError> {
    examine_remote(store, moment, &mut |_| Ok(()))
}

/// Like [`export`], for a store on a server.
///
/// # Errors
/// The store is missing or cannot be read, or `out` cannot be written.
pub fn export_remote(
    store: &dyn RemoteStore,
    moment: Moment,
    out: &mut dyn Write,
) -> Result<Findings, EngineError> {
    write_export(out, |show| examine_remote(store, moment, show))
}

fn write_export(
    out: &mut dyn Write,
    examine: impl FnOnce(&mut dyn FnMut(Entry<'_>) -> io::Result<()>) -> Result<Findings, EngineError>,
) -> Result<Findings, EngineError> {
    let failed = |error: io::Error| EngineError(format!("cannot write the output: {error}"));
    write_line(out, &First { flockmq_store_export: EXPORT_VERSION }).map_err(failed)?;
    let findings = examine(&mut |(key, value, what)| {
        let (key, value) = (BASE64_STANDARD.encode(key), BASE64_STANDARD.encode(value));
        write_line(out, &Line { key, value, what })
    })?;
    let last = Last {
        end: true,
        entries: findings.entries,
        node: findings.identity.map(|it| format!("{:032x}", it.node)),
        incarnation: findings.identity.map(|it| it.incarnation),
        access: findings.access.as_ref().map(|body| BASE64_STANDARD.encode(body)),
    };
    write_line(out, &last).map_err(failed)?;
    out.flush().map_err(failed)?;
    Ok(findings)
}

fn write_line(out: &mut dyn Write, line: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}

/// Creates a store from the output of [`export`], in a data directory that has none. Returns the number of
/// entries. The directory gets the exported node's identity unless it already has one.
///
/// # Errors
/// A store exists already, the export is incomplete, or a write fails. No partial store is left behind.
pub fn import(data_dir: &Path, moment: Moment, text: &mut dyn BufRead) -> Result<usize, EngineError> {
    let lock = DataDir::open(data_dir).map_err(in_words)?;
    for name in [STORE_DIRECTORY, MARK_FILE] {
        let path = data_dir.join(name);
        if path.exists() {
            let problem = format!("{} already exists: move it away, or import elsewhere", path.display());
            return Err(EngineError(problem));
        }
    }
    let filled = Disk::open(data_dir).and_then(|mut disk| fill(&mut disk, moment, text));
    let imported = filled.and_then(|last| {
        if let Some(body) = last.access()? {
            import_access(data_dir, &body)?;
        }
        if let (Some(exported), None) = (last.identity(), lock.identity().map_err(in_words)?) {
            lock.next_incarnation(exported.node, exported.incarnation).map_err(in_words)?;
        }
        Ok(last.entries)
    });
    if imported.is_err() {
        // This import created both, so they are safe to remove.
        _ = fs::remove_dir_all(data_dir.join(STORE_DIRECTORY));
        _ = fs::remove_file(data_dir.join(MARK_FILE));
    }
    imported
}

/// Like [`import`], for a store on a server.
///
/// # Errors
/// As for [`import`]. A partial store that cannot be removed stays marked as incomplete.
pub fn import_remote(
    store: &dyn RemoteStore,
    moment: Moment,
    text: &mut dyn BufRead,
) -> Result<usize, EngineError> {
    store.begin_import()?;
    let filled = fill(&mut *store.engine(), moment, text);
    let imported = filled.and_then(|last| {
        store.write_access(0, &last.access()?.unwrap_or_default())?;
        last.identity().map_or(Ok(()), |identity| store.set_identity(identity))?;
        Ok(last.entries)
    });
    let ended = store.end_import(imported.is_ok());
    imported.and_then(|entries| ended.map(|()| entries))
}

/// Writes the file `access`, unless the directory has one.
fn import_access(data_dir: &Path, body: &[u8]) -> Result<(), EngineError> {
    let (mut file, None) = AccessFile::open(data_dir)? else { return Ok(()) };
    file.replace(body)
        .map_err(|error| EngineError(format!("cannot write {}: {error}", file.path().display())))
}

fn fill(engine: &mut dyn Engine, moment: Moment, text: &mut dyn BufRead) -> Result<Last, EngineError> {
    let mut number = 0;
    let mut next_line = || {
        number += 1;
        let line = flockmq_runtime::files::read_line(text, LINE_BYTES_MAX);
        line.map_err(|error| EngineError(format!("line {number}: {error}"))).map(|line| (number, line))
    };
    let (_, line) = next_line()?;
    let first: First = serde_json::from_slice(&line)
        .map_err(|_| EngineError("this is not an export of a store: line 1 lacks the header".to_owned()))?;
    if first.flockmq_store_export != EXPORT_VERSION {
        let version = first.flockmq_store_export;
        let problem = format!("the export has version {version}, this release knows {EXPORT_VERSION}");
        return Err(EngineError(problem));
    }
    let (mut batch, mut bytes, mut entries) = (Batch::default(), 0, 0);
    let last = loop {
        let (number, line) = next_line()?;
        let wrong = |problem: String| EngineError(format!("line {number}: {problem}"));
        if line.is_empty() {
            return Err(wrong("the export is truncated: its last line is missing".to_owned()));
        }
        if let Ok(last) = serde_json::from_slice::<Last>(&line) {
            if last.entries != entries {
                return Err(wrong(format!("{entries} entries came before it, not {}", last.entries)));
            }
            break last;
        }
        let line: Line = serde_json::from_slice(&line).map_err(|error| wrong(error.to_string()))?;
        let decode = |text: &str| BASE64_STANDARD.decode(text).map_err(|error| wrong(error.to_string()));
        let (key, value) = (decode(&line.key)?, decode(&line.value)?);
        bytes += key.len() + value.len();
        entries += 1;
        batch.put(key, value);
        if COMMIT_BYTES <= bytes {
            engine.commit(&std::mem::take(&mut batch), false)?;
            bytes = 0;
            if let Some(room) = engine.tend().shortage {
                return Err(EngineError(format!("the export does not fit: {room}")));
            }
        }
    };
    engine.commit(&batch, true)?;
    // Verify that a node can recover from the result.
    recovery::load(engine, moment, &mut Scribe::default())?;
    Ok(last)
}

fn in_words(error: impl std::error::Error) -> EngineError {
    EngineError(error.to_string())
}
