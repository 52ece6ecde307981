//! Keeps a standby's replicas within `sessions.max_copy_bytes`. The longest queues and then the spools go to the disk.
//! Queues lose their messages if that does not help. Sans-io.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::session::QueueStore;
use flockmq_mqtt::session_log::Replica;

/// Most memory that is freed beyond the need, so that not every batch starts a search for the longest queues.
const SLACK_BYTES_MAX: usize = 4 << 20;
/// A queue is cut for another owner's batch only if it takes at least the limit divided by this number.
const FOREIGN_PART: usize = 16;

/// One of the replicas that share the memory.
pub(super) struct Occupant<'a> {
    pub(super) replica: &'a mut Replica,
    /// Whether the owner can be told that its replica lacks messages.
    pub(super) may_cut: bool,
    /// Whether the batch that has exceeded the limit is this owner's.
    pub(super) has_grown: bool,
}

/// The outcome of [`make_room`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Relief {
    /// The number of messages that have gone to the disk.
    pub(super) spilled: usize,
    /// The number of messages that were dropped.
    pub(super) dropped: usize,
    /// The queues that were chosen for a cut: the index of the occupant, and the session.
    pub(super) cut: Vec<(usize, u64)>,
    /// Whether the replicas are within the limit now.
    pub(super) fits: bool,
}

/// Frees memory until the replicas take at most `bytes_max`. `disk` is the store, if it has room.
pub(super) fn make_room(
    now: Instant,
    all: &mut [Occupant<'_>],
    bytes_max: usize,
    disk: Option<&Arc<dyn QueueStore>>,
) -> Relief {
    let (mut relief, target) = (Relief::default(), bytes_max - SLACK_BYTES_MAX.min(bytes_max / 8));
    // Queues that are long already come first, so that the others stay as they are.
    for index in 0..all.len() {
        let bytes = excess(all, bytes_max);
        match disk {
            Some(disk) => relief.spilled += all[index].replica.spill_long(disk, bytes),
            None => relief.dropped += all[index].replica.cut_again(),
        }
    }
    // A shared message is freed with its last copy, so one round may not be enough.
    while let Some(disk) = disk.filter(|_| 0 < excess(all, bytes_max)) {
        let spilled = spill_longest(all, target, disk);
        if spilled == 0 {
            break;
        }
        relief.spilled += spilled;
    }
    if let Some(disk) = disk.filter(|_| 0 < excess(all, bytes_max)) {
        for index in 0..all.len() {
            let bytes = excess(all, target);
            relief.spilled += all[index].replica.spill_spools(now, disk, bytes);
        }
    }
    if 0 < excess(all, bytes_max) {
        cut_longest(all, bytes_max, target, &mut relief);
    }
    Relief { fits: excess(all, bytes_max) == 0, ..relief }
}

/// Writes the longest queues to the disk until the replicas take at most `target` bytes, and returns the number of messages.
pub(super) fn spill_longest(all: &mut [Occupant<'_>], target: usize, disk: &Arc<dyn QueueStore>) -> usize {
    let mut queues = longest_first(all);
    let mut spilled = 0;
    while let bytes @ 1.. = excess(all, target)
        && let Some((_, index, Reverse(session))) = queues.pop()
    {
        spilled += all[index].replica.spill(session, disk, bytes);
    }
    spilled
}

fn cut_longest(all: &mut [Occupant<'_>], bytes_max: usize, target: usize, relief: &mut Relief) {
    let mut queues = longest_first(all);
    while 0 < excess(all, target)
        && let Some((bytes, index, Reverse(session))) = queues.pop()
    {
        let Occupant { replica, may_cut, has_grown } = &mut all[index];
        if *may_cut && (*has_grown || bytes_max / FOREIGN_PART <= bytes) {
            let dropped = replica.cut(session);
            relief.dropped += dropped;
            relief.cut.extend((0 < dropped).then_some((index, session)));
        }
    }
}

fn excess(all: &[Occupant<'_>], bytes_max: usize) -> usize {
    all.iter().map(|it| it.replica.bytes()).sum::<usize>().saturating_sub(bytes_max)
}

/// The memory, the occupant's index and the session of each queue.
fn longest_first(all: &[Occupant<'_>]) -> BinaryHeap<(usize, usize, Reverse<u64>)> {
    let sizes = all
        .iter()
        .enumerate()
        .flat_map(|(index, it)| it.replica.queue_sizes().map(move |size| (index, size)));
    sizes.map(|(index, size)| (size.memory, index, Reverse(size.session))).collect()
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::message::{Publication, Qos, Tag};
    use flockmq_mqtt::session::{Change, DiskState, Snapshot};
    use flockmq_mqtt::session_log::{Entry, encode};
    use flockmq_mqtt::topic::TopicRef;
    use flockmq_runtime::net::clock::now;

    use super::*;

    const PAYLOAD: usize = 10_000;

    /// A disk that takes everything.
    struct Sink;

    impl QueueStore for Sink {
        fn new_queue(&self) -> u64 {
            1
        }

        fn write_queue(&self, _: u64, _: Vec<Change>) {}

        fn delete_queue(&self, _: u64) {}

        fn disk_state(&self) -> DiskState {
            DiskState::Ready
        }
    }

    /// A replica whose sessions have queues of these lengths.
    fn replica(lengths: &[usize]) -> Replica {
        let (mut replica, topic, payload) =
            (Replica::default(), TopicRef::parse("t").unwrap(), &[0; PAYLOAD]);
        let publication = Publication {
            topic,
            payload,
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        };
        for (session, len) in (0..).zip(lengths) {
            let queue = Snapshot::of_messages((0..*len).map(|_| publication.to_message())).queue;
            let kept = (1..).zip(queue).map(|(place, copy)| Change::Kept { place, copy, id: None });
            replica
                .apply(
                    now(),
                    &encode(&[Entry::Begun(session), Entry::Changes(session, kept.collect())], now()),
                )
                .unwrap();
        }
        replica
    }

    /// The first owner's short queues have grown, and the second owner has a long one. Returns the outcome and the
    /// number of queues on the disk.
    fn relieve(bytes_max: usize, has_disk: bool, may_cut: bool) -> (Relief, usize) {
        let (mut first, mut second) = (replica(&[1, 2]), replica(&[1, 100, 3]));
        let mut all = [(&mut first, true), (&mut second, false)].map(|(replica, has_grown)| Occupant {
            replica,
            may_cut,
            has_grown,
        });
        let disk = has_disk.then(|| Arc::new(Sink) as Arc<dyn QueueStore>);
        let relief = make_room(flockmq_runtime::net::clock::now(), &mut all, bytes_max, disk.as_ref());
        (relief, first.queue_sizes().chain(second.queue_sizes()).filter(|it| 0 < it.disk).count())
    }

    #[test]
    fn only_the_longest_queue_of_all_owners_goes_to_the_disk() {
        assert_eq!(relieve(200 * PAYLOAD, true, true), (Relief { fits: true, ..Relief::default() }, 0));
        let (Relief { dropped, fits, .. }, on_disk) = relieve(50 * PAYLOAD, true, false);
        assert_eq!((dropped, fits, on_disk), (0, true, 1));
    }

    #[test]
    fn a_spill_for_lack_of_memory_stops_at_its_target_and_drops_nothing() {
        let mut replica = replica(&[3, 100]);
        let target = replica.bytes() - 10 * PAYLOAD;
        let mut all = [Occupant { replica: &mut replica, may_cut: true, has_grown: true }];
        let disk: Arc<dyn QueueStore> = Arc::new(Sink);
        let spilled = spill_longest(&mut all, target, &disk);
        assert!((10..=11).contains(&spilled), "{spilled} messages have gone to the disk");
        assert_eq!(spill_longest(&mut all, target, &disk), 0);

        spill_longest(&mut all, 0, &disk);
        assert_eq!(replica.cut_sessions().count(), 0);
        assert!(replica.queue_sizes().all(|queue| 0 < queue.disk));
    }

    #[test]
    fn longest_queue_is_cut_without_a_disk_or_without_memory_for_its_stubs() {
        for (bytes_max, has_disk) in [(50 * PAYLOAD, false), (4_000, true)] {
            let (Relief { dropped, cut, fits, .. }, _) = relieve(bytes_max, has_disk, true);
            assert_eq!((dropped, cut, fits), (100, vec![(1, 1)], true));
        }
    }

    #[test]
    fn replica_does_not_fit_if_its_owner_cannot_be_told_or_its_sessions_alone_are_too_large() {
        assert_eq!(relieve(50 * PAYLOAD, false, false).0, Relief::default());
        assert!(!relieve(100, true, true).0.fits);
    }
}
