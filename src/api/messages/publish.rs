//! Publishing without an MQTT client.

use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::operation;
use crate::route::{Role, Route};

operation! {
    /// Publish a message.
    ///
    /// The publisher is a client without an identifier, and access rules do not apply. For QoS 1 and 2, retained and
    /// delayed messages, the request waits until the message is on the disks that must store it.
    pub struct PublishMessage {}
    route = Route::post("/api/v1/publish", Role::Operator)
        .returns(200, "The message is published, as with a PUBACK.")
        .errors(&[
            (403, "Publishing to this topic is forbidden."),
            (503, "The node is restoring a backup, is waiting for one, or cannot reach a majority."),
            (507, "A `[retained]` or `[delayed]` limit is reached, or the data directory is not writable."),
        ]);
    body = NewMessage;
    reply = PublishOutcome;
}

/// A message to publish.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PublishOrder)]
pub struct NewMessage {
    /// The Topic Name. `[[rewrite]]` and `$delayed/` apply.
    #[schema(min_length = 1, example = "lights/hall")]
    pub topic: String,
    /// The payload as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The payload in Base64, in place of `payload`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// The QoS; 0 by default.
    #[serde(default)]
    #[schema(maximum = 2)]
    pub qos: u8,
    /// Whether the message is retained.
    #[serde(default)]
    pub retain: bool,
    /// The MQTT 5 properties.
    #[serde(default)]
    pub properties: NewMessageProperties,
}

/// The MQTT 5 properties, named as in `flockmq sub --json`, except for `payload_format`.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PublishProperties)]
pub struct NewMessageProperties {
    /// The Payload Format Indicator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_format: Option<PublishFormat>,
    /// The Message Expiry Interval, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 4294967295.0)]
    pub message_expiry: Option<u32>,
    /// The Response Topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_topic: Option<String>,
    /// The Correlation Data as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_data: Option<String>,
    /// The Correlation Data in Base64, in place of `correlation_data`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_data_base64: Option<String>,
    /// The Content Type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The User Properties, as pairs of name and value.
    #[serde(default)]
    pub user: Vec<(String, String)>,
}

/// The format of a payload.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "the variants need no words")]
pub enum PublishFormat {
    Utf8,
    Bytes,
}

/// The outcome of publishing.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PublishOutcome {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The topic after `[[rewrite]]`.
    pub topic: String,
    /// Copies for clients of this node.
    pub copies: usize,
    /// Peers that got the message for their clients.
    pub nodes: usize,
    /// Whether there was any delivery.
    pub matched: bool,
    /// The delay of a delayed message, which has no deliveries yet.
    pub delay_seconds: Option<u64>,
}
