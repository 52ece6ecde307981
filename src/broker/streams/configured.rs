//! The configured streams. Each is a bridge with one worker, so it is placed, copied, adopted and drained like one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flockmq_cluster::{Answer, PeerState, QueryHandler, QueryMethod, RemoteQuery};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::workers::{
    BoxFuture, Bridge, Event, EventKind, QueueDrop, Selection, WorkerSession, WorkerSettings, WorkerStatus,
};

use super::feed::{Feed, spawn};
use super::keeper::Keeper;
use super::settings::{Retention, StreamSettings};
use super::stream::{Stream, StreamRequest, bridge_name};
use super::table::StreamTable;
use crate::clients::readers::digest;
use crate::clients::{Attached, STREAM_QUEUE_MAX};

/// The time that a worker waits after another node's has taken its session.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// One stream under one configuration. Its feed outlasts a reload.
pub(super) struct ConfiguredStream {
    pub(super) settings: StreamSettings,
    /// The limits by this node's configuration. The stream may have higher ones.
    pub(super) retention: Retention,
    pub(super) feed: Arc<Feed>,
    worker: WorkerSettings,
}

/// The answerer of peers' requests. The cluster keeps it, so it must not keep the cluster.
pub(super) struct PeerRequests(pub(super) std::sync::Weak<StreamTable>);

impl ConfiguredStream {
    pub(super) fn new(settings: StreamSettings, retention: Retention, feed: Arc<Feed>) -> Self {
        let StreamSettings { name, source, bytes_max, on_subscribe, .. } = &settings;
        let text =
            format!("{} {} {on_subscribe} {}", retention.age_max_us, bytes_max.unwrap_or(0), source.as_str());
        let worker = WorkerSettings {
            name: bridge_name(name),
            kind: "stream",
            workers: 1,
            inflight_max: 0,
            queue_len_max: Some(STREAM_QUEUE_MAX),
            queue_bytes_max: Some(STREAM_QUEUE_MAX),
            queue_drop: QueueDrop::Never,
            queue_qos0: true,
            retry_delay_max: RETRY_DELAY,
            opened_levels: Vec::new(),
            digest: digest(text.bytes()),
        };
        Self { settings, retention, feed, worker }
    }

    /// The age at which readers skip the messages of a segment that begins at this time. It applies once all members
    /// have it, as the keeper's does.
    pub(super) fn age_max_us(&self, first_us: u64) -> u64 {
        let own = self.retention.age_max_us;
        let applies = clock::unix_us() < first_us.saturating_add(own) || self.is_agreed();
        if applies { own } else { u64::MAX }
    }

    /// Whether every member is known to have this configuration. One that is unreachable counts with its last word.
    pub(super) fn is_agreed(&self) -> bool {
        let Stream { context, capture, .. } = &self.feed.stream;
        let Some(cluster) = &context.cluster else { return true };
        let bridges = capture.bridges();
        let Some(bridge) = bridges.iter().find(|it| *it.bridge.settings() == self.worker) else {
            return false;
        };
        let alike = capture.queues.holders(&bridge.version);
        cluster
            .membership()
            .standings()
            .iter()
            .all(|it| it.state == PeerState::Left || alike.contains(&it.id))
    }
}

impl Bridge for ConfiguredStream {
    fn settings(&self) -> &WorkerSettings {
        &self.worker
    }

    fn may_select(&self, kind: EventKind, topic: Option<&str>) -> bool {
        let matches = |topic| TopicRef::parse(topic).is_ok_and(|it| self.settings.source.matches(it));
        kind == EventKind::MessagePublish && topic.is_none_or(matches)
    }

    fn selects(&self, _: &Event) -> (Selection, Option<u64>) {
        (Selection::AtLeastOnce, None)
    }

    fn is_behind(&self, queued: (usize, usize)) -> bool {
        let size = &self.feed.stream.size;
        // A queue that arrives may be larger than this node's limit, and only the keeper learns the stream's own.
        _ = size.try_update(Ordering::Relaxed, Ordering::Relaxed, |known| (known == 0).then_some(queued.1));
        let bytes_max = size.load(Ordering::Relaxed).max(self.retention.bytes_max);
        Retention { bytes_max, ..self.retention }.is_overrun(queued)
    }

    fn run(&self, _: u16, _: Arc<dyn WorkerSession>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let stream = &self.feed.stream;
            if let Some(client) = stream.clients.find(stream.address.client_id()) {
                Keeper::new(self, Attached { generation: client.generation(), client }).run().await;
            }
        })
    }

    fn status(&self, _: u16) -> WorkerStatus {
        let is_connected =
            self.feed.stream.log.load().as_ref().is_some_and(|it| it.outline.borrow().is_some());
        WorkerStatus { is_connected, last_error: None }
    }
}

impl PeerRequests {
    fn read(&self, query: &RemoteQuery) -> Option<(Arc<ConfiguredStream>, StreamRequest, Tasks)> {
        let (table, QueryMethod::Post(body)) = (self.0.upgrade()?, &query.method) else { return None };
        let (request, name) = postcard::from_bytes(body).ok()?;
        Some((table.get(name)?, request, table.tasks.get()?.clone()))
    }
}

impl QueryHandler for PeerRequests {
    fn answer(&self, query: RemoteQuery, reply: Box<dyn FnOnce(Answer) + Send>) {
        const UNAVAILABLE: Answer = Answer { status: 503, body: Vec::new() };
        let Some((configured, request, tasks)) = self.read(&query) else { return reply(UNAVAILABLE) };
        spawn(&tasks, "stream-answer", async move {
            let body = configured.feed.stream.answer(request).await;
            reply(body.map_or(UNAVAILABLE, |body| Answer { status: 200, body }));
        });
    }
}
