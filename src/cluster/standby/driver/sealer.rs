//! Drives the [`Fencing`]: sends them to peers, keeps batches of fenced owners out, and makes the calls that settle.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{debug, info};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::questions::Questions;
use super::replicas::{Life, Replicas};
use super::sender::LogSender;
use super::settling::Settling;
use super::waits;
use crate::context::Context;
use crate::link::LinkError;
use crate::link::handshake::ConnectionKind;
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;
use crate::standby::failover::fencing::{FenceAction, Fencing};
use crate::standby::frame::{Answer, FEATURE_SEAL, Piece, Question};
use crate::standby::seal::{Seal, SealStage, Settlement};

/// The driver of the seals that this node keeps.
pub(super) struct Sealer {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) questions: Arc<Questions>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) sender: Arc<LogSender>,
    /// Sealing and the admission of a batch both take this lock. Lock order: before the peers.
    pub(super) fences: Mutex<Fencing>,
}

impl Sealer {
    /// Whether the owner may be running, and its release knows fences.
    pub(super) fn needs_fence(&self, owner: Life) -> bool {
        !self.sender.majority.has_ended(owner) && self.knows_seals(owner.0)
    }

    /// Whether this node may be the one that is isolated or paused. Even where no majority is required, one that hears no
    /// peer waits until it is alone.
    pub(super) fn is_cut_off(&self) -> bool {
        let now = now();
        let since = now.checked_sub(self.context.settings.dead_after / 2).unwrap_or(now);
        !self.sender.majority.is_heard_since(now, since)
            || self.context.is_frozen()
            || self.questions.audience().len() == 1 && !self.sender.is_alone()
    }

    /// Fences the owner after this batch at every node that is heard. Returns `None` if this node hears the owner.
    pub(super) async fn fence(
        self: &Arc<Self>,
        (owner, incarnation): Life,
        seq: u64,
    ) -> Option<(Seal, Vec<(NodeId, Option<Answer>)>)> {
        let seal = Seal {
            owner,
            position: LogPosition { incarnation, seq },
            adopter: self.context.me(),
            adopter_life: self.context.identity.incarnation,
            number: self.context.stamp().time,
            stage: SealStage::Adopting,
        };
        if self.on_seal(seal) == Answer::OwnerAlive {
            return None;
        }
        let (mut peers, timeout) = (self.questions.audience(), self.context.settings.dead_after);
        peers.retain(|peer| self.knows_seals(*peer));
        let answers = self.questions.ask(&peers, &Question::Seal(seal), timeout).await;
        debug!(owner = self.context.name_of(owner), through = seq, ?answers, "sealing");
        Some((seal, answers))
    }

    pub(super) fn holds(&self, seal: Seal) -> bool {
        self.fences.lock().holding().any(|it| it == seal)
    }

    fn knows_seals(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| link.has(FEATURE_SEAL))
    }

    /// Takes a seal, unless this node hears its owner. Reports the last batch, if no vote has compared it.
    pub(super) fn on_seal(self: &Arc<Self>, seal: Seal) -> Answer {
        let (owner, life) = (seal.owner, seal.position.incarnation);
        let hears_owner = self.membership.hears_of((owner, life));
        if !self.drive(|fences, out| fences.on_seal(now(), seal, hears_owner, out)) {
            return Answer::OwnerAlive;
        }
        let last = self.fences.lock().last_batch(owner, life);
        last.filter(|_| self.replicas.through((owner, life)).is_none()).map_or(Answer::No, Answer::Replica)
    }

    /// Whether a piece of this incarnation's log may be taken.
    pub(super) fn admits(&self, (owner, incarnation): Life, piece: &Piece) -> bool {
        self.fences.lock().admit(owner, LogPosition { incarnation, seq: piece.number }, piece.is_last)
    }

    pub(super) fn advance(self: &Arc<Self>, seal: Seal) {
        self.drive(|fences, out| fences.advance(now(), seal, out));
    }

    /// Passes the seals on to a peer that has a new connection, so that they reach new nodes.
    pub(super) fn on_connection(&self, peer: NodeId) {
        let seals: Vec<Seal> = self.fences.lock().holding().collect();
        seals.into_iter().for_each(|seal| self.questions.tell(&[peer], &Question::Seal(seal)));
    }

    /// Whether adopted sessions may be reserved for an owner that has returned.
    pub(super) fn is_handing_back(&self) -> bool {
        self.fences.lock().is_handing_back()
    }

    /// Calls the sealed nodes that have shown themselves, and ends the reservations that have lasted too long.
    pub(super) fn on_tick(self: &Arc<Self>, now: Instant) {
        // A fenced owner counts as gone, even while it settles.
        let timeout = |owner| match self.membership.peer_is(owner, |it| !it.state().is_gone()) {
            true => self.context.wait_max(),
            false => self.context.settings.dead_after,
        };
        self.drive(|fences, out| {
            fences.retain_owners(|owner| self.context.links.get(owner).is_some());
            fences.on_tick(now, timeout, out);
            if !fences.fenced().is_empty() {
                self.membership.take_sealed_signs().into_iter().for_each(|owner| fences.on_sign(owner, out));
            }
        });
    }

    fn drive<T>(self: &Arc<Self>, event: impl FnOnce(&mut Fencing, &mut Vec<FenceAction>) -> T) -> T {
        let (mut fences, mut actions) = (self.fences.lock(), Vec::new());
        let result = event(&mut fences, &mut actions);
        if actions.iter().any(|action| matches!(action, FenceAction::Apply(_))) {
            // Under the lock, so that two changes cannot swap.
            self.membership.set_sealed(fences.fenced().clone());
        }
        drop(fences);
        actions.into_iter().for_each(|action| self.perform(action));
        result
    }

    fn perform(self: &Arc<Self>, action: FenceAction) {
        let (this, host) = (Arc::clone(self), self.context.standby_host());
        match action {
            FenceAction::Apply(seal) if seal.holds() => {}
            FenceAction::Apply(seal) => _ = self.context.links.get(seal.owner).inspect(|link| link.hurry()),
            FenceAction::Broadcast(seal) => {
                let peers = self.context.links.peers_where(|link| link.has(FEATURE_SEAL));
                self.questions.tell(&peers, &Question::Seal(seal));
            }
            FenceAction::Call(owner, seals) => self.context.tasks.spawn("mesh-settlement", async move {
                this.context.stop.run_until_cancelled(this.call(seals)).await;
                this.fences.lock().on_job_done(now(), &this.context.settings, owner);
            }),
            FenceAction::Expire(owner) => self.context.tasks.spawn("mesh-settlement", async move {
                this.perform(FenceAction::EndReservation(owner));
                this.fences.lock().on_job_done(now(), &this.context.settings, owner);
            }),
            FenceAction::EndReservation(owner) => _ = host.inspect(|host| host.end_reservation(owner)),
            FenceAction::KeepDelayed(owner) => _ = host.inspect(|host| host.keep_delayed(owner)),
            FenceAction::Lift(seal) => {
                let (owner, is_settled) =
                    (self.context.name_of(seal.owner), seal.stage == SealStage::Settled);
                info!(owner, is_settled, "a failed-over node is no longer fenced");
                self.advance(seal);
                self.membership.on_sign(seal.owner);
            }
        }
    }

    async fn call(self: &Arc<Self>, seals: Vec<Seal>) {
        for seal in seals {
            let runs = self
                .membership
                .peer_is(seal.adopter, |it| it.incarnation == seal.adopter_life && !it.state().is_gone());
            let Some(seal) = self.drive(|it, out| it.on_calling(now(), seal, runs, out)) else { continue };
            match self.ask_owner(seal).await {
                Ok(settlement) => self.drive(|fences, out| fences.on_settlement(seal, settlement, out)),
                Err(error) => {
                    debug!(owner = self.context.name_of(seal.owner), %error, "a fenced node has not responded")
                }
            }
        }
    }

    async fn ask_owner(&self, seal: Seal) -> Result<Settlement, LinkError> {
        let address = self.membership.with_peers(|peers| peers.get(seal.owner).map(|it| it.address.clone()));
        let address = address.ok_or(LinkError::Silent)?;
        let dialed =
            self.context.endpoint.dial(&address, ConnectionKind::Settlement, Some(seal.owner), Vec::new);
        let mut settling = Settling::new(dialed.await.map_err(|_| LinkError::Silent)?, &self.context);
        settling.send(&seal).await?;
        let settlement: Settlement = settling.receive().await?;
        let has_names = settlement == Settlement::Frozen && self.fences.lock().on_frozen(now(), seal);
        let Some(host) = self.context.standby_host().filter(|_| has_names) else { return Ok(settlement) };
        settling.send_clients(&host.reserve_unused(seal.owner)).await?;
        let sessions = settling.receive_messages().await?;
        if !sessions.is_empty() {
            let ticket = host.add_local_messages(now(), seal.owner, sessions);
            let written = waits::written(&self.context, ticket);
            if timeout(self.context.settings.handshake_max(), written).await != Ok(true) {
                return Err(LinkError::Silent);
            }
            settling.send(&ticket.is_some()).await?;
        }
        settling.receive().await
    }
}
