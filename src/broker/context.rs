//! The handles that every feature of the broker needs: metrics, cluster and store. Knows no feature.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use flockmq_cluster::{self as cluster, Cluster, RaftDriver, Stamp};
use flockmq_mqtt::codec::PublishProperties;
use flockmq_mqtt::message::{MessageId, Publication, Step, Tag};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::metrics::Traced;
use flockmq_runtime::metrics::{DropReason, Metrics};
use flockmq_runtime::workers::{Event, EventKind, WORKER_PREFIX};
use flockmq_storage::{self as storage, Store, Ticket, Turn};
use tokio::sync::Notify;

use super::long_queues::LongQueues;
use super::unacknowledged::Unacknowledged;
use crate::backup_watch::BackupWatch;
use crate::counters::BrokerMetrics;
use crate::event_queue::EventQueue;
use crate::events::{content_of, is_of_worker};

/// The node's metrics, cluster and store. Each feature has a clone.
#[derive(Clone)]
pub(super) struct Context {
    pub(super) metrics: Arc<Metrics>,
    pub(super) counters: Arc<BrokerMetrics>,
    /// The events that bridges want. Clients reach the queue through `metrics`, which saves each a pointer.
    pub(super) events: Arc<EventQueue>,
    pub(super) backup_watch: Arc<BackupWatch>,
    /// Notified when a worker's queue or dead-letter queue arrives from another node, or is merged with one.
    pub(super) worker_session_arrived: Arc<Notify>,
    /// The ticket of the last [`Context::note_unrepeatable`].
    unrepeatable: Arc<AtomicU64>,
    /// `None` on a node that stands alone.
    pub(super) cluster: Option<Arc<Cluster>>,
    /// The store of what must outlive the process, on a disk or at standbys; `None` if there is neither.
    pub(super) store: Option<Arc<Store>>,
}

/// Node-wide state that sessions update. They reach it through the metrics, which are their only handle to the node.
#[derive(Default)]
pub(crate) struct Recorders {
    pub(crate) events: Arc<EventQueue>,
    pub(crate) long_queues: Arc<LongQueues>,
    pub(crate) unacknowledged: Unacknowledged,
}

impl Context {
    pub(super) fn new(
        metrics: Arc<Metrics>,
        cluster: Option<Arc<Cluster>>,
        store: Option<Arc<Store>>,
    ) -> Self {
        Self {
            counters: Arc::new(BrokerMetrics::new(&metrics)),
            events: Arc::clone(&metrics.extension::<Recorders>().events),
            backup_watch: Arc::default(),
            worker_session_arrived: Arc::default(),
            unrepeatable: Arc::default(),
            metrics,
            cluster,
            store,
        }
    }

    /// Notes that a session, or a part of one, has come from another node.
    pub(super) fn on_session_arrived(&self, client: &ClientId) {
        self.backup_watch.on_arrived(client);
        if client.as_str().starts_with(WORKER_PREFIX) {
            self.worker_session_arrived.notify_waiters();
        }
    }

    /// The store, if it is on a disk.
    pub(super) fn disk(&self) -> Option<&Arc<Store>> {
        self.store.as_ref().filter(|store| store.has_disk())
    }

    /// Whether the store's contents would outlive the process now.
    pub(super) fn is_outlived(&self) -> bool {
        self.disk().is_some() || self.cluster.as_ref().is_some_and(|it| 1 < it.standby().status().present)
    }

    /// The driver of Raft mode, while the flock keeps that mode's promises.
    pub(super) fn strict(&self) -> Option<&RaftDriver> {
        self.cluster.as_ref()?.raft().filter(|raft| raft.lease().is_needed())
    }

    /// Whether clients and subscriptions are refused now, for lack of a Raft lease or of a majority.
    pub(super) fn lacks_lease(&self) -> bool {
        self.is_fenced() || self.strict().is_some_and(|raft| raft.lease().is_missing())
    }

    /// The cause of such a refusal, for logs and metrics.
    pub(super) fn isolation_cause(&self) -> &'static str {
        if self.strict().is_some() { "no_lease" } else { "no_majority" }
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.context().is_fenced())
    }

    /// Whether no bridge or stream may run on this node now.
    pub(super) fn holds_workers(&self) -> bool {
        self.lacks_lease() || self.backup_watch.is_closed()
    }

    /// Begins a transaction: all writes until the guard is dropped are committed together. Must not be called
    /// with a lock held.
    pub(super) fn transaction(&self) -> Option<Turn<'_>> {
        self.store.as_ref().map(|store| store.turn())
    }

    /// Returns the ticket that acknowledgements of the current transaction must wait for.
    pub(super) fn ticket(&self) -> Ticket {
        self.store.as_ref().map_or(Ticket::default(), |store| store.ticket())
    }

    /// Notes that this node cannot settle with an adopter that lacks the current transaction.
    pub(super) fn note_unrepeatable(&self) {
        self.unrepeatable.fetch_max(self.ticket().number(), Ordering::AcqRel);
    }

    pub(super) fn has_unrepeatable_after(&self, batch: u64) -> bool {
        batch < self.unrepeatable.load(Ordering::Acquire)
    }

    /// Whether this node takes no input, because it may have been adopted during a pause.
    pub(super) fn is_frozen(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.context().is_frozen())
    }

    pub(super) async fn thawed(&self) {
        if let Some(cluster) = self.cluster.as_ref().filter(|_| self.is_frozen()) {
            cluster.context().thawed().await;
        }
    }

    /// Drops `held` once the current transaction is on disk.
    pub(super) fn drop_when_written(&self, held: impl Send + 'static) {
        if let Some(store) = &self.store {
            store.on_written(self.ticket(), Box::new(move || drop(held)));
        }
    }

    pub(super) fn stamp(&self) -> Option<Stamp> {
        self.cluster.as_ref().map(|cluster| cluster.context().stamp())
    }

    /// Records a step of a message in the black box, and returns the message with its tag. A message without an id
    /// keeps its tag or gets a new one.
    #[inline]
    pub(super) fn record<'a>(
        &self,
        now: Instant,
        id: Option<MessageId>,
        step: Step,
        publication: &Publication<'a>,
    ) -> Publication<'a> {
        if step.is_drop() {
            self.emit_dropped(now, step, publication);
        }
        if !self.metrics.black_box.is_on() {
            return Publication { tag: Tag::NONE, ..*publication };
        }
        let tag = id.map_or(publication.tag, MessageId::tag);
        let tag = self.metrics.black_box.record(now, tag, step, &publication.summary());
        if self.metrics.spans.is_on() && !publication.properties.is_empty() {
            self.report_trace_context(now, tag, step, publication);
        }
        Publication { tag, ..*publication }
    }

    /// Counts and records a message that is not published.
    pub(super) fn drop_message(&self, now: Instant, publication: &Publication<'_>, reason: DropReason) {
        self.metrics.dropped(reason).inc();
        self.record(now, None, reason.step(), publication);
    }

    /// Like [`Context::record`] for accepted or received messages with consecutive ids that differ only in these
    /// payloads. Returns the first tag.
    #[inline]
    pub(super) fn record_run<'a>(
        &self,
        now: Instant,
        first: Option<MessageId>,
        step: Step,
        publication: &Publication<'_>,
        payloads: impl ExactSizeIterator<Item = &'a [u8]>,
    ) -> Tag {
        let black_box = &self.metrics.black_box;
        if !black_box.is_on() {
            return Tag::NONE;
        }
        let (first, summary) = (first.map_or(publication.tag, MessageId::tag), publication.summary());
        if publication.properties.is_empty() || !self.metrics.spans.is_on() {
            return black_box.record_run(now, first, step, &summary, payloads);
        }
        let payloads: Vec<&[u8]> = payloads.collect();
        let first = black_box.record_run(now, first, step, &summary, payloads.iter().copied());
        for (number, payload) in (0..).zip(payloads) {
            self.report_trace_context(
                now,
                first.plus(number),
                step,
                &Publication { payload, ..*publication },
            );
        }
        first
    }

    /// Raises the event of a message that is not published.
    #[cold]
    fn emit_dropped(&self, now: Instant, step: Step, publication: &Publication<'_>) {
        if publication.publisher.is_some_and(is_of_worker) {
            return;
        }
        self.events.emit(EventKind::MessageDropped, Some(publication.topic.as_str()), || Event {
            client_id: publication.publisher.map(str::to_owned),
            message: Some(content_of(now, publication)),
            reason: Some(step.name().to_owned()),
            ..Event::default()
        });
    }

    /// Reports a message with the User Property `traceparent` to the exporter of spans.
    #[cold]
    fn report_trace_context(&self, at: Instant, tag: Tag, step: Step, publication: &Publication<'_>) {
        /// W3C Trace Context lets a longer value be dropped.
        const VALUE_BYTES_MAX: usize = 512;
        let Ok(properties) = PublishProperties::from_forwarded(publication.properties) else { return };
        let value = |name: &str| {
            let found =
                properties.user.iter().find(|(key, value)| *key == name && value.len() <= VALUE_BYTES_MAX);
            found.map(|(_, value)| value.to_owned())
        };
        let Some(parent) = value("traceparent") else { return };
        self.metrics.spans.add(Traced {
            at,
            tag,
            step,
            parent,
            state: value("tracestate").unwrap_or_default(),
            topic: publication.topic.as_str().to_owned(),
            publisher: publication.publisher.map(str::to_owned),
            size: publication.payload.len(),
        });
    }

    /// Counts and records copies that are dropped outside a session. `receiver` is a client or a shared subscription.
    pub(super) fn drop_copies(
        &self,
        receiver: &str,
        tags: impl IntoIterator<Item = Tag>,
        reason: DropReason,
    ) {
        let (counter, step) = (self.metrics.dropped(reason), reason.step());
        let steps = tags.into_iter().inspect(|_| _ = counter.inc()).map(|tag| (tag, step)).collect();
        self.metrics.black_box.record_for_client(receiver, &steps);
    }

    /// Counts messages published by clients or over HTTP.
    pub(super) fn count_received(&self, messages: u64, payload_bytes: u64) {
        self.metrics.messages_received.inc_by(messages);
        self.metrics.payload_bytes_received.inc_by(payload_bytes);
    }

    /// Whether the disk hangs, and another node can take the persistent sessions.
    pub(crate) fn sheds_sessions(&self) -> bool {
        self.store.as_ref().is_some_and(|store| store.is_stuck())
            && self.cluster.as_ref().is_some_and(|cluster| !cluster.membership().heirs().is_empty())
    }
}

pub(super) fn stored_stamp(stamp: cluster::Stamp) -> storage::Stamp {
    storage::Stamp { time: stamp.time, node: stamp.node.as_u128() }
}
