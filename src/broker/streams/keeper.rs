//! The task that writes a stream: it seals arriving messages into segments, and removes those that have ended.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{Message, Publication, Tag};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::Absent;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock;
use flockmq_runtime::{info, warn};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::configured::ConfiguredStream;
use super::index::Indexed;
use super::limits::StoredLimits;
use super::log::{Entry, StreamLog};
use super::offset::micros;
use super::segment::{Extent, Record, RecordHead, Segment, SegmentBuilder, payload_of};
use super::settings::Retention;
use super::stream::Stream;
use super::twins;
use crate::capture::envelope;
use crate::clients::Attached;
use crate::events::properties_of;

/// The part of the queue that one round takes.
const PAGE_BYTES: usize = 8 << 20;
/// The memory for the newest segments.
const RECENT_BYTES_MAX: usize = 2 << 20;
/// The segments that one transaction removes.
const TRIM_SLICE: usize = 4_096;
/// The pause after a round, in which messages gather for the next.
const GATHERING: Duration = Duration::from_millis(2);
/// The interval between rounds while nothing arrives.
const TICK: Duration = Duration::from_millis(100);
/// The time for which messages wait for a second session of the stream to merge. Both get them meanwhile.
const MERGE_WAIT: Duration = Duration::from_secs(5);
/// A node that has stood still for so long waits as long again. An adopter may have sealed the messages in its sockets.
const STANDSTILL: Duration = Duration::from_secs(2);
/// A stream that is further ahead of the clock begins a run with the right time.
const CLOCK_LEAD_MAX_US: u64 = 60_000_000;

/// The writer of a stream. Its methods return `None` once the worker's connection has ended.
pub(super) struct Keeper<'a> {
    configured: &'a ConfiguredStream,
    stream: &'a Stream,
    log: Arc<StreamLog>,
    /// The limits in the stream's marker, and those that apply on this node.
    limits: StoredLimits,
    retention: Retention,
    /// The size of the stream when it was last indexed. This node holds that much, however small it is.
    arrived_bytes: usize,
    /// Up to this place the queue has only indexed segments.
    after: u64,
    /// The places of the indexed segments beyond it.
    indexed: BTreeSet<u64>,
    /// The extent that the next segment follows; `None` if it begins a run.
    last: Option<Extent>,
    /// The newest segments, which are small and have yet to be joined.
    tail: Vec<Segment>,
    doubled_since: Option<Instant>,
    /// The beginning of the last round, and the end of the last standstill.
    looked_at: Instant,
    woke_at: Option<Instant>,
}

/// The next entries of the queue that are not indexed.
struct Batch {
    entries: Vec<Entry>,
    through: u64,
    /// Whether the queue had no further entry.
    is_last: bool,
}

impl<'a> Keeper<'a> {
    pub(super) fn new(configured: &'a ConfiguredStream, attached: Attached) -> Self {
        let stream = &configured.feed.stream;
        if stream.context.store.is_none() {
            // Only a session with a journal gives its entries places.
            attached.client.with_state(|state| state.session.start_changes());
        }
        let log = Arc::new(StreamLog::new(&stream.context, attached));
        stream.log.store(Some(Arc::clone(&log)));
        Self {
            configured,
            stream,
            log,
            limits: StoredLimits::default(),
            retention: configured.retention,
            arrived_bytes: 0,
            after: 0,
            indexed: BTreeSet::new(),
            last: None,
            tail: Vec::new(),
            doubled_since: None,
            looked_at: clock::now(),
            woke_at: None,
        }
    }

    pub(super) async fn run(mut self) -> Option<()> {
        let wire = self.log.attached.client.state.lock().wire.clone()?;
        self.index_rest().await?;
        loop {
            self.log.context.thawed().await;
            let woken = wire.wake_ups()?.notified();
            let asked = self.log.asked.load(Ordering::SeqCst);
            let is_held = self.log.edit(|queue| queue.is_held())?;
            let may_seal = !self.awaits_merge() && !is_held;
            let is_settled = may_seal && self.seal_next().await?;
            let purges = std::mem::take(self.log.purges.lock().as_mut()?);
            self.settle_limits(if purges.is_empty() { self.limits } else { StoredLimits::default() })?;
            let removed = self.trim(if purges.is_empty() { self.retention.bytes_max } else { 0 }).await?;
            let outline = Some(Arc::new(self.log.index.lock().outline()));
            if *self.log.outline.borrow() != outline {
                self.log.outline.send_replace(outline);
            }
            if !purges.is_empty() {
                self.stored().await;
                purges.into_iter().for_each(|tell| _ = tell.send(removed));
            }
            if is_settled {
                self.log.fulfilled.send_replace(asked);
            } else if may_seal {
                tokio::task::yield_now().await;
                continue;
            }
            sleep(GATHERING).await;
            _ = timeout(TICK, woken).await;
        }
    }

    fn awaits_merge(&mut self) -> bool {
        let now = clock::now();
        self.doubled_since = (!self.stream.holders().is_empty()).then(|| self.doubled_since.unwrap_or(now));
        if std::mem::replace(&mut self.looked_at, now) + STANDSTILL < now
            && self.log.context.cluster.is_some()
        {
            self.woke_at = Some(now);
        }
        self.doubled_since.is_some_and(|since| now < since + MERGE_WAIT)
            || self.woke_at.is_some_and(|at| now < at + STANDSTILL)
    }

    async fn batch(&self, after: u64) -> Option<Batch> {
        let mut page = self.log.look(|session| session.page(after, PAGE_BYTES))?;
        let (through, is_last) = (page.through, page.bytes < PAGE_BYTES);
        page.here.retain(|(place, _)| !self.indexed.contains(place));
        page.on_disk.retain(|place| !self.indexed.contains(place));
        let entries = self.log.load(page).await?;
        // A merge has moved the entries that are gone to the end.
        let is_last = is_last && !entries.iter().any(|(_, it)| matches!(it, Err(Absent::Gone)));
        Some(Batch { entries, through, is_last })
    }

    /// Indexes the segments that came with the session, a merge or a restore. Readers wait meanwhile, because they would
    /// take a missing segment for one that has ended.
    async fn index_rest(&mut self) -> Option<()> {
        self.log.outline.send_replace(None);
        (self.last, self.tail) = (None, Vec::new());
        self.stream.size.fetch_max(self.log.look(|session| session.queued().1)?, Ordering::Relaxed);
        let (mut after, mut markers) = (self.after, Vec::new());
        loop {
            let Batch { entries, through, is_last } = self.batch(after).await?;
            let segments =
                entries.into_iter().filter_map(|(place, it)| Some((place, Segment::of(&it.ok()?)?)));
            let (empty, segments): (Vec<_>, Vec<_>) = segments.partition(|(_, it)| it.note().is_some());
            markers.extend(empty);
            self.index(&segments)?;
            if is_last {
                break;
            }
            after = through;
            tokio::task::yield_now().await;
        }
        self.index_markers(&markers)?;
        let twins = twins::find(&self.log).await;
        self.log.index.lock().twins = twins;
        self.stored().await;
        self.looked_at = clock::now();
        Some(())
    }

    /// Replaces the markers that have come with one that has the highest of their limits.
    fn index_markers(&mut self, markers: &[(u64, Segment)]) -> Option<()> {
        let _transaction = self.stream.context.transaction();
        let (own_place, bytes) = {
            let index = self.log.index.lock();
            (index.marker_place(), index.bytes)
        };
        let found: Vec<StoredLimits> = markers.iter().filter_map(|(_, it)| StoredLimits::of(it)).collect();
        // A merge may have moved this keeper's own marker, which says nothing about the segments that came.
        let has_moved = self.log.edit(|queue| own_place.is_some_and(|it| !queue.has(it)))?;
        let is_unmarked = found.len() <= usize::from(has_moved) && 0 < bytes;
        let unmarked = is_unmarked.then(|| StoredLimits::fitting(bytes));
        self.index(markers)?;
        self.limits = found.into_iter().chain(unmarked).fold(self.limits, StoredLimits::merge);
        self.arrived_bytes = bytes;
        self.mark()?;
        self.settle_limits(self.limits)
    }

    /// Applies this node's configuration to the stream's limits, and stores the result.
    fn settle_limits(&mut self, before: StoredLimits) -> Option<()> {
        let (own, is_auto) = (self.configured.retention, self.configured.settings.bytes_max.is_none());
        let limits = before.under(own, is_auto, || self.configured.is_agreed());
        if std::mem::replace(&mut self.limits, limits) != limits {
            self.mark()?;
        }
        // A stream from a larger node must leave room for this node's other queues.
        let room =
            own.bytes_max.max(self.arrived_bytes).max(self.stream.clients.settings().queued_bytes_max / 2);
        let (retention, stream) = (limits.within(room), &self.stream.name);
        self.stream.size.store(retention.bytes_max, Ordering::Relaxed);
        if std::mem::replace(&mut self.retention, retention) == retention {
            return Some(());
        }
        let max_bytes = retention.bytes_max;
        if retention != limits.within(usize::MAX) {
            warn!(
                stream,
                max_bytes, "a stream cannot grow to its limit on this node: raise sessions.max_queued_bytes"
            );
        } else if retention != own {
            info!(stream, max_bytes, "a stream keeps higher limits than this node's configuration sets");
        }
        Some(())
    }

    /// Stores the limits and the next position.
    fn mark(&mut self) -> Option<()> {
        let highest = self.log.index.lock().highest;
        self.append(self.limits.marker_behind(highest))
    }

    /// Makes segments readable, and removes those that they replace.
    fn index(&mut self, segments: &[(u64, Segment)]) -> Option<()> {
        let mut superfluous = Vec::new();
        for (place, segment) in segments {
            let indexed = Indexed { extent: segment.extent, place: *place, weight: segment.weight() };
            superfluous.extend(self.log.index.lock().insert(indexed));
            self.indexed.insert(*place);
        }
        self.remove(superfluous)
    }

    fn remove(&self, mut places: Vec<u64>) -> Option<()> {
        places.sort_unstable();
        if places.is_empty() { Some(()) } else { self.log.edit(|queue| queue.acknowledge(&places)) }
    }

    /// Gives the next messages their positions. Returns whether these were all.
    async fn seal_next(&mut self) -> Option<bool> {
        let Batch { entries, through, is_last } = self.batch(self.after).await?;
        if entries.iter().any(|(_, it)| it.as_ref().is_ok_and(|it| Segment::of(it).is_some())) {
            return self.index_rest().await.map(|()| false);
        }
        if !entries.is_empty() && !self.seal(entries).await? {
            sleep(GATHERING).await;
            return Some(false);
        }
        (self.after, self.indexed) = (through, self.indexed.split_off(&through));
        Some(is_last)
    }

    /// Replaces messages with segments in one transaction. Returns false if a merge has come in between.
    async fn seal(&mut self, mut entries: Vec<Entry>) -> Option<bool> {
        let places: Vec<u64> = entries.iter().map(|(place, _)| *place).collect();
        // A message beyond `max_bytes` would push out all others, and then itself.
        let is_too_large = |it: &Arc<Message>| self.retention.bytes_max < it.bytes();
        let too_large = entries.extract_if(.., |(_, it)| it.as_ref().is_ok_and(is_too_large)).count() as u64;
        let segments = self.segments_of(entries);
        let messages: Vec<Arc<Message>> = segments.iter().map(|it| self.message_of(it)).collect();
        let appended = self.log.edit(|queue| {
            (!queue.is_held() && places.iter().all(|place| queue.has(*place))).then(|| {
                queue.acknowledge(&places);
                messages.into_iter().map(|it| queue.append(it)).collect::<Vec<u64>>()
            })
        })?;
        let Some(appended) = appended else { return Some(false) };
        let count: u64 = segments.iter().map(|it| it.extent.count()).sum();
        self.stream.counters.stored.inc_by(count);
        self.log
            .context
            .metrics
            .dropped(DropReason::Unreadable)
            .inc_by(places.len() as u64 - count - too_large);
        self.log.context.metrics.dropped(DropReason::PacketTooLarge).inc_by(too_large);
        // An adopter that lacks these segments gives their messages other positions.
        if !seeded_bugs::has(Bug::StreamReadEarly) {
            self.stored().await;
        }
        for (place, segment) in appended.into_iter().zip(segments) {
            self.last = Some(segment.extent);
            self.log.recent.lock().insert(segment.clone(), RECENT_BYTES_MAX);
            self.index(&[(place, segment.clone())])?;
            self.extend_tail(segment)?;
        }
        Some(true)
    }

    fn segments_of(&self, entries: Vec<Entry>) -> Vec<Segment> {
        let (now, now_us) = clock::both_us();
        let is_timely = |it: &Extent| it.last_us < now_us + CLOCK_LEAD_MAX_US;
        let last = self.last.filter(is_timely).unwrap_or_else(|| {
            let highest = self.log.index.lock().highest;
            let last_us = if is_timely(&highest) { highest.last_us } else { 0 };
            Extent { run: now_us.max(highest.run + 1), last_us, ..highest }
        });
        let (mut builder, mut segments) = (SegmentBuilder::behind(last), Vec::new());
        for copy in entries.into_iter().filter_map(|(_, copy)| copy.ok()) {
            let Some(event) = envelope::decode(&payload_of(&copy)) else { continue };
            let Some(content) = &event.message else { continue };
            let user: Vec<(&str, &str)> =
                content.properties.user.iter().map(|(name, value)| (&**name, &**value)).collect();
            let head = RecordHead {
                unix_us: (event.unix_ns / 1_000).min(now_us),
                expires_us: copy.expires_at().map(|at| now_us + micros(at.saturating_duration_since(now))),
                tag: event.id.parse().map_or(0, Tag::bits),
                qos: content.qos as u8,
                retain: content.retain,
                topic: &content.topic,
                publisher: event.client_id.as_deref(),
            };
            if 0 < builder.len() && self.retention.segment_bytes() < builder.len() + content.payload.len() {
                segments.push(builder.finish());
            }
            let properties = properties_of(&content.properties, &user).forwarded();
            builder.push(Record { head, properties: &properties, payload: &content.payload });
        }
        segments.extend((0 < builder.len()).then(|| builder.finish()));
        segments
    }

    /// Joins the small segments that slow traffic makes, as soon as the next one does not fit to them.
    fn extend_tail(&mut self, next: Segment) -> Option<()> {
        let bytes = self.tail.iter().map(Segment::len).sum::<usize>() + next.len();
        let fits = |first: &Segment| {
            first.extent.run == next.extent.run
                && bytes <= self.retention.segment_bytes()
                && next.extent.last_us - first.extent.first_us <= self.retention.segment_us()
        };
        if !self.tail.first().is_none_or(fits) {
            let parts = std::mem::take(&mut self.tail);
            if 1 < parts.len() {
                self.append(Segment::join(&parts)?)?;
            }
        }
        if next.len() < self.retention.segment_bytes() {
            self.tail.push(next);
        }
        Some(())
    }

    /// Stores and indexes a segment that has no new message.
    fn append(&mut self, segment: Segment) -> Option<()> {
        let message = self.message_of(&segment);
        let place = self.log.edit(|queue| queue.append(message))?;
        self.log.recent.lock().insert(segment.clone(), RECENT_BYTES_MAX);
        self.index(&[(place, segment)])
    }

    /// Removes the segments that are too old or beyond `bytes_max`, and returns the number of their messages.
    async fn trim(&mut self, bytes_max: usize) -> Option<u64> {
        let (before_us, mut removed) = (clock::unix_us().saturating_sub(self.retention.age_max_us), 0);
        loop {
            let (ended, highest) = {
                let mut index = self.log.index.lock();
                let ended = std::iter::from_fn(|| index.pop_ended(before_us, bytes_max)).take(TRIM_SLICE);
                (ended.collect::<Vec<_>>(), index.highest)
            };
            if ended.is_empty() {
                return Some(removed);
            }
            if ended.iter().any(|it| it.extent.end == highest.end) {
                self.mark()?;
            }
            self.tail.retain(|kept| ended.iter().all(|it| it.extent != kept.extent));
            self.remove(ended.iter().map(|it| it.place).collect())?;
            let count: u64 = ended.iter().map(|it| it.extent.count()).sum();
            self.stream.counters.removed.inc_by(count);
            removed += count;
            tokio::task::yield_now().await;
        }
    }

    fn message_of(&self, segment: &Segment) -> Arc<Message> {
        let mut payload = Vec::with_capacity(segment.weight());
        segment.encode(&mut payload);
        let publication = Publication {
            topic: self.stream.address.topic(),
            payload: &payload,
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        };
        publication.to_message()
    }

    /// Waits until the disk and the standbys have all changes of the queue.
    async fn stored(&self) {
        let (tell, told) = oneshot::channel::<()>();
        self.stream.clients.call_when_kept(&self.log.attached.client, Box::new(move || drop(tell)));
        _ = told.await; // The sender is dropped, never used.
    }
}

impl Drop for Keeper<'_> {
    fn drop(&mut self) {
        self.stream.log.store(None);
        self.stream.size.store(0, Ordering::Relaxed);
        self.log.outline.send_replace(None);
        self.log.fulfilled.send_replace(u64::MAX);
        *self.log.purges.lock() = None;
        if self.log.context.store.is_none() {
            self.log.attached.client.with_state(|state| state.session.stop_changes());
        }
    }
}
