//! The black box: every step of the last messages at this node, in a bounded ring in memory.
//!
//! A message gets a [`Tag`] when a node accepts or receives it. Sessions and links note the [`Steps`] of their copies
//! without a lock, and their drivers record them in batches. [`verdict`] joins the records of all nodes into one answer.

mod chunk;
mod decoder;
mod encoder;
mod entry;
mod format;
mod reading;
pub mod records;
mod ring;
pub mod verdict;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

pub use entry::{Entry, Event};
pub use flockmq_mqtt::message::{Step, Steps, Summary, Tag, TagError};
use parking_lot::Mutex;
pub use reading::{Follower, Position, Sought};
use ring::{Limits, Ring, Shard};

use crate::net::clock;

/// The limits while only a trace needs the records. A follower reads several times a second.
const FOLLOWED: Limits = Limits { messages: usize::MAX, bytes: 32 << 20 };
/// The number of remembered losses of links.
const LINK_LOSSES_MAX: usize = 1_024;
/// The wall clock must have moved by this much before the times of the records follow it.
const CLOCK_STEP_US: u64 = 20_000;

/// `[black_box]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether messages are recorded.
    pub enabled: bool,
    /// The number of messages that are kept.
    pub messages_max: usize,
    /// The limit on the ring's memory.
    pub bytes_max: usize,
    /// The number of leading bytes that are kept of each payload.
    pub payload_bytes: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { enabled: true, messages_max: 1_000_000, bytes_max: 224 << 20, payload_bytes: 32 }
    }
}

/// A node's black box; off until it is configured. Clones share it.
#[derive(Clone, Debug)]
pub struct BlackBox(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    is_on: AtomicBool,
    payload_bytes: AtomicUsize,
    /// The first of the tags for messages without an id in the cluster.
    own_tags: AtomicU64,
    began: Instant,
    /// The wall clock's time at `began`, in microseconds since 1970.
    began_us: AtomicU64,
    users: Mutex<Users>,
    /// The times at which the unacknowledged messages for a peer were given up, oldest first.
    link_losses: Mutex<VecDeque<(u128, u64)>>,
    ring: Ring,
}

/// The reasons to record.
#[derive(Debug, Default)]
struct Users {
    /// The configured limits; `None` if the black box is disabled.
    limits: Option<Limits>,
    followers: usize,
}

impl Default for BlackBox {
    fn default() -> Self {
        Self(Arc::new(Inner {
            is_on: AtomicBool::new(false),
            payload_bytes: AtomicUsize::new(0),
            own_tags: AtomicU64::new(0),
            began: clock::now(),
            began_us: AtomicU64::new(0),
            users: Mutex::default(),
            link_losses: Mutex::default(),
            ring: Ring::default(),
        }))
    }
}

impl BlackBox {
    /// Makes the tags of messages without an id in the cluster differ from those of other nodes and incarnations.
    pub fn set_identity(&self, node: u128, incarnation: u64) {
        self.0.own_tags.store(Tag::of(!node, incarnation, 0).bits(), Ordering::Relaxed);
    }

    /// Applies the settings. Disabling the black box frees its records.
    pub fn configure(&self, settings: &Settings) {
        let limits = Limits { messages: settings.messages_max, bytes: settings.bytes_max };
        self.0.payload_bytes.store(settings.payload_bytes, Ordering::Relaxed);
        self.change_users(|users| users.limits = settings.enabled.then_some(limits));
    }

    fn change_users(&self, change: impl FnOnce(&mut Users)) {
        let mut users = self.0.users.lock();
        change(&mut users);
        let limits = users.limits.or((0 < users.followers).then_some(FOLLOWED));
        // The steps that are missed while the box is off would make older records misleading.
        if self.0.is_on.swap(limits.is_some(), Ordering::Relaxed) != limits.is_some() {
            self.0.ring.clear(self.time(clock::now()));
        }
        self.0.ring.set_limits(limits.unwrap_or_default());
    }

    /// The number of leading bytes that are kept of each payload.
    #[inline]
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        self.0.payload_bytes.load(Ordering::Relaxed)
    }

    /// Whether steps are recorded now.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.0.is_on.load(Ordering::Relaxed)
    }

    /// Records a step of a message itself and returns the message's tag, which is a new one for [`Tag::NONE`]. The
    /// summary may have the whole payload.
    #[inline]
    pub fn record(&self, now: Instant, tag: Tag, step: Step, summary: &Summary<'_>) -> Tag {
        if !self.is_on() {
            return Tag::NONE;
        }
        let mut shard = self.0.ring.shard();
        let tag = self.tag_or_new(&mut shard, tag, 1);
        self.push_message(&mut shard, now, tag, step, summary);
        tag
    }

    /// Like [`BlackBox::record`] for messages with consecutive tags that differ only in these payloads. Takes and
    /// returns the first tag.
    pub fn record_run<'a>(
        &self,
        now: Instant,
        first: Tag,
        step: Step,
        summary: &Summary<'_>,
        mut payloads: impl ExactSizeIterator<Item = &'a [u8]>,
    ) -> Tag {
        if !self.is_on() {
            return Tag::NONE;
        }
        let (mut shard, kept_max) = (self.0.ring.shard(), self.payload_bytes());
        let first = self.tag_or_new(&mut shard, first, payloads.len());
        let is_wrapping = first.plus(payloads.len() as u64) < first;
        let (mut number, mut next) = (0, payloads.next());
        while let Some(payload) = next {
            // No payload is longer than an MQTT packet.
            let (tag, size) = (first.plus(number), payload.len() as u32);
            let kept = &payload[..payload.len().min(kept_max)];
            if 0 < number && shard.open.fits(kept.len()) {
                shard.open.push_similar(tag, size, kept);
            } else {
                self.push_message(&mut shard, now, tag, step, &Summary { size, payload, ..*summary });
            }
            let (count, left) =
                if is_wrapping { (0, payloads.next()) } else { shard.open.extend_run(&mut payloads) };
            (number, next) = (number + 1 + count, left);
        }
        first
    }

    /// Replaces [`Tag::NONE`] with the first of `count` new tags.
    #[inline]
    fn tag_or_new(&self, shard: &mut Shard, tag: Tag, count: usize) -> Tag {
        match tag.is_none() {
            true => Tag::from_bits(self.0.own_tags.load(Ordering::Relaxed)).plus(shard.take_numbers(count)),
            false => tag,
        }
    }

    fn push_message(&self, shard: &mut Shard, now: Instant, tag: Tag, step: Step, summary: &Summary<'_>) {
        let at = match shard.last_time {
            Some((last, at)) if last == now => at,
            _ => shard.last_time.insert((now, self.time(now))).1,
        };
        let payload = &summary.payload[..summary.payload.len().min(self.payload_bytes())];
        let bytes = summary.topic.len() + summary.publisher.map_or(0, str::len) + payload.len();
        self.0.ring.room(shard, bytes).push_message(at, tag, step, &Summary { payload, ..*summary });
    }

    /// Records steps of the copies for a client. Call under the client's lock, so that their times are in order.
    #[inline]
    pub fn record_for_client(&self, client: &str, steps: &Steps) {
        if self.is_on() && !steps.is_empty() {
            self.push_copies(format::CLIENT, clock::now(), client.as_bytes(), steps);
        }
    }

    /// Records steps of the copies for a peer; `since` is no later than the first of them.
    pub fn record_for_peer(&self, since: Instant, peer: u128, steps: &Steps) {
        if self.is_on() {
            self.push_copies(format::PEER, since, &peer.to_le_bytes(), steps);
        }
    }

    /// Records that a message goes on under another tag.
    #[inline(always)]
    pub fn record_renaming(&self, now: Instant, tag: Tag, to: Tag) {
        if !tag.is_none() && self.is_on() {
            self.0.ring.room(&mut self.0.ring.shard(), 0).push_renaming(self.time(now), tag, to);
        }
    }

    /// Records that all messages that were forwarded to a peer and not acknowledged are given up.
    pub fn record_link_loss(&self, now: Instant, peer: u128) {
        let mut losses = self.0.link_losses.lock();
        if losses.len() == LINK_LOSSES_MAX {
            losses.pop_front();
        }
        losses.push_back((peer, self.time(now)));
    }

    fn push_copies(&self, kind: u8, now: Instant, receiver: &[u8], steps: &Steps) {
        let (at, mut runs, mut shard) = (self.time(now), steps.runs(), self.0.ring.shard());
        let mut next = runs.next();
        while let Some(run) = next {
            let open = self.0.ring.room(&mut shard, receiver.len());
            next = open.push_copies(kind, at, receiver, run, &mut runs);
        }
    }

    /// Microseconds since the ring began.
    #[inline]
    fn time(&self, now: Instant) -> u64 {
        let since = now.saturating_duration_since(self.0.began);
        since.as_secs() * 1_000_000 + u64::from(since.subsec_micros())
    }

    /// The wall clock's time at the ring's beginning. The value changes only when that clock is set or has drifted,
    /// so the times of two queries agree.
    fn began_us(&self) -> u64 {
        let (now, unix_us) = clock::both_us();
        let measured = unix_us.saturating_sub(self.time(now));
        let known = self.0.began_us.load(Ordering::Relaxed);
        if known.abs_diff(measured) < CLOCK_STEP_US {
            return known;
        }
        self.0.began_us.store(measured, Ordering::Relaxed);
        measured
    }
}

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;
