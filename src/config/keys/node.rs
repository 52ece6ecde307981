//! The keys of the node and its store.

use flockmq_storage::Durability;

use super::Form::{Optional, Plain};
use super::Reload::Always;
use super::Scope::{InheritedNode, Node};
use super::Secrecy::{Secret, Url};
use super::Type::{Boolean, Duration, Integer, Path, Size, Text, Word};
use super::{Key, Keys, Section, hours, ms, secs};
use crate::config::kind::{self, word};
use crate::config::node;

sections! {
    TOP_LEVEL in "" for flockmq_storage::Settings, form(Plain) {
        /// Directory for the node's identity, persistent sessions, and retained and delayed messages. It is created if
        /// missing. Without it or [store] the node keeps everything in memory and is a new node after each start.
        data_dir as DATA_DIR: Path, example(r#""data/node1""#).scope(Node);
        /// "sync": acknowledgements wait for the disk, so no crash or power failure loses acknowledged data.
        ///
        /// "async": they do not wait; the last `flush_interval` and the commit in progress may be lost.
        ///
        /// "none": as "async", but without syncing; data that the system has received survives a process crash only.
        durability: Word(&["sync", "async", "none"]), default(r#""sync""#) => fill(durability, word(Durability::WORDS));
        /// Time between commits with "async" and "none": 1ms to 60s.
        flush_interval: Duration(ms(1), secs(60)), default(r#""200ms""#) => set(flush_interval);
        /// Disk space kept free for deletions, so that a full disk can be emptied again. With less free space the node
        /// refuses messages that it would have to store. If unset: 5 % of the disk, from 32 MiB to 2 GiB, or a quarter
        /// of a very small disk. 0 reserves nothing.
        disk_reserve: Size(0, u64::MAX), example(r#""400MiB""#).scope(Node) => set_optional(disk_reserve);
        /// A node with standbys reads its whole store this often, at 1 MiB a second, so that damage is repaired before a client
        /// needs the data. The first pass begins within an hour of the start. "0s" turns this off.
        scrub_interval: Duration(secs(0), hours(365 * 24)), default(r#""24h""#) => set(scrub_interval);
    }

    /// Redis instead of data_dir, for a machine without a disk. Each node.name has its own keys; see
    /// docs/operations.md.
    STORE in "store", form(Optional).scope(Node) {
        /// The kind of store. Only "redis" is supported.
        type as STORE_TYPE: Word(&["redis"]), example(r#""redis""#);
        /// redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS. With Redis Sentinel:
        /// redis+sentinel://[USER:PASSWORD@]HOST[:PORT],HOST[:PORT]/NAME[/DATABASE], or rediss+sentinel://.
        url as STORE_URL: Text, example(r#""rediss://redis.example.org:6379/0""#).secrecy(Url);
        /// The prefix of each key. If unset: "flockmq".
        prefix as STORE_PREFIX: Text, example(r#""site7""#);
        /// The password, instead of the one in the URL.
        password as STORE_PASSWORD: Text, example(r#""feathers""#).secrecy(Secret);
        /// A file with the password.
        password_file as STORE_PASSWORD_FILE: Path, example(r#""/run/secrets/redis""#);
        /// The user for the sentinels.
        sentinel_user as STORE_SENTINEL_USER: Text, example(r#""flockmq""#);
        /// The password for the sentinels. If unset, a sentinel that requires one gets the Redis account.
        sentinel_password as STORE_SENTINEL_PASSWORD: Text, example(r#""quills""#).secrecy(Secret);
        /// A file with that password.
        sentinel_password_file as STORE_SENTINEL_PASSWORD_FILE: Path, example(r#""/run/secrets/sentinel""#);
        /// The CA certificates to trust with rediss://. If unset: the system's CAs.
        cafile as STORE_CAFILE: Path, example(r#""certs/ca.crt""#);
        /// A client certificate.
        cert as STORE_CERT: Path, example(r#""certs/client.crt""#);
        /// The key of that certificate.
        key as STORE_KEY: Path, example(r#""certs/client.key""#);
        /// Time after which an unresponsive Redis counts as failed; a large commit gets longer. If unset: "5s".
        timeout as STORE_TIMEOUT: Duration(ms(100), secs(600)), example(r#""10s""#);
        /// Allow durability = "sync" with a Redis that has no CONFIG command. Set it only if that Redis syncs every
        /// write before it responds. If unset: false.
        assume_fsync as STORE_ASSUME_FSYNC: Boolean, example("true");
    }

    NODE in "node" for node::Draft, form(Plain) {
        /// The node's name in logs, metrics and `flockmq cluster status`: up to 64 bytes without spaces. It may change,
        /// and should be unique. If unset: the host name, or "node" if that is unknown.
        name: Text, example(r#""node1""#).scope(Node) => fill_optional(name, kind::name);
        /// The node's availability zone, such as its machine, rack or site: up to 253 bytes without spaces. A cluster
        /// keeps the replicas of a session in different zones where it can.
        zone: Text, example(r#""rack-1""#).scope(Node) => fill_optional(zone, kind::zone);
        /// Whether the node accepts no clients and runs no bridges until `flockmq backup restore` has succeeded in its
        /// cluster. Afterwards the key has no effect, for as long as the cluster keeps its data. See docs/backup.md.
        wait_for_restore: Boolean, default("false").scope(Node) => set(waits_for_restore);
        /// Whether the node uses the cluster-wide configuration from `flockmq config apply`. If false, only its own
        /// file, variables and flags apply, and it refuses changes. See docs/cluster-configuration.md.
        cluster_config: Boolean, default("true").scope(InheritedNode) => set(takes_cluster_config);
        /// The directory with the certificates and secrets that the cluster-wide configuration may refer to. If unset,
        /// it can refer to none.
        files_dir as NODE_FILES_DIR: Path, example(r#""/run/secrets""#).scope(InheritedNode).reload(Always);
        /// The number of threads that serve clients and peers: 1 to 1024. If unset: one for each available core.
        threads as NODE_THREADS: Integer(1, 1_024), example("4").scope(Node) => set_optional(threads);
        /// The interval at which the node handles its events while about 1,000 or more clients are active each second:
        /// up to 2ms. Batching saves CPU and adds latency; "0s" turns it off. See docs/scaling.md.
        batch_interval: Duration(ms(0), ms(2)), default(r#""1ms""#).scope(InheritedNode) => set(batch_interval);
    }
}
