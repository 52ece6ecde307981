use std::collections::BTreeSet;

use super::*;

fn black_box(messages_max: usize, bytes_max: usize) -> BlackBox {
    let black_box = BlackBox::default();
    black_box.configure(&Settings { enabled: true, messages_max, bytes_max, payload_bytes: 4 });
    black_box
}

fn summary(topic: &str) -> Summary<'_> {
    Summary { topic, publisher: Some("p"), qos: 1, retain: true, size: 7, payload: b"payload" }
}

/// Records a message and its delivery to the client `c`.
fn deliver(black_box: &BlackBox, topic: &str) -> Tag {
    let tag = black_box.record(clock::now(), Tag::NONE, Step::Accepted, &summary(topic));
    black_box.record_for_client("c", &Steps::from_iter([(tag, Step::Sent), (tag, Step::Acknowledged)]));
    tag
}

fn entries(black_box: &BlackBox, tags: &[Tag]) -> usize {
    let mut count = 0;
    black_box.read_tags(&tags.iter().copied().collect(), |_| count += 1);
    count
}

#[test]
fn every_kind_of_record_is_read_as_it_was_written() {
    let black_box = black_box(10, 1 << 20);
    let long = "t".repeat(65_535);
    let (other, tag, renamed) = (deliver(&black_box, "other"), deliver(&black_box, &long), Tag::from_bits(9));
    black_box.record_for_peer(
        clock::now(),
        7,
        &Steps::from_iter([(other, Step::Spooled), (tag, Step::Forwarded)]),
    );
    black_box.record_renaming(clock::now(), tag, renamed);
    let mut expected = [
        Event::Message { step: Step::Accepted, summary: Summary { payload: b"payl", ..summary(&long) } },
        Event::Client { client: "c", step: Step::Sent },
        Event::Client { client: "c", step: Step::Acknowledged },
        Event::Peer { peer: 7, step: Step::Forwarded },
        Event::Renamed { to: renamed },
    ]
    .into_iter();
    black_box.read_tags(&BTreeSet::from([tag]), |entry| {
        assert_eq!((entry.tag, Some(entry.event)), (tag, expected.next()));
    });
    assert_eq!((expected.next(), entries(&black_box, &[renamed])), (None, 1));
}

#[test]
fn the_ring_keeps_the_last_messages_whole_and_stays_within_its_limits() {
    let by_count = black_box(5_000, usize::MAX);
    let tags: Vec<Tag> = (0..150_000).map(|_| deliver(&by_count, "t")).collect();
    assert_eq!((entries(&by_count, &tags[145_000..]), entries(&by_count, &tags[..50_000])), (15_000, 0));

    let by_size = black_box(usize::MAX, 1 << 20);
    let tags: Vec<Tag> = (0..50_000).map(|_| deliver(&by_size, "t")).collect();
    assert_eq!(by_size.bytes(), 1 << 20);
    assert_eq!((entries(&by_size, &tags[49_000..]), entries(&by_size, &tags[..1_000])), (3_000, 0));
}

#[test]
fn pages_of_a_search_list_each_message_of_all_threads_once() {
    let black_box = black_box(usize::MAX, usize::MAX);
    let wanted: BTreeSet<Tag> = std::thread::scope(|scope| {
        let publish = || -> Vec<Tag> {
            (0..2_000).map(|_| [deliver(&black_box, "wanted"), deliver(&black_box, "other")][0]).collect()
        };
        [scope.spawn(publish), scope.spawn(publish)].into_iter().flat_map(|it| it.join().unwrap()).collect()
    });
    let (sought, mut found) = (Sought::Messages(&|it| it.topic == "wanted"), Vec::<Position>::new());
    loop {
        let page = black_box.search(&sought, found.last().copied(), 300);
        if page.is_empty() {
            break;
        }
        found.extend(page);
    }
    assert!(found.is_sorted_by(|newer, older| older < newer));
    assert_eq!((found.len(), found.iter().map(|(_, tag)| *tag).collect()), (4_000, wanted));
    assert_eq!(black_box.search(&Sought::ForClient("c"), None, 7).len(), 7);
    assert_eq!(black_box.search(&Sought::ForClient("d"), None, 7), []);
}

#[test]
fn a_follower_reads_each_new_entry_once_and_learns_of_a_gap() {
    let black_box = black_box(usize::MAX, 1 << 20);
    deliver(&black_box, "before");
    let mut follower = black_box.follow();
    let mut read_after = |messages: usize| {
        (0..messages).for_each(|_| _ = deliver(&black_box, "t"));
        let mut count = 0;
        follower.read(|_| count += 1).then_some(count)
    };
    assert_eq!(
        [0, 1, 3_000, 2, 50_000, 5].map(&mut read_after),
        [Some(0), Some(3), Some(9_000), Some(6), None, Some(15)]
    );
}

#[test]
fn a_disabled_black_box_records_only_while_it_is_followed() {
    let black_box = black_box(10, 1 << 20);
    let earlier = deliver(&black_box, "t");
    black_box.configure(&Settings { enabled: false, ..Settings::default() });
    assert_eq!((deliver(&black_box, "t"), black_box.since_us()), (Tag::NONE, None));
    let follower = black_box.follow();
    let followed = deliver(&black_box, "t");
    assert_eq!((entries(&black_box, &[earlier]), entries(&black_box, &[followed])), (0, 3));
    drop(follower);
    assert_eq!((black_box.is_on(), entries(&black_box, &[followed])), (false, 0));
}
