//! The stored form of an event: the payload of a message in a worker's queue. See docs/internals/storage-format.md.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::Message;
use flockmq_runtime::workers::{ConnectionDetails, Content, ContentProperties, Event, EventKind};
use serde::{Deserialize, Serialize};

/// The first byte. Fields that are appended to the head need no new version, because readers skip them.
const VERSION: u8 = 1;
/// The version and the length of the head.
const PREFIX_BYTES: usize = 5;
/// The room that a typical head needs.
const HEAD_BYTES: usize = 192;

#[derive(Serialize, Deserialize)]
struct Head<'a> {
    unix_ns: u64,
    kind: u8,
    id: &'a str,
    node: &'a str,
    client_id: Option<&'a str>,
    user: Option<&'a str>,
    address: Option<SocketAddr>,
    publisher: Option<&'a str>,
    protocol_level: Option<u8>,
    keep_alive: Option<u16>,
    clean_start: Option<bool>,
    session_present: Option<bool>,
    subscription: Option<(&'a str, u8)>,
    reason: Option<&'a str>,
    #[serde(borrow)]
    message: Option<MessageHead<'a>>,
}

#[derive(Serialize, Deserialize)]
struct MessageHead<'a> {
    topic: &'a str,
    qos: u8,
    retain: bool,
    is_utf8: Option<bool>,
    expiry_s: Option<u32>,
    content_type: Option<&'a str>,
    response_topic: Option<&'a str>,
    correlation_data: Option<&'a [u8]>,
    user: Vec<(&'a str, &'a str)>,
}

/// The fields that follow the [`Head`]. Release 0.3.0 skips them, and they are left out while they have their defaults.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Appendix {
    rule: Option<u64>,
    is_retried: bool,
}

/// The [`ConnectionDetails`] that may follow the [`Appendix`]: the time, the port and the expiry.
type Connection = (u64, u16, u32);

pub(crate) fn encode(event: &Event) -> Vec<u8> {
    let head = Head {
        unix_ns: event.unix_ns,
        kind: event.kind as u8,
        id: &event.id,
        node: &event.node,
        client_id: event.client_id.as_deref(),
        user: event.user.as_deref(),
        address: event.address,
        publisher: event.publisher.as_deref(),
        protocol_level: event.protocol_level,
        keep_alive: event.keep_alive,
        clean_start: event.clean_start,
        session_present: event.session_present,
        subscription: event.subscription.as_ref().map(|(filter, qos)| (filter.as_str(), *qos as u8)),
        reason: event.reason.as_deref(),
        message: event.message.as_ref().map(MessageHead::of),
    };
    let payload = event.message.as_ref().map_or(&[][..], |message| &message.payload);
    let mut bytes = Vec::with_capacity(HEAD_BYTES + payload.len());
    bytes.resize(PREFIX_BYTES, VERSION);
    let appendix = Appendix { rule: event.rule, is_retried: event.is_retried };
    let connection: Option<Connection> =
        event.connection.map(|it| (it.connected_ms, it.local_port, it.session_expiry_s));
    let bytes = match connection {
        None if appendix == Appendix::default() => postcard::to_extend(&head, bytes),
        None => postcard::to_extend(&(head, appendix), bytes),
        Some(connection) => postcard::to_extend(&(head, appendix, connection), bytes),
    };
    let mut bytes = bytes.expect("texts and numbers can be appended to a vector");
    // No head is much longer than an MQTT packet.
    let head_len = (bytes.len() - PREFIX_BYTES) as u32;
    bytes[1..PREFIX_BYTES].copy_from_slice(&head_len.to_be_bytes());
    bytes.extend_from_slice(payload);
    bytes
}

/// Like [`decode`], for a queued message. The event shares its payload.
pub(crate) fn decode_message(message: Arc<Message>) -> Option<Event> {
    struct Payload(Arc<Message>);

    impl AsRef<[u8]> for Payload {
        fn as_ref(&self) -> &[u8] {
            self.0.payload()
        }
    }

    decode(&Bytes::from_owner(Payload(message)))
}

/// Returns `None` for bytes that are no envelope of a known version and kind. The payload is not copied.
pub(crate) fn decode(bytes: &Bytes) -> Option<Event> {
    let (head, appendix, payload) = split(bytes)?;
    let (Appendix { rule, is_retried }, rest) = postcard::take_from_bytes(appendix).unwrap_or_default();
    let connection = postcard::from_bytes::<Connection>(rest).ok();
    Some(Event {
        connection: connection.map(|(connected_ms, local_port, session_expiry_s)| ConnectionDetails {
            connected_ms,
            local_port,
            session_expiry_s,
            epoch_time: 0,
        }),
        rule,
        is_retried,
        is_superseded: false,
        kind: *EventKind::ALL.get(usize::from(head.kind))?,
        id: head.id.to_owned(),
        unix_ns: head.unix_ns,
        node: head.node.to_owned(),
        client_id: head.client_id.map(str::to_owned),
        user: head.user.map(str::to_owned),
        address: head.address,
        publisher: head.publisher.map(str::to_owned),
        protocol_level: head.protocol_level,
        keep_alive: head.keep_alive,
        clean_start: head.clean_start,
        session_present: head.session_present,
        subscription: match head.subscription {
            Some((filter, qos)) => Some((filter.to_owned(), Qos::from_u8(qos)?)),
            None => None,
        },
        message: match head.message {
            Some(message) => Some(message.with_payload(bytes.slice_ref(payload))?),
            None => None,
        },
        reason: head.reason.map(str::to_owned),
    })
}

/// Reads the time of an event, in nanoseconds since 1970.
pub(crate) fn time_of(bytes: &[u8]) -> Option<u64> {
    Some(split(bytes)?.0.unix_ns)
}

fn split(bytes: &[u8]) -> Option<(Head<'_>, &[u8], &[u8])> {
    let (head_len, rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
    let (head, payload) = rest.split_at_checked(u32::from_be_bytes(*head_len) as usize)?;
    let (head, appendix) = postcard::take_from_bytes(head).ok()?;
    Some((head, appendix, payload))
}

impl<'a> MessageHead<'a> {
    fn of(Content { topic, qos, retain, properties, .. }: &'a Content) -> Self {
        Self {
            topic,
            qos: *qos as u8,
            retain: *retain,
            is_utf8: properties.is_utf8,
            expiry_s: properties.expiry_s,
            content_type: properties.content_type.as_deref(),
            response_topic: properties.response_topic.as_deref(),
            correlation_data: properties.correlation_data.as_deref(),
            user: properties.user.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect(),
        }
    }

    fn with_payload(self, payload: Bytes) -> Option<Content> {
        let properties = ContentProperties {
            is_utf8: self.is_utf8,
            expiry_s: self.expiry_s,
            content_type: self.content_type.map(str::to_owned),
            response_topic: self.response_topic.map(str::to_owned),
            correlation_data: self.correlation_data.map(Bytes::copy_from_slice),
            user: self.user.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        };
        let (topic, qos) = (self.topic.to_owned(), Qos::from_u8(self.qos)?);
        Some(Content { topic, payload, qos, retain: self.retain, properties })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example in docs/internals/storage-format.md.
    const STORED: &[u8] =
        b"\x01\0\0\0\x1d\x07\0\x01i\x01n\x01\x01c\0\0\0\0\0\0\0\0\0\x01\x01t\x01\0\0\0\0\0\0\0hi";

    fn event(properties: ContentProperties) -> Event {
        let message = Content {
            topic: "t".into(),
            payload: "hi".into(),
            qos: Qos::AtLeastOnce,
            retain: false,
            properties,
        };
        Event {
            id: "i".into(),
            unix_ns: 7,
            node: "n".into(),
            client_id: Some("c".into()),
            message: Some(message),
            ..Event::default()
        }
    }

    #[test]
    fn the_stored_bytes_do_not_change() {
        assert_eq!(encode(&event(ContentProperties::default())), STORED);
    }

    #[test]
    fn every_field_survives() {
        let event = Event {
            kind: EventKind::NodeDown,
            user: Some("u".into()),
            address: "[::1]:7".parse().ok(),
            publisher: Some("p".into()),
            protocol_level: Some(5),
            keep_alive: Some(600),
            clean_start: Some(true),
            session_present: Some(false),
            subscription: Some(("a/#".into(), Qos::ExactlyOnce)),
            reason: Some("r".into()),
            rule: Some(u64::MAX),
            is_retried: true,
            ..event(ContentProperties {
                is_utf8: Some(true),
                expiry_s: Some(9),
                content_type: Some("text".into()),
                response_topic: Some("back".into()),
                correlation_data: Some(vec![0, 200].into()),
                user: vec![("k".into(), "1".into()), ("k".into(), "2".into())],
            })
        };
        assert_eq!(decode(&encode(&event).into()), Some(event));
    }

    #[test]
    fn a_cut_head_or_another_version_is_unreadable() {
        for len in 0..STORED.len() - 2 {
            assert_eq!(decode(&Bytes::from_static(&STORED[..len])), None, "{len}");
        }
        assert_eq!(decode(&[&[2], &STORED[1..]].concat().into()), None);
    }
}
