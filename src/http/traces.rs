//! `/api/v1/traces`: starts, lists and stops traces on all nodes. `reading` has their steps.

mod reading;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use flockmq_cluster::{NodeId, NodeStatus, QueryMethod};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::trace::merge::Offset;
use flockmq_runtime::trace::{Target, Trace, Tracer};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::changes::{Body, Refusal, allow, permit};
use super::flock::{Audience, NODE, Reply, SCOPE, UNKNOWN, Unreachable, ask_one};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::state::State;

const PATH: &str = "/api/v1/traces";
const SECONDS_DEFAULT: u64 = 5 * 60;
const SECONDS_MAX: u64 = 24 * 60 * 60;
/// Interval at which the running traces are offered to nodes that have joined, restarted or come back.
const OFFER_PAUSE: Duration = Duration::from_millis(500);

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, start, list, stop);
    reading::register(routes);
}

/// The handlers' share of the node's state.
#[derive(Clone)]
pub(super) struct Traces {
    tracer: Arc<Tracer>,
    /// The last measurement of each peer's clock, and its time.
    offsets: Arc<Mutex<BTreeMap<NodeId, (Offset, Instant)>>>,
    /// The peers that have been told of each trace that this node has started for the whole cluster.
    told: Arc<Mutex<BTreeMap<u64, BTreeSet<Life>>>>,
}

/// A node and its incarnation.
type Life = (NodeId, u64);

impl Traces {
    pub(super) fn new(tracer: Arc<Tracer>) -> Self {
        Self { tracer, offsets: Arc::default(), told: Arc::default() }
    }
}

/// The order to start a trace.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TraceOrder {
    /// The Client Identifier to follow. Give this or `topic`.
    #[schema(example = "lamp-7")]
    client: Option<String>,
    /// The Topic Filter to follow.
    topic: Option<String>,
    /// The length of the trace; 300 if omitted.
    #[schema(minimum = 1, maximum = 86400)]
    seconds: Option<u64>,
    /// The trace's id, 16 hexadecimal digits; a random one if omitted. A node that knows the id starts nothing.
    id: Option<String>,
}

/// A trace, summed up over the nodes that respond.
#[derive(Clone, Deserialize, Serialize, ToSchema)]
struct TraceInfo {
    /// The id of the trace.
    id: String,
    /// The client that it follows.
    client: Option<String>,
    /// The Topic Filter that it follows.
    topic: Option<String>,
    /// Whether it still takes steps.
    running: bool,
    /// The start, in milliseconds since 1970.
    started_ms: u64,
    /// The length that was requested.
    seconds: u64,
    /// Seconds until it ends.
    seconds_left: u64,
    /// Steps so far.
    steps: u64,
    /// The oldest steps, which full buffers have overwritten.
    overwritten: u64,
    /// The names of the nodes that have the trace.
    nodes: Vec<String>,
}

/// One trace.
#[derive(Serialize, ToSchema)]
struct TraceAnswer {
    /// The trace.
    trace: TraceInfo,
    /// The nodes that did not respond, or refused.
    unreachable: Vec<Unreachable>,
}

/// The traces of the cluster.
#[derive(Serialize, ToSchema)]
struct TraceList {
    /// The traces, newest first.
    traces: Vec<TraceInfo>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

impl TraceInfo {
    fn of(state: &State, trace: &Trace) -> Self {
        let progress = trace.progress(clock::now());
        let (client, topic) = match &trace.target {
            Target::Client(client) => (Some(client.to_string()), None),
            Target::Topic(topic) => (None, Some(topic.to_string())),
        };
        Self {
            id: format!("{:016x}", trace.id),
            client,
            topic,
            running: !progress.left.is_zero(),
            started_ms: state.traces.tracer.unix_us(trace.started) / 1_000,
            seconds: trace.length.as_secs(),
            seconds_left: progress.left.as_secs_f64().ceil() as u64,
            steps: progress.steps,
            overwritten: progress.overwritten,
            nodes: vec![state.identity.name.clone()],
        }
    }

    /// Adds another node's part. The start is that of the first node with the full length.
    fn join(mut self, other: Self) -> Self {
        if self.seconds < other.seconds {
            (self.started_ms, self.seconds) = (other.started_ms, other.seconds);
        }
        self.running |= other.running;
        self.seconds_left = self.seconds_left.max(other.seconds_left);
        self.steps = self.steps.saturating_add(other.steps);
        self.overwritten = self.overwritten.saturating_add(other.overwritten);
        self.nodes.extend(other.nodes);
        self.nodes.sort_cold();
        self
    }
}

/// Start a trace on all nodes.
///
/// The trace records each step of one client, or of the messages on some topics, and ends by itself.
#[utoipa::path(post, path = "/api/v1/traces", params(Scope), request_body = TraceOrder,
    responses(
        (status = 200, description = "The trace is running.", body = TraceAnswer),
        (status = 409, description = "Too many traces are running."),
        (status = 502, description = "No node has started the trace.")))]
async fn start(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    body: Body<TraceOrder>,
) -> Result<Response, Refusal> {
    let order = permit(&state, &headers, body)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    let (peers, audience) = (live_peers(&state), Audience::of(&state, &query)?);
    let target = Target::new(order.client.as_deref(), order.topic.as_deref()).map_err(Refusal::wrong)?;
    let seconds = order.seconds.unwrap_or(SECONDS_DEFAULT);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        return Err(Refusal::wrong("seconds: must be from 1 s to 24 h"));
    }
    let id = order.id.as_deref().map_or_else(|| Ok(rand::random()), parse_id)?;
    let own = audience.is_here.then(|| state.traces.tracer.start(id, target, Duration::from_secs(seconds)));
    let own = own.transpose().map_err(|error| Refusal::new(StatusCode::CONFLICT, error.to_string()))?;
    let order = TraceOrder { id: Some(format!("{id:016x}")), ..order };
    let (replies, unreachable) = audience.post(PATH, &json!(order)).await;
    if audience.is_flock && query.get(NODE).is_none() {
        let told = peers.iter().filter(|peer| replies.iter().any(|reply| reply.id == peer.id));
        state.traces.told.lock().insert(id, told.map(|peer| (peer.id, peer.incarnation)).collect());
    }
    Ok(answer(&state, id, own, (replies, unreachable)))
}

/// List the traces of all nodes.
///
/// An ended trace stays for an hour, unless newer ones need its place.
#[utoipa::path(get, path = "/api/v1/traces", params(Scope),
    responses((status = 200, description = "The traces.", body = TraceList)))]
async fn list(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<TraceList>, Refusal> {
    allow(&state, &headers)?;
    let audience = audience(&state, query)?;
    let own = if audience.is_here { state.traces.tracer.all() } else { Vec::new() };
    let mut parts: Vec<TraceInfo> = own.iter().map(|trace| TraceInfo::of(&state, trace)).collect();
    let (replies, mut unreachable) = audience.ask(&Method::GET, PATH).await;
    for reply in replies {
        match Vec::<TraceInfo>::deserialize(&reply.value["traces"]) {
            Ok(theirs) => parts.extend(theirs),
            Err(_) => unreachable.push(Unreachable::lacking(&reply, "trace")),
        }
    }
    parts.sort_cold_by(|a, b| a.id.cmp(&b.id));
    let whole =
        parts.chunk_by(|a, b| a.id == b.id).filter_map(|parts| parts.iter().cloned().reduce(TraceInfo::join));
    let mut traces: Vec<TraceInfo> = whole.collect();
    traces.sort_cold_by_key(|trace| std::cmp::Reverse(trace.started_ms));
    Ok(Json(TraceList { traces, unreachable }))
}

/// Stop a trace on all nodes.
///
/// Its steps stay readable.
#[utoipa::path(delete, path = "/api/v1/traces/{id}",
    params(Scope, ("id" = String, Path, pattern = "^[0-9a-f]{16}$", description = "The id of the trace.")),
    responses(
        (status = 200, description = "The trace has ended.", body = TraceAnswer),
        (status = 404, description = "No node has this trace."),
        (status = 502, description = "No responding node has this trace.")))]
async fn stop(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    id: Id,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    allow(&state, &headers)?;
    let (id, audience) = (id_in(id)?, audience(&state, query)?);
    let own = state.traces.tracer.find(id).filter(|_| audience.is_here).inspect(|trace| trace.stop());
    Ok(answer(&state, id, own, audience.ask(&Method::DELETE, &format!("{PATH}/{id:016x}")).await))
}

type Id = Result<Path<String>, PathRejection>;

fn id_in(path: Id) -> Result<u64, Refusal> {
    parse_id(&path?)
}

fn parse_id(text: &str) -> Result<u64, Refusal> {
    let id = u64::from_str_radix(text, 16).ok().filter(|id| format!("{id:016x}") == text);
    id.ok_or_else(|| {
        Refusal::wrong("a trace id must have 16 hexadecimal digits: `flockmq trace --list` shows it")
    })
}

fn audience(state: &State, query: Option<String>) -> Result<Audience, Refusal> {
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    Audience::of(state, &query)
}

fn answer(
    state: &State,
    id: u64,
    own: Option<Arc<Trace>>,
    (replies, mut unreachable): (Vec<Reply>, Vec<Unreachable>),
) -> Response {
    let mut parts: Vec<TraceInfo> = own.iter().map(|trace| TraceInfo::of(state, trace)).collect();
    for reply in replies.iter().filter(|reply| reply.value[UNKNOWN] != true) {
        match TraceInfo::deserialize(&reply.value["trace"]) {
            Ok(part) => parts.push(part),
            Err(_) => unreachable.push(Unreachable::lacking(reply, "trace")),
        }
    }
    match parts.into_iter().reduce(TraceInfo::join) {
        Some(trace) => Json(TraceAnswer { trace, unreachable }).into_response(),
        None => Unknown { id, unreachable }.into_response(),
    }
}

/// No node that answers has the trace.
struct Unknown {
    id: u64,
    unreachable: Vec<Unreachable>,
}

impl IntoResponse for Unknown {
    fn into_response(self) -> Response {
        let Self { id, unreachable } = self;
        if unreachable.is_empty() {
            let error = json!({ "error": format!("there is no trace {id:016x}"), UNKNOWN: true });
            return (StatusCode::NOT_FOUND, Json(error)).into_response();
        }
        let error = format!("no responding node has the trace {id:016x}");
        (StatusCode::BAD_GATEWAY, Json(json!({ "error": error, "unreachable": unreachable }))).into_response()
    }
}

/// Passes the traces that began here on to the nodes that have missed their start, until this node stops.
pub(super) async fn offer_to_newcomers(mut state: State, tasks: Tasks) {
    // An operator has started each trace.
    state.changes.allowed = true;
    let offers = async {
        loop {
            tokio::time::sleep(OFFER_PAUSE).await;
            let running = state.traces.tracer.running();
            state.traces.told.lock().retain(|id, _| state.traces.tracer.find(*id).is_some());
            for trace in running.iter() {
                for peer in live_peers(&state) {
                    offer(&state, trace, &peer).await;
                }
            }
        }
    };
    tasks.stopping().run_until_cancelled(offers).await;
}

async fn offer(state: &State, trace: &Trace, peer: &NodeStatus) {
    let life = (peer.id, peer.incarnation);
    let is_new = state.traces.told.lock().get(&trace.id).is_some_and(|told| !told.contains(&life));
    let TraceInfo { id, client, topic, running, seconds_left, .. } = TraceInfo::of(state, trace);
    if !is_new || !running {
        return;
    }
    let order = json!(TraceOrder { client, topic, seconds: Some(seconds_left), id: Some(id) });
    let (method, path) = (
        QueryMethod::Post(order.to_string().into_bytes()),
        format!("{PATH}?{SCOPE}=node&{NODE}={}", peer.id),
    );
    let answer = ask_one(state, peer, method, path).await;
    // A node that has just started answers 503 for a moment.
    if answer.is_ok_and(|(status, _)| !status.is_server_error()) {
        state.traces.told.lock().entry(trace.id).or_default().insert(life);
    }
}

fn live_peers(state: &State) -> Vec<NodeStatus> {
    let nodes = state.cluster.iter().flat_map(|cluster| cluster.admin().status().nodes);
    nodes.filter(|node| !node.is_self && node.state == "live").collect()
}
