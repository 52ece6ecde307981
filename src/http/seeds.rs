//! `GET /api/v1/cluster/seeds`: the addresses that this node's seeds stand for.

use axum::Json;
use axum::extract::State as Shared;
use flockmq_cluster::SeedStatus;
use serde::Serialize;
use utoipa::ToSchema;

use super::openapi::{Routes, serve};
use super::state::State;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, seeds);
}

/// The seeds of one node.
#[derive(Serialize, ToSchema)]
struct Seeds {
    /// The entries of `cluster.node_address`, in their order.
    seeds: Vec<SeedStatus>,
}

/// List this node's seeds with their addresses and errors.
#[utoipa::path(get, path = "/api/v1/cluster/seeds",
    responses((status = 200, description = "The seeds. A standalone node has none.", body = Seeds)))]
async fn seeds(Shared(state): Shared<State>) -> Json<Seeds> {
    Json(Seeds { seeds: state.cluster.iter().flat_map(|cluster| cluster.seeds()).collect() })
}
