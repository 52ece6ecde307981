//! Users, rules and API keys that are changed at one node hold at all nodes.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};

use crate::access_control::reload::set_password;
use crate::fixtures::network::{Network, Traffic};
use crate::fixtures::terminal::{PASSWORD, Terminal, assert_has};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::{PATIENCE, wait_for, wait_until, wire};

const BAD_CREDENTIALS: Option<u8> = Some(0x86);
const NOT_AUTHORIZED: u8 = 0x87;

/// Sends a request, with a bearer token unless that is empty. Returns the status and the JSON of the answer.
#[track_caller]
pub(crate) fn ask_as(token: &str, node: &Node, request: &str, body: &Value) -> (u16, Value) {
    let mut stream = TcpStream::connect(node.http()).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    let login = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let (body, mut answer) = (if body.is_null() { String::new() } else { body.to_string() }, String::new());
    let head = format!("Host: {}\r\n{login}Content-Type: application/json", node.http());
    let text = format!("{request} HTTP/1.0\r\n{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(text.as_bytes()).expect("the node reads");
    stream.read_to_string(&mut answer).expect("the node answers");
    let (head, body) = answer.split_once("\r\n\r\n").expect("an answer has a head");
    (head[9..12].parse().expect("a status"), serde_json::from_str(body).expect("the answer is JSON"))
}

/// The answer to a request that must succeed.
#[track_caller]
pub(crate) fn ask(node: &Node, request: &str, body: &Value) -> Value {
    let (status, answer) = ask_as("", node, request, body);
    assert_eq!(status, 200, "{request}: {answer}");
    answer
}

/// Makes a change and waits until these nodes have it. A busy machine may confirm later than the answer comes, so
/// an empty import asks again.
#[track_caller]
pub(crate) fn change(node: &Node, request: &str, body: &Value, expected: &[&str]) -> Value {
    let answer = ask(node, request, body);
    if names(&answer["applied"]) != expected {
        let look = || names(&ask(node, "POST /api/v1/users/import", &json!({ "users": [] }))["applied"]);
        wait_until("the nodes confirm", PATIENCE, look, |names| names == expected);
    }
    answer
}

fn names(rows: &Value) -> Vec<String> {
    let rows = rows.as_array().expect("a list").iter();
    let mut names: Vec<String> = rows.map(|row| row["name"].as_str().expect("a name").to_owned()).collect();
    names.sort();
    names
}

fn user(name: &str, password: &str) -> Value {
    json!({ "name": name, "password": password })
}

fn login(name: &str, password: &str) -> Options {
    Options::new(Version::V5, name).user(name, password)
}

fn refusal(node: &Node, name: &str, password: &str) -> Option<u8> {
    Client::refusal(node.mqtt(), &login(name, password))
}

/// Whether a new anonymous client gets a subscription.
pub(crate) fn may_subscribe(node: &Node, filter: &str) -> bool {
    let mut client = Client::connect(node.mqtt(), &Options::new(Version::V5, ""));
    client.send(&wire::subscribe(Version::V5, 1, filter, 0));
    client.next_packet(PATIENCE).expect("a SUBACK").body.last() != Some(&NOT_AUTHORIZED)
}

pub(crate) fn set(spec: &mut Spec, key: &str, value: impl ToString) {
    spec.environment.push((format!("FLOCKMQ__{key}"), value.to_string()));
}

/// A node that waits for its seeds even on a busy machine.
fn patient(name: &str, seeds: Vec<String>) -> Spec {
    let mut spec = Spec { seeds, ..Spec::new(name) };
    set(&mut spec, "CLUSTER__JOIN_GRACE", "1m");
    spec
}

#[test]
fn changes_reach_a_node_that_was_down_or_joins_later_and_outlive_the_flock() {
    const ALL: &[&str] = &["node1", "node2", "node3"];
    let mut flock = Flock::start_with(3, |_, spec| set(spec, "LOG__LEVEL", "flockmq=debug"));
    let [first, second, third] = &flock.nodes[..] else { unreachable!() };
    for name in ["fin", "ann"] {
        change(first, "POST /api/v1/users", &user(name, "feather"), ALL);
    }
    let mut fin = Client::connect(second.mqtt(), &login("fin", "feather"));
    let mut ann = Client::connect(third.mqtt(), &login("ann", "feather"));
    change(third, "POST /api/v1/users/password", &user("fin", "quill-pen"), ALL);
    assert!(fin.wait_closed(PATIENCE));
    assert_eq!(fin.disconnect_reason, Some(NOT_AUTHORIZED));
    ann.ping();
    let old = change(second, "POST /api/v1/keys", &json!({ "name": "old", "role": "viewer" }), ALL);

    flock.nodes[2].kill();
    flock.wait_state(0, "node3", &["down"]);
    let first = &flock.nodes[0];
    let answer = change(first, "DELETE /api/v1/users?name=ann", &Value::Null, &ALL[..2]);
    assert!(answer["pending"].to_string().contains("it is down, and gets the change"), "{answer}");
    ask(first, "DELETE /api/v1/keys?name=old", &Value::Null);
    let new = ask(first, "POST /api/v1/keys", &json!({ "name": "new", "role": "viewer" }));
    change(first, "POST /api/v1/rules", &json!({ "permission": "deny", "topic": ["keys/#"] }), &ALL[..2]);
    let [old, new] = [old, new].map(|key| key["token"].as_str().expect("a token").to_owned());
    let check = |node: &Node| {
        assert_eq!(refusal(node, "fin", "quill-pen"), None);
        assert_eq!([refusal(node, "fin", "feather"), refusal(node, "ann", "feather")], [BAD_CREDENTIALS; 2]);
        assert!(may_subscribe(node, "lamps/#") && !may_subscribe(node, "keys/a"));
        assert_eq!([&old, &new].map(|it| ask_as(it, node, "GET /api/v1/keys", &Value::Null).0), [401, 200]);
    };

    // A node is not ready before it has the changes.
    set(&mut flock.nodes[2].spec, "CLUSTER__JOIN_GRACE", "1m");
    flock.nodes[2].restart();
    let seeds = flock.nodes[0].spec.seeds.clone();
    flock.spawn(Spec { in_memory: true, ..patient("node4", seeds) });
    for node in &mut flock.nodes[2..] {
        node.wait_ready();
        check(node);
    }
    change(&flock.nodes[0], "POST /api/v1/users", &user("last", "feather"), &[ALL, &["node4"]].concat());

    // The node that was down has stored all that it learnt from its peers.
    flock.nodes.iter_mut().for_each(Node::kill);
    set(&mut flock.nodes[2].spec, "CLUSTER__JOIN_GRACE", "0s");
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    check(&flock.nodes[2]);
    for node in &flock.nodes[..3] {
        let file = flock.directory().join(&node.spec.name).join("access");
        assert_eq!(fs::metadata(&file).expect("a file").permissions().mode() & 0o777, 0o600);
        let stored = String::from_utf8_lossy(&fs::read(&file).expect("a file")).into_owned();
        for secret in ["feather", "quill-pen", &old, &new] {
            assert!(!stored.contains(secret) && !node.log().contains(secret), "{secret}");
        }
        assert!(!node.log().contains("SCRAM-SHA-256$"));
    }
    assert_has(&flock.nodes[0].log(), r#"request="POST /api/v1/users" subject="name=fin" status=200"#);
}

#[test]
fn a_user_removed_during_a_partition_stays_removed_despite_a_later_password() {
    const BOTH: &[&str] = &["node1", "node2"];
    let Some(network) = Network::new(2) else { return };
    let flock = Flock::start_with(2, |node, spec| {
        network.place(node, spec);
        set(spec, "HTTP__ALLOW_CHANGES", true);
    });
    let [here, there] = &flock.nodes[..] else { unreachable!() };
    change(here, "POST /api/v1/users", &user("fin", "feather"), BOTH);
    network.cut(Traffic::All, &[0], &[1]);
    let answer = ask(here, "DELETE /api/v1/users?name=fin", &Value::Null);
    assert_eq!(names(&answer["pending"]), ["node2"]);
    flock.wait_state(1, "node1", &["down"]);
    ask(there, "POST /api/v1/users/password", &user("fin", "quill"));
    ask(there, "POST /api/v1/users", &user("ann", "down"));
    let mut fin = Client::connect(there.mqtt(), &login("fin", "quill"));

    network.heal();
    assert!(fin.wait_closed(PATIENCE));
    for node in &flock.nodes {
        let listed = || names(&ask(node, "GET /api/v1/users", &Value::Null)["users"]);
        wait_until("the nodes agree", PATIENCE, listed, |names| names == &["ann"]);
        assert_eq!(refusal(node, "fin", "quill"), BAD_CREDENTIALS);
    }
}

#[test]
fn the_first_user_rule_and_key_lock_nobody_else_out() {
    let flock = Flock::start_standalone("alone", |spec| spec.in_memory = true);
    let node = &flock.nodes[0];
    let mut guest = Client::connect(node.mqtt(), &login("guest", "anything"));
    guest.subscribe("keys/a", 1);
    guest.subscribe("lamp", 1);

    let warnings = ask(node, "POST /api/v1/users", &user("fin", "feather"))["warnings"].to_string();
    assert_has(&warnings, "auth.allow_anonymous = false");
    assert_has(&warnings, "no data_dir");
    assert_eq!(
        [refusal(node, "other", "anything"), refusal(node, "fin", "anything")],
        [None, BAD_CREDENTIALS]
    );
    let allowed = ask(node, "POST /api/v1/rules", &json!({ "permission": "allow", "user": ["fin"] }));
    assert_has(&allowed["warnings"].to_string(), "allows everything that no rule matches");
    assert!(may_subscribe(node, "#"));
    let key = ask(node, "POST /api/v1/keys", &json!({ "name": "deploy", "role": "operator" }));
    assert_has(&key["warnings"].to_string(), "also accepts requests without a key");

    // A rule ends the subscriptions that it forbids. The older rule goes first unless the newer has a lower priority.
    let denied = ask(node, "POST /api/v1/rules", &json!({ "permission": "deny", "topic": ["keys/#"] }));
    let mut fin = Client::connect(node.mqtt(), &login("fin", "feather"));
    fin.publish("keys/a", b"hush", 1);
    fin.publish("lamp", b"on", 1);
    assert_eq!(guest.expect_message().topic, "lamp");
    let exception = json!({ "permission": "allow", "topic": ["keys/public"], "priority": 1 });
    let exception = ask(node, "POST /api/v1/rules", &exception);
    assert!(may_subscribe(node, "keys/public") && !may_subscribe(node, "keys/a"));
    let listed = ask(node, "GET /api/v1/rules", &Value::Null);
    assert_eq!(
        [0, 1, 2].map(|at| &listed["rules"][at]["id"]),
        [&exception, &allowed, &denied].map(|it| &it["rule"])
    );
    ask(node, &format!("DELETE /api/v1/rules?id={}", denied["rule"].as_str().expect("an id")), &Value::Null);
    assert!(may_subscribe(node, "keys/a"));
}

#[test]
fn the_password_file_wins_and_a_reload_keeps_the_entries_of_the_api() {
    let terminal = Terminal::new();
    let (passwords, own, port) =
        (terminal.path("passwords"), terminal.path("own"), crate::support::ports::free_port());
    set_password(&passwords, "fin", "feather");
    set_password(&own, "other", "feather");
    let flock = Flock::start_standalone("alone", |spec| {
        spec.listener_lines =
            format!("[[listener]]\nbind = \"127.0.0.1:{port}\"\n[listener.auth]\npassword_file = {own:?}\n");
        spec.auth_lines = format!("password_file = {passwords:?}\n");
    });
    let node = &flock.nodes[0];
    let run = |command: &str| terminal.run(&format!("flockmq {command} --node {}", node.http()));
    let fail = |command: &str| terminal.fail(&format!("flockmq {command} --node {}", node.http()));
    assert_has(&fail("users add fin"), "exists in auth.password_file");
    assert_has(&fail("users remove fin"), "`flockmq passwd` changes that file");
    assert_has(&run("users add ann"), "ann: added on alone");
    assert_has(&run("rules add deny --topic keys/#"), "added on alone");
    assert_eq!(Client::refusal(([127, 0, 0, 1], port).into(), &login("ann", PASSWORD)), BAD_CREDENTIALS);

    // Users move from the file to the API without a disconnect.
    let mut clients =
        [("fin", "feather"), ("ann", PASSWORD)].map(|it| Client::connect(node.mqtt(), &login(it.0, it.1)));
    assert_has(&run("users import passwords"), "1 users imported on alone");
    assert_has(&run("users --match fi"), "auth.password_file takes precedence");
    terminal.run("flockmq passwd passwords fin --delete");
    run("reload");
    clients.iter_mut().for_each(Client::ping);
    assert!(!may_subscribe(node, "keys/a"));

    set_password(&passwords, "ann", "of the file");
    run("reload");
    assert!(clients[1].wait_closed(PATIENCE));
    assert_eq!(
        [refusal(node, "ann", PASSWORD), refusal(node, "ann", "of the file")],
        [BAD_CREDENTIALS, None]
    );
    assert_eq!(refusal(node, "fin", "feather"), None);
}

#[test]
fn a_key_has_its_role_at_a_node_with_logins_until_it_expires() {
    let terminal = Terminal::new();
    terminal.run("flockmq passwd api-users root --role operator --token > token");
    let flock = Flock::start_standalone("alone", |spec| {
        set(spec, "HTTP__USERS_FILE", terminal.path("api-users").display());
    });
    let node = &flock.nodes[0];
    let create = |arguments: &str| {
        terminal
            .run(&format!("flockmq keys create {arguments} --token-file token --node {} > key", node.http()));
        terminal.read("key").trim().to_owned()
    };
    let [viewer, operator] = ["grafana --role viewer", "deploy --role operator --for 30d"].map(create);
    let statuses = |token: &str| {
        let add = ask_as(token, node, "POST /api/v1/rules", &json!({ "permission": "allow" })).0;
        [ask_as(token, node, "GET /api/v1/users", &Value::Null).0, add]
    };
    assert_eq!([statuses(""), statuses(&viewer), statuses(&operator)], [[401, 401], [200, 403], [200, 200]]);
    for request in
        ["DELETE /api/v1/keys?name=deploy", "DELETE /api/v1/users?name=a", "DELETE /api/v1/rules?id=a"]
    {
        assert_eq!(ask_as(&viewer, node, request, &Value::Null).0, 403, "{request}");
    }
    for path in ["keys", "users", "users/password", "users/import"] {
        assert_eq!(ask_as(&viewer, node, &format!("POST /api/v1/{path}"), &json!({})).0, 403, "{path}");
    }
    let brief = create("brief --role operator --for 1s");
    let look = || ask_as(&brief, node, "GET /api/v1/keys", &Value::Null).0;
    wait_until("the key expires", PATIENCE, look, |status| *status == 401);
    let listed = ask_as(&viewer, node, "GET /api/v1/keys", &Value::Null).1;
    assert_eq!([0, 1, 2].map(|at| listed["keys"][at]["expired"] == true), [true, false, false], "{listed}");
    wait_until("the audit log names the key", PATIENCE, || node.log(), |log| log.contains("key:deploy"));
}

#[test]
fn wrong_requests_are_refused_without_quoting_a_password() {
    let flock = Flock::start_standalone("alone", |spec| spec.in_memory = true);
    let node = &flock.nodes[0];
    ask(node, "POST /api/v1/users", &user("fin", "feather"));
    ask(node, "POST /api/v1/keys", &json!({ "name": "a", "role": "viewer" }));
    let check = |request: &str, body: Value, status, error: &str| {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let answer = ask_as("", node, &format!("{method} /api/v1/{path}"), &body);
        assert_eq!(answer.0, status, "{request} {body}: {answer:?}");
        assert_has(answer.1["error"].as_str().expect("an error"), error);
        assert!(!answer.1.to_string().contains("31337"), "{answer:?}");
    };
    check("POST users", user("fin", "31337"), 409, "already exists");
    check("POST users", user("#a", "31337"), 400, "must not begin");
    check("POST users", user(&"a".repeat(257), "31337"), 400, "the limit is 256");
    check("POST users", user("a", "31337\n"), 400, "control character");
    check("POST users", json!({ "name": "a", "password": 31337 }), 422, "expected");
    check("POST users/password", user("ann", "31337"), 404, "no user");
    check("POST users/import", json!({ "users": [{ "name": "a", "hash": "31337" }] }), 400, "hash of");
    check("DELETE users?name=ann", Value::Null, 404, "no user");
    check("GET users?limit=0", Value::Null, 400, "limit");
    let deny = |field: &str, value: Value| json!({ "permission": "deny", field: value });
    check("POST rules", deny("topics", json!(["a"])), 422, "unknown field");
    check("POST rules", deny("topic", json!(["a/#/b"])), 400, "topic");
    check("POST rules", deny("topic", json!(["${user}/#"])), 400, "the only placeholders");
    check("POST rules", deny("address", json!(["near"])), 400, "address");
    check("POST rules", deny("qos", json!([3])), 400, "qos");
    check("POST rules", deny("retain", json!(true)), 400, "only to publishing");
    check("POST rules", deny("comment", json!("a".repeat(9_000))), 400, "more than 8192 bytes");
    check("DELETE rules?id=0000000a", Value::Null, 404, "no rule");
    check("POST keys", json!({ "name": "a", "role": "viewer" }), 409, "already exists");
    check("POST keys", json!({ "name": "a b", "role": "viewer" }), 400, "name");
    check("POST keys", json!({ "name": "b", "role": "admin" }), 400, "viewer or operator");
    check("POST keys", json!({ "name": "b", "role": "viewer", "seconds": u64::MAX }), 400, "seconds");
    assert_eq!(ask(node, "GET /api/v1/rules", &Value::Null)["rules"], json!([]));
}

#[test]
fn many_users_are_imported_listed_in_pages_and_stored_without_their_history() {
    const USERS: usize = 2_500;
    let terminal = Terminal::new();
    terminal.run("flockmq passwd one fin");
    let one = terminal.read("one");
    let hash = one.lines().find_map(|line| line.strip_prefix("fin:")).expect("the user's line");
    terminal.save("many", &(0..USERS).map(|n| format!("meter-{n:04}:{hash}\n")).collect::<String>());
    let mut flock = Flock::start(1);
    let node = &flock.nodes[0];
    let size = || {
        assert_has(&terminal.run(&format!("flockmq users import many --node {}", node.http())), "2500 users");
        fs::metadata(flock.directory().join("node1/access")).expect("a file").len()
    };
    let sizes = [size(), size(), size(), size()];
    assert!(sizes[3] < 3 * sizes[0], "{sizes:?}");
    assert_eq!(refusal(node, "meter-2499", PASSWORD), None);

    ask(node, "DELETE /api/v1/users?name=meter-0007", &Value::Null);
    let (mut listed, mut after) = (Vec::new(), Some(String::new()));
    while let Some(name) = after {
        let page = ask(node, &format!("GET /api/v1/users?name=*7&limit=83&after={name}"), &Value::Null);
        assert_eq!(page["total"], USERS - 1);
        listed.extend(names(&page["users"]));
        after = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(listed, (17..USERS).step_by(10).map(|n| format!("meter-{n:04}")).collect::<Vec<_>>());

    // The latest rule arrives behind all users, and a new node admits no client before it.
    ask(node, "POST /api/v1/rules", &json!({ "permission": "deny", "topic": ["keys/#"] }));
    let seeds = vec![node.spec.mesh_address()];
    let late = flock.spawn(patient("late", seeds));
    wait_for("the port is open", PATIENCE, || TcpStream::connect(flock.nodes[late].mqtt()).ok());
    assert!(!may_subscribe(&flock.nodes[late], "keys/a"));
}

#[test]
fn the_file_moves_with_an_export_and_a_damaged_one_stops_the_node() {
    let terminal = Terminal::new();
    let mut flock =
        Flock::start_standalone("alone", |spec| set(spec, "DATA_DIR", terminal.path("data").display()));
    let node = &mut flock.nodes[0];

    // A change that cannot be stored is in force, is not confirmed, and is stored later.
    fs::create_dir(terminal.path("data/access.new")).expect("a writable directory");
    let answer = ask(node, "POST /api/v1/rules", &json!({ "permission": "deny", "topic": ["keys/#"] }));
    assert_eq!(names(&answer["pending"]), ["alone"]);
    wait_until(
        "the node complains",
        PATIENCE,
        || node.log(),
        |log| log.contains("in effect, but not stored"),
    );
    assert!(!may_subscribe(node, "keys/a"));
    let alarms = || ask(node, "GET /api/v1/alarms", &Value::Null).to_string();
    wait_until("the node raises an alarm", PATIENCE, alarms, |it| it.contains("changes of users, rules"));
    fs::remove_dir(terminal.path("data/access.new")).expect("a writable directory");
    change(node, "POST /api/v1/users", &user("fin", "feather"), &["alone"]);
    node.kill();
    terminal.run("flockmq store export data all.jsonl");

    let file = terminal.path("data/access");
    let bytes = fs::read(&file).expect("a file");
    fs::write(&file, &bytes[..bytes.len() - 1]).expect("a writable file");
    assert_has(&terminal.run("! flockmq store check data"), "access is damaged");
    node.restart();
    assert_eq!(node.wait_exit().code(), Some(1));
    assert_has(&node.log(), "access is damaged");

    terminal.run("mv data damaged && flockmq store import data all.jsonl");
    node.restart();
    node.wait_ready();
    assert!(!may_subscribe(node, "keys/a"));
    assert_eq!(refusal(node, "fin", "wrong"), BAD_CREDENTIALS);
}

#[test]
fn a_revoked_key_loses_its_stream_and_changes_that_could_mislead_are_named() {
    let flock = Flock::start(1);
    let node = &flock.nodes[0];
    let key = ask(node, "POST /api/v1/keys", &json!({ "name": "watcher", "role": "operator" }));
    assert_has(&key["warnings"].to_string(), "has not reached a peer");
    let mapped = json!({ "permission": "deny", "address": ["::ffff:127.0.0.1"] });
    assert_eq!(ask_as("", node, "POST /api/v1/rules", &mapped).0, 400);

    let mut stream = TcpStream::connect(node.http()).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    let token = key["token"].as_str().expect("a token");
    write!(stream, "GET /api/v1/live HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n")
        .expect("the node reads");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("the stream begins");
    assert!(status.ends_with(b"200"), "{status:?}");
    change(node, "DELETE /api/v1/keys?name=watcher", &Value::Null, &["node1"]);
    Client::connect(node.mqtt(), &Options::new(Version::V5, "publisher")).publish("hush", b"", 1);
    let mut rest = String::new();
    stream.read_to_string(&mut rest).expect("the stream ends");
    assert!(!rest.contains("hush"), "{rest}");
}
