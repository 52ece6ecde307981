//! Real partitions: nodes in network namespaces, cut apart by the kernel and joined again.
//!
//! Where namespaces cannot be made (no root, no `nft`) each test says SKIPPED and passes.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde_json::Value;

use crate::failover::standbys::with_copies;
use crate::fixtures::network::{Network, Traffic};
use crate::membership::mutual_tls::Files;
use crate::partitions::minority::cluster_command;
use crate::support::flock::Flock;
use crate::support::http;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::{PATIENCE, wait_for, wait_until};

/// By default the others must report a lost node within this time. Part of the outside contract.
const REPORTED_DOWN_WITHIN: Duration = Duration::from_secs(5);

/// Three nodes, each in a namespace. `None` if namespaces are unavailable.
fn three_nodes() -> Option<(Network, Flock)> {
    three_nodes_with(2)
}

fn three_nodes_with(copies: usize) -> Option<(Network, Flock)> {
    let network = Network::new(3)?;
    let flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        with_copies(spec, copies);
    });
    Some((network, flock))
}

fn client(flock: &Flock, node: usize, name: &str) -> Client {
    Client::connect(flock.nodes[node].mqtt(), &Options::new(Version::V5, name))
}

/// A message that is published at one node now reaches a subscriber at another.
#[track_caller]
fn check_flow(publisher: &mut Client, subscriber: &mut Client, topic: &str, payload: &str) {
    publisher.publish(topic, payload.as_bytes(), 1);
    let message = subscriber.expect_message();
    assert_eq!((message.topic.as_str(), message.payload.as_slice()), (topic, payload.as_bytes()));
}

/// The client is connected on both sides. After healing, the newer connection stays and receives the older
/// one's unacknowledged messages.
#[test]
pub(crate) fn two_sessions_of_a_client_become_one_when_a_partition_heals() {
    const SESSION_TAKEN_OVER: u8 = 0x8E;
    let Some((network, flock)) = three_nodes_with(1) else { return };
    let options = Options::new(Version::V5, "torn").persistent();
    let mut older = Client::connect(flock.nodes[2].mqtt(), &options);
    older.subscribe("torn/#", 1);
    network.cut(Traffic::All, &[0, 1], &[2]);
    for (node, lost) in [(0, "node3"), (1, "node3"), (2, "node1"), (2, "node2")] {
        flock.wait_state(node, lost, &["down"]);
    }
    let mut newer = Client::connect(flock.nodes[0].mqtt(), &options);
    assert!(!newer.session_present, "its session is on the other side");
    newer.subscribe("torn/#", 1);
    let mut there = client(&flock, 2, "there");
    there.publish("torn/there", b"not acknowledged", 1);

    network.heal();
    flock.wait_converged(3);
    assert!(older.wait_closed(PATIENCE), "the older connection is closed");
    assert_eq!(older.disconnect_reason, Some(SESSION_TAKEN_OVER));
    assert_eq!(newer.expect_message().topic, "torn/there");
    flock.wait_route("torn/#", &["node1"]);
    assert!(there.wait_closed(PATIENCE), "it has published on the smaller side");
    let mut there = client(&flock, 2, "there");
    check_flow(&mut there, &mut newer, "torn/again", "once");
    newer.ping();
    assert!(newer.message(Duration::ZERO).is_none(), "and only once");
    let sessions: f64 = flock.nodes.iter().map(|node| node.metric("flockmq_sessions")).sum();
    assert_eq!(sessions, 2.0, "one of the client, one of the publisher");
}

/// Two nodes are cut off from each other, and a third reaches both. Messages published at the third go to
/// both sessions. Only a flock without standbys lets the client begin the second one.
#[test]
pub(crate) fn session_merge_after_a_partial_partition_delivers_each_message_once() {
    let Some((network, flock)) = three_nodes_with(1) else { return };
    let options = Options::new(Version::V5, "twofold").persistent();
    let mut client = Client::connect(flock.nodes[2].mqtt(), &options);
    client.subscribe("two/#", 2);
    client.disconnect();
    let mut publisher = self::client(&flock, 1, "publisher");
    let publish = |publisher: &mut Client, numbers: std::ops::Range<u8>| {
        numbers.for_each(|n| publisher.publish("two/fold", &[n], 1 + n % 2));
    };
    publish(&mut publisher, 0..10);
    network.cut(Traffic::All, &[0], &[2]);
    flock.wait_state(0, "node3", &["suspect", "down"]);
    flock.wait_state(2, "node1", &["suspect", "down"]);

    let mut client = Client::connect(flock.nodes[0].mqtt(), &options);
    assert!(!client.session_present, "the node that has it cannot be asked");
    client.subscribe("two/#", 2);
    publish(&mut publisher, 10..20);
    let numbers = |messages: Vec<Message>| messages.iter().map(|it| it.payload[0]).collect::<Vec<_>>();
    let early = (10..20).map(|_| client.expect_message()).collect();
    assert_eq!(numbers(early), (10..20).collect::<Vec<_>>());
    client.disconnect();
    publish(&mut publisher, 20..30);

    network.heal();
    flock.wait_converged(3);
    let older = || flock.nodes[2].metric("flockmq_sessions");
    wait_until("the older session has joined", PATIENCE, older, |count| *count == 0.0);
    let mut client = Client::connect(flock.nodes[0].mqtt(), &options);
    assert!(client.session_present);
    publish(&mut publisher, 30..40);
    publisher.publish("two/end", b"", 2);
    let late = numbers(client.messages_before("two/end"));
    assert_eq!(late, (0..10).chain(20..40).collect::<Vec<_>>());
}

#[test]
pub(crate) fn both_sides_of_a_partition_serve_and_join_without_a_restart() {
    let Some((network, mut flock)) = three_nodes() else { return };
    let lasting = Options::new(Version::V5, "client2").persistent();
    let mut clients = [
        client(&flock, 0, "client0"),
        client(&flock, 1, "client1"),
        Client::connect(flock.nodes[2].mqtt(), &lasting),
    ];
    clients[2].subscribe("from/#", 1);
    let before = flock.nodes[0].status();

    network.cut(Traffic::All, &[0, 1], &[2]);
    for (node, lost) in [(0, "node3"), (1, "node3"), (2, "node1"), (2, "node2")] {
        flock.wait_state(node, lost, &["down"]);
    }
    // Both sides keep serving, and their clients change subscriptions meanwhile.
    clients[0].subscribe("majority/#", 1);
    let [first, second, third] = &mut clients;
    third.subscribe("minority/#", 1);
    check_flow(second, first, "majority/1", "two nodes are left");
    third.publish("minority/1", b"one node is left", 1);
    assert_eq!(third.expect_message().payload, b"one node is left");
    third.unsubscribe("from/#");
    // This side has no route for the topic, so no drop is counted and the message is not forwarded after
    // healing.
    let dropped = |flock: &Flock| flock.nodes[2].metric("flockmq_messages_dropped_total");
    let dropped_before = dropped(&flock);
    third.publish("majority/lost", b"for nobody here", 1);
    assert_eq!(dropped(&flock), dropped_before);

    network.heal();
    flock.wait_converged(3);
    flock.wait_route("from/#", &[]);
    // The other side has missed what this client published, so it is closed. Its subscription stays.
    assert!(third.wait_closed(PATIENCE));
    *third = Client::connect(flock.nodes[2].mqtt(), &lasting);
    assert!(third.session_present);
    check_flow(third, first, "majority/2", "from the other side");
    check_flow(first, third, "minority/2", "and back");
    let after = flock.nodes[0].status();
    for name in ["node1", "node2", "node3"] {
        let (before, after) = (before.node(name).unwrap(), after.node(name).unwrap());
        assert_eq!((&before.id, before.incarnation), (&after.id, after.incarnation), "{name} was restarted");
    }
    flock.nodes.iter_mut().for_each(Node::assert_alive);
}

/// The answer of the readiness check, which a partition leaves at 200: both sides serve.
#[track_caller]
fn ready(node: &Node) -> Value {
    let answer = http::get(node.http(), "/health/ready").expect("the node answers");
    assert_eq!(answer.status, 200, "{answer:?}");
    let body: Value = serde_json::from_str(&answer.body).expect("JSON");
    assert_eq!((&body["ready"], &body["reasons"]), (&Value::Bool(true), &Value::Array(Vec::new())));
    body
}

/// The output of `flockmq cluster status`.
#[track_caller]
fn printed_status(node: &Node) -> String {
    let output = flockmq(&["cluster", "status", "--node", &node.http().to_string()]);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
pub(crate) fn a_partition_shows_in_readiness_metrics_sys_and_status_within_the_detection_time() {
    let Some((network, flock)) = three_nodes() else { return };
    let cut_off = &flock.nodes[0];
    let mut reader = client(&flock, 0, "reader");
    reader.subscribe("$SYS/cluster/nodes/live", 0);
    let mut told = client(&flock, 0, "told");
    told.subscribe("$SYS/cluster/partition_suspected", 0);
    let suspected = || cut_off.metric("flockmq_cluster_partition_suspected");
    assert_eq!(suspected(), 0.0);
    assert_eq!(ready(cut_off)["peers"], Value::Array(Vec::new()));
    assert!(!printed_status(cut_off).contains("partition"), "{}", printed_status(cut_off));

    network.cut(Traffic::All, &[0], &[1, 2]);
    let down = || cut_off.metric_of("flockmq_cluster_peers", "state=\"down\"");
    wait_until("both peers are counted as down", REPORTED_DOWN_WITHIN, down, |count| *count == 2.0);
    wait_until("a partition is suspected", REPORTED_DOWN_WITHIN, suspected, |suspected| *suspected == 1.0);
    let body = ready(cut_off);
    assert_eq!(body["partition_suspected"], true);
    let mut missing: Vec<[&str; 3]> = body["peers"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|peer| ["name", "state", "reason"].map(|key| peer[key].as_str().unwrap()))
        .collect();
    missing.sort_unstable(); // They come in the order of their ids.
    assert_eq!(missing, [["node2", "down", "silent"], ["node3", "down", "silent"]], "{body}");
    assert!(body["peers"][0]["state_for_ms"].as_u64().is_some_and(|ms| ms < 60_000), "{body}");
    let printed = printed_status(cut_off);
    let line = printed.lines().find(|line| line.starts_with("partition suspected: ")).expect("it is said");
    assert!(line.contains("node2 down for ") && line.contains("node3 down for "), "{line}");
    expect_value(&mut reader, b"1");
    expect_value(&mut told, b"true");

    network.heal();
    flock.wait_converged(3);
    wait_until("no peer is counted as down", PATIENCE, down, |count| *count == 0.0);
    wait_until("nothing is suspected", PATIENCE, suspected, |suspected| *suspected == 0.0);
    let body = ready(cut_off);
    assert_eq!((&body["partition_suspected"], &body["peers"]), (&false.into(), &Value::Array(Vec::new())));
    expect_value(&mut told, b"false");
}

/// Reads values until this one comes.
#[track_caller]
fn expect_value(reader: &mut Client, value: &[u8]) {
    while reader.expect_message().payload != value {}
}

/// Waits for `node` to raise an alarm about a peer. Checks status, metric, readiness and log.
#[track_caller]
fn wait_alarm(node: &Node, about: &str, kind: &str, words: &str) {
    let name = &node.spec.name;
    let alarm = || node.status().node(about).map(|seen| seen.alarm.clone()).unwrap_or_default();
    wait_until(&format!("{name} complains about {about}"), PATIENCE, alarm, |alarm| alarm.contains(words));
    let metric = || node.metric_of("flockmq_cluster_disagreements", &format!("kind=\"{kind}\""));
    wait_until(&format!("{name} counts {kind}"), PATIENCE, metric, |count| 1.0 <= *count);
    let printed = printed_status(node);
    assert!(printed.contains(&format!("alarm: {about}: ")) && printed.contains(words), "{printed}");
    let body = ready(node);
    let peers = body["peers"].as_array().expect("a list");
    assert!(peers.iter().any(|peer| peer["name"] == about && peer["alarm"] != ""), "{body}");
    let count = node.log().matches("gossip and link disagree").count();
    assert!((1..=2).contains(&count), "{count} times, once for each peer:\n{}", node.log());
}

#[track_caller]
fn wait_no_alarm(flock: &Flock) {
    for node in &flock.nodes {
        wait_for(&format!("{} complains no longer", node.spec.name), PATIENCE, || {
            let is_quiet = node.status().nodes.iter().all(|seen| seen.alarm.is_empty());
            (is_quiet && node.metric("flockmq_cluster_disagreements") == 0.0).then_some(())
        });
    }
}

#[test]
pub(crate) fn asymmetric_partition_is_detected_and_heals() {
    let Some((network, flock)) = three_nodes() else { return };
    let mut subscriber = client(&flock, 1, "subscriber");
    let mut publisher = client(&flock, 0, "publisher");
    network.cut_one_way(Traffic::All, 0, 1);
    // No round trip works between the two nodes, but node3 still reaches both.
    for (node, other) in [(0, "node2"), (1, "node1")] {
        flock.wait_state(node, other, &["suspect", "down"]);
    }
    let mut third = client(&flock, 2, "third");
    third.subscribe("one/way", 1);
    check_flow(&mut publisher, &mut third, "one/way", "to node3");
    network.heal();
    flock.wait_converged(3);
    subscriber.subscribe("both/ways", 1);
    check_flow(&mut publisher, &mut subscriber, "both/ways", "again");
}

/// Links alone carry everything: heartbeats, routes and messages.
#[test]
pub(crate) fn without_gossip_the_links_carry_on() {
    let Some((network, flock)) = three_nodes() else { return };
    network.cut(Traffic::Udp, &[0], &[1, 2]);
    network.cut(Traffic::Udp, &[1], &[2]);
    let mut subscriber = client(&flock, 1, "subscriber");
    let mut publisher = client(&flock, 0, "publisher");
    let mut round = 0;
    // Continue until the alarm is raised, which takes much longer than failure detection.
    let is_alarmed = |node: &Node| node.metric("flockmq_cluster_disagreements") == 2.0;
    while !flock.nodes.iter().all(is_alarmed) {
        assert!(round < 100_000, "nobody complains");
        let topic = format!("round/{round}");
        subscriber.subscribe(&topic, 1);
        check_flow(&mut publisher, &mut subscriber, &topic, "by the links");
        subscriber.unsubscribe(&topic);
        round += 1;
    }
    for node in &flock.nodes {
        assert_eq!(node.status().live(), 3, "{} sees all as live", node.spec.name);
        let other = if node.spec.name == "node1" { "node2" } else { "node1" };
        wait_alarm(node, other, "no_gossip", "allow UDP");
    }
    network.heal();
    flock.wait_converged(3);
    wait_no_alarm(&flock);
}

fn check_broken_link(network: &Network, flock: &Flock) {
    let mut publisher = client(flock, 0, "publisher");
    let mut subscriber = client(flock, 1, "subscriber");
    subscriber.subscribe("across", 1);
    network.cut(Traffic::All, &[0], &[1]);
    flock.wait_state(0, "node2", &["suspect"]);
    let refusal = cluster_command(&flock.nodes[2], &["plan", "remove", "node3"]).unwrap_err();
    assert!(refusal.contains("node3"), "before the link is carried: {refusal}");
    for (node, other) in [(0, "node2"), (1, "node1")] {
        wait_alarm(&flock.nodes[node], other, "no_link", "allow TCP");
        flock.wait_state(node, other, &["live"]);
    }
    check_flow(&mut publisher, &mut subscriber, "across", "by way of node3");
    publisher.subscribe("back", 1);
    check_flow(&mut subscriber, &mut publisher, "back", "the same way");
    wait_alarm(&flock.nodes[0], "node2", "no_link", "allow TCP");
    let refusal = cluster_command(&flock.nodes[2], &["plan", "remove", "node3"]).unwrap_err();
    assert!(refusal.contains("node3 carries a broken link"), "{refusal}");
    let refusal = cluster_command(&flock.nodes[2], &["drain", "node3"]).unwrap_err();
    assert!(refusal.contains("this node carries a broken link"), "{refusal}");
    let refusal = cluster_command(&flock.nodes[2], &["restart", "--dry-run"]).unwrap_err();
    assert!(refusal.contains("this node carries a broken link"), "{refusal}");

    network.heal();
    wait_no_alarm(flock);
    check_flow(&mut publisher, &mut subscriber, "across", "directly");
}

#[test]
pub(crate) fn third_node_carries_a_link_that_stays_broken() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        with_copies(spec, 2);
        spec.http_lines.push_str("allow_changes = true\n");
    });
    check_broken_link(&network, &flock);
}

#[test]
fn third_node_carries_a_broken_link_with_certificates() {
    let Some(network) = Network::new(3) else { return };
    let files = Files::with_authorities(&["ours"]);
    let flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        files.equip(spec, &["ours"]);
        spec.http_lines.push_str("allow_changes = true\n");
        // The test needs the default timeouts.
        let tls_at = spec.cluster_lines.find("[cluster.tls]").expect("the section");
        spec.cluster_lines.drain(..tls_at);
    });
    check_broken_link(&network, &flock);
}

/// Without links nothing can be forwarded: the peers are suspect, and known to be alive.
#[test]
fn without_links_gossip_tells_that_a_peer_lives() {
    let Some((network, flock)) = three_nodes() else { return };
    let mut publisher = client(&flock, 0, "publisher");
    let mut subscriber = client(&flock, 1, "subscriber");
    subscriber.subscribe("kept/#", 1);
    network.cut(Traffic::Tcp, &[0], &[1]);
    flock.wait_state(0, "node2", &["suspect"]);
    flock.wait_state(1, "node1", &["suspect"]);
    // A message published meanwhile is queued for the peer and delivered when the link returns.
    publisher.publish("kept/1", b"kept", 1);
    wait_alarm(&flock.nodes[0], "node2", "no_link", "allow TCP");
    wait_alarm(&flock.nodes[1], "node1", "no_link", "allow TCP");
    assert_eq!(flock.nodes[2].metric("flockmq_cluster_disagreements"), 0.0, "node3 reaches both");
    network.heal();
    assert_eq!(subscriber.expect_message().payload, b"kept");
    flock.wait_converged(3);
    wait_no_alarm(&flock);
}

/// The third node's HTTP interface is on loopback in its own namespace, so only remote queries over the links
/// can reach it.
#[test]
fn remote_query_reaches_a_node_with_an_unreachable_http_address() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = Flock::empty();
    let mut specs: Vec<Spec> = (1..=3).map(|n| Spec::new(&format!("node{n}"))).collect();
    for (node, spec) in specs.iter_mut().enumerate() {
        network.place(node, spec);
    }
    let seeds: Vec<String> = specs.iter().map(Spec::mesh_address).collect();
    specs[2].host = Ipv4Addr::LOCALHOST; // Of its own namespace.
    for spec in specs {
        flock.spawn(Spec { seeds: seeds.clone(), ..spec });
    }
    let hidden = flock.nodes.pop().expect("the third node");
    flock.nodes[0].wait_ready();
    flock.wait_converged(3);
    let mut publisher = client(&flock, 0, "publisher");
    publisher.retain("kept", b"secret");
    let near = flock.nodes[0].http();
    let ask = |arguments: &[&str]| {
        let output = flockmq(&[arguments, &["--node", &near.to_string()]].concat());
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_eq!(ask(&["cluster", "verify"]).trim(), "all 3 nodes are in sync");
    assert!(ask(&["sessions", "--on", "node3", "--json"]).contains("\"unreachable\": []"));
    assert!(!ask(&["explain", "a/b"]).contains("not known"));
    // The near node's access restrictions also apply to remote queries, even though the hidden node allows
    // more to local callers.
    let status: Value = serde_json::from_str(&http::get(near, "/api/v1/cluster").unwrap().body).unwrap();
    let nodes = status["nodes"].as_array().unwrap();
    let id = nodes.iter().find(|node| node["name"] == "node3").and_then(|node| node["id"].as_str()).unwrap();
    let at = |path: &str| http::get(near, &format!("/api/v1/at/{id}/{path}")).unwrap();
    let kept = || at("retained?scope=node").body.contains("kept");
    wait_until("the message is there", PATIENCE, kept, |is_there| *is_there);
    let refused = at("retained?scope=node&payload=9");
    assert!(refused.status == 403 && !refused.body.contains("secret"), "{refused:?}");
    assert_eq!(at(&format!("at/{id}/cluster")).status, 400);
    assert_eq!(http::get(near, "/api/v1/at/ab/cluster").unwrap().status, 404);
    // A dead node is still reported as unreachable.
    drop(hidden);
    let output = flockmq(&["cluster", "verify", "--node", &near.to_string()]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(
        said.contains("node3 could not be queried") && said.contains("the other 2 are in sync"),
        "{said}"
    );
}
