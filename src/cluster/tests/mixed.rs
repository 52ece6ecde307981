//! Mixed-release clusters: nodes that share a protocol version interoperate, using the features that both
//! support.

use super::node::{Node, Setup, id, route, until};
use super::registry::Registry;
use crate::PeerState;
use crate::frame::feature_bits::FEATURES;
use crate::link::handshake::Versions;
use crate::link::release::Release;

/// Three nodes, of which the second is of another release.
async fn mixed_flock(other: Release) -> Vec<Node> {
    let setup = Setup { registry: Some(Registry::default()), ..Setup::default() };
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let release = if number == 2 { other } else { Release::THIS };
        nodes.push(Node::start(number, &Setup { release, ..setup.clone() }).await);
    }
    nodes
}

async fn check_traffic(nodes: &[Node]) {
    for (n, node) in nodes.iter().enumerate() {
        let topic = format!("to/{n}");
        let before = node.inbound.count();
        let reach = node.reachable(&topic).await;
        assert_eq!((reach.peers, reach.acknowledged), (nodes.len() - 1, nodes.len() - 1));
        for other in nodes.iter().filter(|other| other.id != node.id) {
            assert_eq!(other.publish(&topic, b"x"), 1);
        }
        until("all arrive", || node.inbound.count() == before + nodes.len() - 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_with_a_newer_protocol_speaks_the_older_one_to_nodes_of_the_release_before() {
    let newer = Release { versions: Versions::up_to(2), ..Release::THIS };
    let nodes = mixed_flock(newer).await;
    Node::converged(&nodes).await;
    check_traffic(&nodes).await;
    for node in &nodes {
        let status = node.cluster.admin().status();
        assert!(status.nodes.iter().all(|seen| seen.protocol == Some(1)), "{status:#?}");
        assert_eq!(node.rejected_by("mesh_"), 0);
    }
    Node::kill_all(nodes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releases_without_a_common_protocol_stay_apart_and_say_why() {
    let far = Release { versions: Versions::up_to(3), ..Release::THIS };
    let mut nodes = mixed_flock(far).await;
    for (at, other) in [(0, 1), (1, 0), (2, 1), (1, 2)] {
        let (node, other) = (&nodes[at], nodes[other].id);
        until("it is suspect", || node.state_of(other) == Some(PeerState::Suspect)).await;
        until("it was counted", || 0 < node.rejected("mesh_version")).await;
        let reason = || {
            let status = node.cluster.admin().status();
            status.nodes.into_iter().find(|seen| seen.id == other).map(|seen| (seen.protocol, seen.reason))
        };
        let said = |seen: Option<(Option<u8>, String)>| {
            seen.is_some_and(|(protocol, reason)| {
                protocol.is_none() && reason.contains("no common protocol version: this node speaks")
            })
        };
        until("the status says why", || said(reason())).await;
    }
    until("the others are live", || nodes[0].state_of(id(3)) == Some(PeerState::Live)).await;
    nodes.remove(1).kill();
    until("it is down", || nodes[0].state_of(id(2)) == Some(PeerState::Down)).await;
    check_traffic(&nodes).await;
    Node::kill_all(nodes);
}

/// Each feature that there is, missing at one of three nodes: that node is never sent frames that it refuses, and all
/// else works. Frames that every supported release knows in any configuration are never refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_feature_is_spared_its_frames_and_works_with_the_others() {
    let nodes = Node::flock(1, &Setup::default()).await;
    let features = FEATURES | nodes[0].cluster.context.endpoint.features();
    assert_ne!(features, FEATURES, "the bits of later frames are announced");
    Node::kill_all(nodes);
    for bit in (0..u64::BITS).map(|bit| 1 << bit).filter(|bit| features & bit != 0) {
        let mut nodes = mixed_flock(Release { features: features & !bit, ..Release::THIS }).await;
        Node::converged(&nodes).await;
        check_traffic(&nodes).await;
        // The list of forgotten nodes is sent only on links that support it.
        let victim = nodes.pop().unwrap();
        victim.reachable("last/words").await;
        let victim_id = victim.id;
        victim.kill();
        for node in &nodes {
            until("it is down", || node.state_of(victim_id) == Some(PeerState::Down)).await;
        }
        nodes[0].cluster.membership().forget("node3", false).unwrap();
        until("gossip says it to the other", || nodes[1].cluster.membership.refuses(victim_id, 1)).await;
        check_traffic(&nodes).await;
        // A forgotten node learns of it by gossip even if its links are closed silently.
        nodes[0].cluster.membership().forget("node2", true).unwrap();
        until("it knows", || nodes[1].cluster.membership().is_forgotten()).await;
        until("it stops knocking", || {
            nodes.iter().all(|node| !nodes[1].cluster.context.links.contains(node.id))
        })
        .await;
        for node in &nodes {
            assert_eq!(node.rejected("mesh_frame"), 0, "feature {bit:#x}");
        }
        assert_eq!(nodes[0].publish("to/1", b"x"), 0);
        nodes[0].cluster.routing().advertise(&route("goes/on"));
        Node::kill_all(nodes);
    }
}
