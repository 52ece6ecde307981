//! Tens of thousands of routes: changed on both sides of a partition, and learned by a node that joins. The figures
//! for a million are those of `scripts/bench-cluster`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use crate::fixtures::network::{Network, Traffic};
use crate::fixtures::process::Process;
use crate::support::flock::Flock;
use crate::support::node::{Node, PROGRAM, Spec, Status, flockmq};
use crate::support::{PATIENCE, http, wait_for, wait_until};

/// Subscribes to `routes` filters at `node` and waits until the nodes in `known_to` have them.
#[track_caller]
fn subscribe(node: &Node, known_to: &[&Node], routes: u64, name: &str) -> Process {
    let http: Vec<String> = known_to.iter().map(|node| node.http().to_string()).collect();
    let mut child = Command::new(PROGRAM)
        .args(["bench", "cluster", "--json", "--hold", "10m", "--name", name])
        .args(["--nodes", &node.mqtt().to_string(), "--http", &http.join(",")])
        .args(["--routes", &routes.to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("flockmq starts");
    let output = BufReader::new(child.stdout.take().expect("a pipe"));
    let subscribers = Process(child);
    let is_done = output.lines().map_while(Result::ok).any(|line| line == "}");
    assert!(is_done, "the bench ended without a result");
    subscribers
}

#[track_caller]
fn verify(node: &Node, words: &str) {
    let output = flockmq(&["cluster", "verify", "--node", &node.http().to_string()]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains(words), "{words:?} is not in {said}: {output:?}");
}

/// The changes exceed the route log's capacity, so the other side needs a snapshot.
#[test]
fn route_changes_on_both_sides_converge_after_a_partition() {
    const ROUTES: u64 = 20_000;
    let Some(network) = Network::new(3) else { return };
    let mut flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        spec.cluster_lines = "route_log = 5000\n".to_owned();
    });
    let [first, second, third] = [0, 1, 2].map(|n| &flock.nodes[n]);
    let everybody = [first, second, third];
    let old = [first, second].map(|node| subscribe(node, &everybody, ROUTES, &node.spec.name));

    network.cut(Traffic::All, &[0], &[1, 2]);
    for (node, lost) in [(0, "node2"), (0, "node3"), (1, "node1"), (2, "node1")] {
        flock.wait_state(node, lost, &["down"]);
    }
    drop(old);
    let _new =
        [subscribe(first, &[first], ROUTES, "new1"), subscribe(second, &[second, third], ROUTES, "new2")];
    for node in [first, second] {
        let own = || node.status().nodes[0].routes;
        wait_until("the old routes are gone and the new ones there", PATIENCE, own, |own| *own == ROUTES);
    }
    assert_eq!(first.status().routes(), 2 * ROUTES, "the other side's old ones are still known here");

    network.heal();
    flock.wait_converged(3);
    for node in everybody {
        let is_right = |status: &Status| (status.live(), status.routes()) == (3, 2 * ROUTES);
        wait_until("all have the new routes", PATIENCE, || node.status(), is_right);
        let alarms = node.metric_of("flockmq_cluster_repairs_total", "reason=\"digest\"");
        assert!(alarms < 1.0, "{} found tables that differ at the same position", node.spec.name);
    }
    verify(third, "all 3 nodes are in sync");
    flock.nodes.iter_mut().for_each(Node::assert_alive);
}

#[test]
fn a_node_that_joins_is_not_ready_before_it_has_every_route() {
    const ROUTES: u64 = 50_000;
    let mut flock = Flock::start(2);
    let [first, second] = [0, 1].map(|n| &flock.nodes[n]);
    let _subscribers = subscribe(first, &[first, second], ROUTES, "before");
    let seeds = vec![first.spec.mesh_address(), second.spec.mesh_address()];
    let joiner = flock.spawn(Spec { seeds, ..Spec::new("joiner") });
    let joiner = &flock.nodes[joiner];
    let is_ready = || http::get(joiner.http(), "/health/ready").is_ok_and(|answer| answer.status == 200);
    wait_for("the joiner is ready", PATIENCE, || is_ready().then_some(()));
    assert_eq!(joiner.status().routes(), ROUTES, "it was ready before it had every route");
    flock.wait_converged(3);
    verify(&flock.nodes[1], "all 3 nodes are in sync");
}
