//! The events of clients, sessions and messages, and their order.

use serde_json::Value;

use super::{Target, alone, client, code_of, command, flock_with, texts};
use crate::support::mqtt::{Client, Options, Version};

const ALL: &str = "events = ['client_connect', 'client_connack', 'client_connected', 'client_disconnected',
    'client_subscribe', 'client_unsubscribe', 'session_created', 'session_terminated', 'session_subscribed',
    'session_unsubscribed', 'message_publish', 'message_delivered', 'message_acked', 'message_dropped', 'offline_message']";

/// The events of one client, each with its reason and payload if it has them.
fn story(events: &[Value], client: &str) -> Vec<String> {
    let line = |event: &Value| {
        ["event", "reason", "payload"]
            .iter()
            .filter_map(|it| event[it].as_str())
            .collect::<Vec<_>>()
            .join(" ")
    };
    events.iter().filter(|it| it["clientid"] == client).map(line).collect()
}

#[test]
fn all_events_of_a_client_arrive_in_order() {
    let target = Target::start();
    let mut flock = alone(&format!("[mqtt]\nmax_payload_size = 4\n{}", target.hook("hook", ALL)));
    let node = &mut flock.nodes[0];
    let mut lamp = Client::connect(node.mqtt(), &Options::new(Version::V5, "lamp").persistent());
    lamp.subscribe("gone", 0);
    lamp.unsubscribe("gone");
    lamp.subscribe("t", 1);
    lamp.publish("t", b"own", 1);
    lamp.expect_message();
    lamp.disconnect();
    let mut switch = client(node, "switch");
    switch.publish("t", b"lost", 0);
    switch.publish("t", b"kept", 1);
    assert_eq!(code_of(&mut switch, "t", "refused"), 0x97);
    command(node, &["clients", "lamp", "--kick", "--session"]);
    command(node, &["bans", "add", "client:thief"]);
    assert!(Client::refusal(node.mqtt(), &Options::new(Version::V5, "thief")).is_some());
    node.terminate();
    node.wait_exit();
    node.restart();

    let arrival = ["client_connect", "client_connack success", "session_created", "client_connected"];
    let lamp = [
        "client_subscribe",
        "session_subscribed",
        "client_unsubscribe",
        "session_unsubscribed",
        "client_subscribe",
        "session_subscribed",
        "message_publish own",
        "message_delivered own",
        "message_acked own",
        "client_disconnected disconnect",
        "message_dropped offline lost",
        "offline_message kept",
        "message_dropped session_ended kept",
        "session_terminated discarded",
    ];
    let switch = [
        "message_publish lost",
        "message_publish kept",
        "message_dropped packet_too_large refused",
        "client_disconnected ServerShuttingDown",
        "session_terminated disconnected",
    ];
    let count = 2 * arrival.len() + lamp.len() + switch.len() + 2;
    let events = target.events(count);
    assert_eq!(story(&events, "lamp"), [&arrival[..], &lamp].concat());
    assert_eq!(story(&events, "switch"), [&arrival[..], &switch].concat());
    assert_eq!(story(&events, "thief"), ["client_connect", "client_connack Banned"]);
    assert_eq!(events.len(), count, "the worker raises no events");
}

#[test]
fn a_disconnect_never_follows_the_next_connect() {
    let target = Target::start();
    let flock = flock_with(3, &target.hook("hook", "events = ['client_connected', 'client_disconnected']"));
    let mut open = Vec::new();
    for hop in 0..60 {
        let options = Options::new(Version::V5, "rover");
        let rover = Client::connect(
            flock.nodes[(hop + hop / 7) % 3].mqtt(),
            &if hop < 30 { options } else { options.persistent() },
        );
        if hop % 2 == 0 { open.push(rover) } else { rover.die() }
    }
    assert_eq!(texts(&target.events(120), "event"), ["client_connected", "client_disconnected"].repeat(60));
}

#[test]
fn a_refusal_is_counted_recorded_and_reported_for_every_kind_of_publisher() {
    let target = Target::start();
    let rules = "no_match = 'allow'\n[[auth.rule]]\npermission = 'deny'\ntopic = ['closed']\n[retained]\nmax_payload = 4\n";
    let hook =
        |name, source| target.hook(name, &format!("events = ['message_dropped']\nsource = '{source}'"));
    let flock = alone(&format!("{rules}{}{}", hook("hook", "#"), hook("system", "$SYS/#")));
    let node = &flock.nodes[0];
    let post = |topic: &str, payload: &str| {
        let message = serde_json::json!({ "topic": topic, "payload": payload, "retain": true });
        crate::access_control::managed_access::ask_as("", node, "POST /api/v1/publish", &message).0
    };
    assert_eq!([post("$SYS/posted", "a"), post("large", "too much")], [403, 507]);
    let with_will = |topic| Options::new(Version::V5, "lamp").will(topic, b"", 1);
    assert_eq!(Client::refusal(node.mqtt(), &with_will("closed")), Some(0x87));
    Client::connect(node.mqtt(), &with_will("$SYS/will")).die();
    target.events(4);
    let lamp = Client::connect(node.mqtt(), &with_will("later"));
    command(node, &["rules", "add", "deny", "--topic", "later"]);
    lamp.die();
    let refused = [
        ("$SYS/posted", "topic_refused"),
        ("$SYS/will", "topic_refused"),
        ("closed", "not_authorized"),
        ("large", "retained_full"),
        ("later", "not_authorized"),
    ];
    let events = target.events(refused.len());
    let mut reported = Vec::from_iter(texts(&events, "topic").into_iter().zip(texts(&events, "reason")));
    reported.sort_unstable();
    assert_eq!(reported, refused);
    for (topic, reason) in refused {
        assert!(command(node, &["why", topic, "--json"]).contains(reason), "{topic}");
    }
    assert_eq!(
        ["topic_refused", "not_authorized", "retained_full"].map(|it| super::dropped(node, it)),
        [2, 2, 1]
    );
}
