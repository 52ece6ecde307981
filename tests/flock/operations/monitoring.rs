//! The metrics of alarms, deliveries and the process, and stopped nodes.

use super::assert_has;
use crate::bridges::workers::{client, command};
use crate::monitoring::alarms::wait_alarm;
use crate::support::flock::Flock;
use crate::support::{PATIENCE, http, wait_for};

#[test]
fn a_stopped_node_is_missing_in_alarms_and_metrics_until_it_is_forgotten() {
    let mut flock = Flock::start(3);
    flock.nodes[2].terminate();
    flock.nodes[2].wait_exit();
    let node = &flock.nodes[0];
    wait_alarm(node, "node_missing", "warning", "node3 has stopped");
    let series = r#"flockmq_alarm{name="node_missing",severity="warning",node="node3",subject=""} 1"#;
    let metrics = || http::get(node.http(), "/metrics").unwrap().body;
    wait_for("the alarm is a metric", PATIENCE, || metrics().contains(series).then_some(()));
    command(node, &["cluster", "forget", "node3"]);
    wait_for("the series ends", PATIENCE, || (!metrics().contains("node_missing")).then_some(()));
}

#[test]
fn the_metrics_have_the_process_the_disk_the_qos_and_the_latency() {
    let flock = Flock::start(1);
    let node = &flock.nodes[0];
    let (mut publisher, mut subscriber) = (client(node, "publisher"), client(node, "subscriber"));
    subscriber.subscribe("t", 1);
    for qos in [0, 1, 2, 2] {
        publisher.publish("t", b"x", qos);
        subscriber.expect_message();
        subscriber.ping();
    }
    let by_qos = |name| [0, 1, 2].map(|qos| node.metric_of(name, &format!("qos=\"{qos}\"")));
    assert_eq!(by_qos("flockmq_publishes_received_total"), [1.0, 1.0, 2.0]);
    assert_eq!(by_qos("flockmq_publishes_sent_total"), [1.0, 3.0, 0.0]);
    assert_eq!(node.metric("flockmq_delivery_seconds_count"), 3.0);
    assert_eq!(
        node.metric("flockmq_listener_bytes_received_total"),
        node.metric("flockmq_bytes_received_total")
    );
    for name in
        ["cpu_seconds_total", "resident_memory_bytes", "open_fds", "max_fds", "start_time_seconds", "threads"]
    {
        assert!(0.0 < node.metric(&format!("process_{name}")), "{name}");
    }
    assert!(0.0 < node.metric("flockmq_disk_free_bytes"));
    let version = concat!("flockmq_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\"} 1");
    assert_has(&http::get(node.http(), "/metrics").unwrap().body, &[version]);
}
