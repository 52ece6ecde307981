//! `flockmq auth`, its routes, and the alarm.

use serde_json::{Value, json};

use super::service::{Reply, Request, Service};
use super::tokens::Signer;
use super::{ACCEPTED, NO_HOLD, REFUSED, UNAVAILABLE, connect, log_in, wait_login};
use crate::access_control::managed_access::ask_as;
use crate::fixtures::terminal::{PASSWORD, assert_has, documented};
use crate::monitoring::refusal_logs::{line, start};
use crate::operations::status_output::{terminal_at, words};
use crate::support::flock::Flock;
use crate::support::{PATIENCE, wait_until};

const COMQTT: &str = "layout = 'comqtt'\nurl = 'URL/auth'\nacl_url = 'URL/acl'\ncache = '1h'";

fn plant(request: &Request) -> Reply {
    match &*request.path {
        "/acl" => Reply::body(json!({ "plant/fin/#": 3 })),
        _ => Reply::body(u8::from(request.field("password") == PASSWORD)),
    }
}

#[test]
fn a_trial_names_the_source_and_the_rule_that_decide() {
    let service = Service::start(plant);
    let tokens = "[[auth.source]]\ntype = 'jwt'\nsecret = 'quill'\n";
    let flock = start(&format!("{tokens}{}", service.source(COMQTT)));
    let (node, terminal) = (&flock.nodes[0], terminal_at(&flock.nodes[0]));
    let said: String = documented("flockmq auth try").iter().map(|command| terminal.run(command)).collect();
    for part in [
        "alone http http unused",
        "login allowed by source http",
        "publish allowed by",
        "allow all plant/fin/#",
    ] {
        assert_has(&words(&said), part);
    }
    assert_has(&terminal.run("! flockmq auth try --user fin --topic '#'"), "subscribe  denied by");
    assert_has(&terminal.run("! echo hush | flockmq auth try --user fin"), "denied by source http");
    assert_has(&terminal.fail("flockmq auth try --listener none"), "the listeners are: tcp");
    let token = Signer::of_secret("quill").token(json!({ "groups": ["ops"], "padding": "x".repeat(8_000) }));
    terminal.save("token", &token);
    let said = terminal.run("flockmq auth try --user $(cat token) < token");
    assert_has(&words(&said), "allowed by source jwt user fin groups ops expires in");
    line(node, &["change requested", "POST /api/v1/auth/try", "user=(token)"]);
    assert!(!node.log().contains("hush") && !node.log().contains(&token[..40]));

    let (_, key) = ask_as("", node, "POST /api/v1/keys", &json!({ "name": "watcher", "role": "viewer" }));
    let as_viewer = |request, body| ask_as(key["token"].as_str().unwrap(), node, request, &body).0;
    assert_eq!(as_viewer("GET /api/v1/auth/status", Value::Null), 200);
    assert_eq!(
        ["POST /api/v1/auth/try", "POST /api/v1/auth/refresh"].map(|it| as_viewer(it, json!({}))),
        [403; 2]
    );
}

#[test]
fn a_refresh_reaches_all_nodes_and_names_those_that_it_misses() {
    let service = Service::start(plant);
    let mut flock = Flock::start_with(2, |_, spec| spec.auth_lines = service.source(COMQTT));
    let (terminal, far) = (terminal_at(&flock.nodes[0]), &flock.nodes[1]);
    let mut clients = ["fin", "kim"].map(|user| connect(far, user, PASSWORD));
    let mut wait_rights = |wanted: [u8; 2]| {
        let look = || clients.each_mut().map(|client| client.try_subscribe("plant/fin/1", 0));
        wait_until("the rights are renewed", PATIENCE, look, |codes| *codes == wanted);
    };
    service.answer(|_| Reply::body("{}"));
    assert_has(&words(&terminal.run("flockmq auth refresh --user fin")), "node2 emptied");
    wait_rights([0x87, 0]);
    assert_eq!(["fin", "kim"].map(|user| log_in(far, user, PASSWORD)), [REFUSED, ACCEPTED]);
    terminal.run("flockmq auth refresh");
    wait_rights([0x87; 2]);
    line(far, &["change requested", "(peer)", "POST /api/v1/auth/refresh", "user=fin"]);
    drop(service);
    assert_has(&terminal.fail("flockmq auth refresh"), "keep their previous permissions");
    flock.nodes[1].kill();
    assert_has(&terminal.fail("flockmq auth refresh"), "skipped: node2");
}

#[test]
fn a_source_that_is_down_raises_an_alarm_until_it_answers() {
    let service = Service::start(|_| Reply::status(502));
    let flock = start(&(service.source("name = 'accounts'\nurl = 'URL/auth?key=hush'") + NO_HOLD));
    let node = &flock.nodes[0];
    assert_eq!([(); 5].map(|()| log_in(node, "fin", "x")), [UNAVAILABLE; 5]);
    let alarms = || ask_as("", node, "GET /api/v1/alarms", &Value::Null).1["alarms"].to_string();
    let alarm = wait_until("the alarm is raised", PATIENCE, alarms, |it| it.contains("auth_source_down"));
    let status = words(&terminal_at(node).run("flockmq auth status"));
    assert_has(&status, "alone accounts http down 0 0 0 5");
    assert!(
        [&alarm, &status].iter().all(|it| it.contains("status is 502") && !it.contains("hush")),
        "{alarm} {status}"
    );
    service.answer(|_| Reply::status(204));
    wait_login(node, "fin", "x", ACCEPTED);
    wait_until("the alarm ends", PATIENCE, alarms, |it| !it.contains("auth_source_down"));
}
