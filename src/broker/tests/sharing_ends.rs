//! Shared subscriptions when members leave: redispatch of in-flight and queued messages.

use flockmq_mqtt::codec::Qos;

use super::*;

/// Connects a persistent member of `$share/g/t` at QoS 2, with a Receive Maximum of `window`.
fn member(node: &Node, client_id: &str, window: u16) -> Peer {
    let receive_maximum = std::num::NonZeroU16::new(window);
    let properties = ConnectProperties { receive_maximum, ..expiring(60) };
    let peer = node.accept(&Connect { properties, ..resuming(client_id, 60) });
    assert_eq!(peer.subscribe("$share/g/t", Qos::ExactlyOnce), "GrantedQos2");
    peer
}

fn publish(node: &Node, qos: Qos, payloads: &[&str]) {
    let publisher = node.client("publisher");
    for payload in payloads {
        publisher.publish("t", payload, qos);
    }
    publisher.disconnect();
}

/// Offline members get nothing while a member is connected.
#[test]
fn shared_subscription_skips_offline_members() {
    for &(_, strategy) in SharedStrategy::WORDS {
        let node = Node::with_strategy(strategy);
        let [a, b, c] = ["a", "b", "c"].map(|client_id| member(&node, client_id, 100));
        a.lose_connection();
        c.disconnect();
        for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
            publish(&node, qos, &["1", "2", "3"]);
        }
        assert_eq!(b.consume().len(), 9, "{strategy:?}");
        assert_eq!(node.dropped_in_all(), 0, "{strategy:?}");
    }
}

/// While all members are offline a message is queued; the first to reconnect gets it.
#[test]
fn shared_subscription_queues_for_the_first_member_to_reconnect() {
    for &(_, strategy) in SharedStrategy::WORDS {
        let node = Node::with_strategy(strategy);
        let [a, b] = ["a", "b"].map(|client_id| member(&node, client_id, 100));
        let passing = node.client("passing");
        passing.subscribe("$share/g/t", Qos::AtLeastOnce);
        for peer in [&passing, &a, &b] {
            peer.lose_connection();
        }
        publish(&node, Qos::AtLeastOnce, &["1", "2", "3", "4"]);
        publish(&node, Qos::AtMostOnce, &["lost"]);
        assert_eq!(node.dropped(DropReason::Offline), 1, "{strategy:?}: QoS 0 does not wait");
        assert_eq!(node.dropped_in_all(), 1, "{strategy:?}");
        let b = node.connect(&resuming("b", 60));
        assert_eq!(b.take("CONNACK"), "Success present");
        let mut received = b.consume();
        received.sort();
        assert_eq!(received, ["t:1", "t:2", "t:3", "t:4"], "{strategy:?}");
        let a = node.durable("a");
        assert_eq!(a.consume(), [""; 0], "{strategy:?}");
    }
}

/// A new member also gets the messages queued for offline members.
#[test]
fn shared_subscription_gives_queued_messages_to_a_new_member() {
    let node = Node::new();
    let a = member(&node, "a", 100);
    a.lose_connection();
    publish(&node, Qos::ExactlyOnce, &["1", "2"]);
    let stranger = node.client("stranger");
    stranger.subscribe("$share/other/t", Qos::AtLeastOnce);
    stranger.subscribe("t", Qos::AtLeastOnce);
    assert_eq!(stranger.received(), [""; 0]);
    stranger.subscribe("$share/g/t", Qos::AtLeastOnce);
    assert_eq!(stranger.received(), ["PUBLISH t:1 q1 #1", "PUBLISH t:2 q1 #2"]);
}

/// When a member goes offline, its queued messages go to the others; its in-flight messages stay.
#[test]
fn shared_subscription_redispatches_the_queue_of_an_offline_member() {
    let node = Node::with_strategy(SharedStrategy::Sticky);
    let a = member(&node, "a", 1);
    publish(&node, Qos::AtLeastOnce, &["1", "2", "3"]);
    let b = member(&node, "b", 100);
    assert_eq!(b.received(), [""; 0], "it waits for a member that is there");
    a.lose_connection();
    assert_eq!(a.received(), ["PUBLISH t:1 q1 #1"]);
    assert_eq!(b.consume(), ["t:2", "t:3"]);
    // [MQTT5-4.4.0-1]: the one that was sent is the client's own.
    let a = node.durable("a");
    assert_eq!(a.received(), ["PUBLISH t:1 q1 #1 dup"]);
}

/// However a session ends, its unsent and unacknowledged QoS 1 messages are redispatched, as are unsent QoS 2
/// messages. An in-flight QoS 2 message goes to no other member [MQTT5-4.8.2-5].
#[test]
fn shared_subscription_redispatches_unacknowledged_messages_at_session_end() {
    type End = fn(&Node, &Peer);
    // Unsent messages are redispatched at the disconnect, before the session ends.
    let (at_once, in_two_steps) = (["1", "2", "3", "4", "5"], ["4", "5", "1", "2", "3"]);
    let ends: [(&str, End, [&str; 5]); 4] = [
        (
            "its expiry",
            |node, peer| {
                peer.lose_connection();
                node.advance(secs(61));
            },
            in_two_steps,
        ),
        ("DISCONNECT", |_, peer| peer.disconnect_with(ReasonCode::NormalDisconnection, Some(0)), at_once),
        ("Clean Start while connected", |node, _| drop(node.client("a")), at_once),
        (
            "Clean Start afterwards",
            |node, peer| {
                peer.lose_connection();
                drop(node.client("a"));
            },
            in_two_steps,
        ),
    ];
    for (how, end, expected) in ends {
        let node = Node::with_strategy(SharedStrategy::Sticky);
        let a = member(&node, "a", 5);
        publish(&node, Qos::AtLeastOnce, &["acknowledged", "1"]);
        publish(&node, Qos::ExactlyOnce, &["sent", "released"]);
        publish(&node, Qos::AtLeastOnce, &["2", "3"]);
        a.puback(1);
        a.pubrec(4, ReasonCode::Success);
        publish(&node, Qos::ExactlyOnce, &["4"]);
        publish(&node, Qos::AtLeastOnce, &["5"]);
        assert_eq!(a.received().len(), 7, "{how}: six messages and a PUBREL");
        let b = member(&node, "b", 100);
        end(&node, &a);
        let expected = expected.iter().zip(1..).map(|(payload, id)| {
            let qos = if *payload == "4" { 2 } else { 1 };
            format!("PUBLISH t:{payload} q{qos} #{id}")
        });
        assert_eq!(b.received(), expected.collect::<Vec<_>>(), "{how}");
        assert_eq!(node.dropped(DropReason::SessionEnded), 1, "{how}: the QoS 2 message that was sent");
        assert_eq!(node.dropped_in_all(), 1, "{how}");
    }
}

/// [MQTT5-4.8.2-4]: a QoS 2 exchange is completed with the same client, even if other members are connected.
#[test]
fn shared_subscription_completes_qos_2_with_the_same_client() {
    let node = Node::with_strategy(SharedStrategy::Sticky);
    let a = member(&node, "a", 100);
    let b = member(&node, "b", 100);
    publish(&node, Qos::ExactlyOnce, &["1", "2"]);
    a.pubrec(2, ReasonCode::Success);
    a.lose_connection();
    node.advance(secs(59));
    assert_eq!(b.received(), [""; 0]);
    let a = node.durable("a");
    assert_eq!(a.received(), ["PUBLISH t:1 q2 #1 dup", "PUBREL #2 Success"]);
}

/// [MQTT5-4.8.2-6]
#[test]
fn shared_subscription_does_not_redispatch_a_refused_message() {
    let node = Node::with_strategy(SharedStrategy::Sticky);
    let a = member(&node, "a", 100);
    let b = member(&node, "b", 100);
    publish(&node, Qos::AtLeastOnce, &["1"]);
    publish(&node, Qos::ExactlyOnce, &["2"]);
    a.puback_with(1, ReasonCode::QuotaExceeded);
    a.pubrec(2, ReasonCode::NotAuthorized);
    a.disconnect_with(ReasonCode::NormalDisconnection, Some(0));
    assert_eq!(b.received(), [""; 0]);
    assert_eq!(node.dropped_in_all(), 0);
}

/// [MQTT5-3.10.4-5]: in-flight messages are completed with the client. Unsent ones go to other members or, if
/// there are none, still to the client.
#[test]
fn shared_subscription_unsubscribe_keeps_in_flight_messages() {
    let node = Node::with_strategy(SharedStrategy::Sticky);
    let a = member(&node, "a", 1);
    publish(&node, Qos::AtLeastOnce, &["1", "2"]);
    let b = member(&node, "b", 100);
    assert_eq!(a.unsubscribe("$share/g/t"), "Success");
    assert_eq!(b.received(), ["PUBLISH t:2 q1 #1"]);
    assert_eq!(a.received(), ["PUBLISH t:1 q1 #1"]);
    a.lose_connection();
    let a = node.durable("a");
    assert_eq!(a.received(), ["PUBLISH t:1 q1 #1 dup"]);

    let alone = Node::new();
    let a = member(&alone, "a", 1);
    publish(&alone, Qos::AtLeastOnce, &["1", "2"]);
    assert_eq!(a.unsubscribe("$share/g/t"), "Success");
    assert_eq!(a.consume(), ["t:1", "t:2"]);
}

/// The member that a sticky group holds on to is the same one after others have left.
#[test]
fn sticky_strategy_keeps_its_member_while_others_leave() {
    let node = Node::with_strategy(SharedStrategy::Sticky);
    let [a, b, c] = ["a", "b", "c"].map(|client_id| member(&node, client_id, 100));
    a.lose_connection();
    b.lose_connection();
    publish(&node, Qos::AtLeastOnce, &["1"]);
    let [a, b] = ["a", "b"].map(|client_id| node.durable(client_id));
    assert_eq!(b.unsubscribe("$share/g/t"), "Success");
    publish(&node, Qos::AtLeastOnce, &["2"]);
    assert_eq!(c.consume(), ["t:1", "t:2"]);
    assert_eq!(c.unsubscribe("$share/g/t"), "Success");
    publish(&node, Qos::AtLeastOnce, &["3"]);
    assert_eq!(a.consume(), ["t:3"]);
}

/// An ended session accepts no messages while its subscriptions are being removed.
#[test]
fn shared_subscription_skips_a_session_that_is_ending() {
    let node = Node::new();
    let a = member(&node, "a", 100);
    a.lose_connection();
    a.client().with_state(|state| state.ended = true);
    publish(&node, Qos::AtLeastOnce, &["1"]);
    assert_eq!(node.dropped(DropReason::SessionEnded), 1, "there is nobody else");
    let b = member(&node, "b", 100);
    publish(&node, Qos::AtLeastOnce, &["2", "3"]);
    assert_eq!(b.consume(), ["t:2", "t:3"]);
}

/// When the last member's session ends, its messages end with it, and are counted.
#[test]
fn shared_subscription_drops_messages_with_its_last_member() {
    let node = Node::new();
    let a = member(&node, "a", 1);
    publish(&node, Qos::AtLeastOnce, &["1", "2", "3"]);
    a.disconnect_with(ReasonCode::NormalDisconnection, Some(0));
    assert_eq!(node.dropped(DropReason::SessionEnded), 3);
    assert_eq!(node.gauges(), [0, 0, 0]);
}

/// Messages that are dispatched again go where there is room, and are dropped only when there is none.
#[test]
fn redispatch_does_not_overflow_one_member() {
    let sessions = session::Settings { queue_len_max: 2, ..session::Settings::default() };
    let node = Node::with_sessions(sessions);
    let a = member(&node, "a", 3);
    publish(&node, Qos::AtLeastOnce, &["1", "2", "3", "4", "5"]);
    let b = member(&node, "b", 1);
    let c = member(&node, "c", 1);
    c.lose_connection();
    a.disconnect_with(ReasonCode::NormalDisconnection, Some(0));
    assert_eq!(node.dropped_in_all(), 0);
    publish(&node, Qos::AtLeastOnce, &["6"]);
    assert_eq!(node.dropped(DropReason::QueueFull), 1, "now everything is full");
    assert_eq!(b.received(), ["PUBLISH t:1 q1 #1"]);
    let c = node.durable("c");
    assert_eq!(c.consume(), ["t:4", "t:5"]);
    assert_eq!(b.received(), [""; 0]);
    b.puback(1);
    assert_eq!(b.consume(), ["t:2", "t:3"]);
}

/// Messages that overflowed to an offline member are fetched once a busy member has room again.
#[test]
fn shared_subscription_redispatches_overflow_from_an_offline_member() {
    let sessions = session::Settings { queue_len_max: 3, ..session::Settings::default() };
    let node = Node::with_sessions(sessions);
    let a = member(&node, "a", 2);
    let b = member(&node, "b", 2);
    b.lose_connection();
    publish(&node, Qos::AtLeastOnce, &["1", "2", "3", "4", "5", "6", "7", "8"]);
    assert_eq!(node.dropped_in_all(), 0);
    assert_eq!(a.consume(), ["t:1", "t:2", "t:3", "t:4", "t:5", "t:6", "t:7", "t:8"]);
    assert_eq!(node.durable("b").consume(), [""; 0]);
}

/// A message that is too large for the other members stays with the one that can take it, and blocks nothing.
#[test]
fn shared_subscription_waits_for_a_member_whose_maximum_packet_size_fits() {
    let node = Node::new();
    let a = member(&node, "a", 100);
    a.lose_connection();
    let packet_size_max = std::num::NonZeroU32::new(40);
    let properties = ConnectProperties { packet_size_max, ..ConnectProperties::default() };
    let small = node.accept(&Connect { properties, ..Connect::new(V5, "small") });
    small.subscribe("$share/g/t", Qos::AtLeastOnce);
    let long = "x".repeat(100);
    publish(&node, Qos::AtLeastOnce, &["1", &long, "2", &long]);
    assert_eq!(small.consume(), ["t:1", "t:2"]);
    assert_eq!(node.dropped_in_all(), 0);
    assert_eq!(node.durable("a").consume().len(), 2);
}

/// Redispatch preserves the remaining expiry and drops expired messages.
#[test]
fn message_expiry_counts_down_across_redispatch() {
    use flockmq_mqtt::codec::{Publish, PublishProperties};
    let node = Node::new();
    let a = member(&node, "a", 100);
    a.lose_connection();
    let publisher = node.client("publisher");
    for (payload, expiry) in [("short", 5), ("long", 60)] {
        let properties = PublishProperties { message_expiry: Some(expiry), ..PublishProperties::default() };
        let publish = Publish { qos: Qos::AtLeastOnce, properties, ..Publish::new("t", payload.as_bytes()) };
        publisher.publish_with(publish);
    }
    node.advance(secs(10));
    let b = member(&node, "b", 100);
    assert_eq!(b.received(), ["PUBLISH t:long q1 #1 expiry=50"]);
    assert_eq!(node.dropped(DropReason::Expired), 1);
}
