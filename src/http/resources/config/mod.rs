//! The configuration that is in effect on each node, and reloads.

mod cluster_wide;
mod fingerprints;

use std::sync::Arc;

use flockmq_api::cluster::maintenance::NodeOutcome;
use flockmq_api::config::{
    ApplyReload, CheckReload, ClusterReload, ConfigurationList, GetConfigSchema, GetConfiguration,
    NodeConfiguration, ReloadCluster, ReloadNode, Reloaded, Setting,
};
use flockmq_api::{ApiError, ErrorCode, Raw};
use flockmq_cluster::Identity;
use flockmq_runtime::logs::levels;
use serde_json::{Value, json};

use crate::executor::context::Context;
use crate::executor::members::Members;
use crate::executor::recheck::recheck_credentials;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;
use crate::state::hooks::Reload;

pub(super) fn register(routes: &mut Routes) {
    routes.add(show);
    routes.add(get_schema);
    routes.add(reload_node);
    routes.add(reload_cluster);
    routes.add_step(check_reload);
    routes.add_step(apply_reload);
    cluster_wide::register(routes);
    fingerprints::register(routes);
}

async fn show(context: Context, request: GetConfiguration) -> Result<ConfigurationList, ApiError> {
    gather_configuration(&context, &TargetNodes::select(&context, &request.targets)?).await
}

/// The settings of each node that replies.
pub(crate) async fn gather_configuration(
    state: &State,
    nodes: &TargetNodes,
) -> Result<ConfigurationList, ApiError> {
    let configuration = &state.changes.configuration;
    let local = async {
        let Identity { id, name, .. } = state.identity.clone();
        let row = NodeConfiguration {
            node: name.clone(),
            node_id: id,
            settings: with_log_level(configuration.settings()),
            needs_restart: configuration.needs_restart(),
            secrets_compared: true,
        };
        Ok(ConfigurationList { id, name, nodes: vec![Raw::new(&row)], unreachable: Vec::new() })
    };
    let request = GetConfiguration::default();
    let (list, fingerprints) = tokio::join!(nodes.run(&request, local), fingerprints::gather(state, nodes));
    let mut list = list?;
    fingerprints::mark(&configuration.hidden(), &mut list.nodes, &fingerprints);
    Ok(list)
}

/// Replaces `log.level` while `flockmq log level` overrides it.
fn with_log_level(mut settings: Vec<Setting>) -> Vec<Setting> {
    let level = levels::of_process().and_then(|levels| levels.overridden());
    if let Some((setting, level)) = settings.iter_mut().find(|it| it.key == "log.level").zip(level) {
        (setting.value, setting.from) = (json!(level).to_string(), "flockmq log level".to_owned());
    }
    settings
}

async fn get_schema(context: Context, _: GetConfigSchema) -> Result<Value, ApiError> {
    Ok((context.config_schema)())
}

async fn reload_node(context: Context, _: ReloadNode) -> Result<Reloaded, ApiError> {
    let Some(reload) = &context.changes.reload else {
        let message =
            "this node has no configuration that can be reloaded: restart the application that runs it";
        return Err(ApiError::new(ErrorCode::NotEnabled, message));
    };
    reload.reload().await.map_err(ApiError::conflict)
}

/// Every node reads its configuration again, but only after all have found theirs valid.
async fn reload_cluster(context: Context, _: ReloadCluster) -> Result<ClusterReload, ApiError> {
    let members = Members::of(&context, "a reload of all nodes")?;
    members.require(&context, &CheckReload).await?;
    recheck_credentials().await?;
    let absent = members.absent.iter().map(|node| NodeOutcome::new(node, format!("it is {}", node.state)));
    let mut outcome = ClusterReload { absent: absent.collect(), ..ClusterReload::default() };
    for (node, reloaded) in members.run(&context, &ApplyReload).await {
        match reloaded {
            Ok(Reloaded { mut applied, needs_restart, warnings, .. }) => {
                outcome.reloaded.push(NodeOutcome { needs_restart, ..NodeOutcome::new(node, "") });
                applied.retain(|key| !outcome.applied.contains(key));
                outcome.applied.append(&mut applied);
                outcome.warnings.extend(warnings.iter().map(|it| format!("{}: {it}", node.name)));
            }
            Err(error) => outcome.failed.push(NodeOutcome::new(node, error.message)),
        }
    }
    Ok(outcome)
}

async fn check_reload(context: Context, _: CheckReload) -> Result<(), ApiError> {
    reloader(&context)?.check().await.map_err(ApiError::conflict)
}

async fn apply_reload(context: Context, _: ApplyReload) -> Result<Reloaded, ApiError> {
    reloader(&context)?.reload().await.map_err(ApiError::conflict)
}

fn reloader(state: &State) -> Result<&Arc<dyn Reload>, ApiError> {
    let embedded =
        || ApiError::new(ErrorCode::NotEnabled, "it is embedded in an application, and has no file to read");
    state.changes.reload.as_ref().ok_or_else(embedded)
}
