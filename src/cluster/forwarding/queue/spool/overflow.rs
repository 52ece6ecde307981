//! The part of a spool that is only on this node's disk. Sans-io.
//!
//! The overflow follows the entries in memory, and is read back in order as they leave. Until then a message costs only its place
//! in an index: it is not sent, redispatched or expired.

use std::collections::VecDeque;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::Step;

use super::{Entry, Spool, SpooledMessage};

/// Size at which a segment is closed, and the size of one read.
const SEGMENT_BYTES: usize = 1 << 20;
/// The index may name one message for this many bytes of `cluster.max_spool_bytes`. A standby needs four times as much.
const INDEX_BYTES: usize = 16;

/// The index of the messages on the disk.
#[derive(Debug, Default)]
pub(super) struct Overflow {
    segments: VecDeque<Segment>,
    pub(super) messages: usize,
    pub(super) bytes: usize,
    /// The newest messages, until the driver has taken them for the disk.
    unstored: Vec<SpooledMessage>,
    /// The number of leading segments that are being read.
    reading: usize,
}

/// Messages of one incarnation with consecutive numbers in the peer's queue.
#[derive(Debug)]
struct Segment {
    first_number: u64,
    incarnation: u64,
    seqs: Vec<u64>,
    bytes: usize,
    since: Instant,
    is_late: bool,
}

impl Segment {
    fn positions(&self) -> impl DoubleEndedIterator<Item = LogPosition> {
        self.seqs.iter().map(|seq| LogPosition { incarnation: self.incarnation, seq: *seq })
    }
}

impl Overflow {
    pub(super) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Adds a message that is on the disk, or is about to be.
    pub(super) fn index(
        &mut self,
        now: Instant,
        number: u64,
        position: LogPosition,
        bytes: usize,
        is_late: bool,
    ) {
        let is_open = self.reading < self.segments.len();
        let continues = |it: &&mut Segment| {
            let is_next = it.first_number + it.seqs.len() as u64 == number;
            is_open
                && is_next
                && (it.incarnation, it.is_late) == (position.incarnation, is_late)
                && it.bytes < SEGMENT_BYTES
        };
        if let Some(last) = self.segments.back_mut().filter(continues) {
            last.seqs.push(position.seq);
            last.bytes += bytes;
        } else {
            self.segments.back_mut().into_iter().for_each(|last| last.seqs.shrink_to_fit());
            let (incarnation, seqs) = (position.incarnation, vec![position.seq]);
            self.segments.push_back(Segment {
                first_number: number,
                incarnation,
                seqs,
                bytes,
                since: now,
                is_late,
            });
        }
        self.messages += 1;
        self.bytes += bytes;
    }

    pub(super) fn append(&mut self, now: Instant, number: u64, message: SpooledMessage, is_late: bool) {
        self.index(now, number, message.position, message.cost(), is_late);
        self.unstored.push(message);
    }

    /// The number of the oldest message, and the time at which it was appended.
    pub(super) fn oldest(&self) -> Option<(u64, Instant)> {
        self.segments.front().map(|it| (it.first_number, it.since))
    }

    pub(super) fn positions(&self) -> impl DoubleEndedIterator<Item = LogPosition> {
        self.segments.iter().flat_map(Segment::positions)
    }

    pub(super) fn on_restarted(&mut self) {
        self.segments.iter_mut().for_each(|it| it.is_late = true);
    }

    /// The segments from the one that has this position, or the next higher one.
    fn segments_from(&self, position: LogPosition) -> impl Iterator<Item = &Segment> {
        self.segments.range(self.segments.partition_point(|it| it.positions().next_back() < Some(position))..)
    }
}

impl Spool {
    /// Takes the messages that have overflowed since the last call. The caller must persist them, after all entries in
    /// memory.
    pub(crate) fn take_overflowed(&mut self) -> Vec<SpooledMessage> {
        std::mem::take(&mut self.overflow.unstored)
    }

    /// Size of the messages that are only on the disk.
    pub(crate) fn overflow_bytes(&self) -> usize {
        self.overflow.bytes
    }

    /// Whether the index has room for more messages.
    pub(crate) fn has_index_room(&self) -> bool {
        self.overflow.messages < self.bytes_max / INDEX_BYTES
    }

    /// The positions to read from the disk, if memory has room for them and no read is under way. Pass the result to
    /// [`Spool::on_read`].
    pub(crate) fn begin_read(&mut self) -> Option<Vec<LogPosition>> {
        let Overflow { segments, reading, unstored, .. } = &mut self.overflow;
        if segments.is_empty() || 0 < *reading || !unstored.is_empty() {
            return None;
        }
        let room =
            if self.entries.is_empty() { usize::MAX } else { self.bytes_max.saturating_sub(self.bytes) };
        let mut bytes = 0;
        let fits = |it: &&Segment| {
            let is_wanted = bytes < SEGMENT_BYTES;
            bytes += it.bytes;
            is_wanted && bytes <= room
        };
        *reading = segments.iter().take_while(fits).count();
        (0 < *reading).then(|| segments.range(..*reading).flat_map(Segment::positions).collect())
    }

    /// Takes the messages of [`Spool::begin_read`] into memory, in order. Those that are missing are unreadable.
    pub(crate) fn on_read(&mut self, first: LogPosition, messages: Vec<SpooledMessage>) {
        // The spool may have been cleared during the read.
        if self.overflow.positions().next() != Some(first) {
            return;
        }
        let mut messages = messages.into_iter().peekable();
        for _ in 0..std::mem::take(&mut self.overflow.reading) {
            let Some(segment) = self.overflow.segments.pop_front() else { break };
            self.overflow.messages -= segment.seqs.len();
            self.overflow.bytes -= segment.bytes;
            // An earlier incarnation may have sent its messages.
            let (Segment { since, is_late, .. }, was_sent) =
                (&segment, segment.incarnation != self.incarnation);
            for (number, position) in (segment.first_number..).zip(segment.positions()) {
                let Some(message) = messages.next_if(|it| it.position == position) else {
                    self.gone.unreadable += 1;
                    self.gone.stored.push(position);
                    self.flow.dropped += 1;
                    continue;
                };
                self.bytes += message.cost();
                self.add(Entry {
                    number,
                    message,
                    since: *since,
                    is_late: *is_late,
                    was_sent,
                    is_reserved: false,
                });
                self.stored += 1;
            }
        }
    }

    /// The next positions behind `after` that are only on the disk: about one segment.
    pub(crate) fn overflow_after(&self, after: LogPosition) -> Vec<LogPosition> {
        let next = LogPosition { seq: after.seq.saturating_add(1), ..after };
        let segment = self.overflow.segments_from(next).next();
        segment.into_iter().flat_map(Segment::positions).filter(|it| after < *it).collect()
    }

    /// Whether the spool still has the message at this position.
    pub(crate) fn contains(&self, position: LogPosition) -> bool {
        let is_in = |it: &Segment| {
            it.incarnation == position.incarnation && it.seqs.binary_search(&position.seq).is_ok()
        };
        self.entries.binary_search_by_key(&position, |entry| entry.message.position).is_ok()
            || self.overflow.segments_from(position).next().is_some_and(is_in)
    }

    /// Drops the messages that are only on the disk. The black box has no step for them, since their ids are there too.
    pub(super) fn clear_overflow(&mut self, reason: Step) {
        let overflow = std::mem::take(&mut self.overflow);
        overflow.unstored.iter().for_each(|it| self.steps.note(it.message.tag(), reason));
        self.gone.stored.extend(overflow.positions());
    }
}
