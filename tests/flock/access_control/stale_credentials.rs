//! Credentials that have ended change nothing: not in a request that began earlier, nor at a node that was down.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::access_control::managed_access::{ask, ask_as, change, set};
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::support::flock::Flock;
use crate::support::node::Node;
use crate::support::{PATIENCE, http, wait_for, wait_until};

const BOTH: &[&str] = &["node1", "node2"];

fn operator(name: &str) -> Value {
    json!({ "name": name, "role": "operator" })
}

fn create_key(node: &Node, name: &str, nodes: &[&str]) -> String {
    change(node, "POST /api/v1/keys", &operator(name), nodes)["token"].as_str().unwrap().to_owned()
}

fn ban_as(token: &str, node: &Node) -> u16 {
    ask_as(token, node, "POST /api/v1/bans", &json!({ "who": "client:lamp" })).0
}

/// The status of a ban whose body is sent after `meanwhile`. The node asks for the body once it has checked the head.
fn slow_ban(token: &str, node: &Node, meanwhile: impl FnOnce()) -> String {
    let (mut stream, body) = (TcpStream::connect(node.http()).unwrap(), r#"{"who":"client:lamp"}"#);
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let head =
        format!("Authorization: Bearer {token}\r\nExpect: 100-continue\r\nContent-Type: application/json");
    write!(stream, "POST /api/v1/bans HTTP/1.1\r\n{head}\r\nContent-Length: {}\r\n\r\n", body.len()).unwrap();
    let mut answer = [0; 25];
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"HTTP/1.1 100 Continue\r\n\r\n");
    meanwhile();
    stream.write_all(body.as_bytes()).unwrap();
    stream.read_exact(&mut answer).unwrap();
    String::from_utf8_lossy(&answer[9..12]).into_owned()
}

/// Two nodes, of which the second is down and has missed a revocation. Also returns the revoked key and a valid one.
fn after_a_missed_revocation() -> (Flock, [String; 2]) {
    let mut flock = Flock::start(2);
    let keys = ["revoked", "valid"].map(|name| create_key(&flock.nodes[0], name, BOTH));
    flock.nodes[1].terminate();
    flock.nodes[1].wait_exit();
    change(&flock.nodes[0], "DELETE /api/v1/keys?name=revoked", &Value::Null, &["node1"]);
    (flock, keys)
}

#[test]
fn credentials_that_end_before_the_body_arrives_change_nothing() {
    let (terminal, token) = (Terminal::new(), "the-first-token-of-this-node");
    terminal.save("token", token);
    let flock = Flock::start_standalone("alone", |spec| {
        set(spec, "HTTP__TOKEN_FILE", terminal.path("token").display());
    });
    let node = &flock.nodes[0];
    let [revoked, valid] = ["revoked", "valid"].map(|name| create_key(node, name, &["alone"]));
    let revoke = || _ = change(node, "DELETE /api/v1/keys?name=revoked", &Value::Null, &["alone"]);
    assert_eq!(slow_ban(&revoked, node, revoke), "401");
    terminal.save("token", "the-second-token-of-this-node");
    let reload = || _ = ask(node, "POST /api/v1/reload", &json!({}));
    assert_eq!(slow_ban(token, node, reload), "401");
    assert_eq!(ask(node, "GET /api/v1/bans", &Value::Null)["bans"], json!([]));
    assert_eq!(slow_ban(&valid, node, reload), "200");
}

#[test]
fn a_revoked_key_makes_no_key_at_a_returning_node() {
    let (mut flock, [revoked, valid]) = after_a_missed_revocation();
    // The pause keeps the revocation away until the first request is answered.
    flock.nodes[0].pause();
    flock.nodes[1].restart();
    let node = &flock.nodes[1];
    wait_for("the port opens", PATIENCE, || http::get(node.http(), "/health/live").ok());
    assert_eq!(ban_as(&revoked, node), 503);
    flock.nodes[0].resume();
    for (token, expected) in [(&revoked, 401), (&valid, 200)] {
        let create = || ask_as(token, node, "POST /api/v1/keys", &operator("spare")).0;
        assert_eq!(wait_until("the node decides", PATIENCE, create, |status| *status != 503), expected);
    }
}

#[test]
fn a_node_that_stays_alone_lets_no_stored_key_change_anything() {
    let (mut flock, [revoked, _]) = after_a_missed_revocation();
    flock.nodes[0].kill();
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    let node = &flock.nodes[1];
    assert_eq!(ban_as(&create_key(node, "new", &["node2"]), node), 200);
    // Each request waits 3 s for a starting node, so these outlast the 30 s for which it expects its peers.
    (0..11).for_each(|_| assert_eq!(ban_as(&revoked, node), 503));
    for (request, body) in [
        ("POST /api/v1/keys", operator("spare")),
        ("POST /api/v1/users", json!({ "name": "spare", "password": "feather" })),
        ("POST /api/v1/rules", json!({ "permission": "allow" })),
        ("DELETE /api/v1/keys?name=valid", Value::Null),
    ] {
        let (status, answer) = ask_as(&revoked, node, request, &body);
        assert_eq!(status, 503, "{request}");
        assert_has(&answer.to_string(), "no peer has confirmed");
    }
}

#[test]
fn a_flock_of_one_trusts_its_stored_keys() {
    let mut flock = Flock::start(1);
    let node = &mut flock.nodes[0];
    let key = create_key(node, "valid", &["node1"]);
    node.kill();
    node.restart();
    node.wait_ready();
    assert_eq!(ask_as(&key, node, "POST /api/v1/keys", &operator("next")).0, 200);
}
