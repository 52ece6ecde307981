//! The owner's side of a seal: freezes after a pause, gives up the sessions that have moved, and thaws.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{debug, info, warn};
use parking_lot::Mutex;

use super::comeback::Comeback;
use super::questions::Questions;
use super::sender::LogSender;
use super::settling::Settling;
use crate::context::Context;
use crate::forwarding::driver::ForwardingDriver;
use crate::link::LinkError;
use crate::link::endpoint::Connection;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::PeerState;
use crate::membership::twins::Renewal;
use crate::node_id::NodeId;
use crate::standby::frame::{Answer, FEATURE_SEAL, Question};
use crate::standby::seal::{Seal, SealStage, Settlement};
use crate::standby::{LocalMessages, RestartReason};
use crate::takeover::driver::TakeoverDriver;

/// Shortest gap between two ticks that counts as a pause, however short `cluster.dead_after` is.
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// The owner's driver for its own pauses and seals.
pub(super) struct Resumption {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) sender: Arc<LogSender>,
    pub(super) comeback: Arc<Comeback>,
    pub(super) questions: Arc<Questions>,
    pub(super) forwarding: Arc<ForwardingDriver>,
    pub(super) takeover: Arc<TakeoverDriver>,
    /// This incarnation has given up everything, and must neither thaw nor release a batch.
    pub(super) is_superseded: AtomicBool,
    /// Held during a settlement, so that the node cannot thaw meanwhile. Never taken in a transaction.
    pub(super) state: Mutex<ResumptionState>,
}

#[derive(Default)]
pub(super) struct ResumptionState {
    frozen: Option<Frozen>,
    /// The broker expects adopted copies from a settlement until the thaw. By then [`Comeback`] expects them too.
    expects_copies: bool,
    /// Whether [`Resumption::drain_spools`] runs.
    is_draining: bool,
    /// The number of each adopter's last ended seal, and the answer that has ended it.
    ended: BTreeMap<NodeId, (u64, Settlement)>,
}

struct Frozen {
    /// A batch from after the pause. Its release shows that this node is not sealed.
    probe: u64,
    ticks: u32,
    /// Ticks since that release.
    released_ticks: u32,
}

impl Resumption {
    pub(super) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::Acquire)
    }

    /// Notices a pause, and thaws once a standby has answered and the routes are in step.
    pub(super) fn on_tick(&self) {
        // Taken first, so that a pause within this call is noticed by the next.
        let (now, dead_after) = (now(), self.context.settings.dead_after);
        let state = &mut *self.state.lock();
        let was_paused = self.context.pauses.is_overdue();
        if was_paused {
            warn!("this node was paused: its clients wait until it knows whether its sessions were adopted");
            self.context.copies_counters.pauses.inc();
            state.frozen = None;
            self.freeze(state);
            // Frames that have waited in the sockets may since have gone to an adopter.
            self.context.links.all().iter().for_each(|link| link.restart_connections());
        }
        if self.is_superseded() {
            self.sender.on_answer();
        } else if let Some(frozen) = &mut state.frozen {
            frozen.ticks += 1;
            frozen.released_ticks += u32::from(self.sender.has_released(frozen.probe));
            let is_in_step = self.membership.with_peers(|peers| {
                peers
                    .iter()
                    .all(|(_, it)| it.state() == PeerState::Live || it.state().is_gone() || it.has_ended())
            });
            if 0 < frozen.released_ticks && is_in_step && !state.is_draining
                || self.context.settings.ticks(dead_after) <= frozen.released_ticks
            {
                info!("this node reads from its clients again");
                state.frozen = None;
                if std::mem::take(&mut state.expects_copies) {
                    self.context.standby_host().inspect(|host| host.stop_expecting_copies(now));
                }
            } else {
                self.redial();
            }
        }
        let deadline = (!self.sender.is_alone()).then(|| now + PAUSE_MIN.max(dead_after * 3 / 4));
        self.context
            .pauses
            .on_tick(state.frozen.is_some() || self.is_superseded(), deadline, || self.context.stamp());
    }

    fn freeze(&self, state: &mut ResumptionState) {
        self.context.pauses.freeze();
        self.sender.on_answer();
        if state.frozen.as_ref().is_none_or(|it| self.sender.has_released(it.probe)) {
            state.frozen = Some(Frozen { probe: self.sender.probe(), ticks: 0, released_ticks: 0 });
        }
    }

    fn redial(&self) {
        self.context.links.all().iter().for_each(|link| link.hurry());
    }

    /// Answers a node that has sealed this one.
    pub(super) fn on_call(self: &Arc<Self>, connection: Connection) {
        let this = Arc::clone(self);
        self.context.tasks.spawn("mesh-settlement", async move {
            if let Some(Err(error)) = this.context.stop.run_until_cancelled(this.answer(connection)).await {
                error.reason().into_iter().for_each(|reason| this.context.count_rejected(reason));
                debug!(%error, "a settlement has been broken off");
            }
        });
    }

    async fn answer(self: &Arc<Self>, connection: Connection) -> Result<(), LinkError> {
        let caller = connection.opened.peer.node;
        let mut settling = Settling::new(connection, &self.context);
        let seal: Seal = settling.receive().await?;
        let has_names = caller == seal.adopter && seal.stage == SealStage::Adopted;
        let settlement = self.on_seal(&mut self.state.lock(), &seal, has_names);
        debug!(caller = self.context.name_of(caller), ?seal, ?settlement, "this node is sealed");
        settling.send(&settlement).await?;
        if settlement == Settlement::Frozen && has_names {
            let mut moved = BTreeSet::new();
            loop {
                let mut clients = settling.receive_clients().await?;
                if clients.is_empty() {
                    break;
                }
                clients.retain(|client| self.context.with_sessions(|it| it.has(client)) == Some(true));
                moved.extend(clients);
            }
            // Lets the bursts end that had begun before the freeze.
            tokio::time::sleep(self.context.settings.tick()).await;
            let passed = self.pass_local_messages(&mut settling, &seal, &moved).await?;
            settling.send(&self.settle(&seal, &moved, &passed)).await?;
        }
        self.redial();
        Ok(())
    }

    /// Offers the adopter the messages of this node's publishers that moved sessions may lack. Returns those that it has.
    async fn pass_local_messages(
        &self,
        settling: &mut Settling,
        seal: &Seal,
        moved: &BTreeSet<ClientId>,
    ) -> Result<BTreeSet<(ClientId, MessageId)>, LinkError> {
        let host = self.context.standby_host().filter(|_| !self.has_acted_unaware(seal));
        let sessions = host.map(|host| host.local_messages(seal.position.seq, moved)).unwrap_or_default();
        let ids = sessions.iter().flat_map(LocalMessages::ids).collect();
        let is_taken = settling.send_messages(sessions).await? && settling.receive::<bool>().await?;
        Ok(if is_taken { ids } else { BTreeSet::new() })
    }

    /// Freezes, unless the seal can end at once.
    fn on_seal(&self, state: &mut ResumptionState, seal: &Seal, has_names: bool) -> Settlement {
        if self.is_superseded() || seal.position.incarnation != self.context.identity.incarnation {
            return Settlement::Restarting;
        }
        let is_ahead = self.sender.has_released(seal.position.seq.saturating_add(1))
            || state
                .frozen
                .as_ref()
                .is_some_and(|it| self.context.settings.ticks(self.context.wait_max()) <= it.ticks);
        match state.ended.get(&seal.adopter).copied().filter(|(number, _)| *number == seal.number) {
            // The adopter has missed the answer, and further sessions may have moved since.
            Some((_, Settlement::Settled)) if has_names && !is_ahead => {}
            Some((_, settlement)) => return settlement,
            None if is_ahead => return self.end(state, seal, Settlement::Ahead),
            None => {}
        }
        self.freeze(state);
        if seal.stage == SealStage::Orphaned {
            self.restart(state, seal, RestartReason::AdopterGone)
        } else {
            Settlement::Frozen
        }
    }

    fn settle(
        self: &Arc<Self>,
        seal: &Seal,
        moved: &BTreeSet<ClientId>,
        passed: &BTreeSet<(ClientId, MessageId)>,
    ) -> Settlement {
        let state = &mut *self.state.lock();
        let settlement = self.on_seal(state, seal, true);
        let Some(host) = self.context.standby_host().filter(|_| settlement == Settlement::Frozen) else {
            return settlement;
        };
        if !std::mem::replace(&mut state.expects_copies, true) {
            host.expect_copies();
        }
        if self.has_acted_unaware(seal) {
            return self.restart(state, seal, RestartReason::HiddenPause);
        }
        if let Err(reason) = host.give_up(now(), seal.position.seq, moved, passed) {
            return self.restart(state, seal, reason);
        }
        let (adopter, sessions) = (self.context.name_of(seal.adopter), moved.len());
        info!(adopter, sessions, "this node was adopted, and has given up the sessions that have moved");
        self.context.copies_counters.given_up.inc_by(sessions as u64);
        if self.forwarding.has_unconfirmed_spooled() && !std::mem::replace(&mut state.is_draining, true) {
            // A publisher cannot go on at another node while the adopter reserves its session.
            self.takeover.pause_fetches();
            let this = Arc::clone(self);
            self.context.tasks.spawn("mesh-settlement", async move {
                this.context.stop.run_until_cancelled(this.drain_spools()).await;
                this.takeover.resume_fetches();
                this.state.lock().is_draining = false;
            });
        }
        self.end(state, seal, Settlement::Settled)
    }

    /// Waits until the messages that were spooled before the pause have reached their sessions. They follow old routes, so
    /// they become late messages for a session that has moved, and newer ones would overtake them.
    async fn drain_spools(&self) {
        let settings = &self.context.settings;
        // The waits are counted, so that a further pause uses none of the time.
        let (mut waited, mut was_quiet) = (Duration::ZERO, false);
        while waited < settings.dead_after {
            let began = now();
            let mut peers = self.membership.running_peers();
            peers.retain(|peer| self.context.links.get(*peer).is_some_and(|link| link.has(FEATURE_SEAL)));
            let is_quiet = peers.iter().all(|peer| self.forwarding.is_spool_empty(*peer)) && {
                let answers = self
                    .questions
                    .ask(&Vec::from_iter(peers), &Question::Merging, settings.forward_timeout)
                    .await;
                answers.iter().all(|(_, answer)| *answer == Some(Answer::No))
            };
            // Late messages can pass between two peers unseen by one round of answers.
            if std::mem::replace(&mut was_quiet, is_quiet) && is_quiet {
                return;
            }
            tokio::time::sleep(settings.tick()).await;
            waited += now().saturating_duration_since(began).min(settings.forward_timeout);
        }
        debug!("messages from before the pause may follow newer ones");
    }

    /// Whether this node has worked on after a pause that its clock hid. Its spooled messages follow old routes and could
    /// be overtaken. An open claim would keep it from fetching the adopter's reserved copy.
    fn has_acted_unaware(&self, seal: &Seal) -> bool {
        let has_noticed = self.comeback.has_missed(now(), seal.adopter);
        let has_spooled = self.forwarding.has_unconfirmed_spooled();
        let is_claiming = self.takeover.is_claiming_any();
        debug!(has_noticed, has_spooled, is_claiming, "open work at the settlement");
        !has_noticed && (has_spooled || is_claiming)
    }

    fn end(&self, state: &mut ResumptionState, seal: &Seal, settlement: Settlement) -> Settlement {
        state.ended.retain(|adopter, _| self.context.links.get(*adopter).is_some());
        state.ended.insert(seal.adopter, (seal.number, settlement));
        self.comeback.forget_contacts();
        settlement
    }

    fn restart(&self, state: &mut ResumptionState, seal: &Seal, reason: RestartReason) -> Settlement {
        let Some(log) = self.context.standby_host().and_then(|host| host.log()) else {
            return self.end(state, seal, Settlement::Ahead);
        };
        warn!(
            adopter = self.context.name_of(seal.adopter),
            %reason,
            "this node restarts because it is sealed, and cannot tell its own state from its adopter's"
        );
        self.is_superseded.store(true, Ordering::Release);
        log.on_superseded(seal.position.seq);
        self.membership.start_anew(Renewal::LaterLife { above: seal.position.incarnation });
        Settlement::Restarting
    }
}
