//! A persistent session's SUBACK means that every running node has the route, also during a short fault.

use std::time::Duration;

use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Silence, Version};
use crate::support::{PATIENCE, wire};

const SLOW_DEATH: &str = "dead_after = \"60s\"\n";

fn persistent() -> Options {
    Options::new(Version::V5, "asker").persistent()
}

fn is_granted(client: &mut Client, limit: Duration) -> bool {
    client.next_packet(limit).is_ok_and(|it| it.first_byte == wire::SUBACK && it.body.last() == Some(&1))
}

#[test]
fn suback_of_a_persistent_session_waits_for_a_paused_peer() {
    let flock = Flock::start_with(3, |_, spec| spec.cluster_lines += SLOW_DEATH);
    let mut publisher = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "service"));
    let mut asker = Client::connect(flock.nodes[1].mqtt(), &persistent());
    let mut clean = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "clean"));
    flock.nodes[0].pause();
    asker.begin_subscribe(&["answer".to_owned()], 1);
    clean.subscribe("other", 1);
    assert!(!is_granted(&mut asker, Duration::from_secs(2)));

    flock.nodes[0].resume();
    assert!(is_granted(&mut asker, PATIENCE));
    publisher.publish("answer", b"42", 1);
    assert_eq!(asker.expect_message().payload, b"42");
}

#[test]
fn explicit_suback_timeout_or_one_copy_ends_the_wait_as_before() {
    for (cluster, rest) in [
        ("suback_timeout = \"500ms\"\n", ""),
        ("suback = \"reachable\"\n", ""),
        ("", "[sessions]\ncopies = 1\n"),
    ] {
        let flock = Flock::start_with(3, |_, spec| {
            spec.cluster_lines += &format!("{SLOW_DEATH}{cluster}");
            spec.auth_lines += rest;
        });
        let mut asker = Client::connect(flock.nodes[1].mqtt(), &persistent());
        flock.nodes[0].pause();
        let suback = asker.subscribe_with("answer", 1, &[]);
        assert!(String::from_utf8_lossy(&suback.body).contains("flockmq-reached"), "{cluster}{rest}");
    }
}

/// Gossip is cut too, and could not carry so many filters.
#[test]
fn route_and_confirmation_get_around_a_stalled_link() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        spec.cluster_lines += SLOW_DEATH;
    });
    let mut publisher = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "service"));
    let mut asker = Client::connect(flock.nodes[1].mqtt(), &persistent());
    network.cut(Traffic::Udp, &[0], &[1, 2]);
    network.cut(Traffic::Tcp, &[0], &[1]);
    asker.begin_subscribe(&(0..2_000).map(|n| format!("plant/{n}/command")).collect::<Vec<_>>(), 1);
    assert!(is_granted(&mut asker, PATIENCE));
    publisher.publish("plant/1999/command", b"open", 1);

    network.heal();
    assert_eq!(asker.message(PATIENCE).map(|it| it.payload), Some(b"open".to_vec()));
}

/// The peer is heard but gets nothing, so it is neither down nor has the route.
#[test]
fn unconfirmed_subscription_stays_and_its_connection_is_closed() {
    let Some(network) = Network::new(2) else { return };
    let flock = Flock::start_with(2, |node, spec| network.place(node, spec));
    let mut asker = Client::connect(flock.nodes[1].mqtt(), &persistent());
    network.cut_one_way(Traffic::Tcp, 1, 0);
    network.cut_one_way(Traffic::Udp, 1, 0);
    asker.begin_subscribe(&["answer".to_owned()], 1);
    let last = asker.next_packet(PATIENCE);
    let is_closed =
        last.as_ref().map_or_else(|silence| *silence == Silence::Closed, |it| it.kind() == wire::DISCONNECT);
    assert!(is_closed, "{last:?}");
    assert_eq!(flock.nodes[1].metric("flockmq_cluster_subscriptions_unconfirmed_total"), 1.0);

    network.heal();
    flock.wait_converged(2);
    Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "service")).publish("answer", b"42", 1);
    let mut asker = Client::connect(flock.nodes[1].mqtt(), &persistent());
    assert!(asker.session_present);
    assert_eq!(asker.expect_message().payload, b"42");
}

#[test]
fn stalled_link_costs_no_subscription_and_no_message_in_raft_mode() {
    let Some(network) = Network::new(3) else { return };
    let flock = crate::raft::start(3, |node, spec| network.place(node, spec));
    let followers: Vec<usize> =
        (0..3).filter(|at| flock.nodes[*at].metric("flockmq_raft_leader") == 0.0).collect();
    let mut publisher =
        Client::connect(flock.nodes[followers[0]].mqtt(), &Options::new(Version::V5, "service"));
    let mut asker = Client::connect(flock.nodes[followers[1]].mqtt(), &persistent());
    network.cut(Traffic::All, &followers[..1], &followers[1..]);
    asker.begin_subscribe(&(0..2_000).map(|n| format!("plant/{n}/command")).collect::<Vec<_>>(), 1);
    assert!(is_granted(&mut asker, PATIENCE));
    publisher.publish("plant/1999/command", b"open", 1);

    network.heal();
    assert_eq!(asker.message(PATIENCE).map(|it| it.payload), Some(b"open".to_vec()));
}
