//! `GET /api/v1/nodes`: each node's version, uptime, use of its machine, and listeners.

use std::path::PathBuf;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use flockmq_cluster::NodeId;
use flockmq_runtime::net::ask::Method;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::changes::Refusal;
use super::flock::{Audience, NODE, SCOPE, Unreachable, rows_by_node};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::state::State;

/// A node's use of its machine. A value that the system does not tell is `None`.
#[derive(Debug, Default, Serialize, ToSchema)]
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
#[derive(Debug, Serialize, ToSchema)]
pub struct ListenerVitals {
    /// The listener's name.
    pub name: String,
    /// `tcp`, `tls`, `ws`, `wss`, `quic` or `unix`.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The configured address or path.
    pub bind: String,
    /// The open connections. Listeners that share a limit share this number.
    pub connections: usize,
    /// The limit on connections.
    pub connections_max: usize,
}

/// One node.
#[derive(Serialize, ToSchema)]
struct NodeVitals {
    /// The node's name.
    node: String,
    /// The node's id.
    node_id: NodeId,
    /// The version of its binary.
    version: &'static str,
    #[serde(flatten)]
    vitals: Vitals,
}

/// All nodes.
#[derive(Serialize, ToSchema)]
struct FlockVitals {
    /// The nodes that answered, sorted by name.
    #[schema(value_type = Vec<NodeVitals>)]
    nodes: Vec<Value>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list);
}

/// List the nodes with their version, uptime, processor time, memory, disk and listeners.
#[utoipa::path(get, path = "/api/v1/nodes", params(Scope),
    responses((status = 200, description = "The nodes.", body = FlockVitals)))]
async fn list(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Json<FlockVitals>, Refusal> {
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    let (audience, examiner) = (Audience::of(&state, &query)?, state.examiner.clone());
    let measure = move || examiner.map(|it| it.vitals()).unwrap_or_default();
    let (vitals, answers) =
        tokio::join!(state.readers.read(measure), audience.ask(&Method::GET, "/api/v1/nodes"));
    let (node, node_id) = (state.identity.name.clone(), state.identity.id);
    let own = NodeVitals { node, node_id, version: env!("CARGO_PKG_VERSION"), vitals: vitals? };
    let (nodes, unreachable) =
        rows_by_node(audience.is_here.then(|| json!(own)), answers, "show its resources");
    Ok(Json(FlockVitals { nodes, unreachable }))
}
