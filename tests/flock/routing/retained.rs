//! Retained messages in a flock: a subscriber at any node gets the latest retained message, whichever node
//! accepted it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::Flock;
use crate::support::inbox::Properties;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, wait_until};

type Values = BTreeMap<String, String>;

fn values(entries: &[(&str, &str)]) -> Values {
    entries.iter().map(|(topic, payload)| ((*topic).to_owned(), (*payload).to_owned())).collect()
}

fn client(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

/// The retained messages that a new subscriber receives immediately.
fn fresh(node: &Node, filter: &str) -> Values {
    let mut subscriber = client(node, "fresh");
    subscriber.subscribe(filter, 1);
    subscriber.ping();
    let mut values = Values::new();
    while let Some(message) = subscriber.message(Duration::from_millis(10)) {
        if !message.retain {
            continue; // It was published just now, and is not kept here by any means yet.
        }
        let payload = String::from_utf8(message.payload).unwrap();
        let before = values.insert(message.topic.clone(), payload);
        assert_eq!(before, None, "{} came twice", message.topic);
    }
    subscriber.disconnect();
    values
}

/// Waits until a new subscriber at each node receives exactly `entries`.
#[track_caller]
fn check_everywhere(nodes: &[Node], filter: &str, entries: &[(&str, &str)]) {
    let expected = values(entries);
    for node in nodes {
        let what = format!("{} has {expected:?}", node.spec.name);
        wait_until(&what, PATIENCE, || fresh(node, filter), |found| *found == expected);
    }
}

#[test]
fn retained_updates_and_removals_replicate_to_all_nodes() {
    let flock = Flock::start(3);
    let mut publishers = [0, 1, 2].map(|n| client(&flock.nodes[n], &format!("publisher{n}")));
    publishers[0].retain("room/1", b"20");
    publishers[1].retain("room/2", b"21");
    check_everywhere(&flock.nodes, "room/+", &[("room/1", "20"), ("room/2", "21")]);
    publishers[2].retain("room/1", b"22");
    check_everywhere(&flock.nodes, "room/+", &[("room/1", "22"), ("room/2", "21")]);
    publishers[0].retain("room/2", b"");
    publishers[0].retain("room/2", b"");
    check_everywhere(&flock.nodes, "room/+", &[("room/1", "22")]);
    for node in &flock.nodes {
        assert_eq!(node.metric("flockmq_retained"), 1.0, "{}", node.spec.name);
    }
}

/// [MQTT5-3.3.1-12]: an existing subscriber receives the message once, with RETAIN cleared.
#[test]
fn an_established_subscriber_elsewhere_gets_each_retained_message_once_as_it_is_published() {
    let flock = Flock::start(2);
    let mut subscriber = client(&flock.nodes[1], "subscriber");
    subscriber.subscribe("room/#", 1);
    let mut publisher = client(&flock.nodes[0], "publisher");
    for n in 0..50 {
        publisher.retain("room/1", format!("{n}").as_bytes());
    }
    publisher.publish("room/end", b"", 1);
    let messages = subscriber.messages_before("room/end");
    let payloads: Vec<String> =
        messages.iter().map(|message| String::from_utf8(message.payload.clone()).unwrap()).collect();
    assert_eq!(payloads, (0..50).map(|n| n.to_string()).collect::<Vec<_>>());
    assert!(messages.iter().all(|message| !message.retain));
}

#[test]
pub(crate) fn retained_conflicts_after_a_partition_resolve_to_the_last_write() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let mut publishers = [0, 2].map(|n| client(&flock.nodes[n], &format!("publisher{n}")));
    for topic in ["both", "deleted", "deleted then set", "untouched"] {
        publishers[0].retain(topic, b"before");
    }
    let before = ["both", "deleted", "deleted then set", "untouched"].map(|topic| (topic, "before"));
    check_everywhere(&flock.nodes, "+", &before);

    network.cut(Traffic::All, &[0, 1], &[2]);
    for (node, lost) in [(0, "node3"), (1, "node3"), (2, "node1"), (2, "node2")] {
        flock.wait_state(node, lost, &["down"]);
    }
    let [majority, minority] = &mut publishers;
    majority.retain("both", b"majority");
    majority.retain("deleted then set", b"");
    minority.retain("deleted", b"");
    minority.retain("minority", b"new");
    std::thread::sleep(Duration::from_millis(5)); // One machine has one clock.
    minority.retain("both", b"minority");
    minority.retain("deleted then set", b"again");
    let split = values(&[("both", "majority"), ("deleted", "before"), ("untouched", "before")]);
    assert_eq!(fresh(&flock.nodes[0], "+"), split);

    network.heal();
    flock.wait_converged(3);
    let after =
        [("both", "minority"), ("deleted then set", "again"), ("minority", "new"), ("untouched", "before")];
    check_everywhere(&flock.nodes, "+", &after);
    // The result is stable.
    std::thread::sleep(Duration::from_secs(3));
    for node in &flock.nodes {
        assert_eq!(fresh(node, "+"), values(&after), "{}", node.spec.name);
    }
    flock.nodes.iter_mut().for_each(Node::assert_alive);
}

#[test]
fn joining_or_restarted_node_has_all_retained_messages_when_ready() {
    const MESSAGES: usize = 100;
    let mut flock = Flock::start(2);
    let mut publisher = client(&flock.nodes[0], "publisher");
    for n in 0..MESSAGES {
        publisher.retain(&format!("many/{n}"), format!("{n}").as_bytes());
    }
    publisher.retain("many/0", b"");
    let expected: Values = (1..MESSAGES).map(|n| (format!("many/{n}"), n.to_string())).collect();

    let mut joiner = Spec::new("node3");
    joiner.seeds = vec![flock.nodes[0].spec.mesh_address()];
    let at = flock.spawn_ready(joiner);
    assert_eq!(fresh(&flock.nodes[at], "many/#"), expected);
    let repaired = flock.nodes[at].metric("flockmq_retained_repaired_total");
    assert!((MESSAGES - 2) as f64 <= repaired, "{repaired}");

    // The node has its earlier messages on disk, so only later changes need repair.
    for round in 0..2 {
        flock.nodes[at].kill();
        publisher.retain("many/1", format!("round {round}").as_bytes());
        flock.nodes[at].restart();
        flock.nodes[at].wait_ready();
        let mut expected = expected.clone();
        expected.insert("many/1".to_owned(), format!("round {round}"));
        assert_eq!(fresh(&flock.nodes[at], "many/#"), expected);
    }
    let repaired = flock.nodes[at].metric("flockmq_retained_repaired_total");
    assert!(repaired <= 2.0, "{repaired}");
}

#[test]
fn a_retained_will_and_a_delayed_message_are_kept_by_all_nodes() {
    let flock = Flock::start(2);
    let options = Options::new(Version::V5, "mortal").retained_will("status/mortal", b"gone", 1);
    let mut mortal = Client::connect(flock.nodes[0].mqtt(), &options);
    mortal.retain("status/mortal", b"here");
    mortal.retain("$delayed/1/status/later", b"done");
    check_everywhere(&flock.nodes, "status/mortal", &[("status/mortal", "here")]);
    mortal.die();
    check_everywhere(&flock.nodes, "status/#", &[("status/later", "done"), ("status/mortal", "gone")]);
}

#[test]
fn retained_message_expiry_is_permanent_on_all_nodes() {
    let flock = Flock::start(2);
    let mut publisher = client(&flock.nodes[0], "publisher");
    let short = Properties { message_expiry: Some(2), ..Properties::default() };
    publisher.retain("long", b"1");
    // The message may expire before a stalled node shows it.
    let retain_and_look = || {
        publisher.retain_with("short", b"1", &short);
        [0, 1].map(|node| fresh(&flock.nodes[node], "#"))
    };
    let both = values(&[("long", "1"), ("short", "1")]);
    wait_until("each node has both", PATIENCE, retain_and_look, |found| found.iter().all(|it| *it == both));
    check_everywhere(&flock.nodes, "#", &[("long", "1")]);
    std::thread::sleep(Duration::from_secs(5)); // More than two digests.
    check_everywhere(&flock.nodes, "#", &[("long", "1")]);
}

#[test]
fn full_retained_replica_counts_refusals_and_limits_repair_traffic() {
    const ROOM: usize = 5;
    let flock = Flock::start_with(2, |node, spec| {
        if node == 1 {
            spec.auth_lines = format!("[retained]\nmax_messages = {ROOM}\n");
        }
    });
    let mut publisher = client(&flock.nodes[0], "publisher");
    for n in 0..4 * ROOM {
        publisher.retain(&format!("many/{n}"), b"1");
    }
    let small = &flock.nodes[1];
    let refused = || small.metric("flockmq_retained_refused_total");
    wait_until("the rest is refused", PATIENCE, refused, |count| *count >= (3 * ROOM) as f64);
    assert_eq!(fresh(small, "many/#").len(), ROOM);
    assert_eq!(small.metric("flockmq_retained"), ROOM as f64);
    assert_eq!(fresh(&flock.nodes[0], "many/#").len(), 4 * ROOM);
    std::thread::sleep(Duration::from_secs(6)); // Three digests.
    for node in &flock.nodes {
        let questions = node.metric_of("flockmq_cluster_repairs_total", "reason=\"retained\"");
        assert!(questions <= 6.0, "{}: {questions} questions", node.spec.name);
    }
}

/// Starts a flock in fetch mode: each node stores only the retained messages published to it.
#[track_caller]
fn fetching(count: usize) -> Flock {
    Flock::start_with(count, |_, spec| {
        spec.auth_lines = "[retained]\nmode = \"fetch\"\nwindow = \"1s\"\n".to_owned();
    })
}

/// The retained messages that a new subscriber receives, until none arrives for `quiet`.
#[track_caller]
fn fetched(node: &Node, filter: &str, quiet: Duration) -> Values {
    let mut subscriber = client(node, "fetching");
    subscriber.subscribe(filter, 1);
    let mut values = Values::new();
    while let Some(message) = subscriber.message(quiet) {
        if !message.retain {
            continue; // It was published just now.
        }
        let before = values.insert(message.topic.clone(), String::from_utf8(message.payload).unwrap());
        assert_eq!(before, None, "{} came twice", message.topic);
    }
    subscriber.disconnect();
    values
}

#[test]
fn retained_fetch_mode_returns_the_newest_message_per_topic() {
    let flock = fetching(3);
    let mut publishers = [0, 1, 2].map(|n| client(&flock.nodes[n], &format!("publisher{n}")));
    let mut established = client(&flock.nodes[2], "established");
    established.subscribe("room/+", 1);
    let check = |expected: &[(&str, &str)], kept: [f64; 3]| {
        for (node, kept) in flock.nodes.iter().zip(kept) {
            let what = format!("{} gets {expected:?}", node.spec.name);
            let look = || fetched(node, "room/+", Duration::from_millis(300));
            wait_until(&what, PATIENCE, look, |found| *found == values(expected));
            let stored = || node.metric("flockmq_retained");
            wait_until("each keeps its own", PATIENCE, stored, |stored| *stored == kept);
        }
    };
    publishers[0].retain("room/1", b"20");
    publishers[0].retain("room/2", b"20");
    publishers[1].retain("room/3", b"21");
    check(&[("room/1", "20"), ("room/2", "20"), ("room/3", "21")], [2.0, 1.0, 0.0]);
    publishers[2].retain("room/1", b"22");
    publishers[1].retain("room/2", b"");
    check(&[("room/1", "22"), ("room/3", "21")], [0.0, 1.0, 1.0]);
    publishers[0].retain("room/1", b"");
    publishers[2].retain("room/3", b"");
    check(&[], [0.0, 0.0, 0.0]);
    // The existing subscriber received every message live, once.
    publishers[2].publish("room/end", b"", 1);
    let mut payloads: Vec<String> = Vec::new();
    for message in established.messages_before("room/end") {
        assert!(!message.retain);
        payloads.push(format!("{} {}", message.topic, String::from_utf8_lossy(&message.payload)));
    }
    payloads.sort_unstable();
    let expected = ["room/1 ", "room/1 20", "room/1 22", "room/2 ", "room/2 20", "room/3 ", "room/3 21"];
    assert_eq!(payloads, expected);
}

/// The paused node holds three retained topics. Meanwhile one is replaced and one is removed at another node.
#[test]
fn retained_fetch_skips_an_unresponsive_node_after_the_window() {
    let flock = fetching(3);
    let mut publishers = [0, 1].map(|n| client(&flock.nodes[n], &format!("publisher{n}")));
    publishers[0].retain("here", b"1");
    for topic in ["there", "newer", "removed"] {
        publishers[1].retain(topic, b"old");
    }
    let window = Duration::from_millis(1_500);
    assert_eq!(fetched(&flock.nodes[2], "+", window).len(), 4);
    flock.nodes[1].pause();
    let mut subscriber = client(&flock.nodes[2], "subscriber");
    subscriber.subscribe("+", 1);
    // A publish within the fetch window is delivered live, and no older retained message may follow it.
    let mut publisher = client(&flock.nodes[0], "publisher2");
    publisher.retain("newer", b"new");
    let mut found = Vec::new();
    while let Some(message) = subscriber.message(Duration::from_millis(2_500)) {
        found.push((message.topic, String::from_utf8(message.payload).unwrap(), message.retain));
    }
    assert!(found.len() < 3, "{found:?}");
    found.sort_unstable();
    let expected = [("here", "1", true), ("newer", "new", false)];
    assert_eq!(
        found,
        expected.map(|(topic, payload, retain)| (topic.to_owned(), payload.to_owned(), retain))
    );

    flock.wait_state(0, "node2", &["down"]);
    publisher.retain("removed", b"");
    flock.nodes[1].resume();
    flock.wait_converged(3);
    let after = values(&[("here", "1"), ("newer", "new"), ("there", "old")]);
    for node in &flock.nodes {
        let look = || fetched(node, "+", window);
        wait_until(&format!("{} has the newest", node.spec.name), PATIENCE, look, |found| *found == after);
    }
}
