//! `DELETE /api/v1/retained`: removes the retained message of a topic, or those of a branch, on every node.

use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::HeaderMap;
use axum::response::Response;
use flockmq_runtime::net::ask::Method;
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::changes::{Refusal, allow};
use super::flock::{Audience, NODE, SCOPE, Unreachable};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::shapes::RetainedRemoved;
use super::state::State;

/// Most messages that a node removes for one request.
const REMOVALS_MAX: usize = 2_000;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, remove, remove_branch);
}

/// Remove a topic's retained message.
#[utoipa::path(delete, path = "/api/v1/retained",
    params(("topic" = String, Query, description = "The Topic Name.", min_length = 1, example = "lights/hall"), Scope),
    responses(
        (status = 200, description = "The message is removed.", body = RetainedRemoved),
        (status = 404, description = "No node has a retained message for the topic."),
        (status = 502, description = "No message was found, and a node did not respond.")))]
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

/// The progress of a branch's removal.
#[derive(Default, Serialize, Deserialize, ToSchema)]
struct BranchRemoved {
    /// The number of retained messages that this request has removed.
    removed: u64,
    /// Whether a node has more of them. Repeat the request then.
    more: bool,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// Remove the retained messages at and below a topic, up to 2,000 at each node.
#[utoipa::path(delete, path = "/api/v1/retained/tree",
    params(("under" = String, Query, description = "The Topic Name.", min_length = 1, example = "lights"), Scope),
    responses((status = 200, description = "The progress.", body = BranchRemoved)))]
async fn remove_branch(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<BranchRemoved>, Refusal> {
    allow(&state, &headers)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["under", NODE, SCOPE])
        .map_err(Refusal::wrong)?;
    let topic = query.require("under").map_err(Refusal::wrong)?.to_owned();
    let (audience, broker, mut all) =
        (Audience::of(&state, &query)?, Arc::clone(&state.broker), BranchRemoved::default());
    if audience.is_here {
        let own = state
            .readers
            .read(move || broker.admin().retained.remove_branch(clock::now(), &topic, REMOVALS_MAX));
        (all.removed, all.more) = own.await?.map_err(|error| Refusal::wrong(format!("under: {error}")))?;
    }
    // A node that has all messages finishes first, so that it counts each of them once.
    let has_all = audience.is_here && state.broker.admin().retained.mirrors_retained();
    if has_all && all.more {
        return Ok(Json(all));
    }
    let path = format!("/api/v1/retained/tree?{}", query.without(&[NODE, SCOPE]));
    let replies;
    (replies, all.unreachable) = audience.ask(&Method::DELETE, &path).await;
    for reply in replies {
        match BranchRemoved::deserialize(&reply.value) {
            Ok(part) => {
                all.removed = all.removed.saturating_add(if has_all { 0 } else { part.removed });
                all.more |= part.more;
            }
            Err(_) => all.unreachable.push(Unreachable::lacking(&reply, "remove a subtree")),
        }
    }
    Ok(Json(all))
}
