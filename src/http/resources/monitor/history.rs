//! `GET /api/v1/history` and `GET /api/v1/events`: the past of all nodes as columns, once or every second.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::Response;
use flockmq_api::monitor::{
    Alarm, ClusterHistory, FollowCluster, FollowEvent, GetHistory, HistoryNode, HistorySample,
};
use flockmq_api::{ApiError, Unreachable};
use flockmq_cluster::NodeId;
use flockmq_runtime::net::clock;

use super::alarms::merge_alarms;
use super::reports::refresh_reports;
use crate::executor::context::Context;
use crate::executor::event_stream::{EventSource, stream_events, write_event};
use crate::state::State;
use crate::state::monitor::Record;
use crate::state::monitor::series::Resolution;

/// Time that an answer waits for the peers' newest samples.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that an event of a stream waits for those samples. The next event brings the late ones.
const STREAM_PEER_TIMEOUT: Duration = Duration::from_millis(400);
/// Time after a full second at which a stream sends it. Every node has sampled it by then.
const STREAM_LATE_MS: u64 = 100;
/// Seconds that each event of a stream repeats, since a peer's sample can come late.
const STREAM_SECONDS: u64 = 5;

pub(super) async fn get_history(context: Context, request: GetHistory) -> Result<ClusterHistory, ApiError> {
    let step = match request.step.as_deref() {
        None | Some("second") => Resolution::Second,
        Some("minute") => Resolution::Minute,
        Some(_) => return Err(ApiError::bad_request("step must be second or minute")),
    };
    let unreachable = refresh_reports(&context, PEER_TIMEOUT).await;
    Ok(cluster_history(&context, step, request.since.unwrap_or_default(), unreachable))
}

pub(super) async fn follow(context: Context, _: FollowCluster) -> Result<Response, ApiError> {
    let slot = context.streams.for_events(context.extensions())?;
    Ok(stream_events(slot, ClusterFollower { context, last_sent: None }))
}

/// The source of `/api/v1/events`.
struct ClusterFollower {
    context: Context,
    /// The alarms that were sent last; `None` at the beginning.
    last_sent: Option<(Vec<Alarm>, Vec<Unreachable>)>,
}

impl EventSource for ClusterFollower {
    async fn next(&mut self, out: &mut Vec<u8>) {
        if self.last_sent.is_some() {
            let into_second = (clock::unix_ms() + 1_000 - STREAM_LATE_MS) % 1_000;
            tokio::time::sleep(Duration::from_millis(1_000 - into_second)).await;
        }
        let unreachable = refresh_reports(&self.context, STREAM_PEER_TIMEOUT).await;
        let since = (clock::unix_ms() / 1_000).saturating_sub(STREAM_SECONDS);
        let history = cluster_history(&self.context, Resolution::Second, since, unreachable.clone());
        write_event(out, "history", &FollowEvent::History(history));
        let list = merge_alarms(&self.context, unreachable);
        let current = Some((list.alarms.clone(), list.unreachable.clone()));
        if self.last_sent != current {
            write_event(out, "alarms", &FollowEvent::Alarms(list));
            self.last_sent = current;
        }
    }
}

fn cluster_history(
    state: &State,
    step: Resolution,
    since: u64,
    unreachable: Vec<Unreachable>,
) -> ClusterHistory {
    let (me, now_ms) = (state.identity.id, clock::unix_ms());
    let flock = state.monitor.flock.lock();
    let last = flock.own.series(step).newest().map_or(now_ms / 1_000, |sample| sample.time);
    let oldest = step.oldest(last);
    let records =
        || [(me, &flock.own)].into_iter().chain(flock.peers.iter().map(|(id, it)| (*id, &it.record)));
    let firsts = records().filter_map(|(_, record)| record.series(step).since(oldest).next());
    let first = firsts.map(|sample| sample.time).min().unwrap_or(u64::MAX);
    let times: Vec<u64> = (first..=last).step_by(step.seconds() as usize).filter(|it| since <= *it).collect();
    let is_shown = |record: &Record| {
        !["left", "forgotten"].contains(&record.state) || record.series(step).since(oldest).next().is_some()
    };
    let nodes = records().filter(|(id, record)| *id == me || is_shown(record));
    let since_ms = since.max(oldest).saturating_mul(1_000);
    ClusterHistory {
        id: me,
        name: state.identity.name.clone(),
        now_ms,
        step_seconds: step.seconds(),
        nodes: nodes.map(|(id, record)| node_history(id, id == me, record, step, &times)).collect(),
        events: flock.events.iter().filter(|event| since_ms <= event.at_ms).cloned().collect(),
        times,
        unreachable,
    }
}

fn node_history(id: NodeId, is_self: bool, record: &Record, step: Resolution, times: &[u64]) -> HistoryNode {
    let mut known = record.series(step).since(times.first().copied().unwrap_or(u64::MAX)).peekable();
    let samples: Vec<Option<&HistorySample>> =
        times.iter().map(|time| known.next_if(|it| it.time == *time)).collect();
    let column = |value: fn(&HistorySample) -> u32| samples.iter().map(|sample| sample.map(value)).collect();
    let (mut losses, mut arrivals) = (BTreeMap::new(), BTreeMap::new());
    let set = |columns: &mut BTreeMap<String, Vec<u32>>, key: String, at: usize, count: u32| {
        columns.entry(key).or_insert_with(|| vec![0; times.len()])[at] = count;
    };
    for (at, sample) in samples.iter().enumerate().filter_map(|(at, sample)| Some((at, (*sample)?))) {
        sample.losses.iter().for_each(|(reason, count)| set(&mut losses, reason.clone(), at, *count));
        sample.arrivals.iter().for_each(|(node, count)| set(&mut arrivals, node.to_string(), at, *count));
    }
    let is_draining = record.state == "live" && record.drain.is_some();
    HistoryNode {
        id,
        name: record.name.clone(),
        is_self,
        state: if is_draining { "draining" } else { record.state }.to_owned(),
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
