//! The members of the cluster as the data directory remembers them. Sans-io.
//!
//! The membership lists a peer that is down until it is forgotten, but only for as long as this process runs. A node that
//! restarts during a partition would take its own side for the whole cluster.

use std::collections::BTreeSet;

use crate::node_id::NodeId;

/// The most members that are remembered without having been met in this run.
const UNMET_MAX: usize = 256;

/// The peers that have neither left nor been forgotten.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// Those that the membership lists, in any state but `Left`.
    listed: BTreeSet<NodeId>,
    /// Those from earlier runs that the membership has not listed in this one.
    unmet: BTreeSet<NodeId>,
}

impl Members {
    pub(super) fn recover(stored: BTreeSet<NodeId>) -> Self {
        Self { listed: BTreeSet::new(), unmet: stored.into_iter().take(UNMET_MAX).collect() }
    }

    /// Takes the current members, and the nodes that are known to have left or to be forgotten. Returns whether the set
    /// to store has changed.
    pub(super) fn update(&mut self, listed: BTreeSet<NodeId>, departed: &BTreeSet<NodeId>) -> bool {
        if self.unmet.is_empty() && self.listed == listed {
            return false;
        }
        let before = self.to_store();
        self.unmet.retain(|id| !listed.contains(id) && !departed.contains(id));
        self.listed = listed;
        before != self.to_store()
    }

    pub(super) fn has_unmet(&self) -> bool {
        !self.unmet.is_empty()
    }

    pub(super) fn unmet(&self) -> Vec<NodeId> {
        self.unmet.iter().copied().collect()
    }

    pub(super) fn to_store(&self) -> BTreeSet<NodeId> {
        self.listed.union(&self.unmet).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes<const N: usize>(ids: [u128; N]) -> BTreeSet<NodeId> {
        ids.map(NodeId::new).into()
    }

    #[test]
    fn a_member_stays_unmet_across_restarts_until_it_is_listed_or_has_departed() {
        let mut members = Members::recover(nodes([1, 2, 3]));
        assert!(!members.update(nodes([1]), &nodes([])));

        let mut members = Members::recover(members.to_store());
        assert!(members.update(nodes([1]), &nodes([2])));
        assert!(members.has_unmet());
        assert!(!members.update(nodes([1, 3]), &nodes([2])));
        assert!(!members.has_unmet());
        assert_eq!(members.to_store(), nodes([1, 3]));
    }
}
