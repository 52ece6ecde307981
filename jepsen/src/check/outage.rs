//! Outages: the intervals during and around a fault in which the guarantees allow message loss between two
//! nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::Terms;
use super::facts::NEVER;
use crate::history::{Log, Nanos, Node, SECOND, Severity, What};

/// A message acknowledged within this time before a fault may still have been in flight.
const ON_ITS_WAY: Nanos = SECOND;

/// An interval in which messages from one node to another may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outage {
    pub(super) from: Node,
    pub(super) to: Node,
    pub(super) begin: Nanos,
    pub(super) end: Nanos,
    /// One of the nodes lost its memory, so the lost messages cannot be counted.
    pub(super) dead: bool,
}

/// A fault from its begin to its end.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) kind: String,
    pub(super) severity: Severity,
    pub(super) pairs: Vec<(Node, Node)>,
    pub(super) nodes: Vec<Node>,
    pub(super) begin: Nanos,
    pub(super) end: Nanos,
}

/// All faults of a run, and the resulting outages.
#[derive(Debug, Default)]
pub(super) struct Outages {
    pub(super) spans: Vec<Span>,
    pub(super) all: Vec<Outage>,
    /// Changes in each node's view of each peer, with their times.
    pub(super) views: BTreeMap<(Node, Node), Vec<(Nanos, String)>>,
    /// Every start of a node after the first.
    started: Vec<(Node, Nanos)>,
}

impl Outages {
    pub(super) fn new(log: &Log, terms: &Terms) -> Self {
        let mut outages = Self::default();
        let mut open = BTreeMap::new();
        for event in &log.events {
            match &event.what {
                What::Fault { id, kind, severity, pairs, nodes, .. } => {
                    open.insert(*id, outages.spans.len());
                    outages.spans.push(Span {
                        kind: kind.clone(),
                        severity: *severity,
                        pairs: pairs.clone(),
                        nodes: nodes.clone(),
                        begin: event.at,
                        end: NEVER,
                    });
                }
                What::Healed { id } => {
                    if let Some(place) = open.remove(id) {
                        outages.spans[place].end = event.at;
                    }
                }
                What::View { node, peer, state } => {
                    outages.views.entry((*node, *peer)).or_default().push((event.at, state.clone()));
                }
                What::Started { node } => outages.started.push((*node, event.at)),
                _ => {}
            }
        }
        let all: Vec<Outage> = outages.spans.iter().flat_map(|span| outages.of_span(span, terms)).collect();
        outages.all = all;
        outages
    }

    fn of_span(&self, span: &Span, terms: &Terms) -> Vec<Outage> {
        let healed = span.end.saturating_add(terms.agree());
        let time = span.end.saturating_sub(span.begin);
        let pairs: BTreeSet<(Node, Node)> =
            span.pairs.iter().flat_map(|(from, to)| [(*from, *to), (*to, *from)]).collect();
        let begin = match span.severity {
            Severity::Heard => None,
            Severity::Severed => (time >= terms.give_up()).then(|| span.begin.saturating_sub(ON_ITS_WAY)),
            Severity::Slow => {
                let gave_up = pairs.iter().filter_map(|pair| self.gave_up(*pair, span.begin, healed)).min();
                gave_up.map(|at| at.saturating_sub(4 * SECOND))
            }
            Severity::Dead | Severity::Left => Some(span.begin.saturating_sub(ON_ITS_WAY)),
        };
        let Some(begin) = begin else { return Vec::new() };
        let dead = matches!(span.severity, Severity::Dead | Severity::Left);
        let outage = |(from, to)| {
            let end = healed.max(self.live_again((from, to), span.end));
            // Messages from a node that stops gracefully arrive. Messages that its next incarnation accepts
            // before it is ready may not.
            let begin = if span.severity == Severity::Left && span.nodes.contains(&from) {
                let starts = self.started.iter().filter(|(node, at)| *node == from && *at >= span.begin);
                starts.map(|(_, at)| *at).min().unwrap_or(NEVER)
            } else {
                self.held_up_since(span, (from, to), begin)
            };
            Outage { from, to, begin, end, dead }
        };
        pairs.into_iter().map(outage).collect()
    }

    /// Moves `begin` back to the start of any other fault that was still delaying messages between the two
    /// nodes.
    fn held_up_since(&self, fault: &Span, (from, to): (Node, Node), begin: Nanos) -> Nanos {
        let holds_up = |span: &&Span| {
            // A reset affects all pairs.
            let concerns =
                span.kind == "reset" || span.pairs.contains(&(from, to)) || span.pairs.contains(&(to, from));
            concerns && !std::ptr::eq(*span, fault) && span.begin <= begin && begin <= span.end
        };
        self.spans.iter().filter(holds_up).map(|span| span.begin).min().unwrap_or(begin)
    }

    /// Whether the node restarted so recently that it may not know all its peers.
    pub(super) fn is_young(&self, node: Node, at: Nanos, agree: Nanos) -> bool {
        self.started.iter().any(|(it, started)| *it == node && (*started..=*started + agree).contains(&at))
    }

    /// The first time in `begin..=end` at which a node declared its peer down.
    pub(super) fn gave_up(&self, pair: (Node, Node), begin: Nanos, end: Nanos) -> Option<Nanos> {
        let views = self.views.get(&pair)?;
        views.iter().find(|(at, state)| (begin..=end).contains(at) && state == "down").map(|(at, _)| *at)
    }

    /// The time at which a node saw its peer as live again after a fault. The outage lasts until then;
    /// another check limits that time.
    fn live_again(&self, pair: (Node, Node), healed: Nanos) -> Nanos {
        let views = self.views.get(&pair).map_or(&[][..], Vec::as_slice);
        let then = views.iter().rev().find(|(at, _)| *at <= healed);
        if then.is_none_or(|(_, state)| state == "live") {
            return healed;
        }
        views.iter().find(|(at, state)| *at > healed && state == "live").map_or(healed, |(at, _)| *at)
    }

    /// An outage from one node to another that overlaps the interval, if any. Prefers an outage in which a
    /// node died.
    pub(super) fn touching(&self, from: Node, to: Node, begin: Nanos, end: Nanos) -> Option<Outage> {
        let touches = |it: &&Outage| it.from == from && it.to == to && it.begin <= end && begin <= it.end;
        self.all.iter().filter(touches).max_by_key(|it| it.dead).copied()
    }

    /// Whether a node's process was ended in this time.
    pub(super) fn died(&self, node: Node, begin: Nanos, end: Nanos) -> bool {
        self.spans.iter().any(|span| {
            span.severity == Severity::Dead
                && span.nodes.contains(&node)
                && (begin..=end).contains(&span.begin)
        })
    }

    /// Whether any fault concerns a pair of nodes in this time, or the `after` that follows it.
    pub(super) fn disturbed(&self, one: Node, other: Node, begin: Nanos, end: Nanos, after: Nanos) -> bool {
        self.spans.iter().any(|span| {
            let concerns = span.pairs.contains(&(one, other))
                || span.pairs.contains(&(other, one))
                || span.nodes.contains(&one)
                || span.nodes.contains(&other);
            concerns && span.begin <= end && begin <= span.end.saturating_add(after)
        })
    }
}
