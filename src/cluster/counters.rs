//! The metrics that only this crate changes. Their names and units are part of the outside contract.

use flockmq_runtime::metrics::{Counter, Family, Gauge, KindLabel, PeerLabel, ReasonLabel, StateLabel};

type Labels = Vec<(&'static str, String)>;

flockmq_runtime::metrics! {
    /// The metrics of membership, routes, links and moving sessions.
    pub struct ClusterMetrics {
        retained_tombstones: Gauge = "retained_tombstones",
            "Deletions of retained messages that are remembered";
        cluster_peers: Family<StateLabel, Gauge> = "cluster_peers", "Peers by state";
        cluster_disagreements: Family<KindLabel, Gauge> = "cluster_disagreements",
            "Peers whose gossip state and link state have disagreed for a long time";
        cluster_partition_suspected: Gauge = "cluster_partition_suspected",
            "Whether a peer is missing that did not leave gracefully";
        cluster_forgotten: Gauge = "cluster_forgotten",
            "Whether the cluster has forgotten this node, which has to be restarted";
        cluster_minority: Gauge = "cluster_minority",
            "1 while this node lacks a required majority, whether it waits or serves alone";
        cluster_fencings: Counter = "cluster_fencings", "Times that this node has closed its clients for lack of a majority";
        cluster_route_lag: Family<PeerLabel, Gauge> = "cluster_route_lag",
            "Route changes of a peer that are known to exist and not yet applied here";
        cluster_route_digest_agrees: Family<PeerLabel, Gauge> = "cluster_route_digest_agrees",
            "Whether this node's copy of a peer's routes has the hash that the peer advertises";
        cluster_spool_messages: Family<PeerLabel, Gauge> = "cluster_spool_messages",
            "Messages for persistent sessions of a peer that it has not stored yet";
        cluster_spool_bytes: Family<PeerLabel, Gauge> = "cluster_spool_bytes",
            "Memory of the messages that wait for a peer";
        cluster_rejected: Family<ReasonLabel, Counter> = "cluster_rejected",
            "Gossip datagrams, mesh connections and frames that were refused";
        cluster_repairs: Family<ReasonLabel, Counter> = "cluster_repairs",
            "Requests to peers for missing routes or retained messages";
        seed_addresses: Family<Labels, Gauge> = "cluster_seed_addresses",
            "Addresses in the last usable answer of a seed's source";
        seed_errors: Family<Labels, Counter> = "cluster_seed_errors",
            "Polls of a seed's source that failed in whole or in part";
        suback_timeouts: Counter = "cluster_suback_timeouts",
            "Routes that a live peer had not acknowledged within cluster.suback_timeout";
        subscriptions_unconfirmed: Counter = "cluster_subscriptions_unconfirmed",
            "Subscriptions of persistent sessions that got no SUBACK, because a peer did not acknowledge the route";
        takeovers_failed: Family<ReasonLabel, Counter> = "takeovers_failed",
            "Session takeovers between nodes that failed";
        sessions_presumed_absent: Counter = "sessions_presumed_absent",
            "Resuming clients that got a new session because a node did not answer in time";
        session_frames: Counter = "cluster_session_frames", "Frames about sessions that were sent to peers";
        directory_records: Gauge = "directory_records",
            "Session locations that this node holds as a registry node";
        directory_asked: Counter = "directory_asked", "Queries to registry nodes";
        directory_fallbacks: Family<ReasonLabel, Counter> = "directory_fallbacks",
            "Session claims sent to all peers despite the session registry";
        group_orders: Counter = "cluster_group_orders",
            "Messages of shared subscriptions that were given to peers for their members";
        group_orders_refused: Counter = "cluster_group_orders_refused",
            "Messages of shared subscriptions that a peer had no member for";
        group_orders_lost: Counter = "cluster_group_orders_lost",
            "Messages of shared subscriptions that came back because the peer was gone";
        group_orders_open: Gauge = "cluster_group_orders_open",
            "Messages of shared subscriptions that peers have received and not settled";
        held_wills: Gauge = "held_wills", "Wills of other nodes' clients that this node holds";
        held_will_bytes: Gauge = "held_will_bytes", "Memory of the Wills that are held for other nodes";
        held_will_fates: Family<ReasonLabel, Counter> = "held_will_ends",
            "Outcomes of Wills replicated between nodes";
    }
}

flockmq_runtime::metrics! {
    /// The copies of this node's sessions, and those that it keeps for others.
    pub struct CopiesMetrics {
        wanted: Gauge = "session_copies_wanted",
            "Nodes that are to have this node's sessions; 0 without standbys";
        present: Gauge = "session_copies",
            "Nodes that have all that this node has acknowledged; 0 without standbys";
        lag_bytes: Gauge = "standby_lag_bytes", "Bytes of the session log that the slowest standby lacks";
        log_bytes: Counter = "session_log_bytes", "Bytes written to the log for standbys";
        held_sessions: Gauge = "replica_sessions", "Sessions that this node keeps as a standby";
        held_bytes: Gauge = "replica_bytes", "Memory for what this node keeps as a standby";
        disk_bytes: Gauge = "replica_disk_bytes", "Bytes of the messages that this node keeps on its disk as a standby";
        spilled: Counter = "replica_spilled_messages", "Messages of long queues that this standby has written to its disk";
        dropped: Counter = "replica_dropped_messages", "Messages of long queues for which this standby had no room";
        refused: Counter = "replicas_refused", "Replicas dropped because of sessions.max_copy_bytes";
        adoptions: Counter = "adoptions", "Nodes whose sessions this node has adopted";
        adopted_sessions: Counter = "adopted_sessions", "Sessions that this node has adopted";
        seals: Counter = "seals", "Silent nodes that this node has sealed in order to adopt them";
        pauses: Counter = "own_pauses", "Pauses of this node after which it could have been adopted";
        given_up: Counter = "sessions_given_up", "Sessions that had moved to other nodes during a pause of this one";
        sealed_restarts: Counter = "sealed_restarts", "Restarts within this process because the node was sealed";
    }
}

flockmq_runtime::metrics! {
    /// The state of this node's member of the Raft group. All are 0 in gossip mode.
    pub struct RaftMetrics {
        has_lease: Gauge = "raft_lease", "1 while this node has a Raft lease";
        is_leader: Gauge = "raft_leader", "1 while this node leads the Raft group";
        term: Gauge = "raft_term", "The term of the last known Raft leader";
        applied: Gauge = "raft_applied_index", "The index of the last Raft entry that this node has applied";
        claims: Gauge = "raft_claims", "Clients that have an owner in the Raft table";
        log_bytes: Gauge = "raft_log_bytes", "Approximate bytes of the Raft log";
        leases_lost: Counter = "raft_leases_lost", "Raft leases of this node that have run out";
    }
}
