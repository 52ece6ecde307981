//! The samples of one node: ten minutes by the second and a day by the minute.

use std::collections::VecDeque;

use flockmq_api::monitor::HistorySample;

/// Most seconds that one late sample stands for. A longer silence stays a gap.
const LATE_SECONDS_MAX: u64 = 10;

/// The width of a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    Second,
    Minute,
}

impl Resolution {
    pub(crate) fn seconds(self) -> u64 {
        match self {
            Self::Second => 1,
            Self::Minute => 60,
        }
    }

    /// The number of samples that are kept.
    pub(crate) fn points(self) -> u64 {
        match self {
            Self::Second => 600,
            Self::Minute => 1_440,
        }
    }

    /// The start of the step that contains `time`.
    pub(crate) fn floor(self, time: u64) -> u64 {
        time - time % self.seconds()
    }

    /// The start of the oldest step that is kept at `time`.
    pub(crate) fn oldest(self, time: u64) -> u64 {
        self.floor(time).saturating_sub((self.points() - 1) * self.seconds())
    }
}

/// Divides the sample among the seconds after `previous`. A busy node can be late in taking it, which would
/// otherwise show as a gap and a spike. Losses and arrivals stay in the last second.
pub(crate) fn spread_after(mut sample: HistorySample, previous: u64) -> Vec<HistorySample> {
    let seconds =
        Some(sample.time.saturating_sub(previous)).filter(|it| *it <= LATE_SECONDS_MAX).unwrap_or(1);
    let mut samples = Vec::new();
    for left in (2..=seconds).rev() {
        let [received, delivered, refused] =
            [&mut sample.received, &mut sample.delivered, &mut sample.refused].map(|count| {
                let share = *count / left as u32;
                *count -= share;
                share
            });
        let (time, losses, arrivals) = (sample.time + 1 - left, Vec::new(), Vec::new());
        samples.push(HistorySample { time, received, delivered, refused, losses, arrivals, ..sample });
    }
    samples.push(sample);
    samples
}

/// Extends the sample by a later one.
fn extend(sample: &mut HistorySample, later: &HistorySample) {
    sample.received = sample.received.saturating_add(later.received);
    sample.delivered = sample.delivered.saturating_add(later.delivered);
    sample.refused = sample.refused.saturating_add(later.refused);
    sample.queued = sample.queued.max(later.queued);
    sample.connected = later.connected;
    sample.away = later.away;
    sample.slow = later.slow;
    for (reason, count) in &later.losses {
        add(&mut sample.losses, reason, *count);
    }
    for (node, count) in &later.arrivals {
        add(&mut sample.arrivals, node, *count);
    }
}

/// Adds to the count of a key.
pub(crate) fn add<K: Clone + PartialEq>(counts: &mut Vec<(K, u32)>, key: &K, more: u32) {
    match counts.iter_mut().find(|(known, _)| known == key) {
        Some((_, count)) => *count = count.saturating_add(more),
        None => counts.push((key.clone(), more)),
    }
}

/// The samples of one width, oldest first. Steps in which the node did not run are missing.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    step: Resolution,
    samples: VecDeque<HistorySample>,
}

impl Series {
    pub(crate) fn new(step: Resolution) -> Self {
        Self { step, samples: VecDeque::new() }
    }

    /// Adds a second of this node to the step that contains it.
    pub(crate) fn absorb(&mut self, sample: &HistorySample) {
        let time = self.step.floor(sample.time);
        match self.samples.back_mut() {
            Some(last) if last.time == time => extend(last, sample),
            _ => self.put(sample.clone()),
        }
    }

    /// Makes a sample the newest. Samples of the same or a later step are replaced: a peer has sent them again, or the
    /// clock was set back.
    pub(crate) fn put(&mut self, sample: HistorySample) {
        let time = self.step.floor(sample.time);
        self.samples.truncate(self.samples.partition_point(|known| known.time < time));
        self.prune(time);
        self.samples.push_back(HistorySample { time, ..sample });
    }

    /// Adds those of a peer's `samples`, oldest first, that are older than all known ones.
    pub(crate) fn prepend(&mut self, samples: Vec<HistorySample>) {
        for sample in samples.into_iter().rev() {
            let time = self.step.floor(sample.time);
            if self.samples.front().is_none_or(|first| time < first.time) {
                self.samples.push_front(HistorySample { time, ..sample });
            }
        }
        self.prune(self.newest().map_or(0, |it| it.time));
    }

    /// Drops the samples that are too old at `time`.
    pub(crate) fn prune(&mut self, time: u64) {
        let oldest = self.step.oldest(time);
        self.samples.drain(..self.samples.partition_point(|known| known.time < oldest));
    }

    /// The samples from the step that contains `time` on.
    pub(crate) fn since(&self, time: u64) -> impl Iterator<Item = &HistorySample> {
        let first = self.step.floor(time);
        self.samples.range(self.samples.partition_point(|known| known.time < first)..)
    }

    pub(crate) fn newest(&self) -> Option<&HistorySample> {
        self.samples.back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(time: u64, queued: u32) -> HistorySample {
        let losses = vec![("queue_full".to_owned(), 1)];
        HistorySample { time, received: 2, queued, connected: queued, losses, ..HistorySample::default() }
    }

    #[test]
    fn a_minute_has_the_sums_the_longest_queue_and_the_last_levels_of_its_seconds() {
        let mut minutes = Series::new(Resolution::Minute);
        for (time, queued) in [(6_001, 7), (6_059, 3), (6_060, 1)] {
            minutes.absorb(&second(time, queued));
        }
        let losses = vec![("queue_full".to_owned(), 2)];
        let first = HistorySample {
            time: 6_000,
            received: 4,
            queued: 7,
            connected: 3,
            losses,
            ..HistorySample::default()
        };
        assert_eq!(minutes.since(6_030).collect::<Vec<_>>(), [&first, &second(6_060, 1)]);
    }

    #[test]
    fn a_late_sample_is_spread_over_its_seconds() {
        let check = |previous, expected: &[(u64, u32)]| {
            let samples = spread_after(HistorySample { received: 10, ..second(100, 0) }, previous);
            assert_eq!(samples.iter().map(|it| (it.time, it.received)).collect::<Vec<_>>(), expected);
        };
        check(97, &[(98, 3), (99, 3), (100, 4)]);
        for previous in [0, 99, 100, 500] {
            check(previous, &[(100, 10)]);
        }
    }

    #[test]
    fn a_series_is_bounded_and_follows_a_clock_that_jumps() {
        let mut seconds = Series::new(Resolution::Second);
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
