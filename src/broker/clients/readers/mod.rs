//! The readers of streams as a part of their client's state. The folder `streams` has the tasks that feed them.
//!
//! A cursor is stored, copied and moved like the progress of a retained replay, in one write with the deliveries that
//! have advanced it.

mod cursor;
mod name;
mod pages;
mod seam;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

pub(crate) use cursor::Cursor;
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{Message, MessageId, Tag};
use flockmq_mqtt::session::{Change, Copies, Delivery, Outbox, Outstanding, Queued, Session};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicRef};
pub(crate) use name::{ReaderKind, ReaderName, digest, shown, topics_of};
use seam::{SEAM_PREFIX, Seam, SeamRecords};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::client::Client;
use super::is_withheld;
use super::state::ClientState;

/// One client's readers, by their keys.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    all: BTreeMap<SubscriptionFilter, Reader>,
    /// The readers that have advanced or ended since the changes were last taken, and the records of ended seams.
    touched: Vec<SubscriptionFilter>,
    /// Live QoS 0 messages that wait for the past, and their size. Those of a higher QoS wait in the session's queue.
    deferred: VecDeque<Deferred>,
    deferred_bytes: usize,
}

/// One subscription's reading of one stream.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) name: ReaderName,
    pub(crate) cursor: Cursor,
    pub(crate) seam: Seam,
    /// Whether live and retained messages wait for this reader.
    pub(crate) goes_first: bool,
    /// Whether the SUBACK has been sent.
    pub(crate) is_open: bool,
    /// Whether the client has been disconnected because the stream is gone.
    pub(crate) was_refused: bool,
    /// The task for the present connection: its wake-up, and the guard that ends it.
    task: Option<(Arc<Notify>, DropGuard)>,
}

/// The handle by which a task feeds a reader.
pub(crate) struct ReaderHandle {
    pub(crate) name: ReaderName,
    /// Signals that the client may have room.
    pub(crate) room: Arc<Notify>,
    /// Cancelled under the client's lock, when the reader or its connection ends.
    pub(crate) ended: CancellationToken,
}

/// A live QoS 0 message that waits for the past.
#[derive(Debug)]
pub(crate) struct Deferred {
    pub(crate) tag: Tag,
    message: Arc<Message>,
    retain: bool,
    subscription_ids: Box<[u32]>,
}

impl Deferred {
    pub(crate) fn send(self, now: Instant, session: &mut Session, out: &mut Outbox) {
        let (retain, subscription_ids) = (self.retain, &*self.subscription_ids);
        let delivery =
            Delivery { qos_max: Qos::AtMostOnce, retain, subscription_ids, share: None, receipt: None };
        session.deliver(now, &mut Copies::of(&self.message, now), &delivery, out);
    }
}

impl Reader {
    fn outstanding(&self) -> Outstanding {
        Outstanding { filter: self.name.key.clone(), next: cursor::encode(&self.cursor), until: None }
    }

    /// Whether the reader's subscription also gets this topic live.
    fn has_seam_for(&self, topic: TopicRef<'_>) -> bool {
        self.name.kind != ReaderKind::Follow && self.name.topics.matches(topic)
    }
}

impl Readers {
    /// Adds a reader that waits for its SUBACK. One that is there keeps its cursor.
    pub(crate) fn add(&mut self, name: ReaderName, cursor: Cursor) {
        self.restore(name, cursor, &mut SeamRecords::new());
    }

    fn restore(&mut self, name: ReaderName, cursor: Cursor, seams: &mut SeamRecords) -> &mut Reader {
        self.touch(&name.key);
        let seam = Seam::restore(&name.key, seams);
        self.all.entry(name.key.clone()).or_insert_with(|| Reader {
            goes_first: name.kind != ReaderKind::Follow && seam.finished_us().is_none(),
            name,
            cursor,
            seam,
            is_open: false,
            was_refused: false,
            task: None,
        })
    }

    pub(crate) fn get_mut(&mut self, key: &SubscriptionFilter) -> Option<&mut Reader> {
        self.all.get_mut(key)
    }

    /// Borrows a reader together with the client's deferred messages.
    pub(crate) fn with_deferred(
        &mut self,
        key: &SubscriptionFilter,
    ) -> Option<(&mut Reader, &mut VecDeque<Deferred>)> {
        Some((self.all.get_mut(key)?, &mut self.deferred))
    }

    pub(crate) fn remove(&mut self, key: &SubscriptionFilter) {
        self.touched.extend(self.all.remove(key).into_iter().flat_map(|it| it.seam.into_keys()));
        self.touch(key);
    }

    /// Has a reader's cursor stored with the session's next changes.
    pub(crate) fn touch(&mut self, key: &SubscriptionFilter) {
        self.touched.push(key.clone());
    }

    /// Wakes the readers' tasks, and returns a handle for each that has to be started.
    pub(crate) fn on_turn(&mut self) -> Vec<ReaderHandle> {
        let mut handles = Vec::new();
        for reader in self.all.values_mut().filter(|it| it.is_open) {
            if let Some((room, _)) = &reader.task {
                room.notify_one();
                continue;
            }
            let (room, ended) = (Arc::new(Notify::new()), CancellationToken::new());
            reader.task = Some((Arc::clone(&room), ended.clone().drop_guard()));
            handles.push(ReaderHandle { name: reader.name.clone(), room, ended });
        }
        handles
    }

    pub(crate) fn outstanding(&self) -> impl Iterator<Item = Outstanding> {
        self.all.values().flat_map(|it| it.seam.outstanding().chain([it.outstanding()]))
    }

    /// Whether a subscription has had this retained message from a stream.
    pub(super) fn has_sent_retained(&self, filter: &SubscriptionFilter, message: &Message) -> bool {
        let mut readers = self.all.values().filter(|it| it.name.subscription == *filter);
        readers.any(|it| it.seam.has_sent_retained(message.topic().as_str(), message.payload()))
    }

    /// Lets a repeated SUBSCRIBE get all retained messages.
    pub(super) fn forget_retained(&mut self, filter: &SubscriptionFilter) {
        let readers = self.all.values_mut().filter(|it| it.name.subscription == *filter);
        readers.for_each(|it| it.seam.forget_retained());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn go_first(&self) -> bool {
        self.all.values().any(|it| it.goes_first)
    }

    pub(super) fn open(&mut self, filters: &[SubscriptionFilter]) {
        for reader in self.all.values_mut().filter(|it| !it.is_open) {
            reader.is_open = filters.contains(&reader.name.subscription);
        }
    }

    pub(super) fn touch_all(&mut self) {
        self.touched = self.all.keys().cloned().collect();
        self.all.values_mut().for_each(|it| it.seam.touch_all());
    }

    pub(super) fn forget_changes(&mut self) {
        self.touched.clear();
        self.all.values_mut().for_each(|it| it.seam.forget_changes());
    }

    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        let change = |key| {
            let outstanding = self.all.get(&key).map(Reader::outstanding);
            outstanding.map_or(Change::Replayed(key), Change::Outstanding)
        };
        let mut changes: Vec<Change> = self.touched.drain(..).map(change).collect();
        self.all.values_mut().for_each(|it| it.seam.take_changes(&mut changes));
        changes
    }
}

/// Takes the cursors and seams out of the replays of a moved or recovered session. A subscription to a stream that has no
/// cursor, because an earlier release has served the client, starts again at the earliest message.
pub(crate) fn resume(client: &Client, now: Instant, outstanding: &mut Vec<Outstanding>) {
    let seams = outstanding.extract_if(.., |it| it.filter.filter.as_str().starts_with(SEAM_PREFIX));
    let mut seams: SeamRecords = seams.filter_map(|it| Some((it.filter, it.next?))).collect();
    let mut found = Vec::new();
    outstanding.retain(|it| {
        let cursor = || it.next.as_ref().and_then(cursor::decode::<Cursor>).unwrap_or_default();
        ReaderName::of_key(&it.filter).map(|name| found.push((name, cursor()))).is_none()
    });
    let subscribed =
        client.subscriptions().into_iter().filter_map(|it| ReaderName::of_subscription(&it.filter));
    found.extend(subscribed.map(|name| (name, Cursor::default())));
    if found.is_empty() {
        return;
    }
    client.with_state(|state| {
        found.retain(|(name, _)| state.session.has_subscription(&name.subscription));
        for (name, cursor) in found {
            state.replays.get_or_insert_default().readers.restore(name, cursor, &mut seams).is_open = true;
        }
        align(state, now);
    });
}

/// Ends the readers whose subscriptions were refused or removed.
pub(crate) fn prune(client: &Client, now: Instant) {
    let has_readers = || client.state.lock().replays.as_ref().is_some_and(|it| !it.readers.is_empty());
    if !client.has_replays.load(Ordering::Relaxed) || !has_readers() {
        return;
    }
    client.with_state(|state| {
        let (replays, session, _) = state.replaying();
        let Readers { all, touched, .. } = &mut replays.readers;
        let ended = all.extract_if(.., |_, it| !session.has_subscription(&it.name.subscription));
        touched.extend(ended.flat_map(|(key, it)| it.seam.into_keys().into_iter().chain([key])));
        align(state, now);
    });
    client.flush();
}

/// Holds the live messages while a reader goes first, and sends them afterwards. The caller flushes the client.
pub(crate) fn align(state: &mut ClientState, now: Instant) {
    let (replays, session, out) = state.replaying();
    let go_first = replays.readers.go_first();
    session.set_awaits_replay(now, go_first, out);
    if !go_first {
        send_deferred(state, now);
        state.wake(); // The connection's task sends the retained messages.
    }
}

/// Ends the tasks of a connection that has ended. The deferred messages are counted as dropped.
pub(super) fn on_gone(state: &mut ClientState, now: Instant) {
    let Some(replays) = &mut state.replays else { return };
    replays.readers.all.values_mut().for_each(|reader| reader.task = None);
    send_deferred(state, now);
}

/// Shows the live copies that another node has collected to the readers of the past, and removes those that have come from
/// a stream already.
pub(crate) fn intercept_merged(state: &mut ClientState, queue: &mut VecDeque<Queued>) {
    let Some(replays) = &mut state.replays else { return };
    queue.retain(|copy| {
        let (tag, topic) =
            (copy.id.map_or(copy.message.tag(), MessageId::tag), copy.message.topic().as_ref());
        let mut readers = replays.readers.all.values_mut().filter(|it| it.has_seam_for(topic));
        copy.share.is_some() || readers.all(|it| it.seam.on_live(tag))
    });
}

/// Shows a live copy to the readers of the past. Returns true if it has come from a stream already, or is deferred.
#[inline(never)]
pub(super) fn intercepts(
    state: &mut ClientState,
    now: Instant,
    copies: &mut Copies<'_>,
    delivery: &Delivery<'_>,
) -> bool {
    let is_connected = state.is_connected();
    let (replays, session, out) = state.replaying();
    let (readers, publication) = (&mut replays.readers, *copies.publication());
    let (tag, mut must_wait) = (copies.id().map_or(publication.tag, MessageId::tag), false);
    for reader in readers.all.values_mut() {
        if delivery.share.is_none() && reader.has_seam_for(publication.topic) {
            if !reader.seam.on_live(tag) {
                return true;
            }
            must_wait |= reader.goes_first || !readers.deferred.is_empty();
        }
    }
    if !is_connected || !readers.go_first() {
        return false;
    }
    let bytes = publication.bytes();
    let is_deferred = must_wait && publication.qos.min(delivery.qos_max) == Qos::AtMostOnce;
    let is_too_much = is_deferred && session.outbox_bytes_max() / 2 < readers.deferred_bytes + bytes;
    if is_too_much || !session.has_ample_room(bytes, out) {
        // No live message is lost for the sake of the order.
        readers.all.values_mut().for_each(|reader| reader.goes_first = false);
        align(state, now);
        return false;
    }
    if is_deferred {
        let (retain, subscription_ids) = (delivery.retain, delivery.subscription_ids.into());
        readers.deferred.push_back(Deferred { tag, message: copies.message(), retain, subscription_ids });
        readers.deferred_bytes += bytes;
    }
    is_deferred
}

fn send_deferred(state: &mut ClientState, now: Instant) {
    let ClientState { replays: Some(replays), session, outbox, rights, .. } = state else { return };
    replays.readers.deferred_bytes = 0;
    for deferred in std::mem::take(&mut replays.readers.deferred) {
        if !is_withheld(rights.as_deref(), deferred.message.topic().as_ref()) {
            deferred.send(now, session, outbox);
        }
    }
}
