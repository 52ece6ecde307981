//! Facts that every node stores about the others: who has failed over, and who has returned since. Sans-io.
//!
//! Each entry only ever grows, so two lists merge by taking the greater one. The facts therefore survive restarts and
//! partitions without any agreement. At the size limit the least entry is evicted first, so full lists converge too.

use std::collections::BTreeMap;

use flockmq_mqtt::log_position::LogPosition;
use serde::{Deserialize, Serialize};

use crate::node_id::NodeId;

/// Maximum number of entries.
pub(crate) const FACTS_MAX: usize = 1_024;

/// One node's list of facts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    /// The latest failover of each node.
    failovers: BTreeMap<NodeId, Failover>,
}

/// A completed failover. The fields are in the order in which they decide a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Failover {
    /// The owner's incarnation, and the last batch of the replica.
    position: LogPosition,
    /// The owner has been met since.
    has_returned: bool,
}

impl Facts {
    /// Takes the entries that are news. Returns true if there were any.
    pub(crate) fn merge(&mut self, other: &Self) -> bool {
        let mut is_changed = false;
        for (node, failover) in &other.failovers {
            is_changed |= raise(&mut self.failovers, *node, *failover);
        }
        is_changed
    }

    pub(crate) fn is_within_limits(&self) -> bool {
        self.failovers.len() <= FACTS_MAX
    }

    /// Records that a node's sessions have failed over at this position of its log. Returns true if that is news.
    pub(crate) fn note_failover(&mut self, node: NodeId, position: LogPosition) -> bool {
        raise(&mut self.failovers, node, Failover { position, has_returned: false })
    }

    /// Records that this incarnation of a node runs. Returns true if that ends a failover.
    pub(crate) fn note_return(&mut self, node: NodeId, incarnation: u64) -> bool {
        let failover =
            self.failovers.get_mut(&node).filter(|failover| failover.position.incarnation <= incarnation);
        failover.is_some_and(|failover| !std::mem::replace(&mut failover.has_returned, true))
    }

    /// The nodes that have failed over and not returned, each with its incarnation at that time.
    pub(crate) fn failed_over(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let absent = self.failovers.iter().filter(|(_, failover)| !failover.has_returned);
        absent.map(|(node, failover)| (*node, failover.position.incarnation))
    }

    /// Whether a node has ever failed over at this position or a later one.
    pub(crate) fn has_failover(&self, node: NodeId, position: LogPosition) -> bool {
        self.failovers.get(&node).is_some_and(|failover| position <= failover.position)
    }
}

/// Raises a node's entry to `new`. Returns true if the list has changed.
fn raise(entries: &mut BTreeMap<NodeId, Failover>, node: NodeId, new: Failover) -> bool {
    if entries.get(&node).is_some_and(|known| new <= *known) {
        return false;
    }
    entries.insert(node, new);
    if FACTS_MAX < entries.len()
        && let Some((_, least)) = entries.iter().map(|(node, entry)| (*entry, *node)).min()
    {
        entries.remove(&least);
        return least != node;
    }
    true
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const NODE: NodeId = NodeId::new(1);

    fn at(incarnation: u64, seq: u64) -> LogPosition {
        LogPosition { incarnation, seq }
    }

    #[test]
    fn late_copy_of_a_failover_does_not_undo_the_return() {
        let mut facts = Facts::default();
        assert!(facts.note_failover(NODE, at(5, 9)));
        let late = facts.clone();
        assert!(!facts.note_return(NODE, 4), "an earlier incarnation proves nothing");
        assert!(facts.note_return(NODE, 5) && !facts.merge(&late) && !facts.note_failover(NODE, at(5, 9)));
        assert_eq!(facts.failed_over().count(), 0);
        assert!(facts.has_failover(NODE, at(5, 9)) && !facts.has_failover(NODE, at(5, 10)));

        assert!(facts.note_failover(NODE, at(5, 10)));
        assert!(facts.failed_over().eq([(NODE, 5)]));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]

        #[test]
        fn full_lists_converge(entries in vec((0_u128..1_200, 1_u64..50, any::<bool>()), 2_000..3_000)) {
            let (mut one, mut other) = (Facts::default(), Facts::default());
            for (node, incarnation, is_first) in entries {
                let facts = if is_first { &mut one } else { &mut other };
                facts.note_failover(NodeId::new(node), at(incarnation, 1));
                facts.note_return(NodeId::new(node / 2), incarnation);
            }
            let one_before = one.clone();
            one.merge(&other);
            other.merge(&one_before);
            prop_assert!(one == other && one.is_within_limits() && !one.merge(&one_before));
        }
    }
}
