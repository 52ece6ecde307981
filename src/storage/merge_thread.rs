//! The thread for the merges that the store starts itself: [sweeps](super::sweep) and [early merges](super::early_merge).

use std::io;
use std::thread::{self, JoinHandle};

use fjall::Database;

use super::engine::EngineError;
use super::keys::Keys;

/// Runs one merge at a time. Dropping it waits for the one that runs.
#[derive(Default)]
pub(super) struct MergeThread(Option<JoinHandle<()>>);

impl MergeThread {
    /// Whether a merge has been started, and [`Self::finish`] has not seen its end.
    pub(super) fn is_busy(&self) -> bool {
        self.0.is_some()
    }

    /// Starts a merge. The thread must not be busy.
    pub(super) fn start(&mut self, name: &str, merge: impl FnOnce() + Send + 'static) -> io::Result<()> {
        debug_assert!(!self.is_busy(), "another merge is running");
        self.0 = Some(thread::Builder::new().name(name.to_owned()).spawn(merge)?);
        Ok(())
    }

    /// If the merge has ended, deletes the tables that it has replaced.
    pub(super) fn finish(&mut self, database: &Database, keys: &Keys) -> Result<(), EngineError> {
        if self.0.take_if(|thread| thread.is_finished()).is_some() {
            keys.drop_old_versions(database)?;
        }
        Ok(())
    }
}

impl Drop for MergeThread {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            _ = thread.join(); // The panic hook has reported a failure.
        }
    }
}
