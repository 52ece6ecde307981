//! The names and the records of replica files. docs/internals/storage-format.md specifies them.

use std::fmt;

use bytes::Bytes;

use crate::node_id::NodeId;

/// The length of the header in front of each batch.
pub(in crate::standby) const HEADER_BYTES: usize = 40;

/// One file. It has the consecutive batches of one stream, from one that begins a fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::standby) struct Segment {
    pub(in crate::standby) owner: NodeId,
    pub(in crate::standby) incarnation: u64,
    pub(in crate::standby) stream: u64,
    /// The number of its first batch.
    pub(in crate::standby) first: u64,
    /// Whether acknowledgements have waited for this file.
    pub(in crate::standby) is_sync: bool,
}

impl Segment {
    /// Reads a file name; `None` for a file of another kind.
    pub(in crate::standby) fn parse(name: &str) -> Option<Self> {
        let (stem, extension) = name.strip_prefix("replica-")?.split_once('.')?;
        let mut parts = stem.split('-');
        let segment = Self {
            owner: parts.next()?.parse().ok()?,
            incarnation: parts.next()?.parse().ok()?,
            stream: parts.next()?.parse().ok()?,
            first: parts.next()?.parse().ok()?,
            is_sync: extension == "sync",
        };
        // Other spellings, such as an operator's `.bak`, are not this node's files.
        (segment.to_string() == name).then_some(segment)
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { owner, incarnation, stream, first, is_sync } = self;
        let extension = if *is_sync { "sync" } else { "async" };
        write!(f, "replica-{owner}-{incarnation}-{stream}-{first}.{extension}")
    }
}

/// One batch of an owner's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::standby) struct Batch {
    /// The number of the stream's previous batch.
    pub(in crate::standby) before: u64,
    pub(in crate::standby) number: u64,
    pub(in crate::standby) bytes: Bytes,
}

/// The number of the empty batch that ends the file of a dismissed standby. The owner may have gone on without it.
pub(in crate::standby) const DISMISSAL: u64 = u64::MAX;

/// The header of a stored batch. It has a checksum of its own, so that a damaged length is never allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::standby) struct Header {
    pub(in crate::standby) len: u64,
    pub(in crate::standby) before: u64,
    pub(in crate::standby) number: u64,
    /// The time of the write, from which the deadlines in the batch count.
    pub(in crate::standby) unix_ms: u64,
    checksum: u32,
}

impl Header {
    /// Returns `None` if the bytes are damaged.
    pub(in crate::standby) fn decode(bytes: &[u8]) -> Option<Self> {
        let (fields, own_checksum) = bytes.split_last_chunk()?;
        if crc32fast::hash(fields) != u32::from_be_bytes(*own_checksum) {
            return None;
        }
        let (numbers, checksum) = fields.split_last_chunk()?;
        let ([len, before, number, unix_ms], []) = numbers.as_chunks() else { return None };
        Some(Self {
            len: u64::from_be_bytes(*len),
            before: u64::from_be_bytes(*before),
            number: u64::from_be_bytes(*number),
            unix_ms: u64::from_be_bytes(*unix_ms),
            checksum: u32::from_be_bytes(*checksum),
        })
    }

    /// Whether these are the bytes that were written behind the header.
    pub(in crate::standby) fn matches(&self, batch: &[u8]) -> bool {
        crc32fast::hash(batch) == self.checksum
    }
}

/// The pieces to append for these batches: a header, and then the batch itself, which is not copied.
pub(in crate::standby) fn encode(batches: &[Batch], unix_ms: u64) -> Vec<Bytes> {
    let mut headers = Vec::with_capacity(batches.len() * HEADER_BYTES);
    for batch in batches {
        let start = headers.len();
        for number in [batch.bytes.len() as u64, batch.before, batch.number, unix_ms] {
            headers.extend(number.to_be_bytes());
        }
        headers.extend(crc32fast::hash(&batch.bytes).to_be_bytes());
        let own_checksum = crc32fast::hash(&headers[start..]);
        headers.extend(own_checksum.to_be_bytes());
    }
    let mut headers = Bytes::from(headers);
    batches.iter().flat_map(|batch| [headers.split_to(HEADER_BYTES), batch.bytes.clone()]).collect()
}
