//! Streams keep the messages of some topics for subscribers that come late. See docs/internals/streams.md.
//!
//! A stream is stored in the queue of a worker's session, and a reader is a cursor in its client's session. Neither has
//! a replication of its own.

mod cache;
mod configured;
mod feed;
mod history;
mod index;
mod keeper;
mod limits;
mod log;
mod offset;
mod reading;
mod report;
mod segment;
mod sending;
mod settings;
mod stream;
mod subscriber;
mod table;
mod twins;

use std::collections::BTreeMap;
use std::sync::Arc;

use configured::{ConfiguredStream, PeerRequests};
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use flockmq_runtime::error;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::workers::Bridge;
pub use history::{StreamHistory, StreamMessage};
pub(crate) use offset::offset_of;
pub use offset::{StreamOffset, StreamOffsetError};
use parking_lot::Mutex;
pub use report::StreamReport;
use settings::Retention;
pub use settings::StreamSettings;
use stream::bridge_name;
use subscriber::StreamSubscriber;
use table::StreamTable;

use super::capture::Capture;
use super::clients::{Attached, Clients};
use super::context::Context;
use super::events::stream_of;
use super::subscribe::SubscribeHandler;
use super::topics::TopicRules;
use super::workers::Workers;

/// The smallest automatic size of a stream.
const AUTO_BYTES_MIN: usize = 1 << 20;

/// This node's part in the streams of the flock.
pub struct Streams {
    context: Context,
    clients: Arc<Clients>,
    topics: Arc<TopicRules>,
    subscribe: Arc<SubscribeHandler>,
    capture: Arc<Capture>,
    workers: Arc<Workers>,
    table: Arc<StreamTable>,
    /// The streams that have gauges of their contents.
    gauged: Mutex<Vec<String>>,
    pub(crate) subscriber: StreamSubscriber,
}

impl Streams {
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        topics: &Arc<TopicRules>,
        subscribe: &Arc<SubscribeHandler>,
        capture: &Arc<Capture>,
        workers: &Arc<Workers>,
    ) -> Self {
        let table = Arc::new(StreamTable::new(context, clients, capture));
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            topics: Arc::clone(topics),
            subscribe: Arc::clone(subscribe),
            capture: Arc::clone(capture),
            workers: Arc::clone(workers),
            subscriber: StreamSubscriber::new(context, topics, &table),
            table,
            gauged: Mutex::default(),
        }
    }

    pub(super) fn start(&self, tasks: &Tasks) {
        self.table.tasks.get_or_init(|| tasks.clone());
        if let Some(cluster) = &self.context.cluster {
            cluster.queries().set_broker(Arc::new(PeerRequests(Arc::downgrade(&self.table))));
        }
    }

    /// Sets the streams, before recovery and at each reload. The messages of one that is left out stay until it is purged.
    pub fn configure(&self, streams: Vec<StreamSettings>) {
        let has_new = streams.iter().any(|it| self.table.get(&it.name).is_none());
        let all: Vec<Arc<ConfiguredStream>> =
            streams.into_iter().filter_map(|it| self.configured(it)).collect();
        let sources = all.iter().map(|it| (it.settings.name.clone(), it.settings.source.clone())).collect();
        self.workers.configure_streams(all.iter().map(|it| Arc::clone(it) as Arc<dyn Bridge>).collect());
        self.table.all.store(Arc::new(all));
        self.topics.streams.set(sources);
        self.table.reloads.send_replace(());
        for client in if has_new { self.clients.connected() } else { Vec::new() } {
            let early = self.topics.streams.early_readers(&client);
            if !early.is_empty() {
                let (_transaction, generation) = (self.context.transaction(), client.generation());
                self.subscribe.make_readers(clock::now(), &Attached { client, generation }, early);
            }
        }
    }

    fn configured(&self, settings: StreamSettings) -> Option<Arc<ConfiguredStream>> {
        let (name, retention) = (settings.name.clone(), Retention::of(&settings, self.auto_bytes()));
        if let Some(known) =
            self.table.get(&name).filter(|it| it.settings == settings && it.retention == retention)
        {
            return Some(known);
        }
        let Some(feed) = self.table.feed(&name) else {
            error!(stream = name, "a stream cannot run: its name is not a single topic level");
            return None;
        };
        Some(Arc::new(ConfiguredStream::new(settings, retention, feed)))
    }

    /// This node's size for a stream with `max_bytes = "auto"`. A node that takes the stream over may hold all of it in memory.
    fn auto_bytes(&self) -> usize {
        let totals = self.clients.settings();
        let own = totals.queue_memory_max / if self.context.disk().is_some() { 1 } else { 4 };
        let is_copied = self.context.cluster.is_some() && 1 < totals.copies;
        own.min(if is_copied { totals.copy_bytes_max / 4 } else { own }).max(AUTO_BYTES_MIN)
    }

    /// The names of the streams that would store a message with this topic.
    #[must_use]
    pub fn storing(&self, topic: &str) -> Vec<String> {
        let Ok(topic) = TopicRef::parse(topic) else { return Vec::new() };
        let streams = self.table.all.load();
        let matching = streams.iter().filter(|it| it.settings.source.matches(topic));
        matching.map(|it| it.settings.name.clone()).collect()
    }

    /// Lists the streams that this node has in its configuration or keeps, by name.
    #[must_use]
    pub fn report(&self) -> Vec<StreamReport> {
        let mut reports = BTreeMap::new();
        for stream in self.table.all.load().iter() {
            let name = &stream.settings.name;
            reports
                .insert(name.clone(), StreamReport::of(stream, self.workers.differing(&bridge_name(name))));
        }
        for worker in self.clients.workers() {
            let Some(name) = stream_of(worker.id().as_str()) else { continue };
            let removed = || StreamReport { name: name.to_owned(), ..StreamReport::default() };
            let report = reports.entry(name.to_owned()).or_insert_with(removed);
            report.node = Some(self.capture.node().to_owned());
            if !report.ready {
                report.bytes = worker.state.lock().session.pending_bytes() as u64;
            }
        }
        reports.into_values().collect()
    }

    /// Whether this node has messages of the stream, and no known configuration names it.
    #[must_use]
    pub fn is_orphaned(&self, report: &StreamReport) -> bool {
        report.node.is_some() && !self.table.is_configured_anywhere(&report.name)
    }

    /// Brings the gauges `flockmq_stream_*` up to date.
    pub fn update_gauges(&self) {
        let (mut gauged, counters) = (self.gauged.lock(), &self.context.counters);
        let gauges = [&counters.stream_messages, &counters.stream_bytes, &counters.stream_oldest_seconds];
        let before = std::mem::take(&mut *gauged);
        for StreamReport { name, messages, bytes, oldest_seconds, .. } in self.report() {
            for (gauge, value) in gauges.iter().zip([messages, bytes, oldest_seconds]) {
                gauge.get_or_create(&[("stream", name.clone())]).set(value as i64);
            }
            gauged.push(name);
        }
        for name in before.iter().filter(|it| !gauged.contains(it)) {
            gauges.iter().for_each(|gauge| _ = gauge.remove(&[("stream", name.clone())]));
        }
    }

    /// Removes all messages of a stream and returns their number, or `None` if it does not run on this node. A stream that
    /// is no longer configured ends, and its messages are not counted.
    pub async fn purge(&self, name: &str) -> Option<u64> {
        match self.table.get(name) {
            Some(configured) => configured.feed.stream.log.load_full()?.purge().await,
            None => self.workers.purge(&bridge_name(name)).await.0.first().map(|_| 0),
        }
    }

    /// Returns the newest messages that match a filter, from the first stream that stores such topics, on whichever node.
    /// Returns `None` if there is no such stream, or it does not answer. No access rule applies.
    pub async fn history(&self, filter: &str, limit: usize) -> Option<StreamHistory> {
        let (filter, streams) = (TopicFilter::parse(filter).ok()?, self.table.all.load_full());
        let stream = streams.iter().find(|it| it.settings.source.overlaps(&filter))?;
        history::search(stream, &filter, limit).await
    }
}
