//! Applies a bridge's rules: events become records for the other system, and its messages become local ones. Sans-io.

use bytes::Bytes;
use flockmq_mqtt::codec::Qos;
use flockmq_runtime::workers::{Content, ContentProperties, Event, EventKind, WORKER_PREFIX};
use serde::de::IgnoredAny;

use crate::connector::Rejection;
use crate::context::BridgeContext;
use crate::rules::{InRule, OutRule, Target};
use crate::settings::{BridgeKind, TypeSettings};
use crate::template::{Scope, topic_of};
use crate::{Format, marks};

/// An event in the form in which it is sent.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// The topic, the path and query of the URL, or the SQL statement.
    pub target: String,
    /// Whether the message had a part in the target's name. Only then is a missing target its own fault.
    pub is_target_templated: bool,
    /// The key for Kafka or Pulsar.
    pub key: Option<Bytes>,
    /// The headers or User Properties, including the [`marks`].
    pub headers: Vec<(String, String)>,
    /// The payload, or a line for InfluxDB.
    pub body: Bytes,
    /// Whether the body is known to be JSON on one line.
    pub is_json: bool,
    /// The parameters of the SQL statement, with `None` for NULL.
    pub parameters: Vec<Option<String>>,
    /// The QoS at another broker.
    pub qos: Qos,
    /// The Retain flag at another broker.
    pub retain: bool,
    /// The properties that still hold for the body. The User Properties are in `headers`.
    pub properties: ContentProperties,
    /// The event's time in nanoseconds since 1970.
    pub unix_ns: u64,
}

impl Record {
    /// Renders a queued event by the first rule that matches it.
    ///
    /// # Errors
    /// A template has failed, or a reload has removed the event's rule.
    pub fn render(context: &BridgeContext, event: &Event) -> Result<Self, Rejection> {
        let mut scope = Scope::new(event);
        let rule = rule_of_queued(&context.settings.outgoing, &mut scope);
        let rule = rule.ok_or_else(|| Rejection::new("no rule matches it any more"))?;
        scope.skip_levels = rule.mapping.skip_levels;
        let empty = Self { unix_ns: event.unix_ns, ..Self::default() };
        let (target, is_fixed) = match &rule.target {
            Target::Sql(sql) => {
                return Ok(Self {
                    target: sql.statement().to_owned(),
                    parameters: sql.bind(&scope)?,
                    ..empty
                });
            }
            Target::Point(point) => return Ok(Self { body: point.line(&scope)?.into(), ..empty }),
            Target::Topic(topic) => (topic.topic(&scope)?, topic.as_fixed().is_some()),
            Target::Url(url) => {
                (url.path_and_query(&scope)?, url.as_fixed().is_some() || url.prefix().contains('?'))
            }
        };
        let message = event.message.as_ref().filter(|_| event.kind == EventKind::MessagePublish);
        let key = match (&rule.partition_key, context.settings.own.kind()) {
            (Some(key), _) => key.key(&scope)?,
            (None, BridgeKind::Kafka | BridgeKind::Pulsar) => event.client_id.clone().map(Bytes::from),
            (None, _) => None,
        };
        let (body, is_json) = body(&context.settings.own, rule, &scope)?;
        let is_original = !is_json && rule.mapping.body.is_none();
        Ok(Self {
            target,
            is_target_templated: !is_fixed,
            key,
            headers: headers(context, rule, &scope)?,
            body,
            is_json,
            qos: message.map_or(Qos::AtLeastOnce, |it| it.qos).min(rule.mapping.qos),
            retain: rule.mapping.retain.unwrap_or(message.is_some_and(|it| it.retain)),
            properties: message.map(|it| carried(&it.properties, is_original)).unwrap_or_default(),
            ..empty
        })
    }

    /// The last value of a header.
    #[must_use]
    pub fn header(&self, wanted: &str) -> Option<&str> {
        self.headers.iter().rfind(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
    }

    /// The approximate number of bytes on the wire.
    #[must_use]
    pub fn size(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let parameters: usize = self.parameters.iter().flatten().map(String::len).sum();
        self.target.len() + self.key.as_ref().map_or(0, Bytes::len) + headers + self.body.len() + parameters
    }
}

/// The event was selected when it was queued, perhaps by rules that a reload has changed since. So that it is not lost,
/// it falls back on a rule with its source, and a bridge's only rule takes everything.
fn rule_of_queued<'a>(rules: &'a [OutRule], scope: &mut Scope<'_>) -> Option<&'a OutRule> {
    if let [only] = rules {
        return Some(only);
    }
    let event = scope.event;
    let mut covering = rules.iter().filter(|rule| rule.covers(event.kind, topic_of(event)));
    covering.clone().find(|rule| rule.mapping.accepts(scope)).or_else(|| covering.next())
}

fn body(own: &TypeSettings, rule: &OutRule, scope: &Scope<'_>) -> Result<(Bytes, bool), Rejection> {
    let is_raw = scope.event.kind == EventKind::MessagePublish && own.kind() != BridgeKind::Webhook;
    let (body, is_json) = match &rule.mapping.body {
        Some(body) => body.render(scope)?,
        None => rule.format.unwrap_or(if is_raw { Format::Raw } else { Format::FlockMq }).render(scope),
    };
    let needs_json = matches!(own, TypeSettings::Webhook(hook) if 1 < hook.batch || hook.file.is_some());
    if is_json || !needs_json {
        return Ok((body, is_json));
    }
    let text =
        str::from_utf8(&body).map_err(|_| Rejection::new("a body that is not UTF-8 cannot stand in JSON"))?;
    let line = match serde_json::from_str::<IgnoredAny>(text) {
        // Valid JSON has line breaks only between its tokens.
        Ok(_) => text.replace(['\r', '\n'], " "),
        Err(_) => serde_json::Value::from(text).to_string(),
    };
    Ok((line.into(), true))
}

fn headers(
    context: &BridgeContext,
    rule: &OutRule,
    scope: &Scope<'_>,
) -> Result<Vec<(String, String)>, Rejection> {
    let (event, kind) = (scope.event, context.settings.own.kind());
    let topic = topic_of(event).filter(|_| kind != BridgeKind::Mqtt);
    let mut headers = Vec::new();
    // A client chooses no header of an HTTP request, and none that the bridge sets.
    if kind != BridgeKind::Webhook {
        let is_set = |name: &str| {
            rule.headers.iter().any(|(own, _)| own == name) || (topic.is_some() && name == marks::TOPIC)
        };
        headers.extend(marks::unmarked(event).filter(|(name, _)| !is_set(name)));
    }
    for (name, value) in &rule.headers {
        headers.push((name.clone(), value.header(scope)?));
    }
    headers.push((marks::ID.to_owned(), marks::id(event).to_owned()));
    headers.push((marks::VIA.to_owned(), marks::via(event, &context.via)));
    headers.extend(topic.map(|topic| (marks::TOPIC.to_owned(), topic.to_owned())));
    Ok(headers)
}

/// The properties other than User Properties. Those that describe the payload hold only for the original one.
fn carried(all: &ContentProperties, is_original: bool) -> ContentProperties {
    ContentProperties {
        is_utf8: all.is_utf8.filter(|_| is_original),
        expiry_s: all.expiry_s,
        content_type: all.content_type.clone().filter(|_| is_original),
        response_topic: all.response_topic.clone(),
        correlation_data: all.correlation_data.clone(),
        user: Vec::new(),
    }
}

/// Renders the local message for one that has come in.
pub(crate) fn local_message(
    context: &BridgeContext,
    rule: &InRule,
    scope: &Scope<'_>,
    message: &Content,
) -> Result<Content, Rejection> {
    let topic = rule.target.topic(scope)?;
    if topic.starts_with(WORKER_PREFIX) {
        return Err(Rejection::new(format!("the topics in {WORKER_PREFIX} are internal")));
    }
    let payload = match &rule.mapping.body {
        Some(body) => body.render(scope)?.0,
        None => message.payload.clone(),
    };
    let mut properties = carried(&message.properties, rule.mapping.body.is_none());
    properties.user.extend(marks::unmarked(scope.event));
    let id = Some(marks::id(scope.event)).filter(|id| !id.is_empty());
    properties.user.extend(id.map(|id| (marks::ID.to_owned(), id.to_owned())));
    properties.user.push((marks::VIA.to_owned(), marks::via(scope.event, &context.via)));
    let retain = rule.mapping.retain.unwrap_or(message.retain);
    Ok(Content { topic, payload, qos: message.qos.min(rule.mapping.qos), retain, properties })
}

/// The message for `dead_letter`; `None` without that key, or if the event is about a dead letter, which ends loops.
pub(crate) fn dead_letter(context: &BridgeContext, event: &Event, rejection: &Rejection) -> Option<Content> {
    let topic = context.settings.dead_letter.clone()?;
    let message = event.message.as_ref().filter(|_| event.kind == EventKind::MessagePublish);
    let is_from_client = message.is_some() && marks::publishing_bridge(event).is_none();
    if !is_from_client && marks::values(event, marks::ERROR).next().is_some() {
        return None;
    }
    let own = [
        (marks::ERROR, Some(rejection.to_string())),
        (marks::BRIDGE, Some(context.settings.name.clone())),
        (marks::ID, Some(marks::id(event).to_owned())),
        (marks::TOPIC, topic_of(event).map(str::to_owned)),
    ];
    let mut properties = message.map(|it| carried(&it.properties, true)).unwrap_or_default();
    (properties.expiry_s, properties.is_utf8) = (None, None);
    properties
        .user
        .extend(marks::unmarked(event).filter(|(name, _)| own.iter().all(|(mark, _)| mark != name)));
    properties.user.extend(own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
    let payload =
        message.map_or_else(|| Format::FlockMq.render(&Scope::new(event)).0, |it| it.payload.clone());
    Some(Content { topic, payload, qos: Qos::AtLeastOnce, retain: false, properties })
}
