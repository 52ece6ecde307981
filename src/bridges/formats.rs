//! The JSON forms of an event: FlockMQ's own, and those of three other brokers. Sans-io.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flockmq_runtime::workers::{ContentProperties, Event, EventKind};
use serde::Serialize;
use serde_json::json;

use crate::marks;
use crate::template::{Scope, VARIABLES};

/// The user name that RMQTT and EMQX report for a client without one.
const UNDEFINED: &str = "undefined";

/// The key `format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The payload as it is.
    Raw,
    /// The variables of templates.
    FlockMq,
    /// The fields of RMQTT's web-hook.
    Rmqtt,
    /// The fields of the events of EMQX 5.
    Emqx,
    /// The fields of comqtt's bridge to Kafka.
    Comqtt,
}

impl Format {
    /// Returns the payload, and whether it was serialized as JSON.
    pub(crate) fn render(self, scope: &Scope<'_>) -> (Bytes, bool) {
        let write = match (self, &scope.event.message) {
            (Self::Raw, Some(message)) => return (message.payload.clone(), false),
            (Self::Raw | Self::FlockMq, _) => flockmq,
            (Self::Rmqtt, _) => rmqtt,
            (Self::Emqx, _) => emqx,
            (Self::Comqtt, _) => comqtt,
        };
        let payload_len = scope.event.message.as_ref().map_or(0, |message| message.payload.len());
        let mut object = Object(Vec::with_capacity(512 + payload_len));
        write(scope, &mut object);
        object.0.push(b'}');
        (object.0.into(), true)
    }
}

/// A JSON object that lacks its closing brace.
struct Object(Vec<u8>);

impl Object {
    fn put(&mut self, name: &str, value: impl Serialize) {
        for part in [if self.0.is_empty() { "{\"" } else { ",\"" }, name, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
        let written = serde_json::to_writer(&mut self.0, &value);
        debug_assert!(written.is_ok(), "{name} has only strings as keys");
    }

    fn put_some(&mut self, name: &str, value: Option<impl Serialize>) {
        if let Some(value) = value {
            self.put(name, value);
        }
    }

    fn put_payload(&mut self, payload: &[u8]) {
        match str::from_utf8(payload) {
            Ok(text) => self.put("payload", text),
            Err(_) => self.put("payload_base64", STANDARD.encode(payload)),
        }
    }
}

fn flockmq(scope: &Scope<'_>, object: &mut Object) {
    for (name, compute) in VARIABLES.iter().filter(|(name, _)| !matches!(*name, "payload" | "json" | "key")) {
        object.put_some(name, compute(scope));
    }
    if let Some(message) = &scope.event.message {
        object.put_payload(&message.payload);
    }
}

fn rmqtt(scope: &Scope<'_>, object: &mut Object) {
    let event = scope.event;
    object.put("action", event.kind.name());
    let is_of_publisher = event.kind == EventKind::MessagePublish
        || (event.kind == EventKind::MessageDropped && event.publisher.is_none());
    let [node, address, client, user] = match is_of_publisher {
        true => ["from_node", "from_ipaddress", "from_clientid", "from_username"],
        false => ["node", "ipaddress", "clientid", "username"],
    };
    // RMQTT numbers its nodes, so the number at the end of the name stands in.
    let number = event.node.rsplit(|c: char| !c.is_ascii_digit()).next();
    object.put(node, number.and_then(|digits| digits.parse::<u64>().ok()).unwrap_or(0));
    object.put(address, event.address);
    object.put(client, &event.client_id);
    object.put(user, event.user.as_deref().unwrap_or(UNDEFINED));
    object.put_some("from_clientid", event.publisher.as_ref().filter(|_| !is_of_publisher));
    object.put_some("topic", scope.topic());
    if let Some(message) = &event.message {
        object.put("dup", false);
        object.put("retain", message.retain);
        object.put("qos", scope.qos());
        object.put("packet_id", ());
        object.put("payload", STANDARD.encode(&message.payload));
        object.put("ts", scope.unix_ms());
        object.put_some("pts", (event.kind != EventKind::MessagePublish).then(|| scope.unix_ms()));
    }
    if matches!(event.kind, EventKind::ClientConnect | EventKind::ClientConnack | EventKind::ClientConnected)
    {
        object.put_some("keepalive", event.keep_alive);
        object.put_some("proto_ver", event.protocol_level);
        let name = if event.protocol_level == Some(5) { "clean_start" } else { "clean_session" };
        object.put_some(name, event.clean_start);
    }
    match event.kind {
        EventKind::ClientConnack => object.put("conn_ack", refusal(event).unwrap_or("Connection Accepted")),
        EventKind::ClientConnected => {
            object.put("connected_at", scope.unix_ms());
            object.put_some("session_present", event.session_present);
        }
        EventKind::ClientDisconnected => object.put("disconnected_at", scope.unix_ms()),
        EventKind::SessionCreated => object.put("created_at", scope.unix_ms()),
        EventKind::ClientSubscribe | EventKind::SessionSubscribed => {
            object.put("opts", json!({ "qos": scope.qos() }))
        }
        _ => {}
    }
    object.put_some("reason", event.reason.as_ref().filter(|_| event.kind != EventKind::ClientConnack));
    object.put("time", format!("{:.23}", scope.time().replace('T', " ")));
}

fn emqx(scope: &Scope<'_>, object: &mut Object) {
    let event = scope.event;
    object.put("event", event.kind.name().replace('_', "."));
    object.put("node", &event.node);
    object.put("timestamp", scope.unix_ms());
    object.put_some("clientid", event.client_id.as_ref());
    object.put("username", event.user.as_deref().unwrap_or(UNDEFINED));
    object.put_some("peername", event.address);
    if let Some(topic) = scope.topic() {
        object.put_some("peerhost", event.address.map(|address| address.ip()));
        object.put("topic", topic);
        object.put("qos", scope.qos());
    } else {
        object.put_some(
            "proto_name",
            event.protocol_level.map(|level| if level == 3 { "MQIsdp" } else { "MQTT" }),
        );
        object.put_some("proto_ver", event.protocol_level);
        object.put_some("keepalive", event.keep_alive);
        object.put_some("clean_start", event.clean_start);
    }
    if let Some(message) = &event.message {
        object.put("id", marks::id(event));
        object.put_some("from_clientid", event.publisher.as_ref());
        object.put("flags", json!({ "dup": false, "retain": message.retain }));
        object.put("pub_props", emqx_properties(&message.properties));
        object.put("publish_received_at", scope.unix_ms());
        object.put_payload(&message.payload);
    }
    match event.kind {
        EventKind::ClientConnack => object.put("reason_code", refusal(event).unwrap_or("success")),
        EventKind::ClientConnected => object.put("connected_at", scope.unix_ms()),
        EventKind::ClientDisconnected => object.put("disconnected_at", scope.unix_ms()),
        _ => {}
    }
    object.put_some("reason", event.reason.as_ref().filter(|_| event.kind != EventKind::ClientConnack));
}

fn emqx_properties(all: &ContentProperties) -> serde_json::Value {
    let pairs: Vec<_> = all.user.iter().map(|(key, value)| json!({ "key": key, "value": value })).collect();
    let fields = [
        ("User-Property", all.user.iter().cloned().collect()),
        ("User-Property-Pairs", json!((!pairs.is_empty()).then_some(pairs))),
        ("Payload-Format-Indicator", json!(all.is_utf8.map(u8::from))),
        ("Message-Expiry-Interval", json!(all.expiry_s)),
        ("Content-Type", json!(all.content_type)),
        ("Response-Topic", json!(all.response_topic)),
        ("Correlation-Data", json!(all.correlation_data.as_deref().map(String::from_utf8_lossy))),
    ];
    fields.into_iter().filter(|(_, value): &(_, serde_json::Value)| !value.is_null()).collect()
}

fn comqtt(scope: &Scope<'_>, object: &mut Object) {
    let event = scope.event;
    let action = match event.kind {
        EventKind::MessagePublish => "publish",
        EventKind::ClientConnected => "connect",
        EventKind::ClientDisconnected => "disconnect",
        EventKind::ClientSubscribe | EventKind::SessionSubscribed => "subscribe",
        EventKind::ClientUnsubscribe | EventKind::SessionUnsubscribed => "unsubscribe",
        other => other.name(),
    };
    object.put("action", action);
    object.put("clientid", event.client_id.as_deref().unwrap_or_default());
    object.put("username", event.user.as_deref().unwrap_or_default());
    if event.kind == EventKind::ClientConnected {
        object.put_some("remote", event.address);
        object.put_some("protocolVersion", event.protocol_level);
        object.put_some("clean", event.clean_start.filter(|is_clean| *is_clean));
    }
    object.put_some("topics", scope.topic().map(|topic| [topic]));
    // comqtt puts the reason of a disconnect into the payload.
    let payload =
        event.message.as_ref().map(|it| &it.payload[..]).or(event.reason.as_deref().map(str::as_bytes));
    object.put_some("payload", payload.filter(|it| !it.is_empty()).map(|it| STANDARD.encode(it)));
    object.put("ts", scope.unix_ms() / 1_000);
}

/// The reason of a CONNACK that refuses.
fn refusal(event: &Event) -> Option<&str> {
    event.reason.as_deref().filter(|reason| !reason.eq_ignore_ascii_case("success"))
}
