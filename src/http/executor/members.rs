//! Runs the steps of an operation on all nodes, such as a reload. The node that gets the request leads it, and reaches its peers
//! only over their links.

use axum::http::StatusCode;
use flockmq_api::{ApiError, ErrorCode, Step};
use flockmq_cluster::{NodeStatus, QueryMethod};
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::STEP_PREFIX;
use super::context::Context;
use super::peers::send_query;
use crate::state::State;

/// The members of the cluster, with this node among them.
pub(crate) struct Members {
    pub(crate) present: Vec<NodeStatus>,
    /// Those that are down or have stopped.
    pub(crate) absent: Vec<NodeStatus>,
}

impl Members {
    /// Fails if a member cannot take part in `operation` because of its release.
    pub(crate) fn of(state: &State, operation: &str) -> Result<Self, ApiError> {
        let nodes = state.cluster_status().nodes;
        let is_too_old = |node: &&NodeStatus| {
            let can_operate =
                state.cluster.as_ref().and_then(|cluster| cluster.queries().can_operate(node.id));
            !node.is_self && node.state != "left" && can_operate == Some(false)
        };
        if let Some(NodeStatus { name, .. }) = nodes.iter().find(is_too_old) {
            let message = format!(
                "{operation} needs release 0.4.0 on all nodes, and {name} runs an earlier release: upgrade it first"
            );
            return Err(ApiError::new(ErrorCode::UpgradeRequired, message));
        }
        let (absent, present) = nodes.into_iter().partition(|node| matches!(node.state, "down" | "left"));
        Ok(Self { present, absent })
    }

    /// Has every present node run a step, all at once.
    pub(crate) async fn run<S: Step>(
        &self,
        context: &Context,
        step: &S,
    ) -> Vec<(&NodeStatus, Result<S::Reply, ApiError>)> {
        let outcomes = join_all(self.present.iter().map(|node| run_step(context, node, step))).await;
        self.present.iter().zip(outcomes).collect()
    }

    /// Like [`Self::run`], but fails unless all succeed. The error names the nodes with the same reason together.
    pub(crate) async fn require<S: Step>(
        &self,
        context: &Context,
        step: &S,
    ) -> Result<Vec<(&NodeStatus, S::Reply)>, ApiError> {
        let mut replies = Vec::new();
        let mut failures: Vec<(String, Vec<&str>)> = Vec::new();
        for (node, outcome) in self.run(context, step).await {
            match outcome {
                Ok(reply) => replies.push((node, reply)),
                Err(error) => match failures.iter_mut().find(|(reason, _)| *reason == error.message) {
                    Some((_, names)) => names.push(&node.name),
                    None => failures.push((error.message, vec![&node.name])),
                },
            }
        }
        if failures.is_empty() {
            return Ok(replies);
        }
        let reasons: Vec<String> =
            failures.iter().map(|(reason, names)| format!("{}: {reason}", names.join(", "))).collect();
        Err(ApiError::conflict(format!("nothing has changed: {}", reasons.join("; "))))
    }
}

/// Has one node run a step, which may be this node.
pub(crate) async fn run_step<S: Step>(
    context: &Context,
    node: &NodeStatus,
    step: &S,
) -> Result<S::Reply, ApiError> {
    let reply = send_step(context, node, S::NAME, json!(step).to_string().into_bytes()).await?;
    serde_json::from_value(reply).map_err(unknown_format)
}

async fn send_step(
    context: &Context,
    node: &NodeStatus,
    name: &str,
    body: Vec<u8>,
) -> Result<Value, ApiError> {
    let path = format!("{STEP_PREFIX}{name}");
    if node.is_self
        && let Some((handler, rest)) = context.executor().routes().link_handler(&path)
    {
        let reply = handler.call(context.clone(), rest, body).await?;
        return serde_json::from_slice(&reply).map_err(unknown_format);
    }
    if !context.is_linked_to(node.id) {
        let reason = match node.state {
            "live" => "there is no link to it, or it has cluster.sessions = false".to_owned(),
            state => format!("it does not respond, and is {state}: try again once it is live or down"),
        };
        return Err(ApiError::new(ErrorCode::NodeUnreachable, reason));
    }
    let response = send_query(context, node, QueryMethod::Post(body), path).await?;
    match response.status {
        StatusCode::OK => Ok(response.body),
        status => Err(ApiError::from_response(status, &response.body)),
    }
}

fn unknown_format(error: serde_json::Error) -> ApiError {
    ApiError::new(ErrorCode::NodeUnreachable, format!("it responded in an unknown format: {error}"))
}
