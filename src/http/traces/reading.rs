//! Reads the steps of a trace from all nodes, page by page or as a stream of events.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{Extensions, HeaderMap};
use axum::response::{IntoResponse, Response};
use flockmq_cluster::{NodeId, QueryMethod};
use flockmq_runtime::net::clock;
use flockmq_runtime::trace::TraceStep;
use flockmq_runtime::trace::merge::{Offset, Page, merge};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Id, PATH, TraceInfo, Unknown, id_in};
use crate::changes::{Refusal, allow};
use crate::flock::{Audience, NODE, SCOPE, UNKNOWN, Unreachable};
use crate::openapi::{Routes, Scope, serve};
use crate::query::Query;
use crate::state::State;
use crate::stream::{self, Source, write_event};

const LIMIT_DEFAULT: usize = 500;
const LIMIT_MAX: usize = 2_000;
/// Time for which the measurement of a peer's clock is kept.
const OFFSET_TIME: Duration = Duration::from_secs(60);
/// Interval at which a stream looks for new steps.
const STREAM_PAUSE: Duration = Duration::from_millis(250);

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, read, events);
}

/// The next steps of a trace.
#[derive(Deserialize, Serialize, ToSchema)]
struct TracePage {
    /// The trace.
    trace: TraceInfo,
    /// The steps of all nodes, in order.
    steps: Vec<TraceStep>,
    /// The `cursor` for the next request.
    cursor: String,
    /// Whether more steps are ready now.
    more: bool,
    /// Whether the trace has ended and this page has its last steps.
    done: bool,
    /// Steps before this page that were overwritten unread.
    missed: u64,
    /// The clock of the node that responds, in microseconds since 1970.
    now_us: u64,
    /// With `scope=node`: the time up to which the node has all its steps; null after the end.
    complete_us: Option<u64>,
    /// The nodes whose steps are missing from this page.
    unreachable: Vec<Unreachable>,
}

/// The position of the next step at each node.
#[derive(Clone, Default)]
struct Cursor(BTreeMap<String, u64>);

impl Cursor {
    fn parse(text: &str) -> Result<Self, Refusal> {
        let position = |part: &str| {
            let (node, position) = part.split_once('.')?;
            let is_id = !node.is_empty() && node.bytes().all(|byte| byte.is_ascii_hexdigit());
            is_id.then_some((node.to_owned(), position.parse().ok()?))
        };
        let positions: Option<_> = text.split('-').filter(|part| !part.is_empty()).map(position).collect();
        positions.map(Self).ok_or_else(|| Refusal::wrong("cursor: it is not the cursor of an earlier page"))
    }

    fn of(&self, node: NodeId) -> u64 {
        self.0.get(&node.short()).copied().unwrap_or_default()
    }

    fn text(&self) -> String {
        self.0.iter().map(|(node, position)| format!("{node}.{position}")).collect::<Vec<_>>().join("-")
    }
}

/// Read the steps of a trace.
///
/// Pass each page's `cursor` to the next request, until `done` is true.
#[utoipa::path(get, path = "/api/v1/traces/{id}",
    params(Scope,
        ("id" = String, Path, pattern = "^[0-9a-f]{16}$", description = "The id of the trace."),
        ("cursor" = Option<String>, Query, description = "The `cursor` of the previous page; the start if omitted."),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 2000, description = "The maximum number of steps; \
             500 if omitted.")),
    responses(
        (status = 200, description = "The next steps.", body = TracePage),
        (status = 404, description = "No node has this trace."),
        (status = 502, description = "No responding node has this trace.")))]
async fn read(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    id: Id,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    allow(&state, &headers)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["cursor", "limit", NODE, SCOPE]);
    let query = query.map_err(Refusal::wrong)?;
    let limit = query.limit(LIMIT_DEFAULT, LIMIT_MAX).map_err(Refusal::wrong)?;
    let mut cursor = Cursor::parse(query.get("cursor").unwrap_or_default())?;
    let page = next_page(&state, &Audience::of(&state, &query)?, id_in(id)?, &mut cursor, limit).await;
    Ok(page.map(Json).into_response())
}

/// Follow a trace.
///
/// Each event has the name `steps`, and its id is the cursor. The stream ends after a page with `done`, or after
/// 100 s; ask again with `Last-Event-ID`, as browsers do.
#[utoipa::path(get, path = "/api/v1/traces/{id}/events",
    params(Scope,
        ("id" = String, Path, pattern = "^[0-9a-f]{16}$", description = "The id of the trace."),
        ("cursor" = Option<String>, Query, description = "The `cursor` of a page; the start if omitted.")),
    responses(
        (status = 200, description = "Server-sent events; the `data` of each is one of these.",
            content_type = "text/event-stream", body = TracePage),
        (status = 404, description = "No node has this trace."),
        (status = 502, description = "No responding node has this trace.")))]
async fn events(
    Shared(state): Shared<State>,
    extensions: Extensions,
    headers: HeaderMap,
    id: Id,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    allow(&state, &headers)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["cursor", NODE, SCOPE])
        .map_err(Refusal::wrong)?;
    let place = state.streams.for_messages(&extensions)?;
    let resumed = headers.get("last-event-id").and_then(|value| value.to_str().ok());
    let (id, mut cursor) = (id_in(id)?, Cursor::parse(resumed.or(query.get("cursor")).unwrap_or_default())?);
    let first = match next_page(&state, &Audience::of(&state, &query)?, id, &mut cursor, LIMIT_DEFAULT).await
    {
        Ok(page) => page,
        Err(unknown) => return Ok(unknown.into_response()),
    };
    Ok(stream::respond(
        place,
        Stream { state, query, id, cursor, first: Some(first), pause: Some(Duration::ZERO) },
    ))
}

struct Stream {
    state: State,
    query: Query,
    id: u64,
    cursor: Cursor,
    first: Option<TracePage>,
    /// The wait before the next page; `None` after the last one.
    pause: Option<Duration>,
}

impl Stream {
    async fn next_page(&mut self) -> Option<TracePage> {
        if self.first.is_some() {
            return self.first.take();
        }
        tokio::time::sleep(self.pause?).await;
        let audience = Audience::of(&self.state, &self.query).ok()?;
        next_page(&self.state, &audience, self.id, &mut self.cursor, LIMIT_DEFAULT).await.ok()
    }
}

impl Source for Stream {
    async fn next(&mut self, out: &mut Vec<u8>) {
        let page = self.next_page().await;
        self.pause = page
            .as_ref()
            .filter(|page| !page.done)
            .map(|page| if page.more { Duration::ZERO } else { STREAM_PAUSE });
        if let Some(page) = page {
            out.extend_from_slice(format!("id: {}\n", page.cursor).as_bytes());
            write_event(out, "steps", &page);
        }
    }

    fn has_ended(&self) -> bool {
        self.pause.is_none()
    }
}

/// Asks all nodes for their steps from the cursor on, merges them and moves the cursor.
async fn next_page(
    state: &State,
    audience: &Audience,
    id: u64,
    cursor: &mut Cursor,
    limit: usize,
) -> Result<TracePage, Unknown> {
    let tracer = &state.traces.tracer;
    // Short pages would hide the causes of steps from the merge.
    let each = if audience.is_flock { limit.max(LIMIT_DEFAULT) } else { limit };
    let path = format!("{PATH}/{id:016x}?limit={each}&cursor={}", cursor.text());
    let (asked, now_us) = (clock::now(), tracer.unix_us(clock::now()));
    let (replies, mut unreachable) = audience.ask_timed(&QueryMethod::Get, &path).await;
    let (mut nodes, mut parts, mut pages) = (Vec::new(), Vec::new(), Vec::new());
    if let Some(trace) = tracer.find(id).filter(|_| audience.is_here) {
        let mut page = tracer.read(&trace, cursor.of(state.identity.id), each);
        add_names(state, &mut page.steps);
        nodes.push(state.identity.id);
        parts.push(TraceInfo::of(state, &trace));
        pages.push((page, Offset::default()));
    }
    let complete_us = pages.first().filter(|_| !audience.is_flock).and_then(|(page, _)| page.complete_us);
    for (reply, answered) in replies.iter().filter(|(reply, _)| reply.value[UNKNOWN] != true) {
        let Ok(theirs) = TracePage::deserialize(&reply.value) else {
            unreachable.push(Unreachable::lacking(reply, "trace"));
            continue;
        };
        let end = Cursor::parse(&theirs.cursor).unwrap_or_default().of(reply.id);
        let TracePage { trace, steps, more, missed, now_us, complete_us, .. } = theirs;
        let page = Page {
            first: end.saturating_sub(steps.len() as u64),
            missed,
            steps,
            has_more: more,
            complete_us,
        };
        let measured = Offset::measured(tracer.unix_us(asked), now_us, tracer.unix_us(*answered));
        nodes.push(reply.id);
        parts.push(trace);
        pages.push((page, best_offset(state, reply.id, measured)));
    }
    let Some(trace) = parts.into_iter().reduce(TraceInfo::join) else {
        return Err(Unknown { id, unreachable });
    };
    let steps = merge(&mut pages, limit);
    cursor.0.extend(nodes.iter().zip(&pages).map(|(node, (page, _))| (node.short(), page.first)));
    let has_more =
        pages.iter().any(|(page, _)| page.has_more || (steps.len() == limit && !page.steps.is_empty()));
    Ok(TracePage {
        trace,
        cursor: cursor.text(),
        more: has_more && !steps.is_empty(),
        done: pages
            .iter()
            .all(|(page, _)| page.complete_us.is_none() && !page.has_more && page.steps.is_empty()),
        missed: pages.iter().fold(0, |sum: u64, (page, _)| sum.saturating_add(page.missed)),
        steps,
        now_us,
        complete_us,
        unreachable,
    })
}

/// Adds this node's name to its steps, and replaces the ids of peers by their names.
fn add_names(state: &State, steps: &mut [TraceStep]) {
    let cluster = state.cluster.iter().filter(|_| steps.iter().any(|step| step.peer.is_some()));
    let nodes = cluster.flat_map(|cluster| cluster.admin().status().nodes);
    let names: BTreeMap<String, String> = nodes.map(|node| (node.id.to_string(), node.name)).collect();
    for step in steps {
        (step.node, step.node_id) = (state.identity.name.clone(), state.identity.id.to_string());
        step.peer = step.peer.take().map(|id| names.get(&id).cloned().unwrap_or(id));
    }
}

/// Combines a measurement of a peer's clock with the earlier ones.
fn best_offset(state: &State, peer: NodeId, measured: Offset) -> Offset {
    let (now, mut offsets) = (clock::now(), state.traces.offsets.lock());
    offsets.retain(|_, (_, at)| now < *at + OFFSET_TIME);
    let age_us = |at: Instant| now.saturating_duration_since(at).as_micros() as u64;
    let best = offsets.get(&peer).map_or(measured, |(earlier, at)| measured.narrowed(*earlier, age_us(*at)));
    offsets.insert(peer, (best, now));
    best
}
