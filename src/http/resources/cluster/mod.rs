//! The state of the cluster and of its nodes, and requests that are passed on to another node.

mod drain;
mod members;
mod raft;
mod rebalance;
mod rebalance_plan;
mod restart;
mod route_table;

use axum::body::Body;
use axum::response::Response;
use flockmq_api::cluster::{
    ClusterReport, ClusterVitals, Forward, GetClusterStatus, ListNodes, ListSeeds, NodeVitals, SeedList,
};
use flockmq_api::{ApiError, ErrorCode, Raw};
use flockmq_cluster::{Cluster, Identity, QueryMethod};

use super::bridges::hide_payloads;
use crate::executor::context::Context;
use crate::executor::peers::send_query;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;

pub(super) fn register(routes: &mut Routes) {
    routes.add(get_status);
    routes.add(list_seeds);
    routes.add(list_nodes);
    routes.add_unparsed::<Forward, _>(forward);
    drain::register(routes);
    members::register(routes);
    raft::register(routes);
    rebalance::register(routes);
    restart::register(routes);
    route_table::register(routes);
}

async fn get_status(context: Context, _: GetClusterStatus) -> Result<ClusterReport, ApiError> {
    let mut status = context.cluster_status();
    if let Some(own) = status.nodes.iter_mut().find(|node| node.is_self) {
        let mut alarms = context.certificates.alarms();
        alarms.extend(Some(own.alarm.to_string()).filter(|alarm| !alarm.is_empty()));
        let raft = context.cluster.as_ref().and_then(|cluster| cluster.raft());
        alarms.extend(raft.map(|raft| raft.operator().alarm()).filter(|alarm| !alarm.is_empty()));
        own.alarm = alarms.join("; ").into();
    }
    let majority = context.cluster.as_ref().and_then(|cluster| cluster.standby().majority());
    Ok(ClusterReport { status, majority })
}

async fn list_seeds(context: Context, _: ListSeeds) -> Result<SeedList, ApiError> {
    Ok(SeedList { seeds: context.cluster.iter().flat_map(|cluster| cluster.seeds()).collect() })
}

async fn list_nodes(context: Context, request: ListNodes) -> Result<ClusterVitals, ApiError> {
    let examiner = context.examiner.clone();
    let Identity { id, name, .. } = context.identity.clone();
    let measure = move || {
        let vitals = examiner.map(|examiner| examiner.vitals()).unwrap_or_default();
        let row =
            NodeVitals { node: name, node_id: id, version: env!("CARGO_PKG_VERSION").to_owned(), vitals };
        ClusterVitals { nodes: vec![Raw::new(&row)], unreachable: Vec::new() }
    };
    TargetNodes::select(&context, &request.targets)?.run(&request, context.readers.read(measure)).await
}

/// The rest of the path and the query are passed on as the caller has encoded them.
async fn forward(context: Context, _: Body) -> Result<Response, ApiError> {
    const PREFIX: &str = "/api/v1/at/";
    let target = context.uri().path_and_query().and_then(|target| target.as_str().strip_prefix(PREFIX));
    let Some((node, path)) = target.and_then(|target| target.split_once('/')) else {
        return Err(ApiError::bad_request("the id of a node and a path are missing"));
    };
    let path = format!("/api/v1/{path}");
    if path.starts_with(PREFIX) {
        return Err(ApiError::bad_request("a request can be forwarded only once"));
    }
    let Some(peer) = context.peers().into_iter().find(|peer| peer.id.to_string() == node) else {
        return Err(ApiError::new(
            ErrorCode::UnknownNode,
            format!("no other node with the id {node:?} is known"),
        ));
    };
    let mut response = send_query(&context, &peer, QueryMethod::Get, path.clone()).await?;
    // A node of release 0.4.0 sends the payloads of dead letters to any caller.
    if !context.is_operator() {
        hide_payloads(&path, &mut response.body);
    }
    Ok(response.relay())
}

/// The cluster, for a request that makes no sense at a standalone node.
fn require_cluster(state: &State) -> Result<&Cluster, ApiError> {
    let standalone = || ApiError::new(ErrorCode::NotEnabled, "this node is standalone: it has no [cluster]");
    state.cluster.as_deref().ok_or_else(standalone)
}
