//! A starting node's own address, and its wait for its peers.

use super::{get, start, three};
use crate::fixtures::network::Network;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, wait_until};

#[track_caller]
fn wait_logged(node: &Node, text: &str) {
    wait_until(&format!("the log has {text:?}"), PATIENCE, || node.log(), |log| log.contains(text));
}

/// Places a node in the network, with a hosts file and without a name server.
fn place(network: &Network, number: usize, spec: &mut Spec, hosts: &str) {
    network.place(number, spec);
    network.namespaces().set_name_server(number, "127.0.0.1");
    network.namespaces().set_hosts(number, hosts);
}

#[test]
fn a_missing_seed_is_noted_first_and_is_a_warning_later() {
    let [alone, ..] = three("127.0.0.1:1", "join_grace = '50ms'");
    let mut flock = Flock::empty();
    flock.spawn(alone);
    wait_logged(&flock.nodes[0], "seeds still do not respond");
    let log = flock.nodes[0].log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("do not respond")).collect();
    assert!(
        matches!(lines[..], [note, warning] if note.contains("INFO") && warning.contains("WARN")),
        "{log}"
    );
}

#[test]
fn behind_one_name_for_all_a_node_is_ready_only_alone_or_with_its_peers() {
    let Some(network) = Network::new(3) else { return };
    let [mut old, mut new, mut stranger] =
        three("nodes.test:7946", "join_required = true\njoin_grace = '100ms'");
    place(&network, 0, &mut old, "10.77.0.1 nodes.test\n");
    place(&network, 1, &mut new, "10.77.0.2 nodes.test\n10.77.0.1 nodes.test\n");
    place(&network, 2, &mut stranger, "10.77.0.3 nodes.test\n10.77.0.1 nodes.test\n");
    new.cluster_lines = "join_grace = '1m'".to_owned();
    stranger.secret = Some("the secret of another cluster".to_owned());
    let mut flock = Flock::empty();
    flock.spawn(old);
    flock.nodes[0].wait_ready();
    let device = Options::new(Version::V311, "device").persistent();
    Client::connect(flock.nodes[0].mqtt(), &device).disconnect();

    flock.nodes[0].pause();
    flock.spawn(new);
    wait_logged(&flock.nodes[1], "node started");
    flock.spawn(stranger);
    wait_logged(&flock.nodes[2], "the address, cluster name or secret");
    assert_eq!(get(&flock.nodes[1], "/health/ready").status, 503);
    flock.nodes[0].resume();
    assert!(Client::connect(flock.nodes[1].mqtt(), &device).session_present);
    let readiness = get(&flock.nodes[2], "/health/ready");
    assert!(readiness.status == 503 && readiness.body.contains("join_required"), "{readiness:?}");
}

#[test]
fn a_node_waits_for_its_own_name() {
    let Some(network) = Network::new(2) else { return };
    let [mut first, mut named, _] = three("10.77.0.1:7946", "");
    let hosts = "10.77.0.2 two.test\n";
    place(&network, 0, &mut first, hosts);
    place(&network, 1, &mut named, "");
    named.advertise = Some("two.test".to_owned());
    let mut flock = Flock::empty();
    flock.spawn(first);
    flock.spawn(named);
    wait_logged(&flock.nodes[1], "cluster.advertise does not resolve yet");
    network.namespaces().set_hosts(1, hosts);
    flock.wait_converged(2);
    assert_eq!(flock.nodes[0].status().node("node2").expect("a peer").address, "two.test:7946");
}

#[test]
fn advertise_takes_an_address_in_brackets_one_without_a_port_and_auto() {
    let Some(network) = Network::new(3) else { return };
    let mut specs = three("10.77.0.1:7946", "");
    for (number, advertise) in ["[10.77.0.1]:7946", "10.77.0.2", "auto"].into_iter().enumerate() {
        let spec = &mut specs[number];
        place(&network, number, spec, "");
        (spec.mesh_host, spec.advertise) = ("0.0.0.0".to_owned(), Some(advertise.to_owned()));
    }
    let status = start(specs).nodes[0].status();
    for number in 1..=3 {
        assert_eq!(
            status.node(&format!("node{number}")).expect("a node").address,
            format!("10.77.0.{number}:7946")
        );
    }
}
