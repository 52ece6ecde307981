//! Operating a cluster: its commands, cluster-wide changes, drains, restarts and use of resources.

mod bench;
mod command_arguments;
mod configuration;
mod convergence;
pub(crate) mod drain;
mod footprint;
mod listeners;
mod monitoring;
mod rebalance;
mod restart;
mod rolling_restart;
pub(crate) mod status_output;
mod stop_during_startup;
mod tables;
mod threads;

use std::process::Command;

use serde_json::Value;

use crate::bridges::workers::json;
use crate::support::flock::Flock;
use crate::support::node::{Node, PROGRAM, flockmq};

/// Runs a command that must fail, and returns its error.
#[track_caller]
fn refusal(node: &Node, arguments: &[&str]) -> String {
    let output = flockmq(&[arguments, &["--node", &node.http().to_string()]].concat());
    assert!(!output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stderr).expect("text")
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

/// Writes a file into the test's directory, and returns its path.
fn write(flock: &Flock, name: &str, text: &str) -> String {
    let path = flock.directory().join(name);
    std::fs::write(&path, text).expect("the directory is writable");
    path.display().to_string()
}

/// Adds lines to a node's file, without a reload.
fn append(node: &Node, lines: &str) {
    let text = std::fs::read_to_string(node.config_path()).expect("the file is ours");
    std::fs::write(node.config_path(), format!("{text}\n{lines}\n")).expect("the file is ours");
}

/// The value of a key that a node runs with.
fn effective(node: &Node, key: &str) -> String {
    let answer = json(node, "/api/v1/config?scope=node");
    let settings = answer["nodes"][0]["settings"].as_array().cloned().unwrap_or_default();
    let value = |it: &Value| it["value"].as_str().map(str::to_owned);
    settings.iter().find(|it| it["key"] == key).and_then(value).unwrap_or_default()
}

#[test]
fn a_day_of_operations_behind_haproxy_loses_nothing() {
    let run = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/run");
    let output = Command::new(run).args(["operations", PROGRAM, "day", "--clients", "60"]).output().unwrap();
    let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{out}\n{error}");
}
