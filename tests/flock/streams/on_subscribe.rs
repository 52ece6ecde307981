//! `on_subscribe`: unchanged clients get the stored messages that a new subscription matches.

use std::thread;

use super::{END, HALL, expect, from_owner, numbers, publish, start, topics, wait_stream};
use crate::bridges::workers::{client, command};
use crate::support::mqtt::{Client, Options, Version};

const ON: &str = "on_subscribe = true\n";

#[test]
fn an_ordinary_subscription_gets_no_stored_message_by_default() {
    let flock = start(1, "");
    publish(&flock.nodes[0], 0..3);
    let mut subscriber = client(&flock.nodes[0], "subscriber");
    subscriber.subscribe("sensors/#", 2);
    publish(&flock.nodes[0], 3..5);
    expect(&mut subscriber, 3..5);
}

#[test]
fn a_new_subscription_gets_the_past_once_and_a_resumed_one_does_not() {
    let flock = start(2, ON);
    let [owner, other] = from_owner(&flock).map(|it| &flock.nodes[it]);
    client(other, "stranger").publish("sensors/cellar", b"999", 1);
    publish(other, 0..20);
    let options = Options::new(Version::V311, "subscriber").persistent();
    let mut subscriber = Client::connect(other.mqtt(), &options);
    thread::scope(|scope| {
        scope.spawn(|| publish(other, 20..60));
        subscriber.subscribe(HALL, 2);
        expect(&mut subscriber, 0..60);
    });
    let mut subscriber = subscriber.move_to(owner.mqtt(), &options);
    subscriber.subscribe(HALL, 2);
    publish(other, 60..65);
    expect(&mut subscriber, 60..65);
}

#[test]
fn a_retained_message_comes_once_whether_or_not_the_stream_has_it() {
    let flock = start(1, ON);
    let node = &flock.nodes[0];
    let mut publisher = client(node, "publisher");
    publisher.retain("sensors/old", b"0");
    wait_stream(node, |it| it["messages"] == 1);
    command(node, &["streams", "purge", "climate"]);
    publisher.retain("lights/hall", b"1");
    publisher.publish(HALL, b"2", 1);
    publisher.retain(HALL, b"3");
    let mut subscriber = client(node, "subscriber");
    subscriber.subscribe("#", 1);
    let mut past = numbers(&[(); 4].map(|()| subscriber.expect_message()));
    assert!(past.iter().filter(|it| 2 <= **it).is_sorted(), "the newest value comes last: {past:?}");
    past.sort_unstable();
    assert_eq!(past, [0, 1, 2, 3]);
    publisher.publish("lights/hall", b"4", 1);
    publisher.publish(END, b"", 1);
    assert_eq!(topics(&subscriber.messages_before(END)), ["lights/hall"]);
}
