//! Operations on all nodes at once: the cluster configuration, reloads, restarts and rebalancing.
//!
//! The node that gets a request leads it. It reaches its peers only over their links, at paths that no HTTP client can
//! request.

mod config;
mod config_model;
mod rebalance;
mod rebalance_plan;
mod reload;
mod restart;

use axum::http::StatusCode;
use flockmq_cluster::{NodeId, NodeStatus, QueryMethod, RemoteQuery};
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use utoipa::ToSchema;

pub use self::config_model::{
    CheckedChange, ClusterConfig, ConfigChange, ConfigDifference, ConfigEntry, ConfigExport, ConfigProblem,
    ConfigRevision, ConfigTest, ConfigTestReport, ConfigTestStep,
};
pub use self::restart::Restart;
use crate::changes::Refusal;
use crate::flock::{ask_one, can_ask};
use crate::monitor;
use crate::openapi::Routes;
use crate::state::State;

/// The start of the paths at which a node serves its peers.
pub(crate) const PEER_PREFIX: &str = "/operations/";

pub(crate) fn register(routes: &mut Routes) {
    config::register(routes);
    rebalance::register(routes);
    reload::register(routes);
    restart::register(routes);
}

/// The part that one node has in an operation.
#[derive(Clone, Debug, Serialize, ToSchema)]
struct NodeOutcome {
    /// The node's id.
    id: NodeId,
    /// The node's name.
    name: String,
    /// The reason for which the node has not done it; empty if it has.
    reason: String,
    /// The changed keys that it reads only at its next start.
    needs_restart: Vec<String>,
}

impl NodeOutcome {
    fn new(node: &NodeStatus, reason: impl Into<String>) -> Self {
        Self { id: node.id, name: node.name.clone(), reason: reason.into(), needs_restart: Vec::new() }
    }
}

/// The members of the cluster, this node among them.
struct Members {
    present: Vec<NodeStatus>,
    /// Those that are down or have stopped.
    absent: Vec<NodeStatus>,
}

impl Members {
    /// Fails if a member cannot take part in `operation` because of its release.
    fn of(state: &State, operation: &str) -> Result<Self, Refusal> {
        let nodes = crate::answer::status(state).nodes;
        let is_old = |node: &&NodeStatus| {
            let can_operate = state.cluster.as_ref().and_then(|it| it.queries().can_operate(node.id));
            !node.is_self && node.state != "left" && can_operate == Some(false)
        };
        if let Some(NodeStatus { name, .. }) = nodes.iter().find(is_old) {
            return Err(conflict(format!(
                "{operation} needs release 0.4.0 on all nodes, and {name} runs an earlier release: upgrade it first"
            )));
        }
        let (absent, present) = nodes.into_iter().partition(|node| matches!(node.state, "down" | "left"));
        Ok(Self { present, absent })
    }

    /// Has every present node do a step, all at once.
    async fn ask<T: DeserializeOwned>(
        &self,
        state: &State,
        step: &str,
        body: &Value,
    ) -> Vec<(&NodeStatus, Result<T, String>)> {
        join_all(self.present.iter().map(async |node| (node, ask(state, node, step, body).await))).await
    }

    /// Like [`Members::ask`], but fails unless all have done it. Nodes with the same reason are named together.
    async fn require<T: DeserializeOwned>(
        &self,
        state: &State,
        step: &str,
        body: &Value,
    ) -> Result<Vec<(&NodeStatus, T)>, Refusal> {
        let (mut done, mut failures) = (Vec::new(), Vec::<(String, Vec<&str>)>::new());
        for (node, outcome) in self.ask(state, step, body).await {
            match outcome {
                Ok(answer) => done.push((node, answer)),
                Err(reason) => match failures.iter_mut().find(|(known, _)| *known == reason) {
                    Some((_, names)) => names.push(&node.name),
                    None => failures.push((reason, vec![&node.name])),
                },
            }
        }
        let failures: Vec<String> =
            failures.iter().map(|(reason, names)| format!("{}: {reason}", names.join(", "))).collect();
        if failures.is_empty() {
            Ok(done)
        } else {
            Err(conflict(format!("nothing has changed: {}", failures.join("; "))))
        }
    }
}

/// Has one node do a step, which may be this node.
pub(crate) async fn ask<T: DeserializeOwned>(
    state: &State,
    node: &NodeStatus,
    step: &str,
    body: &Value,
) -> Result<T, String> {
    let answer = if node.is_self {
        do_step(state, step, body.clone()).await?
    } else if can_ask(state, node.id) {
        let post = QueryMethod::Post(body.to_string().into_bytes());
        match ask_one(state, node, post, format!("{PEER_PREFIX}{step}")).await? {
            (StatusCode::OK, answer) => answer,
            (status, answer) => {
                return Err(answer["error"].as_str().map_or_else(|| status.to_string(), str::to_owned));
            }
        }
    } else {
        return Err(match node.state {
            "live" => "there is no link to it, or it has cluster.sessions = false".to_owned(),
            state => format!("it does not respond, and is {state}: try again once it is live or down"),
        });
    };
    serde_json::from_value(answer).map_err(|error| format!("it responded in an unknown format: {error}"))
}

/// Does a step for a peer. `may_change` says whether this node lets that peer's operator change it.
pub(crate) async fn answer_peer(
    state: &State,
    may_change: bool,
    query: RemoteQuery,
) -> Result<Value, String> {
    let step = query.path.strip_prefix(PEER_PREFIX).unwrap_or_default();
    let QueryMethod::Post(body) = &query.method else { return Err("the request has no body".to_owned()) };
    // These steps only read: the cluster configuration reaches a node in any case.
    if !may_change && ![config::CHECK, config::AWAIT, monitor::PAST].contains(&step) {
        return Err("it allows no changes through the API: set http.users_file there".to_owned());
    }
    do_step(state, step, serde_json::from_slice(body).map_err(|error| error.to_string())?).await
}

async fn do_step(state: &State, step: &str, body: Value) -> Result<Value, String> {
    fn read<T: DeserializeOwned>(body: Value) -> Result<T, String> {
        serde_json::from_value(body).map_err(|error| error.to_string())
    }
    Ok(match step {
        config::CHECK => json!(config::check(state, read(body)?).await?),
        config::AWAIT => json!(config::await_applied(state, read(body)?).await?),
        reload::CHECK => json!(reload::reloader(state)?.check().await?),
        reload::APPLY => json!(reload::reloader(state)?.reload().await?),
        rebalance::LOAD => json!(rebalance::load(state, read(body)?).await?),
        rebalance::PREVIEW => json!(rebalance::preview(state, read(body)?).await?),
        rebalance::MOVE => json!(rebalance::carry_out(state, read(body)?).await?),
        restart::CHECK => json!(restart::check(state, read(body)?).await?),
        restart::BEGIN => json!(restart::process(state)?.begin()),
        monitor::PAST => json!(state.monitor.past_of(read(body)?)),
        _ => return Err(format!("its release does not know the step {step}")),
    })
}

fn conflict(error: impl Into<String>) -> Refusal {
    Refusal::new(StatusCode::CONFLICT, error)
}
