//! A stream and the position of a persistent reader outlive moves, restarts, drains and the loss of a node.

use super::{
    HALL, WHOLE, expect, from_owner, persistent, publish, publish_padded, reader, stamps, start,
    start_on_disk, start_with, subscribe_from,
};
use crate::bridges::workers::{client, command, json};
use crate::failover::standbys::destroy;
use crate::raft::{in_raft_mode, wait_group};
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::Client;
use crate::support::node::Node;
use crate::support::{PATIENCE, wait_until};

/// Keeps most of the backlog out of the reader's session.
const SMALL_WINDOW: &str = "[mqtt]\nmax_inflight = 4\n";
const BACKLOG: usize = 60;

/// A persistent reader at QoS 2, and the positions and times that it has seen.
struct Reading {
    client: Client,
    seen: Vec<[u64; 2]>,
}

impl Reading {
    /// Publishes the backlog, and reads its first ten messages.
    fn begin(writing: &Node, reading: &Node) -> Self {
        publish_padded(writing, 0..BACKLOG, 30_000);
        let mut client = Client::connect(reading.mqtt(), &persistent());
        subscribe_from(&mut client, WHOLE, 2, "earliest");
        Self { seen: stamps(&expect(&mut client, 0..10)), client }
    }

    /// Breaks the connection, and reads ten further messages at this node.
    #[track_caller]
    fn resume(self, node: &Node) -> Self {
        let (mut client, mut seen) = (self.client.move_to(node.mqtt(), &persistent()), self.seen);
        assert!(client.session_present);
        seen.extend(stamps(&expect(&mut client, seen.len()..seen.len() + 10)));
        Self { client, seen }
    }

    /// Reads on into new messages. A new reader must then find the same positions and times.
    #[track_caller]
    fn finish(mut self, node: &Node) {
        publish(node, BACKLOG..BACKLOG + 5);
        self.seen.extend(stamps(&expect(&mut self.client, self.seen.len()..BACKLOG + 5)));
        assert_eq!(stamps(&expect(&mut reader(node, "earliest"), 0..BACKLOG + 5)), self.seen);
    }
}

#[test]
fn a_reader_keeps_its_position_from_node_to_node() {
    let flock = start(3, SMALL_WINDOW);
    let [owner, second, third] = from_owner(&flock).map(|it| &flock.nodes[it]);
    Reading::begin(owner, second).resume(second).resume(third).resume(owner).resume(second).finish(owner);
}

#[test]
fn a_reader_keeps_its_position_in_raft_mode() {
    let flock = start_with(3, |_, spec| {
        in_raft_mode(spec);
        spec.in_memory = false;
        spec.auth_lines += SMALL_WINDOW;
    });
    wait_group(&flock, 0..3, 3);
    let [owner, second, third] = from_owner(&flock).map(|it| &flock.nodes[it]);
    Reading::begin(owner, second).resume(third).finish(owner);
}

fn check_kill_and_stop(mut flock: Flock) {
    let node = &mut flock.nodes[0];
    let reading = Reading::begin(node, node);
    node.kill();
    node.restart();
    node.wait_ready();
    let reading = reading.resume(node);
    node.terminate();
    assert!(node.wait_exit().success());
    node.restart();
    node.wait_ready();
    reading.resume(node).finish(node);
}

#[test]
fn stream_and_reader_outlive_a_kill_and_a_stop_on_a_disk() {
    check_kill_and_stop(start_on_disk(1, SMALL_WINDOW));
}

#[cfg(feature = "redis")]
#[test]
fn stream_and_reader_outlive_a_kill_and_a_stop_on_redis() {
    let (files, port) = (Flock::empty(), crate::support::ports::free_port());
    let _redis = flockmq_redis_store::test_server::TestServer::start(files.directory(), port, "");
    check_kill_and_stop(start_with(1, |_, spec| {
        spec.auth_lines +=
            &format!("{SMALL_WINDOW}[store]\ntype = 'redis'\nurl = 'redis://127.0.0.1:{port}'");
    }));
}

#[test]
fn a_message_outlives_a_kill_right_after_its_acknowledgement() {
    let mut flock = start_on_disk(1, "");
    let node = &mut flock.nodes[0];
    client(node, "publisher").publish_many(HALL, 300);
    node.kill();
    node.restart();
    node.wait_ready();
    publish(node, 300..301);
    expect(&mut reader(node, "earliest"), 0..301);
}

#[test]
fn a_drain_hands_stream_and_reader_over_without_standbys() {
    let mut flock = start_on_disk(2, &format!("{SMALL_WINDOW}[sessions]\ncopies = 1"));
    let [owner, other] = from_owner(&flock);
    let reading = Reading::begin(&flock.nodes[owner], &flock.nodes[owner]);
    command(&flock.nodes[owner], &["cluster", "drain"]);
    assert!(flock.nodes[owner].wait_exit().success());
    reading.resume(&flock.nodes[other]).finish(&flock.nodes[other]);
}

/// Starts three nodes that soon notice a death, and waits for their standbys.
fn start_with_standbys(in_memory: bool) -> Flock {
    let flock = start_with(3, |_, spec| {
        spec.cluster_lines.clear();
        spec.in_memory = in_memory;
        spec.auth_lines += SMALL_WINDOW;
    });
    wait_copies(&flock, 0..3, 2);
    flock
}

#[test]
fn a_connected_reader_goes_on_when_the_streams_node_is_lost_with_its_disk() {
    let mut flock = start_with_standbys(false);
    let [owner, second, third] = from_owner(&flock);
    let reading = Reading::begin(&flock.nodes[owner], &flock.nodes[second]);
    destroy(&mut flock, owner);
    reading.finish(&flock.nodes[third]);
}

#[test]
fn a_stream_beyond_the_memory_for_copies_is_adopted_from_the_standbys_disk() {
    let mut flock = start_with(2, |_, spec| {
        (spec.in_memory, spec.cluster_lines) = (false, "forward_timeout = '2s'\n".to_owned());
        spec.auth_lines += "max_bytes = '64MiB'\n[sessions]\nmax_copy_bytes = '1MiB'\n";
    });
    wait_copies(&flock, 0..2, 2);
    let [owner, standby] = from_owner(&flock);
    publish_padded(&flock.nodes[owner], 0..100, 30_000);
    let on_disk = || flock.nodes[standby].metric("flockmq_replica_disk_bytes");
    wait_until("the stream is on the standby's disk", PATIENCE, on_disk, |bytes| 3e6 <= *bytes);
    wait_copies(&flock, [owner], 2);
    destroy(&mut flock, owner);
    let adopter = &flock.nodes[standby];
    wait_until("the adoption", PATIENCE, || adopter.metric("flockmq_adoptions_total"), |count| 0.0 < *count);
    publish(adopter, 100..101);
    expect(&mut reader(adopter, "earliest"), 0..101);
}

#[test]
fn the_adopter_of_a_readers_session_has_its_position() {
    let mut flock = start_with_standbys(true);
    let [owner, second, third] = from_owner(&flock);
    let reading = Reading::begin(&flock.nodes[owner], &flock.nodes[second]);
    destroy(&mut flock, second);
    let sessions = || json(&flock.nodes[third], "/api/v1/sessions").to_string();
    wait_until("the session is adopted", PATIENCE, sessions, |it| it.contains("\"reader\""));
    reading.resume(&flock.nodes[third]).finish(&flock.nodes[owner]);
}

#[test]
fn the_past_of_an_ordinary_subscription_comes_once_through_a_move_and_an_adoption() {
    let mut flock = start_with_standbys(true);
    let [owner, second, third] = from_owner(&flock);
    client(&flock.nodes[owner], "publisher").retain(HALL, b"0");
    publish(&flock.nodes[owner], 1..BACKLOG);
    let mut subscriber = Client::connect(flock.nodes[third].mqtt(), &persistent());
    subscribe_from(&mut subscriber, HALL, 2, "earliest");
    expect(&mut subscriber, 0..10);
    publish(&flock.nodes[owner], BACKLOG..BACKLOG + 5);
    let mut subscriber = subscriber.move_to(flock.nodes[second].mqtt(), &persistent());
    expect(&mut subscriber, 10..20);
    wait_copies(&flock, [second], 2);
    destroy(&mut flock, second);
    let adopted = || [owner, third].map(|it| flock.nodes[it].metric("flockmq_adopted_sessions_total"));
    wait_until("the session is adopted", PATIENCE, adopted, |counts| counts.contains(&1.0));
    let mut subscriber = subscriber.move_to(flock.nodes[third].mqtt(), &persistent());
    expect(&mut subscriber, 20..BACKLOG + 5);
    // The retained message would come again before one of these.
    for number in BACKLOG + 5..BACKLOG + 8 {
        publish(&flock.nodes[owner], number..number + 1);
        expect(&mut subscriber, number..number + 1);
    }
}

#[test]
fn a_backup_has_the_stream_and_the_position_of_its_reader() {
    let (source, target) = (start_on_disk(1, SMALL_WINDOW), start_on_disk(2, SMALL_WINDOW));
    let file = source.directory().join("flock.backup").display().to_string();
    let mut reading = Reading::begin(&source.nodes[0], &source.nodes[0]);
    // The node has every acknowledgement of the reader once it has published this message of the same connection.
    let mut witness = client(&source.nodes[0], "witness");
    witness.subscribe("done", 0);
    reading.client.publish("done", b"", 0);
    witness.expect_message();
    command(&source.nodes[0], &["backup", "create", &file]);
    command(&target.nodes[0], &["backup", "restore", &file]);
    reading.resume(&target.nodes[1]).finish(&target.nodes[0]);
}
