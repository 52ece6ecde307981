//! The owner's side: the choice of standbys, the batches on their way to each, and the watermark for
//! acknowledgements.

mod shortfall;
mod solitude;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::Serialize;
use utoipa::ToSchema;

use self::shortfall::Shortfall;
use self::solitude::Solitude;
use super::frame::{DiskReport, Piece, Progress, Shortage, StandbyFrame, WANTED_MAX};
use super::location::Location;
use crate::hash::ring_position;
use crate::node_id::NodeId;

/// Time for which a node is not asked again after it had no memory for the replica.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);
/// Time for which other nodes are preferred to one that stayed silent.
const SILENT_PAUSE: Duration = Duration::from_secs(10);
/// Longest time for which the last full replica is spared from a new stream, which would empty it.
const SPARED_TIME: Duration = Duration::from_secs(30);
/// Time for which other nodes are preferred to one that had no room for a queue.
const CRAMPED_PAUSE: Duration = Duration::from_secs(600);
/// Unconfirmed bytes up to which a fill goes on.
const FILL_WINDOW_BYTES: usize = 1 << 20;
/// A silent standby is given up at this fraction of [`Patience::bytes_max`], because publishers do not wait for it.
const SILENT_LAG_DIVISOR: usize = 4;

/// The limits of the streams. Times are counted in ticks, so that a pause of this node is not held against others.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    /// Ticks without progress after which another node's confirmations count in place of a standby's.
    pub(super) silent_ticks: u32,
    /// Ticks without progress after which the standby is replaced.
    pub(super) lost_ticks: u32,
    /// Unconfirmed bytes, beside the oldest batch, at which the standby is filled anew.
    pub(super) bytes_max: usize,
}

/// The replicas of this node's sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct CopiesStatus {
    /// `sessions.copies`.
    pub wanted: usize,
    /// The nodes that have everything acknowledged, this one included.
    pub present: usize,
    /// This node's sessions, clean ones included.
    pub sessions: i64,
    /// This node's delayed messages.
    pub delayed: i64,
    /// Unresponsive nodes whose sessions this node keeps for a failover. It may have their last replica.
    pub adopting: usize,
    /// The standbys.
    pub standbys: Vec<StandbyStatus>,
}

impl CopiesStatus {
    /// Whether any session on this node, its own or another's, lacks a copy.
    #[must_use]
    pub fn is_below(&self) -> bool {
        self.present < self.wanted || 0 < self.adopting
    }
}

/// One standby, as its owner sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct StandbyStatus {
    /// The standby's id.
    pub id: NodeId,
    /// `full`, `filling`, `partial` if it had no room for some queues, or `behind` if acknowledgements have gone on without it.
    pub state: &'static str,
    /// Bytes of the log that it has not confirmed.
    pub lag_bytes: usize,
}

/// The steps that the log must take after a change, in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Settled {
    /// A replica may come to lack something acknowledged.
    pub(super) is_uncovered: bool,
    /// Every standby has everything acknowledged again.
    pub(super) is_covered: bool,
    /// Acknowledgements need not wait for batches up to this one, if it is new.
    pub(super) released: Option<u64>,
}

/// All standbys of this node.
#[derive(Debug)]
pub(super) struct Streams {
    me: NodeId,
    life: u64,
    copies: usize,
    patience: Patience,
    streams: BTreeMap<NodeId, Stream>,
    last_stream: u64,
    last_batch: u64,
    released: u64,
    /// The last batch that any peer has confirmed.
    confirmed: u64,
    solitude: Solitude,
    /// The latest sign of life from any peer, as of the last tick.
    last_sign: Option<Instant>,
    pub(super) shortfall: Shortfall,
    is_covered: bool,
    /// A standby has been removed or has fallen silent since the last release.
    has_lost: bool,
    /// A replica has come to lack queued messages since the last [`Streams::settle`].
    has_gaps: bool,
    /// Every node that should be a standby is a full one.
    is_complete: bool,
    /// This node is leaving, so nothing is acknowledged without its standbys.
    is_final: bool,
    needs_fill: bool,
    /// The sessions whose queues the next supply must repeat.
    unsupplied: BTreeSet<u64>,
    /// The last batch of the latest supply; the maximum until it ends.
    supplied_through: u64,
    cramped: BTreeMap<NodeId, Instant>,
    refused: BTreeMap<NodeId, Instant>,
    shunned: BTreeMap<NodeId, Instant>,
    /// The standbys that were given up with a full replica, until a successor is full. If this node is the slow one, each
    /// standby seems silent in turn, and going back to the first would destroy the only replica.
    spared: BTreeMap<NodeId, Instant>,
    retiring: BTreeSet<(NodeId, u64)>,
    locations: BTreeMap<NodeId, Location>,
}

/// The log on its way to one standby.
#[derive(Debug, Default)]
struct Stream {
    id: u64,
    /// The standby's incarnation.
    life: u64,
    unconfirmed: VecDeque<Batch>,
    bytes: usize,
    /// The last batch that was added, and the last that was confirmed.
    last: u64,
    confirmed: u64,
    /// The next piece for the current connection: the index of its batch, and its offset.
    next: (usize, usize),
    /// The furthest piece that any connection has taken: the number of its batch, and its offset.
    furthest: (u64, usize),
    is_full: bool,
    /// The standby has dropped messages for lack of room.
    is_cut: bool,
    idle_ticks: u32,
    is_silent: bool,
    /// The time since which the standby has been unreachable, or halfway to silent.
    suspected_since: Option<Instant>,
    /// The standby's last request for another fill, and the progress of that fill.
    fill_after: u64,
    refill: Refill,
}

/// A fill that a full standby has requested in order to shorten its file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Refill {
    #[default]
    None,
    Requested,
    Running,
}

impl Stream {
    fn bytes_max(&self, patience: Patience) -> usize {
        patience.bytes_max / if self.is_silent { SILENT_LAG_DIVISOR } else { 1 }
    }
}

#[derive(Debug)]
struct Batch {
    before: u64,
    number: u64,
    bytes: Bytes,
}

impl Streams {
    pub(super) fn new(me: NodeId, life: u64, copies: usize, patience: Patience) -> Self {
        Self {
            me,
            life,
            copies,
            patience,
            streams: BTreeMap::new(),
            last_stream: 0,
            last_batch: 0,
            released: 0,
            confirmed: 0,
            solitude: Solitude::new(patience.lost_ticks.saturating_sub(patience.silent_ticks).max(2)),
            last_sign: None,
            shortfall: Shortfall::default(),
            is_covered: false,
            has_lost: false,
            has_gaps: false,
            is_complete: false,
            is_final: false,
            needs_fill: false,
            unsupplied: BTreeSet::new(),
            supplied_through: 0,
            cramped: BTreeMap::new(),
            refused: BTreeMap::new(),
            shunned: BTreeMap::new(),
            spared: BTreeMap::new(),
            retiring: BTreeSet::new(),
            locations: BTreeMap::new(),
        }
    }

    /// If the next tick would go on without a standby, the time since which it is suspected. Only a later response shows
    /// that the standby is the one that is cut off; otherwise its successor could be in a minority with this node.
    pub(super) fn pending_loss(&mut self, now: Instant, reachable: &[(NodeId, u64)]) -> Option<Instant> {
        let (mut latest, silent_ticks) = (None, self.patience.silent_ticks);
        for (peer, stream) in &mut self.streams {
            let is_failing =
                !reachable.contains(&(*peer, stream.life)) || stream.bytes_max(self.patience) < stream.bytes;
            let is_suspected = is_failing || silent_ticks <= stream.idle_ticks.saturating_mul(2);
            stream.suspected_since = is_suspected.then(|| stream.suspected_since.unwrap_or(now));
            if is_failing || silent_ticks <= stream.idle_ticks.saturating_add(1) {
                latest = latest.max(stream.suspected_since);
            }
        }
        latest
    }

    /// Notices silence and chooses the standbys. `reachable` are the peers that can be one, with their incarnations.
    pub(super) fn on_tick(&mut self, now: Instant, reachable: &[(NodeId, u64)]) {
        if self.is_final {
            return;
        }
        self.refused.retain(|_, until| now < *until);
        self.shunned.retain(|_, until| now < *until);
        self.cramped.retain(|_, until| now < *until);
        self.retiring.retain(|retiring| reachable.contains(retiring));
        let mut lost = Vec::new();
        for (peer, stream) in &mut self.streams {
            if stream.is_cut {
                self.cramped.insert(*peer, now + CRAMPED_PAUSE);
            }
            let oldest = stream.unconfirmed.front().map(|batch| batch.bytes.len());
            stream.idle_ticks = oldest.map_or(0, |_| stream.idle_ticks.saturating_add(1));
            if self.patience.silent_ticks <= stream.idle_ticks && !stream.is_silent {
                (stream.is_silent, self.has_lost) = (true, true);
            }
            // Each MiB of a long batch gets as much time as a short batch.
            let oldest = oldest.unwrap_or_default();
            let ticks_max =
                self.patience.lost_ticks as usize + self.patience.silent_ticks as usize * (oldest >> 20);
            if ticks_max <= stream.idle_ticks as usize
                || stream.bytes_max(self.patience) < stream.bytes - oldest
            {
                self.shunned.insert(*peer, now + SILENT_PAUSE);
                if stream.is_full {
                    self.spared.insert(*peer, now + SPARED_TIME);
                }
                lost.push(*peer);
            } else if !reachable.contains(&(*peer, stream.life)) {
                lost.push(*peer);
            }
        }
        lost.into_iter().for_each(|peer| self.remove(peer));
        let has_full_standby = self.streams.values().any(|stream| stream.is_full);
        self.spared
            .retain(|peer, until| now < *until && !has_full_standby && !self.streams.contains_key(peer));
        let wanted = self.choose(reachable);
        for (peer, life) in &wanted {
            self.streams.entry(*peer).or_insert_with(|| {
                self.last_stream += 1;
                self.needs_fill = true;
                Stream { id: self.last_stream, life: *life, ..Stream::default() }
            });
        }
        // A standby that is no longer the first choice stays until its successor has everything.
        self.is_complete =
            wanted.iter().all(|(peer, _)| self.streams.get(peer).is_some_and(|it| self.is_current(it)));
        let is_spare = |peer: &NodeId, stream: &Stream| {
            wanted.iter().all(|(wanted, _)| wanted != peer)
                && (self.is_complete || !(stream.is_full || stream.is_silent))
        };
        let spare: Vec<NodeId> =
            self.streams.iter().filter(|(peer, it)| is_spare(peer, it)).map(|it| *it.0).collect();
        for peer in spare {
            if self.is_silent(peer) {
                self.shunned.insert(peer, now + SILENT_PAUSE);
            }
            self.remove(peer);
        }
    }

    /// Takes the latest sign of life from any peer. Returns true if it is new.
    pub(super) fn on_last_sign(&mut self, last_sign: Option<Instant>) -> bool {
        std::mem::replace(&mut self.last_sign, last_sign) != last_sign
    }

    /// Counts a tick towards going on alone. `running` are the peers that could seal this node, with their incarnations,
    /// and `has_heard` tells whether any peer has shown a sign of life since the last tick.
    pub(super) fn count_solitude(&mut self, running: &[(NodeId, u64)], has_heard: bool) {
        let may_be_sealed = running.iter().any(|peer| self.is_willing(peer) || self.has(peer.0));
        let has_standby = self.streams.values().any(|it| 0 < it.confirmed && !it.is_silent);
        self.solitude.on_tick(may_be_sealed, has_heard, has_standby);
    }

    /// Notes that a peer has answered without a confirmation, as one does that has sealed this node.
    pub(super) fn on_answer(&mut self) {
        self.solitude.on_answer();
    }

    /// Whether batches are released that no peer has confirmed.
    pub(super) fn is_alone(&self) -> bool {
        self.solitude.is_alone()
    }

    /// Whether this node is alone only because it has no batch that a standby could confirm.
    pub(super) fn needs_probe(&self) -> bool {
        self.solitude.awaits_confirmation() && self.streams.values().any(|it| it.unconfirmed.is_empty())
    }

    /// Whether entries must be collected, so that acknowledgements wait for them.
    pub(super) fn needs_log(&self) -> bool {
        !self.streams.is_empty() || !self.is_alone()
    }

    /// The last batch that may have been acknowledged.
    pub(super) fn released(&self) -> u64 {
        if self.is_alone() { u64::MAX } else { self.released }
    }

    fn is_willing(&self, peer: &(NodeId, u64)) -> bool {
        !self.retiring.contains(peer) && !self.refused.contains_key(&peer.0)
    }

    fn is_silent(&self, peer: NodeId) -> bool {
        self.streams.get(&peer).is_some_and(|stream| stream.is_silent)
    }

    /// Chooses among the willing nodes: those that are not spared, then those that answer, then those with room, then by
    /// zone, then by host, then the next on the ring.
    fn choose(&self, reachable: &[(NodeId, u64)]) -> Vec<(NodeId, u64)> {
        let mut willing: Vec<(NodeId, u64)> =
            reachable.iter().copied().filter(|it| self.is_willing(it)).collect();
        let own = ring_position(self.me);
        let mut chosen: Vec<(NodeId, u64)> = Vec::new();
        while chosen.len() + 1 < self.copies {
            let rank = |&(peer, _): &(NodeId, u64)| {
                let holders = || chosen.iter().map(|(holder, _)| *holder);
                (
                    self.spared.contains_key(&peer),
                    self.is_silent(peer),
                    self.shunned.contains_key(&peer),
                    // Nothing is gained by replacing one node without room by another.
                    self.cramped.get(&peer).map(|_| !self.streams.get(&peer).is_some_and(|it| it.is_full)),
                    self.copies_beside(peer, holders(), Location::shares_zone),
                    self.copies_beside(peer, holders(), Location::shares_host),
                    ring_position(peer).wrapping_sub(own),
                )
            };
            let Some(best) = willing.iter().copied().min_by_key(rank) else { break };
            willing.retain(|it| *it != best);
            chosen.push(best);
        }
        chosen
    }

    /// Counts those among this node and the other standbys that share a failure domain with a peer.
    fn copies_beside(
        &self,
        peer: NodeId,
        standbys: impl Iterator<Item = NodeId>,
        shares: fn(&Location, &Location) -> bool,
    ) -> usize {
        let Some(location) = self.locations.get(&peer) else { return 0 };
        let others = standbys.chain([self.me]).filter(|other| *other != peer);
        others.filter(|other| self.locations.get(other).is_some_and(|it| shares(it, location))).count()
    }

    /// Sets the locations of this node and its peers, for the next tick.
    pub(super) fn set_locations(&mut self, locations: BTreeMap<NodeId, Location>) {
        self.locations = locations;
    }

    /// Whether two copies are in one zone, and no better standby is being filled.
    pub(super) fn shares_zone(&self) -> bool {
        self.is_complete
            && self.peers().any(|peer| 0 < self.copies_beside(peer, self.peers(), Location::shares_zone))
    }

    fn remove(&mut self, peer: NodeId) {
        if self.streams.remove(&peer).is_some() {
            self.has_lost = true;
        }
    }

    /// Adds a batch for every standby.
    pub(super) fn push(&mut self, number: u64, bytes: &Bytes) {
        self.last_batch = number;
        for stream in self.streams.values_mut() {
            let before = std::mem::replace(&mut stream.last, number);
            stream.bytes += bytes.len();
            stream.unconfirmed.push_back(Batch { before, number, bytes: bytes.clone() });
        }
    }

    /// Starts a new connection to a peer with the first batch that it has not confirmed.
    pub(super) fn rewind(&mut self, peer: NodeId) {
        self.streams.entry(peer).and_modify(|stream| stream.next = (0, 0));
    }

    /// The next frame for this incarnation of a peer.
    pub(super) fn next_frame(&mut self, peer: NodeId, life: u64) -> Option<StandbyFrame> {
        let stream = self.streams.get_mut(&peer).filter(|stream| stream.life == life)?;
        let (index, offset) = stream.next;
        let batch = stream.unconfirmed.get(index)?;
        let piece = Piece::of(batch.number, &batch.bytes, offset);
        // A long batch is confirmed only at its end. A socket that goes on taking it shows that the standby reads.
        if index == 0 && 0 < offset && stream.furthest < (batch.number, offset) && !stream.is_silent {
            (stream.furthest, stream.idle_ticks) = ((batch.number, offset), 0);
        }
        stream.next = if piece.is_last { (index + 1, 0) } else { (index, offset + piece.bytes.len()) };
        Some(StandbyFrame::Log { stream: stream.id, before: batch.before, piece })
    }

    /// Handles the report of this incarnation of a peer.
    pub(super) fn on_progress(&mut self, now: Instant, peer: NodeId, life: u64, progress: Progress) {
        if progress.is_retiring {
            self.retiring.insert((peer, life));
        }
        let stream = self.streams.get_mut(&peer).filter(|it| it.life == life && progress.life == self.life);
        let Some(stream) = stream else { return };
        if progress.stream != stream.id || progress.is_refused {
            let is_refused = progress.stream == stream.id;
            if is_refused {
                self.refused.insert(peer, now + REFUSED_PAUSE);
            }
            // A report from before the stream's first batch says nothing.
            if (is_refused || 0 < stream.confirmed) && !self.is_final {
                self.remove(peer);
            }
            return;
        }
        while let Some(batch) = stream.unconfirmed.pop_front_if(|batch| batch.number <= progress.through) {
            stream.bytes -= batch.bytes.len();
            stream.next = stream.next.0.checked_sub(1).map_or((0, 0), |index| (index, stream.next.1));
            (stream.confirmed, stream.idle_ticks, stream.is_silent) = (batch.number, 0, false);
            self.confirmed = self.confirmed.max(batch.number);
            self.solitude.on_confirmed();
        }
        stream.is_full |= progress.is_full;
    }

    /// Handles the shortage of this incarnation of a peer.
    pub(super) fn on_shortage(&mut self, peer: NodeId, life: u64, shortage: Shortage) {
        let is_meant =
            |it: &&mut Stream| (it.life, it.id, self.life) == (life, shortage.stream, shortage.life);
        let Some(stream) = self.streams.get_mut(&peer).filter(is_meant) else { return };
        stream.is_cut = shortage.is_cut;
        self.has_gaps |= shortage.is_cut;
        if !shortage.is_cut {
            self.cramped.remove(&peer);
        } else if !self.is_supplying() {
            // The standby asks again if a running supply does not bring these.
            self.request_supply(shortage.wanted.into_iter().take(WANTED_MAX));
        }
    }

    /// Handles the disk report of this incarnation of a peer.
    pub(super) fn on_disk_report(&mut self, peer: NodeId, life: u64, report: DiskReport) {
        let Some(stream) = self.streams.get_mut(&peer) else { return };
        if (stream.life, stream.id, self.life) != (life, report.stream, report.life) {
            return;
        }
        if 0 < report.sync_beats && !stream.is_silent {
            stream.idle_ticks = 0;
        }
        if stream.fill_after < report.fill_after {
            stream.fill_after = report.fill_after;
            stream.refill = Refill::Requested;
            self.needs_fill = true;
        }
    }

    /// Notes that standbys lack queued messages of these sessions.
    pub(super) fn request_supply(&mut self, sessions: impl IntoIterator<Item = u64>) {
        for session in sessions {
            self.unsupplied.insert(session);
            (self.supplied_through, self.has_gaps) = (u64::MAX, true);
        }
    }

    /// Returns the sessions for the next supply. Call when the previous one is in the batches.
    pub(super) fn next_supply(&mut self) -> BTreeSet<u64> {
        if self.unsupplied.is_empty() {
            self.supplied_through = self.supplied_through.min(self.last_batch);
        }
        std::mem::take(&mut self.unsupplied)
    }

    /// Whether a standby has still to confirm a supply.
    pub(super) fn is_supplying(&self) -> bool {
        self.streams.values().any(|stream| !self.is_supplied(stream))
    }

    fn is_supplied(&self, stream: &Stream) -> bool {
        self.supplied_through <= self.through(stream)
    }

    /// Whether a supply may add more now; `None` if there is no standby.
    pub(super) fn has_room_to_supply(&self) -> Option<bool> {
        self.streams.values().map(|stream| stream.bytes < FILL_WINDOW_BYTES).min()
    }

    /// Returns what the changes since the last call mean for the log.
    pub(super) fn settle(&mut self) -> Settled {
        let awaited = self.streams.values().filter(|stream| !stream.is_silent || self.is_final);
        let through = awaited.map(|stream| self.through(stream)).min().unwrap_or(self.last_batch);
        let through = if self.is_alone() { through } else { through.min(self.confirmed) };
        let released = (self.released < through).then_some(through);
        // A lost standby has everything acknowledged until the next release.
        let is_passed = (released.is_some() || !self.needs_log()) && std::mem::take(&mut self.has_lost);
        let is_uncovered =
            (std::mem::take(&mut self.has_gaps) || is_passed) && std::mem::take(&mut self.is_covered);
        self.released = self.released.max(through);
        let is_covered =
            !self.is_covered && !self.streams.is_empty() && self.streams.values().all(|it| self.covers(it));
        self.is_covered |= is_covered;
        Settled { is_uncovered, is_covered, released }
    }

    /// The last batch that the standby has, or does not need.
    fn through(&self, stream: &Stream) -> u64 {
        stream.unconfirmed.front().map_or(self.last_batch, |batch| batch.number - 1)
    }

    /// Whether the standby has everything acknowledged, and acknowledgements wait for it.
    fn covers(&self, stream: &Stream) -> bool {
        self.is_current(stream) && !stream.is_cut && self.is_supplied(stream)
    }

    /// Like [`Streams::covers`], but long queues may lack messages.
    fn is_current(&self, stream: &Stream) -> bool {
        stream.is_full && !stream.is_silent && self.released <= self.through(stream)
    }

    /// From now on no standby is given up or replaced.
    pub(super) fn make_final(&mut self) {
        self.is_final = true;
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.streams.keys().copied()
    }

    pub(super) fn has(&self, peer: NodeId) -> bool {
        self.streams.contains_key(&peer)
    }

    /// Whether every node that should be a standby is a full one, as of the last tick.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The most bytes that a responsive standby has not confirmed. Publishers wait for them, so that overload costs no replica.
    pub(super) fn backlog_bytes(&self) -> usize {
        let awaited = self.streams.values().filter(|stream| !stream.is_silent);
        awaited.map(|stream| stream.bytes).max().unwrap_or_default()
    }

    /// Whether every standby has confirmed every batch.
    pub(super) fn is_flushed(&self) -> bool {
        self.streams.values().all(|stream| stream.unconfirmed.is_empty())
    }

    /// Whether a standby has been added or has requested a fill since the last call, so that a fill must begin anew.
    pub(super) fn take_needs_fill(&mut self) -> bool {
        for stream in self.streams.values_mut().filter(|stream| stream.refill == Refill::Requested) {
            stream.refill = Refill::Running;
        }
        std::mem::take(&mut self.needs_fill)
    }

    /// Notes that the fill which began at the last [`Self::take_needs_fill`] is in the log.
    pub(super) fn on_fill_ended(&mut self) {
        for stream in self.streams.values_mut().filter(|stream| stream.refill == Refill::Running) {
            stream.refill = Refill::None;
        }
    }

    /// Whether a fill may add more now; `None` if no standby needs it.
    pub(super) fn has_room_to_fill(&self) -> Option<bool> {
        let filling = self.streams.values().filter(|stream| !stream.is_full || stream.refill != Refill::None);
        // A full standby that has fallen silent must not hold up the fill of its successor.
        filling.map(|stream| stream.bytes < FILL_WINDOW_BYTES || stream.is_full && stream.is_silent).min()
    }

    pub(super) fn status(&self) -> CopiesStatus {
        let state = |stream: &Stream| match () {
            () if self.covers(stream) => "full",
            () if self.is_current(stream) && stream.is_cut => "partial",
            () if self.is_current(stream) => "filling",
            () if stream.is_full || stream.is_silent => "behind",
            () => "filling",
        };
        let standbys = self.streams.iter();
        CopiesStatus {
            wanted: self.copies,
            present: 1 + self.streams.values().filter(|stream| self.covers(stream)).count(),
            standbys: standbys
                .map(|(id, it)| StandbyStatus { id: *id, state: state(it), lag_bytes: it.bytes })
                .collect(),
            ..CopiesStatus::default()
        }
    }
}

#[cfg(test)]
mod tests;
