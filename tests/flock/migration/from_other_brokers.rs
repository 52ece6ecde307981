//! The examples for users of other clustered brokers work as printed, and the nodes of mosquitto-cluster are imported.

use serde_json::{Value, json};

use crate::fixtures::machines::{BACKEND, Machines, NODES, address, fenced};
use crate::fixtures::terminal::{Terminal, assert_has, repository_file};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::SECRET;
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, wait_for, wait_until};

const BAD_PASSWORD: u8 = 0x86;
const NOT_AUTHORIZED: u8 = 0x87;

#[test]
fn users_and_a_rule_of_emqx_work_as_printed() {
    let Some(mut machines) = installed() else { return };
    let page = "docs/from-emqx.md";
    for node in NODES {
        // EMQX generates this file at each start.
        machines.run(node, "mkdir -p /etc/emqx /var/lib/emqx/configs && touch /var/lib/emqx/configs/vm.args");
        machines.terminals[node].save("etc/emqx/emqx.conf", fenced(&repository_file(page), "text")[0]);
    }
    let hash = "4d91066dcac0bea552a4923cf550696ef96368088f3bb05ad9c60e87b9864520";
    start_redis(
        &mut machines,
        &[&format!("mqtt_user:fin password_hash {hash} salt salt"), "mqtt_acl:fin sensors/# all"],
    );
    let service = start_service(&machines);
    machines.follow(page);
    assert_eq!(posted(&service, "/hot"), json!({ "celsius": 31.5, "clientid": "oven" }));
    check_strangers_are_refused();
}

#[test]
fn raft_logins_and_a_web_hook_of_rmqtt_work_as_printed() {
    let Some(mut machines) = installed() else { return };
    let service = start_service(&machines);
    machines.follow_text(&section_of_other_brokers("RMQTT"));
    let event = posted(&service, "/hook");
    assert_eq!([&event["action"], &event["payload"]], [&json!("message_publish"), &json!("MjE=")]);
    check_strangers_are_refused();
}

/// The gate has no Kafka, so this test follows a message only as far as the bridge.
#[test]
fn data_and_users_of_comqtt_work_as_printed() {
    let Some(mut machines) = installed() else { return };
    let user =
        json!({ "allow": true, "password": "$2a$04$abcdefghijklmnopqrstuu9bjhw67XM7FCwhOyLnCPOmsX3k6NUYu" });
    let retained =
        json!({ "payload": "MjE=", "fixedheader": { "type": 3, "qos": 1 }, "created": 1_700_000_000 });
    let (user, retained) =
        (format!("comqtt-auth fin '{user}'"), format!("comqtt:ret sensors/kitchen '{retained}'"));
    start_redis(&mut machines, &[&user, "comqtt-acl:fin sensors/# 3", &retained]);
    machines.follow_text(&section_of_other_brokers("comqtt"));
    let publish = "flockmq pub -u fin -P feather -q 1 -t sensors/hall -m 19";
    machines.wait_output(2, &format!("{publish} && flockmq why sensors/hall"), "$bridge/kafka/");
    check_strangers_are_refused();
}

#[test]
fn three_nodes_of_mosquitto_cluster_become_a_flock_as_printed() {
    let Some(mut machines) = installed() else { return };
    let section = section_of_other_brokers("mosquitto-cluster");
    for node in NODES {
        machines
            .run(node, "mkdir /etc/mosquitto && mosquitto_passwd -b -c /etc/mosquitto/passwd fin feather");
        machines.terminals[node].save("etc/mosquitto/mosquitto.conf", fenced(&section, "text")[0]);
    }
    machines.follow_text(&section);
    for (node, name) in NODES.into_iter().zip(["north", "south", "west"]) {
        let status: Value =
            serde_json::from_str(&machines.run(node, "flockmq cluster status --json")).unwrap();
        assert_eq!(status["name"], name);
    }
    check_strangers_are_refused();
}

#[test]
fn the_import_finds_its_own_entry_among_the_nodes() {
    let check = |lines: &str, parts: &[&str]| {
        let terminal = Terminal::new();
        terminal.save("m.conf", lines);
        let printed = terminal.run("flockmq import mosquitto m.conf --http 127.0.0.1:8080");
        parts.iter().for_each(|part| assert_has(&printed, part));
        assert!(!printed.contains("hush") && !printed.contains("unknown"), "{printed}");
    };
    let two = |a: &str, b: &str| format!("node_name a\nnode_address {a}\nnode_name b\nnode_address {b}\n");
    let one_host = two("127.0.0.1:1884", "127.0.0.1");
    check(
        &one_host,
        &["name = \"b\"", "listen = \"127.0.0.1:7946\"", "[\"127.0.0.1:7947\", \"127.0.0.1:7946\"]"],
    );
    check(&format!("port 1884\n{one_host}"), &["name = \"a\"", "listen = \"127.0.0.1:7947\""]);
    check(&format!("port 1885\n{one_host}"), &["no entry is this broker", "listen = \"0.0.0.0:7946\""]);
    check(&format!("bind_address 127.0.0.2\n{}", two("127.0.0.1", "127.0.0.2")), &["name = \"b\""]);
    check(&two("localhost", "localhost:1884"), &["name = \"a\"", "listen = \"0.0.0.0:7946\""]);
    check(
        &format!("enable_cluster_session false\n{one_host}node_remote_password hush\n"),
        &[
            "sessions = false",
            "note: m.conf:6: node_remote_password",
            "missing: m.conf:2",
            "as mosquitto 1.6",
        ],
    );
    check("cluster_retain_delay 2", &["runs alone"]);
}

#[test]
fn the_import_names_the_wrong_line_of_a_list_of_nodes() {
    let terminal = Terminal::new();
    for (lines, problem) in [
        ("node_address 127.0.0.1", "1: node_address: no node_name precedes"),
        ("node_name a\nnode_name b\nnode_address 127.0.0.1", "1: node_name: no node_address follows"),
        ("node_name\nnode_address 127.0.0.1", "1: node_name: the value is missing"),
        ("node_name a\nnode_address 127.0.0.1:0", "2: node_address: expected HOST or HOST:PORT"),
        ("node_name a\nnode_address", "2: node_address: expected HOST or HOST:PORT"),
        (&"node_name a\nnode_address 127.0.0.1\n".repeat(2), "3: node_name: an earlier node has this name"),
    ] {
        terminal.save("m.conf", lines);
        assert_has(&terminal.fail("flockmq import mosquitto m.conf --http 127.0.0.1:8080"), problem);
    }
}

fn section_of_other_brokers(broker: &str) -> String {
    let page = repository_file("docs/from-other-brokers.md");
    let (_, rest) = page.split_once(&format!("\n## {broker}\n")).expect("the page has the section");
    rest.split("\n## ").next().unwrap_or_default().to_owned()
}

/// Three machines with the package and a common secret.
fn installed() -> Option<Machines> {
    let mut machines = Machines::new()?;
    for node in NODES {
        machines.perform(node, "apt install ./flockmq_*.deb");
        machines.run(node, &format!("echo \"{SECRET}\" > /etc/flockmq/secret"));
    }
    Some(machines)
}

/// Starts Redis, and runs an HSET with each of `entries`.
fn start_redis(machines: &mut Machines, entries: &[&str]) {
    machines.serve(BACKEND, "redis-server --bind 10.0.0.5 --protected-mode no", 6379);
    for entry in entries {
        machines.run(BACKEND, &format!("redis-cli -h 10.0.0.5 HSET {entry}"));
    }
}

/// Starts a service that takes web-hooks, and checks passwords for RMQTT.
fn start_service(machines: &Machines) -> Service {
    machines.network.namespaces().inside(BACKEND, || {
        Service::start_at(address(BACKEND, 9000), |request| {
            let is_refused = request.path == "/auth" && request.field("password") != "feather";
            Reply::body(if is_refused { "deny" } else { "allow" })
        })
    })
}

fn posted(service: &Service, path: &str) -> Value {
    let find = || service.take_requests().into_iter().find(|it| it.method == "POST" && it.path == path);
    wait_for("the web-hook is called", PATIENCE, find).fields
}

fn check_strangers_are_refused() {
    let anonymous = Options::new(Version::V5, "stranger");
    for (options, code) in
        [(anonymous.clone().user("fin", "wrong"), BAD_PASSWORD), (anonymous, NOT_AUTHORIZED)]
    {
        // A node answers "server unavailable" while it has no lease or its source is slow.
        wait_until(
            "a refusal",
            PATIENCE,
            || Client::refusal(address(1, 1883), &options),
            |it| *it == Some(code),
        );
    }
}
