//! Cluster-wide listings from any node: merged, filtered and paginated, with unreachable nodes reported.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, flockmq};
use crate::support::{PATIENCE, http, wait_until};

#[track_caller]
fn json(node: &Node, path: &str) -> Value {
    let body = http::get(node.http(), path).expect("the node answers").body;
    serde_json::from_str(&body).unwrap_or_else(|error| panic!("{path}: {error}: {body}"))
}

/// Runs a command against `node`. Returns success, the stdout lines with whitespace collapsed, and stderr.
#[track_caller]
fn ask(node: &Node, arguments: &[&str]) -> (bool, Vec<String>, String) {
    let address = node.http().to_string();
    let output = flockmq(&[arguments, &["--node", &address]].concat());
    let text = String::from_utf8(output.stdout).expect("the output is text");
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let complaint = String::from_utf8(output.stderr).expect("a complaint is text");
    (output.status.success(), text.lines().map(words).collect(), complaint)
}

fn connect(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

fn persistent(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name).persistent())
}

#[track_caller]
fn names(answer: &Value, list: &str, field: &str) -> Vec<String> {
    let rows = answer[list].as_array().unwrap_or_else(|| panic!("no {list} in {answer}"));
    rows.iter().map(|row| row[field].as_str().expect("a name").to_owned()).collect()
}

#[test]
fn every_node_lists_the_clients_and_subscriptions_of_all() {
    let flock = Flock::start_for_api(3);
    let mut a = connect(&flock.nodes[2], "meter-a");
    let mut b = connect(&flock.nodes[0], "meter-b");
    let mut c = persistent(&flock.nodes[1], "panel/1");
    for (client, filter) in [(&mut a, "s/+"), (&mut b, "s/#"), (&mut c, "s/1")] {
        client.subscribe(filter, 1);
    }
    a.subscribe("other", 1);
    for node in &flock.nodes {
        let answer = json(node, "/api/v1/clients");
        assert_eq!(names(&answer, "clients", "client"), ["meter-a", "meter-b", "panel/1"]);
        assert_eq!(names(&answer, "clients", "node"), ["node3", "node1", "node2"]);
        assert_eq!(answer["unreachable"], Value::Array(Vec::new()));
        let connection = &answer["clients"][2]["connection"];
        assert!(connection["address"].as_str().is_some_and(|it| it.starts_with("127.0.0.1:")), "{answer}");
        assert_eq!((&connection["version"], &connection["clean_start"]), (&"5.0".into(), &false.into()));
        let answer = json(node, "/api/v1/subscriptions?topic=s/1");
        assert_eq!(names(&answer, "subscriptions", "filter"), ["s/+", "s/#", "s/1"]);
    }
    let node = &flock.nodes[0];
    assert_eq!(names(&json(node, "/api/v1/clients?client=meter-*"), "clients", "client").len(), 2);
    assert_eq!(names(&json(node, "/api/v1/clients?node=node2"), "clients", "client"), ["panel/1"]);
    assert_eq!(names(&json(node, "/api/v1/clients?scope=node"), "clients", "client"), ["meter-b"]);
    assert_eq!(names(&json(node, "/api/v1/clients/panel%2F1"), "clients", "node"), ["node2"]);
    assert_eq!(http::get(node.http(), "/api/v1/clients/nobody").expect("an answer").status, 404);

    let (is_well, lines, complaint) = ask(node, &["clients"]);
    assert!(is_well, "{complaint}");
    assert!(lines[0].starts_with("node client user address version connected"), "{lines:#?}");
    assert!(lines[1].starts_with("node3 meter-a 127.0.0.1:"), "{lines:#?}");
    assert_eq!(lines.len(), 4, "{lines:#?}");
    let (_, lines, _) = ask(node, &["subscriptions", "--topic", "s/1", "--id", "panel"]);
    assert_eq!(lines, ["node client filter qos options id", "node2 panel/1 s/1 1"]);
    let (_, lines, _) = ask(node, &["clients", "panel/1"]);
    assert!(lines.iter().any(|line| line == "version 5.0"), "{lines:#?}");
    let (is_well, _, complaint) = ask(node, &["clients", "nobody"]);
    assert_eq!((is_well, complaint.as_str()), (false, "flockmq: there is no client \"nobody\"\n"));
    let (is_well, lines, complaint) = ask(node, &["clients", "--limit", "2"]);
    assert!(is_well && lines.len() == 3, "{lines:#?}");
    assert!(complaint.contains("there are more clients"), "{complaint}");

    c.die();
    let offline = || ask(node, &["sessions", "--offline"]).1;
    let lines = wait_until("its session is kept", PATIENCE, offline, |lines| lines.len() == 2);
    assert!(lines[1].starts_with("node2 panel/1 no"), "{lines:#?}");
    assert_eq!(names(&json(node, "/api/v1/clients"), "clients", "client"), ["meter-a", "meter-b"]);
}

/// Some clients stay connected while others connect and disconnect between pages.
#[test]
fn pages_have_no_holes_and_no_repeats_while_clients_come_and_go() {
    let flock = Flock::start_for_api(3);
    let name = |n: usize| format!("stays-{n:02}");
    let _staying: Vec<Client> = (0..18).map(|n| connect(&flock.nodes[n % 3], &name(n))).collect();
    let expected: BTreeSet<String> = (0..18).map(name).collect();
    for limit in [1, 4, 7] {
        let mut found: Vec<String> = Vec::new();
        let mut passing: Vec<Client> = Vec::new();
        let mut after = String::new();
        loop {
            let round = found.len();
            passing.clear();
            passing.extend((0..3).map(|n| connect(&flock.nodes[n], &format!("stays-{n}{round:02}-passes"))));
            let path = format!("/api/v1/clients?limit={limit}&after={after}");
            let answer = json(&flock.nodes[found.len() % 3], &path);
            assert_eq!(answer["unreachable"], Value::Array(Vec::new()));
            found.extend(names(&answer, "clients", "client"));
            let Some(next) = answer["next"].as_str() else { break };
            after = next.to_owned();
        }
        let unique: BTreeSet<String> = found.iter().cloned().collect();
        assert_eq!(unique.len(), found.len(), "{found:?}");
        assert!(unique.is_superset(&expected), "{found:?}");
    }
}

#[test]
fn kick_disconnects_a_client_of_another_node() {
    let flock = Flock::start_for_api(3);
    let mut far = persistent(&flock.nodes[2], "far");
    far.subscribe("t", 1);
    let (is_well, lines, complaint) = ask(&flock.nodes[0], &["clients", "far", "--kick"]);
    assert!(is_well, "{complaint}");
    assert_eq!(lines, ["far on node3 is disconnected; its session is kept"]);
    assert!(far.wait_closed(PATIENCE));
    assert_eq!(far.disconnect_reason, Some(0x98));
    let mut far = persistent(&flock.nodes[2], "far");
    assert!(far.session_present);
    let (is_well, lines, complaint) = ask(&flock.nodes[1], &["clients", "far", "--kick", "--session"]);
    assert!(is_well, "{complaint}");
    assert_eq!(lines, ["far on node3 is disconnected, and its session is deleted"]);
    assert!(far.wait_closed(PATIENCE));
    flock.wait_route("t", &[]);
    assert!(!persistent(&flock.nodes[2], "far").session_present);
    let (is_well, _, complaint) = ask(&flock.nodes[1], &["clients", "nobody", "--kick"]);
    assert_eq!((is_well, complaint.as_str()), (false, "flockmq: there is no client \"nobody\"\n"));
}

#[test]
fn listing_reports_unreachable_nodes() {
    let mut flock = Flock::start_for_api(3);
    let _near = connect(&flock.nodes[0], "near");
    let _far = connect(&flock.nodes[1], "far");
    flock.nodes[2].kill();
    // Check both before and after the node is declared down.
    for state in [None, Some("down")] {
        if let Some(state) = state {
            flock.wait_state(0, "node3", &[state]);
        }
        let answer = json(&flock.nodes[0], "/api/v1/clients");
        assert_eq!(names(&answer, "clients", "client"), ["far", "near"]);
        assert_eq!(names(&answer, "unreachable", "name"), ["node3"]);
        let (is_well, lines, complaint) = ask(&flock.nodes[0], &["clients"]);
        assert!(!is_well && lines.len() == 3, "{lines:#?}");
        assert!(complaint.starts_with("flockmq: the list of clients is incomplete: node3 ("), "{complaint}");
    }
    let answer = http::get(flock.nodes[0].http(), "/api/v1/clients/nobody").expect("an answer");
    assert!(answer.status == 502 && answer.body.contains("node3 (down)"), "{answer:?}");
    let answer = json(&flock.nodes[0], "/api/v1/clients?node=node2");
    assert_eq!(answer["unreachable"], Value::Array(Vec::new()));
}
