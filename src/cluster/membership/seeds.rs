//! The nodes behind the seeds. Sans-io.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::node_id::NodeId;

/// The outcome of a search for the nodes at all seeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seeds {
    Found(BTreeSet<NodeId>),
    /// No node is known at these seeds.
    Missing(Vec<String>),
    /// This seed is a name for several machines, whose number is unknown.
    Ambiguous(String),
}

/// Whether a node's address is that of a seed with these resolved addresses.
fn is_at(address: &str, seed: &str, resolved: &[SocketAddr]) -> bool {
    address == seed || address.parse().is_ok_and(|address: SocketAddr| resolved.contains(&address))
}

/// Whether a seed stands for no node other than those at `known`. A name may have one address for each node, and the
/// same nodes again in the other address family.
pub(crate) fn is_covered(seed: &str, resolved: &[SocketAddr], known: &[&str]) -> bool {
    let is_known = |address: &SocketAddr| known.iter().any(|it| it.parse() == Ok(*address));
    let has_known_family =
        |one: &SocketAddr| resolved.iter().filter(|it| it.is_ipv4() == one.is_ipv4()).all(is_known);
    known.contains(&seed) || resolved.iter().any(has_known_family)
}

/// Finds the seeds among these nodes and their addresses.
pub(crate) fn find(seeds: &BTreeMap<String, Vec<SocketAddr>>, nodes: &[(NodeId, String)]) -> Seeds {
    let (mut found, mut missing) = (BTreeSet::new(), Vec::new());
    for (seed, resolved) in seeds {
        let of_family =
            |is_ipv4| resolved.iter().filter(|it| it.is_ipv4() == is_ipv4).collect::<BTreeSet<_>>().len();
        if 1 < of_family(true).max(of_family(false)) {
            return Seeds::Ambiguous(seed.clone());
        }
        match nodes.iter().find(|(_, address)| is_at(address, seed, resolved)) {
            Some((node, _)) => _ = found.insert(*node),
            None => missing.push(seed.clone()),
        }
    }
    if missing.is_empty() { Seeds::Found(found) } else { Seeds::Missing(missing) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_for_all_nodes_is_not_covered_by_the_own_address() {
        let all = ["127.0.0.1:1", "127.0.0.2:1", "[::1]:1"].map(|it| it.parse().unwrap());
        assert!(!is_covered("all:1", &all, &["127.0.0.1:1"]));
        assert!(is_covered("all:1", &all, &["127.0.0.1:1", "127.0.0.2:1"]));
        assert!(is_covered("two:2", &[], &["two:2"]) && !is_covered("three:3", &[], &["two:2"]));
    }

    #[test]
    fn each_seed_names_one_node() {
        let nodes = [(NodeId::new(1), "127.0.0.1:1".to_owned()), (NodeId::new(2), "two:2".to_owned())];
        let check = |seeds: &[(&str, &[&str])]| {
            let resolved = |addresses: &[&str]| addresses.iter().map(|it| it.parse().unwrap()).collect();
            find(&seeds.iter().map(|(seed, found)| ((*seed).to_owned(), resolved(found))).collect(), &nodes)
        };
        let both = Seeds::Found([1, 2].map(NodeId::new).into());
        assert_eq!(check(&[("localhost:1", &["127.0.0.1:1", "[::1]:1"]), ("two:2", &[])]), both);
        assert_eq!(check(&[("three:3", &[]), ("two:2", &[])]), Seeds::Missing(vec!["three:3".to_owned()]));
        assert_eq!(
            check(&[("all:1", &["127.0.0.1:1", "127.0.0.2:1"])]),
            Seeds::Ambiguous("all:1".to_owned())
        );
    }
}
