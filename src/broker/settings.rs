//! The broker's node-wide limits and options.

use std::time::Duration;

use flockmq_mqtt::codec::{Qos, RetainHandling, SubscribeOptions};
use flockmq_mqtt::session::Mountpoint;
use flockmq_mqtt::topic::{FilterTemplate, REWRITES_MAX, Rewrite, RewriteAction, RewriteError, Rewrites};

/// Limits and choices of the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Interval at which the `$SYS` values are published; zero disables them.
    pub sys_interval: Duration,
    /// Whether clients may publish to the `$` topics that are not reserved.
    pub has_client_topics: bool,
    /// Whether connects and disconnects are published on EMQX's presence topics.
    pub has_presence_topics: bool,
    /// Whether a ban of a user or an address also disconnects the clients that it covers.
    #[doc(hidden)]
    pub wide_bans_disconnect: bool,
    /// Sessions.
    pub sessions: SessionsSettings,
    /// Retained messages.
    pub retained: RetainedSettings,
    /// Shared subscriptions.
    pub shared: SharedSettings,
    /// Delivery to a client with overlapping subscriptions.
    pub overlapping: Overlapping,
    /// Topic rewrite rules.
    pub rewrite: RewriteSettings,
    /// Subscriptions that every client is given.
    pub auto_subscribe: AutoSubscribeSettings,
    /// Delayed messages.
    pub delayed: DelayedSettings,
    /// Flapping detection.
    pub flapping: FlappingSettings,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sys_interval: Duration::from_secs(10),
            has_client_topics: false,
            has_presence_topics: false,
            wide_bans_disconnect: true,
            sessions: SessionsSettings::default(),
            retained: RetainedSettings::default(),
            shared: SharedSettings::default(),
            overlapping: Overlapping::default(),
            rewrite: RewriteSettings::default(),
            auto_subscribe: AutoSubscribeSettings::default(),
            delayed: DelayedSettings::default(),
            flapping: FlappingSettings::default(),
        }
    }
}

/// Delivery of a message that matches several of a client's non-shared subscriptions; the standard allows
/// both ways [MQTT5-3.3.4]. Each shared subscription always gets its own copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overlapping {
    /// One copy at the highest QoS, with the Subscription Identifiers of all of them.
    #[default]
    Once,
    /// A copy for each of them, at its QoS and with its Subscription Identifier.
    Each,
}

impl Overlapping {
    /// The variants with their names in the configuration.
    pub const WORDS: &[(&'static str, Self)] = &[("once", Self::Once), ("each", Self::Each)];
}

/// A key of a section, and what is wrong with it.
pub type WrongKey = (&'static str, String);

/// Topic rewrite rules, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RewriteSettings {
    pub(super) rules: Rewrites,
}

impl RewriteSettings {
    /// The actions that a rule can apply to, with their names in the configuration.
    pub const ACTIONS: &[(&'static str, RewriteAction)] = &[
        ("all", RewriteAction::All),
        ("publish", RewriteAction::Publish),
        ("subscribe", RewriteAction::Subscribe),
    ];

    /// Adds a rule behind the others.
    ///
    /// # Errors
    /// The key that is wrong.
    pub fn add(
        &mut self,
        action: RewriteAction,
        source: &str,
        pattern: &str,
        target: &str,
    ) -> Result<(), WrongKey> {
        let rule = Rewrite::new(action, source, pattern, target).map_err(|error| {
            let key = match &error {
                RewriteError::Source(_) => "source",
                RewriteError::Pattern(_) => "pattern",
                RewriteError::Target(_)
                | RewriteError::TargetName(_)
                | RewriteError::TargetOwn
                | RewriteError::TargetFilter(_) => "target",
            };
            (key, error.to_string())
        })?;
        if !self.rules.push(rule) {
            return Err(("source", format!("the limit of {REWRITES_MAX} rules is reached")));
        }
        Ok(())
    }
}

/// Maximum number of automatic subscriptions.
const AUTO_SUBSCRIPTIONS_MAX: usize = 64;

/// Subscriptions that every client is given, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutoSubscribeSettings {
    pub(super) subscriptions: Vec<AutoSubscription>,
}

/// One automatic subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AutoSubscription {
    pub(super) filter: FilterTemplate,
    pub(super) options: SubscribeOptions,
}

impl AutoSubscribeSettings {
    /// Adds a subscription; `qos` and `retain_handling` are the numbers of SUBSCRIBE, from 0 to 2.
    ///
    /// # Errors
    /// The key that is wrong.
    pub fn add(
        &mut self,
        filter: &str,
        qos: u8,
        no_local: bool,
        retain_as_published: bool,
        retain_handling: u8,
    ) -> Result<(), WrongKey> {
        let filter = FilterTemplate::parse(filter).map_err(|error| ("filter", error.to_string()))?;
        if no_local && filter.is_shared() {
            return Err(("no_local", "a shared subscription does not support this option".to_owned())); // [MQTT5-3.8.3-4]
        }
        if self.subscriptions.len() == AUTO_SUBSCRIPTIONS_MAX {
            return Err(("filter", format!("the limit of {AUTO_SUBSCRIPTIONS_MAX} is reached")));
        }
        let qos = Qos::from_u8(qos).ok_or(("qos", "the QoS must be 0, 1 or 2".to_owned()))?;
        let retain_handling = match retain_handling {
            0 => RetainHandling::SendAlways,
            1 => RetainHandling::SendIfNew,
            _ => RetainHandling::DoNotSend,
        };
        let options = SubscribeOptions { qos, no_local, retain_as_published, retain_handling };
        self.subscriptions.push(AutoSubscription { filter, options });
        Ok(())
    }
}

/// Limits of delayed messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelayedSettings {
    /// Maximum number of messages. 0 disables the feature; `$delayed/…` is then treated like any other `$`
    /// topic.
    pub messages_max: usize,
    /// Bytes of memory for all of them.
    pub bytes_max: usize,
    /// Longest delay, in seconds.
    pub seconds_max: u32,
}

impl DelayedSettings {
    /// Whether messages may be published for later.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.messages_max > 0
    }
}

impl Default for DelayedSettings {
    fn default() -> Self {
        Self { messages_max: 100_000, bytes_max: 256 << 20, seconds_max: 4_294_967 }
    }
}

/// Settings for banning clients that reconnect too often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlappingSettings {
    /// Maximum CONNECTs per client and window on this node; 0 disables flapping detection.
    pub connects_max: u32,
    /// Length of the counting window.
    pub window: Duration,
    /// Duration of the ban.
    pub ban_time: Duration,
}

impl Default for FlappingSettings {
    fn default() -> Self {
        Self { connects_max: 0, window: Duration::from_secs(60), ban_time: Duration::from_secs(300) }
    }
}

/// Limits of the sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionsSettings {
    /// Maximum number of sessions, connected or offline.
    pub sessions_max: usize,
    /// Maximum number of connections of all listeners together; 0 means no limit.
    pub connections_max: usize,
    /// Maximum bytes of memory for Wills that wait for their delay.
    pub will_bytes_max: usize,
    /// Maximum queued messages of all clients, in memory or on disk.
    pub queued_max: usize,
    /// Maximum total bytes of queued messages.
    pub queued_bytes_max: usize,
    /// Disk space for the parts of queues beyond their automatic limits, including the replicas on this node's disk.
    #[doc(hidden)]
    pub overflow_bytes_max: usize,
    /// Maximum bytes of pending output for all slow clients together.
    pub outbox_memory_max: usize,
    /// Maximum bytes of memory for the queues of persisted sessions. Further messages are spilled and read
    /// back from disk on demand.
    pub queue_memory_max: usize,
    /// Delay after a restart before publishing the Wills of clients that were connected at the crash, so that
    /// they can reconnect.
    pub will_after_restart: Duration,
    /// The number of nodes that are to have each persistent session, in a cluster.
    pub copies: usize,
    /// Maximum bytes of memory for the sessions that this node keeps for others.
    pub copy_bytes_max: usize,
    /// When those sessions reach this node's disk.
    pub copy_durability: flockmq_cluster::CopyDurability,
    /// The mountpoints of this node's listeners. Each is a tenant, whose sessions are kept from the others.
    pub mountpoints: Vec<Mountpoint>,
}

impl Default for SessionsSettings {
    fn default() -> Self {
        Self {
            sessions_max: 1_000_000,
            connections_max: 0,
            will_bytes_max: 256 << 20,
            queued_max: 10_000_000,
            overflow_bytes_max: 0,
            queued_bytes_max: usize::try_from(64_u64 << 30).unwrap_or(usize::MAX / 2),
            outbox_memory_max: 256 << 20,
            queue_memory_max: 256 << 20,
            will_after_restart: Duration::from_secs(10),
            copies: 1,
            copy_bytes_max: 1 << 30,
            copy_durability: flockmq_cluster::CopyDurability::default(),
            mountpoints: Vec::new(),
        }
    }
}

/// The placement of retained messages in a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RetainedMode {
    /// Every node stores every message.
    #[default]
    Replicate,
    /// Only the publishing node stores a message; a new subscription fetches from the other nodes.
    Fetch,
}

impl RetainedMode {
    /// The variants with their names in the configuration.
    pub const WORDS: &[(&'static str, Self)] = &[("replicate", Self::Replicate), ("fetch", Self::Fetch)];
}

/// Limits of the retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedSettings {
    /// The placement of the messages in a cluster.
    pub mode: RetainedMode,
    /// In fetch mode, the time that a new subscription waits for the peers' messages.
    pub window: Duration,
    /// Maximum number of messages.
    pub messages_max: usize,
    /// Maximum bytes of one payload.
    pub payload_max: usize,
    /// Maximum total bytes.
    pub bytes_max: usize,
    /// Maximum bytes of memory, given a data directory. Further messages stay on disk and are read on demand.
    pub memory_max: usize,
}

impl Default for RetainedSettings {
    fn default() -> Self {
        Self {
            mode: RetainedMode::Replicate,
            window: Duration::from_secs(2),
            messages_max: 1_000_000,
            payload_max: 1 << 20,
            bytes_max: 1 << 30,
            memory_max: 1 << 30,
        }
    }
}

impl RetainedSettings {
    /// Whether a node of a cluster keeps only what was published there.
    #[must_use]
    pub fn is_fetched(&self) -> bool {
        self.mode == RetainedMode::Fetch
    }
}

/// Options for shared subscriptions. The session settings decide whether they are available.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedSettings {
    /// The strategy that chooses a member for each message.
    pub strategy: SharedStrategy,
}

/// The strategy that chooses the member of a shared subscription for a message. Every strategy skips a member
/// that cannot take the message at once (offline, at its Receive Maximum, not reading) if another can.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SharedStrategy {
    /// Any member.
    Random,
    /// Round robin per publisher. Publishers are hashed onto a small number of counters.
    #[default]
    RoundRobin,
    /// The members in turn, for all publishers together.
    RoundRobinPerGroup,
    /// One member until it goes offline, then another.
    Sticky,
    /// A member on the publisher's node if there is one; of several the next in turn.
    Local,
    /// One member per publisher, by a hash of its Client Identifier.
    HashClientId,
    /// One member per topic, by a hash of the Topic Name.
    HashTopic,
    /// The member with the fewest messages waiting or unacknowledged.
    LeastInflight,
}

impl SharedStrategy {
    /// The variants with their names in the configuration.
    pub const WORDS: &[(&'static str, Self)] = &[
        ("random", Self::Random),
        ("round_robin", Self::RoundRobin),
        ("round_robin_per_group", Self::RoundRobinPerGroup),
        ("sticky", Self::Sticky),
        ("local", Self::Local),
        ("hash_clientid", Self::HashClientId),
        ("hash_topic", Self::HashTopic),
        ("least_inflight", Self::LeastInflight),
    ];
}
