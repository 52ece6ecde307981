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
            "Network connections closed because of what the client sent";
        connections_outlived: Counter = "connections_closed_after_will",
            "Network connections closed because another node had published their Will or ended their session";
        queue_overflow_bytes: Gauge = "queue_overflow_bytes", "Bytes of this node's queues beyond their automatic limits";
        queue_overflow_limit_bytes: Gauge = "queue_overflow_limit_bytes", "The part of sessions.max_overflow_bytes that this node's own queues may use";
        queues_filling: Gauge = "queues_nearly_full", "Queues that have reached 80 % of mqtt.max_queue or mqtt.max_queue_bytes";
        sessions_expired: Counter = "sessions_expired",
            "Sessions that expired before their client reconnected";
        subscriptions: Gauge = "subscriptions", "Subscriptions of this node's sessions";
        shared_subscriptions: Gauge = "shared_subscriptions", "Shared subscriptions of this node's sessions";
        filters_refused: Family<ReasonLabel, Counter> = "filters_refused",
            "Topic Filters that a client could not have by the rules of the node";
        retained: Gauge = "retained", "Retained messages on this node";
        retained_bytes: Gauge = "retained_bytes", "Bytes of the retained messages on this node";
        retained_memory_bytes: Gauge = "retained_memory_bytes",
            "Bytes of the retained messages that are in memory; the rest is in the data directory only";
        retained_repaired: Counter = "retained_repaired",
            "Retained messages and deletions that a peer brought because they were missing";
        takeovers: Family<FromLabel, Counter> = "takeovers",
            "Sessions that a client continued on a new connection";
        bridge_connected: BridgeGauge = "bridge_connected", "Workers of a bridge that run on this node and are connected";
        bridge_queued_messages: BridgeGauge = "bridge_queued_messages",
            "Messages and events on this node that the target of a bridge has not acknowledged";
        bridge_queued_bytes: BridgeGauge = "bridge_queued_bytes", "Bytes in the queues of a bridge on this node";
        bridge_oldest_seconds: BridgeGauge = "bridge_oldest_seconds",
            "Age of the oldest message or event in the queues of a bridge on this node";
        bridge_dead_letters: BridgeGauge = "bridge_dead_letters", "Messages in the dead-letter queues of a bridge on this node";
        stream_messages: OfStream<Gauge> = "stream_messages", "Messages of a stream that this node keeps";
        stream_bytes: OfStream<Gauge> = "stream_bytes", "Bytes of a stream that this node keeps";
        stream_oldest_seconds: OfStream<Gauge> = "stream_oldest_seconds",
            "Age of the oldest message of a stream that this node keeps";
        stream_readers: OfStream<Gauge> = "stream_readers", "Subscriptions of connected clients that read a stream";
        stream_stored: OfStream<Counter> = "stream_stored", "Messages that got a position in a stream";
        stream_removed: OfStream<Counter> = "stream_removed", "Messages that a limit or a purge removed from a stream";
        stream_replayed: OfStream<Counter> = "stream_replayed", "Messages sent to the readers of a stream";
        stream_missed: OfStream<Counter> = "stream_missed", "Messages of a stream that ended ahead of a reader";
    }
}
