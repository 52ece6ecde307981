//! C17: of a shared subscription one member gets each message.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::facts::{Arrival, Facts, Holder, NEVER, Published, is_shared, matches};
use super::{Verdict, at};
use crate::history::{Message, Nanos, SECOND, Text};

/// Time for a new member to be known at all nodes, without faults.
const KNOWN_AFTER: Nanos = 3 * SECOND;

/// C17: an acknowledged message reaches one member, and a second only if the first may not have acknowledged
/// it.
pub(super) fn each_to_one(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C17");
    // Delivery is guaranteed only while the group has a member that stays until the end.
    let mut steady: BTreeMap<Text, Nanos> = BTreeMap::new();
    let mut members: BTreeMap<Text, BTreeSet<Holder>> = BTreeMap::new();
    for member in facts.subscriptions.iter().filter(|it| is_shared(facts.log.text(it.filter))) {
        members.entry(member.filter).or_default().insert(member.holder);
        if member.until == NEVER {
            let since = steady.entry(member.filter).or_insert(member.since);
            *since = member.since.min(*since);
        }
    }
    let mut repeated = 0;
    for (group, members) in members {
        let mut came: HashMap<Message, BTreeMap<Holder, &Arrival>> = HashMap::new();
        for (holder, arrivals) in facts.arrivals.iter().filter(|(holder, _)| members.contains(holder)) {
            for arrival in arrivals {
                came.entry(arrival.message).or_default().entry(*holder).or_insert(arrival);
            }
        }
        let name = facts.log.text(group);
        let is_for_group = |topic: Text| matches(name, facts.log.text(topic));
        for (message, published) in facts.published.iter().filter(|(_, it)| is_for_group(it.topic)) {
            let is_promised = published.acked.is_some()
                && steady.get(&group).is_some_and(|since| published.invoked >= since + KNOWN_AFTER);
            let takers = came.remove(message).unwrap_or_default();
            verdict.checked += u64::from(is_promised);
            if is_promised && takers.is_empty() {
                let invoked = at(published.invoked);
                verdict.violation(|| format!("{message:?} of {invoked} came to no member of {name}"));
            }
            // A message is redispatched if a member left, possibly without acknowledging it.
            let gone = takers.iter().filter(|(taker, arrival)| match taker.connection {
                Some(_) => went_before(facts, taker, published.invoked),
                None => may_repeat(facts, published, arrival),
            });
            let gone = gone.count();
            repeated += u32::from(takers.len() > 1);
            if takers.len() > 1 + gone {
                verdict.violation(|| format!("{message:?} came to {} members of {name}", takers.len()));
            }
        }
    }
    verdict.figure("repeated", f64::from(repeated));
    verdict
}

/// Whether a message that reached a persistent member may also go to another one: at QoS 1, if it was published twice, the
/// member's PUBACK may have been lost, or a fault met it on its way.
fn may_repeat(facts: &Facts<'_>, published: &Published, arrival: &Arrival) -> bool {
    let Some(met) = facts.connections.get(&arrival.connection) else { return false };
    let settled = arrival.at + facts.terms.settle();
    let had_fault = facts.outages.spans.iter().any(|span| {
        span.begin <= settled && published.invoked <= span.end.saturating_add(facts.terms.agree())
    });
    arrival.qos == 1 && (published.repeated || arrival.dup || met.closed <= settled || had_fault)
}

/// Whether the member left so soon after `sent` that it may not have acknowledged the message.
fn went_before(facts: &Facts<'_>, member: &Holder, sent: Nanos) -> bool {
    let connection = member.connection.and_then(|connection| facts.connections.get(&connection));
    connection.is_some_and(|met| met.closed <= sent.saturating_add(facts.terms.settle()))
}
