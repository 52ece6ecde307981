//! Tells whether all nodes have caught up with one moment. Under load, their routes are never equal at any one time.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use serde::Deserialize;

use super::api::{Place, parse};
use super::console::Failure;
use super::status::{NodeStatus, Status};

/// One node's replica of an owner's routes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct Replica {
    owner: String,
    incarnation: u64,
    seq: u64,
    count: u64,
    hash: u64,
}

/// The position of each node's own routes when it was first asked.
#[derive(Default)]
pub(super) struct Moment(BTreeMap<String, Replica>);

impl Moment {
    /// Whether the cluster of the node at `address`, which has this status, has converged or has passed the moment.
    pub(super) async fn is_reached(&mut self, address: &str, status: &Status) -> bool {
        let running: Vec<&NodeStatus> =
            status.nodes.iter().filter(|it| !["down", "left"].contains(&&*it.state)).collect();
        if status.converged || !running.iter().all(|node| node.is_live()) {
            return status.converged;
        }
        let replicas = running.iter().map(async |node| {
            let place = if node.is_self {
                Place::first(address)
            } else {
                Place::other(address, &node.id, &node.http)
            };
            let replicas = parse(address, place.get("cluster/beliefs").await?["owners"].take())?;
            Ok::<_, Failure>((node.id.clone(), replicas))
        });
        try_join_all(replicas).await.is_ok_and(|replicas| self.is_passed(&replicas))
    }

    fn is_passed(&mut self, nodes: &[(String, Vec<Replica>)]) -> bool {
        let mut is_passed = true;
        for (owner, own) in nodes {
            let of_owner = |replicas: &[Replica]| replicas.iter().find(|it| it.owner == *owner).cloned();
            let Some(now) = of_owner(own) else { return false };
            let then = self.0.entry(owner.clone()).or_insert_with(|| now.clone());
            if then.incarnation != now.incarnation {
                then.clone_from(&now);
            }
            let is_current = |it: Replica| {
                let agrees = |known: &Replica| it.seq != known.seq || it == *known;
                it.incarnation == then.incarnation && then.seq <= it.seq && agrees(then) && agrees(&now)
            };
            is_passed &= nodes.iter().all(|(_, replicas)| of_owner(replicas).is_some_and(is_current));
        }
        is_passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_moment_is_passed_once_every_replica_has_reached_it_with_the_same_contents() {
        let replica =
            |owner: &str, seq, hash| Replica { owner: owner.to_owned(), incarnation: 1, seq, count: 1, hash };
        let mut moment = Moment::default();
        let mut look = |own, (seq, hash)| {
            let of = |it| vec![it, replica("b", 0, 0)];
            moment.is_passed(&[
                ("a".to_owned(), of(replica("a", own, own))),
                ("b".to_owned(), of(replica("a", seq, hash))),
            ])
        };
        assert!(!look(10, (8, 8)));
        assert!(!look(20, (10, 99)));
        assert!(!look(30, (30, 99)));
        assert!(look(40, (12, 12)));
    }
}
