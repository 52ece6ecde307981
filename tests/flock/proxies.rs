//! Load balancers in front of other listeners than plain TCP, their TLVs, and nginx with `config/nginx.conf`.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use crate::door::{Door, Peer, TLS, publish_packet, tls};
use crate::process::Process;
use crate::support::flock::Flock;
use crate::support::{PATIENCE, wait_for};

const BEHIND_PROXY: &str = "proxy_protocol_from = [\"127.0.0.1\"]\n";

/// Starts a balancer that listens on `ADDRESS0`.
fn start(door: &Door, command: &[&str]) -> Process {
    let child = Command::new(command[0])
        .args(command[1..].iter().map(|it| door.fill(it)))
        .stdout(Stdio::null())
        .spawn();
    let process =
        Process(child.unwrap_or_else(|error| panic!("{command:?}: {error}; run scripts/setup-tests")));
    wait_for("the balancer accepts", PATIENCE, || TcpStream::connect(door.at[0]).ok());
    process
}

fn shipped(name: &str) -> String {
    fs::read_to_string(format!("{}/config/{name}", env!("CARGO_MANIFEST_DIR")))
        .expect("a file of the project")
}

#[test]
fn haproxy_tlvs_name_the_user_of_a_verified_certificate() {
    let listener = format!("[[listener]]\nbind = \"ADDRESS1\"\n{BEHIND_PROXY}proxy_user_name = \"cn\"\n");
    let door = Door::new()
        .start(&format!("{listener}[listener.auth]\nallow_anonymous = false\n[log]\nconnections = true\n"));
    let pem = ["a/server.crt", "a/server.key"].map(|name| fs::read(door.path(name)).expect("a file"));
    fs::write(door.path("both.pem"), pem.concat()).expect("a writable directory");
    // This balancer also lets in certificates that it cannot verify.
    let verifying = "alpn mqtt ca-file DIR/a/ca.crt verify optional ca-ignore-err all crt-ignore-err all";
    let mut config =
        "global\n    setenv FLOCKMQ_TLS_BIND ADDRESS0\n    setenv FLOCKMQ_PEM DIR/both.pem\n".to_owned();
    for n in 1..=3 {
        let http = door.node().spec.http_port;
        config += &format!("    setenv FLOCKMQ_NODE{n} ADDRESS1\n    setenv FLOCKMQ_HTTP{n} {http}\n");
    }
    config += &shipped("haproxy.cfg").replace("alpn mqtt", verifying);
    fs::write(door.path("haproxy.cfg"), door.fill(&config)).expect("a writable directory");
    let _balancer = start(&door, &["haproxy", "-db", "-q", "-f", "DIR/haproxy.cfg"]);

    wait_for("a client gets through", PATIENCE, || Peer::connect(door.tls("a", Some("a/lamp")), "lamp").ok());
    door.wait_line(&["client connected", "user=lamp", "tls=TLSv1.3", "cn=lamp", "authority=localhost"]);
    for (client, own) in [("foreign", Some("b/pump")), ("none", None)] {
        assert!(Peer::connect(door.tls("a", own), client).is_err());
        door.wait_line(&["client refused", client, "anonymous"]);
    }
}

#[test]
fn proxy_header_comes_before_the_tls_handshake() {
    let listener = format!("[[listener]]\ntype = \"tls\"\nbind = \"ADDRESS0\"\n{BEHIND_PROXY}{TLS}");
    let door = Door::new().start(&format!("{listener}[log]\nconnections = true\n"));
    for (authority, line) in [("a", "client connected"), ("b", "server_not_trusted")] {
        let mut stream = door.tls(authority, None);
        let mut bytes = b"PROXY TCP4 203.0.113.7 10.0.0.1 51000 8883\r\n".to_vec();
        stream.conn.write_tls(&mut bytes).expect("a ClientHello");
        stream.sock.write_all(&bytes).expect("the port is open");
        assert_eq!(Peer::connect(stream, "lamp").is_ok(), authority == "a");
        door.wait_line(&[line, "203.0.113.7:51000"]);
    }
}

#[test]
fn clients_behind_nginx_are_spread_and_served_while_a_node_is_dead() {
    let mut flock = Flock::start_with(3, |_, spec| BEHIND_PROXY.clone_into(&mut spec.listener_lines));
    let door = Door::new();
    let mut config = shipped("nginx.conf").replace("/etc/flockmq/certs", "DIR/a").replace("/run", "DIR");
    for (node, port) in flock.nodes.iter().zip(1883..) {
        config = config.replace(&format!("127.0.0.1:{port} "), &format!("{} ", node.mqtt()));
    }
    fs::write(door.path("nginx.conf"), door.fill(&config.replace("listen 8883", "listen ADDRESS0")))
        .expect("a directory");
    let options = "daemon off; master_process off;";
    let _balancer = start(&door, &["/usr/sbin/nginx", "-e", "stderr", "-c", "DIR/nginx.conf", "-g", options]);
    let connect =
        |name| Peer::connect(tls(door.at[0], "localhost", door.tls_config("a", None)), name).expect(name);
    let all_hear = |names: [&'static str; 3]| {
        let mut peers = names.map(connect);
        assert!(peers.iter_mut().all(|peer| peer.subscribe(names[0]) == 1));
        peers[0].send(&publish_packet(names[0], b"on")).expect("the connection is open");
        assert!(peers.iter_mut().all(|peer| peer.message().1 == b"on"));
        peers
    };
    let _first = all_hear(["a", "b", "c"]);
    assert!(flock.nodes.iter().all(|node| node.metric("flockmq_connections") == 1.0));
    flock.nodes[0].kill();
    all_hear(["d", "e", "f"]);
}
