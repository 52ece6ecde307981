//! Crowds of connections that have not authenticated take neither the turn, the slot nor the memory of others.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use socket2::{Domain, Socket, Type};

use crate::access_control::reload::set_password;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_until, wire};

const CROWD: usize = 320;
const REFUSED: &str = "flockmq_connections_refused_total";
const REJECTED: &str = "flockmq_cluster_rejected_total";

/// Opens connections from a second loopback address, and sends these bytes on each.
fn crowd(to: SocketAddr, bytes: &[u8]) -> Vec<TcpStream> {
    let connect = |_| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).expect("a loopback address");
        socket.connect(&to.into()).expect("the node listens");
        let mut stream = TcpStream::from(socket);
        // The node may have closed the connection already.
        _ = stream.write_all(bytes);
        stream
    };
    (0..CROWD).map(connect).collect()
}

/// Whether the node has neither answered nor closed.
fn is_waiting(mut stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("an open socket");
    stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[test]
fn password_check_passes_the_wrong_passwords_of_another_address() {
    let directory = tempfile::tempdir().expect("a directory");
    let passwords = directory.path().join("passwords");
    set_password(&passwords, "fin", "feather");
    let flock = Flock::start_with(1, |_, spec| spec.auth_lines = format!("password_file = {passwords:?}\n"));
    let node = &flock.nodes[0];
    let guess = Options::new(Version::V311, "").user("fin", "guess").connect_packet();
    // The pause lets the whole crowd arrive before the first check.
    node.pause();
    let guessers = crowd(node.mqtt(), &guess);
    node.resume();
    let _lamp = Client::connect(node.mqtt(), &Options::new(Version::V311, "lamp").user("fin", "feather"));
    let passed = guessers.iter().filter(|guesser| is_waiting(guesser)).count();
    assert!(CROWD / 4 < passed, "the lamp passed only {passed}");
}

#[test]
fn unfinished_connects_share_one_memory_budget() {
    let flock = Flock::start(1);
    let node = &flock.nodes[0];
    let _crowd = crowd(node.mqtt(), &wire::packet(0x10, &vec![0; 64_000])[..63_000]);
    let refused = || node.metric_of(REFUSED, "unfinished_bytes");
    wait_until("the budget is spent", PATIENCE, refused, |refused| 0.0 < *refused);
    Client::connect(node.mqtt(), &Options::new(Version::V5, "lamp")).ping();
}

#[test]
fn cluster_port_keeps_a_slow_handshake_while_another_address_fills_it() {
    let flock = Flock::start(1);
    let node = &flock.nodes[0];
    let distant_peer = TcpStream::connect(node.mesh()).expect("the node listens");
    let _crowd = crowd(node.mesh(), b"");
    // On a slow machine handshakes may time out first, which is no eviction.
    let has_timed_out = || 0.0 < node.metric_of(REJECTED, "mesh_timeout");
    let is_full = || 0.0 < node.metric_of(REJECTED, "mesh_busy") || has_timed_out();
    wait_until("all slots are taken", PATIENCE, is_full, |is_full| *is_full);
    assert!(is_waiting(&distant_peer) || has_timed_out());
}
