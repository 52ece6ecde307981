//! The two files of a member: a log of records, and a snapshot. docs/internals/raft.md specifies the bytes.

use std::collections::VecDeque;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::command::{GroupId, RaftId};
use super::log::{Entry, Position, SnapshotHead, Vote};
use crate::node_id::NodeId;

/// The beginning of both files, with the version of their layout.
const MAGIC: &[u8] = b"FLKRAFT1";
/// The length of a record's body, the checksum of that length, and the checksum of the body.
const HEADER_LEN: usize = 12;

/// The owner of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) node: NodeId,
    /// The incarnation that has last opened the log.
    pub(super) life: u64,
    pub(super) raft_id: RaftId,
    pub(super) group: GroupId,
    /// A group that an operator has replaced with this one.
    pub(super) replaces: Option<GroupId>,
}

/// One synced write. Only the last one of a file can be torn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Record {
    /// The first record: the owner, and the last entry that the log no longer has.
    Begin(Identity, Option<Position>),
    Vote(Vote),
    Entries(Vec<Entry>),
    /// The entries from this index on are void.
    Truncated(u64),
}

/// A log that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Journal {
    pub(super) identity: Identity,
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<Position>,
    pub(super) entries: VecDeque<Entry>,
}

/// A file has lost bytes that had been synced, or is not of this format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Damaged;

impl Record {
    pub(super) fn encode(&self) -> Vec<u8> {
        seal(&encode(self))
    }
}

impl Journal {
    pub(super) fn new(identity: Identity) -> Self {
        Self { identity, vote: None, purged: None, entries: VecDeque::new() }
    }

    pub(super) fn next_index(&self) -> u64 {
        self.entries.back().map(|entry| entry.position).or(self.purged).map_or(0, |last| last.index + 1)
    }

    /// Applies a record after the first.
    pub(super) fn apply(&mut self, record: Record) -> Result<(), Damaged> {
        match record {
            Record::Begin(..) => return Err(Damaged),
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Entries(entries) => {
                for entry in entries {
                    if entry.position.index != self.next_index() {
                        return Err(Damaged);
                    }
                    self.entries.push_back(entry);
                }
            }
            Record::Truncated(index) => {
                while self.entries.pop_back_if(|entry| index <= entry.position.index).is_some() {}
            }
        }
        Ok(())
    }

    pub(super) fn purge(&mut self, through: Position) {
        while self.entries.pop_front_if(|entry| entry.position.index <= through.index).is_some() {}
        self.purged = Some(through);
    }

    /// Drops a log that ends before the stored snapshot does. A crash between a received snapshot and its purge leaves one.
    pub(super) fn follow_snapshot(&mut self, last: Position) {
        if self.next_index() <= last.index {
            self.purge(last);
        }
    }

    /// Encodes the whole file.
    pub(super) fn encode(&self) -> Vec<u8> {
        let begin = [Some(Record::Begin(self.identity, self.purged)), self.vote.map(Record::Vote)];
        let entries = self.entries.iter().map(|entry| Record::Entries(vec![entry.clone()]));
        let mut bytes = MAGIC.to_vec();
        begin.into_iter().flatten().chain(entries).for_each(|record| bytes.extend(record.encode()));
        bytes
    }

    /// Reads a file, without a torn last record. An empty file has no journal.
    pub(super) fn decode(bytes: &[u8]) -> Result<Option<Self>, Damaged> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let (first, mut rest) = bytes.strip_prefix(MAGIC).and_then(open).ok_or(Damaged)?;
        let Record::Begin(identity, purged) = decode(first)? else { return Err(Damaged) };
        let mut journal = Self { purged, ..Self::new(identity) };
        while let Some((body, behind)) = open(rest) {
            journal.apply(decode(body)?)?;
            rest = behind;
        }
        let has_later_record = (1..rest.len()).any(|at| open(&rest[at..]).is_some());
        if has_later_record { Err(Damaged) } else { Ok(Some(journal)) }
    }
}

/// Encodes the file of a snapshot. `table` is compressed.
pub(super) fn encode_snapshot(owner: RaftId, head: &SnapshotHead, table: &[u8]) -> Vec<u8> {
    [MAGIC, &seal(&encode(&(owner, head))), &seal(table)].concat()
}

/// Reads the file of a snapshot; `None` if it is empty, or is left from another Raft id.
pub(super) fn decode_snapshot(owner: RaftId, bytes: &[u8]) -> Result<Option<(SnapshotHead, &[u8])>, Damaged> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let (first, rest) = bytes.strip_prefix(MAGIC).and_then(open).ok_or(Damaged)?;
    let (written_by, head): (RaftId, SnapshotHead) = decode(first)?;
    let (table, _) = open(rest).ok_or(Damaged)?;
    Ok((written_by == owner).then_some((head, table)))
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    // Numbers, texts and maps always have an encoding.
    postcard::to_stdvec(value).unwrap_or_default()
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Damaged> {
    postcard::from_bytes(body).map_err(|_| Damaged)
}

fn seal(body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&length[..], &crc32fast::hash(&length).to_be_bytes(), &crc32fast::hash(body).to_be_bytes(), body]
        .concat()
}

/// Splits off the body of the record at the start, if that is whole.
fn open(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_LEN>()?;
    let [length, of_length, of_body] = *header.as_chunks::<4>().0 else { return None };
    if crc32fast::hash(&length).to_be_bytes() != of_length {
        return None;
    }
    let (body, behind) = rest.split_at_checked(u32::from_be_bytes(length) as usize)?;
    (crc32fast::hash(body).to_be_bytes() == of_body).then_some((body, behind))
}
