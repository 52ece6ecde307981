//! Bans. They are replicated to every node, so one node replies for the cluster.

use flockmq_broker::BanListing;
use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::operation;
use crate::route::{Role, Route};

operation! {
    /// List the bans.
    pub struct ListBans {}
    route = Route::get("/api/v1/bans", Role::Viewer)
        .returns(200, "All bans.");
    reply = BanList;
}

/// The bans of the cluster.
#[derive(Serialize, ToSchema)]
pub struct BanList {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The bans in effect.
    pub bans: Vec<BanListing>,
}

operation! {
    /// Ban a client, user or address on all nodes.
    pub struct AddBan {}
    route = Route::post("/api/v1/bans", Role::Operator)
        .returns(200, "The ban is in effect.")
        .errors(&[(507, "The table of bans is full.")]);
    body = NewBan;
    reply = BanAdded;
}

/// A new ban.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BanOrder)]
pub struct NewBan {
    /// The target: `client:ID`, `user:NAME`, `address:IP` or `address:NETWORK/BITS`, `client-of:USER:ID` or
    /// `client-at:IP:ID`.
    #[schema(example = "client:meter-7", pattern = "^(client|user|address|client-of|client-at):")]
    pub who: String,
    /// The duration. Without it the ban is permanent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub seconds: Option<u64>,
    /// A note for operators, of at most 1,024 bytes.
    #[serde(default)]
    #[schema(max_length = 1024)]
    pub reason: String,
}

/// A ban that is in effect.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct BanAdded {
    /// The target, in its normal form.
    pub banned: String,
    /// The clients that this node has disconnected. Each other node disconnects its own.
    pub disconnected: usize,
}

operation! {
    /// Lift a ban on all nodes.
    pub struct LiftBan {
        /// The target of the ban.
        #[schema(example = "client:meter-7")]
        pub who: String,
    }
    route = Route::delete("/api/v1/bans", Role::Operator)
        .returns(200, "The ban is lifted.")
        .errors(&[(404, "There is no such ban.")]);
    reply = BanLifted;
}

/// A ban that has ended.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct BanLifted {
    /// The target, in its normal form.
    pub lifted: String,
}
