//! The peer table: this node's view of each peer as joining, live, suspect, down or left. Sans-io.
//!
//! Failure detection is local: a peer is down after `dead_after` without link traffic or a gossip heartbeat.
//! A peer whose links fail while its heartbeat continues is suspect, not down. Only a peer whose process
//! has evidently ended is down sooner: see `crashes`.

mod crashes;
mod detection;
mod disagreement;
mod majority;
mod peer;
mod voting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};

use self::crashes::CrashDetection;
pub(crate) use self::crashes::CrashReport;
use self::disagreement::Witnesses;
pub(crate) use self::disagreement::{DISAGREEMENTS, Disagreement};
use self::majority::Electorate;
pub use self::majority::MajorityStatus;
use self::peer::Lived;
pub(crate) use self::peer::Peer;
pub(crate) use self::voting::{Circumstances, Voting, Zones};
use super::facts::Facts;
use super::forgotten::{Floor, Forgotten};
use super::gossip::Member;
use super::past::EarlierLife;
use super::roster::{Listing, Observed};
use crate::node_id::NodeId;
use crate::routing::table::Digest;

/// Maximum number of tracked peers; further ones are refused.
pub(crate) const PEERS_MAX: usize = 1_024;

/// Number of delayed heartbeats that gossip may still deliver after a process has ended.
const ECHOES_MAX: u64 = 10;
/// A running peer is heard from more often than this, over its link or by gossip.
const HEARD_WITHIN: Duration = Duration::from_secs(1);

/// A peer's state as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerState {
    /// Known, but the link is not up yet, or the route tables are not in step yet.
    Joining,
    /// The link is up, and each side has the other's routes.
    Live,
    /// The peer was live and lost its link, or gossip hears from it but no link can be established.
    Suspect,
    /// The peer has been silent for `dead_after`. Its routes are masked.
    Down,
    /// The peer has left gracefully.
    Left,
}

/// All states in the order of their listing.
pub(crate) const PEER_STATES: [PeerState; 5] =
    [PeerState::Joining, PeerState::Live, PeerState::Suspect, PeerState::Down, PeerState::Left];

impl PeerState {
    /// The name used in status output, metrics and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Live => "live",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
        }
    }

    /// Whether the peer is dead, as far as this node can tell, or has said goodbye.
    #[must_use]
    pub fn is_gone(self) -> bool {
        matches!(self, Self::Down | Self::Left)
    }
}

/// A change in the peer table that the rest of the cluster module must act on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerEvent {
    /// The peer is wanted at this address: dial it there.
    Dial { peer: NodeId, address: String },
    /// The peer is new or has a higher incarnation than before.
    Restarted { peer: NodeId, incarnation: u64 },
    /// The peer is live.
    Live { peer: NodeId },
    /// The peer has this node's routes, so its clients' messages come here: SUBACKs wait for it from now on.
    Counts { peer: NodeId },
    /// The peer shows signs of life after it was down or had left.
    Back { peer: NodeId },
    /// The peer is down: mask its routes and drop the volatile entries of its queue.
    Down { peer: NodeId },
    /// Like `Down`, before `dead_after` has passed. SUBACKs and Wills still wait for the peer.
    Crashed { peer: NodeId },
    /// A peer that has crashed has now been silent for `dead_after`.
    Overdue { peer: NodeId },
    /// This node's [`CrashReport`] must be sent again.
    CrashReportChanged,
    /// The peer left for good: drop its routes, stop dialing it.
    Left { peer: NodeId },
    /// Another node took the peer's address: the peer is known no longer.
    Replaced { peer: NodeId },
    /// The peer was removed after a long absence. It may rejoin.
    Expired { peer: NodeId },
    /// Gossip and the link have disagreed about the peer for a long time.
    Disagrees { peer: NodeId, kind: Disagreement },
    /// Gossip and the link agree again.
    Agrees { peer: NodeId },
    /// Another process has the id of this running peer.
    Twin { peer: NodeId, address: String },
    /// An operator has forgotten the node's incarnations up to `floor`, whether or not it was a peer.
    Forgotten { peer: NodeId, floor: u64 },
    /// The cluster has forgotten this incarnation of this node, so the peer is removed.
    Parted { peer: NodeId },
}

/// All peers of this node.
pub(crate) struct Peers {
    me: NodeId,
    /// The address that this node advertises.
    address: String,
    dead_after: Duration,
    /// Time for which a peer that is gone stays in the table; `None` means forever.
    autoclean: Option<Duration>,
    /// The pause between two ticks.
    round: Duration,
    peers: BTreeMap<NodeId, Peer>,
    /// Peers that will return with persistent sessions, and for which messages are spooled.
    returning: BTreeSet<NodeId>,
    /// Replaced or expired peers, with the stale incarnation and heartbeat that gossip still repeats.
    gone: BTreeMap<NodeId, (u64, u64)>,
    forgotten: Forgotten,
    facts: Facts,
    /// Incremented on every change of the facts, so a link knows when to resend them.
    facts_version: u64,
    /// The sealed incarnation of each adopted node. It gets no link, and its signs of life do not count.
    sealed: BTreeMap<NodeId, u64>,
    /// The sealed peers that have shown a sign of life.
    sealed_signs: BTreeSet<NodeId>,
    /// Each node's last ended incarnation that was in sync with this node.
    lived: BTreeMap<NodeId, Lived>,
    /// The first heartbeat seen from each earlier incarnation of a node that is not a peer yet.
    overheard: BTreeMap<(NodeId, u64), u64>,
    /// The cluster has forgotten this incarnation, so no peers are admitted.
    is_over: bool,
    last_tick: Option<Instant>,
    /// Set with `cluster.minority_wait`.
    electorate: Option<Electorate>,
    /// Set with `cluster.minority_wait`. Once it has a record, that decides the majority in place of the members.
    pub(super) voting: Option<Voting>,
    /// Set with `cluster.fast_failover`.
    crash_detection: Option<CrashDetection>,
    /// This node may be the one that is cut off, so it declares no peer down.
    is_suspended: bool,
}

impl Peers {
    pub(crate) fn new(
        me: NodeId,
        address: String,
        dead_after: Duration,
        autoclean: Option<Duration>,
        round: Duration,
    ) -> Self {
        Self {
            me,
            address,
            dead_after,
            autoclean,
            round,
            peers: BTreeMap::new(),
            returning: BTreeSet::new(),
            gone: BTreeMap::new(),
            forgotten: Forgotten::default(),
            facts: Facts::default(),
            facts_version: 0,
            sealed: BTreeMap::new(),
            sealed_signs: BTreeSet::new(),
            lived: BTreeMap::new(),
            overheard: BTreeMap::new(),
            is_over: false,
            last_tick: None,
            electorate: None,
            voting: None,
            crash_detection: None,
            is_suspended: false,
        }
    }

    pub(crate) fn own_address(&self) -> &str {
        &self.address
    }

    pub(crate) fn get(&self, peer: NodeId) -> Option<&Peer> {
        self.peers.get(&peer)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.peers.iter().map(|(id, peer)| (*id, peer))
    }

    /// Applies the gossip member list once per round. A node's incarnations must be in ascending order.
    pub(crate) fn on_members(&mut self, now: Instant, members: &[&Member], events: &mut Vec<PeerEvent>) {
        for (at, &member) in members.iter().enumerate() {
            let is_other_life = |other: Option<&&Member>| other.is_some_and(|other| other.id == member.id);
            let (has_earlier, has_later) =
                (is_other_life(members[..at].last()), is_other_life(members.get(at + 1)));
            let is_known = self.peers.contains_key(&member.id);
            let counts = match (has_later, is_known) {
                // Ignore all but the latest incarnation, unless an earlier one is the known peer or is still
                // running.
                (true, true) => self.is_life_of(member),
                (true, false) => self.goes_on(member),
                // The goodbye may come from a clone rather than from the node itself.
                (false, _) => is_known || !has_earlier || !member.advertised.leaving,
            };
            if counts {
                self.on_member(now, member, events);
            }
        }
    }

    /// Whether the heartbeat of an earlier incarnation keeps increasing, for a node that is not a peer yet.
    fn goes_on(&mut self, member: &Member) -> bool {
        let first = self.overheard.entry((member.id, member.incarnation)).or_insert(member.heartbeat);
        let goes_on = *first + ECHOES_MAX < member.heartbeat;
        if PEERS_MAX < self.overheard.len() {
            self.overheard.pop_first();
        }
        goes_on
    }

    /// Whether the member is the incarnation that the table has for its node.
    pub(crate) fn is_life_of(&self, member: &Member) -> bool {
        self.peers.get(&member.id).is_some_and(|peer| peer.incarnation == member.incarnation)
    }

    fn on_member(&mut self, now: Instant, member: &Member, events: &mut Vec<PeerEvent>) {
        if self.gone.get(&member.id) == Some(&(member.incarnation, member.heartbeat)) {
            return;
        }
        let gossip = Some((&*member.mesh_address, member.heartbeat));
        if !self.admit(now, member.id, member.incarnation, gossip, events) {
            return;
        }
        let Some(peer) = self.peers.get_mut(&member.id) else { return };
        if member.incarnation < peer.incarnation {
            return;
        }
        if member.heartbeat > peer.heartbeat {
            // The first heartbeat is no sign of life: it may be arbitrarily old.
            // Nor is that of a fenced node, which may still send although it cannot receive.
            let is_sign = peer.heartbeat > 0 && !member.advertised.fenced;
            peer.heartbeat = member.heartbeat;
            peer.witnesses.gossip_at = now;
            if is_sign {
                self.on_sign(now, member.id, events);
            }
        }
        let Some(peer) = self.peers.get_mut(&member.id) else { return };
        peer.name.clone_from(&member.name);
        let advertised = &member.advertised;
        peer.http = advertised.http.clone().unwrap_or_default();
        peer.clients.clone_from(&advertised.clients);
        peer.draining = advertised.draining;
        if let Some(digest) = advertised.digest
            && peer.claim.is_none_or(|claim| claim.position <= digest.position)
        {
            peer.claim = Some(digest);
        }
        for (owner, position) in &advertised.have {
            let known = Arc::make_mut(&mut peer.have).entry(*owner).or_insert(*position);
            *known = (*position).max(*known);
        }
        peer.summary = advertised.summary;
        if peer.address != member.mesh_address {
            peer.address.clone_from(&member.mesh_address);
            events.push(PeerEvent::Dial { peer: member.id, address: member.mesh_address.clone() });
        }
        if advertised.leaving {
            self.on_bye(now, member.id, member.incarnation, events);
        }
    }

    /// Adds a node known only from its replicated routes, which gossip may have dropped long ago. Without a
    /// sign of life it soon becomes down, as on the other nodes.
    pub(crate) fn on_owner(
        &mut self,
        now: Instant,
        id: NodeId,
        incarnation: u64,
        events: &mut Vec<PeerEvent>,
    ) {
        if !self.peers.contains_key(&id) {
            self.admit(now, id, incarnation, None, events);
        }
    }

    /// Handles a node that authenticated on an incoming or outgoing link.
    ///
    /// Returns false if the incarnation is older than the known one, is newer while the known one is still
    /// running, or is forgotten or sealed, or if the table is full.
    pub(crate) fn on_hello(
        &mut self,
        now: Instant,
        id: NodeId,
        incarnation: u64,
        name: &str,
        events: &mut Vec<PeerEvent>,
    ) -> bool {
        if !self.admit(now, id, incarnation, None, events) {
            return false;
        }
        let Some(peer) = self.peers.get_mut(&id) else { return false };
        if incarnation < peer.incarnation {
            return false;
        }
        name.clone_into(&mut peer.name);
        peer.first_hello_at.get_or_insert(now);
        self.on_sign(now, id, events);
        !self.is_sealed(id, incarnation)
    }

    pub(crate) fn set_sealed(&mut self, sealed: BTreeMap<NodeId, u64>) {
        self.sealed = sealed;
    }

    pub(crate) fn is_sealed(&self, id: NodeId, incarnation: u64) -> bool {
        self.sealed.get(&id) == Some(&incarnation)
    }

    pub(crate) fn take_sealed_signs(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.sealed_signs)
    }

    /// Ensures that the peer is known with at least this incarnation. Returns false if it is refused.
    /// `gossip` has the address and heartbeat when the node was seen through gossip rather than directly.
    fn admit(
        &mut self,
        now: Instant,
        id: NodeId,
        incarnation: u64,
        gossip: Option<(&str, u64)>,
        events: &mut Vec<PeerEvent>,
    ) -> bool {
        let is_refused = self.forgotten.refuses(id, incarnation) && !seeded_bugs::has(Bug::FloorIgnored);
        if id == self.me || is_refused || self.is_over {
            return false;
        }
        let is_newcomer = self.electorate.as_mut().is_some_and(|it| it.on_met(id));
        if let Some(peer) = self.peers.get_mut(&id) {
            if peer.incarnation < incarnation {
                if !peer.gives_way(now, incarnation, gossip) {
                    return false;
                }
                let lived = peer.lived(false);
                peer.is_newcomer |= is_newcomer && peer.has_left;
                peer.restart(incarnation, now);
                self.note_life(id, lived);
                events.push(PeerEvent::Restarted { peer: id, incarnation });
            }
            return true;
        }
        if self.peers.len() >= PEERS_MAX {
            // When the table is full, evict the peer that has been gone longest.
            let gone = self.peers.iter().filter_map(|(id, peer)| Some((peer.gone_since?, *id)));
            let Some((_, longest_gone)) = gone.min() else { return false };
            self.remove_gone(longest_gone);
            events.push(PeerEvent::Expired { peer: longest_gone });
        }
        self.gone.remove(&id);
        self.peers.insert(id, Peer { is_newcomer, ..Peer::new(incarnation, now) });
        events.push(PeerEvent::Restarted { peer: id, incarnation });
        true
    }

    /// Something arrived from the peer.
    pub(crate) fn on_sign(&mut self, now: Instant, id: NodeId, events: &mut Vec<PeerEvent>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if self.sealed.get(&id) == Some(&peer.incarnation) {
            self.sealed_signs.insert(id);
            return;
        }
        peer.last_sign = now.max(peer.last_sign);
        peer.was_heard = true;
        if peer.is_down && !peer.has_left {
            (peer.is_down, peer.gone_since) = (false, None);
            peer.is_down_early = false;
            peer.witnesses = Witnesses::new(now);
            events.push(PeerEvent::Back { peer: id });
        }
    }

    /// Handles an established outgoing control link. `ours` is the current position of this node's route log.
    pub(crate) fn on_link_up(&mut self, id: NodeId, ours: LogPosition) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        (peer.link_up, peer.has_ours, peer.have_theirs) = (true, false, false);
        (peer.ours_at_link_up, peer.acked) = (ours, LogPosition::NONE);
        (peer.link_error, peer.is_nobody_there) = (None, false);
    }

    /// The control link is gone or could not be made.
    pub(crate) fn on_link_down(&mut self, now: Instant, id: NodeId, error: String) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.link_up {
            peer.witnesses.link_lost_at = now;
        }
        if peer.link_up && !peer.is_tunnelled {
            peer.witnesses.direct_link_lost_at = now;
        }
        peer.link_up = false;
        peer.link_error = Some(error);
    }

    /// Records a failed dial. `is_nobody_there` means that no process listens at the peer's address.
    pub(crate) fn on_dialed(&mut self, id: NodeId, is_nobody_there: bool) {
        if let Some(peer) = self.peers.get_mut(&id) {
            if !peer.is_nobody_there {
                peer.sign_before_refusal = peer.last_sign;
            }
            peer.is_nobody_there = is_nobody_there;
        }
    }

    /// The peers that are neither down nor have left.
    pub(crate) fn present(&self) -> impl Iterator<Item = NodeId> {
        self.iter().filter(|(_, peer)| !peer.state().is_gone()).map(|(id, _)| id)
    }

    /// The peers worth waiting for: those that are linked or lost their link less than `dead_after` ago.
    /// After that time a dead peer is down, and a peer that is still heard without a link has a lasting
    /// fault.
    pub(crate) fn expected_back(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let is_expected = move |peer: &Peer| {
            let is_gone = peer.is_down || peer.has_left || peer.is_nobody_there;
            let away = now.saturating_duration_since(peer.witnesses.link_lost_at);
            !is_gone && (peer.link_up || away < self.dead_after)
        };
        self.iter().filter(move |(_, peer)| is_expected(peer)).map(|(id, _)| id)
    }

    /// Whether a peer that shows signs of life has not yet acknowledged this position. It will catch up, by
    /// gossip if it has no link.
    pub(crate) fn has_laggards(&self, now: Instant, position: LogPosition) -> bool {
        let is_heard = |peer: &Peer| now.saturating_duration_since(peer.last_sign) < HEARD_WITHIN;
        self.peers.values().any(|peer| peer.counts && peer.acked < position && is_heard(peer))
    }

    /// Records that the peer has acknowledged this node's routes up to `position`, on a link or by gossip.
    /// `ours` is the current log position.
    pub(crate) fn on_ack(
        &mut self,
        id: NodeId,
        position: LogPosition,
        ours: LogPosition,
        events: &mut Vec<PeerEvent>,
    ) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.acked = peer.acked.max(position);
        if ours <= position {
            self.on_told(id, events);
        }
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.link_up && peer.ours_at_link_up <= position && !peer.has_ours {
            peer.has_ours = true;
            self.check_live(id, events);
        }
    }

    /// The peer has this node's whole table, or is being sent it because it asked.
    pub(crate) fn on_told(&mut self, id: NodeId, events: &mut Vec<PeerEvent>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if !peer.counts && !peer.is_down && !peer.has_left {
            peer.counts = true;
            events.push(PeerEvent::Counts { peer: id });
        }
    }

    /// Records the peer's digest of its own routes.
    pub(crate) fn on_claim(&mut self, id: NodeId, claim: Digest) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.claim.is_none_or(|known| known.position <= claim.position) {
            peer.claim = Some(claim);
        }
    }

    /// The peer's routes are applied here up to `position`.
    pub(crate) fn on_applied(&mut self, id: NodeId, position: LogPosition, events: &mut Vec<PeerEvent>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let is_whole = peer.claim.is_some_and(|claim| {
            claim.position.incarnation == peer.incarnation && claim.position <= position
        });
        if is_whole && !peer.have_theirs {
            peer.have_theirs = true;
            self.check_live(id, events);
        }
    }

    /// Whether a peer that may be running is not live, and some peer's state has changed within `dead_after`.
    pub(crate) fn is_converging(&self, now: Instant) -> bool {
        self.peers.values().any(|peer| peer.state() != PeerState::Live && !peer.has_ended())
            && self.peers.values().any(|peer| peer.time_in_state(now) < self.dead_after)
    }

    fn check_live(&mut self, id: NodeId, events: &mut Vec<PeerEvent>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.state() == PeerState::Live {
            (peer.was_live, peer.was_in_step) = (true, true);
            events.push(PeerEvent::Live { peer: id });
            self.on_told(id, events);
        }
    }

    /// Handles a goodbye from this incarnation of the peer.
    pub(crate) fn on_bye(&mut self, now: Instant, id: NodeId, incarnation: u64, events: &mut Vec<PeerEvent>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        // A sealed node ends like a killed one: it has handed nothing over, and has published no Will.
        if peer.incarnation == incarnation && !peer.has_left && self.sealed.get(&id) != Some(&incarnation) {
            (peer.has_left, peer.counts) = (true, false);
            peer.is_down_early = false;
            peer.gone_since = peer.gone_since.or(Some(now));
            events.push(PeerEvent::Left { peer: id });
        }
    }

    /// Sets the peers that will return with persistent sessions. A new node at such a peer's address does not
    /// replace it.
    pub(crate) fn set_returning(&mut self, returning: BTreeSet<NodeId>) {
        self.returning = returning;
    }

    /// Removes a peer that is gone when another node, or this one, uses its address, as after a reinstall. A
    /// peer with persistent sessions on disk stays, along with its spool, because it may return at another
    /// address.
    fn drop_replaced(&mut self, events: &mut Vec<PeerEvent>) {
        let in_use: BTreeSet<String> = self
            .peers
            .values()
            .filter(|peer| !peer.state().is_gone())
            .map(|peer| peer.address.clone())
            .chain([self.address.clone()])
            .collect();
        for peer in self.peers.values_mut() {
            // The failure of its successor must not make it a member again. Two nodes would then be missing instead of one.
            let is_taken =
                peer.is_address_taken || !peer.address.is_empty() && in_use.contains(&peer.address);
            peer.is_address_taken = peer.state().is_gone() && is_taken;
        }
        let replaced: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.is_address_taken)
            .filter(|(id, _)| !self.returning.contains(id))
            .map(|(id, _)| *id)
            .collect();
        for id in replaced {
            self.remove_gone(id);
            events.push(PeerEvent::Replaced { peer: id });
        }
    }

    /// Removes peers that have been gone for the autoclean period.
    fn drop_expired(&mut self, now: Instant, events: &mut Vec<PeerEvent>) {
        let Some(autoclean) = self.autoclean else { return };
        let is_over = |since: Instant| autoclean <= now.saturating_duration_since(since);
        let expired: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.gone_since.is_some_and(is_over))
            .map(|(id, _)| *id)
            .collect();
        for id in expired {
            self.remove_gone(id);
            events.push(PeerEvent::Expired { peer: id });
        }
    }

    /// Removes a silent peer and remembers the stale state that gossip will keep repeating.
    fn remove_gone(&mut self, id: NodeId) {
        let Some(peer) = self.peers.remove(&id) else { return };
        self.note_life(id, peer.lived(true));
        if self.gone.len() >= PEERS_MAX {
            self.gone.pop_first();
        }
        self.gone.insert(id, (peer.incarnation, peer.heartbeat));
    }

    fn note_life(&mut self, id: NodeId, lived: Option<Lived>) {
        let Some(lived) = lived else { return };
        if PEERS_MAX <= self.lived.len() && !self.lived.contains_key(&id) {
            let oldest =
                self.lived.iter().min_by_key(|(id, lived)| (lived.heard_at, **id)).map(|(id, _)| *id);
            oldest.map(|oldest| self.lived.remove(&oldest));
        }
        self.lived.insert(id, lived);
    }

    /// The peer's last earlier incarnation that was in sync with this node.
    pub(crate) fn earlier_life(&self, id: NodeId) -> Option<EarlierLife> {
        let (peer, lived) = (self.peers.get(&id)?, self.lived.get(&id)?);
        let absence = peer.known_since.saturating_duration_since(lived.heard_at);
        let life = EarlierLife { incarnation: lived.incarnation, absence, is_given_up: lived.is_given_up };
        Some(life).filter(|life| life.incarnation < peer.incarnation)
    }

    /// Records that an operator has forgotten a node. Returns true if the entry is new.
    pub(crate) fn forget(&mut self, floor: Floor, events: &mut Vec<PeerEvent>) -> bool {
        let (id, incarnation) = floor;
        if id == self.me || !self.forgotten.insert(floor) {
            return false;
        }
        if self.peers.get(&id).is_some_and(|peer| peer.incarnation <= incarnation)
            && let Some(peer) = self.peers.remove(&id)
        {
            self.note_life(id, peer.lived(true));
        }
        events.push(PeerEvent::Forgotten { peer: id, floor: incarnation });
        true
    }

    /// Takes the forgotten nodes of an earlier run, which has removed their state already.
    pub(crate) fn restore_forgotten(&mut self, floors: &[Floor]) {
        for floor in floors.iter().filter(|(id, _)| *id != self.me) {
            self.forgotten.insert(*floor);
        }
    }

    /// The membership as the roster follows it; `None` once the cluster has forgotten this incarnation. The table is empty
    /// then, but the next incarnation needs the addresses to rejoin.
    pub(crate) fn observed(&self, uptime: Duration) -> Option<Observed<'_>> {
        let listing = |peer: &Peer| Listing {
            incarnation: peer.incarnation,
            address: peer.address.clone(),
            has_left: peer.has_left,
        };
        (!self.is_over).then(|| Observed {
            peers: self.iter().map(|(id, peer)| (id, listing(peer))).collect(),
            own_address: &self.address,
            forgotten: &self.forgotten,
            facts: &self.facts,
            vote: self.own_vote(),
            is_autoclean_over: self.autoclean.is_some_and(|autoclean| autoclean <= uptime),
        })
    }

    pub(crate) fn facts(&self) -> &Facts {
        &self.facts
    }

    pub(crate) fn facts_version(&self) -> u64 {
        self.facts_version
    }

    /// Applies a change, which returns whether it has changed anything. Returns the same.
    pub(crate) fn change_facts(&mut self, change: impl FnOnce(&mut Facts) -> bool) -> bool {
        let is_changed = change(&mut self.facts);
        self.facts_version += u64::from(is_changed);
        is_changed
    }

    /// The nodes that have failed over and are absent. A fact from the other side of a partition says nothing about a peer
    /// with which this node is in sync.
    pub(crate) fn failed_over(&self) -> BTreeSet<NodeId> {
        let is_absent = |peer: &Peer| peer.state().is_gone() || !peer.link_up && !peer.was_in_step;
        let nodes = self.facts.failed_over().map(|(node, _)| node);
        nodes.filter(|node| *node != self.me && self.get(*node).is_none_or(is_absent)).collect()
    }

    /// Ends the failovers that this node has learnt of only after their owners had returned.
    fn note_returns(&mut self, now: Instant) {
        let has_returned = |(node, incarnation): (NodeId, u64)| {
            let peer = self.get(node)?;
            let responds = peer.state() == PeerState::Live
                && peer.responded_at.is_some_and(|at| now < at + HEARD_WITHIN);
            (responds || peer.was_in_step && incarnation < peer.incarnation)
                .then_some((node, peer.incarnation))
        };
        let returned: Vec<(NodeId, u64)> = self.facts.failed_over().filter_map(has_returned).collect();
        for (node, incarnation) in returned {
            self.change_facts(|facts| facts.note_return(node, incarnation));
        }
    }

    /// Removes all peers permanently, because the cluster has forgotten this incarnation.
    pub(crate) fn part(&mut self, events: &mut Vec<PeerEvent>) {
        self.is_over = true;
        let parted = std::mem::take(&mut self.peers);
        events.extend(parted.into_keys().map(|peer| PeerEvent::Parted { peer }));
    }

    /// The names used by more than one node, including this node's name `own`. Ignores peers that are gone.
    pub(crate) fn shared_names(&self, own: &str) -> BTreeSet<String> {
        let mut names = BTreeSet::from([own]);
        let here = self.peers.values().filter(|peer| !peer.state().is_gone() && !peer.name.is_empty());
        here.filter(|peer| !names.insert(&peer.name)).map(|peer| peer.name.clone()).collect()
    }

    /// The forgotten nodes.
    pub(crate) fn forgotten(&self) -> &Forgotten {
        &self.forgotten
    }

    /// Peers in a state.
    pub(crate) fn count(&self, state: PeerState) -> usize {
        self.peers.values().filter(|peer| peer.state() == state).count()
    }

    /// Whether there may be a partition: a peer is missing that did not say goodbye. From one side it cannot be told
    /// from a crash.
    pub(crate) fn is_partition_suspected(&self) -> bool {
        self.peers.values().any(Peer::is_missing)
    }

    /// Whether every peer that shows signs of life is in step with this node.
    pub(crate) fn all_synced(&self) -> bool {
        self.peers
            .values()
            .all(|peer| matches!(peer.state(), PeerState::Live | PeerState::Down | PeerState::Left))
    }

    /// Whether no peer's routes are still awaited.
    pub(crate) fn none_awaited(&self, now: Instant) -> bool {
        !self.peers.values().any(|peer| peer.is_awaited(now))
    }
}

#[cfg(test)]
mod tests;
