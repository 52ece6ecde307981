//! Replicas and failovers are on disk, so they outlast the end of all nodes.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::failover::standbys::{collect, destroy, publish, sleeper, wait_total};
use crate::monitoring::alarms::wait_alarm;
use crate::storage::repair::remove_store;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_until};

/// The time for which starting nodes wait for a missing one.
const START_WAIT: Duration = Duration::from_secs(30);

fn start(nodes: usize, copy_durability: &str) -> Flock {
    Flock::start_replicated(nodes, |_, spec| {
        spec.auth_lines = format!("[sessions]\ncopy_durability = \"{copy_durability}\"\n");
    })
}

/// Stops all nodes before the first is killed, so that none sees another fail.
fn cut_power(flock: &mut Flock) {
    for node in &flock.nodes {
        node.pause();
    }
    for node in &mut flock.nodes {
        node.kill();
    }
}

/// Starts all nodes but the last, which they wait for in vain.
fn start_without_the_last(flock: &mut Flock) {
    let others = flock.nodes.len() - 1;
    for node in &mut flock.nodes[..others] {
        node.restart();
    }
    // The first node that gives up ends the wait of the others.
    wait_until(
        "the wait ends",
        START_WAIT + PATIENCE,
        || flock.nodes[..others].iter().map(Node::log).collect::<String>(),
        |logs| logs.contains("have not returned"),
    );
    for node in &mut flock.nodes[..others] {
        node.wait_ready();
    }
}

fn folder(flock: &Flock, node: usize) -> PathBuf {
    flock.directory().join(&flock.nodes[node].spec.name).join("cluster")
}

fn files(flock: &Flock, node: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder(flock, node)).into_iter().flatten();
    entries.map(|entry| entry.expect("an entry").path()).collect()
}

/// Waits until a node's replica files have this text.
fn wait_stored(flock: &Flock, node: usize, text: &str) {
    let has_text =
        |path: &PathBuf| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(text);
    wait_until(text, PATIENCE, || files(flock, node), |paths| paths.iter().any(has_text));
}

#[test]
fn power_cut_and_a_lost_disk_lose_nothing_when_both_disks_are_awaited() {
    let mut flock = start(3, "sync");
    let sleeper = sleeper(&flock, 2);
    publish(&flock, 2, 0..10);
    publish(&flock, 0, 10..20);
    cut_power(&mut flock);
    fs::remove_dir_all(flock.directory().join("node3")).expect("the node had a data directory");

    start_without_the_last(&mut flock);
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..20));
    wait_total(&flock, &[0, 1], "flockmq_sessions_presumed_absent_total", 0.0);
}

#[test]
fn shutdown_of_all_nodes_and_a_lost_disk_lose_nothing_from_before_the_shutdown() {
    let mut flock = start(3, "async");
    let sleeper = sleeper(&flock, 2);
    publish(&flock, 0, 0..20);
    // The last node has no standby left when it stops.
    for node in &mut flock.nodes {
        node.terminate();
        assert!(node.wait_exit().success());
    }
    fs::remove_dir_all(flock.directory().join("node3")).expect("the node had a data directory");

    start_without_the_last(&mut flock);
    assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..20));
}

#[test]
fn wills_of_a_node_that_does_not_return_are_published_from_its_replica() {
    let mut flock = start(3, "sync");
    let watcher = Options::new(Version::V5, "watcher").persistent();
    let mut client = Client::connect(flock.nodes[0].mqtt(), &watcher);
    client.subscribe("gone/+", 1);
    client.disconnect();
    let device = |name: &str| Options::new(Version::V5, name).will(&format!("gone/{name}"), b"", 1);
    Client::connect(flock.nodes[2].mqtt(), &device("departed")).disconnect();
    wait_total(&flock, &[2], "flockmq_sessions", 0.0);
    // Their CONNACKs wait for the standby's disk, and so does the end of the Will above.
    let options = [device("clean"), device("persistent").persistent()];
    let _devices = options.map(|options| Client::connect(flock.nodes[2].mqtt(), &options));
    cut_power(&mut flock);

    start_without_the_last(&mut flock);
    let mut client = Client::connect(flock.nodes[0].mqtt(), &watcher);
    let mut topics: Vec<String> = (0..2).map(|_| client.expect_message().topic).collect();
    topics.sort();
    assert_eq!(topics, ["gone/clean", "gone/persistent"]);

    // The node still has these Wills in its store, and would publish them before a later one.
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    flock.wait_converged(3);
    wait_total(&flock, &[0, 1, 2], "flockmq_held_wills", 0.0);
    drop(Client::connect(flock.nodes[2].mqtt(), &device("later")));
    assert_eq!(client.expect_message().topic, "gone/later");
}

#[test]
fn stored_will_does_not_replace_what_its_client_has_retained_since() {
    check_stored_will_against_a_newer_value(|_| {});
}

#[test]
fn stored_will_does_not_replace_a_value_from_before_the_standbys_last_start() {
    check_stored_will_against_a_newer_value(|standby| {
        standby.terminate();
        assert!(standby.wait_exit().success());
        standby.restart();
    });
}

fn check_stored_will_against_a_newer_value(before_the_failover: impl FnOnce(&mut Node)) {
    let mut flock = start(2, "sync");
    let device =
        |name: &str| Options::new(Version::V5, name).retained_will(&format!("state/{name}"), b"offline", 1);
    let _devices = ["returning", "lost"].map(|name| Client::connect(flock.nodes[1].mqtt(), &device(name)));
    cut_power(&mut flock);

    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    let mut returning = Client::connect(flock.nodes[0].mqtt(), &device("returning"));
    returning.retain("state/returning", b"sleeping");
    returning.disconnect();
    before_the_failover(&mut flock.nodes[0]);

    let log = || flock.nodes[0].log();
    let has_tried_both = |log: &String| log.matches("publishing the Will").count() == 2;
    wait_until("both Wills", START_WAIT + PATIENCE, log, has_tried_both);
    let mut reader = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "reader"));
    for (topic, value) in [("state/lost", "offline"), ("state/returning", "sleeping")] {
        reader.subscribe(topic, 1);
        assert_eq!(reader.expect_message().payload, value.as_bytes());
    }
}

/// Connects a device whose retained Will has this delay, and retains "online" on the Will's topic.
fn device_with_a_delayed_will(node: &Node, seconds: u32) -> Client {
    let options = Options::new(Version::V5, "device").persistent().will_delay(seconds);
    let mut device = Client::connect(node.mqtt(), &options.retained_will("state/device", b"offline", 1));
    device.retain("state/device", b"online");
    device
}

fn wait_offline(node: &Node, timeout: Duration) {
    let retained_value = || {
        let mut reader = Client::connect(node.mqtt(), &Options::new(Version::V5, "reader"));
        reader.subscribe("state/device", 1);
        reader.expect_message().payload.to_vec()
    };
    wait_until("the Will is retained", timeout, retained_value, |value| value == b"offline");
}

#[test]
fn delayed_will_from_a_replica_file_survives_a_restart_of_the_new_owner() {
    const DELAY: u32 = 45;
    let mut flock = start(2, "sync");
    let _device = device_with_a_delayed_will(&flock.nodes[1], DELAY);
    cut_power(&mut flock);

    flock.nodes[0].restart();
    let log = || flock.nodes[0].log();
    wait_until("the failover", START_WAIT + PATIENCE, log, |log| log.contains("failover complete"));
    flock.nodes[0].terminate();
    assert!(flock.nodes[0].wait_exit().success());
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    wait_offline(&flock.nodes[0], Duration::from_secs(DELAY.into()) + PATIENCE);
}

#[test]
fn delayed_will_that_has_moved_replaces_what_its_connection_had_retained() {
    let mut flock = start(2, "async");
    drop(device_with_a_delayed_will(&flock.nodes[1], 10));
    flock.nodes[1].terminate();
    assert!(flock.nodes[1].wait_exit().success());
    wait_offline(&flock.nodes[0], Duration::from_secs(10) + PATIENCE);
}

#[test]
fn damaged_replica_fails_over_with_an_alarm_and_its_late_owner_brings_the_rest() {
    let mut flock = start(2, "async");
    let sleeper = sleeper(&flock, 1);
    publish(&flock, 1, 0..10);
    let mut publisher = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "publisher"));
    publisher.publish("post/damaged", b"10", 2);
    wait_stored(&flock, 0, "post/damaged");
    cut_power(&mut flock);
    for path in files(&flock, 0) {
        let mut bytes = fs::read(&path).expect("the file can be read");
        let topic = bytes.windows(7).position(|window| window == b"damaged").expect("the message is stored");
        bytes[topic] ^= 1;
        fs::write(path, bytes).expect("the file can be written");
    }

    start_without_the_last(&mut flock);
    assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..10));
    wait_alarm(&flock.nodes[0], "incomplete_failover", "warning", "start it");
    assert!(flock.nodes[0].log().contains("it is damaged"), "{}", flock.nodes[0].log());

    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    flock.wait_converged(2);
    wait_total(&flock, &[0, 1], "flockmq_sessions", 1.0);
    assert!(collect(&flock, 0, &sleeper).contains(&10));
}

#[test]
fn late_owner_keeps_its_sessions_if_the_standby_has_lost_the_end_of_its_file() {
    let mut flock = start(2, "sync");
    let sleeper = sleeper(&flock, 1);
    publish(&flock, 1, 0..10);
    let earlier: Vec<_> = files(&flock, 0)
        .into_iter()
        .map(|path| (fs::read(&path).expect("the file can be read"), path))
        .collect();
    publish(&flock, 1, 10..20);
    cut_power(&mut flock);
    for (bytes, path) in earlier {
        fs::write(path, bytes).expect("the file can be written");
    }

    start_without_the_last(&mut flock);
    wait_total(&flock, &[0], "flockmq_adoptions_total", 1.0);
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    flock.wait_converged(2);
    wait_total(&flock, &[0, 1], "flockmq_sessions", 1.0);
    assert!(collect(&flock, 0, &sleeper).contains(&19));
}

#[test]
fn store_that_a_power_cut_has_damaged_is_replaced_from_the_replica_file() {
    let mut flock = start(2, "sync");
    let sleeper = sleeper(&flock, 1);
    publish(&flock, 1, 0..10);
    cut_power(&mut flock);
    let mark = flock.directory().join("node2/last-commit");
    fs::write(mark, u64::MAX.to_be_bytes()).expect("the file can be written");

    flock.nodes[1].restart();
    start_without_the_last(&mut flock);
    let node = &mut flock.nodes[1];
    wait_until("the repair", PATIENCE, || node.log(), |log| log.contains("it is moved aside"));
    node.wait_ready();
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..10));
}

#[test]
fn node_whose_store_was_removed_does_not_make_its_standby_delete_the_replica() {
    let mut flock = start(2, "sync");
    let sleeper = sleeper(&flock, 1);
    publish(&flock, 1, 0..10);
    cut_power(&mut flock);
    remove_store(&flock.directory().join("node2"));

    // The owner starts long before its standby, and waits for it in vain.
    flock.nodes[1].restart();
    let log = || flock.nodes[1].log();
    wait_until("the wait ends", START_WAIT + PATIENCE, log, |log| log.contains("have not returned"));
    flock.nodes[1].wait_ready();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    let failovers = || flock.nodes[0].metric("flockmq_adoptions_total");
    wait_until("the failover", START_WAIT + PATIENCE, failovers, |count| *count == 1.0);
    assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..10));
}

#[test]
fn node_whose_store_was_removed_waits_for_its_seeds() {
    let mut flock = start(2, "sync");
    let sleeper = sleeper(&flock, 0);
    publish(&flock, 1, 0..10);
    cut_power(&mut flock);
    remove_store(&flock.directory().join("node2"));

    flock.nodes[1].restart();
    let log = || flock.nodes[1].log();
    wait_until("the wait begins", PATIENCE, log, |log| log.contains("waiting up to 30 s for its seeds"));
    flock.nodes[0].restart();
    let log = || flock.nodes[0].log();
    wait_until("the failover", START_WAIT + PATIENCE, log, |log| log.contains("failover complete"));
    flock.nodes[1].wait_ready();
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..10));
}

#[test]
fn standalone_node_that_becomes_a_cluster_does_not_wait_for_its_seeds() {
    let mut flock = Flock::empty();
    flock.spawn_ready(Spec::standalone("node1"));
    let standalone = flock.nodes.remove(0).spec.clone();

    let seeds = vec![format!("127.0.0.1:{}", free_port())];
    flock.spawn(Spec { in_cluster: true, seeds, ..standalone });
    let log = || flock.nodes[0].log();
    let log = wait_until("the start", START_WAIT + PATIENCE, log, |log| log.contains("cluster started"));
    assert!(!log.contains("no usable store"), "{log}");
}

#[test]
fn replica_without_sessions_keeps_no_node_from_serving() {
    let mut flock = start(3, "sync");
    cut_power(&mut flock);
    for node in &mut flock.nodes[..2] {
        node.restart();
    }
    for node in &mut flock.nodes[..2] {
        node.wait_ready();
    }
    // One of the two has the replica, and still waits for its owner.
    let logs: String = flock.nodes[..2].iter().map(Node::log).collect();
    assert!(logs.contains("restored the replica") && !logs.contains("failover started"), "{logs}");
}

#[test]
fn empty_session_in_place_of_a_lost_one_raises_an_alarm() {
    let mut flock = start(2, "memory");
    let sleeper = sleeper(&flock, 1);
    let lost_id = flock.nodes[0].status().node("node2").expect("it is listed").id.clone();
    publish(&flock, 0, 0..10);
    cut_power(&mut flock);
    assert_eq!(files(&flock, 0), [] as [PathBuf; 0]);

    start_without_the_last(&mut flock);
    assert!(!Client::connect(flock.nodes[0].mqtt(), &sleeper).session_present);
    wait_alarm(&flock.nodes[0], "sessions_missing", "critical", "cluster forget");

    let output = flockmq(&["cluster", "forget", &lost_id, "--node", &flock.nodes[0].http().to_string()]);
    assert!(output.status.success(), "{output:?}");
    let mut newcomers = 0;
    let count_newcomer = || {
        let counted = || flock.nodes[0].metric("flockmq_sessions_presumed_absent_total");
        let before = counted();
        newcomers += 1;
        let options = Options::new(Version::V5, &format!("newcomer{newcomers}")).persistent();
        Client::connect(flock.nodes[0].mqtt(), &options).disconnect();
        counted() - before
    };
    wait_until("a new client is not counted", PATIENCE, count_newcomer, |count| *count == 0.0);
}

#[test]
fn replica_that_cannot_be_stored_raises_an_alarm_and_is_stored_later() {
    let mut flock = start(2, "async");
    flock.nodes[0].kill();
    if folder(&flock, 0).exists() {
        fs::remove_dir_all(folder(&flock, 0)).expect("the folder can be removed");
    }
    fs::write(folder(&flock, 0), "no folder").expect("the file can be written");
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    wait_copies(&flock, 0..2, 2);
    let sleeper = sleeper(&flock, 1);
    publish(&flock, 1, 0..10);
    wait_alarm(&flock.nodes[0], "replicas_not_stored", "warning", "only in memory");

    fs::remove_file(folder(&flock, 0)).expect("the file can be removed");
    wait_total(&flock, &[0], "flockmq_replicas_not_stored", 0.0);
    wait_stored(&flock, 0, "post/1");
    destroy(&mut flock, 1);
    assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..10));
}

#[test]
fn replica_file_shrinks_when_its_messages_are_delivered() {
    const MIB: usize = 1 << 20;
    let flock = start(2, "async");
    let options = Options::new(Version::V5, "reader").persistent();
    let mut client = Client::connect(flock.nodes[1].mqtt(), &options);
    client.subscribe("large", 1);
    let mut publisher = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "publisher"));
    wait_stored(&flock, 0, "large");
    let first_files = files(&flock, 0);
    for _ in 0..40 {
        publisher.publish("large", &vec![0; MIB / 2], 1);
        assert_eq!(client.expect_message().payload.len(), MIB / 2);
    }

    let is_replaced = |paths: &Vec<PathBuf>| !paths.iter().any(|path| first_files.contains(path));
    wait_until("the first file is deleted", PATIENCE, || files(&flock, 0), is_replaced);
    wait_stored(&flock, 0, "reader");
    let bytes = || flock.nodes[0].metric("flockmq_replica_file_bytes");
    wait_until("the new file is short", PATIENCE, bytes, |bytes| *bytes < (8 * MIB) as f64);
}

#[test]
fn node_that_returns_after_the_others_have_restarted_repeats_nothing() {
    let mut flock = start(3, "async");
    let sleeper = sleeper(&flock, 2);
    flock.nodes[2].kill();
    wait_total(&flock, &[0, 1], "flockmq_adoptions_total", 1.0);
    for node in 0..2 {
        wait_copies(&flock, 0..2, 2);
        flock.nodes[node].terminate();
        assert!(flock.nodes[node].wait_exit().success());
        flock.nodes[node].restart();
        flock.nodes[node].wait_ready();
    }
    wait_copies(&flock, 0..2, 2);
    publish(&flock, 0, 0..10);
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..10));
    wait_total(&flock, &[0], "flockmq_cluster_spool_messages", 0.0);
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    wait_copies(&flock, 0..3, 2);
    assert_eq!(collect(&flock, 2, &sleeper), [0; 0]);
}
