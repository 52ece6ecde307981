//! The list of voters, and the rule for a majority of them. Sans-io.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Maximum number of voters. Two records with the longest names still fit into one control frame.
pub(crate) const VOTERS_MAX: usize = 512;

/// One version of the list of voters. The first three fields decide which of two records is the later one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct VoterRecord {
    /// The number of changes that were made without an agreement, because too many voters were gone for good.
    generation: u64,
    /// Grows with each change.
    version: u64,
    /// Identifies the first record. Records with different origins come from clusters that were separate.
    origin: Stamp,
    pub(crate) voters: BTreeMap<NodeId, Voter>,
    /// The zone that has the majority when exactly half of the voters respond.
    pub(crate) tie_zone: Option<String>,
}

/// A voter as it was last seen. With this, a node that has never met the voter can name it and recognise its replacement.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Voter {
    pub(crate) incarnation: u64,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) zone: Option<String>,
}

/// How a voter counts in one tally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Present,
    Absent,
    /// The voter is known not to run, so it is left out of the total.
    Departed,
}

impl From<bool> for Presence {
    fn from(is_present: bool) -> Self {
        if is_present { Self::Present } else { Self::Absent }
    }
}

impl VoterRecord {
    /// The first record of a cluster. It starts at the version that it would have reached by adding one voter at a time, so
    /// the record of a node that has started alone never replaces it.
    pub(crate) fn first(origin: Stamp, voters: BTreeMap<NodeId, Voter>, tie_zone: Option<String>) -> Self {
        Self { generation: 0, version: voters.len() as u64, origin, voters, tie_zone }
    }

    /// The record that follows this one if the voters agree to it.
    pub(crate) fn next(&self, voters: BTreeMap<NodeId, Voter>, tie_zone: Option<String>) -> Self {
        Self { version: self.version.saturating_add(1), voters, tie_zone, ..*self }
    }

    /// Marks the record as one that nobody has agreed to. It replaces all records of the generation before.
    pub(crate) fn forced(self) -> Self {
        Self { generation: self.generation.saturating_add(1), ..self }
    }

    /// Differs between any two records that a node has one after the other.
    pub(crate) fn rank(&self) -> (u64, u64, Stamp) {
        (self.generation, self.version, self.origin)
    }

    pub(crate) fn has_same_origin(&self, other: &Self) -> bool {
        self.origin == other.origin
    }

    /// Whether more than half of the voters are present. Exactly half are a majority if they include the voter that breaks
    /// ties, which is the lowest node ID in the tie zone, or else the lowest of all. Any two majorities therefore overlap.
    pub(crate) fn has_majority(&self, presence: impl Fn(NodeId) -> Presence) -> bool {
        let counted = self.voters.iter().filter_map(|(id, voter)| {
            let presence = presence(*id);
            let is_outside_tie_zone = self.tie_zone.is_none() || voter.zone != self.tie_zone;
            let rank = (is_outside_tie_zone, *id);
            (presence != Presence::Departed).then_some((rank, presence == Presence::Present))
        });
        is_majority(counted)
    }
}

/// Whether more than half of the nodes are present. At exactly half, the side with the lowest rank has the majority.
pub(crate) fn is_majority<Rank: Ord + Copy>(nodes: impl Iterator<Item = (Rank, bool)>) -> bool {
    let mut total = 0;
    let mut present = 0;
    let mut tie_breaker = None;
    for (rank, is_present) in nodes {
        total += 1;
        present += usize::from(is_present);
        if tie_breaker.is_none_or(|(lowest, _)| rank < lowest) {
            tie_breaker = Some((rank, is_present));
        }
    }
    // If all voters have departed, nobody can outvote the nodes that have not been admitted yet.
    let wins_tie = tie_breaker.is_none_or(|(_, is_present)| is_present);
    total < 2 * present || total == 2 * present && wins_tie
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes 1 and 2 are in the zone `east`, and nodes 3 and 4 in `west`.
    fn two_zones(tie_zone: Option<&str>) -> VoterRecord {
        let voter = |id: u128| {
            let zone = if id <= 2 { "east" } else { "west" };
            (NodeId::new(id), Voter { zone: Some(zone.to_owned()), ..Voter::default() })
        };
        let origin = Stamp { time: 1, node: NodeId::new(1) };
        VoterRecord::first(origin, (1..=4).map(voter).collect(), tie_zone.map(str::to_owned))
    }

    fn has_majority(record: &VoterRecord, present: &[u128]) -> bool {
        record.has_majority(|id| present.contains(&id.as_u128()).into())
    }

    #[test]
    fn tie_zone_wins_an_even_split_and_otherwise_the_lowest_id_does() {
        for (tie_zone, winner, loser) in
            [(Some("west"), [3, 4], [1, 2]), (None, [1, 2], [3, 4]), (Some("north"), [1, 2], [3, 4])]
        {
            let record = two_zones(tie_zone);
            assert!(has_majority(&record, &winner) && !has_majority(&record, &loser), "{tie_zone:?}");
        }
    }

    #[test]
    fn tie_zone_does_not_outvote_a_real_majority() {
        let record = two_zones(Some("west"));
        assert!(has_majority(&record, &[1, 2, 4]) && !has_majority(&record, &[3]));
    }
}
