//! Nodes find each other through DNS, etcd, Kubernetes and multicast, and do not depend on that source afterwards.

mod dns;
mod etcd;
mod joining;
mod kubernetes;
mod multicast;

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_for, wait_until};

#[derive(Debug, Deserialize)]
struct Seed {
    addresses: BTreeSet<String>,
    error: Option<String>,
}

/// Three nodes with this seed, and these lines below `[cluster]`.
fn three(seed: &str, lines: &str) -> [Spec; 3] {
    ["node1", "node2", "node3"].map(|name| Spec {
        seeds: vec![seed.to_owned()],
        cluster_lines: lines.to_owned(),
        ..Spec::new(name)
    })
}

#[track_caller]
fn start(specs: [Spec; 3]) -> Flock {
    let mut flock = Flock::empty();
    specs.into_iter().for_each(|spec| _ = flock.spawn(spec));
    flock.wait_converged(3);
    flock
}

/// Kills the third node, and starts it with its data at another port.
fn move_third(flock: &mut Flock, adapt: impl FnOnce(&mut Spec)) {
    let mut spec = flock.nodes.pop().expect("three nodes").spec.clone();
    spec.mesh_port = free_port();
    adapt(&mut spec);
    flock.spawn(spec);
}

#[track_caller]
fn get(node: &Node, path: &str) -> http::Answer {
    wait_for("the HTTP port opens", PATIENCE, || http::get(node.http(), path).ok())
}

fn first_seed(node: &Node) -> Seed {
    let answer: Value = serde_json::from_str(&get(node, "/api/v1/cluster/seeds").body).expect("JSON");
    Seed::deserialize(&answer["seeds"][0]).expect("a seed")
}

/// Waits until the first node's seed lists all nodes without an error, and they agree.
#[track_caller]
fn wait_all_listed(flock: &Flock) {
    let all: BTreeSet<String> = flock.nodes.iter().map(|node| node.spec.mesh_address()).collect();
    let has_all = |seed: &Seed| seed.addresses.is_superset(&all) && seed.error.is_none();
    wait_until("the seed lists all nodes", PATIENCE, || first_seed(&flock.nodes[0]), has_all);
    flock.wait_converged(all.len());
}

#[track_caller]
fn wait_error(node: &Node, part: &str) -> Seed {
    let has_error = |seed: &Seed| seed.error.as_ref().is_some_and(|error| error.contains(part));
    wait_until(&format!("the seed fails with {part:?}"), PATIENCE, || first_seed(node), has_error)
}

/// Checks that the first node reports this error, keeps its addresses and peers, and forwards a message.
#[track_caller]
fn check_serves_despite(flock: &Flock, error: &str) {
    let first = &flock.nodes[0];
    assert_eq!(wait_error(first, error).addresses.len(), 3);
    let label = format!("seed={:?}", first.spec.seeds[0]);
    assert_eq!(first.metric_of("flockmq_cluster_seed_addresses", &label), 3.0);
    assert!(1.0 <= first.metric_of("flockmq_cluster_seed_errors_total", &label));
    assert!(first.log().contains("the source of a seed is failing"));
    flock.wait_converged(3);
    let mut subscriber = Client::connect(flock.nodes[2].mqtt(), &Options::new(Version::V5, "subscriber"));
    subscriber.subscribe("news", 1);
    flock.wait_route("news", &["node3"]);
    Client::connect(first.mqtt(), &Options::new(Version::V5, "publisher")).publish("news", b"on", 1);
    assert_eq!(subscriber.expect_message().topic, "news");
}
