//! A sample of the messages that are published anywhere in the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::gathered::{FanOut, Unreachable};
use crate::operation::operation;
use crate::route::{Role, Route};

operation! {
    /// Watch the messages of the whole cluster.
    ///
    /// At most 20 events `message` come in a second. An event `rate` comes when the watch has begun and then every second,
    /// with the messages `matched` and `shown` in the last `ms` milliseconds, and the `unreachable` nodes. The stream ends
    /// after 100 seconds. The caller needs the right to make changes.
    #[derive(Default)]
    pub struct WatchMessages {
        /// A topic filter; `#` by default.
        #[schema(max_length = 4096)]
        pub filter: Option<String>,
        /// Bytes of each payload; 1,024 by default.
        #[schema(format = "uint32", maximum = 16384)]
        pub payload: Option<u64>,
    }
    route = Route::get("/api/v1/live", Role::Operator)
        .returns(200, "Server-sent events; the `data` of each is one of these.")
        .media_types(&["text/event-stream"]);
    reply = LiveEvent;
}

/// The data of an event `message` or `rate`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
#[allow(missing_docs, reason = "the variants need no words")]
pub enum LiveEvent {
    Message(LiveMessage),
    Rate(LiveRate),
}

/// The beginning of a message that has just been published.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LiveMessage {
    /// The time of the publish, in Unix milliseconds.
    pub at_ms: u64,
    /// The name of the node at which it was published.
    pub node: String,
    /// The Topic Name.
    pub topic: String,
    /// The publisher's QoS.
    pub qos: u8,
    /// The publisher's RETAIN flag.
    pub retain: bool,
    /// The publisher's Client Identifier.
    pub publisher: Option<String>,
    /// The size of the whole payload.
    pub payload_bytes: usize,
    /// The beginning of the payload, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The beginning of any other payload, in Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// Whether the payload is longer than shown.
    pub payload_truncated: bool,
}

/// The data of the event `rate`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LiveRate {
    /// The number of messages that matched.
    pub matched: u64,
    /// The number of those that the stream has shown.
    pub shown: usize,
    /// The time that the numbers cover, in milliseconds.
    pub ms: u64,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

operation! {
    /// Collect this node's messages for a watcher at a peer.
    ///
    /// Nodes use this among themselves. Other callers want `/api/v1/live`. The first request begins the watch, which ends
    /// five seconds after the last. The caller needs the right to make changes.
    #[derive(Default)]
    pub struct GetLiveBatch {
        /// A number that names the watch.
        pub watch: Option<u64>,
        /// A topic filter; `#` by default.
        #[schema(max_length = 4096)]
        pub filter: Option<String>,
        /// Bytes of each payload; 1,024 by default.
        #[schema(format = "uint32", maximum = 16384)]
        pub payload: Option<u64>,
    }
    route = Route::get("/api/v1/live/batch", Role::Operator)
        .returns(200, "The messages since the last request.");
    reply = LiveBatch;
}

impl FanOut for GetLiveBatch {
    const ABILITY: Option<&'static str> = Some("show its messages");
}

/// The messages of one node since its last batch.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LiveBatch {
    /// The node's clock, in Unix milliseconds.
    pub now_ms: u64,
    /// The number of messages that matched.
    pub matched: u64,
    /// The first of them.
    pub messages: Vec<LiveMessage>,
}
