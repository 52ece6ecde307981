//! `/api/v1/config/…`: reads and changes the cluster configuration.
//!
//! Every present node validates a change before it is written. It then travels with the built-in users, so a node that is
//! down gets it before it is ready again.

use std::sync::Arc;
use std::time::Duration;

use flockmq_api::cluster::maintenance::NodeOutcome;
use flockmq_api::config::cluster_wide::{
    ApplyConfig, AwaitConfigRevision, CheckConfigChange, CheckedChange, ConfigChange, ConfigExport,
    ConfigFile, ConfigHistory, ConfigOutcome, ConfigTestReport, ExportConfig, GetConfigHistory, KeyToSet,
    KeyToUnset, RollBackConfig, RollbackTarget, SetConfigKey, TestConfigEntry, UnsetConfigKey,
};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_runtime::info;

use crate::executor::context::Context;
use crate::executor::members::Members;
use crate::executor::recheck::recheck_credentials;
use crate::executor::routes::Routes;
use crate::logins::Caller;
use crate::resources::access::catch_up;
use crate::state::hooks::ClusterConfig;

/// Time for which a node waits for a revision to be applied; shorter than the timeout of the leading node.
const APPLY_TIME_MAX: Duration = Duration::from_millis(2_800);
/// Time for a test of an entry; shorter than the timeout of a request.
const TEST_TIME_MAX: Duration = Duration::from_secs(8);
const TURNED_OFF: &str = "it is embedded in an application, or has node.cluster_config = false";

pub(super) fn register(routes: &mut Routes) {
    routes.add(export);
    routes.add(get_history);
    routes.add(apply);
    routes.add(set);
    routes.add(unset);
    routes.add(roll_back);
    routes.add(test_entry);
    routes.add_step(check_change);
    routes.add_step(await_revision);
}

async fn export(context: Context, _: ExportConfig) -> Result<ConfigExport, ApiError> {
    let (config, _) = open_for_caller(&context)?;
    Ok(config.export())
}

async fn get_history(context: Context, _: GetConfigHistory) -> Result<ConfigHistory, ApiError> {
    let (config, _) = open_for_caller(&context)?;
    let config = Arc::clone(config);
    Ok(ConfigHistory { revisions: context.readers.read(move || config.history()).await? })
}

async fn apply(context: Context, request: ApplyConfig) -> Result<ConfigOutcome, ApiError> {
    let ConfigFile { toml, file, prune, prune_sections, dry_run } = request.body;
    let file = file.map_or_else(|| "the file".to_owned(), |name| name.chars().take(200).collect());
    make_change(&context, ConfigChange::Apply { file, toml, prune, prune_sections }, dry_run).await
}

async fn set(context: Context, request: SetConfigKey) -> Result<ConfigOutcome, ApiError> {
    let KeyToSet { key, value, dry_run } = request.body;
    make_change(&context, ConfigChange::Set(key, value), dry_run).await
}

async fn unset(context: Context, request: UnsetConfigKey) -> Result<ConfigOutcome, ApiError> {
    let KeyToUnset { key, dry_run } = request.body;
    make_change(&context, ConfigChange::Unset(key), dry_run).await
}

async fn roll_back(context: Context, request: RollBackConfig) -> Result<ConfigOutcome, ApiError> {
    let RollbackTarget { revision, dry_run } = request.body;
    make_change(&context, ConfigChange::Rollback(revision), dry_run).await
}

async fn test_entry(context: Context, request: TestConfigEntry) -> Result<ConfigTestReport, ApiError> {
    let (config, _) = open_for_caller(&context)?;
    let busy = |_| ApiError::new(ErrorCode::Busy, "too many tests at once");
    let _place = context.examinations.try_acquire().map_err(busy)?;
    let silent = |_| format!("the server did not respond within {} s", TEST_TIME_MAX.as_secs());
    let report =
        tokio::time::timeout(TEST_TIME_MAX, config.test(request.body)).await.map_err(silent).flatten();
    report.map_err(ApiError::bad_request)
}

/// The cluster-wide configuration and the name of the operator, if the way in which that one has logged in is enough to use it.
fn open_for_caller(context: &Context) -> Result<(&Arc<dyn ClusterConfig>, String), ApiError> {
    let user = match context.caller() {
        Some(Caller::User(user)) => user.name.to_string(),
        Some(Caller::TokenHolder) => "(http.token_file)".to_owned(),
        Some(Caller::Anonymous) if context.is_on_loopback => "(anonymous)".to_owned(),
        Some(Caller::Anonymous) | None => {
            let error = "unless http.bind is on loopback, the cluster-wide configuration needs a login: set \
                 http.users_file or http.token_file";
            return Err(ApiError::new(ErrorCode::Forbidden, error));
        }
    };
    let off = || {
        ApiError::new(
            ErrorCode::NotEnabled,
            format!("this node does not use the cluster-wide configuration: {TURNED_OFF}"),
        )
    };
    Ok((context.cluster_config.as_ref().ok_or_else(off)?, user))
}

async fn make_change(
    context: &Context,
    change: ConfigChange,
    is_dry_run: bool,
) -> Result<ConfigOutcome, ApiError> {
    let (config, user) = open_for_caller(context)?;
    catch_up(context).await?;
    let members = Members::of(context, "the cluster-wide configuration")?;
    let mut outcome = ConfigOutcome {
        changes: config.plan(&change).map_err(ApiError::bad_request)?,
        ..ConfigOutcome::default()
    };
    for node in &members.absent {
        let state = if node.state == "left" { "has stopped" } else { "is down" };
        outcome.absent.push(NodeOutcome::new(
            node,
            format!("it {state}, and gets the change before it is ready again"),
        ));
    }
    for (node, checked) in members.require(context, &CheckConfigChange(change.clone())).await? {
        let Some(CheckedChange { needs_restart, mut warnings }) = checked else {
            outcome.absent.push(NodeOutcome::new(node, TURNED_OFF));
            continue;
        };
        outcome.applied.push(NodeOutcome { needs_restart, ..NodeOutcome::new(node, "") });
        warnings.retain(|it| !outcome.warnings.contains(it));
        outcome.warnings.append(&mut warnings);
    }
    if !context.changes.has_data_dir {
        let warning = "this node has no data_dir: a restart loses the change, unless a peer still has it";
        outcome.warnings.push(warning.to_owned());
    }
    if is_dry_run {
        return Ok(outcome);
    }
    recheck_credentials().await?;
    let (revision, id) = config.commit(&change, &user).map_err(ApiError::conflict)?;
    if !outcome.changes.is_empty() {
        let keys: Vec<&str> = outcome.changes.iter().map(|it| it.key.as_str()).collect();
        info!(target: "flockmq::audit", user, revision, keys = keys.join(" "), "cluster-wide configuration changed");
    }
    for (node, applied) in members.run(context, &AwaitConfigRevision(id)).await {
        if let Err(error) = applied {
            outcome.applied.retain(|it| it.id != node.id);
            outcome.failed.push(NodeOutcome::new(node, error.message));
        }
    }
    Ok(ConfigOutcome { revision: Some(revision), ..outcome })
}

async fn check_change(context: Context, step: CheckConfigChange) -> Result<Option<CheckedChange>, ApiError> {
    match &context.cluster_config {
        Some(config) => config.check(step.0).await.map(Some).map_err(ApiError::conflict),
        None => Ok(None),
    }
}

async fn await_revision(context: Context, step: AwaitConfigRevision) -> Result<(), ApiError> {
    let Some(config) = &context.cluster_config else { return Ok(()) };
    let late = |_| ApiError::conflict("it has not applied and stored the change in time, and keeps trying");
    tokio::time::timeout(APPLY_TIME_MAX, config.applied(step.0))
        .await
        .map_err(late)?
        .map_err(ApiError::conflict)
}
