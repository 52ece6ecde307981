//! The data behind the dashboard: history, events, alarms, clients' pasts, slow subscribers, the retained tree and live
//! messages.

mod browsing;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, flockmq};
use crate::support::{PATIENCE, http, wait_until};

#[track_caller]
fn get(node: &Node, path: &str) -> Value {
    let answer = http::get(node.http(), &format!("/api/v1/{path}")).expect("the node answers");
    assert_eq!(answer.status, 200, "{path}: {}", answer.body);
    serde_json::from_str(&answer.body).expect("the answer is JSON")
}

#[track_caller]
fn wait(node: &Node, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    wait_until(path, PATIENCE, || get(node, path), is_wanted)
}

fn status_of(node: &Node, path: &str) -> u16 {
    http::get(node.http(), &format!("/api/v1/{path}")).expect("the node answers").status
}

/// Runs a command against `node`. Returns its success and its output.
fn run(node: &Node, arguments: &[&str]) -> (bool, String) {
    let output = flockmq(&[arguments, &["--node", &node.http().to_string()]].concat());
    (output.status.success(), String::from_utf8(output.stdout).expect("the output is text"))
}

fn connect(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

/// Separates two events at different nodes, whose times are rounded to milliseconds.
fn let_the_clock_advance() {
    std::thread::sleep(Duration::from_millis(10));
}

fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// These fields of each row, joined by spaces. A field without a value is left out.
fn fields(list: &Value, names: &[&str]) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let line = |row: &Value| {
        let values = names.iter().map(|name| &row[*name]).filter(|value| !value.is_null() && **value != "");
        values.map(text).collect::<Vec<_>>().join(" ")
    };
    rows(list).map(line).collect()
}

fn has(list: &Value, names: &[&str], line: &str) -> bool {
    fields(list, names).iter().any(|it| it == line)
}

fn sum(column: &Value) -> u64 {
    rows(column).filter_map(Value::as_u64).sum()
}

fn node_in<'a>(history: &'a Value, name: &str) -> &'a Value {
    rows(&history["nodes"]).find(|node| node["name"] == name).unwrap_or(&Value::Null)
}

/// A reader of server-sent events in the chunks of HTTP/1.1, which tell a clean end from a broken one.
struct Stream {
    socket: BufReader<TcpStream>,
    status: u16,
    text: String,
}

impl Stream {
    fn open(node: &Node, path: &str) -> Self {
        let mut socket = TcpStream::connect(node.http()).expect("the node listens");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        write!(socket, "GET /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("the node reads");
        let mut stream = Self { socket: BufReader::new(socket), status: 0, text: String::new() };
        stream.status = stream.line().split(' ').nth(1).and_then(|it| it.parse().ok()).expect("a status");
        while !stream.line().is_empty() {}
        stream
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.socket.read_line(&mut line).expect("the node writes"), 0, "the stream broke off");
        line.trim_end().to_owned()
    }

    /// The name and data of the next event; `None` after the last chunk.
    fn next(&mut self) -> Option<(String, Value)> {
        loop {
            while let Some((event, rest)) = self.text.clone().split_once("\n\n") {
                rest.clone_into(&mut self.text);
                if let Some((name, data)) =
                    event.strip_prefix("event: ").and_then(|it| it.split_once("\ndata: "))
                {
                    return Some((name.to_owned(), serde_json::from_str(data).expect("the data is JSON")));
                }
            }
            let mut chunk = vec![0; usize::from_str_radix(&self.line(), 16).expect("the size of a chunk")];
            if chunk.is_empty() {
                return None;
            }
            self.socket.read_exact(&mut chunk).expect("a whole chunk");
            self.line();
            self.text += &String::from_utf8(chunk).expect("events are text");
        }
    }
}

#[test]
fn a_standalone_node_has_a_history_from_its_start_and_ends_its_streams_when_it_stops() {
    let mut flock = Flock::start_standalone("solo", |_| {});
    let node = &flock.nodes[0];
    let first = get(node, "history");
    assert!(
        first["nodes"][0]["connected"][0] == 0 && has(&first["events"], &["kind"], "node_started"),
        "{first}"
    );
    assert_eq!(run(node, &["alarms"]), (true, "no alarms\n".to_owned()));
    let mut events = Stream::open(node, "events");
    assert_eq!([(); 2].map(|()| events.next().expect("an event").0), ["history", "alarms"]);

    let mut away = Client::connect(node.mqtt(), &Options::new(Version::V5, "away").persistent());
    away.subscribe("t", 1);
    away.disconnect();
    wait(node, "sessions?connected=false", |it| rows(&it["sessions"]).count() == 1);
    let mut publisher = connect(node, "publisher");
    publisher.publish("t", b"lost", 0);
    publisher.publish_many("t", 3);
    for step in ["second", "minute"] {
        let history = wait(node, &format!("history?step={step}"), |it| {
            let own = &it["nodes"][0];
            let last = |name: &str| rows(&own[name]).last().and_then(Value::as_u64);
            sum(&own["received"]) == 4 && ["queued", "connected", "away"].map(last) == [3, 1, 1].map(Some)
        });
        assert_eq!(sum(&history["nodes"][0]["losses"]["offline"]), 1, "{history}");
    }
    let past = wait(node, "clients/away/history", |it| rows(&it["queue"]).any(|it| it["longest"] == 3));
    assert_eq!(fields(&past["events"], &["kind", "reason"]), ["connected", "disconnected disconnect"]);

    let last = rows(&get(node, "history")["times"]).last().cloned().expect("a time");
    assert_eq!(get(node, &format!("history?since={last}"))["times"][0], last);
    assert_eq!(get(node, &format!("history?since={}", u64::MAX))["times"], json!([]));
    for path in
        ["history?step=hour", "history?since=-1", "alarms?x=1", "live?filter=a/%23/b", "live?payload=16385"]
    {
        assert_eq!(status_of(node, path), 400, "{path}");
    }

    let config = flock.directory().join("solo.toml");
    let renamed = std::fs::read_to_string(&config).expect("a config").replace("\"solo\"", "\"duo\"");
    std::fs::write(&config, renamed).expect("the config can be written");
    assert!(run(node, &["reload"]).0);
    let alarms = wait(node, "alarms", |it| has(&it["alarms"], &["name"], "restart_needed"));
    assert!(alarms["alarms"][0]["text"].to_string().contains("node.name"), "{alarms}");
    let is_news = |(name, data): &(String, Value)| name == "alarms" && data["alarms"] == alarms["alarms"];
    assert!(std::iter::from_fn(|| events.next()).any(|event| is_news(&event)));

    let mut watchers: Vec<Stream> = (0..17).map(|_| Stream::open(node, "live")).collect();
    assert_eq!(watchers.pop().map(|it| it.status), Some(429));
    node.terminate();
    for mut stream in watchers.into_iter().chain([events]) {
        assert_eq!(stream.status, 200);
        while stream.next().is_some() {}
    }
    assert!(flock.nodes[0].wait_exit().success());
    assert!(!flock.nodes[0].log().contains("tasks still running"));
}

#[test]
fn the_past_of_a_dead_node_stays_with_a_survivor_that_nobody_had_asked() {
    let mut flock = Flock::start(3);
    let dead = get(&flock.nodes[2], "cluster")["id"].as_str().expect("an id").to_owned();
    let mut lamp = connect(&flock.nodes[2], "lamp");
    lamp.publish_many("t", 7);
    // A report is a node's own part, and makes it fetch nothing. The arrival shows that a later one was fetched.
    let reported =
        |report: &Value, name: &str| rows(&report["seconds"]).map(|it| it[name].clone()).collect::<Value>();
    wait(&flock.nodes[2], "history/report", |it| sum(&reported(it, "received")) == 7);
    connect(&flock.nodes[2], "scout").disconnect();
    let_the_clock_advance();
    let _scout = connect(&flock.nodes[0], "scout");
    wait(&flock.nodes[0], "history/report", |it| rows(&reported(it, "arrivals")).any(Value::is_array));

    flock.nodes[2].kill();
    let survivor = &flock.nodes[0];
    let _lamp = connect(survivor, "lamp");
    let history = wait(survivor, "history", |it| {
        has(&it["events"], &["kind", "node"], "node_down node3")
            && sum(&it["nodes"][0]["arrivals"][&dead]) == 2
    });
    let gone = node_in(&history, "node3");
    assert_eq!((sum(&gone["received"]), &gone["state"]), (7, &json!("down")), "{history}");
    assert_eq!(fields(&history["unreachable"], &["name", "reason"]), ["node3 down"]);
    assert_eq!(sum(&node_in(&get(survivor, "history?step=minute"), "node3")["received"]), 7);
    assert_eq!(
        fields(&get(survivor, "clients/lamp/history")["events"], &["kind", "node", "reason", "from"]),
        ["connected node3", "disconnected node3 node_down", "connected node1 node3"]
    );

    let alarms = wait(survivor, "alarms", |it| it["alarms"][0]["seen_by"] == json!(["node1", "node2"]));
    assert_eq!(fields(&alarms["alarms"], &["name", "severity", "node"])[0], "node_down critical node3");
    assert!(!has(&alarms["alarms"], &["name"], "partition"), "one node of three is no partition: {alarms}");
    let (is_well, text) = run(survivor, &["alarms"]);
    assert!(!is_well && text.contains("node3 is down.") && text.contains("flockmq cluster forget"), "{text}");

    assert!(run(survivor, &["cluster", "forget", &dead[..8]]).0);
    assert!(run(&flock.nodes[1], &["cluster", "drain"]).0);
    let history = wait(survivor, "history", |it| {
        let events = ["node_forgotten node3", "drain_begun node2", "drain_ended node2", "node_left node2"];
        events.iter().all(|event| has(&it["events"], &["kind", "node"], event))
    });
    assert_eq!(sum(&node_in(&history, "node3")["received"]), 7);
    wait(survivor, "alarms", |it| !has(&it["alarms"], &["name"], "node_down"));
}

#[test]
fn clients_are_found_counted_and_followed_over_all_nodes_and_a_slow_one_is_named() {
    let flock = Flock::start_with(2, |_, spec| {
        spec.auth_lines = "[mqtt]\nmax_queue = 50\nmax_inflight = 10\n".into()
    });
    let [first, second] = &flock.nodes[..] else { panic!("two nodes") };
    let mut slow = connect(second, "lamp-slow");
    slow.subscribe("t", 1);
    let mut publisher = connect(first, "panel");
    publisher.publish_many("t", 65);

    let options = Options::new(Version::V5, "lamp-1").persistent();
    let _old = Client::connect(first.mqtt(), &options);
    let_the_clock_advance();
    let _new = Client::connect(second.mqtt(), &options);
    assert!(run(first, &["clients", "lamp-1", "--kick"]).0);
    wait(first, "sessions?connected=false", |it| rows(&it["sessions"]).count() == 1);
    let_the_clock_advance();
    let ban =
        http::post(first.http(), "/api/v1/bans", r#"{"who": "client:lamp-1"}"#).expect("the node answers");
    assert!(ban.status < 300 && Client::refusal(first.mqtt(), &options).is_some());
    let past = get(second, "clients/lamp-1/history");
    assert_eq!(
        fields(&past["events"], &["kind", "node", "reason", "from"]),
        [
            "connected node1",
            "disconnected node1 SessionTakenOver",
            "connected node2 node1",
            "disconnected node2 AdministrativeAction",
            "refused node1 Banned"
        ]
    );
    let refusal = &past["last_refusal"];
    assert!(
        refusal["node"] == "node1" && refusal["remedy"].to_string().contains("flockmq bans"),
        "{refusal}"
    );
    assert_eq!(get(first, "clients/nobody/history")["events"], json!([]));

    let found = wait(first, "search/clients?client=lamp", |it| it["counts"]["slow"] == 1);
    assert_eq!(found["counts"], json!({ "all": 2, "connected": 1, "away": 1, "slow": 1, "refused": 1 }));
    assert_eq!(
        fields(&found["clients"], &["client", "state", "queued"]),
        ["lamp-1 away 0", "lamp-slow slow 50"]
    );
    assert_eq!(found["total"], 3);
    let listed = |query: &str| {
        fields(&get(first, &format!("search/clients?{query}"))["clients"], &["client", "reason"])
    };
    assert_eq!(listed("state=refused"), ["lamp-1 Banned"]);
    assert_eq!(listed("state=connected&limit=1&after=lamp-slow"), ["panel"]);
    assert_eq!(fields(&get(first, "clients?slow=true")["clients"], &["client"]), ["lamp-slow"]);
    let (is_done, text) = run(first, &["clients", "--slow"]);
    assert!(is_done && text.contains("lamp-slow") && !text.contains("panel"), "{text}");
    let alarms = wait(first, "alarms", |it| rows(&it["alarms"]).count() == 3);
    assert_eq!(
        fields(&alarms["alarms"], &["name", "node", "subject"]),
        ["messages_dropped node2 queue_full", "queue_nearly_full node2", "slow_subscribers node2"]
    );
    assert!(alarms["alarms"][1]["text"].to_string().contains("lamp-slow"), "{alarms}");
    assert_eq!(second.metric("flockmq_slow_subscribers"), 1.0);
    let log = second.log();
    let named: Vec<&str> = log.lines().filter(|line| line.contains("slow subscriber")).collect();
    assert!(named.len() == 1 && named[0].contains("lamp-slow"), "{log}");

    (0..60).for_each(|_| drop(slow.expect_message()));
    wait(first, "history", |it| {
        let events = ["alarm_raised node2 slow_subscribers", "alarm_cleared node2 slow_subscribers"];
        events.iter().all(|event| has(&it["events"], &["kind", "node", "alarm"], event))
    });
    assert_eq!(second.metric("flockmq_slow_subscribers"), 0.0);
}

#[test]
fn the_retained_tree_has_the_topics_of_all_nodes_level_by_level() {
    let flock = Flock::start_with(2, |_, spec| spec.auth_lines = "[retained]\nmode = \"fetch\"\n".into());
    let mut clients = [0, 1].map(|at| connect(&flock.nodes[at], &format!("publisher{at}")));
    // `a-1` sorts between `a` and the topics below it.
    for topic in ["g", "g/a", "g/a-1/x", "g/a/x", "g//x", "g/c", "g0/a"] {
        clients[0].retain(topic, topic.as_bytes());
    }
    for topic in ["g/a/y/z", "g/b", "g/d/x", "g/d/y"] {
        clients[1].retain(topic, topic.as_bytes());
    }
    let tree = |query: &str| get(&flock.nodes[1], &format!("retained/tree?{query}"));
    let children = |page: &Value| fields(&page["children"], &["topic", "below"]);
    let all = tree("under=g&payload=2");
    assert_eq!(children(&all), ["g/ 1", "g/a 2", "g/a-1 1", "g/b 0", "g/c 0", "g/d 2"]);
    assert_eq!([&all["topics"], &all["branches"], &all["next"]], [&json!(9), &json!(6), &Value::Null]);
    let values: Value = rows(&all["children"]).map(|child| child["message"]["payload"].clone()).collect();
    assert_eq!(values, json!([null, "g/", null, "g/", "g/", null]));

    let page = tree("under=g&limit=2");
    assert_eq!((children(&page), &page["next"]), (vec!["g/ 1".to_owned(), "g/a 2".to_owned()], &json!("a")));
    assert_eq!(page["rest"], json!({ "first": "a-1", "last": "d", "branches": 4, "topics": 5 }));
    assert_eq!(children(&tree("under=g&limit=2&after=a")), ["g/a-1 1", "g/b 0"]);
    assert_eq!(children(&tree("after=%25")), ["g 9", "g0 1"]);
    assert_eq!(tree("under=nothing")["topics"], 0);
}

#[test]
fn live_messages_of_all_nodes_are_counted_and_sampled_without_a_subscription() {
    let flock = Flock::start(2);
    let mut member = connect(&flock.nodes[1], "member");
    member.subscribe("$share/workers/jobs/#", 0);
    let mut stream = Stream::open(&flock.nodes[0], "live?filter=jobs/%23&payload=8");
    let mut next = || stream.next().expect("an event");
    while next().1["unreachable"] != json!([]) {}

    let mut publisher = connect(&flock.nodes[1], "publisher");
    publisher.publish("other", b"unseen", 1);
    publisher.publish("jobs/first", b"\n\ndata: 1", 1);
    let first = std::iter::repeat_with(&mut next).find(|(name, _)| name == "message").expect("a message").1;
    let names = ["node", "topic", "publisher", "qos", "payload", "payload_bytes", "payload_truncated"];
    assert_eq!(fields(&json!([first]), &names), ["node2 jobs/first publisher 1 \n\ndata:  9 true"]);

    publisher.publish_many("jobs/many", 500);
    let (mut matched, mut shown, mut seconds) = (0, 1, 1);
    while matched < 501 {
        match next() {
            (name, _) if name == "message" => shown += 1,
            (_, rate) => {
                matched += rate["matched"].as_u64().expect("a count");
                seconds += rate["ms"].as_u64().expect("a time").div_ceil(1_000);
            }
        }
    }
    assert!(matched == 501 && (2..=20 * seconds).contains(&shown), "{shown} of {matched} in {seconds} s");
    (0..501).for_each(|_| drop(member.expect_message()));
    assert_eq!(flock.nodes[1].metric("flockmq_messages_forwarded_total"), 0.0);
    assert!(flock.nodes.iter().all(|node| get(node, "ledger")["balances"] == true));
    let peer = get(&flock.nodes[1], "cluster")["id"].as_str().expect("an id").to_owned();
    assert_eq!(status_of(&flock.nodes[0], &format!("at/{peer}/live")), 400);
}

#[test]
fn payloads_are_for_operators_only() {
    let flock = Flock::start_standalone("solo", |spec| {
        spec.environment.push(("FLOCKMQ__HTTP__ALLOW_CHANGES".into(), "false".into()));
    });
    let paths = ["live", "live/batch", "retained/tree?payload=1", "retained/tree", "history", "alarms"];
    assert_eq!(paths.map(|path| status_of(&flock.nodes[0], path)), [403, 403, 403, 200, 200, 200]);
}
