//! The HTTP router, and the handlers for health, metrics and cluster status.

use axum::Json;
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::extract::State as Shared;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde_json::json;

use super::explain::explain;
use super::settings::BODY_BYTES_MAX;
use super::{
    State, bans, changes, clients, configuration, ledger, listings, publish, raft, remote_query, retained,
    route_views, routes,
};
use crate::cluster::{CopiesStatus, NodeStatus, Status};

/// The Prometheus text format, for scrapers that do not accept OpenMetrics.
const PLAIN_METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The OpenMetrics format that prometheus-client writes.
const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(super) fn router(state: State) -> Router {
    Router::new()
        .route("/health/live", get(live))
        .route("/health/ready", get(ready))
        .route("/metrics", get(metrics))
        .route("/api/v1/cluster", get(cluster))
        .route("/api/v1/cluster/routes", get(routes::routes))
        .route("/api/v1/explain", get(explain))
        .route("/api/v1/clients", get(listings::clients))
        .route("/api/v1/clients/{id}", get(clients::find).delete(clients::kick))
        .route("/api/v1/sessions", get(listings::sessions))
        .route("/api/v1/subscriptions", get(listings::subscriptions))
        .route("/api/v1/retained", get(listings::retained).delete(retained::remove))
        .route("/api/v1/bans", get(bans::list).post(bans::add).delete(bans::lift))
        .route("/api/v1/ledger", get(ledger::ledger))
        .route("/api/v1/publish", post(publish::publish))
        .route("/api/v1/cluster/beliefs", get(route_views::of_all))
        .route("/api/v1/cluster/beliefs/{owner}", get(route_views::of_owner))
        .route("/api/v1/cluster/forget", post(changes::forget))
        .route("/api/v1/cluster/join", post(changes::join))
        .route("/api/v1/cluster/raft", get(raft::status))
        .route("/api/v1/cluster/raft/{command}", post(raft::command))
        .route("/api/v1/config", get(configuration::show))
        .route("/api/v1/reload", post(changes::reload))
        .route("/api/v1/cluster/leave", post(changes::leave))
        .route("/api/v1/cluster/drain", get(changes::drained).post(changes::drain))
        .route("/api/v1/at/{node}/{*path}", get(remote_query::elsewhere))
        .fallback(unknown)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(state)
}

/// An error as JSON: `{"error": …}`.
pub(super) fn refuse(status: StatusCode, error: &str) -> Response {
    (status, Json(json!({ "error": error }))).into_response()
}

/// The process runs and answers.
async fn live() -> &'static str {
    "live"
}

async fn ready(Shared(state): Shared<State>) -> Response {
    let obstacles = state.readiness.obstacles();
    let ready = obstacles.is_empty();
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    // Cluster problems are reported but do not affect readiness: both sides of a partition keep serving.
    let flock = state.cluster.as_ref().map(|cluster| cluster.admin().status());
    let body = json!({
        "ready": ready,
        "reasons": obstacles,
        "ledger_difference": state.metrics.ledger.difference(),
        "partition_suspected": flock.as_ref().is_some_and(|flock| flock.partition_suspected),
        "below_copies": flock.as_ref().is_some_and(|flock| flock.copies.is_below()),
        "peers": flock.map(|flock| flock.concerns()).unwrap_or_default(),
    });
    (status, Json(body)).into_response()
}

async fn metrics(Shared(state): Shared<State>, headers: HeaderMap) -> Response {
    let (encoded, kind) = match wants_plain_metrics(&headers) {
        true => (state.metrics.encode_plain(), PLAIN_METRICS_TYPE),
        false => (state.metrics.encode(), METRICS_TYPE),
    };
    match encoded {
        Ok(text) => ([(header::CONTENT_TYPE, HeaderValue::from_static(kind))], text).into_response(),
        Err(_) => refuse(StatusCode::INTERNAL_SERVER_ERROR, "the metrics cannot be written"),
    }
}

/// Tells whether the request prefers `text/plain` to OpenMetrics.
fn wants_plain_metrics(headers: &HeaderMap) -> bool {
    weight(headers, "application/openmetrics-text") < weight(headers, "text/plain")
}

/// The highest weight that `Accept` gives a media type by name (RFC 9110, 12.4.2); 0 when it is not named.
fn weight(headers: &HeaderMap, media_type: &str) -> f32 {
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let weights = accepted.flat_map(|value| value.split(',')).filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    });
    weights.fold(0.0, f32::max)
}

async fn cluster(Shared(state): Shared<State>) -> Json<Status> {
    let mut status = state.cluster.as_ref().map_or_else(|| alone(&state), |cluster| cluster.admin().status());
    if let Some(own) = status.nodes.iter_mut().find(|node| node.is_self) {
        let mut alarms = state.certificates.alarms();
        alarms.extend(Some(own.alarm.to_string()).filter(|alarm| !alarm.is_empty()));
        let raft = state.cluster.as_ref().and_then(|cluster| cluster.raft());
        alarms.extend(raft.map(|raft| raft.operator().alarm()).filter(|alarm| !alarm.is_empty()));
        own.alarm = alarms.join("; ").into();
    }
    Json(status)
}

/// The status of a standalone node: a cluster of one, always converged.
fn alone(state: &State) -> Status {
    let identity = &state.identity;
    let node = NodeStatus {
        id: identity.id,
        name: identity.name.clone(),
        address: String::new(),
        http: String::new(),
        is_self: true,
        incarnation: identity.incarnation,
        state: "live",
        state_for_ms: 0,
        link: "self",
        protocol: None,
        routes: 0,
        lag: 0,
        digest: format!("{:016x}", 0),
        digest_agrees: true,
        retained_agrees: Some(true),
        seen_ms_ago: 0,
        unacked: 0,
        reason: String::new(),
        alarm: "".into(),
    };
    Status {
        cluster: String::new(),
        id: identity.id,
        name: identity.name.clone(),
        ready: state.readiness.obstacles().is_empty(),
        converged: true,
        partition_suspected: false,
        shared_names: Vec::new(),
        copies: CopiesStatus {
            wanted: 1,
            present: 1,
            sessions: state.metrics.sessions.get(),
            delayed: state.metrics.delayed.get(),
            ..CopiesStatus::default()
        },
        nodes: vec![node],
    }
}

async fn unknown(uri: Uri) -> Response {
    refuse(StatusCode::NOT_FOUND, &format!("there is nothing at {}", uri.path()))
}

async fn method_not_allowed() -> Response {
    refuse(StatusCode::METHOD_NOT_ALLOWED, "not with this method: GET reads, POST and DELETE change")
}
