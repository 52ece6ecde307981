//! Raft mode with real processes: founding, refusals, claims, the operator's commands, and switching modes.

mod drains;
pub(crate) mod latency;

use std::process::Output;
use std::time::Duration;

use serde_json::Value;

use crate::failover::standbys::{destroy, with_copies};
use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::{PATIENCE, http, wait_for, wait_until, wire};

const RAFT: &str = "consistency = \"raft\"\n";
const SERVER_UNAVAILABLE: u8 = 0x88;

pub(crate) fn in_raft_mode(spec: &mut Spec) {
    spec.cluster_lines.push_str(RAFT);
}

pub(crate) fn status(node: &Node) -> Value {
    let answer = http::get(node.http(), "/api/v1/cluster/raft").ok();
    answer.and_then(|answer| serde_json::from_str(&answer.body).ok()).unwrap_or_default()
}

pub(crate) fn with_role(status: &Value, role: &str) -> Vec<String> {
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let is_meant = |it: &&Value| it["role"] == role && it["is_linked"] == true && it["state"] == "in";
    nodes.filter(is_meant).map(|it| it["name"].as_str().unwrap().to_owned()).collect()
}

/// Waits until these nodes have leases in one strict group with so many linked voters.
#[track_caller]
pub(crate) fn wait_group(flock: &Flock, nodes: impl IntoIterator<Item = usize> + Clone, voters: usize) {
    let look = || nodes.clone().into_iter().map(|node| status(&flock.nodes[node])).collect::<Vec<_>>();
    wait_until("the group is whole", PATIENCE, look, |all| {
        all.iter().all(|it| {
            let is_serving = it["has_lease"] == true && it["mode"] == "strict" && it["leader"].is_string();
            is_serving && it["group"] == all[0]["group"] && with_role(it, "voter").len() == voters
        })
    });
}

pub(crate) fn start(nodes: usize, mut adapt: impl FnMut(usize, &mut Spec)) -> Flock {
    let flock = Flock::start_with(nodes, |number, spec| {
        in_raft_mode(spec);
        adapt(number, spec);
    });
    wait_group(&flock, 0..nodes, nodes - (1 - nodes % 2));
    flock
}

#[track_caller]
pub(crate) fn wait_unready(node: &Node, reason: &str) {
    let look = || http::get(node.http(), "/health/ready").ok();
    wait_until(reason, PATIENCE, look, |it| {
        it.as_ref().is_some_and(|it| it.status == 503 && it.body.contains(reason))
    });
}

fn command(node: &Node, arguments: &[&str]) -> Output {
    flockmq(&[&["cluster", "raft"], arguments, &["--node", &node.http().to_string()]].concat())
}

#[track_caller]
pub(crate) fn succeed(node: &Node, arguments: &[&str]) -> String {
    let output = wait_for("the command succeeds", PATIENCE, || {
        Some(command(node, arguments)).filter(|it| it.status.success())
    });
    String::from_utf8(output.stdout).unwrap()
}

fn client(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

/// Subscribes, and returns the code of the SUBACK; `None` if the connection is closed instead.
fn try_subscribe(client: &mut Client, version: Version, filter: &str) -> Option<u8> {
    client.send(&wire::subscribe(version, 0x7f00, filter, 0));
    client.next_packet(PATIENCE).ok().and_then(|answer| answer.body.last().copied())
}

/// Creates an offline session with one message.
pub(crate) fn sleeper(node: &Node) -> Options {
    let options = Options::new(Version::V5, "sleeper").persistent();
    let mut sleeper = Client::connect(node.mqtt(), &options);
    sleeper.subscribe("post", 1);
    sleeper.disconnect();
    client(node, "postman").publish("post", b"kept", 1);
    options
}

#[track_caller]
pub(crate) fn wake(node: &Node, options: &Options) {
    let mut sleeper =
        wait_for("the client is accepted", PATIENCE, || Client::try_connect(node.mqtt(), options).ok());
    assert!(sleeper.session_present);
    assert_eq!(sleeper.expect_message().payload, b"kept");
}

/// Stops a node gracefully, and starts it with other lines under `[cluster]`.
fn reconfigure(flock: &mut Flock, node: usize, lines: &str) {
    flock.nodes[node].terminate();
    assert!(flock.nodes[node].wait_exit().success());
    let spec = Spec { cluster_lines: lines.to_owned(), ..flock.nodes[node].spec.clone() };
    flock.nodes[node] = Node::spawn(spec, flock.directory());
    flock.nodes[node].wait_ready();
}

#[test]
fn raft_groups_of_any_size_found_themselves_and_return_from_a_blackout() {
    for (nodes, voters) in [(1, 1), (2, 1), (5, 5)] {
        let mut flock = start(nodes, |_, _| {});
        let (group, sleeper) = (status(&flock.nodes[0])["group"].clone(), sleeper(&flock.nodes[0]));
        flock.nodes.iter_mut().for_each(Node::kill);
        flock.nodes.iter_mut().rev().for_each(Node::restart);
        wait_group(&flock, 0..nodes, voters);
        assert_eq!(status(&flock.nodes[0])["group"], group);
        wake(&flock.nodes[nodes - 1], &sleeper);
    }
}

#[test]
fn raft_group_waits_for_its_whole_founding_set_and_says_for_whom() {
    let mut specs: Vec<Spec> = (1..=3).map(|number| Spec::new(&format!("node{number}"))).collect();
    let seeds: Vec<String> = specs.iter().map(Spec::mesh_address).collect();
    specs.iter_mut().for_each(in_raft_mode);
    let mut flock = Flock::empty();
    for spec in specs {
        flock.nodes.iter().for_each(|node| wait_unready(node, &seeds[2]));
        if let Some(node) = flock.nodes.last() {
            assert_eq!(
                Client::refusal(node.mqtt(), &Options::new(Version::V5, "early")),
                Some(SERVER_UNAVAILABLE)
            );
        }
        flock.spawn(Spec { seeds: seeds.clone(), ..spec });
    }
    wait_group(&flock, 0..3, 3);
}

#[test]
fn raft_voter_that_lost_its_disk_is_replaced_and_its_sessions_are_adopted() {
    let mut flock = start(3, |_, spec| with_copies(spec, 2));
    wait_copies(&flock, 0..3, 2);
    let sleeper = sleeper(&flock.nodes[2]);
    destroy(&mut flock, 2);
    wake(&flock.nodes[0], &sleeper);
    let adopters = status(&flock.nodes[0])["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["adopter"].is_string())
        .count();
    assert_eq!(adopters, 1);
    flock.nodes[2].restart();
    wait_group(&flock, 0..3, 3);
    flock.nodes[0].kill();
    wait_for("the new voter makes a quorum", PATIENCE, || {
        Client::try_connect(flock.nodes[2].mqtt(), &Options::new(Version::V5, "new")).ok()
    });
}

#[test]
fn raft_voter_that_returns_is_adopted_without_the_quorum_that_it_completes() {
    let mut flock = start(3, |_, spec| {
        with_copies(spec, 3);
        spec.cluster_lines.push_str("raft.isolated = \"close\"\n");
    });
    wait_copies(&flock, 0..3, 3);
    let sleeper = sleeper(&flock.nodes[2]);
    flock.nodes[1..].iter_mut().for_each(Node::kill);
    flock.nodes[2].restart();
    wake(&flock.nodes[2], &sleeper);
    assert!(!flock.nodes[2].log().contains("has not finished the failover of"));
}

#[test]
fn raft_refuses_a_client_whose_only_session_is_out_of_reach() {
    let mut flock = start(3, |_, spec| with_copies(spec, 1));
    let sleeper = sleeper(&flock.nodes[2]);
    flock.nodes[2].kill();
    wait_until(
        "the node is out",
        PATIENCE,
        || status(&flock.nodes[0]),
        |it| it["nodes"][2]["state"] == "out",
    );
    for node in &flock.nodes[..2] {
        assert_eq!(Client::refusal(node.mqtt(), &sleeper), Some(SERVER_UNAVAILABLE));
    }
    assert!(flock.nodes[0].log().contains("session_away"));
    flock.nodes[2].restart();
    wake(&flock.nodes[0], &sleeper);
}

#[test]
fn raft_lets_the_clients_of_a_replaced_node_begin_new_sessions() {
    let mut flock = start(3, |_, spec| with_copies(spec, 1));
    let sleeper = sleeper(&flock.nodes[2]);
    let refused = command(&flock.nodes[0], &["remove", "node2"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("no learner"), "{refused:?}");
    destroy(&mut flock, 2);
    flock.nodes[2].restart();
    let accepted = || Client::try_connect(flock.nodes[0].mqtt(), &sleeper).ok();
    assert!(!wait_for("the client is accepted", PATIENCE, accepted).session_present);
}

#[test]
fn raft_recover_works_on_a_follower_whose_leader_has_no_quorum() {
    let mut flock = start(5, |_, _| {});
    succeed(&flock.nodes[0], &["transfer", "node1"]);
    flock.nodes[2..].iter_mut().for_each(Node::kill);
    wait_unready(&flock.nodes[1], "these voters are missing: node3, node4, node5");
    assert!(succeed(&flock.nodes[1], &["status"]).contains("voters that may fail: 0"));
    succeed(&flock.nodes[1], &["recover"]);
    wait_group(&flock, 0..2, 1);
}

#[test]
pub(crate) fn raft_minority_refuses_clients_and_subscriptions_and_catches_up_after_the_heal() {
    let Some(network) = Network::new(3) else { return };
    let flock = start(3, |node, spec| network.place(node, spec));
    let (minority, versions) = (&flock.nodes[2], [Version::V5, Version::V311, Version::V31]);
    let mut clients =
        versions.map(|it| Client::connect(minority.mqtt(), &Options::new(it, &format!("{it:?}"))));
    clients[0].subscribe("old", 0);
    network.cut(Traffic::All, &[0, 1], &[2]);
    wait_unready(minority, "these voters are missing: node1, node2");
    let refusals = versions.map(|version| Client::refusal(minority.mqtt(), &Options::new(version, "late")));
    assert_eq!(refusals, [Some(SERVER_UNAVAILABLE), Some(3), Some(3)]);
    let codes: Vec<_> =
        clients.iter_mut().zip(versions).map(|(it, version)| try_subscribe(it, version, "new")).collect();
    assert_eq!(codes, [Some(0x83), Some(0x80), None]);
    clients[1].publish("old", b"served", 1);
    assert_eq!(clients[0].expect_message().payload, b"served");
    clients[0].unsubscribe("old");
    wait_group(&flock, 0..2, 2);
    let mut rival = client(&flock.nodes[0], "V5");
    rival.subscribe("news", 1);
    network.heal();
    wait_group(&flock, 0..3, 3);
    assert!(clients[0].wait_closed(PATIENCE));
    assert_eq!(clients[0].disconnect_reason, Some(0x8e));
    // The other side has missed what this client published.
    assert!(clients[1].wait_closed(PATIENCE));
    client(minority, "publisher").publish("news", b"healed", 1);
    assert_eq!(rival.expect_message().payload, b"healed");
}

#[test]
fn raft_node_that_was_paused_writes_nothing_to_a_client_that_has_moved() {
    let flock = start(3, |_, spec| spec.cluster_lines.push_str("raft.isolated = \"close\"\n"));
    let mut old = client(&flock.nodes[2], "mover");
    flock.nodes[2].pause();
    let options = Options::new(Version::V5, "mover");
    let mut new =
        wait_for("the client moves", PATIENCE, || Client::try_connect(flock.nodes[0].mqtt(), &options).ok());
    old.send(&wire::packet(wire::PINGREQ, &[]));
    flock.nodes[2].resume();
    let first = old.next_packet(PATIENCE).unwrap();
    assert_eq!((first.kind(), first.body[0]), (wire::DISCONNECT, 0x9c));
    wait_group(&flock, 0..3, 3);
    new.ping();
}

#[test]
fn raft_suback_waits_until_a_silent_node_is_out() {
    let flock = start(3, |_, spec| spec.cluster_lines.push_str("raft.timeout = \"30s\"\n"));
    succeed(&flock.nodes[0], &["transfer", "node1"]);
    let mut subscriber = client(&flock.nodes[0], "subscriber");
    flock.nodes[2].pause();
    assert_eq!(try_subscribe(&mut subscriber, Version::V5, "news"), Some(0));
    assert_eq!(status(&flock.nodes[0])["nodes"][2]["state"], "out");
    flock.nodes[2].resume();
    wait_group(&flock, 0..3, 3);
    client(&flock.nodes[2], "publisher").publish("news", b"first", 0);
    assert_eq!(subscriber.expect_message().payload, b"first");
}

#[test]
fn raft_suback_fails_after_its_timeout_and_withdraws_the_route() {
    let flock =
        start(3, |_, spec| spec.cluster_lines.push_str("dead_after = \"10m\"\nraft.timeout = \"1s\"\n"));
    let mut subscriber = client(&flock.nodes[0], "subscriber");
    flock.nodes[2].pause();
    assert_eq!(try_subscribe(&mut subscriber, Version::V5, "news"), Some(0x83));
    flock.nodes[2].resume();
    flock.wait_route("news", &[]);
    assert_eq!(flock.nodes[0].metric("flockmq_subscriptions"), 0.0);
}

#[test]
fn raft_commands_move_votes_and_the_leadership() {
    let flock =
        start(4, |_, spec| spec.cluster_lines.push_str("raft.voters = [\"node1\", \"node2\", \"node3\"]\n"));
    wait_until("a learner", PATIENCE, || status(&flock.nodes[0]), |it| with_role(it, "learner") == ["node4"]);
    for name in ["node2", "node1"] {
        let table = succeed(&flock.nodes[3], &["transfer", name]);
        assert!(table.lines().any(|line| line.contains(name) && line.contains("leader")), "{table}");
    }
    for (arguments, error) in [
        (&["transfer", "node4"][..], "it is not a voter"),
        (&["add", "nobody"], "has no node"),
        (&["recover"], "nothing to recover"),
        (&["join", "--discard"], "no linked node is in another"),
    ] {
        let output = command(&flock.nodes[0], arguments);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(error),
            "{output:?}"
        );
    }
    succeed(&flock.nodes[0], &["add", "node4"]);
    succeed(&flock.nodes[1], &["remove", "node1"]);
    let is_done = |it: &Value| with_role(it, "voter") == ["node2", "node3", "node4"];
    wait_until("other voters", PATIENCE, || status(&flock.nodes[0]), is_done);
    wait_until("another leader", PATIENCE, || flock.nodes[0].metric("flockmq_raft_leader"), |it| *it == 0.0);
    // The removed node is the only learner, and the leader does not make it a voter again.
    let refusal = || String::from_utf8(command(&flock.nodes[0], &["remove", "node2"]).stderr).unwrap();
    wait_until("a refusal", PATIENCE, refusal, |it| it.contains("no learner"));
    assert!(is_done(&status(&flock.nodes[0])));
}

#[test]
fn raft_group_that_lost_most_disks_waits_for_recover() {
    let mut flock = start(3, |_, _| {});
    let sleeper = sleeper(&flock.nodes[0]);
    for node in [1, 2] {
        destroy(&mut flock, node);
    }
    flock.nodes[1..].iter_mut().for_each(Node::restart);
    wait_unready(&flock.nodes[0], "these voters are missing: node2, node3");
    succeed(&flock.nodes[0], &["recover"]);
    wait_group(&flock, 0..3, 3);
    wake(&flock.nodes[2], &sleeper);
}

#[test]
fn two_raft_groups_stay_apart_until_one_is_discarded() {
    let (one, other) = (start(2, |_, _| {}), start(2, |node, spec| spec.name = format!("other{node}")));
    let sleeper = sleeper(&other.nodes[0]);
    let joined = flockmq(&[
        "cluster",
        "join",
        &one.nodes[0].spec.mesh_address(),
        "--node",
        &other.nodes[0].http().to_string(),
    ]);
    assert!(joined.status.success(), "{joined:?}");
    let has_alarm = |it: &Value| it["alarm"].as_str().is_some_and(|it| it.contains("raft join --discard"));
    wait_until("an alarm", PATIENCE, || status(&other.nodes[0]), has_alarm);
    let group = status(&one.nodes[0])["group"].clone();
    assert_ne!(status(&other.nodes[0])["group"], group);
    // A slow machine may need longer than the command waits.
    command(&other.nodes[0], &["join", "--discard"]);
    wait_group(&other, 0..2, 3);
    assert_eq!(status(&other.nodes[1])["group"], group);
    wake(&one.nodes[1], &sleeper);
}

#[test]
fn flock_switches_to_raft_and_back_by_rolling_restarts() {
    let mut flock = Flock::start(3);
    let sleeper = sleeper(&flock.nodes[0]);
    for node in 0..2 {
        reconfigure(&mut flock, node, RAFT);
        client(&flock.nodes[node], "meanwhile").subscribe("news", 0);
    }
    let is_waiting = |it: &Value| it["reason"].as_str().is_some_and(|it| it.ends_with("gossip mode: node3"));
    wait_until("the reason", PATIENCE, || status(&flock.nodes[0]), is_waiting);
    let mut connected = client(&flock.nodes[0], "connected");
    reconfigure(&mut flock, 2, RAFT);
    wait_group(&flock, 0..3, 3);
    connected.ping();
    wait_until("a claim for each session", PATIENCE, || status(&flock.nodes[1]), |it| it["claims"] == 2);

    reconfigure(&mut flock, 2, "");
    let is_refused = |it: &String| it.contains("flockmq cluster raft disable");
    wait_until(
        "the refusal",
        PATIENCE,
        || http::get(flock.nodes[2].http(), "/api/v1/cluster").unwrap().body,
        is_refused,
    );
    succeed(&flock.nodes[0], &["disable"]);
    flock.wait_converged(3);
    for node in 0..2 {
        let rejected = flock.nodes[2].metric_of("flockmq_cluster_rejected_total", "reason=\"mesh_frame\"");
        assert_eq!(rejected, 0.0, "a node in gossip mode gets no Raft frames");
        reconfigure(&mut flock, node, "");
        client(&flock.nodes[1], "meanwhile").subscribe("news", 0);
    }
    assert!(!flock.directory().join("node1/raft").exists());
    wake(&flock.nodes[2], &sleeper);
}

#[test]
fn unavailable_node_exits_with_its_code_in_both_modes() {
    const HEALTH: &str = "health = { exit_on_node_unavailable = true, exit_code = 7, \
                          max_continuous_unavailable_count = 100, unavailable_check_interval = \"20ms\" }\n";
    for mode in ["", RAFT] {
        let mut flock = Flock::start_with(3, |_, spec| spec.cluster_lines = format!("{mode}{HEALTH}"));
        // The round trips let some checks pass while the node is available.
        (0..20).for_each(|_| {
            assert!(
                flockmq(&["cluster", "status", "--node", &flock.nodes[0].http().to_string()])
                    .status
                    .success()
            )
        });
        // In gossip mode the others must be able to serve, as they would behind a partition.
        flock.nodes[1..].iter_mut().for_each(|node| if mode == RAFT { node.kill() } else { node.pause() });
        assert_eq!(flock.nodes[0].wait_exit().code(), Some(7), "{mode}");
    }
}

#[test]
fn health_exit_spares_the_only_node_that_can_serve() {
    const HEALTH: &str = "health = { exit_on_node_unavailable = true, max_continuous_unavailable_count = 20, \
                          unavailable_check_interval = \"50ms\" }\n";
    let lose_in_turn = |nodes: &mut [Node]| {
        for node in nodes {
            node.pause();
            std::thread::sleep(Duration::from_secs(4));
        }
    };
    let kill = |nodes: &mut [Node]| nodes.iter_mut().for_each(Node::kill);
    for (count, fault) in [(2, lose_in_turn as fn(&mut [Node])), (3, lose_in_turn), (3, kill)] {
        let mut flock = Flock::start_with(count, |_, spec| spec.cluster_lines = HEALTH.to_owned());
        std::thread::sleep(Duration::from_secs(1));
        fault(&mut flock.nodes[1..]);
        flock.wait_state(0, &format!("node{count}"), &["down"]);
        std::thread::sleep(Duration::from_secs(3));
        flock.nodes[0].assert_alive();
    }
}

#[cfg(not(feature = "raft"))]
#[test]
fn raft_mode_is_refused_without_the_feature() {
    for lines in ["[cluster]\nconsistency = 'raft'", "[cluster.raft]\nisolated = 'close'"] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), lines).unwrap();
        let output = crate::support::node::flockmq(&["check-config", file.path().to_str().unwrap()]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("--features raft"), "{said}");
    }
}
