//! A node replaces a damaged store with the replicas of its standbys.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::failover::standbys::{collect, publish, sleeper, wait_total};
use crate::monitoring::alarms::wait_alarm;
use crate::support::chance::Chance;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Spec;
use crate::support::{PATIENCE, wait_for, wait_until, wire};

const TOPIC: &str = "post/large";
const MESSAGES: u32 = 400;
const MESSAGE_BYTES: usize = 100_000;
/// An offset in a large table that is within its messages, and that a scrub reaches soon.
const DAMAGE_AT: u64 = 1 << 20;

fn start(nodes: usize, adapt: impl Fn(&mut Spec)) -> Flock {
    Flock::start_replicated(nodes, |_, spec| {
        spec.auth_lines = "[sessions]\nmax_queue_memory = \"1MiB\"\n".to_owned();
        adapt(spec);
    })
}

fn scrub_often(spec: &mut Spec) {
    spec.environment.push(("FLOCKMQ__SCRUB_INTERVAL".to_owned(), "1s".to_owned()));
}

fn data_dir(flock: &Flock) -> PathBuf {
    flock.directory().join("node1")
}

/// Deletes a node's store, and keeps its identity and its replica files.
pub(crate) fn remove_store(data_dir: &Path) {
    fs::remove_dir_all(data_dir.join("store")).expect("the node had a store");
    fs::remove_file(data_dir.join("last-commit")).expect("the node had a mark");
}

/// Gives the first node a queue that is mostly in one of its tables. Returns the session and that table.
fn fill_table(flock: &Flock) -> (Options, PathBuf) {
    let sleeper = sleeper(flock, 0);
    let mut publisher = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "publisher"));
    let mut chance = Chance::new(1);
    let mut payload: Vec<u8> = (0..MESSAGE_BYTES).map(|_| chance.byte()).collect();
    for number in 0..MESSAGES {
        payload[..4].copy_from_slice(&number.to_be_bytes());
        publisher.publish(TOPIC, &payload, 1);
    }
    publisher.disconnect();
    let large_table = || {
        let keyspaces = fs::read_dir(data_dir(flock).join("store/keyspaces")).ok()?.flatten();
        let tables =
            keyspaces.filter_map(|keyspace| fs::read_dir(keyspace.path().join("tables")).ok()).flatten();
        let is_large = |path: &PathBuf| path.metadata().is_ok_and(|metadata| 8 << 20 < metadata.len());
        tables.flatten().map(|table| table.path()).find(is_large)
    };
    let table = wait_for("a large table", PATIENCE, large_table);
    wait_copies(flock, 0..flock.nodes.len(), 2);
    (sleeper, table)
}

fn flip_bit(table: &Path) {
    let file = File::options().read(true).write(true).open(table).expect("the table exists");
    let mut byte = [0];
    file.read_exact_at(&mut byte, DAMAGE_AT).expect("the table is large");
    file.write_all_at(&[byte[0] ^ 1], DAMAGE_AT).expect("the table can be written");
}

/// Makes the store of a stopped node end before its last acknowledged commit.
fn lose_commits(flock: &Flock) {
    fs::write(data_dir(flock).join("last-commit"), u64::MAX.to_be_bytes()).expect("the file can be written");
}

/// Waits until the first node has rejoined as a new one.
fn wait_repaired(flock: &mut Flock) {
    let node = &mut flock.nodes[0];
    wait_until("the repair", 2 * PATIENCE, || node.log(), |log| log.contains("it is moved aside"));
    node.wait_ready();
    wait_alarm(node, "store_repaired", "warning", "Check the disk");
    let count = flock.nodes.len();
    wait_copies(flock, 0..count, 2);
    assert!(data_dir(flock).join("damaged-store/store").is_dir());
}

/// Receives messages until all have come, or the connection is closed.
fn receive(client: &mut Client, received: &mut BTreeSet<u32>) {
    while received.len() < MESSAGES as usize
        && let Ok(packet) = client.next_packet(PATIENCE)
        && packet.kind() == wire::PUBLISH
    {
        let (head, payload) = packet.body.split_at(packet.body.len() - MESSAGE_BYTES);
        received.insert(u32::from_be_bytes(*payload.first_chunk().expect("a number")));
        let packet_id = &head[2 + TOPIC.len()..][..2];
        // The node may have closed the connection, which the next read shows.
        _ = client.try_send(&wire::packet(wire::PUBACK, packet_id));
    }
}

#[test]
fn damaged_table_loses_no_message_that_the_standby_has() {
    let mut flock = start(3, |_| {});
    let (sleeper, table) = fill_table(&flock);
    let mut heir = Client::connect(flock.nodes[2].mqtt(), &Options::new(Version::V5, "heir"));
    heir.subscribe("will", 1);
    let _device =
        Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "device").will("will", b"gone", 1));
    flip_bit(&table);
    let mut received = BTreeSet::new();
    receive(&mut Client::connect(flock.nodes[0].mqtt(), &sleeper), &mut received);
    assert!(received.len() < MESSAGES as usize, "the damage has stopped the node");

    wait_repaired(&mut flock);
    receive(&mut Client::connect(flock.nodes[0].mqtt(), &sleeper), &mut received);
    assert_eq!(received, (0..MESSAGES).collect());
    assert!(!flock.nodes[0].log().contains("it is lost"), "{}", flock.nodes[0].log());
    assert_eq!(heir.expect_message().payload, b"gone", "the stop for a repair is like a crash");

    // The former ID is forgotten even if the node restarts first.
    flock.nodes[0].kill();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    wait_until(
        "the former ID is forgotten",
        2 * PATIENCE,
        || flock.nodes[1].status().nodes.len(),
        |nodes| *nodes == 3,
    );
}

#[test]
fn damage_without_a_standby_raises_an_alarm() {
    let mut flock = start(2, scrub_often);
    let (_, table) = fill_table(&flock);
    flock.nodes[1].kill();
    flock.wait_state(0, "node2", &["down"]);
    flip_bit(&table);
    wait_until(
        "the scrub",
        4 * PATIENCE,
        || flock.nodes[0].metric("flockmq_storage_damaged"),
        |now| *now == 1.0,
    );
    wait_alarm(&flock.nodes[0], "store_damaged", "critical", "no standby");
    assert!(!data_dir(&flock).join("damaged-store").exists());
}

#[test]
fn scrub_finds_damage_before_a_client_needs_the_messages() {
    let mut flock = start(2, scrub_often);
    let (sleeper, table) = fill_table(&flock);
    flip_bit(&table);
    wait_until(
        "the scrub",
        4 * PATIENCE,
        || flock.nodes[0].log(),
        |log| log.contains("the standbys take over"),
    );
    wait_repaired(&mut flock);
    let mut received = BTreeSet::new();
    receive(&mut Client::connect(flock.nodes[1].mqtt(), &sleeper), &mut received);
    assert_eq!(received, (0..MESSAGES).collect());
}

#[test]
fn store_that_does_not_open_is_replaced_after_its_failover() {
    for cluster_lines in ["", "consistency = \"raft\"\n"] {
        let mut flock = start(3, |spec| cluster_lines.clone_into(&mut spec.cluster_lines));
        let sleeper = sleeper(&flock, 0);
        publish(&flock, 0, 0..10);
        let mut publisher = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "retainer"));
        publisher.retain("state", b"on");
        flock.nodes[0].kill();
        lose_commits(&flock);
        flock.nodes[0].restart();

        wait_repaired(&mut flock);
        assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..10));
        wait_total(&flock, &[1, 2], "flockmq_adopted_sessions_total", 1.0);
        let mut reader = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "reader"));
        reader.subscribe("state", 1);
        assert_eq!(reader.expect_message().payload, b"on");
    }
}

#[test]
fn node_whose_store_was_removed_lets_its_standby_take_over_first() {
    let mut flock = start(2, |_| {});
    let sleeper = sleeper(&flock, 0);
    publish(&flock, 0, 0..10);
    flock.nodes[0].kill();
    remove_store(&data_dir(&flock));
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    assert_eq!(flock.nodes[1].metric("flockmq_adoptions_total"), 1.0);
    publish(&flock, 0, 10..20);
    assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..20));
}

#[test]
fn damaged_store_stays_until_a_standby_has_taken_over() {
    let mut flock = start(2, |_| {});
    let sleeper = sleeper(&flock, 0);
    publish(&flock, 0, 0..10);
    flock.nodes[1].pause();
    flock.nodes[0].kill();
    lose_commits(&flock);
    flock.nodes[0].restart();
    assert!(!flock.nodes[0].wait_exit().success());
    assert!(flock.nodes[0].log().contains("flockmq store check"), "{}", flock.nodes[0].log());
    assert!(data_dir(&flock).join("store").is_dir() && !data_dir(&flock).join("damaged-store").exists());

    // The next attempt still knows which incarnation has written the store.
    flock.nodes[1].resume();
    wait_total(&flock, &[1], "flockmq_adoptions_total", 1.0);
    flock.nodes[0].restart();
    wait_repaired(&mut flock);
    assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..10));
}
