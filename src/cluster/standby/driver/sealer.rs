//! Seals an owner before its adoption, keeps the seals of other adopters, and asks a sealed node to settle when it
//! shows itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{debug, info};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::questions::Questions;
use super::replicas::{Life, Replicas};
use super::sender::LogSender;
use super::settling::Settling;
use crate::context::Context;
use crate::link::handshake::ConnectionKind;
use crate::link::{HANDSHAKE_MAX, Link, LinkError};
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;
use crate::standby::frame::{Answer, FEATURE_SEAL, Piece, Question};
use crate::standby::seal::{Seal, SealStage, Seals, Settlement};
use crate::takeover::awaited::WAIT_MAX;

/// Pause between two calls to a sealed node.
const CALL_PAUSE: Duration = Duration::from_millis(50);

/// The driver of the seals that this node keeps.
pub(super) struct Sealer {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) questions: Arc<Questions>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) sender: Arc<LogSender>,
    /// Sealing and the admission of a batch both take this lock. Lock order: before the peers.
    pub(super) state: Mutex<SealerState>,
}

#[derive(Default)]
pub(super) struct SealerState {
    seals: Seals,
    /// The result of [`Seals::lives`].
    lives: BTreeMap<NodeId, u64>,
    /// The owners that a task is calling, or whose reservation it is ending.
    calling: BTreeSet<NodeId>,
    /// The owners that take their sessions back, each with the time of its last answer.
    returning: BTreeMap<NodeId, Instant>,
}

/// The last batch of a link's peer that this node may have confirmed. It outlasts the replica.
#[derive(Default)]
struct LastBatch(Mutex<LogPosition>);

/// The reason why an adoption must not begin yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unsealed {
    /// A node hears the owner or has not answered, or this node may be the one that is cut off.
    InDoubt,
    /// A node has a later batch than the replica.
    Behind,
}

impl Sealer {
    /// Seals the owner at every node that this one hears. Returns `None` if the owner needs no seal or knows none.
    /// `waited` is the time since the first attempt.
    pub(super) async fn seal(&self, owner: Life, waited: Duration) -> Result<Option<Seal>, Unsealed> {
        let has_ended = self.membership.with_peers(|peers| {
            peers.get(owner.0).is_none_or(|peer| owner.1 < peer.incarnation || peer.has_ended())
        });
        if has_ended || !self.knows_seals(owner.0) || seeded_bugs::has(Bug::LoneRelease) {
            return Ok(None);
        }
        let is_cut_off = self.questions.audience().len() == 1 && !self.sender.is_alone();
        let seal = Seal {
            owner: owner.0,
            position: LogPosition {
                incarnation: owner.1,
                seq: self.replicas.through(owner).unwrap_or_default(),
            },
            adopter: self.context.me(),
            adopter_life: self.context.identity.incarnation,
            number: self.context.stamp().time,
            stage: SealStage::Adopting,
        };
        if is_cut_off || self.context.is_frozen() || self.on_seal(seal) == Answer::OwnerAlive {
            return Err(Unsealed::InDoubt);
        }
        let mut peers = self.questions.audience();
        peers.retain(|peer| self.knows_seals(*peer));
        let answers =
            self.questions.ask(&peers, &Question::Seal(seal), self.context.settings.dead_after).await;
        debug!(owner = self.context.name_of(owner.0), through = seal.position.seq, ?answers, "sealing");
        let obstacle = answers.iter().find_map(|(_, answer)| match answer {
            Some(Answer::OwnerAlive) => Some(Unsealed::InDoubt),
            _ if WAIT_MAX <= waited => None,
            Some(Answer::Replica(batch)) if seal.position.seq < *batch => Some(Unsealed::Behind),
            Some(_) => None,
            None => Some(Unsealed::InDoubt),
        });
        let has_held = self.state.lock().seals.holding().any(|it| it == seal);
        if let Some(obstacle) = obstacle.or((!has_held).then_some(Unsealed::InDoubt)) {
            self.advance(seal.at(SealStage::Lifted));
            return Err(obstacle);
        }
        self.context.copies_counters.seals.inc();
        Ok(Some(seal))
    }

    fn knows_seals(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| link.has(FEATURE_SEAL))
    }

    /// Takes a seal, unless this node hears its owner. Reports the last batch, if no vote has compared it.
    pub(super) fn on_seal(&self, seal: Seal) -> Answer {
        let (owner, life) = (seal.owner, seal.position.incarnation);
        if owner == self.context.me() || seal.holds() && self.membership.hears_of((owner, life)) {
            return Answer::OwnerAlive;
        }
        self.merge(seal);
        let last = self.context.links.get(owner).map(|link| *link.state::<LastBatch>().0.lock());
        last.filter(|last| last.incarnation == life && self.replicas.through((owner, life)).is_none())
            .map_or(Answer::No, |last| Answer::Replica(last.seq))
    }

    /// Whether a piece of this incarnation's log may be taken.
    pub(super) fn admits(&self, link: &Link, life: u64, piece: &Piece) -> bool {
        let state = self.state.lock();
        let is_open = state.lives.get(&link.peer) != Some(&life);
        if is_open && piece.is_last {
            let mut last = link.state::<LastBatch>().0.lock();
            *last = LogPosition { incarnation: life, seq: piece.number }.max(*last);
        }
        is_open
    }

    /// Records a later stage of a seal. Its adopter also tells the other nodes.
    pub(super) fn advance(&self, seal: Seal) {
        if self.merge(seal) && self.is_own(&seal) {
            let peers = self.context.links.peers_where(|link| link.has(FEATURE_SEAL));
            self.questions.tell(&peers, &Question::Seal(seal));
        }
    }

    fn is_own(&self, seal: &Seal) -> bool {
        (seal.adopter, seal.adopter_life) == (self.context.me(), self.context.identity.incarnation)
    }

    fn merge(&self, seal: Seal) -> bool {
        let mut state = self.state.lock();
        if !state.seals.merge(seal) {
            return false;
        }
        state.lives = state.seals.lives();
        self.membership.set_sealed(state.lives.clone());
        if seal.stage == SealStage::Settled {
            state.returning.insert(seal.owner, now());
        }
        drop(state);
        if let Some(link) = self.context.links.get(seal.owner).filter(|_| !seal.holds()) {
            link.hurry();
        }
        true
    }

    /// Passes the seals on to a peer that has a new connection, so that they reach new nodes.
    pub(super) fn on_connection(&self, peer: NodeId) {
        let seals: Vec<Seal> = self.state.lock().seals.holding().collect();
        seals.into_iter().for_each(|seal| self.questions.tell(&[peer], &Question::Seal(seal)));
    }

    /// Whether adopted sessions may be reserved for an owner that has returned.
    pub(super) fn is_handing_back(&self) -> bool {
        !self.state.lock().returning.is_empty()
    }

    /// Calls the sealed nodes that have shown themselves, and ends the reservations that have lasted too long.
    pub(super) fn on_tick(self: &Arc<Self>, now: Instant) {
        let mut state = self.state.lock();
        let is_gone =
            |owner| self.membership.with_peers(|it| it.get(owner).is_none_or(|it| it.state().is_gone()));
        let SealerState { returning, calling, .. } = &mut *state;
        returning.retain(|owner, at| {
            let patience =
                if is_gone(*owner) { self.context.settings.dead_after } else { self.context.wait_max() };
            // A sealed owner counts as gone, even while it settles.
            if now < *at + patience || !calling.insert(*owner) {
                return true;
            }
            // Batches need this lock meanwhile. No call can reserve the sessions anew until the task has ended.
            let (this, owner) = (Arc::clone(self), *owner);
            self.context.tasks.spawn("mesh-settlement", async move {
                this.context.standby_host().inspect(|host| host.end_reservation(owner));
                this.state.lock().calling.remove(&owner);
            });
            false
        });
        if state.lives.is_empty() {
            return;
        }
        for owner in self.membership.take_sealed_signs() {
            if state.calling.insert(owner) {
                let this = Arc::clone(self);
                self.context.tasks.spawn("mesh-settlement", async move {
                    this.context.stop.run_until_cancelled(this.call(owner)).await;
                    this.state.lock().calling.remove(&owner);
                });
            }
        }
    }

    /// Asks an owner about each seal of its latest incarnation.
    async fn call(&self, owner: NodeId) {
        let seals: Vec<Seal> = {
            let state = self.state.lock();
            let life = state.lives.get(&owner).copied();
            state
                .seals
                .holding()
                .filter(|it| it.owner == owner && Some(it.position.incarnation) == life)
                .collect()
        };
        for seal in seals {
            let seal = self.as_it_stands(seal);
            if !seal.holds() {
                self.advance(seal);
                continue;
            }
            match self.ask_owner(seal).await {
                Ok(settlement) => self.on_settlement(seal, settlement),
                Err(error) => {
                    debug!(owner = self.context.name_of(owner), %error, "a sealed node has not answered")
                }
            }
        }
        sleep(CALL_PAUSE).await;
    }

    /// The seal with the stage that it has if its adopter is gone.
    fn as_it_stands(&self, seal: Seal) -> Seal {
        let is_present = self.membership.with_peers(|peers| {
            peers
                .get(seal.adopter)
                .is_some_and(|it| it.incarnation == seal.adopter_life && !it.state().is_gone())
        });
        match seal.stage {
            _ if is_present || self.is_own(&seal) => seal,
            SealStage::Adopting => seal.at(SealStage::Lifted),
            stage => seal.at(stage.max(SealStage::Orphaned)),
        }
    }

    async fn ask_owner(&self, seal: Seal) -> Result<Settlement, LinkError> {
        let address = self.membership.with_peers(|peers| peers.get(seal.owner).map(|it| it.address.clone()));
        let address = address.ok_or(LinkError::Silent)?;
        let dialed =
            self.context.endpoint.dial(&address, ConnectionKind::Settlement, Some(seal.owner), Vec::new);
        let connection = timeout(HANDSHAKE_MAX, dialed).await.ok().and_then(Result::ok);
        let mut settling = Settling::new(connection.ok_or(LinkError::Silent)?, &self.context);
        settling.send(&seal).await?;
        let settlement: Settlement = settling.receive().await?;
        if settlement != Settlement::Frozen || seal.stage != SealStage::Adopted {
            return Ok(settlement);
        }
        self.state.lock().returning.insert(seal.owner, now());
        let Some(host) = self.context.standby_host().filter(|_| self.is_own(&seal)) else {
            return Ok(settlement);
        };
        settling.send_clients(&host.reserve_unused(seal.owner)).await?;
        let sessions = settling.receive_messages().await?;
        if !sessions.is_empty() {
            let ticket = host.add_local_messages(now(), seal.owner, sessions);
            if let Some((inbound, ticket)) = self.context.inbound().zip(ticket) {
                let (tell, told) = oneshot::channel();
                inbound.when_written(ticket, Box::new(move || _ = tell.send(())));
                timeout(HANDSHAKE_MAX, told).await.ok().and_then(Result::ok).ok_or(LinkError::Silent)?;
            }
            settling.send(&ticket.is_some()).await?;
        }
        settling.receive().await
    }

    fn on_settlement(&self, seal: Seal, settlement: Settlement) {
        let host = self.context.standby_host().filter(|_| self.is_own(&seal));
        match settlement {
            Settlement::Frozen => return,
            Settlement::Settled => host.inspect(|host| host.keep_delayed(seal.owner)),
            Settlement::Ahead | Settlement::Restarting => {
                host.inspect(|host| host.end_reservation(seal.owner))
            }
        };
        if settlement != Settlement::Restarting {
            let is_settled = settlement == Settlement::Settled;
            info!(
                owner = self.context.name_of(seal.owner),
                is_settled, "the seal of an adopted node is lifted"
            );
            self.advance(seal.at(if is_settled { SealStage::Settled } else { SealStage::Lifted }));
            self.membership.on_sign(seal.owner);
        }
    }
}
