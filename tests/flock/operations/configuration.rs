//! Changes of the cluster configuration, and reloads of all nodes.

use super::{append, assert_has, effective, refusal, write};
use crate::bridges::workers::{alone, client, command, json};
use crate::monitoring::alarms::wait_alarm;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Spec;
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, http, wait_for};

fn hook(service: &Service, lines: &str) -> String {
    format!("[[webhook]]\nname = 'app'\nurl = 'http://{}/'\nsource = 't/#'\n{lines}\n", service.address)
}

#[track_caller]
fn expect_payload(service: &Service, payload: &str) {
    wait_for(payload, PATIENCE, || {
        service.take_requests().into_iter().find(|it| it.field("payload") == payload)
    });
}

#[test]
fn a_change_at_one_node_is_live_on_all_and_can_be_rolled_back() {
    let (flock, service) = (Flock::start(3), Service::start(|_| Reply::status(200)));
    let [first, second, third] = &flock.nodes[..] else { unreachable!() };
    let file = write(&flock, "app.toml", &format!("mqtt.max_qos = 1\n{}", hook(&service, "")));
    assert_has(
        &command(first, &["config", "apply", &file, "--dry-run"]),
        &["+ mqtt.max_qos = 1", "nothing has changed"],
    );
    assert_eq!(effective(third, "mqtt.max_qos"), "2");
    assert_has(
        &command(first, &["config", "apply", &file]),
        &["revision 1 is in effect on node1, node2, node3"],
    );
    assert_eq!(effective(third, "mqtt.max_qos"), "1");
    client(third, "device").publish("t/1", b"at once", 1);
    expect_payload(&service, "at once");
    let tried = command(second, &["bridges", "test", "app", "--topic", "t/9"]);
    assert_has(&tried, &[&service.address.to_string(), "flockmq-topic: t/9"]);
    assert_has(&command(second, &["config", "apply", &file]), &["nothing has changed: revision 1"]);

    assert_has(
        &command(second, &["config", "set", "webhook.app.source", "u/#"]),
        &["- webhook.app.source = \"t/#\""],
    );
    client(first, "device").publish("u/1", b"changed", 1);
    expect_payload(&service, "changed");
    assert_has(&command(third, &["config", "rollback"]), &["+ webhook.app.source = \"t/#\"", "revision 3"]);
    command(third, &["config", "unset", "mqtt.max_qos"]);
    assert_eq!(effective(first, "mqtt.max_qos"), "2");
    assert_has(
        &command(first, &["config", "history"]),
        &["at node2  set webhook.app.source", "at node3  rollback"],
    );
    assert_has(
        &second.log(),
        &["flockmq::audit", "cluster-wide configuration changed", "webhook.app.source"],
    );

    assert_has(&refusal(first, &["config", "set", "mqtt.max_qos", "3"]), &["max_qos"]);
    assert_has(&refusal(first, &["config", "set", "http.bind", "0.0.0.0:1"]), &["each node's file"]);
    assert_eq!(json(second, "/api/v1/config/export")["revision"], 4);
}

#[test]
fn it_reaches_returning_and_new_nodes_and_survives_a_full_restart() {
    let mut flock = Flock::start(3);
    flock.nodes[2].kill();
    flock.wait_state(0, "node3", &["down"]);
    let set = r#"{"key": "mqtt.max_qos", "value": "1"}"#;
    assert_has(
        &http::post(flock.nodes[0].http(), "/api/v1/config/set", set).unwrap().body,
        &["node3", "is down"],
    );
    flock.nodes[2].restart();
    let new = flock.spawn(Spec { seeds: vec![flock.nodes[0].spec.mesh_address()], ..Spec::new("node4") });
    for node in [2, new] {
        flock.nodes[node].wait_ready();
        assert_eq!(effective(&flock.nodes[node], "mqtt.max_qos"), "1");
    }
    command(&flock.nodes[new], &["config", "set", "mqtt.max_inflight", "7"]);
    let backup = flock.directory().join("backup").display().to_string();
    command(&flock.nodes[0], &["backup", "create", &backup]);

    flock.nodes.iter_mut().for_each(|node| node.kill());
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    let restored = alone("");
    command(&restored.nodes[0], &["backup", "restore", &backup]);
    for node in [&flock.nodes[1], &restored.nodes[0]] {
        let values = || [effective(node, "mqtt.max_qos"), effective(node, "mqtt.max_inflight")];
        wait_for("the stored revision is live", PATIENCE, || (values() == ["1", "7"]).then_some(()));
    }
}

#[test]
fn a_setting_has_one_owner_and_a_node_can_opt_out() {
    let mut flock = Flock::start_with(3, |node, spec| match node {
        1 => spec.auth_lines = "[mqtt]\nmax_qos = 0".to_owned(),
        2 => spec.environment = vec![("FLOCKMQ__NODE__CLUSTER_CONFIG".to_owned(), "false".to_owned())],
        _ => {}
    });
    let [first, second, third] = &mut flock.nodes[..] else { unreachable!() };
    assert_has(
        &refusal(first, &["config", "set", "mqtt.max_qos", "1"]),
        &["node2: mqtt.max_qos", "node2.toml:"],
    );
    assert_eq!(effective(first, "mqtt.max_qos"), "2");
    assert_has(
        &refusal(third, &["config", "set", "mqtt.max_inflight", "7"]),
        &["node.cluster_config = false"],
    );
    assert_has(
        &command(first, &["config", "set", "mqtt.max_inflight", "7"]),
        &["in effect on node1, node2\n"],
    );
    assert_ne!(effective(third, "mqtt.max_inflight"), "7");

    append(second, "max_inflight = 9");
    command(second, &["reload"]);
    assert_eq!(effective(second, "mqtt.max_inflight"), "9");
    wait_alarm(first, "config_overridden", "warning", "mqtt.max_inflight");
}

#[test]
fn secrets_stay_with_their_servers_and_files_in_their_folder() {
    let mut flock = Flock::empty();
    let files = flock.directory().join("files");
    std::fs::create_dir(&files).unwrap();
    let environment = vec![("FLOCKMQ__NODE__FILES_DIR".to_owned(), files.display().to_string())];
    flock.spawn_ready(Spec { environment, ..Spec::standalone("node1") });
    let (node, [service, other]) =
        (&flock.nodes[0], [(); 2].map(|()| Service::start(|_| Reply::status(200))));
    let apply = |lines: &str| write(&flock, "app.toml", &hook(&service, lines));
    let mut shown = command(node, &["config", "apply", &apply("user = 'u'\npassword = 'hush-hush'")]);
    shown += &command(node, &["config", "history"]);
    let exported = command(node, &["config", "export"]);
    assert!(!(shown + &exported + &node.log()).contains("hush-hush"));
    assert_has(
        &command(node, &["config", "apply", &write(&flock, "same.toml", &exported)]),
        &["nothing has changed"],
    );

    let url = format!("http://{}/", other.address);
    assert_has(&refusal(node, &["config", "set", "webhook.app.url", &url]), &["entered again"]);
    let hidden = &json(node, "/api/v1/config/export")["entries"][0]["value"]["password"];
    let test = serde_json::json!({ "key": "webhook.app", "value": format!("{{ url = '{url}', user = 'u', password = {hidden} }}") });
    assert_has(
        &http::post(node.http(), "/api/v1/config/test", &test.to_string()).unwrap().body,
        &["entered again"],
    );

    std::fs::write(files.join("token"), "a-token").unwrap();
    for (name, words) in
        [("../node1.toml", "node.files_dir"), ("/etc/hostname", "node.files_dir"), ("token", "token.hosts")]
    {
        assert_has(&refusal(node, &["config", "apply", &apply(&format!("token_file = '{name}'"))]), &[words]);
    }
    std::fs::write(files.join("token.hosts"), service.address.to_string()).unwrap();
    command(node, &["config", "apply", &apply("token_file = 'token'")]);
    assert_has(&refusal(node, &["config", "set", "webhook.app.url", &url]), &["does not list"]);
    assert_has(
        &refusal(node, &["config", "set", "webhook.app.url", "file:///tmp/x"]),
        &["belongs to one node"],
    );
    assert_eq!(other.connections(), 0);
}

#[test]
fn beyond_loopback_a_change_needs_a_login() {
    let mut flock = Flock::empty();
    let mut spec = Spec::standalone("node1");
    let variables = [("BIND", format!("0.0.0.0:{}", spec.http_port)), ("ALLOW_CHANGES", "true".to_owned())];
    spec.environment = variables.map(|(key, value)| (format!("FLOCKMQ__HTTP__{key}"), value)).into();
    flock.spawn_ready(spec);
    for arguments in [&["config", "set", "mqtt.max_qos", "1"][..], &["config", "export"]] {
        assert_has(&refusal(&flock.nodes[0], arguments), &["needs a login"]);
    }
}

#[test]
fn a_returning_node_that_cannot_apply_it_serves_its_last_revision_and_raises_an_alarm() {
    let mut flock = Flock::start(2);
    for node in 0..2 {
        let files = flock.directory().join(format!("files{node}"));
        std::fs::create_dir(&files).unwrap();
        flock.nodes[node].spec.environment =
            vec![("FLOCKMQ__NODE__FILES_DIR".to_owned(), files.display().to_string())];
        flock.nodes[node].kill();
    }
    flock.nodes.iter_mut().for_each(|node| node.restart());
    flock.wait_converged(2);
    write(&flock, "files0/users", "");
    let source = ["config", "set", "auth.source.devices", "{ type = 'file', path = 'users' }"];
    assert_has(&refusal(&flock.nodes[0], &source), &["nothing has changed: node2"]);
    flock.nodes[1].kill();
    flock.wait_state(0, "node2", &["down"]);
    command(&flock.nodes[0], &source);
    flock.nodes[1].restart();
    wait_alarm(&flock.nodes[0], "config_not_applied", "critical", "files1/users");
    assert_has(
        &http::get(flock.nodes[1].http(), "/health/ready").unwrap().body,
        &["cluster-wide configuration"],
    );
    write(&flock, "files1/users", "");
    flock.nodes[1].wait_ready();
    assert_has(&command(&flock.nodes[1], &["auth", "status", "--json"]), &["devices"]);
}

#[test]
fn a_reload_of_all_nodes_changes_none_unless_all_are_valid() {
    let flock = Flock::start(2);
    append(&flock.nodes[0], "[mqtt]\nmax_qos = 1");
    append(&flock.nodes[1], "[mqtt]\nmax_qos = 7");
    assert_has(&refusal(&flock.nodes[0], &["reload", "--all"]), &["nothing has changed: node2", "max_qos"]);
    assert_eq!(effective(&flock.nodes[0], "mqtt.max_qos"), "2");
    let text = std::fs::read_to_string(flock.nodes[1].config_path()).unwrap();
    write(&flock, "node2.toml", &text.replace("max_qos = 7", "max_qos = 1"));
    assert_has(&command(&flock.nodes[0], &["reload", "--all"]), &["reloaded: node1, node2"]);
    assert!(flock.nodes.iter().all(|node| effective(node, "mqtt.max_qos") == "1"));
}

#[test]
fn a_noisy_client_is_found_and_limited_while_it_is_connected() {
    let flock = Flock::start(2);
    let (node, asked) = (&flock.nodes[1], &flock.nodes[0]);
    let mut sleeper = Client::connect(asked.mqtt(), &Options::new(Version::V5, "sleeper").persistent());
    sleeper.subscribe("t", 1);
    sleeper.disconnect();
    let (mut noisy, mut quiet) = (client(node, "noisy"), client(asked, "a-quiet-one"));
    let ranked = std::thread::scope(|scope| {
        let listing = scope.spawn(|| command(asked, &["clients", "--sort", "rate", "--json"]));
        while !listing.is_finished() {
            noisy.publish("t", b"noise", 1);
        }
        serde_json::from_str::<serde_json::Value>(&listing.join().unwrap()).unwrap()
    });
    assert_eq!(ranked["clients"][0]["client"], "noisy");
    assert!(0 < ranked["clients"][0]["traffic"]["byte_rate"].as_u64().unwrap(), "{ranked}");
    assert_eq!(json(node, "/api/v1/sessions?sort=queued&limit=1")["sessions"][0]["client"], "sleeper");

    command(asked, &["config", "set", "rate_limit.noisy", "{ client_id = 'noisy', max_message_rate = 20 }"]);
    let throttled = || {
        flock.nodes.iter().map(|it| 0.0 < it.metric("flockmq_throttled_seconds_total")).collect::<Vec<_>>()
    };
    wait_for("the noisy client is throttled", PATIENCE, || {
        [&mut noisy, &mut quiet].into_iter().for_each(|it| it.publish_many("u", 50));
        throttled()[1].then_some(())
    });
    assert_eq!(throttled(), [false, true]);
}
