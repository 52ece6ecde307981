//! The requests behind the dashboard's pages Topics, Clients and Nodes.

use serde_json::{Value, json};

use super::{connect, fields, get, let_the_clock_advance, rows, status_of, wait};
use crate::support::flock::Flock;
use crate::support::http;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;

/// Two nodes that a busy machine does not make look dead.
fn pair(lines: &str) -> Flock {
    Flock::start_with(2, |_, spec| {
        spec.cluster_lines = "dead_after = \"60s\"".to_owned();
        lines.clone_into(&mut spec.auth_lines);
    })
}

/// The first answer to which all nodes have contributed.
fn whole(node: &Node, path: &str) -> Value {
    wait(node, path, |it| it["unreachable"] == json!([]))
}

fn post(node: &Node, path: &str, body: &Value) -> u16 {
    http::post(node.http(), &format!("/api/v1/{path}"), &body.to_string()).expect("the node answers").status
}

fn delete(node: &Node, path: &str) -> (u16, Value) {
    let answer = http::delete(node.http(), &format!("/api/v1/{path}")).expect("the node answers");
    (answer.status, serde_json::from_str(&answer.body).expect("the answer is JSON"))
}

fn sums(row: &Value) -> [u64; 3] {
    ["retained", "unretained", "messages"].map(|name| row["total"][name].as_u64().expect("a count"))
}

#[test]
fn the_topics_of_all_nodes_form_one_tree_that_is_searched_and_pruned() {
    for mode in ["", "[retained]\nmode = \"fetch\"\n"] {
        let flock = pair(mode);
        let [first, second] = &flock.nodes[..] else { panic!("two nodes") };
        let (mut here, mut there) = (connect(first, "here"), connect(second, "there"));
        here.publish("farm/unseen", b"nobody looks", 1);
        ["farm/Äpfel", "farm/Äpfel/red", "farm/Äpfel-2"]
            .iter()
            .for_each(|topic| there.retain(topic, b"kept"));
        wait(first, "topics?under=farm", |it| sums(it) == [3, 0, 0] && it["unreachable"] == json!([]));

        for number in 0..40 {
            here.publish(&format!("farm/cow/{number:02}"), b"here", 1);
            there.publish(&format!("farm/cow/{number:02}"), b"there", 1);
        }
        there.publish("farm/bell", b"ring", 1);
        let page = whole(first, "topics?under=farm&limit=3&payload=9");
        let shown = fields(&page["children"], &["topic", "has_children", "retained"]);
        assert_eq!(shown, ["farm/bell false false", "farm/cow true false", "farm/Äpfel true true"]);
        assert_eq!(
            rows(&page["children"]).map(sums).collect::<Vec<_>>(),
            [[0, 1, 1], [0, 40, 80], [2, 0, 0]]
        );
        assert_eq!([0, 2].map(|row| page["children"][row]["message"]["payload"].clone()), ["ring", "kept"]);
        assert_eq!(page["next"], "farm/Äpfel");

        let found = |query: &str| fields(&whole(first, &format!("topics?{query}"))["children"], &["topic"]);
        assert_eq!(found("under=farm/cow&after=farm/cow/37"), ["farm/cow/38", "farm/cow/39"]);
        assert_eq!(found("find=%C3%A4PFEL/R"), ["farm/Äpfel/red"]);
        assert_eq!(found("find=farm/+/07"), ["farm/cow/07"]);
        assert!(!whole(first, "topics?find=bell").to_string().contains("ring"));
        assert_eq!(status_of(first, "topics?find=a&under=b"), 400);

        let properties = json!({ "content_type": "text/plain", "user": [["a", "b"]] });
        assert_eq!(
            post(
                second,
                "publish",
                &json!({ "topic": "farm/bell", "payload": "dong", "properties": properties })
            ),
            200
        );
        let history = whole(first, "topics/history?topic=farm/bell&payload=99");
        assert_eq!(
            fields(&history["messages"], &["node", "publisher", "payload"]),
            ["node2 there ring", "node2 dong"]
        );
        assert_eq!(history["messages"][1]["properties"]["user"], properties["user"]);
        assert!(!whole(first, "topics/history?topic=farm/bell").to_string().contains("text/plain"));

        assert_eq!(delete(first, "retained/tree?under=%23").0, 400);
        assert_eq!(delete(first, "retained/tree?under=farm/%C3%84pfel").1["removed"], 2);
        wait(second, "retained", |it| fields(&it["retained"], &["topic"]) == ["farm/Äpfel-2"]);
    }
}

#[test]
fn an_operator_edits_a_clients_subscriptions_and_reads_its_counters_at_another_node() {
    let mut flock =
        pair("no_match = \"allow\"\n[[auth.rule]]\npermission = \"deny\"\ntopic = [\"secret/#\"]\n");
    let [first, second] = &flock.nodes[..] else { panic!("two nodes") };
    let options = Options::new(Version::V5, "Lamp").persistent().will("gone", b"bye", 1);
    let (mut lamp, mut panel) = (Client::connect(second.mqtt(), &options), connect(first, "panel"));
    let add = |client, filter| {
        post(first, &format!("clients/{client}/subscriptions"), &json!({ "filter": filter, "qos": 1 }))
    };
    lamp.retain("light/old", b"12345");
    assert_eq!([add("Lamp", "secret/x"), add("Lamp", "a/#/b"), add("nobody", "a")], [409, 400, 404]);
    assert_eq!([add("Lamp", "light/#"), add("Lamp", "spare")], [200, 200]);
    assert_eq!(lamp.expect_message().topic, "light/old");
    flock.wait_route("light/#", &["node2"]);
    panel.publish("light/new", b"on", 1);
    assert_eq!(lamp.expect_message().topic, "light/new");

    let details = wait(first, "clients/Lamp/details?payload=9", |it| it["nodes"][0]["delivered"] == 2);
    assert_eq!(fields(&details["nodes"], &["node", "received", "received_bytes"]), ["node2 1 5"]);
    assert_eq!(details["nodes"][0]["will"]["payload"], "bye");
    assert_eq!(whole(first, "clients/Lamp/details")["nodes"][0]["will"]["payload"], Value::Null);
    let found =
        |text: &str| fields(&whole(first, &format!("search/clients?find={text}"))["clients"], &["client"]);
    assert_eq!(found("lAM"), ["Lamp"]);
    assert_eq!(found("127.0.0."), ["Lamp", "panel"]);

    lamp.disconnect();
    wait(first, "sessions?connected=false", |it| it["sessions"][0]["away_seconds"].is_u64());
    panel.publish("light/new", b"lost", 0);
    wait(first, "clients/Lamp/details", |it| it["nodes"][0]["dropped"] == json!({ "offline": 1 }));
    assert_eq!(add("Lamp", "late"), 409);
    assert_eq!([(); 2].map(|()| delete(first, "clients/Lamp/subscriptions?filter=spare").0), [200, 404]);
    flock.wait_route("spare", &[]);

    flock.nodes[1].kill();
    flock.nodes[1].restart();
    wait(&flock.nodes[0], "subscriptions", |it| {
        fields(&it["subscriptions"], &["filter", "qos"]) == ["light/# 1"]
    });
}

#[test]
fn the_reader_of_a_stream_is_removed_by_its_listed_name_and_cannot_be_added() {
    let flock = Flock::start_standalone("solo", |spec| {
        spec.auth_lines = "[[stream]]\nname = \"s\"\nsource = \"a/#\"\n".to_owned();
    });
    let (node, path) = (&flock.nodes[0], "clients/reader/subscriptions");
    let mut reader = connect(node, "reader");
    reader.subscribe("$stream/s/a/b", 1);
    assert_eq!(post(node, path, &json!({ "filter": "$stream/s/a/c" })), 409);
    assert_eq!(delete(node, &format!("{path}?filter=$stream/s/a/b")).0, 200);
    assert_eq!(get(node, "subscriptions?client=reader")["subscriptions"], json!([]));
}

#[test]
fn a_client_that_all_nodes_refuse_has_one_row_until_one_lets_it_in() {
    let flock = pair("");
    let [first, second] = &flock.nodes[..] else { panic!("two nodes") };
    assert_eq!(post(first, "bans", &json!({ "who": "client:pump" })), 200);
    for node in [first, second] {
        wait(node, "bans", |it| it["bans"] != json!([]));
        assert!(
            Client::refusal(node.mqtt(), &Options::new(Version::V5, "pump").user("Gardener", "x")).is_some()
        );
        wait(node, "search/clients?scope=node", |it| it["counts"]["refused"] == 1);
    }
    let found = whole(first, "search/clients?state=refused&find=gARD");
    assert_eq!(fields(&found["clients"], &["client", "user"]), ["pump Gardener"]);
    assert_eq!(found["counts"]["refused"], 1);

    assert_eq!(delete(second, "bans?who=client:pump").0, 200);
    let_the_clock_advance();
    let _pump = connect(second, "pump");
    wait(first, "search/clients", |it| it["counts"]["refused"] == 0 && it["counts"]["connected"] == 1);
}

#[test]
fn a_node_shows_its_resources_and_listeners() {
    let flock = Flock::start_standalone("solo", |_| {});
    let node = &flock.nodes[0];
    let _client = connect(node, "one");
    let listener = format!("tcp {} 1", node.mqtt());
    wait(node, "nodes", |it| {
        fields(&it["nodes"][0]["listeners"], &["type", "bind", "connections"]) == [listener.as_str()]
    });
    let vitals = &get(node, "nodes")["nodes"][0];
    assert_eq!(vitals["version"], env!("CARGO_PKG_VERSION"));
    let number = |name: &str| vitals[name].as_u64().expect("a number");
    assert!((1 << 20..number("memory_bytes_max")).contains(&number("memory_bytes")), "{vitals}");
    assert!(
        (1..=number("disk_bytes")).contains(&number("disk_free_bytes")) && 0 < number("cpu_ms"),
        "{vitals}"
    );
}
