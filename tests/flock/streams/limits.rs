//! `max_bytes`, `max_age` and a message's own expiry, and readers that are slower than the stream.
//! `scripts/benchmarks streams --only disk` checks the size of the data directory.

use super::{
    CLIMATE, END, HALL, expect, numbers, publish, publish_padded, reader, start, start_on_disk, topics,
    wait_stream,
};
use crate::bridges::workers::{client, reconfigure};
use crate::support::inbox::Properties;
use crate::support::{PATIENCE, wait_until};

#[test]
fn the_oldest_messages_go_first_and_those_ahead_of_a_slow_reader_are_counted() {
    let flock = start_on_disk(1, "max_bytes = '1MiB'\n[mqtt]\nmax_inflight = 4");
    let node = &flock.nodes[0];
    let mut slow = reader(node, "earliest");
    publish(node, 0..1);
    expect(&mut slow, 0..1);
    publish_padded(node, 1..200, 55_000);
    client(node, "publisher").publish(END, b"", 2);
    let report = wait_stream(node, |it| it["next_position"] == 201 && it["bytes"].as_u64() <= Some(1 << 20));
    let first = report["first_position"].as_u64().expect("a number") as usize;
    assert!((180..190).contains(&first), "the stream uses its room: {report}");
    expect(&mut reader(node, "earliest"), first..200);

    let received = numbers(&slow.messages_before(END));
    assert!(
        received.is_sorted_by(|a, b| a < b) && received.ends_with(&Vec::from_iter(first..200)),
        "{received:?}"
    );
    let missed = 199 - received.len();
    assert!(100 < missed, "the reader had no copy of the backlog: {received:?}");
    let counts =
        || ["missed", "removed"].map(|it| node.metric(&format!("flockmq_stream_{it}_total")) as usize);
    wait_until("the losses are counted", PATIENCE, counts, |it| *it == [missed, first]);
    let is_warning = |line: &str| ["WARN", "climate", "missed"].iter().all(|word| line.contains(word));
    wait_until("the gap is logged", PATIENCE, || node.log(), |log| log.lines().any(is_warning));
}

#[test]
fn a_backlog_beyond_the_readers_queue_arrives_whole() {
    let flock = start(1, "[mqtt]\nmax_inflight = 2\nmax_queue = 5");
    let node = &flock.nodes[0];
    client(node, "publisher").publish_many(HALL, 500);
    let mut slow = reader(node, "earliest");
    expect(&mut reader(node, "earliest"), 0..500);
    expect(&mut slow, 0..500);
    assert_eq!(node.metric("flockmq_stream_missed_total"), 0.0);
}

#[test]
fn a_message_ends_with_its_own_expiry_or_with_max_age() {
    let flock = start(1, "");
    let node = &flock.nodes[0];
    let mut publisher = client(node, "publisher");
    publisher.publish(HALL, b"0", 1);
    publisher.publish_with(
        "sensors/brief",
        b"1",
        1,
        &Properties { message_expiry: Some(1), ..Properties::default() },
    );
    publisher.publish(END, b"2", 1);
    let stored = || reader(node, "earliest").messages_before(END);
    wait_until("the brief message has ended", PATIENCE, stored, |it| topics(it) == [HALL]);

    reconfigure(&flock, 0, &format!("{CLIMATE}max_age = '1s'"));
    wait_stream(node, |it| it["messages"] == 0 && it["next_position"] == 3);
    reconfigure(&flock, 0, CLIMATE);
    publish(node, 3..4);
    expect(&mut reader(node, "earliest"), 3..4);
}
