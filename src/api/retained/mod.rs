//! Retained messages: their list, and their removal.

pub mod tree;

use flockmq_broker::RetainedListing;
use flockmq_cluster::NodeId;
use flockmq_mqtt::sorting::SortCold as _;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::pages::{Rows, merge_pages};
use crate::parameters::{Paging, PayloadBytes, Targets};
use crate::raw::Raw;
use crate::route::{Role, Route};

operation! {
    /// List the retained messages.
    #[derive(Default)]
    pub struct ListRetained {
        pub targets: Targets,
        pub paging: Paging,
        /// A topic filter; `#` by default.
        pub filter: Option<String>,
        /// Bytes of each payload to include. The caller needs permission to make changes.
        pub payload: Option<PayloadBytes>,
    }
    route = Route::get("/api/v1/retained", Role::Viewer)
        .returns(200, "One page.");
    reply = RetainedPage;
}

impl FanOut for ListRetained {
    const ABILITY: Option<&'static str> = None;
}

impl Merge for ListRetained {
    fn merge(&self, mut gathered: Gathered<RetainedPage>) -> Result<RetainedPage, ApiError> {
        let pages =
            gathered.take_replies().map(|page| Rows { rows: page.retained, next: page.next }).collect();
        let Rows { rows, next } =
            merge_pages(pages, |row| row.text("topic").to_owned(), self.paging.rows_max());
        let retained = if gathered.is_cluster_wide { join_equal_messages(rows) } else { rows };
        let unreachable = gathered.unreachable();
        Ok(RetainedPage { id: gathered.id, name: gathered.name, retained, next, unreachable })
    }
}

/// Makes one row of the rows of all nodes that have the same message for a topic. The rows must be sorted by topic.
fn join_equal_messages(rows: Vec<Raw<RetainedRow>>) -> Vec<Raw<RetainedRow>> {
    const COMPARED: [&str; 5] = ["qos", "payload_bytes", "publisher", "payload", "payload_base64"];
    let mut joined: Vec<(Raw<RetainedRow>, Vec<String>)> = Vec::new();
    for mut row in rows {
        let node = row.text("node").to_owned();
        let mut same_topic =
            joined.iter_mut().rev().take_while(|(known, _)| known.text("topic") == row.text("topic"));
        let equal = same_topic
            .find(|(known, _)| COMPARED.iter().all(|field| known.json()[field] == row.json()[field]));
        if let Some((_, nodes)) = equal {
            nodes.push(node);
        } else {
            row.remove("node");
            row.remove("node_id");
            joined.push((row, vec![node]));
        }
    }
    let with_nodes = |(mut row, mut nodes): (Raw<RetainedRow>, Vec<String>)| {
        nodes.sort_cold();
        row.set("nodes", nodes);
        row
    };
    joined.into_iter().map(with_nodes).collect()
}

/// A page of retained messages.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RetainedPage {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The messages, sorted by topic.
    #[schema(value_type = Vec<RetainedRow>)]
    pub retained: Vec<Raw<RetainedRow>>,
    /// The `after` of the next page; `None` on the last page.
    #[schema(required)]
    pub next: Option<String>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// A retained message and its nodes.
#[derive(Serialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct RetainedRow {
    /// The names of all nodes with this message; absent with `scope=node`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub nodes: Option<Vec<String>>,
    /// The name of the node, with `scope=node`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub node: Option<String>,
    /// The id of the node, with `scope=node`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub node_id: Option<NodeId>,
    #[serde(flatten)]
    pub row: RetainedListing,
}

operation! {
    /// Remove a topic's retained message.
    pub struct RemoveRetained {
        /// The Topic Name.
        #[schema(min_length = 1, example = "lights/hall")]
        pub topic: String,
        pub targets: Targets,
    }
    route = Route::delete("/api/v1/retained", Role::Operator)
        .returns(200, "The message is removed.")
        .errors(&[
            (404, "No node has a retained message for the topic."),
            (502, "No message was found, and a node did not respond."),
        ]);
    reply = RetainedRemoved;
}

impl FanOut for RemoveRetained {
    const ABILITY: Option<&'static str> = None;
}

impl Merge for RemoveRetained {
    fn merge(&self, mut gathered: Gathered<RetainedRemoved>) -> Result<RetainedRemoved, ApiError> {
        gathered.require_found(&format!("retained message for {:?}", self.topic))?;
        let removed = gathered.take_replies().flat_map(|reply| reply.removed).collect();
        let unreachable = gathered.unreachable();
        Ok(RetainedRemoved { id: gathered.id, name: gathered.name, removed, unreachable })
    }
}

/// The outcome of removing a retained message.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RetainedRemoved {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The names of the nodes that have removed it.
    pub removed: Vec<String>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}
