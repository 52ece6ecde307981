//! Real clients over TLS and WebSocket: paho-mqtt, mqtt.js, and mqtt.js in a browser.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::clients::flows;
use crate::clients::library::Clients;
use crate::support::PATIENCE;
use crate::support::clients::installed;
use crate::support::driver::Driver;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::ports::free_port;

type Flow = fn(&mut Clients<'_>);

/// Starts a node with one more listener of this type, and with its certificates in the directory.
fn start(kind: &str, directory: &TempDir) -> (Node, SocketAddr) {
    let certs = directory.path().display().to_string();
    assert!(flockmq(&["cert", "demo", &certs]).status.success());
    let at = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut auth_lines = format!("[[listener]]\ntype = \"{kind}\"\nbind = \"{at}\"\n");
    if kind != "ws" {
        auth_lines +=
            &format!("[listener.tls]\ncert = \"{certs}/server.crt\"\nkey = \"{certs}/server.key\"\n");
    }
    let mut node = Node::spawn(Spec { auth_lines, ..Spec::standalone("alone") }, directory.path());
    node.wait_ready();
    (node, at)
}

fn check(mut driver: Driver) {
    let flows: [(Version, Flow); 3] = [
        (Version::V311, flows::every_qos_passes_in_both_directions),
        (Version::V5, flows::half_a_mebibyte_passes_unaltered),
        (Version::V5, flows::a_will_is_published_when_the_connection_breaks),
    ];
    for kind in ["tls", "ws", "wss"] {
        for (version, flow) in flows {
            let directory = tempfile::tempdir().expect("a directory");
            let (_node, at) = start(kind, &directory);
            driver.use_transport(kind, &directory.path().join("ca.crt"));
            flow(&mut Clients::new(&mut driver, version, at));
        }
    }
}

#[test]
fn paho_works_over_tls_and_websocket() {
    check(Driver::paho());
}

#[test]
fn mqttjs_works_over_tls_and_websocket() {
    check(Driver::mqttjs());
}

/// A browser with all its processes, which end on drop.
struct Browser(std::process::Child);

impl Drop for Browser {
    fn drop(&mut self) {
        _ = rustix::process::kill_process_group(
            rustix::process::Pid::from_child(&self.0),
            rustix::process::Signal::KILL,
        );
        _ = self.0.wait();
    }
}

#[test]
fn mqttjs_in_a_browser_works_over_websocket() {
    let directory = tempfile::tempdir().expect("a directory");
    let (node, at) = start("ws", &directory);
    let mut device = Client::connect(node.mqtt(), &Options::new(Version::V5, "device"));
    device.subscribe("answer", 1);
    device.retain("question", &vec![b'x'; 200_000]);
    let library = installed("node/node_modules/mqtt/dist/mqtt.min.js");
    let page = format!(
        "<script src='file://{}'></script><script>
           const client = mqtt.connect('ws://{at}/mqtt', {{ protocolVersion: 5 }})
           client.on('connect', () => client.subscribe('question', {{ qos: 1 }}))
           client.on('message', (_, payload) => client.publish('answer', `${{payload}}!`, {{ qos: 1 }}))
         </script>",
        library.display()
    );
    fs::write(directory.path().join("page.html"), page).expect("a writable directory");
    let mut command = Command::new("chromium");
    command.args([
        "--headless",
        "--disable-gpu",
        "--no-first-run",
        "--remote-debugging-port=0",
        "--no-proxy-server",
    ]);
    // The browser asks no server of its own.
    command.args([
        "--disable-background-networking",
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    ]);
    if rustix::process::geteuid().is_root() {
        command.arg("--no-sandbox");
    }
    command.arg(format!("--user-data-dir={}/profile", directory.path().display()));
    command.arg(format!("file://{}/page.html", directory.path().display()));
    let browser = command.process_group(0).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let _browser =
        Browser(browser.unwrap_or_else(|error| panic!("chromium: {error}; run scripts/setup-tests")));
    let answer = device.message(4 * PATIENCE).expect("the page answers");
    assert!(answer.payload == [&vec![b'x'; 200_000][..], b"!"].concat());
}
