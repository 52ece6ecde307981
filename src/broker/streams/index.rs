//! The index of a stream's segments, and the outline of it that readers get. Sans-io.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::segment::Extent;
use crate::clients::readers::{Cursor, digest};

/// The segments of each run, in the order of their positions and times.
#[derive(Default)]
pub(super) struct Index {
    runs: BTreeMap<u64, VecDeque<Indexed>>,
    /// The empty segment that has the stream's limits, and keeps the next position when all messages have ended.
    marker: Option<Indexed>,
    /// The highest run, end and time of all segments so far.
    pub(super) highest: Extent,
    pub(super) messages: u64,
    pub(super) bytes: usize,
    pub(super) twins: Vec<Twins>,
}

/// Consecutive messages that two runs both have. A reader gets them from the run in which it meets them first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Twins {
    pub(super) runs: [u64; 2],
    /// The position of the first message in each run.
    pub(super) firsts: [u64; 2],
    pub(super) count: u64,
}

/// One segment, and its place in the queue of the stream's session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Indexed {
    pub(super) extent: Extent,
    pub(super) place: u64,
    pub(super) weight: usize,
}

/// The readable part of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Outline {
    /// One extent for each run, in ascending order.
    pub(super) runs: Vec<Extent>,
    /// The position of the next message.
    pub(super) end: u64,
    twins: Vec<Twins>,
}

/// The search for the first message of a run at or after both a position and a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seek {
    pub(super) run: u64,
    pub(super) position: u64,
    pub(super) since_us: u64,
}

impl Index {
    /// Adds a segment, and returns the places of those that are now superfluous. Two segments of a run are either apart,
    /// or one contains the other.
    pub(super) fn insert(&mut self, new: Indexed) -> Vec<u64> {
        let (Extent { run, first, end, last_us, .. }, highest) = (new.extent, self.highest);
        self.highest = Extent {
            run: highest.run.max(run),
            end: highest.end.max(end),
            last_us: highest.last_us.max(last_us),
            ..highest
        };
        if first == end {
            let is_outdated = self.marker.is_some_and(|it| end < it.extent.end);
            return if is_outdated {
                vec![new.place]
            } else {
                self.marker.replace(new).iter().map(|it| it.place).collect()
            };
        }
        let entries = self.runs.entry(run).or_default();
        let from = entries.partition_point(|it| it.extent.end <= first);
        let until = entries.partition_point(|it| it.extent.first < end);
        if entries.range(from..until).any(|it| new.extent.count() < it.extent.count()) {
            return vec![new.place];
        }
        let covered: Vec<Indexed> = entries.drain(from..until).collect();
        entries.insert(from, new);
        (self.messages, self.bytes) = (self.messages + new.extent.count(), self.bytes + new.weight);
        covered.into_iter().map(|it| self.uncount(it).place).collect()
    }

    /// Removes the oldest segment if it has only messages before this time, or if all together are too large.
    pub(super) fn pop_ended(&mut self, before_us: u64, bytes_max: usize) -> Option<Indexed> {
        let oldest = *self.runs.values().filter_map(VecDeque::front).min_by_key(|it| it.extent.last_us)?;
        (oldest.extent.last_us < before_us || bytes_max < self.bytes).then(|| self.remove(oldest))?
    }

    pub(super) fn remove(&mut self, Indexed { extent, place, .. }: Indexed) -> Option<Indexed> {
        let entries = self.runs.get_mut(&extent.run)?;
        let removed = entries.remove(entries.iter().position(|it| it.place == place)?)?;
        if entries.is_empty() {
            self.runs.remove(&extent.run);
        }
        Some(self.uncount(removed))
    }

    fn uncount(&mut self, removed: Indexed) -> Indexed {
        (self.messages, self.bytes) = (self.messages - removed.extent.count(), self.bytes - removed.weight);
        removed
    }

    /// The segment with the sought message, and those that follow it in its run within `bytes_max`.
    pub(super) fn find(&self, seek: Seek, bytes_max: usize) -> Vec<Indexed> {
        let Some(entries) = self.runs.get(&seek.run) else { return Vec::new() };
        let mut bytes = 0;
        let fits = |it: &&Indexed| {
            bytes += it.weight;
            bytes <= bytes_max.max(it.weight)
        };
        entries
            .range(entries.partition_point(|it| seek.is_behind(it.extent))..)
            .take_while(fits)
            .copied()
            .collect()
    }

    pub(super) fn marker_place(&self) -> Option<u64> {
        self.marker.map(|it| it.place)
    }

    pub(super) fn outline(&self) -> Outline {
        let runs = self.runs.values().filter_map(|it| Some(it.front()?.extent.through(it.back()?.extent)));
        let twins = self.twins.iter().filter(|it| it.runs.iter().all(|run| self.runs.contains_key(run)));
        Outline { runs: runs.collect(), end: self.highest.end, twins: twins.copied().collect() }
    }
}

impl Outline {
    /// The search for a reader's next message; `None` if it has passed all.
    pub(super) fn next(&self, cursor: &Cursor) -> Option<Seek> {
        self.runs.iter().find_map(|extent| {
            let position = cursor.position(extent.run).max(extent.first);
            Some(Seek { run: extent.run, position, since_us: cursor.since_us })
                .filter(|it| !it.is_behind(*extent))
        })
    }

    /// The positions from the sought one on whose messages a reader has passed in another run.
    pub(super) fn repeats(&self, seek: Seek, cursor: &Cursor) -> Vec<Range<u64>> {
        let repeats = self.twins.iter().filter_map(|it| {
            let own = it.runs.iter().position(|run| *run == seek.run)?;
            let passed = cursor.position(it.runs[1 - own]).saturating_sub(it.firsts[1 - own]).min(it.count);
            Some(it.firsts[own]..it.firsts[own].saturating_add(passed))
        });
        repeats.filter(|it| !it.is_empty() && seek.position < it.end).collect()
    }

    /// Whether a reader has passed messages that this outline does not have yet, as on the other side of a partition.
    pub(super) fn is_behind(&self, cursor: &Cursor) -> bool {
        let Some(oldest) = self.runs.first() else { return false };
        cursor.marks().iter().any(|(run, position)| oldest.run <= *run && self.end_of(*run) < *position)
    }

    /// The cursor of a reader that has passed all messages.
    pub(super) fn last_cursor(&self) -> Cursor {
        let mut cursor = Cursor::default();
        self.runs.iter().for_each(|it| cursor.advance(it.run, it.end));
        cursor
    }

    /// The part before a cursor. A run keeps its last position even if that has ended, so that a reader counts the miss.
    pub(super) fn until(&self, cursor: &Cursor) -> Self {
        let mut outline = self.clone();
        for extent in &mut outline.runs {
            extent.end = extent.end.min(cursor.position(extent.run));
            extent.first = extent.first.min(extent.end.saturating_sub(1));
        }
        outline
    }

    /// The position behind the last message of a run.
    pub(super) fn end_of(&self, run: u64) -> u64 {
        self.runs.iter().find(|it| it.run == run).map_or(0, |it| it.end)
    }

    /// A number that changes with the outline. All nodes must compute it alike.
    pub(super) fn digest(&self) -> u64 {
        let numbers = self
            .runs
            .iter()
            .flat_map(|it| [it.run, it.first, it.end])
            .chain([self.end, self.twins.len() as u64]);
        digest(numbers.flat_map(u64::to_be_bytes))
    }
}

impl Seek {
    /// Whether the sought message comes after all of this extent.
    pub(super) fn is_behind(self, extent: Extent) -> bool {
        extent.end <= self.position || extent.last_us < self.since_us
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, Strategy as _, prop_assert_eq, proptest};

    use super::*;

    fn segment(place: u64, (run, first, end): (u64, u64, u64)) -> Indexed {
        Indexed { extent: Extent { run, first, end, first_us: first, last_us: end - 1 }, place, weight: 1 }
    }

    fn read(index: &Index, cursor: &mut Cursor) -> Vec<(u64, u64)> {
        let mut read = Vec::new();
        while let Some(seek) = index.outline().next(cursor) {
            let extent = index.find(seek, 0)[0].extent;
            read.extend((seek.position.max(extent.first)..extent.end).map(|position| (seek.run, position)));
            cursor.advance(seek.run, extent.end);
        }
        read
    }

    /// One side of a partition has gone on with run 1 and joined segments, and the other has begun run 2.
    const ONE_SIDE: [(u64, u64, u64); 3] = [(1, 0, 2), (1, 2, 7), (1, 7, 8)];
    const OTHER_SIDE: [(u64, u64, u64); 4] = [(1, 0, 2), (1, 2, 3), (1, 3, 5), (2, 5, 9)];

    proptest! {
        #[test]
        fn a_reader_gets_both_sides_of_a_partition_once(
            merged in Just([&ONE_SIDE[..], &OTHER_SIDE].concat()).prop_shuffle(),
            side in 0..2_usize,
            seen in 0..5_usize,
        ) {
            let (mut index, mut cursor, mut places) = (Index::default(), Cursor::default(), Vec::new());
            let before = [&ONE_SIDE[..], &OTHER_SIDE][side].iter().take(seen);
            before.for_each(|it| drop(index.insert(segment(0, *it))));
            let mut all = read(&index, &mut cursor);
            for (place, extent) in (1..).zip(merged) {
                places.push(place);
                let superfluous = index.insert(segment(place, extent));
                places.retain(|it| !superfluous.contains(it));
            }
            all.extend(read(&index, &mut cursor));
            all.sort_unstable();
            prop_assert_eq!(all, (0..8).map(|it| (1, it)).chain((5..9).map(|it| (2, it))).collect::<Vec<_>>());
            prop_assert_eq!((index.messages, index.bytes, places.len()), (12, 4, 4));
        }
    }

    #[test]
    fn a_time_finds_its_segment_and_the_oldest_ends_first() {
        let mut index = Index::default();
        (0..10).for_each(|n| drop(index.insert(segment(n, (1, n * 10, n * 10 + 10)))));
        let found = index.find(Seek { run: 1, position: 0, since_us: 49 }, 2);
        assert_eq!(found.iter().map(|it| it.place).collect::<Vec<_>>(), [4, 5]);
        assert_eq!(std::iter::from_fn(|| index.pop_ended(29, 10)).count(), 2);
        assert_eq!(std::iter::from_fn(|| index.pop_ended(0, 3)).count(), 5);
        assert_eq!(index.outline().runs[0].first, 70);
    }
}
