//! `/api/v1/bridges`: the bridges and web-hooks of the whole flock, and the orders for their workers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use flockmq_broker::BridgeReport;
use flockmq_cluster::NodeId;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::ask::{Method, encode_segment};
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::changes::{Body, Refusal, permit};
use super::flock::{Audience, Unreachable, names, parse_replies};
use super::openapi::{Routes, Scope, serve};
use super::state::State;

const PATH: &str = "/api/v1/bridges";
/// The ability that a peer without these routes lacks.
const ABILITY: &str = "run bridges";
/// The time for which an order waits for sessions that are between two nodes, and the pause between its looks.
const ORDER_TIME_MAX: Duration = Duration::from_secs(3);
const ORDER_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list, show, order);
}

/// The bridges and web-hooks.
#[derive(Serialize, Deserialize, ToSchema)]
struct BridgeList {
    /// The bridges, by name.
    bridges: Vec<BridgeReport>,
    /// The nodes whose workers are missing.
    unreachable: Vec<Unreachable>,
}

/// An order for the workers of a bridge.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum BridgeAction {
    Pause,
    Resume,
    Purge,
    Move,
}

impl BridgeAction {
    fn name(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Purge => "purge",
            Self::Move => "move",
        }
    }
}

/// The details of an order.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct BridgeOrder {
    /// For `move`: the name, id or short id of the node that is to run the workers.
    #[serde(default)]
    node: Option<String>,
}

/// The result of an order.
#[derive(Default, Serialize, Deserialize, ToSchema)]
struct BridgeOutcome {
    /// Whether the order has reached every worker and, for `move`, all have arrived.
    done: bool,
    /// The numbers of the workers that it has reached.
    workers: BTreeSet<u16>,
    /// The messages and events that `purge` has dropped.
    purged: u64,
    /// The nodes that have not confirmed the order.
    unreachable: Vec<Unreachable>,
}

/// List the bridges and web-hooks, with the state and the backlog of each worker.
#[utoipa::path(get, path = "/api/v1/bridges", params(Scope),
    responses((status = 200, description = "All bridges.", body = BridgeList)))]
async fn list(Shared(state): Shared<State>, query: RawQuery) -> Result<Json<BridgeList>, Refusal> {
    Ok(Json(gather(&state, &Audience::of_raw(&state, &query)?).await))
}

/// Show one bridge or web-hook.
#[utoipa::path(get, path = "/api/v1/bridges/{name}",
    params(("name" = String, Path, description = "The bridge's name.", example = "cloud"), Scope),
    responses(
        (status = 200, description = "A list with this bridge.", body = BridgeList),
        (status = 404, description = "No node that answers has the bridge or its queue.")))]
async fn show(
    Shared(state): Shared<State>,
    name: Result<Path<String>, PathRejection>,
    query: RawQuery,
) -> Result<Json<BridgeList>, Refusal> {
    let Path(name) = name?;
    let (bridge, unreachable) = find(&state, &Audience::of_raw(&state, &query)?, &name).await?;
    Ok(Json(BridgeList { bridges: vec![bridge], unreachable }))
}

/// Pause, resume, purge or move the workers of a bridge.
#[utoipa::path(post, path = "/api/v1/bridges/{name}/{action}", request_body = BridgeOrder,
    params(("name" = String, Path, description = "The bridge's name.", example = "cloud"),
        ("action" = inline(BridgeAction), Path, description = "The order."), Scope),
    responses(
        (status = 200, description = "The order is given; `done` says whether it is complete.", body = BridgeOutcome),
        (status = 404, description = "There is no such bridge, or no live node to move it to."),
        (status = 409, description = "The node to move it to lacks the bridge, or several nodes have its name.")))]
async fn order(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    path: Result<Path<(String, BridgeAction)>, PathRejection>,
    query: RawQuery,
    body: Body<BridgeOrder>,
) -> Result<Json<BridgeOutcome>, Refusal> {
    let BridgeOrder { node } = permit(&state, &headers, body)?;
    let (Path((name, action)), mut audience) = (path?, Audience::of_raw(&state, &query)?);
    if node.is_some() != (action == BridgeAction::Move) {
        return Err(Refusal::wrong("node: move needs it, and no other order takes it"));
    }
    let (to, to_name) = node.map(|node| live_node(&state, &node)).transpose()?.unzip();
    if !audience.is_flock {
        return Ok(Json(BridgeOutcome { done: true, ..carry_out(&state, &name, action, to).await? }));
    }
    let (bridge, unreachable) = find(&state, &audience, &name).await?;
    audience.leave_out(&unreachable);
    if let Some(node) = to_name.as_ref().filter(|node| !bridge.nodes.contains(node)) {
        return Err(Refusal::new(
            StatusCode::CONFLICT,
            format!("{node} has no bridge {name:?} in its configuration"),
        ));
    }
    let (until, mut outcome) = (clock::now() + ORDER_TIME_MAX, BridgeOutcome::default());
    let path = format!("{PATH}/{}/{}", encode_segment(&name), action.name());
    let wanted: BTreeSet<u16> =
        bridge.workers.iter().map(|it| it.number).chain(0..bridge.configured_workers).collect();
    loop {
        if !wanted.is_subset(&outcome.workers) {
            let (mut parts, unreachable) =
                parse_replies::<BridgeOutcome>(audience.post(&path, &json!({ "node": to })).await, ABILITY);
            if audience.is_here {
                parts.push(carry_out(&state, &name, action, to).await?);
            }
            outcome.purged += parts.iter().map(|it| it.purged).sum::<u64>();
            outcome.workers.extend(parts.into_iter().flat_map(|it| it.workers));
            outcome.unreachable = unreachable;
        }
        outcome.done = wanted.is_subset(&outcome.workers);
        if let Some(node) = &to_name {
            let workers = find(&state, &audience, &name).await?.0.workers;
            outcome.done &= wanted.len() <= workers.len() && workers.iter().all(|it| it.node == *node);
        }
        // A second purge would drop messages that have come since the order.
        if outcome.done || action == BridgeAction::Purge || until <= clock::now() {
            return Ok(Json(outcome));
        }
        tokio::time::sleep(ORDER_PAUSE).await;
    }
}

/// Carries out an order on this node's sessions. It runs to its end even if the caller stops waiting.
async fn carry_out(
    state: &State,
    name: &str,
    action: BridgeAction,
    to: Option<NodeId>,
) -> Result<BridgeOutcome, Refusal> {
    let (broker, name, (tell, told)) =
        (state.broker.clone(), name.to_owned(), tokio::sync::oneshot::channel());
    state.tasks.spawn("bridge-order", async move {
        let (numbers, purged) = match (action, to) {
            (_, Some(to)) => (broker.workers().move_to(&name, to), 0),
            (BridgeAction::Purge, None) => broker.workers().purge(&name).await,
            (_, None) => (broker.workers().set_paused(&name, action == BridgeAction::Pause).await, 0),
        };
        _ = tell.send(BridgeOutcome {
            workers: numbers.into_iter().collect(),
            purged: purged as u64,
            ..BridgeOutcome::default()
        });
    });
    told.await
        .map_err(|_| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the order was broken off".to_owned()))
}

/// Finds the id and name of the one node that `text` names among those that take sessions.
fn live_node(state: &State, text: &str) -> Result<(NodeId, String), Refusal> {
    let mut nodes = vec![(state.identity.id, state.identity.name.clone())];
    if let Some(membership) = state.cluster.as_ref().map(|cluster| cluster.membership()) {
        let live = membership.heirs();
        nodes.extend(
            membership.standings().into_iter().filter(|it| live.contains(&it.id)).map(|it| (it.id, it.name)),
        );
    }
    nodes.retain(|(id, name)| names(text, *id, name));
    if 1 < nodes.len() {
        return Err(Refusal::new(
            StatusCode::CONFLICT,
            format!("several nodes have the name {text:?}: give an id"),
        ));
    }
    nodes.pop().ok_or_else(|| Refusal::new(StatusCode::NOT_FOUND, format!("there is no live node {text:?}")))
}

async fn find(
    state: &State,
    audience: &Audience,
    name: &str,
) -> Result<(BridgeReport, Vec<Unreachable>), Refusal> {
    let BridgeList { bridges, unreachable } = gather(state, audience).await;
    let unknown = || Refusal::new(StatusCode::NOT_FOUND, format!("there is no bridge {name:?}"));
    Ok((bridges.into_iter().find(|it| it.name == name).ok_or_else(unknown)?, unreachable))
}

/// Joins the reports of the nodes. The first node that has a bridge in its configuration describes it.
async fn gather(state: &State, audience: &Audience) -> BridgeList {
    let (lists, unreachable) = parse_replies::<BridgeList>(audience.ask(&Method::GET, PATH).await, ABILITY);
    let mut reports = if audience.is_here { state.broker.workers().report() } else { Vec::new() };
    reports.extend(lists.into_iter().flat_map(|list| list.bridges));
    reports.sort_cold_by(|a, b| (a.nodes.is_empty(), &a.nodes).cmp(&(b.nodes.is_empty(), &b.nodes)));
    let mut bridges = BTreeMap::new();
    for mut report in reports {
        let (nodes, workers) = (std::mem::take(&mut report.nodes), std::mem::take(&mut report.workers));
        let bridge = bridges.entry(report.name.clone()).or_insert(report);
        bridge.nodes.extend(nodes);
        bridge.workers.extend(workers);
        bridge.workers.sort_cold_by_key(|it| it.number);
    }
    BridgeList { bridges: bridges.into_values().collect(), unreachable }
}
