//! All clients of a node that dies connect to the others at once. The figures for ten thousand are those of
//! `scripts/storm`.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::flockmq;
use crate::support::wire::Packet;
use crate::support::{PATIENCE, wait_until};

/// Clients beyond the connect burst are delayed or told when to retry. The surviving nodes stay live for each
/// other, and all clients eventually connect.
#[test]
fn reconnect_storm_after_a_node_dies_respects_the_connect_rate() {
    check_storm(600, 100);
}

/// A node admits further clients while the storm arrives. At a low rate these are few, even on a slow machine.
#[test]
fn clients_beyond_the_connect_burst_are_told_to_retry() {
    let result = check_storm(120, 10);
    // Each of the two nodes admits a burst of 10 and delays 2 more.
    assert!(result["busy"].as_u64() >= Some(120 - 2 * 12 - 40), "{result}");
}

/// Kills the node of these clients, whose two peers have this `max_connect_rate`. Returns the benchmark's result.
fn check_storm(count: u32, rate: u32) -> Value {
    let flock = Flock::start_with(3, |n, spec| {
        if n > 0 {
            spec.listener_lines = format!("max_connect_rate = {rate}\nconnect_wait = \"200ms\"\n");
        }
    });
    let mqtt: Vec<String> = flock.nodes.iter().map(|node| node.mqtt().to_string()).collect();
    let http: Vec<String> = flock.nodes[1..].iter().map(|node| node.http().to_string()).collect();
    let (clients, pid) = (count.to_string(), flock.nodes[0].pid().to_string());
    let output = flockmq(&[
        "bench",
        "storm",
        "--json",
        "--clients",
        &clients,
        "--kill",
        &pid,
        "--nodes",
        &mqtt.join(","),
        "--http",
        &http.join(","),
        "--timeout",
        "40",
    ]);
    assert!(output.status.success(), "{output:?}");
    let result: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(result["back"], count, "{result}");
    // One node gets at least half of the clients, and only its burst does not wait. Slowness only adds to this time.
    let least_ms = f64::from(1_000 * (count / 2 - rate) / rate);
    assert!(result["times"]["max_ms"].as_f64() >= Some(least_ms), "{result}");
    assert_eq!(result["not_live"], 0, "{result}");
    for node in &flock.nodes[1..] {
        assert!(node.metric("flockmq_connections_delayed_total") > 0.0);
        assert!(node.metric_of("flockmq_connections_refused_total", "ServerBusy") > 0.0);
    }
    result
}

/// Connections wait in the listen backlog while the node is busy, and need no retry.
#[test]
fn listen_backlog_holds_a_thousand_connections() {
    let flock = Flock::start(1);
    let node = &flock.nodes[0];
    node.pause();
    // Only the kernel can complete these handshakes.
    let knock = |_| TcpStream::connect_timeout(&node.mqtt(), PATIENCE).expect("the kernel takes it");
    let waiting: Vec<TcpStream> = (0..1_000).map(knock).collect();
    node.resume();
    let client = Client::connect(node.mqtt(), &Options::new(Version::V5, "behind them"));
    drop((client, waiting));
}

/// Sends a CONNECT and returns the node's response.
#[track_caller]
fn connack(at: SocketAddr, options: &Options) -> Packet {
    let mut stream = TcpStream::connect_timeout(&at, PATIENCE).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("the time is not zero");
    stream.write_all(&options.connect_packet()).expect("the node reads");
    Packet::read(&mut stream, &mut Vec::new()).expect("the node answers")
}

/// MQTT 5 clients are told when to retry; older clients get a delayed refusal. A later attempt succeeds.
#[test]
fn server_busy_connack_uses_the_code_of_the_protocol_version() {
    let flock = Flock::start_with(1, |_, spec| {
        spec.listener_lines = "max_connect_rate = 1\nconnect_wait = \"0s\"\n".to_owned();
    });
    let at = flock.nodes[0].mqtt();
    for version in Version::ALL {
        let answer = || connack(at, &Options::new(version, "newcomer"));
        // The node accepts only one client per second.
        let refused = wait_until("a client is refused", PATIENCE, answer, |it| it.body[1] != 0);
        if version == Version::V5 {
            assert_eq!(refused.body[1], 0x89, "{refused:?}");
            assert!(String::from_utf8_lossy(&refused.body).contains("retry-after-ms"), "{refused:?}");
        } else {
            assert_eq!(refused.body, [0, 3], "{refused:?}");
        }
        wait_until("a client is taken", PATIENCE, answer, |it| it.body[1] == 0);
    }
}
