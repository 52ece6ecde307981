//! Conversions between the broker's messages and the contents of events.

use std::time::Instant;

use bytes::Bytes;
use flockmq_mqtt::codec::{PayloadFormat, PublishProperties};
use flockmq_mqtt::message::Publication;
use flockmq_runtime::workers::{Content, ContentProperties, WORKER_PREFIX};

/// Whether a Client Identifier, topic or filter is among those that only workers may use.
pub(crate) fn is_of_worker(name: &str) -> bool {
    name.starts_with(WORKER_PREFIX)
}

/// The beginning of a stream's name as a bridge. No configured bridge has such a name.
pub(crate) const STREAM_MARK: &str = "$stream:";

/// The name of the stream that the session with this Client Identifier stores.
pub(crate) fn stream_of(id: &str) -> Option<&str> {
    id.strip_prefix(WORKER_PREFIX)?.strip_prefix(STREAM_MARK)?.strip_suffix("/0")
}

/// Copies a message for an event.
pub(crate) fn content_of(now: Instant, publication: &Publication<'_>) -> Content {
    // The properties were checked when the message arrived.
    let properties = PublishProperties::from_forwarded(publication.properties).unwrap_or_default();
    Content {
        topic: publication.topic.as_str().to_owned(),
        payload: Bytes::copy_from_slice(publication.payload),
        qos: publication.qos,
        retain: publication.retain,
        properties: ContentProperties {
            is_utf8: properties.payload_format.map(|format| format == PayloadFormat::Utf8),
            expiry_s: publication.remaining_expiry(now).map(|left| left.unwrap_or(0)),
            content_type: properties.content_type.map(str::to_owned),
            response_topic: properties.response_topic.map(str::to_owned),
            correlation_data: properties.correlation_data.map(Bytes::copy_from_slice),
            user: properties.user.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        },
    }
}

/// Borrows the properties of a worker's message for a PUBLISH. `user` are its User Properties.
pub(crate) fn properties_of<'a>(
    properties: &'a ContentProperties,
    user: &'a [(&'a str, &'a str)],
) -> PublishProperties<'a> {
    let format = |is_utf8| if is_utf8 { PayloadFormat::Utf8 } else { PayloadFormat::Unspecified };
    PublishProperties {
        payload_format: properties.is_utf8.map(format),
        message_expiry: properties.expiry_s,
        response_topic: properties.response_topic.as_deref(),
        correlation_data: properties.correlation_data.as_deref(),
        content_type: properties.content_type.as_deref(),
        user: user.into(),
        ..PublishProperties::default()
    }
}
