//! `$delayed/{seconds}/{topic}` and `$exclusive/{filter}` in a flock.

use std::time::Duration;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::wire;

/// The accepting node stores a delayed message and later publishes it to all nodes.
#[test]
fn a_delayed_message_reaches_subscribers_of_every_node() {
    let flock = Flock::start(2);
    let mut subscribers = [0, 1].map(|n| {
        let mut client =
            Client::connect(flock.nodes[n].mqtt(), &Options::new(Version::V5, &format!("sub{n}")));
        client.subscribe("later", 1);
        client
    });
    let mut publisher = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V311, "pub"));
    publisher.publish("$delayed/1/later", b"x", 1);
    publisher.disconnect();
    for client in &mut subscribers {
        let message = client.expect_message();
        assert_eq!((message.topic.as_str(), &*message.payload, message.qos), ("later", &b"x"[..], 1));
    }
}

/// A node without a data directory logs the number of delayed messages lost at shutdown. With a data
/// directory they persist.
#[test]
fn a_node_that_stops_says_how_many_delayed_messages_it_loses() {
    for in_memory in [true, false] {
        let mut flock = Flock::start_with(1, |_, spec| spec.in_memory = in_memory);
        let mut publisher = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "pub"));
        for _ in 0..3 {
            publisher.publish("$delayed/3600/later", b"x", 1);
        }
        assert_eq!(flock.nodes[0].metric("flockmq_delayed"), 3.0);
        let node = &mut flock.nodes[0];
        node.terminate();
        assert!(node.wait_exit().success());
        let log = node.log();
        let says_it =
            log.lines().any(|line| line.contains("delayed messages are lost") && line.contains('3'));
        assert_eq!(says_it, in_memory, "{log}");
        node.restart();
        node.wait_ready();
        assert_eq!(node.metric("flockmq_delayed"), if in_memory { 0.0 } else { 3.0 });
    }
}

/// Nodes do not know each other's exclusive subscriptions, so a clustered node refuses them with 0x8F.
#[test]
fn exclusive_subscriptions_are_refused_in_a_flock() {
    let flock = Flock::start(2);
    let mut client = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "client"));
    client.send(&wire::subscribe(Version::V5, 7, "$exclusive/a", 0));
    let suback = client.next_packet(Duration::from_secs(20)).expect("an answer");
    assert_eq!((suback.kind(), suback.body.last()), (wire::SUBACK, Some(&0x8F)));
}
