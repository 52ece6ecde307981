//! The JSON forms of an event: FlockMQ's own, and those of three other brokers. Sans-io.

use std::io::Write as _;

use base64::Engine as _;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flockmq_runtime::workers::emqx::{self, UNDEFINED};
use flockmq_runtime::workers::{ContentProperties, Event, EventKind};
use minijinja::Value;
use minijinja::value::Serde;
use serde::Serialize;
use serde_json::json;

use crate::marks;
use crate::template::allowance::Output;
use crate::template::{Scope, VARIABLES};

/// The room that the fields other than the payload usually need.
const FIELDS_BYTES: usize = 512;
/// A larger payload is measured before it is written, because doubling the buffer would waste too much.
const SMALL_PAYLOAD_BYTES_MAX: usize = 64 << 10;
/// The memory of a User Property while the format `emqx` is made of it, apart from its text.
const EMQX_PROPERTY_BYTES: usize = 1 << 10;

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
    /// Returns the payload, and whether it was serialized as JSON. It is incomplete if the scope's allowance runs out.
    pub(crate) fn render(self, scope: &Scope<'_>) -> (Bytes, bool) {
        let write = match (self, &scope.event.message) {
            (Self::Raw, Some(message)) => return (message.payload.clone(), false),
            (Self::Raw | Self::FlockMq, _) => flockmq,
            (Self::Rmqtt, _) => rmqtt,
            (Self::Emqx, _) => emqx,
            (Self::Comqtt, _) => comqtt,
        };
        let payload_len = scope.event.message.as_ref().map_or(0, |message| message.payload.len());
        let mut object = Object::new(scope, payload_len);
        write(scope, &mut object);
        (object.finish().into(), true)
    }
}

/// The fields of the format `emqx` for templates. Those without a value are left out.
pub(crate) fn emqx_fields(scope: &Scope<'_>) -> Value {
    // The payload is added afterwards, because escaping it could make it six times as long.
    let mut object = Object { has_payload: false, ..Object::new(scope, 0) };
    emqx(scope, &mut object);
    let text = object.finish();
    let message = scope.event.message.as_ref();
    let property_count = message.map_or(0, |message| message.properties.user.len());
    let payload_len = message.map_or(0, |message| message.payload.len());
    // All of it is copied twice, and Base64 is longer by a third.
    let bytes = 2 * (text.len() + property_count * EMQX_PROPERTY_BYTES + payload_len / 3 * 4);
    if scope.allowance.take(bytes).is_err() {
        return Value::UNDEFINED;
    }
    let mut fields: serde_json::Map<_, _> = serde_json::from_slice(&text).unwrap_or_default();
    if scope.event.user.is_none() {
        fields.remove("username");
    }
    fields.extend(message.map(|message| match str::from_utf8(&message.payload) {
        Ok(text) => ("payload".to_owned(), text.into()),
        Err(_) => ("payload_base64".to_owned(), STANDARD.encode(&message.payload).into()),
    }));
    Serde(fields).into()
}

/// A JSON object that lacks its closing brace. Writing to it fails only if the allowance runs out, which the caller of
/// [`Scope::within_budget`] learns from there.
struct Object<'a> {
    output: Output<'a>,
    has_payload: bool,
}

impl<'a> Object<'a> {
    fn new(scope: &'a Scope<'_>, payload_len: usize) -> Self {
        let mut output = Output::new(&scope.allowance, usize::MAX);
        _ = output.reserve(FIELDS_BYTES + payload_len.min(SMALL_PAYLOAD_BYTES_MAX));
        Self { output, has_payload: true }
    }

    fn put(&mut self, name: &str, value: impl Serialize) {
        for part in [if self.output.bytes.is_empty() { "{\"" } else { ",\"" }, name, "\":"] {
            _ = self.output.write_all(part.as_bytes());
        }
        if let Err(error) = serde_json::to_writer(&mut self.output, &value) {
            debug_assert!(error.is_io(), "{name} has only strings as keys");
        }
    }

    fn put_some(&mut self, name: &str, value: Option<impl Serialize>) {
        if let Some(value) = value {
            self.put(name, value);
        }
    }

    fn put_base64(&mut self, name: &str, bytes: &[u8]) {
        if SMALL_PAYLOAD_BYTES_MAX < bytes.len() {
            _ = self.output.reserve(FIELDS_BYTES + bytes.len().div_ceil(3) * 4);
        }
        self.put(name, format_args!("{}", Base64Display::new(bytes, &STANDARD)));
    }

    fn put_payload(&mut self, payload: &[u8]) {
        match str::from_utf8(payload) {
            _ if !self.has_payload => {}
            Ok(text) => {
                if SMALL_PAYLOAD_BYTES_MAX < text.len() {
                    _ = self.output.reserve(FIELDS_BYTES + escaped_len(text));
                }
                self.put("payload", text);
            }
            Err(_) => self.put_base64("payload_base64", payload),
        }
    }

    fn finish(mut self) -> Vec<u8> {
        _ = self.output.write_all(b"}");
        self.output.bytes
    }
}

/// The length of a text in a JSON string.
pub(crate) fn escaped_len(text: &str) -> usize {
    let len = |byte| match byte {
        b'"' | b'\\' | b'\x08' | b'\x0c' | b'\n' | b'\r' | b'\t' => 2,
        ..b' ' => 6,
        _ => 1,
    };
    text.bytes().map(len).sum()
}

fn flockmq(scope: &Scope<'_>, object: &mut Object<'_>) {
    for (name, compute) in VARIABLES
        .iter()
        .filter(|(name, _)| !matches!(*name, "payload" | "json" | "strict_json" | "key" | "emqx"))
    {
        object.put_some(name, compute(scope));
    }
    if let Some(message) = &scope.event.message {
        object.put_payload(&message.payload);
    }
}

fn rmqtt(scope: &Scope<'_>, object: &mut Object<'_>) {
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
        object.put_base64("payload", &message.payload);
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
        EventKind::ClientConnack => object.put("conn_ack", rmqtt_connack(event)),
        EventKind::ClientConnected => {
            object.put("connected_at", connected_ms(scope));
            object.put_some("session_present", event.session_present);
        }
        EventKind::ClientDisconnected => object.put("disconnected_at", scope.unix_ms()),
        EventKind::SessionCreated => object.put("created_at", scope.unix_ms()),
        EventKind::ClientSubscribe | EventKind::SessionSubscribed => {
            object.put("opts", json!({ "qos": scope.qos() }))
        }
        _ => {}
    }
    object.put_some("reason", rmqtt_reason(event));
    object.put("time", format!("{:.23}", scope.time().replace('T', " ")));
}

fn rmqtt_connack(event: &Event) -> String {
    let is_v5 = event.protocol_level == Some(5);
    let cause = match refusal(event) {
        None => return "Connection Accepted".to_owned(),
        Some("UnsupportedProtocolVersion") if is_v5 => "protocol version is not supported",
        Some("UnsupportedProtocolVersion") => "unacceptable protocol version",
        Some("ClientIdentifierNotValid") if is_v5 => "client identifier is invalid",
        Some("ClientIdentifierNotValid") => "identifier rejected",
        Some("ServerUnavailable") => "Server unavailable",
        Some("BadUserNameOrPassword") => "bad user name or password",
        Some("NotAuthorized") => "not authorized",
        Some(_) => return "Connection Refused".to_owned(),
    };
    if is_v5 { cause.to_owned() } else { format!("Connection Refused, {cause}") }
}

/// RMQTT's word for a reason, or else ours.
fn rmqtt_reason(event: &Event) -> Option<&str> {
    Some(match (event.kind, event.reason.as_deref()?) {
        (EventKind::ClientConnack, _) => return None,
        (_, "disconnect") if event.protocol_level == Some(5) => {
            "Disconnect(V5(Disconnect { reason_code: NormalDisconnection, session_expiry_interval_secs: None, \
             server_reference: None, reason_string: None, user_properties: [] })),RemoteClose"
        }
        (_, "disconnect") => "Disconnect(V3),RemoteClose",
        (_, "connection_lost") => "RemoteClose",
        (_, "KeepAliveTimeout") => "KeepaliveTimeout",
        (_, "SessionTakenOver") => "Kicked",
        (_, "AdministrativeAction") => "ByAdminKick",
        (EventKind::SessionTerminated, "expired") => "SessionExpiration",
        (EventKind::SessionTerminated, "discarded") => "Kicked",
        (EventKind::MessageDropped, "expired") => "MessageExpiration",
        (EventKind::MessageDropped, "queue_full") => "MessageQueueFull",
        (_, other) => other,
    })
}

fn emqx(scope: &Scope<'_>, object: &mut Object<'_>) {
    let event = scope.event;
    let is_copy = event.kind == EventKind::MessageDropped && event.publisher.is_some();
    object.put(
        "event",
        if is_copy { "delivery.dropped".to_owned() } else { event.kind.name().replace('_', ".") },
    );
    object.put("node", &event.node);
    object.put("timestamp", scope.unix_ms());
    // A message without a publisher comes from the HTTP API.
    let of_api = (event.kind == EventKind::MessagePublish).then_some("http_api");
    object.put_some("clientid", event.client_id.as_deref().or(of_api));
    object.put("username", event.user.as_deref().unwrap_or(UNDEFINED));
    let host = event.address.map(|address| address.ip().to_canonical());
    // EMQX writes an IPv6 address without brackets.
    object.put_some("peername", host.zip(event.address).map(|(host, it)| format!("{host}:{}", it.port())));
    if let Some(topic) = scope.topic() {
        object.put_some("peerhost", host);
        object.put("topic", topic);
        object.put("qos", scope.qos());
    } else {
        object.put_some("proto_name", event.protocol_level.map(emqx::protocol_name));
        object.put_some("proto_ver", event.protocol_level);
        object.put_some("keepalive", event.keep_alive);
        object.put_some("clean_start", event.clean_start);
    }
    if let Some(message) = &event.message {
        object.put("id", marks::id(event));
        object.put_some("from_clientid", event.publisher.as_ref());
        object.put("flags", json!({ "dup": false, "retain": message.retain }));
        if scope.allowance.take(message.properties.user.len() * EMQX_PROPERTY_BYTES).is_ok() {
            object.put("pub_props", emqx_properties(&message.properties));
        }
        object.put("publish_received_at", scope.unix_ms());
        object.put_payload(&message.payload);
    }
    match event.kind {
        EventKind::ClientConnack => return object.put("reason_code", emqx::reason(event)),
        EventKind::ClientConnected => {
            object.put("connected_at", connected_ms(scope));
            object.put_some("expiry_interval", event.connection.map(|it| it.session_expiry_s));
        }
        EventKind::ClientDisconnected => {
            object.put_some("connected_at", event.connection.map(|it| it.connected_ms));
            object.put("disconnected_at", scope.unix_ms());
        }
        _ => {}
    }
    object.put_some("reason", emqx::reason(event));
}

fn connected_ms(scope: &Scope<'_>) -> u64 {
    scope.event.connection.map_or_else(|| scope.unix_ms(), |it| it.connected_ms)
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

fn comqtt(scope: &Scope<'_>, object: &mut Object<'_>) {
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
    // comqtt puts the error of the connection's last read into the payload of a disconnect.
    let error = event.reason.as_deref().map(|reason| match reason {
        "disconnect" => "",
        "connection_lost" => "EOF",
        "KeepAliveTimeout" => "i/o timeout",
        "SessionTakenOver" | "AdministrativeAction" | "ServerShuttingDown" => {
            "use of closed network connection"
        }
        other => other,
    });
    let payload = event.message.as_ref().map(|it| &it.payload[..]).or(error.map(str::as_bytes));
    if let Some(payload) = payload.filter(|payload| !payload.is_empty()) {
        object.put_base64("payload", payload);
    }
    object.put("ts", scope.unix_ms() / 1_000);
}

/// The reason of a CONNACK that refuses.
fn refusal(event: &Event) -> Option<&str> {
    event.reason.as_deref().filter(|reason| !reason.eq_ignore_ascii_case("success"))
}
