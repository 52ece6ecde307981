//! Reads the steps of a trace from all nodes, page by page or as a stream of events.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use axum::response::Response;
use flockmq_api::traces::{FollowTrace, ReadTrace, TraceInfo, TracePage, unknown_trace};
use flockmq_api::{ApiError, Limit, Targets};
use flockmq_cluster::NodeId;
use flockmq_runtime::net::clock;
use flockmq_runtime::trace::merge::Offset;
use flockmq_runtime::trace::{TraceStep, merge};

use super::{describe_trace, parse_id};
use crate::executor::context::Context;
use crate::executor::event_stream::{EventSource, stream_events, write_event};
use crate::executor::targets::TargetNodes;
use crate::state::State;

const LIMIT_DEFAULT: usize = 500;
/// Time for which the measurement of a peer's clock is kept.
const OFFSET_TIME: Duration = Duration::from_secs(60);
/// Interval at which a stream looks for new steps.
const STREAM_PAUSE: Duration = Duration::from_millis(250);

/// The position of the next step at each node.
#[derive(Clone, Default)]
struct TraceCursor(BTreeMap<String, u64>);

impl TraceCursor {
    fn parse(text: &str) -> Result<Self, ApiError> {
        let position = |part: &str| {
            let (node, position) = part.split_once('.')?;
            let is_id = !node.is_empty() && node.bytes().all(|byte| byte.is_ascii_hexdigit());
            is_id.then_some((node.to_owned(), position.parse().ok()?))
        };
        let positions: Option<_> = text.split('-').filter(|part| !part.is_empty()).map(position).collect();
        positions
            .map(Self)
            .ok_or_else(|| ApiError::bad_request("cursor: it is not the cursor of an earlier page"))
    }

    fn of(&self, node: NodeId) -> u64 {
        self.0.get(&node.short()).copied().unwrap_or_default()
    }

    fn text(&self) -> String {
        self.0.iter().map(|(node, position)| format!("{node}.{position}")).collect::<Vec<_>>().join("-")
    }
}

pub(super) async fn read(context: Context, request: ReadTrace) -> Result<TracePage, ApiError> {
    let limit = request.limit.map_or(LIMIT_DEFAULT, |limit| limit.0);
    let mut cursor = TraceCursor::parse(request.cursor.as_deref().unwrap_or_default())?;
    let nodes = TargetNodes::select(&context, &request.targets)?;
    next_page(&context, &nodes, parse_id(&request.id)?, &mut cursor, limit).await
}

pub(super) async fn follow(context: Context, request: FollowTrace) -> Result<Response, ApiError> {
    let slot = context.streams.for_messages(context.extensions())?;
    let id = parse_id(&request.id)?;
    let resumed = context.headers().get("last-event-id").and_then(|value| value.to_str().ok());
    let mut cursor = TraceCursor::parse(resumed.or(request.cursor.as_deref()).unwrap_or_default())?;
    let nodes = TargetNodes::select(&context, &request.targets)?;
    let first = next_page(&context, &nodes, id, &mut cursor, LIMIT_DEFAULT).await?;
    let follower = TraceFollower {
        context,
        targets: request.targets,
        id,
        cursor,
        first: Some(first),
        pause: Some(Duration::ZERO),
    };
    Ok(stream_events(slot, follower))
}

struct TraceFollower {
    context: Context,
    targets: Targets,
    id: u64,
    cursor: TraceCursor,
    first: Option<TracePage>,
    /// The wait before the next page; `None` after the last one.
    pause: Option<Duration>,
}

impl TraceFollower {
    async fn next_page(&mut self) -> Option<TracePage> {
        if self.first.is_some() {
            return self.first.take();
        }
        tokio::time::sleep(self.pause?).await;
        let targets = TargetNodes::select(&self.context, &self.targets).ok()?;
        next_page(&self.context, &targets, self.id, &mut self.cursor, LIMIT_DEFAULT).await.ok()
    }
}

impl EventSource for TraceFollower {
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
    targets: &TargetNodes,
    id: u64,
    cursor: &mut TraceCursor,
    limit: usize,
) -> Result<TracePage, ApiError> {
    let tracer = &state.traces.tracer;
    // Short pages would hide the causes of steps from the merge.
    let each = if targets.is_cluster_wide { limit.max(LIMIT_DEFAULT) } else { limit };
    let request = ReadTrace {
        targets: Targets::default(),
        id: format!("{id:016x}"),
        cursor: Some(cursor.text()),
        limit: Some(Limit(each)),
    };
    let (asked, now_us) = (clock::now(), tracer.unix_us(clock::now()));
    let gathered = targets.ask_peers(&request).await;
    let unreachable = gathered.unreachable();
    let (mut nodes, mut parts, mut pages) = (Vec::new(), Vec::new(), Vec::new());
    if let Some(trace) = tracer.find(id).filter(|_| targets.includes_self) {
        let mut page = tracer.read(&trace, cursor.of(state.identity.id), each);
        add_names(state, &mut page.steps);
        nodes.push(state.identity.id);
        parts.push(describe_trace(state, &trace));
        pages.push((page, Offset::default()));
    }
    let complete_us =
        pages.first().filter(|_| !targets.is_cluster_wide).and_then(|(page, _)| page.complete_us);
    for part in gathered.parts {
        let theirs = part.reply;
        let end = TraceCursor::parse(&theirs.cursor).unwrap_or_default().of(part.id);
        let TracePage { trace, steps, more, missed, now_us, complete_us, .. } = theirs;
        let page = merge::Page {
            first: end.saturating_sub(steps.len() as u64),
            missed,
            steps,
            has_more: more,
            complete_us,
        };
        let measured = Offset::measured(tracer.unix_us(asked), now_us, tracer.unix_us(part.received_at));
        nodes.push(part.id);
        parts.push(trace);
        pages.push((page, best_offset(state, part.id, measured)));
    }
    let Some(trace) = parts.into_iter().reduce(TraceInfo::join) else {
        return Err(unknown_trace(&request.id, unreachable));
    };
    let steps = merge::merge(&mut pages, limit);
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
