//! Changes to the members of the cluster.

use std::time::Duration;

use flockmq_api::cluster::members::{
    ForgetNode, ForgottenNode, InviteNode, IssuedInvitation, JoinCluster, JoinedNode, LeaveCluster,
    LeavingNode, NodeToForget, RemoveNode, RemovedNode, ServeAlone, ServingNode,
};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_cluster::{Cluster, ForgetError, Identity, JoinError, NodeName, RemoveError};

use super::require_cluster;
use crate::executor::context::Context;
use crate::executor::recheck::recheck_credentials;
use crate::executor::routes::Routes;
use crate::state::State;

const NO_MAJORITY: &str = "this node cannot reach a majority, so it cannot remove a member: use another node, or run \
     `flockmq cluster serve-alone` first (in Raft mode `flockmq cluster raft recover`)";

const INVITATION_SECONDS_DEFAULT: u64 = 15 * 60;
const INVITATION_SECONDS_MAX: u64 = 24 * 3_600;
const STANDALONE: &str = "this node is standalone, so there is no cluster to join yet: generate a secret with `openssl \
     rand -hex 16 > secret`, and restart the node with `--cluster-listen IP:7946 --secret-file secret`, where IP is \
     this machine's address";

pub(super) fn register(routes: &mut Routes) {
    routes.add(join_cluster);
    routes.add(invite);
    routes.add(forget);
    routes.add(remove);
    routes.add(serve_alone);
    routes.add(leave);
}

async fn join_cluster(context: Context, request: JoinCluster) -> Result<JoinedNode, ApiError> {
    let membership = require_cluster(&context)?.membership();
    let joined = membership.join(&request.body.address).await.map_err(|error| match error {
        JoinError::Forgotten if membership.is_removed() => ApiError::new(
            ErrorCode::Unavailable,
            "this node had been removed, and restarts in order to join: repeat the request",
        ),
        JoinError::Probe { .. } | JoinError::NoGossip { .. } => {
            ApiError::new(ErrorCode::NodeUnreachable, error)
        }
        JoinError::Full | JoinError::Forgotten => ApiError::conflict(error),
    })?;
    Ok(JoinedNode { joined })
}

async fn invite(context: Context, request: InviteNode) -> Result<IssuedInvitation, ApiError> {
    let seconds = request.body.seconds.unwrap_or(INVITATION_SECONDS_DEFAULT);
    if !(1..=INVITATION_SECONDS_MAX).contains(&seconds) {
        return Err(ApiError::bad_request("an invitation must last from 1 second to 24 hours"));
    }
    let inviter = context.inviter.clone().ok_or_else(|| ApiError::new(ErrorCode::NotEnabled, STANDALONE))?;
    let issued = context.readers.read(move || inviter.invite(Duration::from_secs(seconds))).await?;
    recheck_credentials().await?;
    issued.map_err(ApiError::conflict)
}

async fn forget(context: Context, request: ForgetNode) -> Result<ForgottenNode, ApiError> {
    let NodeToForget { node, force } = request.body;
    let cluster = prepare_to_forget(&context).await?;
    let forgotten = cluster.membership().forget(&node, force).map_err(|error| refusal_to_forget(&error))?;
    Ok(ForgottenNode { forgotten })
}

async fn remove(context: Context, request: RemoveNode) -> Result<RemovedNode, ApiError> {
    let NodeToForget { node, force } = request.body;
    let cluster = prepare_to_forget(&context).await?;
    // A node without a quorum may keep serving its clients, so it need not be fenced.
    if cluster.raft().is_some_and(|raft| raft.operator().obstacle().is_some()) {
        return Err(ApiError::conflict(NO_MAJORITY));
    }
    let removed = cluster.membership().remove(&node, force).map_err(|error| match &error {
        RemoveError::Forget(error) => refusal_to_forget(error),
        RemoveError::OlderRelease(_) => ApiError::new(ErrorCode::UpgradeRequired, error),
        RemoveError::Running { .. } | RemoveError::NoMajority { .. } => ApiError::conflict(error),
    })?;
    Ok(RemovedNode { removed })
}

/// Waits for the failovers that forgetting a node would cut short, and checks that this node may decide on members.
async fn prepare_to_forget(state: &State) -> Result<&Cluster, ApiError> {
    let cluster = require_cluster(state)?;
    cluster.standby().await_adoptions().await;
    recheck_credentials().await?;
    if state.broker.is_fenced() {
        return Err(ApiError::conflict(NO_MAJORITY));
    }
    Ok(cluster)
}

fn refusal_to_forget(error: &ForgetError) -> ApiError {
    match error {
        ForgetError::Unknown(_) => ApiError::new(ErrorCode::UnknownNode, error),
        ForgetError::Ambiguous { .. } | ForgetError::Own(_) | ForgetError::Alive { .. } => {
            ApiError::conflict(error)
        }
    }
}

async fn serve_alone(context: Context, _: ServeAlone) -> Result<ServingNode, ApiError> {
    let cluster = require_cluster(&context)?;
    cluster.standby().serve_alone().map_err(ApiError::conflict)?;
    let Identity { id, name, incarnation } = cluster.identity().clone();
    Ok(ServingNode { serving: NodeName { id, name, incarnation } })
}

async fn leave(context: Context, _: LeaveCluster) -> Result<LeavingNode, ApiError> {
    let Identity { id, name, incarnation } = require_cluster(&context)?.identity().clone();
    context.changes.leave.cancel();
    Ok(LeavingNode { leaving: NodeName { id, name, incarnation } })
}
