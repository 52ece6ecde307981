//! C15: store corruption is reported. No stored message is lost silently.

use std::collections::BTreeMap;

use super::delivery::{counted, missing};
use super::facts::Facts;
use super::{Verdict, at};
use crate::history::{Nanos, Node, What};

/// Corruption of a stopped node's store, and whether the node then refused to start.
struct Damage {
    node: Node,
    at: Nanos,
    is_told: bool,
}

/// C15: every acknowledged message arrives, unless the node later reported a damaged store or counted the
/// message as unreadable.
pub(super) fn told(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C15");
    let mut damages: Vec<Damage> = Vec::new();
    for event in &facts.log.events {
        match &event.what {
            What::Damaged { node, .. } => {
                damages.push(Damage { node: *node, at: event.at, is_told: false });
            }
            What::ToldDamage { node, .. } => {
                if let Some(damage) = damages.iter_mut().rfind(|damage| damage.node == *node) {
                    damage.is_told = true;
                }
            }
            _ => {}
        }
    }
    let (missing, checked) = missing(facts);
    verdict.checked = if damages.is_empty() { 0 } else { checked };
    let (mut told, mut unread) = (0, BTreeMap::<Node, u64>::new());
    for missing in missing {
        let (node, acked) = (missing.subscription.node, missing.acked);
        let damage = damages.iter().find(|damage| damage.node == node && damage.at >= acked);
        match damage {
            Some(Damage { is_told: true, .. }) => told += 1,
            Some(_) => *unread.entry(node).or_default() += 1,
            None => verdict.violation(|| {
                format!("a message was lost that was acknowledged at {}, with no damage since", at(acked))
            }),
        }
    }
    let counted = counted(facts, &["unreadable"]);
    for (node, lost) in unread {
        let counted = counted.get(&node).copied().unwrap_or(0);
        if lost > counted {
            verdict.violation(|| {
                format!("n{} has lost {lost} messages with a damaged store, and told of {counted}", node + 1)
            });
        }
    }
    verdict.figure("damages", damages.len() as f64);
    verdict.figure("refused", damages.iter().filter(|damage| damage.is_told).count() as f64);
    verdict.figure("lost_and_told", f64::from(told));
    verdict
}
