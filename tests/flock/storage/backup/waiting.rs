//! Nodes that wait for a restore, and the head start of bridges on nodes that do not.

use std::path::PathBuf;

use flockmq_broker::backup::{BackupStep, ImportStep};

use super::refusals::backed_up;
use super::{
    assert_failed, command, leave, numbers, persistent, run, run_in_steps, start, start_waiting, texts,
    visitor,
};
use crate::fixtures::terminal::assert_has;
use crate::monitoring::alarms::wait_alarm;
use crate::support::flock::Flock;
use crate::support::mqtt::Client;
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, http, wait_until};

/// A hub that keeps 20 commands for the bridge of a site, which has died after its backup.
struct Outage {
    hub: Flock,
    bridge: String,
    file: PathBuf,
}

impl Outage {
    fn new() -> Self {
        let hub = start(1, "");
        let bridge = format!(
            "[[bridge]]\nname = 'cloud'\ntype = 'mqtt'\nservers = ['{}']\nclient_id = 'site'\nstart_delay = '0s'\n\
             state_topic = 'site/up'\n[[bridge.in]]\nsource = 'commands/#'\n",
            hub.nodes[0].mqtt()
        );
        let (site, file) = (start(1, &bridge), hub.directory().join("flock.backup"));
        leave(&site.nodes[0], &persistent("lamp"), "commands/lamp");
        let mut sender = visitor(&hub.nodes[0], "sender");
        sender.retain("commands/mode", b"old");
        assert_eq!(retained(&site.nodes[0], "commands/mode"), "old");
        run("create", &file, &site.nodes[0]);
        drop(site);
        numbers(20).iter().for_each(|number| sender.publish("commands/lamp", number.as_bytes(), 1));
        sender.retain("commands/mode", b"new");
        Self { hub, bridge, file }
    }
}

fn retained(node: &Node, topic: &str) -> String {
    let mut reader = visitor(node, "reader");
    reader.subscribe(topic, 1);
    texts([&reader.expect_message()]).remove(0)
}

#[track_caller]
fn assert_waits(node: &Node, reason: &str) {
    let ask = || http::get(node.http(), "/health/ready").ok();
    wait_until(reason, PATIENCE, ask, |it| {
        it.as_ref().is_some_and(|it| it.status == 503 && it.body.contains(reason))
    });
    assert_eq!(Client::refusal(node.mqtt(), &persistent("lamp")), Some(0x88));
}

#[test]
fn clients_and_bridges_wait_until_the_restore_and_never_again() {
    let Outage { hub, bridge, file } = Outage::new();
    let mut site = start_waiting(&[true, true], &bridge);
    site.nodes[1].kill();
    site.nodes[1].restart();
    site.wait_converged(2);
    for node in &site.nodes {
        assert_waits(node, "flockmq backup restore");
        assert_eq!(http::post(node.http(), "/api/v1/publish", r#"{"topic": "a"}"#).unwrap().status, 503);
    }
    wait_alarm(&site.nodes[0], "awaiting_restore", "critical", "node2 accepts no clients");
    assert_failed(&command("create", &file, site.nodes[0].http(), &[]), &["nothing to back up"]);
    assert_eq!(hub.nodes[0].metric("flockmq_sessions"), 1.0, "only the bridge's own session is there");

    assert_eq!(run("restore", &file, &site.nodes[0])["warnings"].to_string(), "[]");
    let mut lamp = Client::connect(site.nodes[1].mqtt(), &persistent("lamp"));
    assert_eq!(texts(&[(); 20].map(|()| lamp.expect_message())), numbers(20));

    // The key is still set, at a new node and at one that starts without its peers.
    let Spec { seeds, environment, auth_lines, .. } = site.nodes[0].spec.clone();
    site.spawn(Spec { seeds, environment, auth_lines, ..Spec::new("node3") });
    site.nodes[2].wait_ready();
    site.nodes.iter_mut().for_each(Node::kill);
    site.nodes[0].restart();
    let log = || site.nodes[0].log();
    wait_until("it does not wait", PATIENCE, log, |it| it.contains("wait_for_restore has no effect"));
}

#[test]
fn bridge_that_has_run_blocks_no_restore_and_is_reported() {
    let Outage { hub, bridge, file } = Outage::new();
    let site = start_waiting(&[false, true], &bridge);
    assert_eq!(retained(&site.nodes[0], "commands/mode"), "new");
    wait_until("the bridge is up", PATIENCE, || retained(&site.nodes[0], "site/up"), |it| it == "1");
    let warnings = run("restore", &file, &site.nodes[1])["warnings"].to_string();
    for part in ["cloud ran before the restore", "that it received: 2", "node1 did not wait"] {
        assert_has(&warnings, part);
    }
    assert_eq!(retained(&site.nodes[1], "commands/mode"), "new");
    let mut lamp = Client::connect(site.nodes[1].mqtt(), &persistent("lamp"));
    visitor(&hub.nodes[0], "sender").publish("commands/lamp", b"later", 1);
    assert_eq!(lamp.expect_message().payload, b"later");
}

#[test]
fn bridge_that_has_run_before_the_node_began_to_wait_is_reported() {
    let Outage { hub: _hub, bridge, file } = Outage::new();
    let mut site = start(1, &bridge);
    let node = &mut site.nodes[0];
    assert_eq!(retained(node, "commands/mode"), "new");
    node.terminate();
    node.wait_exit();
    node.spec.environment.push(("FLOCKMQ__NODE__WAIT_FOR_RESTORE".to_owned(), "true".to_owned()));
    node.restart();
    assert_waits(node, "flockmq backup restore");
    assert_has(&run("restore", &file, node)["warnings"].to_string(), "cloud ran before the restore");
}

#[test]
fn node_goes_on_waiting_after_a_failed_restore() {
    let (_source, file) = backed_up();
    let (mut target, mut writes) = (start_waiting(&[true], ""), 0);
    let node = &mut target.nodes[0];
    assert_failed(&command("restore", &node.config_path(), node.http(), &[]), &["nothing was changed"]);
    assert_waits(node, "flockmq backup restore");
    let output = run_in_steps("restore", &file, node.http(), |step| {
        writes += usize::from(matches!(step, BackupStep::Import(ImportStep::Write(_))));
        if writes == 2 {
            node.kill();
            node.restart();
            assert_waits(node, "empty their data");
        }
    });
    assert_failed(&output, &["only part of the backup"]);
    assert_waits(node, "empty their data");
}
