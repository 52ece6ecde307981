//! Safe defaults, and the warnings of a node about its own settings.

use std::fs;

use crate::fixtures::terminal::{Terminal, assert_has, repository_file};
use crate::monitoring::refusal_logs::{line, start};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_until};

/// Starts a node with these flags, and returns its log up to the end of the start.
pub(crate) fn startup_log(terminal: &Terminal, flags: &str) -> String {
    let _node =
        terminal.start(&format!("flockmq serve --http 127.0.0.1:0 --allow-anonymous false {flags}"), "log");
    wait_until("the node starts", PATIENCE, || terminal.read("log"), |log| log.contains("node started"))
}

#[test]
fn loopback_only_listeners_are_logged() {
    let terminal = Terminal::new();
    assert_has(&startup_log(&terminal, "--listen 127.0.0.1:0"), "every listener is on loopback");
    assert!(!startup_log(&terminal, "--listen 127.0.0.1:0 --listen 0.0.0.0:0").contains("loopback"));
}

#[test]
fn an_environment_variable_with_single_underscores_is_logged() {
    let mut terminal = Terminal::new();
    terminal.export("FLOCKMQ_DATA_DIR", "data");
    assert_has(&startup_log(&terminal, "--listen 127.0.0.1:0"), "FLOCKMQ__DATA_DIR");
}

#[test]
fn the_data_directory_expands_a_tilde_and_has_mode_0700() {
    let mut terminal = Terminal::new();
    terminal.export("HOME", terminal.path("home").display());
    terminal.save("node.toml", "data_dir = '~/data'");
    startup_log(&terminal, "--listen 127.0.0.1:0 --config node.toml");
    assert_eq!(terminal.run("stat -c %a home/data"), "700\n");
}

#[test]
fn a_weak_cluster_secret_beyond_loopback_raises_an_alarm() {
    let alarm = |host: &str, secret: &str| {
        let flock = Flock::start_with(1, |_, spec| {
            spec.advertise = Some(spec.mesh_address());
            (spec.mesh_host, spec.secret) = (host.to_owned(), Some(secret.to_owned()));
        });
        flock.nodes[0].status().nodes.remove(0).alarm
    };
    let file = repository_file("config/node1.toml");
    let example = file.lines().find_map(|line| line.strip_prefix("secret = ")).unwrap().trim_matches('"');
    assert_eq!(alarm("127.0.0.1", example), "");
    assert_has(&alarm("0.0.0.0", example), "example");
    let advice = alarm("0.0.0.0", "fifteen-letters");
    assert_has(&advice, "fewer than 16 bytes");
    let suggested = advice.rsplit(' ').next().unwrap();
    assert_eq!(alarm("0.0.0.0", suggested), "");
}

#[test]
fn a_reload_warns_of_an_unknown_placeholder() {
    let flock = start("");
    let (node, file) = (&flock.nodes[0], flock.directory().join("alone.toml"));
    let rule = "[[auth.rule]]\npermission = 'deny'\ntopic = ['private/${client}']\n";
    fs::write(&file, fs::read_to_string(&file).unwrap() + rule).unwrap();
    assert_has(&Terminal::new().run(&format!("flockmq reload --node {}", node.http())), "${clientid}");
    line(node, &["WARN", "auth.rule.0.topic"]);
}

#[test]
fn a_queue_overflow_is_logged_for_each_client() {
    let flock = start("[mqtt]\nmax_queue = 3\n");
    let node = &flock.nodes[0];
    for name in ["lamp", "meter"] {
        let mut client = Client::connect(node.mqtt(), &Options::new(Version::V311, name).persistent());
        client.subscribe("news", 1);
        client.disconnect();
    }
    Client::connect(node.mqtt(), &Options::new(Version::V311, "publisher")).publish_many("news", 200);
    for client in ["client=lamp", "client=meter"] {
        line(node, &["INFO", client, "reason=queue_full", "messages=", "mqtt.max_queue"]);
    }
    assert!(node.log().matches("reason=queue_full").count() < 10, "drops are summed up: {}", node.log());
}
