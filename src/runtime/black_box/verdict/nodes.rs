//! The way of a message from node to node.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use super::{Trail, millis};
use crate::black_box::Step;
use crate::black_box::records::{NodeRecords, TimedStep};

/// The state of a message with respect to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = MessageNodeState)]
pub enum NodeState {
    /// The node accepted it from its publisher.
    Accepted,
    /// The node did not publish it.
    Refused,
    /// The node received it from another node.
    Received,
    /// Another node keeps it for this one, or it is on the link.
    Waiting,
    /// The copy for this node went to another one.
    PassedOn,
    /// The copy for this node was dropped.
    Dropped,
    /// The node may have received it, and has no record.
    Unknown,
}

/// The fate of a message for one node.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct NodeVerdict {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: String,
    /// The state.
    pub state: NodeState,
    /// The name of the deciding step, unless the node has accepted or received the message.
    pub reason: Option<&'static str>,
    /// The time of the deciding step, in milliseconds since 1970.
    pub at_ms: f64,
    /// The state and its reason as a phrase.
    pub text: String,
}

/// Lists the nodes that have or should get the message. Also returns whether all of them have their records.
pub(super) fn verdicts(
    trail: &Trail<'_>,
    answered: &[NodeRecords],
    names: &BTreeMap<String, String>,
) -> (Vec<NodeVerdict>, bool) {
    let mut verdicts: Vec<NodeVerdict> = Vec::new();
    for (node, record) in &trail.messages {
        let TimedStep { step, at_us } = record.step;
        let state = match step {
            Step::Received => NodeState::Received,
            _ if step.is_drop() => NodeState::Refused,
            _ => NodeState::Accepted,
        };
        let verdict = NodeVerdict {
            node: node.node.clone(),
            node_id: node.node_id.clone(),
            state,
            reason: (!matches!(step, Step::Accepted | Step::Received)).then(|| step.name()),
            at_ms: millis(at_us),
            text: step.text().to_owned(),
        };
        match verdicts.iter_mut().find(|known| known.node_id == node.node_id) {
            Some(known) if step != Step::Received => *known = verdict,
            Some(_) => {}
            None => verdicts.push(verdict),
        }
    }
    let mut are_covered = true;
    for (peer, copies) in &trail.peers {
        let steps = copies.iter().flat_map(|(node, copy)| copy.steps.iter().map(|step| (*node, *step)));
        let since_us = steps.clone().map(|(_, step)| step.at_us).min();
        let Some((sender, last)) = steps.max_by_key(|(_, step)| step.at_us) else { continue };
        let records = answered.iter().find(|node| node.node_id == *peer);
        let is_covered = records.and_then(|node| node.since_us).is_some_and(|it| Some(it) <= since_us);
        are_covered &= is_covered || matches!(last.step, Step::LinkFull | Step::SpoolFull);
        if verdicts.iter().all(|known| known.node_id != *peer) {
            let name = names.get(*peer).map_or(*peer, String::as_str);
            verdicts.push(without_receipt(sender, (*peer, name), last, is_covered));
        }
    }
    (verdicts, are_covered)
}

/// The verdict for a node without a record of the message, from the last step at the sender. `is_covered` says that the
/// node would have a record if it had received the message.
fn without_receipt(
    sender: &NodeRecords,
    (id, name): (&str, &str),
    last: TimedStep,
    is_covered: bool,
) -> NodeVerdict {
    let loss = sender.link_losses.iter().find(|loss| loss.peer == id && last.at_us <= loss.at_us);
    let last = match loss {
        Some(loss) if is_covered && last.step == Step::Forwarded => {
            TimedStep { step: Step::PeerDown, at_us: loss.at_us }
        }
        _ => last,
    };
    let from = &sender.node;
    let (state, text) = match last.step {
        Step::Forwarded if is_covered => (NodeState::Waiting, format!("on the link from {from}")),
        Step::Forwarded => {
            (NodeState::Unknown, format!("{from} forwarded it, and {name} has no record of that time"))
        }
        Step::Stored => (NodeState::Unknown, format!("{name} stored it, and has no record of that time")),
        Step::Spooled => (NodeState::Waiting, format!("spooled on {from} until {name} has stored it")),
        step if step.is_drop() => (NodeState::Dropped, format!("dropped on {from}: {}", step.text())),
        step => (NodeState::PassedOn, step.text().to_owned()),
    };
    let (node, node_id) = (name.to_owned(), id.to_owned());
    NodeVerdict { node, node_id, state, reason: Some(last.step.name()), at_ms: millis(last.at_us), text }
}
