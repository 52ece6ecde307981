//! What a node stores about its peers, for its next start.

use std::collections::BTreeSet;

use super::StandbyDriver;
use crate::membership::peers::PeerState;

/// Stores which peers are members, and which of them are running.
pub(super) fn remember_peers(driver: &StandbyDriver) {
    remember_members(driver);
    let settings = &driver.context.settings;
    if settings.copies == 1 && !settings.join_required && settings.minority_wait.is_zero() {
        return;
    }
    let membership = &driver.membership;
    // A starting node has not met its peers yet, and a stopping one takes nothing over from those that leave.
    let is_serving = membership.has_been_ready() && !membership.is_draining() && !membership.is_leaving();
    let mut running = membership.running_peers();
    running.retain(|peer| driver.context.links.get(*peer).is_some_and(|link| link.is_greeted()));
    let may_shrink = is_serving && (settings.minority_wait.is_zero() || !driver.context.is_frozen());
    driver.records.remember_peers(running, may_shrink);
}

fn remember_members(driver: &StandbyDriver) {
    let mut listed = BTreeSet::new();
    let mut departed = BTreeSet::new();
    driver.membership.with_peers(|peers| {
        for (id, peer) in peers.iter() {
            if peer.state() == PeerState::Left {
                departed.insert(id);
            } else {
                listed.insert(id);
            }
        }
    });
    if driver.records.has_unmet_members() {
        // A node may have rejoined since it was forgotten, and then the roster has its later incarnation.
        let roster = driver.membership.roster();
        let forgotten = roster.forgotten().iter().map(|(id, _)| *id);
        departed.extend(forgotten.filter(|id| !roster.has(*id)));
    }
    driver.records.remember_members(listed, &departed);
}
