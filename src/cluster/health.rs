//! Ends a node that stays unavailable, if `[cluster.health]` asks for that.

use tokio::time::sleep;
use tracing::error;

use super::Cluster;
use super::membership::peers::PeerState;

/// Waits until the node has failed the configured number of checks in a row, and returns its exit code. Checks count
/// only after the node has been available once, so a flock that starts slowly is not restarted for ever.
pub(super) async fn await_unavailable(cluster: &Cluster) -> u8 {
    let settings = &cluster.context.settings.health;
    if !settings.exits {
        return std::future::pending().await;
    }
    let (mut was_available, mut failures) = (false, 0);
    while failures < settings.failures_max {
        sleep(settings.interval).await;
        let is_available = is_available(cluster);
        was_available |= is_available && cluster.is_ready();
        failures = if was_available && !is_available { failures + 1 } else { 0 };
    }
    error!(
        checks = failures,
        "this node is unavailable, and cluster.health.exit_on_node_unavailable ends it"
    );
    settings.exit_code
}

/// A node needs its lease in Raft mode. In gossip mode it needs a live peer, unless all have left.
fn is_available(cluster: &Cluster) -> bool {
    if let Some(lease) = cluster.raft().map(|raft| raft.lease()).filter(|lease| lease.is_needed()) {
        return !lease.is_missing();
    }
    cluster.membership.with_peers(|peers| {
        let states = || peers.iter().map(|(_, peer)| peer.state());
        states().any(|state| state == PeerState::Live) || states().all(|state| state == PeerState::Left)
    })
}
