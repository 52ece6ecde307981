//! A worker runs once in the flock, and goes on without a loss when its node is gone.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::{Target, client, command, flock_with, publish, reconfigure, texts, wait_worker};
use crate::failover::standbys::destroy;
use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::{Flock, wait_copies};
use crate::support::{PATIENCE, wait_until, wire};

#[test]
fn a_message_arrives_once_whichever_node_and_worker_has_it() {
    let target = Target::start();
    let flock = flock_with(3, &target.hook("hook", "source = 't/#'\nworkers = 4"));
    for number in 0..12 {
        client(&flock.nodes[number % 3], &format!("c{number}")).publish_many("t/1", 10);
    }
    let events = target.events(120);
    let queued = || flock.nodes.iter().map(|it| it.metric("flockmq_bridge_queued_messages")).sum::<f64>();
    wait_until("the queues are empty", PATIENCE, queued, |queued| *queued == 0.0);
    assert_eq!(target.all().len(), 120);
    let explained = command(&flock.nodes[0], &["explain", texts(&events, "topic")[0], "--json"]);
    assert!(explained.contains("unless their `when` is false: hook"), "{explained}");
    for number in 0..12 {
        let own: Vec<Value> =
            events.iter().filter(|it| it["clientid"] == format!("c{number}")).cloned().collect();
        assert_eq!(texts(&own, "payload").concat(), "0123456789");
        assert_eq!(own[0]["node"], format!("node{}", number % 3 + 1));
        let why = command(&flock.nodes[0], &["why", texts(&own, "id")[0]]);
        assert!(
            why.contains("1 delivered") && why.contains("$bridge/hook/") && !why.contains("missing"),
            "{why}"
        );
    }
}

/// Kills the worker's node with its disk while a request is open and others wait.
fn check_adoption(start: impl FnOnce(&str) -> Flock) {
    let (target, deaths) = (Target::silent(), Target::start());
    let mut flock =
        start(&(target.hook("hook", "source = 't/#'") + &deaths.hook("deaths", "events = ['node_down']")));
    let owner = wait_worker(&flock.nodes[0], |_| true);
    let other = (owner + 1) % 3;
    publish(&flock.nodes[owner], 0..20);
    let mut publisher = client(&flock.nodes[other], "publisher");
    wait_until("a request is open", PATIENCE, || target.service.take_requests(), |it| !it.is_empty());
    for number in 20..60 {
        if number == 40 {
            destroy(&mut flock, owner);
            target.open();
        }
        publisher.publish("t/1", number.to_string().as_bytes(), 1);
    }
    target.expect_numbers(0..60);
    assert!(60 < target.all().len(), "the open request is repeated");
    assert_ne!(wait_worker(&flock.nodes[other], |it| it["queued"] == 0), owner);
    assert_eq!(texts(&deaths.events(1), "node"), [&flock.nodes[owner].spec.name]);
}

#[test]
fn the_adopter_goes_on_in_order_and_with_the_same_ids() {
    check_adoption(|lines| flock_with(3, lines));
}

#[test]
fn the_adopter_goes_on_in_raft_mode() {
    check_adoption(|lines| {
        let flock = crate::raft::start(3, |_, spec| spec.auth_lines.push_str(lines));
        wait_copies(&flock, 0..3, 2);
        flock
    });
}

/// An adopter that lacks the message would give the publisher's resend another id.
#[test]
fn a_message_of_qos_2_leaves_only_when_the_standby_has_it() {
    let target = Target::start();
    let flock = Flock::start_replicated(2, |_, spec| {
        spec.cluster_lines.push_str("dead_after = '60s'\nforward_timeout = '30s'\n");
        spec.auth_lines = target.hook("hook", "source = 't/#'");
    });
    let owner = wait_worker(&flock.nodes[0], |it| it["state"] == "connected");
    let mut publisher = client(&flock.nodes[owner], "publisher");
    flock.nodes[1 - owner].pause();
    publisher.send(&wire::packet(wire::PUBLISH | 4, b"\0\x03t/1\0\x01\x007"));
    assert!(publisher.next_packet(Duration::from_secs(1)).is_err(), "the PUBREC waits for the standby");
    assert!(target.all().is_empty(), "{:?}", target.all());
    flock.nodes[1 - owner].resume();
    target.expect_numbers([7]);
}

#[test]
fn a_worker_stops_with_its_lease() {
    let target = Target::start();
    let flock =
        crate::raft::start(3, |_, spec| spec.auth_lines.push_str(&target.hook("hook", "source = 't/#'")));
    command(&flock.nodes[0], &["bridges", "move", "hook", "node1"]);
    publish(&flock.nodes[1], 0..5);
    wait_worker(&flock.nodes[0], |it| it["state"] == "connected" && it["queued"] == 0);
    flock.nodes[1..].iter().for_each(|node| node.pause());
    wait_until(
        "the worker stops",
        PATIENCE,
        || flock.nodes[0].metric("flockmq_connections"),
        |it| *it == 0.0,
    );
    flock.nodes[1..].iter().for_each(|node| node.resume());
    let owner = wait_worker(&flock.nodes[0], |it| it["state"] == "connected");
    publish(&flock.nodes[owner], 5..10);
    target.expect_numbers(0..10);
}

#[test]
fn a_drain_and_a_stop_hand_the_queue_over_without_standbys() {
    let target = Target::silent();
    let lines = format!("[sessions]\ncopies = 1\n{}", target.hook("hook", "source = 't/#'"));
    let mut flock = Flock::start_with(3, |_, spec| spec.auth_lines.clone_from(&lines));
    let first = wait_worker(&flock.nodes[0], |_| true);
    publish(&flock.nodes[first], 0..10);
    command(&flock.nodes[first], &["cluster", "drain"]);
    assert!(flock.nodes[first].wait_exit().success());
    let second = wait_worker(&flock.nodes[(first + 1) % 3], |it| it["queued"] == 10);
    flock.nodes[second].terminate();
    assert!(flock.nodes[second].wait_exit().success());
    publish(&flock.nodes[3 - first - second], 10..20);
    target.open();
    target.expect_numbers(0..20);
}

#[test]
fn reloads_lose_nothing_and_the_queue_follows_the_configuration() {
    let target = Target::silent();
    let (flock, lines) = (flock_with(2, ""), target.hook("hook", "source = 't/#'"));
    reconfigure(&flock, 0, &lines);
    publish(&flock.nodes[0], 0..10);
    assert_eq!(wait_worker(&flock.nodes[1], |it| it["queued"] == 10), 0);
    assert!(command(&flock.nodes[1], &["bridges"]).contains("configured differently on node2"));
    reconfigure(&flock, 0, "");
    reconfigure(&flock, 1, &lines);
    publish(&flock.nodes[1], 10..20);
    wait_worker(&flock.nodes[0], |it| it["node"] == "node2" && it["queued"] == 20);
    target.open();
    target.expect_numbers(0..20);
}

/// With three sides, one has neither the session nor its copy.
#[test]
fn each_side_of_a_partition_runs_the_worker_until_they_merge() {
    let Some(network) = Network::new(3) else { return };
    let directory = tempfile::tempdir().expect("a directory");
    let file = |node: usize| directory.path().join(format!("{node}.jsonl"));
    let flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        spec.auth_lines =
            format!("[[webhook]]\nname = 'hook'\nurl = 'file://{}'\nsource = 't/#'\n", file(node).display());
    });
    let written = || -> BTreeSet<(String, String)> {
        let text: String =
            (0..3).map(|node| std::fs::read_to_string(file(node)).unwrap_or_default()).collect();
        let events = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        events.map(|it| (it["payload"].to_string(), it["id"].to_string())).collect()
    };
    wait_copies(&flock, 0..3, 2);
    wait_worker(&flock.nodes[0], |it| it["state"] == "connected");
    network.cut(Traffic::All, &[0], &[1, 2]);
    network.cut(Traffic::All, &[1], &[2]);
    for (number, node) in flock.nodes.iter().enumerate() {
        wait_until("the side has a worker", PATIENCE, || node.metric("flockmq_connections"), |it| *it == 1.0);
        publish(node, number * 5..number * 5 + 5);
    }
    wait_until("each side writes", PATIENCE, written, |it| it.len() == 15);
    network.heal();
    flock.wait_converged(3);
    wait_worker(&flock.nodes[0], |it| it["state"] == "connected");
    flock.nodes.iter().enumerate().for_each(|(number, node)| publish(node, 15 + number..16 + number));
    wait_until("the one worker writes", PATIENCE, written, |it| it.len() == 18);
}
