//! This node's view of each owner's routes, for `flockmq cluster verify`.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State as Shared};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use flockmq_cluster::{Cluster, Identity, NodeId, RoutePage, RouteViews};
use serde::Deserialize;

use super::answer::refuse;
use super::openapi::{Routes, serve};

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, of_all, of_owner);
}

/// Summarize this node's replica of each node's routes.
#[utoipa::path(get, path = "/api/v1/cluster/beliefs",
    responses((status = 200, description = "One digest for each owner of routes.", body = RouteViews)))]
async fn of_all(
    Shared(identity): Shared<Identity>,
    Shared(cluster): Shared<Option<Arc<Cluster>>>,
) -> Json<RouteViews> {
    Json(cluster.map_or_else(
        || RouteViews { id: identity.id, name: identity.name, owners: Vec::new() },
        |cluster| cluster.route_inspector().route_views(),
    ))
}

#[derive(Deserialize)]
struct From {
    #[serde(default)]
    after: usize,
}

/// List the routes that this node holds for one owner.
#[utoipa::path(get, path = "/api/v1/cluster/beliefs/{owner}",
    params(
        ("owner" = String, Path, description = "The id of the node that owns the routes.", pattern = "^[0-9a-fA-F]{32}$"),
        ("after" = Option<usize>, Query, description = "The `next` of the previous page.")),
    responses(
        (status = 200, description = "One page.", body = RoutePage),
        (status = 404, description = "This node has no replica of that node's routes.")))]
async fn of_owner(
    Shared(cluster): Shared<Option<Arc<Cluster>>>,
    owner: Result<Path<String>, PathRejection>,
    from: Result<Query<From>, QueryRejection>,
) -> Response {
    let Ok(Query(From { after })) = from else {
        return refuse(StatusCode::BAD_REQUEST, "after must be a number");
    };
    let Some(owner) = owner.ok().and_then(|owner| owner.parse::<NodeId>().ok()) else {
        return refuse(StatusCode::BAD_REQUEST, "a node id must have 32 hex digits");
    };
    let page = cluster.and_then(|cluster| cluster.route_inspector().routes_of(owner, after));
    match page {
        Some(page) => Json(page).into_response(),
        None => refuse(StatusCode::NOT_FOUND, "this node has no routes of that owner"),
    }
}
