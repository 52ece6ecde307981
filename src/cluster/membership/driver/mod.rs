//! Feeds link and gossip observations into the peer table, and handles the resulting events.

pub(crate) mod announcer;
pub(crate) mod lifecycle;
pub(crate) mod readiness;
pub(crate) mod twins;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{error, warn};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::voters::VoterDriver;
use super::forgotten::{Floor, gives_way, is_removal};
use super::frame::MemberFrame;
use super::gossip::{Member, Membership};
use super::past::Past;
use super::peers::{Peer, PeerEvent, PeerState, Peers};
use super::roster::Roster;
use super::twins::Renewal;
use super::voters::Vote;
use crate::context::{Context, Wakeup};
use crate::feature::Feature;
use crate::frame::{ControlFrame, Kinds};
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::node_id::NodeId;
use crate::routing::suback_barrier::{Done, Ended, SubackBarriers};
use crate::settings::Consistency;

/// Receives the events of peers, in their order. No lock is held during a call.
pub(crate) trait PeerObserver: Send + Sync {
    fn on_peer(&self, event: PeerEvent);
}

/// A peer and its state, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStanding {
    /// The peer's Node Id.
    pub id: NodeId,
    /// Its latest known incarnation.
    pub incarnation: u64,
    /// Its `node.name`.
    pub name: String,
    /// Its state.
    pub state: PeerState,
}

/// The states of all peers and of this node itself, and the barriers that wait for the peers' acknowledgements.
pub struct MembershipDriver {
    context: Arc<Context>,
    gossip: Arc<dyn Membership>,
    observer: Weak<dyn PeerObserver>,
    /// Locked before the route table where both are.
    state: Mutex<State>,
    past: Mutex<Past>,
    /// The time at which this incarnation became visible to peers.
    born_at: Instant,
    barriers_changed: Notify,
    /// Woken when this node's vote differs from the stored one.
    vote_changed: Notify,
    /// Names that several nodes had at the last round.
    shared_names: Mutex<BTreeSet<String>>,
    /// Set when the node must restart within its process, to the kind of restart needed.
    renewal: watch::Sender<Option<Renewal>>,
    membership_started: AtomicBool,
    is_draining: AtomicBool,
    is_leaving: AtomicBool,
    /// Whether the cluster has forgotten this incarnation.
    is_forgotten: AtomicBool,
    /// Set if the cluster has removed this node, to the last incarnation that it refuses.
    removal_floor: OnceLock<u64>,
    /// Whether this start has used an invitation, which ends a removal.
    is_invited: AtomicBool,
    /// Set while no peer is declared down, to the silent peers whose connections have been closed instead.
    suspension: Mutex<Option<BTreeSet<NodeId>>>,
    was_ready: AtomicBool,
    /// Woken when this node has been found ready, or begins to drain or leave.
    pub(crate) readiness_changed: Wakeup,
}

impl MembershipDriver {
    pub(crate) fn new(
        context: &Arc<Context>,
        address: String,
        gossip: Arc<dyn Membership>,
        observer: Weak<dyn PeerObserver>,
    ) -> Arc<Self> {
        let settings = &context.settings;
        let mut peers = Peers::new(
            context.me(),
            address.clone(),
            settings.dead_after,
            settings.autoclean,
            settings.gossip_interval,
        );
        if !settings.minority_wait.is_zero() {
            peers.voting = Some(voters::new_voting(context, address));
        }
        // Without replicas nothing fails over, and in Raft mode a failover waits for the end of the lease.
        if settings.fast_failover && 1 < settings.copies && settings.consistency == Consistency::Gossip {
            peers.enable_crash_detection();
        }
        Arc::new(Self {
            context: Arc::clone(context),
            gossip,
            observer,
            state: Mutex::new(State {
                roster: Roster::default(),
                peers,
                barriers: SubackBarriers::default(),
                awaited_failovers: BTreeMap::new(),
                stored_vote: None,
                vote_version: 0,
            }),
            past: Mutex::new(Past::new(settings.data_of, settings.data_until_ms)),
            born_at: now(),
            barriers_changed: Notify::default(),
            vote_changed: Notify::default(),
            shared_names: Mutex::default(),
            renewal: watch::Sender::default(),
            membership_started: AtomicBool::default(),
            is_draining: AtomicBool::default(),
            is_leaving: AtomicBool::default(),
            is_forgotten: AtomicBool::default(),
            removal_floor: OnceLock::new(),
            is_invited: AtomicBool::default(),
            suspension: Mutex::default(),
            was_ready: AtomicBool::default(),
            readiness_changed: Wakeup::default(),
        })
    }

    /// The agreement on who counts towards the majority.
    #[doc(hidden)]
    #[must_use]
    pub fn voters(&self) -> VoterDriver<'_> {
        VoterDriver { membership: self }
    }

    /// Only responses after this time count towards a majority. It is lost before any peer can declare this node down.
    pub(crate) fn responses_count_from(&self, now: Instant) -> Instant {
        now.checked_sub(self.context.settings.freeze_after()).unwrap_or(now)
    }

    /// Runs a closure on the locked peer table.
    pub(crate) fn with_peers<T>(&self, look: impl FnOnce(&Peers) -> T) -> T {
        look(&self.state.lock().peers)
    }

    /// Whether the peer has a link and has not missed two heartbeats. Any sign of life counts, so the peer may not hear
    /// this node. Takes no lock.
    pub(crate) fn is_heard(&self, now: Instant, peer: &Peer) -> bool {
        peer.link_up && !peer.state().is_gone() && now < peer.last_sign + self.silence_max()
    }

    /// Whether every peer that has not left is live, and has answered its last heartbeat.
    pub(crate) fn are_all_punctual(&self, now: Instant) -> bool {
        let is_recent = |at: Instant| now < at + self.context.settings.heartbeat_interval * 3 / 2;
        let is_punctual =
            |it: &Peer| it.state() == PeerState::Live && it.link_up && it.responded_at.is_some_and(is_recent);
        self.with_peers(|peers| peers.iter().all(|(_, it)| it.state() == PeerState::Left || is_punctual(it)))
    }

    /// Whether this incarnation of a peer is heard.
    pub(crate) fn hears(&self, (id, incarnation): (NodeId, u64)) -> bool {
        self.peer_is(id, |peer| peer.incarnation == incarnation && self.is_heard(now(), peer))
    }

    /// Like [`Self::hears`], but gossip is enough.
    pub(crate) fn hears_of(&self, (id, incarnation): (NodeId, u64)) -> bool {
        self.peer_is(id, |it| it.incarnation == incarnation && it.is_heard_within(now(), self.silence_max()))
    }

    /// The peers that are heard, with their incarnations.
    pub(crate) fn heard_peers(&self, now: Instant) -> Vec<(NodeId, u64)> {
        let heard = |(id, peer): (NodeId, &Peer)| self.is_heard(now, peer).then_some((id, peer.incarnation));
        self.with_peers(|peers| peers.iter().filter_map(heard).collect())
    }

    /// Whether the peer is known and satisfies the predicate.
    pub(crate) fn peer_is(&self, id: NodeId, predicate: impl FnOnce(&Peer) -> bool) -> bool {
        self.with_peers(|peers| peers.get(id).is_some_and(predicate))
    }

    fn silence_max(&self) -> Duration {
        self.context.settings.heartbeat_interval * 5 / 2
    }

    /// Changes the peer table, then handles the resulting events.
    pub(crate) fn change_peers<T>(&self, change: impl FnOnce(&mut Peers, &mut Vec<PeerEvent>) -> T) -> T {
        let mut events = Vec::new();
        let (result, ended) = {
            let mut state = self.state.lock();
            let result = change(&mut state.peers, &mut events);
            (result, state.on_events(&events))
        };
        self.end(ended);
        self.on_events(events);
        result
    }

    fn on_events(&self, events: Vec<PeerEvent>) {
        if events.is_empty() {
            return;
        }
        self.with_peers(|peers| {
            self.context.names.update(peers.iter().map(|(id, it)| (id, it.name.as_str())))
        });
        let Some(observer) = self.observer.upgrade() else { return };
        for event in events {
            observer.on_peer(event);
        }
    }

    /// Takes the members of one gossip round. Returns those that are the present lives of peers.
    pub(crate) fn on_members<'a>(
        &self,
        now: Instant,
        members: &'a [Member],
        returning: impl FnOnce() -> BTreeSet<NodeId>,
    ) -> Vec<&'a Member> {
        self.membership_started.store(true, Ordering::Release);

        // Ignore a forgotten node's claims about third nodes, so two nodes that forgot each other cannot
        // evict others.
        let (refused, mut members): (Vec<&Member>, Vec<&Member>) =
            members.iter().partition(|member| self.refuses(member.id, member.incarnation));
        let own = (self.context.me(), self.context.identity.incarnation);
        for member in refused {
            if let Some(floor) = gives_way(own, member.id, &member.advertised.forgotten) {
                self.on_forgotten(&[floor]);
            }
        }
        for member in &members {
            self.on_forgotten(&member.advertised.forgotten);
        }
        let returning = returning();
        self.change_peers(|peers, events| {
            peers.on_members(now, &members, events);
            peers.set_returning(returning);
            if !self.context.settings.minority_wait.is_zero() {
                peers.review_members(now, (&self.context.identity.name, own.1), self.has_been_ready());
            }
            peers.on_tick(now, events);
        });
        self.voters().review();
        // Ignore the state of earlier incarnations and of clones of a peer.
        self.with_peers(|peers| members.retain(|member| peers.is_life_of(member)));
        members
    }

    /// Warns whenever nodes newly share a name, because operators and commands identify nodes by name.
    pub(crate) fn look_for_shared_names(&self) {
        let shared = self.with_peers(|peers| peers.shared_names(&self.context.identity.name));
        let before = std::mem::replace(&mut *self.shared_names.lock(), shared.clone());
        for name in shared.difference(&before) {
            warn!(label = %name, "several nodes have this name: give each its own node.name");
        }
    }

    /// Something arrived from the peer. Returns false if the peer is sealed.
    pub(crate) fn on_sign(&self, peer: NodeId) -> bool {
        self.change_peers(|peers, events| {
            peers.on_sign(now(), peer, events);
            peers.get(peer).is_none_or(|it| !peers.is_sealed(peer, it.incarnation))
        })
    }

    /// The peer has responded to a heartbeat.
    pub(crate) fn on_response(&self, peer: NodeId) {
        self.state.lock().peers.on_response(now(), peer);
    }

    /// Whether a peer that may be running does not respond, so that clients may have moved there unnoticed.
    #[doc(hidden)]
    #[must_use]
    pub fn misses_member(&self, now: Instant) -> bool {
        let since = now.checked_sub(2 * self.context.settings.heartbeat_interval);
        since.is_some_and(|since| self.with_peers(|peers| peers.misses_member(since)))
    }

    /// Whether most members have responded since a peer that is down now would have fallen silent.
    #[doc(hidden)]
    #[must_use]
    pub fn hears_majority(&self, now: Instant) -> bool {
        let since = now.checked_sub(self.context.settings.dead_after / 2);
        since.is_some_and(|since| self.with_peers(|peers| peers.hears_majority(since)))
    }

    /// The peer has called to settle this node's fence.
    pub(crate) fn on_fenced_by(&self, peer: NodeId) {
        self.state.lock().peers.on_fenced_by(now(), peer);
    }

    /// Sets the incarnations that get no link.
    pub(crate) fn set_sealed(&self, sealed: BTreeMap<NodeId, u64>) {
        self.state.lock().peers.set_sealed(sealed);
    }

    /// The sealed peers that have shown a sign of life since the last call.
    pub(crate) fn take_sealed_signs(&self) -> BTreeSet<NodeId> {
        self.state.lock().peers.take_sealed_signs()
    }

    fn on_bye(&self, peer: NodeId, incarnation: u64) {
        self.change_peers(|peers, events| peers.on_bye(now(), peer, incarnation, events));
    }

    /// Records nodes forgotten by a local operator or reported by a peer. Returns true if any entry is new.
    pub(crate) fn on_forgotten(&self, floors: &[Floor]) -> bool {
        let own = floors
            .iter()
            .find(|(id, floor)| *id == self.context.me() && self.context.identity.incarnation <= *floor);
        let removal = own.filter(|(_, floor)| is_removal(*floor, self.context.identity.incarnation));
        if let Some((_, floor)) = removal
            && self.removal_floor.set(*floor).is_ok()
        {
            // A starting node opens its listeners once it is forgotten, which may be before the next tick fences it.
            self.context.pauses.freeze();
            self.context.pauses.fence();
        }
        if own.is_some() && !self.is_forgotten.swap(true, Ordering::AcqRel) {
            self.context.counters.cluster_forgotten.set(1);
            self.change_peers(|peers, events| peers.part(events));
            match own {
                _ if removal.is_some() => self.on_removed(),
                // With a data directory the node's state survives, so it can restart itself.
                Some((_, floor)) if self.context.settings.keeps_sessions => {
                    warn!("this node was forgotten by its cluster");
                    self.start_anew(Renewal::LaterLife { above: *floor });
                }
                _ => error!("this node was forgotten by its cluster: restart it to rejoin as a new node"),
            }
        }
        let is_news = self.change_peers(|peers, events| {
            let mut is_news = false;
            for floor in floors {
                is_news |= peers.forget(*floor, events);
            }
            is_news
        });
        if is_news {
            self.context.links.wake_control();
        }
        is_news
    }

    /// The version and the entries of the list of forgotten nodes.
    pub(crate) fn forgotten(&self) -> (u64, Vec<Floor>) {
        self.with_peers(|peers| (peers.forgotten().version(), peers.forgotten().list()))
    }

    /// Whether this incarnation of the node was forgotten.
    pub(crate) fn refuses(&self, node: NodeId, incarnation: u64) -> bool {
        let is_over = self.with_peers(|peers| peers.forgotten().refuses(node, incarnation));
        is_over && !seeded_bugs::has(Bug::FloorIgnored)
    }

    /// Lists all known peers.
    #[must_use]
    pub fn standings(&self) -> Vec<PeerStanding> {
        let standing = |(id, peer): (NodeId, &Peer)| PeerStanding {
            id,
            incarnation: peer.incarnation,
            name: peer.name.clone(),
            state: peer.state(),
        };
        self.with_peers(|peers| peers.iter().map(standing).collect())
    }

    /// Live peers that take clients.
    pub(crate) fn open_peers<T>(&self, map: impl Fn(NodeId, &Peer) -> T) -> Vec<T> {
        self.with_peers(|peers| {
            let open = peers.iter().filter(|(_, peer)| peer.state() == PeerState::Live && !peer.draining);
            open.map(|(id, peer)| map(id, peer)).collect()
        })
    }

    /// The MQTT client addresses that the live peers advertise.
    #[must_use]
    pub fn server_references(&self) -> Vec<String> {
        self.open_peers(|_, peer| peer.clients.clone()).into_iter().flatten().collect()
    }

    /// Like [`Self::server_references`], for these peers only.
    #[must_use]
    pub fn server_references_of(&self, peers: &[NodeId]) -> Vec<String> {
        self.open_peers(|id, peer| peer.clients.clone().filter(|_| peers.contains(&id)))
            .into_iter()
            .flatten()
            .collect()
    }

    /// The peers that are neither down nor have left.
    #[must_use]
    pub fn running_peers(&self) -> BTreeSet<NodeId> {
        self.with_peers(|peers| {
            peers.iter().filter(|(_, it)| !it.state().is_gone()).map(|(id, _)| id).collect()
        })
    }

    /// Whether the whole flock is being stopped: no peer takes clients, and at least one drains or has said goodbye.
    #[must_use]
    pub fn is_flock_stopping(&self) -> bool {
        let is_stopping = |peer: &Peer| peer.draining || peer.state() == PeerState::Left;
        self.heirs().is_empty() && self.with_peers(|peers| peers.iter().any(|(_, peer)| is_stopping(peer)))
    }

    /// Whether links are failing or returning, so that other nodes may know routes that this one lacks.
    #[must_use]
    pub fn is_converging(&self, now: Instant) -> bool {
        self.with_peers(|peers| peers.is_converging(now))
    }

    /// The live peers that can take over this node's state, sorted by id.
    #[must_use]
    pub fn heirs(&self) -> Vec<NodeId> {
        let mut open = self.open_peers(|id, _| id);
        open.retain(|id| self.context.links.get(*id).is_some_and(|link| link.session_sender.is_open()));
        open
    }

    /// Calls `done` when every live peer has acknowledged `position`, or after the SUBACK timeout, whatever `cluster.suback` says.
    pub(crate) fn reach_peers(&self, position: LogPosition, done: Done) {
        let deadline = now() + self.context.settings.suback_timeout;
        let (ended, is_first) = {
            let barriers = &mut self.state.lock().barriers;
            let nobody_waited = barriers.deadline().is_none();
            let ended = barriers.wait(position, deadline, done);
            (ended, nobody_waited && barriers.deadline().is_some())
        };
        if is_first {
            self.barriers_changed.notify_one();
        }
        ended.run();
    }

    /// The peer has this node's routes up to `position`.
    pub(crate) fn on_acked(&self, peer: NodeId, position: LogPosition, ours: LogPosition) {
        let mut events = Vec::new();
        let ended = {
            let mut state = self.state.lock();
            state.peers.on_ack(peer, position, ours, &mut events);
            let mut ended = state.barriers.on_ack(peer, position);
            ended.append(state.on_events(&events));
            ended
        };
        self.end(ended);
        self.on_events(events);
    }

    /// Times out SUBACK barriers until the cluster stops.
    pub(crate) async fn run_barrier_timer(&self) {
        loop {
            let deadline = self.state.lock().barriers.deadline();
            let sleep = async {
                match deadline {
                    Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = sleep => {
                    let ended = self.state.lock().barriers.on_timeout(now());
                    self.end(ended);
                }
                () = self.barriers_changed.notified() => {}
                () = self.context.stop.cancelled() => break,
            }
        }
        let ended = self.state.lock().barriers.finish_all();
        ended.run();
    }

    fn end(&self, ended: Ended) {
        let incomplete = ended.incomplete() as u64;
        if 0 < incomplete {
            self.context.counters.suback_timeouts.inc_by(incomplete);
        }
        ended.run();
    }

    #[cfg(test)]
    pub(crate) fn barriers_held(&self) -> usize {
        self.state.lock().barriers.held()
    }
}

impl Feature for MembershipDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_control(&self, link: &Link, from: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        match MemberFrame::decode(kind, body)? {
            MemberFrame::EarlierLife(life) => self.on_earlier_life(link.peer, life),
            MemberFrame::Bye => self.on_bye(link.peer, from.incarnation),
            MemberFrame::Forgotten(floors) => _ = self.on_forgotten(&floors),
            MemberFrame::Facts(facts) => self.on_facts(&facts),
            MemberFrame::Vote { zones, vote } => self.voters().on_vote(link.peer, zones, *vote),
            MemberFrame::CrashReport(report) => self.change_peers(|peers, events| {
                peers.on_crash_report(now(), (link.peer, from.incarnation), report, events);
            }),
        }
        Ok(())
    }
}

/// State that must change under one lock.
struct State {
    roster: Roster,
    peers: Peers,
    barriers: SubackBarriers,
    /// The failovers that this node awaits before it first becomes ready, by owner, each with the end of the wait.
    awaited_failovers: BTreeMap<NodeId, Instant>,
    /// The last vote of this node that is on its disk, and so may be sent.
    stored_vote: Option<Vote>,
    /// Incremented on every change of `stored_vote`, so a link knows when to resend it.
    vote_version: u64,
}

impl State {
    /// Applies peer events to the SUBACK barriers. Runs under the peer table's lock, so the two stay
    /// consistent.
    fn on_events(&mut self, events: &[PeerEvent]) -> Ended {
        let mut ended = Ended::default();
        for event in events {
            match event {
                PeerEvent::Counts { peer } => {
                    let acked = self.peers.get(*peer).map_or(LogPosition::NONE, |known| known.acked);
                    ended.append(self.barriers.count(*peer, acked));
                }
                PeerEvent::Restarted { peer, .. }
                | PeerEvent::Down { peer }
                | PeerEvent::Overdue { peer }
                | PeerEvent::Left { peer }
                | PeerEvent::Replaced { peer }
                | PeerEvent::Parted { peer }
                | PeerEvent::Expired { peer } => ended.append(self.barriers.discount(*peer)),
                PeerEvent::Forgotten { peer, .. } => {
                    if self.peers.get(*peer).is_none() {
                        ended.append(self.barriers.discount(*peer));
                    }
                }
                PeerEvent::Dial { .. }
                | PeerEvent::Crashed { .. }
                | PeerEvent::CrashReportChanged
                | PeerEvent::Live { .. }
                | PeerEvent::Back { .. }
                | PeerEvent::Disagrees { .. }
                | PeerEvent::Agrees { .. }
                | PeerEvent::Twin { .. } => {}
            }
        }
        ended
    }
}
