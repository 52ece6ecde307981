//! `POST /api/v1/cluster/restart`: has one node hand over its state and run its binary again, if the cluster can spare it.

use axum::Json;
use axum::extract::State as Shared;
use axum::http::HeaderMap;
use flockmq_cluster::{NodeId, NodeName};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::{Members, NodeOutcome, ask, conflict};
use crate::changes::{Body, Refusal, check_cluster_survives_stop, permit};
use crate::openapi::{Routes, serve};
use crate::state::State;

pub(super) const CHECK: &str = "restart/check";
pub(super) const BEGIN: &str = "restart/begin";

/// The process around a node, if it can replace itself.
pub trait Restart: Send + Sync + 'static {
    /// Has the installed binary check the configuration with which it would start.
    fn check(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Begins the handover, after which the process runs that binary.
    fn begin(&self);
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, restart);
}

/// The node to restart.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RestartOrder {
    /// Its id. Without one, nothing is restarted, and every node is checked.
    node: Option<NodeId>,
}

/// The nodes that a request for a restart is about.
#[derive(Serialize, ToSchema)]
struct RestartOutcome {
    /// The node that has begun its restart, or all that could be restarted.
    nodes: Vec<NodeName>,
    /// The nodes that are down or stopped.
    absent: Vec<NodeOutcome>,
}

/// Restart one node, or check that each could be restarted.
#[utoipa::path(post, path = "/api/v1/cluster/restart", request_body = RestartOrder, responses(
    (status = 200, description = "The checks have passed, and a named node has begun its restart.", body = RestartOutcome),
    (status = 409, description = "A node is not ready or cannot be restarted, or the cluster cannot spare it.")))]
async fn restart(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<RestartOrder>,
) -> Result<Json<RestartOutcome>, Refusal> {
    let RestartOrder { node } = permit(&state, &headers, body)?;
    let members = Members::of(&state, "a restart")?;
    let meant: Vec<_> = members.present.iter().filter(|it| node.is_none_or(|id| id == it.id)).collect();
    let first = meant.first().ok_or_else(|| conflict("no running node has this id"))?;
    members.require::<()>(&state, CHECK, &json!(meant.iter().map(|it| it.id).collect::<Vec<_>>())).await?;
    if node.is_some() {
        crate::recheck::credentials().await?;
        let begun = ask::<()>(&state, first, BEGIN, &Value::Null).await;
        begun.map_err(|reason| conflict(format!("{}: {reason}", first.name)))?;
    }
    let nodes =
        meant.iter().map(|it| NodeName { id: it.id, name: it.name.clone(), incarnation: it.incarnation });
    let absent = members.absent.iter().map(|it| NodeOutcome::new(it, format!("it is {}", it.state)));
    Ok(Json(RestartOutcome { nodes: nodes.collect(), absent: absent.collect() }))
}

/// Checks that this node is healthy and, if it is among the `meant` ones, that it can be restarted without a loss.
pub(super) async fn check(state: &State, meant: Vec<NodeId>) -> Result<(), String> {
    if let Some(obstacle) = state.readiness.obstacles().first() {
        return Err(format!("it is not ready: {obstacle}"));
    }
    let status = crate::answer::status(state);
    let (copies, live) = (&status.copies, status.nodes.iter().filter(|it| it.state == "live").count());
    if 0 < copies.adopting {
        return Err("it may have the only replica of an unreachable node's sessions".to_owned());
    }
    if copies.present < copies.wanted.min(live) {
        return Err(format!("its sessions have {} of {} replicas", copies.present, copies.wanted));
    }
    if !meant.contains(&state.identity.id) {
        return Ok(());
    }
    let process = process(state)?;
    if !state.changes.has_data_dir
        && state.cluster.as_ref().is_none_or(|it| it.membership().heirs().is_empty())
    {
        return Err(
            "it has the only replica of its data: there is no data_dir, and no peer to take over".to_owned()
        );
    }
    if let Some(raft) = state.cluster.as_ref().and_then(|it| it.raft()).map(|it| it.operator().status()) {
        let voters = || raft.nodes.iter().filter(|it| it.role == "voter");
        let (all, others) =
            (voters().count(), voters().filter(|it| it.is_linked && it.id != state.identity.id).count());
        if raft.mode != "disabled" && 0 < all && 2 * others <= all {
            return Err(format!(
                "the Raft group would lose its quorum: {others} of {all} voters would remain"
            ));
        }
    }
    check_cluster_survives_stop(state)?;
    process.check().await
}

pub(super) fn process(state: &State) -> Result<&dyn Restart, String> {
    state
        .restart
        .as_deref()
        .ok_or_else(|| "it is embedded in another application: restart that application".to_owned())
}
