//! Every kind of state, from one flock into flocks of other sizes and modes.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use serde_json::{Value, json};

use super::{configure, leave, numbers, padded, persistent, post, queue_of, run, start, texts, visitor};
use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::inbox::Properties;
use crate::support::mqtt::{Client, Options};
use crate::support::node::Node;
use crate::support::{PATIENCE, http, wait_for, wait_until, wire};

const SPILLING: &str = "[sessions]\nmax_queue_memory = \"0\"\n[retained]\nmax_memory = \"64KiB\"\n";
const SLEEPERS: usize = 10;
/// The first sleepers change nodes during the backup.
const HOPPERS: usize = 2;
const RETAINED: usize = 20;
/// More than a block of the file, and more than a step.
const LARGE_BYTES: usize = 2_500_000;

fn sleeper(number: usize) -> Options {
    persistent(&format!("sleeper-{number}"))
}

fn owned() -> Options {
    persistent("owned").user("fin", "a long feather")
}

/// A PUBLISH of `once` to `owned/x` at QoS 2, with the Packet Identifier 7.
fn exactly_once() -> Vec<u8> {
    wire::packet(wire::PUBLISH | 4, b"\0\x07owned/x\0\x07\0once")
}

fn rules(node: &Node) -> Vec<Value> {
    let answer: Value = serde_json::from_str(&http::get(node.http(), "/api/v1/rules").unwrap().body).unwrap();
    answer["rules"].as_array().unwrap().iter().map(|rule| json!([rule["id"], rule["topic"]])).collect()
}

/// Fills a flock, and returns the packets that the client `midway` has got and not answered.
fn fill(nodes: &[Node]) -> [wire::Packet; 2] {
    post(&nodes[0], "users", r#"{"name": "fin", "password": "a long feather"}"#);
    post(&nodes[1], "keys", r#"{"name": "grafana", "role": "viewer"}"#);
    post(&nodes[2], "bans", r#"{"who": "client:intruder", "seconds": 3000}"#);
    for number in 0..5 {
        let rule = json!({ "permission": "deny", "topic": [format!("secret/{number}")] });
        post(&nodes[number % 3], "rules", &rule.to_string());
    }
    (0..SLEEPERS).for_each(|number| leave(&nodes[number % 3], &sleeper(number), "load/#"));
    leave(&nodes[1], &owned(), "owned/#");
    let mut publisher = visitor(&nodes[2], "publisher");
    publisher.publish_with("owned/large", &padded("large", LARGE_BYTES), 1, &Properties::one_of_each("a"));
    publisher.publish("$delayed/3000/owned/later", b"later", 1);
    for number in 0..RETAINED {
        publisher.retain(&format!("state/{number:02}"), &padded(&number.to_string(), number * 500));
    }
    let mut midway = Client::connect(nodes[0].mqtt(), &persistent("midway"));
    midway.subscribe("midway", 2);
    midway.send(&exactly_once());
    assert_eq!(midway.next_packet(PATIENCE).unwrap().kind(), wire::PUBREC);
    let [first, second] = [b"1", b"2"].map(|payload| {
        publisher.publish("midway", payload, 2);
        midway.next_packet(PATIENCE).unwrap()
    });
    midway.send(&wire::packet(wire::PUBREC, &first.body[8..10]));
    [midway.next_packet(PATIENCE).unwrap(), second]
}

/// Makes a backup while each node has a publisher and clients move. Returns the messages acknowledged before it.
fn create_under_load(nodes: &[Node], file: &Path) -> (Value, [usize; 3]) {
    let acknowledged = [0; 3].map(AtomicUsize::new);
    let counts = || acknowledged.each_ref().map(|count| count.load(Ordering::SeqCst));
    thread::scope(|outer| {
        let backup = outer.spawn(|| {
            let before =
                wait_until("the load runs", PATIENCE, counts, |counts| counts.iter().all(|it| 50 <= *it));
            (run("create", file, &nodes[1]), before)
        });
        thread::scope(|scope| {
            let backup = &backup;
            for (at, count) in acknowledged.iter().enumerate() {
                scope.spawn(move || {
                    let mut client = visitor(&nodes[at], &format!("load-{at}"));
                    for number in (0..1_000).take_while(|_| !backup.is_finished()) {
                        client.publish(&format!("load/{at}"), number.to_string().as_bytes(), 1);
                        count.store(number + 1, Ordering::SeqCst);
                    }
                });
            }
            for hopper in 0..HOPPERS {
                scope.spawn(move || {
                    for node in nodes.iter().cycle().take(300).take_while(|_| !backup.is_finished()) {
                        Client::connect(node.mqtt(), &sleeper(hopper)).die();
                    }
                });
            }
        });
        backup.join().unwrap()
    })
}

fn compare(nodes: &[Node], acknowledged: [usize; 3], unanswered: &[wire::Packet; 2]) {
    let (first, last) = (&nodes[0], &nodes[nodes.len() - 1]);
    for number in 0..SLEEPERS {
        let queue = queue_of(&nodes[number % nodes.len()], &sleeper(number));
        for (publisher, least) in acknowledged.into_iter().enumerate() {
            let got = texts(queue.iter().filter(|it| it.topic == format!("load/{publisher}")));
            assert_eq!(got, numbers(got.len().max(least)), "sleeper {number}, publisher {publisher}");
        }
    }
    let mut midway = Client::connect(last.mqtt(), &persistent("midway"));
    for packet in unanswered {
        let again = midway.next_packet(PATIENCE).unwrap();
        assert_eq!((again.kind(), &again.body), (packet.kind(), &packet.body));
    }
    midway.send(&exactly_once());
    assert_eq!(midway.next_packet(PATIENCE).unwrap().kind(), wire::PUBREC);

    assert_eq!(Client::refusal(first.mqtt(), &persistent("owned")), Some(0x87));
    let queue = queue_of(last, &owned());
    assert_eq!(texts(&queue), ["large", "once"]);
    assert!(queue[0].payload == padded("large", LARGE_BYTES));
    let without_expiry = |it: &Properties| Properties { message_expiry: None, ..it.clone() };
    assert_eq!(without_expiry(&queue[0].properties), without_expiry(&Properties::one_of_each("a")));

    assert_eq!(Client::refusal(last.mqtt(), &persistent("intruder")), Some(0x8a));
    let mut reader = visitor(last, "reader");
    assert_eq!(reader.try_subscribe("secret/3", 1), 0x87);
    reader.subscribe("state/#", 1);
    assert_eq!(texts(&[(); RETAINED].map(|()| reader.expect_message())), numbers(RETAINED));
    assert_eq!(nodes.iter().map(|node| node.metric("flockmq_delayed")).sum::<f64>(), 1.0);
}

#[test]
fn backup_of_three_loaded_nodes_is_restored_into_one_and_into_five() {
    let mut source = start(3, SPILLING);
    let file = source.directory().join("flock.backup");
    let unanswered = fill(&source.nodes);
    let (created, acknowledged) = create_under_load(&source.nodes, &file);
    let counts = |summary: &Value| {
        json!(
            ["sessions", "retained", "delayed", "users", "rules", "keys", "bans"]
                .map(|it| summary[it].clone())
        )
    };
    assert_eq!(counts(&created), json!([SLEEPERS + 2, RETAINED, 1, 1, 5, 1, 1]));
    let metadata = std::fs::metadata(&file).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    assert!(metadata.len() < LARGE_BYTES as u64 / 4, "the file is compressed");
    let ordered = rules(&source.nodes[0]);
    source.nodes.iter_mut().for_each(Node::kill);

    for size in [1, 5] {
        let mut target = start(size, SPILLING);
        assert_eq!(counts(&run("restore", &file, &target.nodes[size - 1])), counts(&created));
        if let [node] = &mut target.nodes[..] {
            node.kill();
            node.restart();
            node.wait_ready();
        }
        for node in &target.nodes {
            assert!(2.0 <= node.metric("flockmq_sessions"), "the sessions are spread");
            assert_eq!(rules(node), ordered);
        }
        compare(&target.nodes, acknowledged, &unanswered);
    }
}

#[test]
fn backup_passes_through_raft_mode_and_is_copied_between_nodes_without_disks() {
    let source = Flock::start_with(1, |_, spec| (spec.in_cluster, spec.in_memory) = (false, true));
    let file = source.directory().join("flock.backup");
    (0..4).for_each(|number| leave(&source.nodes[0], &sleeper(number), "load"));
    visitor(&source.nodes[0], "publisher").publish_many("load", 20);
    run("create", &file, &source.nodes[0]);
    let check =
        |node: &Node| (0..4).for_each(|it| assert_eq!(texts(&queue_of(node, &sleeper(it))), numbers(20)));

    let raft = crate::raft::start(3, |_, _| {});
    run("restore", &file, &raft.nodes[0]);
    run("create", &file, &raft.nodes[1]);
    check(&raft.nodes[2]);
    drop(raft);

    let mut volatile = crate::failover::standbys::start(2, 2, true);
    run("restore", &file, &volatile.nodes[0]);
    volatile.nodes[0].kill();
    check(&volatile.nodes[1]);
}

#[test]
fn time_between_backup_and_restore_counts_and_tenants_keep_their_sessions() {
    let source = Flock::start_with(1, |_, spec| spec.listener_lines = "mountpoint = \"site/\"".to_owned());
    let (node, file) = (&source.nodes[0], source.directory().join("flock.backup"));
    let lasting = Options { session_expiry: Some(100_000), ..persistent("lasting") };
    leave(node, &lasting, "news/#");
    leave(node, &persistent("brief"), "other");
    post(node, "bans", r#"{"who": "client:brief", "seconds": 3000}"#);
    let mut publisher = Client::connect(node.mqtt(), &persistent("publisher").will("news/will", b"will", 1));
    for (name, seconds) in [("short", 3_000), ("long", 10_000)] {
        let expiry = Properties { message_expiry: Some(seconds), ..Properties::default() };
        publisher.retain_with(&format!("news/{name}"), name.as_bytes(), &expiry);
        publisher.publish(&format!("$delayed/{seconds}/news/x"), format!("{name} delay").as_bytes(), 1);
    }
    run("create", &file, node);

    let (clock, port) = (Clock::new(), crate::support::ports::free_port());
    clock.set("+2h");
    let target = Flock::start_with(1, |_, spec| {
        configure(spec, "[sessions]\nwill_after_restart = \"1s\"\n");
        spec.environment = clock.environment();
        spec.listener_lines = format!(
            "mountpoint = \"site/\"\n[[listener]]\nbind = \"127.0.0.1:{port}\"\nmountpoint = \"other/\""
        );
    });
    let node = &target.nodes[0];
    let expired = run("restore", &file, node)["expired"].take();
    assert_eq!(json!(["sessions", "queued", "retained", "bans"].map(|it| &expired[it])), json!([1, 1, 1, 1]));
    assert_eq!(Client::refusal(([127, 0, 0, 1], port).into(), &persistent("publisher")), Some(0x87));
    assert!(!Client::connect(node.mqtt(), &persistent("brief")).session_present);
    let mut client = Client::connect(node.mqtt(), &lasting);
    let mut messages = [(); 3].map(|()| client.expect_message());
    messages.sort_by(|a, b| a.payload.cmp(&b.payload));
    assert_eq!(texts(&messages), ["long", "short delay", "will"]);
    assert!(messages[0].properties.message_expiry.is_some_and(|left| left <= 2_801));
    wait_for("one message is still delayed", PATIENCE, || {
        (node.metric("flockmq_delayed") == 1.0).then_some(())
    });
}

#[test]
fn queued_qos_0_is_restored_although_the_new_cluster_does_not_queue_it() {
    let old = start(1, "[mqtt]\nqueue_qos0 = true");
    let display = persistent("display");
    leave(&old.nodes[0], &display, "news");
    let mut office = visitor(&old.nodes[0], "office");
    numbers(30).iter().for_each(|number| office.publish("news", number.as_bytes(), 0));
    office.ping();
    let file = old.directory().join("backup");
    run("create", &file, &old.nodes[0]);

    let new = start(1, "[mqtt]\nmax_queue = 40");
    run("restore", &file, &new.nodes[0]);
    let queue = queue_of(&new.nodes[0], &display);
    assert_eq!(texts(&queue), numbers(30));
    assert!(queue.iter().all(|message| message.qos == 0));
}
