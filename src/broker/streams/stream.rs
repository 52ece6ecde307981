//! A stream as any node sees it: its requests go to the log here, or to the peer that has the session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use flockmq_cluster::NodeId;
use flockmq_runtime::metrics::{Counter, Gauge};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::index::{Outline, Seek};
use super::log::StreamLog;
use super::segment::{Segment, append};
use crate::capture::{Capture, WorkerAddress};
use crate::clients::Clients;
use crate::context::Context;
use crate::events::STREAM_MARK;

/// The time after which an unchanged outline is sent again.
const POLL: Duration = Duration::from_secs(1);
/// The most that one answer has beyond its first segment.
pub(super) const READ_BYTES_MAX: usize = 1 << 20;

/// One stream's name, counters and log.
pub(super) struct Stream {
    pub(super) name: String,
    pub(super) context: Context,
    pub(super) clients: Arc<Clients>,
    pub(super) capture: Arc<Capture>,
    pub(super) address: WorkerAddress,
    /// Set while the stream's worker runs on this node.
    pub(super) log: ArcSwapOption<StreamLog>,
    /// The keeper's limit on the stream's bytes, or the size of a queue that it has yet to index; 0 if unknown.
    pub(super) size: AtomicUsize,
    pub(super) counters: StreamCounters,
    /// The peer that has answered last. Readers stay with it while two sessions of the stream have yet to merge.
    answerer: Mutex<Option<NodeId>>,
    /// Whether the last request for segments has timed out, so that the next may take as long as a large message needs.
    is_slow: AtomicBool,
}

pub(super) struct StreamCounters {
    pub(super) readers: Gauge,
    pub(super) stored: Counter,
    pub(super) removed: Counter,
    pub(super) replayed: Counter,
    pub(super) missed: Counter,
}

/// A question for the node that has the stream. Peers exchange it, so variants are only appended.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum StreamRequest {
    /// The outline, once it has another digest.
    Changed(Option<u64>),
    /// The outline, once it has all messages that were accepted before.
    Settled,
    /// The segments from the sought one on, within so many bytes.
    Segments(Seek, usize),
}

impl StreamRequest {
    fn patience(self) -> Duration {
        match self {
            Self::Changed(_) | Self::Settled => 3 * POLL,
            // A segment may be as large as the largest message.
            Self::Segments(..) => 30 * POLL,
        }
    }
}

impl Stream {
    /// Returns `None` if the name is not one level of a topic.
    pub(super) fn new(
        name: &str,
        context: &Context,
        clients: &Arc<Clients>,
        capture: &Arc<Capture>,
    ) -> Option<Self> {
        let (all, label) = (&context.counters, [("stream", name.to_owned())]);
        Some(Self {
            name: name.to_owned(),
            context: context.clone(),
            clients: Arc::clone(clients),
            capture: Arc::clone(capture),
            address: WorkerAddress::new(&bridge_name(name), 0)?,
            log: ArcSwapOption::empty(),
            size: AtomicUsize::new(0),
            answerer: Mutex::default(),
            is_slow: AtomicBool::new(false),
            counters: StreamCounters {
                readers: all.stream_readers.get_or_create(&label).clone(),
                stored: all.stream_stored.get_or_create(&label).clone(),
                removed: all.stream_removed.get_or_create(&label).clone(),
                replayed: all.stream_replayed.get_or_create(&label).clone(),
                missed: all.stream_missed.get_or_create(&label).clone(),
            },
        })
    }

    /// The reachable peers that have a session of the stream.
    pub(super) fn holders(&self) -> Vec<NodeId> {
        let mut holders = self.capture.queues.holders(&self.address.queue);
        holders.retain(|peer| self.context.cluster.as_ref().is_some_and(|it| it.queries().can_ask(*peer)));
        holders
    }

    /// Makes a request for the outline. Returns `None` if the stream cannot be read now.
    pub(super) async fn outline(&self, request: StreamRequest) -> Option<Arc<Outline>> {
        postcard::from_bytes(&self.ask(request).await?).ok().map(Arc::new)
    }

    /// Reads as [`StreamLog::segments`] does, at whichever node.
    pub(super) async fn segments(&self, seek: Seek, bytes_max: usize) -> Option<Vec<Segment>> {
        if let Some(log) = self.log.load_full() {
            return log.segments(seek, bytes_max).await;
        }
        let request = StreamRequest::Segments(seek, bytes_max);
        // An answer is lost without notice if the peer's own connection is just being made.
        let patience = if self.is_slow.load(Ordering::Relaxed) { request.patience() } else { 3 * POLL };
        let answer = timeout(patience, self.ask(request)).await;
        self.is_slow.store(answer.is_err(), Ordering::Relaxed);
        let mut bytes = Bytes::from(answer.ok()??);
        let segments = std::iter::from_fn(|| Segment::take(&mut bytes)).map(|it| it.detached()).collect();
        bytes.is_empty().then_some(segments)
    }

    async fn ask(&self, request: StreamRequest) -> Option<Vec<u8>> {
        if self.log.load().is_some() {
            return self.answer(request).await;
        }
        let (queries, mut body) = (self.context.cluster.as_ref()?.queries(), Vec::new());
        append(&mut body, &(request, &self.name));
        let holders = self.holders();
        let answerer = self.answerer.lock().filter(|it| holders.contains(it));
        for peer in answerer.map_or(holders, |it| vec![it]) {
            if let Ok(Some(answer)) =
                timeout(request.patience(), queries.ask_broker(peer, body.clone())).await
            {
                *self.answerer.lock() = Some(peer);
                return Some(answer);
            }
        }
        None
    }

    /// Answers from the log on this node.
    pub(super) async fn answer(&self, request: StreamRequest) -> Option<Vec<u8>> {
        let (log, mut out) = (self.log.load_full()?, Vec::new());
        let answering = async move {
            match request {
                StreamRequest::Changed(known) => append(&mut out, &*log.changed(known, POLL).await?),
                StreamRequest::Settled => append(&mut out, &*log.settled().await?),
                StreamRequest::Segments(seek, bytes_max) => {
                    let segments = log.segments(seek, bytes_max.min(READ_BYTES_MAX)).await?;
                    segments.iter().for_each(|it| it.encode(&mut out));
                }
            }
            Some(out)
        };
        timeout(request.patience(), answering).await.ok()?
    }
}

/// The name of a stream among the bridges.
pub(super) fn bridge_name(stream: &str) -> String {
    [STREAM_MARK, stream].concat()
}
