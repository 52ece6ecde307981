//! The task that feeds one reader for the time of one connection, at the client's pace.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::ReasonCode;
use flockmq_runtime::metrics::{Gauge, ReasonLabel};
use flockmq_runtime::net::clock;
use tokio::time::{sleep, timeout};

use super::feed::{Feed, RETRY_PAUSE};
use super::index::{Outline, Seek};
use super::sending::{Sending, Stop};
use super::table::StreamTable;
use crate::clients::readers::{self, Reader, ReaderHandle, ReaderKind};
use crate::clients::{Attached, ClientState};
use crate::context::Context;

/// The interval at which a reader looks for room without a wake-up. A write by another task gives none.
const ROOM_POLL: Duration = Duration::from_millis(100);
/// The interval at which a reader looks for a stream that this node's configuration lacks.
const CONFIGURATION_POLL: Duration = Duration::from_secs(1);
/// The number of such looks in a row at which no node has the stream, after which its reader is refused.
const GONE_POLLS: u32 = 3;
/// The longest time for which live messages wait for a stream that does not answer.
const AWAY_MAX: Duration = Duration::from_secs(3);
/// The longest time for which a reader from the other side of a partition waits for the merge.
const MERGE_WAIT: Duration = Duration::from_secs(5);
/// The time after the end of the past in which the live copy of a stored message is recognised.
const SEAM_TIME: Duration = Duration::from_secs(30);
/// The interval at which a reader looks whether its seam is still needed after that time.
const SEAM_POLL: Duration = Duration::from_secs(1);

/// One reader of a connected client. Its methods return `None` once either has ended.
pub(super) struct Reading {
    pub(super) context: Context,
    pub(super) table: Arc<StreamTable>,
    pub(super) attached: Attached,
    pub(super) handle: ReaderHandle,
}

/// A reader's part in the gauge of its stream.
struct Counted<'a>(&'a Gauge);

impl Reading {
    pub(super) async fn run(self) {
        let ended = &self.handle.ended;
        match self.handle.name.kind {
            ReaderKind::Follow => {
                let following = async {
                    tokio::select! {
                        ended = self.follow() => ended,
                        ended = self.refuse_once_gone() => ended,
                    }
                };
                ended.run_until_cancelled(following).await
            }
            ReaderKind::OnSubscribe | ReaderKind::Since => ended.run_until_cancelled(self.catch_up()).await,
        };
    }

    /// Whether any node has the stream. A session that has moved reads it even at a node whose configuration lacks it.
    fn has_stream(&self) -> bool {
        self.table.is_configured_anywhere(&self.handle.name.stream)
    }

    fn feed(&self) -> Option<Arc<Feed>> {
        self.has_stream().then(|| self.table.feed(&self.handle.name.stream))?
    }

    /// Disconnects the client when no node has the stream any more. The reader keeps its position for the stream's
    /// return, so this happens only once: a client with other subscriptions must be able to stay.
    async fn refuse_once_gone(&self) -> Option<()> {
        let (stream, mut reloads, mut polls) = (&self.handle.name.stream, self.table.reloads.subscribe(), 0);
        loop {
            polls = if self.has_stream() { 0 } else { GONE_POLLS.min(polls + 1) };
            if polls == 0 {
                self.look(|it| it.was_refused = false)?;
            } else if polls == GONE_POLLS && !self.look(|it| std::mem::replace(&mut it.was_refused, true))? {
                break;
            }
            match self.table.get(stream) {
                Some(_) => reloads.changed().await.ok()?,
                None => sleep(CONFIGURATION_POLL).await,
            }
        }
        self.context.counters.filters_refused.get_or_create(&ReasonLabel { reason: "stream" }).inc();
        let (Attached { client, generation }, detail) =
            (&self.attached, format!("there is no stream {stream:?}"));
        client.close_because(*generation, ReasonCode::TopicFilterInvalid, &detail);
        None
    }

    /// Sends the stored messages, and each later one when it is stored.
    async fn follow(&self) -> Option<()> {
        let feed = loop {
            match self.feed() {
                Some(feed) => break feed,
                None => sleep(CONFIGURATION_POLL).await,
            }
        };
        let (_counted, mut outlines) = (Counted::new(&feed), feed.outlines(self.table.tasks.get()?));
        let mut sending = Sending::new(&self.handle.name, self.context.cluster.is_some());
        let mut waits_until = None;
        loop {
            let outline = outlines.wait_for(Option::is_some).await.ok()?.clone()?;
            // Only the merged stream knows which messages the reader has had from the other side.
            let is_behind = self.look(|it| outline.is_behind(&it.cursor))?;
            waits_until = is_behind.then(|| waits_until.unwrap_or_else(|| clock::now() + MERGE_WAIT));
            if waits_until.is_some_and(|until| clock::now() < until) {
                timeout(ROOM_POLL, outlines.changed()).await.unwrap_or(Ok(())).ok()?;
                continue;
            }
            match self.look(|it| outline.next(&it.cursor))? {
                Some(seek) => _ = self.send_next(&feed, &outline, seek, &mut sending).await?,
                None => {
                    self.on_end(&feed, outline.end)?;
                    outlines.changed().await.ok()?;
                }
            }
        }
    }

    /// Sends the past of an ordinary subscription, and then lets its live messages pass.
    async fn catch_up(&self) -> Option<()> {
        if self.look(|it| it.seam.finished_us())?.is_none() {
            if let Some(feed) = self.feed() {
                self.send_past(&feed).await?;
            }
            self.change(|it| {
                it.goes_first = false;
                it.seam.finish(clock::unix_us());
            })?;
        }
        let age_us = clock::unix_us().saturating_sub(self.look(|it| it.seam.finished_us())??);
        sleep(SEAM_TIME.saturating_sub(Duration::from_micros(age_us))).await;
        // A held session awaits live copies from another node, and the retained messages follow the past.
        let filter = &self.handle.name.subscription;
        let is_needed = |state: &mut ClientState| {
            let (replays, session, out) = state.replaying();
            Some(session.queue_log(out).is_held() || replays.is_pending(filter))
        };
        while self.context.is_frozen() || self.with_state(is_needed)? {
            sleep(SEAM_POLL).await;
        }
        self.with_state(|state| state.replays.as_mut().map(|it| it.readers.remove(&self.handle.name.key)))
    }

    async fn send_past(&self, feed: &Arc<Feed>) -> Option<()> {
        let (_counted, outlines) = (Counted::new(feed), feed.outlines(self.table.tasks.get()?));
        let name = &self.handle.name;
        let settled = self.patiently(feed.settled()).await?;
        let end = self.change(|it| it.seam.end_at(settled.last_cursor()))?;
        let past = settled.until(&end.cursor);
        let mut sending = Sending::new(name, self.context.cluster.is_some());
        sending.ends_by_time = end.is_by_time;
        let streams = self.table.all.load_full();
        sending.others = streams
            .iter()
            .take_while(|it| it.settings.name != name.stream)
            .filter(|it| it.settings.on_subscribe || name.kind == ReaderKind::Since)
            .map(|it| it.settings.source.clone())
            .collect();
        let mut read_at = clock::now();
        while let Some(seek) = self.look(|it| past.next(&it.cursor))?.filter(|_| self.has_stream()) {
            if self.send_next(feed, &past, seek, &mut sending).await? {
                read_at = clock::now();
                continue;
            }
            let has_ended = outlines
                .borrow()
                .as_ref()
                .is_some_and(|it| past.end <= it.end && it.end_of(seek.run) <= seek.position);
            if has_ended {
                self.change(|it| it.cursor.advance(seek.run, sending.end))?;
                feed.on_missed(&self.attached.client, sending.end - seek.position);
            } else if read_at + AWAY_MAX < clock::now() {
                self.step_aside()?;
            }
        }
        Some(())
    }

    /// Sends the segment with the sought message. Returns false, after a pause, if it cannot be read.
    async fn send_next(
        &self,
        feed: &Feed,
        outline: &Outline,
        seek: Seek,
        sending: &mut Sending<'_>,
    ) -> Option<bool> {
        (sending.end, sending.repeats) =
            (outline.end_of(seek.run), self.look(|it| outline.repeats(seek, &it.cursor))?);
        let Some(mut segment) = self.patiently(feed.read(seek)).await? else {
            sleep(RETRY_PAUSE).await;
            return Some(false);
        };
        let configured = self.table.get(&self.handle.name.stream);
        let age_max_us = configured.map_or(u64::MAX, |it| it.age_max_us(segment.extent.first_us));
        loop {
            self.context.thawed().await;
            let sent =
                self.with_state(|state| sending.send(state, &mut segment, age_max_us, clock::both_us()))?;
            feed.stream.counters.replayed.inc_by(sent.messages);
            feed.on_missed(&self.attached.client, sent.missed);
            self.attached.client.flush();
            match sent.stop {
                Stop::End => break,
                Stop::Outbox if 0 < sent.messages => tokio::task::yield_now().await,
                Stop::Outbox | Stop::Window => _ = timeout(ROOM_POLL, self.handle.room.notified()).await,
            }
        }
        tokio::task::yield_now().await;
        Some(true)
    }

    /// Counts the messages that have ended between the reader and the end of the stream.
    fn on_end(&self, feed: &Feed, end: u64) -> Option<()> {
        let (is_first, missed) = self.look(|Reader { cursor, .. }| {
            // A reader that starts in the future misses nothing before that.
            let is_first = !cursor.has_begun() && cursor.since_us <= cursor.began_us;
            (is_first, if is_first || cursor.has_begun() { cursor.reach(end) } else { 0 })
        })?;
        feed.on_missed(&self.attached.client, missed);
        if is_first || 0 < missed { self.change(|_| ()) } else { Some(()) }
    }

    /// Waits for the stream, and lets the live messages pass if that takes long.
    async fn patiently<T>(&self, answer: impl Future<Output = T>) -> Option<T> {
        let mut answer = pin!(answer);
        if let Ok(answer) = timeout(AWAY_MAX, &mut answer).await {
            return Some(answer);
        }
        self.step_aside()?;
        Some(answer.await)
    }

    fn step_aside(&self) -> Option<()> {
        if self.look(|it| it.goes_first)? { self.change(|it| it.goes_first = false) } else { Some(()) }
    }

    /// Accesses the reader without storing it.
    fn look<T>(&self, look: impl FnOnce(&mut Reader) -> T) -> Option<T> {
        let mut state = self.attached.client.state.lock();
        let reader = state.replays.as_mut()?.readers.get_mut(&self.handle.name.key);
        reader.filter(|_| !self.handle.ended.is_cancelled()).map(look)
    }

    /// Changes and stores the reader.
    fn change<T>(&self, change: impl FnOnce(&mut Reader) -> T) -> Option<T> {
        let result = self.with_state(|state| {
            let (all, key) = (&mut state.replays.as_mut()?.readers, &self.handle.name.key);
            let result = change(all.get_mut(key)?);
            all.touch(key);
            readers::align(state, clock::now());
            Some(result)
        })?;
        self.attached.client.flush();
        Some(result)
    }

    fn with_state<T>(&self, act: impl FnOnce(&mut ClientState) -> Option<T>) -> Option<T> {
        let (_transaction, Attached { client, generation }) = (self.context.transaction(), &self.attached);
        client.with_connected(*generation, |state| {
            if self.handle.ended.is_cancelled() { None } else { act(state) }
        })?
    }
}

impl<'a> Counted<'a> {
    fn new(feed: &'a Feed) -> Self {
        feed.stream.counters.readers.inc();
        Self(&feed.stream.counters.readers)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
