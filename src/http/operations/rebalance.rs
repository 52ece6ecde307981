//! `POST /api/v1/cluster/rebalance`: one round of evening out clients and offline sessions.
//!
//! The caller repeats it every second, so a rebalance ends when its caller does.

use std::sync::Arc;

use axum::Json;
use axum::extract::State as Shared;
use axum::http::HeaderMap;
use flockmq_broker::{AffectedClients, Broker, ClientLoad, RebalanceMoves};
use flockmq_cluster::NodeId;
use flockmq_runtime::net::clock;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::rebalance_plan::{Verdict, plan};
use super::{Members, ask, conflict};
use crate::changes::{Body, Refusal, permit};
use crate::openapi::{Routes, serve};
use crate::state::State;

pub(super) const LOAD: &str = "rebalance/load";
pub(super) const PREVIEW: &str = "rebalance/preview";
pub(super) const MOVE: &str = "rebalance/move";
const RATE_DEFAULT: u32 = 500;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, rebalance);
}

/// One round of a rebalance.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RebalanceOrder {
    /// Any number that is the same in all rounds of one rebalance.
    #[serde(default)]
    run: u32,
    /// The most clients to disconnect in this round, and the most offline sessions to move; 500 by default.
    #[schema(minimum = 1)]
    rate: Option<u32>,
    /// Whether to move nothing, and count the clients that would be affected.
    #[serde(default)]
    dry_run: bool,
}

/// The nodes before the moves of a round.
#[derive(Serialize, ToSchema)]
struct RebalanceProgress {
    /// `even`; `moving`; `waiting` for disconnected clients; or `returning`, if they keep coming back to one node.
    state: &'static str,
    /// The name of that node.
    returning_to: Option<String>,
    /// The clients that were disconnected, and are not connected again.
    in_transit: usize,
    /// The nodes that are ready.
    nodes: Vec<RebalancedNode>,
}

/// One node in a rebalance.
#[derive(Serialize, ToSchema)]
struct RebalancedNode {
    /// The node's id.
    id: NodeId,
    /// The node's name.
    name: String,
    /// Its connected clients.
    connections: usize,
    /// Those above its share.
    surplus: usize,
    /// Its offline sessions.
    offline: usize,
    /// Those above its share.
    offline_surplus: usize,
    /// The clients that this rebalance has disconnected there.
    moved: usize,
    /// Those of them that have come back.
    returned: usize,
    /// In a dry run, the clients with a Will among those that would be disconnected.
    wills: usize,
    /// In a dry run, those whose session would end.
    clean_sessions: usize,
}

/// Do one round of a rebalance.
///
/// Repeat it every second until `state` is `even` or `returning`.
#[utoipa::path(post, path = "/api/v1/cluster/rebalance", request_body = RebalanceOrder, responses(
    (status = 200, description = "The round is done.", body = RebalanceProgress),
    (status = 409, description = "A node is unreachable, or runs an earlier release.")))]
async fn rebalance(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<RebalanceOrder>,
) -> Result<Json<RebalanceProgress>, Refusal> {
    let RebalanceOrder { run, rate, dry_run } = permit(&state, &headers, body)?;
    if rate == Some(0) {
        return Err(Refusal::wrong("rate must be at least 1"));
    }
    let members = Members::of(&state, "a rebalance")?;
    let loads =
        members.require::<Option<ClientLoad>>(&state, LOAD, &json!((!dry_run).then_some(run))).await?;
    let (ready, loads): (Vec<_>, Vec<_>) =
        loads.into_iter().filter_map(|(node, load)| Some((node, (node.id, load?)))).unzip();
    let round = plan(&loads, rate.unwrap_or(RATE_DEFAULT) as usize);
    crate::recheck::credentials().await?;
    let (state, round) = (&state, &round);
    let parts = ready.iter().zip(&loads).enumerate().map(async |(at, (node, (_, load)))| {
        let (surplus, offline_surplus) = round.surplus[at];
        let affected = match dry_run {
            true => ask(state, node, PREVIEW, &json!(surplus)).await,
            false => {
                ask(state, node, MOVE, &json!(round.moves[at])).await.map(|()| AffectedClients::default())
            }
        };
        let affected = affected.map_err(|reason| conflict(format!("{}: {reason}", node.name)))?;
        Ok(RebalancedNode {
            id: node.id,
            name: node.name.clone(),
            connections: load.connections,
            surplus,
            offline: load.offline,
            offline_surplus,
            moved: load.moved,
            returned: load.returned,
            wills: affected.wills,
            clean_sessions: affected.clean,
        })
    });
    let nodes = join_all(parts).await.into_iter().collect::<Result<_, Refusal>>()?;
    let (state, returning_to) = match round.verdict {
        Verdict::Even => ("even", None),
        Verdict::Moving => ("moving", None),
        Verdict::Waiting => ("waiting", None),
        Verdict::Returning(at) => ("returning", Some(ready[at].name.clone())),
    };
    Ok(Json(RebalanceProgress { state, returning_to, in_transit: round.in_transit, nodes }))
}

/// Returns `None` if this node takes no clients now.
pub(super) async fn load(state: &State, run: Option<u64>) -> Result<Option<ClientLoad>, String> {
    if !state.readiness.obstacles().is_empty() {
        return Ok(None);
    }
    scan(state, move |broker| Some(broker.admin().rebalancer.load(clock::now(), run))).await
}

pub(super) async fn preview(state: &State, count: usize) -> Result<AffectedClients, String> {
    scan(state, move |broker| broker.admin().rebalancer.preview(clock::now(), count)).await
}

pub(super) async fn carry_out(state: &State, moves: RebalanceMoves) -> Result<(), String> {
    scan(state, move |broker| broker.admin().rebalancer.carry_out(clock::now(), &moves)).await
}

async fn scan<T: Send + 'static>(
    state: &State,
    work: impl FnOnce(&Broker) -> T + Send + 'static,
) -> Result<T, String> {
    let broker = Arc::clone(&state.broker);
    state.readers.read(move || work(&broker)).await.map_err(Refusal::into_reason)
}
