//! `GET /api/v1/clients`, `sessions`, `subscriptions` and `retained`: listings merged from all nodes.

use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use flockmq_broker::{
    Broker, Listed, Page, Pattern, RetainedQuery, SessionListing, SessionQuery, SubscriptionQuery,
};
use flockmq_cluster::{Identity, NodeId};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::ask::Method;
use flockmq_runtime::net::clock;
use serde::Serialize;
use serde_json::{Value, json};

use super::changes::{Refusal, allow};
use super::flock::{Audience, NODE, Reply, SCOPE, Unreachable};
use super::merge::{Part, merge};
use super::openapi::{Paging, Routes, Scope, serve};
use super::query::Query;
use super::ranking;
use super::shapes::{ClientPage, RetainedPage, SessionPage, SubscriptionPage};
use super::state::State;

/// Rows of a page unless the query says otherwise.
pub(super) const LIMIT_DEFAULT: usize = 100;
/// Most bytes of each payload that a query may request.
const PAYLOAD_BYTES_MAX: usize = 64 << 10;
/// Separator between the parts of a key; the same as in the broker's keys.
const BETWEEN: char = '\0';

/// One kind of list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Clients,
    Sessions,
    Subscriptions,
    Retained,
}

/// The query that each node runs.
enum Wanted {
    Sessions(SessionQuery),
    Subscriptions(SubscriptionQuery),
    Retained(RetainedQuery),
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, clients, sessions, subscriptions, retained);
}

/// List the connected clients.
///
/// A pattern is a part of the text or, if it has `*` (any text) or `?` (any character), the whole text.
#[utoipa::path(get, path = "/api/v1/clients",
    params(Scope, Paging,
        ("client" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "A pattern for the client ID."),
        ("sort" = Option<String>, Query, pattern = "^(rate|bytes|queued|dropped)$",
            description = "Lists the clients with the highest figures, on one page. The measurement takes a second."),
        ("slow" = Option<bool>, Query, description = "Selects the slow subscribers, or all other clients."),
        ("user" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "A pattern for the user name.")),
    responses((status = 200, description = "One page.", body = ClientPage)))]
async fn clients(state: Shared<State>, headers: HeaderMap, query: RawQuery) -> Result<Response, Refusal> {
    list(Kind::Clients, &state, &headers, query).await
}

/// List the sessions, with or without a connection.
///
/// A pattern is a part of the text or, if it has `*` (any text) or `?` (any character), the whole text.
#[utoipa::path(get, path = "/api/v1/sessions",
    params(Scope, Paging,
        ("client" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "A pattern for the client ID."),
        ("sort" = Option<String>, Query, pattern = "^(rate|bytes|queued|dropped)$",
            description = "Lists the clients with the highest figures, on one page. The measurement takes a second."),
        ("slow" = Option<bool>, Query, description = "Selects the slow subscribers, or all other clients."),
        ("user" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "A pattern for the user name."),
        ("connected" = Option<bool>, Query, description = "Selects the sessions with, or without, a connection.")),
    responses((status = 200, description = "One page.", body = SessionPage)))]
pub(crate) async fn sessions(
    state: Shared<State>,
    headers: HeaderMap,
    query: RawQuery,
) -> Result<Response, Refusal> {
    list(Kind::Sessions, &state, &headers, query).await
}

/// List the subscriptions.
///
/// A pattern is a part of the text or, if it has `*` (any text) or `?` (any character), the whole text.
#[utoipa::path(get, path = "/api/v1/subscriptions",
    params(Scope, Paging,
        ("client" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "A pattern for the client ID."),
        ("filter" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "A pattern for the text of the topic filter."),
        ("topic" = Option<String>, Query, description = "Selects the subscriptions that match this topic name."),
        ("share" = Option<String>, Query, description = "Selects the shared subscriptions of this group.")),
    responses((status = 200, description = "One page.", body = SubscriptionPage)))]
pub(crate) async fn subscriptions(
    state: Shared<State>,
    headers: HeaderMap,
    query: RawQuery,
) -> Result<Response, Refusal> {
    list(Kind::Subscriptions, &state, &headers, query).await
}

/// List the retained messages.
#[utoipa::path(get, path = "/api/v1/retained",
    params(Scope, Paging,
        ("filter" = Option<String>, Query, description = "A topic filter; `#` by default."),
        ("payload" = Option<u32>, Query, maximum = 65536,
            description = "Bytes of each payload to include. The caller needs permission to make changes.")),
    responses((status = 200, description = "One page.", body = RetainedPage)))]
async fn retained(state: Shared<State>, headers: HeaderMap, query: RawQuery) -> Result<Response, Refusal> {
    list(Kind::Retained, &state, &headers, query).await
}

impl Kind {
    /// The name used in the path and in the response.
    fn name(self) -> &'static str {
        match self {
            Self::Clients => "clients",
            Self::Sessions => "sessions",
            Self::Subscriptions => "subscriptions",
            Self::Retained => "retained",
        }
    }

    fn parameters(self) -> &'static [&'static str] {
        match self {
            Self::Clients => &["client", "user", "slow", "sort", "limit", "after", NODE, SCOPE],
            Self::Sessions => &["client", "user", "connected", "slow", "sort", "limit", "after", NODE, SCOPE],
            Self::Subscriptions => &["client", "filter", "topic", "share", "limit", "after", NODE, SCOPE],
            Self::Retained => &["filter", "payload", "limit", "after", NODE, SCOPE],
        }
    }

    fn wanted(self, query: &Query) -> Result<Wanted, Refusal> {
        Ok(match self {
            Self::Clients | Self::Sessions => Wanted::Sessions(SessionQuery {
                client: pattern(query, "client")?,
                user: pattern(query, "user")?,
                connected: match (self, query.get("connected")) {
                    (Self::Clients, _) | (_, Some("true")) => Some(true),
                    (_, Some("false")) => Some(false),
                    (_, None) => None,
                    (_, Some(_)) => return Err(Refusal::wrong("connected must be true or false")),
                },
                slow: query
                    .get("slow")
                    .map(str::parse)
                    .transpose()
                    .map_err(|_| Refusal::wrong("slow must be true or false"))?,
            }),
            Self::Subscriptions => {
                let wanted = SubscriptionQuery {
                    client: pattern(query, "client")?,
                    filter: pattern(query, "filter")?,
                    share: query.get("share").map(str::to_owned),
                    topic: None,
                };
                Wanted::Subscriptions(match query.get("topic") {
                    Some(topic) => wanted.matching(topic).map_err(|error| wrong("topic", error))?,
                    None => wanted,
                })
            }
            Self::Retained => {
                let filter = query.get("filter").unwrap_or("#");
                let mut wanted = RetainedQuery::new(filter).map_err(|error| wrong("filter", error))?;
                wanted.payload_bytes_max = query.get("payload").map(payload_bytes).transpose()?;
                Wanted::Retained(wanted)
            }
        })
    }

    /// A row's sort key, which matches the broker's.
    fn key(self, row: &Value) -> String {
        let text = |name: &str| row[name].as_str().unwrap_or_default();
        match self {
            Self::Clients | Self::Sessions => text("client").to_owned(),
            Self::Subscriptions => format!("{}{BETWEEN}{}", text("client"), text("filter")),
            Self::Retained => text("topic").to_owned(),
        }
    }
}

impl Wanted {
    /// Whether the listing includes payloads, which normally only subscribers see.
    fn has_payloads(&self) -> bool {
        matches!(self, Self::Retained(RetainedQuery { payload_bytes_max: Some(_), .. }))
    }

    fn read(&self, broker: &Broker, page: &Page, owner: &Identity) -> Result<Part, Refusal> {
        let now = clock::now();
        match self {
            Self::Sessions(query) => Ok(part(broker.admin().listings.list_sessions(now, query, page), owner)),
            Self::Subscriptions(query) => {
                Ok(part(broker.admin().listings.list_subscriptions(query, page), owner))
            }
            Self::Retained(query) => {
                let listed = broker
                    .admin()
                    .retained
                    .list_retained(now, query, page)
                    .map_err(|error| wrong("after", error))?;
                Ok(part(listed, owner))
            }
        }
    }
}

/// A row with the node that has it.
#[derive(Serialize)]
struct Row<T> {
    node: String,
    node_id: NodeId,
    #[serde(flatten)]
    row: T,
}

/// A session as it is listed.
pub(super) fn session_row(session: SessionListing, owner: &Identity) -> Value {
    json!(Row { node: owner.name.clone(), node_id: owner.id, row: session })
}

fn part<T: Serialize>(listed: Listed<T>, owner: &Identity) -> Part {
    let row = |row| json!(Row { node: owner.name.clone(), node_id: owner.id, row });
    Part { rows: listed.rows.into_iter().map(row).collect(), next: listed.next }
}

async fn list(
    kind: Kind,
    state: &State,
    headers: &HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    let query =
        Query::parse(query.as_deref().unwrap_or_default(), kind.parameters()).map_err(Refusal::wrong)?;
    let wanted = kind.wanted(&query)?;
    if wanted.has_payloads() {
        allow(state, headers)?;
    }
    let (page, rank) = (page(&query)?, ranking::of(&query)?);
    let audience = Audience::of(state, &query)?;
    let limit = page.limit();
    let own = async {
        if !audience.is_here {
            return Ok(None);
        }
        if let (Some(rank), Wanted::Sessions(wanted)) = (rank, &wanted) {
            return ranking::measure(state, wanted.clone(), rank, limit).await.map(Some);
        }
        let (broker, owner) = (Arc::clone(&state.broker), state.identity.clone());
        state.readers.read(move || wanted.read(&broker, &page, &owner)).await?.map(Some)
    };
    let path = format!("/api/v1/{}?{}", kind.name(), query.without(&[SCOPE, NODE]));
    let (own, (replies, mut unreachable)) = tokio::join!(own, audience.ask(&Method::GET, &path));
    let mut parts: Vec<Part> = own?.into_iter().collect();
    for mut reply in replies {
        // This node has checked the query, so a peer that finds fault with it lacks the parameter.
        if reply.status == StatusCode::BAD_REQUEST && rank.is_some() {
            reply.value = json!({ "error": "it runs an earlier release, which does not sort clients" });
        } else if reply.status == StatusCode::BAD_REQUEST && query.get("slow").is_some() {
            reply.value = json!({ "error": "it runs an earlier release, which finds no slow subscribers" });
        }
        match peer_part(kind, &reply) {
            Some(part) => parts.push(part),
            None => unreachable.push(Unreachable::refused(&reply)),
        }
    }
    let (mut rows, next) = match rank {
        Some(rank) => (ranking::merge(parts, rank, limit), None),
        None => merge(parts, |row| kind.key(row), limit),
    };
    if kind == Kind::Retained && audience.is_flock {
        rows = one_for_all(rows);
        // Every node has all retained messages, except those that each node generates under `$`.
        let is_own = query.get("filter").is_some_and(|filter| filter.starts_with('$'));
        if query.get(NODE).is_none() && !is_own && state.broker.admin().retained.mirrors_retained() {
            unreachable.retain(|it| !it.is_mirrored);
        }
    }
    Ok(Json(json!({
        "id": state.identity.id,
        "name": state.identity.name,
        kind.name(): rows,
        "next": next,
        "unreachable": unreachable,
    }))
    .into_response())
}

fn peer_part(kind: Kind, reply: &Reply) -> Option<Part> {
    if !reply.status.is_success() {
        return None;
    }
    let rows = reply.value[kind.name()].as_array()?.clone();
    Some(Part { rows, next: reply.value["next"].as_str().map(str::to_owned) })
}

/// Merges the rows of nodes that have the same retained message for a topic. The rows must be sorted by
/// topic.
fn one_for_all(rows: Vec<Value>) -> Vec<Value> {
    let mut kept: Vec<Value> = Vec::new();
    for mut row in rows {
        let node = row["node"].take();
        let same = kept.iter_mut().rev().take_while(|it| it["topic"] == row["topic"]).find(|it| {
            let parts = ["qos", "payload_bytes", "publisher", "payload", "payload_base64"];
            parts.iter().all(|part| it[*part] == row[*part])
        });
        match same.and_then(|it| it["nodes"].as_array_mut()) {
            Some(nodes) => nodes.push(node),
            None => {
                if let Some(fields) = row.as_object_mut() {
                    fields.remove("node");
                    fields.remove("node_id");
                    fields.insert("nodes".to_owned(), json!([node]));
                }
                kept.push(row);
            }
        }
    }
    for nodes in kept.iter_mut().filter_map(|row| row["nodes"].as_array_mut()) {
        nodes.sort_cold_by(|a, b| a.as_str().cmp(&b.as_str()));
    }
    kept
}

pub(super) fn page(query: &Query) -> Result<Page, Refusal> {
    let limit = match query.get("limit") {
        Some(text) => text.parse().map_err(|_| Refusal::wrong("limit must be a number"))?,
        None => LIMIT_DEFAULT,
    };
    let first = Page::first(limit).map_err(|error| wrong("limit", error))?;
    Ok(match query.get("after") {
        Some(after) => first.after(after),
        None => first,
    })
}

pub(super) fn pattern(query: &Query, name: &str) -> Result<Option<Pattern>, Refusal> {
    query.get(name).map(Pattern::parse).transpose().map_err(|error| wrong(name, error))
}

pub(super) fn payload_bytes(text: &str) -> Result<usize, Refusal> {
    let bytes = text.parse().ok().filter(|bytes| *bytes <= PAYLOAD_BYTES_MAX);
    bytes.ok_or_else(|| {
        Refusal::wrong(format!("payload must be a number of bytes, at most {PAYLOAD_BYTES_MAX}"))
    })
}

fn wrong(name: &str, error: impl std::fmt::Display) -> Refusal {
    Refusal::wrong(format!("{name}: {error}"))
}
