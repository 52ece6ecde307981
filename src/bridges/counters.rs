//! The counters of the bridges. The broker has the gauges of their queues.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

type ByBridge = Family<Vec<(&'static str, String)>, Counter>;

flockmq_runtime::metrics! {
    /// The counters of all bridges of a node.
    pub struct BridgeMetrics {
        sent: ByBridge = "bridge_sent", "Messages and events that the target of a bridge has acknowledged";
        received: ByBridge = "bridge_received", "Messages that a bridge has taken in and published";
        retries: ByBridge = "bridge_retries", "Attempts of a bridge that have failed and are repeated";
        skipped: ByBridge = "bridge_skipped",
            "Messages for which a condition was false, and incoming ones that a bridge has not published";
    }
}

/// The counters of one bridge.
#[derive(Clone, Debug, Default)]
pub struct BridgeCounters {
    /// Events that the target has acknowledged.
    pub sent: Counter,
    /// Incoming messages that the broker has accepted.
    pub received: Counter,
    /// Failed attempts.
    pub retries: Counter,
    /// Events for which `when` was false, and incoming messages that were not published.
    pub skipped: Counter,
}

impl BridgeCounters {
    pub(crate) fn new(all: &BridgeMetrics, name: &str) -> Self {
        let of = |family: &ByBridge| family.get_or_create_owned(&vec![("bridge", name.to_owned())]);
        Self {
            sent: of(&all.sent),
            received: of(&all.received),
            retries: of(&all.retries),
            skipped: of(&all.skipped),
        }
    }
}
