//! A real mosquitto as a bridge to a node.

use std::net::{SocketAddr, TcpStream};

use crate::fixtures::process::Process;
use crate::fixtures::terminal::Terminal;
use crate::monitoring::refusal_logs::start;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_for, wait_until};

/// Starts mosquitto with these lines in its configuration, and returns its address.
pub(crate) fn start_mosquitto(terminal: &Terminal, lines: &str) -> (Process, SocketAddr) {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    // Started by root, mosquitto would become a user who may not read the test's files.
    terminal.save("mosquitto.conf", &format!("user root\nlistener {} 127.0.0.1\n{lines}\n", address.port()));
    let process = terminal.start("mosquitto -c mosquitto.conf", "mosquitto.log");
    wait_for("mosquitto listens; scripts/setup-tests installs it", PATIENCE, || {
        TcpStream::connect(address).ok()
    });
    (process, address)
}

#[test]
fn a_bridge_with_try_private_gets_no_local_and_retain_as_published() {
    for version in ["mqttv31", "mqttv311"] {
        let (flock, terminal) = (start(""), Terminal::new());
        let node = &flock.nodes[0];
        let lines = format!(
            "allow_anonymous true\nconnection flock\naddress {}\nremote_clientid bridge\n\
             bridge_protocol_version {version}\ntopic both/# both 1",
            node.mqtt()
        );
        let (_mosquitto, edge) = start_mosquitto(&terminal, &lines);
        let subscriptions = || terminal.run(&format!("flockmq subscriptions --node {}", node.http()));
        wait_until("the bridge subscribes", PATIENCE, subscriptions, |list| list.contains("both/#"));
        assert!(!node.log().contains(": client refused"), "{}", node.log());

        let [mut at_node, mut at_edge] =
            [node.mqtt(), edge].map(|at| Client::connect(at, &Options::new(Version::V311, "lamp")));
        at_node.subscribe("both/up", 1);
        at_edge.subscribe("both/#", 1);
        at_edge.publish("both/up", b"1", 1);
        assert_eq!(at_node.expect_message().topic, "both/up");
        at_node.retain("both/down", b"2");
        assert_eq!(at_edge.messages_before("both/down").len(), 1, "{version}: the node sends no echo");
        at_edge.subscribe("both/down", 1);
        assert!(at_edge.expect_message().retain, "{version}");
    }
}
