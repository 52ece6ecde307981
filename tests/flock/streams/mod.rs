//! Streams: a subscriber that comes late gets what it missed.

mod differences;
mod faults;
mod limits;
mod on_subscribe;
mod operations;
mod reading;
mod rights;

use std::ops::Range;

use serde_json::Value;

use crate::bridges::workers::{client, json};
use crate::support::flock::Flock;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, wait_until};

/// The stream of all these tests. Further keys may follow.
const CLIMATE: &str = "[[stream]]\nname = 'climate'\nsource = 'sensors/#'\n";
const WHOLE: &str = "$stream/climate";
const HALL: &str = "sensors/hall";
/// The topic of a last message, which shows that nothing else is on its way.
const END: &str = "sensors/end";

/// Starts nodes in memory, with the stream and these further lines. One node stands alone.
fn start(nodes: usize, lines: &str) -> Flock {
    start_with(nodes, |_, spec| spec.auth_lines.push_str(lines))
}

fn start_on_disk(nodes: usize, lines: &str) -> Flock {
    start_with(nodes, |_, spec| {
        spec.in_memory = false;
        spec.auth_lines.push_str(lines);
    })
}

fn start_with(nodes: usize, adapt: impl Fn(usize, &mut Spec)) -> Flock {
    let flock = Flock::start_with(nodes, |number, spec| {
        // A busy machine must not make a node look dead.
        spec.cluster_lines.push_str("dead_after = '30s'\n");
        (spec.in_cluster, spec.auth_lines) = (1 < nodes, CLIMATE.to_owned());
        spec.in_memory = true;
        adapt(number, spec);
    });
    wait_stream(&flock.nodes[0], |_| true);
    flock
}

/// Waits until the stream is readable and its report passes the test.
#[track_caller]
fn wait_stream(asked: &Node, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let look = || json(asked, "/api/v1/streams/climate")["streams"][0].clone();
    wait_until("the stream is as expected", PATIENCE, look, |it| it["ready"] == true && is_wanted(it))
}

/// The indexes of the nodes, beginning with the one that has the stream.
fn from_owner<const NODES: usize>(flock: &Flock) -> [usize; NODES] {
    let report = wait_stream(&flock.nodes[0], |_| true);
    let owner = flock.nodes.iter().position(|node| report["node"] == node.spec.name).expect("a node");
    std::array::from_fn(|step| (owner + step) % NODES)
}

/// Publishes the numbers to [`HALL`] at QoS 2.
fn publish(node: &Node, numbers: Range<usize>) {
    publish_padded(node, numbers, 0);
}

fn publish_padded(node: &Node, numbers: Range<usize>, bytes: usize) {
    let mut publisher = client(node, "publisher");
    numbers.for_each(|number| publisher.publish(HALL, format!("{number:<bytes$}").as_bytes(), 2));
    publisher.disconnect();
}

/// Connects a client that reads the whole stream from this offset.
#[track_caller]
fn reader(node: &Node, offset: &str) -> Client {
    let mut reader = client(node, "");
    subscribe_from(&mut reader, WHOLE, 2, offset);
    reader
}

#[track_caller]
fn subscribe_from(reader: &mut Client, filter: &str, qos: u8, offset: &str) {
    let answer = reader.subscribe_with(filter, qos, &[("stream-offset", offset)]);
    assert_eq!(
        answer.body.last(),
        Some(&qos),
        "{filter} {offset}: {}",
        String::from_utf8_lossy(&answer.body)
    );
}

fn persistent() -> Options {
    Options::new(Version::V5, "reader").persistent()
}

/// Reads the next messages, which must be these numbers.
#[track_caller]
fn expect(reader: &mut Client, wanted: Range<usize>) -> Vec<Message> {
    let messages: Vec<Message> = wanted.clone().map_while(|_| reader.message(PATIENCE)).collect();
    assert_eq!(numbers(&messages), Vec::from_iter(wanted));
    messages
}

fn numbers(messages: &[Message]) -> Vec<usize> {
    messages.iter().map(number).collect()
}

fn number(message: &Message) -> usize {
    String::from_utf8_lossy(&message.payload).trim().parse().expect("the payload is a number")
}

fn topics(messages: &[Message]) -> Vec<&str> {
    messages.iter().map(|message| message.topic.as_str()).collect()
}

/// The position and the time that the stream has given a message.
fn stamp(message: &Message) -> [u64; 2] {
    ["stream-position", "stream-time"].map(|name| {
        let (_, value) = message.properties.user.iter().find(|(key, _)| key == name).expect(name);
        value.parse().expect("a number")
    })
}

fn stamps(messages: &[Message]) -> Vec<[u64; 2]> {
    messages.iter().map(stamp).collect()
}
