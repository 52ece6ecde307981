//! This node's side of a restore: applies records, and waits until they are safe.

use std::sync::{Arc, OnceLock};

use flockmq_auth::managed::{KEY, RULE, split_key};
use flockmq_cluster::{AccessRegistry, Stamp};
use flockmq_mqtt::session::Returned;
use flockmq_storage::{Later, Moment, Ticket};

use super::export::list_retained;
use super::marks::RestoreMark;
use super::parts::{Parts, await_store};
use super::record::{BackupRecord, check_access, malformed, parse_ban, parse_share, time_until};
use super::record_stream::RecordStream;
use super::session_writer::SessionWriter;
use super::step::{BackupReply, ImportStep, LeftOut};
use super::survey::{capacity, check_empty, survey};
use crate::clients::Burst;

const UNSTORED: &str = "its store or its standbys have not confirmed everything yet";

/// A restore in progress.
pub(super) struct Import {
    has_begun: bool,
    pub(super) has_written: bool,
    pub(super) is_finished: bool,
    /// The timestamp of retained messages. It is the same on all nodes, which therefore have nothing to repair.
    stamp: Option<Stamp>,
    records: RecordStream,
    sessions: SessionWriter,
    left_out: LeftOut,
    /// The ticket of the latest write.
    ticket: Ticket,
    /// Set once the last writes are committed, whatever `durability` says.
    committed: Option<Arc<OnceLock<()>>>,
}

impl Import {
    /// `memory` is that of the process, if it is known.
    pub(super) fn new(memory: Option<u64>) -> Self {
        Self {
            has_begun: false,
            has_written: false,
            is_finished: false,
            stamp: None,
            records: RecordStream::new(memory),
            sessions: SessionWriter::default(),
            left_out: LeftOut::default(),
            ticket: Ticket::default(),
            committed: None,
        }
    }

    pub(super) fn run(
        &mut self,
        parts: &Parts,
        registry: &AccessRegistry,
        at: Moment,
        step: ImportStep,
    ) -> Result<BackupReply, String> {
        if let Some(obstacle) = parts.context.disk().and_then(|store| store.obstacle()) {
            return Err(format!("its store cannot be written: {obstacle}"));
        }
        match step {
            ImportStep::Inspect => {
                check_empty(parts, registry, at)?;
                Ok(BackupReply::Capacity(Box::new(capacity(parts))))
            }
            ImportStep::Survey => Ok(BackupReply::Survey(Box::new(survey(parts, self.records.limit())))),
            ImportStep::ListRetained(after) => Ok(list_retained(parts, &after)),
            ImportStep::Begin(stamp) => {
                parts.context.backup_watch.set_restoring(true);
                if parts.clients.workers().iter().any(|it| it.with_state(|state| state.is_connected())) {
                    return Ok(BackupReply::Waiting("its bridges have not stopped yet".to_owned()));
                }
                check_empty(parts, registry, at)?;
                let cluster = parts.context.cluster.as_ref();
                self.stamp =
                    cluster.zip(stamp).map(|(cluster, stamp)| cluster.context().recover_stamp(stamp));
                self.has_begun = true;
                Ok(BackupReply::Done)
            }
            ImportStep::Write(_) | ImportStep::Finish(_) if !self.has_begun => {
                Err("the restore has not begun".to_owned())
            }
            ImportStep::Write(bytes) => {
                if !std::mem::replace(&mut self.has_written, true) {
                    RestoreMark::Begun.set(registry)?;
                }
                self.records.push(&bytes.0);
                while let Some(record) = self.records.pop()? {
                    let _transaction = parts.context.transaction();
                    self.apply(parts, registry, at, record)?;
                    self.ticket = self.ticket.max(parts.context.ticket());
                }
                parts.retained.update_gauges();
                let is_written = self.await_written(parts) && registry.last() <= registry.settled();
                Ok(BackupReply::unless((!is_written).then_some(UNSTORED)))
            }
            ImportStep::Finish(nodes) => Ok(self.finish(parts, at, nodes)),
            ImportStep::End if !self.is_finished => Err("the restore has not finished".to_owned()),
            ImportStep::End => {
                RestoreMark::Ended.set(registry)?;
                if registry.settled() < registry.last() {
                    return Ok(BackupReply::Waiting(UNSTORED.to_owned()));
                }
                parts.context.backup_watch.set_awaits_restore(false);
                parts.context.backup_watch.set_restoring(false);
                Ok(BackupReply::Done)
            }
        }
    }

    fn apply(
        &mut self,
        parts: &Parts,
        registry: &AccessRegistry,
        at: Moment,
        record: BackupRecord,
    ) -> Result<(), String> {
        match record {
            // A node of 0.3.0 passes the marks of a later release into its backups.
            BackupRecord::Access(key, _) if RestoreMark::is_key(&key) => {}
            BackupRecord::Access(key, value) => self.add_access(registry, &key, value)?,
            BackupRecord::Ban(_, Some(until), _) if until <= at.unix_ms => self.left_out.bans += 1,
            BackupRecord::Ban(who, until, reason) => {
                let (who, time) = (parse_ban(&who, &reason)?, until.map(|until| time_until(at, until)));
                parts.bans.ban(at.now, who, time, &reason).map_err(|error| error.to_string())?;
            }
            BackupRecord::Retained(message) if message.has_expired(at) => self.left_out.retained += 1,
            BackupRecord::Retained(message) => {
                let kept = parts.retained.set(at.now, &message.publication(at)?, || self.stamp);
                kept.map_err(|_| "the limits of [retained] leave no room for a message")?;
            }
            BackupRecord::Session(session) => self.sessions.begin(parts, at, &session, &mut self.left_out)?,
            BackupRecord::Queued(copy) => self.sessions.append(at, &copy, &mut self.left_out)?,
            BackupRecord::SessionEnd => {}
            BackupRecord::SessionLeft => return Err(malformed("session")),
            BackupRecord::Shared(_, message) if message.has_expired(at) => self.left_out.queued += 1,
            BackupRecord::Shared(share, message) => {
                let (share, message) = (parse_share(&share)?, message.publication(at)?.to_message());
                let mut burst = Burst::default();
                parts.dispatcher.redispatch(at.now, [Returned { share, message, receipt: None }], &mut burst);
                burst.flush(&parts.context);
            }
            BackupRecord::Delayed(.., message) if message.has_expired(at) => self.left_out.delayed += 1,
            BackupRecord::Delayed(due, author, message) => {
                let due = at.now.checked_add(time_until(at, due)).ok_or_else(|| malformed("due time"))?;
                let later =
                    Later { message: message.publication(at)?.to_message(), author: author.map(Arc::from) };
                parts.delayed.adopt(vec![(due, later)]);
            }
        }
        Ok(())
    }

    fn add_access(&mut self, registry: &AccessRegistry, key: &str, value: String) -> Result<(), String> {
        check_access(key, &value)?;
        let (written, _) = registry.edit(|edit| match split_key(key) {
            // The restore itself may be using the flock's key of this name.
            (KEY, name) if edit.has(key) => {
                self.left_out.keys.push(name.to_owned());
                Ok(())
            }
            (RULE, name) => edit.append(RULE, name, value),
            _ => edit.write(key, Some(value)),
        });
        written.map_err(|error| error.to_string())
    }

    /// Waits as an acknowledgement would, which keeps the unwritten part small. Returns false if that takes long.
    fn await_written(&self, parts: &Parts) -> bool {
        parts.context.store.as_ref().is_none_or(|store| {
            let written = await_store::<()>(|then| store.on_written(self.ticket, Box::new(move || then(()))));
            written.is_some() && !store.is_behind()
        })
    }

    fn finish(&mut self, parts: &Parts, at: Moment, nodes: usize) -> BackupReply {
        self.sessions.schedule_wills(parts, at.now);
        let committed = self.committed.get_or_insert_with(|| watch_commit(parts));
        if committed.get().is_none() {
            return BackupReply::Waiting(UNSTORED.to_owned());
        }
        let copies = parts.context.cluster.as_ref().map(|cluster| cluster.standby().status());
        if copies.is_some_and(|copies| copies.present < copies.wanted.min(nodes)) {
            let reason = "its sessions are under-replicated; the other nodes may need a higher sessions.max_copy_bytes";
            return BackupReply::Waiting(reason.to_owned());
        }
        self.is_finished = true;
        BackupReply::Finished(self.left_out.clone())
    }
}

/// Returns a cell that is set when the store has tried to commit all writes so far.
fn watch_commit(parts: &Parts) -> Arc<OnceLock<()>> {
    let Some(store) = parts.context.disk() else { return Arc::new(OnceLock::from(())) };
    let committed = Arc::new(OnceLock::new());
    let (cell, again) = (Arc::clone(&committed), Arc::clone(store));
    // The next commit may have begun before the last write.
    store.on_next_commit(Box::new(move || again.on_next_commit(Box::new(move || _ = cell.set(())))));
    committed
}
