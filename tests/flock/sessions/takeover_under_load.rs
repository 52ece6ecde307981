//! Many clients reconnect to different nodes under a continuous stream of messages.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;

use crate::support::PATIENCE;
use crate::support::chance::Chance;
use crate::support::driver::Driver;
use crate::support::flock::Flock;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};

const NODES: usize = 3;

/// Nodes with long timeouts. On a busy machine a takeover reply can be slow, and a timeout would give the
/// client a new session.
fn patient_nodes() -> Flock {
    Flock::start_with(NODES, |_, spec| {
        spec.cluster_lines.push_str("dead_after = \"60s\"\nsession_timeout = \"60s\"\n");
        spec.listener_lines.push_str("connect_timeout = \"60s\"\n");
    })
}

/// The QoS of a numbered message: 1 for even numbers, 2 for odd ones.
fn qos(number: usize) -> u8 {
    1 + (number % 2) as u8
}

/// Asserts that every message arrived, QoS 2 exactly once, and in order per topic apart from duplicates.
#[track_caller]
fn check_received(who: &str, received: &[Message], topics: impl IntoIterator<Item = (String, usize)>) {
    let mut total = 0;
    for (topic, count) in topics {
        let mut seen = BTreeSet::new();
        let mut first = Vec::new();
        for message in received.iter().filter(|message| message.topic == topic) {
            let number: usize = String::from_utf8_lossy(&message.payload).parse().expect("a number");
            total += 1;
            if seen.insert(number) {
                first.push(number);
            } else {
                assert_eq!(message.qos, 1, "{who} got {number} of {topic} again");
            }
        }
        assert_eq!(first, (0..count).collect::<Vec<_>>(), "{who}: {topic}");
    }
    assert_eq!(total, received.len(), "{who} got nothing else");
}

/// Number of distinct messages.
fn distinct(messages: &[Message]) -> usize {
    messages.iter().map(|it| (&it.topic, &it.payload)).collect::<BTreeSet<_>>().len()
}

/// A client, and what it has received.
struct Hopper {
    options: Options,
    client: Client,
    group: usize,
    received: Vec<Message>,
}

impl Hopper {
    fn start(flock: &Flock, number: usize, group: usize) -> Self {
        let options = Options::new(Version::V5, &format!("hopper {number}")).persistent();
        let mut client = Client::connect(flock.nodes[number % NODES].mqtt(), &options);
        assert!(!client.session_present);
        client.subscribe(&format!("hop/{group}/+"), 2);
        Self { options, client, group, received: Vec::new() }
    }

    fn read(&mut self, messages: usize) {
        let limit = Duration::from_millis(1);
        let came = std::iter::from_fn(|| self.client.message(limit)).take(messages);
        self.received.extend(came);
    }

    fn hop(self, flock: &Flock, to: usize) -> Self {
        let client = self.client.move_to(flock.nodes[to].mqtt(), &self.options);
        assert!(client.session_present, "{} has its session at node{}", self.options.client_id, to + 1);
        Self { client, ..self }
    }
}

/// Three publishers, each at a node, and a thousand persistent clients in groups that hop from node to node: every
/// message of QoS 1 at least once, every one of QoS 2 exactly once, in order, and each CONNACK says that there is a
/// session.
#[test]
fn takeovers_of_a_thousand_clients_deliver_every_message_in_order() {
    const WORKERS: usize = 8;
    const HOPPERS: usize = 1_000 / WORKERS;
    const GROUPS: usize = 100;
    const HOPS: usize = 3;
    let flock = patient_nodes();
    let hops = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    let (hops, is_over, flock) = (&hops, &is_over, &flock);
    let (hoppers, counts) = thread::scope(|scope| {
        let starting: Vec<_> = (0..WORKERS)
            .map(|worker| {
                scope.spawn(move || {
                    let numbers = (0..HOPPERS).map(|n| worker * HOPPERS + n);
                    numbers.map(|number| Hopper::start(flock, number, number % GROUPS)).collect::<Vec<_>>()
                })
            })
            .collect();
        let started: Vec<Vec<Hopper>> =
            starting.into_iter().map(|it| it.join().expect("they start")).collect();
        let publishing: Vec<_> = (0..NODES)
            .map(|node| {
                scope.spawn(move || {
                    let options = Options::new(Version::V5, &format!("publisher {node}"));
                    let mut publisher = Client::connect(flock.nodes[node].mqtt(), &options);
                    let mut counts = vec![0; GROUPS];
                    // Pace the publisher by the hop count, so that messages keep coming until the last hop.
                    for turn in 0.. {
                        while hops.load(Ordering::Relaxed) + 20 < 2 * turn && !is_over.load(Ordering::Relaxed)
                        {
                            thread::sleep(Duration::from_millis(1));
                        }
                        if is_over.load(Ordering::Relaxed) {
                            break;
                        }
                        let group = turn * 7 % GROUPS;
                        let number: usize = counts[group];
                        let topic = format!("hop/{group}/{node}");
                        publisher.publish(&topic, number.to_string().as_bytes(), qos(number));
                        counts[group] += 1;
                    }
                    counts
                })
            })
            .collect();
        let hopping: Vec<_> = started
            .into_iter()
            .enumerate()
            .map(|(worker, mut own)| {
                scope.spawn(move || {
                    let mut chance = Chance::new(worker as u64);
                    for _ in 0..HOPS {
                        let mut moved = Vec::new();
                        for mut hopper in own {
                            hopper.read(chance.below(4));
                            moved.push(hopper.hop(flock, chance.below(NODES)));
                            hops.fetch_add(1, Ordering::Relaxed);
                        }
                        own = moved;
                    }
                    own
                })
            })
            .collect();
        let hopped: Vec<_> = hopping.into_iter().map(|it| it.join()).collect();
        // Set even if a worker failed; otherwise the publishers would never stop.
        is_over.store(true, Ordering::Relaxed);
        let hoppers: Vec<Hopper> = hopped.into_iter().flat_map(|it| it.expect("they hop")).collect();
        let counts: Vec<Vec<usize>> =
            publishing.into_iter().map(|it| it.join().expect("it publishes")).collect();
        (hoppers, counts)
    });
    assert!(
        GROUPS < counts.iter().map(|of| of.iter().sum::<usize>()).min().unwrap_or_default(),
        "{counts:?}"
    );
    for mut hopper in hoppers {
        let topics =
            || (0..NODES).map(|node| (format!("hop/{}/{node}", hopper.group), counts[node][hopper.group]));
        let expected: usize = topics().map(|(_, count)| count).sum();
        let topics: Vec<(String, usize)> = topics().collect();
        while distinct(&hopper.received) < expected {
            let Some(message) = hopper.client.message(PATIENCE) else { break };
            hopper.received.push(message);
        }
        hopper.client.ping();
        hopper.read(usize::MAX);
        check_received(&hopper.options.client_id, &hopper.received, topics);
    }
    let dropped: f64 = flock.nodes.iter().map(|node| node.metric("flockmq_messages_dropped_total")).sum();
    assert_eq!(dropped, 0.0);
}

/// A smaller version of the previous test with a real client library, which keeps its own session state.
#[test]
fn takeovers_of_paho_clients_deliver_every_message_in_order() {
    const CLIENTS: usize = 5;
    const HOPS: usize = 6;
    let flock = patient_nodes();
    let mut paho = Driver::paho();
    let mut chance = Chance::new(5);
    let run = |paho: &mut Driver, job: serde_json::Value| {
        let answer = paho.answer(job.clone());
        assert!(answer["error"].is_null(), "{job}: {answer}");
        answer
    };
    let names: Vec<String> = (0..CLIENTS).map(|n| format!("paho {n}")).collect();
    for name in &names {
        run(&mut paho, connect(&flock, name, 0));
        run(&mut paho, json!({ "do": "subscribe", "client": name, "filter": "hop/+", "qos": 2 }));
    }
    for node in 0..NODES {
        run(&mut paho, connect(&flock, &format!("publisher {node}"), node));
    }
    let mut count = 0;
    for _ in 0..HOPS {
        for name in &names {
            for (node, qos) in topics() {
                run(
                    &mut paho,
                    json!({
                        "do": "publish", "client": format!("publisher {node}"), "topic": topic(node, qos),
                        "payload": BASE64.encode(count.to_string()), "qos": qos,
                    }),
                );
            }
            count += 1;
            let to = flock.nodes[chance.below(NODES)].mqtt();
            let answer = run(
                &mut paho,
                json!({
                    "do": "move", "client": name, "host": to.ip().to_string(), "port": to.port(),
                }),
            );
            assert_eq!(answer["session_present"], true, "{name}: {answer}");
        }
    }
    let expected = topics().count() * count;
    for name in &names {
        let mut received = paho.inbox.messages(name, expected, PATIENCE);
        // Those of QoS 1 may have come twice.
        while distinct(&received) < expected {
            let more = paho.inbox.messages(name, received.len() + 1, PATIENCE);
            if more.len() == received.len() {
                break;
            }
            received = more;
        }
        check_received(name, &received, topics().map(|(node, qos)| (topic(node, qos), count)));
    }
}

/// Pairs of node and QoS. Each topic uses one QoS, because paho delivers a QoS 2 message on PUBREL, after
/// newer QoS 1 messages.
fn topics() -> impl Iterator<Item = (usize, u8)> {
    (0..NODES).flat_map(|node| [1, 2].map(|qos| (node, qos)))
}

fn topic(node: usize, qos: u8) -> String {
    format!("hop/{node}-{qos}")
}

fn connect(flock: &Flock, name: &str, node: usize) -> serde_json::Value {
    let at = flock.nodes[node].mqtt();
    json!({
        "do": "connect", "client": name, "version": "5", "clean": false, "session_expiry": 3_600,
        "host": at.ip().to_string(), "port": at.port(),
    })
}
