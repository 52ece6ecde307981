//! The exchange of samples, events and alarms between nodes.
//!
//! A node asks a peer for the part of its report that is new. While nobody looks, it asks a few peers a second, so the
//! cost for each node does not grow with the flock. While somebody looks, the asked node asks all peers every second.

use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::StatusCode;
use flockmq_cluster::{NodeId, NodeStatus, QueryMethod, Status};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::conditions::Alarm;
use super::events::FlockEvent;
use super::series::{Sample, Step, add};
use super::{Flock, Peer, clock_behind_ms};
use crate::changes::Refusal;
use crate::flock::{Unreachable, ask_one, can_ask};
use crate::openapi::{Routes, serve};
use crate::query::Query;
use crate::state::State;

/// Most peers that are asked in a second while nobody looks.
const ROUTINE_PEERS_MAX: usize = 4;
/// Age at which a report is fetched again while nobody looks: every second tick.
const ROUTINE_AGE: Duration = Duration::from_millis(1_500);
/// Age at which a report is fetched again for a reader.
const READER_AGE: Duration = Duration::from_millis(500);
/// Pause before a peer of an earlier release is asked again, unless it restarts.
const EARLIER_RELEASE_PAUSE: Duration = Duration::from_secs(600);
/// Difference of clocks up to which a peer's samples stay in their seconds.
const SKEW_MS_MAX: i64 = 1_000;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, report);
}

/// The news of one node for a peer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct HistoryReport {
    /// The id of the node that responds.
    id: NodeId,
    /// Its incarnation. The cursors of another incarnation count as 0.
    incarnation: u64,
    /// Its clock, in Unix milliseconds.
    now_ms: u64,
    /// The samples by the second.
    seconds: Vec<Sample>,
    /// The samples by the minute.
    minutes: Vec<Sample>,
    /// The events that only this node can know.
    events: Vec<FlockEvent>,
    /// The cursor for the next events.
    events_next: u64,
    /// Connects in Base64, each as 8 bytes of a hash of the Client Identifier and 8 bytes of Unix milliseconds.
    connects: String,
    /// The cursor for the next connects.
    connects_next: u64,
    /// All alarms of the node.
    alarms: Vec<Alarm>,
    /// The progress of its drain.
    #[schema(value_type = Option<flockmq_broker::DrainReport>)]
    drain: Option<Value>,
}

/// The state of the fetches from one peer.
#[derive(Debug, Default)]
pub(super) struct Fetching {
    /// The incarnation that the cursors belong to.
    incarnation: u64,
    /// The time of the newest second that is here, on the peer's clock.
    since: u64,
    events: u64,
    connects: u64,
    /// The seconds to add to the times of the peer's samples.
    shift: i64,
    asked_at: Option<Instant>,
    is_asking: bool,
    /// The peer has had news while it was being asked.
    is_outdated: bool,
    has_answered: bool,
    /// The incarnation that has no reports, being of an earlier release.
    lacking: Option<u64>,
    /// The reason for which the last fetch failed.
    failure: Option<String>,
}

/// The cause of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    /// A second has passed.
    Routine,
    /// Somebody reads the history or the alarms.
    Reader,
    /// This node has news, which its query asks the peers to fetch.
    News,
    /// This peer has news.
    NewsOf(NodeId),
}

/// Get this node's news for a peer.
///
/// Nodes use this among themselves. Other callers want `/api/v1/history` and `/api/v1/alarms`.
#[utoipa::path(get, path = "/api/v1/history/report",
    params(
        ("incarnation" = Option<u64>, Query, description = "The incarnation that the cursors belong to."),
        ("since" = Option<u64>, Query, description = "The first second that is wanted, in Unix seconds."),
        ("events" = Option<u64>, Query, description = "The `events_next` of the last report."),
        ("connects" = Option<u64>, Query, description = "The `connects_next` of the last report."),
        ("news_of" = Option<String>, Query, description = "The id of a peer whose report is to be fetched now.")),
    responses((status = 200, description = "The changes since the last report.", body = HistoryReport)))]
async fn report(
    Shared(state): Shared<State>,
    RawQuery(query): RawQuery,
) -> Result<Json<HistoryReport>, Refusal> {
    let names = ["incarnation", "since", "events", "connects", "news_of"];
    let query = Query::parse(query.as_deref().unwrap_or_default(), &names).map_err(Refusal::wrong)?;
    let number = |name| query.number(name).map(Option::unwrap_or_default).map_err(Refusal::wrong);
    let cursors = [number("since")?, number("events")?, number("connects")?];
    let incarnation = state.identity.incarnation;
    let [since, events, connects] = if number("incarnation")? == incarnation { cursors } else { [0; 3] };
    if let Some((peer, cluster)) =
        query.get("news_of").and_then(|id| id.parse().ok()).zip(state.cluster.as_ref())
    {
        fetch(&state, &cluster.admin().status(), Occasion::NewsOf(peer));
    }
    let (connects, connects_next) = state.monitor.whereabouts.lock().report(connects);
    let flock = state.monitor.flock.lock();
    // A cursor beyond the newest sample is from before the clock was set back.
    let since = since.min(flock.own.seconds.newest().map_or(0, |sample| sample.time));
    let known = (events.saturating_add(flock.own_events.len() as u64)).saturating_sub(flock.own_events_count);
    Ok(Json(HistoryReport {
        id: state.identity.id,
        incarnation,
        now_ms: clock::unix_ms(),
        seconds: flock.own.seconds.since(since).cloned().collect(),
        minutes: flock.own.minutes.since(since).cloned().collect(),
        events: flock.own_events.iter().skip(usize::try_from(known).unwrap_or(usize::MAX)).cloned().collect(),
        events_next: flock.own_events_count,
        connects,
        connects_next,
        alarms: flock.own.alarms.clone(),
        drain: flock.own.drain.clone(),
    }))
}

/// Starts the fetches that are due on this occasion.
pub(super) fn fetch(state: &State, status: &Status, occasion: Occasion) {
    // A peer without queries over its link is asked by HTTP, where a login may fail: only for a reader.
    let is_asked = |node: &&NodeStatus| {
        let is_there = !node.is_self && !["down", "left"].contains(&node.state);
        let by_http = occasion == Occasion::Reader && node.state == "live" && !node.http.is_empty();
        is_there && (by_http || can_ask(state, node.id))
    };
    let nodes: Vec<&NodeStatus> = status.nodes.iter().filter(is_asked).collect();
    let (now, mut flock) = (clock::now(), state.monitor.flock.lock());
    let mut due = Vec::new();
    for node in nodes {
        let Some(Peer { fetching, record }) = flock.peers.get_mut(&node.id) else { continue };
        let is_older = |age: Duration| fetching.asked_at.is_none_or(|at| at + age <= now);
        let is_due = match occasion {
            _ if fetching.lacking == Some(node.incarnation) => is_older(EARLIER_RELEASE_PAUSE),
            Occasion::Routine => is_older(ROUTINE_AGE) || record.drain.is_some(),
            Occasion::Reader => is_older(READER_AGE),
            Occasion::News => true,
            Occasion::NewsOf(peer) => peer == node.id,
        };
        if is_due && !fetching.is_asking {
            due.push((record.drain.is_none(), fetching.asked_at, node));
        }
        fetching.is_outdated |= is_due && fetching.is_asking && occasion == Occasion::NewsOf(node.id);
        if is_due && fetching.is_asking && occasion == Occasion::News {
            let path = format!("/api/v1/history/report?{}&news_of={}", fetching.cursors(), status.id);
            let (state, node) = (state.clone(), node.clone());
            let tasks = state.tasks.clone();
            tasks.spawn("history-news", async move {
                // The running fetch brings the same report.
                _ = state
                    .tasks
                    .stopping()
                    .run_until_cancelled(ask_one(&state, &node, QueryMethod::Get, path))
                    .await;
            });
        }
    }
    if occasion == Occasion::Routine {
        due.sort_cold_by_key(|(is_at_rest, asked_at, _)| (*is_at_rest, *asked_at));
        due.truncate(ROUTINE_PEERS_MAX);
    }
    for (_, _, node) in due {
        let Some(Peer { fetching, .. }) = flock.peers.get_mut(&node.id) else { continue };
        (fetching.asked_at, fetching.is_asking) = (Some(now), true);
        let mut query = fetching.cursors();
        if occasion == Occasion::News {
            query += &format!("&news_of={}", status.id);
        }
        state.tasks.spawn("history-fetch", fetch_from(state.clone(), node.clone(), query));
    }
}

async fn fetch_from(state: State, node: NodeStatus, query: String) {
    let mut next = Some(query);
    while let Some(query) = next.take() {
        let asked_ms = clock::unix_ms();
        let asked = ask_one(&state, &node, QueryMethod::Get, format!("/api/v1/history/report?{query}"));
        let Some(answer) = state.tasks.stopping().run_until_cancelled(asked).await else { return };
        let is_lacking = matches!(answer, Ok((StatusCode::NOT_FOUND, _)));
        let report = answer.and_then(|(status, value)| read(node.id, status, value));
        let behind_ms = report.as_ref().map_or(0, |report| clock_behind_ms(report.now_ms, asked_ms));
        let connects = report.as_ref().map_or("", |report| &report.connects);
        let arrivals = state.monitor.whereabouts.lock().on_report(node.id, connects, behind_ms);
        let mut flock = state.monitor.flock.lock();
        if 0 < arrivals {
            add(&mut flock.arrivals, &node.id, arrivals);
        }
        let failure = report.map(|report| flock.take(report, behind_ms)).err();
        if let Some(Peer { fetching, .. }) = flock.peers.get_mut(&node.id) {
            (fetching.failure, fetching.has_answered) = (failure, true);
            fetching.lacking = is_lacking.then_some(node.incarnation);
            next = std::mem::take(&mut fetching.is_outdated).then(|| fetching.cursors());
            fetching.is_asking = next.is_some();
        }
    }
    state.monitor.fetched.notify_waiters();
}

fn read(peer: NodeId, status: StatusCode, value: Value) -> Result<HistoryReport, String> {
    match status {
        StatusCode::OK => match serde_json::from_value::<HistoryReport>(value) {
            Ok(report) if report.id == peer => Ok(report),
            Ok(_) => Err("another node responds at its address".to_owned()),
            Err(_) => Err("it does not look like a FlockMQ node".to_owned()),
        },
        StatusCode::NOT_FOUND => {
            Err("it runs an earlier release, which keeps no history and no alarms".to_owned())
        }
        _ => Err(value["error"].as_str().map_or_else(|| status.to_string(), str::to_owned)),
    }
}

/// Fetches the peers' news for a reader, and waits at most `patience` for them. Returns the peers whose news is missing.
pub(super) async fn refresh(state: &State, patience: Duration) -> Vec<Unreachable> {
    let Some(cluster) = &state.cluster else { return Vec::new() };
    let status = cluster.admin().status();
    state.monitor.flock.lock().follow(&status, clock::unix_ms());
    fetch(state, &status, Occasion::Reader);
    let peers = || status.nodes.iter().filter(|node| !node.is_self && node.state != "left");
    let is_awaited = || {
        let flock = state.monitor.flock.lock();
        peers()
            .any(|it| it.state == "live" && flock.peers.get(&it.id).is_some_and(|it| it.fetching.is_asking))
    };
    let answered = async {
        loop {
            let fetched = state.monitor.fetched.notified();
            if !is_awaited() {
                return;
            }
            fetched.await;
        }
    };
    // Peers that are late are named below.
    _ = tokio::time::timeout(patience, answered).await;
    let flock = state.monitor.flock.lock();
    let missing = |node: &NodeStatus| {
        let fetching = &flock.peers.get(&node.id)?.fetching;
        let reason = match &fetching.failure {
            _ if ["down", "suspect"].contains(&node.state) => node.state,
            Some(failure) => failure,
            None if !fetching.has_answered => "it has not responded yet",
            None => return None,
        };
        Some(Unreachable::new(node, reason))
    };
    peers().filter_map(missing).collect()
}

impl Fetching {
    fn cursors(&self) -> String {
        let Self { incarnation, since, events, connects, .. } = self;
        format!("incarnation={incarnation}&since={since}&events={events}&connects={connects}")
    }
}

impl Flock {
    /// Enters the report of a peer whose clock is `behind_ms`.
    fn take(&mut self, report: HistoryReport, behind_ms: i64) {
        let Some(Peer { record, fetching }) = self.peers.get_mut(&report.id) else { return };
        // The shift changes only for a clear difference, so that no second is skipped or shown twice.
        if SKEW_MS_MAX < behind_ms.saturating_sub(fetching.shift * 1_000).saturating_abs() {
            fetching.shift = behind_ms / 1_000;
        }
        let shift = fetching.shift;
        fetching.incarnation = report.incarnation;
        fetching.since = report.seconds.last().map_or(0, |sample| sample.time);
        (fetching.events, fetching.connects) = (report.events_next, report.connects_next);
        for sample in report.seconds {
            record.seconds.put(Sample { time: sample.time.saturating_add_signed(shift), ..sample });
        }
        let nearest = shift + Step::Minute.seconds() as i64 / 2;
        for sample in report.minutes {
            record.minutes.put(Sample { time: sample.time.saturating_add_signed(nearest), ..sample });
        }
        let here = |unix_ms: u64| unix_ms.saturating_add_signed(shift * 1_000);
        record.alarms =
            report.alarms.into_iter().map(|it| Alarm { since_ms: here(it.since_ms), ..it }).collect();
        record.drain = report.drain;
        for event in report.events {
            self.add_event(FlockEvent { at_ms: here(event.at_ms), ..event });
        }
    }
}
