//! `POST /api/v1/publish`: publishes a message without an MQTT client.

use axum::Json;
use axum::extract::State as Shared;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_broker::{Announced, Announcement, Properties, PublishDurability, Refused, Safety};
use flockmq_cluster::NodeId;
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use utoipa::ToSchema;

use super::changes::{Body, Refusal, permit};
use super::openapi::{Routes, serve};
use super::state::State;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, publish);
}

/// A message to publish.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PublishOrder)]
struct Message {
    /// The Topic Name. `[[rewrite]]` and `$delayed/` apply.
    #[schema(min_length = 1, example = "lights/hall")]
    topic: String,
    /// The payload as text.
    #[serde(default)]
    payload: Option<String>,
    /// The payload in Base64, in place of `payload`.
    #[serde(default)]
    payload_base64: Option<String>,
    /// The QoS; 0 by default.
    #[serde(default)]
    #[schema(maximum = 2)]
    qos: u8,
    /// Whether the message is retained.
    #[serde(default)]
    retain: bool,
    /// The MQTT 5 properties.
    #[serde(default)]
    properties: Given,
}

/// The MQTT 5 properties, named as in `flockmq sub --json`, except for `payload_format`.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PublishProperties)]
struct Given {
    /// The Payload Format Indicator.
    payload_format: Option<Format>,
    /// The Message Expiry Interval, in seconds.
    #[schema(maximum = 4294967295.0)]
    message_expiry: Option<u32>,
    /// The Response Topic.
    response_topic: Option<String>,
    /// The Correlation Data as text.
    correlation_data: Option<String>,
    /// The Correlation Data in Base64, in place of `correlation_data`.
    correlation_data_base64: Option<String>,
    /// The Content Type.
    content_type: Option<String>,
    /// The User Properties, as pairs of name and value.
    #[serde(default)]
    user: Vec<(String, String)>,
}

/// The format of a payload.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = PublishFormat)]
enum Format {
    Utf8,
    Bytes,
}

/// The outcome of publishing.
#[derive(Serialize, ToSchema)]
struct PublishOutcome {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The topic after `[[rewrite]]`.
    topic: String,
    /// Copies for clients of this node.
    copies: usize,
    /// Peers that got the message for their clients.
    nodes: usize,
    /// Whether there was any delivery.
    matched: bool,
    /// The delay of a delayed message, which has no deliveries yet.
    delay_seconds: Option<u64>,
}

/// Publish a message.
///
/// The publisher is a client without an identifier, and access rules do not apply. For QoS 1 and 2, retained and
/// delayed messages, the request waits until the message is on the disks that must store it.
#[utoipa::path(post, path = "/api/v1/publish", request_body = Message, responses(
    (status = 200, description = "The message is published, as with a PUBACK.", body = PublishOutcome),
    (status = 403, description = "Publishing to this topic is forbidden."),
    (status = 503, description = "The node is restoring a backup, is waiting for one, or cannot reach a majority."),
    (status = 507, description = "A `[retained]` or `[delayed]` limit is reached, or the data directory is not writable.")))]
async fn publish(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Message>,
) -> Result<Response, Refusal> {
    let message = permit(&state, &headers, body)?;
    let announced = announce(&state, &announcement(message)?).await?;
    until_safe(&announced.durability).await?;
    let answer = PublishOutcome {
        id: state.identity.id,
        name: state.identity.name.clone(),
        topic: announced.topic,
        copies: announced.copies,
        nodes: announced.nodes,
        matched: 0 < announced.copies + announced.nodes,
        delay_seconds: announced.delay_seconds,
    };
    Ok(Json(answer).into_response())
}

/// Publishes a message as soon as the node can. The caller waits for its durability.
pub(super) async fn announce(state: &State, announcement: &Announcement) -> Result<Announced, Refusal> {
    state.broker.caught_up().await;
    if !state.broker.await_thaw(None).await {
        let error = "this node cannot reach a majority of its cluster: publish on another node";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error));
    }
    state.broker.admin().publisher.room_for(announcement).await;
    super::recheck::credentials().await?;
    if state.broker.backups().is_closed() {
        let error =
            "this node is restoring a backup or waiting for one, so the message would miss its subscribers";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error));
    }
    state.broker.admin().publisher.publish(clock::now(), announcement).map_err(|refused| {
        let status = match refused {
            Refused::Topic(_) => StatusCode::FORBIDDEN,
            Refused::Full | Refused::Storage(_) => StatusCode::INSUFFICIENT_STORAGE,
        };
        Refusal::new(status, refused.to_string())
    })
}

/// Waits for the same durability as a client's PUBACK.
pub(super) async fn until_safe(durability: &PublishDurability) -> Result<(), Refusal> {
    loop {
        match durability.safety() {
            Safety::Safe => return Ok(()),
            Safety::Refused(obstacle) => {
                let error = format!(
                    "the data directory cannot be written: {obstacle}; the message may have reached clients, and is \
                     not stored"
                );
                return Err(Refusal::new(StatusCode::INSUFFICIENT_STORAGE, error));
            }
            Safety::Waiting => {}
        }
        let (tell, told) = oneshot::channel();
        // The HTTP client may have disconnected.
        durability.on_news(Box::new(move || _ = tell.send(())));
        if told.await.is_err() {
            return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the node is stopping"));
        }
    }
}

fn announcement(message: Message) -> Result<Announcement, Refusal> {
    let Message { topic, payload, payload_base64, qos, retain, properties } = message;
    let payload = bytes("payload", payload, payload_base64)?.unwrap_or_default();
    let Given { payload_format, message_expiry, response_topic, content_type, user, .. } = &properties;
    let (text, base64) = (properties.correlation_data.clone(), properties.correlation_data_base64.clone());
    let correlation_data = bytes("correlation_data", text, base64)?;
    let user: Vec<(&str, &str)> = user.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let properties = Properties {
        is_utf8: *payload_format == Some(Format::Utf8),
        message_expiry: *message_expiry,
        response_topic: response_topic.as_deref(),
        correlation_data: correlation_data.as_deref(),
        content_type: content_type.as_deref(),
        user: &user,
    };
    let announcement = Announcement::new(&topic, payload).and_then(|it| it.at_qos(qos));
    let announcement = announcement.and_then(|it| it.retained(retain).with_properties(&properties));
    announcement.map_err(Refusal::wrong)
}

/// Decodes a field that is given either as text or in Base64.
fn bytes(name: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Vec<u8>>, Refusal> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(Refusal::wrong(format!("{name} and {name}_base64 cannot be combined"))),
        (Some(text), None) => Ok(Some(text.into_bytes())),
        (None, Some(text)) => {
            let decoded = STANDARD.decode(text);
            decoded.map(Some).map_err(|error| Refusal::wrong(format!("{name}_base64: {error}")))
        }
        (None, None) => Ok(None),
    }
}
