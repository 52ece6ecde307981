//! Draining a node: its clients move to other nodes, and none of its state is lost.

use std::process::Output;

use crate::failover::standbys::{destroy, sleeper};
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::wire::{self, Fields};
use crate::support::{PATIENCE, http, wait_until};

const USE_ANOTHER_SERVER: u8 = 0x9C;
const SERVER_REFERENCE: u8 = 0x1C;

/// Starts a flock in which each node advertises its MQTT address as Server Reference.
pub(crate) fn flock_with(count: usize, lines: &str) -> Flock {
    Flock::start_with(count, |_, spec: &mut Spec| {
        let at = format!("{}:{}", spec.host, spec.mqtt_port);
        spec.cluster_lines = format!("server_reference = \"{at}\"\n{lines}");
    })
}

pub(crate) fn drain(node: &Node, timeout: &str) -> Output {
    flockmq(&["cluster", "drain", "--node", &node.http().to_string(), "--timeout", timeout])
}

fn at(node: &Node, options: &Options) -> Client {
    Client::connect(node.mqtt(), options)
}

/// Reads a DISCONNECT and returns its reason code and Server Reference.
#[track_caller]
fn sent_away(client: &mut Client) -> (u8, String) {
    let packet = client.next_packet(PATIENCE).expect("DISCONNECT");
    assert_eq!(packet.kind(), wire::DISCONNECT, "{packet:?}");
    let mut fields = Fields(&packet.body);
    let reason = fields.byte();
    fields.variable_length();
    assert_eq!(fields.byte(), SERVER_REFERENCE, "{packet:?}");
    (reason, fields.string())
}

/// When the command returns, the node has left and its state is on other nodes: connected and offline
/// sessions of all versions, queues, retained and delayed messages.
#[test]
fn drain_moves_all_state_to_peers_and_stops_the_node() {
    const MESSAGES: u8 = 20;
    let mut flock = flock_with(3, "");
    let mut absent = Vec::new();
    for version in Version::ALL {
        let options = Options::new(version, &format!("absent {}", version.name())).persistent();
        let mut client = at(&flock.nodes[0], &options);
        client.subscribe("post/#", 2);
        client.disconnect();
        absent.push(options);
    }
    let mut publisher = at(&flock.nodes[0], &Options::new(Version::V5, "publisher"));
    for n in 0..MESSAGES {
        publisher.publish("post/letter", &[n], 1 + n % 2);
    }
    publisher.retain("kept", b"kept");
    publisher.publish("$delayed/8/later", b"later", 1);
    let here = Options::new(Version::V5, "here").persistent();
    let mut here_client = at(&flock.nodes[0], &here);
    here_client.subscribe("later", 1);
    let old = Options::new(Version::V311, "old").persistent();
    let mut old_client = at(&flock.nodes[0], &old);

    let output = drain(&flock.nodes[0], "30");
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("is drained and has left"), "{output:?}");
    let (reason, reference) = sent_away(&mut here_client);
    assert_eq!(reason, USE_ANOTHER_SERVER);
    let others = [1, 2].map(|n| flock.nodes[n].mqtt().to_string());
    assert!(others.contains(&reference), "{reference} is none of {others:?}");
    assert!(old_client.wait_closed(PATIENCE) && old_client.disconnect_reason.is_none());
    assert!(flock.nodes[0].wait_exit().success());

    flock.wait_state(1, "node1", &["left"]);
    let mut client = at(&flock.nodes[1], &here);
    assert!(client.session_present);
    assert_eq!(client.expect_message().payload, b"later");
    assert!(at(&flock.nodes[2], &old).session_present);
    for options in &absent {
        let mut client = at(&flock.nodes[2], options);
        assert_eq!(client.session_present, options.version != Version::V31, "{options:?}");
        let payloads: Vec<u8> = (0..MESSAGES).map(|_| client.expect_message().payload[0]).collect();
        assert_eq!(payloads, (0..MESSAGES).collect::<Vec<_>>(), "{options:?}");
        client.disconnect();
    }
    let mut reader = at(&flock.nodes[1], &Options::new(Version::V5, "reader"));
    reader.subscribe("kept", 1);
    assert_eq!(reader.expect_message().payload, b"kept");
}

/// The peer hangs while it is given every second message, and is then lost with its disk.
#[test]
fn delayed_messages_survive_the_loss_of_the_peer_that_a_drain_gives_them_to() {
    const MESSAGES: u8 = 10;
    let mut flock = flock_with(3, "drain_timeout = \"5m\"\n");
    wait_copies(&flock, 0..3, 2);
    let sleeper = sleeper(&flock, 1);
    flock.wait_route("post/#", &["node2"]);
    let mut publisher = at(&flock.nodes[0], &Options::new(Version::V5, "publisher"));
    (0..MESSAGES).for_each(|n| publisher.publish("$delayed/3/post/letter", &[n], 2));
    publisher.disconnect();
    flock.nodes[2].pause();
    flock.nodes[0].terminate();
    let has_given_all = || {
        let metrics = http::get(flock.nodes[0].http(), "/metrics").ok();
        metrics.is_none_or(|it| it.body.contains("\nflockmq_delayed 0\n"))
    };
    wait_until("the messages are handed over", PATIENCE, has_given_all, |is_done| *is_done);
    destroy(&mut flock, 2);
    assert!(flock.nodes[0].wait_exit().success());
    let mut subscriber = crate::failover::unreachable_sessions::admitted(&flock.nodes[1], &sleeper);
    let mut payloads: Vec<u8> = (0..MESSAGES).map(|_| subscriber.expect_message().payload[0]).collect();
    payloads.sort_unstable();
    assert_eq!(payloads, Vec::from_iter(0..MESSAGES));
    subscriber.publish("post/end", b"", 1);
    assert!(subscriber.messages_before("post/end").is_empty());
}

/// The offline sessions move first. The connected clients acknowledge nothing and are sent away one each second, so
/// the node dies with a part of its sessions.
#[test]
fn sessions_survive_the_loss_of_their_node_in_the_middle_of_its_drain() {
    const SESSIONS: usize = 60;
    const OFFLINE: usize = 20;
    const MESSAGES: u8 = 10;
    let mut flock = flock_with(3, "drain_timeout = \"10m\"\ndrain_rate = 1\n");
    wait_copies(&flock, 0..3, 2);
    let options = |n: usize| Options::new(Version::V5, &format!("device {n}")).persistent();
    let mut devices: Vec<Client> = (0..SESSIONS).map(|n| at(&flock.nodes[0], &options(n))).collect();
    devices.iter_mut().for_each(|device| device.subscribe("post/#", 1));
    devices.drain(..OFFLINE).for_each(Client::disconnect);
    let mut publisher = at(&flock.nodes[0], &Options::new(Version::V5, "publisher"));
    (0..MESSAGES).for_each(|n| publisher.publish("post/letter", &[n], 1));
    publisher.disconnect();

    flock.nodes[0].terminate();
    let remaining = || flock.nodes[0].metric("flockmq_sessions");
    wait_until("some sessions have moved", PATIENCE, remaining, |it| (1.0..SESSIONS as f64).contains(it));
    destroy(&mut flock, 0);

    let resumed: Vec<Client> = (0..SESSIONS)
        .map(|n| crate::failover::unreachable_sessions::admitted(&flock.nodes[1 + n % 2], &options(n)))
        .collect();
    at(&flock.nodes[1], &Options::new(Version::V5, "end")).publish("post/end", b"", 1);
    for (n, mut device) in resumed.into_iter().enumerate() {
        assert!(device.session_present, "device {n}");
        let payloads: Vec<u8> = device.messages_before("post/end").iter().map(|it| it.payload[0]).collect();
        assert_eq!(payloads, Vec::from_iter(0..MESSAGES), "device {n}");
    }
}

/// No peer can take the sessions, so the command fails and the node keeps running.
#[test]
fn the_last_node_is_not_drained() {
    let flock = flock_with(1, "");
    let mut client = at(&flock.nodes[0], &Options::new(Version::V5, "stays"));
    let output = drain(&flock.nodes[0], "1");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("no live peer"), "{output:?}");
    client.ping();
    assert_eq!(http::get(flock.nodes[0].http(), "/health/ready").map(|it| it.status).ok(), Some(200));
}

/// SIGTERM drains the node if `drain_timeout` is set. New connections are refused meanwhile.
#[test]
fn sigterm_drains_the_node_if_drain_timeout_is_set() {
    let mut flock = flock_with(2, "drain_timeout = \"30s\"\ndrain_rate = 1\n");
    let options = Options::new(Version::V5, "absent").persistent();
    at(&flock.nodes[0], &options).disconnect();
    let held = [1, 2].map(|n| at(&flock.nodes[0], &Options::new(Version::V5, &format!("held {n}"))));
    flock.nodes[0].terminate();
    let is_open = || Client::try_connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "late")).is_ok();
    wait_until("the port is closed", PATIENCE, is_open, |is_open| !is_open);
    let ready = http::get(flock.nodes[0].http(), "/health/ready").map(|it| it.status).ok();
    assert_eq!(ready, Some(503), "one client a second keeps it here");
    for mut client in held {
        assert_eq!(sent_away(&mut client).0, USE_ANOTHER_SERVER);
    }
    assert!(flock.nodes[0].wait_exit().success());
    assert!(at(&flock.nodes[1], &options).session_present);
}

/// The last node cannot hand its sessions to a peer when it stops, and reports that in its exit code.
#[test]
fn sigterm_drain_fails_if_no_peer_can_take_the_sessions() {
    // Longer than a test waits.
    let mut flock = flock_with(1, "drain_timeout = \"10m\"\n");
    at(&flock.nodes[0], &Options::new(Version::V5, "absent").persistent()).disconnect();
    flock.nodes[0].terminate();
    assert!(!flock.nodes[0].wait_exit().success(), "there is nobody to wait for");
}

/// The connected clients keep each node draining until it has heard of the other's drain.
#[test]
fn nodes_that_drain_together_succeed_only_if_their_disks_keep_the_sessions() {
    for in_memory in [false, true] {
        let mut flock = Flock::start_with(2, |_, spec| {
            spec.cluster_lines = "drain_timeout = \"10m\"\ndrain_rate = 1\n".to_owned();
            spec.in_memory = in_memory;
        });
        let options = |n: usize| Options::new(Version::V5, &format!("device {n}")).persistent();
        let _connected: Vec<Client> = (0..20).map(|n| at(&flock.nodes[n % 2], &options(n))).collect();
        flock.nodes.iter().for_each(Node::terminate);
        for node in &mut flock.nodes {
            assert_eq!(node.wait_exit().success(), !in_memory, "{}", node.log());
        }
        if !in_memory {
            flock.nodes.iter_mut().for_each(Node::restart);
            flock.nodes.iter_mut().for_each(Node::wait_ready);
            flock.wait_converged(2);
            assert!((0..20).all(|n| at(&flock.nodes[0], &options(n)).session_present));
        }
    }
}
