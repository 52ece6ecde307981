//! Clients that fail to log in are logged with the true reason, and lock nobody else out.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::access_control::authorization::start_with_user;
use crate::access_control::reload::set_password;
use crate::monitoring::refusal_logs::{line, start};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_until, wire};

#[test]
fn a_flapping_ban_spares_a_user_with_the_same_client_identifier() {
    let flock = start_with_user("[flapping]\nmax_connects = 3\n");
    let (at, anonymous) = (flock.nodes[0].mqtt(), Options::new(Version::V5, "lamp"));
    wait_until(
        "the anonymous client is banned",
        PATIENCE,
        || Client::refusal(at, &anonymous),
        |code| *code == Some(0x8a),
    );
    assert_eq!(Client::refusal(at, &anonymous.user("fin", "feather")), None);
}

#[test]
fn incomplete_connect_packets_share_one_memory_limit() {
    let flock = start("");
    let node = &flock.nodes[0];
    let large = [b"\0\x04MQTT\x05\x02\0\0".as_slice(), &vec![0; 65_000]].concat();
    let large = wire::packet(wire::CONNECT, &large);
    let _incomplete = [(); 280].map(|()| {
        let mut stream = TcpStream::connect(node.mqtt()).unwrap();
        // The node closes the connections beyond the limit.
        _ = stream.write_all(&large[..large.len() - 1]);
        stream
    });
    line(node, &["client refused", "reason=unfinished_bytes"]);
    Client::connect(node.mqtt(), &Options::new(Version::V5, "lamp")).ping();
}

#[test]
fn an_empty_user_name_is_logged_as_anonymous() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("passwords");
    set_password(&file, "fin", "feather");
    let flock = Flock::start_with(1, |_, spec| {
        spec.auth_lines = format!("password_file = {file:?}");
        spec.environment.push(("FLOCKMQ__AUTH__ALLOW_ANONYMOUS".to_owned(), "false".to_owned()));
    });
    let node = &flock.nodes[0];
    assert_eq!(Client::refusal(node.mqtt(), &Options::new(Version::V311, "lamp").user("", "")), Some(5));
    line(node, &["client=lamp", "reason=anonymous"]);
}

#[test]
fn a_failed_scram_exchange_is_logged_with_the_password_as_remedy() {
    const AUTH: u8 = 0xf0;
    let with_scram = |head: &[u8], data: &str| {
        let (mut body, mut properties) = (head.to_vec(), b"\x15\0\x0dSCRAM-SHA-256\x16".to_vec());
        wire::string(&mut properties, data);
        wire::properties(&mut body, Version::V5, &properties);
        body
    };
    let flock = start_with_user("");
    let node = &flock.nodes[0];
    let mut stream = TcpStream::connect(node.mqtt()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut connect = with_scram(b"\0\x04MQTT\x05\x02\0\0", "n,,n=fin,r=rOprNGfwEbeRWgbNEkqO");
    wire::string(&mut connect, "lamp");
    stream.write_all(&wire::packet(wire::CONNECT, &connect)).unwrap();
    let mut challenge = [0];
    stream.read_exact(&mut challenge).unwrap();
    assert_eq!(challenge, [AUTH]);
    stream.write_all(&wire::packet(AUTH, &with_scram(&[0x18], "c=biws,r=wrong,p=AAAA"))).unwrap();
    line(node, &["client=lamp", "check the user name and password"]);

    let mut malformed = with_scram(b"\0\x04MQTT\x05\x02\0\0", "no first message");
    wire::string(&mut malformed, "meter");
    let mut stream = TcpStream::connect(node.mqtt()).unwrap();
    stream.write_all(&wire::packet(wire::CONNECT, &malformed)).unwrap();
    line(node, &["client=meter", "reason=enhanced_authentication"]);
}
