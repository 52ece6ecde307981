//! The bounded ring of chunks. Each thread writes to a chunk of its own; sealed chunks are read without a lock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};

use super::chunk::{CHUNK_BYTES, CHUNK_MESSAGES_MAX, Chunk};
use super::encoder::Encoder;

/// Further threads share these.
const SHARDS: usize = 32;
/// Messages kept beyond the limit. One chunk of each shard may begin before the horizon.
const SPARE_MESSAGES: usize = SHARDS * CHUNK_MESSAGES_MAX;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS;
}

/// The limits of a ring.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

/// The lock of a shard is taken before that of the sealed chunks.
#[derive(Debug, Default)]
pub(super) struct Ring {
    shards: [Padded; SHARDS],
    sealed: Mutex<Sealed>,
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Padded(Mutex<Shard>);

/// The state of the threads that share one chunk.
#[derive(Debug, Default)]
pub(super) struct Shard {
    pub(super) open: Encoder,
    /// The time of the last message, also as the ring counts it. The messages of a burst share their time.
    pub(super) last_time: Option<(Instant, u64)>,
    /// The number of messages that were tagged here.
    tagged: u64,
}

#[derive(Debug, Default)]
struct Sealed {
    limits: Limits,
    chunks: VecDeque<Arc<Chunk>>,
    bytes: usize,
    messages: usize,
    /// The numbers of chunks that were ever begun, and ever evicted.
    begun: u64,
    evicted: u64,
    /// The time after the last record of any evicted chunk. Earlier records are ignored, since their later steps may be gone.
    horizon: u64,
    /// The buffer of an evicted chunk, for the next one.
    spare: Vec<u8>,
}

/// The contents of a ring at one moment.
pub(super) struct View {
    /// The sealed chunks in the order of sealing, then copies of the open ones.
    pub(super) chunks: Vec<Arc<Chunk>>,
    /// The numbers of chunks that were ever sealed, and ever evicted.
    pub(super) sealed: u64,
    pub(super) evicted: u64,
    pub(super) horizon: u64,
}

impl Shard {
    /// The first of `count` consecutive numbers that no other call on any shard gets.
    pub(super) fn take_numbers(&mut self, count: usize) -> u64 {
        let first = self.tagged + 1;
        self.tagged += count as u64;
        (SHARD.with(|shard| *shard) as u64) << 48 | first
    }
}

impl Ring {
    /// Locks this thread's shard.
    #[inline]
    pub(super) fn shard(&self) -> MutexGuard<'_, Shard> {
        self.shards[SHARD.with(|shard| *shard)].0.lock()
    }

    /// The shard's open chunk, with room for a record whose names and payload have this size.
    #[inline]
    pub(super) fn room<'a>(&self, shard: &'a mut Shard, bytes: usize) -> &'a mut Encoder {
        if !shard.open.fits(bytes) {
            self.seal(&mut shard.open, bytes);
        }
        &mut shard.open
    }

    /// Seals a copy of the open chunk, whose own buffer thus stays in the processor's cache. Writing records straight to
    /// the ring's memory would wait for a cache miss at every unlock.
    #[cold]
    fn seal(&self, open: &mut Encoder, next_bytes: usize) {
        let spare = std::mem::take(&mut self.sealed.lock().spare);
        let full = (!open.chunk.bytes.is_empty()).then(|| open.chunk.copy_into(spare));
        let mut sealed = self.sealed.lock();
        if let Some(full) = full {
            sealed.bytes += full.bytes.capacity();
            sealed.messages += full.messages;
            sealed.chunks.push_back(Arc::new(full));
        }
        let used = sealed.evict().and_then(Arc::into_inner).map(|chunk| chunk.bytes);
        sealed.spare = used.filter(|bytes| bytes.capacity() == CHUNK_BYTES).unwrap_or_default();
        sealed.begun += 1;
        open.begin(sealed.begun, next_bytes);
    }

    pub(super) fn set_limits(&self, limits: Limits) {
        let mut sealed = self.sealed.lock();
        sealed.limits = limits;
        sealed.evict();
    }

    /// Forgets all records; `now` becomes the horizon.
    pub(super) fn clear(&self, now: u64) {
        self.shards.iter().for_each(|shard| shard.0.lock().open = Encoder::default());
        let mut sealed = self.sealed.lock();
        sealed.evicted += sealed.chunks.len() as u64;
        (sealed.bytes, sealed.messages, sealed.horizon) = (0, 0, now);
        let chunks = std::mem::take(&mut sealed.chunks);
        drop(sealed);
        drop(chunks);
    }

    /// The time since which no record is missing.
    pub(super) fn horizon(&self) -> u64 {
        self.sealed.lock().horizon
    }

    /// The memory of the sealed chunks.
    pub(super) fn bytes(&self) -> usize {
        self.sealed.lock().bytes
    }

    /// Takes the contents, without the first `skipped` chunks that were ever sealed.
    pub(super) fn view(&self, skipped: u64) -> View {
        // A chunk that is sealed between these two steps is seen twice. In the other order it would be missed.
        let mut open: Vec<Chunk> =
            self.shards.iter().map(|shard| shard.0.lock().open.chunk.clone()).collect();
        let sealed = self.sealed.lock();
        let from = usize::try_from(skipped.saturating_sub(sealed.evicted)).unwrap_or(usize::MAX);
        let mut chunks: Vec<Arc<Chunk>> = sealed.chunks.iter().skip(from).cloned().collect();
        let (evicted, horizon) = (sealed.evicted, sealed.horizon);
        let count = evicted + sealed.chunks.len() as u64;
        drop(sealed);
        open.retain(|open| !open.bytes.is_empty() && chunks.iter().all(|chunk| chunk.number != open.number));
        chunks.extend(open.into_iter().map(Arc::new));
        View { chunks, sealed: count, evicted, horizon }
    }
}

impl Sealed {
    /// Evicts the chunks beyond the limits, and returns the last of them.
    fn evict(&mut self) -> Option<Arc<Chunk>> {
        let mut last = None;
        let messages_max = self.limits.messages.saturating_add(SPARE_MESSAGES);
        while let Some(chunk) = self.chunks.pop_front_if(|oldest| {
            self.limits.bytes < self.bytes || messages_max <= self.messages - oldest.messages
        }) {
            self.bytes -= chunk.bytes.capacity();
            self.messages -= chunk.messages;
            self.evicted += 1;
            self.horizon = self.horizon.max(chunk.last + 1);
            last = Some(chunk);
        }
        last
    }
}
