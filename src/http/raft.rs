//! `/api/v1/cluster/raft`: the state of the Raft group, and the operator's commands.

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use flockmq_cluster::{RaftError, RaftOperator, RaftStatus};
use serde::Deserialize;
use utoipa::ToSchema;

use super::changes::{Body, Refusal, permit};
use super::openapi::{Routes, serve};
use super::state::State;

fn operator(state: &State) -> Result<RaftOperator<'_>, Refusal> {
    let raft = state.cluster.as_ref().and_then(|cluster| cluster.raft());
    let error = "this node is not in Raft mode: see cluster.consistency";
    raft.map(|raft| raft.operator()).ok_or_else(|| Refusal::new(StatusCode::CONFLICT, error))
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, status, command);
}

/// Get the state of the Raft group.
#[utoipa::path(get, path = "/api/v1/cluster/raft", responses(
    (status = 200, description = "The group as this node sees it.", body = RaftStatus),
    (status = 409, description = "This node is not in Raft mode.")))]
async fn status(Shared(state): Shared<State>) -> Result<Json<RaftStatus>, Refusal> {
    Ok(Json(operator(&state)?.status()))
}

/// The arguments of a Raft command.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RaftArguments)]
struct Arguments {
    /// The node's name or id, for `add`, `remove` and `transfer` only.
    node: Option<String>,
    /// `true` for `join` only, which discards this group's log.
    #[serde(default)]
    discard: bool,
}

/// Change the Raft group.
#[utoipa::path(post, path = "/api/v1/cluster/raft/{command}", request_body = Arguments,
    params(("command" = String, Path, description = "The command.",
        pattern = "^(add|remove|transfer|recover|join|disable)$")),
    responses(
        (status = 200, description = "The group after the command.", body = RaftStatus),
        (status = 404, description = "The command or the node is unknown."),
        (status = 409, description = "The command was refused or timed out, or this node is not in Raft mode.")))]
async fn command(
    Shared(state): Shared<State>,
    command: Result<Path<String>, PathRejection>,
    headers: HeaderMap,
    body: Body<Arguments>,
) -> Result<Json<RaftStatus>, Refusal> {
    let Arguments { node, discard } = permit(&state, &headers, body)?;
    let Path(command) = command?;
    let operator = operator(&state)?;
    let outcome = match (command.as_str(), node.as_deref(), discard) {
        ("add", Some(node), false) => operator.add(node).await,
        ("remove", Some(node), false) => operator.remove(node).await,
        ("transfer", Some(node), false) => operator.transfer(node).await,
        ("recover", None, false) => operator.recover().await,
        ("join", None, true) => operator.join().await,
        ("disable", None, false) => operator.disable().await,
        ("add" | "remove" | "transfer", ..) => {
            return Err(Refusal::wrong(r#"the body must be {"node": NAME}"#));
        }
        ("join", ..) => {
            return Err(Refusal::wrong(r#"the body must be {"discard": true}: this group's log is lost"#));
        }
        ("recover" | "disable", ..) => return Err(Refusal::wrong("the body must be {}")),
        _ => {
            let error = "the commands are add, remove, transfer, recover, join and disable";
            return Err(Refusal::new(StatusCode::NOT_FOUND, error));
        }
    };
    outcome.map_err(|error| match error {
        RaftError::Unknown(_) => Refusal::new(StatusCode::NOT_FOUND, error.to_string()),
        RaftError::Refused(reason) => Refusal::new(StatusCode::CONFLICT, reason),
    })?;
    Ok(Json(operator.status()))
}
