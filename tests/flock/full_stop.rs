//! With `cluster.join_required`, a flock that was stopped as a whole starts with its newest state, in any order.

use crate::raft::{sleeper, wait_unready, wake};
use crate::support::flock::Flock;
use crate::support::node::Spec;
use crate::support::{PATIENCE, wait_until};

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
        let file = flock.directory().join(&node.spec.name).join("peers");
        let recorded = || std::fs::read_to_string(&file).unwrap_or_default().lines().count();
        wait_until("the running peers are recorded", PATIENCE, recorded, |it| *it == peers);
        node.terminate();
        assert!(node.wait_exit().success(), "{}", node.log());
    }

    spawn(&mut flock, "first");
    wait_unready(&flock.nodes[0], "may have newer sessions");
    spawn(&mut flock, "last");
    wake(&flock.nodes[0], &sleeper);
    assert!(!flock.nodes[0].log().contains("have not returned"), "a ready peer ends the wait for the others");
}
