//! Peers of a release before 0.4.0. They confirm imported rules and foreign hashes, but cannot enforce them.

use flockmq_api::{ApiError, ErrorCode};
use flockmq_auth::managed::{GUARD_KEY, GUARD_TEXT, RULE, RULE_SET, needs_guard};
use flockmq_cluster::{AccessEdit, NodeStatus};

use super::full;
use crate::state::State;

/// The effect of the current entries on a peer, if its release is too old for them.
pub(crate) fn consequence(state: &State, peer: &NodeStatus) -> Option<&'static str> {
    if enforces_imports(state, peer) != Some(false) || peer.state == "left" {
        return None;
    }
    if state.changes.access.as_ref()?.get(GUARD_KEY).is_some() {
        return Some("cannot enforce the rules of single users and clients, and denies every action instead");
    }
    let has_hashes = state.broker.admin().access_reload.has_foreign_hashes();
    has_hashes.then_some("refuses the users whose hashes were imported from another broker")
}

/// Refuses the first use of `feature` while a member may run an earlier release.
pub(crate) fn require_upgrade(state: &State, feature: &str) -> Result<(), ApiError> {
    let nodes = state.cluster.as_ref().map(|cluster| cluster.admin().status().nodes).unwrap_or_default();
    for peer in nodes.iter().filter(|node| !node.is_self && node.state != "left") {
        let problem = match enforces_imports(state, peer) {
            Some(true) => continue,
            Some(false) => "runs an earlier one: upgrade it first",
            None => "has not been reached: bring it back, or remove it with `flockmq cluster forget`",
        };
        let error = format!("{feature} need release 0.4.0 on all nodes, and {} {problem}", peer.name);
        return Err(ApiError::new(ErrorCode::UpgradeRequired, error));
    }
    Ok(())
}

/// Adds the guard if this many more single rules and rule sets need it. `upgraded` is the result of [`require_upgrade`].
pub(crate) fn add_guard(
    edit: &mut AccessEdit<'_>,
    (rules, sets): (usize, usize),
    upgraded: Result<(), ApiError>,
) -> Result<(), ApiError> {
    if edit.has(GUARD_KEY) || !needs_guard(edit.count(RULE) + rules, edit.count(RULE_SET) + sets) {
        return Ok(());
    }
    upgraded?;
    edit.write(GUARD_KEY, Some(GUARD_TEXT.to_owned())).map_err(full)
}

/// Removes the guard once nothing needs it, so that a node can be downgraded again.
pub(crate) fn remove_idle_guard(edit: &mut AccessEdit<'_>) -> Result<(), ApiError> {
    if !edit.has(GUARD_KEY) || needs_guard(edit.count(RULE) - 1, edit.count(RULE_SET)) {
        return Ok(());
    }
    edit.write(GUARD_KEY, None).map_err(full)
}

fn enforces_imports(state: &State, peer: &NodeStatus) -> Option<bool> {
    state.cluster.as_ref()?.access().enforces_imports(peer.id)
}
