//! `/api/v1/bans`: lists, adds and lifts bans. Bans are replicated to every node, so one node answers for the
//! cluster.

use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::State;
use super::changes::{Body, Refusal, allow, permit};
use super::query::Query;
use crate::broker::Banned;
use crate::cluster::REASON_BYTES_MAX;
use crate::net::clock;

/// GET /api/v1/bans
pub(super) async fn list(Shared(state): Shared<State>) -> Json<Value> {
    let (id, name) = (state.identity.id, &state.identity.name);
    Json(json!({ "id": id, "name": name, "bans": state.broker.bans().list(clock::now()) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Order {
    who: String,
    #[serde(default)]
    seconds: Option<u64>,
    #[serde(default)]
    reason: String,
}

/// POST /api/v1/bans
pub(super) async fn add(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Order>,
) -> Result<Json<Value>, Refusal> {
    let Order { who, seconds, reason } = permit(&state, &headers, body)?;
    let who = parse(&who)?;
    if seconds == Some(0) {
        return Err(Refusal::wrong("seconds: a ban lasts for one at least; without it, for ever"));
    }
    if REASON_BYTES_MAX < reason.len() {
        return Err(Refusal::wrong(format!("reason: it has more than {REASON_BYTES_MAX} bytes")));
    }
    let named = who.to_string();
    let banned = state.broker.bans().ban(clock::now(), who, seconds.map(Duration::from_secs), &reason);
    let disconnected =
        banned.map_err(|error| Refusal::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string()))?;
    Ok(Json(json!({ "banned": named, "disconnected": disconnected })))
}

/// DELETE /api/v1/bans?who=W
pub(super) async fn lift(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<Value>, Refusal> {
    allow(&state, &headers)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["who"]).map_err(Refusal::wrong)?;
    let who = parse(query.require("who").map_err(Refusal::wrong)?)?;
    if !state.broker.bans().lift(clock::now(), &who) {
        return Err(Refusal::new(StatusCode::NOT_FOUND, format!("{who} is not banned")));
    }
    Ok(Json(json!({ "lifted": who.to_string() })))
}

fn parse(who: &str) -> Result<Banned, Refusal> {
    who.parse().map_err(|error| Refusal::wrong(format!("who: {error}")))
}
