//! The life of a grant: sessions, Wills, renewals, its end, and the questions about single packets.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::service::{Reply, Service};
use super::{REFUSED, UNAVAILABLE};
use crate::access_control::managed_access::ask_as;
use crate::access_control::rule_changes::topics_before;
use crate::monitoring::refusal_logs::{line, start};
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Silence, Version};
use crate::support::node::{Node, flockmq};
use crate::support::{PATIENCE, wait_for, wait_until, wire};

const UNANSWERED: u8 = 0x83;
pub(super) const NOT_AUTHORIZED: u8 = 0x87;
const MAXIMUM_CONNECT_TIME: u8 = 0xA0;

const JWT_SECRET: &str = "a secret that only this test and its node know";
/// Lets anonymous clients whose identifier begins with `staff` do everything.
pub(super) const STAFF: &str = "[[auth.rule]]\npermission = 'allow'\nclient_id = ['staff*']\n";

/// A service that lets everybody in, and allows the topics below some prefixes: by a list, or question by question.
pub(super) struct Permissions {
    service: Service,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    prefixes: Vec<&'static str>,
    fails: bool,
    asked: Vec<String>,
}

impl Permissions {
    pub(super) fn start(prefixes: &[&'static str]) -> Self {
        let state = Arc::new(Mutex::new(State { prefixes: prefixes.to_vec(), ..State::default() }));
        let shared = Arc::clone(&state);
        let service = Service::start(move |request| {
            let mut state = shared.lock();
            match request.path.as_str() {
                "/emqx" => Reply::allow_if(true),
                "/comqtt" => Reply::body(1),
                _ if state.fails => Reply::status(500),
                "/comqtt/acl" => {
                    Reply::body(state.prefixes.iter().map(|it| (format!("{it}/#"), 3)).collect::<Value>())
                }
                _ => {
                    let topic = request.field("topic").to_owned();
                    let allows = state.prefixes.iter().any(|it| topic.starts_with(&format!("{it}/")));
                    state.asked.push(topic);
                    Reply::allow_if(allows)
                }
            }
        });
        Self { service, state }
    }

    /// The section of a source that only gives permissions. The layout `emqx` asks, and `comqtt` lists.
    fn acl_only(&self, layout: &str) -> String {
        self.service.source(&format!("layout = '{layout}'\ntimeout = '8s'\nacl_url = 'URL/{layout}/acl'"))
    }

    pub(super) fn source(&self, layout: &str) -> String {
        format!("{}url = 'http://{}/{layout}'\n", self.acl_only(layout), self.service.address)
    }

    pub(super) fn allow(&self, prefixes: &[&'static str]) {
        self.state.lock().prefixes = prefixes.to_vec();
    }

    fn set_failing(&self, fails: bool) {
        self.state.lock().fails = fails;
    }
}

pub(super) fn fin(version: Version) -> Options {
    Options::new(version, "lamp").user("fin", "feather").persistent()
}

pub(super) fn staff(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, &format!("staff-{name}")))
}

pub(super) fn run(node: &Node, command: &[&str]) {
    let done = flockmq(&[command, &["--node", &node.http().to_string()]].concat());
    assert!(done.status.success(), "{command:?}: {done:?}");
}

pub(super) fn publish_packet(version: Version, topic: &str, qos: u8, payload: &str) -> Vec<u8> {
    wire::Publish::new(version, topic, payload.as_bytes()).qos(qos, 77).encode()
}

/// The reason code of the PUBACK for a message of an MQTT 5 client that receives nothing else.
fn publish_code(client: &mut Client, topic: &str) -> u8 {
    client.send(&publish_packet(Version::V5, topic, 1, ""));
    client.next_packet(PATIENCE).expect("a PUBACK").body.get(2).copied().unwrap_or(0)
}

fn jwt_source() -> String {
    format!("[[auth.source]]\ntype = 'jwt'\nsecret = '{JWT_SECRET}'\nleeway = '0s'\n")
}

/// A token that ends in so many seconds. Its user is `fin`, unless the claims name one.
fn token(seconds: u64, mut claims: Value) -> String {
    if claims["username"].is_null() {
        claims["sub"] = json!("fin");
    }
    claims["exp"] =
        json!(SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() + seconds);
    let key = jsonwebtoken::EncodingKey::from_secret(JWT_SECRET.as_bytes()).expect("a key");
    jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).expect("a token")
}

#[test]
fn a_user_of_a_source_outlasts_a_reload_and_owns_its_session_on_every_node() {
    let permissions = Permissions::start(&["a"]);
    let flock = Flock::start_with(2, |_, spec| spec.auth_lines = permissions.source("comqtt"));
    let mut lamp = Client::connect(flock.nodes[0].mqtt(), &fin(Version::V5));
    run(&flock.nodes[0], &["reload"]);
    for node in &flock.nodes {
        for thief in [fin(Version::V5).user("eve", "feather"), Options::new(Version::V5, "lamp")] {
            assert_eq!(Client::refusal(node.mqtt(), &thief), Some(NOT_AUTHORIZED));
        }
    }
    lamp.publish("a/1", b"", 1);
    assert_eq!(publish_code(&mut lamp, "b/1"), NOT_AUTHORIZED);
    let explained =
        crate::bridges::workers::command(&flock.nodes[1], &["explain", "b/1", "--publisher", "lamp"]);
    assert!(explained.contains("lamp may not publish to it"), "{explained}");
}

#[test]
fn wills_and_delayed_messages_are_judged_by_the_grant_and_later_by_local_denials() {
    for layout in ["emqx", "comqtt"] {
        let permissions = Permissions::start(&["a"]);
        let strict = start(&permissions.source(layout));
        let forbidden = fin(Version::V5).will("b/gone", b"", 1);
        assert_eq!(Client::refusal(strict.nodes[0].mqtt(), &forbidden), Some(NOT_AUTHORIZED), "{layout}");

        let flock = start(&format!("forbidden_will = 'drop'\n{STAFF}{}", permissions.source(layout)));
        let node = &flock.nodes[0];
        let mut watcher = staff(node, "watcher");
        watcher.subscribe("#", 1);
        let lamp = Client::connect(node.mqtt(), &forbidden);
        let lamp = lamp.move_to(node.mqtt(), &fin(Version::V5).will("a/denied", b"", 1));
        run(node, &["rules", "add", "deny", "--action", "publish", "--topic", "a/denied"]);
        let lamp = lamp.move_to(node.mqtt(), &fin(Version::V5).will("a/gone", b"", 1));
        let mut lamp = lamp.move_to(node.mqtt(), &fin(Version::V5));
        assert_eq!(publish_code(&mut lamp, "$delayed/1/b/later"), NOT_AUTHORIZED);
        lamp.publish("$delayed/1/a/later", b"", 1);
        lamp.disconnect();
        assert_eq!(topics_before(&mut watcher, "a/later"), ["a/gone"], "{layout}");
    }
}

#[test]
fn no_source_grants_the_name_of_a_local_user() {
    let flock = start(&format!("{}token_from = 'username'\n", jwt_source()));
    let node = &flock.nodes[0];
    let token = token(600, json!({ "padding": "x".repeat(10_000) }));
    let options = Options::new(Version::V5, "lamp").user(&token, "");
    let mut lamp = Client::connect(node.mqtt(), &options);
    let (_, listed) = ask_as("", node, "GET /api/v1/clients/lamp", &Value::Null);
    assert!(listed.to_string().contains("\"fin\"") && !listed.to_string().contains("eyJ"), "{listed}");

    assert_eq!(
        ask_as("", node, "POST /api/v1/users", &json!({ "name": "fin", "password": "feather" })).0,
        200
    );
    assert!(lamp.wait_closed(PATIENCE));
    assert_eq!(Client::refusal(node.mqtt(), &options), REFUSED);
    line(node, &["(token)", "a built-in user or a password file"]);
    assert!(!node.log().contains(&token[..20]));
    assert_eq!(Client::refusal(node.mqtt(), &fin(Version::V5)), None);
}

#[test]
fn the_end_of_a_token_closes_the_connection_publishes_the_will_and_keeps_the_session() {
    let flock = start(&format!("{STAFF}{}", jwt_source()));
    let node = &flock.nodes[0];
    let acl = json!({ "acl": [{ "permission": "allow", "action": "all", "topic": "a/#" }] });
    let options = |seconds| fin(Version::V5).user("fin", &token(seconds, acl.clone()));
    let mut watcher = staff(node, "watcher");
    watcher.subscribe("a/gone", 1);
    Client::connect(node.mqtt(), &options(600)).subscribe("a/news", 1);
    let connect = || Client::try_connect(node.mqtt(), &options(2).will("a/gone", b"", 1)).ok();
    let mut lamp = wait_for("a short token arrives in time", PATIENCE, connect);
    assert_eq!(watcher.expect_message().topic, "a/gone");
    watcher.publish("a/news", b"", 1);
    let last = lamp.next_packet(PATIENCE).expect("a DISCONNECT");
    assert_eq!((last.kind(), last.body[0]), (wire::DISCONNECT, MAXIMUM_CONNECT_TIME));
    assert_eq!(Client::connect(node.mqtt(), &options(600)).expect_message().topic, "a/news");
}

#[test]
fn local_rules_go_before_a_grant_and_see_its_groups() {
    let rules = "[[auth.rule]]\npermission = 'allow'\ngroup = ['op*']\ntopic = ['keys/#']\n\
                 [[auth.rule]]\npermission = 'deny'\ntopic = ['keys/#']\n";
    let flock = start(&format!("{rules}{}", jwt_source()));
    for (groups, expected) in [(json!(["sales", "ops"]), 0), (json!(["sales"]), NOT_AUTHORIZED)] {
        let token = token(600, json!({ "groups": groups, "acl": { "all": ["#"] } }));
        let mut lamp = Client::connect(flock.nodes[0].mqtt(), &fin(Version::V5).user("fin", &token));
        assert_eq!([lamp.try_subscribe("keys/a", 0), lamp.try_subscribe("b", 0)], [expected, 0]);
    }
}

#[test]
fn a_right_that_is_taken_away_ends_with_the_cache_or_at_a_refresh_of_any_node() {
    for (layout, cache) in [("emqx", "1s"), ("comqtt", "1s"), ("emqx", "1h"), ("comqtt", "1h")] {
        let permissions = Permissions::start(&["a", "b"]);
        let lines = format!("{STAFF}{}cache = '{cache}'\n", permissions.source(layout));
        let flock = Flock::start_with(2, |_, spec| spec.auth_lines.clone_from(&lines));
        let mut lamp = Client::connect(flock.nodes[1].mqtt(), &fin(Version::V5));
        ["a/news", "b/news"].iter().for_each(|filter| lamp.subscribe(filter, 1));
        lamp.publish("b/own", b"", 1);
        permissions.allow(&["a"]);
        if cache == "1h" {
            run(&flock.nodes[0], &["auth", "refresh"]);
        }
        flock.wait_route("b/news", &[]);
        wait_until(
            "the right ends",
            PATIENCE,
            || publish_code(&mut lamp, "b/own"),
            |code| *code == NOT_AUTHORIZED,
        );
        let mut writer = staff(&flock.nodes[0], "writer");
        ["b/news", "a/news"].iter().for_each(|topic| writer.publish(topic, b"", 1));
        assert_eq!(lamp.expect_message().topic, "a/news", "{layout} {cache}");
    }
}

#[test]
fn a_moved_or_adopted_session_is_judged_anew_and_a_failing_source_leaves_it_whole() {
    for (layout, is_adopted) in [("emqx", false), ("comqtt", false), ("emqx", true), ("comqtt", true)] {
        let permissions = Permissions::start(&["a", "b"]);
        let mut flock = Flock::start_with(2, |_, spec| {
            spec.auth_lines = format!("{STAFF}{}[sessions]\ncopies = 2\n", permissions.source(layout));
        });
        let mut lamp = Client::connect(flock.nodes[0].mqtt(), &fin(Version::V5));
        ["a/#", "b/#"].iter().for_each(|filter| lamp.subscribe(filter, 1));
        lamp.disconnect();
        let mut writer = staff(&flock.nodes[1], "writer");
        ["a/1", "b/1"].iter().for_each(|topic| writer.publish(topic, b"", 1));
        if is_adopted {
            wait_copies(&flock, 0..2, 2);
            flock.nodes[0].kill();
            let node = &flock.nodes[1];
            wait_until(
                "it is adopted",
                PATIENCE,
                || node.nodes_of_route("a/#"),
                |at| at.contains(&node.spec.name),
            );
        }
        permissions.set_failing(true);
        assert_eq!(Client::refusal(flock.nodes[1].mqtt(), &fin(Version::V5)), UNAVAILABLE, "{layout}");
        permissions.set_failing(false);
        permissions.allow(&["a"]);
        let mut lamp = Client::connect(flock.nodes[1].mqtt(), &fin(Version::V5));
        ["b/2", "a/end"].iter().for_each(|topic| writer.publish(topic, b"", 1));
        assert_eq!(topics_before(&mut lamp, "a/end"), ["a/1"], "{layout} {is_adopted}");
    }
}

#[test]
fn questions_keep_the_order_of_packets_and_are_asked_once() {
    let permissions = Permissions::start(&["a"]);
    let flock =
        start(&format!("{STAFF}{}[[auto_subscribe]]\nfilter = 'a/to/%c'\n", permissions.source("emqx")));
    let node = &flock.nodes[0];
    let mut watcher = staff(node, "watcher");
    watcher.subscribe("+/+", 0);
    let mut lamp = Client::connect(node.mqtt(), &fin(Version::V311));
    watcher.publish("a/to/lamp", b"", 1);
    assert_eq!(lamp.expect_message().topic, "a/to/lamp");
    let topics = ["a/1", "a/2", "b/1", "a/1", "b/1", "a/3", "a/2", "a/end"];
    lamp.send(&topics.map(|topic| publish_packet(Version::V311, topic, 0, "")).concat());
    lamp.disconnect();
    assert_eq!(topics_before(&mut watcher, "a/end"), ["a/1", "a/2", "a/1", "a/3", "a/2"]);
    assert_eq!(permissions.state.lock().asked, ["a/to/lamp", "a/1", "a/2", "b/1", "a/3", "a/end"]);
}

#[test]
fn a_client_that_waits_for_an_answer_still_receives() {
    let permissions = Permissions::start(&["a"]);
    let flock = start(&format!("{STAFF}{}", permissions.source("emqx")));
    let mut lamp = Client::connect(flock.nodes[0].mqtt(), &fin(Version::V5));
    lamp.subscribe("a/#", 0);
    let silence = permissions.state.lock();
    lamp.send(&publish_packet(Version::V5, "a/own", 0, ""));
    staff(&flock.nodes[0], "writer").publish("a/news", b"", 1);
    assert_eq!(lamp.expect_message().topic, "a/news");
    drop(silence);
    assert_eq!(lamp.expect_message().topic, "a/own");
}

#[test]
fn an_unanswered_question_acknowledges_nothing_and_ends_no_subscription() {
    let permissions = Permissions::start(&["a"]);
    let flock = start(&format!("{STAFF}{}cache = '0s'\n", permissions.source("emqx")));
    let node = &flock.nodes[0];
    let old_options = Options { client_id: "old".to_owned(), ..fin(Version::V311) };
    let (mut new, mut old) =
        (Client::connect(node.mqtt(), &fin(Version::V5)), Client::connect(node.mqtt(), &old_options));
    new.subscribe("a/#", 0);
    permissions.set_failing(true);
    assert_eq!([publish_code(&mut new, "a/1"), new.try_subscribe("a/#", 0)], [UNANSWERED; 2]);
    old.publish("a/2", b"", 0);
    assert_eq!(old.try_subscribe("a/#", 0), 0x80);
    let precious = publish_packet(Version::V311, "a/precious", 2, "");
    old.send(&precious);
    assert_eq!(old.next_packet(PATIENCE), Err(Silence::Closed));
    assert_eq!(node.metric_of("flockmq_messages_dropped_total", "auth_unavailable"), 3.0);

    permissions.set_failing(false);
    let connect = || Client::try_connect(node.mqtt(), &old_options).ok();
    let mut old = wait_for("the source is back", PATIENCE, connect);
    old.send(&precious);
    assert_eq!(new.expect_message().topic, "a/precious");
}

#[test]
fn a_source_that_a_reload_adds_or_removes_reaches_connected_clients() {
    let (permissions, flock) = (Permissions::start(&["a"]), start(""));
    let (node, file) = (&flock.nodes[0], flock.directory().join("alone.toml"));
    let plain = std::fs::read_to_string(&file).expect("the configuration");
    let reload = |more: &str| {
        std::fs::write(&file, format!("{plain}\n{more}")).expect("a file");
        run(node, &["reload"]);
    };
    let mut guest = Client::connect(node.mqtt(), &Options::new(Version::V5, "guest"));
    ["a/news", "b/news"].iter().for_each(|filter| guest.subscribe(filter, 0));
    reload(&permissions.acl_only("emqx"));
    wait_until(
        "the source decides",
        PATIENCE,
        || publish_code(&mut guest, "b/1"),
        |code| *code == NOT_AUTHORIZED,
    );

    reload(&permissions.source("emqx"));
    let mut lamp = Client::connect(node.mqtt(), &fin(Version::V5));
    reload("");
    assert!(lamp.wait_closed(PATIENCE));
    wait_until("the guest is free", PATIENCE, || publish_code(&mut guest, "b/1"), |code| *code < 0x80);
    ["b/news", "a/news"].iter().for_each(|topic| guest.publish(topic, b"", 1));
    assert_eq!(guest.expect_message().topic, "a/news");
}

#[test]
fn the_answer_about_an_ended_subscription_opens_no_wider_one_after_a_refresh() {
    let permissions = Permissions::start(&["a", "b"]);
    let flock = start(&format!("subscribe = 'grant'\n{STAFF}{}", permissions.source("emqx")));
    let mut lamp = Client::connect(flock.nodes[0].mqtt(), &fin(Version::V5));
    ["#", "a/#", "b/#"].iter().for_each(|filter| lamp.subscribe(filter, 0));
    lamp.unsubscribe("b/#");
    permissions.allow(&["a"]);
    run(&flock.nodes[0], &["reload"]);
    let mut writer = staff(&flock.nodes[0], "writer");
    ["b/news", "a/news"].iter().for_each(|topic| writer.publish(topic, b"", 1));
    assert_eq!(lamp.expect_message().topic, "a/news");
}

#[test]
fn a_token_with_only_the_claim_username_owns_its_session() {
    let flock = start(&jwt_source());
    let refusal = |user| {
        let options = fin(Version::V5).user("fin", &token(600, json!({ "username": user })));
        Client::refusal(flock.nodes[0].mqtt(), &options)
    };
    assert_eq!(["fin", "eve", "fin"].map(refusal), [None, Some(NOT_AUTHORIZED), None]);
}

#[test]
fn a_refresh_fails_while_a_hanging_source_leaves_the_old_rights() {
    let permissions = Permissions::start(&["a"]);
    let flock = start(&permissions.source("comqtt"));
    let _lamp = Client::connect(flock.nodes[0].mqtt(), &fin(Version::V5));
    let _silence = permissions.state.lock();
    let done = flockmq(&["auth", "refresh", "--node", &flock.nodes[0].http().to_string()]);
    assert!(String::from_utf8_lossy(&done.stderr).contains("keep their previous permissions"), "{done:?}");
    assert_eq!(done.status.code(), Some(1));
}

#[test]
fn a_failing_source_keeps_its_list_and_delays_no_change_of_another() {
    let (own, other) = (Permissions::start(&["a"]), Permissions::start(&["b"]));
    let flock =
        start(&format!("{}cache = '1s'\n{}cache = '1s'\n", own.source("comqtt"), other.acl_only("comqtt")));
    let mut lamp = Client::connect(flock.nodes[0].mqtt(), &fin(Version::V5));
    lamp.publish("a/1", b"", 1);
    other.set_failing(true);
    line(&flock.nodes[0], &["an auth source is failing"]);
    own.allow(&[]);
    wait_until("the right ends", PATIENCE, || publish_code(&mut lamp, "a/1"), |code| *code == NOT_AUTHORIZED);
    lamp.publish("b/1", b"", 1);
}

#[test]
fn a_reload_that_moves_the_rules_to_a_source_ends_no_subscription() {
    let permissions = Permissions::start(&["a"]);
    let flock = start(&format!("no_match = 'deny'\n{STAFF}"));
    let (node, file) = (&flock.nodes[0], flock.directory().join("alone.toml"));
    let mut client = staff(node, "reader");
    client.subscribe("a/#", 0);
    let moved =
        std::fs::read_to_string(&file).expect("a file").replace(STAFF, &permissions.acl_only("comqtt"));
    std::fs::write(&file, moved).expect("a file");
    run(node, &["reload"]);
    wait_until(
        "the source decides",
        PATIENCE,
        || publish_code(&mut client, "b/1"),
        |code| *code == NOT_AUTHORIZED,
    );
    client.publish("a/1", b"", 1);
    assert_eq!(client.expect_message().topic, "a/1");
}

#[test]
fn deny_action_disconnects_for_a_denial_but_not_for_a_failure() {
    let permissions = Permissions::start(&["a"]);
    let flock = start(&format!("deny_action = 'disconnect'\n{STAFF}{}", permissions.source("emqx")));
    let node = &flock.nodes[0];
    let mut watcher = staff(node, "watcher");
    watcher.subscribe("#", 1);
    for (version, qos) in [(Version::V5, 0), (Version::V5, 2), (Version::V311, 1)] {
        let mut lamp = Client::connect(node.mqtt(), &fin(version));
        lamp.send(&["b/1", "a/behind"].map(|topic| publish_packet(version, topic, qos, "")).concat());
        if version == Version::V5 {
            let last = lamp.next_packet(PATIENCE).expect("a DISCONNECT");
            assert_eq!((last.kind(), last.body[0]), (wire::DISCONNECT, NOT_AUTHORIZED));
        }
        assert_eq!(lamp.next_packet(PATIENCE), Err(Silence::Closed));
    }
    let mut lamp = Client::connect(node.mqtt(), &fin(Version::V311));
    lamp.begin_subscribe(&["a/news".to_owned(), "b/#".to_owned()], 1);
    assert_eq!(lamp.next_packet(PATIENCE), Err(Silence::Closed));
    let mut lamp = Client::connect(node.mqtt(), &fin(Version::V5));
    watcher.publish("a/news", b"", 1);
    permissions.set_failing(true);
    assert_eq!(publish_code(&mut lamp, "a/1"), UNANSWERED);
    permissions.set_failing(false);
    lamp.publish("a/end", b"", 1);
    assert_eq!(topics_before(&mut watcher, "a/end"), ["a/news"]);
}
