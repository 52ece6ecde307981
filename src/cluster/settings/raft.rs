//! The settings of Raft mode, and of the check that ends an unavailable node.

use std::time::Duration;

/// `cluster.consistency`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Every node serves, whatever it can reach.
    #[default]
    Gossip,
    /// A node takes clients and subscriptions only with the consent of a quorum.
    Raft,
}

/// The fate of connected clients when their node loses its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolated {
    /// They carry on, and may be connected to another node at the same time.
    Serve,
    /// They are disconnected before anything else is written to them.
    Close,
}

/// The compression of snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    None,
    /// Zstandard.
    Zstd,
    /// LZ4 blocks.
    Lz4,
    /// zlib.
    Zlib,
    /// Snappy.
    Snappy,
}

/// The `[cluster.raft]` settings.
#[derive(Clone, Debug)]
pub struct RaftSettings {
    /// The names of the voters. If empty, the seeds found the group and the leader chooses the voters.
    pub voters: Vec<String>,
    /// The names of the nodes that found the group, if `voters` is empty. Unused once the group exists.
    pub founders: Vec<String>,
    /// The fate of connected clients without a lease.
    pub isolated: Isolated,
    /// Longest wait of a SUBACK, or of an operator's command.
    pub timeout: Duration,
    /// Longest wait of a CONNECT for its claim.
    pub claim_timeout: Duration,
    /// Pause between two heartbeats of the leader, and between two requests for a lease.
    pub heartbeat_interval: Duration,
    /// The shortest election timeout.
    pub election_min: Duration,
    /// The longest election timeout.
    pub election_max: Duration,
    /// Longest time between two snapshots of a log that grows.
    pub snapshot_interval: Duration,
    /// Bytes of entries, or of a snapshot, in one message.
    pub message_bytes_max: usize,
    /// Commands in one batch.
    pub batch_max: usize,
    /// The compression of snapshots.
    pub compression: Compression,
}

impl RaftSettings {
    /// Most commands in one entry of the log, so that any entry fits into a frame.
    pub const COMMANDS_MAX: usize = 8_192;

    /// The number of heartbeats for which a member waits for an answer, which takes a round trip and a synced write.
    pub(crate) const REQUEST_HEARTBEATS: u32 = 10;

    pub(crate) fn request_timeout(&self) -> Duration {
        Self::REQUEST_HEARTBEATS * self.heartbeat_interval
    }

    /// Longest time from a leader's death to an election. A follower waits for two timeouts, and a released node
    /// looks at its timer only every one and a half heartbeats.
    #[must_use]
    pub fn election_time(&self) -> Duration {
        2 * self.election_max + 3 * self.heartbeat_interval
    }
}

impl Default for RaftSettings {
    fn default() -> Self {
        Self {
            voters: Vec::new(),
            founders: Vec::new(),
            isolated: Isolated::Serve,
            timeout: Duration::from_secs(5),
            claim_timeout: Duration::from_secs(8),
            heartbeat_interval: Duration::from_millis(150),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            snapshot_interval: Duration::from_secs(600),
            message_bytes_max: 256 << 10,
            batch_max: 2_048,
            compression: Compression::Lz4,
        }
    }
}

/// The `[cluster.health]` settings.
#[derive(Clone, Debug)]
pub struct HealthSettings {
    /// Whether the process ends when the node stays unavailable.
    pub exits: bool,
    /// The exit code in that case.
    pub exit_code: u8,
    /// The number of checks in a row that must fail.
    pub failures_max: u32,
    /// Pause between two checks.
    pub interval: Duration,
}

impl Default for HealthSettings {
    fn default() -> Self {
        Self { exits: false, exit_code: 1, failures_max: 10, interval: Duration::from_secs(2) }
    }
}
