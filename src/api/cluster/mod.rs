//! The state of the cluster and of its nodes.

pub mod maintenance;
pub mod members;
pub mod routes;

use std::path::PathBuf;

use flockmq_cluster::{MajorityStatus, NodeId, RaftStatus, SeedStatus, Status};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::Targets;
use crate::raw::Raw;
use crate::route::{Role, Route};

operation! {
    /// Get the cluster's status as this node sees it.
    pub struct GetClusterStatus {}
    route = Route::get("/api/v1/cluster", Role::Viewer)
        .returns(200, "The status. A standalone node is a cluster of one.");
    reply = ClusterReport;
}

/// The cluster as this node sees it, with its majority.
#[derive(Serialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct ClusterReport {
    #[serde(flatten)]
    pub status: Status,
    /// `None` unless `cluster.minority_wait` is in effect.
    pub majority: Option<MajorityStatus>,
}

operation! {
    /// List this node's seeds with their addresses and errors.
    pub struct ListSeeds {}
    route = Route::get("/api/v1/cluster/seeds", Role::Viewer)
        .returns(200, "The seeds. A standalone node has none.");
    reply = SeedList;
}

/// The seeds of one node.
#[derive(Serialize, ToSchema)]
#[schema(as = Seeds)]
pub struct SeedList {
    /// The entries of `cluster.node_address`, in their order.
    pub seeds: Vec<SeedStatus>,
}

operation! {
    /// List the nodes with their version, uptime, processor time, memory, disk and listeners.
    #[derive(Default)]
    pub struct ListNodes {
        pub targets: Targets,
    }
    route = Route::get("/api/v1/nodes", Role::Viewer)
        .returns(200, "The nodes.");
    reply = ClusterVitals;
}

impl FanOut for ListNodes {
    const ABILITY: Option<&'static str> = Some("show its resources");
}

impl Merge for ListNodes {
    fn merge(&self, mut gathered: Gathered<ClusterVitals>) -> Result<ClusterVitals, ApiError> {
        let nodes = gathered.take_node_rows(|reply| reply.nodes);
        Ok(ClusterVitals { nodes, unreachable: gathered.unreachable() })
    }
}

/// All nodes.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = FlockVitals)]
pub struct ClusterVitals {
    /// The nodes that answered, sorted by name.
    #[schema(value_type = Vec<NodeVitals>)]
    pub nodes: Vec<Raw<NodeVitals>>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// One node.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct NodeVitals {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: NodeId,
    /// The version of its binary.
    pub version: String,
    #[serde(flatten)]
    pub vitals: Vitals,
}

/// A node's use of its machine. A value that the system does not tell is `None`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Vitals {
    /// Milliseconds since the node started.
    pub uptime_ms: u64,
    /// Milliseconds of processor time that the process has used. Two responses give the load between them.
    pub cpu_ms: u64,
    /// The processor cores that the process may use.
    pub cores: usize,
    /// The resident memory of the process.
    pub memory_bytes: Option<u64>,
    /// The machine's memory, or the limit of the process's cgroup.
    pub memory_bytes_max: Option<u64>,
    /// The data directory.
    #[serde(skip)]
    pub data_dir: Option<PathBuf>,
    /// The free space on the disk of the data directory; `None` without one.
    pub disk_free_bytes: Option<u64>,
    /// The size of that disk.
    pub disk_bytes: Option<u64>,
    /// The MQTT listeners.
    pub listeners: Vec<ListenerVitals>,
}

/// One MQTT listener.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ListenerVitals {
    /// The listener's name.
    pub name: String,
    /// `tcp`, `tls`, `ws`, `wss`, `quic` or `unix`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The configured address or path.
    pub bind: String,
    /// The open connections. Listeners that share a limit share this number.
    pub connections: usize,
    /// The limit on connections.
    pub connections_max: usize,
}

operation! {
    /// Pass a `GET` request on to another node.
    ///
    /// The query is passed on too. Status and body are those of the other node's response.
    pub struct Forward {
        /// The id of the other node.
        pub node: String,
        /// The path below `/api/v1/`, with its slashes unencoded.
        #[schema(example = "ledger")]
        pub path: String,
    }
    route = Route::get("/api/v1/at/{node}/{*path}", Role::Viewer)
        .relays("The other node's response.")
        .errors(&[
            (404, "The node is unknown, or returns 404."),
            (502, "The node does not respond."),
        ]);
    reply = Value;
}

operation! {
    /// Get the state of the Raft group.
    pub struct GetRaftStatus {}
    route = Route::get("/api/v1/cluster/raft", Role::Viewer)
        .returns(200, "The group as this node sees it.")
        .errors(&[(409, "This node is not in Raft mode.")]);
    reply = RaftStatus;
}

operation! {
    /// Change the Raft group.
    pub struct CommandRaft {
        /// The command.
        #[schema(pattern = "^(add|remove|transfer|recover|join|disable)$")]
        pub command: String,
    }
    route = Route::post("/api/v1/cluster/raft/{command}", Role::Operator)
        .returns(200, "The group after the command.")
        .errors(&[
            (404, "The command or the node is unknown."),
            (409, "The command was refused or timed out, or this node is not in Raft mode."),
        ]);
    body = RaftArguments;
    reply = RaftStatus;
}

/// The arguments of a Raft command.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RaftArguments {
    /// The node's name or id, for `add`, `remove` and `transfer` only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// `true` for `join` only, which discards this group's log.
    #[serde(default)]
    pub discard: bool,
}
