//! Rebalancing without a load balancer, and the spread of workers. `tests/system/operations.py` has HAProxy.

use super::{assert_has, refusal};
use crate::bridges::workers::{client, command, json};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, http, wait_for, wait_until};

fn options(number: usize) -> Options {
    Options::new(Version::V5, &format!("device{number}"))
}

#[test]
fn offline_sessions_are_evened_out_with_their_messages() {
    let flock = Flock::start(3);
    let first = &flock.nodes[0];
    for number in 0..30 {
        let mut device = Client::connect(first.mqtt(), &options(number).persistent());
        device.subscribe("t", 1);
        device.disconnect();
    }
    client(first, "publisher").publish("t", b"kept", 1);
    let plan = || command(first, &["cluster", "rebalance", "--dry-run"]);
    wait_until("the sessions count as offline", PATIENCE, plan, |it| {
        it.contains("20 offline sessions would move")
    });
    command(&flock.nodes[1], &["cluster", "rebalance"]);
    assert_eq!(flock.nodes.iter().map(|it| it.metric("flockmq_sessions")).collect::<Vec<_>>(), [10.0; 3]);
    for number in 0..30 {
        let mut device = Client::connect(flock.nodes[2].mqtt(), &options(number).persistent());
        assert_eq!(device.expect_message().payload, b"kept");
    }
}

#[test]
fn a_rebalance_spares_wills_and_stops_when_clients_keep_returning() {
    let flock = Flock::start(2);
    let node = &flock.nodes[0];
    let connect = |number| {
        let options = match number {
            0..60 => options(number).will("gone", b"", 0),
            60..80 => options(number),
            _ => options(number).persistent(),
        };
        Client::connect(node.mqtt(), &options)
    };
    let mut clients: Vec<Client> = (0..100).map(connect).collect();
    let plan = command(node, &["cluster", "rebalance", "--dry-run"]);
    assert_has(&plan, &["50 clients would be disconnected: 10 have a Will, and 30 a clean session"]);
    assert_eq!(http::get(node.http(), "/health/ready").unwrap().status, 200);
    let (mut moved, error) = std::thread::scope(|scope| {
        let (run, mut moved) = (scope.spawn(|| refusal(node, &["cluster", "rebalance"])), Vec::new());
        while !run.is_finished() {
            for (number, client) in clients.iter_mut().enumerate() {
                if client.wait_closed(std::time::Duration::from_millis(1)) {
                    assert_eq!(client.disconnect_reason, Some(0x9C));
                    *client = connect(number);
                    moved.push(number);
                }
            }
        }
        (moved, run.join().unwrap())
    });
    assert_has(&error, &["clients keep returning to node1"]);
    moved.sort_unstable();
    assert_eq!(moved, Vec::from_iter(80..100));
}

fn places(node: &Node, bridge: &str) -> Vec<String> {
    let workers = json(node, &format!("/api/v1/bridges/{bridge}"))["bridges"][0]["workers"].take();
    let workers = workers.as_array().into_iter().flatten();
    let mut places: Vec<String> = workers.map(|it| it["node"].as_str().unwrap().to_owned()).collect();
    places.sort_unstable();
    places
}

#[test]
fn workers_spread_to_a_new_node_unless_they_write_a_file_or_were_placed_by_hand() {
    let (mut flock, service) = (Flock::empty(), Service::start(|_| Reply::status(200)));
    let file = format!("file://{}/journal", flock.directory().display());
    let hook =
        |name, url: &str| format!("[[webhook]]\nname = '{name}'\nurl = '{url}'\nsource = 't'\nworkers = 2\n");
    let url = format!("http://{}/", service.address);
    let lines = [hook("journal", &file), hook("pinned", &url), hook("free", &url)].concat();
    let first = Spec { auth_lines: lines.clone(), ..Spec::new("node1") };
    let seeds = vec![first.mesh_address()];
    flock.spawn(Spec { seeds: seeds.clone(), ..first });
    flock.nodes[0].wait_ready();
    command(&flock.nodes[0], &["bridges", "move", "pinned", "node1"]);
    flock.spawn(Spec { auth_lines: lines, seeds, ..Spec::new("node2") });
    let node = &flock.nodes[0];
    let wait = |bridge, on_second| {
        let is_spread =
            |it: &Vec<String>| it.len() == 2 && on_second <= it.iter().filter(|it| *it == "node2").count();
        wait_until("the workers spread", PATIENCE, || places(node, bridge), is_spread)
    };
    wait("free", 1);
    assert_eq!([places(node, "journal"), places(node, "pinned")], [["node1", "node1"]; 2]);
    command(node, &["bridges", "unpin", "pinned"]);
    wait("pinned", 1);
    client(node, "publisher").publish("t", b"after the moves", 1);
    let mut arrived = 0;
    wait_for("both webhooks get it", PATIENCE, || {
        arrived += service.take_requests().iter().filter(|it| it.method == "POST").count();
        (2 <= arrived).then_some(())
    });
    assert_eq!(places(node, "journal"), ["node1", "node1"]);
}
