//! Bridges of whole flocks, and between nodes.

use super::{
    Hub, UP_AND_DOWN, bridge, client, numbers, payloads, site, subscriber, unused_address, wait_connected,
    wait_drained, wait_listed,
};
use crate::fixtures::terminal::assert_has;
use crate::support::flock::{Flock, wait_copies};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::{PATIENCE, wait_for, wait_until};

/// Sends a message of QoS 2 out of each node, and takes two in.
fn check_once(flock: &Flock, hub: &Hub, qos: u8) {
    hub.watch("up/#");
    for (sent, (number, node)) in numbers(3).iter().zip(&flock.nodes).enumerate() {
        wait_connected(node);
        client(node.mqtt(), number).publish("up/a", number.as_bytes(), 2);
        // The queue is also empty while the message is in the spool of the publisher's node.
        let received = || hub.log().matches("Received PUBLISH from site").count();
        wait_until("the hub has the message", PATIENCE, received, |count| sent < *count);
        wait_drained(node);
    }
    assert_eq!(hub.read(3, "%p"), numbers(3));
    assert_eq!(hub.log().matches(&format!("Received PUBLISH from site (d0, q{qos}")).count(), 3);
    assert_has(&hub.log(), &format!("down/# (QoS {qos})"));
    let (mut here, mut there) = (subscriber(flock.nodes[0].mqtt(), "down/#"), client(hub.at, "sender"));
    numbers(2).iter().for_each(|number| there.publish("down/a", number.as_bytes(), 2));
    assert_eq!(payloads(&mut here, 2), numbers(2));
}

#[test]
fn a_gossip_flock_bridges_once_at_qos_1_and_outlives_the_workers_node() {
    let mut hub = Hub::running("");
    let mut flock = Flock::start_with(3, |_, spec| spec.auth_lines = bridge(hub.at, UP_AND_DOWN));
    check_once(&flock, &hub, 1);
    let is_worker = |node: &Node| 0.0 < node.metric("flockmq_bridge_connected");
    let worker = wait_for("a node runs the worker", PATIENCE, || flock.nodes.iter().position(is_worker));
    hub.sub("-i reader -t none -E");
    hub.watch("up/b");
    hub.stop();
    client(flock.nodes[worker].mqtt(), "sensor").publish_many("up/b", 100);
    wait_copies(&flock, [worker], 2);
    flock.nodes[worker].kill();
    hub.start();
    assert_eq!(hub.read(100, "%p"), numbers(100));
}

#[cfg(feature = "raft")]
#[test]
fn a_raft_flock_bridges_once_at_qos_2() {
    let hub = Hub::running("");
    check_once(&crate::raft::start(3, |_, spec| spec.auth_lines = bridge(hub.at, UP_AND_DOWN)), &hub, 2);
}

#[test]
fn a_ring_of_two_bridges_ends() {
    let (first, second, mut flock) = (Spec::new("first"), Spec::new("second"), Flock::empty());
    for (port, spec) in [second.mqtt_port, first.mqtt_port].into_iter().zip([first, second]) {
        let auth_lines = bridge(([127, 0, 0, 1], port).into(), "out = [{ source = '#' }]");
        flock.spawn(Spec { in_cluster: false, auth_lines, ..spec });
    }
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    let mut far = subscriber(flock.nodes[1].mqtt(), "#");
    let mut sensor = client(flock.nodes[0].mqtt(), "sensor");
    sensor.publish("a", b"1", 1);
    let loops = || flock.nodes[0].metric_of("flockmq_messages_dropped_total", "bridge_loop");
    wait_until("the loop is counted", PATIENCE, loops, |it| *it == 1.0);
    sensor.publish("end", b"", 1);
    assert_eq!(far.messages_before("end").len(), 1);
}

#[test]
fn a_message_that_the_node_cannot_store_is_not_acknowledged() {
    let hub = Hub::running("");
    let keys = "max_queue = 4\nmax_inflight = 1\nqueue_drop = 'never'\nout = [{ source = 'down/#' }]";
    let flock =
        site(bridge(hub.at, UP_AND_DOWN) + &bridge(unused_address(), keys).replace("'hub'", "'full'"));
    let node = &flock.nodes[0];
    wait_connected(node);
    let mut here = subscriber(node.mqtt(), "down/#");
    client(hub.at, "sender").publish_many("down/a", 6);
    wait_listed(node, "cannot store a message");
    assert!(hub.log().matches("PUBACK from site").count() < 6);
    let purged = flockmq(&["bridges", "purge", "full", "--node", &node.http().to_string()]);
    assert!(purged.status.success(), "{purged:?}");
    assert_eq!(payloads(&mut here, 6), numbers(6));
}
