//! This node's side of a backup: lists what it has, and encodes it page by page.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::{AccessRegistry, Bans as _};
use flockmq_mqtt::message::StoredMessage;
use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::topic::TopicName;
use flockmq_storage::{Later, Moment};

use super::marks::RestoreMark;
use super::parts::{Parts, await_store};
use super::record::{BackupRecord, Blob, SavedMessage, unix_ms};
use super::session_reader::{Effort, READ_BYTES, SessionReader};
use super::step::{BackupReply, ExportStep, MessageCut};
use crate::backup_watch::REDISPATCHED_BYTES_MAX;

/// Most bytes of records in one reply.
const PAGE_BYTES: usize = 1 << 20;
/// Most reads of the store for one reply.
const PAGE_READS_MAX: usize = 16;
/// Bytes of the names in one reply, beside the last one. Each is charged some more, which bounds their number too.
const NAMES_BYTES: usize = 128 << 10;
const NAME_BYTES_MIN: usize = 64;

/// A backup in progress.
#[derive(Default)]
pub(super) struct Export {
    /// The clients that were here at the start and have not been named yet.
    listed: Vec<ClientId>,
    /// The delayed messages of the start, whether they have come due since or not.
    delayed: Vec<(Instant, Later)>,
    cuts: Vec<MessageCut>,
    source: Option<Source>,
    /// Encoded records, and the number of their bytes that have been sent.
    out: Vec<u8>,
    sent: usize,
}

/// The rest of the current reading.
enum Source {
    Records(Box<dyn Iterator<Item = BackupRecord> + Send>),
    Retained(VecDeque<TopicName>),
    Sessions(SessionReader),
}

impl Export {
    pub(super) fn run(
        &mut self,
        parts: &Parts,
        registry: &AccessRegistry,
        at: Moment,
        step: ExportStep,
    ) -> Result<BackupReply, String> {
        let watch = &parts.context.backup_watch;
        self.source = match step {
            // A scheduled backup would replace the file that is about to be restored.
            ExportStep::Begin if watch.awaits_restore() => {
                return Err("it is waiting for a restore, and has nothing to back up".to_owned());
            }
            ExportStep::Begin => return Ok(self.begin(parts)),
            ExportStep::Cut(cuts) => {
                self.cuts = cuts;
                return Ok(BackupReply::Done);
            }
            ExportStep::ListRetained(after) => return Ok(list_retained(parts, &after)),
            ExportStep::TakeDisplaced => {
                return Ok(names(|| watch.with_notes(|it| it.displaced.pop_first())));
            }
            ExportStep::TakeSessions => {
                let arrived = || watch.with_notes(|it| it.arrived.pop_first());
                return Ok(names(|| self.listed.pop().or_else(arrived).map(|id| id.as_str().to_owned())));
            }
            ExportStep::ReadAccess => Some(access(parts, registry, at)),
            ExportStep::ReadRetained(topics) => {
                Some(Source::Retained(topics.iter().filter_map(|it| TopicName::parse(it).ok()).collect()))
            }
            ExportStep::ReadSessions(clients) => {
                Some(Source::Sessions(SessionReader::new(clients, self.cuts.clone())))
            }
            ExportStep::ReadUnqueued => Some(self.unqueued(parts, at)?),
            ExportStep::ReadMore => self.source.take(),
        };
        self.page(parts, at)
    }

    fn begin(&mut self, parts: &Parts) -> BackupReply {
        // The watch comes first, so that an arriving session is in the notes or in the list.
        parts.context.backup_watch.set_on(true);
        self.listed = parts.clients.all().iter().map(|client| client.id().clone()).collect();
        let (delayed, next) = parts.delayed.snapshot();
        self.delayed = delayed;
        BackupReply::Begun(next.map(|id| (id.node, id.incarnation, id.seq)))
    }

    fn unqueued(&mut self, parts: &Parts, at: Moment) -> Result<Source, String> {
        let notes = parts.context.backup_watch.with_notes(std::mem::take);
        if REDISPATCHED_BYTES_MAX < notes.redispatched_bytes {
            return Err(format!(
                "more than {} MiB moved between the members of shared subscriptions during the backup: try again",
                REDISPATCHED_BYTES_MAX >> 20
            ));
        }
        let shared = notes.redispatched.into_iter().map(move |(share, message)| {
            BackupRecord::Shared(share.to_string(), SavedMessage::of(at, &message))
        });
        let delayed = std::mem::take(&mut self.delayed).into_iter().map(move |(due, later)| {
            let author = later.author.as_deref().map(str::to_owned);
            BackupRecord::Delayed(unix_ms(at, due), author, SavedMessage::of(at, &later.message))
        });
        Ok(Source::Records(Box::new(shared.chain(delayed))))
    }

    fn page(&mut self, parts: &Parts, at: Moment) -> Result<BackupReply, String> {
        let mut reads = 0;
        while self.out.len() - self.sent < PAGE_BYTES
            && reads < PAGE_READS_MAX
            && let Some(source) = &mut self.source
        {
            self.out.drain(..std::mem::take(&mut self.sent));
            let effort = match source {
                Source::Records(records) => match records.next() {
                    Some(record) => record.encode(&mut self.out).map(|()| Effort::Memory)?,
                    None => Effort::Finished,
                },
                Source::Retained(topics) => read_retained(parts, at, topics, &mut self.out)?,
                Source::Sessions(reader) => reader.advance(parts, at, &mut self.out)?,
            };
            match effort {
                Effort::Memory => {}
                Effort::Store => reads += 1,
                Effort::Stalled => return Ok(BackupReply::Waiting("its store does not respond".to_owned())),
                Effort::Finished => self.source = None,
            }
        }
        let end = self.out.len().min(self.sent + PAGE_BYTES);
        let page = self.out[std::mem::replace(&mut self.sent, end)..end].to_vec();
        Ok(BackupReply::Records(Blob(page), self.source.is_some() || end < self.out.len()))
    }
}

fn names(mut next: impl FnMut() -> Option<String>) -> BackupReply {
    let (mut names, mut bytes) = (Vec::new(), 0);
    while bytes < NAMES_BYTES
        && let Some(name) = next()
    {
        bytes += NAME_BYTES_MIN + name.len();
        names.push(name);
    }
    BackupReply::Names(names, NAMES_BYTES <= bytes)
}

fn access(parts: &Parts, registry: &AccessRegistry, at: Moment) -> Source {
    let (mut entries, _) = registry.since(0, usize::MAX);
    entries.retain(|entry| !RestoreMark::is_key(&entry.key));
    // Rules of the same priority apply in the order in which they were added.
    entries.sort_cold_by_key(|entry| entry.since);
    let entries =
        entries.into_iter().filter_map(|it| Some(BackupRecord::Access(it.key.clone(), it.value.clone()?)));
    let (bans, _) = parts.bans.since(at.now, 0, usize::MAX);
    let bans = bans.into_iter().filter(|ban| !ban.is_lifted).map(move |ban| {
        let until = ban.left.and_then(|left| at.now.checked_add(left));
        BackupRecord::Ban(ban.who, until.map(|until| unix_ms(at, until)), ban.reason)
    });
    Source::Records(Box::new(entries.chain(bans)))
}

pub(super) fn list_retained(parts: &Parts, after: &str) -> BackupReply {
    let (table, mut topics, mut bytes) = (parts.retained.read(), Vec::new(), 0);
    for (topic, _) in table.messages.iter_from(after) {
        if NAMES_BYTES <= bytes {
            return BackupReply::Topics(topics, true);
        }
        if topic.as_str() != after && !topic.as_ref().is_reserved() {
            bytes += NAME_BYTES_MIN + topic.as_str().len();
            topics.push((topic.as_str().to_owned(), table.stamp(topic)));
        }
    }
    BackupReply::Topics(topics, false)
}

/// Encodes the messages of the next topics.
fn read_retained(
    parts: &Parts,
    at: Moment,
    topics: &mut VecDeque<TopicName>,
    out: &mut Vec<u8>,
) -> Result<Effort, String> {
    let (mut stored, mut bytes) = (Vec::new(), 0);
    while bytes < READ_BYTES
        && let Some(topic) = topics.pop_front()
    {
        let Some(message) = parts.retained.get(topic.as_ref()) else { continue };
        bytes += message.bytes();
        match message {
            StoredMessage::InMemory(message) => {
                BackupRecord::Retained(SavedMessage::of(at, &message)).encode(out)?
            }
            StoredMessage::OnDisk(outline) => stored.push((topic, outline)),
        }
    }
    let Some(store) = parts.context.disk().filter(|_| !stored.is_empty()) else {
        return Ok(if topics.is_empty() { Effort::Finished } else { Effort::Memory });
    };
    let wanted: Vec<TopicName> = stored.iter().map(|(topic, _)| topic.clone()).collect();
    let Some(messages) = await_store(|then| store.read_retained(wanted.clone(), then)) else {
        topics.extend(wanted);
        return Ok(Effort::Stalled);
    };
    for ((topic, outline), message) in stored.into_iter().zip(messages) {
        match (message, parts.retained.get(topic.as_ref())) {
            (Some(message), _) => BackupRecord::Retained(SavedMessage::of(at, &message)).encode(out)?,
            (None, Some(StoredMessage::OnDisk(current))) if Arc::ptr_eq(&current, &outline) => {
                return Err(format!("its store cannot read the retained message of {:?}", topic.as_str()));
            }
            // The message was removed during the read, and may have a successor.
            (None, _) => topics.push_back(topic),
        }
    }
    Ok(Effort::Store)
}
