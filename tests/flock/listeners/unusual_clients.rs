//! Clients that are old, or use the corners of the standard.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::access_control::authorization::start_with_user;
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::monitoring::refusal_logs::{line, start};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::{PATIENCE, wait_until, wire};

/// The return code with which the node answers a CONNECT of MQTT 3.
fn return_code(node: &Node, first_byte: u8, body: &[u8]) -> u8 {
    let mut stream = TcpStream::connect(node.mqtt()).expect("the port is open");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    stream.write_all(&wire::packet(first_byte, body)).expect("the node reads");
    let mut connack = [0; 4];
    stream.read_exact(&mut connack).expect("a CONNACK");
    connack[3]
}

#[test]
fn an_empty_user_name_without_a_password_is_anonymous() {
    let flock = start_with_user("");
    let node = &flock.nodes[0];
    assert_eq!(return_code(node, wire::CONNECT, b"\0\x04MQTT\x04\x82\0\0\0\x01a\0\0"), 0);
    let refusal = |password| Client::refusal(node.mqtt(), &Options::new(Version::V5, "b").user("", password));
    assert_eq!([refusal(""), refusal("feather")], [None, Some(0x86)]);
}

#[test]
fn unused_flags_of_mqtt_3_1_are_ignored() {
    let flock = start("");
    let node = &flock.nodes[0];
    // The flags of the fixed header, the reserved bit, and Will QoS and Will Retain without a Will are set.
    assert_eq!(return_code(node, wire::CONNECT | 0x0b, b"\0\x06MQIsdp\x03\x2b\0\0\0\x01a"), 0);
    let mut client = Client::connect(node.mqtt(), &Options::new(Version::V31, "b"));
    client.send(&[wire::PINGREQ | 0x0b, 0]);
    assert_eq!(client.next_packet(PATIENCE).unwrap().kind(), wire::PINGRESP);
}

#[test]
fn keep_alive_0_turns_on_tcp_keep_alive() {
    let (flock, terminal) = (start(""), Terminal::new());
    let at = flock.nodes[0].mqtt();
    let _client = Client::connect(at, &Options::new(Version::V311, "quiet").keep_alive(0));
    let sockets = || terminal.run(&format!("ss -tno state established src {at}"));
    wait_until("the node's socket has the timer", PATIENCE, sockets, |list| {
        list.contains("timer:(keepalive")
    });
}

#[test]
fn a_retained_topic_with_control_characters_is_logged_with_a_command_that_removes_it() {
    let (flock, mut terminal) = (start(""), Terminal::new());
    let node = &flock.nodes[0];
    Client::connect(node.mqtt(), &Options::new(Version::V311, "lamp")).retain("lamp\r\n", b"on");
    let logged = line(node, &["client=lamp", r"lamp\r\n", "mqtt.refuse_control_characters"]);
    terminal.export("FLOCKMQ__HTTP__BIND", node.http());
    terminal.replace("TOPIC", r"lamp\r\n");
    assert_has(&terminal.run(logged.split('`').nth(1).unwrap()), "is no longer retained on");
}

#[test]
fn control_characters_can_be_refused_and_the_log_names_the_key() {
    let flock = start("[mqtt]\nrefuse_control_characters = true\n");
    let node = &flock.nodes[0];
    let mut lamp = Client::connect(node.mqtt(), &Options::new(Version::V5, "lamp"));
    lamp.publish("lamp\n", b"on", 0);
    assert!(lamp.wait_closed(PATIENCE));
    assert_eq!(lamp.disconnect_reason, Some(0x90));
    line(node, &["client disconnected by the broker", "client=lamp", "mqtt.refuse_control_characters"]);
    let with_will = Options::new(Version::V5, "meter").retained_will("meter\n", b"gone", 0);
    assert_eq!(Client::refusal(node.mqtt(), &with_will), Some(0x90));
}
