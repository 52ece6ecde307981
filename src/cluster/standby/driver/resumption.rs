//! Drives [`OwnerFence`]: feeds it this node's pauses, its majority and the calls of its adopters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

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
use crate::continuity::driver::ContinuityDriver;
use crate::forwarding::driver::ForwardingDriver;
use crate::link::LinkError;
use crate::link::endpoint::Connection;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::PeerState;
use crate::membership::twins::Renewal;
use crate::standby::failover::owner::{LogView, OwnerAction, OwnerFence, Quorum};
use crate::standby::failover::timer::FailoverTimer;
use crate::standby::frame::{Answer, FEATURE_SEAL, Question};
use crate::standby::seal::{Seal, SealStage, Settlement};
use crate::standby::{LocalMessages, RestartReason};
use crate::takeover::driver::TakeoverDriver;

/// The owner's driver for its own pauses and seals.
pub(super) struct Resumption {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) sender: Arc<LogSender>,
    pub(super) comeback: Arc<Comeback>,
    pub(super) questions: Arc<Questions>,
    pub(super) forwarding: Arc<ForwardingDriver>,
    pub(super) takeover: Arc<TakeoverDriver>,
    pub(super) continuity: Arc<ContinuityDriver>,
    /// Readable without the lock, which a transaction must not take.
    pub(super) is_superseded: AtomicBool,
    /// Held during a settlement, so that the node cannot thaw meanwhile.
    pub(super) state: Mutex<ResumptionState>,
}

pub(super) struct ResumptionState {
    fencing: OwnerFence,
    ticked_at: Instant,
}

impl ResumptionState {
    pub(super) fn new(context: &Context) -> Self {
        let dead_ticks = context.settings.ticks(context.settings.dead_after);
        Self { fencing: OwnerFence::new(context.identity.incarnation, dead_ticks), ticked_at: now() }
    }
}

/// Why a node has not begun to serve alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ServeAloneError {
    /// The node has a majority, or needs none.
    #[error("this node is not waiting for a majority")]
    NotWaiting,
    /// Serving alone would give a client two owners.
    #[error(
        "with cluster.raft.isolated = \"close\" a node needs its lease: see `flockmq cluster raft recover`"
    )]
    NeedsLease,
}

impl Resumption {
    pub(super) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::Acquire)
    }

    /// Leaves everything to the standbys, and requests a restart.
    pub(super) fn resign(&self) {
        self.is_superseded.store(true, Ordering::Release);
        self.membership.restart_for_repair();
    }

    /// Notices a pause or a lost majority, thaws, and runs the timeouts of the standbys. Returns false while this node
    /// must not judge its peers by their silence.
    pub(super) fn on_tick(self: &Arc<Self>, ticks: u32, is_adopting: impl FnOnce() -> bool) -> bool {
        // Taken first, so that a pause within this call is noticed by the next.
        let (began, settings) = (now(), &self.context.settings);
        let mut state = self.state.lock();
        let passed = began.saturating_duration_since(std::mem::replace(&mut state.ticked_at, began));
        let fencing = &mut state.fencing;
        if self.context.pauses.is_overdue() {
            warn!(
                "this node was paused: its clients wait until it knows whether its sessions have failed over"
            );
            self.context.copies_counters.pauses.inc();
            self.drive(fencing, OwnerFence::on_pause);
            // Frames that have waited in the sockets may since have gone to an adopter.
            self.context.links.all().iter().for_each(|link| link.restart_connections());
        }
        let quorum = self.sender.majority.quorum(began);
        // A node has no majority while it meets its peers, and no clients to close. It only must not begin to serve.
        let is_meeting_peers = matches!(quorum, Quorum::NoMajority(_))
            && !self.membership.has_been_ready()
            && !self.context.is_join_over();
        if !is_meeting_peers {
            self.drive(fencing, |it, out| {
                it.on_quorum(quorum, passed.min(FailoverTimer::Freeze.duration(settings)), out)
            });
        }
        if self.is_superseded() {
            self.sender.on_answer();
        } else if fencing.is_frozen() {
            let (log, is_in_sync) = (self.log_view(), self.is_in_sync(fencing));
            self.drive(fencing, |it, out| it.on_tick(log, is_in_sync, out));
        }
        let deadline = (!self.sender.is_alone()).then(|| began + FailoverTimer::Freeze.duration(settings));
        self.context
            .pauses
            .on_tick(fencing.is_frozen() || is_meeting_peers, deadline, || self.context.stamp());

        // A restarted peer waits for its adoption, and may complete the majority. No client is left to get an
        // acknowledgement from the batches that the adoption needs.
        let is_exempt = fencing.is_fenced() && is_adopting();
        let is_waiting = fencing.is_in_minority() && !is_exempt;
        let is_suspended = fencing.is_isolated() && !is_exempt;
        self.sender.majority.set_waived(fencing.is_alone());
        self.context.counters.cluster_minority.set(i64::from(fencing.is_fenced() || fencing.is_alone()));
        drop(state);
        self.membership.suspend_verdicts(began, is_suspended);
        let now = now();
        self.sender.on_tick(now, ticks, |silent_since| {
            let is_backed = silent_since.is_none_or(|since| self.sender.majority.is_heard_since(now, since));
            is_exempt || !is_waiting && is_backed
        });
        !is_waiting
    }

    /// Whether this node has the routes of all peers that may be running, and knows which clients have moved to them.
    fn is_in_sync(&self, fencing: &OwnerFence) -> bool {
        // A new lease begins only after the routes have arrived.
        if fencing.is_fenced() && self.sender.majority.lease().is_some() && !fencing.is_settled() {
            return true;
        }
        // A firewall that rejects dials looks like an ended process.
        let trusts_refusals = !fencing.is_isolated();
        let has_routes = self.membership.with_peers(|peers| {
            peers.iter().all(|(_, it)| {
                it.state() == PeerState::Live || it.state().is_gone() || trusts_refusals && it.has_ended()
            })
        });
        has_routes && self.continuity.has_connects()
    }

    pub(super) fn serve_alone(self: &Arc<Self>) -> Result<(), ServeAloneError> {
        if self.sender.majority.lease().is_some() {
            return Err(ServeAloneError::NeedsLease);
        }
        if self.membership.is_removed() {
            return Err(ServeAloneError::NotWaiting);
        }
        let is_alone = self.drive(&mut self.state.lock().fencing, OwnerFence::serve_alone);
        is_alone.then_some(()).ok_or(ServeAloneError::NotWaiting)
    }

    fn log_view(&self) -> LogView {
        let frozen_ticks_max = self.context.settings.ticks(self.context.wait_max());
        LogView { released: self.sender.released(), frozen_ticks_max }
    }

    fn drive<T>(
        self: &Arc<Self>,
        fencing: &mut OwnerFence,
        event: impl FnOnce(&mut OwnerFence, &mut Vec<OwnerAction>) -> T,
    ) -> T {
        let mut actions = Vec::new();
        let result = event(fencing, &mut actions);
        actions.into_iter().for_each(|action| self.perform(fencing, action));
        result
    }

    fn perform(self: &Arc<Self>, fencing: &mut OwnerFence, action: OwnerAction) {
        let host = self.context.standby_host();
        match action {
            OwnerAction::Freeze => {
                self.context.pauses.freeze();
                self.continuity.request_connects();
                self.sender.on_answer();
            }
            OwnerAction::Probe => fencing.on_probe_sent(self.sender.probe()),
            OwnerAction::Redial => self.redial(),
            OwnerAction::CloseClients => {
                let reason = match self.membership.is_removed() {
                    true => "this node was removed from its cluster",
                    false => "this node cannot reach a majority of its cluster",
                };
                warn!("{reason}: disconnecting its clients and waiting");
                self.context.counters.cluster_fencings.inc();
                self.context.pauses.fence();
                host.inspect(|host| host.close_clients());
            }
            OwnerAction::ServeAlone => {
                warn!(
                    "this node has stopped waiting for a majority, and serves alone: its sessions may also be active \
                     elsewhere"
                );
            }
            OwnerAction::Thaw => info!("this node is serving its clients again"),
            OwnerAction::ExpectReplicas => _ = host.inspect(|host| host.expect_copies()),
            OwnerAction::StopExpectingReplicas => _ = host.inspect(|host| host.stop_expecting_copies(now())),
            OwnerAction::DrainSpools => {
                // A publisher cannot go on at another node while the adopter reserves its session.
                self.takeover.pause_fetches();
                let this = Arc::clone(self);
                self.context.tasks.spawn("mesh-settlement", async move {
                    this.context.stop.run_until_cancelled(this.drain_spools()).await;
                    this.takeover.resume_fetches();
                    this.state.lock().fencing.on_drained();
                });
            }
            OwnerAction::ForgetContacts => self.comeback.forget_contacts(),
            OwnerAction::Restart(seal, reason) => {
                warn!(
                    adopter = self.context.name_of(seal.adopter),
                    %reason,
                    "this node is restarting because it was fenced: its sessions failed over while it was \
                     unresponsive"
                );
                self.is_superseded.store(true, Ordering::Release);
                host.and_then(|host| host.log()).inspect(|log| log.on_superseded(seal.position.seq));
                self.membership.start_anew(Renewal::LaterLife { above: seal.position.incarnation });
            }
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
                debug!(%error, "a reconciliation after a failover was interrupted");
            }
        });
    }

    async fn answer(self: &Arc<Self>, connection: Connection) -> Result<(), LinkError> {
        let caller = connection.opened.peer.node;
        let mut settling = Settling::new(connection, &self.context);
        let seal: Seal = settling.receive().await?;
        let has_names = caller == seal.adopter && seal.stage == SealStage::Adopted;
        let settlement = self.drive(&mut self.state.lock().fencing, |it, out| {
            it.retain_adopters(|node| node == seal.adopter || self.context.links.get(node).is_some());
            it.on_seal(&seal, has_names, self.log_view(), out)
        });
        debug!(caller = self.context.name_of(caller), ?seal, ?settlement, "this node is fenced");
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

    fn settle(
        self: &Arc<Self>,
        seal: &Seal,
        moved: &BTreeSet<ClientId>,
        passed: &BTreeSet<(ClientId, MessageId)>,
    ) -> Settlement {
        let fencing = &mut self.state.lock().fencing;
        let settlement = self.drive(fencing, |it, out| it.on_names(seal, self.log_view(), out));
        let Some(host) = self.context.standby_host().filter(|_| settlement == Settlement::Frozen) else {
            return settlement;
        };
        let given_up = match self.has_acted_unaware(seal) {
            true => Err(RestartReason::HiddenPause),
            false => host.give_up(now(), seal.position.seq, moved, passed),
        };
        if let Err(reason) = given_up {
            return self.drive(fencing, |it, out| it.restart(seal, reason, out));
        }
        let (adopter, sessions) = (self.context.name_of(seal.adopter), moved.len());
        info!(adopter, sessions, "this node's sessions failed over, and it has released those that moved");
        self.context.copies_counters.given_up.inc_by(sessions as u64);
        // A claim from before the pause may have fetched one of these sessions. The client's next connection joins that claim,
        // and would conclude from its responses that the session is nowhere.
        if self.takeover.is_claiming_any() {
            self.takeover.doubt_claims();
        }
        self.drive(fencing, |it, out| it.on_given_up(seal, self.forwarding.has_unconfirmed_spooled(), out))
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
        debug!("messages from before the pause may arrive after newer ones");
    }

    /// Whether this node has worked on after a pause that its clock hid. Its spooled messages follow old routes and could
    /// be overtaken. An open claim would keep it from fetching the adopter's reserved copy.
    fn has_acted_unaware(&self, seal: &Seal) -> bool {
        let has_noticed = self.comeback.has_missed(now(), seal.adopter);
        let has_spooled = self.forwarding.has_unconfirmed_spooled();
        let is_claiming = self.takeover.is_claiming_any();
        debug!(
            has_noticed,
            has_spooled, is_claiming, "unfinished work at the reconciliation after a failover"
        );
        !has_noticed && (has_spooled || is_claiming)
    }
}
