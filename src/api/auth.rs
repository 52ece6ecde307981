//! The auth sources: their state, trials of a login, and the refresh of their caches.

use std::net::IpAddr;

use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::Targets;
use crate::raw::Raw;
use crate::route::{Role, Route};

operation! {
    /// Show the auth sources of all nodes.
    #[derive(Default)]
    pub struct GetAuthStatus {
        pub targets: Targets,
    }
    route = Route::get("/api/v1/auth/status", Role::Viewer)
        .returns(200, "Each source with its state.");
    reply = AuthStatus;
}

impl FanOut for GetAuthStatus {
    const ABILITY: Option<&'static str> = Some("have auth sources");
}

impl Merge for GetAuthStatus {
    fn merge(&self, mut gathered: Gathered<AuthStatus>) -> Result<AuthStatus, ApiError> {
        let nodes = gathered.take_node_rows(|reply| reply.nodes);
        Ok(AuthStatus { nodes, unreachable: gathered.unreachable() })
    }
}

/// The auth sources of the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct AuthStatus {
    /// The sources of each node.
    #[schema(value_type = Vec<SourcesOfNode>)]
    pub nodes: Vec<Raw<SourcesOfNode>>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// The auth sources of one node.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SourcesOfNode {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: NodeId,
    /// Its sources, in the order in which they are queried.
    pub sources: Vec<SourceReport>,
}

/// The condition of one auth source.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SourceReport {
    /// The source's name.
    pub name: String,
    /// Its type, such as `http`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Its server or file.
    pub location: String,
    /// `up`, `failing`, `down` after five failures in a row, or `unused` before the first request.
    pub state: String,
    /// The cause of its last failure or unusable response.
    pub last_error: Option<String>,
    /// Seconds since then.
    pub last_error_seconds_ago: Option<u64>,
    /// Requests that wait for it.
    pub pending: usize,
    /// Its responses in the cache.
    pub cached: usize,
    /// Requests that it has allowed.
    pub allowed: u64,
    /// Requests that it has denied.
    pub denied: u64,
    /// Requests that it has left to the next source.
    pub ignored: u64,
    /// Requests without a usable response.
    pub failed: u64,
}

operation! {
    /// Try a login and an action on this node, and name the source and the rule that decide.
    ///
    /// The trial uses the caches as a client would. It opens no session.
    pub struct TryLogin {}
    route = Route::post("/api/v1/auth/try", Role::Operator)
        .returns(200, "The decisions, including refusals.")
        .errors(&[(409, "The node has no listeners.")]);
    body = AuthTrial;
    reply = TrialOutcome;
}

/// A login to try, and an action of that client.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthTrial {
    /// The User Name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The password or the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Whether the client logs in by a certificate whose Common Name is `user`. The password is then ignored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub certificate: bool,
    /// The Client Identifier; `auth-try` if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The client's IP address; 127.0.0.1 if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "192.0.2.7")]
    pub address: Option<IpAddr>,
    /// The name of the client's listener; the first one if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// The topic or filter of the action as rules see it: after rewrites, and without a prefix such as `$share`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// `publish` or `subscribe`; if omitted, `publish` unless the topic has a wildcard.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = "publish")]
    pub action: Option<String>,
    /// The QoS of the action.
    #[serde(default)]
    #[schema(maximum = 2)]
    pub qos: u8,
    /// The RETAIN flag of a publish.
    #[serde(default)]
    pub retain: bool,
}

/// The decisions on a login and an action.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TrialOutcome {
    /// `allow`, `deny`, or `error` if a source has failed.
    pub login: String,
    /// The source that has decided or failed; `local` for the node's own users and settings.
    pub source: Option<String>,
    /// The cause of a refusal or a failure.
    pub cause: Option<String>,
    /// The user as the source spells it; null for a client without a name.
    pub user: Option<String>,
    /// The user's groups.
    pub groups: Vec<String>,
    /// Whether everything is allowed that no local rule denies.
    pub superuser: bool,
    /// Seconds until the connection would be closed.
    pub seconds_left: Option<u64>,
    /// The rules from the sources in their order, each with its source and number.
    pub rules: Vec<String>,
    /// The decision on the action, if there is one and the login is allowed.
    pub access: Option<TrialAccess>,
}

/// The decision on an action.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TrialAccess {
    /// `publish` or `subscribe`.
    pub action: String,
    /// `allow`, `deny`, or `error` if a source has failed.
    pub result: String,
    /// The rule, source or setting that has decided, or the failure.
    pub by: String,
}

operation! {
    /// Empty the caches of the auth sources on all nodes, and fetch the rights of connected clients again.
    pub struct RefreshAuth {
        pub targets: Targets,
    }
    route = Route::post("/api/v1/auth/refresh", Role::Operator)
        .returns(200, "The outcome on each node.")
        .errors(&[(409, "The node has no listeners.")]);
    body = AuthRefresh;
    reply = AuthRefreshed;
}

impl FanOut for RefreshAuth {
    const ABILITY: Option<&'static str> = Some("refresh auth sources");
}

impl Merge for RefreshAuth {
    fn merge(&self, mut gathered: Gathered<AuthRefreshed>) -> Result<AuthRefreshed, ApiError> {
        let nodes = gathered.take_node_rows(|reply| reply.nodes);
        Ok(AuthRefreshed { nodes, unreachable: gathered.unreachable() })
    }
}

/// The extent of a refresh.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthRefresh {
    /// Only this user; all users if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The outcome of a refresh.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct AuthRefreshed {
    /// The nodes that have emptied their caches.
    #[schema(value_type = Vec<RefreshOfNode>)]
    pub nodes: Vec<Raw<RefreshOfNode>>,
    /// The nodes that have not.
    pub unreachable: Vec<Unreachable>,
}

/// The outcome of a refresh on one node.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RefreshOfNode {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: NodeId,
    /// The connected clients whose rights were fetched again; null if that goes on after 2 s.
    pub clients: Option<usize>,
    /// Those among them that keep their earlier rights because a source has failed; null as for `clients`.
    pub failed: Option<usize>,
}
