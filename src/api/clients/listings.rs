//! The lists of connected clients and of sessions.

use std::cmp::Reverse;

use flockmq_broker::{ClientRank, ClientTraffic, SessionListing};
use flockmq_cluster::{CopiesStatus, NodeId};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::ask::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::pages::{Rows, merge_pages};
use crate::parameters::{Paging, Scalar, Targets};
use crate::raw::Raw;
use crate::route::{Role, Route};

operation! {
    /// List the connected clients.
    ///
    /// A pattern is a part of the text or, if it has `*` (any text) or `?` (any character), the whole text.
    #[derive(Default)]
    pub struct ListClients {
        pub targets: Targets,
        pub paging: Paging,
        /// A pattern for the client ID.
        #[schema(max_length = 256, min_length = 1)]
        pub client: Option<String>,
        /// Lists the clients with the highest figures, on one page. The measurement takes a second.
        #[schema(pattern = "^(rate|bytes|queued|dropped)$")]
        pub sort: Option<ClientRank>,
        /// Selects the slow subscribers, or all other clients.
        pub slow: Option<bool>,
        /// A pattern for the user name.
        #[schema(max_length = 256, min_length = 1)]
        pub user: Option<String>,
    }
    route = Route::get("/api/v1/clients", Role::Viewer)
        .returns(200, "One page.");
    reply = ClientPage;
}

impl FanOut for ListClients {
    const ABILITY: Option<&'static str> = None;

    fn explain(&self, error: &ApiError) -> Option<String> {
        explain_bad_request(error, self.sort, self.slow)
    }
}

impl Merge for ListClients {
    fn merge(&self, mut gathered: Gathered<ClientPage>) -> Result<ClientPage, ApiError> {
        let pages =
            gathered.take_replies().map(|page| Rows { rows: page.clients, next: page.next }).collect();
        let Rows { rows, next } = merge_sessions(pages, self.sort, self.paging.rows_max());
        let unreachable = gathered.unreachable();
        Ok(ClientPage { id: gathered.id, name: gathered.name, clients: rows, next, unreachable })
    }
}

/// A page of connected clients.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientPage {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The sessions that have a connection, sorted by Client Identifier.
    #[schema(value_type = Vec<SessionRow>)]
    pub clients: Vec<Raw<SessionRow>>,
    /// The `after` of the next page; `None` on the last page.
    #[schema(required)]
    pub next: Option<String>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

operation! {
    /// List the sessions, with or without a connection.
    ///
    /// A pattern is a part of the text or, if it has `*` (any text) or `?` (any character), the whole text.
    #[derive(Default)]
    pub struct ListSessions {
        pub targets: Targets,
        pub paging: Paging,
        /// A pattern for the client ID.
        #[schema(max_length = 256, min_length = 1)]
        pub client: Option<String>,
        /// Lists the clients with the highest figures, on one page. The measurement takes a second.
        #[schema(pattern = "^(rate|bytes|queued|dropped)$")]
        pub sort: Option<ClientRank>,
        /// Selects the slow subscribers, or all other clients.
        pub slow: Option<bool>,
        /// A pattern for the user name.
        #[schema(max_length = 256, min_length = 1)]
        pub user: Option<String>,
        /// Selects the sessions with, or without, a connection.
        pub connected: Option<bool>,
    }
    route = Route::get("/api/v1/sessions", Role::Viewer)
        .returns(200, "One page.");
    reply = SessionPage;
}

impl FanOut for ListSessions {
    const ABILITY: Option<&'static str> = None;

    fn explain(&self, error: &ApiError) -> Option<String> {
        explain_bad_request(error, self.sort, self.slow)
    }
}

impl Merge for ListSessions {
    fn merge(&self, mut gathered: Gathered<SessionPage>) -> Result<SessionPage, ApiError> {
        let pages =
            gathered.take_replies().map(|page| Rows { rows: page.sessions, next: page.next }).collect();
        let Rows { rows, next } = merge_sessions(pages, self.sort, self.paging.rows_max());
        let unreachable = gathered.unreachable();
        Ok(SessionPage { id: gathered.id, name: gathered.name, sessions: rows, next, unreachable })
    }
}

/// A page of sessions.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SessionPage {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// The sessions, sorted by Client Identifier.
    #[schema(value_type = Vec<SessionRow>)]
    pub sessions: Vec<Raw<SessionRow>>,
    /// The `after` of the next page; `None` on the last page.
    #[schema(required)]
    pub next: Option<String>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// A session and its node.
#[derive(Serialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct SessionRow {
    /// The name of the node that has it.
    pub node: String,
    /// The id of that node.
    pub node_id: NodeId,
    /// The replicas of that node's sessions; only for a single persistent session that has standbys.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub copies: Option<CopiesStatus>,
    /// Its rates; only in a sorted list.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub traffic: Option<flockmq_broker::ClientTraffic>,
    #[serde(flatten)]
    pub row: SessionListing,
}

/// The sending node has checked the query, so a peer that finds it invalid lacks one of the newer parameters.
fn explain_bad_request(error: &ApiError, sort: Option<ClientRank>, slow: Option<bool>) -> Option<String> {
    if error.status != StatusCode::BAD_REQUEST {
        return None;
    }
    if sort.is_some() {
        return Some("it runs an earlier release, which does not sort clients".to_owned());
    }
    slow.map(|_| "it runs an earlier release, which finds no slow subscribers".to_owned())
}

/// Merges by client ID or, with `sort`, returns the rows with the highest figures as the only page.
fn merge_sessions(
    pages: Vec<Rows<Raw<SessionRow>>>,
    sort: Option<ClientRank>,
    limit: usize,
) -> Rows<Raw<SessionRow>> {
    let Some(rank) = sort else {
        return merge_pages(pages, |row| row.text("client").to_owned(), limit);
    };
    let mut rows: Vec<Raw<SessionRow>> = pages.into_iter().flat_map(|page| page.rows).collect();
    rows.sort_cold_by_key(|row| {
        let row = row.json();
        let traffic = ClientTraffic::deserialize(&row["traffic"]).unwrap_or_default();
        let figure = rank.of(&traffic, row["queued"].as_u64().unwrap_or_default());
        (Reverse(figure), row["client"].to_string())
    });
    rows.truncate(limit);
    Rows { rows, next: None }
}

impl Scalar for ClientRank {
    fn json_schema() -> Value {
        String::json_schema()
    }

    fn parse(name: &str, text: &str) -> Result<Self, ApiError> {
        let error = |_| ApiError::bad_request(format!("{name} must be rate, bytes, queued or dropped"));
        serde_json::from_value(text.into()).map_err(error)
    }

    fn text(&self) -> String {
        let name = match self {
            Self::Rate => "rate",
            Self::Bytes => "bytes",
            Self::Queued => "queued",
            Self::Dropped => "dropped",
        };
        name.to_owned()
    }
}
