//! Ends a node that stays unavailable, if `[cluster.health]` asks for that.

use flockmq_runtime::error;
use tokio::time::sleep;

use super::membership::driver::MembershipDriver;
use super::membership::peers::PeerState;
use super::raft::driver::RaftDriver;
use super::settings::HealthSettings;

/// Waits until the node has failed the configured number of checks in a row, and returns its exit code. Checks count
/// only after the node has been available once, so a flock that starts slowly is not restarted for ever.
pub(super) async fn await_unavailable(
    settings: &HealthSettings,
    membership: &MembershipDriver,
    raft: Option<&RaftDriver>,
) -> u8 {
    if !settings.exits {
        return std::future::pending().await;
    }
    let (mut was_available, mut failures) = (false, 0);
    while failures < settings.failures_max {
        sleep(settings.interval).await;
        let is_available = is_available(membership, raft);
        was_available |= is_available && membership.has_been_ready();
        failures = if was_available && !is_available { failures + 1 } else { 0 };
    }
    error!(
        checks = failures,
        "this node is unavailable, and cluster.health.exit_on_node_unavailable ends it"
    );
    settings.exit_code
}

/// A node needs its lease in Raft mode. In gossip mode it needs a live peer, unless all have left.
fn is_available(membership: &MembershipDriver, raft: Option<&RaftDriver>) -> bool {
    if let Some(lease) = raft.map(|raft| raft.lease()).filter(|lease| lease.is_needed()) {
        return !lease.is_missing();
    }
    membership.with_peers(|peers| {
        let states = || peers.iter().map(|(_, peer)| peer.state());
        states().any(|state| state == PeerState::Live) || states().all(|state| state == PeerState::Left)
    })
}
