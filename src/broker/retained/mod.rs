//! Retained messages of this node, and in a cluster of all of them: every node keeps every one, unless its limits leave
//! no room.

mod catch_up;
mod late_will;
mod readings;

use std::collections::BTreeSet;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tracing::warn;

use super::clock_jump::Jump;
use super::context::{Context, stored_stamp};
use super::settings::RetainedSettings;
use crate::cluster::retained::{Fetch, Lookup, News, Replica};
use crate::cluster::{Arrival, NodeId, RetainedStore, Stamp};
use crate::message::{
    Body, Message, Outline, Publication, ReadAhead, Reading, StoredMessage, Wanted, next_wanted,
    stays_in_memory,
};
use crate::metrics::DropReason;
use crate::storage;
use crate::topic::{Step, TopicFilter, TopicIndex, TopicName, TopicRef};
pub(super) use catch_up::CatchUp;
pub(super) use late_will::LateWill;
use readings::Readings;

/// Expired messages that are dropped at one call: nobody can publish or read retained messages meanwhile.
pub(super) const EXPIRED_MAX: usize = 1_024;

/// Topics that are looked at, and messages that are found, for a peer at one look.
const SEARCH_VISITS_MAX: usize = 1_024;

const SEARCH_FOUND_MAX: usize = 128;

/// The part of the memory for retained messages that those may take which are read from the disk.
const READ_PART: usize = 8;

/// Topics that are looked at to find messages that can be read together.
const READ_VISITS_MAX: usize = 64;

/// How long a person who asks for a message waits for the disk.
const READ_PATIENCE: Duration = Duration::from_secs(2);

/// How long nothing more is said of messages that find no room.
const TOLD_PAUSE: Duration = Duration::from_secs(60);

/// Questions that are over and need not be looked for yet.
const FOLLOWERS_KEPT: usize = 64;

/// Deletions on disk that are looked through at least before those go that the flock has forgotten.
const BURIED_KEPT: usize = 1_024;

/// One question with its answers. Only its replay keeps it: when that ends, for whatever reason, so does the question.
pub(super) type SharedFetch = Arc<Mutex<Fetch>>;

/// All retained messages.
pub(super) struct Retained {
    context: Context,
    settings: RetainedSettings,
    store: RwLock<RetainedTable>,
    /// When it was last said that there is no room.
    told_at: Mutex<Option<Instant>>,
}

/// The messages and what is counted of them.
pub(super) struct RetainedTable {
    pub(super) messages: TopicIndex<RetainedEntry>,
    /// Memory that the clients' messages would take if none were on the disk only, in bytes.
    bytes: usize,
    /// Memory that they take.
    bytes_in_memory: usize,
    /// How much that may be, where there is a disk for the rest.
    memory_max: usize,
    /// The last message that was left to the disk.
    last_serial: u64,
    /// Those that expire, soonest first.
    expiring: BTreeSet<(Instant, TopicName)>,
    /// Those that expire and were read from the disk, soonest first.
    dated: BTreeSet<(Instant, TopicName)>,
    /// Changes so far.
    pub(super) version: u64,
    /// How many of the messages are the node's own, under `$`.
    own: usize,
    /// In a cluster: when each of the clients' messages was written or deleted, and where.
    replica: Option<Replica>,
    /// Questions of subscriptions to the other nodes, for which live messages count.
    followers: Vec<(TopicFilter, Weak<Mutex<Fetch>>)>,
    /// How many there may be before those are looked for that nobody has any longer.
    followers_max: usize,
    /// Where the clients' messages outlive the node.
    disk: Option<Arc<storage::Store>>,
    /// Reads those that are only there.
    readings: Option<Arc<Readings>>,
    /// Topics whose deletion is on disk.
    buried: BTreeSet<TopicName>,
    /// How many there may be before those are looked for that are forgotten.
    buried_max: usize,
}

/// One of them.
pub(super) struct RetainedEntry {
    pub(super) message: StoredMessage,
    /// The change that stored it; 0 when no subscription was sent it then.
    pub(super) version: u64,
}

/// What became of a message of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// It has changed what is kept.
    Changed,
    /// It is no news.
    Unchanged,
    /// It is news, and does not fit the limits.
    Refused,
}

/// The message does not fit the limits, so it is not kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Full;

impl Retained {
    /// In a cluster `me` is this node there.
    pub(super) fn new(context: &Context, settings: RetainedSettings, me: Option<NodeId>) -> Self {
        let read_bytes_max = settings.memory_max / READ_PART;
        let store = RetainedTable {
            messages: TopicIndex::new(),
            bytes: 0,
            bytes_in_memory: 0,
            memory_max: settings.memory_max,
            last_serial: 0,
            expiring: BTreeSet::new(),
            dated: BTreeSet::new(),
            version: 0,
            own: 0,
            replica: me.map(Replica::new),
            followers: Vec::new(),
            followers_max: 0,
            disk: context.store.clone(),
            readings: context.store.clone().map(|disk| Readings::new(disk, read_bytes_max)),
            buried: BTreeSet::new(),
            buried_max: BURIED_KEPT,
        };
        Self { context: context.clone(), settings, store: RwLock::new(store), told_at: Mutex::default() }
    }

    /// What the disk had for a topic: a message, or the stamp of its deletion.
    pub(super) fn recover(
        &self,
        now: Instant,
        topic: &TopicName,
        stamp: Option<Stamp>,
        message: Option<StoredMessage>,
    ) {
        let mut store = self.store.write();
        let disk = store.disk.take(); // It has this.
        match message {
            Some(message) => {
                if let StoredMessage::OnDisk(outline) = &message {
                    store.last_serial = store.last_serial.max(outline.serial);
                }
                let expiring = message.expires_at().map(|at| (at, topic.clone()));
                store.put(topic, message, 0, stamp);
                expiring.iter().for_each(|it| _ = store.expiring.remove(it));
                store.dated.extend(expiring);
            }
            None => store.clear(now, topic.as_ref(), stamp),
        }
        if store.stamp(topic).is_some_and(|_| store.messages.get(topic.as_str()).is_none()) {
            store.buried.insert(topic.clone());
        }
        store.disk = disk;
    }

    /// What the clients' messages take, in memory or on the disk.
    pub(super) fn bytes(&self) -> usize {
        self.store.read().bytes
    }

    /// What is kept for the topic.
    pub(super) fn get(&self, topic: TopicRef<'_>) -> Option<StoredMessage> {
        self.store.read().messages.get(topic.as_str()).map(|entry| entry.message.clone())
    }

    /// The whole message. Waits a while for the disk if it is only there.
    pub(super) fn read_now(&self, topic: &TopicName, message: &StoredMessage) -> Option<Arc<Message>> {
        let outline = match message {
            StoredMessage::InMemory(message) => return Some(Arc::clone(message)),
            StoredMessage::OnDisk(outline) => outline,
        };
        let (sender, receiver) = sync_channel(1);
        let then = Box::new(move || _ = sender.try_send(()));
        let reading = self.read_messages(vec![(topic.clone(), Arc::clone(outline))], then);
        if !reading.is_settled() {
            // The answer is looked at in any case.
            _ = receiver.recv_timeout(READ_PATIENCE);
        }
        match ReadAhead::default().get(outline, || reading) {
            Body::Here(message) => Some(message),
            Body::Awaited | Body::Lost => None,
        }
    }

    /// Says it in the log when there is more than the limits allow: it was kept under others.
    pub(super) fn tell_if_beyond_limits(&self) {
        let store = self.store.read();
        let (messages, bytes) = (store.messages.len() - store.own, store.bytes);
        let RetainedSettings { messages_max, bytes_max, .. } = self.settings;
        if messages_max < messages || bytes_max < bytes {
            warn!(
                messages,
                bytes,
                messages_max,
                bytes_max,
                "the data directory has more retained messages than the limits of [retained] allow: all are kept, and further \
                 ones are refused"
            );
        }
    }

    /// Says it in the log that this message is not kept, unless something like it was said a short time ago.
    pub(super) fn tell_full(&self, now: Instant, publication: &Publication<'_>) {
        {
            let mut told_at = self.told_at.lock();
            if told_at.is_some_and(|at| now < at + TOLD_PAUSE) {
                return;
            }
            *told_at = Some(now);
        }
        let (topic, payload_bytes) = (publication.topic.as_str(), publication.payload.len());
        let limit = match self.settings.payload_max < payload_bytes {
            true => "retained.max_payload",
            false => "retained.max_bytes or retained.max_messages",
        };
        warn!(topic, payload_bytes, limit, "a message is not retained: there is no room for it");
    }

    /// Whether the topic has another payload so far, or none.
    pub(super) fn changes(&self, publication: &Publication<'_>) -> bool {
        let store = self.store.read();
        let old = store.messages.get(publication.topic.as_str());
        let old = old.and_then(|entry| entry.message.in_memory());
        old.is_none_or(|message| message.payload() != publication.payload)
    }

    /// Whether [`Retained::set`] would refuse the message.
    pub(super) fn is_full_for(&self, publication: &Publication<'_>) -> bool {
        self.store.read().check(publication, &self.settings).is_err()
    }

    /// Keeps a message in place of the topic's last one; an empty payload removes that [MQTT5-3.3.1-6]. In a cluster
    /// that is written with a stamp, which is returned; it is made where it is the newest for certain.
    pub(super) fn set(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        stamp: impl FnOnce() -> Option<Stamp>,
    ) -> Result<Option<Stamp>, Full> {
        let mut store = self.store.write();
        if publication.payload.is_empty() {
            let stamp = stamp();
            store.clear(now, publication.topic, stamp);
            return Ok(stamp);
        }
        store.check(publication, &self.settings)?;
        let stamp = stamp();
        store.version += 1;
        let version = store.version;
        store.insert(publication.to_message(), version, stamp);
        Ok(stamp)
    }

    /// The limits and choices.
    pub(super) fn settings(&self) -> &RetainedSettings {
        &self.settings
    }

    /// What arrives live for the filter counts for the question from now on, as long as somebody has it.
    pub(super) fn follow(&self, filter: &TopicFilter, fetch: &SharedFetch) {
        let mut store = self.store.write();
        if store.followers_max <= store.followers.len() {
            store.followers.retain(|(_, fetch)| 0 < fetch.strong_count());
            store.followers_max = 2 * store.followers.len() + FOLLOWERS_KEPT;
        }
        store.followers.push((filter.clone(), Arc::downgrade(fetch)));
    }

    /// Another node keeps a newer message for the topic than this stamp's: one that is older here goes.
    pub(super) fn on_moved(&self, topic: TopicRef<'_>, stamp: Stamp) {
        let mut store = self.store.write();
        let known = store.replica.as_ref().and_then(|replica| replica.get(topic.as_str()));
        if known.is_some_and(|(known, is_dead)| !is_dead && known < stamp) {
            store.drop_message(topic);
        }
    }

    /// Takes what another node has kept or removed. One that `keeps_own` keeps its messages, and they are not to be kept
    /// here as well.
    pub(super) fn take(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        stamp: Stamp,
        arrival: Arrival,
        keeps_own: bool,
    ) -> Taken {
        let (topic, is_dead) = (publication.topic, publication.payload.is_empty());
        let mut store = self.store.write();
        if arrival == Arrival::Live || is_dead {
            store.tell_followers(topic, stamp);
        }
        let Some(replica) = &mut store.replica else { return Taken::Unchanged };
        match replica.judge(topic.as_str(), stamp, is_dead) {
            News::Newer if is_dead => {
                store.clear(now, topic, Some(stamp));
                Taken::Changed
            }
            News::Newer if keeps_own => {
                store.drop_message(topic);
                Taken::Changed
            }
            News::Newer => {
                if store.check(publication, &self.settings).is_err() {
                    // What is here is out of date, and nobody is to get it any longer.
                    store.drop_message(topic);
                    return Taken::Refused;
                }
                let version = match arrival {
                    Arrival::Live => {
                        store.version += 1;
                        store.version
                    }
                    Arrival::Repair | Arrival::Fetched(_) => 0,
                };
                store.insert(publication.to_message(), version, Some(stamp));
                Taken::Changed
            }
            News::Known => {
                if arrival == Arrival::Live {
                    // Now the subscriptions get it as published, so no replay has to send it once more.
                    store.version += 1;
                    let version = store.version;
                    if let Some(entry) = store.messages.get_mut(topic.as_str()) {
                        entry.version = version;
                    }
                }
                Taken::Unchanged
            }
            News::Deleted => {
                let topic = TopicName::from(topic);
                replica.bury(now, &topic, stamp);
                store.keep_removal(&topic);
                Taken::Unchanged
            }
            News::Older => Taken::Unchanged,
        }
    }

    /// Drops what has expired, at most [`EXPIRED_MAX`] at one call; `in_doubt` nothing that was read from the disk. Returns how
    /// many there were.
    pub(super) fn expire(&self, now: Instant, in_doubt: bool) -> usize {
        let next = |store: &RetainedTable| {
            let dated = store.dated.first().filter(|_| !in_doubt);
            store.expiring.first().into_iter().chain(dated).min().filter(|(at, _)| *at <= now).cloned()
        };
        if next(&self.store.read()).is_none() {
            return 0;
        }
        let mut store = self.store.write();
        let mut expired = 0;
        while expired < EXPIRED_MAX
            && let Some((_, topic)) = next(&store)
        {
            // Where it lives a moment longer it is deleted then, and it does not come back from there.
            let stamp = store.replica.as_ref().and_then(|replica| replica.get(topic.as_str()));
            store.clear(now, topic.as_ref(), stamp.map(|(stamp, _)| stamp));
            expired += 1;
        }
        expired
    }

    /// Lets go of every message and deletion that is older than `unix_ms`, without a trace: what the other nodes have takes their
    /// place. Returns how many there were.
    pub(super) fn let_go_before(&self, unix_ms: u64) -> usize {
        let mut store = self.store.write();
        let old = store.replica.as_ref().map_or_else(Vec::new, |replica| replica.topics_before(unix_ms));
        old.iter().for_each(|topic| store.drop_message(topic.as_ref()));
        old.len()
    }

    /// The wall clock has jumped: what was read from the disk expires at other times.
    pub(super) fn on_jump(&self, jump: Jump) {
        if self.store.read().dated.is_empty() {
            return;
        }
        let mut store = self.store.write();
        for (_, topic) in std::mem::take(&mut store.dated) {
            if let Some(entry) = store.messages.get_mut(topic.as_str()) {
                let Some(at) = entry.message.expires_at().map(|at| jump.plan(at)) else { continue };
                entry.message = entry.message.expiring_at(at);
                store.dated.insert((at, topic));
            }
        }
    }

    /// Changes so far.
    pub(super) fn version(&self) -> u64 {
        self.store.read().version
    }

    /// The messages as they are while the result is held, for a short time.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, RetainedTable> {
        self.store.read()
    }

    /// Keeps a message, or counts that it could not be kept. In a cluster what was kept or removed is the other nodes'
    /// to keep as well: its stamp is returned. What the node says of itself stays here.
    pub(super) fn retain(&self, now: Instant, publication: &Publication<'_>) -> Option<Stamp> {
        let cluster = self.context.cluster.as_ref().filter(|_| !publication.topic.is_dollar());
        let kept = self.set(now, publication, || cluster.map(|cluster| cluster.context().stamp()));
        if kept.is_err() {
            self.context.metrics.dropped(DropReason::RetainedFull).inc();
            self.tell_full(now, publication);
        }
        self.update_gauges();
        kept.ok().flatten()
    }

    /// Keeps what a peer has sent, as far as it is news.
    pub(super) fn retain_from_peer(
        &self,
        now: Instant,
        from: NodeId,
        publication: &Publication<'_>,
        stamp: Stamp,
        arrival: Arrival,
    ) {
        let keeps_own = self.settings().is_fetched()
            && self
                .context
                .cluster
                .as_ref()
                .is_some_and(|cluster| cluster.retained().keeps_own_retained(from));
        match self.take(now, publication, stamp, arrival, keeps_own) {
            Taken::Changed if arrival == Arrival::Repair => {
                self.context.metrics.retained_repaired.inc();
            }
            Taken::Changed | Taken::Unchanged => {}
            Taken::Refused => {
                self.context.metrics.retained_refused.inc();
            }
        }
        self.update_gauges();
    }

    pub(super) fn update_gauges(&self) {
        let store = self.read();
        self.context.metrics.retained.set((store.messages.len() - store.own) as i64);
        self.context.metrics.retained_bytes.set(store.bytes as i64);
        self.context.metrics.retained_memory_bytes.set(store.bytes_in_memory as i64);
    }

    /// Whether each node keeps only the retained messages that were published there.
    pub(super) fn is_fetched(&self) -> bool {
        self.context.cluster.is_some() && self.settings().is_fetched()
    }
}

impl RetainedStore for Retained {
    fn look_at(&self, look: &mut dyn FnMut(&Replica, &Lookup<'_>)) {
        let store = self.store.read();
        if let Some(replica) = &store.replica {
            let message =
                |topic: &TopicName| store.messages.get(topic.as_str()).map(|entry| entry.message.clone());
            look(replica, &message);
        }
    }

    fn search(
        &self,
        filter: &TopicFilter,
        from: Option<&TopicName>,
        found: &mut Vec<(TopicName, StoredMessage, Stamp)>,
    ) -> Option<TopicName> {
        let store = self.store.read();
        let mut search = match from {
            Some(from) => store.messages.matches_from(filter, from),
            None => store.messages.matches(filter),
        };
        let mut visits = SEARCH_VISITS_MAX;
        loop {
            match search.step(&mut visits) {
                Step::Match(topic, _) if found.len() == SEARCH_FOUND_MAX => return Some(topic.clone()),
                Step::Match(topic, entry) => {
                    let stamp = store.replica.as_ref().and_then(|replica| replica.get(topic.as_str()));
                    found.extend(stamp.map(|(stamp, _)| (topic.clone(), entry.message.clone(), stamp)));
                }
                Step::Cut(topic) => return Some(topic.clone()),
                Step::End => return None,
            }
        }
    }

    fn read_messages(&self, wanted: Vec<Wanted>, then: Box<dyn FnOnce() + Send>) -> Arc<Reading> {
        self.store.read().ask(wanted, then)
    }

    fn note(&self, change: &mut dyn FnMut(&mut Replica)) {
        let mut store = self.store.write();
        if let Some(replica) = &mut store.replica {
            change(replica);
            store.forget_buried();
        }
    }
}

impl RetainedTable {
    /// The limits are for the clients' messages; what the node says of itself is bounded by itself.
    fn check(&self, publication: &Publication<'_>, settings: &RetainedSettings) -> Result<(), Full> {
        if publication.topic.is_dollar() {
            return Ok(());
        }
        let old = self.messages.get(publication.topic.as_str());
        let old_bytes = old.map_or(0, |entry| entry.message.bytes());
        let bytes =
            publication.payload.len() + publication.properties.len() + publication.topic.as_str().len();
        let fits = publication.payload.len() <= settings.payload_max
            && self.bytes - old_bytes + bytes <= settings.bytes_max
            && (old.is_some() || self.messages.len() - self.own < settings.messages_max);
        if fits { Ok(()) } else { Err(Full) }
    }

    /// Keeps a message: in memory as long as there is room, and on the disk.
    fn insert(&mut self, message: Arc<Message>, version: u64, stamp: Option<Stamp>) {
        let topic = message.topic().clone();
        self.remove(topic.as_ref());
        let disk = self.disk.clone().filter(|_| !topic.as_ref().is_dollar());
        let stays = disk.is_none() || stays_in_memory(message.bytes(), self.bytes_in_memory, self.memory_max);
        let stored = if stays {
            StoredMessage::InMemory(Arc::clone(&message))
        } else {
            self.last_serial += 1;
            StoredMessage::OnDisk(Arc::new(Outline::of(&message.publication(), self.last_serial)))
        };
        self.put(&topic, stored, version, stamp);
        if let Some(disk) = disk {
            let stamp = self.stamp(&topic).map(stored_stamp);
            disk.push(storage::Write::Retained { topic, stamp, message: Some(message) });
        }
    }

    /// Keeps a message where the topic has none.
    fn put(&mut self, topic: &TopicName, message: StoredMessage, version: u64, stamp: Option<Stamp>) {
        if topic.as_ref().is_dollar() {
            self.own += 1;
        } else {
            self.bytes += message.bytes();
            self.bytes_in_memory += message.bytes_in_memory();
        }
        if let Some(at) = message.expires_at() {
            self.expiring.insert((at, topic.clone()));
        }
        if let (Some(replica), Some(stamp)) = (&mut self.replica, stamp) {
            replica.put(topic, stamp);
        }
        self.messages.insert(topic, RetainedEntry { message, version });
    }

    /// Has it written down that there is no message for a topic, and since when, as far as that is known. A message that is there
    /// was written down when it came.
    fn keep_removal(&mut self, topic: &TopicName) {
        let has_message = self.messages.get(topic.as_str()).is_some();
        let Some(disk) = self.disk.as_ref().filter(|_| !topic.as_ref().is_dollar() && !has_message) else {
            return;
        };
        let stamp = self.stamp(topic);
        if stamp.is_some() {
            self.buried.insert(topic.clone());
        }
        disk.push(storage::Write::Retained {
            topic: topic.clone(),
            stamp: stamp.map(stored_stamp),
            message: None,
        });
    }

    /// Has messages read that are on the disk only. Without a disk there are none.
    fn ask(&self, wanted: Vec<Wanted>, then: Box<dyn FnOnce() + Send>) -> Arc<Reading> {
        match &self.readings {
            Some(readings) => readings.ask(wanted, then),
            None => Reading::new(wanted),
        }
    }

    /// The same for a message of a search and those that it finds next.
    pub(super) fn read_from(
        &self,
        filter: &TopicFilter,
        topic: &TopicName,
        then: Box<dyn FnOnce() + Send>,
    ) -> Arc<Reading> {
        let matches = self.messages.matches_from(filter, topic).take(READ_VISITS_MAX);
        self.ask(next_wanted(matches.map(|(topic, entry)| (topic, &entry.message))), then)
    }

    /// Removes deletions from the disk that every node has seen.
    fn forget_buried(&mut self) {
        if self.buried.len() < self.buried_max {
            return;
        }
        let buried = std::mem::take(&mut self.buried);
        let is_dead = |topic: &TopicName| {
            let known = self.replica.as_ref().and_then(|replica| replica.get(topic.as_str()));
            known.is_some_and(|(_, is_dead)| is_dead)
        };
        let (dead, others): (BTreeSet<_>, BTreeSet<_>) = buried.into_iter().partition(is_dead);
        others.iter().for_each(|topic| self.keep_removal(topic));
        self.buried_max = 2 * dead.len() + BURIED_KEPT;
        self.buried = dead;
    }

    /// When the topic's message was written or deleted, where that is known.
    pub(super) fn stamp(&self, topic: &TopicName) -> Option<Stamp> {
        Some(self.replica.as_ref()?.get(topic.as_str())?.0)
    }

    /// Subscribers get this as it was published, or it was deleted: their questions bring nothing up to it.
    fn tell_followers(&mut self, topic: TopicRef<'_>, stamp: Stamp) {
        if self.followers.is_empty() {
            return;
        }
        self.followers.retain(|(filter, fetch)| {
            let Some(fetch) = fetch.upgrade() else { return false };
            if filter.matches(topic) {
                fetch.lock().on_superseded(&topic.into(), stamp);
            }
            true
        });
    }

    /// Removes a message without a trace: it is out of date, and what replaces it is not here.
    fn drop_message(&mut self, topic: TopicRef<'_>) {
        self.remove(topic);
        let topic = topic.into();
        if let Some(replica) = &mut self.replica {
            replica.drop_entry(&topic);
        }
        self.keep_removal(&topic);
    }

    /// Removes a message, and notes when it was deleted.
    fn clear(&mut self, now: Instant, topic: TopicRef<'_>, stamp: Option<Stamp>) {
        self.remove(topic);
        let topic = topic.into();
        if let (Some(replica), Some(stamp)) = (&mut self.replica, stamp) {
            replica.bury(now, &topic, stamp);
        }
        self.keep_removal(&topic);
    }

    fn remove(&mut self, topic: TopicRef<'_>) {
        let Some(old) = self.messages.remove(topic.as_str()) else { return };
        if topic.is_dollar() {
            self.own -= 1;
        } else {
            self.bytes -= old.message.bytes();
            self.bytes_in_memory -= old.message.bytes_in_memory();
        }
        if let Some(at) = old.message.expires_at() {
            let expiring = (at, topic.into());
            _ = self.expiring.remove(&expiring) || self.dated.remove(&expiring);
        }
    }
}
