//! `POST /api/v1/cluster/reload`: every node reads its own configuration again, once all have found theirs valid.

use std::sync::Arc;

use axum::Json;
use axum::extract::State as Shared;
use axum::http::HeaderMap;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{Members, NodeOutcome};
use crate::changes::{Body, Nothing, Refusal, Reload, permit};
use crate::openapi::{Routes, serve};
use crate::state::State;

pub(super) const CHECK: &str = "reload/check";
pub(super) const APPLY: &str = "reload/apply";

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, reload_all);
}

/// The outcome of a reload of all nodes.
#[derive(Default, Serialize, ToSchema)]
struct ClusterReload {
    /// The nodes that have read their configuration again.
    reloaded: Vec<NodeOutcome>,
    /// The nodes whose reload has failed after the check, or was not confirmed.
    failed: Vec<NodeOutcome>,
    /// The nodes that are down or stopped. They read their configuration when they start.
    absent: Vec<NodeOutcome>,
    /// The keys that have changed on any node.
    applied: Vec<String>,
    /// Warnings, each behind the name of its node.
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Reloaded {
    applied: Vec<String>,
    needs_restart: Vec<String>,
    warnings: Vec<String>,
}

/// Have all nodes read their configurations again.
#[utoipa::path(post, path = "/api/v1/cluster/reload", request_body = Nothing, responses(
    (status = 200, description = "All configurations were valid.", body = ClusterReload),
    (status = 409, description = "A node's configuration is invalid, or a node is unreachable. Nothing has changed.")))]
async fn reload_all(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Nothing>,
) -> Result<Json<ClusterReload>, Refusal> {
    let Nothing {} = permit(&state, &headers, body)?;
    let members = Members::of(&state, "a reload of all nodes")?;
    members.require::<()>(&state, CHECK, &Value::Null).await?;
    crate::recheck::credentials().await?;
    let absent = members.absent.iter().map(|node| NodeOutcome::new(node, format!("it is {}", node.state)));
    let mut outcome = ClusterReload { absent: absent.collect(), ..ClusterReload::default() };
    for (node, reloaded) in members.ask(&state, APPLY, &Value::Null).await {
        match reloaded {
            Ok(Reloaded { mut applied, needs_restart, warnings }) => {
                outcome.reloaded.push(NodeOutcome { needs_restart, ..NodeOutcome::new(node, "") });
                applied.retain(|key| !outcome.applied.contains(key));
                outcome.applied.append(&mut applied);
                outcome.warnings.extend(warnings.iter().map(|it| format!("{}: {it}", node.name)));
            }
            Err(reason) => outcome.failed.push(NodeOutcome::new(node, reason)),
        }
    }
    Ok(Json(outcome))
}

pub(super) fn reloader(state: &State) -> Result<&Arc<dyn Reload>, String> {
    state
        .changes
        .reload
        .as_ref()
        .ok_or_else(|| "it is embedded in an application, and has no file to read".to_owned())
}
