//! One client, at whichever node it is.

pub mod history;
pub mod listings;
pub mod search;
pub mod subscriptions;

use flockmq_broker::SessionDetails;
use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use self::listings::SessionRow;
use crate::error::{ApiError, Trouble};
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::{PayloadBytes, Targets};
use crate::raw::Raw;
use crate::route::{Role, Route};

operation! {
    /// Find one client's session, with or without a connection.
    pub struct FindClient {
        /// The Client Identifier.
        #[schema(example = "meter-7")]
        pub id: String,
        pub targets: Targets,
    }
    route = Route::get("/api/v1/clients/{id}", Role::Viewer)
        .returns(200, "The session.")
        .errors(&[
            (404, "No node has such a session."),
            (502, "No session was found, and a node did not respond."),
        ]);
    reply = ClientFound;
}

impl FanOut for FindClient {
    const ABILITY: Option<&'static str> = None;
}

impl Merge for FindClient {
    fn merge(&self, mut gathered: Gathered<ClientFound>) -> Result<ClientFound, ApiError> {
        gathered.require_found(&format!("client {:?}", self.id))?;
        let mut clients = Vec::new();
        let mut troubles = gathered.troubles();
        for found in gathered.take_replies() {
            clients.extend(found.clients);
            troubles.extend(found.troubles.into_iter().flatten());
        }
        let troubles = (!troubles.is_empty()).then_some(troubles);
        let unreachable = gathered.unreachable();
        Ok(ClientFound { id: gathered.id, name: gathered.name, clients, troubles, unreachable })
    }
}

/// One client.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientFound {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// One session, or more while several nodes have a session of that name.
    #[schema(value_type = Vec<SessionRow>)]
    pub clients: Vec<Raw<SessionRow>>,
    /// The client's latest incident on each node that has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, value_type = Option<Vec<Trouble>>)]
    pub troubles: Option<Vec<Raw<Trouble>>>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

operation! {
    /// Get a client's counters, dropped messages and Will.
    pub struct GetClientDetails {
        /// The Client Identifier.
        #[schema(example = "meter-7")]
        pub id: String,
        pub targets: Targets,
        /// Bytes of the Will's payload to include. The caller needs permission to make changes.
        pub payload: Option<PayloadBytes>,
    }
    route = Route::get("/api/v1/clients/{id}/details", Role::Viewer)
        .returns(200, "The details; no row for an unknown client.");
    reply = ClientDetails;
}

impl FanOut for GetClientDetails {
    const ABILITY: Option<&'static str> = Some("count by client");
}

impl Merge for GetClientDetails {
    fn merge(&self, mut gathered: Gathered<ClientDetails>) -> Result<ClientDetails, ApiError> {
        let nodes = gathered.take_node_rows(|reply| reply.nodes);
        Ok(ClientDetails { nodes, unreachable: gathered.unreachable() })
    }
}

/// The counters and the Will of one client.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientDetails {
    /// One row for each node that has a session of the client.
    #[schema(value_type = Vec<ClientDetailsRow>)]
    pub nodes: Vec<Raw<ClientDetailsRow>>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// The counters and the Will of one session.
#[derive(Serialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct ClientDetailsRow {
    /// The name of the node that has the session.
    pub node: String,
    /// The id of that node.
    pub node_id: NodeId,
    #[serde(flatten)]
    pub details: SessionDetails,
}

operation! {
    /// Disconnect a client.
    pub struct KickClient {
        /// The Client Identifier.
        #[schema(example = "meter-7")]
        pub id: String,
        pub targets: Targets,
        /// Whether to delete the client's session too.
        pub session: Option<bool>,
    }
    route = Route::delete("/api/v1/clients/{id}", Role::Operator)
        .returns(200, "The client is disconnected.")
        .errors(&[
            (404, "No node has such a client."),
            (502, "No client was found, and a node did not respond."),
        ]);
    reply = ClientKicked;
}

impl FanOut for KickClient {
    const ABILITY: Option<&'static str> = None;
}

impl Merge for KickClient {
    fn merge(&self, mut gathered: Gathered<ClientKicked>) -> Result<ClientKicked, ApiError> {
        gathered.require_found(&format!("client {:?}", self.id))?;
        let kicked = gathered.take_replies().flat_map(|reply| reply.kicked).collect();
        let unreachable = gathered.unreachable();
        Ok(ClientKicked { id: gathered.id, name: gathered.name, kicked, unreachable })
    }
}

/// The outcome of disconnecting a client.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientKicked {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// One entry for each node that had the client.
    #[schema(value_type = Vec<ClientKick>)]
    pub kicked: Vec<Raw<ClientKick>>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// A client that one node has disconnected.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientKick {
    /// The Client Identifier.
    pub client: String,
    /// The name of the node that has it.
    pub node: String,
    /// The id of that node.
    pub node_id: NodeId,
    /// Whether the client had a connection.
    pub was_connected: bool,
    /// Whether its session has ended.
    pub session_ended: bool,
}
