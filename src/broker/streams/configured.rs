//! The configured streams. Each is a bridge with one worker, so it is placed, copied, adopted and drained like one.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use flockmq_cluster::{Answer, QueryHandler, QueryMethod, RemoteQuery};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::workers::{
    Bridge, Event, EventKind, QueueDrop, Selection, WorkerSession, WorkerSettings, WorkerStatus,
};

use super::feed::{Feed, spawn};
use super::keeper::Keeper;
use super::settings::{Retention, StreamSettings};
use super::stream::{StreamRequest, bridge_name};
use crate::clients::Attached;
use crate::clients::readers::digest;

/// The room for messages that wait for their positions, beyond which publishers are refused.
const UNSEALED_BYTES_MAX: usize = 64 << 20;
const UNSEALED_MAX: usize = 1 << 20;
/// The time that a worker waits after another node's has taken its session.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The streams of this node's configuration, in its order.
#[derive(Default)]
pub(super) struct StreamTable {
    pub(super) all: ArcSwap<Vec<Arc<ConfiguredStream>>>,
    pub(super) tasks: OnceLock<Tasks>,
}

/// One stream under one configuration. Its feed outlasts a reload.
pub(super) struct ConfiguredStream {
    pub(super) settings: StreamSettings,
    pub(super) retention: Retention,
    pub(super) feed: Arc<Feed>,
    worker: WorkerSettings,
}

/// The answerer of peers' requests. The cluster keeps it, so it must not keep the cluster.
pub(super) struct PeerRequests(pub(super) std::sync::Weak<StreamTable>);

impl StreamTable {
    pub(super) fn get(&self, name: &str) -> Option<Arc<ConfiguredStream>> {
        self.all.load().iter().find(|it| it.settings.name == name).cloned()
    }
}

impl ConfiguredStream {
    pub(super) fn new(settings: StreamSettings, retention: Retention, feed: Arc<Feed>) -> Self {
        let StreamSettings { name, source, bytes_max, on_subscribe, .. } = &settings;
        let text =
            format!("{} {} {on_subscribe} {}", retention.age_max_us, bytes_max.unwrap_or(0), source.as_str());
        // Merged sessions have every segment several times, until the keeper has indexed them.
        let merged_bytes = retention.bytes_max.saturating_mul(3);
        let worker = WorkerSettings {
            name: bridge_name(name),
            kind: "stream",
            workers: 1,
            inflight_max: 0,
            queue_len_max: Some(UNSEALED_MAX + merged_bytes / retention.segment_bytes() * 2),
            queue_bytes_max: Some(merged_bytes.saturating_add(UNSEALED_BYTES_MAX)),
            queue_drop: QueueDrop::Never,
            queue_qos0: true,
            retry_delay_max: RETRY_DELAY,
            opened_levels: Vec::new(),
            digest: digest(text.bytes()),
        };
        Self { settings, retention, feed, worker }
    }
}

#[async_trait]
impl Bridge for ConfiguredStream {
    fn settings(&self) -> &WorkerSettings {
        &self.worker
    }

    fn may_select(&self, kind: EventKind, topic: Option<&str>) -> bool {
        let matches = |topic| TopicRef::parse(topic).is_ok_and(|it| self.settings.source.matches(it));
        kind == EventKind::MessagePublish && topic.is_none_or(matches)
    }

    fn selects(&self, _: &Event) -> Selection {
        Selection::AtLeastOnce
    }

    async fn run(&self, _: u16, _: Arc<dyn WorkerSession>) {
        let stream = &self.feed.stream;
        if let Some(client) = stream.clients.find(stream.address.client_id()) {
            Keeper::new(stream, Attached { generation: client.generation(), client }, self.retention)
                .run()
                .await;
        }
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
