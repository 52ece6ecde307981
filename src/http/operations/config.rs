//! `/api/v1/config/…`: reads and changes the cluster configuration.
//!
//! Every present node validates a change before it is written. It then travels with the built-in users, so a node that is
//! down gets it before it is ready again.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State as Shared;
use axum::http::{Extensions, HeaderMap, StatusCode};
use flockmq_runtime::info;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::config_model::{
    CheckedChange, ClusterConfig, ConfigChange, ConfigDifference, ConfigExport, ConfigRevision, ConfigTest,
    ConfigTestReport,
};
use super::{Members, NodeOutcome, conflict};
use crate::changes::{Body, Refusal, allow, permit};
use crate::logins::Caller;
use crate::openapi::{Routes, serve};
use crate::state::State;

pub(super) const CHECK: &str = "config/check";
pub(super) const AWAIT: &str = "config/await";
/// Time for which a node waits for a revision to be applied; shorter than the timeout of the leading node.
const APPLY_TIME_MAX: Duration = Duration::from_millis(2_800);
/// Time for a test of an entry; shorter than the timeout of a request.
const TEST_TIME_MAX: Duration = Duration::from_secs(8);
const TURNED_OFF: &str = "it is embedded in an application, or has node.cluster_config = false";

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, schema, export, history, apply, set, unset, rollback, test);
}

/// Get the JSON Schema of the configuration file.
#[utoipa::path(get, path = "/api/v1/config/schema",
    responses((status = 200, description = "A schema of draft 7.", body = Value)))]
async fn schema(Shared(state): Shared<State>) -> Json<Value> {
    Json((state.config_schema)())
}

/// Get the cluster-wide configuration, without its secrets.
#[utoipa::path(get, path = "/api/v1/config/export", responses(
    (status = 200, description = "The entries.", body = ConfigExport),
    (status = 409, description = "This node does not use the cluster-wide configuration.")))]
async fn export(
    Shared(state): Shared<State>,
    caller: Extensions,
    headers: HeaderMap,
) -> Result<Json<ConfigExport>, Refusal> {
    allow(&state, &headers)?;
    Ok(Json(open_to(&state, &caller)?.0.export()))
}

/// The kept revisions.
#[derive(Serialize, ToSchema)]
struct ConfigHistory {
    /// The revisions, newest first.
    revisions: Vec<ConfigRevision>,
}

/// List the latest changes of the cluster-wide configuration.
#[utoipa::path(get, path = "/api/v1/config/history", responses(
    (status = 200, description = "The revisions.", body = ConfigHistory),
    (status = 409, description = "This node does not use the cluster-wide configuration.")))]
async fn history(
    Shared(state): Shared<State>,
    caller: Extensions,
    headers: HeaderMap,
) -> Result<Json<ConfigHistory>, Refusal> {
    allow(&state, &headers)?;
    let config = Arc::clone(open_to(&state, &caller)?.0);
    Ok(Json(ConfigHistory { revisions: state.readers.read(move || config.history()).await? }))
}

/// A file to apply.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ApplyOrder {
    /// The text of the file.
    toml: String,
    /// Its name, for errors and the history.
    file: Option<String>,
    /// Whether the entries that it lacks are removed.
    #[serde(default)]
    prune: bool,
    /// The sections, such as `mqtt`, from which they are removed even without `prune`.
    #[serde(default)]
    prune_sections: Vec<String>,
    /// Whether the nodes only validate the change.
    #[serde(default)]
    dry_run: bool,
}

/// A key to set.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SetOrder {
    /// The key, such as `mqtt.max_qos`, `bridge.kafka.timeout` or `bridge.kafka`.
    key: String,
    /// A TOML value, or a string without quotes. A whole section is an inline table.
    value: String,
    /// Whether the nodes only validate the change.
    #[serde(default)]
    dry_run: bool,
}

/// A key to remove.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UnsetOrder {
    /// The key.
    key: String,
    /// Whether the nodes only validate the change.
    #[serde(default)]
    dry_run: bool,
}

/// A revision to return to.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RollbackOrder {
    /// Its number, or 0 for an empty configuration. If it is left out, the newest change is undone.
    revision: Option<u64>,
    /// Whether the nodes only validate the change.
    #[serde(default)]
    dry_run: bool,
}

/// The outcome of a change of the cluster-wide configuration.
#[derive(Default, Serialize, ToSchema)]
struct ConfigOutcome {
    /// The number of the revision that has the change; `None` for a dry run.
    revision: Option<u64>,
    /// The keys that differ.
    changes: Vec<ConfigDifference>,
    /// The nodes that have applied and stored it, or in a dry run could apply it.
    applied: Vec<NodeOutcome>,
    /// The running nodes that have not confirmed it. They keep trying.
    failed: Vec<NodeOutcome>,
    /// The nodes that are down or stopped, and those that do not take the cluster-wide configuration.
    absent: Vec<NodeOutcome>,
    /// Warnings about the new settings.
    warnings: Vec<String>,
}

/// Set everything that a TOML file has, on all nodes.
#[utoipa::path(post, path = "/api/v1/config/apply", request_body = ApplyOrder, responses(
    (status = 200, description = "The change is made.", body = ConfigOutcome),
    (status = 409, description = "A node rejects the change, or is unreachable. Nothing has changed.")))]
async fn apply(
    Shared(state): Shared<State>,
    caller: Extensions,
    headers: HeaderMap,
    body: Body<ApplyOrder>,
) -> Result<Json<ConfigOutcome>, Refusal> {
    let ApplyOrder { toml, file, prune, prune_sections, dry_run } = permit(&state, &headers, body)?;
    let file = file.map_or_else(|| "the file".to_owned(), |it| it.chars().take(200).collect());
    change(&state, &caller, ConfigChange::Apply { file, toml, prune, prune_sections }, dry_run).await
}

/// Set one key on all nodes.
#[utoipa::path(post, path = "/api/v1/config/set", request_body = SetOrder, responses(
    (status = 200, description = "The change is made.", body = ConfigOutcome),
    (status = 409, description = "A node rejects the change, or is unreachable. Nothing has changed.")))]
async fn set(
    Shared(state): Shared<State>,
    caller: Extensions,
    headers: HeaderMap,
    body: Body<SetOrder>,
) -> Result<Json<ConfigOutcome>, Refusal> {
    let SetOrder { key, value, dry_run } = permit(&state, &headers, body)?;
    change(&state, &caller, ConfigChange::Set(key, value), dry_run).await
}

/// Remove one key on all nodes.
#[utoipa::path(post, path = "/api/v1/config/unset", request_body = UnsetOrder, responses(
    (status = 200, description = "The change is made.", body = ConfigOutcome),
    (status = 409, description = "A node rejects the change, or is unreachable. Nothing has changed.")))]
async fn unset(
    Shared(state): Shared<State>,
    caller: Extensions,
    headers: HeaderMap,
    body: Body<UnsetOrder>,
) -> Result<Json<ConfigOutcome>, Refusal> {
    let UnsetOrder { key, dry_run } = permit(&state, &headers, body)?;
    change(&state, &caller, ConfigChange::Unset(key), dry_run).await
}

/// Return to an earlier revision, as a new one.
#[utoipa::path(post, path = "/api/v1/config/rollback", request_body = RollbackOrder, responses(
    (status = 200, description = "The change is made.", body = ConfigOutcome),
    (status = 409, description = "A node rejects the change, or is unreachable. Nothing has changed.")))]
async fn rollback(
    Shared(state): Shared<State>,
    caller: Extensions,
    headers: HeaderMap,
    body: Body<RollbackOrder>,
) -> Result<Json<ConfigOutcome>, Refusal> {
    let RollbackOrder { revision, dry_run } = permit(&state, &headers, body)?;
    change(&state, &caller, ConfigChange::Rollback(revision), dry_run).await
}

/// Try a bridge, webhook or auth source from this node, without saving it.
#[utoipa::path(post, path = "/api/v1/config/test", request_body = ConfigTest, responses(
    (status = 200, description = "The steps, of which some may have failed.", body = ConfigTestReport),
    (status = 409, description = "This node does not use the cluster-wide configuration.")))]
async fn test(
    Shared(state): Shared<State>,
    caller: Extensions,
    headers: HeaderMap,
    body: Body<ConfigTest>,
) -> Result<Json<ConfigTestReport>, Refusal> {
    let test = permit(&state, &headers, body)?;
    let (config, _) = open_to(&state, &caller)?;
    let busy = |_| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "too many tests at once");
    let _place = state.examinations.try_acquire().map_err(busy)?;
    let silent = |_| format!("the server did not respond within {} s", TEST_TIME_MAX.as_secs());
    let report = tokio::time::timeout(TEST_TIME_MAX, config.test(test)).await.map_err(silent).flatten();
    report.map(Json).map_err(Refusal::wrong)
}

/// The cluster configuration and the name of a caller who may make changes, if that is enough to use it.
fn open_to<'a>(
    state: &'a State,
    caller: &Extensions,
) -> Result<(&'a Arc<dyn ClusterConfig>, String), Refusal> {
    let user = match caller.get::<Caller>() {
        Some(Caller::User(user)) => user.name.to_string(),
        Some(Caller::TokenHolder) => "(http.token_file)".to_owned(),
        Some(Caller::Anonymous) if state.is_on_loopback => "(anonymous)".to_owned(),
        Some(Caller::Anonymous) | None => {
            let error = "unless http.bind is on loopback, the cluster-wide configuration needs a login: set \
                 http.users_file or http.token_file";
            return Err(Refusal::new(StatusCode::FORBIDDEN, error));
        }
    };
    let off = || conflict(format!("this node does not use the cluster-wide configuration: {TURNED_OFF}"));
    Ok((state.cluster_config.as_ref().ok_or_else(off)?, user))
}

async fn change(
    state: &State,
    caller: &Extensions,
    change: ConfigChange,
    is_dry_run: bool,
) -> Result<Json<ConfigOutcome>, Refusal> {
    let (config, user) = open_to(state, caller)?;
    crate::access::catch_up(state).await?;
    let members = Members::of(state, "the cluster-wide configuration")?;
    let mut outcome =
        ConfigOutcome { changes: config.plan(&change).map_err(Refusal::wrong)?, ..ConfigOutcome::default() };
    for node in &members.absent {
        let state = if node.state == "left" { "has stopped" } else { "is down" };
        outcome.absent.push(NodeOutcome::new(
            node,
            format!("it {state}, and gets the change before it is ready again"),
        ));
    }
    for (node, checked) in members.require(state, CHECK, &json!(change)).await? {
        let Some(CheckedChange { needs_restart, mut warnings }) = checked else {
            outcome.absent.push(NodeOutcome::new(node, TURNED_OFF));
            continue;
        };
        outcome.applied.push(NodeOutcome { needs_restart, ..NodeOutcome::new(node, "") });
        warnings.retain(|it| !outcome.warnings.contains(it));
        outcome.warnings.append(&mut warnings);
    }
    if !state.changes.has_data_dir {
        let warning = "this node has no data_dir: a restart loses the change, unless a peer still has it";
        outcome.warnings.push(warning.to_owned());
    }
    if is_dry_run {
        return Ok(Json(outcome));
    }
    crate::recheck::credentials().await?;
    let (revision, id) = config.commit(&change, &user).map_err(conflict)?;
    if !outcome.changes.is_empty() {
        let keys: Vec<&str> = outcome.changes.iter().map(|it| it.key.as_str()).collect();
        info!(target: "flockmq::audit", user, revision, keys = keys.join(" "), "cluster-wide configuration changed");
    }
    for (node, applied) in members.ask::<()>(state, AWAIT, &json!(id)).await {
        if let Err(reason) = applied {
            outcome.applied.retain(|it| it.id != node.id);
            outcome.failed.push(NodeOutcome::new(node, reason));
        }
    }
    Ok(Json(ConfigOutcome { revision: Some(revision), ..outcome }))
}

/// Returns `None` if this node does not take the cluster configuration.
pub(super) async fn check(state: &State, change: ConfigChange) -> Result<Option<CheckedChange>, String> {
    match &state.cluster_config {
        Some(config) => config.check(change).await.map(Some),
        None => Ok(None),
    }
}

pub(super) async fn await_applied(state: &State, id: String) -> Result<(), String> {
    let Some(config) = &state.cluster_config else { return Ok(()) };
    let late = |_| "it has not applied and stored the change in time, and keeps trying".to_owned();
    tokio::time::timeout(APPLY_TIME_MAX, config.applied(id)).await.map_err(late).flatten()
}
