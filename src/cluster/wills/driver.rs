//! Drives Will replication: sends frames to the links and publishes Wills through the broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, Mountpoint};
use flockmq_runtime::info;
use flockmq_runtime::metrics::ReasonLabel;
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;

use super::frame::{
    CANCELLED, Cancelled, FEATURE_HANDOVER, FEATURE_PRESENCE, HAND_OVER, Handover, KINDS, PRESENCE_KINDS,
    PublishVote, ReplicaFrame, WillFrame,
};
use super::held::handover::{self, Reach};
use super::held::stored;
use super::in_transit::QueueProgress;
use super::{Action, HeldWill, Purpose, WillId, WillOutcome, WillReplica, Wills};
use crate::context::Context;
use crate::feature::Feature;
use crate::frame::{ControlFrame, Kinds};
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::membership::driver::MembershipDriver;
use crate::membership::minority::MinorityGuard;
use crate::membership::peers::{Peer, PeerState, Peers};
use crate::node_id::{NodeId, first_number};
use crate::stamp::Stamp;
use crate::takeover::late_messages::driver::LateMessageDriver;
use crate::takeover::publishers::driver::PublishOrder;
use crate::takeover::session_registry::driver::RegistryDriver;

/// Replicates the Wills of this node's clients, and publishes those of nodes that have died.
pub struct WillDriver {
    /// For the callbacks and tasks that this driver starts.
    this: Weak<Self>,
    purpose: Purpose,
    /// The driver of the presence records, to which that of the Wills passes claims and the states of peers.
    presence: Option<Arc<Self>>,
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    session_registry: Arc<RegistryDriver>,
    publish_order: Arc<PublishOrder>,
    late_messages: Arc<LateMessageDriver>,
    /// Held until an update of a local client's Will is sent, so that a deferred revocation cannot follow the replica of the
    /// client's next Will. Locked before `wills`.
    update_order: Mutex<()>,
    /// Locked before the links and their queues.
    wills: Mutex<Wills>,
    /// Whether a published Will awaits its revocation. Written under the lock, and read for each acknowledgement.
    has_in_transit: AtomicBool,
    /// The start of this incarnation. It reads the replicas only of nodes that were not running by then.
    started_at: Stamp,
    /// Locked after the peers.
    minority: Mutex<MinorityGuard>,
}

impl WillDriver {
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        session_registry: &Arc<RegistryDriver>,
        publish_order: &Arc<PublishOrder>,
        late_messages: &Arc<LateMessageDriver>,
    ) -> Arc<Self> {
        let create = |purpose, presence| {
            let number = first_number(context.identity.incarnation);
            let wills = Wills::new(context.me(), context.settings.held_will_bytes_max, number);
            Arc::new_cyclic(|this| Self {
                this: Weak::clone(this),
                purpose,
                presence,
                context: Arc::clone(context),
                membership: Arc::clone(membership),
                session_registry: Arc::clone(session_registry),
                publish_order: Arc::clone(publish_order),
                late_messages: Arc::clone(late_messages),
                started_at: context.stamp(),
                minority: Mutex::default(),
                update_order: Mutex::default(),
                has_in_transit: AtomicBool::new(false),
                wills: Mutex::new(Wills { purpose, ..wills }),
            })
        };
        create(Purpose::Will, Some(create(Purpose::Presence, None)))
    }

    /// The driver of the presence records, which has frames of its own.
    pub(crate) fn presence(self: &Arc<Self>) -> Arc<Self> {
        Arc::clone(self.presence.as_ref().unwrap_or(self))
    }

    /// This driver, and that of the presence records.
    fn both(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.presence.as_deref())
    }

    /// Like [`WillDriver::replicate`], for the record from which a peer publishes the end of a connection.
    #[doc(hidden)]
    pub fn replicate_presence(&self, client: &ClientId, record: Option<WillReplica>) {
        let Some(presence) = &self.presence else { return };
        presence.drive(|records, out| {
            record.iter().for_each(|it| records.on_connection_seen(client, it.epoch, self.context.me()));
            records.replicate(client, record, out);
        });
    }

    /// Publishes the end of a client's connection to a node that is out of reach, because the client connects at `at`.
    #[doc(hidden)]
    pub fn on_presence_claim(&self, client: &ClientId, at: NodeId) {
        if let Some(presence) = self.presence.as_ref().filter(|it| 0 < it.wills.lock().held().0) {
            let silent = self.silent_peers();
            presence.drive(|records, out| {
                records.on_presence_claim(now(), client, at, |it| silent.contains(&it), out)
            });
        }
    }

    /// The peers whose claimed presence records are published for them.
    fn silent_peers(&self) -> Vec<NodeId> {
        let (now, silence) = (now(), self.claim_wait() / 2);
        self.membership.with_peers(|peers| {
            peers.iter().filter(|(_, peer)| peer.last_sign + silence <= now).map(|(id, _)| id).collect()
        })
    }

    /// The shortest time for which a claim waits for a silent node.
    fn claim_wait(&self) -> Duration {
        let settings = &self.context.settings;
        settings.session_timeout.max(4 * settings.heartbeat_interval).min(settings.dead_after)
    }

    /// Whether this node has just been paused for so long that its clients may have connected elsewhere, and that its peers
    /// have then published their presence records.
    #[doc(hidden)]
    #[must_use]
    pub fn may_be_outrun(&self, now: Instant) -> bool {
        self.context.pauses.watch().earliest(now) + self.claim_wait() * 3 / 4 <= now
    }

    /// Whether the claim with this epoch has taken so long to arrive that its client may have been accepted meanwhile.
    #[doc(hidden)]
    #[must_use]
    pub fn is_overdue(&self, claim: Stamp) -> bool {
        let age = Duration::from_millis(self.context.stamp().unix_ms().saturating_sub(claim.unix_ms()));
        self.claim_wait() * 3 / 4 <= age
    }

    /// Drops the Wills that a stopped node holds.
    pub(crate) fn free(&self) {
        self.both().for_each(|it| *it.wills.lock() = Wills::new(self.context.me(), 0, 0));
    }

    /// Replicates or revokes a local client's Will. Two other nodes hold it in case this one dies. The update
    /// is sent immediately and not awaited.
    pub fn replicate(&self, client: &ClientId, replica: Option<WillReplica>) {
        let is_reconnected = replica.is_none() && self.has_outlived_will_in_transit(client);
        let _order = self.update_order.lock();
        if is_reconnected {
            let began_by = self.context.stamp();
            self.drive(|wills, out| wills.on_reconnected(client, began_by, out));
        }
        self.drive(|wills, out| wills.replicate(client, replica, out));
    }

    /// Whether the client has connected again since the Will that some peer may lack.
    fn has_outlived_will_in_transit(&self, client: &ClientId) -> bool {
        let epoch = self.wills.lock().in_transit.replica(client).map(|replica| replica.epoch);
        epoch.is_some_and(|epoch| self.is_connected_after(client, epoch))
    }

    /// The publisher field with which a Will goes to the peers. `None` if the message must go without its ID, because a
    /// peer of an older release would take that for a part of the Client Identifier.
    #[doc(hidden)]
    #[must_use]
    pub fn publisher_with_id(&self, publisher: &str, id: WillId) -> Option<String> {
        id.append_to(publisher).filter(|_| !self.has_older_peer())
    }

    fn has_older_peer(&self) -> bool {
        !self.context.links.peers_where(|link| !link.may_have(FEATURE_HANDOVER)).is_empty()
    }

    /// Keeps the replicas of a local client's Will until the peers have received its message. Call after that has been
    /// forwarded, and before [`Self::replicate`].
    #[doc(hidden)]
    pub fn on_published(&self, client: &ClientId, replica: WillReplica) {
        if !seeded_bugs::has(Bug::WillRevokedEarly) {
            let sends_earlier = !self.has_older_peer() && !seeded_bugs::has(Bug::EarlierWillReplaced);
            self.drive(|wills, _| {
                wills.sends_earlier = sends_earlier;
                wills.on_published(client, replica);
            });
            self.revoke_received();
        }
    }

    fn revoke_received(&self) {
        if !self.has_in_transit.load(Ordering::Acquire) {
            return;
        }
        let present: Vec<NodeId> = self.membership.with_peers(|peers| peers.present().collect());
        let _order = self.update_order.lock();
        self.drive(|wills, out| {
            let progress = |peer: NodeId| {
                let link = self.context.links.get(peer)?;
                let progress =
                    link.queue.read(|queue| QueueProgress { last: queue.last(), received: queue.received() });
                Some((peer, progress))
            };
            wills.revoke_received(now(), &present.into_iter().filter_map(progress).collect(), out);
        });
    }

    /// Restores the Will replicas that an earlier incarnation published or found void, each as owner, client
    /// and session epoch. Call before [`crate::Cluster::start`].
    pub fn recover_spent_wills(&self, spent: impl IntoIterator<Item = (NodeId, ClientId, Stamp)>) {
        self.drive(|wills, _| wills.recover_spent(spent));
    }

    /// Takes over the Wills of a node that has failed over from a replica on this node's disk.
    pub(crate) fn hold_stored(&self, owner: NodeId, replicas: Vec<(ClientId, WillReplica)>) {
        for (client, replica) in replicas {
            let is_reconnected = self.is_connected_after(&client, replica.epoch);
            let key = (client, owner);
            self.drive(|wills, out| match is_reconnected {
                true => stored::on_reconnected(wills, &key, replica.epoch, out),
                false => stored::hold(wills, now(), key, replica, self.started_at, out),
            });
        }
    }

    fn is_connected_after(&self, client: &ClientId, epoch: Stamp) -> bool {
        self.context.with_sessions(|sessions| sessions.is_connected_after(client, epoch)) == Some(true)
    }

    /// Tells a returning owner to close the connections with these epochs, whose adopted sessions were used or ended.
    #[doc(hidden)]
    pub fn report_outlived(&self, owner: NodeId, sessions: Vec<(ClientId, Stamp)>) {
        let Some(link) = self.context.links.get(owner) else { return };
        *link.state::<Outlived>().0.lock() = sessions;
        send_outlived(&link);
    }

    /// Calls `done` once the messages that peers have queued for this node by now have arrived, or after the session
    /// timeout. Those include the Wills that they have published.
    #[doc(hidden)]
    pub fn when_received(&self, done: Box<dyn FnOnce() + Send>) {
        self.late_messages.flush(|_| true, Box::new(|_| done()));
    }

    /// The node `at` claims the client's session under this epoch: an older Will that is held for the client is void,
    /// unless it has another mountpoint than the claim.
    pub(crate) fn on_claim(
        &self,
        client: &ClientId,
        epoch: Stamp,
        at: NodeId,
        mountpoint: Option<&Mountpoint>,
    ) {
        self.drive(|wills, _| wills.on_claim_by(now(), client, epoch, at, mountpoint));
    }

    /// Like [`Self::on_claim`], for a client that waits for its CONNACK. Its Wills without a delay go to the claimant. Call
    /// before the claim is answered.
    pub(crate) fn on_waiting_claim(
        &self,
        client: &ClientId,
        epoch: Stamp,
        claimant: NodeId,
        mountpoint: Option<&Mountpoint>,
    ) {
        let is_own = claimant == self.context.me();
        let is_understood =
            || is_own || self.context.links.get(claimant).is_some_and(|link| link.has(FEATURE_HANDOVER));
        let is_held = handover::has_will_of(&mut self.wills.lock(), client);
        let mut handovers = handover::retractions_for(&self.wills.lock(), client, claimant);
        handovers.retain(|_| !is_own && is_understood() && !seeded_bugs::has(Bug::RevocationForgotten));
        let is_withheld = seeded_bugs::has(Bug::WillCancelled) || seeded_bugs::has(Bug::WillNotHandedOver);
        if is_held && is_understood() && !is_withheld {
            let mut wills = self.wills.lock();
            handovers.extend(handover::give(&mut wills, now(), client, epoch, claimant, mountpoint));
        }
        self.on_claim(client, epoch, claimant, mountpoint);
        for handover in handovers {
            if is_own {
                self.on_handover(claimant, handover);
            } else {
                self.context.links.send_or_reconnect(claimant, handover);
            }
        }
    }

    fn on_handover(&self, from: NodeId, handover: Handover) {
        // After the client's CONNACK, the Will would take back what the client has announced since.
        let is_accepted = self.is_connected_after(&handover.client, handover.epoch);
        if handover.owner != self.context.me() && !is_accepted {
            let is_owner_gone = self.membership.with_peers(|peers| {
                peers.get(handover.owner).is_none_or(|owner| owner.state() == PeerState::Down)
            });
            let fresh = self.context.stamp();
            self.drive(|wills, out| {
                handover::receive(wills, now(), fresh, from, handover, is_owner_gone, out)
            });
        }
    }

    /// Publishes the Will of the client's previous connection, if that was to a node which has ended or is silent. Call
    /// right before the client is accepted.
    ///
    /// A peer that is heard may still be too slow to act. It counts as silent if it has left the client's claim
    /// `unanswered`. So does a `fenced` one without a link, for which a claim in Raft mode does not wait.
    #[doc(hidden)]
    pub fn before_connect(
        &self,
        client: &ClientId,
        mountpoint: Option<&Mountpoint>,
        unanswered: impl FnOnce() -> Vec<NodeId>,
        fenced: impl FnOnce() -> Vec<NodeId>,
    ) {
        if !handover::has_will_of(&mut self.wills.lock(), client) || seeded_bugs::has(Bug::WillCancelled) {
            return;
        }
        let now = now();
        let since = now.checked_sub(self.claim_wait() / 2).unwrap_or(now);
        let unanswered = unanswered();
        let fenced = fenced();
        let linked = self.context.links.peers_where(|link| link.session_sender.is_open());
        let reach_of = |peers: &Peers, id: NodeId, peer: &Peer| {
            let is_unlinked = !linked.contains(&id);
            if peer.has_ended() || is_unlinked && fenced.contains(&id) {
                Reach::Lost
            } else if peers.is_minority_without(id, since) {
                // This node is the one that is cut off. The owner is serving, and publishes the Will itself.
                Reach::Serving
            } else if peer.last_sign <= since || unanswered.contains(&id) {
                Reach::Lost
            } else if is_unlinked {
                Reach::Unlinked
            } else {
                Reach::Serving
            }
        };
        let reach: BTreeMap<NodeId, Reach> = self
            .membership
            .with_peers(|peers| peers.iter().map(|(id, peer)| (id, reach_of(peers, id, peer))).collect());
        self.drive(|wills, out| {
            let reach = |owner| reach.get(&owner).copied().unwrap_or(Reach::Serving);
            handover::before_connect(wills, now, client, mountpoint, reach, out);
        });
    }

    /// A peer is down. `is_minority` says whether this node has heard less than half of the cluster since it fell silent.
    pub(crate) fn on_peer_down(&self, peer: NodeId, is_minority: bool) {
        if is_minority && !seeded_bugs::has(Bug::MissedWillCancelled) {
            self.wills.lock().on_cut_off_from(now(), peer);
        }
        let since = self.last_sign(peer);
        for driver in self.both() {
            if is_minority && !seeded_bugs::has(Bug::FirstResponsesTrusted) {
                driver.minority.lock().on_minority(now());
            }
            driver.drive(|wills, _| wills.on_down(now(), peer, since));
        }
    }

    /// Handles a peer that was down and is back with the same incarnation.
    pub(crate) fn on_peer_back(&self, peer: NodeId) {
        self.both().for_each(|it| it.drive(|wills, out| wills.on_back(peer, out)));
    }

    /// A peer has left in order, and sees to the Wills of its clients itself.
    pub(crate) fn on_peer_left(&self, peer: NodeId) {
        self.both().for_each(|it| it.drive(|wills, _| wills.on_left(peer)));
    }

    /// Handles a peer whose incarnation ended without a graceful leave.
    pub(crate) fn on_peer_ended(&self, peer: NodeId) {
        self.both().for_each(|it| it.drive(|wills, _| wills.on_ended(now(), peer)));
    }

    /// Runs the Will timers and updates the metrics.
    pub(crate) fn on_tick(&self) {
        let (mut held, mut bytes) = (0, 0);
        for (count, size) in self.both().map(Self::run_timers) {
            (held, bytes) = (held + count, bytes + size);
        }
        self.context.counters.held_wills.set(i64::try_from(held).unwrap_or(i64::MAX));
        self.context.counters.held_will_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    /// Returns the number of held replicas and their size.
    fn run_timers(&self) -> (usize, usize) {
        if let Some(zone) = &self.context.settings.zone {
            let peers = self.context.links.peers_where(|link| link.zone().as_deref() == Some(zone));
            self.wills.lock().set_same_zone(now(), peers.into_iter().collect());
        }
        if !self.wills.lock().claimed.is_empty() {
            let (silent, oldest) = (self.silent_peers(), now().checked_sub(self.claim_wait()));
            self.drive(|records, out| records.look_at_claimed(oldest, |it| silent.contains(&it), out));
        }
        if !self.wills.lock().handed_over.is_empty() {
            let signs: BTreeMap<NodeId, Instant> = self
                .membership
                .with_peers(|peers| peers.iter().map(|(id, peer)| (id, peer.last_sign)).collect());
            let is_heard_since = |owner, since| signs.get(&owner).is_some_and(|sign| since <= *sign);
            handover::review(&mut self.wills.lock(), is_heard_since);
        }
        self.revoke_received();
        self.wills.lock().missed.expire(now());
        let is_idle = self.wills.lock().is_idle();
        if !is_idle && !self.context.is_fenced() {
            let dead_after = self.context.settings.dead_after;
            let (live, deferred): (BTreeSet<NodeId>, _) = self.membership.with_peers(|peers| {
                (peers.present().collect(), self.minority.lock().deferred(now(), peers, dead_after))
            });
            self.drive(|wills, out| {
                if !seeded_bugs::has(Bug::MinorityWills) {
                    wills.defer(deferred);
                }
                wills.on_timeout(now(), |node| live.contains(&node), out);
            });
        }
        self.wills.lock().held()
    }

    pub(crate) fn on_frame(&self, from: NodeId, frame: WillFrame) {
        if let WillFrame::Fire { owner, client, epoch, step } = &frame {
            let will = WillId::new(*owner, client, *epoch);
            let is_own = *owner == self.context.me();
            self.context.with_sessions(|sessions| match step {
                PublishVote::Done if is_own => {
                    match self.purpose {
                        Purpose::Will => sessions.on_will_settled_elsewhere(will, None),
                        Purpose::Presence => sessions.on_presence_published(client, *epoch),
                    }
                    sessions.close_outlived(now(), client, *epoch);
                }
                PublishVote::Ask if *owner == from => sessions.on_will_settled_elsewhere(will, Some(from)),
                _ => {}
            });
            let is_vote =
                *step == PublishVote::Ask && *owner != from && !is_own && self.purpose == Purpose::Will;
            if is_vote && self.is_connected_after(client, *epoch) {
                self.drive(|wills, out| {
                    stored::on_reconnected(wills, &(client.clone(), *owner), *epoch, out)
                });
            }
        }
        self.drive(|wills, out| wills.on_frame(now(), from, frame, out));
    }

    /// Tells this node and its peers to drop these Wills, should their owner publish them.
    fn announce_cancelled(&self, wills: Vec<WillId>) {
        if wills.is_empty() || self.purpose != Purpose::Will {
            return;
        }
        for will in &wills {
            self.context.with_sessions(|sessions| sessions.on_will_cancelled(now(), *will));
        }
        for peer in self.context.links.peers_where(|link| link.has(FEATURE_HANDOVER)) {
            if let Some(link) = self.context.links.get(peer) {
                link.session_sender.send_list(wills.clone().into_iter().map(Cancelled));
                link.wake_control();
            }
        }
    }

    fn is_understood_by(&self, peer: NodeId) -> bool {
        self.purpose == Purpose::Will
            || self.context.links.get(peer).is_some_and(|link| link.has(FEATURE_PRESENCE))
    }

    fn last_sign(&self, peer: NodeId) -> Instant {
        self.membership.with_peers(|peers| peers.get(peer).map(|peer| peer.last_sign)).unwrap_or_else(now)
    }

    fn drive(&self, act: impl FnOnce(&mut Wills, &mut Vec<Action>)) {
        let mut actions = Vec::new();
        let (retractions, cancelled) = {
            let mut wills = self.wills.lock();
            act(&mut wills, &mut actions);
            // Do this under the lock, so any later claim for the client's session is answered after the Will.
            for action in &actions {
                if let Action::Publish { client, .. } = action {
                    self.publish_order.begin_parting(client);
                }
            }
            self.has_in_transit.store(!wills.in_transit.is_empty(), Ordering::Release);
            (std::mem::take(&mut wills.retractions), std::mem::take(&mut wills.cancelled))
        };
        self.announce_cancelled(cancelled);
        for (claimant, retraction) in retractions {
            self.context.links.send_or_reconnect(claimant, retraction);
        }
        let mut next_will = None;
        for action in actions {
            self.perform(action, &mut next_will);
        }
    }

    /// `next_will` takes the origin from an [`Action::Identify`] to the [`Action::Publish`] that follows it.
    fn perform(&self, action: Action, next_will: &mut Option<HeldWill>) {
        let purpose = self.purpose;
        match action {
            // Votes also go to the owner and to holders whose link is closed, which may have been downgraded since.
            Action::Send { to, .. } if !self.is_understood_by(to) => {}
            Action::Send { to, frame } => {
                self.context.links.send_or_reconnect(to, ReplicaFrame(purpose, frame))
            }
            Action::Place { to, clients, sweep } => {
                let Some(link) = self.context.links.get(to) else { return };
                let this = Weak::clone(&self.this);
                // Read each Will just before sending it, so a Will revoked meanwhile is not replicated after
                // its revocation.
                let wills = clients.into_iter().filter_map(move |client| {
                    let this = this.upgrade()?;
                    let replica = this
                        .context
                        .with_sessions(|sessions| match purpose {
                            Purpose::Will => sessions.will_replica(now(), &client),
                            Purpose::Presence => sessions.presence_record(&client),
                        })
                        .flatten();
                    let wills = this.wills.lock();
                    let replica = replica.or_else(|| wills.in_transit.replica(&client).cloned())?;
                    wills.replica_frame(to, &client, replica)
                });
                let frames = wills.chain(sweep.map(|number| WillFrame::Sweep { number }));
                link.session_sender.send_list(frames.map(move |frame| ReplicaFrame(purpose, frame)));
                link.wake_control();
            }
            Action::Identify(origin) => *next_will = Some(origin),
            Action::Publish { client, bytes } => {
                // Register the client, so claims are directed here until all peers have received the Will.
                let epoch = self.context.stamp();
                self.session_registry.note_session(&client, epoch);
                self.context.with_sessions(|sessions| match purpose {
                    Purpose::Will => {
                        info!(%client, "publishing the Will of a client whose node has failed");
                        sessions.publish_held_will_as(now(), &client, &bytes, next_will.take());
                    }
                    Purpose::Presence => sessions.publish_presence(now(), &client, &bytes),
                });
                self.publish_order.forget_session(&client, epoch);
                self.publish_order.end_parting(&client, 0);
            }
            // A presence record ends with its owner's process, so no outcome is stored.
            Action::Disarm { .. } | Action::Note { .. } | Action::Told { .. }
                if purpose == Purpose::Presence => {}
            Action::Count(outcome) if purpose == Purpose::Presence && outcome != WillOutcome::Refused => {}
            Action::Disarm { client, epoch } => {
                self.context.with_sessions(|sessions| sessions.disarm_will(now(), &client, epoch));
            }
            Action::Note { owner, client, epoch } => {
                if let Some(spool_store) = self.context.spool_store() {
                    spool_store.note_spent_will(owner, &client, epoch);
                }
            }
            Action::Told { owner, client } => {
                if let Some(spool_store) = self.context.spool_store() {
                    spool_store.forget_spent_will(owner, &client);
                }
            }
            Action::Count(outcome) => {
                let label = ReasonLabel { reason: outcome.as_str() };
                self.context.counters.held_will_fates.get_or_create(&label).inc();
            }
        }
    }
}

/// The connections that a link's peer must close, until the link can tell it.
#[derive(Default)]
struct Outlived(Mutex<Vec<(ClientId, Stamp)>>);

fn send_outlived(link: &Link) {
    let (owner, mut sessions) = (link.peer, link.state::<Outlived>().0.lock());
    if !sessions.is_empty() && link.session_sender.is_open() {
        let done = move |(client, epoch)| WillFrame::Fire { owner, client, epoch, step: PublishVote::Done };
        link.session_sender.send_list(std::mem::take(&mut *sessions).into_iter().map(done));
        link.wake_control();
    }
}

impl Feature for WillDriver {
    fn kinds(&self) -> &'static [Kinds] {
        if self.purpose == Purpose::Presence { PRESENCE_KINDS } else { KINDS }
    }

    fn on_control(&self, link: &Link, _: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        match kind {
            HAND_OVER => self.on_handover(link.peer, Handover::decode(kind, body)?),
            CANCELLED => {
                let Cancelled(will) = Cancelled::decode(kind, body)?;
                self.context.with_sessions(|sessions| sessions.on_will_cancelled(now(), will));
            }
            _ => self.on_frame(link.peer, ReplicaFrame::decode(kind, body)?.1),
        }
        Ok(())
    }

    fn on_sessions_open(&self, peer: NodeId) {
        // An older release would take the owner's request for that of another holder.
        if self.context.links.get(peer).is_some_and(|link| link.has(FEATURE_HANDOVER)) {
            let members = 1 + self.membership.with_peers(|peers| peers.members().count());
            self.drive(|wills, out| wills.ask_for_missed(now(), peer, members, out));
        } else {
            self.wills.lock().missed.forget_peer(peer);
        }
        if self.is_understood_by(peer) {
            self.drive(|wills, out| wills.on_open(now(), peer, out));
        }
        self.context.links.get(peer).inspect(|link| send_outlived(link));
    }

    fn on_data_acked(&self) {
        self.revoke_received();
    }

    fn on_sessions_closed(&self, peer: NodeId) {
        self.drive(|wills, _| wills.on_close(now(), peer));
    }
}
