//! Bridges of the type `local`.

use std::collections::BTreeSet;
use std::fs;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::flockmq;
use crate::support::{PATIENCE, wait_until};

fn start(nodes: usize, bridges: &str) -> Flock {
    Flock::start_with(nodes, |_, spec| bridges.clone_into(&mut spec.auth_lines))
}

fn bridge(name: &str, lines: &str, rules: &[(&str, &str)]) -> String {
    let rules = rules
        .iter()
        .map(|(source, target)| format!("[[bridge.out]]\nsource = {source}\ntarget = {target:?}\n"));
    format!("[[bridge]]\nname = {name:?}\ntype = \"local\"\n{lines}\n{}", String::from_iter(rules))
}

fn subscriber(flock: &Flock, node: usize, filter: &str) -> Client {
    let mut client =
        Client::connect(flock.nodes[node].mqtt(), &Options::new(Version::V5, "reader").persistent());
    client.subscribe(filter, 1);
    client
}

#[test]
fn the_first_rule_fires_or_all_that_match() {
    let rules = [
        (r#"["a/#", "b/#"]"#, "out/one/${topic}"),
        (r#""a/#""#, "out/two/${topic}"),
        (r#""end""#, "out/end"),
    ];
    for (lines, expected) in [
        ("", &["out/one/a/1", "out/one/b/1"][..]),
        ("match = \"all\"", &["out/one/a/1", "out/two/a/1", "out/one/b/1"]),
    ] {
        let flock = start(2, &bridge("copy", lines, &rules));
        let mut reader = subscriber(&flock, 0, "out/#");
        let mut device = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V311, "device"));
        ["a/1", "b/1", "c/1", "end"].iter().for_each(|topic| device.publish(topic, b"x", 1));
        assert_eq!(
            Vec::from_iter(reader.messages_before("out/end").into_iter().map(|it| it.topic)),
            expected
        );
    }
}

#[test]
fn a_queued_message_stays_with_its_rule_when_the_source_or_the_target_changes() {
    let flock = start(
        1,
        &bridge(
            "copy",
            "match = \"all\"",
            &[(r#""in""#, "out/audit"), (r#""in""#, "out/fixed"), (r#""in""#, "out/old")],
        ),
    );
    let (node, mut reader) = (&flock.nodes[0], subscriber(&flock, 0, "out/#"));
    let run = |words: &[&str]| {
        wait_until(
            "the command",
            PATIENCE,
            || flockmq(&[words, &["--node", &node.http().to_string()]].concat()),
            |it| it.status.success(),
        );
    };
    run(&["bridges", "pause", "copy"]);
    reader.publish("in", b"x", 1);
    let config = fs::read_to_string(node.config_path()).unwrap();
    let config = config
        .replace("\"in\"\ntarget = \"out/fixed", "[\"in\", \"more\"]\ntarget = \"out/fixed")
        .replace("out/old", "out/new");
    fs::write(node.config_path(), config).unwrap();
    run(&["reload"]);
    run(&["bridges", "resume", "copy"]);
    assert_eq!([(); 3].map(|()| reader.expect_message().topic), ["out/audit", "out/fixed", "out/new"]);
}

#[test]
fn a_republished_message_passes_other_bridges_and_a_ring_ends() {
    let ring =
        bridge("there", "", &[(r#""ring/a""#, "ring/b")]) + &bridge("back", "", &[(r#""ring/b""#, "ring/a")]);
    let flock = start(1, &ring);
    let mut reader = subscriber(&flock, 0, "ring/#");
    reader.publish("ring/a", b"x", 1);
    assert_eq!([(); 3].map(|()| reader.expect_message().topic), ["ring/a", "ring/b", "ring/a"]);
    let loops = || flock.nodes[0].metric_of("flockmq_messages_dropped_total", "bridge_loop");
    wait_until("the ring ends", PATIENCE, loops, |count| *count == 1.0);
    reader.publish("ring/end", b"", 1);
    assert!(reader.messages_before("ring/end").is_empty());
}

#[test]
fn acknowledged_messages_are_republished_although_the_workers_node_dies() {
    for victim in 0..3 {
        let mut flock = start(3, &bridge("copy", "", &[(r#""in""#, "out")]));
        let survivor = (victim + 1) % 3;
        let mut reader = subscriber(&flock, survivor, "out");
        let mut device = Client::connect(flock.nodes[survivor].mqtt(), &Options::new(Version::V5, "device"));
        for n in 0..200_u8 {
            device.publish("in", &[n], 1);
            if n == 100 {
                flock.nodes[victim].kill();
            }
        }
        let mut seen = BTreeSet::new();
        while seen.len() < 200 {
            seen.extend(
                reader
                    .message(2 * PATIENCE)
                    .unwrap_or_else(|| panic!("only {seen:?} without node {victim}"))
                    .payload,
            );
        }
    }
}
