//! C9: after a session merge, the client receives the messages of both sessions.

use std::collections::{BTreeMap, HashSet};

use super::facts::{Facts, Holder, NEVER, Published};
use super::{Verdict, at};
use crate::history::{Client, Message, Nanos, Node, SECOND, Severity, Text, What};

/// Time for a subscription to reach all nodes, without faults.
const KNOWN_AFTER: Nanos = 3 * SECOND;

/// Time for a message to reach the session's node, without faults.
const COME_AFTER: Nanos = SECOND;

/// The location of a client's session between two connects.
struct Home {
    node: Node,
    since: Nanos,
    until: Nanos,
    /// The session's filters, each with its start time.
    subscribed: Vec<(Text, Nanos)>,
}

/// C9: every message queued in a session arrives, regardless of takeovers and of which session survives a
/// merge.
pub(super) fn complete(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C9");
    let arrived: HashSet<(Client, Message)> = facts
        .arrivals
        .iter()
        .filter(|(holder, _)| holder.connection.is_none())
        .flat_map(|(Holder { client, .. }, arrivals)| arrivals.iter().map(|it| (*client, it.message)))
        .collect();
    let homes = homes(facts);
    let mut during_fault = 0;
    // Only QoS 1 is checked: a session merge may drop QoS 2 messages in flight.
    for (message, published) in facts.published.iter().filter(|(_, published)| published.qos == 1) {
        let Some(acked) = published.acked else { continue };
        for (client, homes) in &homes {
            let Some(home) = homes.iter().find(|home| has_got(facts, home, published, acked)) else {
                continue;
            };
            verdict.checked += 1;
            let is_apart = |span: &&super::outage::Span| span.begin <= acked && acked <= span.end;
            during_fault += u32::from(facts.outages.spans.iter().any(|span| is_apart(&span)));
            if !arrived.contains(&(*client, *message)) {
                verdict.violation(|| {
                    format!(
                        "{message:?} came to the session of client {client} at n{} at {}, and never to the client",
                        home.node + 1,
                        at(acked)
                    )
                });
            }
        }
    }
    verdict.figure("during_faults", f64::from(during_fault));
    verdict
}

/// The successive locations of each persistent session.
fn homes(facts: &Facts<'_>) -> BTreeMap<Client, Vec<Home>> {
    let mut homes: BTreeMap<Client, Vec<Home>> = BTreeMap::new();
    for event in &facts.log.events {
        match event.what {
            // From here on a node may hand the session over.
            What::Connecting { client, clean: false, .. } => {
                if let Some(home) = homes.entry(client).or_default().last_mut() {
                    home.until = home.until.min(event.at);
                }
            }
            What::Connected { client, connection, present } => {
                let Some(met) = facts.connections.get(&connection).filter(|met| !met.clean) else { continue };
                let all = homes.entry(client).or_default();
                let before = all.last().filter(|_| present);
                let subscribed = before.map_or_else(Vec::new, |home| {
                    home.subscribed.iter().map(|(filter, _)| (*filter, event.at)).collect()
                });
                all.push(Home { node: met.node, since: event.at, until: NEVER, subscribed });
            }
            What::Subscribed { client, connection, filter, granted: 1..=2, .. } => {
                let is_clean = facts.connections.get(&connection).is_none_or(|met| met.clean);
                if let Some(home) =
                    homes.get_mut(&client).and_then(|all| all.last_mut()).filter(|_| !is_clean)
                {
                    home.subscribed.push((filter, event.at));
                }
            }
            _ => {}
        }
    }
    homes
}

/// Whether the node of the session surely had the message for it while the client was there.
fn has_got(facts: &Facts<'_>, home: &Home, published: &Published, acked: Nanos) -> bool {
    if published.invoked < home.since || home.until < acked.saturating_add(COME_AFTER) {
        return false;
    }
    let topic = facts.log.text(published.topic);
    let matching =
        home.subscribed.iter().filter(|(filter, _)| super::facts::matches(facts.log.text(*filter), topic));
    let Some(since) = matching.map(|(_, since)| *since).min() else { return false };
    let is_here = published.node == home.node;
    let knows = published.invoked >= if is_here { since } else { since + KNOWN_AFTER };
    let end = acked + COME_AFTER;
    let is_far = || facts.outages.disturbed(published.node, home.node, since, end, facts.terms.agree());
    let lives = facts.outages.spans.iter().all(|span| {
        !matches!(span.severity, Severity::Dead | Severity::Left)
            || !span.nodes.contains(&home.node)
            || span.end < home.since
    });
    knows && lives && (is_here || !is_far())
}
