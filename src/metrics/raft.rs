//! The metrics of Raft mode. All are 0 in gossip mode.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The state of this node's member of the Raft group.
#[derive(Debug, Default)]
pub struct RaftMetrics {
    /// 1 while this node has a lease.
    pub has_lease: Gauge,
    /// 1 while this node leads.
    pub is_leader: Gauge,
    /// The term of the last known leader.
    pub term: Gauge,
    /// The index of the last applied entry.
    pub applied: Gauge,
    /// The clients that have an owner.
    pub claims: Gauge,
    /// The approximate size of the log.
    pub log_bytes: Gauge,
    /// Leases that have run out.
    pub leases_lost: Counter,
}

impl RaftMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let it = Self::default();
        for (name, help, gauge) in [
            ("raft_lease", "1 while this node has a Raft lease", &it.has_lease),
            ("raft_leader", "1 while this node leads the Raft group", &it.is_leader),
            ("raft_term", "The term of the last known Raft leader", &it.term),
            (
                "raft_applied_index",
                "The index of the last Raft entry that this node has applied",
                &it.applied,
            ),
            ("raft_claims", "Clients that have an owner in the Raft table", &it.claims),
            ("raft_log_bytes", "Approximate bytes of the Raft log", &it.log_bytes),
        ] {
            registry.register(name, help, gauge.clone());
        }
        registry.register(
            "raft_leases_lost",
            "Raft leases of this node that have run out",
            it.leases_lost.clone(),
        );
        it
    }
}
