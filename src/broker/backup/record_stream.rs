//! Cuts a stream of bytes into records, and refuses one that the process has no memory for before it is read.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::record::{BackupRecord, LENGTH_BYTES, RECORD_BYTES_MAX, SavedCopy, decode, malformed};

/// The part of the memory that one record may have. It exists up to three times while it is checked and passed on.
const MEMORY_PARTS: u64 = 5;
/// Size up to which the buffer is kept for the next records.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// The most memory that one byte of a record can become.
const GROWTH_MAX: usize = 256;

/// The bytes that have arrived, and are no whole record yet.
pub struct RecordStream {
    bytes: Vec<u8>,
    taken: usize,
    limit: usize,
    largest: usize,
}

impl RecordStream {
    /// Creates the stream of a process with so much memory, if that is known.
    #[must_use]
    pub fn new(memory: Option<u64>) -> Self {
        let share = memory.and_then(|memory| usize::try_from(memory / MEMORY_PARTS).ok());
        let limit = share.unwrap_or(usize::MAX).min(RECORD_BYTES_MAX);
        Self { bytes: Vec::new(), taken: 0, limit, largest: 0 }
    }

    /// The size of the largest record that is accepted.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The size of the largest record so far.
    #[must_use]
    pub fn largest(&self) -> usize {
        self.largest
    }

    /// The memory of a process that accepts a record of this size, in MiB.
    #[must_use]
    pub fn mebibytes_for(record_bytes: usize) -> u64 {
        (record_bytes as u64).saturating_mul(MEMORY_PARTS).div_ceil(1 << 20)
    }

    /// Adds the next bytes, which may end within a record. Call [`RecordStream::pop`] before the next ones.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..std::mem::take(&mut self.taken));
        // Doubling would take twice the size of a large record.
        self.bytes.reserve_exact(bytes.len());
        self.bytes.extend_from_slice(bytes);
    }

    /// Takes the next record, once all of it is there.
    ///
    /// # Errors
    /// The bytes are no record, or it is too large.
    pub fn pop(&mut self) -> Result<Option<BackupRecord>, RecordError> {
        let Some((length, rest)) = self.bytes[self.taken..].split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if RECORD_BYTES_MAX < length {
            return Err(RecordError::Malformed);
        }
        if self.limit < length {
            return Err(RecordError::TooLarge(length));
        }
        let Some(body) = rest.get(..length) else { return Ok(None) };
        let may_outgrow = self.limit / GROWTH_MAX < length;
        let size = if may_outgrow { decoded_size(body).ok_or(RecordError::Malformed)? } else { length };
        if self.limit < size {
            return Err(RecordError::TooLarge(size));
        }
        let record = decode(body, "record").map_err(|_| RecordError::Malformed)?;
        (self.taken, self.largest) = (self.taken + LENGTH_BYTES + length, self.largest.max(size));
        if KEPT_BYTES_MAX < length {
            self.bytes = self.bytes[std::mem::take(&mut self.taken)..].to_vec();
        }
        Ok(Some(record))
    }

    /// Whether every byte has been taken.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.taken == self.bytes.len()
    }
}

/// The reason for which a stream yields no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordError {
    /// The bytes are no record.
    Malformed,
    /// The record has this size, which is beyond the limit.
    TooLarge(usize),
}

impl From<RecordError> for String {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::Malformed => malformed("record"),
            RecordError::TooLarge(bytes) => format!(
                "a record of {bytes} bytes needs a process with {} MiB of memory",
                RecordStream::mebibytes_for(bytes)
            ),
        }
    }
}

/// The fields of a copy, none of which is allocated.
type CopyFields<'a> = (Option<(u128, u64, u64)>, u8, bool, Total<u32>, Option<&'a str>, MessageFields<'a>);
type MessageFields<'a> = (&'a str, Option<&'a str>, u8, bool, Option<u64>, &'a [u8], &'a [u8]);
type InflightFields<'a> = (u16, Option<CopyFields<'a>>);
type SessionFields<'a> = (&'a str, Option<u64>, Option<u64>, &'a [u8], Total<InflightFields<'a>>);

/// The size of a record with its lists, whose entries are much larger in memory than in a file.
fn decoded_size(body: &[u8]) -> Option<usize> {
    const SESSION: u32 = 3;
    const QUEUED: u32 = 4;
    let lists = match postcard::take_from_bytes::<u32>(body).ok()? {
        (SESSION, fields) => {
            let (.., state, inflight) = postcard::from_bytes::<SessionFields<'_>>(fields).ok()?;
            state_size(state).saturating_add(inflight.0)
        }
        (QUEUED, fields) => postcard::from_bytes::<CopyFields<'_>>(fields).ok()?.3.0,
        _ => 0,
    };
    Some(body.len().saturating_add(lists))
}

/// An upper estimate of a decoded snapshot, which has one framed entry for each subscription.
fn state_size(mut state: &[u8]) -> usize {
    const ENTRY_BYTES: usize = 128;
    /// A longer entry is no subscription, and may be a list of small numbers.
    const SUBSCRIPTION_BYTES_MAX: usize = 128 << 10;
    let mut size = 0_usize;
    while let Some((length, rest)) = state.split_first_chunk::<LENGTH_BYTES>()
        && let Some((entry, rest)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
    {
        let growth = if entry.len() <= SUBSCRIPTION_BYTES_MAX { 3 } else { 16 };
        (size, state) =
            (size.saturating_add(entry.len().saturating_mul(growth)).saturating_add(ENTRY_BYTES), rest);
    }
    size
}

/// The memory of a list's entries. Reading it allocates nothing.
struct Total<T>(usize, PhantomData<T>);

/// An entry of a list.
trait Entry {
    fn memory(&self) -> usize;
}

impl Entry for u32 {
    fn memory(&self) -> usize {
        size_of::<Self>()
    }
}

impl Entry for InflightFields<'_> {
    fn memory(&self) -> usize {
        self.1.as_ref().map_or(0, |copy| copy.3.0).saturating_add(size_of::<(u16, Option<SavedCopy>)>())
    }
}

impl<'de, T: Deserialize<'de> + Entry> Deserialize<'de> for Total<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self(0, PhantomData))
    }
}

impl<'de, T: Deserialize<'de> + Entry> Visitor<'de> for Total<T> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some(entry) = entries.next_element::<T>()? {
            self.0 = self.0.saturating_add(entry.memory());
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These are the bytes of the example in docs/internals/backup.md. Files of earlier releases have them.
    #[test]
    fn record_keeps_its_bytes_and_is_read_from_pieces() {
        let bytes = b"\0\0\0\x0b\x02\x01a\0\x01\x01\0\0\x02hi";
        let (mut stream, mut again) = (RecordStream::new(None), Vec::new());
        for byte in bytes {
            assert!(stream.pop().unwrap().is_none());
            stream.push(&[*byte]);
        }
        let record = stream.pop().unwrap().unwrap();
        assert!(matches!(&record, BackupRecord::Retained(it) if it.topic == "a" && it.payload.0 == b"hi"));
        record.encode(&mut again).unwrap();
        assert!(again == bytes && stream.is_empty());
    }

    /// Whether a stream with a limit of 1,000 bytes takes a record with this body.
    fn fits(body: &[&[u8]]) -> bool {
        let (mut stream, body) = (RecordStream::new(Some(1_000 * MEMORY_PARTS)), body.concat());
        stream.push(&[&(body.len() as u32).to_be_bytes()[..], &body].concat());
        match stream.pop() {
            Ok(record) => record.is_some(),
            Err(RecordError::TooLarge(_)) => false,
            Err(RecordError::Malformed) => panic!("{body:?} is malformed"),
        }
    }

    #[test]
    fn record_is_refused_by_its_length_or_by_its_lists() {
        let mut stream = RecordStream::new(Some(1_000 * MEMORY_PARTS));
        stream.push(&1_001_u32.to_be_bytes());
        assert_eq!(stream.pop().err(), Some(RecordError::TooLarge(1_001)));

        let (session, message) = (&b"\x03\x01c\0\0"[..], &b"\x01a\0\x01\x01\0\0\x02hi"[..]);
        let inflight = |count: u8| fits(&[session, &[0, count], &[1, 0].repeat(count.into())]);
        assert_eq!([inflight(2), inflight(100)], [true, false]);
        let subscriptions = |count: u8| fits(&[session, &[4 * count], &[0; 4].repeat(count.into()), &[0]]);
        assert_eq!([subscriptions(2), subscriptions(30)], [true, false]);
        assert!(fits(&[session, b"\0\x01\x07\x01\0\x01\0\x01\x09\0", message]));
        let identifiers = |count: u8| {
            fits(&[b"\x04\0\x01\0\x80", &[count], &[9; 128].repeat(count.into()), b"\0", message])
        };
        assert_eq!([identifiers(1), identifiers(2)], [true, false]);
    }
}
