//! The header that identifies each benchmark message, and the tracking of arrivals.

use std::collections::BTreeMap;

/// Magic bytes that identify benchmark payloads.
const MAGIC: &[u8; 4] = b"flck";
/// Encoded size of the sequence number and of the timestamp.
const NUMBER_BYTES: usize = 6;

/// The beginning of every payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    /// The publisher's number.
    pub(super) publisher: u32,
    /// Counts the publisher's messages from 0.
    pub(super) number: u64,
    /// Microseconds since the bench began.
    pub(super) sent_us: u64,
}

impl Mark {
    pub(super) const BYTES: usize = 20;

    pub(super) fn write(self, payload: &mut [u8]) {
        let unused = size_of::<u64>() - NUMBER_BYTES;
        payload[..4].copy_from_slice(MAGIC);
        payload[4..8].copy_from_slice(&self.publisher.to_be_bytes());
        payload[8..14].copy_from_slice(&self.number.to_be_bytes()[unused..]);
        payload[14..Self::BYTES].copy_from_slice(&self.sent_us.to_be_bytes()[unused..]);
    }

    /// `None` when the payload is not one of ours.
    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        let rest = payload.strip_prefix(MAGIC)?;
        let (publisher, rest) = rest.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk::<NUMBER_BYTES>()?;
        let sent_us = rest.first_chunk::<NUMBER_BYTES>()?;
        let value = |bytes: &[u8]| bytes.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
        let publisher = u32::from_be_bytes(*publisher);
        Some(Self { publisher, number: value(number), sent_us: value(sent_us) })
    }
}

/// A bitmap of the messages that one subscriber received.
#[derive(Debug, Default)]
pub(super) struct Seen {
    of: BTreeMap<u32, Row>,
}

/// The messages of one publisher.
#[derive(Debug, Default)]
struct Row {
    bits: Vec<u64>,
    came: u64,
    doubled: u64,
    /// Came after one with a higher number.
    late: u64,
    next: u64,
}

/// Counts of received messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Arrivals {
    /// Distinct messages.
    pub(super) came: u64,
    /// Duplicates.
    pub(super) doubled: u64,
    /// Messages that arrived after a later one from the same publisher.
    pub(super) late: u64,
}

impl std::iter::Sum for Arrivals {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, it| Self {
            came: sum.came + it.came,
            doubled: sum.doubled + it.doubled,
            late: sum.late + it.late,
        })
    }
}

impl Seen {
    /// Records an arrival. Returns false for a duplicate.
    pub(super) fn note(&mut self, mark: Mark) -> bool {
        let row = self.of.entry(mark.publisher).or_default();
        let (at, bit) = ((mark.number / 64) as usize, 1 << (mark.number % 64));
        if row.bits.len() <= at {
            row.bits.resize(at + 1, 0);
        }
        if row.bits[at] & bit != 0 {
            row.doubled += 1;
            return false;
        }
        row.bits[at] |= bit;
        row.came += 1;
        row.late += u64::from(mark.number < row.next);
        row.next = row.next.max(mark.number + 1);
        true
    }

    /// Merges the arrivals of another member of a shared subscription. Messages that both received are
    /// duplicates.
    pub(super) fn merge(&mut self, other: Self) {
        for (publisher, theirs) in other.of {
            let row = self.of.entry(publisher).or_default();
            row.bits.resize(row.bits.len().max(theirs.bits.len()), 0);
            let mut both = 0;
            for (bits, more) in row.bits.iter_mut().zip(&theirs.bits) {
                both += u64::from((*bits & more).count_ones());
                *bits |= more;
            }
            row.came += theirs.came - both;
            row.doubled += theirs.doubled + both;
            row.late += theirs.late;
        }
    }

    pub(super) fn arrivals(&self) -> Arrivals {
        let mut sum = Arrivals::default();
        for row in self.of.values() {
            sum.came += row.came;
            sum.doubled += row.doubled;
            sum.late += row.late;
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(numbers: &[u64]) -> Seen {
        let mut seen = Seen::default();
        for &number in numbers {
            seen.note(Mark { publisher: 7, number, sent_us: 0 });
        }
        seen
    }

    #[test]
    fn payload_header_round_trips() {
        let mark = Mark { publisher: 3, number: (1 << 48) - 2, sent_us: 12_345 };
        let mut payload = [0; 32];
        mark.write(&mut payload);
        assert_eq!(Mark::read(&payload), Some(mark));
        assert_eq!(Mark::read(&payload[..Mark::BYTES - 1]), None);
        payload[0] = b'{';
        assert_eq!(Mark::read(&payload), None);
    }

    #[test]
    fn duplicate_and_reordered_messages_are_counted_separately() {
        let check = |numbers: &[u64], came, doubled, late| {
            assert_eq!(seen(numbers).arrivals(), Arrivals { came, doubled, late }, "{numbers:?}");
        };
        check(&[], 0, 0, 0);
        check(&[0, 1, 2], 3, 0, 0);
        check(&[0, 2, 200], 3, 0, 0);
        check(&[0, 2, 1, 2], 3, 1, 1);
    }

    #[test]
    fn shared_subscription_members_count_a_message_once() {
        let mut both = seen(&[0, 2, 70]);
        both.merge(seen(&[1, 2]));
        assert_eq!(both.arrivals(), Arrivals { came: 4, doubled: 1, late: 0 });
    }
}
