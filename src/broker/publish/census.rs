//! Counts the messages of each topic that is published at this node, and keeps the latest, while an operator looks.
//!
//! The census begins with the first look, and frees its memory a minute after the last.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::message::Publication;
use flockmq_runtime::incidents::Fingerprint;
use parking_lot::Mutex;

/// Time after the last look at which the census ends.
const LEASE: Duration = Duration::from_secs(60);
/// A rate covers the current window and the one before.
const WINDOW_SECONDS: u64 = 10;
/// Topics are spread over this many locks.
const SHARDS: usize = 16;
/// Memory of a shard above which it takes no further topic.
const SHARD_BYTES_MAX: usize = 3 << 20;
/// Memory of a shard above which its topics keep only their latest message.
const SHARD_HISTORY_BYTES_MAX: usize = 1 << 20;
/// Approximate memory of a topic and of a message, without their texts.
const TOPIC_BYTES: usize = 192;
const MESSAGE_BYTES: usize = 128;
/// Most topics of a shard that keep a long history. A further one displaces the one that was read longest ago.
const FOLLOWED_MAX: usize = 4;
/// Most topics copied per acquisition of a shard's lock.
const LOOKS_PER_LOCK: usize = 256;

/// The limits of one topic's history.
#[derive(Clone, Copy)]
struct Depth {
    messages: usize,
    bytes: usize,
    /// Most bytes of one message's payload, and of its properties.
    part_bytes: usize,
}

const FOLLOWED: Depth = Depth { messages: 100, bytes: 256 << 10, part_bytes: 64 << 10 };
const USUAL: Depth = Depth { messages: 10, bytes: 16 << 10, part_bytes: 2 << 10 };
const LATEST: Depth = Depth { messages: 1, bytes: 0, part_bytes: 256 };
const WITHOUT_CONTENTS: Depth = Depth { messages: 1, bytes: 0, part_bytes: 0 };

/// The topics that were published at this node since an operator began to look.
#[derive(Default)]
pub(crate) struct Census {
    is_on: AtomicBool,
    /// The times of the first and the latest look. Held while the census begins or ends.
    looks: Mutex<Option<(Instant, Instant)>>,
    shards: [Mutex<Option<Shard>>; SHARDS],
    serial: AtomicU64,
    /// Messages of topics for which there was no room.
    uncounted: AtomicU64,
}

struct Shard {
    began: Instant,
    topics: BTreeMap<Arc<str>, Activity>,
    /// The memory of `topics`.
    bytes: usize,
    followed: VecDeque<(Box<str>, History)>,
}

#[derive(Default)]
struct Activity {
    messages: u64,
    /// The number of the latest window with a message, and the messages of that window and the one before.
    window: u64,
    recent: [u32; 2],
    history: History,
}

#[derive(Clone, Default)]
struct History {
    messages: VecDeque<Arc<Excerpt>>,
    bytes: usize,
}

/// A message with the beginning of its payload.
pub(crate) struct Excerpt {
    /// Grows with each message of the census; 0 for any other message.
    pub(crate) serial: u64,
    pub(crate) at: Instant,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) expiry_seconds: Option<u32>,
    pub(crate) publisher: Option<Box<str>>,
    pub(crate) payload_bytes: usize,
    pub(crate) payload: Box<[u8]>,
    /// The encoded properties; `None` if they are too long to keep.
    pub(crate) properties: Option<Box<[u8]>>,
}

/// The counts of one topic.
pub(crate) struct TopicCount {
    pub(crate) topic: Arc<str>,
    pub(crate) messages: u64,
    pub(crate) per_second: f64,
    pub(crate) latest: Option<Arc<Excerpt>>,
}

impl Census {
    #[inline]
    pub(super) fn on_published(&self, now: Instant, publication: &Publication<'_>) {
        if self.is_on.load(Ordering::Relaxed) {
            self.count(now, publication);
        }
    }

    #[cold]
    fn count(&self, now: Instant, publication: &Publication<'_>) {
        let mut shard = self.shard(publication.topic.as_str()).lock();
        let serial = self.serial.fetch_add(1, Ordering::Relaxed) + 1;
        if shard.as_mut().is_some_and(|shard| !shard.count(now, serial, publication)) {
            self.uncounted.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Begins or prolongs the census. Returns its age, and the messages for whose topics there was no room.
    pub(crate) fn look(&self, now: Instant) -> (Duration, u64) {
        let mut looks = self.looks.lock();
        let began = looks.map_or(now, |(began, _)| began);
        if looks.replace((began, now)).is_none() {
            for shard in &self.shards {
                *shard.lock() =
                    Some(Shard { began, topics: BTreeMap::new(), bytes: 0, followed: VecDeque::new() });
            }
            self.uncounted.store(0, Ordering::Relaxed);
            self.is_on.store(true, Ordering::SeqCst);
        }
        (now.saturating_duration_since(began), self.uncounted.load(Ordering::Relaxed))
    }

    /// Ends the census if nobody looks any more. Returns its tables, which take a while to free.
    pub(crate) fn expire(&self, now: Instant) -> Option<Box<dyn Send>> {
        let mut looks = self.looks.lock();
        looks.take_if(|(_, latest)| *latest + LEASE <= now)?;
        self.is_on.store(false, Ordering::Relaxed);
        Some(Box::new(self.shards.each_ref().map(|shard| shard.lock().take())))
    }

    /// Passes the topics with this prefix to `visit` in small batches, in no order and with no lock held.
    pub(crate) fn scan(&self, now: Instant, prefix: &str, visit: &mut dyn FnMut(Vec<TopicCount>)) {
        for shard in &self.shards {
            let mut after: Option<Arc<str>> = None;
            loop {
                let from = after.as_deref().map_or(Bound::Included(prefix), Bound::Excluded);
                let batch = shard.lock().as_ref().map(|it| it.batch(now, from, prefix)).unwrap_or_default();
                let Some(last) = batch.last() else { break };
                after = Some(Arc::clone(&last.topic));
                visit(batch);
            }
        }
    }

    /// Returns a topic's counts and its messages, oldest first. The topic keeps a long history from now on.
    pub(crate) fn follow(&self, now: Instant, topic: &str) -> (Option<TopicCount>, Vec<Arc<Excerpt>>) {
        let mut shard = self.shard(topic).lock();
        let Some(Shard { began, topics, followed, .. }) = &mut *shard else { return (None, Vec::new()) };
        let known = topics.get_key_value(topic);
        let place = followed.iter().position(|(name, _)| **name == *topic);
        let begin = || (topic.into(), known.map(|(_, it)| it.history.clone()).unwrap_or_default());
        let entry = place.and_then(|place| followed.remove(place)).unwrap_or_else(begin);
        let messages = entry.1.messages.iter().cloned().collect();
        followed.push_front(entry);
        followed.truncate(FOLLOWED_MAX);
        (known.map(|(topic, it)| it.report(topic, now.saturating_duration_since(*began))), messages)
    }

    fn shard(&self, topic: &str) -> &Mutex<Option<Shard>> {
        &self.shards[topic_hash(topic) as usize % SHARDS]
    }
}

/// A hash of a Topic Name that is the same on all nodes.
pub(crate) fn topic_hash(topic: &str) -> u32 {
    (Fingerprint::of(topic).0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

impl Shard {
    /// Returns false if the topic is new and finds no room.
    fn count(&mut self, now: Instant, serial: u64, publication: &Publication<'_>) -> bool {
        let topic = publication.topic.as_str();
        let excerpt = |depth: Depth| Excerpt { serial, ..Excerpt::new(now, publication, depth.part_bytes) };
        if let Some((_, history)) = self.followed.iter_mut().find(|(name, _)| **name == *topic) {
            history.push(excerpt(FOLLOWED), FOLLOWED);
        }
        let activity = match self.topics.get_mut(topic) {
            Some(activity) => activity,
            None if SHARD_BYTES_MAX <= self.bytes => return false,
            None => {
                self.bytes += TOPIC_BYTES + topic.len();
                self.topics.entry(topic.into()).or_default()
            }
        };
        let window =
            activity.window.max(now.saturating_duration_since(self.began).as_secs() / WINDOW_SECONDS);
        let [current, previous] = activity.recent_in(window);
        (activity.window, activity.recent) = (window, [current.saturating_add(1), previous]);
        activity.messages += 1;
        self.bytes -= activity.history.bytes;
        // A shard that is just full of topics has a margin left for their values.
        let depth = match self.bytes {
            bytes if bytes < SHARD_HISTORY_BYTES_MAX => USUAL,
            bytes if bytes < SHARD_BYTES_MAX + SHARD_BYTES_MAX / 16 => LATEST,
            _ => WITHOUT_CONTENTS,
        };
        activity.history.push(excerpt(depth), depth);
        self.bytes += activity.history.bytes;
        true
    }

    fn batch(&self, now: Instant, from: Bound<&str>, prefix: &str) -> Vec<TopicCount> {
        let age = now.saturating_duration_since(self.began);
        let topics = self.topics.range::<str, _>((from, Bound::Unbounded)).take(LOOKS_PER_LOCK);
        topics
            .take_while(|(topic, _)| topic.starts_with(prefix))
            .map(|(topic, it)| it.report(topic, age))
            .collect()
    }
}

impl Activity {
    /// The messages of this window and of the one before.
    fn recent_in(&self, window: u64) -> [u32; 2] {
        match window.saturating_sub(self.window) {
            0 => self.recent,
            1 => [0, self.recent[0]],
            _ => [0, 0],
        }
    }

    /// The counts at this age of the census.
    fn report(&self, topic: &Arc<str>, age: Duration) -> TopicCount {
        let window = age.as_secs() / WINDOW_SECONDS;
        let [current, previous] = self.recent_in(window);
        let seconds = age.as_secs_f64() - (window.saturating_sub(1) * WINDOW_SECONDS) as f64;
        TopicCount {
            topic: Arc::clone(topic),
            messages: self.messages,
            per_second: (f64::from(current) + f64::from(previous)) / seconds.max(1.0),
            latest: self.history.messages.back().cloned(),
        }
    }
}

impl History {
    fn push(&mut self, message: Excerpt, depth: Depth) {
        self.bytes += message.bytes();
        while depth.messages <= self.messages.len() || depth.bytes < self.bytes {
            let Some(oldest) = self.messages.pop_front() else { break };
            self.bytes -= oldest.bytes();
        }
        self.messages.push_back(Arc::new(message));
    }
}

impl Excerpt {
    /// Cuts the payload at `part_bytes`, and leaves out properties or a publisher's name that are longer.
    pub(crate) fn new(now: Instant, publication: &Publication<'_>, part_bytes: usize) -> Self {
        let Publication { payload, properties, publisher, .. } = *publication;
        Self {
            serial: 0,
            at: now,
            qos: publication.qos as u8,
            retain: publication.retain,
            expiry_seconds: publication.remaining_expiry(now).map(Result::unwrap_or_default),
            publisher: publisher.filter(|name| name.len() <= part_bytes).map(Box::from),
            payload_bytes: payload.len(),
            payload: payload[..payload.len().min(part_bytes)].into(),
            properties: (properties.len() <= part_bytes).then(|| properties.into()),
        }
    }

    fn bytes(&self) -> usize {
        let publisher = self.publisher.as_deref().map_or(0, str::len);
        MESSAGE_BYTES + publisher + self.payload.len() + self.properties.as_deref().map_or(0, <[u8]>::len)
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::codec::Qos;
    use flockmq_mqtt::message::Tag;
    use flockmq_mqtt::topic::TopicRef;
    use flockmq_runtime::net::clock;

    use super::*;

    fn publish(census: &Census, now: Instant, topic: &str, payload: &[u8]) {
        let publication = Publication {
            topic: TopicRef::parse(topic).unwrap(),
            payload,
            qos: Qos::AtMostOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        };
        census.on_published(now, &publication);
    }

    fn counts(census: &Census, now: Instant) -> Vec<(u64, f64)> {
        let mut all = Vec::new();
        census.scan(now, "", &mut |batch| all.extend(batch.iter().map(|it| (it.messages, it.per_second))));
        all
    }

    #[test]
    fn topics_are_counted_only_while_somebody_looks() {
        let (census, start) = (Census::default(), clock::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        publish(&census, start, "unseen", b"");
        census.look(start);
        (0..50).for_each(|half| publish(&census, at(half / 2), "a", b""));
        assert_eq!(counts(&census, at(25)), [(50, 2.0)]);
        assert_eq!(counts(&census, at(40)), [(50, 0.0)]);

        census.look(at(40));
        assert!(census.expire(at(39) + LEASE).is_none());
        assert!(census.expire(at(40) + LEASE).is_some());
        assert!(!census.is_on.load(Ordering::Relaxed) && counts(&census, at(100)).is_empty());
    }

    #[test]
    fn a_full_census_stays_bounded_counts_the_rest_and_still_follows_a_topic() {
        let (census, now, topics) = (Census::default(), clock::now(), 30_000);
        census.look(now);
        for payload in [&[][..], &[0; 4_096]] {
            (0..topics).for_each(|number| publish(&census, now, &format!("{number:02000}"), payload));
        }
        let (counted, (_, uncounted)) = (counts(&census, now).len() as u64, census.look(now));
        assert!(0 < uncounted);
        assert_eq!(2 * counted + uncounted, 2 * topics);
        assert!(census.shards.iter().all(|it| it.lock().as_ref().unwrap().bytes < SHARD_BYTES_MAX / 14 * 15));

        census.follow(now, "late");
        (0..=200).for_each(|number| publish(&census, now, "late", &[number]));
        assert!(census.follow(now, "late").1.iter().map(|it| it.payload[0]).eq(101..=200));
        (0..10).for_each(|_| publish(&census, now, "late", &[0; 100_000]));
        assert_eq!(census.follow(now, "late").1.len(), 3);
    }
}
