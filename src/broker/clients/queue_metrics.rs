//! One client's contribution to the node's metrics: copies held, queued, delivered and dropped.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::session::{ClientId, Crowding, QueueRoom, Session, Tally, Traffic};
use flockmq_runtime::black_box::BlackBox;
use flockmq_runtime::metrics::{Account, Arrival, Counter, Departure, DropReason, Fullness, Metrics, Place};
use flockmq_runtime::net::clock;

use crate::context::Recorders;
use crate::event_queue::EventQueue;
use crate::long_queues::LongQueues;
use crate::unacknowledged::Unacknowledged;

/// One client's share of the gauges, subtracted on drop.
pub(crate) struct QueueMetrics {
    account: Account,
    /// The values last reported; `None` until the client has sent or been given a message.
    told: Option<Box<Told>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Told {
    messages: usize,
    bytes: usize,
    /// The queued bytes that are in memory.
    bytes_here: usize,
    /// The queued bytes beyond the automatic limits.
    overflow: usize,
    /// Whether the queue is at its automatic limit or near it, so that the disk's share concerns it.
    is_long: bool,
    /// Whether the queue has become full since the last report, and never drops.
    is_refusing: bool,
    /// Bytes of pending output.
    outbox: usize,
    /// The most queued messages since [`QueueMetrics::take_queue`], and whether there were none at some time.
    longest: usize,
    has_emptied: bool,
    news: News,
    /// Whether the queue has only limits of its own, and is no part of the node's totals.
    is_apart: bool,
    counts: MessageCounts,
    /// The arrival of the copy that is being timed, and the number of acknowledgements up to its own.
    timed: Option<(Instant, u32)>,
}

/// The messages of one session since it came to this node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MessageCounts {
    pub(crate) received: u64,
    pub(crate) received_bytes: u64,
    pub(crate) delivered: u64,
    /// The dropped copies for each of [`DROP_REASONS`].
    dropped: [u32; DROP_REASONS.len()],
}

/// The reasons for which a session drops a copy.
const DROP_REASONS: [DropReason; 7] = [
    DropReason::Expired,
    DropReason::PacketTooLarge,
    DropReason::OutboxFull,
    DropReason::Offline,
    DropReason::QueueFull,
    DropReason::NotAuthorized,
    DropReason::Unreadable,
];

impl MessageCounts {
    /// The reasons for which copies were dropped, with their numbers.
    pub(crate) fn drops(self) -> impl Iterator<Item = (&'static str, u32)> {
        let drops = DROP_REASONS.into_iter().zip(self.dropped).filter(|(_, copies)| 0 < *copies);
        drops.map(|(reason, copies)| (reason.step().name(), copies))
    }

    fn on_dropped(&mut self, reason: DropReason, copies: u32) {
        if let Some(place) = DROP_REASONS.iter().position(|known| *known == reason) {
            self.dropped[place] = self.dropped[place].saturating_add(copies);
        }
    }
}

/// The progress of a change of the backlog towards the sweep for slow subscribers.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum News {
    #[default]
    Seen,
    Changed,
    Reported,
}

impl QueueMetrics {
    /// A worker's queue `is_apart`, so that the backlog of a dead target takes no room from clients.
    pub(crate) fn new(metrics: &Arc<Metrics>, is_apart: bool) -> Self {
        let told = is_apart.then(|| Box::new(Told { is_apart, ..Told::default() }));
        Self { account: Account::new(metrics, Place::Sessions), told }
    }

    pub(super) fn events(&self) -> &EventQueue {
        &self.account.metrics().extension::<Recorders>().events
    }

    /// Returns the ledger account, for copies that the broker adds or removes outside the session.
    pub(crate) fn account(&mut self) -> &mut Account {
        &mut self.account
    }

    pub(super) fn black_box(&self) -> &BlackBox {
        &self.account.metrics().black_box
    }

    /// Updates the gauges from the session; `None` once it has ended. Cheap if nothing has changed.
    #[inline]
    pub(crate) fn set(&mut self, session: Option<&Session>) {
        self.account.settle(session.map_or(0, Session::pending));
        self.set_queue(session);
    }

    /// Updates only the gauges of the queue.
    #[inline]
    pub(super) fn set_queue(&mut self, session: Option<&Session>) {
        let ((messages, bytes), bytes_here) =
            session.map_or(((0, 0), 0), |it| (it.queued(), it.queued_here()));
        let told = self.told.as_ref().map_or((0, 0, 0), |it| (it.messages, it.bytes, it.bytes_here));
        if told != (messages, bytes, bytes_here) {
            self.on_queue_changed(messages, bytes, bytes_here, session);
        }
    }

    #[inline(never)]
    fn on_queue_changed(
        &mut self,
        messages: usize,
        bytes: usize,
        bytes_here: usize,
        session: Option<&Session>,
    ) {
        let old = self.told.as_deref().copied().unwrap_or_default();
        let mut new = Told { messages, bytes, bytes_here, overflow: 0, is_long: false, ..old };
        if let Some((session, settings)) = session.map(|it| (it, it.settings())) {
            new.is_long = settings.queue_len_max / 2 <= messages || settings.queue_bytes_max / 2 <= bytes;
            new.overflow = if new.is_long { LongQueues::overflow_of(settings, (messages, bytes)) } else { 0 };
            new.is_refusing |= settings.queue_never_drops && self.is_refusing(session);
        }
        if new.overflow != old.overflow {
            self.long_queues().add_overflow(new.overflow as i64 - old.overflow as i64);
        }
        let (longest, has_emptied) = (old.longest.max(new.messages), old.has_emptied || new.messages == 0);
        **self.told.get_or_insert_default() =
            Told { longest, has_emptied, news: old.news.max(News::Changed), ..new };
        let more = |new: usize, old: usize| new as i64 - old as i64;
        let metrics = self.account.metrics();
        if !old.is_apart {
            metrics.queued.add(more(new.messages, old.messages));
            metrics.queued_bytes.add(more(new.bytes, old.bytes));
        }
        metrics.queued_memory_bytes.inc_by(more(new.bytes_here, old.bytes_here));
    }

    /// Sets the bytes of pending output.
    pub(super) fn set_outbox(&mut self, bytes: usize) {
        let before = self.told.as_ref().map_or(0, |told| told.outbox);
        if before != bytes {
            let told = self.told.get_or_insert_default();
            (told.outbox, told.news) = (bytes, told.news.max(News::Changed));
            self.account.metrics().outbox_bytes.add(bytes as i64 - before as i64);
        }
    }

    /// Has the next sweep for slow subscribers visit the client, if its backlog has changed.
    pub(super) fn report_change(&mut self, client: &ClientId) {
        if self.told.as_mut().is_some_and(|told| std::mem::take(&mut told.is_refusing)) {
            self.long_queues().set_refusing(client, true);
        }
        if let Some(told) = self.told.as_mut().filter(|told| told.news == News::Changed) {
            told.news = News::Reported;
            self.account.metrics().backlogs.on_changed(client.as_str());
        }
    }

    /// Returns the length of the queue, its greatest length since the last call, and whether it has run empty since.
    pub(super) fn take_queue(&mut self) -> (usize, usize, bool) {
        let Some(told) = &mut self.told else { return (0, 0, false) };
        told.news = News::Seen;
        (
            told.messages,
            std::mem::replace(&mut told.longest, told.messages),
            std::mem::take(&mut told.has_emptied),
        )
    }

    /// Whether slow clients together have reached the node's limit on pending output.
    pub(super) fn are_outboxes_full(&self) -> bool {
        self.account.metrics().outbox_bytes.fullness() == Fullness::Full
    }

    pub(super) fn crowding(&self) -> Crowding {
        let metrics = self.account.metrics();
        Crowding {
            queues: metrics.queued.is_crowded() || metrics.queued_bytes.is_crowded(),
            outboxes: metrics.outbox_bytes.is_crowded(),
        }
    }

    /// Returns the room left under the node-wide queue limits.
    pub(super) fn queue_room(&self) -> QueueRoom {
        let metrics = self.account.metrics();
        match metrics.queued.fullness().max(metrics.queued_bytes.fullness()) {
            Fullness::Low => QueueRoom::Plenty,
            _ if self.told.as_ref().is_some_and(|told| told.is_apart) => QueueRoom::Plenty,
            Fullness::High => QueueRoom::Little,
            Fullness::Full => QueueRoom::Nothing,
        }
    }

    pub(super) fn unacknowledged(&self) -> &Unacknowledged {
        &self.account.metrics().extension::<Recorders>().unacknowledged
    }

    fn long_queues(&self) -> &LongQueues {
        &self.account.metrics().extension::<Recorders>().long_queues
    }

    /// Whether the queue may not grow beyond its automatic limits.
    #[inline]
    pub(super) fn is_overflow_full(&self) -> bool {
        self.told.as_ref().is_some_and(|told| told.is_long) && self.long_queues().is_overflow_full()
    }

    /// Whether the session's queue is full and never drops, so that its publishers must be refused.
    pub(crate) fn is_refusing(&self, session: &Session) -> bool {
        let settings = session.settings();
        settings.queue_never_drops
            && settings.queue_refuses(
                session.queued(),
                self.queue_room(),
                self.long_queues().is_overflow_full(),
            )
    }

    /// Returns the memory used by all queues of the node, in bytes.
    pub(super) fn bytes_here_in_all(&self) -> usize {
        usize::try_from(self.account.metrics().queued_memory_bytes.get()).unwrap_or_default()
    }

    /// Counts PUBLISH packets of the client.
    #[inline]
    pub(crate) fn on_received(&mut self, messages: usize, payload_bytes: usize) {
        let counts = &mut self.told.get_or_insert_default().counts;
        counts.received += messages as u64;
        counts.received_bytes += payload_bytes as u64;
    }

    pub(crate) fn counts(&self) -> MessageCounts {
        self.told.as_ref().map(|told| told.counts).unwrap_or_default()
    }

    /// Counts PUBLISH packets for the client, by QoS.
    #[inline(always)]
    pub(crate) fn count_publishes(&self, publishes: [u32; 3]) {
        add_by_qos(&self.account.metrics().traffic.sent, publishes);
    }

    /// Whether a delivery is being timed, or another is wanted.
    #[inline(always)]
    pub(crate) fn may_time_delivery(&self) -> bool {
        matches!(self.told.as_deref(), Some(Told { timed: Some(_), .. }))
            || self.account.metrics().traffic.wants_sample()
    }

    /// Times one copy of a connected client at a time, given the numbers of those that have come and are complete.
    #[inline(never)]
    pub(crate) fn time_delivery(
        &mut self,
        session: &Session,
        (arrived, complete): (u32, u32),
        connected_at: impl FnOnce() -> Option<Instant>,
    ) {
        let (traffic, pending) = (&self.account.metrics().traffic, session.pending() as u32);
        match self.told.as_mut().map(|told| &mut told.timed) {
            Some(Some((_, ahead))) if complete < *ahead && 0 < pending => *ahead -= complete,
            Some(timed @ Some(_)) => {
                // The time for which a client was offline says nothing about the broker.
                let since = timed
                    .take()
                    .map(|(since, _)| since)
                    .filter(|it| connected_at().is_some_and(|at| at <= *it));
                since
                    .inspect(|since| traffic.delivery_seconds.observe((clock::now() - *since).as_secs_f64()));
            }
            _ if 0 < arrived && 0 < pending && traffic.takes_sample() => {
                self.told.get_or_insert_default().timed = Some((clock::now(), pending));
            }
            _ => {}
        }
    }

    /// Counts what the session did with copies.
    pub(crate) fn count(&mut self, client: &ClientId, tally: &Tally, traffic: &Traffic) {
        let Traffic { published, replayed, done } = *traffic;
        self.account.add(Arrival::Published, published as usize);
        self.account.add(Arrival::Retained, replayed as usize);
        self.account.remove(Departure::Delivered, done as usize);
        let metrics = self.account.metrics();
        if 0 < tally.delivered {
            metrics.messages_delivered.inc_by(u64::from(tally.delivered));
            self.told.get_or_insert_default().counts.delivered += u64::from(tally.delivered);
        }
        let dropped = tally.dropped();
        if dropped == 0 {
            return;
        }
        let drops = [
            (DropReason::Expired, tally.expired),
            (DropReason::PacketTooLarge, tally.too_large),
            (DropReason::OutboxFull, tally.outbox_full),
            (DropReason::Offline, tally.offline),
            (DropReason::QueueFull, tally.queue_full),
            (DropReason::NotAuthorized, tally.withheld),
            (DropReason::Unreadable, tally.unreadable),
        ];
        for (reason, copies) in drops {
            metrics.dropped(reason).inc_by(u64::from(copies));
            self.told.get_or_insert_default().counts.on_dropped(reason, copies);
        }
        // The other drop reasons are not incidents: publishers, subscribers or the rules asked for them.
        for (reason, copies) in [
            ("queue_full", tally.queue_full),
            ("outbox_full", tally.outbox_full),
            ("packet_too_large", tally.too_large),
            ("unreadable", tally.unreadable),
        ] {
            metrics.incidents.on_dropped(client.as_str(), reason, u64::from(copies));
        }
        self.account.remove(Departure::Dropped, dropped as usize);
    }

    /// Counts copies that the broker dropped.
    pub(crate) fn on_dropped(&mut self, reason: DropReason, copies: usize) {
        self.account.metrics().dropped(reason).inc_by(copies as u64);
        self.account.remove(Departure::Dropped, copies);
    }
}

/// Adds counts to the counters of each QoS. Most batches have only one.
#[inline(always)]
pub(super) fn add_by_qos(counters: &[Counter; 3], [zero, one, two]: [u32; 3]) {
    if 0 < zero {
        counters[0].inc_by(zero.into());
    }
    if 0 < one {
        counters[1].inc_by(one.into());
    }
    if 0 < two {
        counters[2].inc_by(two.into());
    }
}

impl Drop for QueueMetrics {
    fn drop(&mut self) {
        self.set_outbox(0);
        self.set(None);
    }
}
