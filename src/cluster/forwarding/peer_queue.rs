//! A peer's queue as threads share it: the lock, backpressure, the ledger, and the waits for its watermarks.
//!
//! Forwarding threads append entries under a short lock, and the link's writer takes them in batches. The next
//! batch fills during each write, so no timer is needed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use flockmq_runtime::metrics::{Account, Arrival, Departure, Metrics, Place};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::congestion::Congestion;
use super::incoming::Incoming;
use super::queue::spool::{Excess, Spool};
use super::queue::{Claim, Full, Queue};
use super::watermark::Watermark;
use super::window::Window;
use crate::node_id::NodeId;

/// The memory for each kind of entry, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimits {
    pub(crate) volatile: usize,
    pub(crate) durable: usize,
}

/// The queue to one peer. Outlives the links to that peer.
pub(crate) struct PeerQueue {
    pub(crate) peer: NodeId,
    locked: Mutex<AccountedQueue>,
    /// Whether publishers wait for room for volatile entries.
    pub(crate) volatile_congestion: Congestion,
    /// Whether publishers wait for room for durable entries.
    pub(crate) durable_congestion: Congestion,
    /// Entries up to this number were received by the peer, or the peer is down.
    pub(crate) received: Arc<Watermark>,
    /// Like `received`, but a timeout advances it too. Only deliveries to members without copies wait for it.
    pub(crate) received_or_overdue: Arc<Watermark>,
    /// This incarnation's durable entries up to this position are stored by the peer, on this node's disk, or
    /// no longer needed.
    pub(crate) durable: Arc<Watermark>,
    /// This node's watermarks in the opposite direction.
    pub(crate) incoming: Arc<Incoming>,
    /// Another node has the peer's persistent sessions and their routes, so nothing is spooled for them.
    pub(crate) is_adopted: AtomicBool,
    /// An adopted incarnation whose routes may still be in the table, although its successor has a link; otherwise 0.
    pub(crate) adopted_life: AtomicU64,
    /// The peer does not respond to heartbeats.
    pub(crate) is_silent: AtomicBool,
    /// A message has found no room while the peer was silent, and [`crate::continuity`] has not seen that yet.
    pub(crate) has_gap: AtomicBool,
    /// The peer is a standby of this node.
    pub(crate) is_standby: AtomicBool,
    /// The number of the stream in which the peer sends its log to this node; 0 if this node is not its standby.
    pub(crate) log_stream: AtomicU64,
    /// The received watermark and the last entry at recent calls of [`PeerQueue::end_waits`].
    looks: Mutex<VecDeque<(u64, u64)>>,
    wake: Arc<Notify>,
}

struct AccountedQueue {
    queue: Queue,
    volatile: Account,
    durable: Account,
    window: Window,
}

impl PeerQueue {
    /// Creates an empty queue. `congested` counts the limits on this node that publishers wait for.
    pub(crate) fn new(
        peer: NodeId,
        incarnation: u64,
        limits: QueueLimits,
        metrics: &Arc<Metrics>,
        congested: &Arc<AtomicUsize>,
    ) -> Self {
        let locked = AccountedQueue {
            queue: Queue::new(Spool::new(incarnation, limits.durable), limits.volatile),
            volatile: Account::new(metrics, Place::Links),
            durable: Account::new(metrics, Place::Spools),
            window: Window::new(limits.volatile),
        };
        Self {
            peer,
            locked: Mutex::new(locked),
            volatile_congestion: Congestion::new(limits.volatile, Arc::clone(congested)),
            durable_congestion: Congestion::new(limits.durable, Arc::clone(congested)),
            received: Arc::default(),
            received_or_overdue: Arc::default(),
            durable: Arc::default(),
            incoming: Arc::default(),
            is_adopted: AtomicBool::new(false),
            adopted_life: AtomicU64::new(0),
            is_silent: AtomicBool::new(false),
            has_gap: AtomicBool::new(false),
            is_standby: AtomicBool::new(false),
            log_stream: AtomicU64::new(0),
            looks: Mutex::default(),
            wake: Arc::default(),
        }
    }

    /// Appends a message as a volatile entry, without waking the writer. Returns the entry's number.
    pub(crate) fn push(&self, frame: &[u8], claim: Claim) -> Result<u64, Full> {
        self.append(frame, claim, true)
    }

    /// Appends a volatile entry that is not counted as a lost message if it is dropped.
    pub(crate) fn push_uncounted(&self, frame: &[u8], claim: Claim) -> Result<u64, Full> {
        self.append(frame, claim, false)
    }

    /// Appends a run under one lock, like [`Queue::push_run`], without waking the writer.
    pub(crate) fn push_run(&self, head: &[u8], seq: u64, payloads: &[&[u8]], claim: Claim) -> usize {
        let queue = &mut self.locked.lock().queue;
        let pushed = queue.push_run(head, seq, payloads, self.volatile_congestion.grant(claim));
        self.volatile_congestion.on_level(queue.volatile_bytes());
        pushed
    }

    fn append(&self, frame: &[u8], claim: Claim, is_message: bool) -> Result<u64, Full> {
        let queue = &mut self.locked.lock().queue;
        let number = queue.push(frame, self.volatile_congestion.grant(claim), is_message)?;
        self.volatile_congestion.on_level(queue.volatile_bytes());
        Ok(number)
    }

    /// Notes a message that has found no room. Returns true if the peer is silent, and so will be told of the gap.
    pub(crate) fn note_gap(&self) -> bool {
        let is_silent = self.is_silent.load(Ordering::Relaxed);
        self.has_gap.fetch_or(is_silent, Ordering::Relaxed);
        is_silent
    }

    /// Looks at the queue.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&Queue) -> T) -> T {
        look(&self.locked.lock().queue)
    }

    /// Runs a short operation on the queue, then updates the ledger and the backpressure.
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut Queue) -> T) -> T {
        let mut locked = self.locked.lock();
        let result = act(&mut locked.queue);
        locked.settle();
        self.volatile_congestion.on_level(locked.queue.volatile_bytes());
        let AccountedQueue { queue: Queue { spool, .. }, window, .. } = &mut *locked;
        let limit = window.on_level(spool.size().1);
        if self.is_adopted.load(Ordering::Relaxed) {
            // The adopter must put the spool in front of all newer messages, so each of those prolongs the failover.
            self.durable_congestion.on_level_within(spool.size().1, Some(window.bytes_max));
        } else {
            self.durable_congestion.on_level_within(spool.pressure(), limit);
        }
        let is_refusing = spool.excess == Excess::Tolerated && spool.is_at_limit();
        self.durable_congestion.set_refusing(is_refusing);
        result
    }

    /// Adjusts the spool's [`Window`], with effect from the next change. The peer should have stored the messages of `due`.
    pub(crate) fn check_window(&self, due: Instant, idle_checks_max: u32) {
        let AccountedQueue { queue, window, .. } = &mut *self.locked.lock();
        window.check(queue.spool.has_any_of(due), idle_checks_max);
    }

    /// Whether the spool has reached the limit of its memory, so that a message with a choice should go elsewhere.
    pub(crate) fn is_spool_at_limit(&self) -> bool {
        self.read(|queue| queue.spool.is_at_limit())
    }

    /// Whether publishers wait for room for either kind of entry.
    pub(crate) fn is_congested(&self) -> bool {
        self.volatile_congestion.is_on() || self.durable_congestion.is_on()
    }

    /// Ends the waits for the entries up to this number.
    pub(crate) fn on_received(&self, through: u64) {
        self.received.reach(through);
        self.received_or_overdue.reach(through);
    }

    /// Times out waits for `received_or_overdue` after `looks_max` calls. If the peer received nothing in that
    /// time, all waits end at once. Call at regular intervals.
    pub(crate) fn end_waits(&self, looks_max: usize) {
        let (received, last) = self.read(|queue| (queue.received(), queue.last()));
        let old = {
            let mut looks = self.looks.lock();
            looks.push_back((received, last));
            if looks_max < looks.len() { looks.pop_front() } else { None }
        };
        if let Some((received_then, last_then)) = old {
            let is_stuck = received <= received_then && received_then < last_then;
            self.received_or_overdue.reach(if is_stuck { last } else { last_then });
        }
    }

    /// Wakes the writer.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// A handle that wakes the writer and may outlive the queue.
    pub(crate) fn bell(&self) -> Arc<Notify> {
        Arc::clone(&self.wake)
    }

    /// Returns after a [`PeerQueue::wake`] since the last call.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }
}

impl AccountedQueue {
    fn settle(&mut self) {
        let (flow, held) = self.queue.take_flow();
        self.volatile.add(Arrival::Published, flow.added);
        self.volatile.remove(Departure::Delivered, flow.received);
        self.volatile.remove(Departure::Dropped, flow.dropped);
        self.volatile.settle(held);

        let flow = self.queue.spool.take_flow();
        self.durable.add(Arrival::Published, flow.published);
        self.durable.add(Arrival::Recovered, flow.recovered);
        self.durable.remove(Departure::Delivered, flow.stored);
        self.durable.remove(Departure::Returned, flow.returned);
        self.durable.remove(Departure::Dropped, flow.dropped);
        self.durable.settle(self.queue.spool.size().0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_does_not_advance_the_received_watermark() {
        use flockmq_mqtt::message::Keep as _;

        let limits = QueueLimits { volatile: 10_000, durable: 0 };
        let queue = PeerQueue::new(NodeId::new(1), 1, limits, &Arc::default(), &Arc::default());
        queue.with(|queue| queue.set_link(Some(7)));
        let number = queue.push(&[0; 10], Claim::Rest).unwrap();
        queue.end_waits(0);
        assert!(queue.received_or_overdue.has_kept(number) && !queue.received.has_kept(number));
    }

    #[test]
    fn publishers_wait_while_a_long_spool_goes_to_an_adopter() {
        use crate::forwarding::queue::spool::tests::message;

        let (now, limits) =
            (flockmq_runtime::net::clock::now(), QueueLimits { volatile: 0, durable: 1 << 30 });
        let queue = PeerQueue::new(NodeId::new(1), 1, limits, &Arc::default(), &Arc::default());
        (1..=30_000).for_each(|seq| _ = queue.with(|it| it.push_durable(now, message(now, seq, None), None)));
        (0..2).for_each(|_| queue.check_window(now, 0));
        for (is_adopted, stored, is_congested) in [(false, 0, false), (true, 1, true), (true, 29_000, false)]
        {
            queue.is_adopted.store(is_adopted, Ordering::Relaxed);
            queue.with(|it| it.spool.on_adopter_stored(message(now, stored, None).position));
            assert_eq!(queue.is_congested(), is_congested, "{stored} are stored");
        }
    }

    #[test]
    fn promised_room_is_granted_unless_the_queue_is_stalled() {
        let (frame, limits) = ([0; 10], QueueLimits { volatile: 10_000, durable: 0 });
        let queue = PeerQueue::new(NodeId::new(1), 1, limits, &Arc::default(), &Arc::default());
        queue.with(|queue| queue.set_link(Some(7)));
        while queue.push(&frame, Claim::Rest).is_ok() {}
        queue.push(&frame, Claim::Promised).unwrap();
        queue.volatile_congestion.look(0);
        assert_eq!(queue.push(&frame, Claim::Promised), Err(Full));
        queue.with(|queue| {
            let none = flockmq_mqtt::log_position::LogPosition::NONE;
            queue.on_kept(crate::forwarding::frame::Kept { taken: none, kept: none });
            queue.take(flockmq_runtime::net::clock::now, |_| false);
            queue.on_ack(queue.last()).unwrap();
        });
        queue.push(&frame, Claim::Promised).unwrap();
        queue.with(|queue| queue.set_link(None));
        assert_eq!(queue.push(&frame, Claim::Promised), Err(Full), "the link is gone");
    }
}
