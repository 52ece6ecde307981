//! The node's `$SYS` topics.

use flockmq_mqtt::codec::{Publish, Qos};

use super::*;
use crate::RetainedSettings;

/// Lets the interval pass and returns the value of one topic below `$SYS/broker/`, as a new subscriber gets it.
fn value(node: &Node, name: &str) -> Option<String> {
    node.advance(secs(10));
    let reader = node.client("reader");
    let topic = format!("$SYS/broker/{name}");
    reader.subscribe(&topic, Qos::AtMostOnce);
    let received = reader.received();
    reader.disconnect();
    let start = format!("PUBLISH {topic}:");
    received.iter().find_map(|packet| Some(packet.strip_prefix(&start)?.split(" q").next()?.to_owned()))
}

#[test]
fn sys_values_are_retained_for_new_subscribers() {
    let node = Node::new();
    node.advance(secs(1));
    let [fin, gus] = ["fin", "gus"].map(|client_id| node.client(client_id));
    fin.subscribe("t", Qos::AtMostOnce);
    gus.publish("t", "1", Qos::AtMostOnce);
    gus.publish("t", "2", Qos::AtMostOnce);
    for (name, expected) in [
        ("version", format!("flockmq {}", env!("CARGO_PKG_VERSION")).as_str()),
        ("clients/connected", "2"),
        ("clients/total", "2"),
        ("clients/disconnected", "0"),
        ("clients/active", "2"),
        ("clients/inactive", "0"),
        ("publish/bytes/received", "2"),
        ("subscriptions/count", "1"),
        ("publish/messages/received", "2"),
        ("publish/messages/dropped", "0"),
    ] {
        assert_eq!(value(&node, name).as_deref(), Some(expected), "{name}");
    }
    assert_eq!(value(&node, "uptime").as_deref(), Some("110 seconds"));
}

/// Queued, retained and delayed messages are counted until they are removed.
#[test]
fn sys_counts_queued_retained_and_delayed_messages() {
    let node = Node::new();
    node.advance(secs(1));
    let reader = node.durable("away");
    reader.subscribe("t", Qos::AtLeastOnce);
    reader.subscribe("$share/g/u", Qos::AtLeastOnce);
    reader.lose_connection();
    let publisher = node.client("publisher");
    for topic in ["t", "t", "u", "$delayed/60/t"] {
        publisher.publish(topic, "12345", Qos::AtLeastOnce);
    }
    publisher.publish_with(Publish { retain: true, ..Publish::new("r", b"12345") });
    for name in ["store/messages/count", "messages/stored"] {
        assert_eq!(value(&node, name).as_deref(), Some("5"), "{name}");
    }
    let bytes: usize = value(&node, "store/messages/bytes").unwrap().parse().unwrap();
    assert!((5 * 6..5_000).contains(&bytes), "{bytes}");
    assert_eq!(value(&node, "shared_subscriptions/count").as_deref(), Some("1"));
    assert_eq!(value(&node, "clients/expired").as_deref(), Some("0"));
    node.advance(secs(3_600));
    // The retained one is left.
    assert_eq!(value(&node, "store/messages/count").as_deref(), Some("1"));
    assert_eq!(value(&node, "shared_subscriptions/count").as_deref(), Some("0"));
    assert_eq!(value(&node, "clients/expired").as_deref(), Some("1"));
}

#[test]
fn sys_clients_maximum_survives_disconnects() {
    let node = Node::new();
    node.advance(secs(1));
    let clients = ["fin", "gus", "hal"].map(|client_id| node.client(client_id));
    assert_eq!(value(&node, "clients/maximum").as_deref(), Some("3"));
    clients.iter().for_each(Peer::disconnect);
    assert_eq!(value(&node, "clients/connected").as_deref(), Some("0"));
    assert_eq!(value(&node, "clients/maximum").as_deref(), Some("3"));
}

#[test]
fn sys_load_averages_are_per_minute() {
    let node = Node::new();
    node.advance(secs(1));
    let publisher = node.client("publisher");
    for _ in 0..100 {
        publisher.publish("t", "1", Qos::AtMostOnce);
    }
    // 100 in ten seconds are 600 a minute; the average over one minute has come 1 - exp(-1/6) of the way.
    assert_eq!(value(&node, "load/publish/received/1min").as_deref(), Some("92.11"));
}

#[test]
fn sys_value_is_republished_only_when_it_changes() {
    let node = Node::new();
    let peer = node.client("fin");
    peer.subscribe("$SYS/broker/clients/#", Qos::AtMostOnce);
    node.advance(secs(10));
    assert_ne!(peer.received(), [""; 0]);
    node.advance(secs(10));
    assert_eq!(peer.received(), [""; 0]);
    node.client("gus");
    node.advance(secs(10));
    let received = peer.received();
    assert!(received.contains(&"PUBLISH $SYS/broker/clients/connected:2 q0".to_owned()), "{received:?}");
}

#[test]
fn sys_interval_of_zero_disables_sys_topics() {
    let settings = Settings { sys_interval: Duration::ZERO, ..Settings::default() };
    let node = Node::with(settings, session::Settings::default());
    let peer = node.client("fin");
    peer.subscribe("$SYS/#", Qos::AtMostOnce);
    node.advance(secs(100));
    assert_eq!(peer.received(), [""; 0]);
}

#[test]
fn sys_values_do_not_count_against_retained_limits() {
    let settings = Settings {
        retained: RetainedSettings { messages_max: 2, ..RetainedSettings::default() },
        ..Settings::default()
    };
    let node = Node::with(settings, session::Settings::default());
    node.advance(secs(1));
    let publisher = node.client("publisher");
    let retain = |topic: &'static str| {
        publisher.publish_with(Publish { qos: Qos::AtLeastOnce, retain: true, ..Publish::new(topic, b"1") })
    };
    assert_eq!(retain("a"), "NoMatchingSubscribers");
    assert_eq!(retain("b"), "NoMatchingSubscribers");
    assert_eq!(retain("c"), "QuotaExceeded");
    node.advance(secs(10));
    assert_eq!(node.dropped(DropReason::RetainedFull), 1, "only the refused message");
    assert_eq!(value(&node, "retained messages/count").as_deref(), Some("2"));
}
