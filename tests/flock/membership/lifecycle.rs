//! Nodes join, leave, are forgotten and return changed; and all agree in the end, as `cluster verify` says.

use std::net::TcpStream;
use std::process::Output;
use std::time::Duration;

use serde_json::Value;

use crate::fixtures::network::{Network, host};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::{PATIENCE, http, wait_for, wait_until};

fn cluster(node: &Node, arguments: &[&str]) -> Output {
    let http = node.http().to_string();
    flockmq(&[&["cluster"], arguments, &["--node", &http]].concat())
}

#[track_caller]
fn succeeded(output: &Output, words: &[&str]) {
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    assert!(words.iter().all(|word| said.contains(word)), "{words:?} are not in {said}");
}

#[track_caller]
fn failed(output: &Output, words: &[&str]) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(words.iter().all(|word| said.contains(word)), "{words:?} are not in {said}");
}

/// Such a node has a new id at each start, and gossip tells it of the former one.
#[test]
fn restarted_node_without_a_data_directory_replaces_its_former_id_on_every_node() {
    let mut flock = Flock::start_with(3, |node, spec| spec.in_memory = node == 1);
    flock.nodes[1].kill();
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    for node in &flock.nodes {
        wait_until("the former id is replaced", PATIENCE, || node.log(), |it| it.contains("peer replaced"));
        assert_eq!(node.status().nodes.len(), 3);
    }
    flock.wait_converged(3);
    let (file, http) = (flock.directory().join("backup"), flock.nodes[0].http().to_string());
    succeeded(&flockmq(&["backup", "create", file.to_str().unwrap(), "--node", &http]), &[]);
}

#[test]
fn dead_node_is_forgotten_by_all_and_rejoins_as_a_new_incarnation() {
    let mut flock = Flock::start(3);
    let mut client = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "lost"));
    client.subscribe("lost/#", 1);
    flock.wait_route("lost/#", &["node2"]);
    succeeded(&cluster(&flock.nodes[0], &["verify"]), &["all 3 nodes are in sync"]);
    failed(&cluster(&flock.nodes[0], &["forget", "node2"]), &["node2 is live, not down"]);
    failed(&cluster(&flock.nodes[0], &["forget", "node9"]), &["node9"]);

    flock.nodes[1].kill();
    for n in [0, 2] {
        flock.wait_state(n, "node2", &["down"]);
    }
    failed(
        &cluster(&flock.nodes[0], &["verify"]),
        &["node2 could not be queried: it is down", "2 are in sync"],
    );
    succeeded(&cluster(&flock.nodes[0], &["forget", "node2"]), &["node2", "is forgotten"]);
    for n in [0, 2] {
        let node = &flock.nodes[n];
        wait_until("node2 is gone", PATIENCE, || node.status(), |status| status.node("node2").is_none());
        wait_until("so are its routes", PATIENCE, || node.routes(), Vec::is_empty);
    }
    succeeded(&cluster(&flock.nodes[2], &["verify"]), &["all 2 nodes are in sync"]);

    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    flock.wait_converged(3);
    succeeded(&cluster(&flock.nodes[1], &["verify"]), &["all 3 nodes are in sync"]);
    let json = cluster(&flock.nodes[1], &["verify", "--json"]);
    succeeded(&json, &["\"agree\": true", "\"asked\": 3"]);
}

/// Reason code 0x8B is "Server shutting down".
#[test]
fn a_node_that_is_asked_to_leave_does_so_as_on_sigterm() {
    let mut flock = Flock::start(3);
    let mut client = Client::connect(flock.nodes[2].mqtt(), &Options::new(Version::V5, "client"));
    client.subscribe("t", 1);
    flock.wait_route("t", &["node3"]);
    let address = flock.nodes[2].http();
    succeeded(&cluster(&flock.nodes[2], &["leave"]), &["node3", "has left"]);
    assert!(TcpStream::connect(address).is_err(), "the command has waited for the end of the port");
    assert!(client.wait_closed(Duration::from_secs(20)), "the connection is closed");
    assert_eq!(client.disconnect_reason, Some(0x8B));
    assert_eq!(flock.nodes[2].wait_exit().code(), Some(0), "{}", flock.nodes[2].log());
    for n in [0, 1] {
        flock.wait_state(n, "node3", &["left"]);
        assert!(flock.nodes[n].routes().is_empty());
        check_left(&flock.nodes[n]);
    }
    succeeded(&cluster(&flock.nodes[0], &["verify"]), &["all 2 nodes are in sync"]);
    succeeded(&cluster(&flock.nodes[1], &["forget", "node3"]), &["is forgotten"]);
}

/// Asserts that a node that has left causes no route lag and makes no query result incomplete.
#[track_caller]
fn check_left(node: &Node) {
    let look = || node.metric("flockmq_cluster_route_lag");
    wait_until("nothing lags", PATIENCE, look, |lag| *lag == 0.0);
    let http = node.http().to_string();
    let ask = |arguments: &[&str]| flockmq(&[arguments, &["--node", &http]].concat());
    let explained = ask(&["explain", "t"]);
    succeeded(&explained, &["no client on any node would receive it", "it has left"]);
    assert!(!String::from_utf8_lossy(&explained.stdout).contains("not known"), "{explained:?}");
    for list in ["clients", "sessions", "subscriptions", "retained"] {
        succeeded(&ask(&[list]), &[]);
        failed(&ask(&[list, "--on", "node3"]), &["node \"node3\" has left"]);
    }
}

/// The node is paused, declared down and forgotten, then resumes. Its sessions exist only in memory, so it
/// does not restart itself.
#[test]
fn a_live_node_that_was_forgotten_says_so_wherever_it_is_asked() {
    let mut flock = Flock::start_with(3, |n, spec| spec.in_memory = n == 2);
    let mut subscriber = client(&flock.nodes[0], "elsewhere");
    subscriber.subscribe("t", 1);
    flock.wait_route("t", &["node1"]);
    flock.nodes[2].pause();
    flock.wait_state(0, "node3", &["down"]);
    succeeded(&cluster(&flock.nodes[0], &["forget", "node3"]), &["is forgotten"]);
    flock.nodes[2].resume();

    let node = &flock.nodes[2];
    let state = || node.status().node("node3").map(|own| own.state.clone());
    wait_until("it knows", PATIENCE, state, |state| state.as_deref() == Some("forgotten"));
    let status = node.status();
    assert_eq!((status.nodes.len(), status.partition_suspected), (1, false), "{status:?}");
    let ready = http::get(node.http(), "/health/ready").expect("it answers");
    assert!(ready.status == 503 && ready.body.contains("forgotten this node: restart it"), "{ready:?}");
    assert_eq!(node.metric("flockmq_cluster_forgotten"), 1.0);
    succeeded(&cluster(node, &["status"]), &["0 of 1 nodes live", "has forgotten this node: restart it"]);
    failed(&cluster(node, &["wait", "--converged", "--timeout", "1"]), &["not converged", "forgotten"]);
    failed(&cluster(node, &["verify"]), &["node3 was forgotten by its cluster"]);
    let address = node.http().to_string();
    succeeded(
        &flockmq(&["explain", "t", "--node", &address]),
        &["has forgotten node3, so it forwards nothing"],
    );
    succeeded(&cluster(&flock.nodes[0], &["verify"]), &["all 2 nodes are in sync"]);
    let log = flock.nodes[2].log();
    assert_eq!(log.matches("this node was forgotten by its cluster").count(), 1, "{log}");
    assert!(log.matches("no link").count() < 10, "{log}");

    flock.nodes[2].kill();
    flock.nodes[2].restart();
    flock.wait_converged(3);
}

/// With a data directory a new incarnation loses nothing, so the node restarts itself.
#[test]
fn a_forgotten_node_with_a_data_directory_returns_by_itself_with_its_sessions() {
    let flock = Flock::start(3);
    let options = Options::new(Version::V5, "persistent").persistent();
    let mut away = Client::connect(flock.nodes[2].mqtt(), &options);
    away.subscribe("post", 1);
    away.disconnect();
    client(&flock.nodes[2], "publisher").publish("post", b"before", 1);
    let before = flock.nodes[2].status().node("node3").map(|own| own.incarnation);
    flock.nodes[2].pause();
    flock.wait_state(0, "node3", &["down"]);
    succeeded(&cluster(&flock.nodes[0], &["forget", "node3"]), &["is forgotten"]);
    flock.nodes[2].resume();
    flock.wait_converged(3);
    assert!(before < flock.nodes[0].status().node("node3").map(|node| node.incarnation));
    let mut back = Client::connect(flock.nodes[1].mqtt(), &options);
    assert!(back.session_present);
    assert_eq!(back.expect_message().payload, b"before");
    check_all_reach_each_other(&flock);
}

#[test]
fn a_dead_node_is_named_and_hides_no_retained_message() {
    let mut flock = Flock::start_with(3, |n, spec| {
        if n == 1 {
            spec.label = Some("node1".to_owned());
        }
    });
    // Two nodes have the same name, which is reported.
    succeeded(&cluster(&flock.nodes[2], &["status"]), &["several nodes are named node1"]);
    let said = |node: &Node| node.log().contains("several nodes have this name");
    wait_until("the log says so", PATIENCE, || said(&flock.nodes[2]), |said| *said);

    flock.nodes[2].kill();
    for n in [0, 1] {
        flock.wait_state(n, "node3", &["down"]);
    }
    let http = flock.nodes[0].http().to_string();
    succeeded(&flockmq(&["retained", "--node", &http]), &[]);
    failed(&flockmq(&["retained", "--filter", "$SYS/#", "--node", &http]), &["node3 (down)"]);
    failed(&flockmq(&["retained", "--on", "node3", "--node", &http]), &["node3 (down)"]);
    let verified = cluster(&flock.nodes[0], &["verify", "--json"]);
    let said: Value = serde_json::from_slice(&verified.stdout).expect("JSON");
    assert_eq!((verified.status.code(), &said["agree"]), (Some(1), &false.into()));
    let problem = said["problems"][0].as_str().expect("what is wrong");
    assert!(problem.starts_with("node3 could not be queried: it is down"), "{said}");
}

/// Three nodes without seeds, of which the first has joined the other two.
fn joined_cluster() -> Flock {
    let mut flock = Flock::empty();
    for number in 1..=3 {
        flock.spawn_ready(Spec::new(&format!("node{number}")));
    }
    for other in &flock.nodes[1..] {
        succeeded(&cluster(&flock.nodes[0], &["join", &other.spec.mesh_address()]), &["joined via"]);
    }
    flock.wait_converged(3);
    // Each acknowledgement follows a commit of its node, which then has stored the members too.
    for node in &flock.nodes {
        Client::connect(node.mqtt(), &Options::new(Version::V5, "writer")).retain("stored", b"yes");
    }
    flock
}

#[test]
fn joined_nodes_find_each_other_after_all_were_killed_and_the_joining_one_is_lost() {
    let mut flock = joined_cluster();
    flock.nodes.iter_mut().for_each(Node::kill);
    flock.nodes[1..].iter_mut().for_each(Node::restart);
    flock.nodes[1..].iter_mut().for_each(Node::wait_ready);
    flock.wait_state(1, "node3", &["live"]);
    flock.wait_state(2, "node2", &["live"]);
}

#[test]
fn joined_nodes_find_each_other_after_all_have_stopped_together() {
    let mut flock = joined_cluster();
    flock.nodes.iter().for_each(Node::terminate);
    for node in &mut flock.nodes {
        assert!(node.wait_exit().success());
    }
    flock.nodes.iter_mut().for_each(Node::restart);
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    flock.wait_converged(3);
}

#[test]
fn a_running_node_stays_forgotten_when_all_that_knew_it_have_restarted() {
    let mut flock = Flock::start_with(2, |node, spec| spec.in_memory = node == 1);
    flock.nodes[1].pause();
    flock.wait_state(0, "node2", &["down"]);
    succeeded(&cluster(&flock.nodes[0], &["forget", "node2"]), &["node2"]);
    flock.nodes[0].terminate();
    assert!(flock.nodes[0].wait_exit().success());
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();

    flock.nodes[1].resume();
    flock.wait_state(1, "node2", &["forgotten"]);
    assert!(flock.nodes[0].status().node("node2").is_none());
}

#[test]
fn a_node_without_seeds_joins_at_run_time() {
    let mut flock = Flock::empty();
    for n in 1..=3 {
        flock.spawn_ready(Spec::new(&format!("node{n}")));
    }
    let addresses: Vec<String> = flock.nodes.iter().map(|node| node.spec.mesh_address()).collect();
    succeeded(&cluster(&flock.nodes[1], &["join", &addresses[0]]), &["joined via node1"]);
    // Join through the node that joined last, using a host name.
    let by = addresses[1].replace("127.0.0.1", "localhost");
    succeeded(&cluster(&flock.nodes[2], &["join", &by]), &["joined via node2"]);
    flock.wait_converged(3);
    failed(&cluster(&flock.nodes[0], &["join", &addresses[0]]), &["leads back to this node"]);
    failed(&cluster(&flock.nodes[0], &["join", "127.0.0.1:1"]), &["cannot join via 127.0.0.1:1"]);
    for wrong in [&["wait"][..], &["wait", "--nodes", "0"]] {
        let output = cluster(&flock.nodes[0], wrong);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains("--nodes"), "{output:?}");
    }
}

#[test]
fn all_nodes_restart_at_once_with_seeds_that_are_names_and_one_new_address() {
    check_restart("127.0.0.1", "localhost");
}

#[test]
fn all_nodes_restart_at_once_over_ipv6() {
    check_restart("[::1]", "[::1]");
}

#[track_caller]
fn check_restart(host: &str, host_in_seeds: &str) {
    let mut flock = Flock::start_with(3, |_, spec| spec.mesh_host = host.to_owned());
    // The second and third know the first only.
    let first = flock.nodes[0].spec.mesh_address().replace(host, host_in_seeds);
    let mut client = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "client"));
    client.subscribe("t", 1);
    flock.wait_route("t", &["node1"]);
    for node in &mut flock.nodes {
        node.kill();
    }
    let specs: Vec<Spec> = flock.nodes.iter().map(|node| node.spec.clone()).collect();
    let moved = Spec::new("node3");
    for (n, spec) in specs.into_iter().enumerate() {
        let mesh_port = if n == 2 { moved.mesh_port } else { spec.mesh_port };
        let seeds = if n == 0 { Vec::new() } else { vec![first.clone()] };
        flock.nodes[n] = Node::spawn(Spec { mesh_port, seeds, ..spec }, flock.directory());
    }
    flock.wait_converged(3);
    flock.wait_route("t", &[]);
    succeeded(&cluster(&flock.nodes[0], &["verify"]), &["all 3 nodes are in sync"]);
}

fn client(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

/// Asserts that a message published at each node reaches a subscriber at a neighbouring node.
#[track_caller]
pub(crate) fn check_all_reach_each_other(flock: &Flock) {
    let mut clients: Vec<Client> =
        flock.nodes.iter().map(|node| client(node, &format!("at {}", node.spec.name))).collect();
    let count = clients.len();
    for to in 0..count {
        let topic = format!("to/{to}");
        clients[to].subscribe(&topic, 1);
        clients[(to + 1) % count].publish(&topic, b"across", 1);
        assert_eq!(clients[to].expect_message().topic, topic);
    }
}

#[test]
fn any_of_the_nodes_may_restart_together() {
    let mut flock = Flock::start(3);
    for subset in 1..1 << 3 {
        let restarts = |n: usize| subset >> n & 1 == 1;
        let lives = |flock: &Flock| {
            ["node1", "node2", "node3"].map(|name| flock.nodes[0].status().node(name).unwrap().incarnation)
        };
        let before = lives(&flock);
        for n in (0..3).filter(|n| restarts(*n)) {
            flock.nodes[n].kill();
        }
        for n in (0..3).filter(|n| restarts(*n)) {
            flock.nodes[n].restart();
        }
        flock.nodes.iter_mut().for_each(Node::wait_ready);
        flock.wait_converged(3);
        let after = lives(&flock);
        for n in 0..3 {
            assert_eq!(before[n] < after[n], restarts(n), "node{} of {subset:03b}", n + 1);
        }
        check_all_reach_each_other(&flock);
    }
    succeeded(&cluster(&flock.nodes[0], &["verify"]), &["all 3 nodes are in sync"]);
}

/// `cluster.advertise` names a port that a router forwards. The listening port is not directly reachable.
#[test]
fn a_node_behind_forwarded_ports_is_reached_at_the_address_that_it_advertises() {
    const INSIDE: u16 = 17_946;
    let Some(network) = Network::new(3) else { return };
    let advertised = format!("{}:7946", host(2));
    let mut flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        if node == 2 {
            network.namespaces().forward_port(node, spec.mesh_port, INSIDE);
            (spec.mesh_port, spec.advertise) = (INSIDE, Some(advertised.clone()));
        }
    });
    for _ in 0..2 {
        for node in &flock.nodes {
            assert_eq!(
                node.status().node("node3").map(|seen| seen.address.clone()),
                Some(advertised.clone())
            );
        }
        check_all_reach_each_other(&flock);
        flock.nodes[2].kill();
        flock.wait_state(0, "node3", &["suspect", "down"]);
        flock.nodes[2].restart();
        flock.nodes[2].wait_ready();
        flock.wait_converged(3);
    }
}

/// The seed's host name resolves first to an unused address, then to the seed, and finally to the seed's new
/// address.
#[test]
fn a_seed_is_looked_up_again_and_found_where_it_moved_to_under_another_name() {
    let Some(network) = Network::new(3) else { return };
    let seed_is_at =
        |host: &str| network.namespaces().set_hosts(1, &format!("127.0.0.1 localhost\n{host} seed.flock\n"));
    seed_is_at("10.77.0.99");
    let mut flock = Flock::empty();
    let mut seed = Spec::new("node1");
    network.place(0, &mut seed);
    flock.spawn(seed.clone());
    let mut finder = Spec::new("node2");
    network.place(1, &mut finder);
    finder.seeds = vec!["seed.flock:7946".to_owned()];
    flock.spawn(finder);
    flock.nodes[1].wait_ready();
    assert_eq!(flock.nodes[1].status().live(), 1, "the name leads nowhere");
    seed_is_at(&host(0).to_string());
    flock.wait_converged(2);
    check_all_reach_each_other(&flock);
    let before = flock.nodes[1].status();

    // Restart the node with the same data directory at another address, without seeds or known peers.
    flock.nodes[0].kill();
    flock.wait_state(1, "node1", &["down"]);
    network.place(2, &mut seed);
    seed.label = Some("moved".to_owned());
    flock.nodes[0] = Node::spawn(seed, flock.directory());
    seed_is_at(&host(2).to_string());
    flock.wait_converged(2);
    let after = flock.nodes[1].status();
    assert_eq!(after.nodes.len(), 2, "{after:#?}");
    let (before, after) = (before.node("node1").unwrap(), after.node("moved").unwrap());
    assert_eq!((&before.id, &after.address), (&after.id, &format!("{}:7946", host(2))));
    assert!(before.incarnation < after.incarnation);
    check_all_reach_each_other(&flock);
}

/// Clients reconnect as soon as a node listens. Messages accepted from them must already reach all nodes.
#[test]
fn publish_immediately_after_restart_is_forwarded_to_peers() {
    let mut flock = Flock::start(2);
    let mut subscriber = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "subscriber"));
    subscriber.subscribe("t", 1);
    for round in 0..5 {
        flock.nodes[1].kill();
        flock.nodes[1].restart();
        let address = flock.nodes[1].mqtt();
        wait_for("the port is open", PATIENCE, || TcpStream::connect(address).ok());
        let mut publisher = Client::connect(address, &Options::new(Version::V5, "publisher"));
        publisher.publish("t", format!("{round}").as_bytes(), 1);
        assert_eq!(subscriber.expect_message().payload, format!("{round}").as_bytes());
    }
}
