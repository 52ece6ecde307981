//! Rules that arrive while clients are subscribed, and ACL files of single listeners.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};

use serde_json::json;

use crate::access_control::managed_access::ask_as;
use crate::monitoring::refusal_logs::start;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::flockmq;
use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_until};

const NOT_AUTHORIZED: u8 = 0x87;

pub(crate) fn topics_before(client: &mut Client, sentinel: &str) -> Vec<String> {
    client.messages_before(sentinel).into_iter().map(|message| message.topic).collect()
}

#[test]
fn a_new_denial_leaves_wildcard_subscribers_their_other_topics_and_names_them() {
    let flock = Flock::start(2);
    let options = |name| Options::new(Version::V5, name).persistent();
    let connect = |at: usize, name| Client::connect(flock.nodes[at].mqtt(), &options(name));
    let subscribers = [
        (0, "recorder", "#"),
        (1, "thermostat", "+/temp"),
        (1, "worker", "$share/g/#"),
        (1, "sleeper", "#"),
        (0, "clerk", "payroll/+"),
    ];
    let [recorder, thermostat, worker, sleeper, _clerk] = subscribers.map(|(at, name, filter)| {
        let mut client = connect(at, name);
        client.subscribe(filter, 1);
        client
    });
    sleeper.disconnect();

    let node = flock.nodes[0].http().to_string();
    let added =
        flockmq(&["rules", "add", "deny", "--action", "subscribe", "--topic", "payroll/#", "--node", &node]);
    let said = String::from_utf8_lossy(&added.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    for node in &flock.nodes[..2] {
        let mut probe = Client::connect(node.mqtt(), &Options::new(Version::V5, "probe"));
        wait_until(
            "the rule holds",
            PATIENCE,
            || probe.try_subscribe("payroll/x", 0),
            |code| *code == NOT_AUTHORIZED,
        );
    }
    let mut sensor = connect(0, "sensor");
    let mut publish = || ["payroll/temp", "hall/temp"].map(|topic| sensor.publish(topic, b"", 1));
    publish();
    let mut clients = [recorder, thermostat, worker, connect(0, "sleeper")];
    // The second round reaches the session that has moved as live messages.
    publish();
    for client in &mut clients {
        assert_eq!([(); 2].map(|()| client.expect_message().topic), ["hall/temp"; 2]);
    }
    let narrowed = "denied topics: recorder (#), sleeper (#), thermostat (+/temp), worker ($share/g/#);";
    assert!(
        said.contains(narrowed) && said.contains("subscriptions are removed: clerk (payroll/+)"),
        "{said}"
    );
}

#[test]
fn a_group_gives_a_denied_topic_to_the_member_that_may_have_it() {
    let flock = start("");
    let node = &flock.nodes[0];
    let [mut trainee, mut clerk] = ["trainee", "clerk"].map(|name| {
        let mut client = Client::connect(node.mqtt(), &Options::new(Version::V5, name));
        client.subscribe("$share/g/office/#", 1);
        client.subscribe("end", 1);
        client
    });
    let rule = json!({ "permission": "deny", "client_id": ["trainee"], "topic": ["office/payroll"] });
    let (_, answer) = ask_as("", node, "POST /api/v1/rules", &rule);
    for topic in ["office/payroll"; 4].into_iter().chain(["office/post", "office/post", "end"]) {
        clerk.publish(topic, b"", 1);
    }
    assert_eq!(topics_before(&mut trainee, "end"), ["office/post"]);
    assert_eq!(topics_before(&mut clerk, "end").len(), 5);
    assert_eq!(answer["affected"]["narrowed"]["count"], 1, "{answer}");
}

#[test]
fn a_literal_filter_keeps_its_queued_messages_through_a_reload() {
    let flock = start(
        "[[auth.rule]]\npermission = 'allow'\ntopic_eq = ['a/#', 'end']\n[[auth.rule]]\npermission = 'allow'\naction = 'publish'\n",
    );
    let node = &flock.nodes[0];
    let connect = |name| Client::connect(node.mqtt(), &Options::new(Version::V5, name).persistent());
    let mut reader = connect("reader");
    ["a/#", "end"].iter().for_each(|filter| reader.subscribe(filter, 1));
    reader.disconnect();
    ["a/1", "end"].iter().for_each(|topic| connect("writer").publish(topic, b"", 1));
    assert!(flockmq(&["reload", "--node", &node.http().to_string()]).status.success());
    assert_eq!(topics_before(&mut connect("reader"), "end"), ["a/1"]);
}

#[test]
fn a_listener_has_its_own_acl_file_for_messages_wills_and_resumed_sessions() {
    let directory = tempfile::tempdir().expect("a directory");
    let (file, guests) = (directory.path().join("acl"), SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
    fs::write(&file, "topic lobby/#\n").expect("a file");
    let flock = start(&format!(
        "forbidden_will = 'drop'\n[[listener]]\nbind = '{guests}'\n[listener.auth]\nacl_file = {file:?}\n"
    ));
    let node = &flock.nodes[0];
    let options = |name| Options::new(Version::V311, name).persistent();
    let mut watcher = Client::connect(node.mqtt(), &options("watcher"));
    watcher.subscribe("#", 1);

    let mut guest = Client::connect(guests, &options("guest").will("office/gone", b"", 1));
    guest.publish("office/door", b"", 1);
    guest.move_to(guests, &options("guest").will("lobby/gone", b"", 1)).die();
    assert_eq!(watcher.expect_message().topic, "lobby/gone");

    watcher.ping();
    let mut watcher = watcher.move_to(guests, &options("watcher"));
    let mut staff = Client::connect(node.mqtt(), &options("staff"));
    let mut check = |expected: &[&str]| {
        ["office/door", "lobby/end"].iter().for_each(|topic| staff.publish(topic, b"", 1));
        assert_eq!(topics_before(&mut watcher, "lobby/end"), expected);
    };
    check(&[]);
    fs::write(&file, "topic lobby/#\ntopic read office/door\n").expect("a file");
    assert!(flockmq(&["reload", "--node", &node.http().to_string()]).status.success());
    check(&["office/door"]);
}
