//! The configuration that is in effect on each node, and reloads.

pub mod cluster_wide;

use std::collections::BTreeMap;

use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::cluster::maintenance::NodeOutcome;
use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::{Step, operation};
use crate::parameters::Targets;
use crate::raw::Raw;
use crate::route::{Role, Route};

operation! {
    /// Get the configuration that is in effect on each node.
    #[derive(Default)]
    pub struct GetConfiguration {
        pub targets: Targets,
    }
    route = Route::get("/api/v1/config", Role::Viewer)
        .returns(200, "The settings, without secrets.");
    reply = ConfigurationList;
}

impl FanOut for GetConfiguration {
    const ABILITY: Option<&'static str> = Some("show its configuration");
}

impl Merge for GetConfiguration {
    fn merge(&self, mut gathered: Gathered<ConfigurationList>) -> Result<ConfigurationList, ApiError> {
        let nodes = gathered.take_replies().flat_map(|list| list.nodes).collect();
        let unreachable = gathered.unreachable();
        Ok(ConfigurationList { id: gathered.id, name: gathered.name, nodes, unreachable })
    }
}

/// The configuration of the nodes.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ConfigurationList {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// One entry for each node that answered.
    #[schema(value_type = Vec<NodeConfiguration>)]
    pub nodes: Vec<Raw<NodeConfiguration>>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// The configuration in effect on one node.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NodeConfiguration {
    /// The name of the node that has it.
    pub node: String,
    /// The id of that node.
    pub node_id: NodeId,
    /// The keys and their values.
    pub settings: Vec<Setting>,
    /// Keys that have changed and are read at the next start only.
    pub needs_restart: Vec<String>,
    /// Whether its hidden values were compared with those of the other nodes. A node of 0.3.0 cannot take part.
    pub secrets_compared: bool,
}

/// One key of the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Setting {
    /// The dotted key.
    pub key: String,
    /// The value as TOML writes it, with `(not shown)` for each part that is not known to be safe. If such a part
    /// differs between the nodes of a response, `(variant N)` follows.
    pub value: String,
    /// The source: a file and line, a variable, a flag, or the default.
    pub from: String,
}

/// The text behind a value that differs between nodes, followed by a number and a parenthesis.
pub const VARIANT: &str = " (variant ";

operation! {
    /// Get an HMAC of each hidden value of the configuration.
    ///
    /// Only a peer can request this, over its link. A caller of the HTTP API could use it to test guesses.
    pub struct GetFingerprints {
        /// The random key for the HMACs.
        pub key: String,
    }
    route = Route::get("/fingerprints/{key}", Role::Viewer);
    reply = Fingerprints;
}

impl FanOut for GetFingerprints {
    const ABILITY: Option<&'static str> = Some("compare hidden values");
}

/// The HMACs of one node, by configuration key.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Fingerprints(pub BTreeMap<String, String>);

operation! {
    /// Get the JSON Schema of the configuration file.
    pub struct GetConfigSchema {}
    route = Route::get("/api/v1/config/schema", Role::Viewer)
        .returns(200, "A schema of draft 7.");
    reply = Value;
}

/// A key that would allow a reload could itself only take effect by a reload.
const RELOAD_REMEDY: &str = "send SIGHUP to the node's process, which also reloads it";

operation! {
    /// Read this node's configuration again.
    pub struct ReloadNode {}
    route = Route::post("/api/v1/reload", Role::Operator)
        .returns(200, "The reloadable settings are in effect.")
        .errors(&[(409, "The configuration is invalid, and nothing has changed.")])
        .remedy_without_accounts(RELOAD_REMEDY);
    reply = Reloaded;
}

/// The outcome of a configuration reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Reloaded {
    /// Users in the password file; `None` without one.
    pub users: Option<usize>,
    /// Users in `http.users_file`; `None` without one.
    pub http_users: Option<usize>,
    /// Keys that have changed and are in effect.
    pub applied: Vec<String>,
    /// Keys that have changed and are read at the next start only.
    pub needs_restart: Vec<String>,
    /// Warnings about the configuration, as a start would log them.
    pub warnings: Vec<String>,
}

operation! {
    /// Have all nodes read their configurations again.
    pub struct ReloadCluster {}
    route = Route::post("/api/v1/cluster/reload", Role::Operator)
        .returns(200, "All configurations were valid.")
        .errors(&[(409, "A node's configuration is invalid, or a node is unreachable. Nothing has changed.")]);
    reply = ClusterReload;
}

/// The outcome of a reload of all nodes.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct ClusterReload {
    /// The nodes that have read their configuration again.
    pub reloaded: Vec<NodeOutcome>,
    /// The nodes whose reload has failed after the check, or was not confirmed.
    pub failed: Vec<NodeOutcome>,
    /// The nodes that are down or stopped. They read their configuration when they start.
    pub absent: Vec<NodeOutcome>,
    /// The keys that have changed on any node.
    pub applied: Vec<String>,
    /// Warnings, each behind the name of its node.
    pub warnings: Vec<String>,
}

/// Checks that a node's configuration is valid, and changes nothing.
#[derive(Serialize, Deserialize)]
pub struct CheckReload;

impl Step for CheckReload {
    const NAME: &'static str = "reload/check";
    const ROLE: Role = Role::Operator;

    type Reply = ();
}

/// Has a node read its configuration again.
#[derive(Serialize, Deserialize)]
pub struct ApplyReload;

impl Step for ApplyReload {
    const NAME: &'static str = "reload/apply";
    const ROLE: Role = Role::Operator;

    type Reply = Reloaded;
}
