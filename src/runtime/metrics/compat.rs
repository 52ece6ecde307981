//! The fields that [`Metrics`] had in version 0.2.0 and that now belong to other crates.
//!
//! Each is a second handle of the metric with its name, so it shows what its crate counts. This list never grows.
#![allow(deprecated, reason = "defines the deprecated fields")]

use std::ops::Deref;

use super::catalog::Catalog;
use super::{Counter, Family, FromLabel, Gauge, KindLabel, Metrics, PeerLabel, ReasonLabel, StateLabel};

macro_rules! released {
    ($(#[$doc:meta])* struct $name:ident { $($field:ident: $kind:ty = $metric:literal;)* } $($part:ident: $part_kind:ty;)*) => {
        $(#[$doc])*
        #[derive(Debug, Default)]
        pub struct $name {
            $(
                #[doc = concat!("The metric `flockmq_", $metric, "`.")]
                #[deprecated(since = "0.3.0", note = "read `Metrics::encode`")]
                pub $field: $kind,
            )*
            $(
                #[doc = concat!("The metrics of the feature `", stringify!($part), "`.")]
                #[deprecated(since = "0.3.0", note = "read `Metrics::encode`")]
                pub $part: $part_kind,
            )*
        }

        impl $name {
            pub(super) fn new(catalog: &mut Catalog) -> Self {
                Self { $($field: catalog.handle($metric),)* $($part: <$part_kind>::new(catalog),)* }
            }
        }
    };
}

impl Deref for Metrics {
    type Target = ReleasedMetrics;

    fn deref(&self) -> &ReleasedMetrics {
        &self.released
    }
}

released! {
    /// The deprecated fields of [`Metrics`].
    struct ReleasedMetrics {
        storage_commits: Counter = "storage_commits";
        storage_writes: Counter = "storage_writes";
        storage_errors: Counter = "storage_errors";
        storage_failing: Gauge = "storage_failing";
        storage_waiting: Gauge = "storage_waiting";
        storage_waiting_bytes: Gauge = "storage_waiting_bytes";
        retained_tombstones: Gauge = "retained_tombstones";
        cluster_peers: Family<StateLabel, Gauge> = "cluster_peers";
        cluster_disagreements: Family<KindLabel, Gauge> = "cluster_disagreements";
        cluster_partition_suspected: Gauge = "cluster_partition_suspected";
        cluster_forgotten: Gauge = "cluster_forgotten";
        cluster_route_lag: Family<PeerLabel, Gauge> = "cluster_route_lag";
        cluster_route_digest_agrees: Family<PeerLabel, Gauge> = "cluster_route_digest_agrees";
        cluster_spool_messages: Family<PeerLabel, Gauge> = "cluster_spool_messages";
        cluster_spool_bytes: Family<PeerLabel, Gauge> = "cluster_spool_bytes";
        cluster_rejected: Family<ReasonLabel, Counter> = "cluster_rejected";
        cluster_repairs: Family<ReasonLabel, Counter> = "cluster_repairs";
        suback_timeouts: Counter = "cluster_suback_timeouts";
        takeovers_failed: Family<ReasonLabel, Counter> = "takeovers_failed";
        session_frames: Counter = "cluster_session_frames";
        directory_records: Gauge = "directory_records";
        directory_asked: Counter = "directory_asked";
        directory_fallbacks: Family<ReasonLabel, Counter> = "directory_fallbacks";
        group_orders: Counter = "cluster_group_orders";
        group_orders_refused: Counter = "cluster_group_orders_refused";
        group_orders_lost: Counter = "cluster_group_orders_lost";
        group_orders_open: Gauge = "cluster_group_orders_open";
        held_wills: Gauge = "held_wills";
        held_will_bytes: Gauge = "held_will_bytes";
        held_will_fates: Family<ReasonLabel, Counter> = "held_will_ends";
        connections_delayed: Counter = "connections_delayed";
        http_logins_refused: Family<ReasonLabel, Counter> = "http_logins_refused";
        protocol_errors: Family<ReasonLabel, Counter> = "protocol_errors";
        sessions_expired: Counter = "sessions_expired";
        subscriptions: Gauge = "subscriptions";
        shared_subscriptions: Gauge = "shared_subscriptions";
        filters_refused: Family<ReasonLabel, Counter> = "filters_refused";
        retained: Gauge = "retained";
        retained_bytes: Gauge = "retained_bytes";
        retained_memory_bytes: Gauge = "retained_memory_bytes";
        retained_repaired: Counter = "retained_repaired";
        takeovers: Family<FromLabel, Counter> = "takeovers";
    }
    copies: CopiesMetrics;
    raft: RaftMetrics;
}

released! {
    /// The copies of this node's sessions, and those that it keeps for others.
    struct CopiesMetrics {
        wanted: Gauge = "session_copies_wanted";
        present: Gauge = "session_copies";
        lag_bytes: Gauge = "standby_lag_bytes";
        log_bytes: Counter = "session_log_bytes";
        held_sessions: Gauge = "replica_sessions";
        held_bytes: Gauge = "replica_bytes";
        refused: Counter = "replicas_refused";
        adoptions: Counter = "adoptions";
        adopted_sessions: Counter = "adopted_sessions";
    }
}

released! {
    /// The state of this node's member of the Raft group.
    struct RaftMetrics {
        has_lease: Gauge = "raft_lease";
        is_leader: Gauge = "raft_leader";
        term: Gauge = "raft_term";
        applied: Gauge = "raft_applied_index";
        claims: Gauge = "raft_claims";
        log_bytes: Gauge = "raft_log_bytes";
        leases_lost: Counter = "raft_leases_lost";
    }
}
