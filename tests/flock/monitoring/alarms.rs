//! Real faults raise the alarms that no test of a feature waits for. Each fault lasts until its alarm is seen.
//! `tests/project/alarms.rs` checks that no alarm is left without a test.

use serde_json::Value;

use crate::fixtures::terminal::Terminal;
use crate::raft;
use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_until};

#[test]
fn a_peer_without_a_link_is_suspect() {
    let mut flock = Flock::start_with(2, |_, spec| spec.cluster_lines += "dead_after = \"2m\"\n");
    flock.nodes[1].kill();
    wait_alarm(&flock.nodes[0], "node_suspect", "warning", "node2 does not respond");
}

#[test]
fn the_last_of_three_voters_lacks_peers_copies_and_a_quorum() {
    let mut flock = raft::start(3, |_, _| {});
    flock.nodes[1..].iter_mut().for_each(Node::kill);
    let last = &flock.nodes[0];
    wait_alarm(last, "node_down", "critical", "node3 is down");
    wait_alarm(last, "partition", "critical", "node1 cannot reach");
    wait_alarm(last, "copies_below", "warning", "node1");
    wait_alarm(last, "raft_no_quorum", "critical", "node1 has no Raft lease");
}

#[test]
fn a_peer_of_another_raft_group_is_named() {
    // A group of one node would give way to the other by itself.
    let [one, other] =
        ["one", "other"].map(|name| raft::start(2, |node, spec| spec.name = format!("{name}{node}")));
    let (seed, node) = (one.nodes[0].spec.mesh_address(), &other.nodes[0]);
    // The node keeps the seed even if a slow machine needs longer than the command waits.
    flockmq(&["cluster", "join", &seed, "--node", &node.http().to_string()]);
    wait_alarm(node, "raft", "critical", "raft join --discard");
}

#[test]
fn a_peer_with_a_wrong_clock_is_named() {
    let clock = Clock::new();
    clock.set("+2y");
    let flock = Flock::start_with(2, |node, spec| {
        if node == 1 {
            spec.environment = clock.environment();
        }
    });
    Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "lamp")).retain("lamp", b"on");
    wait_alarm(&flock.nodes[0], "link", "warning", "more than a year ahead");
}

#[test]
fn a_weak_secret_beyond_loopback_is_named() {
    let flock = Flock::start_with(1, |_, spec| {
        spec.advertise = Some(spec.mesh_address());
        (spec.mesh_host, spec.secret) = ("0.0.0.0".to_owned(), Some("fifteen-letters".to_owned()));
    });
    wait_alarm(&flock.nodes[0], "node", "warning", "fewer than 16 bytes");
}

#[test]
fn a_node_names_its_expiring_certificate_its_limit_and_its_unwritable_file() {
    let terminal = Terminal::new();
    terminal.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3 -subj '/CN=localhost' \
         -keyout key.pem -out cert.pem",
    );
    let [cert, key, data] =
        ["cert.pem", "key.pem", "data"].map(|name| terminal.path(name).display().to_string());
    let mut spec = Spec::standalone("alone");
    spec.listener_lines = format!(
        "max_connections = 1\n[[listener]]\ntype = 'tls'\nbind = '127.0.0.1:{}'\ntls = {{ cert = {cert:?}, key = {key:?} }}\n",
        free_port()
    );
    spec.environment.push(("FLOCKMQ__DATA_DIR".to_owned(), data));
    let mut flock = Flock::empty();
    flock.spawn_ready(spec);
    let node = &flock.nodes[0];
    wait_alarm(node, "certificate", "warning", "cert.pem");

    let clients =
        ["first", "second"].map(|name| Client::try_connect(node.mqtt(), &Options::new(Version::V5, name)));
    assert!(clients.iter().any(Result::is_err));
    wait_alarm(node, "limit_reached", "warning", "listener.max_connections");

    // A directory takes the place of the file's next draft.
    terminal.run("mkdir data/access.new");
    http::post(node.http(), "/api/v1/rules", r#"{"permission":"deny"}"#).expect("an answer");
    wait_alarm(node, "storage_failing", "critical", "users, rules or keys");
}

/// Waits for an alarm that has a remedy, and `words` in its text or in that remedy.
#[track_caller]
pub(crate) fn wait_alarm(node: &Node, name: &str, severity: &str, words: &str) {
    let ask = || {
        let answer = http::get(node.http(), "/api/v1/alarms").ok();
        answer.and_then(|it| serde_json::from_str::<Value>(&it.body).ok()).unwrap_or_default()
    };
    let is_wanted = |it: &Value| {
        let has_words = format!("{} {}", it["text"], it["remedy"]).contains(words);
        it["name"] == name && it["severity"] == severity && it["remedy"] != "" && has_words
    };
    wait_until(name, 2 * PATIENCE, ask, |it| it["alarms"].as_array().into_iter().flatten().any(is_wanted));
}
