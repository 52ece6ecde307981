//! Joins the records of all nodes into one answer for each message.
//!
//! The answer claims only what a record shows. A node that has restarted, or does not answer, makes it incomplete.

mod nodes;
mod subscribers;

use std::collections::{BTreeMap, BTreeSet};

use flockmq_mqtt::sorting::SortCold as _;
pub use nodes::{NodeState, NodeVerdict};
use serde::Serialize;
pub use subscribers::{CopyState, CopyStep, SubscriberVerdict};
use utoipa::ToSchema;

use super::records::{CopyRecord, MessageRecord, NodeRecords};
use super::{Step, Tag};

/// The subscribers that one answer lists.
const SUBSCRIBERS_MAX: usize = 1_000;

/// The fate of one message in the whole cluster.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct MessageVerdict {
    /// The id for `flockmq why`.
    #[schema(value_type = String)]
    pub id: Tag,
    /// The time of its earliest record, in milliseconds since 1970.
    pub at_ms: Option<f64>,
    /// The node that accepted it; null if that node has no record any more.
    pub node: Option<String>,
    /// The Topic Name; null, like the next fields, if only later steps are still recorded.
    pub topic: Option<String>,
    /// The publisher's Client Identifier.
    pub publisher: Option<String>,
    /// The publisher's QoS.
    pub qos: Option<u8>,
    /// The RETAIN flag.
    pub retain: Option<bool>,
    /// The size of the payload.
    pub size: Option<u32>,
    /// The first bytes of the payload as text; null for callers who may not see payloads.
    pub payload: Option<String>,
    /// The response in one or two sentences.
    pub sentence: String,
    /// The reason for which the message was not published.
    pub refused: Option<&'static str>,
    /// The subscribers by state, including those that are not listed.
    pub counts: CopyCounts,
    /// Whether every node on its way still has its records. Otherwise other clients may have it, or may have lost it.
    pub complete: bool,
    /// Whether subscribers are left out because there are too many.
    pub truncated: bool,
    /// The nodes on its way.
    pub nodes: Vec<NodeVerdict>,
    /// The subscribers, those that lack it first.
    pub subscribers: Vec<SubscriberVerdict>,
}

/// The number of subscribers in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct CopyCounts {
    /// Acknowledged.
    pub delivered: usize,
    /// Handed to the connection at QoS 0.
    pub sent: usize,
    /// Queued or unacknowledged.
    pub waiting: usize,
    /// Dropped for a reason.
    pub dropped: usize,
    /// Passed on to another member of a shared subscription.
    pub passed_on: usize,
    /// Moved to a node without a record of it.
    pub unknown: usize,
}

/// The records of one message under all its tags, each with its node.
#[derive(Default)]
struct Trail<'a> {
    messages: Vec<(&'a NodeRecords, &'a MessageRecord)>,
    clients: BTreeMap<&'a str, Vec<(&'a NodeRecords, &'a CopyRecord)>>,
    peers: BTreeMap<&'a str, Vec<(&'a NodeRecords, &'a CopyRecord)>>,
}

/// The records of all nodes that have answered, by message.
pub struct Trails<'a> {
    nodes: &'a [NodeRecords],
    /// The names of all known nodes by id, including those that have not answered.
    names: &'a BTreeMap<String, String>,
    earlier: BTreeMap<Tag, Tag>,
    trails: BTreeMap<Tag, Trail<'a>>,
}

impl<'a> Trails<'a> {
    /// Sorts the records by message.
    #[must_use]
    pub fn new(nodes: &'a [NodeRecords], names: &'a BTreeMap<String, String>) -> Self {
        let earlier = nodes.iter().flat_map(|node| &node.renamings).map(|it| (it.to, it.from)).collect();
        let mut all = Self { nodes, names, earlier, trails: BTreeMap::new() };
        for node in nodes {
            for record in &node.messages {
                all.trail(record.id).messages.push((node, record));
            }
            for copy in &node.clients {
                all.trail(copy.id).clients.entry(&copy.to).or_default().push((node, copy));
            }
            for copy in &node.peers {
                all.trail(copy.id).peers.entry(&copy.to).or_default().push((node, copy));
            }
        }
        all.trails.values_mut().for_each(|trail| trail.messages.sort_cold_by_key(|(_, it)| it.step.at_us));
        all
    }

    fn trail(&mut self, tag: Tag) -> &mut Trail<'a> {
        self.trails.entry(self.first_tag(tag)).or_default()
    }

    /// The tag under which a message was first recorded.
    #[must_use]
    pub fn first_tag(&self, tag: Tag) -> Tag {
        let chain = std::iter::successors(Some(tag), |tag| self.earlier.get(tag).copied());
        chain.take(self.earlier.len() + 1).last().unwrap_or(tag)
    }

    /// The time and tag of each record of the message itself, or of its copies for a client.
    #[must_use]
    pub fn positions(&self, tag: Tag, client: Option<&str>) -> BTreeSet<(u64, Tag)> {
        let Some(trail) = self.trails.get(&self.first_tag(tag)) else { return BTreeSet::new() };
        let Some(client) = client else {
            return trail.messages.iter().map(|(_, it)| (it.step.at_us, it.id)).collect();
        };
        let copies = trail.clients.get(client).into_iter().flatten();
        copies.flat_map(|(_, copy)| copy.steps.iter().map(|step| (step.at_us, copy.id))).collect()
    }

    /// The fate of a message; `None` if no node has a record of it.
    #[must_use]
    pub fn verdict(&self, tag: Tag) -> Option<MessageVerdict> {
        let id = self.first_tag(tag);
        let trail = self.trails.get(&id)?;
        let origin = trail.messages.iter().find(|(_, it)| it.step.step != Step::Received);
        let first = origin.or(trail.messages.first()).map(|(_, record)| *record);
        let last_at_origin = trail.messages.iter().rfind(|(_, it)| it.step.step != Step::Received);
        let end = last_at_origin.map(|(_, it)| it.step.step).filter(|step| *step != Step::Accepted);
        let (nodes, are_covered) = nodes::verdicts(trail, self.nodes, self.names);
        let mut subscribers: Vec<_> = trail
            .clients
            .iter()
            .filter_map(|(client, copies)| subscribers::verdict(client, copies))
            .collect();
        let counts = CopyCounts::of(&subscribers);
        let is_cut = self.nodes.iter().any(|node| node.truncated);
        let complete = origin.is_some() && are_covered && !is_cut && counts.unknown == 0;
        let truncated = is_cut || SUBSCRIBERS_MAX < subscribers.len();
        subscribers.sort_cold_by_key(|subscriber| subscriber.state);
        subscribers.truncate(SUBSCRIBERS_MAX);
        Some(MessageVerdict {
            id,
            at_ms: first.map(|it| millis(it.step.at_us)),
            node: origin.map(|(node, _)| node.node.clone()),
            topic: first.map(|it| it.topic.clone()),
            publisher: first.and_then(|it| it.publisher.clone()),
            qos: first.map(|it| it.qos),
            retain: first.map(|it| it.retain),
            size: first.map(|it| it.size),
            payload: first.and_then(|it| it.payload.clone()),
            sentence: sentence(end, counts, &nodes, complete),
            refused: end.filter(|step| step.is_drop()).map(Step::name),
            counts,
            complete,
            truncated,
            nodes,
            subscribers,
        })
    }
}

impl CopyCounts {
    fn of(subscribers: &[SubscriberVerdict]) -> Self {
        let count = |state| subscribers.iter().filter(|it| it.state == state).count();
        Self {
            delivered: count(CopyState::Delivered),
            sent: count(CopyState::Sent),
            waiting: count(CopyState::Waiting),
            dropped: count(CopyState::Dropped),
            passed_on: count(CopyState::PassedOn),
            unknown: count(CopyState::Unknown),
        }
    }
}

/// `end` is the last step at the publisher's node if the message has not been published there.
fn sentence(end: Option<Step>, counts: CopyCounts, nodes: &[NodeVerdict], complete: bool) -> String {
    match end {
        Some(Step::Delayed) => return "The message is delayed.".to_owned(),
        Some(Step::Moved) => return "The delayed message was handed to another node by a drain.".to_owned(),
        Some(step) => return format!("The message was not published: {} ({}).", step.text(), step.name()),
        None => {}
    }
    let CopyCounts { delivered, sent, waiting, dropped, unknown, .. } = counts;
    let all = delivered + sent + waiting + dropped + unknown;
    let parts =
        [(delivered, "delivered"), (sent, "sent at QoS 0"), (waiting, "waiting"), (dropped, "dropped")];
    let parts = parts.into_iter().chain([(unknown, "unknown")]).filter(|(count, _)| 0 < *count);
    let parts: Vec<String> = parts.map(|(count, state)| format!("{count} {state}")).collect();
    let in_state = |state| -> Vec<&str> {
        nodes.iter().filter(|node| node.state == state).map(|node| node.node.as_str()).collect()
    };
    let (lost, awaited) = (in_state(NodeState::Dropped), in_state(NodeState::Waiting));
    let mut sentence = match all {
        0 if complete && lost.is_empty() && awaited.is_empty() => "No subscription matched.".to_owned(),
        0 => "No subscriber is known to have it.".to_owned(),
        1 => format!("1 subscriber: {}.", parts.join(", ")),
        _ => format!("{all} subscribers: {}.", parts.join(", ")),
    };
    for (nodes, words) in [(lost, "Dropped in transit to"), (awaited, "Still in transit to")] {
        if !nodes.is_empty() {
            sentence += &format!(" {words} {}.", nodes.join(", "));
        }
    }
    if !complete {
        sentence += " Some records are missing.";
    }
    sentence
}

fn millis(at_us: u64) -> f64 {
    at_us as f64 / 1_000.0
}

#[cfg(test)]
mod tests;
