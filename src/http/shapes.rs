//! The schemas of responses that are merged from several nodes.
//!
//! A peer may run a later release, so its rows are passed on as untyped JSON and these types are never built.
//! `tests/flock/http_api/openapi.rs` compares them with real responses.

#![allow(dead_code, reason = "the types only describe JSON")]

use flockmq_broker::{RetainedListing, SessionListing, SubscriptionListing};
use flockmq_cluster::{CopiesStatus, NodeId, RouteListing};
use utoipa::ToSchema;

use super::configuration::Setting;
use super::flock::Unreachable;

/// A refused or failed request.
#[derive(ToSchema)]
#[schema(as = Error)]
pub(super) struct ErrorBody {
    /// The reason, as a sentence.
    error: String,
    /// `true` in a 404 for a client or message that no node has.
    #[schema(nullable = false)]
    unknown: Option<bool>,
    /// The client's latest incident on each node that has one.
    #[schema(nullable = false)]
    troubles: Option<Vec<Trouble>>,
    /// The nodes that did not respond, in a 502.
    #[schema(nullable = false)]
    unreachable: Option<Vec<Unreachable>>,
}

/// A client's latest incident on one node, such as a refusal.
#[derive(ToSchema)]
pub(super) struct Trouble {
    /// The name of the node that has it.
    node: String,
    /// The id of that node.
    node_id: NodeId,
    /// The kind of incident, such as `refused` or `cut off`.
    kind: String,
    /// A short name for the reason.
    reason: String,
    /// Further details; may be empty.
    detail: String,
    /// Advice for the operator; may be empty.
    remedy: String,
    /// The User Name that the client gave.
    user: Option<String>,
    /// The client's address then.
    address: Option<String>,
    /// The age of the incident.
    seconds_ago: u64,
    /// The incident and its remedy as a sentence.
    text: String,
}

/// A session and its node.
#[derive(ToSchema)]
pub(super) struct SessionRow {
    /// The name of the node that has it.
    node: String,
    /// The id of that node.
    node_id: NodeId,
    /// The replicas of that node's sessions; only for a single persistent session that has standbys.
    #[schema(nullable = false)]
    copies: Option<CopiesStatus>,
    /// Its rates; only in a sorted list.
    #[schema(nullable = false)]
    traffic: Option<flockmq_broker::ClientTraffic>,
    #[serde(flatten)]
    row: SessionListing,
}

/// A page of connected clients.
#[derive(ToSchema)]
pub(super) struct ClientPage {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The sessions that have a connection, sorted by Client Identifier.
    clients: Vec<SessionRow>,
    /// The `after` of the next page; `None` on the last page.
    #[schema(required)]
    next: Option<String>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// A page of sessions.
#[derive(ToSchema)]
pub(super) struct SessionPage {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The sessions, sorted by Client Identifier.
    sessions: Vec<SessionRow>,
    /// The `after` of the next page; `None` on the last page.
    #[schema(required)]
    next: Option<String>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// One client.
#[derive(ToSchema)]
pub(super) struct ClientFound {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// One session, or more while several nodes have a session of that name.
    clients: Vec<SessionRow>,
    /// The client's latest incident on each node that has one.
    #[schema(nullable = false)]
    troubles: Option<Vec<Trouble>>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The outcome of adding or removing a subscription.
#[derive(ToSchema)]
pub(super) struct SubscriptionChanged {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The names of the nodes at which a session was changed.
    changed: Vec<String>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The outcome of disconnecting a client.
#[derive(ToSchema)]
pub(super) struct ClientKicked {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// One entry for each node that had the client.
    kicked: Vec<ClientKick>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// A client that one node has disconnected.
#[derive(ToSchema)]
pub(super) struct ClientKick {
    /// The Client Identifier.
    client: String,
    /// The name of the node that has it.
    node: String,
    /// The id of that node.
    node_id: NodeId,
    /// Whether the client had a connection.
    was_connected: bool,
    /// Whether its session has ended.
    session_ended: bool,
}

/// A subscription and its node.
#[derive(ToSchema)]
pub(super) struct SubscriptionRow {
    /// The name of the node that has it.
    node: String,
    /// The id of that node.
    node_id: NodeId,
    #[serde(flatten)]
    row: SubscriptionListing,
}

/// A page of subscriptions.
#[derive(ToSchema)]
pub(super) struct SubscriptionPage {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The subscriptions, sorted by Client Identifier and then by filter.
    subscriptions: Vec<SubscriptionRow>,
    /// The `after` of the next page; `None` on the last page.
    #[schema(required)]
    next: Option<String>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// A retained message and its nodes.
#[derive(ToSchema)]
pub(super) struct RetainedRow {
    /// The names of all nodes with this message; absent with `scope=node`.
    #[schema(nullable = false)]
    nodes: Option<Vec<String>>,
    /// The name of the node, with `scope=node`.
    #[schema(nullable = false)]
    node: Option<String>,
    /// The id of the node, with `scope=node`.
    #[schema(nullable = false)]
    node_id: Option<NodeId>,
    #[serde(flatten)]
    row: RetainedListing,
}

/// A page of retained messages.
#[derive(ToSchema)]
pub(super) struct RetainedPage {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The messages, sorted by topic.
    retained: Vec<RetainedRow>,
    /// The `after` of the next page; `None` on the last page.
    #[schema(required)]
    next: Option<String>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The outcome of removing a retained message.
#[derive(ToSchema)]
pub(super) struct RetainedRemoved {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The names of the nodes that have removed it.
    removed: Vec<String>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The configuration of the nodes.
#[derive(ToSchema)]
pub(super) struct ConfigurationList {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// One entry for each node that answered.
    nodes: Vec<NodeConfiguration>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The configuration in effect on one node.
#[derive(ToSchema)]
pub(super) struct NodeConfiguration {
    /// The name of the node that has it.
    node: String,
    /// The id of that node.
    node_id: NodeId,
    /// The keys and their values.
    settings: Vec<Setting>,
    /// Keys that have changed and are read at the next start only.
    needs_restart: Vec<String>,
    /// Whether its hidden values were compared with those of the other nodes. A node of 0.3.0 cannot take part.
    secrets_compared: bool,
}

/// The route table, or one page of it.
#[derive(ToSchema)]
pub(super) struct RouteTable {
    /// The routes.
    routes: Vec<RouteListing>,
    /// The `after` of the next page; `None` on the last page, and absent from the whole table.
    next: Option<String>,
}
