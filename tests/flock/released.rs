//! Compatibility with each release: its data directory opens whole, and its names still exist.
//!
//! The files in `tests/released` record the releases and never change. `scripts/mixed-flock` covers mixed clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Deserialize;
use serde_json::Value;

use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::inbox::{Message, Properties};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, PROGRAM, SECRET, Spec, flockmq};
use crate::support::{PATIENCE, http, wait_for, wait_until, wire};

/// The facts about a release's files that `expected.json` lacks.
struct Release {
    /// The folder in `tests/released`, named after the release's commit.
    folder: &'static str,
    /// Unix time at which the data directory was written.
    written_at: i64,
    /// The node identifier in the data directory.
    node_id: &'static str,
    /// Some keys of `every-key.toml` exclude each other. Each list has the beginnings of the lines that one try omits.
    omissions: &'static [&'static [&'static str]],
}

/// Runs every check for each release, in a module of its own.
macro_rules! releases {
    ($($module:ident: $release:expr,)*) => {$(
        mod $module {
            use super::Release;

            pub(super) const RELEASE: Release = $release;

            releases! {
                @tests
                the_data_directory_opens_whole
                the_data_directory_is_whole_at_a_second_start
                the_data_directory_is_whole_after_a_crash_of_the_upgraded_node
                the_delayed_message_is_published_when_it_is_due
                every_command_and_flag_exists
                every_config_key_is_accepted
                every_metric_exists
                every_field_of_the_http_api_exists
            }
        }
    )*};
    (@tests $($check:ident)*) => {$(
        #[test]
        fn $check() {
            super::$check(&RELEASE);
        }
    )*};
}

releases! {
    v0_1_0: Release {
        folder: "325ddfb",
        written_at: 1_797_969_488,
        node_id: "660ff8243bc045a65a20302c9694c97b",
        omissions: &[&["secret ="], &["secret_file ="]],
    },
    v0_2_0: Release {
        folder: "b65cb55",
        written_at: 1_798_404_242,
        node_id: "4879cca7f4a14c9f977193de9a669997",
        omissions: &[
            &["secret =", "accepted_secret =", "tls.", "user = \"ann\"", "password_file = \"secret\""],
            &["secret_file =", "accepted_secret_file =", "tls.", "token_file ="],
            &["secret", "accepted_secret", "token_file ="],
        ],
    },
}

/// The CONNACK reason code for a banned client.
const BANNED: u8 = 0x8A;

/// The SUBACK reason code for a forbidden subscription.
const NOT_AUTHORIZED: u8 = 0x87;

/// The contents of the data directory, from `expected.json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Expected {
    /// Sessions `keeper-N`, each with `queued_each` messages of its own and `news` that all share.
    keepers: usize,
    queued_each: usize,
    news: usize,
    /// Unacknowledged messages for the session `in-flight`.
    in_flight: usize,
    /// Packet Identifier of the QoS 2 message that the client `half-sent` has not released.
    half: u16,
    retained: usize,
    /// Messages for `member`, the only member of a shared subscription.
    share: usize,
    delayed: u32,
    banned: String,
    /// The users, with one password, the Topic Filter that a rule denies, and the keys in the file `access`.
    #[serde(default)]
    users: Vec<String>,
    password: Option<String>,
    denied: Option<String>,
    #[serde(default)]
    keys: Vec<String>,
}

/// The names that users rely on, from `surface.json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Surface {
    /// Flags by command.
    commands: BTreeMap<String, Vec<String>>,
    keys: BTreeSet<String>,
    metrics: BTreeSet<String>,
    /// JSON fields by path below `/api/v1`.
    http: BTreeMap<String, BTreeSet<String>>,
    /// `METHOD PATH` for each route of the OpenAPI document, and `METHOD PATH NAME` for each parameter.
    #[serde(default)]
    api: BTreeSet<String>,
}

fn the_data_directory_opens_whole(release: &Release) {
    let clock = Clock::new();
    check_contents(release, &open(release, &clock).nodes[0]);
}

fn the_data_directory_is_whole_at_a_second_start(release: &Release) {
    let clock = Clock::new();
    let mut flock = open(release, &clock);
    let node = &mut flock.nodes[0];
    stop(node);
    start(node);
    check_contents(release, node);
}

fn the_data_directory_is_whole_after_a_crash_of_the_upgraded_node(release: &Release) {
    let clock = Clock::new();
    let mut flock = open(release, &clock);
    let node = &mut flock.nodes[0];
    node.kill();
    start(node);
    check_contents(release, node);
}

/// The message is due 46 days after the data directory was written.
fn the_delayed_message_is_published_when_it_is_due(release: &Release) {
    let clock = Clock::new();
    let mut flock = open(release, &clock);
    let node = &mut flock.nodes[0];
    let mut subscriber = resume(node, "half-sent");
    subscriber.subscribe("later", 1);
    subscriber.disconnect();
    stop(node);
    set_age(release, &clock, 47);
    start(node);
    // A node holds back overdue messages for its first 10 s, in case its clock is wrong.
    assert_eq!(resume(node, "half-sent").message(2 * PATIENCE), Some(message("later", "in a long time", 1)));
}

/// Asks the parser instead of reading the help, which hides aliases.
fn every_command_and_flag_exists(release: &Release) {
    for (command, flags) in surface(release).commands {
        let parse = |flag: &str| {
            // A flag may take the first `--help` as its value.
            let words: Vec<&str> = command.split_whitespace().chain([flag, "--help", "--help"]).collect();
            let output = flockmq(&words);
            output.status.success() || String::from_utf8_lossy(&output.stderr).contains("a value is required")
        };
        assert!(parse("--help"), "flockmq {command} is gone");
        assert!(!parse("--no-such-flag"), "flockmq {command} accepts any flag, so this test proves nothing");
        for flag in flags {
            assert!(parse(&flag), "flockmq {command} {flag} is gone");
        }
    }
}

fn every_config_key_is_accepted(release: &Release) {
    let config = read(release, "every-key.toml");
    let listed = fields(&toml::from_str(&config).expect("the file is TOML"));
    let listed: BTreeSet<String> = listed.iter().map(|field| field[1..].replace("[]", "")).collect();
    for key in surface(release).keys {
        assert!(listed.contains(&key), "every-key.toml lacks {key}");
    }
    let directory = tempfile::tempdir().expect("there is room");
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        fs::write(&path, text).expect("there is room");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("the file is ours");
    };
    write("secret", SECRET);
    write("next-secret", &SECRET.to_uppercase());
    write("token", "a-made-up-token-of-enough-length-0123456789");
    for empty in ["passwords", "acl", "api-users"] {
        write(empty, "");
    }
    write("revoked.pem", &read(release, "../revoked.pem"));
    run(Command::new(PROGRAM).args(["cert", "demo", "certs"]).current_dir(&directory));
    for omitted in release.omissions {
        // Only a program with the feature takes an endpoint.
        let is_built = |line: &&str| cfg!(feature = "opentelemetry") || !line.starts_with("endpoint =");
        let lines = config.lines().filter(|line| !omitted.iter().any(|start| line.starts_with(start)));
        write("node.toml", &lines.filter(is_built).collect::<Vec<_>>().join("\n"));
        run(Command::new(PROGRAM).args(["check-config", "node.toml"]).current_dir(&directory));
    }
}

fn every_metric_exists(release: &Release) {
    let (flock, _clients) = busy_flock();
    wait_listed("/metrics", &surface(release).metrics, || {
        let page = get(&flock.nodes[0], "/metrics");
        page.lines().filter_map(|line| line.split(['{', ' ']).next()).map(str::to_owned).collect()
    });
}

fn every_field_of_the_http_api_exists(release: &Release) {
    let (flock, _clients) = busy_flock();
    for (path, released) in surface(release).http {
        wait_listed(&path, &released, || fields(&api(&flock.nodes[0], &path)));
    }
}

#[test]
fn every_route_and_parameter_of_0_2_0_exists() {
    let flock = Flock::start(1);
    let document = api(&flock.nodes[0], "openapi.json");
    let mut found = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().expect("the document has paths") {
        for (method, operation) in methods.as_object().expect("a path has methods") {
            let names = operation["parameters"].as_array().into_iter().flatten();
            found.extend(names.filter_map(|it| Some(format!("{method} {path} {}", it["name"].as_str()?))));
            found.insert(format!("{method} {path}"));
        }
    }
    let released = surface(&v0_2_0::RELEASE).api;
    assert!(100 < released.len(), "{released:?}");
    assert_eq!(&released - &found, BTreeSet::new());
}

/// Starts a node on a copy of the data directory, one day after it was written. Only ports and the directory's
/// location differ from `node.toml`.
fn open(release: &Release, clock: &Clock) -> Flock {
    let mut flock = Flock::empty();
    let archive = fixture(release, "data.tar.gz");
    run(Command::new("tar").args(["--no-same-owner", "-xzf"]).arg(archive).arg("-C").arg(flock.directory()));
    set_age(release, clock, 1);
    let mut spec = Spec { environment: clock.environment(), ..Spec::new("released") };
    spec.environment.extend([
        ("FLOCKMQ__DATA_DIR".to_owned(), flock.directory().join("data").display().to_string()),
        ("FLOCKMQ__HTTP__BIND".to_owned(), format!("{}:{}", spec.host, spec.http_port)),
    ]);
    let config = read(release, "node.toml").replace(":1883", &format!(":{}", spec.mqtt_port));
    flock.nodes.push(Node::spawn_with(spec, flock.directory(), &config));
    flock.nodes[0].wait_ready();
    flock
}

/// Sets the clock to `days` after the data directory was written, whatever the date is today.
fn set_age(release: &Release, clock: &Clock, days: i64) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("1970 is over").as_secs().cast_signed();
    clock.set(&format!("{:+}", release.written_at + days * 86_400 - now));
}

fn stop(node: &mut Node) {
    node.terminate();
    assert!(node.wait_exit().success());
}

fn start(node: &mut Node) {
    node.restart();
    node.wait_ready();
}

fn check_contents(release: &Release, node: &Node) {
    let expected: Expected =
        serde_json::from_str(&read(release, "expected.json")).expect("the fixture is valid");
    assert_eq!(api(node, "cluster")["id"], release.node_id);
    check_keepers(node, &expected);
    check_queue(node, "in-flight", "flight", expected.in_flight);
    check_queue(node, "member", "work", expected.share);
    check_unreleased(node, expected.half);
    check_retained(node, expected.retained);
    let delayed = || node.metric("flockmq_delayed");
    wait_until("the delayed message waits", PATIENCE, delayed, |count| *count == f64::from(expected.delayed));
    assert_eq!(Client::refusal(node.mqtt(), &Options::new(Version::V5, &expected.banned)), Some(BANNED));
    check_access(node, &expected);
}

fn check_access(node: &Node, expected: &Expected) {
    let names = |list: &str| -> Vec<String> {
        let entries = api(node, list)[list].as_array().expect("the API lists them").clone();
        entries.iter().map(|entry| entry["name"].as_str().expect("each has a name").to_owned()).collect()
    };
    assert_eq!((names("users"), names("keys")), (expected.users.clone(), expected.keys.clone()));
    let (Some(password), Some(denied)) = (&expected.password, &expected.denied) else { return };
    for user in &expected.users {
        let login = |password: &str| Options::new(Version::V5, user).user(user, password);
        assert!(Client::refusal(node.mqtt(), &login("wrong")).is_some(), "{user} needs no password");
        let mut client = Client::connect(node.mqtt(), &login(password));
        assert_eq!(client.try_subscribe(denied, 1), NOT_AUTHORIZED);
    }
}

/// One new message for each stored subscription proves that the subscription still works.
fn check_keepers(node: &Node, expected: &Expected) {
    let mut publisher = connect(node, "publisher");
    for keeper in 0..expected.keepers {
        publisher.publish(&format!("queue/{keeper}/x"), b"new", 2);
    }
    publisher.publish("all/end", b"", 1);
    for keeper in 0..expected.keepers {
        let topic = format!("queue/{keeper}/x");
        let own = (0..expected.queued_each).map(|n| message(&topic, n, if n % 2 == 0 { 1 } else { 2 }));
        let news = (0..expected.news).map(|n| message("all/news", format!("news {n}"), 1));
        let queued: Vec<Message> = own.chain(news).chain([message(&topic, "new", 2)]).collect();
        assert_eq!(resume(node, &format!("keeper-{keeper}")).messages_before("all/end"), queued);
    }
}

fn check_queue(node: &Node, client: &str, prefix: &str, count: usize) {
    let mut subscriber = resume(node, client);
    let end = format!("{prefix}/end");
    connect(node, "publisher").publish(&end, b"", 1);
    let queued: Vec<Message> = (0..count).map(|n| message(&format!("{prefix}/x"), n, 1)).collect();
    assert_eq!(subscriber.messages_before(&end), queued);
}

/// A node that has lost the Packet Identifier answers with reason code 0x92.
fn check_unreleased(node: &Node, packet_id: u16) {
    let mut client = resume(node, "half-sent");
    client.send(&wire::packet(wire::PUBREL, &packet_id.to_be_bytes()));
    let answer = client.next_packet(PATIENCE).expect("PUBREL is answered");
    let reason = answer.body.get(2).copied().unwrap_or(0);
    assert_eq!((answer.kind(), answer.packet_id(), reason), (wire::PUBCOMP, packet_id, 0));
}

/// Every tenth of the 200 numbered messages was deleted. One further message has properties.
fn check_retained(node: &Node, count: usize) {
    let properties = Properties {
        content_type: Some("text/plain".into()),
        response_topic: Some("answers/here".into()),
        user: vec![("key".into(), "värde".into())],
        ..Properties::default()
    };
    let mut awaited: BTreeMap<String, Message> = (0..200)
        .filter(|n| n % 10 != 0)
        .map(|n| message(&format!("kept/{n}"), format!("value {n}"), 1))
        .chain([Message { properties, ..message("kept/props", "grüße", 1) }])
        .map(|kept| (kept.topic.clone(), Message { retain: true, ..kept }))
        .collect();
    let listed = api(node, "retained?filter=%23&limit=1000");
    assert_eq!(listed["retained"].as_array().map(Vec::len), Some(count));
    let mut subscriber = connect(node, "reader");
    subscriber.subscribe("kept/#", 2);
    while !awaited.is_empty() {
        let received = subscriber.expect_message();
        assert_eq!(awaited.remove(&received.topic), Some(received));
    }
}

/// Starts two nodes with a row in every listing and a sample of every labelled metric.
fn busy_flock() -> (Flock, [Client; 2]) {
    let flock = Flock::start(2);
    let mut subscriber = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "s").persistent());
    subscriber.subscribe("a/#", 1);
    flock.wait_route("a/#", &["node2"]);
    let mut publisher = connect(&flock.nodes[0], "p");
    publisher.retain("a/1", b"kept");
    let node = flock.nodes[0].http().to_string();
    run(Command::new(PROGRAM).args(["bans", "add", "client:banned", "--node", &node]));
    (flock, [subscriber, publisher])
}

/// Waits until `look` finds all released names; a failure shows the missing ones.
fn wait_listed(path: &str, released: &BTreeSet<String>, look: impl Fn() -> BTreeSet<String>) {
    wait_until(&format!("{path} lacks no name"), PATIENCE, || released - &look(), BTreeSet::is_empty);
}

/// Lists the paths of all fields, such as `.nodes[].name`.
fn fields(value: &Value) -> BTreeSet<String> {
    match value {
        Value::Array(items) => items.iter().flat_map(fields).map(|path| format!("[]{path}")).collect(),
        Value::Object(members) => members
            .iter()
            .flat_map(|(name, member)| {
                fields(member).into_iter().chain([String::new()]).map(move |path| format!(".{name}{path}"))
            })
            .collect(),
        _ => BTreeSet::new(),
    }
}

fn api(node: &Node, path: &str) -> Value {
    serde_json::from_str(&get(node, &format!("/api/v1/{path}"))).expect("the API answers in JSON")
}

fn get(node: &Node, path: &str) -> String {
    let answer = || http::get(node.http(), path).ok().filter(|answer| answer.status == 200);
    wait_for(&format!("{path} is answered with 200"), PATIENCE, answer).body
}

fn connect(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

/// Connects to a stored session, and keeps the session from expiring.
fn resume(node: &Node, name: &str) -> Client {
    let options = Options { session_expiry: Some(u32::MAX), ..Options::new(Version::V5, name).persistent() };
    let client = Client::connect(node.mqtt(), &options);
    assert!(client.session_present, "the session of {name} is gone");
    client
}

fn message(topic: &str, payload: impl ToString, qos: u8) -> Message {
    let payload = payload.to_string().into_bytes();
    Message { topic: topic.to_owned(), payload, qos, retain: false, properties: Properties::default() }
}

#[track_caller]
fn run(command: &mut Command) {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

fn surface(release: &Release) -> Surface {
    serde_json::from_str(&read(release, "surface.json")).expect("the fixture is valid")
}

fn read(release: &Release, name: &str) -> String {
    fs::read_to_string(fixture(release, name)).expect("the fixture exists")
}

fn fixture(release: &Release, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release.folder).join(name)
}
