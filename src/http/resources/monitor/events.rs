//! The events of the flock, and their detection in the cluster's status.

use std::collections::BTreeMap;

use flockmq_api::monitor::ClusterEvent;
use flockmq_cluster::{NodeId, NodeStatus, Status};

/// Time after this node's start in which it meets the nodes that were there before it.
const MEETING_MS: u64 = 30_000;

/// The peers as they were at the last look.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    peers: BTreeMap<NodeId, Seen>,
    is_split: bool,
}

#[derive(Debug)]
struct Seen {
    name: String,
    incarnation: u64,
    /// The latest state other than `joining`, which is only a passage.
    state: &'static str,
}

/// The peers that are missing, if they are too many for a single failure: two or more, or half of the flock.
pub(crate) fn cut_off(status: &Status) -> Vec<&NodeStatus> {
    let members = status.nodes.iter().filter(|node| node.state != "left").count();
    let missing: Vec<&NodeStatus> =
        status.nodes.iter().filter(|it| ["suspect", "down"].contains(&it.state)).collect();
    if status.partition_suspected && (1 < missing.len() || members <= 2) { missing } else { Vec::new() }
}

impl Membership {
    /// Returns the events since the last look.
    pub(crate) fn look(&mut self, now_ms: u64, status: &Status) -> Vec<ClusterEvent> {
        let mut events = Vec::new();
        let Some((own, peers)) = status.nodes.split_first() else { return events };
        for peer in peers.iter().filter(|peer| peer.state != "joining") {
            let seen = Seen { name: peer.name.clone(), incarnation: peer.incarnation, state: peer.state };
            let before = self.peers.insert(peer.id, seen);
            // An incarnation is at least the time of the node's start.
            let was_there = own.state_for_ms < MEETING_MS && peer.incarnation <= own.incarnation;
            let (kind, predicate) = match (before, peer.state) {
                (Some(it), "live") if it.incarnation != peer.incarnation => {
                    ("node_back", "is back after a restart")
                }
                (Some(it), state) if it.state == state => continue,
                (None, "live" | "left") if was_there => continue,
                (None, "live") => ("node_joined", "has joined"),
                (Some(_), "live") => ("node_back", "is back"),
                (_, "suspect") => ("node_suspect", "does not respond"),
                (_, "down") => ("node_down", "is down"),
                (_, "left") => ("node_left", "has left"),
                _ => continue,
            };
            let at_ms = now_ms.saturating_sub(peer.state_for_ms.min(1_000));
            events.push(ClusterEvent::new(at_ms, kind, peer.id, &peer.name, predicate));
        }
        self.peers.retain(|id, seen| {
            let is_known = peers.iter().any(|peer| peer.id == *id);
            if !is_known && seen.state != "left" {
                events.push(ClusterEvent::new(now_ms, "node_forgotten", *id, &seen.name, "is forgotten"));
            }
            is_known
        });
        let missing = cut_off(status).len();
        match (std::mem::replace(&mut self.is_split, 0 < missing), missing) {
            (false, 1..) => {
                let predicate = format!("cannot reach {missing} of {} other nodes", peers.len());
                events.push(ClusterEvent::new(now_ms, "partition_suspected", own.id, &own.name, &predicate));
            }
            (true, 0) => {
                events.push(ClusterEvent::new(
                    now_ms,
                    "partition_healed",
                    own.id,
                    &own.name,
                    "is no longer isolated",
                ));
            }
            _ => {}
        }
        events
    }
}
