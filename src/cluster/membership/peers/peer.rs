//! The observations about one peer, and the state derived from them. Sans-io.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;

use super::crashes::CrashReport;
use super::disagreement::{Disagreement, Witnesses};
use super::{HEARD_WITHIN, PeerState};
use crate::node_id::NodeId;
use crate::routing::table::Digest;

/// Time that a starting node waits for its first link to a peer. The wait for the routes of a running peer has no limit.
const LINK_PATIENCE: Duration = Duration::from_secs(10);

/// Overlap after which two incarnations of a peer count as two processes with one id. A quick restart causes
/// a shorter overlap.
const TWIN_SURE: Duration = Duration::from_secs(2);
/// A running process is heard from more often than this.
const TWIN_HEARD_WITHIN: Duration = Duration::from_secs(5);

/// A process that claims to be a later incarnation of a peer that is still running.
#[derive(Clone, Debug)]
pub(super) struct Twin {
    incarnation: u64,
    /// `host:port`; empty if the process is known only from a link.
    address: String,
    heartbeat: u64,
    since: Instant,
    heard_at: Instant,
    /// Whether the duplicate has been logged.
    pub(super) is_told: bool,
}

/// An ended incarnation of a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lived {
    pub(super) incarnation: u64,
    pub(super) heard_at: Instant,
    /// The peer was removed, so tombstones were not kept for it.
    pub(super) is_given_up: bool,
}

/// One peer.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) incarnation: u64,
    pub(crate) name: String,
    /// `host:port`; empty until gossip tells it.
    pub(crate) address: String,
    /// `host:port` of its HTTP interface; empty until gossip tells it.
    pub(crate) http: String,
    /// The peer's address for MQTT clients, if advertised.
    pub(crate) clients: Option<String>,
    /// The peer is draining and accepts no more clients or sessions.
    pub(crate) draining: bool,
    /// The last time that anything showed it alive.
    pub(crate) last_sign: Instant,
    /// The last time at which it responded to a heartbeat, which shows that both directions work.
    pub(crate) responded_at: Option<Instant>,
    /// The time at which this incarnation became known.
    pub(super) known_since: Instant,
    /// The time of its first handshake, in either direction. A peer that starts can gossip for 30 s before it opens its port.
    pub(super) first_hello_at: Option<Instant>,
    /// Whether this incarnation has shown a sign of life. Stale gossip does not count.
    pub(super) was_heard: bool,
    /// Whether the last control connection that this node dialed went through a third node.
    pub(crate) is_tunnelled: bool,
    /// Whether the control link that this node dialed is up.
    pub(crate) link_up: bool,
    /// Why the last attempt to link failed.
    pub(crate) link_error: Option<String>,
    /// Whether the last dial found no process listening at the peer's address.
    pub(super) is_nobody_there: bool,
    /// The last sign of life before dials began to find nobody.
    pub(super) sign_before_refusal: Instant,
    /// The peer's digest of its own routes.
    pub(crate) claim: Option<Digest>,
    /// The peer's reported positions in other nodes' route logs. Copies of the peer share them.
    pub(crate) have: Arc<BTreeMap<NodeId, LogPosition>>,
    /// The peer's hash of its own route log position and those of its present peers.
    pub(crate) summary: Option<u64>,
    /// The position in this node's route log that the peer has acknowledged.
    pub(crate) acked: LogPosition,
    pub(super) heartbeat: u64,
    /// The position of this node's route log when the current link came up.
    pub(super) ours_at_link_up: LogPosition,
    /// Whether the peer has acknowledged that position on the current link.
    pub(super) has_ours: bool,
    /// Whether its whole table, as of the start of the present link, was applied here.
    pub(super) have_theirs: bool,
    pub(super) was_live: bool,
    /// Whether this incarnation was ever live.
    pub(super) was_in_step: bool,
    /// Whether SUBACKs wait for it. Not the same as live: when only one of two directions works, a peer can
    /// have the routes and send messages here although this node cannot link to it.
    pub(super) counts: bool,
    pub(super) is_down: bool,
    /// Whether it is down because it looks crashed, and has not been silent for `dead_after` yet.
    pub(crate) is_down_early: bool,
    /// The peers that look crashed to it; `None` unless it has `cluster.fast_failover`.
    pub(super) crash_report: Option<CrashReport>,
    pub(super) has_left: bool,
    /// Whether the peer is gone and another node answers at its address, as after a replaced disk.
    pub(crate) is_address_taken: bool,
    /// Whether it has joined a serving node and never responded, so that it cannot take that node's majority away.
    pub(super) is_newcomer: bool,
    /// Whether it has not responded since a later node with its name or address appeared.
    pub(super) has_successor: bool,
    /// The time at which the peer went down or left.
    pub(crate) gone_since: Option<Instant>,
    pub(super) witnesses: Witnesses,
    /// A lasting disagreement between gossip and the link, if any.
    pub(crate) disagreement: Option<Disagreement>,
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
            responded_at: None,
            known_since: now,
            first_hello_at: None,
            is_tunnelled: false,
            was_heard: false,
            link_up: false,
            link_error: None,
            is_nobody_there: false,
            sign_before_refusal: now,
            claim: None,
            have: Arc::default(),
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
            is_down_early: false,
            crash_report: None,
            has_left: false,
            is_address_taken: false,
            is_newcomer: false,
            has_successor: false,
            gone_since: None,
            witnesses: Witnesses::new(now),
            disagreement: None,
            seen_state: (PeerState::Joining, now),
            twin: None,
        }
    }

    pub(crate) fn state(&self) -> PeerState {
        let is_live = self.link_up && self.has_ours && self.have_theirs;
        match () {
            () if self.has_left => PeerState::Left,
            () if self.is_down => PeerState::Down,
            () if is_live => PeerState::Live,
            () if self.was_live || self.link_error.is_some() => PeerState::Suspect,
            () => PeerState::Joining,
        }
    }

    /// Time in the current state, accurate to a gossip round.
    pub(crate) fn time_in_state(&self, now: Instant) -> Duration {
        let (state, since) = self.seen_state;
        if state == self.state() { now.saturating_duration_since(since) } else { Duration::ZERO }
    }

    /// Whether it may be on the other side of a partition: silent, or without a link. A crash looks the same.
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self.state(), PeerState::Suspect | PeerState::Down) && !self.is_address_taken
    }

    /// Whether its process is known to have ended: it has said goodbye, or nothing listens at its address.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_left || self.is_nobody_there && !self.link_up
    }

    /// Whether it has responded to a heartbeat after this time, and is not gone.
    pub(super) fn has_responded_after(&self, since: Instant) -> bool {
        !self.state().is_gone() && Some(since) < self.responded_at
    }

    /// Whether its last sign of life is at least this old.
    pub(super) fn is_silent_for(&self, now: Instant, time: Duration) -> bool {
        time <= now.saturating_duration_since(self.last_sign)
    }

    /// Whether it has shown a sign of life within this time, on a link or by gossip.
    pub(crate) fn is_heard_within(&self, now: Instant, time: Duration) -> bool {
        self.was_heard && !self.state().is_gone() && !self.is_silent_for(now, time)
    }

    /// Whether its clients may be publishing. A starting node has no clients until it has this node's routes.
    pub(crate) fn may_have_publishers(&self) -> bool {
        (!self.state().is_gone() || self.is_down_early) && (self.counts || self.was_in_step)
    }

    /// Whether the peer is alive, and has been without a direct link for a long time.
    pub(crate) fn lacks_direct_link(&self) -> bool {
        self.disagreement == Some(Disagreement::NoLink)
    }

    /// Whether this incarnation has shown signs of life for at least this long.
    pub(crate) fn has_run_for(&self, time: Duration) -> bool {
        self.known_since + time <= self.last_sign
    }

    /// Whether the peer is running and this node lacks its routes.
    pub(crate) fn owes_routes(&self) -> bool {
        // A firewall that rejects dials looks like an ended process, but the heartbeat goes on.
        let runs = !self.has_ended() || self.sign_before_refusal < self.last_sign;
        self.was_heard && runs && !self.state().is_gone() && !self.have_theirs
    }

    /// Whether a starting node waits for the peer: for its routes, or for a first link to it.
    pub(crate) fn is_awaited(&self, now: Instant) -> bool {
        // One mention in gossip does not show whether a peer runs. The dial or the next heartbeat will.
        let may_run = (self.was_heard || !self.address.is_empty()) && !self.is_down && !self.has_ended();
        let is_new =
            now.saturating_duration_since(self.first_hello_at.unwrap_or(self.known_since)) < LINK_PATIENCE;
        let is_half_synced = self.link_up && self.state() == PeerState::Joining;
        self.owes_routes() || is_half_synced || (may_run && is_new && !self.was_in_step)
    }

    /// Whether a later incarnation replaces this one. It does not while this one is running, which means that
    /// another process has the same id, for example from a copied data directory. Stale gossip about that
    /// process does not replace it either. `gossip` has the later incarnation's address and heartbeat; `None`
    /// means direct contact.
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
    pub(crate) fn twin_address(&self, now: Instant) -> Option<&str> {
        let twin = self.twin.as_ref()?;
        let is_sure = TWIN_SURE <= twin.heard_at.saturating_duration_since(twin.since);
        let is_there = now.saturating_duration_since(twin.heard_at) < TWIN_HEARD_WITHIN;
        (is_sure && is_there).then_some(&twin.address)
    }

    /// The record to keep once this incarnation has ended; `None` if it was never in sync.
    pub(super) fn lived(&self, is_given_up: bool) -> Option<Lived> {
        let lived = Lived { incarnation: self.incarnation, heard_at: self.last_sign, is_given_up };
        self.was_in_step.then_some(lived)
    }

    pub(super) fn set_down(&mut self, now: Instant) {
        self.is_down = true;
        self.was_live = false;
        self.link_up = false;
        self.gone_since = Some(now);
    }

    pub(super) fn restart(&mut self, incarnation: u64, now: Instant) {
        self.incarnation = incarnation;
        (self.twin, self.was_in_step) = (None, false);
        (self.last_sign, self.known_since, self.was_heard) = (now, now, false);
        (self.heartbeat, self.responded_at) = (0, None);
        self.first_hello_at = None;
        self.is_tunnelled = false;
        self.is_down_early = false;
        self.crash_report = None;
        // Gossip supplies the address again, which triggers a dial.
        self.address.clear();
        self.draining = false;
        self.link_up = false;
        self.link_error = None;
        self.is_nobody_there = false;
        self.claim = None;
        self.have = Arc::default();
        self.summary = None;
        self.acked = LogPosition::NONE;
        (self.has_ours, self.have_theirs, self.was_live) = (false, false, false);
        (self.counts, self.is_down, self.has_left, self.gone_since) = (false, false, false, None);
        (self.witnesses, self.disagreement) = (Witnesses::new(now), None);
    }
}
