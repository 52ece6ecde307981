//! Reads replicas back from their files when a node starts and their owners are missing.
//!
//! A restored replica may be behind its owner's disk. So it waits for that owner as long as a start waits for its last
//! peers, and is dropped as soon as the owner has a link. Neither applies to an owner that runs without its store.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{DiskState, QueueStore};
use flockmq_mqtt::session_log::Replica;
use flockmq_runtime::headroom::{Copies, Headroom};
use flockmq_runtime::net::clock;
use flockmq_runtime::{error, info};

use super::{Held, Life, Replicas, is_memory_short};
use crate::disk::ClusterDisk;
use crate::node_id::NodeId;
use crate::standby::driver::startup::MissingOwners;
use crate::standby::failover::timer::FailoverTimer;
use crate::standby::replica_file::format::{DISMISSAL, HEADER_BYTES, Header, Segment};
use crate::standby::room::{Occupant, make_room, spill_longest};

/// The least that one read takes from a file.
const READ_BYTES: usize = 1 << 20;
/// The pause of a restore while the store catches up with the queues that it has spilled, and the most such pauses in a row.
const STORE_PAUSE: Duration = Duration::from_millis(5);
const STORE_PAUSES_MAX: usize = 600;

/// The origin of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::standby::driver) enum Provenance {
    /// This incarnation has received it.
    Stream,
    /// It was read from the disk. `is_complete` if it has all that this node had confirmed.
    File { is_complete: bool },
}

/// The part of a [`Held`] that only a restored replica has.
pub(super) struct Restored {
    pub(super) segments: Vec<Segment>,
    is_complete: bool,
    /// The end of the wait for its owner; `None` if that has lost its store.
    awaited_until: Option<Instant>,
    /// Whether the replica has sessions or spooled messages. Announcing an empty one would keep peers from serving for nothing.
    is_announced: bool,
    announced_at: Option<Instant>,
}

/// The files that a start has found, by owner and stream. Each stream's segments are in order, with their sizes.
#[derive(Default)]
pub(in crate::standby::driver) struct StoredStreams(BTreeMap<(Life, u64), BTreeMap<Segment, u64>>);

impl StoredStreams {
    pub(in crate::standby::driver) fn owners(&self) -> BTreeSet<Life> {
        self.0.keys().map(|(owner, _)| *owner).collect()
    }
}

/// Why a file was not read to its end.
#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error("{0}")]
    Read(#[from] io::Error),
    #[error("it is damaged")]
    Damaged,
    #[error("it ends within a batch, as after a power failure during a write")]
    Truncated,
    #[error("it has a malformed batch")]
    Malformed,
    #[error("it exceeds sessions.max_copy_bytes")]
    TooLarge,
}

impl Replicas {
    pub(in crate::standby::driver) async fn list_files(&self) -> StoredStreams {
        let mut streams = StoredStreams::default();
        let Some(disk) = self.context.disk.get() else { return streams };
        let listing =
            disk.list().await.inspect_err(|error| error!(%error, "cannot list the files of the replicas"));
        for (name, size) in listing.unwrap_or_default() {
            if let Some(segment) = Segment::parse(&name) {
                let stream = ((segment.owner, segment.incarnation), segment.stream);
                streams.0.entry(stream).or_default().insert(segment, size);
            }
        }
        streams
    }

    /// Restores the newest full replica of each of these owners. The other files are deleted when the cluster starts.
    pub(in crate::standby::driver) async fn restore(
        &self,
        streams: StoredStreams,
        mut missing: MissingOwners,
        store: Option<Arc<dyn QueueStore>>,
    ) {
        let Some(disk) = self.context.disk.get().filter(|_| !seeded_bugs::has(Bug::ReplicaNotRestored))
        else {
            return;
        };
        for ((owner, stream), segments) in streams.0.into_iter().rev() {
            if !missing.nodes.contains(&owner.0) {
                continue;
            }
            let others: usize = self.held().values().map(Held::bytes).sum();
            let bytes_max = self.context.settings.copy_bytes_max.saturating_sub(others);
            let mut replay = Replay {
                held: Held::new(stream, true),
                error: None,
                is_dismissed: false,
                bytes_max,
                store: store.as_ref(),
            };
            for (segment, size) in &segments {
                if let Err(error) = replay.read_segment(&**disk, *segment, *size).await {
                    error!(file = %segment, %error, "a replica cannot be read to its end");
                    replay.error = Some(error);
                }
            }
            let Replay { mut held, error, is_dismissed, .. } = replay;
            if !held.replica.is_full() {
                continue;
            }
            let is_sync = segments.keys().all(|segment| segment.is_sync) && !is_dismissed;
            let is_complete = (is_sync && error.is_none()) || seeded_bugs::has(Bug::RestoredReplicaTrusted);
            // An interrupted write was never confirmed. That is likely but not certain, so it is enough to recognise a
            // publisher's duplicates, and not enough for the owner to discard its sessions.
            let is_interrupted = is_sync && matches!(error, Some(RestoreError::Truncated));
            if !is_complete && !is_interrupted {
                held.replica.forget_unreleased();
            }
            info!(
                owner = owner.0.short(),
                sessions = held.replica.sessions(),
                "restored the replica of a missing node"
            );
            let segments = segments.into_keys().collect();
            let awaited_until = (!missing.without_store.contains(&owner.0)).then_some(missing.awaited_until);
            let is_announced = 0 < held.replica.sessions() || held.replica.has_spooled();
            held.restored =
                Some(Restored { segments, is_complete, awaited_until, is_announced, announced_at: None });
            self.held().insert(owner, held);
            missing.nodes.remove(&owner.0);
        }
    }

    pub(in crate::standby::driver) fn provenance(&self, owner: Life) -> Provenance {
        let all = self.held();
        let restored = all.get(&owner).and_then(|held| held.restored.as_ref());
        restored.map_or(Provenance::Stream, |restored| Provenance::File { is_complete: restored.is_complete })
    }

    /// Whether a restored replica still waits for its owner.
    pub(in crate::standby::driver) fn awaits_owner(&self, now: Instant, owner: Life) -> bool {
        let all = self.held();
        all.get(&owner)
            .and_then(|held| held.restored.as_ref())
            .is_some_and(|restored| Some(now) < restored.awaited_until)
    }

    /// The restored replicas, each with its position.
    pub(in crate::standby::driver) fn restored(&self) -> Vec<(NodeId, LogPosition)> {
        let all = self.held();
        all.iter().filter(|(_, held)| held.restored.is_some()).map(position_of).collect()
    }

    /// Those of [`Self::restored`] whose failovers the peers must wait for.
    pub(in crate::standby::driver) fn announced(&self) -> Vec<(NodeId, LogPosition)> {
        let all = self.held();
        let is_announced = |held: &Held| held.restored.as_ref().is_some_and(|restored| restored.is_announced);
        all.iter().filter(|(_, held)| is_announced(held)).map(position_of).collect()
    }

    /// Those of [`Self::announced`] that are due to be announced again.
    pub(in crate::standby::driver) fn take_unannounced(&self, now: Instant) -> Vec<(NodeId, LogPosition)> {
        let period = FailoverTimer::Notice.duration(&self.context.settings);
        let mut due = Vec::new();
        for (owner, held) in self.held().iter_mut() {
            if let Some(restored) = &mut held.restored
                && restored.is_announced
                && restored.announced_at.is_none_or(|at| at + period <= now)
            {
                restored.announced_at = Some(now);
                due.push(position_of((owner, held)));
            }
        }
        due
    }

    /// Drops the restored replica of a node that is back with its own disk.
    pub(in crate::standby::driver) fn discard_restored(&self, node: NodeId) {
        let is_obsolete = |(owner, held): &(&Life, &Held)| {
            owner.0 == node && held.restored.as_ref().is_some_and(|restored| restored.awaited_until.is_some())
        };
        let obsolete: Vec<Life> = self.held().iter().filter(is_obsolete).map(|(owner, _)| *owner).collect();
        for owner in obsolete {
            self.discard(owner);
        }
    }
}

fn position_of((&(owner, incarnation), held): (&Life, &Held)) -> (NodeId, LogPosition) {
    (owner, LogPosition { incarnation, seq: held.through })
}

/// The replay of one stream's segments.
struct Replay<'a> {
    held: Held,
    /// Set if batches behind those of the replica could not be read.
    error: Option<RestoreError>,
    /// The owner has stopped waiting for this file before it ended.
    is_dismissed: bool,
    bytes_max: usize,
    store: Option<&'a Arc<dyn QueueStore>>,
}

impl Replay<'_> {
    async fn read_segment(
        &mut self,
        disk: &dyn ClusterDisk,
        segment: Segment,
        size: u64,
    ) -> Result<(), RestoreError> {
        let mut reader =
            SegmentReader { disk, name: segment.to_string(), offset: 0, size, buffer: Bytes::new() };
        while reader.offset < size {
            let header =
                Header::decode(&reader.take(HEADER_BYTES as u64).await?).ok_or(RestoreError::Damaged)?;
            let batch = reader.take(header.len).await?;
            if !header.matches(&batch) {
                return Err(RestoreError::Damaged);
            }
            if header.number == DISMISSAL {
                self.is_dismissed = true;
                continue;
            }
            if header.before != self.held.through {
                if header.number != segment.first {
                    return Err(RestoreError::Damaged);
                }
                // The segment begins with a fill, so it does not need the earlier ones.
                self.held.replica = Replica::default();
                self.error = None;
            }
            self.apply(header, batch).await.inspect_err(|_| self.held = Held::new(segment.stream, true))?;
        }
        Ok(())
    }

    /// After an error the replica is unusable.
    async fn apply(&mut self, header: Header, batch: Bytes) -> Result<(), RestoreError> {
        let (now, unix_ms) = clock::both();
        let age = Duration::from_millis(unix_ms.saturating_sub(header.unix_ms));
        let batch_bytes = batch.len();
        let replica = &mut self.held.replica;
        let bytes_before = replica.bytes();
        replica.apply(now.checked_sub(age).unwrap_or(now), &batch).map_err(|_| RestoreError::Malformed)?;
        drop(batch);
        self.held.through = header.number;

        let is_memory_short = is_memory_short(batch_bytes);
        if replica.bytes() <= self.bytes_max && !is_memory_short {
            return Ok(());
        }
        let store = self.store.filter(|store| store.disk_state().has_room());
        let mut occupants = [Occupant { replica, may_cut: true, has_grown: true }];
        if let Some(store) = store.filter(|_| is_memory_short) {
            // The store needs several copies of a large message, so the replica must not grow into that memory.
            let store_bytes = batch_bytes.saturating_mul(Copies::STORED.most);
            pause_until(|| Headroom::shared().claim(store_bytes, store_bytes)).await;
            spill_longest(&mut occupants, bytes_before, store);
        }
        if !make_room(now, &mut occupants, self.bytes_max, store).fits {
            return Err(RestoreError::TooLarge);
        }
        pause_until(|| store.is_none_or(|store| store.disk_state() != DiskState::Behind)).await;
        Ok(())
    }
}

/// Gives the store a limited time to catch up.
async fn pause_until(is_ready: impl Fn() -> bool) {
    for _ in 0..STORE_PAUSES_MAX {
        if is_ready() {
            return;
        }
        tokio::time::sleep(STORE_PAUSE).await;
    }
}

/// Reads one file from its start.
struct SegmentReader<'a> {
    disk: &'a dyn ClusterDisk,
    name: String,
    offset: u64,
    size: u64,
    /// The bytes from `offset` that have been read already.
    buffer: Bytes,
}

impl SegmentReader<'_> {
    async fn take(&mut self, len: u64) -> Result<Bytes, RestoreError> {
        let is_in_file = len <= self.size - self.offset;
        let len = usize::try_from(len).ok().filter(|_| is_in_file).ok_or(RestoreError::Truncated)?;
        if self.buffer.len() < len {
            self.buffer = self.disk.read(&self.name, self.offset, len.max(READ_BYTES)).await?.into();
        }
        if self.buffer.len() < len {
            return Err(RestoreError::Damaged);
        }
        self.offset += len as u64;
        Ok(self.buffer.split_to(len))
    }
}
