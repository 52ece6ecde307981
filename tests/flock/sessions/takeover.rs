//! A client connects elsewhere and finds its session there: subscriptions, messages, acknowledgements, order.

use std::time::Duration;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::wire::{self, Fields};
use crate::support::{PATIENCE, wait_until};

const SESSION_TAKEN_OVER: u8 = 0x8E;

fn at(node: &Node, options: &Options) -> Client {
    Client::connect(node.mqtt(), options)
}

fn numbers(messages: &[crate::support::inbox::Message]) -> Vec<u32> {
    messages.iter().map(|it| String::from_utf8_lossy(&it.payload).parse().expect("a number")).collect()
}

/// The session count of each node.
fn sessions(flock: &Flock) -> Vec<f64> {
    flock.nodes.iter().map(|node| node.metric("flockmq_sessions")).collect()
}

/// Session present, the queue in order, subscriptions that go on, and no trace at the old node.
#[test]
fn takeover_moves_the_session_to_the_new_node() {
    const MESSAGES: u32 = 50;
    let flock = Flock::start(3);
    for version in Version::ALL {
        let options = Options::new(version, &format!("hopper {}", version.name())).persistent();
        let mut client = at(&flock.nodes[0], &options);
        assert!(!client.session_present);
        client.subscribe("hop/+", 2);
        client.disconnect();

        let mut publisher = at(&flock.nodes[1], &Options::new(version, "publisher"));
        for n in 0..MESSAGES {
            publisher.publish("hop/queued", n.to_string().as_bytes(), 1 + (n % 2) as u8);
        }
        let mut client = at(&flock.nodes[2], &options);
        assert_eq!(client.session_present, version != Version::V31, "{version:?}");
        publisher.publish("hop/end", b"", 1);
        let received = client.messages_before("hop/end");
        assert_eq!(numbers(&received), (0..MESSAGES).collect::<Vec<_>>(), "{version:?}");

        // The subscription is at the new node, and only there.
        flock.wait_route("hop/+", &["node3"]);
        client.disconnect();
        let mut client = at(&flock.nodes[1], &options);
        assert_eq!(client.session_present, version != Version::V31, "{version:?}: the next hop");
        publisher.publish("hop/here", b"1", 2);
        assert_eq!(client.expect_message().topic, "hop/here");
        client.unsubscribe("hop/+");
        client.disconnect();
        publisher.disconnect();
    }
    flock.wait_route("hop/+", &[]);
    wait_until(
        "the sessions are where they were last",
        PATIENCE,
        || sessions(&flock),
        |it| *it == [0.0, 3.0, 0.0],
    );
}

/// Takeover through the session registry instead of a broadcast. Registry nodes keep records only for
/// sessions that exist.
#[test]
fn takeover_finds_the_session_through_the_session_registry() {
    let flock = Flock::start_with(4, |_, spec| spec.cluster_lines.push_str("directory_min_nodes = 3\n"));
    let total = |name: &str| flock.nodes.iter().map(|node| node.metric(name)).sum::<f64>();
    let options = Options::new(Version::V5, "looked up").persistent();
    let mut client = at(&flock.nodes[0], &options);
    client.subscribe("found/#", 1);
    client.disconnect();
    wait_until("it is registered", PATIENCE, || total("flockmq_directory_records"), |it| *it == 2.0);
    let asked = total("flockmq_directory_asked_total");
    let round = || {
        let before = total("flockmq_directory_fallbacks_total");
        for node in &flock.nodes {
            at(node, &Options::new(Version::V5, "probe")).disconnect();
        }
        total("flockmq_directory_fallbacks_total") - before
    };
    wait_until("everybody has seen that everybody is there", PATIENCE, round, |it| *it == 0.0);
    let fallbacks = total("flockmq_directory_fallbacks_total");
    for node in [2, 1, 3, 0] {
        let mut client = at(&flock.nodes[node], &options);
        assert!(client.session_present, "at node{}", node + 1);
        client.publish("found/it", b"", 1);
        assert_eq!(client.expect_message().topic, "found/it");
        client.disconnect();
    }
    assert!(asked < total("flockmq_directory_asked_total"));
    assert_eq!(total("flockmq_directory_fallbacks_total"), fallbacks);
    wait_until("one session is registered", PATIENCE, || total("flockmq_directory_records"), |it| *it == 2.0);
    at(&flock.nodes[2], &Options::new(Version::V5, "looked up")).disconnect();
    wait_until("none is left", PATIENCE, || total("flockmq_directory_records"), |it| *it == 0.0);
}

/// [MQTT5-3.1.4-3] anywhere in the flock.
#[test]
fn takeover_at_another_node_closes_the_old_connection() {
    let flock = Flock::start(2);
    for version in Version::ALL {
        for options in [Options::new(version, "one"), Options::new(version, "the other").persistent()] {
            let mut first = at(&flock.nodes[0], &options);
            let mut second = at(&flock.nodes[1], &options);
            assert!(first.wait_closed(Duration::from_secs(20)), "{version:?}: the first is closed");
            let expected = (version == Version::V5).then_some(SESSION_TAKEN_OVER);
            assert_eq!(first.disconnect_reason, expected, "{version:?}");
            second.ping();
            second.disconnect();
        }
    }
    wait_until("one session is left for each that is kept", PATIENCE, || sessions(&flock), |it| it[0] < 1.0);
}

/// [MQTT5-3.1.2-4]: a clean start ends the session wherever it is.
#[test]
fn a_clean_start_elsewhere_ends_the_session() {
    let flock = Flock::start(2);
    for version in Version::ALL {
        let options = Options::new(version, "forgetful").persistent();
        let mut client = at(&flock.nodes[0], &options);
        client.subscribe("old/#", 1);
        client.disconnect();
        let clean = at(&flock.nodes[1], &Options::new(version, "forgetful"));
        assert!(!clean.session_present, "{version:?}");
        clean.disconnect();
        flock.wait_route("old/#", &[]);
        let client = at(&flock.nodes[0], &options);
        assert!(!client.session_present, "{version:?}: there is nothing to come back to");
        client.disconnect();
        at(&flock.nodes[0], &Options::new(version, "forgetful")).disconnect();
    }
    wait_until("no session is left", PATIENCE, || sessions(&flock), |it| *it == [0.0, 0.0]);
}

/// The next PUBLISH, which is not acknowledged: identifier, DUP, payload.
#[track_caller]
fn held_publish(client: &mut Client) -> (u16, bool, Vec<u8>) {
    let packet = client.next_packet(PATIENCE).expect("a message");
    assert_eq!(packet.kind(), wire::PUBLISH, "{packet:?}");
    let mut fields = Fields(&packet.body);
    fields.string();
    let id = fields.two_bytes();
    fields.publish_properties();
    (id, packet.first_byte & 0x08 != 0, fields.0.to_vec())
}

/// Unacknowledged messages are retransmitted with DUP. A message that got its PUBREC continues with PUBREL.
#[test]
fn takeover_keeps_packet_identifiers_of_messages_in_flight() {
    let flock = Flock::start(2);
    let options = Options::new(Version::V5, "silent").persistent();
    let mut client = at(&flock.nodes[0], &options);
    client.subscribe("flow/#", 2);
    let mut publisher = at(&flock.nodes[1], &Options::new(Version::V5, "publisher"));
    publisher.publish("flow/half", b"half", 2);
    let (half, ..) = held_publish(&mut client);
    client.send(&wire::packet(wire::PUBREC, &half.to_be_bytes()));
    let released = client.next_packet(PATIENCE).expect("PUBREL");
    assert_eq!((released.first_byte, released.packet_id()), (wire::PUBREL, half));
    publisher.publish("flow/one", b"1", 1);
    publisher.publish("flow/two", b"2", 2);
    let first = [held_publish(&mut client), held_publish(&mut client)];
    assert!(first.iter().all(|(_, dup, _)| !dup));
    client.die();

    let mut client = at(&flock.nodes[1], &options);
    assert!(client.session_present);
    let released = client.next_packet(PATIENCE).expect("PUBREL again");
    assert_eq!((released.first_byte, released.packet_id()), (wire::PUBREL, half));
    let again = [held_publish(&mut client), held_publish(&mut client)];
    let expected = first.map(|(id, _, payload)| (id, true, payload));
    assert_eq!(again, expected, "the same identifiers in the same order, with the flag DUP");
}

#[track_caller]
fn publish_77(client: &mut Client, dup: bool) {
    client.send(&wire::Publish::new(Version::V5, "twice", b"once").qos(2, 77).dup(dup).encode());
    let answer = client.next_packet(PATIENCE).expect("PUBREC");
    assert_eq!((answer.kind(), answer.packet_id()), (wire::PUBREC, 77));
}

/// A message that the client has published at QoS 2 is not published again when it is sent again elsewhere.
#[test]
fn qos_2_publish_retransmitted_after_takeover_is_delivered_once() {
    let flock = Flock::start(2);
    let mut subscriber = at(&flock.nodes[0], &Options::new(Version::V5, "subscriber"));
    subscriber.subscribe("twice", 2);
    let options = Options::new(Version::V5, "publisher").persistent();
    let mut publisher = at(&flock.nodes[0], &options);
    publish_77(&mut publisher, false);
    publisher.die();
    let mut publisher = at(&flock.nodes[1], &options);
    assert!(publisher.session_present);
    publish_77(&mut publisher, true);
    publisher.send(&wire::packet(wire::PUBREL, &77_u16.to_be_bytes()));
    let answer = publisher.next_packet(PATIENCE).expect("PUBCOMP");
    assert_eq!((answer.kind(), answer.packet_id()), (wire::PUBCOMP, 77));
    publisher.publish("twice", b"end", 2);
    let received = [subscriber.expect_message().payload, subscriber.expect_message().payload];
    assert_eq!(received, [b"once".to_vec(), b"end".to_vec()]);
}

/// With `cluster.sessions` off, a session stays where it is.
#[test]
fn takeover_between_nodes_can_be_disabled() {
    let flock = Flock::start_with(2, |_, spec| spec.cluster_lines.push_str("sessions = false\n"));
    let options = Options::new(Version::V5, "settled").persistent();
    let mut first = at(&flock.nodes[0], &options);
    first.subscribe("home", 1);
    let second = at(&flock.nodes[1], &options);
    assert!(!second.session_present);
    first.ping();
    assert_eq!(sessions(&flock), [1.0, 1.0]);
    assert_eq!(flock.nodes[1].metric("flockmq_cluster_session_frames_total"), 0.0);
}

/// Topic and number of the next message.
fn take(client: &mut Client, limit: Duration) -> Option<(String, u32)> {
    let message = client.message(limit)?;
    let number = String::from_utf8_lossy(&message.payload).parse().expect("a number");
    Some((message.topic, number))
}

/// Publishers go on at all nodes while the client moves: every message once and in order.
#[test]
fn repeated_takeover_under_load_delivers_once_and_in_order() {
    const HOPS: usize = 40;
    // Maximum undelivered messages per publisher. They move with the session, so more of them make a takeover
    // slower.
    const AHEAD_MAX: usize = 200;
    let flock = Flock::start(3);
    let options = Options::new(Version::V5, "restless").persistent();
    let mut client = at(&flock.nodes[0], &options);
    client.subscribe("from/+", 2);
    let stop = std::sync::atomic::AtomicBool::new(false);
    let taken = std::sync::atomic::AtomicUsize::new(0);
    let (published, received) = std::thread::scope(|scope| {
        let publishers: Vec<_> = (0..3)
            .map(|n| {
                let (stop, taken, node) = (&stop, &taken, &flock.nodes[n]);
                scope.spawn(move || {
                    let mut publisher = at(node, &Options::new(Version::V5, &format!("publisher {n}")));
                    let mut count = 0_u32;
                    while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                        let is_ahead = || {
                            let taken = taken.load(std::sync::atomic::Ordering::Relaxed);
                            taken / 3 + AHEAD_MAX <= count as usize
                        };
                        if is_ahead() {
                            std::thread::sleep(Duration::from_millis(1));
                            continue;
                        }
                        publisher.publish(&format!("from/{n}"), count.to_string().as_bytes(), 2);
                        count += 1;
                    }
                    count
                })
            })
            .collect();
        let mut received: Vec<(String, u32)> = Vec::new();
        for hop in 1..=HOPS {
            for _ in 0..7 {
                received.push(take(&mut client, PATIENCE).expect("messages come all the time"));
            }
            taken.store(received.len(), std::sync::atomic::Ordering::Relaxed);
            client = client.move_to(flock.nodes[hop % 3].mqtt(), &options);
            assert!(client.session_present, "hop {hop}");
        }
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        let published: Vec<u32> = publishers.into_iter().map(|it| it.join().expect("it publishes")).collect();
        let total: usize = published.iter().map(|count| *count as usize).sum();
        while received.len() < total {
            let Some(message) = take(&mut client, Duration::from_secs(3)) else { break };
            received.push(message);
        }
        (published, received)
    });
    for (n, count) in published.iter().enumerate() {
        let topic = format!("from/{n}");
        let got: Vec<u32> =
            received.iter().filter(|(of, _)| *of == topic).map(|(_, number)| *number).collect();
        assert_eq!(got, (0..*count).collect::<Vec<_>>(), "{topic}");
    }
}

/// The node stops without a drain. Messages that it receives for the session after its restart have already
/// reached the client elsewhere, and must not be duplicated.
#[test]
fn takeover_from_a_stopping_node_delivers_each_message_once() {
    const MESSAGES: u32 = 1_500;
    let mut flock = Flock::start(2);
    let options = Options::new(Version::V5, "hasty").persistent();
    let mut client = Client::connect(flock.nodes[1].mqtt(), &options);
    client.subscribe("t/#", 2);
    let elsewhere = flock.nodes[0].mqtt();
    let publisher = std::thread::spawn(move || {
        let mut publisher = Client::connect(elsewhere, &Options::new(Version::V5, "publisher"));
        (0..MESSAGES).for_each(|number| publisher.publish("t/load", number.to_string().as_bytes(), 2));
        publisher
    });
    assert_eq!(client.expect_message().payload, b"0");
    flock.nodes[1].terminate();
    assert!(client.wait_closed(PATIENCE));
    let mut client = client.move_to(elsewhere, &options);
    assert!(client.session_present);
    assert!(flock.nodes[1].wait_exit().success());
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    flock.wait_converged(2);
    publisher.join().expect("it publishes everything").publish("t/end", b"", 2);
    let got = client.messages_before("t/end");
    let numbers: Vec<u32> =
        got.iter().map(|message| String::from_utf8_lossy(&message.payload).parse().unwrap()).collect();
    assert_eq!(numbers, (1..MESSAGES).collect::<Vec<_>>());
    assert!(client.message(Duration::from_secs(2)).is_none());
}

#[test]
fn a_session_whose_node_has_died_is_begun_anew_elsewhere() {
    let mut flock = Flock::start_with(3, |_, spec| crate::failover::standbys::with_copies(spec, 1));
    let options = Options::new(Version::V5, "orphan").persistent();
    let mut client = at(&flock.nodes[0], &options);
    client.subscribe("orphan/#", 1);
    flock.nodes[0].kill();
    let mut client = at(&flock.nodes[1], &options);
    assert!(!client.session_present, "it was lost with its node");
    client.subscribe("orphan/#", 1);
    let mut client = client.move_to(flock.nodes[2].mqtt(), &options);
    assert!(client.session_present);
    let mut publisher = at(&flock.nodes[1], &Options::new(Version::V5, "publisher"));
    publisher.publish("orphan/1", b"1", 1);
    assert_eq!(client.expect_message().topic, "orphan/1");
}

/// A long queue moves whole and in order, while another client of the same nodes goes on.
#[test]
fn takeover_of_a_hundred_thousand_messages_blocks_no_other_client() {
    const MESSAGES: u32 = 100_000;
    let flock = Flock::start_with(2, |_, spec| {
        spec.listener_lines.push_str("[listener.mqtt]\nmax_queue_bytes = \"256MiB\"\nmax_queue = 200000\n");
    });
    let options = Options::new(Version::V311, "hoarder").persistent();
    let mut client = at(&flock.nodes[0], &options);
    client.subscribe("heap", 1);
    client.disconnect();
    let mut bystander = at(&flock.nodes[1], &Options::new(Version::V5, "bystander"));
    bystander.subscribe("bystander", 0);
    let mut neighbour = at(&flock.nodes[0], &Options::new(Version::V5, "neighbour"));
    let mut publisher = at(&flock.nodes[0], &Options::new(Version::V311, "publisher"));
    publisher.publish_many("heap", MESSAGES);

    let mut client = std::thread::scope(|scope| {
        let moving = scope.spawn(|| at(&flock.nodes[1], &options));
        let mut rounds = 0;
        while !moving.is_finished() || rounds < 10 {
            // These messages go from the old node to the new one, during the session transfer between the
            // same nodes.
            neighbour.publish("bystander", b"", 0);
            bystander.expect_message();
            rounds += 1;
        }
        moving.join().expect("it connects")
    });
    assert!(client.session_present);
    for n in 0..MESSAGES {
        let (_, number) = take(&mut client, PATIENCE).expect("it is in the queue");
        assert_eq!(number, n);
    }
    assert_eq!(flock.nodes[1].metric("flockmq_messages_dropped_total"), 0.0);
}

/// Many connections of one client at all nodes at once: there is one session in the end.
#[test]
fn a_storm_of_takeovers_leaves_one_session() {
    const CONNECTS: usize = 40;
    let flock = Flock::start(3);
    let options = Options::new(Version::V5, "contested").persistent();
    let mut client = at(&flock.nodes[0], &options);
    client.subscribe("prize", 1);
    client.disconnect();
    std::thread::scope(|scope| {
        for n in 0..4 {
            let (flock, options) = (&flock, &options);
            scope.spawn(move || {
                for round in 0..CONNECTS {
                    // The connection may be taken over before the CONNACK is read.
                    let contestant = Client::try_connect(flock.nodes[(n + round) % 3].mqtt(), options);
                    contestant.into_iter().for_each(Client::die);
                }
            });
        }
    });
    let count = || sessions(&flock).iter().sum::<f64>();
    wait_until("one session is left", PATIENCE, count, |it| (*it - 1.0).abs() < 0.5);
    assert!(at(&flock.nodes[2], &options).session_present);
}
