//! `DELETE /api/v1/retained`: removes a topic's retained message on every node.

use axum::extract::{RawQuery, State as Shared};
use axum::http::HeaderMap;
use axum::response::Response;
use flockmq_runtime::net::ask::Method;
use flockmq_runtime::net::clock;
use serde_json::json;

use super::changes::{Refusal, allow};
use super::flock::{Audience, NODE, SCOPE};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::shapes::RetainedRemoved;
use super::state::State;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, remove);
}

/// Remove a topic's retained message.
#[utoipa::path(delete, path = "/api/v1/retained",
    params(("topic" = String, Query, description = "The Topic Name.", min_length = 1, example = "lights/hall"), Scope),
    responses(
        (status = 200, description = "The message is removed.", body = RetainedRemoved),
        (status = 404, description = "No node has a retained message for the topic."),
        (status = 502, description = "No message was found, and a node did not answer.")))]
async fn remove(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    allow(&state, &headers)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["topic", NODE, SCOPE])
        .map_err(Refusal::wrong)?;
    let topic = query.require("topic").map_err(Refusal::wrong)?;
    let audience = Audience::of(&state, &query)?;
    let wrong = |error| Refusal::wrong(format!("topic: {error}"));
    let is_removed = audience.is_here
        && state.broker.admin().retained.remove_retained(clock::now(), topic).map_err(wrong)?;
    let own = is_removed.then(|| json!(state.identity.name));
    let path = format!("/api/v1/retained?{}", query.without(&[NODE, SCOPE]));
    let found = audience.gather(&Method::DELETE, &path, "removed", own).await;
    Ok(found.answer(&state, "removed", &format!("retained message for {topic:?}")))
}
