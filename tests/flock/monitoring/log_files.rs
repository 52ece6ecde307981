//! Log files rotate and survive a failing disk, and one command changes the level on all nodes.

use std::fs;

use serde_json::Value;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, flockmq};
use crate::support::{PATIENCE, wait_until};

/// Connects a client, which the module `server` logs at the level debug.
fn visit(node: &Node, name: &str) {
    let mut client = Client::connect(node.mqtt(), &Options::new(Version::V5, name));
    // The line is written before the connection handles another packet.
    client.ping();
    client.disconnect();
}

#[track_caller]
fn command(node: &Node, arguments: &[&str]) -> String {
    let http = node.http().to_string();
    let output = flockmq(&[arguments, &["--node", &http]].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_level_holds_on_all_nodes_until_it_is_reset_or_over() {
    let flock = Flock::start(2);
    let logged = |name: &str| {
        flock.nodes.iter().for_each(|node| visit(node, name));
        [0, 1].map(|n| flock.nodes[n].log().contains(&format!("client={name}")))
    };
    let log = |arguments: &[&str]| command(&flock.nodes[0], &[&["log"], arguments].concat());
    log(&["level", "debug", "--module", "storage"]);
    assert_eq!(logged("of-another-module"), [false, false]);
    assert_eq!(log(&["level", "debug", "--module", "server"]).matches("server=debug").count(), 2);
    command(&flock.nodes[1], &["reload"]);
    assert_eq!(logged("after-a-reload"), [true, true]);
    assert!(command(&flock.nodes[1], &["config", "show", "--json"]).contains("flockmq::server=debug"));
    assert!(flock.nodes[1].log().contains("level=debug module=server"), "the peer's audit log has it");
    log(&["reset", "--module", "server", "--only", "node2"]);
    assert_eq!(logged("on-one-node"), [true, false]);
    log(&["reset"]);
    assert_eq!(logged("after-a-reset"), [false, false]);
    assert!(log(&["level", "debug", "--for", "1s"]).contains("all=debug"));
    wait_until("the time is over", PATIENCE, || log(&["show"]), |it| !it.contains("debug"));
    assert_eq!(logged("too-late"), [false, false]);

    let wrong =
        flockmq(&["log", "level", "off", "--module", "audit", "--node", &flock.nodes[0].http().to_string()]);
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("only in log.level"), "{wrong:?}");
}

#[test]
fn a_log_file_rotates_outlives_its_directory_and_has_the_last_line() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("logs");
    let file = directory.join("node.log");
    let settings =
        format!("[log]\nfile = {file:?}\nrotation = '1KiB'\nkeep = 2\nformat = 'json'\nconnections = true");
    let config = parent.path().join("alone.toml");
    fs::write(&config, &settings).unwrap();
    for command in [&["serve", "--config"][..], &["check-config"]] {
        let refused = flockmq(&[command, &[config.to_str().unwrap()]].concat());
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && said.contains("alone.toml:2") && said.contains("log.file"),
            "{said}"
        );
    }

    fs::create_dir(&directory).unwrap();
    let mut flock = Flock::start_with(1, |_, spec| spec.auth_lines.clone_from(&settings));
    let node = &mut flock.nodes[0];
    fs::rename(&directory, parent.path().join("away")).unwrap();
    visit(node, "unlogged");
    let dropped = || node.metric("flockmq_log_lines_dropped_total");
    wait_until("the lost lines are counted", PATIENCE, dropped, |lines| 2.0 <= *lines);
    fs::create_dir(&directory).unwrap();
    visit(node, "logged");
    let all = || {
        ["node.log.2", "node.log.1", "node.log"]
            .map(|name| fs::read_to_string(directory.join(name)).unwrap_or_default())
    };
    wait_until("the log names its gap", PATIENCE, all, |all| all.concat().contains("lines are missing"));
    (0..20).for_each(|n| visit(node, &format!("client-{n}")));
    node.terminate();
    assert!(node.wait_exit().success());

    assert_eq!(fs::read_dir(&directory).unwrap().count(), 3);
    assert!(all().iter().all(|text| (1..=1_024).contains(&text.len())), "{:?}", all());
    let lines: Vec<Value> = all().concat().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.last().unwrap()["message"], "stopped");
    assert!(node.log().lines().all(|line| line.starts_with("flockmq: cannot write")), "{}", node.log());
}
