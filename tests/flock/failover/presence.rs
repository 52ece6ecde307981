//! Devices show their presence by a retained Will and a retained message after each CONNACK. After a fault, that status
//! must be true again.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::{PATIENCE, wait_for, wait_until};

const CLOSED: &str = "flockmq_connections_closed_after_will_total";

fn device(node: &Node, name: &str, is_persistent: bool) -> Client {
    let topic = format!("status/{name}");
    let options = Options::new(Version::V5, name).retained_will(&topic, b"offline", 1);
    let mut client =
        Client::connect(node.mqtt(), &if is_persistent { options.persistent() } else { options });
    client.retain(&topic, b"online");
    client
}

/// The retained status of each device, as a new subscriber sees it.
fn statuses(node: &Node) -> BTreeMap<String, String> {
    let mut reader = Client::connect(node.mqtt(), &Options::new(Version::V5, ""));
    reader.subscribe("status/#", 0);
    let retained = std::iter::from_fn(|| reader.message(Duration::from_millis(300))).filter(|it| it.retain);
    retained.map(|it| (it.topic[7..].to_owned(), String::from_utf8(it.payload).unwrap())).collect()
}

fn wait_status(node: &Node, name: &str, status: &str) {
    wait_until(status, PATIENCE, || statuses(node), |all| all.get(name).is_some_and(|it| it == status));
}

fn wait_held(flock: &Flock, count: usize) {
    let held = || flock.nodes.iter().map(|node| node.metric("flockmq_held_wills")).sum::<f64>();
    wait_until("two nodes hold each Will", PATIENCE, held, |held| *held == 2.0 * count as f64);
}

/// Takes the first node away until the others have published its Wills, and checks what follows its return.
fn check_return(flock: &Flock, begin: impl Fn(), end: impl Fn()) {
    let names = [("clean", false), ("persistent", true)];
    let mut away = names.map(|(name, is_persistent)| device(&flock.nodes[0], name, is_persistent));
    let mut others = [1, 2].map(|at| device(&flock.nodes[at], &format!("other{at}"), at == 1));
    let mut watcher = Client::connect(flock.nodes[2].mqtt(), &Options::new(Version::V5, "watcher"));
    wait_held(flock, 4);

    begin();
    names.iter().for_each(|(name, _)| wait_status(&flock.nodes[1], name, "offline"));
    watcher.subscribe("status/#", 1);
    end();
    for (client, (name, is_persistent)) in away.iter_mut().zip(names) {
        assert!(client.wait_closed(PATIENCE), "{name} has outlived its Will");
        *client = device(&flock.nodes[0], name, is_persistent);
    }
    flock.wait_converged(3);
    for node in &flock.nodes {
        wait_until(
            "all are online",
            PATIENCE,
            || statuses(node),
            |all| all.values().filter(|it| *it == "online").count() == 4,
        );
    }
    others.iter_mut().for_each(Client::ping);
    let live = std::iter::from_fn(|| watcher.message(Duration::from_millis(500))).filter(|it| !it.retain);
    assert_eq!(live.filter(|it| it.payload == b"offline").count(), 0, "no second Will");

    away.into_iter().chain(others).for_each(Client::die);
    wait_until(
        "all Wills are armed",
        PATIENCE,
        || statuses(&flock.nodes[2]),
        |all| all.values().all(|it| it == "offline"),
    );
}

#[test]
pub(crate) fn devices_of_a_cut_off_node_announce_themselves_again_and_no_others() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let cut = || {
        network.cut(Traffic::All, &[0], &[1, 2]);
        ["node2", "node3"].iter().for_each(|name| _ = flock.wait_state(0, name, &["down"]));
    };
    check_return(&flock, cut, || network.heal());
    assert_eq!(flock.nodes.iter().map(|node| node.metric(CLOSED)).collect::<Vec<_>>(), [2.0, 0.0, 0.0]);
}

#[test]
fn devices_of_a_paused_node_announce_themselves_again() {
    let flock = Flock::start(3);
    check_return(&flock, || flock.nodes[0].pause(), || flock.nodes[0].resume());
}

#[test]
fn will_of_a_cut_off_node_does_not_replace_the_status_of_a_device_that_has_moved() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let old = device(&flock.nodes[0], "lamp", false);
    wait_held(&flock, 1);
    network.cut(Traffic::All, &[0], &[1, 2]);
    wait_status(&flock.nodes[1], "lamp", "offline");
    let mut new = device(&flock.nodes[1], "lamp", false);
    old.die();
    wait_status(&flock.nodes[0], "lamp", "offline");

    network.heal();
    flock.wait_converged(3);
    flock.nodes.iter().for_each(|node| wait_status(node, "lamp", "online"));
    assert!(!new.wait_closed(Duration::from_secs(2)));
}

/// The retained message alone must suffice, since the node that has the client may not be the one that had its Will.
#[test]
fn connection_is_closed_when_its_retained_will_comes_from_another_node() {
    let flock = Flock::start_with(2, |_, spec| spec.cluster_lines += "sessions = false\n");
    let mut lamp = device(&flock.nodes[0], "lamp", false);
    wait_status(&flock.nodes[1], "lamp", "online");
    device(&flock.nodes[1], "lamp", false).die();
    assert!(lamp.wait_closed(PATIENCE));
    assert_eq!(lamp.disconnect_reason, Some(0x83));
}

#[test]
fn last_survivor_publishes_the_wills_of_silent_peers_after_a_minute() {
    let flock = Flock::start(3);
    let _lamp = device(&flock.nodes[1], "lamp", false);
    wait_held(&flock, 1);
    flock.nodes[1..].iter().for_each(Node::pause);
    flock.wait_state(0, "node2", &["down"]);
    std::thread::sleep(Duration::from_secs(8));
    assert_eq!(statuses(&flock.nodes[0])["lamp"], "online");
    wait_until(
        "the wait ends",
        Duration::from_secs(60) + PATIENCE,
        || statuses(&flock.nodes[0]),
        |all| all["lamp"] == "offline",
    );
}

/// The client has no Will, and its later session has ended before the heal.
#[test]
fn connection_is_closed_when_its_session_has_ended_elsewhere() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let mut old = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "lamp").persistent());
    old.subscribe("commands", 1);
    network.cut(Traffic::All, &[0], &[1, 2]);
    flock.wait_state(1, "node1", &["down"]);
    let clean = || Client::try_connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "lamp")).ok();
    wait_for("a Clean Start", PATIENCE, clean).disconnect();

    network.heal();
    assert!(old.wait_closed(PATIENCE));
}
