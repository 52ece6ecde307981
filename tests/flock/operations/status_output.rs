//! Answers about readiness, settings and nodes are true, whole and in order.

use serde_json::Value;

use crate::fixtures::terminal::{Terminal, assert_has};
use crate::monitoring::refusal_logs::{line, start};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, http, wait_until};

/// A terminal whose commands ask this node.
pub(crate) fn terminal_at(node: &Node) -> Terminal {
    let mut terminal = Terminal::new();
    terminal.export("FLOCKMQ__HTTP__BIND", node.http());
    terminal
}

/// The text with one blank between its words.
pub(crate) fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn shown_settings_are_those_in_force() {
    let terminal = Terminal::new();
    let show = |text: &str| {
        terminal.save("node.toml", text);
        words(&terminal.run("HOSTNAME=pi flockmq check-config node.toml --show"))
    };
    let alone = show("[[listener]]\n[[listener]]\ntype = 'ws'\n[[auth.rule]]\npermission = 'allow'");
    for unset in ["no default", "mountpoint", "allowed_origins", "listener.0.path", "listener.1.mode"] {
        assert!(!alone.contains(unset), "{unset} is in {alone}");
    }
    for row in [
        r#"listener.1.bind "127.0.0.1:8083" default"#,
        r#"listener.1.name "ws" default"#,
        r#"listener.1.path "/mqtt" default"#,
        r#"auth.no_match "deny" default"#,
        r#"node.name "pi" default"#,
        "sessions.copies 1 default",
        "http.allow_changes true default",
    ] {
        assert_has(&alone, row);
    }
    let member = show("[cluster]\nname = 'auto'\nsessions = false\n[sessions]\ncopies = 3");
    for row in [r#"cluster.name "auto""#, "sessions.copies 1 needs", "mqtt.exclusive_available false"] {
        assert_has(&member, row);
    }
}

/// Starts a node whose second seed does not run, and waits until its health check gives this reason.
fn start_unready(cluster_lines: &str, reason: &str) -> (Flock, Spec) {
    let mut specs = ["node1", "node2"].map(Spec::new);
    let seeds: Vec<String> = specs.iter().map(Spec::mesh_address).collect();
    for spec in &mut specs {
        (spec.seeds, spec.cluster_lines) = (seeds.clone(), cluster_lines.to_owned());
    }
    let ([first, second], mut flock) = (specs, Flock::empty());
    flock.spawn(first);
    let health = || http::get(flock.nodes[0].http(), "/health/ready").map(|it| it.body).unwrap_or_default();
    wait_until(reason, PATIENCE, health, |body| body.contains(reason));
    (flock, second)
}

#[test]
fn a_node_without_its_raft_lease_is_ready_nowhere() {
    let (mut flock, second) = start_unready("consistency = 'raft'\njoin_grace = '100ms'", "not bootstrapped");
    let (terminal, options) = (terminal_at(&flock.nodes[0]), Options::new(Version::V5, "lamp"));
    assert_eq!(Client::refusal(flock.nodes[0].mqtt(), &options), Some(0x88));
    assert_has(&terminal.run("flockmq cluster status --json"), r#""ready": false"#);
    assert_has(&terminal.run("flockmq cluster status"), "not ready: the Raft group is not bootstrapped");
    terminal.fail("flockmq cluster wait --ready --timeout 0.3");
    flock.spawn(second);
    terminal.run("flockmq cluster wait --ready");
    Client::connect(flock.nodes[0].mqtt(), &options).ping();
}

#[test]
fn a_node_that_waits_for_a_seed_says_so() {
    let (flock, _) = start_unready("join_grace = '60s'", r#""ready":false"#);
    assert_has(&terminal_at(&flock.nodes[0]).run("flockmq cluster status"), "not all seeds have responded");
}

#[test]
fn reasons_and_topics_wrap_at_80_columns() {
    let flock = start("");
    let terminal = terminal_at(&flock.nodes[0]);
    let mut panel = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "panel"));
    panel.subscribe("zigbee2mqtt/living_room/+/state", 1);
    let topic = "homeassistant/sensor/0x00158d0001a2b3c4/living_room_temperature/config";
    panel.retain(topic, b"{}");
    let explain = "flockmq explain zigbee2mqtt/livingroom/lamp/state --client panel";
    assert_eq!(words(&terminal.run(&format!("COLUMNS=80 {explain}"))), words(&terminal.run(explain)));
    let retained = terminal.run("COLUMNS=80 flockmq retained");
    assert!(retained.lines().all(|line| line.len() <= 80), "{retained}");
    topic.split('/').for_each(|level| assert_has(&retained, level));
}

#[test]
fn nodes_are_listed_in_order_and_logged_by_name() {
    let mut flock = Flock::start(4);
    let terminal = terminal_at(&flock.nodes[3]);
    let subscribe = |node: &Node| {
        let mut client = Client::connect(node.mqtt(), &Options::new(Version::V5, &node.spec.name));
        client.subscribe("news", 0);
        client
    };
    let mut clients: Vec<Client> = flock.nodes.iter().map(subscribe).collect();
    clients[0].retain("lamp", b"on");
    for command in ["flockmq cluster routes", "flockmq retained"] {
        wait_until(command, PATIENCE, || terminal.run(command), |it| it.contains("node1 node2 node3 node4"));
    }
    let names: Vec<String> = flock.nodes[3].status().nodes.into_iter().map(|node| node.name).collect();
    assert_eq!(names, ["node4", "node1", "node2", "node3"]);
    let added: Value = serde_json::from_str(&terminal.run("flockmq users add fin --json")).unwrap();
    assert!(added["applied"].as_array().unwrap().is_sorted_by_key(|it| it["name"].to_string()), "{added}");

    flock.nodes[1].kill();
    flock.wait_state(3, "node2", &["down"]);
    terminal.run("flockmq cluster forget node2");
    for event in ["peer discovered", "peer live", "peer down", "node forgotten"] {
        line(&flock.nodes[3], &[event, "peer=node2"]);
    }
}
