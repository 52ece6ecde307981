//! The cluster's settings and this node's identity.

mod raft;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::tls;

pub use self::raft::{Compression, Consistency, HealthSettings, Isolated, RaftSettings};
use super::node_id::NodeId;

const TICKS_PER_HEARTBEAT: u32 = 25;
const IDLE_TICKS_PER_HEARTBEAT: u32 = 5;
const TICK_MIN: Duration = Duration::from_millis(20);
/// A longer gap between two ticks could be taken for a pause of the process.
const TICK_MAX: Duration = Duration::from_millis(100);
/// With the default `heartbeat_interval`, this makes [`DEFAULT_HANDSHAKE_MAX`].
const HEARTBEATS_PER_HANDSHAKE: u32 = 6;
/// The default and least value of [`Settings::handshake_max`].
pub(crate) const DEFAULT_HANDSHAKE_MAX: Duration = Duration::from_secs(3);

/// The `[cluster]` settings. `config` fills them and checks what concerns more than one of them.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster's name: nodes of another name are turned away.
    pub name: String,
    /// TCP and UDP address of this node; port 0 lets the system choose one that is free for both.
    pub listen: SocketAddr,
    /// `host:port` that peers use to reach this node, or [`Settings::ADVERTISE_AUTO`]; `None` means the address it
    /// listens on.
    pub advertise: Option<String>,
    /// `host:port` at which MQTT clients reach this node. Draining peers redirect their clients to it.
    pub server_reference: Option<String>,
    /// Seeds, each `host:port` or the name of a source; this node's own address may be among them.
    pub node_address: Vec<String>,
    /// The shared secret at the start; [`Keyring`](super::Keyring) has the one in force. `None` is for a cluster with
    /// TLS or on loopback only, and `config` enforces that.
    pub secret: Option<Secret>,
    /// A second secret that peers may prove while the secret is being rotated. This node never sends with it.
    pub accepted_secret: Option<Secret>,
    /// The files of mutual TLS, which takes the place of the secret.
    pub tls: Option<tls::Settings>,
    /// The contents of those files, which the node reads before it binds the cluster.
    pub certificates: Option<Arc<tls::Certificates>>,
    /// Pause between two gossip rounds, and between two looks at the peers.
    pub gossip_interval: Duration,
    /// A peer without any sign of life for this long is down.
    pub dead_after: Duration,
    /// Whether a peer whose host refuses all nodes' connections is down at once. A configuration turns this on unless it raises
    /// `dead_after`.
    pub fast_failover: bool,
    /// Time for which a node that hears no majority stops serving. Zero turns that off, and [`Duration::MAX`] is forever.
    pub minority_wait: Duration,
    /// The zone that keeps serving when the voters are split in half. Needs `minority_wait`.
    pub tie_zone: Option<String>,
    /// Pause between two pings on a link.
    pub heartbeat_interval: Duration,
    /// The condition for sending a SUBACK.
    pub suback: SubackMode,
    /// The longest that a SUBACK waits for the peers.
    pub suback_timeout: Duration,
    /// Whether a persistent session with copies waits beyond that, until each peer has the route or is down.
    #[doc(hidden)]
    pub persistent_suback_waits: bool,
    /// Whether sessions move to the node where their client connects.
    pub sessions: bool,
    /// Timeout for a peer's next frame during a session takeover.
    pub session_timeout: Duration,
    /// Cluster size from which a claim uses the session registry instead of asking every peer.
    pub directory_nodes_min: usize,
    /// Memory for the Wills of other nodes' clients.
    pub held_will_bytes_max: usize,
    /// Bytes that one link keeps of publishes that are unsent or unacknowledged.
    pub link_buffer_bytes: usize,
    /// Time that an acknowledgement waits for peers to store the message. After it, the message is persisted
    /// locally instead.
    pub forward_timeout: Duration,
    /// Memory limit of one peer's spool. With a data directory, the spool is also backed by the disk.
    pub spool_bytes_max: usize,
    /// Disk space for the messages that exceed that memory, for all peers together.
    #[doc(hidden)]
    pub spool_disk_bytes_max: usize,
    /// Maximum time that a message stays in a spool.
    pub spool_age_max: Duration,
    /// Most route changes kept per owner, so that a peer that lags gets a range and not a snapshot.
    pub route_log_max: usize,
    /// Time after which a peer that is down or has left is removed automatically. `None` means never.
    pub autoclean: Option<Duration>,
    /// Number of clients to disconnect per second while draining.
    pub drain_rate: NonZeroU32,
    /// Maximum drain time after a stop signal. Zero stops the node immediately.
    pub drain_timeout: Duration,
    /// Whether each retained message is stored only on the node where it was published, instead of on all
    /// nodes.
    pub retained_fetch: bool,
    /// Whether this node's persistent sessions survive a restart.
    pub keeps_sessions: bool,
    /// The number of nodes that are to have this node's sessions, itself included.
    pub copies: usize,
    /// `node.zone`: the machine, rack or site with which this node may fail.
    pub zone: Option<String>,
    /// Memory for the replicas that this node keeps as a standby.
    pub copy_bytes_max: usize,
    /// When those replicas reach this node's disk, if it has one.
    pub copy_durability: CopyDurability,
    /// The incarnation that last wrote the data directory; 0 if there was none.
    pub data_of: u64,
    /// That incarnation's last liveness timestamp, in Unix milliseconds; 0 if unknown.
    pub data_until_ms: u64,
    /// Whether the data directory has served in a cluster that stores replicas. A standby that is down may then have its data.
    #[doc(hidden)]
    pub has_stored_replicas_before: bool,
    /// Time that a starting node waits for silent seeds before it reports ready.
    pub join_grace: Duration,
    /// Whether a starting node waits without a limit until it has met a peer, unless its seeds list only itself.
    pub join_required: bool,
    /// Gossip mode or Raft mode.
    pub consistency: Consistency,
    /// The settings of Raft mode.
    pub raft: RaftSettings,
    /// The check that ends an unavailable node.
    pub health: HealthSettings,
}

impl Settings {
    /// The value of `advertise` that stands for this machine's address on the route to its seeds.
    pub const ADVERTISE_AUTO: &'static str = "auto";

    /// The time for a handshake between nodes, and again for each short exchange after it. Slow heartbeats are for slow
    /// nodes or networks, where a fixed limit would keep a lost link from ever coming back under load.
    pub(crate) fn handshake_max(&self) -> Duration {
        DEFAULT_HANDSHAKE_MAX.max(self.heartbeat_interval.saturating_mul(HEARTBEATS_PER_HANDSHAKE))
    }

    /// The interval at which timeouts are checked. Each check looks at every peer, so slow heartbeats get slow ticks.
    pub(crate) fn tick(&self) -> Duration {
        (self.heartbeat_interval.min(self.forward_timeout) / TICKS_PER_HEARTBEAT).clamp(TICK_MIN, TICK_MAX)
    }

    /// The same on an idle node.
    pub(crate) fn idle_tick(&self) -> Duration {
        (self.heartbeat_interval.min(self.forward_timeout) / IDLE_TICKS_PER_HEARTBEAT)
            .clamp(TICK_MIN, TICK_MAX)
    }

    /// The time after which a node that is paused or hears no majority freezes, because its peers may soon declare it down.
    pub(crate) fn freeze_after(&self) -> Duration {
        (self.dead_after * 3 / 4).max(Duration::from_millis(250))
    }

    /// The number of ticks in this time; at least two.
    pub(crate) fn ticks(&self, time: Duration) -> u32 {
        u32::try_from(time.as_millis() / self.tick().as_millis()).unwrap_or(u32::MAX).max(2)
    }

    /// The seeds of the form `host:port`, without those that name a way of discovery.
    pub fn fixed_seeds(&self) -> impl Iterator<Item = &str> {
        self.node_address.iter().map(String::as_str).filter(|seed| {
            seed.starts_with('[') || seed.split_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        })
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: "flock".to_owned(),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 7946)),
            advertise: None,
            server_reference: None,
            node_address: Vec::new(),
            secret: None,
            accepted_secret: None,
            tls: None,
            certificates: None,
            gossip_interval: Duration::from_millis(200),
            dead_after: Duration::from_millis(2_500),
            fast_failover: false,
            minority_wait: Duration::ZERO,
            tie_zone: None,
            heartbeat_interval: Duration::from_millis(500),
            suback: SubackMode::Reachable,
            suback_timeout: Duration::from_millis(500),
            persistent_suback_waits: true,
            sessions: true,
            session_timeout: Duration::from_secs(2),
            directory_nodes_min: 8,
            held_will_bytes_max: 64 << 20,
            link_buffer_bytes: 16 * 1_024 * 1_024,
            forward_timeout: Duration::from_millis(500),
            spool_bytes_max: 64 << 20,
            spool_disk_bytes_max: 1 << 30,
            spool_age_max: Duration::from_secs(24 * 3_600),
            route_log_max: 65_536,
            autoclean: Some(Duration::from_secs(24 * 3_600)),
            drain_rate: NonZeroU32::new(500).unwrap_or(NonZeroU32::MIN),
            drain_timeout: Duration::ZERO,
            retained_fetch: false,
            keeps_sessions: false,
            copies: 1,
            zone: None,
            copy_bytes_max: 256 << 20,
            copy_durability: CopyDurability::default(),
            data_of: 0,
            data_until_ms: 0,
            has_stored_replicas_before: false,
            join_grace: Duration::from_secs(2),
            join_required: false,
            consistency: Consistency::Gossip,
            raft: RaftSettings::default(),
            health: HealthSettings::default(),
        }
    }
}

/// The condition for sending a SUBACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubackMode {
    /// Every live peer has acknowledged the route, or the time is up.
    Reachable,
    /// The subscription is active on this node; peers are not awaited.
    Local,
}

/// The way in which a standby keeps its replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum CopyDurability {
    /// The replicas end with the process.
    Memory,
    /// They are synced to the disk within a second.
    #[default]
    Async,
    /// The standby confirms only what it has synced, so acknowledgements wait for its disk.
    Sync,
}

impl CopyDurability {
    /// The variants with their names in the configuration.
    pub const WORDS: &[(&'static str, Self)] =
        &[("memory", Self::Memory), ("async", Self::Async), ("sync", Self::Sync)];
}

/// Length from which a random secret cannot be guessed.
pub(super) const SECRET_BYTES_ENOUGH: usize = 16;

/// The cluster's shared secret. It never shows itself in logs.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Vec<u8>); // Invariant: not empty.

/// The secrets in `config/`.
const EXAMPLES: &[&[u8]] = &[b"change-me-feathers-of-a-flock"];

impl Secret {
    /// # Errors
    /// An empty secret is refused: it protects nothing.
    pub fn new(secret: impl Into<Vec<u8>>) -> Result<Self, SecretError> {
        let secret = secret.into();
        if secret.is_empty() {
            return Err(SecretError::Empty);
        }
        Ok(Self(secret))
    }

    /// Whether the secret is short enough to be guessed.
    #[doc(hidden)]
    pub fn is_short(&self) -> bool {
        self.0.len() < SECRET_BYTES_ENOUGH
    }

    /// Whether the secret is one of this project's published examples.
    #[doc(hidden)]
    pub fn is_example(&self) -> bool {
        EXAMPLES.contains(
            &self.0.strip_prefix(flockmq_runtime::secret::BYTE_ORDER_MARK.as_bytes()).unwrap_or(&self.0),
        )
    }

    /// The secret itself, for key derivation and for an invited node.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// Why a secret was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The secret is empty.
    #[error("the cluster secret is empty")]
    Empty,
}

/// This node's identity.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The persistent id.
    pub id: NodeId,
    /// Grows with every start of the node.
    pub incarnation: u64,
    /// A label for people; need not be unique.
    pub name: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_secret_is_refused_and_a_real_one_stays_hidden() {
        assert_eq!(Secret::new(""), Err(SecretError::Empty));
        let secret = Secret::new("feathers").unwrap();
        assert!(!format!("{secret:?}").contains("feathers"));
        let settings = Settings { secret: Some(secret), ..Settings::default() };
        assert!(!format!("{settings:?}").contains("feathers"));
    }
}
