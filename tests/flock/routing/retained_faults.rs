//! One fault neither loses an acknowledged retained message nor replaces it by an older one.

use std::time::Duration;

use crate::failover::standbys::{destroy, start};
use crate::failover::unreachable_sessions::admitted;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, flockmq};
use crate::support::{PATIENCE, wait_for, wait_until, wire};

fn client(node: &Node, name: &str) -> Client {
    admitted(node, &Options::new(Version::V5, name))
}

/// Sends a retained message at QoS 1 without waiting for its acknowledgement.
fn send_retained(client: &mut Client, topic: &str, payload: &[u8]) {
    client.send(&wire::Publish::new(Version::V5, topic, payload).qos(1, 99).retain(true).encode());
}

#[track_caller]
fn expect_acknowledgement(client: &mut Client) {
    assert_eq!(client.next_packet(PATIENCE).ok().map(|it| it.kind()), Some(wire::PUBACK));
}

#[track_caller]
fn wait_retained(node: &Node, topic: &str, payload: &[u8]) {
    let mut reader = client(node, &format!("reader of {topic} at {}", node.spec.name));
    let look = || {
        reader.subscribe(topic, 0);
        reader.message(Duration::from_secs(1)).filter(|it| it.retain).map(|it| it.payload)
    };
    wait_until("the message is retained", PATIENCE, look, |found| found.as_deref() == Some(payload));
}

#[test]
fn retained_message_is_not_acknowledged_while_the_only_peer_hangs() {
    for spool in ["", "max_spool_bytes = \"0\"\n"] {
        let flock = Flock::start_with(2, |_, spec| {
            spec.in_memory = true;
            spec.cluster_lines = format!("dead_after = \"1h\"\n{spool}");
        });
        wait_copies(&flock, 0..2, 2);
        let mut writer = client(&flock.nodes[0], "writer");
        flock.nodes[1].pause();
        send_retained(&mut writer, "state", b"on");
        // Twice `cluster.forward_timeout`.
        assert!(writer.next_packet(Duration::from_secs(1)).is_err(), "{spool}");
        flock.nodes[1].resume();
        expect_acknowledgement(&mut writer);
        let retained = || flock.nodes[1].metric("flockmq_retained");
        wait_until("the peer has the message", PATIENCE, retained, |count| *count == 1.0);
    }
}

#[test]
fn retained_publish_that_waited_out_a_pause_wins_only_if_its_client_is_still_there() {
    let flock = start(3, 2, false);
    let [mut moving, mut staying] = ["moving", "staying"].map(|name| client(&flock.nodes[2], name));
    flock.nodes[2].pause();
    send_retained(&mut moving, "moved", b"stale");
    send_retained(&mut moving, "end", b"read");
    moving.die();
    flock.wait_state(0, "node3", &["down"]);
    let mut other = client(&flock.nodes[0], "other");
    other.retain("moved", b"newer");
    other.retain("stayed", b"older");
    send_retained(&mut staying, "stayed", b"newest");
    flock.nodes[2].resume();
    expect_acknowledgement(&mut staying);
    for node in &flock.nodes {
        wait_retained(node, "end", b"read");
        wait_retained(node, "moved", b"newer");
        wait_retained(node, "stayed", b"newest");
    }
}

#[test]
fn acknowledged_retained_message_wins_after_a_pause_that_outlasts_the_keep_alive() {
    let flock = start(3, 2, false);
    let mut other = client(&flock.nodes[0], "other");
    // A slow test can miss the Keep Alive before the pause.
    wait_for("a client has stayed connected", PATIENCE, || {
        flock.wait_converged(3);
        let mut staying = admitted(&flock.nodes[2], &Options::new(Version::V5, "staying").keep_alive(1));
        flock.nodes[2].pause();
        flock.wait_state(0, "node3", &["down"]);
        other.retain("stayed", b"older");
        _ = staying.try_send(b"\x33\x11\x00\x06stayed\x00\x01\x00newest");
        flock.nodes[2].resume();
        staying.next_packet(PATIENCE).ok().filter(|it| it.kind() == wire::PUBACK).map(drop)
    });
    flock.nodes.iter().for_each(|node| wait_retained(node, "stayed", b"newest"));
}

#[test]
fn retained_message_outlives_its_node_in_fetch_mode() {
    let mut flock =
        Flock::start_with(2, |_, spec| spec.auth_lines = "[retained]\nmode = \"fetch\"\n".to_owned());
    wait_copies(&flock, 0..2, 2);
    let mut writer = client(&flock.nodes[1], "writer");
    for (topic, payload) in [("deleted", "1"), ("kept", "1"), ("deleted", ""), ("kept", "2")] {
        writer.retain(topic, payload.as_bytes());
    }
    destroy(&mut flock, 1);
    flock.wait_state(0, "node2", &["down"]);
    let survivor = &flock.nodes[0];
    let forgotten = flockmq(&["cluster", "forget", "node2", "--node", &survivor.http().to_string()]);
    assert!(forgotten.status.success(), "{forgotten:?}");
    wait_retained(survivor, "kept", b"2");
    wait_until("one is retained", PATIENCE, || survivor.metric("flockmq_retained"), |count| *count == 1.0);
}
