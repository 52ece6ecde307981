//! TLS listeners: certificates of both ends, their replacement, and handshakes that go wrong.

use std::fs;
use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use crate::access_control::reload::set_password;
use crate::fixtures::terminal::{Terminal, repository_file};
use crate::fixtures::tls_node::{Door, TLS, tcp, tls};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::PROGRAM;
use crate::support::peer::{Peer, connect_packet, publish_packet};
use crate::support::ports::free_port;
use crate::support::signals::uninterrupted;
use crate::support::{PATIENCE, wait_for, wait_until};

const LISTENER: &str = "[[listener]]\ntype = \"tls\"\nbind = \"ADDRESS0\"\n";
const MUTUAL: &str = "client_ca = \"DIR/a/ca.crt\"\nuser_name = \"cn\"\n";

fn plain_client(door: &Door, name: &str) -> Client {
    Client::connect(door.node().mqtt(), &Options::new(Version::V5, name))
}

/// Runs a shell command in the node's directory, and returns whether it succeeded and its output.
fn shell(door: &Door, command: &str) -> (bool, String) {
    let command = door.fill(command).replace("PORT", &door.at[0].port().to_string());
    let mut shell = Command::new("sh");
    let output = shell
        .args(["-c", &command])
        .current_dir(door.path(""))
        .stdin(Stdio::null())
        .output()
        .expect("a shell");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn tls_section_of_the_manual_works_as_printed() {
    let page = repository_file("docs/listeners.md");
    let section =
        page.split("\n## TLS\n").nth(1).and_then(|rest| rest.split("\n##").next()).expect("a section");
    let config = section.split("```").nth(1).and_then(|block| block.strip_prefix("toml")).expect("a file");
    let commands: Vec<&str> = section.lines().filter_map(|line| line.strip_prefix("    ")).collect();
    let [make, serve, publish] = commands[..] else { panic!("{commands:?}") };
    let (mut terminal, port) = (Terminal::new(), free_port());
    terminal.replace("0.0.0.0", "127.0.0.1");
    terminal.replace("8883", port);
    terminal.export("FLOCKMQ__HTTP__BIND", "127.0.0.1:0");
    terminal.run(make);
    terminal.save("flockmq.toml", config);
    let _node = terminal.start(serve.trim_end_matches(" &"), "node.log");
    wait_for("the node listens", PATIENCE, || std::net::TcpStream::connect(("127.0.0.1", port)).ok());
    assert_eq!(terminal.run(&format!("{publish} -q 1")), "");
}

#[test]
fn mosquitto_clients_use_mutual_tls_and_get_the_rights_of_their_certificate() {
    let rules = "no_match = \"deny\"\n[[auth.rule]]\npermission = \"allow\"\ntopic = [\"%u/#\"]\n";
    let door = Door::new().start(&format!("{rules}{LISTENER}{TLS}{MUTUAL}[log]\nconnections = true\n"));
    let client = "-h localhost -p PORT --cafile a/ca.crt -u pump -P ignored -V mqttv5 -q 1";
    for version in ["tlsv1.2", "tlsv1.3"] {
        let lamp = format!("{client} --tls-version {version} --cert a/lamp.crt --key a/lamp.key");
        assert_eq!(
            shell(&door, &format!("mosquitto_pub {lamp} -t lamp/x -r -m {version}")),
            (true, String::new())
        );
        assert_eq!(
            shell(&door, &format!("mosquitto_sub {lamp} -t lamp/x -C 1 -W 30")),
            (true, format!("{version}\n"))
        );
        let (_, said) = shell(&door, &format!("mosquitto_pub {lamp} -t pump/x -m on"));
        assert!(said.contains("Not authorized"), "{said}");
    }
    door.wait_line(&["client connected", "user=lamp", "listener=tls", "tls=TLSv1.3", "cn=lamp"]);

    assert!(Peer::connect(door.tls("a", None), "none").is_err());
    door.wait_line(&["client refused", "certificate_missing", "listener.tls.client_ca"]);
    assert!(Peer::connect(door.tls("a", Some("b/lamp")), "foreign").is_err());
    door.wait_line(&["client refused", "certificate_invalid"]);
    assert!(Peer::connect(door.tls("b", Some("a/lamp")), "wary").is_err());
    door.wait_line(&["client refused", "server_not_trusted"]);

    // The session of a certificate's user is closed to others, on every listener.
    let _lamp = Peer::connect(door.tls("a", Some("a/lamp")), "mine").expect("a known client");
    assert!(Peer::connect(door.tls("a", Some("a/pump")), "mine").is_err());
    assert_eq!(Client::refusal(door.node().mqtt(), &Options::new(Version::V5, "mine")), Some(0x87));
}

#[test]
fn pub_and_sub_speak_tls() {
    let door = Door::new().start(&format!("{LISTENER}{TLS}{MUTUAL}"));
    let run = |command: &str, ca: &str| {
        shell(
            &door,
            &format!(
                "{PROGRAM} {command} -h localhost -p PORT --cafile {ca} --cert a/lamp.crt --key a/lamp.key"
            ),
        )
    };
    assert_eq!(run("pub -t lamp -m on -r -q 1", "a/ca.crt"), (true, String::new()));
    assert_eq!(run("sub -t lamp -C 1", "a/ca.crt"), (true, "on\n".to_owned()));
    for (ca, error) in [("b/ca.crt", "the TLS handshake failed"), ("nowhere", "nowhere: cannot read")] {
        let (is_done, said) = run("pub -t lamp -m on", ca);
        assert!(!is_done && said.contains(error), "{said}");
    }
}

#[test]
fn optional_client_certificate_leaves_others_to_the_listeners_passwords() {
    let door = Door::new();
    set_password(&door.path("own"), "fin", "feather");
    let auth = "[listener.auth]\nallow_anonymous = false\npassword_file = \"DIR/own\"\n";
    let door = door.start(&format!("{LISTENER}{TLS}{MUTUAL}client_cert = \"optional\"\n{auth}"));
    let mut lamp = Peer::connect(door.tls("a", Some("a/lamp")), "lamp").expect("a certificate");
    assert!(Peer::connect(door.tls("a", None), "anonymous").is_err());
    assert!(Peer::connect(door.tls("a", Some("b/lamp")), "foreign").is_err());
    let mut fin = door.tls("a", None);
    let mut connack = [0; 4];
    let connect = Options::new(Version::V311, "fin").user("fin", "feather").connect_packet();
    fin.write_all(&connect).and_then(|()| fin.read_exact(&mut connack)).expect("an answer");
    assert_eq!(connack, [0x20, 2, 0, 0]);
    let mut anonymous = plain_client(&door, "anonymous");

    // Removing the user ends its connection alone.
    fs::remove_file(door.path("own")).expect("the file is there");
    set_password(&door.path("own"), "other", "feather");
    assert!(door.reload(&[]).0);
    assert_eq!(uninterrupted(|| fin.read(&mut connack)).ok(), Some(0));
    assert_eq!(lamp.subscribe("x"), 1);
    anonymous.ping();
}

#[test]
fn tls_offers_no_old_protocol_and_no_weak_cipher() {
    let modern = "[[listener]]\ntype = \"tls\"\nbind = \"ADDRESS1\"\n";
    let door = Door::new().start(&format!("{LISTENER}{TLS}{modern}{TLS}min_version = \"1.3\"\n"));
    let agrees = |at: &str, options: &str| {
        let (_, said) =
            shell(&door, &format!("openssl s_client -connect {at} -CAfile a/ca.crt -brief {options}"));
        assert!(said.contains("Verification: OK") || said.contains("alert"), "{options}: {said}");
        said.contains("CONNECTION ESTABLISHED")
    };
    assert!(agrees("ADDRESS0", "-tls1_2") && agrees("ADDRESS0", "-tls1_3") && agrees("ADDRESS1", "-tls1_3"));
    assert!(!agrees("ADDRESS1", "-tls1_2"));
    for old in ["-tls1", "-tls1_1"] {
        assert!(!agrees("ADDRESS0", &format!("{old} -cipher ALL:@SECLEVEL=0")), "{old}");
    }
    for weak in ["ALL:eNULL:!AESGCM:!CHACHA20", "ALL:eNULL:!kECDHE"] {
        assert!(!agrees("ADDRESS0", &format!("-tls1_2 -cipher '{weak}:@SECLEVEL=0'")), "{weak}");
    }
    door.wait_line(&["client refused", "tls_incompatible"]);
}

#[test]
fn client_at_the_wrong_port_is_closed_at_once_and_named() {
    let door = Door::new().start(&format!("{LISTENER}connect_timeout = \"1h\"\n{TLS}"));
    let mut plain = tcp(door.at[0]);
    plain.write_all(&connect_packet("plain")).expect("the port is open");
    assert_eq!(uninterrupted(|| plain.read(&mut [0; 8])).ok(), Some(0));
    door.wait_line(&["client refused", "reason=not_tls", "this listener needs TLS"]);
    assert!(Peer::connect(tls(door.node().mqtt(), "localhost", door.tls_config("a", None)), "tls").is_err());
    door.wait_line(&["client refused", "reason=tls", "the client uses TLS"]);
    let mut proxied = tcp(door.node().mqtt());
    proxied.write_all(b"PROXY UNKNOWN\r\n").expect("the port is open");
    door.wait_line(&["client refused", "reason=proxy", "proxy_protocol_from"]);
    assert_eq!(door.node().log().matches("client refused").count(), 3);
}

#[test]
fn server_name_chooses_the_certificate() {
    let sni = "[[listener.tls.sni]]\ncert = \"DIR/b/server.crt\"\nkey = \"DIR/b/server.key\"\n";
    let door = Door::new().start(&format!("{LISTENER}{TLS}{sni}"));
    for (host, authority) in [("localhost", "a"), ("B.example.org", "b"), ("127.0.0.1", "a")] {
        Peer::connect(tls(door.at[0], host, door.tls_config(authority, None)), "lamp").expect(host);
    }
}

#[test]
fn changed_files_are_swapped_in_and_broken_ones_are_not() {
    let door = Door::new();
    let authority =
        "[ca]\ndefault_ca = own\n[own]\ndatabase = index\ncrlnumber = number\ndefault_md = sha256\n";
    fs::write(door.path("ca.cnf"), authority).expect("a writable directory");
    let openssl = "openssl ca -config ca.cnf -cert a/ca.crt -keyfile a/ca.key";
    let make_crl = format!("{openssl} -gencrl -crldays 2 -out crl.pem");
    let made = shell(&door, &format!("touch index && echo 01 > number && cp -r a old && {make_crl}"));
    assert!(made.0, "{made:?}");
    let door = door.start(&format!("{LISTENER}{TLS}{MUTUAL}crl = \"DIR/crl.pem\"\n"));
    let may_connect = |authority, own| Peer::connect(door.tls(authority, Some(own)), "").is_ok();
    let mut lamp = Peer::connect(door.tls("a", Some("a/lamp")), "lamp").expect("a known client");
    let days_left = door.node().metric_of("flockmq_tls_certificate_days_left", "server.crt");
    assert!((729.0..=730.0).contains(&days_left), "{days_left}");

    assert!(may_connect("a", "a/pump"));
    assert!(shell(&door, &format!("{openssl} -revoke a/pump.crt && {make_crl}")).0);
    wait_for("the revoked client is refused", PATIENCE, || (!may_connect("a", "a/pump")).then_some(()));
    door.wait_line(&["client refused", "certificate_revoked"]);

    let broken = || door.node().metric_of("flockmq_tls_files_broken", "server=\"tls\"");
    door.copy("b/server.crt", "a/server.crt");
    wait_until("the alarm", PATIENCE, broken, |it| *it == 1.0);
    door.wait_line(&["keeping the old ones", "the key does not belong"]);
    let alarm = || shell(&door, &format!("{PROGRAM} cluster status --node {}", door.node().http())).1;
    wait_until("the status names it", PATIENCE, alarm, |alarm| alarm.contains("keeps its old TLS files"));
    assert!(may_connect("old", "a/lamp"));
    let (is_done, said) = door.reload(&[]);
    assert!(!is_done && said.contains("listener.1.tls"), "{said}");

    door.copy("b/server.key", "a/server.key");
    wait_for("the new certificate", PATIENCE, || may_connect("b", "a/lamp").then_some(()));
    wait_until("the end of the alarm", PATIENCE, broken, |it| *it == 0.0);
    assert_eq!(lamp.subscribe("still/connected"), 1);
}

#[test]
fn reload_under_load_disconnects_nobody_and_loses_nothing() {
    const CLIENTS: usize = 1_000;
    let door = Door::new().start(&format!("{LISTENER}{TLS}"));
    let config = door.tls_config("a", None);
    let mut peers: Vec<_> = (0..CLIENTS)
        .map(|n| {
            Peer::connect(tls(door.at[0], "localhost", config.clone()), &format!("c{n}")).expect("a client")
        })
        .collect();
    assert!(peers.iter_mut().all(|peer| peer.subscribe("all") == 1));
    let mut publisher = plain_client(&door, "publisher");
    let sent = std::thread::scope(|scope| {
        let reload = scope
            .spawn(|| door.reload(&[("DIR/a/", "DIR/b/"), ("[auth]", "[mqtt]\nmax_inflight = 64\n[auth]")]));
        let mut sent = 0_u8;
        while sent < 10 || (sent < 50 && !reload.is_finished()) {
            publisher.publish("all", &[sent], 1);
            sent += 1;
        }
        let (is_done, said) = reload.join().expect("the command ran");
        assert!(
            is_done && said.contains("listener.1.tls.cert") && !said.contains("needs a restart"),
            "{said}"
        );
        publisher.publish("all", &[sent], 1);
        sent
    });
    for peer in &mut peers {
        (0..=sent).for_each(|n| assert_eq!(peer.message().1, [n]));
    }
    assert!(Peer::connect(door.tls("a", None), "old").is_err());
    Peer::connect(door.tls("b", None), "new").expect("the new certificate");
}

#[test]
fn tls_client_that_reads_late_gets_large_messages_whole() {
    let door = Door::new().start(&format!("{LISTENER}{TLS}"));
    let mut late = Peer::connect(door.tls("a", None), "late").expect("a client");
    late.subscribe("large");
    let payload = |n: usize| (0..3_000_000).map(|at| ((at + n) % 251) as u8).collect::<Vec<u8>>();
    let mut publisher = plain_client(&door, "publisher");
    (0..4).for_each(|n| publisher.publish("large", &payload(n), 1));
    (0..4).for_each(|n| assert!(late.message().1 == payload(n), "message {n}"));
    late.send(&publish_packet("large", &payload(9))).expect("the connection is open");
    assert!(late.message().1 == payload(9));
}

#[test]
fn tls_client_that_does_not_wait_is_heard_in_order() {
    let door = Door::new().start(&format!("{LISTENER}{TLS}"));
    let mut watcher = plain_client(&door, "watcher");
    watcher.subscribe("sensor", 0);
    let connect = Options::new(Version::V311, "sensor").will("sensor", b"will", 0).connect_packet();
    let config = door.tls_config("a", None);
    // The streams stay open: closing one with unread bytes would reset it.
    let _streams: Vec<_> = (0..50)
        .map(|n| {
            let mut stream = tls(door.at[0], "localhost", config.clone());
            stream
                .write_all(&[&connect[..], &publish_packet("sensor", &[n]), &[0xe0, 0]].concat())
                .expect("a stream");
            stream.conn.send_close_notify();
            // The node may have closed already.
            _ = stream.flush();
            stream
        })
        .collect();
    (0..50).for_each(|n| assert_eq!(watcher.expect_message().payload, [n]));
}

#[test]
fn stalled_handshakes_give_way_to_honest_clients_and_time_out() {
    let door = Door::new().start(&format!("{LISTENER}max_handshakes = 20\nconnect_timeout = \"4s\"\n{TLS}"));
    let mut stalled: Vec<_> = (0..20).map(|_| tcp(door.at[0])).collect();
    stalled.iter_mut().for_each(|stream| stream.write_all(&[0x16, 3, 1, 2, 0, 1]).expect("the port is open"));
    wait_for("an honest client", PATIENCE, || Peer::connect(door.tls("a", None), "honest").ok());
    for mut stream in stalled {
        let end = stream.read_to_end(&mut Vec::new());
        assert!(!end.is_err_and(|error| crate::support::mqtt::is_timeout(&error)));
    }
}
