//! `GET /api/v1/history` and `GET /api/v1/events`: the past of all nodes as columns, once or every second.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::Extensions;
use axum::response::Response;
use flockmq_cluster::NodeId;
use flockmq_runtime::net::clock;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::Record;
use super::alarms::AlarmList;
use super::conditions::Alarm;
use super::events::FlockEvent;
use super::reports::refresh;
use super::series::{Sample, Step};
use crate::changes::Refusal;
use crate::flock::Unreachable;
use crate::openapi::{Routes, serve};
use crate::query::Query;
use crate::state::State;
use crate::stream::{self, Source, write_event};

/// Time that an answer waits for the peers' newest samples.
const PATIENCE: Duration = Duration::from_secs(1);
/// Time that an event of a stream waits for those samples. The next event brings the late ones.
const STREAM_PATIENCE: Duration = Duration::from_millis(400);
/// Time after a full second at which a stream sends it. Every node has sampled it by then.
const STREAM_LATE_MS: u64 = 100;
/// Seconds that each event of a stream repeats, since a peer's sample can come late.
const STREAM_SECONDS: u64 = 5;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, history, events);
}

/// The past of the cluster. Each array of a node is as long as `times`.
#[derive(Serialize, ToSchema)]
struct History {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of that node.
    name: String,
    /// Its clock, in Unix milliseconds. All times are on this clock.
    now_ms: u64,
    /// The width of a step: 1 or 60.
    step_seconds: u64,
    /// The start of each step, in Unix seconds.
    times: Vec<u64>,
    /// This node, then the others. A node that is gone is listed while it has samples.
    nodes: Vec<HistoryNode>,
    /// The events of the same time, oldest first.
    events: Vec<FlockEvent>,
    /// The nodes whose newest samples are missing.
    unreachable: Vec<Unreachable>,
}

/// The past of one node. `null` stands for a step without a sample.
#[derive(Serialize, ToSchema)]
struct HistoryNode {
    /// The node's id.
    id: NodeId,
    /// The node's name.
    name: String,
    /// Whether it is the node that responds.
    #[serde(rename = "self")]
    is_self: bool,
    /// `live`, `joining`, `draining`, `suspect`, `down`, `left` or `forgotten`.
    state: &'static str,
    /// Messages that clients published in each step.
    received: Vec<Option<u32>>,
    /// Copies that were handed to clients in each step.
    delivered: Vec<Option<u32>>,
    /// Connections that were refused in each step.
    refused: Vec<Option<u32>>,
    /// The most deliveries that waited in queues.
    queued: Vec<Option<u32>>,
    /// Connected clients at the end of each step.
    connected: Vec<Option<u32>>,
    /// Sessions without a connection at the end of each step.
    away: Vec<Option<u32>>,
    /// Slow subscribers at the end of each step.
    slow: Vec<Option<u32>>,
    /// Dropped deliveries in each step, by reason.
    losses: BTreeMap<String, Vec<u32>>,
    /// Clients that connected in each step, by the id of the node at which they were before.
    arrivals: BTreeMap<String, Vec<u32>>,
    /// The progress of the node's drain.
    #[schema(value_type = Option<flockmq_broker::DrainReport>)]
    drain: Option<Value>,
}

/// Get the recent past of all nodes.
#[utoipa::path(get, path = "/api/v1/history",
    params(
        ("step" = Option<String>, Query, pattern = "^(second|minute)$",
            description = "`second` for the last 10 minutes, which is the default, or `minute` for the last day."),
        ("since" = Option<u64>, Query, description = "Omits the samples and events before this Unix time.")),
    responses((status = 200, description = "The samples and events.", body = History)))]
async fn history(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Json<History>, Refusal> {
    let query =
        Query::parse(query.as_deref().unwrap_or_default(), &["step", "since"]).map_err(Refusal::wrong)?;
    let step = match query.get("step") {
        None | Some("second") => Step::Second,
        Some("minute") => Step::Minute,
        Some(_) => return Err(Refusal::wrong("step must be second or minute")),
    };
    let since = query.number("since").map_err(Refusal::wrong)?.unwrap_or_default();
    let unreachable = refresh(&state, PATIENCE).await;
    Ok(Json(History::new(&state, step, since, unreachable)))
}

/// The data of an event `history` or `alarms`.
#[derive(ToSchema)]
#[serde(untagged)]
#[allow(dead_code, reason = "the type only describes JSON")]
enum FollowEvent {
    History(History),
    Alarms(AlarmList),
}

/// Follow the cluster.
///
/// Each second brings an event `history` with the last five seconds. An event `alarms`, with the response of
/// `/api/v1/alarms`, comes at first and after each change. The stream ends after 100 seconds.
#[utoipa::path(get, path = "/api/v1/events",
    responses((status = 200, description = "Server-sent events; the `data` of each is one of these.",
        content_type = "text/event-stream", body = FollowEvent)))]
async fn events(
    Shared(state): Shared<State>,
    extensions: Extensions,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    Query::parse(query.as_deref().unwrap_or_default(), &[]).map_err(Refusal::wrong)?;
    let place = state.streams.for_events(&extensions)?;
    Ok(stream::respond(place, Follower { state, told: None }))
}

/// The source of `/api/v1/events`.
struct Follower {
    state: State,
    /// The alarms that were sent last; `None` at the beginning.
    told: Option<(Vec<Alarm>, Vec<Unreachable>)>,
}

impl Source for Follower {
    async fn next(&mut self, out: &mut Vec<u8>) {
        if self.told.is_some() {
            let into_second = (clock::unix_ms() + 1_000 - STREAM_LATE_MS) % 1_000;
            tokio::time::sleep(Duration::from_millis(1_000 - into_second)).await;
        }
        let unreachable = refresh(&self.state, STREAM_PATIENCE).await;
        let since = (clock::unix_ms() / 1_000).saturating_sub(STREAM_SECONDS);
        write_event(out, "history", &History::new(&self.state, Step::Second, since, unreachable.clone()));
        let list = AlarmList::new(&self.state, unreachable);
        if self
            .told
            .as_ref()
            .is_none_or(|(alarms, silent)| *alarms != list.alarms || *silent != list.unreachable)
        {
            write_event(out, "alarms", &list);
            self.told = Some((list.alarms, list.unreachable));
        }
    }
}

impl History {
    fn new(state: &State, step: Step, since: u64, unreachable: Vec<Unreachable>) -> Self {
        let (me, now_ms) = (state.identity.id, clock::unix_ms());
        let flock = state.monitor.flock.lock();
        let last = flock.own.series(step).newest().map_or(now_ms / 1_000, |sample| sample.time);
        let oldest = step.oldest(last);
        let records =
            || [(me, &flock.own)].into_iter().chain(flock.peers.iter().map(|(id, it)| (*id, &it.record)));
        let firsts = records().filter_map(|(_, record)| record.series(step).since(oldest).next());
        let first = firsts.map(|sample| sample.time).min().unwrap_or(u64::MAX);
        let times: Vec<u64> =
            (first..=last).step_by(step.seconds() as usize).filter(|it| since <= *it).collect();
        let is_shown = |record: &Record| {
            !["left", "forgotten"].contains(&record.state)
                || record.series(step).since(oldest).next().is_some()
        };
        let nodes = records().filter(|(id, record)| *id == me || is_shown(record));
        let since_ms = since.max(oldest).saturating_mul(1_000);
        Self {
            id: me,
            name: state.identity.name.clone(),
            now_ms,
            step_seconds: step.seconds(),
            nodes: nodes.map(|(id, record)| HistoryNode::new(id, id == me, record, step, &times)).collect(),
            events: flock.events.iter().filter(|event| since_ms <= event.at_ms).cloned().collect(),
            times,
            unreachable,
        }
    }
}

impl HistoryNode {
    fn new(id: NodeId, is_self: bool, record: &Record, step: Step, times: &[u64]) -> Self {
        let mut known = record.series(step).since(times.first().copied().unwrap_or(u64::MAX)).peekable();
        let samples: Vec<Option<&Sample>> =
            times.iter().map(|time| known.next_if(|it| it.time == *time)).collect();
        let column = |value: fn(&Sample) -> u32| samples.iter().map(|sample| sample.map(value)).collect();
        let (mut losses, mut arrivals) = (BTreeMap::new(), BTreeMap::new());
        let set = |columns: &mut BTreeMap<String, Vec<u32>>, key: String, at: usize, count: u32| {
            columns.entry(key).or_insert_with(|| vec![0; times.len()])[at] = count;
        };
        for (at, sample) in samples.iter().enumerate().filter_map(|(at, sample)| Some((at, (*sample)?))) {
            sample.losses.iter().for_each(|(reason, count)| set(&mut losses, reason.clone(), at, *count));
            sample.arrivals.iter().for_each(|(node, count)| set(&mut arrivals, node.to_string(), at, *count));
        }
        Self {
            id,
            name: record.name.clone(),
            is_self,
            state: if record.state == "live" && record.drain.is_some() { "draining" } else { record.state },
            received: column(|it| it.received),
            delivered: column(|it| it.delivered),
            refused: column(|it| it.refused),
            queued: column(|it| it.queued),
            connected: column(|it| it.connected),
            away: column(|it| it.away),
            slow: column(|it| it.slow),
            losses,
            arrivals,
            drain: record.drain.clone(),
        }
    }
}
