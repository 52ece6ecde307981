//! Tests of the queue alone, and with a peer under faults.

use std::time::Duration;

use flockmq_runtime::net::clock::now;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::spool::Progress;
use super::spool::tests::message;
use super::*;
use crate::forwarding::frame::ForwardData;
use crate::frame::publish::Publish;
use crate::frame::{DATA_FRAME_LEN_MAX, open, peek};

const FRAME: [u8; 10] = [0; 10];
const LINK: u64 = 7;

fn kept(taken: u64, kept: u64) -> Kept {
    let position = |seq| LogPosition { incarnation: 1, seq };
    Kept { taken: position(taken), kept: position(kept) }
}

/// A queue with an open connection.
fn connected(volatile_bytes_max: usize) -> Queue {
    let mut queue = Queue::new(Spool::new(1, usize::MAX), volatile_bytes_max);
    queue.set_link(Some(LINK));
    queue.on_kept(kept(0, 0));
    queue
}

fn filled(frames: usize) -> Queue {
    let mut queue = connected(10_000);
    (0..frames).for_each(|_| _ = queue.push(&FRAME, Claim::Rest, true).unwrap());
    queue
}

fn take(queue: &mut Queue) -> Option<Bytes> {
    queue.take(now, |_| false)
}

/// Appends a volatile (`v`) or durable (`d`) message for each letter. Its id is the number of its entry.
fn append(queue: &mut Queue, kinds: &str) {
    for kind in kinds.chars() {
        let spooled = message(now(), queue.last() + 1, None);
        if kind == 'd' {
            queue.push_durable(now(), spooled, Some(Claim::Rest)).unwrap();
        } else {
            let mut frame = Vec::new();
            Publish::new(spooled.seq, &spooled.message.publication(), now)
                .unwrap()
                .encode(&mut frame)
                .unwrap();
            queue.push(&frame, Claim::Promised, true).unwrap();
        }
    }
}

/// A decoded frame.
#[derive(Clone, Copy)]
struct Seen {
    id: u64,
    /// The positions of a durable entry and of its predecessor.
    positions: Option<(LogPosition, LogPosition)>,
    is_late: bool,
}

fn decode(mut bytes: &[u8]) -> Vec<Seen> {
    let mut frames = Vec::new();
    while let Some(len) = peek(bytes, DATA_FRAME_LEN_MAX).unwrap() {
        let (kind, body) = open(&bytes[..len], DATA_FRAME_LEN_MAX).unwrap();
        frames.push(match ForwardData::decode(kind, body).unwrap() {
            ForwardData::Publish(it) => Seen { id: it.seq, positions: None, is_late: false },
            ForwardData::Entrust(it) => {
                Seen { id: it.publish.seq, positions: Some((it.position, it.before)), is_late: it.is_late }
            }
            other => panic!("{other:?}"),
        });
        bytes = &bytes[len..];
    }
    frames
}

/// The ids of all messages that can be sent while the one with the id `held` waits.
fn sent_before(queue: &mut Queue, held: u64) -> Vec<u64> {
    let batches = std::iter::from_fn(|| queue.take(now, |spooled| spooled.seq == held));
    batches.flat_map(|bytes| decode(&bytes)).map(|frame| frame.id).collect()
}

fn sent(queue: &mut Queue) -> Vec<u64> {
    sent_before(queue, 0)
}

#[test]
fn unacknowledged_frames_are_resent_after_reconnect() {
    let mut queue = filled(3);
    assert_eq!(take(&mut queue).unwrap().len(), 30);
    queue.push(&FRAME, Claim::Rest, true).unwrap();
    assert_eq!(take(&mut queue).unwrap().len(), 10);
    assert_eq!(take(&mut queue), None);
    assert_eq!(queue.unreceived(), 4);

    // The acknowledgement covers only part of the first batch, so the whole batch is resent.
    queue.on_ack(2).unwrap();
    assert_eq!(queue.rewind(), 1);
    assert_eq!(take(&mut queue).unwrap().len(), 30);
    queue.on_ack(3).unwrap();
    assert_eq!(take(&mut queue).unwrap().len(), 10);
    assert_eq!(queue.rewind(), 4);
    assert_eq!(take(&mut queue).unwrap().len(), 10);
    queue.on_ack(4).unwrap();
    assert_eq!((queue.unreceived(), queue.volatile_bytes()), (0, 0));
    assert_eq!(queue.rewind(), 5);
    assert_eq!(take(&mut queue), None);
}

#[test]
fn an_acknowledgement_of_what_was_never_sent_is_refused() {
    let mut queue = filled(3);
    assert_eq!(queue.on_ack(1), Err(NeverSent));
    take(&mut queue);
    queue.push(&FRAME, Claim::Rest, true).unwrap();
    assert_eq!(queue.on_ack(4), Err(NeverSent));
    assert_eq!(queue.on_ack(3), Ok(()));
    assert_eq!(queue.on_ack(3), Ok(()), "again");
}

#[test]
fn volatile_limit_includes_batch_overhead() {
    let mut queue = connected(10_000);
    let mut count = 0;
    while queue.push(&FRAME, Claim::Rest, true).is_ok() {
        count += 1;
        take(&mut queue);
    }
    assert!(count <= 10_000 / (FRAME.len() + BATCH_OVERHEAD_BYTES), "{count} frames, each its own batch");
    assert_eq!(queue.drop_volatile(), Some(count));
    let next = count as u64 + 1;
    assert_eq!(queue.push(&FRAME, Claim::Rest, true), Ok(next));
    assert!(take(&mut queue).is_none() && queue.is_cut(LINK), "not on the connection that lost frames");
    assert_eq!(queue.rewind(), next, "dropped frames keep their sequence numbers");
    queue.on_kept(kept(0, 0));
    assert_eq!(take(&mut queue).unwrap().len(), 10);
    assert_eq!(queue.on_ack(next), Ok(()));
    assert_eq!(queue.unreceived(), 0);
}

#[test]
fn dropping_volatile_entries_counts_only_messages() {
    let mut queue = connected(10_000);
    for _ in 0..3 {
        for is_message in [true, false, false] {
            queue.push(&FRAME, Claim::Rest, is_message).unwrap();
        }
        take(&mut queue);
    }
    queue.push(&FRAME, Claim::Rest, false).unwrap();
    queue.on_ack(3).unwrap();
    assert_eq!((queue.unreceived(), queue.drop_volatile(), queue.drop_volatile()), (7, Some(2), None));
    assert_eq!(queue.take_flow(), (Flow { added: 3, received: 1, dropped: 2 }, 0));
}

#[test]
fn run_has_the_bytes_and_the_limit_of_its_single_messages() {
    let spooled = message(now(), 1, None);
    let publication = spooled.message.publication();
    let frame = |seq: u64, payload: &[u8]| {
        let mut frame = Vec::new();
        Publish { payload, ..Publish::new(seq, &publication, now).unwrap() }.encode(&mut frame).unwrap();
        frame
    };
    let bytes = [7; 3_000];
    let payloads: Vec<&[u8]> = (0..100).map(|at| &bytes[..30 * at]).collect();
    let [mut together, mut singly] = [100_000; 2].map(connected);
    let pushed = together.push_run(&frame(0, &[]), 5, &payloads, Claim::Rest);
    let frames = (5..).zip(&payloads).map(|(seq, payload)| frame(seq, payload));
    assert_eq!(pushed, frames.take_while(|frame| singly.push(frame, Claim::Rest, true).is_ok()).count());
    assert!(pushed < payloads.len());
    assert_eq!(together.take_flow(), singly.take_flow());
    assert!(std::iter::from_fn(|| take(&mut together)).eq(std::iter::from_fn(|| take(&mut singly))));
}

#[test]
fn a_large_backlog_is_given_in_pieces() {
    let mut queue = connected(1_000_000);
    (0..1_000).for_each(|_| _ = queue.push(&[0; 500], Claim::Rest, true).unwrap());
    let sizes: Vec<usize> = std::iter::from_fn(|| take(&mut queue)).map(|batch| batch.len()).collect();
    assert_eq!(sizes.iter().sum::<usize>(), 500_000);
    assert!(sizes.iter().all(|size| *size <= 64 * 1_024), "{sizes:?}");
}

/// The buffer's size does not limit the size of a message.
#[test]
fn a_frame_of_any_size_is_taken_when_the_buffer_is_less_than_half_full() {
    let long = vec![0; 50_000];
    for (before, is_taken) in [(0, true), (5_000, true), (5_001, false)] {
        let mut queue = connected(10_000);
        queue.push(&vec![0; before], Claim::Rest, true).unwrap();
        assert_eq!(queue.push(&long, Claim::Rest, true).is_ok(), is_taken, "behind {before} bytes");
        assert!(queue.push(&long, Claim::Promised, true).is_ok(), "its publisher had to wait for the others");
    }
}

#[test]
fn reserved_share_is_bounded_and_independent_of_other_frames() {
    let mut queue = connected(10_000);
    while queue.push(&FRAME, Claim::Rest, true).is_ok() {}
    let answers = (0..).take_while(|_| queue.push(&[0; 1_000], Claim::Answers, false).is_ok());
    assert_eq!(answers.count(), 5, "half of 10,000 bytes");
    while take(&mut queue).is_some() {}
    queue.on_ack(queue.last()).unwrap();
    assert_eq!((queue.volatile_bytes(), queue.load), (0, Load::default()));
    assert!(queue.push(&[0; 50_000], Claim::Answers, false).is_ok(), "the first may have any size");
    assert_eq!(queue.push(&FRAME, Claim::Answers, false), Err(Full));
    queue.drop_volatile();
    assert_eq!(queue.load, Load::default());
}

#[test]
fn durable_entries_in_flight_are_bounded() {
    let mut queue = connected(10_000);
    append(&mut queue, &"d".repeat(1_000));
    let first = take(&mut queue).unwrap();
    assert!((4_000..=5_000).contains(&first.len()), "{} bytes", first.len());
    assert_eq!(take(&mut queue), None);
    let count = decode(&first).len() as u64;
    queue.on_ack(count).unwrap();
    assert_eq!((queue.received(), sent(&mut queue)[0]), (count, count + 1));
}

#[test]
fn each_watermark_removes_its_kind_of_entry() {
    let mut queue = connected(10_000);
    append(&mut queue, "vdvd");
    assert_eq!((sent(&mut queue), queue.received()), (vec![1, 2, 3, 4], 0));
    queue.on_ack(4).unwrap();
    assert_eq!((queue.received(), queue.volatile_bytes(), queue.unacknowledged()), (4, 0, 2));
    queue.on_kept(kept(4, 2));
    assert_eq!(queue.unacknowledged(), 1);
}

#[test]
fn qos_0_waits_behind_durable_entries_and_is_dropped_when_the_peer_is_down() {
    let mut queue = connected(10_000);
    append(&mut queue, "vdvd");
    assert_eq!((sent_before(&mut queue, 2), queue.sent()), (vec![1], 1));
    assert_eq!(queue.drop_volatile(), Some(2));
    queue.rewind();
    queue.on_kept(kept(0, 0));
    assert_eq!(sent(&mut queue), [2, 4]);
}

#[test]
fn expired_durable_entry_lets_no_other_overtake() {
    let mut queue = connected(10_000);
    queue.push_durable(now(), message(now(), 1, Some(Duration::ZERO)), None).unwrap();
    append(&mut queue, "vd");
    assert_eq!((sent(&mut queue), queue.spool.take_gone().expired), (vec![2, 3], 1));
}

#[test]
fn durable_entry_is_never_in_flight_twice() {
    let mut queue = connected(10_000);
    append(&mut queue, "dv");
    sent(&mut queue);
    append(&mut queue, "v");
    queue.rewind();
    queue.on_kept(kept(0, 0));
    assert_eq!(sent(&mut queue), [1, 2]);
    queue.on_ack(2).unwrap();
    // The peer took the repeated frame, and reports that only once.
    queue.on_kept(kept(1, 1));
    assert_eq!(sent(&mut queue), [1, 3]);
    assert_eq!(queue.spool.size().0, 0);
}

/// Otherwise a flush marker, and the session waiting for it, would never complete under steady traffic.
#[test]
fn flush_marker_is_not_delayed_by_later_entries() {
    let mut queue = connected(10_000);
    queue.rewind();
    append(&mut queue, "ddv");
    queue.add_flush_marker(9);
    append(&mut queue, "d");
    sent(&mut queue);
    assert_eq!(queue.take_flush_markers(), (vec![], 0), "the peer has not said where to begin");
    queue.on_kept(kept(0, 0));
    for (held, expected) in [(2, (vec![], 1)), (4, (vec![9], 3)), (0, (vec![], 4))] {
        sent_before(&mut queue, held);
        assert_eq!(queue.take_flush_markers(), expected);
    }
    assert!(!queue.has_work());
}

/// A peer as the protocol describes it, with the connection to it.
#[derive(Default)]
struct Peer {
    link: VecDeque<Seen>,
    /// The sequence number of the last frame on this connection.
    seq: u64,
    /// The sequence number of the last frame on any connection of this incarnation.
    through: u64,
    progress: Progress,
    /// The messages of a clean session, which ends with the incarnation.
    clean: Vec<u64>,
    /// The durable messages of a persistent session.
    persistent: Vec<u64>,
    disk: (Progress, Vec<u64>),
}

impl Peer {
    fn connect(&mut self, queue: &mut Queue) {
        self.link.clear();
        self.seq = queue.rewind() - 1;
        queue.on_kept(Kept { taken: self.progress.taken(), kept: self.disk.0.taken() });
    }

    fn receive(&mut self, frames: usize) {
        for Seen { id, positions, is_late } in self.link.drain(..frames) {
            self.seq += 1;
            let is_new = self.through < self.seq;
            self.through = self.through.max(self.seq);
            if is_new && positions.is_none_or(|(position, before)| self.progress.take(position, before)) {
                self.persistent.extend(positions.map(|_| id));
                self.clean.extend((!is_late).then_some(id));
            }
        }
    }

    fn commit(&mut self, queue: &mut Queue) {
        if self.disk.0 != self.progress {
            self.disk = (self.progress, self.persistent.clone());
            queue.on_kept(Kept { taken: self.progress.taken(), kept: self.progress.taken() });
        }
    }
}

#[test]
fn queue_keeps_order_and_loses_no_durable_entry_across_reconnects_and_restarts() {
    for seed in 0..400 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut queue, mut peer, mut durable) = (connected(2_000), Peer::default(), Vec::new());
        let dies = seed % 2 == 1;
        for step in 0..800 {
            match random.random_range(0..if step < 400 { 100 } else { 60 }) {
                0..20 => peer.link.extend(decode(&take(&mut queue).unwrap_or_default())),
                20..40 => peer.receive(random.random_range(0..=peer.link.len())),
                40..52 => queue.on_ack(peer.seq).unwrap(),
                52..60 => peer.commit(&mut queue),
                60..75 => append(&mut queue, "v"),
                75..90 => {
                    append(&mut queue, "d");
                    durable.push(queue.last());
                }
                90..92 if dies => {
                    queue.drop_volatile();
                    peer.connect(&mut queue);
                }
                92..95 if dies => {
                    let (progress, persistent) = peer.disk.clone();
                    peer = Peer { progress, persistent, disk: peer.disk, ..Peer::default() };
                    queue.spool.on_restarted();
                    peer.connect(&mut queue);
                }
                _ => peer.connect(&mut queue),
            }
            assert!(peer.clean.is_sorted_by(|a, b| a < b), "seed {seed}: {:?}", peer.clean);
            assert!(dies || queue.received() <= peer.clean.len() as u64, "seed {seed}");
        }
        assert_eq!(peer.disk.1, durable, "seed {seed}");
        assert_eq!((queue.unacknowledged(), queue.received()), (0, queue.last()), "seed {seed}");
    }
}
