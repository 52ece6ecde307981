//! Selects the directed links between nodes that a fault affects.

use serde::Deserialize;

use crate::chance::Chance;
use crate::history::{Node, Severity};

/// The form of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Shape {
    /// Two groups.
    Halves,
    /// One node and the others.
    One,
    /// Two nodes, which both reach all others.
    Pair,
    /// Traffic from one node to one other node.
    OneWay,
    /// All that one node sends.
    Mute,
    /// All that others send to one node.
    Deaf,
    /// Each node reaches its neighbours on a ring, which are a majority with it, and nobody sees the same majority.
    Ring,
    /// All links.
    All,
}

impl Shape {
    /// The affected directions (from, to), and the severity of cutting them. A shape around one node is around `target`.
    pub(crate) fn pairs(
        self,
        nodes: Node,
        target: Option<Node>,
        chance: &mut Chance,
    ) -> (Vec<(Node, Node)>, Severity) {
        let mut order: Vec<Node> = (0..nodes).collect();
        chance.shuffle(&mut order);
        order.sort_by_key(|node| Some(*node) != target);
        let first = order.first().copied().unwrap_or(0);
        let second = order.get(1).copied().unwrap_or(0);
        let place = |node: Node| order.iter().position(|it| *it == node).unwrap_or(0);
        let half = 1 + chance.below(usize::from(nodes).saturating_sub(1).max(1));
        let ways = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let is_cut = |(from, to): &(Node, Node)| match self {
            _ if from == to => false,
            Self::Halves => (place(*from) < half) != (place(*to) < half),
            Self::One => (*from == first) != (*to == first),
            Self::Pair => [(first, second), (second, first)].contains(&(*from, *to)),
            Self::OneWay => (*from, *to) == (first, second),
            Self::Mute => *from == first,
            Self::Deaf => *to == first,
            Self::Ring => {
                let apart = place(*from).abs_diff(place(*to));
                apart.min(usize::from(nodes) - apart) > usize::from(nodes) / 4
            }
            Self::All => true,
        };
        let severity = match self {
            // A third node relays gossip, so both nodes know that the other is alive.
            Self::Pair | Self::OneWay | Self::Ring if nodes > 2 => Severity::Heard,
            _ => Severity::Severed,
        };
        (ways.filter(is_cut).collect(), severity)
    }
}

#[cfg(test)]
mod tests {
    use super::Shape;
    use crate::chance::Chance;

    #[track_caller]
    fn check(shape: Shape, nodes: u8, counts: &[usize]) {
        for seed in 0..50 {
            let (pairs, _) = shape.pairs(nodes, None, &mut Chance::new(seed, ""));
            assert!(counts.contains(&pairs.len()), "{shape:?}, seed {seed}: {pairs:?}");
            assert!(pairs.iter().all(|(from, to)| from != to && *from < nodes && *to < nodes));
        }
    }

    #[test]
    fn partition_shapes_cut_the_expected_number_of_links() {
        check(Shape::Halves, 3, &[4]);
        check(Shape::Halves, 5, &[8, 12]);
        check(Shape::One, 5, &[8]);
        check(Shape::Pair, 3, &[2]);
        check(Shape::OneWay, 3, &[1]);
        check(Shape::Mute, 4, &[3]);
        check(Shape::Deaf, 4, &[3]);
        check(Shape::Ring, 5, &[10]);
        check(Shape::All, 3, &[6]);
    }

    #[test]
    fn on_a_ring_each_node_sees_another_majority() {
        let (pairs, _) = Shape::Ring.pairs(5, None, &mut Chance::new(1, ""));
        for node in 0..5 {
            assert_eq!(pairs.iter().filter(|(from, _)| *from == node).count(), 2);
        }
    }
}
