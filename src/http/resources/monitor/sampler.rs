//! The task that looks at the node once a second: its counters, its clients' backlogs, its peers and its alarms.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use flockmq_api::monitor::{Alarm, ClusterEvent, HistorySample};
use flockmq_cluster::Status;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::metrics::{DROP_REASONS, Metrics, label_value};
use flockmq_runtime::net::clock;
use serde_json::json;

use super::conditions::{Conditions, recent_losses};
use super::events::Membership;
use super::reports;
use super::reports::Occasion;
use crate::counters::HttpMetrics;
use crate::executor::context::Context;
use crate::state::monitor::series::{Resolution, add, spread_after};
use crate::state::monitor::{ClusterRecord, Fetching, Peer, Record, unix_ms_of};

/// Time after a full second at which it is sampled. A timer that ends a little early still finds it over.
const LATE_MS: u64 = 5;
/// Interval between looks at the progress of a drain.
const DRAIN_PAUSE: Duration = Duration::from_millis(20);
/// Most nodes whose past is kept after the cluster has dropped them.
const DEPARTED_MAX: usize = 64;

/// The memory of the last look.
#[derive(Default)]
struct Sampler {
    received: u64,
    delivered: u64,
    refused: u64,
    dropped: [u64; DROP_REASONS.len()],
    membership: Membership,
    conditions: Conditions,
}

/// Takes the first sample now, and returns the task that takes the others until the node stops.
pub(crate) fn run(context: Context) -> impl Future<Output = ()> + Send {
    let (id, name) = (context.identity.id, &context.identity.name);
    let started_ms = clock::unix_ms();
    let started = ClusterEvent::new(started_ms, "node_started", id, name, "has started");
    context.monitor.flock.lock().add_event(started);
    let mut sampler = Sampler::default();
    sampler.look(&context);
    async move {
        let past = super::past::recover(&context, started_ms);
        let all = async { tokio::join!(sampler.keep_looking(&context), follow_drain(&context), past) };
        context.tasks.stopping().run_until_cancelled(all).await;
    }
}

impl Sampler {
    async fn keep_looking(&mut self, context: &Context) {
        loop {
            tokio::time::sleep(Duration::from_millis(1_000 - clock::unix_ms() % 1_000 + LATE_MS)).await;
            let status = self.look(context);
            reports::fetch(context, &status, Occasion::Routine);
            context.broker.admin().tap.expire(clock::now());
            if let Some(tables) = context.broker.admin().topics.expire(clock::now()) {
                context.tasks.compute("census", move || drop(tables)).await;
            }
            if context.broker.admin().backlogs.has_work() {
                let broker = Arc::clone(&context.broker);
                let sweep = move || broker.admin().backlogs.sweep(clock::now(), clock::unix_ms());
                context.tasks.compute("backlogs", sweep).await;
            }
        }
    }

    fn look(&mut self, context: &Context) -> Status {
        let clocks @ (_, now_ms) = clock::both();
        let status = context.cluster_status();
        let mut sample = self.sample(&context.metrics, (now_ms / 1_000).saturating_sub(1));
        if context.cluster.is_some() {
            let connects = context.metrics.incidents.journal.take_connects();
            let mut whereabouts = context.monitor.whereabouts.lock();
            let origins =
                connects.into_iter().filter_map(|(it, at)| whereabouts.on_own(it, unix_ms_of(at, clocks)));
            origins.for_each(|node| add(&mut sample.arrivals, &node, 1));
        }
        let changes = self.membership.look(now_ms, &status);
        let losses = {
            let mut flock = context.monitor.flock.lock();
            flock.arrivals.drain(..).for_each(|(node, count)| add(&mut sample.arrivals, &node, count));
            for sample in spread_after(sample, flock.own.seconds.newest().map_or(0, |it| it.time)) {
                flock.own.seconds.absorb(&sample);
                flock.own.minutes.absorb(&sample);
            }
            flock.follow(&status, now_ms);
            changes.into_iter().for_each(|event| flock.add_event(event));
            recent_losses(&flock.own.seconds, now_ms)
        };
        let (alarms, events) = self.conditions.look(clocks, context, &status, &losses);
        let mut flock = context.monitor.flock.lock();
        export(&HttpMetrics::new(&context.metrics), &flock.own.alarms, &alarms);
        flock.own.alarms = alarms;
        for event in events {
            if event.node_id == status.id { flock.add_own_event(event) } else { flock.add_event(event) }
        }
        status
    }

    fn sample(&mut self, metrics: &Metrics, time: u64) -> HistorySample {
        let more = |known: &mut u64, count: u64| {
            u32::try_from(count.saturating_sub(std::mem::replace(known, count))).unwrap_or(u32::MAX)
        };
        let level = |level: i64| u32::try_from(level.max(0)).unwrap_or(u32::MAX);
        let loss = |((reason, name), known): (&(_, &str), &mut u64)| {
            let count = more(known, metrics.dropped(*reason).get());
            (0 < count).then(|| ((*name).to_owned(), count))
        };
        let connected = metrics.connections.get();
        HistorySample {
            time,
            received: more(&mut self.received, metrics.messages_received.get()),
            delivered: more(&mut self.delivered, metrics.messages_delivered.get()),
            refused: more(&mut self.refused, metrics.incidents.refusals()),
            queued: level(metrics.queued.get()),
            connected: level(connected),
            away: level(metrics.sessions.get() - connected),
            slow: level(metrics.backlogs.slow.get()),
            losses: DROP_REASONS.iter().zip(&mut self.dropped).filter_map(loss).collect(),
            arrivals: Vec::new(),
        }
    }
}

/// Brings the metrics of the alarms from the `old` ones to the `new` ones.
fn export(metrics: &HttpMetrics, old: &[Alarm], new: &[Alarm]) {
    let labels = |it: &Alarm| {
        [("name", &it.name), ("severity", &it.severity), ("node", &it.node), ("subject", &it.subject)]
            .map(|(name, value)| (name, label_value(value)))
    };
    let raised: Vec<_> = new.iter().map(labels).collect();
    old.iter().map(labels).filter(|it| !raised.contains(it)).for_each(|it| _ = metrics.alarm.remove(&it));
    raised.iter().for_each(|it| _ = metrics.alarm.get_or_create(it).set(1));
    for severity in ["critical", "warning"] {
        let count = new.iter().filter(|it| it.severity == severity).count();
        metrics.alarms.get_or_create(&[("severity", severity)]).set(count as i64);
    }
}

/// Records the beginning and the end of this node's drain. The peers are told at once, since the node soon leaves.
async fn follow_drain(context: &Context) {
    let Some(cluster) = &context.cluster else { return };
    let (order, identity) = (&context.changes.drain, &context.identity);
    let tell = |kind, predicate| {
        let event = ClusterEvent::new(clock::unix_ms(), kind, identity.id, &identity.name, predicate);
        context.monitor.flock.lock().add_own_event(event);
        reports::fetch(context, &cluster.admin().status(), Occasion::News);
    };
    order.given().await;
    tell("drain_begun", "has started draining");
    loop {
        let report = order.report();
        context.monitor.flock.lock().own.drain = report.as_ref().map(|report| json!(report));
        if report.is_some_and(|report| report.done) {
            return tell("drain_ended", "is drained");
        }
        tokio::time::sleep(DRAIN_PAUSE).await;
    }
}

impl ClusterRecord {
    /// Brings the records in line with the cluster's status, and drops the past that is too old.
    pub(crate) fn follow(&mut self, status: &Status, now_ms: u64) {
        let mut ends = Vec::new();
        for (id, Peer { record, .. }) in &mut self.peers {
            let known = status.nodes.iter().find(|node| node.id == *id);
            record.state =
                known.map_or(if record.state == "left" { "left" } else { "forgotten" }, |it| it.state);
            if record.is_gone() {
                record.seconds.prune(now_ms / 1_000);
                record.minutes.prune(now_ms / 1_000);
                record.alarms.clear();
                record.drain = None;
            }
            // A node can leave before its peers have fetched the end of its drain.
            let mut drains =
                self.events.iter().rev().filter(|it| it.node_id == *id && it.kind.starts_with("drain_"));
            if record.is_gone() && drains.next().is_some_and(|event| event.kind == "drain_begun") {
                ends.push(ClusterEvent::new(
                    now_ms,
                    "drain_ended",
                    *id,
                    &record.name,
                    "has stopped draining",
                ));
            }
        }
        ends.into_iter().for_each(|event| self.add_event(event));
        for node in &status.nodes {
            let record = match node.is_self {
                true => &mut self.own,
                false => {
                    let new = || Peer { record: Record::new(&node.name), fetching: Fetching::default() };
                    &mut self.peers.entry(node.id).or_insert_with(new).record
                }
            };
            record.name.clone_from(&node.name);
            record.state = node.state;
        }
        let departed = self.peers.iter().filter(|(id, _)| status.nodes.iter().all(|node| node.id != **id));
        let mut departed: Vec<_> =
            departed.map(|(id, it)| (it.record.minutes.newest().map(|it| it.time), *id)).collect();
        departed.sort_cold_by(|a, b| b.cmp(a));
        for (rank, (newest, id)) in departed.into_iter().enumerate() {
            if newest.is_none() || DEPARTED_MAX <= rank {
                self.peers.remove(&id);
            }
        }
        let oldest_ms = Resolution::Minute.oldest(now_ms / 1_000) * 1_000;
        self.events.drain(..self.events.partition_point(|event| event.at_ms < oldest_ms));
    }
}
