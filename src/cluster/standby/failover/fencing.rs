//! The fences that one node enforces, and its calls to the fenced owners. On the wire a fence is a [`Seal`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;

use super::timer::FailoverTimer;
use crate::node_id::NodeId;
use crate::settings::Settings;
use crate::standby::seal::{Seal, SealStage, Seals, Settlement};

pub(crate) struct Fencing {
    me: (NodeId, u64),
    seals: Seals,
    /// The result of [`Seals::lives`].
    fenced: BTreeMap<NodeId, u64>,
    /// The earliest time of the next job for each owner; `None` while one runs. A call can therefore not reserve
    /// sessions while their reservation is being ended.
    jobs: BTreeMap<NodeId, Option<Instant>>,
    /// The owners that take their sessions back, each with the time of its last response.
    returning: BTreeMap<NodeId, Instant>,
    /// The last batch of each owner that this node may have confirmed. It outlasts the replica.
    last_batches: BTreeMap<NodeId, LogPosition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FenceAction {
    /// Pass [`Fencing::fenced`] to the membership, and dial the owner if this fence has ended.
    Apply(Seal),
    Broadcast(Seal),
    /// Ask the owner to settle each of these: [`Fencing::on_job_done`].
    Call(NodeId, Vec<Seal>),
    /// End a reservation that has lasted too long: [`Fencing::on_job_done`].
    Expire(NodeId),
    EndReservation(NodeId),
    KeepDelayed(NodeId),
    /// Call [`Fencing::advance`]. The owner must get no link before the preceding actions are done.
    Lift(Seal),
}

type Actions = Vec<FenceAction>;

impl Fencing {
    pub(crate) fn new(me: (NodeId, u64)) -> Self {
        let (seals, fenced, jobs, returning, last_batches) = Default::default();
        Self { me, seals, fenced, jobs, returning, last_batches }
    }

    /// Whether a piece of an owner's batch may be taken. With the last piece, the batch may get confirmed.
    pub(crate) fn admit(&mut self, owner: NodeId, batch: LogPosition, is_last_piece: bool) -> bool {
        let is_open = self.fenced.get(&owner) != Some(&batch.incarnation);
        if is_open && is_last_piece {
            let last = self.last_batches.entry(owner).or_default();
            *last = batch.max(*last);
        }
        is_open
    }

    /// The number of the last batch of this incarnation that was admitted.
    pub(crate) fn last_batch(&self, owner: NodeId, incarnation: u64) -> Option<u64> {
        self.last_batches.get(&owner).filter(|last| last.incarnation == incarnation).map(|last| last.seq)
    }

    /// Forgets the batches of the nodes that are no peers any more.
    pub(crate) fn retain_owners(&mut self, is_peer: impl Fn(NodeId) -> bool) {
        self.last_batches.retain(|owner, _| is_peer(*owner));
    }

    /// The latest fenced incarnation of each owner.
    pub(crate) fn fenced(&self) -> &BTreeMap<NodeId, u64> {
        &self.fenced
    }

    pub(crate) fn holding(&self) -> impl Iterator<Item = Seal> {
        self.seals.holding()
    }

    pub(crate) fn is_handing_back(&self) -> bool {
        !self.returning.is_empty()
    }

    /// Takes a fence, or a later stage of one. Returns false if its owner is known to run.
    pub(crate) fn on_seal(&mut self, now: Instant, seal: Seal, hears_owner: bool, out: &mut Actions) -> bool {
        let is_refused = seal.owner == self.me.0 || seal.holds() && hears_owner;
        if !is_refused {
            self.merge(now, seal, out);
        }
        !is_refused
    }

    /// Records a later stage of a fence. Its adopter also tells the other nodes.
    pub(crate) fn advance(&mut self, now: Instant, seal: Seal, out: &mut Actions) {
        if self.merge(now, seal, out) && self.is_own(&seal) {
            out.push(FenceAction::Broadcast(seal));
        }
    }

    /// Ends each reservation whose owner has not responded for its `timeout`.
    pub(crate) fn on_tick(&mut self, now: Instant, timeout: impl Fn(NodeId) -> Duration, out: &mut Actions) {
        self.jobs.retain(|_, next| next.is_none_or(|at| now < at));
        let overdue = self.returning.iter().filter(|(owner, at)| **at + timeout(**owner) <= now);
        for owner in Vec::from_iter(overdue.map(|(owner, _)| *owner)) {
            if self.begin_job(owner) {
                self.returning.remove(&owner);
                out.push(FenceAction::Expire(owner));
            }
        }
    }

    /// Handles a sign of life from a fenced owner.
    pub(crate) fn on_sign(&mut self, owner: NodeId, out: &mut Actions) {
        if self.begin_job(owner) {
            let latest = self.fenced.get(&owner);
            let seals =
                self.holding().filter(|it| it.owner == owner && Some(&it.position.incarnation) == latest);
            out.push(FenceAction::Call(owner, seals.collect()));
        }
    }

    /// The fence as a call presents it; `None` if it ends because its adopter was lost during the adoption.
    pub(crate) fn on_calling(
        &mut self,
        now: Instant,
        seal: Seal,
        adopter_runs: bool,
        out: &mut Actions,
    ) -> Option<Seal> {
        if adopter_runs || self.is_own(&seal) {
            return Some(seal);
        }
        if seal.stage == SealStage::Adopting {
            self.advance(now, seal.at(SealStage::Lifted), out);
            return None;
        }
        Some(seal.at(SealStage::Orphaned))
    }

    /// Handles an owner that has frozen. Returns true if this node is to name the sessions that have moved.
    pub(crate) fn on_frozen(&mut self, now: Instant, seal: Seal) -> bool {
        let is_adopted = seal.stage == SealStage::Adopted;
        self.returning.extend(is_adopted.then_some((seal.owner, now)));
        is_adopted && self.is_own(&seal)
    }

    /// Handles the owner's last response in a call.
    pub(crate) fn on_settlement(&self, seal: Seal, settlement: Settlement, out: &mut Actions) {
        let (at_adopter, stage) = match settlement {
            Settlement::Frozen => return,
            Settlement::Settled => (FenceAction::KeepDelayed(seal.owner), Some(SealStage::Settled)),
            Settlement::Ahead => (FenceAction::EndReservation(seal.owner), Some(SealStage::Lifted)),
            Settlement::Restarting => (FenceAction::EndReservation(seal.owner), None),
        };
        out.extend(self.is_own(&seal).then_some(at_adopter));
        out.extend(stage.map(|stage| FenceAction::Lift(seal.at(stage))));
    }

    pub(crate) fn on_job_done(&mut self, now: Instant, settings: &Settings, owner: NodeId) {
        let job = self.jobs.insert(owner, Some(now + FailoverTimer::CallRetry.duration(settings)));
        assert_eq!(job, Some(None), "a job for {owner:?} was running");
    }

    fn begin_job(&mut self, owner: NodeId) -> bool {
        !self.jobs.contains_key(&owner) && self.jobs.insert(owner, None).is_none()
    }

    fn is_own(&self, seal: &Seal) -> bool {
        (seal.adopter, seal.adopter_life) == self.me
    }

    fn merge(&mut self, now: Instant, seal: Seal, out: &mut Actions) -> bool {
        assert_ne!(seal.owner, self.me.0, "a node never fences itself");
        let is_new = self.seals.merge(seal);
        if is_new {
            self.fenced = self.seals.lives();
            self.returning.extend((seal.stage == SealStage::Settled).then_some((seal.owner, now)));
            out.push(FenceAction::Apply(seal));
        }
        is_new
    }
}
