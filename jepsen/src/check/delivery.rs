//! C1 to C5: acknowledged messages arrive once and in order, losses are counted, and nothing else arrives.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::facts::{Arrival, Facts, Holder, NEVER, Published, Subscription, is_shared, is_stream};
use super::outage::Outage;
use super::{Verdict, at, moves};
use crate::history::{Message, Nanos, Node, SECOND, What};

/// Time for a subscription to reach all nodes if its SUBACK did not confirm that.
const KNOWN_AFTER: Nanos = 3 * SECOND;

/// Delay until the harness observes a change in a node's view of its peers.
const SEEN_AFTER: Nanos = SECOND / 2;

/// A message that did not arrive although it was promised, or would have been without a fault.
pub(super) struct Missing<'a> {
    message: Message,
    published: &'a Published,
    pub(super) subscription: &'a Subscription,
    pub(super) acked: Nanos,
    outage: Option<Outage>,
    is_left_out: bool,
}

/// Returns the missing deliveries and the number of deliveries checked.
pub(super) fn missing<'a>(facts: &'a Facts<'_>) -> (Vec<Missing<'a>>, u64) {
    let arrived: HashSet<(Holder, Message)> = facts
        .arrivals
        .iter()
        .flat_map(|(holder, arrivals)| arrivals.iter().map(|arrival| (*holder, arrival.message)))
        .collect();
    let (mut missing, mut checked) = (Vec::new(), 0);
    for (message, published) in &facts.published {
        let Some(acked) = published.acked.filter(|_| published.qos > 0) else { continue };
        for subscription in facts.matching(published.topic).filter(|it| it.qos > 0) {
            if !is_expected(facts, published, acked, subscription) {
                continue;
            }
            checked += 1;
            if !arrived.contains(&(subscription.holder, *message)) {
                let (from, to) = (published.node, subscription.node);
                let outage = facts.outages.touching(from, to, published.invoked, acked);
                // Messages for persistent sessions are spooled to disk, once the publisher's node knows of
                // the sessions.
                let is_kept = facts.terms.sessions_outlive_nodes && subscription.holder.connection.is_none();
                let is_excused = !is_kept || facts.outages.is_young(from, acked, facts.terms.agree());
                let outage = outage.filter(|_| is_excused);
                let is_left_out = moves::is_left_out(facts, published, acked, subscription);
                let message = *message;
                missing.push(Missing { message, published, subscription, acked, outage, is_left_out });
            }
        }
    }
    missing.sort_by_key(|it| (it.acked, it.subscription.holder));
    mark_counted_by_merges(facts, &mut missing);
    (missing, checked)
}

/// Marks the older QoS 2 messages that a merge has left out. They are exempt only if the nodes have counted as many as
/// `session_ended` since the second session began.
fn mark_counted_by_merges(facts: &Facts<'_>, missing: &mut [Missing<'_>]) {
    let mut by_merge: BTreeMap<Nanos, Vec<&mut Missing<'_>>> = BTreeMap::new();
    for it in missing.iter_mut().filter(|it| !it.is_left_out && it.outage.is_none()) {
        if let Some(began) = moves::left_out_at(facts, it.published, it.subscription) {
            by_merge.entry(began).or_default().push(it);
        }
    }
    let ended_until = |time| counted_until(facts, &["session_ended"], time).values().sum::<u64>();
    let mut marked = 0;
    for (began, left_out) in by_merge.into_iter().rev() {
        if marked + left_out.len() as u64 <= ended_until(NEVER).saturating_sub(ended_until(began)) {
            marked += left_out.len() as u64;
            left_out.into_iter().for_each(|it| it.is_left_out = true);
        }
    }
}

/// Whether the subscription was there before the message was sent, and long enough afterwards. A reader of a
/// stream that stays to the end is owed every message, however late it came.
fn is_expected(facts: &Facts<'_>, published: &Published, acked: Nanos, subscription: &Subscription) -> bool {
    if is_stream(facts.log.text(subscription.filter)) {
        return subscription.until == NEVER;
    }
    let is_remote = published.node != subscription.node;
    let wait = if is_remote && !subscription.reached { KNOWN_AFTER } else { 0 };
    if published.invoked < subscription.since + wait {
        return false;
    }
    let lasts = subscription.until == NEVER;
    let settled = acked.saturating_add(facts.terms.settle());
    let had_time = settled <= subscription.until;
    // A message delayed by a fault may not have arrived before the subscriber left.
    let was_calm = || {
        let (one, other) = (published.node, subscription.node);
        let begin = acked.saturating_sub(SECOND);
        !facts.outages.disturbed(one, other, begin, settled, facts.terms.agree())
    };
    lasts || (had_time && was_calm())
}

/// C1: an acknowledged message reaches every subscriber, except where the guarantee allows a loss.
pub(super) fn at_least_once(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C1");
    let (missing, checked) = missing(facts);
    verdict.checked = checked;
    let is_excused = |it: &&Missing<'_>| {
        !facts.terms.strict && (it.outage.is_some() || it.subscription.lags || it.is_left_out)
    };
    let excused = missing.iter().filter(is_excused).count();
    for Missing { message, published, subscription, acked, .. } in missing.iter().filter(|it| !is_excused(it))
    {
        verdict.violation(|| {
            format!(
                "{message:?} for {} was acknowledged at n{} at {} and never came to client {} at n{} \
                 (subscribed since {})",
                facts.log.text(published.topic),
                published.node + 1,
                at(*acked),
                subscription.holder.client,
                subscription.node + 1,
                at(subscription.since),
            )
        });
    }
    verdict.figure("outside_promise", excused as f64);
    let share = verdict.violations as f64 / (checked.max(1) as f64) * 100.0;
    verdict.figure("lost_percent", (share * 1_000.0).round() / 1_000.0);
    verdict
}

/// C2: every allowed loss is counted by the node that dropped the message. This covers messages acknowledged
/// before the node declared the peer down and masked its routes, and overflow of a stalled client's queue.
pub(super) fn accounted(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C2");
    let counted =
        counted(facts, &["peer_down", "link_full", "peer_forgotten", "spool_full", "spool_too_old"]);
    let (missing, checked) = missing(facts);
    verdict.checked = checked;
    // One copy goes to a node, however many of its clients want it.
    let mut lost: BTreeMap<Node, BTreeSet<(Message, Node)>> = BTreeMap::new();
    let mut no_room: BTreeMap<Node, u64> = BTreeMap::new();
    for missing in missing {
        if missing.subscription.lags {
            *no_room.entry(missing.subscription.node).or_default() += 1;
            continue;
        }
        let Some(outage) = missing.outage.filter(|outage| !outage.dead) else { continue };
        let given_up = facts.outages.gave_up((outage.from, outage.to), outage.begin, outage.end);
        let had_routes = given_up.is_none_or(|time| missing.acked + SEEN_AFTER <= time);
        if had_routes {
            lost.entry(outage.from).or_default().insert((missing.message, outage.to));
        }
    }
    for (node, lost) in lost {
        let counted = counted.get(&node).copied().unwrap_or(0);
        *verdict.figures.entry("lost_copies".to_owned()).or_default() += lost.len() as f64;
        if lost.len() as u64 > counted {
            verdict.violation(|| {
                format!("n{} lost {} copies for other nodes and counted {counted}", node + 1, lost.len())
            });
        }
    }
    verdict.figure("counted", counted.values().sum::<u64>() as f64);
    let full = self::counted(facts, &["queue_full"]);
    for (node, lost) in no_room {
        let counted = full.get(&node).copied().unwrap_or(0);
        *verdict.figures.entry("no_room".to_owned()).or_default() += lost as f64;
        if lost > counted {
            verdict
                .violation(|| format!("n{} had no room for {lost} copies and counted {counted}", node + 1));
        }
    }
    verdict
}

/// Copies that each node has counted as dropped for one of these reasons, over all its incarnations.
pub(super) fn counted(facts: &Facts<'_>, reasons: &[&str]) -> BTreeMap<Node, u64> {
    counted_until(facts, reasons, NEVER)
}

fn counted_until(facts: &Facts<'_>, reasons: &[&str], time: Nanos) -> BTreeMap<Node, u64> {
    let (mut before, mut now) = (BTreeMap::<Node, u64>::new(), BTreeMap::<Node, u64>::new());
    for event in facts.log.events.iter().take_while(|event| event.at <= time) {
        match &event.what {
            What::Dropped { node, counts } => {
                let sum = reasons.iter().filter_map(|reason| counts.get(*reason)).sum();
                now.insert(*node, sum);
            }
            What::Started { node } => {
                *before.entry(*node).or_default() += now.remove(node).unwrap_or(0);
            }
            _ => {}
        }
    }
    for (node, sum) in now {
        *before.entry(node).or_default() += sum;
    }
    before
}

/// C3: a message of QoS 2 comes to a session once.
pub(super) fn exactly_once(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C3");
    for (holder, arrivals) in &facts.arrivals {
        let mut times: HashMap<Message, u32> = HashMap::new();
        for arrival in arrivals.iter().filter(|it| it.qos == 2) {
            let published = facts.published.get(&arrival.message);
            // A crash loses the QoS 2 state of both publisher and subscriber, unless sessions survive their
            // node.
            let died = !facts.terms.sessions_outlive_nodes
                && published.is_some_and(|it| {
                    facts.outages.spans.iter().any(|span| {
                        span.severity == crate::history::Severity::Dead
                            && span.begin >= it.invoked.saturating_sub(SECOND)
                            && span.begin <= it.over.saturating_add(facts.terms.settle())
                    })
                });
            if died {
                continue;
            }
            verdict.checked += 1;
            let count = times.entry(arrival.message).or_default();
            *count += 1;
            if *count == 2 {
                verdict.violation(|| {
                    let Arrival { message, connection, .. } = arrival;
                    let time = at(arrival.at);
                    format!(
                        "{message:?} came to client {} again at {time} (connection {connection})",
                        holder.client
                    )
                });
            }
        }
    }
    verdict
}

/// C4: messages of one publisher connection, topic and QoS arrive in order. A duplicate within a connection
/// has the DUP flag. With `one_fault`, the order spans all connections of a persistent publisher.
pub(super) fn in_order(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C4");
    let (mut duplicates, mut late, mut disordered) = (0, 0, 0);
    for (holder, arrivals) in &facts.arrivals {
        // Groups have no order.
        if facts.subscriptions.iter().any(|it| it.holder == *holder && is_shared(facts.log.text(it.filter))) {
            continue;
        }
        let mut last: HashMap<(Holder, u32, u8), Message> = HashMap::new();
        let mut seen: HashMap<Message, u32> = HashMap::new();
        for arrival in arrivals {
            let Some(published) = facts.published.get(&arrival.message) else { continue };
            verdict.checked += 1;
            if let Some(connection) = seen.insert(arrival.message, arrival.connection) {
                duplicates += 1;
                if connection == arrival.connection && !arrival.dup && !published.repeated {
                    verdict.violation(|| {
                        let time = at(arrival.at);
                        format!(
                            "{:?} came twice in a connection of client {}, at {time}",
                            arrival.message, holder.client
                        )
                    });
                }
                continue;
            }
            let mut sender = facts.holder(arrival.message.publisher(), published.connection);
            if !facts.terms.one_fault {
                sender.connection = Some(published.connection);
            }
            // A message sent on several connections has no position in the order of one of them.
            if published.repeated && sender.connection.is_some() {
                continue;
            }
            let row = (sender, arrival.topic, published.qos);
            let before = last.get(&row).filter(|before| **before > arrival.message);
            let is_exempt =
                || !facts.terms.strict && moves::comes_behind(facts, holder.client, published, arrival.at);
            if before.is_some() && is_exempt() {
                late += 1;
            } else if let Some(before) = before {
                disordered += 1;
                verdict.violation(|| {
                    let time = at(arrival.at);
                    format!(
                        "{:?} came to client {} after {before:?}, at {time}",
                        arrival.message, holder.client
                    )
                });
            }
            last.entry(row).and_modify(|it| *it = arrival.message.max(*it)).or_insert(arrival.message);
        }
    }
    verdict.figure("duplicates", f64::from(duplicates));
    verdict.figure("disordered", f64::from(disordered));
    verdict.figure("behind_a_move", f64::from(late));
    verdict
}

/// Grace period after an UNSUBACK in which newly published messages may still arrive, because other nodes
/// learn of it later.
const UNSUBSCRIBED_AFTER: Nanos = SECOND;

/// C5: every received message was published, is unaltered, and matches a subscription of the client.
pub(super) fn no_phantoms(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C5");
    let mut of_holder: BTreeMap<Holder, Vec<&Subscription>> = BTreeMap::new();
    for subscription in &facts.subscriptions {
        of_holder.entry(subscription.holder).or_default().push(subscription);
    }
    let mut asked: HashSet<(u16, u32)> = HashSet::new();
    for event in &facts.log.events {
        if let What::Subscribe { client, filter, .. } = event.what {
            asked.insert((client, filter));
        }
    }
    for (holder, arrivals) in &facts.arrivals {
        let filters: Vec<&str> =
            asked.iter().filter(|it| it.0 == holder.client).map(|it| facts.log.text(it.1)).collect();
        let mut known: HashMap<u32, bool> = HashMap::new();
        for arrival in arrivals {
            verdict.checked += 1;
            let Arrival { message, at: time, .. } = *arrival;
            let topic = facts.log.text(arrival.topic);
            let was_asked = *known
                .entry(arrival.topic)
                .or_insert_with(|| filters.iter().any(|filter| super::facts::matches(filter, topic)));
            let wrong = match facts.published.get(&message) {
                None => Some("was never published"),
                Some(published) if published.invoked > time => Some("came before it was published"),
                Some(published) if published.topic != arrival.topic => Some("came with another topic"),
                Some(_) if !arrival.sound => Some("came with another payload"),
                Some(_) if !was_asked => Some("was not asked for"),
                Some(published) => ended_before(facts, &of_holder, *holder, published, arrival),
            };
            if let Some(wrong) = wrong {
                let client = holder.client;
                verdict.violation(|| {
                    format!("{message:?} for {topic} {wrong}: client {client}, at {}", at(time))
                });
            }
        }
    }
    verdict
}

/// Whether the client's subscription had ended, for all nodes, before the message was sent.
fn ended_before(
    facts: &Facts<'_>,
    of_holder: &BTreeMap<Holder, Vec<&Subscription>>,
    holder: Holder,
    published: &Published,
    arrival: &Arrival,
) -> Option<&'static str> {
    let subscriptions = of_holder.get(&holder)?;
    let name = facts.log.text(arrival.topic);
    let mut matching =
        subscriptions.iter().filter(|it| super::facts::matches(facts.log.text(it.filter), name)).peekable();
    matching.peek()?;
    let all_ended = matching.all(|subscription| {
        subscription.unsubscribed.is_some_and(|time| time + UNSUBSCRIBED_AFTER < published.invoked)
    });
    all_ended.then_some("was sent after the client had unsubscribed")
}
