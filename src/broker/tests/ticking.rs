//! Large amounts of due work are done in batches, so that clients are served in between.

use flockmq_mqtt::codec::{Publish, PublishProperties, Qos};

use super::*;

/// Advances the clock by `time` and returns the number of ticks needed to finish the due work.
fn ticks(node: &Node, time: Duration) -> usize {
    node.clock.0.set(node.clock.now() + time);
    1 + std::iter::from_fn(|| node.broker.on_tick(node.clock.now()).then_some(())).count()
}

#[test]
fn retained_message_expiry_is_processed_in_batches() {
    let node = Node::new();
    let publisher = node.client("publisher");
    for number in 0..5_000 {
        let properties = PublishProperties { message_expiry: Some(10), ..PublishProperties::default() };
        let topic = format!("t/{number}");
        publisher.publish_with(Publish { retain: true, properties, ..Publish::new(&topic, b"x") });
    }
    assert_eq!(ticks(&node, secs(9)), 1);
    assert_eq!(crate::BrokerMetrics::new(&node.metrics).retained.get(), 5_000);
    let parts = ticks(&node, secs(1));
    assert!((3..50).contains(&parts), "{parts}");
    assert_eq!(crate::BrokerMetrics::new(&node.metrics).retained.get(), 0);
}

#[test]
fn session_expiry_is_processed_in_batches() {
    let node = Node::new();
    for number in 0..300 {
        let peer = node.durable(&format!("client {number}"));
        for filter in 0..50 {
            peer.subscribe(&format!("t/{filter}"), Qos::AtLeastOnce);
        }
        peer.lose_connection();
    }
    assert_eq!(ticks(&node, secs(3_599)), 1);
    assert_eq!(node.gauges(), [0, 300, 15_000]);
    let parts = ticks(&node, secs(1));
    assert!((3..100).contains(&parts), "{parts}");
    assert_eq!(node.gauges(), [0, 0, 0]);
}

#[test]
fn the_subscriptions_of_a_large_session_are_removed_in_batches() {
    let node = Node::new();
    let gateway = node.client("gateway");
    for filter in 0..1_000 {
        gateway.subscribe(&format!("t/{filter}"), Qos::AtLeastOnce);
    }
    gateway.lose_connection();
    assert_eq!(node.gauges(), [0, 0, 1_000]);
    let successor = node.client("gateway");
    successor.subscribe("t/0", Qos::AtLeastOnce);
    assert_eq!(node.gauges(), [1, 1, 1_000], "a new subscription replaces a leftover");
    assert_eq!(ticks(&node, secs(1)), 4);
    assert_eq!(node.gauges(), [1, 1, 1]);
}
