//! Takes over the Wills in a replica that was read from the disk. Their holders had them only in memory, and have probably
//! restarted too.
//!
//! This node cannot know who the holders were, nor which clients have connected elsewhere since. So it asks all its peers
//! before it publishes such a Will, and each of them can veto.

use std::time::Instant;

use flockmq_mqtt::session::ClientId;

use super::Held;
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::wills::{Action, WillReplica, Wills};

/// Holds a Will of a node that has failed over. Its connection had ended by `ended_by`.
pub(in crate::wills) fn hold(
    wills: &mut Wills,
    now: Instant,
    key: (ClientId, NodeId),
    WillReplica { epoch, wait, is_away, bytes }: WillReplica,
    ended_by: Stamp,
    out: &mut Vec<Action>,
) {
    if is_known(wills, &key, epoch) {
        return;
    }
    let holders = [wills.me].into_iter().chain(wills.linked.iter().copied()).collect();
    let mut held = Held::new(now, epoch, 0, holders, wait, is_away, bytes);
    held.is_orphan = true;
    held.ended_by = Some(ended_by);
    held.is_stored = true;
    held.due = now.checked_add(wait);
    wills.drop_held(&key);
    if wills.insert_held(key, held, out) {
        wills.has_due = true;
    }
}

/// Notes that a client has a later connection to this node. If its Will is unknown here, this node vetoes it from now on.
pub(in crate::wills) fn on_reconnected(
    wills: &mut Wills,
    key: &(ClientId, NodeId),
    epoch: Stamp,
    out: &mut Vec<Action>,
) {
    if !is_known(wills, key, epoch) {
        wills.note_spent(key, epoch, None, true, out);
    }
}

/// Whether this Will or a later one is held here, or its outcome is known.
fn is_known(wills: &Wills, key: &(ClientId, NodeId), epoch: Stamp) -> bool {
    let (client, owner) = key;
    wills.held.get(key).is_some_and(|held| epoch <= held.epoch)
        || wills.spent.get(&(*owner, client.clone())).is_some_and(|spent| epoch <= spent.epoch)
}
