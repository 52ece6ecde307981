//! Decides one round of a rebalance from the loads of all nodes. Sans-io.

use std::cmp::Reverse;

use flockmq_broker::{ClientLoad, RebalanceMoves};
use flockmq_cluster::NodeId;
use flockmq_mqtt::sorting::SortCold as _;

/// The distance from the mean, in percent, within which a node has its share.
const TOLERANCE_PERCENT: usize = 5;
/// The clients for each node that may be disconnected before any is known to have reached another node.
const TRIAL_CLIENTS: usize = 10;

/// The state of a rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Even,
    Moving,
    /// Disconnected clients have yet to come back.
    Waiting,
    /// The clients of the node at this place keep coming back to it.
    Returning(usize),
}

/// One round. Each list has the order of the loads.
pub(crate) struct Round {
    pub(crate) verdict: Verdict,
    pub(crate) moves: Vec<RebalanceMoves>,
    /// The connections and the offline sessions that each node has above its share.
    pub(crate) surplus: Vec<(usize, usize)>,
    /// The clients that were disconnected and are at no node.
    pub(crate) in_transit: usize,
}

/// Plans a round that moves at most `rate` clients and as many offline sessions.
pub(crate) fn plan(loads: &[(NodeId, ClientLoad)], rate: usize) -> Round {
    let column = |value: fn(&ClientLoad) -> usize| loads.iter().map(|(_, it)| value(it)).collect::<Vec<_>>();
    let sum = |value| column(value).into_iter().sum::<usize>();
    let (connections, offline) = (column(|it| it.connections), column(|it| it.offline));
    let (moved, returned) = (sum(|it| it.moved), sum(|it| it.returned));
    let in_transit = sum(|it| it.initial).saturating_sub(sum(|it| it.connections)).min(moved);
    let (surplus, deficit) = imbalance(&connections, in_transit);
    let (offline_surplus, mut offline_deficit) = imbalance(&offline, 0);

    // Each client that has reached another node allows four more moves.
    let settled = moved.saturating_sub(in_transit + returned);
    let window = (TRIAL_CLIENTS * loads.len() + 4 * settled).saturating_sub(in_transit + returned);
    let has_surplus = surplus.iter().any(|it| 0 < *it);
    let is_sticky = |it: &ClientLoad| TRIAL_CLIENTS <= it.returned && 4 * it.moved <= 5 * it.returned;
    let is_stuck = window == 0 && in_transit == 0;
    let donors = (0..loads.len()).filter(|at| 0 < surplus[*at]);
    let sticky =
        donors.filter(|at| is_stuck || is_sticky(&loads[*at].1)).max_by_key(|at| loads[*at].1.returned);
    let verdict = match sticky {
        Some(at) => Verdict::Returning(at),
        None if offline_surplus.iter().any(|it| 0 < *it) || (has_surplus && 0 < window) => Verdict::Moving,
        None if has_surplus || (0 < in_transit && deficit.iter().any(|it| 0 < *it)) => Verdict::Waiting,
        None => Verdict::Even,
    };

    let is_running = matches!(verdict, Verdict::Moving | Verdict::Waiting);
    let receivers: Vec<NodeId> =
        loads.iter().zip(&deficit).filter(|(_, it)| 0 < **it).map(|(it, _)| it.0).collect();
    let budget = if is_running { rate } else { 0 };
    let (now, offline_now) = (scaled(&surplus, budget.min(window)), scaled(&offline_surplus, budget));
    let moves = (0..loads.len()).map(|at| {
        let (mut left, mut offline) = (offline_now[at], Vec::new());
        for ((to, _), room) in loads.iter().zip(&mut offline_deficit) {
            let count = left.min(*room);
            (left, *room) = (left - count, *room - count);
            offline.extend((0 < count).then_some((*to, count)));
        }
        let is_full = is_running && !receivers.is_empty() && deficit[at] == 0;
        RebalanceMoves { is_full, connections: now[at], receivers: receivers.clone(), offline }
    });
    Round {
        verdict,
        moves: moves.collect(),
        surplus: surplus.into_iter().zip(offline_surplus).collect(),
        in_transit,
    }
}

/// Returns each node's surplus and deficit, which are all 0 if every node is near the mean. `more` belong to no node yet.
fn imbalance(counts: &[usize], more: usize) -> (Vec<usize>, Vec<usize>) {
    let (total, nodes) = (counts.iter().sum::<usize>() + more, counts.len());
    let (mut surplus, mut deficit) = (vec![0; nodes], vec![0; nodes]);
    if counts.iter().all(|count| 100 * (count * nodes).abs_diff(total) <= TOLERANCE_PERCENT * total) {
        return (surplus, deficit);
    }
    // The remainder stays with the nodes that have the most.
    let mut order: Vec<usize> = (0..nodes).collect();
    order.sort_cold_by_key(|at| Reverse(counts[*at]));
    for (rank, at) in order.into_iter().enumerate() {
        let share = total / nodes + usize::from(rank < total % nodes);
        (surplus[at], deficit[at]) = (counts[at].saturating_sub(share), share.saturating_sub(counts[at]));
    }
    (surplus, deficit)
}

/// Reduces the numbers in proportion, so that their sum is at most `max`.
fn scaled(numbers: &[usize], max: usize) -> Vec<usize> {
    let (mut rest, mut left) = (numbers.iter().sum::<usize>(), max);
    let part = |number: &usize| {
        let part = (number * left).div_ceil(rest.max(1)).min(*number);
        (rest, left) = (rest - number, left - part);
        part
    };
    numbers.iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Picks the node for a client, from the loads, the full nodes, its former node and the number of earlier picks.
    type Balancer = fn(&[usize], &[bool], usize, usize) -> Option<usize>;

    const LEAST: Balancer = |counts, _, _, _| (0..counts.len()).min_by_key(|at| counts[*at]);
    const ROUND_ROBIN: Balancer = |counts, _, _, picks| Some(picks % counts.len());
    const TOLD_ROUND_ROBIN: Balancer = |_, full, _, picks| {
        let open: Vec<usize> = (0..full.len()).filter(|at| !full[*at]).collect();
        Some(open[picks % open.len()])
    };

    /// Runs rounds until the end, with clients that take two rounds to reconnect. Returns the verdict, the connections and
    /// the number of disconnects.
    fn rebalance(initial: &[usize], balancer: Balancer) -> (Verdict, Vec<usize>, usize) {
        let load =
            |count: &usize| ClientLoad { connections: *count, initial: *count, ..ClientLoad::default() };
        let mut loads: Vec<(NodeId, ClientLoad)> =
            (1..).map(NodeId::new).zip(initial.iter().map(load)).collect();
        let counts =
            |loads: &[(NodeId, ClientLoad)]| loads.iter().map(|it| it.1.connections).collect::<Vec<_>>();
        let (mut away, mut picks, mut verdict) = (Vec::new(), 0, Verdict::Moving);
        for _ in 0..200 {
            let round = plan(&loads, 500);
            verdict = round.verdict;
            if matches!(verdict, Verdict::Even | Verdict::Returning(_)) {
                break;
            }
            assert!(round.moves.iter().map(|it| it.connections).sum::<usize>() <= 500);
            let full: Vec<bool> = round.moves.iter().map(|it| it.is_full).collect();
            let due = std::mem::take(&mut away);
            for (from, RebalanceMoves { connections, .. }) in round.moves.into_iter().enumerate() {
                loads[from].1.connections -= connections;
                loads[from].1.moved += connections;
                away.extend(std::iter::repeat_n(from, connections));
            }
            for from in due {
                let Some(to) = balancer(&counts(&loads), &full, from, picks) else { continue };
                loads[to].1.connections += 1;
                loads[to].1.returned += usize::from(to == from);
                picks += 1;
            }
        }
        (verdict, counts(&loads), loads.iter().map(|it| it.1.moved).sum())
    }

    #[test]
    fn connections_even_out_behind_every_balancer_that_spreads_them() {
        let table: [(&[usize], usize); 4] = [
            (&[154, 153, 0], 102),
            (&[4_000, 4_000, 4_000, 0], 3_000),
            (&[900, 0, 0], 600),
            (&[4, 3, 3, 0], 2),
        ];
        for (initial, needed) in table {
            for (balancer, percent) in [(LEAST, 100), (TOLD_ROUND_ROBIN, 130), (ROUND_ROBIN, 500)] {
                let (verdict, counts, moved) = rebalance(initial, balancer);
                let mean = initial.iter().sum::<usize>() / initial.len();
                assert_eq!(verdict, Verdict::Even, "{initial:?} {percent}");
                assert!(counts.iter().all(|it| it.abs_diff(mean) <= (mean / 10).max(1)), "{counts:?}");
                assert!(100 * moved <= percent * needed, "{initial:?}: {moved} of {needed}");
            }
        }
        assert_eq!(rebalance(&[102, 100, 98], LEAST), (Verdict::Even, vec![102, 100, 98], 0));
    }

    #[test]
    fn few_clients_are_disturbed_if_they_return_to_their_node_or_not_at_all() {
        let (verdict, _, moved) = rebalance(&[0, 9_000, 0], |_, _, from, _| Some(from));
        assert_eq!((verdict, moved), (Verdict::Returning(1), 30));
        assert_eq!(rebalance(&[0, 9_000, 0], |_, _, _, _| None), (Verdict::Waiting, vec![0, 8_970, 0], 30));
    }

    #[test]
    fn offline_sessions_go_to_the_nodes_that_lack_them() {
        let load = |(id, offline)| (NodeId::new(id), ClientLoad { offline, ..ClientLoad::default() });
        let round = plan(&[(1, 900), (2, 0), (3, 0)].map(load), 500);
        assert_eq!(round.verdict, Verdict::Moving);
        assert_eq!(round.moves[0].offline, [(NodeId::new(2), 300), (NodeId::new(3), 200)]);
    }
}
