//! This node's part in a backup or a restore of its flock. The command `flockmq backup` asks for one bounded step at a
//! time, and the node keeps its place in between. docs/internals/backup.md has the order of the steps and its reasons.

mod barrier;
mod export;
mod import;
mod parts;
mod record;
mod session_reader;
mod session_writer;
mod step;

use std::time::{Duration, Instant};

use barrier::{Barrier, check_members};
use export::Export;
use flockmq_cluster::AccessRegistry;
use flockmq_runtime::{info, warn};
pub use flockmq_storage::Moment;
use import::Import;
use parking_lot::Mutex;
pub(super) use parts::Parts;
pub use record::{BackupRecord, Blob, RecordStream, SavedCopy, SavedMessage, SavedSession};
pub use step::{
    Amount, BackupReply, BackupStep, ExportStep, ImportStep, LeftOut, MessageCut, NodeCapacity,
    STEP_BYTES_MAX,
};

/// Time without a step after which a job is given up. The command asks every second.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The one backup or restore that this node takes part in. All methods but the tick may block for seconds.
pub struct Backups {
    parts: Parts,
    /// Held during a step. Nothing that serves clients waits for it.
    job: Mutex<Option<Job>>,
}

struct Job {
    id: String,
    asked_at: Instant,
    /// The pieces of the next step that have arrived.
    step: Vec<u8>,
    barrier: Barrier,
    work: Work,
}

enum Work {
    Export(Box<Export>),
    Import(Box<Import>),
}

impl Backups {
    pub(super) fn new(parts: Parts) -> Self {
        Self { parts, job: Mutex::default() }
    }

    /// Opens a job, which changes nothing yet. Returns false while another one runs.
    #[must_use]
    pub fn open(&self, now: Instant, id: &str, is_restore: bool) -> bool {
        let mut job = self.job.lock();
        if job.is_some() {
            return false;
        }
        let work = if is_restore { Work::Import(Box::default()) } else { Work::Export(Box::default()) };
        *job = Some(Job {
            id: id.to_owned(),
            asked_at: now,
            step: Vec::new(),
            barrier: Barrier::default(),
            work,
        });
        true
    }

    /// Takes a piece of an encoded step.
    ///
    /// # Errors
    /// The job is unknown, or the step is too large.
    pub fn receive(&self, id: &str, piece: &[u8]) -> Result<(), String> {
        let mut job = self.job.lock();
        let job = find(&mut job, id)?;
        if STEP_BYTES_MAX < job.step.len() + piece.len() {
            return Err("the step is too large".to_owned());
        }
        job.step.extend_from_slice(piece);
        Ok(())
    }

    /// Runs the step that has been received, and returns the encoded reply.
    ///
    /// # Errors
    /// The reason why the job cannot go on.
    pub fn run(&self, at: Moment, id: &str, registry: &AccessRegistry) -> Result<Vec<u8>, String> {
        let mut job = self.job.lock();
        let job = find(&mut job, id)?;
        job.asked_at = at.now;
        if self.parts.clients.is_stopping() {
            return Err("it is stopping".to_owned());
        }
        let cluster = self.parts.context.cluster.as_deref();
        let reply = match (BackupStep::decode(&std::mem::take(&mut job.step))?, &mut job.work) {
            (BackupStep::KeepAlive, _) => BackupReply::Done,
            (BackupStep::CheckMembers(members), _) => {
                cluster.map_or(Ok(BackupReply::Done), |cluster| check_members(cluster, &members))?
            }
            (BackupStep::Settle, _) => {
                BackupReply::unless(cluster.and_then(|cluster| job.barrier.obstacle(cluster, registry)))
            }
            (BackupStep::Export(step), Work::Export(export)) => {
                export.run(&self.parts, registry, at, step)?
            }
            (BackupStep::Import(step), Work::Import(import)) => {
                import.run(&self.parts, registry, at, step)?
            }
            (BackupStep::Export(_) | BackupStep::Import(_), _) => {
                return Err("the job was opened for the other action".to_owned());
            }
        };
        record::encode(&reply)
    }

    /// Ends the job, if it is still there.
    pub fn close(&self, id: &str) {
        self.end_if(&mut self.job.lock(), |job| job.id == id);
    }

    /// Gives up a job whose command has gone.
    pub(super) fn on_tick(&self, now: Instant) {
        if let Some(mut job) = self.job.try_lock() {
            self.end_if(&mut job, |job| job.asked_at + SILENCE_MAX <= now);
        }
    }

    fn end_if(&self, job: &mut Option<Job>, is_over: impl FnOnce(&mut Job) -> bool) {
        let Some(job) = job.take_if(is_over) else { return };
        match job.work {
            Work::Import(import) if import.is_finished => info!("a backup is restored"),
            Work::Import(import) if import.has_written => warn!(
                "a restore was interrupted, and the flock has only a part of the backup: empty all nodes and restore again"
            ),
            Work::Import(_) | Work::Export(_) => {}
        }
        self.parts.context.backup_watch.set_on(false);
        self.parts.context.backup_watch.set_restoring(false);
    }
}

fn find<'a>(job: &'a mut Option<Job>, id: &str) -> Result<&'a mut Job, String> {
    job.as_mut().filter(|job| job.id == id).ok_or_else(|| {
        format!("it has restarted, or has heard nothing of the command for {} s", SILENCE_MAX.as_secs())
    })
}
