//! Users and permissions from `[[auth.source]]`.

mod bypass_search;
mod chain;
mod commands;
mod configuration;
mod grants;
mod http;
mod imported;
mod login_paths;
mod secret_files;
mod source_faults;
mod stores;
mod tokens;

use std::io::{Read as _, Write as _};

use crate::fixtures::tls_node::tcp;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
pub(crate) use crate::support::service;
use crate::support::{PATIENCE, wait_until, wire};

/// The outcomes of [`log_in`].
const ACCEPTED: Option<u8> = None;
const REFUSED: Option<u8> = Some(0x86);
const UNAVAILABLE: Option<u8> = Some(0x88);
/// For the tests that count requests or expect many refusals: each CONNECT makes one attempt.
const NO_HOLD: &str = "[mqtt]\nmax_connect_hold = '0s'\n";

fn options(user: &str, password: &str) -> Options {
    Options::new(Version::V5, "c1").user(user, password)
}

/// Connects as the client `c1`, and returns the code of the refusal.
#[track_caller]
fn log_in(node: &Node, user: &str, password: &str) -> Option<u8> {
    let (mut stream, mut connack) = (tcp(node.mqtt()), vec![0]);
    stream.write_all(&options(user, password).connect_packet()).expect("the node reads");
    stream.read_exact(&mut connack).expect("the node answers");
    // The session must have ended before another user takes its identifier.
    _ = stream.shutdown(std::net::Shutdown::Write);
    stream.read_to_end(&mut connack).expect("the node closes the connection");
    Some(wire::Packet::take(&mut connack).expect("a CONNACK").body[1]).filter(|code| *code != 0)
}

#[track_caller]
fn wait_login(node: &Node, user: &str, password: &str, outcome: Option<u8>) {
    wait_until("the login has its outcome", PATIENCE, || log_in(node, user, password), |it| *it == outcome);
}

/// Connects with the user's name as the Client Identifier.
#[track_caller]
fn connect(node: &Node, user: &str, password: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, user).user(user, password))
}

/// Whether a client of MQTT 5 may subscribe to a topic, and whether it may publish to it.
#[track_caller]
fn rights(client: &mut Client, topic: &str) -> (bool, bool) {
    let subscribed = client.try_subscribe(topic, 1);
    if subscribed == 1 {
        client.unsubscribe(topic);
    }
    client.send(&wire::Publish::new(Version::V5, topic, b"").qos(1, 0xFFFF).encode());
    let published = client.next_packet(PATIENCE).expect("a PUBACK").body.get(2).copied().unwrap_or(0);
    assert!(
        [subscribed, published].iter().all(|code| *code < 0x80 || *code == 0x87),
        "{subscribed}, {published}"
    );
    (subscribed < 0x80, published < 0x80)
}
