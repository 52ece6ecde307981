//! The file of one replica: which batches go to the disk, when the standby may confirm them, and when the file has grown
//! enough to be written anew. Sans-io.
//!
//! The file is the owner's log as it has arrived. To shorten it, the standby asks the owner for another fill. Each fill
//! begins a new [`Segment`], and the earlier segments can go once its end is on the disk. So the standby never has to encode
//! a replica, or to read its own spilled queues.

pub(super) mod format;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session_log::FillMarks;

use self::format::{Batch, DISMISSAL, HEADER_BYTES, Segment};

/// Unwritten bytes from which the next write does not wait for its turn.
const URGENT_BYTES: usize = 1 << 20;
/// Unwritten bytes from which confirmations wait for the disk in any mode. The owner then slows its publishers down.
const BACKLOG_BYTES_MAX: usize = 4 << 20;
/// A shorter file is never written anew.
const COMPACTED_BYTES_MIN: u64 = 16 << 20;
/// A file is written anew when it is this many times as large as its replica.
const GROWTH_MAX: u64 = 3;
/// The first and the longest pause before a file that was given up is begun again. The pause doubles each time.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Limits of the wait for the disk, in ticks, so that a pause of this node is not held against the disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskTimeouts {
    /// The interval at which the owner is told that its confirmation waits for the disk.
    pub(super) beat_ticks: u32,
    /// The time after which a disk that holds up confirmations counts as hung.
    pub(super) hung_ticks: u32,
}

/// The state of one stream's file.
#[derive(Debug)]
pub(super) struct ReplicaFile {
    /// The name of the newest segment.
    current: Segment,
    /// The segments that must stay on the disk, each with its size. Empty before the first fill, and after a failure.
    segments: Vec<(Segment, u64)>,
    /// The batches that are not synced yet, including those that are being written.
    unwritten: VecDeque<Unwritten>,
    unwritten_bytes: usize,
    /// Ticks since the last progress, while batches wait.
    waited_ticks: u32,
    /// Whether the newest segment's fill has yet to end.
    is_filling: bool,
    /// The sizes at the end of the last fill that is on the disk.
    base: Option<Base>,
    /// The batch after which the last fill was requested, and whether it has yet to begin.
    fill_after: u64,
    is_fill_awaited: bool,
    failure: Option<Failure>,
}

#[derive(Debug)]
struct Unwritten {
    segment: Segment,
    batch: Batch,
    ends_fill: bool,
}

#[derive(Clone, Copy, Debug)]
struct Base {
    file_bytes: u64,
    /// The size of the replica; `None` until the next review.
    replica_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    at: Instant,
    pause: Duration,
}

/// Consecutive batches to append to one segment.
#[derive(Debug)]
pub(super) struct Append {
    pub(super) segment: Segment,
    pub(super) batches: Vec<Batch>,
}

impl ReplicaFile {
    /// `name` is that of the stream's segments; its `first` does not matter.
    pub(super) fn new(name: Segment) -> Self {
        Self {
            current: name,
            segments: Vec::new(),
            unwritten: VecDeque::new(),
            unwritten_bytes: 0,
            waited_ticks: 0,
            is_filling: false,
            base: None,
            fill_after: 0,
            is_fill_awaited: false,
            failure: None,
        }
    }

    /// Takes a batch that the replica has applied.
    pub(super) fn on_batch(&mut self, batch: Batch, marks: FillMarks) {
        // After a failure, the fill for another standby must not end the pause.
        let is_pausing = self.failure.is_some() && self.segments.is_empty() && !self.is_fill_awaited;
        if marks.begins && !is_pausing {
            self.current.first = batch.number;
            self.segments.push((self.current, 0));
            self.is_filling = true;
            self.is_fill_awaited = false;
        }
        if self.segments.is_empty() {
            return;
        }
        let ends_fill = marks.ends && std::mem::take(&mut self.is_filling);
        self.unwritten_bytes += HEADER_BYTES + batch.bytes.len();
        self.unwritten.push_back(Unwritten { segment: self.current, batch, ends_fill });
    }

    /// Ends the file after this batch, with the mark that its owner no longer waits for it.
    pub(super) fn on_dismissed(&mut self, through: u64) {
        self.on_batch(
            Batch { before: through, number: DISMISSAL, bytes: Bytes::new() },
            FillMarks::default(),
        );
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Whether the next write must begin at once.
    pub(super) fn is_urgent(&self) -> bool {
        // One write goes to one segment, so the batches of the next would otherwise miss their turn.
        let spans_segments = self.unwritten.front().is_some_and(|first| first.segment != self.current);
        let is_ending = self.unwritten.back().is_some_and(|last| last.batch.number == DISMISSAL);
        self.has_unwritten()
            && (self.current.is_sync || spans_segments || is_ending || URGENT_BYTES <= self.unwritten_bytes)
    }

    /// The next write. Report its outcome before the next call.
    pub(super) fn next_append(&self) -> Option<Append> {
        let segment = self.unwritten.front()?.segment;
        let of_segment = self.unwritten.iter().take_while(|unwritten| unwritten.segment == segment);
        Some(Append { segment, batches: of_segment.map(|unwritten| unwritten.batch.clone()).collect() })
    }

    /// Notes that a segment is synced up to and including this batch.
    pub(super) fn on_written(&mut self, segment: Segment, through: u64) {
        self.waited_ticks = 0;
        let is_written =
            |unwritten: &mut Unwritten| unwritten.segment == segment && unwritten.batch.number <= through;
        while let Some(Unwritten { batch, ends_fill, .. }) = self.unwritten.pop_front_if(is_written) {
            let bytes = HEADER_BYTES + batch.bytes.len();
            self.unwritten_bytes -= bytes;
            if let Some((_, size)) = self.segments.iter_mut().find(|(known, _)| *known == segment) {
                *size += bytes as u64;
            }
            if ends_fill {
                self.segments.retain(|(known, _)| segment <= *known);
                self.base = Some(Base { file_bytes: self.bytes(), replica_bytes: None });
                self.failure = None;
            }
        }
    }

    /// Gives the file up. It is begun again after a pause.
    pub(super) fn on_failed(&mut self, now: Instant) {
        let pause = self.failure.map_or(RETRY_PAUSE_MIN, |failure| RETRY_PAUSE_MAX.min(2 * failure.pause));
        *self = Self {
            fill_after: self.fill_after,
            failure: Some(Failure { at: now, pause }),
            ..Self::new(self.current)
        };
    }

    /// Counts the wait for the disk. Returns false if the disk hangs, and holds up confirmations.
    pub(super) fn on_ticks(&mut self, ticks: u32, timeouts: DiskTimeouts) -> bool {
        self.waited_ticks = if self.holds_back() { self.waited_ticks.saturating_add(ticks) } else { 0 };
        self.waited_ticks < timeouts.hung_ticks
    }

    /// Decides whether to request a fill, given the last batch and the size of the full replica. Returns true if so.
    pub(super) fn review(&mut self, now: Instant, through: u64, replica_bytes: u64) -> bool {
        if self.is_filling
            || self.is_fill_awaited
            || self.unwritten.iter().any(|unwritten| unwritten.ends_fill)
        {
            return false;
        }
        let file_bytes = self.bytes();
        let is_due = match (&mut self.base, self.failure) {
            (_, Some(failure)) => failure.at + failure.pause <= now,
            (Some(base), None) => {
                let replica_bytes_then = *base.replica_bytes.get_or_insert(replica_bytes);
                // The size of a replica is an estimate. If it is too low, a new fill is no shorter than the last one.
                let may_shrink = 2 * base.file_bytes < file_bytes || replica_bytes < replica_bytes_then / 2;
                may_shrink && COMPACTED_BYTES_MIN.max(GROWTH_MAX * replica_bytes) < file_bytes
            }
            (None, None) => false,
        };
        if is_due {
            // A request counts only if it names a later batch than the last one, and an idle owner sends none.
            self.fill_after = through.max(self.fill_after + 1);
            self.is_fill_awaited = true;
        }
        is_due
    }

    fn holds_back(&self) -> bool {
        let is_awaited = self.current.is_sync && !seeded_bugs::has(Bug::ConfirmedUnsynced);
        self.has_unwritten() && (is_awaited || BACKLOG_BYTES_MAX < self.unwritten_bytes)
    }

    /// The last batch that may be confirmed, of a replica that has applied all `through` this one.
    pub(super) fn confirmed(&self, through: u64) -> u64 {
        self.unwritten.front().filter(|_| self.holds_back()).map_or(through, |first| first.batch.before)
    }

    /// Whether the owner may count a full replica as one.
    pub(super) fn may_count(&self) -> bool {
        !self.current.is_sync || self.base.is_some()
    }

    /// The value of [`DiskReport::sync_beats`](super::frame::DiskReport::sync_beats).
    pub(super) fn sync_beats(&self, timeouts: DiskTimeouts) -> u32 {
        self.waited_ticks / timeouts.beat_ticks
    }

    /// The value of [`DiskReport::fill_after`](super::frame::DiskReport::fill_after).
    pub(super) fn fill_after(&self) -> u64 {
        self.fill_after
    }

    pub(super) fn is_sync(&self) -> bool {
        self.current.is_sync
    }

    /// Whether the file was given up, and is not complete again.
    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// The segments that must stay on the disk.
    pub(super) fn segments(&self) -> impl Iterator<Item = Segment> {
        self.segments.iter().map(|(segment, _)| *segment)
    }

    /// The size of those segments.
    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|(_, size)| size).sum()
    }
}
