//! Listeners that a reload adds, changes and removes.

use std::net::{SocketAddr, TcpListener, TcpStream};

use super::{assert_has, refusal, write};
use crate::bridges::workers::{alone, client, reconfigure};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_for};

#[test]
fn a_reload_adds_moves_and_removes_a_listener_and_leaves_the_others_alone() {
    let flock = alone("");
    let node = &flock.nodes[0];
    let mut bystander = client(node, "bystander");
    bystander.subscribe("#", 1);
    let [first, second] = [free_port(), free_port()].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let listener = |at, lines| format!("[[listener]]\nname = 'site'\nbind = '{at}'\n{lines}");
    let mut visit = |at, topic: &str| {
        let mut visitor = Client::connect(at, &Options::new(Version::V5, "visitor"));
        visitor.publish("t", b"hello", 1);
        assert_eq!(bystander.expect_message().topic, topic);
        visitor
    };
    reconfigure(&flock, 0, &listener(first, ""));
    let mut visitor = visit(first, "t");
    reconfigure(&flock, 0, &listener(first, "max_connections = 5"));
    visitor.ping();
    assert_eq!(node.metric_of("flockmq_listener_connections", "listener=\"site\""), 1.0);
    reconfigure(&flock, 0, &listener(first, "mountpoint = 'site/'"));
    assert!(visitor.wait_closed(PATIENCE), "its topics would mean others now");
    visit(first, "site/t");

    let (taken, text) =
        (TcpListener::bind(second).unwrap(), std::fs::read_to_string(node.config_path()).unwrap());
    write(&flock, "node1.toml", &text.replace(&first.to_string(), &second.to_string()));
    assert_has(&refusal(node, &["reload"]), &[&second.to_string()]);
    visit(first, "site/t");
    crate::support::close_listener(taken);
    reconfigure(&flock, 0, &listener(second, ""));
    let mut visitor = visit(second, "t");
    reconfigure(&flock, 0, "");
    assert!(visitor.wait_closed(PATIENCE));
    for address in [first, second] {
        wait_for("the port is closed", PATIENCE, || TcpStream::connect(address).err());
    }
    bystander.ping();
}
