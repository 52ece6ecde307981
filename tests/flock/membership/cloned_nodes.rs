//! Copies of a data directory: one that runs beside the original, and one that takes its place.

use std::process::Command;

use crate::membership::lifecycle::check_all_reach_each_other;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};

fn client(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

/// Replaces the data directory `to` with a copy of `from`, whose node must be stopped.
#[track_caller]
fn copy_data(flock: &Flock, from: &str, to: &str) {
    let script = format!("rm -rf '{to}' && cp -r '{from}' '{to}'");
    let copied = Command::new("sh").args(["-c", &script]).current_dir(flock.directory()).status();
    assert!(copied.expect("a shell").success(), "{script}");
}

/// An operator tests a backup or clones a machine. The copy takes a new identity, and the original is not
/// disturbed.
#[test]
fn cloned_data_directory_gets_a_new_node_id() {
    let mut flock = Flock::start(3);
    let options = Options::new(Version::V5, "persistent").persistent();
    let mut owner = Client::connect(flock.nodes[1].mqtt(), &options);
    owner.subscribe("post", 1);
    owner.retain("kept", b"kept");
    flock.nodes[1].terminate();
    assert!(flock.nodes[1].wait_exit().success());
    copy_data(&flock, "node2", "copy");
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    flock.wait_converged(3);
    let mut owner = Client::connect(flock.nodes[1].mqtt(), &options);
    assert!(owner.session_present);
    let original = flock.nodes[0].status().node("node2").cloned().expect("it is there");

    let seeds = vec![flock.nodes[0].spec.mesh_address()];
    let copy = flock.spawn_ready(Spec { seeds, ..Spec::new("copy") });
    flock.wait_converged(4);
    let status = flock.nodes[0].status();
    let (now, other) =
        (status.node("node2").expect("it is there"), status.node("copy").expect("it has joined"));
    assert_eq!((&now.id, now.incarnation), (&original.id, original.incarnation), "not even started anew");
    assert_ne!(now.id, other.id);
    let log = flock.nodes[copy].log();
    assert!(log.contains("another process is running with this node's identity"), "{log}");
    let mut publisher = client(&flock.nodes[copy], "publisher");
    publisher.subscribe("kept", 1);
    assert_eq!(publisher.expect_message().payload, b"kept", "from the others");
    for n in 0..3 {
        publisher.publish("post", &[n], 1);
        assert_eq!(owner.expect_message().payload, [n], "the client was there all the time");
    }
    check_all_reach_each_other(&flock);
    // Both start again, at the same time.
    for n in [1, copy] {
        flock.nodes[n].kill();
    }
    for n in [1, copy] {
        flock.nodes[n].restart();
    }
    flock.wait_converged(4);
}

/// A node gets an earlier copy of its data directory back, as after a damaged disk.
#[test]
fn restored_backup_does_not_revive_delayed_or_retained_messages() {
    let mut flock = Flock::start(3);
    let mut watcher = client(&flock.nodes[0], "watcher");
    watcher.subscribe("later", 1);
    let mut publisher = client(&flock.nodes[2], "publisher");
    publisher.publish("$delayed/4/later", b"once", 1);
    publisher.retain("kept", b"before");
    flock.nodes[2].terminate();
    assert!(flock.nodes[2].wait_exit().success());
    copy_data(&flock, "node3", "backup");
    flock.nodes[2].restart();
    flock.wait_converged(3);
    assert_eq!(watcher.expect_message().payload, b"once");
    client(&flock.nodes[0], "operator").retain("kept", b"after");

    flock.nodes[2].terminate();
    assert!(flock.nodes[2].wait_exit().success());
    copy_data(&flock, "backup", "node3");
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    flock.wait_converged(3);
    let mut reader = client(&flock.nodes[2], "reader");
    reader.subscribe("kept", 1);
    assert_eq!(reader.expect_message().payload, b"after");
    // Overdue delayed messages are published once the node is ready, so a duplicate would arrive before this
    // message.
    reader.publish("$delayed/1/later", b"the next", 1);
    assert_eq!(watcher.expect_message().payload, b"the next");
    let log = flock.nodes[2].log();
    assert!(log.contains("the data directory is an earlier copy"), "{log}");
}
