//! The configuration of one stream.

use std::time::Duration;

use flockmq_mqtt::topic::TopicFilter;

use super::offset::micros;

/// The size at which a segment is full.
const SEGMENT_BYTES_MAX: usize = 64 << 10;
/// A segment ends as a whole, so it covers at most about one of this many parts of each limit.
const PARTS: usize = 32;
/// The room for messages that wait for their positions, beyond which publishers are refused.
const UNSEALED_BYTES_MAX: usize = 64 << 20;
const UNSEALED_MAX: usize = 1 << 20;

/// One `[[stream]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamSettings {
    /// The name, which is one topic level.
    pub name: String,
    /// The topics that are stored, with any mountpoint in front.
    pub source: TopicFilter,
    /// The age at which a message ends.
    pub age_max: Duration,
    /// The size beyond which the oldest messages end; `None` follows from the machine.
    pub bytes_max: Option<usize>,
    /// Whether a new ordinary subscription first gets the stored messages that it matches.
    pub on_subscribe: bool,
}

/// The limits of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Retention {
    pub(super) age_max_us: u64,
    pub(super) bytes_max: usize,
}

impl Retention {
    pub(super) fn of(settings: &StreamSettings, auto_bytes: usize) -> Self {
        Self { age_max_us: micros(settings.age_max), bytes_max: settings.bytes_max.unwrap_or(auto_bytes) }
    }

    /// The size of a full segment.
    pub(super) fn segment_bytes(self) -> usize {
        (self.bytes_max / PARTS).clamp(1, SEGMENT_BYTES_MAX)
    }

    /// Whether a queue with so many entries and bytes shows that the keeper has fallen too far behind.
    pub(super) fn is_overrun(self, (len, bytes): (usize, usize)) -> bool {
        // Merged sessions have every segment several times, until the keeper has indexed them.
        let merged_bytes = self.bytes_max.saturating_mul(3);
        UNSEALED_MAX + merged_bytes / self.segment_bytes() * 2 <= len
            || merged_bytes.saturating_add(UNSEALED_BYTES_MAX) <= bytes
    }

    /// The longest time between the segments that are joined.
    pub(super) fn segment_us(self) -> u64 {
        self.age_max_us / PARTS as u64
    }
}
