//! Anti-entropy for routes: compares the positions that peers report for each owner's log with the table, and
//! decides what to pull from which peer. Sans-io.
//!
//! Pushes carry changes in normal operation; anti-entropy repairs what they lose. It acts only on a lasting
//! lag, asks the owner if linked and otherwise the most advanced peer, and keeps at most one pull in flight
//! per owner.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;

use super::snapshot::SNAPSHOT_KEYS_MAX;
use super::table::{Digest, Routes};
use crate::node_id::NodeId;

/// A sender is silent while it collects a snapshot, and gets this much more time for every [`COLLECTED_ROUTES`].
/// Asking again earlier would only double the work.
const COLLECTING_TIME: Duration = Duration::from_millis(50);
const COLLECTED_ROUTES: u64 = 100_000;

/// The timing of anti-entropy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Time that a lag must last without progress before a pull, which gives pushes a chance to arrive.
    pub lag_grace: Duration,
    /// Timeout for a pull without progress.
    pub pull_timeout: Duration,
    /// Pause before a peer that failed is asked again; doubles with each failure.
    pub retry_min: Duration,
    /// The longest such pause.
    pub retry_max: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            lag_grace: Duration::from_millis(200),
            pull_timeout: Duration::from_secs(2),
            retry_min: Duration::from_millis(200),
            retry_max: Duration::from_secs(5),
        }
    }
}

/// An action for the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a `Pull` frame to this peer.
    Pull {
        /// The linked peer to ask.
        from: NodeId,
        /// The owner of the log.
        owner: NodeId,
        /// This table's position. `None` means that the contents differ from the owner's digest at the same
        /// position, which is a bug: raise an alarm, count it and request a snapshot.
        since: Option<LogPosition>,
    },
}

/// One peer's reported digest and positions.
#[derive(Debug, Default)]
struct Peer {
    linked: bool,
    own: Option<Digest>,
    have: BTreeMap<NodeId, LogPosition>,
}

/// The pull state for an owner whose log is ahead of this table.
#[derive(Debug)]
struct Lag {
    /// The table's position at the last check.
    seen: LogPosition,
    /// The time of the last progress. `None` if the last pull made progress, so the next follows immediately.
    stuck_since: Option<Instant>,
    /// The last time at which anything of the owner's log arrived.
    progress_at: Option<Instant>,
    /// Whether the owner has reported that its link does not deliver.
    avoids_owner: bool,
    pull: Option<Pull>,
    failures: BTreeMap<NodeId, Failures>,
    /// When to look again if nothing happens before.
    wake: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Pull {
    from: NodeId,
    deadline: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last: Instant,
}

/// The state of anti-entropy of one node.
#[derive(Debug)]
pub struct AntiEntropy {
    me: NodeId,
    settings: Settings,
    peers: BTreeMap<NodeId, Peer>,
    /// The furthest position in each owner's log that one of `peers` reports.
    furthest: BTreeMap<NodeId, LogPosition>,
    lags: BTreeMap<NodeId, Lag>,
    /// The time of the latest input that has not been evaluated yet.
    changed: Option<Instant>,
}

impl AntiEntropy {
    /// Nothing is known of any peer.
    #[must_use]
    pub fn new(me: NodeId, settings: Settings) -> Self {
        Self {
            me,
            settings,
            peers: BTreeMap::new(),
            furthest: BTreeMap::new(),
            lags: BTreeMap::new(),
            changed: None,
        }
    }

    /// Frames can, or can no longer, be exchanged with a peer.
    pub fn on_link(&mut self, now: Instant, peer: NodeId, up: bool) {
        self.peers.entry(peer).or_default().linked = up;
        // A new link resets the backoff, so repair starts promptly after a partition heals.
        for lag in self.lags.values_mut() {
            lag.failures.remove(&peer);
        }
        self.changed = Some(now);
    }

    /// The digest of a peer's own routes, from the peer itself. An older one than known is ignored.
    pub fn on_digest(&mut self, now: Instant, peer: NodeId, own: Digest) {
        let known = &mut self.peers.entry(peer).or_default().own;
        if known.is_none_or(|known| known.position <= own.position) {
            *known = Some(own);
            self.changed = Some(now);
        }
    }

    /// Replaces a peer's reported positions in other owners' logs.
    pub fn on_claims(&mut self, now: Instant, peer: NodeId, have: &[(NodeId, LogPosition)]) {
        let known = &mut self.peers.entry(peer).or_default().have;
        if !known.iter().map(|(owner, position)| (*owner, *position)).eq(have.iter().copied()) {
            let before = std::mem::replace(known, have.iter().copied().collect());
            if before.iter().all(|(owner, position)| Some(position) <= known.get(owner)) {
                known.iter().for_each(|(owner, position)| raise(&mut self.furthest, *owner, *position));
            } else {
                self.find_furthest();
            }
        }
        self.changed = Some(now);
    }

    /// Adds a single position for a peer, inferred from a delta that left a gap.
    pub fn on_claim(&mut self, now: Instant, peer: NodeId, owner: NodeId, position: LogPosition) {
        raise(&mut self.peers.entry(peer).or_default().have, owner, position);
        raise(&mut self.furthest, owner, position);
        self.changed = Some(now);
    }

    /// Handles an owner's report that its routes do not get here directly, and that `relay` has them up to `position`.
    /// The lag is pulled at once, and from the owner only if other peers fail too.
    pub(crate) fn on_detour(&mut self, now: Instant, relay: NodeId, owner: NodeId, position: LogPosition) {
        self.on_claim(now, relay, owner, position);
        let lag = self.lags.entry(owner).or_insert_with(|| Lag::new(now, LogPosition::NONE));
        // Routes that are still arriving, as the parts of a large snapshot do, need no second source.
        if lag.progress_at.is_none_or(|at| at + self.settings.lag_grace <= now) {
            lag.pull.take_if(|pull| pull.from == owner);
            lag.stuck_since = None;
        }
        lag.avoids_owner = true;
    }

    /// Discards the reported positions of a peer that has left the membership.
    pub fn on_gone(&mut self, now: Instant, peer: NodeId) {
        self.peers.remove(&peer);
        self.find_furthest();
        self.changed = Some(now);
    }

    /// The table took something of an owner's log, or a chunk of a snapshot arrived.
    pub fn on_progress(&mut self, now: Instant, owner: NodeId) {
        let timeout = self.settings.pull_timeout;
        if let Some(lag) = self.lags.get_mut(&owner) {
            lag.progress_at = Some(now);
            match &mut lag.pull {
                Some(pull) => pull.deadline = now + timeout,
                // Data is arriving by push; a pull would duplicate it.
                None => lag.stuck_since = lag.stuck_since.map(|_| now),
            }
            self.changed = Some(now);
        }
    }

    /// A peer refused a pull, or its answer was of no use.
    pub fn on_refused(&mut self, now: Instant, from: NodeId, owner: NodeId) {
        if from != owner
            && let Some(peer) = self.peers.get_mut(&from)
        {
            peer.have.remove(&owner);
            self.find_furthest();
        }
        if let Some(lag) = self.lags.get_mut(&owner)
            && lag.pull.is_some_and(|pull| pull.from == from)
        {
            lag.fail(now, from);
        }
        self.changed = Some(now);
    }

    /// When [`AntiEntropy::on_timeout`] is to be called; after any other input this may have come nearer.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        let wakes = self.lags.values().filter_map(|lag| lag.wake);
        wakes.chain(self.changed).min()
    }

    /// Compares and decides. Cheap when nothing lags, so it may be called more often than asked for.
    pub fn on_timeout(&mut self, now: Instant, routes: &Routes, actions: &mut Vec<Action>) {
        self.changed = None;
        let claimed = self.furthest.keys();
        let owners: BTreeSet<NodeId> =
            claimed.chain(self.peers.keys()).chain(self.lags.keys()).copied().collect();
        for owner in owners {
            if owner != self.me {
                actions.extend(self.look_at(now, owner, routes));
            }
        }
    }

    /// Number of an owner's changes that the table lacks; at least 1 if a whole incarnation is missing.
    #[must_use]
    pub fn lag(&self, owner: NodeId, routes: &Routes) -> u64 {
        let have = routes.position(owner).unwrap_or(LogPosition::NONE);
        let target = self.target(owner);
        if target <= have {
            0
        } else if target.incarnation == have.incarnation {
            target.seq - have.seq
        } else {
            target.seq.max(1)
        }
    }

    /// Number of stored entries, for leak tests.
    #[cfg(test)]
    pub(crate) fn held(&self) -> usize {
        self.lags.len() + self.peers.values().map(|peer| peer.have.len() + 1).sum::<usize>()
    }

    /// The furthest position of an owner's log that anyone claims to have.
    fn target(&self, owner: NodeId) -> LogPosition {
        let own = self.peers.get(&owner).and_then(|peer| peer.own).map(|digest| digest.position);
        self.furthest.get(&owner).copied().max(own).unwrap_or(LogPosition::NONE)
    }

    /// Computes the furthest positions anew, after a report has been taken back.
    fn find_furthest(&mut self) {
        self.furthest.clear();
        for (owner, position) in self.peers.values().flat_map(|peer| &peer.have) {
            raise(&mut self.furthest, *owner, *position);
        }
    }

    fn look_at(&mut self, now: Instant, owner: NodeId, routes: &Routes) -> Option<Action> {
        let have = routes.position(owner).unwrap_or(LogPosition::NONE);
        let own = self.peers.get(&owner).and_then(|peer| peer.own);
        let is_wrong = own.is_some_and(|own| own.position == have && routes.digest(owner) != Some(own));
        let is_behind = have < self.target(owner);
        if routes.is_forgotten(owner) || !(is_behind || is_wrong) {
            self.lags.remove(&owner);
            return None;
        }

        let missing = own.map_or(0, |own| own.count).min(self.lag(owner, routes)).min(SNAPSHOT_KEYS_MAX);
        let collecting = COLLECTING_TIME * (missing / COLLECTED_ROUTES) as u32;
        let lag = self.lags.entry(owner).or_insert_with(|| Lag::new(now, have));
        lag.note_progress(now, have);
        if let Some(pull) = lag.pull {
            let linked = self.peers.get(&pull.from).is_some_and(|peer| peer.linked);
            if linked && now < pull.deadline {
                lag.wake = Some(pull.deadline);
                return None;
            }
            lag.fail(now, pull.from);
        }
        lag.wake = None;

        let grace = if is_wrong { Duration::ZERO } else { self.settings.lag_grace + collecting };
        if let Some(start) = lag.stuck_since.map(|since| since + grace).filter(|&start| now < start) {
            lag.wake = Some(start);
            return None;
        }
        let (from, failures) = choose(&self.peers, lag, owner, have, is_wrong)?;
        if let Some(start) =
            failures.map(|failures| self.settings.retry_at(failures)).filter(|&start| now < start)
        {
            lag.wake = Some(start);
            return None;
        }
        let deadline = now + self.settings.pull_timeout + collecting;
        lag.pull = Some(Pull { from, deadline });
        lag.wake = Some(deadline);
        Some(Action::Pull { from, owner, since: (!is_wrong).then_some(have) })
    }
}

fn raise(positions: &mut BTreeMap<NodeId, LogPosition>, owner: NodeId, position: LogPosition) {
    let known = positions.entry(owner).or_insert(position);
    *known = position.max(*known);
}

/// Chooses the linked peer to ask: fewest failures first, then the owner, then the most advanced.
fn choose(
    peers: &BTreeMap<NodeId, Peer>,
    lag: &Lag,
    owner: NodeId,
    have: LogPosition,
    owner_only: bool,
) -> Option<(NodeId, Option<Failures>)> {
    let candidates = peers.iter().filter(|(_, peer)| peer.linked).filter_map(|(&id, peer)| {
        if id == owner {
            // The owner has everything that anybody claims to have of it.
            return Some((id, LogPosition { incarnation: u64::MAX, seq: u64::MAX }));
        }
        let claimed = *peer.have.get(&owner)?;
        (!owner_only && have < claimed).then_some((id, claimed))
    });
    let (id, _) = candidates.min_by_key(|&(id, claimed)| {
        let failures = lag.failures.get(&id).map_or(0, |failures| failures.count);
        (failures, lag.avoids_owner && id == owner, Reverse(claimed), id)
    })?;
    Some((id, lag.failures.get(&id).copied()))
}

impl Lag {
    fn new(now: Instant, have: LogPosition) -> Self {
        Self {
            seen: have,
            stuck_since: Some(now),
            progress_at: None,
            avoids_owner: false,
            pull: None,
            failures: BTreeMap::new(),
            wake: None,
        }
    }

    fn note_progress(&mut self, now: Instant, have: LogPosition) {
        if self.seen == have {
            return;
        }
        self.seen = have;
        self.failures.clear();
        // Any progress makes the pull for the older position obsolete.
        let was_pulled = self.pull.take().is_some();
        self.stuck_since = (!was_pulled && !self.avoids_owner).then_some(now);
    }

    fn fail(&mut self, now: Instant, from: NodeId) {
        self.pull = None;
        let failures = self.failures.entry(from).or_insert(Failures { count: 0, last: now });
        *failures = Failures { count: failures.count.saturating_add(1), last: now };
    }
}

impl Settings {
    fn retry_at(&self, failures: Failures) -> Instant {
        let doublings = failures.count.saturating_sub(1).min(16);
        failures.last + self.retry_min.saturating_mul(1 << doublings).min(self.retry_max)
    }
}
