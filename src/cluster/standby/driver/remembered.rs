//! What a node stores about its peers, for its next start.

use std::collections::BTreeSet;

use super::StandbyDriver;
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;

impl StandbyDriver {
    /// Stores which peers are members, and which of them are running.
    pub(crate) fn remember_peers(&self) {
        self.remember_members();
        let settings = &self.context.settings;
        if settings.copies == 1 && !settings.join_required && settings.minority_wait.is_zero() {
            return;
        }
        let membership = &self.membership;
        // A starting node has not met its peers yet, and a stopping one takes nothing over from those that leave.
        let is_serving = membership.has_been_ready() && !membership.is_draining() && !membership.is_leaving();
        let mut running = membership.running_peers();
        running.retain(|peer| self.context.links.get(*peer).is_some_and(|link| link.is_greeted()));
        let may_shrink = is_serving && (settings.minority_wait.is_zero() || !self.context.is_frozen());
        self.records.remember_peers(running, may_shrink);
    }

    fn remember_members(&self) {
        let (mut listed, mut departed) = (BTreeSet::new(), BTreeSet::new());
        self.membership.with_peers(|peers| {
            for (id, peer) in peers.iter() {
                if peer.state() == PeerState::Left {
                    departed.insert(id);
                } else {
                    listed.insert(id);
                }
            }
        });
        if self.records.has_unmet_members() {
            let (_, forgotten) = self.membership.forgotten();
            departed.extend(forgotten.into_iter().map(|(id, _)| id));
        }
        self.records.remember_members(listed, &departed);
    }

    /// The members from earlier runs of this node that have not been heard of in this run. They may be down, or on the
    /// other side of a partition.
    #[doc(hidden)]
    #[must_use]
    pub fn unmet_members(&self) -> Vec<NodeId> {
        self.records.unmet_members()
    }
}
