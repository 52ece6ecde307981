//! The variables of templates, each computed only when it is used.

use std::cell::OnceCell;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_runtime::workers::{ContentProperties, Event};
use minijinja::Value;

use super::json::Document;
use crate::marks;

/// Largest payload that is parsed as JSON. The parsed values take many times its size.
const JSON_BYTES_MAX: usize = 16 << 20;

/// A name in templates, and the function that computes its value if it applies.
pub(crate) type Variable = (&'static str, fn(&Scope<'_>) -> Option<Value>);

pub(crate) const VARIABLES: &[Variable] = &[
    ("event", |it| Some(it.event.kind.name().into())),
    ("id", |it| Some(marks::id(it.event).into())),
    ("time", |it| Some(it.time().into())),
    ("timestamp", |it| Some(it.unix_ms().into())),
    ("node", |it| Some(it.event.node.as_str().into())),
    ("clientid", |it| it.event.client_id.as_deref().map(Value::from)),
    ("username", |it| it.event.user.as_deref().map(Value::from)),
    ("address", |it| it.event.address.map(|address| address.to_string().into())),
    ("topic", |it| it.topic().map(Value::from)),
    ("levels", |it| Some(topic_of(it.event)?.split('/').collect())),
    ("qos", |it| it.qos().map(Value::from)),
    ("retain", |it| Some(it.event.message.as_ref()?.retain.into())),
    ("properties", |it| Some(properties(&it.event.message.as_ref()?.properties))),
    ("payload", |it| Some(text_or_bytes(&it.event.message.as_ref()?.payload))),
    ("json", |it| Some(it.json()?.rounded.clone())),
    ("key", |it| it.key.map(text_or_bytes)),
    ("emqx", |it| Some(it.emqx.get_or_init(|| crate::formats::emqx_fields(it)).clone())),
    ("reason", |it| it.event.reason.as_deref().map(Value::from)),
];

/// One event as templates see it.
pub(crate) struct Scope<'a> {
    pub(crate) event: &'a Event,
    /// The key of a record from Kafka or Pulsar.
    pub(crate) key: Option<&'a [u8]>,
    /// The number of leading levels that `topic` lacks.
    pub(crate) skip_levels: usize,
    json: OnceCell<Option<Document>>,
    emqx: OnceCell<Value>,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(event: &'a Event) -> Self {
        Self { event, key: None, skip_levels: 0, json: OnceCell::new(), emqx: OnceCell::new() }
    }

    /// The topic without its skipped levels; `None` if no level remains.
    pub(crate) fn topic(&self) -> Option<&'a str> {
        topic_of(self.event)?.splitn(self.skip_levels + 1, '/').nth(self.skip_levels)
    }

    pub(crate) fn qos(&self) -> Option<u8> {
        let of_message = self.event.message.as_ref().map(|message| message.qos);
        of_message.or(self.event.subscription.as_ref().map(|(_, qos)| *qos)).map(u8::from)
    }

    /// The event's time in RFC 3339, with nanoseconds.
    pub(crate) fn time(&self) -> String {
        humantime::format_rfc3339_nanos(UNIX_EPOCH + Duration::from_nanos(self.event.unix_ns)).to_string()
    }

    pub(crate) fn unix_ms(&self) -> u64 {
        self.event.unix_ns / 1_000_000
    }

    pub(super) fn json(&self) -> Option<&Document> {
        let payload = Some(&self.event.message.as_ref()?.payload).filter(|it| it.len() <= JSON_BYTES_MAX)?;
        self.json.get_or_init(|| Document::parse(payload)).as_ref()
    }
}

/// The Topic Name of an event's message, or the Topic Filter of its subscription.
pub(crate) fn topic_of(event: &Event) -> Option<&str> {
    let of_message = event.message.as_ref().map(|message| message.topic.as_str());
    of_message.or(event.subscription.as_ref().map(|(filter, _)| filter.as_str()))
}

fn text_or_bytes(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| Value::from_bytes(bytes.to_vec()), Value::from)
}

fn properties(all: &ContentProperties) -> Value {
    let user = Value::from_pairs(all.user.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    let fields = [
        ("payload_format_indicator", all.is_utf8.map(|is_utf8| Value::from(u8::from(is_utf8)))),
        ("message_expiry_interval", all.expiry_s.map(Value::from)),
        ("content_type", all.content_type.as_deref().map(Value::from)),
        ("response_topic", all.response_topic.as_deref().map(Value::from)),
        ("correlation_data_base64", all.correlation_data.as_ref().map(|data| STANDARD.encode(data).into())),
        ("user", Some(user)),
    ];
    Value::from_pairs(fields.into_iter().filter_map(|(name, value)| Some((name, value?))))
}
