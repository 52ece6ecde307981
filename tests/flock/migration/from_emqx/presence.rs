//! `$SYS/brokers/NODE/clients/ID/connected` and `…/disconnected`.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::may_subscribe;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, http, wait_for, wait_until};

const ALL: &str = "$SYS/brokers/+/clients/+/+";

fn start(nodes: usize, lines: &str) -> Flock {
    Flock::start_with(nodes, |_, spec| spec.auth_lines = format!("{lines}\n[emqx]\nclient_events = true\n"))
}

fn connect(flock: &Flock, node: usize, options: &Options) -> Client {
    Client::connect(flock.nodes[node].mqtt(), options)
}

fn watch(flock: &Flock, node: usize, name: &str, filter: &str) -> Client {
    let mut watcher = connect(flock, node, &Options::new(Version::V5, name));
    watcher.subscribe(filter, 1);
    watcher
}

/// The topic and the fields of the next event that is not about a watcher.
#[track_caller]
fn next(watcher: &mut Client) -> (String, Value) {
    loop {
        let message = watcher.message(PATIENCE).expect("an event");
        assert_eq!((message.qos, message.retain), (0, false));
        if !message.topic.contains("/watcher") {
            return (message.topic, serde_json::from_slice(&message.payload).unwrap());
        }
    }
}

/// The next event as its node and its reason, or `connected`.
#[track_caller]
fn brief(watcher: &mut Client) -> String {
    let (topic, fields) = next(watcher);
    format!("{} {}", topic.split('/').nth(2).unwrap(), fields["reason"].as_str().unwrap_or("connected"))
}

#[test]
fn events_have_the_fields_of_emqx_and_cross_nodes() {
    let flock = start(2, "");
    let mut watcher = watch(&flock, 0, "watcher", ALL);
    connect(&flock, 1, &Options::new(Version::V311, "a/+#%").keep_alive(77)).disconnect();
    let [(first, mut connected), (second, mut disconnected)] = [(); 2].map(|()| next(&mut watcher));
    assert_eq!(
        [first, second],
        ["connected", "disconnected"].map(|it| format!("$SYS/brokers/node2/clients/a%2F%2B%23%25/{it}"))
    );
    assert_eq!(connected["connected_at"], disconnected["connected_at"]);
    for (fields, times) in [
        (&mut connected, &["ts", "connected_at"][..]),
        (&mut disconnected, &["ts", "connected_at", "disconnected_at"]),
    ] {
        let fields = fields.as_object_mut().unwrap();
        assert!(times.iter().all(|it| fields.remove(*it).unwrap().to_string().len() == 13));
    }
    let with = |more: Value| {
        let mut fields = json!({
            "clientid": "a/+#%", "username": "undefined", "ipaddress": "127.0.0.1", "sockport": flock.nodes[1].mqtt().port(),
            "protocol": "mqtt", "proto_name": "MQTT", "proto_ver": 4,
        });
        fields.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        fields
    };
    assert_eq!(connected, with(json!({ "keepalive": 77, "clean_start": true, "expiry_interval": 0 })));
    assert_eq!(disconnected, with(json!({ "reason": "normal" })));
}

#[test]
fn each_end_of_a_connection_has_the_reason_of_emqx() {
    let flock = start(
        2,
        "deny_action = \"disconnect\"\nno_match = \"allow\"\n[[auth.rule]]\npermission = \"deny\"\ntopic = [\"closed\"]",
    );
    let mut watcher = watch(&flock, 0, "watcher", ALL);
    let options = Options::new(Version::V5, "device");
    let mut expect = |reason: &str| {
        assert_eq!(
            [(); 2].map(|()| brief(&mut watcher)),
            ["node2 connected".to_owned(), format!("node2 {reason}")]
        )
    };
    connect(&flock, 1, &options).die();
    expect("tcp_closed");
    let _silent = connect(&flock, 1, &options.clone().keep_alive(1));
    expect("keepalive_timeout");
    let _kicked = connect(&flock, 1, &options);
    assert_eq!(http::delete(flock.nodes[0].http(), "/api/v1/clients/device").unwrap().status, 200);
    expect("kicked");
    let mut denied = connect(&flock, 1, &options);
    denied.publish("closed", b"", 0);
    expect("not_authorized");
    let persistent = options.clone().persistent();
    let _all = [&persistent, &persistent, &options].map(|it| connect(&flock, 1, it));
    expect("takenover");
    expect("discarded");
}

#[test]
fn the_events_of_a_client_that_hops_between_nodes_are_in_order_at_every_node() {
    let flock = start(3, "");
    let mut watchers = [0, 1, 2].map(|node| watch(&flock, node, &format!("watcher{node}"), ALL));
    let options = Options::new(Version::V5, "hopper").persistent();
    let mut client = connect(&flock, 0, &options);
    for hop in 1..=60 {
        // The old connection is still open, is cut off, or has said goodbye.
        let mut old = None;
        match hop % 4 {
            0 => client.die(),
            1 => client.disconnect(),
            _ => old = Some(client),
        }
        client = connect(&flock, hop % 3, &options);
        drop(old);
    }
    for watcher in &mut watchers {
        for event in 0..121 {
            let (node, kind) = (event / 2 % 3 + 1, ["connected", "disconnected"][event % 2]);
            assert_eq!(
                next(watcher).0,
                format!("$SYS/brokers/node{node}/clients/hopper/{kind}"),
                "event {event}"
            );
        }
    }
}

#[test]
fn each_client_of_a_dead_node_gets_one_disconnect_and_none_after_its_next_connect() {
    let mut flock = start(3, "");
    let mut watcher = watch(&flock, 0, "watcher", ALL);
    let options = |n: usize| Options::new(Version::V311, &format!("device{n}"));
    let _devices = Vec::from_iter((0..40).map(|n| connect(&flock, 2, &options(n))));
    (0..40).for_each(|_| assert_eq!(brief(&mut watcher), "node3 connected"));
    let held = || flock.nodes[..2].iter().map(|it| it.metric("flockmq_held_wills")).collect::<Vec<_>>();
    wait_until("the records are replicated", PATIENCE, held, |it| *it == [40.0, 41.0]);
    flock.nodes[2].kill();
    let _back = Vec::from_iter((0..20).map(|n| connect(&flock, n % 2, &options(n))));
    let mut events = vec![Vec::new(); 40];
    for _ in 0..60 {
        let (_, fields) = next(&mut watcher);
        let number: usize = fields["clientid"].as_str().unwrap()["device".len()..].parse().unwrap();
        events[number].push(fields["reason"].as_str().unwrap_or("connected").to_owned());
    }
    assert_eq!(
        events,
        Vec::from_iter((0..40).map(|n| if n < 20 {
            vec!["internal_error", "connected"]
        } else {
            vec!["internal_error"]
        }))
    );
    flock.nodes[2].restart();
    flock.wait_converged(3);
    assert!(watcher.message(Duration::from_secs(3)).is_none());
}

#[test]
fn a_client_whose_node_dies_during_the_takeover_gets_its_disconnect_first() {
    let mut flock = start(3, "");
    let mut watcher = watch(&flock, 0, "watcher", ALL);
    let options = Options::new(Version::V5, "device");
    let _old = connect(&flock, 2, &options);
    assert_eq!(brief(&mut watcher), "node3 connected");
    let held = || flock.nodes[1].metric("flockmq_held_wills");
    wait_until("the records are replicated", PATIENCE, held, |it| *it == 2.0);
    flock.nodes[2].pause();
    let at = flock.nodes[1].mqtt();
    let new = thread::spawn(move || Client::connect(at, &options));
    // The claim begins while the old node is linked, and the node dies before it counts as silent.
    thread::sleep(Duration::from_millis(100));
    flock.nodes[2].kill();
    let _new = new.join().unwrap();
    assert_eq!(brief(&mut watcher), "node3 internal_error");
    assert_eq!(brief(&mut watcher), "node2 connected");
}

#[test]
fn a_paused_node_adds_no_late_disconnect() {
    let flock = start(3, "");
    let mut watcher = watch(&flock, 0, "watcher", ALL);
    let options = Options::new(Version::V5, "device");
    let mut old = connect(&flock, 2, &options);
    assert_eq!(brief(&mut watcher), "node3 connected");
    wait_until(
        "the record is replicated",
        PATIENCE,
        || flock.nodes[0].metric("flockmq_held_wills"),
        |it| *it == 1.0,
    );
    flock.nodes[2].pause();
    assert_eq!(brief(&mut watcher), "node3 internal_error");
    let new = connect(&flock, 1, &options);
    assert_eq!(brief(&mut watcher), "node2 connected");
    flock.nodes[2].resume();
    assert!(old.wait_closed(PATIENCE));
    flock.wait_converged(3);
    new.disconnect();
    assert_eq!(brief(&mut watcher), "node2 normal");
}

#[test]
fn clients_that_move_during_a_pause_of_any_length_have_their_events_in_order() {
    for pause_ms in [700, 1_300, 2_200, 4_000] {
        let flock = start(3, "");
        let mut watcher = watch(&flock, 0, "watcher", ALL);
        let options = |n: usize| Options::new(Version::V311, &format!("d{n}"));
        let devices = Vec::from_iter((0..8).map(|n| connect(&flock, 2, &options(n))));
        wait_until(
            "the records are replicated",
            PATIENCE,
            || flock.nodes[1].metric("flockmq_held_wills"),
            |it| *it == 9.0,
        );
        flock.nodes[2].pause();
        let moved = thread::scope(|scope| {
            let at = [0, 1].map(|node| flock.nodes[node].mqtt());
            let moves = Vec::from_iter(
                devices
                    .into_iter()
                    .enumerate()
                    .map(|(n, old)| scope.spawn(move || old.move_to(at[n % 2], &options(n)))),
            );
            thread::sleep(Duration::from_millis(pause_ms));
            flock.nodes[2].resume();
            Vec::from_iter(moves.into_iter().map(|it| it.join().unwrap()))
        });
        let mut events = vec![Vec::new(); 8];
        while let Some(message) = watcher.message(Duration::from_secs(4)) {
            // The watcher's own event can be published after its SUBSCRIBE.
            if message.topic.ends_with("/watcher/connected") {
                continue;
            }
            let levels = Vec::from_iter(message.topic.split('/'));
            events[levels[4][1..].parse::<usize>().unwrap()].push(format!("{} {}", levels[2], levels[5]));
        }
        for (n, mut events) in events.into_iter().enumerate() {
            // A node that resumes just as its peer gives up on it may repeat the disconnect.
            events.dedup();
            assert_eq!(
                events,
                ["node3 connected", "node3 disconnected", &format!("node{} connected", n % 2 + 1)],
                "{pause_ms} ms"
            );
        }
        drop(moved);
    }
}

#[test]
fn a_client_that_leaves_during_a_pause_gets_its_disconnect() {
    let flock = start(3, "");
    let mut watcher = watch(&flock, 0, "watcher", ALL);
    let device = connect(&flock, 2, &Options::new(Version::V5, "device"));
    assert_eq!(brief(&mut watcher), "node3 connected");
    flock.nodes[2].pause();
    device.die();
    thread::sleep(Duration::from_millis(1_700));
    flock.nodes[2].resume();
    assert_eq!(next(&mut watcher).0, "$SYS/brokers/node3/clients/device/disconnected");
}

#[test]
fn a_shared_subscription_gets_each_event_once() {
    for prefix in ["$share/backend", "$queue"] {
        let flock = start(3, "");
        let filter = format!("{prefix}/$SYS/brokers/+/clients/+/disconnected");
        let mut members = [0, 1].map(|node| watch(&flock, node, &format!("watcher{node}"), &filter));
        (0..30)
            .for_each(|n| connect(&flock, n % 3, &Options::new(Version::V5, &format!("d{n}"))).disconnect());
        let mut seen = BTreeSet::new();
        wait_for("all events", PATIENCE, || {
            let messages = members.iter_mut().filter_map(|it| it.message(Duration::from_millis(5)));
            messages.for_each(|it| assert!(seen.insert(it.topic)));
            (seen.len() == 30).then_some(())
        });
    }
}

#[test]
fn events_are_subject_to_the_rules_and_cannot_be_forged() {
    let flock = start(
        1,
        "no_match = \"allow\"\n[[auth.rule]]\npermission = \"deny\"\nclient_id = [\"spy\"]\naction = \"subscribe\"\ntopic = [\"$SYS/#\"]",
    );
    // An event may be published after its CONNACK, so only a watcher that subscribes first knows which events it gets.
    let mut watcher = watch(&flock, 0, "watcher", ALL);
    let mut spy = connect(&flock, 0, &Options::new(Version::V5, "spy"));
    assert_eq!(next(&mut watcher).0, "$SYS/brokers/node1/clients/spy/connected");
    assert!(!may_subscribe(&mut spy, ALL) && !may_subscribe(&mut spy, &format!("$share/g/{ALL}")));
    spy.try_publish("$SYS/brokers/node1/clients/other/connected", b"{}");
    spy.die();
    assert_eq!(next(&mut watcher).0, "$SYS/brokers/node1/clients/spy/disconnected");
}

#[test]
fn webhooks_have_each_brokers_own_words_for_a_disconnect() {
    let service = Service::start(|_| Reply::status(200));
    let hook = |format| {
        let url = format!("http://{}/{format}", service.address);
        format!(
            "[[webhook]]\nname = {format:?}\nformat = {format:?}\nurl = {url:?}\nevents = [\"client_disconnected\"]\n"
        )
    };
    let flock = start(1, &["emqx", "rmqtt", "comqtt"].map(hook).concat());
    let options = Options::new(Version::V311, "device");
    connect(&flock, 0, &options).die();
    let mut requests = Vec::new();
    let mut reasons = || {
        wait_for("three requests", PATIENCE, || {
            requests.extend(service.take_requests().into_iter().filter(|it| it.method == "POST"));
            (3 <= requests.len()).then_some(())
        });
        requests.sort_by_key(|it| it.path.clone());
        Vec::from_iter(
            requests
                .drain(..)
                .map(|it| it.field(if it.path == "/comqtt" { "payload" } else { "reason" }).to_owned()),
        )
    };
    // comqtt has the error of the last read in Base64: "EOF", and then "i/o timeout".
    assert_eq!(reasons(), ["RU9G", "tcp_closed", "RemoteClose"]);
    let _silent = connect(&flock, 0, &options.keep_alive(1));
    assert_eq!(reasons(), ["aS9vIHRpbWVvdXQ=", "keepalive_timeout", "KeepaliveTimeout"]);
}
