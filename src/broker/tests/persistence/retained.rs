//! Retained messages beyond the memory limit: clients see no difference.

use flockmq_mqtt::codec::PublishProperties;

use super::*;
use crate::{Page, RetainedQuery, RetainedSettings};

const PADDING: usize = 10_000;
const MEMORY_MAX: usize = 1 << 20;

fn start(memory: &Memory, settings: RetainedSettings) -> DiskNode {
    let limits = Settings { retained: settings, ..Settings::default() };
    DiskNode::start_as(memory.clone(), Node::new(), limits)
}

fn small() -> RetainedSettings {
    RetainedSettings { memory_max: MEMORY_MAX, ..RetainedSettings::default() }
}

impl DiskNode {
    fn retain(&mut self, from: &Peer, topic: &str, payload: &str) {
        from.publish_with(Publish { retain: true, ..Publish::new(topic, payload.as_bytes()) });
        self.writer.write();
    }

    /// Runs the store's writer and returns the messages that the client receives, without their padding.
    fn replay(&mut self, to: &Peer) -> Vec<String> {
        let mut got = Vec::new();
        // Messages read from disk are sent in the connection's next turn.
        for _ in 0..2 {
            loop {
                self.writer.write();
                to.take_turns();
                let more = to.consume();
                if more.is_empty() {
                    break;
                }
                got.extend(more.iter().map(|message| message.trim_end_matches('.').to_owned()));
            }
        }
        got
    }

    fn subscribe(&mut self, name: &str, filter: &str, qos: Qos) -> Vec<String> {
        let to = self.node.client(name);
        to.send_subscribe(filter, SubscribeOptions::with_qos(qos), None);
        self.replay(&to)
    }

    fn in_memory(&self) -> usize {
        crate::BrokerMetrics::new(&self.node.metrics).retained_memory_bytes.get() as usize
    }
}

fn long(number: usize) -> String {
    format!("{number}{}", ".".repeat(PADDING))
}

fn expected(numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    numbers.into_iter().map(|number| format!("kept/{number:03}:{number}")).collect()
}

#[test]
fn retained_messages_beyond_their_memory_come_whole_and_in_order() {
    let memory = Memory::default();
    let mut disk_node = start(&memory, small());
    let from = disk_node.node.client("camera");
    for number in 0..300 {
        disk_node.retain(&from, &format!("kept/{number:03}"), &long(number));
    }
    disk_node.retain(&from, "kept/small", "x");
    let mut all = expected(0..300);
    all.push("kept/small:x".to_owned());
    for _ in 0..2 {
        assert!(disk_node.in_memory() <= MEMORY_MAX, "{} bytes", disk_node.in_memory());
        assert!(
            300 * PADDING <= crate::BrokerMetrics::new(&disk_node.node.metrics).retained_bytes.get() as usize
        );
        for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
            assert_eq!(disk_node.subscribe("viewer", "kept/#", qos), all);
        }
        assert_eq!(disk_node.subscribe("viewer", "kept/299", Qos::AtMostOnce), expected([299]));
        // Recovery stays within the same memory limit.
        disk_node = start(&memory, small());
    }
    // Under a lowered limit, stored messages stay and new ones are refused.
    let bytes_max = 1_000_000;
    disk_node = start(&memory, RetainedSettings { bytes_max, memory_max: 100_000, ..small() });
    assert!(disk_node.in_memory() <= 100_000, "{} bytes", disk_node.in_memory());
    assert_eq!(disk_node.subscribe("viewer", "kept/#", Qos::AtMostOnce), all);
    let from = disk_node.node.client("camera");
    from.send(&Packet::Publish(Publish {
        retain: true,
        qos: Qos::AtLeastOnce,
        packet_id: PacketId::new(1),
        ..Publish::new("more", b"x")
    }));
    assert_eq!(from.take("PUBACK"), "#1 QuotaExceeded");
}

#[test]
fn retained_message_replaced_during_a_disk_read_is_not_sent_stale() {
    let mut disk_node = start(&Memory::default(), small());
    let from = disk_node.node.client("camera");
    for number in 0..100 {
        disk_node.retain(&from, &format!("kept/{number:03}"), &long(number));
    }
    let to = disk_node.node.client("viewer");
    to.send_subscribe("kept/+", SubscribeOptions::with_qos(Qos::AtMostOnce), None);
    let mut got = to.consume();
    assert!((1..98).contains(&got.len()), "the others are on the disk: {}", got.len());
    // The last messages change while their read is pending.
    from.publish_with(Publish { retain: true, ..Publish::new("kept/098", b"") });
    from.publish_with(Publish { retain: true, ..Publish::new("kept/099", b"new") });
    got.extend(disk_node.replay(&to));
    assert_eq!(got.len(), 100);
    let last: Vec<&String> = got.iter().filter(|it| it.contains("/098:") || it.contains("/099:")).collect();
    assert_eq!(last, ["kept/098:", "kept/099:new"], "as published, and neither again nor as it was");
}

#[test]
fn retained_messages_on_disk_are_listed_expired_and_removed() {
    let mut disk_node = start(&Memory::default(), RetainedSettings { memory_max: 0, ..small() });
    let from = disk_node.node.client("camera");
    for (topic, expiry) in [("a", None), ("b", Some(10)), ("c", None)] {
        let properties = PublishProperties { message_expiry: expiry, ..PublishProperties::default() };
        let payload = long(1);
        from.publish_with(Publish { retain: true, properties, ..Publish::new(topic, payload.as_bytes()) });
    }
    disk_node.writer.write();
    assert_eq!(disk_node.in_memory(), 0);
    let query = RetainedQuery::new("#").unwrap();
    let list = |disk_node: &DiskNode| {
        let page = Page::first(10).unwrap();
        let listed = disk_node
            .node
            .broker
            .admin()
            .retained
            .list_retained(disk_node.node.clock.now(), &query, &page)
            .unwrap();
        let row =
            |row: &crate::RetainedListing| (row.topic.clone(), row.payload_bytes, row.expires_in_seconds);
        listed.rows.iter().map(row).collect::<Vec<_>>()
    };
    let row = |topic: &str, expiry| (topic.to_owned(), PADDING + 1, expiry);
    assert_eq!(list(&disk_node), [row("a", None), row("b", Some(10)), row("c", None)]);
    disk_node.node.advance(secs(11));
    assert!(disk_node.node.broker.admin().retained.remove_retained(disk_node.node.clock.now(), "c").unwrap());
    assert_eq!(list(&disk_node), [row("a", None)]);
    assert_eq!(disk_node.subscribe("viewer", "#", Qos::AtMostOnce), ["a:1"]);
}

/// Concurrent readers of different messages take turns using the read budget.
#[test]
fn subscribers_that_read_from_the_disk_share_a_bounded_memory() {
    let mut disk_node = start(&Memory::default(), RetainedSettings { memory_max: 64 << 10, ..small() });
    let from = disk_node.node.client("camera");
    for number in 0..50 {
        disk_node.retain(&from, &format!("kept/{number:03}"), &long(number));
    }
    let viewers: Vec<Peer> = (0..50)
        .map(|number| {
            let to = disk_node.node.client(&format!("viewer {number}"));
            let filter = format!("kept/{number:03}");
            to.send_subscribe(&filter, SubscribeOptions::with_qos(Qos::AtMostOnce), None);
            to
        })
        .collect();
    // One client disconnects while waiting and one stops reading; neither blocks the others.
    viewers[0].lose_connection();
    viewers[1].stop_reading();
    let mut got: Vec<String> = Vec::new();
    for _ in 0..60 {
        viewers[1].take_turns();
        for to in &viewers[2..] {
            got.extend(disk_node.replay(to));
        }
    }
    got.sort_unstable();
    assert_eq!(got, expected(2..50));
}
