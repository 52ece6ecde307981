//! `POST /api/v1/publish`: publishes a message without an MQTT client.

use axum::Json;
use axum::extract::State as Shared;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::oneshot;

use super::State;
use super::changes::{Body, Refusal, permit};
use crate::broker::{Announcement, Properties, PublishDurability, Refused, Safety};
use crate::net::clock;

/// The request body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Message {
    topic: String,
    #[serde(default)]
    payload: Option<String>,
    #[serde(default)]
    payload_base64: Option<String>,
    #[serde(default)]
    qos: u8,
    #[serde(default)]
    retain: bool,
    #[serde(default)]
    properties: Given,
}

/// The MQTT 5 properties, named as in `flockmq sub --json`, except for `payload_format`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Given {
    payload_format: Option<Format>,
    message_expiry: Option<u32>,
    response_topic: Option<String>,
    correlation_data: Option<String>,
    correlation_data_base64: Option<String>,
    content_type: Option<String>,
    user: Vec<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Format {
    Utf8,
    Bytes,
}

/// POST /api/v1/publish
pub(super) async fn publish(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Message>,
) -> Result<Response, Refusal> {
    let message = permit(&state, &headers, body)?;
    let announcement = announcement(message)?;
    state.broker.caught_up().await;
    state.broker.admin().publisher.room_for(&announcement).await;
    let announced =
        state.broker.admin().publisher.publish(clock::now(), &announcement).map_err(|refused| {
            let status = match refused {
                Refused::Topic(_) => StatusCode::FORBIDDEN,
                Refused::Full | Refused::Storage(_) => StatusCode::INSUFFICIENT_STORAGE,
            };
            Refusal::new(status, refused.to_string())
        })?;
    until_safe(&announced.durability).await?;
    let answer = json!({
        "id": state.identity.id,
        "name": state.identity.name,
        "topic": announced.topic,
        "copies": announced.copies,
        "nodes": announced.nodes,
        "matched": 0 < announced.copies + announced.nodes,
        "delay_seconds": announced.delay_seconds,
    });
    Ok(Json(answer).into_response())
}

/// Waits for the same durability as a client's PUBACK.
async fn until_safe(durability: &PublishDurability) -> Result<(), Refusal> {
    loop {
        match durability.safety() {
            Safety::Safe => return Ok(()),
            Safety::Refused(obstacle) => {
                let error = format!(
                    "the data directory cannot be written: {obstacle}; the message may have reached clients, and is not kept"
                );
                return Err(Refusal::new(StatusCode::INSUFFICIENT_STORAGE, error));
            }
            Safety::Waiting => {}
        }
        let (tell, told) = oneshot::channel();
        // The HTTP client may have disconnected.
        durability.on_news(Box::new(move || _ = tell.send(())));
        if told.await.is_err() {
            return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the node stops"));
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
        (Some(_), Some(_)) => {
            Err(Refusal::wrong(format!("{name} and {name}_base64 are given: one is enough")))
        }
        (Some(text), None) => Ok(Some(text.into_bytes())),
        (None, Some(text)) => {
            let decoded = STANDARD.decode(text);
            decoded.map(Some).map_err(|error| Refusal::wrong(format!("{name}_base64: {error}")))
        }
        (None, None) => Ok(None),
    }
}
