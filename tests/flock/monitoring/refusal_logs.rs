//! The log and `flockmq clients ID` explain why a device cannot connect.

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, flockmq};
use crate::support::{PATIENCE, wait_for};

pub(crate) fn start(auth_lines: &str) -> Flock {
    Flock::start_standalone("alone", |spec| auth_lines.clone_into(&mut spec.auth_lines))
}

/// The line of the log with all of these parts.
#[track_caller]
pub(crate) fn line(node: &Node, parts: &[&str]) -> String {
    wait_for(&format!("{} logs {parts:?}", node.spec.name), PATIENCE, || {
        let log = node.log();
        log.lines().find(|line| parts.iter().all(|part| line.contains(part))).map(str::to_owned)
    })
}

#[test]
fn refused_client_is_logged_with_reason_and_remedy() {
    let flock = start(
        "[[auth.rule]]\npermission = 'deny'\ntopic = ['closed']\n[[auth.rule]]\npermission = 'allow'\n",
    );
    let node = &flock.nodes[0];
    let with_will = Options::new(Version::V5, "lamp").will("closed", b"gone", 0);
    assert_eq!(Client::refusal(node.mqtt(), &with_will), Some(0x87));
    let told = line(node, &["client refused", "client=lamp", "address=127.0.0.1", "reason=", "remedy="]);
    assert!(told.contains("INFO"), "{told}");
    let shown = flockmq(&["clients", "lamp", "--node", &node.http().to_string()]);
    let shown = String::from_utf8_lossy(&shown.stderr).into_owned();
    assert!(
        shown.contains("refused") && shown.contains("Will"),
        "it has no session, but a last trouble: {shown}"
    );

    // Repeated refusals are rate-limited: a few log lines, then only a count.
    for _ in 0..30 {
        Client::refusal(node.mqtt(), &with_will);
    }
    let lines = node.log().lines().filter(|line| line.contains("client refused")).count();
    assert_eq!(lines, 10, "{}", node.log());
}

#[test]
fn client_identifier_cannot_inject_log_lines() {
    let flock = start("[log]\nconnections = true\n");
    let node = &flock.nodes[0];
    let name = "a\n2026-01-01T00:00:00Z  INFO forged\u{1b}[31m\u{202e}";
    Client::connect(node.mqtt(), &Options::new(Version::V311, name)).disconnect();
    line(node, &["client connected", "forged"]);
    line(node, &["client disconnected", "forged", "reason=disconnect"]);
    let log = node.log();
    assert!(!log.contains(['\u{1b}', '\u{202e}']), "{log}");
    assert!(!log.lines().any(|line| line.starts_with("2026-01-01T00:00:00Z")), "{log}");

    Client::connect(node.mqtt(), &Options::new(Version::V5, "cut")).die();
    line(node, &["client disconnected", "client=cut", "reason=connection_lost"]);
}

#[test]
fn repeated_takeover_is_logged_as_a_duplicate_client_identifier() {
    let flock = start("");
    let node = &flock.nodes[0];
    let twin = Options::new(Version::V311, "twin");
    let _twins: Vec<Client> = (0..4).map(|_| Client::connect(node.mqtt(), &twin)).collect();
    line(node, &["client=twin", "two devices use this client ID", "remedy="]);
}
