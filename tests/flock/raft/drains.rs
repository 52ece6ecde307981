//! A drained node leaves a Raft group that works without it.

use std::process::Output;

use crate::operations::drain::drain;
use crate::raft::{in_raft_mode, sleeper, start, status, succeed, wait_group, wait_unready, wake};
use crate::support::flock::Flock;
use crate::support::node::{Node, Spec, flockmq};

const DRAINS: &str = "drain_timeout = \"10m\"\n";

fn plan(node: &Node, whom: &str) -> Output {
    flockmq(&["cluster", "plan", "remove", whom, "--node", &node.http().to_string()])
}

#[track_caller]
fn stop_together(nodes: &mut [Node]) {
    nodes.iter().for_each(Node::terminate);
    for node in nodes {
        assert!(node.wait_exit().success(), "{}", node.log());
    }
}

#[test]
fn raft_group_outlives_the_drain_of_its_majority_and_then_of_its_only_voter() {
    let mut flock = start(5, |_, spec| spec.cluster_lines.push_str(DRAINS));
    let sleeper = sleeper(&flock.nodes[4]);
    let said = String::from_utf8(plan(&flock.nodes[0], "node5").stdout).unwrap();
    assert!(said.contains("4 of 5 Raft voters would remain, which is a quorum"), "{said}");
    succeed(&flock.nodes[0], &["transfer", "node5"]);
    stop_together(&mut flock.nodes[2..]);
    wait_group(&flock, 0..2, 1);

    let voter = usize::from(status(&flock.nodes[0])["nodes"][1]["role"] == "voter");
    let planned = plan(&flock.nodes[0], &flock.nodes[voter].spec.name);
    let said = String::from_utf8_lossy(&planned.stdout);
    assert!(!planned.status.success() && said.contains("which is no quorum"), "{planned:?}");
    let drained = drain(&flock.nodes[voter], "60");
    assert!(drained.status.success(), "{drained:?}");
    wait_group(&flock, [1 - voter], 1);
    wake(&flock.nodes[1 - voter], &sleeper);

    flock.nodes[3..].iter_mut().for_each(Node::restart);
    wait_group(&flock, [1 - voter, 3, 4], 3);
}

#[test]
fn raft_founders_that_drain_together_return_at_new_addresses() {
    let spawn = |flock: &mut Flock, name| {
        let mut spec = Spec::new(name);
        spec.cluster_lines = format!("{DRAINS}raft.founders = ['node1', 'node2', 'node3']\n");
        spec.seeds = flock.nodes.iter().map(|node| node.spec.mesh_address()).collect();
        in_raft_mode(&mut spec);
        flock.spawn(spec);
    };
    let mut flock = Flock::empty();
    spawn(&mut flock, "node1");
    spawn(&mut flock, "node2");
    wait_unready(&flock.nodes[1], "waiting for these founders: node3");
    spawn(&mut flock, "node3");
    wait_group(&flock, 0..3, 3);
    let (group, sleeper) = (status(&flock.nodes[0])["group"].clone(), sleeper(&flock.nodes[0]));

    stop_together(&mut flock.nodes);
    flock.nodes.clear();
    for name in ["node1", "node2", "node3"] {
        spawn(&mut flock, name);
    }
    wait_group(&flock, 0..3, 3);
    assert_eq!(status(&flock.nodes[0])["group"], group);
    wake(&flock.nodes[2], &sleeper);
}

#[test]
fn raft_voter_without_a_successor_refuses_a_drain_and_obeys_sigterm() {
    let mut flock = start(2, |node, spec| {
        spec.cluster_lines.push_str(DRAINS);
        spec.in_memory = node == 1;
    });
    let refused = drain(&flock.nodes[0], "5");
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(said.contains("no other node can take this node's Raft vote"), "{refused:?}");
    stop_together(&mut flock.nodes[..1]);
    assert!(flock.nodes[0].log().contains("keeps its Raft vote"));
}
