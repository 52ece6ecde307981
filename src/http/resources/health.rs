//! The health checks and the metrics.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flockmq_api::health::{CheckLive, CheckReady, GetMetrics, ReadinessReport};
use flockmq_api::{ApiError, ErrorCode, Operation as _};
use flockmq_runtime::net::clock;

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::responses::{json_response, refuse};

/// The Prometheus text format, for scrapers that do not accept OpenMetrics.
const PLAIN_METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The OpenMetrics format that prometheus-client writes.
const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(super) fn register(routes: &mut Routes) {
    routes.add_custom(check_live);
    // Load balancers add their own parameters, which must not fail the check.
    routes.add_unparsed::<CheckReady, _>(check_ready);
    routes.add_custom(get_metrics);
}

async fn check_live(context: Context, _: CheckLive) -> Result<Response, ApiError> {
    if context.broker.has_lost_commits() {
        let reason = "Redis has lost commits that the node cannot restore";
        return Ok((StatusCode::SERVICE_UNAVAILABLE, reason).into_response());
    }
    Ok("live".into_response())
}

async fn check_ready(context: Context, _: Body) -> Result<Response, ApiError> {
    let obstacles = context.readiness.obstacles();
    let ready = obstacles.is_empty();
    let mut options = context.query().split('&').filter_map(|pair| pair.strip_prefix("rebalance="));
    let is_full = match (options.next(), options.next()) {
        (None, _) => false,
        (Some("404"), None) => context.broker.admin().rebalancer.is_full(clock::now()),
        (Some(_), _) => return Err(ApiError::bad_request("rebalance must be 404")),
    };
    let status = match (ready, is_full) {
        (false, _) => StatusCode::SERVICE_UNAVAILABLE,
        (true, true) => StatusCode::NOT_FOUND,
        (true, false) => StatusCode::OK,
    };
    // Cluster problems are reported but do not affect readiness: both sides of a partition keep serving.
    let cluster_status = context.cluster.as_ref().map(|cluster| cluster.admin().status());
    let body = ReadinessReport {
        ready,
        reasons: obstacles,
        ledger_difference: context.metrics.ledger.difference(),
        partition_suspected: cluster_status
            .as_ref()
            .is_some_and(|cluster_status| cluster_status.partition_suspected),
        below_copies: cluster_status.as_ref().is_some_and(|cluster_status| cluster_status.copies.is_below()),
        peers: cluster_status.map(|cluster_status| cluster_status.concerns()).unwrap_or_default(),
    };
    Ok(json_response(status, &body))
}

/// Responds for a node whose start is held up by this obstacle. The connection is closed, so that a later request reaches the API.
pub(crate) fn while_starting(path: &str, obstacle: &str) -> Response {
    let response = if CheckLive::ROUTE.has_path(path) {
        "live".into_response()
    } else if CheckReady::ROUTE.has_path(path) {
        let report = ReadinessReport { reasons: vec![obstacle.to_owned()], ..ReadinessReport::default() };
        json_response(StatusCode::SERVICE_UNAVAILABLE, &report)
    } else {
        refuse(ErrorCode::Unavailable, obstacle)
    };
    ([(header::CONNECTION, "close")], response).into_response()
}

async fn get_metrics(context: Context, _: GetMetrics) -> Result<Response, ApiError> {
    context.broker.workers().update_gauges();
    context.broker.streams().update_gauges();
    context.scrape.measure(&context.tasks).await;
    let (encoded, media_type) = match wants_plain_metrics(context.headers()) {
        true => (context.metrics.encode_plain(), PLAIN_METRICS_TYPE),
        false => (context.metrics.encode(), METRICS_TYPE),
    };
    let text = encoded.map_err(|_| ApiError::new(ErrorCode::Internal, "the metrics cannot be written"))?;
    Ok(([(header::CONTENT_TYPE, media_type)], text).into_response())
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
