//! The context of all features: identity, settings, metrics, tasks, the clock of stamps, and the links. It calls no feature.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::session::{DiskState, QueueStore};
use flockmq_runtime::headroom::Headroom;
use flockmq_runtime::metrics::{Metrics, ReasonLabel};
use flockmq_runtime::net::clock::{now, unix_ms};
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::warn;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::disk::ClusterDisk;
use super::forwarding::congestion::Congestion;
use super::forwarding::peer_queue::QueueLimits;
use super::forwarding::peer_queues::PeerQueues;
use super::forwarding::spool_store::SpoolStore;
use super::inbound::{Inbound, RaftHost};
use super::link::endpoint::Endpoint;
use super::link::table::{Connect, Links};
use super::node_id::NodeId;
use super::node_names::NodeNames;
use super::pause::PauseDetector;
use super::settings::{Identity, Settings};
use super::stamp::{Stamp, StampClock, TooFarAhead};
use super::standby::StandbyHost;
use super::takeover::awaited::AwaitedPeers;
use super::takeover::sessions::Sessions;
use super::ticker::Ticker;
use crate::counters::{ClusterMetrics, CopiesMetrics, RaftMetrics};

/// Minimum interval between warnings that a remote party can trigger.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

/// Time that a starting node waits for retained messages before it reports ready anyway.
const JOIN_MAX: Duration = Duration::from_secs(30);
/// The wait goes on while those messages arrive without a gap this long, up to the second limit.
const JOIN_GAP_MAX: Duration = Duration::from_secs(5);
const PROLONGED_JOIN_MAX: Duration = Duration::from_secs(600);

/// Longest time between two checks of an awaited condition. Some conditions come true without a wake-up, by the
/// passing of time or a change in another driver.
const RECHECK_PAUSE: Duration = Duration::from_millis(5);
/// Publishers wait for a standby that lags by half of `cluster.link_buffer`, and by at least this much. A fill alone
/// stays below it.
const LOG_BACKLOG_BYTES_MIN: usize = 4 << 20;

/// Longest time for which one step of a long queue waits for the disk.
const DISK_WAIT_MAX: Duration = Duration::from_millis(100);

/// Clock skew above which a warning is logged.
const SKEW_MAX: Duration = Duration::from_secs(60);
/// Operator advice for a peer whose timestamps are rejected.
const AHEAD_ADVICE: &str = "its timestamps are more than a year ahead, and data that carries them is rejected: \
set its clock, then restart it";

/// The parts of a node that every feature of the cluster uses.
pub struct Context {
    pub(super) settings: Settings,
    pub(super) identity: Identity,
    pub(super) endpoint: Endpoint,
    pub(super) metrics: Arc<Metrics>,
    pub(super) counters: ClusterMetrics,
    pub(super) copies_counters: CopiesMetrics,
    pub(super) raft_counters: RaftMetrics,
    pub(super) tasks: Tasks,
    /// Cancelled when this cluster stops, also without the rest of the node.
    pub(super) stop: CancellationToken,
    pub(super) links: Links,
    pub(super) names: NodeNames,
    pub(super) queues: Arc<PeerQueues>,
    /// Whether the standbys lack messages of a staged queue that a session of this node has taken over.
    pub(super) is_supplying: AtomicBool,
    /// Whether publishers wait for the standbys to confirm more of the session log.
    pub(super) log_congestion: Congestion,
    /// The peers for which moves wait. No other lock is taken while this one is held.
    pub(super) awaited: Mutex<AwaitedPeers>,
    /// The peers of this node's last run, if its readiness waits for them.
    pub(super) last_peers: OnceLock<BTreeSet<NodeId>>,
    /// Set if the node has a data directory.
    pub(super) disk: OnceLock<Arc<dyn ClusterDisk>>,
    pub(super) pauses: PauseDetector,
    pub(super) ticker: Ticker,
    inbound: OnceLock<Arc<dyn Inbound>>,
    /// The hybrid logical clock, which orders local writes after all observed timestamps.
    stamps: StampClock,
    message_seq: AtomicU64,
    warned_at: Mutex<Option<Instant>>,
    started_at: OnceLock<Instant>,
    /// The time from which the waits of a start are limited.
    grace_began_at: OnceLock<Instant>,
    /// The length of the startup wait for retained messages.
    join_max: Mutex<Duration>,
}

impl Context {
    pub(super) fn new(
        settings: Settings,
        identity: Identity,
        endpoint: Endpoint,
        tasks: Tasks,
        metrics: Arc<Metrics>,
        connect: Connect,
    ) -> Arc<Self> {
        let stop = tasks.stopping().child_token();
        let limits = QueueLimits { volatile: settings.link_buffer_bytes, durable: settings.spool_bytes_max };
        let queues = Arc::new(PeerQueues::new(identity.incarnation, limits, Arc::clone(&metrics)));
        let log_bytes = settings.link_buffer_bytes.max(2 * LOG_BACKLOG_BYTES_MIN);
        let log_congestion = Congestion::new(log_bytes, Arc::clone(queues.congested()));
        let links = Links::new(Arc::clone(&queues), stop.clone(), connect);
        Arc::new(Self {
            stamps: StampClock::new(identity.id),
            ticker: Ticker::new(settings.idle_tick(), settings.dead_after),
            settings,
            identity,
            endpoint,
            counters: ClusterMetrics::new(&metrics),
            copies_counters: CopiesMetrics::new(&metrics),
            raft_counters: RaftMetrics::new(&metrics),
            metrics,
            tasks,
            stop,
            links,
            names: NodeNames::default(),
            queues,
            log_congestion,
            is_supplying: AtomicBool::new(false),
            awaited: Mutex::default(),
            last_peers: OnceLock::new(),
            disk: OnceLock::new(),
            pauses: PauseDetector::new(),
            inbound: OnceLock::new(),
            message_seq: AtomicU64::new(0),
            warned_at: Mutex::default(),
            started_at: OnceLock::new(),
            grace_began_at: OnceLock::new(),
            join_max: Mutex::new(JOIN_MAX),
        })
    }

    pub(super) fn me(&self) -> NodeId {
        self.identity.id
    }

    /// Longest time for which this node waits for a peer or its adopter.
    pub(super) fn wait_max(&self) -> Duration {
        self.awaited.lock().wait_max()
    }

    /// Whether this node has just come out of a pause, so that its input may be old.
    pub(super) fn was_paused(&self) -> bool {
        let now = now();
        self.pauses.watch().earliest(now) < now
    }

    /// The name of this node or of a peer, for a log line.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        if node == self.me() { self.identity.name.clone() } else { self.names.get(node) }
    }

    /// The zone of this node or of a peer, if it has named one.
    pub(super) fn zone_of(&self, node: NodeId) -> Option<Arc<str>> {
        if node == self.me() {
            self.settings.zone.as_deref().map(Arc::from)
        } else {
            self.links.get(node)?.zone()
        }
    }

    /// Starts the join timer, so earlier startup work such as reading the store does not count against it.
    pub(super) fn start_joining(&self, inbound: Arc<dyn Inbound>) {
        self.started_at.get_or_init(now);
        if !self.settings.join_required {
            self.begin_grace();
        }
        // Nobody else sets it, and this runs once.
        let _ = self.inbound.set(inbound);
    }

    /// Time since this node started joining.
    pub(super) fn age(&self) -> Duration {
        self.started_at.get().map_or(Duration::ZERO, |at| now().saturating_duration_since(*at))
    }

    /// Starts the time limits of the join, if they do not run yet. With `join_required` they wait for the first peer.
    pub(super) fn begin_grace(&self) {
        self.grace_began_at.get_or_init(now);
    }

    /// Time since [`Context::begin_grace`]; `None` while `join_required` holds this node back.
    pub(super) fn grace_age(&self) -> Option<Duration> {
        let age = self.grace_began_at.get().map(|at| now().saturating_duration_since(*at));
        age.or((!self.settings.join_required).then_some(Duration::ZERO))
    }

    /// Whether seeds have had their time to answer.
    pub(super) fn is_grace_over(&self) -> bool {
        Some(self.settings.join_grace) <= self.grace_age()
    }

    /// Whether the startup wait for retained messages has timed out.
    pub(super) fn is_join_over(&self) -> bool {
        Some(*self.join_max.lock()) <= self.grace_age()
    }

    /// Prolongs that wait, unless it is over, because a retained message has arrived.
    pub(super) fn prolong_join(&self, now: Instant) {
        let Some(began_at) = self.grace_began_at.get() else { return };
        let (age, mut join_max) = (now.saturating_duration_since(*began_at), self.join_max.lock());
        if age < *join_max {
            *join_max = (age + JOIN_GAP_MAX).clamp(*join_max, PROLONGED_JOIN_MAX);
        }
    }

    /// Whether this node may have been adopted during a pause, and must take no input until it knows.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.pauses.is_frozen()
    }

    /// Like [`Context::is_frozen`], for a caller that has just read the clock.
    #[must_use]
    pub fn is_frozen_at(&self, now: Instant) -> bool {
        self.pauses.is_frozen_by(|| now)
    }

    /// Waits until this node is not frozen, or stops.
    pub async fn thawed(&self) {
        self.stop.run_until_cancelled(self.pauses.until(|it| !it.is_frozen())).await;
    }

    /// Whether this node is frozen for lack of a majority, and has closed its clients.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.pauses.is_fenced()
    }

    /// Like [`Context::thawed`], but also returns when this node is fenced.
    pub async fn thawed_or_fenced(&self) {
        self.stop.run_until_cancelled(self.pauses.until(|it| it.is_fenced() || !it.is_frozen())).await;
    }

    /// The broker, once the cluster has started.
    pub(super) fn inbound(&self) -> Option<&Arc<dyn Inbound>> {
        self.inbound.get()
    }

    pub(super) fn spool_store(&self) -> Option<&dyn SpoolStore> {
        self.inbound.get().and_then(|inbound| inbound.spool_store())
    }

    pub(super) fn standby_host(&self) -> Option<&dyn StandbyHost> {
        self.inbound.get().and_then(|inbound| inbound.standby_host())
    }

    /// The store for long queues; `None` without a disk.
    pub(super) fn queue_store(&self) -> Option<Arc<dyn QueueStore>> {
        self.standby_host()?.queue_store()
    }

    /// Waits while the disk is behind, for at most [`DISK_WAIT_MAX`].
    pub(super) async fn await_disk(&self) {
        self.await_disk_and_memory(0).await;
    }

    /// Like [`Self::await_disk`], and also waits while fewer than `memory_bytes` are free.
    pub(super) async fn await_disk_and_memory(&self, memory_bytes: usize) {
        let Some(store) = self.queue_store() else { return };
        let deadline = now() + DISK_WAIT_MAX;
        let lacks_memory = || 0 < memory_bytes && !Headroom::shared().has(memory_bytes);
        while (store.disk_state() == DiskState::Behind || lacks_memory()) && now() < deadline {
            tokio::time::sleep(RECHECK_PAUSE).await;
        }
    }

    pub(super) fn raft_host(&self) -> Option<&dyn RaftHost> {
        self.inbound.get().and_then(|inbound| inbound.raft_host())
    }

    pub(super) fn with_sessions<T>(&self, act: impl FnOnce(&dyn Sessions) -> T) -> Option<T> {
        self.inbound.get().and_then(|inbound| inbound.sessions()).map(act)
    }

    /// Counts something that was refused.
    pub(super) fn count_rejected(&self, reason: &'static str) {
        self.counters.cluster_rejected.get_or_create(&ReasonLabel { reason }).inc();
    }

    /// Rate-limits warnings that a remote party can trigger. Returns true if one may be logged now.
    pub(super) fn may_warn(&self) -> bool {
        let now = now();
        let mut warned_at = self.warned_at.lock();
        let may = warned_at.is_none_or(|last| WARNING_PAUSE <= now.saturating_duration_since(last));
        if may {
            *warned_at = Some(now);
        }
        may
    }

    /// Allocates the id of the next message published on this node.
    #[must_use]
    pub fn name_message(&self) -> MessageId {
        self.name_messages(1)
    }

    /// Allocates consecutive ids for so many messages, and returns the first.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn name_messages(&self, count: u64) -> MessageId {
        let seq = self.message_seq.fetch_add(count, Ordering::Relaxed) + 1;
        let Identity { id, incarnation, .. } = &self.identity;
        MessageId { node: id.as_u128(), incarnation: *incarnation, seq }
    }

    /// The number of message ids assigned in this incarnation.
    pub(super) fn messages_named(&self) -> u64 {
        self.message_seq.load(Ordering::Relaxed)
    }

    /// A timestamp greater than any that this node has issued or seen.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.stamps.stamp(unix_ms())
    }

    /// A stamp for an event that happened `ago` before now.
    pub(super) fn stamp_from(&self, ago: Duration) -> Stamp {
        self.stamps.stamp_from(unix_ms(), ago)
    }

    /// Advances the clock past a peer's timestamp. Returns false if the timestamp is too far ahead; the data
    /// that carries it must then be discarded.
    pub(super) fn observe(&self, from: NodeId, stamp: Stamp) -> bool {
        match self.stamps.observe(stamp, unix_ms()) {
            Ok(ahead) => {
                if SKEW_MAX < ahead && self.may_warn() {
                    warn!(node = self.name_of(from), ?ahead, "a peer's clock is far ahead of this node's");
                }
                true
            }
            Err(TooFarAhead) => {
                self.count_rejected("stamp");
                if let Some(link) = self.links.get(from) {
                    link.set_ahead(true);
                }
                if self.may_warn() {
                    let written_by = self.name_of(stamp.node);
                    warn!(node = self.name_of(from), %written_by, unix_ms = stamp.unix_ms(), "a node {AHEAD_ADVICE}");
                }
                false
            }
        }
    }

    /// Advances the clock past a timestamp from the data directory. Returns the timestamp, corrected if
    /// needed.
    ///
    /// A timestamp that is too far ahead was accepted by an earlier release or written with a wrong clock.
    /// Its real time is unknown, so it is replaced by the oldest possible timestamp.
    #[must_use]
    pub fn recover_stamp(&self, stamp: Stamp) -> Stamp {
        match self.stamps.observe(stamp, unix_ms()) {
            Ok(_) => stamp,
            Err(TooFarAhead) => {
                if self.may_warn() {
                    let unix_ms = stamp.unix_ms();
                    warn!(
                        unix_ms,
                        "timestamps in the data directory are more than a year ahead: correcting them"
                    );
                }
                Stamp { time: 1, ..stamp }
            }
        }
    }

    /// Operator advice if a peer's timestamps are rejected; otherwise empty.
    pub(super) fn clock_advice(&self, peer: NodeId) -> &'static str {
        if self.links.get(peer).is_some_and(|link| link.is_ahead()) { AHEAD_ADVICE } else { "" }
    }
}

/// Marks a link whose last control frames have brought messages for the disk, so that its reader keeps the disk's pace.
#[derive(Default)]
pub(super) struct DiskPacing {
    is_requested: AtomicBool,
    memory_bytes: AtomicUsize,
}

impl DiskPacing {
    pub(super) fn request(&self) {
        self.is_requested.store(true, Ordering::Relaxed);
    }

    /// Also lets the reader wait for this much free memory. The store frees its copies of a large message only some time
    /// after the commit.
    pub(super) fn request_memory(&self, bytes: usize) {
        self.memory_bytes.store(bytes, Ordering::Relaxed);
        self.request();
    }

    /// Returns the free memory to wait for, if there has been a request since the last call.
    pub(super) fn take(&self) -> Option<usize> {
        self.is_requested.swap(false, Ordering::Relaxed).then(|| self.memory_bytes.swap(0, Ordering::Relaxed))
    }
}

/// Wakes the tasks that wait for a condition on one driver's state.
#[derive(Default)]
pub(super) struct Wakeup {
    notify: Notify,
    /// Whether a task may be waiting. Without one, a wake-up costs a single load.
    is_awaited: AtomicBool,
}

impl Wakeup {
    /// Makes the waiting tasks check their conditions. Call after the change.
    pub(super) fn wake(&self) {
        if self.is_awaited.load(Ordering::SeqCst) && self.is_awaited.swap(false, Ordering::SeqCst) {
            self.notify.notify_waiters();
        }
    }

    /// Ready after the first wake-up that follows this call.
    pub(super) fn listen(&self) -> impl Future<Output = ()> {
        let woken = self.notify.notified();
        self.is_awaited.store(true, Ordering::SeqCst);
        woken
    }

    /// Waits until the condition holds. Checks it after each wake-up, and after [`RECHECK_PAUSE`] without one. A
    /// check that fails must not call [`Self::wake`], or the task would never yield. Cancel safe.
    pub(super) async fn come_true(&self, is_so: impl Fn() -> bool) {
        loop {
            // Listening begins before the check, so that a change just after the check is not missed.
            let woken = self.listen();
            if is_so() {
                return;
            }
            _ = tokio::time::timeout(RECHECK_PAUSE, woken).await; // Either is a reason to check again.
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::{Pin, pin};
    use std::task::{self, Waker};

    use super::*;

    /// Polls once. No timer fires between two calls, since the test's runtime has one thread.
    fn is_ready(future: Pin<&mut impl Future>) -> bool {
        future.poll(&mut task::Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test]
    async fn wakeup_ends_all_waits_whose_condition_holds() {
        let (wakeup, level) = (Wakeup::default(), Cell::new(0));
        let mut low = pin!(wakeup.come_true(|| 1 <= level.get()));
        let mut high = pin!(wakeup.come_true(|| 2 <= level.get()));
        assert!(!is_ready(low.as_mut()) && !is_ready(high.as_mut()));
        level.set(1);
        wakeup.wake();
        assert!(!is_ready(high.as_mut()) && is_ready(low));
        level.set(2);
        wakeup.wake();
        assert!(is_ready(high));
    }

    #[tokio::test]
    async fn wait_ends_without_a_wakeup() {
        let (wakeup, is_so) = (Wakeup::default(), Cell::new(false));
        let mut wait = pin!(wakeup.come_true(|| is_so.get()));
        assert!(!is_ready(wait.as_mut()));
        is_so.set(true);
        tokio::time::timeout(Duration::from_secs(10), wait).await.unwrap();
    }
}
