//! The keys that restrict clients as mosquitto's options do, and the explanation of each refusal.

use crate::fixtures::tls_node::{Door, TLS};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::flockmq;
use crate::support::peer::Peer;
use crate::support::{PATIENCE, wait_for};

/// A node whose second listener has these keys.
fn start(keys: &str) -> Door {
    Door::new().start(&format!("[[listener]]\nbind = \"ADDRESS0\"\n[listener.mqtt]\n{keys}\n"))
}

/// Checks that the log and `flockmq clients` name the key that is to blame.
#[track_caller]
fn check_explained(door: &Door, client: &str, key: &str) {
    door.wait_line(&[client, "refused", key]);
    if !client.is_empty() {
        let output = flockmq(&["clients", client, "--node", &door.node().http().to_string()]);
        let shown = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(shown.contains(key), "{shown}");
    }
}

#[test]
fn restricted_listener_refuses_with_mosquittos_codes_and_names_the_key() {
    for (key, value, client, codes) in [
        ("versions", "['3.1']", "lamp", [1, 0x84]),
        ("allow_zero_length_clientid", "false", "", [2, 0x80]),
        ("client_id_prefix", "'ok-'", "lamp", [5, 0x87]),
        ("client_id_prefix", "'ok-'", "", [5, 0x87]),
        ("max_payload_size", "3", "lamp", [5, 0x95]),
        ("use_username_as_clientid", "true", "lamp", [5, 0x87]),
    ] {
        let door = start(&format!("{key} = {value}"));
        for (version, code) in [Version::V311, Version::V5].into_iter().zip(codes) {
            let options = Options::new(version, client).will("state", b"gone", 0);
            Client::connect(door.node().mqtt(), &options).disconnect();
            assert_eq!(Client::refusal(door.at[0], &options), Some(code), "{key}, {version:?}");
        }
        check_explained(&door, client, &format!("mqtt.{key}"));
        let allowed = Options::new(Version::V31, "ok-1").user("fin", "x").will("state", b"off", 0);
        Client::connect(door.at[0], &allowed).ping();
    }
}

#[test]
fn assigned_identifier_has_its_prefix_and_may_meet_the_required_one() {
    let door = start("assigned_id_prefix = 'ok-new-'\nclient_id_prefix = 'ok-'\n[log]\nconnections = true");
    Client::connect(door.at[0], &Options::new(Version::V311, "")).ping();
    door.wait_line(&["client connected", "client=ok-new-"]);
}

#[test]
fn payload_over_the_limit_is_dropped_and_its_client_stays() {
    let door = start("max_payload_size = 4");
    let mut watcher = Client::connect(door.node().mqtt(), &Options::new(Version::V5, "watcher"));
    watcher.subscribe("t", 1);
    let mut old = Client::connect(door.at[0], &Options::new(Version::V311, "camera"));
    (0..=2).for_each(|qos| old.publish("t", b"12345", qos));
    let mut new = Client::connect(door.at[0], &Options::new(Version::V5, "new"));
    new.send(b"\x32\x0b\0\x01t\0\x07\x0012345");
    let puback = new.next_packet(PATIENCE).expect("an answer");
    assert_eq!(puback.body[..3], [0, 7, 0x97]);
    for client in [&mut old, &mut new] {
        client.publish("t", b"1234", 1);
        assert_eq!(watcher.expect_message().payload, b"1234");
    }
    assert_eq!(door.node().metric_of("flockmq_messages_dropped_total", "packet_too_large"), 4.0);
    check_explained(&door, "camera", "mqtt.max_payload_size");
}

#[test]
fn user_name_names_the_session_on_every_node() {
    let lines = "[mqtt]\nuse_username_as_clientid = true\n";
    let flock = Flock::start_with(2, |_, spec| spec.auth_lines = lines.to_owned());
    let connect = |at: usize, client, user| {
        Client::connect(
            flock.nodes[at].mqtt(),
            &Options::new(Version::V5, client).persistent().user(user, "x"),
        )
    };
    let mut first = connect(0, "same", "fin");
    assert!(!connect(0, "same", "ann").session_present);
    first.ping();
    assert!(connect(1, "", "fin").session_present);
    assert!(first.wait_closed(PATIENCE));
}

#[test]
fn limit_of_connections_counts_all_listeners_and_follows_a_reload() {
    let door = start("[sessions]\nmax_connections = 2");
    let connect = |at, name| Client::try_connect(at, &Options::new(Version::V5, name)).ok();
    let first = connect(door.node().mqtt(), "first").expect("room");
    let _second = connect(door.at[0], "second").expect("room");
    assert!(connect(door.at[0], "third").is_none());
    check_explained(&door, "", "sessions.max_connections");
    first.disconnect();
    let _third = wait_for("the first one's place is free", PATIENCE, || connect(door.at[0], "third"));
    assert!(door.reload(&[("max_connections = 2", "max_connections = 0")]).0);
    assert!(connect(door.at[0], "fourth").is_some());
}

#[test]
fn user_name_of_a_certificate_names_the_session() {
    let door = Door::new().start(&format!(
        "[[listener]]\ntype = 'tls'\nbind = 'ADDRESS0'\n{TLS}client_ca = 'DIR/a/ca.crt'\nuser_name = 'cn'\n\
         [listener.mqtt]\nuse_username_as_clientid = true\n[log]\nconnections = true\n"
    ));
    Peer::connect(door.tls("a", Some("a/lamp")), "pump").expect("a client");
    door.wait_line(&["client connected", "client=lamp"]);
}
