//! `GET /api/v1/live`: a sample of the messages that are published anywhere in the flock, as server-sent events.
//!
//! Each node watches the messages that are published at it, and the node with the stream collects a few of them
//! several times a second. The other messages are only counted, and never cross a link for the watcher.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{Extensions, HeaderMap, StatusCode};
use axum::response::Response;
use flockmq_broker::{PayloadListing, TapQuery, Tapped};
use flockmq_cluster::{NodeStatus, QueryMethod};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::ask::encode;
use flockmq_runtime::net::clock;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::changes::{Refusal, allow};
use super::flock::{Unreachable, ask_one};
use super::monitor::{clock_behind_ms, unix_ms_of};
use super::openapi::{Routes, serve};
use super::query::Query;
use super::state::State;
use super::stream::{self, Source, write_event};

/// Most messages that a stream shows within any second.
const SHOWN_MAX: usize = 20;
const SECOND: Duration = Duration::from_secs(1);
/// Interval between collections. It grows by itself for each [`PEERS_PER_PAUSE`] peers, up to a second.
const PAUSE: Duration = Duration::from_millis(250);
const PEERS_PER_PAUSE: usize = 8;
/// Time that a collection waits for a peer.
const PEER_TIME_MAX: Duration = Duration::from_secs(2);
const PAYLOAD_BYTES_DEFAULT: u64 = 1_024;
const PAYLOAD_BYTES_MAX: u64 = 16 << 10;
/// Longest filter. Encoded, it must fit into a query to a peer.
const FILTER_BYTES_MAX: usize = 4_096;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, watch, batch);
}

/// The beginning of a message that has just been published.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct LiveMessage {
    /// The time of the publish, in Unix milliseconds.
    at_ms: u64,
    /// The name of the node at which it was published.
    node: String,
    /// The Topic Name.
    topic: String,
    /// The publisher's QoS.
    qos: u8,
    /// The publisher's RETAIN flag.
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

/// The messages of one node since its last batch.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct LiveBatch {
    /// The node's clock, in Unix milliseconds.
    now_ms: u64,
    /// The number of messages that matched.
    matched: u64,
    /// The first of them.
    messages: Vec<LiveMessage>,
}

/// The data of the event `rate`.
#[derive(Debug, Default, Serialize, ToSchema)]
#[schema(as = LiveRate)]
struct Rate {
    /// The number of messages that matched.
    matched: u64,
    /// The number of those that the stream has shown.
    shown: usize,
    /// The time that the numbers cover, in milliseconds.
    ms: u64,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The data of an event `message` or `rate`.
#[derive(ToSchema)]
#[serde(untagged)]
#[allow(dead_code, reason = "the type only describes JSON")]
enum LiveEvent {
    Message(LiveMessage),
    Rate(Rate),
}

/// Watch the messages of the whole cluster.
///
/// At most 20 events `message` come in a second. An event `rate` comes when the watch has begun and then every second,
/// with the messages `matched` and `shown` in the last `ms` milliseconds, and the `unreachable` nodes. The stream ends
/// after 100 seconds. The caller needs the right to make changes.
#[utoipa::path(get, path = "/api/v1/live",
    params(
        ("filter" = Option<String>, Query, max_length = 4096, description = "A topic filter; `#` by default."),
        ("payload" = Option<u32>, Query, maximum = 16384, description = "Bytes of each payload; 1,024 by default.")),
    responses((status = 200, description = "Server-sent events; the `data` of each is one of these.",
        content_type = "text/event-stream", body = LiveEvent)))]
async fn watch(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    extensions: Extensions,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    allow(&state, &headers)?;
    let query =
        Query::parse(query.as_deref().unwrap_or_default(), &["filter", "payload"]).map_err(Refusal::wrong)?;
    let (wanted, path) = wanted(rand::random(), &query)?;
    let place = state.streams.for_messages(&extensions)?;
    own_batch(&state, &wanted)?;
    let watcher = Watcher {
        state,
        wanted,
        path,
        pause: Duration::ZERO,
        shown_at: VecDeque::new(),
        rate: Rate::default(),
        told_at: None,
        is_busy: false,
    };
    Ok(stream::respond(place, watcher))
}

/// Collect this node's messages for a watcher at a peer.
///
/// Nodes use this among themselves. Other callers want `/api/v1/live`. The first request begins the watch, which ends
/// five seconds after the last. The caller needs the right to make changes.
#[utoipa::path(get, path = "/api/v1/live/batch",
    params(
        ("watch" = Option<u64>, Query, description = "A number that names the watch."),
        ("filter" = Option<String>, Query, max_length = 4096, description = "A topic filter; `#` by default."),
        ("payload" = Option<u32>, Query, maximum = 16384, description = "Bytes of each payload; 1,024 by default.")),
    responses((status = 200, description = "The messages since the last request.", body = LiveBatch)))]
async fn batch(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<LiveBatch>, Refusal> {
    allow(&state, &headers)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["watch", "filter", "payload"]);
    let query = query.map_err(Refusal::wrong)?;
    let (wanted, _) = wanted(query.number("watch").map_err(Refusal::wrong)?.unwrap_or_default(), &query)?;
    own_batch(&state, &wanted).map(Json)
}

/// The watch for this node, and the path that asks a peer for the same.
fn wanted(id: u64, query: &Query) -> Result<(TapQuery, String), Refusal> {
    let filter = query.get("filter").unwrap_or("#");
    let payload = query.number("payload").map_err(Refusal::wrong)?.unwrap_or(PAYLOAD_BYTES_DEFAULT);
    if PAYLOAD_BYTES_MAX < payload {
        return Err(Refusal::wrong(format!(
            "payload must be a number of bytes, at most {PAYLOAD_BYTES_MAX}"
        )));
    }
    if FILTER_BYTES_MAX < filter.len() {
        return Err(Refusal::wrong(format!("filter can have at most {FILTER_BYTES_MAX} bytes")));
    }
    let wanted = TapQuery::new(id, filter, payload as usize);
    let wanted = wanted.map_err(|error| Refusal::wrong(format!("filter: {error}")))?;
    Ok((wanted, format!("/api/v1/live/batch?watch={id}&filter={}&payload={payload}", encode(filter))))
}

fn own_batch(state: &State, wanted: &TapQuery) -> Result<LiveBatch, Refusal> {
    let read = state.broker.admin().tap.read(clock::now(), wanted);
    let (matched, kept) =
        read.map_err(|error| Refusal::new(StatusCode::TOO_MANY_REQUESTS, error.to_string()))?;
    let clocks @ (_, now_ms) = clock::both();
    let message = |Tapped { at, topic, qos, retain, publisher, payload_bytes, payload }| {
        let PayloadListing { text, base64, is_truncated } = PayloadListing::new(&payload, payload_bytes);
        LiveMessage {
            at_ms: unix_ms_of(at, clocks),
            node: state.identity.name.clone(),
            topic,
            qos,
            retain,
            publisher,
            payload_bytes,
            payload: text,
            payload_base64: base64,
            payload_truncated: is_truncated,
        }
    };
    Ok(LiveBatch { now_ms, matched, messages: kept.into_iter().map(message).collect() })
}

/// The source of `/api/v1/live`.
struct Watcher {
    state: State,
    wanted: TapQuery,
    path: String,
    pause: Duration,
    /// The times at which the messages of the last second were shown.
    shown_at: VecDeque<Instant>,
    /// The counts since `told_at`.
    rate: Rate,
    told_at: Option<Instant>,
    /// Whether more messages matched in the last second than can be shown.
    is_busy: bool,
}

impl Watcher {
    async fn peer_batch(&self, peer: &NodeStatus) -> Result<LiveBatch, String> {
        if ["down", "suspect"].contains(&peer.state) {
            return Err(peer.state.to_owned());
        }
        let asked_ms = clock::unix_ms();
        let asked = ask_one(&self.state, peer, QueryMethod::Get, self.path.clone());
        let late = |_| format!("no response within {} s", PEER_TIME_MAX.as_secs());
        let mut batch: LiveBatch = match tokio::time::timeout(PEER_TIME_MAX, asked).await.map_err(late)?? {
            (StatusCode::OK, value) => {
                serde_json::from_value(value).map_err(|_| "it does not look like a FlockMQ node")?
            }
            (StatusCode::NOT_FOUND, _) => {
                return Err("it runs an earlier release, which cannot show its messages".to_owned());
            }
            (status, value) => {
                return Err(value["error"].as_str().map_or_else(|| status.to_string(), str::to_owned));
            }
        };
        let behind_ms = clock_behind_ms(batch.now_ms, asked_ms);
        batch.messages.iter_mut().for_each(|it| it.at_ms = it.at_ms.saturating_add_signed(behind_ms));
        Ok(batch)
    }

    /// Shows as many of the messages as the limit allows, chosen evenly.
    fn show(&mut self, now: Instant, mut messages: Vec<LiveMessage>, out: &mut Vec<u8>) {
        self.shown_at.retain(|at| now < *at + SECOND);
        let mut room = SHOWN_MAX - self.shown_at.len();
        if self.is_busy {
            // A steady flow would otherwise be shown in one lump each second.
            room = room.min((SHOWN_MAX as f32 * self.pause.as_secs_f32()).ceil() as usize);
        }
        messages.sort_cold_by_key(|message| message.at_ms);
        let count = messages.len().min(room);
        for number in 0..count {
            write_event(out, "message", &messages[number * messages.len() / count]);
            self.shown_at.push_back(now);
        }
        self.rate.shown += count;
    }
}

impl Source for Watcher {
    async fn next(&mut self, out: &mut Vec<u8>) {
        tokio::time::sleep(self.pause).await;
        let mut peers = self.state.cluster.as_ref().map(|it| it.admin().status().nodes).unwrap_or_default();
        peers.retain(|node| !node.is_self && node.state != "left");
        self.pause = SECOND.min(PAUSE * (1 + peers.len() / PEERS_PER_PAUSE) as u32);
        let answers = join_all(peers.iter().map(|peer| self.peer_batch(peer))).await;
        let mut batches: Vec<LiveBatch> = own_batch(&self.state, &self.wanted).into_iter().collect();
        for (peer, answer) in peers.iter().zip(answers) {
            match answer {
                Ok(batch) => batches.push(batch),
                Err(_) if self.rate.unreachable.iter().any(|known| known.id == peer.id) => {}
                Err(reason) => self.rate.unreachable.push(Unreachable::new(peer, &reason)),
            }
        }
        let now = clock::now();
        self.rate.matched = batches.iter().fold(self.rate.matched, |sum, it| sum.saturating_add(it.matched));
        self.show(now, batches.into_iter().flat_map(|batch| batch.messages).collect(), out);
        if self.told_at.is_none_or(|at| at + SECOND <= now) {
            let since = self.told_at.replace(now).unwrap_or(now);
            let ms = u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX);
            let rate = Rate { ms, ..std::mem::take(&mut self.rate) };
            self.is_busy = (SHOWN_MAX as u64) < rate.matched;
            write_event(out, "rate", &rate);
        }
    }
}
