//! Each task of docs/tasks.md is done with the page's own commands, and has its effect at another node.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;

use serde_json::Value;

use crate::access_control::managed_access::{ask_as, may_subscribe};
use crate::fixtures::terminal::{PASSWORD, Terminal, assert_has, repository_file};
use crate::fixtures::tls_node::{Door, TLS};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::peer::Peer;
use crate::support::{PATIENCE, wait_for, wait_until};

/// An operator who follows the page, with the first node of a flock as the default.
struct Operator {
    terminal: Terminal,
    page: String,
    /// The commands that have been taken from the page.
    tried: RefCell<BTreeSet<String>>,
}

impl Operator {
    fn new(node: SocketAddr) -> Self {
        let mut terminal = Terminal::new();
        terminal.export("FLOCKMQ__HTTP__BIND", node);
        Self { terminal, page: repository_file("docs/tasks.md"), tried: RefCell::default() }
    }

    /// The commands of a section, which has exactly `N`.
    #[track_caller]
    fn task<const N: usize>(&self, title: &str) -> [String; N] {
        let (_, rest) = self.page.split_once(&format!("\n## {title}\n")).expect("the page has the task");
        let commands = commands_in(rest.split("\n## ").next().unwrap_or_default());
        self.tried.borrow_mut().extend(commands.clone());
        commands.try_into().unwrap_or_else(|commands| panic!("{title}: {commands:?}"))
    }

    #[track_caller]
    fn run(&self, command: &str) -> String {
        self.terminal.run(command)
    }

    /// Repeats a command until its output has this text, whatever its exit code.
    #[track_caller]
    fn run_until(&self, command: &str, text: &str) -> String {
        wait_until(command, PATIENCE, || self.run(&format!("{command}; true")), |said| said.contains(text))
    }
}

fn commands_in(text: &str) -> Vec<String> {
    text.lines().filter_map(|line| line.strip_prefix("    ")).map(str::to_owned).collect()
}

fn client(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

#[track_caller]
fn wait_admitted(node: &Node, options: &Options, expected: bool) {
    let is_admitted = || Client::refusal(node.mqtt(), options).is_none();
    wait_until("the node admits or refuses the client", PATIENCE, is_admitted, |it| *it == expected);
}

#[test]
fn every_common_task_works_as_printed() {
    let mut flock = Flock::start(3);
    let mut operator = Operator::new(flock.nodes[0].http());
    operator.terminal.replace("10.0.0.7:8080", flock.nodes[2].http());
    let (near, far) = (&flock.nodes[1], &flock.nodes[2]);
    // A subscriber takes some seconds to count as slow, so it begins first.
    let mut sleeper = client(far, "sleeper");
    sleeper.subscribe("flood", 1);
    client(near, "flooder").publish_many("flood", 900);

    manage_access(&operator, far);
    follow_clients_and_messages(&operator, near, far);
    change_settings(&operator, &flock);
    renew_a_certificate(&operator);

    let [slow] = operator.task("Find slow subscribers");
    let _awake = client(far, "awake");
    assert!(!operator.run_until(&slow, "sleeper").contains("awake"));
    drop(sleeper);

    let [status] = operator.task("Check the cluster");
    let table = operator.run(&status);
    ["node1", "node2", "node3", "live"].iter().for_each(|part| assert_has(&table, part));

    let [drain] = operator.task("Take a node down for maintenance");
    let options = Options::new(Version::V5, "absent").persistent();
    let mut absent = Client::connect(far.mqtt(), &options);
    absent.subscribe("post", 1);
    absent.publish("other", b"", 1);
    absent.disconnect();
    client(near, "postman").publish("post", b"letter", 1);
    operator.run(&drain);
    assert!(flock.nodes[2].wait_exit().success());
    assert_eq!(Client::connect(flock.nodes[0].mqtt(), &options).expect_message().payload, b"letter");

    let [alarms] = operator.task("List the alarms");
    flock.nodes[1].kill();
    assert_has(&operator.run_until(&alarms, "node2 is down"), "flockmq cluster forget");

    assert_eq!(operator.page.matches("\n## ").count(), 15);
    assert_eq!(*operator.tried.borrow(), BTreeSet::from_iter(commands_in(&operator.page)));
}

fn manage_access(operator: &Operator, far: &Node) {
    let [add, passwd, remove] = operator.task("Add a user or change a password");
    let login = |password| Options::new(Version::V5, "meter-1").user("meter", password);
    operator.run(&add);
    wait_admitted(far, &login("wrong"), false);
    let mut meter = Client::connect(far.mqtt(), &login(PASSWORD));
    operator.run(&format!("echo another | {passwd}"));
    assert!(meter.wait_closed(PATIENCE));
    let mut meter = Client::connect(far.mqtt(), &login("another"));
    operator.run(&remove);
    assert!(meter.wait_closed(PATIENCE));
    wait_admitted(far, &login("another"), false);

    restrict_a_topic(operator, far);

    let [create, revoke] = operator.task("Create an API key");
    operator.run(&create);
    let token = operator.terminal.read("grafana.token");
    let status = || ask_as(token.trim(), far, "GET /api/v1/cluster", &Value::Null).0;
    wait_until("the key holds", PATIENCE, status, |status| *status == 200);
    assert_has(&operator.run("flockmq keys"), "grafana");
    operator.run(&revoke);
    wait_until("the key is refused", PATIENCE, status, |status| *status == 401);

    let [ban, lift] = operator.task("Ban a client");
    for (command, is_admitted) in [(ban, false), (lift, true)] {
        operator.run(&command);
        wait_admitted(far, &Options::new(Version::V5, "pump-3"), is_admitted);
    }
}

/// The allowing rules of docs/first-day.md are there already, and the denial has to overrule them.
fn restrict_a_topic(operator: &Operator, far: &Node) {
    let ([deny], first_day) = (operator.task("Restrict a topic"), repository_file("docs/first-day.md"));
    let is_for_app = |line: &&str| line.starts_with("flockmq rules add") || *line == "flockmq users add app";
    first_day.lines().filter(is_for_app).for_each(|command| drop(operator.run(command)));
    let app = Options::new(Version::V5, "app").user("app", PASSWORD);
    wait_admitted(far, &app.clone().user("app", "wrong"), false);
    let may_read = |filter| Client::connect(far.mqtt(), &app).try_subscribe(filter, 0) == 0;
    assert!(may_read("plant/payroll/june"));
    assert!(!operator.run(&deny).contains("shadows"));
    wait_until("the rule holds", PATIENCE, || may_read("plant/payroll/june"), |may| !may);
    assert!(may_read("plant/meter/power") && !may_subscribe(far, "plant/payroll/june"));
    assert_has(&operator.run("flockmq rules"), "topic=plant/payroll/#");

    let said = operator.run("flockmq rules add deny --topic 'plant/keys/#'");
    assert_has(
        &said,
        "(allow subscribe plant/#, user app; priority 100) comes first, and shadows the new rule in part",
    );
    assert_has(&said, "with a priority of at most 99");
}

fn follow_clients_and_messages(operator: &Operator, near: &Node, far: &Node) {
    let (mut lamp, mut switch) = (client(far, "lamp-7"), client(near, "switch"));
    let [trace] = operator.task("Trace a client");
    let tracing = operator.terminal.start(&trace, "trace.log");
    wait_for("the trace shows the client's PUBLISH", PATIENCE, || {
        lamp.publish("hall/state", b"dark", 1);
        operator.terminal.read("trace.log").contains("hall/state").then_some(())
    });
    drop(tracing);

    let [why] = operator.task("Find out where a message went");
    lamp.subscribe("hall/light", 1);
    switch.publish("hall/light", b"on", 1);
    lamp.expect_message();
    assert_has(&operator.run_until(&why, "delivered"), "lamp-7");

    let [find, kick] = operator.task("List and disconnect clients");
    let found = operator.run_until(&find, "lamp-7");
    assert!(found.contains("node3") && !found.contains("switch"), "{found}");
    operator.run(&kick);
    assert!(lamp.wait_closed(PATIENCE));

    let [list, remove] = operator.task("Read or delete a retained message");
    switch.retain("hall/mode", b"evening");
    operator.run_until(&list, "evening");
    operator.run(&remove);
    let look = || operator.run(&format!("{list} --node {}", far.http()));
    wait_until("the message is gone", PATIENCE, look, |listed| !listed.contains("evening"));
}

fn change_settings(operator: &Operator, flock: &Flock) {
    let (near, far) = (&flock.nodes[1], &flock.nodes[2]);
    let [limit] = operator.task("Rate-limit clients");
    let mut hasty = client(near, "hasty");
    assert_has(&operator.run(&limit), "in effect on node1, node2, node3");
    wait_for("the connected client is throttled", PATIENCE, || {
        hasty.publish_many("hasty", 150);
        (0.0 < near.metric("flockmq_throttled_total")).then_some(())
    });

    let [level] = operator.task("Turn on debug logging");
    let has_debug_line = || far.log().lines().any(|line| line.contains("DEBUG") && line.contains("cluster"));
    assert!(!has_debug_line());
    operator.run(&level);
    wait_for("another node logs more", PATIENCE, || {
        // A connection that is not a node's gives the cluster something to tell.
        _ = crate::fixtures::tls_node::tcp(far.mesh())
            .write_all(b"not a node, but long enough for a preamble\n");
        has_debug_line().then_some(())
    });
    operator.run("flockmq log reset");
}

fn renew_a_certificate(operator: &Operator) {
    let door = Door::new().start(&format!("[[listener]]\ntype = \"tls\"\nbind = \"ADDRESS0\"\n{TLS}"));
    let mut connected = Peer::connect(door.tls("a", None), "connected").expect("the old certificate holds");
    let link = |to: &str, at: &str| std::os::unix::fs::symlink(door.path(to), operator.terminal.path(at));
    fs::create_dir(operator.terminal.path("etc/flockmq")).expect("a writable directory");
    link("a", "etc/flockmq/certs").and_then(|()| link("b", "renewed")).expect("a writable directory");
    let [copy] = operator.task("Renew a certificate");
    operator.run(&copy);
    wait_for("the new certificate is served", PATIENCE, || Peer::connect(door.tls("b", None), "new").ok());
    assert_eq!(connected.subscribe("still/here"), 1);
}
