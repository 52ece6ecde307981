//! Seals: an adopted incarnation gets no link until it has settled with its adopter. Sans-io.

use std::collections::BTreeMap;

use flockmq_mqtt::log_position::LogPosition;
use serde::{Deserialize, Serialize};

use crate::node_id::NodeId;

/// Most seals that a node keeps. The oldest is forgotten first.
const SEALS_MAX: usize = 1_024;

/// One adopter's seal of one incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    pub(super) owner: NodeId,
    /// The owner's incarnation, and the last batch of the replica.
    pub(super) position: LogPosition,
    pub(super) adopter: NodeId,
    pub(super) adopter_life: u64,
    /// Orders the seals of one adopter. Taken from its clock of stamps.
    pub(super) number: u64,
    pub(super) stage: SealStage,
}

/// The progress of a seal, which never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum SealStage {
    Adopting,
    Adopted,
    /// The adoption is complete, but no node can name the sessions that have moved.
    Orphaned,
    /// The seal has ended without a settlement.
    Lifted,
    /// The owner has given up the sessions that have moved, and takes the others back.
    Settled,
}

/// The answer of a sealed owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Settlement {
    /// The owner may have acknowledged more than the replica has, so the sessions merge.
    Ahead,
    /// The owner takes no input, and waits for the names of the sessions that have moved.
    Frozen,
    Settled,
    /// The owner gives up everything.
    Restarting,
}

impl Seal {
    /// Whether the owner still gets no link.
    pub(super) fn holds(&self) -> bool {
        self.stage < SealStage::Lifted
    }

    pub(super) fn at(self, stage: SealStage) -> Self {
        Self { stage, ..self }
    }

    fn version(&self) -> (u64, u64, SealStage) {
        (self.adopter_life, self.number, self.stage)
    }
}

/// The latest seal of each owner by each adopter. An ended seal stays, so that a late copy cannot renew it.
#[derive(Debug, Default)]
pub(super) struct Seals(BTreeMap<(NodeId, NodeId), Seal>);

impl Seals {
    /// Returns true if the seal or its stage is new.
    pub(super) fn merge(&mut self, seal: Seal) -> bool {
        let key = (seal.owner, seal.adopter);
        if self.0.get(&key).is_some_and(|known| seal.version() <= known.version()) {
            return false;
        }
        self.0.insert(key, seal);
        if SEALS_MAX < self.0.len()
            && let Some(oldest) = self.0.values().min_by_key(|it| (it.holds(), it.number)).copied()
        {
            self.0.remove(&(oldest.owner, oldest.adopter));
        }
        true
    }

    pub(super) fn holding(&self) -> impl Iterator<Item = Seal> {
        self.0.values().copied().filter(Seal::holds)
    }

    /// The latest sealed incarnation of each owner.
    pub(super) fn lives(&self) -> BTreeMap<NodeId, u64> {
        let mut lives = BTreeMap::new();
        for Seal { owner, position, .. } in self.holding() {
            let life = lives.entry(owner).or_insert(0);
            *life = position.incarnation.max(*life);
        }
        lives
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seal(owner: u128, adopter: u128, number: u64) -> Seal {
        let (owner, adopter) = (NodeId::new(owner), NodeId::new(adopter));
        let position = LogPosition { incarnation: 7, seq: 5 };
        Seal { owner, position, adopter, adopter_life: 1, number, stage: SealStage::Adopting }
    }

    #[test]
    fn late_copy_does_not_renew_an_ended_seal() {
        let (mut seals, first) = (Seals::default(), seal(1, 2, 10));
        assert!(seals.merge(first) && seals.merge(first.at(SealStage::Settled)));
        assert!(!seals.merge(first.at(SealStage::Orphaned)) && seals.lives().is_empty());
        assert!(seals.merge(seal(1, 2, 11)) && !seals.merge(first.at(SealStage::Settled)));
        assert_eq!(seals.lives(), BTreeMap::from([(first.owner, 7)]));
    }

    #[test]
    fn owner_is_sealed_until_the_seals_of_all_adopters_have_ended() {
        let (mut seals, both) = (Seals::default(), [seal(1, 2, 10), seal(1, 3, 10)]);
        both.iter().for_each(|seal| assert!(seals.merge(*seal)));
        for (seal, left) in both.into_iter().zip([1, 0]) {
            seals.merge(seal.at(SealStage::Lifted));
            assert_eq!(seals.lives().len(), left);
        }
    }

    #[test]
    fn full_table_forgets_ended_seals_first() {
        let (mut seals, oldest) = (Seals::default(), seal(0, 1, 0));
        seals.merge(oldest);
        (1..=SEALS_MAX as u64).for_each(|it| _ = seals.merge(seal(it.into(), 1, it).at(SealStage::Lifted)));
        assert_eq!((seals.0.len(), Vec::from_iter(seals.holding())), (SEALS_MAX, vec![oldest]));
    }
}
