//! The metrics that only this crate changes. Their names and units are part of the outside contract.

use flockmq_runtime::metrics::{Counter, Family, FromLabel, Gauge, ReasonLabel};

/// A gauge with the label `bridge`.
type BridgeGauge = Family<[(&'static str, String); 1], Gauge>;
/// A metric with the label `stream`.
type OfStream<M> = Family<[(&'static str, String); 1], M>;

flockmq_runtime::metrics! {
    /// The metrics of sessions, subscriptions and retained messages.
    pub struct BrokerMetrics {
        protocol_errors: Family<ReasonLabel, Counter> = "protocol_errors",
            "Connections closed for a client's protocol error. Label: `reason`";
        connections_outlived: Counter = "connections_closed_after_will",
            "Connections closed because another node had published their Will or ended their session";
        wills_deduplicated: Counter = "wills_deduplicated",
            "Wills that a second node published after a fault, and that this node did not deliver again";
        closes_after_gap: Family<ReasonLabel, Counter> = "connections_closed_after_gap",
            "Connections closed because a fault had made the cluster lose messages for them or from them. The `reason` is \
             `subscriber`, `publisher`, `link_full` or `session_expired`";
        retained_corrections: Counter = "retained_corrections",
            "Retained messages and deletions sent to connected subscribers that had missed them during a fault";
        queue_overflow_bytes: Gauge = "queue_overflow_bytes", "Bytes of long queues beyond their automatic limits";
        queue_overflow_limit_bytes: Gauge = "queue_overflow_limit_bytes",
            "The part of `sessions.max_overflow_bytes` that long queues may use on this node";
        queues_filling: Gauge = "queues_nearly_full", "Queues at 80 % of their limit or above";
        sessions_expired: Counter = "sessions_expired", "Expired sessions";
        subscriptions: Gauge = "subscriptions", "Subscriptions on this node, including shared ones";
        shared_subscriptions: Gauge = "shared_subscriptions", "Shared subscriptions on this node";
        filters_refused: Family<ReasonLabel, Counter> = "filters_refused",
            "Refused topic filters. The reason is `rewrite` (a rule gave an invalid result), `automatic` (an \
             auto_subscribe entry did not fit the client), `stream` (an unknown stream or a bad offset), \
             `not_authorized` (denied or revoked by the ACL), `auth_unavailable` (an auth source did not respond) \
             or `suspended` (after an ambiguous response). Label: `reason`";
        retained: Gauge = "retained",
            "Retained messages on this node; equal on all nodes after replication, except in `fetch` mode";
        retained_bytes: Gauge = "retained_bytes", "Size of retained messages, as counted for `retained.max_bytes`";
        retained_memory_bytes: Gauge = "retained_memory_bytes",
            "The part of `flockmq_retained_bytes` that is in memory";
        retained_repaired: Counter = "retained_repaired", "Missing retained messages and deletions fetched from peers";
        takeovers: Family<FromLabel, Counter> = "takeovers",
            "Sessions resumed by a new connection, from this node (`local`) or another (`remote`). Label: `from`";
        bridge_connected: BridgeGauge = "bridge_connected",
            "Workers that are connected to the other system. Label: `bridge`";
        bridge_queued_messages: BridgeGauge = "bridge_queued_messages",
            "Messages and events that the target has not acknowledged. Label: `bridge`";
        bridge_queued_bytes: BridgeGauge = "bridge_queued_bytes",
            "Bytes of the messages and events that the target has not acknowledged. Label: `bridge`";
        bridge_oldest_seconds: BridgeGauge = "bridge_oldest_seconds",
            "Age of the oldest message or event that the target has not acknowledged. Label: `bridge`";
        bridge_dead_letters: BridgeGauge = "bridge_dead_letters",
            "Messages in the bridge's dead-letter queues. Label: `bridge`";
        stream_messages: OfStream<Gauge> = "stream_messages", "Messages stored in the stream. Label: `stream`";
        stream_bytes: OfStream<Gauge> = "stream_bytes",
            "Bytes stored in the stream, as `max_bytes` counts them. Label: `stream`";
        stream_oldest_seconds: OfStream<Gauge> = "stream_oldest_seconds",
            "Age of the oldest stored message. Label: `stream`";
        stream_readers: OfStream<Gauge> = "stream_readers",
            "Subscriptions of connected clients that read the stream. Label: `stream`";
        stream_stored: OfStream<Counter> = "stream_stored", "Messages that were added to the stream. Label: `stream`";
        stream_removed: OfStream<Counter> = "stream_removed",
            "Messages that a limit or a purge has removed. Label: `stream`";
        stream_replayed: OfStream<Counter> = "stream_replayed",
            "Messages that were replayed to readers. Label: `stream`";
        stream_missed: OfStream<Counter> = "stream_missed",
            "Messages that were removed before a reader reached them. Label: `stream`";
    }
}

impl BrokerMetrics {
    pub(crate) fn count_close_after_gap(&self, reason: &'static str) {
        self.closes_after_gap.get_or_create(&ReasonLabel { reason }).inc();
    }
}
