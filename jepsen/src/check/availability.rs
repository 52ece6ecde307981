//! C6 and C13: the time until a subscription takes effect, and the time that a publisher waits.

use std::collections::{BTreeMap, HashMap};

use super::facts::{Facts, Holder};
use super::{Verdict, at};
use crate::history::{Client, MS, Message, Nanos, SECOND, What};

/// C6: without faults, a message published after a SUBACK that reached all peers arrives within the time
/// limit.
pub(super) fn visible(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C6");
    let mut arrived: HashMap<(Holder, Message), Nanos> = HashMap::new();
    for (holder, arrivals) in &facts.arrivals {
        for arrival in arrivals {
            arrived.entry((*holder, arrival.message)).or_insert(arrival.at);
        }
    }
    let limit = facts.terms.visible_ms * MS + facts.stall;
    let (mut times, mut not_reached) = (Vec::new(), 0);
    for (message, published) in &facts.published {
        let Some(acked) = published.acked else { continue };
        for subscription in facts.matching(published.topic) {
            let is_probe = !facts.log.text(subscription.filter).contains(['+', '#']);
            let is_after = published.invoked >= subscription.since && published.invoked < subscription.until;
            if !is_probe || !is_after {
                continue;
            }
            if !subscription.reached {
                not_reached += 1;
                if facts.terms.always_reached {
                    verdict.violation(|| format!("the SUBACK at {} left out a node", at(subscription.since)));
                }
                continue;
            }
            let (from, to) = (published.node, subscription.node);
            let patience_ends = acked.saturating_add(limit);
            if facts.outages.disturbed(from, to, subscription.since, patience_ends, facts.terms.agree()) {
                continue;
            }
            verdict.checked += 1;
            match arrived.get(&(subscription.holder, *message)) {
                Some(time) => {
                    let late = time.saturating_sub(subscription.since);
                    times.push(late);
                    if late > limit {
                        verdict.violation(|| format!("{message:?} came {} after the SUBACK", at(late)));
                    }
                }
                None => verdict.violation(|| {
                    format!(
                        "{message:?}, published after the SUBACK at {}, did not come",
                        at(subscription.since)
                    )
                }),
            }
        }
    }
    verdict.times(["visible_ms_p50", "visible_ms_p99", "visible_ms_max"], &mut times);
    verdict.figure("not_reached", f64::from(not_reached));
    verdict
}

/// C13: at a node without faults, the gap between a publisher's acknowledgements stays within the limit.
pub(super) fn no_gaps(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C13");
    let calm = facts.log.calm();
    let mut acks: BTreeMap<Client, Vec<(Nanos, Message)>> = BTreeMap::new();
    let mut gaps = Vec::new();
    for event in &facts.log.events {
        if let What::Acked { message, .. } = event.what
            && event.at <= calm
            && facts.published.get(&message).is_some_and(|it| is_steady(facts, it.topic))
        {
            acks.entry(message.publisher()).or_default().push((event.at, message));
        }
    }
    let limit = facts.terms.gap_ms * MS + facts.stall;
    for (client, acks) in acks {
        for pair in acks.windows(2) {
            let [(before, _), (after, message)] = *pair else { continue };
            let node = facts.published[&message].node;
            // Allow the node time to recover after a fault.
            let touched = facts.outages.spans.iter().any(|span| {
                span.nodes.contains(&node)
                    && span.begin <= after
                    && before <= span.end.saturating_add(2 * SECOND)
            });
            if touched {
                continue;
            }
            verdict.checked += 1;
            gaps.push(after - before);
            if after - before > limit {
                let (time, begin) = (at(after - before), at(before));
                verdict.violation(|| {
                    format!(
                        "client {client} at n{} waited {time} for an acknowledgement, from {begin}",
                        node + 1
                    )
                });
            }
        }
    }
    verdict.times(["gap_ms_p50", "gap_ms_p99", "gap_ms_max"], &mut gaps);
    given_up_without_cause(facts, &mut verdict);
    verdict
}

/// Whether the topic belongs to a continuous publisher. Probes pause on their own, so they are excluded.
fn is_steady(facts: &Facts<'_>, topic: u32) -> bool {
    facts.log.text(topic).starts_with("t/")
}

/// Checks that no node declares a peer down without a fault.
fn given_up_without_cause(facts: &Facts<'_>, verdict: &mut Verdict) {
    let mut detected = Vec::new();
    for ((node, peer), views) in &facts.outages.views {
        for (time, _) in views.iter().filter(|(_, state)| state == "down") {
            let begin = time.saturating_sub(5 * SECOND);
            if !facts.outages.disturbed(*node, *peer, begin, *time, facts.terms.agree()) {
                verdict.violation(|| {
                    format!("n{} called n{} down at {} without a fault", node + 1, peer + 1, at(*time))
                });
            }
        }
    }
    for span in &facts.outages.spans {
        if matches!(span.kind.as_str(), "kill" | "stop") {
            for peer in &span.nodes {
                let seen = facts.outages.views.iter().filter(|((_, of), _)| of == peer);
                detected.extend(seen.filter_map(|(pair, _)| {
                    let time = facts.outages.gave_up(*pair, span.begin, span.end)?;
                    Some(time - span.begin)
                }));
            }
        }
    }
    verdict.times(["detected_ms_p50", "detected_ms_p99", "detected_ms_max"], &mut detected);
}
