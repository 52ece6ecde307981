//! Compatibility with stores written by earlier releases.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::*;

/// One export per format. Add one for each new format and keep the old ones.
const FORMAT_2: &str = include_str!("../../../storage/tests/format-2.jsonl");
const FORMAT_3: &str = include_str!("../../../storage/tests/format-3.jsonl");
const FORMAT_4: &str = include_str!("../../../storage/tests/format-4.jsonl");

/// The store of format 2 in format 1, whose copies did not end with their size.
fn in_format_1() -> String {
    let lines = FORMAT_2.lines().map(|line| {
        let mut line: Value = serde_json::from_str(line).unwrap();
        let mut value = BASE64_STANDARD.decode(line["value"].as_str().unwrap_or_default()).unwrap();
        match line["kind"].as_str() {
            Some("copy") => value.truncate(value.len() - 2), // Each takes from 128 to 16,383 bytes.
            Some("format") => value = vec![1],
            _ => return format!("{line}\n"),
        }
        line["value"] = json!(BASE64_STANDARD.encode(value));
        format!("{line}\n")
    });
    lines.collect()
}

/// Removes the Message Expiry Interval, which is about 12 years and shrinks with every run.
fn without_expiry(line: &str) -> String {
    line.split(' ').filter(|word| !word.starts_with("expiry=")).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn check_goes_on(export: &str) {
    let directory = tempfile::tempdir().unwrap();
    let moment = Moment { now: clock::now(), unix_ms: clock::unix_ms() };
    storage::import(directory.path(), moment, &mut export.as_bytes()).unwrap();
    let mut disk_node = DiskNode::start(Disk::open(directory.path()).unwrap());
    let near = disk_node.connect("near");
    assert_eq!(
        near.received().iter().map(|line| without_expiry(line)).collect::<Vec<_>>(),
        [
            "CONNACK Success present",
            "PUBLISH near/1:sent, not acknowledged q2 #1 dup ids=[7]",
            "PUBREL #2 Success",
            "PUBLISH near/3:waits q1 #3 ids=[7]",
            "PUBLISH jobs:for one of a group q1 #4",
        ]
    );
    release(&near, 9);
    disk_node.writer.write();
    assert_eq!(near.received(), ["PUBCOMP #9 Success"]);
    let other = disk_node.node.client("other");
    other.subscribe("kept", Qos::AtMostOnce);
    assert_eq!(other.take("PUBLISH"), "kept:21.5 q0 retain");
    other.publish("near/4", "new", Qos::AtMostOnce);
    assert_eq!(near.consume(), ["near/4:new"]);
    let bans = disk_node.node.broker.bans().list(disk_node.node.clock.now());
    assert_eq!(bans.iter().map(|ban| ban.who.as_str()).collect::<Vec<_>>(), ["client:troublemaker"]);
}

#[test]
fn a_store_of_format_4_is_understood() {
    check_goes_on(FORMAT_4);
}

#[test]
fn a_store_of_format_3_is_brought_up_to_date() {
    check_goes_on(FORMAT_3);
}

/// Models a downgrade: an earlier release opening this release's store.
#[test]
fn store_of_a_newer_format_is_refused_with_a_clear_error() {
    let directory = tempfile::tempdir().unwrap();
    let moment = Moment { now: clock::now(), unix_ms: clock::unix_ms() };
    let newer = FORMAT_4.replace(r#""value":"BA==","kind":"format""#, r#""value":"BQ==","kind":"format""#);
    assert_ne!(newer, FORMAT_4);
    let error = storage::import(directory.path(), moment, &mut newer.as_bytes()).unwrap_err().to_string();
    assert_eq!(error, "a newer release wrote it, in format [5]; this one knows 4");
}

#[test]
fn a_store_of_format_2_is_brought_up_to_date() {
    check_goes_on(FORMAT_2);
}

#[test]
fn a_store_of_format_1_is_brought_up_to_date() {
    check_goes_on(&in_format_1());
}
