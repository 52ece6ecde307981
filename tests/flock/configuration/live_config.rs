//! Settings that change while a node runs, and the commands that show and compare them.

use crate::fixtures::terminal::{Terminal, assert_has};
use crate::http_api::logins::edit;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, SECRET};
use crate::support::{PATIENCE, wait_until};

/// Appends sections to the node's file and reloads. Returns the command's output.
#[track_caller]
fn reload_with(flock: &Flock, node: &Node, sections: &str) -> String {
    edit(flock, node, |text| format!("{text}\n{sections}\n"));
    Terminal::new().run(&format!("flockmq reload --node {}", node.http()))
}

fn options(client: &str) -> Options {
    Options::new(Version::V5, client)
}

#[test]
fn rewrites_subscriptions_and_limits_change_under_connected_clients() {
    let flock = Flock::start(1);
    let node = &flock.nodes[0];
    let mut old = Client::connect(node.mqtt(), &options("old"));
    let sections = "[[rewrite]]\nsource = 'a/#'\npattern = 'a/(.*)'\ntarget = 'to/$1'\n\
                    [[auto_subscribe]]\nfilter = 'to/${clientid}'\nqos = 1\n\
                    [sessions]\nmax_sessions = 2\n[log]\nconnections = true\nformat = 'json'";
    let said = reload_with(&flock, node, sections);
    assert_has(&said, "sessions.max_sessions\nneeds a restart: log.format\n");

    let mut new = Client::connect(node.mqtt(), &options("newcomer"));
    new.ping();
    old.publish("a/newcomer", b"x", 1);
    assert_eq!(new.expect_message().topic, "to/newcomer");
    assert_eq!(Client::refusal(node.mqtt(), &options("third")), Some(0x97));
    assert_has(&node.log(), "client=newcomer");
    assert!(!node.log().contains("client=old"), "{}", node.log());

    reload_with(&flock, node, "[flapping]\nmax_connects = 1");
    let again = || Client::refusal(node.mqtt(), &options("newcomer"));
    wait_until("the client is banned", PATIENCE, again, |refusal| *refusal == Some(0x8A));
    old.ping();
}

#[test]
fn the_log_level_follows_a_reload() {
    let flock = Flock::start(1);
    let node = &flock.nodes[0];
    let told = || node.log().matches("configuration reloaded").count();
    reload_with(&flock, node, "[log]\nlevel = 'warn'");
    assert_eq!(told(), 0);
    edit(&flock, node, |text| text.replace("'warn'", "'info'"));
    reload_with(&flock, node, "");
    assert_eq!(told(), 1);
}

#[test]
fn config_show_and_diff_tell_what_is_in_force() {
    let (mut flock, terminal) = (Flock::start(3), Terminal::new());
    let [first, second, third] = [0, 1, 2].map(|n| flock.nodes[n].spec.name.clone());
    let diff = format!("flockmq config diff --cluster --node {}", flock.nodes[0].http());
    assert_has(&terminal.run(&diff), &format!("no key differs on {first}, {second}, {third}"));

    let node = &flock.nodes[1];
    reload_with(&flock, node, "[delayed]\nmax_seconds = 5\n[sys]\ninterval = '1s'");
    let shown = terminal.run(&format!("flockmq config show --node {} | tr -s ' '", node.http()));
    assert_has(&shown, &format!("delayed.max_seconds 5 {}/{second}.toml:", flock.directory().display()));
    assert_has(&shown, "sys.interval \"10s\" default");
    assert_has(&shown, "cluster.secret (not shown)");
    assert_has(&shown, &format!("{second} needs a restart for sys.interval"));
    assert!(!terminal.run(&format!("{diff} --all --json || true")).contains(SECRET));

    assert_has(&terminal.fail(&diff), "1 key differs");
    let table = terminal.run(&format!("{diff} | tr -s ' '"));
    assert_has(
        &table,
        &format!("delayed.max_seconds 4294967 {first}, {third}\ndelayed.max_seconds 5 {second}\n"),
    );

    flock.nodes[1].kill();
    assert_has(&terminal.fail(&diff), &format!("{second} is not compared: "));
}
