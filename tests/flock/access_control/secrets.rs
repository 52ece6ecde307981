//! Configured secrets reach no viewer by any route, and the doctor compares them all the same.

use serde_json::Value;

use crate::bridges::workers::{client, command, json};
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::monitoring::doctor::{findings, wait_findings};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, http, wait_until};

/// Every secret has the word `hush`. The service at `ECHO` quotes each request in its error.
const WITH_SECRETS: &str = r#"
[[auth.source]]
type = "http"
url = "http://ECHO/hush-1/${username}"
[[auth.source]]
type = "jwt"
jwks_url = "http://ECHO/hush-2"
claims = { tenant = "hush-3" }
[[webhook]]
name = "push"
url = "http://ECHO/hush-4"
user = "hush-5"
when = "json.key != 'hush-6'"
body = { token = "hush-7", nested = ["hush-8"] }
[[bridge]]
name = "graphs"
type = "influxdb"
servers = ["http://ECHO/write?db=a&p=hush-of-the-query"]
[[bridge.out]]
source = "t"
tags = { key = "hush-9" }
fields = { value = 1 }
"#;

#[test]
fn no_route_shows_a_viewer_a_secret() {
    let echo = Service::start(|request| {
        let error = format!("cannot serve {}?{}", request.path, request.query);
        Reply::Answer(500, String::new(), serde_json::json!({ "error": error }).to_string())
    });
    let flock = Flock::start_with(2, |number, spec| {
        spec.auth_lines =
            WITH_SECRETS.replace("ECHO", &echo.address.to_string()).replace("-7", &format!("-7{number}"));
        spec.environment.push(("FLOCKMQ__HTTP__ALLOW_CHANGES".to_owned(), "false".to_owned()));
    });
    let node = &flock.nodes[0];
    assert!(Client::refusal(node.mqtt(), &Options::new(Version::V5, "c").user("fin", "word")).is_some());
    client(node, "sensor").publish("t", br#"{"key": "a"}"#, 1);
    let bridges = || json(node, "/api/v1/bridges").to_string();
    wait_until("the error is quoted", PATIENCE, bridges, |it| it.contains("cannot serve /write"));

    let document = json(node, "/api/v1/openapi.json");
    let peer = node.status().node("node2").unwrap().id.clone();
    let mut shown = command(node, &["config", "show"]);
    for (path, _) in document["paths"].as_object().unwrap().iter().filter(|(_, it)| it["get"].is_object()) {
        // This answer does not end.
        if path == "/api/v1/live" {
            continue;
        }
        let path = path.replace("{name}", "graphs").replace("{id}", "c").replace(['{', '}'], "");
        let elsewhere = path.replace("/api/v1/", &format!("/api/v1/at/{peer}/"));
        shown.extend([path, elsewhere].iter().filter_map(|it| Some(http::get(node.http(), it).ok()?.body)));
    }
    assert_has(&shown, "webhook.0.body.token");
    assert_has(&shown, "(not shown) (variant 2)");
    assert_eq!(shown.find("hush").map(|at| &shown[at.saturating_sub(200)..at + 10]), None);
    assert_eq!(http::get(node.http(), "/fingerprints/key").unwrap().status, 404);
    assert!(
        echo.take_requests().iter().all(|it| it.method != "OPTIONS" && it.method != "HEAD" || it.path == "/")
    );
}

#[test]
fn doctor_compares_the_secrets_that_are_in_force() {
    let terminal = Terminal::new();
    terminal.run("echo old-secret | tee file0 > file1");
    let flock = Flock::start_with(2, |number, spec| {
        let file = terminal.path(&format!("file{number}"));
        spec.auth_lines = format!(
            "[[auth.source]]\ntype = 'jwt'\nsecret_file = {file:?}\n\
             [[auth.source]]\ntype = 'jwt'\nsecret = 'secret-{number}'\n"
        );
    });
    let (first, second) = (&flock.nodes[0], &flock.nodes[1]);
    let differing = |node: &Node| -> Vec<String> {
        let lines = findings(node.http()).into_iter().filter(|it| it.starts_with("warning settings"));
        lines.map(|it| it.split_once(": ").unwrap().1.to_owned()).collect()
    };
    let inline = "`auth.source.1.secret` differs: variant 1 on node1; variant 2 on node2.";
    terminal.run("printf new-secret | tee file0 > file1");
    assert_eq!(differing(first), [inline]);
    command(second, &["reload"]);
    assert_eq!(differing(first), [&inline.replace("1.secret", "0.secret_file"), inline]);
    command(first, &["reload"]);
    assert_eq!(differing(first), [inline]);
    let diff = terminal.fail(&format!("flockmq config diff --cluster --node {} >&2", first.http()));
    assert_has(&diff, "auth.source.1.secret");
}

#[test]
fn doctor_probes_sources_and_bridges_and_notes_dead_letters() {
    let (service, closed) = (Service::start(|_| Reply::status(401)), free_port());
    let (open, hub) = (service.address, Flock::start(1));
    let flock = Flock::start_with(1, |_, spec| {
        spec.auth_lines = format!(
            "[[auth.source]]\ntype = 'http'\nname = 'away'\nurl = 'http://127.0.0.1:{closed}'\n\
             [[auth.source]]\ntype = 'http'\nname = 'here'\nurl = 'http://{open}'\n\
             [[auth.source]]\ntype = 'jwt'\njwks_url = 'http://{open}/keys'\n\
             [[webhook]]\nname = 'hook'\nurl = 'http://{open}/hook'\ndead_letter = 'failed'\n\
             [[bridge]]\nname = 'cloud'\ntype = 'mqtt'\nclient_id = 'site'\n\
             servers = ['{}', '127.0.0.1:{closed}']\n[[bridge.out]]\nsource = 'a'\n",
            hub.nodes[0].mqtt()
        );
    });
    let (node, warning) =
        (&flock.nodes[0], "anyone who may subscribe to \"failed\" can read the failed messages of hook");
    let expected = [
        ("critical source", "away is failing: cannot connect"),
        ("critical source", "jwt is failing: jwks_url: the status is 401"),
        ("warning bridge", "the login step failed: HTTP 401"),
        ("warning bridge", &format!("cloud cannot use 127.0.0.1:{closed}")),
        ("note dead_letter", warning),
    ];
    wait_findings(node.http(), &expected);
    let passed = json(node, "/api/v1/doctor")["passed"].to_string();
    assert_has(&passed, "here responds");
    assert_has(&passed, &format!("cloud reaches {}", hub.nodes[0].mqtt()));
    let sources = json(node, "/api/v1/auth/status").to_string();
    assert_eq!(sources.matches("unused").count(), 3, "probes are not counted: {sources}");

    let (terminal, file) = (Terminal::new(), "node.toml");
    std::fs::copy(node.config_path(), terminal.path(file)).unwrap();
    assert_has(&terminal.run(&format!("flockmq check-config {file}")), warning);
    assert_has(&node.log(), "can read the failed messages of hook");
    let without_node = terminal.output(&format!("flockmq doctor --json --node 127.0.0.1:{closed} -c {file}"));
    let report: Value = serde_json::from_slice(&without_node.stdout).unwrap();
    assert_has(&report["findings"].to_string(), "away is failing");
}
