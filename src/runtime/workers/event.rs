//! The things that happen to clients and messages, in the form in which bridges get them.

use std::net::SocketAddr;

use bytes::Bytes;
use flockmq_mqtt::codec::Qos;

macro_rules! kinds {
    ($($variant:ident, $name:literal, $text:literal;)*) => {
        /// The kind of an [`Event`]. Queues store its number, so new kinds are added at the end.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum EventKind {
            #[default]
            $(#[doc = $text] $variant,)*
        }

        impl EventKind {
            /// Every kind, in the order of their numbers.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name in `events` and in templates.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

kinds! {
    MessagePublish, "message_publish", "A message was accepted from its publisher.";
    MessageDelivered, "message_delivered", "A message was sent to a subscriber.";
    MessageAcked, "message_acked", "A subscriber has acknowledged a message.";
    MessageDropped, "message_dropped", "A message was refused, or a delivery was dropped.";
    OfflineMessage, "offline_message", "A message was queued for a client that is offline.";
    ClientConnect, "client_connect", "A CONNECT has arrived.";
    ClientConnack, "client_connack", "A CONNECT was accepted or refused.";
    ClientConnected, "client_connected", "A client has its session.";
    ClientDisconnected, "client_disconnected", "A client's connection has ended.";
    ClientSubscribe, "client_subscribe", "A client has asked for a subscription.";
    ClientUnsubscribe, "client_unsubscribe", "A client has asked to end a subscription.";
    SessionCreated, "session_created", "A session has begun.";
    SessionTerminated, "session_terminated", "A session has ended.";
    SessionSubscribed, "session_subscribed", "A session has a new subscription.";
    SessionUnsubscribed, "session_unsubscribed", "A subscription has ended.";
    NodeDown, "node_down", "A node was declared down, which stands for the disconnects of its clients.";
}

/// One thing that happened to a client or a message. Fields that do not apply to its kind are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The kind.
    pub kind: EventKind,
    /// Unique in the flock, and the same in every repeat.
    pub id: String,
    /// Nanoseconds since 1970. No two events of a node have the same time.
    pub unix_ns: u64,
    /// The name of the node on which it happened, or of the node that is down.
    pub node: String,
    /// The publisher of a published message, the subscriber of a copy, or else the client concerned.
    pub client_id: Option<String>,
    /// That client's user.
    pub user: Option<String>,
    /// That client's address.
    pub address: Option<SocketAddr>,
    /// The publisher of a subscriber's copy, if it is known.
    pub publisher: Option<String>,
    /// The Protocol Level of the connection: 3, 4 or 5.
    pub protocol_level: Option<u8>,
    /// Seconds of the connection's Keep Alive.
    pub keep_alive: Option<u16>,
    /// Clean Start of the connection.
    pub clean_start: Option<bool>,
    /// Session Present of the CONNACK. For a takeover, whether the new connection resumes the session.
    pub session_present: Option<bool>,
    /// Further details of the connection. Release 0.3.0 stores none.
    pub connection: Option<ConnectionDetails>,
    /// The Topic Filter and QoS of a subscription.
    pub subscription: Option<(String, Qos)>,
    /// The message.
    pub message: Option<Content>,
    /// The reason of a CONNACK, a disconnect, a session's end or a drop.
    pub reason: Option<String>,
    /// The id of the rule that has selected it for its queue. Release 0.3.0 stores none.
    pub rule: Option<u64>,
    /// Whether other nodes have reported this disconnect, or a later connection. Queues do not store it.
    pub is_superseded: bool,
    /// Whether it has been among the dead letters.
    pub is_retried: bool,
}

/// The details that all events of one connection share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionDetails {
    /// The time of its CONNECT, in milliseconds since 1970.
    pub connected_ms: u64,
    /// The port of its listener; 0 for a Unix socket.
    pub local_port: u16,
    /// The Session Expiry Interval in seconds.
    pub session_expiry_s: u32,
    /// The time of its session's epoch. Only the node of the connection knows it.
    pub epoch_time: u64,
}

/// A message or an event that a bridge has set aside.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadLetter {
    /// The event as it was queued, or the message as it came in.
    pub event: Event,
    /// Whether it came from the other system.
    pub is_incoming: bool,
    /// The key of a record that came in.
    pub key: Option<Bytes>,
    /// The reason for which it was set aside.
    pub error: String,
    /// The time of that, in nanoseconds since 1970.
    pub failed_ns: u64,
    /// A hash of what the templates made of it; 0 if they failed.
    pub digest: u64,
}

/// An application message that owns its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// The Topic Name.
    pub topic: String,
    /// The payload.
    pub payload: Bytes,
    /// The QoS with which it is published.
    pub qos: Qos,
    /// The Retain flag with which it is published.
    pub retain: bool,
    /// The properties of MQTT 5.
    pub properties: ContentProperties,
}

/// The properties of MQTT 5 that travel with a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContentProperties {
    /// The Payload Format Indicator.
    pub is_utf8: Option<bool>,
    /// The remaining seconds of the Message Expiry Interval.
    pub expiry_s: Option<u32>,
    /// The Content Type.
    pub content_type: Option<String>,
    /// The Response Topic.
    pub response_topic: Option<String>,
    /// The Correlation Data.
    pub correlation_data: Option<Bytes>,
    /// The User Properties, in their order.
    pub user: Vec<(String, String)>,
}
