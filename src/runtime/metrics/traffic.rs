//! The PUBLISH packets of clients by QoS, and the time that deliveries take.

use std::sync::atomic::{AtomicU32, Ordering};

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::catalog::Catalog;
use super::{Counter, Family};

/// The deliveries that are timed in each tick of the broker. Timing all would make threads wait for the histogram.
const TIMED_PER_TICK: u32 = 20;

/// The figures of the traffic between a node and its clients.
#[derive(Debug)]
pub struct TrafficMetrics {
    /// PUBLISH packets from clients, for each QoS.
    pub received: [Counter; 3],
    /// PUBLISH packets for clients, for each QoS.
    pub sent: [Counter; 3],
    /// Time from a copy's arrival in the session of a connected client to its acknowledgement.
    pub delivery_seconds: Histogram,
    timed: AtomicU32,
}

impl TrafficMetrics {
    pub(super) fn new(catalog: &mut Catalog) -> Self {
        let by_qos = |family: Family<[(&'static str, &'static str); 1], Counter>| {
            ["0", "1", "2"].map(|qos| family.get_or_create_owned(&[("qos", qos)]))
        };
        let received =
            by_qos(catalog.register("publishes_received", "PUBLISH packets from clients. Label: `qos`"));
        let sent = by_qos(catalog.register(
            "publishes_sent",
            "PUBLISH packets to clients, including retransmissions. Label: `qos`",
        ));
        let delivery_seconds = Histogram::new(exponential_buckets(0.000_25, 2.0, 18));
        catalog.register_handle(
            "delivery_seconds",
            "Latency from a QoS 1 or 2 message's arrival in a connected client's session to the client's \
             acknowledgement. Up to 100 messages a second are sampled, one at a time per client",
            delivery_seconds.clone(),
        );
        Self { received, sent, delivery_seconds, timed: AtomicU32::new(0) }
    }

    /// Whether this period has room for another timed delivery.
    #[inline(always)]
    #[must_use]
    pub fn wants_sample(&self) -> bool {
        self.timed.load(Ordering::Relaxed) < TIMED_PER_TICK
    }

    /// Takes that room, if it is still there.
    #[must_use]
    pub fn takes_sample(&self) -> bool {
        self.wants_sample() && self.timed.fetch_add(1, Ordering::Relaxed) < TIMED_PER_TICK
    }

    /// Begins the next period of samples.
    pub fn on_tick(&self) {
        self.timed.store(0, Ordering::Relaxed);
    }
}
