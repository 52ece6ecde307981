//! With `sessions.copies` above 1, persistent sessions and delayed messages outlive their node.

use std::ops::Range;
use std::time::Duration;

use serde_json::Value;

use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::{Flock, wait_copies};
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::{PATIENCE, http, wait_until};

pub(crate) fn with_copies(spec: &mut Spec, copies: usize) {
    spec.auth_lines = format!("[sessions]\ncopies = {copies}\n");
}

/// Starts nodes and waits until each has its standbys.
pub(crate) fn start(nodes: usize, copies: usize, in_memory: bool) -> Flock {
    let flock = Flock::start_with(nodes, |_, spec| {
        with_copies(spec, copies);
        spec.in_memory = in_memory;
    });
    wait_copies(&flock, 0..nodes, copies);
    flock
}

/// Kills a node and deletes its data directory.
pub(crate) fn destroy(flock: &mut Flock, node: usize) {
    flock.nodes[node].kill();
    if !flock.nodes[node].spec.in_memory {
        let directory = flock.directory().join(&flock.nodes[node].spec.name);
        std::fs::remove_dir_all(directory).expect("the node had a data directory");
    }
}

pub(crate) fn json(node: &Node, path: &str) -> Value {
    serde_json::from_str(&http::get(node.http(), path).expect("an answer").body).expect("JSON")
}

fn total(flock: &Flock, nodes: &[usize], metric: &str) -> f64 {
    nodes.iter().map(|node| flock.nodes[*node].metric(metric)).sum()
}

#[track_caller]
pub(crate) fn wait_total(flock: &Flock, nodes: &[usize], metric: &str, expected: f64) {
    wait_until(metric, PATIENCE, || total(flock, nodes, metric), |now| *now == expected);
}

fn client(flock: &Flock, node: usize, name: &str) -> Client {
    Client::connect(flock.nodes[node].mqtt(), &Options::new(Version::V5, name))
}

/// Creates an offline persistent session that is subscribed to `post/#`.
pub(crate) fn sleeper(flock: &Flock, node: usize) -> Options {
    let options = Options::new(Version::V5, "sleeper").persistent();
    let mut client = Client::connect(flock.nodes[node].mqtt(), &options);
    client.subscribe("post/#", 2);
    client.disconnect();
    options
}

/// Publishes the numbers at QoS 2, to a topic of this node's own.
pub(crate) fn publish(flock: &Flock, node: usize, numbers: Range<u32>) {
    let mut publisher = client(flock, node, &format!("publisher{node}"));
    for number in numbers {
        publisher.publish(&format!("post/{node}"), number.to_string().as_bytes(), 2);
    }
    publisher.disconnect();
}

fn numbers(messages: &[Message]) -> Vec<u32> {
    messages.iter().map(|it| String::from_utf8_lossy(&it.payload).parse().expect("a number")).collect()
}

/// Resumes the session, takes all its messages and disconnects. The end marker shows that the subscription works.
#[track_caller]
pub(crate) fn collect(flock: &Flock, node: usize, sleeper: &Options) -> Vec<u32> {
    let mut subscriber = Client::connect(flock.nodes[node].mqtt(), sleeper);
    assert!(subscriber.session_present);
    client(flock, node, "end").publish("post/end", b"", 1);
    let messages = subscriber.messages_before("post/end");
    // The first round trip completes the exchanges at QoS 2.
    subscriber.ping();
    subscriber.ping();
    subscriber.disconnect();
    numbers(&messages)
}

fn sorted(mut numbers: Vec<u32>) -> Vec<u32> {
    numbers.sort_unstable();
    numbers
}

fn restart(flock: &mut Flock, nodes: &[usize]) {
    nodes.iter().for_each(|node| flock.nodes[*node].restart());
    nodes.iter().for_each(|node| flock.nodes[*node].wait_ready());
    flock.wait_converged(flock.nodes.len());
}

/// The client connects before the death is detected, and waits for its session.
#[test]
fn session_outlives_its_node_and_its_disk() {
    for in_memory in [false, true] {
        let mut flock = start(3, 2, in_memory);
        let sleeper = sleeper(&flock, 2);
        publish(&flock, 2, 0..10);
        publish(&flock, 0, 10..20);
        destroy(&mut flock, 2);
        publish(&flock, 0, 20..30);
        assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..30), "in memory: {in_memory}");
        assert_eq!(total(&flock, &[0, 1], "flockmq_adopted_sessions_total"), 1.0);
    }
}

#[test]
fn adopted_session_gets_a_new_standby_and_outlives_its_adopter() {
    let mut flock = start(3, 2, false);
    let sleeper = sleeper(&flock, 2);
    publish(&flock, 2, 0..10);
    destroy(&mut flock, 2);
    wait_total(&flock, &[0, 1], "flockmq_adoptions_total", 1.0);
    wait_copies(&flock, [0, 1], 2);
    let adopter = usize::from(flock.nodes[1].metric("flockmq_adoptions_total") == 1.0);
    publish(&flock, adopter, 10..20);
    destroy(&mut flock, adopter);
    assert_eq!(collect(&flock, 1 - adopter, &sleeper), Vec::from_iter(0..20));
}

#[test]
fn three_copies_outlive_two_nodes_that_die_together() {
    let mut flock = start(3, 3, false);
    let sleeper = sleeper(&flock, 2);
    publish(&flock, 1, 0..10);
    publish(&flock, 2, 10..20);
    destroy(&mut flock, 1);
    destroy(&mut flock, 2);
    assert_eq!(sorted(collect(&flock, 0, &sleeper)), Vec::from_iter(0..20));
}

/// The session exists before its standby does, and most of its queue is on the disk.
#[test]
fn new_standby_is_filled_with_the_sessions_that_exist() {
    const MESSAGES: u32 = 5_000;
    let mut flock = Flock::start_with(1, |_, spec| {
        with_copies(spec, 2);
        spec.listener_lines = format!("[listener.mqtt]\nmax_queue = {}\n", 2 * MESSAGES);
    });
    let sleeper = sleeper(&flock, 0);
    client(&flock, 0, "publisher").publish_many("post/0", MESSAGES);
    assert_eq!(json(&flock.nodes[0], "/health/ready")["below_copies"], true);
    let Spec { seeds, auth_lines, listener_lines, .. } = flock.nodes[0].spec.clone();
    flock.spawn_ready(Spec { seeds, auth_lines, listener_lines, ..Spec::new("node2") });
    wait_copies(&flock, [0, 1], 2);
    assert_eq!(json(&flock.nodes[0], "/health/ready")["below_copies"], false);
    destroy(&mut flock, 0);
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..MESSAGES));
}

/// The disk still has the session and its first messages, which the client has since received elsewhere.
#[test]
fn node_that_returns_with_its_disk_repeats_nothing() {
    let mut flock = start(3, 2, false);
    let sleeper = sleeper(&flock, 2);
    publish(&flock, 2, 0..10);
    flock.nodes[2].kill();
    assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..10));
    publish(&flock, 1, 10..20);
    restart(&mut flock, &[2]);
    publish(&flock, 1, 20..30);
    assert_eq!(collect(&flock, 2, &sleeper), Vec::from_iter(10..30));
}

#[test]
fn node_that_restarts_at_once_loses_and_repeats_nothing() {
    let mut flock = start(3, 2, false);
    let sleeper = sleeper(&flock, 2);
    for round in 0..3 {
        wait_copies(&flock, 0..3, 2);
        publish(&flock, 0, 10 * round..10 * round + 5);
        flock.nodes[2].kill();
        flock.nodes[2].restart();
        publish(&flock, 0, 10 * round + 5..10 * round + 10);
        flock.nodes[2].wait_ready();
        flock.wait_converged(3);
        assert_eq!(collect(&flock, 2, &sleeper), Vec::from_iter(10 * round..10 * round + 10));
    }
}

/// The standby's replica still has the messages that the client has received while the standby was silent.
#[test]
fn standby_that_fell_behind_does_not_adopt_a_node_that_has_restarted() {
    let Some(network) = Network::new(2) else { return };
    let mut flock = Flock::start_replicated(2, |node, spec| {
        network.place(node, spec);
        // The owner goes on alone after its own `dead_after`, long before the standby would adopt it.
        if node == 1 {
            spec.cluster_lines.push_str("dead_after = \"60s\"\nsession_timeout = \"60s\"\n");
        }
    });
    let sleeper = sleeper(&flock, 0);
    publish(&flock, 0, 0..1);
    network.cut(Traffic::All, &[0], &[1]);
    let mut subscriber = Client::connect(flock.nodes[0].mqtt(), &sleeper);
    assert_eq!(numbers(&[subscriber.expect_message()]), [0]);
    subscriber.ping();
    subscriber.ping();
    flock.nodes[0].kill();
    flock.nodes[0].restart();
    network.heal();
    flock.nodes[0].wait_ready();
    flock.wait_converged(2);
    wait_copies(&flock, 0..2, 2);
    let adopting = || json(&flock.nodes[1], "/api/v1/cluster")["copies"]["adopting"].clone();
    wait_until("the old replica is gone", PATIENCE, adopting, |now| *now == 0);
    assert_eq!(total(&flock, &[1], "flockmq_adoptions_total"), 0.0);
    assert_eq!(collect(&flock, 0, &sleeper), [0; 0]);
}

/// The owner has the message on its disk, but its standby lacks it, so the publisher's node still keeps it.
#[test]
fn unconfirmed_message_reaches_a_session_that_was_adopted_without_it() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = Flock::start_replicated(3, |node, spec| {
        network.place(node, spec);
        spec.cluster_lines.push_str("forward_timeout = \"2s\"\n");
    });
    let sleeper = sleeper(&flock, 0);
    let id = json(&flock.nodes[0], "/api/v1/cluster")["copies"]["standbys"][0]["id"].clone();
    let is_first = flock.nodes[0].status().node("node2").is_some_and(|it| it.id == id);
    let (standby, origin) = if is_first { (1, 2) } else { (2, 1) };
    let mut publisher = client(&flock, origin, "publisher");
    network.cut(Traffic::All, &[standby], &[0, origin]);
    let commits = || total(&flock, &[0], "flockmq_storage_commits_total");
    let before = commits();
    publisher.send(b"\x32\x0c\x00\x06post/0\x00\x07\x007");
    wait_total(&flock, &[0], "flockmq_messages_from_peers_total", 1.0);
    wait_until("the owner has stored the message", PATIENCE, commits, |now| before < *now);
    flock.nodes[origin].pause();
    flock.nodes[0].kill();
    wait_total(&flock, &[standby], "flockmq_adopted_sessions_total", 1.0);
    network.heal();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    flock.nodes[origin].resume();
    flock.wait_converged(3);
    assert_eq!(numbers(&[Client::connect(flock.nodes[standby].mqtt(), &sleeper).expect_message()]), [7]);
}

/// Without data directories, only the standbys carry the session from one node to the next.
#[test]
fn rolling_restart_without_disks_keeps_a_session() {
    let mut flock = start(3, 2, true);
    let sleeper = sleeper(&flock, 0);
    for node in 0..3 {
        publish(&flock, node, 10 * node as u32..10 * node as u32 + 10);
        flock.nodes[node].terminate();
        assert!(flock.nodes[node].wait_exit().success());
        restart(&mut flock, &[node]);
    }
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..30));
}

#[test]
fn sessions_return_from_the_disks_when_all_nodes_were_killed() {
    let mut flock = start(3, 2, false);
    let sleeper = sleeper(&flock, 2);
    publish(&flock, 0, 0..10);
    // Stopped first, so that no node sees another one die.
    flock.nodes.iter().for_each(Node::pause);
    flock.nodes.iter_mut().for_each(Node::kill);
    restart(&mut flock, &[0, 1, 2]);
    publish(&flock, 0, 10..20);
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..20));
}

#[test]
fn paused_node_that_was_adopted_repeats_nothing() {
    let flock = start(3, 2, false);
    let sleeper = sleeper(&flock, 2);
    publish(&flock, 0, 0..10);
    flock.nodes[2].pause();
    wait_total(&flock, &[0, 1], "flockmq_adoptions_total", 1.0);
    publish(&flock, 0, 10..20);
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..20));
    flock.nodes[2].resume();
    flock.wait_converged(3);
    wait_total(&flock, &[0, 1, 2], "flockmq_sessions", 1.0);
    publish(&flock, 0, 20..30);
    assert_eq!(collect(&flock, 2, &sleeper), Vec::from_iter(20..30));
}

/// The sessions of a node that has restarted wait a minute for their clients, and then move.
#[test]
fn idle_adopted_sessions_are_spread_again() {
    let mut flock = start(3, 2, false);
    let devices = Vec::from_iter((0..30).map(|n| Options::new(Version::V5, &format!("d{n}")).persistent()));
    for device in &devices {
        let mut client = Client::connect(flock.nodes[2].mqtt(), device);
        client.subscribe("post/#", 2);
        client.disconnect();
    }
    publish(&flock, 0, 0..3);
    flock.nodes[2].kill();
    restart(&mut flock, &[2]);
    let counts = || Vec::from_iter(flock.nodes.iter().map(|node| node.metric("flockmq_sessions")));
    wait_until("the sessions are spread", Duration::from_secs(60) + PATIENCE, counts, |it| *it == [10.0; 3]);
    publish(&flock, 0, 3..6);
    for device in &devices {
        let mut client = Client::connect(flock.nodes[1].mqtt(), device);
        let messages: Vec<Message> = (0..6).map(|_| client.expect_message()).collect();
        assert_eq!(numbers(&messages), Vec::from_iter(0..6));
    }
}

/// The client stays connected to its node, which the other side takes for dead.
#[test]
fn partitioned_owner_keeps_its_client_and_gets_the_other_sides_messages() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_replicated(3, |node, spec| {
        network.place(node, spec);
        with_copies(spec, 2);
    });
    let mut subscriber = Client::connect(flock.nodes[2].mqtt(), &sleeper(&flock, 2));
    publish(&flock, 0, 0..10);
    network.cut(Traffic::All, &[0, 1], &[2]);
    wait_total(&flock, &[0, 1], "flockmq_adopted_sessions_total", 1.0);
    publish(&flock, 2, 10..20);
    publish(&flock, 0, 20..30);
    let mut messages: Vec<Message> = (0..20).map(|_| subscriber.expect_message()).collect();
    network.heal();
    flock.wait_converged(3);
    messages.extend((20..30).map(|_| subscriber.expect_message()));
    wait_total(&flock, &[0, 1, 2], "flockmq_sessions", 1.0);
    client(&flock, 0, "end").publish("post/end", b"", 1);
    messages.extend(subscriber.messages_before("post/end"));
    assert_eq!(numbers(&messages), Vec::from_iter(0..30));
}

/// Both sides have a subscriber, so the messages of each side also reach the other's adopted copy after the partition.
/// They are more than the dedup window holds.
#[test]
fn partition_with_adoptions_on_both_sides_doubles_nothing() {
    const COUNT: u32 = 600;
    let Some(network) = Network::new(2) else { return };
    let flock = Flock::start_replicated(2, |node, spec| network.place(node, spec));
    let mut subscribers = [0, 1].map(|node| {
        let options = Options::new(Version::V5, &format!("subscriber{node}")).persistent();
        let mut subscriber = Client::connect(flock.nodes[node].mqtt(), &options);
        subscriber.subscribe("post/#", 2);
        subscriber
    });
    network.cut(Traffic::All, &[0], &[1]);
    wait_total(&flock, &[0, 1], "flockmq_adopted_sessions_total", 2.0);
    let mut publisher = client(&flock, 0, "publisher");
    for number in 0..COUNT {
        publisher.publish("post/0", number.to_string().as_bytes(), 2);
        assert_eq!(numbers(&[subscribers[0].expect_message()]), [number]);
    }
    network.heal();
    let messages: Vec<Message> = (0..COUNT).map(|_| subscribers[1].expect_message()).collect();
    assert_eq!(numbers(&messages), Vec::from_iter(0..COUNT));
    assert!(publisher.wait_closed(PATIENCE), "it has published during the partition");
    let mut publisher = client(&flock, 0, "publisher");
    wait_total(&flock, &[0, 1], "flockmq_sessions", 3.0);
    publisher.publish("post/end", b"", 2);
    for subscriber in &mut subscribers {
        assert_eq!(numbers(&subscriber.messages_before("post/end")), [0; 0]);
    }
}

#[test]
fn restarted_node_spools_nothing_for_a_stopped_one_that_was_adopted() {
    let mut flock = start(3, 2, false);
    let sleeper = sleeper(&flock, 2);
    flock.nodes[2].terminate();
    let adoptions = || total(&flock, &[0, 1], "flockmq_adoptions_total");
    wait_until("the adoption", PATIENCE, adoptions, |it| *it == 1.0);
    wait_copies(&flock, [0, 1], 2);
    for node in [0, 1] {
        flock.nodes[node].terminate();
        assert!(flock.nodes[node].wait_exit().success());
        flock.nodes[node].restart();
        flock.nodes[node].wait_ready();
        wait_copies(&flock, [0, 1], 2);
    }
    publish(&flock, 0, 0..10);
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..10));
    wait_total(&flock, &[0, 1], "flockmq_cluster_spool_messages", 0.0);
}

#[test]
fn delayed_message_is_kept_once_when_nodes_stop_and_start_in_the_same_order() {
    let mut flock = start(2, 2, false);
    client(&flock, 0, "publisher").publish("$delayed/600/post/later", b"1", 2);
    for node in &mut flock.nodes {
        node.terminate();
        assert!(node.wait_exit().success());
    }
    for node in &mut flock.nodes {
        node.restart();
        node.wait_ready();
    }
    assert_eq!(total(&flock, &[0, 1], "flockmq_delayed"), 1.0);
}

#[test]
fn forgetting_a_node_that_has_just_died_waits_for_its_adoption() {
    let mut flock = start(3, 2, false);
    let sleeper = sleeper(&flock, 2);
    destroy(&mut flock, 2);
    publish(&flock, 0, 0..2);
    let output =
        flockmq(&["cluster", "forget", "node3", "--force", "--node", &flock.nodes[0].http().to_string()]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(collect(&flock, 1, &sleeper), [0, 1]);
}

/// A publisher goes on through the return, so its newer messages reach the owner while the adopter has older ones.
#[test]
fn owner_that_returns_from_a_pause_delivers_in_order() {
    let flock = start(3, 2, false);
    let mut subscriber = Client::connect(flock.nodes[2].mqtt(), &sleeper(&flock, 2));
    let mut publisher = client(&flock, 0, "publisher");
    flock.nodes[2].pause();
    wait_total(&flock, &[0, 1], "flockmq_adopted_sessions_total", 1.0);
    let mut count = 0_u32;
    let mut publish_next = || {
        publisher.publish("post/0", count.to_string().as_bytes(), 2);
        count += 1;
    };
    (0..20).for_each(|_| publish_next());
    flock.nodes[2].resume();
    while total(&flock, &[0, 1], "flockmq_sessions") != 1.0 {
        (0..20).for_each(|_| publish_next());
    }
    publisher.publish("post/end", b"", 2);
    assert_eq!(numbers(&subscriber.messages_before("post/end")), Vec::from_iter(0..count));
}

/// The session moves from node 0 to node 1 while node 2 does not answer, so node 0 goes on collecting. The client
/// acknowledges those messages at node 1, and then gets a new session at node 2, which cannot reach node 1.
#[test]
pub(crate) fn late_messages_wait_for_the_session_that_has_acknowledged_them() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        with_copies(spec, 1);
    });
    let sleeper = sleeper(&flock, 0);
    network.cut(Traffic::Tcp, &[0], &[2]);
    let mut subscriber = Client::connect(flock.nodes[1].mqtt(), &sleeper);
    assert!(subscriber.session_present);
    publish(&flock, 1, 0..1);
    wait_total(&flock, &[0], "flockmq_sessions", 0.0);
    publish(&flock, 0, 1..10);
    let messages: Vec<Message> = (0..10).map(|_| subscriber.expect_message()).collect();
    assert_eq!(sorted(numbers(&messages)), Vec::from_iter(0..10));
    subscriber.ping();
    subscriber.ping();
    subscriber.disconnect();
    network.cut(Traffic::All, &[1], &[0, 2]);
    flock.wait_state(2, "node2", &["down"]);
    network.heal_cuts_of(Traffic::Tcp);
    let mut subscriber = Client::connect(flock.nodes[2].mqtt(), &sleeper);
    assert!(!subscriber.session_present);
    subscriber.subscribe("post/#", 2);
    flock.wait_state(0, "node3", &["live"]);
    // Node 0 offers its late messages every second.
    std::thread::sleep(Duration::from_secs(4));
    network.heal();
    flock.wait_converged(3);
    wait_total(&flock, &[0, 1, 2], "flockmq_sessions", 1.0);
    client(&flock, 2, "end").publish("post/end", b"", 1);
    assert_eq!(numbers(&subscriber.messages_before("post/end")), [0; 0]);
}

#[test]
fn delayed_message_and_will_of_a_dead_node_are_published_once() {
    let mut flock = start(3, 2, false);
    let mut watcher = client(&flock, 0, "watcher");
    watcher.subscribe("post/#", 2);
    let options = Options::new(Version::V5, "device").persistent().will("post/will", b"1", 1);
    let mut device = Client::connect(flock.nodes[2].mqtt(), &options);
    device.publish("$delayed/6/post/later", b"2", 1);
    wait_total(&flock, &[0, 1], "flockmq_held_wills", 2.0);
    flock.nodes[2].kill();
    assert_eq!(sorted(numbers(&[watcher.expect_message(), watcher.expect_message()])), [1, 2]);
    restart(&mut flock, &[2]);
    client(&flock, 2, "end").publish("post/end", b"", 1);
    assert_eq!(numbers(&watcher.messages_before("post/end")), [0; 0]);
}

/// The subscriber's node has no standbys and is down, so the message exists only in the spool of the node that dies.
#[test]
fn spool_of_a_dead_node_reaches_its_target() {
    let mut flock = Flock::start_with(3, |node, spec| with_copies(spec, if node == 0 { 1 } else { 2 }));
    let sleeper = sleeper(&flock, 0);
    flock.nodes[0].kill();
    for node in [1, 2] {
        flock.wait_state(node, "node1", &["down"]);
    }
    wait_copies(&flock, [1, 2], 2);
    publish(&flock, 2, 0..10);
    destroy(&mut flock, 2);
    wait_total(&flock, &[1], "flockmq_adoptions_total", 1.0);
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    let mut subscriber = Client::connect(flock.nodes[0].mqtt(), &sleeper);
    let messages: Vec<Message> = (0..10).map(|_| subscriber.expect_message()).collect();
    assert_eq!(numbers(&messages), Vec::from_iter(0..10));
}

/// The timeouts are long, so that the acknowledgement cannot go on without the standby.
#[test]
fn acknowledgement_waits_for_the_standby() {
    let flock = Flock::start_replicated(2, |_, spec| {
        with_copies(spec, 2);
        spec.cluster_lines = "forward_timeout = \"20s\"\ndead_after = \"30s\"\n".to_owned();
    });
    sleeper(&flock, 0);
    let mut publisher = client(&flock, 0, "publisher");
    flock.nodes[1].pause();
    publisher.publish("nobody", b"no session needs this", 1);
    publisher.send(b"\x32\x0b\x00\x06post/0\x00\x07\x00");
    assert!(publisher.next_packet(Duration::from_secs(1)).is_err(), "acknowledged with one copy");
    flock.nodes[1].resume();
    assert_eq!(publisher.next_packet(PATIENCE).expect("the PUBACK").packet_id(), 7);
}

#[test]
fn standby_without_room_is_reported_and_the_owner_serves_on() {
    let flock = Flock::start_replicated(2, |_, spec| {
        with_copies(spec, 2);
        spec.auth_lines += "max_copy_bytes = \"1MiB\"\n";
    });
    let sleeper = sleeper(&flock, 0);
    let mut publisher = client(&flock, 0, "publisher");
    (0..20).for_each(|number| {
        publisher.publish("post/0", format!("{}{number}", "0".repeat(100_000)).as_bytes(), 1)
    });
    // The queue fits on the standby's disk, but delayed messages need its memory.
    (0..12).for_each(|_| publisher.publish("$delayed/3600/later", &[0; 100_000], 1));
    wait_total(&flock, &[1], "flockmq_replicas_refused_total", 1.0);
    wait_copies(&flock, [0], 1);
    wait_total(&flock, &[1], "flockmq_replica_bytes", 0.0);
    assert_eq!(json(&flock.nodes[0], "/health/ready")["below_copies"], true);
    let alarm = || json(&flock.nodes[0], "/api/v1/cluster")["nodes"][0]["alarm"].to_string();
    wait_until("the status raises an alarm", PATIENCE, alarm, |alarm| alarm.contains("max_copy_bytes"));
    assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..20));
}

#[test]
fn commands_show_the_standby_of_a_session_and_the_cost_of_losing_its_node() {
    let flock = Flock::start_with(2, |node, spec| with_copies(spec, 2 - node));
    wait_copies(&flock, [0], 2);
    sleeper(&flock, 0);
    let _alone = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "alone").persistent());
    let run = |command: &str| {
        let line = format!("{command} --node {}", flock.nodes[1].http());
        let output = flockmq(&Vec::from_iter(line.split(' ')));
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let standby = format!("{}: full", flock.nodes[1].status().node("node2").expect("itself").id);
    for (command, is_success, parts) in [
        ("sessions sleeper", true, ["2 of 2", &standby]),
        ("cluster plan remove node1", true, ["node1: sessions 1,", "fail over to node2"]),
        ("cluster plan remove node2", false, ["they would be lost", "node1 would be under-replicated"]),
    ] {
        let (has_succeeded, text) = run(command);
        assert!(
            has_succeeded == is_success && parts.iter().all(|part| text.contains(part)),
            "{command}: {text}"
        );
    }
    assert_eq!(run("cluster plan remove node9"), (false, String::new()));
}

/// The death is not yet detected when the standby is told to stop.
#[test]
fn standby_that_stops_first_adopts_a_node_that_has_just_died() {
    let mut flock = Flock::start_replicated(3, |_, spec| {
        with_copies(spec, 2);
        spec.cluster_lines = "dead_after = \"6s\"\n".to_owned();
    });
    let sleeper = sleeper(&flock, 2);
    publish(&flock, 2, 0..10);
    wait_total(&flock, &[0, 1], "flockmq_replica_sessions", 1.0);
    let standby = usize::from(flock.nodes[1].metric("flockmq_replica_sessions") == 1.0);
    destroy(&mut flock, 2);
    let readiness = || json(&flock.nodes[standby], "/health/ready");
    wait_until("the standby reports its last copy", PATIENCE, readiness, |it| it["below_copies"] == true);
    let address = flock.nodes[standby].http().to_string();
    let plan = flockmq(&["cluster", "plan", "remove", &flock.nodes[standby].spec.name, "--node", &address]);
    assert!(!plan.status.success(), "{plan:?}");
    flock.nodes[standby].terminate();
    assert!(flock.nodes[standby].wait_exit().success());
    assert_eq!(collect(&flock, 1 - standby, &sleeper), Vec::from_iter(0..10));
}
