//! A queue beyond `sessions.max_copy_bytes` goes to the standby's disk, and never costs other sessions their copies.

use std::ops::Range;

use serde_json::Value;

use crate::failover::standbys::{destroy, with_copies};
use crate::operations::drain::drain;
use crate::storage::durability::SmallDisk;
use crate::support::flock::{Flock, wait_copies};
use crate::support::heap_meter::HeapMeter;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, http, skip, wait_until, wire};

/// A queue of this many messages is three times the limit.
const LONG: u32 = 60;
const PAYLOAD: usize = 50_000;
const COPY_BYTES_MAX: u32 = 1_000_000;

fn with_little_memory(spec: &mut Spec) {
    with_copies(spec, 2);
    spec.auth_lines += &format!("max_copy_bytes = {COPY_BYTES_MAX}\n[mqtt]\nmax_queue_bytes = \"64MiB\"\n");
    // On a busy machine, no standby is to be skipped and no claim given up.
    spec.cluster_lines = "forward_timeout = \"2s\"\nsession_timeout = \"8s\"\n".to_owned();
}

/// Starts nodes of which the first `disks` have a data directory.
fn start(nodes: usize, disks: usize) -> Flock {
    Flock::start_replicated(nodes, |node, spec| {
        with_little_memory(spec);
        spec.in_memory = disks <= node;
    })
}

fn connect(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name).persistent())
}

/// Creates an offline session with these messages.
fn leave_queue(node: &Node, name: &str, numbers: Range<u32>) {
    let mut client = connect(node, name);
    client.subscribe(&format!("{name}/#"), 2);
    client.disconnect();
    wait_metric(node, "flockmq_connections", |count| count == 0.0);
    publish(node, name, numbers);
}

fn payload(number: u32) -> Vec<u8> {
    number.to_be_bytes().repeat(PAYLOAD / 4)
}

fn publish(node: &Node, name: &str, numbers: Range<u32>) {
    let mut publisher = Client::connect(node.mqtt(), &Options::new(Version::V5, "publisher"));
    numbers.for_each(|number| publisher.publish(&format!("{name}/data"), &payload(number), 2));
    publisher.disconnect();
}

/// Resumes a session, and checks that it has exactly these messages, in order.
#[track_caller]
fn check_queue(node: &Node, name: &str, numbers: Range<u32>) {
    let mut client = connect(node, name);
    assert!(client.session_present);
    for number in numbers {
        let found = client.message(PATIENCE).unwrap_or_else(|| panic!("{number} is missing")).payload;
        assert!(found == payload(number), "{:?} in place of {number}", found.get(..4));
    }
    let end = format!("{name}/end");
    client.publish(&end, b"", 1);
    assert_eq!(client.messages_before(&end).len(), 0);
    // The first round trip completes the exchanges at QoS 2.
    client.ping();
    client.ping();
    client.disconnect();
}

#[track_caller]
fn wait_metric(node: &Node, name: &str, is_right: impl Fn(f64) -> bool) {
    wait_until(name, PATIENCE, || node.metric(name), |now| is_right(*now));
}

/// Waits until one of these nodes has a whole long queue on its disk, and returns that node.
#[track_caller]
fn wait_spilled(flock: &Flock, nodes: &[usize]) -> usize {
    let has_it = |node: &usize| {
        f64::from(LONG) * PAYLOAD as f64 <= flock.nodes[*node].metric("flockmq_replica_disk_bytes")
    };
    let found = wait_until(
        "a standby has the queue on its disk",
        PATIENCE,
        || nodes.iter().copied().find(has_it),
        Option::is_some,
    );
    found.expect("it was waited for")
}

#[track_caller]
fn wait_partial(owner: &Node) {
    let json = |path| -> Value {
        serde_json::from_str(&http::get(owner.http(), path).expect("an answer").body).expect("JSON")
    };
    let state = || json("/api/v1/cluster")["copies"]["standbys"][0]["state"].clone();
    wait_until("the standby lacks a queue", PATIENCE, state, |state| state == "partial");
    assert_eq!(json("/health/ready")["below_copies"], true);
}

#[test]
fn long_queue_outlives_its_node_and_its_adopter_on_their_standbys_disks() {
    let mut flock = start(3, 3);
    leave_queue(&flock.nodes[0], "device", 0..1);
    leave_queue(&flock.nodes[0], "archive", 0..LONG);
    let adopter = wait_spilled(&flock, &[1, 2]);
    let last = 3 - adopter;
    wait_metric(&flock.nodes[adopter], "flockmq_replica_bytes", |bytes| bytes < 2.0 * PAYLOAD as f64);
    wait_copies(&flock, [0], 2);
    destroy(&mut flock, 0);
    wait_metric(&flock.nodes[adopter], "flockmq_adopted_sessions_total", |count| count == 2.0);
    assert!(flock.nodes[adopter].metric("flockmq_queued_memory_bytes") < 2.0 * PAYLOAD as f64);
    publish(&flock.nodes[last], "archive", LONG..LONG + 2);
    wait_spilled(&flock, &[last]);
    wait_copies(&flock, [adopter], 2);
    destroy(&mut flock, adopter);
    wait_metric(&flock.nodes[last], "flockmq_adopted_sessions_total", |count| count == 2.0);
    check_queue(&flock.nodes[last], "archive", 0..LONG + 2);
    check_queue(&flock.nodes[last], "device", 0..1);
}

/// The standby has the queue in memory. One commit of all of it would stall the new node, and take several times its size.
#[test]
fn large_queue_within_the_limit_is_installed_in_steps() {
    const COUNT: u32 = 3_000;
    for fails_over in [true, false] {
        let meter = HeapMeter::new();
        let mut flock = Flock::start_with(2, |node, spec| {
            with_copies(spec, if fails_over { 2 } else { 1 });
            spec.auth_lines += "max_copy_bytes = \"1GiB\"\n[mqtt]\nmax_queue_bytes = \"256MiB\"\n";
            spec.auth_lines += "[black_box]\nenabled = false\n";
            spec.listener_lines += "connect_timeout = \"60s\"\n";
            spec.cluster_lines = "forward_timeout = \"2s\"\nsession_timeout = \"8s\"\n".to_owned();
            if node == 1 {
                meter.attach(spec);
            }
        });
        leave_queue(&flock.nodes[0], "archive", 0..COUNT);
        if fails_over {
            wait_copies(&flock, [0], 2);
            destroy(&mut flock, 0);
            wait_metric(&flock.nodes[1], "flockmq_adopted_sessions_total", |count| count == 1.0);
        }
        check_queue(&flock.nodes[1], "archive", 0..COUNT);
        let (peak, size) = (meter.peak_bytes(), u64::from(COUNT) * PAYLOAD as u64);
        assert!(peak < 5 * size / 2, "{peak} bytes for a queue of {size}, with a failover: {fails_over}");
    }
}

#[test]
fn adopted_long_queue_keeps_its_deliveries_in_flight_across_a_restart() {
    let mut flock = start(2, 2);
    leave_queue(&flock.nodes[0], "archive", 0..LONG);
    wait_spilled(&flock, &[1]);
    let first_packet = |node: &Node| {
        let mut client = connect(node, "archive");
        let packet = client.next_packet(PATIENCE).expect("the first message");
        assert_eq!(packet.kind(), wire::PUBLISH);
        client.die();
        wait_metric(node, "flockmq_connections", |count| count == 0.0);
        packet.body
    };
    let sent = first_packet(&flock.nodes[0]);
    wait_copies(&flock, [0], 2);
    destroy(&mut flock, 0);
    let adopter = &mut flock.nodes[1];
    wait_metric(adopter, "flockmq_adopted_sessions_total", |count| count == 1.0);
    adopter.kill();
    adopter.restart();
    adopter.wait_ready();
    assert!(first_packet(adopter) == sent, "the message has another Packet Identifier");
    check_queue(adopter, "archive", 0..LONG);
}

#[test]
fn standby_without_a_disk_drops_only_the_longest_queue_and_its_owner_brings_it_back() {
    let mut flock = start(2, 1);
    leave_queue(&flock.nodes[0], "device", 0..1);
    leave_queue(&flock.nodes[0], "archive", 0..LONG);
    wait_partial(&flock.nodes[0]);
    assert!(0.0 < flock.nodes[1].metric("flockmq_replica_dropped_messages_total"));
    flock.nodes[0].kill();
    wait_metric(&flock.nodes[1], "flockmq_adopted_sessions_total", |count| count == 2.0);
    check_queue(&flock.nodes[1], "device", 0..1);
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    flock.wait_converged(2);
    // Each session ends up where its client was last.
    flock.nodes.iter().for_each(|node| wait_metric(node, "flockmq_sessions", |count| count == 1.0));
    check_queue(&flock.nodes[0], "archive", 0..LONG);
    check_queue(&flock.nodes[1], "device", 0..0);
    wait_copies(&flock, [0], 2);
}

#[test]
fn delayed_message_stays_with_the_adopter_of_a_partial_copy() {
    let mut flock = start(2, 1);
    connect(&flock.nodes[0], "device").publish("$delayed/3600/device/alarm", b"", 1);
    leave_queue(&flock.nodes[0], "archive", 0..LONG);
    wait_partial(&flock.nodes[0]);
    flock.nodes[0].kill();
    wait_metric(&flock.nodes[1], "flockmq_adopted_sessions_total", |count| count == 2.0);
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    assert_eq!([0, 1].map(|node| flock.nodes[node].metric("flockmq_delayed")), [0.0, 1.0]);
}

#[test]
fn standby_gets_a_long_queue_again_when_its_full_disk_has_room() {
    let mut flock = Flock::empty();
    let directory = flock.directory().join("node2");
    let Some(_disk) = SmallDisk::mount(&directory, "64m") else { return skip("mounting needs root") };
    let specs = ["node1", "node2"].map(Spec::new);
    let seeds = Vec::from_iter(specs.iter().map(Spec::mesh_address));
    for mut spec in specs {
        with_little_memory(&mut spec);
        flock.spawn(Spec { seeds: seeds.clone(), ..spec });
    }
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    wait_copies(&flock, 0..2, 2);
    // The file leaves less than the reserve, which is a quarter of the disk.
    let filler = directory.join("filler");
    std::fs::write(&filler, vec![1; 49 << 20]).expect("the disk has room for it");
    leave_queue(&flock.nodes[0], "archive", 0..LONG);
    wait_partial(&flock.nodes[0]);
    wait_metric(&flock.nodes[1], "flockmq_replica_disk_bytes", |bytes| bytes == 0.0);
    std::fs::remove_file(filler).expect("the file is there");
    wait_copies(&flock, [0], 2);
    destroy(&mut flock, 0);
    wait_metric(&flock.nodes[1], "flockmq_adopted_sessions_total", |count| count == 1.0);
    check_queue(&flock.nodes[1], "archive", 0..LONG);
}

#[test]
fn drained_long_queue_arrives_on_the_disk_and_gets_its_copy() {
    let mut flock = start(3, 3);
    leave_queue(&flock.nodes[0], "archive", 0..LONG);
    let drained = drain(&flock.nodes[0], "30");
    assert!(drained.status.success(), "{drained:?}");
    flock.nodes[0].wait_exit();
    let heir = if flock.nodes[1].metric("flockmq_sessions") == 1.0 { 1 } else { 2 };
    assert_eq!(flock.nodes[heir].metric("flockmq_queued_memory_bytes"), 0.0);
    let last = wait_spilled(&flock, &[3 - heir]);
    wait_copies(&flock, [heir], 2);
    destroy(&mut flock, heir);
    wait_metric(&flock.nodes[last], "flockmq_sessions", |count| count == 1.0);
    check_queue(&flock.nodes[last], "archive", 0..LONG);
}

#[test]
fn long_queue_is_handed_back_to_a_paused_node_and_copied_again() {
    let mut flock = start(2, 2);
    leave_queue(&flock.nodes[0], "archive", 0..0);
    publish(&flock.nodes[1], "archive", 0..LONG);
    wait_spilled(&flock, &[1]);
    wait_copies(&flock, [0], 2);
    flock.nodes[0].pause();
    wait_metric(&flock.nodes[1], "flockmq_adopted_sessions_total", |count| count == 1.0);
    publish(&flock.nodes[1], "archive", LONG..2 * LONG);
    flock.nodes[0].resume();
    wait_metric(&flock.nodes[1], "flockmq_sessions", |count| count == 0.0);
    let first_half = f64::from(LONG) * PAYLOAD as f64;
    assert!(flock.nodes[0].metric("flockmq_queued_memory_bytes") < 1.5 * first_half);
    wait_metric(&flock.nodes[1], "flockmq_replica_disk_bytes", |bytes| 2.0 * first_half <= bytes);
    wait_copies(&flock, [0], 2);
    destroy(&mut flock, 0);
    wait_metric(&flock.nodes[1], "flockmq_adopted_sessions_total", |count| count == 2.0);
    check_queue(&flock.nodes[1], "archive", 0..2 * LONG);
}

#[test]
fn the_backlog_of_a_bridge_takes_little_memory_however_large_the_machine_is() {
    let target = format!("http://127.0.0.1:{}/", crate::support::ports::free_port());
    let lines =
        format!("[sessions]\nmax_queue_memory = '4GiB'\n[[webhook]]\nname = 'down'\nurl = '{target}'\n");
    let flock = Flock::start_with(1, |_, spec| {
        (spec.in_cluster, spec.in_memory, spec.auth_lines) =
            (false, false, format!("{lines}max_inflight = 1"));
    });
    let node = &flock.nodes[0];
    let mut publisher = Client::connect(node.mqtt(), &Options::new(Version::V5, "publisher"));
    (0..140).for_each(|_| publisher.publish("t", &vec![b'x'; 500_000], 1));
    let memory =
        || ["bridge_queued_bytes", "queued_memory_bytes"].map(|it| node.metric(&format!("flockmq_{it}")));
    wait_until("the backlog is on the disk", PATIENCE, memory, |[all, here]| 70e6 <= *all && *here < 9e6);
}

#[test]
fn interrupted_downloads_leave_the_memory_and_outlive_their_node() {
    let image = |number: u8| vec![number; 9_000_000];
    let devices = [("first", 1), ("second", 2), ("third", 1), ("fourth", 2)];
    let mut flock = Flock::start_replicated(3, |_, spec| {
        with_little_memory(spec);
        spec.auth_lines = spec.auth_lines.replace("[mqtt]", "max_queue_memory = \"1MiB\"\n[mqtt]");
    });
    let owner = &flock.nodes[0];
    for (name, qos) in devices {
        let mut device = connect(owner, name);
        device.subscribe(name, qos);
        let mut publisher = Client::connect(owner.mqtt(), &Options::new(Version::V5, "publisher"));
        publisher.publish(name, &image(qos), qos);
        publisher.publish(name, b"later", qos);
        publisher.disconnect();
        drop(device);
        wait_metric(owner, "flockmq_connections", |count| count == 0.0);
    }
    // One image is within the limit of 16 MiB.
    wait_metric(owner, "flockmq_queued_messages", |count| 6.0 <= count);
    wait_metric(owner, "flockmq_queued_memory_bytes", |bytes| bytes < 1e6);
    // The standby has all earlier changes when this message is acknowledged.
    leave_queue(owner, "witness", 0..1);
    wait_copies(&flock, [0], 2);
    destroy(&mut flock, 0);
    for (name, qos) in devices {
        let mut device = connect(&flock.nodes[usize::from(qos)], name);
        assert!(device.message(PATIENCE).is_some_and(|message| message.payload == image(qos)));
        assert_eq!(device.message(PATIENCE).expect("the later message").payload, b"later");
        device.publish(name, b"end", qos);
        assert_eq!(device.message(PATIENCE).expect("the last message").payload, b"end");
    }
}
