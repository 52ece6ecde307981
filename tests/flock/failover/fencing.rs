//! An adopted node is sealed, and gives up the sessions that have moved before it gets a link again.

use crate::failover::standbys::start;
use crate::fixtures::network::{Network, Traffic};
use crate::raft;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::{PATIENCE, http, wait_for, wait_until, wire};

/// A PUBLISH at QoS 2 to `sales/1` with Packet Identifier 7, and its PUBREL.
const SALE: &[u8] = b"\x34\x0c\x00\x07sales/1\x00\x07\x00";
const RELEASE: &[u8] = b"\x62\x02\x00\x07";
const SALE_AT_QOS_1: &[u8] = b"\x32\x0c\x00\x07sales/1\x00\x07\x00";

#[test]
fn resumed_node_drops_a_moved_client_unread_and_keeps_the_others() {
    check_pause(&start(3, 2, false));
}

#[test]
fn resumed_node_drops_a_moved_client_unread_in_raft_mode() {
    let flock = raft::start(3, |_, _| ());
    wait_copies(&flock, 0..3, 2);
    check_pause(&flock);
}

fn check_pause(flock: &Flock) {
    let [paused, second, third] = &flock.nodes[..] else { panic!("three nodes") };
    let mut billing = subscriber(flock, third);
    let (mut till, mut staying) = (connect(paused, "till"), connect(paused, "staying"));
    staying.subscribe("news", 2);
    // A client that has published just before the pause would be closed.
    connect(paused, "planner").publish("$delayed/3600/later", b"", 2);
    flock.wait_route("news", &["node1"]);
    wait_copies(flock, 0..3, 2);
    paused.pause();
    till.send(SALE);
    let mut moved = sell_again(flock, second);
    moved.publish("news", b"during the pause", 2);
    paused.resume();

    assert!(till.wait_closed(PATIENCE));
    assert_eq!(staying.expect_message().payload, b"during the pause");
    staying.publish("sales/end", b"", 2);
    assert_eq!(billing.messages_before("sales/end").len(), 1);
    assert_eq!(paused.metric("flockmq_sessions_given_up_total"), 1.0);
    assert!(1.0 <= paused.metric("flockmq_own_pauses_total"));
    assert_eq!(flock.nodes.iter().map(|node| node.metric("flockmq_delayed")).sum::<f64>(), 1.0);
}

#[test]
pub(crate) fn sealed_node_with_input_of_a_moved_client_restarts_and_repeats_nothing() {
    for in_memory in [false, true] {
        let Some(network) = Network::new(3) else { return };
        let flock = start_patient(&network, in_memory);
        let [sealed, second, third] = &flock.nodes[..] else { panic!("three nodes") };
        let mut billing = subscriber(&flock, third);
        let mut till = connect(sealed, "till");
        wait_copies(&flock, 0..3, 2);
        network.cut(Traffic::All, &[0], &[1, 2]);
        till.send(SALE);
        wait_read(sealed);
        let _moved = sell_again(&flock, second);
        network.heal();

        wait_restarted(sealed, "is restarting because it was fenced");
        assert!(till.wait_closed(PATIENCE));
        flock.wait_route("sales/#", &["node3"]);
        connect(sealed, "end").publish("sales/end", b"", 2);
        assert_eq!(billing.messages_before("sales/end").len(), 1, "in memory: {in_memory}");
    }
}

/// The sealed node has queued a message for a subscriber that has moved. Only one at QoS 1 can follow it.
#[test]
fn sealed_node_passes_a_message_on_to_a_moved_session_or_restarts() {
    for (sale, is_passed) in [(SALE_AT_QOS_1, true), (SALE, false)] {
        let Some(network) = Network::new(3) else { return };
        let flock = start_patient(&network, false);
        let sealed = &flock.nodes[0];
        let (_left, mut till) = (subscriber(&flock, sealed), connect(sealed, "till"));
        wait_copies(&flock, 0..3, 2);
        network.cut(Traffic::All, &[0], &[1, 2]);
        till.send(sale);
        wait_read(sealed);
        let mut billing = connect(wait_adopted(&flock), "billing");
        network.heal();

        if is_passed {
            assert_eq!(till.next_packet(PATIENCE).expect("an answer").kind(), wire::PUBACK);
        } else {
            wait_restarted(sealed, "may lack a message");
            till = sell_again(&flock, sealed);
        }
        till.publish("sales/end", b"", if is_passed { 1 } else { 2 });
        assert_eq!(billing.messages_before("sales/end").len(), 1);
    }
}

/// The spooled message follows routes from before the pause, so later ones could overtake it.
#[test]
fn sealed_node_that_has_spooled_after_a_hidden_pause_restarts() {
    let Some(network) = Network::new(3) else { return };
    let flock = start_patient(&network, false);
    let (_billing, mut till) = (subscriber(&flock, &flock.nodes[2]), connect(&flock.nodes[0], "till"));
    wait_copies(&flock, 0..3, 2);
    network.cut(Traffic::All, &[0], &[1, 2]);
    till.send(SALE);
    wait_read(&flock.nodes[0]);
    wait_adopted(&flock);
    network.heal();
    wait_restarted(&flock.nodes[0], "the clock did not show the pause");
}

/// Seals are kept in memory, so each new process must learn them from its peers.
#[test]
fn seal_outlasts_all_processes_that_have_made_it() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = start_patient(&network, false);
    wait_copies(&flock, 0..3, 2);
    network.cut(Traffic::All, &[0], &[1, 2]);
    let adopter = if wait_adopted(&flock).spec.name == "node2" { 1 } else { 2 };
    // The adopter goes last, since it may not have told the end of the adoption yet.
    for (node, other) in [(3 - adopter, adopter), (adopter, 3 - adopter)] {
        flock.nodes[node].kill();
        flock.nodes[node].restart();
        flock.nodes[node].wait_ready();
        flock.wait_state(node, &flock.nodes[other].spec.name, &["live"]);
        wait_copies(&flock, 1..3, 2);
    }
    network.heal();
    wait_restarted(&flock.nodes[0], "the new owner is gone");
}

/// The first node is so patient that a cut is to it like a pause with a standing clock: it reads from its clients, and
/// learns only from its seal that time has passed.
fn start_patient(network: &Network, in_memory: bool) -> Flock {
    Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        if node == 0 {
            spec.in_memory = in_memory;
            spec.cluster_lines.push_str("dead_after = \"10m\"\n");
        }
    })
}

fn wait_read(node: &Node) {
    let received = || node.metric("flockmq_messages_received_total");
    wait_until("the PUBLISH has been read", PATIENCE, received, |it| *it == 1.0);
}

/// Returns the node that has sealed and adopted the first one.
fn wait_adopted(flock: &Flock) -> &Node {
    let is_adopter = |node: &&Node| {
        ["flockmq_seals_total", "flockmq_adoptions_total"].iter().all(|it| 0.0 < node.metric(it))
    };
    wait_for("the node is sealed and adopted", PATIENCE, || flock.nodes[1..].iter().find(is_adopter))
}

fn wait_restarted(node: &Node, reason: &str) {
    wait_for("the node has restarted", PATIENCE, || {
        let metrics = http::get(node.http(), "/metrics").ok()?;
        metrics.body.contains("\nflockmq_sealed_restarts_total 1\n").then_some(())
    });
    wait_until("the log has the reason", PATIENCE, || node.log(), |log| log.contains(reason));
}

/// Connects a persistent client, again and again while it is refused.
fn connect(node: &Node, name: &str) -> Client {
    let options = Options::new(Version::V5, name).persistent();
    wait_for("the client is accepted", PATIENCE, || Client::try_connect(node.mqtt(), &options).ok())
}

fn subscriber(flock: &Flock, node: &Node) -> Client {
    let mut billing = connect(node, "billing");
    billing.subscribe("sales/#", 2);
    flock.wait_route("sales/#", &[&node.spec.name]);
    billing
}

/// Moves the till to this node once the first is adopted, and repeats the unanswered sale there.
fn sell_again(flock: &Flock, node: &Node) -> Client {
    wait_adopted(flock);
    let mut till = connect(node, "till");
    assert!(till.session_present);
    for (packet, answer) in [(SALE, wire::PUBREC), (RELEASE, wire::PUBCOMP)] {
        till.send(packet);
        assert_eq!(till.next_packet(PATIENCE).expect("an answer").kind(), answer);
    }
    till
}
