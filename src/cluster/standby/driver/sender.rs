//! Sends this node's log to its standbys, and fills new ones.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::Bytes;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session_log::{self, Entry, Log};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{info, warn};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::majority::Majority;
use super::spool_fill::SpoolFiller;
use crate::context::Context;
use crate::frame::feature_bits::FEATURE_SESSIONS;
use crate::frame::{ControlFrame, FrameError, PIECE_BYTES_MAX};
use crate::link::Link;
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;
use crate::standby::frame::{
    DiskReport, FEATURE_SEAL, FEATURE_STANDBY, FEATURE_WILL_RECORDS, Progress, Shortage,
};
use crate::standby::location::Location;
use crate::standby::streams::{CopiesStatus, Patience, Settled, Streams};
use crate::standby::{FillStep, Filler};

/// Bytes that a fill restates before clients get their turn.
const FILL_STEP_BYTES: usize = 256 << 10;
/// Bytes that a supply reads from the disk at a time.
const SUPPLY_STEP_BYTES: usize = 1 << 20;
/// Longest pause of a fill that waits for the disk or for room.
const FILL_PAUSE: Duration = Duration::from_millis(5);
/// `cluster.link_buffer` times this is the memory for one standby's unconfirmed batches. Publishers wait
/// long before that, but the messages that are already between the nodes still enter the log.
const BUFFERS_PER_STANDBY: usize = 16;

/// The owner's driver.
pub(super) struct LogSender {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    pub(super) majority: Majority,
    location: Location,
    log: OnceLock<Arc<dyn Log>>,
    streams: Mutex<Streams>,
    /// Keeps batches in order. Held while the log waits for transactions, so nothing in one may need it.
    batching: Mutex<()>,
    /// The links to the standbys, for the log's waker.
    links: Arc<ArcSwap<Vec<Arc<Link>>>>,
    /// Notified when entries begin to wait while the node batches its events.
    delayed: Arc<Notify>,
    /// Wakes the fill when a standby is added or confirms.
    progressed: Notify,
    /// Wakes the supply when one is requested or a standby confirms.
    supply_progressed: Notify,
}

impl LogSender {
    pub(super) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        majority: Majority,
        address: &str,
    ) -> Self {
        let settings = &context.settings;
        let patience = Patience {
            silent_ticks: settings.ticks(settings.forward_timeout),
            lost_ticks: settings.ticks(settings.forward_timeout + settings.dead_after),
            bytes_max: settings.link_buffer_bytes.saturating_mul(BUFFERS_PER_STANDBY),
        };
        let streams = Streams::new(context.me(), context.identity.incarnation, settings.copies, patience);
        Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            majority,
            location: Location::new(settings.zone.as_deref().map(Arc::from), address),
            log: OnceLock::new(),
            streams: Mutex::new(streams),
            batching: Mutex::default(),
            links: Arc::default(),
            delayed: Arc::default(),
            progressed: Notify::new(),
            supply_progressed: Notify::new(),
        }
    }

    pub(super) fn start(&self, log: Arc<dyn Log>) {
        let (links, delayed) = (Arc::clone(&self.links), Arc::clone(&self.delayed));
        let batching = Arc::clone(self.context.tasks.batching());
        log.set_waker(Box::new(move || match batching.interval() {
            Some(_) => delayed.notify_one(),
            None => links.load().iter().for_each(|link| link.wake_control()),
        }));
        self.log.get_or_init(|| log);
    }

    /// Changes the streams, and lets the log follow.
    fn drive<T>(&self, act: impl FnOnce(&mut Streams) -> T) -> T {
        let mut streams = self.streams.lock();
        let result = act(&mut streams);
        let Settled { is_uncovered, is_covered, released } = streams.settle();
        let is_supplying = streams.is_supplying();
        self.context.is_supplying.store(is_supplying, Ordering::Release);
        if is_supplying {
            self.supply_progressed.notify_one();
        }
        let Some(log) = self.log.get() else { return result };
        if is_uncovered {
            log.on_uncovered();
        }
        if is_covered {
            log.on_covered();
        }
        self.context.log_congestion.on_level(streams.backlog_bytes());
        drop(streams);
        released.inspect(|through| log.on_copied(*through));
        if let Some(publishers_max) = self.context.log_congestion.relief()
            && let Some(inbound) = self.context.inbound()
        {
            inbound.on_standby_relief(now(), publishers_max);
        }
        result
    }

    /// Gives the waiting entries to the streams as one batch.
    fn close_batch(&self) {
        let Some(log) = self.log.get() else { return };
        let batching = self.batching.lock();
        let Some((number, mut entries)) = log.take_batch() else { return };
        let is_will = |entry: &Entry| matches!(entry, Entry::Will(..));
        if entries.iter().any(is_will) && self.has_peer_without_will_records() {
            entries.retain(|entry| !is_will(entry));
        }
        let bytes = Bytes::from(session_log::encode(&entries, now()));
        self.context.copies_counters.log_bytes.inc_by(bytes.len() as u64);
        let awaited =
            |entry: &Entry| if let Entry::Awaited(session, _) = entry { Some(*session) } else { None };
        {
            let mut streams = self.streams.lock();
            streams.request_supply(entries.iter().filter_map(awaited));
            streams.push(number, &bytes);
        }
        drop(batching);
        self.drive(|_| ());
        if seeded_bugs::has(Bug::EarlyAck) {
            log.on_copied(number);
        }
    }

    /// All standbys get the same bytes, and one of an older release would reject the whole batch.
    fn has_peer_without_will_records(&self) -> bool {
        let is_older = |link: &Link| link.has(FEATURE_STANDBY) && !link.has(FEATURE_WILL_RECORDS);
        !self.context.links.peers_where(is_older).is_empty()
    }

    /// No standby is given up or replaced unless `may_decide` agrees, which gets [`Streams::pending_loss`].
    pub(super) fn on_tick(&self, now: Instant, ticks: u32, may_decide: impl FnOnce(Option<Instant>) -> bool) {
        let Some(log) = self.log.get() else { return };
        // A writer that is blocked on its socket closes no batches.
        self.close_batch();
        self.links.load().iter().filter(|_| !self.is_flushed()).for_each(|link| link.wake_control());
        let reachable = self.reachable(now);
        let locations = self.locations(&reachable);
        let last_sign = self.membership.with_peers(|peers| peers.iter().map(|(_, it)| it.last_sign).max());
        let has_heard = self.streams.lock().on_last_sign(last_sign);
        let sealers = self.possible_sealers();
        let pending_loss = self.streams.lock().pending_loss(now, &reachable);
        let may_decide = may_decide(pending_loss);
        let (standbys, needs_log, has_changed) = self.drive(|streams| {
            let was_complete = streams.is_complete();
            if may_decide {
                streams.set_locations(locations);
                streams.on_tick(now, &reachable);
                (0..ticks).for_each(|_| streams.count_solitude(&sealers, has_heard));
            }
            (streams.peers().collect::<Vec<_>>(), streams.needs_log(), was_complete != streams.is_complete())
        });
        if log.is_logging() != needs_log {
            log.set_logging(needs_log);
        }
        if self.streams.lock().needs_probe() {
            log.request_batch();
        }
        let links: Vec<Arc<Link>> =
            standbys.iter().filter_map(|peer| self.context.links.get(*peer)).collect();
        let before = self.links.load();
        if has_changed || !links.iter().map(Arc::as_ptr).eq(before.iter().map(Arc::as_ptr)) {
            before.iter().for_each(|link| link.queue.is_standby.store(false, Ordering::Relaxed));
            links.iter().for_each(|link| link.queue.is_standby.store(true, Ordering::Relaxed));
            self.links.store(Arc::new(links));
            // Even an idle owner must get ahead of a replica that it has given up.
            log.request_batch();
            self.context.links.wake_control();
        }
        self.progressed.notify_one();
        self.report(now);
    }

    /// The peers that can be standbys. There are none while a peer cannot pass its spool on to an adopter.
    fn reachable(&self, now: Instant) -> Vec<(NodeId, u64)> {
        let peers: Vec<(NodeId, u64, bool)> = self.membership.with_peers(|peers| {
            let expected = peers.expected_back(now).filter_map(|id| Some((id, peers.get(id)?)));
            // A standby behind a tunnel could not call this node to settle a failover.
            let direct = expected.filter(|(_, peer)| !peer.is_tunnelled);
            direct.map(|(id, peer)| (id, peer.incarnation, peer.link_up)).collect()
        });
        let mut reachable = Vec::with_capacity(peers.len());
        for (peer, life, is_linked) in peers {
            let Some(link) = self.context.links.get(peer) else { continue };
            if is_linked && link.may_move_sessions() && !link.has(FEATURE_STANDBY) {
                return Vec::new();
            }
            if link.has(FEATURE_STANDBY) && (is_linked || self.streams.lock().has(peer)) {
                reachable.push((peer, life));
            }
        }
        reachable
    }

    /// The peers that may be running and could seal this node. There are none beside a peer that knows no seals.
    fn possible_sealers(&self) -> Vec<(NodeId, u64)> {
        let peers: Vec<(NodeId, u64, bool)> = self.membership.with_peers(|peers| {
            let running = peers.iter().filter(|(_, peer)| !peer.has_ended());
            running.map(|(id, peer)| (id, peer.incarnation, peer.state().is_gone())).collect()
        });
        let mut sealers = Vec::with_capacity(peers.len());
        for (peer, life, is_gone) in peers {
            let Some(link) = self.context.links.get(peer) else { continue };
            if link.has(FEATURE_SEAL) && !seeded_bugs::has(Bug::LoneRelease) {
                sealers.push((peer, life));
            } else if !is_gone && link.has(FEATURE_SESSIONS) {
                return Vec::new();
            }
        }
        sealers
    }

    pub(super) fn is_alone(&self) -> bool {
        self.streams.lock().is_alone()
    }

    pub(super) fn on_answer(&self) {
        self.streams.lock().on_answer();
    }

    /// Sends a new batch. Returns a number for [`Self::released`].
    pub(super) fn probe(&self) -> u64 {
        self.log.get().map_or(0, |log| log.request_batch())
    }

    /// The last batch that may have been acknowledged; the maximum while this node is alone.
    pub(super) fn released(&self) -> u64 {
        self.streams.lock().released()
    }

    /// The locations of these peers and of this node.
    fn locations(&self, peers: &[(NodeId, u64)]) -> BTreeMap<NodeId, Location> {
        let locate = |&(peer, _): &(NodeId, u64)| {
            let zone = self.context.links.get(peer)?.zone();
            self.membership.with_peers(|known| Some((peer, Location::new(zone, &known.get(peer)?.address))))
        };
        peers.iter().filter_map(locate).chain([(self.context.me(), self.location.clone())]).collect()
    }

    pub(super) fn on_zone(&self, peer: NodeId, zone: Option<String>) {
        if let Some(link) = self.context.links.get(peer) {
            link.set_zone(zone.map(Arc::from));
        }
    }

    pub(super) fn shares_zone(&self) -> bool {
        self.streams.lock().shares_zone()
    }

    /// Updates the metrics, and logs a lasting lack of copies and its end.
    fn report(&self, now: Instant) {
        let CopiesStatus { wanted, present, standbys, .. } = self.status();
        let metrics = &self.context.copies_counters;
        metrics.wanted.set(wanted as i64);
        metrics.present.set(present as i64);
        metrics.lag_bytes.set(standbys.iter().map(|it| it.lag_bytes).max().unwrap_or_default() as i64);
        // A node that knows no peer is a cluster of one, and its operator knows that.
        let is_single = || self.membership.with_peers(|peers| peers.iter().next().is_none());
        if wanted <= present || is_single() {
            let was_reported = self.streams.lock().shortfall.on_complete();
            if was_reported && wanted <= present {
                info!(copies = present, "sessions are fully replicated again");
            }
            return;
        }
        let timeout = 2 * self.context.settings.dead_after;
        let may_report = !self.membership.is_leaving();
        let is_due = self.streams.lock().shortfall.on_missing(now, timeout, may_report);
        if is_due {
            warn!(wanted, present, "sessions have fewer replicas than sessions.copies requires");
        }
    }

    /// Whether copies have been missing for longer than a replacement takes.
    pub(super) fn is_short(&self) -> bool {
        self.streams.lock().shortfall.is_reported()
    }

    pub(super) fn status(&self) -> CopiesStatus {
        self.streams.lock().status()
    }

    pub(super) fn on_connection(&self, peer: NodeId) {
        self.streams.lock().rewind(peer);
    }

    /// Appends about one piece of the log for this incarnation of a peer. Returns whether the peer should drop a
    /// replica that it has; `None` while it must keep it for lack of a better one.
    pub(super) fn write(
        &self,
        peer: NodeId,
        life: u64,
        out: &mut Vec<u8>,
    ) -> Result<Option<bool>, FrameError> {
        if self.log.get().is_none() {
            return Ok(None);
        }
        if self.streams.lock().has(peer) {
            self.close_batch();
        }
        let (mut streams, until) = (self.streams.lock(), out.len() + PIECE_BYTES_MAX);
        while out.len() < until
            && let Some(frame) = streams.next_frame(peer, life)
        {
            frame.encode(out)?;
        }
        Ok(if streams.has(peer) { Some(false) } else { streams.is_complete().then_some(true) })
    }

    pub(super) fn on_progress(&self, peer: NodeId, life: u64, progress: Progress) {
        let is_filling = self.drive(|streams| {
            streams.on_progress(now(), peer, life, progress);
            streams.has_room_to_fill().is_some()
        });
        if is_filling {
            self.progressed.notify_one();
        }
    }

    pub(super) fn on_shortage(&self, peer: NodeId, life: u64, shortage: Shortage) {
        self.drive(|streams| streams.on_shortage(peer, life, shortage));
    }

    pub(super) fn on_disk_report(&self, peer: NodeId, life: u64, report: DiskReport) {
        self.streams.lock().on_disk_report(peer, life, report);
        self.progressed.notify_one();
    }

    /// Whether every node that should be a standby is a full one.
    pub(super) fn is_complete(&self) -> bool {
        let streams = self.streams.lock();
        self.log.get().is_none() || streams.is_complete() && !streams.is_supplying()
    }

    pub(super) fn make_final(&self) {
        self.streams.lock().make_final();
    }

    /// Whether the standbys have confirmed everything that has been written.
    pub(super) fn flush(&self) -> bool {
        self.close_batch();
        self.is_flushed()
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.streams.lock().is_flushed()
    }

    /// Sends the entries that no other write has taken along, so that their confirmation comes about with their commit.
    pub(super) async fn run_delayed(&self) {
        loop {
            self.delayed.notified().await;
            tokio::time::sleep(self.context.tasks.batching().commit_interval().unwrap_or_default() / 2).await;
            self.links.load().iter().for_each(|link| link.wake_control());
        }
    }

    /// Sends the standbys the long queues that they lack, until the task is dropped.
    pub(super) async fn run_supplies(&self) {
        loop {
            self.supply_progressed.notified().await;
            // Settling here would wake this task again, so the next confirmation or tick does it.
            let sessions = self.streams.lock().next_supply();
            let host = self.context.standby_host().filter(|_| !sessions.is_empty());
            if let Some(supply) = host.and_then(|host| host.begin_supply(&sessions)) {
                self.supply(supply).await;
                self.supply_progressed.notify_one();
            }
        }
    }

    async fn supply(&self, mut supply: Box<dyn Filler>) {
        loop {
            let Some(has_room) = self.streams.lock().has_room_to_supply() else { return };
            let step = if has_room { supply.step(SUPPLY_STEP_BYTES) } else { FillStep::Waiting };
            self.close_batch();
            match step {
                FillStep::Waiting => {
                    _ = tokio::time::timeout(FILL_PAUSE, self.supply_progressed.notified()).await
                }
                FillStep::More => tokio::task::yield_now().await,
                FillStep::Done => return,
            }
        }
    }

    /// Fills new standbys, until the task is dropped.
    pub(super) async fn run_fills(&self) {
        let Some(log) = self.log.get() else { return std::future::pending().await };
        let mut fill: Option<(SpoolFiller, Box<dyn Filler>)> = None;
        loop {
            // The log collects entries only after the tick that has added a first standby. A running fill ends first, or
            // each short silence of its standby would add another node and begin it anew.
            if fill.is_none() && log.is_logging() && self.streams.lock().take_needs_fill() {
                log.append(Entry::FillBegun);
                let spools = SpoolFiller::new(&self.context, &**log);
                fill = self.context.standby_host().map(|host| (spools, host.begin_fill()));
            }
            let room = self.streams.lock().has_room_to_fill();
            let step = match (&mut fill, room) {
                (Some((spools, sessions)), Some(true)) => {
                    match spools.step(&self.context, &**log, FILL_STEP_BYTES) {
                        FillStep::Done => sessions.step(FILL_STEP_BYTES),
                        step => step,
                    }
                }
                (Some(_), Some(false)) => FillStep::Waiting,
                (None, _) | (_, None) => {
                    fill = None;
                    self.progressed.notified().await;
                    continue;
                }
            };
            if step == FillStep::Done {
                log.append(Entry::FillEnded);
                self.streams.lock().on_fill_ended();
                fill = None;
            }
            self.close_batch();
            match step {
                FillStep::Waiting => _ = tokio::time::timeout(FILL_PAUSE, self.progressed.notified()).await,
                FillStep::More | FillStep::Done => tokio::task::yield_now().await,
            }
        }
    }
}
