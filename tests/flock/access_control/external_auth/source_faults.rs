//! A source's bad moment destroys nothing: ambiguous answers, failing clients and invalid rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use serde_json::{Value, json};

use super::grants::{NOT_AUTHORIZED, STAFF, fin, publish_packet, run, staff};
use super::service::{Reply, Service};
use super::{ACCEPTED, NO_HOLD, UNAVAILABLE, connect, log_in, rights};
use crate::access_control::managed_access::ask;
use crate::access_control::rule_changes::topics_before;
use crate::monitoring::refusal_logs::{line, start};
use crate::support::PATIENCE;
use crate::support::mqtt::{Client, Silence, Version};
use crate::support::node::Node;

/// A service that lets everybody in and allows everything. About topics below `b/`, and about superusers, it answers with
/// the returned status: 204 allows, and 200 denies.
fn service() -> (Service, Arc<AtomicU16>) {
    let status = Arc::new(AtomicU16::new(204));
    let shared = Arc::clone(&status);
    let service = Service::start(move |request| match shared.load(Ordering::Relaxed) {
        _ if request.path != "/super" && !request.field("topic").starts_with("b/") => Reply::status(204),
        200 => Reply::allow_if(false),
        status => Reply::status(status),
    });
    (service, status)
}

fn answer(node: &Node, status: &AtomicU16, new: u16) {
    status.store(new, Ordering::Relaxed);
    run(node, &["auth", "refresh"]);
}

/// The payloads that a client gets before a message that is sent to it now.
fn received(lamp: &mut Client, writer: &mut Client) -> Vec<String> {
    writer.publish("a/end", b"", 1);
    lamp.messages_before("a/end").iter().map(|it| String::from_utf8_lossy(&it.payload).into_owned()).collect()
}

#[test]
fn an_ambiguous_answer_suspends_a_subscription_and_only_a_denial_ends_it() {
    let (service, status) = service();
    let flock = start(&format!("{STAFF}{}", service.source("url = 'URL'\nacl_url = 'URL'")));
    let node = &flock.nodes[0];
    let (mut lamp, mut writer) = (Client::connect(node.mqtt(), &fin(Version::V5)), staff(node, "writer"));
    ["a/#", "b/#"].iter().for_each(|filter| lamp.subscribe(filter, 1));

    answer(node, &status, 404);
    for (topic, payload, qos) in
        [("b/1", "first", 1), ("b/1", "lost", 0), ("a/1", "passes", 1), ("b/2", "second", 1)]
    {
        writer.publish(topic, payload.as_bytes(), qos);
    }
    assert_eq!(received(&mut lamp, &mut writer), ["passes"]);
    let explained = ask(node, "GET /api/v1/explain?topic=b/1&client=lamp", &Value::Null);
    assert_eq!(explained["copies"][0]["reason"], "suspended", "{explained}");
    lamp = lamp.move_to(node.mqtt(), &fin(Version::V5));
    writer.publish("b/1", b"third", 1);
    assert!(received(&mut lamp, &mut writer).iter().all(|it| it == "passes"));
    answer(node, &status, 204);
    assert_eq!([(); 3].map(|()| lamp.expect_message().payload), [&b"first"[..], b"second", b"third"]);

    answer(node, &status, 404);
    writer.publish("b/1", b"secret", 1);
    answer(node, &status, 200);
    answer(node, &status, 204);
    writer.publish("b/1", b"unsubscribed", 1);
    assert_eq!(received(&mut lamp, &mut writer), [""; 0]);
    assert_eq!(node.metric_of("flockmq_messages_dropped_total", "not_authorized"), 2.0);
}

#[test]
fn an_automatic_subscription_and_a_superuser_outlast_an_ambiguous_answer() {
    let (service, status) = service();
    let automatic = "[[auto_subscribe]]\nfilter = 'b/%u'\nqos = 1\n";
    let flock = start(&format!("{STAFF}{}{automatic}", service.source("url = 'URL'\nacl_url = 'URL'")));
    let node = &flock.nodes[0];
    answer(node, &status, 404);
    let (mut lamp, mut writer) = (Client::connect(node.mqtt(), &fin(Version::V5)), staff(node, "writer"));
    lamp.subscribe("a/#", 1);
    writer.publish("b/fin", b"", 1);
    assert_eq!(received(&mut lamp, &mut writer), [""; 0]);
    answer(node, &status, 204);
    assert_eq!(lamp.expect_message().topic, "b/fin");

    let ends = "[[auth.rule]]\npermission = 'allow'\ntopic = ['a/#']\n";
    let flock =
        start(&format!("{STAFF}{ends}{}", service.source("url = 'URL'\nsuperuser_url = 'URL/super'")));
    let node = &flock.nodes[0];
    let (mut lamp, mut writer) = (Client::connect(node.mqtt(), &fin(Version::V5)), staff(node, "writer"));
    ["a/#", "c/#"].iter().for_each(|filter| lamp.subscribe(filter, 1));
    answer(node, &status, 404);
    writer.publish("c/1", b"", 1);
    assert_eq!(received(&mut lamp, &mut writer), [""; 0]);
    answer(node, &status, 204);
    assert_eq!(lamp.expect_message().topic, "c/1");
}

#[test]
fn clients_whose_logins_fail_lock_nobody_else_out() {
    let service =
        Service::start(|request| Reply::status(if request.field("password") == "odd" { 500 } else { 204 }));
    let flock = start(&(service.source("url = 'URL'") + NO_HOLD));
    let node = &flock.nodes[0];
    for user in ["fin", "ann", "bob"] {
        assert_eq!(["a", "b", "c", "d", "e", user].map(|user| log_in(node, user, "odd")), [UNAVAILABLE; 6]);
        assert_eq!(log_in(node, user, "feather"), ACCEPTED);
    }
}

#[test]
fn an_invalid_rule_is_skipped_if_it_allows_and_suspends_its_users_if_it_denies() {
    let service = Service::start(|_| Reply::status(500));
    let set = |rules: Value| {
        service.answer(move |request| match (request.path.as_str(), request.field("user")) {
            ("/acl", "fin") => Reply::body(&rules),
            ("/acl", _) => Reply::body(json!({ "a/#": 3 })),
            _ => Reply::body(1),
        });
    };
    set(json!({ "a/#": 3, "valve": 3 }));
    let flock = start(&format!(
        "{STAFF}{}{NO_HOLD}",
        service.source("layout = 'comqtt'\nurl = 'URL'\nacl_url = 'URL/acl'")
    ));
    let node = &flock.nodes[0];
    let (mut lamp, mut writer) = (Client::connect(node.mqtt(), &fin(Version::V5)), staff(node, "writer"));
    lamp.subscribe("a/#", 1);

    set(json!({ "a/#": 3, "$share/workers/jobs/#": 1 }));
    run(node, &["auth", "refresh"]);
    assert_eq!((lamp.try_publish("valve", b""), log_in(node, "fin", "x")), (Some(NOT_AUTHORIZED), ACCEPTED));
    line(node, &["invalid rule", "skipped"]);
    assert!(0.0 < node.metric_of("flockmq_auth_skipped_rules_total", "http"));

    set(json!({ "a/#": 3, "a/#/secret": 0 }));
    ask(node, "POST /api/v1/auth/refresh", &json!({}));
    writer.publish("a/kept", b"", 1);
    assert_eq!((lamp.try_publish("a/own", b""), log_in(node, "fin", "x")), (Some(0x83), UNAVAILABLE));
    assert_eq!(rights(&mut connect(node, "ann", "x"), "a/other"), (true, true));
    set(json!({ "a/#": 3 }));
    run(node, &["auth", "refresh"]);
    writer.publish("a/end", b"", 1);
    assert_eq!(topics_before(&mut lamp, "a/end"), ["a/kept", "a/other"]);
}

#[test]
fn a_missing_route_acknowledges_no_message_and_a_refusal_by_404_closes_nothing() {
    let (service, status) = service();
    let flock = start(&service.source("url = 'URL'\nacl_url = 'URL'"));
    let node = &flock.nodes[0];
    let mut lamp = Client::connect(node.mqtt(), &fin(Version::V311));
    lamp.publish("a/1", b"", 1);
    status.store(404, Ordering::Relaxed);
    lamp.publish("b/1", b"refused", 1);

    service.answer(|_| Reply::status(404));
    lamp.send(&publish_packet(Version::V311, "a/2", 1, ""));
    assert_eq!(lamp.next_packet(PATIENCE), Err(Silence::Closed));
    assert!(
        ask(node, "GET /api/v1/auth/status", &Value::Null)
            .to_string()
            .contains(r#"acl_url returns \"not found"#)
    );
}
