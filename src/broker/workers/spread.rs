//! Spreads the workers of bridges and streams evenly over the nodes, one move at a time. Sans-io.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_cluster::NodeId;

/// Time for which the nodes and their bridges must be unchanged, so that a restart or a reload in progress moves nothing.
const SETTLING: Duration = Duration::from_secs(5);
/// Time after a move in which the busiest node makes the next one. Each other node waits that much longer than the one before.
const TURN: Duration = Duration::from_millis(900);

/// The workers of one bridge on each node that can run them.
pub(super) type Counts = BTreeMap<NodeId, usize>;

/// The layout of the last look, and its age.
#[derive(Default)]
pub(super) struct Spread {
    layout: Vec<Counts>,
    nodes_since: Option<Instant>,
    counts_since: Option<Instant>,
}

impl Spread {
    /// Returns the bridge, by its place in `layout`, of which `me` should give a worker away now, and the receiver.
    pub(super) fn look(
        &mut self,
        now: Instant,
        me: NodeId,
        layout: Vec<Counts>,
        is_movable: impl Fn(usize) -> bool,
    ) -> Option<(usize, NodeId)> {
        let has_same_nodes = layout.len() == self.layout.len()
            && layout.iter().zip(&self.layout).all(|(new, old)| new.keys().eq(old.keys()));
        if !has_same_nodes {
            self.nodes_since = Some(now);
        }
        if layout != self.layout {
            (self.layout, self.counts_since) = (layout, Some(now));
        }
        let mut totals = Counts::new();
        self.layout.iter().flatten().for_each(|(node, count)| *totals.entry(*node).or_default() += count);
        let own = *totals.get(&me)?;
        let ahead =
            totals.iter().filter(|(node, total)| (Reverse(**total), **node) < (Reverse(own), me)).count();
        let quiet_since = self.counts_since?.max(self.nodes_since? + SETTLING);
        if now < quiet_since + TURN * ahead as u32 + TURN / 2 {
            return None;
        }
        // Each move lowers the spread of one bridge, or keeps it and lowers that of the totals. So the moves end.
        let best = |(bridge, counts): (usize, &Counts)| {
            let (to, there) = counts.iter().min_by_key(|(node, count)| (**count, totals[*node]))?;
            let lead = counts.get(&me)? - there;
            let is_better = 2 <= lead || (lead == 1 && totals[to] + 2 <= own);
            (is_better && is_movable(bridge)).then_some((lead, bridge, *to))
        };
        let (_, bridge, to) = self.layout.iter().enumerate().filter_map(best).max()?;
        self.counts_since = Some(now);
        Some((bridge, to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets all nodes look twice a second for two minutes. Returns the layout at the end, and the number of moves.
    fn settle(bridges: &[&[usize]], is_movable: fn(usize) -> bool) -> (Vec<Vec<usize>>, usize) {
        let counts = |it: &&[usize]| (1..).map(NodeId::new).zip(it.iter().copied()).collect::<Counts>();
        let mut layout: Vec<Counts> = bridges.iter().map(counts).collect();
        let mut nodes: Vec<(NodeId, Spread)> = layout[0].keys().map(|id| (*id, Spread::default())).collect();
        let (began, mut moves) = (flockmq_runtime::net::clock::now(), 0);
        for passed in (0..240).map(|tick| Duration::from_millis(500) * tick) {
            let seen = layout.clone();
            for (me, spread) in &mut nodes {
                let Some((bridge, to)) = spread.look(began + passed, *me, seen.clone(), is_movable) else {
                    continue;
                };
                assert!(SETTLING <= passed);
                *layout[bridge].get_mut(me).unwrap() -= 1;
                *layout[bridge].get_mut(&to).unwrap() += 1;
                moves += 1;
            }
        }
        (layout.iter().map(|it| it.values().copied().collect()).collect(), moves)
    }

    #[test]
    fn workers_spread_with_the_fewest_moves() {
        assert_eq!(settle(&[&[18, 0, 0]], |_| true), (vec![vec![6, 6, 6]], 12));
        assert_eq!(settle(&[&[2, 2, 2, 2, 0]], |_| true), (vec![vec![1, 2, 2, 2, 1]], 1));
        assert_eq!(settle(&[&[0, 1, 0]], |_| true).1, 0);
    }

    #[test]
    fn bridges_with_one_worker_go_to_different_nodes_unless_they_must_stay() {
        let all_at_first: [&[usize]; 3] = [&[1, 0, 0]; 3];
        assert_eq!(settle(&all_at_first, |_| true).0, [[1, 0, 0], [0, 0, 1], [0, 1, 0]]);
        assert_eq!(settle(&all_at_first, |bridge| bridge == 0).0, [[0, 1, 0], [1, 0, 0], [1, 0, 0]]);
    }
}
