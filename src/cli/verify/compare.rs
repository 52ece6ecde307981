//! Finds suspect route views. Log positions distinguish real divergence from replication lag.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// One node's views of every owner's routes.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct NodeViews {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) owners: Vec<OwnerView>,
}

/// A node's view of one owner's routes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct OwnerView {
    pub(super) owner: String,
    pub(super) incarnation: u64,
    pub(super) seq: u64,
    pub(super) count: u64,
    pub(super) hash: u64,
}

impl OwnerView {
    fn position(&self) -> (u64, u64) {
        (self.incarnation, self.seq)
    }
}

/// A node whose copy of an owner's routes differs from the owner's, possibly only through lag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Suspect {
    pub(super) node: String,
    pub(super) owner: String,
    /// The owner's log position when the difference was first seen.
    seen: (u64, u64),
}

/// Returns the suspected differences after this check, by node and owner. `unasked` lists known nodes that
/// could not be queried, and `before` is the previous check's result.
///
/// A node that has reached the owner's position from an earlier check is merely following ongoing changes,
/// and is cleared. A node stays suspect while it has different contents at the owner's exact position, or has
/// routes of an unknown node.
pub(super) fn compare(
    views: &[NodeViews],
    unasked: &BTreeSet<String>,
    before: &BTreeMap<(String, String), Suspect>,
) -> BTreeMap<(String, String), Suspect> {
    let nothing =
        |owner: &String| OwnerView { owner: owner.clone(), incarnation: 0, seq: 0, count: 0, hash: 0 };
    let of = |held: &NodeViews, owner: &String| {
        held.owners.iter().find(|view| view.owner == *owner).cloned().unwrap_or_else(|| nothing(owner))
    };
    let owners: BTreeMap<&String, Option<OwnerView>> = views
        .iter()
        .flat_map(|held| held.owners.iter().map(|view| &view.owner))
        .map(|owner| (owner, views.iter().find(|held| held.id == *owner).map(|held| of(held, owner))))
        .collect();
    let mut suspects = BTreeMap::new();
    for (owner, owned) in &owners {
        for held in views.iter().filter(|held| held.id != **owner) {
            let (key, view) = ((held.id.clone(), (*owner).clone()), of(held, owner));
            let is_ghost = owned.is_none() && 0 < view.count;
            let owned = owned.clone().unwrap_or_else(|| nothing(owner));
            if view == owned || unasked.contains(*owner) || (owned.position() == (0, 0) && !is_ghost) {
                continue;
            }
            let earlier = before.get(&key).map(|suspect| suspect.seen);
            let keeps_up = !is_ghost
                && view.position() != owned.position()
                && earlier.is_some_and(|seen| seen <= view.position());
            if !keeps_up {
                let seen = earlier.unwrap_or_else(|| owned.position());
                suspects.insert(key, Suspect { node: held.id.clone(), owner: (*owner).clone(), seen });
            }
        }
    }
    suspects
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(owner: &str, seq: u64, hash: u64) -> OwnerView {
        OwnerView { owner: owner.to_owned(), incarnation: 1, seq, count: hash, hash }
    }

    fn node(id: &str, owners: &[OwnerView]) -> NodeViews {
        NodeViews { id: id.to_owned(), name: id.to_owned(), owners: owners.to_vec() }
    }

    /// Given `b`'s copy and `a`'s own routes at each check, asserts whether `b` is suspect at the end.
    fn check(looks: &[(Option<OwnerView>, OwnerView)], expected: bool) {
        let mut suspects = BTreeMap::new();
        for (held, owned) in looks {
            let held: Vec<OwnerView> = held.iter().cloned().collect();
            suspects = compare(
                &[node("a", std::slice::from_ref(owned)), node("b", &held)],
                &BTreeSet::new(),
                &suspects,
            );
        }
        let found: Vec<_> = suspects.keys().map(|(node, owner)| (node.as_str(), owner.as_str())).collect();
        let wanted = if expected { vec![("b", "a")] } else { vec![] };
        assert_eq!(found, wanted, "{looks:?}");
    }

    #[test]
    fn only_persistent_route_lag_is_a_difference() {
        let at = |seq, hash| view("a", seq, hash);
        check(&[(Some(at(5, 1)), at(5, 1))], false);
        check(&[(Some(at(5, 1)), at(5, 2))], true);
        check(&[(Some(at(5, 1)), at(5, 2)), (Some(at(5, 1)), at(5, 2))], true);
        check(&[(Some(at(4, 1)), at(5, 2))], true);
        check(&[(Some(at(4, 1)), at(5, 2)), (Some(at(4, 1)), at(5, 2))], true);
        check(&[(Some(at(4, 1)), at(5, 2)), (Some(at(5, 2)), at(5, 2))], false);
        // Under continuous changes the copy always lags, but reaches the owner's earlier position.
        check(&[(Some(at(4, 1)), at(5, 2)), (Some(at(6, 3)), at(8, 4))], false);
        check(&[(Some(at(4, 1)), at(5, 2)), (Some(at(6, 3)), at(6, 4))], true);
        check(&[(None, at(0, 0))], true);
        check(&[(None, at(3, 1)), (None, at(3, 1))], true);
    }

    #[test]
    fn routes_of_an_unknown_owner_are_suspect_but_not_of_an_unreachable_one() {
        let check = |seq, count, unasked: &[&str], expected: usize| {
            let views = [node("a", &[view("other", seq, count)]), node("b", &[])];
            let unasked = unasked.iter().map(|&id| id.to_owned()).collect();
            let mut suspects = BTreeMap::new();
            for _ in 0..3 {
                suspects = compare(&views, &unasked, &suspects);
            }
            assert_eq!(suspects.len(), expected, "{suspects:?}");
        };
        check(3, 3, &["other"], 0);
        check(3, 3, &[], 1);
        check(3, 0, &[], 0);
    }
}
