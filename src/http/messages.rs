//! The black box over HTTP: one node's records, and the answers that are joined from the records of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use flockmq_cluster::NodeId;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use flockmq_runtime::black_box::records::{FoundMessage, NodeRecords, Selection};
use flockmq_runtime::black_box::verdict::{MessageVerdict, Trails};
use flockmq_runtime::black_box::{Position, Sought, Summary, Tag};
use flockmq_runtime::net::ask::{Method, encode};
use serde::Serialize;
use utoipa::ToSchema;

use super::changes::{Refusal, allow};
use super::flock::{Audience, NODE, SCOPE, Unreachable};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::state::State;

const RECORDS_PATH: &str = "/api/v1/black-box";
const SEARCH: [&str; 6] = ["topic", "publisher", "payload", "subscriber", "limit", "after"];
const LIMIT_DEFAULT: usize = 20;
const LIMIT_MAX: usize = 1_000;
/// The ids in one query to a peer, whose path has at most 16 KiB.
const IDS_AT_ONCE: usize = 500;
/// The longest chain of renamings that is followed. Each redispatch of a shared delivery adds one.
const ROUNDS_MAX: usize = 16;
/// The most ids of one answer, with those of renamings.
const IDS_MAX: usize = 20 * LIMIT_MAX;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list_messages, show_message, read_black_box);
}

/// Messages and their fates.
#[derive(Serialize, ToSchema)]
struct MessageList {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of that node.
    name: String,
    /// The messages, newest first.
    messages: Vec<MessageVerdict>,
    /// The `after` of the next page; null on the last one.
    next: Option<String>,
    /// The nodes that answered.
    recorders: Vec<Recorder>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The time range of one node's message records.
#[derive(Serialize, ToSchema)]
struct Recorder {
    /// The node's name.
    node: String,
    /// The node's id.
    node_id: String,
    /// Whether the node records.
    enabled: bool,
    /// The time since which the node has all records, in milliseconds since 1970.
    since_ms: Option<f64>,
}

/// List the last messages with their fates.
///
/// The messages come from the black boxes of all nodes, newest first. A page can be short and still have a `next`.
#[utoipa::path(get, path = "/api/v1/messages",
    params(
        ("topic" = Option<String>, Query, description = "A topic filter that the topic matches."),
        ("publisher" = Option<String>, Query, description = "The publisher's client ID."),
        ("payload" = Option<String>, Query, description = "A prefix of the payload; for operators only."),
        ("subscriber" = Option<String>, Query, description = "Only messages with a delivery to this client. Excludes \
             the three parameters above."),
        ("client" = Option<String>, Query, description = "The only subscriber to show."),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 1000, description = "The size of a page; 20 by default."),
        ("after" = Option<String>, Query, description = "The `next` of the previous page.")),
    responses((status = 200, description = "One page.", body = MessageList)))]
async fn list_messages(
    Shared(mut state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<MessageList>, Refusal> {
    let query = parse(query, &[&SEARCH[..], &["client"]].concat())?;
    let search = Search::of(&state, &headers, &query)?;
    state.changes.allowed = allow(&state, &headers).is_ok();
    let mut flock = Answers::new(&state)?;
    flock
        .ask(&query.without(&["client"]), read_own(&state, Some(search.clone()), Selection::default()).await?)
        .await;
    let mut found: Vec<FoundMessage> = flock.nodes.iter().flat_map(|node| &node.found).copied().collect();
    let has_more = flock.nodes.iter().any(|node| search.limit <= node.found.len());
    found.sort_cold_by(|a, b| b.cmp(a));
    let mut tags = BTreeSet::new();
    found.retain(|it| tags.insert(it.id));
    let has_more = has_more || search.limit < found.len();
    found.truncate(search.limit);

    // The position of a message is that of its newest record, for which the subscriber's copies are needed.
    let client = search.subscriber.as_deref().or(query.get("client"));
    flock.gather(found.iter().map(|it| it.id).collect(), client).await?;
    let names = names(&state);
    let trails = Trails::new(&flock.nodes, &names);
    let was_listed = |tag| {
        let newest = trails.positions(tag, search.subscriber.as_deref()).pop_last();
        newest.zip(search.after).is_some_and(|(newest, after)| after <= newest)
    };
    let mut listed = BTreeSet::new();
    let new = found.iter().filter(|it| !was_listed(it.id) && listed.insert(trails.first_tag(it.id)));
    let mut messages: Vec<MessageVerdict> = new.filter_map(|it| trails.verdict(it.id)).collect();
    messages.sort_cold_by(|a, b| b.at_ms.unwrap_or(0.0).total_cmp(&a.at_ms.unwrap_or(0.0)));
    let next = found.last().filter(|_| has_more).map(|last| format!("{}-{}", last.at_us, last.id));
    Ok(Json(flock.into_list(messages, next)))
}

/// Show the fate of one message.
///
/// The response says for each subscriber at each node whether the message is delivered, waits or was dropped.
#[utoipa::path(get, path = "/api/v1/messages/{id}",
    params(
        ("id" = String, Path, pattern = "^[0-9a-fA-F]{14}$", description = "The id of the message."),
        ("client" = Option<String>, Query, description = "The only subscriber to show.")),
    responses(
        (status = 200, description = "A list of this one message.", body = MessageList),
        (status = 404, description = "No responding node has a record of the message.")))]
async fn show_message(
    Shared(mut state): Shared<State>,
    headers: HeaderMap,
    id: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
) -> Result<Json<MessageList>, Refusal> {
    let Path(id) = id?;
    let (tag, query): (Tag, _) = (id.parse().map_err(Refusal::wrong)?, parse(query, &["client"])?);
    state.changes.allowed = allow(&state, &headers).is_ok();
    let mut flock = Answers::new(&state)?;
    flock.gather(BTreeSet::from([tag]), query.get("client")).await?;
    let Some(verdict) = Trails::new(&flock.nodes, &names(&state)).verdict(tag) else {
        let error = format!("no responding node has a record of message {tag}: it may be too old");
        return Err(Refusal::new(StatusCode::NOT_FOUND, error));
    };
    Ok(Json(flock.into_list(vec![verdict], None)))
}

/// Read this node's message records.
///
/// Nodes call this on each other to serve `/api/v1/messages`. Without `ids`, the response is the result of a search.
#[utoipa::path(get, path = "/api/v1/black-box",
    params(Scope,
        ("ids" = Option<String>, Query, description = "Comma-separated message ids."),
        ("client" = Option<String>, Query, description = "With `ids`: the only client whose deliveries are wanted."),
        ("topic" = Option<String>, Query, description = "As for `/api/v1/messages`."),
        ("publisher" = Option<String>, Query, description = "As for `/api/v1/messages`."),
        ("payload" = Option<String>, Query, description = "As for `/api/v1/messages`."),
        ("subscriber" = Option<String>, Query, description = "As for `/api/v1/messages`."),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 1000, description = "As for `/api/v1/messages`."),
        ("after" = Option<String>, Query, description = "As for `/api/v1/messages`.")),
    responses((status = 200, description = "The records.", body = NodeRecords)))]
async fn read_black_box(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<NodeRecords>, Refusal> {
    let query = parse(query, &[&SEARCH[..], &["ids", "client", SCOPE, NODE]].concat())?;
    if !Audience::of(&state, &query)?.is_here {
        return Err(Refusal::new(StatusCode::MISDIRECTED_REQUEST, "a node reads only its own black box"));
    }
    let search = Search::of(&state, &headers, &query)?;
    let tags = query.get("ids").into_iter().flat_map(|ids| ids.split(',')).map(str::parse);
    let selection = Selection {
        tags: tags.collect::<Result<_, _>>().map_err(Refusal::wrong)?,
        client: query.get("client").map(str::to_owned),
        with_payloads: allow(&state, &headers).is_ok(),
    };
    let search = selection.tags.is_empty().then_some(search);
    Ok(Json(read_own(&state, search, selection).await?))
}

fn parse(query: Option<String>, names: &[&str]) -> Result<Query, Refusal> {
    Query::parse(&query.unwrap_or_default(), names).map_err(Refusal::wrong)
}

/// The names of all known nodes by id.
fn names(state: &State) -> BTreeMap<String, String> {
    let nodes = state.cluster.iter().flat_map(|cluster| cluster.admin().status().nodes);
    nodes.map(|node| (node.id.to_string(), node.name)).collect()
}

/// The conditions of a search.
#[derive(Clone)]
struct Search {
    topic: Option<TopicFilter>,
    publisher: Option<String>,
    payload: Option<String>,
    subscriber: Option<String>,
    limit: usize,
    after: Option<Position>,
}

impl Search {
    fn of(state: &State, headers: &HeaderMap, query: &Query) -> Result<Self, Refusal> {
        let [publisher, payload, subscriber] =
            ["publisher", "payload", "subscriber"].map(|name| query.get(name).map(str::to_owned));
        if let Some(payload) = &payload {
            allow(state, headers)?;
            let kept = state.metrics.black_box.payload_bytes();
            if kept < payload.len() {
                let error =
                    format!("payload: only the first {kept} bytes are recorded (black_box.payload_bytes)");
                return Err(Refusal::wrong(error));
            }
        }
        let topic = query.get("topic").map(TopicFilter::parse).transpose();
        let topic = topic.map_err(|error| Refusal::wrong(format!("topic: {error}")))?;
        if subscriber.is_some() && (topic.is_some() || publisher.is_some() || payload.is_some()) {
            return Err(Refusal::wrong(
                "subscriber cannot be combined with topic, publisher or payload; use client with those",
            ));
        }
        let limit = query.limit(LIMIT_DEFAULT, LIMIT_MAX).map_err(Refusal::wrong)?;
        let position = |text: &str| {
            let position = text.split_once('-').and_then(|(at, tag)| at.parse().ok().zip(tag.parse().ok()));
            position.ok_or_else(|| Refusal::wrong("after must be the next value of an earlier page"))
        };
        let after = query.get("after").map(position).transpose()?;
        Ok(Self { topic, publisher, payload, subscriber, limit, after })
    }

    fn matches(&self, summary: &Summary<'_>) -> bool {
        let matches = |filter: &TopicFilter| {
            filter.as_str() == summary.topic
                || filter.has_wildcards() && TopicRef::parse(summary.topic).is_ok_and(|it| filter.matches(it))
        };
        self.publisher.as_deref().is_none_or(|publisher| summary.publisher == Some(publisher))
            && self.payload.as_ref().is_none_or(|prefix| summary.payload.starts_with(prefix.as_bytes()))
            && self.topic.as_ref().is_none_or(matches)
    }
}

/// Searches this node's ring, or reads the selected records.
async fn read_own(
    state: &State,
    search: Option<Search>,
    selection: Selection,
) -> Result<NodeRecords, Refusal> {
    let black_box = state.metrics.black_box.clone();
    let (node, node_id) = (state.identity.name.clone(), state.identity.id.to_string());
    let read = move || {
        let mut records = NodeRecords { node, node_id, ..NodeRecords::default() };
        if let Some(search) = search {
            let matches = |summary: &Summary<'_>| search.matches(summary);
            let sought = search.subscriber.as_deref().map_or(Sought::Messages(&matches), Sought::ForClient);
            let found = black_box.search(&sought, search.after, search.limit).into_iter();
            records.found = found.map(|(at_us, id)| FoundMessage { at_us, id }).collect();
        } else {
            records.read(&black_box, &selection);
        }
        // Read last: the ring may have moved on meanwhile.
        records.since_us = black_box.since_us();
        records
    };
    state.readers.read(read).await
}

/// The answers of all nodes to the queries of one request.
struct Answers {
    state: State,
    audience: Audience,
    nodes: Vec<NodeRecords>,
    unreachable: Vec<Unreachable>,
}

impl Answers {
    fn new(state: &State) -> Result<Self, Refusal> {
        let audience = Audience::of(state, &Query::default())?;
        Ok(Self { state: state.clone(), audience, nodes: Vec::new(), unreachable: Vec::new() })
    }

    /// Adds this node's records and the peers' answers to a query. A peer that fails once is not asked again, and its
    /// earlier answers are dropped, since a part of a node's records could mislead.
    async fn ask(&mut self, query: &str, own: NodeRecords) {
        let (replies, mut unreachable) =
            self.audience.ask(&Method::GET, &format!("{RECORDS_PATH}?{query}")).await;
        let mut answers = vec![own];
        for mut reply in replies {
            match reply.status.is_success().then(|| serde_json::from_value(reply.value.take())) {
                Some(Ok(records)) => answers.push(records),
                _ => unreachable.push(Unreachable::lacking(&reply, "record messages")),
            }
        }
        self.nodes.retain(|known| answers.iter().any(|answer| answer.node_id == known.node_id));
        for answer in answers {
            match self.nodes.iter_mut().find(|known| known.node_id == answer.node_id) {
                Some(known) => known.append(answer),
                None => self.nodes.push(answer),
            }
        }
        self.audience.leave_out(&unreachable);
        self.unreachable = unreachable;
    }

    /// Fetches the records of these messages under all their tags.
    async fn gather(&mut self, mut wanted: BTreeSet<Tag>, client: Option<&str>) -> Result<(), Refusal> {
        let of_client = client.map(|client| format!("&client={}", encode(client))).unwrap_or_default();
        let mut asked = BTreeSet::new();
        for _ in 0..ROUNDS_MAX {
            for tags in Vec::from_iter(wanted.iter().copied()).chunks(IDS_AT_ONCE) {
                let selection = Selection {
                    tags: tags.iter().copied().collect(),
                    client: client.map(str::to_owned),
                    with_payloads: self.state.changes.allowed,
                };
                let ids: Vec<String> = tags.iter().map(Tag::to_string).collect();
                let own = read_own(&self.state, None, selection).await?;
                self.ask(&format!("ids={}{of_client}", ids.join(",")), own).await;
            }
            asked.append(&mut wanted);
            let renamings = self.nodes.iter().flat_map(|node| &node.renamings);
            wanted.extend(renamings.flat_map(|it| [it.from, it.to]).filter(|tag| !asked.contains(tag)));
            if wanted.is_empty() || IDS_MAX < asked.len() + wanted.len() {
                break;
            }
        }
        self.nodes.iter_mut().for_each(|node| node.truncated |= !wanted.is_empty());
        Ok(())
    }

    fn into_list(self, messages: Vec<MessageVerdict>, next: Option<String>) -> MessageList {
        let recorder = |NodeRecords { node, node_id, since_us, .. }| Recorder {
            node,
            node_id,
            enabled: since_us.is_some(),
            since_ms: since_us.map(|since| since as f64 / 1_000.0),
        };
        let (id, name) = (self.state.identity.id, self.state.identity.name);
        let recorders = self.nodes.into_iter().map(recorder).collect();
        MessageList { id, name, messages, next, recorders, unreachable: self.unreachable }
    }
}
