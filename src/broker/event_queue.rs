//! The events of a node on their way to the queues of workers.
//!
//! Most events happen under a client's lock, where no other session may be locked. They wait here, in their order, until
//! `capture` takes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{Bridge, Event, EventKind};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The memory of waiting events from which further ones are dropped.
const BYTES_MAX: usize = 64 << 20;

/// A larger difference between the two clocks means that the wall clock was set.
const CLOCK_STEP_US: u64 = 1_000_000;

/// The events that have not been taken yet.
#[derive(Default)]
pub(crate) struct EventQueue {
    /// One bit for each kind that a bridge may select or an observer wants.
    kinds: AtomicU32,
    /// The bits of the observers.
    observed: AtomicU32,
    /// An instant and its time in microseconds since 1970.
    anchor: Mutex<Option<(Instant, u64)>>,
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
        self.kinds.store(kinds | self.observed.load(Ordering::Acquire), Ordering::Release);
    }

    /// Also collects all events of these kinds. Call it before the node runs.
    pub(crate) fn observe(&self, kinds: &[EventKind]) {
        let bits = kinds.iter().fold(0, |kinds, kind| kinds | (1 << *kind as u8));
        self.observed.fetch_or(bits, Ordering::AcqRel);
        self.kinds.fetch_or(bits, Ordering::AcqRel);
    }

    /// Whether an observer wants the events of this kind.
    pub(crate) fn is_observed(&self, kind: EventKind) -> bool {
        self.observed.load(Ordering::Relaxed) & (1 << kind as u8) != 0
    }

    /// Converts an instant to milliseconds since 1970. The result is the same each time, unless the wall clock is set, so
    /// receivers can match the events of a connection by it.
    pub(crate) fn unix_ms_of(&self, at: Instant) -> u64 {
        let convert = |(base, base_us): (Instant, u64), at: Instant| {
            let micros = |time: Duration| time.as_micros() as u64;
            (base_us + micros(at.saturating_duration_since(base)))
                .saturating_sub(micros(base.saturating_duration_since(at)))
        };
        let (now, mut anchor) = ((clock::now(), clock::unix_us()), self.anchor.lock());
        let kept = anchor.filter(|it| convert(*it, now.0).abs_diff(now.1) < CLOCK_STEP_US);
        convert(*anchor.insert(kept.unwrap_or(now)), at) / 1_000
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
        let is_selected = || self.bridges.load().iter().any(|it| it.may_select(kind, topic));
        if self.wants(kind) && (self.is_observed(kind) || is_selected()) {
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
