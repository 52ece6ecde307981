//! `flockmq backup create`: collects the records of all nodes, each session and each retained topic once.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::time::Duration;

use flockmq_broker::backup::{BackupRecord, BackupReply, BackupStep, ExportStep, RecordStream};
use flockmq_runtime::net::clock::{now, unix_ms};

use super::contents::{Contents, Summary};
use super::file::BackupWriter;
use super::job::{Job, UNEXPECTED};
use crate::config::Machine;

/// Least number of attempts at a session that moves away each time.
const ATTEMPTS_MIN: u32 = 3;

pub(super) async fn run(address: &str, path: &Path, patience: Duration) -> Result<Summary, String> {
    let created_ms = unix_ms();
    let mut file = BackupWriter::create(path, created_ms)?;
    let collected = Job::run(address, "create", patience, async |job: &mut Job| {
        let (nodes, warnings) = (job.names(), job.warnings());
        let mut collector = Collector {
            job,
            file: &mut file,
            contents: Contents::default(),
            sessions: BTreeSet::new(),
            hasher: RandomState::new(),
            topics: BTreeSet::new(),
            memory: Machine::here(None).usable_memory(),
        };
        collector.collect().await?;
        Ok((nodes, warnings, collector.contents))
    });
    let (nodes, warnings, contents) =
        collected.await.map_err(|error| format!("{error}; no backup was written"))?;
    Ok(Summary { bytes: file.finish()?, created_ms, nodes, contents, expired: None, warnings })
}

struct Collector<'a> {
    job: &'a mut Job,
    file: &'a mut BackupWriter,
    contents: Contents,
    /// The fingerprints of the clients whose sessions are in the file.
    sessions: BTreeSet<[u64; 2]>,
    hasher: RandomState,
    /// The retained topics that are in the file, behind the last complete range of topics.
    topics: BTreeSet<String>,
    memory: Option<u64>,
}

impl Collector<'_> {
    async fn collect(&mut self) -> Result<(), String> {
        let mut cuts = Vec::new();
        for reply in self.job.ask_all(BackupStep::Export(ExportStep::Begin)).await? {
            let BackupReply::Begun(cut) = reply else { return Err(UNEXPECTED.to_owned()) };
            cuts.extend(cut);
        }
        self.job.ask_all(BackupStep::Export(ExportStep::Cut(cuts))).await?;
        self.job.settle().await?;
        self.read(0, ExportStep::ReadAccess).await?;
        self.collect_retained().await?;
        self.collect_sessions().await?;
        for node in self.job.nodes() {
            self.read(node, ExportStep::ReadUnqueued).await?;
        }
        // A node that has joined meanwhile may have taken sessions.
        self.job.check_members().await
    }

    /// Goes through the topics in ranges. A range is repeated if one of its messages has slipped between two nodes.
    async fn collect_retained(&mut self) -> Result<(), String> {
        let (mut after, mut advanced_at) = (String::new(), now());
        loop {
            let last = self.read_range(&after).await?;
            let mut is_complete = true;
            for node in self.job.nodes() {
                for topic in self.take(node, ExportStep::TakeDisplaced).await? {
                    let is_in_range = after < topic && last.as_ref().is_none_or(|last| topic <= *last);
                    is_complete &= !is_in_range || self.topics.contains(&topic);
                }
            }
            if is_complete {
                let Some(last) = last else { return Ok(()) };
                self.topics.retain(|topic| last < *topic);
                (after, advanced_at) = (last, now());
            } else if self.job.patience <= now() - advanced_at {
                return Err(
                    "retained messages move between the nodes faster than they can be read".to_owned()
                );
            }
        }
    }

    /// Reads the next topics, each from the node with its newest message. Returns the last one, if more follow.
    async fn read_range(&mut self, after: &str) -> Result<Option<String>, String> {
        let (mut newest, mut ends) = (BTreeMap::new(), Vec::new());
        let listings =
            self.job.ask_all(BackupStep::Export(ExportStep::ListRetained(after.to_owned()))).await?;
        for (node, listing) in listings.into_iter().enumerate() {
            let BackupReply::Topics(topics, has_more) = listing else { return Err(UNEXPECTED.to_owned()) };
            ends.extend(topics.last().filter(|_| has_more).map(|(topic, _)| topic.clone()));
            for (topic, stamp) in topics {
                let known = newest.entry(topic).or_insert((stamp, node));
                *known = (stamp, node).max(*known);
            }
        }
        let last = ends.into_iter().min();
        let mut wanted = vec![Vec::new(); self.job.nodes().len()];
        for (topic, (_, node)) in newest {
            if last.as_ref().is_none_or(|last| topic <= *last) && !self.topics.contains(&topic) {
                wanted[node].push(topic);
            }
        }
        for (node, topics) in wanted.into_iter().enumerate().filter(|(_, topics)| !topics.is_empty()) {
            self.read(node, ExportStep::ReadRetained(topics)).await?;
        }
        Ok(last)
    }

    /// A moving session is named by its new node before its old node lets it go. The file therefore has all sessions
    /// after a round in which no node names one that it lacks.
    async fn collect_sessions(&mut self) -> Result<(), String> {
        let (mut advanced_at, mut attempts) = (now(), 0);
        loop {
            let (before, mut sought) = (self.sessions.len(), None);
            for node in self.job.nodes() {
                sought = self.read_sessions(node).await?.or(sought);
            }
            let Some(client) = sought else { return Ok(()) };
            attempts += 1;
            if before < self.sessions.len() {
                (advanced_at, attempts) = (now(), 0);
            } else if ATTEMPTS_MIN <= attempts && self.job.patience <= now() - advanced_at {
                return Err(format!(
                    "the session {client:?} moves between the nodes faster than it can be read"
                ));
            }
        }
    }

    /// Reads the sessions that a node names and the file lacks. Returns one of them.
    async fn read_sessions(&mut self, node: usize) -> Result<Option<String>, String> {
        let mut sought = None;
        loop {
            let (clients, has_more) = self.take_some(node, ExportStep::TakeSessions).await?;
            let lacking = clients.into_iter().filter(|it| !self.sessions.contains(&self.fingerprint(it)));
            let lacking: BTreeSet<String> = lacking.collect();
            if let Some(client) = lacking.first() {
                sought = Some(client.clone());
                self.read(node, ExportStep::ReadSessions(lacking.into_iter().collect())).await?;
            }
            if !has_more {
                return Ok(sought);
            }
        }
    }

    async fn take(&mut self, node: usize, step: ExportStep) -> Result<Vec<String>, String> {
        let mut all = Vec::new();
        loop {
            let (names, has_more) = self.take_some(node, step.clone()).await?;
            all.extend(names);
            if !has_more {
                return Ok(all);
            }
        }
    }

    async fn take_some(&mut self, node: usize, step: ExportStep) -> Result<(Vec<String>, bool), String> {
        match self.ask(node, step).await? {
            BackupReply::Names(names, has_more) => Ok((names, has_more)),
            _ => Err(UNEXPECTED.to_owned()),
        }
    }

    /// Writes the records of one reading to the file.
    async fn read(&mut self, node: usize, mut step: ExportStep) -> Result<(), String> {
        let mut records = RecordStream::new(self.memory);
        let (mut client, mut before) = ([0; 2], self.contents);
        loop {
            let BackupReply::Records(bytes, has_more) = self.ask(node, step).await? else {
                return Err(UNEXPECTED.to_owned());
            };
            records.push(&bytes.0);
            while let Some(record) = records.pop()? {
                match &record {
                    BackupRecord::Retained(message) => _ = self.topics.insert(message.topic.clone()),
                    BackupRecord::Session(it) => {
                        (client, before) = (self.fingerprint(&it.client), self.contents)
                    }
                    BackupRecord::SessionEnd => _ = self.sessions.insert(client),
                    BackupRecord::SessionLeft => self.contents = before,
                    _ => {}
                }
                self.contents.add(&record);
                self.file.add(&record)?;
            }
            if !has_more {
                return Ok(());
            }
            step = ExportStep::ReadMore;
        }
    }

    async fn ask(&mut self, node: usize, step: ExportStep) -> Result<BackupReply, String> {
        let Contents { sessions, queued, retained, delayed, .. } = self.contents;
        self.job
            .beat(|| format!("backing up: {sessions} sessions, {} messages", queued + retained + delayed))
            .await?;
        self.job.ask(node, BackupStep::Export(step)).await
    }

    /// A hash of 128 bits under a random key, so that no client can choose a name that collides with another.
    fn fingerprint(&self, client: &str) -> [u64; 2] {
        [0_u8, 1].map(|half| self.hasher.hash_one((half, client)))
    }
}
