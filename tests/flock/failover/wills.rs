//! Wills of clients whose node dies, or is cut off.

use std::time::{Duration, Instant};

use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::Flock;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::{PATIENCE, wait_for, wait_until};

fn at(node: &Node, options: &Options) -> Client {
    Client::connect(node.mqtt(), options)
}

fn mortal(name: &str) -> Options {
    Options::new(Version::V5, name).persistent().will(&format!("will/{name}"), b"gone", 1)
}

fn watcher(node: &Node) -> Client {
    let mut watcher = at(node, &Options::new(Version::V5, "watcher"));
    watcher.subscribe("will/#", 1);
    watcher
}

/// Number of Will replicas that these nodes hold.
fn held(flock: &Flock, nodes: &[usize]) -> f64 {
    nodes.iter().map(|node| flock.nodes[*node].metric("flockmq_held_wills")).sum()
}

/// Receives messages until none arrives for `until`. Returns their topics, sorted.
fn wills(watcher: &mut Client, until: Duration) -> Vec<String> {
    let mut topics = Vec::new();
    while let Some(Message { topic, .. }) = watcher.message(until) {
        topics.push(topic);
    }
    topics.sort();
    topics
}

/// Four clients: one without Will Delay, one with a delay, one that reconnects elsewhere in time, and one
/// that disconnected normally.
#[test]
fn wills_of_a_killed_node_are_published_once_after_their_delay() {
    let mut flock = Flock::start(3);
    let mut watcher = watcher(&flock.nodes[1]);
    let back = mortal("back").will_delay(6);
    let _clients = [mortal("now"), mortal("later").will_delay(3), back.clone()]
        .map(|options| at(&flock.nodes[0], &options));
    let polite = at(&flock.nodes[0], &mortal("polite"));
    wait_until("two nodes hold each Will", PATIENCE, || held(&flock, &[1, 2]), |held| *held == 8.0);
    polite.disconnect();
    wait_until("one is revoked", PATIENCE, || held(&flock, &[1, 2]), |held| *held == 6.0);
    // A Will with Will Retain must be retained too.
    let _retained =
        at(&flock.nodes[0], &Options::new(Version::V311, "old").retained_will("kept/old", b"gone", 1));
    wait_until("it is held", PATIENCE, || held(&flock, &[1, 2]), |held| *held == 8.0);
    flock.nodes[0].kill();
    let back = at(&flock.nodes[2], &Options { will: None, ..back });
    // The delay counts from the node's last sign of life, so both may be due when it is found to be down.
    assert_eq!(wills(&mut watcher, Duration::from_secs(8)), ["will/later", "will/now"]);
    wait_until("none is left", PATIENCE, || held(&flock, &[1, 2]), |held| *held == 0.0);
    watcher.subscribe("kept/#", 1);
    assert_eq!(watcher.expect_message().payload, b"gone");
    back.disconnect();
}

/// The node restarts with its sessions and their Wills. One Will was published while the node was down; the
/// other becomes due after the restart.
#[test]
fn a_will_is_published_once_and_in_time_when_its_node_is_back() {
    let mut flock = Flock::start(3);
    let mut watcher = watcher(&flock.nodes[1]);
    let _clients = [mortal("early").will_delay(1), mortal("late").will_delay(8)]
        .map(|options| at(&flock.nodes[0], &options));
    wait_until("two nodes hold each Will", PATIENCE, || held(&flock, &[1, 2]), |held| *held == 4.0);
    let killed_at = Instant::now();
    flock.nodes[0].kill();
    assert_eq!(watcher.expect_message().topic, "will/early");
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    let back_at = Instant::now();
    assert_eq!(watcher.expect_message().topic, "will/late");
    assert!(Duration::from_secs(7) < killed_at.elapsed());
    // The node itself would publish them ten seconds after its start.
    let left = Duration::from_secs(13).saturating_sub(back_at.elapsed());
    assert_eq!(wills(&mut watcher, left), Vec::<String>::new());
}

/// The client reconnects to the restarted node before the node has told its peers about its clients.
#[test]
fn a_will_is_void_when_its_client_is_back_as_soon_as_the_node() {
    let mut flock = Flock::start(3);
    let mut watcher = watcher(&flock.nodes[1]);
    let options: Vec<Options> = (0..5).map(|n| mortal(&format!("hasty{n}")).will_delay(4)).collect();
    let clients: Vec<Client> = options.iter().map(|options| at(&flock.nodes[0], options)).collect();
    wait_until("two nodes hold each Will", PATIENCE, || held(&flock, &[1, 2]), |held| *held == 10.0);
    flock.nodes[0].kill();
    drop(clients);
    flock.nodes[0].restart();
    let mqtt = flock.nodes[0].mqtt();
    let _back: Vec<Client> = options
        .into_iter()
        .map(|options| {
            let options = Options { will: None, ..options };
            wait_for("it is let in", PATIENCE, || Client::try_connect(mqtt, &options).ok())
        })
        .collect();
    assert_eq!(wills(&mut watcher, Duration::from_secs(6)), Vec::<String>::new());
}

/// All nodes are killed. Devices with clean sessions had published "online"; the Wills of those that do not
/// reconnect must be published.
#[test]
fn wills_of_clean_sessions_outlive_a_flock_that_is_killed_as_a_whole() {
    let soon = "[sessions]\nwill_after_restart = \"1s\"\n";
    let mut flock = Flock::start_with(3, |_, spec| spec.auth_lines = soon.to_owned());
    let device = |name: &str| {
        Options::new(Version::V311, name).retained_will(&format!("status/{name}"), b"offline", 1)
    };
    let connect = |node: &Node, name: &str| {
        let mut client = at(node, &device(name));
        client.retain(&format!("status/{name}"), b"online");
        client
    };
    let names = ["back", "gone", "polite"];
    let [back, gone, polite] = names.map(|name| connect(&flock.nodes[0], name));
    polite.disconnect();
    let connections = || flock.nodes[0].metric("flockmq_connections");
    wait_until("it has gone", PATIENCE, connections, |connections| *connections == 2.0);
    // This client's CONNACK implies that all earlier changes are on disk.
    drop(connect(&flock.nodes[0], "late"));
    flock.nodes.iter_mut().for_each(Node::kill);
    drop((back, gone));
    flock.nodes.iter_mut().for_each(Node::restart);
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    let _back = connect(&flock.nodes[1], "back");
    let mut watcher = at(&flock.nodes[2], &Options::new(Version::V5, "watcher"));
    watcher.subscribe("status/#", 1);
    let mut news = Vec::new();
    while let Some(Message { topic, payload, .. }) = watcher.message(Duration::from_secs(8)) {
        news.push(format!("{topic} {}", String::from_utf8_lossy(&payload)));
    }
    let of = |name: &str| -> Vec<&str> {
        let name = format!("status/{name} ");
        news.iter().filter_map(|line| line.strip_prefix(name.as_str())).collect()
    };
    assert_eq!(of("gone"), ["online", "offline"], "{news:?}");
    assert_eq!((of("back"), of("polite")), (vec!["online"], vec!["online"]), "{news:?}");
}

/// The client stayed connected; its node was only unreachable.
#[test]
pub(crate) fn a_will_published_during_a_partition_is_not_published_again_after_it() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let mut watcher = watcher(&flock.nodes[0]);
    let mut client = at(&flock.nodes[2], &mortal("torn"));
    wait_until("its Will is held", PATIENCE, || held(&flock, &[0, 1]), |held| *held == 2.0);
    network.cut(Traffic::All, &[0, 1], &[2]);
    assert_eq!(watcher.expect_message().topic, "will/torn");
    client.ping();
    network.heal();
    flock.wait_converged(3);
    assert!(client.wait_closed(PATIENCE), "a connection does not outlive its Will");
    wait_until("nobody holds it", PATIENCE, || held(&flock, &[0, 1]), |held| *held == 0.0);
    client.die();
    flock.nodes[2].kill();
    assert_eq!(wills(&mut watcher, Duration::from_secs(5)), Vec::<String>::new());
}

/// The Will has reached one node when its owner dies. The other node's subscribers need a second publication.
#[test]
fn a_will_that_its_owner_has_sent_to_only_one_node_arrives_once_on_both() {
    let Some(network) = Network::new(3) else { return };
    let mut flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let mut unreached = watcher(&flock.nodes[0]);
    let mut reached = at(&flock.nodes[1], &Options::new(Version::V5, "other watcher"));
    reached.subscribe("will/#", 1);
    let client = at(&flock.nodes[2], &mortal("torn"));
    wait_until("its Will is held", PATIENCE, || held(&flock, &[0, 1]), |held| *held == 2.0);
    network.cut(Traffic::Tcp, &[0], &[2]);
    client.die();
    assert_eq!(reached.expect_message().topic, "will/torn");
    flock.nodes[2].kill();

    assert_eq!(unreached.expect_message().topic, "will/torn");
    let repetitions = || flock.nodes[1].metric("flockmq_wills_deduplicated_total");
    wait_until("the second one is recognised", PATIENCE, repetitions, |repetitions| *repetitions == 1.0);
    for watcher in [&mut reached, &mut unreached] {
        assert_eq!(wills(watcher, Duration::from_secs(1)), Vec::<String>::new());
    }
}

/// The client's new node is a holder that has missed the revocation, and gets no response from the old node.
#[test]
fn a_cancelled_will_is_not_published_when_its_client_moves_across_a_stalled_link() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        spec.cluster_lines += "dead_after = \"60s\"\n";
        spec.auth_lines += "[sessions]\ncopies = 1\n";
    });
    let mut watcher = watcher(&flock.nodes[1]);
    let client = at(&flock.nodes[2], &mortal("mover"));
    wait_until("its Will is held", PATIENCE, || held(&flock, &[0, 1]), |held| *held == 2.0);
    network.cut(Traffic::All, &[0], &[2]);
    client.disconnect();
    wait_until("one holder has the revocation", PATIENCE, || held(&flock, &[1]), |held| *held == 0.0);

    let mut moved = at(&flock.nodes[0], &Options::new(Version::V5, "mover"));
    moved.publish("will/marker", b"back", 1);
    assert_eq!(watcher.expect_message().topic, "will/marker");
    assert_eq!(held(&flock, &[0]), 0.0);
}

/// While a link stalls, a retained Will is backdated. The peers once took it for a message that had been deleted since.
#[test]
fn a_retained_will_on_a_new_topic_survives_a_stalled_link() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let mut watcher = watcher(&flock.nodes[1]);
    let client =
        at(&flock.nodes[2], &Options::new(Version::V5, "pump").retained_will("will/pump", b"gone", 1));
    wait_until("its Will is held", PATIENCE, || held(&flock, &[0, 1]), |held| *held == 2.0);
    // The nodes compare their retained messages every two seconds.
    assert_eq!(wills(&mut watcher, Duration::from_secs(5)), Vec::<String>::new());
    network.cut(Traffic::All, &[0], &[2]);
    assert_eq!(wills(&mut watcher, Duration::from_millis(1_200)), Vec::<String>::new());
    client.die();
    assert_eq!(watcher.expect_message().payload, b"gone");
    network.heal();
    flock.wait_converged(3);

    for node in &flock.nodes {
        wait_until(
            "the Will is retained",
            PATIENCE,
            || node.metric("flockmq_retained"),
            |count| *count == 1.0,
        );
    }
    while let Some(message) = watcher.message(Duration::from_secs(1)) {
        assert_eq!(message.payload, b"gone", "nobody has deleted it");
    }
}

/// Each side publishes the Will, also into the sessions that have failed over to it from the other side.
#[test]
fn persistent_subscribers_on_both_sides_of_a_partition_get_a_will_once() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let mut watchers: Vec<Client> = (0..3)
        .map(|node| {
            let options = Options::new(Version::V5, &format!("watcher{node}")).persistent();
            let mut watcher = at(&flock.nodes[node], &options);
            watcher.subscribe("will/#", 1);
            watcher
        })
        .collect();
    let client = at(&flock.nodes[2], &Options::new(Version::V5, "torn").will("will/torn", b"gone", 1));
    wait_until("its Will is held", PATIENCE, || held(&flock, &[0, 1]), |held| *held == 2.0);
    network.cut(Traffic::All, &[0, 1], &[2]);
    client.die();
    for watcher in &mut watchers {
        assert_eq!(watcher.expect_message().topic, "will/torn");
    }
    let sessions = || flock.nodes.iter().map(|node| node.metric("flockmq_sessions")).sum::<f64>();
    wait_until("sessions fail over in both directions", PATIENCE, sessions, |sessions| 5.0 <= *sessions);
    network.heal();
    flock.wait_converged(3);
    wait_until("they go back", PATIENCE, sessions, |sessions| *sessions == 3.0);

    for watcher in &mut watchers {
        assert_eq!(wills(watcher, Duration::from_secs(1)), Vec::<String>::new());
    }
}

/// The client's old node cannot know of its return, and publishes the Will into its spools.
#[test]
fn a_will_that_its_client_has_cancelled_on_the_larger_side_does_not_arrive_after_the_heal() {
    let Some(network) = Network::new(4) else { return };
    let flock = Flock::start_with(4, |node, spec| network.place(node, spec));
    let mut watchers: Vec<Client> = (0..4)
        .map(|node| {
            let options = Options::new(Version::V5, &format!("watcher{node}")).persistent();
            let mut watcher = at(&flock.nodes[node], &options);
            watcher.subscribe("will/#", 1);
            watcher
        })
        .collect();
    let options = mortal("back").will_delay(4);
    let client = at(&flock.nodes[3], &options);
    wait_until("its Will is held", PATIENCE, || held(&flock, &[0, 1, 2]), |held| *held == 2.0);
    network.cut(Traffic::All, &[0, 1, 2], &[3]);
    client.die();
    let options = Options { will: None, ..options };
    let _back =
        wait_for("it is let in", PATIENCE, || Client::try_connect(flock.nodes[0].mqtt(), &options).ok());
    assert_eq!(watchers[3].expect_message().topic, "will/back");
    wait_until("the holders cancel it", PATIENCE, || held(&flock, &[0, 1, 2]), |held| *held == 0.0);
    network.heal();
    flock.wait_converged(4);

    for watcher in &mut watchers[..3] {
        assert_eq!(wills(watcher, Duration::from_secs(2)), Vec::<String>::new());
    }
}

/// The old node has ended the session, so the new one has nobody to wait for.
#[test]
fn a_will_precedes_the_next_connection_of_its_client_although_their_nodes_have_no_link() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let mut unreached = at(&flock.nodes[0], &Options::new(Version::V5, "unreached").persistent());
    unreached.subscribe("will/#", 1);
    let mut reached = watcher(&flock.nodes[1]);
    let options = Options::new(Version::V5, "pump").will("will/pump", b"offline", 1);
    let client = at(&flock.nodes[2], &options);
    wait_until("its Will is held", PATIENCE, || held(&flock, &[0, 1]), |held| *held == 2.0);
    network.cut(Traffic::Tcp, &[0], &[2]);
    // A claim waits for a link that was lost less than `cluster.dead_after` ago.
    assert_eq!(wills(&mut reached, Duration::from_secs(6)), Vec::<String>::new());
    client.die();
    assert_eq!(reached.expect_message().payload, b"offline");
    let mut client = at(&flock.nodes[0], &options);
    client.publish("will/pump", b"online", 1);
    network.heal();
    flock.wait_converged(3);

    assert_eq!(unreached.expect_message().payload, b"offline");
    assert_eq!(unreached.expect_message().payload, b"online");
    assert_eq!(wills(&mut unreached, Duration::from_secs(1)), Vec::<String>::new());
}

/// No spool keeps a message at QoS 0, not even for a persistent session.
#[test]
fn a_persistent_subscriber_that_has_missed_a_will_at_qos_0_is_closed() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    let mut unreached = at(&flock.nodes[2], &Options::new(Version::V5, "unreached").persistent());
    unreached.subscribe("will/#", 1);
    let mut reached = watcher(&flock.nodes[1]);
    let client = at(&flock.nodes[0], &Options::new(Version::V5, "pump").will("will/pump", b"gone", 0));
    network.cut(Traffic::All, &[0, 1], &[2]);
    client.die();
    assert_eq!(reached.expect_message().topic, "will/pump");
    assert_eq!(wills(&mut reached, Duration::from_secs(5)), Vec::<String>::new());
    network.heal();

    assert!(unreached.wait_closed(PATIENCE));
}
