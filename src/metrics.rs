//! The node's counters and gauges, and their text form for Prometheus.
//!
//! Names and units are part of the outside contract. Handles are kept as fields, so that counting is one
//! atomic add; a `Family` is looked up only for labels that come from outside the code.

mod backlogs;
mod copies;
mod drop_reason;
mod ledger;
mod level;
mod raft;
mod spans;
mod tls;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

pub use backlogs::BacklogMetrics;
pub use copies::CopiesMetrics;
pub use drop_reason::{DROP_REASONS, DropReason};
pub use ledger::{Account, Arrival, Departure, Ledger, PageReport, Place};
pub use level::{Fullness, Level};
pub use raft::RaftMetrics;
pub use spans::{Spans, Traced};
pub use tls::{CertificateLabels, ServerLabel, TlsMetrics};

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

/// All metrics of one node.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    /// Per-client records of the incidents that are counted here.
    pub incidents: Incidents,
    /// The steps of the last messages.
    pub black_box: BlackBox,
    /// The messages that get OpenTelemetry spans.
    pub spans: Spans,
    /// The state of the certificates.
    pub tls: TlsMetrics,
    /// Standbys and adoptions.
    pub copies: CopiesMetrics,
    /// Slow subscribers.
    pub backlogs: BacklogMetrics,
    /// Raft mode.
    pub raft: RaftMetrics,
    /// Connected MQTT clients.
    pub connections: Gauge,
    /// CONNECTs that were accepted.
    pub connects: Counter,
    /// Network connections refused or closed before an accepted CONNECT, by reason.
    pub connections_refused: Family<ReasonLabel, Counter>,
    /// Network connections that listeners have accepted, whatever became of them.
    pub sockets: Counter,
    /// Connections delayed by a listener's connect rate limit.
    pub connections_delayed: Counter,
    /// Network connections closed because of what the client sent, by reason code name.
    pub protocol_errors: Family<ReasonLabel, Counter>,
    /// Sessions, connected or not.
    pub sessions: Gauge,
    /// Sessions that expired before their client reconnected.
    pub sessions_expired: Counter,
    /// Subscriptions of all sessions on this node.
    pub subscriptions: Gauge,
    /// The shared ones among them.
    pub shared_subscriptions: Gauge,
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
    /// Rewritten or automatic Topic Filters that could not be granted to a client, by the kind of rule.
    pub filters_refused: Family<ReasonLabel, Counter>,
    /// HTTP requests that were refused for their credentials, by reason.
    pub http_logins_refused: Family<ReasonLabel, Counter>,
    /// Commits to the data directory.
    pub storage_commits: Counter,
    /// Keys that they wrote or removed.
    pub storage_writes: Counter,
    /// Failed commits; each is retried.
    pub storage_errors: Counter,
    /// 1 while the disk is failing or nearly full, otherwise 0.
    pub storage_failing: Gauge,
    /// Changes that are not in the data directory yet.
    pub storage_waiting: Gauge,
    /// The memory that they take, in bytes.
    pub storage_waiting_bytes: Gauge,
    /// Retained messages stored on this node.
    pub retained: Gauge,
    /// Size of the retained messages in bytes.
    pub retained_bytes: Gauge,
    /// The part of that size held in memory.
    pub retained_memory_bytes: Gauge,
    /// Deletions of retained messages that are remembered until every node has seen them.
    pub retained_tombstones: Gauge,
    /// Missing retained messages and tombstones that were repaired from a peer.
    pub retained_repaired: Counter,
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
    /// Peers by state.
    pub cluster_peers: Family<StateLabel, Gauge>,
    /// Peers whose gossip and link states have long disagreed, by which of the two is missing.
    pub cluster_disagreements: Family<KindLabel, Gauge>,
    /// 1 while a peer is missing that did not leave gracefully.
    pub cluster_partition_suspected: Gauge,
    /// 1 once the cluster has forgotten this incarnation of the node.
    pub cluster_forgotten: Gauge,
    /// Route changes of a peer's table that are known to exist and not yet applied here.
    pub cluster_route_lag: Family<PeerLabel, Gauge>,
    /// 1 while a peer's routes here have the hash that the peer itself says, else 0.
    pub cluster_route_digest_agrees: Family<PeerLabel, Gauge>,
    /// Unacknowledged messages spooled for a peer's persistent sessions.
    pub cluster_spool_messages: Family<PeerLabel, Gauge>,
    /// The memory that they take.
    pub cluster_spool_bytes: Family<PeerLabel, Gauge>,
    /// Gossip datagrams and mesh connections or frames that were refused, by reason.
    pub cluster_rejected: Family<ReasonLabel, Counter>,
    /// Repairs by kind: ranges and snapshots of routes that were pulled, re-syncs after a digest mismatch, and questions
    /// for retained messages.
    pub cluster_repairs: Family<ReasonLabel, Counter>,
    /// SUBACKs that were sent before every live peer had acknowledged the route.
    pub suback_timeouts: Counter,
    /// Sessions that a client continued on a new connection, by where they were.
    pub takeovers: Family<FromLabel, Counter>,
    /// Failed takeovers between nodes, by reason.
    pub takeovers_failed: Family<ReasonLabel, Counter>,
    /// Time that clients waited for peers before their CONNACK, in seconds.
    pub takeover_seconds: Histogram,
    /// Frames about sessions that were sent to peers.
    pub session_frames: Counter,
    /// Session locations that this node holds as a registry node.
    pub directory_records: Gauge,
    /// Queries to registry nodes.
    pub directory_asked: Counter,
    /// Claims that were broadcast despite the session registry, by reason.
    pub directory_fallbacks: Family<ReasonLabel, Counter>,
    /// Shared subscription deliveries dispatched to peers.
    pub group_orders: Counter,
    /// Dispatched deliveries for which the peer had no member.
    pub group_orders_refused: Counter,
    /// Dispatched deliveries that were taken back because the peer was gone.
    pub group_orders_lost: Counter,
    /// Dispatched deliveries whose outcome is pending.
    pub group_orders_open: Gauge,
    /// Will replicas that this node holds for other nodes' clients.
    pub held_wills: Gauge,
    /// The memory that they take.
    pub held_will_bytes: Gauge,
    /// Will replicas by outcome.
    pub held_will_fates: Family<ReasonLabel, Counter>,
}

impl Metrics {
    /// All metrics at zero.
    #[must_use]
    pub fn new() -> Self {
        let by_reason = Family::<ReasonLabel, Counter>::default();
        let dropped =
            DROP_REASONS.map(|(_, reason)| by_reason.get_or_create(&ReasonLabel { reason }).clone());
        let mut registry = Registry::with_prefix("flockmq");
        let ledger = Ledger::new(&mut registry);
        let (tls, copies) = (TlsMetrics::new(&mut registry), CopiesMetrics::new(&mut registry));
        let backlogs = BacklogMetrics::new(&mut registry);
        let raft = RaftMetrics::new(&mut registry);
        let lines_dropped = crate::logs::LINES_DROPPED.clone();
        registry.register(
            "log_lines_dropped",
            "Lines that could not be written to the log file",
            lines_dropped,
        );
        let mut metrics = Self {
            spans: Spans::new(&mut registry),
            registry,
            tls,
            copies,
            backlogs,
            raft,
            incidents: Incidents::default(),
            black_box: BlackBox::default(),
            connections: Gauge::default(),
            connects: Counter::default(),
            connections_refused: Family::default(),
            sockets: Counter::default(),
            connections_delayed: Counter::default(),
            protocol_errors: Family::default(),
            sessions: Gauge::default(),
            sessions_expired: Counter::default(),
            subscriptions: Gauge::default(),
            shared_subscriptions: Gauge::default(),
            queued: Level::default(),
            queued_bytes: Level::default(),
            queued_memory_bytes: Gauge::default(),
            outbox_bytes: Level::default(),
            routes: Gauge::default(),
            bytes_received: Counter::default(),
            bytes_sent: Counter::default(),
            packets_received: Counter::default(),
            packets_sent: Counter::default(),
            payload_bytes_received: Counter::default(),
            payload_bytes_sent: Counter::default(),
            throttled: Family::default(),
            throttled_seconds: Counter::default(),
            filters_refused: Family::default(),
            http_logins_refused: Family::default(),
            storage_commits: Counter::default(),
            storage_writes: Counter::default(),
            storage_errors: Counter::default(),
            storage_failing: Gauge::default(),
            storage_waiting: Gauge::default(),
            storage_waiting_bytes: Gauge::default(),
            retained: Gauge::default(),
            retained_bytes: Gauge::default(),
            retained_memory_bytes: Gauge::default(),
            retained_tombstones: Gauge::default(),
            retained_repaired: Counter::default(),
            retained_refused: Counter::default(),
            delayed: Gauge::default(),
            messages_received: Counter::default(),
            messages_delivered: Counter::default(),
            messages_forwarded: Counter::default(),
            messages_from_peers: Counter::default(),
            dropped,
            ledger,
            cluster_peers: Family::default(),
            cluster_disagreements: Family::default(),
            cluster_partition_suspected: Gauge::default(),
            cluster_forgotten: Gauge::default(),
            cluster_route_lag: Family::default(),
            cluster_route_digest_agrees: Family::default(),
            cluster_spool_messages: Family::default(),
            cluster_spool_bytes: Family::default(),
            cluster_rejected: Family::default(),
            cluster_repairs: Family::default(),
            suback_timeouts: Counter::default(),
            takeovers: Family::default(),
            takeovers_failed: Family::default(),
            takeover_seconds: Histogram::new(exponential_buckets(0.000_5, 4.0, 8)),
            session_frames: Counter::default(),
            directory_records: Gauge::default(),
            directory_asked: Counter::default(),
            directory_fallbacks: Family::default(),
            group_orders: Counter::default(),
            group_orders_refused: Counter::default(),
            group_orders_lost: Counter::default(),
            group_orders_open: Gauge::default(),
            held_wills: Gauge::default(),
            held_will_bytes: Gauge::default(),
            held_will_fates: Family::default(),
        };
        metrics.register(by_reason);
        metrics
    }

    fn register(&mut self, dropped: Family<ReasonLabel, Counter>) {
        let registry = &mut self.registry;
        registry.register("connections", "Connected MQTT clients", self.connections.clone());
        registry.register("connects", "CONNECTs that were accepted", self.connects.clone());
        registry.register(
            "connections_refused",
            "Network connections refused or closed before an accepted CONNECT",
            self.connections_refused.clone(),
        );
        registry.register("sockets", "Network connections that were accepted", self.sockets.clone());
        registry.register(
            "connections_delayed",
            "Network connections delayed because too many arrived at once",
            self.connections_delayed.clone(),
        );
        registry.register(
            "protocol_errors",
            "Network connections closed because of what the client sent",
            self.protocol_errors.clone(),
        );
        registry.register("sessions", "Sessions, connected or not", self.sessions.clone());
        registry.register(
            "sessions_expired",
            "Sessions that expired before their client reconnected",
            self.sessions_expired.clone(),
        );
        registry.register(
            "shared_subscriptions",
            "Shared subscriptions of this node's sessions",
            self.shared_subscriptions.clone(),
        );
        registry.register(
            "queued_messages",
            "Copies that wait in the queues of this node's clients",
            self.queued.gauge(),
        );
        registry.register(
            "queued_bytes",
            "Bytes of the message copies in client queues",
            self.queued_bytes.gauge(),
        );
        registry.register(
            "queued_memory_bytes",
            "Bytes of client queues that are in memory; the rest is in the data directory only",
            self.queued_memory_bytes.clone(),
        );
        registry.register(
            "outbox_bytes",
            "Bytes waiting for the sockets of clients that read too slowly",
            self.outbox_bytes.gauge(),
        );
        registry.register(
            "subscriptions",
            "Subscriptions of this node's sessions",
            self.subscriptions.clone(),
        );
        registry.register("routes", "Entries of the replicated route table", self.routes.clone());
        registry.register("bytes_received", "Bytes read from clients", self.bytes_received.clone());
        registry.register("bytes_sent", "Bytes written to clients", self.bytes_sent.clone());
        registry.register("packets_received", "Packets from clients", self.packets_received.clone());
        registry.register("packets_sent", "Packets for clients", self.packets_sent.clone());
        registry.register(
            "payload_bytes_received",
            "Bytes of the payloads of messages from clients",
            self.payload_bytes_received.clone(),
        );
        registry.register(
            "payload_bytes_sent",
            "Bytes of the payloads of messages for clients",
            self.payload_bytes_sent.clone(),
        );
        registry.register(
            "throttled",
            "Pauses of clients that sent more than they may",
            self.throttled.clone(),
        );
        registry.register(
            "throttled_seconds",
            "How long clients were held back because they sent more than they may",
            self.throttled_seconds.clone(),
        );
        registry.register(
            "filters_refused",
            "Topic Filters that a client could not have by the rules of the node",
            self.filters_refused.clone(),
        );
        registry.register(
            "http_logins_refused",
            "HTTP requests that were refused for their credentials",
            self.http_logins_refused.clone(),
        );
        registry.register("storage_commits", "Commits to the data directory", self.storage_commits.clone());
        registry.register(
            "storage_writes",
            "Keys that commits to the data directory wrote or removed",
            self.storage_writes.clone(),
        );
        registry.register(
            "storage_errors",
            "Commits to the data directory that the disk refused; each is tried again",
            self.storage_errors.clone(),
        );
        registry.register(
            "storage_failing",
            "Whether the data directory cannot be written at present",
            self.storage_failing.clone(),
        );
        registry.register(
            "storage_waiting",
            "Changes that are not in the data directory yet",
            self.storage_waiting.clone(),
        );
        registry.register(
            "storage_waiting_bytes",
            "Memory of the changes that are not in the data directory yet, in bytes",
            self.storage_waiting_bytes.clone(),
        );
        registry.register("retained", "Retained messages on this node", self.retained.clone());
        registry.register(
            "retained_bytes",
            "Bytes of the retained messages on this node",
            self.retained_bytes.clone(),
        );
        registry.register(
            "retained_memory_bytes",
            "Bytes of the retained messages that are in memory; the rest is in the data directory only",
            self.retained_memory_bytes.clone(),
        );
        registry.register(
            "retained_tombstones",
            "Deletions of retained messages that are remembered",
            self.retained_tombstones.clone(),
        );
        registry.register(
            "retained_repaired",
            "Retained messages and deletions that a peer brought because they were missing",
            self.retained_repaired.clone(),
        );
        registry.register(
            "retained_refused",
            "Retained messages of other nodes that this node had no room for",
            self.retained_refused.clone(),
        );
        registry.register("delayed", "Delayed messages that are not due yet", self.delayed.clone());
        registry.register(
            "messages_received",
            "PUBLISH packets accepted from clients",
            self.messages_received.clone(),
        );
        registry.register(
            "messages_delivered",
            "Message copies handed to clients",
            self.messages_delivered.clone(),
        );
        registry.register(
            "messages_forwarded",
            "Message copies sent to peers",
            self.messages_forwarded.clone(),
        );
        registry.register(
            "messages_from_peers",
            "Message copies that arrived from peers",
            self.messages_from_peers.clone(),
        );
        registry.register("messages_dropped", "Message copies removed without delivery", dropped);
        registry.register("cluster_peers", "Peers by state", self.cluster_peers.clone());
        registry.register(
            "cluster_disagreements",
            "Peers whose gossip state and link state have disagreed for a long time",
            self.cluster_disagreements.clone(),
        );
        registry.register(
            "cluster_partition_suspected",
            "Whether a peer is missing that did not leave gracefully",
            self.cluster_partition_suspected.clone(),
        );
        registry.register(
            "cluster_forgotten",
            "Whether the cluster has forgotten this node, which has to be restarted",
            self.cluster_forgotten.clone(),
        );
        registry.register(
            "cluster_route_lag",
            "Route changes of a peer that are known to exist and not yet applied here",
            self.cluster_route_lag.clone(),
        );
        registry.register(
            "cluster_route_digest_agrees",
            "Whether this node's copy of a peer's routes has the hash that the peer advertises",
            self.cluster_route_digest_agrees.clone(),
        );
        registry.register(
            "cluster_spool_messages",
            "Messages for persistent sessions of a peer that it has not stored yet",
            self.cluster_spool_messages.clone(),
        );
        registry.register(
            "cluster_spool_bytes",
            "Memory of the messages that wait for a peer",
            self.cluster_spool_bytes.clone(),
        );
        registry.register(
            "cluster_rejected",
            "Gossip datagrams, mesh connections and frames that were refused",
            self.cluster_rejected.clone(),
        );
        registry.register(
            "cluster_repairs",
            "Requests to peers for missing routes or retained messages",
            self.cluster_repairs.clone(),
        );
        registry.register(
            "cluster_suback_timeouts",
            "SUBACKs sent before every live peer had acknowledged the route",
            self.suback_timeouts.clone(),
        );
        registry.register(
            "takeovers",
            "Sessions that a client continued on a new connection",
            self.takeovers.clone(),
        );
        registry.register(
            "takeovers_failed",
            "Session takeovers between nodes that failed",
            self.takeovers_failed.clone(),
        );
        registry.register(
            "takeover_seconds",
            "How long clients waited for peers before their CONNACK",
            self.takeover_seconds.clone(),
        );
        registry.register(
            "cluster_session_frames",
            "Frames about sessions that were sent to peers",
            self.session_frames.clone(),
        );
        registry.register(
            "directory_records",
            "Session locations that this node holds as a registry node",
            self.directory_records.clone(),
        );
        registry.register("directory_asked", "Queries to registry nodes", self.directory_asked.clone());
        registry.register(
            "directory_fallbacks",
            "Session claims sent to all peers despite the session registry",
            self.directory_fallbacks.clone(),
        );
        registry.register(
            "cluster_group_orders",
            "Messages of shared subscriptions that were given to peers for their members",
            self.group_orders.clone(),
        );
        registry.register(
            "cluster_group_orders_refused",
            "Messages of shared subscriptions that a peer had no member for",
            self.group_orders_refused.clone(),
        );
        registry.register(
            "cluster_group_orders_lost",
            "Messages of shared subscriptions that came back because the peer was gone",
            self.group_orders_lost.clone(),
        );
        registry.register(
            "cluster_group_orders_open",
            "Messages of shared subscriptions that peers have received and not settled",
            self.group_orders_open.clone(),
        );
        registry.register(
            "held_wills",
            "Wills of other nodes' clients that this node holds",
            self.held_wills.clone(),
        );
        registry.register(
            "held_will_bytes",
            "Memory of the Wills that are held for other nodes",
            self.held_will_bytes.clone(),
        );
        registry.register(
            "held_will_ends",
            "Outcomes of Wills replicated between nodes",
            self.held_will_fates.clone(),
        );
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
        encode(&mut text, &self.registry)?;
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
