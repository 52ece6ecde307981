//! The HTTP port of a real node: content negotiation, the `Host` check, tokens, pagination and idle connections.

use std::net::TcpStream;

use serde_json::Value;

use crate::fixtures::terminal::{Terminal, assert_has};
use crate::monitoring::refusal_logs::start;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version, is_timeout};
use crate::support::{PATIENCE, http, wait_for};

fn start_with_http_keys(keys: &[(&str, &str)]) -> Flock {
    Flock::start_with(1, |_, spec| {
        spec.environment
            .extend(keys.iter().map(|(key, value)| (format!("FLOCKMQ__HTTP__{key}"), (*value).to_owned())));
    })
}

#[test]
fn the_format_of_metrics_follows_the_accept_header() {
    const PLAIN: &str = "text/plain; version=0.0.4";
    const OPEN: &str = "application/openmetrics-text";
    let (flock, terminal) = (start(""), Terminal::new());
    for (accept, expected) in [
        ("*/*", OPEN),
        ("text/plain", PLAIN),
        ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", OPEN),
        ("text/plain;version=0.0.4;q=0.5,application/openmetrics-text;version=1.0.0;q=0.4", PLAIN),
        ("application/openmetrics-text; q=0, Text/Plain", PLAIN),
    ] {
        let head = terminal
            .run(&format!("curl -sS -D - -o body -H 'Accept: {accept}' {}/metrics", flock.nodes[0].http()));
        assert_has(&head, expected);
        assert_eq!(terminal.read("body").ends_with("# EOF\n"), expected == OPEN, "{accept}");
    }
}

#[test]
fn an_unknown_host_header_is_refused_against_dns_rebinding() {
    let (flock, terminal) = (start_with_http_keys(&[("HOST_NAMES", "broker.example")]), Terminal::new());
    for (host, status) in [
        ("localhost:8080", "200"),
        ("[::1]:8080", "200"),
        ("Broker.Example", "200"),
        ("other.example", "403"),
        ("127.0.0.1.other.example", "403"),
    ] {
        let url = format!("{}/api/v1/retained", flock.nodes[0].http());
        assert_eq!(
            terminal.run(&format!("curl -sS -o body -w '%{{http_code}}' -H 'Host: {host}' {url}")),
            status,
            "{host}"
        );
    }
}

#[test]
fn a_token_file_may_have_a_byte_order_mark_and_crlf() {
    let terminal = Terminal::new();
    terminal.run(r"printf '\357\273\277a-token-that-notepad-has-saved\r\n' > token");
    let file = terminal.path("token").display().to_string();
    let flock = start_with_http_keys(&[("ALLOW_CHANGES", "false"), ("TOKEN_FILE", &file)]);
    terminal.run(&format!("flockmq reload --token-file token --node {}", flock.nodes[0].http()));
}

#[test]
fn routes_are_paginated() {
    let flock = Flock::start(1);
    let node = &flock.nodes[0];
    let mut client = Client::connect(node.mqtt(), &Options::new(Version::V5, "lamp"));
    ["a", "b", "c"].into_iter().for_each(|filter| client.subscribe(filter, 0));
    flock.wait_route("c", &["node1"]);
    let page = |after: &str| -> Value {
        let after: String = after.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let answer = http::get(node.http(), &format!("/api/v1/cluster/routes?limit=2&after={after}"));
        serde_json::from_str(&answer.unwrap().body).unwrap()
    };
    let first = page("");
    let second = page(first["next"].as_str().expect("a cursor"));
    assert_eq!([&first, &second].map(|page| page["routes"].as_array().unwrap().len()), [2, 1]);
    assert!(second["next"].is_null(), "{second}");
}

#[test]
fn idle_connections_give_way_to_a_health_check() {
    let flock = start("");
    let at = flock.nodes[0].http();
    let idle = [(); 256].map(|()| TcpStream::connect(at).unwrap());
    wait_for("the health check is answered", PATIENCE, || {
        let answer = http::get(at, "/health/ready");
        // A request may be turned away while the idle connections are new, but it is never left waiting.
        assert!(!answer.as_ref().is_err_and(is_timeout), "{answer:?}");
        answer.ok().filter(|it| it.status == 200)
    });
    let is_closed =
        |stream: &&TcpStream| stream.set_nonblocking(true).is_ok() && stream.peek(&mut [0]).is_ok();
    assert!(idle.iter().filter(is_closed).count() < 8, "the answer came only after their timeout");
}
