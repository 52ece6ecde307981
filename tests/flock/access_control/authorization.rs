//! Placeholders in rules, filtered subscriptions, and rules that change while sessions, Wills and delayed messages wait.

use std::fs;

use crate::access_control::reload::set_password;
use crate::monitoring::refusal_logs::start;
use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_for};

/// The spellings of mosquitto and of EMQX; both stand for `fin/lamp` here.
const PLACEHOLDERS: [&str; 2] = ["%u/%c", "${username}/${clientid}"];

/// Starts a node that knows the user `fin`, whose password is `feather`.
pub(crate) fn start_with_user(lines: &str) -> Flock {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("passwords");
    set_password(&file, "fin", "feather");
    start(&format!("password_file = {file:?}\n{lines}"))
}

fn lamp(flock: &Flock) -> Client {
    Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V311, "lamp").user("fin", "feather"))
}

fn deny(action: &str, topic: &str) -> String {
    format!(
        "no_match = 'allow'\n[[auth.rule]]\npermission = 'deny'\naction = '{action}'\ntopic = ['{topic}']\n"
    )
}

#[test]
fn placeholders_work_in_a_deny_rule() {
    for placeholders in PLACEHOLDERS {
        let flock = start_with_user(&deny("publish", placeholders));
        let mut lamp = lamp(&flock);
        lamp.subscribe("#", 1);
        lamp.publish("fin/lamp", b"", 1);
        lamp.publish("fin/meter", b"", 1);
        assert_eq!(lamp.expect_message().topic, "fin/meter", "{placeholders}");
    }
}

#[test]
fn placeholders_work_in_topic_rewrites_and_automatic_subscriptions() {
    for placeholders in PLACEHOLDERS {
        let flock = start_with_user(&format!(
            "[[rewrite]]\nsource = 'me'\npattern = 'me'\ntarget = '{placeholders}'\n\
             [[auto_subscribe]]\nfilter = '{placeholders}'\n"
        ));
        let mut lamp = lamp(&flock);
        lamp.publish("me", b"", 1);
        assert_eq!(lamp.expect_message().topic, "fin/lamp", "{placeholders}");
    }
}

#[test]
fn a_filtered_wildcard_subscription_gets_only_allowed_messages_from_any_node() {
    let rules = format!("subscribe = 'filter'\n{}", deny("subscribe", "keys/#"));
    let flock = Flock::start_with(2, |_, spec| spec.auth_lines.clone_from(&rules));
    let connect = |at: usize, name| Client::connect(flock.nodes[at].mqtt(), &Options::new(Version::V5, name));
    connect(0, "keeper").retain("keys/retained", b"1");
    let mut subscriber = connect(0, "subscriber");
    subscriber.subscribe("#", 1);
    flock.wait_route("#", &["node1"]);
    for mut publisher in [connect(0, "near"), connect(1, "far")] {
        publisher.publish("keys/live", b"2", 1);
        publisher.publish("open", b"3", 1);
        assert_eq!(subscriber.messages_before("open"), []);
    }
}

#[test]
fn a_session_that_is_merged_after_a_restart_is_authorized_again() {
    let mut flock = Flock::start_with(2, |at, spec| {
        if at == 1 {
            spec.auth_lines = deny("subscribe", "keys");
        }
    });
    let [open, strict] = [0, 1].map(|n| flock.nodes[n].mqtt());
    let options = Options::new(Version::V5, "lamp").persistent();
    let publish = |at| {
        let mut publisher = Client::connect(at, &Options::new(Version::V5, "publisher"));
        ["keys", "open"].into_iter().for_each(|topic| publisher.publish(topic, b"", 1));
    };
    let mut lamp = Client::connect(open, &options);
    ["keys", "open"].into_iter().for_each(|filter| lamp.subscribe(filter, 1));
    lamp.disconnect();
    publish(open);
    flock.nodes[0].kill();
    flock.wait_state(1, "node1", &["down"]);
    let mut lamp = Client::connect(strict, &options);
    flock.nodes[0].restart();
    assert_eq!(lamp.messages_before("open"), [], "queued messages");
    publish(strict);
    assert_eq!(lamp.messages_before("open"), [], "subscriptions");
}

#[test]
fn a_stored_will_and_a_delayed_message_are_authorized_again_after_a_restart() {
    let clock = Clock::new();
    clock.set("+0");
    let mut flock = Flock::start_with(1, |_, spec| spec.environment = clock.environment());
    let file = flock.directory().join("node1.toml");
    let node = &mut flock.nodes[0];
    let watching = Options::new(Version::V5, "watcher").persistent();
    let mut watcher = Client::connect(node.mqtt(), &watching);
    watcher.subscribe("#", 1);
    watcher.disconnect();
    // The forbidden messages are due before the allowed ones.
    for (name, delay) in [("closed", 600), ("open", 900)] {
        let options = Options::new(Version::V5, name).persistent();
        let mut client = Client::connect(node.mqtt(), &options.will(name, b"will", 1).will_delay(delay));
        client.publish(&format!("$delayed/{delay}/{name}"), b"delayed", 1);
        client.die();
    }
    wait_for("all clients are gone", PATIENCE, || (node.metric("flockmq_connections") == 0.0).then_some(()));
    node.terminate();
    node.wait_exit();
    fs::write(&file, fs::read_to_string(&file).unwrap() + &deny("publish", "closed")).unwrap();
    clock.set("+20m");
    node.restart();
    node.wait_ready();
    let mut watcher = Client::connect(node.mqtt(), &watching);
    assert_eq!([(); 2].map(|()| watcher.expect_message().topic), ["open", "open"]);
    watcher.publish("end", b"", 1);
    assert_eq!(watcher.messages_before("end"), []);
}
