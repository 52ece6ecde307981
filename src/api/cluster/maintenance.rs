//! Drains, restarts and rebalancing.

use flockmq_broker::{AffectedClients, ClientLoad, DrainReport, RebalanceMoves};
use flockmq_cluster::{NodeId, NodeName, NodeStatus};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::{Step, operation};
use crate::route::{Role, Route};

operation! {
    /// Drain this node: hand its state to its peers, then leave.
    pub struct BeginDrain {}
    route = Route::post("/api/v1/cluster/drain", Role::Operator)
        .returns(202, "The drain has begun.")
        .errors(&[(409, "There is no live peer to take over, or the peers would lose their majority.")]);
    reply = DrainProgress;
}

operation! {
    /// Drain any node of the cluster.
    pub struct DrainNode {
        /// The id of the node to drain.
        pub node: NodeId,
    }
    route = Route::post("/api/v1/cluster/drain/{node}", Role::Operator)
        .returns(202, "The drain has begun.")
        .errors(&[
            (404, "No node has this id."),
            (409, "There is no live peer to take over, or the peers would lose their majority."),
            (502, "The node cannot be reached, or runs an earlier release."),
        ]);
    reply = DrainProgress;
}

operation! {
    /// Get the progress of this node's drain.
    pub struct GetDrainProgress {}
    route = Route::get("/api/v1/cluster/drain", Role::Viewer)
        .returns(200, "The progress.");
    reply = DrainProgress;
}

/// A node and its drain.
#[derive(Serialize, ToSchema)]
pub struct DrainProgress {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The incarnation of the node that responds.
    pub incarnation: u64,
    /// The progress; `None` until a drain has begun.
    pub drain: Option<DrainReport>,
}

operation! {
    /// Restart one node, or check that each could be restarted.
    pub struct RestartNode {}
    route = Route::post("/api/v1/cluster/restart", Role::Operator)
        .returns(200, "The checks have passed, and a named node has begun its restart.")
        .errors(&[(409, "A node is not ready or cannot be restarted, or the cluster cannot spare it.")]);
    body = RestartTarget;
    reply = RestartOutcome;
}

/// The node to restart.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RestartOrder)]
pub struct RestartTarget {
    /// Its id. Without one, nothing is restarted, and every node is checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// The nodes that a request for a restart is about.
#[derive(Serialize, ToSchema)]
pub struct RestartOutcome {
    /// The node that has begun its restart, or all that could be restarted.
    pub nodes: Vec<NodeName>,
    /// The nodes that are down or stopped.
    pub absent: Vec<NodeOutcome>,
}

/// The part that one node has in an operation.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeOutcome {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The reason for which the node has not done it; empty if it has.
    pub reason: String,
    /// The changed keys that it reads only at its next start.
    pub needs_restart: Vec<String>,
}

impl NodeOutcome {
    /// The outcome of a node that needs no restart.
    pub fn new(node: &NodeStatus, reason: impl Into<String>) -> Self {
        Self { id: node.id, name: node.name.clone(), reason: reason.into(), needs_restart: Vec::new() }
    }
}

/// Checks that a node is healthy and, if it is among these nodes, that it can be restarted without a loss.
#[derive(Serialize, Deserialize)]
pub struct CheckRestart(pub Vec<NodeId>);

impl Step for CheckRestart {
    const NAME: &'static str = "restart/check";
    const ROLE: Role = Role::Operator;

    type Reply = ();
}

/// Has a node hand over its state, and run its binary again.
#[derive(Serialize, Deserialize)]
pub struct BeginRestart;

impl Step for BeginRestart {
    const NAME: &'static str = "restart/begin";
    const ROLE: Role = Role::Operator;

    type Reply = ();
}

operation! {
    /// Do one round of a rebalance.
    ///
    /// Repeat it every second until `state` is `even` or `returning`.
    pub struct Rebalance {}
    route = Route::post("/api/v1/cluster/rebalance", Role::Operator)
        .returns(200, "The round is done.")
        .errors(&[(409, "A node is unreachable, or runs an earlier release.")]);
    body = RebalanceRound;
    reply = RebalanceProgress;
}

/// One round of a rebalance.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RebalanceOrder)]
pub struct RebalanceRound {
    /// Any number that is the same in all rounds of one rebalance.
    #[serde(default)]
    pub run: u32,
    /// The most clients to disconnect in this round, and the most offline sessions to move; 500 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub rate: Option<u32>,
    /// Whether to move nothing, and count the clients that would be affected.
    #[serde(default)]
    pub dry_run: bool,
}

/// The nodes before the moves of a round.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RebalanceProgress {
    /// `even`; `moving`; `waiting` for disconnected clients; or `returning`, if they keep coming back to one node.
    pub state: String,
    /// The name of that node.
    pub returning_to: Option<String>,
    /// The clients that were disconnected, and are not connected again.
    pub in_transit: usize,
    /// The nodes that are ready.
    pub nodes: Vec<RebalancedNode>,
}

/// One node in a rebalance.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RebalancedNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// Its connected clients.
    pub connections: usize,
    /// Those above its share.
    pub surplus: usize,
    /// Its offline sessions.
    pub offline: usize,
    /// Those above its share.
    pub offline_surplus: usize,
    /// The clients that this rebalance has disconnected there.
    pub moved: usize,
    /// Those of them that have come back.
    pub returned: usize,
    /// In a dry run, the clients with a Will among those that would be disconnected.
    pub wills: usize,
    /// In a dry run, those whose session would end.
    pub clean_sessions: usize,
}

/// Counts a node's clients for this run of a rebalance. The reply is `None` if the node takes no clients now.
#[derive(Serialize, Deserialize)]
pub struct GetClientLoad(pub Option<u64>);

impl Step for GetClientLoad {
    const NAME: &'static str = "rebalance/load";
    const ROLE: Role = Role::Operator;

    type Reply = Option<ClientLoad>;
}

/// Finds the effect of disconnecting this many of a node's clients.
#[derive(Serialize, Deserialize)]
pub struct PreviewRebalance(pub usize);

impl Step for PreviewRebalance {
    const NAME: &'static str = "rebalance/preview";
    const ROLE: Role = Role::Operator;

    type Reply = AffectedClients;
}

/// Has a node make its moves of one round.
#[derive(Serialize, Deserialize)]
pub struct MoveClients(pub RebalanceMoves);

impl Step for MoveClients {
    const NAME: &'static str = "rebalance/move";
    const ROLE: Role = Role::Operator;

    type Reply = ();
}
