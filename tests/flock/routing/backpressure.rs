//! Backpressure between nodes: messages larger than any buffer still arrive, and a publisher that is faster
//! than a link is throttled.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use crate::failover::standbys::with_copies;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_until, wire};

/// Larger than all buffers between the nodes of these tests.
const LARGE: usize = 900 << 10;

fn start(cluster_lines: &str, other_lines: &str) -> Flock {
    Flock::start_with(2, |_, spec| {
        spec.cluster_lines =
            format!("link_buffer = \"64KiB\"\nmax_spool_bytes = \"100KiB\"\n{cluster_lines}");
        spec.auth_lines = other_lines.to_owned();
    })
}

fn client(flock: &Flock, node: usize, name: &str) -> Client {
    Client::connect(flock.nodes[node].mqtt(), &Options::new(Version::V5, name))
}

/// The packets of numbered messages of QoS 0.
fn numbered(topic: &str, numbers: std::ops::Range<u32>, len: usize) -> Vec<u8> {
    let mut packets = Vec::new();
    for number in numbers {
        let mut payload = number.to_be_bytes().to_vec();
        payload.resize(payload.len() + len, 0);
        packets.extend(wire::Publish::new(Version::V5, topic, &payload).encode());
    }
    packets
}

/// Each node floods the other, so that neither may wait for the other one's publishers.
#[test]
fn a_flood_at_qos_0_arrives_whole_at_another_node_in_both_directions() {
    const MESSAGES: u32 = 20_000;
    let flock = start("", "");
    let mut subscribers: Vec<Client> = (0..2)
        .map(|node| {
            let mut subscriber = client(&flock, node, &format!("subscriber{node}"));
            subscriber.subscribe(&format!("flood/{node}"), 0);
            subscriber
        })
        .collect();
    let floods: Vec<_> = (0..2)
        .map(|node| {
            // Keep Alive is short enough to expire if throttled time were counted as silence.
            let options = Options::new(Version::V5, &format!("publisher{node}")).keep_alive(1);
            let mut publisher = Client::connect(flock.nodes[node].mqtt(), &options);
            thread::spawn(move || {
                publisher.send(&numbered(&format!("flood/{}", 1 - node), 0..MESSAGES, 150));
                publisher.ping();
            })
        })
        .collect();
    for subscriber in &mut subscribers {
        for number in 0..MESSAGES {
            assert_eq!(subscriber.expect_message().payload[..4], number.to_be_bytes());
        }
    }
    floods.into_iter().for_each(|flood| flood.join().unwrap());
    for node in &flock.nodes {
        let paused = node.metric_of("flockmq_throttled_total", "reason=\"link\"");
        assert!(0.0 < paused, "the buffer has never been full");
        assert_eq!(node.metric("flockmq_messages_dropped_total"), 0.0);
    }
}

/// Messages for a remote member are kept, within a limit, until the member's node has handled them.
#[test]
fn a_flood_at_qos_0_arrives_whole_at_a_member_of_a_shared_subscription_elsewhere() {
    const MESSAGES: u32 = 10_000;
    let flock = start("", "");
    let mut member = client(&flock, 1, "member");
    member.subscribe("$share/group/flood", 0);
    flock.wait_route("flood", &["node2"]);
    let mut publisher = client(&flock, 0, "publisher");
    let flood = thread::spawn(move || {
        publisher.send(&numbered("flood", 0..MESSAGES, 150));
        publisher.ping();
    });
    let arrived: BTreeSet<Vec<u8>> =
        (0..MESSAGES).map(|_| member.expect_message().payload[..4].to_vec()).collect();
    assert_eq!(arrived.len(), MESSAGES as usize);
    flood.join().unwrap();
    assert_eq!(flock.nodes[0].metric("flockmq_messages_dropped_total"), 0.0);
}

#[test]
fn backpressure_throttles_only_the_publisher_that_fills_the_link() {
    let flock = start("dead_after = \"20s\"\n", "");
    let mut subscriber = client(&flock, 1, "subscriber");
    subscriber.subscribe("far", 0);
    let mut neighbour = client(&flock, 0, "neighbour");
    neighbour.subscribe("near", 0);
    let mut publisher = client(&flock, 0, "publisher");
    flock.nodes[1].pause();
    publisher.send(&numbered("far", 0..1_000, 1_000));
    let node = &flock.nodes[0];
    let paused = || node.metric_of("flockmq_throttled_total", "reason=\"link\"");
    wait_until("it waits", PATIENCE, paused, |times| *times == 1.0);
    neighbour.publish("near", b"1", 1);
    assert_eq!(neighbour.expect_message().payload, b"1");
    flock.nodes[1].resume();
    for number in 0..1_000_u32 {
        assert_eq!(subscriber.expect_message().payload[..4], number.to_be_bytes());
    }
    publisher.ping();
}

#[test]
fn backpressure_from_a_stalled_peer_times_out() {
    let flock = start("dead_after = \"1s\"\nforward_timeout = \"100ms\"\n", "");
    let mut subscriber = client(&flock, 1, "subscriber");
    subscriber.subscribe("far", 0);
    flock.nodes[1].pause();
    let mut publisher = client(&flock, 0, "publisher");
    publisher.send(&numbered("far", 0..1_000, 1_000));
    publisher.ping(); // All of it was read, whatever became of it.
    flock.nodes[1].resume();
}

/// Includes a subscriber whose session moves to another node with the messages in its queue.
#[test]
fn messages_that_are_larger_than_every_buffer_reach_all_kinds_of_subscribers_elsewhere() {
    let flock = start("", "");
    let sleeping = Options::new(Version::V5, "sleeper").persistent();
    let mut sleeper = Client::connect(flock.nodes[1].mqtt(), &sleeping);
    let mut others = [client(&flock, 1, "plain"), client(&flock, 1, "member")];
    sleeper.subscribe("large/#", 2);
    others[0].subscribe("large/#", 2);
    others[1].subscribe("$share/group/large/#", 2);
    sleeper.die();
    let mut publisher = client(&flock, 0, "publisher");
    let payload = |qos: u8| vec![qos; LARGE];
    for qos in 0..3 {
        publisher.publish("large/now", &payload(qos), qos);
        for other in &mut others {
            let message = other.expect_message();
            assert!(message.payload == payload(qos), "QoS {qos}: {} bytes", message.payload.len());
        }
    }
    publisher.publish("$delayed/1/large/later", &payload(3), 1);
    for other in &mut others {
        assert!(other.expect_message().payload == payload(3));
    }
    let mut sleeper = Client::connect(flock.nodes[0].mqtt(), &sleeping);
    assert!(sleeper.session_present);
    for expected in 1..4 {
        assert!(sleeper.expect_message().payload == payload(expected), "message {expected}");
    }
    assert_eq!(sleeper.message(Duration::from_millis(100)), None);
}

#[test]
fn retained_messages_that_are_larger_than_every_buffer_are_on_all_nodes() {
    let mut flock = start("", "");
    let mut publisher = client(&flock, 0, "publisher");
    flock.nodes[1].terminate();
    flock.nodes[1].wait_exit();
    publisher.retain("large/missed", &vec![1; LARGE]);
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    flock.wait_converged(2);
    publisher.retain("large/seen", &vec![2; LARGE]);
    let stored = || flock.nodes[1].metric("flockmq_retained");
    wait_until("both are there", PATIENCE, stored, |count| *count == 2.0);
    check_retained(&flock);
}

#[test]
fn retained_messages_that_are_larger_than_every_buffer_are_fetched() {
    let flock = start("", "[retained]\nmode = \"fetch\"\n");
    let mut publisher = client(&flock, 0, "publisher");
    publisher.retain("large/missed", &vec![1; LARGE]);
    publisher.retain("large/seen", &vec![2; LARGE]);
    check_retained(&flock);
}

#[track_caller]
fn check_retained(flock: &Flock) {
    let mut subscriber = client(flock, 1, "subscriber");
    subscriber.subscribe("large/#", 1);
    let mut payloads: Vec<Vec<u8>> = (0..2).map(|_| subscriber.expect_message().payload).collect();
    payloads.sort_unstable();
    assert!(payloads == [vec![1; LARGE], vec![2; LARGE]]);
}

/// The member consumes one message at a time, and the total exceeds the amount that may be outstanding to its
/// node.
#[test]
fn large_messages_in_a_row_for_a_member_of_a_shared_subscription_elsewhere_all_arrive() {
    const MESSAGES: u8 = 12;
    let flock = start("", "");
    let mut member = client(&flock, 1, "member");
    member.subscribe("$share/group/large", 2);
    let mut publisher = client(&flock, 0, "publisher");
    for number in 0..MESSAGES {
        publisher.publish("large", &vec![number; LARGE], 1 + number % 2);
    }
    let mut arrived: Vec<u8> = (0..MESSAGES).map(|_| member.expect_message().payload[0]).collect();
    arrived.sort_unstable();
    assert_eq!(arrived, (0..MESSAGES).collect::<Vec<u8>>());
    assert_eq!(flock.nodes[0].metric("flockmq_messages_dropped_total"), 0.0);
}

#[test]
fn publisher_waits_for_a_lagging_standby() {
    const MESSAGES: u16 = 12;
    let flock = Flock::start_with(2, |_, spec| {
        with_copies(spec, 2);
        spec.cluster_lines =
            "link_buffer = \"4MiB\"\ndead_after = \"30s\"\nforward_timeout = \"20s\"\n".into();
    });
    let node = &flock.nodes[0];
    let mut subscriber = Client::connect(node.mqtt(), &Options::new(Version::V5, "subscriber").persistent());
    subscriber.subscribe("near", 1);
    wait_copies(&flock, [0], 2);
    let mut publisher = client(&flock, 0, "publisher");
    let mut publish = |id: u16, len: usize| {
        publisher.send(&wire::Publish::new(Version::V5, "near", &vec![id as u8; len]).qos(1, id).encode());
    };
    flock.nodes[1].pause();
    (1..=5).for_each(|id| publish(id, LARGE));
    let lag = || node.metric("flockmq_standby_lag_bytes");
    wait_until("the standby lags", PATIENCE, lag, |bytes| (5 * LARGE) as f64 <= *bytes);
    (6..=MESSAGES).for_each(|id| publish(id, 1));
    let paused = || node.metric_of("flockmq_throttled_total", "reason=\"standby\"");
    wait_until("the publisher waits", PATIENCE, paused, |times| *times == 1.0);
    flock.nodes[1].resume();
    (1..=MESSAGES).for_each(|id| assert_eq!(subscriber.expect_message().payload[0], id as u8));
}
