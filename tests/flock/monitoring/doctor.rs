//! `flockmq doctor`: each finding is provoked at real nodes, and the bundle has no secret and no payload.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::fixtures::network::{Network, Traffic};
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::membership::invitations::Ports;
use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::flockmq;
use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_until};

const TLS_LISTENER: &str = "[[listener]]\ntype = 'tls'\nbind = '127.0.0.1:0'\n\
                            tls = { cert = 'certs/server.crt', key = 'certs/server.key' }\n";

/// The findings, each as `severity check node: text`. Checks their remedies and the exit code.
pub(crate) fn findings(node: SocketAddr) -> Vec<String> {
    let output = flockmq(&["doctor", "--json", "--node", &node.to_string()]);
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let line = |finding: &Value| {
        let [severity, check, node, text, remedy] = ["severity", "check", "node", "text", "remedy"]
            .map(|field| finding[field].as_str().expect("text"));
        assert!(!remedy.is_empty(), "{finding}");
        format!("{severity} {check} {node}: {text}")
    };
    let lines: Vec<String> = report["findings"].as_array().expect("a list").iter().map(line).collect();
    assert_eq!(output.status.code(), Some(lines.iter().any(|it| !it.starts_with("note")).into()), "{report}");
    lines
}

/// Waits until each pair is the beginning and a further part of a finding.
#[track_caller]
pub(crate) fn wait_findings(node: SocketAddr, expected: &[(&str, &str)]) {
    let has_all = |lines: &Vec<String>| {
        expected.iter().all(|(head, part)| lines.iter().any(|it| it.starts_with(head) && it.contains(part)))
    };
    wait_until(&format!("{expected:?}"), PATIENCE, || findings(node), has_all);
}

#[test]
fn a_sound_flock_passes_and_blocked_ports_are_named() {
    let Some(network) = Network::new(2) else { return };
    let mut flock = Flock::start_with(2, |number, spec| {
        network.place(number, spec);
        spec.in_memory = true;
    });
    let first = flock.nodes[0].http();
    let is_sound =
        |lines: &Vec<String>| lines.len() == 2 && lines.iter().all(|it| it.starts_with("note disk"));
    wait_until("only the missing disks are noted", PATIENCE, || findings(first), is_sound);
    network.cut(Traffic::Udp, &[0], &[1]);
    wait_findings(
        first,
        &[("warning udp node1", "node2 responds over TCP"), ("warning udp node2", "node1 responds over TCP")],
    );
    network.heal();
    network.cut(Traffic::Tcp, &[0], &[1]);
    wait_findings(first, &[("critical tcp node1", "node2 cannot be reached"), ("critical node node2", "")]);
    flock.nodes[1].kill();
    network.heal();
    wait_findings(first, &[("critical alarm node2", "node2 is down")]);
}

#[test]
fn the_faults_of_another_node_are_found_from_the_first() {
    let (terminal, first, second, clock) = (Terminal::new(), Ports::new(), Ports::new(), Clock::new());
    let _first = first.start(&terminal, &format!("flockmq serve --name good {}", first.flags()));
    // A copy of the program with another version of the same length.
    let version = env!("CARGO_PKG_VERSION");
    let (pattern, other) = (version.replace('.', r"\."), format!("9{}", &version[1..]));
    terminal.run(&format!("sed 's/{pattern}/{other}/g' \"$(command -v flockmq)\" > other && chmod +x other"));
    terminal.run("flockmq cert demo");
    let config = format!(
        "data_dir = 'data'\n[cluster]\nlisten = '{}'\nnode_address = ['{}', '127.0.0.1:{}']\njoin_grace = '0s'\n\
         [mqtt]\nmax_qos = 1\n[sessions]\nmax_queue_memory = '1000GiB'\n[[listener]]\nbind = '{}'\n{TLS_LISTENER}",
        second.cluster,
        first.cluster,
        free_port(),
        second.mqtt
    );
    terminal.save("node.toml", &config);
    let variables: Vec<String> =
        clock.environment().iter().map(|(name, value)| format!("{name}={value}")).collect();
    let limited = format!("prlimit --nofile=512 env {}", variables.join(" "));
    let _second = second
        .start(&terminal, &format!("{limited} ./other serve -c node.toml --name bad --http {}", second.http));
    terminal.run(&format!("flockmq cluster wait --nodes 2 --node {}", first.http));
    clock.set("+30");
    let expected = [
        ("warning descriptors bad", "of 512"),
        ("warning memory bad", "sessions.max_queue_memory"),
        ("warning clock bad", "ahead of that of good"),
        ("warning version bad", other.as_str()),
        ("warning tcp bad", "The seed"),
        ("warning settings", "`mqtt.max_qos` differs: 1 on bad; 2 on good"),
        ("warning settings", "`listener.1` is missing on good"),
    ];
    wait_findings(first.http, &expected);
    clock.set("+725d");
    wait_findings(
        second.http,
        &[("warning certificate bad", "expires within"), ("critical clock good", "behind")],
    );
    clock.set("+731d");
    wait_findings(second.http, &[("critical certificate bad", "has expired")]);
    clock.set("@2001-01-01 00:00:00");
    terminal.save("certs/server.key", "broken");
    wait_findings(
        second.http,
        &[("critical certificate bad", "next start"), ("critical clock bad", "time before")],
    );
}

#[test]
fn another_secret_is_not_taken_for_a_closed_port() {
    let (terminal, first, second) = (Terminal::new(), Ports::new(), Ports::new());
    terminal.save("right", "the-secret-of-the-first-node");
    terminal.save("wrong", "the-secret-of-the-second-node");
    let _first = first.start(&terminal, &format!("flockmq serve --secret-file right {}", first.flags()));
    let command = format!("flockmq serve --secret-file wrong --seed {} {}", first.cluster, second.flags());
    let _second = second.start(&terminal, &command);
    wait_findings(second.http, &[("critical tcp", "responds, but the handshake fails")]);
    assert_has(
        &terminal.fail(&format!("flockmq doctor --node {} >&2", second.http)),
        "Give both nodes the same secret",
    );
}

#[test]
fn reports_tell_nodes_of_one_name_apart() {
    let (terminal, first, second) = (Terminal::new(), Ports::new(), Ports::new());
    let serve = format!("flockmq serve --name vm --seed {}", first.cluster);
    let _nodes = [&first, &second].map(|ports| ports.start(&terminal, &format!("{serve} {}", ports.flags())));
    terminal.run(&format!("flockmq cluster wait --converged --nodes 2 --node {}", first.http));
    let backup = terminal.run(&format!("flockmq backup create flock.backup --node {}", first.http));
    for ports in [&first, &second] {
        let answer = crate::support::http::get(ports.http, "/api/v1/cluster").expect("an answer");
        let status: Value = serde_json::from_str(&answer.body).expect("JSON");
        let label = format!("vm ({:.8})", status["id"].as_str().expect("an id"));
        assert_has(&backup, &label);
        wait_findings(first.http, &[("note disk", label.as_str())]);
    }
}

#[test]
fn without_a_node_the_machine_and_the_file_are_checked() {
    let (terminal, Ports { mqtt, cluster, http }, seed) = (Terminal::new(), Ports::new(), free_port());
    let disk = rustix::fs::statvfs(terminal.path("")).expect("a disk");
    let free = disk.f_bavail * disk.f_frsize;
    for (reserve, finding) in [(free / 4 * 3, "warning: disk"), (free * 2, "critical: disk")] {
        let config = format!(
            "data_dir = 'data'\ndisk_reserve = {reserve}\n[http]\nbind = '{http}'\n[auth]\npassword_file = 'lost'\n\
             [cluster]\nlisten = '{cluster}'\nnode_address = ['127.0.0.1:{seed}']\n\
             [[listener]]\nbind = '{mqtt}'\nmax_connections = 9000"
        );
        terminal.save("node.toml", &config);
        let limited = "TOKIO_WORKER_THREADS=1 prlimit --nofile=4096 --data=120000000";
        let report = terminal.fail(&format!("{limited} flockmq doctor --config node.toml >&2"));
        let always =
            ["cannot reach a node", "auth.password_file", "warning: tcp", "9000 clients", "little room"];
        always.iter().chain([&finding]).for_each(|part| assert_has(&report, part));
    }
    terminal.save("node.toml", "[mqtt");
    assert_has(
        &terminal.fail("flockmq doctor --config node.toml >&2"),
        "A node would not start: node.toml:1",
    );
    assert_has(&terminal.fail("flockmq doctor --config node.toml --bundle node.toml"), "it exists");
}

/// A configuration in which every secret has the word `hush`. Nothing listens at `CLOSED`.
const WITH_SECRETS: &str = r#"
[cluster]
secret = "hush-of-the-cluster"
accepted_secret_file = "accepted"
[http]
token_file = "token"
[log]
level = "debug"
file = "node.log"
[auth]
password_file = "passwords"
[[auth.source]]
type = "http"
url = "http://CLOSED/hush-path?key=hush-query"
headers = { authorization = "hush-header" }
params = { key = "hush-parameter" }
[[auth.rule]]
permission = "allow"
topic = ["t/#", "hush-rule"]
"#;

#[test]
fn the_bundle_has_no_secret_and_no_payload() {
    let (mut terminal, first, second) = (Terminal::new(), Ports::new(), Ports::new());
    terminal.replace("CLOSED", format!("127.0.0.1:{}", free_port()));
    terminal.run("flockmq cert demo && echo hush-password | flockmq passwd passwords fin");
    terminal.save("accepted", "hush-of-the-rotation");
    terminal.save("token", "hush-token-of-the-operator");
    terminal
        .save("node.toml", &format!("{WITH_SECRETS}[[listener]]\nbind = '{}'\n{TLS_LISTENER}", first.mqtt));
    let ports = format!("--cluster-listen {} --http {}", first.cluster, first.http);
    let _first = first.start(&terminal, &format!("flockmq serve -c node.toml -d first {ports}"));
    let node = format!("--node {}", first.http);
    let line = terminal.run(&format!("flockmq invite {node} 2> notes"));
    let variable = "FLOCKMQ__AUTH__SOURCE__0__URL=http://CLOSED/hush-variable";
    let _second = second.start(&terminal, &format!("env {variable} {} {}", line.trim(), second.flags()));
    terminal.run(&format!("echo hush-managed | flockmq users add ann {node}"));
    let key = terminal.run(&format!("flockmq keys create deploy --role operator {node} 2> notes"));

    let fin = |id| Options::new(Version::V5, id).user("fin", "hush-password");
    let mut away = Client::connect(second.mqtt, &fin("away").persistent());
    away.subscribe("t/#", 1);
    away.disconnect();
    let mut writer = Client::connect(first.mqtt, &fin("writer").will("t/will", b"hush-will", 1));
    writer.publish("t/hush-topic", b"hush-queued", 1);
    writer.publish("$delayed/600/t/later", b"hush-delayed", 1);
    writer.retain("t/kept", b"hush-retained");
    let mistaken = Options::new(Version::V5, "hush-id").user("hush-as-a-name", "hush-wrong");
    assert!(Client::refusal(first.mqtt, &mistaken).is_some());

    let (hash, tls_key, encoded) =
        (terminal.read("passwords"), terminal.read("certs/server.key"), STANDARD.encode("hush-"));
    let hash = hash.trim().rsplit(['$', ':']).next().expect("a hash");
    let token = line.split(['.', '@']).nth(1).expect("a token");
    let secrets =
        ["hush", &encoded[..6], "68757368", key.trim(), hash, token, tls_key.lines().nth(1).expect("a key")];
    terminal.save("broken.toml", "[cluster]\nlisten = 'hush-in-the-wrong-line'");
    for (target, files, part) in [
        (node.as_str(), 8, "`auth.source.0.url` differs"),
        ("--node CLOSED -c node.toml", 3, "auth.source.0.url"),
        ("--node CLOSED -c broken.toml", 2, "cluster.listen"),
    ] {
        terminal.fail(&format!("flockmq doctor {target} --bundle report.tar.gz"));
        let (names, text) = (terminal.run("tar tzf report.tar.gz"), terminal.run("tar xzOf report.tar.gz"));
        assert!(names.lines().count() == files && !names.contains(".error"), "{names}");
        assert_has(&text, part);
        let leaks: Vec<&str> =
            text.lines().filter(|line| secrets.iter().any(|it| line.contains(it))).collect();
        assert!(leaks.is_empty(), "{leaks:#?}");
    }
}
