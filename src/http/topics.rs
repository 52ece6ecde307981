//! `/api/v1/topics`: the tree of all topics with their rates, and the latest messages of one topic.
//!
//! Each node counts the messages that are published at it. Only sums and the listed messages cross the links.

use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::HeaderMap;
use flockmq_broker::{MessageListing, TopicContents, TopicPage, TopicReport, TopicSelection};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::net::ask::Method;
use flockmq_runtime::net::clock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::changes::{Refusal, allow};
use super::flock::{Audience, NODE, SCOPE, Unreachable};
use super::listings::{page, payload_bytes};
use super::monitor::{clock_behind_ms, unix_ms_of};
use super::openapi::{Paging, Routes, Scope, serve};
use super::query::Query;
use super::state::State;

/// Most messages in a topic's history.
const HISTORY_MAX: usize = 100;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list, history);
}

/// One page of topics.
#[derive(Serialize, ToSchema)]
struct TopicListing {
    #[serde(flatten)]
    page: TopicPage,
    /// The `after` of the next page; `null` on the last.
    next: Option<String>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// List one level of the tree of all topics, or search it.
///
/// The tree has the retained topics, and all that were published since the first request. The nodes stop counting a
/// minute after the last request.
#[utoipa::path(get, path = "/api/v1/topics",
    params(Scope, Paging,
        ("under" = Option<String>, Query, description = "The topic whose children are listed; by default the top level."),
        ("find" = Option<String>, Query, min_length = 1, max_length = 256,
            description = "Instead of `under`: a topic filter with a wildcard, or a pattern in any letter case."),
        ("retained" = Option<bool>, Query, description = "`false` omits the retained messages and `$SYS`."),
        ("payload" = Option<u32>, Query, maximum = 65536,
            description = "Bytes of each payload to include. The caller needs permission to make changes.")),
    responses((status = 200, description = "One page.", body = TopicListing)))]
async fn list(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<TopicListing>, Refusal> {
    let names = ["under", "find", "retained", "payload", "limit", "after", NODE, SCOPE];
    let query = Query::parse(query.as_deref().unwrap_or_default(), &names).map_err(Refusal::wrong)?;
    let selection = match (query.get("under"), query.get("find")) {
        (under, None) => TopicSelection::Under(under.map(str::to_owned)),
        (None, Some(text)) => {
            TopicSelection::search(text).map_err(|error| Refusal::wrong(format!("find: {error}")))?
        }
        (Some(_), Some(_)) => return Err(Refusal::wrong("under and find cannot be combined")),
    };
    let (wanted, contents) = (page(&query)?, contents(&state, &headers, &query)?);
    let (audience, limit, broker) =
        (Audience::of(&state, &query)?, wanted.limit(), Arc::clone(&state.broker));
    let read = move || broker.admin().topics.list(clock::now(), &selection, &wanted, contents);
    let (own, (mut parts, unreachable)) = tokio::join!(
        async { if audience.is_here { state.readers.read(read).await } else { Ok(TopicPage::default()) } },
        ask_peers::<TopicPage>(&state, &audience, "topics", &query, contents),
    );
    let mut page = own?;
    if audience.is_flock {
        parts.insert(0, page);
        page = TopicPage::merge(parts, limit);
    }
    let next = page.children.last().filter(|_| page.rest.is_some()).map(|row| row.topic.clone());
    Ok(Json(TopicListing { page, next, unreachable }))
}

/// The recent past of one topic.
#[derive(Serialize, Deserialize, ToSchema)]
struct TopicHistory {
    /// The clock of the node that responds, in Unix milliseconds. All times are on this clock.
    now_ms: u64,
    /// The number of messages since the nodes began to count.
    count: u64,
    /// Messages a second, over the last 10 to 20 seconds.
    per_second: f64,
    /// The retained message.
    retained: Option<MessageListing>,
    /// Up to 100 of the latest messages, oldest first.
    messages: Vec<TopicMessage>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// One message of a topic's history.
#[derive(Serialize, Deserialize, ToSchema)]
struct TopicMessage {
    /// A text by which the message is recognized in later responses.
    key: String,
    /// The time of the publish, in Unix milliseconds.
    at_ms: u64,
    /// The name of the node at which it was published.
    node: String,
    #[serde(flatten)]
    message: MessageListing,
}

/// Get a topic's retained message and its latest messages, with their properties.
///
/// The history begins with the first request for this path or for `/api/v1/topics`.
#[utoipa::path(get, path = "/api/v1/topics/history",
    params(Scope,
        ("topic" = String, Query, description = "The Topic Name.", min_length = 1, example = "lights/hall"),
        ("seconds" = Option<u64>, Query, description = "Omits older messages."),
        ("retained" = Option<bool>, Query, description = "`false` omits the retained message and `$SYS`."),
        ("payload" = Option<u32>, Query, maximum = 65536,
            description = "Bytes of each payload to include. The caller needs permission to make changes.")),
    responses((status = 200, description = "The history, which is empty for an unknown topic.", body = TopicHistory)))]
async fn history(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<TopicHistory>, Refusal> {
    let names = ["topic", "seconds", "retained", "payload", NODE, SCOPE];
    let query = Query::parse(query.as_deref().unwrap_or_default(), &names).map_err(Refusal::wrong)?;
    let topic = query.require("topic").map_err(Refusal::wrong)?.to_owned();
    TopicRef::parse(&topic).map_err(|error| Refusal::wrong(format!("topic: {error}")))?;
    let seconds = query.number("seconds").map_err(Refusal::wrong)?.unwrap_or(u64::MAX);
    let (contents, audience) = (contents(&state, &headers, &query)?, Audience::of(&state, &query)?);
    let ((asked_at, asked_ms), broker) = (clock::both(), Arc::clone(&state.broker));
    let read = move || broker.admin().topics.follow(clock::now(), &topic, contents);
    let (own, (parts, unreachable)) = tokio::join!(
        async { if audience.is_here { state.readers.read(read).await } else { Ok(TopicReport::default()) } },
        ask_peers::<TopicHistory>(&state, &audience, "topics/history", &query, contents),
    );
    let (TopicReport { count, per_second, retained, mut messages }, clocks) = (own?, clock::both());
    messages.retain(|(_, at, _)| asked_at.saturating_duration_since(*at).as_secs() < seconds);
    let messages = messages.into_iter().map(|(serial, at, message)| TopicMessage {
        key: format!("{}-{}-{serial}", state.identity.id.short(), state.identity.incarnation),
        at_ms: unix_ms_of(at, clocks),
        node: state.identity.name.clone(),
        message,
    });
    let mut all = TopicHistory {
        now_ms: clocks.1,
        count,
        per_second,
        retained,
        messages: messages.collect(),
        unreachable,
    };
    for mut part in parts {
        let behind_ms = clock_behind_ms(part.now_ms, asked_ms);
        part.messages.iter_mut().for_each(|it| it.at_ms = it.at_ms.saturating_add_signed(behind_ms));
        all.messages.append(&mut part.messages);
        all.count = all.count.saturating_add(part.count);
        all.per_second += part.per_second;
        all.retained = all.retained.or(part.retained);
    }
    all.messages.sort_cold_by_key(|message| message.at_ms);
    all.messages.drain(..all.messages.len().saturating_sub(HISTORY_MAX));
    Ok(Json(all))
}

fn contents(state: &State, headers: &HeaderMap, query: &Query) -> Result<TopicContents, Refusal> {
    let payload_bytes_max = query.get("payload").map(payload_bytes).transpose()?;
    if payload_bytes_max.is_some() {
        allow(state, headers)?;
    }
    let has_retained = query.get("retained").map_or(Ok(true), str::parse);
    let has_retained = has_retained.map_err(|_| Refusal::wrong("retained must be true or false"))?;
    Ok(TopicContents { has_retained, payload_bytes_max })
}

/// Passes the query on. The peers leave out the retained messages if this node has them all.
async fn ask_peers<T: DeserializeOwned>(
    state: &State,
    audience: &Audience,
    route: &str,
    query: &Query,
    contents: TopicContents,
) -> (Vec<T>, Vec<Unreachable>) {
    let has_all = audience.is_here && state.broker.admin().retained.mirrors_retained();
    let (retained, rest) = (contents.has_retained && !has_all, query.without(&["retained", SCOPE, NODE]));
    let (replies, mut unreachable) =
        audience.ask(&Method::GET, &format!("/api/v1/{route}?retained={retained}&{rest}")).await;
    let mut parts = Vec::new();
    for reply in replies {
        match T::deserialize(&reply.value) {
            Ok(part) => parts.push(part),
            Err(_) => unreachable.push(Unreachable::lacking(&reply, "count its topics")),
        }
    }
    (parts, unreachable)
}
