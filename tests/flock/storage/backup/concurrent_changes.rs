//! Data that moves while a backup runs, each time to a place that the backup has already passed.

use flockmq_broker::backup::{BackupStep, ExportStep};

use super::{
    leave, numbers, padded, persistent, queue_of, run, run_in_steps, start, succeeded, texts, visitor,
};
use crate::support::mqtt::Client;
use crate::support::node::Node;
use crate::support::{PATIENCE, wait_until};

const SECTIONS: &str = "[sessions]\nmax_queue_memory = \"0\"\n[retained]\nmode = \"fetch\"\n";

#[track_caller]
fn wait_metric(node: &Node, metric: &str, expected: f64) {
    wait_until(metric, PATIENCE, || node.metric(metric), |now| *now == expected);
}

#[test]
fn sessions_and_messages_that_move_during_a_backup_are_in_it_once() {
    let source = start(2, SECTIONS);
    let (first, second, file) = (&source.nodes[0], &source.nodes[1], source.directory().join("flock.backup"));
    for name in ["short", "long"] {
        leave(second, &persistent(name), name);
    }
    leave(first, &persistent("timer"), "timer");
    let mut publisher = visitor(second, "publisher");
    publisher.publish_many("short", 3);
    numbers(40).iter().for_each(|number| publisher.publish("long", &padded(number, 100_000), 1));
    publisher.retain("state", b"old");
    let (mut publisher, mut events) = (Some(publisher), Vec::new());

    let output = run_in_steps("create", &file, first.http(), |step| {
        let BackupStep::Export(step) = step else { return };
        let event = match (step, events.len()) {
            (ExportStep::Begin, 0) => {
                publisher.take().unwrap().publish("$delayed/1/timer", b"due", 2);
                "delayed"
            }
            (ExportStep::ReadRetained(_), 1) => {
                visitor(first, "other").retain("state", b"new");
                wait_metric(second, "flockmq_retained", 0.0);
                wait_metric(second, "flockmq_delayed", 0.0);
                "displaced"
            }
            (ExportStep::ReadSessions(clients), 2) if clients.iter().any(|it| it == "short") => {
                Client::connect(first.mqtt(), &persistent("short")).die();
                "moved before its turn"
            }
            (ExportStep::ReadMore, 3) => {
                Client::connect(first.mqtt(), &persistent("long")).die();
                "moved while it was read"
            }
            _ => return,
        };
        events.push(event);
    });
    assert_eq!(succeeded(&output)["sessions"], 3);
    assert_eq!(events.len(), 4, "{events:?}");

    let target = start(2, SECTIONS);
    run("restore", &file, &target.nodes[0]);
    assert_eq!(target.nodes.iter().map(|node| node.metric("flockmq_retained")).sum::<f64>(), 1.0);
    target.nodes.iter().for_each(|node| wait_metric(node, "flockmq_delayed", 0.0));
    let node = &target.nodes[1];
    assert_eq!(texts(&queue_of(node, &persistent("short"))), numbers(3));
    assert_eq!(texts(&queue_of(node, &persistent("long"))), numbers(40));
    assert_eq!(texts(&queue_of(node, &persistent("timer"))), ["due"]);
    let mut reader = visitor(node, "reader");
    reader.subscribe("state", 1);
    assert_eq!(reader.expect_message().payload, b"new");
}

#[test]
fn backlog_that_passes_to_another_member_during_a_backup_is_in_it() {
    let source = start(1, "");
    let (node, file) = (&source.nodes[0], source.directory().join("flock.backup"));
    leave(node, &persistent("away"), "$share/g/jobs");
    visitor(node, "publisher").publish_many("jobs", 5);
    let mut newcomer = None;
    succeeded(&run_in_steps("create", &file, node.http(), |step| {
        if matches!(step, BackupStep::Export(ExportStep::ReadSessions(_))) {
            let client = newcomer.insert(Client::connect(node.mqtt(), &persistent("newcomer")));
            client.subscribe("$share/g/jobs", 1);
            client.expect_message();
        }
    }));
    assert!(newcomer.is_some());
    let target = start(1, "");
    run("restore", &file, &target.nodes[0]);
    assert_eq!(texts(&queue_of(&target.nodes[0], &persistent("away"))), numbers(5));
}

#[test]
fn backup_waits_for_the_spool_of_a_node_that_has_just_returned() {
    let mut source = start(2, "[sessions]\ncopies = 1\n");
    let file = source.directory().join("flock.backup");
    leave(&source.nodes[1], &persistent("sleeper"), "load");
    source.nodes[1].terminate();
    source.nodes[1].wait_exit();
    source.wait_state(0, "node2", &["left"]);
    visitor(&source.nodes[0], "publisher").publish_many("load", 3_000);
    let early = super::command("create", &file, source.nodes[0].http(), &["--timeout", "1"]);
    super::assert_failed(&early, &["node2 is unreachable and has sessions"]);
    source.nodes[1].restart();
    source.wait_state(0, "node2", &["live"]);
    assert_eq!(run("create", &file, &source.nodes[0])["queued"], 3_000);
}

#[test]
fn backup_has_the_sessions_that_are_being_adopted() {
    let mut source = crate::failover::standbys::start(2, 2, false);
    leave(&source.nodes[1], &persistent("sleeper"), "load");
    visitor(&source.nodes[0], "publisher").publish_many("load", 100);
    source.nodes[1].terminate();
    source.wait_state(0, "node2", &["left"]);
    let created = run("create", &source.directory().join("flock.backup"), &source.nodes[0]);
    assert_eq!(created["queued"], 100);
    assert!(created["warnings"].to_string().contains("node2 has left"), "{created}");
    source.nodes[1].wait_exit();
}
