//! Changes to the members of the cluster.

use flockmq_cluster::NodeName;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::operation;
use crate::route::{Role, Route};

operation! {
    /// Join the cluster of another node.
    pub struct JoinCluster {}
    route = Route::post("/api/v1/cluster/join", Role::Operator)
        .returns(200, "The nodes are in one cluster.")
        .errors(&[
            (409, "This node is standalone, is forgotten, or has no room for another peer."),
            (502, "The other node cannot be reached, or refuses this one."),
            (503, "This node had been removed, and restarts in order to join. Repeat the request."),
        ]);
    body = JoinTarget;
    reply = JoinedNode;
}

/// The node to join.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = JoinOrder)]
pub struct JoinTarget {
    /// `host:port` of that node's cluster port.
    pub address: String,
}

/// A node whose cluster this node has joined.
#[derive(Serialize, ToSchema)]
pub struct JoinedNode {
    /// The node.
    pub joined: NodeName,
}

operation! {
    /// Invite a new node.
    pub struct InviteNode {}
    route = Route::post("/api/v1/cluster/invitations", Role::Operator)
        .returns(200, "A command line that works once.")
        .errors(&[(409, "This node is standalone, or its settings cannot be copied.")]);
    body = InvitationRequest;
    reply = IssuedInvitation;
}

/// The invitation to make.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = InvitationOrder)]
pub struct InvitationRequest {
    /// The time for which it is valid: 1 to 86,400, and 900 if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u64>,
}

/// An invitation for one new node.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct IssuedInvitation {
    /// The invitation's name in the audit log.
    pub id: String,
    /// The line for a POSIX shell. Its holder can join the cluster.
    pub command: String,
    /// The words of that line, without quoting.
    pub arguments: Vec<String>,
    /// The end of its validity, in Unix milliseconds.
    pub expires_ms: u64,
    /// Sentences about settings that the new node does not get.
    pub notes: Vec<String>,
}

operation! {
    /// Forget a node that will not return.
    pub struct ForgetNode {}
    route = Route::post("/api/v1/cluster/forget", Role::Operator)
        .returns(200, "The node is forgotten.")
        .errors(&[
            (404, "The node is unknown."),
            (409, "The name is ambiguous, the node is alive or is this one, or this node is standalone \
                   or waits for a majority."),
        ]);
    body = NodeToForget;
    reply = ForgottenNode;
}

/// The node to forget.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ForgetOrder)]
pub struct NodeToForget {
    /// The node's name, id or short id.
    pub node: String,
    /// Whether to forget the node although it is alive, or to remove it although this node reaches no majority.
    #[serde(default)]
    pub force: bool,
}

/// A node that the cluster has forgotten.
#[derive(Serialize, ToSchema)]
pub struct ForgottenNode {
    /// The node.
    pub forgotten: NodeName,
}

operation! {
    /// Forget a node, and refuse it until it is joined or invited again.
    pub struct RemoveNode {}
    route = Route::post("/api/v1/cluster/remove", Role::Operator)
        .returns(200, "The node is removed.")
        .errors(&[
            (404, "The node is unknown."),
            (409, "The name is ambiguous, the node is alive, is this one or runs an older release, or \
                   this node is standalone or reaches no majority."),
        ]);
    body = NodeToForget;
    reply = RemovedNode;
}

/// A node that the cluster has removed.
#[derive(Serialize, ToSchema)]
pub struct RemovedNode {
    /// The node.
    pub removed: NodeName,
}

operation! {
    /// Make this node serve without a majority.
    ///
    /// Ends its `cluster.minority_wait`. If the other nodes are running, messages can be lost or duplicated as in a partition.
    pub struct ServeAlone {}
    route = Route::post("/api/v1/cluster/serve-alone", Role::Operator)
        .returns(200, "The node serves alone until it reaches a majority again.")
        .errors(&[(409, "This node is standalone, does not wait for a majority, or needs a Raft lease.")]);
    reply = ServingNode;
}

/// A node that has stopped waiting for a majority.
#[derive(Serialize, ToSchema)]
pub struct ServingNode {
    /// The node.
    pub serving: NodeName,
}

operation! {
    /// Make this node leave the cluster and stop.
    pub struct LeaveCluster {}
    route = Route::post("/api/v1/cluster/leave", Role::Operator)
        .returns(202, "The node has started to leave.")
        .errors(&[(409, "This node is standalone.")]);
    reply = LeavingNode;
}

/// A node that is about to leave.
#[derive(Serialize, ToSchema)]
pub struct LeavingNode {
    /// The node.
    pub leaving: NodeName,
}
