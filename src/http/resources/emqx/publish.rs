//! `/api/v5/publish` and `/api/v5/publish/bulk`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use axum::Json;
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flockmq_api::{ApiError, Role, Route};
use flockmq_broker::{Announced, Announcement, Properties};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fields::{Text, loose};
use super::{EMQX_BODY_BYTES_MAX, parse_body, parse_list, read_body};
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::resources::messages::publish::{announce, until_safe};
use crate::state::State;

const FORM: &str = "{topic, payload as a string, payload_encoding, qos, retain, properties}";

pub(super) fn register(routes: &mut Routes) {
    routes.add_route(Route::post("/api/v5/publish", Role::Operator), one);
    routes.add_route(Route::post("/api/v5/publish/bulk", Role::Operator), bulk);
}

#[derive(Deserialize)]
struct Message {
    topic: Text,
    payload: Text,
    payload_encoding: Option<String>,
    #[serde(default)]
    qos: Value,
    #[serde(default)]
    retain: Value,
    properties: Option<Given>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Given {
    payload_format_indicator: Value,
    message_expiry_interval: Value,
    response_topic: Option<String>,
    correlation_data: Option<Text>,
    content_type: Option<Text>,
    user_properties: Option<BTreeMap<String, String>>,
}

/// The result for one message.
#[derive(Serialize)]
#[serde(untagged)]
enum PublishResult {
    Published { id: String },
    Unpublished { message: Cow<'static, str>, reason_code: u8 },
}

async fn one(context: Context, body: Body) -> Result<Response, ApiError> {
    let message = announcement(&context, parse_body(body, FORM).await?)?;
    let (status, result) = outcome(announce(&context, &message).await).await?;
    Ok((status, Json(result)).into_response())
}

/// Publishes nothing if a message is invalid. After a refusal that a retry may overcome, the later messages are refused
/// too, which keeps their order.
async fn bulk(context: Context, body: Body) -> Result<Response, ApiError> {
    let body = read_body(body, EMQX_BODY_BYTES_MAX).await?;
    let messages = parse_list(&body, &format!("[{FORM}]"), |message| announcement(&context, message))?;
    let mut attempts: Vec<Result<Announced, ApiError>> = Vec::with_capacity(messages.len());
    for message in messages {
        attempts.push(match attempts.last() {
            Some(Err(earlier)) if earlier.status != StatusCode::FORBIDDEN => {
                Err(ApiError::new(earlier.code, "an earlier message was refused"))
            }
            Some(_) | None => announce(&context, &message).await,
        });
        tokio::task::coop::consume_budget().await;
    }
    let mut worst = StatusCode::OK;
    let mut results = Vec::with_capacity(attempts.len());
    for attempt in attempts {
        let failed = |refusal: ApiError| {
            (
                refusal.status,
                PublishResult::Unpublished { message: refusal.message.into(), reason_code: 0x83 },
            )
        };
        let (status, result) = outcome(attempt).await.unwrap_or_else(failed);
        worst = worst.max(status);
        results.push(result);
    }
    Ok((worst, Json(results)).into_response())
}

async fn outcome(attempt: Result<Announced, ApiError>) -> Result<(StatusCode, PublishResult), ApiError> {
    let Announced { copies, nodes, for_workers, delay_seconds, durability, .. } = attempt?;
    until_safe(&durability).await?;
    // Callers take 202 for a device that is not subscribed, so bridges and streams do not count.
    Ok(match copies + nodes == for_workers && delay_seconds.is_none() {
        true => (
            StatusCode::ACCEPTED,
            PublishResult::Unpublished { message: "no_matching_subscribers".into(), reason_code: 0x10 },
        ),
        false => {
            (StatusCode::OK, PublishResult::Published { id: format!("{:032X}", rand::random::<u128>()) })
        }
    })
}

fn announcement(state: &State, message: Message) -> Result<Announcement, ApiError> {
    let Message { topic: Text(topic), payload: Text(mut payload), payload_encoding, qos, retain, properties } =
        message;
    let payload = match payload_encoding.as_deref() {
        None | Some("plain") => payload.into_bytes(),
        Some("base64") => {
            // Many encoders break their output into lines.
            payload.retain(|c| !c.is_ascii_whitespace());
            BASE64_STANDARD.decode(payload).map_err(|_| ApiError::bad_request("payload is not Base64"))?
        }
        Some(_) => return Err(ApiError::bad_request("payload_encoding must be plain or base64")),
    };
    let given = properties.unwrap_or_default();
    let user: Vec<(&str, &str)> =
        given.user_properties.iter().flatten().map(|(name, value)| (&**name, &**value)).collect();
    let properties = Properties {
        is_utf8: loose(given.payload_format_indicator, "payload_format_indicator must be 0 or 1")?
            == Some(1_u8),
        message_expiry: loose(
            given.message_expiry_interval,
            "message_expiry_interval must be a number of seconds",
        )?,
        response_topic: given.response_topic.as_deref().filter(|topic| !topic.is_empty()),
        correlation_data: given.correlation_data.as_ref().map(|data| data.0.as_bytes()),
        content_type: given.content_type.as_ref().map(|text| text.0.as_str()),
        user: &user,
    };
    let qos = loose(qos, "qos must be 0, 1 or 2")?.unwrap_or(0);
    let retain = loose(retain, "retain must be true or false")?.unwrap_or(false);
    let announcement = Announcement::new(&topic, payload).and_then(|it| it.at_qos(qos));
    let announcement = announcement
        .and_then(|it| it.retained(retain).with_properties(&properties))
        .map_err(ApiError::bad_request)?;
    match announcement.size() <= state.broker.clients().packet_size_max() {
        true => Ok(announcement),
        false => Err(ApiError::bad_request("the message is larger than mqtt.max_packet_size")),
    }
}
