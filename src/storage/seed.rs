//! Creates a store with given contents, without a running node.

use std::path::Path;

use super::batch::Batch;
use super::disk::Disk;
use super::engine::{Engine as _, EngineError};
use super::identity::DataDir;
use super::moment::Moment;
use super::recovery;
use super::scribe::Scribe;
use super::write::Write;

/// Entries that are written in one commit.
const COMMIT_ENTRIES: usize = 1_024;

/// Creates a data directory whose store has the result of these writes. The directory must not exist. After an
/// error it is incomplete, and the caller removes it.
///
/// # Errors
/// The directory exists, or cannot be written.
pub fn seed(data_dir: &Path, moment: Moment, writes: &[Write]) -> Result<(), EngineError> {
    if data_dir.exists() {
        return Err(EngineError(format!("{} already exists", data_dir.display())));
    }
    let _lock = DataDir::open(data_dir).map_err(|error| EngineError(error.to_string()))?;
    let mut disk = Disk::open(data_dir)?;
    let (mut scribe, mut batch) = (Scribe::default(), Batch::default());
    // Loading an empty store writes its format version.
    recovery::load(&mut disk, moment, &mut scribe)?;
    scribe.look_ahead(writes);
    for write in writes {
        scribe.add(&mut disk, moment, write, &mut batch)?;
        if COMMIT_ENTRIES <= batch.len() {
            disk.commit(&std::mem::take(&mut batch), false)?;
        }
    }
    disk.commit(&batch, true)?;
    // Verify that a node can recover from the result.
    recovery::load(&mut disk, moment, &mut Scribe::default()).map(drop)
}
