//! `/api/v1/bridges`: the bridges and web-hooks of the whole flock, and the orders for their workers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use flockmq_broker::{BridgeReport, FailedMessage, WorkerReport, WorkerState};
use flockmq_cluster::NodeId;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::ask::{Method, encode_segment};
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::changes::{Body, Refusal, allow, permit};
use super::flock::{Audience, NODE, SCOPE, Unreachable, names, parse_replies};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::state::State;

const PATH: &str = "/api/v1/bridges";
/// The ability that a peer without these routes lacks.
const ABILITY: &str = "run bridges";
/// The time for which an order waits for sessions that are between two nodes, and the pause between its looks.
const ORDER_TIME_MAX: Duration = Duration::from_secs(3);
const ORDER_PAUSE: Duration = Duration::from_millis(100);
/// The time after which a move is ordered again. A worker that connects in the meantime voids the offer of its session.
const MOVE_REPEAT: Duration = Duration::from_millis(500);
/// The dead letters in a listing.
const FAILED_DEFAULT: usize = 100;
const FAILED_MAX: usize = 1_000;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list, show, failed, order);
}

/// The bridges and webhooks.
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
    Unpin,
    Retry,
    Skip,
    PurgeFailed,
}

impl BridgeAction {
    fn name(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Purge => "purge",
            Self::Move => "move",
            Self::Unpin => "unpin",
            Self::Retry => "retry",
            Self::Skip => "skip",
            Self::PurgeFailed => "purge_failed",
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
    /// For `retry` and `purge_failed`: the id of one message. Without it, they apply to all dead letters.
    #[serde(default)]
    id: Option<String>,
}

/// The dead letters of a bridge.
#[derive(Serialize, Deserialize, ToSchema)]
struct FailedList {
    /// The oldest ones.
    messages: Vec<FailedMessage>,
    /// The number of all.
    total: u64,
    /// The nodes whose dead letters are missing.
    unreachable: Vec<Unreachable>,
}

/// The result of an order.
#[derive(Default, Serialize, Deserialize, ToSchema)]
struct BridgeOutcome {
    /// Whether the order has reached every worker and, for `move`, all have arrived.
    done: bool,
    /// The numbers of the workers that it has reached.
    workers: BTreeSet<u16>,
    /// The messages and events that `purge` or `purge_failed` has dropped.
    purged: u64,
    /// The dead letters that `retry` has queued again.
    #[serde(default)]
    retried: u64,
    /// The nodes that have not confirmed the order.
    unreachable: Vec<Unreachable>,
}

/// List the bridges and webhooks, with the state and the backlog of each worker.
#[utoipa::path(get, path = "/api/v1/bridges", params(Scope),
    responses((status = 200, description = "All bridges.", body = BridgeList)))]
async fn list(Shared(state): Shared<State>, query: RawQuery) -> Result<Json<BridgeList>, Refusal> {
    Ok(Json(gather(&state, &Audience::of_raw(&state, &query)?).await))
}

/// Show one bridge or webhook.
#[utoipa::path(get, path = "/api/v1/bridges/{name}",
    params(("name" = String, Path, description = "The bridge's name.", example = "cloud"), Scope),
    responses(
        (status = 200, description = "A list with this bridge.", body = BridgeList),
        (status = 404, description = "No responding node has the bridge or its queue.")))]
async fn show(
    Shared(state): Shared<State>,
    name: Result<Path<String>, PathRejection>,
    query: RawQuery,
) -> Result<Json<BridgeList>, Refusal> {
    let Path(name) = name?;
    let (bridge, unreachable) = find(&state, &Audience::of_raw(&state, &query)?, &name).await?;
    Ok(Json(BridgeList { bridges: vec![bridge], unreachable }))
}

/// List the messages that a bridge has dead-lettered, with their errors.
///
/// Payloads are for operators only. Other callers get empty ones.
#[utoipa::path(get, path = "/api/v1/bridges/{name}/failed",
    params(("name" = String, Path, description = "The bridge's name.", example = "cloud"),
        ("limit" = Option<u16>, Query, description = "The maximum number of messages; 100 by default.", minimum = 1, maximum = 1000), Scope),
    responses(
        (status = 200, description = "The oldest dead letters.", body = FailedList),
        (status = 404, description = "No responding node has the bridge or its queue.")))]
async fn failed(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    name: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
) -> Result<Json<FailedList>, Refusal> {
    let (Path(name), query) = (name?, query.unwrap_or_default());
    let query = Query::parse(&query, &["limit", NODE, SCOPE]).map_err(Refusal::wrong)?;
    let limit = query.limit(FAILED_DEFAULT, FAILED_MAX).map_err(Refusal::wrong)?;
    let mut audience = Audience::of(&state, &query)?;
    let (bridge, mut unreachable) = match find(&state, &audience, &name).await {
        Err(_) if !audience.is_flock => Default::default(),
        found => found?,
    };
    audience.leave_out(&unreachable);
    let mut messages = Vec::new();
    if 0 < bridge.failed {
        let path = format!("{PATH}/{}/failed?limit={limit}", encode_segment(&name));
        let (lists, silent) =
            parse_replies::<FailedList>(audience.ask(&Method::GET, &path).await, "keep dead letters");
        messages.extend(lists.into_iter().flat_map(|list| list.messages));
        // These include the nodes that were left out above.
        unreachable = silent;
        if audience.is_here {
            messages.extend(state.broker.workers().dead_letters(&name, limit).await);
        }
    }
    messages.sort_cold_by_key(|it| it.failed_ms);
    messages.truncate(limit);
    // This is done here for all nodes, because those of release 0.4.0 send payloads to any caller.
    if allow(&state, &headers).is_err() {
        messages.iter_mut().for_each(FailedMessage::hide_payload);
    }
    Ok(Json(FailedList { messages, total: bridge.failed, unreachable }))
}

/// Removes the payloads from a peer's response to a `GET` of this path, if it lists dead letters.
pub(super) fn hide_payloads(path: &str, response: &mut Value) {
    let messages =
        response.get_mut("messages").and_then(Value::as_array_mut).filter(|_| path.starts_with(PATH));
    for message in messages.into_iter().flatten() {
        let mut letter: Option<FailedMessage> = serde_json::from_value(message.take()).ok();
        letter.iter_mut().for_each(FailedMessage::hide_payload);
        *message = json!(letter);
    }
}

/// Give an order to the workers of a bridge.
///
/// `pause`, `resume`, `move` and `purge` apply to the workers and their queues, and `unpin` lets moved ones spread out
/// again. `skip` sets aside the messages that are
/// failing now, `retry` sends the dead letters again, and `purge_failed` drops them.
#[utoipa::path(post, path = "/api/v1/bridges/{name}/{action}", request_body = BridgeOrder,
    params(("name" = String, Path, description = "The bridge's name.", example = "cloud"),
        ("action" = inline(BridgeAction), Path, description = "The action."), Scope),
    responses(
        (status = 200, description = "The action has started; `done` says whether it is complete.", body = BridgeOutcome),
        (status = 404, description = "There is no such bridge, or no live node to move it to."),
        (status = 409, description = "The node to move it to lacks the bridge, or several nodes have its name.")))]
async fn order(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    path: Result<Path<(String, BridgeAction)>, PathRejection>,
    query: RawQuery,
    body: Body<BridgeOrder>,
) -> Result<Json<BridgeOutcome>, Refusal> {
    let BridgeOrder { node, id } = permit(&state, &headers, body)?;
    let (Path((name, action)), mut audience) = (path?, Audience::of_raw(&state, &query)?);
    if node.is_some() != (action == BridgeAction::Move) {
        return Err(Refusal::wrong("node: required for move, and not allowed for other actions"));
    }
    if id.is_some() && !matches!(action, BridgeAction::Retry | BridgeAction::PurgeFailed) {
        return Err(Refusal::wrong("id: allowed only for retry and purge_failed"));
    }
    let (to, to_name) = node.map(|node| live_node(&state, &node)).transpose()?.unzip();
    if !audience.is_flock {
        return Ok(Json(BridgeOutcome { done: true, ..carry_out(&state, &name, action, to, id).await? }));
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
    // Release 0.3.0 refuses a field that it does not know.
    let body = if id.is_some() { json!({ "id": id }) } else { json!({ "node": to }) };
    let mut given_at = clock::now();
    loop {
        let is_move_overdue = to.is_some() && given_at + MOVE_REPEAT <= clock::now();
        if !wanted.is_subset(&outcome.workers) || action == BridgeAction::PurgeFailed || is_move_overdue {
            given_at = clock::now();
            let (mut parts, mut unreachable) =
                parse_replies::<BridgeOutcome>(audience.post(&path, &body).await, ABILITY);
            if audience.is_here {
                parts.push(carry_out(&state, &name, action, to, id.clone()).await?);
            }
            outcome.purged += parts.iter().map(|it| it.purged).sum::<u64>();
            outcome.retried += parts.iter().map(|it| it.retried).sum::<u64>();
            outcome.workers.extend(parts.into_iter().flat_map(|it| it.workers));
            for node in unreachable.iter_mut().filter(|it| it.reason.contains("unknown variant")) {
                node.reason = match action {
                    BridgeAction::Unpin => "its version does not rebalance workers: upgrade it",
                    _ => "its version keeps no dead letters: upgrade it, or move the worker",
                }
                .to_owned();
            }
            outcome.unreachable = unreachable;
        }
        outcome.done = match action {
            BridgeAction::PurgeFailed => unreachable.is_empty() && outcome.unreachable.is_empty(),
            _ => wanted.is_subset(&outcome.workers),
        };
        if let Some(node) = &to_name {
            let workers = find(&state, &audience, &name).await?.0.workers;
            outcome.done &= wanted.len() <= workers.len() && workers.iter().all(|it| it.node == *node);
            // The old node may have been starting a worker when its session left, and then takes the
            // session back. That cannot happen once the new node has started the worker, because the
            // later connection wins. A target that is slow to respond only delays the reply.
            outcome.done &= workers.iter().all(has_started) || until <= clock::now();
        }
        // A second purge or retry would meet messages that have come since the order.
        let is_single =
            matches!(action, BridgeAction::Purge | BridgeAction::PurgeFailed) || 0 < outcome.retried;
        if outcome.done || is_single || until <= clock::now() {
            return Ok(Json(outcome));
        }
        tokio::time::sleep(ORDER_PAUSE).await;
    }
}

/// Whether the node that has a worker's session has started the worker, or will not start it.
fn has_started(worker: &WorkerReport) -> bool {
    worker.state != WorkerState::Retrying || worker.last_error.is_some()
}

/// Carries out an order on this node's sessions. It runs to its end even if the caller stops waiting.
async fn carry_out(
    state: &State,
    name: &str,
    action: BridgeAction,
    to: Option<NodeId>,
    id: Option<String>,
) -> Result<BridgeOutcome, Refusal> {
    let (broker, name, (tell, told)) =
        (state.broker.clone(), name.to_owned(), tokio::sync::oneshot::channel());
    state.tasks.spawn("bridge-order", async move {
        let (workers, mut outcome) = (broker.workers(), BridgeOutcome::default());
        let (numbers, count) = match (action, to) {
            (_, Some(to)) => (workers.move_to(&name, to), 0),
            (BridgeAction::Purge, None) => workers.purge(&name).await,
            (BridgeAction::PurgeFailed, None) => {
                (Vec::new(), workers.purge_dead_letters(&name, id.as_deref()).await)
            }
            (BridgeAction::Retry, None) => workers.retry(&name, id.as_deref()).await,
            (BridgeAction::Unpin, None) => (workers.unpin(&name).await, 0),
            (BridgeAction::Skip, None) => (workers.skip(&name), 0),
            (_, None) => (workers.set_paused(&name, action == BridgeAction::Pause).await, 0),
        };
        *(if action == BridgeAction::Retry { &mut outcome.retried } else { &mut outcome.purged }) =
            count as u64;
        _ = tell.send(BridgeOutcome { workers: numbers.into_iter().collect(), ..outcome });
    });
    told.await
        .map_err(|_| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the action was interrupted".to_owned()))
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
        let [failed, sent, received] =
            [&mut report.failed, &mut report.sent, &mut report.received].map(std::mem::take);
        let bridge = bridges.entry(report.name.clone()).or_insert(report);
        bridge.failed += failed;
        bridge.sent += sent;
        bridge.received += received;
        bridge.nodes.extend(nodes);
        bridge.workers.extend(workers);
        bridge.workers.sort_cold_by_key(|it| it.number);
    }
    BridgeList { bridges: bridges.into_values().collect(), unreachable }
}
