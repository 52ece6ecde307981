//! Snapshots round-trip for any chunk size.

use proptest::prelude::*;

use super::*;
use crate::message::{Publication, Tag};
use crate::test_clock;
use crate::topic::{TopicName, TopicRef};

/// A fixed time for all tests, so that remaining durations are exact.
fn base() -> Instant {
    static BASE: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    *BASE.get_or_init(test_clock::now)
}

prop_compose! {
    fn arbitrary_queued()(
        topic in "[a-z/]{1,20}",
        payload in prop::collection::vec(any::<u8>(), 0..300),
        published in 1u8..=2,
        qos in 1u8..=2,
        flags in any::<(bool, bool, bool)>(),
        left_ms in prop::option::of(1u64..1_000_000),
        ids in prop::collection::vec(1u32..1_000, 0..3),
        publisher in prop::option::of("[a-z]{1,9}"),
        number in prop::option::of(0u64..1 << 56),
    ) -> Queued {
        let now = base();
        let publication = Publication {
            topic: TopicRef::parse(&topic).unwrap(),
            payload: &payload,
            qos: Qos::from_u8(published).unwrap(),
            retain: flags.0,
            properties: if flags.2 { &[0x01, 0x01] } else { &[] },
            expires_at: left_ms.map(|left| now + Duration::from_millis(left)),
            publisher: publisher.as_deref(), tag: Tag::NONE };
        Queued {
            message: publication.to_message(),
            qos: Qos::from_u8(qos).unwrap(),
            retain: flags.1,
            subscription_ids: ids.into(),
            share: flags.2.then(|| Arc::new(SubscriptionFilter::parse("$share/g/a").unwrap())),
            id: number.map(|seq| MessageId { node: 7, incarnation: 3, seq }),
        }
    }
}

prop_compose! {
    fn arbitrary_snapshot()(
        user in prop::option::of("[a-z]{1,9}"),
        expiry in prop_oneof![
            Just(Expiry::AtClose),
            Just(Expiry::Never),
            (1u64..100_000).prop_map(|ms| Expiry::After(Duration::from_millis(ms))),
        ],
        ends_in in prop::option::of((0u64..100_000).prop_map(Duration::from_millis)),
        will in prop::option::of(any::<(u16, bool)>()),
        filters in prop::collection::btree_map("[a-z+]{1,3}(/[a-z]{1,3}){0,2}", any::<(u8, Option<u16>)>(), 0..9),
        unreleased in prop::collection::btree_set(1u16.., 0..9),
        last_id in any::<u16>(),
        inflight in prop::collection::vec((1u16.., prop::option::of(arbitrary_queued())), 0..9),
        queue in prop::collection::vec(arbitrary_queued(), 0..30),
        acknowledged in prop::collection::vec((0u128..3, 0u64..1_000), 0..60),
        is_widened: bool,
    ) -> Snapshot {
        let mut history = History::default();
        if is_widened {
            history.widen();
        }
        history.note_all(acknowledged.into_iter().map(|(node, seq)| MessageId { node, incarnation: 1, seq }));
        let mut outstanding = Vec::new();
        let subscriptions = filters.into_iter().filter_map(|(filter, (bits, id))| {
            let filter = SubscriptionFilter::parse(&filter).ok()?;
            let next = (bits & 16 != 0).then(|| TopicName::parse("a/b").unwrap());
            let until = (bits & 32 != 0).then_some((u64::from(bits) << 40, 7));
            outstanding.extend((bits & 64 != 0).then(|| Outstanding { filter: filter.clone(), next, until }));
            let options = crate::codec::SubscribeOptions {
                qos: Qos::from_u8(bits % 3).unwrap(),
                no_local: bits & 4 != 0,
                retain_as_published: bits & 8 != 0,
                ..Default::default()
            };
            Some(Subscription { filter, options, id: id.map(u32::from) })
        });
        let subscriptions = subscriptions.collect();
        let will = will.map(|(left, retain)| {
            let parts = super::super::will::WillParts {
                topic: &TopicName::parse("will").unwrap(),
                payload: b"gone",
                qos: Qos::AtLeastOnce,
                retain,
                properties: &[],
                message_expiry: Some(Duration::from_secs(3)),
                delay: Duration::from_secs(70_000),
                author: user.as_deref().map(Arc::from).or_else(|| (expiry != Expiry::AtClose).then(Arc::default)),
            };
            (Box::new(Will::from_parts(parts)), Duration::from_millis(u64::from(left)))
        });
        Snapshot {
            user: user.map(Arc::from),
            expiry,
            ends_in,
            will,
            subscriptions,
            outstanding,
            unreleased: unreleased.into_iter().filter_map(PacketId::new).collect(),
            last_id,
            inflight: inflight
                .into_iter()
                .map(|(id, copy)| Unacknowledged {
                    id: PacketId::new(id).unwrap(),
                    copy,
                })
                .collect(),
            queue: queue.into(),
            history,
            ..Snapshot::default()
        }
    }
}

fn show(snapshot: &Snapshot) -> String {
    let copy = |queued: &Queued| {
        let publication = queued.message.publication();
        let left = publication.expires_at.map(|at| at.saturating_duration_since(base()));
        let parts = (queued.qos, queued.retain, &queued.subscription_ids, &queued.share, queued.id);
        let message = (publication.topic, publication.payload, publication.properties, publication.publisher);
        format!("{parts:?} {message:?} {left:?} {:?}", (publication.qos, publication.retain))
    };
    let Snapshot {
        user,
        expiry,
        ends_in,
        will,
        subscriptions,
        outstanding,
        unreleased,
        last_id,
        inflight,
        queue,
        history,
        ..
    } = snapshot;
    let history = (history.is_widened(), history.acknowledged().collect::<Vec<_>>());
    let inflight: Vec<String> =
        inflight.iter().map(|it| format!("{:?} {:?}", it.id, it.copy.as_ref().map(copy))).collect();
    let queue: Vec<String> = queue.iter().map(copy).collect();
    format!(
        "{user:?} {expiry:?} {ends_in:?} {will:?} {subscriptions:?} {outstanding:?} {unreleased:?} {last_id} {inflight:#?} {queue:#?} {history:?}"
    )
}

/// The bytes in docs/internals/protocol.md, with the length prefix.
#[test]
fn the_record_of_acknowledged_messages_is_read_and_written_byte_for_byte() {
    let documented = [0, 0, 0, 0x0c, 7, 1, 1, 7, 0xac, 0x02, 2, 0, 0xd8, 0x04, 0, 1];
    let mut history = History::default();
    history.widen();
    history.note_all([300, 299].map(|seq| MessageId { node: 7, incarnation: 300, seq }));
    let written = show(&Snapshot { history: history.clone(), ..Snapshot::default() });
    let piece = Snapshot { history, ..Snapshot::default() }.give_piece(base(), 1_000).unwrap();
    assert!(piece.ends_with(&documented), "{piece:x?}");
    let mut read = Snapshot::default();
    read.take_piece(base(), &documented).unwrap();
    assert_eq!(show(&read), written);
}

proptest! {
    #[test]
    fn snapshot_round_trips_for_any_chunk_size(snapshot in arbitrary_snapshot(), size in 1usize..700) {
        let expected = show(&snapshot);
        let (mut from, mut to) = (snapshot, Snapshot::default());
        while let Some(piece) = from.give_piece(base(), size) {
            prop_assert!(piece.len() <= size);
            to.take_piece(base(), &piece).unwrap();
        }
        prop_assert!(to.is_whole());
        prop_assert_eq!(show(&to), expected);
    }

    #[test]
    fn a_session_of_a_snapshot_has_the_same_snapshot(snapshot in arbitrary_snapshot()) {
        let snapshot = Snapshot { ends_in: None, will: None, outstanding: Vec::new(), ..snapshot };
        let expected = show(&snapshot);
        let settings = Arc::new(Settings::default());
        let id = ClientId::parse("traveller", 64).unwrap();
        let session = Session::from_snapshot(id, snapshot, &settings);
        prop_assert_eq!(show(&session.snapshot()), expected);
    }

    #[test]
    fn snapshot_decoding_never_panics_on_junk(junk in prop::collection::vec(any::<u8>(), 0..300)) {
        let mut snapshot = Snapshot::default();
        let _ = snapshot.take_piece(test_clock::now(), &junk);
    }
}

#[test]
fn anchor_is_read_and_written_byte_for_byte() {
    let id = MessageId { node: 7, incarnation: 3, seq: 5 };
    for (id, bytes) in [(None, &[0, 0, 0, 2, 9, 0][..]), (Some(id), &[0, 0, 0, 5, 9, 1, 7, 3, 5][..])] {
        let mut tail = Snapshot::of_queue([]);
        tail.take_piece(base(), bytes).unwrap();
        assert_eq!(tail.anchor(), Some(Anchor(id)));
        assert_eq!(tail.give_piece(base(), 100).unwrap(), bytes);
    }
}
