use Step::{
    Accepted, Acknowledged, Arrived, Delayed, Doubled, Forwarded, LinkFull, Moved, NotAuthorized, QueueFull,
    Queued, Received, Returned, Sent, SentAgain, SentAtMostOnce, SessionEnded, SpoolTooOld, Spooled, Stored,
};

use super::*;
use crate::black_box::records::{LinkLoss, Renaming, TimedStep};

const TAG: Tag = Tag::from_bits(1);
/// The time of the first step of each case.
const START_US: u64 = 100;

/// The nodes `a` and `b`, with records since the time 0.
fn nodes() -> Vec<NodeRecords> {
    let node = |name: &str| NodeRecords {
        node: name.to_owned(),
        node_id: name.to_owned(),
        since_us: Some(0),
        ..NodeRecords::default()
    };
    vec![node("a"), node("b")]
}

fn message(id: Tag, step: Step, at_us: u64) -> MessageRecord {
    let (step, topic) = (TimedStep { step, at_us }, "t".to_owned());
    MessageRecord { id, step, topic, publisher: None, qos: 1, retain: false, size: 0, payload: None }
}

fn copy(id: Tag, to: &str, step: Step, at_us: u64) -> CopyRecord {
    CopyRecord { id, to: to.to_owned(), steps: vec![TimedStep { step, at_us }] }
}

fn judge(nodes: &[NodeRecords], tag: Tag) -> MessageVerdict {
    Trails::new(nodes, &BTreeMap::new()).verdict(tag).unwrap()
}

#[test]
fn a_copy_has_the_state_of_its_steps_at_all_nodes() {
    let check = |steps: &[(usize, Step)], state: CopyState, reason: Option<&str>, was_sent: bool| {
        let mut nodes = nodes();
        for ((node, step), at_us) in steps.iter().zip(START_US..) {
            nodes[*node].clients.push(copy(TAG, "c", *step, at_us));
        }
        let verdict = judge(&nodes, TAG).subscribers.remove(0);
        assert_eq!((verdict.state, verdict.reason, verdict.was_sent), (state, reason, was_sent), "{steps:?}");
    };
    check(&[(0, SentAtMostOnce)], CopyState::Sent, None, true);
    check(&[(0, Queued)], CopyState::Waiting, Some("queued"), false);
    check(&[(0, Queued), (0, Sent)], CopyState::Waiting, Some("unacknowledged"), true);
    check(&[(0, Sent), (0, Acknowledged)], CopyState::Delivered, None, true);
    check(&[(0, Sent), (0, Step::Rejected)], CopyState::Delivered, Some("rejected"), true);
    check(&[(0, Queued), (0, QueueFull)], CopyState::Dropped, Some("queue_full"), false);
    check(&[(0, Sent), (0, SessionEnded)], CopyState::Dropped, Some("session_ended"), true);
    check(&[(0, Queued), (0, Returned)], CopyState::PassedOn, None, false);
    check(&[(0, Queued), (1, Arrived), (0, Moved)], CopyState::Waiting, Some("queued"), false);
    check(
        &[(0, Queued), (1, Arrived), (1, QueueFull), (0, Moved)],
        CopyState::Dropped,
        Some("queue_full"),
        false,
    );
    check(&[(0, Queued), (0, Arrived), (0, Moved)], CopyState::Waiting, Some("queued"), false);
    check(&[(0, Queued), (0, Moved)], CopyState::Unknown, Some("moved"), false);
    check(&[(0, Queued), (0, Doubled)], CopyState::Unknown, Some("doubled"), false);
    check(
        &[(0, Sent), (1, Arrived), (0, Moved), (1, SentAgain), (1, Acknowledged)],
        CopyState::Delivered,
        None,
        true,
    );
    check(&[(0, QueueFull), (1, Sent), (1, Acknowledged)], CopyState::Delivered, None, true);
    check(&[(1, Arrived), (1, SessionEnded)], CopyState::Dropped, Some("session_ended"), true);
}

#[test]
fn a_node_without_a_receipt_is_judged_only_if_its_records_cover_the_time() {
    let check = |steps: &[Step], since_us, is_lost: bool, expected: (NodeState, &str, bool)| {
        let mut nodes = nodes();
        nodes[0].messages.push(message(TAG, Accepted, START_US));
        nodes[0].peers.extend(steps.iter().zip(START_US..).map(|(step, at_us)| copy(TAG, "b", *step, at_us)));
        let loss = |at_us| LinkLoss { peer: "b".to_owned(), at_us };
        nodes[0].link_losses.extend([loss(START_US - 1)].into_iter().chain(is_lost.then(|| loss(200))));
        nodes[1].since_us = since_us;
        let verdict = judge(&nodes, TAG);
        let (state, reason) = (verdict.nodes[1].state, verdict.nodes[1].reason.unwrap());
        assert_eq!((state, reason, verdict.complete), expected, "{steps:?}");
    };
    check(&[Forwarded], Some(0), false, (NodeState::Waiting, "forwarded", true));
    check(&[Forwarded], Some(0), true, (NodeState::Dropped, "peer_down", true));
    check(&[Forwarded], Some(150), true, (NodeState::Unknown, "forwarded", false));
    check(&[Forwarded], None, false, (NodeState::Unknown, "forwarded", false));
    check(&[Forwarded, LinkFull], None, false, (NodeState::Dropped, "link_full", true));
    check(&[Spooled], None, true, (NodeState::Waiting, "spooled", false));
    check(&[Spooled, Stored], Some(150), false, (NodeState::Unknown, "stored", false));
    check(&[Spooled, SpoolTooOld], Some(0), false, (NodeState::Dropped, "spool_too_old", true));
}

#[test]
fn a_renamed_message_has_one_answer_under_each_tag() {
    let (mut nodes, renamed) = (nodes(), Tag::from_bits(2));
    nodes[0].messages.push(message(TAG, Accepted, START_US));
    nodes[0].renamings.push(Renaming { from: TAG, to: renamed });
    nodes[1].messages.push(message(renamed, Received, 101));
    nodes[1].clients.push(copy(renamed, "member", SentAtMostOnce, 102));
    for tag in [TAG, renamed] {
        let verdict = judge(&nodes, tag);
        assert_eq!((verdict.id, verdict.sentence.as_str()), (TAG, "1 subscriber: 1 sent at QoS 0."));
    }
}

#[test]
fn the_sentence_names_the_end_of_a_message_without_copies() {
    let check = |steps: &[Step], expected: &str| {
        let mut nodes = nodes();
        nodes[0]
            .messages
            .extend(steps.iter().zip(START_US..).map(|(step, at_us)| message(TAG, *step, at_us)));
        assert_eq!(judge(&nodes, TAG).sentence, expected);
    };
    check(&[Accepted], "No subscription matched.");
    check(&[Received], "No subscriber is known to have it. Some records are missing.");
    check(&[Delayed], "The message is delayed.");
    check(&[Delayed, Accepted], "No subscription matched.");
    check(&[NotAuthorized], "The message was not published: the ACL denies it (not_authorized).");
}
