//! Clients that reconnect across nodes faster than their sessions move.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use crate::failover::standbys::{wait_total, with_copies};
use crate::failover::unreachable_sessions::admitted;
use crate::raft;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_for};

const CLIENTS: u64 = 12;
const PINGREQ: [u8; 2] = [0xC0, 0];

/// Gives each connection up unread. Every other client sends a packet behind its CONNECT, which has to be handled.
fn reconnect_rapidly(flock: &Flock, number: u64, options: &Options) {
    let mut bytes = options.connect_packet();
    if number % 2 == 1 {
        bytes.extend(PINGREQ);
    }
    for node in flock.nodes.iter().cycle().take(36) {
        let mut stream = TcpStream::connect(node.mqtt()).expect("a connection");
        stream.write_all(&bytes).expect("room for a CONNECT");
        std::thread::sleep(Duration::from_millis(number / 2));
    }
}

fn check(flock: &Flock) {
    let mut office = admitted(&flock.nodes[0], &Options::new(Version::V5, "office"));
    let meters = Vec::from_iter((0..CLIENTS).map(|number| {
        let options = Options::new(Version::V5, &format!("meter{number}")).persistent();
        let mut meter = admitted(&flock.nodes[0], &options);
        meter.subscribe("orders/#", 2);
        meter.disconnect();
        options
    }));
    (0..5).for_each(|order| office.publish("orders/next", &[order], 2));
    std::thread::scope(|scope| {
        for (number, options) in (0..).zip(&meters) {
            scope.spawn(move || reconnect_rapidly(flock, number, options));
        }
    });
    office.publish("orders/end", b"", 2);
    office.disconnect();
    for options in &meters {
        // A connection that was given up may still be waiting, and close this one.
        let orders = wait_for("the client gets all its orders", PATIENCE, || {
            unacknowledged(admitted(&flock.nodes[0], options))
        });
        assert_eq!(orders, [0, 1, 2, 3, 4]);
    }
    wait_total(flock, &Vec::from_iter(0..flock.nodes.len()), "flockmq_sessions", CLIENTS as f64);
    for timeout in ["reason=session_timeout", "reason=claim_timeout"] {
        assert!(flock.nodes.iter().all(|node| !node.log().contains(timeout)), "claims have deadlocked");
    }
}

/// The payloads before the end marker. None is acknowledged, so the next connection would get them all again.
fn unacknowledged(mut client: Client) -> Option<Vec<u8>> {
    assert!(client.session_present);
    let mut orders = Vec::new();
    loop {
        let packet = client.next_packet(PATIENCE).ok()?;
        match packet.body.get(2..12)? {
            b"orders/end" => return Some(orders),
            _ => orders.extend(packet.body.last()),
        }
    }
}

#[test]
fn rapid_reconnects_keep_the_session_and_its_messages() {
    check(&Flock::start(3));
}

#[test]
fn abandoned_raft_claims_do_not_block_the_next_one() {
    check(&raft::start(3, |_, spec| {
        spec.cluster_lines.push_str("raft.try_lock_timeout = \"30s\"\n");
        spec.listener_lines.push_str("connect_timeout = \"1m\"\n");
        // A held CONNECT would try again without logging its timeout.
        spec.auth_lines.push_str("[mqtt]\nmax_connect_hold = \"0s\"\n");
    }));
}

#[test]
fn rapid_reconnects_keep_a_session_without_standbys_that_the_registry_finds() {
    check(&Flock::start_with(4, |_, spec| {
        with_copies(spec, 1);
        spec.cluster_lines.push_str("directory_min_nodes = 3\nsession_timeout = \"20s\"\n");
    }));
}
