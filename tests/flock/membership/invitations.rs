//! `flockmq invite`: the printed line starts a true and equally guarded member, once.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::fixtures::network::{Network, Traffic, host};
use crate::fixtures::process::Process;
use crate::fixtures::terminal::{PASSWORD, Terminal, assert_has};
use crate::membership::mutual_tls::Files;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{SECRET, Spec};
use crate::support::ports::free_port;
use crate::support::signals::uninterrupted;
use crate::support::{PATIENCE, http, wait_until};

const USED: &str = "the invitation is used, expired or mistyped";

/// Free addresses for one node.
pub(crate) struct Ports {
    pub(crate) mqtt: SocketAddr,
    pub(crate) cluster: SocketAddr,
    pub(crate) http: SocketAddr,
}

impl Ports {
    pub(crate) fn new() -> Self {
        let [mqtt, cluster, http] = [(); 3].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
        Self { mqtt, cluster, http }
    }

    pub(crate) fn flags(&self) -> String {
        format!("--listen {} --cluster-listen {} --http {}", self.mqtt, self.cluster, self.http)
    }

    /// Starts a command that serves at these ports, and waits until it is ready.
    #[track_caller]
    pub(crate) fn start(&self, terminal: &Terminal, command: &str) -> Process {
        let process = terminal.start(command, &self.log());
        let status = || http::get(self.http, "/health/ready").ok().map(|answer| answer.status);
        let look = || (status(), std::fs::read_to_string(terminal.path(&self.log())));
        _ = wait_until(command, PATIENCE, look, |(status, _)| *status == Some(200));
        process
    }

    fn log(&self) -> String {
        format!("log-{}", self.http.port())
    }
}

/// Runs an invite command. Returns its one line and its notes.
#[track_caller]
fn invite(terminal: &Terminal, command: &str) -> (String, String) {
    let notes = terminal.run(&format!("{command} > line"));
    let line = terminal.read("line");
    assert!(
        line.starts_with("flockmq serve ") && line.lines().count() == 1 && !line.contains(SECRET),
        "{line}"
    );
    (line.trim_end().to_owned(), notes)
}

fn first_node(terminal: &Terminal, variables: &str, flags: &str) -> (Ports, Process) {
    let ports = Ports::new();
    terminal.save("secret", SECRET);
    let command = format!("env {variables} flockmq serve --secret-file secret {} {flags}", ports.flags());
    let process = ports.start(terminal, &command);
    (ports, process)
}

#[test]
fn the_line_works_once_survives_a_busy_port_and_restarts_its_node() {
    let terminal = Terminal::new();
    let variables = "FLOCKMQ__CLUSTER__NAME=herd FLOCKMQ__MQTT__VERSIONS=3.1.1,5 FLOCKMQ__MQTT__MAX_QOS=1 \
                     FLOCKMQ__AUTO_SUBSCRIBE='[{filter=\"news\"}]'";
    let (first, _first) = first_node(&terminal, variables, "--data-dir first");
    let (line, _) = invite(&terminal, &format!("flockmq invite --node {}", first.http));
    let second = Ports::new();
    let full = format!("{line} {} --data-dir second", second.flags());
    assert_has(&terminal.fail(&line), "--http IP:PORT; the invitation is still valid");
    assert_has(&terminal.fail(&format!("{line} --listen 0.0.0.0:1")), "clients without credentials");
    let (head, tail) = full.split_once('@').expect("a token and an address");
    assert_has(&terminal.fail(&format!("{}00000000@{tail}", &head[..head.len() - 8])), USED);
    assert_has(&terminal.fail(&format!("{head}0@{tail}")), "malformed");

    for command in [&full, &full, "flockmq serve --data-dir second"] {
        let _second = second.start(&terminal, command);
        terminal.run(&format!("flockmq cluster wait --converged --nodes 2 --node {}", second.http));
        let mut reader = Client::connect(second.mqtt, &Options::new(Version::V5, "reader"));
        reader.subscribe("other", 0);
        Client::connect(first.mqtt, &Options::new(Version::V5, "writer")).publish("news", b"hello", 1);
        assert_eq!(reader.expect_message().payload, b"hello");
        let shown = terminal.run(&format!("flockmq config show --node {} | grep mqtt.versions", second.http));
        assert_has(&shown, r#"["3.1.1", "5"]"#);
        assert_has(&terminal.run(&format!("flockmq doctor --node {}; true", second.http)), "2 nodes match");
    }
    assert_has(&terminal.fail(&format!("{line} {}", Ports::new().flags())), USED);
    assert_eq!(terminal.run("stat -c %a second/invited second/invited/flockmq.toml"), "700\n600\n");
    let log = terminal.read(&first.log());
    assert_eq!(log.matches("invitation used").count(), 1, "{log}");
    assert!(!log.contains(&head[head.len() - 32..]), "{log}");
}

#[test]
fn an_invitation_expires_and_the_secret_is_unreadable_on_the_way() {
    let mut terminal = Terminal::new();
    terminal.export("TMPDIR", terminal.path("etc").display());
    let (first, _first) = first_node(&terminal, "", "");
    let (command, second) = (format!("flockmq invite --node {}", first.http), Ports::new());
    let (short, _) = invite(&terminal, &format!("{command} --for 1s"));
    thread::sleep(Duration::from_millis(1_100));
    assert_has(&terminal.fail(&format!("{short} {}", second.flags())), USED);
    assert_has(&terminal.fail(&format!("{command} --for 2d")), "24 hours");

    let answer: Value = serde_json::from_str(&terminal.run(&format!("{command} --json"))).expect("JSON");
    let tap = TcpListener::bind("127.0.0.1:0").expect("a port");
    let line = answer["command"].as_str().expect("a line");
    let line = line.replace(&first.cluster.to_string(), &tap.local_addr().expect("an address").to_string());
    let recording = thread::spawn(move || record_answers(&tap, first.cluster));
    let mut node = second.start(&terminal, &format!("{line} {}", second.flags()));
    terminal.run(&format!("flockmq cluster wait --nodes 2 --node {}", second.http));
    let seen = recording.join().expect("the tap works");
    assert!(300 < seen.len() && !seen.contains(SECRET) && !seen.contains("listener"), "{seen}");

    assert_has(&terminal.run("cat etc/*/flockmq.toml"), SECRET);
    terminal.run(&format!("kill {}", node.0.id()));
    node.0.wait().expect("the node ends");
    assert_eq!(terminal.run("ls etc"), "", "a node without a data directory leaves no file");
}

/// Relays one connection, and returns all that the target has sent.
fn record_answers(tap: &TcpListener, target: SocketAddr) -> String {
    let (near, far) = (tap.accept().expect("a dialer").0, TcpStream::connect(target).expect("the node runs"));
    let (mut seen, mut buffer) = (Vec::new(), [0; 4_096]);
    thread::scope(|scope| {
        scope.spawn(|| (std::io::copy(&mut &near, &mut &far), far.shutdown(Shutdown::Write)));
        while let Ok(count @ 1..) = uninterrupted(|| (&far).read(&mut buffer)) {
            seen.extend_from_slice(&buffer[..count]);
            (&near).write_all(&buffer[..count]).expect("the dialer reads");
        }
    });
    String::from_utf8_lossy(&seen).into_owned()
}

#[test]
fn only_an_operator_invites_and_the_new_node_has_the_same_guards() {
    let (terminal, first, second) = (Terminal::new(), Ports::new(), Ports::new());
    terminal.follow("flockmq passwd api-users ann --role operator");
    terminal.run("flockmq passwd passwords fin && flockmq cert demo");
    terminal.save("password", PASSWORD);
    terminal.save("acl", "user fin\ntopic plant/#\n");
    let Ports { mqtt, cluster, http } = first;
    let config = format!(
        "data_dir = 'first'\n[cluster]\nlisten = '{cluster}'\nsecret = {SECRET:?}\n\
         [http]\nbind = '{http}'\nusers_file = 'api-users'\n\
         [[listener]]\ntype = 'tls'\nbind = '127.0.0.1:0'\ntls = {{ cert = 'certs/server.crt', key = 'certs/server.key' }}\n\
         [[listener]]\nbind = '{mqtt}'\nauth = {{ allow_anonymous = false, password_file = 'passwords', acl_file = 'acl' }}\n"
    );
    terminal.save("node.toml", &config);
    let _first = first.start(&terminal, "flockmq serve --config node.toml");
    let ann = format!("--node {http} --user ann --password-file password");
    terminal.save(
        "node.toml",
        &format!("{config}[[auth.rule]]\npermission = 'deny'\ntopic = ['plant/reloaded']"),
    );
    terminal.run(&format!("flockmq reload {ann}"));
    assert_has(&terminal.fail(&format!("flockmq invite --node {http}")), "needs a login");
    assert_has(
        &terminal.fail(&format!("flockmq invite --node {http} --token-file token")),
        "the operator role",
    );
    let (line, notes) = invite(&terminal, &format!("flockmq invite {ann}"));
    assert_has(&notes, "the listener tls is omitted");
    let is_audit = |line: &str| line.contains("user=ann") && line.contains("/cluster/invitations");
    assert!(terminal.read(&first.log()).lines().any(is_audit));

    let elsewhere = Terminal::new();
    let _second = second.start(&elsewhere, &format!("{line} {}", second.flags()));
    assert!(Client::refusal(second.mqtt, &Options::new(Version::V5, "stranger")).is_some());
    let mut fin = Client::connect(second.mqtt, &Options::new(Version::V5, "fin").user("fin", PASSWORD));
    assert_eq!(["plant/1", "plant/reloaded"].map(|filter| fin.try_subscribe(filter, 0)), [0, 0x87]);
    assert_has(&elsewhere.run("cat */invited/*acl_file"), "topic plant/#");
    assert_eq!(http::get(second.http, "/api/v1/clients").expect("an answer").status, 401);
    elsewhere.fail("grep -r 'PRIVATE KEY' */invited");
}

#[test]
fn the_bare_line_works_on_another_machine_and_rules_hold_before_it_has_a_peer() {
    let Some(network) = Network::new(2) else { return };
    let [on_first, on_second] = [0, 1].map(|number| {
        let mut spec = Spec::new("node");
        network.place(number, &mut spec);
        format!("ip netns exec {}", spec.namespace.expect("a namespace"))
    });
    let (terminal, elsewhere, address) = (Terminal::new(), Terminal::new(), host(0));
    terminal.save("secret", SECRET);
    let flags = format!("--listen {address}:1883 --cluster-listen {address}:7946 --allow-anonymous true");
    let _first =
        terminal.start(&format!("{on_first} flockmq serve {flags} --secret-file secret -d data"), "log");
    terminal.run(&format!("{on_first} flockmq cluster wait --nodes 1 --ready"));
    terminal.run(&format!("{on_first} flockmq rules add deny --topic vault"));
    let (line, _) = invite(&terminal, &format!("{on_first} flockmq invite"));

    network.cut(Traffic::Udp, &[0], &[1]);
    let _second = elsewhere.start(&format!("{on_second} {line}"), "log");
    elsewhere.run(&format!("{on_second} flockmq cluster wait --nodes 1 --ready"));
    let mut client = Client::connect((host(1), 1883).into(), &Options::new(Version::V5, "early"));
    assert_eq!(["hall", "vault"].map(|filter| client.try_subscribe(filter, 0)), [0, 0x87]);
    assert_has(
        &elsewhere.fail(&format!("{on_second} flockmq doctor >&2")),
        "responds over TCP, but has sent no gossip",
    );
    network.heal();
    terminal.run(&format!("{on_first} flockmq cluster wait --converged --nodes 2"));
    assert_has(&terminal.run(&format!("{on_first} flockmq doctor; true")), "The settings of 2 nodes match.");
}

#[cfg(feature = "raft")]
#[test]
fn an_invited_node_joins_the_raft_group() {
    let (terminal, second) = (Terminal::new(), Ports::new());
    let (first, _first) = first_node(&terminal, "FLOCKMQ__CLUSTER__CONSISTENCY=raft", "--data-dir first");
    let (line, _) = invite(&terminal, &format!("flockmq invite --node {}", first.http));
    let _second = second.start(&terminal, &format!("{line} {} --name newcomer", second.flags()));
    assert_has(&terminal.run(&format!("flockmq cluster raft status --node {}", first.http)), "newcomer");
    let group = http::get(second.http, "/api/v1/cluster/raft").expect("an answer");
    assert_has(&group.body, r#""has_lease":true"#);
}

#[test]
fn a_node_that_cannot_invite_says_what_to_do() {
    let (terminal, ports) = (Terminal::new(), Ports::new());
    let invite = format!("flockmq invite --node {}", ports.http);
    let alone =
        ports.start(&terminal, &format!("flockmq serve --listen {} --http {}", ports.mqtt, ports.http));
    assert_has(&terminal.fail(&invite), "restart the node with `--cluster-listen");
    drop(alone);
    let files = Files::with_authorities(&["authority"]);
    files.issue("node", "authority");
    files.trust("node", &["authority"]);
    let [cert, key, ca] = ["node.crt", "node.key", "ca.crt"].map(|name| files.of("node").join(name));
    terminal.save("node.toml", &format!("[cluster.tls]\ncert = {cert:?}\nkey = {key:?}\nca = {ca:?}"));
    let _node = ports.start(&terminal, &format!("flockmq serve --config node.toml {}", ports.flags()));
    assert_has(&terminal.fail(&invite), "private keys are not copied");
}

#[test]
fn a_client_key_is_named_and_not_copied() {
    let (terminal, second) = (Terminal::new(), Ports::new());
    terminal.run("flockmq cert demo");
    let tls = "cafile = 'certs/ca.crt'\ncert = 'certs/server.crt'\nkey = 'certs/server.key'";
    let url = format!("https://127.0.0.1:{}/login", free_port());
    terminal.save("node.toml", &format!("[[auth.source]]\ntype = 'http'\nurl = '{url}'\n{tls}"));
    let flags = format!("--config node.toml --data-dir first --seed '[::1]:{}'", free_port());
    let (first, _first) = first_node(&terminal, "FLOCKMQ__CLUSTER__JOIN_GRACE=0s", &flags);
    let (line, notes) = invite(&terminal, &format!("flockmq invite --node {}", first.http));
    assert_has(&notes, "auth.source.0.key is part of a key pair and is not copied");
    assert_has(&notes, "auth.source.0.url refers to a server on loopback");
    let _second = second.start(&terminal, &format!("{line} {}", second.flags()));
    terminal.fail("grep -r 'PRIVATE KEY' */invited");
    assert_has(&terminal.run("cat */invited/flockmq.toml"), "certs/server.key");
}

#[test]
fn invited_nodes_find_each_other_again_without_their_only_seed() {
    let (terminal, second, third) = (Terminal::new(), Ports::new(), Ports::new());
    let (first, inviter) = first_node(&terminal, "", "--data-dir first");
    let invited = [(&second, "second"), (&third, "third")];
    let nodes = invited.map(|(ports, data)| {
        let (line, _) = invite(&terminal, &format!("flockmq invite --node {}", first.http));
        // Nodes that are invited at the same moment have only this seed.
        ports.start(&terminal, &format!("{line} {} -d {data} --seed {}", ports.flags(), first.cluster))
    });
    terminal.run(&format!("flockmq cluster wait --converged --nodes 3 --node {}", second.http));
    // The acknowledgement follows a commit, so the node has stored the members too.
    Client::connect(second.mqtt, &Options::new(Version::V5, "writer")).retain("stored", b"yes");
    drop((inviter, nodes));

    let restart = || {
        let nodes = invited.map(|(ports, data)| ports.start(&terminal, &format!("flockmq serve -d {data}")));
        terminal.run(&format!("flockmq cluster wait --converged --nodes 2 --node {}", second.http));
        let seeds = terminal.run(&format!("flockmq cluster seeds --node {}", second.http));
        assert!(!seeds.contains(&third.cluster.to_string()), "{seeds}");
        drop(nodes);
    };
    restart();

    // Release 0.4.0 kept the addresses in a file, and not in the store.
    terminal.run("rm -r second/store second/last-commit third/store third/last-commit");
    // Release 0.4.0 did not store replicas, so its data directories have no folder `cluster`.
    terminal.run("rm -r second/cluster third/cluster");
    terminal.save("second/invited/members", &format!("{}\n{}\n", first.cluster, third.cluster));
    restart();
}

#[test]
fn removed_node_returns_with_an_invitation() {
    let (terminal, second) = (Terminal::new(), Ports::new());
    let (first, _first) = first_node(&terminal, "", "--data-dir first");
    let start_invited = || {
        let (line, _) = invite(&terminal, &format!("flockmq invite --node {}", first.http));
        let node = second.start(&terminal, &format!("{line} {} -d second --name second", second.flags()));
        terminal.run(&format!("flockmq cluster wait --converged --nodes 2 --node {}", first.http));
        node
    };
    drop(start_invited());
    let status = || terminal.run(&format!("flockmq cluster status --node {}", first.http));
    wait_until("the node is gone", PATIENCE, status, |status| {
        status.contains(" down ") || status.contains(" left ")
    });
    terminal.run(&format!("flockmq cluster remove second --force --node {}", first.http));
    terminal.run("rm -r second/invited");
    drop(start_invited());
}

#[test]
fn files_for_other_systems_travel_and_a_note_has_the_number_of_its_seed() {
    let (terminal, elsewhere, second) = (Terminal::new(), Terminal::new(), Ports::new());
    let closed = format!("http://127.0.0.1:{}", free_port());
    terminal.save("signing", "whsec_c2lnbnMgZWFjaCByZXF1ZXN0");
    terminal.save("headers", "x-key: value");
    let config = format!(
        "[[webhook]]\nname = 'hook'\nurl = '{closed}/hook'\nsource = 't'\nsecret_file = 'signing'\n\
         [[auth.source]]\ntype = 'http'\nurl = '{closed}/login'\nheaders_file = 'headers'\n"
    );
    terminal.save("node.toml", &config);
    let flags = format!("--config node.toml --data-dir first --seed etcd:{closed}/flock");
    let (first, _first) = first_node(&terminal, "", &flags);
    let (line, notes) = invite(&terminal, &format!("flockmq invite --node {}", first.http));
    assert_has(&notes, "cluster.node_address.0 refers to a server on loopback");
    let _second = second.start(&elsewhere, &format!("{line} {}", second.flags()));
    assert_eq!(elsewhere.run("cat */invited/*secret_file"), terminal.read("signing"));
    assert_eq!(elsewhere.run("cat */invited/*headers_file"), terminal.read("headers"));
}
