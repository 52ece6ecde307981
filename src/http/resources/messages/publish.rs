//! `POST /api/v1/publish`: publishes a message without an MQTT client.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_api::messages::publish::{
    NewMessage, NewMessageProperties, PublishFormat, PublishMessage, PublishOutcome,
};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_broker::{Announced, Announcement, Properties, PublishDurability, Refused, Safety};
use flockmq_runtime::net::clock;
use tokio::sync::oneshot;

use crate::executor::context::Context;
use crate::executor::recheck::recheck_credentials;
use crate::state::State;

pub(super) async fn publish(context: Context, request: PublishMessage) -> Result<PublishOutcome, ApiError> {
    let message = request.body;
    let announced = announce(&context, &announcement(message)?).await?;
    until_safe(&announced.durability).await?;
    Ok(PublishOutcome {
        id: context.identity.id,
        name: context.identity.name.clone(),
        topic: announced.topic,
        copies: announced.copies,
        nodes: announced.nodes,
        matched: 0 < announced.copies + announced.nodes,
        delay_seconds: announced.delay_seconds,
    })
}

/// Publishes a message as soon as the node can. The caller waits for its durability.
pub(crate) async fn announce(state: &State, announcement: &Announcement) -> Result<Announced, ApiError> {
    state.broker.caught_up().await;
    if !state.broker.await_thaw(None).await {
        let error = "this node cannot reach a majority of its cluster: publish on another node";
        return Err(ApiError::new(ErrorCode::Unavailable, error));
    }
    state.broker.admin().publisher.room_for(announcement).await;
    recheck_credentials().await?;
    if state.broker.backups().is_closed() {
        let error =
            "this node is restoring a backup or waiting for one, so the message would miss its subscribers";
        return Err(ApiError::new(ErrorCode::Unavailable, error));
    }
    state.broker.admin().publisher.publish(clock::now(), announcement).map_err(|refused| {
        let code = match refused {
            Refused::Topic(_) => ErrorCode::Forbidden,
            Refused::Full => ErrorCode::LimitReached,
            Refused::Storage(_) => ErrorCode::StorageFailed,
        };
        ApiError::new(code, refused)
    })
}

/// Waits for the same durability as a client's PUBACK.
pub(crate) async fn until_safe(durability: &PublishDurability) -> Result<(), ApiError> {
    loop {
        match durability.safety() {
            Safety::Safe => return Ok(()),
            Safety::Refused(obstacle) => {
                let error = format!(
                    "the data directory cannot be written: {obstacle}; the message may have reached clients, and is \
                     not stored"
                );
                return Err(ApiError::new(ErrorCode::StorageFailed, error));
            }
            Safety::Waiting => {}
        }
        let (sender, receiver) = oneshot::channel();
        // The HTTP client may have disconnected.
        durability.on_news(Box::new(move || _ = sender.send(())));
        if receiver.await.is_err() {
            return Err(ApiError::new(ErrorCode::Unavailable, "the node is stopping"));
        }
    }
}

fn announcement(message: NewMessage) -> Result<Announcement, ApiError> {
    let NewMessage { topic, payload, payload_base64, qos, retain, properties } = message;
    let payload = bytes("payload", payload, payload_base64)?.unwrap_or_default();
    let NewMessageProperties { payload_format, message_expiry, response_topic, content_type, user, .. } =
        &properties;
    let (text, base64) = (properties.correlation_data.clone(), properties.correlation_data_base64.clone());
    let correlation_data = bytes("correlation_data", text, base64)?;
    let user: Vec<(&str, &str)> = user.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let properties = Properties {
        is_utf8: *payload_format == Some(PublishFormat::Utf8),
        message_expiry: *message_expiry,
        response_topic: response_topic.as_deref(),
        correlation_data: correlation_data.as_deref(),
        content_type: content_type.as_deref(),
        user: &user,
    };
    let announcement = Announcement::new(&topic, payload).and_then(|it| it.at_qos(qos));
    let announcement = announcement.and_then(|it| it.retained(retain).with_properties(&properties));
    announcement.map_err(ApiError::bad_request)
}

/// Decodes a field that is given either as text or in Base64.
fn bytes(name: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Vec<u8>>, ApiError> {
    match (text, base64) {
        (Some(_), Some(_)) => {
            Err(ApiError::bad_request(format!("{name} and {name}_base64 cannot be combined")))
        }
        (Some(text), None) => Ok(Some(text.into_bytes())),
        (None, Some(text)) => {
            let decoded = STANDARD.decode(text);
            decoded.map(Some).map_err(|error| ApiError::bad_request(format!("{name}_base64: {error}")))
        }
        (None, None) => Ok(None),
    }
}
