//! `flockmq users import`: files as people save them, foreign hashes, and the rules of single users and clients.

use std::fs;

use serde_json::{Value, json};

use crate::access_control::managed_access::{ask, ask_as, change, set};
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};

const BOTH: &[&str] = &["node1", "node2"];
const NOT_AUTHORIZED: u8 = 0x87;
/// SHA-256 of `salt` followed by `feather`.
const PREFIXED: &str = "aa884ced7b79fddefed27b1746b23c2007b25c1757524f10e7c9794d999c0ce2";
/// The password `feather`, hashed by `mosquitto_passwd` 2.0.
const MOSQUITTO: &str = "$7$101$0M2GPS0xAuq+C5Sl$\
    Ryow2V3jq4M1XmcrVA/fLonUYwhQ621Q5lMF+mzApHqo0wCgtlboUggh/xuo4e5i19nUdzBAhZ8G9YajHdCtWw==";
const BCRYPT: &str = "$2b$04$abcdefghijklmnopqrstuu9bjhw67XM7FCwhOyLnCPOmsX3k6NUYu";

fn closed(spec: &mut Spec) {
    set(spec, "AUTH__NO_MATCH", "deny");
    set(spec, "AUTH__ALLOW_ANONYMOUS", false);
}

fn terminal_for(node: &Node) -> Terminal {
    let mut terminal = Terminal::new();
    terminal.export("FLOCKMQ__HTTP__BIND", node.http());
    terminal
}

fn login(client: &str, user: &str, password: &str) -> Options {
    Options::new(Version::V5, client).user(user, password)
}

fn logs_in(node: &Node, user: &str, password: &str) -> bool {
    Client::refusal(node.mqtt(), &login("", user, password)).is_none()
}

/// Whether a client with the password `feather` gets each of the subscriptions.
fn may<const N: usize>(node: &Node, client: &str, user: &str, filters: [&str; N]) -> [bool; N] {
    let mut client = Client::connect(node.mqtt(), &login(client, user, "feather"));
    let verdicts = filters.map(|filter| client.try_subscribe(filter, 0) != NOT_AUTHORIZED);
    // The client ID belongs to this user until the node has closed the connection.
    client.disconnect();
    verdicts
}

fn column(node: &Node, listing: &str, field: &str) -> Vec<String> {
    let answer = ask(node, &format!("GET /api/v1/{listing}"), &Value::Null);
    let rows = answer[listing.split('?').next().expect("a path")].as_array().expect("a list");
    rows.iter().map(|row| row[field].as_str().expect("a text").to_owned()).collect()
}

fn wait_confirmed(node: &Node) {
    change(node, "POST /api/v1/users/import", &json!({ "users": [] }), BOTH);
}

#[test]
fn every_form_of_a_table_gives_the_same_users() {
    const PLAIN: &str = "username,password\n007,1234.50\nJürgen,\"p,\"\"ä;\"\n";
    let utf16 =
        |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let texts = [
        PLAIN,
        &format!("\u{feff}{}", PLAIN.replace('\n', "\r\n")),
        &PLAIN.trim_end().replace('\n', "\r"),
        "sep=;\nUser ID;Password;\n007;1234.50;\n;;\n\n  \nJürgen;\"p,\"\"ä;\";\n;;\n",
        "Devices: all,\n\nPASSWORD , user_name , note\n1234.50, 007 , \"two\nlines\"\n\"p,\"\"ä;\", \"Jürgen\"\n",
        ",user_id,password,is_superuser\n0,007,1234.50,FALSE\n1,Jürgen,\"p,\"\"ä;\",\n",
        r#"[{"user_id": "007", "password": 1234.50, "is_superuser": false}, {"user_id": "Jürgen", "password": "p,\"ä;"}]"#,
        "{\"username\": \"007\", \"password\": \"1234.50\"}\n{\"username\": \"Jürgen\", \"password\": \"p,\\\"ä;\"}\n",
    ];
    let flock = Flock::start_standalone("alone", |spec| {
        closed(spec);
        spec.in_memory = true;
    });
    let (node, terminal) = (&flock.nodes[0], terminal_for(&flock.nodes[0]));
    let unicode_text = utf16("username\tpassword\r\n007\t1234.50\r\nJürgen\tp,\"ä;\r\n");
    for bytes in texts.iter().map(|text| text.as_bytes()).chain([&unicode_text[..]]) {
        fs::write(terminal.path("users"), bytes).expect("a writable directory");
        let form = String::from_utf8_lossy(bytes);
        assert_has(&terminal.run("flockmq users import users"), "2 users imported on alone");
        assert_eq!(column(node, "users", "name"), ["007", "Jürgen"], "{form}");
        assert!(logs_in(node, "007", "1234.50") && logs_in(node, "Jürgen", "p,\"ä;"), "{form}");
        for name in ["007", "J%C3%BCrgen"] {
            ask(node, &format!("DELETE /api/v1/users?name={name}"), &Value::Null);
        }
    }
}

#[test]
fn a_bad_row_is_named_and_nothing_changes() {
    let flock = Flock::start_standalone("alone", |spec| spec.in_memory = true);
    let (node, terminal) = (&flock.nodes[0], terminal_for(&flock.nodes[0]));
    // These users alone would take several requests.
    terminal.save("good", &String::from_iter((0..1_000).map(|n| format!("meter-{n}:{MOSQUITTO}\n"))));
    let check = |bytes: &[u8], expected: &str| {
        fs::write(terminal.path("bad"), bytes).expect("a writable directory");
        let error = terminal.fail("flockmq users import good bad");
        assert_has(&error, &format!("bad:{expected}"));
        assert!(!error.contains("31337"), "{error}");
    };
    let user =
        |row: &str, expected| check(format!("username,password\nfin,31337\n{row}\n").as_bytes(), expected);
    user("ann,", "3: user \"ann\": the password is missing");
    user(",31337", "3: the user name is missing");
    user("ann", "3: the row has 1 of the header's 2 cells");
    user("ann,31337,1", "3: the row has more cells");
    user("ann,\"31337\nbob,x", "3: a quote is not closed");
    user("ann,\"313\"37", "3: text follows a closing quote");
    user("ann,31337 ", "3: user \"ann\": the password begins or ends with a space");
    user("ann,#NAME?", "3: user \"ann\": the password looks like a spreadsheet's formula");
    user("3.56938E+14,31337", "3: the user name \"3.56938E+14\" looks like a long number");
    user("fin,31337", "3: the user \"fin\" is already defined on line 2");
    user("username,password", "3: the row repeats the column names");
    user(&format!("ann,{BCRYPT}"), "3: user \"ann\": the password looks hashed");
    check(b"username,password\nJ\xfcrgen,31337\n", "2: the line is not UTF-8");
    check(b"fin,31337\n", "1: no header row found");
    check(b"fin,31337\nusername,password\n", "1: this row looks like data");
    check(b"username,password,enabled\nfin,31337,no\n", "2: the row is disabled");
    check(b"username,password,status\nfin,31337,Blocked\n", "2: the row is disabled");
    check(br#"{"data": [], "meta": {"hasnext": true}}"#, "1: the file ends with a page that is not the last");
    check(b"user_id,password_hash\nfin,31337\n", "2: user \"fin\": the hash is not SHA-256");
    check(b"fin:31337\n", "1: user \"fin\": the hash does not name its algorithm");
    check(
        b"[\n{\"user_id\": \"fin\", \"password\": 31337},\n{\"user_id\": \"ann\"}]",
        "3: entry 2: user \"ann\"",
    );
    check(b"[{\"user_id\": \"fin\", \"password\": 31337},]", "1: the file is not JSON");
    let rule = |row: &str, expected| {
        check(format!("username,permission,action,topic,ipaddr\n{row}").as_bytes(), expected)
    };
    rule("fin,permit,all,a", "2: the row has 4 of");
    rule("fin,permit,all,a,", "2: permission is neither");
    rule("fin,deny,all,,", "2: the topic is missing");
    rule("fin,deny,all,a/#/b,", "2: topic \"a/#/b\"");
    rule("fin,deny,all,${cert_common_name},", "2: topic: the only placeholders");
    rule("fin,allow,all,a,10.0.0.1", "2: an imported rule cannot have ipaddr");
    rule("fin,deny,all,\u{200b}a,", "2: the topic");
    rule("fin*,allow,all,a,", "2: \"fin*\" cannot have rules of its own");
    rule(&"fin,allow,all,a,\n".repeat(400), "317: the 316 rules of user:fin have more than");
    assert_eq!([column(node, "users", "name"), column(node, "rules", "id")], [[""; 0]; 2]);
}

#[test]
fn foreign_hashes_and_own_rules_hold_on_all_nodes_and_a_second_import_replaces_them() {
    let mut flock = Flock::start_with(2, |_, spec| closed(spec));
    let ([near, far], terminal) = ([&flock.nodes[0], &flock.nodes[1]], terminal_for(&flock.nodes[0]));
    let emqx = |flag: bool| {
        format!("user_id,password_hash,salt,is_superuser\nfin,{PREFIXED},salt,false\nroot,{BCRYPT},,{flag}\n")
    };
    terminal.save("emqx.csv", &emqx(true));
    terminal.save("passwd", &format!("ann:{MOSQUITTO}\n"));
    let rules = "username,clientid,permission,action,topic\nfin,,deny,all,plant/fin/secret\n\
                 fin,,allow,all,plant/${username}/#\nann,,allow,subscribe,eq lamp/+\n,guest,deny,all,#\n";
    terminal.save("rules.csv", rules);
    let said = terminal.run("flockmq users import emqx.csv passwd rules.csv");
    for part in
        ["3 users and 4 rules imported", "as SHA-256 with the salt before the password", "1 of the users"]
    {
        assert_has(&said, part);
    }
    wait_confirmed(near);
    assert!(["fin", "root", "ann", "nobody"].iter().all(|user| !logs_in(far, user, "Feather")));
    assert!(!logs_in(far, "nobody", "feather"), "a decoy has a real user's hash");
    let topics = ["plant/fin/a", "plant/fin/secret", "lamp/+"];
    assert_eq!(may(far, "a", "fin", topics), [true, false, false]);
    assert_eq!(may(far, "a", "ann", topics), [false, false, true]);
    assert_eq!(may(far, "guest", "fin", topics), [false; 3]);
    assert_eq!(may(far, "guest", "root", topics), [true; 3]);
    assert_eq!(column(far, "rules?user=fin", "id"), ["user:fin"; 2]);

    let said = terminal.run("flockmq rules add deny --topic 'plant/#'");
    assert_has(&said, "rule superuser:root (allow all, user root; priority 0) comes first");
    assert_has(&said, "rule user:fin (allow all plant/%u/#, user fin; priority 50) comes first");

    // The client stays connected, and loses only the subscription that its new rules forbid.
    let mut fin = Client::connect(far.mqtt(), &login("fin", "fin", "feather"));
    ["plant/fin/a", "plant/fin/b"].iter().for_each(|filter| fin.subscribe(filter, 1));
    let mut root = Client::connect(far.mqtt(), &login("root", "root", "feather"));
    let rule =
        json!({ "permission": "allow", "action": "subscribe", "topic": "plant/fin/b", "qos": [0, 1, 2] });
    terminal.save("rules.json", &json!({ "data": [{ "username": "fin", "rules": [rule] }] }).to_string());
    terminal.run("flockmq users import emqx.csv rules.json");
    wait_confirmed(near);
    ["plant/fin/a", "plant/fin/b"].iter().for_each(|topic| root.publish(topic, b"", 1));
    assert_eq!(fin.expect_message().topic, "plant/fin/b");
    terminal.save("emqx.csv", &emqx(false));
    terminal.run("flockmq users import emqx.csv && flockmq rules remove client:guest");
    wait_confirmed(near);
    assert_eq!(root.try_publish("plant/fin/b", b""), Some(NOT_AUTHORIZED));

    flock.nodes.iter_mut().for_each(Node::kill);
    set(&mut flock.nodes[1].spec, "CLUSTER__JOIN_GRACE", "0s");
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    assert_eq!(may(&flock.nodes[1], "guest", "fin", ["plant/fin/a", "plant/fin/b"]), [false, true]);
}

#[test]
fn a_fleet_is_outside_the_limit_of_rules_and_is_listed_and_restored() {
    const USERS: usize = 1_500;
    let flock = Flock::start_with(1, |_, spec| closed(spec));
    let (node, terminal) = (&flock.nodes[0], terminal_for(&flock.nodes[0]));
    let user = |n| {
        let rule = |(permission, topic)| json!({ "permission": permission, "action": "all", "topic": topic });
        let rules =
            [("deny", format!("{n}/secret")), ("allow", format!("{n}/#")), ("allow", "news".to_owned())];
        json!({ "user_id": format!("meter-{n:04}"), "password_hash": PREFIXED, "salt": "salt", "rules": rules.map(rule) })
    };
    terminal.save("fleet.json", &Value::from_iter((0..USERS).map(user)).to_string());
    assert_has(&terminal.run("flockmq users import fleet.json"), "1500 users and 4500 rules imported");
    terminal.run("flockmq rules add deny --topic news --user meter-0007 --priority 10");
    terminal.run("flockmq rules add allow --topic weather");
    let check = |node: &Node| {
        assert_eq!(
            may(node, "a", "meter-1499", ["1499/a", "1499/secret", "7/a", "news"]),
            [true, false, false, true]
        );
        assert_eq!(may(node, "a", "meter-0007", ["news", "weather"]), [false, true]);
    };
    check(node);

    assert_has(&terminal.run("flockmq rules"), "there are 4502 rules in total");
    let all: Value = serde_json::from_str(&terminal.run("flockmq rules --limit 9000 --json")).expect("JSON");
    let topics =
        Vec::from_iter(all["rules"].as_array().expect("a list").iter().map(|rule| rule["topic"][0].clone()));
    let imported = (0..USERS).flat_map(|n| [format!("{n}/secret"), format!("{n}/#"), "news".to_owned()]);
    assert_eq!(
        topics,
        Vec::from_iter(["news".to_owned()].into_iter().chain(imported).chain(["weather".to_owned()]))
    );
    let counts =
        ["general=true", "user=meter-0007"].map(|it| column(node, &format!("rules?{it}"), "id").len());
    assert_eq!(counts, [1, 5]);
    assert_eq!(ask_as("", node, "GET /api/v1/rules?after=x", &Value::Null).0, 400);

    assert_has(&terminal.run("flockmq backup create all.backup"), "1500 users, 4502 rules");
    let restored = Flock::start_standalone("alone", closed);
    terminal.run(&format!("flockmq backup restore all.backup --node {}", restored.nodes[0].http()));
    check(&restored.nodes[0]);
}
