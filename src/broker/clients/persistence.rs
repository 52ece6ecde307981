//! Session persistence: every change of a persistent session goes to the store, and packets that promise
//! durability to a client are held until the commit.
//!
//! Queues that exceed their share of memory spill. The excess stays only on disk and is read ahead for the
//! client: the store's thread reads, the connection task sends.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use flockmq_cluster::Stamp;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::message::{DurabilityWait, Message};
use flockmq_mqtt::session::{
    Blank, Change, Lazy, Outbox, Packets, ReadCopy, Remains, Snapshot, StagedQueue, Will,
};
use flockmq_mqtt::session_log::{Entry, Log as _, Restated};
use flockmq_runtime::headroom::Headroom;
use flockmq_storage::{Away, Head, LastWill, Store, Ticket, WillWrite, Write};
use parking_lot::Mutex;

use super::Clients;
use super::Screen;
use super::client::{Client, Generation, Wire};
use super::state::ClientState;
use crate::context::stored_stamp;
use crate::events::is_of_worker;

/// Initial read-ahead, in queue bytes. Doubles, up to the session's share of memory, whenever the client
/// drains its queue before the next read completes.
const READ_AHEAD_MIN: usize = 256 << 10;

/// One session may use the memory limit for all queues divided by this number.
const SHARE: usize = 16;
/// The largest share of a bridge's queue. It rides out a burst; a longer backlog waits for a target that is down.
const BRIDGE_SHARE_MAX: usize = 64 << 20;
/// The same while such a backlog is on the disk. Memory then serves only to read ahead.
const BRIDGE_SPILLED_SHARE_MAX: usize = 8 << 20;

/// The persistence state of one client's session.
pub(crate) struct Kept {
    pub(crate) store: Arc<Store>,
    /// Whether the client is in the broker's client map, so that it can no longer lose the race for its
    /// identifier.
    is_listed: bool,
    /// Whether the whole queue must stay in memory.
    is_pinned: bool,
    /// Whether the session's head (everything but subscriptions and messages) has changed.
    has_other_head: bool,
    /// The ticket of the latest [`ClientState::note_input`].
    input: Ticket,
    /// Memory for the queues of all sessions, in bytes.
    pub(crate) queue_memory_max: usize,
    pub(super) holdings: Lazy<Holdings>,
}

/// The records and pending operations that a client has in the store. An idle clean session has none.
#[derive(Default)]
pub(super) struct Holdings {
    /// The session's number in the store; `None` if it ends with its connection.
    session: Option<u64>,
    /// The number of the Will's own record, used when the session is not stored.
    last_will: Option<u64>,
    /// The ticket of the latest change.
    latest: Ticket,
    /// The ticket that all further output waits for. See [`Client::hold_until_confirmed`].
    barrier: Ticket,
    /// The latest ticket whose commit wakes the connection.
    awaited: Ticket,
    /// The durability wait of the client's latest message that had copies on peers.
    durability_wait: DurabilityWait,
    /// Whether the connection is registered to wake when another peer's copy becomes durable.
    awaits_peers: Arc<AtomicBool>,
    /// The pending read of spilled messages for the current connection.
    reading: Option<ReadSlot>,
    /// Size of one read, in queue bytes.
    read_ahead: usize,
    /// Whether the session has been reported to [`Unacknowledged`](crate::unacknowledged::Unacknowledged) since its last connection.
    is_reported: bool,
    /// Spilled messages up to this queue position were queued under different rights.
    pub(super) withheld_through: u64,
}

impl Blank for Holdings {
    fn blank() -> &'static Self {
        static BLANK: LazyLock<Holdings> = LazyLock::new(Holdings::default);
        &BLANK
    }
}

struct OnDisk {
    store: Arc<Store>,
    session: u64,
}

/// The slot in which the store returns the result of a read.
pub(crate) type ReadSlot = Arc<Mutex<Option<Vec<ReadCopy>>>>;

impl Kept {
    /// `session` is the number of a session that is already stored; `None` if it is not stored yet.
    pub(crate) fn new(store: &Arc<Store>, session: Option<u64>, queue_memory_max: usize) -> Self {
        Self {
            store: Arc::clone(store),
            is_listed: session.is_some(),
            is_pinned: false,
            has_other_head: false,
            input: Ticket::default(),
            queue_memory_max,
            holdings: session
                .map(|_| Lazy::from(Holdings { session, ..Holdings::default() }))
                .unwrap_or_default(),
        }
    }

    /// Frees the holdings if nothing is stored or awaited. No output may be held.
    pub(super) fn shrink(&mut self) {
        self.holdings.free_if(|it| {
            it.session.is_none()
                && it.latest == Ticket::default()
                && it.last_will.is_none()
                && it.reading.is_none()
                && it.withheld_through == 0
                && it.durability_wait.is_kept()
                && self.store.has_written(it.awaited.max(it.barrier))
        });
    }

    /// Whether the Will of a non-persisted session may have changed since the last call.
    fn takes_last_will(&mut self) -> bool {
        self.holdings.session.is_none()
            && self.is_listed
            && self.store.has_disk()
            && std::mem::take(&mut self.has_other_head)
    }

    /// Arranges to wake the connection when the peer copies that block the first held packet become durable.
    fn await_peers(&mut self, outbox: &Outbox, wire: &Arc<dyn Wire>) {
        let Some((ticket, durability_wait)) = outbox.first_held() else { return };
        if durability_wait.is_kept() {
            // The last copy may have become durable since the caller's look, with no callback waiting for it.
            if self.store.has_written(Ticket::of_number(ticket)) {
                wire.wake();
            }
            return;
        }
        let Holdings { awaits_peers, .. } = &mut *self.holdings;
        if awaits_peers.swap(true, Ordering::AcqRel) {
            return;
        }
        let (awaits_peers, wire) = (Arc::clone(awaits_peers), Arc::clone(wire));
        durability_wait.on_news(Box::new(move || {
            awaits_peers.store(false, Ordering::Release);
            wire.wake();
        }));
    }
}

impl ClientState {
    /// The client is in the broker's list.
    pub(crate) fn on_listed(&mut self) {
        if let Some(kept) = &mut self.kept {
            kept.is_listed = true;
        }
    }

    /// Keeps the whole queue in memory, or lets it spill again.
    pub(crate) fn pin(&mut self, is_pinned: bool) {
        if let Some(kept) = &mut self.kept {
            kept.is_pinned = is_pinned;
        }
    }

    /// Restates a stored session in the log, without the contents of its queue, and returns its number. Of any other session
    /// it restates only the Will.
    pub(crate) fn restate(&self) -> Option<u64> {
        self.log_last_will();
        let (store, number) = self.stored()?;
        let (mut changes, places) = self.session.restate();
        changes
            .extend(self.replays.iter().flat_map(|replays| replays.outstanding()).map(Change::Outstanding));
        store.append(Entry::Restated(number, Box::new(Restated { head: self.head(), changes, places })));
        Some(number)
    }

    /// Marks the session's head (everything but subscriptions and messages) as changed.
    pub(crate) fn on_other_head(&mut self) {
        if let Some(kept) = &mut self.kept {
            kept.has_other_head = true;
        }
    }

    /// Resets the pending wake-ups and reads, which belonged to the previous connection.
    pub(super) fn on_other_wire(&mut self) {
        if let Some(holdings) = self.kept.as_mut().and_then(|kept| kept.holdings.if_used()) {
            holdings.awaited = Ticket::default();
            holdings.awaits_peers = Arc::default();
            holdings.reading = None;
            holdings.is_reported = false;
        }
    }

    /// Whether the session is persisted.
    pub(crate) fn is_kept(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.holdings.session.is_some())
    }

    /// Notes input whose effects would remain if the session were dropped: a CONNECT, a PUBLISH, a Will or a merge.
    pub(crate) fn note_input(&mut self, ticket: Ticket) {
        if let Some(kept) = &mut self.kept {
            kept.input = kept.input.max(ticket);
        }
    }

    /// Whether such input came after this batch of the log, or a message of the client still waits for a peer.
    pub(crate) fn has_input_after(&self, batch: u64) -> bool {
        self.kept
            .as_ref()
            .is_some_and(|kept| batch < kept.input.number() || !kept.holdings.durability_wait.is_kept())
    }

    /// Whether the session has changed after this batch of the log.
    pub(crate) fn has_changed_after(&self, batch: u64) -> bool {
        self.kept.as_ref().is_some_and(|kept| batch < kept.holdings.latest.number())
    }

    /// Returns the store and the session's number in it.
    pub(crate) fn stored(&self) -> Option<(&Arc<Store>, u64)> {
        let kept = self.kept.as_ref()?;
        Some((&kept.store, kept.holdings.session?))
    }

    /// Stops persisting an ended session but leaves it on disk while a guard from [`on_disk`] exists.
    pub(crate) fn leave_on_disk(&mut self) {
        self.session.stop_changes();
        if let Some(kept) = &mut self.kept {
            kept.holdings.session = None;
        }
    }

    /// Has the messages of a merged staged queue supplied to the standbys, and checked against the client's rights.
    pub(crate) fn after_staged_merge(&mut self) {
        let Some(kept) = &mut self.kept else { return };
        kept.holdings.withheld_through = self.session.spilled_through();
        kept.holdings.session.inspect(|number| kept.store.append(Entry::Awaited(*number, Vec::new())));
    }

    /// Puts the large unacknowledged messages of an offline client back into its queue. Returns whether there were any.
    pub(super) fn requeue_large(&mut self) -> bool {
        let is_idle = !self.ended && self.rare.moving.is_none() && !self.is_reserved;
        let Some(kept) = self.kept.as_mut().filter(|kept| is_idle && !kept.is_pinned) else { return false };
        if self.session.requeue_large() == 0 {
            return false;
        }
        if kept.holdings.withheld_through != 0 {
            // The messages that have not been checked against the client's rights have new positions.
            kept.holdings.withheld_through = self.session.spilled_through();
        }
        true
    }

    /// Keeps the large messages of a persistent session on the disk while too many are in flight on this node.
    pub(super) fn look_at_unacknowledged(&mut self) {
        let holds_back = self.queue_metrics.unacknowledged().is_full()
            && self.session.is_persistent()
            && !is_of_worker(self.session.client_id().as_str());
        if let Some(outbox) = self.outbox.if_needed(holds_back) {
            outbox.set_holds_back_large(holds_back);
        }
    }

    /// Returns the snapshot of a session that ends by a merge on this node. A spilled queue becomes a staged one.
    pub(crate) fn snapshot_to_dissolve(&mut self) -> Snapshot {
        let Some((store, number)) = self.stored().filter(|_| self.session.has_spilled()) else {
            return self.session.snapshot();
        };
        let staged = StagedQueue::of_session(Arc::<Store>::clone(store), number);
        self.session.spill(0);
        let mut snapshot = self.session.snapshot();
        snapshot.set_staged(staged);
        self.leave_on_disk();
        snapshot
    }

    /// Takes the part of the outbox that is no longer held.
    pub(super) fn take_free(&mut self) -> Packets {
        let Some(kept) = &mut self.kept else { return self.outbox.take_free(|_| true) };
        let free = self.outbox.take_free(|ticket| kept.store.has_written(Ticket::of_number(ticket)));
        if let Some(wire) = &self.wire {
            kept.await_peers(&self.outbox, wire);
        }
        free
    }

    /// The Will, pending or armed, with its whole delay.
    pub(crate) fn will_with_delay(&self) -> Option<(Box<Will>, Duration)> {
        match (&self.rare.pending_will, self.session.armed_will()) {
            (Some(pending), _) => Some((pending.will.clone(), pending.will.delay())),
            (None, will) => will.map(|(will, wait)| (Box::new(will.clone()), wait)),
        }
    }

    fn head(&self) -> Head {
        let mut snapshot = self.session.snapshot_of_self();
        let is_away = self.wire.is_none();
        snapshot.will = self.will_with_delay();
        Head {
            client: self.session.client_id().clone(),
            epoch: stored_stamp(self.epoch),
            clean_since: self.clean_since.map(|time| stored_stamp(Stamp { time: time.get(), ..self.epoch })),
            away: is_away.then_some(Away { ends_at: self.rare.ends_at, will_at: self.will_at() }),
            snapshot: Box::new(snapshot),
        }
    }

    /// Takes the result of the current connection's read, if it has completed.
    fn take_answer(&mut self) -> Option<Vec<ReadCopy>> {
        let kept = self.kept.as_mut()?;
        let copies = kept.holdings.reading.as_ref()?.lock().take()?;
        kept.holdings.reading = None;
        if self.session.queued_here() == 0 {
            kept.holdings.read_ahead *= 2; // The client had to wait for this read.
        }
        Some(copies)
    }

    /// Stores or deletes the Will of a session that ends with its connection.
    fn keep_last_will(&mut self) {
        let Some(kept) = &mut self.kept else { return };
        if !kept.takes_last_will() {
            return;
        }
        let will = self.session.armed_will().filter(|_| !self.ended);
        let write = match (kept.holdings.last_will, will) {
            (None, Some((will, _))) => {
                let number = kept.store.new_session();
                kept.holdings.last_will = Some(number);
                let client = self.session.client_id().clone();
                let epoch = stored_stamp(self.epoch);
                WillWrite::Armed(LastWill {
                    number,
                    client,
                    epoch,
                    snapshot: Box::new(Snapshot::of_will(will)),
                })
            }
            (Some(number), None) => {
                kept.holdings.last_will = None;
                kept.store.append_will(|| Entry::Ended(number));
                WillWrite::Over { number }
            }
            (Some(_), Some(_)) | (None, None) => return,
        };
        // The entry comes first, so that the write's ticket covers it, and the CONNACK waits for both.
        self.log_last_will();
        if let Some(kept) = &self.kept {
            kept.store.push(Write::Will(write));
        }
    }

    /// Gives the standbys the stored Will of a session that ends with its connection, if there is one.
    fn log_last_will(&self) {
        let Some(kept) = &self.kept else { return };
        let Some((number, (will, _))) = kept.holdings.last_will.zip(self.session.armed_will()) else {
            return;
        };
        kept.store.append_will(|| {
            let client = self.session.client_id().clone();
            let epoch = stored_stamp(self.epoch);
            let snapshot = Box::new(Snapshot::of_will(will));
            Entry::Will(number, Box::new(Head { client, epoch, clean_since: None, away: None, snapshot }))
        });
    }
}

impl Remains for OnDisk {}

impl Drop for OnDisk {
    fn drop(&mut self) {
        self.store.push(Write::Ended { session: self.session });
    }
}

impl fmt::Debug for OnDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OnDisk").field(&self.session).finish()
    }
}

impl Client {
    /// Counts and persists the changes. Called with the lock held, so that the store receives them in order.
    pub(crate) fn keep(&self, state: &mut ClientState) {
        state.count();
        if let Some(kept) = &state.kept {
            let is_persistent = state.session.is_persistent() && !state.ended;
            // A session that now ends with its connection may have been persistent before and still have
            // spilled messages.
            let is_needed = state.session.has_spilled() && (!state.ended || state.rare.is_redispatching);
            match kept.holdings.session {
                None if is_persistent && kept.is_listed => self.begin(state, None),
                None => state.keep_last_will(),
                Some(session) if is_persistent || is_needed => self.write_changes(state, session),
                Some(session) => {
                    self.end(state, session);
                    state.keep_last_will();
                }
            }
            self.balance(state);
        } else {
            // A worker's journal is on for the sake of its positions.
            drop(state.session.take_changes());
        }
        state.rest_replays();
        self.has_replays.store(state.replays.is_some(), Ordering::Relaxed);
        state.settle();
    }

    /// Stores a new session under the number of its staged queue.
    pub(crate) fn claim_staged(&self, state: &mut ClientState, staged: &StagedQueue) {
        self.begin(state, Some(staged.claim()));
        if let Some((store, number)) = state.stored() {
            store.append(Entry::Awaited(number, state.session.restate().1));
        }
    }

    /// Prepares the merge of a staged queue, whose messages are only on the disk.
    pub(crate) fn before_staged_merge(&self, state: &mut ClientState) {
        state.outdate_departure();
        if !state.is_kept() && !state.ended {
            self.begin(state, None);
        }
    }

    fn begin(&self, state: &mut ClientState, number: Option<u64>) {
        state.session.start_changes();
        state.replays.iter_mut().for_each(|replays| replays.touch_all());
        let Some(kept) = &mut state.kept else { return };
        let session = number.unwrap_or_else(|| kept.store.new_session());
        kept.store.append(Entry::Begun(session));
        kept.holdings.session = Some(session);
        kept.has_other_head = true;
        self.write_changes(state, session);
    }

    fn end(&self, state: &mut ClientState, session: u64) {
        state.session.stop_changes();
        if let Some(kept) = &mut state.kept {
            kept.holdings.session = None;
            kept.holdings.latest = kept.store.push(Write::Ended { session });
        }
    }

    fn write_changes(&self, state: &mut ClientState, session: u64) {
        let (mut changes, is_binding) = state.session.take_changes();
        if let Some(replays) = &mut state.replays {
            changes.extend(replays.take_changes());
        }
        let has_other_head = state.kept.as_mut().is_some_and(|kept| std::mem::take(&mut kept.has_other_head));
        let head = has_other_head.then(|| state.head());
        let Some(kept) = &mut state.kept else { return };
        if let Some(head) = head {
            kept.holdings.latest = kept.store.push(Write::Head { session, head });
        }
        if !changes.is_empty() {
            // A QoS 2 message counts even if its connection ends before the answer is held.
            let is_input = changes.iter().any(|change| matches!(change, Change::Taken(_)));
            kept.holdings.latest = kept.store.push(Write::Changes { session, changes });
            if is_input {
                kept.input = kept.holdings.latest;
            }
        }
        if is_binding {
            let latest = kept.holdings.latest;
            self.hold(state, latest, DurabilityWait::default());
        } else if !kept.store.has_written(kept.holdings.barrier) && !kept.store.is_failing() {
            // A full disk does not stop a worker, whose deliveries make room on it.
            let barrier = kept.holdings.barrier;
            self.hold(state, barrier, DurabilityWait::default());
        }
    }

    /// Holds a worker's present and future output until its latest copy is stored. Otherwise a bridge could pass on a
    /// QoS 2 message that the adopter does not know, and the publisher's resend would follow it with another id.
    pub(super) fn hold_until_confirmed(&self, state: &mut ClientState) {
        // The first hold of a packet decides, so the earlier barrier must not get the new copy.
        let earlier = state.kept.as_mut().map(|kept| std::mem::take(&mut kept.holdings.barrier));
        self.keep(state);
        if let Some(kept) = &mut state.kept {
            kept.holdings.barrier = kept.holdings.latest.max(earlier.unwrap_or_default());
        }
        self.keep(state);
    }

    /// Holds the client's output until this ticket is committed and the copies for peers are durable, on the
    /// peers or in the local spool.
    pub(crate) fn hold(&self, state: &mut ClientState, ticket: Ticket, durability_wait: DurabilityWait) {
        let ClientState { kept: Some(kept), wire: Some(wire), outbox, .. } = state else { return };
        if kept.store.has_written(ticket) && durability_wait.is_kept() {
            return;
        }
        kept.holdings.durability_wait.extend(&durability_wait);
        outbox.hold(ticket.number(), durability_wait);
        // Set the flag before registering callbacks, which may run at once.
        self.is_held.store(true, Ordering::Relaxed);
        kept.await_peers(outbox, wire);
        if kept.holdings.awaited < ticket {
            kept.holdings.awaited = ticket;
            let wire = Arc::clone(wire);
            kept.store.on_news(ticket, Box::new(move || wire.wake()));
        }
    }

    /// Sends the output that was held for the disk. If the store is failing, disconnects the client instead,
    /// without the pending acknowledgements.
    pub fn settle(&self, generation: Generation) {
        if !self.is_held.load(Ordering::Relaxed) {
            return;
        }
        self.flush();
        let is_refused = self.with_state(|state| {
            let is_failing = state.kept.as_ref().is_some_and(|kept| kept.store.is_failing());
            let lacks_disk = state
                .outbox
                .first_held()
                .zip(state.kept.as_ref())
                .is_some_and(|((ticket, _), kept)| !kept.store.has_written(Ticket::of_number(ticket)));
            let is_refused = state.generation == generation && is_failing && lacks_disk;
            if is_refused {
                state.discard_output();
                self.is_held.store(false, Ordering::Relaxed);
            }
            is_refused
        });
        if is_refused {
            self.close(generation, ReasonCode::QuotaExceeded);
        }
    }

    /// Keeps the session's queue within its share of memory and starts the next read-ahead. Called with the
    /// lock held, after all changes have been pushed to the store.
    fn balance(&self, state: &mut ClientState) {
        let ClientState { session, kept: Some(kept), wire, outbox, queue_metrics, closing, .. } = state
        else {
            return;
        };
        let Some(number) = kept.holdings.session.filter(|_| kept.store.has_disk() && !kept.is_pinned) else {
            return;
        };
        if wire.is_none() && session.has_large_in_flight() && !kept.holdings.is_reported && !self.is_worker()
        {
            kept.holdings.is_reported = true;
            queue_metrics.unacknowledged().report(self.id());
        }
        if session.queued_here() == 0 && !session.has_spilled() {
            return;
        }
        let is_short = kept.queue_memory_max < queue_metrics.bytes_here_in_all();
        let mut share = if is_short { 0 } else { kept.queue_memory_max / SHARE };
        if self.is_worker() && !self.is_stream() {
            share =
                share.min(if session.has_spilled() { BRIDGE_SPILLED_SHARE_MAX } else { BRIDGE_SHARE_MAX });
        }
        // The next read starts when half of the read-ahead is left, and a single message may exceed it.
        kept.holdings.read_ahead = kept.holdings.read_ahead.min(share / 2).max(READ_AHEAD_MIN);
        session.spill(share.max(if wire.is_some() { 2 * kept.holdings.read_ahead } else { 0 }));
        if outbox.holds_back_large() {
            session.spill_large();
        }
        if !session.has_spilled() || kept.holdings.reading.is_some() || *closing {
            return;
        }
        let Some(wire) = wire else { return };
        let mut places = session.next_spilled(kept.holdings.read_ahead);
        if outbox.holds_back_large() {
            places.truncate(session.spilled_before_large(places.len()));
        }
        // Only the last message can exceed the read-ahead, and with it the session's share of memory.
        let Some(last_bytes) = places.last().map(|place| session.spilled_bytes_at(*place)) else { return };
        let slot = Arc::downgrade(kept.holdings.reading.insert(ReadSlot::default()));
        self.is_reading.store(true, Ordering::Relaxed);
        let store = Arc::clone(&kept.store);
        let wire = Arc::clone(wire);
        Headroom::shared().when_message_fits(last_bytes, slot.clone(), move || {
            store.read(number, places, move |copies| {
                if let Some(slot) = slot.upgrade() {
                    *slot.lock() = Some(copies);
                    wire.wake();
                }
            });
        });
    }
}

impl Clients {
    /// Runs `then` once all of the client's changes are on disk.
    pub(crate) fn call_when_kept(&self, client: &Client, then: Box<dyn FnOnce() + Send>) {
        let latest = client.with_state(|state| state.kept.as_ref().map(|kept| kept.holdings.latest));
        match (&self.context.store, latest) {
            (Some(store), Some(latest)) => store.on_written(latest, then),
            _ => then(),
        }
    }

    pub(crate) fn new_kept(&self) -> Option<Kept> {
        self.context.store.as_ref().map(|store| Kept::new(store, None, self.settings().queue_memory_max))
    }

    pub(crate) fn is_kept(&self, client: &Client) -> bool {
        self.context.store.is_some() && client.with_state(|state| state.is_kept())
    }

    /// Holds the response just appended until the current transaction is on disk. Does nothing while the
    /// store is failing, so that clients can still connect.
    pub(crate) fn hold_answer(&self, client: &Client, generation: Generation) {
        let is_failing = self.context.store.as_ref().is_none_or(|store| store.is_failing());
        if !is_failing {
            self.hold(client, generation, self.context.ticket());
        }
    }

    /// Holds the response just appended until this ticket is committed.
    pub(crate) fn hold(&self, client: &Client, generation: Generation, ticket: Ticket) {
        if ticket != Ticket::default() {
            client.with_connected(generation, |state| {
                client.hold(state, ticket, DurabilityWait::default());
            });
        }
    }

    /// Holds the acknowledgement of a duplicate PUBLISH. The client may have lost its connection while the
    /// first acknowledgement was still held.
    pub(crate) fn hold_again(&self, client: &Client, generation: Generation) {
        client.with_connected(generation, |state| {
            if let Some(kept) = &state.kept {
                let (latest, durability_wait) = (kept.holdings.latest, kept.holdings.durability_wait.clone());
                client.hold(state, latest, durability_wait);
            }
        });
    }

    /// Whether the session cannot be changed, because it is persisted and the store is failing.
    pub(crate) fn is_frozen(&self, client: &Client) -> bool {
        self.context.store.as_ref().is_some_and(|store| store.is_failing()) && self.is_kept(client)
    }

    /// Sends the client any spilled messages that have been read back.
    pub(crate) fn send_read(&self, now: Instant, client: &Client, generation: Generation) {
        if !client.is_reading.load(Ordering::Relaxed) {
            return;
        }
        let _transaction = self.context.transaction();
        client.with_connected(generation, |state| {
            let Some(copies) = state.take_answer() else { return };
            client.is_reading.store(false, Ordering::Relaxed);
            let screen = Screen::new(state.rights.clone());
            let withheld_through = state.kept.as_ref().map_or(0, |kept| kept.holdings.withheld_through);
            let may_have = |place: u64, message: &Message| withheld_through < place || screen.keeps(message);
            let (session, out) = state.session_and_outbox();
            session.on_read(copies, may_have, out);
            state.close_gate_for(&screen);
            let (session, out) = state.session_and_outbox();
            session.on_drained(now, out);
        });
        client.flush();
    }
}

/// Returns a guard that deletes the session from disk when its last clone is dropped. The session must have
/// ended by then.
pub(crate) fn on_disk((store, session): (Arc<Store>, u64)) -> Arc<dyn Remains> {
    Arc::new(OnDisk { store, session })
}
