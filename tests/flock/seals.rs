//! An adopted node is sealed, and gives up the sessions that have moved before it gets a link again.

use crate::network::{Network, Traffic};
use crate::raft;
use crate::standbys::{start, wait_copies};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::{PATIENCE, http, wait_for, wait_until, wire};

/// A PUBLISH at QoS 2 to `sales/1` with Packet Identifier 7, and its PUBREL.
const SALE: &[u8] = b"\x34\x0c\x00\x07sales/1\x00\x07\x00";
const RELEASE: &[u8] = b"\x62\x02\x00\x07";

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
    staying.publish("$delayed/3600/later", b"", 2);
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

/// The first node is so patient that the cut is to it like a pause with a standing clock: it reads the PUBLISH, and
/// learns only from its seal that time has passed.
#[test]
fn sealed_node_with_input_of_a_moved_client_restarts_and_repeats_nothing() {
    for in_memory in [false, true] {
        let Some(network) = Network::new(3) else { return };
        let flock = Flock::start_with(3, |node, spec| {
            network.place(node, spec);
            if node == 0 {
                spec.in_memory = in_memory;
                spec.cluster_lines.push_str("dead_after = \"10m\"\n");
            }
        });
        let [sealed, second, third] = &flock.nodes[..] else { panic!("three nodes") };
        let mut billing = subscriber(&flock, third);
        let mut till = connect(sealed, "till");
        wait_copies(&flock, 0..3, 2);
        network.cut(Traffic::All, &[0], &[1, 2]);
        till.send(SALE);
        let received = || sealed.metric("flockmq_messages_received_total");
        wait_until("the PUBLISH has been read", PATIENCE, received, |it| *it == 1.0);
        let _moved = sell_again(&flock, second);
        network.heal();

        wait_for("the node has restarted", PATIENCE, || {
            let metrics = http::get(sealed.http(), "/metrics").ok()?;
            metrics.body.contains("\nflockmq_sealed_restarts_total 1\n").then_some(())
        });
        assert!(till.wait_closed(PATIENCE));
        flock.wait_route("sales/#", &["node3"]);
        connect(sealed, "end").publish("sales/end", b"", 2);
        assert_eq!(billing.messages_before("sales/end").len(), 1, "in memory: {in_memory}");
    }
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
    let total = |name| flock.nodes[1..].iter().map(|node| node.metric(name)).sum::<f64>();
    let counts = || ["flockmq_seals_total", "flockmq_adoptions_total"].map(total);
    wait_until("the node is sealed and adopted", PATIENCE, counts, |it| !it.contains(&0.0));
    let mut till = connect(node, "till");
    assert!(till.session_present);
    for (packet, answer) in [(SALE, wire::PUBREC), (RELEASE, wire::PUBCOMP)] {
        till.send(packet);
        assert_eq!(till.next_packet(PATIENCE).expect("an answer").kind(), answer);
    }
    till
}
