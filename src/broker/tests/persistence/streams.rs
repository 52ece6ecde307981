//! Streams on one node. The runtime's clock is paused, so a sleep lets every task run until it waits.

use flockmq_mqtt::session::Mountpoint;
use flockmq_mqtt::topic::TopicFilter;
use flockmq_runtime::tasks::Tasks;

use super::super::authorizing::rules;
use super::*;
use crate::{BrokerMetrics, StreamSettings};

/// A node with the stream `s` of all topics, and its disk if it has one.
struct Site {
    node: Node,
    writer: Option<Writer>,
    tasks: Tasks,
}

fn stream(on_subscribe: bool) -> StreamSettings {
    let source = TopicFilter::parse("#").unwrap();
    StreamSettings {
        name: "s".into(),
        source,
        age_max: Duration::MAX,
        bytes_max: Some(64 << 10),
        on_subscribe,
    }
}

fn numbered(numbers: std::ops::Range<u64>) -> Vec<String> {
    numbers.map(|n| format!("t:{n}")).collect()
}

impl Site {
    async fn start(node: Node, writer: Option<Writer>, on_subscribe: bool) -> Self {
        let mut site = Self { node, writer, tasks: Tasks::new() };
        site.node.broker.streams().configure(vec![stream(on_subscribe)]);
        site.node.broker.start_workers("node", &site.tasks);
        site.settle().await;
        site
    }

    /// Starts a node whose queues have no memory.
    async fn on_disk(disk: &Memory) -> Self {
        let mut settings = Settings::default();
        settings.sessions.queue_memory_max = 0;
        let DiskNode { node, writer } = DiskNode::start_as(disk.clone(), Node::new(), settings);
        Self::start(node, Some(writer), false).await
    }

    async fn settle(&mut self) {
        for _ in 0..8 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            if let Some(writer) = &mut self.writer {
                writer.write();
            }
        }
    }

    /// Connects a persistent client of MQTT 3, whose readers start at the earliest message.
    fn reader(&self, client_id: &str) -> Peer {
        self.node.connect(&Connect { clean_start: false, ..Connect::new(V311, client_id) })
    }

    fn write(&self, numbers: std::ops::Range<u64>, qos: Qos) {
        for n in numbers {
            let peer = self.node.connect(&Connect::new(V5, "writer"));
            let (packet_id, payload) = (PacketId::new(1), n.to_string());
            peer.send(&Packet::Publish(Publish { qos, packet_id, ..Publish::new("t", payload.as_bytes()) }));
        }
    }

    async fn read(&mut self, peer: &Peer) -> Vec<String> {
        let (mut all, mut quiet) = (Vec::new(), 0);
        while quiet < 3 {
            peer.take_turns();
            self.settle().await;
            let more = peer.consume();
            quiet = if more.is_empty() { quiet + 1 } else { 0 };
            all.extend(more);
        }
        all
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_goes_on_after_a_crash_without_a_gap_or_a_repeat() {
    let disk = Memory::default();
    let mut site = Site::on_disk(&disk).await;
    let reader = site.reader("reader");
    reader.send_subscribe("$stream/s", SubscribeOptions::with_qos(Qos::ExactlyOnce), None);
    for n in 0..150 {
        site.write(n..n + 1, Qos::ExactlyOnce);
        site.settle().await;
    }
    assert_eq!(site.read(&reader).await, numbered(0..150));
    assert!(
        site.node.broker.clients().workers()[0].state.lock().session.pending() < 75,
        "segments are joined"
    );
    // These are stored, but have no positions yet.
    site.write(150..160, Qos::ExactlyOnce);
    site.writer.as_mut().unwrap().write();
    site.tasks.stop();

    let mut site = Site::on_disk(&disk).await;
    site.write(160..170, Qos::ExactlyOnce);
    let (reader, late) = (site.reader("reader"), site.reader("late"));
    for peer in [&reader, &late] {
        peer.send_subscribe("$stream/s", SubscribeOptions::with_qos(Qos::ExactlyOnce), None);
    }
    assert_eq!(site.read(&reader).await, numbered(150..170));
    assert_eq!(site.read(&late).await, numbered(0..170));
}

#[tokio::test(start_paused = true)]
async fn a_message_that_both_sides_of_a_partition_have_sealed_is_read_once() {
    let mut sides = [Site::on_disk(&Memory::default()).await, Site::start(Node::new(), None, false).await];
    // A long stream has the merged segments only on the disk, and in another order than that of their positions.
    sides[0]
        .node
        .broker
        .streams()
        .configure(vec![StreamSettings { bytes_max: Some(8 << 20), ..stream(false) }]);
    sides[1].node.metrics.black_box.set_identity(1, 1);
    let [own, other] = sides.each_ref().map(|it| it.node.broker.clients().workers().remove(0));
    let merge = || {
        let queue = other.with_state(|state| state.session.snapshot().queue);
        own.with_state(|state| {
            let (session, out) = state.session_and_outbox();
            // Segments may come in any order.
            queue.into_iter().rev().for_each(|it| _ = session.queue_log(out).append(it.message));
        });
    };
    let reader = sides[0].reader("reader");
    reader.send_subscribe("$stream/s/t", SubscribeOptions::with_qos(Qos::ExactlyOnce), None);
    sides[1].write(0..1, Qos::ExactlyOnce);
    merge();
    sides[0].node.connect(&Connect::new(V5, "large")).publish("large", &"x".repeat(1 << 20), Qos::AtMostOnce);
    for n in 1..6 {
        sides[1].write(n..n + 1, Qos::ExactlyOnce);
        sides[0].settle().await;
    }
    assert_eq!(sides[0].read(&reader).await, numbered(0..1));
    merge();
    assert_eq!(sides[0].read(&reader).await, numbered(1..6));
    let late = sides[0].reader("late");
    late.send_subscribe("$stream/s/t", SubscribeOptions::with_qos(Qos::ExactlyOnce), None);
    assert_eq!(sides[0].read(&late).await, numbered(0..6));
}

#[tokio::test(start_paused = true)]
async fn no_reader_gets_a_message_before_its_position_is_stored() {
    let mut site = Site::on_disk(&Memory::default()).await;
    let reader = site.node.connect(&Connect::new(V311, "reader"));
    reader.send_subscribe("$stream/s", SubscribeOptions::default(), None);
    site.read(&reader).await;
    site.write(0..1, Qos::AtLeastOnce);
    let writer = site.writer.take();
    assert_eq!(site.read(&reader).await, numbered(0..0));
    site.writer = writer;
    assert_eq!(site.read(&reader).await, numbered(0..1));
}

#[tokio::test(start_paused = true)]
async fn the_oldest_messages_end_and_an_absent_reader_counts_them() {
    let mut site = Site::start(Node::new(), None, false).await;
    let reader = site.reader("reader");
    reader.subscribe("$stream/s", Qos::AtLeastOnce);
    site.read(&reader).await;
    reader.lose_connection();
    site.write(0..3_000, Qos::AtLeastOnce);
    site.node.client("large").publish("t", &"x".repeat(64 << 10), Qos::AtLeastOnce);
    site.settle().await;
    assert_eq!(site.node.dropped(DropReason::PacketTooLarge), 1);
    let report = site.node.broker.streams().report().remove(0);
    assert!(0 < report.first_position && (60 << 10..=64 << 10).contains(&report.bytes), "{report:?}");
    assert_eq!(site.read(&site.reader("reader")).await, numbered(report.first_position..3_000));
    let missed = BrokerMetrics::new(&site.node.metrics).stream_missed;
    assert_eq!(missed.get_or_create(&[("stream", "s".to_owned())]).get(), report.first_position);

    assert_eq!(site.node.broker.streams().purge("s").await, Some(report.messages));
    site.node.broker.streams().configure(vec![stream(true)]);
    site.write(0..2, Qos::AtLeastOnce);
    let history = site.node.broker.streams().history("t", 1).await.unwrap();
    assert_eq!((history.messages[0].position, history.is_complete), (3_001, false));
}

#[tokio::test(start_paused = true)]
async fn on_subscribe_sends_the_past_before_the_present_and_a_retained_message_once() {
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let mut site = Site::start(Node::new(), None, true).await;
        site.write(0..50, Qos::ExactlyOnce);
        site.node.client("writer").publish_with(Publish { retain: true, ..Publish::new("t", b"50") });
        let reader = site.reader("reader");
        reader.subscribe("t", qos);
        site.write(51..60, Qos::ExactlyOnce);
        assert_eq!(site.read(&reader).await, numbered(0..60), "{qos:?}");
        let reader = site.reader("reader");
        reader.subscribe("t", qos);
        assert_eq!(site.read(&reader).await, ["t:50"], "only the retained message, as without a stream");
    }
}

#[tokio::test(start_paused = true)]
async fn stored_messages_fill_the_gaps_between_the_first_live_ones() {
    for qos in [Qos::AtMostOnce, Qos::ExactlyOnce] {
        let mut site = Site::start(Node::new(), None, true).await;
        let reader = site.reader("reader");
        reader.subscribe("t", qos);
        for n in 0..6 {
            // Every second message does not reach the client, as if its node lacked the route.
            let gone = (n % 2 == 0).then(|| Box::new(crate::clients::Moving::Gone));
            reader.client().state.lock().rare.moving = gone;
            site.write(n..n + 1, Qos::ExactlyOnce);
        }
        assert_eq!(site.read(&reader).await, numbered(0..6), "{qos:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_seam_outlives_a_crash_before_the_past_is_sent() {
    let disk = Memory::default();
    let start = || {
        let DiskNode { node, writer } = DiskNode::start_as(disk.clone(), Node::new(), Settings::default());
        Site::start(node, Some(writer), true)
    };
    let mut site = start().await;
    site.write(0..3, Qos::ExactlyOnce);
    let reader = site.reader("reader");
    reader.send_subscribe("t", SubscribeOptions::with_qos(Qos::ExactlyOnce), None);
    // All messages get their times after the crash, so only the seam can tell which have come live.
    site.write(3..6, Qos::ExactlyOnce);
    site.writer.as_mut().unwrap().write();
    site.tasks.stop();

    let mut site = start().await;
    let reader = site.reader("reader");
    assert_eq!(site.read(&reader).await, numbered(0..6));
    tokio::time::sleep(Duration::from_secs(31)).await;
    assert!(!reader.client().state.lock().has_replays(), "the seam ends");
}

#[tokio::test(start_paused = true)]
async fn a_retained_message_that_the_stream_lacks_follows_its_stored_predecessor() {
    let mut site = Site::start(Node::new(), None, true).await;
    for (payload, streams) in [(b"0", Vec::new()), (b"1", vec![stream(true)])] {
        site.node.client("writer").publish_with(Publish { retain: true, ..Publish::new("t", payload) });
        site.node.broker.streams().configure(streams);
    }
    site.node.broker.streams().history("t", 1).await.expect("the stream runs again");
    let reader = site.reader("reader");
    reader.subscribe("t", Qos::AtMostOnce);
    assert_eq!(site.read(&reader).await, numbered(0..2));
}

#[tokio::test(start_paused = true)]
async fn live_messages_overtake_the_past_before_their_queue_overflows() {
    let node = Node::with_sessions(session::Settings { queue_len_max: 6, ..session::Settings::default() });
    let mut site = Site::start(node, None, true).await;
    site.write(0..3, Qos::AtLeastOnce);
    let reader = site.reader("reader");
    reader.subscribe("t", Qos::AtLeastOnce);
    site.write(3..13, Qos::AtLeastOnce);
    assert_eq!(site.read(&reader).await, [numbered(3..13), numbered(0..3)].concat());
}

#[tokio::test(start_paused = true)]
async fn a_reader_gets_only_the_allowed_topics_of_its_tenant() {
    let node = Node::with_rules(rules(&["allow publish #", "allow subscribe +/open"]), Settings::default());
    let mut site = Site::start(node, None, false).await;
    let client = site.node.client("client");
    for topic in ["a/open", "a/closed", "b/open"] {
        client.publish(topic, topic, Qos::AtLeastOnce);
    }
    for filter in ["$stream/s/a/closed", "$bridge/$stream/s/#"] {
        assert_eq!(client.subscribe(filter, Qos::AtMostOnce), "NotAuthorized", "{filter}");
    }
    for filter in ["$stream/other", "$stream/#", "$stream/s/", "$share/g/$stream/s"] {
        assert_eq!(client.subscribe(filter, Qos::AtMostOnce), "TopicFilterInvalid", "{filter}");
    }
    site.node.sessions =
        Arc::new(session::Settings { mountpoint: Mountpoint::parse("a/").ok(), ..Default::default() });
    let tenant = site.reader("tenant");
    tenant.subscribe("$stream/s", Qos::AtLeastOnce);
    assert_eq!(site.read(&tenant).await, ["open:a/open"]);
    tenant.unsubscribe("$stream/s");
    client.publish("a/open", "later", Qos::AtLeastOnce);
    assert!(site.read(&tenant).await.is_empty());
}

#[test]
fn without_a_stream_its_filter_is_an_ordinary_one() {
    let node =
        Node::with(Settings { has_client_topics: true, ..Settings::default() }, session::Settings::default());
    let client = node.client("client");
    assert_eq!(client.subscribe("$stream/s", Qos::AtMostOnce), "Success");
    client.publish("$stream/s", "1", Qos::AtMostOnce);
    assert_eq!(client.consume(), ["$stream/s:1"]);
}
