//! One peer, and the state that follows from what is known of it. Sans-io.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::disagreement::{Disagreement, Witnesses};
use super::{HEARD_WITHIN, PeerState};
use crate::cluster::node_id::NodeId;
use crate::cluster::routing::table::Digest;
use crate::log_position::LogPosition;

/// How long a node that starts waits for the routes of a peer that lives, and to which there is no link. By then only
/// gossip brings them.
const ROUTES_PATIENCE: Duration = Duration::from_secs(10);

/// Another process says to be a peer that is there. That is so for a moment when a node starts again very soon; after this time
/// two processes have one identity.
const TWIN_SURE: Duration = Duration::from_secs(2);
/// A process that lives is heard of more often.
const TWIN_HEARD_WITHIN: Duration = Duration::from_secs(5);

/// A process that says to be a later life of a peer, while the present one is there.
#[derive(Clone, Debug)]
pub(super) struct Twin {
    incarnation: u64,
    /// `host:port`; empty when only a link has told of it.
    address: String,
    heartbeat: u64,
    since: Instant,
    heard_at: Instant,
    /// Whether the log says so.
    pub(super) is_told: bool,
}

/// A life of a peer that is over.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lived {
    pub(super) incarnation: u64,
    pub(super) heard_at: Instant,
    /// The peer was removed, so nobody has waited for it to see deletions.
    pub(super) is_given_up: bool,
}

/// One peer.
#[derive(Clone, Debug)]
pub(in crate::cluster) struct Peer {
    pub(in crate::cluster) incarnation: u64,
    pub(in crate::cluster) name: String,
    /// `host:port`; empty until gossip tells it.
    pub(in crate::cluster) address: String,
    /// `host:port` of its HTTP interface; empty until gossip tells it.
    pub(in crate::cluster) http: String,
    /// Where MQTT clients reach it, if it says so.
    pub(in crate::cluster) clients: Option<String>,
    /// It is drained, and takes no more clients and sessions.
    pub(in crate::cluster) draining: bool,
    /// The last time that anything showed it alive.
    pub(in crate::cluster) last_sign: Instant,
    /// Since when this life of it is known.
    pub(super) known_since: Instant,
    /// Whether anything has shown this life alive. What others repeat of a peer does not.
    pub(super) was_heard: bool,
    /// Whether the control link that this node dialed is up.
    pub(in crate::cluster) link_up: bool,
    /// Why the last attempt to link failed.
    pub(in crate::cluster) link_error: Option<String>,
    /// No process listened where it was, when it was dialed last.
    pub(super) is_nobody_there: bool,
    /// What the peer says of its own routes.
    pub(in crate::cluster) claim: Option<Digest>,
    /// What the peer says it has of the routes of others.
    pub(in crate::cluster) have: BTreeMap<NodeId, LogPosition>,
    /// Its own position and those of nodes that are there, as one number.
    pub(in crate::cluster) summary: Option<u64>,
    /// What the peer has acknowledged of this node's routes.
    pub(in crate::cluster) acked: LogPosition,
    pub(super) heartbeat: u64,
    /// Where this node's log stood when the present link came up.
    pub(super) ours_at_link_up: LogPosition,
    /// Whether it acknowledged that much on the present link.
    pub(super) has_ours: bool,
    /// Whether its whole table, as of the start of the present link, was applied here.
    pub(super) have_theirs: bool,
    pub(super) was_live: bool,
    /// Whether this life was live at any time.
    pub(super) was_in_step: bool,
    /// Whether SUBACKs wait for it. Not the same as live: when only one of two directions works, a peer can
    /// have the routes and send messages here although this node cannot link to it.
    pub(super) counts: bool,
    pub(super) is_down: bool,
    pub(super) has_left: bool,
    /// Since when it is down or left.
    pub(super) gone_since: Option<Instant>,
    pub(super) witnesses: Witnesses,
    /// What gossip and link have disagreed about for long.
    pub(in crate::cluster) disagreement: Option<Disagreement>,
    /// The state at the last tick, and since when.
    pub(super) seen_state: (PeerState, Instant),
    pub(super) twin: Option<Twin>,
}

impl Peer {
    pub(super) fn new(incarnation: u64, now: Instant) -> Self {
        Self {
            incarnation,
            name: String::new(),
            address: String::new(),
            http: String::new(),
            clients: None,
            draining: false,
            last_sign: now,
            known_since: now,
            was_heard: false,
            link_up: false,
            link_error: None,
            is_nobody_there: false,
            claim: None,
            have: BTreeMap::new(),
            summary: None,
            acked: LogPosition::NONE,
            heartbeat: 0,
            ours_at_link_up: LogPosition::NONE,
            has_ours: false,
            have_theirs: false,
            was_live: false,
            was_in_step: false,
            counts: false,
            is_down: false,
            has_left: false,
            gone_since: None,
            witnesses: Witnesses::new(now),
            disagreement: None,
            seen_state: (PeerState::Joining, now),
            twin: None,
        }
    }

    pub(in crate::cluster) fn state(&self) -> PeerState {
        let is_live = self.link_up && self.has_ours && self.have_theirs;
        match () {
            () if self.has_left => PeerState::Left,
            () if self.is_down => PeerState::Down,
            () if is_live => PeerState::Live,
            () if self.was_live || self.link_error.is_some() => PeerState::Suspect,
            () => PeerState::Joining,
        }
    }

    /// How long it has been in its state, to within a gossip round.
    pub(in crate::cluster) fn time_in_state(&self, now: Instant) -> Duration {
        let (state, since) = self.seen_state;
        if state == self.state() { now.saturating_duration_since(since) } else { Duration::ZERO }
    }

    /// Whether it may be on the other side of a partition: silent, or without a link. A crash looks the same.
    pub(in crate::cluster) fn is_missing(&self) -> bool {
        matches!(self.state(), PeerState::Suspect | PeerState::Down)
    }

    /// Whether it lives and its routes are still on their way, for as long as it is worth while to wait for them.
    pub(super) fn is_awaited(&self, now: Instant) -> bool {
        let is_there = self.was_heard && !(self.is_nobody_there || self.is_down || self.has_left);
        let is_new = now.saturating_duration_since(self.known_since) < ROUTES_PATIENCE;
        let is_half_synced = self.link_up && self.state() == PeerState::Joining;
        is_half_synced || (is_there && is_new && !self.have_theirs)
    }

    /// Whether a later life that is heard of takes the place of this one. Not as long as this one is there: then another process
    /// has its identity, such as a copy of its data directory. Nor when only an echo of that other one is heard. `gossip` has its
    /// address and heartbeat; without them it is here itself.
    pub(super) fn gives_way(&mut self, now: Instant, incarnation: u64, gossip: Option<(&str, u64)>) -> bool {
        let is_gone = self.is_down || self.has_left;
        let is_heard = !is_gone && now.saturating_duration_since(self.last_sign) < HEARD_WITHIN;
        let known = self.twin.take().filter(|twin| twin.incarnation == incarnation);
        let is_sign = match (gossip, &known) {
            (None, _) => true,
            (Some((_, heartbeat)), Some(twin)) => twin.heartbeat < heartbeat,
            (Some(_), None) => !is_heard,
        };
        let is_sure =
            known.as_ref().is_some_and(|twin| TWIN_SURE <= now.saturating_duration_since(twin.since));
        let stays = is_heard && (self.link_up || is_sure);
        if is_sign && !stays {
            return true;
        }
        let mut twin = known.unwrap_or_else(|| Twin {
            incarnation,
            address: String::new(),
            heartbeat: 0,
            since: now,
            heard_at: now,
            is_told: false,
        });
        if let Some((address, heartbeat)) = gossip {
            address.clone_into(&mut twin.address);
            twin.heartbeat = heartbeat;
        }
        if is_sign {
            twin.heard_at = now;
        }
        self.twin = Some(twin);
        false
    }

    /// The address of another process with this peer's identity, if there has been one for a while; perhaps empty.
    pub(in crate::cluster) fn twin_address(&self, now: Instant) -> Option<&str> {
        let twin = self.twin.as_ref()?;
        let is_sure = TWIN_SURE <= twin.heard_at.saturating_duration_since(twin.since);
        let is_there = now.saturating_duration_since(twin.heard_at) < TWIN_HEARD_WITHIN;
        (is_sure && is_there).then_some(&twin.address)
    }

    /// What is to be remembered of this life once it is over; nothing of one that was never in step.
    pub(super) fn lived(&self, is_given_up: bool) -> Option<Lived> {
        let lived = Lived { incarnation: self.incarnation, heard_at: self.last_sign, is_given_up };
        self.was_in_step.then_some(lived)
    }

    pub(super) fn restart(&mut self, incarnation: u64, now: Instant) {
        self.incarnation = incarnation;
        (self.twin, self.was_in_step) = (None, false);
        (self.last_sign, self.known_since, self.was_heard) = (now, now, false);
        self.heartbeat = 0;
        // Gossip says it again, and then it is dialed there.
        self.address.clear();
        self.draining = false;
        self.link_up = false;
        self.link_error = None;
        self.is_nobody_there = false;
        self.claim = None;
        self.have.clear();
        self.summary = None;
        self.acked = LogPosition::NONE;
        (self.has_ours, self.have_theirs, self.was_live) = (false, false, false);
        (self.counts, self.is_down, self.has_left, self.gone_since) = (false, false, false, None);
        (self.witnesses, self.disagreement) = (Witnesses::new(now), None);
    }
}
