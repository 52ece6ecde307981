//! Failing messages and targets: dead letters, fairness, and nodes whose rules differ.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Target, alone, client, command, flock_with, json, reconfigure, texts, wait_alarm, wait_worker};
use crate::fixtures::terminal::assert_has;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, http, wait_until};

impl Target {
    /// Answers the payloads that begin with `bad` with this status, and accepts the others.
    fn refuse_bad(&self, status: u16) {
        let accepted = self.accepted.clone();
        self.service.answer(move |request| {
            if request.field("payload").starts_with("bad") {
                return Reply::status(status);
            }
            accepted.lock().extend((request.method != "HEAD").then(|| request.fields.clone()));
            Reply::status(200)
        });
    }
}

#[track_caller]
fn wait_letters(node: &Node, payloads: &[&str]) -> Vec<Value> {
    let list =
        || json(node, "/api/v1/bridges/hook/failed")["messages"].as_array().cloned().unwrap_or_default();
    wait_until("the dead letters are as expected", PATIENCE, list, |it| texts(it, "payload") == payloads)
}

#[test]
fn dead_letters_survive_the_loss_of_their_node_and_follow_their_worker() {
    let target = Target::silent();
    target.refuse_bad(422);
    let mut flock = flock_with(3, &target.hook("hook", "dead_letter = 'nobody/listens'"));
    let first = wait_worker(&flock.nodes[0], |it| it["state"] == "connected");
    let other = (first + 1) % 3;
    let mut sensor = client(&flock.nodes[other], "sensor");
    for payload in ["bad 1", "0", "bad 2", "1", "bad 3", "2"] {
        sensor.publish("t/1", payload.as_bytes(), 1);
    }
    target.expect_numbers(0..3);
    wait_worker(&flock.nodes[other], |it| it["queued"] == 0);
    wait_alarm(&flock.nodes[other], "bridge_dead_letters");
    assert_eq!(flock.nodes[first].metric("flockmq_bridge_dead_letters"), 3.0);

    flock.nodes[first].kill();
    let letters = wait_letters(&flock.nodes[other], &["bad 1", "bad 2", "bad 3"]);
    assert_has(&command(&flock.nodes[other], &["bridges", "failed", "hook"]), "HTTP 422");
    let dead = flock.nodes[first].spec.name.clone();
    let second = wait_worker(&flock.nodes[other], |it| it["state"] == "connected" && it["node"] != *dead);
    flock.nodes[first].restart();
    flock.wait_converged(3);
    command(&flock.nodes[other], &["bridges", "move", "hook", &dead]);
    let gauge = || [first, second].map(|at| flock.nodes[at].metric("flockmq_bridge_dead_letters"));
    wait_until("the dead letters follow", PATIENCE, gauge, |it| *it == [3.0, 0.0]);

    target.open();
    let (ids, node) = (texts(&letters, "id"), &flock.nodes[other]);
    assert_has(&command(node, &["bridges", "purge", "hook", "--failed", "--id", ids[0]]), "dropped 1 ");
    assert_has(&command(node, &["bridges", "retry", "hook", "--id", ids[2]]), "retries 1 ");
    assert_has(&command(node, &["bridges", "retry", "hook"]), "retries 1 ");
    assert_eq!(texts(&target.events(5)[3..], "id"), [ids[2], ids[1]]);
    wait_letters(node, &[]);
}

#[test]
fn a_full_dead_letter_queue_drops_nothing() {
    let target = Target::silent();
    target.refuse_bad(400);
    let mut flock = alone(&target.hook("hook", "dead_letter = 'nobody/listens'\nmax_queue = 2"));
    let mut sensor = client(&flock.nodes[0], "sensor");
    for count in 1..=2 {
        sensor.publish("t/1", b"bad", 1);
        wait_letters(&flock.nodes[0], &["bad"; 2][..count]);
    }
    // The next PUBACK then confirms that both have left the stored queue. A kill before that repeats the second.
    wait_worker(&flock.nodes[0], |it| it["queued"] == 0);
    sensor.publish("t/1", b"bad too", 1);
    let is_held = |it: &Value| {
        it["state"] == "retrying"
            && it["queued"] == 1
            && it["last_error"].to_string().contains("queue is full")
    };
    wait_worker(&flock.nodes[0], is_held);
    flock.nodes[0].kill();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    wait_worker(&flock.nodes[0], is_held);
    assert_has(&command(&flock.nodes[0], &["bridges", "purge", "hook", "--failed"]), "dropped 2 ");
    wait_letters(&flock.nodes[0], &["bad too"]);
}

#[test]
fn a_backup_has_the_dead_letters() {
    let target = Target::silent();
    target.refuse_bad(400);
    let hook = target.hook("hook", "dead_letter = 'nobody/listens'");
    let (old, new) = (alone(&hook), flock_with(2, &hook));
    client(&old.nodes[0], "sensor").publish("t/1", b"bad", 1);
    wait_letters(&old.nodes[0], &["bad"]);
    wait_worker(&old.nodes[0], |it| it["queued"] == 0);
    let backup = old.directory().join("backup").display().to_string();
    command(&old.nodes[0], &["backup", "create", &backup]);
    let worker = wait_worker(&new.nodes[0], |it| it["state"] == "connected");
    command(&new.nodes[0], &["backup", "restore", &backup]);
    let gauge = || new.nodes[worker].metric("flockmq_bridge_dead_letters");
    wait_until("the worker's node has the dead letter", PATIENCE, gauge, |it| *it == 1.0);
    target.open();
    command(&new.nodes[0], &["bridges", "retry", "hook"]);
    assert_eq!(texts(&target.events(1), "payload"), ["bad"]);
}

#[test]
fn only_a_persistent_subscriber_takes_a_dead_letter_over() {
    let target = Target::silent();
    target.refuse_bad(400);
    let flock = flock_with(2, &target.hook("hook", "source = 't/#'\ndead_letter = 'dead'"));
    let node = &flock.nodes[1 - wait_worker(&flock.nodes[0], |it| it["state"] == "connected")];
    let (mut sensor, mut passing) = (client(node, "sensor"), client(node, "passing"));
    passing.subscribe("dead", 1);
    flock.wait_route("dead", &[&node.spec.name]);
    sensor.publish("t/1", b"bad 1", 1);
    assert_eq!(passing.expect_message().payload, b"bad 1");
    wait_letters(node, &["bad 1"]);

    let mut keeper = Client::connect(node.mqtt(), &Options::new(Version::V5, "keeper").persistent());
    keeper.subscribe("dead", 1);
    sensor.publish("t/1", b"bad 2", 1);
    assert_eq!(keeper.expect_message().payload, b"bad 2");
    wait_worker(node, |it| it["queued"] == 0);
    wait_letters(node, &["bad 1"]);
}

#[test]
fn a_corrected_template_and_the_end_of_an_outage_bring_dead_letters_back() {
    let target = Target::start();
    let hook = |member| {
        target.hook(
            "hook",
            &format!("dead_letter = 'dead'\nbody = {{ id = '${{id}}', payload = '${{{member}}}' }}"),
        )
    };
    let flock = alone(&hook("json.typo"));
    let mut sensor = client(&flock.nodes[0], "sensor");
    (0..3).for_each(|number| sensor.publish("t/1", number.to_string().as_bytes(), 1));
    wait_letters(&flock.nodes[0], &["0", "1", "2"]);
    reconfigure(&flock, 0, &hook("payload"));
    target.expect_numbers(0..3);

    target.service.answer(|_| Reply::status(400));
    (3..40).for_each(|number| sensor.publish("t/1", number.to_string().as_bytes(), 1));
    wait_worker(&flock.nodes[0], |it| it["state"] == "retrying" && it["queued"].as_u64() < Some(18));
    target.open();
    assert_eq!(BTreeSet::from_iter(texts(&target.events(40), "payload")).len(), 40);
    wait_letters(&flock.nodes[0], &[]);
}

#[test]
fn a_blocked_gateway_holds_up_no_other_device() {
    for has_data_dir in [true, false] {
        let (target, mut flock) = (Target::silent(), Flock::empty());
        target.refuse_bad(503);
        let lines = target.hook("hook", "max_inflight = 2");
        let auth_lines = format!("[sessions]\nmax_queue_memory = '64KiB'\n{lines}");
        flock.spawn_ready(Spec { in_memory: !has_data_dir, auth_lines, ..Spec::standalone("node1") });
        let (mut gateway, mut lamp) = (client(&flock.nodes[0], "gateway"), client(&flock.nodes[0], "lamp"));
        gateway.publish("t/gateway", b"bad", 1);
        gateway.publish_many("t/gateway", 3_000);
        lamp.publish_many("t/lamp", 100);
        assert_eq!(BTreeSet::from_iter(texts(&target.events(100), "clientid")), ["lamp"].into());
        target.expect_numbers(0..100);
        wait_worker(&flock.nodes[0], |it| it["queued"] == 3_001);
        if has_data_dir {
            flock.nodes[0].kill();
            flock.nodes[0].restart();
            flock.nodes[0].wait_ready();
            // A worker that is starting is also `retrying`, but has no failed message to skip yet.
            wait_worker(&flock.nodes[0], |it| {
                it["state"] == "retrying" && it["last_error"].to_string().contains("503")
            });
        }
        command(&flock.nodes[0], &["bridges", "skip", "hook"]);
        target.expect_numbers((0..100).chain(0..3_000));
        wait_letters(&flock.nodes[0], &["bad"]);
    }
}

#[test]
fn a_message_waits_for_the_rule_of_another_node() {
    let hub = alone("");
    let mut reader = client(&hub.nodes[0], "reader");
    reader.subscribe("#", 1);
    let bridge = |rules: &[&str]| {
        let rules: String =
            rules.iter().map(|it| format!("[[bridge.out]]\nsource = '{it}/#'\ntarget = '{it}'\n")).collect();
        let servers = format!("servers = ['mqtt://{}']", hub.nodes[0].mqtt());
        format!("[[bridge]]\nname = 'hook'\ntype = 'mqtt'\nclient_id = 'site'\n{servers}\n{rules}")
    };
    let flock = flock_with(2, &bridge(&["old"]));
    let worker = wait_worker(&flock.nodes[0], |it| it["state"] == "connected");
    reconfigure(&flock, 1 - worker, &bridge(&["old", "new"]));
    let changed = &flock.nodes[1 - worker];
    client(changed, "first").publish("new/1", b"", 1);
    client(changed, "second").publish("old/1", b"second", 1);
    assert_eq!(reader.expect_message().payload, b"second");
    wait_worker(changed, |it| it["queued"] == 1 && it["last_error"].to_string().contains("rule"));
    reconfigure(&flock, worker, &bridge(&["old", "new"]));
    assert_eq!(reader.expect_message().topic, "new");

    // A rule that no node has any more lends its messages to no other.
    command(changed, &["bridges", "pause", "hook"]);
    client(changed, "first").publish("new/1", b"late", 1);
    (0..2).for_each(|node| reconfigure(&flock, node, &bridge(&["old"])));
    wait_copies(&flock, 0..2, 2);
    command(changed, &["bridges", "resume", "hook"]);
    assert_has(&wait_letters(changed, &["late"])[0]["error"].to_string(), "no rule");
}

#[test]
fn a_message_waits_for_the_rule_of_a_stopped_node() {
    let target = Target::start();
    let mut flock = flock_with(2, &target.hook("hook", "source = 'old'"));
    let worker = wait_worker(&flock.nodes[0], |it| it["state"] == "connected");
    reconfigure(&flock, 1 - worker, &target.hook("hook", "source = 'new'"));
    client(&flock.nodes[1 - worker], "sensor").publish("new", b"0", 1);
    wait_worker(&flock.nodes[worker], |it| it["queued"] == 1);
    flock.nodes[1 - worker].terminate();
    flock.nodes[1 - worker].wait_exit();
    wait_worker(&flock.nodes[worker], |it| it["oldest_seconds"].as_u64() > Some(7));
    assert!(target.all().is_empty());
    reconfigure(&flock, worker, &target.hook("hook", "source = 'new'"));
    target.expect_numbers(0..1);
}

#[test]
fn a_failed_condition_and_an_orphaned_queue_are_visible() {
    let target = Target::silent();
    let flock = alone(&target.hook("hook", "when = 'json.temp > 30'"));
    let (node, mut oven) = (&flock.nodes[0], client(&flock.nodes[0], "oven"));
    for payload in [&b"{\"temp\":20}"[..], b"{\"temp\":95,\"rh\":NaN}\0", b"no JSON"] {
        oven.publish("t/1", payload, 1);
    }
    for reason in ["condition_false", "condition_failed"] {
        assert_eq!(node.metric_of("flockmq_bridge_skip_reasons_total", reason), 1.0);
    }
    assert_has(&command(node, &["why", "t/1"]), "cannot be evaluated");
    reconfigure(&flock, 0, "");
    wait_alarm(node, "bridge_orphaned");
}

#[test]
fn an_idle_webhook_notices_a_service_that_never_answers() {
    let target = Target::silent();
    let flock = alone(&target.hook("hook", "timeout = '500ms'"));
    wait_worker(&flock.nodes[0], |it| it["state"] == "retrying");
    target.open();
    wait_worker(&flock.nodes[0], |it| it["state"] == "connected");
}

#[test]
fn only_its_own_path_can_mark_an_idle_webhook_as_down() {
    let gateway = Service::start(|request| Reply::status(if request.path == "/up" { 204 } else { 503 }));
    let hook = |name: &str, path: &str| {
        format!("[[webhook]]\nname = '{name}'\nurl = 'http://{}{path}'\n", gateway.address)
    };
    let flock =
        alone(&[hook("fine", "/up"), hook("hook", "/down"), hook("templated", "/${clientid}")].concat());
    let node = &flock.nodes[0];
    wait_worker(node, |worker| {
        worker["state"] == "retrying" && worker["last_error"].to_string().contains("503")
    });
    // Each webhook asks once, and the one that is down goes on asking.
    let mut requests = Vec::new();
    let asked_again = || {
        requests.extend(gateway.take_requests());
        let count = |path: &str| requests.iter().filter(|request| request.path == path).count();
        (count("/up"), count("/down"))
    };
    wait_until("all have asked", PATIENCE, asked_again, |(up, down)| 0 < *up && 3 < *down);
    for name in ["fine", "templated"] {
        let worker = &json(node, &format!("/api/v1/bridges/{name}"))["bridges"][0]["workers"][0];
        assert!(worker["state"] == "connected" && worker["last_error"].is_null(), "{name}: {worker}");
    }
}

#[test]
fn a_viewer_gets_dead_letters_without_their_payloads_from_any_node() {
    let target = Target::silent();
    target.refuse_bad(422);
    let flock = flock_with(
        2,
        &target.hook("hook", "dead_letter = 'nobody/listens'\nheaders = { n = '${payload | int}' }"),
    );
    let worker = wait_worker(&flock.nodes[0], |worker| worker["state"] == "connected");
    let mut sensor = client(&flock.nodes[0], "sensor");
    sensor.publish("t/1", b"1", 1);
    sensor.publish("t/1", b"bad hush", 1);
    sensor.publish("t/1", b"hush\xff", 1);
    assert_has(&wait_letters(&flock.nodes[0], &["bad hush", ""])[1]["payload_base64"].to_string(), "aHVzaP8");

    let other = &flock.nodes[1 - worker];
    let created = http::post(other.http(), "/api/v1/keys", r#"{"name":"guest","role":"viewer"}"#).unwrap();
    let key: Value = serde_json::from_str(&created.body).unwrap();
    let login = format!("Authorization: Bearer {}\r\n", key["token"].as_str().unwrap());
    let id = other.status().node(&flock.nodes[worker].spec.name).unwrap().id.clone();
    for (node, prefix) in
        [(other, String::new()), (other, format!("at/{id}/")), (&flock.nodes[worker], String::new())]
    {
        let path = format!("/api/v1/{prefix}bridges/hook/failed");
        let ask = || http::request(node.http(), "GET", &path, &login, "").unwrap();
        let answer = wait_until("the node knows the key", PATIENCE, ask, |answer| answer.status == 200);
        let letters = &serde_json::from_str::<Value>(&answer.body).unwrap()["messages"];
        assert!(
            letters[0]["payload"] == "" && letters[0]["size"] == 8 && letters[1]["payload_base64"] == "",
            "{letters}"
        );
        assert!(!answer.body.contains("hush"), "{letters}");
    }
}
