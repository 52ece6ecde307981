//! Ends a node that stays unavailable, if `[cluster.health]` asks for that.

use flockmq_runtime::error;
use tokio::time::sleep;

use super::membership::driver::MembershipDriver;
use super::membership::peers::PeerState;
use super::raft::driver::RaftDriver;
use super::settings::Settings;

/// Waits until the node has failed the configured number of checks in a row, and returns its exit code. Checks count
/// only after the node has been available once, so a flock that starts slowly is not restarted for ever.
pub(super) async fn await_unavailable(
    settings: &Settings,
    membership: &MembershipDriver,
    raft: Option<&RaftDriver>,
) -> u8 {
    let health = &settings.health;
    if !health.exits {
        return std::future::pending().await;
    }
    let (mut was_available, mut failures) = (false, 0);
    while failures < health.failures_max {
        sleep(health.interval).await;
        let is_available = is_available(settings, membership, raft);
        was_available |= is_available && membership.has_been_ready();
        failures = if was_available && !is_available { failures + 1 } else { 0 };
    }
    error!(
        checks = failures,
        "this node is unavailable, and exits because of cluster.health.exit_on_node_unavailable"
    );
    health.exit_code
}

/// A node needs its lease in Raft mode. In gossip mode it is unavailable while it waits for a majority, or if it has no
/// live peer and the others may be serving without it.
fn is_available(settings: &Settings, membership: &MembershipDriver, raft: Option<&RaftDriver>) -> bool {
    if let Some(lease) = raft.map(|raft| raft.lease()).filter(|lease| lease.is_needed()) {
        return !lease.is_missing();
    }
    !membership.is_suspended()
        && membership.with_peers(|peers| {
            0 < peers.count(PeerState::Live) || !peers.may_be_cut_off(settings.dead_after)
        })
}
