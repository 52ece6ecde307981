//! `flockmq trace` shows each step of a client or a topic over all nodes, in order.

use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, PROGRAM, flockmq};
use crate::support::{PATIENCE, http, wait_for, wait_until};

/// A reader of one trace, in small pages.
struct Reader {
    id: String,
    cursor: String,
    steps: Vec<Value>,
}

impl Reader {
    #[track_caller]
    fn start(node: &Node, order: &Value) -> Self {
        let answer = http::post(node.http(), "/api/v1/traces", &order.to_string()).unwrap();
        assert_eq!(answer.status, 200, "{}", answer.body);
        let answer: Value = serde_json::from_str(&answer.body).unwrap();
        Self {
            id: answer["trace"]["id"].as_str().unwrap().to_owned(),
            cursor: String::new(),
            steps: Vec::new(),
        }
    }

    /// Reads the next page. Returns whether it was the last.
    fn read(&mut self, node: &Node) -> bool {
        let path = format!("/api/v1/traces/{}?limit=7&cursor={}", self.id, self.cursor);
        let page: Value = serde_json::from_str(&http::get(node.http(), &path).unwrap().body).unwrap();
        self.steps.extend(page["steps"].as_array().unwrap().iter().cloned());
        self.cursor = page["cursor"].as_str().unwrap().to_owned();
        page["done"] == true
    }

    /// Reads until a line has each of these beginnings, and checks their order.
    #[track_caller]
    fn expect(&mut self, node: &Node, expected: &[&str]) {
        let has_all =
            |lines: &Vec<String>| expected.iter().all(|it| lines.iter().any(|line| line.starts_with(it)));
        let look = || {
            self.read(node);
            self.steps.iter().map(line).collect()
        };
        let lines = wait_until(&format!("the steps {expected:#?}"), PATIENCE, look, has_all);
        let mut rest = lines.iter();
        for step in expected {
            assert!(rest.any(|line| line.starts_with(step)), "{step:?} is out of order in {lines:#?}");
        }
    }
}

fn line(step: &Value) -> String {
    let fields = ["node", "kind", "packet", "client", "peer", "topic", "detail"];
    fields.iter().filter_map(|name| step[name].as_str()).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn command(node: &Node, arguments: &[&str]) -> String {
    let http = node.http().to_string();
    let output = flockmq(&[arguments, &["--node", &http]].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_client_is_followed_from_node_to_node_although_a_clock_is_wrong() {
    let clock = Clock::new();
    clock.set("-30s");
    let flock = Flock::start_with(3, |at, spec| match at {
        1 => spec.environment = clock.environment(),
        2 => spec.auth_lines = "[black_box]\nenabled = false".to_owned(),
        _ => {}
    });
    let [first, second, third] = [0, 1, 2].map(|n| &flock.nodes[n]);
    let options = Options::new(Version::V311, "lamp").persistent();
    let mut lamp = Client::connect(first.mqtt(), &options);
    let mut panel = Client::connect(second.mqtt(), &Options::new(Version::V5, "panel"));
    panel.subscribe("state", 1);
    let mut trace = Reader::start(third, &json!({ "client": "lamp" }));

    lamp.ping();
    lamp.subscribe("set", 2);
    lamp.publish("state", b"hush", 1);
    panel.expect_message();
    panel.publish("other", b"", 1);
    trace.expect(
        third,
        &[
            "node1 packet_in PINGREQ lamp",
            "node1 packet_out PINGRESP lamp",
            "node1 packet_in SUBSCRIBE lamp set",
            "node1 packet_out SUBACK lamp set packet_id=1 reason=GrantedQos2",
            "node1 packet_in PUBLISH lamp state qos=1 packet_id=2 bytes=4",
            "node1 accepted lamp state",
            "node1 forwarded node2 state",
            "node2 received lamp state",
            "node2 sent panel state",
            "node2 acknowledged panel state",
        ],
    );

    let mut moved = Client::connect(third.mqtt(), &options);
    trace.expect(
        third,
        &["node3 packet_in CONNECT lamp", "node1 closed lamp closed_by_node: SessionTakenOver"],
    );
    panel.publish("set", &vec![b'x'; 100_000], 2);
    moved.expect_message();
    trace.expect(
        third,
        &[
            "node3 packet_out CONNACK lamp reason=Success session_present",
            "node3 received panel set",
            "node3 sent lamp set",
            "node3 packet_out PUBLISH lamp set qos=2 packet_id=1 bytes=100000",
            "node3 packet_in PUBREC lamp set",
            "node3 packet_out PUBREL lamp set",
        ],
    );
    moved.disconnect();
    trace.expect(third, &["node3 packet_in DISCONNECT lamp", "node3 closed lamp disconnect"]);
    panel.publish("set", b"", 1);
    panel.publish("set", b"", 0);
    trace.expect(third, &["node3 queued lamp set", "node3 dropped lamp set offline"]);

    command(third, &["bans", "add", "client:lamp"]);
    let refusal = Client::refusal(third.mqtt(), &Options::new(Version::V5, "lamp").user("fin", "hush"));
    assert!(refusal.is_some());
    trace.expect(third, &["node3 packet_out CONNACK lamp reason=Banned", "node3 closed lamp refused"]);

    command(second, &["trace", "--stop", &trace.id]);
    wait_for("the last page", PATIENCE, || trace.read(third).then_some(()));
    let all = json!(trace.steps).to_string();
    assert!(all.contains("user=fin") && !all.contains("hush") && !all.contains("other"), "{all}");
    let text = command(second, &["trace", "--read", &trace.id]);
    assert_eq!(text.lines().count(), trace.steps.len(), "{text}");
    assert!(command(first, &["trace", "--list"]).contains("client lamp"));
}

#[test]
fn a_topic_is_followed_into_a_file_also_on_a_node_that_restarts() {
    let mut flock = Flock::start(2);
    let file = flock.directory().join("trace.json");
    let http = flock.nodes[0].http().to_string();
    let mut tracing = Command::new(PROGRAM)
        .args(["trace", "--topic", "a/+", "--for", "2m", "--json", "--node", &http, "--output"])
        .arg(&file)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let has_trace = |node: &Node| {
        let traces = || http::get(node.http(), "/api/v1/traces?scope=node").unwrap().body;
        wait_until("the node has the trace", PATIENCE, traces, |it| it.contains("a/+"));
    };
    has_trace(&flock.nodes[1]);
    flock.nodes[1].kill();
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    flock.wait_converged(2);
    has_trace(&flock.nodes[1]);

    let mut reader = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "reader"));
    reader.subscribe("#", 0);
    let mut writer = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "writer"));
    writer.publish("b/1", b"", 1);
    writer.publish("a/1", b"", 1);
    reader.messages_before("a/1");
    let read = || std::fs::read_to_string(&file).unwrap();
    wait_until("the message is in the file", PATIENCE, read, |it| it.contains(r#""detail":"qos=0 bytes=0""#));
    let pid = rustix::process::Pid::from_child(&tracing);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    assert!(wait_for("the command ends", PATIENCE, || tracing.try_wait().unwrap()).success());

    let steps = read().lines().map(|it| serde_json::from_str(it).unwrap()).collect::<Vec<Value>>();
    let lines: Vec<String> = steps.iter().filter(|step| step["kind"] != "gap").map(line).collect();
    let (acknowledged, lines): (Vec<_>, Vec<_>) = lines.iter().partition(|line| line.contains("PUBACK"));
    assert_eq!(acknowledged, ["node1 packet_out PUBACK writer a/1 packet_id=2"]);
    let expected = [
        "node2 packet_in SUBSCRIBE reader # packet_id=1 filter=# qos=0",
        "node2 packet_out SUBACK reader # packet_id=1 reason=Success",
        "node1 packet_in PUBLISH writer a/1 qos=1 packet_id=2 bytes=0",
        "node1 accepted writer a/1 qos=1 bytes=0",
        "node1 forwarded node2 a/1 ",
        "node2 received writer a/1 qos=1 bytes=0",
        "node2 sent reader a/1 qos=0",
        "node2 packet_out PUBLISH reader a/1 qos=0 bytes=0",
    ];
    let at =
        |node: &str| lines.iter().map(|it| it.as_str()).filter(|it| it.starts_with(node)).collect::<Vec<_>>();
    assert_eq!(
        [at("node1"), at("node2")].concat(),
        [&expected[2..5], &expected[..2], &expected[5..]].concat()
    );
    assert!(command(&flock.nodes[1], &["trace", "--list"]).contains("ended"), "Ctrl-C ends it on all nodes");
}

#[test]
fn traces_end_by_themselves_and_are_limited_and_for_operators() {
    let flock = Flock::start_with(2, |at, spec| {
        if at == 1 {
            spec.environment.push(("FLOCKMQ__HTTP__ALLOW_CHANGES".to_owned(), "false".to_owned()));
        }
    });
    let (node, closed) = (&flock.nodes[0], &flock.nodes[1]);
    let post = |node: &Node, order: &str| http::post(node.http(), "/api/v1/traces", order).unwrap();
    let short = Reader::start(node, &json!({ "topic": "#", "seconds": 1 }));
    let events = http::get(node.http(), &format!("/api/v1/traces/{}/events", short.id)).unwrap().body;
    assert!(
        events.contains("\nevent: steps\n") && events.contains("\nid: ") && events.contains(r#""done":true"#),
        "{events}"
    );

    for wrong in
        ["{}", r#"{"client":"a","topic":"b"}"#, r#"{"topic":"a/#/b"}"#, r#"{"client":"a","seconds":0}"#]
    {
        assert_eq!(post(node, wrong).status, 400, "{wrong}");
    }
    assert_eq!(http::get(node.http(), "/api/v1/traces/0000000000000000?scope=node").unwrap().status, 404);
    assert_eq!(post(closed, r#"{"client":"a"}"#).status, 403);
    for path in ["".to_owned(), format!("/{}", short.id), format!("/{}/events", short.id)] {
        assert_eq!(http::get(closed.http(), &format!("/api/v1/traces{path}")).unwrap().status, 403);
    }
    for _ in 0..8 {
        let answer = post(node, r#"{"client":"a"}"#);
        assert!(answer.status == 200 && answer.body.contains("not allowed"), "node2 is named: {answer:?}");
    }
    assert_eq!(post(node, r#"{"client":"a"}"#).status, 409);
}
