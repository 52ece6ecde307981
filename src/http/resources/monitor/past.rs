//! Gives a node that has restarted its past back. Its peers have kept it.

use std::time::Duration;

use flockmq_api::ApiError;
use flockmq_api::monitor::{GetPast, Past};
use flockmq_cluster::{NodeId, NodeStatus};

use crate::executor::context::Context;
use crate::executor::members::run_step;
use crate::state::monitor::{ClusterRecord, Fetching, Peer, Record};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Attempts after which a node does without its past.
const ATTEMPTS_MAX: usize = 120;

pub(super) async fn get_past(context: Context, GetPast(node): GetPast) -> Result<Past, ApiError> {
    let flock = context.monitor.flock.lock();
    let Some(node) = node else {
        let gone = flock.peers.iter().filter(|(_, peer)| peer.record.is_gone()).map(|(id, _)| *id).collect();
        return Ok(Past { events: flock.events.iter().cloned().collect(), gone, ..Past::default() });
    };
    let Some(Peer { record, .. }) = flock.peers.get(&node) else { return Ok(Past::default()) };
    let seconds = record.seconds.since(0).cloned().collect();
    let minutes = record.minutes.since(0).cloned().collect();
    Ok(Past { name: record.name.clone(), seconds, minutes, ..Past::default() })
}

/// Fetches the past from the peer that has run for the longest time. `started_ms` is this node's start.
pub(crate) async fn recover(context: &Context, started_ms: u64) {
    let Some(cluster) = &context.cluster else { return };
    for _ in 0..ATTEMPTS_MAX {
        tokio::time::sleep(RETRY_PAUSE).await;
        let can_tell = |it: &&NodeStatus| {
            !it.is_self && context.is_linked_to(it.id) && cluster.queries().can_operate(it.id) == Some(true)
        };
        let nodes = cluster.admin().status().nodes;
        if let Some(peer) = nodes.iter().filter(can_tell).min_by_key(|it| it.incarnation)
            && fetch(context, peer, started_ms).await.is_ok()
        {
            return;
        }
    }
}

async fn fetch(context: &Context, peer: &NodeStatus, started_ms: u64) -> Result<(), ApiError> {
    let me = context.identity.id;
    let Past { events, mut gone, .. } = run_step(context, peer, &GetPast(None)).await?;
    gone.retain(|node| *node != me);
    for node in [me].into_iter().chain(gone) {
        let past = run_step(context, peer, &GetPast(Some(node))).await?;
        inherit(&mut context.monitor.flock.lock(), node, node == me, past);
    }
    let mut flock = context.monitor.flock.lock();
    events.into_iter().filter(|it| it.at_ms < started_ms).for_each(|event| flock.add_event(event));
    Ok(())
}

fn inherit(flock: &mut ClusterRecord, node: NodeId, is_own: bool, Past { name, seconds, minutes, .. }: Past) {
    let new =
        || Peer { record: Record { state: "left", ..Record::new(&name) }, fetching: Fetching::default() };
    let record =
        if is_own { &mut flock.own } else { &mut flock.peers.entry(node).or_insert_with(new).record };
    record.seconds.prepend(seconds);
    record.minutes.prepend(minutes);
}
