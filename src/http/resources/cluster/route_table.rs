//! The route table, and this node's replica of each owner's routes.
//!
//! The table can be the largest response of a node. Without `limit` and `after` it is streamed, so a stalled reader holds only
//! one chunk in memory.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use axum::body::{Body, Bytes};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use flockmq_api::cluster::routes::{GetRouteViews, ListRoutes, ListRoutesOfOwner, RouteTablePage};
use flockmq_api::{ApiError, ErrorCode, Paging};
use flockmq_cluster::{Cluster, NodeId, RouteCursor, RoutePage, RouteViews};
use hyper::body::Frame;
use serde_json::json;

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::responses::json_response;

/// Smallest size of a body frame, except the last. A chunk of the table may be larger.
const FRAME_BYTES_MIN: usize = 64 << 10;

pub(super) fn register(routes: &mut Routes) {
    routes.add_custom(list_routes);
    routes.add(get_route_views);
    routes.add(list_routes_of_owner);
}

async fn list_routes(context: Context, request: ListRoutes) -> Result<Response, ApiError> {
    let Some(cluster) = context.cluster.clone() else {
        return Ok(json_response(StatusCode::OK, &json!({ "routes": [] })));
    };
    if request.paging == Paging::default() {
        let mut table = StreamedTable {
            cluster,
            cursor: RouteCursor::default(),
            has_rows: false,
            is_over: false,
            text: Vec::new(),
        };
        while !table.is_over && table.text.len() < FRAME_BYTES_MIN {
            table.read_on();
        }
        let json = [(header::CONTENT_TYPE, "application/json")];
        // A small table is sent with a known length.
        let body = if table.is_over { table.text.into() } else { Body::new(table) };
        return Ok((json, body).into_response());
    }
    let limit = request.paging.rows_max();
    let after = request.paging.after.unwrap_or_default();
    let (routes, next) =
        context.readers.read(move || cluster.route_inspector().routes_after(&after, limit)).await?;
    Ok(json_response(StatusCode::OK, &RouteTablePage { routes, next }))
}

async fn get_route_views(context: Context, _: GetRouteViews) -> Result<RouteViews, ApiError> {
    match &context.cluster {
        Some(cluster) => Ok(cluster.route_inspector().route_views()),
        None => Ok(RouteViews {
            id: context.identity.id,
            name: context.identity.name.clone(),
            owners: Vec::new(),
        }),
    }
}

async fn list_routes_of_owner(context: Context, request: ListRoutesOfOwner) -> Result<RoutePage, ApiError> {
    let owner: NodeId = request.owner.parse().map_err(ApiError::bad_request)?;
    let after = request.after.unwrap_or_default();
    let page = context.cluster.as_ref().and_then(|cluster| cluster.route_inspector().routes_of(owner, after));
    page.ok_or_else(|| ApiError::new(ErrorCode::NotFound, "this node has no routes of that owner"))
}

/// The whole table as JSON. Each frame has the next routes.
struct StreamedTable {
    cluster: Arc<Cluster>,
    cursor: RouteCursor,
    has_rows: bool,
    is_over: bool,
    /// The next frame.
    text: Vec<u8>,
}

impl StreamedTable {
    /// Writes the next piece, which may be empty, or the end.
    fn read_on(&mut self) {
        let Some(routes) = self.cluster.route_inspector().next_routes(&mut self.cursor) else {
            self.text.extend_from_slice(if self.has_rows { b"]}" } else { br#"{"routes":[]}"# });
            self.is_over = true;
            return;
        };
        for route in routes {
            self.text.extend_from_slice(if self.has_rows { b"," } else { br#"{"routes":["# });
            self.has_rows = true;
            // Serializing strings and booleans cannot fail.
            self.text.extend(serde_json::to_vec(&route).unwrap_or_default());
        }
    }
}

impl hyper::body::Body for StreamedTable {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        while !self.is_over && self.text.len() < FRAME_BYTES_MIN {
            self.read_on();
        }
        let text = std::mem::take(&mut self.text);
        Poll::Ready((!text.is_empty()).then(|| Ok(Frame::data(text.into()))))
    }
}
