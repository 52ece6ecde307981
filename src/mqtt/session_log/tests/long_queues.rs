//! Replicas whose queues go to a disk, lose their messages, and get them again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use proptest::collection::vec;
use proptest::prelude::*;

use super::{SESSIONS, Stage, apply, begun, copy, head, message, packet, play, steps, supplied};
use crate::codec::Qos;
use crate::session::{Change, DiskState, Outbox, Place, QueueStore, Queued, Session, Snapshot};
use crate::session_log::{Entry, Replica, STUB_BYTES, StoredInFlight};
use crate::test_clock::now;

/// A queue's number and its changes; `None` deletes it.
type Write = (u64, Option<Vec<Change>>);

struct Store(AtomicU64, SyncSender<Write>);

impl QueueStore for Store {
    fn new_queue(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }

    fn write_queue(&self, number: u64, changes: Vec<Change>) {
        self.1.try_send((number, Some(changes))).unwrap();
    }

    fn delete_queue(&self, number: u64) {
        _ = self.1.try_send((number, None));
    }

    fn disk_state(&self) -> DiskState {
        DiskState::Ready
    }
}

/// A mock disk that refuses to overwrite a message, or to remove one that it lacks.
struct Disk {
    store: Arc<dyn QueueStore>,
    writes: Receiver<Write>,
    copies: BTreeMap<(u64, u64), Queued>,
}

impl Disk {
    fn new() -> Self {
        let (sender, writes) = sync_channel(4_096);
        Self { store: Arc::new(Store(AtomicU64::new(1), sender)), writes, copies: BTreeMap::new() }
    }

    fn committed(&mut self) -> &BTreeMap<(u64, u64), Queued> {
        for (number, changes) in self.writes.try_iter() {
            self.copies.retain(|(queue, _), _| *queue != number || changes.is_some());
            for change in changes.into_iter().flatten() {
                let mut take = |key| self.copies.remove(&key).unwrap();
                let (to, copy) = match change {
                    Change::Kept { place, copy, .. } => (Some(place), copy),
                    Change::Moved { from, to } => (Some(to), take((number, from))),
                    Change::Transferred { from, to } => (Some(to), take(from)),
                    Change::Forgotten { place } => (None, take((number, place))),
                    other => panic!("{other:?}"),
                };
                assert!(to.is_none_or(|to| self.copies.insert((number, to), copy).is_none()));
            }
        }
        &self.copies
    }

    /// The numbers of a queue's messages, in order.
    fn seqs(&mut self, number: u64) -> Vec<u64> {
        self.committed().range((number, 0)..(number + 1, 0)).map(|(_, it)| it.id.unwrap().seq).collect()
    }

    /// The numbers of a snapshot's unsent messages, in order.
    fn queue_of(&mut self, snapshot: &Snapshot) -> Vec<u64> {
        let staged = snapshot.staged().map(|it| self.seqs(it.number())).unwrap_or_default();
        snapshot.queue.iter().map(|it| it.id.unwrap().seq).chain(staged).collect()
    }
}

/// A replica of session 1 with messages 1 to 3.
fn with_queue() -> Replica {
    let mut replica = Replica::default();
    apply(&mut replica, now(), &begun(1, None));
    let kept = (1..=3).map(|place| Change::Kept { place, copy: copy(place), id: None });
    apply(&mut replica, now(), &[Entry::Changes(1, kept.collect())]);
    replica
}

fn adopt(replica: &mut Replica) -> Snapshot {
    replica.take_session(now(), now()).unwrap().unwrap().snapshot
}

#[test]
fn large_qos_1_messages_in_flight_can_stay_on_the_disk_with_the_later_ones() {
    let mut replica = Replica::default();
    let mut disk = Disk::new();
    let sent = |place, qos, len| Change::Kept {
        place,
        copy: Queued { message: message(&vec![0; len]), qos, ..copy(place) },
        id: Some(packet(place)),
    };
    apply(&mut replica, now(), &begun(1, None));
    let first = vec![
        sent(1, Qos::AtLeastOnce, 1),
        sent(2, Qos::AtLeastOnce, 100_000),
        sent(3, Qos::ExactlyOnce, 100_000),
    ];
    apply(&mut replica, now(), &[Entry::Changes(1, first)]);
    assert_eq!(replica.spill(1, &disk.store, usize::MAX), 3);
    apply(&mut replica, now(), &[Entry::Changes(1, vec![sent(4, Qos::AtLeastOnce, 1)])]);
    assert!(200_000 < replica.stored_in_flight_bytes());

    replica.requeue_large();
    for StoredInFlight { session, queue, places } in replica.stored_in_flight() {
        let copies = places.iter().map(|place| (*place, Ok(disk.committed()[&(queue, *place)].clone())));
        replica.on_read(session, copies.collect());
    }
    assert_eq!(disk.queue_of(&adopt(&mut replica)), [2, 4]);
}

#[test]
fn shared_message_leaves_memory_with_its_last_copy_and_stays_shared_on_the_disk() {
    let (mut replica, mut disk) = (Replica::default(), Disk::new());
    let shared = Queued { message: message(&[0; 100_000]), ..copy(1) };
    let kept =
        |session| Entry::Changes(session, vec![Change::Kept { place: 1, copy: shared.clone(), id: None }]);
    apply(
        &mut replica,
        now(),
        &Vec::from_iter((0..3).flat_map(|it| begun(it, None)).chain((0..3).map(kept))),
    );
    assert_eq!([0, 1].map(|session| replica.spill(session, &disk.store, 1)), [1, 1]);
    assert!(100_000 < replica.bytes());
    apply(&mut replica, now(), &[Entry::Ended(2)]);
    assert!(replica.bytes() < 10_000);
    assert_eq!(Vec::from_iter(disk.committed().values().map(|it| Arc::strong_count(&it.message))), [2, 2]);
    apply(&mut replica, now(), &[Entry::Ended(0), Entry::Ended(1)]);
    assert_eq!((replica.bytes(), disk.committed().len()), (0, 0));
}

#[test]
fn messages_on_the_disk_and_missing_ones_follow_a_merge_at_the_owner() {
    let (mut replica, mut disk) = (with_queue(), Disk::new());
    replica.spill(1, &disk.store, 1);
    let mut changes = vec![Change::Transferred { from: (9, 9), to: 4 }];
    changes.extend([(2, 5), (4, 6), (1, 7)].map(|(from, to)| Change::Moved { from, to }));
    apply(&mut replica, now(), &[Entry::Changes(1, changes)]);
    assert_eq!((replica.missing(), replica.cut_sessions().count()), (1, 0));
    apply(&mut replica, now(), &[Entry::Supplied(1, vec![(4, copy(8)), (6, copy(4)), (7, copy(9))])]);
    assert!(replica.is_whole());
    assert_eq!(disk.queue_of(&adopt(&mut replica)), [3, 2, 4, 1]);
}

#[test]
fn run_of_awaited_messages_takes_the_memory_of_one() {
    let mut replica = with_queue();
    let before = replica.bytes();
    apply(&mut replica, now(), &[Entry::Awaited(1, (4..10_004).collect())]);
    assert_eq!(
        (replica.bytes() - before, replica.missing(), replica.is_whole()),
        (STUB_BYTES, 10_000, false)
    );
}

/// The head of a session that has moved names its pending messages too.
#[test]
fn dropped_messages_do_not_count_as_acknowledged() {
    let (mut replica, mut head) = (with_queue(), head(1, None));
    head.snapshot.history.note_all(copy(2).id);
    apply(&mut replica, now(), &[Entry::Head(1, Box::new(head))]);
    assert_eq!((replica.cut(1), replica.missing()), (3, 3));
    assert_eq!(adopt(&mut replica).acknowledged().count(), 0);
}

#[test]
fn pages_have_every_message_once_wherever_a_delivery_in_flight_stands() {
    for sent in 1..=4 {
        let mut snapshot = Snapshot::default();
        snapshot.add_unacknowledged(1, Some(copy(sent))).unwrap();
        (1..=4).filter(|place| *place != sent).for_each(|place| snapshot.add_spilled(place, 9, None, None));
        let mut session = Session::from_snapshot(head(1, None).client, snapshot, &Arc::default());
        session.resume_changes(&[sent]);
        let pages =
            std::iter::successors(Some(session.page(0, 1)), |page| Some(session.page(page.through, 1)));
        let places =
            pages.take(5).flat_map(|page| page.here.into_iter().map(|(place, _)| place).chain(page.on_disk));
        assert_eq!(Vec::from_iter(places), [1, 2, 3, 4]);
    }
}

proptest! {
    #[test]
    fn replica_equals_its_owner_whenever_queues_were_spilled_or_cut(
        steps in steps(),
        reliefs in vec((0..12, 0..SESSIONS, 1..500_usize), 126),
    ) {
        let ((batches, sessions), mut disk) = (play(&steps), Disk::new());
        let mut replicas = [Replica::default(), Replica::default()];
        for replica in &mut replicas {
            for (batch, &(kind, session, bytes)) in batches.iter().zip(&reliefs) {
                apply(replica, now(), batch);
                _ = match kind {
                    0..3 => replica.spill(session, &disk.store, bytes),
                    3 => replica.spill_long(&disk.store, bytes),
                    4 => replica.cut(session),
                    5 => replica.cut_again(),
                    _ => 0,
                };
            }
            let wanted = Vec::from_iter(replica.cut_sessions().map(|it| supplied(it, &sessions[&it])));
            prop_assert_eq!(replica.is_whole(), wanted.is_empty());
            apply(replica, now(), &wanted);
            prop_assert!(replica.is_whole());
        }
        let [mut adopted, mut ended] = replicas;
        for StoredInFlight { session, queue, places } in adopted.stored_in_flight() {
            let read = |place| (place, Ok(disk.committed()[&(queue, place)].clone()));
            adopted.on_read(session, places.into_iter().map(read).collect());
        }
        for deliveries in sessions.values().rev() {
            let snapshot = adopt(&mut adopted);
            let at = |wanted| deliveries.iter().filter(move |(_, it)| **it == wanted).map(|it| *it.0);
            prop_assert_eq!(disk.queue_of(&snapshot), Vec::from_iter(at(Stage::Queued)));
            prop_assert!(snapshot.message_ids().map(|id| id.seq).eq(at(Stage::Sent).chain(at(Stage::Queued))));
        }
        apply(&mut ended, now(), &Vec::from_iter((0..SESSIONS).map(Entry::Ended)));
        prop_assert_eq!((ended.bytes(), disk.committed().len()), (0, 0));
    }

    /// Each message is in the first queue, in the second, or in both.
    #[test]
    fn staged_queues_merge_once_and_in_order(sides in vec(1..4_u8, 0..40)) {
        let (mut disk, sides) = (Disk::new(), [sides, vec![3]].concat());
        let [own, other] = [1, 2].map(|side| {
            let seqs = (0..).zip(&sides).filter(|(_, sides)| *sides & side != 0).map(|(seq, _)| seq);
            let mut snapshot = Snapshot::of_queue(seqs.map(copy));
            snapshot.stage(&disk.store, 1);
            snapshot.finish_staging();
            snapshot
        });
        let (number, staged) = (own.staged().unwrap().claim(), other.staged().cloned());
        let mut session = Session::from_snapshot(head(1, None).client, own, &Arc::default());
        session.start_changes();
        session.join(other, 0, Place::Before, &mut Outbox::default());
        disk.store.write_queue(number, session.take_changes().0);
        drop(staged);
        prop_assert_eq!(disk.seqs(number), Vec::from_iter(0..sides.len() as u64));
        prop_assert!(disk.committed().keys().map(|key| key.1).eq(session.restate().1));
    }
}
