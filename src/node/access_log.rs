//! The stored changes to the users, rules and keys of the API, in a file or in a remote store.

use std::path::Path;
use std::sync::Arc;

use flockmq_storage::{AccessFile, EngineError, RemoteStore};

/// Bytes that grow at their end, and are replaced from time to time.
pub(super) enum AccessLog {
    File(AccessFile),
    /// The length is `None` after a failed write.
    Remote {
        store: Arc<dyn RemoteStore>,
        len: Option<usize>,
    },
}

impl AccessLog {
    pub(super) fn in_directory(path: &Path) -> Result<(Self, Vec<u8>), EngineError> {
        AccessFile::open(path).map(|(file, body)| (Self::File(file), body.unwrap_or_default()))
    }

    pub(super) fn in_remote(store: &Arc<dyn RemoteStore>) -> Result<(Self, Vec<u8>), EngineError> {
        store.access().map(|body| (Self::Remote { store: Arc::clone(store), len: Some(body.len()) }, body))
    }

    pub(super) fn damaged(&self, problem: &str) -> EngineError {
        match self {
            Self::File(file) => file.damaged(problem),
            Self::Remote { store, .. } => {
                EngineError(format!("{store}: the key access is damaged: {problem}"))
            }
        }
    }

    pub(super) fn can_append(&self) -> bool {
        match self {
            Self::File(file) => file.can_append(),
            Self::Remote { len, .. } => len.is_some(),
        }
    }

    /// Adds the bytes, or replaces all others by them. Blocks.
    pub(super) fn write(&mut self, bytes: &[u8], appends: bool) -> Result<(), String> {
        match self {
            Self::File(file) => {
                let written = if appends { file.append(bytes) } else { file.replace(bytes) };
                written.map_err(|error| format!("cannot write {}: {error}", file.path().display()))
            }
            Self::Remote { store, len } => {
                let offset = len.take().filter(|_| appends).unwrap_or_default();
                store.write_access(offset, bytes).map_err(|error| format!("cannot write {error}"))?;
                *len = Some(offset + bytes.len());
                Ok(())
            }
        }
    }
}
