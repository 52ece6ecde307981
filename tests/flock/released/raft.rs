//! The Raft logs and snapshots of a three-node cluster of each release.
//!
//! A node that cannot read its Raft files starts without them and claims its sessions again, which looks healthy.
//! So the owner of the sessions stays down at first: the other two know its claims only from their files.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::release::Release;
use super::requests::{api, connect, message, resume};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, wait_until};

/// The CONNACK reason code for a client whose session is on a node that is down.
const SERVER_UNAVAILABLE: u8 = 0x88;

/// The group at the end of the recording, from `raft.json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    id: String,
    term: u64,
    applied: u64,
    /// Node identifiers by name.
    voters: BTreeMap<String, String>,
    /// The sessions of `node3`, claimed partly in the snapshot and partly in the log. Each has one queued message.
    clients: Vec<String>,
}

for_releases! { [v0_3_0: V0_3_0, v0_4_0: V0_4_0], [the_raft_group_returns_with_its_claims] }

fn the_raft_group_returns_with_its_claims(release: &Release) {
    let group: Group = release.json("raft.json");
    let mut flock = Flock::empty();
    release.unpack("raft.tar.gz", flock.directory());
    let [mut first, mut second, owner] = specs();
    for spec in [&mut first, &mut second] {
        spec.auth_lines += "[mqtt]\nmax_connect_hold = '100ms'\n";
    }
    flock.spawn(first);
    flock.spawn(second);
    for node in &mut flock.nodes {
        node.wait_ready();
        check_group(node, &group);
    }
    for node in &flock.nodes {
        for client in &group.clients {
            let refusal = Client::refusal(node.mqtt(), &Options::new(Version::V5, client).persistent());
            assert_eq!(refusal, Some(SERVER_UNAVAILABLE), "the claim of {client} is gone");
        }
        // The refusals were due to the claims, not to a missing lease.
        connect(node, "unclaimed").disconnect();
    }

    let owner = flock.spawn_ready(owner);
    flock.wait_converged(3);
    check_group(&flock.nodes[owner], &group);
    for client in &group.clients {
        assert_eq!(resume(&flock.nodes[0], client).expect_message(), message(client, "queued", 1));
    }
}

/// The nodes have no replicas, as in the recording, so that no session fails over.
fn specs() -> [Spec; 3] {
    let specs = ["node1", "node2", "node3"].map(Spec::new);
    let seeds: Vec<String> = specs.iter().map(Spec::mesh_address).collect();
    specs.map(|spec| Spec {
        seeds: seeds.clone(),
        cluster_lines: "consistency = 'raft'".to_owned(),
        auth_lines: "[sessions]\ncopies = 1\n".to_owned(),
        ..spec
    })
}

fn check_group(node: &Node, group: &Group) {
    let look = || api(node, "cluster/raft");
    let status =
        wait_until("the claims are applied", PATIENCE, look, |it| it["claims"] == group.clients.len());
    assert_eq!(status["group"], group.id);
    assert_eq!(status["mode"], "strict");
    assert!(Some(group.term) <= status["term"].as_u64(), "{status}");
    assert!(Some(group.applied) < status["applied"].as_u64(), "{status}");
    let members = status["nodes"].as_array().expect("the group has members");
    let voters: BTreeMap<String, String> = members
        .iter()
        .filter(|member| member["role"] == "voter")
        .filter_map(|member| Some((member["name"].as_str()?.to_owned(), member["id"].as_str()?.to_owned())))
        .collect();
    assert_eq!(voters, group.voters);
}
