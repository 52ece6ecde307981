//! The limits that a session works under: those of the listener that its client came through last.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::client_id::{ASSIGNED_PREFIX, ClientId};
use super::mountpoint::Mountpoint;
use super::outbox::QueueRoom;
use crate::codec::{Connect, ProtocolVersion, Qos, ReasonCode};
use crate::seeded_bugs::{self, Bug};
use crate::topic::{SubscriptionFilter, TopicName, TopicRef};

/// The most retained bytes in an outbox. Live messages wait behind them, and more would not make a replay faster.
const REPLAY_BYTES_MAX: usize = 256 << 10;
/// The most retained bytes in an outbox while the node is crowded. Many replays together would otherwise use up its memory
/// for all outboxes.
const CROWDED_REPLAY_BYTES_MAX: usize = 4 << 10;

/// Limits of one session. All sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The name of the listener; `None` for a session whose client has not connected to this node.
    pub listener: Option<Arc<str>>,
    /// The prefix of all the client's topics.
    pub mountpoint: Option<Mountpoint>,
    /// QoS 1 and 2 publishes that a client may have unacknowledged: announced to MQTT 5 clients as Receive
    /// Maximum [MQTT5-3.2.2.3.3].
    pub receive_maximum: u16,
    /// QoS 1 and 2 publishes that may be unacknowledged towards a client; the client's own Receive Maximum
    /// lowers it.
    pub inflight_max: u16,
    /// Maximum bytes in flight towards a client; one message of any size is always allowed.
    pub inflight_bytes_max: usize,
    /// Maximum messages queued for an offline or slow client.
    pub queue_len_max: usize,
    /// Maximum bytes queued for an offline or slow client, including per-message overhead.
    pub queue_bytes_max: usize,
    /// Further messages that a queue may hold while the disk's share for such queues has room.
    #[doc(hidden)]
    pub queue_overflow_len: usize,
    /// Further bytes that it may hold then.
    #[doc(hidden)]
    pub queue_overflow_bytes: usize,
    /// Whether a full queue has its publishers refused, instead of dropping messages.
    pub queue_never_drops: bool,
    /// Whether a full queue drops its oldest message instead of the new one.
    pub queue_drops_oldest: bool,
    /// Whether messages at QoS 0 are queued while the client is offline.
    #[doc(hidden)]
    pub queue_qos0: bool,
    /// Encoded packets that may wait for a socket; beyond it QoS 0 is dropped and QoS 1 and 2 wait in the
    /// queue.
    pub outbox_bytes_max: usize,
    /// Longest time, from the start of its connection, for which a CONNECT waits for the end of a transient fault.
    pub connect_hold_max: Duration,
    /// Whether a CONNECT that fails for a transient reason is closed without a CONNACK, after which every client retries.
    pub closes_when_unavailable: bool,
    /// Longest time a session is kept after its connection ended; `None` keeps it for ever.
    pub session_expiry_max: Option<Duration>,
    /// Shortest keep alive in seconds: a shorter one, unless it is none, is replaced by it for MQTT 5 clients
    /// [MQTT5-3.2.2-21]. 0 leaves every client its own choice.
    pub keep_alive_min: u16,
    /// Longest keep alive in seconds: a longer one (or none) is replaced by it for MQTT 5 clients
    /// [MQTT5-3.2.2-21]. 65,535 leaves every client its own choice.
    pub keep_alive_max: u16,
    /// Whether a client of MQTT 3 is refused if it asks for more than `keep_alive_max`, or for no Keep Alive.
    pub longer_keep_alive_refused: bool,
    /// The time for which a client may be silent, in milliseconds for each second of its Keep Alive.
    #[doc(hidden)]
    pub silence_ms_per_keep_alive: u32,
    /// The time after which a queued message without an expiry of its own expires; `None` for never.
    #[doc(hidden)]
    pub queue_expiry: Option<Duration>,
    /// Largest packet taken from a client, and announced as Maximum Packet Size.
    pub packet_size_max: u32,
    /// Topic aliases that a client may set [MQTT5-3.2.2.3.8].
    pub topic_alias_maximum: u16,
    /// Topic aliases that this node makes towards a client; the client's own Topic Alias Maximum lowers it
    /// [MQTT5-3.1.2-26].
    pub topic_aliases_made_max: u16,
    /// Told to clients that ask for Response Information [MQTT5-3.2.2.3.15]; `%c` stands for the Client Identifier.
    pub response_information: Option<Box<str>>,
    /// Whether a payload that is falsely declared to be UTF-8 is refused (0x99).
    pub payload_format_check: bool,
    /// Subscriptions of one session.
    pub subscriptions_max: usize,
    /// Levels of a Topic Name or Topic Filter.
    pub topic_levels_max: usize,
    /// Whether topics with control characters are refused.
    pub control_characters_refused: bool,
    /// Bytes of a Topic Name, or of a Topic Filter with its `$share/{ShareName}/`.
    pub topic_len_max: usize,
    /// Bytes of a Client Identifier.
    pub client_id_len_max: usize,
    /// The text with which every Client Identifier must begin.
    pub client_id_prefix: String,
    /// The text with which the Client Identifiers that this node makes begin.
    pub assigned_id_prefix: String,
    /// Whether a client may leave the choice of its Client Identifier to this node.
    pub empty_client_id_allowed: bool,
    /// Whether the User Name replaces the Client Identifier.
    pub user_name_is_client_id: bool,
    /// Whether the mountpoint is part of the names of sessions, so that tenants can use the same Client Identifiers.
    pub mounts_client_ids: bool,
    /// The versions of MQTT that clients may speak.
    pub versions: Vec<ProtocolVersion>,
    /// Largest payload of a PUBLISH or a Will; 0 means no limit.
    pub payload_size_max: usize,
    /// Maximum PUBLISH packets per second from a client, which is also the burst size; 0 means no limit.
    /// Reading from a faster client pauses until its rate allows more.
    pub message_rate_max: u32,
    /// Maximum bytes per second from a client, enforced like the message rate; 0 means no limit.
    pub byte_rate_max: u64,
    /// Highest QoS of a PUBLISH, of a Will and of a subscription: announced as Maximum QoS [MQTT5-3.2.2-9].
    /// Subscriptions that ask for more are granted this one [MQTT5-3.2.2-10].
    pub qos_max: Qos,
    /// Whether messages may be retained; if not, clients are told so [MQTT5-3.2.2.3.5].
    pub retain_available: bool,
    /// Whether a client of MQTT 3 is then disconnected for RETAIN, as one of MQTT 5 is.
    pub unavailable_retain_refused: bool,
    /// Whether shared subscriptions are taken; if not, clients are told so [MQTT5-3.2.2.3.13].
    pub shared_available: bool,
    /// Whether exclusive subscriptions are available; if not, their filters are refused as invalid.
    pub exclusive_available: bool,
    /// Whether Topic Filters may contain wildcards; if not, clients are told so [MQTT5-3.2.2.3.11].
    pub wildcard_available: bool,
    /// Whether subscriptions may have identifiers; if not, clients are told so [MQTT5-3.2.2.3.12].
    pub subscription_ids_available: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            listener: None,
            mountpoint: None,
            receive_maximum: 256,
            inflight_max: 128,
            inflight_bytes_max: 128 << 20,
            queue_len_max: 100_000,
            queue_bytes_max: 16 << 20,
            queue_overflow_len: 0,
            queue_overflow_bytes: 0,
            queue_never_drops: false,
            queue_drops_oldest: false,
            queue_qos0: false,
            connect_hold_max: Duration::from_secs(6),
            closes_when_unavailable: false,
            outbox_bytes_max: 4 << 20,
            session_expiry_max: None,
            keep_alive_min: 0,
            keep_alive_max: u16::MAX,
            longer_keep_alive_refused: false,
            silence_ms_per_keep_alive: 1_500,
            queue_expiry: None,
            // Large enough for firmware images and the device lists that bridges retain. Memory is allocated
            // only as bytes arrive.
            packet_size_max: 16 << 20,
            topic_alias_maximum: 16,
            topic_aliases_made_max: 16,
            response_information: None,
            payload_format_check: false,
            subscriptions_max: 10_000,
            topic_levels_max: 128,
            control_characters_refused: false,
            // The standard's maximum. Byte limits bound memory everywhere except in subscriptions.
            topic_len_max: 65_535,
            client_id_len_max: 256,
            client_id_prefix: String::new(),
            assigned_id_prefix: ASSIGNED_PREFIX.to_owned(),
            empty_client_id_allowed: true,
            user_name_is_client_id: false,
            mounts_client_ids: false,
            versions: vec![ProtocolVersion::V31, ProtocolVersion::V311, ProtocolVersion::V5],
            payload_size_max: 0,
            message_rate_max: 0,
            byte_rate_max: 0,
            qos_max: Qos::ExactlyOnce,
            retain_available: true,
            unavailable_retain_refused: false,
            shared_available: true,
            exclusive_available: true,
            wildcard_available: true,
            subscription_ids_available: true,
        }
    }
}

/// The largest Remaining Length [MQTT5-1.5.5]. Client libraries take no larger number for a Maximum Packet Size either.
const REMAINING_LEN_MAX: u32 = 268_435_455;

impl Settings {
    /// The part of the outbox that retained messages for a new subscription may fill. They can wait, whereas a live
    /// message at QoS 0 is dropped if it finds the outbox full.
    #[doc(hidden)]
    #[must_use]
    pub fn replay_bytes_max(&self, is_crowded: bool) -> usize {
        if seeded_bugs::has(Bug::ReplayFillsOutbox) {
            return self.outbox_bytes_max;
        }
        self.outbox_bytes_max.div_ceil(4).min(if is_crowded {
            CROWDED_REPLAY_BYTES_MAX
        } else {
            REPLAY_BYTES_MAX
        })
    }

    /// The largest packet that MQTT can express, with its fixed header.
    pub const PACKET_SIZE_MAX: u32 = REMAINING_LEN_MAX + 5;

    /// The names of the versions in a configuration.
    pub const VERSION_WORDS: &[(&str, ProtocolVersion)] = &[
        ("3.1", ProtocolVersion::V31),
        ("3.1.1", ProtocolVersion::V311),
        ("5", ProtocolVersion::V5),
        ("5.0", ProtocolVersion::V5),
    ];

    /// Sets the largest packet that is taken. More than the largest Remaining Length means that the node has no limit of its
    /// own.
    pub fn set_packet_size_max(&mut self, bytes: u32) {
        self.packet_size_max = if bytes <= REMAINING_LEN_MAX { bytes } else { Self::PACKET_SIZE_MAX };
    }

    /// The Maximum Packet Size that clients are told; `None` when the protocol's own limit is the only one.
    pub(super) fn packet_size_announced(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.packet_size_max).filter(|max| max.get() <= REMAINING_LEN_MAX)
    }

    /// Sets `qos_max` from its number, clamped to 2.
    pub fn set_qos_max(&mut self, number: u8) {
        self.qos_max = Qos::from_u8(number).unwrap_or(Qos::ExactlyOnce);
    }

    /// Whether a Topic Name or Topic Filter of so many levels is taken.
    #[must_use]
    pub fn takes_topic(&self, topic: &str, levels: usize) -> bool {
        topic.len() <= self.topic_len_max
            && levels <= self.topic_levels_max
            && !(self.control_characters_refused && topic.chars().any(char::is_control))
    }

    /// These limits for a restored session, with what it has kept of its last listener.
    pub(super) fn restored(
        self: &Arc<Self>,
        mountpoint: Option<&Mountpoint>,
        never_drops: bool,
    ) -> Arc<Self> {
        if mountpoint.is_none() && self.queue_never_drops == never_drops {
            return Arc::clone(self);
        }
        let mountpoint = mountpoint.or(self.mountpoint.as_ref()).cloned();
        Arc::new(Self { mountpoint, queue_never_drops: never_drops, ..Self::clone(self) })
    }

    /// These settings with the queue limits of `other` where those are larger; `None` if none is. A queue that takes
    /// QoS 0 is the larger one.
    #[doc(hidden)]
    #[must_use]
    pub fn with_wider_queue(&self, other: &Self) -> Option<Self> {
        let queue_qos0 = self.queue_qos0 || other.queue_qos0;
        let limits = |it: &Self| {
            [it.queue_len_max, it.queue_bytes_max, it.queue_overflow_len, it.queue_overflow_bytes]
        };
        let (own, other) = (limits(self), limits(other));
        let wider = std::array::from_fn(|at| own[at].max(other[at]));
        let [queue_len_max, queue_bytes_max, queue_overflow_len, queue_overflow_bytes] = wider;
        (wider != own || queue_qos0 != self.queue_qos0).then(|| Self {
            queue_qos0,
            queue_len_max,
            queue_bytes_max,
            queue_overflow_len,
            queue_overflow_bytes,
            ..self.clone()
        })
    }

    /// The most messages and bytes of a queue that overflows to the disk.
    #[doc(hidden)]
    #[must_use]
    pub fn queue_ceiling(&self) -> (usize, usize) {
        (
            self.queue_len_max.saturating_add(self.queue_overflow_len),
            self.queue_bytes_max.saturating_add(self.queue_overflow_bytes),
        )
    }

    /// The present limits of a queue with so many messages and bytes. A shortage of the node's `room`, or of the disk's
    /// share for long queues, stops its growth but takes nothing away.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn queue_limits(
        &self,
        queued: (usize, usize),
        room: QueueRoom,
        is_overflow_full: bool,
    ) -> (usize, usize) {
        // Divisor of a queue's limits while the node-wide limits are nearly reached.
        const SHORT_PART: usize = 16;

        let (len, bytes) = (self.queue_len_max, self.queue_bytes_max);
        let ceiling = self.queue_ceiling();
        let assured = match room {
            QueueRoom::Plenty if is_overflow_full => (len, bytes),
            QueueRoom::Plenty => return ceiling,
            QueueRoom::Little => (len / SHORT_PART, bytes / SHORT_PART),
            QueueRoom::Nothing => (0, 0),
        };
        (ceiling.0.min(queued.0.max(assured.0)), ceiling.1.min(queued.1.max(assured.1)))
    }

    /// Whether a queue that never drops has reached its [limits](Self::queue_limits). It then takes only messages that have
    /// nowhere else to go.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn queue_refuses(&self, queued: (usize, usize), room: QueueRoom, is_overflow_full: bool) -> bool {
        self.queue_never_drops && 0 < queued.0 && {
            let (len, bytes) = self.queue_limits(queued, room, is_overflow_full);
            len <= queued.0 || bytes <= queued.1
        }
    }

    /// The most messages and bytes that a queue ever holds. One that never drops has a reserve for the messages that were
    /// accepted before all nodes knew that it is full.
    #[doc(hidden)]
    #[must_use]
    pub fn queue_capacity(&self) -> (usize, usize) {
        const RESERVE: (usize, usize) = (100_000, 64 << 20);
        let (len, bytes) = self.queue_ceiling();
        if !self.queue_never_drops {
            return (len, bytes);
        }
        (len.saturating_add(len.max(RESERVE.0)), bytes.saturating_add(bytes.max(RESERVE.1)))
    }

    /// Whether a payload is within `payload_size_max`.
    pub(super) fn takes_payload(&self, payload: &[u8]) -> bool {
        self.payload_size_max == 0 || payload.len() <= self.payload_size_max
    }

    /// The name of the client's session, if it is not the Client Identifier of its CONNECT.
    #[must_use]
    pub fn replaced_client_id(&self, connect: &Connect<'_>) -> Option<ClientId> {
        if self.user_name_is_client_id {
            return self.client_id_of_user(connect.user_name?);
        }
        let sent = self.mounts_client_ids.then(|| ClientId::parse(connect.client_id, usize::MAX))?;
        Some(self.mount_client_id(sent.ok()?))
    }

    /// Adds the mountpoint to a Client Identifier, if identifiers are mounted.
    pub(super) fn mount_client_id(&self, id: ClientId) -> ClientId {
        match &self.mountpoint {
            Some(mountpoint) if self.mounts_client_ids => id.mounted(mountpoint),
            Some(_) | None => id,
        }
    }

    /// The Client Identifier of all clients of this user, if User Names replace the identifiers.
    pub(super) fn client_id_of_user(&self, user: &str) -> Option<ClientId> {
        let id = self.user_name_is_client_id.then(|| ClientId::parse(user, usize::MAX))?;
        Some(self.mount_client_id(id.ok()?))
    }

    /// Puts the mountpoint in front of a client's Topic Name; `None` if there is no mountpoint.
    pub(super) fn mount_name(&self, topic: TopicRef<'_>) -> Result<Option<TopicName>, ReasonCode> {
        self.mountpoint.as_ref().map(|mountpoint| mountpoint.name(topic)).transpose()
    }

    /// Puts the mountpoint, if there is one, in front of a client's filter.
    ///
    /// # Errors
    /// 0x8F: the result is too long.
    pub fn mount_filter(&self, filter: SubscriptionFilter) -> Result<SubscriptionFilter, ReasonCode> {
        match &self.mountpoint {
            Some(mountpoint) => mountpoint.filter(filter),
            None => Ok(filter),
        }
    }

    /// Whether a client of this version is refused if it sets RETAIN.
    pub(super) fn refuses_retain(&self, version: ProtocolVersion) -> bool {
        !self.retain_available && (version == ProtocolVersion::V5 || self.unavailable_retain_refused)
    }

    /// The keep alive in force for a client that asks for `asked`, in seconds; 0 is none.
    #[must_use]
    pub(super) fn keep_alive(&self, asked: u16) -> u16 {
        let is_limited = self.keep_alive_max != u16::MAX;
        match asked {
            0 if is_limited => self.keep_alive_max,
            0 => 0,
            // The maximum wins if the two limits conflict.
            asked => asked.max(self.keep_alive_min).min(self.keep_alive_max),
        }
    }
}
