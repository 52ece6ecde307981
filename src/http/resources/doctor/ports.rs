//! Checks the ways from this node to the cluster ports of its peers and seeds.

use std::collections::BTreeSet;

use flockmq_api::doctor::{Finding, Severity};
use flockmq_cluster::{Cluster, NodeStatus, PortProblem};
use futures_util::future::join_all;

use crate::resources::node_labels::NodeLabels;

/// Most addresses of seeds that are tried besides those of the peers.
const SEEDS_MAX: usize = 64;
const OPEN_TCP: &str = "Start that node, or allow TCP to that port. It needs a `cluster.advertise` that its peers \
     can reach. If it is still starting, its `/health/ready` says what it waits for.";
const MATCH_PROOF: &str = "Give both nodes the same secret and `cluster.name`, or certificates that the other trusts, \
                           and check that the address is a cluster port.";
const OPEN_UDP: &str = "Allow UDP between the cluster ports in both directions. A node that was removed sends no \
     gossip either: stop it, or let it join again.";

pub(crate) async fn examine(cluster: Option<&Cluster>) -> Vec<Finding> {
    let Some(cluster) = cluster else { return Vec::new() };
    // The peers refuse a removed node on purpose, and its alarm says so.
    if cluster.membership().is_removed() {
        return Vec::new();
    }
    let nodes = cluster.admin().status().nodes;
    let peers: Vec<&NodeStatus> = nodes.iter().filter(|it| !it.is_self && it.state != "left").collect();
    let mut seeds: BTreeSet<String> = cluster.seeds().into_iter().flat_map(|seed| seed.addresses).collect();
    seeds.retain(|seed| nodes.iter().all(|node| node.address != *seed));
    let labels = NodeLabels::new(Some(cluster));
    let (of_peers, of_seeds) = tokio::join!(
        join_all(peers.iter().map(|peer| of_peer(cluster, peer, &labels))),
        join_all(seeds.iter().take(SEEDS_MAX).map(|seed| of_seed(cluster, seed, &nodes))),
    );
    let mut findings: Vec<Finding> = of_peers.into_iter().chain(of_seeds).flatten().collect();
    if findings.is_empty() && !peers.is_empty() {
        findings.push(Finding::passed("tcp", "Every peer accepts a new connection.".to_owned()));
        findings.push(Finding::passed("udp", "Gossip arrives from every peer.".to_owned()));
    }
    findings
}

async fn of_peer(cluster: &Cluster, peer: &NodeStatus, labels: &NodeLabels) -> Option<Finding> {
    let (name, address, ports) = (labels.of(peer.id, &peer.name), &peer.address, cluster.ports());
    let problem = match ports.identify(address).await {
        Ok(id) if id == peer.id => {
            let seconds = ports.gossip_overdue(peer.id)?.as_secs();
            let text =
                format!("{name} responds over TCP at {address}, but has sent no gossip for {seconds} s.");
            return Some(no_gossip(cluster, text).about(&name));
        }
        Ok(_) => PortProblem::Unreachable("another node responds at that address".to_owned()),
        Err(problem) => problem,
    };
    let (text, remedy) = match problem {
        PortProblem::Unreachable(why) => {
            (format!("{name} cannot be reached over TCP at {address}: {why}."), OPEN_TCP)
        }
        PortProblem::Handshake(why) => {
            (format!("{name} responds at {address}, but the handshake fails: {why}."), MATCH_PROOF)
        }
    };
    Some(Finding::new("tcp", Severity::Critical, text, remedy).about(&name))
}

async fn of_seed(cluster: &Cluster, seed: &str, nodes: &[NodeStatus]) -> Option<Finding> {
    let finding = match cluster.ports().identify(seed).await {
        Ok(id) if nodes.iter().any(|node| node.id == id) => return None,
        Ok(_) => no_gossip(cluster, format!("The seed {seed} responds over TCP, but has sent no gossip.")),
        Err(problem) => {
            let has_joined = nodes.iter().any(|node| !node.is_self && node.state == "live");
            let severity = if has_joined { Severity::Warning } else { Severity::Critical };
            let (text, remedy) = match problem {
                PortProblem::Unreachable(why) => (
                    format!("The seed {seed} cannot be reached over TCP: {why}."),
                    format!("{OPEN_TCP} If it is permanently gone, remove it from `cluster.node_address`."),
                ),
                PortProblem::Handshake(why) => (
                    format!("The seed {seed} responds, but the handshake fails: {why}."),
                    MATCH_PROOF.to_owned(),
                ),
            };
            Finding::new("tcp", severity, text, &remedy)
        }
    };
    Some(finding.about(seed))
}

fn no_gossip(cluster: &Cluster, text: String) -> Finding {
    match cluster.keyring().certificates() {
        // Gossip travels in TLS connections, which the other node dials.
        Some(_) => Finding::new("tcp", Severity::Warning, text, "Allow TCP to this node's cluster port."),
        None => Finding::new("udp", Severity::Warning, text, OPEN_UDP),
    }
}
