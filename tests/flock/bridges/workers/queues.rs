//! The copies for a bridge: their sources, their durability, and the limits of their queue.

use std::io::Write as _;

use super::{
    Target, alone, client, code_of, command, dropped, flock_with, publish, texts, wait_alarm, wait_worker,
};
use crate::storage::durability::SmallDisk;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Spec;
use crate::support::{PATIENCE, http, skip, wait_until};

const QUOTA_EXCEEDED: u8 = 0x97;

#[test]
fn every_way_of_publishing_makes_a_copy() {
    let target = Target::start();
    let flock = alone(&format!("[mqtt]\nmax_packet_size = 65536\n{}", target.hook("hook", "source = 't/#'")));
    let node = &flock.nodes[0];
    let mut device =
        Client::connect(node.mqtt(), &Options::new(Version::V5, "device").will("t/will", b"", 1));
    assert_eq!(code_of(&mut device, "other", ""), 0x10);
    assert_eq!(code_of(&mut device, "t/largest", &"x".repeat(65_536 - 18)), 0);
    device.publish("t/qos0", b"", 0);
    device.publish("$delayed/1/t/delayed", b"", 1);
    device.die();
    let answer = http::post(node.http(), "/api/v1/publish", r#"{"topic": "t/http"}"#).expect("an answer");
    assert!(answer.body.contains(r#""matched":true"#), "{answer:?}");
    let mut events = target.events(5);
    events.sort_by_key(|it| it["topic"].to_string());
    assert_eq!(texts(&events, "topic"), ["t/delayed", "t/http", "t/largest", "t/qos0", "t/will"]);
    assert_eq!(texts(&events, "clientid"), ["device", "", "device", "device", "device"]);
    assert!(texts(&events, "address")[2].starts_with("127.0.0.1"));
}

#[test]
fn a_backlog_spills_survives_a_kill_and_takes_no_room_from_clients() {
    let target = Target::silent();
    let limits = "[mqtt]\nmax_queue = 20\n[sessions]\nmax_queued = 40\nmax_queue_memory = '1MiB'\n";
    let mut flock = alone(&(limits.to_owned() + &target.hook("hook", "source = 't/#'")));
    let node = &mut flock.nodes[0];
    let options = Options::new(Version::V5, "sleeper").persistent();
    let mut sleeper = Client::connect(node.mqtt(), &options);
    sleeper.subscribe("own", 1);
    sleeper.disconnect();
    let mut publisher = client(node, "publisher");
    (0..200).for_each(|number| publisher.publish(&format!("t/{number}"), &[b'x'; 16_000], 1));
    publisher.publish_many("own", 20);
    assert!(3e6 < node.metric("flockmq_bridge_queued_bytes"));
    assert!((1.0..1e6).contains(&node.metric("flockmq_queued_memory_bytes")));
    assert_eq!(dropped(node, ""), 0);
    node.kill();
    node.restart();
    node.wait_ready();
    client(node, "publisher").publish("t/200", b"", 1);
    target.open();
    assert_eq!(
        texts(&target.events(201), "topic"),
        (0..=200).map(|it| format!("t/{it}")).collect::<Vec<_>>()
    );
}

#[test]
fn a_full_queue_drops_at_the_chosen_end_and_recovers() {
    for (policy, kept) in [("newest", 0..10), ("oldest", 20..30)] {
        let target = Target::start();
        let flock =
            alone(&target.hook("hook", &format!("source = 't/#'\nmax_queue = 10\nqueue_drop = '{policy}'")));
        let node = &flock.nodes[0];
        command(node, &["bridges", "pause", "hook"]);
        publish(node, 0..30);
        assert_eq!(dropped(node, "queue_full"), 20);
        command(node, &["bridges", "resume", "hook"]);
        target.events(10);
        publish(node, 30..31);
        target.expect_numbers(kept.chain([30]));
    }
}

#[test]
fn with_never_all_nodes_refuse_and_nothing_acknowledged_is_dropped() {
    let target = Target::silent();
    let flock = flock_with(
        2,
        &target.hook("hook", "source = 't/#'\nmax_queue = 10\nmax_inflight = 1\nqueue_drop = 'never'"),
    );
    let owner = wait_worker(&flock.nodes[0], |_| true);
    let (near, far) = (&flock.nodes[owner], &flock.nodes[1 - owner]);
    let mut publisher = client(far, "publisher");
    let accepted =
        (0..10_000).take_while(|number| code_of(&mut publisher, "t/1", &number.to_string()) == 0).count();
    assert!((9..10_000).contains(&accepted), "{accepted}");
    assert_eq!(code_of(&mut publisher, "other", ""), 0x10);
    assert_eq!(code_of(&mut client(near, "near"), "t/1", ""), QUOTA_EXCEEDED);
    let answer =
        http::post(far.http(), "/api/v1/publish", r#"{"topic": "t/1", "qos": 1}"#).expect("an answer");
    assert_eq!(answer.status, 507);
    let mut old = Client::connect(far.mqtt(), &Options::new(Version::V311, "old"));
    old.send(b"\x32\x07\x00\x03t/1\x00\x01");
    assert!(old.next_packet(PATIENCE).is_err(), "MQTT 3 has no refusing PUBACK");
    wait_alarm(far, "bridge_backlog");
    target.open();
    wait_until(
        "there is room",
        PATIENCE,
        || code_of(&mut publisher, "t/1", &accepted.to_string()),
        |code| *code == 0,
    );
    target.expect_numbers(0..=accepted);
}

#[test]
fn a_full_disk_refuses_the_messages_of_a_bridge() {
    let (target, mut flock) = (Target::silent(), Flock::empty());
    let directory = flock.directory().join("node1");
    let Some(_disk) = SmallDisk::mount(&directory, "24m") else { return skip("mounting needs root") };
    let auth_lines = target.hook("hook", "source = 't/#'");
    flock.spawn_ready(Spec { auth_lines, ..Spec::standalone("node1") });
    let mut filler = std::fs::File::create(directory.join("filler")).expect("there is room for a file");
    while filler.write_all(&[1; 4_096]).is_ok() {}
    let (mut publisher, payload) = (client(&flock.nodes[0], "publisher"), "x".repeat(10_000));
    wait_until("the disk is full", PATIENCE, || code_of(&mut publisher, "t/1", &payload), |code| *code != 0);
    let mut publisher = client(&flock.nodes[0], "publisher");
    assert_eq!(code_of(&mut publisher, "t/1", ""), QUOTA_EXCEEDED);
    assert_eq!(code_of(&mut publisher, "other", ""), 0x10);
}
