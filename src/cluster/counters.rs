//! The metrics that only this crate changes. Their names and units are part of the outside contract.

use flockmq_runtime::metrics::{Counter, Family, Gauge, KindLabel, PeerLabel, ReasonLabel, StateLabel};

type Labels = Vec<(&'static str, String)>;

flockmq_runtime::metrics! {
    /// The metrics of membership, routes, links and moving sessions.
    pub struct ClusterMetrics {
        retained_tombstones: Gauge = "retained_tombstones", "Deletions remembered until every node has seen them";
        cluster_peers: Family<StateLabel, Gauge> = "cluster_peers", "Peers by state. Label: `state`";
        cluster_disagreements: Family<KindLabel, Gauge> = "cluster_disagreements",
            "Peers with a link alarm. Label: `kind`";
        cluster_partition_suspected: Gauge = "cluster_partition_suspected",
            "1 while a node is `suspect` or `down`, else 0";
        cluster_forgotten: Gauge = "cluster_forgotten", "1 if this node was forgotten while running";
        cluster_minority: Gauge = "cluster_minority",
            "1 while this node lacks a required majority, whether it waits or serves alone";
        cluster_fencings: Counter = "cluster_fencings",
            "Times that this node has disconnected its clients for lack of a majority";
        cluster_route_lag: Family<PeerLabel, Gauge> = "cluster_route_lag",
            "The peer's route changes not yet applied here. Label: `peer`";
        cluster_route_digest_agrees: Family<PeerLabel, Gauge> = "cluster_route_digest_agrees",
            "1 if the local replica of the peer's routes is in sync; briefly 0 after each change. Label: `peer`";
        cluster_spool_messages: Family<PeerLabel, Gauge> = "cluster_spool_messages",
            "Messages for the peer's persistent sessions that it has not stored yet: a few under load, growing \
             while it is unavailable. Label: `peer`";
        cluster_spool_bytes: Family<PeerLabel, Gauge> = "cluster_spool_bytes",
            "Size of the spool: at most `cluster.max_spool_bytes` in memory, plus its overflow on disk. Label: `peer`";
        cluster_rejected: Family<ReasonLabel, Counter> = "cluster_rejected",
            "Rejected cluster connections, frames and datagrams. Label: `reason`";
        cluster_repairs: Family<ReasonLabel, Counter> = "cluster_repairs",
            "Repair requests for route ranges (`pull`), route snapshots (`digest`) and retained messages \
             (`retained`). Label: `reason`";
        seed_addresses: Family<Labels, Gauge> = "cluster_seed_addresses",
            "Addresses in the last usable response for a seed. Label: `seed`";
        seed_errors: Family<Labels, Counter> = "cluster_seed_errors",
            "Polls of a seed's source that failed in whole or in part. Label: `seed`";
        suback_timeouts: Counter = "cluster_suback_timeouts",
            "Routes that a live peer had not acknowledged within `cluster.suback_timeout`";
        subscriptions_unconfirmed: Counter = "cluster_subscriptions_unconfirmed",
            "Subscriptions that a running peer did not confirm within four times `cluster.dead_after`";
        takeovers_failed: Family<ReasonLabel, Counter> = "takeovers_failed",
            "Failed takeovers. The reason is `timeout` (a peer was silent for `cluster.session_timeout`; without \
             replication, the client was accepted and the rest merges later), `peer_down` (either node failed or \
             became unreachable midway) or `malformed` (a peer sent an invalid session, and keeps it). Label: \
             `reason`";
        sessions_presumed_absent: Counter = "sessions_presumed_absent",
            "Resuming clients that got a new session although a node that may have theirs did not respond, or is \
             missing without a failover. A session on that node is merged when it returns";
        session_frames: Counter = "cluster_session_frames",
            "Takeover frames sent, without remote queries: one per peer for a CONNECT, plus sessions in 64 KiB \
             chunks";
        directory_records: Gauge = "directory_records",
            "Session registry records on this node; 0 below `cluster.directory_min_nodes`";
        directory_asked: Counter = "directory_asked",
            "Session registry lookups: two per CONNECT whose session is not local";
        directory_fallbacks: Family<ReasonLabel, Counter> = "directory_fallbacks",
            "CONNECTs that queried all nodes despite the registry: `unsettled` (links just changed, or views of \
             membership differ), `incomplete` (a registry node lacked records), `late` (a registry node was silent \
             or gone). Label: `reason`";
        group_orders: Counter = "cluster_group_orders", "Shared subscription messages dispatched to a peer";
        group_orders_refused: Counter = "cluster_group_orders_refused",
            "Shared subscription dispatches for which the peer had no member, so the next node was tried. More than \
             a few per thousand means that members keep joining, leaving or filling up";
        group_orders_lost: Counter = "cluster_group_orders_lost",
            "Shared subscription dispatches that were repeated elsewhere because the peer had failed";
        group_orders_open: Gauge = "cluster_group_orders_open",
            "Shared subscription dispatches without an outcome yet (at QoS 1, until the member acknowledges); at \
             most `cluster.link_buffer` bytes per peer";
        held_wills: Gauge = "held_wills", "Will replicas held for other nodes";
        held_will_bytes: Gauge = "held_will_bytes",
            "Memory used by Will replicas, at most `cluster.max_held_will_bytes`";
        held_will_fates: Family<ReasonLabel, Counter> = "held_will_ends",
            "Outcomes of Will replicas. The reason is `published` (here, for a failed node), `given_up` (the other \
             holder publishes, or the client reconnected), `refused` (over `cluster.max_held_will_bytes`) or \
             `too_long` (over 512 KiB, not replicated). Label: `reason`";
    }
}

flockmq_runtime::metrics! {
    /// The copies of this node's sessions, and those that it keeps for others.
    pub struct CopiesMetrics {
        wanted: Gauge = "session_copies_wanted", "The replication factor, `sessions.copies`; 0 without replication";
        present: Gauge = "session_copies",
            "Nodes that have everything that this node has acknowledged, including itself; 0 without replication";
        lag_bytes: Gauge = "standby_lag_bytes",
            "Replication lag: bytes of this node's log that its slowest standby has not confirmed";
        log_bytes: Counter = "session_log_bytes", "Bytes written to this node's replication log";
        held_sessions: Gauge = "replica_sessions", "Sessions that this node keeps as a standby";
        held_bytes: Gauge = "replica_bytes",
            "Estimated memory of the replicas that this node keeps as a standby, at most `sessions.max_copy_bytes`";
        disk_bytes: Gauge = "replica_disk_bytes",
            "Bytes of the replicated long queues that have spilled to disk; a message counts once per session";
        spilled: Counter = "replica_spilled_messages", "Replicated messages that have spilled to disk";
        dropped: Counter = "replica_dropped_messages",
            "Replicated messages of long queues for which this node had no room; their own node still has them";
        refused: Counter = "replicas_refused",
            "Times that this node dropped another node's whole replica at `sessions.max_copy_bytes`";
        file_bytes: Gauge = "replica_file_bytes", "Size of the files in which this node stores its replicas";
        unstored: Gauge = "replicas_not_stored",
            "Replicas that are only in memory, because this node's disk is nearly full, failing or too slow";
        incomplete_failovers: Counter = "incomplete_failovers",
            "Failovers to this node from a replica that lacked messages, or was read from the disk and may be behind";
        adoptions: Counter = "adoptions", "Failovers in which this node took over another node's sessions";
        adopted_sessions: Counter = "adopted_sessions", "Sessions that have failed over to this node";
        seals: Counter = "seals", "Unresponsive nodes that this node has fenced for a failover";
        pauses: Counter = "own_pauses", "Pauses of this node that were long enough for a failover";
        given_up: Counter = "sessions_given_up", "Sessions that moved to other nodes during a pause of this node";
        sealed_restarts: Counter = "sealed_restarts",
            "Restarts within this process, because the node held unconfirmed work when its sessions failed over";
    }
}

flockmq_runtime::metrics! {
    /// The state of this node's member of the Raft group. All are 0 in gossip mode.
    pub struct RaftMetrics {
        has_lease: Gauge = "raft_lease", "1 while this node has a Raft lease; in Raft mode, alert if it stays 0";
        is_leader: Gauge = "raft_leader", "1 while this node is the Raft leader";
        term: Gauge = "raft_term", "The term of the last known leader; grows with each election";
        applied: Gauge = "raft_applied_index", "The last Raft entry that this node has applied";
        claims: Gauge = "raft_claims", "Clients that have an owner";
        log_bytes: Gauge = "raft_log_bytes", "The approximate size of the Raft log";
        leases_lost: Counter = "raft_leases_lost", "Raft leases that have expired";
    }
}
