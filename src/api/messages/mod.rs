//! The fate of past messages, from the black boxes of all nodes, and one node's ledger.

pub mod explain;
pub mod live;
pub mod publish;

use std::collections::BTreeMap;

use flockmq_cluster::NodeId;
use flockmq_runtime::black_box::records::NodeRecords;
use flockmq_runtime::black_box::verdict::MessageVerdict;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::gathered::{FanOut, Unreachable};
use crate::operation::operation;
use crate::parameters::{Limit, Targets};
use crate::route::{Role, Route};

operation! {
    /// List the last messages with their fates.
    ///
    /// The messages come from the black boxes of all nodes, newest first. A page can be short and still have a `next`.
    #[derive(Default)]
    pub struct ListMessages {
        /// A topic filter that the topic matches.
        pub topic: Option<String>,
        /// The publisher's client ID.
        pub publisher: Option<String>,
        /// A prefix of the payload; for operators only.
        pub payload: Option<String>,
        /// Only messages with a delivery to this client. Excludes the three parameters above.
        pub subscriber: Option<String>,
        /// The only subscriber to show.
        pub client: Option<String>,
        /// The size of a page; 20 by default.
        pub limit: Option<Limit<1000>>,
        /// The `next` of the previous page.
        pub after: Option<String>,
    }
    route = Route::get("/api/v1/messages", Role::Viewer)
        .returns(200, "One page.");
    reply = MessageList;
}

operation! {
    /// Show the fate of one message.
    ///
    /// The response says for each subscriber at each node whether the message is delivered, waits or was dropped.
    pub struct GetMessage {
        /// The id of the message.
        #[schema(pattern = "^[0-9a-fA-F]{14}$")]
        pub id: String,
        /// The only subscriber to show.
        pub client: Option<String>,
    }
    route = Route::get("/api/v1/messages/{id}", Role::Viewer)
        .returns(200, "A list of this one message.")
        .errors(&[(404, "No responding node has a record of the message.")]);
    reply = MessageList;
}

/// Messages and their fates.
#[derive(Serialize, ToSchema)]
pub struct MessageList {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of that node.
    pub name: String,
    /// The messages, newest first.
    pub messages: Vec<MessageVerdict>,
    /// The `after` of the next page; null on the last one.
    pub next: Option<String>,
    /// The nodes that answered.
    pub recorders: Vec<RecordingNode>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// The time range of one node's message records.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Recorder)]
pub struct RecordingNode {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: String,
    /// Whether the node records.
    pub enabled: bool,
    /// The time since which the node has all records, in milliseconds since 1970.
    pub since_ms: Option<f64>,
}

operation! {
    /// Read this node's message records.
    ///
    /// Nodes call this on each other to serve `/api/v1/messages`. Without `ids`, the response is the result of a search.
    #[derive(Default)]
    pub struct ReadBlackBox {
        pub targets: Targets,
        /// Comma-separated message ids.
        pub ids: Option<String>,
        /// With `ids`: the only client whose deliveries are wanted.
        pub client: Option<String>,
        /// As for `/api/v1/messages`.
        pub topic: Option<String>,
        /// As for `/api/v1/messages`.
        pub publisher: Option<String>,
        /// As for `/api/v1/messages`.
        pub payload: Option<String>,
        /// As for `/api/v1/messages`.
        pub subscriber: Option<String>,
        /// As for `/api/v1/messages`.
        pub limit: Option<Limit<1000>>,
        /// As for `/api/v1/messages`.
        pub after: Option<String>,
    }
    route = Route::get("/api/v1/black-box", Role::Viewer)
        .returns(200, "The records.");
    reply = NodeRecords;
}

impl FanOut for ReadBlackBox {
    const ABILITY: Option<&'static str> = Some("record messages");
}

operation! {
    /// Get this node's message ledger.
    pub struct GetLedger {}
    route = Route::get("/api/v1/ledger", Role::Viewer)
        .returns(200, "The ledger.");
    reply = LedgerReport;
}

/// One node's account of its deliveries since its start.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LedgerReport {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// Whether every delivery is accounted for.
    pub balances: bool,
    /// Missing or surplus deliveries; 0 unless there is a bug.
    pub difference: i64,
    /// The messages that have arrived.
    pub received: LedgerReceived,
    /// Copies sent to peers.
    pub forwarded: u64,
    /// Dropped deliveries, by reason.
    pub dropped: BTreeMap<String, u64>,
    /// The places where deliveries wait.
    pub places: Vec<LedgerPlace>,
}

/// The messages that have arrived at a node.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LedgerReceived {
    /// Messages from its clients.
    pub clients: u64,
    /// Messages from its peers.
    pub peers: u64,
}

/// The account of one place where deliveries wait.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LedgerPlace {
    /// The name of the place.
    pub place: String,
    /// Copies that entered, by way.
    pub came: BTreeMap<String, u64>,
    /// Copies that left, by way.
    pub left: BTreeMap<String, u64>,
    /// Copies currently held.
    pub held: i64,
    /// Missing or surplus deliveries.
    pub difference: i64,
}
