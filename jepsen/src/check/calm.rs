//! C11 and C14: convergence after a fault, and no resource leaks. Also the check that applies to every run.

use std::collections::BTreeMap;

use super::facts::Facts;
use super::{Verdict, at};
use crate::history::{Nanos, Node, What};

/// C11: all nodes report convergence within seconds after each fault, unless the next fault starts first. No
/// node ever finds a route table that differs from its owner's at the same log position.
pub(super) fn agreed(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C11");
    let mut agrees: BTreeMap<Node, Vec<(Nanos, bool)>> = BTreeMap::new();
    for event in &facts.log.events {
        if let What::Agrees { node, agrees: it } = event.what {
            agrees.entry(node).or_default().push((event.at, it));
        }
    }
    let limit = facts.terms.agree() + facts.stall;
    let mut times = Vec::new();
    let mut ends: Vec<Nanos> = facts.outages.spans.iter().map(|span| span.end).collect();
    ends.push(facts.log.calm());
    for end in ends {
        let next = facts.outages.spans.iter().map(|span| span.begin).filter(|begin| *begin > end).min();
        let is_alone = facts.outages.spans.iter().all(|span| span.begin > end || span.end <= end);
        if !is_alone {
            continue;
        }
        let agreed = all_agree_after(&agrees, end);
        match (agreed, next) {
            (Some(time), _) if time - end <= limit && next.is_none_or(|next| time <= next) => {
                verdict.checked += 1;
                times.push(time - end);
            }
            // The next fault came before the time was up.
            (_, Some(next)) if next - end < limit => {}
            (agreed, _) => {
                verdict.checked += 1;
                times.extend(agreed.map(|time| time - end));
                let when =
                    agreed.map_or_else(|| "never".to_owned(), |time| format!("{} later", at(time - end)));
                verdict.violation(|| format!("the fault ended at {}, and all agreed {when}", at(end)));
            }
        }
    }
    for event in &facts.log.events {
        if let What::Alarm { node, .. } = event.what {
            verdict.violation(|| {
                format!("n{} found a table that differs from its owner's, at {}", node + 1, at(event.at))
            });
        }
    }
    verdict.times(["heal_ms_p50", "heal_ms_p99", "heal_ms_max"], &mut times);
    verdict
}

/// The first time from `begin` on at which every node reports convergence.
fn all_agree_after(agrees: &BTreeMap<Node, Vec<(Nanos, bool)>>, begin: Nanos) -> Option<Nanos> {
    let says = |node: &Vec<(Nanos, bool)>, time: Nanos| {
        node.iter().rev().find(|(at, _)| *at <= time).is_some_and(|(_, agrees)| *agrees)
    };
    let changes = agrees.values().flatten().map(|(at, _)| *at).filter(|at| *at > begin);
    let mut moments: Vec<Nanos> = changes.chain([begin]).collect();
    moments.sort_unstable();
    let found = moments.into_iter().find(|time| agrees.values().all(|node| says(node, *time)));
    found.filter(|_| !agrees.is_empty())
}

/// Allowed excess of a node's final descriptor count over the highest count of any node before the first
/// fault.
const DESCRIPTORS_MORE: u64 = 12;

/// C14: connections and descriptors are given back, and memory stays below its limit.
pub(super) fn resources(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C14");
    let first_fault = facts.outages.spans.first().map_or(facts.log.calm(), |span| span.begin);
    let (mut before, mut last, mut most) = (0, BTreeMap::new(), 0);
    for event in &facts.log.events {
        let What::Resources { node, resident_bytes, descriptors, .. } = event.what else { continue };
        verdict.checked += 1;
        if event.at <= first_fault {
            before = before.max(descriptors);
        }
        last.insert(node, descriptors);
        most = most.max(resident_bytes);
        if resident_bytes > facts.terms.resident_mib << 20 {
            let mib = resident_bytes >> 20;
            verdict.violation(|| format!("n{} has {mib} MiB at {}", node + 1, at(event.at)));
        }
    }
    for (node, last) in last {
        if last > before + DESCRIPTORS_MORE {
            verdict
                .violation(|| format!("nodes had up to {before} descriptors, and n{} has {last}", node + 1));
        }
    }
    verdict.figure("resident_mib_max", (most >> 20) as f64);
    verdict
}

/// Reports failures that count in every cell, such as a node that exited or a payload that no client sent.
pub(super) fn whole(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("whole");
    let renewals = facts.log.events.iter().filter(|event| matches!(event.what, What::Renewed { .. }));
    verdict.figure("restarts_after_a_seal", renewals.count() as f64);
    for event in &facts.log.events {
        if let What::Broken { why } = &event.what {
            verdict.violation(|| format!("{why}, at {}", at(event.at)));
        }
    }
    verdict.figure("stall_ms_max", (facts.stall / 1_000_000) as f64);
    verdict
}
