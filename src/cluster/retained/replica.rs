//! One node's replica of the retained map: timestamps and tombstones by topic, digests, and its knowledge of
//! the other replicas.
//!
//! A tombstone must outlast every older value that may still arrive. Once a bucket matches a peer's as of
//! some time on that peer's clock, any earlier write by that peer that is absent here must have been
//! overwritten or deleted. A late copy of it is then recognised as stale without a tombstone. So a tombstone
//! is collected once its bucket has matched that of every known node since the deletion.
//!
//! A node can still return with an older disk than the one that had matched. The latest collected tombstones are
//! therefore archived, and count again whenever a peer starts.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::topic::TopicName;

use super::digest::{BUCKETS, Hashes, bucket_of, fingerprint};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Maximum number of tombstones. Beyond it, the bucket's oldest are dropped even if some node has not seen them.
const DEAD_MAX: usize = 1_000_000;
/// One in this many of a bucket's tombstones is dropped then, so that few deletions have to search for them.
const DROPPED_SHARE: usize = 8;
/// Memory of one bucket's archived tombstones. Beyond it, the oldest are dropped.
const ARCHIVE_BYTES_MAX: usize = 16 << 10;
/// Maximum number of nodes whose clocks are tracked.
const NODES_MAX: usize = 1_024;
/// Minimum lifetime of a tombstone, even if all nodes have seen it, since older values may still be in
/// flight.
pub(super) const SETTLE: Duration = Duration::from_secs(30);
/// Maximum lifetime of a tombstone, even if some node has not seen it.
pub(super) const DEAD_AGE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The longest absence after which peers are sure to still have the tombstones that a node missed.
pub const ABSENCE_MAX: Duration = Duration::from_secs(23 * 3_600);
const _: () = assert!(ABSENCE_MAX.as_secs() < DEAD_AGE_MAX.as_secs());

/// The result of comparing a remote entry with the local one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// The entry is newer, or the topic is unknown: store it.
    Newer,
    /// The entry is already known.
    Known,
    /// The local entry is newer.
    Older,
    /// The message was deleted and its tombstone collected. Recreate the tombstone, so nodes that still have
    /// the message learn of the deletion.
    Deleted,
}

/// An entry that another node lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The entry's topic.
    pub topic: TopicName,
    /// The time and node of the write.
    pub stamp: Stamp,
    /// Whether it is a deletion.
    pub is_dead: bool,
}

/// The stamps of one node's retained messages.
#[derive(Debug)]
pub struct Replica {
    me: NodeId,
    buckets: Box<[Bucket]>,
    /// For each peer, the time range in which all its writes are known here.
    known: BTreeMap<NodeId, Known>,
    live: usize,
    dead: usize,
    dead_max: usize,
}

/// The time range, on one node's clock, in which all its writes are known here.
#[derive(Debug)]
struct Known {
    /// Start of the range for all buckets: the time of the current incarnation's first digest, or `None`
    /// before that. The node may have lost earlier incarnations' writes that other nodes still have.
    since: Option<u64>,
    /// End of the range, per bucket.
    until: Box<Hashes>,
}

#[derive(Clone, Debug, Default)]
struct Bucket {
    entries: BTreeMap<TopicName, Mark>,
    /// Sum of the fingerprints of the messages, excluding tombstones.
    hash: u64,
    /// Deletions up to this time were collected here.
    collected: u64,
    /// The latest collected tombstones, oldest first.
    archive: VecDeque<(TopicName, Stamp)>,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    stamp: Stamp,
    /// For a tombstone, the time at which this node learned of the deletion.
    dead_since: Option<Instant>,
}

impl Replica {
    /// An empty map of this node.
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self::with_dead_max(me, DEAD_MAX)
    }

    pub(super) fn with_dead_max(me: NodeId, dead_max: usize) -> Self {
        let buckets = vec![Bucket::default(); BUCKETS].into_boxed_slice();
        Self { me, buckets, known: BTreeMap::new(), live: 0, dead: 0, dead_max }
    }

    /// Number of messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.live
    }

    /// Whether there is no message.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.live == 0
    }

    /// Number of tombstones.
    #[must_use]
    pub fn tombstones(&self) -> usize {
        self.dead
    }

    /// The timestamp of the topic's entry, and whether it is a tombstone.
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<(Stamp, bool)> {
        let mark = self.bucket(topic).entries.get(topic)?;
        Some((mark.stamp, mark.dead_since.is_some()))
    }

    /// Compares a remote entry with the local state, without changing anything.
    #[must_use]
    pub fn judge(&self, topic: &str, stamp: Stamp, is_dead: bool) -> News {
        let bucket = bucket_of(topic);
        let here =
            self.get(topic).filter(|(_, is_dead)| !*is_dead || !seeded_bugs::has(Bug::DeletionIgnored));
        if let Some((here, here_is_dead)) = here {
            return match (stamp, is_dead).cmp(&(here, here_is_dead)) {
                std::cmp::Ordering::Greater => News::Newer,
                std::cmp::Ordering::Equal => News::Known,
                std::cmp::Ordering::Less => News::Older,
            };
        }
        let bucket = usize::from(bucket);
        let is_known = match self.known.get(&stamp.node) {
            _ if stamp.node == self.me => stamp.time <= self.buckets[bucket].collected,
            Some(Known { since: Some(since), until }) => *since <= stamp.time && stamp.time <= until[bucket],
            Some(Known { since: None, .. }) | None => false,
        };
        match (is_known, is_dead) {
            (true, false) => News::Deleted,
            (true, true) => News::Known,
            (false, _) => News::Newer,
        }
    }

    /// The topics whose message or deletion was written before this time by the clocks of the nodes.
    #[must_use]
    pub fn topics_before(&self, unix_ms: u64) -> Vec<TopicName> {
        let entries = self.buckets.iter().flat_map(|bucket| &bucket.entries);
        entries.filter(|(_, mark)| mark.stamp.unix_ms() < unix_ms).map(|(topic, _)| topic.clone()).collect()
    }

    /// Takes out the entries of [`Replica::topics_before`], and frees them only as they are consumed. Returns the topics
    /// that stay, and those of the others.
    pub fn split_off_before(
        &mut self,
        unix_ms: u64,
    ) -> (Vec<TopicName>, impl Iterator<Item = TopicName> + use<>) {
        let is_old = move |mark: &Mark| mark.stamp.unix_ms() < unix_ms;
        let all: Vec<_> = self.buckets.iter_mut().map(|bucket| std::mem::take(&mut bucket.entries)).collect();
        self.buckets.iter_mut().for_each(|bucket| bucket.hash = 0);
        (self.live, self.dead) = (0, 0);
        let mut staying = Vec::new();
        for (topic, mark) in all.iter().flatten().filter(|(_, mark)| !is_old(mark)) {
            self.set(topic, *mark);
            staying.push(topic.clone());
        }
        (staying, all.into_iter().flatten().filter(move |(_, mark)| is_old(mark)).map(|(topic, _)| topic))
    }

    /// Records a message for the topic. The message must be local or have been judged newer.
    pub fn put(&mut self, topic: &TopicName, stamp: Stamp) {
        self.set(topic, Mark { stamp, dead_since: None });
    }

    /// The topic's message was deleted, or has expired.
    pub fn bury(&mut self, now: Instant, topic: &TopicName, stamp: Stamp) {
        self.set(topic, Mark { stamp, dead_since: Some(now) });
        if self.dead_max < self.dead {
            let bucket = &self.buckets[usize::from(bucket_of(topic.as_str()))];
            let dead = bucket.entries.iter().filter_map(|(topic, mark)| Some((mark.dead_since?, topic)));
            let mut dead: Vec<(Instant, &TopicName)> = dead.collect();
            let last = dead.len() / DROPPED_SHARE;
            // The list has at least the new tombstone.
            dead.select_nth_unstable(last);
            let oldest: Vec<TopicName> = dead[..=last].iter().map(|(_, topic)| (*topic).clone()).collect();
            oldest.iter().for_each(|topic| self.drop_entry(topic));
        }
    }

    /// Forgets the topic, message or deletion: this node could not keep it.
    pub fn drop_entry(&mut self, topic: &TopicName) {
        let bucket = &mut self.buckets[usize::from(bucket_of(topic.as_str()))];
        let Some(mark) = bucket.entries.remove(topic) else { return };
        match mark.dead_since {
            Some(_) => self.dead -= 1,
            None => {
                self.live -= 1;
                bucket.hash = bucket.hash.wrapping_sub(fingerprint(topic.as_str(), mark.stamp, false));
            }
        }
    }

    fn set(&mut self, topic: &TopicName, mark: Mark) {
        let bucket = &mut self.buckets[usize::from(bucket_of(topic.as_str()))];
        let old = match bucket.entries.entry(topic.clone()) {
            Entry::Occupied(mut entry) => Some(entry.insert(mark)),
            Entry::Vacant(entry) => {
                entry.insert(mark);
                None
            }
        };
        match old {
            Some(Mark { dead_since: Some(_), .. }) => self.dead -= 1,
            Some(Mark { stamp, dead_since: None }) => {
                self.live -= 1;
                bucket.hash = bucket.hash.wrapping_sub(fingerprint(topic.as_str(), stamp, false));
            }
            None => {}
        }
        if mark.dead_since.is_some() {
            self.dead += 1;
        } else {
            self.live += 1;
            bucket.hash = bucket.hash.wrapping_add(fingerprint(topic.as_str(), mark.stamp, false));
        }
    }

    /// The digest.
    #[must_use]
    pub fn hashes(&self) -> Hashes {
        std::array::from_fn(|at| self.buckets[at].hash)
    }

    /// Compares a peer's digest, which covers all its writes up to `time` on its clock, and records the
    /// matching buckets.
    pub fn compare(&mut self, peer: NodeId, time: u64, theirs: &Hashes) {
        if !self.known.contains_key(&peer) && NODES_MAX <= self.known.len() {
            return;
        }
        let nothing = || Known { since: Some(0), until: Box::new([0; BUCKETS]) };
        let Known { since, until } = self.known.entry(peer).or_insert_with(nothing);
        since.get_or_insert(time);
        for (at, bucket) in self.buckets.iter().enumerate() {
            if bucket.hash == theirs[at] {
                until[at] = until[at].max(time);
            }
        }
    }

    /// Resets the known range of a restarted peer, whose clock and map start over.
    pub fn on_restarted(&mut self, peer: NodeId) {
        if self.known.contains_key(&peer) || self.known.len() < NODES_MAX {
            self.known.insert(peer, Known { since: None, until: Box::new([0; BUCKETS]) });
        }
    }

    /// Restores the archived tombstones, because a node has started that may have the deleted messages on its disk.
    pub fn recall_deletions(&mut self, now: Instant) {
        for at in 0..BUCKETS {
            for (topic, stamp) in std::mem::take(&mut self.buckets[at].archive).into_iter().rev() {
                if self.get(topic.as_str()).is_none() {
                    self.bury(now, &topic, stamp);
                }
            }
        }
    }

    /// Forgets the deletions of one bucket that every one of `peers` has seen, or that are too old. Returns how many.
    pub fn collect(&mut self, now: Instant, bucket: u8, peers: &[NodeId]) -> usize {
        if self.dead == 0 {
            return 0;
        }
        let at = usize::from(bucket);
        let time = |peer: &NodeId| self.known.get(peer).map_or(0, |known| known.until[at]);
        let seen_until = peers.iter().map(time).min().unwrap_or(u64::MAX);
        let bucket = &mut self.buckets[at];
        let before = bucket.entries.len();
        let mut collected = bucket.collected;
        bucket.entries.retain(|topic, mark| {
            let Some(since) = mark.dead_since else { return true };
            let age = now.saturating_duration_since(since);
            let is_seen = SETTLE <= age && mark.stamp.time <= seen_until;
            if is_seen {
                collected = collected.max(mark.stamp.time);
            }
            let stays = !is_seen && age < DEAD_AGE_MAX;
            if !stays {
                bucket.archive.push_back((topic.clone(), mark.stamp));
            }
            stays
        });
        bucket.trim_archive();
        bucket.collected = collected;
        let dropped = before - bucket.entries.len();
        self.dead -= dropped;
        dropped
    }

    /// Entries of a bucket, deletions included.
    #[must_use]
    pub fn bucket_len(&self, bucket: u8) -> usize {
        self.buckets[usize::from(bucket)].entries.len()
    }

    /// The sorted fingerprints of a bucket's entries, including tombstones. A peer need not send these
    /// entries.
    #[must_use]
    pub fn fingerprints(&self, bucket: u8) -> Vec<u64> {
        let entries = &self.buckets[usize::from(bucket)].entries;
        let mut all: Vec<u64> = entries
            .iter()
            .map(|(topic, mark)| fingerprint(topic.as_str(), mark.stamp, mark.dead_since.is_some()))
            .collect();
        all.sort_unstable();
        all
    }

    /// Finds up to `max` entries of a bucket, after topic `after`, whose fingerprints are not in the sorted
    /// list `have`. Examines at most `looks_max` entries. Returns the topic to resume after, or `None` at the
    /// end of the bucket.
    pub fn missing(
        &self,
        bucket: u8,
        after: Option<&TopicName>,
        have: &[u64],
        max: usize,
        looks_max: usize,
        found: &mut Vec<Missing>,
    ) -> Option<TopicName> {
        let entries = &self.buckets[usize::from(bucket)].entries;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut looks = 0;
        for (topic, mark) in entries.range::<TopicName, _>((from, Bound::Unbounded)) {
            let is_dead = mark.dead_since.is_some();
            let print = fingerprint(topic.as_str(), mark.stamp, is_dead);
            if have.binary_search(&print).is_err() {
                found.push(Missing { topic: topic.clone(), stamp: mark.stamp, is_dead });
            }
            looks += 1;
            if looks == looks_max || found.len() == max {
                return Some(topic.clone());
            }
        }
        None
    }

    fn bucket(&self, topic: &str) -> &Bucket {
        &self.buckets[usize::from(bucket_of(topic))]
    }
}

impl Bucket {
    fn trim_archive(&mut self) {
        let mut bytes = 0;
        let fits = |(topic, _): &&(TopicName, Stamp)| {
            bytes += size_of::<(TopicName, Stamp)>() + topic.as_str().len();
            bytes <= ARCHIVE_BYTES_MAX
        };
        let excess = self.archive.len() - self.archive.iter().rev().take_while(fits).count();
        if 0 < excess {
            self.archive.drain(..excess);
            self.archive.shrink_to_fit();
        }
    }
}
