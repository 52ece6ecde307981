//! The broker's interface to storage: queues writes and reports when they are durable.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::Message;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ReadCopy;
use flockmq_mqtt::session_log::Entry;
use flockmq_mqtt::session_log::Spooled;
use flockmq_mqtt::topic::TopicName;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::{info, warn};
use parking_lot::{Condvar, Mutex, RwLock, RwLockReadGuard};

use super::backlog::{Backlog, Load};
use super::engine::{Engine, EngineError, RollbackCounters};
use super::log::Uncopied;
use super::moment::Moment;
use super::recovery::{self, Recovered};
use super::reserve::Room;
use super::scribe::Scribe;
use super::settings::{Durability, Settings};
use super::write::Write;
use super::writer::Writer;
use crate::counters::StorageMetrics;

/// Most read requests served between two commits, so that commits are not delayed for long.
const READINGS_MAX: usize = 4;

/// Identifies the batch that contains all writes pushed so far. The disk and the standbys each close batches at their
/// own pace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub(super) u64);

impl Ticket {
    /// The ticket as a plain number; 0 means there is nothing to wait for.
    #[must_use]
    pub fn number(self) -> u64 {
        self.0
    }

    /// The ticket of [`Ticket::number`].
    #[must_use]
    pub fn of_number(number: u64) -> Self {
        Self(number)
    }
}

type Then = Box<dyn FnOnce() + Send>;
/// Callback that receives retained messages, with `None` for unreadable ones.
type TakeRetained = Box<dyn FnOnce(Vec<Option<Arc<Message>>>) + Send>;
/// Callback that receives the result of [`Engine::scrub`].
type TakeScrubbed = Box<dyn FnOnce(Result<Option<Vec<u8>>, EngineError>) + Send>;
/// Decides whether the standbys replace a damaged store.
pub(super) type DamageHandler = Box<dyn Fn(&EngineError) -> bool + Send + Sync>;

/// A request to read messages from disk, with its callback.
pub(super) enum Reading {
    /// A session's messages, by queue position.
    Copies { session: u64, places: Vec<u64>, then: Box<dyn FnOnce(Vec<ReadCopy>) + Send> },
    /// The messages for another node, by position in its spool.
    Spooled { peer: u128, places: Vec<LogPosition>, then: Box<dyn FnOnce(Vec<Spooled>) + Send> },
    /// Retained messages, by topic.
    Retained { topics: Vec<TopicName>, then: TakeRetained },
    /// The entries from this key on, only to find damage.
    Scrub { from: Vec<u8>, bytes: usize, then: TakeScrubbed },
}

/// One node's store. Calls never wait for the disk.
pub struct Store {
    /// Held shared by transactions and exclusively to close a batch, so a batch contains all of a transaction
    /// or none of it.
    pub(super) turns: RwLock<()>,
    settings: Settings,
    has_disk: bool,
    /// The node's incarnation, if its log goes to standbys.
    pub(super) life: OnceLock<u64>,
    /// Whether entries are collected for standbys. Changes under the lock of `open`.
    pub(super) is_logging: AtomicBool,
    /// Whether the log has the Wills of clients without a persistent session.
    pub(super) logs_wills: AtomicBool,
    /// Whether the stored coverage follows the confirmations of the standbys.
    pub(super) records_confirmations: AtomicBool,
    /// Called when entries begin to wait for the standbys.
    pub(super) on_entries: OnceLock<Box<dyn Fn() + Send + Sync>>,
    pub(super) on_damage: OnceLock<DamageHandler>,
    /// Whether that handler has accepted damage.
    pub(super) is_abandoned: Mutex<bool>,
    pub(super) open: Mutex<Open>,
    /// Signals a new write or read request, or that the store is closed.
    pub(super) arrived: Condvar,
    /// The ticket of the last completed commit.
    committed: AtomicU64,
    /// The last ticket for which acknowledgements need not wait.
    written: AtomicU64,
    is_failing: AtomicBool,
    /// Only the space reserved for deletions is left on the disk.
    is_short: AtomicBool,
    pub(super) backlog: Backlog,
    pub(super) last_session: AtomicU64,
    clock: fn() -> Moment,
    pub(super) counters: StorageMetrics,
}

/// The writes for the next commit, and the callbacks waiting for commits.
#[derive(Default)]
pub(super) struct Open {
    pub(super) writes: VecDeque<Write>,
    /// The size of `writes`.
    load: Load,
    pub(super) readings: VecDeque<Reading>,
    /// The ticket of the open batch.
    pub(super) ticket: u64,
    /// The entries that the standbys lack.
    pub(super) uncopied: Uncopied,
    /// The batch from which a full replica has everything acknowledged, if any does.
    pub(super) covered_from: Option<u64>,
    /// To be called when the commit is done or cannot be done.
    curious: BTreeMap<u64, Vec<Then>>,
    /// To be called when the commit is done.
    patient: BTreeMap<u64, Vec<Then>>,
    /// To be called after the next attempt to commit.
    impatient: Vec<Then>,
    pub(super) is_closed: bool,
    /// The error of the last commit, if it failed.
    obstacle: Option<String>,
    /// The ticket that was open when the commits began to fail, or were found to hang.
    pub(super) failed_at: u64,
    shortage: Option<Room>,
}

/// A closed batch: the input of one commit.
pub(super) struct Cut {
    pub(super) writes: VecDeque<Write>,
    /// The size of `writes`.
    pub(super) load: Load,
    pub(super) ticket: u64,
    pub(super) readings: Vec<Reading>,
    /// Whether the store is closed.
    pub(super) is_closed: bool,
}

thread_local! {
    /// This thread's transaction nesting depth, and the newest ticket of the writes in its transaction.
    static TURN: Cell<(u32, Ticket)> = const { Cell::new((0, Ticket(0))) };
    /// Whether this thread has an [`OpenBatch`].
    static KEEPS_BATCH_OPEN: Cell<bool> = const { Cell::new(false) };
}

/// A guard that keeps the batch from closing, so that the thread's transactions need no lock of their own.
pub struct OpenBatch<'a> {
    _guard: RwLockReadGuard<'a, ()>,
    /// Makes the guard `!Send`, since its state is thread-local.
    _thread: PhantomData<*const ()>,
}

impl Drop for OpenBatch<'_> {
    fn drop(&mut self) {
        KEEPS_BATCH_OPEN.set(false);
    }
}

/// A transaction: the writes caused by one event, which are committed atomically. Must not be held while
/// waiting.
pub struct Turn<'a> {
    _guard: Option<RwLockReadGuard<'a, ()>>,
    /// Makes the guard `!Send`, since its state is thread-local.
    _thread: PhantomData<*const ()>,
}

impl Drop for Turn<'_> {
    #[inline]
    fn drop(&mut self) {
        TURN.with(|turn| {
            let (depth, ticket) = turn.get();
            turn.set((depth - 1, ticket));
        });
    }
}

impl Store {
    /// Opens the store and recovers its contents. The caller must run the [`Writer`] on a dedicated thread.
    ///
    /// # Errors
    /// The store is unreadable or damaged. It is left unchanged.
    pub fn open(
        mut engine: Box<dyn Engine>,
        settings: Settings,
        clock: fn() -> Moment,
        metrics: Arc<Metrics>,
    ) -> Result<(Arc<Self>, Writer, Recovered), EngineError> {
        let mut scribe = Scribe::default();
        let recovered =
            recovery::load_within(settings.retained_memory_max, &mut *engine, clock(), &mut scribe)?;
        let headless = std::mem::take(&mut scribe.headless);
        let last_session = AtomicU64::new(headless.iter().copied().fold(recovered.last_number(), u64::max));
        let store =
            Arc::new(Self { settings, has_disk: true, last_session, ..Self::in_memory(clock, metrics) });
        headless
            .into_iter()
            .for_each(|session| store.queue(&mut store.open.lock(), Write::Ended { session }));
        engine.count_rollbacks(RollbackCounters {
            restored: store.counters.storage_restored_commits.clone(),
            missing: store.counters.storage_missing_commits.clone(),
        });
        let writer = Writer::new(Arc::clone(&store), engine, scribe, clock);
        Ok((store, writer, recovered))
    }

    /// A store without a disk, whose writes go only to standbys. Reads are never answered.
    #[must_use]
    pub fn in_memory(clock: fn() -> Moment, metrics: Arc<Metrics>) -> Self {
        Self {
            turns: RwLock::new(()),
            settings: Settings { durability: Durability::None, ..Settings::default() },
            has_disk: false,
            life: OnceLock::new(),
            is_logging: AtomicBool::new(false),
            logs_wills: AtomicBool::new(false),
            records_confirmations: AtomicBool::new(false),
            on_entries: OnceLock::new(),
            on_damage: OnceLock::new(),
            is_abandoned: Mutex::new(false),
            open: Mutex::new(Open { ticket: 1, ..Open::default() }),
            arrived: Condvar::new(),
            committed: AtomicU64::new(0),
            written: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            is_short: AtomicBool::new(false),
            backlog: Backlog::default(),
            last_session: AtomicU64::new(0),
            clock,
            counters: StorageMetrics::new(&metrics),
        }
    }

    /// Whether the node has a data directory or a remote store.
    #[must_use]
    pub fn has_disk(&self) -> bool {
        self.has_disk
    }

    /// Begins a transaction, or joins this thread's current one.
    #[inline]
    pub fn turn(&self) -> Turn<'_> {
        let (depth, ticket) = TURN.get();
        let guard = (depth == 0 && !KEEPS_BATCH_OPEN.get()).then(|| self.turns.read());
        TURN.set((depth + 1, if depth == 0 { Ticket::default() } else { ticket }));
        Turn { _guard: guard, _thread: PhantomData }
    }

    /// Keeps the batch open for several transactions of this thread. `None` if the thread holds the lock already.
    #[must_use]
    pub fn keep_batch_open(&self) -> Option<OpenBatch<'_>> {
        let is_held = 0 < TURN.get().0 || KEEPS_BATCH_OPEN.replace(true);
        (!is_held).then(|| OpenBatch { _guard: self.turns.read(), _thread: PhantomData })
    }

    /// The ticket that an acknowledgement in this transaction must wait for, covering all its writes. Zero if
    /// there were none, or if the configured durability does not wait.
    #[must_use]
    #[inline]
    pub fn ticket(&self) -> Ticket {
        TURN.get().1
    }

    /// Queues a write. Returns the ticket to wait for.
    pub fn push(&self, write: Write) -> Ticket {
        let (ticket, is_first, is_logged) = if self.has_disk {
            // Copy before the lock, which all threads need. Logging may begin in between.
            let early = self.is_logging.load(Ordering::Relaxed).then(|| write.to_entry()).flatten();
            let mut open = self.open.lock();
            let logged = self.log(&mut open, || early.or_else(|| write.to_entry()));
            self.queue(&mut open, write);
            logged
        } else {
            let entry = write.into_entry();
            self.log(&mut self.open.lock(), || entry)
        };
        if is_first {
            self.tell_entries();
        }
        if !is_logged && !self.is_synced() {
            return Ticket::default();
        }
        let (depth, latest) = TURN.get();
        TURN.set((depth, latest.max(ticket)));
        ticket
    }

    /// Adds an entry for the standbys, if there are any. Returns the open batch's ticket, whether the entry is its first,
    /// and whether it was added.
    #[inline]
    fn log(&self, open: &mut Open, entry: impl FnOnce() -> Option<Entry>) -> (Ticket, bool, bool) {
        match self.is_logging.load(Ordering::Relaxed).then(entry).flatten() {
            Some(entry) => (Ticket(open.ticket), open.uncopied.add(open.ticket, entry), true),
            None => (Ticket(open.ticket), false, false),
        }
    }

    /// Queues a write for the disk.
    pub(super) fn queue(&self, open: &mut Open, write: Write) {
        let load = Load::of(&write);
        let is_enough = self.backlog.add(load);
        if open.writes.is_empty() || is_enough {
            self.arrived.notify_one();
        }
        open.writes.push_back(write);
        open.load += load;
    }

    /// Reads a session's messages, reflecting all writes pushed so far, and calls `then` with one result per
    /// position. Unreadable messages are logged. The callback is deferred while the disk is failing.
    pub fn read(&self, session: u64, places: Vec<u64>, then: impl FnOnce(Vec<ReadCopy>) + Send + 'static) {
        self.ask(Reading::Copies { session, places, then: Box::new(then) });
    }

    /// Reads retained messages, like `read`. A topic whose message is missing or unreadable yields `None`.
    pub fn read_retained(
        &self,
        topics: Vec<TopicName>,
        then: impl FnOnce(Vec<Option<Arc<Message>>>) + Send + 'static,
    ) {
        self.ask(Reading::Retained { topics, then: Box::new(then) });
    }

    /// Reads the messages for another node, like `read`. Those that are missing or unreadable are left out.
    #[doc(hidden)]
    pub fn read_spooled(
        &self,
        peer: u128,
        places: Vec<LogPosition>,
        then: impl FnOnce(Vec<Spooled>) + Send + 'static,
    ) {
        self.ask(Reading::Spooled { peer, places, then: Box::new(then) });
    }

    /// Reads about `bytes` from this key on, only to find damage. `then` gets the key at which to go on, or `None` at the end.
    #[doc(hidden)]
    pub fn scrub(
        &self,
        from: Vec<u8>,
        bytes: usize,
        then: impl FnOnce(Result<Option<Vec<u8>>, EngineError>) + Send + 'static,
    ) {
        self.ask(Reading::Scrub { from, bytes, then: Box::new(then) });
    }

    fn ask(&self, reading: Reading) {
        self.open.lock().readings.push_back(reading);
        self.arrived.notify_one();
    }

    /// The ticket of the last commit.
    pub(super) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }

    /// Whether this ticket's writes are wherever an acknowledgement needs them: on the disk, at the standbys, or both.
    #[must_use]
    #[inline]
    pub fn has_written(&self, ticket: Ticket) -> bool {
        ticket.0 <= self.written.load(Ordering::Acquire)
    }

    /// Runs `call` when this ticket's commit succeeds or an attempt fails, so the caller must check again.
    /// Runs it at once if the commit is already on disk.
    pub fn on_news(&self, ticket: Ticket, call: Then) {
        self.wait(ticket, call, |open| &mut open.curious);
    }

    /// The metrics of this store.
    #[doc(hidden)]
    #[must_use]
    pub fn metrics(&self) -> &StorageMetrics {
        &self.counters
    }

    /// The clock of this store.
    #[must_use]
    pub fn clock(&self) -> fn() -> Moment {
        self.clock
    }

    /// Runs `call` when the next commit succeeds or fails, which may free room in the backlog. Runs it at
    /// once if nothing is pending.
    pub fn on_next_commit(&self, call: Then) {
        let mut open = self.open.lock();
        if 0 < self.backlog.load().writes {
            open.impatient.push(call);
        } else {
            drop(open);
            call();
        }
    }

    /// Runs `call` once this ticket's commit is on disk, however many attempts that takes.
    pub fn on_written(&self, ticket: Ticket, call: Then) {
        self.wait(ticket, call, |open| &mut open.patient);
    }

    fn wait(&self, ticket: Ticket, call: Then, of: impl FnOnce(&mut Open) -> &mut BTreeMap<u64, Vec<Then>>) {
        let mut open = self.open.lock();
        // Check under the lock, so that the commit's completion is not missed.
        if self.has_written(ticket) {
            drop(open);
            call();
        } else {
            of(&mut open).entry(ticket.0).or_default().push(call);
        }
    }

    /// Allocates a number for a new session, or for a Will stored outside a session.
    #[must_use]
    pub fn new_session(&self) -> u64 {
        self.last_session.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Whether messages that must be persisted can be accepted.
    #[must_use]
    #[inline]
    pub fn takes_messages(&self) -> bool {
        !self.is_failing() && !self.is_full() && !self.backlog.is_stuck()
    }

    /// Whether the disk cannot keep up, so that publishers need backpressure.
    #[must_use]
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.backlog.is_behind() && self.takes_messages()
    }

    /// Updates the backlog metrics and checks that the disk still responds. Call it periodically.
    pub fn on_tick(&self, now: Instant) {
        let Load { writes, bytes } = self.backlog.load();
        self.counters.storage_waiting.set(writes as i64);
        self.counters.storage_waiting_bytes.set(bytes as i64);
        let has_changed = {
            // Under the lock, so that nobody sees the hang with the ticket of an earlier one.
            let mut open = self.open.lock();
            self.flush_confirmation(&mut open, now);
            let has_changed = self.backlog.look(now);
            if has_changed && self.is_stuck() && !self.is_failing() {
                open.failed_at = open.ticket;
            }
            has_changed
        };
        if has_changed {
            match self.backlog.is_stuck() {
                true => warn!(
                    writes,
                    "the data directory does not respond: messages that must be stored are refused"
                ),
                false => info!("the data directory responds again"),
            }
        }
    }

    /// Whether the disk has stopped responding.
    #[doc(hidden)]
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.backlog.is_stuck()
    }

    /// Whether the last commit failed.
    #[must_use]
    #[inline]
    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Whether only the space reserved for deletions is left on the disk.
    #[must_use]
    #[inline]
    pub fn is_full(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Whether acknowledgements wait for the disk or for standbys.
    #[must_use]
    pub fn is_waited_for(&self) -> bool {
        self.is_synced() || self.is_replicated()
    }

    /// Whether acknowledgements wait for the disk.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.settings.durability == Durability::Sync
    }

    /// The reason that messages which must be persisted are currently refused, if any.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        if self.backlog.is_stuck() {
            return Some("the disk does not respond".to_owned());
        }
        let open = self.open.lock();
        let shortage = || open.shortage.map(|room| format!("the disk is nearly full: {room}"));
        open.obstacle.clone().or_else(shortage)
    }

    /// Whether the store has lost commits that cannot be written again. Only a restart goes on with what is left.
    #[must_use]
    pub fn has_lost_commits(&self) -> bool {
        0 < self.counters.storage_missing_commits.get()
    }

    /// Lets the writer end when it has written everything.
    pub fn close(&self) {
        self.open.lock().is_closed = true;
        self.arrived.notify_one();
    }

    /// Drops the writes and callbacks that a stopped node has left. None of them is ever acknowledged.
    pub fn free(&self) {
        let mut open = self.open.lock();
        let empty = Open { ticket: open.ticket, is_closed: true, ..Open::default() };
        let left = std::mem::replace(&mut *open, empty);
        // Dropping a callback may push a write.
        drop(open);
        drop(left);
    }

    /// Time for which the writer collects writes before committing.
    pub(super) fn pause(&self) -> Duration {
        match self.settings.durability {
            Durability::Sync => Duration::ZERO,
            Durability::Async | Durability::None => self.settings.flush_interval,
        }
    }

    pub(super) fn syncs(&self) -> bool {
        self.settings.durability != Durability::None && !seeded_bugs::has(Bug::SyncSkipped)
    }

    /// Closes the current batch and returns its writes, with the next read requests.
    pub(super) fn cut(&self) -> Cut {
        let _alone = self.turns.write();
        let mut open = self.open.lock();
        if !open.writes.is_empty() {
            self.add_confirmation(&mut open);
        }
        let ticket = open.ticket;
        open.ticket += 1;
        let readings = open.readings.len().min(READINGS_MAX);
        Cut {
            ticket,
            readings: open.readings.drain(..readings).collect(),
            writes: std::mem::take(&mut open.writes),
            load: std::mem::take(&mut open.load),
            is_closed: open.is_closed,
        }
    }

    /// Records that all writes up to this ticket, of size `load`, are committed, and runs their callbacks.
    pub(super) fn on_commit(&self, ticket: u64, load: Load) {
        self.backlog.remove(load);
        self.committed.store(ticket, Ordering::Release);
        self.is_failing.store(false, Ordering::Relaxed);
        let mut impatient = Vec::new();
        self.advance(|open| {
            open.obstacle = None;
            impatient = std::mem::take(&mut open.impatient);
        });
        impatient.into_iter().for_each(|call| call());
    }

    /// Applies a change, and runs the callbacks of the tickets that need not wait any more.
    pub(super) fn advance(&self, change: impl FnOnce(&mut Open)) {
        let calls = {
            let mut open = self.open.lock();
            change(&mut open);
            let committed = self.committed();
            let on_disk = if self.is_synced() { committed } else { open.ticket - 1 };
            let through = on_disk.min(open.uncopied.copied_through(committed));
            self.written.fetch_max(through, Ordering::AcqRel);
            let Open { curious, patient, .. } = &mut *open;
            [curious, patient].map(|calls| {
                let later = calls.split_off(&(through + 1));
                std::mem::replace(calls, later)
            })
        };
        calls.into_iter().flat_map(BTreeMap::into_values).flatten().for_each(|call| call());
    }

    /// Records a failed commit and runs the callbacks that want to know of failures.
    pub(super) fn on_refusal(&self, error: &EngineError) {
        let (calls, impatient) = {
            let mut open = self.open.lock();
            if !self.is_failing.swap(true, Ordering::Relaxed) {
                open.failed_at = open.ticket;
            }
            open.obstacle = Some(error.to_string());
            (std::mem::take(&mut open.curious), std::mem::take(&mut open.impatient))
        };
        calls.into_values().flatten().chain(impatient).for_each(|call| call());
    }

    /// Records that disk space is too short for new messages, or with `None` that it suffices again.
    pub(super) fn on_shortage(&self, shortage: Option<Room>) {
        self.is_short.store(shortage.is_some(), Ordering::Relaxed);
        self.open.lock().shortage = shortage;
    }
}
