//! `GET /api/v1/search/clients`: the clients whose name, user or address has a given part, and their numbers by state.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::StatusCode;
use flockmq_broker::{Page, Pattern, SessionListing, SessionQuery};
use flockmq_cluster::NodeId;
use flockmq_runtime::incidents::{Fingerprint, Trouble};
use flockmq_runtime::net::ask::{Method, encode};
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::changes::Refusal;
use super::flock::{Audience, NODE, Reply, SCOPE, Unreachable};
use super::listings::{page, pattern};
use super::merge::{Part, merge};
use super::monitor::unix_ms_of;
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
pub(crate) struct SearchPage {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of that node.
    name: String,
    /// All sessions, whatever their names.
    total: u64,
    /// The clients that match `client` or `find`, whatever `state` is requested.
    counts: SearchCounts,
    /// The clients in the wanted state, sorted by Client Identifier.
    #[schema(value_type = Vec<SearchRow>)]
    clients: Vec<Value>,
    /// The `after` of the next page; `null` on the last.
    next: Option<String>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
    /// With `scope=node`: hashes of the refused clients' names, by which a peer counts each client once.
    #[serde(skip_serializing_if = "Option::is_none")]
    refused_hashes: Option<Vec<u64>>,
}

/// The numbers of clients by state.
#[derive(Default, Serialize, Deserialize, ToSchema)]
struct SearchCounts {
    /// Sessions, connected or offline.
    all: u64,
    /// Sessions with a connection.
    connected: u64,
    /// Sessions without one.
    away: u64,
    /// Slow subscribers, which also count as connected.
    slow: u64,
    /// Clients whose last attempt was refused, in the last ten minutes.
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
    /// Milliseconds since the refusal.
    refused_ms_ago: Option<u64>,
    /// The user; for a refused client, the name that it gave.
    user: Option<String>,
    /// The address of the connection, or of the refused one.
    address: Option<String>,
}

/// One node's part of the answer.
#[derive(Default, Deserialize)]
struct Found {
    total: u64,
    counts: SearchCounts,
    clients: Vec<Value>,
    next: Option<String>,
    /// Empty from an earlier release.
    #[serde(default)]
    refused_hashes: Vec<u64>,
}

/// The parameters of a search.
struct Search {
    /// The pattern for identifier, user and address.
    text: Option<Pattern>,
    sessions: SessionQuery,
    /// Whether the refused clients are listed in place of the sessions.
    lists_refused: bool,
    page: Page,
    after: String,
}

/// Search clients by name, user or address, and count them by state.
#[utoipa::path(get, path = "/api/v1/search/clients",
    params(Scope, Paging,
        ("client" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "A part of the client ID, or a pattern with `*` and `?` for all of it."),
        ("find" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "Instead of `client`: the same for the client ID, user and address, in any letter case."),
        ("state" = Option<String>, Query, pattern = "^(all|connected|away|slow|refused)$",
            description = "The clients to list. `all`, the default, is those with a session.")),
    responses((status = 200, description = "One page.", body = SearchPage)))]
pub(crate) async fn search(
    Shared(state): Shared<State>,
    RawQuery(query): RawQuery,
) -> Result<Json<SearchPage>, Refusal> {
    let names = ["client", "find", "state", "limit", "after", NODE, SCOPE];
    let query = Query::parse(query.as_deref().unwrap_or_default(), &names).map_err(Refusal::wrong)?;
    let (wanted, audience, here) = (Search::new(&query)?, Audience::of(&state, &query)?, state.clone());
    let limit = wanted.page.limit();
    let own = async {
        match audience.is_here {
            true => state.readers.read(move || wanted.run(&here)).await,
            false => Ok(Found::default()),
        }
    };
    let (own, (replies, mut unreachable)) = tokio::join!(own, ask_peers(&audience, &query));
    let mut found = vec![own?];
    for reply in replies {
        match Found::deserialize(&reply.value) {
            Ok(part) => found.push(part),
            Err(_) => unreachable.push(Unreachable::lacking(&reply, "search its clients")),
        }
    }
    let sum = |count: fn(&Found) -> u64| found.iter().map(count).fold(0, u64::saturating_add);
    let hashes: BTreeSet<u64> = found.iter().flat_map(|it| it.refused_hashes.iter().copied()).collect();
    let repeats = sum(|it| it.refused_hashes.len() as u64) - hashes.len() as u64;
    let total = sum(|it| it.total);
    let counts = SearchCounts {
        all: sum(|it| it.counts.all),
        connected: sum(|it| it.counts.connected),
        away: sum(|it| it.counts.away),
        slow: sum(|it| it.counts.slow),
        refused: sum(|it| it.counts.refused).saturating_sub(repeats),
    };
    let parts = found.into_iter().map(|it| Part { rows: it.clients, next: it.next }).collect();
    let key = |row: &Value| row["client"].as_str().unwrap_or_default().to_owned();
    let (mut rows, next) = merge(parts, key, usize::MAX);
    keep_latest_refusals(&mut rows);
    let (clients, next) = merge(vec![Part { rows, next }], key, limit);
    let (id, name) = (state.identity.id, state.identity.name.clone());
    let refused_hashes = (!audience.is_flock).then(|| hashes.into_iter().collect());
    Ok(Json(SearchPage { id, name, total, counts, clients, next, unreachable, refused_hashes }))
}

/// Passes the search on. A peer of an earlier release refuses `find`, and is asked for identifiers instead.
async fn ask_peers(audience: &Audience, query: &Query) -> (Vec<Reply>, Vec<Unreachable>) {
    let path = format!("/api/v1/search/clients?{}", query.without(&["find", SCOPE, NODE]));
    let Some(text) = query.get("find").map(encode) else { return audience.ask(&Method::GET, &path).await };
    let (mut replies, unreachable) = audience.ask(&Method::GET, &format!("{path}&find={text}")).await;
    let is_refusal = |reply: &Reply| reply.status == StatusCode::BAD_REQUEST;
    if replies.iter().any(is_refusal) {
        for second in audience.ask(&Method::GET, &format!("{path}&client={text}")).await.0 {
            if let Some(first) = replies.iter_mut().find(|it| it.id == second.id && is_refusal(it)) {
                *first = second;
            }
        }
    }
    (replies, unreachable)
}

/// Leaves one row for a client that several nodes have refused. The rows must be sorted by client.
fn keep_latest_refusals(rows: &mut Vec<Value>) {
    let age = |row: &Value| row["refused_ms_ago"].as_u64().unwrap_or(u64::MAX);
    rows.dedup_by(|row, kept| {
        let is_repeat = row["state"] == "refused" && row["client"] == kept["client"];
        if is_repeat && age(row) < age(kept) {
            std::mem::swap(row, kept);
        }
        is_repeat
    });
}

impl Search {
    fn new(query: &Query) -> Result<Self, Refusal> {
        let (client, text) = (pattern(query, "client")?, query.get("find").map(Pattern::parse_any_case));
        let text = text.transpose().map_err(|error| Refusal::wrong(format!("find: {error}")))?;
        if client.is_some() && text.is_some() {
            return Err(Refusal::wrong("client and find cannot be combined"));
        }
        let all = SessionQuery { client, ..SessionQuery::default() };
        let sessions = match query.get("state") {
            None | Some("all" | "refused") => all,
            Some("connected") => SessionQuery { connected: Some(true), ..all },
            Some("away") => SessionQuery { connected: Some(false), ..all },
            Some("slow") => SessionQuery { slow: Some(true), ..all },
            Some(_) => return Err(Refusal::wrong("state must be all, connected, away, slow or refused")),
        };
        let after = query.get("after").unwrap_or_default().to_owned();
        Ok(Self {
            text,
            sessions,
            lists_refused: query.get("state") == Some("refused"),
            page: page(query)?,
            after,
        })
    }

    /// Counts and lists this node's clients.
    fn run(&self, state: &State) -> Found {
        let (now, listings, Self { sessions, page, .. }) =
            (clock::now(), &state.broker.admin().listings, self);
        let (counted, listed) = match &self.text {
            Some(text) => listings.search_sessions(now, text, sessions, page),
            None => (
                listings.count_sessions(sessions.client.as_ref()),
                listings.list_sessions(now, sessions, page),
            ),
        };
        let refused = self.refused(state);
        let counts = SearchCounts {
            all: counted.connected + counted.away,
            connected: counted.connected,
            away: counted.away,
            slow: counted.slow,
            refused: refused.len() as u64,
        };
        let (clients, next) = if self.lists_refused {
            let later = &refused[refused.partition_point(|row| row.client <= self.after)..];
            let next = (page.limit() < later.len()).then(|| later[page.limit() - 1].client.clone());
            (later.iter().take(page.limit()).map(|row| json!(row)).collect(), next)
        } else {
            (listed.rows.into_iter().map(|it| json!(SearchRow::of_session(state, it))).collect(), listed.next)
        };
        let refused_hashes = refused.iter().map(|row| Fingerprint::of(&row.client).0).collect();
        let total = u64::try_from(state.metrics.sessions.get()).unwrap_or_default();
        Found { total, counts, clients, next, refused_hashes }
    }

    /// The matching clients that this node has refused and that no node has let in since, sorted by name.
    fn refused(&self, state: &State) -> Vec<SearchRow> {
        let (incidents, clocks) = (&state.metrics.incidents, clock::both());
        let is_named = |name: &str| self.sessions.client.as_ref().is_none_or(|pattern| pattern.matches(name));
        let row = |(client, reason): (String, &'static str)| {
            let Trouble { user, address, .. } = incidents.last_of(&client)?;
            let at_ms = unix_ms_of(incidents.journal.of(&client).last()?.at, clocks);
            let is_wanted =
                self.text.as_ref().is_none_or(|it| it.matches_client(&client, user.as_deref(), address));
            let is_in = state.monitor.has_connected_elsewhere(&client, state.identity.id, at_ms);
            (is_wanted && !is_in).then(|| SearchRow {
                client,
                node: state.identity.name.clone(),
                node_id: state.identity.id,
                state: "refused",
                queued: 0,
                queued_max: 0,
                reason: Some(reason),
                refused_ms_ago: Some(clocks.1.saturating_sub(at_ms)),
                user,
                address: address.map(|address| address.to_string()),
            })
        };
        incidents.refused_within(clocks.0, REFUSED_FOR, is_named).into_iter().filter_map(row).collect()
    }
}

impl SearchRow {
    fn of_session(state: &State, session: SessionListing) -> Self {
        Self {
            client: session.client,
            node: state.identity.name.clone(),
            node_id: state.identity.id,
            state: match (session.connected, session.slow_seconds) {
                (true, Some(_)) => "slow",
                (true, None) => "connected",
                (false, _) => "away",
            },
            queued: session.queued,
            queued_max: session.queued_max,
            reason: None,
            refused_ms_ago: None,
            user: session.user,
            address: session.connection.and_then(|connection| connection.address),
        }
    }
}
