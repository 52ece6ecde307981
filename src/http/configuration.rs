//! `GET /api/v1/config`: the configuration that is in force on each node.

use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::StatusCode;
use flockmq_runtime::logs::levels;
use flockmq_runtime::net::ask::Method;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::changes::Refusal;
use super::fingerprints::{self, HiddenValues};
use super::flock::{Audience, NODE, Reply, SCOPE, Unreachable};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::shapes::ConfigurationList;
use super::state::State;

/// One key of the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Setting {
    /// The dotted key.
    pub key: String,
    /// The value as TOML writes it, with `(not shown)` for each part that is not known to be safe. If such a part
    /// differs between the nodes of a response, `(variant N)` follows.
    pub value: String,
    /// The source: a file and line, a variable, a flag, or the default.
    pub from: String,
}

/// The configuration in force, as the API shows it. Clones share it, so a renewal reaches all.
#[derive(Clone, Debug, Default)]
pub struct Configuration(Arc<ArcSwap<(Vec<Setting>, Vec<String>)>>, Arc<ArcSwap<HiddenValues>>);

impl Configuration {
    /// Replaces the settings, and the list of changed keys that wait for a restart.
    pub fn renew(&self, settings: Vec<Setting>, needs_restart: Vec<String>) {
        self.0.store(Arc::new((settings, needs_restart)));
    }

    /// Replaces the values that the settings do not show.
    pub fn renew_hidden(&self, hidden: HiddenValues) {
        self.1.store(Arc::new(hidden));
    }

    pub(super) fn hidden(&self) -> Arc<HiddenValues> {
        self.1.load_full()
    }

    /// The changed keys that wait for a restart.
    pub(super) fn needs_restart(&self) -> Vec<String> {
        self.0.load().1.clone()
    }
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, show);
}

/// Get the configuration that is in effect on each node.
#[utoipa::path(get, path = "/api/v1/config", params(Scope),
    responses((status = 200, description = "The settings, without secrets.", body = ConfigurationList)))]
async fn show(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Json<Value>, Refusal> {
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    let audience = Audience::of(&state, &query)?;
    let (nodes, unreachable) = gather(&state, &audience).await;
    let (id, name) = (state.identity.id, &state.identity.name);
    Ok(Json(json!({ "id": id, "name": name, "nodes": nodes, "unreachable": unreachable })))
}

/// The settings of each node that answers, and the nodes that do not.
pub(super) async fn gather(state: &State, audience: &Audience) -> (Vec<Value>, Vec<Unreachable>) {
    let (id, name) = (state.identity.id, &state.identity.name);
    let own = audience.is_here.then(|| {
        let (settings, needs_restart) = &*state.changes.configuration.0.load_full();
        json!({ "node": name, "node_id": id, "settings": with_log_level(settings.clone()), "needs_restart": needs_restart })
    });
    let ((replies, mut unreachable), fingerprints) =
        tokio::join!(audience.ask(&Method::GET, "/api/v1/config"), fingerprints::gather(state, audience));
    let mut nodes: Vec<Value> = own.into_iter().collect();
    for reply in replies {
        match rows_of(reply) {
            Ok(rows) => nodes.extend(rows),
            Err(silent) => unreachable.push(silent),
        }
    }
    fingerprints::mark(&state.changes.configuration.hidden(), &mut nodes, &fingerprints);
    (nodes, unreachable)
}

/// Replaces `log.level` while `flockmq log level` overrides it.
fn with_log_level(mut settings: Vec<Setting>) -> Vec<Setting> {
    let level = levels::of_process().and_then(|levels| levels.overridden());
    if let Some((setting, level)) = settings.iter_mut().find(|it| it.key == "log.level").zip(level) {
        (setting.value, setting.from) = (json!(level).to_string(), "flockmq log level".to_owned());
    }
    settings
}

fn rows_of(reply: Reply) -> Result<Vec<Value>, Unreachable> {
    match (reply.status, reply.value["nodes"].as_array()) {
        (StatusCode::OK, Some(rows)) => Ok(rows.clone()),
        _ => Err(Unreachable::lacking(&reply, "show its configuration")),
    }
}

#[cfg(test)]
mod tests {
    use flockmq_cluster::NodeId;

    use super::*;

    #[test]
    fn a_peer_that_cannot_show_its_configuration_is_named_with_the_reason() {
        let reply = |status, value| Reply { id: NodeId::new(2), name: "node2".to_owned(), status, value };
        let check = |status, error: &str, expected: &str| {
            let silent = json!(rows_of(reply(status, json!({ "error": error }))).unwrap_err());
            assert_eq!(silent["name"], "node2");
            assert!(silent["reason"].as_str().unwrap().contains(expected), "{silent}");
        };
        check(StatusCode::NOT_FOUND, "not found: /api/v1/config", "an earlier release");
        check(StatusCode::SERVICE_UNAVAILABLE, "too many requests at once", "too many requests");
        let rows = rows_of(reply(StatusCode::OK, json!({ "nodes": [{ "node": "node2" }] })));
        assert_eq!(rows, Ok(vec![json!({ "node": "node2" })]));
    }
}
