//! Nodes behind a load balancer: the PROXY protocol, and HAProxy with `config/haproxy.cfg` in front of three
//! nodes.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::fixtures::process::Process;
use crate::operations::drain::drain;
use crate::support::flock::Flock;
use crate::support::node::{Node, Spec};
use crate::support::ports::free_port;
use crate::support::signals::uninterrupted;
use crate::support::{PATIENCE, wait_for, wait_until};

const CONNECT: &[u8] = b"\x10\x10\0\x04MQTT\x04\x02\0\0\0\x04told";
const CONNACK: &[u8] = &[0x20, 2, 0, 0];
const HEADER_V1: &[u8] = b"PROXY TCP4 203.0.113.7 10.0.0.1 51000 1883\r\n";
const HEADER_V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xcb\0\x71\x08\x0a\0\0\x01\xc7\x38\x07\x5b";

fn node_behind(flock: &mut Flock, name: &str, networks: &str) -> usize {
    let mut spec = Spec::new(name);
    spec.in_cluster = false;
    spec.listener_lines = format!("proxy_protocol_from = {networks}\n");
    spec.auth_lines = "[log]\nlevel = \"info,flockmq::server=debug\"\n".to_owned();
    flock.spawn_ready(spec)
}

/// Sends `sent`, then reads until the node closes the connection or `wanted` bytes have arrived.
fn answer(node: &Node, sent: &[u8], wanted: usize) -> Vec<u8> {
    let mut stream = TcpStream::connect(node.mqtt()).expect("the port is open");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    // The node may have closed already.
    let _ = stream.write_all(sent);
    let mut got = vec![0; wanted];
    let mut len = 0;
    while len < wanted {
        match uninterrupted(|| stream.read(&mut got[len..])) {
            Ok(0) | Err(_) => break,
            Ok(read) => len += read,
        }
    }
    got.truncate(len);
    got
}

#[test]
fn proxy_protocol_header_is_trusted_only_from_configured_networks() {
    let mut flock = Flock::empty();
    let trusting = node_behind(&mut flock, "trusting", "[\"127.0.0.0/8\"]");
    let node = &flock.nodes[trusting];
    for (header, client) in [(HEADER_V1, "203.0.113.7:51000"), (HEADER_V2, "203.0.113.8:51000")] {
        assert_eq!(answer(node, &[header, CONNECT].concat(), CONNACK.len()), CONNACK);
        wait_until("the log names the client", PATIENCE, || node.log(), |log| log.contains(client));
    }
    assert!(answer(node, CONNECT, CONNACK.len()).is_empty(), "without a header");
    let refused = |node: &Node, reason: &str| node.metric_of("flockmq_connections_refused_total", reason);
    assert_eq!(refused(node, "proxy_header"), 1.0);

    let wary = node_behind(&mut flock, "wary", "[\"192.0.2.0/24\", \"2001:db8::1\"]");
    let node = &flock.nodes[wary];
    assert!(answer(node, &[HEADER_V1, CONNECT].concat(), CONNACK.len()).is_empty(), "from elsewhere");
    assert_eq!(refused(node, "proxy_source"), 1.0);
}

/// HAProxy.
struct Balancer {
    _process: Process,
    port: u16,
    /// Path of HAProxy's stats socket.
    statistics: PathBuf,
}

impl Balancer {
    fn start(flock: &Flock) -> Self {
        let pem = certificate(flock.directory());
        let port = free_port();
        let (statistics, own) = (flock.directory().join("haproxy"), flock.directory().join("haproxy.cfg"));
        std::fs::write(&own, format!("global\n    stats socket {}\n", statistics.display()))
            .expect("a writable directory");
        let mut command = Command::new("haproxy");
        command.arg("-db").arg("-f").arg(own);
        command.args(["-f", concat!(env!("CARGO_MANIFEST_DIR"), "/config/haproxy.cfg")]);
        command.env("FLOCKMQ_TLS_BIND", format!("127.0.0.1:{port}")).env("FLOCKMQ_PEM", &pem);
        for (n, node) in flock.nodes.iter().enumerate() {
            command.env(format!("FLOCKMQ_NODE{}", n + 1), node.mqtt().to_string());
            command.env(format!("FLOCKMQ_HTTP{}", n + 1), node.spec.http_port.to_string());
        }
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let child = child.unwrap_or_else(|error| panic!("haproxy: {error}; run scripts/setup-tests"));
        let balancer = Self { _process: Process(child), port, statistics };
        wait_for("haproxy accepts", PATIENCE, || TcpStream::connect(("127.0.0.1", port)).ok());
        balancer
    }

    /// Returns, for each node, whether it is up and its number of connections.
    fn nodes(&self) -> Vec<(bool, usize)> {
        let mut table = String::new();
        let mut stream = UnixStream::connect(&self.statistics).expect("haproxy runs");
        stream.write_all(b"show stat\n").expect("haproxy listens");
        stream.read_to_string(&mut table).expect("haproxy answers");
        let rows = table.lines().map(|line| line.split(',').collect::<Vec<_>>());
        let nodes = rows.filter(|row| row[0] == "flock" && row[1].starts_with("node"));
        nodes.map(|row| (row[17].starts_with("UP"), row[4].parse().expect("a number"))).collect()
    }

    fn client(&self, program: &str, directory: &Path) -> Command {
        let mut command = Command::new("stdbuf");
        command.args(["-oL", program, "-h", "127.0.0.1", "-p", &self.port.to_string(), "--cafile"]);
        command.arg(directory.join("chain.pem")).args(["-t", "through/the/balancer", "-q", "1"]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        command
    }
}

/// Makes a certificate for 127.0.0.1 and returns the file that HAProxy wants.
pub(crate) fn certificate(directory: &Path) -> PathBuf {
    let made = Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-days",
            "2",
        ])
        .args(["-subj", "/CN=flock", "-addext", "subjectAltName=IP:127.0.0.1"])
        .args(["-keyout", "key.pem", "-out", "chain.pem"])
        .current_dir(directory)
        .output()
        .expect("openssl starts: run scripts/setup-tests first");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let read = |name| std::fs::read(directory.join(name)).expect("made above");
    let pem = directory.join("flockmq.pem");
    std::fs::write(&pem, [read("chain.pem"), read("key.pem")].concat()).expect("a writable directory");
    pem
}

#[test]
fn clients_behind_haproxy_are_served_while_nodes_die_and_return() {
    let mut flock = Flock::start_with(3, |_, spec| {
        spec.listener_lines = "proxy_protocol_from = [\"127.0.0.0/8\"]\n".to_owned();
    });
    let directory = flock.directory().to_owned();
    let balancer = Balancer::start(&flock);
    let (lines, heard) = mpsc::channel();
    // Subscribers connect one at a time, so that each goes to a node that has no connection yet.
    let subscribers = ["one", "two", "three"].map(|name| {
        let mut command = balancer.client("mosquitto_sub", &directory);
        let mut child = command.args(["-i", name, "-d", "-F", "got %p"]).spawn().expect("mosquitto_sub");
        let output = BufReader::new(child.stdout.take().expect("stdout is a pipe"));
        let lines = lines.clone();
        let (subscribed, is_subscribed) = mpsc::channel();
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                // The test may be over, or have seen the first SUBACK already.
                if let Some(payload) = line.strip_prefix("got ") {
                    let _ = lines.send((name, payload.to_owned()));
                } else if line.ends_with("received SUBACK") {
                    let _ = subscribed.send(());
                }
            }
        });
        is_subscribed.recv_timeout(PATIENCE).expect("the balancer lets a client through");
        Process(child)
    });
    let everybody_hears = |what: &str| {
        // A subscriber may be reconnecting, so publish repeatedly until all have received the message.
        let mut missing = vec!["one", "two", "three"];
        wait_for(what, PATIENCE, || {
            let mut publish = balancer.client("mosquitto_pub", &directory);
            publish.args(["-m", what]).output().expect("mosquitto_pub");
            while let Ok((name, payload)) = heard.recv_timeout(Duration::from_millis(300)) {
                if payload == what {
                    missing.retain(|other| *other != name);
                }
            }
            missing.is_empty().then_some(())
        });
    };
    everybody_hears("at first");
    let connected = |node: &Node| node.metric("flockmq_connections");
    assert!(flock.nodes.iter().all(|node| connected(node) > 0.0), "the subscribers are spread");
    for n in 0..3 {
        flock.nodes[n].kill();
        everybody_hears(&format!("without node {n}"));
        flock.nodes[n].restart();
        flock.nodes[n].wait_ready();
        flock.wait_converged(3);
        everybody_hears(&format!("with node {n} again"));
    }
    drop(subscribers);
}

/// Starts a `mosquitto_sub` through the balancer and waits for its SUBACK. Returns the process and its
/// output.
fn subscriber(balancer: &Balancer, directory: &Path, name: &str) -> (Process, BufReader<ChildStdout>) {
    let mut command = balancer.client("mosquitto_sub", directory);
    command.args(["-V", "mqttv5", "-k", "600", "-i", name, "-d"]);
    let mut child = command.spawn().expect("mosquitto_sub");
    let mut output = BufReader::new(child.stdout.take().expect("stdout is a pipe"));
    let mut line = String::new();
    while !line.ends_with("received SUBACK\n") {
        line.clear();
        assert_ne!(output.read_line(&mut line).expect("text"), 0, "{name} has ended");
    }
    (Process(child), output)
}

/// MQTT connections last for days. A restarted node gets the new connections, and a draining node disconnects
/// its clients itself. An idle client stays connected, but a connection that never starts TLS is closed.
#[test]
fn haproxy_prefers_empty_nodes_allows_drain_and_closes_silent_connections() {
    const CLIENTS: usize = 5;
    let mut flock = Flock::start_with(3, |_, spec| {
        spec.listener_lines = "proxy_protocol_from = [\"127.0.0.0/8\"]\n".to_owned();
        spec.cluster_lines = "drain_rate = 1\n".to_owned();
    });
    let directory = flock.directory().to_owned();
    let balancer = Balancer::start(&flock);
    let wait_up = |expected: [bool; 3]| {
        let is_up = |nodes: &Vec<(bool, usize)>| nodes.iter().map(|node| node.0).eq(expected);
        wait_until("haproxy knows who is ready", PATIENCE, || balancer.nodes(), is_up);
    };
    for node in &mut flock.nodes[1..] {
        node.kill();
    }
    wait_up([true, false, false]);
    let drained: Vec<_> =
        (0..CLIENTS).map(|n| subscriber(&balancer, &directory, &format!("drained {n}"))).collect();
    for node in &mut flock.nodes[1..] {
        node.restart();
    }
    wait_up([true; 3]);
    let idle: Vec<_> =
        (1..CLIENTS).map(|n| subscriber(&balancer, &directory, &format!("idle {n}"))).collect();
    assert_eq!(
        balancer.nodes(),
        [(true, CLIENTS), (true, 2), (true, 2)],
        "new clients go where there are fewest"
    );
    let mut silent = TcpStream::connect(("127.0.0.1", balancer.port)).expect("haproxy accepts");

    flock.wait_converged(3);
    let output = drain(&flock.nodes[0], "30");
    assert!(output.status.success(), "{output:?}");
    for (_process, output) in drained {
        // A client that is cut off connects again.
        let said = output.lines().map_while(Result::ok).find(|line| line.contains("CONNECT"));
        assert_eq!(said.as_deref(), Some("Received DISCONNECT (156)"), "use another server");
    }

    silent.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    assert_eq!(
        uninterrupted(|| silent.read(&mut [0])).expect("closed in order, before the patience ends"),
        0
    );
    for (process, output) in idle {
        drop(process);
        let said: Vec<String> = output.lines().map_while(Result::ok).collect();
        assert!(
            !said.iter().any(|line| line.contains("CONNECT")),
            "idle for longer, and connected: {said:?}"
        );
    }
}
