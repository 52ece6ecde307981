//! A backup or restore that is open on all nodes. Every request goes through the one node that the user has named.

use std::io::{self, IsTerminal as _};
use std::ops::Range;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flockmq_api::released;
use flockmq_broker::backup::{BackupReply, BackupStep, Blob, ExportStep, ImportStep};
use flockmq_runtime::net::ask::{Method, StatusCode};
use flockmq_runtime::net::clock::now;
use serde::Deserialize;
use serde_json::json;

use crate::cli::api;
use crate::cli::console::{Failure, Progress, complain};
use crate::cli::signal::stop_requested;

const PATH: &str = "/api/v1/backups";
/// Time limit of a request; longer than the node's own, whose error says more.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(15);
/// Interval of the signs of life to the nodes, of the progress line, and of attempts to open the job.
const BEAT: Duration = Duration::from_secs(1);
/// Number of beats between progress lines when stderr is not a terminal.
const BEATS_PER_LOG_LINE: u32 = 10;
/// First and longest pause before a step is repeated.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The error for a reply that does not belong to its step.
pub(super) const UNEXPECTED: &str = "a node sent an unknown reply";

/// An open job. Nodes are named by their index.
pub(super) struct Job {
    address: String,
    opened: Opened,
    pub(super) patience: Duration,
    beat_at: Instant,
    beats: u32,
    progress: Progress,
}

#[derive(Deserialize)]
struct Opened {
    id: String,
    nodes: Vec<Member>,
    left: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    id: String,
    name: String,
}

impl Job {
    /// Opens a job, does its work and closes it, also after an error or a signal.
    pub(super) async fn run<T>(
        address: &str,
        action: &str,
        patience: Duration,
        work: impl AsyncFnOnce(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        let mut job = None;
        let working = async {
            let job = job.insert(Self::open(address, action, patience).await?);
            job.check_members().await?;
            work(job).await
        };
        let outcome = tokio::select! {
            biased;
            () = async { stop_requested().await }, if !api::is_inside_node() => Err("interrupted".to_owned()),
            outcome = working => outcome,
        };
        if let Some(job) = job {
            // Nodes that do not hear this give the job up by themselves.
            _ = api::delete(address, &format!("{PATH}/{}", job.opened.id)).await;
        }
        outcome
    }

    async fn open(address: &str, action: &str, patience: Duration) -> Result<Self, String> {
        let (began, mut progress) = (now(), Progress::new());
        let opened: Opened = loop {
            let order = json!({ "action": action }).to_string();
            let answer =
                api::ask(REQUEST_TIME_MAX, address, Method::POST, PATH, order).await.map_err(text)?;
            let error = || text(api::error_of(address, answer.status, PATH, &answer.body));
            match answer.status {
                StatusCode::OK => break serde_json::from_slice(&answer.body).map_err(|_| error())?,
                StatusCode::CONFLICT if now() - began < patience && !api::is_inside_node() => {
                    progress.show(&format!("waiting: {}", error()))
                }
                StatusCode::NOT_FOUND => {
                    return Err(format!("{address} runs an earlier release, or is not a FlockMQ node"));
                }
                _ => return Err(error()),
            }
            tokio::time::sleep(BEAT).await;
        };
        if opened.nodes.is_empty() {
            return Err(UNEXPECTED.to_owned());
        }
        Ok(Self { address: address.to_owned(), opened, patience, beat_at: now(), beats: 0, progress })
    }

    pub(super) fn nodes(&self) -> Range<usize> {
        0..self.opened.nodes.len()
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.opened.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// One warning for each node that has left.
    pub(super) fn warnings(&self) -> Vec<String> {
        let warning = |node: &Member| {
            format!("{} has left the cluster: data that exists only there is not included", node.name)
        };
        self.opened.left.iter().map(warning).collect()
    }

    /// Checks that every node takes the job's nodes for the whole flock.
    pub(super) async fn check_members(&mut self) -> Result<(), String> {
        let ids = self.opened.nodes.iter().filter_map(|node| u128::from_str_radix(&node.id, 16).ok());
        let step = BackupStep::CheckMembers(ids.collect());
        self.ask_all(step).await.map(drop)
    }

    /// Waits until everything that is in transit between the nodes has arrived.
    pub(super) async fn settle(&mut self) -> Result<(), String> {
        // A node may pass on what reaches it in the first round: to a moved session, or to another member of a group.
        self.ask_all(BackupStep::Settle).await?;
        self.ask_all(BackupStep::Settle).await.map(drop)
    }

    pub(super) async fn ask_all(&mut self, step: BackupStep) -> Result<Vec<BackupReply>, String> {
        let mut replies = Vec::new();
        for node in self.nodes() {
            replies.push(self.ask(node, step.clone()).await?);
        }
        Ok(replies)
    }

    /// Like [`Job::ask`], for a step that was added after 0.3.0. Returns `None` if the node does not know it.
    pub(super) async fn ask_if_known(
        &mut self,
        node: usize,
        step: ImportStep,
    ) -> Result<Option<BackupReply>, String> {
        match self.ask(node, BackupStep::Import(step)).await {
            Err(error) if released::lacks_backup_step(&error) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// Has a node take a step, and waits while the node does.
    pub(super) async fn ask(&mut self, node: usize, mut step: BackupStep) -> Result<BackupReply, String> {
        let (began, mut pause) = (now(), PAUSE_MIN);
        loop {
            let reason = match self.send(node, &step).await? {
                BackupReply::Waiting(reason) => format!("{}: {reason}", self.opened.nodes[node].name),
                reply => return Ok(reply),
            };
            if self.patience.max(BEAT) <= now() - began {
                return Err(format!("{reason}; gave up after {}", humantime::format_duration(self.patience)));
            }
            step = match step {
                BackupStep::Export(_) => BackupStep::Export(ExportStep::ReadMore),
                BackupStep::Import(ImportStep::Write(_)) => {
                    BackupStep::Import(ImportStep::Write(Blob::default()))
                }
                step => step,
            };
            self.beat(|| format!("waiting for {reason}")).await?;
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Shows the progress and keeps the job open on all nodes, if that is due. Every long loop calls this.
    pub(super) async fn beat(&mut self, line: impl FnOnce() -> String) -> Result<(), String> {
        if now() < self.beat_at + BEAT {
            return Ok(());
        }
        self.beats += 1;
        let is_shown = !api::is_inside_node();
        if is_shown && io::stderr().is_terminal() {
            self.progress.show(&line());
        } else if is_shown && self.beats.is_multiple_of(BEATS_PER_LOG_LINE) {
            complain(&line());
        }
        for node in self.nodes() {
            self.send(node, &BackupStep::KeepAlive).await?;
        }
        self.beat_at = now();
        Ok(())
    }

    async fn send(&self, node: usize, step: &BackupStep) -> Result<BackupReply, String> {
        let Member { id, name } = &self.opened.nodes[node];
        let path = format!("{PATH}/{}/{id}", self.opened.id);
        let body = format!(r#"{{"step":"{}"}}"#, BASE64_STANDARD.encode(step.encode()?));
        let answer =
            api::ask(REQUEST_TIME_MAX, &self.address, Method::PUT, &path, body).await.map_err(text)?;
        match answer.status {
            StatusCode::OK => BackupReply::decode(&answer.body),
            status => {
                Err(format!("{name}: {}", text(api::error_of(&self.address, status, PATH, &answer.body))))
            }
        }
    }
}

fn text(failure: Failure) -> String {
    match failure {
        Failure::Message(text) => text,
        Failure::OutputClosed => "the output is closed".to_owned(),
    }
}
