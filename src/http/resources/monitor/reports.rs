//! The exchange of samples, events and alarms between nodes.
//!
//! A node asks a peer for the part of its report that is new. While nobody looks, it asks a few peers a second, so the
//! cost for each node does not grow with the flock. While somebody looks, the asked node asks all peers every second.

use std::time::Duration;

use flockmq_api::monitor::{Alarm, ClusterEvent, GetHistoryReport, HistoryReport, HistorySample};
use flockmq_api::{ApiError, PeerFailure, PeerFailureCause, Unreachable};
use flockmq_cluster::{NodeId, NodeStatus, Status};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;

use crate::executor::context::Context;
use crate::executor::peers::ask_peer;
use crate::state::monitor::series::{Resolution, add};
use crate::state::monitor::{ClusterRecord, Fetching, Peer};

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

/// The cause of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// A second has passed.
    Routine,
    /// Somebody reads the history or the alarms.
    Reader,
    /// This node has news, which its query asks the peers to fetch.
    News,
    /// This peer has news.
    NewsOf(NodeId),
}

pub(super) async fn get_report(
    context: Context,
    request: GetHistoryReport,
) -> Result<HistoryReport, ApiError> {
    let incarnation = context.identity.incarnation;
    // The cursors of another incarnation count as 0.
    let cursor =
        |value: Option<u64>| value.filter(|_| request.incarnation == Some(incarnation)).unwrap_or_default();
    let since = cursor(request.since);
    let events = cursor(request.events);
    let connects = cursor(request.connects);
    if let Some((peer, cluster)) =
        request.news_of.as_ref().and_then(|id| id.parse().ok()).zip(context.cluster.as_ref())
    {
        fetch(&context, &cluster.admin().status(), Occasion::NewsOf(peer));
    }
    let (connects, connects_next) = context.monitor.whereabouts.lock().report(connects);
    let flock = context.monitor.flock.lock();
    // A cursor beyond the newest sample is from before the clock was set back.
    let since = since.min(flock.own.seconds.newest().map_or(0, |sample| sample.time));
    let known = (events.saturating_add(flock.own_events.len() as u64)).saturating_sub(flock.own_events_count);
    Ok(HistoryReport {
        id: context.identity.id,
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
    })
}

/// Starts the fetches that are due on this occasion.
pub(crate) fn fetch(context: &Context, status: &Status, occasion: Occasion) {
    // A peer without queries over its link is asked by HTTP, where a login may fail: only for a reader.
    let is_asked = |node: &&NodeStatus| {
        let is_there = !node.is_self && !["down", "left"].contains(&node.state);
        let by_http = occasion == Occasion::Reader && node.state == "live" && !node.http.is_empty();
        is_there && (by_http || context.is_linked_to(node.id))
    };
    let nodes: Vec<&NodeStatus> = status.nodes.iter().filter(is_asked).collect();
    let (now, mut flock) = (clock::now(), context.monitor.flock.lock());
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
            let request = next_request(fetching, Some(status.id));
            let sender = context.clone();
            let node = node.clone();
            context.tasks.spawn("history-news", async move {
                // The running fetch brings the same report.
                _ = sender.tasks.stopping().run_until_cancelled(ask_peer(&sender, &node, &request)).await;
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
        let request = next_request(fetching, (occasion == Occasion::News).then_some(status.id));
        context.tasks.spawn("history-fetch", fetch_from(context.clone(), node.clone(), request));
    }
}

async fn fetch_from(context: Context, node: NodeStatus, request: GetHistoryReport) {
    let mut next = Some(request);
    while let Some(request) = next.take() {
        let asked = ask_peer(&context, &node, &request);
        let Some(outcome) = context.tasks.stopping().run_until_cancelled(asked).await else { return };
        let is_too_old = matches!(outcome, Err(PeerFailure { cause: PeerFailureCause::TooOld, .. }));
        let part = match outcome {
            Ok(part) if part.reply.id == node.id => Ok(part),
            Ok(_) => Err("another node responds at its address".to_owned()),
            Err(failure) => Err(failure.node.reason),
        };
        let behind_ms = part.as_ref().map_or(0, |part| part.clock_behind_ms(part.reply.now_ms));
        let connects = part.as_ref().map_or("", |part| &part.reply.connects);
        let arrivals = context.monitor.whereabouts.lock().on_report(node.id, connects, behind_ms);
        let mut flock = context.monitor.flock.lock();
        if 0 < arrivals {
            add(&mut flock.arrivals, &node.id, arrivals);
        }
        let failure = part.map(|part| flock.take(part.reply, behind_ms)).err();
        if let Some(Peer { fetching, .. }) = flock.peers.get_mut(&node.id) {
            fetching.failure = failure;
            fetching.has_answered = true;
            fetching.lacking = is_too_old.then_some(node.incarnation);
            next = std::mem::take(&mut fetching.is_outdated).then(|| next_request(fetching, None));
            fetching.is_asking = next.is_some();
        }
    }
    context.monitor.fetched.notify_waiters();
}

/// The request for the part of a peer's report that is new. With `news_of`, the peer also fetches that node's report at once.
fn next_request(fetching: &Fetching, news_of: Option<NodeId>) -> GetHistoryReport {
    GetHistoryReport {
        incarnation: Some(fetching.incarnation),
        since: Some(fetching.since),
        events: Some(fetching.events),
        connects: Some(fetching.connects),
        news_of: news_of.map(|node| node.to_string()),
    }
}

/// Fetches the peers' news for a reader, and waits at most `timeout` for them. Returns the peers whose news is missing.
pub(crate) async fn refresh_reports(context: &Context, timeout: Duration) -> Vec<Unreachable> {
    let Some(cluster) = &context.cluster else { return Vec::new() };
    let status = cluster.admin().status();
    context.monitor.flock.lock().follow(&status, clock::unix_ms());
    fetch(context, &status, Occasion::Reader);
    let peers = || status.nodes.iter().filter(|node| !node.is_self && node.state != "left");
    let is_awaited = || {
        let flock = context.monitor.flock.lock();
        peers()
            .any(|it| it.state == "live" && flock.peers.get(&it.id).is_some_and(|it| it.fetching.is_asking))
    };
    let answered = async {
        loop {
            let fetched = context.monitor.fetched.notified();
            if !is_awaited() {
                return;
            }
            fetched.await;
        }
    };
    // Peers that are late are named below.
    _ = tokio::time::timeout(timeout, answered).await;
    let flock = context.monitor.flock.lock();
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

impl ClusterRecord {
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
            record.seconds.put(HistorySample { time: sample.time.saturating_add_signed(shift), ..sample });
        }
        let nearest = shift + Resolution::Minute.seconds() as i64 / 2;
        for sample in report.minutes {
            record.minutes.put(HistorySample { time: sample.time.saturating_add_signed(nearest), ..sample });
        }
        let here = |unix_ms: u64| unix_ms.saturating_add_signed(shift * 1_000);
        record.alarms =
            report.alarms.into_iter().map(|it| Alarm { since_ms: here(it.since_ms), ..it }).collect();
        record.drain = report.drain;
        for event in report.events {
            self.add_event(ClusterEvent { at_ms: here(event.at_ms), ..event });
        }
    }
}
