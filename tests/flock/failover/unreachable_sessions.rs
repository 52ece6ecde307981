//! With copies, a client waits or is refused while a node that has its session or its messages is out of reach.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use crate::failover::standbys::{collect, json, publish, sleeper, start, wait_total, with_copies};
use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::relay::Relay;
use crate::support::{PATIENCE, wait_for, wire};

const SERVER_UNAVAILABLE: u8 = 0x88;

/// Connects again after each refusal.
#[track_caller]
pub(crate) fn admitted(node: &Node, options: &Options) -> Client {
    wait_for("the client is accepted", PATIENCE, || Client::try_connect(node.mqtt(), options).ok())
}

/// Both nodes spool for the dead one, and its adopter takes their spools in any order.
fn check_publisher_that_moves(mut flock: Flock, options: &Options) {
    wait_copies(&flock, 0..3, 2);
    let sleeper = sleeper(&flock, 0);
    flock.wait_route("post/#", &["node1"]);
    flock.nodes[0].kill();
    for (number, node) in [1, 2, 1].into_iter().enumerate() {
        let mut publisher = admitted(&flock.nodes[node], options);
        publisher.publish("post/valve", number.to_string().as_bytes(), 2);
        publisher.disconnect();
    }
    assert_eq!(collect(&flock, 1, &sleeper), [0, 1, 2]);
}

#[test]
fn publisher_that_moves_while_the_subscribers_node_is_dead_keeps_its_order() {
    check_publisher_that_moves(start(3, 2, false), &Options::new(Version::V5, "controller").persistent());
}

#[test]
fn clean_publisher_waits_until_the_adopter_has_its_spooled_messages() {
    check_publisher_that_moves(start(3, 2, false), &Options::new(Version::V5, "controller"));
}

/// Only a full replica shows that a silent node has no session of a client.
#[test]
fn client_waits_for_a_silent_node_that_has_no_standby() {
    let flock = Flock::start_with(3, |node, spec| {
        spec.cluster_lines.push_str("dead_after = \"10m\"\n");
        spec.listener_lines.push_str("connect_timeout = \"5s\"\n");
        with_copies(spec, if node == 0 { 1 } else { 2 });
    });
    wait_copies(&flock, 1..3, 2);
    let sleeper = sleeper(&flock, 0);
    flock.wait_route("post/#", &["node1"]);
    flock.nodes[0].pause();
    assert_eq!(Client::refusal(flock.nodes[1].mqtt(), &sleeper), Some(SERVER_UNAVAILABLE));
    flock.nodes[0].resume();
    assert!(admitted(&flock.nodes[1], &sleeper).session_present);
}

#[test]
fn new_client_does_not_wait_for_a_silent_node_that_has_a_standby() {
    let flock = Flock::start_replicated(3, |_, spec| spec.cluster_lines.push_str("dead_after = \"10m\"\n"));
    flock.nodes[0].pause();
    let newcomer = Options::new(Version::V5, "newcomer").persistent();
    assert!(!Client::connect(flock.nodes[1].mqtt(), &newcomer).session_present);
}

/// Each node registers its sessions anew when a link closes. The publisher's session has ended by then.
#[test]
fn clean_publisher_is_found_in_the_registry_while_its_messages_wait_for_a_dead_node() {
    let mut flock = Flock::start_replicated(3, |node, spec| {
        spec.cluster_lines.push_str("directory_min_nodes = 2\ndead_after = \"10m\"\n");
        if node == 2 {
            spec.listener_lines.push_str("connect_timeout = \"3s\"\n");
        }
    });
    sleeper(&flock, 0);
    let options = Options::new(Version::V5, "controller");
    let mut publisher = admitted(&flock.nodes[1], &options);
    flock.nodes[0].pause();
    publisher.publish("post/valve", b"0", 1);
    publisher.disconnect();
    flock.nodes[0].kill();
    for node in [1, 2] {
        wait_for("the registry has settled", PATIENCE, || {
            let fallbacks = || flock.nodes[node].metric("flockmq_directory_fallbacks_total");
            let before = fallbacks();
            admitted(&flock.nodes[node], &Options::new(Version::V5, "probe")).disconnect();
            (before == fallbacks()).then_some(())
        });
    }
    assert_eq!(Client::refusal(flock.nodes[2].mqtt(), &options), Some(SERVER_UNAVAILABLE));
}

#[test]
fn client_is_refused_while_its_only_session_may_be_with_a_minority() {
    let flock = Flock::start_with(3, |_, spec| {
        with_copies(spec, 1);
        spec.cluster_lines.push_str("minority_wait = \"forever\"\n");
        spec.auth_lines.push_str("[mqtt]\nmax_connect_hold = \"0s\"\n");
    });
    let sleeper = sleeper(&flock, 0);
    flock.nodes[0].pause();
    flock.wait_state(1, "node1", &["down"]);
    admitted(&flock.nodes[1], &Options::new(Version::V5, "stranger")).disconnect();
    assert_eq!(Client::refusal(flock.nodes[1].mqtt(), &sleeper), Some(SERVER_UNAVAILABLE));
    flock.nodes[0].resume();
    assert!(admitted(&flock.nodes[1], &sleeper).session_present);
}

/// Without standbys nobody can speak for the paused node.
#[test]
fn new_session_after_a_timeout_is_counted() {
    let flock = Flock::start_with(2, |_, spec| {
        with_copies(spec, 1);
        spec.cluster_lines.push_str("dead_after = \"10m\"\n");
    });
    let sleeper = sleeper(&flock, 0);
    flock.nodes[0].pause();
    assert!(!admitted(&flock.nodes[1], &sleeper).session_present);
    assert_eq!(flock.nodes[1].metric("flockmq_sessions_presumed_absent_total"), 1.0);
}

/// The paused node is never declared down, so nobody adopts its session.
#[test]
fn client_is_refused_while_a_standby_reports_its_session_at_a_silent_node() {
    let flock = Flock::start_replicated(2, |node, spec| {
        spec.cluster_lines.push_str("dead_after = \"10m\"\nsession_timeout = \"300ms\"\n");
        if node == 1 {
            spec.listener_lines.push_str("connect_timeout = \"3s\"\n");
        }
    });
    let sleeper = sleeper(&flock, 0);
    publish(&flock, 0, 0..10);
    flock.nodes[0].pause();
    assert_eq!(Client::refusal(flock.nodes[1].mqtt(), &sleeper), Some(SERVER_UNAVAILABLE));
    admitted(&flock.nodes[1], &Options::new(Version::V5, "stranger")).disconnect();
    flock.nodes[0].resume();
    flock.wait_converged(2);
    admitted(&flock.nodes[0], &sleeper).die();
    assert_eq!(collect(&flock, 0, &sleeper), Vec::from_iter(0..10));
}

/// The third node hears the owner, so nobody adopts it.
#[test]
fn client_is_refused_at_a_node_that_has_no_link_to_its_session() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_replicated(3, |node, spec| {
        network.place(node, spec);
        if node == 0 {
            spec.listener_lines.push_str("connect_timeout = \"3s\"\n");
        }
    });
    let sleeper = sleeper(&flock, 2);
    publish(&flock, 1, 0..10);
    network.cut(Traffic::Tcp, &[0], &[2]);
    flock.wait_state(0, "node3", &["suspect"]);
    assert_eq!(Client::refusal(flock.nodes[0].mqtt(), &sleeper), Some(SERVER_UNAVAILABLE));
    publish(&flock, 1, 10..20);
    network.heal();
    flock.wait_converged(3);
    admitted(&flock.nodes[1], &sleeper).die();
    assert_eq!(collect(&flock, 1, &sleeper), Vec::from_iter(0..20));
}

/// The standby of the first of three nodes, and the remaining node.
fn standby_and_other(flock: &Flock) -> (usize, usize) {
    let status = json(&flock.nodes[0], "/api/v1/cluster");
    let second = flock.nodes[0].status().node("node2").expect("a peer").id.clone();
    if status["copies"]["standbys"][0]["id"] == second { (1, 2) } else { (2, 1) }
}

/// The cut link stands for an adopter that is too busy to be heard.
#[test]
fn client_of_a_dead_node_is_refused_while_the_adopter_is_silent() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = Flock::start_replicated(3, |node, spec| {
        network.place(node, spec);
        spec.listener_lines.push_str("connect_timeout = \"4s\"\n");
    });
    let (adopter, other) = standby_and_other(&flock);
    let sleeper = sleeper(&flock, 0);
    publish(&flock, 0, 0..10);
    network.cut(Traffic::Tcp, &[adopter], &[other]);
    flock.nodes[0].kill();
    flock.wait_state(other, "node1", &["down"]);
    assert_eq!(Client::refusal(flock.nodes[other].mqtt(), &sleeper), Some(SERVER_UNAVAILABLE));
    network.heal();
    admitted(&flock.nodes[other], &sleeper).die();
    assert_eq!(collect(&flock, other, &sleeper), Vec::from_iter(0..10));
}

/// The adopter publishes some of the Wills, and registers each client only for that time.
#[test]
fn registry_finds_adopted_sessions_after_their_wills() {
    let mut flock =
        Flock::start_replicated(3, |_, spec| spec.cluster_lines.push_str("directory_min_nodes = 2\n"));
    let (_, other) = standby_and_other(&flock);
    let mut watcher = admitted(&flock.nodes[other], &Options::new(Version::V5, "watcher"));
    watcher.subscribe("will", 1);
    let devices =
        Vec::from_iter((0..20).map(|it| Options::new(Version::V5, &format!("device{it}")).persistent()));
    let connect = |device: &Options| {
        let mut client = admitted(&flock.nodes[0], &device.clone().will("will", b"gone", 1).will_delay(6));
        client.subscribe("commands", 1);
        client
    };
    let _clients: Vec<Client> = devices.iter().map(connect).collect();
    wait_total(&flock, &[1, 2], "flockmq_held_wills", 40.0);
    flock.nodes[0].kill();
    devices.iter().for_each(|_| assert_eq!(watcher.expect_message().payload, b"gone"));
    // The adopter unregisters a client some time after its Will.
    assert!(watcher.message(Duration::from_secs(1)).is_none());
    for device in &devices {
        assert!(admitted(&flock.nodes[other], device).session_present, "{}", device.client_id);
    }
}

/// The paused owner keeps both claims open, and the later one wins before any node has noticed the pause.
#[test]
fn resuming_client_that_loses_its_claim_is_refused() {
    let flock = Flock::start_replicated(3, |_, spec| {
        spec.cluster_lines.push_str("dead_after = \"10m\"\nsession_timeout = \"1m\"\n");
        spec.listener_lines.push_str("connect_timeout = \"1m\"\n");
    });
    let sleeper = sleeper(&flock, 0);
    flock.nodes[0].pause();
    let rivals = [1, 2].map(|node| {
        let mut stream = TcpStream::connect(flock.nodes[node].mqtt()).expect("a connection");
        stream.write_all(&sleeper.connect_packet()).expect("room for a CONNECT");
        stream.set_nonblocking(true).expect("an open socket");
        stream
    });
    let answer = |stream: &TcpStream| {
        let mut head = [0; 4];
        (stream.peek(&mut head).ok()? == head.len()).then_some(head)
    };
    let [kind, _, _, code] = wait_for("the loser's CONNACK", PATIENCE, || rivals.iter().find_map(answer));
    assert_eq!((kind, code), (wire::CONNACK, SERVER_UNAVAILABLE));
}

/// The slow links let the new node die after it has stored the session and before it has said so. The first message is
/// then only in the old node's copy, which the adopter has not fetched when the client comes.
#[test]
fn client_waits_at_the_adopter_for_the_copy_at_its_old_node() {
    const ROUND_TRIP: Duration = Duration::from_millis(200);
    let mut relays = Vec::new();
    let mut flock = Flock::start_replicated(3, |_, spec| {
        let relay = Relay::start_distant(free_port(), spec.mesh_address().parse().unwrap(), ROUND_TRIP);
        spec.advertise = Some(relay.address.to_string());
        spec.cluster_lines.push_str("forward_timeout = \"2s\"\n");
        relays.push(relay);
    });
    let (adopter, old) = standby_and_other(&flock);
    let options = Options::new(Version::V5, "traveller").persistent();
    let mut traveller = admitted(&flock.nodes[old], &options);
    traveller.subscribe("post/#", 2);
    let mut publisher = admitted(&flock.nodes[old], &Options::new(Version::V5, "publisher"));

    let mut moving = TcpStream::connect(flock.nodes[0].mqtt()).expect("a connection");
    moving.write_all(&options.connect_packet()).expect("room for a CONNECT");
    assert!(traveller.wait_closed(PATIENCE));
    publisher.publish("post/valve", b"0", 1);
    flock.nodes[0].kill();
    publisher.publish("post/valve", b"1", 1);
    wait_total(&flock, &[1, 2], "flockmq_adoptions_total", 1.0);

    let mut traveller = admitted(&flock.nodes[adopter], &options);
    assert_eq!(traveller.expect_message().payload, b"0");
    assert_eq!(traveller.expect_message().payload, b"1");
}
