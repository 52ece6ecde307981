//! The search for clients by a part of their name, user or address.

use std::collections::BTreeSet;

use flockmq_cluster::NodeId;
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
    /// Search clients by name, user or address, and count them by state.
    #[derive(Default)]
    pub struct SearchClients {
        pub targets: Targets,
        pub paging: Paging,
        /// A part of the client ID, or a pattern with `*` and `?` for all of it.
        #[schema(max_length = 256, min_length = 1)]
        pub client: Option<String>,
        /// Instead of `client`: the same for the client ID, user and address, in any letter case.
        #[schema(max_length = 256, min_length = 1)]
        pub find: Option<String>,
        /// The clients to list. `all`, the default, is those with a session.
        #[schema(pattern = "^(all|connected|away|slow|refused)$")]
        pub state: Option<String>,
    }
    route = Route::get("/api/v1/search/clients", Role::Viewer)
        .returns(200, "One page.");
    reply = SearchPage;
}

impl FanOut for SearchClients {
    const ABILITY: Option<&'static str> = Some("search its clients");
}

impl Merge for SearchClients {
    fn merge(&self, mut gathered: Gathered<SearchPage>) -> Result<SearchPage, ApiError> {
        let mut total: u64 = 0;
        let mut counts = SearchCounts::default();
        let mut refused_hashes = BTreeSet::new();
        let mut pages = Vec::new();
        for page in gathered.take_replies() {
            total = total.saturating_add(page.total);
            counts.add(&page.counts);
            // A client that several nodes have refused counts once. Earlier releases send no hashes.
            for hash in page.refused_hashes.into_iter().flatten() {
                if !refused_hashes.insert(hash) {
                    counts.refused = counts.refused.saturating_sub(1);
                }
            }
            pages.push(Rows { rows: page.clients, next: page.next });
        }
        let key = |row: &Raw<SearchRow>| row.text("client").to_owned();
        let mut all = merge_pages(pages, key, usize::MAX);
        keep_latest_refusals(&mut all.rows);
        let Rows { rows, next } = merge_pages(vec![all], key, self.paging.rows_max());
        let refused_hashes = (!gathered.is_cluster_wide).then(|| refused_hashes.into_iter().collect());
        let unreachable = gathered.unreachable();
        Ok(SearchPage {
            id: gathered.id,
            name: gathered.name,
            total,
            counts,
            clients: rows,
            next,
            unreachable,
            refused_hashes,
        })
    }
}

/// Leaves one row for a client that several nodes have refused. The rows must be sorted by client.
fn keep_latest_refusals(rows: &mut Vec<Raw<SearchRow>>) {
    let age = |row: &Raw<SearchRow>| row.json()["refused_ms_ago"].as_u64().unwrap_or(u64::MAX);
    rows.dedup_by(|row, kept| {
        let is_repeat = row.text("state") == "refused" && row.text("client") == kept.text("client");
        if is_repeat && age(row) < age(kept) {
            std::mem::swap(row, kept);
        }
        is_repeat
    });
}

/// One page of the clients that were found.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SearchPage {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of that node.
    pub name: String,
    /// All sessions, whatever their names.
    pub total: u64,
    /// The clients that match `client` or `find`, whatever `state` is requested.
    pub counts: SearchCounts,
    /// The clients in the wanted state, sorted by Client Identifier.
    #[schema(value_type = Vec<SearchRow>)]
    pub clients: Vec<Raw<SearchRow>>,
    /// The `after` of the next page; `null` on the last.
    pub next: Option<String>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
    /// With `scope=node`: hashes of the refused clients' names, by which a peer counts each client once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_hashes: Option<Vec<u64>>,
}

/// The numbers of clients by state.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct SearchCounts {
    /// Sessions, connected or offline.
    pub all: u64,
    /// Sessions with a connection.
    pub connected: u64,
    /// Sessions without one.
    pub away: u64,
    /// Slow subscribers, which also count as connected.
    pub slow: u64,
    /// Clients whose last attempt was refused, in the last ten minutes.
    pub refused: u64,
}

impl SearchCounts {
    fn add(&mut self, other: &Self) {
        self.all = self.all.saturating_add(other.all);
        self.connected = self.connected.saturating_add(other.connected);
        self.away = self.away.saturating_add(other.away);
        self.slow = self.slow.saturating_add(other.slow);
        self.refused = self.refused.saturating_add(other.refused);
    }
}

/// One client that was found.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SearchRow {
    /// The Client Identifier.
    pub client: String,
    /// The name of the node that has the session, or has refused the client.
    pub node: String,
    /// The id of that node.
    pub node_id: NodeId,
    /// `connected`, `away`, `slow` or `refused`.
    pub state: String,
    /// Messages that wait for the client.
    pub queued: usize,
    /// The limit on queued messages; 0 for a refused client.
    pub queued_max: usize,
    /// The reason for the refusal.
    pub reason: Option<String>,
    /// Milliseconds since the refusal.
    pub refused_ms_ago: Option<u64>,
    /// The user; for a refused client, the name that it gave.
    pub user: Option<String>,
    /// The address of the connection, or of the refused one.
    pub address: Option<String>,
}
