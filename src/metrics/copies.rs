//! The metrics of standbys and adoptions.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The copies of this node's sessions, and those that it keeps for others.
#[derive(Debug, Default)]
pub struct CopiesMetrics {
    /// `sessions.copies`, if it is above 1.
    pub wanted: Gauge,
    /// The nodes that have everything that this node has acknowledged, itself included.
    pub present: Gauge,
    /// Bytes of the log that the slowest standby has not confirmed.
    pub lag_bytes: Gauge,
    /// Bytes written to the log.
    pub log_bytes: Counter,
    /// Sessions in this node's replicas of others.
    pub held_sessions: Gauge,
    /// The memory of those replicas.
    pub held_bytes: Gauge,
    /// Replicas dropped for lack of memory.
    pub refused: Counter,
    /// Nodes adopted.
    pub adoptions: Counter,
    /// Sessions adopted.
    pub adopted_sessions: Counter,
}

impl CopiesMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let it = Self::default();
        for (name, help, gauge) in [
            (
                "session_copies_wanted",
                "Nodes that are to have this node's sessions; 0 without standbys",
                &it.wanted,
            ),
            (
                "session_copies",
                "Nodes that have all that this node has acknowledged; 0 without standbys",
                &it.present,
            ),
            ("standby_lag_bytes", "Bytes of the session log that the slowest standby lacks", &it.lag_bytes),
            ("replica_sessions", "Sessions that this node keeps as a standby", &it.held_sessions),
            ("replica_bytes", "Memory for what this node keeps as a standby", &it.held_bytes),
        ] {
            registry.register(name, help, gauge.clone());
        }
        for (name, help, counter) in [
            ("session_log_bytes", "Bytes written to the log for standbys", &it.log_bytes),
            ("replicas_refused", "Replicas dropped because of sessions.max_copy_bytes", &it.refused),
            ("adoptions", "Nodes whose sessions this node has adopted", &it.adoptions),
            ("adopted_sessions", "Sessions that this node has adopted", &it.adopted_sessions),
        ] {
            registry.register(name, help, counter.clone());
        }
        it
    }
}
