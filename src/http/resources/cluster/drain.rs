//! `/api/v1/cluster/drain`: has a node hand its state to its peers, and leave.

use axum::http::StatusCode;
use axum::response::Response;
use flockmq_api::cluster::maintenance::{BeginDrain, DrainNode, DrainProgress, GetDrainProgress};
use flockmq_api::{ApiError, ErrorCode, Operation as _};
use flockmq_cluster::{Cluster, Identity, VoteHandover};

use super::require_cluster;
use crate::executor::context::Context;
use crate::executor::peers::send_request;
use crate::executor::routes::Routes;
use crate::responses::json_response;
use crate::state::State;

pub(super) fn register(routes: &mut Routes) {
    routes.add(begin);
    routes.add_custom(begin_at_node);
    routes.add(get_progress);
}

async fn begin(context: Context, _: BeginDrain) -> Result<DrainProgress, ApiError> {
    let cluster = require_cluster(&context)?;
    let drain = &context.changes.drain;
    if drain.report().is_none() {
        check_can_drain(&context, cluster)?;
    }
    drain.give();
    Ok(progress(&context))
}

async fn begin_at_node(context: Context, request: DrainNode) -> Result<Response, ApiError> {
    if request.node == context.identity.id {
        return Ok(json_response(StatusCode::ACCEPTED, &begin(context, BeginDrain {}).await?));
    }
    require_cluster(&context)?;
    let Some(peer) = context.peers().into_iter().find(|peer| peer.id == request.node) else {
        let message = format!("no node with the id \"{}\" is known", request.node);
        return Err(ApiError::new(ErrorCode::UnknownNode, message));
    };
    Ok(send_request(&context, &peer, &request.to_http()).await?.relay())
}

async fn get_progress(context: Context, _: GetDrainProgress) -> Result<DrainProgress, ApiError> {
    let progress = progress(&context);
    // The response to a peer has yet to cross a link, which the node must not close before.
    let is_direct = context.caller().is_some();
    if is_direct && progress.drain.as_ref().is_some_and(|report| report.done) {
        context.changes.drain.on_end_known();
    }
    Ok(progress)
}

fn progress(state: &State) -> DrainProgress {
    let Identity { id, name, incarnation } = state.identity.clone();
    DrainProgress { id, name, incarnation, drain: state.changes.drain.report() }
}

fn check_can_drain(state: &State, cluster: &Cluster) -> Result<(), ApiError> {
    let error = if cluster.membership().heirs().is_empty() {
        "there is no live peer to take over this node's data: wait for one, or let the node leave"
    } else if cluster.raft().is_some_and(|raft| raft.vote_handover() == VoteHandover::NoSuccessor) {
        "no other node can take this node's Raft vote: start one with a data_dir, or let the node leave"
    } else {
        return check_cluster_survives_stop(state);
    };
    Err(ApiError::conflict(error))
}

/// Fails if the other nodes would be partitioned, or would refuse clients for `cluster.minority_wait`, once this one has
/// stopped.
pub(crate) fn check_cluster_survives_stop(state: &State) -> Result<(), ApiError> {
    if state.cluster.as_ref().is_some_and(|cluster| cluster.is_only_carrier()) {
        let error = "this node carries a broken link, and the other two nodes would be partitioned: repair the link \
             that `flockmq cluster status` reports at those nodes";
        return Err(ApiError::conflict(error));
    }
    match state.cluster.as_ref().and_then(|it| it.standby().majority()) {
        Some(majority) if !majority.survives_stop => Err(ApiError::conflict(format!(
            "the other nodes would lose their majority, since only {} of {} members are reachable: start the \
             nodes that `flockmq cluster status` shows as down, or remove them with `flockmq cluster forget`",
            majority.reachable, majority.members
        ))),
        _ => Ok(()),
    }
}
