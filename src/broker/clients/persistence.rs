//! What of the clients outlives the node: each change of a persistent session goes to the store, and what promises
//! something to a client waits until the store has it.
//!
//! Queues that are larger than their share of memory. What is behind that is only in the data directory, and is read ahead of
//! its client's need: the store's thread reads, the connection's owner sends.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use super::Clients;
use super::client::{Client, Generation, Wire};
use super::state::ClientState;
use crate::broker::context::stored_stamp;
use crate::codec::ReasonCode;
use crate::message::{DurabilityWait, Message};
use crate::session::{Outbox, Packets, ReadCopy, Remains, Snapshot};
use crate::storage::{Away, Head, LastWill, Store, Ticket, WillWrite, Write};

/// What is read for a client at first, in bytes of a queue. A client that takes it before more has come gets twice as much the
/// next time, as far as its share of memory goes.
const READ_AHEAD_MIN: usize = 256 << 10;

/// The part of the memory for all queues that one session may have.
const SHARE: usize = 16;

/// How one client's session is kept.
pub(in crate::broker) struct Kept {
    pub(in crate::broker) store: Arc<Store>,
    /// Its number there; `None` for a session that ends with its connection.
    pub(in crate::broker) session: Option<u64>,
    /// The number of its Will there, when that is in no session.
    last_will: Option<u64>,
    /// The broker has the client in its list, so nobody else gets its place.
    is_listed: bool,
    /// The session is another one besides its subscriptions and messages.
    has_other_head: bool,
    /// What the newest change is written with.
    latest: Ticket,
    /// The wire is to be woken with this one.
    awaited: Ticket,
    /// The copies elsewhere of the newest message of the client that had any.
    durability_wait: DurabilityWait,
    /// Whether the wire is to be woken when another copy elsewhere is safe.
    awaits_peers: Arc<AtomicBool>,
    /// What is being read for the present connection.
    reading: Option<ReadSlot>,
    /// How much is read for it at once, in bytes of the queue.
    read_ahead: usize,
    /// Memory for the queues of all sessions, in bytes.
    pub(in crate::broker) queue_memory_max: usize,
    /// The messages in places up to here were queued under other rights, and are only on the disk.
    pub(super) withheld_through: u64,
}

struct OnDisk {
    store: Arc<Store>,
    session: u64,
}

/// Where the store puts what was read.
pub(in crate::broker) type ReadSlot = Arc<Mutex<Option<Vec<ReadCopy>>>>;

impl Kept {
    /// A session that the store has under its `session` number already, or may have to begin.
    pub(in crate::broker) fn new(store: &Arc<Store>, session: Option<u64>, queue_memory_max: usize) -> Self {
        let (latest, awaited) = (Ticket::default(), Ticket::default());
        let is_listed = session.is_some();
        Self {
            store: Arc::clone(store),
            session,
            last_will: None,
            is_listed,
            has_other_head: false,
            latest,
            awaited,
            durability_wait: DurabilityWait::default(),
            awaits_peers: Arc::default(),
            reading: None,
            read_ahead: 0,
            queue_memory_max,
            withheld_through: 0,
        }
    }

    /// Whether the Will may have changed since this was asked last, of a session that is not kept itself.
    fn takes_last_will(&mut self) -> bool {
        self.session.is_none() && self.is_listed && std::mem::take(&mut self.has_other_head)
    }

    /// Has the wire woken when the copies elsewhere are safe that the first of what is held waits for.
    fn await_peers(&self, outbox: &Outbox, wire: &Arc<dyn Wire>) {
        let Some((_, durability_wait)) = outbox.first_held() else { return };
        if durability_wait.is_kept() || self.awaits_peers.swap(true, Ordering::AcqRel) {
            return;
        }
        let (awaits_peers, wire) = (Arc::clone(&self.awaits_peers), Arc::clone(wire));
        durability_wait.on_news(Box::new(move || {
            awaits_peers.store(false, Ordering::Release);
            wire.wake();
        }));
    }
}

impl ClientState {
    /// The client is in the broker's list.
    pub(in crate::broker) fn on_listed(&mut self) {
        if let Some(kept) = &mut self.kept {
            kept.is_listed = true;
        }
    }

    /// Something has changed that is neither a subscription nor a message.
    pub(in crate::broker) fn on_other_head(&mut self) {
        if let Some(kept) = &mut self.kept {
            kept.has_other_head = true;
        }
    }

    /// The client has a new connection, and the one that was to be woken is gone.
    pub(super) fn on_other_wire(&mut self) {
        if let Some(kept) = &mut self.kept {
            kept.awaited = Ticket::default();
            kept.awaits_peers = Arc::default();
            kept.reading = None;
        }
    }

    /// Whether the session outlives the node.
    pub(in crate::broker) fn is_kept(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.session.is_some())
    }

    /// Where the session is kept, and its number there.
    pub(in crate::broker) fn stored(&self) -> Option<(&Arc<Store>, u64)> {
        let kept = self.kept.as_ref()?;
        Some((&kept.store, kept.session?))
    }

    /// The session has ended here, and the disk has it for as long as somebody holds what [`on_disk`] gave.
    pub(in crate::broker) fn leave_on_disk(&mut self) {
        self.session.stop_changes();
        if let Some(kept) = &mut self.kept {
            kept.session = None;
        }
    }

    /// What of the outbox may be written.
    pub(super) fn take_free(&mut self) -> Packets {
        let Some(kept) = &self.kept else { return self.outbox.take_free(|_| true) };
        let free = self.outbox.take_free(|ticket| kept.store.has_written(Ticket::of_number(ticket)));
        if let Some(wire) = &self.wire {
            kept.await_peers(&self.outbox, wire);
        }
        free
    }

    fn head(&self) -> Head {
        let mut snapshot = self.session.snapshot_of_self();
        let is_away = self.wire.is_none();
        snapshot.will = match (&self.pending_will, self.session.armed_will()) {
            (Some(pending), _) => Some((pending.will.clone(), pending.will.delay())),
            (None, will) => will.map(|(will, wait)| (Box::new(will.clone()), wait)),
        };
        Head {
            client: self.session.client_id().clone(),
            epoch: stored_stamp(self.epoch),
            clean_since: self.clean_since.as_deref().copied().map(stored_stamp),
            away: is_away.then_some(Away { ends_at: self.ends_at, will_at: self.will_at() }),
            snapshot: Box::new(snapshot),
        }
    }

    /// What was read for the present connection, once.
    fn take_answer(&mut self) -> Option<Vec<ReadCopy>> {
        let kept = self.kept.as_mut()?;
        let copies = kept.reading.as_ref()?.lock().take()?;
        kept.reading = None;
        if self.session.queued_here() == 0 {
            kept.read_ahead *= 2; // The client has waited for it.
        }
        Some(copies)
    }

    /// Has the Will of a session that ends with its connection written down, or that there is none any more.
    fn keep_last_will(&mut self) {
        let Some(kept) = &mut self.kept else { return };
        if !kept.takes_last_will() {
            return;
        }
        let will = self.session.armed_will().filter(|_| !self.ended);
        match (kept.last_will, will) {
            (None, Some((will, _))) => {
                let number = kept.store.new_session();
                kept.last_will = Some(number);
                let (client, epoch) = (self.session.client_id().clone(), stored_stamp(self.epoch));
                let snapshot = Box::new(Snapshot::of_will(will));
                let armed = LastWill { number, client, epoch, snapshot };
                kept.store.push(Write::Will(WillWrite::Armed(armed)));
            }
            (Some(number), None) => {
                kept.last_will = None;
                kept.store.push(Write::Will(WillWrite::Over { number }));
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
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
    /// Counts and writes down what has changed. Called with the lock held, so that the store hears of it in the same order.
    pub(in crate::broker) fn keep(&self, state: &mut ClientState) {
        state.count();
        if let Some(kept) = &state.kept {
            let is_persistent = state.session.is_persistent() && !state.ended;
            // A session that ends with its connection may have begun as another one, and have messages only on the disk.
            let is_needed = state.session.has_spilled() && (!state.ended || state.is_redispatching);
            match kept.session {
                None if is_persistent && kept.is_listed => self.begin(state),
                None => state.keep_last_will(),
                Some(session) if is_persistent || is_needed => self.write_changes(state, session),
                Some(session) => {
                    self.end(state, session);
                    state.keep_last_will();
                }
            }
            self.balance(state);
        }
        state.rest_replays();
        self.has_replays.store(state.replays.is_some(), Ordering::Relaxed);
        state.settle();
    }

    fn begin(&self, state: &mut ClientState) {
        state.session.start_changes();
        state.replays.iter_mut().for_each(|replays| replays.touch_all());
        let Some(kept) = &mut state.kept else { return };
        let session = kept.store.new_session();
        kept.session = Some(session);
        kept.has_other_head = true;
        self.write_changes(state, session);
    }

    fn end(&self, state: &mut ClientState, session: u64) {
        state.session.stop_changes();
        if let Some(kept) = &mut state.kept {
            kept.session = None;
            kept.latest = kept.store.push(Write::Ended { session });
        }
    }

    fn write_changes(&self, state: &mut ClientState, session: u64) {
        let (mut changes, is_binding) = state.session.take_changes();
        changes.extend(state.replays.iter_mut().flat_map(|replays| replays.take_changes()));
        let has_other_head = state.kept.as_mut().is_some_and(|kept| std::mem::take(&mut kept.has_other_head));
        let head = has_other_head.then(|| state.head());
        let Some(kept) = &mut state.kept else { return };
        if let Some(head) = head {
            kept.latest = kept.store.push(Write::Head { session, head });
        }
        if !changes.is_empty() {
            kept.latest = kept.store.push(Write::Changes { session, changes });
        }
        if is_binding {
            let latest = kept.latest;
            self.hold(state, latest, DurabilityWait::default());
        }
    }

    /// What is to be said to the client waits until the store has what was written with this ticket, and other nodes, or the
    /// store in their place, have their copies.
    pub(in crate::broker) fn hold(
        &self,
        state: &mut ClientState,
        ticket: Ticket,
        durability_wait: DurabilityWait,
    ) {
        let ClientState { kept: Some(kept), wire: Some(wire), outbox, .. } = state else { return };
        if kept.store.has_written(ticket) && durability_wait.is_kept() {
            return;
        }
        kept.durability_wait.extend(&durability_wait);
        outbox.hold(ticket.number(), durability_wait);
        // Before anybody is asked to call, who may do so at once.
        self.is_held.store(true, Ordering::Relaxed);
        kept.await_peers(outbox, wire);
        if kept.awaited < ticket {
            kept.awaited = ticket;
            let wire = Arc::clone(wire);
            kept.store.on_news(ticket, Box::new(move || wire.wake()));
        }
    }

    /// Says what waited for the disk. When that refuses, the client is sent away instead, without the acknowledgements
    /// that it waits for.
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
                state.outbox.clear();
                self.is_held.store(false, Ordering::Relaxed);
            }
            is_refused
        });
        if is_refused {
            self.close(generation, ReasonCode::QuotaExceeded);
        }
    }

    /// Keeps the session's queue within its share of memory, and has read what its client needs next. Called with the lock
    /// held, when everything that has changed is on its way to the store.
    fn balance(&self, state: &mut ClientState) {
        let ClientState { session, kept: Some(kept), wire, queue_metrics, closing, .. } = state else {
            return;
        };
        let Some(number) = kept.session else { return };
        if session.queued_here() == 0 && !session.has_spilled() {
            return;
        }
        let is_short = kept.queue_memory_max < queue_metrics.bytes_here_in_all();
        let share = if is_short { 0 } else { kept.queue_memory_max / SHARE };
        // More is read when half of it is left, and a single message may go beyond it.
        kept.read_ahead = kept.read_ahead.min(share / 2).max(READ_AHEAD_MIN);
        session.spill(share.max(if wire.is_some() { 2 * kept.read_ahead } else { 0 }));
        if !session.has_spilled() || kept.reading.is_some() || *closing {
            return;
        }
        let Some(wire) = wire else { return };
        let places = session.next_spilled(kept.read_ahead);
        if places.is_empty() {
            return;
        }
        let (answer, wire) = (ReadSlot::default(), Arc::clone(wire));
        kept.reading = Some(Arc::clone(&answer));
        self.is_reading.store(true, Ordering::Relaxed);
        kept.store.read(number, places, move |copies| {
            *answer.lock() = Some(copies);
            wire.wake();
        });
    }
}

impl Clients {
    /// Calls when everything of the client is in the store.
    pub(in crate::broker) fn call_when_kept(&self, client: &Client, then: Box<dyn FnOnce() + Send>) {
        let latest = client.with_state(|state| state.kept.as_ref().map(|kept| kept.latest));
        match (&self.context.store, latest) {
            (Some(store), Some(latest)) => store.on_written(latest, then),
            _ => then(),
        }
    }

    pub(in crate::broker) fn new_kept(&self) -> Option<Kept> {
        self.context.store.as_ref().map(|store| Kept::new(store, None, self.settings.queue_memory_max))
    }

    pub(in crate::broker) fn is_kept(&self, client: &Client) -> bool {
        self.context.store.is_some() && client.with_state(|state| state.is_kept())
    }

    /// What was just said to the client waits for everything that was written in this turn. While the disk refuses,
    /// clients are let in all the same.
    pub(in crate::broker) fn hold_answer(&self, client: &Client, generation: Generation) {
        let is_failing = self.context.store.as_ref().is_none_or(|store| store.is_failing());
        if !is_failing {
            self.hold(client, generation, self.context.ticket());
        }
    }

    /// What was just said to the client waits for what was written with this ticket.
    pub(in crate::broker) fn hold(&self, client: &Client, generation: Generation, ticket: Ticket) {
        if ticket != Ticket::default() {
            client.with_connected(generation, |state| {
                client.hold(state, ticket, DurabilityWait::default());
            });
        }
    }

    /// A message that came before was acknowledged again. The client may have lost its connection while the first
    /// acknowledgement was held.
    pub(in crate::broker) fn hold_again(&self, client: &Client, generation: Generation) {
        client.with_connected(generation, |state| {
            if let Some(kept) = &state.kept {
                let (latest, durability_wait) = (kept.latest, kept.durability_wait.clone());
                client.hold(state, latest, durability_wait);
            }
        });
    }

    /// Whether the client's session cannot be changed, because it is to outlive the node and the disk refuses.
    pub(in crate::broker) fn is_frozen(&self, client: &Client) -> bool {
        self.context.store.as_ref().is_some_and(|store| store.is_failing()) && self.is_kept(client)
    }

    /// Sends the client what was read for it, if something was.
    pub(in crate::broker) fn send_read(&self, now: Instant, client: &Client, generation: Generation) {
        if !client.is_reading.load(Ordering::Relaxed) {
            return;
        }
        let _transaction = self.context.transaction();
        client.with_connected(generation, |state| {
            let Some(copies) = state.take_answer() else { return };
            client.is_reading.store(false, Ordering::Relaxed);
            let (rights, withheld_through) =
                (state.rights.clone(), state.kept.as_ref().map_or(0, |kept| kept.withheld_through));
            let may_have = |place: u64, message: &Message| {
                let is_allowed = || {
                    rights
                        .as_ref()
                        .is_none_or(|rights| rights.to_receive(message.topic().as_ref()).is_allowed)
                };
                withheld_through < place || is_allowed()
            };
            let (session, out) = state.session_and_outbox();
            session.on_read(copies, may_have, out);
            session.on_drained(now, out);
        });
        client.flush();
    }
}

/// When the last clone of this is dropped, this session goes from the disk. It must have ended by then.
pub(in crate::broker) fn on_disk((store, session): (Arc<Store>, u64)) -> Arc<dyn Remains> {
    Arc::new(OnDisk { store, session })
}
