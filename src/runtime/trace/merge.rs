//! Joins the pages of several nodes into one order, whatever their clocks say.
//!
//! The reader measures each node's clock against its own, to within the time of a request. The steps of one node keep
//! their order. A step whose cause is at another node waits for that cause, and a step is held back until every node
//! has reported all that can have come before it.

use std::collections::{BTreeMap, VecDeque};

use super::TraceStep;

/// Consecutive steps of one node, with times on its clock.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// The position of the first step.
    pub first: u64,
    /// Steps before the first one that were overwritten unread.
    pub missed: u64,
    /// The steps.
    pub steps: Vec<TraceStep>,
    /// Whether the node has further steps.
    pub has_more: bool,
    /// The time up to which the node has all its steps; `None` if no more will come.
    pub complete_us: Option<u64>,
}

/// The bounds on the microseconds that turn a time of a node into one of the reader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offset {
    least: i64,
    most: i64,
}

impl Offset {
    /// The offset of a node whose clock showed `theirs_us` between two times of the reader.
    #[must_use]
    pub fn measured(asked_us: u64, theirs_us: u64, answered_us: u64) -> Self {
        let from_theirs = |own_us: u64| signed(own_us) - signed(theirs_us);
        Self { least: from_theirs(asked_us), most: from_theirs(answered_us.max(asked_us)) }
    }

    /// Narrows the bounds by a measurement of `age_us` ago, unless a clock has been set since.
    #[must_use]
    pub fn narrowed(self, earlier: Self, age_us: u64) -> Self {
        // Clocks drift apart by less than 100 parts in a million.
        let drift = signed(age_us / 10_000 + 1);
        let (least, most) = (self.least.max(earlier.least - drift), self.most.min(earlier.most + drift));
        if least <= most { Self { least, most } } else { self }
    }

    fn middle(self) -> i64 {
        self.least.midpoint(self.most)
    }
}

/// Converts a time, with room for sums of a few.
fn signed(us: u64) -> i64 {
    us.min(1 << 60) as i64
}

/// Takes up to `limit` steps out of the pages, in order and with the reader's times. Each page's `first` moves on.
pub fn merge(pages: &mut [(Page, Offset)], limit: usize) -> Vec<TraceStep> {
    let mut steps = merge_once(pages, limit);
    if steps.is_empty() && pages.iter().any(|(page, _)| page.has_more) {
        // Whole pages lie within the uncertainty of the clocks, and waiting would not change that.
        for (_, offset) in pages.iter_mut() {
            *offset = Offset { least: offset.middle(), most: offset.middle() };
        }
        steps = merge_once(pages, limit);
    }
    steps
}

fn merge_once(pages: &mut [(Page, Offset)], limit: usize) -> Vec<TraceStep> {
    let known_until = |(page, offset): &(Page, Offset)| {
        let last = page.steps.last().filter(|_| page.has_more).map(|step| step.time_us);
        last.or(page.complete_us).map_or(i64::MAX, |us| signed(us) + offset.least)
    };
    let bounds: Vec<i64> = pages.iter().map(known_until).collect();
    let mut queues: Vec<Queue> = pages.iter_mut().map(|(page, offset)| Queue::new(page, *offset)).collect();
    let mut merged: Vec<TraceStep> = Vec::new();
    while merged.len() < limit {
        let heads = queues.iter().enumerate().filter_map(|(node, queue)| Some((queue.head_time()?, node)));
        let Some((time, mut node)) = heads.min() else { break };
        let latest = time - queues[node].offset.middle() + queues[node].offset.most;
        if bounds.iter().enumerate().any(|(other, bound)| other != node && *bound < latest) {
            break;
        }
        // Causes form no cycle, but wrong data from a peer must not make this loop endless.
        for _ in 0..queues.len() {
            let cause =
                (0..queues.len()).find(|other| *other != node && queues[*other].has_cause_for(&queues[node]));
            let Some(cause) = cause else { break };
            node = cause;
        }
        let Some(mut step) = queues[node].pop() else { break };
        let own_us = u64::try_from(signed(step.time_us) + queues[node].offset.middle()).unwrap_or_default();
        step.time_us = own_us.max(merged.last().map_or(0, |last| last.time_us));
        pages[node].0.first = pages[node].0.first.saturating_add(1);
        merged.push(step);
    }
    for ((page, _), queue) in pages.iter_mut().zip(queues) {
        page.steps = queue.steps.into();
    }
    merged
}

/// The link between a step at one node and its effect at another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    /// A message goes to the node with this name.
    Message(String, String),
    /// A copy moves with its session.
    Copy(String),
    /// A client's CONNECT ends its connection at another node.
    Takeover(String),
}

impl Link {
    fn caused_by(step: &TraceStep) -> Option<Self> {
        match (&*step.kind, step.packet.as_deref()) {
            ("forwarded" | "spooled", _) => Some(Self::Message(step.message.clone()?, step.peer.clone()?)),
            ("moved", _) => step.message.clone().map(Self::Copy),
            ("packet_in", Some("CONNECT")) => step.client.clone().map(Self::Takeover),
            _ => None,
        }
    }

    fn leading_to(step: &TraceStep) -> Option<Self> {
        match &*step.kind {
            "received" => Some(Self::Message(step.message.clone()?, step.node.clone())),
            "arrived" => step.message.clone().map(Self::Copy),
            "packet_out" | "closed" if step.detail.contains("SessionTakenOver") => {
                step.client.clone().map(Self::Takeover)
            }
            _ => None,
        }
    }
}

/// The steps of one node that are not merged yet.
struct Queue {
    steps: VecDeque<TraceStep>,
    offset: Offset,
    /// The times of the steps that have effects elsewhere, oldest first.
    causes: BTreeMap<Link, VecDeque<u64>>,
}

impl Queue {
    fn new(page: &mut Page, offset: Offset) -> Self {
        let mut causes: BTreeMap<Link, VecDeque<u64>> = BTreeMap::new();
        for step in &page.steps {
            Link::caused_by(step)
                .into_iter()
                .for_each(|link| causes.entry(link).or_default().push_back(step.time_us));
        }
        Self { steps: std::mem::take(&mut page.steps).into(), offset, causes }
    }

    fn head_time(&self) -> Option<i64> {
        self.steps.front().map(|step| signed(step.time_us) + self.offset.middle())
    }

    /// Whether this node has yet to show the cause of the other node's next step.
    fn has_cause_for(&self, other: &Self) -> bool {
        let Some((effect, link)) = other.steps.front().and_then(|step| Some((step, Link::leading_to(step)?)))
        else {
            return false;
        };
        // Sessions move again and again, so a step that is surely later is the cause of another move.
        let may_be_earlier =
            |at: &u64| signed(*at) + self.offset.least <= signed(effect.time_us) + other.offset.most;
        let cause = self.causes.get(&link).and_then(VecDeque::front);
        cause.is_some_and(|at| matches!(link, Link::Message(..)) || may_be_earlier(at))
    }

    fn pop(&mut self) -> Option<TraceStep> {
        let step = self.steps.pop_front()?;
        Link::caused_by(&step).and_then(|link| self.causes.get_mut(&link)?.pop_front());
        Some(step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of an ended trace, with steps of one message on its way to the node `b`.
    fn page(node: &str, steps: &[(u64, &'static str)]) -> Page {
        let step = |&(time_us, kind): &(u64, &'static str)| TraceStep {
            time_us,
            node: node.to_owned(),
            message: Some("m".to_owned()),
            peer: Some("b".to_owned()),
            ..TraceStep::new(kind, "")
        };
        Page { steps: steps.iter().map(step).collect(), ..Page::default() }
    }

    fn kinds(pages: &mut [(Page, Offset)]) -> String {
        let steps = merge(pages, 100);
        assert!(steps.is_sorted_by_key(|step| step.time_us));
        steps.iter().map(|step| &*step.kind).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_cause_comes_first_although_the_clocks_say_otherwise() {
        let a = page("a", &[(5_000, "accepted"), (5_100, "forwarded"), (9_000, "packet_out")]);
        let b = page("b", &[(100, "received"), (200, "sent")]);
        let mut pages = [(b, Offset::measured(9_000, 6_000, 12_000)), (a, Offset::default())];
        assert_eq!(kinds(&mut pages), "accepted forwarded received sent packet_out");
        assert_eq!((pages[0].0.first, pages[1].0.first), (2, 3));
    }

    #[test]
    fn a_step_waits_until_every_node_has_reported_its_time() {
        let a = Page { complete_us: Some(150), ..page("a", &[]) };
        let mut pages =
            [(a, Offset::default()), (page("b", &[(100, "queued"), (200, "sent")]), Offset::default())];
        assert_eq!(kinds(&mut pages), "queued");
        pages[0].0.complete_us = None;
        assert_eq!(kinds(&mut pages), "sent");
    }

    #[test]
    fn full_pages_within_the_uncertainty_still_move_on() {
        let full =
            |node| (Page { has_more: true, ..page(node, &[(100, "sent")]) }, Offset::measured(0, 500, 1_000));
        assert_eq!(kinds(&mut [full("a"), full("b")]), "sent sent");
    }

    #[test]
    fn measurements_narrow_the_offset_until_a_clock_is_set() {
        let (first, second) = (Offset::measured(1_000, 0, 1_100), Offset::measured(1_050, 0, 9_000));
        assert_eq!(second.narrowed(first, 0), Offset { least: 1_050, most: 1_101 });
        let set = Offset::measured(50_000, 0, 50_100);
        assert_eq!(set.narrowed(first, 0), set);
    }
}
