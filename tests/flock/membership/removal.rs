//! `flockmq cluster remove` keeps a node out until it is joined again.

use crate::partitions::minority::cluster_command;
use crate::raft::{self, sleeper, wait_unready, wake};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, flockmq};
use crate::support::{PATIENCE, wait_for};

const ADVICE: &str = "this node was removed from its cluster";

fn start() -> Flock {
    Flock::start_replicated(3, |_, spec| spec.auth_lines += "[mqtt]\nmax_connect_hold = \"0s\"\n")
}

#[test]
fn removed_node_stays_out_through_all_restarts_until_it_is_joined() {
    let mut flock = start();
    let sleeper = sleeper(&flock.nodes[2]);
    assert!(cluster_command(&flock.nodes[0], &["remove", "node3"]).unwrap_err().contains("not down"));
    flock.nodes[2].kill();
    flock.wait_state(0, "node3", &["down"]);
    assert!(cluster_command(&flock.nodes[0], &["remove", "node3"]).unwrap().contains("is removed"));

    for node in &mut flock.nodes[..2] {
        wait_for("the node is gone", PATIENCE, || node.status().node("node3").is_none().then_some(()));
    }
    for node in &mut flock.nodes[..2] {
        node.terminate();
        assert!(node.wait_exit().success());
        node.restart();
        node.wait_ready();
    }
    flock.nodes[2].restart();
    wait_unready(&flock.nodes[2], ADVICE);
    assert_eq!(Client::refusal(flock.nodes[2].mqtt(), &sleeper), Some(0x88));
    assert!(flock.nodes[0].status().node("node3").is_none());
    let doctor = flockmq(&["doctor", "--node", &flock.nodes[2].http().to_string()]);
    let diagnosis = String::from_utf8(doctor.stdout).unwrap();
    assert!(diagnosis.contains(ADVICE) && !diagnosis.contains("Allow UDP"), "{diagnosis}");
    assert!(!flock.nodes[2].log().contains("cannot reach a majority"));

    cluster_command(&flock.nodes[2], &["join", &flock.nodes[0].spec.mesh_address()]).unwrap();
    flock.wait_converged(3);
    wake(&flock.nodes[2], &sleeper);

    flock.nodes[2].kill();
    flock.nodes[2].restart();
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    flock.wait_converged(3);
}

#[test]
fn running_node_that_is_removed_gives_up_its_clients_and_sessions() {
    let flock = start();
    let sleeper = sleeper(&flock.nodes[2]);
    let mut device = Client::connect(flock.nodes[2].mqtt(), &Options::new(Version::V5, "device"));
    let refusal = cluster_command(&flock.nodes[0], &["remove", "node3", "--force"]).unwrap_err();
    assert!(refusal.contains("stop it first"), "{refusal}");
    flock.nodes[2].pause();
    flock.wait_state(0, "node3", &["down"]);
    cluster_command(&flock.nodes[0], &["remove", "node3"]).unwrap();
    flock.nodes[2].resume();
    wait_unready(&flock.nodes[2], ADVICE);
    assert!(device.next_packet(PATIENCE).is_ok_and(|packet| packet.body[0] == 0x9c));
    wake(&flock.nodes[1], &sleeper);
    assert!(!flock.nodes[2].log().contains("restarting automatically"));
}

#[test]
fn node_that_reaches_no_majority_removes_another_only_by_force() {
    let mut flock = start();
    for node in &mut flock.nodes[1..] {
        node.kill();
    }
    flock.wait_state(0, "node2", &["down"]);
    flock.wait_state(0, "node3", &["down"]);
    let refusal = cluster_command(&flock.nodes[0], &["remove", "node3"]).unwrap_err();
    assert!(refusal.contains("reaches only 1 of 3 nodes"), "{refusal}");
    assert!(
        cluster_command(&flock.nodes[0], &["remove", "node3", "--force"]).unwrap().contains("is removed")
    );
}

#[test]
fn node_without_a_raft_quorum_removes_nobody() {
    let mut flock = raft::start(3, |_, _| {});
    for node in &mut flock.nodes[1..] {
        node.kill();
    }
    flock.wait_state(0, "node3", &["down"]);
    wait_unready(&flock.nodes[0], "");
    let refusal = cluster_command(&flock.nodes[0], &["remove", "node3", "--force"]).unwrap_err();
    assert!(refusal.contains("cluster raft recover"), "{refusal}");
}

#[test]
fn removed_node_stays_out_when_it_restarts_without_its_peers() {
    let mut flock = start();
    flock.nodes[2].kill();
    flock.wait_state(0, "node3", &["down"]);
    cluster_command(&flock.nodes[0], &["remove", "node3"]).unwrap();
    flock.nodes[2].restart();
    wait_unready(&flock.nodes[2], ADVICE);
    flock.nodes[2].terminate();
    assert!(flock.nodes[2].wait_exit().success());

    for node in &mut flock.nodes[..2] {
        node.kill();
    }
    flock.nodes[2].restart();
    wait_unready(&flock.nodes[2], ADVICE);
    assert_eq!(Client::refusal(flock.nodes[2].mqtt(), &Options::new(Version::V5, "device")), Some(0x88));
}
