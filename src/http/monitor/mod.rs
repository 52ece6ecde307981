//! The history, the events and the alarms of the flock.
//!
//! Each node samples itself once a second and fetches the samples of its peers in the background, so the past of a
//! node that dies stays with the others, and one that restarts gets it back. All of it is in memory only.

mod alarms;
mod conditions;
mod events;
mod history;
mod past;
mod reports;
mod sampler;
mod series;
#[cfg(test)]
mod tests;
mod whereabouts;

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

pub(super) use alarms::as_findings;
use conditions::Alarm;
use events::FlockEvent;
use flockmq_cluster::{Identity, NodeId};
use flockmq_runtime::incidents::Fingerprint;
use flockmq_runtime::net::clock;
use parking_lot::Mutex;
pub(super) use past::PAST;
use reports::Fetching;
pub(super) use sampler::run;
use serde_json::Value;
use series::{Series, Step};
use tokio::sync::Notify;
use whereabouts::Whereabouts;

use super::openapi::Routes;

/// Most events of the flock that are kept, and most of this node's own that are kept for its peers.
const EVENTS_MAX: usize = 2_000;
const OWN_EVENTS_MAX: usize = 200;

pub(super) fn register(routes: &mut Routes) {
    alarms::register(routes);
    history::register(routes);
    reports::register(routes);
}

/// This node's knowledge of the flock's past.
pub(super) struct Monitor {
    flock: Mutex<Flock>,
    /// Never locked together with `flock`.
    whereabouts: Mutex<Whereabouts>,
    /// Notified when a fetch has ended.
    fetched: Notify,
}

struct Flock {
    own: Record,
    peers: BTreeMap<NodeId, Peer>,
    /// The events of all nodes, oldest first.
    events: VecDeque<FlockEvent>,
    /// The latest events that only this node can know, and the number of all that there were.
    own_events: VecDeque<FlockEvent>,
    own_events_count: u64,
    /// The clients that have come from other nodes since the last sample.
    arrivals: Vec<(NodeId, u32)>,
}

/// The past and the alarms of one node. Times are on this node's clock.
struct Record {
    name: String,
    /// As in the cluster's status, or `forgotten`.
    state: &'static str,
    seconds: Series,
    minutes: Series,
    alarms: Vec<Alarm>,
    /// The progress of its drain.
    drain: Option<Value>,
}

struct Peer {
    record: Record,
    fetching: Fetching,
}

/// A client's connect at some node, as this node has heard of it.
pub(super) struct Sighting {
    pub(super) node_id: NodeId,
    pub(super) node: String,
    pub(super) at_ms: u64,
    /// The time and the kind of the node's first death or exit since.
    pub(super) end: Option<(u64, &'static str)>,
}

impl Monitor {
    pub(super) fn new(identity: &Identity) -> Self {
        let flock = Flock {
            own: Record::new(&identity.name),
            peers: BTreeMap::new(),
            events: VecDeque::new(),
            own_events: VecDeque::new(),
            own_events_count: 0,
            arrivals: Vec::new(),
        };
        Self {
            flock: flock.into(),
            whereabouts: Whereabouts::new(identity.id).into(),
            fetched: Notify::new(),
        }
    }

    /// The client's latest connects at other nodes.
    pub(super) fn sightings(&self, client: &str) -> Vec<Sighting> {
        let visits = self.whereabouts.lock().of(Fingerprint::of(client));
        let flock = self.flock.lock();
        let sighting = |(node_id, at_ms): (NodeId, u64)| {
            let node = flock.peers.get(&node_id)?.record.name.clone();
            let later = flock.events.iter().filter(|event| event.node_id == node_id && at_ms <= event.at_ms);
            let mut ends = later.filter_map(|event| match event.kind.as_str() {
                "node_suspect" | "node_down" | "node_back" => Some((event.at_ms, "node_down")),
                "node_left" => Some((event.at_ms, "node_left")),
                _ => None,
            });
            Some(Sighting { node_id, node, at_ms, end: ends.next() })
        };
        visits.into_iter().filter_map(sighting).collect()
    }

    /// Whether the client has connected at another node than `own` at this time or later.
    pub(super) fn has_connected_elsewhere(&self, client: &str, own: NodeId, since_ms: u64) -> bool {
        let visits = self.whereabouts.lock().of(Fingerprint::of(client));
        visits.into_iter().any(|(node, at_ms)| node != own && since_ms <= at_ms)
    }
}

impl Flock {
    fn add_event(&mut self, event: FlockEvent) {
        let place = self.events.partition_point(|known| known.at_ms <= event.at_ms);
        // An inherited event comes again in the report of its node.
        if self.events.range(..place).rev().take_while(|it| it.at_ms == event.at_ms).any(|it| *it == event) {
            return;
        }
        self.events.insert(place, event);
        if EVENTS_MAX < self.events.len() {
            self.events.pop_front();
        }
    }

    /// Adds an event that peers cannot see for themselves.
    fn add_own_event(&mut self, event: FlockEvent) {
        if OWN_EVENTS_MAX <= self.own_events.len() {
            self.own_events.pop_front();
        }
        self.own_events.push_back(event.clone());
        self.own_events_count += 1;
        self.add_event(event);
    }
}

impl Record {
    fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            state: "live",
            seconds: Series::new(Step::Second),
            minutes: Series::new(Step::Minute),
            alarms: Vec::new(),
            drain: None,
        }
    }

    fn series(&self, step: Step) -> &Series {
        match step {
            Step::Second => &self.seconds,
            Step::Minute => &self.minutes,
        }
    }

    /// Whether the node has stopped, or is taken to have.
    fn is_gone(&self) -> bool {
        ["down", "left", "forgotten"].contains(&self.state)
    }
}

/// Converts a past instant to Unix milliseconds, given a reading of both clocks.
pub(super) fn unix_ms_of(at: Instant, (now, now_ms): (Instant, u64)) -> u64 {
    now_ms.saturating_sub(u64::try_from(now.saturating_duration_since(at).as_millis()).unwrap_or(u64::MAX))
}

/// The milliseconds to add to a peer's times, given its clock in an answer to a query of `asked_ms`. A difference
/// that the time for the query explains is none.
pub(super) fn clock_behind_ms(peer_ms: u64, asked_ms: u64) -> i64 {
    let nearest = peer_ms.min(clock::unix_ms()).max(asked_ms);
    (nearest as i64).saturating_sub(i64::try_from(peer_ms).unwrap_or(i64::MAX))
}
