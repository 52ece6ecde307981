//! With `cluster.minority_wait`, a node that hears no majority behaves as if it were paused.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::failover::standbys::{destroy, json};
use crate::fixtures::network::{Network, Traffic};
use crate::monitoring::alarms::wait_alarm;
use crate::raft::{self, sleeper, wait_unready, wake};
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::{PATIENCE, http, wait_for, wait_until, wire};

/// A PUBLISH at QoS 1 to `post`.
const LETTER: &[u8] = b"\x32\x09\x00\x04post\x00\x07\x00";

#[test]
pub(crate) fn cut_off_node_closes_its_clients_without_an_acknowledgement_and_rejoins() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = start("forever", |node, spec| network.place(node, spec));
    let sleeper = sleeper(&flock.nodes[0]);
    let mut watcher = connect(&flock.nodes[2], &Options::new(Version::V5, "watcher").persistent());
    watcher.subscribe("wills/#", 1);
    let with_will = |name: &str| Options::new(Version::V5, name).will(&format!("wills/{name}"), b"", 1);
    let mut inside = connect(&flock.nodes[0], &with_will("inside"));
    let mut outside = connect(&flock.nodes[1], &with_will("outside"));
    let has_wills = || (2.0 <= flock.nodes[2].metric("flockmq_held_wills")).then_some(());
    wait_for("the Wills are replicated", PATIENCE, has_wills);

    network.cut(Traffic::All, &[0], &[1, 2]);
    inside.send(LETTER);
    let first = inside.next_packet(PATIENCE).unwrap();
    assert_eq!((first.kind(), first.body[0]), (wire::DISCONNECT, 0x9c));
    assert!(inside.wait_closed(PATIENCE));
    wait_unready(&flock.nodes[0], "these members are missing: node2, node3");
    assert_eq!(Client::refusal(flock.nodes[0].mqtt(), &sleeper), Some(0x88));
    assert_eq!(watcher.expect_message().topic, "wills/inside");

    network.heal();
    flock.nodes[0].wait_ready();
    wake(&flock.nodes[0], &sleeper);
    connect(&flock.nodes[0], &Options::new(Version::V5, "last")).publish("wills/end", b"", 1);
    assert!(watcher.messages_before("wills/end").is_empty());
    outside.ping();
    assert_eq!(flock.nodes[0].metric("flockmq_cluster_fencings_total"), 1.0);
}

#[test]
fn sessions_of_a_node_that_only_gossips_fail_over() {
    let Some(network) = Network::new(3) else { return };
    let flock = start("forever", |node, spec| network.place(node, spec));
    let sleeper = sleeper(&flock.nodes[0]);
    network.cut(Traffic::Tcp, &[0], &[1, 2]);
    flock.wait_state(1, "node1", &["down"]);
    wake(&flock.nodes[1], &sleeper);
}

#[test]
fn sessions_of_a_node_that_receives_nothing_fail_over() {
    let Some(network) = Network::new(3) else { return };
    let flock = start("forever", |node, spec| network.place(node, spec));
    let sleeper = sleeper(&flock.nodes[0]);
    (1..3).for_each(|peer| network.cut_one_way(Traffic::All, peer, 0));
    flock.wait_state(1, "node1", &["down"]);
    wake(&flock.nodes[1], &sleeper);
}

#[test]
fn node_gets_a_standby_again_after_a_firewall_has_rejected_its_dials() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = start("0s", |node, spec| network.place(node, spec));
    network.namespaces().while_rejecting_dials(0, || wait_copies(&flock, [0], 1));
    wait_copies(&flock, [0], 2);
    let sleeper = sleeper(&flock.nodes[0]);
    destroy(&mut flock, 0);
    wake(&flock.nodes[1], &sleeper);
}

/// [MQTT5-3.10.4-2]
#[test]
fn merge_does_not_undo_the_last_unsubscribe() {
    let Some(network) = Network::new(3) else { return };
    let flock = start("0s", |node, spec| network.place(node, spec));
    let options = Options::new(Version::V5, "reader").persistent();
    let mut reader = connect(&flock.nodes[1], &options);
    reader.subscribe("post", 1);
    let total = |name| flock.nodes.iter().map(|it| it.metric(name)).sum::<f64>();
    let wait_sessions =
        |count| wait_until("the sessions", PATIENCE, || total("flockmq_sessions"), |it| *it == count);

    network.cut(Traffic::All, &[1], &[0, 2]);
    wait_sessions(2.0);
    reader.unsubscribe("post");
    let mut reader = reader.move_to(flock.nodes[1].mqtt(), &options);
    network.heal();
    wait_sessions(1.0);

    reader.subscribe("end", 1);
    let mut publisher = connect(&flock.nodes[1], &Options::new(Version::V5, "publisher"));
    publisher.publish("post", b"", 1);
    publisher.publish("end", b"", 1);
    assert!(reader.messages_before("end").is_empty());
}

/// [MQTT5-3.14.0-1]
#[test]
fn client_whose_connack_waits_for_a_standby_gets_no_disconnect() {
    let flock = start("forever", |_, _| ());
    let sleeper = sleeper(&flock.nodes[0]);
    flock.nodes[1..].iter().for_each(Node::pause);
    let (mut socket, mut received) = (TcpStream::connect(flock.nodes[0].mqtt()).unwrap(), Vec::new());
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(&sleeper.connect_packet()).unwrap();
    socket.read_to_end(&mut received).unwrap();
    assert!(matches!(received.first(), None | Some(0x20)), "{received:x?}");
}

#[test]
fn last_survivor_serves_alone_after_its_wait() {
    let mut flock = start("1s", |_, _| ());
    let sleeper = sleeper(&flock.nodes[0]);
    flock.nodes[1..].iter_mut().for_each(Node::kill);
    wait_alarm(&flock.nodes[0], "no_majority", "critical", "serves alone");
    wake(&flock.nodes[0], &sleeper);
}

#[test]
fn minority_outlasts_a_restart_until_an_operator_ends_it() {
    let mut flock = start("forever", |_, _| ());
    assert!(serve_alone(&flock.nodes[0]).unwrap_err().contains("not waiting"));
    let id = |node: &Node| json(node, "/api/v1/cluster")["id"].clone();
    let lost = Vec::from_iter(flock.nodes[1..].iter().map(id));
    flock.nodes[1..].iter_mut().for_each(Node::kill);
    wait_alarm(&flock.nodes[0], "no_majority", "critical", "refuses clients");
    let post = |path, body| http::post(flock.nodes[0].http(), path, body).unwrap().status;
    assert_eq!(post("/api/v1/cluster/forget", r#"{"node":"node2","force":true}"#), 409);
    assert_eq!(post("/api/v1/publish", r#"{"topic":"post","payload":""}"#), 503);

    flock.nodes[0].kill();
    flock.nodes[0] = Node::spawn(flock.nodes[0].spec.clone(), flock.directory());
    let last = &flock.nodes[0];
    wait_alarm(last, "no_majority", "critical", "refuses clients");
    assert!(serve_alone(last).unwrap().contains("is serving without a majority"));
    wake(last, &sleeper_once_accepted(last));
    assert!(last.log().contains("POST /api/v1/cluster/serve-alone"));

    for id in lost {
        let body = format!(r#"{{"node":"{}"}}"#, &id.as_str().unwrap()[..8]);
        assert_eq!(http::post(last.http(), "/api/v1/cluster/forget", &body).unwrap().status, 200);
    }
    wait_for("the survivor is a majority", PATIENCE, || {
        (last.metric("flockmq_cluster_minority") == 0.0).then_some(())
    });
}

#[test]
fn node_on_which_the_majority_depends_is_neither_drained_nor_restarted() {
    let mut flock = start("forever", |_, _| ());
    // The dead node has the lowest id, so one of two members is no majority.
    flock.nodes.sort_by_cached_key(|node| json(node, "/api/v1/cluster")["id"].to_string());
    let names = Vec::from_iter(flock.nodes.iter().map(|node| node.spec.name.clone()));
    let plan = ["plan", "remove", &names[2]];
    wait_for("the node can be spared", PATIENCE, || cluster_command(&flock.nodes[1], &plan).ok());
    flock.nodes[0].kill();
    flock.wait_state(2, &names[0], &["down"]);
    let node = &flock.nodes[1];
    let refused: [(&[&str], _); 3] = [
        (&plan, "would have no majority if"),
        (&["restart", "--dry-run"], "only 2 of 3 members are reachable"),
        (&["drain", &names[2]], "only 2 of 3 members are reachable"),
    ];
    for (command, reason) in refused {
        let is_refused = |it: &Result<_, String>| it.as_ref().is_err_and(|error| error.contains(reason));
        _ = wait_until(reason, PATIENCE, || cluster_command(node, command), is_refused);
    }
    assert!(json(node, "/api/v1/doctor")["findings"].to_string().contains("the others have no majority"));
    cluster_command(node, &["forget", &names[0]]).unwrap();
    wait_for("a restart is allowed", PATIENCE, || cluster_command(node, &["restart", "--dry-run"]).ok());
}

#[test]
fn doctor_names_the_zone_on_which_the_majority_depends() {
    let zones = ["north", "north", "south"];
    let mut flock = start("forever", |node, spec| {
        spec.environment.push(("FLOCKMQ__NODE__ZONE".to_owned(), zones[node].to_owned()));
    });
    let findings = |flock: &Flock| json(&flock.nodes[2], "/api/v1/doctor")["findings"].to_string();
    let warning = r#"If the zone \"north\" fails"#;
    wait_until("the zone is named", PATIENCE, || findings(&flock), |text| text.contains(warning));

    flock.nodes[0].kill();
    flock.nodes[0].spec.environment.push(("FLOCKMQ__NODE__ZONE".to_owned(), "west".to_owned()));
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    flock.wait_converged(3);
    wait_until("no zone decides", PATIENCE, || findings(&flock), |text| !text.contains("If the zone"));
}

#[test]
fn one_returning_node_restores_the_majority() {
    let mut flock = start("forever", |_, _| ());
    let sleeper = sleeper(&flock.nodes[2]);
    destroy(&mut flock, 1);
    flock.nodes[2].kill();
    wait_unready(&flock.nodes[0], "cannot reach a majority");
    flock.nodes[2].restart();
    wake(&flock.nodes[0], &sleeper);
}

#[test]
fn raft_node_that_closes_its_clients_never_serves_alone() {
    let mut flock = raft::start(3, |_, spec| spec.cluster_lines += "raft.isolated = \"close\"\n");
    flock.nodes[1..].iter_mut().for_each(Node::kill);
    let last = &flock.nodes[0];
    wait_for("the node is fenced", PATIENCE, || {
        (last.metric("flockmq_cluster_minority") == 1.0).then_some(())
    });
    assert!(serve_alone(last).unwrap_err().contains("needs its lease"));
    raft::succeed(last, &["recover"]);
    wake(last, &sleeper_once_accepted(last));
}

#[test]
fn resumed_raft_node_without_a_lease_refuses_clients_before_it_thaws() {
    let flock = raft::start(3, |_, spec| {
        spec.cluster_lines += "dead_after = \"10s\"\n";
        spec.auth_lines += "[mqtt]\nmax_connect_hold = \"0s\"\n";
    });
    let node = &flock.nodes[0];
    let sleeper = sleeper_once_accepted(node);
    wait_copies(&flock, 0..3, 2);
    node.pause();
    wait_for("its lease has ended", PATIENCE, || {
        flock.nodes[1].log().contains("a node is out").then_some(())
    });
    flock.nodes[1..].iter().for_each(Node::pause);
    node.resume();
    assert_eq!(Client::refusal(node.mqtt(), &sleeper), Some(0x88));
    assert!(!node.log().contains("is serving its clients again"));
}

fn start(wait: &str, adapt: impl Fn(usize, &mut Spec)) -> Flock {
    Flock::start_replicated(3, |node, spec| {
        adapt(node, spec);
        spec.cluster_lines += &format!("minority_wait = \"{wait}\"\n");
        spec.auth_lines += "[mqtt]\nmax_connect_hold = \"0s\"\n";
    })
}

fn connect(node: &Node, options: &Options) -> Client {
    wait_for("the client is accepted", PATIENCE, || Client::try_connect(node.mqtt(), options).ok())
}

fn sleeper_once_accepted(node: &Node) -> Options {
    connect(node, &Options::new(Version::V5, "sleeper").persistent()).disconnect();
    sleeper(node)
}

fn serve_alone(node: &Node) -> Result<String, String> {
    cluster_command(node, &["serve-alone"])
}

/// The command's output, or its error.
pub(crate) fn cluster_command(node: &Node, arguments: &[&str]) -> Result<String, String> {
    let output = flockmq(&[&["cluster"], arguments, &["--node", &node.http().to_string()]].concat());
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}
