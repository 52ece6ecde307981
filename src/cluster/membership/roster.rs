//! What a node stores about the membership for its next start: addresses, forgotten nodes, facts and its vote. Sans-io.
//!
//! Seeds need not name every member: nodes also come by `cluster join` and by invitation, and seeds get replaced. Without
//! the stored addresses, such a cluster would return from a power cut as several clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flockmq_mqtt::sorting::SortCold as _;
use serde::{Deserialize, Serialize};

use super::facts::Facts;
use super::forgotten::{Floor, Forgotten};
use super::voters::Vote;
use crate::hash::{FNV_OFFSET, fnv};
use crate::node_id::NodeId;

/// Maximum number of members from earlier runs that a node looks for. One that responds leads to all others.
const UNMET_MAX: usize = 64;
/// The time after a start for which a node looks for members that had left. If all nodes have stopped together, each has seen
/// the others leave. One that starts later looks for this node itself.
const LEFT_SEARCH_TIME: Duration = Duration::from_secs(60);

/// The last known address of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) incarnation: u64,
    /// `host:port`; empty while gossip has not told it.
    pub(crate) address: String,
    pub(crate) has_left: bool,
}

/// The membership as it is now.
pub(crate) struct Observed<'a> {
    pub(crate) peers: BTreeMap<NodeId, Listing>,
    pub(crate) own_address: &'a str,
    pub(crate) forgotten: &'a Forgotten,
    pub(crate) facts: &'a Facts,
    /// `None` without `cluster.minority_wait`.
    pub(crate) vote: Option<&'a Vote>,
    /// Whether this node has run for `cluster.autoclean`, so that it gives up the members that it has not met.
    pub(crate) is_autoclean_over: bool,
}

/// The stored part of the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// The hashes of the configured seeds, whose text may contain a password. Without seeds, the node's own address stands in.
    seeds: BTreeSet<u64>,
    members: BTreeMap<NodeId, Listing>,
    forgotten: Vec<Floor>,
    facts: Facts,
    vote: Option<Vote>,
    /// The members from earlier runs whose addresses gossip has not told in this one.
    #[serde(skip)]
    unmet: BTreeSet<NodeId>,
}

impl Roster {
    /// Reads a stored roster for a run with these seeds. The store of an earlier release has none.
    ///
    /// The addresses are dropped, and returned, if a seed has been removed or a node without seeds has another address. The
    /// operator has then pointed the node elsewhere, for example to test a copy of its data directory, and it must not return
    /// to its old cluster.
    pub(crate) fn recover(bytes: &[u8], seeds: &[String], own_address: &str) -> (Self, Vec<String>) {
        let mut stored: Self = postcard::from_bytes(bytes).unwrap_or_default();
        let hash = |address: &str| fnv(FNV_OFFSET, address.as_bytes());
        let mut seeds: BTreeSet<u64> = seeds.iter().map(|seed| hash(seed)).collect();
        let mut dropped = Vec::new();
        if !stored.seeds.iter().all(|seed| seeds.contains(seed) || *seed == hash(own_address)) {
            dropped.extend(std::mem::take(&mut stored.members).into_values().map(|listing| listing.address));
        }
        if seeds.is_empty() {
            seeds.insert(hash(own_address));
        }
        let mut members = Vec::from_iter(stored.members);
        members.sort_cold_by_key(|(_, listing)| (listing.has_left, std::cmp::Reverse(listing.incarnation)));
        members.truncate(UNMET_MAX);
        let unmet = members.iter().map(|(id, _)| *id).collect();
        let members = members.into_iter().collect();
        (Self { seeds, members, unmet, ..stored }, dropped)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).unwrap_or_default()
    }

    /// Follows the membership. Returns true if the roster must be stored again.
    pub(crate) fn update(&mut self, observed: Observed<'_>) -> bool {
        let Observed { peers, own_address, forgotten, facts, vote, is_autoclean_over } = observed;
        let is_taken =
            |address: &str| address == own_address || peers.values().any(|peer| peer.address == address);
        self.unmet.retain(|id| {
            let is_met = peers.get(id).is_some_and(|peer| !peer.address.is_empty());
            let is_given_up = self.members.get(id).is_none_or(|listing| {
                is_autoclean_over || forgotten.refuses(*id, listing.incarnation) || is_taken(&listing.address)
            });
            !is_met && !is_given_up
        });

        let count = self.members.len();
        self.members.retain(|id, _| peers.contains_key(id) || self.unmet.contains(id));
        let mut is_changed = self.members.len() != count;
        for (id, listing) in peers {
            if !listing.address.is_empty() && self.members.get(&id) != Some(&listing) {
                self.members.insert(id, listing);
                is_changed = true;
            }
        }
        if !forgotten.iter().eq(self.forgotten.iter().copied()) {
            self.forgotten = forgotten.list();
            is_changed = true;
        }
        if self.facts != *facts {
            self.facts.clone_from(facts);
            is_changed = true;
        }
        if self.vote.as_ref() != vote {
            self.vote = vote.cloned();
            is_changed = true;
        }
        is_changed
    }

    /// The members of earlier runs that had not left, and that this one has neither met nor given up.
    pub(crate) fn unmet(&self) -> impl Iterator<Item = NodeId> {
        self.unmet.iter().copied().filter(|id| self.members.get(id).is_some_and(|listing| !listing.has_left))
    }

    /// The last incarnation of each member that this run has neither met nor given up, including those that had left.
    pub(crate) fn unmet_incarnations(&self) -> Vec<Floor> {
        self.unmet.iter().filter_map(|id| Some((*id, self.members.get(id)?.incarnation))).collect()
    }

    /// Stops looking for a member. The next [`Self::update`] drops its address.
    pub(crate) fn give_up(&mut self, id: NodeId) {
        self.unmet.remove(&id);
    }

    pub(crate) fn vote(&self) -> Option<&Vote> {
        self.vote.as_ref()
    }

    pub(crate) fn facts(&self) -> &Facts {
        &self.facts
    }

    /// The addresses at which to look for members, at this time since the start.
    pub(crate) fn addresses_to_search(&self, uptime: Duration) -> Vec<String> {
        let unmet = self.unmet.iter().filter_map(|id| self.members.get(id));
        let wanted = unmet.filter(|listing| !listing.has_left || uptime < LEFT_SEARCH_TIME);
        wanted.map(|listing| listing.address.clone()).collect()
    }

    pub(crate) fn has(&self, id: NodeId) -> bool {
        self.members.contains_key(&id)
    }

    /// Adds an entry that the peer table does not have. Returns true if it is new.
    pub(crate) fn add_forgotten(&mut self, floor: Floor) -> bool {
        let is_new = !self.forgotten.contains(&floor);
        if is_new {
            self.forgotten.retain(|(id, _)| *id != floor.0);
            self.forgotten.push(floor);
        }
        is_new
    }

    pub(crate) fn forgotten(&self) -> &[Floor] {
        &self.forgotten
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "own:1";
    static NO_FACTS: std::sync::LazyLock<Facts> = std::sync::LazyLock::new(Facts::default);

    /// Peers in their incarnation 5, each with its ID and address.
    fn observed<'a>(peers: &[(u128, &str)], forgotten: &'a Forgotten) -> Observed<'a> {
        let listing =
            |address: &str| Listing { incarnation: 5, address: address.to_owned(), has_left: false };
        let peers = peers.iter().map(|(id, address)| (NodeId::new(*id), listing(address))).collect();
        Observed {
            peers,
            own_address: OWN,
            forgotten,
            facts: &NO_FACTS,
            vote: None,
            is_autoclean_over: false,
        }
    }

    fn restart(roster: &Roster, seeds: &[&str]) -> Roster {
        let seeds = Vec::from_iter(seeds.iter().map(|seed| (*seed).to_owned()));
        Roster::recover(&roster.encode(), &seeds, OWN).0
    }

    /// The roster of a node with the seed `a:1` that has restarted after meeting two peers.
    fn restarted() -> Roster {
        let mut roster = restart(&Roster::default(), &["a:1"]);
        assert!(roster.update(observed(&[(1, "a:1"), (2, "b:1")], &Forgotten::default())));
        assert!(searched(&roster).is_empty());
        restart(&roster, &["a:1"])
    }

    fn searched(roster: &Roster) -> Vec<String> {
        roster.addresses_to_search(Duration::ZERO)
    }

    #[test]
    fn a_member_is_searched_across_restarts_until_gossip_tells_its_address() {
        let nobody = Forgotten::default();
        let mut roster = restarted();
        assert!(!roster.update(observed(&[(1, "a:1"), (2, "")], &nobody)));
        assert_eq!(searched(&roster), ["b:1"]);
        assert!(roster.update(observed(&[(1, "a:1"), (2, "moved:1")], &nobody)));
        assert!(searched(&roster).is_empty());
        assert_eq!(searched(&restart(&roster, &["a:1"])), ["a:1", "moved:1"]);

        // The peer table has removed the second peer.
        assert!(roster.update(observed(&[(1, "a:1")], &nobody)));
        assert_eq!(searched(&restart(&roster, &["a:1"])), ["a:1"]);
    }

    #[test]
    fn an_unmet_member_is_given_up_when_forgotten_replaced_or_absent_for_long() {
        let mut forgotten = Forgotten::default();
        forgotten.insert((NodeId::new(1), 4));
        forgotten.insert((NodeId::new(2), 5));
        let mut roster = restarted();
        assert!(roster.update(observed(&[], &forgotten)));
        assert_eq!(searched(&roster), ["a:1"], "the first peer has rejoined since it was forgotten");
        assert_eq!(restart(&roster, &[]).forgotten(), forgotten.list());

        let nobody = Forgotten::default();
        let mut roster = restarted();
        assert!(roster.update(observed(&[(3, "a:1")], &nobody)));
        assert_eq!(searched(&roster), ["b:1"]);
        assert!(roster.update(Observed { is_autoclean_over: true, ..observed(&[(3, "a:1")], &nobody) }));
        assert!(searched(&roster).is_empty());
    }

    #[test]
    fn a_member_that_has_left_is_searched_only_after_each_start() {
        let nobody = Forgotten::default();
        let mut all_left = observed(&[(1, "a:1")], &nobody);
        all_left.peers.values_mut().for_each(|peer| peer.has_left = true);
        let mut roster = Roster::default();
        roster.update(all_left);
        for _ in 0..2 {
            roster = restart(&roster, &[]);
            assert!(!roster.update(observed(&[], &nobody)));
            assert_eq!(searched(&roster), ["a:1"]);
            assert!(roster.addresses_to_search(LEFT_SEARCH_TIME).is_empty());
        }
    }

    #[test]
    fn a_node_without_seeds_keeps_its_addresses_only_at_its_own_address() {
        let mut roster = restart(&Roster::default(), &[]);
        roster.update(observed(&[(1, "a:1")], &Forgotten::default()));
        assert_eq!(searched(&restart(&roster, &[])), ["a:1"]);
        assert_eq!(searched(&restart(&roster, &["c:1"])), ["a:1"]);

        let (copy, dropped) = Roster::recover(&roster.encode(), &[], "copy:1");
        assert!(searched(&copy).is_empty());
        assert_eq!(dropped, ["a:1"]);
    }

    #[test]
    fn addresses_outlast_an_added_seed_but_not_a_removed_one() {
        assert_eq!(searched(&restart(&restarted(), &["c:1", "a:1"])), ["a:1", "b:1"]);
        assert!(searched(&restart(&restarted(), &["c:1"])).is_empty());
    }
}
