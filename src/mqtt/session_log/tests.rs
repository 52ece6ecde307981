//! The log from entries to a replica: exact bytes, a model of the queues, timers and damaged batches.

mod long_queues;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proptest::collection::vec;
use proptest::prelude::*;

use super::decoder::Decoder;
use super::record::Record;
use super::*;
use crate::codec::{PacketId, Qos};
use crate::log_position::LogPosition;
use crate::message::{Message, MessageId, Publication, Tag};
use crate::session::{Change, ClientId, Expiry, Queued, Snapshot};
use crate::test_clock::now;
use crate::topic::{SubscriptionFilter, TopicRef};

const PAGE: &str = include_str!("../../../docs/internals/standbys.md");
const MINUTE: Duration = Duration::from_secs(60);
const SESSIONS: u64 = 3;

fn message(payload: &[u8]) -> Arc<Message> {
    let (topic, qos) = (TopicRef::parse("a").unwrap(), Qos::ExactlyOnce);
    Publication {
        topic,
        payload,
        qos,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: Tag::NONE,
    }
    .to_message()
}

/// A copy whose id has this number.
fn copy(seq: u64) -> Queued {
    Queued {
        message: message(b"hi"),
        qos: Qos::ExactlyOnce,
        retain: false,
        subscription_ids: Box::default(),
        share: None,
        id: Some(MessageId { node: 9, incarnation: 3, seq }),
    }
}

fn packet(place: u64) -> PacketId {
    PacketId::new(place as u16).unwrap()
}

fn head(session: u64, away: Option<Away>) -> Head {
    let mut snapshot = Box::new(Snapshot::default());
    snapshot.expiry = Expiry::After(MINUTE);
    let client = ClientId::parse(&session.to_string(), 9).unwrap();
    Head { client, epoch: Stamp { time: 7, node: 9 }, clean_since: None, away, snapshot }
}

fn begun(session: u64, away: Option<Away>) -> [Entry; 2] {
    [Entry::Begun(session), Entry::Head(session, Box::new(head(session, away)))]
}

fn apply(replica: &mut Replica, now: Instant, entries: &[Entry]) {
    replica.apply(now, &encode(entries, now)).unwrap();
}

fn spooled(seq: u64, until: Instant) -> Entry {
    let place = LogPosition { incarnation: 3, seq };
    let message = message(b"hi");
    Entry::Spooled(Box::new(Spooled { peer: 8, place, seq, stamp: None, share: None, until, message }))
}

/// Other releases read these bytes, and the page shows them.
#[test]
fn records_have_these_bytes() {
    let (now, place) = (now(), LogPosition { incarnation: 3, seq: 5 });
    let changes = |change| Entry::Changes(1, vec![change]);
    let later = Later { message: message(b"hi"), author: None };
    let table = [
        (Entry::Begun(1), "02 01"),
        (Entry::Ended(1), "04 01"),
        (
            changes(Change::Kept { place: 2, copy: copy(5), id: None }),
            "01 01  00 0161 00 02 00 00 00 026869  06 02 00 01 09 03 05 02 00 00 00 00",
        ),
        (changes(Change::Moved { from: 2, to: 3 }), "01 01  09 02 03"),
        (changes(Change::Sent { place: 2, id: packet(7), is_urgent: true }), "01 01  0a 02 07"),
        (changes(Change::Released { place: 2, id: packet(7), message: None }), "01 01  0b 02 07"),
        (changes(Change::Forgotten { place: 2 }), "01 01  0c 02"),
        (changes(Change::Taken(packet(7))), "01 01  0e 07"),
        (changes(Change::Finished(packet(7))), "01 01  0f 07"),
        (Entry::Delayed(4, now + MINUTE, later), "00 0161 00 02 00 00 00 026869  10 04 e0d403 00 00"),
        (Entry::Undelayed(4), "11 04"),
        (spooled(5, now + MINUTE), "00 0161 00 02 00 00 00 026869  12 08 03 05 05 00 00 e0d403 00"),
        (Entry::Unspooled(8, place), "13 08 03 05"),
        (Entry::Taken(8, place), "14 08 03 05"),
        (Entry::FillBegun, "15"),
        (Entry::FillEnded, "16"),
    ];
    for (entry, golden) in &table {
        let bytes = encode(std::slice::from_ref(entry), now);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, golden.replace(' ', ""), "{entry:?}");
    }
    assert!(PAGE.contains(table[2].1));
}

/// Copies of every form that a replica has, from changing origins.
fn varied_copies(now: Instant) -> Vec<Queued> {
    let plain = message(b"hi");
    let of = |publication: Publication<'_>, seq| Queued { message: publication.to_message(), ..copy(seq) };
    let far = |seq| Some(MessageId { node: u128::MAX - 5, incarnation: 1 << 40, seq });
    let share = Some(Arc::new(SubscriptionFilter::parse("$share/g/a").unwrap()));
    let topic = TopicRef::parse("é/b").unwrap();
    vec![
        Queued { message: Arc::clone(&plain), ..copy(1) },
        Queued { message: Arc::clone(&plain), retain: true, ..copy(2) },
        Queued { id: far(3), qos: Qos::AtLeastOnce, retain: true, ..copy(0) },
        Queued { id: None, ..copy(0) },
        Queued { id: far(300), subscription_ids: Box::from([7_u32, 70_000]), ..copy(0) },
        Queued { share, ..copy(4) },
        of(Publication { topic, publisher: Some("p"), properties: &[1, 1], ..plain.publication() }, 5),
        of(Publication { expires_at: Some(now + MINUTE), ..plain.publication() }, 6),
        of(Publication { payload: &[7; 2_000], ..plain.publication() }, 7),
    ]
}

fn keep_all(copies: &[Queued]) -> [Entry; 1] {
    let kept = (1..).zip(copies).map(|(place, copy)| Change::Kept { place, copy: copy.clone(), id: None });
    [Entry::Changes(1, kept.collect())]
}

/// Returns whether the batch is well-formed.
fn check_against_postcard(bytes: &[u8]) -> bool {
    let (mut decoder, mut rest) = (Decoder::new(bytes), bytes);
    while let Ok((expected, behind)) = postcard::take_from_bytes::<Record<'_>>(rest) {
        assert_eq!(format!("{:?}", decoder.take().unwrap()), format!("{expected:?}"));
        assert_eq!(decoder.last(), &rest[..rest.len() - behind.len()]);
        rest = behind;
    }
    assert!(decoder.take().is_none());
    rest.is_empty()
}

#[test]
fn decoder_reads_and_refuses_the_same_records_as_postcard() {
    let delivery = |place: u64| {
        let id = packet(place);
        let kept = Change::Kept { place, copy: copy(place), id: Some(id) };
        Entry::Changes(
            place,
            vec![kept, Change::Sent { place, id, is_urgent: false }, Change::Forgotten { place }],
        )
    };
    let mut entries = Vec::from([127, 128, 16_383, 16_384, u64::MAX].map(delivery));
    entries.extend(keep_all(&varied_copies(now())[..8]));
    let bytes = encode(&entries, now());
    assert!(check_against_postcard(&bytes));
    for at in 0..bytes.len() {
        check_against_postcard(&bytes[..at]);
        for bit in [0x01, 0x02, 0x80] {
            let mut damaged = bytes.clone();
            damaged[at] ^= bit;
            check_against_postcard(&damaged);
        }
    }
}

#[test]
fn copies_of_every_form_come_back_unchanged_and_leave_no_memory() {
    let now = now();
    let copies = varied_copies(now);
    let [mut adopted, mut ended] = [(); 2].map(|()| {
        let mut replica = Replica::default();
        apply(&mut replica, now, &begun(1, None));
        apply(&mut replica, now, &keep_all(&copies));
        replica
    });
    let queue = adopted.take_session(now, now).unwrap().unwrap().snapshot.queue;
    assert_eq!(format!("{queue:?}"), format!("{copies:?}"));
    assert!(queue.iter().zip(&copies).all(|(got, sent)| got.message.has_contents_of(&sent.message)));
    apply(&mut ended, now, &[Entry::Ended(1)]);
    assert_eq!(ended.bytes(), 0);
}

#[test]
fn message_with_a_bad_text_is_refused_behind_a_good_one() {
    let record = |topic: u8, publisher: u8| [0, 1, topic, 1, 1, publisher, 1, 0, 0, 0, 0];
    for (topic, publisher, is_good) in
        [(b'b', b'q', true), (b'#', b'p', false), (0xff, b'p', false), (b'a', 0xff, false)]
    {
        let batch = [record(b'a', b'p'), record(topic, publisher)].concat();
        assert_eq!(Replica::default().apply(now(), &batch).is_ok(), is_good, "{topic} {publisher}");
    }
}

#[test]
fn message_for_many_sessions_is_sent_and_kept_once() {
    let (now, mut replica) = (now(), Replica::default());
    let shared = Queued { message: message(&[0; 100_000]), ..copy(1) };
    let kept =
        |session| Entry::Changes(session, vec![Change::Kept { place: 1, copy: shared.clone(), id: None }]);
    let entries: Vec<Entry> = (0..10).flat_map(|it| begun(it, None)).chain((0..10).map(kept)).collect();
    assert!(encode(&entries, now).len() < 110_000);
    apply(&mut replica, now, &entries);
    apply(&mut replica, now, &Vec::from_iter((1..10).map(Entry::Ended)));
    assert!((100_000..110_000).contains(&replica.bytes()), "{}", replica.bytes());
    apply(&mut replica, now, &[Entry::Ended(0)]);
    assert_eq!((replica.bytes(), replica.clients().count()), (0, 0));
}

/// A connected client's time starts at the owner's last sign of life; an offline one's goes on.
/// A merge drops one of two copies of a message. A later merge would drop the other, if it counted as acknowledged.
#[test]
fn only_a_sent_delivery_counts_as_acknowledged_when_it_ends() {
    let (now, mut replica) = (now(), Replica::default());
    let kept = |place, id| Change::Kept { place, copy: copy(place), id };
    let gone = |place| Change::Gone { place, message: None };
    apply(&mut replica, now, &begun(1, None));
    apply(
        &mut replica,
        now,
        &[Entry::Changes(1, vec![kept(1, Some(packet(1))), kept(2, None), gone(1), gone(2)])],
    );
    let snapshot = replica.take_session(now, now).unwrap().unwrap().snapshot;
    assert_eq!(Vec::from_iter(snapshot.acknowledged().map(|id| id.seq)), [1]);
}

#[test]
fn session_expiry_keeps_running_at_the_standby() {
    let (start, second) = (now(), Duration::from_secs(1));
    let away = Away { ends_at: Some(start + 30 * second), will_at: None };
    for (away, left) in [(None, 57), (Some(away), 20)] {
        let mut replica = Replica::default();
        apply(&mut replica, start, &begun(1, away));
        let session = replica.take_session(start + 10 * second, start + 7 * second).unwrap().unwrap();
        assert_eq!(session.snapshot.ends_in, Some(left * second));
    }
}

#[test]
fn replica_is_full_only_after_a_whole_fill() {
    let mut replica = Replica::default();
    for (entry, is_full) in [(Entry::FillEnded, false), (Entry::FillBegun, false), (Entry::FillEnded, true)] {
        apply(&mut replica, now(), &[entry]);
        assert_eq!(replica.is_full(), is_full);
    }
}

#[test]
fn restated_spool_entries_are_not_doubled() {
    let (now, mut replica) = (now(), Replica::default());
    let gone = Entry::Unspooled(8, LogPosition { incarnation: 3, seq: 3 });
    let [first, second, third, again] = [1, 2, 3, 2].map(|seq| spooled(seq, now + MINUTE));
    apply(&mut replica, now, &[second, third, gone, first, again]);
    let contents = replica.take_contents();
    assert_eq!(Vec::from_iter(contents.spooled.iter().map(|it| it.seq)), [1, 2]);
    assert_eq!(contents.spooled_through.seq, 3);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Queued,
    Sent,
    Released,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Keep,
    /// The oldest delivery at this stage goes on to the next one.
    Advance(Stage),
    /// The session ends, and another one takes its number.
    Renew,
    /// The fill restates the session, or supplies the messages that are still there.
    Fill,
}

/// The deliveries of one session by position, which is also each message's number.
type Deliveries = BTreeMap<u64, Stage>;

fn restated(session: u64, deliveries: &Deliveries) -> Entry {
    let (mut changes, mut places) = (Vec::new(), Vec::new());
    for (&place, stage) in deliveries {
        match stage {
            Stage::Queued => places.push(place),
            Stage::Sent => changes.push(Change::Kept { place, copy: copy(place), id: Some(packet(place)) }),
            Stage::Released => changes.push(Change::Released { place, id: packet(place), message: None }),
        }
    }
    Entry::Restated(session, Box::new(Restated { head: head(session, None), changes, places }))
}

fn supplied(session: u64, deliveries: &Deliveries) -> Entry {
    let kept = deliveries.iter().filter(|(_, stage)| **stage != Stage::Released);
    Entry::Supplied(session, kept.map(|(place, _)| (*place, copy(*place))).collect())
}

fn advance(deliveries: &mut Deliveries, from: Stage) -> Option<Change> {
    let place = *deliveries.iter().find(|(_, stage)| **stage == from)?.0;
    let (next, change) = match from {
        Stage::Queued => (Some(Stage::Sent), Change::Sent { place, id: packet(place), is_urgent: true }),
        Stage::Sent => (Some(Stage::Released), Change::Released { place, id: packet(place), message: None }),
        Stage::Released => (None, Change::Gone { place, message: None }),
    };
    deliveries.remove(&place);
    deliveries.extend(next.map(|next| (place, next)));
    Some(change)
}

/// Plays the steps and completes the fill. Returns the batches and the sessions that result.
fn play(steps: &[(u64, Step)]) -> (Vec<Vec<Entry>>, BTreeMap<u64, Deliveries>) {
    let mut sessions: BTreeMap<u64, Deliveries> = (0..SESSIONS).map(|it| (it, BTreeMap::new())).collect();
    let (mut batches, mut fill_steps) = (Vec::new(), [0; SESSIONS as usize]);
    let rest = (0..SESSIONS).flat_map(|session| [(session, Step::Fill); 2]);
    for (place, (session, step)) in (1..).zip(steps.iter().copied().chain(rest)) {
        let deliveries = sessions.entry(session).or_default();
        batches.push(match step {
            Step::Keep => {
                deliveries.insert(place, Stage::Queued);
                vec![Entry::Changes(session, vec![Change::Kept { place, copy: copy(place), id: None }])]
            }
            Step::Advance(from) => vec![Entry::Changes(session, Vec::from_iter(advance(deliveries, from)))],
            Step::Renew => {
                deliveries.clear();
                [Entry::Ended(session)].into_iter().chain(begun(session, None)).collect()
            }
            Step::Fill => {
                fill_steps[session as usize] += 1;
                match fill_steps[session as usize] {
                    1 => vec![restated(session, deliveries)],
                    2 => vec![supplied(session, deliveries)],
                    _ => Vec::new(),
                }
            }
        });
    }
    (batches, sessions)
}

fn steps() -> impl Strategy<Value = Vec<(u64, Step)>> {
    let stage = prop_oneof![Just(Stage::Queued), Just(Stage::Sent), Just(Stage::Released)];
    let step = prop_oneof![
        8 => Just(Step::Keep),
        12 => stage.prop_map(Step::Advance),
        1 => Just(Step::Renew),
        2 => Just(Step::Fill),
    ];
    vec((0..SESSIONS, step), 0..120)
}

proptest! {
    /// One replica has followed from the start, and the other one knows only what the fill brings.
    #[test]
    fn replicas_equal_the_owner_however_a_fill_and_traffic_interleave(steps in steps()) {
        let (now, (batches, sessions)) = (now(), play(&steps));
        let (mut old, mut new) = (Replica::default(), Replica::default());
        apply(&mut old, now, &[Entry::FillBegun, Entry::FillEnded]);
        apply(&mut old, now, &Vec::from_iter((0..SESSIONS).flat_map(|session| begun(session, None))));
        for replica in [&mut old, &mut new] {
            apply(replica, now, &[Entry::FillBegun]);
            batches.iter().for_each(|batch| apply(replica, now, batch));
            apply(replica, now, &[Entry::FillEnded]);
        }
        prop_assert_eq!(old.bytes(), new.bytes());
        for replica in [&mut old, &mut new] {
            for deliveries in sessions.values().rev() {
                let snapshot = replica.take_session(now, now).unwrap().unwrap().snapshot;
                let at = |wanted| deliveries.iter().filter(move |(_, it)| **it == wanted).map(|it| *it.0);
                let (sent, queued) = (at(Stage::Sent), Vec::from_iter(at(Stage::Queued)));
                prop_assert_eq!(snapshot.queue.len(), queued.len());
                let ids = Vec::from_iter(snapshot.message_ids().map(|id| id.seq));
                prop_assert_eq!(ids, Vec::from_iter(sent.chain(queued)));
            }
            prop_assert!(replica.take_session(now, now).is_none());
        }
    }

    #[test]
    fn damaged_batch_is_refused_or_gives_sessions_without_a_panic(
        steps in steps(),
        changes in vec(any::<(usize, u8)>(), 1..6),
    ) {
        let (now, mut replica) = (now(), Replica::default());
        let mut bytes = encode(&Vec::from_iter(play(&steps).0.into_iter().flatten()), now);
        let len = bytes.len();
        changes.into_iter().for_each(|(at, byte)| bytes[at % len] = byte);
        if replica.apply(now, &bytes).is_ok() {
            let sessions = replica.sessions();
            prop_assert_eq!(std::iter::from_fn(|| replica.take_session(now, now)).count(), sessions);
        }
    }
}

#[test]
fn will_without_a_session_stays_until_its_number_has_ended() {
    let (now, mut replica) = (now(), Replica::default());
    let will = |number| Entry::Will(number, Box::new(head(number, None)));
    replica.apply(now, &encode(&[will(1)], now)).unwrap();
    let bytes_of_one = replica.bytes();

    // A fill repeats the first.
    replica.apply(now, &encode(&[will(2), will(1), Entry::Ended(2)], now)).unwrap();
    assert_eq!((replica.bytes(), replica.sessions()), (bytes_of_one, 0));
    let wills: Vec<WillCopy> = replica.take_wills().collect();
    let [WillCopy { client, epoch, bytes }] = &wills[..] else { panic!("{wills:?}") };
    let expected = head(1, None);
    assert_eq!((client, *epoch), (&expected.client, expected.epoch));
    assert_eq!(**bytes, *expected.encode_snapshot(now));
}
