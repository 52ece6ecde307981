use flockmq_runtime::net::clock::now;

use super::format::{Header, encode};
use super::*;
use crate::node_id::NodeId;

const TIMEOUTS: DiskTimeouts = DiskTimeouts { beat_ticks: 2, hung_ticks: 10 };
const WHOLE_FILL: FillMarks = FillMarks { begins: true, ends: true };
const MIB: usize = 1 << 20;

/// A standby's file, and the last batch that it has been given.
struct Standby {
    file: ReplicaFile,
    through: u64,
}

impl Standby {
    fn new(is_sync: bool) -> Self {
        let name = Segment { owner: NodeId::new(7), incarnation: 8, stream: 9, first: 0, is_sync };
        Self { file: ReplicaFile::new(name), through: 0 }
    }

    /// Its first fill, batch 1, is on the disk.
    fn filled(is_sync: bool) -> Self {
        let mut standby = Self::new(is_sync);
        standby.add(10, WHOLE_FILL);
        standby.write();
        standby
    }

    fn add(&mut self, bytes: usize, marks: FillMarks) {
        let batch = Batch { before: self.through, number: self.through + 1, bytes: vec![0; bytes].into() };
        self.through += 1;
        self.file.on_batch(batch, marks);
    }

    fn write(&mut self) {
        let Append { segment, batches } = self.file.next_append().unwrap();
        self.file.on_written(segment, batches.last().unwrap().number);
    }

    fn first_batches(&self) -> Vec<u64> {
        self.file.segments().map(|segment| segment.first).collect()
    }

    fn confirmed(&self) -> u64 {
        self.file.confirmed(self.through)
    }
}

#[test]
fn sync_file_confirms_only_what_is_on_the_disk() {
    let mut standby = Standby::new(true);
    standby.add(10, FillMarks::default());
    assert_eq!(
        (standby.confirmed(), standby.file.has_unwritten()),
        (1, false),
        "nothing before a fill is stored"
    );
    standby.add(10, WHOLE_FILL);
    assert!(standby.confirmed() == 1 && standby.file.is_urgent() && !standby.file.may_count());

    let Append { segment, .. } = standby.file.next_append().unwrap();
    standby.add(10, FillMarks::default());
    standby.file.on_written(segment, 2);
    assert!(standby.confirmed() == 2 && standby.file.may_count());
}

#[test]
fn async_file_confirms_at_once_until_the_disk_is_far_behind() {
    let mut standby = Standby::filled(false);
    standby.add(10, FillMarks::default());
    assert!(standby.confirmed() == 2 && !standby.file.is_urgent());
    assert!(standby.file.on_ticks(100, TIMEOUTS), "a slow disk that holds nothing up is tolerated");

    standby.add(BACKLOG_BYTES_MAX, FillMarks::default());
    assert!(standby.confirmed() == 1 && standby.file.is_urgent());
    assert!(standby.file.on_ticks(9, TIMEOUTS) && standby.file.sync_beats(TIMEOUTS) == 4);
    assert!(!standby.file.on_ticks(1, TIMEOUTS));
}

#[test]
fn old_segments_stay_until_the_next_fill_is_on_the_disk() {
    let mut standby = Standby::filled(false);
    standby.add(17 * MIB, FillMarks::default());
    standby.write();
    assert!(!standby.file.review(now(), standby.through, 6 * MIB as u64), "the replica is large too");
    assert!(standby.file.review(now(), standby.through, 100));
    assert!(!standby.file.review(now(), standby.through, 100) && standby.file.fill_after() == 2);

    standby.add(10, FillMarks { begins: true, ends: false });
    standby.write();
    standby.add(10, FillMarks { begins: false, ends: true });
    assert_eq!(standby.first_batches(), [1, 3]);
    standby.write();
    assert_eq!((standby.first_batches(), standby.file.bytes()), (vec![3], 100));
}

#[test]
fn underestimated_replica_is_not_filled_again_and_again() {
    let mut standby = Standby::new(false);
    standby.add(20 * MIB, WHOLE_FILL);
    standby.write();
    assert!(!standby.file.review(now(), standby.through, MIB as u64));
    assert!(standby.file.review(now(), standby.through, 100), "its queue has been delivered");
}

#[test]
fn failed_file_is_deleted_and_begun_again_after_growing_pauses() {
    let mut standby = Standby::filled(false);
    let mut time = now();
    for pause in [RETRY_PAUSE_MIN, 2 * RETRY_PAUSE_MIN] {
        standby.file.on_failed(time);
        standby.add(10, WHOLE_FILL);
        assert!(standby.first_batches().is_empty() && standby.file.has_failed());
        assert!(!standby.file.review(time + pause / 2, standby.through, 0));
        time += pause;
        assert!(standby.file.review(time, standby.through, 0));
        standby.add(10, WHOLE_FILL);
        assert_eq!(standby.first_batches(), [standby.through]);
    }
    standby.write();
    assert!(!standby.file.has_failed());
}

#[test]
fn every_flipped_bit_of_a_record_is_noticed() {
    let batch = Batch { before: 3, number: 5, bytes: b"batch"[..].into() };
    let record = encode(&[batch], 1_000).concat();
    let read = |record: &[u8]| {
        let (header, batch) = record.split_at(HEADER_BYTES);
        Header::decode(header).filter(|header| header.matches(batch))
    };
    let Header { len, before, number, unix_ms, .. } = read(&record).unwrap();
    assert_eq!([len, before, number, unix_ms], [5, 3, 5, 1_000]);
    for bit in 0..8 * record.len() {
        let mut damaged = record.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(read(&damaged), None, "bit {bit}");
    }
}

#[test]
fn only_the_names_of_segments_are_recognised() {
    let segment = Standby::new(true).file.current;
    let name = segment.to_string();
    assert_eq!(name, "replica-00000000000000000000000000000007-8-9-0.sync");
    assert_eq!(Segment::parse(&name), Some(segment));
    for other in ["votes", &format!("{name}.bak"), &name.replace("-0.", "-0-1.")] {
        assert_eq!(Segment::parse(other), None, "{other}");
    }
}

#[test]
fn the_mark_of_a_dismissal_is_written_at_once_and_after_the_batch_in_progress() {
    let mut standby = Standby::filled(false);
    standby.add(10, FillMarks::default());
    let in_progress = standby.file.next_append().unwrap();
    standby.file.on_dismissed(standby.through);
    standby.file.on_written(in_progress.segment, standby.through);
    assert!(standby.file.is_urgent());

    let Append { batches, .. } = standby.file.next_append().unwrap();
    assert_eq!(Vec::from_iter(batches.iter().map(|batch| (batch.before, batch.number))), [(2, DISMISSAL)]);
    standby.write();
    assert!(!standby.file.has_unwritten());
    assert_eq!(standby.first_batches(), [1]);
}
