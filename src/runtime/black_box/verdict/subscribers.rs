//! The state of one subscriber's copy, from its steps at all nodes.

use std::collections::BTreeMap;

use flockmq_mqtt::sorting::SortCold as _;
use serde::Serialize;
use utoipa::ToSchema;

use super::millis;
use crate::black_box::Step;
use crate::black_box::records::{CopyRecord, NodeRecords, TimedStep};

/// The state of a delivery, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// Dropped for a reason.
    Dropped,
    /// Moved to a node or session without a record of it.
    Unknown,
    /// Queued or unacknowledged.
    Waiting,
    /// Passed on to another member of a shared subscription.
    PassedOn,
    /// Handed to the connection at QoS 0, which has no acknowledgement.
    Sent,
    /// Acknowledged by the client.
    Delivered,
}

/// The fate of a message for one subscriber.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct SubscriberVerdict {
    /// The Client Identifier; the filter of a shared subscription if no member got the message.
    pub client: String,
    /// The node of the deciding step.
    pub node: String,
    /// That node's id.
    pub node_id: String,
    /// The state.
    pub state: CopyState,
    /// `queued` or `unacknowledged` for a pending delivery; the reason of a drop; `rejected` for an acknowledgement with an
    /// error code; otherwise null.
    pub reason: Option<&'static str>,
    /// Whether the delivery may have reached the client.
    pub was_sent: bool,
    /// The time of the deciding step, in milliseconds since 1970.
    pub at_ms: f64,
    /// The state and its reason as a phrase.
    pub text: String,
    /// All steps in order.
    pub steps: Vec<CopyStep>,
}

/// One step of a delivery.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct CopyStep {
    /// The node's name.
    pub node: String,
    /// The name of the step.
    pub step: &'static str,
    /// Milliseconds since 1970.
    pub at_ms: f64,
}

type Placed<'a> = (&'a NodeRecords, TimedStep);

pub(super) fn verdict(client: &str, copies: &[(&NodeRecords, &CopyRecord)]) -> Option<SubscriberVerdict> {
    let mut steps: Vec<Placed<'_>> =
        copies.iter().flat_map(|(node, copy)| copy.steps.iter().map(|step| (*node, *step))).collect();
    steps.sort_cold_by_key(|(_, step)| step.at_us);
    let count = |wanted: Step| steps.iter().filter(|(_, it)| it.step == wanted).count();
    let (moves, arrivals) = (count(Step::Moved), count(Step::Arrived));
    let sends = count(Step::Sent) + count(Step::SentAgain) + count(Step::SentAtMostOnce);
    // A copy that arrived without having left a recorded node may have been sent there.
    let was_sent = 0 < sends || moves < arrivals;
    let (state, (node, TimedStep { step, at_us })) = decide(&steps, arrivals < moves)?;
    let (reason, text) = match (state, step) {
        (CopyState::Waiting, Step::Sent | Step::SentAgain) => {
            (Some("unacknowledged"), "sent, and not acknowledged yet".to_owned())
        }
        (CopyState::Waiting, _) => (Some("queued"), "queued in the session".to_owned()),
        (CopyState::Dropped, _) if 0 < sends => {
            (Some(step.name()), format!("sent and never acknowledged; {}", step.text()))
        }
        (CopyState::Dropped, _) | (_, Step::Rejected) => (Some(step.name()), step.text().to_owned()),
        (CopyState::Unknown, _) => (Some(step.name()), format!("{}; no later step is recorded", step.text())),
        _ => (None, step.text().to_owned()),
    };
    let show = |(node, it): &Placed<'_>| CopyStep {
        node: node.node.clone(),
        step: it.step.name(),
        at_ms: millis(it.at_us),
    };
    Some(SubscriberVerdict {
        client: client.to_owned(),
        node: node.node.clone(),
        node_id: node.node_id.clone(),
        state,
        reason,
        was_sent: was_sent || state == CopyState::Delivered,
        at_ms: millis(at_us),
        text,
        steps: steps.iter().map(show).collect(),
    })
}

/// Finds the state and the step that shows it. `is_astray` says that more copies have moved than arrived.
fn decide<'a>(steps: &[Placed<'a>], is_astray: bool) -> Option<(CopyState, Placed<'a>)> {
    let first = |wanted: Step| steps.iter().find(|(_, it)| it.step == wanted).copied();
    let last = *steps.last()?;
    let dropped = steps.iter().rfind(|(_, it)| it.step.is_drop() && it.step != Step::Doubled).copied();
    let candidates = [
        (CopyState::Delivered, first(Step::Acknowledged)),
        (CopyState::Delivered, first(Step::Rejected)),
        (CopyState::Sent, first(Step::SentAtMostOnce)),
        (CopyState::Waiting, held(steps)),
        (CopyState::Unknown, Some(last).filter(|(_, it)| is_astray && it.step == Step::Moved)),
        (CopyState::Dropped, dropped),
        (CopyState::PassedOn, first(Step::Returned)),
        (CopyState::Unknown, Some(last)),
    ];
    candidates.into_iter().find_map(|(state, step)| Some((state, step?)))
}

/// The latest step of a copy that a node still holds. A node can hold two copies for a moment, when a session leaves
/// and returns, so copies are counted.
fn held<'a>(steps: &[Placed<'a>]) -> Option<Placed<'a>> {
    let mut nodes: BTreeMap<&str, (usize, Placed<'a>)> = BTreeMap::new();
    for &(node, timed) in steps {
        let (copies, latest) = nodes.entry(&node.node_id).or_insert((0, (node, timed)));
        match timed.step {
            Step::Queued | Step::Arrived => (*copies, *latest) = (*copies + 1, (node, timed)),
            Step::Sent | Step::SentAgain => (*copies, *latest) = ((*copies).max(1), (node, timed)),
            _ => *copies = copies.saturating_sub(1),
        }
    }
    let held = nodes.into_values().filter(|(copies, _)| 0 < *copies);
    held.map(|(_, latest)| latest).max_by_key(|(_, step)| step.at_us)
}
