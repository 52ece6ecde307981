//! All clients of a node that dies connect to the others at once. The figures for ten thousand are those of
//! `scripts/storm`.

use std::io::{Read, Write};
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
    const CLIENTS: u64 = 600;
    let flock = Flock::start_with(3, |n, spec| {
        if n > 0 {
            spec.listener_lines = "max_connect_rate = 100\nconnect_wait = \"200ms\"\n".to_owned();
        }
    });
    let mqtt: Vec<String> = flock.nodes.iter().map(|node| node.mqtt().to_string()).collect();
    let http: Vec<String> = flock.nodes[1..].iter().map(|node| node.http().to_string()).collect();
    let (clients, pid) = (CLIENTS.to_string(), flock.nodes[0].pid().to_string());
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
    assert_eq!(result["back"], CLIENTS, "{result}");
    // Each of the two nodes admits a burst of 100 and delays 20 more.
    assert!(result["busy"].as_u64() >= Some(CLIENTS - 2 * 120 - 100), "{result}");
    assert_eq!(result["not_live"], 0, "{result}");
    for node in &flock.nodes[1..] {
        assert!(node.metric("flockmq_connections_delayed_total") > 0.0);
        assert!(node.metric_of("flockmq_connections_refused_total", "ServerBusy") > 0.0);
    }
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
    let mut received = Vec::new();
    loop {
        if let Some(packet) = Packet::take(&mut received) {
            return packet;
        }
        let mut chunk = [0; 256];
        let read = stream.read(&mut chunk).expect("the node answers");
        assert!(read > 0, "closed without an answer");
        received.extend_from_slice(&chunk[..read]);
    }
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
