//! The log levels of all nodes.

use flockmq_cluster::NodeId;
use flockmq_runtime::logs::levels;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::Targets;
use crate::raw::Raw;
use crate::route::{Role, Route};

operation! {
    /// Show the log levels of all nodes.
    #[derive(Default)]
    pub struct GetLogLevels {
        pub targets: Targets,
    }
    route = Route::get("/api/v1/log", Role::Viewer)
        .returns(200, "The levels in effect.")
        .errors(&[(409, "The process has no log.")]);
    reply = LogLevels;
}

operation! {
    /// Change the log level on all nodes.
    ///
    /// The level lies over `log.level` until its time is over, it is reset, or the node restarts. A reload leaves it.
    pub struct SetLogLevel {
        pub targets: Targets,
    }
    route = Route::post("/api/v1/log", Role::Operator)
        .returns(200, "The levels in effect after the change.")
        .errors(&[(409, "Too many modules have their own level.")]);
    body = LogChange;
    reply = LogLevels;
}

operation! {
    /// Return to the configured log level on all nodes.
    #[derive(Default)]
    pub struct ResetLogLevel {
        pub targets: Targets,
        /// Reset only this module.
        pub module: Option<String>,
    }
    route = Route::delete("/api/v1/log", Role::Operator)
        .returns(200, "The levels in effect after the reset.")
        .errors(&[(409, "The process has no log.")]);
    reply = LogLevels;
}

const ABILITY: &str = "show or change its log level";

impl FanOut for GetLogLevels {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for GetLogLevels {
    fn merge(&self, gathered: Gathered<LogLevels>) -> Result<LogLevels, ApiError> {
        Ok(merge_levels(gathered))
    }
}

impl FanOut for SetLogLevel {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for SetLogLevel {
    fn merge(&self, gathered: Gathered<LogLevels>) -> Result<LogLevels, ApiError> {
        Ok(merge_levels(gathered))
    }
}

impl FanOut for ResetLogLevel {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for ResetLogLevel {
    fn merge(&self, gathered: Gathered<LogLevels>) -> Result<LogLevels, ApiError> {
        Ok(merge_levels(gathered))
    }
}

fn merge_levels(mut gathered: Gathered<LogLevels>) -> LogLevels {
    let nodes = gathered.take_node_rows(|reply| reply.nodes);
    let modules = levels::modules().into_iter().map(str::to_owned).collect();
    let unreachable = gathered.unreachable();
    LogLevels { id: gathered.id, name: gathered.name, nodes, modules, unreachable }
}

/// A change of the log level.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogChange {
    /// off, error, warn, info, debug or trace.
    #[schema(example = "debug")]
    pub level: String,
    /// A module such as `cluster` or `cluster::raft`; all modules if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = "cluster")]
    pub module: Option<String>,
    /// Seconds that the level lasts; until a reset if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 2592000)]
    pub seconds: Option<u64>,
}

/// The log levels of the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LogLevels {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The log of each node.
    #[schema(value_type = Vec<LogOfNode>)]
    pub nodes: Vec<Raw<LogOfNode>>,
    /// The modules that can get a level of their own.
    pub modules: Vec<String>,
    /// The nodes that did not respond, or did not make the change.
    pub unreachable: Vec<Unreachable>,
}

/// The log of one node.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LogOfNode {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: NodeId,
    /// The value of `log.level`.
    pub configured: String,
    /// The log file; null for stdout.
    pub file: Option<String>,
    /// Lines that could not be written to the log.
    pub lines_dropped: u64,
    /// The levels that replace the configured ones.
    pub overrides: Vec<LogOverride>,
}

/// A level that replaces the configured one.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LogOverride {
    /// The module; null for all modules.
    pub module: Option<String>,
    /// The level.
    pub level: String,
    /// Seconds until the override ends; null if it lasts until a reset.
    pub seconds_left: Option<u64>,
}
