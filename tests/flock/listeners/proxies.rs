//! Load balancers in front of other listeners than plain TCP, their TLVs, and nginx with `config/nginx.conf`.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use crate::fixtures::process::Process;
use crate::fixtures::terminal::repository_file;
use crate::fixtures::tls_node::{Door, TLS, tcp, tls};
use crate::listeners::transports::Binary;
use crate::support::flock::Flock;
use crate::support::peer::{Peer, publish_packet};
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
    config += &repository_file("config/haproxy.cfg").replace("alpn mqtt", verifying);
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
fn proxy_require_admits_only_clients_that_haproxy_vouches_for() {
    let door = Door::new()
        .start(&format!("[[listener]]\nbind = \"ADDRESS1\"\n{BEHIND_PROXY}proxy_require = \"tls\"\n"));
    door.copy("a/server.key", "a/server.crt.key");
    let config = "listen mqtt\n timeout connect 1m\n timeout client 1m\n timeout server 1m\n bind ADDRESS2\n \
        bind ADDRESS0 ssl crt DIR/a/server.crt ca-file DIR/a/ca.crt verify optional ca-ignore-err all crt-ignore-err all\n \
        server node ADDRESS1 send-proxy-v2-ssl\n";
    fs::write(door.path("haproxy.cfg"), door.fill(config)).expect("a writable directory");
    let _balancer = start(&door, &["haproxy", "-db", "-q", "-f", "DIR/haproxy.cfg"]);
    let check = |wanted: [bool; 3]| {
        let admitted =
            [None, Some("b/lamp"), Some("a/lamp")].map(|own| Peer::connect(door.tls("a", own), "").is_ok());
        assert_eq!(admitted, wanted);
        assert!(Peer::connect(tcp(door.at[2]), "plain").is_err());
        // Version 1 and the balancer's own connections report no protection.
        for header in
            [&b"PROXY TCP4 203.0.113.7 10.0.0.1 51000 8883\r\n"[..], b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"]
        {
            let mut stream = tcp(door.at[1]);
            stream.write_all(header).expect("the port is open");
            assert!(Peer::connect(stream, "unreported").is_err());
        }
    };
    check([true; 3]);
    door.wait_line(&["client refused", "proxy_require", "the load balancer reports no TLS"]);
    assert!(door.reload(&[("require = \"tls\"", "require = \"certificate\"")]).0);
    check([false, false, true]);
    assert_eq!(door.node().metric_of("flockmq_connections_refused_total", "proxy_require"), 8.0);
}

#[test]
fn client_behind_nginx_has_its_own_address_and_cannot_name_another() {
    let listener =
        "[[listener]]\ntype = \"ws\"\nbind = \"ADDRESS1\"\nforwarded_from = [\"127.0.0.2\"]\n#HEADER\n";
    let door = Door::new().start(&format!("{listener}[log]\nconnections = true\n"));
    let page = repository_file("docs/listeners.md");
    let location =
        page.split("```").find_map(|block| block.strip_prefix("nginx")).expect("the manual's example");
    let location = location.replace("127.0.0.1:8083", "ADDRESS1");
    let folders =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path DIR/nginx;"));
    let config = format!(
        "daemon off; master_process off; pid DIR/nginx.pid; error_log stderr; events {{}}\n\
         http {{ access_log off; {} server {{ listen ADDRESS0; proxy_bind 127.0.0.2; {location} }} }}",
        folders.concat()
    );
    fs::write(door.path("nginx.conf"), door.fill(&config)).expect("a writable directory");
    let _proxy = start(&door, &["/usr/sbin/nginx", "-e", "stderr", "-c", "DIR/nginx.conf"]);
    let connect =
        |at, client, header| Peer::connect(Binary::with_header(tcp(at), header).expect("an upgrade"), client);
    let assert_is_itself = |at, client, header| {
        connect(at, client, header).expect(client);
        door.wait_line(&["client connected", client, "address=127.0.0.1:"]);
    };
    let (same, other) = (("X-Forwarded-For", "203.0.113.7"), ("Forwarded", "for=203.0.113.7"));
    assert_is_itself(door.at[0], "honest", ("Origin", "null"));
    assert_is_itself(door.at[0], "same-header", same);
    assert_is_itself(door.at[1], "direct", same);
    assert_is_itself(door.at[1], "unreadable", ("Forwarded", "for=unknown"));
    assert!(connect(door.at[0], "other-header", other).is_err());
    door.wait_line(&["client refused", "forwarded_header", "name different clients"]);
    assert!(door.reload(&[("#HEADER", "forwarded_header = \"x-forwarded-for\"")]).0);
    assert_is_itself(door.at[0], "other-header", other);
}

#[test]
fn behind_a_proxy_header_its_source_must_be_the_trusted_http_proxy() {
    let listener =
        "[[listener]]\ntype = \"ws\"\nbind = \"ADDRESS0\"\nforwarded_from = [\"127.0.0.1\", \"192.0.2.1\"]\n";
    let door = Door::new().start(&format!("{listener}{BEHIND_PROXY}[log]\nconnections = true\n"));
    for (source, wanted) in
        [("192.0.2.1", "address=[2001:db8::7]:4711"), ("192.0.2.2", "address=192.0.2.2:51000")]
    {
        let mut stream = tcp(door.at[0]);
        write!(stream, "PROXY TCP4 {source} 10.0.0.1 51000 80\r\n").expect("the port is open");
        let stream =
            Binary::with_header(stream, ("Forwarded", "for=\"[2001:db8::7]:4711\"")).expect("an upgrade");
        Peer::connect(stream, "lamp").expect(source);
        door.wait_line(&["client connected", wanted]);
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
    let mut config =
        repository_file("config/nginx.conf").replace("/etc/flockmq/certs", "DIR/a").replace("/run", "DIR");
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
