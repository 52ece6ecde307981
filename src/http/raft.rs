//! `/api/v1/cluster/raft`: the state of the Raft group, and the operator's commands.

use axum::Json;
use axum::extract::{Path, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use serde::Deserialize;

use super::State;
use super::changes::{Body, Refusal, permit};
use crate::cluster::{RaftError, RaftOperator, RaftStatus};

fn operator(state: &State) -> Result<RaftOperator<'_>, Refusal> {
    let raft = state.cluster.as_ref().and_then(|cluster| cluster.raft());
    let error = "this node is not in Raft mode: see cluster.consistency";
    raft.map(|raft| raft.operator()).ok_or_else(|| Refusal::new(StatusCode::CONFLICT, error))
}

/// GET /api/v1/cluster/raft
pub(super) async fn status(Shared(state): Shared<State>) -> Result<Json<RaftStatus>, Refusal> {
    Ok(Json(operator(&state)?.status()))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Arguments {
    node: Option<String>,
    #[serde(default)]
    discard: bool,
}

/// POST /api/v1/cluster/raft/{command}. Answers with the state after the command.
pub(super) async fn command(
    Shared(state): Shared<State>,
    Path(command): Path<String>,
    headers: HeaderMap,
    body: Body<Arguments>,
) -> Result<Json<RaftStatus>, Refusal> {
    let Arguments { node, discard } = permit(&state, &headers, body)?;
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
