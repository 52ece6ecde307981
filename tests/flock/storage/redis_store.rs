//! Nodes whose store is a real Redis, and the import of comqtt's data.

use std::fs;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flockmq_redis_store::test_server::TestServer;
use serde_json::json;

use crate::storage::durability::{check_kills_under_load, check_retained_messages};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_for};

fn start(flags: &str) -> (Flock, TestServer) {
    let flock = Flock::empty();
    let redis = TestServer::start(flock.directory(), free_port(), flags);
    (flock, redis)
}

fn on(redis: &TestServer, spec: Spec) -> Spec {
    let store = format!("\n[store]\ntype = 'redis'\nurl = 'redis://127.0.0.1:{}'\n", redis.port);
    Spec { in_memory: true, auth_lines: spec.auth_lines.clone() + &store, ..spec }
}

fn path(flock: &Flock, name: &str) -> String {
    flock.directory().join(name).display().to_string()
}

#[track_caller]
fn ready(flock: &Flock, spec: Spec) -> Node {
    let mut node = Node::spawn(spec, flock.directory());
    node.wait_ready();
    node
}

fn sleeper(node: &Node) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, "sleeper").persistent())
}

/// Leaves a session with so many messages on `q`, and a last one on `q/end`.
fn leave_queue(node: &Node, count: u32) {
    let mut client = sleeper(node);
    client.subscribe("q/#", 1);
    client.disconnect();
    let mut publisher = Client::connect(node.mqtt(), &Options::new(Version::V5, "publisher"));
    publisher.publish_many("q", count);
    publisher.publish("q/end", b"", 1);
}

#[track_caller]
fn check_command(arguments: &[&str], succeeds: bool, expected: &[&str]) {
    let output = flockmq(arguments);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.success(), succeeds, "{text}");
    assert!(expected.iter().all(|it| text.contains(it)) && !text.contains("hush"), "{expected:?} in {text}");
}

/// Redis is killed with the node in every second life.
#[test]
fn sessions_outlive_kills_of_the_node_and_of_redis_under_load() {
    let (_flock, mut redis) = start("");
    check_kills_under_load(on(&redis, Spec::standalone("lonely")), |life| {
        if life % 2 == 1 {
            redis.restart();
        }
    });
}

#[test]
fn retained_messages_outlive_a_kill_and_a_stop() {
    let (_flock, redis) = start("");
    check_retained_messages(on(&redis, Spec::standalone("lonely")));
}

#[test]
fn an_outage_refuses_new_messages_and_loses_no_spilled_one() {
    let (flock, mut redis) = start("");
    let spilling =
        Spec { auth_lines: "[sessions]\nmax_queue_memory = 0\n".to_owned(), ..Spec::standalone("a") };
    let node = ready(&flock, on(&redis, spilling));
    leave_queue(&node, 2_000);
    let publish = || http::post(node.http(), "/api/v1/publish", r#"{"topic": "q/late", "qos": 1}"#).unwrap();
    let health = |status| {
        let look = || http::get(node.http(), "/health/ready").ok().filter(|it| it.status == status);
        wait_for("the node's readiness follows Redis", PATIENCE, look)
    };
    redis.kill();
    assert_eq!(publish().status, 507);
    assert!(health(503).body.contains("Redis at 127.0.0.1"));
    redis.restart();
    health(200);
    assert_eq!(publish().status, 200);

    // Reads fail while commits succeed. On a disk, that would mean that the messages are lost.
    redis.run("ACL SETUSER default -hget");
    let mut client = sleeper(&node);
    let early = std::iter::from_fn(|| client.message(Duration::from_millis(700))).count();
    assert!(early < 2_000, "the queue is not spilled");
    redis.run("ACL SETUSER default +hget");
    assert_eq!(early + client.messages_before("q/end").len(), 2_000);

    redis.run("FLUSHALL");
    assert_eq!(publish().status, 507);
    assert!(health(503).body.contains("damaged"));
    assert_eq!(http::get(node.http(), "/health/live").unwrap().status, 503);
    assert!(0.0 < node.metric("flockmq_storage_missing_commits"));
}

#[test]
fn a_node_restores_the_messages_that_a_failover_of_redis_has_lost() {
    let (flock, redis) = start("");
    let mut node = ready(&flock, on(&redis, Spec::standalone("a")));
    redis.replicate();
    leave_queue(&node, 20);
    redis.fail_over();
    let restored = || Some(()).filter(|()| 0.0 < node.metric("flockmq_storage_restored_commits_total"));
    wait_for("the idle node restores its commits", PATIENCE, restored);
    Client::connect(node.mqtt(), &Options::new(Version::V5, "publisher")).publish("q/last", b"", 1);
    assert_eq!(http::get(node.http(), "/health/live").unwrap().status, 200);
    node.kill();
    node.restart();
    node.wait_ready();
    assert_eq!(sleeper(&node).messages_before("q/last").len(), 21);
}

#[test]
fn a_second_process_is_refused_until_the_first_stalls_and_is_fenced() {
    let (flock, redis) = start("");
    let twin = |name| Spec { label: Some("twin".to_owned()), ..on(&redis, Spec::standalone(name)) };
    let mut first = ready(&flock, twin("first"));
    leave_queue(&first, 3);
    let mut second = Node::spawn(twin("second"), flock.directory());
    assert!(!second.wait_exit().success());
    assert!(second.log().contains("in use by another process"), "{}", second.log());
    first.pause();
    second.restart();
    second.wait_ready();
    first.resume();
    assert!(!first.wait_exit().success());
    assert!(first.log().contains("fenced"), "{}", first.log());
    assert_eq!(sleeper(&second).messages_before("q/end").len(), 3);
}

#[test]
fn a_flock_on_one_redis_outlives_the_death_of_all_nodes() {
    let (_files, redis) = start("");
    let mut flock = Flock::start_with(2, |_, spec| *spec = on(&redis, spec.clone()));
    leave_queue(&flock.nodes[0], 20);
    flock.nodes.iter_mut().for_each(Node::kill);
    flock.nodes.iter_mut().for_each(Node::restart);
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    flock.wait_converged(2);
    assert_eq!(sleeper(&flock.nodes[1]).messages_before("q/end").len(), 20);
}

#[test]
fn a_node_moves_to_redis_and_back_with_its_identity_and_users() {
    let (flock, redis) = start("");
    let [before, config, after, one, two] =
        ["before", "moved.toml", "after", "1", "2"].map(|it| path(&flock, it));
    let add_user = |node: &Node, name: &str| {
        let user = json!({ "name": name, "password": "a long feather" }).to_string();
        let answer = http::post(node.http(), "/api/v1/users", &user).unwrap();
        assert!(answer.status < 300 && !answer.body.contains("data_dir"), "{answer:?}");
    };
    let node = ready(&flock, Spec::new("before"));
    let id = node.status().nodes[0].id.clone();
    leave_queue(&node, 5);
    add_user(&node, "wren");
    drop(node);

    let spec = on(&redis, Spec::new("moved"));
    fs::write(&config, spec.config(flock.directory())).unwrap();
    check_command(&["store", "export", &before, &one], true, &[]);
    check_command(&["store", "import", &config, &config], false, &["not an export"]);
    check_command(&["store", "check", &config], false, &["there is no store"]);
    check_command(&["store", "import", &config, &one], true, &[]);
    check_command(&["store", "import", &config, &one], false, &["already exists"]);
    check_command(&["store", "check", "redis://:hush@127.0.0.1:1"], false, &["configuration file"]);
    add_user(&ready(&flock, spec), "finch");
    check_command(&["store", "check", &config], true, &["1 sessions with 1 subscriptions and 6 messages"]);
    check_command(&["store", "export", &config, &two], true, &[]);
    check_command(&["store", "import", &after, &two], true, &[]);

    let node = ready(&flock, Spec::new("after"));
    assert_eq!(node.status().nodes[0].id, id);
    assert_eq!(sleeper(&node).messages_before("q/end").len(), 5);
    let users = http::get(node.http(), "/api/v1/users").unwrap().body;
    assert!(users.contains("wren") && users.contains("finch"), "{users}");
}

#[test]
fn the_store_is_reached_with_tls_and_a_password_that_is_never_shown() {
    let (flock, port) = (Flock::empty(), free_port());
    let [certs, other, config] = ["certs", "other", "tried.toml"].map(|it| path(&flock, it));
    check_command(&["cert", "demo", &certs], true, &[]);
    check_command(&["cert", "demo", &other], true, &[]);
    let files =
        "--tls-cert-file certs/server.crt --tls-key-file certs/server.key --tls-ca-cert-file certs/ca.crt";
    let _redis = TestServer::start(
        flock.directory(),
        free_port(),
        &format!("--requirepass hush --tls-port {port} {files}"),
    );
    let store = |password: &str, trusted: &str| {
        format!(
            "[store]\ntype = 'redis'\nurl = 'rediss://:{password}@127.0.0.1:{port}/3'\ncafile = '{trusted}/ca.crt'\n\
             cert = '{certs}/client.crt'\nkey = '{certs}/client.key'\n"
        )
    };
    let node =
        ready(&flock, Spec { in_memory: true, auth_lines: store("hush", &certs), ..Spec::standalone("a") });
    leave_queue(&node, 1);
    check_command(
        &["config", "show", "--node", &node.http().to_string()],
        true,
        &["store.url", "store.prefix"],
    );
    assert!(!node.log().contains("hush") && !node.log().contains("no data_dir"), "{}", node.log());
    for (text, expected) in
        [(store("hushed", &certs), "user or password"), (store("hush", &other), "certificate")]
    {
        fs::write(&config, text).unwrap();
        check_command(&["store", "check", &config], false, &[expected]);
    }
}

#[test]
fn a_wrong_section_is_refused_with_its_line() {
    let flock = Flock::empty();
    let (config, store) =
        (path(&flock, "c.toml"), "[store]\ntype = 'redis'\nurl = 'redis://:hush@127.0.0.1:1'\n");
    for (text, expected) in [
        (format!("data_dir = 'd'\n{store}"), ["c.toml:1", "either data_dir or [store]"]),
        (format!("{store}[cluster]\nconsistency = 'raft'"), ["c.toml:", "Raft"]),
        (format!("{store}cafile = 'ca'"), ["c.toml:3", "rediss://"]),
        (store.replace("redis:", "http:"), ["c.toml:3", "expected a URL"]),
        (store.replace("url", "uri"), ["c.toml:3", "did you mean"]),
    ] {
        fs::write(&config, text).unwrap();
        check_command(&["check-config", &config], false, &expected);
    }
}

/// Writes records with the keys and fields of comqtt's cluster, or of its single node.
fn fill_as_comqtt(redis: &TestServer, is_cluster: bool, ids: &[u16]) {
    let set = |kind: &str, client: &str, field: &str, value: serde_json::Value| {
        redis.run(&match (is_cluster, client) {
            (true, "") => format!("HSET comqtt:{kind} {field} {value}"),
            (true, _) => format!("HSET comqtt:{kind}:{client} {field} {value}"),
            (false, "") => format!("HSET comqtt{kind} {field} {value}"),
            (false, _) => format!("HSET comqtt{kind} {client}:{field} {value}"),
        });
    };
    let packet = |kind: u8, qos: u16, topic: &str, payload: &str, properties| {
        json!({ "properties": properties, "payload": BASE64_STANDARD.encode(payload), "origin": "pump",
            "topic_name": topic, "fixedheader": { "type": kind, "qos": qos }, "created": 1_700_000_000 })
    };
    let properties = json!({ "sessionExpiryInterval": 3_600 });
    set(
        "cl",
        "",
        "a:b",
        json!({ "will": { "flag": 1 }, "properties": properties, "username": "d3Jlbg==", "protocolVersion": 5 }),
    );
    set("cl", "", "brief", json!({ "protocolVersion": 4, "clean": true }));
    for (client, filter, qos) in [("a:b", "q/#", 2), ("a:b", "denied", 0x87), ("brief", "x", 1)] {
        let whole = json!({ "client": client, "filter": filter, "qos": qos });
        set("sub", client, filter, if is_cluster { json!({ "qos": qos }) } else { whole });
    }
    for id in ids {
        set("ifm", "a:b", &id.to_string(), packet(3, 1 + id % 2, "q", &id.to_string(), json!({})));
    }
    set("ifm", "a:b", "30000", packet(5, 0, "", "", json!({})));
    set("ret", "", "r/kept", packet(3, 1, "", "on", json!({ "user": [{ "k": "unit", "v": "none" }] })));
    set("ret", "", "r/old", packet(3, 1, "", "off", json!({ "messageExpiry": 5 })));
    set("ret", "", "r/bad", json!({ "payload": "?" }));
}

#[test]
fn clients_of_comqtt_find_their_sessions_queues_and_retained_messages() {
    for (is_cluster, last) in [(true, 600), (false, 12)] {
        let (flock, redis) = start("--appendonly no");
        let ids: Vec<u16> = (65_533..=65_535).chain(1..=last).collect();
        let (url, to) = (format!("redis://127.0.0.1:{}", redis.port), path(&flock, ""));
        let import = ["import", "comqtt", &url, "--to", &to];
        check_command(&import, false, &["no comqtt data"]);
        fill_as_comqtt(&redis, is_cluster, &ids);
        let report = [
            "1 retained message, 1 session, 1 subscription",
            "1 expired",
            "1 Wills",
            "1 malformed",
            "had refused",
        ];
        check_command(&import, true, &report);
        check_command(&import, false, &["already exists"]);
        check_command(&["store", "check", &path(&flock, "flockmq.toml")], true, &["1 sessions"]);

        let node = ready(&flock, Spec::standalone("data"));
        let mut other = Client::connect(node.mqtt(), &Options::new(Version::V5, "other"));
        other.publish("q/end", b"", 1);
        other.subscribe("r/#", 1);
        let kept = other.expect_message();
        assert_eq!((kept.topic.as_str(), &kept.payload[..], kept.retain), ("r/kept", &b"on"[..], true));
        assert_eq!(kept.properties.user, [("unit".to_owned(), "none".to_owned())]);
        let mut client =
            Client::connect(node.mqtt(), &Options::new(Version::V5, "a:b").persistent().user("wren", "x"));
        assert!(client.session_present);
        let queue = client.messages_before("q/end");
        let numbers: Vec<u16> =
            queue.iter().map(|it| str::from_utf8(&it.payload).unwrap().parse().unwrap()).collect();
        assert_eq!(numbers, ids);
    }
}
