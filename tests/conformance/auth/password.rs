//! User Name and Password of CONNECT.

use std::time::Duration;

use super::{Peer, TestNode, node, node_with};
use crate::packets::{Connect, Publish, V5, V31, V311, Version, subscribe};

/// A node on which no handshake times out while [`receive_in_time`] advances the clock.
fn patient_node(allow_anonymous: bool) -> TestNode {
    node_with(allow_anonymous, |config| {
        config.server.listeners[0].connect_timeout = Duration::from_secs(86_400);
    })
}

/// Receives a packet while the node's clock runs, because repeated refusals follow a pause.
fn receive_in_time(node: &TestNode, peer: &mut Peer) -> String {
    std::thread::scope(|scope| {
        let receiving = scope.spawn(|| peer.receive());
        while !receiving.is_finished() {
            node.advance(Duration::from_millis(100));
            std::thread::sleep(Duration::from_millis(1));
        }
        receiving.join().unwrap()
    })
}

/// Checks each case: user, password, and the expected CONNACK for MQTT 3 and MQTT 5.
#[track_caller]
fn check(allow_anonymous: bool, cases: &[(Option<&str>, Option<&str>, [&str; 2])]) {
    let node = patient_node(allow_anonymous);
    for (user, password, [answer_v3, answer_v5]) in cases {
        for version in [V31, V311, V5] {
            if version != V5 && user.is_none() && password.is_some() {
                continue; // Malformed there.
            }
            let mut connect = Connect::new(version, "client");
            connect.user_name = user.map(str::to_owned);
            connect.password = password.map(|password| password.as_bytes().to_vec());
            let answer = if version == V5 { answer_v5 } else { answer_v3 };
            let mut peer = node.connecting(&connect);
            let line = receive_in_time(&node, &mut peer);
            assert!(line.starts_with(answer), "{line}, not {answer}: {version:?} {user:?} {password:?}");
            if *answer == "CONNACK 0x00" {
                peer.expect_silence();
            } else {
                peer.expect_closed();
            }
        }
    }
}

const TAKEN: [&str; 2] = ["CONNACK 0x00"; 2];
const BAD: [&str; 2] = ["CONNACK 0x04", "CONNACK 0x86"];

#[test]
fn user_name_requires_the_matching_password() {
    for allow_anonymous in [true, false] {
        check(
            allow_anonymous,
            &[
                (Some("fin"), Some("feather"), TAKEN),
                (Some("ann"), Some("down"), TAKEN),
                (Some("fin"), Some("down"), BAD),
                (Some("fin"), Some("feather "), BAD),
                (Some("fin"), Some("feather\0"), BAD),
                (Some("fin"), Some(""), BAD),
                (Some("fin"), None, BAD),
                (Some("nobody"), Some("feather"), BAD),
                (Some(""), Some("feather"), BAD),
                (None, Some("feather"), BAD),
            ],
        );
    }
}

#[test]
fn anonymous_client_is_accepted_only_with_allow_anonymous() {
    check(true, &[(None, None, TAKEN)]);
    check(false, &[(None, None, ["CONNACK 0x05", "CONNACK 0x87"])]);
}

fn by_password(version: Version, client_id: &str, password: &str) -> Connect {
    Connect::new(version, client_id).user_name("fin").password(password.as_bytes())
}

/// [MQTT5-3.1.4-5] [MQTT311-3.1.4-4] A client need not wait for its CONNACK, even while its password is checked.
#[test]
fn packets_after_connect_wait_for_the_password_check() {
    let node = node(true);
    for version in [V311, V5] {
        let mut bytes = by_password(version, "client", "feather").bytes();
        bytes.extend(subscribe(version, 7, &[], &[("a", 0)]));
        bytes.extend(Publish::new("a", "early").bytes(version));
        let mut half = Publish::new("a", "late").bytes(version);
        let rest = half.split_off(4);
        bytes.extend(half);
        let mut peer = node.open(version);
        peer.send(&bytes);
        assert!(peer.receive().starts_with("CONNACK 0x00"));
        peer.expect(&["SUBACK #7 [00]", "PUBLISH a \"early\" q0"]);
        peer.send(&rest);
        peer.expect(&["PUBLISH a \"late\" q0"]);
    }
}

/// [MQTT5-3.1.4-2] [MQTT5-3.1.4-6] [MQTT311-3.1.4-5]
#[test]
fn packets_after_a_refused_connect_are_discarded() {
    let node = node(true);
    let mut bystander = node.client(V5, "bystander");
    bystander.subscribe("#", 0);
    for version in [V31, V311, V5] {
        let mut bytes = by_password(version, "client", "down").bytes();
        bytes.extend(Publish::new("a", "early").bytes(version));
        let mut peer = node.open(version);
        peer.send(&bytes);
        let refused = if version == V5 { BAD[1] } else { BAD[0] };
        peer.expect(&[refused, "closed"]);
    }
    bystander.expect_silence();
}

/// Password checks are deliberately slow. Many at once must not block connected clients, and each must be
/// answered.
#[test]
fn many_password_checks_do_not_block_connected_clients() {
    let node = patient_node(true);
    let mut bystander = node.client(V5, "bystander");
    let mut waiting: Vec<_> = (0..100)
        .map(|n| {
            let password = if n % 10 == 0 { "feather" } else { "guess" };
            node.connecting(&by_password(V5, &format!("client{n}"), password))
        })
        .collect();
    // Some clients disconnect during the check.
    waiting.truncate(80);
    bystander.expect_silence();
    for (n, peer) in waiting.iter_mut().enumerate() {
        let line = receive_in_time(&node, peer);
        let expected = if n % 10 == 0 { "CONNACK 0x00" } else { "CONNACK 0x86" };
        assert!(line.starts_with(expected), "{n}: {line}");
    }
}

/// The node stops although checks are under way and clients wait for them.
#[test]
fn shutdown_completes_with_password_checks_pending() {
    let node = node(true);
    let mut waiting: Vec<_> =
        (0..50).map(|n| node.connecting(&by_password(V5, &format!("client{n}"), "guess"))).collect();
    drop(node);
    for peer in &mut waiting {
        while peer.receive() != "closed" {}
    }
}
