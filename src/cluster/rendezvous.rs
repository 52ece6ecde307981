//! Rendezvous hashing: chooses the nodes responsible for a client. Nodes with the same member list choose
//! alike, and a join or leave changes only that node's assignments. Sans-io.

use flockmq_mqtt::session::ClientId;

use super::hash::{FNV_OFFSET, fnv, mix};
use super::node_id::NodeId;

/// The `count` nodes that come first for this client, best first; fewer when there are fewer.
pub fn first_nodes(count: usize, client: &ClientId, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    choose(count, client, nodes.into_iter().map(with_seed))
}

/// Nodes among which many clients choose. Their ids are hashed only once.
#[derive(Debug, Default)]
pub(crate) struct Candidates(Vec<(u64, NodeId)>);

impl Candidates {
    pub(crate) fn new(nodes: &[NodeId]) -> Self {
        Self(nodes.iter().copied().map(with_seed).collect())
    }

    /// Chooses as [`first_nodes`] does.
    pub(crate) fn first(&self, count: usize, client: &ClientId) -> Vec<NodeId> {
        choose(count, client, self.0.iter().copied())
    }
}

fn with_seed(node: NodeId) -> (u64, NodeId) {
    (fnv(FNV_OFFSET, &node.as_u128().to_be_bytes()), node)
}

fn choose(count: usize, client: &ClientId, nodes: impl Iterator<Item = (u64, NodeId)>) -> Vec<NodeId> {
    let mut first: Vec<(u64, NodeId)> = Vec::with_capacity(count + 1);
    for (seed, node) in nodes {
        let scored = (mix(fnv(seed, client.as_str().as_bytes())), node);
        if first.len() < count || first.last().is_some_and(|last| *last < scored) {
            first.insert(first.partition_point(|better| scored < *better), scored);
            first.truncate(count);
        }
    }
    first.into_iter().map(|(_, node)| node).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn clients(count: usize) -> impl Iterator<Item = ClientId> {
        (0..count).map(|n| ClientId::parse(&format!("client-{n}"), 64).unwrap())
    }

    fn nodes(count: u128) -> Vec<NodeId> {
        (1..=count).map(NodeId::new).collect()
    }

    #[test]
    fn the_order_in_which_nodes_are_known_does_not_matter() {
        for client in clients(100) {
            let forth = first_nodes(2, &client, nodes(9));
            let back = first_nodes(2, &client, nodes(9).into_iter().rev());
            assert_eq!(forth, back);
            assert_eq!(first_nodes(9, &client, nodes(9))[..2], forth[..]);
            assert_eq!(first_nodes(2, &client, nodes(1)), nodes(1));
        }
    }

    #[test]
    fn rendezvous_hashing_spreads_clients_evenly() {
        let mut shares: BTreeMap<NodeId, usize> = BTreeMap::new();
        for client in clients(10_000) {
            for node in first_nodes(2, &client, nodes(10)) {
                *shares.entry(node).or_default() += 1;
            }
        }
        assert!(
            shares.len() == 10 && shares.values().all(|share| (1_800..2_200).contains(share)),
            "{shares:?}"
        );
    }

    #[test]
    fn removing_a_node_reassigns_only_its_clients() {
        for client in clients(1_000) {
            let before = first_nodes(2, &client, nodes(10));
            let after = first_nodes(2, &client, nodes(9));
            let left: Vec<NodeId> = before.into_iter().filter(|node| *node != NodeId::new(10)).collect();
            assert_eq!(after[..left.len()], left[..]);
        }
    }
}
