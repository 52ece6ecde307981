//! Packets that arrive together have the effect that they have one by one.

use flockmq_mqtt::codec::{Packet, PacketId, PayloadFormat, PubAck, PubComp, PubRec, PubRel, Publish, Qos};
use flockmq_mqtt::message::{Publication, Tag};
use flockmq_mqtt::topic::TopicRef;

use super::*;

const ALL_QOS: [Qos; 3] = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];

fn publish(topic: &'static str, qos: Qos, id: u16, payload: &'static [u8]) -> Packet<'static> {
    let packet_id = PacketId::new(id).filter(|_| qos != Qos::AtMostOnce);
    let mut publish = Publish { qos, packet_id, ..Publish::new(topic, payload) };
    publish.properties.payload_format = Some(PayloadFormat::Utf8);
    Packet::Publish(publish)
}

fn digits(topic: &'static str, qos: Qos) -> Vec<Packet<'static>> {
    (1..).zip(b"123456".chunks(1)).map(|(id, payload)| publish(topic, qos, id, payload)).collect()
}

/// Sends the packets to two nodes, together and one by one. `runs` is the expected number of runs.
fn check(new_node: impl Fn() -> Node, packets: &[Packet<'_>], runs: usize) {
    let [together, apart] = [true, false].map(|is_together| {
        let node = new_node();
        let mut subscribers = Vec::new();
        for filter in ["t", "#", "$share/g/t"] {
            for qos in ALL_QOS {
                let peer = node.client(&format!("subscriber-{}", subscribers.len()));
                peer.subscribe(filter, qos);
                subscribers.push(peer);
            }
        }
        subscribers[0].subscribe("+", Qos::AtMostOnce);
        let publisher = node.client("publisher");
        if is_together {
            assert_eq!(publisher.send_together(packets), runs);
        } else {
            packets.iter().for_each(|packet| publisher.send(packet));
        }
        let mut received: Vec<Vec<String>> = subscribers.iter().map(Peer::consume).collect();
        received[6..].sort(); // Each node begins the group's rotation at a random member.
        let Metrics { messages_received, payload_bytes_received, ledger, .. } = &*node.metrics;
        (
            publisher.received(),
            received,
            messages_received.get(),
            payload_bytes_received.get(),
            ledger.report(),
        )
    });
    assert_eq!(together, apart);
}

#[test]
fn publishes_to_one_topic_are_one_run() {
    let narrow = || session::Settings { inflight_max: 2, queue_len_max: 2, ..session::Settings::default() };
    for qos in ALL_QOS {
        check(Node::new, &digits("t", qos), 1);
        check(|| Node::with_sessions(narrow()), &digits("t", qos), 1);
    }
    check(Node::new, &[digits("t", Qos::AtLeastOnce), digits("u", Qos::AtLeastOnce)].concat(), 2);
}

#[test]
fn run_ends_before_a_publish_that_needs_another_answer() {
    let strict = || session::Settings {
        payload_size_max: 3,
        payload_format_check: true,
        ..session::Settings::default()
    };
    for (id, payload) in [(2, &b"2"[..]), (9, &b"large"[..]), (9, &b"\xff"[..])] {
        let mut packets = digits("t", Qos::ExactlyOnce);
        packets.insert(3, publish("t", Qos::ExactlyOnce, id, payload));
        check(|| Node::with_sessions(strict()), &packets, 3);
    }
    check(Node::new, &digits("$SYS/t", Qos::AtLeastOnce), 6);
}

/// [MQTT5-3.3.4-7]
#[test]
fn run_ends_at_the_receive_maximum() {
    let node =
        || Node::with_sessions(session::Settings { receive_maximum: 2, ..session::Settings::default() });
    check(node, &digits("t", Qos::AtLeastOnce), 3);
    check(node, &digits("t", Qos::ExactlyOnce), 2);
}

#[test]
fn copies_for_each_subscription_keep_the_order_of_their_messages() {
    let settings = || Settings { overlapping: Overlapping::Each, ..Settings::default() };
    check(|| Node::with(settings(), session::Settings::default()), &digits("t", Qos::AtMostOnce), 1);
}

#[test]
fn run_to_many_subscribers_ends_with_the_budget_of_its_burst() {
    let node = Node::new();
    let peers: Vec<Peer> = (0..400).map(|number| node.client(&format!("c{number}"))).collect();
    peers.iter().for_each(|peer| _ = peer.subscribe("t", Qos::AtMostOnce));
    let packets = vec![publish("t", Qos::AtMostOnce, 0, b"x"); 100];
    assert_eq!(node.client("publisher").send_together(&packets), 2);
    assert_eq!(peers[399].received().len(), 100);
}

#[test]
fn acknowledgements_of_all_kinds_are_one_run() {
    let node = Node::with_sessions(session::Settings { inflight_max: 3, ..session::Settings::default() });
    let [peer, publisher] = ["fin", "publisher"].map(|client_id| node.client(client_id));
    peer.subscribe("t", Qos::ExactlyOnce);
    for (payload, qos) in [("a", 2), ("b", 1), ("c", 2), ("d", 1), ("e", 1), ("f", 1)] {
        publisher.publish("t", payload, ALL_QOS[qos]);
    }
    assert_eq!(peer.received().len(), 3);
    let (id, success) = (|number| PacketId::new(number).unwrap(), ReasonCode::Success);
    let packets = [
        Packet::PubRec(PubRec::new(id(3), success)),
        Packet::PubAck(PubAck::new(id(2), success)),
        Packet::PubRec(PubRec::new(id(1), success)),
        Packet::PubRel(PubRel::new(id(9), success)),
        Packet::PubComp(PubComp::new(id(3), success)),
    ];
    assert_eq!(peer.send_together(&packets), 1);
    let expected = ["PUBREL #3", "PUBREL #1", "PUBCOMP #9", "PUBLISH t:d q1 #4", "PUBLISH t:e q1 #5"];
    let received = peer.received();
    assert_eq!(received.len(), expected.len(), "{received:?}");
    assert!(received.iter().zip(expected).all(|(line, start)| line.starts_with(start)), "{received:?}");
}

/// A session that moves here between the two lookups of a publish has no route at its old node any more.
#[test]
fn persistent_session_that_arrives_during_a_publish_gets_the_message() {
    let node = Node::new();
    let [early, late, member] = ["early", "late", "member"].map(|client_id| node.durable(client_id));
    early.subscribe("t", Qos::AtLeastOnce);
    let message = Publication {
        topic: TopicRef::parse("t").unwrap(),
        payload: b"1",
        qos: Qos::AtLeastOnce,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: Tag::NONE,
    };
    let (targets, mut burst) = (node.broker.fan_out.look_up(&message), Burst::default());
    late.subscribe("t", Qos::AtLeastOnce);
    member.subscribe("$share/g/t", Qos::AtLeastOnce);
    node.broker.fan_out.publish_run(node.clock.now(), &message, &[], &targets, &mut burst);
    node.broker.flush(&mut burst);
    assert_eq!([early.consume(), late.consume(), member.consume()], [["t:1"]; 3]);
}
