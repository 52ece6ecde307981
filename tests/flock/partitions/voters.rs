//! With `cluster.minority_wait`, the nodes agree on who counts towards the majority.

use serde_json::Value;

use crate::failover::standbys::{destroy, json};
use crate::fixtures::network::{Network, Traffic};
use crate::partitions::minority::cluster_command;
use crate::raft::{sleeper, wait_unready, wake};
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::Client;
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, wait_for, wait_until};

#[test]
fn failed_nodes_lose_their_votes_to_new_ones_and_cannot_serve_when_they_return() {
    let mut flock = start(3, |_, _| ());
    let sleeper = sleeper(&flock.nodes[0]);
    for (failed, voters) in [(0, "node2 node3 node4"), (1, "node3 node4 node5")] {
        flock.nodes[failed].kill();
        let survivor = failed + 1;
        flock.wait_state(survivor, &flock.nodes[failed].spec.name, &["down"]);
        assert_eq!(majority(&flock.nodes[survivor])["members"], 3, "two voters would be too few");
        let added = add_node(&mut flock, survivor, |_| ());
        flock.nodes[added].wait_ready();
        flock.nodes[survivor..].iter().for_each(|node| wait_voters(node, voters));
        wait_copies(&flock, survivor..=added, 2);
    }

    // The first three are most of the nodes that the cluster has had, and were a majority when they last ran together.
    flock.nodes[3..].iter().for_each(Node::pause);
    wait_unready(&flock.nodes[2], "cannot reach a majority");
    flock.nodes[..2].iter_mut().for_each(Node::restart);
    for node in &flock.nodes[..2] {
        wait_voters(node, "node3 node4 node5");
        flock.wait_state(2, &node.spec.name, &["live"]);
    }
    assert_eq!(majority(&flock.nodes[2])["reachable"], 1);
    assert_eq!(Client::refusal(flock.nodes[2].mqtt(), &sleeper), Some(0x88));

    flock.nodes[3..].iter().for_each(Node::resume);
    flock.nodes[..2].iter_mut().for_each(Node::wait_ready);
    wait_voters(&flock.nodes[0], "node1 node2 node3 node4 node5");
    wake(&flock.nodes[0], &sleeper);
}

#[test]
fn nodes_that_are_added_to_a_minority_do_not_make_it_a_majority() {
    let Some(network) = Network::new(5) else { return };
    let mut flock = start(3, |node, spec| network.place(node, spec));
    let sleeper = sleeper(&flock.nodes[0]);
    network.cut(Traffic::All, &[0, 3, 4], &[1, 2]);
    wait_unready(&flock.nodes[0], "cannot reach a majority");
    for place in [3, 4] {
        add_node(&mut flock, 0, |spec| network.place(place, spec));
    }
    for added in [3, 4] {
        flock.wait_state(0, &flock.nodes[added].spec.name, &["live"]);
        wait_unready(&flock.nodes[added], "these members are missing: node2, node3");
    }
    assert_eq!(Client::refusal(flock.nodes[0].mqtt(), &sleeper), Some(0x88));
    wake(&flock.nodes[1], &sleeper);

    network.heal();
    flock.nodes.iter().for_each(|node| wait_voters(node, "node1 node2 node3 node4 node5"));
}

#[test]
fn nodes_without_disks_take_over_the_votes_of_their_earlier_runs() {
    let mut flock = start(3, |_, spec| spec.in_memory = true);
    flock.nodes[1..].iter_mut().for_each(Node::kill);
    flock.nodes[1..].iter_mut().for_each(Node::restart);
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    flock.wait_converged(3);
    assert_eq!(majority(&flock.nodes[0])["members"], 3);
}

#[test]
fn departure_lasts_through_a_power_cut_and_the_node_can_return() {
    let mut flock = start(4, |_, _| ());
    for (leaving, voters) in [(3, "node1 node2 node3"), (2, "node1 node2")] {
        flock.nodes[leaving].terminate();
        assert!(flock.nodes[leaving].wait_exit().success());
        flock.nodes[..leaving].iter().for_each(|node| wait_voters(node, voters));
    }
    flock.nodes[..2].iter_mut().for_each(Node::kill);
    flock.nodes[..2].iter_mut().for_each(Node::restart);
    flock.nodes[..2].iter_mut().for_each(Node::wait_ready);
    assert_eq!(majority(&flock.nodes[0])["members"], 2);

    flock.nodes[3].restart();
    flock.nodes[3].wait_ready();
    wait_voters(&flock.nodes[0], "node1 node2 node4");
}

#[test]
fn tie_zone_survives_the_loss_of_the_zone_with_the_lowest_id() {
    let zones = ["east", "west", "east", "west"];
    let mut flock = start(4, |node, spec| {
        spec.environment.push(("FLOCKMQ__NODE__ZONE".to_owned(), zones[node].to_owned()));
    });
    let id = |node: &usize| json(&flock.nodes[*node], "/api/v1/cluster")["id"].to_string();
    let lost = (0..4).min_by_key(id).unwrap() % 2;
    let kept = 1 - lost;
    let findings = |node: &Node| json(node, "/api/v1/doctor")["findings"].to_string();
    for node in 0..4 {
        flock.nodes[node].terminate();
        assert!(flock.nodes[node].wait_exit().success());
        let tie_zone = ("FLOCKMQ__CLUSTER__TIE_ZONE".to_owned(), zones[kept].to_owned());
        flock.nodes[node].spec.environment.push(tie_zone);
        flock.nodes[node].restart();
        flock.nodes[node].wait_ready();
        flock.wait_converged(4);
        if node == 0 {
            assert!(findings(&flock.nodes[0]).contains("would not win a tie"));
        }
    }
    let warning = format!(r#"If the zone \"{}\" fails"#, zones[kept]);
    for node in &flock.nodes {
        let is_settled = |text: &String| text.contains(&warning) && !text.contains("would not win");
        wait_until("the tie zone decides", PATIENCE, || findings(node), is_settled);
    }
    wait_copies(&flock, 0..4, 2);

    let sleeper = sleeper(&flock.nodes[lost]);
    destroy(&mut flock, lost);
    destroy(&mut flock, lost + 2);
    wake(&flock.nodes[kept], &sleeper);
    assert_eq!(flock.nodes[kept].metric("flockmq_cluster_fencings_total"), 0.0);
}

#[test]
fn survivor_that_has_restarted_forgets_the_lost_voters_by_name() {
    let mut flock = start(3, |_, _| ());
    flock.nodes.iter_mut().for_each(Node::kill);
    flock.nodes[0].restart();
    let survivor = &flock.nodes[0];
    wait_for("it serves alone", 2 * PATIENCE, || cluster_command(survivor, &["serve-alone"]).ok());
    for lost in ["node2", "node3"] {
        wait_for("the node is forgotten", PATIENCE, || cluster_command(survivor, &["forget", lost]).ok());
    }
    wait_voters(survivor, "node1");
}

fn start(nodes: usize, adapt: impl Fn(usize, &mut Spec)) -> Flock {
    let flock = Flock::start_with(nodes, |node, spec| {
        adapt(node, spec);
        require_majority(spec);
    });
    let names: Vec<&str> = flock.nodes.iter().map(|node| node.spec.name.as_str()).collect();
    flock.nodes.iter().for_each(|node| wait_voters(node, &names.join(" ")));
    if !flock.nodes[0].spec.in_memory {
        wait_copies(&flock, 0..nodes, 2);
    }
    flock
}

fn require_majority(spec: &mut Spec) {
    spec.cluster_lines += "minority_wait = \"forever\"\n";
    spec.auth_lines += "[mqtt]\nmax_connect_hold = \"0s\"\n";
}

/// Starts a node with a new name and address, and with one other node as its seed. Returns its number.
fn add_node(flock: &mut Flock, seed: usize, adapt: impl Fn(&mut Spec)) -> usize {
    let mut spec = Spec::new(&format!("node{}", flock.nodes.len() + 1));
    adapt(&mut spec);
    require_majority(&mut spec);
    spec.seeds = vec![flock.nodes[seed].spec.mesh_address()];
    flock.spawn(spec)
}

fn majority(node: &Node) -> Value {
    json(node, "/api/v1/cluster")["majority"].clone()
}

/// Waits until the last voters that the node has stored are these.
#[track_caller]
fn wait_voters(node: &Node, names: &str) {
    let last_change = || {
        let log = node.log();
        log.lines().rfind(|line| line.contains("the voters of the cluster have changed")).map(str::to_owned)
    };
    let is_expected = |line: &Option<String>| {
        let voters = line.as_ref().and_then(|line| line.split_once(" voters=")?.1.split_once(" tie_zone="));
        voters.is_some_and(|(voters, _)| voters.trim_matches('"') == names)
    };
    wait_until(&format!("{} has the voters {names}", node.spec.name), PATIENCE, last_change, is_expected);
}
