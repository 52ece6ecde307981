//! `GET /api/v1/cluster/routes`: the route table, potentially the largest response of a node.
//!
//! Without parameters the table is streamed, so a stalled reader holds only one chunk in memory. `limit` and
//! `after` request a page.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Json;
use axum::body::Body;
use axum::extract::{RawQuery, State as Shared};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use flockmq_cluster::{Cluster, RouteCursor};
use hyper::body::{Bytes, Frame};
use serde_json::json;

use super::changes::Refusal;
use super::listings::page;
use super::openapi::{Paging, Routes, serve};
use super::query::Query;
use super::shapes::RouteTable;
use super::state::State;

/// Smallest size of a body frame, except the last. A chunk of the table may be larger.
const FRAME_BYTES_MIN: usize = 64 << 10;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, table);
}

/// List the route table: the nodes that have subscribers for each filter.
///
/// Without `limit` and `after`, the response is the whole table.
#[utoipa::path(get, path = "/api/v1/cluster/routes", params(Paging),
    responses((status = 200, description = "The table, or one page.", body = RouteTable)))]
async fn table(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Response, Refusal> {
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["limit", "after"]);
    let query = query.map_err(Refusal::wrong)?;
    let Some(cluster) = state.cluster.clone() else {
        return Ok(Json(json!({ "routes": [] })).into_response());
    };
    if query.get("limit").is_none() && query.get("after").is_none() {
        let mut table = Table {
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
    let limit = page(&query)?.limit();
    let after = query.get("after").unwrap_or_default().to_owned();
    let (routes, next) =
        state.readers.read(move || cluster.route_inspector().routes_after(&after, limit)).await?;
    Ok(Json(json!({ "routes": routes, "next": next })).into_response())
}

/// The whole table as JSON. Each frame has the next routes.
struct Table {
    cluster: Arc<Cluster>,
    cursor: RouteCursor,
    has_rows: bool,
    is_over: bool,
    /// The next frame.
    text: Vec<u8>,
}

impl Table {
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

impl hyper::body::Body for Table {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        while !self.is_over && self.text.len() < FRAME_BYTES_MIN {
            self.read_on();
        }
        let text = std::mem::take(&mut self.text);
        Poll::Ready((!text.is_empty()).then(|| Ok(Frame::data(text.into()))))
    }
}
