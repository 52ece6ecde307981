//! The outline and the segments that all readers of a stream on one node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::warn;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::cache::SegmentCache;
use super::index::{Outline, Seek};
use super::segment::Segment;
use super::stream::{READ_BYTES_MAX, Stream, StreamRequest};
use crate::clients::Client;

/// The memory for segments that were read.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Most reads at a time. Further readers wait, and mostly find their segment in the cache afterwards.
const READS_MAX: usize = 4;
/// The pause before a stream that could not be read is asked again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The shortest time between two warnings about missed messages.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

/// This node's reading of one stream.
pub(super) struct Feed {
    pub(super) stream: Stream,
    /// The latest outline, while a task follows it for readers.
    followed: Mutex<Option<watch::Sender<Option<Arc<Outline>>>>>,
    cache: Mutex<SegmentCache>,
    reads: Semaphore,
    /// One request for a settled outline serves all callers from before it began.
    settling: Semaphore,
    callers: AtomicU64,
    /// The latest such outline, and the number of callers that it serves.
    settled: Mutex<(u64, Arc<Outline>)>,
    warned_at: Mutex<Option<Instant>>,
}

impl Feed {
    pub(super) fn new(stream: Stream) -> Self {
        Self {
            stream,
            followed: Mutex::default(),
            cache: Mutex::default(),
            reads: Semaphore::new(READS_MAX),
            settling: Semaphore::new(1),
            callers: AtomicU64::new(0),
            settled: Mutex::default(),
            warned_at: Mutex::default(),
        }
    }

    /// Follows the outline for as long as the result is kept.
    pub(super) fn outlines(self: &Arc<Self>, tasks: &Tasks) -> watch::Receiver<Option<Arc<Outline>>> {
        let mut followed = self.followed.lock();
        let sender = followed.get_or_insert_with(|| {
            let sender = watch::Sender::new(None);
            spawn(tasks, "stream-feed", Arc::clone(self).follow(sender.clone()));
            sender
        });
        sender.subscribe()
    }

    async fn follow(self: Arc<Self>, sender: watch::Sender<Option<Arc<Outline>>>) {
        let mut known = None;
        while self.followed.lock().take_if(|it| it.is_closed()).is_none() {
            match self.stream.outline(StreamRequest::Changed(known)).await {
                Some(outline) if known == Some(outline.digest()) => {}
                Some(outline) => {
                    known = Some(outline.digest());
                    sender.send_replace(Some(outline));
                }
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        *self.cache.lock() = SegmentCache::default();
    }

    /// Waits for an outline with all messages that were accepted before the call, however long the stream is away.
    pub(super) async fn settled(&self) -> Arc<Outline> {
        let number = self.callers.fetch_add(1, Ordering::SeqCst) + 1;
        let _permit = self.settling.acquire().await;
        loop {
            let (served, outline) = self.settled.lock().clone();
            if number <= served {
                return outline;
            }
            let callers = self.callers.load(Ordering::SeqCst);
            match self.stream.outline(StreamRequest::Settled).await {
                Some(outline) => *self.settled.lock() = (callers, outline),
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Returns a segment from the sought message on; `None` if there is none, or the stream cannot be read now.
    pub(super) async fn read(&self, seek: Seek) -> Option<Segment> {
        let cached = self.cache.lock().get(seek);
        let mut segment = match cached {
            Some(segment) => segment,
            None => self.fetch(seek).await?,
        };
        segment.consume(|position, it| position < seek.position || it.head.unix_us < seek.since_us);
        Some(segment)
    }

    async fn fetch(&self, seek: Seek) -> Option<Segment> {
        let _permit = self.reads.acquire().await;
        if let Some(segment) = self.cache.lock().get(seek) {
            return Some(segment);
        }
        // The segments that are read ahead for all readers must fit the cache together.
        let readers = usize::try_from(self.stream.counters.readers.get()).unwrap_or(0).max(1);
        let segments =
            self.stream.segments(seek, (CACHE_BYTES_MAX / 2 / readers).min(READ_BYTES_MAX)).await?;
        let mut cache = self.cache.lock();
        segments.iter().for_each(|it| cache.insert(it.clone(), CACHE_BYTES_MAX));
        segments.into_iter().next()
    }

    /// Counts and logs messages that have ended ahead of a reader.
    pub(super) fn on_missed(&self, client: &Client, messages: u64) {
        if messages == 0 {
            return;
        }
        self.stream.counters.missed.inc_by(messages);
        let (now, mut warned_at) = (clock::now(), self.warned_at.lock());
        if warned_at.is_none_or(|at| at + WARNING_PAUSE <= now) {
            *warned_at = Some(now);
            warn!(stream = self.stream.name, client = %client.id(), messages, "a reader missed messages that were \
                 removed before it reached them");
        }
    }
}

/// Starts a task that ends when the node stops.
pub(super) fn spawn(tasks: &Tasks, name: &'static str, task: impl Future<Output: Send> + Send + 'static) {
    let stopping = tasks.stopping().clone();
    tasks.spawn(name, async move { drop(stopping.run_until_cancelled(task).await) });
}
