//! Messages for persistent sessions of an unreachable node are spooled at other nodes, and arrive once and in
//! order. The sessions have one copy, so that no other node adopts them.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::failover::standbys::with_copies;
use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::Flock;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Spec, flockmq};
use crate::support::{PATIENCE, wait_until};

fn start(nodes: usize) -> Flock {
    start_with(nodes, |_, _| {})
}

fn start_with(nodes: usize, adjust: impl Fn(usize, &mut Spec)) -> Flock {
    Flock::start_with(nodes, |node, spec| {
        with_copies(spec, 1);
        adjust(node, spec);
    })
}

fn client(flock: &Flock, node: usize, name: &str) -> Client {
    Client::connect(flock.nodes[node].mqtt(), &Options::new(Version::V5, name))
}

/// Creates an offline persistent session subscribed to `spool/#`.
fn sleeper(flock: &Flock, node: usize) -> Options {
    sleeper_for(flock, node, "spool/#")
}

fn sleeper_for(flock: &Flock, node: usize, filter: &str) -> Options {
    let options = Options::new(Version::V5, &format!("sleeper{}", node + 1)).persistent();
    let mut client = Client::connect(flock.nodes[node].mqtt(), &options);
    client.subscribe(filter, 2);
    client.die();
    options
}

/// Resumes the session and returns the messages queued while it was offline.
fn all_of(flock: &Flock, node: usize, sleeper: &Options) -> Vec<Message> {
    let mut subscriber = Client::connect(flock.nodes[node].mqtt(), sleeper);
    assert!(subscriber.session_present);
    subscriber.subscribe("end", 1);
    client(flock, node, "end").publish("end", b"", 1);
    subscriber.messages_before("end")
}

/// Stops a node gracefully, runs `act`, restarts the node and waits until the spool is empty.
fn while_stopped(flock: &mut Flock, node: usize, act: impl FnOnce()) {
    let name = format!("node{}", node + 1);
    flock.nodes[node].terminate();
    assert!(flock.nodes[node].wait_exit().success());
    flock.wait_state(0, &name, &["left"]);
    act();
    flock.nodes[node].restart();
    flock.nodes[node].wait_ready();
    flock.wait_converged(flock.nodes.len());
    wait_spooled(flock, &[0], 0.0);
}

/// Number of messages spooled at these nodes.
fn spooled(flock: &Flock, nodes: &[usize]) -> f64 {
    nodes.iter().map(|node| flock.nodes[*node].metric("flockmq_cluster_spool_messages")).sum()
}

#[track_caller]
fn wait_spooled(flock: &Flock, nodes: &[usize], count: f64) {
    wait_until("so many messages wait", PATIENCE, || spooled(flock, nodes), |now| *now == count);
}

/// The payloads by topic.
fn by_topic(messages: &[Message]) -> BTreeMap<&str, Vec<u32>> {
    let mut found: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for message in messages {
        let number = String::from_utf8_lossy(&message.payload).parse().expect("the payload is a number");
        found.entry(&message.topic).or_default().push(number);
    }
    found
}

fn publish(publisher: &mut Client, topic: &str, numbers: std::ops::Range<u32>) {
    for number in numbers {
        publisher.publish(topic, number.to_string().as_bytes(), if number % 2 == 0 { 1 } else { 2 });
    }
}

/// A restarted node cannot fetch the routes of a peer that is down, so it persists the peer's offline
/// interest.
#[test]
fn restarted_node_spools_for_the_offline_interest_of_down_peers() {
    let mut flock = start(3);
    let sleeper = sleeper(&flock, 2);
    flock.wait_route("spool/#", &["node3"]);
    for node in [0, 1] {
        // The PUBACK waits for a disk commit, which also covers the earlier route.
        client(&flock, node, "witness").retain("other", b"1");
    }
    flock.nodes[2].kill();
    flock.nodes[0].kill();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    publish(&mut client(&flock, 0, "publisher0"), "spool/0", 0..10);
    flock.nodes[0].kill();
    flock.nodes[1].kill();
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    publish(&mut client(&flock, 1, "publisher1"), "spool/1", 0..10);
    for node in [0, 2] {
        flock.nodes[node].restart();
    }
    flock.nodes[2].wait_ready();
    flock.wait_converged(3);
    wait_spooled(&flock, &[0, 1], 0.0);
    let got = all_of(&flock, 2, &sleeper);
    let all: Vec<u32> = (0..10).collect();
    assert_eq!(by_topic(&got), BTreeMap::from([("spool/0", all.clone()), ("spool/1", all)]));
}

/// One of the spooling nodes is killed too, then all nodes restart.
#[test]
fn spool_delivers_to_persistent_sessions_when_their_node_returns() {
    let mut flock = start(3);
    let sleeper = sleeper(&flock, 2);
    flock.wait_route("spool/#", &["node3"]);
    flock.nodes[2].kill();
    let mut publishers = [0, 1].map(|node| client(&flock, node, &format!("publisher{node}")));
    // Publish the first messages before the failure is detected.
    for (node, publisher) in publishers.iter_mut().enumerate() {
        publish(publisher, &format!("spool/{node}"), 0..5);
    }
    for node in [0, 1] {
        flock.wait_state(node, "node3", &["down"]);
    }
    for (node, publisher) in publishers.iter_mut().enumerate() {
        publish(publisher, &format!("spool/{node}"), 5..20);
        publisher.retain("spool/retained", b"99");
    }
    wait_spooled(&flock, &[0, 1], 42.0);
    let address = flock.nodes[0].http().to_string();
    let explained = flockmq(&["explain", "spool/x", "--node", &address]);
    assert!(String::from_utf8_lossy(&explained.stdout).contains("peer down, spooled"), "{explained:?}");

    flock.nodes[0].kill();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    wait_spooled(&flock, &[0, 1], 42.0);
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    let mut late = client(&flock, 2, "late");
    late.subscribe("spool/0", 1);
    flock.wait_converged(3);
    wait_spooled(&flock, &[0, 1], 0.0);
    client(&flock, 0, "again").publish("spool/0", b"20", 1);
    client(&flock, 1, "end").publish("end/spool", b"", 1);
    let messages = all_of(&flock, 2, &sleeper);
    let found = by_topic(&messages);
    assert_eq!(found["spool/0"], (0..=20).collect::<Vec<_>>());
    assert_eq!(found["spool/1"], (0..20).collect::<Vec<_>>());
    assert_eq!(found["spool/retained"], [99, 99]);
    assert_eq!(late.expect_message().payload, b"20", "the others were not there when it was new");
}

/// The session moves while the node that has spooled messages for it is down. The messages still reach the
/// session.
#[test]
fn spooled_messages_of_a_dead_node_follow_a_session_takeover() {
    let mut flock = start(3);
    let sleeper = sleeper(&flock, 1);
    flock.wait_route("spool/#", &["node2"]);
    flock.nodes[1].kill();
    flock.wait_state(0, "node2", &["down"]);
    publish(&mut client(&flock, 0, "publisher"), "spool/x", 0..10);
    wait_spooled(&flock, &[0], 10.0);
    flock.nodes[0].kill();
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    flock.wait_state(1, "node1", &["down"]);
    let mut subscriber = Client::connect(flock.nodes[2].mqtt(), &sleeper);
    assert!(subscriber.session_present);
    // Wait until the old node has released the session. Only the dead node's messages are outstanding.
    let left = || flock.nodes[1].metric("flockmq_sessions");
    wait_until("the session has left", PATIENCE, left, |sessions| *sessions == 0.0);
    flock.nodes[0].restart();
    let got: Vec<Message> = (0..10).map(|_| subscriber.expect_message()).collect();
    assert_eq!(by_topic(&got)["spool/x"], (0..10).collect::<Vec<_>>());
}

/// The spooling node is never declared down, and its link returns only after the old node has seen its new incarnation.
#[test]
fn spooled_messages_of_a_restarting_node_follow_a_session_takeover() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = start_with(3, |node, spec| network.place(node, spec));
    let sleeper = sleeper(&flock, 1);
    flock.wait_route("spool/#", &["node2"]);
    let mut publisher = client(&flock, 0, "publisher");
    network.cut(Traffic::Tcp, &[0], &[1]);
    publish(&mut publisher, "spool/x", 0..4);
    let mut subscriber = Client::connect(flock.nodes[2].mqtt(), &sleeper);
    let left = || flock.nodes[1].metric("flockmq_sessions");
    wait_until("the session has left", PATIENCE, left, |sessions| *sessions == 0.0);
    flock.nodes[0].kill();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    network.heal();
    let got: Vec<Message> = (0..4).map(|_| subscriber.expect_message()).collect();
    assert_eq!(by_topic(&got)["spool/x"], [0, 1, 2, 3]);
}

/// If all members of a shared subscription are at the node that is down, their messages are spooled too.
#[test]
fn spool_delivers_to_a_shared_subscription_when_its_only_node_returns() {
    let mut flock = start(3);
    let sleeper = sleeper_for(&flock, 2, "$share/g/spool/#");
    let mut publisher = client(&flock, 0, "publisher");
    flock.wait_route("spool/#", &["node3"]);
    flock.nodes[2].kill();
    // Publish the first messages before the failure is detected.
    (0..5).for_each(|number: u32| publisher.publish("spool/x", number.to_string().as_bytes(), 1));
    flock.wait_state(0, "node3", &["down"]);
    // Newer messages may overtake those that are still being redispatched.
    wait_spooled(&flock, &[0], 5.0);
    publish(&mut publisher, "spool/x", 5..10);
    wait_spooled(&flock, &[0], 10.0);
    let address = flock.nodes[0].http().to_string();
    let explained = flockmq(&["explain", "spool/x", "--node", &address]);
    assert!(String::from_utf8_lossy(&explained.stdout).contains("peer down, spooled"), "{explained:?}");
    // After a restart, the node knows the group only from its persisted offline interest.
    flock.nodes[0].kill();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    let mut publisher = client(&flock, 0, "publisher");
    publish(&mut publisher, "spool/x", 10..20);
    wait_spooled(&flock, &[0], 20.0);
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    flock.wait_converged(3);
    wait_spooled(&flock, &[0], 0.0);
    while_stopped(&mut flock, 2, || publish(&mut publisher, "spool/x", 20..30));
    assert_eq!(by_topic(&all_of(&flock, 2, &sleeper))["spool/x"], (0..30).collect::<Vec<_>>());
}

/// Spooled messages are redispatched as soon as a member appears at any live node.
#[test]
fn spooled_shared_subscription_messages_go_to_the_first_live_member() {
    let mut flock = start(3);
    let sleeper = sleeper_for(&flock, 2, "$share/g/spool/#");
    flock.wait_route("spool/#", &["node3"]);
    flock.nodes[2].kill();
    flock.wait_state(0, "node3", &["down"]);
    let mut publisher = client(&flock, 0, "publisher");
    for node in [0, 1] {
        publish(&mut publisher, "spool/x", 0..10);
        wait_spooled(&flock, &[0], 10.0);
        let mut member = client(&flock, node, "member");
        member.subscribe("$share/g/spool/#", 2);
        let got: Vec<Message> = (0..10).map(|_| member.expect_message()).collect();
        assert_eq!(by_topic(&got)["spool/x"], (0..10).collect::<Vec<_>>());
        wait_spooled(&flock, &[0, 1], 0.0);
        member.unsubscribe("$share/g/spool/#");
    }
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    flock.wait_converged(3);
    let mut sleeper = Client::connect(flock.nodes[2].mqtt(), &sleeper);
    publisher.publish("spool/end", b"", 1);
    assert_eq!(sleeper.expect_message().topic, "spool/end");
}

/// A node that restarts gracefully, as for an upgrade, misses no message published elsewhere meanwhile.
#[test]
fn spool_delivers_to_persistent_sessions_after_a_graceful_restart() {
    let mut flock = start(2);
    let sleeper = sleeper(&flock, 1);
    flock.wait_route("spool/#", &["node2"]);
    let mut publisher = client(&flock, 0, "publisher");
    for round in 0..3 {
        while_stopped(&mut flock, 1, || publish(&mut publisher, "spool/x", 10 * round..10 * round + 10));
    }
    assert_eq!(by_topic(&all_of(&flock, 1, &sleeper))["spool/x"], (0..30).collect::<Vec<_>>());
}

/// Messages stream to a persistent session at another node while that node, the publisher's
/// node, or both are killed. Every acknowledged message is on at least one disk.
#[test]
fn acknowledged_messages_survive_a_crash_of_either_node_under_load() {
    check_outlives("spool/#", &[&[1], &[0], &[0, 1], &[1, 0]]);
}

/// Like the previous test, for the only member of a shared subscription, at a different node from the
/// publisher.
#[test]
fn acknowledged_shared_subscription_messages_survive_the_publishers_node() {
    check_outlives("$share/g/spool/#", &[&[0], &[0], &[0], &[0]]);
}

/// Kills each set of nodes in `kills` under load. node2 has an offline session subscribed to `filter`.
fn check_outlives(filter: &str, kills: &[&[usize]]) {
    let mut flock = start(2);
    let sleeper = sleeper_for(&flock, 1, filter);
    flock.wait_route("spool/#", &["node2"]);
    // Peers learn after a short delay that a group member is offline.
    std::thread::sleep(Duration::from_millis(300));
    let mut acknowledged = Vec::new();
    for (life, killed) in kills.iter().enumerate() {
        let (mqtt, base) = (flock.nodes[0].mqtt(), life as u32 * 100_000);
        let count = Arc::new(AtomicU32::new(0));
        let (counted, is_over) = (Arc::clone(&count), Arc::new(AtomicU32::new(0)));
        let over = Arc::clone(&is_over);
        let publisher = std::thread::spawn(move || {
            let mut publisher = Client::connect(mqtt, &Options::new(Version::V5, "publisher"));
            // The loop panics when the node dies, at any step of a QoS flow.
            let _ = std::panic::catch_unwind(AssertUnwindSafe(|| {
                for number in base.. {
                    if over.load(Ordering::SeqCst) != 0 {
                        return;
                    }
                    let qos = if number % 2 == 0 { 1 } else { 2 };
                    publisher.publish("spool/x", number.to_string().as_bytes(), qos);
                    counted.fetch_add(1, Ordering::SeqCst);
                }
            }));
        });
        let wait = |least: u32| {
            wait_until(
                "messages are acknowledged",
                PATIENCE,
                || count.load(Ordering::SeqCst),
                |n| least <= *n,
            );
        };
        wait(20);
        killed.iter().for_each(|node| flock.nodes[*node].kill());
        if *killed == [1] {
            wait(count.load(Ordering::SeqCst) + 10);
        }
        is_over.store(1, Ordering::SeqCst);
        publisher.join().expect("the publisher ends");
        acknowledged.extend((0..count.load(Ordering::SeqCst)).map(|number| base + number));
        killed.iter().for_each(|node| flock.nodes[*node].restart());
        flock.nodes.iter_mut().for_each(|node| node.wait_ready());
        flock.wait_converged(2);
        wait_spooled(&flock, &[0], 0.0);
    }
    let messages = all_of(&flock, 1, &sleeper);
    let received = by_topic(&messages).remove("spool/x").unwrap_or_default();
    let missing: Vec<_> = acknowledged.iter().filter(|number| !received.contains(number)).collect();
    assert!(missing.is_empty(), "acknowledged and lost: {missing:?}");
    assert!(received.is_sorted_by(|a, b| a < b), "doubled or out of order: {received:?}");
}

/// The acknowledgement waits for the peer's disk, and falls back to the local spool store after a timeout.
#[test]
fn acknowledgement_falls_back_to_the_local_spool_if_the_peer_is_paused() {
    let mut flock = start_with(2, |_, spec| spec.cluster_lines = "dead_after = \"1h\"\n".to_owned());
    let sleeper = sleeper(&flock, 1);
    flock.wait_route("spool/#", &["node2"]);
    flock.nodes[1].pause();
    let mut publisher = client(&flock, 0, "publisher");
    publish(&mut publisher, "spool/x", 0..10);
    // Kill both nodes, so that the messages can only come from disk.
    flock.nodes[0].kill();
    flock.nodes[1].kill();
    for node in [0, 1] {
        flock.nodes[node].restart();
    }
    flock.nodes.iter_mut().for_each(|node| node.wait_ready());
    flock.wait_converged(2);
    wait_spooled(&flock, &[0], 0.0);
    assert_eq!(by_topic(&all_of(&flock, 1, &sleeper))["spool/x"], (0..10).collect::<Vec<_>>());
}

#[test]
fn spool_is_bounded_and_dropped_when_the_peer_is_forgotten() {
    let lines = "max_spool_bytes = \"20KiB\"\n";
    let mut flock = start_with(2, |_, spec| spec.cluster_lines = lines.to_owned());
    sleeper(&flock, 1);
    flock.wait_route("spool/#", &["node2"]);
    flock.nodes[1].kill();
    flock.wait_state(0, "node2", &["down"]);
    let mut publisher = client(&flock, 0, "publisher");
    for _ in 0..10 {
        publisher.publish("spool/x", &[b'x'; 4_096], 1);
    }
    let dropped = |reason: &str| {
        let labels = format!("reason=\"{reason}\"");
        flock.nodes[0].metric_of("flockmq_messages_dropped_total", &labels)
    };
    assert_eq!(dropped("spool_full"), 6.0, "four fit");
    wait_spooled(&flock, &[0], 4.0);
    let address = flock.nodes[0].http().to_string();
    let forgotten = flockmq(&["cluster", "forget", "node2", "--node", &address]);
    assert!(forgotten.status.success(), "{forgotten:?}");
    wait_until("they are counted", PATIENCE, || dropped("peer_forgotten"), |count| *count == 4.0);
    wait_spooled(&flock, &[0], 0.0);
    flock.nodes[0].kill();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    assert_eq!(spooled(&flock, &[0]), 0.0, "they have left the disk");
}

/// Both sides of a partition publish for persistent sessions of the other one.
#[test]
pub(crate) fn spool_delivers_to_persistent_sessions_on_both_sides_after_a_partition() {
    let Some(network) = Network::new(3) else { return };
    let flock = start_with(3, |node, spec| network.place(node, spec));
    let sleepers = [0, 2].map(|node| sleeper(&flock, node));
    flock.wait_route("spool/#", &["node1", "node3"]);
    let mut publishers = [0, 1, 2].map(|node| client(&flock, node, &format!("publisher{node}")));
    network.cut(Traffic::All, &[0, 1], &[2]);
    // Start publishing before the partition is detected.
    for step in 0..10 {
        for (node, publisher) in publishers.iter_mut().enumerate() {
            publish(publisher, &format!("spool/{node}"), 10 * step..10 * step + 10);
        }
        std::thread::sleep(Duration::from_millis(400));
    }
    for (node, lost) in [(0, "node3"), (1, "node3"), (2, "node1"), (2, "node2")] {
        flock.wait_state(node, lost, &["down"]);
    }
    network.heal();
    flock.wait_converged(3);
    wait_spooled(&flock, &[0, 1, 2], 0.0);
    for (node, sleeper) in [0, 2].into_iter().zip(&sleepers) {
        let messages = all_of(&flock, node, sleeper);
        let found = by_topic(&messages);
        for topic in ["spool/0", "spool/1", "spool/2"] {
            assert_eq!(found[topic], (0..100).collect::<Vec<_>>(), "{topic} at node{}", node + 1);
        }
    }
}
