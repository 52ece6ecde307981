//! `flockmq bridges` and its orders, from any node.

use super::{
    Target, alone, command, dropped, flock_with, json, publish, reconfigure, wait_alarm, wait_worker,
};
use crate::failover::standbys::destroy;
use crate::support::flock::Flock;
use crate::support::node::flockmq;
use crate::support::service::Reply;

#[test]
fn a_pause_outlives_a_move_an_adoption_and_a_restart() {
    let target = Target::start();
    let mut flock = flock_with(2, &target.hook("hook", "source = 't/#'"));
    let first = wait_worker(&flock.nodes[0], |_| true);
    let second = &flock.nodes[1 - first];
    assert_eq!(command(second, &["bridges", "pause", "hook"]), "hook is paused\n");
    publish(second, 0..10);
    command(second, &["bridges", "move", "hook", &second.spec.name]);
    let paused_at =
        |flock: &Flock| wait_worker(&flock.nodes[first], |it| it["state"] == "paused" && it["queued"] == 10);
    assert_eq!(paused_at(&flock), 1 - first);
    destroy(&mut flock, 1 - first);
    assert_eq!(paused_at(&flock), first);
    let node = &mut flock.nodes[first];
    node.terminate();
    node.wait_exit();
    node.restart();
    node.wait_ready();
    // The oldest message is only on the disk now.
    wait_worker(node, |it| it["state"] == "paused" && it["oldest_seconds"] != 0);
    assert!(target.all().is_empty());
    command(node, &["bridges", "resume", "hook"]);
    target.expect_numbers(0..10);
}

#[test]
fn a_purge_is_final_and_also_ends_the_queue_of_a_removed_bridge() {
    let target = Target::silent();
    target.service.answer(|_| Reply::status(503));
    let lines = target.hook("hook", "source = 't/#'");
    let mut flock = alone(&lines);
    publish(&flock.nodes[0], 0..5);
    reconfigure(&flock, 0, "");
    assert!(command(&flock.nodes[0], &["bridges", "hook"]).contains("removed"));
    assert_eq!(command(&flock.nodes[0], &["bridges", "purge", "hook"]), "hook is purged: 5 dropped\n");
    assert_eq!(json(&flock.nodes[0], "/api/v1/bridges")["bridges"], serde_json::json!([]));

    reconfigure(&flock, 0, &lines);
    let node = &mut flock.nodes[0];
    publish(node, 5..50);
    assert_eq!(command(node, &["bridges", "purge", "hook"]), "hook is purged: 45 dropped\n");
    assert_eq!(dropped(node, "session_ended"), 50);
    node.kill();
    node.restart();
    node.wait_ready();
    target.open();
    publish(node, 50..52);
    target.expect_numbers(50..52);
}

#[test]
fn problems_raise_alarms_and_wrong_orders_are_refused() {
    let target = Target::silent();
    target.service.answer(|_| Reply::status(503));
    let flock = Flock::start_with(2, |node, spec| {
        spec.auth_lines = target.hook("hook", "source = 't/#'").repeat(1 - node)
    });
    publish(&flock.nodes[0], 0..1);
    let asked = &flock.nodes[1];
    wait_worker(asked, |it| it["state"] == "retrying" && it["last_error"].to_string().contains("503"));
    for (order, error) in [
        (&["pause", "hoook"][..], "there is no bridge \"hoook\""),
        (&["move", "hook", "node7"], "there is no live node \"node7\""),
        (&["move", "hook", "node2"], "node2 has no bridge \"hook\""),
    ] {
        let output = flockmq(&[&["bridges", "--node", &asked.http().to_string()], order].concat());
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(error),
            "{output:?}"
        );
    }
    wait_alarm(asked, "bridge_down");
    wait_alarm(asked, "bridge_differs");
    target.open();
    wait_worker(asked, |it| it["state"] == "connected");
    assert_eq!(flock.nodes[0].metric_of("flockmq_bridge_connected", "hook"), 1.0);
}
