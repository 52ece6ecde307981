//! The owner's side of fencing: decides when this node takes input, and answers the nodes that have sealed it. Sans-io.
//!
//! [`Stage`] follows pauses and seals, and [`Side`] follows the majority. docs/internals/fencing.md has the diagrams.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::node_id::NodeId;
use crate::standby::RestartReason;
use crate::standby::seal::{Seal, SealStage, Settlement};

/// The fencing state of one incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnerFence {
    incarnation: u64,
    /// `cluster.dead_after`, in ticks. Ticks stand still during a pause, whatever the clocks do.
    dead_ticks: u32,
    stage: Stage,
    side: Side,
    /// Messages that were spooled before a settlement have not all reached their sessions. May outlast the freeze.
    is_draining: bool,
    /// The number of each adopter's last ended seal, and the response that has ended it.
    ended: BTreeMap<NodeId, (u64, Settlement)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Serving,
    /// The node takes no input until it knows which sessions are still its own.
    Frozen(Freeze),
    /// Still frozen. The sessions that have moved are given up, and the others wait for their adopted replicas.
    Settled(Freeze),
    /// The incarnation has left everything to its adopter, and never takes input or releases a batch again.
    Superseded,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Freeze {
    /// A batch from after the freeze began. Its release shows that this node is not sealed.
    probe: u64,
    /// Ticks outside a minority.
    ticks: u32,
    /// Those since the release of the probe.
    released_ticks: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    /// The node has a majority, or needs none.
    Majority,
    Minority(Isolation),
    /// The majority is back, and the node has not thawed yet.
    Rejoining(Isolation),
    /// The wait is over, and the node serves without a majority.
    Alone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Isolation {
    waited: Duration,
    /// Ticks in the minority until the clients are closed; 0 once they are.
    grace_ticks: u32,
}

/// Whether this node may decide for the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quorum {
    /// The node hears a majority, or needs none.
    Held,
    /// The node hears none, and serves alone after this wait.
    NoMajority(Duration),
    /// The Raft lease has ended or the node was removed, so it must close its clients at once and never serves alone.
    NoLease,
}

/// The state of this node's log when an event is handled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogView {
    /// The last batch that may have been acknowledged; the maximum if batches are released without a confirmation.
    pub(crate) released: u64,
    /// Ticks of a freeze after which seals are no longer obeyed.
    pub(crate) frozen_ticks_max: u32,
}

/// The work that the driver must do, in order, before the next event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerAction {
    /// Stop all input, and restart the timeout after which batches are released without a confirmation.
    Freeze,
    /// Send a new batch, and pass its number to [`OwnerFence::on_probe_sent`].
    Probe,
    /// Dial the peers that have no link, without a backoff.
    Redial,
    /// Close the clients, and refuse new ones until the thaw.
    CloseClients,
    /// The wait for a majority is over.
    ServeAlone,
    Thaw,
    /// Make the sessions hold back new messages until their adopted replicas are merged.
    ExpectReplicas,
    StopExpectingReplicas,
    /// Wait until the spools are empty, and then call [`OwnerFence::on_drained`].
    DrainSpools,
    /// A seal has ended, so any peer without a link may have declared this node down.
    ForgetContacts,
    Restart(Seal, RestartReason),
}

impl OwnerFence {
    pub(crate) fn new(incarnation: u64, dead_ticks: u32) -> Self {
        let (stage, side) = (Stage::Serving, Side::Majority);
        Self { incarnation, dead_ticks, stage, side, is_draining: false, ended: BTreeMap::new() }
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.stage != Stage::Serving
    }

    pub(crate) fn is_settled(&self) -> bool {
        matches!(self.stage, Stage::Settled(_))
    }

    /// Whether the node waits for a majority.
    pub(crate) fn is_in_minority(&self) -> bool {
        matches!(self.side, Side::Minority(_))
    }

    /// Whether it waits for a majority or is rejoining one.
    pub(crate) fn is_isolated(&self) -> bool {
        matches!(self.side, Side::Minority(_) | Side::Rejoining(_))
    }

    /// Whether it has closed its clients.
    pub(crate) fn is_fenced(&self) -> bool {
        matches!(self.side, Side::Minority(it) | Side::Rejoining(it) if it.grace_ticks == 0)
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.side == Side::Alone
    }

    /// The process has paused for long enough to be adopted.
    pub(crate) fn on_pause(&mut self, actions: &mut Vec<OwnerAction>) {
        self.freeze(actions);
        self.renew_grace();
        self.check();
    }

    pub(crate) fn on_probe_sent(&mut self, batch: u64) {
        if let Stage::Frozen(freeze) | Stage::Settled(freeze) = &mut self.stage {
            freeze.probe = batch;
        }
    }

    /// Call at each tick, before [`Self::on_tick`]. `passed` is the running time since the last call.
    pub(crate) fn on_quorum(&mut self, quorum: Quorum, passed: Duration, actions: &mut Vec<OwnerAction>) {
        match (self.side, quorum) {
            _ if self.stage == Stage::Superseded => {}
            (Side::Majority | Side::Rejoining(_), Quorum::Held) | (Side::Alone, Quorum::NoMajority(_)) => {}
            (Side::Alone, Quorum::Held) => self.side = Side::Majority,
            (Side::Minority(isolation), Quorum::Held) => {
                // A standby in the same minority may have confirmed the last probe.
                self.freeze(actions);
                self.side = Side::Rejoining(isolation);
            }
            (Side::Majority | Side::Alone, _) => {
                // After a pause the responses are old only because the links must be dialed again.
                let grace_ticks =
                    if self.is_frozen() { self.dead_ticks } else { self.dead_ticks.div_ceil(4) };
                self.freeze(actions);
                self.wait(Isolation { waited: Duration::ZERO, grace_ticks }, quorum, actions);
            }
            (Side::Minority(it) | Side::Rejoining(it), _) => {
                self.wait(Isolation { waited: it.waited.saturating_add(passed), ..it }, quorum, actions);
            }
        }
        self.check();
    }

    fn wait(&mut self, isolation: Isolation, quorum: Quorum, actions: &mut Vec<OwnerAction>) {
        let grace_ticks = if quorum == Quorum::NoLease { 0 } else { isolation.grace_ticks.saturating_sub(1) };
        self.side = Side::Minority(Isolation { grace_ticks, ..isolation });
        if matches!(quorum, Quorum::NoMajority(wait) if wait <= isolation.waited) {
            self.serve_alone(actions);
        } else if grace_ticks == 0 && 0 < isolation.grace_ticks {
            actions.push(OwnerAction::CloseClients);
        }
    }

    /// Ends the wait for a majority. Returns false if the node neither waits for one nor serves alone.
    pub(crate) fn serve_alone(&mut self, actions: &mut Vec<OwnerAction>) -> bool {
        if self.is_in_minority() && self.stage != Stage::Superseded {
            self.side = Side::Alone;
            actions.push(OwnerAction::ServeAlone);
        }
        self.check();
        self.is_alone()
    }

    /// Thaws once the probe is released and the routes are in sync, or some time after that release.
    pub(crate) fn on_tick(&mut self, log: LogView, is_in_sync: bool, actions: &mut Vec<OwnerAction>) {
        let (Stage::Frozen(freeze) | Stage::Settled(freeze)) = &mut self.stage else { return };
        let released_ticks_max = match self.side {
            Side::Minority(it) => return actions.extend((0 < it.grace_ticks).then_some(OwnerAction::Redial)),
            // Dials from before the heal must time out first.
            Side::Rejoining(_) => self.dead_ticks.saturating_mul(2),
            Side::Majority | Side::Alone => self.dead_ticks,
        };
        freeze.ticks = freeze.ticks.saturating_add(1);
        freeze.released_ticks += u32::from(freeze.probe <= log.released);
        let has_caught_up = 0 < freeze.released_ticks && is_in_sync && !self.is_draining;
        if !has_caught_up && freeze.released_ticks < released_ticks_max {
            return actions.push(OwnerAction::Redial);
        }
        actions.push(OwnerAction::Thaw);
        if matches!(std::mem::replace(&mut self.stage, Stage::Serving), Stage::Settled(_)) {
            actions.push(OwnerAction::StopExpectingReplicas);
        }
        if self.is_isolated() {
            self.side = Side::Majority;
        }
        self.check();
    }

    /// Answers a call about a seal. With `has_names`, the caller can name the sessions that have moved.
    pub(crate) fn on_seal(
        &mut self,
        seal: &Seal,
        has_names: bool,
        log: LogView,
        actions: &mut Vec<OwnerAction>,
    ) -> Settlement {
        if self.stage == Stage::Superseded || seal.position.incarnation != self.incarnation {
            return Settlement::Restarting;
        }
        let freeze = match self.stage {
            Stage::Frozen(freeze) | Stage::Settled(freeze) => Some(freeze),
            Stage::Serving | Stage::Superseded => None,
        };
        let is_ahead = seal.position.seq.saturating_add(1) <= log.released
            || freeze.is_some_and(|it| log.frozen_ticks_max <= it.ticks);
        match self.ended.get(&seal.adopter).copied().filter(|(number, _)| *number == seal.number) {
            // The adopter has missed the response, and more sessions may have moved since.
            Some((_, Settlement::Settled)) if has_names && !is_ahead => {}
            Some((_, settlement)) => return settlement,
            None if is_ahead => return self.end(seal, Settlement::Ahead, actions),
            None => {}
        }
        if freeze.is_none_or(|it| it.probe <= log.released) {
            self.freeze(actions);
        } else {
            actions.push(OwnerAction::Freeze);
        }
        self.renew_grace();
        if seal.stage == SealStage::Orphaned {
            return self.restart(seal, RestartReason::AdopterGone, actions);
        }
        self.check();
        Settlement::Frozen
    }

    /// The adopter has named the moved sessions. After [`Settlement::Frozen`] the driver must try to give them up, and
    /// call [`Self::on_given_up`] or [`Self::restart`] before any other event.
    pub(crate) fn on_names(
        &mut self,
        seal: &Seal,
        log: LogView,
        actions: &mut Vec<OwnerAction>,
    ) -> Settlement {
        let settlement = self.on_seal(seal, true, log, actions);
        if let (Settlement::Frozen, Stage::Frozen(freeze)) = (settlement, self.stage) {
            self.stage = Stage::Settled(freeze);
            actions.push(OwnerAction::ExpectReplicas);
        }
        settlement
    }

    /// The moved sessions are gone. `has_spooled` tells whether a spool has unconfirmed messages.
    pub(crate) fn on_given_up(
        &mut self,
        seal: &Seal,
        has_spooled: bool,
        actions: &mut Vec<OwnerAction>,
    ) -> Settlement {
        assert!(matches!(self.stage, Stage::Settled(_)), "sessions were given up while {:?}", self.stage);
        if has_spooled && !std::mem::replace(&mut self.is_draining, true) {
            actions.push(OwnerAction::DrainSpools);
        }
        self.end(seal, Settlement::Settled, actions)
    }

    pub(crate) fn on_drained(&mut self) {
        assert!(std::mem::take(&mut self.is_draining), "no spool was being drained");
    }

    /// Gives up this incarnation, because it cannot settle in place.
    pub(crate) fn restart(
        &mut self,
        seal: &Seal,
        reason: RestartReason,
        actions: &mut Vec<OwnerAction>,
    ) -> Settlement {
        assert!(
            matches!(self.stage, Stage::Frozen(_) | Stage::Settled(_)),
            "a restart while {:?}",
            self.stage
        );
        self.stage = Stage::Superseded;
        actions.push(OwnerAction::Restart(*seal, reason));
        Settlement::Restarting
    }

    /// Bounds the table of ended seals.
    pub(crate) fn retain_adopters(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.ended.retain(|adopter, _| is_known(*adopter));
    }

    /// Begins a freeze, or begins it again with a new probe.
    fn freeze(&mut self, actions: &mut Vec<OwnerAction>) {
        self.stage = match self.stage {
            Stage::Serving | Stage::Frozen(_) => Stage::Frozen(Freeze::default()),
            Stage::Settled(_) => Stage::Settled(Freeze::default()),
            Stage::Superseded => return,
        };
        actions.extend([OwnerAction::Freeze, OwnerAction::Probe]);
    }

    /// Keeps the clients of a node whose links are about to return.
    fn renew_grace(&mut self) {
        if let Side::Minority(it) | Side::Rejoining(it) = &mut self.side
            && 0 < it.grace_ticks
        {
            it.grace_ticks = self.dead_ticks;
        }
    }

    fn end(&mut self, seal: &Seal, settlement: Settlement, actions: &mut Vec<OwnerAction>) -> Settlement {
        assert!(matches!(settlement, Settlement::Ahead | Settlement::Settled), "{settlement:?} ends no seal");
        self.ended.insert(seal.adopter, (seal.number, settlement));
        actions.push(OwnerAction::ForgetContacts);
        settlement
    }

    fn check(&self) {
        assert!(self.is_frozen() || !self.is_isolated(), "the node serves while {:?}", self.side);
    }
}

#[cfg(test)]
mod tests;
