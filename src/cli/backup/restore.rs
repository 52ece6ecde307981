//! `flockmq backup restore`: reads the file twice, first to check it and the nodes' limits, then to send it.

use std::io::{Read, Seek};
use std::path::Path;
use std::time::Duration;

use flockmq_broker::backup::{
    BackupRecord, BackupReply, BackupStep, Blob, Charge, ImportStep, Moment, NodeCapacity, STEP_BYTES_MAX,
};
use flockmq_runtime::net::clock;

use super::contents::{Contents, Summary};
use super::file::BackupReader;
use super::head_start::HeadStart;
use super::job::{Job, UNEXPECTED};
use super::placement::Placement;
use crate::config::Machine;

/// Most bytes and most records in one step.
const BATCH_BYTES: usize = STEP_BYTES_MAX / 2;
const BATCH_RECORDS: usize = 2_000;

const UNCHANGED: &str = "nothing was changed";
const PARTIAL: &str = "the cluster may have only part of the backup: stop all nodes, empty their data directories, and restore again";
const UNANNOUNCED: &str = "the whole backup was restored: if nodes keep waiting for it, start them without \
     node.wait_for_restore";
const DISORDER: &str = "a record is out of order";

pub(super) async fn run(address: &str, path: &Path, patience: Duration) -> Result<Summary, String> {
    let memory = Machine::here(None).usable_memory();
    let mut file = BackupReader::open(path, memory).map_err(|error| format!("{error}; {UNCHANGED}"))?;
    let mut aftermath = UNCHANGED;
    let restored = Job::run(address, "restore", patience, async |job: &mut Job| {
        let capacities = inspect(job).await?;
        let checked = HeadStart::ask(job).await?;
        let (contents, orphaned) = check(job, &mut file, &capacities, &checked).await?;
        file.rewind()?;
        let stamp = capacities.iter().filter_map(|node| node.stamp).max();
        job.ask_all(BackupStep::Import(ImportStep::Begin(stamp))).await?;
        // The bridges have run during the check, and are stopped now.
        let mut head_start = HeadStart::ask(job).await?;
        aftermath = PARTIAL;
        send(job, &mut file, Placement::new(&capacities, &checked.surveys), &mut head_start).await?;
        let (expired, mut warnings) = finish(job, &capacities).await?;
        aftermath = UNANNOUNCED;
        for node in job.nodes() {
            job.ask_if_known(node, ImportStep::End).await?;
        }
        if 0 < orphaned {
            warnings.push(format!(
                "messages for bridges or workers that are not configured on any node stay queued: {orphaned}; see \
                 flockmq bridges"
            ));
        }
        warnings.extend(head_start.warnings(&job.names()));
        let (bytes, created_ms, nodes) = (file.size, file.created_ms, job.names());
        Ok(Summary { bytes, created_ms, nodes, contents, expired: Some(expired), warnings })
    })
    .await;
    restored.map_err(|error| format!("{error}; {aftermath}"))
}

async fn inspect(job: &mut Job) -> Result<Vec<NodeCapacity>, String> {
    let capacity = |reply| match reply {
        BackupReply::Capacity(capacity) => Ok(*capacity),
        _ => Err(UNEXPECTED.to_owned()),
    };
    job.ask_all(BackupStep::Import(ImportStep::Inspect)).await?.into_iter().map(capacity).collect()
}

/// Reads the whole file without changing anything. Also returns the number of messages that no worker will send.
async fn check(
    job: &mut Job,
    file: &mut BackupReader,
    capacities: &[NodeCapacity],
    head_start: &HeadStart,
) -> Result<(Contents, u64), String> {
    let (mut placement, mut contents) =
        (Placement::new(capacities, &head_start.surveys), Contents::default());
    placement.keep_retained(&head_start.retained);
    while let Some(record) = check_next(file, &mut placement)? {
        contents.add(&record);
        job.beat(|| format!("checking the file: {} %", file.percent())).await?;
    }
    match placement.shortages(&job.names(), file.largest_record()).as_slice() {
        [] => Ok((contents, placement.orphaned)),
        shortages => Err(format!("the backup does not fit the limits: {}", shortages.join(", "))),
    }
}

/// Reads, parses and places the next record.
pub(super) fn check_next(
    file: &mut BackupReader<impl Read + Seek>,
    placement: &mut Placement<'_>,
) -> Result<Option<BackupRecord>, String> {
    let Some(record) = file.next_record()? else {
        return if placement.is_in_session() {
            Err(file.damaged("a session is incomplete"))
        } else {
            Ok(None)
        };
    };
    let (now, unix_ms) = clock::both();
    let charge = record.check(Moment { now, unix_ms }).map_err(|problem| file.damaged(&problem))?;
    placement.place(&record, charge).ok_or_else(|| file.damaged(DISORDER))?;
    Ok(Some(record))
}

/// The records that wait for one node.
#[derive(Clone, Default)]
struct Batch {
    bytes: Vec<u8>,
    records: usize,
}

impl Batch {
    async fn send(&mut self, job: &mut Job, node: usize, percent: u64) -> Result<(), String> {
        for piece in std::mem::take(self).bytes.chunks(BATCH_BYTES + BATCH_BYTES / 2) {
            job.beat(|| format!("restoring: {percent} %")).await?;
            job.ask(node, BackupStep::Import(ImportStep::Write(Blob(piece.to_vec())))).await?;
        }
        Ok(())
    }
}

async fn send(
    job: &mut Job,
    file: &mut BackupReader,
    mut placement: Placement<'_>,
    head_start: &mut HeadStart,
) -> Result<(), String> {
    let (mut batches, mut has_routes) = (vec![Batch::default(); job.nodes().len()], false);
    while let Some(record) = file.next_record()? {
        if head_start.supersedes(&record) {
            continue;
        }
        // These messages may be published at once, so all subscriptions and rules must be in force.
        if !has_routes && matches!(record, BackupRecord::Shared(..) | BackupRecord::Delayed(..)) {
            flush(job, &mut batches, file.percent()).await?;
            has_routes = true;
        }
        for node in placement.place(&record, Charge::default()).ok_or_else(|| file.damaged(DISORDER))? {
            let batch = &mut batches[node];
            record.encode(&mut batch.bytes)?;
            batch.records += 1;
            if BATCH_BYTES <= batch.bytes.len() || BATCH_RECORDS <= batch.records {
                batch.send(job, node, file.percent()).await?;
            }
        }
    }
    flush(job, &mut batches, file.percent()).await
}

async fn flush(job: &mut Job, batches: &mut [Batch], percent: u64) -> Result<(), String> {
    for (node, batch) in batches.iter_mut().enumerate() {
        batch.send(job, node, percent).await?;
    }
    job.settle().await
}

/// Waits for the disks and the copies. Returns the part of the backup that has expired, and warnings.
async fn finish(job: &mut Job, capacities: &[NodeCapacity]) -> Result<(Contents, Vec<String>), String> {
    let (mut expired, mut warnings) = (Contents::default(), job.warnings());
    let is_spread = Placement::new(capacities, &[]).spreads_retained();
    for reply in job.ask_all(BackupStep::Import(ImportStep::Finish(capacities.len()))).await? {
        let BackupReply::Finished(left_out) = reply else { return Err(UNEXPECTED.to_owned()) };
        expired.sessions += left_out.sessions;
        expired.queued += left_out.queued;
        expired.delayed += left_out.delayed;
        expired.retained = left_out.retained + if is_spread { expired.retained } else { 0 };
        expired.bans = left_out.bans;
        let kept = |name| format!("the cluster keeps its own key {name:?} instead of the one in the backup");
        warnings.extend(left_out.keys.into_iter().map(kept));
    }
    if capacities.iter().all(|node| !node.has_disk) {
        warnings.push("no node has a data_dir, so the restored data is only in memory".to_owned());
    }
    Ok((expired, warnings))
}
