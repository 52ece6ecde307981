//! Idle connections, which have no task.
//!
//! A task that only waits for its client's next packet *parks* the connection: it leaves a few words here, and ends.
//! The next event starts a new task. A connection with frequent events is *busy*, and keeps its task and its client's
//! buffers until it has been quiet for a whole period.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};

use flockmq_broker::Wire as _;
use parking_lot::Mutex;
use slab::Slab;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;

use super::Shared;
use super::connection::{Connection, Wants};
use super::conversation::Parked;

/// Ticks of the timing wheel in one period.
pub(super) const PERIOD_TICKS: u64 = 4;
/// Most parkings of a connection in one period. Connecting and subscribing need fewer.
pub(super) const PARKINGS_MAX: u8 = 6;
/// Most connections that get a task between two turns of any other task. When a whole fleet sends at once, timers and
/// heartbeats would otherwise wait in the runtime's queue behind all of it.
pub(super) const RESUMED_AT_ONCE: usize = 64;
/// The slot of a connection that is not parked.
const NO_SLOT: u32 = u32::MAX;

/// The parked and the busy connections of a server. Each list holds a connection at most once.
#[derive(Default)]
pub(super) struct Parking {
    lot: Mutex<Lot>,
    has_woken: Notify,
    busy: Mutex<Vec<Weak<Connection>>>,
    /// The number of the present period, which wraps around.
    period: AtomicU8,
}

#[derive(Default)]
struct Lot {
    slots: Slab<Slot>,
    /// Connections that wait for a task, in the order of their events.
    woken: VecDeque<Parked>,
    /// The server stops, and parks nothing more.
    is_closed: bool,
}

enum Slot {
    /// The connection's task is still registering the slot's waker.
    Reserved {
        is_woken: bool,
    },
    Taken(Parked),
}

/// One connection's part of the state of [`Parking`].
pub(super) struct Activity {
    slot: AtomicU32,
    is_busy: AtomicBool,
    /// Whether the connection has read or written in the present period.
    is_active: AtomicBool,
    /// The period of the last parking, and the parkings in it.
    period: AtomicU8,
    parkings: AtomicU8,
}

impl Activity {
    pub(super) fn new() -> Self {
        Self {
            slot: AtomicU32::new(NO_SLOT),
            is_busy: AtomicBool::new(false),
            is_active: AtomicBool::new(false),
            period: AtomicU8::new(0),
            parkings: AtomicU8::new(0),
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Acquire)
    }

    pub(super) fn is_parked(&self) -> bool {
        self.slot.load(Ordering::Relaxed) != NO_SLOT
    }

    pub(super) fn on_traffic(&self) {
        self.is_active.store(true, Ordering::Relaxed);
    }

    /// Counts a parking, and returns the number of them in this period.
    fn count_parking(&self, period: u8) -> u8 {
        let is_same = self.period.load(Ordering::Relaxed) == period;
        let parkings = if is_same { self.parkings.load(Ordering::Relaxed).saturating_add(1) } else { 1 };
        self.period.store(period, Ordering::Relaxed);
        self.parkings.store(parkings, Ordering::Relaxed);
        parkings
    }
}

impl Parking {
    /// Keeps a connection until its next event. Gives it back if the server stops.
    pub(super) fn park(self: &Arc<Self>, parked: Parked) -> Option<Parked> {
        let (connection, client) = (Arc::clone(&parked.connection), Arc::clone(&parked.client));
        let activity = connection.activity();
        if PARKINGS_MAX <= activity.count_parking(self.period.load(Ordering::Relaxed)) {
            self.set_busy(&connection);
        }
        // The waker is registered before another task can get the connection, or it could replace that task's.
        let slot = self.lot.lock().slots.insert(Slot::Reserved { is_woken: false });
        let waker = Waker::from(Arc::new(SlotWaker { parking: Arc::downgrade(self), slot }));
        if connection.poll_next(Wants::BYTES, &mut Context::from_waker(&waker)).is_ready() {
            // The poll may have used up a wake-up.
            connection.wake();
        }
        let mut lot = self.lot.lock();
        if lot.is_closed {
            lot.slots.remove(slot);
            activity.is_busy.store(true, Ordering::Release);
            return Some(parked);
        }
        // There are fewer slots than descriptors.
        activity.slot.store(slot as u32, Ordering::Relaxed);
        let reserved = std::mem::replace(&mut lot.slots[slot], Slot::Taken(parked));
        drop(lot);
        if matches!(reserved, Slot::Reserved { is_woken: true }) {
            self.wake(slot);
        } else {
            client.shrink();
        }
        None
    }

    /// Notes a write to a parked connection, so that its client gives the buffers back later.
    #[cold]
    pub(super) fn on_written(&self, activity: &Activity) {
        if let Some(connection) = self.with_parked(activity, |parked| Arc::clone(&parked.connection)) {
            self.set_busy(&connection);
        }
    }

    /// Ends a period. The busy connections that were quiet throughout are idle from now on.
    pub(super) async fn end_period(&self) {
        self.period.fetch_add(1, Ordering::Relaxed);
        let busy = std::mem::take(&mut *self.busy.lock());
        for connection in busy.into_iter().filter_map(|connection| connection.upgrade()) {
            self.review(connection);
            consume_budget().await;
        }
    }

    fn review(&self, connection: Arc<Connection>) {
        let activity = connection.activity();
        if activity.is_active.swap(false, Ordering::Relaxed) {
            self.busy.lock().push(Arc::downgrade(&connection));
            return;
        }
        activity.is_busy.store(false, Ordering::Release);
        match self.with_parked(activity, |parked| Arc::clone(&parked.client)) {
            Some(client) => client.shrink(),
            None => connection.wake(),
        }
    }

    fn set_busy(&self, connection: &Arc<Connection>) {
        if !connection.activity().is_busy.swap(true, Ordering::AcqRel) {
            self.busy.lock().push(Arc::downgrade(connection));
        }
    }

    fn with_parked<T>(&self, activity: &Activity, read: impl FnOnce(&Parked) -> T) -> Option<T> {
        let lot = self.lot.lock();
        match lot.slots.get(activity.slot.load(Ordering::Relaxed) as usize)? {
            Slot::Taken(parked) => Some(read(parked)),
            Slot::Reserved { .. } => None,
        }
    }

    fn wake(&self, slot: usize) {
        let is_first = {
            let mut lot = self.lot.lock();
            lot.wake(slot);
            lot.woken.len() == 1
        };
        if is_first {
            self.has_woken.notify_one();
        }
    }

    /// Takes the connections that have waited longest for a task. Also returns whether others still wait.
    fn take_woken(&self) -> (VecDeque<Parked>, bool) {
        let woken = &mut self.lot.lock().woken;
        if woken.len() <= RESUMED_AT_ONCE {
            return (std::mem::take(woken), false);
        }
        (woken.drain(..RESUMED_AT_ONCE).collect(), true)
    }

    /// Takes all connections, and parks no more.
    fn close(&self) -> VecDeque<Parked> {
        let mut lot = self.lot.lock();
        lot.is_closed = true;
        (0..lot.slots.capacity()).for_each(|slot| lot.wake(slot));
        std::mem::take(&mut lot.woken)
    }

    #[cfg(test)]
    pub(super) fn parked(&self) -> usize {
        self.lot.lock().slots.len()
    }
}

impl Lot {
    fn wake(&mut self, slot: usize) {
        if let Some(Slot::Reserved { is_woken }) = self.slots.get_mut(slot) {
            *is_woken = true;
        } else if let Some(Slot::Taken(parked)) = self.slots.try_remove(slot) {
            parked.connection.activity().slot.store(NO_SLOT, Ordering::Relaxed);
            self.woken.push_back(parked);
        }
    }
}

/// The waker of a parked connection. A socket may keep it for long, so it does not own the connection. A late call
/// wakes the slot's next connection, which finds nothing to do.
struct SlotWaker {
    parking: Weak<Parking>,
    slot: usize,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        if let Some(parking) = self.parking.upgrade() {
            parking.wake(self.slot);
        }
    }
}

/// The task that starts the tasks of woken connections. A waker cannot do that: it runs on any thread, and under
/// the client's lock.
pub(super) struct Resumer(pub(super) Arc<Shared>);

impl Resumer {
    /// Runs until the server stops. Every connection has a task then, for which the shutdown waits.
    pub(super) async fn run(self) {
        let (shared, parking) = (&self.0, &self.0.parking);
        let mut stopped = std::pin::pin!(shared.tasks.stopping().cancelled());
        loop {
            tokio::select! {
                biased;
                () = &mut stopped => break,
                () = parking.has_woken.notified() => {}
            }
            let (woken, has_more) = parking.take_woken();
            woken.into_iter().for_each(|parked| parked.resume(shared));
            if has_more {
                parking.has_woken.notify_one();
                tokio::task::yield_now().await;
            }
        }
        parking.close().into_iter().for_each(|parked| parked.resume(shared));
    }
}

/// Ends the parked connections with the runtime, like those that have a task.
impl Drop for Resumer {
    fn drop(&mut self) {
        self.0.parking.close().into_iter().for_each(|parked| drop(parked.into_conversation(&self.0)));
    }
}
