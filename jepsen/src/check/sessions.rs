//! C8 and C21: a client has at most one connection, and finds its session again.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::Facts;
use super::{Verdict, at};
use crate::history::{Client, MS, Nanos, What};

/// C8: of two connections of one client, the older one ends soon after the newer one is accepted; where a fault keeps
/// nodes apart, soon after its end.
pub(super) fn single(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C8");
    let mut by_client: BTreeMap<Client, Vec<(Nanos, Nanos, u8)>> = BTreeMap::new();
    for met in facts.connections.values() {
        if let Some(connected) = met.connected {
            by_client.entry(met.client).or_default().push((connected, met.closed, met.node));
        }
    }
    let limit = facts.terms.overlap_ms * MS + facts.stall;
    let mut overlaps = Vec::new();
    for (client, mut connections) in by_client {
        connections.sort_unstable();
        for pair in connections.windows(2) {
            let [(_, closed, node), (connected, other_closed, other_node)] = *pair else { continue };
            verdict.checked += 1;
            let end = closed.min(other_closed).min(facts.log.end());
            let overlap = end.saturating_sub(connected);
            overlaps.push(overlap);
            // Measure from the end of the last fault during the overlap.
            let faults = facts.outages.spans.iter().filter(|span| {
                let concerns = [node, other_node].iter().any(|it| {
                    span.nodes.contains(it) || span.pairs.iter().any(|(from, to)| from == it || to == it)
                });
                concerns && span.begin <= end && connected <= span.end.saturating_add(facts.terms.agree())
            });
            let from = faults.map(|span| span.end.saturating_add(facts.terms.agree())).max();
            let from = from.filter(|_| !facts.terms.one_owner);
            let allowed = connected.saturating_add(limit).max(from.unwrap_or(0).saturating_add(limit));
            if end > allowed {
                verdict.violation(|| {
                    format!(
                        "client {client} was connected to n{} and n{} for {}, from {}",
                        node + 1,
                        other_node + 1,
                        at(overlap),
                        at(connected)
                    )
                });
            }
        }
    }
    verdict.times(["overlap_ms_p50", "overlap_ms_p99", "overlap_ms_max"], &mut overlaps);
    verdict
}

/// C21: every CONNACK of a persistent session after its first has Session Present 1.
pub(super) fn present(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C21");
    let mut known = BTreeSet::new();
    for event in &facts.log.events {
        let What::Connected { client, connection, present } = event.what else { continue };
        let Some(met) = facts.connections.get(&connection).filter(|met| !met.clean) else { continue };
        if known.insert(client) {
            continue;
        }
        verdict.checked += 1;
        if !present {
            verdict.violation(|| {
                format!("client {client} found no session at n{}, at {}", met.node + 1, at(event.at))
            });
        }
    }
    verdict
}
