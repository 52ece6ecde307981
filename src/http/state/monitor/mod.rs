//! The history, the events and the alarms of the cluster, as far as this node knows them. All of it is in memory only.

pub(crate) mod series;
pub(crate) mod whereabouts;

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use flockmq_api::monitor::{Alarm, ClusterEvent};
use flockmq_cluster::{Identity, NodeId};
use flockmq_runtime::incidents::Fingerprint;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;

use self::series::{Resolution, Series};
use self::whereabouts::Whereabouts;

/// Most events of the cluster that are kept, and most of this node's own that are kept for its peers.
const EVENTS_MAX: usize = 2_000;
const OWN_EVENTS_MAX: usize = 200;

/// This node's knowledge of the cluster's past.
pub(crate) struct Monitor {
    pub(crate) flock: Mutex<ClusterRecord>,
    /// Never locked together with `flock`.
    pub(crate) whereabouts: Mutex<Whereabouts>,
    /// Notified when a fetch has ended.
    pub(crate) fetched: Notify,
}

pub(crate) struct ClusterRecord {
    pub(crate) own: Record,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    /// The events of all nodes, oldest first.
    pub(crate) events: VecDeque<ClusterEvent>,
    /// The latest events that only this node can know, and the number of all that there were.
    pub(crate) own_events: VecDeque<ClusterEvent>,
    pub(crate) own_events_count: u64,
    /// The clients that have come from other nodes since the last sample.
    pub(crate) arrivals: Vec<(NodeId, u32)>,
}

/// The past and the alarms of one node. Times are on this node's clock.
pub(crate) struct Record {
    pub(crate) name: String,
    /// As in the cluster's status, or `forgotten`.
    pub(crate) state: &'static str,
    pub(crate) seconds: Series,
    pub(crate) minutes: Series,
    pub(crate) alarms: Vec<Alarm>,
    /// The progress of its drain.
    pub(crate) drain: Option<Value>,
}

pub(crate) struct Peer {
    pub(crate) record: Record,
    pub(crate) fetching: Fetching,
}

/// A client's connect at some node, as this node has heard of it.
pub(crate) struct Sighting {
    pub(crate) node_id: NodeId,
    pub(crate) node: String,
    pub(crate) at_ms: u64,
    /// The time and the kind of the node's first death or exit since.
    pub(crate) end: Option<(u64, &'static str)>,
}

impl Monitor {
    pub(crate) fn new(identity: &Identity) -> Self {
        let flock = ClusterRecord {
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
    pub(crate) fn sightings(&self, client: &str) -> Vec<Sighting> {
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
    pub(crate) fn has_connected_elsewhere(&self, client: &str, own: NodeId, since_ms: u64) -> bool {
        let visits = self.whereabouts.lock().of(Fingerprint::of(client));
        visits.into_iter().any(|(node, at_ms)| node != own && since_ms <= at_ms)
    }
}

impl ClusterRecord {
    pub(crate) fn add_event(&mut self, event: ClusterEvent) {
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
    pub(crate) fn add_own_event(&mut self, event: ClusterEvent) {
        if OWN_EVENTS_MAX <= self.own_events.len() {
            self.own_events.pop_front();
        }
        self.own_events.push_back(event.clone());
        self.own_events_count += 1;
        self.add_event(event);
    }
}

impl Record {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            state: "live",
            seconds: Series::new(Resolution::Second),
            minutes: Series::new(Resolution::Minute),
            alarms: Vec::new(),
            drain: None,
        }
    }

    pub(crate) fn series(&self, step: Resolution) -> &Series {
        match step {
            Resolution::Second => &self.seconds,
            Resolution::Minute => &self.minutes,
        }
    }

    /// Whether the node has stopped, or is taken to have.
    pub(crate) fn is_gone(&self) -> bool {
        ["down", "left", "forgotten"].contains(&self.state)
    }
}

/// Converts a past instant to Unix milliseconds, given a reading of both clocks.
pub(crate) fn unix_ms_of(at: Instant, (now, now_ms): (Instant, u64)) -> u64 {
    now_ms.saturating_sub(u64::try_from(now.saturating_duration_since(at).as_millis()).unwrap_or(u64::MAX))
}

/// The state of the fetches from one peer.
#[derive(Debug, Default)]
pub(crate) struct Fetching {
    /// The incarnation that the cursors belong to.
    pub(crate) incarnation: u64,
    /// The time of the newest second that is here, on the peer's clock.
    pub(crate) since: u64,
    pub(crate) events: u64,
    pub(crate) connects: u64,
    /// The seconds to add to the times of the peer's samples.
    pub(crate) shift: i64,
    pub(crate) asked_at: Option<Instant>,
    pub(crate) is_asking: bool,
    /// The peer has had news while it was being asked.
    pub(crate) is_outdated: bool,
    pub(crate) has_answered: bool,
    /// The incarnation that has no reports, being of an earlier release.
    pub(crate) lacking: Option<u64>,
    /// The reason for which the last fetch failed.
    pub(crate) failure: Option<String>,
}
