//! The HTTP router, and the handlers for health, metrics and cluster status.

use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::extract::State as Shared;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use flockmq_cluster::{Concern, CopiesStatus, MajorityStatus, NodeStatus, Status};
use flockmq_runtime::net::clock;
use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;

use super::openapi::{Routes, serve};
use super::settings::BODY_BYTES_MAX;
use super::state::State;

/// The Prometheus text format, for scrapers that do not accept OpenMetrics.
const PLAIN_METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The OpenMetrics format that prometheus-client writes.
const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// All routes of the API.
pub(super) fn routes() -> Routes {
    let mut routes = Routes::default();
    register(&mut routes);
    routes
}

fn register(routes: &mut Routes) {
    serve!(routes, live, ready, metrics, cluster);
    super::access::register(routes);
    super::archives::register(routes);
    super::backups::register(routes);
    super::bans::register(routes);
    super::bridges::register(routes);
    super::message_streams::register(routes);
    super::changes::register(routes);
    super::client_history::register(routes);
    super::client_subscriptions::register(routes);
    super::clients::register(routes);
    super::configuration::register(routes);
    super::dashboard::register(routes);
    super::doctor::register(routes);
    super::explain::register(routes);
    super::identity::register(routes);
    super::invitations::register(routes);
    super::ledger::register(routes);
    super::listings::register(routes);
    super::live::register(routes);
    super::log::register(routes);
    super::messages::register(routes);
    super::monitor::register(routes);
    super::nodes::register(routes);
    super::openapi::register(routes);
    super::operations::register(routes);
    super::publish::register(routes);
    super::raft::register(routes);
    super::seeds::register(routes);
    super::remote_query::register(routes);
    super::retained::register(routes);
    super::retained_tree::register(routes);
    super::route_views::register(routes);
    super::routes::register(routes);
    super::search::register(routes);
    super::traces::register(routes);
    super::topics::register(routes);
}

/// The routers for callers who may make changes and for the others, shared by clones. A router holds a copy of the
/// state for each route, so it is built at its first request.
#[derive(Clone)]
pub(super) struct Routers(Arc<(State, [OnceLock<Router>; 2])>);

impl Routers {
    pub(super) fn new(state: &State) -> Self {
        Self(Arc::new((state.clone(), Default::default())))
    }

    pub(super) fn get(&self, may_change: bool) -> &Router {
        let (state, routers) = &*self.0;
        routers[usize::from(may_change)].get_or_init(|| {
            let mut state = state.clone();
            state.changes.allowed = may_change;
            router(state)
        })
    }
}

pub(super) fn router(state: State) -> Router {
    routes()
        .into_router()
        .merge(state.emqx.as_ref().map_or_else(Router::new, |_| super::emqx::router()))
        .fallback(unknown)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(state)
}

/// An error as JSON: `{"error": …}`.
pub(super) fn refuse(status: StatusCode, error: &str) -> Response {
    (status, Json(json!({ "error": error }))).into_response()
}

/// Check that the process responds, and can continue without a restart.
#[utoipa::path(get, path = "/health/live", responses(
    (status = 200, description = "The word `live`.", content_type = "text/plain", body = String),
    (status = 503, description = "The reason for a restart.", content_type = "text/plain", body = String)))]
async fn live(Shared(state): Shared<State>) -> (StatusCode, &'static str) {
    match state.broker.has_lost_commits() {
        true => (StatusCode::SERVICE_UNAVAILABLE, "Redis has lost commits that the node cannot restore"),
        false => (StatusCode::OK, "live"),
    }
}

/// The readiness of a node, and problems of the cluster, which do not affect it.
#[derive(Default, Serialize, ToSchema)]
struct ReadinessReport {
    /// Whether the node takes clients.
    ready: bool,
    /// The reasons why it does not, each a sentence.
    reasons: Vec<String>,
    /// Deliveries that the ledger cannot account for; 0 unless there is a bug.
    ledger_difference: i64,
    /// Whether a node is missing that did not say goodbye.
    partition_suspected: bool,
    /// Whether this node's sessions have fewer replicas than `sessions.copies`.
    below_copies: bool,
    /// The nodes that are missing or have an alarm.
    peers: Vec<Concern>,
}

/// Answers for a node whose start is held up by this obstacle. The connection is closed, so that a later request reaches
/// the API.
pub(super) async fn while_starting(path: &str, obstacle: &str) -> Response {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let report = ReadinessReport { reasons: vec![obstacle.to_owned()], ..ReadinessReport::default() };
    let response = match path {
        "/health/live" => "live".into_response(),
        "/health/ready" => (status, Json(report)).into_response(),
        _ => refuse(status, obstacle),
    };
    ([(header::CONNECTION, "close")], response).into_response()
}

/// Check that the node takes clients.
#[utoipa::path(get, path = "/health/ready",
    params(("rebalance" = Option<String>, Query, pattern = "^404$",
        description = "With `404`, a ready node returns that status while a rebalance should send it no new clients.")),
    responses(
    (status = 200, description = "The node is ready.", body = ReadinessReport),
    (status = 400, description = "`rebalance` has another value."),
    (status = 404, description = "The node is ready, and has its share of the clients.", body = ReadinessReport),
    (status = 503, description = "The node is not ready.", body = ReadinessReport)))]
async fn ready(Shared(state): Shared<State>, uri: Uri) -> Response {
    let obstacles = state.readiness.obstacles();
    let ready = obstacles.is_empty();
    let mut options =
        uri.query().unwrap_or_default().split('&').filter_map(|it| it.strip_prefix("rebalance="));
    let is_full = match (options.next(), options.next()) {
        (None, _) => false,
        (Some("404"), None) => state.broker.admin().rebalancer.is_full(clock::now()),
        (Some(_), _) => return refuse(StatusCode::BAD_REQUEST, "rebalance must be 404"),
    };
    let status = match (ready, is_full) {
        (false, _) => StatusCode::SERVICE_UNAVAILABLE,
        (true, true) => StatusCode::NOT_FOUND,
        (true, false) => StatusCode::OK,
    };
    // Cluster problems are reported but do not affect readiness: both sides of a partition keep serving.
    let flock = state.cluster.as_ref().map(|cluster| cluster.admin().status());
    let body = ReadinessReport {
        ready,
        reasons: obstacles,
        ledger_difference: state.metrics.ledger.difference(),
        partition_suspected: flock.as_ref().is_some_and(|flock| flock.partition_suspected),
        below_copies: flock.as_ref().is_some_and(|flock| flock.copies.is_below()),
        peers: flock.map(|flock| flock.concerns()).unwrap_or_default(),
    };
    (status, Json(body)).into_response()
}

/// Get this node's metrics.
///
/// The format is OpenMetrics, unless `Accept` prefers `text/plain`.
#[utoipa::path(get, path = "/metrics", responses((status = 200, description = "The metrics.",
    content((String = "application/openmetrics-text"), (String = "text/plain")))))]
async fn metrics(Shared(state): Shared<State>, headers: HeaderMap) -> Response {
    super::scrape::update_metrics(&state).await;
    let metrics = &state.metrics;
    let (encoded, kind) = match wants_plain_metrics(&headers) {
        true => (metrics.encode_plain(), PLAIN_METRICS_TYPE),
        false => (metrics.encode(), METRICS_TYPE),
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

/// The cluster as this node sees it, with its majority.
#[derive(Serialize, ToSchema)]
struct ClusterReport {
    #[serde(flatten)]
    status: Status,
    /// `None` unless `cluster.minority_wait` is in effect.
    majority: Option<MajorityStatus>,
}

/// Get the cluster's status as this node sees it.
#[utoipa::path(get, path = "/api/v1/cluster",
    responses((status = 200, description = "The status. A standalone node is a cluster of one.", body = ClusterReport)))]
async fn cluster(Shared(state): Shared<State>) -> Json<ClusterReport> {
    let mut status = status(&state);
    if let Some(own) = status.nodes.iter_mut().find(|node| node.is_self) {
        let mut alarms = state.certificates.alarms();
        alarms.extend(Some(own.alarm.to_string()).filter(|alarm| !alarm.is_empty()));
        let raft = state.cluster.as_ref().and_then(|cluster| cluster.raft());
        alarms.extend(raft.map(|raft| raft.operator().alarm()).filter(|alarm| !alarm.is_empty()));
        own.alarm = alarms.join("; ").into();
    }
    Json(ClusterReport { status, majority: state.cluster.as_ref().and_then(|it| it.standby().majority()) })
}

/// The cluster as this node sees it, with the readiness of `/health/ready`.
pub(super) fn status(state: &State) -> Status {
    let ready = state.readiness.obstacles().is_empty();
    match &state.cluster {
        Some(cluster) => Status { ready, ..cluster.admin().status() },
        None => alone(state, ready),
    }
}

/// The status of a standalone node: a cluster of one, always converged.
fn alone(state: &State, ready: bool) -> Status {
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
        ready,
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
    refuse(StatusCode::NOT_FOUND, &format!("not found: {}", uri.path()))
}

async fn method_not_allowed() -> Response {
    refuse(
        StatusCode::METHOD_NOT_ALLOWED,
        "method not allowed: use GET to read, and POST or DELETE to make changes",
    )
}
