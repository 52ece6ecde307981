//! C12: a Will is published once if the connection ends without DISCONNECT, including when its node dies, and
//! never after a DISCONNECT.

use std::collections::HashMap;

use super::facts::{Facts, Holder, Met, NEVER};
use super::{Verdict, at};
use crate::history::{Connection, Message, Nanos, SECOND, Severity, What};

/// A Will registered within this time before its node's death may not be replicated yet.
const TOLD_AFTER: Nanos = 2 * SECOND;

/// Downtime after which peers have declared a node down and published its clients' Wills.
const DEAD_AFTER: Nanos = 4 * SECOND;

/// C12.
pub(super) fn once(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C12");
    let mut left: HashMap<Connection, (Nanos, bool)> = HashMap::new();
    let mut wills: Vec<(Connection, Message, u32)> = Vec::new();
    for event in &facts.log.events {
        match event.what {
            What::Leaves { connection, politely } => {
                left.insert(connection, (event.at, politely));
            }
            What::Will { connection, message, topic } => wills.push((connection, message, topic)),
            _ => {}
        }
    }
    let mut arrived: HashMap<(Holder, Message), Vec<Nanos>> = HashMap::new();
    for (holder, arrivals) in &facts.arrivals {
        for arrival in arrivals {
            arrived.entry((*holder, arrival.message)).or_default().push(arrival.at);
        }
    }
    for (connection, message, topic) in wills {
        let Some(met) = facts.connections.get(&connection).filter(|met| met.connected.is_some()) else {
            continue;
        };
        for subscription in facts.matching(topic).filter(|it| it.until == NEVER) {
            let times = arrived.get(&(subscription.holder, message)).map_or(&[][..], Vec::as_slice);
            verdict.checked += 1;
            let client = subscription.holder.client;
            if times.len() > 1 {
                verdict.violation(|| {
                    format!("the Will {message:?} came to client {client} {} times", times.len())
                });
                continue;
            }
            let was_subscribed =
                met.connected.is_some_and(|connected| subscription.since + 3 * SECOND < connected);
            let Some((leaves, politely)) = left.get(&connection).copied() else {
                let is_missing = was_subscribed && times.is_empty();
                if let Some(died) = died_with_its_node(facts, met).filter(|_| is_missing) {
                    verdict.violation(|| {
                        let node = met.node + 1;
                        format!(
                            "the Will {message:?} of a client of n{node}, which died at {}, did not come to {client}",
                            at(died)
                        )
                    });
                }
                continue;
            };
            if politely && let Some(time) = times.first() {
                verdict.violation(|| {
                    format!("the Will {message:?} came to client {client} at {}, after DISCONNECT", at(*time))
                });
            }
            if !politely && times.first().is_some_and(|time| *time < leaves) {
                verdict.violation(|| format!("the Will {message:?} came to client {client} before its time"));
            }
            let is_calm = {
                let (begin, end) = (leaves.saturating_sub(SECOND), leaves + SECOND);
                facts.outages.touching(met.node, subscription.node, begin, end).is_none()
                    && !facts.outages.died(met.node, begin, end)
            };
            if !politely && is_calm && was_subscribed && times.is_empty() {
                verdict.violation(|| {
                    format!(
                        "the Will {message:?} of a client that vanished at {} did not come to {client}",
                        at(leaves)
                    )
                });
            }
        }
    }
    verdict
}

/// The time at which the client's node died, if its peers must publish the Will because no other fault
/// interfered.
fn died_with_its_node(facts: &Facts<'_>, met: &Met) -> Option<Nanos> {
    let told = met.connected?.saturating_add(TOLD_AFTER);
    let spans = &facts.outages.spans;
    let death = spans.iter().find(|span| {
        span.severity == Severity::Dead
            && span.nodes.contains(&met.node)
            && (told..=met.closed).contains(&span.begin)
    })?;
    let is_alone = spans.iter().filter(|span| !std::ptr::eq(*span, death)).all(|span| {
        span.end.saturating_add(facts.terms.agree()) < told || span.begin > death.begin + DEAD_AFTER
    });
    let was_long = death.end.saturating_sub(death.begin) >= DEAD_AFTER;
    (is_alone && was_long).then_some(death.begin)
}
