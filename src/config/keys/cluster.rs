//! The keys of the cluster.

use flockmq_cluster::{
    Compression, Consistency, HealthSettings, Isolated, RaftSettings, Settings, SubackMode,
};
use flockmq_discovery::{AddressType, DnsSettings, EtcdSettings, KubernetesSettings, MulticastSettings};

use super::Form::Optional;
use super::Reload::IfSet;
use super::Scope::{InheritedNode, Node};
use super::Secrecy::{Secret, Url};
use super::Type::{Auto, Boolean, Duration, Forever, Integer, List, Never, Path, Size, Text, Word};
use super::{Key, Keys, Section, hours, ms, secs};
use crate::config::discovery;
use crate::config::kind::{self, host_name, host_port, list, path, socket_address, text, word, zone};

const COMPRESSIONS: &[(&str, Compression)] = &[
    ("lz4", Compression::Lz4),
    ("zstd", Compression::Zstd),
    ("zlib", Compression::Zlib),
    ("snappy", Compression::Snappy),
    ("none", Compression::None),
];

sections! {
    /// This section, or any FLOCKMQ__CLUSTER__… variable, makes the node a cluster member. Otherwise it is standalone.
    CLUSTER in "cluster" for Settings, form(Optional) {
        /// The cluster's name. Nodes with a different name are rejected.
        name: Text, default(r#""flock""#) => fill(name, kind::name);
        /// Address for peers: a TCP port for links and the same UDP port for gossip. Anything but loopback needs a
        /// secret or [cluster.tls].
        listen as LISTEN: Text, default(r#""127.0.0.1:7946""#).scope(InheritedNode) => fill(listen, socket_address);
        /// host:port at which peers reach this node, if it differs from `listen`: behind NAT, in a container, or when
        /// `listen` is 0.0.0.0 or [::]. Without a port, that of `listen`. "auto" is this machine's address on the route
        /// to the first seed.
        advertise as ADVERTISE: Text, example(r#""10.0.0.5:7946""#).scope(Node);
        /// host:port at which MQTT clients reach this node. A draining peer gives it to its MQTT 5 clients as the
        /// Server Reference.
        server_reference: Text, example(r#""10.0.0.5:1883""#).scope(Node) => fill_optional(server_reference, host_port);
        /// Seeds: host:port of any nodes of the cluster. Host names are allowed. The list may include this node and
        /// nodes that are down, so all nodes can use the same one. A seed may also name a source:
        /// "srv:_flock._tcp.example.org", "etcd:http://10.0.0.9:2379/flock", "k8s:NAMESPACE/SERVICE" or
        /// "mcast:239.192.0.1:7947". See docs/discovery.md.
        node_address as NODE_ADDRESS: List, default("[]").scope(InheritedNode)
            => fill(node_address, list(discovery::seed));
        /// The secret that all nodes share. It authenticates and encrypts cluster traffic.
        secret as SECRET: Text, example(r#""feathers""#).reload(IfSet).secrecy(Secret);
        /// A file with the secret, instead of `secret`. Trailing line breaks are ignored.
        secret_file as SECRET_FILE: Path, example(r#""/run/secrets/flockmq""#).reload(IfSet);
        /// A second secret that peers may use, while `secret` is being rotated. This node never sends with it. A reload
        /// applies both secrets; docs/encryption.md has the steps.
        accepted_secret as ACCEPTED_SECRET: Text, example(r#""plumes""#).reload(IfSet).secrecy(Secret);
        /// A file with that secret, instead of `accepted_secret`.
        accepted_secret_file as ACCEPTED_SECRET_FILE: Path, example(r#""/run/secrets/flockmq-next""#).reload(IfSet);
        /// Time between gossip rounds.
        gossip_interval: Duration(ms(10), secs(60)), default(r#""200ms""#) => set(gossip_interval);
        /// A peer that is silent for this long is declared down, and its routes are ignored until it returns. Must be
        /// at least twice gossip_interval and twice heartbeat_interval.
        dead_after as DEAD_AFTER: Duration(ms(100), hours(1)), default(r#""2500ms""#) => set(dead_after);
        /// Fail over a node in under a second if its process has ended, and its host refuses the connections of all other
        /// nodes. Needs three or more nodes in gossip mode. If unset: true, unless dead_after is raised.
        fast_failover as FAST_FAILOVER: Boolean, example("true");
        /// Time for which a node without a majority disconnects its clients and acknowledges nothing, or "forever".
        /// Afterwards it serves alone. Use "forever" for three or more nodes, to prevent split brain. With "0s", both
        /// sides of a partition keep serving, and can lose or duplicate messages. Use the same value on all nodes.
        minority_wait: Forever(&Duration(ms(0), hours(10_000))), default(r#""0s""#) => set(minority_wait);
        /// The node.zone that keeps serving when the cluster is split into equal halves. Needs minority_wait, and the same
        /// value on all nodes. If unset: the half with the lowest node ID.
        tie_zone: Text, example(r#""rack-1""#) => fill_optional(tie_zone, zone);
        /// Time between heartbeats on a link. The handshake of a link may take six times as long, and at least 3 s.
        heartbeat_interval: Duration(ms(10), secs(60)), default(r#""500ms""#) => set(heartbeat_interval);
        /// "reachable": SUBACK waits until every live peer has the route, so a later message from any node is
        /// delivered.
        ///
        /// "local": SUBACK does not wait. If this key or suback_timeout is set, persistent sessions wait no longer than
        /// others.
        suback as SUBACK: Word(&["reachable", "local"]), default(r#""reachable""#)
            => fill(suback, word(&[("reachable", SubackMode::Reachable), ("local", SubackMode::Local)]));
        /// Maximum time that a clean session's SUBACK waits for peers. A persistent session waits until they are down.
        suback_timeout as SUBACK_TIMEOUT: Duration(ms(1), secs(60)), default(r#""500ms""#) => set(suback_timeout);
        /// Move a session to the node where its client connects. If false, each node has its own sessions.
        sessions: Boolean, default("true") => set(sessions);
        /// Maximum wait for a peer's next reply during a session takeover. With sessions.copies = 1 the client is then
        /// accepted without that peer's state. Otherwise it keeps waiting, or is refused, while a node may have its
        /// session.
        session_timeout: Duration(ms(10), secs(60)), default(r#""2s""#) => set(session_timeout);
        /// Cluster size from which a CONNECT queries two nodes for its session instead of all. Use the same value on
        /// all nodes.
        directory_min_nodes: Integer(2, 1_024), default("8") => set(directory_nodes_min);
        /// Memory for replicas of other nodes' Wills, which are published if their node fails. Replicas that do not fit
        /// are refused and counted.
        max_held_will_bytes: Auto(&Size(0, 1 << 40)), default(r#""auto""#) => set_limit(held_will_bytes_max);
        /// Bytes of unsent and unacknowledged messages per peer; a single message may be larger. Above half, clients
        /// that publish to the peer are slowed down. Messages are dropped and counted only if the peer stops accepting
        /// any. It also sets how far a standby or a peer's store may lag before publishers wait. A standby that falls
        /// 16 times this far behind is replaced.
        link_buffer: Auto(&Size(64 << 10, 16 << 30)), default(r#""auto""#) => set_limit(link_buffer_bytes);
        /// Maximum time that a QoS 1 or 2 acknowledgement waits for peers with persistent subscribers to store the
        /// message. This node then stores it instead. A standby that is silent for this long is replaced by the next
        /// node. It also bounds the wait for a peer to receive a message for a shared subscription with clean members.
        forward_timeout: Duration(ms(10), secs(60)), default(r#""500ms""#) => set(forward_timeout);
        /// Memory per peer for the messages that are spooled for its persistent sessions while it is unavailable. With
        /// a data_dir they are also on disk. A message of any size fits while less than half is in use. For a peer that
        /// is down, additional messages are dropped and counted.
        max_spool_bytes: Auto(&Size(0, 1 << 40)), default(r#""auto""#) => set_limit(spool_bytes_max);
        /// Disk space for the messages beyond max_spool_bytes, for all peers that are alive or whose failover is
        /// pending. When it is full, their publishers are refused.
        max_spool_disk_bytes: Auto(&Size(0, 1 << 50)), default(r#""auto""#) => set_limit(spool_disk_bytes_max);
        /// Maximum time that a spooled message waits before it is dropped and counted.
        max_spool_age: Duration(secs(1), hours(10_000)), default(r#""24h""#) => set(spool_age_max);
        /// Number of its own route changes that the node keeps, so that a lagging peer can catch up without a full
        /// snapshot. About twice as many are kept for all peers together, but up to 4096 for each in any case.
        route_log: Integer(16, 1 << 30), default("65536") => set(route_log_max);
        /// Remove a peer and its routes after it has been down or gone for this long, or "never". The peer may still
        /// rejoin.
        autoclean: Never(&Duration(secs(1), hours(10_000))), default(r#""24h""#) => set(autoclean);
        /// Clients disconnected per second by `flockmq cluster drain`.
        drain_rate: Integer(1, 1_000_000), default("500") => set(drain_rate);
        /// Maximum time for which SIGTERM and SIGINT drain the node, moving its clients, sessions and delayed messages
        /// to peers. With "0s" it stops without a drain, and its persistent sessions fail over to a standby. If it has
        /// no standby, they stay in the data_dir, or are lost without one.
        drain_timeout: Duration(secs(0), hours(24)), default(r#""0s""#) => set(drain_timeout);
        /// Maximum time that a starting node waits for silent seeds before it reports ready.
        join_grace: Duration(secs(0), hours(1)), default(r#""2s""#) => set(join_grace);
        /// Whether a starting node stays not ready, and accepts no clients, until it has reached a peer or its seeds
        /// list only itself. After a stop of all nodes, it then waits up to 30 s for the peers from its last run, even
        /// with sessions.copies = 1.
        join_required: Boolean, default("false") => set(join_required);
        /// "gossip": every node serves, whatever it can reach. "raft": a client has one owner, and a node without a
        /// quorum refuses clients and subscriptions. See docs/raft.md before you change it on a running cluster.
        consistency as CONSISTENCY: Word(&["gossip", "raft"]), default(r#""gossip""#)
            => fill(consistency, word(&[("gossip", Consistency::Gossip), ("raft", Consistency::Raft)]));
    }

    /// For srv: seeds.
    CLUSTER_DNS in "cluster.dns" for DnsSettings, form(Optional) {
        /// The name servers, each as IP or IP:port. If empty, the system's.
        servers: List, default("[]") => fill(servers, list(discovery::name_server));
    }

    /// For etcd: seeds. Each node keeps its address in the key PREFIX/CLUSTER_NAME/nodes/NODE_ID.
    CLUSTER_ETCD in "cluster.etcd" for EtcdSettings, form(Optional) {
        /// Time to live (TTL) of a node's key: 1s to 24h. It is renewed after a third of that, and removed at
        /// shutdown.
        ttl: Duration(secs(1), hours(24)), default(r#""1m""#) => set(ttl);
        /// A user who may read and write the keys below the prefix.
        user: Text, example(r#""flockmq""#) => fill_optional(user, text);
        /// The user's password.
        password as ETCD_PASSWORD: Text, example(r#""change-me""#).secrecy(Secret);
        /// A file with the password, instead of `password`.
        password_file as ETCD_PASSWORD_FILE: Path, example(r#""/etc/flockmq/etcd-password""#).compared();
        /// For https: the CA certificates for verifying the server. If unset, the system's CAs.
        cafile: Path, example(r#""/etc/flockmq/etcd-ca.crt""#) => fill_optional(cafile, path);
        /// For https: the client certificate that the node presents.
        cert as ETCD_CERT: Path, example(r#""/etc/flockmq/etcd-client.crt""#);
        /// The certificate's private key.
        key as ETCD_KEY: Path, example(r#""/etc/flockmq/etcd-client.key""#);
    }

    /// For k8s: seeds, which read the EndpointSlices of a Service. A pod needs none of these keys.
    CLUSTER_K8S in "cluster.k8s" for KubernetesSettings, form(Optional) {
        /// The API server. If unset: KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT.
        server: Text, example(r#""https://127.0.0.1:6443""#).secrecy(Url)
            => fill_optional(server, discovery::server_url);
        /// The bearer token, which is read for each request. If unset, for https: that of the pod's service account.
        token_file: Path, example(r#""/etc/flockmq/k8s-token""#) => fill_optional(token_file, path);
        /// For https: the CA certificates for verifying the server. If unset, those of the pod's service account.
        cafile: Path, example(r#""/etc/flockmq/k8s-ca.crt""#) => fill_optional(cafile, path);
        /// The name of the cluster port in the Service. Without such a port, that of cluster.listen is used.
        port_name: Text, default(r#""cluster""#) => fill(port_name, kind::name);
        /// "ip" connects to a pod's address, and "dns" to its name HOSTNAME.SERVICE.NAMESPACE.SUFFIX.
        address_type: Word(&["ip", "dns"]), default(r#""ip""#)
            => fill(address_type, word(&[("ip", AddressType::Ip), ("dns", AddressType::Dns)]));
        /// The SUFFIX of those names.
        suffix: Text, default(r#""svc.cluster.local""#) => fill(suffix, host_name);
    }

    /// For mcast: seeds. Each node announces the cluster's name and its own address every second.
    CLUSTER_MCAST in "cluster.mcast" for MulticastSettings, form(Optional) {
        /// The address on which announcements are received. If unset: the seed's port on all interfaces.
        listen: Text, example(r#""0.0.0.0:7947""#).scope(Node) => fill_optional(listen, socket_address);
        /// The address of the interface for an IPv4 group. With 0.0.0.0 the system chooses.
        interface: Text, default(r#""0.0.0.0""#).scope(Node) => fill(interface, discovery::interface);
        /// The hop limit of announcements: 1 keeps them in the local network.
        ttl: Integer(0, 255), default("1") => set(ttl);
        /// Whether other nodes on this machine receive the announcements.
        loop: Boolean, default("true") => set(loops_back);
    }

    /// Raft mode. Give all nodes the same values.
    CLUSTER_RAFT in "cluster.raft" for RaftSettings, form(Optional) {
        /// The names of the voters. If empty, the nodes at the seeds bootstrap the group, and the leader keeps 1, 3 or
        /// 5 voters.
        voters as RAFT_VOTERS: List, default("[]") => fill(voters, list(kind::name));
        /// Instead of `voters`: the names of the nodes that bootstrap the group, for seeds that do not name each node.
        /// The leader then chooses the voters among all nodes. The key has no effect once the group exists.
        founders as RAFT_FOUNDERS: List, default("[]").scope(InheritedNode) => fill(founders, list(kind::name));
        /// Policy for the connected clients of a node without a lease: "serve" keeps them, and "close" disconnects
        /// them.
        isolated: Word(&["serve", "close"]), default(r#""serve""#)
            => fill(isolated, word(&[("serve", Isolated::Serve), ("close", Isolated::Close)]));
        /// Timeout of a SUBACK's wait for all nodes, and of a `flockmq cluster raft` command.
        timeout: Duration(ms(100), secs(60)), default(r#""5s""#) => set(timeout);
        /// Timeout of a CONNECT's wait for its claim.
        try_lock_timeout: Duration(ms(100), secs(60)), default(r#""8s""#) => set(claim_timeout);
        /// The length of one tick.
        heartbeat as RAFT_HEARTBEAT: Duration(ms(1), secs(60)), default(r#""50ms""#);
        /// Ticks between two heartbeats of the leader.
        heartbeat_tick as RAFT_HEARTBEAT_TICK: Integer(1, 10_000), default("3");
        /// Ticks of the shortest election timeout. The longest is twice that. An election must fit into
        /// cluster.dead_after.
        election_tick as RAFT_ELECTION_TICK: Integer(1, 10_000), default("6");
        /// Ticks of the shortest election timeout, instead of election_tick; 0 leaves it to that key.
        min_election_tick as RAFT_MIN_ELECTION_TICK: Integer(0, 10_000), default("0");
        /// Ticks of the longest election timeout; 0 is twice the shortest.
        max_election_tick as RAFT_MAX_ELECTION_TICK: Integer(0, 10_000), default("0");
        /// Maximum time between two snapshots. One is also taken when the log has grown by 4 MiB and by the size of the
        /// table.
        snapshot_interval: Duration(secs(1), hours(24)), default(r#""10m""#) => set(snapshot_interval);
        /// Compression of snapshots: "lz4", "zstd", "zlib", "snappy" or "none".
        compression: Word(&["lz4", "zstd", "zlib", "snappy", "none"]), default(r#""lz4""#)
            => fill(compression, word(COMPRESSIONS));
        /// Bytes of the log or of a snapshot in one message, up to 512KiB.
        max_size_per_msg: Size(4 << 10, 512 << 10), default(r#""256KiB""#) => set(message_bytes_max);
        /// Claims and releases in one batch of a node, up to 8192.
        proposal_batch_size: Integer(1, RaftSettings::COMMANDS_MAX as i64), default("2048") => set(batch_max);
        /// An election begins only if most voters have lost the leader. Only true is accepted.
        pre_vote as RAFT_PRE_VOTE: Boolean, default("true");
        /// A leader grants leases only while most voters confirm it. Only true is accepted.
        check_quorum as RAFT_CHECK_QUORUM: Boolean, default("true");
        /// Reads use a quorum. Only "Safe" is accepted.
        read_only_option as RAFT_READ_ONLY_OPTION: Text, default(r#""Safe""#);
    }

    /// Stops a node that stays unavailable, so that its supervisor can act. In Raft mode a node is unavailable without
    /// a lease, and in gossip mode if it has lost most members at once and their ports do not refuse connections.
    CLUSTER_HEALTH in "cluster.health" for HealthSettings, form(Optional) {
        /// Whether the process exits. Checks count only after the node has been available once.
        exit_on_node_unavailable: Boolean, default("false") => set(exits);
        /// The exit code.
        exit_code as HEALTH_EXIT_CODE: Integer(-1, 255), default("1");
        /// The number of checks in a row that must fail.
        max_continuous_unavailable_count: Integer(1, 1_000_000), default("10") => set(failures_max);
        /// Time between two checks.
        unavailable_check_interval: Duration(ms(10), hours(1)), default(r#""2s""#) => set(interval);
    }

    /// Mutual TLS between nodes, instead of the secret. The files are watched, and changes take effect without a
    /// restart.
    CLUSTER_TLS in "cluster.tls", form(Optional) {
        /// This node's certificate chain. It must be valid for both servers and clients; its names are not checked.
        cert as TLS_CERT: Path, example(r#""/etc/flockmq/node.crt""#).reload(IfSet);
        /// The certificate's private key.
        key as TLS_KEY: Path, example(r#""/etc/flockmq/node.key""#).reload(IfSet);
        /// The CA certificates of the nodes. Any node with a certificate from one of them may join, so issue nothing
        /// else with them.
        ca as TLS_CA: Path, example(r#""/etc/flockmq/nodes-ca.crt""#).reload(IfSet);
    }
}
