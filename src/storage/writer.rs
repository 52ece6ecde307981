//! The writer thread. Uses group commit: all writes that arrive while the disk is busy go into the next
//! commit.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::session::Absent;
use flockmq_runtime::tasks::Batching;
use flockmq_runtime::{error, info, warn};

use super::backlog::Load;
use super::batch::Batch;
use super::engine::{Condition, Engine, EngineError, Lenient};
use super::flights;
use super::moment::Moment;
use super::redating::Redating;
use super::scribe::{self, Scribe};
use super::store::{Cut, Reading, Store};
use super::write::Write;

/// Retry interval while the disk is failing or has no space for new messages.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The time after which a commit without a sync gets one. It leaves half a second of the promised five to the disk.
const SYNC_DELAY: Duration = Duration::from_millis(4_500);

/// Performs a [`Store`]'s writes and reads. Blocks, so it runs on a dedicated thread.
pub struct Writer {
    store: Arc<Store>,
    engine: Box<dyn Engine>,
    scribe: Scribe,
    clock: fn() -> Moment,
    /// Writes not yet added to `batch`.
    writes: VecDeque<Write>,
    /// Uncommitted entries, including those of failed attempts.
    batch: Batch,
    /// The newest ticket among the pending writes.
    ticket: u64,
    /// The size of the pending writes.
    load: Load,
    /// Whether the batch has more than [writes whose sync may wait](Write::may_defer_sync).
    needs_sync: bool,
    /// The time at which the commits without a sync get one.
    sync_at: Option<Instant>,
    is_failing: bool,
    condition: Condition,
    redating: Redating,
    /// Reads that failed. The next commit shows whether the messages are lost or the whole disk is
    /// unavailable.
    doubted: Vec<Reading>,
    /// Reads of damaged entries while the node stops for a repair. An answer would make their sessions drop those messages.
    unanswered: Vec<Reading>,
}

impl Writer {
    pub(super) fn new(
        store: Arc<Store>,
        engine: Box<dyn Engine>,
        scribe: Scribe,
        clock: fn() -> Moment,
    ) -> Self {
        Self {
            store,
            engine,
            scribe,
            clock,
            writes: VecDeque::new(),
            batch: Batch::default(),
            ticket: 0,
            load: Load::default(),
            needs_sync: false,
            sync_at: None,
            is_failing: false,
            condition: Condition::default(),
            redating: Redating::new(clock()),
            doubted: Vec::new(),
            unanswered: Vec::new(),
        }
    }

    /// Runs until the store is closed and all writes are committed. If the disk is failing at that point,
    /// pending writes are lost.
    pub fn run(self) {
        self.run_batched(&Batching::new(Duration::ZERO));
    }

    /// Like [`Writer::run`], with a pause between commits while the node batches its events.
    #[doc(hidden)]
    pub fn run_batched(mut self, batching: &Batching) {
        loop {
            let is_closed = self.collect();
            let began = (self.clock)().now;
            self.write();
            // Long queues are read between commits, and need the writer at once.
            let is_free =
                |_: &Duration| !self.store.backlog.is_due() && self.store.open.lock().readings.is_empty();
            if let Some(interval) = batching.commit_interval().filter(is_free) {
                let next = began + interval;
                std::thread::sleep(next.saturating_duration_since((self.clock)().now));
            }
            if is_closed && (self.is_failing || self.store.open.lock().writes.is_empty()) {
                return;
            }
        }
    }

    /// Waits until it is time for a commit, and reads meanwhile. True when the store is closed.
    fn collect(&mut self) -> bool {
        let pause = match () {
            () if self.is_failing => RETRY_PAUSE,
            () if self.condition.is_busy => Duration::ZERO,
            () => self.store.pause(),
        };
        let until = (self.clock)().now + pause;
        loop {
            let until = self.sync_at.filter(|_| !self.is_failing).map_or(until, |at| at.min(until));
            let left = until.saturating_duration_since((self.clock)().now);
            let mut open = self.store.open.lock();
            let is_behind = self.store.committed() < self.ticket;
            let now = (self.clock)().now;
            let until_sync = self.sync_at.map(|at| at.saturating_duration_since(now));
            let timer = self.scribe.flights.pause(now).into_iter().chain(until_sync).min();
            let has_work = is_behind
                || self.is_failing
                || self.condition.is_busy
                || !open.writes.is_empty()
                || timer.is_some_and(|pause| pause.is_zero());
            let is_time = left.is_zero() || !self.is_failing && self.store.backlog.is_due();
            match (open.is_closed, is_time) {
                (true, _) => return true,
                (false, true) if has_work || !self.doubted.is_empty() => return false,
                (false, _) if !open.readings.is_empty() => {
                    drop(open);
                    // An error here recurs in the commit, which reports it.
                    _ = self.in_step(Self::take_up);
                }
                (false, true) if self.condition.shortage.is_some() || self.engine.is_sweeping() => {
                    if self.store.arrived.wait_for(&mut open, RETRY_PAUSE).timed_out() {
                        return false;
                    }
                }
                (false, true) => match timer {
                    Some(pause) => _ = self.store.arrived.wait_for(&mut open, pause),
                    None => self.store.arrived.wait(&mut open),
                },
                (false, false) => _ = self.store.arrived.wait_for(&mut open, left),
            }
        }
    }

    /// Runs an operation that may block on the disk, recording its start time for stall detection.
    fn in_step<T>(&mut self, act: impl FnOnce(&mut Self) -> T) -> T {
        self.store.backlog.on_step(Some((self.clock)().now));
        let outcome = act(self);
        self.store.backlog.on_step(None);
        outcome
    }

    /// Commits all pending writes.
    pub fn write(&mut self) {
        self.in_step(Self::write_all);
    }

    fn write_all(&mut self) {
        let taken_up = self.take_up().or_else(|error| self.go_on_without(&error));
        match taken_up.and_then(|()| self.commit()) {
            Ok(()) => {
                if std::mem::take(&mut self.is_failing) {
                    info!("the data directory is writable again");
                }
                self.store.on_commit(self.ticket, std::mem::take(&mut self.load));
                for reading in std::mem::take(&mut self.doubted) {
                    if self.engine.has_transient_read_errors() {
                        self.read(reading);
                    } else {
                        self.read_on_working_disk(reading);
                    }
                }
                self.tend();
            }
            Err(error) => {
                if !std::mem::replace(&mut self.is_failing, true) {
                    error!(%error, "the data directory cannot be written: messages that must be stored are refused");
                }
                self.store.counters.storage_errors.inc();
                self.store.counters.storage_failing.set(1);
                self.store.on_refusal(&error);
            }
        }
    }

    /// Runs engine maintenance and publishes the free-space status.
    fn tend(&mut self) {
        let before = std::mem::replace(&mut self.condition, self.engine.tend());
        let shortage = self.condition.shortage;
        self.store.counters.storage_failing.set(i64::from(shortage.is_some()));
        match (before.shortage, shortage) {
            (None, Some(room)) => {
                warn!("the disk is nearly full: {room}. Messages that must be stored are refused")
            }
            (Some(_), None) => info!("the disk has free space again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        if before.shortage.is_some() || shortage.is_some() {
            self.store.on_shortage(shortage);
        }
    }

    /// Adds newly queued writes to the next commit, and serves read requests.
    fn take_up(&mut self) -> Result<(), EngineError> {
        let Cut { mut writes, load, ticket, readings, is_closed } = self.store.cut();
        scribe::cancel_delivered(&mut writes);
        self.scribe.look_ahead(&writes);
        self.load += load;
        self.ticket = ticket;
        let moment = (self.clock)();
        let len = self.batch.len();
        let mut added = self.redating.look(&mut *self.engine, moment, &mut self.batch);
        self.needs_sync |= is_closed || self.batch.len() != len;
        for write in std::mem::take(&mut self.writes).into_iter().chain(writes) {
            self.needs_sync |= !write.may_defer_sync();
            // After a read error, defer only the writes that depend on reading the store, which are few.
            if added.is_ok() || write.is_independent() {
                match self.scribe.add(&mut *self.engine, moment, &write, &mut self.batch) {
                    Ok(()) => continue,
                    Err(error) => added = Err(error),
                }
            }
            self.writes.push_back(write);
        }
        // On shutdown, persist all in-flight deliveries without the usual delay.
        let late = moment.now + if is_closed { flights::WRITTEN_AFTER } else { Duration::ZERO };
        let len = self.batch.len();
        self.scribe.add_flights(late, &mut self.batch);
        self.needs_sync |= self.batch.len() != len;
        for reading in readings {
            match &added {
                Ok(()) => self.read(reading),
                Err(_) => self.doubted.push(reading),
            }
        }
        added
    }

    /// Handles a write that depends on unreadable entries. If the disk still accepts a commit, those entries
    /// are damaged and count as lost, so that they do not block all other writes.
    fn go_on_without(&mut self, error: &EngineError) -> Result<(), EngineError> {
        if self.engine.has_transient_read_errors() {
            return Err(error.clone());
        }
        self.engine.commit(&Batch::default(), self.store.syncs())?;
        if self.store.report_damage(error) {
            return Err(error.clone());
        }
        error!(%error, "a part of the store cannot be read, so the messages queued there are lost");
        self.store.counters.storage_errors.inc();
        let moment = (self.clock)();
        for write in std::mem::take(&mut self.writes) {
            self.scribe.add(&mut Lenient(&mut *self.engine), moment, &write, &mut self.batch)?;
        }
        Ok(())
    }

    /// Serves a read request. If any message is unreadable, the whole request is retried after the next
    /// commit.
    fn read(&mut self, reading: Reading) {
        if let Some((reading, _)) = self.try_read(reading) {
            self.doubted.push(reading);
        }
    }

    /// Repeats a failed read after a successful commit, so that anything still unreadable is damaged.
    fn read_on_working_disk(&mut self, reading: Reading) {
        if self.store.on_damage.get().is_none() {
            return self.read_what_is_left(reading);
        }
        match self.try_read(reading) {
            Some((reading, error)) if self.store.report_damage(&error) => self.unanswered.push(reading),
            Some((reading, _)) => self.read_what_is_left(reading),
            None => {}
        }
    }

    /// Serves a read request, or returns it with the first error.
    fn try_read(&mut self, reading: Reading) -> Option<(Reading, EngineError)> {
        let (engine, batch, moment) = (&mut *self.engine, &self.batch, (self.clock)());
        match reading {
            Reading::Copies { session, places, then } => {
                match scribe::read_copies(&mut self.scribe, engine, batch, moment, session, &places) {
                    Ok(copies) => then(copies),
                    Err(error) => return Some((Reading::Copies { session, places, then }, error)),
                }
            }
            Reading::Spooled { peer, places, then } => {
                let read = |place: &_| scribe::read_spooled(engine, batch, moment, peer, *place).transpose();
                match places.iter().filter_map(read).collect() {
                    Ok(messages) => then(messages),
                    Err(error) => return Some((Reading::Spooled { peer, places, then }, error)),
                }
            }
            Reading::Retained { topics, then } => {
                let read = |topic| scribe::read_retained(engine, batch, moment, topic);
                match topics.iter().map(read).collect() {
                    Ok(messages) => then(messages),
                    Err(error) => return Some((Reading::Retained { topics, then }, error)),
                }
            }
            Reading::Scrub { from, bytes, then } => match engine.scrub(&from, bytes) {
                Ok(next) => then(Ok(next)),
                Err(error) => return Some((Reading::Scrub { from, bytes, then }, error)),
            },
        }
        None
    }

    /// Retries a read request message by message. Messages that are still unreadable are lost.
    fn read_what_is_left(&mut self, reading: Reading) {
        let moment = (self.clock)();
        match reading {
            Reading::Copies { session, places, then } => {
                let mut copies = Vec::with_capacity(places.len());
                for place in places {
                    let (scribe, engine) = (&mut self.scribe, &mut *self.engine);
                    let copy = scribe::read_copy(scribe, engine, &self.batch, moment, session, place);
                    match copy {
                        Ok(copy) => copies.push((place, copy.ok_or(Absent::Gone))),
                        Err(error) => {
                            error!(session, place, %error, "a queued message cannot be read: it is lost");
                            self.store.counters.storage_errors.inc();
                            copies.push((place, Err(Absent::Unreadable)));
                        }
                    }
                }
                then(copies);
            }
            Reading::Spooled { peer, places, then } => {
                let read = |place| {
                    let message = scribe::read_spooled(&mut *self.engine, &self.batch, moment, peer, place);
                    let message = message.inspect_err(|error| {
                        error!(%error, "a message for another node cannot be read: it is lost");
                        self.store.counters.storage_errors.inc();
                    });
                    message.unwrap_or(None)
                };
                then(places.into_iter().filter_map(read).collect());
            }
            Reading::Retained { topics, then } => {
                let mut messages = Vec::with_capacity(topics.len());
                for topic in topics {
                    let message = scribe::read_retained(&mut *self.engine, &self.batch, moment, &topic);
                    let message = message.inspect_err(|error| {
                        error!(topic = topic.as_str(), %error, "a retained message cannot be read: it is not \
                             delivered");
                        self.store.counters.storage_errors.inc();
                    });
                    messages.push(message.unwrap_or(None));
                }
                then(messages);
            }
            Reading::Scrub { from, bytes, then } => then(self.engine.scrub(&from, bytes)),
        }
    }

    fn commit(&mut self) -> Result<(), EngineError> {
        let now = (self.clock)().now;
        let is_probe = self.is_failing || !self.doubted.is_empty();
        let must_sync = self.needs_sync || is_probe || self.sync_at.is_some_and(|at| at <= now);
        if self.batch.is_empty() && !is_probe && !(must_sync && self.sync_at.is_some()) {
            self.needs_sync = false;
            return Ok(()); // The changes cancelled each other out.
        }
        let outcome = self.engine.commit(&self.batch, must_sync && self.store.syncs());
        if outcome.is_err() {
            self.batch.on_doubt();
            return outcome;
        }
        let is_deferred = !must_sync && self.store.syncs();
        self.sync_at = is_deferred.then(|| self.sync_at.unwrap_or(now + SYNC_DELAY));
        self.needs_sync = false;
        self.store.counters.storage_commits.inc();
        self.store.counters.storage_writes.inc_by(self.batch.len() as u64);
        self.redating.on_commit(&self.batch);
        self.batch.clear();
        Ok(())
    }
}
