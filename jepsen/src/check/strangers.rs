//! C20: a session belongs to its user.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::Facts;
use super::{Verdict, at};
use crate::history::{Client, Event, Nanos, SECOND, What};

/// Reason codes of a CONNACK that says "not authorized", in MQTT 5 and before.
const NOT_AUTHORIZED: [u8; 2] = [0x87, 5];

/// C20: a client that uses another user's Client Identifier receives nothing of that session. The client is
/// also refused, unless a fault hides the session from the node.
pub(super) fn kept_out(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C20");
    let (mut let_in, mut with_own) = (0, BTreeSet::new());
    // The time at which each client first had a persistent session.
    let mut owned: BTreeMap<Client, Nanos> = BTreeMap::new();
    for met in facts.connections.values().filter(|met| !met.clean) {
        if let Some(connected) = met.connected {
            let since = owned.entry(met.client).or_insert(connected);
            *since = connected.min(*since);
        }
    }
    for event in &facts.log.events {
        let What::Trespass { client, node, asked, reason, present, came, closed } = event.what else {
            continue;
        };
        verdict.checked += 1;
        let (node, time) = (node + 1, at(asked));
        // A stranger who was accepted earlier may have its own session, which MQTT 3.1.1 keeps.
        if 0 < came || present && !with_own.contains(&client) {
            verdict.violation(|| {
                format!("a stranger who took the name of client {client} at n{node} at {time} got {came} messages of it")
            });
        }
        if reason != 0 {
            continue;
        }
        with_own.insert(client);
        // The loser of two simultaneous CONNECTs gets a CONNACK and is closed, without a session.
        let is_rival = |other: &Event| {
            matches!(other.what, What::Trespass { client: name, asked: since, .. }
                if name == client && asked < since && since < event.at)
        };
        if closed && facts.log.events.iter().any(is_rival) {
            continue;
        }
        let_in += 1;
        let is_calm = facts.outages.spans.iter().all(|span| {
            span.end.saturating_add(facts.terms.agree()).saturating_add(SECOND) < asked
                || event.at < span.begin
        });
        if is_calm && owned.get(&client).is_some_and(|since| *since < asked) {
            verdict.violation(|| format!("a stranger was let in as client {client} at n{node} at {time}"));
        }
    }
    let refused = facts.log.events.iter().filter(
        |event| matches!(event.what, What::Trespass { reason, .. } if NOT_AUTHORIZED.contains(&reason)),
    );
    verdict.figure("refused", refused.count() as f64);
    verdict.figure("let_in", f64::from(let_in));
    verdict
}
