//! Queries of one node's ring. They take milliseconds to a fraction of a second, and never block recording.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use flockmq_mqtt::message::{Summary, Tag};

use super::BlackBox;
use super::chunk::bucket;
use super::entry::{Entry, Event};

/// The place of a message in a listing: the time of a record in microseconds since 1970, and the tag.
pub type Position = (u64, Tag);

/// The messages that a search looks for.
pub enum Sought<'a> {
    /// The messages whose summaries pass this test.
    Messages(&'a dyn Fn(&Summary<'_>) -> bool),
    /// The messages with a copy for this client.
    ForClient(&'a str),
}

impl BlackBox {
    /// The time since which the records are complete, in microseconds since 1970; `None` while the box is off.
    #[must_use]
    pub fn since_us(&self) -> Option<u64> {
        self.is_on().then(|| self.began_us() + self.0.ring.horizon())
    }

    /// A moment in the time of the entries: microseconds since 1970.
    #[must_use]
    pub fn unix_us(&self, at: std::time::Instant) -> u64 {
        self.began_us() + self.time(at)
    }

    /// The memory of the records, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.ring.bytes()
    }

    /// The peers whose links were given up, each with the time in microseconds since 1970.
    #[must_use]
    pub fn link_losses(&self) -> Vec<(u128, u64)> {
        let began_us = self.began_us();
        self.0.link_losses.lock().iter().map(|(peer, at)| (*peer, began_us + at)).collect()
    }

    /// Visits all entries of these messages. The entries of one thread are in order; sort by time for the others.
    pub fn read_tags(&self, tags: &BTreeSet<Tag>, mut visit: impl FnMut(Entry<'_>)) {
        let mut buckets: Vec<u64> = tags.iter().copied().map(bucket).collect();
        buckets.dedup();
        let (began_us, view) = (self.began_us(), self.0.ring.view(0));
        for chunk in view.chunks.iter().filter(|chunk| chunk.may_have(&buckets)) {
            for record in chunk.records(0).filter(|record| view.horizon <= record.at) {
                let (at_us, event) = (began_us + record.at, record.event);
                // A renaming is wanted if either of its tags is.
                if matches!(event, Event::Renamed { to } if tags.contains(&to)) {
                    visit(Entry { at_us, tag: *record.tags.start(), event });
                } else {
                    tags.range(record.tags).for_each(|&tag| visit(Entry { at_us, tag, event }));
                }
            }
        }
    }

    /// Finds the newest `limit` messages with a record before a position, newest first.
    #[must_use]
    pub fn search(&self, sought: &Sought<'_>, before: Option<Position>, limit: usize) -> Vec<Position> {
        let (began_us, mut view) = (self.began_us(), self.0.ring.view(0));
        let micros = |at: u64| began_us + at;
        let mut found = Newest { limit, positions: BTreeSet::new(), times: BTreeMap::new() };
        view.chunks.retain(|chunk| before.is_none_or(|(at_us, _)| micros(chunk.first) <= at_us));
        view.chunks.sort_unstable_by_key(|chunk| Reverse(chunk.last));
        for chunk in &view.chunks {
            if found.is_complete_until(micros(chunk.last)) {
                break;
            }
            let is_sought = |event: &Event<'_>| match (sought, event) {
                (Sought::Messages(test), Event::Message { summary, .. }) => test(summary),
                (Sought::ForClient(wanted), Event::Client { client, .. }) => wanted == client,
                _ => false,
            };
            for record in chunk.records(0).filter(|it| view.horizon <= it.at && is_sought(&it.event)) {
                let positions = record.each_tag().map(|tag| (micros(record.at), tag));
                positions.filter(|it| before.is_none_or(|before| *it < before)).for_each(|it| found.add(it));
            }
        }
        found.positions.into_iter().rev().collect()
    }

    /// Begins to follow the new entries. The box records while a follower lives, even if it is disabled.
    #[must_use]
    pub fn follow(&self) -> Follower {
        self.change_users(|users| users.followers += 1);
        let view = self.0.ring.view(u64::MAX);
        let offsets = view.chunks.iter().map(|chunk| (chunk.number, chunk.bytes.len())).collect();
        Follower { black_box: self.clone(), sealed: view.sealed, offsets }
    }
}

/// The newest positions, one for each message.
struct Newest {
    limit: usize,
    positions: BTreeSet<Position>,
    times: BTreeMap<Tag, u64>,
}

impl Newest {
    /// Whether no record up to this time can be among the newest.
    fn is_complete_until(&self, at_us: u64) -> bool {
        self.limit <= self.positions.len() && self.positions.first().is_none_or(|(oldest, _)| at_us < *oldest)
    }

    fn add(&mut self, (at_us, tag): Position) {
        if self.is_complete_until(at_us) || self.times.get(&tag).is_some_and(|known| at_us <= *known) {
            return;
        }
        if let Some(known) = self.times.insert(tag, at_us) {
            self.positions.remove(&(known, tag));
        }
        self.positions.insert((at_us, tag));
        if self.limit < self.positions.len()
            && let Some((_, oldest)) = self.positions.pop_first()
        {
            self.times.remove(&oldest);
        }
    }
}

/// A reader of the entries as they are recorded.
#[derive(Debug)]
pub struct Follower {
    black_box: BlackBox,
    /// The number of sealed chunks that have been read.
    sealed: u64,
    /// The bytes that have been read of the other chunks, by their numbers.
    offsets: BTreeMap<u64, usize>,
}

impl Follower {
    /// Visits the entries since the last call, in no particular order. Returns false if some were evicted before.
    pub fn read(&mut self, mut visit: impl FnMut(Entry<'_>)) -> bool {
        let (began_us, view) = (self.black_box.began_us(), self.black_box.0.ring.view(self.sealed));
        for chunk in &view.chunks {
            for record in chunk.records(self.offsets.get(&chunk.number).copied().unwrap_or_default()) {
                let (at_us, event) = (began_us + record.at, record.event);
                record.each_tag().for_each(|tag| visit(Entry { at_us, tag, event }));
            }
        }
        self.offsets = view.chunks.iter().map(|chunk| (chunk.number, chunk.bytes.len())).collect();
        view.evicted <= std::mem::replace(&mut self.sealed, view.sealed)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.black_box.change_users(|users| users.followers -= 1);
    }
}
