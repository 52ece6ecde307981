//! Batches of encoded frames, and the window of those that were sent and are not acknowledged.

use std::collections::VecDeque;
use std::ops::{AddAssign, SubAssign};

use bytes::Bytes;

/// A batch is closed at this size, so that an acknowledgement frees memory soon. It fits into one record of the link,
/// and so into one write.
const BATCH_BYTES: usize = 63 * 1_024;
/// A batch that outgrows this size gets its whole buffer at once.
const SMALL_BATCH_BYTES: usize = BATCH_BYTES / 4;

/// The peer acknowledged a frame that it was never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("acknowledged a frame that was never sent")]
pub(crate) struct NeverSent;

/// The amounts that some frames count towards the limits of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) frames: u64,
    /// Volatile frames that count as lost messages if they are dropped.
    pub(super) messages: usize,
    pub(super) volatile_bytes: usize,
    /// The part of `volatile_bytes` that answers requests for retained messages.
    pub(super) answer_bytes: usize,
    pub(super) durable_bytes: usize,
}

impl AddAssign for Load {
    fn add_assign(&mut self, other: Self) {
        self.frames += other.frames;
        self.messages += other.messages;
        self.volatile_bytes += other.volatile_bytes;
        self.answer_bytes += other.answer_bytes;
        self.durable_bytes += other.durable_bytes;
    }
}

impl SubAssign for Load {
    fn sub_assign(&mut self, other: Self) {
        self.frames -= other.frames;
        self.messages -= other.messages;
        self.volatile_bytes -= other.volatile_bytes;
        self.answer_bytes -= other.answer_bytes;
        self.durable_bytes -= other.durable_bytes;
    }
}

/// The frames of neighbouring entries, written to the link in one piece.
#[derive(Debug)]
pub(super) struct Batch {
    /// The number of the first entry.
    pub(super) first: u64,
    pub(super) bytes: Vec<u8>,
    pub(super) load: Load,
}

impl Batch {
    pub(super) fn new(first: u64) -> Self {
        Self { first, bytes: Vec::new(), load: Load::default() }
    }

    /// Whether this many more bytes fit. An empty batch takes any number.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        self.bytes.is_empty() || self.bytes.len() + bytes <= BATCH_BYTES
    }

    /// Makes room for a frame of `len` bytes, and if possible for all of `bytes_coming`, so that growing copies little.
    #[inline]
    pub(super) fn reserve(&mut self, len: usize, bytes_coming: usize) {
        let used = self.bytes.len();
        if self.bytes.capacity() < used + len {
            let wanted = used + bytes_coming.max(used);
            let is_busy = 0 < used && SMALL_BATCH_BYTES < used + bytes_coming;
            let capacity = if is_busy { BATCH_BYTES } else { wanted.min(BATCH_BYTES) };
            self.bytes.reserve_exact(capacity.max(used + len) - used);
        }
    }

    pub(super) fn append(&mut self, other: Self) {
        if self.bytes.is_empty() {
            self.bytes = other.bytes;
        } else {
            self.bytes.extend_from_slice(&other.bytes);
        }
        self.load += other.load;
    }
}

/// The batches in flight. Frames carry no sequence number and both ends count them, so a new connection must
/// repeat these bytes exactly.
#[derive(Debug, Default)]
pub(super) struct Window {
    batches: VecDeque<SentBatch>,
    /// Number of batches that the current connection has taken.
    taken: usize,
    /// Every frame up to this sequence number was acknowledged or dropped.
    acked: u64,
}

#[derive(Debug)]
struct SentBatch {
    /// The number of the first entry.
    first: u64,
    /// The sequence number of the last frame.
    last_seq: u64,
    bytes: Bytes,
    load: Load,
}

impl Window {
    /// Gives the batch's frames the next sequence numbers.
    pub(super) fn push(&mut self, Batch { first, bytes, load }: Batch) {
        let last_seq = self.last_seq() + load.frames;
        self.batches.push_back(SentBatch { first, last_seq, bytes: bytes.into(), load });
    }

    /// The next batch that the current connection has not taken.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        let bytes = self.batches.get(self.taken)?.bytes.clone();
        self.taken += 1;
        Some(bytes)
    }

    /// Frees every batch whose last frame is at most `through`, and returns their load.
    pub(super) fn on_ack(&mut self, through: u64) -> Result<Load, NeverSent> {
        if self.taken.checked_sub(1).map_or(self.acked, |at| self.batches[at].last_seq) < through {
            return Err(NeverSent);
        }
        let mut freed = Load::default();
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.last_seq <= through) {
            self.acked = batch.last_seq;
            self.taken -= 1;
            freed += batch.load;
        }
        Ok(freed)
    }

    /// Starts a new connection. Returns the sequence number of its first frame.
    pub(super) fn rewind(&mut self) -> u64 {
        self.taken = 0;
        self.acked + 1
    }

    /// Drops all batches. Their sequence numbers are not used again.
    pub(super) fn clear(&mut self) {
        *self = Self { acked: self.last_seq(), ..Self::default() };
    }

    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The sequence number of the last frame that was sent.
    pub(super) fn last_seq(&self) -> u64 {
        self.batches.back().map_or(self.acked, |batch| batch.last_seq)
    }

    /// The number of the oldest entry in flight.
    pub(super) fn first(&self) -> Option<u64> {
        self.batches.front().map(|batch| batch.first)
    }

    /// Size of the oldest batch.
    pub(super) fn first_bytes(&self) -> usize {
        self.batches.front().map_or(0, |batch| batch.bytes.len())
    }

    /// The sequence number of the oldest frame that the current connection has sent without an acknowledgement.
    pub(super) fn awaited(&self) -> Option<u64> {
        (0 < self.taken).then_some(self.acked + 1)
    }
}
