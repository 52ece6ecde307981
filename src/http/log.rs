//! `/api/v1/log`: shows and changes the levels of the log on all nodes.

use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{HeaderMap, Method, StatusCode};
use flockmq_cluster::NodeId;
use flockmq_runtime::info;
use flockmq_runtime::logs::levels::{self, Levels, Override};
use flockmq_runtime::logs::{LINES_DROPPED, file};
use flockmq_runtime::net::ask::encode;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::changes::{Body, Refusal, allow, permit};
use super::flock::{Audience, NODE, Reply, SCOPE, Unreachable, rows_by_node};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::state::State;

const PATH: &str = "/api/v1/log";
const SECONDS_MAX: u64 = 30 * 24 * 60 * 60;
/// Interval at which the overrides are checked for their end.
const EXPIRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, show, set, reset);
}

/// The log levels of the cluster.
#[derive(Serialize, ToSchema)]
struct LogLevels {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The log of each node.
    #[schema(value_type = Vec<LogOfNode>)]
    nodes: Vec<Value>,
    /// The modules that can get a level of their own.
    modules: Vec<&'static str>,
    /// The nodes that did not respond, or did not make the change.
    unreachable: Vec<Unreachable>,
}

/// The log of one node.
#[derive(Serialize, ToSchema)]
struct LogOfNode {
    /// The node's name.
    node: String,
    /// The node's id.
    node_id: NodeId,
    /// The value of `log.level`.
    configured: String,
    /// The log file; null for stdout.
    file: Option<String>,
    /// Lines that could not be written to the log.
    lines_dropped: u64,
    /// The levels that replace the configured ones.
    overrides: Vec<LogOverride>,
}

/// A level that replaces the configured one.
#[derive(Serialize, ToSchema)]
struct LogOverride {
    /// The module; null for all modules.
    module: Option<String>,
    /// The level.
    level: &'static str,
    /// Seconds until the override ends; null if it lasts until a reset.
    seconds_left: Option<u64>,
}

/// A change of the log level.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LogChange {
    /// off, error, warn, info, debug or trace.
    #[schema(example = "debug")]
    level: String,
    /// A module such as `cluster` or `cluster::raft`; all modules if omitted.
    #[schema(example = "cluster")]
    module: Option<String>,
    /// Seconds that the level lasts; until a reset if omitted.
    #[schema(minimum = 1, maximum = 2592000)]
    seconds: Option<u64>,
}

/// Show the log levels of all nodes.
#[utoipa::path(get, path = "/api/v1/log", params(Scope),
    responses(
        (status = 200, description = "The levels in effect.", body = LogLevels),
        (status = 409, description = "The process has no log.")))]
async fn show(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Json<LogLevels>, Refusal> {
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    let audience = Audience::of(&state, &query)?;
    let own = change_here(&state, &audience, |_| Ok(()))?;
    Ok(answer(&state, own, audience.ask(&Method::GET, PATH).await))
}

/// Change the log level on all nodes.
///
/// The level lies over `log.level` until its time is over, it is reset, or the node restarts. A reload leaves it.
#[utoipa::path(post, path = "/api/v1/log", params(Scope), request_body = LogChange,
    responses(
        (status = 200, description = "The levels in effect after the change.", body = LogLevels),
        (status = 409, description = "Too many modules have their own level.")))]
async fn set(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    body: Body<LogChange>,
) -> Result<Json<LogLevels>, Refusal> {
    let change = permit(&state, &headers, body)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    let level = levels::level(&change.level).map_err(Refusal::wrong)?;
    let module = change.module.as_deref().map(levels::module).transpose().map_err(Refusal::wrong)?;
    if change.seconds.is_some_and(|seconds| !(1..=SECONDS_MAX).contains(&seconds)) {
        return Err(Refusal::wrong(
            "seconds: must be from 1 s to 30 days; omit it to keep the level until a reset",
        ));
    }
    let until = change.seconds.map(|seconds| clock::now() + Duration::from_secs(seconds));
    let audience = Audience::of(&state, &query)?;
    let own = change_here(&state, &audience, |levels| levels.set(module, Override { level, until }))?;
    Ok(answer(&state, own, audience.post(PATH, &json!(change)).await))
}

/// Return to the configured log level on all nodes.
#[utoipa::path(delete, path = "/api/v1/log",
    params(Scope, ("module" = Option<String>, Query, description = "Reset only this module.")),
    responses(
        (status = 200, description = "The levels in effect after the reset.", body = LogLevels),
        (status = 409, description = "The process has no log.")))]
async fn reset(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<LogLevels>, Refusal> {
    allow(&state, &headers)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["module", NODE, SCOPE])
        .map_err(Refusal::wrong)?;
    let module = query.get("module").map(levels::module).transpose().map_err(Refusal::wrong)?;
    let audience = Audience::of(&state, &query)?;
    let own = change_here(&state, &audience, |levels| {
        levels.reset(&module);
        Ok(())
    })?;
    let path = module.map_or_else(|| PATH.to_owned(), |module| format!("{PATH}?module={}", encode(&module)));
    Ok(answer(&state, own, audience.ask(&Method::DELETE, &path).await))
}

/// Changes this node's levels and describes them, if the request is for this node.
fn change_here(
    state: &State,
    audience: &Audience,
    change: impl FnOnce(&mut Levels) -> Result<(), String>,
) -> Result<Option<LogOfNode>, Refusal> {
    if !audience.is_here {
        return Ok(None);
    }
    let conflict = |error: String| Refusal::new(StatusCode::CONFLICT, error);
    let mut levels = levels::of_process().ok_or_else(|| conflict("this process has no log".to_owned()))?;
    change(&mut levels).map_err(conflict)?;
    let now = clock::now();
    let overrides = levels.overrides().map(|(module, it)| LogOverride {
        module: module.clone(),
        level: it.level,
        seconds_left: it.until.map(|until| until.saturating_duration_since(now).as_secs_f64().ceil() as u64),
    });
    Ok(Some(LogOfNode {
        node: state.identity.name.clone(),
        node_id: state.identity.id,
        configured: levels.configured().to_owned(),
        file: file::of_process().map(|file| file.path().display().to_string()),
        lines_dropped: LINES_DROPPED.get(),
        overrides: overrides.collect(),
    }))
}

fn answer(state: &State, own: Option<LogOfNode>, replies: (Vec<Reply>, Vec<Unreachable>)) -> Json<LogLevels> {
    let (nodes, unreachable) =
        rows_by_node(own.map(|own| json!(own)), replies, "show or change its log level");
    let (id, name) = (state.identity.id, state.identity.name.clone());
    Json(LogLevels { id, name, nodes, modules: levels::modules(), unreachable })
}

/// Ends each override when its time is over, until the node stops.
pub(super) async fn expire_levels(tasks: Tasks) {
    while tasks.stopping().run_until_cancelled(tokio::time::sleep(EXPIRY_PAUSE)).await.is_some() {
        if levels::of_process().is_some_and(|mut levels| levels.expire(clock::now())) {
            info!("a temporary log level has expired");
        }
    }
}
