//! A node paused with SIGSTOP is declared down by its peers and rejoins when it resumes.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Status;
use crate::support::{PATIENCE, wait_until, wire};

/// By default the others must report a lost node within this time. Part of the outside contract.
const REPORTED_DOWN_WITHIN: Duration = Duration::from_secs(5);

#[test]
fn paused_node_is_declared_down_and_rejoins_on_resume() {
    let mut flock = Flock::start(3);
    let connect = |flock: &Flock, node: usize, name: &str| {
        Client::connect(flock.nodes[node].mqtt(), &Options::new(Version::V5, name))
    };
    let mut publisher = connect(&flock, 0, "publisher");
    let mut asleep = connect(&flock, 1, "asleep");
    let mut awake = connect(&flock, 2, "awake");
    asleep.subscribe("asleep/#", 1);
    awake.subscribe("awake/#", 1);
    awake.subscribe("given up", 1);
    flock.wait_converged(3);
    let before = flock.nodes[0].status();

    flock.nodes[1].pause();
    let is_down = |status: &Status| {
        let seen = status.node("node2").map(|seen| (seen.state.as_str(), seen.reason.as_str()));
        seen == Some(("down", "silent")) && status.partition_suspected
    };
    for n in [0, 2] {
        let node = &flock.nodes[n];
        let what = format!("{} reports node2 down", node.spec.name);
        wait_until(&what, REPORTED_DOWN_WITHIN, || node.status(), is_down);
    }
    // The other nodes keep serving. node2 must learn their route changes later.
    publisher.publish("awake/1", b"without node2", 1);
    assert_eq!(awake.expect_message().payload, b"without node2");
    awake.unsubscribe("given up");
    awake.subscribe("new", 1);
    publisher.subscribe("answers", 1);

    flock.nodes[1].resume();
    // node2 cannot know what its clean subscriber has missed, and closes it.
    assert!(asleep.wait_closed(PATIENCE));
    assert_eq!(asleep.disconnect_reason, Some(0x83));
    let mut asleep = connect(&flock, 1, "asleep");
    asleep.subscribe("asleep/#", 1);
    flock.wait_converged(3);
    flock.wait_route("given up", &[]);
    flock.wait_route("new", &["node3"]);
    flock.wait_route("answers", &["node1"]);
    flock.wait_route("asleep/#", &["node2"]);
    // New messages arrive in both directions.
    publisher.publish("asleep/1", b"good morning", 1);
    assert_eq!(asleep.messages_before("asleep/1"), [], "nothing else was published for it");
    asleep.publish("answers", b"good morning to you", 1);
    assert_eq!(publisher.expect_message().payload, b"good morning to you");

    let after = flock.nodes[0].status();
    for name in ["node1", "node2", "node3"] {
        let (before, after) = (before.node(name).unwrap(), after.node(name).unwrap());
        assert_eq!((&before.id, before.incarnation), (&after.id, after.incarnation), "{name} was restarted");
    }
    assert!(!after.partition_suspected);
    // node2 did not mistake its own pause for a failure of its peers, and no route table needed repair.
    assert!(!flock.nodes[1].log().contains("peer down"), "{}", flock.nodes[1].log());
    for node in &mut flock.nodes {
        assert_eq!(node.metric_of("flockmq_cluster_repairs_total", "reason=\"digest\""), 0.0);
        node.assert_alive();
    }
}

/// A paused node reads a queued CONNECT when it resumes. By then the client is connected to another node.
#[test]
fn stale_connect_after_a_pause_causes_no_takeover() {
    let flock = Flock::start(3);
    for (name, rest) in [("impatient", vec![]), ("hasty", wire::packet(wire::PINGREQ, &[]))] {
        check_read_late(&flock, name, &rest);
    }
}

/// `rest` holds the bytes that the client pipelines after its CONNECT.
fn check_read_late(flock: &Flock, name: &str, rest: &[u8]) {
    let options = Options::new(Version::V5, name).persistent();
    let mut client = Client::connect(flock.nodes[0].mqtt(), &options);
    client.subscribe("news", 1);
    client.disconnect();

    flock.nodes[1].pause();
    let mut unheard = TcpStream::connect(flock.nodes[1].mqtt()).expect("the system accepts for it");
    unheard.write_all(&[&options.connect_packet()[..], rest].concat()).expect("there is room");
    drop(unheard);
    let mut client = Client::connect(flock.nodes[2].mqtt(), &options);
    assert!(client.session_present);
    flock.nodes[1].resume();
    flock.wait_converged(3);

    // The node reads the stale CONNECT before it accepts this one.
    let mut publisher = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "publisher"));
    for _ in 0..3 {
        publisher.publish("news", b"still there", 1);
        assert_eq!(client.expect_message().payload, b"still there");
        client.ping();
    }
    client.disconnect();
}
