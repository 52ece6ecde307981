//! The conditions under which nothing acknowledged is between the nodes, or at a node that takes no part.

use std::sync::{Arc, OnceLock};

use flockmq_cluster::{AccessRegistry, Cluster, Confirmation, MoveId, NodeStatus, PeerState};

use super::step::BackupReply;

/// A wait for everything that was in transit when the wait began. Later traffic does not prolong it.
#[derive(Default)]
pub(super) enum Barrier {
    #[default]
    Idle,
    /// The peers are sending their queues. The cell tells whether all of these have arrived.
    Flushing(Arc<OnceLock<bool>>),
    /// These sessions were leaving after the flush, and the access registry had this many changes.
    Flushed(Vec<MoveId>, u64),
}

impl Barrier {
    /// Advances the wait, and returns its cause. After `None` the next call begins a new wait.
    pub(super) fn obstacle(&mut self, cluster: &Cluster, registry: &AccessRegistry) -> Option<&'static str> {
        const UNFLUSHED: &str = "messages from other nodes are still in transit to it";
        match self {
            Self::Idle => {
                let outcome = Arc::new(OnceLock::new());
                *self = Self::Flushing(Arc::clone(&outcome));
                cluster.takeover().flush_peers(Box::new(move |is_complete| _ = outcome.set(is_complete)));
                Some(UNFLUSHED)
            }
            Self::Flushing(outcome) => {
                match outcome.get().copied() {
                    Some(true) => *self = Self::Flushed(cluster.takeover().departures(), registry.last()),
                    Some(false) => *self = Self::Idle,
                    None => {}
                }
                Some(UNFLUSHED)
            }
            Self::Flushed(departures, change) => {
                let current = cluster.takeover().departures();
                departures.retain(|id| current.binary_search(id).is_ok());
                if !departures.is_empty() || cluster.takeover().is_merging() {
                    return Some("sessions or their late messages are still moving between nodes");
                }
                let is_awaited = |peer: NodeStatus| {
                    cluster.access().confirmation(peer.id, *change) == Confirmation::Awaited
                };
                if 0 < *change && peers(cluster).any(is_awaited) {
                    return Some("other nodes have not confirmed its users, rules and keys");
                }
                *self = Self::Idle;
                None
            }
        }
    }
}

/// Checks that `members` are the whole flock as this node sees it.
pub(super) fn check_members(cluster: &Cluster, members: &[u128]) -> Result<BackupReply, String> {
    for NodeStatus { id, name, state, .. } in peers(cluster) {
        if !members.contains(&id.as_u128()) {
            return Err(format!("it knows {name}, which is {state} and is not participating: try again"));
        }
        if state != PeerState::Live.as_str() {
            return Ok(BackupReply::Waiting(format!("it sees {name} as {state}")));
        }
    }
    let lacks_members = peers(cluster).count() + 1 < members.len();
    let unmet = || lacks_members.then(|| "it has not reached all other nodes".to_owned());
    Ok(BackupReply::unless(
        cluster.obstacle().or_else(unmet).or_else(|| cluster.standby().sessions_out_of_reach()),
    ))
}

/// The other nodes, without those that have left.
fn peers(cluster: &Cluster) -> impl Iterator<Item = NodeStatus> {
    let nodes = cluster.admin().status().nodes.into_iter();
    nodes.filter(|node| !node.is_self && node.state != PeerState::Left.as_str())
}
