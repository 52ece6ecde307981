//! The retained message store. In a cluster every node by default holds every message, as far as its limits
//! allow.

mod catch_up;
mod copies;
mod corrections;
mod outdated;
mod readings;
mod stamped;

use std::collections::BTreeSet;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
pub(super) use catch_up::CatchUp;
use copies::RetainedCopies;
use corrections::Corrections;
pub(super) use corrections::{Correction, Recipients};
use flockmq_cluster::retained::{Fetch, Lookup, Replica, RetainingClient};
use flockmq_cluster::{NodeId, RetainedStore, Stamp};
use flockmq_mqtt::message::{
    Body, Message, Outline, Publication, ReadAhead, Reading, StoredMessage, Wanted, next_wanted,
    stays_in_memory,
};
use flockmq_mqtt::topic::{Step, TopicFilter, TopicIndex, TopicName, TopicRef};
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::warn;
use flockmq_storage as storage;
use outdated::Outdated;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use readings::Readings;
pub(super) use stamped::{Backdate, LateWill, LiveDelivery, Outcome, alias_of};

use super::clock_jump::Jump;
use super::context::{Context, stored_stamp};
use super::settings::RetainedSettings;

/// Maximum expired messages removed per call, since removal blocks all access to retained messages.
pub(super) const EXPIRED_MAX: usize = 1_024;

/// Maximum topics scanned, and messages returned, in one search step for a peer.
const SEARCH_VISITS_MAX: usize = 1_024;

const SEARCH_FOUND_MAX: usize = 128;

/// Messages read from disk may use the retained memory limit divided by this number.
const READ_PART: usize = 8;

/// Maximum topics scanned to batch a disk read.
const READ_VISITS_MAX: usize = 64;

/// Timeout of a disk read for an admin query.
const READ_PATIENCE: Duration = Duration::from_secs(2);

/// Minimum interval between warnings that the store is full.
const TOLD_PAUSE: Duration = Duration::from_secs(60);

/// Number of finished fetches tolerated before they are purged.
const FETCHES_KEPT: usize = 64;

/// Minimum number of tombstones on disk before those that the cluster has forgotten are purged.
const BURIED_KEPT: usize = 1_024;
/// Tombstones on disk that one step of a purge looks at: in a gossip round, and with each deletion.
const PURGE_STEP: usize = 2_048;
const PURGE_STEP_PER_DELETION: usize = 2;

/// A fetch and its results. The replay holds the only strong reference, so ending the replay cancels the
/// fetch.
pub(super) type SharedFetch = Arc<Mutex<Fetch>>;

/// All retained messages.
pub(super) struct Retained {
    context: Context,
    settings: ArcSwap<RetainedSettings>,
    store: RwLock<RetainedTable>,
    pub(super) corrections: Arc<Corrections>,
    /// The time of the last warning that the store is full.
    told_at: Mutex<Option<Instant>>,
}

/// The retained messages and their accounting.
pub(super) struct RetainedTable {
    pub(super) messages: TopicIndex<RetainedEntry>,
    /// Total size of the clients' messages in bytes, including those only on disk.
    bytes: usize,
    /// Bytes of memory actually used.
    bytes_in_memory: usize,
    /// The memory limit; applies only with a data directory.
    memory_max: usize,
    /// The serial number of the latest message stored only on disk.
    last_serial: u64,
    /// Messages with an expiry, soonest first.
    expiring: BTreeSet<(Instant, TopicName)>,
    /// Messages with an expiry that were recovered from disk, soonest first.
    dated: BTreeSet<(Instant, TopicName)>,
    /// Changes so far.
    pub(super) version: u64,
    /// Number of the node's own messages, on `$` topics.
    own: usize,
    /// In a cluster: when each of the clients' messages was written or deleted, and where.
    replica: Option<Replica>,
    /// In fetch mode: the messages of the nodes whose standby this one is.
    copies: RetainedCopies,
    /// Fetches in progress, which must be told of live messages.
    fetches: Vec<(TopicFilter, Weak<Mutex<Fetch>>)>,
    /// List length at which finished fetches are purged.
    fetches_max: usize,
    /// The persistent store for the clients' messages.
    disk: Option<Arc<storage::Store>>,
    /// Reads the messages that are only on disk.
    readings: Option<Arc<Readings>>,
    /// Topics with a tombstone on disk.
    buried: BTreeSet<TopicName>,
    /// Number of tombstones at which forgotten ones are purged.
    buried_max: usize,
    /// The topic with which a running purge goes on.
    purge_from: Option<TopicName>,
    /// Discarded entries that are still on the disk.
    outdated: Vec<Outdated>,
}

/// One retained message.
pub(super) struct RetainedEntry {
    pub(super) message: StoredMessage,
    /// The store version at which the message was delivered live; 0 if it was not.
    pub(super) version: u64,
}

/// The message does not fit the limits, so it is not kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Full;

impl Retained {
    /// `me` is this node's id in a cluster; `None` on a standalone node.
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
            copies: RetainedCopies::default(),
            fetches: Vec::new(),
            fetches_max: 0,
            disk: context.disk().cloned(),
            readings: context.disk().cloned().map(|disk| Readings::new(disk, read_bytes_max)),
            buried: BTreeSet::new(),
            buried_max: BURIED_KEPT,
            purge_from: None,
            outdated: Vec::new(),
        };
        let settings = ArcSwap::from_pointee(settings);
        Self {
            context: context.clone(),
            settings,
            store: RwLock::new(store),
            corrections: Arc::default(),
            told_at: Mutex::default(),
        }
    }

    /// Restores a topic's message or tombstone from disk.
    pub(super) fn recover(
        &self,
        now: Instant,
        topic: &TopicName,
        stamp: Option<Stamp>,
        message: Option<StoredMessage>,
    ) {
        let mut store = self.store.write();
        let disk = store.disk.take(); // The message is already on disk.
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

    /// Returns the total size of the clients' messages, in memory or on disk.
    pub(super) fn bytes(&self) -> usize {
        self.store.read().bytes
    }

    /// Returns the topic's retained message.
    pub(super) fn get(&self, topic: TopicRef<'_>) -> Option<StoredMessage> {
        self.store.read().messages.get(topic.as_str()).map(|entry| entry.message.clone())
    }

    /// Returns the whole message. Blocks, with a timeout, if it must be read from disk.
    pub(super) fn read_now(&self, topic: &TopicName, message: &StoredMessage) -> Option<Arc<Message>> {
        let outline = match message {
            StoredMessage::InMemory(message) => return Some(Arc::clone(message)),
            StoredMessage::OnDisk(outline) => outline,
        };
        let (sender, receiver) = sync_channel(1);
        let then = Box::new(move || _ = sender.try_send(()));
        let reading = self.read_messages(vec![(topic.clone(), Arc::clone(outline))], then);
        if !reading.is_settled() {
            // The result is checked below, with or without a timeout.
            _ = receiver.recv_timeout(READ_PATIENCE);
        }
        match ReadAhead::default().get(outline, || reading) {
            Body::Here(message) => Some(message),
            Body::Awaited | Body::Lost => None,
        }
    }

    /// Warns if the recovered messages exceed the limits, which have been lowered since they were stored.
    pub(super) fn tell_if_beyond_limits(&self) {
        let store = self.store.read();
        let (messages, bytes) = (store.messages.len() - store.own, store.bytes);
        let RetainedSettings { messages_max, bytes_max, .. } = **self.settings();
        if messages_max < messages || bytes_max < bytes {
            warn!(
                messages,
                bytes,
                messages_max,
                bytes_max,
                "the data directory has more retained messages than the limits of [retained] allow: all are kept, \
                 and new ones are refused"
            );
        }
    }

    /// Logs a rate-limited warning that a message was not retained.
    pub(super) fn tell_full(&self, now: Instant, publication: &Publication<'_>) {
        {
            let mut told_at = self.told_at.lock();
            if told_at.is_some_and(|at| now < at + TOLD_PAUSE) {
                return;
            }
            *told_at = Some(now);
        }
        let (topic, payload_bytes) = (publication.topic.as_str(), publication.payload.len());
        let limit = match self.settings().payload_max < payload_bytes {
            true => "retained.max_payload",
            false => "retained.max_bytes or retained.max_messages",
        };
        warn!(topic, payload_bytes, limit, "a message was not retained: a limit is reached");
    }

    /// Whether the publication's payload differs from the retained one, or none is retained.
    pub(super) fn changes(&self, publication: &Publication<'_>) -> bool {
        let store = self.store.read();
        let old = store.messages.get(publication.topic.as_str());
        let old = old.and_then(|entry| entry.message.in_memory());
        old.is_none_or(|message| message.payload() != publication.payload)
    }

    /// Whether [`Retained::set`] would refuse the message.
    pub(super) fn is_full_for(&self, publication: &Publication<'_>) -> bool {
        self.store.read().check(publication, &self.settings()).is_err()
    }

    /// Replaces the topic's retained message; an empty payload removes it [MQTT5-3.3.1-6]. In a cluster,
    /// returns the write's timestamp, which is taken under the lock so that it is the newest.
    pub(super) fn set(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        stamp: impl FnOnce() -> Option<Stamp>,
    ) -> Result<Option<Stamp>, Full> {
        self.write(now, publication, false, |_| stamp())
    }

    /// Like [`Retained::set`]. A write that `may_be_stale` changes nothing if the topic has a newer one.
    fn write(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        may_be_stale: bool,
        stamp: impl FnOnce(&RetainedTable) -> Option<Stamp>,
    ) -> Result<Option<Stamp>, Full> {
        let mut store = self.store.write();
        if !publication.payload.is_empty() {
            store.check(publication, &self.settings())?;
        }
        let stamp = stamp(&store);
        if let Some(stamp) = stamp {
            let known = store.replica.as_ref().and_then(|replica| replica.get(publication.topic.as_str()));
            if let Some((newer, _)) = known.filter(|(known, _)| may_be_stale && stamp < *known) {
                self.corrections.add(publication.topic, newer, Recipients::Unspooled);
                return Ok(Some(stamp));
            }
            store.copies.supersede(publication.topic, stamp);
        }
        if publication.payload.is_empty() {
            store.clear(now, publication.topic, stamp);
            return Ok(stamp);
        }
        store.version += 1;
        let version = store.version;
        store.insert(publication.to_message(), version, stamp);
        Ok(stamp)
    }

    /// Empties the table in memory, and leaves the disk as it is.
    pub(super) fn free(&self) {
        let empty = Self::new(&self.context, RetainedSettings::clone(&self.settings()), None);
        *self.store.write() = empty.store.into_inner();
    }

    /// Returns the settings.
    pub(super) fn settings(&self) -> Guard<Arc<RetainedSettings>> {
        self.settings.load()
    }

    /// Replaces the limits. Messages beyond a lowered limit stay.
    pub(super) fn renew(&self, settings: RetainedSettings) {
        self.settings.store(Arc::new(settings));
    }

    /// Reports live messages that match the filter to the fetch, for as long as the fetch exists.
    pub(super) fn follow(&self, filter: &TopicFilter, fetch: &SharedFetch) {
        let mut store = self.store.write();
        if store.fetches_max <= store.fetches.len() {
            store.fetches.retain(|(_, fetch)| 0 < fetch.strong_count());
            store.fetches_max = 2 * store.fetches.len() + FETCHES_KEPT;
        }
        store.fetches.push((filter.clone(), Arc::downgrade(fetch)));
    }

    /// Drops the topic's local message if it is older than the one that a peer now holds with this timestamp.
    pub(super) fn on_moved(&self, topic: TopicRef<'_>, stamp: Stamp) {
        let mut store = self.store.write();
        store.copies.supersede(topic, stamp);
        let known = store.replica.as_ref().and_then(|replica| replica.get(topic.as_str()));
        if known.is_some_and(|(known, is_dead)| !is_dead && known < stamp) {
            self.context.backup_watch.on_displaced(topic);
            store.drop_message(topic);
        }
    }

    /// Removes up to [`EXPIRED_MAX`] expired messages and returns their number. With `in_doubt`, keeps those
    /// recovered from disk.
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
            // Leave a tombstone, so that a node where the message expires slightly later does not bring it
            // back.
            let stamp = store.replica.as_ref().and_then(|replica| replica.get(topic.as_str()));
            store.clear(now, topic.as_ref(), stamp.map(|(stamp, _)| stamp));
            expired += 1;
        }
        expired
    }

    /// Drops all messages and tombstones older than `unix_ms`, leaving no tombstones, so that the peers'
    /// state replaces them. Returns their number.
    pub(super) fn let_go_before(&self, unix_ms: u64) -> usize {
        let count = outdated::set_aside(&mut self.store.write(), unix_ms);
        self.delete_outdated();
        count
    }

    /// Deletes a slice of those from the disk. Returns true if there are more.
    pub(super) fn delete_outdated(&self) -> bool {
        let has_any = !self.store.read().outdated.is_empty();
        has_any && outdated::delete_slice(&mut self.store.write())
    }

    /// Reschedules the expiry of recovered messages after a wall clock jump.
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

    /// Locks the store for reading. Hold the guard only briefly.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, RetainedTable> {
        self.store.read()
    }

    /// Retains a message, or counts the failure. In a cluster, returns the timestamp with which peers must
    /// replicate the change. Reserved topics stay local.
    pub(super) fn retain(&self, now: Instant, publication: &Publication<'_>) -> Option<Stamp> {
        self.retain_for(now, publication, None)
    }

    /// Like [`Retained::retain`]. The message may be stale if it has come from a `writer`.
    pub(super) fn retain_for(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        writer: Option<RetainingClient>,
    ) -> Option<Stamp> {
        let cluster = self.context.cluster.as_ref().filter(|_| !publication.topic.is_reserved());
        let kept = self.write(now, publication, writer.is_some(), |store| {
            let cluster = cluster?;
            let Some(writer) = writer else { return Some(cluster.context().stamp()) };
            // Without takeovers, two nodes can each have a client of the same name.
            let elsewhere = store.written_elsewhere(publication, cluster.identity().id);
            Some(
                cluster
                    .retained()
                    .stamp_publish(writer, elsewhere.filter(|_| cluster.takeover().moves_sessions())),
            )
        });
        if kept.is_err() {
            self.context.metrics.dropped(DropReason::RetainedFull).inc();
            self.tell_full(now, publication);
        }
        self.update_gauges();
        kept.ok().flatten()
    }

    pub(super) fn update_gauges(&self) {
        let store = self.read();
        self.context.counters.retained.set((store.messages.len() - store.own) as i64);
        self.context.counters.retained_bytes.set(store.bytes as i64);
        self.context.counters.retained_memory_bytes.set(store.bytes_in_memory as i64);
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

    fn drop_copies(&self, owner: NodeId) {
        self.forget_owner(owner);
    }

    fn adopt_copies(&self, now: Instant, owner: NodeId) -> usize {
        self.adopt_owner(now, owner)
    }

    fn note(&self, change: &mut dyn FnMut(&mut Replica)) {
        let mut store = self.store.write();
        if let Some(replica) = &mut store.replica {
            change(replica);
            store.forget_buried(PURGE_STEP);
        }
    }
}

impl RetainedTable {
    /// Checks a client's message against the limits. The node's own `$` messages are exempt, since their
    /// number is bounded.
    fn check(&self, publication: &Publication<'_>, settings: &RetainedSettings) -> Result<(), Full> {
        if publication.topic.is_reserved() {
            return Ok(());
        }
        let bytes =
            publication.payload.len() + publication.properties.len() + publication.topic.as_str().len();
        let fits_beside = self.bytes + bytes <= settings.bytes_max
            && self.messages.len() - self.own < settings.messages_max;
        // The lookup is the costly part, and matters only near a limit.
        let fits_instead = || {
            let old = self.messages.get(publication.topic.as_str());
            old.is_some_and(|old| self.bytes - old.message.bytes() + bytes <= settings.bytes_max)
        };
        let fits = publication.payload.len() <= settings.payload_max && (fits_beside || fits_instead());
        if fits { Ok(()) } else { Err(Full) }
    }

    /// Keeps a message: in memory as long as there is room, and on the disk.
    fn insert(&mut self, message: Arc<Message>, version: u64, stamp: Option<Stamp>) {
        let topic = message.topic().clone();
        self.remove(topic.as_ref());
        let disk = self.disk.clone().filter(|_| !topic.as_ref().is_reserved());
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

    /// Inserts a message for a topic that has none.
    fn put(&mut self, topic: &TopicName, message: StoredMessage, version: u64, stamp: Option<Stamp>) {
        if topic.as_ref().is_reserved() {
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

    /// Persists the removal of a topic's message, with its tombstone's timestamp if there is one. Does
    /// nothing if the topic has a message, which was persisted on insertion.
    fn keep_removal(&mut self, topic: &TopicName) {
        let has_message = self.messages.get(topic.as_str()).is_some();
        let Some(disk) = self.disk.as_ref().filter(|_| !topic.as_ref().is_reserved() && !has_message) else {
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

    /// Starts reading messages that are only on disk. Without a data directory there are none.
    fn ask(&self, wanted: Vec<Wanted>, then: Box<dyn FnOnce() + Send>) -> Arc<Reading> {
        match &self.readings {
            Some(readings) => readings.ask(wanted, then),
            None => Reading::new(wanted),
        }
    }

    /// Starts reading a topic's message together with the filter's next matches.
    pub(super) fn read_from(
        &self,
        filter: &TopicFilter,
        topic: &TopicName,
        then: Box<dyn FnOnce() + Send>,
    ) -> Arc<Reading> {
        let matches = self.messages.matches_from(filter, topic).take(READ_VISITS_MAX);
        self.ask(next_wanted(matches.map(|(topic, entry)| (topic, &entry.message))), then)
    }

    /// Removes the tombstones that every node has seen from the disk.
    fn forget_buried(&mut self, visits: usize) {
        let first = self.buried.first().filter(|_| self.buried_max <= self.buried.len());
        let Some(from) = self.purge_from.as_ref().or(first) else { return };
        let mut rest = self.buried.range::<TopicName, _>(from..);
        let is_dead = |topic: &TopicName| {
            let known = self.replica.as_ref().and_then(|replica| replica.get(topic.as_str()));
            known.is_some_and(|(_, is_dead)| is_dead)
        };
        let forgotten: Vec<TopicName> =
            rest.by_ref().take(visits).filter(|it| !is_dead(it)).cloned().collect();
        self.purge_from = rest.next().cloned();
        for topic in forgotten {
            self.buried.remove(&topic);
            self.keep_removal(&topic);
        }
        self.buried_max = 2 * self.buried.len() + BURIED_KEPT;
    }

    /// When the topic's message was written or deleted, where that is known.
    pub(super) fn stamp(&self, topic: &TopicName) -> Option<Stamp> {
        Some(self.replica.as_ref()?.get(topic.as_str())?.0)
    }

    /// The stamp of the topic's message, if the same publisher has written it at another node.
    fn written_elsewhere(&self, publication: &Publication<'_>, me: NodeId) -> Option<Stamp> {
        let topic = publication.topic.as_str();
        let (stamp, _) = self.replica.as_ref()?.get(topic).filter(|(stamp, _)| stamp.node != me)?;
        (self.messages.get(topic)?.message.publisher() == publication.publisher).then_some(stamp)
    }

    /// Tells the matching fetches that a live message or deletion supersedes their results up to this
    /// timestamp.
    fn tell_fetches(&mut self, topic: TopicRef<'_>, stamp: Stamp) {
        if self.fetches.is_empty() {
            return;
        }
        self.fetches.retain(|(filter, fetch)| {
            let Some(fetch) = fetch.upgrade() else { return false };
            if filter.matches(topic) {
                fetch.lock().on_superseded(&topic.into(), stamp);
            }
            true
        });
    }

    /// Removes a message without a tombstone: it is superseded by one that this node does not hold.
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
        if self.purge_from.is_some() {
            self.forget_buried(PURGE_STEP_PER_DELETION);
        }
    }

    fn remove(&mut self, topic: TopicRef<'_>) {
        let Some(old) = self.messages.remove(topic.as_str()) else { return };
        if topic.is_reserved() {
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
