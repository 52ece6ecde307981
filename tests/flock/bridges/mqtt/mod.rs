//! Bridges of the type `mqtt`: to a real mosquitto, to other nodes, and to a scripted broker that misbehaves.

mod clusters;
mod imported;
mod retained;
mod scripted;
mod self_signed;
mod set_ups;
mod to_mosquitto;
mod websocket;

use std::net::{SocketAddr, TcpStream};

use crate::fixtures::process::Process;
use crate::fixtures::terminal::Terminal;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_for, wait_until};

const UP_AND_DOWN: &str =
    "[[bridge.out]]\nsource = 'up/#'\nqos = 2\n[[bridge.in]]\nsource = 'down/#'\nqos = 2\n";

/// A mosquitto that keeps its sessions through a restart.
struct Hub {
    process: Option<Process>,
    terminal: Terminal,
    at: SocketAddr,
}

impl Hub {
    /// Configures it without starting it. `lines` begin below its first listener, which is open to all.
    fn new(lines: &str) -> Self {
        let (terminal, at) = (Terminal::new(), unused_address());
        let general = "user root\nper_listener_settings true\npersistence true\nset_tcp_nodelay true";
        let listener = format!("listener {} 127.0.0.1\nallow_anonymous true", at.port());
        terminal.save("mosquitto.conf", &format!("{general}\n{listener}\n{lines}\n"));
        Self { process: None, terminal, at }
    }

    fn running(lines: &str) -> Self {
        let mut hub = Self::new(lines);
        hub.start();
        hub
    }

    fn start(&mut self) {
        self.process = Some(self.terminal.start("mosquitto -v -c mosquitto.conf", "mosquitto.log"));
        wait_for("mosquitto listens", PATIENCE, || TcpStream::connect(self.at).ok());
        client(self.at, "first").disconnect();
    }

    fn signal(&self, name: &str) {
        self.terminal.run(&format!("kill -{name} {}", self.process.as_ref().unwrap().0.id()));
    }

    fn stop(&mut self) {
        self.signal("TERM");
        self.process.take().unwrap().0.wait().unwrap();
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.terminal.path("mosquitto.log")).unwrap()
    }

    /// Runs `mosquitto_sub`, and returns its lines.
    #[track_caller]
    fn sub(&self, arguments: &str) -> Vec<String> {
        let command = format!("mosquitto_sub -h 127.0.0.1 -p {} -W 30 {arguments}", self.at.port());
        self.terminal.run(&command).lines().map(str::to_owned).collect()
    }

    /// Begins the session from which [`Hub::read`] reads.
    fn watch(&self, filter: &str) {
        self.sub(&format!("-c -i reader -q 1 -t '{filter}' -E"));
    }

    #[track_caller]
    fn read(&self, count: u32, format: &str) -> Vec<String> {
        self.sub(&format!("-c -i reader -V 5 -t none -C {count} -F '{format}'"))
    }
}

fn unused_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

/// The bridge `hub` with short pauses. `lines` has further keys, and the rules.
fn bridge(to: SocketAddr, lines: &str) -> String {
    let defaults =
        [("servers", &*format!("['mqtt://{to}']")), ("max_retry_delay", "'100ms'"), ("start_delay", "'0s'")]
            .map(
                |(key, value)| if lines.contains(key) { String::new() } else { format!("{key} = {value}\n") },
            );
    format!("[[bridge]]\nname = 'hub'\ntype = 'mqtt'\nclient_id = 'site'\n{}{lines}\n", defaults.concat())
}

/// Starts a node without peers.
fn site(sections: String) -> Flock {
    Flock::start_standalone("site", |spec| spec.auth_lines = sections)
}

fn restart(node: &mut Node) {
    node.kill();
    node.restart();
    node.wait_ready();
}

/// Connects to a persistent session.
fn client(at: SocketAddr, name: &str) -> Client {
    Client::connect(at, &Options::new(Version::V5, name).persistent())
}

fn subscriber(at: SocketAddr, filter: &str) -> Client {
    let mut subscriber = client(at, "subscriber");
    subscriber.subscribe(filter, 2);
    subscriber
}

#[track_caller]
fn payloads(subscriber: &mut Client, count: u32) -> Vec<String> {
    (0..count).map(|_| String::from_utf8(subscriber.expect_message().payload).unwrap()).collect()
}

fn numbers(count: u32) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

/// Waits until the listing of bridges has this text.
#[track_caller]
fn wait_listed(node: &Node, part: &str) {
    let listing = || http::get(node.http(), "/api/v1/bridges").unwrap().body;
    wait_until(part, PATIENCE, listing, |it| it.contains(part));
}

#[track_caller]
fn wait_connected(node: &Node) {
    wait_listed(node, r#""state":"connected""#);
}

#[track_caller]
fn wait_drained(node: &Node) {
    wait_listed(node, r#""queued":0"#);
}

#[track_caller]
fn wait_count(node: &Node, counter: &str, least: u32) {
    let name = format!("flockmq_bridge_{counter}_total");
    wait_until(&name, PATIENCE, || node.metric(&name), |it| f64::from(least) <= *it);
}

/// The `flockmq-error` of the next dead letter.
#[track_caller]
fn rejection(subscriber: &mut Client) -> String {
    let properties = subscriber.expect_message().properties.user;
    properties.into_iter().find(|(name, _)| name == "flockmq-error").expect("a dead letter").1
}
