//! `POST /api/v1/cluster/restart`: has one node hand over its state and run its binary again, if the cluster can spare it.

use flockmq_api::cluster::maintenance::{
    BeginRestart, CheckRestart, NodeOutcome, RestartNode, RestartOutcome,
};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_cluster::NodeName;

use super::drain::check_cluster_survives_stop;
use crate::executor::context::Context;
use crate::executor::members::{Members, run_step};
use crate::executor::recheck::recheck_credentials;
use crate::executor::routes::Routes;
use crate::state::State;
use crate::state::hooks::Restart;

pub(super) fn register(routes: &mut Routes) {
    routes.add(restart);
    routes.add_step(check);
    routes.add_step(begin);
}

async fn restart(context: Context, request: RestartNode) -> Result<RestartOutcome, ApiError> {
    let node = request.body.node;
    let members = Members::of(&context, "a restart")?;
    let meant: Vec<_> = members.present.iter().filter(|it| node.is_none_or(|id| id == it.id)).collect();
    let first = meant.first().ok_or_else(|| ApiError::conflict("no running node has this id"))?;
    members.require(&context, &CheckRestart(meant.iter().map(|member| member.id).collect())).await?;
    if node.is_some() {
        recheck_credentials().await?;
        let begun = run_step(&context, first, &BeginRestart).await;
        begun.map_err(|error| ApiError::conflict(format!("{}: {error}", first.name)))?;
    }
    let nodes =
        meant.iter().map(|it| NodeName { id: it.id, name: it.name.clone(), incarnation: it.incarnation });
    let absent = members.absent.iter().map(|it| NodeOutcome::new(it, format!("it is {}", it.state)));
    Ok(RestartOutcome { nodes: nodes.collect(), absent: absent.collect() })
}

async fn check(context: Context, CheckRestart(meant): CheckRestart) -> Result<(), ApiError> {
    if let Some(obstacle) = context.readiness.obstacles().first() {
        return Err(ApiError::conflict(format!("it is not ready: {obstacle}")));
    }
    let status = context.cluster_status();
    let (copies, live) = (&status.copies, status.nodes.iter().filter(|it| it.state == "live").count());
    if 0 < copies.adopting {
        return Err(ApiError::conflict("it may have the only replica of an unreachable node's sessions"));
    }
    if copies.present < copies.wanted.min(live) {
        return Err(ApiError::conflict(format!(
            "its sessions have {} of {} replicas",
            copies.present, copies.wanted
        )));
    }
    if !meant.contains(&context.identity.id) {
        return Ok(());
    }
    let process = process(&context)?;
    if !context.changes.has_data_dir
        && context.cluster.as_ref().is_none_or(|it| it.membership().heirs().is_empty())
    {
        return Err(ApiError::conflict(
            "it has the only replica of its data: there is no data_dir, and no peer to take over",
        ));
    }
    if let Some(raft) = context.cluster.as_ref().and_then(|it| it.raft()).map(|it| it.operator().status()) {
        let voters = || raft.nodes.iter().filter(|it| it.role == "voter");
        let (all, others) =
            (voters().count(), voters().filter(|it| it.is_linked && it.id != context.identity.id).count());
        if raft.mode != "disabled" && 0 < all && 2 * others <= all {
            return Err(ApiError::conflict(format!(
                "the Raft group would lose its quorum: {others} of {all} voters would remain"
            )));
        }
    }
    check_cluster_survives_stop(&context)?;
    process.check().await.map_err(ApiError::conflict)
}

async fn begin(context: Context, _: BeginRestart) -> Result<(), ApiError> {
    process(&context)?.begin();
    Ok(())
}

fn process(state: &State) -> Result<&dyn Restart, ApiError> {
    let embedded = || {
        ApiError::new(
            ErrorCode::NotEnabled,
            "it is embedded in another application: restart that application",
        )
    };
    state.restart.as_deref().ok_or_else(embedded)
}
