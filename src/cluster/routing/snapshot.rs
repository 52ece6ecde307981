//! Splits a route snapshot into frames and reassembles it. Chunks are small, so they do not block the stream
//! for long.

use flockmq_mqtt::log_position::LogPosition;
use lz4_flex::block;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::frame::{ROUTE_LEN_MAX, RouteFrame, WireRoute};
use super::table::{DELTA_BYTES_MAX, Digest, PackedSnapshot, RouteKey, RouteRef, Snapshot, add_hashes};
use crate::frame::{CONTROL_FRAME_LEN_MAX, FrameError, get, write};
use crate::node_id::NodeId;

/// Maximum number of routes in a snapshot.
pub const SNAPSHOT_KEYS_MAX: u64 = 16 * 1_024 * 1_024;

/// Maximum size of a chunk's routes before compression.
const CHUNK_RAW_LEN_MAX: usize = 512 * 1_024;
/// Below this, compression saves nothing worth its time.
const COMPRESS_LEN_MIN: usize = 1_024;
const _: () = assert!(DELTA_BYTES_MAX + ROUTE_LEN_MAX < CHUNK_RAW_LEN_MAX);
const _: () = assert!(CHUNK_RAW_LEN_MAX < CONTROL_FRAME_LEN_MAX);

/// The header that precedes a snapshot's chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotBegin {
    /// The owner of the routes.
    pub owner: NodeId,
    /// The digest of the complete table, used to verify that no chunk is missing.
    pub digest: Digest,
}

/// The sender's progress through the receiver's snapshot when the connection broke.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotResume {
    /// The digest from the snapshot's header.
    pub digest: Digest,
    /// The chunk that comes next.
    pub next: u32,
    /// The hash of the routes received so far. Needed because another snapshot of the same table may order
    /// them differently.
    pub hash: u64,
}

/// Some of a snapshot's routes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The owner of the routes.
    pub owner: NodeId,
    /// Counts the chunks from 0.
    pub index: u32,
    /// The routes.
    pub keys: Vec<RouteKey>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct WireChunk<'a> {
    owner: NodeId,
    index: u32,
    /// 0 when `routes` is not compressed, else its length when decompressed.
    raw_len: u32,
    #[serde(borrow)]
    routes: &'a [u8],
}

impl SnapshotChunk {
    pub(super) fn write(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let keys: Vec<_> = self.keys.iter().map(WireRoute::key).collect();
        let mut raw = Vec::new();
        write(&mut raw, &keys)?;
        if CHUNK_RAW_LEN_MAX < raw.len() {
            return Err(FrameError::Length(raw.len()));
        }
        let mut wire = WireChunk { owner: self.owner, index: self.index, raw_len: 0, routes: &raw };
        let compressed = if COMPRESS_LEN_MIN <= raw.len() { block::compress(&raw) } else { Vec::new() };
        let is_smaller = !compressed.is_empty() && compressed.len() < raw.len();
        if is_smaller {
            wire.raw_len = u32::try_from(raw.len()).map_err(|_| FrameError::Length(raw.len()))?;
            wire.routes = &compressed;
        }
        write(out, &wire)
    }
}

impl WireChunk<'_> {
    pub(super) fn to_chunk(&self) -> Result<SnapshotChunk, FrameError> {
        let raw_len = self.raw_len as usize;
        if CHUNK_RAW_LEN_MAX < raw_len.max(self.routes.len()) {
            return Err(FrameError::Body("chunk too long"));
        }
        let raw;
        let routes = if raw_len == 0 {
            self.routes
        } else {
            raw = block::decompress(self.routes, raw_len).map_err(|_| FrameError::Body("compression"))?;
            if raw.len() != raw_len {
                return Err(FrameError::Body("decompressed length"));
            }
            &raw
        };
        let keys = get::<Vec<WireRoute<'_>>>(routes)?;
        let keys = keys.iter().map(WireRoute::to_key).collect::<Result<_, _>>()?;
        Ok(SnapshotChunk { owner: self.owner, index: self.index, keys })
    }
}

/// Produces a snapshot's frames one at a time, so other frames can be interleaved. Can resume at any chunk.
#[derive(Debug)]
pub struct SnapshotFrames {
    snapshot: PackedSnapshot,
    /// The hash of the routes before each chunk, as far as chunks have been produced.
    hashes: Vec<u64>,
    /// Index of the next frame; 0 is the header.
    next: usize,
}

impl SnapshotFrames {
    /// Starts at the first frame.
    #[must_use]
    pub fn new(snapshot: Snapshot) -> Self {
        let mut packed = PackedSnapshot::new(snapshot.owner, snapshot.digest());
        snapshot.keys.iter().for_each(|key| packed.push(key.borrowed()));
        let mut frames = Self::of_packed(packed);
        // Producing every chunk once lets the caller resume at any of them.
        frames.by_ref().for_each(drop);
        Self { next: 0, ..frames }
    }

    /// Starts at the first frame without looking at the routes. Can resume only after chunks that it has produced.
    pub(super) fn of_packed(snapshot: PackedSnapshot) -> Self {
        Self { snapshot, hashes: vec![0], next: 0 }
    }

    /// The snapshot's position in the route log.
    #[must_use]
    pub fn leads_to(&self) -> LogPosition {
        self.snapshot.digest.position
    }

    /// Resumes where a reconnected receiver left off. Returns false if it was receiving a different snapshot.
    pub fn resume(&mut self, at: SnapshotResume) -> bool {
        let chunk = at.next as usize;
        let is_same = at.digest == self.snapshot.digest && self.hashes.get(chunk) == Some(&at.hash);
        if is_same {
            self.next = 1 + chunk;
        }
        is_same
    }
}

impl Iterator for SnapshotFrames {
    type Item = RouteFrame;

    fn next(&mut self) -> Option<RouteFrame> {
        let owner = self.snapshot.owner;
        let frame = match self.next.checked_sub(1).map(|chunk| (chunk, self.snapshot.blocks.get(chunk..))) {
            None => RouteFrame::SnapshotBegin(SnapshotBegin { owner, digest: self.snapshot.digest }),
            Some((index, Some([block, ..]))) => {
                let keys: Vec<RouteKey> = block.routes().map(RouteRef::to_key).collect();
                if let [before] = self.hashes[index..] {
                    self.hashes.push(add_hashes(before, &keys));
                }
                RouteFrame::SnapshotChunk(SnapshotChunk { owner, index: index as u32, keys })
            }
            Some((_, Some([]))) => RouteFrame::SnapshotEnd { owner },
            Some((_, None)) => return None,
        };
        self.next += 1;
        Some(frame)
    }
}

/// A snapshot being received.
#[derive(Debug)]
pub struct Assembly {
    snapshot: PackedSnapshot,
    next: u32,
    /// The number and the set hash of the routes so far.
    count: u64,
    hash: u64,
}

/// An error in reassembling a snapshot. The pull may be retried, preferably from another peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AssemblyError {
    /// More routes than [`SNAPSHOT_KEYS_MAX`], or than announced.
    #[error("the snapshot has too many routes")]
    TooMany,
    /// A chunk of another snapshot, not the next one, or an empty one.
    #[error("a chunk that does not follow the one before")]
    OutOfOrder,
    /// The routes do not match the digest in the header.
    #[error("the snapshot's digest is not the announced one")]
    Digest,
}

impl Assembly {
    /// Starts from the header. Memory is allocated only as chunks arrive.
    ///
    /// # Errors
    /// The header announces too many routes.
    pub fn new(begin: SnapshotBegin) -> Result<Self, AssemblyError> {
        if SNAPSHOT_KEYS_MAX < begin.digest.count {
            return Err(AssemblyError::TooMany);
        }
        Ok(Self { snapshot: PackedSnapshot::new(begin.owner, begin.digest), next: 0, count: 0, hash: 0 })
    }

    /// The owner of the routes.
    #[must_use]
    pub fn owner(&self) -> NodeId {
        self.snapshot.owner
    }

    /// The progress to report in order to resume on another connection.
    #[must_use]
    pub fn standing(&self) -> SnapshotResume {
        SnapshotResume { digest: self.snapshot.digest, next: self.next, hash: self.hash }
    }

    /// Adds the next chunk.
    ///
    /// # Errors
    /// The chunk is out of order or exceeds the announced count. The assembly must then be discarded.
    pub fn on_chunk(&mut self, chunk: SnapshotChunk) -> Result<(), AssemblyError> {
        // Refuse empty chunks, which make no progress.
        if chunk.owner != self.snapshot.owner || chunk.index != self.next || chunk.keys.is_empty() {
            return Err(AssemblyError::OutOfOrder);
        }
        let count = self.count + chunk.keys.len() as u64;
        if self.snapshot.digest.count < count {
            return Err(AssemblyError::TooMany);
        }
        self.next += 1;
        self.hash = add_hashes(self.hash, &chunk.keys);
        self.count = count;
        chunk.keys.iter().for_each(|key| self.snapshot.push(key.borrowed()));
        Ok(())
    }

    /// Takes the end.
    ///
    /// # Errors
    /// When it is another snapshot's end, or routes are missing or wrong.
    pub fn on_end(self, owner: NodeId) -> Result<Snapshot, AssemblyError> {
        self.finish(owner).map(|snapshot| snapshot.unpack())
    }

    /// Takes the end, and leaves the routes packed.
    pub(super) fn finish(self, owner: NodeId) -> Result<PackedSnapshot, AssemblyError> {
        if owner != self.snapshot.owner {
            return Err(AssemblyError::OutOfOrder);
        }
        let Digest { count, hash, .. } = self.snapshot.digest;
        if (self.count, self.hash) != (count, hash) {
            return Err(AssemblyError::Digest);
        }
        Ok(self.snapshot)
    }
}
