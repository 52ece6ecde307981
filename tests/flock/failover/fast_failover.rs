//! A node whose host refuses all connections fails over before `cluster.dead_after`.

use crate::failover::standbys::json;
use crate::fixtures::network::Network;
use crate::raft::{sleeper, wake};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Spec;
use crate::support::{PATIENCE, wait_for};

/// No test waits for this `dead_after`, so whatever happens is due to the refusals.
const LINES: &str = "dead_after = \"10m\"\nfast_failover = true\n";

fn start(adapt: impl Fn(usize, &mut Spec)) -> Flock {
    Flock::start_replicated(3, |node, spec| {
        adapt(node, spec);
        spec.cluster_lines += LINES;
    })
}

#[test]
fn killed_node_fails_over_without_waiting_for_dead_after_but_its_wills_wait() {
    let mut flock = start(|_, _| ());
    let sleeper = sleeper(&flock.nodes[0]);
    let mut watcher = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "watcher"));
    watcher.subscribe("wills/#", 1);
    let with_will = Options::new(Version::V5, "device").will("wills/device", b"", 1);
    let _device = Client::connect(flock.nodes[0].mqtt(), &with_will);
    let has_will = || (1.0 <= flock.nodes[1].metric("flockmq_held_wills")).then_some(());
    wait_for("the Will is replicated", PATIENCE, has_will);

    flock.nodes[0].kill();
    // One of the two is the new owner, and the other has to fetch the session from it.
    for node in &flock.nodes[1..] {
        let accepted = || Client::try_connect(node.mqtt(), &sleeper).ok();
        assert!(wait_for("the client is accepted", PATIENCE, accepted).session_present);
    }
    Client::connect(flock.nodes[2].mqtt(), &Options::new(Version::V5, "last")).publish("wills/end", b"", 1);
    assert!(watcher.messages_before("wills/end").is_empty());
}

#[test]
fn node_behind_a_rejecting_firewall_is_fenced_and_loses_nothing() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = start(|node, spec| network.place(node, spec));
    let sleeper = sleeper(&flock.nodes[0]);
    let total = |flock: &Flock, name| flock.nodes[1..].iter().map(|node| node.metric(name)).sum::<f64>();
    network.namespaces().while_rejecting_peers(0, || {
        wake(&flock.nodes[1], &sleeper);
        assert_eq!(total(&flock, "flockmq_seals_total"), 1.0);
        let options = Options::new(Version::V5, "postman");
        Client::connect(flock.nodes[2].mqtt(), &options).publish("post", b"during", 1);
    });

    flock.nodes[0].wait_ready();
    flock.wait_converged(3);
    let accepted = || Client::try_connect(flock.nodes[0].mqtt(), &sleeper).ok();
    let mut reader = wait_for("the client is accepted", PATIENCE, accepted);
    // The acknowledgement of the first message may have been lost with its connection.
    while reader.expect_message().payload != b"during" {}
}

#[test]
fn raised_dead_after_keeps_its_meaning() {
    let mut flock = Flock::start_replicated(3, |_, spec| spec.cluster_lines += "dead_after = \"3s\"\n");
    flock.nodes[0].kill();
    flock.wait_state(1, "node1", &["down"]);
    let status = json(&flock.nodes[1], "/api/v1/cluster");
    let killed = status["nodes"].as_array().unwrap().iter().find(|node| node["name"] == "node1").unwrap();
    assert!(3_000 <= killed["seen_ms_ago"].as_u64().unwrap(), "{killed}");
}
