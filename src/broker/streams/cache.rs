//! A bounded set of segments, from which the one that came first leaves first. Sans-io.

use std::collections::{BTreeMap, VecDeque};

use super::index::Seek;
use super::segment::{Extent, Segment};

#[derive(Default)]
pub(super) struct SegmentCache {
    /// By run and first position.
    segments: BTreeMap<(u64, u64), Segment>,
    /// The key and weight of each insertion, and the sum of these weights.
    order: VecDeque<((u64, u64), usize)>,
    bytes: usize,
}

impl SegmentCache {
    pub(super) fn get(&self, seek: Seek) -> Option<Segment> {
        let (_, segment) = self.segments.range((seek.run, 0)..=(seek.run, seek.position)).next_back()?;
        (!seek.is_behind(segment.extent)).then(|| segment.clone())
    }

    /// Adds a segment in place of those that it contains.
    pub(super) fn insert(&mut self, segment: Segment, bytes_max: usize) {
        let Extent { run, first, end, .. } = segment.extent;
        self.segments.extract_if((run, first)..(run, end), |_, _| true).for_each(drop);
        self.order.push_back(((run, first), segment.weight()));
        self.bytes += segment.weight();
        self.segments.insert((run, first), segment);
        while bytes_max < self.bytes
            && let Some((key, weight)) = self.order.pop_front()
        {
            self.segments.remove(&key);
            self.bytes -= weight;
        }
    }
}
