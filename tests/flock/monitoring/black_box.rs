//! `flockmq why` tells the fate of past messages, from the black boxes of all nodes.

use serde_json::{Value, json};

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::{PATIENCE, http, wait_until};

/// The exit status and all output of `flockmq why`.
fn why(node: &Node, arguments: &[&str]) -> (bool, String) {
    let output = flockmq(&[&["why", "--node", &node.http().to_string()], arguments].concat());
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

/// Waits until the last such message has these subscribers, each as `client node state reason`.
fn expect(node: &Node, arguments: &[&str], expected: &[&str]) -> Value {
    let look = || {
        let page: Value =
            serde_json::from_str(&why(node, &[arguments, &["--json"]].concat()).1).unwrap_or_default();
        page["messages"][0].clone()
    };
    let words = |it: &Value| {
        ["client", "node", "state", "reason"].map(|key| it[key].as_str().unwrap_or("-")).join(" ")
    };
    wait_until(&format!("the subscribers {expected:?}"), PATIENCE, look, |message| {
        message["subscribers"]
            .as_array()
            .is_some_and(|all| all.iter().map(words).eq(expected.iter().copied()))
    })
}

fn options(name: &str) -> Options {
    Options::new(Version::V5, name)
}

fn subscribe(node: &Node, options: &Options, filter: &str, qos: u8) -> Client {
    let mut client = Client::connect(node.mqtt(), options);
    client.subscribe(filter, qos);
    client
}

#[test]
fn each_subscriber_at_each_node_has_its_state_through_a_move_and_a_death() {
    let mut flock =
        Flock::start_with(3, |_, spec| spec.listener_lines = "[listener.mqtt]\nmax_queue = 1\n".to_owned());
    let [one, two, three] = &flock.nodes[..] else { unreachable!() };
    let away = options("away").persistent();
    subscribe(two, &away, "b/#", 1).disconnect();
    wait_until("no connection", PATIENCE, || two.metric("flockmq_connections"), |count| *count == 0.0);
    let mut reader = subscribe(one, &options("reader"), "b/#", 2);
    let _mute = subscribe(two, &options("mute"), "b/+", 1);
    let _glance = subscribe(three, &options("glance"), "b/+", 0);
    let mut member = subscribe(three, &options("member"), "$share/g/b/first", 1);
    let mut publisher = Client::connect(one.mqtt(), &options("publisher"));
    publisher.publish("b/first", b"one", 1);
    publisher.publish("b/second", b"two", 2);
    _ = [reader.expect_message(), reader.expect_message(), member.expect_message()];

    let (unacknowledged, sent) = ("mute node2 waiting unacknowledged", "glance node3 sent -");
    let delivered = ["member node3 delivered -", "reader node1 delivered -"];
    let first = expect(
        three,
        &["b/first"],
        &["away node2 waiting queued", unacknowledged, sent, delivered[0], delivered[1]],
    );
    assert_eq!(
        (&first["node"], &first["publisher"], &first["payload"], &first["complete"]),
        (&json!("node1"), &json!("publisher"), &json!("one"), &json!(true))
    );
    expect(
        two,
        &["b/#", "--payload", "tw"],
        &["away node2 dropped queue_full", unacknowledged, sent, delivered[1]],
    );
    let (_, text) = why(one, &["b/second"]);
    assert!(text.contains("4 subscribers: 1 delivered, 1 sent at QoS 0, 1 waiting, 1 dropped."), "{text}");
    assert!(text.contains("queue_full: the session's queue was full"), "{text}");

    let id = first["id"].as_str().expect("an id");
    let mut moved = Client::connect(one.mqtt(), &away);
    moved.expect_message();
    expect(two, &[id, "--client", "away"], &["away node1 delivered -"]);

    flock.nodes[2].kill();
    let rest = expect(&flock.nodes[1], &[id], &[unacknowledged, "away node1 delivered -", delivered[1]]);
    assert_eq!((&rest["complete"], &rest["nodes"][2]["state"]), (&json!(false), &json!("unknown")), "{rest}");
    assert!(why(&flock.nodes[0], &[id]).1.contains("The records of node3 are missing"));
}

#[test]
fn offline_subscriber_at_another_node_is_listed_first_for_a_message_at_qos_0() {
    for in_memory in [false, true] {
        let flock = Flock::start_with(2, |_, spec| spec.in_memory = in_memory);
        let [one, two] = &flock.nodes[..] else { unreachable!() };
        subscribe(two, &options("sleeper").persistent(), "b/#", 1).disconnect();
        wait_until("no connection", PATIENCE, || two.metric("flockmq_connections"), |count| *count == 0.0);
        flock.wait_route("b/#", &["node2"]);
        let mut reader = subscribe(one, &options("reader"), "b/+", 1);
        let mut publisher = Client::connect(one.mqtt(), &options("publisher"));
        publisher.publish("b/first", b"one", 0);
        reader.expect_message();
        for node in [one, two] {
            expect(node, &["b/first"], &["sleeper node2 dropped offline", "reader node1 sent -"]);
        }
    }
}

#[test]
fn a_lone_node_explains_refused_delayed_and_unwanted_messages_and_pages_through_them() {
    let mut flock = Flock::empty();
    let at = flock.spawn_ready(Spec::standalone("lone"));
    let node = &flock.nodes[at];
    let mut reader = subscribe(node, &options("reader"), "later", 1);
    let mut publisher = Client::connect(node.mqtt(), &options("publisher"));
    for topic in ["$SYS/mine", "nobody", "$delayed/3600/never", "$delayed/1/later"] {
        publisher.publish(topic, b"\x1b[31m", 0);
    }
    reader.expect_message();
    expect(node, &["later"], &["reader lone sent -"]);
    for (topic, sentence) in
        [("$SYS/mine", "(topic_refused)"), ("nobody", "No subscription matched."), ("never", "is delayed")]
    {
        let (is_found, text) = why(node, &[topic]);
        assert!(is_found && text.contains(sentence) && !text.contains('\x1b'), "{text}");
    }
    let (is_found, text) = why(node, &["later", "--payload", &"x".repeat(33)]);
    assert!(!is_found && text.contains("only the first 32 bytes"), "{text}");
    assert!(matches!(why(node, &["unknown"]), (false, text) if text.contains("the records begin at")));

    let (mut topics, mut after) = (Vec::new(), Some(String::new()));
    while let Some(position) = after {
        let answer =
            http::get(node.http(), &format!("/api/v1/messages?publisher=publisher&limit=1{position}"));
        let page: Value = serde_json::from_str(&answer.expect("an answer").body).expect("JSON");
        topics
            .extend(page["messages"].as_array().expect("messages").iter().map(|it| it["topic"].to_string()));
        after = page["next"].as_str().map(|next| format!("&after={next}"));
    }
    topics.sort();
    assert_eq!(topics, ["\"$SYS/mine\"", "\"later\"", "\"never\"", "\"nobody\""]);
}

#[test]
fn payloads_are_for_operators_and_a_disabled_black_box_says_so() {
    let flock = Flock::start_with(2, |at, spec| {
        let key = if at == 0 { "FLOCKMQ__HTTP__ALLOW_CHANGES" } else { "FLOCKMQ__BLACK_BOX__ENABLED" };
        spec.environment.push((key.to_owned(), "false".to_owned()));
    });
    let [viewed, off] = &flock.nodes[..] else { unreachable!() };
    let mut reader = subscribe(off, &options("reader"), "t", 0);
    Client::connect(viewed.mqtt(), &options("publisher")).publish("t", b"secret", 0);
    reader.expect_message();
    for node in [viewed, off] {
        let text =
            wait_until("a copy for node2", PATIENCE, || why(node, &["t"]).1, |it| it.contains("unknown"));
        assert!(text.contains("The black box of node2 is off") && !text.contains("secret"), "{text}");
    }
    assert_eq!(http::get(viewed.http(), "/api/v1/messages?payload=s").expect("an answer").status, 403);
}
