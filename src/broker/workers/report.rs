//! The state of this node's workers, for listings, gauges and alarms.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Workers;
use super::flock::FlockView;
use crate::capture::{ConfiguredBridge, WorkerAddress, bridge_of, envelope};
use crate::clients::Client;

/// One bridge or webhook.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BridgeReport {
    /// The bridge's name.
    pub name: String,
    /// Its type, or `removed` if only its queue is left.
    #[serde(rename = "type")]
    pub kind: String,
    /// The number of workers in its configuration.
    pub configured_workers: u16,
    /// The names of the nodes whose configuration has the bridge.
    pub nodes: Vec<String>,
    /// The names of the live nodes that lack the bridge, or configure it otherwise than the first of `nodes`.
    pub differs: Vec<String>,
    /// The sessions of its workers.
    pub workers: Vec<WorkerReport>,
    /// The messages and events in its dead-letter queues.
    #[serde(default)]
    pub failed: u64,
    /// Its first server as `host:port`, or its file.
    #[serde(default)]
    pub target: String,
    /// The messages and events that its target has acknowledged since the nodes started.
    #[serde(default)]
    pub sent: u64,
    /// The messages that it has brought in since then.
    #[serde(default)]
    pub received: u64,
}

/// The session of one worker.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WorkerReport {
    /// The worker's number, from 0.
    pub number: u16,
    /// The name of the node that has the session.
    pub node: String,
    /// The state.
    pub state: WorkerState,
    /// The messages and events that the target has not acknowledged.
    pub queued: u64,
    /// Their bytes.
    pub queued_bytes: u64,
    /// The part of `max_queue` or `max_queue_bytes` that is used, whichever is greater.
    pub fill_percent: u64,
    /// The age of the oldest one; 0 if there is none.
    pub oldest_seconds: u64,
    /// The latest failure of the worker on this node.
    pub last_error: Option<String>,
}

/// The state of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkerState {
    /// The other system answers.
    Connected,
    /// The worker is starting, or the other system does not respond.
    Retrying,
    /// An operator has paused it, or its node's configuration lacks it.
    Paused,
}

/// The values that one report leaves for the next.
#[derive(Default)]
pub(super) struct Readouts {
    /// The position and time of each queue's oldest event, if that had to be read from the disk.
    oldest: Arc<Mutex<BTreeMap<ClientId, OldestOnDisk>>>,
    /// The bridges that have gauges.
    gauged: Mutex<BTreeSet<String>>,
}

#[derive(Default)]
struct OldestOnDisk {
    /// The session's number in the store, and the position in its queue.
    key: (u64, u64),
    unix_ns: Option<u64>,
}

impl Workers {
    /// Lists this node's bridges by name, each with the workers whose sessions are here.
    #[must_use]
    pub fn report(&self) -> Vec<BridgeReport> {
        let (bridges, sessions) = (self.capture.bridges(), self.clients.workers());
        let mut reports = BTreeMap::new();
        for bridge in bridges.iter().filter(|it| !it.is_stream()) {
            let report = BridgeReport {
                name: bridge.name().to_owned(),
                kind: bridge.bridge.settings().kind.to_owned(),
                configured_workers: bridge.bridge.settings().workers,
                nodes: vec![self.capture.node().to_owned()],
                differs: FlockView::new(&self.context, &self.capture).differing(bridge),
                target: bridge.bridge.target(),
                sent: bridge.bridge.sent(),
                received: bridge.bridge.received(),
                ..BridgeReport::default()
            };
            reports.insert(bridge.name(), report);
        }
        for client in sessions.iter().filter(|it| !it.is_stream()) {
            let id = client.id().as_str();
            let Some(name) = bridge_of(id) else { continue };
            let removed = || BridgeReport {
                name: name.to_owned(),
                kind: "removed".to_owned(),
                ..BridgeReport::default()
            };
            if let Some(address) = WorkerAddress::parse(id) {
                let number = usize::from(address.number);
                let bridge = bridges.iter().find(|it| it.name() == name && number < it.workers.len());
                let report = self.report_of(bridge, &address, client);
                reports.entry(name).or_insert_with(removed).workers.push(report);
            } else if let failed @ 1.. = client.state.lock().session.pending() {
                reports.entry(name).or_insert_with(removed).failed += failed as u64;
            }
        }
        self.readouts.oldest.lock().retain(|id, _| sessions.iter().any(|it| it.id() == id));
        reports.into_values().collect()
    }

    fn report_of(
        &self,
        bridge: Option<&Arc<ConfiguredBridge>>,
        address: &WorkerAddress,
        client: &Client,
    ) -> WorkerReport {
        let (status, oldest_ns) = (bridge.map(|it| it.bridge.status(address.number)), self.oldest_ns(client));
        let state = client.state.lock();
        let session = &state.session;
        WorkerReport {
            number: address.number,
            node: self.capture.node().to_owned(),
            state: match status.as_ref().filter(|_| !session.has_subscription(&address.paused.filter)) {
                None => WorkerState::Paused,
                Some(status) if status.is_connected && state.is_staying() => WorkerState::Connected,
                Some(_) => WorkerState::Retrying,
            },
            queued: session.pending() as u64,
            queued_bytes: session.pending_bytes() as u64,
            fill_percent: bridge.map_or(0, |it| it.fill_percent(session)),
            oldest_seconds: oldest_ns.map_or(0, |ns| clock::unix_ms().saturating_sub(ns / 1_000_000) / 1_000),
            last_error: status.map_or_else(
                || Some("this worker is no longer configured on its node".to_owned()),
                |it| it.last_error,
            ),
        }
    }

    /// The time of a queue's oldest event. One that is only on the disk is read for the next call.
    fn oldest_ns(&self, client: &Client) -> Option<u64> {
        let (oldest, number) =
            client.with_state(|state| (state.session.oldest(), state.stored().map(|(_, number)| number)));
        let key = match oldest? {
            Ok(message) => return envelope::time_of(message.payload()),
            Err(place) => (number?, place),
        };
        let (was_asked, unix_ns) = {
            let mut all = self.readouts.oldest.lock();
            let known = all.entry(client.id().clone()).or_default();
            (std::mem::replace(&mut known.key, key) == key, known.unix_ns)
        };
        if !was_asked {
            let (all, id) = (Arc::clone(&self.readouts.oldest), client.id().clone());
            self.context.disk()?.read(key.0, vec![key.1], move |mut copies| {
                let copy = copies.pop().and_then(|(_, copy)| copy.ok());
                all.lock().entry(id).or_default().unix_ns =
                    copy.and_then(|it| envelope::time_of(it.message.payload()));
            });
        }
        unix_ns
    }

    /// Brings the gauges `flockmq_bridge_*` up to date.
    pub fn update_gauges(&self) {
        let mut gauged = self.readouts.gauged.lock();
        let (mut gone, counters) = (std::mem::take(&mut *gauged), &self.context.counters);
        let gauges = [
            &counters.bridge_connected,
            &counters.bridge_queued_messages,
            &counters.bridge_queued_bytes,
            &counters.bridge_oldest_seconds,
            &counters.bridge_dead_letters,
        ];
        for BridgeReport { name, workers, failed, .. } in self.report() {
            let values = [
                workers.iter().filter(|it| it.state == WorkerState::Connected).count() as u64,
                workers.iter().map(|it| it.queued).sum(),
                workers.iter().map(|it| it.queued_bytes).sum(),
                workers.iter().map(|it| it.oldest_seconds).max().unwrap_or_default(),
                failed,
            ];
            for (gauge, value) in gauges.iter().zip(values) {
                gauge.get_or_create(&[("bridge", name.clone())]).set(value as i64);
            }
            gone.remove(&name);
            gauged.insert(name);
        }
        for name in gone {
            gauges.iter().for_each(|gauge| _ = gauge.remove(&[("bridge", name.clone())]));
        }
    }
}
