//! Spools and queues go to the disk, and then refuse their publishers, before an acknowledged message is dropped.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use crate::fixtures::network::{Network, Traffic};
use crate::monitoring::alarms::wait_alarm;
use crate::monitoring::explain::explain;
use crate::support::flock::Flock;
use crate::support::heap_meter::HeapMeter;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::{PATIENCE, wait_for, wait_until};

const QUOTA_EXCEEDED: u8 = 0x97;
const BYTES: usize = 50_000;
const NEVER: &str = "[listener.mqtt]\nqueue_drop = \"never\"\nmax_queue = 10\n";

fn archive() -> Options {
    Options::new(Version::V5, "archive").persistent()
}

fn subscribe_and_leave(node: &Node) {
    let mut client = Client::connect(node.mqtt(), &archive());
    client.subscribe("pictures/+", 1);
    client.disconnect();
}

fn publisher(node: &Node) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, ""))
}

fn picture(number: usize) -> Vec<u8> {
    let mut payload = vec![0; BYTES];
    payload[..8].copy_from_slice(&number.to_be_bytes());
    payload
}

/// Publishes pictures from this number on, and returns the first that is refused.
fn publish_until_refused(camera: &mut Client, first: usize) -> usize {
    let is_refused = |number: &usize| match camera.try_publish("pictures/1", &picture(*number)) {
        Some(0) => false,
        Some(QUOTA_EXCEEDED) => true,
        other => panic!("{other:?} for picture {number}"),
    };
    (first..first + 1_000).find(is_refused).expect("the publisher is refused")
}

/// Checks that exactly the first `count` pictures arrive, in order. QoS 1 allows repeats.
fn check_pictures(node: &Node, count: usize) {
    let mut client = wait_for("the session", PATIENCE, || Client::try_connect(node.mqtt(), &archive()).ok());
    let mut next = 0;
    while let Some(message) = client.message(if next < count { PATIENCE } else { Duration::from_millis(500) })
    {
        let number = usize::from_be_bytes(message.payload[..8].try_into().unwrap());
        assert!(number <= next && message.payload.len() == BYTES, "picture {number} instead of {next}");
        next = next.max(number + 1);
    }
    assert_eq!(next, count);
}

/// Three nodes with small spools. The first has lost its link to the second, which has the subscriber.
fn stalled(adapt: impl Fn(usize, &mut Spec)) -> Option<(Network, Flock, Client)> {
    let network = Network::new(3)?;
    let flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        spec.cluster_lines += "max_spool_bytes = \"2MiB\"\n";
        adapt(node, spec);
    });
    subscribe_and_leave(&flock.nodes[1]);
    let camera = publisher(&flock.nodes[0]);
    network.cut(Traffic::All, &[0], &[1]);
    flock.wait_state(0, "node2", &["suspect"]);
    Some((network, flock, camera))
}

#[test]
pub(crate) fn spool_of_a_stalled_link_overflows_to_the_disk() {
    const COUNT: usize = 2_400;
    let meters = [HeapMeter::new(), HeapMeter::new()];
    let adapt = |node: usize, spec: &mut Spec| {
        spec.auth_lines += "[sessions]\nmax_copy_bytes = \"8MiB\"\n[black_box]\nenabled = false\n";
        [0, 2].iter().zip(&meters).filter(|(at, _)| **at == node).for_each(|(_, meter)| meter.attach(spec));
    };
    let Some((network, flock, mut camera)) = stalled(adapt) else { return };
    let before = meters.each_ref().map(HeapMeter::current_bytes);
    (0..COUNT).for_each(|number| camera.publish("pictures/1", &picture(number), 1));
    for (meter, before) in meters.iter().zip(before) {
        let grown = meter.current_bytes().saturating_sub(before);
        assert!(grown < (COUNT * BYTES) as u64 * 2 / 3, "{grown} bytes of memory");
    }

    network.heal();
    flock.wait_converged(3);
    check_pictures(&flock.nodes[1], COUNT);
    assert!(
        flock
            .nodes
            .iter()
            .all(|node| node.metric_of("flockmq_messages_dropped_total", "reason=\"spool_full\"") == 0.0)
    );
}

#[test]
fn overflow_survives_a_restart_of_its_node() {
    let Some((network, mut flock, mut camera)) =
        stalled(|_, spec| spec.auth_lines += "[sessions]\ncopies = 1\n")
    else {
        return;
    };
    (0..400).for_each(|number| camera.publish("pictures/1", &picture(number), 1));
    flock.nodes[0].kill();
    network.heal();
    flock.nodes[0].restart();
    flock.wait_converged(3);
    check_pictures(&flock.nodes[1], 400);
}

/// The standby keeps the spool on its own disk, and passes it on from there.
#[test]
fn overflow_survives_the_loss_of_its_node() {
    let small = |_, spec: &mut Spec| spec.auth_lines += "[sessions]\nmax_copy_bytes = \"4MiB\"\n";
    let Some((network, mut flock, mut camera)) = stalled(small) else { return };
    (0..400).for_each(|number| camera.publish("pictures/1", &picture(number), 1));
    wait_until(
        "the copies",
        PATIENCE,
        || flock.nodes[0].metric("flockmq_session_copies"),
        |copies| *copies == 2.0,
    );
    assert!(0.0 < flock.nodes[2].metric("flockmq_replica_spilled_messages_total"));
    flock.nodes[0].kill();
    network.heal();
    check_pictures(&flock.nodes[1], 400);
}

#[test]
fn overflow_goes_to_the_new_owner_of_the_session() {
    let Some((_network, mut flock, mut camera)) = stalled(|_, _| {}) else { return };
    (0..400).for_each(|number| camera.publish("pictures/1", &picture(number), 1));
    flock.nodes[1].kill();
    for number in 400..900 {
        camera.publish("pictures/1", &picture(number), 1);
        std::thread::sleep(Duration::from_millis(10));
    }
    check_pictures(&flock.nodes[2], 900);
}

#[test]
fn full_spool_of_a_live_peer_refuses_only_the_publishes_that_need_it() {
    for has_disk in [true, false] {
        let adapt = |_, spec: &mut Spec| {
            spec.in_memory = !has_disk;
            spec.cluster_lines += "max_spool_disk_bytes = \"4MiB\"\n";
        };
        let Some((network, flock, mut camera)) = stalled(adapt) else { return };
        let count = publish_until_refused(&mut camera, 0);
        assert!(if has_disk { 6 << 20 } else { 2 << 20 } <= (count + 2) * BYTES, "{count} pictures");
        assert_eq!(camera.try_publish("weather", b"rain"), Some(0x10));
        let mut old = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V311, ""));
        assert_eq!(old.try_publish("pictures/2", b"unacknowledged"), None);

        network.heal();
        wait_until(
            "room",
            PATIENCE,
            || camera.try_publish("pictures/1", &picture(count)),
            |code| *code == Some(0),
        );
        check_pictures(&flock.nodes[1], count + 1);
    }
}

#[test]
fn queue_that_never_drops_refuses_publishers_on_all_nodes_and_after_a_failover() {
    let mut flock = Flock::start_with(3, |node, spec| {
        spec.auth_lines += "[mqtt]\nmax_queue = 10\n";
        spec.listener_lines += if node == 0 { NEVER } else { "" };
    });
    subscribe_and_leave(&flock.nodes[0]);
    let (mut near, mut far) = (publisher(&flock.nodes[0]), publisher(&flock.nodes[1]));
    assert_eq!(publish_until_refused(&mut near, 0), 10);
    wait_alarm(&flock.nodes[0], "queue_nearly_full", "warning", "`archive` (100 %)");
    let count = publish_until_refused(&mut far, 10);
    assert_eq!(far.try_publish("weather", b"rain"), Some(0x10));

    flock.nodes[0].kill();
    flock.wait_state(1, "node1", &["down"]);
    let is_adopted = || flock.nodes[1..].iter().any(|node| node.metric("flockmq_queues_nearly_full") == 1.0);
    wait_until("the failover", PATIENCE, is_adopted, |is_adopted| *is_adopted);
    let count = publish_until_refused(&mut far, count);
    check_pictures(&flock.nodes[2], count);
    wait_until("room", PATIENCE, || far.try_publish("pictures/1", b""), |code| *code == Some(0));
}

#[test]
fn shared_subscription_that_never_drops_refuses_publishers_once_every_member_is_full() {
    let flock = Flock::start_with(3, |_, spec| spec.listener_lines += NEVER);
    let worker = |node: usize| Options::new(Version::V5, &format!("worker-{node}")).persistent();
    for (number, node) in flock.nodes[..2].iter().enumerate() {
        let mut client = Client::connect(node.mqtt(), &worker(number));
        client.subscribe("$share/archive/pictures/+", 1);
        client.disconnect();
    }
    let count = publish_until_refused(&mut publisher(&flock.nodes[2]), 0);
    assert!(20 <= count, "refused after {count} pictures, while a member had room");
    for node in &flock.nodes {
        let mut camera = publisher(node);
        let verdict = || explain(node, &["pictures/1"]).remove(0);
        wait_until("the explanation", PATIENCE, verdict, |verdict| verdict.contains("mqtt.queue_drop"));
        assert_eq!(camera.try_publish("pictures/1", b""), Some(QUOTA_EXCEEDED));
    }

    let mut workers = [0, 1].map(|node| Client::connect(flock.nodes[node].mqtt(), &worker(node)));
    let mut missing: BTreeSet<_> = (0..count).map(picture).collect();
    let take = || {
        for worker in &mut workers {
            while let Some(message) = worker.message(Duration::from_millis(50)) {
                missing.remove(&message.payload[..]);
            }
        }
        missing.len()
    };
    wait_until("every acknowledged picture", PATIENCE, take, |missing| *missing == 0);
}

#[test]
fn queue_that_never_drops_arrives_whole_at_a_node_with_a_lower_limit() {
    let flock = Flock::start_with(2, |node, spec| match node {
        0 => spec.listener_lines += NEVER,
        _ => spec.auth_lines += "[mqtt]\nmax_queue = 2\nmax_inflight = 1\n",
    });
    subscribe_and_leave(&flock.nodes[0]);
    assert_eq!(publish_until_refused(&mut publisher(&flock.nodes[0]), 0), 10);
    check_pictures(&flock.nodes[1], 10);
}

#[test]
fn reload_raises_the_limit_of_a_queue_whose_client_is_offline() {
    let flock = Flock::start_with(1, |_, spec| spec.listener_lines += NEVER);
    let node = &flock.nodes[0];
    subscribe_and_leave(node);
    let mut camera = publisher(node);
    assert_eq!(publish_until_refused(&mut camera, 0), 10);

    let config = fs::read_to_string(node.config_path()).unwrap();
    fs::write(node.config_path(), config.replace("max_queue = 10", "max_queue = 25")).unwrap();
    let reloaded = flockmq(&["reload", "--node", &node.http().to_string()]);
    assert!(reloaded.status.success(), "{reloaded:?}");
    assert_eq!(publish_until_refused(&mut camera, 10), 25);
    check_pictures(node, 25);
}

#[test]
fn alarm_names_a_queue_before_it_drops() {
    let flock = Flock::start_with(1, |_, spec| spec.auth_lines += "[mqtt]\nmax_queue = 100\n");
    subscribe_and_leave(&flock.nodes[0]);
    publisher(&flock.nodes[0]).publish_many("pictures/1", 85);
    wait_alarm(&flock.nodes[0], "queue_nearly_full", "warning", "`archive` (85 %)");
}
