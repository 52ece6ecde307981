//! The nodes that an operator has told the cluster to forget, each with its *floor*: the last incarnation
//! that is refused. Sans-io.
//!
//! Every node has a replica. Replicas converge because the higher floor for a node wins. At the size limit
//! the oldest incarnation is evicted first, so full replicas converge too.

use std::collections::BTreeMap;

use crate::node_id::NodeId;

/// Maximum number of entries.
pub(crate) const FORGOTTEN_MAX: usize = 1_024;

/// A node and its last refused incarnation.
pub(crate) type Floor = (NodeId, u64);

/// Incarnations follow the wall clock in milliseconds. The floor of a *removed* node lies this far ahead, about 139 years, so
/// no restart gets above it. Every release stores and spreads such a floor like any other.
const REMOVAL_SPAN: u64 = 1 << 42;

/// The floor that refuses this incarnation of a node and those of all its restarts.
pub(crate) fn removal_floor(incarnation: u64, unix_ms: u64) -> u64 {
    incarnation.max(unix_ms).saturating_add(REMOVAL_SPAN)
}

/// Whether a floor that refuses this incarnation is from a removal.
pub(crate) fn is_removal(floor: u64, incarnation: u64) -> bool {
    REMOVAL_SPAN / 2 <= floor.saturating_sub(incarnation)
}

/// The forgotten nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Forgotten {
    floors: BTreeMap<NodeId, u64>,
    /// Incremented on every change, so a link knows when to resend the list.
    version: u64,
}

impl Forgotten {
    /// Merges an entry. Returns true if the list changed.
    pub(crate) fn insert(&mut self, (node, floor): Floor) -> bool {
        if floor == 0 || self.refuses(node, floor) {
            return false;
        }
        self.floors.insert(node, floor);
        if FORGOTTEN_MAX < self.floors.len() {
            // Without the span, old removals would fill the list and keep every newly forgotten node out of it.
            let oldest = self.floors.iter().map(|(id, floor)| (*floor % REMOVAL_SPAN, *id)).min();
            let Some((_, oldest)) = oldest else { return false };
            self.floors.remove(&oldest);
            if oldest == node {
                return false;
            }
        }
        self.version += 1;
        true
    }

    /// Whether this incarnation of the node is refused.
    pub(crate) fn refuses(&self, node: NodeId, incarnation: u64) -> bool {
        self.floors.get(&node).is_some_and(|&floor| incarnation <= floor)
    }

    pub(crate) fn floor_of(&self, node: NodeId) -> Option<u64> {
        self.floors.get(&node).copied()
    }

    /// All entries, by id.
    pub(crate) fn list(&self) -> Vec<Floor> {
        self.iter().collect()
    }

    /// Like [`Self::list`], without a copy.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Floor> {
        self.floors.iter().map(|(id, floor)| (*id, *floor))
    }

    /// Number of changes so far.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }
}

/// Breaks the tie between two nodes that have forgotten each other, whose parts of the cluster could
/// otherwise never merge: the node with the greater id accepts being forgotten. `own` is this node's id and
/// incarnation; `floors` is the other node's list.
pub(crate) fn gives_way(own: Floor, other: NodeId, floors: &[Floor]) -> Option<Floor> {
    let (me, incarnation) = own;
    let mut floors = floors.iter().filter(|_| other < me);
    floors.find(|(id, floor)| *id == me && incarnation <= *floor).copied()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn made_of(floors: &[Floor]) -> Forgotten {
        let mut forgotten = Forgotten::default();
        for floor in floors {
            forgotten.insert(*floor);
        }
        forgotten
    }

    #[test]
    fn of_two_that_forgot_each_other_one_gives_way() {
        let [low, high] = [1, 2].map(NodeId::new);
        assert_eq!(gives_way((high, 5), low, &[(low, 9), (high, 5)]), Some((high, 5)));
        assert_eq!(gives_way((low, 5), high, &[(low, 5)]), None);
        assert_eq!(gives_way((high, 6), low, &[(high, 5)]), None, "it is in a later life");
        assert_eq!(gives_way((high, 5), low, &[(low, 9)]), None);
    }

    #[test]
    fn only_incarnations_up_to_the_floor_are_refused() {
        let (node, other) = (NodeId::new(7), NodeId::new(8));
        let mut forgotten = made_of(&[(node, 5)]);
        let refused =
            [(node, 4), (node, 5), (node, 6), (other, 1)].map(|(id, life)| forgotten.refuses(id, life));
        assert_eq!(refused, [true, true, false, false]);
        assert!(
            !forgotten.insert((node, 5)) && !forgotten.insert((node, 3)) && !forgotten.insert((other, 0))
        );
        assert_eq!(forgotten.version(), 1);
        assert!(forgotten.insert((node, 6)));
        assert_eq!((forgotten.version(), forgotten.list()), (2, vec![(node, 6)]));
    }

    #[test]
    fn oldest_forgotten_nodes_are_evicted_at_the_limit() {
        let many: Vec<Floor> =
            (0..FORGOTTEN_MAX as u64 + 5).map(|n| (NodeId::new(u128::from(n)), 100 + n)).collect();
        let mut forgotten = made_of(&many);
        assert_eq!(forgotten.list(), many[5..]);
        let version = forgotten.version();
        assert!(
            !forgotten.insert(many[0]),
            "what has no place is no news, or two full nodes would never rest"
        );
        assert_eq!(forgotten.version(), version);
    }

    #[test]
    fn removal_outlasts_restarts_and_does_not_crowd_out_later_entries() {
        const NOW: u64 = 1_800_000_000_000;
        const TEN_YEARS: u64 = 315_360_000_000;
        let floor = removal_floor(NOW - 5, NOW);
        assert!(
            is_removal(floor, NOW - 5) && is_removal(floor, NOW + TEN_YEARS) && !is_removal(NOW, NOW - 5)
        );
        assert!(
            is_removal(removal_floor(floor + 1, NOW), floor + 1),
            "a node is removed for the second time"
        );

        let removed: Vec<Floor> = (0..FORGOTTEN_MAX as u128).map(|id| (NodeId::new(id), floor)).collect();
        assert!(made_of(&removed).insert((NodeId::new(5_000), NOW + 1)));
    }

    proptest! {
        /// Merging is commutative and idempotent.
        #[test]
        fn replicas_of_the_forgotten_list_converge(
            floors in vec((0u128..2_000, 1u64..50), 0..3_000),
            seed in any::<u64>(),
        ) {
            let floors: Vec<Floor> = floors.into_iter().map(|(id, floor)| (NodeId::new(id), floor)).collect();
            let mut shuffled = [floors.clone(), floors.clone()].concat();
            shuffled.sort_by_key(|(id, floor)| (id.as_u128() as u64 ^ floor).wrapping_mul(seed | 1));
            let (one, other) = (made_of(&floors), made_of(&shuffled));
            prop_assert_eq!(one.list(), other.list());
            prop_assert!(one.list().len() <= FORGOTTEN_MAX);
        }
    }
}
