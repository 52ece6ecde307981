//! The streams of `[[stream]]`: their state, purging, and the stored messages of a topic.

use std::collections::BTreeMap;

use flockmq_broker::StreamReport;
use flockmq_mqtt::sorting::SortCold as _;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::{Limit, Targets};
use crate::route::{Role, Route};

const ABILITY: &str = "keep streams";

operation! {
    /// List the streams, with the node, the size and the readers of each.
    #[derive(Default)]
    pub struct ListStreams {
        pub targets: Targets,
    }
    route = Route::get("/api/v1/streams", Role::Viewer)
        .returns(200, "All streams.");
    reply = StreamList;
}

impl FanOut for ListStreams {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for ListStreams {
    fn merge(&self, mut gathered: Gathered<StreamList>) -> Result<StreamList, ApiError> {
        let mut reports: Vec<StreamReport> = gathered.take_replies().flat_map(|list| list.streams).collect();
        // The node with a stream's messages describes it. The others add their readers.
        reports.sort_cold_by_key(|report| (report.node.is_none(), !report.ready));
        let mut streams = BTreeMap::new();
        for mut report in reports {
            let readers = std::mem::take(&mut report.readers);
            streams.entry(report.name.clone()).or_insert(report).readers += readers;
        }
        Ok(StreamList { streams: streams.into_values().collect(), unreachable: gathered.unreachable() })
    }
}

operation! {
    /// Show one stream.
    pub struct GetStream {
        /// The stream's name.
        #[schema(example = "climate")]
        pub name: String,
        pub targets: Targets,
    }
    route = Route::get("/api/v1/streams/{name}", Role::Viewer)
        .returns(200, "A list with this stream.")
        .errors(&[(404, "No responding node has the stream or its messages.")]);
    reply = StreamList;
}

/// The streams.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct StreamList {
    /// The streams, by name.
    pub streams: Vec<StreamReport>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

operation! {
    /// Drop all messages of a stream.
    pub struct PurgeStream {
        /// The stream's name.
        #[schema(example = "climate")]
        pub name: String,
        pub targets: Targets,
    }
    route = Route::post("/api/v1/streams/{name}/purge", Role::Operator)
        .returns(200, "The request was sent to the nodes; `done` says whether the messages are deleted.")
        .errors(&[(404, "No responding node has the stream or its messages.")]);
    body = StreamPurge;
    reply = StreamPurged;
}

impl FanOut for PurgeStream {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for PurgeStream {
    fn merge(&self, mut gathered: Gathered<StreamPurged>) -> Result<StreamPurged, ApiError> {
        let mut merged = StreamPurged { done: false, purged: 0, unreachable: gathered.unreachable() };
        for reply in gathered.take_replies() {
            merged.done |= reply.done;
            merged.purged += reply.purged;
        }
        Ok(merged)
    }
}

/// The body of a purge, which has no fields.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamPurge {}

/// The result of a purge.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct StreamPurged {
    /// Whether the node with the stream's messages has dropped them.
    pub done: bool,
    /// The number of dropped messages; 0 for a stream that is no longer configured.
    pub purged: u64,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

operation! {
    /// List the newest messages that a stream has of one topic.
    ///
    /// The response has payloads, so it is for operators only.
    pub struct ListStreamMessages {
        /// The Topic Name.
        #[schema(min_length = 1, example = "sensors/hall")]
        pub topic: String,
        /// The maximum number of messages; 100 by default.
        pub limit: Option<Limit<1000>>,
        /// Bytes of each payload; 1,024 by default.
        #[schema(format = "uint32", maximum = 16384)]
        pub payload: Option<u64>,
    }
    route = Route::get("/api/v1/stream-messages", Role::Operator)
        .returns(200, "The messages.");
    reply = StoredMessages;
}

/// The newest stored messages of a topic.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct StoredMessages {
    /// The stream that has them; null if no stream has the topic, or if it does not respond.
    pub stream: Option<String>,
    /// The messages, oldest first.
    pub messages: Vec<StreamedMessage>,
    /// Whether the stream is known to have no older message of the topic.
    pub complete: bool,
}

/// A message in a stream.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = StoredMessage)]
pub struct StreamedMessage {
    /// The message's time in the stream, in milliseconds since 1970.
    pub at_ms: u64,
    /// The message's number in the stream.
    pub position: u64,
    /// The Topic Name.
    pub topic: String,
    /// The QoS of the PUBLISH.
    pub qos: u8,
    /// The RETAIN flag of the PUBLISH.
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
