//! The keys of the limits of clients, sessions and messages.

use flockmq_broker::{Overlapping, RetainedMode, Settings as BrokerSettings, SharedStrategy};
use flockmq_cluster::CopyDurability;
use flockmq_mqtt::session::Settings as SessionSettings;

use super::Form::Plain;
use super::Reload::{Always, Restart};
use super::Type::{Auto, Boolean, Decimal, Duration, Integer, List, Never, Size, Text, Word};
use super::{Key, Keys, PACKET_BYTES_MAX, Section, U32_MAX, hours, ms, secs};
use crate::config::EmqxDraft;
use crate::config::kind::{entries, word};
use crate::config::mqtt::mqtt_text;

sections! {
    /// Limits per client, unless its listener overrides them. docs/mqtt.md gives the reason code for each.
    MQTT in "mqtt" for SessionSettings, form(Plain).reloadable().managed() {
        /// Unacknowledged QoS 1 and 2 messages from a client (announced as Receive Maximum).
        receive_maximum: Integer(1, 65_535), default("256") => set(receive_maximum);
        /// Unacknowledged QoS 1 and 2 messages to a client. The client's Receive Maximum lowers it.
        max_inflight: Integer(1, 65_535), default("128") => set(inflight_max);
        /// Unacknowledged bytes to a client. One message always fits.
        max_inflight_bytes: Auto(&Size(0, 1 << 40)), default(r#""auto""#) => set_limit(inflight_bytes_max);
        /// Maximum number of queued messages for an offline or slow client. Additional ones are dropped and counted.
        max_queue as MAX_QUEUE: Auto(&Integer(0, 10_000_000)), default(r#""auto""#) => set_limit(queue_len_max);
        /// Maximum number of queued bytes for an offline or slow client.
        max_queue_bytes as MAX_QUEUE_BYTES: Auto(&Size(0, 1 << 40)), default(r#""auto""#) => set_limit(queue_bytes_max);
        /// The message that a full queue drops: "newest" or "oldest". With "never", its publishers are refused on all
        /// nodes.
        queue_drop as QUEUE_DROP: Word(&["newest", "oldest", "never"]), default(r#""newest""#);
        /// Whether QoS 0 messages are queued for an offline client with a persistent session. They use at most half of
        /// the queue, and never displace another message.
        queue_qos0: Boolean, default("false") => set(queue_qos0);
        /// Time after which a message in a client's queue expires, unless it has a Message Expiry Interval of its own:
        /// a duration, or "never". Retained messages, bridges and streams are not affected.
        queue_expiry: Never(&Duration(secs(1), secs(u32::MAX as u64))), default(r#""never""#) => set(queue_expiry);
        /// Maximum time that a CONNECT waits for a failed auth source, a Raft lease or an unreachable session, counted
        /// from the start of its connection. 0 refuses it immediately.
        max_connect_hold: Duration(secs(0), secs(600)), default(r#""6s""#) => set(connect_hold_max);
        /// The response to a CONNECT that fails for a transient reason. "refuse" sends a CONNACK. "close" closes the
        /// connection without one, after which every common client library retries.
        when_unavailable: Word(&["refuse", "close"]), default(r#""refuse""#)
            => fill(closes_when_unavailable, word(&[("refuse", false), ("close", true)]));
        /// Size of a client's send buffer. Beyond it QoS 0 is dropped, and QoS 1 and 2 wait in the queue.
        max_outbox_bytes: Size(4 << 10, 1 << 40), default(r#""4MiB""#) => set(outbox_bytes_max);
        /// Maximum session expiry interval, which is how long a session outlives its connection: a duration, or "never"
        /// for no limit.
        session_expiry_max as SESSION_EXPIRY_MAX: Never(&Duration(secs(0), secs(u32::MAX as u64 - 1))),
            default(r#""never""#) => set(session_expiry_max);
        /// Shortest Keep Alive in seconds. MQTT 5 clients that ask for less are assigned this value.
        min_keep_alive as MIN_KEEP_ALIVE: Integer(0, 65_535), default("0") => set(keep_alive_min);
        /// Longest Keep Alive in seconds. MQTT 5 clients that ask for more, or for none, are assigned this value. 65535
        /// leaves the choice to the client.
        max_keep_alive: Integer(1, 65_535), default("65535") => set(keep_alive_max);
        /// Refuse MQTT 3 clients that ask for more than max_keep_alive, or for none. They cannot be assigned a value.
        refuse_longer_keep_alive: Boolean, default("false") => set(longer_keep_alive_refused);
        /// A client that is silent for this multiple of its Keep Alive is disconnected. The standard says 1.5.
        keep_alive_multiplier as KEEP_ALIVE_MULTIPLIER: Decimal(1, 1_000), default("1.5");
        /// Maximum message size: the largest packet from a client (announced as Maximum Packet Size). "auto" limits
        /// adapt to it, so this is the only key to raise for larger messages. "256MiB" means the protocol's maximum,
        /// and is not announced.
        max_packet_size as MAX_PACKET_SIZE: Size(128, PACKET_BYTES_MAX), default(r#""16MiB""#).reload(Restart);
        /// Largest payload from a client; 0 leaves it to max_packet_size. A larger message is dropped, and its client
        /// stays connected. A client with a larger Will is refused.
        max_payload_size: Size(0, PACKET_BYTES_MAX), default("0") => set(payload_size_max);
        /// Topic aliases that one client may set.
        topic_alias_maximum: Integer(0, 65_535), default("16") => set(topic_alias_maximum);
        /// Topic aliases that the node sets towards a client. The client's Topic Alias Maximum lowers it.
        max_topic_aliases_made: Integer(0, 65_535), default("16") => set(topic_aliases_made_max);
        /// Response Information for MQTT 5 clients that request it; %c is the client ID. Empty for none.
        response_information as RESPONSE_INFORMATION: Text, default(r#""""#);
        /// Refuse a payload that is marked as UTF-8 but is not.
        payload_format_check: Boolean, default("false") => set(payload_format_check);
        /// Maximum number of subscriptions per client.
        max_subscriptions_per_client: Integer(1, 10_000_000), default("10000") => set(subscriptions_max);
        /// Maximum number of levels in a topic name or topic filter.
        max_topic_levels: Integer(1, 65_535), default("128") => set(topic_levels_max);
        /// Refuse topics with control characters. Some clients fail on them: mosquitto_sub reconnects forever.
        refuse_control_characters: Boolean, default("false") => set(control_characters_refused);
        /// Maximum length of a topic name or topic filter in bytes. The protocol allows 65535.
        max_topic_len: Integer(1, 65_535), default("65535") => set(topic_len_max);
        /// Maximum length of a client ID in bytes.
        max_client_id_len: Integer(23, 65_535), default("256") => set(client_id_len_max);
        /// Refuse clients whose client ID does not begin with this text.
        client_id_prefix: Text, default(r#""""#) => fill(client_id_prefix, mqtt_text);
        /// Accept clients without a client ID, and assign them one.
        allow_zero_length_clientid: Boolean, default("true") => set(empty_client_id_allowed);
        /// The prefix of the client IDs that the node assigns.
        assigned_id_prefix as ASSIGNED_ID_PREFIX: Text, default(r#""auto-""#) => fill(assigned_id_prefix, mqtt_text);
        /// Replace a client's ID with its user name, so that each user has one session. Clients without a user name are
        /// refused.
        use_username_as_clientid: Boolean, default("false") => set(user_name_is_client_id);
        /// Give each mountpoint its own client IDs, so that tenants can use the same ones. Commands then name a client
        /// as tenant:MOUNTPOINT+ID. After a change, the clients of mountpoints start new sessions.
        mount_client_ids: Boolean, default("false") => set(mounts_client_ids);
        /// The MQTT versions that clients may use.
        versions: List, default(r#"["3.1", "3.1.1", "5"]"#)
            => fill(versions, entries(word(SessionSettings::VERSION_WORDS)));
        /// PUBLISH packets per second from a client, with a burst of one second; 0 is unlimited. The node pauses
        /// reading from a faster client, so nothing is lost unless it closes meanwhile.
        max_message_rate: Integer(0, U32_MAX), default("0") => set(message_rate_max);
        /// Bytes per second from a client, enforced like max_message_rate; 0 is unlimited. WebSocket headers and pings
        /// count too.
        max_byte_rate: Size(0, 1 << 40), default("0") => set(byte_rate_max);
        /// Highest QoS: 0, 1 or 2 (announced as Maximum QoS). Higher messages are refused, and subscriptions are
        /// downgraded.
        max_qos as MAX_QOS: Integer(0, 2), default("2");
        /// Allow retained messages (announced). If false, RETAIN is refused in MQTT 5 and ignored in MQTT 3.
        retain_available: Boolean, default("true") => set(retain_available);
        /// With retain_available = false, refuse RETAIN in MQTT 3 too, by closing the connection.
        refuse_unavailable_retain: Boolean, default("false") => set(unavailable_retain_refused);
        /// Allow shared subscriptions, $share/name/filter (announced).
        shared_available: Boolean, default("true") => set(shared_available);
        /// Allow exclusive subscriptions, $exclusive/filter. They are never available in a cluster.
        exclusive_available: Boolean, default("true") => set(exclusive_available);
        /// Allow + and # in topic filters (announced).
        wildcard_available: Boolean, default("true") => set(wildcard_available);
        /// Allow Subscription Identifiers (announced).
        subscription_ids_available: Boolean, default("true") => set(subscription_ids_available);
    }

    /// Limits of all sessions together.
    SESSIONS in "sessions" for BrokerSettings, form(Plain).managed() {
        /// Maximum number of sessions, online or offline. A client that needs a new one is refused.
        max_sessions: Auto(&Integer(1, U32_MAX)), default(r#""auto""#).reload(Always)
            => set_limit(sessions.sessions_max);
        /// Maximum number of connections on all listeners of this node together; 0 is unlimited.
        max_connections: Integer(0, U32_MAX), default("0").reload(Always) => set(sessions.connections_max);
        /// Memory for Wills that wait for their delay. Beyond it, clients with a delayed Will are refused.
        max_will_bytes: Auto(&Size(0, 1 << 40)), default(r#""auto""#).reload(Always)
            => set_limit(sessions.will_bytes_max);
        /// Maximum number of messages in all queues, in memory or on disk. Additional ones are dropped and counted.
        /// From 75 % on, each queue may grow only to a sixteenth of its own limits.
        max_queued: Auto(&Integer(0, U32_MAX)), default(r#""auto""#).reload(Always) => set_limit(sessions.queued_max);
        /// Bytes in all queues, enforced like max_queued.
        max_queued_bytes as SESSIONS_MAX_QUEUED_BYTES: Auto(&Size(0, 1 << 50)), default(r#""auto""#).reload(Always)
            => set_limit(sessions.queued_bytes_max);
        /// Disk space for the parts of queues beyond an automatic mqtt.max_queue or mqtt.max_queue_bytes, including
        /// replicas.
        max_overflow_bytes as SESSIONS_MAX_OVERFLOW_BYTES: Auto(&Size(0, 1 << 50)), default(r#""auto""#).reload(Always)
            => set_limit(sessions.overflow_bytes_max);
        /// Memory for the send buffers of all slow clients. Beyond it each is treated as if it had reached
        /// max_outbox_bytes.
        max_outbox_memory: Auto(&Size(0, 1 << 40)), default(r#""auto""#).reload(Always)
            => set_limit(sessions.outbox_memory_max);
        /// Memory for the queues of persistent sessions. With a data_dir the rest is on disk only, and still counts
        /// towards mqtt.max_queue and mqtt.max_queue_bytes.
        max_queue_memory: Auto(&Size(0, 1 << 40)), default(r#""auto""#) => set_limit(sessions.queue_memory_max);
        /// Time from a restart after a crash until the stored Wills of connected clients are published. Reconnecting
        /// before then cancels the Will. Needs a data_dir.
        will_after_restart: Duration(secs(0), hours(1)), default(r#""10s""#) => set(sessions.will_after_restart);
        /// The replication factor in a cluster, which is the number of nodes that have each persistent session and
        /// delayed message: 1 to 3. With more than 1, they fail over when their node fails, and acknowledgements wait
        /// for the replicas. Without a cluster the default is 1. See docs/guarantees.md.
        copies: Integer(1, 3), default("2") => set(sessions.copies);
        /// Memory for the replicas that this node keeps for other nodes. Beyond it the longest queues spill to the data
        /// directory, or lose their replicas if there is none. A longer session that moves to this node is also written
        /// straight to disk.
        max_copy_bytes: Auto(&Size(0, 1 << 40)), default(r#""auto""#) => set_limit(sessions.copy_bytes_max);
        /// When the replicas that this node keeps reach its `data_dir`. After a power failure of the whole cluster, they
        /// replace a node that does not return. Use the same value on all nodes.
        ///
        /// "async": they are synced in the background within a second, and that second may be lost.
        ///
        /// "sync": acknowledgements wait for both disks, so nothing is lost. This needs a `data_dir`.
        ///
        /// "memory": they are not stored, which saves writes.
        copy_durability as SESSIONS_COPY_DURABILITY: Word(&["memory", "async", "sync"]), default(r#""async""#)
            => fill(sessions.copy_durability, word(CopyDurability::WORDS));
    }

    /// Compatibility with EMQX 5. Use the same values on all nodes. See docs/from-emqx.md.
    EMQX in "emqx" for EmqxDraft, form(Plain) {
        /// Publish connects and disconnects on $SYS/brokers/NODE/clients/ID/connected and …/disconnected.
        client_events: Boolean, default("false") => set(broker.has_presence_topics);
        /// Serve the common part of EMQX's REST API below /api/v5 on http.bind.
        api: Boolean, default("false") => set(http.settings.has_emqx_api);
        /// Time for which a token from /api/v5/login is valid.
        token_lifetime: Duration(secs(1), hours(365 * 24)), default(r#""1h""#)
            => set(http.settings.login_tokens.lifetime);
        /// Count that time from the token's last use, as EMQX does, and not from the login.
        extend_tokens: Boolean, default("false") => set(http.settings.login_tokens.is_extended_by_use);
        /// Let a ban of a user or an address disconnect the clients that it covers. In EMQX it only refuses new
        /// connections. A ban of a client ID always disconnects that client.
        bans_disconnect: Boolean, default("true") => set(broker.wide_bans_disconnect);
        /// Make access decisions as EMQX does, which is less strict. An anonymous client keeps the user name that it
        /// sends, a certificate does not replace a login, the permissions from a login precede the node's own rules,
        /// and a rule treats a subscription's filter as a topic.
        access: Boolean, default("false").reload(super::Reload::Always) => set(auth.rules.follows_emqx);
    }

    /// Statistics under $SYS/broker/ and $SYS/cluster/.
    SYS in "sys" for BrokerSettings, form(Plain) {
        /// Time between updates of changed values; "0s" turns them off.
        interval: Duration(secs(0), hours(24)), default(r#""10s""#) => set(sys_interval);
        /// Let clients publish to $SYS/broker/connection/+/state, where mosquitto bridges report their state, and to
        /// the $ topics that mean nothing to a node, such as $aws/things/lamp. ACL rules apply. Use the same value on
        /// all nodes.
        client_topics: Boolean, default("false") => set(has_client_topics);
    }

    SUBSCRIPTIONS in "subscriptions" for BrokerSettings, form(Plain) {
        /// Delivery to a client with several matching subscriptions. Each shared subscription always gets its own
        /// delivery.
        ///
        /// "once": one delivery, with the highest QoS and all Subscription Identifiers.
        ///
        /// "each": one delivery per subscription.
        overlapping: Word(&["once", "each"]), default(r#""once""#) => fill(overlapping, word(Overlapping::WORDS));
    }

    SHARED in "shared" for BrokerSettings, form(Plain) {
        /// Strategy for load balancing over a shared subscription's members, on all nodes. Offline and busy members
        /// come last. Use the same strategy on all nodes.
        ///
        /// "random": any member.
        ///
        /// "round_robin": in turn, per publisher.
        ///
        /// "round_robin_per_group": in turn, over all publishers.
        ///
        /// "sticky": the same member until it leaves.
        ///
        /// "local": a member on the publisher's node.
        ///
        /// "hash_clientid", "hash_topic": the same member for each publisher or topic.
        ///
        /// "least_inflight": the member with the smallest backlog.
        strategy: Word(&["random", "round_robin", "round_robin_per_group", "sticky", "local", "hash_clientid", "hash_topic", "least_inflight"]),
            default(r#""round_robin""#) => fill(shared.strategy, word(SharedStrategy::WORDS));
    }

    /// Retained messages and their limits on this node.
    RETAINED in "retained" for BrokerSettings, form(Plain).managed() {
        /// Storage in a cluster. Use the same mode on all nodes.
        ///
        /// "replicate": every node stores every message, within its own limits.
        ///
        /// "fetch": only the node of the last publish stores it, and new subscriptions query the peers. This saves
        /// memory and traffic, but subscribing takes longer, and a node's messages are unavailable while it is down.
        mode: Word(&["replicate", "fetch"]), default(r#""replicate""#)
            => fill(retained.mode, word(RetainedMode::WORDS));
        /// With "fetch", the longest wait for the peers' messages, counted from the query.
        window: Duration(ms(1), secs(60)), default(r#""2s""#) => set(retained.window);
        /// Maximum number of retained messages. Beyond this or the next two limits, an MQTT 5 message at QoS 1 or 2 is
        /// refused; any other is delivered but not retained.
        max_messages: Auto(&Integer(0, U32_MAX)), default(r#""auto""#).reload(Always)
            => set_limit(retained.messages_max);
        /// Payload bytes of one retained message.
        max_payload: Auto(&Size(0, PACKET_BYTES_MAX)), default(r#""auto""#).reload(Always)
            => set_limit(retained.payload_max);
        /// Bytes of all retained messages, in memory or on disk.
        max_bytes: Auto(&Size(0, 1 << 40)), default(r#""auto""#).reload(Always) => set_limit(retained.bytes_max);
        /// Memory for retained messages. With a data_dir the rest is on disk only, largest first.
        max_memory: Auto(&Size(0, 1 << 40)), default(r#""auto""#) => set_limit(retained.memory_max);
    }

    /// Limits of delayed messages ($delayed/seconds/topic). They are held in memory, and also stored in the data_dir.
    DELAYED in "delayed" for BrokerSettings, form(Plain).reloadable().managed() {
        /// Maximum number of pending messages; 0 disables delayed messages.
        max_messages: Integer(0, U32_MAX), default("100000") => set(delayed.messages_max);
        /// Memory for pending messages.
        max_bytes: Auto(&Size(0, 1 << 40)), default(r#""auto""#) => set_limit(delayed.bytes_max);
        /// Longest delay, in seconds.
        max_seconds: Integer(0, U32_MAX), default("4294967") => set(delayed.seconds_max);
    }

    /// Temporary cluster-wide bans for clients that keep reconnecting, such as two devices with one client ID. See
    /// `flockmq bans`.
    FLAPPING in "flapping" for BrokerSettings, form(Plain).reloadable().managed() {
        /// Ban a client with more CONNECTs than this on one node within `window`; 0 disables it.
        max_connects: Integer(0, U32_MAX), default("0") => set(flapping.connects_max);
        /// Period over which CONNECTs are counted.
        window: Duration(secs(1), hours(365 * 24)), default(r#""1m""#) => set(flapping.window);
        /// Duration of the ban.
        ban_time: Duration(secs(1), hours(365 * 24)), default(r#""5m""#) => set(flapping.ban_time);
    }
}
