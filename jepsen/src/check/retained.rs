//! C7: all nodes have the same retained message for each topic, and that message is the last write.

use std::collections::BTreeMap;

use super::facts::{Facts, Published};
use super::{Verdict, at};
use crate::history::{MS, Message, Nanos, Node, SECOND, Severity, Text, What};

/// Writes closer together than this have no defined order, because timestamps count milliseconds.
const SAME_TIME: Nanos = 5 * MS;

/// Replication delay of a retained message after its acknowledgement. A crash within this time may lose the
/// write, unless it is the only fault.
const COPIED_AFTER: Nanos = SECOND;

/// C7.
pub(super) fn converged(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C7");
    let mut kept: BTreeMap<Text, BTreeMap<Node, Option<Message>>> = BTreeMap::new();
    for event in &facts.log.events {
        if let What::Retained { node, topic, message } = event.what {
            kept.entry(topic).or_default().insert(node, message);
        }
    }
    let mut writes: BTreeMap<Text, Vec<(Message, &Published)>> = BTreeMap::new();
    for (message, published) in facts.published.iter().filter(|(_, it)| it.retain) {
        writes.entry(published.topic).or_default().push((*message, published));
    }
    for (topic, by_node) in kept {
        verdict.checked += 1;
        let name = facts.log.text(topic);
        let values: Vec<Option<Message>> = by_node.values().copied().collect();
        if values.windows(2).any(|pair| pair[0] != pair[1]) {
            verdict.violation(|| format!("{name} is not the same everywhere: {by_node:?}"));
        }
        let writes = writes.get(&topic).map_or(&[][..], Vec::as_slice);
        for (node, value) in by_node {
            if let Some(wrong) = wrong(facts, writes, value) {
                verdict.violation(|| format!("n{} keeps {value:?} for {name}: {wrong}", node + 1));
            }
        }
    }
    verdict
}

/// Describes why `value` is not a valid final state. `None` if it is valid.
fn wrong(facts: &Facts<'_>, writes: &[(Message, &Published)], value: Option<Message>) -> Option<String> {
    // The writes that could have produced this value.
    let candidates: Vec<&(Message, &Published)> = match value {
        Some(message) => {
            let write = writes.iter().find(|it| it.0 == message);
            let Some(write) = write.filter(|it| !it.1.erases) else {
                return Some("nobody wrote that".into());
            };
            vec![write]
        }
        None => writes.iter().filter(|it| it.1.erases).collect(),
    };
    if !facts.terms.clocks_agree {
        return None;
    }
    let later_than = |(message, published): &(Message, &Published)| {
        let follows = |other: Message| {
            facts.terms.one_fault && other.publisher() == message.publisher() && *message < other
        };
        let later = writes.iter().filter(|it| is_certain(facts, it.1));
        later
            .map(|it| (it.0, it.1.invoked))
            .find(|it| follows(it.0) || it.1 > published.over.saturating_add(SAME_TIME))
    };
    if value.is_none() && candidates.is_empty() {
        let certain = writes.iter().find(|it| is_certain(facts, it.1));
        return certain.map(|it| format!("{:?} was acknowledged and never removed", it.0));
    }
    let superseded: Vec<_> = candidates.into_iter().map(later_than).collect();
    if superseded.iter().any(Option::is_none) {
        return None;
    }
    let later = superseded.into_iter().flatten().max_by_key(|it| it.1)?;
    Some(format!("{:?} was written later, at {}, and acknowledged", later.0, at(later.1)))
}

/// Whether a write was acknowledged, and its node lived long enough to tell the others.
fn is_certain(facts: &Facts<'_>, published: &Published) -> bool {
    let Some(acked) = published.acked else { return false };
    facts.terms.one_fault
        || !facts.outages.spans.iter().any(|span| {
            span.severity == Severity::Dead
                && span.nodes.contains(&published.node)
                && (acked..acked + COPIED_AFTER).contains(&span.begin)
        })
}
