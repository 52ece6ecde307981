//! Gives a node that has restarted its past back. Its peers have kept it.

use std::time::Duration;

use flockmq_cluster::{NodeId, NodeStatus};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::events::FlockEvent;
use super::reports::Fetching;
use super::series::Sample;
use super::{Flock, Monitor, Peer, Record};
use crate::flock::can_ask;
use crate::operations::ask;
use crate::state::State;

/// The name of the request.
pub(crate) const PAST: &str = "history/past";
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Attempts after which a node does without its past.
const ATTEMPTS_MAX: usize = 120;

/// One node's knowledge of another, or of the cluster.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Past {
    name: String,
    seconds: Vec<Sample>,
    minutes: Vec<Sample>,
    events: Vec<FlockEvent>,
    /// The nodes that are gone, and cannot report their own past.
    gone: Vec<NodeId>,
}

impl Monitor {
    /// The samples of a peer or, with `None`, the events.
    pub(crate) fn past_of(&self, node: Option<NodeId>) -> Past {
        let flock = self.flock.lock();
        let Some(node) = node else {
            let gone = flock.peers.iter().filter(|(_, it)| it.record.is_gone()).map(|(id, _)| *id).collect();
            return Past { events: flock.events.iter().cloned().collect(), gone, ..Past::default() };
        };
        let Some(Peer { record, .. }) = flock.peers.get(&node) else { return Past::default() };
        let (seconds, minutes) =
            (record.seconds.since(0).cloned().collect(), record.minutes.since(0).cloned().collect());
        Past { name: record.name.clone(), seconds, minutes, ..Past::default() }
    }
}

/// Fetches the past from the peer that has run for the longest time. `started_ms` is this node's start.
pub(super) async fn recover(state: &State, started_ms: u64) {
    let Some(cluster) = &state.cluster else { return };
    for _ in 0..ATTEMPTS_MAX {
        tokio::time::sleep(RETRY_PAUSE).await;
        let can_tell = |it: &&NodeStatus| {
            !it.is_self && can_ask(state, it.id) && cluster.queries().can_operate(it.id) == Some(true)
        };
        let nodes = cluster.admin().status().nodes;
        if let Some(peer) = nodes.iter().filter(can_tell).min_by_key(|it| it.incarnation)
            && fetch(state, peer, started_ms).await.is_ok()
        {
            return;
        }
    }
}

async fn fetch(state: &State, peer: &NodeStatus, started_ms: u64) -> Result<(), String> {
    let me = state.identity.id;
    let Past { events, mut gone, .. } = ask(state, peer, PAST, &json!(null)).await?;
    gone.retain(|node| *node != me);
    for node in [me].into_iter().chain(gone) {
        let past = ask(state, peer, PAST, &json!(node)).await?;
        inherit(&mut state.monitor.flock.lock(), node, node == me, past);
    }
    let mut flock = state.monitor.flock.lock();
    events.into_iter().filter(|it| it.at_ms < started_ms).for_each(|event| flock.add_event(event));
    Ok(())
}

fn inherit(flock: &mut Flock, node: NodeId, is_own: bool, Past { name, seconds, minutes, .. }: Past) {
    let new =
        || Peer { record: Record { state: "left", ..Record::new(&name) }, fetching: Fetching::default() };
    let record =
        if is_own { &mut flock.own } else { &mut flock.peers.entry(node).or_insert_with(new).record };
    record.seconds.prepend(seconds);
    record.minutes.prepend(minutes);
}
