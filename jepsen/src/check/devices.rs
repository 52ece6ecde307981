//! C18 and C19: messages of clients that do not wait, and the subscribers that follow these clients.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::facts::{Arrival, Facts, Holder, Met, NEVER, Published};
use super::{Verdict, at};
use crate::history::{Client, Connection, Message, Nanos, SECOND, What};

/// Time for a subscription to reach all nodes if its SUBACK did not confirm that.
const KNOWN_AFTER: Nanos = 3 * SECOND;

/// Time that a node may need for the last packets of a client that has gone.
const HANDLED_AFTER: Nanos = SECOND;

/// A CONNECT that takes this long shows that its node may have paused. A node notices a pause from 300 ms on.
const SLOW_CONNECT: Nanos = SECOND / 4;

/// Time after a pause in which a node cannot tell old CONNECTs from new ones.
const STALE_AFTER_PAUSE: Nanos = SECOND;

/// Time for which a node holds the last replies of a client that has sent DISCONNECT.
const LINGER: Nanos = 10 * SECOND;

/// Connections that clients with a Will have left, and the times.
fn left(facts: &Facts<'_>) -> HashMap<Connection, Nanos> {
    let leaves = facts.log.events.iter().filter_map(|event| match event.what {
        What::Leaves { connection, .. } => Some((connection, event.at)),
        _ => None,
    });
    leaves.collect()
}

fn wills(facts: &Facts<'_>) -> HashSet<Message> {
    let wills = facts.log.events.iter().filter_map(|event| match event.what {
        What::Will { message, .. } => Some(message),
        _ => None,
    });
    wills.collect()
}

/// C18: a CONNECT is answered even if the client has already left. Messages pipelined after an accepted
/// CONNECT reach all subscribers, at every QoS.
pub(super) fn heard(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C18");
    let (left, wills) = (left(facts), wills(facts));
    let is_slow = |met: &&Met| met.connected.is_some_and(|at| met.asked + SLOW_CONNECT <= at);
    let slow: Vec<&Met> = facts.connections.values().filter(is_slow).collect();
    for (connection, leaves) in &left {
        let Some(met) = facts.connections.get(connection) else { continue };
        verdict.checked += 1;
        if met.connected.is_none() && !is_displaced(facts, *connection, met) && is_calm(facts, met, *leaves) {
            if met.asked + LINGER <= met.closed && is_at_slow_node(&slow, met) {
                *verdict.figures.entry("at_a_slow_node".to_owned()).or_default() += 1.0;
                continue;
            }
            verdict.violation(|| {
                format!(
                    "client {} was not answered at n{}, asked at {}",
                    met.client,
                    met.node + 1,
                    at(met.asked)
                )
            });
        }
    }
    let arrived: HashSet<(Holder, Message)> = facts
        .arrivals
        .iter()
        .flat_map(|(holder, arrivals)| arrivals.iter().map(|arrival| (*holder, arrival.message)))
        .collect();
    let said = facts.published.iter().filter(|(message, _)| !wills.contains(message));
    for (message, published) in said {
        let Some(leaves) = left.get(&published.connection).copied() else { continue };
        let Some(met) = facts.connections.get(&published.connection) else { continue };
        let Some(connected) = met.connected else { continue };
        for subscription in facts.matching(published.topic) {
            let wait = if subscription.reached { 0 } else { KNOWN_AFTER };
            let is_expected = subscription.since + wait < published.invoked && subscription.until == NEVER;
            if !is_expected {
                continue;
            }
            verdict.checked += 1;
            let end = leaves + HANDLED_AFTER;
            let (from, to) = (published.node, subscription.node);
            let is_excused = || {
                facts.outages.touching(from, to, published.invoked, end).is_some()
                    || facts.outages.died(from, published.invoked, end)
            };
            if !arrived.contains(&(subscription.holder, *message)) && !is_excused() {
                if leaves <= connected && published.acked.is_none() && is_at_slow_node(&slow, met) {
                    *verdict.figures.entry("at_a_slow_node".to_owned()).or_default() += 1.0;
                    continue;
                }
                verdict.violation(|| {
                    format!(
                        "{message:?} was said at n{} at {} and never came to client {} at n{}",
                        from + 1,
                        at(published.invoked),
                        subscription.holder.client,
                        to + 1
                    )
                });
            }
        }
    }
    verdict
}

/// Whether one of the `slow` connections shows that the machine has held up the node of `met` at the time of its CONNECT.
fn is_at_slow_node(slow: &[&Met], met: &Met) -> bool {
    let overlaps = |other: &&Met| {
        other.asked <= met.connected.unwrap_or(met.closed)
            && other.connected.is_some_and(|at| met.asked <= at + STALE_AFTER_PAUSE)
    };
    slow.iter().filter(|other| other.node == met.node && other.client != met.client).any(overlaps)
}

/// Whether the client has connected again before this connection was over: only the newest one counts.
fn is_displaced(facts: &Facts<'_>, connection: Connection, met: &Met) -> bool {
    facts
        .connections
        .iter()
        .any(|(other, it)| *other > connection && it.client == met.client && it.asked <= met.closed)
}

/// Whether no fault concerned the client's node from its CONNECT on until it had gone.
fn is_calm(facts: &Facts<'_>, met: &Met, leaves: Nanos) -> bool {
    let end = leaves + HANDLED_AFTER;
    !facts.outages.disturbed(met.node, met.node, met.asked, end, facts.terms.agree())
}

/// C19: subscribers that follow a client get the messages of its connections in their order, Wills too, and its last message is
/// retained in the end.
pub(super) fn followed(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C19");
    let wills = wills(facts);
    let devices: HashSet<Client> = wills.iter().map(|message| message.publisher()).collect();
    for (holder, arrivals) in &facts.arrivals {
        let mut last: HashMap<(Client, u8), (Message, &Published)> = HashMap::new();
        for arrival in arrivals.iter().filter(|it| !it.retained) {
            let publisher = arrival.message.publisher();
            let Some(published) = facts.published.get(&arrival.message) else { continue };
            if !devices.contains(&publisher) {
                continue;
            }
            verdict.checked += 1;
            let Arrival { message, qos, at: time, .. } = *arrival;
            let newest = last.entry((publisher, qos)).or_insert((message, published));
            if newest.0 <= message {
                *newest = (message, published);
                continue;
            }
            if is_excused(facts, *holder, published, newest.1) {
                *verdict.figures.entry("behind_a_fault".to_owned()).or_default() += 1.0;
                continue;
            }
            let before = newest.0;
            verdict.violation(|| {
                format!("{message:?} came to client {} after {before:?}, at {}", holder.client, at(time))
            });
        }
    }
    let mut newest: BTreeMap<u32, Message> = BTreeMap::new();
    for (message, published) in
        facts.published.iter().filter(|(message, it)| it.retain && !wills.contains(message))
    {
        let newest = newest.entry(published.topic).or_insert(*message);
        *newest = *message.max(newest);
    }
    for event in &facts.log.events {
        let What::Retained { node, topic, message } = event.what else { continue };
        verdict.checked += 1;
        let said = newest.get(&topic).copied();
        if message != said {
            let topic = facts.log.text(topic);
            verdict.violation(|| {
                format!("n{} keeps {message:?} for {topic}, and {said:?} was said last", node + 1)
            });
        }
    }
    verdict
}

/// Whether a fault may have reordered two messages. Messages from one node reach a subscriber through one
/// queue, which keeps their order except during an outage. Across nodes, a takeover waits until all live
/// nodes have received the client's earlier publishes, but can time out.
fn is_excused(facts: &Facts<'_>, follower: Holder, older: &Published, newer: &Published) -> bool {
    let connection = follower.connection.and_then(|connection| facts.connections.get(&connection));
    let Some(to) = connection.map(|met| met.node) else { return false };
    let (from, outages) = (older.node, &facts.outages);
    let (begin, end) = (older.invoked, newer.invoked + HANDLED_AFTER);
    if from == newer.node {
        return outages.touching(from, to, begin, end).is_some();
    }
    [to, newer.node].iter().any(|it| outages.disturbed(from, *it, begin, end, facts.terms.agree()))
}
