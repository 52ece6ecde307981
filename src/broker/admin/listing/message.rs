//! A message as operators see it, with its MQTT 5 properties.

use std::time::Instant;

use flockmq_mqtt::codec::{PayloadFormat, PublishProperties};
use flockmq_mqtt::message::Publication;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::retained::PayloadListing;
use crate::publish::Excerpt;

/// Most bytes of a payload, and of properties, that are listed.
const PART_BYTES_MAX: usize = 64 << 10;

/// One message.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct MessageListing {
    /// The publisher's QoS.
    pub qos: u8,
    /// The publisher's RETAIN flag.
    pub retain: bool,
    /// The publisher's Client Identifier.
    pub publisher: Option<String>,
    /// The Message Expiry Interval; for a retained message, the rest of it.
    pub expires_in_seconds: Option<u32>,
    /// The size of the whole payload.
    pub payload_bytes: usize,
    /// The beginning of the payload, if it is requested and UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The beginning of any other requested payload, in Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// Whether the payload is longer than shown.
    pub payload_truncated: bool,
    /// The MQTT 5 properties. They are left out if there are none, or if they are longer than the requested payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties: Option<PropertyListing>,
}

/// The MQTT 5 properties of a message, named as in a request to publish.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PropertyListing {
    /// The Payload Format Indicator: `utf8` or `bytes`.
    payload_format: Option<String>,
    /// The Content Type.
    content_type: Option<String>,
    /// The Response Topic.
    response_topic: Option<String>,
    /// The Correlation Data, if it is UTF-8.
    correlation_data: Option<String>,
    /// Any other Correlation Data, in Base64.
    correlation_data_base64: Option<String>,
    /// The User Properties, as pairs of name and value.
    user: Vec<(String, String)>,
}

impl MessageListing {
    /// Lists a message. Without `payload_bytes_max`, the listing has neither payload nor properties.
    pub(super) fn new(now: Instant, message: &Publication<'_>, payload_bytes_max: Option<usize>) -> Self {
        Self::of_excerpt(&Excerpt::new(now, message, PART_BYTES_MAX), payload_bytes_max)
    }

    pub(super) fn of_excerpt(message: &Excerpt, payload_bytes_max: Option<usize>) -> Self {
        let heading = Self {
            qos: message.qos,
            retain: message.retain,
            publisher: message.publisher.as_deref().map(str::to_owned),
            expires_in_seconds: message.expiry_seconds,
            payload_bytes: message.payload_bytes,
            ..Self::default()
        };
        let Some(max) = payload_bytes_max else { return heading };
        let shown =
            PayloadListing::new(&message.payload[..message.payload.len().min(max)], message.payload_bytes);
        let properties = message.properties.as_deref().filter(|it| (1..=max).contains(&it.len()));
        Self {
            payload: shown.text,
            payload_base64: shown.base64,
            payload_truncated: shown.is_truncated,
            properties: properties.and_then(PropertyListing::decode),
            ..heading
        }
    }
}

impl PropertyListing {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let properties = PublishProperties::from_forwarded(bytes).ok()?;
        let correlation = properties.correlation_data.map(|data| PayloadListing::new(data, data.len()));
        let (correlation_data, correlation_data_base64) =
            correlation.map(|it| (it.text, it.base64)).unwrap_or_default();
        Some(Self {
            payload_format: properties.payload_format.map(|format| match format {
                PayloadFormat::Utf8 => "utf8".to_owned(),
                PayloadFormat::Unspecified => "bytes".to_owned(),
            }),
            content_type: properties.content_type.map(str::to_owned),
            response_topic: properties.response_topic.map(str::to_owned),
            correlation_data,
            correlation_data_base64,
            user: properties.user.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        })
    }
}
