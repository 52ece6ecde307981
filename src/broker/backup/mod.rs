//! This node's part in a backup or a restore of its flock. The command `flockmq backup` asks for one bounded step at a
//! time, and the node keeps its place in between. docs/internals/backup.md has the order of the steps and its reasons.

mod barrier;
mod export;
mod import;
mod marks;
mod parts;
mod record;
mod record_stream;
mod session_reader;
mod session_writer;
mod step;
mod survey;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use barrier::{Barrier, check_members};
use export::Export;
use flockmq_cluster::AccessRegistry;
use flockmq_runtime::{info, warn};
pub use flockmq_storage::Moment;
use import::Import;
use marks::RestoreMark;
use parking_lot::Mutex;
pub(super) use parts::Parts;
pub use record::{BackupRecord, Blob, Charge, SavedCopy, SavedMessage, SavedSession};
pub use record_stream::{RecordError, RecordStream};
pub use step::{
    Amount, BackupReply, BackupStep, ExportStep, ImportStep, LeftOut, MessageCut, NodeCapacity, NodeSurvey,
    STEP_BYTES_MAX, UNKNOWN_STEP,
};

/// Time without a step after which a job is given up. The command asks every second.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The one backup or restore that this node takes part in. All methods but the tick may block for seconds.
pub struct Backups {
    parts: Parts,
    /// The memory of this process; unset if it is unknown.
    memory: OnceLock<u64>,
    /// The registry in which the end of an awaited restore shows.
    awaited_in: OnceLock<Arc<AccessRegistry>>,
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
        Self { parts, memory: OnceLock::new(), awaited_in: OnceLock::new(), job: Mutex::default() }
    }

    /// Sets the memory of this process, from which the largest record of a restore follows.
    pub fn set_memory(&self, bytes: u64) {
        _ = self.memory.set(bytes);
    }

    /// Keeps clients and bridges waiting, unless the cluster has been restored already. Call before any of them can
    /// start, and then run [`Backups::restored`].
    pub fn await_restore(&self, registry: &Arc<AccessRegistry>) {
        if RestoreMark::Ended.is_set(registry) {
            info!("node.wait_for_restore has no effect, because the cluster has been restored");
            return;
        }
        _ = self.awaited_in.set(Arc::clone(registry));
        self.parts.context.backup_watch.set_awaits_restore(true);
        warn!("{}", self.obstacle().unwrap_or_default());
    }

    /// Lets clients and bridges start once an awaited restore has ended, whether this node took part or not.
    pub async fn restored(&self) {
        let Some(registry) = self.awaited_in.get() else { return };
        let mut progress = registry.watch();
        while !RestoreMark::Ended.is_set(registry) {
            _ = progress.changed().await; // The registry has the sender.
        }
        self.parts.context.backup_watch.set_awaits_restore(false);
        info!("the cluster has been restored: clients and bridges may start");
    }

    /// Whether a restore is under way that bridges do not wait for, so that none must be started.
    #[must_use]
    pub fn is_unawaited_restore_running(&self, registry: &AccessRegistry) -> bool {
        self.obstacle().is_none()
            && RestoreMark::Begun.is_set(registry)
            && !RestoreMark::Ended.is_set(registry)
    }

    /// The reason for which this node still waits for a restore, with the remedy.
    #[must_use]
    pub fn obstacle(&self) -> Option<&'static str> {
        let watch = &self.parts.context.backup_watch;
        let registry = self.awaited_in.get().filter(|_| watch.awaits_restore())?;
        Some(if watch.is_restoring() {
            "this node is restoring a backup"
        } else if RestoreMark::Begun.is_set(registry) {
            "this node is waiting for an unfinished restore: if the command failed, stop all nodes, empty their data \
             directories, and restore again"
        } else {
            "this node is waiting for a restore: run `flockmq backup restore FILE`; if the cluster already has its \
             data, start the node without node.wait_for_restore"
        })
    }

    /// Whether a restore runs or is awaited, so that a message would miss its subscribers.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.parts.context.backup_watch.is_closed()
    }

    /// Opens a job, which changes nothing yet. Returns false while another one runs.
    #[must_use]
    pub fn open(&self, now: Instant, id: &str, is_restore: bool) -> bool {
        let mut job = self.job.lock();
        if job.is_some() {
            return false;
        }
        let work = match is_restore {
            true => Work::Import(Box::new(Import::new(self.memory.get().copied()))),
            false => Work::Export(Box::default()),
        };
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
            Work::Import(import) if import.is_finished => info!("a backup was restored"),
            Work::Import(import) if import.has_written => warn!(
                "a restore was interrupted, and the cluster has only part of the backup: empty all nodes and restore \
                 again"
            ),
            Work::Import(_) | Work::Export(_) => {}
        }
        self.parts.context.backup_watch.set_on(false);
        self.parts.context.backup_watch.set_restoring(false);
    }
}

fn find<'a>(job: &'a mut Option<Job>, id: &str) -> Result<&'a mut Job, String> {
    job.as_mut().filter(|job| job.id == id).ok_or_else(|| {
        format!("it has restarted, or has not heard from the command for {} s", SILENCE_MAX.as_secs())
    })
}
