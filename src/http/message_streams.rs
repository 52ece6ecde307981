//! The streams of `[[stream]]`: their state in the whole flock, purging, and the stored messages of a topic.
//! Server-sent events are in `stream`.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use flockmq_broker::{PayloadListing, StreamMessage, StreamReport};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::net::ask::{Method, encode_segment};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::changes::{Body, Refusal, allow, permit};
use super::flock::{Audience, Unreachable, parse_replies};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::state::State;

const PATH: &str = "/api/v1/streams";
/// The ability that a peer without these routes lacks.
const ABILITY: &str = "keep streams";
const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;
const PAYLOAD_BYTES_DEFAULT: u64 = 1_024;
const PAYLOAD_BYTES_MAX: u64 = 16 << 10;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list_streams, show_stream, purge_stream, list_stream_messages);
}

/// The streams.
#[derive(Serialize, Deserialize, ToSchema)]
struct StreamList {
    /// The streams, by name.
    streams: Vec<StreamReport>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The body of a purge, which has no fields.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct StreamPurge {}

/// The result of a purge.
#[derive(Serialize, Deserialize, ToSchema)]
struct StreamPurged {
    /// Whether the node with the stream's messages has dropped them.
    done: bool,
    /// The number of dropped messages; 0 for a stream that is no longer configured.
    purged: u64,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The newest stored messages of a topic.
#[derive(Default, Serialize, ToSchema)]
struct StoredMessages {
    /// The stream that has them; null if no stream has the topic, or if it does not respond.
    stream: Option<String>,
    /// The messages, oldest first.
    messages: Vec<StoredMessage>,
    /// Whether the stream is known to have no older message of the topic.
    complete: bool,
}

/// A message in a stream.
#[derive(Serialize, ToSchema)]
struct StoredMessage {
    /// The message's time in the stream, in milliseconds since 1970.
    at_ms: u64,
    /// The message's number in the stream.
    position: u64,
    /// The Topic Name.
    topic: String,
    /// The QoS of the PUBLISH.
    qos: u8,
    /// The RETAIN flag of the PUBLISH.
    retain: bool,
    /// The publisher's Client Identifier.
    publisher: Option<String>,
    /// The size of the whole payload.
    payload_bytes: usize,
    /// The beginning of the payload, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    /// The beginning of any other payload, in Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    /// Whether the payload is longer than shown.
    payload_truncated: bool,
}

/// List the streams, with the node, the size and the readers of each.
#[utoipa::path(get, path = "/api/v1/streams", params(Scope),
    responses((status = 200, description = "All streams.", body = StreamList)))]
async fn list_streams(Shared(state): Shared<State>, query: RawQuery) -> Result<Json<StreamList>, Refusal> {
    Ok(Json(gather(&state, &Audience::of_raw(&state, &query)?).await))
}

/// Show one stream.
#[utoipa::path(get, path = "/api/v1/streams/{name}",
    params(("name" = String, Path, description = "The stream's name.", example = "climate"), Scope),
    responses(
        (status = 200, description = "A list with this stream.", body = StreamList),
        (status = 404, description = "No responding node has the stream or its messages.")))]
async fn show_stream(
    Shared(state): Shared<State>,
    name: Result<Path<String>, PathRejection>,
    query: RawQuery,
) -> Result<Json<StreamList>, Refusal> {
    let Path(name) = name?;
    find(&state, &Audience::of_raw(&state, &query)?, &name).await.map(Json)
}

/// Drop all messages of a stream.
#[utoipa::path(post, path = "/api/v1/streams/{name}/purge", request_body = StreamPurge,
    params(("name" = String, Path, description = "The stream's name.", example = "climate"), Scope),
    responses(
        (status = 200, description = "The request was sent to the nodes; `done` says whether the messages are \
             deleted.", body = StreamPurged),
        (status = 404, description = "No responding node has the stream or its messages.")))]
async fn purge_stream(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    name: Result<Path<String>, PathRejection>,
    query: RawQuery,
    body: Body<StreamPurge>,
) -> Result<Json<StreamPurged>, Refusal> {
    let StreamPurge {} = permit(&state, &headers, body)?;
    let (Path(name), mut audience) = (name?, Audience::of_raw(&state, &query)?);
    if audience.is_flock {
        let unreachable = find(&state, &audience, &name).await?.unreachable;
        audience.leave_out(&unreachable);
    }
    let path = format!("{PATH}/{}/purge", encode_segment(&name));
    let (others, unreachable) =
        parse_replies::<StreamPurged>(audience.post(&path, &json!({})).await, ABILITY);
    let own = if audience.is_here { purge_here(&state, name).await } else { None };
    Ok(Json(StreamPurged {
        done: own.is_some() || others.iter().any(|it| it.done),
        purged: others.iter().map(|it| it.purged).chain(own).sum(),
        unreachable,
    }))
}

/// List the newest messages that a stream has of one topic.
///
/// The response has payloads, so it is for operators only.
#[utoipa::path(get, path = "/api/v1/stream-messages",
    params(
        ("topic" = String, Query, description = "The Topic Name.", min_length = 1, example = "sensors/hall"),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 1000, description = "The maximum number of messages; \
             100 by default."),
        ("payload" = Option<u32>, Query, maximum = 16384, description = "Bytes of each payload; 1,024 by default.")),
    responses((status = 200, description = "The messages.", body = StoredMessages)))]
async fn list_stream_messages(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<StoredMessages>, Refusal> {
    allow(&state, &headers)?;
    let query =
        Query::parse(&query.unwrap_or_default(), &["topic", "limit", "payload"]).map_err(Refusal::wrong)?;
    let topic = query.require("topic").map_err(Refusal::wrong)?;
    TopicRef::parse(topic).map_err(|error| Refusal::wrong(format!("topic: {error}")))?;
    let limit = query.limit(LIMIT_DEFAULT, LIMIT_MAX).map_err(Refusal::wrong)?;
    let shown = query.number("payload").map_err(Refusal::wrong)?.unwrap_or(PAYLOAD_BYTES_DEFAULT);
    if PAYLOAD_BYTES_MAX < shown {
        return Err(Refusal::wrong(format!(
            "payload must be a number of bytes, at most {PAYLOAD_BYTES_MAX}"
        )));
    }
    let history = state.broker.streams().history(topic, limit).await;
    Ok(Json(history.map_or_else(StoredMessages::default, |history| StoredMessages {
        stream: Some(history.stream),
        messages: history.messages.iter().map(|it| StoredMessage::new(it, shown as usize)).collect(),
        complete: history.is_complete,
    })))
}

impl StoredMessage {
    fn new(stored: &StreamMessage, shown_bytes: usize) -> Self {
        let (message, payload) = (&stored.message, stored.message.payload());
        let shown = PayloadListing::new(&payload[..payload.len().min(shown_bytes)], payload.len());
        Self {
            at_ms: stored.unix_us / 1_000,
            position: stored.position,
            topic: message.topic().as_str().to_owned(),
            qos: message.qos().into(),
            retain: message.retain(),
            publisher: message.publication().publisher.map(str::to_owned),
            payload_bytes: payload.len(),
            payload: shown.text,
            payload_base64: shown.base64,
            payload_truncated: shown.is_truncated,
        }
    }
}

/// Purges the stream if this node has its messages. The purge runs to its end even if the caller stops waiting.
async fn purge_here(state: &State, name: String) -> Option<u64> {
    let (broker, (tell, told)) = (state.broker.clone(), tokio::sync::oneshot::channel());
    state.tasks.spawn("stream-purge", async move { _ = tell.send(broker.streams().purge(&name).await) });
    told.await.ok().flatten()
}

async fn find(state: &State, audience: &Audience, name: &str) -> Result<StreamList, Refusal> {
    let mut list = gather(state, audience).await;
    list.streams.retain(|it| it.name == name);
    if list.streams.is_empty() {
        return Err(Refusal::new(StatusCode::NOT_FOUND, format!("there is no stream {name:?}")));
    }
    Ok(list)
}

/// Joins the reports of the nodes. The node with a stream's messages describes it, and the others add their readers.
async fn gather(state: &State, audience: &Audience) -> StreamList {
    let (lists, unreachable) = parse_replies::<StreamList>(audience.ask(&Method::GET, PATH).await, ABILITY);
    let mut reports = if audience.is_here { state.broker.streams().report() } else { Vec::new() };
    reports.extend(lists.into_iter().flat_map(|list| list.streams));
    reports.sort_cold_by_key(|it| (it.node.is_none(), !it.ready));
    let mut streams = BTreeMap::new();
    for mut report in reports {
        let readers = std::mem::take(&mut report.readers);
        streams.entry(report.name.clone()).or_insert(report).readers += readers;
    }
    StreamList { streams: streams.into_values().collect(), unreachable }
}
