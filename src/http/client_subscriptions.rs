//! `/api/v1/clients/{id}/subscriptions`: adds and removes a subscription at the node that has the client.

use std::time::Duration;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use flockmq_broker::{SubscriptionEdit, SubscriptionEditError};
use flockmq_runtime::net::ask::{Method, encode, encode_segment};
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::changes::{Body, Refusal, allow, permit};
use super::flock::{Audience, Found, NODE, Reply, SCOPE, Unreachable};
use super::openapi::{Routes, Scope, serve};
use super::publish::until_safe;
use super::query::Query;
use super::shapes::SubscriptionChanged;
use super::state::State;

/// Longest wait for the peers to learn a route; shorter than the time that a peer has for its answer.
const ROUTE_TIME_MAX: Duration = Duration::from_secs(2);

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, add, remove);
}

/// The subscription to add.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SubscriptionOrder {
    /// The Topic Filter as the client would write it. Its mountpoint applies, and `[[rewrite]]` does not.
    #[schema(min_length = 1, example = "lights/#")]
    filter: String,
    /// The greatest QoS to deliver with; 0 by default.
    #[serde(default)]
    #[schema(maximum = 2)]
    qos: u8,
}

/// Subscribe a connected client, within its own rights and limits.
#[utoipa::path(post, path = "/api/v1/clients/{id}/subscriptions", request_body = SubscriptionOrder,
    params(("id" = String, Path, description = "The Client Identifier.", example = "meter-7"), Scope),
    responses(
        (status = 200, description = "The client has the subscription.", body = SubscriptionChanged),
        (status = 404, description = "No node has such a client."),
        (status = 409, description = "The client is offline or moving, or is not allowed the subscription."),
        (status = 502, description = "No client was found, and a node did not respond.")))]
async fn add(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    id: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
    body: Body<SubscriptionOrder>,
) -> Result<Response, Refusal> {
    let (order, Path(id)) = (permit(&state, &headers, body)?, id?);
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    let (audience, editor) = (Audience::of(&state, &query)?, &state.broker.admin().subscriptions);
    let is_changed =
        audience.is_here && settle(editor.add(clock::now(), &id, &order.filter, order.qos)).await?;
    let replies = audience.post(&path(&id), &json!(order)).await;
    Ok(answer(&state, is_changed, replies, &format!("client {id:?}")))
}

/// Remove a subscription of a client that is connected or offline.
#[utoipa::path(delete, path = "/api/v1/clients/{id}/subscriptions",
    params(("id" = String, Path, description = "The Client Identifier.", example = "meter-7"), Scope,
        ("filter" = String, Query, min_length = 1, description = "The filter as `/api/v1/subscriptions` lists it.")),
    responses(
        (status = 200, description = "The subscription is removed.", body = SubscriptionChanged),
        (status = 404, description = "No node has such a subscription."),
        (status = 409, description = "The session is moving, or its node is not ready."),
        (status = 502, description = "No subscription was found, and a node did not respond.")))]
async fn remove(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    id: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    allow(&state, &headers)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["filter", NODE, SCOPE])
        .map_err(Refusal::wrong)?;
    let (filter, Path(id)) = (query.require("filter").map_err(Refusal::wrong)?, id?);
    let (audience, editor) = (Audience::of(&state, &query)?, &state.broker.admin().subscriptions);
    let is_changed = audience.is_here && settle(editor.remove(clock::now(), &id, filter)).await?;
    let replies = audience.ask(&Method::DELETE, &format!("{}?filter={}", path(&id), encode(filter))).await;
    Ok(answer(&state, is_changed, replies, &format!("subscription {filter:?} of client {id:?}")))
}

/// Waits until a change is stored and routed. Returns false if this node has nothing to change.
async fn settle(edit: Result<SubscriptionEdit, SubscriptionEditError>) -> Result<bool, Refusal> {
    let SubscriptionEdit { durability, routed } = match edit {
        Ok(edit) => edit,
        Err(SubscriptionEditError::Unknown) => return Ok(false),
        Err(error @ (SubscriptionEditError::Filter(_) | SubscriptionEditError::Qos)) => {
            return Err(Refusal::wrong(error));
        }
        Err(error) => return Err(Refusal::new(StatusCode::CONFLICT, error.to_string())),
    };
    if !matches!(tokio::time::timeout(ROUTE_TIME_MAX, routed).await, Ok(Ok(()))) {
        let problem =
            "the subscription is in effect, but a peer has not confirmed it yet: repeat the request";
        return Err(Refusal::new(StatusCode::CONFLICT, problem));
    }
    let unstored =
        |_| Refusal::new(StatusCode::CONFLICT, "the change is in effect, but the node cannot store it");
    until_safe(&durability).await.map(|()| true).map_err(unstored)
}

fn answer(state: &State, is_changed: bool, answers: (Vec<Reply>, Vec<Unreachable>), thing: &str) -> Response {
    let is_done = is_changed || answers.0.iter().any(|reply| reply.status.is_success());
    if let Some(refusal) = answers.0.iter().find(|reply| !is_done && reply.status == StatusCode::CONFLICT) {
        return (refusal.status, Json(&refusal.value)).into_response();
    }
    Found::new(is_changed.then(|| json!(state.identity.name)), answers, "changed")
        .answer(state, "changed", thing)
}

fn path(id: &str) -> String {
    format!("/api/v1/clients/{}/subscriptions", encode_segment(id))
}
