//! The node's counters and gauges, and their text form for Prometheus.
//!
//! Names and units are part of the outside contract. Handles are kept as fields, so that counting is one
//! atomic add; a `Family` is looked up only for labels that come from outside the code. A metric that one crate uses
//! stands in that crate's `counters.rs`, so that a new one rebuilds nothing below it.

mod backlogs;
mod catalog;
mod compat;
mod drop_reason;
mod ledger;
mod level;
mod spans;
mod tls;
mod traffic;

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;

pub use backlogs::BacklogMetrics;
use catalog::Catalog;
pub use compat::{CopiesMetrics, RaftMetrics, ReleasedMetrics};
pub use drop_reason::{DROP_REASONS, DropReason};
pub use ledger::{Account, Arrival, Departure, Ledger, PageReport, Place};
pub use level::{Fullness, Level};
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
pub use prometheus_client::metrics::counter::Counter;
pub use prometheus_client::metrics::family::Family;
pub use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Metric;
pub use spans::{Spans, Traced};
pub use tls::{CertificateLabels, ServerLabel, TlsMetrics};
pub use traffic::TrafficMetrics;

use crate::black_box::BlackBox;
use crate::incidents::Incidents;

/// `{reason="…"}`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct ReasonLabel {
    /// A static string, never untrusted input.
    pub reason: &'static str,
}

/// `{peer="…"}`: a peer's Node Id in short form.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct PeerLabel {
    /// First eight hex digits of the Node Id.
    pub peer: String,
}

/// `{state="…"}`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct StateLabel {
    /// A static string.
    pub state: &'static str,
}

/// `{from="…"}`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct FromLabel {
    /// A static string.
    pub from: &'static str,
}

/// `{kind="…"}`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct KindLabel {
    /// A static string.
    pub kind: &'static str,
}

/// Makes any text the value of a label. The metrics library writes these unescaped.
#[must_use]
pub fn label_value(text: &str) -> String {
    flockmq_mqtt::visible::visible(text).replace('\\', "/").replace('"', "'")
}

/// The metrics of one node. The fields are those that several crates use; each crate registers its own beside them.
#[derive(Debug)]
pub struct Metrics {
    catalog: Mutex<Catalog>,
    released: ReleasedMetrics,
    /// Per-client records of the incidents that are counted here.
    pub incidents: Incidents,
    /// The steps of the last messages.
    pub black_box: BlackBox,
    /// The messages that get OpenTelemetry spans.
    pub spans: Spans,
    extension: OnceLock<Box<dyn Any + Send + Sync>>,
    /// The state of the certificates.
    pub tls: TlsMetrics,
    /// Slow subscribers.
    pub backlogs: BacklogMetrics,
    /// Packets by QoS, and the latency of deliveries.
    pub traffic: TrafficMetrics,
    /// Connected MQTT clients.
    pub connections: Gauge,
    /// CONNECTs that were accepted.
    pub connects: Counter,
    /// Network connections refused or closed before an accepted CONNECT, by reason.
    pub connections_refused: Family<ReasonLabel, Counter>,
    /// Network connections that listeners have accepted, whatever became of them.
    pub sockets: Counter,
    /// Sessions, connected or not.
    pub sessions: Gauge,
    /// Copies queued for this node's clients, excluding those in flight.
    pub queued: Level,
    /// Size of the queued copies, as `mqtt.max_queue_bytes` counts it.
    pub queued_bytes: Level,
    /// The part of that size held in memory. The rest is only on disk.
    pub queued_memory_bytes: Gauge,
    /// Bytes buffered for the sockets of slow clients.
    pub outbox_bytes: Level,
    /// Entries (filter, share group, class, node) of the replicated route table, own ones included.
    pub routes: Gauge,
    /// Bytes read from clients.
    pub bytes_received: Counter,
    /// Bytes written to clients.
    pub bytes_sent: Counter,
    /// Packets of every type from clients.
    pub packets_received: Counter,
    /// Packets of every type for clients, as they go to their sockets.
    pub packets_sent: Counter,
    /// Bytes of the payloads of `messages_received`.
    pub payload_bytes_received: Counter,
    /// Bytes of the payloads of PUBLISH packets for clients, as they go to their sockets.
    pub payload_bytes_sent: Counter,
    /// Pauses of rate-limited clients, by the limit reached.
    pub throttled: Family<ReasonLabel, Counter>,
    /// Total duration of those pauses, over all clients.
    pub throttled_seconds: Counter<f64, AtomicU64>,
    /// Retained messages of other nodes that the limits of this one left no room for.
    pub retained_refused: Counter,
    /// Delayed messages on this node.
    pub delayed: Gauge,
    /// PUBLISH packets accepted from clients of this node.
    pub messages_received: Counter,
    /// Message copies handed to clients of this node.
    pub messages_delivered: Counter,
    /// Copies forwarded to peers.
    pub messages_forwarded: Counter,
    /// Copies that arrived from peers.
    pub messages_from_peers: Counter,
    dropped: [Counter; DROP_REASONS.len()],
    /// The accounting of all message copies.
    pub ledger: Ledger,
    /// Time that clients waited for peers before their CONNACK, in seconds.
    pub takeover_seconds: Histogram,
}

impl Metrics {
    /// All metrics at zero.
    #[must_use]
    pub fn new() -> Self {
        let mut catalog = Catalog::new();
        let by_reason: Family<ReasonLabel, Counter> = catalog.register(
            "messages_dropped",
            "Messages removed without delivery, once per recipient. Label: `reason`",
        );
        let takeover_seconds = Histogram::new(exponential_buckets(0.000_5, 4.0, 8));
        catalog.register_handle(
            "takeover_seconds",
            "Time that CONNECTs waited for peers and for their session",
            takeover_seconds.clone(),
        );
        catalog.register_handle(
            "log_lines_dropped",
            "Lines that did not reach the log or stderr",
            crate::logs::LINES_DROPPED.clone(),
        );
        Self {
            incidents: Incidents::default(),
            black_box: BlackBox::default(),
            ledger: Ledger::new(&mut catalog),
            spans: Spans::new(&mut catalog),
            tls: TlsMetrics::new(&mut catalog),
            extension: OnceLock::new(),
            backlogs: BacklogMetrics::new(&mut catalog),
            traffic: TrafficMetrics::new(&mut catalog),
            connections: catalog.register("connections", "Connected MQTT clients"),
            connects: catalog.register("connects", "Accepted CONNECTs"),
            connections_refused: catalog.register(
                "connections_refused", "Connections closed before a CONNECT was accepted. Label: `reason`",
            ),
            sockets: catalog.register("sockets", "Accepted network connections, whatever their outcome"),
            sessions: catalog.register("sessions", "Sessions, online or offline"),
            queued: Level::of(
                catalog.register("queued_messages", "Queue depth: messages in client queues, excluding those in flight"),
            ),
            queued_bytes: Level::of(
                catalog.register("queued_bytes", "Size of the queued messages, as counted for `mqtt.max_queue_bytes`"),
            ),
            queued_memory_bytes: catalog.register(
                "queued_memory_bytes", "Queue memory, with 128 bytes of overhead per message; excludes messages on disk only",
            ),
            outbox_bytes: Level::of(
                catalog.register(
                    "outbox_bytes", "Bytes in the send buffers of slow clients, at most `sessions.max_outbox_memory`",
                ),
            ),
            routes: catalog.register("routes", "Entries in the route table, including this node's"),
            bytes_received: catalog.register("bytes_received", "Bytes read from clients"),
            bytes_sent: catalog.register("bytes_sent", "Bytes written to clients"),
            packets_received: catalog.register("packets_received", "MQTT packets of every type from clients"),
            packets_sent: catalog.register("packets_sent", "MQTT packets of every type to clients"),
            payload_bytes_received: catalog
                .register("payload_bytes_received", "Payload bytes from clients"),
            payload_bytes_sent: catalog
                .register("payload_bytes_sent", "Payload bytes to clients"),
            throttled: catalog.register("throttled",
                "Times that backpressure slowed a publisher down. The reason is `messages` \
                 (`mqtt.max_message_rate`), `bytes` (`mqtt.max_byte_rate`), `link` (a peer fell behind), `standby` \
                 (a standby fell behind), `store` (the disk was too slow), `memory` (a large packet did not fit), \
                 `route` (a peer had not yet confirmed the client's own subscription) or `pause` (a retained \
                 message was held for a second after the node had stalled). Label: `reason`"),
            throttled_seconds: catalog.register(
                "throttled_seconds", "Total time for which publishers were paused",
            ),
            retained_refused: catalog.register(
                "retained_refused",
                "Arrivals of peers' retained messages that exceeded this node's `[retained]` limits; in `fetch` \
                 mode, messages that a new subscription had no room for",
            ),
            delayed: catalog.register("delayed", "Pending delayed messages (`$delayed/…`)"),
            messages_received: catalog.register("messages_received", "PUBLISH packets accepted from clients of this node"),
            messages_delivered: catalog.register("messages_delivered", "Deliveries to clients of this node"),
            messages_forwarded: catalog.register("messages_forwarded", "Messages for peers, once per peer, including those still queued"),
            messages_from_peers: catalog
                .register("messages_from_peers", "Messages that arrived from peers"),
            dropped: DROP_REASONS.map(|(_, reason)| by_reason.get_or_create(&ReasonLabel { reason }).clone()),
            takeover_seconds,
            released: ReleasedMetrics::new(&mut catalog),
            catalog: Mutex::new(catalog),
        }
    }

    /// Returns a handle of the metric with this name, which lacks the prefix `flockmq_`. The first call registers it.
    /// The standard names, which begin with `process_`, get no prefix.
    ///
    /// # Panics
    /// The name belongs to a metric of another type.
    pub fn register<M: Metric + Clone + Default>(&self, name: &'static str, help: &str) -> M {
        self.catalog.lock().register(name, help)
    }

    /// All registered metrics, including those with labels that have no sample yet.
    #[doc(hidden)]
    #[must_use]
    pub fn descriptions(&self) -> Vec<catalog::Description> {
        self.catalog.lock().descriptions()
    }

    /// The counter of one drop reason.
    #[must_use]
    pub fn dropped(&self, reason: DropReason) -> &Counter {
        &self.dropped[reason as usize]
    }

    /// Copies dropped for whatever reason.
    #[must_use]
    pub fn dropped_in_all(&self) -> u64 {
        self.dropped.iter().map(Counter::get).sum()
    }

    /// The Prometheus text form.
    ///
    /// # Errors
    /// Never in practice: only when formatting into a `String` fails.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        let catalog = self.catalog.lock();
        encode_registry(&mut text, &catalog.registry)?;
        encode_registry(&mut text, &catalog.process)?;
        encode_eof(&mut text)?;
        Ok(text)
    }

    /// Encodes in the Prometheus text format 0.0.4, where a counter's metadata uses its sample name, with
    /// `_total`.
    ///
    /// # Errors
    /// As for `encode`.
    pub fn encode_plain(&self) -> Result<String, std::fmt::Error> {
        let text = self.encode()?;
        let mut plain = String::with_capacity(text.len());
        let counters: BTreeSet<&str> =
            text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
        for line in text.lines() {
            let comment = line.strip_prefix("# ").and_then(|rest| {
                let (word, rest) = rest.split_once(' ')?;
                let (name, rest) = rest.split_once(' ')?;
                Some((word, name, rest))
            });
            match comment {
                Some(("HELP" | "TYPE", name, rest)) if counters.contains(name) => {
                    let word = &line[2..6];
                    writeln!(plain, "# {word} {name}_total {rest}")?;
                }
                Some(("UNIT", ..)) => {}
                None if line == "# EOF" => {}
                Some(_) | None => writeln!(plain, "{line}")?,
            }
        }
        Ok(plain)
    }

    /// The one recorder of a higher crate, for code that has no other handle of its node. The first call creates it.
    ///
    /// # Panics
    /// An earlier call has asked for another type.
    #[doc(hidden)]
    pub fn extension<T: Any + Default + Send + Sync>(&self) -> &T {
        let extension = self.extension.get_or_init(|| Box::new(T::default()));
        extension.downcast_ref().expect("a node's metrics have extensions of two types")
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_older_text_format_has_the_same_values_under_the_same_names() {
        let metrics = Metrics::new();
        metrics.connects.inc();
        let (open, plain) = (metrics.encode().unwrap(), metrics.encode_plain().unwrap());
        let values = |text: &str| -> Vec<String> {
            text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
        };
        assert_eq!(values(&open), values(&plain));
        assert!(
            plain.contains("# TYPE flockmq_connects_total counter\nflockmq_connects_total 1\n"),
            "{plain}"
        );
        assert!(plain.contains("# TYPE flockmq_connections gauge\n"));
        assert!(!plain.contains("# EOF") && !plain.contains("# UNIT"));
    }

    #[test]
    fn a_metric_that_is_registered_twice_is_one_metric() {
        let metrics = Metrics::new();
        for _ in 0..2 {
            metrics.register::<Counter>("storage_commits", "Commits").inc();
        }
        let text = metrics.encode().unwrap();
        let samples: Vec<&str> =
            text.lines().filter(|line| line.starts_with("flockmq_storage_commits")).collect();
        assert_eq!(samples, ["flockmq_storage_commits_total 2"]);
        #[expect(deprecated, reason = "the released field must show the same count")]
        let released = metrics.storage_commits.get();
        assert_eq!(released, 2);
    }

    #[test]
    fn every_drop_reason_has_its_own_counter() {
        let metrics = Metrics::new();
        for (n, (reason, _)) in DROP_REASONS.iter().enumerate() {
            assert_eq!(*reason as usize, n, "{reason:?} stands at its own place in the table");
            metrics.dropped(*reason).inc_by(n as u64 + 1);
        }
        let text = metrics.encode().unwrap();
        for (n, (_, name)) in DROP_REASONS.iter().enumerate() {
            let line = format!("flockmq_messages_dropped_total{{reason=\"{name}\"}} {}", n + 1);
            assert!(text.contains(&line), "{line} in {text}");
        }
    }
}
