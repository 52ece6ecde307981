//! The counters of the bridges. The broker has the gauges of their queues.

use std::sync::{Arc, OnceLock};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use crate::health::Direction;

type ByBridge = Family<Vec<(&'static str, String)>, Counter>;

flockmq_runtime::metrics! {
    /// The counters of all bridges of a node.
    pub struct BridgeMetrics {
        sent: ByBridge = "bridge_sent", "Messages and events that a bridge's target has acknowledged. Label: `bridge`";
        received: ByBridge = "bridge_received", "Messages that a bridge has received and published. Label: `bridge`";
        retries: ByBridge = "bridge_retries", "Attempts that failed and are retried. Label: `bridge`";
        skipped: ByBridge = "bridge_skipped",
            "Messages for which `when` was false, and incoming ones that matched no rule, had looped or were \
             rejected. Label: `bridge`";
        skip_reasons: ByBridge = "bridge_skip_reasons",
            "Skipped messages. The reason is `no_rule`, `condition_false`, `condition_failed`, `loop`, `overflow` \
             (QoS 0 while too many are pending), `retained_outdated` or `rejected`. Labels: `bridge`, `direction`, \
             `reason`";
    }
}

/// The reason for which a bridge does not pass a message on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Skip {
    /// No `source` matches.
    NoRule,
    ConditionFalse,
    /// A `when` cannot be evaluated, and no other rule takes the message.
    ConditionFailed,
    Loop,
    /// A message at QoS 0 that arrived while too many incoming messages were waiting.
    Overflow,
    /// A retained value of the other broker that is no newer than the local one.
    RetainedOutdated,
    /// A message that has become a dead letter.
    Rejected,
}

const SKIP_NAMES: [&str; 7] =
    ["no_rule", "condition_false", "condition_failed", "loop", "overflow", "retained_outdated", "rejected"];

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
    reasons: Arc<Reasons>,
}

/// The parts of `skipped`. Each appears when it is first counted.
#[derive(Debug, Default)]
struct Reasons {
    bridge: String,
    family: ByBridge,
    counters: [[OnceLock<Counter>; SKIP_NAMES.len()]; 2],
}

impl BridgeCounters {
    pub(crate) fn new(all: &BridgeMetrics, name: &str) -> Self {
        let of = |family: &ByBridge| family.get_or_create_owned(&vec![("bridge", name.to_owned())]);
        Self {
            sent: of(&all.sent),
            received: of(&all.received),
            retries: of(&all.retries),
            skipped: of(&all.skipped),
            reasons: Arc::new(Reasons {
                bridge: name.to_owned(),
                family: all.skip_reasons.clone(),
                ..Reasons::default()
            }),
        }
    }

    pub(crate) fn skip(&self, direction: Direction, reason: Skip) {
        let Reasons { bridge, family, counters } = &*self.reasons;
        let create = || {
            let way = if direction == Direction::In { "in" } else { "out" };
            let labels = [("bridge", &**bridge), ("direction", way), ("reason", SKIP_NAMES[reason as usize])];
            family.get_or_create_owned(&labels.map(|(name, value)| (name, value.to_owned())).into())
        };
        counters[direction as usize][reason as usize].get_or_init(create).inc();
        self.skipped.inc();
    }
}
