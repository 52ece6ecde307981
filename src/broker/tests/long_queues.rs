//! Queues beyond their automatic limits, and queues that never drop.

use flockmq_mqtt::codec::Qos;

use super::*;

fn subscribe_and_leave(node: &Node, client_id: &str, filter: &str) {
    let peer = node.accept(&resuming(client_id, 3_600));
    assert_eq!(peer.subscribe(filter, Qos::AtLeastOnce), "GrantedQos1");
    peer.disconnect();
}

fn queued(node: &Node, client_id: &str) -> usize {
    node.broker.clients().get(client_id).unwrap().with_state(|state| state.session.queued().0)
}

#[test]
fn abandoned_queue_takes_the_shared_excess_but_not_the_room_of_other_queues() {
    let mut settings = Settings::default();
    settings.sessions.overflow_bytes_max = 100_000;
    let limits = session::Settings { queue_len_max: 10, queue_overflow_len: 1_000, ..Default::default() };
    let node = Node::with(settings, limits);
    node.advance(secs(1));
    subscribe_and_leave(&node, "abandoned", "a");
    subscribe_and_leave(&node, "asleep", "b");
    let (publisher, payload) = (node.client("publisher"), "x".repeat(1_000));
    let publish =
        |topic, count| (0..count).for_each(|_| _ = publisher.publish(topic, &payload, Qos::AtLeastOnce));

    publish("a", 50);
    assert_eq!((queued(&node, "abandoned"), node.dropped_in_all()), (50, 0));
    publish("a", 150);
    let kept = queued(&node, "abandoned");
    assert!((90..=110).contains(&kept), "{kept} messages");
    node.advance(secs(1));
    assert_eq!(node.broker.admin().backlogs.overflow_percent(), Some(100));
    publish("b", 20);
    assert_eq!(queued(&node, "asleep"), 10);
    assert_eq!(node.dropped(DropReason::QueueFull), (200 - kept + 10) as u64);

    node.client("abandoned");
    publish("b", 20);
    assert_eq!(queued(&node, "asleep"), 30, "a clean start has freed the excess");
}

#[test]
fn shared_subscription_that_never_drops_fills_every_member_and_then_refuses() {
    let limits = session::Settings { queue_len_max: 3, queue_never_drops: true, ..Default::default() };
    let node = Node::with(Settings::default(), limits);
    let members = ["first", "second"];
    members.into_iter().for_each(|id| subscribe_and_leave(&node, id, "$share/g/t"));
    let publisher = node.client("publisher");
    let answers: Vec<String> = (0..7).map(|_| publisher.publish("t", "job", Qos::AtLeastOnce)).collect();
    assert_eq!(answers, [vec!["Success"; 6], vec!["QuotaExceeded"]].concat());
    assert_eq!(members.map(|id| queued(&node, id)), [3, 3]);
}
