//! `POST /api/v1/cluster/rebalance`: one round of evening out clients and offline sessions.
//!
//! The caller repeats it every second, so a rebalance ends when its caller does.

use std::sync::Arc;

use flockmq_api::ApiError;
use flockmq_api::cluster::maintenance::{
    GetClientLoad, MoveClients, PreviewRebalance, Rebalance, RebalanceProgress, RebalanceRound,
    RebalancedNode,
};
use flockmq_broker::{AffectedClients, Broker, ClientLoad};
use flockmq_runtime::net::clock;
use futures_util::future::join_all;

use super::rebalance_plan::{Verdict, plan};
use crate::executor::context::Context;
use crate::executor::members::{Members, run_step};
use crate::executor::recheck::recheck_credentials;
use crate::executor::routes::Routes;
use crate::state::State;

const RATE_DEFAULT: u32 = 500;

pub(super) fn register(routes: &mut Routes) {
    routes.add(rebalance);
    routes.add_step(get_load);
    routes.add_step(preview);
    routes.add_step(move_clients);
}

async fn rebalance(context: Context, request: Rebalance) -> Result<RebalanceProgress, ApiError> {
    let RebalanceRound { run, rate, dry_run } = request.body;
    if rate == Some(0) {
        return Err(ApiError::bad_request("rate must be at least 1"));
    }
    let members = Members::of(&context, "a rebalance")?;
    let loads = members.require(&context, &GetClientLoad((!dry_run).then_some(run.into()))).await?;
    let (ready, loads): (Vec<_>, Vec<_>) =
        loads.into_iter().filter_map(|(node, load)| Some((node, (node.id, load?)))).unzip();
    let round = plan(&loads, rate.unwrap_or(RATE_DEFAULT) as usize);
    recheck_credentials().await?;
    let context = &context;
    let round = &round;
    let parts = ready.iter().zip(&loads).enumerate().map(async |(at, (node, (_, load)))| {
        let (surplus, offline_surplus) = round.surplus[at];
        let affected = match dry_run {
            true => run_step(context, node, &PreviewRebalance(surplus)).await,
            false => run_step(context, node, &MoveClients(round.moves[at].clone()))
                .await
                .map(|()| AffectedClients::default()),
        };
        let affected = affected.map_err(|error| ApiError::conflict(format!("{}: {error}", node.name)))?;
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
    let nodes = join_all(parts).await.into_iter().collect::<Result<_, ApiError>>()?;
    let (state, returning_to) = match round.verdict {
        Verdict::Even => ("even", None),
        Verdict::Moving => ("moving", None),
        Verdict::Waiting => ("waiting", None),
        Verdict::Returning(at) => ("returning", Some(ready[at].name.clone())),
    };
    Ok(RebalanceProgress { state: state.to_owned(), returning_to, in_transit: round.in_transit, nodes })
}

async fn get_load(
    context: Context,
    GetClientLoad(run): GetClientLoad,
) -> Result<Option<ClientLoad>, ApiError> {
    if !context.readiness.obstacles().is_empty() {
        return Ok(None);
    }
    scan(&context, move |broker| Some(broker.admin().rebalancer.load(clock::now(), run))).await
}

async fn preview(
    context: Context,
    PreviewRebalance(count): PreviewRebalance,
) -> Result<AffectedClients, ApiError> {
    scan(&context, move |broker| broker.admin().rebalancer.preview(clock::now(), count)).await
}

async fn move_clients(context: Context, MoveClients(moves): MoveClients) -> Result<(), ApiError> {
    scan(&context, move |broker| broker.admin().rebalancer.carry_out(clock::now(), &moves)).await
}

async fn scan<T: Send + 'static>(
    state: &State,
    work: impl FnOnce(&Broker) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let broker = Arc::clone(&state.broker);
    state.readers.read(move || work(&broker)).await
}
