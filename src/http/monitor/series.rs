//! The samples of one node: ten minutes by the second and a day by the minute.

use std::collections::VecDeque;

use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Most seconds that one late sample stands for. A longer silence stays a gap.
const LATE_SECONDS_MAX: u64 = 10;

/// The width of a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Second,
    Minute,
}

impl Step {
    pub(super) fn seconds(self) -> u64 {
        match self {
            Self::Second => 1,
            Self::Minute => 60,
        }
    }

    /// The number of samples that are kept.
    pub(super) fn points(self) -> u64 {
        match self {
            Self::Second => 600,
            Self::Minute => 1_440,
        }
    }

    /// The start of the step that contains `time`.
    pub(super) fn floor(self, time: u64) -> u64 {
        time - time % self.seconds()
    }

    /// The start of the oldest step that is kept at `time`.
    pub(super) fn oldest(self, time: u64) -> u64 {
        self.floor(time).saturating_sub((self.points() - 1) * self.seconds())
    }
}

/// One second or minute of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = HistorySample)]
pub(super) struct Sample {
    /// The start of the step, in Unix seconds.
    pub(super) time: u64,
    /// Messages that clients published.
    pub(super) received: u32,
    /// Copies that were handed to clients.
    pub(super) delivered: u32,
    /// Connections that were refused.
    pub(super) refused: u32,
    /// The most deliveries that waited in queues.
    pub(super) queued: u32,
    /// Connected clients at the end.
    pub(super) connected: u32,
    /// Sessions without a connection at the end.
    pub(super) away: u32,
    /// Slow subscribers at the end.
    pub(super) slow: u32,
    /// Dropped deliveries, as pairs of reason and count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Vec<serde_json::Value>>)]
    pub(super) losses: Vec<(String, u32)>,
    /// Clients that came from other nodes, as pairs of node id and count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Vec<serde_json::Value>>)]
    pub(super) arrivals: Vec<(NodeId, u32)>,
}

impl Sample {
    /// Divides the sample among the seconds after `previous`. A busy node can be late in taking it, which would
    /// otherwise show as a gap and a spike. Losses and arrivals stay in the last second.
    pub(super) fn spread_after(mut self, previous: u64) -> Vec<Self> {
        let seconds =
            Some(self.time.saturating_sub(previous)).filter(|it| *it <= LATE_SECONDS_MAX).unwrap_or(1);
        let mut samples = Vec::new();
        for left in (2..=seconds).rev() {
            let [received, delivered, refused] = [&mut self.received, &mut self.delivered, &mut self.refused]
                .map(|count| {
                    let share = *count / left as u32;
                    *count -= share;
                    share
                });
            let (time, losses, arrivals) = (self.time + 1 - left, Vec::new(), Vec::new());
            samples.push(Self { time, received, delivered, refused, losses, arrivals, ..self });
        }
        samples.push(self);
        samples
    }

    /// Extends the sample by a later one.
    fn absorb(&mut self, later: &Self) {
        self.received = self.received.saturating_add(later.received);
        self.delivered = self.delivered.saturating_add(later.delivered);
        self.refused = self.refused.saturating_add(later.refused);
        self.queued = self.queued.max(later.queued);
        (self.connected, self.away, self.slow) = (later.connected, later.away, later.slow);
        later.losses.iter().for_each(|(reason, count)| add(&mut self.losses, reason, *count));
        later.arrivals.iter().for_each(|(node, count)| add(&mut self.arrivals, node, *count));
    }
}

/// Adds to the count of a key.
pub(super) fn add<K: Clone + PartialEq>(counts: &mut Vec<(K, u32)>, key: &K, more: u32) {
    match counts.iter_mut().find(|(known, _)| known == key) {
        Some((_, count)) => *count = count.saturating_add(more),
        None => counts.push((key.clone(), more)),
    }
}

/// The samples of one width, oldest first. Steps in which the node did not run are missing.
#[derive(Clone, Debug)]
pub(super) struct Series {
    step: Step,
    samples: VecDeque<Sample>,
}

impl Series {
    pub(super) fn new(step: Step) -> Self {
        Self { step, samples: VecDeque::new() }
    }

    /// Adds a second of this node to the step that contains it.
    pub(super) fn absorb(&mut self, sample: &Sample) {
        let time = self.step.floor(sample.time);
        match self.samples.back_mut() {
            Some(last) if last.time == time => last.absorb(sample),
            _ => self.put(sample.clone()),
        }
    }

    /// Makes a sample the newest. Samples of the same or a later step are replaced: a peer has sent them again, or the
    /// clock was set back.
    pub(super) fn put(&mut self, sample: Sample) {
        let time = self.step.floor(sample.time);
        self.samples.truncate(self.samples.partition_point(|known| known.time < time));
        self.prune(time);
        self.samples.push_back(Sample { time, ..sample });
    }

    /// Adds those of a peer's `samples`, oldest first, that are older than all known ones.
    pub(super) fn prepend(&mut self, samples: Vec<Sample>) {
        for sample in samples.into_iter().rev() {
            let time = self.step.floor(sample.time);
            if self.samples.front().is_none_or(|first| time < first.time) {
                self.samples.push_front(Sample { time, ..sample });
            }
        }
        self.prune(self.newest().map_or(0, |it| it.time));
    }

    /// Drops the samples that are too old at `time`.
    pub(super) fn prune(&mut self, time: u64) {
        let oldest = self.step.oldest(time);
        self.samples.drain(..self.samples.partition_point(|known| known.time < oldest));
    }

    /// The samples from the step that contains `time` on.
    pub(super) fn since(&self, time: u64) -> impl Iterator<Item = &Sample> {
        let first = self.step.floor(time);
        self.samples.range(self.samples.partition_point(|known| known.time < first)..)
    }

    pub(super) fn newest(&self) -> Option<&Sample> {
        self.samples.back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(time: u64, queued: u32) -> Sample {
        let losses = vec![("queue_full".to_owned(), 1)];
        Sample { time, received: 2, queued, connected: queued, losses, ..Sample::default() }
    }

    #[test]
    fn a_minute_has_the_sums_the_longest_queue_and_the_last_levels_of_its_seconds() {
        let mut minutes = Series::new(Step::Minute);
        for (time, queued) in [(6_001, 7), (6_059, 3), (6_060, 1)] {
            minutes.absorb(&second(time, queued));
        }
        let losses = vec![("queue_full".to_owned(), 2)];
        let first = Sample { time: 6_000, received: 4, queued: 7, connected: 3, losses, ..Sample::default() };
        assert_eq!(minutes.since(6_030).collect::<Vec<_>>(), [&first, &second(6_060, 1)]);
    }

    #[test]
    fn a_late_sample_is_spread_over_its_seconds() {
        let check = |previous, expected: &[(u64, u32)]| {
            let samples = Sample { received: 10, ..second(100, 0) }.spread_after(previous);
            assert_eq!(samples.iter().map(|it| (it.time, it.received)).collect::<Vec<_>>(), expected);
        };
        check(97, &[(98, 3), (99, 3), (100, 4)]);
        for previous in [0, 99, 100, 500] {
            check(previous, &[(100, 10)]);
        }
    }

    #[test]
    fn a_series_is_bounded_and_follows_a_clock_that_jumps() {
        let mut seconds = Series::new(Step::Second);
        (10_000..11_000).for_each(|time| seconds.absorb(&second(time, 0)));
        let span =
            |it: &Series| (it.since(0).next().unwrap().time, it.newest().unwrap().time, it.since(0).count());
        assert_eq!(span(&seconds), (10_400, 10_999, 600));
        seconds.absorb(&second(10_500, 0));
        assert_eq!(span(&seconds), (10_400, 10_500, 101));
        seconds.absorb(&second(90_000, 0));
        assert_eq!(span(&seconds), (90_000, 90_000, 1));
    }
}
