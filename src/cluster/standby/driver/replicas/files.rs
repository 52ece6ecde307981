//! Drives the [`ReplicaFile`]s: one task appends their batches, and deletes every segment that no replica needs.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::{now, unix_ms};
use flockmq_runtime::warn;
use futures_util::future::join_all;
use tokio::time::timeout_at;

use super::{Held, Life, Replicas};
use crate::disk::ClusterDisk;
use crate::link::handshake::Hello;
use crate::settings::CopyDurability;
use crate::standby::frame::{DiskReport, FEATURE_REPLICA_FILES};
use crate::standby::replica_file::format::{self, Segment};
use crate::standby::replica_file::{Append, DiskTimeouts, ReplicaFile};

/// The time between the starts of two background writes. It leaves the disk a quarter of the promised second.
const WRITE_INTERVAL: Duration = Duration::from_millis(750);
/// With `copy_durability = "sync"`, a disk counts as hung after this multiple of `cluster.dead_after`. The next standby may
/// have the same kind of SD card, so nothing is gained by giving up early.
const HUNG_FACTOR: u32 = 4;

/// The state of all files at one moment.
struct FileWork {
    needed: BTreeSet<Segment>,
    appends: Vec<Append>,
    has_unwritten: bool,
}

impl Replicas {
    /// The file for a new stream. An older release cannot be asked for another fill, so its file could only grow.
    pub(super) fn new_file(&self, owner: &Hello, stream: u64) -> Option<ReplicaFile> {
        let durability = self.context.settings.copy_durability;
        let is_stored = durability != CopyDurability::Memory
            && self.context.disk.get().is_some()
            && owner.features & FEATURE_REPLICA_FILES != 0;
        let is_sync = durability == CopyDurability::Sync;
        let name = Segment { owner: owner.node, incarnation: owner.incarnation, stream, first: 0, is_sync };
        is_stored.then(|| ReplicaFile::new(name))
    }

    /// Runs until the task is dropped.
    pub(in crate::standby::driver) async fn run_files(&self) {
        let Some(disk) = self.context.disk.get() else { return std::future::pending().await };
        // The restore has reported a directory that cannot be read.
        let listing = disk.list().await.unwrap_or_default();
        let mut on_disk: BTreeSet<Segment> =
            listing.iter().filter_map(|(name, _)| Segment::parse(name)).collect();
        let mut next_write = now();
        loop {
            let FileWork { needed, appends, has_unwritten } = self.file_work(next_write <= now());
            let obsolete: Vec<Segment> =
                on_disk.extract_if(.., |segment| !needed.contains(segment)).collect();
            for segment in obsolete {
                if let Err(error) = disk.remove(&segment.to_string()).await {
                    warn!(file = %segment, %error, "cannot delete the file of a replica");
                }
            }
            if !appends.is_empty() {
                next_write = now() + WRITE_INTERVAL;
                on_disk.extend(appends.iter().map(|append| append.segment));
                join_all(appends.into_iter().map(|append| self.write(&**disk, append))).await;
            } else if has_unwritten {
                _ = timeout_at(next_write.into(), self.files_changed.notified()).await; // Either may bring work.
            } else {
                self.files_changed.notified().await;
            }
        }
    }

    fn file_work(&self, is_due: bool) -> FileWork {
        let state = self.state.lock();
        let files = || state.held.values().filter_map(|held| held.file.as_ref());
        let failing_over = state.failing_over.values().flatten().copied();
        let is_due = is_due || files().any(ReplicaFile::is_urgent);
        FileWork {
            needed: state.held.values().flat_map(Held::segments).chain(failing_over).collect(),
            appends: files().filter(|_| is_due).filter_map(ReplicaFile::next_append).collect(),
            has_unwritten: files().any(ReplicaFile::has_unwritten),
        }
    }

    async fn write(&self, disk: &dyn ClusterDisk, Append { segment, batches }: Append) {
        let through = batches.last().map_or(0, |batch| batch.number);
        let pieces = format::encode(&batches, unix_ms());
        drop(batches);
        let outcome = disk.append(&segment.to_string(), pieces).await;

        let owner = (segment.owner, segment.incarnation);
        let mut all = self.held();
        let Some(held) = all.get_mut(&owner) else { return };
        // The stream may have been replaced, or its file given up, during the write.
        let Some(file) = held.file.as_mut().filter(|file| file.segments().any(|known| known == segment))
        else {
            return;
        };
        let confirmed = file.confirmed(held.through);
        match outcome {
            Ok(()) => file.on_written(segment, through),
            Err(error) => self.give_up_file(now(), owner, file, &error),
        }
        if confirmed != file.confirmed(held.through)
            && let Some(link) = self.context.links.get(segment.owner)
        {
            link.wake_control();
        }
    }

    pub(super) fn give_up_file(
        &self,
        now: Instant,
        owner: Life,
        file: &mut ReplicaFile,
        error: &dyn Display,
    ) {
        if !file.has_failed() {
            warn!(
                owner = self.context.name_of(owner.0),
                %error,
                "cannot store the replica of a node: a power failure of the whole cluster would lose it"
            );
        }
        file.on_failed(now);
        self.files_changed.notify_one();
        self.context.links.wake_control();
    }

    /// Tells the owners whose confirmations wait for the disk, and gives up the files if it hangs.
    pub(super) fn time_writes(&self, now: Instant, ticks: u32) {
        let timeouts = self.disk_timeouts();
        for (owner, held) in self.held().iter_mut() {
            let Some(file) = &mut held.file else { continue };
            let beats = file.sync_beats(timeouts);
            if !file.on_ticks(ticks, timeouts) {
                self.give_up_file(now, *owner, file, &"the disk does not respond");
            } else if beats != file.sync_beats(timeouts) {
                self.context.links.wake_control();
            }
        }
    }

    /// Requests a fill for each file that has grown too long, or was given up a while ago.
    pub(super) fn review_files(&self, now: Instant) {
        for held in self.held().values_mut().filter(|held| held.replica.is_full()) {
            // An owner that waits for the disk replaces this standby instead.
            let Some(file) = held.file.as_mut().filter(|file| !(file.is_sync() && file.has_failed())) else {
                continue;
            };
            let replica_bytes = held.replica.bytes() + held.replica.disk_bytes();
            if file.review(now, held.through, replica_bytes as u64) {
                self.context.links.wake_control();
            }
        }
    }

    /// The report for an owner, without [`DiskReport::misses_sessions`].
    pub(in crate::standby::driver) fn disk_report(&self, owner: Life) -> DiskReport {
        let all = self.held();
        let report = |held: &Held| {
            let file = held.file.as_ref()?;
            let sync_beats = file.sync_beats(self.disk_timeouts());
            let fill_after = file.fill_after();
            Some(DiskReport {
                life: owner.1,
                stream: held.stream,
                fill_after,
                sync_beats,
                misses_sessions: false,
            })
        };
        all.get(&owner).and_then(report).unwrap_or_default()
    }

    /// Drops a replica, but leaves its file for the next start. All nodes may be stopping, and then the owner has found no
    /// other standby. If it does not return, this file is all that remains of its sessions.
    pub(in crate::standby::driver) fn dismiss_but_keep_file(&self, owner: Life) {
        // Declared before the lock, so that a large replica is freed after it.
        let mut _dropped = None;
        let mut all = self.held();
        let Some(held) = all.get_mut(&owner).filter(|held| !held.is_dismissed) else { return };
        let mut dismissed = held.refuse();
        held.is_dismissed = true;
        held.file = dismissed.file.take().filter(|_| dismissed.replica.is_full());
        if let Some(file) = &mut held.file {
            file.on_dismissed(dismissed.through);
        }
        _dropped = Some(dismissed);
        self.files_changed.notify_one();
    }

    /// Whether all files have everything that this node has received.
    pub(in crate::standby::driver) fn are_files_written(&self) -> bool {
        !self.held().values().filter_map(|held| held.file.as_ref()).any(ReplicaFile::has_unwritten)
    }

    /// Deletes the files of a replica whose sessions are in this node's store now.
    pub(in crate::standby::driver) fn release_files(&self, owner: Life) {
        self.state.lock().failing_over.remove(&owner);
        self.files_changed.notify_one();
    }

    fn disk_timeouts(&self) -> DiskTimeouts {
        let settings = &self.context.settings;
        let factor = if settings.copy_durability == CopyDurability::Sync { HUNG_FACTOR } else { 1 };
        DiskTimeouts {
            beat_ticks: settings.ticks(settings.forward_timeout / 4),
            hung_ticks: settings.ticks(settings.dead_after * factor),
        }
    }
}
