//! `GET /api/v1/search/clients`: the clients whose name has a given part, and their numbers by state.

use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use flockmq_broker::{Page, Pattern, SessionListing, SessionQuery};
use flockmq_cluster::NodeId;
use flockmq_runtime::net::ask::Method;
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::changes::Refusal;
use super::flock::{Audience, NODE, SCOPE, Unreachable};
use super::listings::{page, pattern};
use super::merge::{Part, merge};
use super::openapi::{Paging, Routes, Scope, serve};
use super::query::Query;
use super::state::State;

/// Time for which a refused client is listed.
const REFUSED_FOR: Duration = Duration::from_secs(600);

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, search);
}

/// One page of the clients that were found.
#[derive(Serialize, ToSchema)]
struct SearchPage {
    /// The id of the node that answers.
    id: NodeId,
    /// The name of that node.
    name: String,
    /// All sessions, whatever their names.
    total: u64,
    /// The clients that match `client`, whatever `state` is asked for.
    counts: SearchCounts,
    /// The clients in the wanted state, sorted by Client Identifier.
    #[schema(value_type = Vec<SearchRow>)]
    clients: Vec<Value>,
    /// The `after` of the next page; `null` on the last.
    next: Option<String>,
    /// The nodes that did not answer.
    unreachable: Vec<Unreachable>,
}

/// The numbers of clients by state.
#[derive(Default, Serialize, Deserialize, ToSchema)]
struct SearchCounts {
    /// Sessions, connected or away.
    all: u64,
    /// Sessions with a connection.
    connected: u64,
    /// Sessions without one.
    away: u64,
    /// Slow subscribers, which also count as connected.
    slow: u64,
    /// Clients whose last attempt at a node was refused in the last ten minutes, once for each such node.
    refused: u64,
}

/// One client that was found.
#[derive(Serialize, ToSchema)]
struct SearchRow {
    /// The Client Identifier.
    client: String,
    /// The name of the node that has the session, or has refused the client.
    node: String,
    /// The id of that node.
    node_id: NodeId,
    /// `connected`, `away`, `slow` or `refused`.
    state: &'static str,
    /// Messages that wait for the client.
    queued: usize,
    /// The limit on queued messages; 0 for a refused client.
    queued_max: usize,
    /// The reason for the refusal.
    reason: Option<&'static str>,
}

/// One node's part of the answer.
#[derive(Default, Deserialize)]
struct Found {
    total: u64,
    counts: SearchCounts,
    clients: Vec<Value>,
    next: Option<String>,
}

/// Search clients by name, and count them by state.
#[utoipa::path(get, path = "/api/v1/search/clients",
    params(Scope, Paging,
        ("client" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "A part of the Client Identifier, or a pattern with `*` and `?` for all of it."),
        ("state" = Option<String>, Query, pattern = "^(all|connected|away|slow|refused)$",
            description = "The clients to list. `all`, the default, is those with a session.")),
    responses((status = 200, description = "One page.", body = SearchPage)))]
async fn search(
    Shared(state): Shared<State>,
    RawQuery(query): RawQuery,
) -> Result<Json<SearchPage>, Refusal> {
    let names = ["client", "state", "limit", "after", NODE, SCOPE];
    let query = Query::parse(query.as_deref().unwrap_or_default(), &names).map_err(Refusal::wrong)?;
    let (client, page) = (pattern(&query, "client")?, page(&query)?);
    let all = SessionQuery { client: client.clone(), ..SessionQuery::default() };
    let sessions = match query.get("state") {
        None | Some("all") => Some(all),
        Some("connected") => Some(SessionQuery { connected: Some(true), ..all }),
        Some("away") => Some(SessionQuery { connected: Some(false), ..all }),
        Some("slow") => Some(SessionQuery { slow: Some(true), ..all }),
        Some("refused") => None,
        Some(_) => return Err(Refusal::wrong("state is all, connected, away, slow or refused")),
    };
    let (audience, limit) = (Audience::of(&state, &query)?, page.limit());
    let (here, after) = (state.clone(), query.get("after").unwrap_or_default().to_owned());
    let own = async {
        match audience.is_here {
            true => {
                state
                    .readers
                    .read(move || find(&here, client.as_ref(), sessions.as_ref(), &page, &after))
                    .await
            }
            false => Ok(Found::default()),
        }
    };
    let path = format!("/api/v1/search/clients?{}", query.without(&[SCOPE, NODE]));
    let (own, (replies, mut unreachable)) = tokio::join!(own, audience.ask(&Method::GET, &path));
    let mut found = vec![own?];
    for reply in replies {
        match Found::deserialize(&reply.value) {
            Ok(part) => found.push(part),
            Err(_) => unreachable.push(Unreachable::lacking(&reply, "search its clients")),
        }
    }
    let sum = |count: fn(&Found) -> u64| found.iter().map(count).fold(0, u64::saturating_add);
    let total = sum(|it| it.total);
    let counts = SearchCounts {
        all: sum(|it| it.counts.all),
        connected: sum(|it| it.counts.connected),
        away: sum(|it| it.counts.away),
        slow: sum(|it| it.counts.slow),
        refused: sum(|it| it.counts.refused),
    };
    let parts = found.into_iter().map(|it| Part { rows: it.clients, next: it.next }).collect();
    let (clients, next) = merge(parts, |row| row["client"].as_str().unwrap_or_default().to_owned(), limit);
    let (id, name) = (state.identity.id, state.identity.name.clone());
    Ok(Json(SearchPage { id, name, total, counts, clients, next, unreachable }))
}

/// Counts this node's clients, and lists the `sessions` or, without that query, the refused clients.
fn find(
    state: &State,
    client: Option<&Pattern>,
    sessions: Option<&SessionQuery>,
    page: &Page,
    after: &str,
) -> Found {
    let (now, listings) = (clock::now(), &state.broker.admin().listings);
    let is_wanted = |name: &str| client.is_none_or(|pattern| pattern.matches(name));
    let refused = state.metrics.incidents.refused_within(now, REFUSED_FOR, is_wanted);
    let counted = listings.count_sessions(client);
    let counts = SearchCounts {
        all: counted.connected + counted.away,
        connected: counted.connected,
        away: counted.away,
        slow: counted.slow,
        refused: refused.len() as u64,
    };
    let row = |client, row_state, queued, queued_max, reason| {
        let (node, node_id) = (state.identity.name.clone(), state.identity.id);
        json!(SearchRow { client, node, node_id, state: row_state, queued, queued_max, reason })
    };
    let (clients, next) = match sessions {
        Some(query) => {
            let listed = listings.list_sessions(now, query, page);
            let session = |it: SessionListing| match (it.connected, it.slow_seconds) {
                (true, Some(_)) => row(it.client, "slow", it.queued, it.queued_max, None),
                (true, None) => row(it.client, "connected", it.queued, it.queued_max, None),
                (false, _) => row(it.client, "away", it.queued, it.queued_max, None),
            };
            (listed.rows.into_iter().map(session).collect(), listed.next)
        }
        None => {
            let later = &refused[refused.partition_point(|(name, _)| name.as_str() <= after)..];
            let next = (page.limit() < later.len()).then(|| later[page.limit() - 1].0.clone());
            let rows = later.iter().take(page.limit());
            (rows.map(|(name, reason)| row(name.clone(), "refused", 0, 0, Some(*reason))).collect(), next)
        }
    };
    Found { total: u64::try_from(state.metrics.sessions.get()).unwrap_or_default(), counts, clients, next }
}
