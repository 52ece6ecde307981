//! The node's `$SYS` topics: the names that other brokers use, plus cluster topics.
//!
//! Values are text, stored as retained messages on this node and republished when they change. They are never
//! forwarded to peers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{Publication, Tag};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::metrics::Metrics;
use parking_lot::Mutex;

use super::load::Load;
use crate::capture::Publisher;
use crate::clients::Burst;
use crate::context::Context;
use crate::publish::{DelayedMessages, FanOut};
use crate::retained::Retained;

/// State kept between two updates of `$SYS`.
#[derive(Debug)]
struct SysHistory {
    started: Instant,
    published: Option<Instant>,
    connected_max: i64,
    loads: [Load; LOADS.len()],
}

/// Reads a count that only grows.
type Count = fn(&Metrics) -> u64;

/// The counters that have load averages, with their names under `$SYS/broker/load/`.
const LOADS: [(&str, Count); 9] = [
    ("sockets", |metrics| metrics.sockets.get()),
    ("connections", |metrics| metrics.connects.get()),
    ("publish/received", |metrics| metrics.messages_received.get()),
    ("publish/sent", |metrics| metrics.messages_delivered.get()),
    ("publish/dropped", Metrics::dropped_in_all),
    ("bytes/received", |metrics| metrics.bytes_received.get()),
    ("bytes/sent", |metrics| metrics.bytes_sent.get()),
    ("messages/received", |metrics| metrics.packets_received.get()),
    ("messages/sent", |metrics| metrics.packets_sent.get()),
];

impl SysHistory {
    fn new(now: Instant) -> Self {
        Self { started: now, published: None, connected_max: 0, loads: [Load::default(); LOADS.len()] }
    }

    /// Returns the values that depend on earlier updates, if an update is due at `now`.
    fn take(&mut self, now: Instant, interval: Duration, metrics: &Metrics) -> Option<Vec<(String, String)>> {
        let is_due = self.published.is_none_or(|at| now.saturating_duration_since(at) >= interval);
        if interval.is_zero() || !is_due {
            return None;
        }
        let elapsed = now.saturating_duration_since(self.published.unwrap_or(self.started));
        self.published = Some(now);
        self.connected_max = self.connected_max.max(metrics.connections.get());
        let uptime = now.saturating_duration_since(self.started);
        let mut values = vec![
            ("$SYS/broker/uptime".to_owned(), format!("{} seconds", uptime.as_secs())),
            ("$SYS/broker/clients/maximum".to_owned(), self.connected_max.to_string()),
        ];
        for ((name, count), load) in LOADS.iter().zip(&mut self.loads) {
            load.update(count(metrics), elapsed);
            for ((span, _), average) in Load::SPANS.iter().zip(load.per_minute()) {
                values.push((format!("$SYS/broker/load/{name}/{span}"), format!("{average:.2}")));
            }
        }
        Some(values)
    }
}

/// Publishes the `$SYS` topics.
pub(crate) struct SysTopics {
    context: Context,
    retained: Arc<Retained>,
    fan_out: Arc<FanOut>,
    delayed: Arc<DelayedMessages>,
    interval: Duration,
    /// Set at the first tick.
    history: Mutex<Option<SysHistory>>,
}

impl SysTopics {
    pub(crate) fn new(
        context: &Context,
        retained: &Arc<Retained>,
        fan_out: &Arc<FanOut>,
        delayed: &Arc<DelayedMessages>,
        interval: Duration,
    ) -> Self {
        Self {
            context: context.clone(),
            retained: Arc::clone(retained),
            fan_out: Arc::clone(fan_out),
            delayed: Arc::clone(delayed),
            interval,
            history: Mutex::default(),
        }
    }

    /// Publishes the values if it is time.
    pub(crate) fn on_tick(&self, now: Instant, burst: &mut Burst) {
        let due = {
            let mut sys = self.history.lock();
            let sys = sys.get_or_insert_with(|| SysHistory::new(now));
            sys.take(now, self.interval, &self.context.metrics)
        };
        let Some(mut values) = due else { return };
        values.extend(self.sys_values());
        for (topic, value) in values {
            self.publish_sys_value(now, &topic, &value, burst);
        }
    }

    fn publish_sys_value(&self, now: Instant, topic: &str, value: &str, burst: &mut Burst) {
        // A node's name may contain characters that are invalid in a topic.
        let Ok(topic) = TopicRef::parse(topic) else { return };
        let publication = Publication {
            topic,
            payload: value.as_bytes(),
            qos: Qos::AtMostOnce,
            retain: true,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        };
        if !self.retained.changes(&publication) {
            return;
        }
        self.retained.retain(now, &publication);
        self.fan_out.tap.on_published(now, &publication);
        self.fan_out.publish_here(now, &publication, burst);
        if self.fan_out.capture.is_on() {
            self.fan_out.capture.on_published(now, &publication, Publisher::Absent(None), burst);
        }
    }

    /// Returns the number of queued, retained and delayed messages, and their bytes as counted by the limits.
    fn kept_messages(&self) -> (i64, i64) {
        let Context { metrics, counters, .. } = &self.context;
        let others = self.retained.bytes() + self.delayed.bytes();
        let count = metrics.queued.get() + counters.retained.get() + metrics.delayed.get();
        (count, metrics.queued_bytes.get() + others as i64)
    }

    fn sys_values(&self) -> Vec<(String, String)> {
        let Context { metrics, counters, .. } = &self.context;
        let (connected, sessions) = (metrics.connections.get(), metrics.sessions.get());
        let version = format!("flockmq {}", env!("CARGO_PKG_VERSION"));
        let mut values = vec![("$SYS/broker/version".to_owned(), version)];
        let (kept, kept_bytes) = self.kept_messages();
        let numbers: [(&str, i64); 21] = [
            ("clients/connected", connected),
            ("clients/disconnected", sessions - connected),
            // The older names of the two before, which monitoring still reads.
            ("clients/active", connected),
            ("clients/inactive", sessions - connected),
            ("clients/total", sessions),
            ("clients/expired", counters.sessions_expired.get().cast_signed()),
            ("subscriptions/count", counters.subscriptions.get()),
            ("shared_subscriptions/count", counters.shared_subscriptions.get()),
            ("retained messages/count", counters.retained.get()),
            ("store/messages/count", kept),
            ("store/messages/bytes", kept_bytes),
            // The older name of the count.
            ("messages/stored", kept),
            // Packets of every type, by the names that other brokers use.
            ("messages/received", metrics.packets_received.get().cast_signed()),
            ("messages/sent", metrics.packets_sent.get().cast_signed()),
            ("publish/bytes/received", metrics.payload_bytes_received.get().cast_signed()),
            ("publish/bytes/sent", metrics.payload_bytes_sent.get().cast_signed()),
            ("publish/messages/received", metrics.messages_received.get().cast_signed()),
            ("publish/messages/sent", metrics.messages_delivered.get().cast_signed()),
            ("publish/messages/dropped", metrics.dropped_in_all().cast_signed()),
            ("bytes/received", metrics.bytes_received.get().cast_signed()),
            ("bytes/sent", metrics.bytes_sent.get().cast_signed()),
        ];
        values.extend(numbers.iter().map(|(name, value)| (format!("$SYS/broker/{name}"), value.to_string())));
        if let Some(cluster) = &self.context.cluster {
            let status = cluster.admin().status();
            let live = status.nodes.iter().filter(|node| node.state == "live").count();
            values.push(("$SYS/cluster/name".to_owned(), status.cluster.clone()));
            values.push(("$SYS/cluster/nodes/known".to_owned(), status.nodes.len().to_string()));
            values.push(("$SYS/cluster/nodes/live".to_owned(), live.to_string()));
            values.push(("$SYS/cluster/converged".to_owned(), status.converged.to_string()));
            let suspected = status.partition_suspected.to_string();
            values.push(("$SYS/cluster/partition_suspected".to_owned(), suspected));
            values.push(("$SYS/cluster/routes".to_owned(), metrics.routes.get().to_string()));
            let states = status
                .nodes
                .iter()
                .map(|node| (format!("$SYS/cluster/node/{}/state", node.name), node.state.to_owned()));
            values.extend(states);
        }
        values
    }
}
