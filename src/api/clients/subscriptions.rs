//! The list of subscriptions, and changes to those of one client.

use flockmq_broker::SubscriptionListing;
use flockmq_cluster::NodeId;
use flockmq_runtime::net::ask::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::pages::{Rows, merge_pages};
use crate::parameters::{Paging, Targets};
use crate::raw::Raw;
use crate::route::{Role, Route};

operation! {
    /// List the subscriptions.
    ///
    /// A pattern is a part of the text or, if it has `*` (any text) or `?` (any character), the whole text.
    #[derive(Default)]
    pub struct ListSubscriptions {
        pub targets: Targets,
        pub paging: Paging,
        /// A pattern for the client ID.
        #[schema(max_length = 256, min_length = 1)]
        pub client: Option<String>,
        /// A pattern for the text of the topic filter.
        #[schema(max_length = 256, min_length = 1)]
        pub filter: Option<String>,
        /// Selects the subscriptions that match this topic name.
        pub topic: Option<String>,
        /// Selects the shared subscriptions of this group.
        pub share: Option<String>,
    }
    route = Route::get("/api/v1/subscriptions", Role::Viewer)
        .returns(200, "One page.");
    reply = SubscriptionPage;
}

impl FanOut for ListSubscriptions {
    const ABILITY: Option<&'static str> = None;
}

impl Merge for ListSubscriptions {
    fn merge(&self, mut gathered: Gathered<SubscriptionPage>) -> Result<SubscriptionPage, ApiError> {
        let pages =
            gathered.take_replies().map(|page| Rows { rows: page.subscriptions, next: page.next }).collect();
        let Rows { rows, next } = merge_pages(pages, SubscriptionRow::key, self.paging.rows_max());
        let unreachable = gathered.unreachable();
        Ok(SubscriptionPage { id: gathered.id, name: gathered.name, subscriptions: rows, next, unreachable })
    }
}

/// A page of subscriptions.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SubscriptionPage {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The subscriptions, sorted by Client Identifier and then by filter.
    #[schema(value_type = Vec<SubscriptionRow>)]
    pub subscriptions: Vec<Raw<SubscriptionRow>>,
    /// The `after` of the next page; `None` on the last page.
    #[schema(required)]
    pub next: Option<String>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// A subscription and its node.
#[derive(Serialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct SubscriptionRow {
    /// The name of the node that has it.
    pub node: String,
    /// The id of that node.
    pub node_id: NodeId,
    #[serde(flatten)]
    pub row: SubscriptionListing,
}

impl SubscriptionRow {
    /// A row's sort key, which is also the broker's.
    #[must_use]
    pub fn key(row: &Raw<Self>) -> String {
        format!("{}\0{}", row.text("client"), row.text("filter"))
    }
}

operation! {
    /// Subscribe a connected client, within its own rights and limits.
    pub struct AddSubscription {
        /// The Client Identifier.
        #[schema(example = "meter-7")]
        pub id: String,
        pub targets: Targets,
    }
    route = Route::post("/api/v1/clients/{id}/subscriptions", Role::Operator)
        .returns(200, "The client has the subscription.")
        .errors(&[
            (404, "No node has such a client."),
            (409, "The client is offline or moving, or is not allowed the subscription."),
            (502, "No client was found, and a node did not respond."),
        ]);
    body = NewSubscription;
    reply = SubscriptionChanged;
}

impl FanOut for AddSubscription {
    const ABILITY: Option<&'static str> = None;
}

impl Merge for AddSubscription {
    fn merge(&self, gathered: Gathered<SubscriptionChanged>) -> Result<SubscriptionChanged, ApiError> {
        merge_change(gathered, &format!("client {:?}", self.id))
    }
}

/// The subscription to add.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = SubscriptionOrder)]
pub struct NewSubscription {
    /// The Topic Filter as the client would write it. Its mountpoint applies, and `[[rewrite]]` does not.
    #[schema(min_length = 1, example = "lights/#")]
    pub filter: String,
    /// The greatest QoS to deliver with; 0 by default.
    #[serde(default)]
    #[schema(maximum = 2)]
    pub qos: u8,
}

operation! {
    /// Remove a subscription of a client that is connected or offline.
    pub struct RemoveSubscription {
        /// The Client Identifier.
        #[schema(example = "meter-7")]
        pub id: String,
        pub targets: Targets,
        /// The filter as `/api/v1/subscriptions` lists it.
        #[schema(min_length = 1)]
        pub filter: String,
    }
    route = Route::delete("/api/v1/clients/{id}/subscriptions", Role::Operator)
        .returns(200, "The subscription is removed.")
        .errors(&[
            (404, "No node has such a subscription."),
            (409, "The session is moving, or its node is not ready."),
            (502, "No subscription was found, and a node did not respond."),
        ]);
    reply = SubscriptionChanged;
}

impl FanOut for RemoveSubscription {
    const ABILITY: Option<&'static str> = None;
}

impl Merge for RemoveSubscription {
    fn merge(&self, gathered: Gathered<SubscriptionChanged>) -> Result<SubscriptionChanged, ApiError> {
        merge_change(gathered, &format!("subscription {:?} of client {:?}", self.filter, self.id))
    }
}

/// The outcome of adding or removing a subscription.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SubscriptionChanged {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The names of the nodes at which a session was changed.
    pub changed: Vec<String>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

fn merge_change(
    mut gathered: Gathered<SubscriptionChanged>,
    object: &str,
) -> Result<SubscriptionChanged, ApiError> {
    // A peer that has the client but cannot change its subscription knows the real reason.
    let conflict = gathered.failures.iter().find_map(|failure| failure.refusal_with(StatusCode::CONFLICT));
    if let Some(conflict) = conflict.filter(|_| gathered.parts.is_empty()) {
        return Err(conflict.clone());
    }
    gathered.require_found(object)?;
    let changed = gathered.take_replies().flat_map(|reply| reply.changed).collect();
    let unreachable = gathered.unreachable();
    Ok(SubscriptionChanged { id: gathered.id, name: gathered.name, changed, unreachable })
}
