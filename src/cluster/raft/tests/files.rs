//! The log and the snapshot on disk.

use super::{commit, join, key, node};
use crate::raft::command::{Command, GroupId};
use crate::raft::compression::{compress, decompress};
use crate::raft::journal::{Damaged, Identity, Journal, Record, decode_snapshot, encode_snapshot};
use crate::raft::log::{Entry, Payload, Position, SnapshotHead, Vote};
use crate::raft::table::Table;
use crate::settings::Compression;

/// A file, and its length and contents after each record.
fn file() -> (Vec<u8>, Vec<(usize, Journal)>) {
    let identity = Identity { node: node(1), life: 2, raft_id: 3, group: GroupId([4; 16]), replaces: None };
    let entries = |indexes: &[u64]| {
        let entry = |index: &u64| Entry {
            position: Position { term: 1, leader: 3, index: *index },
            payload: Payload::Blank,
        };
        Record::Entries(indexes.iter().map(entry).collect())
    };
    let mut journal = Journal::new(identity);
    let mut bytes = journal.encode();
    let mut states = vec![(bytes.len(), journal.clone())];
    let vote = Record::Vote(Vote { term: 1, candidate: 3, is_won: true });
    for record in [vote, entries(&[0, 1, 2]), Record::Truncated(2), entries(&[2, 3])] {
        bytes.extend(record.encode());
        journal.apply(record).unwrap();
        states.push((bytes.len(), journal.clone()));
    }
    (bytes, states)
}

#[test]
fn torn_raft_log_opens_without_its_last_record() {
    let (bytes, states) = file();
    for len in states[0].0..=bytes.len() {
        let (_, expected) = states.iter().rfind(|(end, _)| *end <= len).unwrap();
        assert_eq!(Journal::decode(&bytes[..len]).unwrap().as_ref(), Some(expected), "{len} bytes");
        assert_eq!(Journal::decode(&expected.encode()).unwrap().as_ref(), Some(expected));
    }
    assert_eq!(states.last().unwrap().1.next_index(), 4);
}

#[test]
fn raft_log_that_ends_before_its_snapshot_goes_on_after_that_snapshot() {
    let (_, mut journal) = file().1.pop().unwrap();
    journal.follow_snapshot(Position { term: 1, leader: 3, index: 3 });
    assert_eq!((journal.entries.len(), journal.next_index()), (4, 4));

    journal.follow_snapshot(Position { term: 0, leader: 2, index: 20 });
    assert_eq!((journal.entries.len(), journal.next_index()), (0, 21));
}

#[test]
fn damage_before_the_last_record_of_a_raft_log_is_noticed() {
    let (bytes, states) = file();
    for at in 0..states[states.len() - 2].0 {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x10;
        assert_eq!(Journal::decode(&damaged), Err(Damaged), "byte {at}");
    }
}

#[test]
fn snapshot_opens_with_every_compression_and_only_for_its_owner() {
    let mut table = Table::default();
    let claims = (0..200).map(|it| Command::Claim { client: key(it), stamp: 5, is_persistent: true });
    commit(&mut table, 1, [join(true)].into_iter().chain(claims).collect());
    for method in
        [Compression::None, Compression::Zstd, Compression::Lz4, Compression::Zlib, Compression::Snappy]
    {
        let compressed = compress(method, &table.encode()).unwrap();
        assert_eq!(compressed.len() < table.encode().len(), method != Compression::None);
        let file = encode_snapshot(3, &SnapshotHead::default(), &compressed);
        let (_, bytes) = decode_snapshot(3, &file).unwrap().unwrap();
        assert_eq!(Table::decode(&decompress(bytes).unwrap()).as_ref(), Some(&table));
        assert_eq!(decode_snapshot(4, &file), Ok(None));
        assert_eq!(decode_snapshot(3, &file[..file.len() - 1]), Err(Damaged));
    }
    assert_eq!(decompress(&[2, 0xff, 0xff, 0xff, 0xff, 0]), None, "the announced size is above the limit");
}
