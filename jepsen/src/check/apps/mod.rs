//! C25 to C30: the promise to ordinary applications. While two connections stay open, no message between them is
//! missing or out of order.

mod faults;
mod record;
#[cfg(test)]
mod tests;
mod wills;

use std::collections::{BTreeMap, BTreeSet};

use self::faults::{Fault, Faults};
use self::record::{Arrival, Line, Record, Sent};
use super::facts::NEVER;
use super::{Terms, Verdict, at};
use crate::history::{Client, Connection, Log, Message, Nanos, Text, What};
use crate::workload::apps::{FLOW, REQUEST, RESPONSE, STATE};

/// The reason code of a DISCONNECT after a takeover.
const SESSION_TAKEN_OVER: u8 = 0x8e;

/// Runs the checks, if the run has applications.
pub(crate) fn judge(log: &Log, terms: &Terms) -> Vec<Verdict> {
    let apps = Apps { log, terms, record: Record::new(log), faults: Faults::new(log) };
    if apps.record.lines.is_empty() {
        return Vec::new();
    }
    vec![
        no_gaps(&apps),
        in_order(&apps),
        last_values(&apps),
        wills::once(&apps),
        responses(&apps),
        closes(&apps),
    ]
}

/// Everything that these checks share.
struct Apps<'a> {
    log: &'a Log,
    terms: &'a Terms,
    record: Record,
    faults: Faults,
}

impl Apps<'_> {
    /// The messages of a connection whose topics begin with `prefix`.
    fn sent_to<'a>(&'a self, line: &'a Line, prefix: &'a str) -> impl Iterator<Item = &'a Sent> {
        line.sent.iter().filter(move |sent| self.log.text(sent.topic).starts_with(prefix))
    }

    /// The messages of all connections whose topics begin with `prefix`, the oldest connection first.
    fn all_sent_to<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Line, &'a Sent)> {
        let lines = self.record.lines.values();
        lines.flat_map(move |line| self.sent_to(line, prefix).map(move |sent| (line, sent)))
    }
}

/// C25: a dashboard that stays connected gets every message that is sent after its SUBACK.
fn no_gaps(apps: &Apps<'_>) -> Verdict {
    let mut verdict = Verdict::new("C25");
    let mut excused = 0;
    for (view, subscribed) in apps.record.views() {
        let arrived: BTreeSet<Message> = view.arrivals.iter().map(|arrival| arrival.message).collect();
        for source in apps.record.lines.values() {
            let mut has_route = false;
            let last_arrival =
                apps.sent_to(source, FLOW).filter(|sent| arrived.contains(&sent.message)).last();
            for sent in apps.sent_to(source, FLOW).filter(|sent| (subscribed..view.closed).contains(&sent.at))
            {
                verdict.checked += 1;
                if arrived.contains(&sent.message) {
                    has_route = true;
                    continue;
                }
                // A close excuses only the last messages.
                let is_among_last = last_arrival.is_none_or(|last| last.message < sent.message);
                let has_closed = apps.faults.excuses_subscriber(view, sent.at)
                    || apps.faults.excuses_publisher(source, sent.at);
                let is_excused = is_among_last && has_closed
                    || !has_route && apps.faults.may_lack_route(subscribed, sent.at);
                if is_excused {
                    excused += 1;
                    continue;
                }
                let message = name(sent.message);
                verdict.violation(|| {
                    format!(
                        "{view} stays connected without {message}, which {source} sent at {}",
                        at(sent.at)
                    )
                });
            }
        }
    }
    verdict.figure("excused", f64::from(excused));
    verdict
}

/// C26: the messages of a connection arrive once and in order. Neither they nor its Will follow anything from a later
/// connection of the same client.
fn in_order(apps: &Apps<'_>) -> Verdict {
    let mut verdict = Verdict::new("C26");
    // The connection of each message, and the time at which it was sent. A Will has the time of the close.
    let mut origins: BTreeMap<Message, (&Line, Nanos)> = BTreeMap::new();
    origins.extend(apps.all_sent_to(FLOW).map(|(source, sent)| (sent.message, (source, sent.at))));
    for source in apps.record.lines.values().filter(|line| line.accepted.is_some()) {
        origins.extend(source.will.map(|will| (will, (source, source.closed))));
    }
    for (view, _) in apps.record.views() {
        let mut last_of_connection: BTreeMap<Connection, Message> = BTreeMap::new();
        let mut newest_of_client: BTreeMap<Client, (Connection, Message)> = BTreeMap::new();
        for arrival in &view.arrivals {
            let Some(&(source, sent_at)) = origins.get(&arrival.message) else { continue };
            verdict.checked += 1;
            let is_will = source.will == Some(arrival.message);
            if !is_will
                && let Some(last) = last_of_connection.insert(source.connection, arrival.message)
                && arrival.message <= last
            {
                verdict.violation(|| describe_overtaking(view, arrival, source, last));
            }
            let current = (source.connection, arrival.message);
            let (newest_connection, newest) = *newest_of_client.entry(source.client).or_insert(current);
            if newest_connection <= source.connection {
                newest_of_client.insert(source.client, current);
                continue;
            }
            // A message that waits for a link can be overtaken through another node.
            let is_excused = apps.faults.between(sent_at.min(arrival.at), arrival.at).any(|fault| {
                // So can one that the old node had accepted when it crashed or paused. A crash comes some time after its
                // fault is recorded. A starved node accepts some messages in between.
                let stopped_at = fault.crashed().unwrap_or(fault.begin);
                let was_accepted =
                    fault.victim == Some(source.node) && (sent_at <= stopped_at || fault.is_starvation());
                fault.is_stall() || fault.is_cut_off() || was_accepted || is_closed_for(apps, view, fault)
            });
            if !is_excused {
                verdict.violation(|| describe_overtaking(view, arrival, source, newest));
            }
        }
    }
    verdict
}

fn is_closed_for(apps: &Apps<'_>, view: &Line, fault: &Fault) -> bool {
    fault.touches(view.node) && apps.faults.has_ended_for(view, fault)
}

fn describe_overtaking(view: &Line, arrival: &Arrival, source: &Line, earlier: Message) -> String {
    format!(
        "{view} gets {} of {source} after {}, at {}",
        name(arrival.message),
        name(earlier),
        at(arrival.at)
    )
}

/// C27: in the end every dashboard is subscribed, and all show the last retained value of each topic.
fn last_values(apps: &Apps<'_>) -> Verdict {
    let mut verdict = Verdict::new("C27");
    let drained = apps.log.events.iter().find(|event| event.what == What::Drained);
    let drained = drained.map_or(apps.log.end(), |event| event.at);
    let mut views = Vec::new();
    for dashboard in &apps.record.dashboards {
        let Some(view) = apps.record.lines_of(*dashboard).rfind(|line| line.asked <= drained) else {
            continue;
        };
        if view.closed <= drained || apps.record.subscribed(view).is_none() {
            verdict.violation(|| format!("{view} has no subscription in the end"));
        } else if view.closed == NEVER {
            views.push(view);
        }
    }
    for (topic, values) in possible_values(apps) {
        let text = apps.log.text(topic);
        let shown_by = |view: &Line| view.shown.get(&topic).copied();
        for view in &views {
            verdict.checked += 1;
            let shown = shown_by(view);
            if !values.contains(&shown) {
                let last = value_name(values.last().copied().flatten());
                verdict
                    .violation(|| format!("{view} shows {text} as {}, and not as {last}", value_name(shown)));
            } else if shown != shown_by(views[0]) && values.contains(&shown_by(views[0])) {
                let other = value_name(shown_by(views[0]));
                verdict.violation(|| {
                    format!("{view} shows {text} as {}, and {} as {other}", value_name(shown), views[0])
                });
            }
        }
    }
    verdict
}

/// The values that each topic may have in the end: its last write, and earlier ones if a fault may have lost that.
fn possible_values(apps: &Apps<'_>) -> BTreeMap<Text, Vec<Option<Message>>> {
    let mut possible = BTreeMap::new();
    for (source, sent) in apps.all_sent_to(STATE) {
        let values = possible.entry(sent.topic).or_insert_with(|| vec![None]);
        if !apps.faults.excuses_publisher(source, sent.at) {
            values.clear();
        }
        values.push((!sent.erases).then_some(sent.message));
    }
    possible
}

/// C29: a SUBSCRIBE takes effect before the PUBLISH that follows it, so the response to that request arrives.
fn responses(apps: &Apps<'_>) -> Verdict {
    let mut verdict = Verdict::new("C29");
    let requests = apps.all_sent_to(REQUEST).map(|(requester, request)| (request.message, requester));
    let requesters: BTreeMap<Message, &Line> = requests.collect();
    for (service, response) in apps.all_sent_to(RESPONSE) {
        let Some(requester) = requesters.get(&response.message) else { continue };
        verdict.checked += 1;
        let has_arrived = requester.arrivals.iter().any(|arrival| arrival.topic == response.topic);
        let is_excused = requester.refused.contains_key(&response.topic)
            || apps.faults.excuses_subscriber(requester, response.at)
            || apps.faults.excuses_publisher(service, response.at);
        if !has_arrived && !is_excused {
            let topic = apps.log.text(response.topic);
            verdict.violation(|| {
                format!("{requester} lacks {topic}, which {service} sent at {}", at(response.at))
            });
        }
    }
    for line in apps.record.lines.values().filter(|_| !apps.terms.is_raft) {
        for (filter, time) in &line.refused {
            let filter = apps.log.text(*filter);
            verdict.violation(|| format!("{line} is refused a subscription to {filter} at {}", at(*time)));
        }
    }
    verdict
}

/// C30: a node closes a client only for a fault of its own, or for a takeover.
fn closes(apps: &Apps<'_>) -> Verdict {
    let mut verdict = Verdict::new("C30");
    let nodes: BTreeSet<_> = apps.record.lines.values().map(|line| line.node).collect();
    let mut closed = 0;
    for line in apps.record.lines.values().filter(|line| line.accepted.is_some()) {
        verdict.checked += 1;
        if line.closed == NEVER || line.is_closed_by_client || line.reason == Some(SESSION_TAKEN_OVER) {
            continue;
        }
        closed += 1;
        let may_close = |fault: &Fault| {
            let has_lost_lease = apps.terms.closes_without_lease && fault.touches(line.node);
            // A node in a cluster of two cannot tell which of them has failed.
            fault.victim == Some(line.node) || has_lost_lease || nodes.len() < 3
        };
        let mut recent = apps
            .faults
            .all
            .iter()
            .filter(|fault| (fault.begin..=apps.faults.settled(fault)).contains(&line.closed));
        if !recent.any(may_close) {
            let reason = line.reason.map_or("no reason code".to_owned(), |reason| format!("{reason:#04x}"));
            verdict.violation(|| {
                format!("{line} is closed at {} with {reason}, without a fault of its node", at(line.closed))
            });
        }
    }
    verdict.figure("closed_by_nodes", f64::from(closed));
    verdict
}

/// A message as its publisher's number and its own, with the number that the history has for it.
fn name(message: Message) -> String {
    format!("{}#{} ({})", message.publisher(), message.number(), message.0)
}

fn value_name(value: Option<Message>) -> String {
    value.map_or("empty".to_owned(), name)
}
