//! Tests of the spool alone, and of sender and receiver under faults.

use std::time::Duration;

use flockmq_mqtt::message::{Publication, Qos, Step, Tag};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::net::clock;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);
const LIVE: Option<Claim> = Some(Claim::Rest);
const OFFLINE: Option<Claim> = None;

pub(in crate::forwarding) fn message(now: Instant, number: u64, expiry: Option<Duration>) -> SpooledMessage {
    let publication = Publication {
        topic: TopicRef::parse("a").unwrap(),
        payload: b"",
        qos: Qos::AtLeastOnce,
        retain: false,
        properties: &[],
        expires_at: expiry.map(|expiry| now + expiry),
        publisher: None,
        tag: Tag::NONE,
    };
    let position = LogPosition { incarnation: 1, seq: number };
    SpooledMessage {
        position,
        seq: number,
        purpose: Purpose::Deliver,
        until: now + HOUR,
        message: publication.to_message(),
    }
}

fn filled(now: Instant, numbers: std::ops::RangeInclusive<u64>) -> Spool {
    let mut spool = Spool::new(1, usize::MAX);
    numbers.for_each(|number| spool.append(now, 1, message(now, number, None), LIVE).unwrap());
    spool
}

/// Sends everything that is to be sent: numbers, and those of the messages before them.
fn sent(spool: &mut Spool, now: Instant) -> Vec<(u64, u64)> {
    let mut sent = Vec::new();
    while let Some(Next { message, before, .. }) = spool.next(now) {
        sent.push((message.position.seq, before.seq));
        spool.on_sent();
    }
    sent
}

fn position(number: u64) -> LogPosition {
    LogPosition { incarnation: 1, seq: number }
}

#[test]
fn spool_resumes_at_the_peers_position_on_each_connection() {
    let now = clock::now();
    let mut spool = filled(now, 1..=4);
    assert_eq!(sent(&mut spool, now), [], "nobody has said where to begin");
    spool.open(LogPosition::default());
    assert_eq!(sent(&mut spool, now), [(1, 0), (2, 1), (3, 2), (4, 3)]);
    spool.on_kept(position(2));
    assert_eq!((spool.size().0, spool.gone_through()), (2, 2));
    spool.close();
    assert!(spool.next(now).is_none());
    spool.open(position(3));
    assert_eq!(sent(&mut spool, now), [(4, 3)], "3 is there, though it is not kept yet");
    spool.open(position(2));
    assert_eq!(sent(&mut spool, now), [(3, 0), (4, 3)], "the peer lost 3 with its life");
    spool.on_kept(position(4));
    assert_eq!((spool.size(), spool.gone_through()), ((0, 0), 4));
}

#[test]
fn watermark_does_not_remove_unsent_messages() {
    let now = clock::now();
    let mut spool = filled(now, 1..=2);
    spool.open(LogPosition::default());
    spool.on_kept(position(2));
    assert_eq!(spool.size().0, 2);
}

#[test]
fn spool_drops_and_counts_messages_by_age_and_message_expiry() {
    let now = clock::now();
    let mut spool = Spool::new(1, usize::MAX);
    let second = Duration::from_secs(1);
    for (number, expiry) in [(1, None), (2, Some(second)), (3, None)] {
        spool.append(now, 1, message(now, number, expiry), OFFLINE).unwrap();
    }
    assert_eq!(spool.store(now).count(), 3);
    spool.open(LogPosition::default());
    assert!(spool.next(now).is_some_and(|next| next.is_late));
    assert_eq!(sent(&mut spool, now + second), [(1, 0), (3, 1)]);
    assert_eq!(
        spool.take_gone(),
        Gone { expired: 1, too_old: 0, too_large: 0, unreadable: 0, stored: vec![position(2)] }
    );
    spool.sweep(now + second);
    assert_eq!(spool.take_gone(), Gone::default());
    spool.sweep(now + HOUR);
    assert_eq!(
        spool.take_gone(),
        Gone { expired: 0, too_old: 2, too_large: 0, unreadable: 0, stored: vec![position(1), position(3)] }
    );
    assert_eq!((spool.size(), spool.unsent(), spool.has_stored()), ((0, 0), 0, false));
}

#[test]
fn only_messages_spooled_for_an_offline_or_restarted_peer_are_late() {
    let now = clock::now();
    let late = |spool: &mut Spool| {
        spool.open(LogPosition::default());
        let mut late = Vec::new();
        while let Some(next) = spool.next(now) {
            late.push(next.is_late);
            spool.on_sent();
        }
        late
    };
    let mut spool = filled(now, 1..=1);
    spool.append(now, 1, message(now, 2, None), OFFLINE).unwrap();
    spool.append(now, 1, message(now, 3, None), LIVE).unwrap();
    assert_eq!(late(&mut spool), [false, true, false]);
    spool.on_restarted();
    assert_eq!(late(&mut spool), [true; 3]);
}

#[test]
fn shared_subscription_messages_are_redispatched_while_the_peer_is_offline() {
    let now = clock::now();
    let [one, other] =
        ["$share/g/a", "$share/h/a"].map(|text| Arc::new(SubscriptionFilter::parse(text).unwrap()));
    let of_group = |number, share: &Arc<SubscriptionFilter>, qos| {
        let kept = message(now, number, None);
        let message = Publication { qos, ..kept.message.publication() }.to_message();
        SpooledMessage { purpose: Purpose::Share(Arc::clone(share)), message, ..kept }
    };
    let mut spool = Spool::new(1, usize::MAX);
    let (once, again) = (Qos::ExactlyOnce, Qos::AtLeastOnce);
    for (number, share, qos) in [(1, &one, once), (2, &one, again), (3, &other, again)] {
        spool.append(now, 1, of_group(number, share, qos), OFFLINE).unwrap();
    }
    spool.append(now, 1, message(now, 4, None), OFFLINE).unwrap();
    spool.open(LogPosition::default());
    sent(&mut spool, now);
    let numbers = |taken: Vec<SpooledMessage>| taken.iter().map(|it| it.position.seq).collect::<Vec<_>>();
    assert_eq!(numbers(spool.reserve_shared(&one, 9)), [0; 0], "the peer is there");
    spool.on_lost();
    spool.append(now, 1, of_group(5, &one, once), OFFLINE).unwrap();
    spool.append(now, 1, of_group(6, &one, once), OFFLINE).unwrap();
    assert_eq!(
        numbers(spool.reserve_shared(&one, 2)),
        [2, 5],
        "the peer may have the first, which comes once"
    );
    spool.open(LogPosition::default());
    assert_eq!(sent(&mut spool, now), [(1, 0)], "the next one may be somebody else's by now");
    assert_eq!(spool.end_reservation(Some(position(2))), 1);
    assert_eq!(sent(&mut spool, now), [(3, 1), (4, 3), (5, 4), (6, 5)]);
    spool.on_lost();
    assert_eq!(spool.shared(), [Arc::clone(&other)]);
    assert_eq!(
        (numbers(spool.reserve_shared(&other, 9)), spool.end_reservation(Some(position(3)))),
        (vec![3], 1)
    );
    assert_eq!((spool.size().0, spool.has_shared()), (4, false));
}

/// A spool whose messages 2, 3 and 5 are for a group. The peer was sent the first four, and its link is lost.
fn with_group(now: Instant) -> (Spool, Arc<SubscriptionFilter>) {
    let share = Arc::new(SubscriptionFilter::parse("$share/g/a").unwrap());
    let mut spool = Spool::new(1, usize::MAX);
    spool.open(LogPosition::NONE);
    for number in 1..=5 {
        sent(&mut spool, now);
        let purpose = if number % 3 == 1 { Purpose::Deliver } else { Purpose::Share(Arc::clone(&share)) };
        spool.append(now, number, SpooledMessage { purpose, ..message(now, number, None) }, LIVE).unwrap();
    }
    spool.on_lost();
    (spool, share)
}

#[test]
fn new_incarnation_gets_the_group_messages_of_the_old_one_only_if_there_is_no_adopter() {
    let now = clock::now();
    for (has_adopter, rest) in [(true, &[(4, 1), (5, 4)][..]), (false, &[(2, 1), (3, 2), (4, 3), (5, 4)])] {
        let (mut spool, _) = with_group(now);
        assert!(spool.doubt_sent());
        assert_eq!(spool.doubted(usize::MAX).map(|it| it.seq).collect::<Vec<_>>(), [2, 3]);
        spool.open(LogPosition::NONE);
        assert_eq!(sent(&mut spool, now), [(1, 0)]);
        match has_adopter {
            true => spool.on_doubted_stored(position(3)),
            false => spool.end_doubt(),
        }
        assert_eq!(sent(&mut spool, now), rest);
    }
}

#[test]
fn group_message_goes_to_the_adopter_or_to_another_node_but_not_to_both() {
    let (mut spool, share) = with_group(clock::now());
    let numbers = |taken: Vec<SpooledMessage>| taken.iter().map(|it| it.seq).collect::<Vec<_>>();
    assert_eq!(numbers(spool.reserve_shared(&share, 1)), [2]);
    assert_eq!(numbers(spool.offer_to_adopter(usize::MAX, |_| false)), [1]);
    spool.end_reservation(Some(position(2)));
    assert_eq!(numbers(spool.offer_to_adopter(usize::MAX, |it| it.seq == 5)), [1, 3, 4]);
    assert_eq!(numbers(spool.reserve_shared(&share, 9)), [5]);
    spool.end_reservation(Some(position(5)));
    spool.on_adopter_stored(position(4));
    assert!(spool.is_empty() && !spool.has_shared());
}

#[test]
fn only_overdue_spooled_messages_are_persisted_and_only_once() {
    let now = clock::now();
    let later = now + Duration::from_millis(500);
    let mut spool = filled(now, 1..=2);
    spool.append(later, 1, message(now, 3, None), LIVE).unwrap();
    let stored = |spool: &mut Spool, at| spool.store(at).map(|it| it.position.seq).collect::<Vec<_>>();
    assert_eq!(stored(&mut spool, now), [1, 2]);
    assert_eq!((stored(&mut spool, now), spool.stored_through()), (vec![], 2));
    assert_eq!((stored(&mut spool, later), spool.stored_through()), (vec![3], 3));
}

#[test]
fn spool_is_limited_in_bytes() {
    let now = clock::now();
    let cost = message(now, 1, None).cost();
    let mut spool = Spool::new(1, 2 * cost);
    assert!(!spool.is_full_for(1));
    spool.append(now, 1, message(now, 1, None), LIVE).unwrap();
    spool.append(now, 1, message(now, 2, None), LIVE).unwrap();
    assert_eq!(spool.append(now, 1, message(now, 3, None), LIVE), Err(Full));
    assert!(spool.is_full_for(1));
    assert_eq!((spool.size(), spool.clear(Step::PeerDown), spool.size()), ((2, 2 * cost), 2, (0, 0)));
    spool.append(now, 1, message(now, 4, None), Some(Claim::Promised)).unwrap();
    spool.append(now, 1, message(now, 5, None), LIVE).unwrap();
    spool.append(now, 1, message(now, 6, None), Some(Claim::Promised)).unwrap();
    assert_eq!(spool.size(), (3, 3 * cost), "it was promised");
    assert_eq!(
        Spool::new(1, 0).append(now, 1, message(now, 1, None), LIVE),
        Err(Full),
        "nothing is kept at all"
    );
}

/// The spool's size does not limit the size of a message.
#[test]
fn spool_accepts_any_message_size_while_at_most_half_full() {
    let now = clock::now();
    let cost = message(now, 1, None).cost();
    for (bytes_max, taken) in [(cost / 2, 1), (2 * cost - 1, 1), (2 * cost, 2), (3 * cost, 3)] {
        let mut spool = Spool::new(1, bytes_max);
        let fits =
            (1..10).take_while(|number| spool.append(now, 1, message(now, *number, None), LIVE).is_ok());
        assert_eq!(fits.count(), taken, "{bytes_max} bytes, and each message has {cost}");
    }
}

/// A receiver with its in-memory and persisted state.
#[derive(Default)]
struct Receiver {
    progress: Progress,
    taken: Vec<u64>,
    /// The state that survives a restart.
    disk: (Progress, Vec<u64>),
}

/// Each message is accepted once and in order, despite restarts of either end and lost frames.
#[test]
fn spool_delivers_exactly_once_across_restarts_of_either_end() {
    for seed in 0..300 {
        let (mut random, now) = (StdRng::seed_from_u64(seed), clock::now());
        let (mut incarnation, mut number, mut published) = (1, 0, 0);
        let mut spool = Spool::new(incarnation, usize::MAX);
        let mut disk: Vec<SpooledMessage> = Vec::new();
        let mut receiver = Receiver::default();
        let mut link: VecDeque<(LogPosition, LogPosition, u64)> = VecDeque::new();
        for step in 0..600 {
            let is_calm = 500 < step;
            match random.random_range(0..if is_calm { 60 } else { 100 }) {
                0..20 if !is_calm => {
                    (number, published) = (number + 1, published + 1);
                    let position = LogPosition { incarnation, seq: number };
                    let spooled = SpooledMessage { position, ..message(now, published, None) };
                    spool.append(now, 1, spooled, LIVE).unwrap();
                    // The publisher is acknowledged once the message is on a disk, here the sender's.
                    disk.extend(spool.store(now).cloned());
                }
                0..40 => {
                    if let Some(Next { message, before, .. }) = spool.next(now) {
                        link.push_back((message.position, before, message.seq));
                        spool.on_sent();
                    }
                }
                40..50 => {
                    if let Some((position, before, seq)) = link.pop_front()
                        && receiver.progress.take(position, before)
                    {
                        receiver.taken.push(seq);
                    }
                }
                50..55 => {
                    receiver.disk = (receiver.progress, receiver.taken.clone());
                    spool.on_kept(receiver.disk.0.taken());
                    spool.take_gone().stored.iter().for_each(|gone| disk.retain(|it| it.position != *gone));
                }
                // A new connection. Some of what was under way is sent again, as the link does.
                55..85 => {
                    let lost = random.random_range(0..=link.len());
                    link.drain(..lost);
                    spool.open(receiver.progress.taken());
                }
                85..92 => {
                    (receiver.progress, receiver.taken) = receiver.disk.clone();
                    spool.on_lost();
                }
                _ => {
                    (incarnation, number) = (incarnation + 1, 0);
                    spool = Spool::new(incarnation, usize::MAX);
                    disk.iter().for_each(|spooled| spool.recover(now, 1, spooled.clone()));
                    link.clear();
                }
            }
        }
        link.clear();
        spool.open(receiver.progress.taken());
        while let Some(Next { message, before, .. }) = spool.next(now) {
            assert!(receiver.progress.take(message.position, before), "seed {seed}: {message:?}");
            receiver.taken.push(message.seq);
            spool.on_sent();
        }
        assert_eq!(receiver.taken, (1..=published).collect::<Vec<_>>(), "seed {seed}");
    }
}

/// Appends, reads and acknowledgements in any order, with a disk that loses one message.
#[test]
fn overflow_keeps_the_order_and_the_memory_limit() {
    const UNREADABLE: u64 = 150;
    let now = clock::now();
    let cost = message(now, 1, None).cost();
    for seed in 0..50 {
        let (mut rng, mut spool) = (StdRng::seed_from_u64(seed), Spool::new(1, 20 * cost));
        let (mut disk, mut reading, mut arrived, mut last) = (BTreeMap::new(), None, Vec::new(), 0);
        let (mut unreadable, mut has_overflowed) = (0, false);
        spool.excess = Excess::ToDisk;
        spool.open(LogPosition::default());
        while last < 300 || !spool.is_empty() {
            match rng.random_range(0..40) {
                0 => {
                    arrived.extend(sent(&mut spool, now).into_iter().map(|(number, _)| number));
                    spool.on_kept(position(arrived.last().copied().unwrap_or(0)));
                }
                1..4 => reading = reading.or_else(|| spool.begin_read()),
                4..8 => {
                    let Some(positions) = reading.take() else { continue };
                    let readable = positions.iter().filter(|it| it.seq != UNREADABLE);
                    spool.on_read(positions[0], readable.map(|it| disk.get(it).cloned().unwrap()).collect());
                }
                _ if last < 300 => {
                    last += 1;
                    let before = spool.bytes;
                    spool.append(now, last, message(now, last, None), LIVE).unwrap();
                    assert!(spool.bytes <= before.max(20 * cost));
                    let overflowed = spool.take_overflowed();
                    has_overflowed |= !overflowed.is_empty();
                    disk.extend(spool.store(now).chain(&overflowed).map(|it| (it.position, it.clone())));
                }
                _ => {}
            }
            let gone = spool.take_gone();
            unreadable += gone.unreadable;
            gone.stored.iter().for_each(|position| assert!(disk.remove(position).is_some()));
        }
        let expected: Vec<u64> =
            (1..=300).filter(|number| unreadable == 0 || *number != UNREADABLE).collect();
        assert_eq!((arrived, disk.len(), has_overflowed), (expected, 0, true), "seed {seed}");
    }
}

#[test]
fn busy_spool_stops_writing_through_when_the_peer_has_caught_up() {
    let (due, now) = (clock::now(), clock::now() + Duration::from_secs(1));
    let mut spool = filled(due, 1..=1);
    spool.append(now, 2, message(now, 2, None), LIVE).unwrap();
    assert!(!spool.writes_through(|| due), "nothing has timed out");
    assert_eq!(spool.store(now).count(), 2);
    assert!(spool.writes_through(|| due));
    spool.open(position(2));
    spool.on_kept(position(1));
    assert!(spool.has_stored() && !spool.writes_through(|| due));
}

#[test]
fn sweep_frees_the_memory_of_a_drained_backlog() {
    let now = clock::now();
    let mut spool = filled(now, 1..=100_000);
    spool.open(LogPosition::NONE);
    assert_eq!(sent(&mut spool, now).len(), 100_000);
    spool.on_kept(position(99_998));
    spool.sweep(now);
    assert!(spool.entries.capacity() <= CAPACITY_KEPT, "{}", spool.entries.capacity());
    spool.open(position(99_998));
    assert_eq!(sent(&mut spool, now), [(99_999, 0), (100_000, 99_999)]);
}
