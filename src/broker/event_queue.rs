//! The events of a node on their way to the queues of workers.
//!
//! Most events happen under a client's lock, where no other session may be locked. They wait here, in their order, until
//! `capture` takes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{Bridge, Event, EventKind};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The memory of waiting events from which further ones are dropped.
const BYTES_MAX: usize = 64 << 20;

/// The events that have not been taken yet.
#[derive(Default)]
pub(crate) struct EventQueue {
    /// One bit for each kind that a bridge may select.
    kinds: AtomicU32,
    bridges: ArcSwap<Vec<Arc<dyn Bridge>>>,
    last_ns: AtomicU64,
    waiting: Mutex<Waiting>,
    /// The number of events that wait or are being taken.
    unfinished: AtomicUsize,
    /// Held while events are taken, so that they keep their order. Locked before any client.
    taking: Mutex<()>,
    emitted: Notify,
}

#[derive(Default)]
struct Waiting {
    events: Vec<Event>,
    bytes: usize,
    dropped: u64,
}

impl EventQueue {
    /// Sets the bridges for which events are collected.
    pub(crate) fn set_bridges(&self, bridges: Vec<Arc<dyn Bridge>>) {
        let wanted =
            EventKind::ALL.iter().filter(|kind| bridges.iter().any(|it| it.may_select(**kind, None)));
        let kinds = wanted.fold(0, |kinds, kind| kinds | (1 << *kind as u8));
        self.bridges.store(Arc::new(bridges));
        self.kinds.store(kinds, Ordering::Release);
    }

    /// Whether a bridge may select events of this kind. The check is one load.
    #[inline]
    pub(crate) fn wants(&self, kind: EventKind) -> bool {
        self.kinds.load(Ordering::Relaxed) & (1 << kind as u8) != 0
    }

    /// Whether a bridge may select any event.
    #[inline]
    pub(crate) fn wants_any(&self) -> bool {
        self.kinds.load(Ordering::Relaxed) != 0
    }

    /// Queues an event if a bridge may select it, and sets its kind and time. Never waits, so any lock may be held.
    #[inline]
    pub(crate) fn emit(&self, kind: EventKind, topic: Option<&str>, describe: impl FnOnce() -> Event) {
        if self.wants(kind) && self.bridges.load().iter().any(|it| it.may_select(kind, topic)) {
            self.push(Event { kind, ..describe() });
        }
    }

    fn push(&self, event: Event) {
        let mut waiting = self.waiting.lock();
        if BYTES_MAX <= waiting.bytes {
            waiting.dropped += 1;
            return;
        }
        waiting.bytes += bytes_of(&event);
        waiting.events.push(Event { unix_ns: self.next_ns(), ..event });
        self.unfinished.fetch_add(1, Ordering::Release);
        self.emitted.notify_one();
    }

    /// Returns the time in nanoseconds since 1970. Each call returns a later time than the one before.
    pub(crate) fn next_ns(&self) -> u64 {
        self.last_ns.fetch_max(clock::unix_us().saturating_mul(1_000), Ordering::Relaxed);
        self.last_ns.fetch_add(1, Ordering::Relaxed)
    }

    /// Hands the waiting events to `take`, and returns the number that were dropped for lack of room. Afterwards every
    /// event from before the call has been taken, by this thread or another.
    pub(crate) fn drain(&self, take: impl FnMut(Event)) -> u64 {
        if self.unfinished.load(Ordering::Acquire) == 0 {
            return 0;
        }
        let _taking = self.taking.lock();
        let Waiting { events, dropped, .. } = std::mem::take(&mut *self.waiting.lock());
        let count = events.len();
        events.into_iter().for_each(take);
        self.unfinished.fetch_sub(count, Ordering::Release);
        dropped
    }

    /// Waits until an event has been emitted since the last call.
    pub(crate) async fn emitted(&self) {
        self.emitted.notified().await;
    }
}

/// Estimates an event's memory from the parts that a client can make large.
fn bytes_of(event: &Event) -> usize {
    let filter = event.subscription.as_ref().map(|(filter, _)| filter);
    let names: usize = event.client_id.iter().chain(&event.user).chain(filter).map(String::len).sum();
    let message = event.message.as_ref().map_or(0, |it| {
        let pairs = it.properties.user.iter().map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len());
        it.topic.len() + it.payload.len() + pairs.sum::<usize>()
    });
    size_of::<Event>() + names + message
}
