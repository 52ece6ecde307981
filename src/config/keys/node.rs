//! The keys of the node and its store.

use super::Form::{Optional, Plain};
use super::Reload::Always;
use super::Scope::{InheritedNode, Node};
use super::Secrecy::{Secret, Url};
use super::Type::{Boolean, Duration, Integer, Path, Size, Text, Word};
use super::{Key, Section, ms, secs};

pub(super) const SECTIONS: &[Section] = sections! {
    "": form(Plain) {
        /// Directory for the node's identity, persistent sessions, and retained and delayed messages. It is created if
        /// missing. Without it or [store] the node keeps everything in memory and is a new node after each start.
        data_dir: Path, example(r#""data/node1""#).scope(Node);
        /// "sync": acknowledgements wait for the disk, so no crash or power failure loses acknowledged data.
        ///
        /// "async": they do not wait; the last `flush_interval` and the commit in progress may be lost.
        ///
        /// "none": as "async", but without syncing; data that the system has received survives a process crash only.
        durability: Word(&["sync", "async", "none"]), default(r#""sync""#);
        /// Time between commits with "async" and "none": 1ms to 60s.
        flush_interval: Duration(ms(1), secs(60)), default(r#""200ms""#);
        /// Disk space kept free for deletions, so that a full disk can empty again. With less free space the node
        /// refuses messages that it would have to store. If unset: 5 % of the disk, from 32 MiB to 2 GiB, or a quarter
        /// of a very small disk. 0 reserves nothing.
        disk_reserve: Size(0, u64::MAX), example(r#""400MiB""#).scope(Node);
    }

    /// A Redis in place of data_dir, for a machine without a disk. Each node.name has its own keys; see docs/redis.md.
    "store": form(Optional).scope(Node) {
        /// The kind of store. There is only this one.
        type: Word(&["redis"]), example(r#""redis""#);
        /// redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS. With Redis Sentinel:
        /// redis+sentinel://[USER:PASSWORD@]HOST[:PORT],HOST[:PORT]/NAME[/DATABASE], or rediss+sentinel://.
        url: Text, example(r#""rediss://redis.example.org:6379/0""#).secrecy(Url);
        /// The first part of each key. If unset: "flockmq".
        prefix: Text, example(r#""site7""#);
        /// The password, instead of the one in the URL.
        password: Text, example(r#""feathers""#).secrecy(Secret);
        /// A file with the password.
        password_file: Path, example(r#""/run/secrets/redis""#);
        /// The user at the sentinels.
        sentinel_user: Text, example(r#""flockmq""#);
        /// The password at the sentinels. If unset, a sentinel that demands one gets the account for Redis.
        sentinel_password: Text, example(r#""quills""#).secrecy(Secret);
        /// A file with that password.
        sentinel_password_file: Path, example(r#""/run/secrets/sentinel""#);
        /// The authorities to trust with rediss://. If unset: those of the system.
        cafile: Path, example(r#""certs/ca.crt""#);
        /// A client certificate.
        cert: Path, example(r#""certs/client.crt""#);
        /// The key of that certificate.
        key: Path, example(r#""certs/client.key""#);
        /// Time after which a silent Redis counts as failed; a large commit gets more. If unset: "5s".
        timeout: Duration(ms(100), secs(600)), example(r#""10s""#);
        /// Allow durability = "sync" with a Redis that has no CONFIG command. Set it only if that Redis syncs every
        /// write before it answers. If unset: false.
        assume_fsync: Boolean, example("true");
    }

    "node": form(Plain) {
        /// The node's name in logs, metrics and `flockmq cluster status`: up to 64 bytes without spaces. It may change,
        /// and should be unique. If unset: the host name, or "node" if that is unknown.
        name: Text, example(r#""node1""#).scope(Node);
        /// The machine, rack or site with which this node may fail: up to 253 bytes without spaces. A cluster keeps the
        /// copies of sessions in different zones where it can.
        zone: Text, example(r#""rack-1""#).scope(Node);
        /// Whether the node takes no clients and runs no bridges until `flockmq backup restore` has succeeded in its
        /// cluster. Afterwards the key has no effect, for as long as the cluster keeps its data. See docs/backup.md.
        wait_for_restore: Boolean, default("false").scope(Node);
        /// Whether the node takes the cluster configuration of `flockmq config apply`. If false, only its own file,
        /// variables and flags count, and it refuses changes. See docs/configuration.md.
        cluster_config: Boolean, default("true").scope(InheritedNode);
        /// The directory with the certificates and secrets that the cluster configuration may name. If unset, it can
        /// name none.
        files_dir: Path, example(r#""/run/secrets""#).scope(InheritedNode).reload(Always);
        /// The number of threads that serve clients and peers: 1 to 1024. If unset: one for each available core.
        threads: Integer(1, 1_024), example("4").scope(Node);
        /// The interval at which the node handles its events while about 1,000 or more clients are active each second:
        /// up to 2ms. Batching saves CPU and adds latency; "0s" turns it off. See docs/scaling.md.
        batch_interval: Duration(ms(0), ms(2)), default(r#""1ms""#).scope(InheritedNode);
    }
};
