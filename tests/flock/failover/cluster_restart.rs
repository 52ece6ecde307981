//! A flock that was stopped as a whole starts with its newest state, in any order.

use crate::failover::standbys::{self, collect, publish};
use crate::membership::mutual_tls::Files;
use crate::raft::{sleeper, wait_unready, wake};
use crate::support::flock::{Flock, wait_copies};
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, http, wait_until};

/// As on Kubernetes, the seeds list only the nodes that already run.
fn spawn(flock: &mut Flock, name: &str) {
    let mut spec = Spec::new(name);
    spec.cluster_lines = "join_required = true\ndrain_timeout = \"10m\"\n".to_owned();
    spec.seeds = flock.nodes.iter().map(|node| &node.spec).chain([&spec]).map(Spec::mesh_address).collect();
    flock.spawn(spec);
}

#[test]
fn node_that_stopped_first_waits_for_the_one_that_stopped_last() {
    let mut flock = Flock::empty();
    for name in ["first", "second", "last"] {
        spawn(&mut flock, name);
    }
    flock.wait_converged(3);
    let sleeper = sleeper(&flock.nodes[0]);
    for peers in [2, 1, 0] {
        let mut node = flock.nodes.remove(0);
        wait_until("the goodbyes have arrived", PATIENCE, || node.status().live(), |it| *it == peers + 1);
        node.terminate();
        assert!(node.wait_exit().success(), "{}", node.log());
    }

    spawn(&mut flock, "first");
    wait_unready(&flock.nodes[0], "may have newer sessions");
    spawn(&mut flock, "last");
    wake(&flock.nodes[0], &sleeper);
    assert!(!flock.nodes[0].log().contains("have not returned"), "a ready peer ends the wait for the others");
}

fn stop(node: &mut Node) {
    node.terminate();
    assert!(node.wait_exit().success(), "{}", node.log());
}

/// The first node's disk still has the messages that the client has since received at the second.
fn check_start_in_the_order_of_the_stops(mut flock: Flock) {
    wait_copies(&flock, 0..3, 2);
    let sleeper = standbys::sleeper(&flock, 0);
    publish(&flock, 1, 0..10);
    wait_copies(&flock, 0..3, 2);
    stop(&mut flock.nodes[0]);
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..10));
    wait_copies(&flock, 1..3, 2);
    stop(&mut flock.nodes[1]);
    flock.wait_state(2, "node2", &["left"]);
    stop(&mut flock.nodes[2]);

    for node in &mut flock.nodes[..2] {
        node.restart();
        wait_unready(node, "may have newer sessions");
        let status = |path| http::get(node.http(), path).expect("an answer").status;
        assert_eq!(["/health/live", "/api/v1/cluster"].map(status), [200, 503]);
    }
    flock.nodes[2].restart();
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    flock.wait_converged(3);
    assert_eq!(collect(&flock, 0, &sleeper), [0; 0]);
    assert!(!flock.nodes[2].log().contains("last run"), "the last node to stop waits for nobody");
}

#[test]
fn nodes_that_start_in_the_order_of_their_stops_repeat_nothing() {
    check_start_in_the_order_of_the_stops(Flock::start(3));
}

/// With certificates, gossip needs the TCP port before any link may open.
#[test]
fn nodes_with_certificates_learn_of_their_adoptions_before_they_serve() {
    let files = Files::with_authorities(&["ours"]);
    check_start_in_the_order_of_the_stops(Flock::start_with(3, |_, spec| files.equip(spec, &["ours"])));
}
