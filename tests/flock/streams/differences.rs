//! Nodes that differ in size or configuration: no stored message is lost to one of them, and no reader waits in vain.

use super::{
    CLIMATE, WHOLE, expect, from_owner, persistent, publish, publish_padded, reader, start, start_on_disk,
    wait_stream,
};
use crate::bridges::workers::{alone, client, command, json, reconfigure};
use crate::failover::standbys::destroy;
use crate::monitoring::alarms::wait_alarm;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_until};

const LARGE: &str = "[sessions]\nmax_queue_memory = '8MiB'\n";
const SMALL: &str = "[sessions]\nmax_queue_memory = '1MiB'\n";
/// So many messages of this size fit only the larger limits.
const COUNT: usize = 40;
const BYTES: usize = 50_000;

#[test]
fn an_automatic_limit_outlives_a_failover_a_restart_and_a_restore_on_smaller_nodes() {
    let mut flock = Flock::start_with(2, |number, spec| {
        (spec.in_memory, spec.auth_lines) = (false, [LARGE, SMALL][number].to_owned());
        spec.cluster_lines.push_str("forward_timeout = '2s'\n");
    });
    reconfigure(&flock, 0, &format!("{LARGE}{CLIMATE}"));
    wait_stream(&flock.nodes[0], |_| true);
    reconfigure(&flock, 1, &format!("{SMALL}{CLIMATE}"));
    wait_copies(&flock, 0..2, 2);
    publish_padded(&flock.nodes[0], 0..COUNT, BYTES);
    let backup = flock.directory().join("backup").display().to_string();
    wait_stream(&flock.nodes[0], |it| it["messages"] == COUNT);
    command(&flock.nodes[0], &["backup", "create", &backup]);
    let check = |flock: &Flock, node: usize, stored: usize| {
        let node = &flock.nodes[node];
        wait_stream(node, |it| it["node"] == node.spec.name && it["max_bytes"] == 8 << 20);
        publish_padded(node, stored..stored + 2, BYTES);
        expect(&mut reader(node, "earliest"), 0..stored + 2);
    };
    destroy(&mut flock, 0);
    check(&flock, 1, COUNT);

    let mut restored = start_on_disk(1, SMALL);
    command(&restored.nodes[0], &["backup", "restore", &backup]);
    check(&restored, 0, COUNT);
    restored.nodes[0].kill();
    restored.nodes[0].restart();
    restored.nodes[0].wait_ready();
    check(&restored, 0, COUNT + 2);
    command(&restored.nodes[0], &["streams", "purge", "climate"]);
    wait_stream(&restored.nodes[0], |it| it["max_bytes"] == 1 << 20);
}

#[test]
fn lower_limits_raise_an_alarm_and_apply_once_all_nodes_have_them() {
    let flock = start(2, "max_bytes = '8MiB'");
    let [owner, other] = from_owner(&flock);
    let (node, lower) = (&flock.nodes[owner], format!("{CLIMATE}max_bytes = '1MiB'\nmax_age = '1s'"));
    publish_padded(node, 0..COUNT, BYTES);
    reconfigure(&flock, owner, &lower);
    wait_alarm(node, "stream_differs", "warning", "the stream climate");
    expect(&mut reader(node, "earliest"), 0..COUNT);
    reconfigure(&flock, other, &lower);
    wait_stream(node, |it| it["messages"] == 0 && it["max_bytes"] == 1 << 20);
}

#[test]
fn a_node_without_the_stream_refuses_new_readers_and_serves_those_that_move_there() {
    let flock = start(2, "");
    let [owner, other] = from_owner(&flock);
    reconfigure(&flock, other, "");
    let (owner, other) = (&flock.nodes[owner], &flock.nodes[other]);
    assert_eq!(client(other, "new").try_subscribe(WHOLE, 1), 0x8F);
    let mut moving = Client::connect(owner.mqtt(), &persistent());
    moving.subscribe(WHOLE, 2);
    let mut moved = moving.move_to(other.mqtt(), &persistent());
    publish(owner, 0..3);
    expect(&mut moved, 0..3);
}

#[test]
fn subscribers_are_served_when_the_stream_comes_and_told_when_it_goes() {
    const RULES: &str = "[[auth.rule]]\npermission = 'deny'\nclient_id = ['guest']\ntopic = ['sensors/#']\n\
                         [[auth.rule]]\npermission = 'allow'\ntopic = ['#', '$stream/#']\n";
    let flock = alone(RULES);
    let (node, with_stream) = (&flock.nodes[0], format!("{RULES}{CLIMATE}"));
    let offline = Options::new(Version::V5, "offline").persistent();
    let [mut present, mut absent, mut guest] = [&persistent(), &offline, &Options::new(Version::V5, "guest")]
        .map(|it| Client::connect(node.mqtt(), it));
    present.subscribe(WHOLE, 2);
    absent.subscribe(WHOLE, 2);
    guest.subscribe("$stream/climate/sensors/#", 2);
    absent.disconnect();
    reconfigure(&flock, 0, &with_stream);
    assert!(guest.wait_closed(PATIENCE), "it may read none of the topics");
    publish(node, 0..2);
    expect(&mut present, 0..2);
    expect(&mut Client::connect(node.mqtt(), &offline), 0..2);

    reconfigure(&flock, 0, RULES);
    assert!(present.wait_closed(PATIENCE));
    let mut back = Client::connect(node.mqtt(), &persistent());
    assert_eq!(client(node, "new").try_subscribe(WHOLE, 1), 0x8F);
    wait_alarm(node, "stream_orphaned", "warning", "flockmq streams purge climate");
    reconfigure(&flock, 0, &with_stream);
    publish(node, 2..3);
    expect(&mut back, 2..3);
    let alarms = || json(node, "/api/v1/alarms")["alarms"].to_string();
    wait_until("the alarm ends", PATIENCE, alarms, |it| !it.contains("climate"));
}
