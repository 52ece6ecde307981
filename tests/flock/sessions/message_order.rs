//! Order of one client's messages across connections to different nodes, as seen by subscribers at all nodes.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::Duration;

use crate::operations::drain::{drain, flock_with};
use crate::support::PATIENCE;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::relay::Relay;

const NODES: usize = 3;

/// A subscriber at every node. With `persistent` sessions nodes keep messages for them.
fn watchers(flock: &Flock, filter: &str, persistent: bool) -> Vec<Client> {
    let connect = |node: &Node| {
        let options = Options::new(Version::V5, &format!("{} {persistent}", node.spec.name));
        let options = if persistent { options.persistent() } else { options };
        let mut watcher = Client::connect(node.mqtt(), &options);
        watcher.subscribe(filter, 1);
        watcher
    };
    flock.nodes.iter().map(connect).collect()
}

/// Asserts that every watcher receives the numbers `0..count` next, in order and once each.
#[track_caller]
fn check_numbers(watchers: &mut [Client], count: usize, what: &str) {
    for (number, watcher) in watchers.iter_mut().enumerate() {
        let next = || -> usize {
            let message = watcher.expect_message();
            String::from_utf8_lossy(&message.payload).parse().expect("a number")
        };
        let seen: Vec<usize> = std::iter::repeat_with(next).take(count).collect();
        let wrong = seen.iter().enumerate().find(|(place, number)| place != *number);
        assert_eq!(wrong, None, "{what}: watcher {number} got {seen:?}");
    }
}

/// A flock in which the links to the last node have different delays. Clients alternate between the other
/// nodes.
struct Lagging {
    flock: Flock,
    _relay: Relay,
}

impl Lagging {
    fn start(cluster_lines: &str) -> Self {
        const LAG: Duration = Duration::from_millis(10);
        let mut relay = None;
        let flock = Flock::start_with(NODES, |number, spec| {
            spec.cluster_lines.push_str(cluster_lines);
            if number == NODES - 1 {
                let target = SocketAddr::from((Ipv4Addr::LOCALHOST, spec.mesh_port));
                let relay = relay.insert(Relay::start_lagging(free_port(), target, LAG));
                spec.advertise = Some(relay.address.to_string());
            }
        });
        Self { flock, _relay: relay.expect("the last node has one") }
    }

    fn at(&self, hop: usize) -> SocketAddr {
        self.flock.nodes[hop % (NODES - 1)].mqtt()
    }
}

/// Clients of all versions, with clean and persistent sessions.
fn kinds() -> impl Iterator<Item = Options> {
    Version::ALL.into_iter().flat_map(|version| {
        let clean = Options::new(version, &format!("{} clean", version.name()));
        let persistent = Options::new(version, &format!("{} persistent", version.name())).persistent();
        [clean, persistent]
    })
}

/// A device with a status topic silently loses its connection and reconnects at another node before the old
/// node notices.
#[test]
fn takeover_orders_the_old_will_before_publishes_at_the_new_node() {
    const HOPS: usize = 4;
    let lagging = Lagging::start("");
    let mut watchers = [false, true].map(|it| watchers(&lagging.flock, "status/#", it));
    for options in kinds() {
        let topic = format!("status/{}", options.client_id);
        let mut before = None;
        for hop in 0..HOPS {
            let options = options.clone().retained_will(&topic, (2 * hop + 1).to_string().as_bytes(), 1);
            let mut device = Client::connect(lagging.at(hop), &options);
            device.retain(&topic, (2 * hop).to_string().as_bytes());
            before = Some(device);
        }
        before.into_iter().for_each(Client::disconnect);
        watchers.iter_mut().for_each(|them| check_numbers(them, 2 * HOPS - 1, &topic));
        for (number, node) in lagging.flock.nodes.iter().enumerate() {
            let mut reader = Client::connect(node.mqtt(), &Options::new(Version::V5, "reader"));
            reader.subscribe(&topic, 1);
            let last = (2 * HOPS - 2).to_string();
            assert_eq!(reader.expect_message().payload, last.as_bytes(), "{topic} at node{}", number + 1);
        }
    }
}

/// [MQTT5-4.6.0-6] speaks of one connection; a publisher that waits for each PUBACK relies on more.
#[test]
fn messages_of_a_publisher_come_in_order_when_it_changes_nodes_after_each_acknowledgement() {
    const MESSAGES: usize = 4;
    // As in a large flock: the last node is asked only if the session registry lists the client there.
    let lagging = Lagging::start("directory_min_nodes = 3\n");
    // Use clean sessions: PUBACK waits only for nodes that must persist the message.
    let mut watchers = watchers(&lagging.flock, "count/#", false);
    for options in kinds() {
        let topic = format!("count/{}", options.client_id);
        for number in 0..MESSAGES {
            let mut publisher = Client::connect(lagging.at(number), &options);
            publisher.publish(&topic, number.to_string().as_bytes(), 1);
            if number.is_multiple_of(2) {
                publisher.disconnect();
            } else {
                publisher.die();
            }
        }
        check_numbers(&mut watchers, MESSAGES, &topic);
    }
}

/// A node that stops publishes the Wills of its clients, which go on elsewhere at once.
#[test]
fn shutdown_orders_the_will_before_publishes_at_the_new_node() {
    let mut lagging = Lagging::start("");
    let mut watchers = watchers(&lagging.flock, "status", false);
    let options = Options::new(Version::V5, "device").retained_will("status", b"1", 1);
    let mut device = Client::connect(lagging.at(0), &options);
    device.retain("status", b"0");
    lagging.flock.nodes[0].terminate();
    assert!(device.wait_closed(PATIENCE));
    Client::connect(lagging.at(1), &options).retain("status", b"2");
    check_numbers(&mut watchers[1..], 3, "status");
    assert!(lagging.flock.nodes[0].wait_exit().success());
}

/// Each device publishes its online status, is disconnected by the drain, and publishes again at another
/// node. No watcher may receive the Will last.
#[test]
fn drain_orders_wills_before_publishes_at_the_new_node() {
    const DEVICES: usize = 200;
    let flock = flock_with(NODES, "");
    let mut watchers = watchers(&flock, "device/#", false);
    let options = |number: usize| {
        let options = Options::new(Version::ALL[number % 3], &format!("device {number}"));
        let options = if number.is_multiple_of(2) { options } else { options.persistent() };
        options.retained_will(&format!("device/{number}"), b"1", 1)
    };
    let connect = |number: usize, node: usize, says: &[u8]| {
        let mut device = Client::connect(flock.nodes[node].mqtt(), &options(number));
        device.retain(&format!("device/{number}"), says);
        device
    };
    let devices: Vec<Client> = (0..DEVICES).map(|number| connect(number, 0, b"0")).collect();
    let connect = &connect;
    let devices: Vec<Client> = thread::scope(|scope| {
        let coming_back: Vec<_> = devices
            .into_iter()
            .enumerate()
            .map(|(number, mut device)| {
                scope.spawn(move || {
                    assert!(device.wait_closed(PATIENCE), "device {number} is sent away");
                    drop(device);
                    connect(number, 1 + number % 2, b"2")
                })
            })
            .collect();
        let output = drain(&flock.nodes[0], "30");
        assert!(output.status.success(), "{output:?}");
        coming_back.into_iter().map(|it| it.join().expect("it comes back")).collect()
    });
    // Skip the watcher at the drained node, which was disconnected.
    for watcher in &mut watchers[1..] {
        let mut last = vec![None; DEVICES];
        for _ in 0..3 * DEVICES {
            let message = watcher.expect_message();
            let number: usize = message.topic["device/".len()..].parse().expect("a number");
            let before = last[number].replace(message.payload.clone());
            assert!(before < Some(message.payload.clone()), "device {number}: {before:?} before {message:?}");
        }
    }
    drop(devices);
}
